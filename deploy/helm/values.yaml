# docs/how-to/kubernetes.md explains how to install, upgrade and scale.

image:
  # Where you have pushed the image of make release.
  repository: starling
  # Empty: the version of the chart.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Pods. Change it here, never with kubectl scale. Before you lower it, the last pods must leave.
replicas: 3

# Copies of every key (N), and partitions of the key space. Neither can be changed later.
copies: 3
partitions: 1024

# Any other settings of docs/reference/configuration.md. A change restarts the pods one at a time.
config:
  log_format: json

# A stopping pod keeps serving for drainSeconds, while Services and load balancers forget it,
# and the other members take up the pod that was restarted before it.
# Requests that are running then get shutdownSeconds to finish.
drainSeconds: 10
shutdownSeconds: 10

tls:
  # If false, whoever reaches a pod can read and change all data. It cannot be changed later.
  enabled: true
  # The certificate comes from a Secret of yours with ca.crt, tls.crt and tls.key,
  secretName: ""
  # or from cert-manager, as in {kind: Issuer, name: starling-ca}. With neither, Helm makes one.
  issuerRef: {}
  # The certificate names this many pods,
  maxReplicas: 32
  # and these hosts, by which clients outside of Kubernetes reach the Service.
  extraHosts: []

# Cannot be changed later through the chart.
storage:
  size: 20Gi
  # Empty: the default class.
  className: ""

# Whether pods must be spread evenly over the zones, and be on different machines ("required"),
# or only should ("preferred"). Kubernetes nodes without a zone get no pod if zones is required.
spread:
  zones: preferred
  machines: required

# A node reads the memory limit of its container, and fits its caches and requests into it.
resources:
  requests: {cpu: 500m, memory: 900Mi}
  limits: {memory: 1Gi}

service:
  type: ClusterIP
  annotations: {}
  # Whether to serve the Redis protocol on port 6379.
  redis: false

monitoring:
  # These two need the Prometheus Operator. The rules cover all releases: enable them in one.
  serviceMonitor: false
  rules: false
  # The labels by which your Prometheus selects them.
  labels: {}
  # With TLS: a Secret whose key "token" is that of a user with the right to operate.
  tokenSecret: ""
  # A ConfigMap for the sidecar of Grafana's chart.
  dashboards: false

# Passed on to the pods as they are.
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
serviceAccountName: ""
env: []
volumes: []
volumeMounts: []

# Skips the checks of replicas for this one revision of the release. Their errors name it.
forceScaleAtRevision: 0
