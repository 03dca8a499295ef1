# Unit tests of alerts.yml: promtool test rules alerts_test.yml
# Each series is healthy for 20 minutes, and then shows the fault.
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - series: 'up{job="stele",instance="n1"}'
        values: 1+0x19 0+0x20
    alert_rule_test:
      - {alertname: SteleNodeDown, eval_time: 21m}
      - alertname: SteleNodeDown
        eval_time: 22m
        exp_alerts:
          - exp_labels: {severity: critical, job: stele, instance: n1}
            exp_annotations: {summary: 'Prometheus cannot scrape n1'}
  - interval: 1m
    input_series:
      - series: 'stele_active_controller{job="stele",instance="n1"}'
        values: 1+0x19 0+0x20
    alert_rule_test:
      - {alertname: SteleNoActiveController, eval_time: 20m}
      - alertname: SteleNoActiveController
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: critical, job: stele}
            exp_annotations: {summary: 'No controller is active'}
  - interval: 1m
    input_series:
      - series: 'stele_offline_partitions{job="stele",instance="n1"}'
        values: 0+0x19 17+0x20
    alert_rule_test:
      - {alertname: SteleOfflinePartitions, eval_time: 20m}
      - alertname: SteleOfflinePartitions
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: critical, job: stele}
            exp_annotations: {summary: 'Partitions have no leader'}
  - interval: 1m
    input_series:
      - series: 'stele_under_min_isr_partitions{job="stele",instance="n1"}'
        values: 0+0x19 1+0x20
    alert_rule_test:
      - {alertname: SteleUnderMinISR, eval_time: 20m}
      - alertname: SteleUnderMinISR
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: critical, job: stele}
            exp_annotations: {summary: 'Partitions reject writes with acks=all'}
  - interval: 1m
    input_series:
      - series: 'stele_under_replicated_partitions{job="stele",instance="n1"}'
        values: 0+0x19 1+0x20
    alert_rule_test:
      - {alertname: SteleUnderReplicated, eval_time: 29m}
      - alertname: SteleUnderReplicated
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: stele}
            exp_annotations: {summary: 'Partitions are under-replicated'}
  - interval: 1m
    input_series:
      - series: 'stele_cluster_brokers{job="stele",instance="n1",state="fenced"}'
        values: 0+0x19 1+0x20
    alert_rule_test:
      - {alertname: SteleBrokerFenced, eval_time: 29m}
      - alertname: SteleBrokerFenced
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: stele}
            exp_annotations: {summary: 'A broker is fenced'}
  - interval: 1m
    input_series:
      - series: 'stele_metadata_lag_seconds{job="stele",instance="n1"}'
        values: 0.5+0x19 60+0x20
    alert_rule_test:
      - {alertname: SteleStaleMetadata, eval_time: 20m}
      - alertname: SteleStaleMetadata
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: warning, job: stele, instance: n1}
            exp_annotations: {summary: 'n1 has no contact with the controller'}
  - interval: 1m
    input_series:
      - series: 'stele_unclean_elections_total{job="stele",instance="n1"}'
        values: 0+0x19 1+0x20
    alert_rule_test:
      - {alertname: SteleUncleanElection, eval_time: 19m}
      - alertname: SteleUncleanElection
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: stele}
            exp_annotations: {summary: 'An unclean election may have lost records'}
  - interval: 1m
    input_series:
      - series: 'stele_log_dir_online{job="stele",instance="n1",dir="/a"}'
        values: 1+0x19 0+0x20
    alert_rule_test:
      - {alertname: SteleLogDirectoryOffline, eval_time: 20m}
      - alertname: SteleLogDirectoryOffline
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: critical, job: stele, instance: n1, dir: /a}
            exp_annotations: {summary: '/a on n1 is offline'}
  - interval: 1m
    input_series:
      - series: 'stele_disk_stall_level{job="stele",instance="n1",dir="/a"}'
        values: 0+0x19 2+0x20
      - series: 'stele_broker_demoted{job="stele",instance="n1",cause="disk-stalled"}'
        values: 0+0x19 1+0x20
    alert_rule_test:
      - {alertname: SteleDiskStalled, eval_time: 20m}
      - alertname: SteleDiskStalled
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: critical, job: stele, instance: n1, dir: /a}
            exp_annotations: {summary: 'The disk of /a on n1 has stalled or is very slow'}
      - {alertname: SteleBrokerDemoted, eval_time: 24m}
      - alertname: SteleBrokerDemoted
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: stele, instance: n1, cause: disk-stalled}
            exp_annotations: {summary: 'n1 is demoted: disk-stalled'}
  - interval: 1m
    input_series:
      - series: 'stele_log_dir_space_level{job="stele",instance="n1",dir="/a"}'
        values: 1+0x19 2+0x20
    alert_rule_test:
      - {alertname: SteleDiskFull, eval_time: 20m}
      - alertname: SteleDiskFull
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: critical, job: stele, instance: n1, dir: /a}
            exp_annotations: {summary: '/a on n1 throttles or rejects writes'}
  - interval: 1m
    input_series:
      - series: 'stele_log_dir_space_level{job="stele",instance="n1",dir="/a"}'
        values: 0+0x19 1+0x20
    alert_rule_test:
      - {alertname: SteleDiskFilling, eval_time: 34m}
      - alertname: SteleDiskFilling
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: warning, job: stele, instance: n1, dir: /a}
            exp_annotations: {summary: '/a on n1 will be full within hours'}
  - interval: 1m
    input_series:
      - series: 'stele_offline_replicas{job="stele",instance="n1"}'
        values: 0+0x19 1+0x20
    alert_rule_test:
      - {alertname: SteleOfflineReplicas, eval_time: 20m}
      - alertname: SteleOfflineReplicas
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: warning, job: stele, instance: n1}
            exp_annotations: {summary: 'Logs on n1 have failed'}
  - interval: 1m
    input_series:
      - series: 'stele_log_damaged_segments{job="stele",instance="n1"}'
        values: 0+0x19 1+0x20
    alert_rule_test:
      - {alertname: SteleDamagedSegments, eval_time: 34m}
      - alertname: SteleDamagedSegments
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: warning, job: stele, instance: n1}
            exp_annotations: {summary: 'n1 has damaged segments that were not repaired'}
  - interval: 1m
    input_series:
      - series: 'stele_late_transactions{job="stele",instance="n1"}'
        values: 0+0x19 1+0x20
    alert_rule_test:
      - {alertname: SteleHangingTransaction, eval_time: 24m}
      - alertname: SteleHangingTransaction
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: critical, job: stele}
            exp_annotations: {summary: 'A hanging transaction blocks read_committed consumers'}
  - interval: 1m
    input_series:
      - series: 'stele_group_lag_seconds{job="stele",instance="n1",group="g",topic="t"}'
        values: 60+0x19 1000+0x20
    alert_rule_test:
      - {alertname: SteleConsumerLag, eval_time: 29m}
      - alertname: SteleConsumerLag
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: stele, group: g, topic: t}
            exp_annotations: {summary: 'g is more than 15 minutes behind in t'}
  - interval: 1m
    input_series:
      - series: 'stele_tier_failing_tasks{job="stele",instance="n1"}'
        values: 0+0x19 1+0x20
    alert_rule_test:
      - {alertname: SteleUploadsFailing, eval_time: 29m}
      - alertname: SteleUploadsFailing
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: stele, instance: n1}
            exp_annotations: {summary: 'n1 cannot use the remote store'}
  - interval: 1m
    input_series:
      - series: 'stele_tier_upload_lag_bytes{job="stele",instance="n1"}'
        values: 1000+0x19 20000000000+0x20
    alert_rule_test:
      - {alertname: SteleUploadLag, eval_time: 34m}
      - alertname: SteleUploadLag
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: warning, job: stele, instance: n1}
            exp_annotations: {summary: 'n1 has more than 10 GB to upload'}
  - interval: 1m
    input_series:
      - series: 'stele_backup_overdue{job="stele",instance="n1"}'
        values: 0+0x19 3+0x20
    alert_rule_test:
      - {alertname: SteleBackupOverdue, eval_time: 24m}
      - alertname: SteleBackupOverdue
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: stele, instance: n1}
            exp_annotations: {summary: 'n1 has seen no complete restore point within the backup interval'}
  - interval: 1m
    input_series:
      - series: 'stele_backup_recovery_point_age_seconds{job="stele",instance="n1"}'
        values: 200+0x19 4000+60x20
    alert_rule_test:
      - {alertname: SteleBackupOld, eval_time: 24m}
      - alertname: SteleBackupOld
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: critical, job: stele, instance: n1}
            exp_annotations: {summary: 'A restore would lose more than an hour of the writes to n1'}
  - interval: 1m
    input_series:
      - series: 'stele_mirror_lag_unknown_partitions{job="stele",instance="n1",link="dr"}'
        values: 0+0x19 3+0x20
    alert_rule_test:
      - {alertname: SteleMirrorStalled, eval_time: 24m}
      - alertname: SteleMirrorStalled
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: critical, job: stele, instance: n1, link: dr}
            exp_annotations: {summary: 'The link dr has failed or cannot reach its source on n1'}
  - interval: 1m
    input_series:
      - series: 'stele_mirror_lag_seconds{job="stele",instance="n1",link="dr"}'
        values: 0+0x19 400+60x20
    alert_rule_test:
      - {alertname: SteleMirrorLagging, eval_time: 24m}
      - alertname: SteleMirrorLagging
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: stele, instance: n1, link: dr}
            exp_annotations: {summary: 'The link dr is more than five minutes behind on n1'}
  - interval: 1m
    input_series:
      - series: 'stele_mirror_restore_point_impaired{job="stele",instance="n1",link="dr"}'
        values: 0+0x19 1+0x20
    alert_rule_test:
      - {alertname: SteleMirrorRestorePointImpaired, eval_time: 24m}
      - alertname: SteleMirrorRestorePointImpaired
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: stele, instance: n1, link: dr}
            exp_annotations: {summary: 'The link dr has no current restore point for all its topics'}
  - interval: 1m
    input_series:
      - series: 'stele_mirror_missed_offsets_total{job="stele",instance="n1",link="dr"}'
        values: 0+0x19 30+0x20
    alert_rule_test:
      - {alertname: SteleMirrorMissedRecords, eval_time: 19m}
      - alertname: SteleMirrorMissedRecords
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: stele, instance: n1, link: dr}
            exp_annotations: {summary: 'The source of the link dr deleted records before n1 had copied them'}
  - interval: 1m
    input_series:
      - series: 'stele_certificate_expiry_timestamp_seconds{job="stele",instance="n1",subject="CN=a"}'
        values: 9000000+0x19 90000+0x20
    alert_rule_test:
      - {alertname: SteleCertificateExpiring, eval_time: 34m}
      - alertname: SteleCertificateExpiring
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: warning, job: stele, instance: n1, subject: CN=a}
            exp_annotations: {summary: 'CN=a on n1 expires within 14 days'}
  - interval: 1m
    input_series:
      - series: 'stele_handler_panics_total{job="stele",instance="n1"}'
        values: 0+0x19 1+0x20
    alert_rule_test:
      - {alertname: SteleHandlerPanic, eval_time: 19m}
      - alertname: SteleHandlerPanic
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: stele, instance: n1}
            exp_annotations: {summary: 'A request handler of n1 panicked; please report it'}
  - interval: 1m
    input_series:
      - series: 'stele_limit_used{job="stele",instance="n1",limit="max.connections",when_full="rejects"}'
        values: 79+0x19 80+0x20
      - series: 'stele_limit_max{job="stele",instance="n1",limit="max.connections",when_full="rejects"}'
        values: 100+0x40
      - series: 'stele_limit_used{job="stele",instance="n1",limit="quota-meters",when_full="evicts"}'
        values: 100+0x40
      - series: 'stele_limit_max{job="stele",instance="n1",limit="quota-meters",when_full="evicts"}'
        values: 100+0x40
    alert_rule_test:
      - {alertname: SteleLimitNearlyReached, eval_time: 24m}
      - alertname: SteleLimitNearlyReached
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: stele, instance: n1, limit: max.connections, when_full: rejects}
            exp_annotations: {summary: 'n1 uses more than 80% of the limit max.connections'}
  - interval: 1m
    input_series:
      - series: 'stele_limit_used{job="stele",instance="n1",limit="max.connections",when_full="rejects"}'
        values: 99+0x19 100+0x20
      - series: 'stele_limit_max{job="stele",instance="n1",limit="max.connections",when_full="rejects"}'
        values: 100+0x40
    alert_rule_test:
      - {alertname: SteleLimitReached, eval_time: 20m}
      - alertname: SteleLimitReached
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: critical, job: stele, instance: n1, limit: max.connections, when_full: rejects}
            exp_annotations: {summary: 'n1 has reached the limit max.connections'}
  - interval: 1m
    input_series:
      - series: 'stele_follower_lag_seconds{job="stele",instance="n1",follower="2"}'
        values: 1+0x19 20+0x20
    alert_rule_test:
      - {alertname: SteleFollowerLag, eval_time: 29m}
      - alertname: SteleFollowerLag
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: stele, follower: '2'}
            exp_annotations: {summary: 'Broker 2 replicates more than 10 seconds behind its leaders'}
  - interval: 1m
    input_series:
      - series: 'stele_log_write_seconds_sum{job="stele",instance="n1",dir="/d"}'
        values: 0+0x19 600+600x20
      - series: 'stele_log_write_seconds_count{job="stele",instance="n1",dir="/d"}'
        values: 0+60x40
    alert_rule_test:
      - {alertname: SteleSlowDiskWrites, eval_time: 29m}
      - alertname: SteleSlowDiskWrites
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: stele, instance: n1, dir: /d}
            exp_annotations: {summary: 'Writes to /d on n1 take more than 50 ms on average'}
  - interval: 1m
    input_series:
      - series: 'stele_log_sync_seconds_sum{job="stele",instance="n1",dir="/d"}'
        values: 0+0x19 600+600x20
      - series: 'stele_log_sync_seconds_count{job="stele",instance="n1",dir="/d"}'
        values: 0+60x40
    alert_rule_test:
      - {alertname: SteleSlowDiskSyncs, eval_time: 29m}
      - alertname: SteleSlowDiskSyncs
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: stele, instance: n1, dir: /d}
            exp_annotations: {summary: 'Syncs in /d on n1 take more than a second on average'}
  - interval: 1m
    input_series:
      - series: 'stele_quorum_commit_seconds_sum{job="stele",instance="n1"}'
        values: 0+0x19 600+600x20
      - series: 'stele_quorum_commit_seconds_count{job="stele",instance="n1"}'
        values: 0+60x40
    alert_rule_test:
      - {alertname: SteleSlowQuorum, eval_time: 29m}
      - alertname: SteleSlowQuorum
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: stele, instance: n1}
            exp_annotations: {summary: 'Metadata changes take more than half a second to commit; check the disks and the network of the controllers'}
  - interval: 1m
    input_series:
      - series: 'stele_request_phase_seconds_bucket{job="stele",instance="n1",api="Produce",from="client",phase="disk",le="1"}'
        values: 0+60x19 1140+0x20
      - series: 'stele_request_phase_seconds_bucket{job="stele",instance="n1",api="Produce",from="client",phase="disk",le="5"}'
        values: 0+60x40
      - series: 'stele_request_phase_seconds_bucket{job="stele",instance="n1",api="Produce",from="client",phase="disk",le="+Inf"}'
        values: 0+60x40
      - series: 'stele_request_phase_seconds_bucket{job="stele",instance="n1",api="Fetch",from="client",phase="wait",le="1"}'
        values: 0+60x19 1140+0x20
      - series: 'stele_request_phase_seconds_bucket{job="stele",instance="n1",api="Fetch",from="client",phase="wait",le="5"}'
        values: 0+60x40
      - series: 'stele_request_phase_seconds_bucket{job="stele",instance="n1",api="Fetch",from="client",phase="wait",le="+Inf"}'
        values: 0+60x40
    alert_rule_test:
      - {alertname: SteleSlowRequests, eval_time: 29m}
      - alertname: SteleSlowRequests
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: stele, instance: n1, phase: disk}
            exp_annotations: {summary: 'More than 1% of the requests to n1 spend over a second in the phase disk'}
  - interval: 1m
    input_series:
      - series: 'stele_request_errors_total{job="stele",instance="n1",api="Produce",error="MESSAGE_TOO_LARGE"}'
        values: 0+0x19 600+600x20
      - series: 'stele_request_errors_total{job="stele",instance="n1",api="Heartbeat",error="REBALANCE_IN_PROGRESS"}'
        values: 0+600x40
    alert_rule_test:
      - {alertname: SteleRequestErrors, eval_time: 29m}
      - alertname: SteleRequestErrors
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: stele, api: Produce, error: MESSAGE_TOO_LARGE}
            exp_annotations: {summary: 'Produce requests keep failing with MESSAGE_TOO_LARGE'}
