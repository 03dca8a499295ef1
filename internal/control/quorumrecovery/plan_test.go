package quorumrecovery

import (
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

var (
	ordersID, otherID = kafka.UUID{1, 1}, kafka.UUID{2, 2}
	newDirectory      = kafka.UUID{9, 9}
	reportTime        = time.UnixMilli(1_700_000_000_000)
)

func directory(broker int32) kafka.UUID { return kafka.UUID{7, byte(broker)} }

// surviving returns metadata in which brokers 1 to 4 are registered, 4 is fenced, and 1 leads orders-0 on 1, 2 and 3.
func surviving(t *testing.T, extra ...metadata.Record) *metadata.Copy {
	t.Helper()
	records := metadata.BootstrapRecords(metadata.LevelLatest)
	for id := int32(1); id <= 4; id++ {
		records = append(records, &metadata.RegisterBrokerRecord{BrokerID: id, BrokerEpoch: 10, Fenced: id == 4})
	}
	records = append(records, &metadata.TopicRecord{Name: "orders", TopicID: ordersID},
		&metadata.PartitionRecord{TopicID: ordersID, Replicas: []int32{1, 2, 3}, ISR: []int32{1, 2, 3}, Leader: 1,
			LeaderEpoch: 5, PartitionEpoch: 8, Directories: []kafka.UUID{directory(1), directory(2), directory(3)}},
		&metadata.ProducerIDsRecord{NextProducerID: 3000})
	delta := metadata.NewDelta(metadata.EmptyImage())
	for _, rec := range append(records, extra...) {
		if err := delta.Replay(rec, 0); err != nil {
			t.Fatal(err)
		}
	}
	c, err := metadata.NewCopy(delta.Apply(99, 3))
	if err != nil {
		t.Fatal(err)
	}
	c.Timestamp = reportTime.UnixMilli()
	return c
}

func orders(epoch int32, end int64) Replica {
	return Replica{Topic: "orders", TopicID: ordersID, LastEpoch: epoch, EndOffset: end}
}

// committed sets a replica's high watermark, and the epochs that start at or above it.
func committed(r Replica, highWatermark int64, uncommitted ...leaderepoch.Entry) Replica {
	r.HighWatermark, r.Uncommitted = highWatermark, uncommitted
	return r
}

// options recovers on node 1. Brokers that are not in disks are lost.
func options(source *metadata.Copy, disks map[int32][]Replica) Options {
	o := Options{ClusterID: "mine", Node: 1, Directory: newDirectory}
	for id := int32(1); id <= 4; id++ {
		replicas, reported := disks[id]
		if !reported {
			o.Lost = append(o.Lost, id)
			continue
		}
		for i := range replicas {
			replicas[i].Directory = directory(id)
		}
		o.Reports = append(o.Reports, Report{
			Version: ReportVersion, ClusterID: "mine", Node: id, Time: reportTime, Replicas: replicas,
			MetadataDirectory: directory(id), LogDirectories: []kafka.UUID{directory(id)},
			TopicDefaults: map[string]TopicDefaults{"": {ReplicationFactor: 2}, kafka.GroupTopic: {
				Partitions: 4, ReplicationFactor: 1, Configs: map[string]string{"cleanup.policy": "compact"},
			}},
		})
	}
	o.Reports[0].Metadata = source
	return o
}

func recovered(t *testing.T, o Options) (*Plan, *metadata.Image) {
	t.Helper()
	plan, err := New(o)
	if err != nil {
		t.Fatal(err)
	}
	img, err := plan.Metadata.Image()
	if err != nil {
		t.Fatal(err)
	}
	return plan, img
}

func TestReplicasAndLeaderComeFromTheDisks(t *testing.T) {
	type disks = map[int32][]Replica
	ledBriefly := committed(orders(4, 6), 5, leaderepoch.Entry{Epoch: 4, StartOffset: 5})
	electedUncleanly := ledBriefly
	electedUncleanly.CommittedEpoch = 3
	// The leader of epoch 0 wrote the offsets 5 and 6 alone, and led again in epoch 2 before it had truncated them.
	ledTwice := committed(orders(2, 8), 5, leaderepoch.Entry{Epoch: 2, StartOffset: 7})
	replacedThem, deletedThem := committed(orders(1, 6), 6), ledTwice
	replacedThem.CommittedEpoch, deletedThem.CommittedEpoch = 1, -1
	for name, c := range map[string]struct {
		disks    disks
		replicas []int32
		isr      int32
		state    State
	}{
		"a tie goes to the preferred leader": {
			disks{1: {orders(5, 9)}, 2: {orders(5, 9)}}, []int32{1, 2, 3}, 1, Recovered},
		"the longer log wins": {disks{1: {orders(5, 9)}, 3: {orders(5, 10)}}, []int32{1, 2, 3}, 3, Recovered},
		"a later epoch beats a longer log": {
			disks{1: {orders(5, 90)}, 2: {orders(7, 10)}}, []int32{1, 2, 3}, 2, Recovered},
		"records committed after an unclean election beat a longer log from before it": {
			disks{1: {committed(orders(2, 10), 10)}, 2: {electedUncleanly}}, []int32{1, 2, 3}, 2, Recovered},
		"committed records beat a later epoch that was never committed": {
			disks{1: {committed(orders(3, 10), 10)}, 2: {ledBriefly}}, []int32{1, 2, 3}, 1, Recovered},
		"committed records beat a later epoch that follows a diverged one": {
			disks{1: {replacedThem}, 2: {ledTwice}}, []int32{1, 2, 3}, 1, Recovered},
		"a later epoch that follows the committed one wins": {
			disks{1: {committed(orders(0, 6), 6)}, 2: {ledTwice}}, []int32{1, 2, 3}, 2, Recovered},
		"a log that starts above the committed records does not diverge": {
			disks{1: {replacedThem}, 2: {deletedThem}}, []int32{1, 2, 3}, 2, Recovered},
		"a later epoch above the committed records wins": {
			disks{1: {committed(orders(3, 10), 5)}, 2: {ledBriefly}}, []int32{1, 2, 3}, 2, Recovered},
		"a committed later epoch wins after an unclean election": {
			disks{1: {committed(orders(3, 10), 10)}, 2: {committed(orders(4, 6), 6)}}, []int32{1, 2, 3}, 2, Recovered},
		"a stale high watermark does not disqualify a log": {
			disks{1: {committed(orders(4, 6), 6)}, 2: {committed(orders(4, 9), 5, ledBriefly.Uncommitted...)}},
			[]int32{1, 2, 3}, 2, Recovered},
		"an empty log beyond deleted records wins": {
			disks{1: {orders(5, 9)}, 2: {orders(-1, 50)}}, []int32{1, 2, 3}, 2, Recovered},
		"an empty log behind the others loses": {
			disks{1: {orders(-1, 5)}, 2: {orders(5, 9)}}, []int32{1, 2, 3}, 2, Recovered},
		"a reassigned replica replaces the old one": {
			disks{1: {}, 2: {orders(6, 9)}, 3: {orders(6, 9)}, 4: {orders(6, 12)}}, []int32{2, 3, 4}, 4, Recovered},
		"an old replica that still exists is kept": {
			disks{1: {orders(5, 3)}, 2: {orders(6, 9)}, 3: {orders(6, 9)}, 4: {orders(6, 9)}},
			[]int32{1, 2, 3, 4}, 2, Recovered},
		"only lost brokers may have it": {disks{1: {}}, []int32{1, 2, 3}, 2, Offline},
		"no broker has it":              {disks{1: {}, 2: {}, 3: {}}, []int32{1, 2, 3}, 1, Empty},
	} {
		t.Run(name, func(t *testing.T) {
			plan, img := recovered(t, options(surviving(t), c.disks))
			p, _ := img.Partition("orders", 0)
			if !slices.Equal(p.Replicas, c.replicas) || !slices.Equal(p.ISR, []int32{c.isr}) ||
				p.Leader != metadata.NoLeader || plan.Partitions[0].State != c.state {
				t.Errorf("got %+v, %s; want replicas %v, ISR %d, %s", p, plan.Partitions[0].State,
					c.replicas, c.isr, c.state)
			}
			// A disk that is replaced after the report must not lead.
			want := directory(c.isr)
			if c.state == Empty {
				want = kafka.DirUnassigned
			} else if c.isr == 1 {
				want = newDirectory
			}
			if dir, _ := p.Directory(c.isr); dir != want {
				t.Errorf("the leader's directory is %s, want %s", dir, want)
			}
		})
	}
}

func TestThePlanWarnsOfRecordsThatMayHaveBeenCommitted(t *testing.T) {
	ledBriefly := committed(orders(4, 6), 5, leaderepoch.Entry{Epoch: 4, StartOffset: 5})
	for end, want := range map[int64]bool{5: false, 6: true} {
		plan, _ := recovered(t, options(surviving(t),
			map[int32][]Replica{1: {committed(orders(0, end), 5)}, 2: {ledBriefly}}))
		if got := slices.ContainsFunc(plan.Warnings, func(w string) bool {
			return strings.HasPrefix(w, "orders-0: broker 1 has records that the new leader 2 may lack")
		}); got != want {
			t.Errorf("end offset %d: got the warnings %q", end, plan.Warnings)
		}
	}
}

func TestASurvivorThatWasOutOfSyncIsElectedUncleanlyWithAWarning(t *testing.T) {
	shrink := metadata.NewPartitionChange(ordersID, 0)
	shrink.ISR = []int32{2, 3}
	plan, img := recovered(t, options(surviving(t, shrink), map[int32][]Replica{1: {orders(5, 100)}}))
	want := "orders-0: the new leader 1 was out of sync, so any records from offset 100 on are lost"
	if len(plan.Warnings) != 1 || !strings.HasPrefix(plan.Warnings[0], want) || plan.Partitions[0].State != OutOfSync {
		t.Errorf("got state %s and the warnings %q; want %q", plan.Partitions[0].State, plan.Warnings, want)
	}
	p, _ := img.Partition("orders", 0)
	if len(p.ISR) > 0 || !slices.Equal(p.LastKnownELR, []int32{1}) || p.RecoveryState != metadata.Recovering {
		t.Errorf("want an unclean election of broker 1, got %+v", p)
	}

	plan, _ = recovered(t, options(surviving(t, shrink), map[int32][]Replica{1: {orders(5, 100)}, 3: {orders(5, 100)}}))
	if len(plan.Warnings) > 0 || plan.Partitions[0].State != Recovered {
		t.Errorf("with an in-sync survivor: state %s, warnings %q", plan.Partitions[0].State, plan.Warnings)
	}
}

func TestThePlanWarnsIfTheMetadataIsOlderThanTheLogs(t *testing.T) {
	plan, _ := recovered(t, options(surviving(t), map[int32][]Replica{1: {orders(50, 100)}}))
	want := "the metadata is older than the logs, as the leader epochs of orders-0 show"
	if len(plan.Warnings) != 1 || !strings.HasPrefix(plan.Warnings[0], want) {
		t.Errorf("got the warnings %q, want %q", plan.Warnings, want)
	}
}

func TestThePlanWarnsThatARemovalIsForgotten(t *testing.T) {
	img, err := surviving(t).Image()
	if err != nil {
		t.Fatal(err)
	}
	b, _ := img.Broker(3)
	draining := &metadata.BrokerRegistrationChangeRecord{BrokerID: b.ID, BrokerEpoch: b.Epoch}
	draining.Unknown = append(draining.Unknown, metadata.ModeTag(extension.Draining))
	plan, _ := recovered(t, options(surviving(t, draining), map[int32][]Replica{1: {orders(5, 100)}}))
	if want := "stele broker remove 3"; len(plan.Warnings) != 1 || !strings.Contains(plan.Warnings[0], want) {
		t.Errorf("got the warnings %q, want one with %q", plan.Warnings, want)
	}
}

func TestCountersSkipAheadOfEveryEarlierGeneration(t *testing.T) {
	for name, c := range map[string]struct {
		reported, after int32
		generations     int64
	}{
		"first recovery":            {7, 0, 1},
		"a broker saw a recovery":   {1_000_000, 0, 2},
		"the operator names one":    {7, 2_000_000, 3},
		"the last epoch before one": {999_999, 0, 1},
	} {
		t.Run(name, func(t *testing.T) {
			o := options(surviving(t), map[int32][]Replica{1: {orders(5, 9)}, 2: {orders(400_000, 9)}})
			o.Reports[1].QuorumEpoch, o.AfterEpoch = c.reported, c.after
			_, img := recovered(t, o)
			p, _ := img.Partition("orders", 0)
			got := []int64{int64(img.Epoch()), img.Offset(), img.NextProducerID(), int64(p.LeaderEpoch),
				int64(p.PartitionEpoch), int64(img.Brokers().Len())}
			g := c.generations
			want := []int64{g * 1e6, 99 + g*1e9, 3000 + g*1e9, 400_000 + g*1e5, 400_000 + g*1e5, 0}
			if !slices.Equal(got, want) {
				t.Errorf("got %v, want %v", got, want)
			}
		})
	}
}

func TestProducerIDsSkipAheadWithinTheTierIncarnation(t *testing.T) {
	source := surviving(t, metadata.ClusterState{Incarnation: 1}.Record())
	if _, img := recovered(t, options(source, map[int32][]Replica{1: {}})); img.NextProducerID() != 1<<40+1e9 {
		t.Errorf("the next producer id is %d", img.NextProducerID())
	}
}

func TestTheNewestMetadataIsUsed(t *testing.T) {
	o := options(surviving(t), map[int32][]Replica{1: {}, 2: {}, 3: {}})
	o.Reports[0].Metadata.EndOffset = 500 // a long uncommitted tail in an old epoch
	for i, end := range []int64{120, 110} {
		o.Reports[i+1].Metadata = surviving(t)
		o.Reports[i+1].Metadata.Epoch, o.Reports[i+1].Metadata.EndOffset = 4, end
	}
	if plan, _ := recovered(t, o); plan.Source != 2 {
		t.Errorf("the metadata is from node %d, want 2", plan.Source)
	}
}

func TestTopicsAndPartitionsOnlyOnTheDisksAreCreated(t *testing.T) {
	plan, img := recovered(t, options(surviving(t), map[int32][]Replica{1: {
		orders(5, 9), {Topic: "orders", TopicID: ordersID, Partition: 1},
		{Topic: "late", TopicID: otherID, Partition: 1, Remote: true},
		{Topic: kafka.GroupTopic, TopicID: kafka.UUID{3, 3}, Partition: 2},
	}}))
	for name, want := range map[string]struct {
		partitions, replicas int
		setting, value       string
	}{
		"orders": {2, 3, "retention.ms", ""}, "late": {2, 2, "retention.ms", "-1"},
		kafka.GroupTopic: {4, 1, "cleanup.policy", "compact"},
	} {
		topic, _ := img.Topic(name)
		last, _ := topic.Partition(int32(want.partitions - 1))
		value, _ := img.ConfigValue(metadata.ConfigResource{Type: metadata.ResourceTopic, Name: name}, want.setting)
		if topic.NumPartitions() != want.partitions || len(last.Replicas) != want.replicas || value != want.value {
			t.Errorf("%s: %d partitions, replicas %v, setting %q; want %+v", name, topic.NumPartitions(), last.Replicas,
				value, want)
		}
	}
	if p, _ := img.Partition("late", 1); !img.Tiered("late") || p.RecoveryState != metadata.Recovering {
		t.Errorf("a topic with remote records is tiered: %t, in state %d", img.Tiered("late"), p.RecoveryState)
	}
	if all := strings.Join(plan.Warnings, "\n"); !strings.Contains(all, "late: partition 0 is on no reported disk") {
		t.Errorf("no warning of the empty partition:\n%s", all)
	}
}

func TestALeaderWithTwoCopiesIsAssignedTheMoreCompleteOne(t *testing.T) {
	o := options(surviving(t), map[int32][]Replica{1: {}, 2: {orders(5, 9), orders(5, 20)}})
	report, second := &o.Reports[1], kafka.UUID{8}
	report.Replicas[1].Directory, report.LogDirectories = second, append(report.LogDirectories, second)
	_, img := recovered(t, o)
	p, _ := img.Partition("orders", 0)
	if dir, _ := p.Directory(2); dir != second {
		t.Errorf("the directory is %s, want %s", dir, second)
	}
}

func TestTheLatestOfTwoTopicIDsIsKept(t *testing.T) {
	other := Replica{Topic: "orders", TopicID: otherID}
	for name, c := range map[string]struct {
		disks map[int32][]Replica
		want  kafka.UUID
	}{
		"unknown id on an unfenced broker": {map[int32][]Replica{1: {orders(5, 9)}, 2: {other}}, otherID},
		"unknown id on a fenced broker":    {map[int32][]Replica{1: {orders(5, 9)}, 4: {other}}, ordersID},
		"the known id is on no disk":       {map[int32][]Replica{1: {}, 4: {other}}, otherID},
	} {
		_, img := recovered(t, options(surviving(t), c.disks))
		if topic, _ := img.Topic("orders"); topic.ID != c.want {
			t.Errorf("%s: the id is %s, want %s", name, topic.ID, c.want)
		}
	}
}

// Broker 2 was stopped, or backed up, before one topic was deleted and another was deleted and created again.
func TestTopicsThatTheSurvivingMetadataHasDeletedStayDeleted(t *testing.T) {
	oldOrders := Replica{Topic: "orders", TopicID: otherID, EndOffset: 7}
	deleted := Replica{Topic: "deleted", TopicID: kafka.UUID{3, 3}, EndOffset: 7}
	o := options(surviving(t), map[int32][]Replica{1: {orders(5, 9)}, 2: {oldOrders, deleted}})
	o.Reports[1].Metadata = surviving(t, &metadata.RemoveTopicRecord{TopicID: ordersID},
		&metadata.TopicRecord{Name: "orders", TopicID: otherID},
		&metadata.TopicRecord{Name: "deleted", TopicID: deleted.TopicID})
	o.Reports[1].Metadata.EndOffset = 50
	plan, img := recovered(t, o)
	if _, exists := img.Topic("deleted"); exists {
		t.Error("the deleted topic is back")
	}
	if topic, _ := img.Topic("orders"); topic.ID != ordersID {
		t.Error("the deleted topic has replaced its successor")
	}
	if all := strings.Join(plan.Warnings, "\n"); strings.Count(all, "was deleted") != 2 {
		t.Errorf("want a warning for each deleted topic:\n%s", all)
	}
}

func TestUnusableReportsAreRejected(t *testing.T) {
	for reason, spoil := range map[string]func(*Options){
		"no report of node 3,4":     func(o *Options) { o.Lost = nil },
		"so it is not lost":         func(o *Options) { o.Lost = append(o.Lost, 2) },
		"has two reports":           func(o *Options) { o.Reports = append(o.Reports, o.Reports[1]) },
		"is of cluster other":       func(o *Options) { o.Reports[1].ClusterID = "other" },
		"format version 0":          func(o *Options) { o.Reports[1] = Report{} },
		"before the last metadata":  func(o *Options) { o.Reports[1].Time = reportTime.Add(-2 * time.Hour) },
		"this node (5) is missing":  func(o *Options) { o.Node = 5 },
		"no report has a copy":      func(o *Options) { o.Reports[0].Metadata = nil },
		"is corrupt":                func(o *Options) { o.Reports[0].Metadata.Records[0] = []byte{1} },
		"to start another":          func(o *Options) { o.AfterEpoch = math.MaxInt32 },
		"is too high to skip ahead": func(o *Options) { o.Reports[1].Replicas[0].LastEpoch = math.MaxInt32 - 1 },
	} {
		o := options(surviving(t), map[int32][]Replica{1: {}, 2: {orders(5, 9)}})
		spoil(&o)
		if _, err := New(o); err == nil || !strings.Contains(err.Error(), reason) {
			t.Errorf("got %v, want %q", err, reason)
		}
	}
}

func TestTheDisksOverruleAnImplausiblePartitionCountOfAnInternalTopic(t *testing.T) {
	offsets := Replica{Topic: kafka.GroupTopic, TopicID: otherID, Partition: 1}
	_, img := recovered(t, options(surviving(t), map[int32][]Replica{1: {offsets}, 2: {}, 3: {}}))
	if topic, _ := img.Topic(kafka.GroupTopic); topic.NumPartitions() != 2 {
		t.Errorf("%d partitions, want 2", topic.NumPartitions())
	}
}
