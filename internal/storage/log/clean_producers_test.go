package log

import (
	"testing"

	"github.com/stelelog/stele/internal/protocol/record"
)

func rollNow(t *testing.T, x *tester) {
	t.Helper()
	x.log.mu.Lock()
	defer x.log.mu.Unlock()
	succeed(t, x.log.roll(x.log.leo))
}

// A replica that copies a compacted log learns each producer's sequence from the batches that remain. If it is elected
// before it has copied a producer's uncommitted batches, the producer sends those again.
func TestACopyOfTheCommittedRecordsAcceptsTheRetryOfAnUncommittedBatch(t *testing.T) {
	t.Parallel()
	batchOfProducer := func(sequence int32, key string) record.Batch {
		return keyed(ts0, record.BuilderOptions{Producer: producerOptions(1, sequence)}, kv{key, "value"})
	}
	// Six are more than the producer state remembers.
	for _, uncommitted := range []int32{1, 6} {
		leader := newTester(t, compact(DefaultConfig())).open()
		leader.append(batchOfProducer(0, "kept"))
		leader.append(batchOfProducer(1, "superseded"))
		leader.append(keyed(ts0, record.BuilderOptions{}, kv{"superseded", "newer"}))
		rollNow(t, leader)
		for i := range uncommitted {
			_, err := leader.log.AppendAsLeader(batchOfProducer(2+i, "in flight"), 0, AppendOptions{})
			succeed(t, err)
		}
		leader.mustPass()

		successor := newTester(t, compact(DefaultConfig())).open()
		view := leader.viewUntilEnd(t)
		for _, b := range readAll(t, view) {
			if b.BaseOffset() < view.HighWatermark {
				successor.replicate(b.Clone())
			}
		}
		if _, err := successor.try(batchOfProducer(2, "in flight"), 1, AppendOptions{}); err != nil {
			t.Errorf("with %d uncommitted batches, expected the new leader to accept the retry of the first: %v", uncommitted, err)
		}

		// The header is not needed once the log is committed to its end.
		leader.append(keyed(ts0, record.BuilderOptions{}, kv{"another", "value"}))
		rollNow(t, leader)
		leader.mustPass()
		if second := leader.batches()[1]; second != "2-2 2:superseded=newer" {
			t.Errorf("expected the next pass to remove the empty batch at offset 1, but the second batch is %q", second)
		}
	}
}
