package controller

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/election"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func (k *cluster) deleteAs(owner fair.Owner, name string) DeletedTopic {
	at := k.at()
	at.Owner = owner
	return k.must(k.c.DeleteTopics(at, &kmsg.DeleteTopicsRequest{TopicNames: []string{name}})).Reply.(DeleteTopicsReply).Topics[0]
}

// undelete checks that the request fails with want, which may be nil.
func (k *cluster) undelete(name string, id kafka.UUID, want error) {
	k.t.Helper()
	got := k.must(k.c.UndeleteTopic(k.at(), extension.Undelete{Name: name, ID: id})).Reply.(CreateTopicsReply).Topics[0].Err
	if (got == nil) != (want == nil) || (got != nil && !errors.Is(got, want)) {
		k.t.Fatalf("undeleting %s: got %v, want %v", name, got, want)
	}
}

// reloadFromSnapshot replaces the controller's metadata by what a snapshot of it gives.
func (k *cluster) reloadFromSnapshot() {
	k.t.Helper()
	snapshot, err := metadata.NewCopy(k.c.Image())
	if err != nil {
		k.t.Fatal(err)
	}
	img, err := snapshot.Image()
	if err != nil {
		k.t.Fatal(err)
	}
	k.c.Load(img)
}

func (k *cluster) setTopicSetting(topic, name, value string) {
	k.replay([]metadata.Record{
		&metadata.ConfigRecord{ResourceType: metadata.ResourceTopic, ResourceName: topic, Name: name, Value: &value},
	})
}

// runPeriodicTasks advances the time, and runs what is due.
func (k *cluster) runPeriodicTasks(after time.Duration) {
	k.now = k.now.Add(after)
	for due, _ := k.c.NextDeadline(); !due.After(k.now); due, _ = k.c.NextDeadline() {
		k.must(k.c.Tick(k.at()))
	}
}

func TestUndeletedTopicHasItsIDAndSettingsInAHigherLeaderEpoch(t *testing.T) {
	t.Parallel()
	k := newOutage(t)
	k.setTopicSetting("t", "retention.ms", "5")
	before := k.partition("t", 0)
	id := k.deleteAs("", "t").TopicID
	k.topic("t", []int32{2})
	k.undelete("t", id, ErrTopicAlreadyExists)
	k.deleteAs("", "t")
	k.undelete("other", id, ErrUnknownTopicID)
	k.reloadFromSnapshot()
	k.undelete("t", id, nil)
	k.reloadFromSnapshot()

	topic, _ := k.c.Image().Topic("t")
	p := k.partition("t", 0)
	retention, _ := k.c.Image().ConfigValue(metadata.ConfigResource{Type: metadata.ResourceTopic, Name: "t"}, "retention.ms")
	samePlace := slices.Equal(p.Replicas, before.Replicas) && slices.Equal(p.Directories, before.Directories) &&
		p.Placement.Pinned()
	if topic.ID != id || retention != "5" || !samePlace || p.LeaderEpoch <= before.LeaderEpoch || !p.Undeleting() {
		t.Errorf("got id %s, retention.ms=%s and %+v; want id %s, 5, and a later epoch of %+v", topic.ID, retention, p, id, before)
	}
	if k.c.Image().Restorable(id) {
		t.Error("want the topic to be no longer listed as deleted")
	}
}

