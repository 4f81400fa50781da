# Alerts on what docs/reference/metrics.md describes. Check: promtool check rules deploy/prometheus/alerts.yml
groups:
  - name: coord
    rules:
      - alert: CoordNodeDown
        expr: up{job="coord"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "One more lost node may cost the quorum. `coord status` says how many."

      - alert: CoordNoLeader
        expr: max(coord_has_leader{job="coord"}) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "no node knows a leader: nothing can be written"
          description: "`coord status` says who is reachable from whom, and what to do."

      - alert: CoordNotReady
        expr: coord_ready{job="coord"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready: {{ $labels.check }}"
          description: "GET /readyz on the node says why."

      - alert: CoordReplicasDiffer
        expr: coord_digest_alarm{job="coord"} == 1
        labels: {severity: critical}
        annotations:
          summary: "the states of the nodes differ and no majority agrees"
          description: "Stop writing and take a backup of every node before anything else."

      - alert: CoordWritesRefused
        expr: coord_writes_allowed{job="coord"} == 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes: no disk space or quota left"
          description: "Delete nodes or make room; it resumes by itself."

      - alert: CoordFollowerBehind
        expr: coord_peer_lag_entries{job="coord"} > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "node {{ $labels.peer }} lacks {{ $value }} entries"
          description: "It is slower than the cluster, or cut off."

      - alert: CoordElections
        expr: max(changes(coord_term{job="coord"}[10m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "leaders change often"
          description: "Look for a slow disk, a loaded machine or a lossy network."

      - alert: CoordStalls
        expr: rate(coord_stalls_total{job="coord"}[10m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "the event loop of {{ $labels.instance }} stands still now and then"
          description: "The machine is overloaded or was suspended; leaders are lost that way."
