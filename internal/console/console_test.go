package console_test

import (
	"context"
	"fmt"
	"html"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"regexp"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/goleak"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/internal/node/schemaregistry"
	"github.com/stelelog/stele/internal/node/webconsole"
	"github.com/stelelog/stele/test/harness"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// site is an in-process node and a browser-like client of its console.
type site struct {
	testing.TB
	node   *node.Node
	client *http.Client
	log    *harness.LockedBuffer
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func start(t testing.TB, settings ...string) *site {
	t.Helper()
	return startWith(t, webconsole.New, settings...)
}

func startWith(t testing.TB, newConsole func(node.ConsoleOptions) (node.Console, error), settings ...string) *site {
	t.Helper()
	c, _, err := config.Parse(config.Sources{DataDir: t.TempDir(), Set: append([]string{
		"listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0", "http.listen=127.0.0.1:0",
		"offsets.topic.num.partitions=1", "transaction.state.log.num.partitions=1",
		"connection.failed.authentication.delay.ms=0",
	}, settings...)})
	must(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	log := new(harness.LockedBuffer)
	n, err := node.Start(ctx, c, slog.New(slog.NewTextHandler(log, nil)), node.Options{
		Console: newConsole, Registry: schemaregistry.New, Release: "9.8.7",
	})
	must(t, err)
	t.Cleanup(n.Stop)
	must(t, n.Ready(ctx))
	jar, _ := cookiejar.New(nil)
	return &site{t, n, &http.Client{Jar: jar, Transport: &http.Transport{DisableKeepAlives: true}}, log}
}

func (s *site) kafka(options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(s.node.Addr("PLAINTEXT").String()),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MetadataMinAge(10*time.Millisecond))...)
	must(s, err)
	s.Cleanup(client.Close)
	return client
}

// do sends a GET request, or a POST request if form is not nil. headers alternates names and values.
func (s *site) do(path string, form url.Values, headers ...string) (*http.Response, string) {
	s.Helper()
	method := http.MethodGet
	if form != nil {
		method = http.MethodPost
	}
	req, err := http.NewRequest(method, "http://"+s.node.HTTPAddr().String()+path, strings.NewReader(form.Encode()))
	must(s, err)
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	for i := 0; i < len(headers); i += 2 {
		if req.Header.Set(headers[i], headers[i+1]); headers[i] == "Host" {
			req.Host = headers[i+1]
		}
	}
	resp, err := s.client.Do(req)
	must(s, err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	must(s, err)
	return resp, string(body)
}

// expect checks the status of a request, and that its page contains the texts.
func (s *site) expect(status int, path string, form url.Values, texts ...string) string {
	s.Helper()
	resp, body := s.do(path, form)
	_, content, _ := strings.Cut(body, "<main>")
	if resp.StatusCode != status {
		s.Fatalf("%s: status %d, want %d:\n%.1500s", path, resp.StatusCode, status, content)
	}
	for _, text := range texts {
		if !strings.Contains(html.UnescapeString(body), text) {
			s.Errorf("%s lacks %q:\n%.1500s", path, text, content)
		}
	}
	return body
}

func form(query string) url.Values {
	values, _ := url.ParseQuery(query)
	return values
}

// fill creates topic orders with records "record-N;", which go to three partitions in turn, one per millisecond.
func (s *site) fill(count int) *kgo.Client {
	s.expect(200, "/create-topic", form("name=orders&partitions=3"), "The topic was created")
	client, first := s.kafka(), time.Now().Add(-time.Minute)
	var records []*kgo.Record
	for i := range count {
		records = append(records, &kgo.Record{
			Topic: "orders", Partition: int32(i % 3), Value: fmt.Appendf(nil, "record-%d;", i),
			Timestamp: first.Add(time.Duration(i) * time.Millisecond),
		})
	}
	must(s, client.ProduceSync(s.Context(), records...).FirstErr())
	return client
}

func (s *site) commit(client *kgo.Client, group, topic string, offset int64) {
	offsets := kadm.Offsets{}
	offsets.Add(kadm.Offset{Topic: topic, At: offset})
	must(s, kadm.NewClient(client).CommitAllOffsets(s.Context(), group, offsets))
}

func TestEveryPageRendersAndEscapesNames(t *testing.T) {
	t.Parallel()
	const hostile = `../"><script>alert(1)</script>`
	s := start(t)
	s.commit(s.fill(30), hostile, "orders", 4)
	s.expect(200, "/topics/orders/produce",
		url.Values{"key": {hostile}, "value": {hostile}, "headers": {hostile + "=" + hostile}, "partition": {"0"}},
		"/topics/orders/p/0/10")
	id := "?id=" + url.QueryEscape(hostile)
	for path, text := range map[string]string{
		"/": "Controller quorum", "/topics?q=ORD": "/topics/orders", "/topics?q=x&page=9": "No matching topics",
		"/topics/orders": "Partition 2", "/topics/orders/consumers": hostile, "/topics/orders/config": "retention.ms",
		"/topics/orders/messages": hostile, "/topics/orders/p/0": "lag 7", "/topics/orders/p/0/10": hostile,
		"/topics/orders/p/0/0?format=hex": "72 65 63", "/groups": hostile, "/group" + id: "orders-0",
		"/group/lag" + id + "&window=15m": ",27,", "/clients": "Bytes in", "/brokers/1": "Log directories",
		"/group/reset" + id + "&to=earliest": "reads 4 again",
		"/events":                            "orders", "/transactions": "No transactions", "/reassignments": "No partition is being",
		"/users": "No users", "/acls": "not enforced", "/quotas": "No quotas", "/create-topic": "Replication factor",
	} {
		if body := s.expect(200, path, nil, text); strings.Contains(body, "<script>alert") {
			t.Errorf("%s does not escape %s", path, hostile)
		}
	}
	for _, path := range []string{
		"/nothing", "/topics/none", "/topics/orders/p/3", "/topics/orders/p/0/99", "/group?id=none", "/brokers/9",
		"/brokers/x", "/activity/none", "/activity/bytes?window=15m&broker=-1",
	} {
		s.expect(404, path, nil, "Not found")
	}
}

func TestPagingReturnsEachRecordOnceInOrder(t *testing.T) {
	t.Parallel()
	s := start(t)
	s.fill(400)
	value, next := regexp.MustCompile(`record-(\d+);`), regexp.MustCompile(`id="next" hx-get="([^"]*)"`)
	for query, want := range map[string]struct{ first, step, count int }{
		"start=oldest": {0, 1, 400}, "start=newest": {399, -1, 400}, "start=offset&at=100&partition=1": {301, 3, 33},
		"start=time&at=-1h": {0, 1, 400}, "start=newest&q=RECORD-7%3B": {7, 0, 1}, "start=time&at=2100-01-01": {},
	} {
		count := 0
		for path := []string{"", "/topics/orders/messages?" + query}; path != nil; {
			_, body := s.do(html.UnescapeString(path[1]), nil, "HX-Request", "true")
			for _, m := range value.FindAllStringSubmatch(body, -1) {
				if m[1] != fmt.Sprint(want.first+want.step*count) {
					t.Fatalf("%s: result %d is record %s", query, count, m[1])
				}
				count++
			}
			path = next.FindStringSubmatch(body)
		}
		if count != want.count {
			t.Errorf("%s: %d records, want %d", query, count, want.count)
		}
	}
}

func TestRecordsShowTheOutcomeOfTheirTransaction(t *testing.T) {
	t.Parallel()
	s := start(t)
	s.fill(0)
	producer := s.kafka(kgo.TransactionalID("payments"))
	for i, end := range []kgo.TransactionEndTry{kgo.TryAbort, kgo.TryCommit, kgo.TryAbort} {
		must(t, producer.BeginTransaction())
		must(t, producer.ProduceSync(t.Context(), &kgo.Record{Topic: "orders"}).FirstErr())
		if i < 2 {
			must(t, producer.EndTransaction(t.Context(), end))
		}
	}
	for i, state := range []string{"aborted", "committed", "unstable"} {
		s.expect(200, fmt.Sprint("/topics/orders/p/0/", 2*i), nil, ">"+state+"<")
	}
	s.expect(200, "/transactions", nil, "payments", "Ongoing")
}

func TestDestructiveActionsNeedConfirmation(t *testing.T) {
	t.Parallel()
	s := start(t)
	s.commit(s.fill(9), "billing", "orders", 3)
	s.expect(200, "/topics/orders/config", form("name=retention.ms&value=1d12h"), "Change retention.ms?")
	if strings.Contains(s.expect(200, "/topics/orders/config", nil), `value="36h"`) {
		t.Error("retention changed without confirmation")
	}
	s.expect(200, "/topics/orders/config", form("name=retention.ms&value=1d12h&confirm="), `value="36h"`)
	s.expect(400, "/topics/orders/config", form("name=retention.ms&value=soon&confirm="), "a duration such as")
	s.expect(422, "/topics/orders/config", form("name=retention.ms&value=-7&confirm="), "INVALID_CONFIG")
	s.expect(200, "/topics/orders/grow", form("partitions=4&confirm="), "Partition 3")
	s.expect(200, "/elect", form("topic=orders&confirm="), "No election was needed")
	s.expect(200, "/group/reset?id=billing", form("offsets=orders:0=1"), "The offsets were reset",
		"stele group reset-offsets billing --offsets orders:0=3")
	s.expect(200, "/topics/orders/p/0", nil, "lag 2")
	s.expect(400, "/group/delete?id=billing", form("confirm="), "nothing was changed")
	s.expect(200, "/group/delete?id=billing", form("confirm=billing"), "No groups")
	s.expect(200, "/topics/orders/delete", form(""), "Delete topic?")
	s.expect(400, "/topics/orders/delete", form("confirm=other"), "nothing was changed")
	s.expect(400, "/topics/orders/delete", form("confirm=orders&id=earlier"), "was created again")
	s.expect(200, "/topics/orders/delete", form("confirm=orders"), "The topic was deleted", "No topics")
}

func TestAnonymousConsoleRejectsProxiesAndOtherSites(t *testing.T) {
	t.Parallel()
	s := start(t)
	for _, header := range [][]string{
		{"Host", "attacker.example"}, {"X-Forwarded-For", "192.0.2.1"}, {"X-Forwarded-Proto", "http"}, {"Via", "1.1 x"},
		{"Sec-Fetch-Site", "cross-site"}, {"Sec-Fetch-Site", "same-site"}, {"Origin", "http://attacker.example"},
	} {
		if resp, _ := s.do("/create-topic", form("name=forged"), header...); resp.StatusCode != 403 {
			t.Errorf("%v: status %d", header, resp.StatusCode)
		}
		if resp, _ := s.do("/metrics", nil, header...); resp.StatusCode != 200 {
			t.Errorf("%v: /metrics has status %d", header, resp.StatusCode)
		}
	}
	s.expect(404, "/topics/forged", nil)

	s = start(t, "console.remote.anonymous.enable=true", "console.hosts=console.example")
	for host, want := range map[string]int{"console.example": 200, "192.0.2.7:80": 200, "attacker.example": 403} {
		if resp, _ := s.do("/topics", nil, "Host", host, "X-Forwarded-For", "192.0.2.1"); resp.StatusCode != want {
			t.Errorf("host %s: status %d, want %d", host, resp.StatusCode, want)
		}
	}
}

func TestLoginActsWithTheUsersPermissionsOnly(t *testing.T) {
	t.Parallel()
	s := start(t, "listeners=PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
		"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT",
		"sasl.enabled.mechanisms=SCRAM-SHA-256,PLAIN", "authorizer.class.name="+config.StandardAuthorizer,
		"super.users=User:ANONYMOUS;User:root", "listener.name.sasl_plaintext.plain.sasl.jaas.config="+
			`org.apache.kafka.common.security.plain.PlainLoginModule required user_root="r" user_ann="a";`)
	s.expect(200, "/topics", nil, "Log in to Stele")
	s.expect(200, "/create-topic", form("name=forged"), "Log in to Stele")
	if resp, _ := s.do("/login", nil, "X-Forwarded-For", "192.0.2.1"); resp.StatusCode != 403 {
		t.Errorf("a remote login without TLS has status %d", resp.StatusCode)
	}
	s.expect(200, "/login", form("method=PLAIN&user=root&secret=r&next=//attacker.example"), "Controller quorum", "9.8.7")
	s.fill(3)
	s.expect(404, "/topics/forged", nil)
	s.expect(200, "/acls?principal=ann&type=TOPIC&name=orders", nil, "stele acl add --allow-principal User:ann")
	own, _ := url.Parse("http://" + s.node.HTTPAddr().String())
	cookies := s.client.Jar.Cookies(own)
	s.expect(200, "/logout", form(""), "Log in to Stele")
	s.client.Jar.SetCookies(own, cookies)
	s.expect(200, "/topics", nil, "Log in to Stele")

	s.expect(200, "/login", form("method=PLAIN&user=ann&secret=a&next=/topics"), "No topics")
	for _, path := range []string{
		"/topics/orders", "/topics/orders/messages", "/topics/orders/p/0/0", "/acls", "/users", "/backup", "/notifications",
	} {
		s.expect(403, path, nil, "Permission denied")
	}
	s.expect(403, "/notifications", form("receiver=slack"), "Permission denied")
	s.expect(403, "/topics/orders/delete", form("confirm=orders"))
	if body := s.expect(200, "/", nil); strings.Contains(body, "data-check") {
		t.Errorf("a user without permissions gets findings:\n%s", body)
	}
	if body := s.expect(200, "/clients", nil, "Only the clients of your own user"); strings.Contains(body, "ANONYMOUS") {
		t.Errorf("a user without permissions sees the clients of others:\n%s", body)
	}
	s.expect(403, "/clients?user=root", nil, "Permission denied")
	s.expect(403, "/clients?topic=orders", nil, "Permission denied")
	s.expect(200, "/brokers/1", nil, "Only the clients of your own user", "CLUSTER_AUTHORIZATION_FAILED")
	s.expect(200, "/activity/bytes?window=15m", nil, "needs DESCRIBE on the cluster")

	for range 10 {
		s.expect(401, "/login", form("method=PLAIN&user=root&secret=guess"), "rejected these credentials")
	}
	s.expect(429, "/login", form("method=PLAIN&user=root&secret=r"))
}

func TestAFailedLoginLogsOnlyTheNamesOfUsersThatExist(t *testing.T) {
	t.Parallel()
	s := start(t, "listeners=PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
		"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT",
		"sasl.enabled.mechanisms=SCRAM-SHA-256,PLAIN", "listener.name.sasl_plaintext.plain.sasl.jaas.config="+
			`org.apache.kafka.common.security.plain.PlainLoginModule required user_ann="hush";`)
	s.expect(401, "/login", form("method=PLAIN&user=hush&secret=ann"))
	s.expect(401, "/login", form("method=SCRAM-SHA-256&user=hush&secret=ann"))
	s.expect(401, "/login", form("method=PLAIN&user=ann&secret=guess"))
	harness.Until(t, "the known user in the log", func() bool {
		return strings.Contains(s.log.String(), "wrong password for user ann")
	})
	if log := s.log.String(); strings.Contains(log, "hush") || strings.Count(log, "console login failed") != 3 {
		t.Errorf("want three failed logins, without the password that was entered as a name:\n%s", log)
	}
}

func TestAFailedLoginIsRecordedWithTheAddressOfTheBrowser(t *testing.T) {
	t.Parallel()
	const browser = "127.0.0.7"
	probe, err := net.Listen("tcp", browser+":0")
	if err != nil {
		t.Skipf("this system has only one loopback address: %v", err)
	}
	probe.Close()
	s := start(t, "listeners=PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
		"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT",
		"console.remote.plaintext.enable=true", "sasl.enabled.mechanisms=PLAIN",
		"listener.name.sasl_plaintext.plain.sasl.jaas.config="+
			`org.apache.kafka.common.security.plain.PlainLoginModule required user_ann="hush";`)
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(browser)}}
	s.client.Transport = &http.Transport{DisableKeepAlives: true, DialContext: dialer.DialContext}
	s.expect(401, "/login", form("method=PLAIN&user=ann&secret=guess"))
	harness.Until(t, "an event with the browser's address", func() bool {
		return strings.Contains(s.log.String(), "browser at "+browser)
	})
}

