package node

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// consumerJoin builds the ConsumerGroupHeartbeat that joins a group.
func consumerJoin(group, member string, topics ...string) *kmsg.ConsumerGroupHeartbeatRequest {
	req := kmsg.NewPtrConsumerGroupHeartbeatRequest()
	req.Group, req.MemberID, req.RebalanceTimeoutMillis = group, member, 60000
	req.SubscribedTopicNames, req.Topics = append([]string{}, topics...), []kmsg.ConsumerGroupHeartbeatRequestTopic{}
	return req
}

// consumerBeat builds a heartbeat with no changed fields.
func consumerBeat(group, member string, epoch int32) *kmsg.ConsumerGroupHeartbeatRequest {
	req := kmsg.NewPtrConsumerGroupHeartbeatRequest()
	req.Group, req.MemberID, req.MemberEpoch, req.RebalanceTimeoutMillis = group, member, epoch, -1
	return req
}

func (c *client) beat(version int16, req *kmsg.ConsumerGroupHeartbeatRequest) *kmsg.ConsumerGroupHeartbeatResponse {
	c.t.Helper()
	return do[*kmsg.ConsumerGroupHeartbeatResponse](c, version, req)
}

// joinConsumer joins a group, sends heartbeats until the member reaches its target assignment, and returns the member
// epoch.
func (c *client) joinConsumer(group, member string, tp topic) int32 {
	c.t.Helper()
	joined := c.beat(1, consumerJoin(group, member, tp.name))
	if joined.ErrorCode != 0 || joined.Assignment == nil || deref(joined.MemberID) != member {
		c.t.Fatalf("%s joins: %+v", member, joined)
	}
	return joined.MemberEpoch
}

func TestConsumerProtocolIsUnsupportedWhenOff(t *testing.T) {
	// With group.version 0, ConsumerGroupHeartbeat and ConsumerGroupDescribe return UNSUPPORTED_VERSION.
	t.Parallel()
	n := start(t)
	c := n.dial(t)
	group := c.groupID()
	if resp := c.updateFeatures(1, false, 2, map[string]int16{"group.version": 0}); resp.ErrorCode != 0 {
		t.Fatalf("downgrade: %+v", resp)
	}
	for version := int16(0); version <= 1; version++ {
		for code := int16(0); code != 35; { // wait for the broker to apply the change
			code = c.beat(version, consumerBeat(group, "m", 1)).ErrorCode
		}
		req := kmsg.NewPtrConsumerGroupDescribeRequest()
		req.Groups = []string{group, "other"}
		for _, g := range do[*kmsg.ConsumerGroupDescribeResponse](c, version, req).Groups {
			if g.ErrorCode != 35 {
				t.Errorf("v%d: describe: %+v", version, g)
			}
		}
	}
}

