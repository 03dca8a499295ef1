package group

import (
	"fmt"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/timeline"
)

// Invalid heartbeats change nothing, and only a full heartbeat gets an unchanged assignment again.
func TestInvalidAndPartialHeartbeats(t *testing.T) { runScript(t, "invalid_heartbeats") }

// The group epoch rises when a vote changes the selected assignor, and only then.
func TestAssignorVotes(t *testing.T) { runScript(t, "assignor_votes") }

// A group is Assigning, then Reconciling, then Stable, and can be deleted once it is Empty.
func TestConsumerGroupStates(t *testing.T) { runScript(t, "consumer_group_states") }

// A regular expression is resolved again only if that can change it, and is removed with its last subscriber.
func TestRegexLifecycle(t *testing.T) { runScript(t, "regex_lifecycle") }

// A classic member of a consumer group needs a common protocol and room, and must sync in time.
func TestClassicMemberJoinsConsumers(t *testing.T) { runScript(t, "classic_member_joins_consumers") }

// KAFKA-12759. The order of the topics does not matter.
func TestStaticMemberThatRestartsWithOtherTopicsCausesARebalance(t *testing.T) {
	runScript(t, "static_member_changes_its_topics")
}

// After a failover or a restore, the coordinator has a group's offsets but not its members.
func TestRunningMemberOfAnUnknownGroupJoinsAgain(t *testing.T) {
	runScript(t, "member_of_an_unknown_group")
}

// A classic member of a consumer group keeps its own session and rebalance timeouts.
func TestClassicMemberTimers(t *testing.T) { runScript(t, "classic_member_timers") }

// A removal whose write fails is repeated, and members that are gone leave no timers.
func TestFailedRemovals(t *testing.T) { runScript(t, "failed_removals") }

// A member gives up unsubscribed topics without waiting for the next target assignment.
func TestUnsubscribingBetweenTargets(t *testing.T) { runScript(t, "unsubscribing_between_targets") }

// Each rebalance of a classic group names its first trigger, and each departure its reason.
func TestClassicEvents(t *testing.T) { runScript(t, "classic_events") }

// SyncGroup renews a session, a waiting member does not expire, and pending members delay a rebalance.
func TestClassicSessions(t *testing.T) { runScript(t, "classic_sessions") }

// A static member's restart fences its waiting requests, and is undone if its write fails.
func TestStaticRestarts(t *testing.T) { runScript(t, "static_restarts") }

// Every string that a client chooses counts towards the memory bound, and is rejected if it does not fit.
func TestClientStringsAreCharged(t *testing.T) {
	t.Parallel()
	const size = 20_000
	join := []string{"join A v=3", "at 0"}
	stable := []string{"join A instance=i", "at 0", "sync A id=i-u1 gen=1"}
	consumers := []string{"hb a names=T"}
	for _, c := range []struct {
		before []string
		step   string
	}{
		{nil, "join A v=3 g=%s"}, {nil, "join %s v=3"}, {nil, "join %s"}, {nil, "join A instance=%s"},
		{nil, "join A v=3 protocols=%s:a"}, {nil, "join A v=3 protocols=a:%s"},
		{join, "sync A id=A-u1 gen=1 assign=A-u1:%s"}, {join, "join A id=A-u1 protocols=range:%s"},
		{stable, "join A instance=i protocols=range:%s"},
		{nil, "hb a names=T g=%s"}, {nil, "hb a names=T id=%s"}, {nil, "hb %s id=a names=T"}, {nil, "hb a names=%s"},
		{nil, "hb a regex=%s"}, {nil, "hb a names=T rack=%s"}, {nil, "hb a names=T instance=%s"},
		{consumers, "hb a epoch=2 names=%s"}, {consumers, "join-topics B topics=T protocols=%s"},
		{consumers, "join-topics B topics=%s"},
		{nil, "commit A T-0=1 g=%s"}, {nil, "commit A T-0=1 metadata=%s"}, {nil, "commit A T-0=1 metadata=%s g="},
		{[]string{"commit A T-0=1"}, "txn-commit A T-0=1 producer=1 metadata=%s"},
	} {
		for _, limit := range []int64{1 << 30, size} {
			memory := &timeline.Memory{Max: limit}
			r := newRig(Config{InitialRebalanceDelay: -1, MaxSizes: fixed(MaxSizes{OffsetMetadata: size}), Memory: memory})
			r.steps(t, append([]string{"topics T:1"}, c.before...)...)
			before := memory.Bytes()
			r.out.Reset()
			r.steps(t, fmt.Sprintf(c.step, strings.Repeat("x", size)))
			grown, out := memory.Bytes()-before, r.out.String()
			rejected := strings.Contains(out, "MAX_SIZE_REACHED") || strings.Contains(out, "IS_FULL")
			if rejected != (limit == size) || (!rejected && grown < size-10) || (rejected && grown > 0) {
				t.Errorf("%s with a limit of %d: rejected %t, grew by %d", c.step, limit, rejected, grown)
			}
		}
	}
}

