# The chart's default values in release 0.4.0.
image: coord:local
imagePullPolicy: IfNotPresent
imagePullSecrets: []
replicas: 3
tls:
  enabled: true
  secret: coord-tls
  issuerRef: {}
clusterDomain: cluster.local
extraNames: []
env: []
storage:
  size: 10Gi
  className: ""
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
          labelSelector:
            matchLabels: {app.kubernetes.io/name: coord}
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: topology.kubernetes.io/zone
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels: {app.kubernetes.io/name: coord}
terminationGracePeriodSeconds: 86400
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
