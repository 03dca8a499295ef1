package group

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Classic groups at their limits and version boundaries, and joins that end a rebalance.
func TestClassicBoundaries(t *testing.T) { runScript(t, "classic_boundaries") }

// Consumer groups at their limits and version boundaries, and timers and jobs that outlive their group.
func TestConsumerBoundaries(t *testing.T) { runScript(t, "consumer_boundaries") }

// A commit needs memory only for its growth, partition by partition.
func TestOffsetMemory(t *testing.T) { runScript(t, "offset_memory") }

func TestFetchOfAllOffsetsReportsTopicIDs(t *testing.T) {
	t.Parallel()
	r := newRig(Config{})
	r.steps(t, "commit x T-0=1 tid=id", "commit x T-1=1", "commit x U-0=1")
	all := r.s.FetchCommitted(FetchRequest{Group: "g", All: true}).Topics
	if len(all) != 2 || all[0].TopicID != idOf("id") || all[1].TopicID != idOf("") {
		t.Errorf("all topics: %+v", all)
	}
	named := r.s.FetchCommitted(FetchRequest{Group: "g", Topics: []FetchTopic{{Topic: "T", Partitions: []int32{0}}}})
	if got := named.Topics[0]; got.TopicID != idOf("") || got.Partitions[0].Offset != 1 {
		t.Errorf("by name: %+v", got)
	}
}

func TestStableFetchChecksTheMemberEpoch(t *testing.T) {
	t.Parallel()
	r := newRig(Config{})
	r.steps(t, "topics T:1", "hb a names=T")
	for epoch, want := range map[int32]error{1: ErrStaleMemberEpoch, 2: nil} {
		fx := r.s.FetchStable(1, FetchRequest{Group: "g", All: true, From: &Fetcher{new("a"), epoch}})
		if len(fx.Replies) != 1 || fx.Replies[0].Response.(*FetchReply).Err != want {
			t.Errorf("epoch %d: %+v, want one reply with %v", epoch, fx.Replies, want)
		}
	}
}

func TestPositionsListsOnlyWholeGroups(t *testing.T) {
	t.Parallel()
	r := newRig(Config{})
	r.steps(t, "commit x T-0=7 g=small", "commit x T-0=1 T-1=1 T-2=1 g=large")
	small := []Position{{"small", kafka.TopicPartition{Topic: "T"}, extension.LagPosition{Offset: 7}}}
	if commits, omitted := r.s.Positions(r.now, 2); !reflect.DeepEqual(commits, small) || omitted != 3 {
		t.Errorf("limit 2: %v, %d omitted", commits, omitted)
	}
	if commits, omitted := r.s.Positions(r.now, 3); len(commits) > 3 || len(commits)+omitted != 4 {
		t.Errorf("limit 3: %v, %d omitted", commits, omitted)
	}
	if commits, omitted := r.s.Positions(r.now, 4); len(commits) != 4 || omitted != 0 {
		t.Errorf("limit 4: %v, %d omitted", commits, omitted)
	}
}

func TestWriteIsFinishedOnlyOnce(t *testing.T) {
	t.Parallel()
	s, calls := NewShard(Config{}), 0
	var fx Effects
	s.onFinish(&fx, func(WriteID, time.Time, error, *Effects) { calls++ })
	s.Finish(time.Time{}, fx.Write, ErrCoordinatorNotAvailable)
	if s.Finish(time.Time{}, fx.Write, nil); calls != 1 {
		t.Errorf("the callback ran %d times", calls)
	}
}

// Unknown tagged fields are skipped, but they must be complete.
func TestTaggedFieldsOfClassicGroups(t *testing.T) {
	t.Parallel()
	const empty = "0004 01 00000003 00 00 0000018bcfe56800 01 "
	for tags, valid := range map[string]bool{
		"00": true, "02 07 01 aa 08 00": true, "": false, "01 07 02 aa": false, "02 07 00": false,
		"01 07 ffffffff0f": false,
	} {
		if _, err := DecodeRecord(unhex(t, "0002 0001 67"), unhex(t, empty+tags)); (err == nil) != valid {
			t.Errorf("tags %q: %v", tags, err)
		}
	}
}

