package restore_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/stelelog/stele/internal/admin/restore"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

// withBank runs a test on a cluster whose restore point bank has the empty topics credits and debits. The command replaces them
// in that order, and takes the group orders back to offset 1 of the topic orders.
func withBank(t *testing.T, test func(t *testing.T, c *virtual.Trio)) {
	withBackedUpOrders(t, func(t *testing.T, c *virtual.Trio) {
		c.CreateTopic("credits", 0)
		c.CreateTopic("debits", 0)
		newTransactionalProducer(c, "first").Close() // creates the coordinators' topic
		takePoint(c, "bank")
		test(t, c)
	})
}

func planBank(ctx context.Context, c *virtual.Trio, client *kgo.Client) (*restore.Restore, error) {
	return restore.Plan(ctx, client, bucketOf(c), restore.Options{
		Point: "bank", Topics: []string{"credits", "debits"}, Groups: []string{"orders"}, Replace: true, WithoutUndo: true,
		Progress: func(string, int, int) {},
	})
}

// watchedConn shows the frames of a client to functions, which may change them. A client sends each request in a single write.
type watchedConn struct {
	net.Conn
	beforeRequest func(frame []byte) error
	afterRead     func(data []byte)
}

func (c watchedConn) Write(frame []byte) (int, error) {
	if key := kmsg.Key(binary.BigEndian.Uint16(frame[4:])); key != kmsg.ApiVersions && c.beforeRequest != nil {
		if err := c.beforeRequest(frame); err != nil {
			return 0, err
		}
	}
	return c.Conn.Write(frame)
}

func (c watchedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if c.afterRead != nil {
		c.afterRead(p[:n])
	}
	return n, err
}

func newWatchedClient(c *virtual.Trio, watch watchedConn) *kgo.Client {
	return c.NewClient(kgo.Dialer(func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := c.Network.Attach(0).Dial(ctx, network, address)
		return watchedConn{conn, watch.beforeRequest, watch.afterRead}, err
	}))
}

// replaceBank runs the command, and shows it each request after the plan. The command crashes if crashes returns true.
func replaceBank(c *virtual.Trio, crashes func(frame []byte) bool) (*restore.Restore, error) {
	ctx, crash := context.WithCancel(c.T.Context())
	defer crash()
	var isPlanned atomic.Bool
	client := newWatchedClient(c, watchedConn{beforeRequest: func(frame []byte) error {
		if isPlanned.Load() && crashes(frame) {
			crash()
		}
		return ctx.Err()
	}})
	defer client.Close()
	planned, err := planBank(ctx, c, client)
	c.Must(err)
	isPlanned.Store(true)
	return planned, planned.Run(ctx)
}

func never([]byte) bool { return false }

func newTransactionalProducer(c *virtual.Trio, id string, options ...kgo.Opt) *kgo.Client {
	producer, err := kgo.NewClient(append(options, kgo.SeedBrokers(c.Bootstrap()...), kgo.Dialer(c.Network.Attach(0).Dial),
		kgo.TransactionalID(id), kgo.TransactionTimeout(10*time.Minute), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.DisableClientMetrics(), kgo.RetryTimeout(10*time.Minute))...)
	c.Must(err)
	c.T.Cleanup(producer.Close)
	c.Must(producer.BeginTransaction()) // gets the producer ID
	return producer
}

// A transfer is a transaction that writes its name to topics, one after the other.
type transfer struct {
	name   string
	topics []string
	// commitsOffset adds offset 2 of the group orders in partition 0.
	commitsOffset bool
	options       []kgo.Opt

	err error
}

func (x *transfer) run(ctx context.Context, producer *kgo.Client) error {
	for _, topic := range x.topics {
		if err := producer.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte(x.name)}).FirstErr(); err != nil {
			return err
		}
	}
	if x.commitsOffset {
		id, epoch, err := producer.ProducerID(ctx)
		if err != nil {
			return err
		}
		add := kmsg.AddOffsetsToTxnRequest{TransactionalID: x.name, ProducerID: id, ProducerEpoch: epoch, Group: "orders"}
		if _, err := add.RequestWith(ctx, producer); err != nil { // the commit fails if the response has an error
			return err
		}
		request := kmsg.NewPtrTxnOffsetCommitRequest()
		request.TransactionalID, request.Group, request.ProducerID, request.ProducerEpoch = x.name, "orders", id, epoch
		request.Topics = []kmsg.TxnOffsetCommitRequestTopic{
			{Topic: "orders", Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{Offset: 2, LeaderEpoch: -1}}},
		}
		response, err := request.RequestWith(ctx, producer)
		if err == nil {
			err = kerr.ErrorForCode(response.Topics[0].Partitions[0].ErrorCode)
		}
		if err != nil {
			return err
		}
	}
	return producer.EndTransaction(ctx, kgo.TryCommit)
}

