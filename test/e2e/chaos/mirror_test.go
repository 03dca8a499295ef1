//go:build chaos

package chaos

import (
	"context"
	"fmt"
	"maps"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/test/harness"
)

const (
	mirroredTopic      = "orders"
	mirroredPartitions = 3
)

// TestFailoverAndFailback cuts the link between two clusters under load, promotes the mirror by force, and writes to both.
// The reported loss must be the real loss, record by record. Then the old source follows the new one, and takes over again.
func TestFailoverAndFailback(t *testing.T) {
	t.Parallel()
	primary, standby := newTwoClusters(t)
	primary.command([]string{"topic", "create", mirroredTopic, "--partitions", fmt.Sprint(mirroredPartitions)})
	atPrimary := startNumberedWrites(primary, "primary")
	standby.command([]string{"mirror", "create", "site", "--source", strings.Join(primary.front.seeds, ",")})
	standby.awaitMirror("some records are mirrored", func(topic mirror.MirroredTopic) bool {
		return !slices.ContainsFunc(topic.Leaders, func(p extension.MirrorPartition) bool { return p.HighWatermark < 20 })
	})

	standby.awaitRestorePoint()

	for _, from := range []int{1, 2, 3} {
		for _, to := range []int{4, 5, 6} {
			primary.network.sever(from, to)
			primary.network.sever(to, from)
		}
	}
	atPrimary.awaitMore(100)
	t.Log(standby.command([]string{"mirror", "promote", "--yes", "site", "--force", "--exact"}))
	atStandby := startNumberedWrites(standby, "standby")
	atStandby.awaitMore(100)
	acknowledged := atPrimary.stop()
	primary.network.heal()

	ends := primary.endOffsets()
	report := standby.awaitMirror("the source's ends are known", func(topic mirror.MirroredTopic) bool {
		return !slices.ContainsFunc(topic.Promotion.Partitions, func(p extension.PromotedPartition) bool {
			return p.SourceEnd != ends[p.Partition]
		})
	}).Promotion.Partitions
	promoted := standby.readMirroredTopic()
	var lost []string
	for at, value := range acknowledged {
		reported := at.offset >= report[at.partition].End && at.offset < report[at.partition].SourceEnd
		if missing := promoted[at] != value; missing != reported {
			t.Fatalf("%s at %+v is missing: %t, but the report is %+v", value, at, missing, report[at.partition])
		}
		if reported {
			lost = append(lost, value)
		} else {
			atStandby.expect(at, value)
		}
	}
	if len(lost) < 100 {
		t.Fatalf("%d records were lost, want at least the 100 that were written while the link was cut", len(lost))
	}

	t.Log(primary.command([]string{"mirror", "follow", "--yes", "site", "--source", strings.Join(standby.front.seeds, ",")}))
	primary.awaitMirror("the old source follows", func(topic mirror.MirroredTopic) bool {
		return topic.State == extension.MirrorFollowing
	})
	primary.checkDiscardedHas(lost)
	want := atStandby.stop()
	t.Log(primary.command([]string{"mirror", "promote", "site"}))
	for name, c := range map[string]*cluster{"primary": primary, "standby": standby} {
		if got := c.readMirroredTopic(); !maps.Equal(got, want) {
			t.Errorf("the %s has %d records, which are not the %d that were acknowledged and not lost", name, len(got),
				len(want))
		}
	}
	home := startNumberedWrites(primary, "home")
	home.awaitMore(10)
	home.stop()
	primary.finish()
	standby.finish()
}

// newTwoClusters starts clusters on the hosts 1 to 3 and 4 to 6 of one network.
func newTwoClusters(t *testing.T) (first, second *cluster) {
	settings := []string{"min.insync.replicas=2", "default.replication.factor=3"}
	first = newHosts(t, 3, settings...)
	second = &cluster{t: t, front: &node{t: t, dir: folder(t)}, network: first.network, hostsBefore: 3}
	for range 3 {
		second.front.seeds = append(second.front.seeds, second.add(append(settings, "cluster.id=standby")...).addr())
	}
	first.start()
	second.start()
	return first, second
}

// recordPlace is where a record of mirroredTopic is.
type recordPlace struct {
	partition int32
	offset    int64
}

// numberedWrites is an idempotent producer of mirroredTopic, each of whose values is different.
type numberedWrites struct {
	c       *cluster
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu           sync.Mutex
	acknowledged map[recordPlace]string
}