func TestUndeletedPartitionElectsOnlyACompleteLog(t *testing.T) {
	t.Parallel()
	purged := election.Log{State: election.NoLog}
	for name, c := range map[string]struct {
		beforeDeletion, afterDeletion func(*outage)
		reports                       map[int32]election.Log
		want                          string
	}{
		"equal logs":                     {reports: map[int32]election.Log{1: held(0, 9), 2: held(0, 9), 3: held(0, 9)}, want: "1"},
		"a running broker has to report": {reports: map[int32]election.Log{2: held(0, 9), 3: held(0, 9)}, want: "none"},
		"one copy is left":               {reports: map[int32]election.Log{1: purged, 2: purged, 3: held(0, 9)}, want: "3"},
		"no copy is left":                {reports: map[int32]election.Log{1: purged, 2: purged, 3: purged}, want: "none"},
		"only a replica outside the ISR has a copy": {
			beforeDeletion: func(k *outage) { k.fence(3) },
			reports:        map[int32]election.Log{1: purged, 2: purged, 3: held(0, 5)}, want: "none",
		},
		"a broker is down, and another has been running since": {
			afterDeletion: func(k *outage) { k.fence(1) },
			reports:       map[int32]election.Log{2: purged, 3: held(0, 9)}, want: "3",
		},
		"a broker is down, and the other copy may have lost records in a crash": {
			afterDeletion: func(k *outage) { k.fence(1); k.restart(3) },
			reports:       map[int32]election.Log{2: purged, 3: held(0, 5)}, want: "none",
		},
		"all brokers have crashed": {
			afterDeletion: (*outage).crashAll,
			reports:       map[int32]election.Log{1: held(0, 5), 2: held(0, 9), 3: purged}, want: "2",
		},
	} {
		t.Run(name, func(t *testing.T) {
			// The setting must not let an empty or incomplete log pass for the restored partition.
			k := newOutage(t, "unclean.leader.election.enable=true")
			for _, b := range k.c.Image().Brokers().All() {
				k.c.ReportLogs(b.ID, b.Epoch, nil) // it is not an Apache Kafka broker
			}
			if c.beforeDeletion != nil {
				c.beforeDeletion(k)
			}
			id := k.deleteAs("", "t").TopicID
			if c.afterDeletion != nil {
				c.afterDeletion(k)
			}
			k.undelete("t", id, nil)
			for broker := range int32(4) {
				if l, reports := c.reports[broker]; reports {
					k.report(broker, l)
				}
			}
			k.expect(c.want)
			p := k.partition("t", 0)
			isEmpty := func(id int32) bool { return c.reports[id] == purged }
			if c.want != "none" && (p.Undeleting() || slices.ContainsFunc(slices.Concat(p.ELR, p.LastKnownELR), isEmpty)) {
				t.Errorf("want an ordinary partition that does not rely on the replicas without a copy, got %+v", p)
			}
		})
	}
}

func TestOnlyAnOperatorRestartsAnUndeletedPartitionWhoseOnlyCopyIsGone(t *testing.T) {
	t.Parallel()
	k := &outage{cluster: newCluster(t)}
	k.start(1)
	k.topic("t", []int32{1})
	k.undelete("t", k.deleteAs("", "t").TopicID, nil)
	k.must(k.heartbeat(1, nil))
	k.report(1, election.Log{State: election.NoLog})
	k.expect("none")
	if err := k.electUnclean(); err != nil {
		t.Fatal(err)
	}
	k.expect("1 unclean")
}

func TestPurgedOrExpiredTopicCannotBeUndeleted(t *testing.T) {
	t.Parallel()
	k := newOutage(t, "log.discarded.retention.ms=5000")
	k.topic("u", []int32{1})
	purged, expired := k.deleteAs("", "t").TopicID, k.deleteAs("", "u").TopicID
	k.must(k.c.PurgeTopic(k.at(), "t", purged))
	k.must(k.c.PurgeTopic(k.at(), "t", expired)) // the client was authorized for another name
	k.reloadFromSnapshot()
	if img := k.c.Image(); !img.Purged(purged) || !img.Restorable(expired) {
		t.Fatal("want only the topic whose name and id were given to be purged")
	}
	k.undelete("t", purged, ErrUnknownTopicID)
	k.now = k.now.Add(5 * time.Second)
	k.undelete("u", expired, ErrUnknownTopicID)
	k.runPeriodicTasks(0)
	if n := k.c.Image().DeletedTopics().Len(); n != 0 {
		t.Errorf("the metadata has %d deleted topics after the grace period, want none", n)
	}
}

func TestOneOwnersDeletionsDoNotDisplaceAnothersTopic(t *testing.T) {
	t.Parallel()
	k := newOutage(t)
	precious := k.deleteAs("User:ann", "t").TopicID
	var churned []kafka.UUID
	for i := range maxDeletedTopics + 1 {
		churned = append(churned, k.deleteAs("User:bob", k.topic(fmt.Sprint("churn", i), []int32{1}).Name).TopicID)
	}
	k.runPeriodicTasks(2 * time.Second)
	img := k.c.Image()
	if img.DeletedTopics().Len() != maxDeletedTopics || !img.Restorable(precious) || img.Restorable(churned[1]) {
		t.Errorf("%d deleted topics are listed; want %d, without bob's two oldest", img.DeletedTopics().Len(), maxDeletedTopics)
	}
}

func TestProtectedTopicIsNotDeleted(t *testing.T) {
	t.Parallel()
	k := newOutage(t)
	k.setTopicSetting("t", "deletion.protection.enable", "TRUE")
	if err := k.deleteAs("", "t").Err; err == nil || !errors.Is(err, ErrPolicyViolation) {
		t.Fatalf("got %v, want POLICY_VIOLATION", err)
	}
	k.setTopicSetting("t", "deletion.protection.enable", "false")
	if err := k.deleteAs("", "t").Err; err != nil {
		t.Fatal(err)
	}
}
