package group

import (
	"reflect"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/extension"
)

func TestProgressTellsARepeatedCommitFromAnAdvance(t *testing.T) {
	r := newRig(Config{})
	commit := func(second int, offset int64) {
		r.advance(r.start.Add(time.Duration(second) * time.Second))
		r.apply(r.s.OffsetCommit(r.now, r.handle("commit"), RequestContext{}, &kmsg.OffsetCommitRequest{
			Group: "g", Generation: -1, Topics: []kmsg.OffsetCommitRequestTopic{
				{Topic: "t", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: offset}}},
			},
		}))
	}
	commit(0, 1)
	commit(5, 3)
	commit(100, 5)
	commit(105, 5)
	commit(110, 5)
	want := []extension.OffsetProgress{{
		Topic: "t", Offset: 5, ChangedMs: 10_000, CommitsMs: []int64{0, 5000, 10_000, 105_000}, ResumedMs: 10_000,
		CommitsWithoutMember: 5, First: extension.PastOffset{AgoMs: 110_000, Offset: 1},
		Earlier: []extension.PastOffset{{AgoMs: 10_000, Offset: 5}, {AgoMs: 105_000, Offset: 3}},
	}}
	check := func(when string) {
		t.Helper()
		if got := r.s.Progress(r.now, "g").Offsets; !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v, want %+v", when, got, want)
		}
	}
	check("after the commits")
	r.hold = true
	commit(110, 9)
	r.fail(ErrNotCoordinator)
	check("after a commit was reverted")
	r.load()
	check("at a new coordinator")
	if loaded := r.s.Progress(r.now, "g").LoadedMs; loaded != 0 {
		t.Errorf("the group was loaded %d ms ago, want 0", loaded)
	}
	commit(115, 2)
	commit(120, 4)
	rewind := extension.PastOffset{AgoMs: 5000, Offset: 2}
	if got := r.s.Progress(r.now, "g").Offsets[0]; got.ResumedMs != rewind.AgoMs || got.Earlier[0] != rewind {
		t.Errorf("after a rewind: got %+v, want the history to resume at %+v", got, rewind)
	}
}

func TestProgressNamesTheMemberThatARebalanceWaitsFor(t *testing.T) {
	awaits := func(r *rig, group string, want extension.AwaitedMember) {
		t.Helper()
		if got := r.s.Progress(r.now.Add(2*time.Second), group).Awaited; len(got) != 1 || got[0] != want {
			t.Errorf("got %+v, want only %+v", got, want)
		}
	}
	r := newRig(Config{InitialRebalanceDelay: -1})
	join := func(client string) {
		r.apply(r.s.JoinGroup(r.now, r.handle(client), RequestContext{ClientID: client, ClientHost: "/h"}, &kmsg.JoinGroupRequest{
			Version: 1, Group: "g", SessionTimeoutMillis: 10_000, RebalanceTimeoutMillis: 60_000, ProtocolType: "consumer",
			Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "range"}},
		}))
		r.advance(r.now)
	}
	join("first")
	want := extension.AwaitedMember{
		Member: r.s.soft.groups["g"].leader.id, ClientID: "first", Host: "/h", Action: extension.AwaitedAssignment,
		WaitedMs: 2000, TimeoutMs: 60_000,
	}
	awaits(r, "g", want)
	join("second")
	want.Action = extension.AwaitedJoin
	awaits(r, "g", want)
}

func TestProgressNamesTheMemberThatDoesNotRevoke(t *testing.T) {
	r := newRig(Config{})
	r.steps(t, "topics T:2", "hb a names=T", "hb b names=T", "at 1000", "hb b epoch=2", "hb a epoch=2")
	got := r.s.Progress(r.now.Add(2*time.Second), "g").Awaited
	if len(got) != 1 || got[0].Action != extension.AwaitedRevocation || got[0].WaitedMs != 2000 {
		t.Errorf("got %+v, want one member that has been revoking for 2 s", got)
	}
}

func TestProgressNamesTheMemberWhoseHeartbeatsHaveStopped(t *testing.T) {
	r := newRig(Config{})
	r.steps(t, "topics T:2", "hb a names=T", "hb b names=T", "at 15000", "hb b epoch=2")
	got := r.s.Progress(r.now.Add(10*time.Second), "g").Silent
	if len(got) != 1 || got[0].Member != "a" || got[0].SilentMs != 25_000 {
		t.Errorf("got %+v, want only the member a, silent for 25 s", got)
	}
}
