//go:build interop

package interop

import (
	"encoding/base64"
	"encoding/json"
	"io"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/bufbuild/protocompile/parser"
	"github.com/bufbuild/protocompile/reporter"
	"github.com/twmb/franz-go/pkg/sr"
	"github.com/twmb/franz-go/pkg/sr/srfake"
	"google.golang.org/protobuf/proto"

	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/reference"
)

// keepOldRecords protects the records of serializers.py, whose timestamps are in 1970.
const keepOldRecords = "log.retention.ms=-1"

func TestConfluentSerializers(t *testing.T) {
	t.Parallel()
	registry := harness.FreeAddr(t)
	node := &harness.Server{Dir: t.TempDir(), Settings: []string{keepOldRecords, "schema.registry.listen=" + registry}, Timeout: time.Minute}
	t.Cleanup(node.Kill)
	node.Run(t)
	checkSerializers(t, node.Addr, "http://"+registry)
}

func TestConfluentSerializersOnKafka(t *testing.T) {
	t.Parallel()
	kafka, err := reference.NewNode(t.Context(), filepath.Join(t.TempDir(), "kafka"), "", keepOldRecords)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(kafka.Kill)
	if err := kafka.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	checkSerializers(t, kafka.Addr(), fakeRegistry(t))
}

const orderProto = `syntax = "proto3"; package shop; import "google/type/money.proto";
	message Other {}
	message Order { message Item { uint64 id = 1; .google.type.Money price = 2; } }`

// orderDescriptor returns orderProto in the form from which Python builds classes without protoc.
func orderDescriptor(t *testing.T) string {
	handler := reporter.NewHandler(nil)
	tree, err := parser.Parse("order.proto", strings.NewReader(orderProto), handler)
	if err != nil {
		t.Fatal(err)
	}
	parsed, err := parser.ResultFromAST(tree, true, handler)
	if err != nil {
		t.Fatal(err)
	}
	descriptor, err := proto.Marshal(parsed.FileDescriptorProto())
	if err != nil {
		t.Fatal(err)
	}
	return base64.StdEncoding.EncodeToString(descriptor)
}

func fakeRegistry(t *testing.T) (url string) {
	registry := srfake.New()
	t.Cleanup(registry.Close)
	// Python registers a Protobuf schema as a descriptor, which a real registry converts to text.
	registry.Intercept(func(_ http.ResponseWriter, r *http.Request) (handled bool) {
		if r.Method == http.MethodPost && strings.HasPrefix(r.URL.Path, "/subjects/protobuf-") {
			body, _ := json.Marshal(sr.Schema{Type: sr.TypeProtobuf, Schema: orderProto})
			r.Body = io.NopCloser(strings.NewReader(string(body)))
		}
		return false
	})
	return registry.URL()
}

func checkSerializers(t *testing.T, bootstrap, registryURL string) {
	env, err := pythonEnv()
	if err != nil {
		t.Fatal(err)
	}
	script := exec.CommandContext(t.Context(), filepath.Join(env, "bin", "python"), "python/serializers.py",
		harness.MustBinary(t), bootstrap, registryURL, orderDescriptor(t))
	if out, err := script.CombinedOutput(); err != nil {
		t.Errorf("serializers.py: %v, want success:\n%s", err, out)
	}
}
