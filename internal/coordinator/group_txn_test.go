package coordinator

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/replica"
)

// fencingPartition rejects one producer, like a log that received its marker after verification began.
type fencingPartition struct {
	*memoryPartition
	fenced int64
}

func (fencingPartition) Guard(int64, int16, bool) (TxnGuard, error) { return nil, nil }

func (p fencingPartition) Append(b record.Batch, epoch int32, end int64, opts AppendOptions) error {
	if b.ProducerID() == p.fenced {
		return replica.ErrInvalidProducerEpoch
	}
	return p.memoryPartition.Append(b, epoch, end, opts)
}

// A fenced producer's error does not affect the next request in the queue.
func TestRejectedProducerDoesNotFailOtherRequests(t *testing.T) {
	inTxn := func(t *testing.T, r *Runtime, groupID string, producer int64) error {
		req := kmsg.NewPtrTxnOffsetCommitRequest()
		req.Version, req.TransactionalID, req.Group, req.ProducerID = 3, groupID, groupID, producer
		req.Topics = []kmsg.TxnOffsetCommitRequestTopic{
			{Topic: "t", Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{Offset: 5}}},
		}
		reply, err := r.TxnOffsetCommit(t.Context(), group.RequestContext{}, req, nil)
		if err != nil {
			return err
		}
		return commitError(reply)
	}
	for name, next := range map[string]func(*testing.T, *Runtime) error{
		"another producer": func(t *testing.T, r *Runtime) error { return inTxn(t, r, "other", 8) },
		"a stable fetch": func(t *testing.T, r *Runtime) error {
			reply, err := r.OffsetFetch(t.Context(), fetchOf("other"), true)
			if err != nil {
				return err
			}
			return reply.Err
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newMemoryPartition()
				r := newTestRuntime(p)
				defer r.Close()
				r.Elected(0, 1, fencingPartition{p, 7})
				synctest.Wait()
				gate, zombie, other := make(chan struct{}), make(chan error, 1), make(chan error, 1)
				r.shards[0].events <- func(*runner[*group.Shard, group.Record]) { <-gate }
				go func() { zombie <- inTxn(t, r, "g", 7) }()
				synctest.Wait()
				go func() { other <- next(t, r) }()
				synctest.Wait()
				close(gate)
				if err := <-zombie; !errors.Is(err, replica.ErrInvalidProducerEpoch) {
					t.Errorf("the fenced producer: %v", err)
				}
				if err := <-other; err != nil {
					t.Errorf("the request behind it: %v", err)
				}
			})
		})
	}
}