func TestRecordsWithVeryManyHeadersCountInTheUsersShareOfMemory(t *testing.T) {
	t.Parallel()
	var held, mostHeld atomic.Int64
	s := startWith(t, func(o node.ConsoleOptions) (node.Console, error) {
		describe := o.Cluster
		o.Cluster = func() (node.ConsoleCluster, error) {
			cluster, err := describe()
			reserve := cluster.ReserveDecoding
			cluster.ReserveDecoding = func(ctx context.Context, owner fair.Owner, bytes int64) (func(), error) {
				release, err := reserve(ctx, owner, bytes)
				mostHeld.Store(max(mostHeld.Load(), held.Add(1)))
				return func() { held.Add(-1); release() }, err
			}
			return cluster, err
		}
		return webconsole.New(o)
	})
	s.fill(3)
	s.expect(200, "/topics/orders/messages", nil, "record-2;")
	if mostHeld.Load() != 0 {
		t.Error("ordinary records have reserved memory, want no reservation")
	}
	for partition := range int32(3) {
		expensive := &kgo.Record{Topic: "orders", Partition: partition, Value: []byte("heavy"), Headers: make([]kgo.RecordHeader, 400_000)}
		must(t, s.kafka().ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Partition: partition}, expensive).FirstErr())
	}
	s.expect(200, "/topics/orders/messages", nil, "heavy")
	s.expect(200, "/topics/orders/p/0/2", nil, "heavy")
	if mostHeld.Load() != 1 || held.Load() != 0 {
		t.Errorf("up to %d batches were decoded at once, and %d still hold memory; want 1 and 0", mostHeld.Load(), held.Load())
	}
}

