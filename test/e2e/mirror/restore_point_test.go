package mirror

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/embedded"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/test/harness"
)

// ledger is the topic to which the application of these tests writes the results of orders.
const ledger = "ledger"

func (c *cluster) force(o mirror.ForceOptions) mirror.ForcedPromotion {
	c.t.Helper()
	result, err := mirror.ForcePromotion(c.context(), c.client, link, o)
	must(c.t, err)
	return result
}

// awaitPoint waits until the link has a restore point with everything that the source has now.
func (c *cluster) awaitPoint() {
	c.t.Helper()
	now := time.Now().UnixMilli()
	c.eventually(func() error {
		point := c.status().Links[0].Point
		return harness.Expect(point != nil && point.Time > now && len(point.Lacks) == 0,
			"the restore point is %+v, want one with all topics from after %d", point, now)
	})
}

// ledgerFallsBehind returns a source whose application has processed 5 old and 3 late orders, and has deleted 7 of them as
// Kafka Streams would. The destination has all 8 orders, but its restore point and its ledger are from after the second.
func ledgerFallsBehind(t *testing.T, destinationBrokers int) (source, destination *cluster) {
	t.Parallel()
	source = start(t, embedded.Options{Topics: []embedded.Topic{{Name: orders}, {Name: ledger}}})
	destination = start(t, embedded.Options{Brokers: destinationBrokers})
	results := source.newClient(kgo.DefaultProduceTopic(ledger))
	source.write("old", 5)
	source.writeWith(results, "booked", 2)
	source.commit("bank", 2, 0)
	destination.follow(source)
	destination.awaitCommitted("bank", 2)
	destination.awaitPoint()
	_, err := mirror.Pause(destination.context(), destination.client, link, []string{ledger})
	must(t, err)

	source.writeWith(results, "lost", 6)
	source.write("late", 3)
	source.commit("bank", 8, 0)
	destination.awaitEnd(8)
	must(t, source.deleteRecords(7))
	// The second round from now has certainly read the commit.
	for range 2 {
		now := time.Now().UnixMilli()
		destination.eventually(func() error {
			return harness.Expect(destination.status().Links[0].Sync.LastContact > now, "no further round has ended")
		})
	}
	return source, destination
}

func TestAForcedPromotionGoesBackToOneInstantAfterARestartWithoutTheSource(t *testing.T) {
	source, destination := ledgerFallsBehind(t, 1)
	must(t, source.Kill(source.context(), 1))
	must(t, destination.Restart(destination.context(), 1))

	promoted := destination.force(mirror.ForceOptions{Exact: true})
	want := mirror.UnmirroredRange{Topic: orders, From: 5, To: 8}
	if promoted.PointTime == 0 || len(promoted.Discarded) != 1 || promoted.Discarded[0] != want {
		t.Errorf("the promotion reports %+v, want a restore point and the discarded records %+v", promoted.ForcePlan, want)
	}
	destination.awaitDiscarded(5, 8)
	destination.write("new", 1)
	member := destination.newClient(kgo.ConsumerGroup("bank"), kgo.ConsumeTopics(orders))
	destination.expectNext(member, values("old", 5)[2:], values("new", 1))
}

func TestAPromotionThatKeepsAllRecordsSkipsNoInputAndNamesTheGroups(t *testing.T) {
	_, destination := ledgerFallsBehind(t, 1)
	promoted := destination.force(mirror.ForceOptions{KeepAll: true})
	if promoted.PointTime != 0 || len(promoted.MayRepeat) != 1 || promoted.MayRepeat[0] != "bank" {
		t.Errorf("the promotion reports %+v, want no restore point, and that bank may repeat input", promoted)
	}
	member := destination.newClient(kgo.ConsumerGroup("bank"), kgo.ConsumeTopics(orders))
	destination.expectNext(member, values("old", 5)[2:], values("late", 3))
}

func TestAnInterruptedForcedPromotionIsResumedAndAFailbackGetsNewPoints(t *testing.T) {
	source, destination := ledgerFallsBehind(t, 2)
	ctx, interrupt := context.WithCancel(destination.context())
	defer interrupt()
	_, err := mirror.ForcePromotion(ctx, destination.client, link, mirror.ForceOptions{Exact: true, Progress: func(int, int) { interrupt() }})
	if state := destination.status().Topics[0].State; err == nil || state != extension.MirrorPromoting {
		t.Fatalf("got the error %v and the state %s, want an unfinished promotion", err, state)
	}
	destination.force(mirror.ForceOptions{Exact: true})
	destination.write("new", 4)
	destination.moveLeader()
	destination.expectLog(values("old", 5), values("new", 4))

	_, err = mirror.Reverse(source.context(), source.client, specFor(destination))
	must(t, err)
	source.awaitPoint()
	source.force(mirror.ForceOptions{})
	source.expectLog(values("new", 4))
	source.awaitCommitted("bank", 2)
}

func TestAForcedPromotionChangesNothingWithoutARestorePoint(t *testing.T) {
	_, standby := mirrored(t, 3, 1)
	// A cluster that only mirrors a topic cannot say which state its source had.
	third := start(t, embedded.Options{})
	third.follow(standby)
	third.awaitEnd(3)
	_, err := mirror.ForcePromotion(third.context(), third.client, link, mirror.ForceOptions{})
	if state := third.status().Topics[0].State; !errors.Is(err, mirror.ErrNoRestorePoint) || state != extension.MirrorFollowing {
		t.Fatalf("got the error %v and the state %s, want ErrNoRestorePoint and no change", err, state)
	}
	harness.Contains(t, err.Error(), "--keep-all")
	third.force(mirror.ForceOptions{KeepAll: true})
	third.write("new", 1)
}
