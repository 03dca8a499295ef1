package mirror

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/embedded"
	"github.com/stelelog/stele/internal/admin/history"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/test/harness"
)

const (
	link = "standby"
	// orders is the topic of most tests. It has one partition.
	orders  = "orders"
	timeout = time.Minute
)

// cluster is the clients of a source or a destination. The embedded cluster is nil if it runs as a process.
type cluster struct {
	*embedded.Cluster
	t      *testing.T
	addrs  []string
	client *kgo.Client
	admin  *kadm.Client
}

func start(t *testing.T, o embedded.Options) *cluster {
	t.Helper()
	running := embedded.ForTest(t, o)
	c := connect(t, running.Addrs())
	c.Cluster = running
	return c
}

func connect(t *testing.T, addrs []string, options ...kgo.Opt) *cluster {
	c := &cluster{t: t, addrs: addrs}
	c.client = c.newClient(options...)
	c.admin = kadm.NewClient(c.client)
	return c
}

// startProcess runs a source whose address stays the same when its directory is replaced.
func startProcess(t *testing.T, settings ...string) *harness.Server {
	t.Helper()
	s := harness.NewServer(t, t.TempDir())
	s.Timeout, s.Settings = timeout, settings
	t.Cleanup(s.Kill)
	s.Run(t)
	return s
}

// mirrored returns a source with some records in orders, and a destination that has copied them.
func mirrored(t *testing.T, records, destinationBrokers int) (source, destination *cluster) {
	t.Helper()
	t.Parallel()
	source = start(t, embedded.Options{Topics: []embedded.Topic{{Name: orders}}})
	source.write("old", records)
	destination = start(t, embedded.Options{Brokers: destinationBrokers})
	destination.follow(source)
	destination.awaitEnd(int64(records))
	return source, destination
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// context returns one that limits a step of the test.
func (c *cluster) context() context.Context {
	ctx, cancel := context.WithTimeout(c.t.Context(), timeout)
	c.t.Cleanup(cancel)
	return ctx
}

func (c *cluster) eventually(check func() error) {
	c.t.Helper()
	harness.Eventually(c.t, timeout, 50*time.Millisecond, check)
}

func (c *cluster) newClient(options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append([]kgo.Opt{
		kgo.SeedBrokers(c.addrs...), kgo.MetadataMinAge(20 * time.Millisecond), kgo.FetchMaxWait(200 * time.Millisecond),
		kgo.RetryBackoffFn(func(int) time.Duration { return 20 * time.Millisecond }), kgo.ProducerLinger(0),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.DefaultProduceTopic(orders), kgo.UnknownTopicRetries(-1),
	}, options...)...)
	must(c.t, err)
	c.t.Cleanup(client.Close)
	return client
}

// values returns "PREFIX-0", "PREFIX-1" and so on.
func values(prefix string, count int) (all []string) {
	for i := range count {
		all = append(all, fmt.Sprint(prefix, "-", i))
	}
	return all
}

// write appends values(prefix, count) to orders, in a batch each.
func (c *cluster) write(prefix string, count int) {
	c.t.Helper()
	c.writeWith(c.client, prefix, count)
}

func (c *cluster) writeWith(producer *kgo.Client, prefix string, count int) {
	c.t.Helper()
	ctx := c.context()
	for _, value := range values(prefix, count) {
		must(c.t, producer.ProduceSync(ctx, kgo.StringRecord(value)).FirstErr())
	}
}

// poll returns the values of the next records. Any error fails the test, including a truncation that the client detects.
func (c *cluster) poll(consumer *kgo.Client, count int) (got []string) {
	c.t.Helper()
	for ctx := c.context(); len(got) < count; {
		fetches := consumer.PollRecords(ctx, count-len(got))
		if err := fetches.Err(); err != nil {
			c.t.Fatalf("after the records %q of %d: %v", got, count, err)
		}
		fetches.EachRecord(func(r *kgo.Record) { got = append(got, string(r.Value)) })
	}
	return got
}

func (c *cluster) expectNext(consumer *kgo.Client, want ...[]string) {
	c.t.Helper()
	all := slices.Concat(want...)
	if got := c.poll(consumer, len(all)); !slices.Equal(got, all) {
		c.t.Fatalf("the consumer got %q, want %q", got, all)
	}
}

