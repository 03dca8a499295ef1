package tier_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness/tiertest"
)

// startSnapshots makes broker 1 the leader of two partitions of __consumer_offsets with one committed offset each, and
// returns the snapshot that it writes.
func startSnapshots(t *testing.T, c *tiertest.Cluster, o tier.SnapshotOptions) *tier.Snapshot {
	t.Helper()
	brokerSetting := func(name string) metadata.Record {
		return &metadata.ConfigRecord{ResourceType: metadata.ResourceBroker, Name: name, Value: new("1")}
	}
	b := c.Broker(1)
	b.Create(kafka.GroupTopic, 2)
	b.Apply(
		&metadata.RegisterBrokerRecord{BrokerID: 0, BrokerEpoch: 1, Fenced: true},
		&metadata.RegisterBrokerRecord{BrokerID: 1, BrokerEpoch: 2},
		&metadata.ConfigRecord{
			ResourceType: metadata.ResourceTopic, ResourceName: "t", Name: "remote.storage.enable", Value: new("true"),
		},
		brokerSetting("log.roll.ms"), brokerSetting("plugin.password"), metadata.ClusterState{Incarnation: 1}.Record(),
	)
	o.BrokerID = 1
	o.Interval = time.Minute
	o.Offsets = func(_ context.Context, partition int32) ([]tier.CommittedOffset, error) {
		return []tier.CommittedOffset{{Group: fmt.Sprint("g", partition), Topic: "t", Offset: 7}}, nil
	}
	b.Tier.StartSnapshots(o)
	tiertest.Settle(5 * time.Second)
	snapshots, err := c.Bucket.Snapshots(t.Context())
	if err != nil || len(snapshots) != 1 {
		t.Fatalf("got %d snapshots and %v, want one\n%s", len(snapshots), err, b.Logs)
	}
	return snapshots[0]
}

func TestSnapshotHasSecretsOnlyOnRequestAndNeverTheClusterState(t *testing.T) {
	for credentials, want := range map[bool]string{false: "[log.roll.ms]", true: "[log.roll.ms plugin.password]"} {
		t.Run(fmt.Sprint("credentials=", credentials), func(t *testing.T) {
			tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
				s := startSnapshots(t, c, tier.SnapshotOptions{Credentials: credentials})
				if len(s.Configs) != 1 || fmt.Sprint(slices.Sorted(maps.Keys(s.Configs[0].Values))) != want {
					t.Errorf("the snapshot has the settings %+v, want %s", s.Configs, want)
				}
				if len(s.Topics) != 1 || !s.Topics[0].Tiered() || s.Topics[0].ReplicationFactor != 1 {
					t.Errorf("the snapshot has the topics %+v, want only t, tiered and with one replica", s.Topics)
				}
				if at, failure := c.Broker(1).Tier.Health(); at != s.Time || failure != "" {
					t.Errorf("the health is %d, %q; want a snapshot at %d and no failure", at, failure, s.Time)
				}
			})
		})
	}
}

func TestLostOffsetsDocumentIsReportedAndWrittenAgain(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		s := startSnapshots(t, c, tier.SnapshotOptions{})
		c.ResetCounts()
		tiertest.Settle(5 * time.Minute)
		if n := c.Count("putIf", "") + c.Count("get", "0"); n != 0 {
			t.Errorf("an idle cluster made %d writes or reads of offsets, want none", n)
		}
		c.Must(c.Bucket.Store.Delete(t.Context(), []string{c.Bucket.ClusterKey("snapshots/" + s.Name + "/offsets/0")}))
		offsets, err := c.Bucket.CommittedOffsets(t.Context(), s)
		if !errors.Is(err, tier.ErrCorrupt) || len(offsets) != 1 || offsets[0].Group != "g1" {
			t.Errorf("got %+v and %v, want the offset of g1 and ErrCorrupt", offsets, err)
		}
		tiertest.Settle(tiertest.AuditInterval)
		if offsets, err := c.Bucket.CommittedOffsets(t.Context(), s); err != nil || len(offsets) != 2 {
			t.Errorf("after the audit interval: %+v and %v, want both offsets", offsets, err)
		}
	})
}

func TestSnapshotStandsInForALostTopicDefinition(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		startSnapshots(t, c, tier.SnapshotOptions{})
		c.StoreDown()
		// The harness uploads every topic, also __consumer_offsets.
		tieredTopics := func() ([]tier.TopicDefinition, error) {
			topics, err := c.Bucket.Topics(t.Context())
			return slices.DeleteFunc(topics,
				func(d tier.TopicDefinition) bool { return d.Name == kafka.GroupTopic }), err
		}
		key := c.Bucket.ClusterKey("topics/" + tiertest.Partition.TopicID.String())
		c.Must(c.Bucket.Store.Put(t.Context(), key, tier.BodyOf([]byte("damage"))))
		topics, err := tieredTopics()
		unlimited := tier.Retention{Ms: -1, Bytes: -1}
		if err != nil || len(topics) != 1 || !topics[0].FromSnapshot || topics[0].Defaults != unlimited {
			t.Errorf("got %+v and %v, want topic t from the snapshot, without inherited retention", topics, err)
		}
		c.RemoveObject("manifest")
		if topics, err := tieredTopics(); len(topics) != 0 || !errors.Is(err, tier.ErrCorrupt) {
			t.Errorf("without a manifest: %+v and %v, want no topic and ErrCorrupt", topics, err)
		}
	})
}
