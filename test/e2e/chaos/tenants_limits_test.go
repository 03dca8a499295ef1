//go:build chaos

package chaos

import (
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"math"
	"net"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/record"
)

// A limitAttack takes as much of some limits as the hostile user can get. It gives that back in the cleanup of its test.
type limitAttack struct {
	limits []string
	// rejects is set if the first limit rejects the user when it is full. Doctor must then name that user.
	rejects bool
	fill    func(t *testing.T)
}

// unattackedLimits says of each other limit why filling it can hurt no other principal, or where that is tested.
var unattackedLimits = map[string]string{
	"controller-connections":  "tenants must not be able to reach a controller listener",
	"max.connections.per.ip":  "the operator has chosen to count by host; all users of this test have the same one",
	"group.max.size":          "it applies to one group, which ACLs protect",
	"group.consumer.max.size": "it applies to one group, which ACLs protect",
	"group.share.max.size":    "it applies to one group, which ACLs protect",
	"group.streams.max.size":  "it applies to one group, which ACLs protect",
	"existing-group-memory":   "TestExistingGroupsKeepWorkingAboveTheLimit fills it, in package group",
	"log.max.open.files":      "TestManyPartitionsFewHandles",
	"http-connections":        "they need no principal; test/e2e/node fills them together with the client port",
}

func (c *tenantCluster) attacksOnLimits() []limitAttack {
	transactionalIDs := c.leaveBehind("transaction.coordinator.max.bytes", kerr.PolicyViolation, kmsg.InitProducerID, fields{"TransactionalID": longName})
	groups := c.leaveBehind("group.coordinator.max.bytes", kerr.InvalidCommitOffsetSize, kmsg.OffsetCommit, fields{"Version": 8, "Group": longName})
	return []limitAttack{
		{[]string{"max.connections"}, true, func(t *testing.T) {
			c.mustRunStele(t, "config", "set", "--all-brokers", "max.connections=800")
			t.Cleanup(func() { c.mustRunStele(t, "config", "set", "--all-brokers", "max.connections=2147483647") })
			c.holdConnections(t, func() kmsg.Request { return c.request(kmsg.Metadata, fields{}) })
		}},
		{[]string{"sockets"}, true, func(t *testing.T) {
			c.holdConnections(t, func() kmsg.Request { return c.request(kmsg.Metadata, fields{}) })
		}},
		{[]string{"unauthenticated-connections"}, false, func(t *testing.T) {
			holdOpenAfter(t, c.broker, withoutLogin, make([][]byte, 1500), 0)
			c.floodHandshakes(t)
		}},
		{[]string{"queued.max.request.bytes"}, false, func(t *testing.T) {
			attacks := []func(*testing.T, int){c.sendSlowly, c.readSlowly, c.pollForever}
			inParallel(len(attacks), func(i int) { attacks[i](t, 1) })
		}},
		{[]string{"max.incremental.fetch.session.cache.slots", "max.incremental.fetch.session.cache.bytes"}, false, c.openFetchSessions},
		{[]string{"quota-meters"}, false, func(t *testing.T) {
			c.setUp(t, c.request(kmsg.AlterClientQuotas, fields{
				"Type": "client-id", "Name": nil, "Key": "request_percentage", "Value": 10_000, "ValidateOnly": false,
			}))
			c.repeat(t, 70_000, kmsg.Metadata, fields{"Topic": "single"})
		}},
		{[]string{"client-metrics-instances", "client-metrics-queue"}, false, func(t *testing.T) {
			c.repeat(t, 20_000, kmsg.GetTelemetrySubscriptions, fields{})
		}},
		{[]string{"group.share.max.share.sessions"}, true, func(t *testing.T) {
			c.holdConnections(t, func() kmsg.Request { return c.shareFetch("sessions") })
		}},
		{[]string{"share-session-memory"}, true, func(t *testing.T) {
			c.holdConnections(t, func() kmsg.Request { return c.shareFetch(longName) })
		}},
		// Producer ids are charged to their topic, so doctor names the topic and not the principal.
		{[]string{"producer.id.max.count"}, false, c.useProducerIDs},
		// Small segments are too.
		{[]string{"log.max.small.segments"}, false, c.makeSmallSegments},
		transactionalIDs, groups,
		c.leaveBehind("controller.settings.max.bytes", kerr.PolicyViolation, kmsg.IncrementalAlterConfigs, fields{
			"ResourceType": 32, "ResourceName": longName, "Name": "consumer.session.timeout.ms", "Value": "50000", "ValidateOnly": false,
		}),
		c.leaveBehind("controller.tokens.max.bytes", kerr.PolicyViolation, kmsg.CreateDelegationToken, fields{
			"PrincipalType": "User", "PrincipalName": longName, "MaxLifetimeMillis": -1,
		}),
		{[]string{"share-state-memory"}, true, c.startSharePartitions},
		{[]string{"open-transaction-memory"}, true, c.openTransactions},
		// Several limits at once: the producer ids and open transactions of the attacks above are still there too.
		{[]string{"connections-at-low-memory"}, true, func(t *testing.T) {
			transactionalIDs.fill(t)
			groups.fill(t)
			c.holdConnectionsAfter(t, c.inflateConnection)
		}},
		{[]string{"controller.topics.max.bytes"}, true, func(t *testing.T) {
			c.untilRejected(t, kerr.PolicyViolation, func(conn net.Conn) error {
				_, err := c.send(conn, c.request(kmsg.CreateTopics, newTopic(100)), time.Minute)
				return err
			})
			own := newTopic(1)
			own["Topic"] = "victim-#"
			if _, err := c.requestOnce(tenant, c.broker, c.request(kmsg.CreateTopics, own), time.Minute); err != nil {
				t.Errorf("the tenant cannot create a topic: %v", err)
			}
		}},
	}
}

