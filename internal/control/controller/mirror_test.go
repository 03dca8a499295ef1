package controller

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

var mirrorID = kafka.UUID{7, 7}

// mirrorCluster has the brokers 1 and 2, and a link east with the topic t, whose two partitions are in epoch 4 at the
// source.
type mirrorCluster struct{ *cluster }

func eastDefinition() *extension.MirrorDefinition {
	return &extension.MirrorDefinition{
		MirrorSettings:  extension.MirrorSettings{Bootstrap: []string{"east:9092"}, ACLs: true},
		SourceClusterID: "source", Properties: map[string]string{"sasl.password": "secret"},
	}
}

func newMirrorCluster(t *testing.T) mirrorCluster {
	t.Parallel()
	k := mirrorCluster{newCluster(t)}
	k.start(1, 2)
	k.change(extension.MirrorChange{Action: extension.MirrorCreate, Definition: eastDefinition()}, nil)
	k.discover("t", mirrorID)
	return k
}

// change sends a request for the link east, and checks that it fails with want, which may be nil.
func (k mirrorCluster) change(change extension.MirrorChange, want error) {
	k.t.Helper()
	change.Link = "east"
	if got := k.apply(k.c.ChangeMirror(k.at(), change)).Err; !errors.Is(got, want) {
		k.t.Fatalf("%s: got %v, want %v", change.Action, got, want)
	}
}

// act applies an action to t in its current state.
func (k mirrorCluster) act(action extension.MirrorAction, want error) {
	k.t.Helper()
	target := extension.MirrorTarget{ID: mirrorID, StateEpoch: k.state().StateEpoch}
	k.change(extension.MirrorChange{Action: action, Topics: []extension.MirrorTarget{target}}, want)
}

func (k mirrorCluster) state() *metadata.MirroredTopic { return k.c.Image().MirroredTopic(mirrorID) }

func (k mirrorCluster) expectState(want extension.MirrorState) {
	k.t.Helper()
	if got := k.state().State; got != want {
		k.t.Fatalf("the topic is %s, want %s", got, want)
	}
}

// linkReport returns an empty report of the broker that runs the link.
func (k mirrorCluster) linkReport() extension.MirrorReport {
	link, _ := k.c.Image().MirrorLink("east")
	return extension.MirrorReport{Broker: 1, Link: "east", LinkEpoch: link.Epoch}
}

func (k mirrorCluster) report(report extension.MirrorReport) extension.MirrorChanged {
	k.t.Helper()
	return k.must(k.c.ReportMirror(k.at(), report)).Reply.(extension.MirrorChanged)
}

func (k mirrorCluster) discover(name string, id kafka.UUID) extension.MirrorChanged {
	report := k.linkReport()
	report.Sources = []extension.MirrorSourceNews{{
		Topic: name, ID: id, Partitions: 2, ReplicationFactor: 3, SourceEpoch: 4,
		Settings: map[string]*string{"retention.ms": new("5")},
	}}
	return k.report(report)
}

// sourceShows reports news about t.
func (k mirrorCluster) sourceShows(news extension.MirrorSourceNews) extension.MirrorChanged {
	report := k.linkReport()
	news.Topic, news.ID, news.StateEpoch = "t", mirrorID, k.state().StateEpoch
	report.Sources = []extension.MirrorSourceNews{news}
	return k.report(report)
}

// leaderReport returns the report of the current leader of a partition of t.
func (k mirrorCluster) leaderReport(p extension.MirrorPartition) extension.MirrorReport {
	p.TopicID, p.StateEpoch = mirrorID, k.state().StateEpoch
	return extension.MirrorReport{Broker: k.partition("t", p.Partition).Leader, Leaders: []extension.MirrorPartition{p}}
}

func (k mirrorCluster) expectEpochs(want ...int32) {
	k.t.Helper()
	var got []int32
	topic, _ := k.c.Image().Topic("t")
	for _, p := range topic.Partitions().All() {
		got = append(got, p.LeaderEpoch)
	}
	if !slices.Equal(got, want) {
		k.t.Fatalf("the leader epochs are %v, want %v", got, want)
	}
}

func (k mirrorCluster) grow(count int32) *Error {
	req := &kmsg.CreatePartitionsRequest{Topics: []kmsg.CreatePartitionsRequestTopic{{Topic: "t", Count: count}}}
	return k.must(k.c.CreatePartitions(k.at(), req)).Reply.(CreatePartitionsReply).Topics[0].Err
}

