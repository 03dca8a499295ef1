//go:build chaos

package chaos

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/groups"
)

const (
	linesTopic  = "lines"
	countsTopic = "counts"
)

// outputTopics are the word count's output and one topic per copier client.
var outputTopics = []string{countsTopic, "java", "librdkafka", "franz-go"}

// TestExactlyOnce: Kafka Streams counts the words of a topic, and the Java client, librdkafka and franz-go copy it, all
// in transactions, while the three nodes are killed with -9, stopped and cut off, and the applications are killed with
// -9. What a read_committed consumer gets is each line once in each copy, and the true count of each word; no
// transaction stays open.
func TestExactlyOnce(t *testing.T) {
	random := source(t)
	c := newCluster(t, "group.consumer.min.session.timeout.ms=6000", "group.consumer.session.timeout.ms=6000",
		"group.consumer.min.heartbeat.interval.ms=500",
		"group.consumer.heartbeat.interval.ms=500", "transaction.abort.timed.out.transaction.cleanup.interval.ms=1000",
		"leader.imbalance.check.interval.seconds=5", "group.streams.min.session.timeout.ms=10000",
		"group.streams.session.timeout.ms=10000", "group.streams.min.heartbeat.interval.ms=500",
		"group.streams.heartbeat.interval.ms=500", "group.streams.num.standby.replicas=1")
	apps := applications(t, c.front.dir, strings.Join(c.front.seeds, ","))
	c.start()
	topics := append([]string{linesTopic}, outputTopics...)
	createTopics(t, c.front, 3, 3, topics...)
	c.settled("at the start", topics...)

	var supervisors []func(context.Context)
	for _, a := range apps {
		supervisors = append(supervisors, func(ctx context.Context) { a.supervise(ctx, t, c.front.dir) })
	}
	stopApplications := background(t, supervisors...)
	in, out := &lineWriter{t: t, client: c.front.client(kgo.DefaultProduceTopic(linesTopic))}, newOutput(c)
	in.write(30)
	out.await("before any fault", func() error { return errors.Join(out.equals(in.lines), out.standbysRun()) })

	turns := rand.New(rand.NewPCG(random.Uint64(), 0))
	stopLoad := background(t, func(ctx context.Context) {
		for pause(ctx, 200*time.Millisecond) {
			in.write(10)
		}
	}, func(ctx context.Context) {
		for order, n := turns.Perm(len(apps)), 0; pause(ctx,
			time.Duration(2000+turns.IntN(8000))*time.Millisecond); n++ {
			// Streams restores its state after each kill, so it is killed less often to let it make progress.
			if a, turn := apps[order[n%len(apps)]], n/len(apps); !strings.HasPrefix(a.name, "streams") ||
				turn%streamsInstances == order[n%len(apps)] {
				a.kill()
			}
		}
	})
	c.runFaults(random, faultDuration(t, 50*time.Second), nodeFaults,
		append(topics, "__consumer_offsets", "__transaction_state"), func(string) { out.letResume() })
	stopLoad()
	t.Logf("markers read under fire: commits %v, aborts %v", out.commits, out.aborts)
	out.await("after the last fault", func() error { return out.equals(in.lines) })
	out.await("with standby tasks again", out.standbysRun)
	stopApplications()
	out.await("after the applications have ended", out.atEnd)
	if err := out.equals(in.lines); err != nil {
		t.Error(err)
	}
	for _, a := range apps {
		t.Logf("%s: started %d times, killed %d times", a.name, a.starts, a.killed)
	}
	t.Logf("%d lines, each once in three copies; %d words counted right; markers: commits %v, aborts %v", len(in.lines),
		len(out.seen[countsTopic]), out.commits, out.aborts)
	c.finish()
}

// background runs jobs until stop is called, or the test ends. stop waits for them.
func background(t *testing.T, jobs ...func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	for _, job := range jobs {
		running.Go(func() { job(ctx) })
	}
	t.Cleanup(running.Wait)
	return func() {
		cancel()
		running.Wait()
	}
}

// A lineWriter produces the input. Each line has one unique word and two shared ones.
type lineWriter struct {
	t      *testing.T
	client *kgo.Client
	lines  []string
}

func (w *lineWriter) write(lines int) {
	for range lines {
		n := len(w.lines)
		line := fmt.Sprintf("line%d word%d word%d", n, n%7, n%30)
		w.lines = append(w.lines, line)
		w.client.Produce(context.Background(), kgo.KeyStringRecord(line, line), func(_ *kgo.Record, err error) {
			if err != nil && w.t.Context().Err() == nil {
				w.t.Errorf("the input %q: %v", line, err)
			}
		})
	}
}

