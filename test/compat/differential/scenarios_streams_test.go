//go:build interop

package differential

import "github.com/twmb/franz-go/pkg/kmsg"

type streamsSubtopology = kmsg.StreamsGroupHeartbeatRequestTopologySubtopology

func init() {
	scenarios = append(scenarios,
		scenario{name: "streams-members", needs: []int16{88, 89}, last: true, turns: 2, play: streamsMembersPlay})
	generators[88] = func(l *lane, f *fixture, _ int16) kmsg.Request {
		join := l.streamsJoin(f, l.fresh("app"), "a")
		if l.chance(60) {
			return join
		}
		return streamsHeartbeat(join.Group, "a", pick(l, -1, l.joinStreamsGroup(join)))
	}
	generators[89] = func(l *lane, f *fixture, _ int16) kmsg.Request {
		group := l.fresh("app")
		l.joinStreamsGroup(l.streamsJoin(f, group, "a"))
		return &kmsg.StreamsGroupDescribeRequest{
			Groups: []string{group}, IncludeAuthorizedOperations: l.chance(30),
			IncludeTopologyDescription: l.chance(30),
		}
	}
	generators[93] = func(l *lane, _ *fixture, _ int16) kmsg.Request {
		return &kmsg.StreamsGroupTopologyDescriptionUpdateRequest{Group: l.fresh("app"), MemberID: "a"}
	}
}

func streamsHeartbeat(group, member string, epoch int32) *kmsg.StreamsGroupHeartbeatRequest {
	return &kmsg.StreamsGroupHeartbeatRequest{
		Group: group, MemberID: member, MemberEpoch: epoch, RebalanceTimeoutMillis: -1,
	}
}

// streamsJoin returns a join with one task, so that the assignors have no choice. All its topics exist.
func (l *lane) streamsJoin(f *fixture, group, member string) *kmsg.StreamsGroupHeartbeatRequest {
	req, none := streamsHeartbeat(group, member, 0), []kmsg.TaskIDs{}
	req.RebalanceTimeoutMillis, req.ProcessID = 300_000, new("process-"+member)
	req.ActiveTasks, req.StandbyTasks, req.WarmupTasks = none, none, none
	sub := streamsSubtopology{SubtopologyID: "0", SourceTopics: []string{f.one}}
	if l.chance(50) {
		sub.StateChangelogTopics = []kmsg.TopicInfo{{Topic: f.growing}}
	}
	if l.chance(30) {
		req.RackID, req.ClientTags = new("rack"), []kmsg.StreamsGroupHeartbeatRequestClientTag{
			{Key: "zone", Value: "a"},
		}
	}
	req.Topology = &kmsg.StreamsGroupHeartbeatRequestTopology{Subtopologies: []streamsSubtopology{sub}}
	return req
}

// joinStreamsGroup sends a heartbeat as setup, and returns the member epoch.
func (l *lane) joinStreamsGroup(req *kmsg.StreamsGroupHeartbeatRequest) (epoch int32) {
	l.prepare(func() {
		if resp := response[*kmsg.StreamsGroupHeartbeatResponse](l.do(l.version(88), req), 1); resp != nil {
			epoch = resp.MemberEpoch
		}
	})
	return epoch
}

func streamsMembersPlay(l *lane) {
	f, group := l.fixture(), l.fresh("app")
	beat := func(req *kmsg.StreamsGroupHeartbeatRequest) { l.do(l.version(88), req) }
	describe := &kmsg.StreamsGroupDescribeRequest{Groups: []string{group, f.group, l.fresh("never-was"), ""}}
	a, b := l.streamsJoin(f, group, "a"), l.streamsJoin(f, group, "b")
	b.Topology, b.InstanceID = a.Topology, new("static")
	first, second := l.joinStreamsGroup(a), l.joinStreamsGroup(b)
	for _, epoch := range []int32{first, second, first, first - 1, second + 1, -2, -3} {
		beat(streamsHeartbeat(group, "a", epoch))
	}
	l.do(l.version(89), describe)
	for _, task := range []kmsg.TaskIDs{
		{SubtopologyID: "0", Partitions: []int32{0}}, {SubtopologyID: "0", Partitions: []int32{1}},
		{SubtopologyID: "unknown", Partitions: []int32{0}},
	} {
		req := streamsHeartbeat(group, "a", second)
		req.ActiveTasks, req.StandbyTasks, req.WarmupTasks = []kmsg.TaskIDs{task}, []kmsg.TaskIDs{}, []kmsg.TaskIDs{}
		beat(req)
	}
	for _, epoch := range []int32{first - 1, first, second, second + 1} {
		commit := commitRequest(group, f.one, 0, 1)
		commit.MemberID, commit.Generation = "a", epoch
		l.do(l.version(8, 9), commit)
		beat(streamsHeartbeat(group, "nobody", epoch))
	}
	beat(l.streamsJoin(f, l.stable(f, "beat").group, "a"))
	beat(l.streamsJoin(f, l.shareGroup(f.one, 0), "a"))
	l.do(l.version(42), deleteGroups(group))
	for _, step := range []struct {
		member string
		epoch  int32
	}{{"c", second}, {"b", -2}, {"b", -1}} {
		req := streamsHeartbeat(group, step.member, step.epoch)
		req.InstanceID, req.ShutdownApplication = b.InstanceID, true
		beat(req)
	}
	beat(streamsHeartbeat(group, "a", second))
	beat(streamsHeartbeat(group, "a", -1))
	l.do(l.version(89), describe)
	l.do(l.version(42), deleteGroups(group))
}
