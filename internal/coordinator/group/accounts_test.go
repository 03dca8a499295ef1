package group

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// groupCreations has the ways in which a client creates a group. stored is set if the log then names the owner.
var groupCreations = map[string]struct {
	create func(r *rig, client RequestContext, group string) Effects
	stored bool
}{
	"commit": {func(r *rig, client RequestContext, group string) Effects {
		return r.s.OffsetCommit(r.now, r.handle("A"), client, &kmsg.OffsetCommitRequest{
			Group: group, Generation: -1, Topics: []kmsg.OffsetCommitRequestTopic{
				{Topic: "T", TopicID: [16]byte{1}, Partitions: []kmsg.OffsetCommitRequestTopicPartition{{}}},
			},
		})
	}, true},
	"classic member": {func(r *rig, client RequestContext, group string) Effects {
		req := joinRequest(group, "", "", 10000, 10000, "range")
		req.Version = 3 // joins without asking for a member id first
		return r.s.JoinGroup(r.now, r.handle("A"), client, req)
	}, false},
	"consumer member": {func(r *rig, client RequestContext, group string) Effects {
		return r.s.ConsumerGroupHeartbeat(r.now, r.handle("A"), client, &kmsg.ConsumerGroupHeartbeatRequest{
			Version: 1, Group: group, MemberID: "m", RebalanceTimeoutMillis: 10000, SubscribedTopicNames: []string{"T"},
			Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{},
		})
	}, true},
	"share member": {func(r *rig, client RequestContext, group string) Effects {
		return r.s.ShareGroups().Heartbeat(r.now, r.handle("A"), client, &kmsg.ShareGroupHeartbeatRequest{
			GroupID: group, MemberID: "m", SubscribedTopicNames: []string{"T"},
		})
	}, true},
}

func TestAnOwnerWithManyGroupsAndClientIDsLeavesRoomForOthers(t *testing.T) {
	t.Parallel()
	for name, c := range groupCreations {
		memory := &timeline.Memory{Max: 100_000}
		r := newRig(Config{InitialRebalanceDelay: -1, Memory: memory})
		r.onResponse = func(string, Response) {}
		for i := range 400 {
			r.apply(c.create(r, RequestContext{ClientID: fmt.Sprint(i), Owner: "User:runaway"}, fmt.Sprint("g", i)))
		}
		if held := memory.Held("User:runaway"); held != memory.Bytes() || held < 80_000 || held > 90_000 {
			t.Errorf("%s: the owner holds %d of %d bytes, want all, and about seven eighths of the limit", name, held,
				memory.Bytes())
		}
		r.apply(c.create(r, RequestContext{Owner: "User:other"}, "other"))
		if memory.Held("User:other") == 0 {
			t.Errorf("%s: another owner was rejected, want it to get a group", name)
		}
		r.load()
		if c.stored && (memory.Held("") != 0 || memory.Held("User:other") == 0) {
			t.Errorf("%s: after a load, %d bytes have no owner, want the same owners as before", name, memory.Held(""))
		}
	}
}

func TestAGroupBelongsToTheOwnerThatUsedItLast(t *testing.T) {
	t.Parallel()
	r := newRig(Config{InitialRebalanceDelay: -1})
	r.onResponse = func(string, Response) {}
	use := func(how string, owner fair.Owner, group string) {
		r.apply(groupCreations[how].create(r, RequestContext{Owner: owner}, group))
	}
	use("commit", "User:a", "left")
	use("commit", "User:a", "taken-over")
	use("commit", "User:b", "taken-over")
	for _, how := range []string{"classic member", "consumer member", "share member"} {
		use(how, "User:a", how)
	}
	got := r.s.GroupsOf(r.now, "User:a", extension.PurgeSelection{})
	if !slices.Equal(got.Empty, []string{"left"}) || got.WithMembers != 3 {
		t.Errorf("User:a has %+v, want the empty group left and 3 groups with members", got)
	}
}

