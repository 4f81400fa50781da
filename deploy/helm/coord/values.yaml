# docs/reference/chart.md describes every value, including those under `global`.

# Replaces "coord" in all names, so that a namespace can hold another cluster. Set it only when you
# install: another name means other volumes.
fullnameOverride: ""
# For every object and pod.
commonLabels: {}
commonAnnotations: {}

# The name and tag in one string.
image: coord:local
imagePullPolicy: IfNotPresent
# Such as [{name: my-registry}].
imagePullSecrets: []

# 1, 3 or 5. The pods add or remove members when it changes. 0 stops the cluster.
replicas: 3

# The data that a new cluster starts with. A source never affects a cluster that has data.
bootstrap:
  # A backup's file name, and either a PersistentVolumeClaim or an rclone remote that holds it.
  backup: {file: "", claim: "", remote: ""}
  # The connect string of a running ZooKeeper.
  zookeeper: ""
  # More options for `coord restore` or `coord import zookeeper`, such as [--exclude=/old].
  args: []
  # The id of a cluster whose volumes are all lost. The waiting pods log it.
  replaces: ""
  # Set this once the cluster runs. The same values then never create another in a new namespace.
  exists: false

# If false, the pods do not use the Kubernetes API, and you change the membership yourself.
managed: true
# If false, you provide the Role that managed pods need.
rbac: {create: true}

tls:
  # Require mutual TLS on all ports. If false, the servers still use the Secret if it exists.
  enabled: true
  # Holds ca.crt, tls.crt and tls.key. The default is coord-tls, or fullnameOverride plus -tls.
  secret: ""
  # A cert-manager issuer that provides ca.crt, such as {name: my-ca, kind: ClusterIssuer}. It then
  # creates that Secret, and those of Prometheus and the backup job. If cert-manager also renews the
  # CA, that Certificate needs privateKey.rotationPolicy: Never, or a renewal cuts off all clients.
  issuerRef: {}

clusterDomain: cluster.local
# More names for the HTTP port and cert-manager's certificate, such as an Ingress's.
extraNames: []
# More settings, such as [{name: COORD_LOG_LEVEL, value: debug}]. An entry replaces the chart's entry
# of the same name. For COORD_AUTH_REQUIRED, see "Require logins" in the manual.
env: []

# The Service for clients.
service:
  # ClusterIP (the default), NodePort or LoadBalancer.
  type: ""
  clusterIP: ""
  annotations: {}
  nodePorts: {client: "", http: ""}
  externalTrafficPolicy: ""
  loadBalancerClass: ""
  loadBalancerIP: ""
  loadBalancerSourceRanges: []
  # The names of more Services for the same servers, such as [zookeeper].
  aliases: []

networkPolicy:
  # If false, the chart creates no policy. Without TLS, your own must then close the peer port.
  enabled: true
  # Every source may reach the client and HTTP ports, until this is false or ingressFrom names some.
  allowExternal: true
  # Such as [{podSelector: {matchLabels: {app: shop}}}]. The chart's own pods need no entry.
  ingressFrom: []
  # More sources for the HTTP port. The default is Prometheus in the namespace "monitoring".
  # metricsFrom: []
  # Once the ports are closed to others, the chart's pods may connect only to each other and to the
  # ports of DNS and HTTPS. `enabled` turns that on or off regardless, and `rules` replaces those ports.
  egress: {}
  # More rules, as in a NetworkPolicy.
  extraIngress: []
  extraEgress: []

# The disruption budget. Set one limit at most. The default is maxUnavailable: 1.
pdb: {create: true, maxUnavailable: "", minAvailable: "", unhealthyPodEvictionPolicy: ""}

# For the servers. The backup job has its own, below.
podLabels: {}
podAnnotations: {}
extraVolumes: []
extraVolumeMounts: []
serviceAccount: {create: true, name: "", annotations: {}}
# More containers in the servers' pods. They can mount the server's volume, which is named "data".
initContainers: []
sidecars: []

# Fields that replace the chart's in every pod, such as {runAsUser: 2000, fsGroup: 2000}. To let the
# platform choose the ids, set global.compatibility.openshift.adaptSecurityContext to force.
podSecurityContext: {}
containerSecurityContext: {}

storage:
  # To change size later, see "Enlarge the volumes" in the manual. className cannot change.
  size: 10Gi
  # global.storageClass and global.defaultStorageClass do not apply.
  className: ""
  # For the volume claims. To change them later, see "Annotate the volume claims" in the manual.
  annotations: {}
  # The volume also holds history, the log and snapshots: allow 4 GiB plus five times the quota.
  quota: 1GiB

# A server sizes its buffers and watches to fit the memory limit.
resources:
  requests: {cpu: 500m, memory: 512Mi}
  limits: {memory: 1Gi}

nodeSelector: {}
tolerations: []
priorityClassName: ""
# An anti-affinity term or a spread constraint without a labelSelector selects this cluster's servers.
affinity:
  podAntiAffinity:
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm:
          topologyKey: kubernetes.io/hostname
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: topology.kubernetes.io/zone
    whenUnsatisfiable: ScheduleAnyway

# The longest time that a deleted pod keeps running while the quorum depends on it. Cluster
# Autoscaler allows no more by default. Keep it well below a Karpenter node's terminationGracePeriod.
terminationGracePeriodSeconds: 600

# These need the Prometheus Operator.
monitoring:
  podMonitor: false
  # The rules cover all namespaces, so enable them in one release only.
  rules: false
  # The labels by which your Prometheus selects PodMonitors and PrometheusRules.
  labels: {}

backup:
  # A cron schedule, such as "0 * * * *". It needs a claim, a remote or both.
  schedule: ""
  # An existing PersistentVolumeClaim, and the number of backups to keep on it.
  claim: ""
  keep: 48
  # An rclone destination, such as s3:my-bucket/coord. Nothing is deleted there. The variables in
  # the Secret coord-backup-rclone configure rclone.
  remote: ""
  rcloneImage: rclone/rclone:1.73.3
  # A backup that takes longer is stopped, so that it cannot block the next.
  deadlineSeconds: 3600
  resources:
    requests: {cpu: 100m, memory: 128Mi}
  # For workload identity. By default, the job uses the namespace's default account.
  serviceAccount: {create: false, name: "", annotations: {}}
  podLabels: {}
  podAnnotations: {}
  env: []
  extraVolumes: []
  extraVolumeMounts: []

# The ordinals of stopped servers whose volumes to mount in idle pods. See "Restore" in the manual.
restorePods: []
