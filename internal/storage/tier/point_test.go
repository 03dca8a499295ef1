package tier_test

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness/tiertest"
)

// runWithPointWriter runs a test with a backup that keeps its points for a minute.
func runWithPointWriter(t *testing.T, test func(*testing.T, *tiertest.Cluster, *tier.PointWriter)) {
	runBackedUp(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Configure(func(_ *replica.TopicConfig, s *tier.Settings) { s.BackupRetention = time.Minute })
		w := c.Broker(1).Tier.NewPointWriter()
		defer w.Close()
		test(t, c, w)
	})
}

// pointOfNow returns a complete point with the metadata of broker 1.
func pointOfNow(c *tiertest.Cluster, name string) *tier.Point {
	point := c.Broker(1).Tier.NewPoint(c.Broker(1).Image, false)
	point.Name, point.Time, point.Complete = name, time.Now().UnixMilli(), true
	return point
}

func writePoint(c *tiertest.Cluster, w *tier.PointWriter, name string) {
	c.T.Helper()
	c.Must(w.Begin(c.T.Context()))
	c.Must(w.Add(c.T.Context(), pointOfNow(c, name)))
}

// expectPoints checks the IDs and names of the listed points, such as "0-1 0-2:name".
func expectPoints(c *tiertest.Cluster, want string) {
	c.T.Helper()
	points, err := c.Bucket.Points(c.T.Context())
	c.Must(err)
	var got []string
	for _, p := range points {
		got = append(got, strings.TrimSuffix(p.ID+":"+p.Name, ":"))
	}
	if strings.Join(got, " ") != want {
		c.T.Fatalf("the store lists the points %q, want %q", got, want)
	}
}

func damageClusterObject(c *tiertest.Cluster, name string) {
	c.Must(c.Bucket.Store.Put(c.T.Context(), c.Bucket.ClusterKey(name), tier.BodyOf([]byte("damage"))))
}

func TestPointHasSecretsOnlyOnRequestAndNeverTheClusterState(t *testing.T) {
	runBackedUp(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		b := c.Broker(1)
		b.Apply(&metadata.ConfigRecord{ResourceType: metadata.ResourceBroker, Name: "plugin.password", Value: new("1")},
			&metadata.UserScramCredentialRecord{Name: "ann", Mechanism: 1}, metadata.ClusterState{Incarnation: 1}.Record())
		for credentials, want := range map[bool]string{
			false: "[log.roll.jitter.ms] 0", true: "[log.roll.jitter.ms plugin.password] 1",
		} {
			s := b.Tier.NewPoint(b.Image, credentials).Metadata
			if len(s.Configs) != 1 || fmt.Sprint(slices.Sorted(maps.Keys(s.Configs[0].Values)), len(s.Credentials)) != want {
				t.Errorf("with credentials=%t, the point has %+v, want the settings and credentials %s", credentials, s, want)
			}
			if len(s.Topics) != 1 || !s.Topics[0].BackedUp || s.Topics[0].ReplicationFactor != 1 {
				t.Errorf("the point has the topics %+v, want only t, backed up and with one replica", s.Topics)
			}
		}
	})
}

func TestUnchangedClusterExtendsItsLatestPointWithOneWrite(t *testing.T) {
	runWithPointWriter(t, func(t *testing.T, c *tiertest.Cluster, w *tier.PointWriter) {
		writePoint(c, w, "")
		tiertest.Settle(2 * time.Minute)
		c.ResetCounts()
		writePoint(c, w, "")
		expectPoints(c, "0-1")
		point, err := c.Bucket.Point(t.Context(), "0-1")
		c.Must(err)
		if requests := c.Count("putIf", "") + c.Count("list", ""); requests != 1 || point.UnchangedUntil != point.Time+120_000 {
			t.Errorf("got %+v after %d writes and listings, want it unchanged for two minutes after one", point.PointInfo, requests)
		}
	})
}

func TestExpiredPointsLeaveTheStore(t *testing.T) {
	runWithPointWriter(t, func(_ *testing.T, c *tiertest.Cluster, w *tier.PointWriter) {
		for _, name := range []string{"a", "b", "c"} {
			writePoint(c, w, name)
			tiertest.Settle(40 * time.Second)
		}
		writePoint(c, w, "d")
		expectPoints(c, "0-1:a 0-2:b 0-3:c 0-4:d") // a point with a name expires nothing
		writePoint(c, w, "")
		expectPoints(c, "0-2:b 0-3:c 0-4:d")
	})
}

