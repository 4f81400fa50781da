# Metrics: docs/reference/metrics.md. Check: promtool check rules deploy/prometheus/alerts.yml
#
# The rules tell clusters apart by the target labels cluster, coord_cluster, namespace and kubernetes_namespace.
# If Prometheus scrapes several clusters, at least one of these labels must differ between them.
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

      # A pod that is deleted or Pending is not a target, so it has no `up` series.
      - alert: CoordNodeMissing
        expr: >-
          count by (cluster, coord_cluster, namespace, kubernetes_namespace) (up{job="coord"})
          < max by (cluster, coord_cluster, namespace, kubernetes_namespace) (coord_voters{job="coord"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus finds fewer servers than the cluster has voters"
          description: "A pod is gone or Pending, or a server is not a scrape target. Run `coord status`."

      # A cluster whose targets have vanished is remembered for a day.
      - alert: CoordClusterDown
        expr: >-
          (
            max by (cluster, coord_cluster, namespace, kubernetes_namespace) (max_over_time(up{job="coord"}[1d]))
            unless max by (cluster, coord_cluster, namespace, kubernetes_namespace) (up{job="coord"}) == 1
          )
          or absent_over_time(up{job="coord"}[1d])
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "no server of the cluster can be scraped"
          description: "All servers are down or gone, or the scrape job is wrong. If you removed or relabelled the cluster, silence this alert for a day."

      # coord_info has its own cluster label, which becomes exported_cluster if the target has one.
      - alert: CoordClustersMixed
        expr: >-
          count without (cluster) (
            count by (cluster, coord_cluster, namespace, kubernetes_namespace) (coord_info{job="coord", exported_cluster=""})
          ) > 1
          or count without (exported_cluster) (
            count by (cluster, coord_cluster, namespace, kubernetes_namespace, exported_cluster) (coord_info{job="coord"})
          ) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "servers of different clusters have the same labels, so one cluster can hide another's outage"
          description: "Run `coord status` with every server in --hosts. If there should be one cluster, see 'Two clusters' in docs/operations/recovery.md. Only if the clusters are meant to be separate, give each one's targets their own `cluster` label."

      - alert: CoordSecondCluster
        expr: max by (cluster, coord_cluster, namespace, kubernetes_namespace) (coord_foreign_peers{job="coord"}) > 0
        # A cached DNS record can lead to another cluster's pod for 30 s, and is reported for 15 s more.
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "servers of another cluster are running, so two clients may hold the same lock"
          description: "`coord status` names them. Choose the cluster to keep, and stop every server of the other: see 'Two clusters' in docs/operations/recovery.md."

      - alert: CoordNoLeader
        expr: max by (cluster, coord_cluster, namespace, kubernetes_namespace) (coord_has_leader{job="coord"}) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "the cluster has no leader and cannot accept writes"
          description: "Run `coord status` to see which servers are unreachable."

      # A server stays ready despite a stuck disk only if the others cannot commit without it.
      - alert: CoordDiskStuck
        expr: coord_disk_stuck{job="coord"} == 1 and ignoring (check) coord_ready{job="coord", check="disk"} == 1
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "all writes wait for the disk of {{ $labels.instance }}"
          description: "Check the storage, and do not restart the servers: they keep their sessions and locks. `coord status` lists the stuck disks."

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
          summary: "{{ $labels.instance }} is short of disk space or quota"
          description: "Run `coord status` to see what to free, and whether writes are refused."

      - alert: CoordQuotaFilling
        expr: >-
          max by (cluster, coord_cluster, namespace, kubernetes_namespace) (
            coord_limit_used{job="coord", limit="quota"} / coord_limit_max{job="coord"}
          ) >= 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "the data takes {{ $value | humanizePercentage }} of the quota, at which writes stop"
          description: "Delete znodes (`coord du` shows the largest subtrees), or raise storage.quota_bytes on every server."

      # The headroom should be 1 GiB or the size of the tree, but a fifth of the volume is enough.
      - alert: CoordDiskFilling
        expr: >-
          (
            coord_disk_headroom_bytes{job="coord"} < 2 ^ 30
            or coord_disk_headroom_bytes{job="coord"} < coord_tree_file_bytes{job="coord"}
          ) < coord_disk_size_bytes{job="coord"} / 5
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of disk space left for new data"
          description: "Writes stop when most voters have none. Free space or enlarge the volume: `coord doctor` says by how much."

      - alert: CoordSnapshotFailing
        expr: coord_snapshot_failing{job="coord"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the last snapshot of {{ $labels.instance }} failed, so its log keeps growing"
          description: "`coord status` gives the cause. Fix it, then run `coord snapshot` on that server."

      - alert: CoordFileUnreadable
        expr: coord_unreadable_files{job="coord"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot read one of its data files"
          description: "Do not restart it, because it may not start again. Check its disk. The server rebuilds a tree or a snapshot by itself, but must be replaced if its log stays unreadable: `coord status` names the file and gives the steps."

      - alert: CoordLimitNear
        expr: coord_limit_used{job="coord", limit!="quota"} / coord_limit_max{job="coord"} >= 0.8
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is at {{ $value | humanizePercentage }} of its {{ $labels.limit }} limit"
          description: "At the limit, it refuses clients or their requests. Check the clients for a leak, or raise the limit that `coord doctor` names."

      - alert: CoordFollowerBehind
        expr: coord_lag_seconds{job="coord"} > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not been up to date for {{ $value | humanizeDuration }}"
          description: "It does not count towards the fault tolerance. `coord status` shows whether it is advancing."

      # Only a voter that passes every readiness check counts.
      - alert: CoordQuorumAtRisk
        expr: >-
          count by (cluster, coord_cluster, namespace, kubernetes_namespace) (
            min without (check) (coord_ready{job="coord"}) == 1 unless coord_is_observer{job="coord"} == 1
          )
          <= floor(max by (cluster, coord_cluster, namespace, kubernetes_namespace) (coord_voters{job="coord"} >= 3) / 2) + 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "only {{ $value }} voters are ready, so the cluster survives no further failure"
          description: "Do not stop a server. Run `coord status` to see which voters do not count."

      # The servers at both ends stay ready, because each still follows the leader. The ranges keep the
      # alert firing for a link that works now and then. A peer that is down has no coord_info.
      - alert: CoordLinkBroken
        expr: >-
          (
            max_over_time(coord_peer_lost_tests{job="coord"}[2m]) > 0
            or quantile_over_time(0.75, coord_peer_round_trip_seconds{job="coord"}[2m]) > 0.5
            or min_over_time(coord_peer_reachable{job="coord"}[2m]) == 0
          )
          and on (cluster, coord_cluster, namespace, kubernetes_namespace, peer) label_replace(
            coord_info{job="coord", exported_cluster!=""}
            or max without (cluster) (coord_info{job="coord", exported_cluster=""}),
            "peer", "$1", "node", "(.+)"
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the link from {{ $labels.instance }} to server {{ $labels.peer }} is down, or loses packets"
          description: "The cluster may be unable to do without its leader. Run `coord status`, and check the firewall, the MTU and the packet loss."

      - alert: CoordServerSlow
        expr: avg_over_time(coord_voter_slow{job="coord"}[5m]) > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "server {{ $labels.voter }} is much slower than the other voters"
          description: "`coord status` shows what was measured. Check that server's network, disk and CPU."

      # CoordServerSlow compares the voters, so it misses storage that slows all of them down.
      - alert: CoordDiskSlow
        expr: >-
          rate(coord_log_write_seconds_sum{job="coord"}[5m])
          / rate(coord_log_write_seconds_count{job="coord"}[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "a log write on {{ $labels.instance }} takes {{ $value | humanizeDuration }} on average"
          description: "Every client's write waits at least as long. Put the data directory on a local SSD that no other busy process uses."

      # The servers are compared with each other, so Prometheus's own clock does not matter.
      - alert: CoordClocksDiffer
        expr: >-
          max by (cluster, coord_cluster, namespace, kubernetes_namespace) (coord_clock_seconds{job="coord"} - timestamp(coord_clock_seconds{job="coord"}))
          - min by (cluster, coord_cluster, namespace, kubernetes_namespace) (coord_clock_seconds{job="coord"} - timestamp(coord_clock_seconds{job="coord"}))
          > 10
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "the servers' clocks differ by {{ $value | humanizeDuration }}"
          description: "A server with a wrong clock refuses valid certificates and tokens. `coord doctor` shows the offsets. Synchronize the clocks with NTP."

      - alert: CoordElections
        expr: max by (cluster, coord_cluster, namespace, kubernetes_namespace) (changes(coord_term{job="coord"}[10m])) > 3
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

      # With `unless`, both rules also work for servers that do not report the lifetime.
      # A certificate for less than 8 days is reported later, because Vault Agent and consul-template
      # may renew it with only a twentieth of its lifetime left.
      - alert: CoordCertificateExpiring
        expr: |
          coord_tls_expiry_timestamp_seconds{job="coord"} - time() < 14 * 86400
          unless coord_tls_expiry_timestamp_seconds{job="coord"} - time() >= coord_tls_lifetime_seconds{job="coord"} / 4
          unless coord_tls_expiry_timestamp_seconds{job="coord"} - time() >= (coord_tls_lifetime_seconds{job="coord"} < 8 * 86400) / 25
          unless (
            coord_tls_expiry_timestamp_seconds{job="coord"} - time() < 2 * 86400
            unless coord_tls_expiry_timestamp_seconds{job="coord"} - time() >= coord_tls_lifetime_seconds{job="coord"} / 10
            unless coord_tls_expiry_timestamp_seconds{job="coord"} - time() >= (coord_tls_lifetime_seconds{job="coord"} < 8 * 86400) / 50
            unless coord_tls_lifetime_seconds{job="coord", certificate="client"} >= 8 * 86400 < 100 * 86400
          )
        labels: {severity: warning}
        annotations:
          summary: "the {{ if eq $labels.certificate `client` }}certificate of a client{{ else }}{{ $labels.certificate }} certificate{{ end }} of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "{{ if eq $labels.certificate `client` }}`coord doctor` names the client. Renew its certificate and make it reconnect.{{ else }}Renew it. No restart is needed.{{ end }} See docs/operations/tls.md."

      # A client's connection often outlasts a certificate for 30 or 90 days that has been renewed.
      - alert: CoordCertificateExpiryImminent
        expr: |
          coord_tls_expiry_timestamp_seconds{job="coord"} - time() < 2 * 86400
          unless coord_tls_expiry_timestamp_seconds{job="coord"} - time() >= coord_tls_lifetime_seconds{job="coord"} / 10
          unless coord_tls_expiry_timestamp_seconds{job="coord"} - time() >= (coord_tls_lifetime_seconds{job="coord"} < 8 * 86400) / 50
          unless coord_tls_lifetime_seconds{job="coord", certificate="client"} >= 8 * 86400 < 100 * 86400
        labels: {severity: critical}
        annotations:
          summary: "the {{ if eq $labels.certificate `client` }}certificate of a client{{ else }}{{ $labels.certificate }} certificate{{ end }} of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "{{ if eq $labels.certificate `client` }}`coord doctor` names the client. Renew its certificate and make it reconnect.{{ else }}After that, peers and clients cannot connect.{{ end }} See docs/operations/tls.md."

      - alert: CoordTokenExpiring
        expr: |
          coord_token_expiry_timestamp_seconds{job="coord"} - time() < 14 * 86400
          and coord_token_expiry_timestamp_seconds{job="coord"} - time() < coord_token_lifetime_seconds{job="coord"} / 4
        labels: {severity: warning}
        annotations:
          summary: "a token in use on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Its clients will be disconnected. `coord doctor` names it. See docs/operations/access-control.md."

      - alert: CoordCertificateReloadFailing
        expr: coord_tls_reload_failing{job="coord"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot load its new certificate files"
          description: "It still uses the previous ones, but could not restart. `coord status` gives the reason."

      # The sets differ for a while during each step of a CA's replacement.
      - alert: CoordTrustedCAsDiffer
        expr: >-
          count without (digest) (
            count by (cluster, coord_cluster, namespace, kubernetes_namespace, digest) (coord_tls_cas_info{job="coord"})
          ) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "the servers trust different CAs, and may refuse each other when they reconnect"
          description: "Install the same ca.crt on every server. `coord status` shows which differ."

      - alert: CoordRevocationListsDiffer
        expr: >-
          max by (cluster, coord_cluster, namespace, kubernetes_namespace) (coord_tls_revoked_certificates{job="coord"})
          > min by (cluster, coord_cluster, namespace, kubernetes_namespace) (coord_tls_revoked_certificates{job="coord"})
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "some servers accept certificates that others have revoked"
          description: "Copy the current revocation list to every server. coord_tls_revoked_certificates shows which lack it."

      # The first two metrics come from `coord backup --metrics-file`. The others come from
      # kube-state-metrics; a CronJob that has never succeeded counts from its creation.
      - alert: CoordBackupOld
        expr: >-
          time() - max by (cluster, coord_cluster, namespace, kubernetes_namespace, cronjob) (
            coord_backup_last_success_timestamp_seconds
            or coord_backup_first_attempt_timestamp_seconds
            or kube_cronjob_status_last_successful_time{cronjob=~"coord-backup(-.+)?"}
            or kube_cronjob_created{cronjob=~"coord-backup(-.+)?"}
          ) > 26 * 3600
        labels: {severity: warning}
        annotations:
          summary: "no backup has succeeded for {{ $value | humanizeDuration }}"
          description: "Read the output of `coord backup`; for the timer, run `journalctl -u coord-backup`. On Kubernetes, read the logs of the coord-backup pods."

      - alert: CoordAuditRecordsDropped
        expr: increase(coord_audit_dropped_records_total{job="coord"}[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is losing audit records"
          description: "The disk that holds audit.file is full, failing or too slow."
