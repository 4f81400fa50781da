# A scrape job for the pods of deploy/kubernetes. Copy it into Prometheus's configuration, and mount
# the Secret coord-prometheus at /etc/prometheus/coord. Without TLS, delete scheme and tls_config.
# For a release with fullnameOverride, add a copy with that name in job_name, server_name and regex,
# and with that cluster's certificate.
scrape_configs:
  - job_name: coord
    scheme: https
    tls_config:
      # Prometheus connects to a pod's address, which the certificate does not name.
      server_name: coord
      ca_file: /etc/prometheus/coord/ca.crt
      cert_file: /etc/prometheus/coord/tls.crt
      key_file: /etc/prometheus/coord/tls.key
    kubernetes_sd_configs:
      - role: pod
    relabel_configs:
      - source_labels: [__meta_kubernetes_pod_label_app_kubernetes_io_name, __meta_kubernetes_pod_container_port_name]
        regex: coord;http
        action: keep
      - {target_label: job, replacement: coord}
      # The alerts tell clusters apart by these two labels.
      - source_labels: [__meta_kubernetes_pod_label_coord_cluster]
        target_label: coord_cluster
      - source_labels: [__meta_kubernetes_namespace]
        target_label: namespace
      # Unlike its address, a pod's name stays the same when it is replaced.
      - source_labels: [__meta_kubernetes_namespace, __meta_kubernetes_pod_name]
        separator: /
        target_label: instance
