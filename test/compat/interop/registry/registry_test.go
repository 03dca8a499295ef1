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

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// await repeats a request until its response has that status, and returns the body. A schema makes it a POST.
func await(t *testing.T, status int, url, schema string) (body string) {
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

// The built-in registry begins the topic. Karapace continues it, across a restart of both servers. The web console then decodes a record
// with one of its schemas, and the guide's commands encode and decode another. At last the built-in registry takes the topic back.
func TestKarapaceAndTheBuiltInRegistryTakeOverEachOthersTopic(t *testing.T) {
	install := exec.Command("./karapace.sh")
	install.Stderr = os.Stderr
	out, err := install.Output()
	must(t, err)
	home, dir := strings.TrimSpace(string(out)), t.TempDir()
	broker, console, port := harness.FreeAddr(t), harness.FreeAddr(t), harness.FreePort(t)
	registry := fmt.Sprint("http://127.0.0.1:", port)
	builtIn := "http://" + harness.FreeAddr(t)

	blocks := harness.CodeBlocks(t, "../../../../docs/how-to/schema-registry.md", "Use another registry")
	local := strings.NewReplacer("10.0.0.1:9092", broker, "10.0.0.5", "127.0.0.1", "8081", fmt.Sprint(port),
		"FACTOR=3", "FACTOR=1", "python3 -m", "exec python3 -m")
	must(t, os.Symlink(harness.MustBinary(t), filepath.Join(dir, "stele")))
	// shell runs a code block of the guide.
	shell := func(block int) *exec.Cmd {
		cmd := exec.Command("sh", "-ec", local.Replace(blocks[block].Text))
		cmd.Dir = dir
		cmd.Env = append(os.Environ(), "PYTHONPATH="+home, "STELE_CONFIG_DIR="+dir, "STELE_PROFILE=",
			"PATH="+dir+":"+filepath.Join(home, "env/bin")+":"+os.Getenv("PATH"))
		return cmd
	}
	log := filepath.Join(dir, "karapace.log")

	var node harness.Node
	var karapace *harness.Process
	listeners := fmt.Sprintf("listeners=PLAINTEXT://%s,CONTROLLER://%s", broker, harness.FreeAddr(t))
	start := func() {
		must(t, node.Start(filepath.Join(dir, "data"), listeners, "http.listen="+console,
			"console.schema.registry.url="+registry, "schema.registry.listen="+strings.TrimPrefix(builtIn, "http://")))
		_, err := node.WaitReady(timeout)
		must(t, err)
		await(t, http.StatusOK, builtIn+"/subjects/early-value/versions", `{"type":"enum","name":"Early","symbols":["A"]}`)
		karapace, err = harness.StartProcess(shell(0), log)
		must(t, err)
	}
	t.Cleanup(func() {
		karapace.Kill()
		node.Kill()
		if text, _ := os.ReadFile(log); t.Failed() {
			t.Logf("the end of Karapace's log:\n%s", text[max(0, len(text)-4000):])
		}
	})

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

	karapace.Kill()
	must(t, node.Stop(timeout))
	start()
	got := await(t, http.StatusOK, fmt.Sprint(registry, "/schemas/ids/", first), "")
	if !strings.Contains(got, "item") {
		t.Errorf("schema %d after the restart: %s", first, got)
	}
	await(t, http.StatusConflict, registry+versions, schema(`{"name":"item","type":"long"}`))
	if second := register(item + `,{"name":"count","type":"int","default":1}`); second <= first {
		t.Errorf("the second schema got id %d, the first %d", second, first)
	}

	client, err := kgo.NewClient(kgo.SeedBrokers(broker), kgo.AllowAutoTopicCreation())
	must(t, err)
	defer client.Close()
	// Confluent's wire format: a zero, the schema ID, and an Avro string with its zigzag length.
	value := append(binary.BigEndian.AppendUint32([]byte{0}, first), "\x0cteapot"...)
	must(t, client.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: value}).FirstErr())
	// The field's name is only in the schema.
	page := await(t, http.StatusOK, "http://"+console+"/topics/orders/p/0/0", "")
	if !strings.Contains(page, "teapot") || !strings.Contains(page, "&#34;item&#34;") {
		t.Errorf("the console does not show the decoded record:\n%s", page)
	}

	out, err = shell(1).CombinedOutput()
	if want := strings.TrimSpace(blocks[2].Text); err != nil || !strings.Contains(string(out), want) {
		t.Errorf("the guide's commands ended with %v, and printed:\n%s\nwant %s", err, out, want)
	}

	karapace.Kill()
	harness.Contains(t, await(t, http.StatusOK, builtIn+versions, schema(item)), fmt.Sprintf(`{"id":%d,"version":1,`, first))
	harness.Contains(t, await(t, http.StatusOK, builtIn+"/subjects/payments-value/versions/1", ""), "google.type.Money")
	harness.Contains(t, await(t, http.StatusOK, builtIn+"/subjects/late-value/versions", `"int"`), `{"id":5,`)
}
