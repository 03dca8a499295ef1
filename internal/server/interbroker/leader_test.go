package interbroker

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/server/lifecycle"
)

// A full fetch carries the abandoned session's ID so that the leader frees it. Follower sessions are not evicted, so
// each reconnect would otherwise leak one.
func TestNextFetchSessionEndsTheOneBefore(t *testing.T) {
	t.Parallel()
	l := newLeaderEndpoint(lifecycle.New(lifecycle.Options{}), 1, FollowOptions{})
	q := replica.FollowQuery{Topic: "t", TopicID: kafka.UUID{1}, Partition: 3}
	ask := func(session, epoch int32, partitions int) {
		t.Helper()
		req := l.fetchRequest([]replica.FollowQuery{q})
		n := 0
		for _, topic := range req.Topics {
			n += len(topic.Partitions)
		}
		if req.SessionID != session || req.SessionEpoch != epoch || n != partitions {
			t.Errorf("session %d, epoch %d, %d partitions; want %d, %d, %d", req.SessionID, req.SessionEpoch, n,
				session, epoch, partitions)
		}
	}
	ask(0, 0, 1)
	if _, err := l.handleResponse(&kmsg.FetchResponse{SessionID: 7}); err != nil {
		t.Fatal(err)
	}
	ask(7, 1, 0)
	l.Close()
	ask(7, 0, 1)
	if _, err := l.handleResponse(&kmsg.FetchResponse{SessionID: 8}); err != nil {
		t.Fatal(err)
	}
	ask(8, 1, 0)
	const sessionIDNotFound, invalidSessionEpoch = 70, 71
	if _, err := l.handleResponse(&kmsg.FetchResponse{ErrorCode: invalidSessionEpoch}); err != nil {
		t.Fatal(err)
	}
	ask(8, 0, 1)
	if _, err := l.handleResponse(&kmsg.FetchResponse{ErrorCode: sessionIDNotFound}); err != nil {
		t.Fatal(err)
	}
	ask(0, 0, 1)
}

func TestAFetchSendsOnlyTheChangesOfItsSession(t *testing.T) {
	t.Parallel()
	l := &leaderEndpoint{}
	for _, step := range []struct {
		offsets map[int32]int64 // by partition; nil starts a new session with partitions 0 to 2
		want    string          // changed and forgotten partitions
	}{
		{nil, "[0 1 2] []"},
		{map[int32]int64{0: 0, 1: 0, 2: 0}, "[] []"},
		{map[int32]int64{0: 0, 1: 5, 2: 0}, "[1] []"},
		{map[int32]int64{0: 0, 1: 5, 2: 0}, "[] []"},
		{map[int32]int64{0: 7, 2: 0, 3: 0}, "[0 3] [1]"},
		{map[int32]int64{0: 7, 1: 5, 2: 1}, "[1 2] [3]"},
		{nil, "[1 2 0] []"}, // full fetches take turns at the first partition
	} {
		if step.offsets == nil {
			step.offsets = map[int32]int64{0: 0, 1: 0, 2: 0}
			l.resetSession()
		}
		var requested []replica.FollowQuery
		for _, partition := range slices.Sorted(maps.Keys(step.offsets)) {
			q := replica.FollowQuery{Partition: partition}
			q.FetchOffset = step.offsets[partition]
			requested = append(requested, q)
		}
		ids := func(all []replica.FollowQuery) (ids []int32) {
			for _, q := range all {
				ids = append(ids, q.Partition)
			}
			return ids
		}
		changed, gone := l.changes(requested)
		if got := fmt.Sprint(ids(changed), ids(gone)); got != step.want {
			t.Errorf("offsets %v: got %s, want %s", step.offsets, got, step.want)
		}
	}
}
