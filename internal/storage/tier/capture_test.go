package tier_test

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness/tiertest"
)

// backupRetention is longer than the interval between two object checks.
const backupRetention = 20 * time.Minute

// archive is a partition on broker 1 whose restore points the test takes.
type archive struct {
	table
	points int
	// incomplete is set while the points lack some other partition.
	incomplete bool
}

// takenPoint is a restore point of the only partition.
type takenPoint struct {
	tier.Position
	id     string
	timeMs int64
}

func runWithHistory(t *testing.T, test func(*testing.T, *archive)) {
	runBackedUp(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		a := &archive{table: table{c}}
		a.setRetention(backupRetention)
		test(t, a)
	})
}

func (a *archive) setRetention(d time.Duration) {
	a.Configure(func(topic *replica.TopicConfig, s *tier.Settings) {
		topic.Tier.BackupRetention, s.BackupRetention = d, d
	})
}

// tier makes the topic a tiered one, whose segments have room for two batches and leave the disk once they are uploaded.
func (a *archive) tier() {
	a.Configure(func(topic *replica.TopicConfig, _ *tier.Settings) {
		topic.Log.Tiered, topic.Log.SegmentBytes = true, int32(2*tiertest.SegmentSize)
		topic.Tier.Enabled, topic.Tier.LocalRetentionMs, topic.Tier.LocalRetentionBytes = true, -1, 1
	})
	tiertest.Settle(time.Second)
}

func (a *archive) tryCapture() (*tier.Capture, error) {
	return a.Broker(1).Tier.LedPartitions()[0].Capture()
}

func (a *archive) capture() *tier.Capture {
	a.T.Helper()
	captured, err := a.tryCapture()
	a.Must(err)
	return captured
}

// trySave uploads a capture, and stores a restore point with it.
func (a *archive) trySave(captured *tier.Capture) (takenPoint, error) {
	defer captured.Release()
	a.points++
	taken := takenPoint{captured.Position(), fmt.Sprint("0-", a.points), time.Now().UnixMilli()}
	if err := captured.Upload(a.T.Context()); err != nil {
		return taken, err
	}
	positions := map[kafka.UUID]map[int32]tier.Position{tiertest.Partition.TopicID: {0: taken.Position}}
	a.storePoint(taken.id, taken.timeMs, positions)
	return taken, nil
}

func (a *archive) storePoint(id string, timeMs int64, positions map[kafka.UUID]map[int32]tier.Position) {
	point := tier.Point{PointInfo: tier.PointInfo{ID: id, Time: timeMs, Complete: !a.incomplete}, Positions: positions}
	_, err := a.Bucket.Write(a.T.Context(), a.Bucket.ClusterKey("points/"+id), point, tier.Absent)
	a.Must(err)
}

func (a *archive) save(captured *tier.Capture) takenPoint {
	a.T.Helper()
	taken, err := a.trySave(captured)
	a.Must(err)
	return taken
}

func (a *archive) takePoint() takenPoint {
	a.T.Helper()
	return a.save(a.capture())
}

func (a *archive) manifestAt(p takenPoint) (*tier.Manifest, error) {
	return a.Bucket.ManifestAt(a.T.Context(), tiertest.Partition, p.Position, p.timeMs)
}

// readAt returns the number of records that the store has for a point, and the offset of each key's value.
func (a *archive) readAt(p takenPoint) (count int64, values map[string]int64) {
	a.T.Helper()
	m, err := a.manifestAt(p)
	a.Must(err)
	if m.LogStart != p.Start || m.End() != p.End {
		a.T.Fatalf("the manifest has the offsets [%d, %d), want those of %+v", m.LogStart, m.End(), p)
	}
	values = map[string]int64{}
	for b, err := range a.Bucket.Batches(a.T.Context(), tiertest.Partition, m) {
		a.Must(err)
		for r, err := range b.Records(record.Limits{}) {
			a.Must(err)
			offset := b.BaseOffset() + int64(r.OffsetDelta)
			if offset < p.Start {
				continue
			}
			count++
			values[string(r.Key)] = offset
			if r.Value == nil {
				delete(values, string(r.Key))
			}
		}
	}
	return count, values
}

