package schemaregistry

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sr"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/inprocess"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// send returns the status and the body of the response, separated by a space. headers alternates names and values.
func send(t testing.TB, n *node.Node, login, request, body string, headers ...string) string {
	t.Helper()
	method, path, _ := strings.Cut(request, " ")
	req, err := http.NewRequestWithContext(t.Context(), method, n.RegistryURL()+path, strings.NewReader(body))
	must(t, err)
	if user, password, hasLogin := strings.Cut(login, ":"); hasLogin {
		req.SetBasicAuth(user, password)
	}
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	resp, err := http.DefaultClient.Do(req)
	must(t, err)
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	must(t, err)
	return fmt.Sprint(resp.StatusCode, " ", string(text))
}

func startSecured(t *testing.T) (*node.Node, *kadm.Client) {
	n := inprocess.Run(t, inprocess.Options{Dir: t.TempDir(), Node: node.Options{Registry: New}, Settings: []string{
		"schema.registry.listen=127.0.0.1:0", "connection.failed.authentication.delay.ms=0",
		"listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT", "inter.broker.listener.name=PLAINTEXT",
		"sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256", "sasl.mechanism.inter.broker.protocol=PLAIN", "sasl.mechanism.controller.protocol=PLAIN",
		`sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required username="admin" password="pw" ` +
			`user_admin="pw" user_writer="pw" user_reader="pw" user_rival="pw" user_nobody="pw";`,
		"authorizer.class.name=" + config.StandardAuthorizer, "super.users=User:admin",
	}})
	client, err := kgo.NewClient(kgo.SeedBrokers(n.Addr("PLAINTEXT").String()), kgo.SASL(plain.Auth{User: "admin", Pass: "pw"}.AsMechanism()))
	must(t, err)
	t.Cleanup(client.Close)
	return n, kadm.NewClient(client)
}

func TestASubjectHasTheACLsOfItsTopic(t *testing.T) {
	t.Parallel()
	n, admin := startSecured(t)
	for _, grant := range []struct {
		user, topic string
		op          kadm.ACLOperation
	}{{"writer", "orders", kadm.OpWrite}, {"reader", "orders", kadm.OpRead}, {"rival", "other", kadm.OpAll}} {
		_, err := admin.CreateACLs(t.Context(), kadm.NewACLs().Allow("User:"+grant.user).AllowHosts().Topics(grant.topic).
			ResourcePatternType(kadm.ACLPatternLiteral).Operations(grant.op))
		must(t, err)
	}
	const money = `{"schema":"{\"type\":\"fixed\",\"name\":\"Money\",\"size\":8}"}`
	usingMoneyOf := func(subject string) string {
		return `{"schema":"[\"Money\"]","references":[{"name":"Money","subject":"` + subject + `","version":1}]}`
	}
	for _, step := range [][4]string{
		{"reader", "POST /subjects/orders-value/versions", money, "User:reader needs WRITE on the topic orders"},
		{"rival", "POST /subjects/orders-value/versions", money, "403 "},
		{"rival", "POST /subjects/orders-shop.Money/versions", money, "403 "},
		{"writer", "POST /subjects/orders-value/versions", money, `200 {"id":1,`},
		{"reader", "GET /schemas/ids/1", "", "200 "},
		{"reader", "POST /subjects/orders-value", money, "200 "},
		{"rival", "GET /schemas/ids/1", "", "403 "},
		{"rival", "GET /subjects/orders-value/versions/1", "", "403 "},
		{"rival", "POST /subjects/orders-value", money, "403 "},
		{"rival", "GET /subjects", "", "200 []"},
		{"rival", "GET /schemas", "", "200 []"},
		{"rival", "POST /subjects/other-value/versions", usingMoneyOf("orders-value"), "403 "},
		{"rival", "GET /associations/resources/-/orders", "", "200 []"},

		{"writer", "PUT /config/orders-value", `{"compatibility":"BACKWARD"}`, "200 "},
		{"writer", "PUT /config/orders-value", `{"compatibility":"NONE"}`, "needs ALTER_CONFIGS on the topic orders"},
		{"writer", "DELETE /subjects/orders-value", "", "needs DELETE on the topic orders"},
		{"rival", "PUT /config/other-value", `{"compatibility":"NONE"}`, "200 "},
		{"rival", "PUT /config", `{"compatibility":"NONE"}`, "needs ALTER_CONFIGS on the cluster"},
		{"rival", "PUT /mode/other-value", `{"mode":"IMPORT"}`, "403 "},
		{"admin", "PUT /mode/other-key", `{"mode":"IMPORT"}`, "200 "},
		{"rival", "POST /subjects/other-key/versions", `{"id":9,"schema":"\"int\""}`, "403 "},

		{"reader", "POST /subjects/common%2Fmy-money.avsc/versions", money, "403 "},
		{"writer", "POST /subjects/common%2Fmy-money.avsc/versions", money, "200 "},
		{"rival", "GET /subjects/common%2Fmy-money.avsc/versions/1", "", "200 "},
		{"nobody", "GET /subjects/common%2Fmy-money.avsc/versions/1", "", "403 "},
		{"rival", "DELETE /subjects/common%2Fmy-money.avsc", "", "403 "},

		{"admin", "POST /subjects/other-value/versions", usingMoneyOf("orders-value"), "200 "},
		{"rival", "GET /subjects/orders-value/versions/1", "", "200 "},
	} {
		if got := send(t, n, step[0]+":pw", step[1], step[2]); !strings.Contains(got, step[3]) {
			t.Errorf("%s as %s: got %s, want %s", step[1], step[0], got, step[3])
		}
	}
}

