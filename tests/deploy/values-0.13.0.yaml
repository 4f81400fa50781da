# The chart's default values in release 0.13.0.
fullnameOverride: ""
commonLabels: {}
commonAnnotations: {}
image: coord:local
imagePullPolicy: IfNotPresent
imagePullSecrets: []
replicas: 3
bootstrap:
  backup:
    file: ""
    claim: ""
    remote: ""
  zookeeper: ""
  args: []
  replaces: ""
  exists: false
managed: true
rbac:
  create: true
tls:
  enabled: true
  secret: ""
  issuerRef: {}
clusterDomain: cluster.local
extraNames: []
env: []
service:
  type: ""
  clusterIP: ""
  annotations: {}
  nodePorts:
    client: ""
    http: ""
  externalTrafficPolicy: ""
  loadBalancerClass: ""
  loadBalancerIP: ""
  loadBalancerSourceRanges: []
  aliases: []
networkPolicy:
  enabled: true
  allowExternal: true
  ingressFrom: []
  egress: {}
  extraIngress: []
  extraEgress: []
pdb:
  create: true
  maxUnavailable: ""
  minAvailable: ""
  unhealthyPodEvictionPolicy: ""
podLabels: {}
podAnnotations: {}
extraVolumes: []
extraVolumeMounts: []
serviceAccount:
  create: true
  name: ""
  annotations: {}
initContainers: []
sidecars: []
podSecurityContext: {}
containerSecurityContext: {}
storage:
  size: 10Gi
  className: ""
  annotations: {}
  quota: 1GiB
resources:
  requests: {cpu: 500m, memory: 512Mi}
  limits: {memory: 1Gi}
nodeSelector: {}
tolerations: []
priorityClassName: ""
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
terminationGracePeriodSeconds: 600
monitoring:
  podMonitor: false
  rules: false
  labels: {}
backup:
  schedule: ""
  claim: ""
  keep: 48
  remote: ""
  rcloneImage: rclone/rclone:1.73.3
  deadlineSeconds: 3600
  resources:
    requests: {cpu: 100m, memory: 128Mi}
  serviceAccount:
    create: false
    name: ""
    annotations: {}
  podLabels: {}
  podAnnotations: {}
  env: []
  extraVolumes: []
  extraVolumeMounts: []
restorePods: []
