package brokers

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestVotersCountAsConfiguredOnlyIfEveryNodeListsThemAll(t *testing.T) {
	var quorum Quorum
	quorum.CurrentVoters = []kmsg.DescribeQuorumResponseTopicPartitionReplicaState{{ReplicaID: 1}, {ReplicaID: 2}}
	quorum.Nodes = []kmsg.DescribeQuorumResponseNode{
		{NodeID: 1, Listeners: []kmsg.DescribeQuorumResponseNodeListener{{Host: "a", Port: 9093}}},
		{NodeID: 2, Listeners: []kmsg.DescribeQuorumResponseNodeListener{{Host: "b", Port: 9093}}},
	}
	byID := []configuredVoter{{1, "10.0.0.1:9093"}, {2, "10.0.0.2:9093"}}
	byAddress := []configuredVoter{{-1, "a:9093"}, {-1, "b:9093"}}
	for name, c := range map[string]struct {
		byBroker map[int32][]configuredVoter
		want     bool
	}{
		"by ID or by address":       {map[int32][]configuredVoter{1: byID, 2: byAddress}, true},
		"a voter lacks an ID":       {map[int32][]configuredVoter{1: byID[:1], 2: byID}, false},
		"a broker lacks an address": {map[int32][]configuredVoter{1: byID, 2: byID, 3: byAddress[:1]}, false},
		"a voter was not read":      {map[int32][]configuredVoter{1: byID}, false},
	} {
		if got := quorum.isListedByAll(c.byBroker); got != c.want {
			t.Errorf("%s: got %t, want %t", name, got, c.want)
		}
	}
}