func TestMalformedHeartbeatsAreRejected(t *testing.T) {
	// Malformed heartbeats return INVALID_REQUEST with a message, no member ID and epoch 0. An empty member ID is
	// generated in v0 and rejected in v1. An unknown assignor returns UNSUPPORTED_ASSIGNOR.
	t.Parallel()
	c := shared(t).dial(t)
	tp, group := c.topic(1), c.groupID()
	empty := ""
	for name, change := range map[string]func(*kmsg.ConsumerGroupHeartbeatRequest){
		"no member":            func(r *kmsg.ConsumerGroupHeartbeatRequest) { r.MemberID = "" },
		"no group":             func(r *kmsg.ConsumerGroupHeartbeatRequest) { r.Group = "" },
		"empty instance":       func(r *kmsg.ConsumerGroupHeartbeatRequest) { r.InstanceID = &empty },
		"empty rack":           func(r *kmsg.ConsumerGroupHeartbeatRequest) { r.RackID = &empty },
		"no rebalance timeout": func(r *kmsg.ConsumerGroupHeartbeatRequest) { r.RebalanceTimeoutMillis = -1 },
		"owned is null":        func(r *kmsg.ConsumerGroupHeartbeatRequest) { r.Topics = nil },
		"owns something": func(r *kmsg.ConsumerGroupHeartbeatRequest) {
			r.Topics = []kmsg.ConsumerGroupHeartbeatRequestTopic{{TopicID: tp.id, Partitions: []int32{0}}}
		},
		"no subscription":       func(r *kmsg.ConsumerGroupHeartbeatRequest) { r.SubscribedTopicNames = nil },
		"leaves, no instance":   func(r *kmsg.ConsumerGroupHeartbeatRequest) { r.MemberEpoch = -2 },
		"epoch -3":              func(r *kmsg.ConsumerGroupHeartbeatRequest) { r.MemberEpoch = -3 },
		"leaves without member": func(r *kmsg.ConsumerGroupHeartbeatRequest) { r.MemberEpoch, r.MemberID = -1, "" },
	} {
		req := consumerJoin(group, "m", tp.name)
		change(req)
		resp := c.beat(1, req)
		if resp.ErrorCode != 42 || deref(resp.ErrorMessage) == "" || resp.MemberID != nil || resp.MemberEpoch != 0 ||
			resp.HeartbeatIntervalMillis != 0 || resp.Assignment != nil {
			t.Errorf("%s: %+v", name, resp)
		}
	}
	if made := c.beat(0, consumerJoin(group, "", tp.name)); made.ErrorCode != 0 || deref(made.MemberID) == "" ||
		made.MemberEpoch != 2 {
		t.Errorf("v0 without a member id: %+v", made)
	}
	odd := consumerJoin(group, "odd", tp.name)
	odd.ServerAssignor = new("odd")
	if resp := c.beat(1, odd); resp.ErrorCode != 112 {
		t.Errorf("an unknown assignor: %+v", resp)
	}
}

func TestOffsetFetchValidatesTheMember(t *testing.T) {
	// OffsetFetch v9 returns STALE_MEMBER_EPOCH for a wrong member epoch and UNKNOWN_MEMBER_ID for an unknown member,
	// and succeeds without a member ID.
	t.Parallel()
	c := shared(t).dial(t)
	tp, group := c.topic(1), c.groupID()
	epoch := c.joinConsumer(group, "m", tp)
	for name, test := range map[string]struct {
		member *string
		epoch  int32
		want   int16
	}{
		"its epoch": {new("m"), epoch, 0}, "another": {new("m"), epoch + 1, 113},
		"the last": {new("m"), epoch - 1, 113},
		"unknown":  {new("x"), epoch, 25}, "none": {nil, -1, 0},
	} {
		req := kmsg.NewPtrOffsetFetchRequest()
		one := kmsg.NewOffsetFetchRequestGroup()
		one.Group, one.MemberID, one.MemberEpoch = group, test.member, test.epoch
		req.Groups = append(req.Groups, one)
		if got := do[*kmsg.OffsetFetchResponse](c, 9, req).Groups[0].ErrorCode; got != test.want {
			t.Errorf("%s: error %d, want %d", name, got, test.want)
		}
	}
}

func TestDescribeReportsTheProtocolOfEachMember(t *testing.T) {
	// ConsumerGroupDescribe reports each member's protocol from v1 on. DescribeGroups reports a mixed group as Dead,
	// with GROUP_ID_NOT_FOUND from v6 on.
	t.Parallel()
	c := shared(t).dial(t)
	tp, group := c.topic(2), c.groupID()
	c.joinConsumer(group, "native", tp)
	subscription := kmsg.ConsumerMemberMetadata{Version: 1, Topics: []string{tp.name}}
	classic := c.join(3, joinSpec{group: group, protocols: []string{"range=" + string(subscription.AppendTo(nil))}})
	if classic.ErrorCode != 0 {
		t.Fatalf("a classic member: %+v", classic)
	}
	for version := int16(0); version <= 1; version++ {
		req := kmsg.NewPtrConsumerGroupDescribeRequest()
		req.Groups = []string{group, group + "-unknown", ""}
		groups := do[*kmsg.ConsumerGroupDescribeResponse](c, version, req).Groups
		var kinds []string
		for _, m := range groups[0].Members {
			kinds = append(kinds, fmt.Sprintf("%t:%d", m.MemberID == "native", m.MemberType))
		}
		slices.Sort(kinds)
		want := "[false:-1 true:-1]"
		if version == 1 {
			want = "[false:0 true:1]"
		}
		if groups[0].ErrorCode != 0 || fmt.Sprint(kinds) != want || groups[0].AssignorName != "uniform" {
			t.Errorf("v%d: %v, want %s: %+v", version, kinds, want, groups[0])
		}
		if groups[1].ErrorCode != 69 || groups[2].ErrorCode != 24 {
			t.Errorf("v%d: an unknown group %d, none %d", version, groups[1].ErrorCode, groups[2].ErrorCode)
		}
	}
	if d := c.describeGroup(6, group); d.State != "Dead" || d.ErrorCode != 69 {
		t.Errorf("DescribeGroups: %+v", d)
	}
}

