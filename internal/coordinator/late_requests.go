package coordinator

import (
	"context"
	"fmt"
	"hash/maphash"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/coordinator/timeline"
)

// A client that gets no response closes its connection, and sends the request again on a new connection. Its kernel may
// still deliver the first copy, long after the client has gone on (KAFKA-17754):
//
//	connection 7   EndTxn(commit) . . . . . . . . . . . . . . . . . arrives, and would commit half of transaction 2
//	connection 9       EndTxn(commit)   AddPartitionsToTxn   Produce
//
// So once a sender has used connection 9, its requests on connection 7 are rejected.

// ErrLateRequest means that a request has arrived on an older connection than its sender uses now. The caller must close
// that connection.
var ErrLateRequest = fmt.Errorf("the client has already used a newer connection: %w", timeline.ErrNotCoordinator)

// sender identifies the client whose requests must keep their order. The fields that do not apply are zero.
type sender struct {
	id            string // of the group, or the transactional ID
	member        string // the member ID or the instance ID
	producerID    int64
	producerEpoch int16
}

// arrival says who has sent a request on which connection.
type arrival struct {
	sender sender
	// connection is zero for a request that needs no check.
	connection timeline.Connection
	// changesTransaction is set if the request would do harm in a later transaction that began at another coordinator.
	changesTransaction bool
	// parked is as in callAndPark.
	parked func()
}

// sendersPerGeneration bounds the memory of newestConnections to about 5 MB. A late request is recognized unless that many
// other senders have been active in the meantime.
const sendersPerGeneration = 100_000

// newestConnections has the newest connection of the recent senders. The zero value is ready, and safe for concurrent use.
type newestConnections struct {
	mu sync.Mutex
	// The keys are hashes, because a client chooses the length of its IDs.
	current, previous map[uint64]uint64
}

var senderSeed = maphash.MakeSeed()

// admit reports whether a request is not on an older connection than an earlier request of its sender.
func (n *newestConnections) admit(a arrival) bool {
	key := maphash.Comparable(senderSeed, a.sender)
	n.mu.Lock()
	defer n.mu.Unlock()
	if a.connection.ID < max(n.current[key], n.previous[key]) {
		return false
	}
	if n.current == nil || len(n.current) >= sendersPerGeneration {
		n.current, n.previous = map[uint64]uint64{}, n.current
	}
	n.current[key] = a.connection.ID
	return true
}

// lateReply is what a shard's goroutine replies in place of the shard.
type lateReply struct{}

func (r lateReply) Failed(error) timeline.Response { return r }

// callInOrder is like call, but fails with ErrLateRequest if the sender has already used a newer connection. The check runs
// on the shard's goroutine, so that no request of the newer connection can come between the check and the request.
func callInOrder[T timeline.Response, S machine[R], R any](
	ctx context.Context, h *host[S, R], from arrival, request func(s S, now time.Time, to timeline.ReplyTo) timeline.Effects[R],
) (none T, err error) {
	one, err := h.shardOf(from.sender.id)
	if err != nil {
		return none, err
	}
	// The sender may have given up this connection, and have gone on at another broker that was the coordinator meanwhile.
	mayHaveMissedRequests := one.epoch > 0 && from.connection.ID <= one.lastConnectionBefore
	// Normally, a client has sent a request here only if this broker has been the coordinator before. A torn transaction is so
	// harmful that its requests do not rely on that.
	isSuspect := mayHaveMissedRequests && (one.hasReturned || from.changesTransaction)
	// A client that does not retry would fail after every move of its coordinator, so a mere suspicion does not reject it.
	mustReconnect := isSuspect && !from.connection.MayNotRetry
	return callShard[T](ctx, h, one, from.parked, func(s S, now time.Time, to timeline.ReplyTo) (fx timeline.Effects[R]) {
		isLate := from.connection.ID != 0 && (mustReconnect || !h.connections.admit(from))
		if isLate {
			fx.Reply(to, lateReply{})
			return fx
		}
		return request(s, now, to)
	})
}
