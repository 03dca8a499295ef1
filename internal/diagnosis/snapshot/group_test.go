package snapshot

import (
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/diagnosis/rules"
)

func TestRecentRecordsAreComparedWithTheOtherKnownPartitions(t *testing.T) {
	t.Parallel()
	written := countRecent(map[int32]kadm.ListedOffset{0: {Offset: 10}, 1: {}, 2: {}, 3: {Offset: -1}},
		map[int32]kadm.ListedOffset{0: {Offset: 510}, 1: {Offset: 20}, 2: {Offset: 40}, 3: {Offset: 9}})
	var p rules.PartitionExplanation
	written.setRecent(&p)
	if p.Recent != 500 || p.RecentElsewhere != 30 {
		t.Errorf("got %d records here and %d elsewhere, want 500 and 30", p.Recent, p.RecentElsewhere)
	}
}

func TestAMissingCoordinatorIsExplainedByItsPartition(t *testing.T) {
	t.Parallel()
	with := func(p kadm.PartitionDetail) kadm.TopicDetail {
		topic := kadm.TopicDetail{Partitions: kadm.PartitionDetails{}}
		for i := range int32(50) {
			topic.Partitions[i] = kadm.PartitionDetail{Partition: i, Leader: 1}
		}
		p.Partition = 9 // that of the group billing
		topic.Partitions[9] = p
		return topic
	}
	for want, topic := range map[string]kadm.TopicDetail{
		"__consumer_offsets-9, which has no leader, because its only replica is on broker 3": with(
			kadm.PartitionDetail{Leader: -1, Replicas: []int32{3}, OfflineReplicas: []int32{3}}),
		"those on 3 are offline": with(kadm.PartitionDetail{Leader: -1, Replicas: []int32{2, 3}, OfflineReplicas: []int32{3}}),
		"cannot be created":      {Err: kerr.UnknownTopicOrPartition},
		"":                       with(kadm.PartitionDetail{Leader: 2}),
	} {
		metadata := kadm.Metadata{Topics: kadm.TopicDetails{kafka.GroupTopic: topic}}
		got := whyNoCoordinator("billing", metadata, kerr.CoordinatorNotAvailable)
		if !strings.Contains(got, want) || (want == "" && got != "") {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