// expectRestorable checks that the store has a record for each offset of the points.
func (a *archive) expectRestorable(points ...takenPoint) {
	a.T.Helper()
	for _, p := range points {
		if count, _ := a.readAt(p); count != p.End-p.Start {
			a.T.Fatalf("the store has %d records for %+v, want all", count, p)
		}
	}
}

// beginRestore wipes the broker's disk, and lets it restore a point under the topic's own ID.
func (a *archive) beginRestore(p takenPoint, committed ...int64) {
	a.Elect(-1) // otherwise the broker would start as the leader of an empty log
	a.Restart(1, tiertest.Wipe)
	source := metadata.RestoreSource{
		Topic: tiertest.Partition.TopicID, LeaderEpoch: a.Broker(1).Partition("t").Role().LeaderEpoch + 1,
		Point: p.id, Committed: committed,
	}
	a.Configure(func(topic *replica.TopicConfig, _ *tier.Settings) { topic.Tier.Restore = source })
	a.Elect(1)
	tiertest.Settle(10 * time.Second)
}

func (a *archive) restore(p takenPoint, committed ...int64) {
	a.T.Helper()
	a.beginRestore(p, committed...)
	if r := report(a.Cluster, 1); r.Downloading || r.Error != "" {
		a.T.Fatalf("got %+v, want a finished restore to %+v", r, p)
	}
	a.Configure(func(topic *replica.TopicConfig, _ *tier.Settings) { topic.Tier.Restore = metadata.RestoreSource{} })
}

func TestPointHasTheRecordsThatWereDeletedBeforeItsUpload(t *testing.T) {
	for _, tiered := range []bool{false, true} {
		t.Run(fmt.Sprint("tiered ", tiered), func(t *testing.T) {
			runWithHistory(t, func(t *testing.T, a *archive) {
				a.Configure(func(topic *replica.TopicConfig, _ *tier.Settings) { topic.Log.SegmentBytes = 300 })
				if tiered {
					a.tier()
				}
				a.Write(1, 30)
				captured := a.capture()
				a.Write(1, 70)
				a.DeleteRecords(1, 60)
				_, err := a.Broker(1).Log().Retain(time.Now())
				a.Must(err)
				tiertest.Settle(2 * backupInterval) // the leader would upload on its own now
				point := a.save(captured)
				tiertest.Settle(2 * backupInterval)
				a.ExpectRemote(60, 70)
				a.expectRestorable(point)
			})
		})
	}
}

func TestPointHasTheValueThatWasCompactedAwayBeforeItsUpload(t *testing.T) {
	runWithHistory(t, func(t *testing.T, a *archive) {
		compact(a.Cluster)
		a.put("key", true)
		earlier := a.capture()
		a.put("key", true)
		a.clean()
		tiertest.Settle(2 * backupInterval)
		later := a.takePoint() // its Upload is called first
		first := a.save(earlier)
		tiertest.Settle(2 * backupInterval)
		for want, point := range []takenPoint{first, later} {
			_, values := a.readAt(point)
			if offset, found := values["key"]; !found || offset != int64(want) {
				t.Errorf("the point %+v has the values %v, want the key's value of offset %d", point, values, want)
			}
		}
	})
}

func TestPointsAloneDriveTheUploadsAndAnIdlePointCostsNoRequest(t *testing.T) {
	runWithHistory(t, func(t *testing.T, a *archive) {
		a.ResetCounts()
		for i := range int64(5) {
			a.Write(1, 10*(i+1))
			tiertest.Settle(11 * time.Second)
			a.takePoint()
		}
		a.takePoint()
		objects, manifests, reads := a.Count("put", ""), a.Count("putIf", "manifest"), a.Count("get", "manifest")
		if objects != 5 || manifests != 5 || reads != 0 {
			t.Errorf("got %d objects, %d manifest writes and %d reads, want 5, 5 and 0", objects, manifests, reads)
		}
	})
}

