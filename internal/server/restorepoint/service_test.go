package restorepoint

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness/tiertest"
)

const interval = 20 * time.Second

// cluster has two brokers. Broker 1 takes the points and leads t. Broker 2 has the only replica of u, and its clock is
// a minute ahead.
type cluster struct {
	*tiertest.Cluster
	services [3]*Service // by broker ID
	// image is the brokers' metadata. committed, unless it is nil, is later metadata that only the controller has.
	image, committed atomic.Pointer[metadata.Image]
	kafkaController  atomic.Bool
	linkPoint        atomic.Pointer[extension.StoredPoint] // of every link
	// delays has, by extension.PointAction, how long that step is on its way to broker 2.
	delays sync.Map
}

// run runs a test after the first point.
func run(t *testing.T, test func(*testing.T, *cluster)) {
	tiertest.Run(t, 2, func(t *testing.T, brokers *tiertest.Cluster) {
		c := &cluster{Cluster: brokers}
		c.Configure(func(topic *replica.TopicConfig, s *tier.Settings) {
			topic.Log.Tiered, topic.Log.SegmentBytes = false, 1<<20
			topic.Tier = tier.TopicConfig{BackupInterval: interval}
			s.BackupInterval, s.BackupRetention = interval, time.Hour
		})
		c.apply(&metadata.RegisterBrokerRecord{BrokerID: 1}, &metadata.RegisterBrokerRecord{BrokerID: 2})
		c.apply(newTopic("u")...)
		for id := int32(1); id <= 2; id++ {
			c.services[id] = New(Options{
				BrokerID: id, Replicas: c.Broker(id).Replicas, Tier: c.Broker(id).Tier, Image: c.image.Load,
				CurrentImage: c.currentImage, Send: c.send, IntervalWithoutBackup: interval,
				LinkPoint: func(string) *extension.StoredPoint { return c.linkPoint.Load() },
				Now:       func() time.Time { return time.Now().Add(time.Duration(id-1) * time.Minute) },
				Logger:    slog.New(slog.NewTextHandler(c.Broker(id).Logs, nil)),
			})
		}
		var running sync.WaitGroup
		t.Cleanup(running.Wait)
		for _, s := range c.services[1:] {
			running.Go(func() { s.Run(t.Context()) })
		}
		tiertest.Settle(2 * time.Second)
		c.expectLatest("t=0 u=0")
		test(t, c)
	})
}

// newTopic returns the records of a topic whose only replica is on broker 2.
func newTopic(name string) []metadata.Record {
	id := tiertest.TopicID(name)
	return []metadata.Record{&metadata.TopicRecord{Name: name, TopicID: id}, &metadata.PartitionRecord{
		TopicID: id, Replicas: []int32{2}, ISR: []int32{2}, Leader: 2, Directories: make([]kafka.UUID, 1),
	}}
}

func (c *cluster) apply(records ...metadata.Record) {
	c.Replay(records...)
	c.image.Store(c.Broker(1).Image)
}

// commitUnnoticed changes the metadata without telling the brokers.
func (c *cluster) commitUnnoticed(record metadata.Record) {
	img := c.image.Load()
	delta := metadata.NewDelta(img)
	c.Must(delta.Replay(record, img.Offset()+1))
	c.committed.Store(delta.Apply(img.Offset()+1, 0))
}

func (c *cluster) currentImage(context.Context) (*metadata.Image, error) {
	if c.kafkaController.Load() {
		return nil, call.ErrNeedsStele
	}
	if img := c.committed.Load(); img != nil {
		return img, nil
	}
	return c.image.Load(), nil
}

func (c *cluster) send(ctx context.Context, broker int32, step extension.PointStep) (extension.PointStepResult, error) {
	if delay, isDelayed := c.delays.Load(step.Action); isDelayed && !chans.Sleep(ctx, delay.(time.Duration)) {
		return extension.PointStepResult{}, ctx.Err()
	}
	return c.services[broker].Step(ctx, step)
}

