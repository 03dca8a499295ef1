# For a parent chart, whose dependency on this chart has `condition: stele.enabled`.
enabled: true
# Objects are named RELEASE-stele, or RELEASE if that contains "stele". nameOverride replaces "stele" in this rule, and
# fullnameOverride replaces the whole name. The name cannot change after the installation.
nameOverride: ""
fullnameOverride: ""

image:
  # No image is published yet. Build one with `make image`, and push it to your registry.
  repository: localhost/stele
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The number of nodes. Change it only with `helm upgrade`, which first moves the replicas and the votes off the nodes that
# leave. Give that a --timeout that is long enough to copy their data.
replicas: 3
# The first nodes are also the controller quorum, up to this many: 1, 3 or 5. This cannot change after the installation.
controllers: 3
# Default: NAMESPACE-RELEASE. This cannot change after the installation.
clusterId: ""
clusterDomain: cluster.local
# How long your cluster's DNS caches a name. A new pod has a new address, so its node starts only after this time and five
# more seconds. Otherwise it would lead partitions that nobody can reach. 0 starts it at once.
dnsCacheSeconds: 30
# An upgrade restarts pods even if another is down, which can stop the quorum. Set this for an upgrade that repairs them.
upgradeWhileUnready: false

# Further settings by their Kafka names. They override the chart's defaults.
settings: {}
# Topics, applications, users, ACLs and quotas, in the format of `stele apply`. A job applies them after each installation
# and upgrade, and deletes nothing. Each application gets the secret NAME-app-APPLICATION with its client files.
apply: {}
#  topics:
#    orders: {partitions: 6}
#  applications:
#    billing: {reads: [orders]}

# Further environment variables, volumes and mounts of the nodes and the jobs, as in a pod's specification.
env: []
extraVolumes: []
extraVolumeMounts: []

racks:
  # Spreads the pods evenly over the zones, and each partition's replicas too. This installs a ClusterRole that may read
  # Kubernetes nodes.
  enabled: false
  # The label of a Kubernetes node that names its zone. Its value becomes broker.rack.
  nodeLabel: topology.kubernetes.io/zone

persistence:
  # To raise this later, follow "Grow the disks" in docs/how-to/kubernetes-runbooks.md.
  size: 50Gi
  # Default: the cluster's default class.
  storageClass: ""

# A node sizes its memory budgets from the limit. The page cache counts against it too, so more memory means fewer reads
# from the disk.
resources:
  requests: {cpu: 500m, memory: 1Gi}
  limits: {memory: 1Gi}

# All listeners use TLS, and nodes authenticate each other by certificate. Without issuerRef or secretName, the chart
# generates a CA and a certificate for ten years. A renewed certificate is used without a restart.
tls:
  # This cannot change after the installation.
  enabled: true
  # An issuer of cert-manager that provides ca.crt, such as {name: company-ca, kind: ClusterIssuer}.
  issuerRef: {}
  # Your own secret with tls.crt, tls.key and ca.crt. The certificate needs the usages "server auth" and "client auth", and
  # the names that `helm get notes` prints.
  secretName: ""

# All listeners and the console require a login with SCRAM-SHA-512, and ACLs are enforced. The super users "node" and "admin"
# are created at the installation. The password of "node" works only between the nodes.
sasl:
  # If false, everyone who can connect can read, write and delete everything. This cannot change after the installation.
  enabled: true
  # Your own secret with node-password and admin-password, of letters, digits, "-" and "_". Default: a generated secret.
  secretName: ""
  # The previous secret, only while you replace the passwords; see docs/how-to/kubernetes-runbooks.md.
  oldSecretName: ""

# A PodMonitor of the Prometheus Operator.
podMonitor:
  enabled: false
  # The labels by which your Prometheus selects monitors.
  labels: {}
  interval: 30s

console:
  # Publishes the web console at https://HOST/console/. Metrics stay inside Kubernetes.
  ingress:
    enabled: false
    host: ""
    className: ""
    # The secret with the certificate for the host. Default: the ingress controller's certificate.
    tlsSecretName: ""
    annotations: {}

# Only the nodes can reach the listeners between nodes. This has no effect unless the network plug-in enforces policies.
networkPolicy:
  enabled: true
  # Who may reach the client listener and the schema registry, as the "from" of an ingress rule. Default: everyone with
  # sasl.enabled, and otherwise only the pods of this namespace.
  clients: []
  # Who may reach the HTTP listener, whose metrics name topics and groups. Default: everyone.
  monitoring: []

tieredStorage:
  # s3://BUCKET/PREFIX, azblob://CONTAINER/PREFIX or gs://BUCKET/PREFIX enables tiered storage.
  url: ""
  # The region of an S3 bucket.
  region: ""
  # The storage account of an Azure container.
  account: ""
  # For a server other than the cloud's public one.
  endpoint: ""
  # A secret with environment variables: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AZURE_STORAGE_KEY. Without one,
  # and for Google Cloud, give the service account a cloud identity.
  secretName: ""

externalAccess:
  # LoadBalancer or NodePort creates one service per node for clients outside Kubernetes.
  type: ""
  # The name under which clients reach a node; {id} is the node's number. Point these names at the services.
  host: ""
  # With LoadBalancer, the port of every service. With NodePort, node N uses firstNodePort + N.
  port: 9094
  firstNodePort: 31090
  # Local keeps the clients' addresses, for ACLs and quotas. With NodePort, host must then lead to the pod's own machine.
  externalTrafficPolicy: Cluster
  # Annotations of the services, in which {id} is replaced too.
  annotations: {}
  # External access is rejected without TLS and SASL, unless this is set.
  allowInsecure: false

serviceAccount:
  annotations: {}
podAnnotations: {}
podLabels: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
# Default: nodes prefer different hosts.
affinity: {}
# Default: an even spread over racks.nodeLabel, which is required with racks.enabled and otherwise preferred.
topologySpreadConstraints: []
# Set to null on OpenShift, which assigns the IDs.
podSecurityContext:
  runAsUser: 1000
  runAsGroup: 1000
  fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch
# Time for handing over partitions and flushing the logs.
terminationGracePeriodSeconds: 300
