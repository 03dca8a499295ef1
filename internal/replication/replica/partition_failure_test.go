package replica

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/log"
)

func TestStoppedPartitionFailsEveryCallWithItsError(t *testing.T) {
	t.Parallel()
	n := fixtureF1(t)
	p := n.partition("t")
	p.stop(errOffline)
	errorOf := func(_ any, err error) error { return err }
	_, _, appendErr := p.AppendCoordinator(recent(1), -1, -1, CoordinatorAppend{})
	q := FollowQuery{Topic: "t", FollowPosition: partitionstate.FollowPosition{CurrentLeaderEpoch: -1}}
	for call, err := range map[string]error{
		"AppendCoordinator":    appendErr,
		"ScanLog":              errorOf(p.ScanLog(nil)),
		"ReadLog":              errorOf(p.ReadLog(0, nil)),
		"ProducerStates":       errorOf(p.ProducerStates()),
		"ListOffset":           errorOf(p.ListOffset(t.Context(), partitionstate.OffsetQuery{CurrentLeaderEpoch: -1})),
		"OffsetForLeaderEpoch": errorOf(p.epochEnd(&EpochQuery{CurrentLeaderEpoch: -1})),
		"Local().Offset":       errorOf(n.m.Local().Offset(t.Context(), q, partitionstate.LatestTimestamp)),
		"Local().EndOffset":    errorOf(n.m.Local().EndOffset(t.Context(), q, 0)),
		"promote":              errorOf((&move{m: n.m, p: p}).promote(p.log())),
	} {
		if err != errOffline {
			t.Errorf("%s returns %v, want %q", call, err, errOffline)
		}
	}
	p.shrinkISR(time.Now())
	n.wantOffsets(p.log(), 0, 20)
}

func TestStoppedLeaderProposesNoShrink(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1, 1, 2)
	p := n.partition("t")
	p.stop(errOffline)
	p.shrinkISR(time.Now().Add(time.Hour))
	if len(n.altered) > 0 {
		t.Errorf("the leader proposes %+v, want nothing", (<-n.altered).change)
	}
}

func TestLogThatFailsByItselfStopsOnlyItsPartitionAndIsReportedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var reports directoryReports
		n, fault := newNodeWithFaults(t, nil, reports.collect)
		n.createIn(dataDir, "t", 1)
		n.createIn(dataDir, "other", 1)
		p := n.partition("t")
		consumer := n.startFetch(consume(0, -1, -1))
		fault.Add(vfs.Rule{Kind: vfs.OpCreate, Name: leaderepoch.CheckpointName, Panic: true})
		err := n.produce("t", recent(1)).Err
		if _, corrupt := errors.AsType[*log.CorruptError](err); !corrupt || p.Err() != err {
			t.Fatalf("the append fails with %v and the partition with %v, want one *log.CorruptError", err, p.Err())
		}
		n.wantFetched(consumer, err.Error())
		_ = p.failedIO(err)
		reports.want(t, "lost")
		n.mustProduce("other", 1)
	})
}

func TestErrorOfAClosedLogIsReplacedByThatOfItsPartition(t *testing.T) {
	t.Parallel()
	p := fixtureF1(t).partition("t")
	want := func(err, want error) {
		t.Helper()
		if got := p.failedIO(err); got != want {
			t.Errorf("%q is returned as %v, want %q", err, got, want)
		}
	}
	want(log.ErrClosed, log.ErrClosed)
	p.stop(errOffline)
	want(log.ErrClosed, errOffline)
	want(log.ErrCleaning, log.ErrCleaning)
}

// The log reports a failed directory too, but in the background. A request must not find the partition online after an
// earlier one has failed.
func TestFailureOfADirectoryTakesEffectBeforeItIsReturned(t *testing.T) {
	failure := &log.StorageError{Dir: "/data", Err: syscall.EIO, Offline: true}
	for name, report := range map[string]func(*Partition){
		"request": func(p *Partition) { _ = p.failedIO(failure) },
		"flush":   func(p *Partition) { p.flushed(failure) },
		"move":    func(p *Partition) { _, _ = (&move{m: p.m}).failure(failure) },
	} {
		synctest.Test(t, func(t *testing.T) {
			p := fixtureF1(t).partition("t")
			report(p)
			if err := p.Err(); err != error(failure) {
				t.Errorf("%s: the partition has the error %v, want %q", name, err, failure)
			}
		})
	}
}

func TestReplicaWhoseLogHasALaterEpochDoesNotLead(t *testing.T) {
	t.Parallel()
	var reports directoryReports
	n := newNode(t, reports.collect)
	n.createIn(dataDir, "t", 2, 1)
	p := n.partition("t")
	_, err := p.log().AppendAsFollower(chain([2]int64{0, 7}), 7)
	n.must(err)
	n.elect("t", 1)
	if _, ok := errors.AsType[*log.UnexpectedEpochError](p.Err()); !ok || p.Role().Kind == partitionstate.RoleLeader {
		t.Errorf("the replica is %v with the error %v, want a stopped follower", p.Role().Kind, p.Err())
	}
	reports.want(t, "lost")
	n.wantLogged(1, "failed to become leader")
	n.wantEvents()
}