// write appends one record with acks=all, and returns how long that took.
func (c *cluster) write(topic string) time.Duration {
	began := time.Now()
	leader := map[string]int32{"t": 1, "u": 2}[topic]
	if err := c.Broker(leader).Produce(topic, tiertest.Batch(c.Base)).Err; err != nil {
		c.T.Errorf("writing to %s: %v, want no error", topic, err)
	}
	return time.Since(began)
}

// create asks for a point until the request has been answered once.
func (c *cluster) create(name, token string) (extension.CreatedPoint, error) {
	r := c.services[1].submit(extension.CreatePoint{Name: name, Token: token})
	<-r.done
	return r.result, r.rejection
}

func (c *cluster) latest() *tier.Point {
	c.T.Helper()
	points, err := c.Bucket.Points(c.T.Context())
	if err != nil || len(points) == 0 {
		c.T.Fatalf("the store has no point (%v), want one; the status is %+v", err, c.services[1].Status())
	}
	point, err := c.Bucket.Point(c.T.Context(), points[len(points)-1].ID)
	c.Must(err)
	return point
}

// expectLatest checks the end offsets in the latest point. "t=3" is exact, "t~3" is not, and "t~" has no position.
func (c *cluster) expectLatest(want string) {
	c.T.Helper()
	point := c.latest()
	var ends []string
	for _, topic := range point.Metadata.Topics {
		text := topic.Name + "="
		if slices.Contains(point.Lacks, kafka.TopicIDPartition{TopicID: topic.ID}) {
			text = topic.Name + "~"
		}
		if position, exists := point.Positions[topic.ID][0]; exists {
			text += fmt.Sprint(position.End)
		}
		ends = append(ends, text)
	}
	if got := strings.Join(ends, " "); got != want || point.Complete == strings.Contains(want, "~") {
		c.T.Fatalf("the latest point has %q and is complete: %t, want %q", got, point.Complete, want)
	}
}

func TestPointNeverHasAWriteWithoutTheWriteBeforeIt(t *testing.T) {
	run(t, func(_ *testing.T, c *cluster) {
		// Broker 1 notes its position at once, and broker 2 only after both writes would have been acknowledged.
		c.delays.Store(extension.HoldPoint, 20*time.Millisecond)
		var writing sync.WaitGroup
		writing.Go(func() {
			<-time.After(5 * time.Millisecond)
			c.write("t")
			c.write("u")
		})
		_, err := c.create("during", "1")
		c.Must(err)
		c.expectLatest("t=0 u=0")
		writing.Wait()
		tiertest.Settle(interval)
		c.expectLatest("t=1 u=1")
	})
}

func TestPointHasTheWritesBetweenItsFirstStepAndTheHold(t *testing.T) {
	run(t, func(_ *testing.T, c *cluster) {
		c.delays.Store(extension.PreparePoint, time.Second)
		r := c.services[1].submit(extension.CreatePoint{Name: "slow"})
		tiertest.Settle(time.Second / 2)
		c.write("t")
		c.write("u")
		<-r.done
		c.expectLatest("t=1 u=1")
	})
}

func TestPointIsIncompleteIfAnUnknownTopicGetsRecordsJustBeforeTheHold(t *testing.T) {
	run(t, func(t *testing.T, c *cluster) {
		c.delays.Store(extension.HoldPoint, 20*time.Millisecond)
		r := c.services[1].submit(extension.CreatePoint{Name: "late"})
		tiertest.Settle(time.Millisecond)
		c.Replay(newTopic("v")...)
		c.committed.Store(c.Broker(1).Image)
		c.Must(c.Broker(2).Produce("v", tiertest.Batch(c.Base)).Err)
		<-r.done
		c.expectLatest("t~0 u~0")
	})
}

func TestHungBrokerDelaysNoWriteBeyondTheHoldLimit(t *testing.T) {
	for _, step := range []struct {
		action extension.PointAction
		topic  string
		want   time.Duration
	}{
		{extension.PreparePoint, "t", 0}, {extension.HoldPoint, "t", minHoldWait},
		{extension.ReleasePoint, "u", holdLimit(0)}, // broker 2 sees a taker that hangs
	} {
		t.Run(string(step.action), func(t *testing.T) {
			run(t, func(t *testing.T, c *cluster) {
				c.delays.Store(step.action, time.Hour)
				c.services[1].submit(extension.CreatePoint{Name: "hung"})
				tiertest.Settle(0)
				if took := c.write(step.topic); took != step.want || took > 50*time.Millisecond {
					t.Errorf("the write took %s, want %s and at most 50ms", took, step.want)
				}
			})
		})
	}
}