// expectLog checks the committed records at the start of orders.
func (c *cluster) expectLog(want ...[]string) {
	c.t.Helper()
	c.expectNext(c.newClient(kgo.ConsumeTopics(orders), kgo.FetchIsolationLevel(kgo.ReadCommitted())), want...)
}

// offset returns an offset of orders from a function such as ListEndOffsets.
func (c *cluster) offset(list func(context.Context, ...string) (kadm.ListedOffsets, error)) (int64, error) {
	listed, err := list(c.context(), orders)
	if err != nil {
		return -1, err
	}
	one, found := listed.Lookup(orders, 0)
	if !found {
		return -1, fmt.Errorf("%s has no offsets: %v", orders, listed)
	}
	return one.Offset, one.Err
}

func (c *cluster) awaitEnd(want int64) {
	c.t.Helper()
	c.eventually(func() error {
		end, err := c.offset(c.admin.ListEndOffsets)
		return harness.Expect(end == want && err == nil, "the log ends at %d (%v), want %d", end, err, want)
	})
}

func (c *cluster) awaitStart(want int64) {
	c.t.Helper()
	c.eventually(func() error {
		first, err := c.offset(c.admin.ListStartOffsets)
		return harness.Expect(first == want && err == nil, "the log starts at %d (%v), want %d", first, err, want)
	})
}

func (c *cluster) deleteRecords(before int64) error {
	offsets := kadm.Offsets{}
	offsets.AddOffset(orders, 0, before, -1)
	deleted, err := c.admin.DeleteRecords(c.context(), offsets)
	if err != nil {
		return err
	}
	return deleted.Error()
}

// moveLeader lets the other of two brokers lead orders.
func (c *cluster) moveLeader() {
	c.t.Helper()
	leader, err := c.Leader(orders, 0)
	must(c.t, err)
	must(c.t, c.MoveLeader(c.context(), orders, 0, 3-leader))
}

// commit stores a group's offset in orders, with the leader epoch of the record before it or -1.
func (c *cluster) commit(group string, offset int64, epoch int32) {
	c.t.Helper()
	offsets := kadm.Offsets{}
	offsets.AddOffset(orders, 0, offset, epoch)
	c.eventually(func() error { return c.admin.CommitAllOffsets(c.context(), group, offsets) })
}

func (c *cluster) committed(group string) (kadm.OffsetResponse, error) {
	offsets, err := c.admin.FetchOffsets(c.context(), group)
	one, _ := offsets.Lookup(orders, 0)
	return one, err
}

func (c *cluster) awaitCommitted(group string, want int64) {
	c.t.Helper()
	c.eventually(func() error {
		got, err := c.committed(group)
		return harness.Expect(got.At == want, "%s has committed %d (%v), want %d", group, got.At, err, want)
	})
}

// batches returns the bytes of a partition, as a consumer fetches them.
func (c *cluster) batches(topic string, partition int32) (all []byte, err error) {
	topics, err := c.admin.ListTopics(c.context(), topic)
	if err != nil || len(topics[topic].Partitions) <= int(partition) {
		return nil, fmt.Errorf("%s-%d does not exist: %v", topic, partition, err)
	}
	leader := c.client.Broker(int(topics[topic].Partitions[partition].Leader))
	for wanted := kmsg.NewFetchRequestTopicPartition(); ; {
		wanted.Partition, wanted.PartitionMaxBytes = partition, 1<<20
		request := kmsg.NewPtrFetchRequest()
		request.MaxWaitMillis, request.MinBytes = 5000, 1
		request.Topics = []kmsg.FetchRequestTopic{{
			Topic: topic, TopicID: topics[topic].ID, Partitions: []kmsg.FetchRequestTopicPartition{wanted},
		}}
		response, err := request.RequestWith(c.context(), leader)
		if err != nil {
			return nil, err
		}
		fetched := response.Topics[0].Partitions[0]
		if err := kerr.ErrorForCode(fetched.ErrorCode); err != nil {
			return nil, err
		}
		const bytesBeforeLength = 12
		var batch kmsg.RecordBatch
		for rest := fetched.RecordBatches; batch.ReadFrom(rest) == nil; rest = rest[bytesBeforeLength+batch.Length:] {
			all = append(all, rest[:bytesBeforeLength+batch.Length]...)
			wanted.FetchOffset = batch.FirstOffset + int64(batch.LastOffsetDelta) + 1
		}
		if wanted.FetchOffset >= fetched.HighWatermark {
			return all, nil
		}
	}
}

