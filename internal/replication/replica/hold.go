package replica

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
)

// Hold is a short time in which no leader of this broker advances its high watermark. Appends and replication go on,
// but nothing more is acknowledged with acks=all, shown to a consumer or applied by a coordinator. If the holds of all
// brokers overlap, their high watermarks describe one instant (P17).
type Hold struct {
	gate    *commitGate
	drained chan struct{} // signals that commitGate.advancing has fallen to 0
	ended   chan struct{}

	mu        sync.Mutex // a leaf lock
	postponed map[*Partition]bool
}

// Hold begins a hold, which ends with Release or by itself after limit. When it returns, either the high watermarks stand
// still or the hold has already ended. During another hold it returns a hold that has ended, so that the delays of two
// holds never add up.
func (m *Manager) Hold(limit time.Duration) *Hold {
	h := &Hold{
		gate: &m.commits, drained: make(chan struct{}, 1), ended: make(chan struct{}), postponed: map[*Partition]bool{},
	}
	if !m.commits.hold.CompareAndSwap(nil, h) {
		close(h.ended)
		return h
	}
	time.AfterFunc(limit, func() { h.Release() })
	// An append that has passed the gate could otherwise be acknowledged after the caller has read its partition's offsets.
	for m.commits.advancing.Load() > 0 {
		select {
		case <-h.drained:
		case <-h.ended:
			return h
		}
	}
	return h
}

// Release ends the hold. It reports whether the hold has lasted until now.
func (h *Hold) Release() (lasted bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if chans.IsClosed(h.ended) {
		return false
	}
	h.gate.hold.Store(nil)
	close(h.ended)
	for p := range h.postponed {
		// A partition on a stalled disk must not delay the others.
		go p.advance()
	}
	return true
}

// postpone arranges that the high watermark of p advances when the hold ends. It returns false if the hold has ended.
func (h *Hold) postpone(p *Partition) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if chans.IsClosed(h.ended) {
		return false
	}
	h.postponed[p] = true
	return true
}

// commitGate is passed by everything that advances a leader's high watermark. Without a hold it takes no lock.
type commitGate struct {
	hold      atomic.Pointer[Hold] // nil unless a hold is in progress
	advancing atomic.Int64         // the callers between enter and leave
}

// enter reports whether the caller may advance the high watermark of p, after which it calls leave. Otherwise the high
// watermark advances at the end of the hold.
func (g *commitGate) enter(p *Partition) bool {
	for {
		if h := g.hold.Load(); h != nil && h.postpone(p) {
			return false
		}
		g.advancing.Add(1)
		if g.hold.Load() == nil {
			return true
		}
		// A hold has begun since the first check, and may not have counted this caller.
		g.leave()
	}
}

func (g *commitGate) leave() {
	if g.advancing.Add(-1) > 0 {
		return
	}
	if h := g.hold.Load(); h != nil {
		chans.Notify(h.drained)
	}
}
