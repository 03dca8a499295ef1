package cli

import (
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/test/harness"
)

type streamsSubtopology = kmsg.StreamsGroupHeartbeatRequestTopologySubtopology

// explain and doctor say why a streams group has no tasks, and describe lists the tasks once it has.
func TestStreamsGroupCommands(t *testing.T) {
	t.Parallel()
	n, err := startFor(t.Context(), t.TempDir(), "offsets.topic.num.partitions=1",
		"group.streams.initial.rebalance.delay.ms=0", "group.streams.assignment.interval.ms=0")
	if err != nil {
		t.Fatal(err)
	}
	defer n.Stop()
	addr := n.Addr("PLAINTEXT").String()
	conn, err := rpc.Dial(t.Context(), (&net.Dialer{}).DialContext, addr, rpc.DialOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	none := []kmsg.TaskIDs{}
	join := &kmsg.StreamsGroupHeartbeatRequest{
		Group: "app", MemberID: "m", ProcessID: new("p"), ActiveTasks: none, StandbyTasks: none, WarmupTasks: none,
		Topology: &kmsg.StreamsGroupHeartbeatRequestTopology{Subtopologies: []streamsSubtopology{
			{SubtopologyID: "0", SourceTopics: []string{"in"}, StateChangelogTopics: []kmsg.TopicInfo{{Topic: "log"}}},
		}},
	}
	prints := func(command string, words ...string) {
		t.Helper()
		harness.Eventually(t, time.Minute, 20*time.Millisecond, func() error {
			for _, req := range []kmsg.Request{&kmsg.FindCoordinatorRequest{CoordinatorKeys: []string{"app"}}, join} {
				if _, err := conn.RequestVersion(t.Context(), req, -1); err != nil {
					return err
				}
			}
			r := runAt(addr, "", strings.Fields(command)...)
			for _, want := range words {
				if !strings.Contains(strings.Join(strings.Fields(r.out+r.err), " "), want) {
					return fmt.Errorf("%s: no %q in:\n%s%s", command, want, r.out, r.err)
				}
			}
			return nil
		})
	}
	prints("group list", "app NotReady streams")
	prints("group explain app", "source topics are missing; create in")
	prints("doctor", "1 streams group is not ready", "group explain -- app")
	runAt(addr, "", "topic", "create", "in", "-p", "2")
	prints("group describe app", "Stable protocol streams", "in:0,1", "m p - 0_0 0_1 -")
	prints("group reset-offsets app --topic in --to 0 --execute", "stop its consumers")
}