func (k mirrorCluster) alter(name, value string) *Error {
	req := &kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "t",
		Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: name, Value: &value}},
	}}}
	return k.must(k.c.IncrementalAlterConfigs(k.at(), req)).Reply.(AlterConfigsReply).Resources[0].Err
}

var truncatedSource = extension.MirrorPartition{
	Failure: &extension.MirrorFailure{Cause: extension.MirrorSourceTruncated},
}

func TestAMirrorStaysFarAboveTheLeaderEpochsOfItsSource(t *testing.T) {
	k := newMirrorCluster(t)
	k.expectEpochs(100_004, 100_004)
	if replicas := k.partition("t", 0).Replicas; len(replicas) != 2 {
		t.Errorf("the replicas are %v, want as many of the source's 3 as there are brokers", replicas)
	}
	k.sourceShows(extension.MirrorSourceNews{Partitions: 3, SourceEpoch: 50_004})
	k.expectEpochs(100_004, 100_004, 150_004)
	k.report(k.leaderReport(extension.MirrorPartition{SourceEpoch: 50_005}))
	k.expectEpochs(150_005, 150_005, 150_004)
	if changed := k.sourceShows(extension.MirrorSourceNews{SourceEpoch: math.MaxInt32 - 1}); len(changed.Problems) != 1 {
		t.Errorf("got %+v, want a problem for an epoch that would wrap around", changed)
	}
	k.expectEpochs(150_005, 150_005, 150_004)
}

func TestAPromotionGivesAllPartitionsOneNewEpochInOneBatch(t *testing.T) {
	k := newMirrorCluster(t)
	k.sourceShows(extension.MirrorSourceNews{Partitions: 3, SourceEpoch: 9})
	leader := k.partition("t", 1).Leader
	result := k.must(k.c.ChangeMirror(k.at(), extension.MirrorChange{
		Link: "east", Action: extension.MirrorPromote, Topics: []extension.MirrorTarget{{ID: mirrorID, StateEpoch: 1}},
	}))
	k.reloadFromSnapshot()
	k.expectEpochs(100_010, 100_010, 100_010)
	if got := k.state().Promotion; !result.Atomic || got.LeaderEpoch != 100_010 || got.Complete() ||
		k.partition("t", 1).Leader != leader {
		t.Errorf("got %+v, atomic %v; want one batch with the same leaders and unknown ends", got, result.Atomic)
	}
	k.act(extension.MirrorForce, nil)
	k.act(extension.MirrorResume, ErrInvalidRequest)
	if err := k.grow(4); err != nil || k.state().Promotion.Forced {
		t.Fatalf("got %v and %+v, want a planned promotion that accepts partitions", err, k.state().Promotion)
	}
	k.expectEpochs(100_010, 100_010, 100_010, 100_010)
}

func TestOnlyAForcedPromotionSurvivesAChangeOfState(t *testing.T) {
	k := newMirrorCluster(t)
	seen := []extension.MirrorTarget{{ID: mirrorID, StateEpoch: k.state().StateEpoch}}
	k.act(extension.MirrorPause, nil)
	k.act(extension.MirrorPromote, ErrInvalidRequest)
	k.act(extension.MirrorResume, nil)
	k.expectEpochs(100_004, 100_004)
	k.change(extension.MirrorChange{Action: extension.MirrorPromote, Topics: seen}, ErrInvalidUpdateVersion)
	k.change(extension.MirrorChange{Action: extension.MirrorForce, Topics: seen}, nil)
	k.expectState(extension.MirrorPromoted)
}

func TestStaleReportsChangeNothing(t *testing.T) {
	k := newMirrorCluster(t)
	beforePause := k.leaderReport(truncatedSource)
	k.act(extension.MirrorPause, nil)
	k.act(extension.MirrorResume, nil)
	ofFollower := k.leaderReport(truncatedSource)
	ofFollower.Broker = 3 - ofFollower.Broker
	newTopic := k.linkReport()
	newTopic.Sources = []extension.MirrorSourceNews{{Topic: "u", ID: kafka.UUID{8, 8}, Partitions: 1}}
	ofOtherBroker, ofEarlierLink := newTopic, newTopic
	ofOtherBroker.Broker = 2
	ofEarlierLink.LinkEpoch--
	for name, report := range map[string]extension.MirrorReport{
		"from an earlier state": beforePause, "of a follower": ofFollower, "of a broker that does not run the link": ofOtherBroker,
		"from an earlier definition": ofEarlierLink,
	} {
		if recs := k.c.ReportMirror(k.at(), report).Records; len(recs) > 0 {
			t.Errorf("a report %s writes %s, want nothing", name, kinds(recs))
		}
	}
	k.change(extension.MirrorChange{Action: extension.MirrorPromote, WholeLink: true}, nil)
	if recs := k.c.ReportMirror(k.at(), newTopic).Records; len(recs) > 0 {
		t.Errorf("a promoted link writes %s for a new topic, want nothing", kinds(recs))
	}
}

