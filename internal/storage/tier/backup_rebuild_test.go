package tier_test

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness/tiertest"
)

// interruptUploads lets the store take the segment objects that start below limit, and no others.
func (c table) interruptUploads(limit int64) {
	c.SetFault(func(r tiertest.StoreRequest, do func() error) error {
		if r.Op == "put" && r.IsSegment() && r.Name >= fmt.Sprintf("%020d", limit) {
			return tiertest.ErrStore
		}
		return do()
	})
}

func TestRepairOfACompactedLogDoesNotTakeAnInterruptedUploadForADamagedEnd(t *testing.T) {
	runBackedUp(t, 1, func(t *testing.T, cluster *tiertest.Cluster) {
		c := compact(cluster)
		for i := range 50 {
			c.put(fmt.Sprint("key", i), true)
		}
		tiertest.Settle(backupInterval)
		c.ExpectRemote(0, 50)

		// The next copy has several objects, and only the first arrives.
		c.StoreDown()
		for i := range 10 {
			c.put(fmt.Sprint("later", i), true)
		}
		c.interruptUploads(51)
		tiertest.Settle(2 * backupInterval)
		c.ExpectRemote(0, 50)

		c.StoreDown() // for the broker
		c.RemoveObject("manifest")
		result, err := c.Bucket.Repair(t.Context(), tiertest.Partition, tier.RepairOptions{Progress: func(int64) {}})
		c.Must(err)
		if end := c.Manifest().End(); len(result.GivenUp) != 0 || end > 60 {
			t.Errorf("the repair returns %+v and ends at %d, want nothing given up: every object is intact", result, end)
		}

		// The leader, which has all 60 records, reaches the store again.
		c.SetFault(nil)
		c.put("more", true)
		tiertest.Settle(10 * backupInterval)
		if end := c.Manifest().End(); end != 61 {
			t.Errorf("the backup ends at %d, want 61; the report is %+v", end, report(cluster, 1))
		}
	})
}

// A leader deletes the objects of an upload that has failed, but the request that has failed may still take effect later.
func TestLeaderCompletesARebuiltBackupThatHasOnlyTheLastObjectOfAFailedUpload(t *testing.T) {
	runWithHistory(t, func(t *testing.T, a *archive) {
		c := compact(a.Cluster)
		c.put("first", true)
		tiertest.Settle(2 * backupInterval)
		c.ExpectRemote(0, 1)
		committed := c.SegmentObjects()
		c.StoreDown()
		for i := range 10 {
			c.put(fmt.Sprint("later", i), true)
		}
		c.SetFault(nil)
		tiertest.Settle(2 * backupInterval)
		c.ExpectRemote(0, 11)

		c.Elect(-1)
		uploaded := c.SegmentObjects()[len(committed):]
		if len(uploaded) < 2 {
			t.Fatalf("the upload has the objects %v, want several", uploaded)
		}
		c.Must(c.Bucket.Store.Delete(t.Context(), uploaded[:len(uploaded)-1]))
		c.RemoveObject("manifest")
		c.Elect(1)
		tiertest.Settle(10 * backupInterval)
		if keys := c.backedUpKeys(); len(keys) != 11 {
			t.Errorf("the backup has the keys %v, want all 11", keys)
		}
		result, err := c.Bucket.Repair(t.Context(), tiertest.Partition, tier.RepairOptions{DryRun: true, Progress: func(int64) {}})
		c.Must(err)
		if len(result.GivenUpInHistory) > 0 {
			t.Errorf("the history has the damaged objects %v, want nothing left for an operator", result.GivenUpInHistory)
		}
	})
}

func TestRepairOfACompactedLogLeavesOutARewriteThatStoppedBeyondTheOldEnd(t *testing.T) {
	runBackedUp(t, 1, func(t *testing.T, cluster *tiertest.Cluster) {
		c := compact(cluster)
		for i := range 50 {
			c.put(fmt.Sprint("key", i), true)
		}
		tiertest.Settle(backupInterval)
		c.StoreDown()
		c.put("key0", false) // the copy misses this tombstone, and so is rewritten
		for i := range 12 {
			c.put(fmt.Sprint("later", i), true)
		}
		c.put("key1", true)
		c.clean()
		c.interruptUploads(58)
		tiertest.Settle(2 * backupInterval)
		c.ExpectRemote(0, 50)

		c.StoreDown() // for the broker
		c.RemoveObject("manifest")
		result, err := c.Bucket.Repair(t.Context(), tiertest.Partition, tier.RepairOptions{Progress: func(int64) {}})
		c.Must(err)
		if end := c.Manifest().End(); len(result.GivenUp) != 0 || end != 50 {
			t.Errorf("the repair returns %+v and ends at %d, want the committed copy, which ends at 50", result, end)
		}
	})
}

