# For clients: the pods that are ready.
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
# A DNS name for each pod, even before it is ready: it must find the others to become so.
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
