{{- if and .Values.tls.enabled (not .Values.tls.secretName) }}
{{- $name := include "starling.name" . }}
{{- $secret := include "starling.secret" . }}
{{- $hosts := include "starling.hosts" . }}
{{- if .Values.tls.issuerRef }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  labels: {{- include "starling.labels" . | nindent 4 }}
spec:
  secretName: {{ $secret }}
  issuerRef: {{- toYaml .Values.tls.issuerRef | nindent 4 }}
  privateKey: {algorithm: ECDSA, rotationPolicy: Always}
  usages: [digital signature, server auth, client auth]
  commonName: {{ $name }}
  dnsNames: {{- $hosts | nindent 4 }}
{{- else }}
{{- /* The CA is made once. Every upgrade renews the certificate, which nodes reload while they run. */}}
{{- $ca := "" }}
{{- with (lookup "v1" "Secret" .Release.Namespace (print $name "-ca")).data }}
  {{- $ca = buildCustomCert (get . "tls.crt") (get . "tls.key") }}
{{- else }}
  {{- if .Release.IsUpgrade }}
    {{- fail (printf "the Secret %s-ca cannot be found, and a new CA would split the cluster: restore it, or set tls.secretName (a dry run needs --dry-run=server)" $name) }}
  {{- end }}
  {{- $ca = genCAWithKey (print $name " CA") 3650 (genPrivateKey "ecdsa") }}
{{- end }}
{{- $cert := genSignedCertWithKey $name nil (fromYamlArray $hosts) 730 $ca (genPrivateKey "ecdsa") }}
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $name }}-ca
  labels: {{- include "starling.labels" . | nindent 4 }}
  # Like the PersistentVolumeClaims, this Secret is kept when the release is uninstalled.
  annotations: {helm.sh/resource-policy: keep}
data:
  tls.crt: {{ b64enc $ca.Cert }}
  tls.key: {{ b64enc $ca.Key }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $secret }}
  labels: {{- include "starling.labels" . | nindent 4 }}
data:
  ca.crt: {{ b64enc $ca.Cert }}
  tls.crt: {{ b64enc $cert.Cert }}
  tls.key: {{ b64enc $cert.Key }}
{{- end }}
{{- end }}