func TestCompactedBackupThatIsRebuiltAndCutKnowsItsOpenTransaction(t *testing.T) {
	runBackedUp(t, 1, func(t *testing.T, cluster *tiertest.Cluster) {
		c := compact(cluster)
		c.put("before", true)
		c.putInTransaction(record.Producer{ID: 7}, 0)
		c.StoreDown()
		withoutMarker := c.Broker(1).FS.CrashClone(vfs.LoseNothing, 0)
		c.EndTransaction(1, 7, true)
		c.SetFault(nil)
		tiertest.Settle(2 * backupInterval)
		c.ExpectRemote(0, 3)

		c.StoreDown()
		c.RemoveObject("manifest")
		c.Broker(1).FS = withoutMarker
		c.Restart(1, nil)
		c.ElectUncleanly(1)
		c.EndTransaction(1, 7, false)
		c.putInTransaction(record.Producer{ID: 7, BaseSequence: 1}, 2)
		c.EndTransaction(1, 7, true)
		c.clean()
		c.interruptUploads(0)
		tiertest.Settle(2 * backupInterval)
		c.ExpectRemote(0, 2)
		open, err := c.Bucket.OpenTransactions(t.Context(), tiertest.Partition, c.Manifest(), 2)
		if err != nil || len(open) != 1 || open[0].ProducerID != 7 {
			t.Errorf("the open transactions are %+v (%v), want that of producer 7, whose record the backup has", open, err)
		}
	})
}

func TestRebuiltManifestOfACompactedLogIsMarkedAsCompacted(t *testing.T) {
	runBackedUp(t, 1, func(t *testing.T, cluster *tiertest.Cluster) {
		c := compact(cluster)
		c.put("key", true)
		tiertest.Settle(2 * backupInterval)
		c.StoreDown()
		c.RemoveObject("manifest")
		c.ExpectRepair()
		if !c.Manifest().Compacted {
			t.Error("the rebuilt manifest is not marked as compacted, want it to be, like its objects")
		}
	})
}

func TestRepairOfACompactedLogGivesUpADamagedEndThatAnInterruptedUploadFollows(t *testing.T) {
	runBackedUp(t, 1, func(t *testing.T, cluster *tiertest.Cluster) {
		c := compact(cluster)
		for i := range 2 {
			c.put(fmt.Sprint("key", i), true)
			tiertest.Settle(2 * backupInterval)
		}
		c.ExpectRemote(0, 2)
		committed := c.SegmentObjects()
		c.StoreDown()
		for i := range 10 {
			c.put(fmt.Sprint("later", i), true)
		}
		c.interruptUploads(3)
		tiertest.Settle(2 * backupInterval)

		c.StoreDown() // for the broker
		c.Must(c.Bucket.Store.Put(t.Context(), committed[1], tier.BodyOf([]byte("this is not a segment object"))))
		c.RemoveObject("manifest")
		result, err := c.Bucket.Repair(t.Context(), tiertest.Partition, tier.RepairOptions{Progress: func(int64) {}})
		c.Must(err)
		if len(result.GivenUp) == 0 || result.GivenUp[0].From != 1 {
			t.Errorf("the repair returns %+v, want offset 1 given up, because its object is damaged", result)
		}
	})
}

func TestPointOfACompactedLogOutlastsTheLossOfItsManifestAfterAnInterruptedRewrite(t *testing.T) {
	runWithHistory(t, func(t *testing.T, a *archive) {
		compact(a.Cluster)
		for i := range 30 {
			a.put(fmt.Sprint("key", i%10), true)
		}
		point := a.takePoint()
		_, want := a.readAt(point)

		// All objects of the new copy arrive, but the earlier manifest is neither saved nor replaced.
		a.SetFault(func(r tiertest.StoreRequest, do func() error) error {
			if strings.HasSuffix(r.Name, ".saved") {
				return tiertest.ErrStore
			}
			return do()
		})
		for i := range 10 {
			a.put(fmt.Sprint("key", i), true)
		}
		a.clean()
		tiertest.Settle(2 * backupInterval)

		a.StoreDown() // for the broker
		a.RemoveObject("manifest")
		_, err := a.Bucket.Repair(t.Context(), tiertest.Partition, tier.RepairOptions{Progress: func(int64) {}})
		a.Must(err)
		if _, got := a.readAt(point); !maps.Equal(got, want) {
			t.Errorf("the point has the values %v, want %v as before", got, want)
		}
	})
}
