# Run with `promtool test rules rules.test.yml`. Samples are one minute apart.
rule_files:
  - rules.yml

tests:
  - name: the placement leader and another node die
    interval: 1m
    input_series:
      - series: up{job="cribwork", instance="a"}
        values: "1x9"
      - series: up{job="cribwork", instance="b"}
        values: "1x2 0x6"
      - series: cribwork_node_placement_leader{job="cribwork", instance="a"}
        values: "2x2 0x6"
      - series: cribwork_node_placement_leader{job="cribwork", instance="b"}
        values: "2x2 stale"
    alert_rule_test:
      - { alertname: CribworkNoPlacementLeader, eval_time: 2m, exp_alerts: [] }
      - alertname: CribworkNoPlacementLeader
        eval_time: 4m
        exp_alerts: &NoPlacementLeader
          - exp_labels: { severity: critical, job: cribwork }
            exp_annotations:
              summary: No node of cribwork reports a placement leader.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworknoplacementleader

  - name: all nodes die beside a healthy cluster
    interval: 1m
    input_series:
      - series: up{job="cribwork", instance="a"}
        values: "1x2 0x6"
      - series: cribwork_node_placement_leader{job="cribwork", instance="a"}
        values: "1x2 stale"
      - series: up{job="cribwork-2", instance="b"}
        values: "1x9"
      - series: cribwork_node_placement_leader{job="cribwork-2", instance="b"}
        values: "1x9"
    alert_rule_test:
      - { alertname: CribworkNoPlacementLeader, eval_time: 4m, exp_alerts: *NoPlacementLeader }

  - name: a failover succeeds
    interval: 1m
    input_series:
      - series: up{job="cribwork", instance="a"}
        values: "1x9"
      - series: up{job="cribwork", instance="b"}
        values: "1x2 0x6"
      - series: cribwork_node_placement_leader{job="cribwork", instance="a"}
        values: "2x2 0 1x5"
      - series: cribwork_node_placement_leader{job="cribwork", instance="b"}
        values: "2x2 stale"
    alert_rule_test:
      - { alertname: CribworkNoPlacementLeader, eval_time: 3m, exp_alerts: [] }
      - { alertname: CribworkNoPlacementLeader, eval_time: 5m, exp_alerts: [] }

  - name: a range loses its leader
    interval: 1m
    input_series:
      - series: cribwork_cluster_ranges_leaderless{job="cribwork", instance="a"}
        values: "0 1 0 1x5"
    alert_rule_test:
      - { alertname: CribworkRangesLeaderless, eval_time: 1m, exp_alerts: [] }
      - alertname: CribworkRangesLeaderless
        eval_time: 4m
        exp_alerts: &RangesLeaderless
          - exp_labels: { severity: critical, job: cribwork }
            exp_annotations:
              summary: Some ranges of cribwork have no leader.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkrangesleaderless

  - name: ranges lose their leaders with the placement leader
    interval: 1m
    input_series:
      - series: cribwork_cluster_ranges_leaderless{job="cribwork", instance="b"}
        values: "0x2 stale"
      - series: cribwork_node_leaderless_ranges{job="cribwork", instance="a"}
        values: "0x2 9x5"
    alert_rule_test:
      - { alertname: CribworkRangesLeaderless, eval_time: 4m, exp_alerts: *RangesLeaderless }

  - name: one isolated node sees no leaders
    interval: 1m
    input_series:
      - series: cribwork_cluster_ranges_leaderless{job="cribwork", instance="b"}
        values: "0x9"
      - series: cribwork_node_leaderless_ranges{job="cribwork", instance="a"}
        values: "9x9"
    alert_rule_test:
      - { alertname: CribworkRangesLeaderless, eval_time: 5m, exp_alerts: [] }

  - name: a replica is marked as inconsistent
    interval: 1m
    input_series:
      - series: cribwork_node_differing_replicas{job="cribwork", instance="a"}
        values: "0x2 1x2"
    alert_rule_test:
      - { alertname: CribworkReplicasDiffer, eval_time: 2m, exp_alerts: [] }
      - alertname: CribworkReplicasDiffer
        eval_time: 3m
        exp_alerts: &ReplicasDiffer
          - exp_labels: { severity: critical, job: cribwork }
            exp_annotations:
              summary: Replicas of a range of cribwork hold different data.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkreplicasdiffer

  - name: a check finds a difference and marks no replica
    interval: 1m
    input_series:
      - series: cribwork_node_differing_replicas{job="cribwork", instance="a"}
        values: "0x70"
      - series: cribwork_verify_differing_total{job="cribwork", instance="a"}
        values: "0x2 1x67"
    alert_rule_test:
      - { alertname: CribworkReplicasDiffer, eval_time: 3m, exp_alerts: *ReplicasDiffer }
      - { alertname: CribworkReplicasDiffer, eval_time: 70m, exp_alerts: [] }

  - name: a replica stops until its node restarts
    interval: 1m
    input_series:
      - series: cribwork_raft_invariant_violations_total{job="cribwork", instance="a"}
        values: "0 1 1 0"
    alert_rule_test:
      - alertname: CribworkReplicaStopped
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: critical, job: cribwork, instance: a }
            exp_annotations:
              summary: A replica on a has stopped at a violated invariant.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkreplicastopped
      - { alertname: CribworkReplicaStopped, eval_time: 3m, exp_alerts: [] }

  - name: a disk fills up
    interval: 1m
    input_series:
      - series: cribwork_disk_full{job="cribwork", instance="a"}
        values: "0x2 1 2x3"
    alert_rule_test:
      - { alertname: CribworkDiskFull, eval_time: 2m, exp_alerts: [] }
      - alertname: CribworkDiskFull
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: critical, job: cribwork, instance: a }
            exp_annotations:
              summary: The disk of a is full.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkdiskfull

  - name: the first write is undetermined
    interval: 1m
    input_series:
      - series: cribwork_kv_undetermined_total{job="cribwork", instance="a"}
        values: "0x2 1x9"
    alert_rule_test:
      - { alertname: CribworkUndeterminedWrites, eval_time: 2m, exp_alerts: [] }
      - alertname: CribworkUndeterminedWrites
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: critical, job: cribwork, instance: a }
            exp_annotations:
              summary: Clients of a did not learn the outcome of some writes.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkundeterminedwrites
      - { alertname: CribworkUndeterminedWrites, eval_time: 10m, exp_alerts: [] }

  - name: a node stays down through a change of placement leader
    interval: 1m
    input_series:
      - series: cribwork_cluster_nodes_down{job="cribwork", instance="a"}
        values: "0 1 1 stale"
      - series: cribwork_cluster_nodes_down{job="cribwork", instance="b"}
        values: "_x4 1x5"
    alert_rule_test:
      - alertname: CribworkNodeDown
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: warning, job: cribwork }
            exp_annotations:
              summary: A node of cribwork is down or unreachable.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworknodedown

  - name: a node restarts
    interval: 1m
    input_series:
      - series: cribwork_cluster_nodes_down{job="cribwork", instance="a"}
        values: "0 1 0x5"
    alert_rule_test:
      - { alertname: CribworkNodeDown, eval_time: 2m, exp_alerts: [] }
      - { alertname: CribworkNodeDown, eval_time: 5m, exp_alerts: [] }

  - name: repair takes 20 minutes
    interval: 1m
    input_series:
      - series: cribwork_cluster_ranges_under_replicated{job="cribwork", instance="a"}
        values: "20-1x20 0x5"
    alert_rule_test:
      - { alertname: CribworkUnderReplicated, eval_time: 14m, exp_alerts: [] }
      - alertname: CribworkUnderReplicated
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, job: cribwork }
            exp_annotations:
              summary: Some ranges of cribwork have too few working replicas.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkunderreplicated
      - { alertname: CribworkUnderReplicated, eval_time: 23m, exp_alerts: [] }

  - name: two peers report a stuck store
    interval: 1m
    input_series:
      - series: cribwork_stall_seconds{job="cribwork", instance="a", store="3", stage="log", state="stuck"}
        values: "_x2 4+60x3"
      - series: cribwork_stall_seconds{job="cribwork", instance="b", store="3", stage="log", state="stuck"}
        values: "_x2 4+60x3"
    alert_rule_test:
      - { alertname: CribworkNodeStalled, eval_time: 2m, exp_alerts: [] }
      - alertname: CribworkNodeStalled
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: warning, job: cribwork, store: "3", stage: log }
            exp_annotations:
              summary: Store 3 of cribwork is slow or stuck in the stage log.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworknodestalled

  - name: a tenth of the syncs become slow
    interval: 1m
    input_series:
      - series: cribwork_log_fsync_seconds_bucket{job="cribwork", instance="a", le="0.0512"}
        values: "0+100x15 1590+90x15"
      - series: cribwork_log_fsync_seconds_bucket{job="cribwork", instance="a", le="0.4096"}
        values: "0+100x31"
      - series: cribwork_log_fsync_seconds_bucket{job="cribwork", instance="a", le="+Inf"}
        values: "0+100x31"
    alert_rule_test:
      - { alertname: CribworkSlowSyncs, eval_time: 15m, exp_alerts: [] }
      - alertname: CribworkSlowSyncs
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: cribwork, instance: a }
            exp_annotations:
              summary: The disk of a syncs slowly.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkslowsyncs

  - name: the log writer pauses more and more
    interval: 1m
    input_series:
      - series: cribwork_log_throttled_seconds_total{job="cribwork", instance="a"}
        values: "0+1x15 45+30x15"
    alert_rule_test:
      - { alertname: CribworkWriteStalls, eval_time: 15m, exp_alerts: [] }
      - alertname: CribworkWriteStalls
        eval_time: 30m
        exp_alerts: &WriteStalls
          - exp_labels: { severity: warning, job: cribwork, instance: a }
            exp_annotations:
              summary: Compaction on a does not keep up with the writes.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkwritestalls

  - name: RocksDB stalls repeatedly
    interval: 1m
    input_series:
      - series: cribwork_rocksdb_stalls_total{job="cribwork", instance="a", cf="raw"}
        values: "0+1x15"
    alert_rule_test:
      - { alertname: CribworkWriteStalls, eval_time: 15m, exp_alerts: *WriteStalls }

  - name: RocksDB stays in one stall
    interval: 1m
    input_series:
      - series: cribwork_rocksdb_stalled{job="cribwork", instance="a"}
        values: "1x15"
    alert_rule_test:
      - { alertname: CribworkWriteStalls, eval_time: 15m, exp_alerts: *WriteStalls }

  - name: free space shrinks
    interval: 1m
    input_series:
      - series: cribwork_disk_available_bytes{job="cribwork", instance="a"}
        values: "16x15 14x15"
      - series: cribwork_disk_capacity_bytes{job="cribwork", instance="a"}
        values: "100x31"
    alert_rule_test:
      - { alertname: CribworkDiskSpaceLow, eval_time: 15m, exp_alerts: [] }
      - alertname: CribworkDiskSpaceLow
        eval_time: 26m
        exp_alerts:
          - exp_labels: { severity: warning, job: cribwork, instance: a }
            exp_annotations:
              summary: Less than 15 % of the disk of a is free.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkdiskspacelow

  - name: a clock jumps
    interval: 1m
    input_series:
      - series: cribwork_node_wrong_clock{job="cribwork", instance="a"}
        values: "0x3 1x3"
    alert_rule_test:
      - { alertname: CribworkWrongClock, eval_time: 3m, exp_alerts: [] }
      - alertname: CribworkWrongClock
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, job: cribwork, instance: a }
            exp_annotations:
              summary: a does not trust its wall clock.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkwrongclock

  - name: a burst of refusals, then overload
    interval: 1m
    input_series:
      - series: cribwork_kv_busy_total{job="cribwork", instance="a"}
        values: "0 50x9 60+10x9"
    alert_rule_test:
      - { alertname: CribworkRequestsRefused, eval_time: 7m, exp_alerts: [] }
      - alertname: CribworkRequestsRefused
        eval_time: 17m
        exp_alerts: &RequestsRefused
          - exp_labels: { severity: warning, job: cribwork, instance: a }
            exp_annotations:
              summary: a keeps refusing requests.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkrequestsrefused

  - name: etcd requests keep failing
    interval: 1m
    input_series:
      - series: cribwork_etcd_unavailable_total{job="cribwork", instance="a"}
        values: "0+5x9"
    alert_rule_test:
      - { alertname: CribworkRequestsRefused, eval_time: 7m, exp_alerts: *RequestsRefused }

  - name: connections leak
    interval: 1m
    input_series:
      - series: cribwork_connections_open{job="cribwork", instance="a", port="grpc"}
        values: "90x9 91x9"
      - series: cribwork_connections_max{job="cribwork", instance="a", port="grpc"}
        values: "100x19"
    alert_rule_test:
      - { alertname: CribworkConnectionsNearLimit, eval_time: 9m, exp_alerts: [] }
      - alertname: CribworkConnectionsNearLimit
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, job: cribwork, instance: a, port: grpc }
            exp_annotations:
              summary: The port grpc of a is near its connection limit.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkconnectionsnearlimit

  - name: most consistency checks lack a replica
    interval: 1m
    input_series:
      - series: cribwork_verify_compared_total{job="cribwork", instance="a"}
        values: "0+1x780"
      - series: cribwork_verify_missing_total{job="cribwork", instance="a"}
        values: "0+1x780"
    alert_rule_test:
      - { alertname: CribworkRangesUnchecked, eval_time: 11h, exp_alerts: [] }
      - alertname: CribworkRangesUnchecked
        eval_time: 13h
        exp_alerts:
          - exp_labels: { severity: warning, job: cribwork }
            exp_annotations:
              summary: Most consistency checks in cribwork lack a replica.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkrangesunchecked

  - name: an old lock stays while its range changes leader
    interval: 1m
    input_series:
      - series: cribwork_gc_held_back{job="cribwork", instance="a"}
        values: "1x15 0x15"
      - series: cribwork_gc_held_back{job="cribwork", instance="b"}
        values: "0x15 1x15"
    alert_rule_test:
      - { alertname: CribworkGcHeldBack, eval_time: 29m, exp_alerts: [] }
      - alertname: CribworkGcHeldBack
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: cribwork }
            exp_annotations:
              summary: An old transaction blocks garbage collection in cribwork.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkgcheldback

  - name: the safe point stands still
    interval: 1m
    input_series:
      - series: cribwork_cluster_safe_point_age_seconds{job="cribwork", instance="a"}
        values: "21600+60x40"
      - series: cribwork_cluster_gc_life_time_seconds{job="cribwork", instance="a"}
        values: "600x40"
    alert_rule_test:
      - { alertname: CribworkSafePointOld, eval_time: 20m, exp_alerts: [] }
      - alertname: CribworkSafePointOld
        eval_time: 40m
        exp_alerts:
          - exp_labels: { severity: warning, job: cribwork }
            exp_annotations:
              summary: The GC safe point of cribwork is hours behind.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworksafepointold

  - name: garbage collection is off
    interval: 1m
    input_series:
      - series: cribwork_cluster_safe_point_age_seconds{job="cribwork", instance="a"}
        values: "90000x20"
      - series: cribwork_cluster_gc_life_time_seconds{job="cribwork", instance="a"}
        values: "0x20"
    alert_rule_test:
      - { alertname: CribworkSafePointOld, eval_time: 20m, exp_alerts: [] }

  - name: a consumer stops
    interval: 1m
    input_series:
      - series: cribwork_cursor_lag_seconds{job="cribwork", instance="a", cursor="indexer"}
        values: "0+60x60"
      - series: cribwork_cursor_max_lag_seconds{job="cribwork", instance="a", cursor="indexer"}
        values: "3600x60"
    alert_rule_test:
      - { alertname: CribworkCursorBehind, eval_time: 45m, exp_alerts: [] }
      - alertname: CribworkCursorBehind
        eval_time: 51m
        exp_alerts:
          - exp_labels: { severity: warning, job: cribwork, cursor: indexer }
            exp_annotations:
              summary: The cursor indexer of cribwork may lose its history.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkcursorbehind

  - name: a certificate ages and is renewed
    interval: 1m
    input_series:
      - series: cribwork_tls_certificate_expiry_timestamp_seconds{job="cribwork", instance="a"}
        values: "1209900x9 31536000"
    alert_rule_test:
      - { alertname: CribworkCertificateExpiring, eval_time: 5m, exp_alerts: [] }
      - alertname: CribworkCertificateExpiring
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, job: cribwork, instance: a }
            exp_annotations:
              summary: The certificate of a expires within 14 days.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkcertificateexpiring
      - { alertname: CribworkCertificateExpiring, eval_time: 10m, exp_alerts: [] }

  - name: a namespace is full until it is compacted
    interval: 1m
    input_series:
      - series: cribwork_etcd_full{job="cribwork", instance="a", etcd_namespace="k8s"}
        values: "0x2 1x3 0"
    alert_rule_test:
      - { alertname: CribworkNamespaceFull, eval_time: 3m, exp_alerts: [] }
      - alertname: CribworkNamespaceFull
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: critical, job: cribwork, etcd_namespace: k8s }
            exp_annotations:
              summary: The etcd namespace k8s of cribwork is at its quota.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworknamespacefull
      - { alertname: CribworkNamespaceFull, eval_time: 7m, exp_alerts: [] }

  - name: a namespace fills up, and another has no known quota
    interval: 1m
    input_series:
      - series: cribwork_etcd_quota_used_bytes{job="cribwork", instance="a", etcd_namespace="k8s"}
        values: "70+1x31"
      - series: cribwork_etcd_quota_bytes{job="cribwork", instance="a", etcd_namespace="k8s"}
        values: "100x31"
      - series: cribwork_etcd_full{job="cribwork", instance="a", etcd_namespace="k8s"}
        values: "0x30 1"
      - series: cribwork_etcd_quota_used_bytes{job="cribwork", instance="a", etcd_namespace="new"}
        values: "5x31"
      - series: cribwork_etcd_quota_bytes{job="cribwork", instance="a", etcd_namespace="new"}
        values: "0x31"
    alert_rule_test:
      - { alertname: CribworkNamespaceNearQuota, eval_time: 14m, exp_alerts: [] }
      - alertname: CribworkNamespaceNearQuota
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, job: cribwork, etcd_namespace: k8s }
            exp_annotations:
              summary: The etcd namespace k8s of cribwork has used 80 % of its quota.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworknamespacenearquota
      - { alertname: CribworkNamespaceNearQuota, eval_time: 31m, exp_alerts: [] }

  - name: a zone holds a quorum while the placement leader changes
    interval: 1m
    input_series:
      - series: cribwork_cluster_warnings{job="cribwork", instance="a", kind="zone_holds_quorum", subject="east"}
        values: "1x14 stale"
      - series: cribwork_cluster_warnings{job="cribwork", instance="b", kind="zone_holds_quorum", subject="east"}
        values: "_x15 1x20"
    alert_rule_test:
      - { alertname: CribworkZoneHoldsQuorum, eval_time: 29m, exp_alerts: [] }
      - alertname: CribworkZoneHoldsQuorum
        eval_time: 31m
        exp_alerts:
          - exp_labels: { severity: warning, job: cribwork, subject: east }
            exp_annotations:
              summary: The loss of zone east would take a quorum in cribwork.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkzoneholdsquorum

  - name: a cursor and a transaction block garbage collection
    interval: 1m
    input_series:
      - series: cribwork_cluster_warnings{job="cribwork", instance="a", kind="gc_blocked", subject="indexer"}
        values: "1x65"
      - series: cribwork_cluster_warnings{job="cribwork", instance="a", kind="gc_blocked", subject="transaction 7"}
        values: "1x65"
    alert_rule_test:
      - { alertname: CribworkGcBlocked, eval_time: 59m, exp_alerts: [] }
      - alertname: CribworkGcBlocked
        eval_time: 61m
        exp_alerts:
          - exp_labels: { severity: warning, job: cribwork, subject: indexer }
            exp_annotations:
              summary: The hold indexer blocks garbage collection in cribwork.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkgcblocked

  - name: a backup chain stops
    interval: 1m
    input_series:
      - series: cribwork_cluster_warnings{job="cribwork", instance="a", kind="backup_stopped", subject="none"}
        values: "0x9 stale"
      - series: cribwork_cluster_warnings{job="cribwork", instance="a", kind="backup_stopped", subject="backup/1"}
        values: "_x10 1x10"
    alert_rule_test:
      - { alertname: CribworkBackupStopped, eval_time: 9m, exp_alerts: [] }
      - alertname: CribworkBackupStopped
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: warning, job: cribwork, subject: backup/1 }
            exp_annotations:
              summary: The backup chain backup/1 of cribwork has stopped.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkbackupstopped

  - name: a job connects briefly with an old certificate
    interval: 1m
    input_series:
      - series: cribwork_cluster_warnings{job="cribwork", instance="a", kind="certificate_expiring", subject="user alice"}
        values: "_x5 1 stale"
      - series: cribwork_cluster_warnings{job="cribwork", instance="a", kind="certificate_expiring", subject="store 1"}
        values: "1x70"
    alert_rule_test:
      - { alertname: CribworkUserCertificateExpiring, eval_time: 4m, exp_alerts: [] }
      - alertname: CribworkUserCertificateExpiring
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: cribwork, subject: user alice }
            exp_annotations:
              summary: The certificate of user alice in cribwork expires within 14 days.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkusercertificateexpiring
      - { alertname: CribworkUserCertificateExpiring, eval_time: 70m, exp_alerts: [] }

  - name: two issuers share a root
    interval: 1m
    input_series:
      - series: cribwork_cluster_warnings{job="cribwork", instance="a", kind="shared_authority", subject="ca.crt"}
        values: "1x6 stale"
    alert_rule_test:
      - { alertname: CribworkSharedAuthority, eval_time: 4m, exp_alerts: [] }
      - alertname: CribworkSharedAuthority
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, job: cribwork }
            exp_annotations:
              summary: The users' authority of cribwork can issue a node's certificate.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworksharedauthority
      - { alertname: CribworkSharedAuthority, eval_time: 10m, exp_alerts: [] }

  - name: an audit write fails
    interval: 1m
    input_series:
      - series: cribwork_auth_audit_failures_total{job="cribwork", instance="a"}
        values: "0x2 1x2"
    alert_rule_test:
      - { alertname: CribworkAuditLogFailing, eval_time: 2m, exp_alerts: [] }
      - alertname: CribworkAuditLogFailing
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: warning, job: cribwork, instance: a }
            exp_annotations:
              summary: a cannot write its audit log.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkauditlogfailing

  - name: a node and an unrelated target go down
    interval: 1m
    input_series:
      - series: up{job="cribwork", instance="a"}
        values: "1x4 0x4"
      - series: up{job="postgres", instance="b"}
        values: "0x9"
    alert_rule_test:
      - { alertname: CribworkScrapeFailing, eval_time: 4m, exp_alerts: [] }
      - alertname: CribworkScrapeFailing
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, job: cribwork, instance: a }
            exp_annotations:
              summary: Prometheus cannot scrape a.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworkscrapefailing

  - name: service discovery loses all nodes
    interval: 1m
    input_series:
      - series: up{job="cribwork", instance="a"}
        values: "1x9 stale"
    alert_rule_test:
      - { alertname: CribworkNoTargets, eval_time: 9m, exp_alerts: [] }
      - alertname: CribworkNoTargets
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: Prometheus has no Cribwork targets.
              runbook_url: file:///usr/local/share/doc/cribwork/reference/alerts.md#cribworknotargets
