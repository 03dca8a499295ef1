//go:build interop

package notifications

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/test/harness"
)

const (
	// maxDelay is the promised time from the start of an outage to its message.
	maxDelay = 3 * time.Minute
	// endTimeout allows for the five minutes for which a broker remembers that it has rejected records.
	endTimeout = 8 * time.Minute
	// quietTime is long enough for another incident to open after the first has ended.
	quietTime = 80 * time.Second
	// steadyTime is how long a consumer must have run before doctor misses it.
	steadyTime = 4 * time.Minute
)

// outage is a fault of a cluster with a running producer and consumer. begin returns the function that ends the fault.
type outage struct {
	name    string
	cluster harness.ClusterOptions
	warmUp  time.Duration
	begin   func(*stage) (repair func())
	words   string // in the message
}

var (
	oneNode    = harness.ClusterOptions{Brokers: 1}
	threeNodes = harness.ClusterOptions{Brokers: 3, Settings: []string{"default.replication.factor=3", "min.insync.replicas=2"}}
	withACLs   = harness.ClusterOptions{Brokers: 1, Settings: []string{
		"authorizer.class.name=" + config.StandardAuthorizer, "allow.everyone.if.no.acl.found=true",
	}}
)

var outages = []outage{
	{name: "the watching node is killed", cluster: threeNodes, words: "is down", begin: func(s *stage) func() {
		return s.kill(s.watcher)
	}},
	{name: "the watching node hangs", cluster: threeNodes, words: "hung", begin: func(s *stage) func() {
		s.watcher.Pause()
		return s.watcher.Resume
	}},
	{name: "the quorum is lost with the watching node", cluster: threeNodes, words: "no active controller", begin: func(s *stage) func() {
		return s.kill(s.watcher, s.standby())
	}},
	{
		name: "the only controller is lost", cluster: harness.ClusterOptions{Brokers: 3, Controllers: 1},
		words: "no active controller", begin: func(s *stage) func() { return s.kill(s.Controllers[0]) },
	},
	{
		name: "a node with the only replicas is stopped", cluster: harness.ClusterOptions{Brokers: 3}, words: "no leader",
		begin: func(s *stage) func() {
			s.standby().Shutdown(s.t)
			return func() { s.standby().Run(s.t) }
		},
	},
	{name: "a consumer is stuck", cluster: oneNode, words: "billing", begin: func(s *stage) func() {
		s.consumer.PauseFetchTopics("orders")
		return func() { s.consumer.ResumeFetchTopics("orders") }
	}},
	{name: "a steady consumer dies", cluster: oneNode, warmUp: steadyTime, words: "billing", begin: func(s *stage) func() {
		s.consumer.Close()
		return s.consume
	}},
	{name: "records are too large", cluster: oneNode, words: "max.message.bytes", begin: func(s *stage) func() {
		s.stele("config set --topic orders max.message.bytes=100")
		return func() { s.stele("config set --topic orders max.message.bytes=1000000") }
	}},
	{name: "a quota is far too low", cluster: oneNode, words: "producer_byte_rate", begin: func(s *stage) func() {
		s.setQuota(100)
		return func() { s.setQuota(1e9) }
	}},
	{name: "a producer loses its permission", cluster: withACLs, words: "WRITE", begin: func(s *stage) func() {
		s.allowOnOrders(kadm.OpRead) // the topic's first ACL ends the access of everyone else
		return func() { s.allowOnOrders(kadm.OpWrite) }
	}},
}

func TestEachOutageGivesOneMessageAndOneWhenItEnds(t *testing.T) {
	harness.IgnoreProfiles()
	r := startReceivers(t)
	var starting sync.Mutex // twenty nodes that start at once would starve each other
	for i, o := range outages {
		t.Run(o.name, func(t *testing.T) {
			t.Parallel()
			s := &stage{t: t, receivers: r, id: fmt.Sprint("outage", i)}
			s.start(o.cluster, &starting)
			// Half of the clusters use each kind of TLS.
			server := []string{"smtp://stele:s3cret%2F@" + r.startTLS, "smtps://stele:s3cret%2F@" + r.smtps}[i%2]
			s.stele("notify add mail " + server + "?from=stele@example.com&to=ops+stele@example.com")
			s.stele("notify add alertmanager http://" + r.alertmanager)
			s.expectFor(max(o.warmUp, 30*time.Second), 0)
			s.findWatcher()

			began := time.Now()
			repair := o.begin(s)
			s.await(1, maxDelay-time.Since(began))
			reportedAfter := time.Since(began)
			s.expectFor(maxDelay-reportedAfter, 1)

			repair()
			repaired := time.Now()
			s.await(2, endTimeout)
			endedAfter := time.Since(repaired)
			s.expectFor(quietTime, 2)

			for receiver, got := range r.messages(t, s.id) {
				if got[0].isEnd || !got[1].isEnd {
					t.Errorf("%s got %v, want a problem and then its end", receiver, got)
				}
				harness.Contains(t, got[0].text, o.words, "What to do: ")
			}
			t.Logf("reported after %.0f s, and its end after %.0f s:\n%s", reportedAfter.Seconds(), endedAfter.Seconds(),
				r.messages(t, s.id)["mail"][0].text)
		})
	}
}

