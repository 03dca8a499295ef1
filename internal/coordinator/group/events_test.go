package group

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/telemetry/events"
)

// Each step emits exactly the expected events.
func TestNotes(t *testing.T) {
	now, client := time.UnixMilli(0), RequestContext{ClientID: "app", ClientHost: "/10.0.0.1"}
	s := NewShard(Config{NewUUID: func() string { return "1" }})
	tells := func(fx Effects, want ...string) WriteID {
		t.Helper()
		for _, rec := range fx.Records {
			s.Replay(s.EndOffset(), -1, rec)
		}
		s.Committed(s.EndOffset())
		if len(fx.Notes) != len(want) {
			t.Fatalf("notes %v, want %q", fx.Notes, want)
		}
		for i, note := range fx.Notes {
			var line strings.Builder
			events.Log(slog.New(slog.NewTextHandler(&line, nil)), note)
			if !strings.Contains(line.String(), want[i]) {
				t.Errorf("%q is missing in %v", want[i], note)
			}
		}
		return fx.Write
	}
	after := func(d time.Duration) Effects {
		now = now.Add(d)
		return s.Tick(now)
	}
	commit := func(offset int64, epoch int32) Effects {
		return s.OffsetCommit(now, 1, RequestContext{}, &kmsg.OffsetCommitRequest{Group: "simple", Generation: -1,
			Topics: []kmsg.OffsetCommitRequestTopic{
				{
					Topic:      "t",
					Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: offset, LeaderEpoch: epoch}},
				},
			}})
	}

	tells(s.JoinGroup(now, 1, client, &kmsg.JoinGroupRequest{Group: "classic", SessionTimeoutMillis: 10_000,
		ProtocolType: "consumer",
		Protocols:    []kmsg.JoinGroupRequestProtocol{{Name: "range"}}}), "client app at 10.0.0.1")
	tells(after(3 * time.Second))
	write := tells(s.SyncGroup(now, 2, &kmsg.SyncGroupRequest{Group: "classic", Generation: 1, MemberID: "app-1"}))
	tells(s.Finish(now, write, nil), `a member joined" actor="client app at 10.0.0.1" cost="up to 3s without consuming`)
	tells(after(10*time.Second), "session timeout of 10s", "group is empty")

	tells(s.ConsumerGroupHeartbeat(now, 3, client, &kmsg.ConsumerGroupHeartbeatRequest{Group: "next", MemberID: "m",
		RebalanceTimeoutMillis: 1000,
		SubscribedTopicNames:   []string{"t"},
		Topics:                 []kmsg.ConsumerGroupHeartbeatRequestTopic{}}), "member=m", "a member joined")
	tells(after(45*time.Second), "up to 45s without consuming", "a member left")

	tells(commit(10, 0))
	tells(commit(20, -1), "commit-without-epoch")
	tells(commit(30, -1))
	tells(commit(30, -1)) // an idle consumer has not moved back
	tells(after(time.Hour))
	tells(commit(5, -1), "25 records", "commit-without-epoch")
}

func TestOnlyKnownLeaveReasonsCountAsASlowPoll(t *testing.T) {
	for text, want := range map[string]events.Reason{
		"apollo service redeploy":            events.LeaveRequested,
		"no heartbeat from the database":     events.LeaveRequested,
		"consumer poll timeout has expired.": events.PollTimeout,
	} {
		if got := leaveRequested(&text).reason; got != want {
			t.Errorf("%q: got %s, want %s", text, got, want)
		}
	}
}
