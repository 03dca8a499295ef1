package replica

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
)

func TestOnlyAnOnlineFollowerOfThatLeaderHasAFetch(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1, 2, 1)
	p := n.partition("t")
	want := func(when string, leader int32, follows bool) {
		t.Helper()
		if q, ok := p.followQuery(leader); ok != follows || (ok && q.LastFetchedEpoch != partitionstate.NoEpoch) {
			t.Errorf("%s: the fetch %+v is due: %t, want %t and no last epoch", when, q, ok, follows)
		}
	}
	want("its leader", 2, true)
	want("another leader", 3, false)
	n.elect("t", 1)
	want("as leader", 1, false)
	n.elect("t", 2)
	p.stop(errOffline)
	want("stopped", 2, false)
}

func TestStoppedOrElectedReplicaIgnoresAResponse(t *testing.T) {
	t.Parallel()
	for name, leader := range map[string]int32{"stopped": 2, "elected": 1} {
		n := newNode(t)
		n.create("t", 1, leader, 3-leader)
		p := n.partition("t")
		if name == "stopped" {
			p.stop(errOffline)
		}
		failed, _ := p.applyFetched(FollowQuery{}, new(errorFor("t", errOffline)))
		appended, _ := p.appendFollowed(FollowQuery{}, new(recordsAt("t", 0, 0)))
		if failed != partitionstate.FollowIgnore || appended != partitionstate.FollowIgnore {
			t.Errorf("%s: the steps are %d and %d, want both responses to be ignored", name, failed, appended)
		}
	}
}

// apply makes the follower of t-0 apply a response to its next fetch.
func (n *node) apply(response Followed) (partitionstate.FollowStep, error) {
	p := n.partition("t")
	q, _ := p.followQuery(2)
	return p.applyFetched(q, &response)
}

func divergingAt(offset int64) Followed {
	return Followed{
		FollowResponse: partitionstate.FollowResponse{Diverging: true},
		DivergingEpoch: partitionstate.OffsetAndEpoch{Offset: offset},
	}
}

func TestConsumerThatWaitsOnAFollowerSeesEachChange(t *testing.T) {
	for name, c := range map[string]struct {
		response Followed
		want     string
	}{
		"committed records": {recordsAt("t", 10, 20), "[10-19 e0]"},
		"truncation":        {divergingAt(5), "OFFSET_OUT_OF_RANGE"},
		"removal":           {Followed{Removal: log.Removal{End: 50, ID: 1}}, "OFFSET_OUT_OF_RANGE"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := formerLeader(t)
				n.setISR("t", 2)
				consumer := n.startFetch(consume(10, -1, -1))
				_, err := n.apply(c.response)
				n.must(err)
				n.wantFetched(consumer, c.want)
			})
		})
	}
}

func TestFollowerAdoptsAnyHighWatermarkThatItsLeaderKnows(t *testing.T) {
	t.Parallel()
	for sent, want := range map[int64]int64{-1: 10, 0: 0, 7: 7} {
		n := formerLeader(t)
		step, err := n.apply(Followed{HighWatermark: sent})
		if got := n.partition("t").Positions().HighWatermark; got != want || step != partitionstate.FollowAppend {
			t.Errorf("an empty response with %d gives the high watermark %d, step %d and %v; want %d and no backoff",
				sent, got, step, err, want)
		}
	}
}

func TestTruncationIsLoggedAndCountedWithTheWholeBatchesThatItRemoves(t *testing.T) {
	t.Parallel()
	byEpoch := func(n *node, to int64) { _, _ = n.apply(divergingAt(to)) }
	byRange := func(n *node, to int64) {
		q, _ := n.partition("t").followQuery(2)
		_, _ = n.partition("t").applyRange(q, to, 0)
	}
	for _, c := range []struct {
		truncate       func(*node, int64)
		to, end, lines int64
	}{{byEpoch, 7, 5, 1}, {byEpoch, 5, 5, 1}, {byEpoch, 10, 10, 0}, {byRange, 7, 5, 1}} {
		n := formerLeader(t)
		c.truncate(n, c.to)
		n.wantOffsets(n.partition("t").log(), 0, c.end)
		n.wantLogged(int(c.lines), `msg="truncating`)
		if got := n.counters.Counts().TruncatedCommitted; got != 10-c.end {
			t.Errorf("a truncation to %d counts %d committed offsets, want %d", c.to, got, 10-c.end)
		}
	}
}

func TestTruncationIsAnnouncedBeforeItHappens(t *testing.T) {
	t.Parallel()
	var got []int64
	n := formerLeader(t, func(o *Options) {
		o.OnFollow = func(e FollowEvent) { got = append(got, e.Partition.Positions().End, e.Truncation.To) }
	})
	_, err := n.apply(divergingAt(5))
	if n.must(err); !slices.Equal(got, []int64{10, 5}) {
		t.Errorf("the log end offset and the target were %v, want [10 5]", got)
	}
}