func TestFollowerThatFailsToTruncateALogWithoutEpochsDoesNotFetch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, leader := following(t, "t", "other")
		l := n.partition("t").log()
		_, err := l.AppendAsFollower(chain([2]int64{0, -1}), 0)
		n.must(errors.Join(err, l.Close()))
		n.elect("t", 2)
		n.wantLogged(1, "failed to truncate a log without leader epochs")
		leader.wantRequests(endWaitDelay, "other@0")
	})
}

func TestLeaderChangesWakeWaitingRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.create("t", 1, 1, 2)
		n.produceAcks("t", 1, recent(1))
		consumer := n.startFetch(consume(0, -1, -1))
		n.setISR("t", 1)
		n.wantFetched(consumer, "[0-0 e0]")
		consumer = n.startFetch(consume(1, -1, 0))
		n.elect("t", 1)
		n.wantFetched(consumer, "FENCED_LEADER_EPOCH")
	})
}

func TestStaleStateOfAPartitionHasNoEffect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, leader := following(t, "t")
		followed := n.img
		n.elect("t", 1)
		led := n.img
		n.elect("t", 1)
		leader.forget()
		n.takeEvents()
		wakeups := 0
		defer n.partition("t").WatchHighWatermark(func(int64) { wakeups++ })()
		n.m.Apply(followed, nil)
		n.m.Apply(led, nil)
		n.wantEvents()
		leader.wantRequests(2 * abandonDelay)
		if wakeups != 0 {
			t.Errorf("a waiter was woken %d times, want 0", wakeups)
		}
	})
}

func TestOnlyALeaderGuardsTransactionalOffsets(t *testing.T) {
	t.Parallel()
	n := formerLeader(t)
	if _, err := n.partition("t").GuardTxnOffsets(7, 0, true); kind(err) != "NOT_LEADER_OR_FOLLOWER" {
		t.Errorf("a follower returns %v, want NOT_LEADER_OR_FOLLOWER", err)
	}
	n.elect("t", 1)
	if guard, err := n.partition("t").GuardTxnOffsets(7, 0, true); err != nil || !guard.Held() {
		t.Errorf("a leader returns %+v and %v, want a guard", guard, err)
	}
}

func TestReadLogRejectsWhatItCannotReadAndSuspectsDamage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := formerLeader(t)
		p := n.partition("t")
		read := func(offset int64) (suspects int, err error) {
			_, err = p.ReadLog(offset, make([]byte, 1000))
			return len(p.log().TakeSuspects()), err
		}
		_, err := read(11)
		if _, outOfRange := errors.AsType[*log.OffsetOutOfRangeError](err); !outOfRange {
			t.Errorf("a read beyond the end returns %v, want a *log.OffsetOutOfRangeError", err)
		}
		n.damageLastBatch()
		if suspects, err := read(0); suspects != 1 || err != nil {
			t.Errorf("a wrong checksum gives %d suspects and %v, want 1 and no error", suspects, err)
		}
		n.overwrite(len(stamped(5, 1000)), make([]byte, 30)...)
		if suspects, err := read(0); suspects != 1 || err == nil {
			t.Errorf("an invalid header gives %d suspects and %v, want 1 and an error", suspects, err)
		}
	})
}

// The checksum does not cover the base offset. A slightly raised one looks like a gap that compaction left, until the
// next batch overlaps it.
func TestScanLogRejectsARaisedBaseOffsetAndSuspectsTheSegment(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := formerLeader(t)
		p := n.partition("t")
		ignore := func(record.Batch) error { return nil }
		if end, err := p.ScanLog(ignore); end != 10 || err != nil {
			t.Fatalf("the scan of an intact log returns %d and %v, want 10 and no error", end, err)
		}
		const lowestByteOfBaseOffset = 7
		n.overwrite(lowestByteOfBaseOffset, 1)
		_, err := p.ScanLog(ignore)
		if _, corrupt := errors.AsType[*log.CorruptError](err); !corrupt {
			t.Errorf("the scan returns %v, want a *log.CorruptError", err)
		}
		if suspects := p.log().TakeSuspects(); len(suspects) != 1 {
			t.Errorf("the suspected segments are %v, want the only one", suspects)
		}
	})
}

func TestLocalLeaderChecksTheEpochsOfALookup(t *testing.T) {
	t.Parallel()
	n := fixtureF1(t)
	for _, c := range []struct {
		current, requested int32
		want               string
	}{
		{epochC, epochA, "{10 0} NONE"}, {epochC, -2, "{-1 -1} NONE"}, {epochB, epochA, "{-1 -1} FENCED_LEADER_EPOCH"},
	} {
		q := FollowQuery{Topic: "t", FollowPosition: partitionstate.FollowPosition{CurrentLeaderEpoch: c.current}}
		end, err := n.m.Local().EndOffset(t.Context(), q, c.requested)
		if got := fmt.Sprint(end, " ", kind(err)); got != c.want {
			t.Errorf("in epoch %d, epoch %d ends at %s, want %s", c.current, c.requested, got, c.want)
		}
	}
}

func TestCanceledLocalFetchFails(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := fixtureF1(t).m.Local().Fetch(ctx, []FollowQuery{{Topic: "t"}}, nil); err != context.Canceled {
		t.Errorf("the fetch returns %v, want %q", err, context.Canceled)
	}
}
