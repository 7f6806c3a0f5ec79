{{- /* Rejects values that would harm the cluster, before anything is applied. Renders nothing. */}}
{{- $name := include "starling.name" . }}
{{- $replicas := int .Values.replicas }}
{{- $own := include "starling.ownConfig" . | fromYaml }}

{{- if lt $replicas (int .Values.copies) }}
  {{- fail "replicas must be at least copies" }}
{{- end }}
{{- if and .Values.tls.enabled (gt $replicas (int .Values.tls.maxReplicas)) }}
  {{- fail "the certificate names too few pods: raise tls.maxReplicas first" }}
{{- end }}
{{- if and .Values.tls.secretName .Values.tls.issuerRef }}
  {{- fail "set tls.secretName or tls.issuerRef, not both" }}
{{- end }}
{{- $given := keys (.Values.config | default dict) | sortAlpha }}
{{- range .Values.env }}
  {{- $given = append $given (.name | trimPrefix "STARLING_" | lower) }}
{{- end }}
{{- if and .Values.tls.enabled (has "backup_targets" $given) (not (has "backup_key_file" $given)) }}
  {{- fail "with TLS, backups need config.backup_key_file: see \"Taking backups\" in docs/operate/kubernetes.md" }}
{{- end }}
{{- range concat (keys $own) (list "name" "zone" "data_dir" "http" "rpc" "gossip" "redis" "advertise_http" "advertise_rpc" "advertise_gossip" "certs_dir" "bootstrap" "replace" "security") }}
  {{- if hasKey ($.Values.config | default dict) . }}
    {{- fail (printf "config.%s is set by the chart: see values.yaml" .) }}
  {{- end }}
{{- end }}

{{- /* lookup finds nothing under helm template. */}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $checkScale := ne (int .Values.forceScaleAtRevision) .Release.Revision }}
{{- $force := printf "(to override this check: --set forceScaleAtRevision=%d)" .Release.Revision }}
{{- if $running }}
  {{- $before := lookup "v1" "ConfigMap" .Release.Namespace $name | dig "data" "starling.yaml" "" | fromYaml }}
  {{- range $setting, $value := dict "replicas" "copies" "partitions" "partitions" "insecure" "tls.enabled" }}
    {{- if and $before (ne (get $before $setting) (get $own $setting)) }}
      {{- fail (printf "%s cannot be changed once the cluster exists: install a new cluster, and fill it through links or from a backup" $value) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- if and $checkScale (not $running) }}
  {{- $claim := printf "data-%s-%d" $name $replicas }}
  {{- if lookup "v1" "PersistentVolumeClaim" .Release.Namespace $claim }}
    {{- fail (printf "the claim %s shows that the cluster had more pods: set replicas to their number %s" $claim $force) }}
  {{- end }}
{{- else if $checkScale }}
  {{- /* Scaling down stops all surplus pods at once, so each must have left first. A pod that has left reports this in its termination message after a restart. */}}
  {{- range untilStep $replicas (int $running.spec.replicas) 1 }}
    {{- $pod := printf "%s-%d" $name . }}
    {{- $status := lookup "v1" "Pod" $.Release.Namespace $pod | dig "status" "containerStatuses" list | toJson }}
    {{- if not (contains "was removed from the cluster" $status) }}
      {{- fail (printf "%s has not left the cluster: run \"starling cluster leave %s --yes --wait\", and wait until the pod has been restarted %s" $pod $pod $force) }}
    {{- end }}
  {{- end }}

  {{- range untilStep (int $running.spec.replicas) $replicas 1 }}
    {{- $claim := printf "data-%s-%d" $name . }}
    {{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $claim }}
      {{- fail (printf "the claim %s is left from an earlier pod: delete it if that member has left the cluster %s" $claim $force) }}
    {{- end }}
  {{- end }}
{{- end }}
