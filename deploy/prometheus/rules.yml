# Alerting rules for Cribwork. Each links to its runbook, where a package installs it.
# The targets that share the labels `job` and `namespace` are one cluster. `namespace` may be absent.
groups:
  - name: cribwork-critical
    rules:
      # Starts from `up`, which exists even if every node is down.
      - alert: CribworkNoPlacementLeader
        expr: |
          max by (job, namespace) (up{job=~".*cribwork.*"})
          unless
          max by (job, namespace) (cribwork_node_placement_leader) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No node of {{ $labels.job }} reports a placement leader."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworknoplacementleader

      # Without a placement leader, the nodes' own counts decide.
      - alert: CribworkRangesLeaderless
        expr: |
          (
            max by (job, namespace) (cribwork_cluster_ranges_leaderless)
            or
            max by (job, namespace) (cribwork_node_leaderless_ranges)
          ) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Some ranges of {{ $labels.job }} have no leader."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkrangesleaderless

      - alert: CribworkReplicasDiffer
        expr: |
          max by (job, namespace) (cribwork_node_differing_replicas) > 0
          or
          max by (job, namespace) (increase(cribwork_verify_differing_total[1h])) > 0
        labels:
          severity: critical
        annotations:
          summary: "Replicas of a range of {{ $labels.job }} hold different data."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkreplicasdiffer

      - alert: CribworkReplicaStopped
        expr: cribwork_raft_invariant_violations_total > 0
        labels:
          severity: critical
        annotations:
          summary: "A replica on {{ $labels.instance }} has stopped at a violated invariant."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkreplicastopped

      - alert: CribworkDiskFull
        expr: cribwork_disk_full > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} is full."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkdiskfull

      - alert: CribworkNamespaceFull
        expr: max by (job, namespace, etcd_namespace) (cribwork_etcd_full) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The etcd namespace {{ $labels.etcd_namespace }} of {{ $labels.job }} is at its quota."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworknamespacefull

      - alert: CribworkUndeterminedWrites
        expr: increase(cribwork_kv_undetermined_total[5m]) > 0
        labels:
          severity: critical
        annotations:
          summary: "Clients of {{ $labels.instance }} did not learn the outcome of some writes."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkundeterminedwrites

  - name: cribwork-warning
    rules:
      # max_over_time bridges the gap between two placement leaders, which would restart the `for` period.
      - alert: CribworkNodeDown
        expr: max by (job, namespace) (max_over_time(cribwork_cluster_nodes_down[1m])) > 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "A node of {{ $labels.job }} is down or unreachable."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworknodedown

      - alert: CribworkUnderReplicated
        expr: max by (job, namespace) (max_over_time(cribwork_cluster_ranges_under_replicated[1m])) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Some ranges of {{ $labels.job }} have too few working replicas."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkunderreplicated

      - alert: CribworkNodeStalled
        expr: max by (job, store, stage) (cribwork_stall_seconds) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Store {{ $labels.store }} of {{ $labels.job }} is slow or stuck in the stage {{ $labels.stage }}."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworknodestalled

      - alert: CribworkSlowSyncs
        expr: histogram_quantile(0.99, rate(cribwork_log_fsync_seconds_bucket[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} syncs slowly."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkslowsyncs

      - alert: CribworkWriteStalls
        expr: |
          rate(cribwork_log_throttled_seconds_total[5m]) > 0.1
          or
          sum without (cf) (rate(cribwork_rocksdb_stalls_total[5m])) > 0
          or
          cribwork_rocksdb_stalled > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Compaction on {{ $labels.instance }} does not keep up with the writes."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkwritestalls

      - alert: CribworkDiskSpaceLow
        expr: cribwork_disk_available_bytes / cribwork_disk_capacity_bytes < 0.15
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Less than 15 % of the disk of {{ $labels.instance }} is free."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkdiskspacelow

      - alert: CribworkNamespaceNearQuota
        expr: |
          max by (job, namespace, etcd_namespace) (
            cribwork_etcd_quota_used_bytes / (cribwork_etcd_quota_bytes > 0) unless cribwork_etcd_full > 0
          ) >= 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The etcd namespace {{ $labels.etcd_namespace }} of {{ $labels.job }} has used 80 % of its quota."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworknamespacenearquota

      - alert: CribworkZoneHoldsQuorum
        expr: |
          max by (job, namespace, subject) (
            max_over_time(cribwork_cluster_warnings{kind="zone_holds_quorum"}[1m])
          ) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The loss of zone {{ $labels.subject }} would take a quorum in {{ $labels.job }}."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkzoneholdsquorum

      - alert: CribworkWrongClock
        expr: cribwork_node_wrong_clock > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not trust its wall clock."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkwrongclock

      - alert: CribworkRequestsRefused
        expr: |
          rate(cribwork_kv_busy_total[2m]) > 0
          or
          rate(cribwork_etcd_unavailable_total[2m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} keeps refusing requests."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkrequestsrefused

      - alert: CribworkConnectionsNearLimit
        expr: cribwork_connections_open / cribwork_connections_max > 0.9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The port {{ $labels.port }} of {{ $labels.instance }} is near its connection limit."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkconnectionsnearlimit

      # A node that is down also returns no checksums, and has its own alert.
      - alert: CribworkRangesUnchecked
        expr: |
          sum by (job, namespace) (increase(cribwork_verify_missing_total[6h]))
            > sum by (job, namespace) (increase(cribwork_verify_compared_total[6h])) / 2
        for: 12h
        labels:
          severity: warning
        annotations:
          summary: "Most consistency checks in {{ $labels.job }} lack a replica."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkrangesunchecked

      - alert: CribworkGcHeldBack
        expr: max by (job, namespace) (cribwork_gc_held_back) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "An old transaction blocks garbage collection in {{ $labels.job }}."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkgcheldback

      # CribworkGcHeldBack covers transactions.
      - alert: CribworkGcBlocked
        expr: |
          max by (job, namespace, subject) (
            max_over_time(cribwork_cluster_warnings{kind="gc_blocked", subject!~"transaction .*"}[1m])
          ) > 0
        for: 60m
        labels:
          severity: warning
        annotations:
          summary: "The hold {{ $labels.subject }} blocks garbage collection in {{ $labels.job }}."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkgcblocked

      # A life time of 0 keeps all versions on purpose.
      - alert: CribworkSafePointOld
        expr: |
          max by (job, namespace) (
            cribwork_cluster_safe_point_age_seconds - 2 * (cribwork_cluster_gc_life_time_seconds > 0)
          ) > 6 * 3600
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The GC safe point of {{ $labels.job }} is hours behind."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworksafepointold

      - alert: CribworkCursorBehind
        expr: max by (job, namespace, cursor) (cribwork_cursor_lag_seconds / cribwork_cursor_max_lag_seconds) > 0.75
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The cursor {{ $labels.cursor }} of {{ $labels.job }} may lose its history."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkcursorbehind

      - alert: CribworkBackupStopped
        expr: |
          max by (job, namespace, subject) (
            max_over_time(cribwork_cluster_warnings{kind="backup_stopped"}[1m])
          ) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The backup chain {{ $labels.subject }} of {{ $labels.job }} has stopped."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkbackupstopped

      - alert: CribworkCertificateExpiring
        expr: cribwork_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires within 14 days."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkcertificateexpiring

      # Nodes see a user's certificate only while it is connected.
      - alert: CribworkUserCertificateExpiring
        expr: |
          max by (job, namespace, subject) (
            max_over_time(cribwork_cluster_warnings{kind="certificate_expiring", subject!~"store .*"}[1h])
          ) > 0
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.subject }} in {{ $labels.job }} expires within 14 days."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkusercertificateexpiring

      - alert: CribworkSharedAuthority
        expr: |
          max by (job, namespace) (
            max_over_time(cribwork_cluster_warnings{kind="shared_authority"}[1m])
          ) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The users' authority of {{ $labels.job }} can issue a node's certificate."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworksharedauthority

      - alert: CribworkAuditLogFailing
        expr: increase(cribwork_auth_audit_failures_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot write its audit log."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkauditlogfailing

      - alert: CribworkScrapeFailing
        expr: up{job=~".*cribwork.*"} == 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkscrapefailing

      - alert: CribworkNoTargets
        expr: absent(up{job=~".*cribwork.*"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Prometheus has no Cribwork targets."
          runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworknotargets
