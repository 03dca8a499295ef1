package log

import (
	"fmt"
	"testing"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// withEpochCheckpoint reopens a closed log of n records after its epoch checkpoint was replaced by another valid one.
func (x *tester) withEpochCheckpoint(t *testing.T, text string, n int64) {
	t.Helper()
	o := x.options()
	if err := vfs.WriteFileAtomic(o.FS, o.Dir+"/"+leaderepoch.CheckpointName, []byte(text)); err != nil {
		t.Fatal(err)
	}
	x.open(func(o *Options) { o.Clean, o.LogStart, o.RecoveryPoint, o.HighWatermark = true, 0, n, n })
}

func TestLastEpochThatIsWrongInTheCheckpointIsCorrectedAtTheStart(t *testing.T) {
	t.Parallel()
	checkpoints := map[string]string{
		"epoch too high": "0\n2\n1 0\n7 2\n", "epoch too low": "0\n2\n1 0\n2 2\n", "start beyond the end": "0\n2\n1 0\n3 6\n",
	}
	for name, text := range checkpoints {
		t.Run(name, func(t *testing.T) {
			x := oneSegmentEach(t, 1, 1, 3, 3).close()
			x.withEpochCheckpoint(t, text, 4)
			expect(t, "the leader epochs", x.viewUntilEnd(t).Epochs.String(), "{1:0, 3:2}")
			saved, err := leaderepoch.Read(x.options().FS, x.options().Dir+"/"+leaderepoch.CheckpointName)
			if err != nil || saved.String() != "{1:0, 3:2}" {
				t.Errorf("the file has %v (%v), want the corrected epochs", saved, err)
			}
		})
	}
}

func TestCorrectingTheLastEpochDoesNotBelieveAnOlderDamagedHeader(t *testing.T) {
	t.Parallel()
	x := oneSegmentEach(t, 1, 1, 1, 3, 3).close()
	const epochByte = 14
	x.flip(1, epochByte, 1)
	x.withEpochCheckpoint(t, "0\n2\n1 0\n7 3\n", 5)
	expect(t, "the leader epochs", x.viewUntilEnd(t).Epochs.String(), "{1:0, 3:3}")
}

func TestEarlierEntryThatIsWrongInTheCheckpointIsCorrectedWithAnotherReplica(t *testing.T) {
	t.Parallel()
	entries := map[string]string{"epoch too high": "7 2", "epoch too low": "2 2", "start too high": "3 3", "start too low": "3 1"}
	for name, entry := range entries {
		t.Run(name, func(t *testing.T) {
			intact, x := oneSegmentEach(t, 1, 1, 3, 3, 9, 9), oneSegmentEach(t, 1, 1, 3, 3, 9, 9).close()
			x.withEpochCheckpoint(t, fmt.Sprintf("0\n3\n1 0\n%s\n9 4\n", entry), 6)
			x.scrub()
			for _, damage := range x.log.Damaged() {
				if err := x.log.Repair(damage.Base, []Peer{peerOf(intact.log)}); err != nil {
					t.Fatalf("the repair of segment %d failed: %v", damage.Base, err)
				}
			}
			expect(t, "the leader epochs", x.viewUntilEnd(t).Epochs.String(), "{1:0, 3:2, 9:4}")
			expect(t, "the number of damaged segments", len(x.log.Damaged()), 0)
		})
	}
}
