package txn

import (
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/clock"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Config configures a Shard. A zero duration selects its default.
type Config struct {
	// MaxTimeout is the largest transaction.timeout.ms that a producer may request. Default 15 min.
	MaxTimeout time.Duration

	// IDExpiration is how long an unused transactional id is kept. Default 7 days.
	IDExpiration time.Duration

	// AbortInterval is the time between scans for timed-out transactions. Default 10 s.
	AbortInterval time.Duration

	// ExpiryInterval is the time between scans for expired ids. Default 1 h.
	ExpiryInterval time.Duration

	// NextProducerID returns an unused producer id, or false if none is available yet. It is required and must not
	// block.
	NextProducerID func() (int64, bool)

	// Memory bounds the transactional ids of all shards that share it; nil: no bound. Only a new id needs more of it.
	Memory *timeline.Memory

	// ActiveMemory bounds the open transactions and their partitions; nil: no bound. It is separate from Memory, so
	// that existing producers keep working while new ids are rejected.
	ActiveMemory *timeline.Memory

	// Clocks corrects the time by which transactional ids expire. It may be nil.
	Clocks *clock.Majority
}

// defaults is read from the table of settings once, because withDefaults is called for every InitProducerId.
var defaults = Config{
	MaxTimeout:     config.Defaults().Duration(config.TransactionMaxTimeoutMs),
	IDExpiration:   config.Defaults().Duration(config.TransactionalIDExpirationMs),
	AbortInterval:  config.Defaults().Duration(config.TransactionAbortTimedOutTransactionCleanupIntervalMs),
	ExpiryInterval: config.Defaults().Duration(config.TransactionRemoveExpiredTransactionCleanupIntervalMs),
}

func (c Config) withDefaults() Config {
	orDuration := func(d *time.Duration, def time.Duration) {
		if *d <= 0 {
			*d = def
		}
	}
	orDuration(&c.MaxTimeout, defaults.MaxTimeout)
	orDuration(&c.IDExpiration, defaults.IDExpiration)
	orDuration(&c.AbortInterval, defaults.AbortInterval)
	orDuration(&c.ExpiryInterval, defaults.ExpiryInterval)
	return c
}

// retryPause is the delay before a failed completion record is written again.
const retryPause = 100 * time.Millisecond

// Effects is the output of one event.
type Effects = timeline.Effects[*Record]

// A Shard is the transaction coordinator of one __transaction_state partition. It is not safe for concurrent use. Only
// state replayed from the log survives a restart.
type Shard struct {
	config  Config
	level   int16 // finalized transaction.version
	ids     *timeline.Table[string, *entry]
	journal timeline.Journal

	// The fields below follow from the newest state of ids.
	held    timeline.Account // of Config.Memory
	active  timeline.Account // of Config.ActiveMemory
	open    map[string]bool  // ids that are not idle, so that the frequent scan for timeouts skips the others
	byState [len(stateNames)]int

	// The fields below are not replicated, and Revert does not change them.
	loaded  bool
	sending map[string]*sending // prepared transactions, by id
	outbox  []Marker
	// due lists the scheduled completion records.
	due         []completion
	nextAbort   time.Time
	nextExpiry  time.Time
	writes      map[timeline.WriteID][]completion // completions that are being written
	lastWrite   timeline.WriteID
	doneCommits uint64
	doneAborts  uint64
	timedOut    uint64
	growth      Growth
	// earlyCommits has the empty transactions whose producers were told to retry their commit.
	earlyCommits map[producerAtEpoch]bool
}

// completion schedules the final record of a transaction whose markers are all written.
type completion struct {
	at time.Time
	id string
	of *sending
}

// NewShard returns an empty shard, ready to replay its log.
func NewShard(config Config) *Shard {
	s := &Shard{config: config.withDefaults(), sending: map[string]*sending{}, writes: map[timeline.WriteID][]completion{}}
	s.held.Memory, s.active.Memory = config.Memory, config.ActiveMemory
	s.open = map[string]bool{}
	s.ids = timeline.NewTable(timeline.Watch[string, *entry]{Changed: s.changed, Settled: s.settled})
	return s
}

// SetLevel sets the finalized transaction.version. It may be called at any time.
func (s *Shard) SetLevel(level int16) { s.level = level }

// Replay applies the record at offset. It is called during a load, and immediately for each record in the shard's
// effects.
func (s *Shard) Replay(offset, _ int64, rec *Record) {
	s.journal.Advance(offset)
	if rec.Value == nil {
		s.ids.Remove(rec.ID)
	} else {
		s.ids.Set(rec.ID, s.newEntry(rec.Value))
	}
	s.journal.Note(offset, s.ids, nil)
}

// ReplayEndTxn only advances the offset, because __transaction_state has no transactional batches.
func (s *Shard) ReplayEndTxn(offset, _ int64, _ bool) { s.journal.Advance(offset) }

// Revert rolls back the uncommitted records at or above offset. The caller must then call Finish for the affected
// writes.
func (s *Shard) Revert(offset int64) {
	s.journal.Revert(offset)
}

// Committed makes the records below the high watermark hw visible to reads, and queues the markers of newly prepared
// transactions.
func (s *Shard) Committed(hw int64) { s.journal.Commit(hw) }

// EndOffset returns the last replayed offset plus one.
func (s *Shard) EndOffset() int64 { return s.journal.EndOffset() }

// settled starts or stops tracking markers when an id's record is committed.
func (s *Shard) settled(id string, e *entry, ok bool) {
	if !s.loaded {
		return
	}
	if ok && e.state.prepared() {
		s.decide(id, e.metadata())
	} else if out := s.sending[id]; out != nil {
		delete(s.sending, id)
	}
}

// Loaded finishes loading. It resends the markers of prepared transactions and starts the timeout and expiry timers.
func (s *Shard) Loaded(now time.Time) Effects {
	s.loaded = true
	s.nextAbort, s.nextExpiry = now.Add(s.config.AbortInterval), now.Add(s.config.ExpiryInterval)
	s.trim(now)
	for _, id := range s.committedOpenIDs() {
		if m, ok := s.committed(id); ok && m.State.prepared() {
			s.decide(id, m)
		}
	}
	return Effects{}
}

// Unload stops the shard. The next coordinator resends outstanding markers.
func (s *Shard) Unload() Effects {
	s.loaded, s.outbox, s.due = false, nil, nil
	clear(s.sending)
	clear(s.writes)
	return Effects{}
}

// Release returns the shard's share of the memory. The shard must not be used afterwards.
func (s *Shard) Release() {
	s.held.Release()
	s.active.Release()
}

// Finish reports the outcome of a write; err is nil if it was committed. After a failed append, Revert must be called
// first. Unknown write ids are ignored.
func (s *Shard) Finish(now time.Time, write timeline.WriteID, err error) Effects {
	written := s.writes[write]
	delete(s.writes, write)
	if err != nil {
		for _, c := range written {
			if s.sending[c.id] == c.of {
				s.due = append(s.due, completion{now.Add(retryPause), c.id, c.of})
			}
		}
	}
	return Effects{}
}

// NextDeadline returns when Tick should next be called, or false if the shard is not loaded.
func (s *Shard) NextDeadline() (at time.Time, ok bool) {
	if !s.loaded {
		return time.Time{}, false
	}
	at = s.nextAbort
	if s.nextExpiry.Before(at) {
		at = s.nextExpiry
	}
	for _, c := range s.due {
		if c.at.Before(at) {
			at = c.at
		}
	}
	return at, true
}

// Tick runs one kind of due work: completions, else timeout aborts, else id expiry. The caller applies the effects and
// calls it again while NextDeadline is due.
func (s *Shard) Tick(now time.Time) Effects {
	if fx := s.complete(now); fx.Records != nil {
		return fx
	}
	if !s.nextAbort.After(now) {
		s.nextAbort = now.Add(s.config.AbortInterval)
		if fx := s.abortOverdue(now); fx.Records != nil {
			return fx
		}
	}
	if !s.nextExpiry.After(now) {
		s.nextExpiry = now.Add(s.config.ExpiryInterval)
		s.trim(now)
		return s.expire(now)
	}
	return Effects{}
}

// abortOverdue aborts transactions that have exceeded their transaction.timeout.ms.
func (s *Shard) abortOverdue(now time.Time) Effects {
	fx := Effects{Splittable: true}
	for _, id := range slices.Sorted(maps.Keys(s.open)) {
		m, _ := s.newest(id)
		if m.State != Ongoing || s.busy(id) || m.unlimited() || m.Start+int64(m.TimeoutMs) >= now.UnixMilli() {
			continue
		}
		next, err := s.fence(now, m)
		if err != nil {
			continue // no producer id is available; retry at the next scan
		}
		if s.level >= Version2 {
			// No newer producer has the ID. The producer may therefore abort this transaction too, or ask for a new epoch, and
			// go on (KIP-890).
			next.fenced, next.lastProducerEpoch = false, m.ProducerEpoch
		}
		s.timedOut++
		fx.Append(s.record(id, next))
		fx.Notes = append(fx.Notes, events.Entry{
			Reason: events.TransactionTimedOut, Actor: "transaction coordinator",
			Info: events.TransactionInfo{TransactionalID: id, TimeoutMs: m.TimeoutMs},
		})
	}
	return fx
}

// expire removes ids that have been unused for IDExpiration.
func (s *Shard) expire(now time.Time) Effects {
	deadline := s.config.Clocks.Agree(now).Add(-s.config.IDExpiration).UnixMilli()
	fx, more := s.removeSome(s.idleIDs(func(_ string, e *entry) bool { return e.lastUpdate <= deadline }))
	if more {
		s.nextExpiry = now.Add(min(removalPause, s.config.ExpiryInterval))
	}
	return fx
}

// idleIDs returns the selected ids in order, except those with an open transaction or an uncommitted record.
func (s *Shard) idleIDs(selected func(id string, e *entry) bool) (ids []string) {
	for id, e := range s.ids.Newest() {
		if selected(id, e) && e.state.idle() && !s.busy(id) {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// Ids are removed in rounds. The tombstones of all ids that fit the memory limit would take several times that memory on
// their way to the log, and a node that died of it would try again after its restart.
const (
	removalBytes   = 1 << 20 // of the tombstones of one round
	tombstoneBytes = 32      // without the id
	removalPause   = time.Second
)

// removeSome returns the tombstones of as many of the ids as one round allows. more is set if that is not all of them.
func (s *Shard) removeSome(ids []string) (fx Effects, more bool) {
	fx.Splittable = true
	bytes := 0
	for _, id := range ids {
		if bytes >= removalBytes {
			return fx, true
		}
		bytes += tombstoneBytes + len(id)
		fx.Append(s.record(id, nil))
	}
	return fx, false
}

// unlimited reports whether the transaction has no timeout (KIP-939).
func (m *Metadata) unlimited() bool { return m.TimeoutMs == noTimeLimit }

const noTimeLimit = 1<<31 - 1

// record returns the record for a transition, in the version that the finalized level allows.
func (s *Shard) record(id string, m *Metadata) *Record {
	rec := &Record{ID: id, Value: m}
	if s.level >= Version1 {
		rec.Version = 1
	}
	return rec
}

// busy reports whether the id has an uncommitted record or a prepared transaction.
func (s *Shard) busy(id string) bool {
	e, ok := s.ids.Get(id)
	return s.ids.Unsettled(id) || (ok && e.state.prepared())
}

// committedOpenIDs returns the ids that are not idle as of the high watermark, in order.
func (s *Shard) committedOpenIDs() []string {
	var ids []string
	s.ids.CommittedKeys(func(id string) {
		if e, _ := s.ids.Committed(id); !e.state.idle() {
			ids = append(ids, id)
		}
	})
	slices.Sort(ids)
	return ids
}
