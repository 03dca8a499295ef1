package streams

import (
	"fmt"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// transcript runs all scenarios against a server.
func transcript(t *testing.T, addr string) (lines []string) {
	for _, s := range []struct {
		name     string
		run      func(*app)
		settings []string
	}{
		{"invalid", invalidRequests, nil},
		{"members", membership, nil},
		{"topics", internalTopics, nil},
		{"copartition", copartitioning, nil},
		{"standby", standbys, []string{"streams.num.standby.replicas=1", "streams.rack.aware.assignment.tags=zone"}},
		{"delay", initialDelay, []string{"streams.initial.rebalance.delay.ms=60000"}},
		{"static", staticMembers, nil},
		{"epochs", topologyEpochs, nil},
		{"offsets", offsets, nil},
		{"migration", migration, nil},
	} {
		a := newApp(t, addr, s.name, s.settings...)
		s.run(a)
		lines = append(lines, a.lines...)
	}
	return lines
}

func invalidRequests(a *app) {
	join := func(step string, change func(heartbeat)) { a.member("a").beat(step, change) }
	join("without an id", func(r heartbeat) { r.MemberID = "" })
	join("without a group", func(r heartbeat) { r.Group = "" })
	join("with an empty rack", func(r heartbeat) { r.RackID = new("") })
	join("with an empty instance id", func(r heartbeat) { r.InstanceID = new("") })
	join("without a timeout", func(r heartbeat) { r.RebalanceTimeoutMillis = -1 })
	join("without task lists", unchanged)
	join("with tasks", func(r heartbeat) {
		r.ActiveTasks = []kmsg.TaskIDs{{SubtopologyID: "0", Partitions: []int32{0}}}
	})
	join("without a topology", func(r heartbeat) { r.Topology = nil })
	join("with a topology at epoch 1", epoch(1))
	for _, n := range []int32{1, -1, -2, -3} {
		join(fmt.Sprint("at epoch ", n), func(r heartbeat) { r.MemberEpoch, r.Topology = n, nil })
	}
	topology := func(step string, s subtopology) {
		join(step, func(r heartbeat) { r.Topology.Subtopologies = []subtopology{s} })
	}
	source := []string{a.name}
	topology("with a regular expression", subtopology{SourceTopicRegex: []string{".*"}})
	topology("with a broker's topic", subtopology{SourceTopics: []string{"__consumer_offsets"}})
	topology("with an invalid name", subtopology{SourceTopics: []string{"a b"}})
	topology("without a source", subtopology{})
	topology("with a sized changelog",
		subtopology{SourceTopics: source, StateChangelogTopics: []kmsg.TopicInfo{{Topic: "log", NumPartitions: 2}}})
	topology("with a loop",
		subtopology{
			RepartitionSinkTopics: []string{"loop"}, RepartitionSourceTopics: []kmsg.TopicInfo{{Topic: "loop"}},
		})
	topology("with an unwritten repartition topic",
		subtopology{SourceTopics: source, RepartitionSourceTopics: []kmsg.TopicInfo{{Topic: "unwritten"}}})
	a.step("describe", a.describe())
	a.step("describe no group", &kmsg.StreamsGroupDescribeRequest{Groups: []string{""}})
	a.step("update the description", &kmsg.StreamsGroupTopologyDescriptionUpdateRequest{Group: a.name, MemberID: "a"})
}

func membership(a *app) {
	x, y := a.member("a"), a.member("b")
	x.beat("joins")
	x.beat("confirms")
	x.beat("is idle", unchanged)
	a.step("describe", with(a.describe(), func(r *kmsg.StreamsGroupDescribeRequest) {
		r.IncludeTopologyDescription = true
	}))
	x.beat("is ahead", epoch(9))
	x.beat("is behind", epoch(1))
	x.beat("sends one list", func(r heartbeat) { r.StandbyTasks = nil })
	x.beat("reports an unknown task", func(r heartbeat) {
		r.ActiveTasks = []kmsg.TaskIDs{{SubtopologyID: "0", Partitions: []int32{2}}}
	})
	x.beat("is unknown", func(r heartbeat) { r.MemberID = "unknown" })
	y.beat("joins")
	a.list("list")
	x.beat("must revoke", unchanged)
	y.beat("waits")
	x.beat("has not revoked", unchanged)
	a.step("describe while revoking", a.describe())
	x.beat("has revoked")
	y.beat("gets the task")
	x.beat("repeats its previous epoch", epoch(x.epoch-1))
	a.list("list when stable")
	y.beat("leaves with a shutdown request", epoch(-1), func(r heartbeat) { r.ShutdownApplication = true })
	x.beat("is told to shut down")
	x.beat("leaves", epoch(-1))
	a.step("describe when empty", a.describe())
	a.member("c").beat("joins after the shutdown")
}

// wordCount is a topology with a repartition topic and a changelog.
func wordCount(name string) []subtopology {
	return []subtopology{
		{SubtopologyID: "0", SourceTopics: []string{name}, RepartitionSinkTopics: []string{name + "-words"}},
		{
			SubtopologyID: "1", RepartitionSourceTopics: []kmsg.TopicInfo{{Topic: name + "-words"}},
			StateChangelogTopics: []kmsg.TopicInfo{
				{Topic: name + "-log", Configs: []kmsg.TopicInfoConfig{{Key: "cleanup.policy", Value: "compact"}}},
			},
		},
	}
}

func internalTopics(a *app) {
	a.topology = wordCount("late")
	x := a.member("a")
	x.beat("lacks the source")
	a.step("describe", a.describe())
	a.createTopic("late", 3)
	x.beat("lacks the internal topics")
	for _, name := range []string{"late-words", "late-log"} {
		a.note("partitions of "+name, len(a.awaitTopic(name).Topics[0].Partitions))
	}
	a.step("settings of the changelog", &kmsg.DescribeConfigsRequest{Resources: []kmsg.DescribeConfigsRequestResource{
		{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "late-log", ConfigNames: []string{"cleanup.policy"}},
	}})
	a.awaitMetadata()
	x.beat("gets its tasks")
	a.step("describe when ready", a.describe())
	a.until(&kmsg.CreatePartitionsRequest{
		TimeoutMillis: 30_000, Topics: []kmsg.CreatePartitionsRequestTopic{{Topic: "late", Count: 4}},
	}, "")
	a.awaitMetadata()
	x.beat("has a source with more partitions")
	a.list("list")
}

func copartitioning(a *app) {
	a.createTopic("three", 3)
	a.topology = []subtopology{{
		SubtopologyID: "0", SourceTopics: []string{a.name, "three"},
		CopartitionGroups: []copartition{{SourceTopics: []int16{0, 1}}},
	}}
	a.member("a").beat("joins unequal sources")
	a.topology = []subtopology{
		{SubtopologyID: "0", SourceTopics: []string{"three"}, RepartitionSinkTopics: []string{
			"joined", "fixed", "free",
		}},
		{
			SubtopologyID: "1", SourceTopics: []string{a.name},
			RepartitionSourceTopics: []kmsg.TopicInfo{
				{Topic: "joined"}, {Topic: "fixed", NumPartitions: 5}, {Topic: "free"},
			},
			StateChangelogTopics: []kmsg.TopicInfo{{Topic: "store"}},
			CopartitionGroups:    []copartition{{SourceTopics: []int16{0}, RepartitionSourceTopics: []int16{0}}},
		},
	}
	a.member("a").beat("joins a source and a repartition topic", func(r heartbeat) { r.Group = "other" })
	for _, name := range []string{"joined", "fixed", "free", "store"} {
		a.note("partitions of "+name, len(a.awaitTopic(name).Topics[0].Partitions))
	}
}

func standbys(a *app) {
	a.createTopic("standby-log", 2)
	a.topology[0].StateChangelogTopics = []kmsg.TopicInfo{{Topic: "standby-log"}}
	in := func(zone string) func(heartbeat) {
		return func(r heartbeat) {
			r.UserEndpoint = &kmsg.StreamsGroupHeartbeatRequestUserEndpoint{Host: zone, Port: 40000}
			r.ClientTags = []kmsg.StreamsGroupHeartbeatRequestClientTag{{Key: "zone", Value: zone}}
		}
	}
	x, y := a.member("a"), a.member("b")
	x.beat("joins", in("east"))
	y.beat("joins", in("west"))
	for _, step := range []string{"step 1", "step 2", "step 3"} {
		x.beat(step)
		y.beat(step)
	}
	x.beat("reports offsets", func(r heartbeat) {
		r.TaskOffsets = []kmsg.TaskOffset{{SubtopologyID: "0", Offset: 5}}
		r.TaskEndOffsets = []kmsg.TaskOffset{{SubtopologyID: "0", Offset: 6}}
	})
	a.step("describe", a.describe())
	a.member("c").beat("joins without tags")
}

func initialDelay(a *app) {
	x := a.member("a")
	x.beat("joins")
	x.beat("waits")
	a.step("describe", a.describe())
}

func staticMembers(a *app) {
	instance := func(r heartbeat) { r.InstanceID = new("instance") }
	x, y := a.member("a"), a.member("b")
	x.beat("joins", instance)
	y.beat("takes the instance id", instance)
	x.beat("has another member id", instance, func(r heartbeat) { r.MemberID = "b" })
	x.beat("has an unknown instance id", func(r heartbeat) { r.InstanceID = new("unknown") })
	x.beat("leaves temporarily", instance, epoch(-2))
	a.step("describe", a.describe())
	y.beat("replaces it", instance, func(r heartbeat) { r.ProcessID = new("process-a") })
	a.step("commit at an older epoch", a.commit("b", 1, 0))
	y.beat("leaves", instance, epoch(-1))
	a.list("list")
}

func topologyEpochs(a *app) {
	at := func(n int32) func(heartbeat) { return func(r heartbeat) { r.Topology.Epoch = n } }
	x, y := a.member("a"), a.member("b")
	x.beat("joins", at(5))
	y.beat("has a newer topology", at(6))
	a.topology[0].SubtopologyID = "changed"
	y.beat("has another topology", at(5))
	y.beat("has an older topology", at(4))
	x.beat("leaves", epoch(-1))
	y.beat("leaves", epoch(-1))
	a.member("c").beat("brings a new topology to the empty group", at(6))
}

func offsets(a *app) {
	x, y := a.member("a"), a.member("b")
	x.beat("joins")
	first := x.epoch
	y.beat("joins")
	x.beat("must revoke")
	x.beat("has revoked")
	y.beat("gets the task")
	kept, lost := x.active[0].Partitions[0], y.active[0].Partitions[0]
	a.step("commit", a.commit("a", x.epoch, kept))
	a.step("commit of a kept task at an older epoch", a.commit("a", first, kept))
	a.step("commit of a lost task at an older epoch", a.commit("a", first, lost))
	a.step("commit of a new task at an older epoch", a.commit("b", first, lost))
	a.step("commit at a newer epoch", a.commit("a", 9, kept))
	a.step("commit of an unknown member", a.commit("c", x.epoch, kept))
	a.step("commit of an administrator", a.commit("", -1, kept))
	a.step("commit with version 8", with(a.commit("a", x.epoch, kept), func(r *kmsg.OffsetCommitRequest) {
		r.Version = 8
	}))
	a.step("fetch", a.fetch(new("a"), x.epoch))
	a.step("fetch at an older epoch", a.fetch(new("a"), first))
	a.step("fetch of an unknown member", a.fetch(new("c"), first))
	a.step("fetch of an administrator", a.fetch(nil, -1))

	a.until(&kmsg.FindCoordinatorRequest{CoordinatorType: 1, CoordinatorKeys: []string{a.name}}, "")
	p := a.until(&kmsg.InitProducerIDRequest{
		TransactionalID: &a.name, TransactionTimeoutMillis: 600_000, ProducerID: -1, ProducerEpoch: -1,
	}, "").(*kmsg.InitProducerIDResponse)
	inTxn := func(member string, epoch, partition int32) kmsg.Request {
		return &kmsg.TxnOffsetCommitRequest{
			Version: 5, TransactionalID: a.name, Group: a.name, ProducerID: p.ProducerID,
			ProducerEpoch: p.ProducerEpoch,
			MemberID:      member, Generation: epoch, Topics: []kmsg.TxnOffsetCommitRequestTopic{{
				Topic: a.name, Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{
					{Partition: partition, Offset: 8},
				},
			}},
		}
	}
	a.until(inTxn("a", x.epoch, kept), "")
	a.step("transactional commit of a kept task", inTxn("a", first, kept))
	a.step("transactional commit of a lost task", inTxn("a", first, lost))
	a.step("transactional commit of an unknown member", inTxn("c", first, lost))
	a.step("transactional commit without a member", inTxn("", -1, lost))

	deleteOffset := &kmsg.OffsetDeleteRequest{Group: a.name, Topics: []kmsg.OffsetDeleteRequestTopic{
		{Topic: a.name, Partitions: []kmsg.OffsetDeleteRequestTopicPartition{{Partition: kept}}},
	}}
	deleteGroup := &kmsg.DeleteGroupsRequest{Groups: []string{a.name}}
	a.step("delete an offset", deleteOffset)
	a.step("delete the group", deleteGroup)
	x.beat("leaves", epoch(-1))
	y.beat("leaves", epoch(-1))
	a.step("commit to the empty group", a.commit("", -1, lost))
	a.step("delete an offset of the empty group", deleteOffset)
	a.step("delete the empty group", deleteGroup)
	a.step("fetch after the deletion", a.fetch(nil, -1))
	a.list("list")
}

func migration(a *app) {
	join := &kmsg.JoinGroupRequest{
		Version: 3, Group: a.name, SessionTimeoutMillis: 60_000, RebalanceTimeoutMillis: 60_000,
		ProtocolType: "consumer", Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "stream"}},
	}
	consumer := &kmsg.ConsumerGroupHeartbeatRequest{
		Group: a.name, MemberID: "m", RebalanceTimeoutMillis: 60_000, SubscribedTopicNames: []string{a.name},
		Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{},
	}
	a.step("commit", a.commit("", -1, 0))
	classic := a.step("a classic member joins", join).(*kmsg.JoinGroupResponse)
	x := a.member("a")
	x.beat("joins the classic group")
	a.step("describe the classic group", a.describe())
	a.step("the classic member leaves", &kmsg.LeaveGroupRequest{Version: 2, Group: a.name, MemberID: classic.MemberID})
	x.beat("joins the empty classic group")
	a.step("fetch", a.fetch(nil, -1))
	a.list("list")
	a.step("a classic member joins the streams group", join)
	a.step("a classic heartbeat", &kmsg.HeartbeatRequest{Group: a.name, MemberID: "a", Generation: x.epoch})
	a.step("a classic leave", &kmsg.LeaveGroupRequest{Version: 2, Group: a.name, MemberID: "a"})
	a.step("a consumer joins", consumer)
	a.step("a share consumer joins",
		&kmsg.ShareGroupHeartbeatRequest{GroupID: a.name, MemberID: "m", SubscribedTopicNames: []string{a.name}})
	a.step("describe as classic", &kmsg.DescribeGroupsRequest{Groups: []string{a.name}})
	x.beat("leaves", epoch(-1))
	a.step("a consumer joins the empty streams group", consumer)
	a.step("a classic member joins the empty streams group", join)
	a.list("list after the downgrade")
	a.step("fetch after the downgrade", a.fetch(nil, -1))

	consumer.Group = "consumers"
	a.send(consumer)
	a.send(&kmsg.ConsumerGroupHeartbeatRequest{Group: consumer.Group, MemberID: "m", MemberEpoch: -1})
	a.member("b").beat("joins an empty consumer group", func(r heartbeat) { r.Group = consumer.Group })
}
