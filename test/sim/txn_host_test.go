package sim

import (
	"time"

	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/log"
)

// A machine is *group.Shard or *txn.Shard.
type machine[R any] interface {
	Replay(offset, producerID int64, rec R)
	ReplayEndTxn(offset, producerID int64, commit bool)
	Revert(offset int64)
	Committed(hw int64)
	Loaded(now time.Time) timeline.Effects[R]
	Finish(now time.Time, id timeline.WriteID, err error) timeline.Effects[R]
	NextDeadline() (time.Time, bool)
	Tick(now time.Time) timeline.Effects[R]
}

// A host drives one shard on its partition by the rules of internal/coordinator, but on the event loop.
type host[S machine[R], R any] struct {
	*partition
	make   func() S
	encode func(R) (key, value []byte, err error)
	decode func(key, value []byte) R

	shard   S
	active  bool
	handles map[timeline.ReplyTo]func(timeline.Response)
	last    timeline.ReplyTo
	batch   *openBatch
}

// An openBatch is replayed, and not yet appended.
type openBatch struct {
	builder  *record.Builder
	guard    log.TxnGuard
	end      int64
	outcomes []func(error)
}

func (h *host[S, R]) attach() {
	h.elected = h.load
	h.deposed = func() { h.active, h.batch = false, nil }
	h.advanced = func() {
		if h.active {
			h.shard.Committed(h.hw)
		}
	}
}

func (h *host[S, R]) load() {
	h.shard, h.active, h.handles = h.make(), true, map[timeline.ReplyTo]func(timeline.Response){}
	for offset := int64(0); offset < h.end(); {
		batches, _ := h.fetch(offset, 1<<20, false)
		for _, b := range batches {
			h.shard.Committed(b.NextOffset())
			for _, e := range entriesOf(b) {
				if e.marker {
					h.shard.ReplayEndTxn(offset, e.producerID, e.commit)
				} else {
					h.shard.Replay(offset, e.producerID, h.decode(e.key, e.value))
				}
				offset++
			}
		}
	}
	h.shard.Committed(h.hw)
	h.apply(h.shard.Loaded(h.w.now))
}

// submit passes a request to the shard. There is no response without a coordinator.
func (h *host[S, R]) submit(respond func(timeline.Response), request func(s S, to timeline.ReplyTo) timeline.Effects[R]) {
	if h.active {
		h.last++
		h.handles[h.last] = respond
		h.apply(request(h.shard, h.last))
	}
}

func (h *host[S, R]) respond(to timeline.ReplyTo, response timeline.Response) {
	respond := h.handles[to]
	if respond == nil {
		h.w.fail("request %d is answered twice: %+v", to, response)
		return
	}
	delete(h.handles, to)
	respond(response)
}

// later calls do after d, unless the coordinator has changed.
func (h *host[S, R]) later(d time.Duration, do func()) {
	reigns := h.term()
	h.w.after(d, func() {
		if reigns() {
			do()
		}
	})
}

// term returns a function that reports whether the current coordinator is still active.
func (h *host[S, R]) term() func() bool {
	epoch := h.epoch
	return func() bool { return h.active && h.epoch == epoch }
}

// apply executes effects. The open batch must be flushed before transactional ones.
func (h *host[S, R]) apply(fx timeline.Effects[R]) {
	producerID, opts := int64(-1), record.BuilderOptions{}
	if fx.HasProducer {
		producerID = fx.ProducerID
		opts = record.BuilderOptions{
			Transactional: true,
			Producer: &record.Producer{
				ID: fx.ProducerID, Epoch: fx.ProducerEpoch, BaseSequence: record.NoSequence,
			},
		}
		defer h.flush()
	}
	for _, rec := range fx.Records {
		if h.batch == nil {
			h.batch = &openBatch{builder: record.NewBuilder(opts), end: h.end()}
			h.batch.guard, _ = fx.Guard.(log.TxnGuard)
			h.later(h.w.between(0, 10*time.Millisecond), h.flush)
		}
		key, value, err := h.encode(rec)
		if err == nil {
			err = h.batch.builder.Append(h.w.now.UnixMilli(), key, value, nil)
		}
		if err != nil {
			panic(err)
		}
		h.shard.Replay(h.batch.end, producerID, rec)
		h.batch.end++
	}
	for _, r := range fx.Replies {
		if !r.AfterCommit {
			h.respond(r.To, r.Response)
			continue
		}
		h.onOutcome(func(err error) {
			if err != nil {
				r.Response = r.Response.Failed(err)
			}
			h.respond(r.To, r.Response)
		})
	}
	if fx.Write != 0 {
		h.onOutcome(func(err error) { h.apply(h.shard.Finish(h.w.now, fx.Write, err)) })
	}
}

// onOutcome calls back once, when all writes so far have committed or failed.
func (h *host[S, R]) onOutcome(tell func(error)) {
	switch {
	case h.batch != nil:
		h.batch.outcomes = append(h.batch.outcomes, tell)
	case h.hw == h.end():
		tell(nil)
	default:
		tell = once(tell)
		h.await(h.end(), func() { tell(nil) })
		h.later(requestTimeout/2, func() { tell(errRetry) })
	}
}

// flush appends until no batch is open: the failure of one may lead to another.
func (h *host[S, R]) flush() {
	for b := h.batch; b != nil; b = h.batch {
		h.batch = nil
		_, err := h.append(b.builder.Bytes(), log.AppendOptions{Origin: log.OriginCoordinator, Guard: b.guard})
		if err != nil {
			h.shard.Revert(h.end())
		}
		for _, tell := range b.outcomes {
			if err != nil {
				tell(err)
			} else {
				h.onOutcome(tell)
			}
		}
	}
}

// tick fires expired timers.
func (h *host[S, R]) tick() {
	for h.active {
		if at, ok := h.shard.NextDeadline(); !ok || at.After(h.w.now) {
			return
		}
		h.apply(h.shard.Tick(h.w.now))
	}
}

func once[T any](f func(T)) func(T) {
	done := false
	return func(v T) {
		if !done {
			done = true
			f(v)
		}
	}
}
