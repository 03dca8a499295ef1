package group

import (
	"errors"
	"math"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

func shareRequest(member string, epoch int32) *kmsg.ShareGroupHeartbeatRequest {
	return &kmsg.ShareGroupHeartbeatRequest{
		GroupID: "g", MemberID: member, MemberEpoch: epoch, SubscribedTopicNames: []string{"T"},
	}
}

// A shareRig is a shard with topic T, whose writes commit or fail at once.
type shareRig struct {
	*rig
	end     int64
	failure error
}

func newShareRig() *shareRig {
	r := &shareRig{rig: newRig(Config{MaxSizes: fixed(MaxSizes{Share: 10})})}
	r.setTopics([]string{"T:1"})
	return r
}

func (r *shareRig) write(fx Effects) Response {
	for i := 0; r.failure == nil && i < len(fx.Records); i++ {
		r.s.Replay(r.end, -1, fx.Records[i])
		r.end++
	}
	r.s.Committed(r.end)
	r.s.Finish(r.now, fx.Write, r.failure)
	return fx.Replies[0].Response
}

func (r *shareRig) heartbeat(epoch int32) *ShareHeartbeatReply {
	fx := r.s.ShareGroups().Heartbeat(r.now, 1, RequestContext{}, shareRequest("a", epoch))
	return r.write(fx).(*ShareHeartbeatReply)
}

func TestShareMembersThatAreGoneHoldNoMemory(t *testing.T) {
	t.Parallel()
	if ValidateShareHeartbeat(shareRequest(strings.Repeat("m", 1<<15), 0)) == nil {
		t.Error("a member id that cannot be stored is accepted")
	}
	r := newShareRig()
	timers := r.s.soft.timers.Len()
	r.failure = errors.New("the write failed")
	if r.heartbeat(0); len(r.s.soft.shares) > 0 || r.s.soft.timers.Len() > timers {
		t.Error("a failed join leaves a session")
	}
	r.failure = nil
	r.heartbeat(0)
	r.failure = errors.New("the write failed")
	if r.heartbeat(leaveEpoch); len(r.s.ShareGroups().soft("g").sessions) != 1 {
		t.Error("a failed leave ends the session")
	}
	r.failure = nil
	if r.heartbeat(leaveEpoch); r.s.soft.timers.Len() > timers {
		t.Error("a member that has left keeps its timer")
	}
}

func TestShareHeartbeatsBackOffAndVerifyTheState(t *testing.T) {
	t.Parallel()
	r := newShareRig()
	first := r.heartbeat(0)
	r.now = r.now.Add(10 * time.Second)
	if later := r.heartbeat(0); first.Interval != shareRetryInterval || later.Interval < time.Second {
		t.Errorf("intervals while the initialization fails: %v, then %v", first.Interval, later.Interval)
	}
	r.write(r.s.ShareGroups().Initialized(r.now, 1, "g", first.Initialize.Partitions, true))
	r.now = r.now.Add(shareVerifyInterval)
	if due, next := r.heartbeat(0), r.heartbeat(0); len(due.Verify) != 1 || len(next.Verify) != 0 {
		t.Errorf("verified %v, then %v", due.Verify, next.Verify)
	}
}

func TestShareHeartbeatValidation(t *testing.T) {
	t.Parallel()
	type request = kmsg.ShareGroupHeartbeatRequest
	longest := strings.Repeat("x", math.MaxInt16)
	for i, c := range []struct {
		change func(*request)
		want   string
	}{
		{func(r *request) { r.MemberID = "" }, "MemberId can't be empty."},
		{func(r *request) { r.GroupID = "" }, "GroupId can't be empty."},
		{func(r *request) { r.GroupID, r.MemberID = longest, longest[:36] }, ""},
		{func(r *request) { r.GroupID = longest + "x" }, "GroupId or MemberId is too long."},
		{func(r *request) { r.MemberID = longest[:37] }, "GroupId or MemberId is too long."},
		{func(r *request) { r.RackID = new("") }, "RackId can't be empty."},
		{func(r *request) { r.SubscribedTopicNames = nil }, "SubscribedTopicNames must be set in first request."},
		{func(r *request) { r.MemberEpoch, r.SubscribedTopicNames = 1, nil }, ""},
		{func(r *request) { r.MemberEpoch = -1 }, ""},
		{func(r *request) { r.MemberEpoch = -2 }, "MemberEpoch is invalid."},
		{func(r *request) { r.RackID, r.SubscribedTopicNames[0] = &longest, longest }, ""},
		{func(r *request) { r.RackID = new(longest + "x") }, "RackId or a topic name is too long."},
		{func(r *request) { r.SubscribedTopicNames[0] = longest + "x" }, "RackId or a topic name is too long."},
	} {
		req := shareRequest("a", 0)
		c.change(req)
		var want error
		if c.want != "" {
			want = &InvalidRequestError{Reason: c.want}
		}
		if err := ValidateShareHeartbeat(req); !reflect.DeepEqual(err, want) {
			t.Errorf("case %d: %v, want %v", i, err, want)
		}
	}
}

// A coordinator whose clock is behind that of its predecessor does not wait for the last assignment's timestamp.
func TestShareAssignmentIsNotDelayedByAFutureTimestamp(t *testing.T) {
	t.Parallel()
	r := newRig(Config{})
	r.steps(t, "topics T:2", "reset T:0,1", "initialized T:0,1", "share a names=T", "share b names=T")
	if d := r.s.ShareGroups().Describe("g"); d.TargetEpoch != 2 {
		t.Errorf("target epoch %d within the assignment interval, want 2", d.TargetEpoch)
	}
	r.now = r.now.Add(-time.Millisecond)
	r.steps(t, "share b")
	if d := r.s.ShareGroups().Describe("g"); d.TargetEpoch != 3 {
		t.Errorf("target epoch %d, want 3", d.TargetEpoch)
	}
}

// A group exists while any of its records does, as in a partly compacted log, and holds no memory afterwards.
func TestShareGroupIsKeptUntilItsLastTombstone(t *testing.T) {
	t.Parallel()
	pairs := [][2]Record{
		shareMemberRecords[ShareMemberValue](recordTypeShareMember),
		shareGroupRecords[ShareGroupValue](recordTypeShareMetadata),
		shareGroupRecords[ShareTargetValue](recordTypeShareTarget),
		shareGroupRecords[ShareStateValue](recordTypeShareState),
		shareMemberRecords[ShareTargetMemberValue](recordTypeShareTargetMember),
		shareMemberRecords[ShareCurrentValue](recordTypeShareCurrent),
	}
	for i, last := range pairs {
		r := newRig(Config{})
		r.apply(Effects{Records: []Record{last[0]}})
		for k, other := range pairs {
			if k != i {
				r.apply(Effects{Records: other[:]})
			}
		}
		listed := len(r.s.ListGroups(r.now, nil, nil)) == 1
		if len(r.s.replicated.shares) != 1 || listed != (i < 2) {
			t.Errorf("only %s: %d groups, listed %t", describeShareRecord(last[0]), len(r.s.replicated.shares), listed)
		}
		if r.apply(Effects{Records: []Record{last[1]}}); r.config.Memory.Bytes() != 0 {
			t.Errorf("%d bytes after %s", r.config.Memory.Bytes(), describeShareRecord(last[1]))
		}
	}
}

// shareGroupRecords returns a record with a zero value and its tombstone.
func shareGroupRecords[V any](typ int16) [2]Record {
	return [2]Record{&GroupRecord[V]{typ, "g", new(V)}, &GroupRecord[V]{typ, "g", nil}}
}

func shareMemberRecords[V any](typ int16) [2]Record {
	return [2]Record{&MemberRecord[V]{typ, "g", "m", new(V)}, &MemberRecord[V]{typ, "g", "m", nil}}
}

func TestShareGroupDeletionRemovesTargetsOfFormerMembers(t *testing.T) {
	t.Parallel()
	r := newRig(Config{})
	r.apply(Effects{Records: []Record{
		shareGroupRecords[ShareGroupValue](recordTypeShareMetadata)[0],
		shareMemberRecords[ShareTargetMemberValue](recordTypeShareTargetMember)[0],
	}})
	if r.steps(t, "delete x"); len(r.s.replicated.shares) != 0 {
		t.Errorf("the group still has records:\n%s", r.out.String())
	}
}

func TestShareMembersAreDescribedInOrder(t *testing.T) {
	t.Parallel()
	r := newRig(Config{})
	for id := range strings.SplitSeq("hcfadgbe", "") {
		r.steps(t, "share "+id+" names=T")
	}
	ids := convert(r.s.ShareGroups().Describe("g").Members, func(m DescribedConsumer) string { return m.ID })
	if got := strings.Join(ids, ""); got != "abcdefgh" {
		t.Error(got)
	}
}