func TestReconciliationContinuesOnANewCoordinator(t *testing.T) {
	// If the coordinator is killed during a revocation, the new one restores the member epochs and states, and
	// reconciliation continues.
	t.Parallel()
	d := startDev(t, filepath.Join(t.TempDir(), "dev"), freePorts(t), "offsets.topic.num.partitions=1",
		"group.consumer.assignment.interval.ms=0")
	line := d.until("cluster is ready")
	_, bootstrap, _ := strings.Cut(line, "--bootstrap-server ")
	cl, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(strings.TrimSpace(bootstrap), ",")...))
	if err != nil {
		t.Fatal(err)
	}
	defer cl.Close()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	if _, err := kadm.NewClient(cl).CreateTopic(ctx, 4, 3, nil, "moved"); err != nil {
		t.Fatal(err)
	}
	beat := func(req *kmsg.ConsumerGroupHeartbeatRequest) *kmsg.ConsumerGroupHeartbeatResponse {
		t.Helper()
		last := ""
		for {
			find := kmsg.NewPtrFindCoordinatorRequest()
			find.CoordinatorKey, find.CoordinatorKeys = "g", []string{"g"}
			found, err := find.RequestWith(ctx, cl)
			if err == nil && found.Coordinators[0].ErrorCode != 0 {
				last = fmt.Sprintf("%+v", found.Coordinators[0])
				continue
			}
			if err != nil {
				t.Fatalf("no coordinator: %v, before: %s", err, last)
			}
			resp, err := req.RequestWith(ctx, cl.Broker(int(found.Coordinators[0].NodeID)))
			if ctx.Err() != nil {
				t.Fatalf("no response: %v, before: %s", err, last)
			}
			last = fmt.Sprintf("node %d: %v, %+v", found.Coordinators[0].NodeID, err, resp)
			if err == nil && !slices.Contains([]int16{14, 15, 16}, resp.ErrorCode) {
				return resp
			}
		}
	}
	describe := func() string {
		t.Helper()
		var described kadm.DescribedConsumerGroups
		for last := ""; described["g"].State == ""; {
			cl, err := kgo.NewClient(cl.Opts()...) // without the cached coordinator
			if err != nil {
				t.Fatal(err)
			}
			if described, err = kadm.NewClient(cl).DescribeConsumerGroups(ctx, "g"); ctx.Err() != nil {
				t.Fatalf("describe: %v, before: %s", err, last)
			}
			last = fmt.Sprint(err, described["g"].Err)
			cl.Close()
		}
		g := described["g"]
		text := fmt.Sprintf("%s epoch %d target %d", g.State, g.Epoch, g.AssignmentEpoch)
		for _, m := range g.Members {
			text += fmt.Sprintf("; %s epoch %d has %d of %d", m.MemberID, m.MemberEpoch, len(m.Assignment["moved"]),
				len(m.TargetAssignment["moved"]))
		}
		return text
	}
	for first := beat(consumerJoin("g", "a", "moved")); first.Assignment == nil || len(first.Assignment.Topics) == 0; {
		first = beat(consumerBeat("g", "a", first.MemberEpoch)) // the coordinator's metadata may lag
	}
	beat(consumerJoin("g", "b", "moved"))
	described, err := kadm.NewClient(cl).DescribeConsumerGroups(ctx, "g")
	if err != nil {
		t.Fatal(err)
	}
	epoch := described["g"].Members[0].MemberEpoch
	told := beat(consumerBeat("g", "a", epoch))
	if told.ErrorCode != 0 || told.Assignment == nil || len(told.Assignment.Topics[0].Partitions) != 2 {
		t.Fatalf("a is told to let go: %+v", told)
	}
	before := describe()

	find := kmsg.NewPtrFindCoordinatorRequest()
	find.CoordinatorKey, find.CoordinatorKeys = "g", []string{"g"}
	found, err := find.RequestWith(ctx, cl)
	if err != nil || found.Coordinators[0].ErrorCode != 0 {
		t.Fatalf("%v, %+v", err, found)
	}
	d.tell(fmt.Sprint("kill ", found.Coordinators[0].NodeID))
	d.until(": killed")
	same := beat(consumerBeat("g", "a", epoch))
	if same.ErrorCode != 0 || same.MemberEpoch != epoch || same.Assignment != nil {
		t.Errorf("a goes on: %+v", same)
	}
	if after := describe(); after != before {
		t.Errorf("before: %s\nafter:  %s", before, after)
	}
	ack := consumerBeat("g", "a", epoch)
	ack.Topics = []kmsg.ConsumerGroupHeartbeatRequestTopic{
		{TopicID: told.Assignment.Topics[0].TopicID, Partitions: told.Assignment.Topics[0].Partitions},
	}
	if resp := beat(ack); resp.ErrorCode != 0 || resp.MemberEpoch != epoch+1 {
		t.Errorf("a has let go: %+v", resp)
	}
	if got := beat(consumerBeat("g", "b", epoch+1)); got.ErrorCode != 0 || got.Assignment == nil ||
		len(got.Assignment.Topics[0].Partitions) != 2 {
		t.Errorf("b gets the others: %+v", got)
	}
}

