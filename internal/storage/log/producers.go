package log

import (
	"errors"
	"sort"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/producer"
	"github.com/stelelog/stele/internal/storage/segment"
)

// producerTracker is what a log knows about its idempotent and transactional producers (KIP-98). Log.mu guards it,
// except that the atomics may be read without it.
//
// Invariant: the log's share of the node's TopicShares equals count, and there are at most maxGuards guards.
type producerTracker struct {
	table        producer.Table
	account      topicAccount // under which count is in the TopicShares
	guards       txnGuards
	snapshotAt   int64     // offset of the newest producer snapshot, or -1
	lastEviction time.Time // of the last scan of evictIdle

	count     atomic.Int32 // size of table as of the last publishCount
	idle      atomic.Int32 // how many of those evictIdle could remove, as of the last scan
	oldestTxn atomic.Int64 // cached result of Log.OldestTxn; 0 if none
}

// publishCount updates the log's and the node's number of producers. total may be nil.
func (p *producerTracker) publishCount(total *TopicShares) { p.setCount(len(p.table.ByID), total) }

func (p *producerTracker) setCount(count int, total *TopicShares) {
	previous := int(p.count.Swap(int32(count)))
	total.add(p.account, int64(count-previous))
}

// setAccount moves the log's producers to an account. total may be nil.
func (p *producerTracker) setAccount(account topicAccount, total *TopicShares) {
	if account == p.account {
		return
	}
	count := int64(p.count.Load())
	total.add(p.account, -count)
	total.add(account, count)
	p.account = account
}

// overLimit reports whether the log must not add to its topic's share of limit, the node's producer.id.max.count. total
// is nil if there is no limit.
func (p *producerTracker) overLimit(total *TopicShares, limit int64) bool {
	if total == nil || len(p.table.ByID) < guaranteedProducers {
		return false
	}
	return total.shareUsedUp(p.account, limit)
}

// evictIdle removes the producers that are no longer active.
func (p *producerTracker) evictIdle(now time.Time, total *TopicShares) {
	// During a flood, every rejected batch would otherwise scan the table. The clock may also have been set back.
	if now.Sub(p.lastEviction).Abs() < 10*time.Second {
		return
	}
	p.lastEviction = now
	p.table.Expire(now.UnixMilli(), producerIdleTime.Milliseconds())
	p.idle.Store(0)
	p.publishCount(total)
}

// snapshotRemoved records that there is no snapshot file at offset any more.
func (p *producerTracker) snapshotRemoved(offset int64) {
	if p.snapshotAt == offset {
		p.snapshotAt = -1
	}
}

// ErrTooManyProducers rejects the first batch of a producer while its topic is over its share of
// producer.id.max.count. Nothing is written and the producer may retry.
var ErrTooManyProducers = errors.New("too many active producer ids in this topic; " +
	"reuse producers or raise producer.id.max.count")

const (
	// producerIdleTime is how long a producer counts as active after its last batch. It is well above the delivery
	// timeouts of common clients (2 and 5 minutes), after which they no longer retry.
	producerIdleTime = 15 * time.Minute
	// guaranteedProducers is the number of producers that a partition always admits.
	guaranteedProducers = 32
)

// updateAccounts follows a change of Config.Owner. The caller holds mu.
func (l *Log) updateAccounts() {
	account := topicAccount{owner: l.config.Load().Owner, topic: l.o.Topic}
	l.producers.setAccount(account, l.o.Producers)
	l.small.set(l.o.SmallSegments, account, l.small.count)
}

// overProducerLimit reports whether the log may not have another producer. The caller holds mu.
func (l *Log) overProducerLimit() bool {
	return l.producers.overLimit(l.o.Producers, l.config.Load().MaxProducers)
}

