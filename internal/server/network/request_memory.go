package network

import (
	"context"

	"github.com/stelelog/stele/internal/protocol/wire"
)

// A request is received and decoded under admission memory: the receiving budget, and the appending or decoding budget.
// It must not wait for anything under that memory, because other requests could then not be read. Before it can wait,
// it therefore moves to the handling budget:
//
//	API       moved by             frame and admission memory are released
//	Produce   HoldProduce          by the dispatcher, when the handler returns
//	Fetch     HoldFetch            by HoldFetch
//	others    decodeFrame          admission memory at once; the frame with the response
//
// QuorumPeer requests between controllers are the exception: they stay under admission memory until they are handled.
//
// Only the handlers of Produce and Fetch take part, with one call each, because only they can estimate their cost. The
// dispatcher releases whatever remains when the request ends, however the handler has returned.

// waitKind says how a request gives up its handling memory when other requests are queued for it.
type waitKind int

const (
	// longPoll can respond early, so its context is cancelled.
	longPoll waitKind = iota
	// awaitsResult cannot. On a broker listener it loses its connection, after a grace period.
	awaitsResult
)

// HoldProduce charges a Produce request to the handling budget until its response is encoded. cost is the memory in
// bytes of the request while it waits for replication, without its records. The handler calls it once, before it
// appends. It may use the records until it returns, but not in the callback of Later.
//
// Only a request with a transactional ID may block in its handler. The error is *TooCostlyError or the reason why the
// connection ended.
func (r *Request) HoldProduce(cost int64) error {
	r.replicationCost = cost
	if r.Produce.TransactionID == nil {
		return r.hold(cost, awaitsResult)
	}
	// The handler may wait for the transaction coordinator before it appends, so the records move to the handling
	// budget too.
	if err := r.hold(cost+int64(r.Size), awaitsResult); err != nil {
		return err
	}
	r.releaseAdmission()
	return nil
}

// releaseRecords frees the records of a Produce request whose handler has returned, so that the request does not keep
// them while it waits for replication.
func (r *Request) releaseRecords() {
	if r.Produce == nil { // the handler has called ReleaseRequest
		return
	}
	for i := range r.Produce.Topics {
		partitions := r.Produce.Topics[i].Partitions
		for k := range partitions {
			partitions[k].Records = nil // a slice of the frame, which it would keep alive
		}
	}
	r.releaseFrame()
	if r.Produce.TransactionID != nil {
		r.handling.Shrink(r.replicationCost)
	}
}

// HoldFetch charges cost bytes for a Fetch request to the handling budget until its response is encoded, and frees its
// frame. The handler calls it once, before it waits for records. If other requests need the memory, the request's
// Context is cancelled. The error is *TooCostlyError or the reason why the connection ended.
func (r *Request) HoldFetch(cost int64) error {
	if err := r.hold(cost, longPoll); err != nil {
		return err
	}
	r.releaseFrame()
	return nil
}

// hold charges n bytes to the handling budget.
func (r *Request) hold(n int64, kind waitKind) error {
	if r.held {
		// The first grant would never be released. The dispatcher recovers, and closes only this connection.
		panic("the request already holds handling memory")
	}
	r.held = true
	c := r.conn
	if r.FromBroker() {
		return nil // replication must never wait for memory
	}
	if c.allowanceUsed.Add(n) <= requestAllowance {
		r.allowance = n
		return nil
	}
	c.allowanceUsed.Add(-n)
	// The frame itself is limited by socket.request.max.bytes.
	if most := max(c.limits().RequestMemory, DefaultRequestMemory/2) + int64(r.Size); n > most {
		return &TooCostlyError{Key: r.Key, Size: r.Size, Cost: n, Max: most}
	}
	r.admitted.Shrink(n + int64(r.Size)) // it was admitted at its worst-case size
	r.handling = r.budgets.handling.Grant(c.owner, n)
	if err := r.take(r.handling, n); err != nil {
		return err
	}
	switch {
	case kind == longPoll:
		r.ctx, r.cancel = context.WithCancel(c.handling)
		r.handling.Preemptible(true, r.cancel)
	case r.Scope == wire.ScopeBroker:
		preempted, cancel := context.WithCancel(c.srv.running)
		r.preempted, r.cancel = preempted, cancel
		r.handling.Preemptible(false, func() {
			c.kill(errPreempted)
			cancel()
		})
	}
	return nil
}

// releaseAdmission returns the memory under which the request was received and decoded.
func (r *Request) releaseAdmission() {
	r.receiving.Release()
	r.admitted.Release()
	r.receiving, r.admitted = nil, nil
}

// releaseFrame frees the request's frame and returns its admission memory.
func (r *Request) releaseFrame() {
	defer r.releaseAdmission()
	if r.body == nil {
		return
	}
	r.conn.bodyReleased(r.Size)
	if r.hasPooledFrame() {
		r.body.Release()
	}
	r.body = nil
}

// hasPooledFrame reports whether the request's frame is reused. Byte slices decoded by kmsg point into the frame, and
// handlers may retain them (group member metadata, for example), so only Produce and Fetch frames are.
func (r *Request) hasPooledFrame() bool { return r.Key == wire.KeyProduce || r.Key == wire.KeyFetch }

// newFrame returns an empty buffer for n bytes of the request's frame.
func (r *Request) newFrame(n int) *wire.Buffer {
	if n == r.Size && !r.hasPooledFrame() {
		// The pool would never get this buffer back, and its smallest is ten times the size of a heartbeat.
		return &wire.Buffer{B: make([]byte, 0, n)}
	}
	return wire.NewBuffer(n)
}

// ReleaseRequest drops the request's frame and message, and returns all memory except that of the response. A handler
// that has no further use for the message may call it before a long wait. It is optional and idempotent.
func (r *Request) ReleaseRequest() {
	r.releaseFrame()
	r.Msg, r.Produce, r.Fetch = nil, nil, nil
	r.handling.Release()
	r.conn.allowanceUsed.Add(-r.allowance)
	r.handling, r.allowance = nil, 0
}
