package log

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
)

// fillSegments gives t-0 three segments with one record each, all of the same key.
func (j *journaled) fillSegments() *Log {
	l := j.log(0)
	for range 3 {
		j.appendKey("old", 0)
		l.mu.Lock()
		j.must(l.roll(l.leo))
		l.mu.Unlock()
	}
	synctest.Wait()
	l.SetHighWatermark(3)
	return l
}

// appendKey appends a record to t-0, and waits until it is acknowledged.
func (j *journaled) appendKey(key string, leaderEpoch int32) {
	j.Helper()
	b := record.NewBuilder(record.BuilderOptions{})
	j.must(b.Append(time.Now().UnixMilli(), []byte(key), []byte("value"), nil))
	_, err := j.log(0).AppendAsLeader(b.Bytes(), leaderEpoch, AppendOptions{Deferred: true})
	j.must(err)
	synctest.Wait()
	j.wantAcknowledged(j.log(0))
}

// duringEachSync runs housekeeping on t-0, and calls meanwhile in each of its syncs.
func (j *journaled) duringEachSync(housekeeping func() error, meanwhile func()) {
	j.Helper()
	var isNested atomic.Bool
	j.fault.Watch(func(op vfs.Operation) *vfs.Failure {
		isSync := op.Kind == vfs.OpSync || op.Kind == vfs.OpSyncDir
		if !isSync || isNested.Swap(true) {
			return nil
		}
		defer isNested.Store(false)
		lock := &j.log(0).mu
		if !lock.tryBorrow() {
			j.Errorf("appends wait for %v, want them to run meanwhile", op)
			return nil
		}
		lock.Unlock()
		meanwhile()
		return nil
	})
	j.must(housekeeping())
}

func TestAppendsDuringTheSyncsOfHousekeepingSurviveAPowerLoss(t *testing.T) {
	for _, name := range []string{"retention", "compaction", "retention with rolls", "compaction with rolls"} {
		t.Run(name, func(t *testing.T) {
			withJournal(t, func(j *journaled) {
				j.config.RetentionBytes = 1
				if strings.HasSuffix(name, "rolls") {
					j.config.SegmentBytes = 160
				}
				housekeeping := func() error {
					_, err := j.log(0).Retain(time.Now())
					return err
				}
				if strings.HasPrefix(name, "compaction") {
					j.config = compact(j.config)
					housekeeping = func() error {
						_, err := j.log(0).clean(Dirtiness{Uncleanable: 3}, cleanOptions{
							now: time.Now(), mapBytes: 1 << 16, mapLoad: 0.9, throttle: func(int) error { return nil },
						})
						return err
					}
				}
				j.fillSegments()
				var disks []*vfs.Mem
				j.duringEachSync(housekeeping, func() {
					j.appendKey(fmt.Sprint("new", len(disks)), 0)
					disks = append(disks, j.mem.CrashClone(vfs.LoseUnsynced, 0))
				})
				if len(disks) < 3 {
					j.Fatalf("housekeeping synced %d times, want at least 3", len(disks))
				}
				for i, disk := range disks {
					j.mem = disk
					j.losePower(nil)
					j.wantBatchesAt(2, int64(4+i))
				}
			})
		})
	}
}

// wantBatchesAt checks that t-0 has one batch for each offset in [from, end), and no later batch.
func (j *journaled) wantBatchesAt(from, end int64) {
	j.Helper()
	v := j.log(0).View()
	defer v.Release()
	count := int64(0)
	j.must(v.Scan(from, v.EndOffset, func(record.Batch) error { count++; return nil }))
	if v.EndOffset != end || count != end-from {
		j.Errorf("the log has %d batches from %d to %d, want all up to %d\n%s", count, from, v.EndOffset, end, &j.output)
	}
}

func TestANewLeaderEpochWaitsUntilHousekeepingHasEnded(t *testing.T) {
	withJournal(t, func(j *journaled) {
		l := j.fillSegments()
		l.lockForHousekeeping()
		j.must(l.mu.lendDuring(func() error {
			go l.AppendAsLeader(batchWithValue("a"), 1, AppendOptions{})
			synctest.Wait()
			j.wantBatchesAt(0, 3)
			return nil
		}))
		l.mu.Unlock()
		synctest.Wait()
		j.wantBatchesAt(0, 4)
	})
}

func TestTheFirstBatchOfALeaderEpochGoesThroughTheJournalAndKeepsItsEpoch(t *testing.T) {
	withJournal(t, func(j *journaled) {
		j.appendKey("a", 0)
		j.dirs.Housekeep(time.Now())
		synctest.Wait()
		if point := j.log(0).RecoveryPoint(); point != 1 {
			j.Errorf("the recovery point is %d, want housekeeping to have raised it to 1", point)
		}
		j.fault.Trace()
		j.appendKey("b", 5)
		if done := j.fault.Operations(); slices.Contains(done, "syncdir /data/t-0") {
			j.Errorf("the append did %v, want no sync of the directory", done)
		}
		j.must(j.dirs.CheckpointPositions())
		j.losePower(nil)
		j.wantBatchesAt(0, 2)
		if epoch, _ := j.log(0).epochs.cache.ForOffset(1); epoch != 5 {
			j.Errorf("offset 1 has the leader epoch %d, want 5", epoch)
		}
	})
}