// stage is a cluster whose topic orders gets three records a second, which the group billing reads.
type stage struct {
	*harness.Cluster
	t         *testing.T
	id        string
	receivers *receivers
	watcher   *harness.Server
	admin     *kadm.Client
	consumer  *kgo.Client
	running   sync.WaitGroup
}

func (s *stage) start(options harness.ClusterOptions, turn sync.Locker) {
	turn.Lock()
	defer turn.Unlock()
	options.Timeout = time.Minute
	options.Settings = append([]string{"cluster.id=" + s.id, "offsets.topic.num.partitions=3", "log.dir.reserve.bytes=0"},
		options.Settings...)
	s.Cluster = harness.NewCluster(s.t, options)
	for _, server := range s.Servers() {
		server.Env = append(os.Environ(), "SSL_CERT_FILE="+s.receivers.path("ca.pem"))
	}
	s.Run(s.t)
	s.t.Cleanup(s.running.Wait)
	s.stele("topic create orders --partitions 3")
	s.admin = kadm.NewClient(s.connect("operator"))
	producer := s.connect("shop", kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression()))
	s.running.Go(func() {
		for range chans.Ticks(s.t.Context(), time.Second) {
			for partition := range int32(3) {
				producer.TryProduce(s.t.Context(), &kgo.Record{Topic: "orders", Partition: partition, Value: make([]byte, 200)}, nil)
			}
		}
	})
	s.consume()
}

func (s *stage) connect(id string, options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(s.Bootstrap()...), kgo.ClientID(id))...)
	check(s.t, err)
	s.t.Cleanup(client.Close)
	return client
}

func (s *stage) consume() {
	consumer := s.connect("billing", kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders"), kgo.GreedyAutoCommit())
	s.consumer = consumer
	s.running.Go(func() {
		for range chans.Ticks(s.t.Context(), time.Second) {
			consumer.PollFetches(s.t.Context())
		}
	})
}

func (s *stage) stele(command string) []byte {
	s.t.Helper()
	args := append(strings.Fields(command), "--bootstrap-server", strings.Join(s.Bootstrap(), ","))
	out, err := exec.CommandContext(s.t.Context(), harness.MustBinary(s.t), args...).CombinedOutput()
	if err != nil {
		s.t.Fatalf("stele %s: %v\n%s", command, err, out)
	}
	return out
}

func (s *stage) findWatcher() {
	var status struct{ Watcher int }
	check(s.t, json.Unmarshal(s.stele("notify list --output json"), &status))
	if status.Watcher == 0 {
		s.t.Fatal("no broker has checked the cluster, want one after the first interval")
	}
	s.watcher = s.Brokers[status.Watcher-1]
}

// standby returns a broker that is not watching.
func (s *stage) standby() *harness.Server { return s.Brokers[int(s.watcher.ID)%len(s.Brokers)] }

func (s *stage) kill(servers ...*harness.Server) (restart func()) {
	for _, server := range servers {
		server.Kill()
	}
	return func() {
		check(s.t, harness.Each(servers, func(_ int, server *harness.Server) error { return server.TryRun() }))
	}
}

func (s *stage) setQuota(bytesPerSecond float64) {
	altered, err := s.admin.AlterClientQuotas(s.t.Context(), []kadm.AlterClientQuotaEntry{{
		Entity: kadm.ClientQuotaEntity{{Type: "client-id", Name: new("shop")}},
		Ops:    []kadm.AlterClientQuotaOp{{Key: "producer_byte_rate", Value: bytesPerSecond}},
	}})
	check(s.t, err)
	check(s.t, altered[0].Err)
}

func (s *stage) allowOnOrders(operation kadm.ACLOperation) {
	acl := kadm.NewACLs().Topics("orders").ResourcePatternType(kadm.ACLPatternLiteral)
	created, err := s.admin.CreateACLs(s.t.Context(), acl.Allow("User:ANONYMOUS").AllowHosts("*").Operations(operation))
	check(s.t, err)
	check(s.t, created[0].Err)
}

func (s *stage) checkCount(want int) (err error) {
	for receiver, got := range s.receivers.messages(s.t, s.id) {
		err = errors.Join(err, harness.Expect(len(got) == want, "%s has %d messages, want %d: %v", receiver, len(got), want, got))
	}
	return err
}

// await waits until each receiver has exactly so many messages.
func (s *stage) await(count int, timeout time.Duration) {
	s.t.Helper()
	harness.Eventually(s.t, timeout, 2*time.Second, func() error { return s.checkCount(count) })
}

// expectFor fails if another message arrives within a period.
func (s *stage) expectFor(period time.Duration, count int) {
	s.t.Helper()
	time.Sleep(period)
	check(s.t, s.checkCount(count))
}
