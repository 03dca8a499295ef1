package txn

import (
	"fmt"
	"reflect"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// newBoundedRig returns a rig whose memory for ids, and for open transactions, has 100,000 bytes.
func newBoundedRig(t *testing.T) *rig {
	r := newRig(t, Version2)
	r.config.Memory, r.config.ActiveMemory = &timeline.Memory{Max: 100_000}, &timeline.Memory{Max: 100_000}
	r.load()
	return r
}

func (r *rig) initAs(owner fair.Owner, id string) *InitReply {
	client := Client{ID: "producer-" + id, Host: "/10.0.0.1", Owner: owner}
	return reply[*InitReply](r, func(to timeline.ReplyTo) Effects {
		return r.s.InitProducerID(r.now, to, InitRequest{id, 60_000, NoProducerID, NoEpoch, client, timeline.Connection{}})
	})
}

// fill creates ids until the owner is rejected.
func (r *rig) fill(owner fair.Owner) {
	for i := 0; r.initAs(owner, fmt.Sprint(owner, i)).Err != ErrTooManyIDs; i++ {
		if i > 10_000 {
			r.t.Fatalf("%s has created %d ids, want it to be rejected", owner, i)
		}
	}
}

func TestAnOwnerWithManyClientIDsIsRejectedAloneAlsoAfterAFailover(t *testing.T) {
	t.Parallel()
	r := newBoundedRig(t)
	r.fill("User:runaway")
	r.s.Release()
	if ids, active := r.config.Memory.Bytes(), r.config.ActiveMemory.Bytes(); ids != 0 || active != 0 {
		t.Errorf("%d and %d bytes are counted after Release, want none", ids, active)
	}
	r.load()
	if err := r.initAs("User:runaway", "one-more-id-of-the-runaway").Err; err != ErrTooManyIDs {
		t.Errorf("the next coordinator returns %v for a new id of the same owner, want ErrTooManyIDs", err)
	}
	if err := r.initAs("User:other", "other").Err; err != nil {
		t.Errorf("another owner got %v, want a new id", err)
	}
}

func TestExistingProducersWorkWhileTheMemoryForIDsIsFull(t *testing.T) {
	t.Parallel()
	r := newBoundedRig(t)
	r.initAs("User:a", "existing")
	r.fill("User:a")
	r.config.Memory.SetMax(1)
	r.want("init", outcome(r.initAs("User:a", "existing").Err, 4000, 1), "(4000,1)")
	for count, want := range map[int32]error{100: nil, 1000: ErrConcurrentTransactions} {
		req := AddRequest{ID: "existing", ProducerID: 4000, ProducerEpoch: 1}
		for i := range count {
			req.Partitions = append(req.Partitions, kafka.TopicPartition{Topic: "t", Partition: i})
		}
		got := reply[*AddReply](r, func(to timeline.ReplyTo) Effects { return r.s.AddPartitions(r.now, to, req) })
		if got.Err != want {
			t.Errorf("adding %d partitions: %v, want %v", count, got.Err, want)
		}
	}
	r.want("commit", r.end("existing", 4000, 1, Version2, true), "(4000,2)")
}

func TestAnEntryKeepsEveryStoredField(t *testing.T) {
	t.Parallel()
	s := NewShard(Config{})
	idle := Metadata{
		ProducerID: 7, PreviousProducerID: 7, NextProducerID: NoProducerID, ProducerEpoch: 3, NextProducerEpoch: NoEpoch,
		ClientVersion: Version2, TimeoutMs: 900, State: CompleteAbort, LastUpdate: 1 << 40, Start: 1<<40 - 5,
		fenced: true, lastProducerEpoch: 2, client: Client{Owner: "User:a"},
	}
	for name, c := range map[string]struct {
		change  func(*Metadata)
		compact bool
	}{
		"completed":            {func(*Metadata) {}, true},
		"without a start":      {func(m *Metadata) { m.Start = NoTime }, true},
		"no previous producer": {func(m *Metadata) { m.PreviousProducerID = NoProducerID }, true},
		"a previous producer":  {func(m *Metadata) { m.PreviousProducerID = 6 }, false},
		"a next producer":      {func(m *Metadata) { m.NextProducerID = 8 }, false},
		"a next epoch":         {func(m *Metadata) { m.NextProducerEpoch = 0 }, false},
		"a long transaction":   {func(m *Metadata) { m.Start = 0 }, false},
		"a clock that stepped": {func(m *Metadata) { m.Start = m.LastUpdate + 1 }, false},
		"an unknown version":   {func(m *Metadata) { m.ClientVersion = 300 }, false},
		"partitions":           {func(m *Metadata) { m.Partitions = []kafka.TopicPartition{tp("t0")} }, false},
	} {
		m := idle
		c.change(&m)
		e := s.newEntry(&m)
		if got := e.metadata(); !reflect.DeepEqual(*got, m) || (e.full == nil) != c.compact {
			t.Errorf("%s: got %+v, compact %t; want %+v, compact %t", name, *got, e.full == nil, m, c.compact)
		}
	}
}

// This test is not parallel, because it measures the heap.
func TestIdleIDsTakeNoMoreHeapThanIsCounted(t *testing.T) {
	heap := func() int64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	memory := &timeline.Memory{Max: 1 << 30}
	s := NewShard(Config{Memory: memory})
	before := heap()
	// A map takes the most for each entry just after it has grown.
	for offset := range int64(31_000) {
		m := &Metadata{NextProducerID: NoProducerID, NextProducerEpoch: NoEpoch, client: Client{Owner: "User:flink"}}
		s.Replay(offset, -1, &Record{ID: strings.Clone(fmt.Sprintf("%033d", offset)), Value: m})
		s.Committed(offset + 1)
	}
	if used, counted := heap()-before, memory.Bytes(); used > counted || used < counted*2/3 {
		t.Errorf("the ids take %d bytes of heap, want at most the %d that are counted, and not far less", used, counted)
	}
	runtime.KeepAlive(s)
}

func TestGrowthCountsOnlyIDsThatAreLeftBehindEveryHour(t *testing.T) {
	t.Parallel()
	r := newBoundedRig(t)
	for hour := range 5 {
		r.at(time.Duration(hour) * time.Hour)
		r.initAs("User:a", "long-lived")
		r.initAs("User:a", fmt.Sprint("id", hour))
	}
	r.fill("User:burst")
	r.at(5 * time.Hour)
	if got, want := r.s.Growth().PerHour(), IDBytes(3); got != want {
		t.Errorf("the growth is %d bytes per hour, want the %d of one id", got, want)
	}
	if got := r.config.ActiveMemory.Bytes(); got != 0 {
		t.Errorf("ids that have been idle for an hour keep %d bytes about their clients, want none", got)
	}
}

func TestPurgeRemovesOnlyTheIdleIDsOfItsOwner(t *testing.T) {
	t.Parallel()
	r := newBoundedRig(t)
	r.initAs("User:a", "open")
	r.add("open", 4000, 0, Version2, "t0")
	r.initAs("User:a", "idle")
	r.initAs("User:a", "taken-over")
	r.initAs("User:b", "taken-over")
	for _, selection := range []extension.PurgeSelection{{Match: "other-*"}, {IdleMs: 60_000}} {
		got := reply[*PurgeReply](r, func(to timeline.ReplyTo) Effects {
			return r.s.Purge(r.now, to, extension.Purge{Owner: "User:a", PurgeSelection: selection})
		})
		r.want(fmt.Sprint("removed by ", selection), fmt.Sprint(got.Removed), "0")
	}
	for _, dryRun := range []bool{true, false} {
		got := reply[*PurgeReply](r, func(to timeline.ReplyTo) Effects {
			return r.s.Purge(r.now, to, extension.Purge{Owner: "User:a", DryRun: dryRun})
		})
		r.want("reply", fmt.Sprint(got.Err, got.Removed, got.Open, got.More), "<nil> 1 1 false")
	}
	r.want("ids", fmt.Sprint(r.s.List(r.now, Filter{Duration: -1})), "[{open 4000 Ongoing} {taken-over 6000 Empty}]")
}

func TestManyLongIDsExpireInRoundsOfBoundedSize(t *testing.T) {
	t.Parallel()
	r := newRig(t, Version2)
	const ids, length = 100, 30_000
	for i := range ids {
		r.initAs("User:a", fmt.Sprint(i, strings.Repeat("n", length)))
	}
	left := func() int { return len(r.s.List(r.now, Filter{Duration: -1})) }
	expired := r.s.config.IDExpiration + r.s.config.ExpiryInterval
	r.at(expired)
	if removed := ids - left(); removed == 0 || removed > removalBytes/length+1 {
		t.Errorf("the first round removed %d ids, want about %d", removed, removalBytes/length)
	}
	r.at(expired + removalPause)
	r.at(expired + 2*removalPause)
	if left() != 0 {
		t.Errorf("%d ids are left after three rounds, want none", left())
	}
}

func TestASmallNodeGivesTransactionalIDsLessThanAQuarter(t *testing.T) {
	t.Parallel()
	for process, want := range map[int64]int64{256 << 20: 8 << 20, 512 << 20: 32 << 20, 896 << 20: 224 << 20, 1 << 30: 256 << 20} {
		if got, inverse := DefaultMemory(process), ProcessMemoryFor(want); got != want || inverse != process {
			t.Errorf("a process of %d bytes gets %d, and %d bytes need one of %d; want them to match", process, got, want, inverse)
		}
	}
}