// The estimate of each stored value grows with each of its parts.
func TestEstimatesCoverEveryField(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("x", 5000)
	many := []TopicPartitions{{Partitions: make([]int32, 5000)}}
	member := func(m GroupMetadataMember) int64 {
		return groupValueBytes("", &GroupMetadataValue{Members: []GroupMetadataMember{m}})
	}
	for i, n := range []int64{
		groupValueBytes(long, &GroupMetadataValue{}), member(GroupMetadataMember{MemberID: long}),
		member(GroupMetadataMember{ClientID: long}), member(GroupMetadataMember{ClientHost: long}),
		member(GroupMetadataMember{Subscription: []byte(long)}), member(GroupMetadataMember{Assignment: []byte(long)}),
		consumerMemberBytes(long, &ConsumerMemberValue{}),
		consumerMemberBytes("", &ConsumerMemberValue{ClientHost: long}),
		consumerMemberBytes("", &ConsumerMemberValue{Assignor: &long}),
		consumerMemberBytes("", &ConsumerMemberValue{Topics: []string{long}}),
		targetBytes(long, &ConsumerTargetMemberValue{}), targetBytes("", &ConsumerTargetMemberValue{Partitions: many}),
		currentBytes("", &ConsumerCurrentValue{Assigned: many}),
		currentBytes("", &ConsumerCurrentValue{Revoking: many}),
		regexBytes(long, &ConsumerRegexValue{}), regexBytes("", &ConsumerRegexValue{Topics: []string{long}}),
		offsetBytes("", long, &OffsetCommitValue{}), (&pendingMember{id: long}).bytes(),
		(&classicGroup{id: long}).bytes(),
	} {
		if n < int64(len(long)) {
			t.Errorf("value %d counts as %d bytes", i, n)
		}
	}
}

// When memory is full, requests that replace state by state of the same size still succeed.
func TestFullMemoryAdmitsUnchangedMembers(t *testing.T) {
	t.Parallel()
	r := newRig(Config{InitialRebalanceDelay: -1})
	r.steps(t, "topics T:1", "join A instance=i", "at 0", "sync A id=i-u1 gen=1 assign=i-u1:abc", "hb a names=T g=new",
		"join-topics B topics=T g=new instance=j v=5", "commit A T-0=1 g=simple")
	r.config.Memory.Max = 1
	r.out.Reset()
	r.steps(t, "join A instance=i", "join A id=i-u3 instance=i", "sync A id=i-u3 gen=2 assign=i-u3:xyz",
		"hb a epoch=2 names=T g=new", "join-topics B topics=T g=new instance=j v=5", "commit A T-0=2 g=simple")
	if out := r.out.String(); strings.Contains(out, "MAX_SIZE") || strings.Contains(out, "IS_FULL") ||
		strings.Count(out, "<-") != 6 {
		t.Error(out)
	}
}

