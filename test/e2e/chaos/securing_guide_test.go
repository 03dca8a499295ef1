//go:build chaos

package chaos

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/security/authn"
	"github.com/stelelog/stele/test/harness"
)

// TestSecuringGuide runs the code blocks of docs/how-to/secure.md in order: an sh block in a shell, and a properties
// block as a rolling restart. An application produces and consumes throughout, and moves to the secured listener when
// the guide says so. It must see no error, and consume every acknowledged record.
func TestSecuringGuide(t *testing.T) {
	t.Parallel()
	for _, quorum := range []string{"static", "dynamic"} {
		t.Run(quorum, func(t *testing.T) {
			t.Parallel()
			followSecuringGuide(t, quorum == "dynamic")
		})
	}
}

func followSecuringGuide(t *testing.T, dynamic bool) {
	c := newHosts(t, 0, "default.replication.factor=3", "min.insync.replicas=2")
	dir := c.front.dir
	local := strings.NewReplacer("10.0.0.1", c.network.ip(1), "10.0.0.2", c.network.ip(2), "10.0.0.3", c.network.ip(3),
		"/etc/stele", dir)
	configure := func(i int, block string) {
		for line := range strings.Lines(strings.ReplaceAll(block, "\\\n  ", "")) {
			if voters, ok := strings.CutPrefix(line, "controller.quorum.voters="); !ok {
				line = strings.ReplaceAll(line, "10.0.0.1", fmt.Sprint("10.0.0.", i+1))
			} else if dynamic {
				line = "controller.quorum.bootstrap.servers=" + regexp.MustCompile(`\d@`).ReplaceAllString(voters, "")
			}
			c.nodes[i].settings = append(c.nodes[i].settings, local.Replace(strings.TrimSpace(line)))
		}
	}
	c.set(c.nodes, "controller.quorum.voters=", fmt.Sprint("controller.quorum.auto.join.enable=", dynamic))
	for i := range c.nodes {
		configure(i, "listeners=PLAINTEXT://10.0.0.1:9092,CONTROLLER://10.0.0.1:9093\n"+
			"controller.quorum.voters=1@10.0.0.1:9093,2@10.0.0.2:9093,3@10.0.0.3:9093")
	}
	if dynamic {
		c.nodes[0].format("--standalone")
	}
	c.start()
	createTopics(t, c.front, 3, 3, "orders", "private")
	app := &shop{t: t, acknowledged: map[string]bool{}, consumed: map[string]bool{}}
	stop := app.start(c.front, "plaintext")
	app.flows()

	restarts := 0
	for _, block := range harness.CodeBlocks(t, "../../../docs/how-to/secure.md", "") {
		if block.Language == "properties" {
			for i, n := range c.nodes {
				n.stop()
				configure(i, block.Text)
				n.start()
				c.awaitReady(n)
				c.settled("after a restart with\n"+block.Text, "orders", "__consumer_offsets")
				app.flows()
				restarts++
			}
			continue
		}
		shell := exec.CommandContext(t.Context(), "sh", "-ec", local.Replace(block.Text))
		shell.Dir, shell.Env = dir, append(os.Environ(), "PATH="+filepath.Dir(stele)+":"+os.Getenv("PATH"))
		if out, err := shell.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s\n%s", block.Text, err, out, c.logs())
		}
		if strings.Contains(block.Text, "stele acl add") {
			for i, n := range c.nodes {
				n.host, n.port = c.network.ip(i+1), 9094
				c.front.seeds[i] = n.addr()
			}
			c.front.access = accessOf(t, filepath.Join(dir, "shop.properties"))
			stopPlaintext := stop
			stop = app.start(c.front, "secured")
			stopPlaintext()
			app.flows()
			_, err := c.front.client().ProduceSync(t.Context(), &kgo.Record{Topic: "private"}).First()
			if !errors.Is(err, kerr.TopicAuthorizationFailed) {
				t.Errorf("a topic without an ACL: %v", err)
			}
			c.front.access = accessOf(t, filepath.Join(dir, "admin.properties"))
		}
	}
	app.flows()
	stop()
	for i := range c.nodes {
		for _, port := range []string{"9092", "9093"} {
			if _, err := net.Dial("tcp", c.network.ip(i+1)+":"+port); !errors.Is(err, syscall.ECONNREFUSED) {
				t.Errorf("port %s of node %d is not closed: %v", port, i+1, err)
			}
		}
	}
	c.finish()
	if !dynamic { // a dynamic quorum needs a format command anyway
		for _, n := range c.nodes {
			n.Kill()
			n.data += "-empty"
		}
		for _, n := range c.nodes {
			n.start()
		}
		c.awaitReady(c.nodes...)
		if err := c.front.client().Ping(t.Context()); err != nil {
			t.Errorf("with the final settings on empty disks, want admin to log in, got %v", err)
		}
	}
	t.Logf("%d restarts, %d records", restarts, len(app.acknowledged))
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// accessOf returns the options of a client with the properties in a file, which has one per line.
func accessOf(t *testing.T, file string) []kgo.Opt {
	text, err := os.ReadFile(file)
	must(t, err)
	properties := map[string]string{}
	for line := range strings.Lines(string(text)) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		properties[name] = value
	}
	client, err := authn.NewClient(properties, authn.Env{})
	must(t, err)
	return []kgo.Opt{kgo.Dialer(client.Dialer(dialRetriable)), kgo.SASL(client.SASL)}
}

