package quorum

import (
	"github.com/stelelog/stele/internal/base/invariant"
	"github.com/stelelog/stele/internal/control/controller"
)

// pendingRequests holds the requests that the controller has run, until their responses may be sent.
//
// Invariant: a request completes only when every entry that it has seen or written is committed. A read also needs a
// majority's confirmation of leadership that was requested after it ran, because the leader may have been deposed
// without knowing. A write needs none: its commit is that confirmation.
type pendingRequests struct {
	// writes and reads are both in index order.
	writes, reads []waiter
	readSeq       uint64 // sequence number of the last ReadIndex request
}

// waiter is a request and its result.
type waiter struct {
	index   uint64 // of the last entry that must be committed
	readSeq uint64 // ReadIndex request to wait for, or 0
	request *Request
	result  controller.Result
	err     error // of Request.Run, or the reason why its records were not proposed
}

// finish sends the response.
func (w waiter) finish() {
	if w.err != nil {
		w.request.Done(nil, w.err)
		return
	}
	w.request.Done(w.result.Reply, w.result.Err)
}

// addWrite queues a request whose records end with the entry w.index.
func (p *pendingRequests) addWrite(w waiter) { p.writes = appendInOrder(p.writes, w) }

// addRead queues a request without records. It waits for the next ReadIndex request, since a confirmation that is
// already under way may show only that this node was the leader before the request arrived.
func (p *pendingRequests) addRead(w waiter) {
	w.readSeq = p.readSeq + 1
	p.reads = appendInOrder(p.reads, w)
}

func appendInOrder(queue []waiter, w waiter) []waiter {
	if invariant.Enabled && len(queue) > 0 {
		last := queue[len(queue)-1].index
		invariant.Check(w.index >= last, "expected a request to wait for index %d or later, but got %d", last, w.index)
	}
	return append(queue, w)
}

// hasUnrequestedReads reports whether a read has arrived since the last ReadIndex request.
func (p *pendingRequests) hasUnrequestedReads() bool {
	return len(p.reads) > 0 && p.reads[len(p.reads)-1].readSeq > p.readSeq
}

// nextReadIndex returns the sequence number for a new ReadIndex request.
func (p *pendingRequests) nextReadIndex() uint64 {
	p.readSeq++
	return p.readSeq
}

// committed finishes the requests that waited only for entries up to index.
func (p *pendingRequests) committed(index uint64) {
	for len(p.writes) > 0 && p.writes[0].index <= index {
		p.writes[0].finish()
		p.writes = p.writes[1:]
	}
	p.finishReads(index)
}

// confirmed handles the confirmation of the ReadIndex request seq and all earlier ones. applied is the last applied
// index.
func (p *pendingRequests) confirmed(seq, applied uint64) {
	for i := range p.reads {
		if p.reads[i].readSeq <= seq {
			p.reads[i].readSeq = 0
		}
	}
	p.finishReads(applied)
}

// finishReads finishes the confirmed reads that have seen no entry after index.
func (p *pendingRequests) finishReads(index uint64) {
	for len(p.reads) > 0 && p.reads[0].index <= index && p.reads[0].readSeq == 0 {
		p.reads[0].finish()
		p.reads = p.reads[1:]
	}
}

// abandon fails all requests with ErrNotController. Their records may or may not commit.
func (p *pendingRequests) abandon() {
	all := append(p.writes, p.reads...)
	p.writes, p.reads = nil, nil
	for _, w := range all {
		w.request.Done(nil, ErrNotController)
	}
}
