package broker

import (
	"context"
	"net"
	"slices"
	"sync"

	"github.com/stelelog/stele/internal/coordinator/share"
)

const (
	// shareSenders limits the requests in flight to one partition of __share_group_state.
	shareSenders = 4
	// maxShareEntries limits the partitions, ranges and epochs of one request, to stay within the receiver's memory.
	maxShareEntries = 10000
)

// A shareRoute is a partition of __share_group_state and its leader, or -1.
type shareRoute struct{ broker, partition int32 }

type shareCall struct {
	ctx   context.Context
	req   share.Request
	reply chan share.Reply // buffered
}

// shareKind is what the calls of one request have in common.
type shareKind struct {
	group string
	op    share.Op
}

// A shareBatch is the calls of one request.
type shareBatch struct {
	kind    shareKind
	calls   []*shareCall
	entries int
}

type shareQueue struct {
	batches []*shareBatch             // oldest first
	open    map[shareKind]*shareBatch // the newest batch of each kind
	senders int
}

// shareQueues combines waiting calls into requests. Each route has its own queue and senders, so a slow state partition
// delays no other. It is safe for concurrent use.
type shareQueues struct {
	send func(shareRoute, []*shareCall) // replies to each call

	mu      sync.Mutex
	routes  map[shareRoute]*shareQueue // present while it has a sender
	closed  bool
	senders sync.WaitGroup
}

func newShareQueues(send func(shareRoute, []*shareCall)) *shareQueues {
	return &shareQueues{send: send, routes: map[shareRoute]*shareQueue{}}
}

// close rejects further calls and waits for the senders.
func (s *shareQueues) close() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.senders.Wait()
}

// add queues a call. It gets a reply unless its context ends first.
func (s *shareQueues) add(route shareRoute, call *shareCall) {
	if call.ctx.Err() != nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		call.reply <- share.Reply{Err: net.ErrClosed}
		return
	}
	q := s.routes[route]
	if q == nil {
		q = &shareQueue{open: map[shareKind]*shareBatch{}}
		s.routes[route] = q
	}
	kind, size := shareKind{call.req.Key.Group, call.req.Op}, 4+len(call.req.Ranges)+len(call.req.Epochs)
	if b := q.open[kind]; b != nil && b.entries+size <= maxShareEntries {
		b.calls, b.entries = append(b.calls, call), b.entries+size
		return
	}
	q.open[kind] = &shareBatch{kind, []*shareCall{call}, size}
	if q.batches = append(q.batches, q.open[kind]); q.senders < shareSenders {
		q.senders++
		s.senders.Go(func() { s.drain(route, q) })
	}
}

func (s *shareQueues) drain(route shareRoute, q *shareQueue) {
	for b := s.take(route, q); b != nil; b = s.take(route, q) {
		if calls := slices.DeleteFunc(b.calls, func(c *shareCall) bool { return c.ctx.Err() != nil }); len(calls) > 0 {
			s.send(route, calls)
		}
	}
}

// take removes the oldest batch. If there is none, the sender must end.
func (s *shareQueues) take(route shareRoute, q *shareQueue) *shareBatch {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(q.batches) == 0 {
		if q.senders--; q.senders == 0 {
			delete(s.routes, route)
		}
		return nil
	}
	b := q.batches[0]
	if q.batches[0], q.batches = nil, q.batches[1:]; q.open[b.kind] == b {
		delete(q.open, b.kind)
	}
	return b
}
