package expectations

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/stelelog/stele/consumer"
	"github.com/stelelog/stele/internal/admin/apply"
	"github.com/stelelog/stele/internal/admin/desired"
	"github.com/stelelog/stele/internal/diagnosis/notify"
	"github.com/stelelog/stele/internal/diagnosis/report"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

// promisedTime is the longest time from a broken expectation to its message.
const promisedTime = 3 * time.Minute

const password = "secret"

// The receivers are told apart by the path of their URL.
var settings = []string{
	"doctor.interval.ms=20000", "cluster.name=shop",
	"notify.webhook.url=http://n0:80/all", "notify.payments.webhook.url=http://n0:80/payments",
	"notify.heartbeat.url=http://n0:80/heartbeat",
	"listeners=PLAINTEXT://n{id}:9092,CONTROLLER://n{id}:9093,SASL_PLAINTEXT://n{id}:9094",
	"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT",
	"sasl.enabled.mechanisms=SCRAM-SHA-256",
}

// message is the body of a webhook.
type message struct {
	notify.Message
	Title    string `json:"title"`
	Text     string `json:"text"`
	receiver string
}

func (m message) String() string { return fmt.Sprintf("\nto %s: %s\n%s", m.receiver, m.Title, m.Text) }

// cluster has the empty topics orders and invoices, with three partitions each.
type cluster struct {
	*virtual.Trio

	mu            sync.Mutex
	messages      []message // not yet taken by the test
	lastHeartbeat time.Time
}

func inCluster(t *testing.T, test func(t *testing.T, c *cluster), more ...string) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{Trio: virtual.NewTrio(t, slices.Concat(settings, more)...)}
		c.serveReceivers()
		c.CreateTopic("orders", 0)
		c.CreateTopic("invoices", 0)
		test(t, c)
	})
}

// background runs a function until the test ends, or until stop is called.
func (c *cluster) background(run func(ctx context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(c.T.Context())
	var running sync.WaitGroup
	running.Go(func() { run(ctx) })
	stop = func() { cancel(); running.Wait() }
	c.T.Cleanup(stop)
	return stop
}

// every calls a function at once, and then after each pause.
func (c *cluster) every(pause time.Duration, step func(ctx context.Context)) (stop func()) {
	return c.background(func(ctx context.Context) {
		for ctx.Err() == nil {
			step(ctx)
			sleep(ctx, pause)
		}
	})
}

func sleep(ctx context.Context, pause time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(pause):
	}
}

func (c *cluster) serveReceivers() {
	listener, err := c.Network.Attach(0).Listen("tcp", "n0:80")
	c.Must(err)
	server := &http.Server{Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		m := message{receiver: strings.TrimPrefix(r.URL.Path, "/")}
		err := json.NewDecoder(r.Body).Decode(&m)
		c.mu.Lock()
		defer c.mu.Unlock()
		if m.receiver == "heartbeat" {
			c.lastHeartbeat = time.Now()
		} else if err == nil { // a broker can be killed while it sends
			c.messages = append(c.messages, m)
		}
	})}
	c.background(func(ctx context.Context) {
		context.AfterFunc(ctx, func() { server.Close() })
		_ = server.Serve(listener)
	})
}

// messagesAfter lets time pass, and returns the messages that have arrived since its last call.
func (c *cluster) messagesAfter(wait time.Duration) (messages []message) {
	time.Sleep(wait)
	c.mu.Lock()
	defer c.mu.Unlock()
	messages, c.messages = c.messages, nil
	return messages
}

func (c *cluster) expectNoMessage(wait time.Duration) {
	c.T.Helper()
	if got := c.messagesAfter(wait); len(got) > 0 {
		c.T.Fatalf("want no message, got %v", got)
	}
}

// expectMessage waits, and expects one message at the receiver of everything, whose title or text has all the phrases.
func (c *cluster) expectMessage(wait time.Duration, phrases ...string) message {
	c.T.Helper()
	got := slices.DeleteFunc(c.messagesAfter(wait), func(m message) bool { return m.receiver != "all" })
	return c.expectOne(got, phrases...)
}

