package quorum

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
)

// The leader stays the same, and so remembers that the follower has acknowledged the later entries.
func TestAFollowerThatIsPutBackFromASnapshotCatchesUp(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, Config{})
		defer tc.close()
		tc.change("a", "1")
		tc.agree()
		leader, _ := tc.leader()
		follower := leader%3 + 1
		snapshot := tc.disks[follower].CrashClone(vfs.LoseNothing, 0)
		for i := range 5 {
			tc.change("a", fmt.Sprint(i+2))
		}
		tc.agree()

		tc.kill(follower)
		tc.disks[follower] = snapshot
		tc.start(follower)
		tc.change("a", "7")
		tc.agree()
	})
}

// The snapshot ends with entries that were never committed, at indexes where the leader has other, committed ones.
func TestAVoterThatIsPutBackDoesNotCommitEntriesThatWereReplaced(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, Config{})
		defer tc.close()
		tc.change("a", "1")
		tc.agree()
		deposed, h := tc.leader()
		tc.network.setCut(deposed, true)
		for i := range 20 {
			go func() { _, _ = setConfig(t, h, "b", fmt.Sprint(i+100)) }()
			synctest.Wait()
		}
		snapshot := tc.disks[deposed].CrashClone(vfs.LoseNothing, 0)
		tc.leader(deposed)
		tc.network.setCut(deposed, false)
		tc.agree()

		tc.kill(deposed)
		tc.disks[deposed] = snapshot
		tc.start(deposed)
		tc.change("a", "2")
		tc.agree()
	})
}

// Two voters are put back, and their leader writes other entries at the same indexes and in the same term.
func TestAVoterWithOtherEntriesOfTheSameTermStops(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, Config{})
		defer tc.close()
		tc.change("a", "1")
		tc.agree()
		snapshots := map[int32]*vfs.Mem{}
		for id := int32(1); id <= 3; id++ {
			tc.kill(id)
			snapshots[id] = tc.disks[id].CrashClone(vfs.LoseNothing, 0)
		}
		tc.start(1)
		tc.start(2)
		tc.change("a", "2")
		tc.start(3)
		tc.agree()
		for id := int32(1); id <= 3; id++ {
			tc.kill(id)
		}

		tc.disks[1], tc.disks[2] = snapshots[1], snapshots[2]
		tc.start(1)
		tc.start(2)
		tc.change("a", "3")
		tc.start(3)
		<-time.After(time.Minute)
		tc.network.mu.Lock()
		third := tc.network.hosts[3]
		delete(tc.network.hosts, 3)
		tc.network.mu.Unlock()
		err := third.Close()
		if _, stopped := errors.AsType[*OtherHistoryError](err); !stopped {
			t.Errorf("voter 3 ended with %v, want an OtherHistoryError", err)
		}
	})
}
