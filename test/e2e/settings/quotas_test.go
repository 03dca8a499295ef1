package settings

import (
	"fmt"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

// setQuota sets a quota of an entity such as "user=ann" or "client-id" (the default), or removes it if value is 0.
func (c *cluster) setQuota(entity, key string, value float64) {
	c.t.Helper()
	kind, name, named := strings.Cut(entity, "=")
	e := kmsg.AlterClientQuotasRequestEntryEntity{Type: kind}
	if named {
		e.Name = &name
	}
	c.Must(c.do(&kmsg.AlterClientQuotasRequest{Entries: []kmsg.AlterClientQuotasRequestEntry{{
		Entity: []kmsg.AlterClientQuotasRequestEntryEntity{e},
		Ops:    []kmsg.AlterClientQuotasRequestEntryOp{{Key: key, Value: value, Remove: value == 0}},
	}}}))
	advance(0.3)
}

func allowsProduceBurst(c *cluster) bool {
	c.setQuota("client-id=probe", "producer_byte_rate", 1000)
	resp, err := call[*kmsg.ProduceResponse](c, c.produceRequest(sized(50_000)))
	c.Must(err)
	return resp.ThrottleMillis == 0
}

func pacesConnections(c *cluster) bool {
	return elapsed(func() {
		for range 40 {
			_, err := c.metadata("t")
			c.Must(err)
		}
	}) > 8
}

// rawClient is a connection that ignores throttle times, like a client older than KIP-219.
type rawClient struct {
	*harness.Conn
	c        *cluster
	received int32 // the number of responses so far, which is also the correlation ID of the latest
}

func (c *cluster) rawClient(id string) *rawClient {
	conn, err := c.Network.Attach(0).Dial(c.t.Context(), "tcp", virtual.Address(1))
	c.Must(err)
	c.t.Cleanup(func() { conn.Close() })
	return &rawClient{Conn: &harness.Conn{Conn: conn, ClientID: id}, c: c}
}

func (r *rawClient) send(req kmsg.Request) {
	_, err := r.Send(req)
	r.c.Must(err)
}

// receive returns the response to the oldest outstanding request, which must be like req.
func (r *rawClient) receive(req kmsg.Request) kmsg.Response {
	r.received++
	resp, err := r.Receive(req, r.received)
	r.c.Must(err)
	return resp
}

// do returns the response to req, its throttle time and its delay, both in seconds.
func (r *rawClient) do(req kmsg.Request) (resp kmsg.Response, throttle, delay float64) {
	delay = elapsed(func() {
		r.send(req)
		resp = r.receive(req)
	})
	millis, _ := resp.(kmsg.ThrottleResponse).Throttle()
	return resp, float64(millis) / 1000, delay
}

func fetchedBytes(resp kmsg.Response) (n int) {
	for _, topic := range resp.(*kmsg.FetchResponse).Topics {
		n += len(topic.Partitions[0].RecordBatches)
	}
	return n
}

func withTopic(t *testing.T, name string, nodes int, test func(*testing.T, *cluster)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, noEarlyFencing)
			c.Must(c.startWithTopic(nodes))
			test(t, c)
		})
	})
}

func near(t *testing.T, what string, got, want, tolerance float64) {
	t.Helper()
	if math.Abs(got-want) > tolerance {
		t.Errorf("%s is %.3f, want %.3f", what, got, want)
	}
}

// A throttled Produce gets its response at once; the connection is then muted, and the client's own wait counts.
func TestProduceIsThrottledAfterItsResponse(t *testing.T) {
	for _, version := range []int16{5, 11} {
		for _, waits := range []float64{0, 4, 11} {
			withTopic(t, fmt.Sprintf("v%d waits %vs", version, waits), 1, func(t *testing.T, c *cluster) {
				c.setQuota("client-id=c", "producer_byte_rate", 10_000)
				client, large, small := c.rawClient("c"), c.produceRequest(sized(200_000)), c.produceRequest(sized(1))
				large.Version = version
				_, throttle, delay := client.do(large)
				near(t, "the throttle time", throttle, 10, 0.1)
				near(t, "the delay of the response", delay, 0, 0.1)
				_, throttle, delay = c.rawClient("other").do(large)
				near(t, "the throttle of another client", throttle+delay, 0, 0.1)
				advance(waits)
				_, throttle, delay = client.do(small)
				near(t, "the delay of the next request", delay, max(0, 10-waits), 0.2)
				near(t, "the second throttle time", throttle, 0, 0.1)
				if n := c.count("client throttled.*producer_byte_rate=10000 of client-id=c"); n != 1 {
					t.Errorf("%d events", n)
				}
			})
		}
	}
}