// admitsProducer reports whether a leader may append a batch of a producer. The state of an active producer is never
// evicted for a new one, because its next retry would be stored twice. The caller holds mu.
func (l *Log) admitsProducer(id int64) bool {
	if l.producers.table.ByID[id] != nil || !l.overProducerLimit() {
		return true
	}
	l.producers.evictIdle(l.agreedNow(), l.o.Producers)
	return !l.overProducerLimit()
}

// syncMode says when a file that is written becomes durable.
type syncMode uint8

const (
	syncLater syncMode = iota // with the next flush
	syncNow                   // at once, for a file that no later flush covers, such as one below the recovery point
)

// writeSnapshot writes a producer snapshot at offset, unless there is one. Losing it only lengthens recovery.
func (l *Log) writeSnapshot(offset int64, mode syncMode) error {
	if l.producers.snapshotAt == offset {
		// Nothing was appended since that snapshot.
		return nil
	}
	l.opened.names = nil
	data := producer.FormatSnapshot(&l.producers.table)
	path := l.path(segment.SnapshotName(offset))
	vfs.Failpoint("producer-snapshot-part")
	var err error
	if mode == syncNow {
		err = vfs.WriteFileAtomic(l.o.FS, path, data)
	} else {
		err = vfs.ReplaceFile(l.o.FS, path, data)
	}
	if err != nil {
		return err
	}
	vfs.Failpoint("producer-snapshot-renamed")
	l.producers.snapshotAt = offset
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
	l.mu.borrow()
	defer l.mu.Unlock()
	out := make([]ProducerState, 0, len(l.producers.table.ByID))
	for _, st := range l.producers.table.ByID {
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
func (l *Log) ProducerCount() int { return int(l.producers.count.Load()) }

// ActiveProducerCount returns the number of producers that cannot be evicted for new ones, without blocking. It
// includes those that have become idle since the last ExpireProducers.
func (l *Log) ActiveProducerCount() int {
	return max(l.ProducerCount()-int(l.producers.idle.Load()), 0)
}

// OldestTxn returns the earliest last-activity time (Unix ms) of any producer with an open transaction, or false if
// there is none. It does not block: during a write it returns the previous result.
func (l *Log) OldestTxn() (ms int64, ok bool) {
	if l.mu.tryBorrow() {
		oldest := int64(0)
		for _, t := range l.producers.table.Open {
			st := l.producers.table.ByID[t.ProducerID]
			if st == nil {
				continue
			}
			if oldest == 0 || st.LastSeen < oldest {
				oldest = max(st.LastSeen, 1) // 0 would mean that there is none
			}
		}
		l.producers.oldestTxn.Store(oldest)
		l.mu.Unlock()
	}
	ms = l.producers.oldestTxn.Load()
	return ms, ms > 0
}

// ExpireProducers removes producers that have no open transaction and have been idle for producer.id.expiration.ms, and
// returns their number. If the topic has used up its share of producer.id.max.count, it also evicts idle producers.
func (l *Log) ExpireProducers() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	now, expiration := l.agreedNow().UnixMilli(), l.config.Load().ProducerExpirationMs
	expired := l.producers.table.Expire(now, expiration)
	l.producers.guards.expire(now, expiration)
	if l.closed {
		// A closed log has given up its share of the total, and would never release it again.
		return expired
	}
	l.producers.publishCount(l.o.Producers)
	if l.overProducerLimit() {
		// A partition that gets no new producers would otherwise keep its idle ones at the expense of the others.
		l.producers.evictIdle(l.agreedNow(), l.o.Producers)
	}
	l.producers.idle.Store(int32(l.producers.table.Idle(now, producerIdleTime.Milliseconds())))
	return expired
}

// cloneProducers returns a copy of the producer state.
func (l *Log) cloneProducers() producer.Table {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.producers.table.Clone()
}

// replaceProducers installs the producer state of a log with the same records.
func (l *Log) replaceProducers(p producer.Table) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.closed {
		l.producers.table = p
		// The files no longer match the state, so Close must write a snapshot.
		l.producers.snapshotAt = -1
		l.opened.loaded = loadedState{}
		l.publish()
	}
}