func TestClassicAPIsReportAConsumerGroupAsDead(t *testing.T) {
	// DescribeGroups reports a consumer group as Dead, with GROUP_ID_NOT_FOUND from v6 on. ListGroups lists it in every
	// version and filters it by state and type.
	t.Parallel()
	c := shared(t).dial(t)
	tp, group := c.topic(1), c.groupID()
	c.joinConsumer(group, "m", tp)
	for version, want := range map[int16]int16{5: 0, 6: 69} {
		if d := c.describeGroup(version, group); d.State != "Dead" || d.ErrorCode != want || len(d.Members) > 0 {
			t.Errorf("DescribeGroups v%d: %+v", version, d)
		}
	}
	for _, f := range []struct {
		version       int16
		states, types []string
		want          bool
	}{
		{3, nil, nil, true}, {4, []string{"stable "}, nil, true}, {4, []string{"Reconciling"}, nil, false},
		{5, nil, []string{"Consumer"}, true}, {5, nil, []string{"classic"}, false}, {5, nil, []string{"odd"}, false},
	} {
		if listed, ok := c.listedGroup(f.version, group, f.states, f.types); ok != f.want ||
			(ok && (listed.ProtocolType != "consumer" || (f.version == 5 && listed.GroupType != "consumer"))) {
			t.Errorf("%+v: %+v, %t", f, listed, ok)
		}
	}
}

func TestGroupConfigsTakeEffect(t *testing.T) {
	// A group's heartbeat interval and session timeout configs override the broker's.
	t.Parallel()
	c := start(t, "group.consumer.min.session.timeout.ms=100", "group.consumer.min.heartbeat.interval.ms=10").dial(t)
	tp, own, other := c.topic(1), c.groupID(), c.groupID()
	if code := c.alter(ofGroup, own, set("consumer.session.timeout.ms", "200"),
		set("consumer.heartbeat.interval.ms", "50")); code != 0 {
		t.Fatalf("alter: error %d", code)
	}
	c.wantConfig(ofGroup, own, "consumer.session.timeout.ms", "200", kmsg.ConfigSourceGroupConfig)
	for group, want := range map[string]int32{own: 50, other: 5000} {
		if got := c.beat(1, consumerJoin(group, "m", tp.name)); got.HeartbeatIntervalMillis != want {
			t.Errorf("want an interval of %d: %+v", want, got)
		}
	}
	c.eventually("the silent member is removed", func() bool {
		_, empty := c.listedGroup(5, own, []string{"Empty"}, nil)
		return empty
	})
	if _, ok := c.listedGroup(5, other, []string{"Stable"}, nil); !ok {
		t.Error("the other group has lost its member too")
	}
}
