# docs/reference/chart.md is generated from these comments. It also lists the values that are not set
# here, such as those under `global` and `networkPolicy.egress`. NAME is fullnameOverride, or coord.

# Replaces "coord" in all names, so that a namespace can hold another cluster. It is a DNS label of
# up to 39 characters. Changing it after the installation replaces the cluster with an empty one.
# The old volumes stay, and changing it back uses them again.
fullnameOverride: ""
# Labels for every object and pod, but not for the volume claims.
commonLabels: {}
# Annotations for the same objects.
commonAnnotations: {}

# The name of coord's image, with its tag or digest.
image: coord:local
# The pull policy of that image.
imagePullPolicy: IfNotPresent
# A list such as `[{name: my-registry}]`.
imagePullSecrets: []

# The number of servers: 1, 3 or 5, or 0 to stop them. The pods add or remove members to match.
replicas: 3

bootstrap:
  backup:
    # The path of a backup within the claim or remote. A leading `/backups/` is ignored.
    file: ""
    # The PersistentVolumeClaim that holds the file.
    claim: ""
    # The rclone remote that holds the file, instead of a claim.
    remote: ""
  # The connect string of a running ZooKeeper to import. Add a path to import one subtree.
  zookeeper: ""
  # More options for `coord restore` or `coord import zookeeper`, such as `[--exclude=/old]`.
  # A backup that holds login tokens needs `[--keep-tokens]` or `[--revoke-tokens]`.
  args: []
  # The id of a cluster whose volumes are all lost, and that a new one may replace. The waiting pods
  # log it. Without a source, the new cluster is empty.
  replaces: ""
  # Set this once the cluster runs. The same values then never create another in a new namespace.
  exists: false

# If false, the pods do not use the Kubernetes API, and you change the membership yourself.
managed: true
rbac:
  # If false, you provide the Role and the binding that managed pods need.
  create: true

tls:
  # Require mutual TLS on all ports. If false, the servers still use the Secret if it exists.
  enabled: true
  # The Secret with ca.crt, tls.crt and tls.key. The default is `NAME-tls`.
  secret: ""
  # A cert-manager issuer that provides ca.crt, such as `{name: my-ca, kind: ClusterIssuer}`. It then
  # creates that Secret, and those of Prometheus and the backup job. If cert-manager also renews the
  # CA, that Certificate needs `privateKey.rotationPolicy: Never`, or a renewal cuts off all clients.
  issuerRef: {}

# The DNS domain of the Kubernetes cluster.
clusterDomain: cluster.local
# More names for the HTTP port and cert-manager's certificate, such as an Ingress's.
extraNames: []
# More settings, such as `[{name: COORD_LOG_LEVEL, value: debug}]`. An entry replaces the chart's
# entry of the same name. For COORD_AUTH_REQUIRED, see "Require logins" in the manual.
env: []

service:
  # The type of the client Service, by default ClusterIP. NodePort and LoadBalancer expose the
  # client and HTTP ports outside Kubernetes.
  type: ""
  # A fixed address. It cannot change while the Service exists.
  clusterIP: ""
  # Annotations for the client Service.
  annotations: {}
  nodePorts:
    # A fixed client port on each node.
    client: ""
    # A fixed HTTP port on each node.
    http: ""
  # `Local` preserves the addresses of outside clients.
  externalTrafficPolicy: ""
  # As in a Service's spec.
  loadBalancerClass: ""
  # As in a Service's spec.
  loadBalancerIP: ""
  # As in a Service's spec.
  loadBalancerSourceRanges: []
  # The names of more ClusterIP Services for the same servers, such as `[zookeeper]`.
  aliases: []

networkPolicy:
  # If false, the chart creates no policy. Without TLS, your own must then close ports 2281 and 2481
  # to all but the servers.
  enabled: true
  # If false, the client and HTTP ports are closed even if `ingressFrom` names no source.
  allowExternal: true
  # Closes the client and HTTP ports to all but these sources and the chart's own pods. An example
  # is `[{podSelector: {matchLabels: {app: shop}}}]`. Closing the ports also turns on
  # `egress.enabled` by default, which restricts the connections that the chart's pods open.
  ingressFrom: []
  egress: {}
  # More ingress rules for the servers, as in a NetworkPolicy.
  extraIngress: []
  # More egress rules for the chart's pods. `[{}]` allows everything.
  extraEgress: []

