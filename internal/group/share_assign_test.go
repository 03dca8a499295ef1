package group

import (
	"slices"
	"testing"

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