func withoutLogin(conn net.Conn) (net.Conn, error) { return conn, nil }

// floodHandshakes sends one TLS ClientHello on many connections at once. The node computes a key and a signature for each,
// while the attacker computes nothing.
func (c *tenantCluster) floodHandshakes(t *testing.T) {
	client, recorder := net.Pipe()
	var handshake sync.WaitGroup
	handshake.Go(func() { _ = tls.Client(client, c.tls).Handshake() }) // fails when the recorder closes
	hello := make([]byte, 16<<10)
	n, err := recorder.Read(hello)
	recorder.Close()
	handshake.Wait()
	must(t, err)
	holdOpenAfter(t, c.broker, withoutLogin, slices.Repeat([][]byte{hello[:n]}, 1500), 0)
}

// hostileWorkers is the number of connections on which the hostile user sends ordinary requests at a time.
const hostileWorkers = 4

// untilError calls once on several connections of the hostile user, until each call has failed. It returns those errors.
func (c *tenantCluster) untilError(t *testing.T, once func(net.Conn) error) []error {
	errs := make([]error, hostileWorkers)
	deadline := time.Now().Add(5 * time.Minute)
	inParallel(len(errs), func(i int) {
		conn, err := c.dial(hostile, c.broker)
		if err != nil {
			t.Error(err)
			return
		}
		defer conn.Close()
		for errs[i] == nil && time.Now().Before(deadline) {
			errs[i] = once(conn)
		}
	})
	return errs
}

func (c *tenantCluster) untilRejected(t *testing.T, want error, once func(net.Conn) error) {
	for _, err := range c.untilError(t, once) {
		if !errors.Is(err, want) {
			t.Fatalf("the hostile requests ended with %v, want %v", err, want)
		}
	}
}

var errEnough = errors.New("enough requests have been sent")

// repeat sends a request so many times. All of them must succeed.
func (c *tenantCluster) repeat(t *testing.T, times int64, key kmsg.Key, f fields) {
	c.repeatEach(t, times, func() kmsg.Request { return c.request(key, f) })
}

func (c *tenantCluster) repeatEach(t *testing.T, times int64, next func() kmsg.Request) {
	var sent atomic.Int64
	c.untilRejected(t, errEnough, func(conn net.Conn) error {
		if sent.Add(1) > times {
			return errEnough
		}
		_, err := c.send(conn, next(), time.Minute)
		return err
	})
}

