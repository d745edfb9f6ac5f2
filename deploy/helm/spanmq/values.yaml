image:
  # Required: the repository to which you pushed the image built from deploy/docker/Dockerfile.
  repository: ""
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Three replicas tolerate one failure, and five tolerate two. Read docs/kubernetes.md before you
# scale down.
replicas: 3

# Neither of these can be changed after the first start. Linked clusters know this cluster by
# clusterName, which defaults to the name of the release.
clusterName: ""
clusterDomain: cluster.local

# A secret with the keys cluster-secret, admin-password, api-secret, metrics-key and metrics-secret.
# Without it the chart generates one. Required with `helm template` and Argo CD, which cannot read
# the generated one back.
existingSecret: ""

# Appended to spanmq.conf (HOCON). Changing config or files restarts the pods one by one.
config: ""
# Extra files next to spanmq.conf, keyed by name, such as acl.conf. They are stored in a ConfigMap.
files: {}

tls:
  # Name of a kubernetes.io/tls secret. Setting it enables MQTT over TLS on port 8883.
  secretName: ""

# The service for MQTT clients. The API has its own, which is always of type ClusterIP.
service:
  type: ClusterIP
  annotations: {}
  # Whether the service exposes port 1883, without TLS.
  plaintext: true

# The web UI and the API.
ingress:
  enabled: false
  className: ""
  host: ""
  # The ingress controller must strip any path other than /. The chart configures this for nginx and
  # traefik; with `other`, use annotations.
  path: /
  controller: nginx # nginx, traefik or other
  annotations: {}
  tlsSecretName: ""

serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}

podDisruptionBudget:
  enabled: true

persistence:
  size: 10Gi
  storageClass: ""

# How long a pod may take to hand over clients and sessions. It then has another minute to stop.
drainSeconds: 60

resources:
  requests: { cpu: 250m, memory: 256Mi }
  limits: { memory: 1Gi }

# On OpenShift, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }

podAnnotations: {}
nodeSelector: {}
tolerations: []
# By default, the pods prefer to run on different machines.
affinity: {}
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
