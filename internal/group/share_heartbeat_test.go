package group

import (
	"errors"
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
	r := &shareRig{rig: newRig(Config{ShareMaxSize: 10})}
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
