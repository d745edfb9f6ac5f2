image:
  # Required: where you pushed the image of deploy/docker/Dockerfile.
  repository: ""
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Three tolerate one failure, five tolerate two. Before lowering it, read docs/kubernetes.md.
replicas: 3

# The first start fixes both in the volumes. Linked clusters know this one by clusterName, which
# defaults to the name of the release.
clusterName: ""
clusterDomain: cluster.local

# A secret with the keys cluster-secret, admin-password, api-secret, metrics-key and metrics-secret.
# Without it the chart generates one. Required with `helm template` and Argo CD, which cannot read
# the generated one back.
existingSecret: ""

# Appended to spanmq.conf (HOCON). Changing config or files restarts the pods one by one.
config: ""
# Files beside spanmq.conf, by name, such as acl.conf. They are stored in a ConfigMap.
files: {}

tls:
  # A kubernetes.io/tls secret; opens MQTT over TLS on 8883.
  secretName: ""

# The service for MQTT clients. The API has its own, which is always of type ClusterIP.
service:
  type: ClusterIP
  annotations: {}
  # Whether it offers 1883, without TLS.
  plaintext: true

# The web UI and the API.
ingress:
  enabled: false
  className: ""
  host: ""
  # The controller has to strip any path other than /. The chart sets that up for these two;
  # with `other`, do it in annotations.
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

# On OpenShift, set the three IDs to null.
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
# Default: prefer different machines.
affinity: {}
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
