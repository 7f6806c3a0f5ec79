{{- define "starling.name" -}}
{{- ternary .Release.Name (print .Release.Name "-starling") (contains "starling" .Release.Name) | trunc 50 | trimSuffix "-" -}}
{{- end }}

{{- define "starling.selector" -}}
app.kubernetes.io/name: starling
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "starling.labels" -}}
{{ include "starling.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* The host of the Service for clients, and the domain of the pods. */}}
{{- define "starling.host" }}{{ include "starling.name" . }}.{{ .Release.Namespace }}.svc{{ end }}
{{- define "starling.domain" }}{{ include "starling.name" . }}-peers.{{ .Release.Namespace }}.svc{{ end }}

{{- define "starling.scheme" }}{{ ternary "https" "http" .Values.tls.enabled }}{{ end }}
{{- define "starling.secret" }}{{ .Values.tls.secretName | default (print (include "starling.name" .) "-tls") }}{{ end }}

{{/* The DNS names of the certificate. A wildcard does not work, because it does not identify a member. */}}
{{- define "starling.hosts" -}}
{{- $name := include "starling.name" . }}
{{- $host := include "starling.host" . }}
{{- $hosts := concat (list $host (print $host ".cluster.local") (print $name "." .Release.Namespace) $name "localhost") .Values.tls.extraHosts }}
{{- range until (int .Values.tls.maxReplicas) }}
{{- $hosts = append $hosts (printf "%s-%d.%s" $name . (include "starling.domain" $)) }}
{{- end }}
{{- toYaml $hosts }}
{{- end }}

{{/* The settings that the chart controls. None depends on replicas, so scaling restarts no pod. */}}
{{- define "starling.ownConfig" -}}
join:
{{- range until 3 }}
  - {{ include "starling.name" $ }}-{{ . }}.{{ include "starling.domain" $ }}:4701
{{- end }}
replicas: {{ int .Values.copies }}
partitions: {{ int .Values.partitions }}
drain_delay: {{ int .Values.drainSeconds }}s
shutdown_grace: {{ int .Values.shutdownSeconds }}s
readiness: rollout
insecure: {{ not .Values.tls.enabled }}
{{- if .Values.tls.enabled }}
node_names: ["{{ include "starling.name" . }}-*.{{ include "starling.domain" . }}"]
{{- end }}
{{- if .Values.service.redis }}
redis: ":6379"
{{- end }}
{{- end }}

{{- define "starling.config" -}}
{{ merge (include "starling.ownConfig" . | fromYaml) (.Values.config | default dict) | toYaml }}
{{- end }}

{{/*
A new pod contacts all other pods, so that the first three cannot create a second cluster if they
lose their disks together. On the first install, the join list names each pod, and a cluster is
created only if all are new. Once the cluster exists, the list holds the pods' shared DNS name,
which never creates a cluster. Existing members do not need the list, so it is excluded from the
checksum that triggers restarts.
*/}}
{{- define "starling.configFile" -}}
{{- $name := include "starling.name" . }}
{{- $config := include "starling.config" . | fromYaml }}
{{- $all := print (include "starling.domain" .) ":4701" }}
{{- $ready := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "status" "readyReplicas" 0 }}
{{- $before := lookup "v1" "ConfigMap" .Release.Namespace $name | dig "data" "starling.yaml" "join: []" | fromYaml }}
{{- if or $ready (has $all $before.join) }}
{{- $_ := set $config "join" (append $config.join $all) }}
{{- else }}
{{- range untilStep 3 (min .Values.replicas 64 | int) 1 }}
{{- $_ := set $config "join" (append $config.join (printf "%s-%d.%s" $name . $all)) }}
{{- end }}
{{- end }}
{{- toYaml $config }}
{{- end }}