func TestOnlyAMismatchOfTheLogsIsDescribedInAnAppendsError(t *testing.T) {
	t.Parallel()
	n := formerLeader(t)
	corrupt := recordsAt("t", 10, 0)
	corrupt.Records[len(corrupt.Records)-1] ^= 0xff
	if _, err := n.apply(corrupt); err == nil || strings.Contains(err.Error(), "the leader sent") {
		t.Errorf("a corrupt batch gives %v, want its own error", err)
	}
	const want = "the leader sent [5-14 epoch 0]; this log has log start 0, high watermark 10, end offset 10, " +
		"epochs {0:0}"
	if _, err := n.apply(recordsAt("t", 5, 0)); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("an overlapping batch gives %v, want an error with %q", err, want)
	}
	if got := describeSent(append(chain([2]int64{0, 3}), make([]byte, 80)...)); got != "[0-9 epoch 3]" {
		t.Errorf("a batch followed by noise is described as %s, want [0-9 epoch 3]", got)
	}
}

func TestLogRestartsForABatchOnlyIfItEndsInsideThatAndLosesNothing(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		records     []byte
		sourceStart int64
		start, end  int64 // 0 and 10 if the records are rejected
	}{
		"inside":                       {chain([2]int64{5, 0}), 10, 5, 15},
		"at the batch's last offset":   {chain([2]int64{1, 0}), 10, 1, 11},
		"with records that are live":   {chain([2]int64{5, 0}), 9, 0, 10},
		"after the batch":              {chain([2]int64{0, 0}), 10, 0, 10},
		"the second batch is overlaid": {chain([2]int64{10, 0}, [2]int64{15, 0}), 10, 0, 10},
	} {
		t.Run(name, func(t *testing.T) {
			n := formerLeader(t)
			l := n.partition("t").log()
			err := appendReplicated(l, (*log.Log).AppendAsFollower, c.records, 1, c.sourceStart)
			if _, rejected := errors.AsType[*log.UnexpectedOffsetError](err); rejected != (c.end == 10) {
				t.Errorf("the append returns %v, want a *log.UnexpectedOffsetError: %t", err, c.end == 10)
			}
			n.wantOffsets(l, c.start, c.end)
		})
	}
}

func TestFollowerDoesNotAppendAfterAFailedRestart(t *testing.T) {
	t.Parallel()
	n := formerLeader(t)
	l := n.partition("t").log()
	appends := 0
	closeAfter := func(l *log.Log, records []byte, epoch int32) (log.AppendInfo, error) {
		appends++
		defer l.Close()
		return l.AppendAsFollower(records, epoch)
	}
	if err := appendReplicated(l, closeAfter, chain([2]int64{5, 0}), 1, 10); err != log.ErrClosed || appends != 1 {
		t.Errorf("the result is %v after %d appends, want %q after 1", err, appends, log.ErrClosed)
	}
}

func TestCopyThatMissedARemovalContinuesOnlyFromItsSourcesStart(t *testing.T) {
	t.Parallel()
	response := &Followed{Removal: log.Removal{End: 50, ID: 1}}
	for name, c := range map[string]struct {
		before func(*node)
		want   error
	}{
		"in the ISR":  {func(*node) {}, errRebuildInSync},
		"out of sync": {func(n *node) { n.setISR("t", 2) }, nil},
		"closed":      {func(n *node) { n.setISR("t", 2); n.must(n.partition("t").log().Close()) }, log.ErrClosed},
	} {
		n := formerLeader(t)
		c.before(n)
		p := n.partition("t")
		if ok, err := p.prepareCopy(p.log(), response); ok || err != c.want {
			t.Errorf("%s: the records may be appended: %t, with %v; want false and %v", name, ok, err, c.want)
		}
	}
}

func TestOnlyAReplicaThatCannotBeElectedIsEmptiedByATruncationIntoItsCompactedSection(t *testing.T) {
	for name, c := range map[string]struct {
		isr, elr []int32
		to       int64
		emptied  int64
	}{
		"inside":         {to: 1, emptied: 1},
		"in the ISR":     {to: 1, isr: []int32{1}},
		"in the ELR":     {to: 1, elr: []int32{1}},
		"at its end":     {to: 2},
		"at its start":   {to: 0},
		"at the log end": {to: 3},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := newNode(t)
				n.withDirtyTopic()
				options := log.DefaultCleanerOptions()
				options.DedupeBufferBytes = 1 << 16
				_, err := log.NewCleaner(n.m.o.Dirs, options).CleanOne(t.Context())
				n.must(err)
				if c.isr == nil {
					change := metadata.NewPartitionChange(topicID("t"), 0)
					change.Leader, change.ISR, change.EligibleLeaderReplicas = metadata.NoLeader, []int32{}, c.elr
					n.replay(change)
				}
				p := n.partition("t")
				n.must(p.truncateDiverged(p.log(), c.to, "for the test"))
				n.wantLogged(int(c.emptied), "within the compacted section")
			})
		})
	}
}