// BenchmarkPages loads each page from a node with 10,000 partitions and 15,000 groups. The target is one second.
func BenchmarkPages(b *testing.B) {
	s := start(b)
	client := s.fill(10_000)
	for i := range 100 {
		_, err := kadm.NewClient(client).CreateTopic(b.Context(), 100, 1, nil, fmt.Sprint("topic-", i))
		must(b, err)
	}
	for i := range 15_000 {
		s.commit(client, fmt.Sprint("group-", i), []string{"orders", fmt.Sprint("topic-", i%99)}[min(1, i%100)], 0)
	}
	for _, path := range []string{
		"/", "/activity/bytes?window=15m", "/topics", "/topics/topic-1", "/topics/orders/consumers", "/topics/orders/messages",
		"/topics/orders/p/0", "/groups", "/group?id=group-0", "/events", "/transactions", "/reassignments",
		"/clients", "/brokers/1",
	} {
		b.Run(path, func(b *testing.B) {
			for b.Loop() {
				if resp, body := s.do(path, nil); resp.StatusCode != 200 || strings.Contains(body, "is incomplete") {
					b.Fatalf("status %d:\n%s", resp.StatusCode, body)
				}
			}
		})
	}
}

// BenchmarkUnusedConsole reports the live heap that a node's console adds before its first request.
func BenchmarkUnusedConsole(b *testing.B) {
	growth := func(enabled string) float64 {
		var before, after runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&before)
		start(b, "console.enable="+enabled)
		runtime.GC()
		runtime.ReadMemStats(&after)
		return float64(after.HeapAlloc) - float64(before.HeapAlloc)
	}
	growth("false") // initializes what all nodes share
	for b.Loop() {
		b.ReportMetric((growth("true")-growth("false"))/1e6, "MB")
	}
}