func TestAFailedTopicRewindsOnlyOnRequestAndFollowsOnceAllPartitionsHave(t *testing.T) {
	k := newMirrorCluster(t)
	k.report(k.leaderReport(truncatedSource))
	k.expectState(extension.MirrorFailed)
	k.act(extension.MirrorResume, nil)
	k.expectState(extension.MirrorFollowing)
	k.report(k.leaderReport(truncatedSource))
	k.act(extension.MirrorTruncate, nil)
	k.expectEpochs(100_005, 100_005)
	for range 2 {
		k.report(k.leaderReport(extension.MirrorPartition{Partition: 1, Rewound: true}))
	}
	k.expectState(extension.MirrorRewinding)
	k.report(k.leaderReport(extension.MirrorPartition{Partition: 0, Rewound: true}))
	k.expectState(extension.MirrorFollowing)
	k.expectEpochs(100_006, 100_006)

	k.sourceShows(extension.MirrorSourceNews{Failure: &extension.MirrorFailure{Cause: extension.MirrorSourceDeleted}})
	k.act(extension.MirrorTruncate, ErrInvalidRequest)
}

// rewindWithMinISR makes t rewind, with a minimum of two in-sync replicas.
func (k mirrorCluster) rewindWithMinISR() {
	k.setTopicSetting("t", "min.insync.replicas", "2")
	k.report(k.leaderReport(truncatedSource))
	k.act(extension.MirrorTruncate, nil)
}

func TestAReplicaThatMissesARewindingIsNoLongerEligible(t *testing.T) {
	for name, finish := range map[string]func(mirrorCluster){
		"the partition rewinds first": func(k mirrorCluster) {
			k.report(k.leaderReport(extension.MirrorPartition{Partition: 0, Rewound: true}))
		},
		"the partition rewinds last": func(k mirrorCluster) {
			k.report(k.leaderReport(extension.MirrorPartition{Partition: 1, Rewound: true}))
			k.report(k.leaderReport(extension.MirrorPartition{Partition: 0, Rewound: true}))
		},
		"forced promotion": func(k mirrorCluster) { k.act(extension.MirrorForce, nil) },
	} {
		t.Run(name, func(t *testing.T) {
			k := newMirrorCluster(t)
			k.rewindWithMinISR()
			k.fence(2)
			if p := k.partition("t", 0); !slices.Equal(p.ELR, []int32{2}) {
				t.Fatalf("during the rewinding the ELR is %v, want [2]", p.ELR)
			}
			finish(k)
			if p := k.partition("t", 0); len(p.ELR) > 0 {
				t.Errorf("after the rewinding the ELR is %v, want none", p.ELR)
			}
		})
	}
}

func TestAReplicaThatLeavesTheISRAfterItHasRewoundStaysEligible(t *testing.T) {
	k := newMirrorCluster(t)
	k.rewindWithMinISR()
	k.report(k.leaderReport(extension.MirrorPartition{Partition: 0, Rewound: true}))
	k.fence(2)
	k.report(k.leaderReport(extension.MirrorPartition{Partition: 1, Rewound: true}))
	k.expectState(extension.MirrorFollowing)
	if first, second := k.partition("t", 0).ELR, k.partition("t", 1).ELR; !slices.Equal(first, []int32{2}) || len(second) > 0 {
		t.Errorf("the ELRs are %v and %v, want [2] and none", first, second)
	}
}