// A loaded record equals the one that the coordinator built.
func TestEmptyTopicListsAreReadAsNil(t *testing.T) {
	t.Parallel()
	for _, rec := range []Record{
		&ConsumerMemberRecord{"g", "m", &ConsumerMemberValue{}}, &ConsumerRegexRecord{"g", "r", &ConsumerRegexValue{}},
		&ConsumerTargetMemberRecord{"g", "m", &ConsumerTargetMemberValue{}},
		&ConsumerCurrentRecord{"g", "m", &ConsumerCurrentValue{}},
	} {
		key, value, err := EncodeRecord(rec)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := DecodeRecord(key, value); err != nil || !reflect.DeepEqual(got, rec) {
			t.Errorf("%s is not read back: %v", describeConsumerRecord(rec), err)
		}
	}
}

// A partly compacted log can have a member without an assignment, and a regular expression without a subscriber.
func TestPartlyCompactedConsumerGroup(t *testing.T) {
	t.Parallel()
	r := newRig(Config{})
	r.apply(Effects{Records: []Record{
		&ConsumerMemberRecord{"g", "m", &ConsumerMemberValue{}}, &ConsumerRegexRecord{"g", "r", &ConsumerRegexValue{}},
	}})
	d := r.s.DescribeConsumerGroup("g")
	if got := fmt.Sprint(d.State, len(d.Members), r.s.ListGroups(r.now, nil, nil)); got !=
		"Reconciling1 [{g consumer Reconciling consumer}]" {
		t.Error(got)
	}
	r.out.Reset()
	r.steps(t, "hb m epoch=-1", "delete x")
	if out := r.out.String(); !strings.Contains(out, `16 "r" tombstone`) || r.config.Memory.Bytes() != 0 {
		t.Errorf("%d bytes are held after\n%s", r.config.Memory.Bytes(), out)
	}
}

func TestOffsetsOfProducerZeroAreTransactional(t *testing.T) {
	t.Parallel()
	r := newRig(Config{})
	r.steps(t, "txn-commit x T-0=1 producer=0")
	if got := r.s.FetchCommitted(FetchRequest{Group: "g", All: true}); len(got.Topics) > 0 {
		t.Errorf("visible before the commit marker: %+v", got)
	}
}

func TestFailedFirstJoinLeavesNoSoftState(t *testing.T) {
	t.Parallel()
	r := newRig(Config{})
	r.steps(t, "hold", "hb a names=T", "at 1000", "hb b names=T", "fail NOT_AVAILABLE", "at 45000")
	if len(r.s.soft.consumers) != 1 {
		t.Error("the group is dropped while a member's timer runs")
	}
	if r.steps(t, "at 46000"); len(r.s.soft.consumers) != 0 {
		t.Error("the group is kept after its last timer")
	}
}

// Members in racks a and b swap partitions to make them local (KIP-881).
func TestRackAlignmentExamples(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name             string
		copartitioned    bool
		racks            string // for T and U, the rack of each partition
		previous         string // of the member in rack a
		assigned, wanted string
	}{
		{"a partition that moves anyway is swapped first", false, "bba", "T:1", "T:0,1 T:2", "T:1,2 T:0"},
		{"the same for the other partition", false, "bba", "T:0", "T:0,1 T:2", "T:0,2 T:1"},
		{"topics are aligned separately", false, "ba ab", "-", "T:0;U:0 T:1;U:1", "T:1;U:0 T:0;U:1"},
		{"copartitioned topics move together", true, "ba ba", "-", "T:0;U:0 T:1;U:1", "T:1;U:1 T:0;U:0"},
		{"copartitioned topics need a common rack", true, "ba ab", "-", "T:0;U:0 T:1;U:1", "T:0;U:0 T:1;U:1"},
		{"only equal assignments are copartitioned", true, "ba ba", "-", "T:0;U:1 T:1;U:0", "T:1;U:1 T:0;U:0"},
	} {
		parse := func(text string) ownedSet {
			set := ownedSet{}
			for _, topic := range requestTopics(text) {
				for _, p := range topic.Partitions {
					set[kafka.TopicIDPartition{TopicID: topic.TopicID, Partition: p}] = struct{}{}
				}
			}
			return set
		}
		members := []assignee{{rack: "a", previous: listOf(parse(c.previous))}, {rack: "b"}}
		target := convert(strings.Fields(c.assigned), parse)
		alignRacks(members, target, c.copartitioned, func(p kafka.TopicIDPartition) []string {
			return []string{string(strings.Fields(c.racks)[p.TopicID[0]-'T'][p.Partition])}
		})
		if got := strings.Join(setWords(target), " "); got != c.wanted {
			t.Errorf("%s: %s, want %s", c.name, got, c.wanted)
		}
	}
}
