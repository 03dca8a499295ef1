package tier

import (
	"context"

	"github.com/stelelog/stele/internal/storage/history"
)

// The leader of a mirrored partition can truncate its own log, to follow the history of its source. The remote log must
// then lose the same records, as after an unclean election. Role.Rewinds changes, which ends the claim, and the next claim
// lets the local log win. See docs/design/mirroring.md.

// StoredRewinds returns the Role.Rewinds with which this replica last made the remote log agree with its own.
func (p *Partition) StoredRewinds() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.storedRewinds
}

// rewound reports whether the remote log may have records that this leader has removed on purpose.
func (w *worker) rewound() bool { return w.role.Rewinds != w.StoredRewinds() }

// endRewind is called once the manifest agrees with the log, or it is up to another leader to make it so.
func (w *worker) endRewind() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.storedRewinds = w.role.Rewinds
}

// StateBelow returns the state with which this replica's log can continue after its remote records below offset, or after as
// many of them as end with an object. It returns nil if there is none, as when the objects there are damaged.
func (p *Partition) StateBelow(ctx context.Context, offset int64) (*State, error) {
	state, err := p.stateBelow(ctx, offset)
	if damaged(err) {
		return nil, nil
	}
	if state == nil || err != nil {
		return nil, err
	}
	_, _, v := p.replica.State()
	defer v.Release()
	r := &state.Remote
	// The manifest may be from before an unclean election, and may still list records that the log has deleted.
	sameHistory := r.Compare(v.Epochs, r.End).Relation == history.Same
	r.Start = max(r.Start, v.LogStartOffset)
	if !sameHistory || r.Start >= r.End {
		return nil, nil
	}
	r.Epochs = r.Epochs.TruncateFromStart(r.Start)
	return state, nil
}

// stateBelow is StateBelow by the manifest alone.
func (p *Partition) stateBelow(ctx context.Context, offset int64) (*State, error) {
	m, _, err := p.m.readManifest(ctx, p.id)
	if err != nil || offset <= m.LogStart {
		return nil, err
	}
	end := m.End()
	if offset < end {
		e, err := m.find(offset, func(page Entry) ([]Entry, error) { return p.m.bucket.Page(ctx, p.id, page) })
		if err != nil {
			return nil, err
		}
		end = e.Start
	}
	if end <= m.LogStart {
		return nil, nil
	}
	state, err := p.m.bucket.stateFrom(ctx, p.id, m, end)
	if err != nil || state.Remote.End > end {
		return nil, err // the object before was cut, so no producer state is stored for its end
	}
	return state, nil
}
