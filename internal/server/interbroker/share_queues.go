package interbroker

import (
	"context"
	"net"
	"slices"

	"github.com/stelelog/stele/internal/coordinator/share"
	"github.com/stelelog/stele/internal/protocol/rpc"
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

// shareBacklog is the rpc.Backlog of one route. A call joins the newest batch of its kind if that has room.
type shareBacklog struct {
	batches []*shareBatch             // oldest first
	open    map[shareKind]*shareBatch // the newest batch of each kind
}

// Add implements rpc.Backlog.
func (b *shareBacklog) Add(call *shareCall) {
	kind := shareKind{call.req.Key.Group, call.req.Op}
	size := 4 + len(call.req.Ranges) + len(call.req.Epochs)
	batch := b.open[kind]
	if batch == nil || batch.entries+size > maxShareEntries {
		batch = &shareBatch{kind: kind}
		b.open[kind] = batch
		b.batches = append(b.batches, batch)
	}
	batch.calls = append(batch.calls, call)
	batch.entries += size
}

// Take implements rpc.Backlog. It takes the oldest batch.
func (b *shareBacklog) Take() (calls []*shareCall, ok bool) {
	if len(b.batches) == 0 {
		return nil, false
	}
	batch := b.batches[0]
	b.batches[0] = nil
	b.batches = b.batches[1:]
	if b.open[batch.kind] == batch {
		delete(b.open, batch.kind) // a later call must not join a batch that is being sent
	}
	return batch.calls, true
}

// shareQueues combines waiting calls into requests. Each route has its own queue and senders, so a slow state partition
// delays no other. It is safe for concurrent use.
type shareQueues struct {
	batcher *rpc.Batcher[shareRoute, *shareCall, []*shareCall]
}

// newShareQueues returns empty queues. send must reply to each of its calls.
func newShareQueues(send func(shareRoute, []*shareCall)) *shareQueues {
	return &shareQueues{rpc.NewBatcher(rpc.BatcherOptions[shareRoute, *shareCall, []*shareCall]{
		MaxInFlight: shareSenders,
		NewBacklog: func() rpc.Backlog[*shareCall, []*shareCall] {
			return &shareBacklog{open: map[shareKind]*shareBatch{}}
		},
		Send: func(route shareRoute, calls []*shareCall) {
			awaited := slices.DeleteFunc(calls, func(c *shareCall) bool { return c.ctx.Err() != nil })
			if len(awaited) > 0 {
				send(route, awaited)
			}
		},
	})}
}

// close rejects further calls and waits for the senders.
func (s *shareQueues) close() { s.batcher.Close() }

// add queues a call. It gets a reply unless its context ends first.
func (s *shareQueues) add(route shareRoute, call *shareCall) {
	if call.ctx.Err() != nil {
		return
	}
	if !s.batcher.Add(route, call) {
		call.reply <- share.Reply{Err: net.ErrClosed}
	}
}