func TestUploadOfACaptureFailsInsteadOfWaiting(t *testing.T) {
	for name, disturb := range map[string]func(*archive){
		"the store is down":     func(a *archive) { a.StoreDown() },
		"the leader is deposed": func(a *archive) { a.Elect(-1) },
		"the epoch has changed": func(a *archive) { a.Elect(1) },
		"the broker stops":      func(a *archive) { a.Broker(1).Tier.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			runWithHistory(t, func(t *testing.T, a *archive) {
				a.Write(1, 10)
				captured, began := a.capture(), time.Now()
				disturb(a)
				if _, err := a.trySave(captured); err == nil || time.Since(began) > 3*time.Second {
					t.Errorf("got %v after %v, want an error within three seconds", err, time.Since(began))
				}
			})
		})
	}
}

func TestForgottenCaptureStopsHoldingUpTheBackup(t *testing.T) {
	runWithHistory(t, func(t *testing.T, a *archive) {
		a.capture()
		a.Write(1, 10)
		tiertest.Settle(5 * time.Minute)
		a.ExpectRemote(0, 10)
	})
}

func TestNewLeaderIsNotCapturedBelowTheStartOfItsEpoch(t *testing.T) {
	runBackedUp(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		c.Broker(2).Paused.Store(true)
		withFollower := metadata.NewPartitionChange(tiertest.Partition.TopicID, 0)
		withFollower.Leader, withFollower.ISR = 1, []int32{1, 2}
		c.Replay(withFollower)
		c.Write(1, 10)
		c.Replay(withFollower)
		a := archive{table: table{c}}
		if _, err := a.tryCapture(); !errors.Is(err, tier.ErrUnsettled) {
			t.Errorf("got %v with %+v, want ErrUnsettled", err, c.Positions(1))
		}
	})
}

func TestRemoteReadFindsTheOutcomeOfATransactionThatWasOpenAtItsUpload(t *testing.T) {
	runWithHistory(t, func(t *testing.T, a *archive) {
		a.tier()
		a.Transaction(1, 7)
		a.Transaction(1, 8)
		a.Write(1, 40)
		a.expectRestorable(a.takePoint())
		tiertest.Settle(5 * time.Second)
		a.ExpectLog(1, 0, 0, 40)

		// The transactions are in progress, so a restart must not end them.
		a.Restart(1, nil)
		a.Elect(1)
		tiertest.Settle(5 * time.Second)
		a.ExpectLog(1, 0, 0, 40)

		a.EndTransaction(1, 7, true)
		a.EndTransaction(1, 8, false)
		tiertest.Settle(5 * time.Second)
		a.ExpectLog(1, 0, 40, 42)
		if got := a.Aborted(1, 0); got != "[{8 10}] 42" {
			t.Errorf("with local markers: got %s, want only the transaction of producer 8 aborted", got)
		}
		a.Write(1, 92)
		if got := a.Aborted(1, 0); got != "[{8 10}] 92" || a.Positions(1).LocalLogStart < 42 {
			t.Errorf("with remote markers: got %s, want only the transaction of producer 8 aborted", got)
		}
	})
}

func TestWipedTieredLeaderAbortsATransactionWhoseOutcomeWasNotUploaded(t *testing.T) {
	runWithHistory(t, func(t *testing.T, a *archive) {
		a.tier()
		a.Transaction(1, 7)
		a.takePoint()
		a.Restart(1, tiertest.Wipe)
		a.Elect(1)
		tiertest.Settle(5 * time.Second)
		if got := a.Aborted(1, 0); got != "[{7 0}] 11" {
			t.Errorf("got %s, want the transaction aborted by a marker at offset 10", got)
		}
	})
}

