# Generated from the chart by deploy/helm/generate.sh. See docs/operations/kubernetes.md.
# Apply it in the servers' namespace, with any labels that your Prometheus selects PodMonitors by.
# Without TLS, delete scheme and tlsConfig.
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  labels:
    app.kubernetes.io/name: coord
  name: coord
spec:
  jobLabel: job
  podTargetLabels: [coord_cluster]
  selector:
    matchLabels: {app.kubernetes.io/name: coord}
  podMetricsEndpoints:
    - port: http
      scheme: https
      tlsConfig:
        # Prometheus connects to a pod's address, which the certificate does not name.
        serverName: coord
        ca:
          secret: {name: coord-prometheus, key: ca.crt}
        cert:
          secret: {name: coord-prometheus, key: tls.crt}
        keySecret: {name: coord-prometheus, key: tls.key}
