package restore

import (
	"fmt"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/storage/tier"
)

func TestTopicsAreChosenFromTheSnapshotAndTheStore(t *testing.T) {
	type definitions = []tier.TopicDefinition
	orders := tier.TopicDefinition{Name: "orders", ID: kafka.UUID{1}, Partitions: 2, ReplicationFactor: 3, BackedUp: true}
	grown, recreated, tiered := orders, orders, orders
	grown.Partitions, grown.ReplicationFactor = 4, 1
	recreated.ID = kafka.UUID{2}
	ofLaterCluster := recreated
	ofLaterCluster.Incarnation = 1
	tiered.Configs = map[string]string{"remote.storage.enable": "true"}

	// The snapshot has orders. want is a part of the error, or has the ID, the partitions and the replicas.
	for name, c := range map[string]struct {
		stored   definitions
		options  Options
		existing byte // the ID of the cluster's topic orders, or 0
		owner    bool
		want     string
	}{
		"a topic without records is empty":   {want: "1 2x3 empty"},
		"a backup is downloaded":             {stored: definitions{orders}, want: "1 2x3 downloaded"},
		"a remote log is continued":          {stored: definitions{tiered}, want: "1 2x3 tiered"},
		"the snapshot decides the replicas":  {stored: definitions{grown}, want: "1 4x3"},
		"the snapshot decides between IDs":   {stored: definitions{orders, recreated}, want: "1 2x3"},
		"a later cluster replaces the topic": {stored: definitions{orders, ofLaterCluster}, want: "2 2x3"},
		"the option decides the replicas":    {options: Options{ReplicationFactor: 2}, want: "1 2x2"},
		"a named topic needs records":        {options: Options{Topics: []string{"orders"}}, want: "no records of a topic"},
		"the original cluster is rejected":   {stored: definitions{orders}, existing: 1, want: "has not lost its metadata"},
		"another topic has the name":         {stored: definitions{orders}, existing: 9, want: "delete it first"},
		"a restore can be repeated":          {stored: definitions{orders}, existing: 1, owner: true, want: "exists=true"},
		"a rehearsal downloads a remote log": {
			stored: definitions{tiered}, options: Options{Rehearse: true}, want: "downloaded map[cleanup.policy:delete]",
		},
	} {
		r := &Restore{o: c.options, owner: c.owner, snapshot: &tier.Snapshot{Topics: definitions{orders}}}
		existing := kadm.TopicDetails{}
		if c.existing != 0 {
			existing["orders"] = kadm.TopicDetail{ID: kadm.TopicID{c.existing}}
		}
		err := r.chooseTopics(c.stored, existing)
		got := fmt.Sprint(err)
		if err == nil {
			got = describeTopic(r.Topics[0])
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func describeTopic(t *RestoredTopic) string {
	records := "empty"
	if t.Tiered {
		records = "tiered"
	} else if t.Downloaded {
		records = "downloaded"
	}
	return fmt.Sprintf("%d %dx%d %s %v exists=%t", t.ID[0], len(t.Partitions), t.ReplicationFactor, records, t.configs, t.Exists)
}

func TestCommittedOffsetsStayWithinTheRestoredLog(t *testing.T) {
	type commit = tier.CommittedOffset
	topic := &RestoredTopic{
		Topic: "t", ID: kafka.UUID{1}, Partitions: []RestoredPartition{{End: 100, lastEpoch: 4}, {Damage: "no manifest"}},
	}
	for name, c := range map[string]struct {
		committed commit
		want      string // empty if the offset is left out
	}{
		"within the log":               {commit{Topic: "t", Offset: 99, LeaderEpoch: 3}, "99 in epoch 3"},
		"at the end, in a lost epoch":  {commit{Topic: "t", Offset: 100, LeaderEpoch: 5}, "100 in epoch 4"},
		"at the end, without an epoch": {commit{Topic: "t", Offset: 100, LeaderEpoch: -1}, "100 in epoch -1"},
		"beyond the end":               {commit{Topic: "t", Offset: 101, LeaderEpoch: 5}, "100 in epoch 4, lowered from 101"},
		"negative":                     {commit{Topic: "t", Offset: -1}, ""},
		"of another topic":             {commit{Topic: "other"}, ""},
		"of another topic ID":          {commit{Topic: "t", TopicID: kafka.UUID{2}}, ""},
		"of a damaged partition":       {commit{Topic: "t", Partition: 1}, ""},
		"of an unknown partition":      {commit{Topic: "t", Partition: 2}, ""},
	} {
		r := &Restore{Topics: []*RestoredTopic{topic}, offsets: []commit{c.committed}}
		offsets, lowered := r.restoredOffsets()
		got := ""
		if len(offsets) > 0 {
			got = fmt.Sprintf("%d in epoch %d", offsets[0].Offset, offsets[0].LeaderEpoch)
		}
		if len(lowered) > 0 {
			got += fmt.Sprint(", lowered from ", lowered[0].From)
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestTheRecoveryPointIsThatOfTheOldestPart(t *testing.T) {
	for name, c := range map[string]struct {
		manifest, snapshot int64
		reported           tier.Reached
		as                 string
		want, wantOthers   int64
	}{
		"the partition is older":        {manifest: 10, snapshot: 50, want: 10, wantOthers: 10},
		"the snapshot is older":         {manifest: 60, snapshot: 50, want: 50, wantOthers: 50},
		"a copy needs no snapshot":      {manifest: 60, snapshot: 50, as: "copy", want: 60, wantOthers: 60},
		"a first backup was incomplete": {manifest: -1, snapshot: 50, want: -1, wantOthers: 50},
		"the snapshot was incomplete":   {manifest: 10, want: -1, wantOthers: 10},
		"an idle partition was checked later": {
			manifest: 10, snapshot: 50, reported: tier.Reached{At: 40, End: 100}, want: 40, wantOthers: 40,
		},
		"the manifest lacks reported records": {
			manifest: 10, snapshot: 50, reported: tier.Reached{At: 40, End: 101}, want: 10, wantOthers: 10,
		},
	} {
		r := &Restore{o: Options{As: c.as}, points: tier.RecoveryPoints{Snapshot: c.snapshot}, Topics: []*RestoredTopic{
			{Topic: "orders", backedUp: true, Partitions: []RestoredPartition{{End: 100, RecoveryPoint: c.manifest}}},
			{Topic: "not-backed-up", Partitions: []RestoredPartition{{RecoveryPoint: -1}}},
		}}
		if c.reported.At > 0 {
			r.points.Partitions = map[kafka.TopicIDPartition]tier.Reached{{}: c.reported}
		}
		r.setRecoveryPoint()
		if r.RecoveryPoint != c.want || r.OthersRecoveryPoint != c.wantOthers {
			t.Errorf("%s: got %d, and %d for the complete parts, want %d and %d", name, r.RecoveryPoint,
				r.OthersRecoveryPoint, c.want, c.wantOthers)
		}
	}
}

func TestAShorterDefaultRetentionDoesNotDeleteRestoredRecords(t *testing.T) {
	for name, c := range map[string]struct {
		oldDefault            int64
		newDefault, own, want string
	}{
		"the new default is shorter":    {oldDefault: 2000, newDefault: "1000", want: "2000"},
		"the old default was unlimited": {oldDefault: -1, newDefault: "1000", want: "-1"},
		"the defaults are equal":        {oldDefault: 1000, newDefault: "1000"},
		"the new default is unlimited":  {oldDefault: 2000, newDefault: "-1"},
		"the topic has its own setting": {oldDefault: 2000, newDefault: "1000", own: "5", want: "5"},
	} {
		topic := &RestoredTopic{configs: map[string]string{}}
		if c.own != "" {
			topic.configs["retention.ms"] = c.own
		}
		defaults := config.Layers{Cluster: map[string]string{"log.retention.ms": c.newDefault}}.Topic(nil)
		topic.inherit(config.TopicRetentionMs, c.oldDefault, defaults)
		if got := topic.configs["retention.ms"]; got != c.want {
			t.Errorf("%s: the topic gets retention.ms=%q, want %q", name, got, c.want)
		}
	}
}