// expectWholeOrGone checks that each transfer has survived everywhere or nowhere.
func expectWholeOrGone(c *virtual.Trio, transfers []*transfer) error {
	values := map[string][]string{}
	for _, topic := range []string{"credits", "debits"} {
		var err error
		if values[topic], err = c.Values(topic); err != nil {
			return fmt.Errorf("read %s: %w", topic, err)
		}
	}
	var errs []error
	for _, x := range transfers {
		survived := map[bool][]string{}
		for _, topic := range x.topics {
			isThere := slices.Contains(values[topic], x.name)
			survived[isThere] = append(survived[isThere], topic)
		}
		if x.commitsOffset {
			isThere := c.Committed("orders", "orders")[0] == 2
			survived[isThere] = append(survived[isThere], "the offset")
		}
		errs = append(errs,
			harness.Expect(len(survived) == 1, "%s is in %v but not in %v, want all or nothing", x.name, survived[true], survived[false]),
			harness.Expect(x.err == nil || len(survived[true]) == 0, "%s has failed with %v, but is in %v", x.name, x.err, survived[true]))
	}
	return errors.Join(errs...)
}

// expectNoNeedlessFailure checks that a transfer has failed only if the restore says so, and has touched a replaced topic.
func expectNoNeedlessFailure(transfers []*transfer, warnings []string) error {
	var errs []error
	for _, x := range transfers {
		isReported := strings.Contains(strings.Join(warnings, "\n"), x.name)
		errs = append(errs,
			harness.Expect(x.err == nil || isReported, "%s has failed with %v, want it to go on or to be reported", x.name, x.err),
			harness.Expect(x.topics[0] != "credits" || !isReported, "%s was aborted, although it has touched no replaced topic", x.name))
	}
	return errors.Join(errs...)
}

func TestATransactionSurvivesInAllReplacedTopicsOrInNone(t *testing.T) {
	for name, tc := range map[string]struct{ crashes, knowsOldTopics bool }{
		"new producers": {}, "the command crashes": {crashes: true}, "producers that have used the old topics": {knowsOldTopics: true},
	} {
		t.Run(name, func(t *testing.T) {
			withBank(t, func(t *testing.T, c *virtual.Trio) {
				step := int64(1)
				for transferAtStep(c, step, tc.crashes, tc.knowsOldTopics) {
					step++
				}
			})
		})
	}
}

// writeAndAbort makes a producer learn the present IDs of the topics, and begins its next transaction.
func writeAndAbort(c *virtual.Trio, producer *kgo.Client) {
	ctx := c.T.Context()
	c.Must(producer.ProduceSync(ctx, &kgo.Record{Topic: "credits"}, &kgo.Record{Topic: "debits"}).FirstErr())
	c.Must(producer.EndTransaction(ctx, kgo.TryAbort))
	c.Must(producer.BeginTransaction())
}

// transferAtStep runs the command, and starts transactions before its request with the number step. It returns false if the command
// has fewer requests.
func transferAtStep(c *virtual.Trio, step int64, crashes, knowsOldTopics bool) bool {
	version1 := []kgo.Opt{kgo.MaxVersions(kversion.V3_7_0())} // such a producer sends AddPartitionsToTxn itself
	transfers := []*transfer{
		{name: "credit-first", topics: []string{"credits", "debits"}},
		{name: "credit-version1", topics: []string{"credits", "debits"}, options: version1},
		{name: "debit-first", topics: []string{"debits", "credits"}},
		{name: "with-offset", topics: []string{"debits"}, commitsOffset: true, options: version1},
	}
	var running sync.WaitGroup
	defer running.Wait()
	begin := make(chan struct{})
	for _, x := range transfers {
		x.name = fmt.Sprintf("%s-%d.", x.name, step)
		producer := newTransactionalProducer(c, x.name, x.options...)
		defer producer.Close()
		if knowsOldTopics {
			writeAndAbort(c, producer)
		}
		running.Go(func() {
			ctx, cancel := context.WithTimeout(c.T.Context(), 3*time.Minute)
			defer cancel()
			select {
			case <-begin:
				x.err = x.run(ctx, producer)
				if x.err != nil {
					_ = producer.EndTransaction(ctx, kgo.TryAbort) // fails if the restore has fenced the producer
				}
			case <-ctx.Done():
			}
		})
	}
	var requests atomic.Int64
	planned, err := replaceBank(c, func([]byte) bool {
		if requests.Add(1) != step {
			return false
		}
		if !knowsOldTopics {
			<-time.After(time.Second) // a broker that lags would tell a new producer of the old topics
		}
		close(begin)
		<-time.After(time.Second) // each transaction gets as far as it can
		return crashes
	})
	isReached := requests.Load() >= step
	if !isReached {
		close(begin)
	}
	warnings := planned.Warnings
	// The command also fails if it notices that a transaction has moved the group's offset.
	if err != nil && (crashes || strings.Contains(err.Error(), "stop its application")) {
		planned, err = replaceBank(c, never)
		warnings = append(warnings, planned.Warnings...)
	}
	running.Wait()
	c.Client.PurgeTopicsFromClient("credits", "debits")
	// The restore cannot see a producer that only remembers the old topics, so its output says to restart all producers. franz-go
	// rejects a new topic ID. A producer of version 1 is out of sequence if the marker of its last transaction has reached the copy.
	if !knowsOldTopics {
		err = errors.Join(err, expectNoNeedlessFailure(transfers, warnings))
	}
	if err = errors.Join(err, expectWholeOrGone(c, transfers)); err != nil {
		c.T.Errorf("with transactions before request %d: %v", step, err)
	}
	return isReached
}