func TestIncompletePointNamesWhatItLacksAndProtectsTheRest(t *testing.T) {
	delay := func(action extension.PointAction, by time.Duration) func(*cluster) {
		return func(c *cluster) { c.delays.Store(action, by) }
	}
	for name, fault := range map[string]struct {
		begin          func(*cluster)
		want, obstacle string
	}{
		"a broker hangs":          {delay(extension.PreparePoint, time.Hour), "t=1 u~0", "broker 2 does not take part"},
		"a broker holds late":     {delay(extension.HoldPoint, maxHoldWait), "t=1 u~1", "broker 2 does not respond within 30ms"},
		"a hold expires":          {delay(extension.ReleasePoint, holdLimit(0)+1), "t=1 u~1", "broker 2 does not respond within 30ms"},
		"an upload fails":         {func(c *cluster) { c.StoreDownFor(2) }, "t=1 u~0", "broker 2 has not uploaded u-0"},
		"a partition is offline":  {func(c *cluster) { c.apply(c.Election(-1, metadata.Recovered)) }, "t~0 u=1", "t-0 has no leader"},
		"a leader was deposed":    {func(c *cluster) { c.commitUnnoticed(c.Election(2, metadata.Recovered)) }, "t~1 u=1", "not ready"},
		"a leader epoch is stale": {func(c *cluster) { c.commitUnnoticed(c.Election(1, metadata.Recovered)) }, "t~1 u=1", "just changed"},
		"the controller is Kafka": {func(c *cluster) { c.kafkaController.Store(true) }, "t~1 u~1", "Apache Kafka"},
		"a topic was deleted": {func(c *cluster) {
			c.commitUnnoticed(&metadata.RemoveTopicRecord{TopicID: tiertest.TopicID("u")})
		}, "t=1 u~1", "u-0 has just been deleted"},
		"the taker has missed a topic with records": {func(c *cluster) {
			c.Replay(newTopic("v")...)
			c.committed.Store(c.Broker(1).Image)
			c.Must(c.Broker(2).Produce("v", tiertest.Batch(c.Base)).Err)
		}, "t~1 u~1", "v-0 has just been created (2 partitions are affected)"},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, c *cluster) {
				complete := c.latest().Time
				c.write("t")
				c.write("u")
				fault.begin(c)
				if created, err := c.create("named", "1"); err != nil || created.ID != "" || c.latest().Name != "" {
					t.Errorf("got %+v and %v, want only an obstacle, and no point with the name", created, err)
				}
				c.expectLatest(fault.want)
				tiertest.Settle(interval)
				status := c.services[1].Status()
				if !status.Overdue || status.RecoveryPoint != complete || !strings.Contains(status.Obstacle, fault.obstacle) {
					t.Errorf("got %+v, want it overdue since %d because %q", status, complete, fault.obstacle)
				}
			})
		})
	}
}

func TestSettingsAndEmptyTopicsFromAfterTheInstantAreLeftOutOfACompletePoint(t *testing.T) {
	run(t, func(t *testing.T, c *cluster) {
		c.Replay(append(newTopic("v"), &metadata.ConfigRecord{
			ResourceType: metadata.ResourceTopic, ResourceName: "t", Name: "retention.ms", Value: new("1"),
		})...)
		c.committed.Store(c.Broker(1).Image)
		c.write("t")
		tiertest.Settle(interval)
		c.expectLatest("t=1 u=0")
		if value, isSet := c.latest().Metadata.Topics[0].Configs["retention.ms"]; isSet {
			t.Errorf("the point has retention.ms=%s, want the settings from before", value)
		}
	})
}

