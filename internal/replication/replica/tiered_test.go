package replica

import (
	"errors"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/producer"
	"github.com/stelelog/stele/internal/storage/tier"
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
		t.Errorf("the log ends at %d, want 3", end)
	}
}

func TestErrorOfATieredReplicaSaysWhatToDo(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1, 2)
	n.replay(&metadata.ConfigRecord{
		ResourceType: metadata.ResourceTopic, ResourceName: "t", Name: "remote.storage.enable", Value: new("true"),
	})
	for _, want := range []string{"set remote.log.storage.system.enable", "reassign the replica to an Apache Kafka"} {
		if err := n.m.checkTier(n.img, "t"); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("the error is %v, want the advice %q", err, want)
		}
		if _, exists := n.img.Topic(kafkaTierTopic); !exists {
			n.create(kafkaTierTopic, 1, 2)
		}
	}
}

// afterRemote restarts a log after the remote offsets 0 to 9, of which it knows the given leader epochs.
func (n *node) afterRemote(l *log.Log, epochs leaderepoch.Cache) {
	n.t.Helper()
	noProducers := producer.FormatSnapshot(&producer.Table{})
	n.must(l.StartAfterRemote(log.Remote{End: 10, Epochs: epochs}, noProducers, "for the test", log.Delete))
}

func TestRemoteRecordsAreUnavailableOnABrokerWithoutAStore(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1, 2, 1)
	n.afterRemote(n.partition("t").log(), epochsOf(t, 0, 0))
	res := n.m.Fetch(t.Context(), consume(0, -1, -1))
	defer res.Release()
	if err := res.Partitions[0].Err; !errors.Is(err, tier.ErrUnavailable) {
		t.Errorf("the fetch returns %v, want %q", err, tier.ErrUnavailable)
	}
}

func TestReplicaThatEndsInTheRemoteTierWithoutEpochsAppendsNothing(t *testing.T) {
	t.Parallel()
	n := moving(t)
	n.create("t", 1, 2, 1)
	l := n.partition("t").log()
	mv, future := n.manualMove()
	n.afterRemote(future, epochsOf(t))
	mv.source = cannedSource{responses: []Followed{recordsAt("t", 10, 20)}}
	mv.mustRound(t, future)
	n.wantOffsets(future, 0, 0)

	n.afterRemote(l, epochsOf(t))
	if step, err := n.apply(recordsAt("t", 10, 20)); step != partitionstate.FollowBackoff {
		t.Errorf("the follower takes step %d with %v, want it to back off", step, err)
	}
	n.wantOffsets(l, 0, 10)
}
