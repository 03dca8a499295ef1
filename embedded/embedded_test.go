package embedded

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func records(values ...string) (all []Record) {
	for _, v := range values {
		all = append(all, Record{Value: []byte(v)})
	}
	return all
}

func newClient(t testing.TB, c *Cluster, options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(c.Addrs()...),
		kgo.MetadataMinAge(10*time.Millisecond))...)
	must(t, err)
	t.Cleanup(client.Close)
	return client
}

// expect reads topic t from its start and compares the values.
func expect(t testing.TB, c *Cluster, want string, options ...kgo.Opt) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	client, got := newClient(t, c, append(options, kgo.ConsumeTopics("t"))...), ""
	for len(got) < len(want) && ctx.Err() == nil {
		client.PollFetches(ctx).EachRecord(func(r *kgo.Record) { got += string(r.Value) })
	}
	if got != want {
		t.Fatalf("read %q, want %q", got, want)
	}
}

func TestTwentyClustersRunSideBySide(t *testing.T) {
	t.Parallel()
	clusters := make([]*Cluster, 20)
	members := make([]*member, len(clusters))
	for i := range members {
		members[i] = &member{id: int32(i)}
	}
	err := each(members, func(m *member) (err error) {
		clusters[m.id], err = Start(t.Context(), Options{Topics: []Topic{{Name: "t", Records: records(fmt.Sprint(m.id))}}})
		return err
	})
	for _, c := range slices.DeleteFunc(slices.Clone(clusters), func(c *Cluster) bool { return c == nil }) {
		t.Cleanup(func() {
			must(t, c.Close())
			if _, err := os.Stat(c.temp); !os.IsNotExist(err) {
				t.Errorf("the temporary directory remains: %v", err)
			}
		})
	}
	must(t, err)
	for i, c := range clusters {
		expect(t, c, fmt.Sprint(i), kgo.ConsumerGroup("g"))
	}
}

func TestRecordsSurviveStopsKillsAndLeaderChanges(t *testing.T) {
	t.Parallel()
	ctx, c := t.Context(), ForTest(t, Options{Brokers: 3, Topics: []Topic{{Name: "t", Records: records("a")}}})
	addrs := c.Addrs()
	for i, stop := range []func(context.Context, int32) error{c.Stop, c.Kill} {
		old, err := c.Leader("t", 0)
		must(t, err)
		must(t, stop(ctx, old))
		if leader, err := c.Leader("t", 0); err != nil || leader == old {
			t.Fatalf("broker %d is stopped, and the leader is %d: %v", old, leader, err)
		}
		if conn, err := net.DialTimeout("tcp", addrs[old-1], time.Second); err == nil {
			conn.Close()
			t.Fatal("a stopped broker accepts connections")
		}
		must(t, c.Produce(ctx, "t", records(fmt.Sprint(i))...))
		must(t, c.Restart(ctx, old))
		must(t, c.MoveLeader(ctx, "t", 0, old))
		if leader, err := c.Leader("t", 0); err != nil || leader != old {
			t.Fatalf("the leader is %d, want %d: %v", leader, old, err)
		}
	}
	for id := range int32(3) {
		must(t, c.Stop(ctx, id+1))
	}
	if err := c.Produce(ctx, "t", Record{}); !errors.Is(err, errNoBroker) {
		t.Errorf("without brokers: %v", err)
	}
	for id := range int32(3) {
		must(t, c.Restart(ctx, id+1))
	}
	expect(t, c, "a01")
}

func TestAClientDetectsATruncationOfAllReplicas(t *testing.T) {
	t.Parallel()
	ctx, c := t.Context(), ForTest(t, Options{Brokers: 3, Topics: []Topic{{Name: "t", Records: records("a", "b", "c")}}})
	client := newClient(t, c, kgo.ConsumeTopics("t"))
	for read := 0; read < 3; {
		read += client.PollFetches(ctx).NumRecords()
	}
	if end, err := c.Truncate(ctx, "t", 0, 1); end != 1 || err != nil {
		t.Fatalf("the log ends at %d: %v", end, err)
	}
	must(t, c.Produce(ctx, "t", records("x", "y", "z")...))
	if loss, ok := errors.AsType[*kgo.ErrDataLoss](client.PollFetches(ctx).Err()); !ok || loss.ResetTo != 1 {
		t.Fatalf("the client reports %v", loss)
	}
	for id := range int32(3) {
		must(t, c.MoveLeader(ctx, "t", 0, id+1))
		expect(t, c, "axyz")
	}
}

