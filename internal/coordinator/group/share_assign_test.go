package group

import (
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
	"pgregory.net/rapid"
)

// Every member of a share group gets a partition and every partition a member, evenly, and a repeat moves nothing.
func TestShareAssignmentIsCompleteBalancedAndSticky(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		topic := TopicPartitions{TopicID: [16]byte{1}}
		for i := range rapid.Int32Range(1, 12).Draw(t, "partitions") {
			topic.Partitions = append(topic.Partitions, i)
		}
		var members []assignee
		for _, n := range rapid.SliceOfN(rapid.IntRange(1, 15), 1, 4).Draw(t, "sizes") {
			members = append(members, slices.Repeat([]assignee{{topics: [][16]byte{topic.TopicID}}}, n)...)[:n]
			var sizes []int
			holders := map[int32]bool{}
			for i, assigned := range assignShares(members, []TopicPartitions{topic}) {
				if len(assigned) == 0 {
					t.Fatalf("member %d of %d is idle", i, n)
				}
				for _, p := range assigned[0].Partitions {
					holders[p] = true
				}
				members[i].previous, sizes = assigned, append(sizes, len(assigned[0].Partitions))
			}
			if len(holders) != len(topic.Partitions) || slices.Max(sizes) > slices.Min(sizes)+1 {
				t.Fatalf("%d of %d partitions are assigned, by member %v", len(holders), len(topic.Partitions), sizes)
			}
			for i, again := range assignShares(members, []TopicPartitions{topic}) {
				if !samePartitions(again, members[i].previous) {
					t.Fatalf("member %d moved from %v to %v", i, members[i].previous, again)
				}
			}
		}
	})
}

func TestShareAssignmentExamples(t *testing.T) {
	t.Parallel()
	partitions := func(text string) []TopicPartitions {
		return convert(requestTopics(text), func(t kmsg.ConsumerGroupHeartbeatRequestTopic) TopicPartitions {
			return TopicPartitions{TopicID: t.TopicID, Partitions: t.Partitions}
		})
	}
	for _, c := range []struct {
		name, topics  string
		members, want string // a member is its one-letter topics and its previous assignment
	}{
		{"round robin", "T:0,1,2", "T=- T=-", "T:0,2 T:1"},
		{"no sharing if there are enough partitions", "T:0,1", "T=- T=-", "T:0 T:1"},
		{"all partitions are shared equally", "T:0,1", "T=- T=- T=-", "T:0,1 T:0 T:1"},
		{"a balanced assignment is kept", "T:0,1,2", "T=T:2 T=T:0,1", "T:2 T:0,1"},
		{"only the surplus moves", "T:0,1,2,3", "T=T:2,3 T=T:0,1 T=-", "T:2,3 T:0 T:1"},
		{"sharing ends when members leave", "T:0,1", "T=T:1 T=T:1", "T:1 T:0"},
		{"topics with the same subscribers are pooled", "T:0;U:0", "TU=- TU=-", "T:0 U:0"},
		{"a topic without subscribers is skipped", "T:0;U:0", "U=T:0 V=-", "U:0 -"},
		{"ties go to the member with less of other topics", "T:0;U:0,1,2", "TU=- U=-", "T:0;U:1 U:0,2"},
		{"ties in a pool do not override its balance", "T:0,1,2;U:0,1", "TU=- U=-", "T:0,1,2;U:1 U:0"},
	} {
		var members []assignee
		for member := range strings.FieldsSeq(c.members) {
			names, previous, _ := strings.Cut(member, "=")
			members = append(members, assignee{
				topics: convert(strings.Split(names, ""), idOf), previous: partitions(previous),
			})
		}
		got := strings.Join(convert(assignShares(members, partitions(c.topics)), partitionWords), " ")
		if got != c.want {
			t.Errorf("%s: %s, want %s", c.name, got, c.want)
		}
	}
}
