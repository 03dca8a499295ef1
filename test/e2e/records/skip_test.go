package records

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/test/harness"
)

func TestTheCopiesOfASkipReturnCompleteAfterTheirOriginalsAreGone(t *testing.T) {
	s := start(t, 1, "offsets.topic.num.partitions=1")
	s.stele(0, "topic create orders dead --partitions 1")
	onlyHeaders := newRecord("orders", 0, "", "trace", "1")
	onlyHeaders.Value = nil
	s.write(onlyHeaders, newRecord("orders", 0, "bad", "trace", "2"))
	s.stele(0, "group reset-offsets billing --topic orders --to earliest --yes")
	s.stele(0, "group skip billing --topic orders:0 --offset 1 --copy-to dead --watch 0 --yes")
	harness.Until(t, "the commit marker", func() bool { return strings.Contains(s.stele(0, "find dead"), "bad") })
	s.deleteBelow("orders", 2)
	s.stele(0, "redrive dead --yes --output json", `"records": 2`, `"withoutOriginalHeaders": 0`)
	s.stele(0, "find orders --format %v:%h", "null:trace=1\nbad:trace=2\n")
}

// moveToOtherBroker moves the only replica of a topic's partition 0, which starts a new leader epoch.
func (s *site) moveToOtherBroker(name string) {
	partition := func() admin.PartitionState {
		topic, err := admin.DescribeTopicState(s.Context(), s.client, name)
		s.must(err)
		return topic.Partitions[0]
	}
	adm := kadm.NewClient(s.client)
	brokers, err := adm.ListBrokers(s.Context())
	s.must(err)
	leader := partition().Leader
	other := slices.DeleteFunc(brokers.NodeIDs(), func(id int32) bool { return id == leader })[0]
	moved, err := adm.AlterPartitionAssignments(s.Context(), kadm.AlterPartitionAssignmentsReq{name: {0: {other}}})
	s.must(err)
	s.must(moved.Error())
	harness.Until(s.T, "the new leader", func() bool { return partition().Leader == other })
}

func TestASkipCommitsTheLeaderEpochOfTheSkippedRecord(t *testing.T) {
	s := start(t, 3, "offsets.topic.num.partitions=1")
	s.stele(0, "topic create orders --partitions 1 --replication-factor 1")
	for i, value := range []string{"before", "bad", "after"} {
		if i > 0 {
			s.moveToOtherBroker("orders")
		}
		s.client = s.connect() // a client with old metadata could still write to the former leader
		s.write(newRecord("orders", 0, value))
	}
	epochs := slices.Compact(strings.Fields(s.stele(0, "find orders --format %e")))
	if len(epochs) != 3 {
		t.Fatalf("got the leader epochs %v, want a different one for each of the 3 records", epochs)
	}
	s.stele(0, "group reset-offsets billing --topic orders --to 1 --yes")
	s.stele(0, "group skip billing --topic orders:0 --offset 1 --watch 0 --yes")
	s.stele(0, "group describe billing -o json", `"committedOffset": 2`, fmt.Sprintf(`"committedLeaderEpoch": %s,`, epochs[1]))
}
