# Prometheus alert rules for Stele; see docs/how-to/monitor.md. `stele doctor` names the cause of most alerts.
# Each cluster is one job. SteleNodeDown expects it to be named stele.
groups:
  - name: stele
    rules:
      - alert: SteleNodeDown
        expr: up{job="stele"} == 0
        for: 2m
        labels: {severity: critical}
        annotations: {summary: 'Prometheus cannot scrape {{ $labels.instance }}'}
      - alert: SteleNoActiveController
        expr: sum by (job) (stele_active_controller) < 1
        for: 1m
        labels: {severity: critical}
        annotations: {summary: 'No controller is active'}
      - alert: SteleOfflinePartitions
        expr: max by (job) (stele_offline_partitions) > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: 'Partitions have no leader'}
      - alert: SteleUnderMinISR
        expr: sum by (job) (stele_under_min_isr_partitions) > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: 'Partitions reject writes with acks=all'}
      - alert: SteleUnderReplicated
        expr: sum by (job) (stele_under_replicated_partitions) > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: 'Partitions are under-replicated'}
      - alert: SteleBrokerFenced
        expr: max by (job) (stele_cluster_brokers{state="fenced"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: 'A broker is fenced'}
      - alert: SteleStaleMetadata
        expr: stele_metadata_lag_seconds > 30
        for: 1m
        labels: {severity: warning}
        annotations: {summary: '{{ $labels.instance }} has no contact with the controller'}
      - alert: SteleUncleanElection
        # The second term is for a broker that was elected before it was first scraped.
        expr: sum by (job) (increase(stele_unclean_elections_total[30m]) > 0 or stele_unclean_elections_total unless stele_unclean_elections_total offset 30m) > 0
        labels: {severity: critical}
        annotations: {summary: 'An unclean election may have lost records'}
      - alert: SteleLogDirectoryOffline
        expr: stele_log_dir_online == 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: '{{ $labels.dir }} on {{ $labels.instance }} is offline'}
      - alert: SteleDiskStalled
        expr: stele_disk_stall_level > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: 'The disk of {{ $labels.dir }} on {{ $labels.instance }} has stalled or is very slow'}
      - alert: SteleBrokerDemoted
        expr: stele_broker_demoted == 1
        for: 5m
        labels: {severity: warning}
        annotations: {summary: '{{ $labels.instance }} is demoted: {{ $labels.cause }}'}
      - alert: SteleDiskFull
        expr: stele_log_dir_space_level >= 2
        for: 1m
        labels: {severity: critical}
        annotations: {summary: '{{ $labels.dir }} on {{ $labels.instance }} throttles or rejects writes'}
      - alert: SteleDiskFilling
        expr: stele_log_dir_space_level == 1
        for: 15m
        labels: {severity: warning}
        annotations: {summary: '{{ $labels.dir }} on {{ $labels.instance }} will be full within hours'}
      - alert: SteleOfflineReplicas
        expr: stele_offline_replicas > 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: 'Logs on {{ $labels.instance }} have failed'}
      - alert: SteleDamagedSegments
        expr: stele_log_damaged_segments > 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: '{{ $labels.instance }} has damaged segments that were not repaired'}
      - alert: SteleHangingTransaction
        expr: sum by (job) (stele_late_transactions) > 0
        for: 5m
        labels: {severity: critical}
        annotations: {summary: 'A hanging transaction blocks read_committed consumers'}
      - alert: SteleConsumerLag
        expr: max by (job, group, topic) (stele_group_lag_seconds) > 900
        for: 10m
        labels: {severity: warning}
        annotations: {summary: '{{ $labels.group }} is more than 15 minutes behind in {{ $labels.topic }}'}
      - alert: SteleUploadsFailing
        expr: stele_tier_failing_tasks > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: '{{ $labels.instance }} cannot use the remote store'}
      - alert: SteleUploadLag
        expr: stele_tier_upload_lag_bytes > 10e9
        for: 15m
        labels: {severity: warning}
        annotations: {summary: '{{ $labels.instance }} has more than 10 GB to upload'}
      - alert: SteleBackupOverdue
        expr: stele_backup_overdue > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: '{{ $labels.instance }} has seen no complete restore point within the backup interval'}
      - alert: SteleBackupOld
        expr: stele_backup_recovery_point_age_seconds > 3600
        for: 5m
        labels: {severity: critical}
        annotations: {summary: 'A restore would lose more than an hour of the writes to {{ $labels.instance }}'}
      - alert: SteleMirrorStalled
        expr: stele_mirror_lag_unknown_partitions > 0
        for: 5m
        labels: {severity: critical}
        annotations: {summary: 'The link {{ $labels.link }} has failed or cannot reach its source on {{ $labels.instance }}'}
      - alert: SteleMirrorLagging
        expr: stele_mirror_lag_seconds > 300
        for: 5m
        labels: {severity: warning}
        annotations: {summary: 'The link {{ $labels.link }} is more than five minutes behind on {{ $labels.instance }}'}
      - alert: SteleMirrorRestorePointImpaired
        expr: stele_mirror_restore_point_impaired > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: 'The link {{ $labels.link }} has no current restore point for all its topics'}
      - alert: SteleMirrorMissedRecords
        expr: increase(stele_mirror_missed_offsets_total[30m]) > 0
        labels: {severity: critical}
        annotations: {summary: 'The source of the link {{ $labels.link }} deleted records before {{ $labels.instance }} had copied them'}
      - alert: SteleCertificateExpiring
        expr: (stele_certificate_expiry_timestamp_seconds - time()) / 86400 < 14
        for: 15m
        labels: {severity: warning}
        annotations: {summary: '{{ $labels.subject }} on {{ $labels.instance }} expires within 14 days'}
      - alert: SteleHandlerPanic
        expr: increase(stele_handler_panics_total[30m]) > 0
        labels: {severity: warning}
        annotations: {summary: 'A request handler of {{ $labels.instance }} panicked; please report it'}
      - alert: SteleLimitNearlyReached
        expr: stele_limit_used{when_full="rejects"} / (stele_limit_max > 0) >= 0.8
        for: 5m
        labels: {severity: warning}
        annotations: {summary: '{{ $labels.instance }} uses more than 80% of the limit {{ $labels.limit }}'}
      - alert: SteleLimitReached
        expr: stele_limit_used{when_full="rejects"} / (stele_limit_max > 0) >= 1
        for: 1m
        labels: {severity: critical}
        annotations: {summary: '{{ $labels.instance }} has reached the limit {{ $labels.limit }}'}
      - alert: SteleFollowerLag
        expr: max by (job, follower) (stele_follower_lag_seconds) > 10
        for: 10m
        labels: {severity: warning}
        annotations: {summary: 'Broker {{ $labels.follower }} replicates more than 10 seconds behind its leaders'}
      - alert: SteleSlowDiskWrites
        expr: rate(stele_log_write_seconds_sum[5m]) / rate(stele_log_write_seconds_count[5m]) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations: {summary: 'Writes to {{ $labels.dir }} on {{ $labels.instance }} take more than 50 ms on average'}
      - alert: SteleSlowDiskSyncs
        expr: rate(stele_log_sync_seconds_sum[5m]) / rate(stele_log_sync_seconds_count[5m]) > 1
        for: 10m
        labels: {severity: warning}
        annotations: {summary: 'Syncs in {{ $labels.dir }} on {{ $labels.instance }} take more than a second on average'}
      - alert: SteleSlowQuorum
        expr: rate(stele_quorum_commit_seconds_sum[5m]) / rate(stele_quorum_commit_seconds_count[5m]) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations: {summary: 'Metadata changes take more than half a second to commit; check the disks and the network of the controllers'}
      - alert: SteleSlowRequests
        expr: histogram_quantile(0.99, sum by (job, instance, phase, le) (rate(stele_request_phase_seconds_bucket{from="client",phase=~"queue|disk|replication"}[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations: {summary: 'More than 1% of the requests to {{ $labels.instance }} spend over a second in the phase {{ $labels.phase }}'}
      - alert: SteleRequestErrors
        # The excluded errors are steps of the protocol, or answer whether something exists.
        expr: sum by (job, api, error) (rate(stele_request_errors_total{api!="ApiVersions",error!~"TOPIC_ALREADY_EXISTS|ELECTION_NOT_NEEDED|SECURITY_DISABLED|MEMBER_ID_REQUIRED|REBALANCE_IN_PROGRESS|STALE_MEMBER_EPOCH|CONCURRENT_TRANSACTIONS|UNSTABLE_OFFSET_COMMIT|.*_NOT_FOUND"}[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations: {summary: '{{ $labels.api }} requests keep failing with {{ $labels.error }}'}