func TestExistingGroupsKeepWorkingAboveTheLimit(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"classic member", "consumer member"} {
		memory, reserve := &timeline.Memory{Max: 1 << 20}, &timeline.Memory{Max: 100_000}
		r := newRig(Config{InitialRebalanceDelay: -1, Memory: memory, Reserve: reserve})
		r.onResponse = func(string, Response) {}
		grows := func(how string, owner fair.Owner, group string) bool {
			before := memory.Bytes()
			r.apply(groupCreations[how].create(r, RequestContext{Owner: owner}, group))
			return memory.Bytes() > before
		}
		grows("commit", "User:b", "other")
		for i := range 100 {
			grows("commit", "User:a", fmt.Sprint(i))
		}
		memory.SetMax(1) // far below the use, as after a failover
		if grows(how, "User:a", "new") {
			t.Errorf("%s: a new group was admitted above the limit", how)
		}
		joined := 0
		for grows(how, "User:a", fmt.Sprint(joined)) {
			joined++
		}
		if joined < 20 || reserve.Bytes() > reserve.Max {
			t.Errorf("%s: %d groups got a member for %d bytes, want the reserve to limit them", how, joined, reserve.Bytes())
		}
		if !grows(how, "User:b", "other") {
			t.Errorf("%s: another owner's group got no member, want it to have a share of the reserve", how)
		}
		r.s.Release()
		if reserve.Bytes() != 0 {
			t.Errorf("%s: %d bytes of the reserve are in use without a shard, want none", how, reserve.Bytes())
		}
	}
}

func TestGroupsAreSelectedByNameAndIdleTime(t *testing.T) {
	t.Parallel()
	r := newRig(Config{})
	r.onResponse = func(string, Response) {}
	for _, group := range []string{"billing", "job-1", "job-2"} {
		r.advance(r.now.Add(time.Hour))
		r.apply(groupCreations["commit"].create(r, RequestContext{Owner: "User:a"}, group))
	}
	for want, selection := range map[string]extension.PurgeSelection{
		"[job-1 job-2]": {Match: "job-*"}, "[billing job-1]": {IdleMs: 1000}, "[job-1]": {Match: "job-*", IdleMs: 1000},
	} {
		if got := fmt.Sprint(r.s.GroupsOf(r.now, "User:a", selection).Empty); got != want {
			t.Errorf("%+v selects %s, want %s", selection, got, want)
		}
	}
}

func TestAConsumerGroupIsIdleOnlySinceItsLastMemberLeft(t *testing.T) {
	t.Parallel()
	r := newRig(Config{})
	r.onResponse = func(string, Response) {}
	client := RequestContext{Owner: "User:a"}
	expectIdle := func(when string, want int) {
		if got := r.s.GroupsOf(r.now, client.Owner, extension.PurgeSelection{IdleMs: 600_000}); len(got.Empty) != want ||
			got.WithMembers > 0 {
			t.Errorf("%s: got %+v, want %d idle groups and no members", when, got, want)
		}
	}
	r.advance(r.now.Add(time.Hour))
	r.apply(groupCreations["commit"].create(r, client, "quiet"))
	r.advance(r.now.Add(time.Hour))
	r.apply(groupCreations["consumer member"].create(r, client, "quiet"))
	r.advance(r.now.Add(time.Minute))
	expectIdle("after the session has expired", 0)
	r.load()
	expectIdle("after a load", 0)
	r.advance(r.now.Add(time.Hour))
	expectIdle("an hour later", 1)
}

func TestLoadsDoNotLetExistingGroupsGrowForEver(t *testing.T) {
	t.Parallel()
	memory, reserve := &timeline.Memory{Max: 8000}, &timeline.Memory{Max: 1000}
	var stored int64
	for range 50 {
		loaded := newAccounts(memory, reserve)
		loaded.add("g", stored)
		loaded.setOwner("g", "User:a")
		for loaded.admit("g", "User:a", 100) {
			loaded.add("g", 100)
			stored += 100
		}
		loaded.shard.Release()
		loaded.reserve.Release()
	}
	if stored != 18_000 {
		t.Errorf("the group has grown to %d bytes, want twice the limit and the reserve", stored)
	}
}

// It is not parallel, because it measures the heap.
func TestOffsetsTakeAboutTheMemoryThatIsCounted(t *testing.T) {
	heap := func() int64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	for _, partitions := range []int{1, 120, 200} {
		memory := &timeline.Memory{}
		before := heap()
		state := newReplicated(newAccounts(memory, nil))
		for i := range 40_000 {
			n := i / 2 // the second commit of an offset adds to its history
			state.replay(int64(i), -1, &OffsetCommitRecord{
				Group: fmt.Sprint("job-", n/partitions), Topic: strings.Repeat("t", 40), Partition: int32(n % partitions),
				Value: &OffsetCommitValue{},
			})
			state.commit(int64(i + 1))
		}
		if used, counted := heap()-before, memory.Bytes(); used > counted*5/4 {
			t.Errorf("groups with %d partitions take %d bytes, want about the %d that are counted", partitions, used, counted)
		}
		runtime.KeepAlive(state)
	}
}
