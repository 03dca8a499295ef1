package quorum

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/internal/base/kafka"
)

func (v *scriptedVoter) observerIDs() (ids []int32) {
	for _, o := range v.observers.list() {
		ids = append(ids, o.ReplicaID)
	}
	return ids
}

func TestObserverIsCaughtUpAsOfTheLastFetchWhoseRecordsItHas(t *testing.T) {
	t.Parallel()
	v := scriptedSoleVoter(t)
	end := v.Status().HighWatermark
	fetch := func(when string, offset int64, times string) {
		t.Helper()
		v.advance(time.Millisecond)
		v.fetchAs(7, offset)
		expectEqual(t, when, progressText(v.observers.list()[0]), fmt.Sprintf("end %d, %s", offset, times))
	}
	fetch("first fetch", 0, "heard 1, caught up never")
	fetch("behind the end of its last fetch", 1, "heard 2, caught up never")
	v.write(topicConfig("a", "1"))
	fetch("at the end of its last fetch", end, "heard 3, caught up 2")
	fetch("at the high watermark", end+1, "heard 4, caught up 4")
}

func TestOnlyNodesThatAreNotVotersAreListedAsObservers(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		version   int16
		id        int32
		directory kafka.UUID
		listed    bool
	}{
		"node 0":                      {17, 0, kafka.UUID{}, true},
		"ID in the older field":       {14, 8, kafka.UUID{}, true},
		"ID in the newer field":       {15, 8, kafka.UUID{}, true},
		"tool":                        {17, -1, kafka.UUID{}, false},
		"voter":                       {17, 1, testVoter(1).VoterDirectoryID, false},
		"voter without its directory": {15, 1, kafka.UUID{}, false},
		"voter's other disk":          {17, 1, kafka.UUID{5}, true},
	} {
		v := scriptedSoleVoter(t)
		req := fetchRequest(c.version, 1, 0, 0)
		req.ReplicaID, req.ReplicaState.ID = c.id, -1
		if c.version >= 15 {
			req.ReplicaID, req.ReplicaState.ID = -1, c.id
		}
		req.Topics[0].Partitions[0].ReplicaDirectoryID = c.directory
		v.Fetch(t.Context(), req, "CONTROLLER")
		var got, want []observerKey
		for _, o := range v.observers.list() {
			got = append(got, observerKey{o.ReplicaID, o.ReplicaDirectoryID})
		}
		if c.listed {
			want = append(want, observerKey{c.id, c.directory})
		}
		expectList(t, name, got, want...)
	}
}

func TestObserversAreListedInOrderUntilTheyExpireOrTheEpochEnds(t *testing.T) {
	t.Parallel()
	v := scriptedLeader(t)
	var ids []int32
	for id := int32(10); id < 30; id++ {
		v.fetchAs(id, 0)
		ids = append(ids, id)
	}
	v.now = v.now.Add(observerExpiry)
	v.acknowledge(2)
	v.advance(0) // or the leader would count as stuck or cut off
	expectList(t, "at the expiry", v.observerIDs(), ids...)
	v.fetchAs(12, 0)
	v.now = v.now.Add(1)
	expectList(t, "after the expiry", v.observerIDs(), 12)
	v.receive(2, raftMessage(pb.MsgHeartbeat, 2))
	expectList(t, "in the next epoch", v.observerIDs())
}

func TestFullObserverTableTakesNewcomersOnlyInPlaceOfSilentOnes(t *testing.T) {
	t.Parallel()
	v := scriptedSoleVoter(t)
	req, status := fetchRequest(17, 1, 0, 0), v.Status()
	note := func(id int32) {
		req.ReplicaState.ID = id
		v.observers.note(req, 0, status)
	}
	for id := range int32(maxObservers) {
		note(100 + id)
	}
	v.now = v.now.Add(time.Minute)
	note(7)   // no room
	note(100) // known
	v.now = v.now.Add(observerExpiry)
	note(8)
	expectList(t, "observers", v.observerIDs(), 8, 100)
}

// waitingFetch starts a fetch at offset that may wait for a minute. It must be called inside synctest.Test.
func (v *scriptedVoter) waitingFetch(offset int64, lastEpoch int32) <-chan kmsg.FetchResponseTopicPartition {
	req := fetchRequest(17, v.Status().LeaderEpoch, offset, lastEpoch)
	req.MaxWaitMillis = 60_000
	response := make(chan kmsg.FetchResponseTopicPartition, 1)
	go func() { response <- v.Fetch(v.t.Context(), req, "CONTROLLER").Topics[0].Partitions[0] }()
	synctest.Wait()
	return response
}

func TestWaitingFetchCountsAsOneSignOfLife(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := scriptedSoleVoter(t)
		end := v.Status().HighWatermark
		response := v.waitingFetch(end, 1)
		v.now = v.now.Add(time.Millisecond)
		v.write(topicConfig("a", "1"))
		<-response
		expectEqual(t, "progress", progressText(v.observers.list()[0]),
			fmt.Sprintf("end %d, heard 0, caught up 0", end))
	})
}
