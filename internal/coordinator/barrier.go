package coordinator

import (
	"context"
	"errors"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/coordinator/txn"
)

// Broker is the broker that a coordinator runs on. Its methods are safe for concurrent use.
type Broker interface {
	// IsIsolated reports whether the broker has lost the cluster. The coordinator then rejects all requests.
	IsIsolated() bool
	// ConfirmLeadership reports for each claim whether the broker still had that leadership after the call began.
	ConfirmLeadership(ctx context.Context, claims []kafka.Leadership) []bool
	// LatestConnection returns the ID of the connection that was accepted last. Later ones have higher IDs.
	LatestConnection() uint64
}

// onlyBroker is the default Broker, which nobody can replace.
type onlyBroker struct{}

func (onlyBroker) IsIsolated() bool         { return false }
func (onlyBroker) LatestConnection() uint64 { return 0 }

func (onlyBroker) ConfirmLeadership(_ context.Context, claims []kafka.Leadership) []bool {
	return slices.Repeat([]bool{true}, len(claims))
}

// Confirm returns for each group or transactional ID nil if this broker was still its coordinator after the call began, and
// otherwise a retriable error. A read that follows is then not outdated. All IDs share one round trip to other brokers.
func (h *host[S, R]) Confirm(ctx context.Context, ids []string) []error {
	errs := make([]error, len(ids))
	var claims []kafka.Leadership
	var claimedFor []int
	for i, id := range ids {
		var one *runner[S, R]
		if one, errs[i] = h.shardOf(id); errs[i] == nil {
			claims, claimedFor = append(claims, one.leadership()), append(claimedFor, i)
		}
	}
	for i, confirmed := range h.broker.ConfirmLeadership(ctx, claims) {
		if !confirmed {
			errs[claimedFor[i]] = timeline.ErrNotCoordinator
		}
	}
	return errs
}

func (r *runner[S, R]) leadership() kafka.Leadership {
	return kafka.Leadership{Topic: r.topic, Partition: r.id, LeaderEpoch: r.epoch}
}

// confirmRejection returns timeline.ErrNotCoordinator in place of a rejection that the next coordinator might not send.
//
// A coordinator that was paused or cut off has missed the latest generations and producer epochs. It would fence the
// rightful member or producer. A success needs no such proof, because it waits until its records are replicated.
func (h *host[S, R]) confirmRejection(ctx context.Context, one *runner[S, R], response timeline.Response) error {
	rejecting, canReject := response.(timeline.Rejecting)
	if !canReject || !stopsClient(rejecting.Rejection()) {
		return nil
	}
	if confirmed := h.broker.ConfirmLeadership(ctx, []kafka.Leadership{one.leadership()}); !confirmed[0] {
		return timeline.ErrNotCoordinator
	}
	return nil
}

func stopsClient(err error) bool {
	// The client would retry here, although its transaction may have begun at the next coordinator.
	if errors.Is(err, txn.ErrEarlyCommit) {
		return true
	}
	isRetried := errors.Is(err, timeline.ErrNotCoordinator) || errors.Is(err, timeline.ErrCoordinatorNotAvailable) ||
		errors.Is(err, txn.ErrConcurrentTransactions) || errors.Is(err, txn.ErrNoProducerID)
	return err != nil && !isRetried
}
