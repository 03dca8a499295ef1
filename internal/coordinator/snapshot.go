package coordinator

import (
	"context"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Snapshot reads the state that a shard had at one high watermark, for a restore point. A hold is too short for reading
// it, so during the hold the caller only pins the offset. The shard then reads its state before it commits anything later.
type Snapshot struct {
	pin     func(*Snapshot)
	wake    chan<- struct{}
	stopped <-chan struct{}
	offset  int64
	state   chan *extension.CoordinatorState // buffered
}

// NewSnapshot returns a Snapshot of a partition's shard, or nil unless that is loaded in leaderEpoch.
func (h *host[S, R]) NewSnapshot(partition, leaderEpoch int32) *Snapshot {
	r, err := h.shardAt(partition)
	if err != nil || r.epoch != leaderEpoch || r.unavailable() != nil {
		return nil
	}
	return &Snapshot{
		pin: r.pinned.Store, wake: r.wake, stopped: r.done, state: make(chan *extension.CoordinatorState, 1),
	}
}

// Pin selects the state at highWatermark, which must not advance during the call. It neither blocks nor allocates, and
// may be called only once.
func (s *Snapshot) Pin(highWatermark int64) {
	s.offset = highWatermark
	s.pin(s)
}

// State waits for the pinned state. It returns nil if the shard was unloaded or reloaded meanwhile, or if ctx ends.
func (s *Snapshot) State(ctx context.Context) *extension.CoordinatorState {
	chans.Notify(s.wake)
	select {
	case state := <-s.state:
		return state
	case <-s.stopped:
	case <-ctx.Done():
	}
	return nil
}

// commitTo commits the shard's records below a high watermark, and serves a pinned Snapshot on the way. The caller has
// read highWatermark before this call. So if that is from after a hold, the Snapshot of the hold is seen here.
func (r *runner[S, R]) commitTo(highWatermark int64) {
	if pinned := r.pinned.Swap(nil); pinned != nil {
		pinned.state <- r.stateAt(pinned.offset)
	}
	r.committed = max(r.committed, min(highWatermark, r.end))
	r.shard.Committed(r.committed)
}

// stateAt commits the records below offset, and returns their state. It returns nil if the shard has passed offset.
func (r *runner[S, R]) stateAt(offset int64) *extension.CoordinatorState {
	if offset < r.committed || offset > r.end {
		return nil
	}
	r.committed = offset
	r.shard.Committed(offset)
	r.prepare()
	return new(r.shard.CommittedState())
}
