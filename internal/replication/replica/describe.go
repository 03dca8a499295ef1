package replica

import (
	"cmp"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/diskspace"
	"github.com/stelelog/stele/internal/storage/log"
)

// LogDirDescription is a log directory with the replicas in it.
type LogDirDescription struct {
	Path string
	// Err is set if the directory is offline. The following fields are then unset.
	Err error
	// Total and Usable are the bytes of the volume, -1 when unknown.
	Total, Usable int64
	// DiskSpace is the volume's free-space status, or nil if unknown or not monitored. Growing lists its
	// fastest-growing topics.
	DiskSpace *diskspace.Status
	Growing   []log.TopicGrowth
	// OtherGrowth is the fill rate in bytes per second that other files cause; see log.AttributeGrowth.
	OtherGrowth float64
	// Discarded is the result of log.Dirs.Reclaimable.
	Discarded int64
	// Cordoned reports whether the directory is closed to new replicas (KIP-1066).
	Cordoned bool
	Replicas []ReplicaDescription
}

// ReplicaDescription is one replica in a log directory.
type ReplicaDescription struct {
	Topic     string
	Partition int32
	Size      int64 // bytes of its segments, indexes not counted
	// OffsetLag is how far the log end offset trails the high watermark or, for a future replica, the current replica's
	// log end offset.
	OffsetLag int64
	IsFuture  bool
}

// HeldByFuture returns the replicas for which log.Log.HeldByFuture has a timestamp.
func (m *Manager) HeldByFuture() (held []extension.HeldByFuture) {
	for _, p := range m.partitions() {
		if timestamp := p.log().HeldByFuture(); timestamp > 0 {
			held = append(held, extension.HeldByFuture{Topic: p.topic, Partition: p.id, Timestamp: timestamp})
		}
	}
	return held
}

// LogDirs returns the paths of all log directories, in the form that MoveReplica accepts.
func (m *Manager) LogDirs() []string { return append(m.o.Dirs.Online(), m.o.Dirs.Offline()...) }

// DescribeLogDirs returns all log directories sorted by path, with replicas sorted by topic and partition.
func (m *Manager) DescribeLogDirs() []LogDirDescription {
	var out []LogDirDescription
	cordoned, statuses := m.o.Dirs.Cordoned(), m.o.Dirs.DiskSpace()
	for _, path := range m.o.Dirs.Online() {
		d := LogDirDescription{Path: path, Total: -1, Usable: -1, Cordoned: slices.Contains(cordoned, path)}
		d.Discarded = m.o.Dirs.Reclaimable(path)
		if m.o.Usage != nil {
			if total, usable, err := m.o.Usage(path); err == nil {
				d.Total, d.Usable = total, usable
			}
		}
		if at := slices.IndexFunc(statuses, func(r diskspace.Status) bool { return r.Path == path }); at >= 0 {
			d.DiskSpace = &statuses[at]
			d.Growing, d.OtherGrowth = log.AttributeGrowth(m.o.Dirs.Growing(path), d.DiskSpace.BytesPerSecond)
		}
		out = append(out, d)
	}
	for _, path := range m.o.Dirs.Offline() {
		out = append(out, LogDirDescription{
			Path: path, Total: -1, Usable: -1,
			Err: &log.StorageError{Dir: path, Op: "use", Err: errOffline, Offline: true},
		})
	}
	for _, p := range m.partitions() {
		path := p.directory()
		at := slices.IndexFunc(out, func(d LogDirDescription) bool { return d.Path == path })
		if at < 0 || out[at].Err != nil || p.Err() != nil {
			// The log of a failed replica may be closed, and its offsets mean nothing.
			continue
		}
		v := p.log().View()
		out[at].Replicas = append(out[at].Replicas, ReplicaDescription{Topic: p.topic, Partition: p.id, Size: v.Size,
			OffsetLag: max(0, v.HighWatermark-v.EndOffset)})
		v.Release()
	}
	for _, l := range m.o.Dirs.Futures() {
		at := slices.IndexFunc(out, func(d LogDirDescription) bool { return d.Path == l.LogDir() })
		p, err := m.Partition(l.Topic(), l.Partition())
		if at < 0 || err != nil {
			// The move was aborted, or the partition dropped, since the list was taken.
			continue
		}
		v := l.View()
		out[at].Replicas = append(out[at].Replicas, ReplicaDescription{Topic: p.topic, Partition: p.id, Size: v.Size,
			OffsetLag: max(0, p.Positions().End-v.EndOffset), IsFuture: true})
		v.Release()
	}
	slices.SortFunc(out, func(a, b LogDirDescription) int { return cmp.Compare(a.Path, b.Path) })
	for i := range out {
		slices.SortFunc(out[i].Replicas, func(a, b ReplicaDescription) int {
			return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
		})
	}
	return out
}

// ProducerStates returns the log's producer state, on leaders and followers alike.
func (p *Partition) ProducerStates() ([]log.ProducerState, error) {
	if err := p.Err(); err != nil {
		return nil, err
	}
	return p.log().ProducerStates(), nil
}

