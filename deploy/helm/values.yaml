# docs/operate/kubernetes.md explains how to install, upgrade and scale.

image:
  # The repository to which you pushed the image that make release built.
  repository: starling
  # Defaults to the version of the chart.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The number of pods. Change it here, never with kubectl scale. Before you lower it, make the
# highest-numbered pods leave the cluster.
replicas: 3

# The number of replicas of each key (N) and the number of partitions. Neither can be changed later.
copies: 3
partitions: 1024

# Any other settings of docs/reference/configuration.md. A change restarts the pods one at a time.
config:
  log_format: json

# A stopping pod keeps serving for drainSeconds. This gives Services and load balancers time to
# remove it, and gives the other members time to reconnect to the previously restarted pod. Requests
# still in flight then have shutdownSeconds to finish.
drainSeconds: 10
shutdownSeconds: 10

tls:
  # If false, anyone who can reach a pod can read and change all data. This cannot be changed later.
  enabled: true
  # The name of an existing Secret with ca.crt, tls.crt and tls.key.
  secretName: ""
  # A cert-manager issuer, such as {kind: Issuer, name: starling-ca}. If neither this nor secretName
  # is set, Helm generates a certificate.
  issuerRef: {}
  # The number of pod names that the certificate covers.
  maxReplicas: 32
  # Additional host names for the certificate, for clients outside Kubernetes.
  extraHosts: []

# Cannot be changed later through the chart.
storage:
  size: 20Gi
  # If empty, the default storage class is used.
  className: ""

# Whether spreading pods evenly over zones, and over different machines, is "required" or
# "preferred". If zones is required, no pod is scheduled on a Kubernetes node without a zone.
spread:
  zones: preferred
  machines: required

# A node sizes its caches and request buffers to fit the memory limit of its container.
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
  # The labels that your Prometheus uses to select the ServiceMonitor and the rules.
  labels: {}
  # With TLS, the name of a Secret whose key "token" holds the token of a user with the operate
  # permission.
  tokenSecret: ""
  # A ConfigMap for the sidecar of Grafana's chart.
  dashboards: false

# These values are passed to the pods unchanged.
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
serviceAccountName: ""
env: []
volumes: []
volumeMounts: []

# Skips the safety checks on replicas for the given revision of the release. A failed check prints
# the revision number to use.
forceScaleAtRevision: 0
