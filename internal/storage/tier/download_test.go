package tier_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness/tiertest"
)

const (
	roundTrip = 100 * time.Millisecond
	// smallObjects is enough for a manifest with pages.
	smallObjects = 260
)

func (a *archive) delayStore() {
	a.SetFault(func(_ tiertest.StoreRequest, do func() error) error {
		<-time.After(roundTrip)
		return do()
	})
}

// checkContents runs the periodic checks of broker 1 for a while.
func (a *archive) checkContents(d time.Duration) {
	ctx, cancel := context.WithTimeout(a.T.Context(), d)
	defer cancel()
	a.Broker(1).Tier.CheckContents(ctx)
}

// timeRestore returns how long the wiped broker takes to restore a point.
func (a *archive) timeRestore(p takenPoint) time.Duration {
	a.Elect(-1)
	a.Restart(1, tiertest.Wipe)
	source := metadata.RestoreSource{
		Topic: tiertest.Partition.TopicID, LeaderEpoch: a.Broker(1).Partition("t").Role().LeaderEpoch + 1, Point: p.id,
	}
	a.Configure(func(topic *replica.TopicConfig, _ *tier.Settings) { topic.Tier.Restore = source })
	a.ResetCounts()
	began := time.Now()
	a.Elect(1)
	for report(a.Cluster, 1).Downloading && time.Since(began) < time.Minute {
		tiertest.Settle(roundTrip)
	}
	a.ExpectLog(1, p.Start, p.Start, p.End)
	return time.Since(began)
}

func TestRestoreReadsSmallObjectsOnceEachAndManyAtATime(t *testing.T) {
	runWithHistory(t, func(t *testing.T, a *archive) {
		a.Configure(func(topic *replica.TopicConfig, _ *tier.Settings) { topic.Log.FlushMessages = 1 })
		point := a.writePoints(smallObjects)[smallObjects-1]
		a.delayStore()
		roundTrips := a.timeRestore(point) / roundTrip
		reads := a.Count("getChunk", ".segment") + a.Count("getTrailer", ".segment")
		if reads > smallObjects+5 || roundTrips > smallObjects/4 {
			t.Errorf("%d objects took %d reads and %d round trips, want about one read each and at most %d round trips",
				smallObjects, reads, roundTrips, smallObjects/4)
		}
	})
}

func TestEstimateOfARestoreIsRightWithinAFactorOfTwo(t *testing.T) {
	runWithHistory(t, func(t *testing.T, a *archive) {
		point := a.writePoints(smallObjects)[smallObjects-1]
		everyTopic := func(string) bool { return true }
		if estimate := a.Broker(1).Tier.EstimateRestore(everyTopic); estimate != nil {
			t.Fatalf("got %+v before any measurement, want no estimate", estimate)
		}
		a.delayStore()
		a.checkContents(10 * time.Second)
		estimate := a.Broker(1).Tier.EstimateRestore(everyTopic)
		if estimate == nil || estimate.LatencyMicros != roundTrip.Microseconds() || estimate.Objects != smallObjects {
			t.Fatalf("got %+v, want a latency of %v and %d objects", estimate, roundTrip, smallObjects)
		}
		if took := a.timeRestore(point).Milliseconds(); estimate.Ms < took/2 || estimate.Ms > 2*took {
			t.Errorf("the estimate is %d ms, want about the %d ms of the restore", estimate.Ms, took)
		}
	})
}

func TestEveryDamagedByteOfASmallObjectFailsItsDownload(t *testing.T) {
	runWithHistory(t, func(t *testing.T, a *archive) {
		a.writePoints(1)
		m := a.Manifest()
		entry := m.Entries[0]
		key := a.Bucket.Key(tiertest.Partition, entry.Object)
		object, _, err := a.Bucket.Store.Get(t.Context(), key)
		a.Must(err)
		expectDamage := func(what string, at int64, content []byte) {
			a.Must(a.Bucket.Store.Put(t.Context(), key, tier.BodyOf(content)))
			for _, err := range a.Bucket.Batches(t.Context(), tiertest.Partition, m) {
				if _, isDamage := errors.AsType[*tier.Damage](err); !isDamage {
					t.Fatalf("got the error %v for an object that is %s at byte %d, want damage and no batch", err, what, at)
				}
			}
		}
		for at := range entry.Size + entry.TrailerSize {
			expectDamage("cut", at, object[:at])
			object[at] ^= 1
			expectDamage("changed", at, object)
			object[at] ^= 1
		}
	})
}

// largeHistory lists every saved manifest with a size of 1 GiB.
type largeHistory struct{ tier.Store }

func (s largeHistory) List(ctx context.Context, prefix string, visit func(tier.Object) error) error {
	return s.Store.List(ctx, prefix, func(o tier.Object) error {
		if strings.HasSuffix(o.Key, ".saved") {
			o.Size = 1 << 30
		}
		return visit(o)
	})
}

func TestEachCheckReadsAThirtiethOfALargeBackup(t *testing.T) {
	runWithHistory(t, func(t *testing.T, a *archive) {
		const gibibytes = 90
		a.writePoints(gibibytes + 1)
		for i := range int64(gibibytes) {
			a.DeleteRecords(1, 10*(i+1))
			a.takePoint()
		}
		tiertest.Settle(0)
		a.Bucket.Store = largeHistory{a.Bucket.Store}
		a.checkContents(tiertest.ObjectCheckInterval + time.Minute)
		// A check ends with the object that reaches its limit.
		if _, bytes := a.Broker(1).Tier.LastCheck(); bytes>>30 < gibibytes/30 || bytes>>30 > gibibytes/30+1 {
			t.Errorf("the check has read %d of %d GiB, want a thirtieth", bytes>>30, gibibytes)
		}
	})
}