func TestCopyThatIsNotDownloadedYetIsLeftOutOfACompletePoint(t *testing.T) {
	run(t, func(_ *testing.T, c *cluster) {
		c.apply(c.Election(-1, metadata.Recovered), metadata.RestoreSource{Topic: tiertest.TopicID("u")}.Record("t"))
		tiertest.Settle(interval)
		c.expectLatest("u=0")
	})
}

func TestIdleClusterStoresNoNewPointAndIsNeverOverdue(t *testing.T) {
	run(t, func(t *testing.T, c *cluster) {
		for range 100 {
			tiertest.Settle(time.Second)
			if status := c.services[2].Status(); status.Overdue || status.Age > interval || c.latest().ID != "0-1" {
				t.Fatalf("got %+v and point %s, want a recent time from the first point", status, c.latest().ID)
			}
		}
	})
}

func TestFailingUploadIsBlamedAndReportedOnceUntilItSucceeds(t *testing.T) {
	run(t, func(t *testing.T, c *cluster) {
		u := kafka.TopicPartition{Topic: "u"}
		c.StoreDownFor(2)
		c.write("u")
		tiertest.Settle(5 * interval)
		if !c.services[2].IsLate(u) || c.services[1].IsLate(kafka.TopicPartition{Topic: "t"}) {
			t.Error("want only u-0 to be late")
		}
		c.SetFault(nil)
		tiertest.Settle(interval)
		c.expectLatest("t=0 u=1")
		logs := c.Broker(2).Logs.String()
		if strings.Count(logs, "backup-overdue") != 1 || strings.Count(logs, "backup-caught-up") != 1 || c.services[2].IsLate(u) {
			t.Errorf("want u-0 no longer late, and one event of each kind in:\n%s", logs)
		}
	})
}

func TestBackupThatIsOftenOverdueHasOneEventPerMinute(t *testing.T) {
	var breach breachEvents
	began, count := time.Now(), 0
	for second := range 120 {
		if _, due := breach.next(Status{Overdue: second%2 == 0}, began.Add(time.Duration(second)*time.Second)); due {
			count++
		}
	}
	if count != 4 {
		t.Errorf("got %d events in two minutes, want two beginnings and two ends", count)
	}
}

func TestNameBelongsToOnePointAndItsRequestCanBeRepeated(t *testing.T) {
	run(t, func(t *testing.T, c *cluster) {
		for range 2 {
			created, err := c.services[1].Create(t.Context(), extension.CreatePoint{Name: "release", Token: "1"})
			if err != nil || created.ID != "0-2" {
				t.Errorf("got %+v and %v, want point 0-2", created, err)
			}
		}
		for _, asked := range []extension.CreatePoint{{Name: "release", Token: "2"}, {Name: "2h", Token: "3"}, {Name: "a"}} {
			if created, err := c.services[1].Create(t.Context(), asked); err == nil {
				t.Errorf("%+v got %+v, want an error", asked, created)
			}
		}
	})
}

func TestRejectedRequestsDoNotStopThePeriodicPoints(t *testing.T) {
	run(t, func(t *testing.T, c *cluster) {
		_, err := c.create("taken", "1")
		c.Must(err)
		c.write("t")
		for range 100 {
			if _, err := c.create("taken", "2"); err == nil {
				t.Fatal("want the second use of a name rejected")
			}
			tiertest.Settle(interval / 100)
		}
		c.expectLatest("t=1 u=0")
	})
}

func TestHalfRestoredClusterTakesNoPoint(t *testing.T) {
	run(t, func(t *testing.T, c *cluster) {
		c.apply(metadata.ClusterState{Restoring: true}.Record())
		c.write("t")
		tiertest.Settle(2 * interval)
		if _, err := c.create("early", "1"); !errors.Is(err, errRestoring) {
			t.Errorf("got %v, want %v", err, errRestoring)
		}
		c.expectLatest("t=0 u=0")
		c.apply(metadata.ClusterState{ApplicationsAdmitted: true}.Record())
		tiertest.Settle(2 * checkInterval)
		c.expectLatest("t=1 u=0")
	})
}

