package coordinator

import (
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/protocol/record"
)

// commitTogether queues the commits in order, so that the shard handles them in one turn, and returns their errors.
func commitTogether(t *testing.T, r *Runtime, requests ...*kmsg.OffsetCommitRequest) []error {
	gate, errs := make(chan struct{}), make([]error, len(requests))
	_ = r.shards[0].enqueue(t.Context(), func(*runner[*group.Shard, group.Record]) { <-gate })
	var running sync.WaitGroup
	for i, req := range requests {
		running.Go(func() {
			reply, _ := r.OffsetCommit(t.Context(), group.RequestContext{}, req)
			errs[i] = commitError(reply)
		})
		synctest.Wait()
	}
	close(gate)
	running.Wait()
	return errs
}

// Whatever the batch limit, no batch exceeds it and the records of one commit stay in one batch.
func TestBatchesKeepTheLimitAndCommitsWhole(t *testing.T) {
	double := commitOf("g", 0, 1, 0)
	double.Topics[0].Partitions = append(double.Topics[0].Partitions, commitOf("g", 1, 1, 0).Topics[0].Partitions...)
	accepted := 0
	for limit := record.HeaderSize; limit < 450; limit += 11 {
		withRuntime(t, func(t *testing.T, r *Runtime, p *memoryPartition) {
			p.limit = limit
			err := errors.Join(commitTogether(t, r, double, double, double)...)
			if err == nil {
				accepted++
			} else if accepted > 0 || !errors.Is(err, timeline.ErrUnknownServer) || p.count() > 0 {
				t.Errorf("limit %d: %v", limit, err)
			}
			for _, b := range p.batches {
				if len(b) > limit || b.Count()%2 != 0 {
					t.Errorf("limit %d: %d records in %d bytes", limit, b.Count(), len(b))
				}
			}
			if p.fail(errNotEnough); err == nil && slices.Contains(commitTogether(t, r, double, double, double), nil) {
				t.Errorf("limit %d: a commit succeeded although appends fail", limit)
			}
			expect(t, "true", r.shards[0].end == p.end)
		})
	}
	expect(t, "true", accepted > 10)
}

func TestRecordThatCannotBeEncodedFailsAlone(t *testing.T) {
	withRuntime(t, func(t *testing.T, r *Runtime, p *memoryPartition) {
		errs := commitTogether(t, r, commitOf("g", 0, 1, 0), commitOf(strings.Repeat("g", 40_000), 0, 1, 0))
		expect(t, "<nil> true 1", errs[0], errors.Is(errs[1], timeline.ErrUnknownServer), p.end)
	})
}

// A load skips record types of other coordinators, and applies commit and abort markers.
func TestLoadAppliesMarkersAndSkipsUnknownRecords(t *testing.T) {
	withRuntime(t, func(t *testing.T, r *Runtime, p *memoryPartition) {
		for i, commit := range []bool{true, false} {
			req := txnOffsetOf("g", int64(i+1))
			_, _ = r.TxnOffsetCommit(t.Context(), group.RequestContext{}, req, nil)
			_ = r.CompleteTransaction(t.Context(), 0, record.EndTxnMarker{ProducerID: req.ProducerID, Commit: commit},
				true)
		}
		unknown := record.NewBuilder(record.BuilderOptions{})
		_ = unknown.Append(1, []byte{0, 99}, []byte{0, 0}, nil)
		_ = p.Append(unknown.Bytes(), 0, p.end, AppendOptions{})
		r.Elected(0, 1, p)
		reply, _ := waitActive(t, r).OffsetFetch(t.Context(), fetchOf("g"), true)
		expect(t, "1 <nil>", reply.Topics[0].Partitions[0].Offset, reply.Topics[0].Partitions[0].Err)
	})
}

// Each write has its own deadline, and a later one is not failed with an earlier one.
func TestWritesTimeOutOneByOne(t *testing.T) {
	withRuntime(t, func(t *testing.T, r *Runtime, p *memoryPartition) {
		p.hold()
		go func() { _, _ = r.OffsetCommit(t.Context(), group.RequestContext{}, commitOf("g", 0, 1, 0)) }()
		<-time.After(2 * time.Second)
		start := time.Now()
		_, _ = r.OffsetCommit(t.Context(), group.RequestContext{}, commitOf("g", 0, 2, 0))
		expect(t, "5s 2", time.Since(start), r.Activity().FailedBatches)
	})
}

func TestRegularExpressionsResolveInTheBackground(t *testing.T) {
	withRuntime(t, func(t *testing.T, r *Runtime, _ *memoryPartition) {
		r.image.Store(imageOf(t, 1))
		req := consumerJoin("m")
		req.SubscribedTopicNames, req.SubscribedTopicRegex = nil, new("t.*")
		_, _ = r.ConsumerGroupHeartbeat(t.Context(), group.RequestContext{}, req)
		synctest.Wait()
		reply, err := r.ConsumerGroupHeartbeat(t.Context(), group.RequestContext{}, req)
		expect(t, "1 <nil>", len(reply.Assignment), err)
	})
}

// A shard that reloads within one leader epoch gives back the memory of its previous state.
func TestReloadReleasesMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory, p := &timeline.Memory{Max: 1 << 20}, newMemoryPartition()
		r := New(Options{Config: group.Config{Memory: memory}, Logger: slog.New(slog.DiscardHandler)})
		r.SetPartitions(1)
		r.Elected(0, 0, p)
		_, _ = waitActive(t, r).OffsetCommit(t.Context(), group.RequestContext{}, commitOf("g", 0, 1, 0))
		p.stranger(t, 1)
		_, _ = r.OffsetCommit(t.Context(), group.RequestContext{}, commitOf("g", 0, 2, 0))
		waitActive(t, r).Close()
		expect(t, "2 0", r.Activity().Loads, memory.Bytes())
	})
}