// dialRetriable reports a refused connection as a closed one. franz-go does not retry the former when it looks for a
// coordinator, as other clients do.
func dialRetriable(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := (&net.Dialer{Timeout: 10 * time.Second}).DialContext(ctx, network, addr)
	if errors.Is(err, syscall.ECONNREFUSED) {
		err = &net.OpError{Op: "dial", Net: network, Err: net.ErrClosed}
	}
	return conn, err
}

// shop is the guide's application. Each instance writes to the topic orders and reads it in the group billing.
type shop struct {
	t                      *testing.T
	mu                     sync.Mutex
	acknowledged, consumed map[string]bool // by value
}

// start starts an instance. stop ends it after its records have been consumed.
func (s *shop) start(front *node, name string) (stop func()) {
	options := []kgo.Opt{kgo.DefaultProduceTopic("orders"), kgo.RecordPartitioner(kgo.RoundRobinPartitioner()),
		kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders"), kgo.HeartbeatInterval(300 * time.Millisecond),
		kgo.AutoCommitInterval(300 * time.Millisecond), kgo.FetchMaxWait(200 * time.Millisecond)}
	if front.access == nil {
		options = append(options, kgo.Dialer(dialRetriable))
	}
	client := front.client(options...)
	producing, stopProducer := context.WithCancel(s.t.Context())
	consuming, stopConsumer := context.WithCancel(s.t.Context())
	var producer, consumer sync.WaitGroup
	s.t.Cleanup(func() { producer.Wait(); consumer.Wait() })
	producer.Go(func() {
		for i, tick := 0, time.Tick(20*time.Millisecond); producing.Err() == nil; i++ {
			client.Produce(s.t.Context(), kgo.StringRecord(fmt.Sprint(name, i)), func(r *kgo.Record, err error) {
				s.note(s.acknowledged, r, err)
			})
			<-tick
		}
		_ = client.Flush(s.t.Context()) // fails only when the test has ended
	})
	consumer.Go(func() {
		for fetches := client.PollFetches(consuming); ; fetches = client.PollFetches(consuming) {
			fetches.EachRecord(func(r *kgo.Record) { s.note(s.consumed, r, nil) })
			if consuming.Err() != nil {
				return
			}
			fetches.EachError(func(_ string, _ int32, err error) { s.note(nil, nil, err) })
		}
	})
	return func() {
		stopProducer()
		producer.Wait()
		s.awaitConsumed(0)
		stopConsumer()
		consumer.Wait()
		client.Close()
	}
}

func (s *shop) note(set map[string]bool, r *kgo.Record, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err == nil {
		set[string(r.Value)] = true
	} else if s.t.Context().Err() == nil {
		s.t.Errorf("the application saw an error: %v", err)
	}
}

// flows waits until further records have been acknowledged and consumed.
func (s *shop) flows() { s.awaitConsumed(6) }

// awaitConsumed waits for more acknowledgements, and then until all records acknowledged so far have been consumed.
func (s *shop) awaitConsumed(more int) {
	s.t.Helper()
	var wanted []string
	target := -1
	harness.Eventually(s.t, time.Minute, 20*time.Millisecond, func() error {
		s.mu.Lock()
		defer s.mu.Unlock()
		if target < 0 {
			target = len(s.acknowledged) + more
		}
		if len(s.acknowledged) < target {
			return errors.New("no further record was acknowledged")
		}
		if wanted == nil {
			wanted = slices.Collect(maps.Keys(s.acknowledged))
		}
		if at := slices.IndexFunc(wanted, func(value string) bool { return !s.consumed[value] }); at >= 0 {
			return fmt.Errorf("record %s was acknowledged but not consumed", wanted[at])
		}
		return nil
	})
}

func TestANodeWarnsOfAListenerToWhichNobodyCanLogIn(t *testing.T) {
	t.Parallel()
	for users, want := range map[string]int{"": 1, "SCRAM-SHA-256=[name=ann,password=a]": 0} {
		c := newHosts(t, 0)
		n := c.nodes[0]
		n.settings = []string{
			"listeners=PLAINTEXT://:9092,CONTROLLER://:9093,SASL_PLAINTEXT://:9094", "sasl.enabled.mechanisms=SCRAM-SHA-256",
			"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT",
			"initial.scram.credentials=" + users,
		}
		n.start()
		c.awaitLog(0, "msg=ready")
		if got := len(n.Lines("nobody can log in")); got != want {
			t.Errorf("got %d warnings with the users %q, want %d:\n%s", got, users, want, n.log())
		}
	}
}
