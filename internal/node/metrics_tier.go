package node

import (
	"github.com/stelelog/stele/internal/server/restorepoint"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/internal/telemetry/metrics"
)

// The metrics of package tier are here because it must not link the network, which package metrics does.
var (
	metricTierRequests = catalog.Counter("stele_tier_requests_total",
		"Requests to the remote store, by operation. A multipart upload or a listing counts once.",
		"kafka.server:type=BrokerTopicMetrics,name=RemoteCopyRequestsPerSec, RemoteFetchRequestsPerSec "+
			"and RemoteDeleteRequestsPerSec")
	metricTierErrors = catalog.Counter("stele_tier_request_errors_total",
		"Requests to the remote store that failed or timed out, by operation.",
		"kafka.server:type=BrokerTopicMetrics,name=RemoteCopyErrorsPerSec, RemoteFetchErrorsPerSec "+
			"and RemoteDeleteErrorsPerSec")
	metricTierBytes = catalog.Counter("stele_tier_bytes_total",
		"Bytes sent to and received from the remote store, by direction.",
		"kafka.server:type=BrokerTopicMetrics,name=RemoteCopyBytesPerSec and RemoteFetchBytesPerSec")
	metricTierSize = catalog.Gauge("stele_tier_remote_bytes",
		"Size of the uploaded records of the partitions that this broker leads.",
		"kafka.server:type=BrokerTopicMetrics,name=RemoteLogSizeBytes")
	metricTierLagBytes = catalog.Gauge("stele_tier_upload_lag_bytes",
		"Size of the closed segments that this broker has yet to upload.",
		"kafka.server:type=BrokerTopicMetrics,name=RemoteCopyLagBytes")
	metricTierLagSegments = catalog.Gauge("stele_tier_upload_lag_segments",
		"Closed segments that this broker has yet to upload.",
		"kafka.server:type=BrokerTopicMetrics,name=RemoteCopyLagSegments")
	metricTierCache   = catalog.Gauge("stele_tier_cache_bytes", "Size of the cache of remote records.", "")
	metricTierFailing = catalog.Gauge("stele_tier_failing_tasks",
		"Partitions and other tiered storage tasks whose last attempt failed.", "")
	metricTierConflicts = catalog.Gauge("stele_tier_conflicts",
		"Replicas whose records differ from the remote log, plus one if another cluster uses the store.", "")
	metricTierDamaged = catalog.Gauge("stele_tier_damaged_ranges",
		"Ranges of remote offsets that are missing or corrupt, and that this broker cannot repair.", "")
	metricTierChecked = catalog.Gauge("stele_tier_last_check_timestamp_seconds",
		"When this broker last read its objects back from the remote store to check them, or 0.", "")
	metricBackupAge = catalog.Gauge("stele_backup_recovery_point_age_seconds",
		"How much time a restore to the latest complete restore point would lose. 0 without backup.", "")
	metricBackupOverdue = catalog.Gauge("stele_backup_overdue",
		"1 if the latest complete restore point that this broker knows is older than remote.log.backup.interval.ms.", "")
)

func collectTier(s metrics.Sink, st tier.Stats) {
	for _, r := range st.Requests {
		s.Value(metricTierRequests, float64(r.Total), "operation", r.Operation)
		s.Value(metricTierErrors, float64(r.Failed), "operation", r.Operation)
	}
	s.Value(metricTierBytes, float64(st.UploadedBytes), "direction", "upload")
	s.Value(metricTierBytes, float64(st.DownloadedBytes), "direction", "download")
	s.Value(metricTierSize, float64(st.RemoteBytes))
	s.Value(metricTierLagBytes, float64(st.LagBytes))
	s.Value(metricTierLagSegments, float64(st.LagSegments))
	s.Value(metricTierCache, float64(st.CacheBytes))
	s.Value(metricTierFailing, float64(st.Failing))
	s.Value(metricTierConflicts, float64(st.Conflicts))
	s.Value(metricTierDamaged, float64(st.Damaged))
	s.Value(metricTierChecked, float64(st.CheckedAt/1000))
}

func collectBackup(s metrics.Sink, status restorepoint.Status) {
	overdue := 0.0
	if status.Overdue {
		overdue = 1
	}
	s.Value(metricBackupAge, status.Age.Seconds())
	s.Value(metricBackupOverdue, overdue)
}