func TestLongRetentionOfATopicKeepsPointsOnlyWhileTheStoreHasIt(t *testing.T) {
	retention := func(ms *string) metadata.Record {
		return &metadata.ConfigRecord{
			ResourceType: metadata.ResourceTopic, ResourceName: "t", Name: "remote.log.backup.retention.ms", Value: ms,
		}
	}
	for want, change := range map[string]metadata.Record{
		"0-2": retention(nil), "0-1 0-2": &metadata.RemoveTopicRecord{TopicID: tiertest.Partition.TopicID},
	} {
		t.Run(want, func(t *testing.T) {
			runWithPointWriter(t, func(_ *testing.T, c *tiertest.Cluster, w *tier.PointWriter) {
				for _, record := range []metadata.Record{retention(new("9000000000")), change} {
					c.Replay(record)
					tiertest.Settle(5 * time.Second)
					writePoint(c, w, "")
				}
				tiertest.Settle(2 * time.Minute)
				writePoint(c, w, "")
				expectPoints(c, want)
			})
		})
	}
}

func TestPointsOutlastTheirIndexAndADamagedPointIsReplaced(t *testing.T) {
	runWithPointWriter(t, func(t *testing.T, c *tiertest.Cluster, w *tier.PointWriter) {
		writePoint(c, w, "a")
		writePoint(c, w, "b")
		damageClusterObject(c, "points/index")
		expectPoints(c, "0-1:a 0-2:b")
		writePoint(c, w, "")
		damageClusterObject(c, "points/0-2")
		if _, err := c.Bucket.Point(t.Context(), "0-2"); !errors.Is(err, tier.ErrCorrupt) {
			t.Errorf("reading the damaged point: %v, want ErrCorrupt", err)
		}
		writePoint(c, w, "")
		expectPoints(c, "0-1:a 0-2:b 0-3")
	})
}

func TestPointThatAnotherBrokerHasOvertakenIsNotStored(t *testing.T) {
	runWithPointWriter(t, func(t *testing.T, c *tiertest.Cluster, slow *tier.PointWriter) {
		c.Must(slow.Begin(t.Context()))
		earlier := pointOfNow(c, "earlier")
		writePoint(c, c.Broker(1).Tier.NewPointWriter(), "later")
		if err := slow.Add(t.Context(), earlier); !errors.Is(err, tier.ErrConflict) {
			t.Errorf("adding the earlier point: %v, want ErrConflict", err)
		}
		writePoint(c, slow, "next")
		expectPoints(c, "0-1:later 0-2:next")
	})
}

func TestPointWhoseResponseWasLostIsReportedAndThenIndexed(t *testing.T) {
	runWithPointWriter(t, func(t *testing.T, c *tiertest.Cluster, w *tier.PointWriter) {
		writePoint(c, w, "a")
		c.SetFault(func(r tiertest.StoreRequest, do func() error) error {
			if r.Name == "0-2" {
				return errors.Join(do(), tiertest.ErrStore)
			}
			return do()
		})
		c.Must(w.Begin(t.Context()))
		if err := w.Add(t.Context(), pointOfNow(c, "b")); err == nil || c.Broker(1).Tier.Failure() == "" {
			t.Errorf("got %v, want an error that the broker's status shows too", err)
		}
		c.SetFault(nil)
		writePoint(c, w, "c")
		expectPoints(c, "0-1:a 0-2:b 0-3:c")
		if failure := c.Broker(1).Tier.Failure(); failure != "" {
			t.Errorf("the broker still reports %q, want no failure", failure)
		}
	})
}

func TestClusterThatAwaitsItsRestorePurgesNoDeletedTopic(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Replay(metadata.ClusterState{Restoring: true}.Record())
		deleted := tier.TopicDefinition{ID: tiertest.TopicID("old"), Name: "old"}
		c.Must(c.Bucket.MarkDeleted(t.Context(), deleted, 0, time.Now()))
		tiertest.Settle(tiertest.ObjectCheckInterval + time.Minute)
		if len(c.Objects(c.Bucket.ClusterKey("deleted/"))) != 1 {
			t.Error("the topic was purged, want it kept until the restore has finished")
		}
		c.Replay(metadata.ClusterState{ApplicationsAdmitted: true}.Record())
		tiertest.Settle(5 * time.Second)
		if left := c.Objects(c.Bucket.ClusterKey("deleted/")); len(left) > 0 {
			t.Errorf("the store still has %v after the restore, want the topic purged", left)
		}
	})
}
