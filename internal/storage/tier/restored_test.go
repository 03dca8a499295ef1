package tier_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness/tiertest"
)

func TestHoleIsStillNamedAfterARestoreHasAcceptedIt(t *testing.T) {
	runWithHistory(t, func(t *testing.T, a *archive) {
		points := a.writePoints(3)[1:]
		a.Elect(-1)
		a.RemoveObject(a.Manifest().Entries[1].Object)
		a.ExpectRepair(tier.Range{From: 10, To: 20})
		for range 2 {
			a.restore(points[1])
			tiertest.Settle(tiertest.ObjectCheckInterval / 2)
			points = append(points, a.writePoints(1)...)
			for _, point := range points {
				m, err := a.manifestAt(point)
				a.Must(err)
				holes, err := a.Bucket.Holes(t.Context(), tiertest.Partition, m)
				if err != nil || len(holes) != 1 || holes[0].From != 10 || holes[0].To != 20 {
					t.Errorf("got the holes %+v (%v) for %+v, want offsets 10 to 19", holes, err, point)
				}
			}
		}
	})
}

func TestManifestThatIsRebuiltAfterARestoreLeavesOutTheAbandonedRecords(t *testing.T) {
	for _, byCommand := range []bool{false, true} {
		t.Run(fmt.Sprint("by command ", byCommand), func(t *testing.T) {
			runWithHistory(t, func(_ *testing.T, a *archive) {
				a.tier()
				points := a.writePoints(3)
				for _, point := range points[:2] {
					a.restore(point)
					a.Elect(-1)
					a.RemoveObject("manifest")
					if byCommand {
						a.ExpectRepair()
					}
					a.Elect(1)
					tiertest.Settle(5 * time.Second)
					a.ExpectRemote(0, point.End)
					a.ExpectRecords(1, 0, fmt.Sprintf("0-%d:e0", point.End-1))
					a.ExpectProblems(1)
					a.writePoints(1) // the second restore abandons these records, which have a higher leader epoch
				}
				a.expectRestorable(points...)
			})
		})
	}
}

func TestTheHolesOfACopyDoNotHideItsEarlierUploadsFromARepair(t *testing.T) {
	runWithHistory(t, func(t *testing.T, a *archive) {
		a.writePoints(2)
		a.Elect(-1)
		// A later leader of a copy stores this while other partitions are still downloading.
		holes := map[string]any{"end": 0, "holes": []tier.Range{{From: 3, To: 5}}}
		_, err := a.Bucket.Write(t.Context(), a.Bucket.Key(tiertest.Partition, "restored-1"), holes, tier.Absent)
		a.Must(err)
		a.RemoveObject("manifest")
		a.ExpectRepair()
		a.ExpectRemote(0, 20)
	})
}