func TestRecordsLeftAtTheSourceAreRecordedAndReportedOnce(t *testing.T) {
	k := newMirrorCluster(t)
	k.act(extension.MirrorForce, nil)
	var notes []string
	collect := func(changed extension.MirrorChanged) {
		for _, n := range changed.Notes {
			notes = append(notes, fmt.Sprint(n.Reason, " ", *n.Partition, ": ", n.From, "-", n.To))
		}
	}
	endsAt := func(partition int32, end int64) {
		collect(k.report(k.leaderReport(extension.MirrorPartition{
			Partition: partition, Promoted: &extension.PromotedPartition{End: end},
		})))
	}
	endsAt(0, 60)
	endsAt(0, 70) // after retention has removed the start of the promotion's epoch
	collect(k.sourceShows(extension.MirrorSourceNews{SourceEnds: []int64{100, 5, 3}}))
	collect(k.sourceShows(extension.MirrorSourceNews{SourceEnds: []int64{110, -1, 3}}))
	endsAt(1, 4)
	left := string(events.MirrorRecordsLeft)
	if want := []string{left + " 0: 60-100", left + " 2: 0-3", left + " 1: 4-5"}; !slices.Equal(notes, want) {
		t.Errorf("got the notes %q, want %q", notes, want)
	}
	if got, want := fmt.Sprint(k.state().Promotion.Partitions), "[{0 60 110 []} {1 4 5 []} {2 0 3 []}]"; got != want {
		t.Errorf("got the partitions %s, want %s", got, want)
	}
}

func TestOnlyTheLatestMissedRangesOfAPartitionAreKept(t *testing.T) {
	k := newMirrorCluster(t)
	var all []extension.MissedRange
	for i := range int64(maxMissedRanges + 2) {
		all = append(all, extension.MissedRange{From: 10 * i, To: 10*i + 5})
	}
	report := k.leaderReport(extension.MirrorPartition{Missed: all})
	if first, again := k.report(report), k.report(report); len(first.Notes) != len(all) || len(again.Notes) != 0 {
		t.Errorf("got %d notes and then %d, want one for each range and then none", len(first.Notes), len(again.Notes))
	}
	if got := k.state().Missed; !slices.Equal(got, all[2:]) {
		t.Errorf("got %v, want %v", got, all[2:])
	}
}

func TestClientsCannotChangeWhatFollowsTheSource(t *testing.T) {
	k := newMirrorCluster(t)
	for what, err := range map[string]*Error{"partitions": k.grow(3), "retention": k.alter("retention.ms", "6")} {
		if err == nil || !errors.Is(err, ErrPolicyViolation) {
			t.Errorf("changing the %s: got %v, want POLICY_VIOLATION", what, err)
		}
	}
	for name, value := range map[string]string{"retention.ms": "5", "min.insync.replicas": "2"} {
		if err := k.alter(name, value); err != nil {
			t.Errorf("setting %s=%s: got %v, want success", name, value, err)
		}
	}
	k.act(extension.MirrorForce, nil)
	if err := k.alter("retention.ms", "6"); err != nil {
		t.Errorf("after the promotion: got %v, want success", err)
	}
}

func TestADeletedMirrorIsNotCreatedAgainAndIsUndeletedAsAMirror(t *testing.T) {
	k := newMirrorCluster(t)
	k.change(extension.MirrorChange{Action: extension.MirrorDelete}, ErrPolicyViolation)
	k.deleteAs("", "t")
	k.undelete("t", mirrorID, nil)
	k.expectState(extension.MirrorFollowing)

	k.deleteAs("", "t")
	k.must(k.c.PurgeTopic(k.at(), "t", mirrorID))
	k.runPeriodicTasks(2 * time.Second)
	k.discover("t", mirrorID)
	if _, exists := k.c.Image().Topic("t"); exists {
		t.Error("the link has created the deleted topic again, want it to stay deleted")
	}
	k.change(extension.MirrorChange{Action: extension.MirrorDelete}, nil)
	if state := k.state(); state != nil {
		t.Errorf("the state %+v is kept without its topic and its link, want none", state)
	}
}

func TestAMirrorThatIsUndeletedWithoutItsLinkCanBePromotedByForce(t *testing.T) {
	k := newMirrorCluster(t)
	k.deleteAs("", "t")
	k.change(extension.MirrorChange{Action: extension.MirrorDelete}, nil)
	k.undelete("t", mirrorID, nil)
	k.act(extension.MirrorResume, ErrResourceNotFound)
	k.act(extension.MirrorForce, nil)
	k.expectState(extension.MirrorPromoted)
}

func TestAReversedTopicRewindsAboveTheEpochOfItsNewSource(t *testing.T) {
	k := newMirrorCluster(t)
	own := k.topic("own", []int32{1})
	reverse := extension.MirrorChange{
		Action: extension.MirrorReverse, Topics: []extension.MirrorTarget{{ID: own.ID, SourceEpoch: 100_001}},
	}
	for range 2 {
		k.change(reverse, nil)
		state, epoch := k.c.Image().MirroredTopic(own.ID), k.partition("own", 0).LeaderEpoch
		if state.State != extension.MirrorRewinding || state.ReversedAt != k.now.UnixMilli() || epoch != 200_001 {
			t.Fatalf("got %+v in leader epoch %d, want a topic that rewinds in 200001", state, epoch)
		}
	}
}