// OldTransactions returns the led partitions with an open transaction that has been idle for longer than any
// transaction's timeout.
func (m *Manager) OldTransactions() (old []kafka.TopicPartition) {
	for _, p := range m.partitions() {
		if p.Err() != nil || p.Role().Kind != partitionstate.RoleLeader {
			continue
		}
		if p.txnIdleFor(m.o.TxnMaxTimeout) {
			old = append(old, p.name())
		}
	}
	return old
}

// txnIdleFor reports whether the log has an open transaction that has been idle for longer than limit.
func (p *Partition) txnIdleFor(limit time.Duration) bool {
	if p.Role().Mirror != partitionstate.Writable {
		// Its marker waits at the source, as when the link is paused. Nobody can abort the transaction here.
		return false
	}
	oldest, open := p.log().OldestTxn()
	return open && p.m.now().UnixMilli()-oldest > limit.Milliseconds()
}

// lateTxn is the grace period for a coordinator to abort a timed-out transaction.
const lateTxn = 5 * time.Minute

// Stats holds this broker's replica counts for metrics and health checks.
type Stats struct {
	// Failed counts partitions whose replication is stopped by a local error until the next leader epoch.
	Failed              int
	Partitions, Leaders int
	// Offline counts partitions whose log or log directory has failed.
	Offline int
	// UnderReplicated and UnderMinISR count leaders whose ISR is smaller than the replica set and min.insync.replicas,
	// respectively. As in Kafka, a replica that a reassignment is adding does not make a partition under-replicated.
	UnderReplicated, UnderMinISR int
	// AtMinISR counts leaders whose ISR size equals min.insync.replicas.
	AtMinISR int
	// Waiting is the number of requests in the purgatory.
	Waiting int
	// Producers is the number of tracked producer IDs, summed over all logs.
	Producers int
	// LateTxns counts partitions with a hanging transaction, open beyond the maximum timeout (KIP-664).
	LateTxns int
}

// Stats returns the current counts.
func (m *Manager) Stats() Stats {
	s := Stats{Waiting: int(m.purgatory.waiting.Load()), Failed: m.fetchers.failed()}
	s.Offline = len(m.replicas.openErrors())
	for _, p := range m.partitions() {
		s.Partitions++
		if p.Err() != nil {
			s.Offline++
			continue
		}
		s.Producers += p.log().ProducerCount()
		if p.txnIdleFor(m.o.TxnMaxTimeout + lateTxn) {
			s.LateTxns++
		}
		role := p.Role()
		if role.Kind != partitionstate.RoleLeader {
			// The ISR is counted by its leader only, so that the sum over all brokers counts each partition once.
			continue
		}
		s.Leaders++
		if p.lacksReplicas(role.Replicas, role.ISR) {
			s.UnderReplicated++
		}
		if !p.lockUnlessStalled() {
			continue
		}
		switch minISR := p.state.EffectiveMinISR(); {
		case len(role.ISR) < minISR:
			s.UnderMinISR++
		case len(role.ISR) == minISR:
			s.AtMinISR++
		}
		p.mu.Unlock()
	}
	return s
}

// ProducerUsage returns the usage of producer.id.max.count, whose value is limit. Idle producers are left out,
// because they are evicted without an error.
func (m *Manager) ProducerUsage(limit int64) extension.LimitUsage {
	usage := extension.LimitUsage{
		Name: "producer.id.max.count", Unit: "producer id", WhenFull: extension.Rejects, Limit: limit,
	}
	active := func(l *log.Log) int64 { return int64(l.ActiveProducerCount()) }
	for topic, producers := range m.sumByTopic(active) {
		usage.Used += producers
		usage.NoteUser(extension.TopicUser, topic, producers)
	}
	return usage
}

// sumByTopic adds up a measure of the logs of each topic's online replicas.
func (m *Manager) sumByTopic(measure func(*log.Log) int64) map[string]int64 {
	sums := map[string]int64{}
	for _, p := range m.partitions() {
		if p.Err() == nil {
			sums[p.topic] += measure(p.log())
		}
	}
	return sums
}

// PartitionDescription is the state of one local replica.
type PartitionDescription struct {
	Partition int32
	partitionstate.Positions
	LeaderEpoch int32
	Leading     bool
	InSync      int // replicas in sync, 0 unless leading
	Bytes       int64
	Segments    int
}

// DescribeTopic returns the online local replicas of a topic, sorted by partition.
func (m *Manager) DescribeTopic(topic string) []PartitionDescription {
	var out []PartitionDescription
	for _, p := range m.partitions() {
		if p.topic != topic || p.Err() != nil {
			continue
		}
		role := p.Role()
		d := PartitionDescription{
			Partition: p.id, Positions: p.Positions(), LeaderEpoch: role.LeaderEpoch, Bytes: p.log().Size(),
			Segments: p.log().SegmentCount(),
		}
		d.Leading = role.Kind == partitionstate.RoleLeader
		if d.Leading {
			d.InSync = len(role.ISR)
		}
		out = append(out, d)
	}
	slices.SortFunc(out, func(a, b PartitionDescription) int { return cmp.Compare(a.Partition, b.Partition) })
	return out
}
