//go:build interop

package interop

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/clientconfig"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/reference"
)

const appliedFile = `
topics: {orders: {partitions: 1}, invoices: {partitions: 7}}
applications:
  go: {writes: [orders], reads: [invoices]}
  go-v2: {reads: [invoices]}
  java: {reads: [orders], writes: [invoices]}
  python: {reads: [orders], writes: [invoices]}
`

// Go writes an aborted and a committed order. Java and librdkafka each copy what they read to invoices, in a group and a
// transaction. With their defaults, both would start at the end of the log, Java would read the aborted order, and they
// would put the key into different partitions.
func TestClientFilesOfApplyWorkWithJavaLibrdkafkaAndGo(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	execute := func(args ...string) string {
		t.Helper()
		out, err := run(exec.CommandContext(ctx, args[0], args[1:]...))
		must(err)
		return string(out)
	}
	dir, _ := startSecureDev(t)
	path := filepath.Join(dir, "cluster.yaml")
	must(os.WriteFile(path, []byte(appliedFile), 0o600))
	execute(harness.MustBinary(t), "apply", path, "--command-config", filepath.Join(dir, "admin.properties"))

	file, err := clientconfig.Load(filepath.Join(dir, "clients/go/java.properties"))
	must(err)
	defer file.Close()
	client, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(file.Properties["bootstrap.servers"], ",")...),
		kgo.Dialer(file.Dial), kgo.SASL(file.SASL...), kgo.TransactionalID("go"),
		kgo.ConsumerGroup(file.Properties["group.id"]), kgo.ConsumeTopics("invoices"), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	must(err)
	defer client.Close()
	for _, value := range []string{"aborted", "committed"} {
		must(client.BeginTransaction())
		must(client.ProduceSync(ctx, &kgo.Record{Topic: "orders", Key: []byte("customer"), Value: []byte(value)}).FirstErr())
		must(client.EndTransaction(ctx, value == "committed"))
	}

	classPath, err := reference.ClassPath(ctx)
	must(err)
	classes, err := compileJava(classPath, "java/ClientFile.java")
	must(err)
	script, err := reference.Script()
	must(err)
	execute(script, "java", "-cp", classes, "ClientFile", filepath.Join(dir, "clients/java/java.properties"))
	venv, err := pythonEnv()
	must(err)
	execute(venv+"/bin/python", "-B", "python/client_file.py", filepath.Join(dir, "clients/python/librdkafka.properties"))

	fetches := client.PollRecords(ctx, 1)
	must(fetches.Err())
	want := fmt.Sprintf("%d java committed\n%[1]d python committed\n", fetches.Records()[0].Partition)
	got := execute("kcat", "-F", filepath.Join(dir, "clients/go-v2/librdkafka.properties"), "-c", "2", "-f", `%p %s\n`,
		"-G", "go-v2", "invoices")
	if got != want {
		t.Errorf("the topic invoices has\n%swant\n%s", got, want)
	}
	if _, err := kadm.NewClient(client).FetchOffsets(ctx, "go-v2"); !errors.Is(err, kerr.GroupAuthorizationFailed) {
		t.Errorf("application go reads the offsets of go-v2: got %v, want GROUP_AUTHORIZATION_FAILED", err)
	}
}