// purgeLater removes the hostile user's state at the end of the test, as an operator would.
func (c *tenantCluster) purgeLater(t *testing.T) {
	t.Cleanup(func() { c.mustRunStele(t, "clients", "purge", "--user", hostile, "--all", "--yes") })
}

// leaveBehind returns the attack that repeats a request which creates state, until the limit rejects it.
func (c *tenantCluster) leaveBehind(limit string, rejection error, key kmsg.Key, f fields) limitAttack {
	return limitAttack{[]string{limit}, true, func(t *testing.T) {
		c.purgeLater(t)
		c.untilRejected(t, rejection, func(conn net.Conn) error {
			_, err := c.send(conn, c.request(key, f), time.Minute)
			return err
		})
	}}
}

// holdConnections opens connections and sends one request on each, until that fails. They stay open during the test.
func (c *tenantCluster) holdConnections(t *testing.T, next func() kmsg.Request) {
	c.holdConnectionsAfter(t, func(conn net.Conn) error {
		_, err := c.send(conn, next(), time.Minute)
		return err
	})
}

// inflateConnection makes a connection hold as much memory as possible outside the budgets: it sends a long client id, and
// then most of a request that is too small to be charged.
func (c *tenantCluster) inflateConnection(conn net.Conn) error {
	formatter := kmsg.NewRequestFormatter(kmsg.FormatterClientID(strings.Repeat("c", 32_000)))
	if _, err := conn.Write(formatter.AppendRequest(nil, &kmsg.MetadataRequest{Version: 1, Topics: []kmsg.MetadataRequestTopic{}}, 1)); err != nil {
		return err
	}
	if _, err := conn.Read(make([]byte, 1)); err != nil {
		return err
	}
	frame := framed(append(header(kmsg.Produce.Int16(), 3, false), make([]byte, 16_000)...))
	_, err := conn.Write(frame[:15_000])
	return err
}

// makeSmallSegments writes to a topic that starts a new segment for each batch.
func (c *tenantCluster) makeSmallSegments(t *testing.T) {
	const limit, batches = 200, 400
	c.mustRunStele(t, "config", "set", "--all-brokers", fmt.Sprint("log.max.small.segments=", limit))
	c.mustRunStele(t, "config", "set", "--topic", "single", "internal.segment.bytes=100")
	t.Cleanup(func() { c.mustRunStele(t, "config", "set", "--all-brokers", "log.max.small.segments=100000") })
	c.repeat(t, batches, kmsg.Produce, fields{"Version": 9, "Topic": "single", "Acks": 1, "Records": batchOf(1, 10, 0)})
	c.doctorNames(t, "log.max.small.segments", "topic single")
}

// holdConnectionsAfter opens connections and uses each once, until that fails. They stay open during the test.
func (c *tenantCluster) holdConnectionsAfter(t *testing.T, use func(net.Conn) error) {
	var mu sync.Mutex
	var open []net.Conn
	var ended error
	t.Cleanup(func() {
		for _, conn := range open {
			conn.Close()
		}
	})
	// A node that is short of memory closes old connections, and never rejects a new one. No limit admits this many.
	const most = 8400
	var opened atomic.Int64
	inParallel(hostileWorkers, func(int) {
		for err := error(nil); err == nil && opened.Add(1) <= most; {
			var conn net.Conn
			if conn, err = c.dial(hostile, c.broker); err == nil {
				err = use(conn)
			}
			mu.Lock()
			if conn != nil {
				open = append(open, conn)
			}
			ended = err
			mu.Unlock()
		}
	})
	t.Logf("%d connections; the last ended with %v", len(open), ended)
}

func (c *tenantCluster) openFetchSessions(t *testing.T) {
	c.repeatEach(t, 3000, func() kmsg.Request {
		return c.wideRequest(kmsg.Fetch, fields{"Version": 12, "SessionEpoch": 0, "ForgottenTopics": nil})
	})
	// Partitions that do not exist take room in a session too, and each has an error.
	large := c.request(kmsg.Fetch, fields{"Version": 12, "SessionEpoch": 0, "ForgottenTopics": nil}).(*kmsg.FetchRequest)
	repeat(reflect.ValueOf(&large.Topics[0].Partitions).Elem(), 5000, true)
	var sent atomic.Int64
	c.untilRejected(t, errEnough, func(conn net.Conn) error {
		if _, err := c.send(conn, large, time.Minute); !errors.Is(err, kerr.UnknownTopicOrPartition) {
			return err
		}
		if sent.Add(1) > 300 {
			return errEnough
		}
		return nil
	})
}