func TestADirectoryKeepsTheDataAndIsSeededOnce(t *testing.T) {
	t.Parallel()
	o := Options{Brokers: 2, Dir: t.TempDir(), Topics: []Topic{{Name: "t", Records: records("a")}}}
	first := ForTest(t, o)
	if _, err := Start(t.Context(), o); err == nil {
		t.Fatal("two clusters share a directory")
	}
	must(t, first.Close())
	if err := first.Stop(t.Context(), 1); !errors.Is(err, ErrClosed) {
		t.Errorf("after Close: %v", err)
	}
	if _, err := Start(t.Context(), Options{Dir: o.Dir}); err == nil || !strings.Contains(err.Error(), "as before") {
		t.Errorf("with fewer brokers: %v", err)
	}
	second := ForTest(t, o)
	must(t, second.Produce(t.Context(), "t", records("b")...))
	expect(t, second, "ab")
}

func TestSettingsAndTopicConfigsTakeEffect(t *testing.T) {
	t.Parallel()
	c := ForTest(t, Options{
		Settings: map[string]string{"num.partitions": "4"},
		Topics:   []Topic{{Name: "t", Configs: map[string]string{"max.message.bytes": "100"}}},
	})
	topics, err := kadm.NewClient(newClient(t, c)).ListTopics(t.Context(), "t")
	if err != nil || len(topics["t"].Partitions) != 4 {
		t.Errorf("%v, %v", topics, err)
	}
	if err := c.Produce(t.Context(), "t", Record{Partition: 3, Value: make([]byte, 200)}); err == nil {
		t.Error("a record above max.message.bytes was accepted")
	}
}

func TestInvalidArgumentsAreRejected(t *testing.T) {
	t.Parallel()
	ctx, c := t.Context(), ForTest(t, Options{Brokers: 2, Topics: []Topic{{Name: "t", ReplicationFactor: 1}}})
	start := func(o Options) error { _, err := Start(ctx, o); return err }
	set := func(name, value string) error { return start(Options{Settings: map[string]string{name: value}}) }
	leader, _ := c.Leader("t", 0)
	_, truncated := c.Truncate(ctx, "t", 0, 1)
	canceled, cancel := context.WithCancel(ctx)
	cancel()
	_, interrupted := Start(canceled, Options{})
	for want, err := range map[string]error{
		"expected 1 to 32":                         start(Options{Brokers: -1}),
		"the package chooses it":                   set("listeners", "PLAINTEXT://:9092"),
		"num.partitons":                            set("num.partitons", "2"),
		"num.partitions":                           set("num.partitions", "0"),
		"INVALID_REPLICATION_FACTOR":               start(Options{Topics: []Topic{{Name: "t", ReplicationFactor: 2}}}),
		"TOPIC_ALREADY_EXISTS":                     c.CreateTopic(ctx, Topic{Name: "t"}),
		"partition t-1 does not exist":             c.Produce(ctx, "t", Record{Partition: 1}),
		"the IDs are 1 to 2":                       c.Stop(ctx, 0),
		"must be one of the replicas":              c.MoveLeader(ctx, "t", 0, 3-leader),
		"the log starts at offset 0 and ends at 0": truncated,
		"context canceled":                         interrupted,
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

// A program that serves http.DefaultServeMux must not begin to publish its profiles by importing this package.
func TestImportingRegistersNoProfiler(t *testing.T) {
	if _, pattern := http.DefaultServeMux.Handler(httptest.NewRequest("GET", "/debug/pprof/", nil)); pattern != "" {
		t.Errorf("%s is registered", pattern)
	}
}

// BenchmarkFirstRecord reports the time from Start to the first acknowledged write, and to the first record that a
// member of a new group receives.
func BenchmarkFirstRecord(b *testing.B) {
	var written, read time.Duration
	for b.Loop() {
		began := time.Now()
		c, err := Start(b.Context(), Options{Topics: []Topic{{Name: "t"}}})
		must(b, err)
		client, err := kgo.NewClient(kgo.SeedBrokers(c.Addrs()...), kgo.ProducerLinger(0))
		must(b, err)
		must(b, client.ProduceSync(b.Context(), &kgo.Record{Topic: "t"}).FirstErr())
		written += time.Since(began)
		member, err := kgo.NewClient(kgo.SeedBrokers(c.Addrs()...), kgo.ConsumerGroup("g"), kgo.ConsumeTopics("t"))
		must(b, err)
		must(b, member.PollFetches(b.Context()).Err())
		read += time.Since(began)
		client.Close()
		member.Close()
		must(b, c.Close())
	}
	b.ReportMetric(written.Seconds()*1000/float64(b.N), "ms/write")
	b.ReportMetric(read.Seconds()*1000/float64(b.N), "ms/read")
}