pdb:
  # Whether the chart creates a PodDisruptionBudget.
  create: true
  # A number of pods, by default 1, or a percentage, which Kubernetes rounds up. A limit that allows
  # no eviction blocks every drain of the servers' nodes.
  maxUnavailable: ""
  # An alternative to `maxUnavailable`.
  minAvailable: ""
  # `AlwaysAllow` lets a drain evict an unready pod even if the budget is used up.
  unhealthyPodEvictionPolicy: ""

# Labels for the servers' pods.
podLabels: {}
# Annotations for the servers' pods.
podAnnotations: {}
# More volumes for the servers' pods.
extraVolumes: []
# Their mounts in the server's container.
extraVolumeMounts: []
serviceAccount:
  # Whether the chart creates the servers' account.
  create: true
  # The default is NAME if the chart creates the account, and `default` if not.
  name: ""
  # Annotations for an account that the chart creates.
  annotations: {}
# Init containers for the servers' pods. They can mount the volume `data` and `extraVolumes`. One
# without a `securityContext` gets the server's. To run as root, it also needs `runAsNonRoot:
# false`.
initContainers: []
# More containers beside the server, with the same rules as `initContainers`.
sidecars: []

# Fields that replace the chart's: user and groups 10001, non-root, and the runtime's seccomp
# profile.
podSecurityContext: {}
# Fields that replace the chart's: a read-only root, no capabilities and no privilege escalation.
containerSecurityContext: {}

storage:
  # The size of each volume. To change it later, see "Enlarge the volumes" in the manual.
  size: 10Gi
  # The StorageClass. It cannot change later, so `global.storageClass` and
  # `global.defaultStorageClass` do not apply.
  className: ""
  # Added to new volume claims. To change them later, see "Enlarge the volumes" in the manual.
  annotations: {}
  # The setting `storage.quota_bytes`. A volume needs 4 GiB plus five times the quota, because it
  # also holds history, the log and snapshots.
  quota: 1GiB

resources:
  # The resources that each server requests.
  requests: {cpu: 500m, memory: 512Mi}
  # A server sizes its buffers and watches to fit the memory limit.
  limits: {memory: 1Gi}

# As in a pod's spec.
nodeSelector: {}
# As in a pod's spec.
tolerations: []
# As in a pod's spec.
priorityClassName: ""
# By default, servers prefer different nodes. An anti-affinity term without a `labelSelector`
# selects this cluster's servers.
affinity:
  podAntiAffinity:
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm:
          topologyKey: kubernetes.io/hostname
# By default, servers prefer different zones. A constraint without a `labelSelector` selects this
# cluster's servers.
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: topology.kubernetes.io/zone
    whenUnsatisfiable: ScheduleAnyway

# The longest time that a deleted pod keeps running while the quorum depends on it. Cluster
# Autoscaler allows no more by default. Keep it well below a Karpenter node's terminationGracePeriod.
terminationGracePeriodSeconds: 600

monitoring:
  # Creates a PodMonitor for the Prometheus Operator.
  podMonitor: false
  # Creates the Operator's alert rules. They cover all clusters, so enable them in one release only.
  rules: false
  # The labels by which your Prometheus selects PodMonitors and PrometheusRules.
  labels: {}

backup:
  # A cron schedule, such as `0 * * * *`. It needs a claim, a remote or both.
  schedule: ""
  # An existing PersistentVolumeClaim for the backups.
  claim: ""
  # The number of backups to keep on the claim.
  keep: 48
  # An rclone destination, such as `s3:my-bucket/coord`. Nothing is deleted there. The variables in
  # the Secret `NAME-backup-rclone` configure rclone.
  remote: ""
  # The image that uploads the backups.
  rcloneImage: rclone/rclone:1.73.3
  # A backup that takes longer is stopped, so that it cannot block the next.
  deadlineSeconds: 3600
  resources:
    # The resources that each of the job's containers requests.
    requests: {cpu: 100m, memory: 128Mi}
  serviceAccount:
    # Whether the chart creates an account for the job, as for workload identity.
    create: false
    # The default is `NAME-backup` if the chart creates the account, and `default` if not.
    name: ""
    # Annotations for an account that the chart creates.
    annotations: {}
  # Labels for the job's pods.
  podLabels: {}
  # Annotations for the job's pods.
  podAnnotations: {}
  # Environment variables for both coord's and rclone's container.
  env: []
  # More volumes for the job's pods.
  extraVolumes: []
  # Their mounts in both containers.
  extraVolumeMounts: []

# The ordinals of stopped servers whose volumes to mount in idle pods. See "Restore" in the manual.
restorePods: []
