{{- $name := include "starling.name" . }}
{{- $labels := merge (include "starling.labels" . | fromYaml) .Values.monitoring.labels | toYaml }}
{{- if .Values.monitoring.serviceMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "starling.selector" . | nindent 6 }}
      app.kubernetes.io/component: peers
  endpoints:
    - port: http
      interval: 15s
      scheme: {{ include "starling.scheme" . }}
      {{- if .Values.tls.enabled }}
      tlsConfig:
        serverName: {{ include "starling.host" . }}
        ca:
          secret: {name: {{ include "starling.secret" . }}, key: ca.crt}
      authorization:
        credentials:
          name: {{ required "with TLS, Prometheus needs a token: set monitoring.tokenSecret" .Values.monitoring.tokenSecret }}
          key: token
      {{- end }}
      # The alert rules and dashboards depend on these labels.
      relabelings:
        - {targetLabel: job, replacement: starling}
        - {targetLabel: cluster, replacement: {{ .Release.Namespace }}/{{ $name }}}
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
{{- if .Values.monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
spec: {{- .Files.Get "files/rules.yml" | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.dashboards }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboards
  labels: {{- $labels | nindent 4 }}
    grafana_dashboard: "1"
data: {{- (.Files.Glob "files/dashboards/*.json").AsConfig | nindent 2 }}
{{- end }}