func startNumberedWrites(c *cluster, prefix string) *numberedWrites {
	ctx, cancel := context.WithCancel(context.Background())
	w := &numberedWrites{c: c, cancel: cancel, acknowledged: map[recordPlace]string{}}
	client := c.front.client(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(0))
	c.t.Cleanup(func() { w.stop() })
	w.running.Go(func() {
		for i, tick := 0, time.Tick(5*time.Millisecond); ctx.Err() == nil; i++ {
			<-tick
			value := fmt.Sprintf("%s-%06d", prefix, i)
			record := &kgo.Record{Topic: mirroredTopic, Partition: int32(i % mirroredPartitions), Value: []byte(value)}
			// Not ctx: the outcome of the last write must be known too.
			if err := client.ProduceSync(c.t.Context(), record).FirstErr(); err != nil {
				c.t.Errorf("writing %s: %v", value, err)
				return
			}
			w.expect(recordPlace{record.Partition, record.Offset}, value)
		}
	})
	return w
}

// expect adds a record to those that the cluster must have.
func (w *numberedWrites) expect(at recordPlace, value string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.acknowledged[at] = value
}

func (w *numberedWrites) count() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.acknowledged)
}

// awaitMore waits until n records have been both sent and acknowledged since the call.
func (w *numberedWrites) awaitMore(n int) {
	w.c.t.Helper()
	before := w.count()
	harness.Until(w.c.t, "more records are acknowledged", func() bool { return w.count() > before+n })
}

func (w *numberedWrites) stop() (acknowledged map[recordPlace]string) {
	w.cancel()
	w.running.Wait()
	return w.acknowledged
}

// awaitMirror returns the status of mirroredTopic once it meets a condition.
func (c *cluster) awaitMirror(what string, met func(mirror.MirroredTopic) bool) mirror.MirroredTopic {
	c.t.Helper()
	client := c.front.client()
	var mirrors mirror.Mirrors
	err := harness.PollFor(90*time.Second, 100*time.Millisecond, func() (err error) {
		mirrors, err = mirror.Describe(c.t.Context(), client, extension.MirrorQuery{Topics: []string{mirroredTopic}})
		return harness.Expect(len(mirrors.Topics) == 1 && met(mirrors.Topics[0]), "the status is %+v (%v)", mirrors, err)
	})
	if err != nil {
		c.t.Fatalf("waiting until %s: %v\n%s", what, err, c.logs())
	}
	return mirrors.Topics[0]
}

// awaitRestorePoint waits until the cluster's link has a restore point from after the call.
func (c *cluster) awaitRestorePoint() {
	c.t.Helper()
	client, now := c.front.client(), time.Now().UnixMilli()
	err := harness.PollFor(90*time.Second, 100*time.Millisecond, func() error {
		mirrors, err := mirror.Describe(c.t.Context(), client, extension.MirrorQuery{})
		if err != nil {
			return err
		}
		point := mirrors.Links[0].Point
		return harness.Expect(point != nil && point.Time > now, "the restore point is %+v", point)
	})
	if err != nil {
		c.t.Fatalf("waiting for a restore point: %v\n%s", err, c.logs())
	}
}

func (c *cluster) endOffsets() map[int32]int64 {
	c.t.Helper()
	listed, err := kadm.NewClient(c.front.client()).ListEndOffsets(c.t.Context(), mirroredTopic)
	if err != nil || listed.Error() != nil {
		c.t.Fatalf("the end offsets are %v: %v", listed, err)
	}
	ends := map[int32]int64{}
	listed.Each(func(o kadm.ListedOffset) { ends[o.Partition] = o.Offset })
	return ends
}

// readMirroredTopic returns the records below the present end offsets.
func (c *cluster) readMirroredTopic() map[recordPlace]string {
	c.t.Helper()
	unread := c.endOffsets()
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()
	client, records := c.front.client(kgo.ConsumeTopics(mirroredTopic)), map[recordPlace]string{}
	defer client.Close()
	for len(unread) > 0 {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			c.t.Fatalf("after %d records, want the partitions to reach the ends %v: %v", len(records), unread, err)
		}
		for r := range fetches.RecordsAll() {
			end, isUnread := unread[r.Partition]
			if isUnread && r.Offset < end {
				records[recordPlace{r.Partition, r.Offset}] = string(r.Value)
			}
			if r.Offset+1 >= end {
				delete(unread, r.Partition)
			}
		}
	}
	return records
}

// checkDiscardedHas requires that an operator can print each value from the discarded records.
func (c *cluster) checkDiscardedHas(values []string) {
	c.t.Helper()
	client := c.front.client()
	c.front.eventually(time.Minute, 200*time.Millisecond, func() error {
		discarded, err := topics.ListDiscarded(c.t.Context(), client)
		if err != nil {
			return err
		}
		var dumped strings.Builder
		for _, item := range discarded.Items {
			out, err := exec.Command(stele, "log", "dump", "--records", item.Location).CombinedOutput()
			if err != nil {
				return fmt.Errorf("dumping %s: %w\n%s", item.Location, err, out)
			}
			dumped.Write(out)
		}
		for _, value := range values {
			if !strings.Contains(dumped.String(), value) {
				return fmt.Errorf("%s is not among the discarded records %+v", value, discarded.Items)
			}
		}
		return nil
	})
}