// A Fetch above the quota is returned empty with a throttle time, and its session stays usable.
func TestFetchAboveTheQuotaIsEmpty(t *testing.T) {
	for _, version := range []int16{7, 12} {
		withTopic(t, fmt.Sprint("v", version), 1, func(t *testing.T, c *cluster) {
			c.write(3, sized(200_000))
			c.setQuota("client-id=c", "consumer_byte_rate", 10_000)
			client, req := c.rawClient("c"), fetchRequest(0)
			req.Version, req.SessionEpoch = version, 0
			resp, _, _ := client.do(req)
			near(t, "the first response", float64(fetchedBytes(resp)), 200_000, 1000)

			resp2, throttle, _ := c.rawClient("c").do(req)
			if full := resp2.(*kmsg.FetchResponse); len(full.Topics) > 0 || full.SessionID != 0 || throttle == 0 {
				t.Errorf("a new connection got %d topics and session %d", len(full.Topics), full.SessionID)
			}
			req.SessionID, req.SessionEpoch = resp.(*kmsg.FetchResponse).SessionID, 1
			req.Topics[0].Partitions[0].FetchOffset = 1
			resp, throttle, delay := client.do(req)
			near(t, "the throttled response", float64(fetchedBytes(resp))+delay, 0, 0.1)
			near(t, "the throttle time", throttle, 10, 0.2)
			req.SessionEpoch, req.Topics = 2, nil
			resp, throttle, delay = client.do(req)
			near(t, "the next response", float64(fetchedBytes(resp)), 200_000, 1000)
			near(t, "its delay and throttle time", delay+throttle, 10, 0.2)
		})
	}
}

// A producer that ignores throttle times loses no record under a tight quota, even if it closes without a response.
func TestOldProducerLosesNothingUnderAQuota(t *testing.T) {
	for _, acks := range []int16{0, 1} {
		withTopic(t, fmt.Sprint("acks=", acks), 1, func(t *testing.T, c *cluster) {
			c.setQuota("client-id", "producer_byte_rate", 10_000)
			client, req := c.rawClient("old"), c.produceRequest(message{keys: 1000})
			req.Version, req.Acks = 5, acks
			for range 50 {
				client.send(req)
			}
			if acks == 0 {
				client.Close()
			}
			if advance(20); c.has(49_000) {
				t.Error("the producer was not throttled")
			}
			for range 50 * acks {
				var resp kmsg.Response
				if elapsed(func() { resp = client.receive(req) }) > 30 ||
					resp.(*kmsg.ProduceResponse).Topics[0].Partitions[0].ErrorCode != 0 {
					t.Fatalf("late or failed: %+v", resp)
				}
			}
			if advance(60); !c.has(49_000) || c.has(50_000) {
				t.Error("the log does not have exactly 50,000 records")
			}
		})
	}
}

func TestQuotaHoldsWithinTenPercent(t *testing.T) {
	const rate, size, clients = 20_000, 10_000, 4
	for _, key := range []string{"producer_byte_rate", "consumer_byte_rate"} {
		for _, style := range []string{"waits", "ignores", "pipelines", "reconnects", "rotates ids"} {
			withTopic(t, key+" "+style, 1, func(t *testing.T, c *cluster) {
				c.write(1, sized(size))
				c.setQuota("user", key, rate)
				var req kmsg.Request = c.produceRequest(sized(size))
				if key == "consumer_byte_rate" {
					req = fetchRequest(0)
				}
				var moved [clients]atomic.Int64
				var running sync.WaitGroup
				end := time.Now().Add(130 * time.Second)
				for i := range clients {
					client := c.rawClient("c")
					running.Go(func() {
						for n := 0; time.Now().Before(end); n++ {
							for range 4 {
								if style == "pipelines" && n == 0 {
									client.send(req)
								}
							}
							resp, throttle, _ := client.do(req)
							if req.Key() == wire.KeyProduce || fetchedBytes(resp) > 0 {
								moved[i].Add(size)
							}
							switch style {
							case "waits":
								advance(throttle)
							case "reconnects":
								client.Close()
								advance(0.05)
								client = c.rawClient("c")
							case "rotates ids":
								client.ClientID = fmt.Sprint(i, n)
							}
						}
					})
				}
				advance(10) // the initial burst
				for i := range moved {
					moved[i].Store(0)
				}
				advance(120)
				total := 0.0
				for i := range moved {
					share := float64(moved[i].Load()) / 120 / rate
					if total += share; share < 0.5/clients && style != "reconnects" {
						t.Errorf("client %d got %.2f of the quota", i, share)
					}
				}
				near(t, "the fraction of the quota", total, 1, 0.1)
				running.Wait()
			})
		}
	}
}