func TestARepeatedRestoreLeavesTheTransactionsInItsCopiesAlone(t *testing.T) {
	withBank(t, func(t *testing.T, c *virtual.Trio) {
		_, err := replaceBank(c, func(frame []byte) bool { return bytes.Contains(frame, []byte(`"finished"`)) })
		expectError(t, err, "finish the restore")
		producer := newTransactionalProducer(c, "healthy")
		c.Must(producer.ProduceSync(t.Context(), &kgo.Record{Topic: "debits", Value: []byte("new")}).FirstErr())
		_, err = replaceBank(c, never)
		c.Must(err)
		if err := producer.EndTransaction(t.Context(), kgo.TryCommit); err != nil {
			t.Fatalf("the commit has failed with %v, want the second run to leave the transaction alone", err)
		}
		c.Must(c.ExpectValues("debits", "new"))
	})
}

func TestACopyWaitsForAnInterruptedRestoreThroughRestartsAndDoctorSaysSo(t *testing.T) {
	withBank(t, func(t *testing.T, c *virtual.Trio) {
		_, err := replaceBank(c, func(frame []byte) bool { return bytes.Contains(frame, []byte(`"name":"debits"`)) })
		expectError(t, err, "create topic debits")
		expectError(t, err, "stay unavailable until a run succeeds")
		for _, id := range c.IDs {
			c.Kill(id)
			<-time.After(20 * time.Second)
			c.Must(c.Start(id))
		}
		written := make(chan error, 1)
		c.NewClient(kgo.DisableIdempotentWrite(), kgo.RecordDeliveryTimeout(time.Hour)).Produce(t.Context(),
			&kgo.Record{Topic: "credits", Value: []byte("new")}, func(_ *kgo.Record, err error) { written <- err })
		<-time.After(time.Minute)
		if len(written) > 0 {
			t.Fatalf("a write to the copy has ended with %v, want it to wait until debits is replaced too", <-written)
		}
		if found := findings(c); !strings.Contains(found, "until `stele backup restore` has replaced all its topics") {
			t.Errorf("want doctor to say what the copy waits for, got:\n%s", found)
		}
		_, err = replaceBank(c, never)
		c.Must(errors.Join(err, <-written))
		c.Must(c.ExpectValues("credits", "new"))
	})
}

func TestNoCopyWaitsWhileABrokerRunsTheFirstRelease(t *testing.T) {
	withBank(t, func(t *testing.T, c *virtual.Trio) {
		client := newWatchedClient(c, watchedConn{
			afterRead: func(data []byte) { copy(data, bytes.ReplaceAll(data, []byte(`"release"`), []byte(`"unknown"`))) },
			beforeRequest: func(frame []byte) error {
				if bytes.Contains(frame, []byte(`"waits"`)) {
					t.Error("a copy waits, although a controller of 0.1.0 could not end the wait")
				}
				return nil
			},
		})
		planned, err := planBank(t.Context(), c, client)
		c.Must(err)
		if !strings.Contains(strings.Join(planned.Warnings, "\n"), "runs release 0.1.0") {
			t.Errorf("got the warnings %q, want one that says to stop the producers", planned.Warnings)
		}
		c.Must(planned.Run(t.Context()))
	})
}
