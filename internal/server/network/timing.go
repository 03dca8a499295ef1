package network

import (
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/telemetry/activity"
)

// timing divides the time of a request into phases. At any moment the request is in exactly one.
type timing struct {
	began   time.Time // when the connection started to read the request
	phase   activity.Phase
	entered time.Duration // when it entered that phase, since began
	spent   activity.Phases
	// shown is where the phase is published: in the place of the goroutine that has the request, or nowhere if nil.
	shown *pendingRequest
}

// Enter ends the request's current phase, and starts another. A handler starts in Handler.Phase, and needs to call
// Enter only if a part of its work belongs to another phase. Only the handler's goroutine may call it.
func (r *Request) Enter(phase activity.Phase) {
	r.enterAt(phase, time.Since(r.timing.began))
}

func (r *Request) enterAt(phase activity.Phase, elapsed time.Duration) {
	t := &r.timing
	t.spent[t.phase] += elapsed - t.entered
	t.phase, t.entered = phase, elapsed
	r.show(0)
}

// MayWait announces that the handler is about to wait for up to d, because the client has asked it to. It reports the
// actual time with DiscountWait.
func (r *Request) MayWait(d time.Duration) { r.show(max(d, 0)) }

// WaitsFor attributes a delay from now on to phase. Unlike Enter, it leaves the accounting to DiscountWait.
func (r *Request) WaitsFor(phase activity.Phase) {
	if shown := r.timing.shown; shown != nil {
		shown.set(r.Key, phase, time.Since(r.conn.srv.created))
	}
}

// show publishes the request's phase, which counts as a delay once grace has passed.
func (r *Request) show(grace time.Duration) {
	if t := &r.timing; t.shown != nil {
		t.shown.set(r.Key, t.phase, t.began.Sub(r.conn.srv.created)+t.entered+grace)
	}
}

// showIn moves the publication of the request's phase to another place, or ends it if place is nil.
func (r *Request) showIn(place *pendingRequest) {
	if t := &r.timing; t.shown != nil {
		t.shown.clear()
	}
	r.timing.shown = place
	r.show(0)
}

// pendingRequest tells Server.Observe what one of a connection's goroutines is waiting for. Its three values share one
// word, so that publishing them takes a single store and no lock.
type pendingRequest struct{ word atomic.Uint64 }

// set publishes a request. since is measured from the creation of the server.
func (p *pendingRequest) set(key int16, phase activity.Phase, since time.Duration) {
	const present = 1 << 7
	p.word.Store(uint64(since.Milliseconds())<<24 | uint64(uint16(key))<<8 | present | uint64(phase))
}

func (p *pendingRequest) clear() { p.word.Store(0) }

func (p *pendingRequest) get() (key int16, phase activity.Phase, since time.Duration, present bool) {
	word := p.word.Load()
	return int16(word >> 8), activity.Phase(word & 0x7f), time.Duration(word>>24) * time.Millisecond, word != 0
}
