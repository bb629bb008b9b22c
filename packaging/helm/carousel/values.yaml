# See docs/start/kubernetes.md.

# Required: the image that you built from packaging/Dockerfile, with its tag or digest.
image: ""
imagePullPolicy: IfNotPresent
# Names of Secrets.
imagePullSecrets: []

# Replaces the release's name in the names of all objects. It cannot change after the installation.
fullnameOverride: ""

# Whether an installation creates the cluster. Under Argo CD every sync is an installation, so turn this off after the first.
createCluster: true

# Whether the cluster is created standalone: it then behaves as one Redis on port 6379. See docs/start/choosing.md.
# This value never switches an existing cluster. `cluster-admin mode` does.
standalone: false

# With RollingUpdate, the chart's updater replaces outdated pods. It has a ServiceAccount and a Role, and calls the Kubernetes API.
# With Kubernetes, the StatefulSet replaces them, and may go on while another pod is unready. This needs no updater and no Role.
# With OnDelete there is no updater either: an upgrade reaches only the pods that you delete, and `--wait` does not wait for the nodes.
updateStrategy: RollingUpdate

# How long a terminating pod keeps serving, so that the Services stop sending it connections before its node stops.
# Raise it if a load balancer takes longer to drop a pod. 0 turns the pause off.
preStopSeconds: 5

# The number of nodes. Change it with `helm upgrade`, because `kubectl scale` stops nodes without draining them.
replicas: 3

# The copies of each slot, and how many of them must hold a write. They apply when the cluster is created.
copies: 3
writeQuorum: 2

# A Secret to use in place of the generated one. It needs the keys `password`, `cluster-secret` and `carousel.conf`, which has the
# line `requirepass PASSWORD`. A ServiceMonitor also needs `metrics-user` and `metrics-password`.
existingSecret: ""

# A user for the probes, the Jobs and joining nodes, so that `default` can be turned off. Its password is the Secret's `admin-password`.
# In an existingSecret, `carousel.conf` then needs `user NAME on >PASSWORD ~* &* +@all`, `masteruser NAME` and `masterauth PASSWORD`.
adminUser: ""

# Keep these three in step: a node uses one core per shard, and needs some memory beyond maxmemory.
shards: 1
maxmemory: 1536mb
resources:
  requests: { cpu: "1", memory: 2Gi }
  limits: { memory: 2Gi }

# More settings of the server, such as `appendfsync: everysec`. A change restarts the nodes one at a time.
settings: {}

# Each node's volume. These cannot change after the installation.
persistence:
  size: 10Gi
  # Empty means the default class.
  storageClass: ""

# Whether pods may be placed unevenly over zones or machines if they fit nowhere else: ScheduleAnyway or DoNotSchedule.
spread:
  zones: ScheduleAnyway
  machines: ScheduleAnyway

# These apply to all pods.
nodeSelector: {}
tolerations: []
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 6379
  runAsGroup: 6379
  fsGroup: 6379
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }

# These apply to the nodes' pods.
podAnnotations: {}
priorityClassName: ""

# The Service of the proxy port, which is open in both modes. Only this one works from outside Kubernetes.
proxy:
  serviceType: ClusterIP
  annotations: {}

# TLS on all ports. It cannot be turned on or off after the installation.
tls:
  enabled: false
  # A Secret with `tls.crt`, `tls.key` and `ca.crt`. The certificate must be valid for servers and clients, and for the names
  # `RELEASE.NAMESPACE.svc` and `*.RELEASE-nodes.NAMESPACE.svc`.
  existingSecret: ""
  # Whether clients must show a certificate.
  authClients: false

# Needs the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}

# A repository in a bucket, for the backups and the archive.
bucket:
  # Such as s3://bucket/shop.
  url: ""
  # A Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID.
  existingSecret: ""
  # A ServiceAccount with a role for the bucket, in place of keys.
  serviceAccount: ""
  # Public keys of age.
  encryptTo: []

# Backups go to the bucket. Without one, each is a new directory on the claim, and old ones are not deleted.
backup:
  enabled: false
  schedule: "0 3 * * *"
  # In a bucket, older backups are deleted.
  keep: 14d
  # A PersistentVolumeClaim. It is not part of the release, so that the backups outlive it.
  existingClaim: ""

# Records every change in the bucket.
archive:
  enabled: false
  keep: 7d
  # The numbers of databases that it does not store.
  leaveOut: []

# Fills a new release. It uses the keys or the role of `bucket`, and refuses a cluster that has keys.
restore:
  # Such as s3://bucket/old-shop/latest.
  from: ""
  # A time, such as 2027-03-01T14:05:00Z.
  to: ""
  # A Secret whose key `identity` has the secret key of age.
  identitySecret: ""
  # Further options, such as --users and --settings.
  options: []

# Only the release's nodes may reach the peer port.
networkPolicy:
  enabled: true
  # The `from` of a NetworkPolicy, for all other ports. Empty admits everyone.
  clients: []

# For the pods other than nodes: the reconciler, the updater, the Jobs and the backups.
adminResources:
  requests: { cpu: 50m, memory: 64Mi }