func TestDeletionOfTheLastTopicIsAPoint(t *testing.T) {
	run(t, func(_ *testing.T, c *cluster) {
		c.apply(&metadata.RemoveTopicRecord{TopicID: tiertest.TopicID("t")}, &metadata.RemoveTopicRecord{TopicID: tiertest.TopicID("u")})
		tiertest.Settle(interval)
		c.expectLatest("")
	})
}

func TestNextBrokerTakesThePointsWhenTheFirstIsFenced(t *testing.T) {
	run(t, func(_ *testing.T, c *cluster) {
		c.write("u")
		c.apply(&metadata.RegisterBrokerRecord{BrokerID: 1, BrokerEpoch: 1, Fenced: true}, c.Election(2, metadata.Recovered))
		tiertest.Settle(3 * checkInterval)
		c.expectLatest("t=0 u=1")
	})
}

func TestNextBrokerTakesThePointsForAsLongAsTheFirstCannotUseTheStore(t *testing.T) {
	for name, fails := range map[string]func(op string) bool{
		"every request fails": func(string) bool { return true },
		"only writes fail":    func(op string) bool { return strings.HasPrefix(op, "put") },
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, c *cluster) {
				c.SetFault(func(r tiertest.StoreRequest, do func() error) error {
					if r.Broker == 1 && fails(r.Op) {
						return tiertest.ErrStore
					}
					return do()
				})
				c.write("t")
				c.write("u")
				tiertest.Settle(time.Minute + 3*interval)
				c.expectLatest("t~0 u=1")
				before, err := c.Bucket.Heartbeat(t.Context())
				c.Must(err)
				c.write("u")
				tiertest.Settle(2 * interval)
				c.expectLatest("t~0 u=2")
				if after, err := c.Bucket.Heartbeat(t.Context()); err != nil || after == before {
					t.Errorf("got the heartbeat %+v (%v), want a later one from broker 2", after, err)
				}

				c.SetFault(nil)
				tiertest.Settle(3 * interval)
				c.expectLatest("t=1 u=2")
				if c.services[2].takesPoints() {
					t.Error("broker 2 still takes points, want only broker 1 to take them")
				}
			})
		})
	}
}

func TestNoBrokerReplacesATakerThatStoresIncompletePoints(t *testing.T) {
	run(t, func(t *testing.T, c *cluster) {
		c.apply(c.Election(-1, metadata.Recovered))
		for range 180 {
			tiertest.Settle(time.Second)
			if c.services[2].takesPoints() {
				t.Fatal("broker 2 takes points, want only broker 1 to take them")
			}
		}
	})
}

func TestAttemptCannotHoldTwiceOrWithoutPreparation(t *testing.T) {
	run(t, func(t *testing.T, c *cluster) {
		var accepted []bool
		for _, action := range []extension.PointAction{"hold", "prepare", "upload", "hold", "hold", "other", "finish"} {
			_, err := c.services[2].Step(t.Context(), extension.PointStep{Attempt: "a", Action: action})
			accepted = append(accepted, err == nil)
		}
		if got, want := fmt.Sprint(accepted), "[false true false true false false true]"; got != want || c.write("u") > 0 {
			t.Errorf("the accepted steps are %s, want %s and no hold afterwards", got, want)
		}
	})
}

func TestAMirrorIsExactWithoutAPointOfItsLinkOnlyIfTheSourceOffersNone(t *testing.T) {
	run(t, func(_ *testing.T, c *cluster) {
		link := &metadata.MirrorLink{Name: "old", State: extension.MirrorFollowing, SourceClusterID: "source"}
		mirror := &metadata.MirroredTopic{ID: tiertest.TopicID("u"), Link: "old", SourceClusterID: "source", State: extension.MirrorFollowing}
		c.commitUnnoticed(link.Record())
		c.image.Store(c.committed.Load())
		c.commitUnnoticed(mirror.Record())
		c.image.Store(c.committed.Load())
		c.write("t")
		tiertest.Settle(2 * interval)
		c.expectLatest("t=1 u~0")

		c.linkPoint.Store(&extension.StoredPoint{Absent: "the source is Apache Kafka", NotOffered: true})
		tiertest.Settle(2 * interval)
		c.expectLatest("t=1 u=0")
	})
}