func (c *cluster) expectOne(got []message, phrases ...string) message {
	c.T.Helper()
	if len(got) != 1 {
		c.T.Fatalf("want one message with %q, got %d: %v\ndoctor finds %q", phrases, len(got), got, rules.Summaries(c.doctor().Findings))
	}
	c.T.Log(got[0])
	for _, phrase := range phrases {
		if !strings.Contains(got[0].String(), phrase) {
			c.T.Errorf("want %q in the message", phrase)
		}
	}
	return got[0]
}

func (c *cluster) doctor() rules.Report {
	c.T.Helper()
	diagnosis, err := report.Check(c.T.Context(), c.Client, rules.Options{Patient: true})
	c.Must(err)
	return diagnosis
}

// declare does what `stele apply --prune` does with a file that has only these entries of applications.
func (c *cluster) declare(entries ...string) {
	c.T.Helper()
	file, err := desired.Parse([]byte("acls: []\napplications:\n  " + strings.Join(entries, "\n  ")))
	c.Must(err)
	current, err := apply.Read(c.T.Context(), c.Client)
	c.Must(err)
	plan := desired.Compare(file, current, desired.Options{Prune: true})
	c.Must(harness.Expect(len(plan.Problems) == 0, "the plan has the problems %v", plan.Problems))
	executor := apply.Executor{
		Client: c.Client, Changes: plan.Changes, Mechanisms: []kadm.ScramMechanism{kadm.ScramSha256},
		Password: func(string) (string, error) { return password, nil },
	}
	c.Must(executor.Execute(c.T.Context(), func([]desired.Change) {}))
}

// clientOf returns a client that logs in as an application.
func (c *cluster) clientOf(user, password string, options ...kgo.Opt) *kgo.Client {
	return c.NewClient(append(options, kgo.SeedBrokers("n1:9094", "n2:9094", "n3:9094"), kgo.DisableIdempotentWrite(),
		kgo.SASL(scram.Auth{User: user, Pass: password}.AsSha256Mechanism()))...)
}

// write appends so many records to a partition, in one batch.
func (c *cluster) write(topic string, partition int32, count int) {
	c.T.Helper()
	var records []*kgo.Record
	for range count {
		records = append(records, &kgo.Record{Topic: topic, Partition: partition, Value: []byte("v")})
	}
	c.Must(c.Client.ProduceSync(c.T.Context(), records...).FirstErr())
}

// writeSteadily writes one record to the first partition of a topic after each pause.
func (c *cluster) writeSteadily(client *kgo.Client, topic string, pause time.Duration) (stop func()) {
	return c.every(pause, func(ctx context.Context) { client.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte("v")}) })
}

// reader describes a Go consumer that commits each record once it has handled it.
type reader struct {
	group       string
	topic       string // "" for orders
	startsAtEnd bool
	// handle may be nil. If it returns false, the consumer exits without a commit.
	handle func(context.Context, *consumer.Record) bool
}

// run consumes until ctx ends.
func (r reader) run(ctx context.Context, c *cluster) {
	options := consumer.Options{
		BootstrapServers: c.Bootstrap(), Dialer: c.Network.Attach(0).Dial, GroupID: r.group, Topics: []string{"orders"},
		Reset: consumer.ResetEarliest, DisableAutoCommit: true, MaxPollRecords: 1, Logger: slog.New(slog.DiscardHandler),
	}
	if r.topic != "" {
		options.Topics = []string{r.topic}
	}
	if r.startsAtEnd {
		options.Reset = consumer.ResetLatest
	}
	opened, err := consumer.New(options)
	if err != nil {
		c.T.Errorf("starting a consumer: %v", err)
		return
	}
	defer opened.Close(context.Background())
	for record, err := range opened.Records(ctx) {
		if err != nil {
			continue
		}
		if r.handle != nil && !r.handle(ctx, record) {
			return
		}
		_ = opened.CommitRecords(ctx, record) // the next commit includes this one
	}
}

func (c *cluster) start(r reader) (stop func()) {
	return c.background(func(ctx context.Context) { r.run(ctx, c) })
}

// schedule runs a consumer again and again.
func (c *cluster) schedule(r reader, runs, rests time.Duration) (stop func()) {
	return c.every(rests, func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, runs)
		defer cancel()
		r.run(ctx, c)
	})
}

// count returns a handler that counts the records.
func count(records *atomic.Int64) func(context.Context, *consumer.Record) bool {
	return func(context.Context, *consumer.Record) bool {
		records.Add(1)
		return true
	}
}