// awaitSameBytes waits until a partition that has records is the same here as at the source.
func (c *cluster) awaitSameBytes(source *cluster, topic string, partition int32) {
	c.t.Helper()
	c.eventually(func() error {
		want, err := source.batches(topic, partition)
		if err != nil {
			return err
		}
		got, err := c.batches(topic, partition)
		return harness.Expect(bytes.Equal(got, want), "the %d bytes of %s-%d (%v) differ from the source's %d", len(got),
			topic, partition, err, len(want))
	})
}

func specFor(source *cluster) mirror.MirrorSpec {
	return mirror.MirrorSpec{Name: link, MirrorSettings: extension.MirrorSettings{Bootstrap: source.addrs}}
}

func (c *cluster) follow(source *cluster) {
	c.t.Helper()
	c.createLink(specFor(source))
}

func (c *cluster) createLink(spec mirror.MirrorSpec) {
	c.t.Helper()
	_, err := mirror.Create(c.context(), c.client, spec)
	must(c.t, err)
}

// pause returns once the leader of orders has stopped copying.
func (c *cluster) pause() {
	c.t.Helper()
	_, err := mirror.Pause(c.context(), c.client, link, nil)
	must(c.t, err)
	c.awaitStatus("a paused leader", func(topic mirror.MirroredTopic) bool {
		return topic.Leaders[0].State == extension.MirrorPaused
	})
}

func (c *cluster) resume(truncate bool) {
	c.t.Helper()
	_, err := mirror.Resume(c.context(), c.client, link, nil, truncate)
	must(c.t, err)
}

func (c *cluster) promote(o mirror.PromoteOptions) mirror.MirrorPromoted {
	c.t.Helper()
	o.Source = c.connector()
	result, err := mirror.Promote(c.context(), c.client, link, o)
	must(c.t, err)
	return result
}

func (c *cluster) status() mirror.Mirrors {
	c.t.Helper()
	mirrors, err := mirror.Describe(c.context(), c.client, extension.MirrorQuery{})
	must(c.t, err)
	return mirrors
}

// awaitStatus returns the status of orders once it meets a condition.
func (c *cluster) awaitStatus(want string, met func(mirror.MirroredTopic) bool) (status mirror.MirroredTopic) {
	c.t.Helper()
	c.eventually(func() error {
		mirrors := c.status()
		i := slices.IndexFunc(mirrors.Topics, func(t mirror.MirroredTopic) bool { return t.Topic == orders })
		if i < 0 {
			return fmt.Errorf("%s is not mirrored: %+v", orders, mirrors)
		}
		status = mirrors.Topics[i]
		return harness.Expect(met(status), "the status is %+v with the failure %+v and the promotion %+v, want %s", status,
			status.Failure, status.Promotion, want)
	})
	return status
}

func caughtUp(t mirror.MirroredTopic) bool {
	return t.State == extension.MirrorFollowing && t.LagRecords == 0
}

// awaitFailure waits until orders has failed for one of some causes, and checks that an operator is told.
func (c *cluster) awaitFailure(causes ...extension.MirrorCause) {
	c.t.Helper()
	status := c.awaitStatus("a failure", func(t mirror.MirroredTopic) bool { return t.State == extension.MirrorFailed })
	if !slices.Contains(causes, status.Failure.Cause) || status.LagRecords != -1 || status.LagMs != -1 {
		c.t.Errorf("the failure is %+v with a lag of %d records and %d ms, want one of %q and an unknown lag",
			status.Failure, status.LagRecords, status.LagMs, causes)
	}
	c.awaitEvent(events.MirrorFailed)
}

// awaitSync waits until the link's latest attempt to copy has reported a text, as its error or as a problem.
func (c *cluster) awaitSync(text string) {
	c.t.Helper()
	c.eventually(func() error {
		sync := fmt.Sprintf("%+v", c.status().Links[0].Sync)
		return harness.Expect(strings.Contains(sync, text), "the link reports %s, want %q", sync, text)
	})
}

func (c *cluster) awaitEvent(reason events.Reason) (event *events.Event) {
	c.t.Helper()
	reader := history.NewEventReader(c.client)
	c.eventually(func() error {
		recorded, _, err := reader.Next(c.context())
		if i := slices.IndexFunc(recorded, func(e *events.Event) bool { return e.Reason == reason }); i >= 0 {
			event = recorded[i]
		}
		return harness.Expect(event != nil, "no event has the reason %s (%v)", reason, err)
	})
	return event
}
