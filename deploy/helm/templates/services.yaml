# The Service for clients. It includes only ready pods.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "starling.name" . }}
  labels: {{- include "starling.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "starling.selector" . | nindent 4 }}
  ports:
    - {name: http, port: 4700, targetPort: http, appProtocol: {{ include "starling.scheme" . }}}
    {{- if .Values.service.redis }}
    - {name: redis, port: 6379, targetPort: redis}
    {{- end }}
---
# Gives each pod a DNS name even before it is ready, because pods must find each other to become
# ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "starling.name" . }}-peers
  labels: {{- include "starling.labels" . | nindent 4 }}
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "starling.selector" . | nindent 4 }}
  ports:
    - {name: http, port: 4700, targetPort: http, appProtocol: {{ include "starling.scheme" . }}}
    - {name: rpc, port: 4701, targetPort: rpc}
