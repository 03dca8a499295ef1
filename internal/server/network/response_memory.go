package network

import (
	"runtime"

	"github.com/stelelog/stele/internal/server/network/budget"
)

// maxBuilders limits the responses of one describe or list API that are built for one owner at the same time.
const maxBuilders = 4

// boundResponse wraps the handler of a read-only API whose response can be much larger than its request.
//
// The response is charged to the sending budget while it is built (see Request.Reserve). If the memory is not
// available, the partial response is discarded and the handler runs again once it is, so a queued request holds no
// response. A response above RequestLimits.MaxResponse closes the connection.
func boundResponse(h Handler) Handler {
	handle := h.Handle
	// An element exists before it is charged, so the number of builders bounds the uncharged memory.
	builders := budget.NewSlots(min(2*runtime.GOMAXPROCS(0), maxBuilders))
	h.Handle = func(r *Request) Response {
		c := r.conn
		for {
			r.builder = builders.Grant(c.owner, 1)
			if err := r.builder.Take(r.Context(), 1, c.checkPeer); err != nil {
				r.LeaveBuilders()
				return CloseConnection(err)
			}
			r.StartClock()
			r.responseSize = 0
			resp := handle(r)
			if r.responseSize == 0 && resp.msg != nil {
				r.Reserve(resp.msg)
			}
			r.LeaveBuilders()
			if r.responseSize <= max(r.reserved, responseAllowance) {
				resp.size = r.responseSize
				return resp
			}
			if most := c.limits().MaxResponse; r.responseSize > most {
				return CloseConnection(&TooCostlyError{Key: r.Key, Size: r.Size, Cost: r.responseSize, Max: most})
			}
			if err := r.AwaitSending(r.responseClass()); err != nil {
				return CloseConnection(err)
			}
		}
	}
	return h
}

// LeaveBuilders lets another request of the API build its response. A handler calls it before a long wait.
func (r *Request) LeaveBuilders() {
	r.builder.Release()
	r.builder = nil
}

// WaitOutsideBuilders lets other requests of the API build their responses while wait runs. Unlike after LeaveBuilders, the
// request then queues for its turn again, so the handler may go on to build a large response.
func (r *Request) WaitOutsideBuilders(wait func()) {
	r.builder.Release()
	wait()
	_ = r.builder.Take(r.Context(), 1, r.conn.checkPeer) // fails only if the client has gone, and then no response is sent
	r.StartClock()
}

// Reserve charges the element of a response that part points to. If it returns false, the handler must return; its
// response is discarded. Handlers that describe each entry of the request call it for every element, since entries can
// repeat. The response of a handler that never calls it is charged as a whole.
func (r *Request) Reserve(part any) bool {
	r.responseSize += SizeOf(part)
	return r.responseSize <= max(r.reserved, responseAllowance) ||
		(r.responseSize <= r.conn.limits().MaxResponse && r.TrySending(r.responseClass()))
}

// responseClass returns the upper bound of the size class of the response being built.
func (r *Request) responseClass() int64 {
	switch {
	case r.responseSize <= budget.SmallClass:
		return budget.SmallClass
	case r.responseSize <= budget.MediumClass:
		return budget.MediumClass
	}
	return r.conn.limits().MaxResponse
}

// TrySending reserves n bytes in total for the response if that needs no waiting.
func (r *Request) TrySending(n int64) bool {
	if n <= max(r.reserved, responseAllowance) {
		return true
	}
	r.sending.Release()
	r.sending, r.reserved = r.budgets.sending.Grant(r.conn.owner, n), 0
	if !r.sending.Try(n) {
		r.sending = nil
		return false
	}
	r.reserved = n
	return true
}

// AwaitSending reserves n bytes in total for the response. It fails if the connection ends first.
func (r *Request) AwaitSending(n int64) error {
	if r.TrySending(n) {
		return nil
	}
	r.sending, r.reserved = r.budgets.sending.Grant(r.conn.owner, n), n
	return r.take(r.sending, n)
}

// ReuseOrAwaitSending is AwaitSending, except that a response that fits in the request's handling memory is sent under
// that. A preempted long poll would otherwise keep this memory while it queues behind slow readers.
func (r *Request) ReuseOrAwaitSending(n int64) error {
	if n <= responseAllowance || r.handling == nil || n > r.handling.Held() {
		return r.AwaitSending(n)
	}
	r.sending.Release()
	r.sending, r.handling = r.handling, nil
	return nil
}