// randomHistory changes a partition at random, and remembers what each restore point must have.
type randomHistory struct {
	*archive
	rng *rand.Rand
	// values has the offset of each key's current value.
	values   map[string]int64
	expected map[takenPoint]map[string]int64
	taken    []takenPoint
}

// failSomeRequests lets every few requests fail, half of them after they have taken effect.
func (h *randomHistory) failSomeRequests() {
	var requests atomic.Int64
	period := 7 + h.rng.Int64N(10)
	h.SetFault(func(_ tiertest.StoreRequest, do func() error) error {
		switch requests.Add(1) % (2 * period) {
		case 0:
			return tiertest.ErrStore
		case period:
			_ = do() // the response is lost
			return tiertest.ErrStore
		}
		return do()
	})
}

func (h *randomHistory) changeLog() {
	for range h.rng.IntN(8) {
		key, hasValue := fmt.Sprint("key", h.rng.IntN(12)), h.rng.IntN(4) > 0
		h.values[key] = h.Positions(1).End
		if !hasValue {
			delete(h.values, key)
		}
		h.put(key, hasValue)
	}
	_, err := log.NewCleaner(h.Broker(1).Dirs, log.DefaultCleanerOptions()).CleanOne(h.T.Context())
	h.Must(err)
	if at := h.Positions(1); h.rng.IntN(6) == 0 {
		start := at.LogStart + h.rng.Int64N(at.End-at.LogStart+1)
		h.Must(h.Broker(1).Log().AdvanceLogStart(start, "test"))
		_, err := h.Broker(1).Log().Retain(time.Now())
		h.Must(err)
		maps.DeleteFunc(h.values, func(_ string, offset int64) bool { return offset < start })
	}
	tiertest.Settle(time.Duration(h.rng.IntN(12)) * time.Second)
}

func (h *randomHistory) step() {
	h.failSomeRequests()
	h.changeLog()
	captured, values := h.capture(), maps.Clone(h.values)
	h.changeLog()
	if point, err := h.trySave(captured); err == nil {
		h.taken = append(h.taken, point)
		h.expected[point] = values
	}
	switch n := h.rng.IntN(8); {
	case n == 0:
		h.Restart(1, nil)
		h.SetFault(nil)
		h.Elect(1)
		tiertest.Settle(3 * time.Second)
	case n == 1 && len(h.taken) > 0:
		h.SetFault(nil)
		point := h.taken[h.rng.IntN(len(h.taken))]
		h.restore(point)
		h.values = maps.Clone(h.expected[point])
		if at := h.Positions(1); at.LogStart != point.Start || at.End != point.End {
			h.T.Fatalf("the restored log has %+v, want %+v", at, point)
		}
	}
}

func TestEveryPointStaysExactThroughFailuresRestartsAndRestores(t *testing.T) {
	for seed := range uint64(6) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			runWithHistory(t, func(t *testing.T, a *archive) {
				a.Configure(func(topic *replica.TopicConfig, _ *tier.Settings) { topic.Log.SegmentBytes = 1000 })
				switch seed % 3 {
				case 1:
					compact(a.Cluster)
				case 2:
					a.tier()
				}
				h := randomHistory{
					archive: a, rng: rand.New(rand.NewPCG(seed, 0)), values: map[string]int64{},
					expected: map[takenPoint]map[string]int64{},
				}
				for began := time.Now(); time.Since(began) < tiertest.ObjectCheckInterval+time.Minute; {
					h.step()
				}
				if len(h.taken) < 15 {
					t.Errorf("%d of %d points were completed, want most", len(h.taken), a.points)
				}
				for _, point := range h.taken {
					if _, got := a.readAt(point); !maps.Equal(got, h.expected[point]) {
						t.Errorf("the point %+v has the values %v, want %v", point, got, h.expected[point])
					}
				}
			})
		})
	}
}
