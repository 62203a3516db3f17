# Guide: docs/howto/containers.md. Details: docs/reference/kubernetes.md.

# The objects are named RELEASE-nameOverride, as a second subchart needs. It cannot change later.
nameOverride: ""

image:
  # Where you pushed it.
  repository: raftkv
  # By default, the version of the chart.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# 3 or 5. It cannot change later.
nodes: 3
# With `preferred`, nodes may share a machine, and so fail together.
antiAffinity: required
storage:
  # To enlarge it later, follow the guide.
  size: 10Gi
  # By default, the default class.
  className: ""
# Raise it together with the memory below, which the backups get too.
maxmemory: 512mb
# No processor limit: a throttled leader misses its heartbeats.
resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 2Gi}
# Other settings of the nodes, such as {limits: {clients_max: 20000}, caches: [{db: 1, size: 100mb}]}.
config: {}

# Your Secret with peer.secret, password, app-password, gateway-password and backup-password.
# By default, one is generated. Tools that only render templates, such as Argo CD, need this.
existingSecret: ""

tls:
  # A first install must set it. With true, each node needs a Secret POD-tls, with tls.crt, tls.key
  # and ca.crt. With false, passwords and data cross the network in plain text.
  # enabled: true
  # Has cert-manager issue them, such as {name: my-ca, kind: ClusterIssuer}.
  issuerRef: {}
  # Other names for them, such as {raftkv-0: first, raftkv-gateway: front}.
  secrets: {}

s3:
  # Turns on backups, such as to s3://backups/raftkv. Each cluster needs its own.
  url: ""
  # Your Secret with backup.keys; unless a role gives access, also with AWS_ACCESS_KEY_ID and
  # AWS_SECRET_ACCESS_KEY.
  secret: raftkv-s3
  endpoint: ""
  region: ""
  # Trusts ca.crt in that Secret.
  privateCA: false
  schedule: "0 3 * * *"
  # The number of nightly backups.
  keep: 14
  # Any moment of the period can be restored. It needs a store with conditional writes.
  archive: true
  period: 14d

# Fills the empty volumes of a new cluster, once.
restore:
  # An archive or a backup, outside s3.url.
  from: ""
  # A time, or a revision; by default the newest state.
  at: ""
  # Take the users of that moment, not the newest. Passwords that were revoked since work again.
  oldUsers: false
  # Restore encrypted backups although the nodes have no config.security.data_key_file.
  allowUnencrypted: false

sidecar:
  # Each sidecar in a pod needs its own. Its metrics are on the port that is 900 higher.
  port: 6379

# A Deployment, for applications that cannot have the sidecar.
gateway:
  enabled: false
  replicas: 2
  # Also those of the sidecar.
  resources:
    requests: {cpu: 100m, memory: 128Mi}
  # During a live move, the URL of the Redis to relay to, without a password. Also for the sidecar.
  redis: ""

networkPolicy:
  enabled: true
  # Who may connect, besides the pods of this namespace with the label NAME-client=true.
  # NAME is that of the StatefulSet: raftkv for the release raftkv, jobs-raftkv for the release jobs.
  clients: []
  # Who may reach the metrics and the live page, with metrics.serviceMonitor or without.
  monitoring:
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: monitoring}

# For the Prometheus operator.
metrics:
  # Scrapes the nodes and the gateways, and the sidecars with a PodMonitor.
  serviceMonitor: false
  # They cover every cluster that Prometheus scrapes, so turn them on in one release.
  rules: false
  # The labels by which Prometheus selects the monitors and the rules.
  labels: {}

# For all objects and pods.
commonLabels: {}
# For all pods.
podLabels: {}
podAnnotations: {}
# Fields of their spec: nodeSelector, tolerations, priorityClassName, serviceAccountName.
podSpec: {}
# For the nodes, in addition to antiAffinity. The other pods get only its nodeAffinity.
affinity: {}
# For the nodes, which by default spread over zones where they can. A constraint without a
# labelSelector counts the nodes of this cluster.
topologySpreadConstraints: []
# Any user but root. It cannot change later.
podSecurityContext:
  # With false, the platform assigns the ids, as OpenShift does.
  enabled: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001

# The pods mount their volumes, but run no node.
maintenance: false
