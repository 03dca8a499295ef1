package controller

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func TestARestoreReplacesATopicCompletelyOrNotAtAll(t *testing.T) {
	k := newCluster(t)
	k.start(1)
	present := k.topic("my.orders", []int32{1})
	identity := extension.RestoredTopic{ID: kafka.UUID{9, 9}, LeaderEpoch: 200_000, Source: present.ID, Point: "0-1"}
	replace := func(id kafka.UUID, replicas int16) Result {
		topic := kmsg.CreateTopicsRequestTopic{Topic: present.Name, NumPartitions: 1, ReplicationFactor: replicas}
		return k.c.RestoreTopics(k.at(), &kmsg.CreateTopicsRequest{Topics: []kmsg.CreateTopicsRequestTopic{topic}},
			Restore{Replaces: id, Topics: map[string]extension.RestoredTopic{present.Name: identity}})
	}
	expectRejected := func(situation string, result Result) {
		if result.Err == nil || len(result.Records) > 0 {
			t.Errorf("%s: got %+v, want an error and no records", situation, result)
		}
	}
	expectRejected("another topic has the name", replace(kafka.UUID{8, 8}, 1))
	expectRejected("the new topic is invalid", replace(present.ID, 2))
	k.setTopicSetting(present.Name, "deletion.protection.enable", "true")
	expectRejected("the present topic is protected", replace(present.ID, 1))
	k.setTopicSetting(present.Name, "deletion.protection.enable", "false")

	k.must(replace(present.ID, 1))
	reply := k.must(k.c.RestoreTopics(k.at(), &kmsg.CreateTopicsRequest{}, Restore{})).Reply.(CreateTopicsReply)
	if got := reply.Unfinished[present.Name]; got.ID != identity.ID || got.Point != identity.Point {
		t.Errorf("the unfinished topic is %+v, want %+v", got, identity)
	}
	if !k.c.Image().Restorable(present.ID) {
		t.Error("the replaced topic is gone, want it among the deleted topics")
	}
}
