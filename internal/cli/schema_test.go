package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/test/harness"
)

func startRegistry(t *testing.T) *node.Node {
	n, err := startFor(t.Context(), t.TempDir(), "schema.registry.listen=127.0.0.1:0")
	must(t, err)
	t.Cleanup(n.Kill)
	return n
}

func writeFiles(t *testing.T, dir string, texts map[string]string) {
	for name, text := range texts {
		must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
}

func orderSchema(moreFields string) string {
	return `{"type":"record","name":"Order","fields":[{"name":"item","type":"string"}` + moreFields + `]}`
}

// inDir returns a function that runs a command line against a node, in which DIR stands for dir.
func inDir(t *testing.T, n *node.Node, dir string) func(status int, stdin, line string, words ...string) {
	return func(status int, stdin, line string, words ...string) {
		t.Helper()
		r := runAt(n.Addr("PLAINTEXT").String(), stdin, strings.Fields(strings.ReplaceAll(line, "DIR", dir))...)
		if r.status != status {
			t.Fatalf("stele %s: got %+v, want the status %d", line, r, status)
		}
		harness.Contains(t, r.out+r.err, words...)
	}
}

func TestRecordToolsUseTheBuiltInRegistryWithoutAFlag(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	stele := inDir(t, startRegistry(t), dir)
	writeFiles(t, dir, map[string]string{"order.avsc": orderSchema(""), "new.avsc": orderSchema(`,{"name":"count","type":"int"}`)})
	stele(0, "", "schema register orders-value DIR/order.avsc")
	stele(1, "", "schema check orders-value DIR/new.avsc", "Order.count", `give the field a "default"`)
	stele(1, "", "schema register orders-value DIR/new.avsc", "Order.count")
	stele(0, `{"item":"teapot"}`, "produce orders --value-schema latest")
	stele(0, "", "consume orders --stop-at-end", `{"item":"teapot"}`)
	stele(0, "", `find orders --where .item=="teapot"`, "teapot")

	stele(1, "", "schema show orders", "not found", "stele schema list")
	stele(0, "", "topic create checked --config schema.id.validation=value")
	stele(1, "text", "produce checked", "INVALID_RECORD", "--value-schema latest")

	// The header has the byte 0 and the ID 1, and the value is the Avro string "cup".
	stele(0, `{"valueBase64":"BmN1cA==","headers":[{"key":"__value_schema_id","valueBase64":"AAAAAAE="}]}`, "produce orders --format json")
	stele(0, "", `find orders --where .item=="cup"`, `{"item":"cup"}`)
	stele(0, "", "consume orders --stop-at-end --format json", `"value":{"item":"cup"}`)
}

func TestCommandsSayHowToTurnTheRegistryOn(t *testing.T) {
	t.Parallel()
	fails(t, 1, []string{"schema", "list"}, "set schema.registry.listen")
	fails(t, 2, []string{"produce", "x", "--value-schema", "latest"}, "needs a registry", "set schema.registry.listen")
}

func TestApplyRegistersSchemasAndWritesTheRegistryIntoClientFiles(t *testing.T) {
	t.Parallel()
	dir, n := t.TempDir(), startRegistry(t)
	stele := inDir(t, n, dir)
	bill := func(fields string) string {
		return "syntax = 'proto3'; import 'money.proto';\n/*\nimport \"unused.proto\";\n*/ message Bill { " + fields + " }"
	}
	writeFiles(t, dir, map[string]string{
		"money.proto": `syntax = "proto3"; message Money { int64 cents = 1; }`, "bill.proto": bill("Money total = 1;"),
		"cluster.yaml": `
topics: {bills: {partitions: 1}}
applications: {shop: {writes: [bills]}}
schemas:
  money.proto: {file: money.proto}
  bills-value: {file: bill.proto, compatibility: full}
`,
	})
	stele(0, "", "apply DIR/cluster.yaml", "+ schema money.proto", "+ schema bills-value: bill.proto", "~ compatibility of bills-value: FULL",
		"schema-registry.properties")
	stele(0, "", "apply DIR/cluster.yaml --check --prune", "matches")
	for name, want := range map[string]string{"java.properties": "schema.registry.url=http", "schema-registry.properties": "url=" + n.RegistryURL()} {
		text, err := os.ReadFile(filepath.Join(dir, "clients", "shop", name))
		must(t, err)
		harness.Contains(t, string(text), want)
	}
	stele(0, `{"total":{"cents":5}}`, "produce bills --value-schema latest --command-config DIR/clients/shop/java.properties")

	writeFiles(t, dir, map[string]string{"bill.proto": bill("string total = 1;")})
	stele(1, "", "apply DIR/cluster.yaml", "cluster.yaml:6: subject bills-value: Bill.total", "nothing was changed")
	writeFiles(t, dir, map[string]string{"bill.proto": bill("Money total = 1; Money tax = 2;")})
	stele(1, "", "apply DIR/cluster.yaml --check", "+ schema bills-value")
	if r := runAt(n.Addr("PLAINTEXT").String(), "", "apply", "--export"); r.status != 0 || strings.Contains(r.out, "_schemas") {
		t.Errorf("got %+v, want a file without the registry's topic", r)
	}
}
