//go:build interop

package registry

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness"
)

const timeout = 2 * time.Minute

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// await repeats a request until its response has that status, and returns the body. A schema makes it a POST.
func await(t testing.TB, status int, url, schema string) (body string) {
	t.Helper()
	harness.Eventually(t, timeout, 200*time.Millisecond, func() error {
		method, payload := http.MethodGet, ""
		if schema != "" {
			method, payload = http.MethodPost, fmt.Sprintf(`{"schema": %q}`, schema)
		}
		req, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(payload))
		must(t, err)
		req.Header.Set("Content-Type", "application/vnd.schemaregistry.v1+json")
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		text, err := io.ReadAll(resp.Body)
		if body = string(text); err == nil && resp.StatusCode != status {
			err = fmt.Errorf("%s %s: %s: %s", method, url, resp.Status, body)
		}
		return err
	})
	return body
}

// site is a node with the built-in registry, and Karapace as the guide sets it up for that node.
type site struct {
	testing.TB
	home, dir            string // of Karapace's installation, and of the test
	broker, console      string // addresses
	builtInURL, otherURL string
	settings             []string
	blocks               []harness.CodeBlock // of the guide
	local                *strings.Replacer   // of the guide's addresses
	node                 harness.Node
	karapace             *harness.Process
}

func newSite(t testing.TB) *site {
	install := exec.Command("./karapace.sh")
	install.Stderr = os.Stderr
	out, err := install.Output()
	must(t, err)
	port, builtIn := harness.FreePort(t), harness.FreeAddr(t)
	s := &site{
		TB: t, home: strings.TrimSpace(string(out)), dir: t.TempDir(), broker: harness.FreeAddr(t), console: harness.FreeAddr(t),
		builtInURL: "http://" + builtIn, otherURL: fmt.Sprint("http://127.0.0.1:", port),
		blocks: harness.CodeBlocks(t, "../../../../docs/how-to/schema-registry.md", "Use another registry"),
	}
	s.settings = []string{
		fmt.Sprintf("listeners=PLAINTEXT://%s,CONTROLLER://%s", s.broker, harness.FreeAddr(t)), "http.listen=" + s.console,
		"console.schema.registry.url=" + s.otherURL, "schema.registry.listen=" + builtIn,
	}
	s.local = strings.NewReplacer("10.0.0.1:9092", s.broker, "10.0.0.5", "127.0.0.1", "8081", fmt.Sprint(port),
		"FACTOR=3", "FACTOR=1", "python3 -m", "exec python3 -m")
	must(t, os.Symlink(harness.MustBinary(t), filepath.Join(s.dir, "stele")))
	t.Cleanup(func() {
		s.karapace.Kill()
		s.node.Kill()
		if text, _ := os.ReadFile(filepath.Join(s.dir, "karapace.log")); t.Failed() {
			t.Logf("the end of Karapace's log:\n%s", text[max(0, len(text)-4000):])
		}
	})
	return s
}

// shell returns the command that runs a code block of the guide.
func (s *site) shell(block int) *exec.Cmd {
	cmd := exec.Command("sh", "-ec", s.local.Replace(s.blocks[block].Text))
	cmd.Dir = s.dir
	cmd.Env = append(os.Environ(), "PYTHONPATH="+s.home, "STELE_CONFIG_DIR="+s.dir, "STELE_PROFILE=",
		"PATH="+s.dir+":"+filepath.Join(s.home, "env/bin")+":"+os.Getenv("PATH"))
	return cmd
}

func (s *site) startNode() {
	must(s, s.node.Start(filepath.Join(s.dir, "data"), s.settings...))
	_, err := s.node.WaitReady(timeout)
	must(s, err)
}

func (s *site) startKarapace() {
	var err error
	s.karapace, err = harness.StartProcess(s.shell(0), filepath.Join(s.dir, "karapace.log"))
	must(s, err)
}

// The built-in registry begins the topic. Karapace continues it, across a restart of both servers. The web console then decodes a record
// with one of its schemas, and the guide's commands encode and decode another. At last the built-in registry takes the topic back.
func TestKarapaceAndTheBuiltInRegistryTakeOverEachOthersTopic(t *testing.T) {
	s := newSite(t)
	builtIn, registry := s.builtInURL, s.otherURL
	start := func() {
		s.startNode()
		await(t, http.StatusOK, builtIn+"/subjects/early-value/versions", `{"type":"enum","name":"Early","symbols":["A"]}`)
		s.startKarapace()
	}

	const versions = "/subjects/orders-value/versions"
	schema := func(fields string) string { return `{"type":"record","name":"Order","fields":[` + fields + `]}` }
	const item = `{"name":"item","type":"string"}`
	register := func(fields string) uint32 {
		var registered struct{ ID uint32 }
		must(t, json.Unmarshal([]byte(await(t, http.StatusOK, registry+versions, schema(fields))), &registered))
		return registered.ID
	}
	start()
	harness.Contains(t, await(t, http.StatusOK, registry+"/schemas/ids/1", ""), "Early")
	first := register(item)
	harness.Contains(t, await(t, http.StatusUnprocessableEntity, builtIn+"/subjects/late-value/versions", `"int"`), "another schema registry")

	s.karapace.Kill()
	must(t, s.node.Stop(timeout))
	start()
	got := await(t, http.StatusOK, fmt.Sprint(registry, "/schemas/ids/", first), "")
	if !strings.Contains(got, "item") {
		t.Errorf("schema %d after the restart: %s", first, got)
	}
	await(t, http.StatusConflict, registry+versions, schema(`{"name":"item","type":"long"}`))
	if second := register(item + `,{"name":"count","type":"int","default":1}`); second <= first {
		t.Errorf("the second schema got id %d, the first %d", second, first)
	}

	client, err := kgo.NewClient(kgo.SeedBrokers(s.broker), kgo.AllowAutoTopicCreation())
	must(t, err)
	defer client.Close()
	// Confluent's wire format: a zero, the schema ID, and an Avro string with its zigzag length.
	value := append(binary.BigEndian.AppendUint32([]byte{0}, first), "\x0cteapot"...)
	must(t, client.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: value}).FirstErr())
	// The field's name is only in the schema.
	page := await(t, http.StatusOK, "http://"+s.console+"/topics/orders/p/0/0", "")
	if !strings.Contains(page, "teapot") || !strings.Contains(page, "&#34;item&#34;") {
		t.Errorf("the console does not show the decoded record:\n%s", page)
	}

	out, err := s.shell(1).CombinedOutput()
	if want := strings.TrimSpace(s.blocks[2].Text); err != nil || !strings.Contains(string(out), want) {
		t.Errorf("the guide's commands ended with %v, and printed:\n%s\nwant %s", err, out, want)
	}

	s.karapace.Kill()
	harness.Contains(t, await(t, http.StatusOK, builtIn+versions, schema(item)), fmt.Sprintf(`{"id":%d,"version":1,`, first))
	harness.Contains(t, await(t, http.StatusOK, builtIn+"/subjects/payments-value/versions/1", ""), "google.type.Money")
	harness.Contains(t, await(t, http.StatusOK, builtIn+"/subjects/late-value/versions", `"int"`), `{"id":5,`)
}
