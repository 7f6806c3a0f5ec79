apiVersion: v1
kind: Namespace
metadata:
  name: {{.Namespace}}
  labels: {pod-security.kubernetes.io/enforce: restricted}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: zonal
  annotations: {storageclass.kubernetes.io/is-default-class: "true"}
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
{{- range $zone := .Zones}}
{{- range 2}}
---
apiVersion: v1
kind: Node
metadata:
  name: {{$zone}}{{.}}
  labels: {kubernetes.io/hostname: {{$zone}}{{.}}, topology.kubernetes.io/zone: {{$zone}}}
status:
  allocatable: {cpu: 4, memory: 16Gi, pods: 10}
{{- end}}
{{- range 7}}
---
apiVersion: v1
kind: PersistentVolume
metadata:
  name: disk-{{$zone}}{{.}}
spec:
  storageClassName: zonal
  capacity: {storage: 20Gi}
  accessModes: [ReadWriteOnce]
  local: {path: /unused}
  nodeAffinity:
    required:
      nodeSelectorTerms:
        - matchExpressions: [{key: topology.kubernetes.io/zone, operator: In, values: [{{$zone}}]}]
{{- end}}
{{- end}}