func TestOnlyAValidLoginFromAProgramIsServed(t *testing.T) {
	t.Parallel()
	n, admin := startSecured(t)
	setPassword := func(password string) {
		upsert := kadm.UpsertSCRAM{User: "ann", Mechanism: kadm.ScramSha256, Iterations: 4096, Password: password}
		_, err := admin.AlterUserSCRAMs(t.Context(), nil, []kadm.UpsertSCRAM{upsert})
		must(t, err)
		harness.Eventually(t, time.Minute, 10*time.Millisecond, func() error {
			got := send(t, n, "ann:"+password, "GET /subjects", "")
			return harness.Expect(got == "200 []", "got %s, want the new password to work", got)
		})
	}
	setPassword("old")
	setPassword("new")
	for want, got := range map[string]string{
		"401 without a login":       send(t, n, "", "GET /subjects", ""),
		"401 with the old password": send(t, n, "ann:old", "GET /subjects", ""),
		"401 with a forged token":   send(t, n, "", "GET /subjects", "", "Authorization", "Bearer a.b.c"),
		"401 from afar without TLS": send(t, n, "ann:new", "GET /subjects", "", "X-Forwarded-For", "10.0.0.1"),
		"403 from a web page":       send(t, n, "ann:new", "GET /subjects", "", "Sec-Fetch-Site", "cross-site"),
		"413 for a large body":      send(t, n, "admin:pw", "POST /subjects/a/versions", strings.Repeat(" ", 1<<20+1)),
	} {
		if got[:3] != want[:3] {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestOnlyTheDefaultAddressMayBeInUse(t *testing.T) {
	t.Parallel()
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer taken.Close()
	log := new(harness.LockedBuffer)
	options := inprocess.Options{
		Dir: t.TempDir(), Logger: slog.New(slog.NewTextHandler(log, nil)),
		Node: node.Options{Registry: New, DefaultRegistryAddress: taken.Addr().String()},
	}
	inprocess.Run(t, options)
	harness.Contains(t, log.String(), "applications cannot reach the schema registry")

	options.Dir, options.Settings = t.TempDir(), []string{"schema.registry.listen=" + taken.Addr().String()}
	if _, err := inprocess.Launch(t.Context(), options); err == nil || !strings.Contains(err.Error(), "schema.registry.listen") {
		t.Errorf("got %v, want an error that names the setting", err)
	}
}

func TestFranzGoUsesTheNextNodeWhileTheFirstIsStarting(t *testing.T) {
	t.Parallel()
	settings := []string{"schema.registry.listen=127.0.0.1:0"}
	options := inprocess.Options{Dir: t.TempDir(), Node: node.Options{Registry: New}, Settings: settings}
	ready := inprocess.Run(t, options)

	// This broker never finds its controller.
	port, err := harness.ReservePort()
	must(t, err)
	address := fmt.Sprint("127.0.0.1:", port)
	options.Dir, options.Settings = t.TempDir(), []string{
		"process.roles=broker", "node.id=2", "listeners=PLAINTEXT://127.0.0.1:0", "controller.quorum.voters=1@127.0.0.1:1",
		"cluster.id=cyeFtsQ3TnKVb8HBnp5HCQ", "schema.registry.listen=" + address,
	}
	ctx, cancel := context.WithCancel(t.Context())
	var starting sync.WaitGroup
	defer starting.Wait()
	defer cancel()
	starting.Go(func() {
		if n, err := inprocess.Launch(ctx, options); err == nil {
			<-ctx.Done()
			n.Kill()
		} else if ctx.Err() == nil {
			t.Error(err)
		}
	})
	harness.Eventually(t, time.Minute, 10*time.Millisecond, func() error {
		resp, err := http.Get("http://" + address + "/subjects")
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		return harness.Expect(resp.StatusCode == http.StatusServiceUnavailable, "got %s, want status 503 for other clients", resp.Status)
	})

	client, err := sr.NewClient(sr.URLs("http://"+address, ready.RegistryURL()))
	must(t, err)
	if _, err := client.Subjects(ctx); err != nil {
		t.Errorf("got %v, want the response of the second node", err)
	}
}

func TestTheResponseHasAContentTypeThatTheClientAccepts(t *testing.T) {
	t.Parallel()
	settings := []string{"schema.registry.listen=127.0.0.1:0"}
	n := inprocess.Run(t, inprocess.Options{Dir: t.TempDir(), Node: node.Options{Registry: New}, Settings: settings})
	const plain, own = "application/json", "application/vnd.schemaregistry.v1+json"
	for accepted, want := range map[string]string{"*/*": own, plain: plain, own + ", " + plain: own} {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, n.RegistryURL()+"/subjects", nil)
		must(t, err)
		req.Header.Set("Accept", accepted)
		resp, err := http.DefaultClient.Do(req)
		must(t, err)
		resp.Body.Close()
		if got := resp.Header.Get("Content-Type"); got != want {
			t.Errorf("with Accept: %s, got %s, want %s", accepted, got, want)
		}
	}
}

func TestTheRegistryReportsItsLimit(t *testing.T) {
	t.Parallel()
	settings := []string{"http.listen=127.0.0.1:0", "schema.registry.listen=127.0.0.1:0"}
	n := inprocess.Run(t, inprocess.Options{Dir: t.TempDir(), Node: node.Options{Registry: New}, Settings: settings})
	resp, err := http.Get("http://" + n.HTTPAddr().String() + "/metrics")
	must(t, err)
	defer resp.Body.Close()
	page, err := io.ReadAll(resp.Body)
	must(t, err)
	harness.Contains(t, string(page), `stele_limit_used{limit="schema-registry",when_full="rejects"} 0`)
}