// An output is the applications' output as seen by a read_committed consumer.
type output struct {
	*cluster
	client          *kgo.Client
	seen            map[string]map[string]int // by topic: how often a line came, or the last count of a word
	positions       map[topicPartition]int64
	commits, aborts map[string]int // markers, by topic
}

func newOutput(c *cluster) *output {
	o := &output{
		cluster: c, seen: map[string]map[string]int{}, positions: map[topicPartition]int64{}, commits: map[string]int{},
		aborts: map[string]int{},
	}
	o.client = c.front.client(kgo.ConsumeTopics(outputTopics...), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.KeepControlRecords(), kgo.FetchMaxWait(500*time.Millisecond))
	for _, topic := range outputTopics {
		o.seen[topic] = map[string]int{}
	}
	return o
}

// read consumes for the given duration.
func (o *output) read(while time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), while)
	defer cancel()
	for ctx.Err() == nil {
		o.client.PollFetches(ctx).EachRecord(o.take)
	}
}

// letResume gives the applications time to commit again, so that the next fault hits running transactions.
func (o *output) letResume() {
	o.read(time.Second)
	before := maps.Clone(o.commits)
	idle := func(topic string) bool { return o.commits[topic] == before[topic] }
	for began := time.Now(); slices.ContainsFunc(outputTopics, idle) && time.Since(began) < 10*time.Second; {
		o.read(500 * time.Millisecond)
	}
}

// take fails the test on a duplicate line or a count that does not increase.
func (o *output) take(r *kgo.Record) {
	o.positions[topicPartition{r.Topic, r.Partition}] = r.Offset + 1
	if r.Attrs.IsControl() {
		if committed := r.Key[3] == 1; committed {
			o.commits[r.Topic]++
		} else {
			o.aborts[r.Topic]++
		}
		return
	}
	n := 1
	if r.Topic == countsTopic {
		n, _ = strconv.Atoi(string(r.Value)) // 0 on error, which fails the check
	}
	if n <= o.seen[r.Topic][string(r.Key)] {
		o.t.Fatalf("%s-%d at offset %d: %q (%q) again, of producer %d in epoch %d", r.Topic, r.Partition, r.Offset,
			r.Key, r.Value, r.ProducerID, r.ProducerEpoch)
	}
	o.seen[r.Topic][string(r.Key)] = n
}

// await consumes until wrong returns nil.
func (o *output) await(when string, wrong func() error) {
	o.t.Helper()
	began := time.Now()
	for err := wrong(); err != nil; err = wrong() {
		if time.Since(began) > 4*time.Minute {
			o.t.Fatalf("%s: %v\n%s", when, err, o.command([]string{"txn", "find-hanging", "--all"}))
		}
		o.read(500 * time.Millisecond)
	}
	o.t.Logf("%s: complete in %v", when, time.Since(began).Round(time.Second))
}

// equals returns an error if the output does not match the input lines.
func (o *output) equals(lines []string) error {
	copied, counted := map[string]int{}, map[string]int{}
	for _, line := range lines {
		copied[line]++
		for word := range strings.FieldsSeq(line) {
			counted[word]++
		}
	}
	var errs []error
	for topic, got := range o.seen {
		want := copied
		if topic == countsTopic {
			want = counted
		}
		if len(got) != len(want) {
			errs = append(errs, fmt.Errorf("%s has %d keys instead of %d", topic, len(got), len(want)))
		}
		for key, n := range want {
			if got[key] != n {
				errs = append(errs, fmt.Errorf("%s has %q %d times instead of %d", topic, key, got[key], n))
				break
			}
		}
	}
	return errors.Join(errs...)
}

// standbysRun returns an error unless the word count is a stable streams group of three processes, in which each of the
// three stateful tasks has a standby.
func (o *output) standbysRun() error {
	g, err := groups.Describe(o.t.Context(), o.client, "count")
	processes, standbys := map[string]bool{}, 0
	for _, m := range g.Members {
		if m.Tasks != nil {
			processes[m.Tasks.Process], standbys = true, standbys+len(m.Tasks.Standby)
		}
	}
	if err == nil && (g.State != "Stable" || len(processes) != streamsInstances || standbys != 3) {
		err = fmt.Errorf("the streams group is %s with %d processes and %d standby tasks", g.State, len(processes), standbys)
	}
	return err
}

// atEnd returns an error if the consumer is below a high watermark, as it is behind an open transaction.
func (o *output) atEnd() error {
	ends, err := kadm.NewClient(o.client).ListEndOffsets(o.t.Context(), outputTopics...)
	ends.Each(func(end kadm.ListedOffset) {
		if at := o.positions[topicPartition{end.Topic, end.Partition}]; at != end.Offset {
			err = errors.Join(err, end.Err,
				fmt.Errorf("%s-%d is read up to %d of %d", end.Topic, end.Partition, at, end.Offset))
		}
	})
	return err
}