// useProducerIDs writes with a new producer id for each batch.
func (c *tenantCluster) useProducerIDs(t *testing.T) {
	var id atomic.Int64
	c.untilRejected(t, kerr.ThrottlingQuotaExceeded, func(conn net.Conn) error {
		req := c.wideRequest(kmsg.Produce, fields{"Version": 9, "Acks": 1}).(*kmsg.ProduceRequest)
		for i := range req.Topics[0].Partitions {
			req.Topics[0].Partitions[i].Records = batchOfProducer(1<<41 + id.Add(1))
		}
		_, err := c.send(conn, req, time.Minute)
		return err
	})
	for range 100 {
		req := c.request(kmsg.Produce, fields{"Version": 9, "Topic": "victim", "Acks": -1, "Records": batchOfProducer(1<<41 + id.Add(1))})
		if _, err := c.requestOnce(tenant, c.broker, req, tenantTimeout(t)); err != nil {
			t.Fatalf("a new producer of the tenant: %v", err)
		}
	}
}

func batchOfProducer(id int64) []byte {
	b := record.NewBuilder(record.BuilderOptions{Producer: &record.Producer{ID: id}})
	if err := b.Append(time.Now().UnixMilli(), nil, []byte("x"), nil); err != nil {
		panic(err)
	}
	return b.Bytes()
}

// openTransactions opens transactions with many partitions, and ends none.
func (c *tenantCluster) openTransactions(t *testing.T) {
	c.untilRejected(t, kerr.ConcurrentTransactions, func(conn net.Conn) error {
		init := c.request(kmsg.InitProducerID, fields{"TransactionalID": "open-#"}).(*kmsg.InitProducerIDRequest)
		resp, err := c.send(conn, init, time.Minute)
		if err != nil {
			return err
		}
		producer := resp.(*kmsg.InitProducerIDResponse)
		add := c.wideRequest(kmsg.AddPartitionsToTxn, fields{
			"Version": 3, "TransactionalID": *init.TransactionalID, "ProducerID": producer.ProducerID, "ProducerEpoch": producer.ProducerEpoch,
		})
		_, err = c.send(conn, add, time.Minute)
		return err
	})
}

// startSharePartitions gives new share groups with long names a start offset in many partitions.
func (c *tenantCluster) startSharePartitions(t *testing.T) {
	c.purgeLater(t)
	errs := c.untilError(t, func(conn net.Conn) error {
		_, err := c.send(conn, c.wideRequest(kmsg.AlterShareGroupOffsets, fields{"GroupID": longName}), time.Minute)
		return err
	})
	t.Log("the requests ended with", errs[0])
}

// shareFetch returns a request that opens a share session without partitions.
func (c *tenantCluster) shareFetch(group string) kmsg.Request {
	return c.request(kmsg.ShareFetch, fields{"GroupID": group, "MemberID": "#", "Topics": nil, "ForgottenTopicsData": nil})
}

// sendExpensiveBatches sends small compressed batches that take long to validate, and disconnects without reading a response.
func (c *tenantCluster) sendExpensiveBatches(t *testing.T) {
	b := record.NewBuilder(record.BuilderOptions{Codec: record.Zstd})
	headers := make([]record.Header, 1<<20)
	for range 40 {
		must(t, b.Append(time.Now().UnixMilli(), nil, nil, headers))
	}
	req := c.request(kmsg.Produce, fields{"Version": 9, "Acks": 1, "TimeoutMillis": math.MaxInt32, "Records": bytes.Clone(b.Bytes())})
	c.holdOpen(t, c.broker, slices.Repeat([][]byte{frameOf(req)}, 90), 0)
}
