package replica

import (
	"errors"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
)

// Without a store, a replica of a tiered topic is offline, whether it is open, found at start or newly assigned. Its
// records are kept.
func TestTieredReplicasStayOffline(t *testing.T) {
	t.Parallel()
	lost := make(chan kafka.UUID, 10)
	report := func(o *Options) {
		o.DirectoryAssigned = func(topic kafka.UUID, _ int32, dir kafka.UUID) {
			if dir == kafka.DirLost {
				lost <- topic
			}
		}
	}
	n := newNode(t, report)
	setTiered := func(topic, value string) {
		n.replay(&metadata.ConfigRecord{
			ResourceType: metadata.ResourceTopic, ResourceName: topic, Name: "remote.storage.enable", Value: &value,
		})
	}
	offline := func(when, topic string) {
		t.Helper()
		if err := n.produce(topic, batch(1)).Err; err == nil ||
			!strings.Contains(err.Error(), "remote.storage.enable") {
			t.Fatalf("%s: produce: %v", when, err)
		}
		if len(lost) == 0 {
			t.Fatalf("%s: the controller is not told", when)
		}
		for len(lost) > 0 {
			if id := <-lost; id != topicID(topic) {
				t.Errorf("%s: topic %s is reported", when, id)
			}
		}
		n.mustProduce("local", 1)
	}
	n.create("local", 1)
	n.create("t", 1)
	n.mustProduce("t", 3)
	setTiered("t", " TRUE")
	offline("enabled while open", "t")
	n.restart(report)
	offline("found at start", "t")
	if _, open := n.m.o.Dirs.Log("t", 0); open {
		t.Error("the log was opened")
	}
	n.create("moved", 1, 2)
	setTiered("moved", "true")
	n.replay(&metadata.PartitionRecord{
		TopicID: topicID("moved"), Replicas: []int32{1, 2}, ISR: []int32{1}, Leader: 1, LeaderEpoch: 1,
		PartitionEpoch: 1,
		Directories:    make([]kafka.UUID, 2),
	})
	offline("assigned", "moved")
	setTiered("t", "false")
	n.restart()
	if end := n.partition("t").Positions().End; end != 3 {
		t.Errorf("the log ends at %d", end)
	}
}

// A broker with a store of its own still refuses a replica in a cluster in which Apache Kafka tiers.
func TestKafkasRemoteTierIsNotShared(t *testing.T) {
	withTiers(t, 1, func(t *testing.T, c *tiers) {
		c.replay(&metadata.TopicRecord{Name: kafkaTierTopic, TopicID: topicID("remote")}, &metadata.ConfigRecord{
			ResourceType: metadata.ResourceTopic, ResourceName: "t", Name: "remote.storage.enable", Value: new("true"),
		})
		if _, err := c.broker(1).m.Partition("t", 0); !errors.Is(err, ErrTiered) {
			t.Errorf("got %v", err)
		}
	})
}
