package node

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/internal/storage/tier/s3"
	"github.com/stelelog/stele/internal/telemetry/metrics"
)

// OpenStore returns the store that remote.log.storage.url names. It sends no request.
func OpenStore(c *config.Broker, fsys vfs.FS) (tier.Store, error) {
	u, err := c.RemoteStorageURL()
	if err != nil {
		return nil, fmt.Errorf("remote.log.storage.url %w", err)
	}
	if u.Scheme == "file" {
		return tier.NewDirectory(fsys, u.Path), nil
	}
	store, err := s3.New(s3.Options{
		Bucket: u.Host, Prefix: u.Path, Endpoint: c.String("remote.log.storage.s3.endpoint"),
		Region: c.String("remote.log.storage.s3.region"), Encryption: c.String("remote.log.storage.s3.sse"),
		KMSKeyID: c.String("remote.log.storage.s3.sse.kms.key.id"),
	})
	if err != nil {
		return nil, fmt.Errorf("remote.log.storage.url: %w", err)
	}
	return store, nil
}

// openTier creates the tier manager if tiered storage is enabled. The caller registers closeTier.
func (n *Node) openTier() error {
	if !n.config.Bool("remote.log.storage.system.enable") {
		return nil
	}
	store := n.opts.Store
	if store == nil {
		var err error
		if store, err = OpenStore(n.config, n.fs); err != nil {
			return err
		}
	}
	now := n.opts.Now
	if now == nil {
		now = time.Now
	}
	started := now()
	cacheIn := append(n.dirs.Online(), n.config.LogDirs()...)[0]
	n.tier = tier.New(tier.Options{
		Bucket: tier.Bucket{Store: store, ClusterID: n.plan.ClusterID},
		FS:     n.fs, Dir: filepath.Join(cacheIn, log.RemoteCacheDir),
		Interval:       n.config.Duration("remote.log.manager.task.interval.ms"),
		OrphanInterval: n.config.Duration("remote.log.manager.orphan.check.interval.ms"),
		Settings:       func(image *metadata.Image) tier.Settings { return broker.TierSettings(image, n.config, n.id) },
		Active:         n.sessionCurrent, Now: now, Logger: n.logger,
		Identity: func() tier.Identity { return n.tierIdentity(started) },
	})
	return nil
}

// tierIdentity describes this process to the other writers of the store. The broker has registered.
func (n *Node) tierIdentity(started time.Time) tier.Identity {
	host, _ := os.Hostname() // it only helps an operator
	if endpoints := n.advertised(); len(endpoints) > 0 {
		host = fmt.Sprintf("%s (%s:%d)", host, endpoints[0].Host, endpoints[0].Port)
	}
	id := tier.Identity{Writer: tier.Writer{
		Broker: n.id, Process: n.broker.IncarnationID(), BrokerEpoch: n.broker.Epoch(), Host: host,
		Started: started.UnixMilli(),
	}}
	if r := n.broker.PreviousRegistration(); r != nil {
		id.Previous = &tier.Writer{Broker: r.BrokerID, Process: r.IncarnationID, BrokerEpoch: r.BrokerEpoch}
	}
	return id
}

// startSnapshots starts the cluster snapshots if tiered storage is enabled.
func (n *Node) startSnapshots() {
	if n.tier == nil {
		return
	}
	n.tier.StartSnapshots(tier.SnapshotOptions{
		BrokerID: n.id, Interval: n.config.Duration("remote.log.storage.snapshot.interval.ms"),
		Credentials: n.config.Bool("remote.log.storage.snapshot.credentials.enable"),
		Offsets: func(ctx context.Context, partition int32) (offsets []tier.CommittedOffset, err error) {
			groups, err := n.groups.AllOffsets(ctx, partition)
			for _, g := range groups {
				for _, t := range g.Topics {
					for _, p := range t.Partitions {
						offsets = append(offsets, tier.CommittedOffset{
							Group: g.Group, Topic: t.Topic, TopicID: t.TopicID, Partition: p.Partition,
							Offset: p.Offset, LeaderEpoch: p.LeaderEpoch, Metadata: p.Metadata,
						})
					}
				}
			}
			return offsets, err
		},
	})
}

// closeTier stops all remote work. It must run before the replicas close.
func (n *Node) closeTier() {
	if n.tier != nil {
		n.tier.Close()
	}
}

// sessionCurrent reports whether the broker has applied its own unfencing and has heard from the controller within
// broker.session.timeout.ms. Its roles are then current, or were a moment ago.
func (n *Node) sessionCurrent() bool {
	if !n.running.Load() {
		return false
	}
	own, ok := n.broker.Image().Broker(n.id)
	return ok && own.Epoch == n.broker.Epoch() && !own.Fenced &&
		n.broker.MetadataLag() < n.config.Duration("broker.session.timeout.ms")
}

// Tier returns the tier manager, or nil unless the node is a broker with tiered storage.
func (n *Node) Tier() *tier.Manager { return n.tier }

var (
	metricTierRequests = nodeMetrics.Counter("stele_tier_requests_total",
		"Requests to the remote store, by operation. A multipart upload or a listing counts once.",
		"kafka.server:type=BrokerTopicMetrics,name=RemoteCopyRequestsPerSec, RemoteFetchRequestsPerSec "+
			"and RemoteDeleteRequestsPerSec")
	metricTierErrors = nodeMetrics.Counter("stele_tier_request_errors_total",
		"Requests to the remote store that failed or timed out, by operation.",
		"kafka.server:type=BrokerTopicMetrics,name=RemoteCopyErrorsPerSec, RemoteFetchErrorsPerSec "+
			"and RemoteDeleteErrorsPerSec")
	metricTierBytes = nodeMetrics.Counter("stele_tier_bytes_total",
		"Bytes sent to and received from the remote store, by direction.",
		"kafka.server:type=BrokerTopicMetrics,name=RemoteCopyBytesPerSec and RemoteFetchBytesPerSec")
	metricTierSize = nodeMetrics.Gauge("stele_tier_remote_bytes",
		"Size of the uploaded records of the partitions that this broker leads.",
		"kafka.server:type=BrokerTopicMetrics,name=RemoteLogSizeBytes")
	metricTierLagBytes = nodeMetrics.Gauge("stele_tier_upload_lag_bytes",
		"Size of the closed segments that this broker has yet to upload.",
		"kafka.server:type=BrokerTopicMetrics,name=RemoteCopyLagBytes")
	metricTierLagSegments = nodeMetrics.Gauge("stele_tier_upload_lag_segments",
		"Closed segments that this broker has yet to upload.",
		"kafka.server:type=BrokerTopicMetrics,name=RemoteCopyLagSegments")
	metricTierCache   = nodeMetrics.Gauge("stele_tier_cache_bytes", "Size of the cache of remote records.", "")
	metricTierFailing = nodeMetrics.Gauge("stele_tier_failing_tasks",
		"Partitions and other tiered storage tasks whose last attempt failed.", "")
	metricTierConflicts = nodeMetrics.Gauge("stele_tier_conflicts",
		"Replicas whose records differ from the remote log, plus one if another cluster uses the store.", "")
	metricTierDamaged = nodeMetrics.Gauge("stele_tier_damaged_ranges",
		"Ranges of remote offsets that are missing or corrupt, and that this broker cannot repair.", "")
)

func (n *Node) collectTier(s telemetry.Sink) {
	if n.tier == nil {
		return
	}
	st := n.tier.Stats()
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
}