func TestTheFirstLinkMovesTheProducerIDsOutOfTheRangeOfKafka(t *testing.T) {
	k := newMirrorCluster(t)
	req := &kmsg.AllocateProducerIDsRequest{BrokerID: 1, BrokerEpoch: k.broker(1).Epoch}
	first := k.must(k.c.AllocateProducerIDs(k.at(), req)).Reply.(AllocateProducerIDsReply).Start
	k.must(k.c.ChangeMirror(k.at(), extension.MirrorChange{
		Link: "west", Action: extension.MirrorCreate, Definition: eastDefinition(),
	}))
	second := k.must(k.c.AllocateProducerIDs(k.at(), req)).Reply.(AllocateProducerIDsReply).Start
	if first < 1<<52 || first >= 1<<53 || second != first+ProducerIDBlock {
		t.Errorf("the blocks start at %d and %d, want consecutive ones between 2^52 and 2^53", first, second)
	}
	if img := k.c.Image(); img.IssuedProducerID(0) || !img.IssuedProducerID(first) {
		t.Error("want only the IDs after the move to count as issued")
	}
}

func TestALinkIsDefinedOnceAndKeepsItsSource(t *testing.T) {
	k := newMirrorCluster(t)
	define := func(action extension.MirrorAction, edit func(*extension.MirrorDefinition), want error) {
		t.Helper()
		definition := eastDefinition()
		edit(definition)
		k.change(extension.MirrorChange{Action: action, Definition: definition}, want)
	}
	define(extension.MirrorCreate, func(*extension.MirrorDefinition) {}, nil)
	define(extension.MirrorCreate, func(d *extension.MirrorDefinition) { d.Topics = "a" }, ErrDuplicateResource)
	for _, invalid := range []func(*extension.MirrorDefinition){
		func(d *extension.MirrorDefinition) { d.SourceClusterID = "other" },
		func(d *extension.MirrorDefinition) { d.Topics = "a)|(b" },
		func(d *extension.MirrorDefinition) { d.Bootstrap = []string{"east"} },
		func(d *extension.MirrorDefinition) { d.Bootstrap = nil },
		func(d *extension.MirrorDefinition) {
			d.Bootstrap, d.Properties = append(d.Bootstrap, "thief:9092"), nil
		},
		func(d *extension.MirrorDefinition) { d.BytesPerSecond = -1 },
	} {
		define(extension.MirrorUpdate, invalid, ErrInvalidRequest)
	}
	before, _ := k.c.Image().MirrorLink("east")
	define(extension.MirrorUpdate, func(d *extension.MirrorDefinition) { d.Properties, d.BytesPerSecond = nil, 5 }, nil)
	if after, _ := k.c.Image().MirrorLink("east"); after.Epoch == before.Epoch ||
		!slices.Equal(after.Properties, before.Properties) {
		t.Errorf("got %+v, want a new epoch with the same properties", after)
	}
}

func TestALinkRemovesOnlyTheACLsThatItHasCopied(t *testing.T) {
	k := newMirrorCluster(t)
	k.must(k.c.CreateACLs(k.at(), &kmsg.CreateACLsRequest{Creations: []kmsg.CreateACLsRequestCreation{{
		ResourceType: 2, ResourceName: "t", ResourcePatternType: 3, Principal: "User:local", Host: "*", Operation: 3,
		PermissionType: 3,
	}}}))
	report := k.linkReport()
	for _, principal := range []string{"User:local", "User:remote"} {
		report.AddACLs = append(report.AddACLs, extension.MirrorACL{
			ResourceType: 2, ResourceName: "t", PatternType: 3, Principal: principal, Host: "*", Operation: 3,
			PermissionType: 3,
		})
	}
	k.report(report)
	report = k.linkReport()
	for id := range k.c.Image().ACLs().All() {
		report.RemoveACLs = append(report.RemoveACLs, id)
	}
	k.report(report)
	left := DescribeACLs(k.c.Image(), ACLFilter{
		ResourceType: aclAny, PatternType: aclAny, Operation: aclAny, PermissionType: aclAny,
	})
	if len(report.RemoveACLs) != 2 || len(left) != 1 || left[0].Principal != "User:local" {
		t.Errorf("%d of %d ACLs are left, want only the local one of 2", len(left), len(report.RemoveACLs))
	}
}