func TestJoinLimitsAreInclusive(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		session         int32
		protocols, kind int
		want            error
	}{
		{6000, 32, 255, nil}, {1_800_000, 1, 1, nil}, {5999, 1, 1, ErrInvalidSessionTimeout},
		{1_800_001, 1, 1, ErrInvalidSessionTimeout}, {6000, 33, 1, ErrInconsistentGroupProtocol},
		{6000, 1, 256, ErrInconsistentGroupProtocol},
	} {
		req := joinRequest("g", "", "", c.session, 0, strings.Repeat("p,", c.protocols))
		req.ProtocolType = strings.Repeat("x", c.kind)
		if err := (Config{}).ValidateJoin(req); err != c.want {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

// The embedded consumer protocol is read and written as franz-go does, in every version, and damage is detected.
func TestEmbeddedConsumerProtocol(t *testing.T) {
	t.Parallel()
	r := newRig(Config{})
	r.setTopics([]string{"T:3"})
	for version, want := range []string{"map[]", "map[T:[1 2]]", "map[T:[1 2]]", "map[T:[1 2]]r", "map[T:[1 2]]r"} {
		encoded := (&kmsg.ConsumerMemberMetadata{
			Version: int16(version), Topics: []string{"T", "U"}, UserData: []byte("data"), Generation: 7,
			Rack:            new("r"),
			OwnedPartitions: []kmsg.ConsumerMemberMetadataOwnedPartition{{Topic: "T", Partitions: []int32{1, 2}}},
		}).AppendTo(nil)
		if sub, ok := readSubscription(encoded); !ok ||
			fmt.Sprint(sub.topics, sub.owned, deref(sub.rack)) != "[T U] "+want {
			t.Errorf("version %d: %+v, %t", version, sub, ok)
		}
		if _, ok := readSubscription(encoded[:len(encoded)-1]); ok {
			t.Errorf("version %d: a truncated subscription is accepted", version)
		}
		assignment := kmsg.ConsumerMemberAssignment{
			Version: int16(min(version, 3)),
			Topics:  []kmsg.ConsumerMemberAssignmentTopic{{Topic: "T", Partitions: []int32{0, 2}}},
		}
		got := r.s.appendAssignment(int16(version), []TopicPartitions{{TopicID: idOf("T"), Partitions: []int32{0, 2}}})
		if string(got) != string(assignment.AppendTo(nil)) {
			t.Errorf("version %d: assignment %x", version, got)
		}
		assignment.UserData = []byte{1}
		if _, userData, ok := readAssignment(assignment.AppendTo(nil)); !userData || !ok {
			t.Errorf("version %d: user data %t, readable %t", version, userData, ok)
		}
	}
}

// Kafka writes partitions in hash order. Loading sorts them and keeps each with its epoch.
func TestUnsortedAssignmentsLoad(t *testing.T) {
	t.Parallel()
	unsorted := []TopicPartitions{
		{TopicID: idOf("V"), Partitions: []int32{1, 0}, Epochs: []int32{1}},
		{TopicID: idOf("T"), Partitions: []int32{2, 0, 1}, Epochs: []int32{7, 5, 6}},
	}
	for _, rec := range []Record{
		&ConsumerCurrentRecord{"g", "m", &ConsumerCurrentValue{Assigned: unsorted}},
		&ConsumerTargetMemberRecord{"g", "m", &ConsumerTargetMemberValue{Partitions: unsorted}},
	} {
		key, value, _ := EncodeRecord(rec)
		decoded, err := DecodeRecord(key, value)
		if err != nil || !strings.HasSuffix(describeConsumerRecord(decoded), " T:0@5,1@6,2@7;V:0,1") {
			t.Errorf("%s, %v", describeConsumerRecord(decoded), err)
		}
	}
}

// A record that ends early, has an unknown version or has a string that Kafka cannot read is rejected.
func TestDamagedAndOversizedRecords(t *testing.T) {
	t.Parallel()
	records := func(s string) []Record {
		return []Record{
			&OffsetCommitRecord{"g", "t", 0, &OffsetCommitValue{Metadata: s, ExpireTimestamp: -1,
				TopicID: kafka.UUID{1}}},
			&OffsetCommitRecord{"g", s, 0, &OffsetCommitValue{}},
			&GroupMetadataRecord{"g", &GroupMetadataValue{Members: []GroupMetadataMember{{ClientID: s}}}},
			&ConsumerMemberRecord{"g", "m", &ConsumerMemberValue{Topics: []string{s}}},
			&ConsumerMemberRecord{"g", "m", &ConsumerMemberValue{
				Classic: &ClassicMember{Protocols: []ClassicProtocol{{Name: s}}},
			}},
			&ConsumerRegexRecord{"g", s, &ConsumerRegexValue{}},
		}
	}
	for i, rec := range records("x") {
		key, value, _ := EncodeRecord(rec)
		damaged := [][2][]byte{{key, append([]byte{0, 5}, value[2:]...)}, {key, append([]byte{255, 255}, value[2:]...)}}
		for n := range key {
			damaged = append(damaged, [2][]byte{key[:n], value})
		}
		for n := range value {
			damaged = append(damaged, [2][]byte{key, value[:n]})
		}
		for _, d := range damaged {
			if _, err := DecodeRecord(d[0], d[1]); !strings.Contains(fmt.Sprintf("%T", err), "CorruptRecordError") {
				t.Errorf("record %d as %x: %v", i, d, err)
			}
		}
	}
	for size, want := range map[int]error{32767: nil, 32768: ErrRecordField} {
		for i, rec := range records(strings.Repeat("x", size)) {
			if _, _, err := EncodeRecord(rec); err != want {
				t.Errorf("record %d with %d bytes: %v", i, size, err)
			}
		}
	}
}

func TestFailedWritesFailTheirReplies(t *testing.T) {
	t.Parallel()
	got := (&CommitReply{Topics: []CommittedTopic{{Topic: "T", Partitions: []PartitionResult{
		{0, nil}, {1, ErrOffsetMetadataTooLarge},
	}}}}).Failed(ErrUnknownMemberID)
	if text := describeResponse(got); text != "commit T-0:UNKNOWN_MEMBER_ID T-1:OFFSET_METADATA_TOO_LARGE" {
		t.Error(text)
	}
}

// In a consumer group, offsets of unsubscribed topics expire, and the empty group goes with its last offset.
func TestConsumerOffsetsExpire(t *testing.T) { runScript(t, "consumer_offsets_expire") }

// After a failed downgrade the consumer group and its timers are back.
func TestDowngradeFails(t *testing.T) { runScript(t, "downgrade_fails") }

// An upgrade needs readable subscriptions and drops deleted topics. Groups with only offsets have no members.
func TestUpgradeLimitsAndSimpleGroups(t *testing.T) { runScript(t, "upgrade_limits") }

// The stored leader leads after a load, even if it is not the oldest member. Version 0 had no rebalance timeout.
func TestLoadRestoresLeaderAndTimeouts(t *testing.T) {
	t.Parallel()
	g := groupFromRecord("g", &GroupMetadataValue{Leader: new("b"), Members: []GroupMetadataMember{
		{MemberID: "a", SessionTimeoutMs: 7000, RebalanceTimeoutMs: -1}, {MemberID: "b", SessionTimeoutMs: 9000},
	}}, account{})
	if g.leader.id != "b" || g.rebalanceTimeout() != millis(7000) {
		t.Errorf("leader %s, rebalance timeout %v", g.leader.id, g.rebalanceTimeout())
	}
}

// Kafka 4.0 wrote a partition metadata record, which is removed with the next epoch or with the group.
func TestOldPartitionMetadataIsRemoved(t *testing.T) {
	t.Parallel()
	for _, step := range []string{"hb b names=T", "delete x"} {
		r := newRig(Config{})
		r.steps(t, "topics T:1", "hb a names=T", "hb a epoch=-1")
		r.append(rigRecord{producerID: -1, rec: &ConsumerPartitionsRecord{Group: "g", Present: true}})
		r.out.Reset()
		if r.steps(t, step); strings.Count(r.out.String(), "| 4 tombstone") != 1 {
			t.Errorf("%s:\n%s", step, r.out.String())
		}
	}
}

// A member in a state that a newer version wrote is reconciled afresh when it rejoins.
func TestUnknownMemberStateIsRepaired(t *testing.T) {
	t.Parallel()
	r := newRig(Config{})
	r.steps(t, "topics T:1", "hb m names=T")
	r.apply(Effects{Records: []Record{&ConsumerCurrentRecord{"g", "m", &ConsumerCurrentValue{Epoch: 2, State: 9}}}})
	if got := r.steps(t, "hb m epoch=2 owned=T:0"); got.Err != ErrFencedMemberEpoch {
		t.Errorf("with partitions: %+v", got)
	}
	if got := r.steps(t, "hb m names=T"); partitionWords(got.Assignment) != "T:0@2" {
		t.Errorf("without: %+v", got)
	}
}

// The rebalance timeout of a member that was revoking partitions runs again after a load.
func TestRevocationTimesOutAfterALoad(t *testing.T) {
	t.Parallel()
	r := newRig(Config{ConsumerSettings: consumerConfig(step{})})
	r.steps(t, "topics T:2", "hb a names=T rebalance=10000", "hb b names=T", "hb a epoch=2", "resign", "load",
		"at 10000")
	if members := r.s.DescribeConsumerGroup("g").Members; len(members) != 1 || members[0].ID != "b" {
		t.Errorf("%+v", members)
	}
}

func TestRegexLimitsAreInclusive(t *testing.T) {
	t.Parallel()
	for unit, most := range map[string]int{"a": 32767, "é": maxBeyondASCII, "(?:ab){2,500}": 66} {
		_, atLimit := CompileRegex(strings.Repeat(unit, most))
		if _, beyond := CompileRegex(strings.Repeat(unit, most+1)); atLimit != nil || beyond != errRegexTooLarge {
			t.Errorf("%s: %v, %v", unit, atLimit, beyond)
		}
	}
}
