# Metrics: docs/reference/metrics.md. Check: promtool check rules deploy/prometheus/alerts.yml
groups:
  - name: coord
    rules:
      - alert: CoordNodeDown
        expr: up{job="coord"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is unreachable"
          description: "Another failure may lose the quorum. Run `coord status` to see the fault tolerance."

      - alert: CoordNoLeader
        expr: max(coord_has_leader{job="coord"}) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "the cluster has no leader and cannot accept writes"
          description: "Run `coord status` to see which servers are unreachable."

      - alert: CoordNotReady
        expr: coord_ready{job="coord"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready: {{ $labels.check }}"
          description: "GET /readyz on the server explains each failing check."

      - alert: CoordReplicasDiffer
        expr: coord_digest_alarm{job="coord"} == 1
        labels: {severity: critical}
        annotations:
          summary: "the servers' states differ and no majority agrees"
          description: "Stop writes and back up every server, then see docs/operations/recovery.md."

      - alert: CoordWritesRefused
        expr: coord_writes_allowed{job="coord"} == 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes: no disk space or quota left"
          description: "Delete znodes or free disk space. Writes resume automatically."

      - alert: CoordFollowerBehind
        expr: coord_peer_lag_entries{job="coord"} > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "server {{ $labels.peer }} is {{ $value }} entries behind the leader"
          description: "The server is overloaded or disconnected from the leader."

      - alert: CoordElections
        expr: max(changes(coord_term{job="coord"}[10m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "frequent leader elections"
          description: "Look for a slow disk, an overloaded host or packet loss."

      - alert: CoordStalls
        expr: rate(coord_stalls_total{job="coord"}[10m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "the event loop of {{ $labels.instance }} stalls repeatedly"
          description: "The host is overloaded or was suspended. Stalls can trigger elections."

      - alert: CoordCertificateExpiring
        expr: 2 * 86400 <= coord_tls_expiry_timestamp_seconds{job="coord"} - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "the {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within 14 days"
          description: "Renew it: see docs/operations/security.md. No restart is needed."

      - alert: CoordCertificateExpiryImminent
        expr: coord_tls_expiry_timestamp_seconds{job="coord"} - time() < 2 * 86400
        labels: {severity: critical}
        annotations:
          summary: "the {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within 2 days"
          description: "After that, peers and clients cannot connect. See docs/operations/security.md."

      - alert: CoordCertificateReloadFailing
        expr: coord_tls_reload_failing{job="coord"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot load its new certificate files"
          description: "It still uses the previous ones, but could not restart. `coord status` gives the reason."

      - alert: CoordAuditRecordsDropped
        expr: increase(coord_audit_dropped_records_total{job="coord"}[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is losing audit records"
          description: "The disk that holds audit.file is full, failing or too slow."
