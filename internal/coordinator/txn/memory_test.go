package txn

import (
	"strconv"
	"testing"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/timeline"
)

func TestTransactionalIDsAndTheirPartitionsAreBounded(t *testing.T) {
	t.Parallel()
	memory := &timeline.Memory{Max: 100_000}
	r := newRig(t, Version2)
	r.config.Memory = memory
	r.load()
	apply := func(fx Effects) timeline.Response {
		for _, rec := range fx.Records {
			r.s.Replay(r.s.EndOffset(), -1, rec)
		}
		r.s.Committed(r.s.EndOffset())
		return fx.Replies[0].Response
	}
	initID := func(id, client string) *InitReply {
		return apply(r.s.InitProducerID(r.now, 1, InitRequest{id, 1000, -1, -1, Client{ID: client}})).(*InitReply)
	}
	for i := range 1000 {
		initID(strconv.Itoa(i), "runaway")
	}
	if err := initID("more", "runaway").Err; err != ErrTooManyIDs || memory.Bytes() > memory.Max {
		t.Errorf("a new id at %d bytes: %v", memory.Bytes(), err)
	}
	known, other := initID("0", "runaway"), initID("other", "other")
	if known.Err != nil || other.Err != nil {
		t.Fatalf("a known id: %v; another client: %v", known.Err, other.Err)
	}
	for count, want := range map[int32]error{1: nil, 1000: ErrConcurrentTransactions} {
		req := AddRequest{ID: "other", ProducerID: other.ProducerID}
		for i := range count {
			req.Partitions = append(req.Partitions, kafka.TopicPartition{Topic: "t", Partition: i})
		}
		if err := apply(r.s.AddPartitions(r.now, 1, req)).(*AddReply).Err; err != want {
			t.Errorf("adding %d partitions: %v, want %v", count, err, want)
		}
	}
	if r.s.Release(); memory.Bytes() != 0 {
		t.Errorf("%d bytes after Release", memory.Bytes())
	}
}