func TestQuotaChangeReleasesAMutedConnection(t *testing.T) {
	for _, rate := range []float64{0, 1e9} {
		withTopic(t, fmt.Sprint(rate), 1, func(t *testing.T, c *cluster) {
			c.setQuota("client-id=c", "producer_byte_rate", 1)
			client, req := c.rawClient("c"), c.produceRequest(sized(10_000))
			client.do(req)
			client.send(req)
			if advance(5); c.has(1) {
				t.Fatal("the connection was not muted")
			}
			c.setQuota("client-id=c", "producer_byte_rate", rate)
			near(t, "the delay", elapsed(func() { client.receive(req) }), 0, 0.6)
		})
	}
}

// The clock stands still while a handler runs, so a request costs only the estimate for socket IO, 10 microseconds.
func TestRequestPercentage(t *testing.T) {
	withTopic(t, "throttles local and forwarded APIs", 1, func(t *testing.T, c *cluster) {
		c.setQuota("client-id=c", "request_percentage", 0.002) // two requests per second
		client, metadata := c.rawClient("c"), &kmsg.MetadataRequest{Version: 12, Topics: []kmsg.MetadataRequestTopic{}}
		near(t, "the duration of 100 requests", elapsed(func() {
			for range 100 {
				client.do(metadata)
			}
		}), 40, 4)
		for _, req := range []kmsg.Request{
			metadata, &kmsg.ApiVersionsRequest{Version: 2}, fetchRequest(0), c.produceRequest(message{}),
			&kmsg.ListGroupsRequest{Version: 4}, &kmsg.ListPartitionReassignmentsRequest{TimeoutMillis: 1000},
		} {
			client.do(req)
			if _, throttle, _ := client.do(req); throttle <= 0 || throttle > 1 {
				t.Errorf("%s has a throttle time of %vs", kmsg.NameForKey(req.Key()), throttle)
			}
		}
	})
	withTopic(t, "does not count waiting", 2, func(t *testing.T, c *cluster) {
		c.setQuota("client-id=c", "request_percentage", 1)
		client, poll := c.rawClient("c"), fetchRequest(0)
		poll.MinBytes, poll.MaxWaitMillis = 1, 3000
		defer c.Network.Block(2, 1)()
		for _, req := range []kmsg.Request{poll, c.produceRequest(message{})} {
			if _, throttle, delay := client.do(req); throttle > 0 || delay < 2 {
				t.Errorf("%s waited %vs and was throttled for %vs", kmsg.NameForKey(req.Key()), delay, throttle)
			}
		}
	})
}

func TestReplicationIsExemptFromQuotas(t *testing.T) {
	withTopic(t, "default quotas", 2, func(t *testing.T, c *cluster) {
		c.setQuota("client-id=probe", "request_percentage", 100)
		c.setQuota("client-id", "request_percentage", 1e-9)
		c.setQuota("client-id", "consumer_byte_rate", 1)
		near(t, "the duration of 20 replicated writes", elapsed(func() { c.write(20, sized(100_000)) }), 0, 2)
		c.Kill(2)
		c.Must(c.Start(2))
		advance(15)
		if isr, n := c.partitions("t")[0].ISR, c.count("client throttled"); len(isr) != 2 || n > 0 {
			t.Errorf("ISR %v, %d throttles", isr, n)
		}
	})
}

func TestConnectionQuotaOfAnAddress(t *testing.T) {
	withTopic(t, "default", 1, func(t *testing.T, c *cluster) {
		c.setQuota("ip", "connection_creation_rate", 2)
		admitted := 0.0
		for range 500 {
			if _, err := c.dial(virtual.Address(1)); err == nil {
				admitted++
			}
			advance(0.04)
		}
		near(t, "the number of connections in 20 seconds", admitted, 20+40, 4)
		if _, err := c.dial("n1:9093"); err != nil {
			t.Errorf("the controller listener: %v", err)
		}
	})
}

func TestSASLRequestsAfterAuthenticationAreCharged(t *testing.T) {
	withCluster(t, "", 1, func(c *cluster) {
		c.setQuota("client-id=greedy", "request_percentage", 0.001)
		client := c.rawClient("greedy")
		if took := elapsed(func() {
			for range 40 {
				client.send(&kmsg.SASLAuthenticateRequest{SASLAuthBytes: make([]byte, 16<<10)})
				client.receive(&kmsg.SASLAuthenticateRequest{})
			}
		}); took < 5 {
			c.t.Errorf("the requests took only %v s", took)
		}
	})
}
