package log

import (
	"errors"
	"sort"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/producer"
)

// ProducerTotal counts producer entries across a node's logs, to enforce producer.id.max.count. The zero value is ready
// and safe for concurrent use.
type ProducerTotal struct{ n atomic.Int64 }

// Count returns the current total.
func (t *ProducerTotal) Count() int64 { return t.n.Load() }

// countProducers updates the per-log and per-node producer counts. The caller holds mu.
func (l *Log) countProducers(n int) {
	if old := l.producerCount.Swap(int32(n)); int(old) != n && l.o.Producers != nil {
		l.o.Producers.n.Add(int64(n) - int64(old))
	}
}

// ErrTooManyProducers rejects the first batch of a producer while its partition is over its share of
// producer.id.max.count. Nothing is written and the producer may retry.
var ErrTooManyProducers = errors.New("too many active producer ids in this partition; " +
	"reuse producers or raise producer.id.max.count")

const (
	// producerIdleTime is how long a producer counts as active after its last batch. It is well above the delivery
	// timeouts of common clients (2 and 5 minutes), after which they no longer retry.
	producerIdleTime = 15 * time.Minute
	// guaranteedProducers is the number of producers that a partition always admits.
	guaranteedProducers = 32
)

// overProducerLimit reports whether the node is at producer.id.max.count and this log has a large share of it. Logs
// with less than 1% share a further 25%, so that a flood in one topic does not lock producers out of others. The caller
// holds mu.
func (l *Log) overProducerLimit() bool {
	own, limit := int64(len(l.producers.ByID)), l.config.Load().MaxProducers
	if l.o.Producers == nil || own < guaranteedProducers {
		return false
	}
	excess := l.o.Producers.Count() - limit
	return excess >= 0 && (own >= limit/100 || excess >= limit/4)
}

// admitsProducer reports whether a leader may append a batch of a producer. The state of an active producer is never
// evicted for a new one, because its next retry would be stored twice. The caller holds mu.
func (l *Log) admitsProducer(id int64) bool {
	if l.producers.ByID[id] != nil || !l.overProducerLimit() {
		return true
	}
	l.evictIdleProducers()
	return !l.overProducerLimit()
}

// evictIdleProducers removes the producers that are no longer active. It scans at most once every ten seconds. The
// caller holds mu.
func (l *Log) evictIdleProducers() {
	if now := l.now(); now.Sub(l.producersEvicted).Abs() >= 10*time.Second {
		l.producersEvicted = now
		l.producers.Expire(now.UnixMilli(), producerIdleTime.Milliseconds())
		l.countProducers(len(l.producers.ByID))
	}
}

// writeSnapshot writes a producer snapshot at offset. Without sync it becomes durable at the next flush; losing it only
// lengthens recovery.
func (l *Log) writeSnapshot(offset int64, sync bool) error {
	if l.snapshotAt == offset {
		return nil
	}
	l.names = nil
	data, path := producer.FormatSnapshot(&l.producers), l.path(snapshotName(offset))
	vfs.Failpoint("producer-snapshot-part")
	var err error
	if sync {
		err = vfs.WriteFileAtomic(l.o.FS, path, data)
	} else {
		err = vfs.ReplaceFile(l.o.FS, path, data)
	}
	if err != nil {
		return err
	}
	vfs.Failpoint("producer-snapshot-renamed")
	l.snapshotAt = offset
	return nil
}

// ProducerState describes one producer, for DescribeProducers.
type ProducerState struct {
	ProducerID    int64
	ProducerEpoch int16
	// LastSequence is -1 when only markers are known.
	LastSequence  int32
	LastTimestamp int64
	// CoordinatorEpoch is -1 when no marker was seen, TxnStartOffset when no transaction is open.
	CoordinatorEpoch int32
	TxnStartOffset   int64
}

// ProducerStates returns the log's producers, sorted by ID.
func (l *Log) ProducerStates() []ProducerState {
	l.mu.Lock()
	defer l.mu.Unlock()
	out := make([]ProducerState, 0, len(l.producers.ByID))
	for _, st := range l.producers.ByID {
		s := ProducerState{st.ID, st.Epoch, record.NoSequence, st.LastTimestamp, st.CoordinatorEpoch, st.TxnFirstOffset}
		if m, ok := st.LastBatch(); ok {
			s.LastSequence = m.LastSequence
		}
		out = append(out, s)
	}
	sort.Slice(out, func(i, j int) bool { return out[i].ProducerID < out[j].ProducerID })
	return out
}

// ProducerCount returns the number of producers, without blocking.
func (l *Log) ProducerCount() int { return int(l.producerCount.Load()) }

// OldestTxn returns the earliest last-activity time (Unix ms) of any producer with an open transaction, or false if
// there is none. It does not block: during a write it returns the previous result.
func (l *Log) OldestTxn() (ms int64, ok bool) {
	if l.mu.TryLock() {
		oldest := int64(0)
		for _, t := range l.producers.Open {
			if st := l.producers.ByID[t.ProducerID]; st != nil && (oldest == 0 || st.LastSeen < oldest) {
				oldest = max(st.LastSeen, 1)
			}
		}
		l.oldestTxn.Store(oldest)
		l.mu.Unlock()
	}
	ms = l.oldestTxn.Load()
	return ms, ms > 0
}

// ExpireProducers removes producers that have no open transaction and have been idle for producer.id.expiration.ms, and
// returns their number.
func (l *Log) ExpireProducers() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	now, expiration := l.now().UnixMilli(), l.config.Load().ProducerExpirationMs
	expired := l.producers.Expire(now, expiration)
	l.expireGuards(now, expiration)
	if !l.closed {
		l.countProducers(len(l.producers.ByID))
	}
	return expired
}

// cloneProducers returns a copy of the producer state.
func (l *Log) cloneProducers() producer.Table {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.producers.Clone()
}

// replaceProducers installs the producer state of a log with the same records.
func (l *Log) replaceProducers(p producer.Table) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.closed {
		l.producers, l.snapshotAt, l.loaded = p, -1, loadedState{}
		l.publish()
	}
}
