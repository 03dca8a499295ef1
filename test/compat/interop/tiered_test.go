//go:build interop

package interop

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/reference"
)

// tieredRun is the workload of TestTieredTopicsLookAsOnKafka on one broker, and what the clients saw.
type tieredRun struct {
	t     *testing.T
	node  target
	tools *toolbox
	admin *kadm.Client
	// base is the timestamp of the first record, and end the end offset.
	base, end int64
	seen      [][2]string // name and output
}

const tieredTopic = "tiered"

// Java's tools and librdkafka see the same on Stele with S3 as on Kafka with LocalTieredStorage: records, aborted
// transactions, epochs, offsets by time and by every special timestamp, DeleteRecords and KIP-950.
func TestTieredTopicsLookAsOnKafka(t *testing.T) {
	t.Parallel()
	quick := []string{
		"remote.log.manager.task.interval.ms=200", "log.retention.check.interval.ms=200", "log.initial.task.delay.ms=0",
		"offsets.topic.num.partitions=1", "transaction.state.log.num.partitions=1",
	}
	settings, err := reference.TieredSettings(t.Context(), t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	kafka, err := reference.NewNode(t.Context(), filepath.Join(t.TempDir(), "kafka"), "", append(settings, quick...)...)
	if err != nil {
		t.Fatal(err)
	}
	server, _ := startS3(t)
	tools, base := newToolbox(t), time.Now().Add(-time.Hour).UnixMilli()
	var runs []*tieredRun
	for _, node := range []target{newStele(t, append(server.Settings("x"), quick...)), kafka} {
		r := &tieredRun{t: t, node: node, tools: tools, base: base}
		t.Cleanup(node.Kill)
		r.must(node.Start(t.Context()))
		r.admin = kadm.NewClient(r.client())
		r.write()
		r.observe()
		node.Kill()
		runs = append(runs, r)
	}
	for i, want := range runs[1].seen {
		if got := runs[0].seen[i]; got != want {
			t.Errorf("%s:\nStele:\n%s\nKafka:\n%s", want[0], got[1], want[1])
		}
	}
	for _, committed := range runs[0].seen[:2] { // equal outputs must not be empty ones
		if strings.Count(committed[1], "commit-") != 4 || strings.Contains(committed[1], "abort-") {
			t.Errorf("%s:\n%s", committed[0], committed[1])
		}
	}
}

func (r *tieredRun) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatalf("%T: %v", r.node, err)
	}
}

func (r *tieredRun) client(options ...kgo.Opt) *kgo.Client {
	c, err := kgo.NewClient(append(options, kgo.SeedBrokers(r.node.Addr()), kgo.DefaultProduceTopic(tieredTopic),
		kgo.MetadataMinAge(50*time.Millisecond), kgo.ProducerBatchCompression(kgo.NoCompression()))...)
	r.must(err)
	r.t.Cleanup(c.Close)
	return c
}

// await waits until a list of offsets has the value want.
func (r *tieredRun) await(list func(context.Context, ...string) (kadm.ListedOffsets, error), want int64) {
	r.t.Helper()
	harness.Eventually(r.t, 2*time.Minute, 50*time.Millisecond, func() error {
		listed, err := list(r.t.Context(), tieredTopic)
		if o, ok := listed.Lookup(tieredTopic, 0); !ok || o.Offset != want {
			return fmt.Errorf("%T: offset %+v, want %d: %v", r.node, o, want, err)
		}
		return nil
	})
}

// write produces batches that roll the segments at the same offsets on both brokers: two large records fill one.
// Transactions span several segments, and the last marker stays local.
func (r *tieredRun) write() {
	_, err := r.admin.CreateTopic(r.t.Context(), 1, 1, map[string]*string{
		"remote.storage.enable": new("true"), "segment.bytes": new("1048576"), "local.retention.bytes": new("1"),
	}, tieredTopic)
	r.must(err)
	plain, transactional := r.client(), r.client(kgo.TransactionalID("tiered"))
	send := func(c *kgo.Client, kind string) {
		at := r.base + r.end*1000
		if r.end == 2 {
			at += 1500 // out of order
		}
		r.must(c.ProduceSync(r.t.Context(), &kgo.Record{
			Key: fmt.Append(nil, kind, "-", r.end), Value: make([]byte, 400_000), Timestamp: time.UnixMilli(at),
		}).FirstErr())
		r.end++
	}
	for _, kind := range []string{"commit", "abort", "commit", "abort"} {
		r.must(transactional.BeginTransaction())
		send(transactional, kind)
		send(plain, "plain")
		send(plain, "plain")
		send(transactional, kind)
		send(plain, "plain")
		r.must(transactional.EndTransaction(r.t.Context(), kind == "commit"))
		r.end++
		r.await(r.admin.ListCommittedOffsets, r.end)
	}
	r.await(r.admin.ListLocalLogStartOffsets, r.end-3)
}

func (r *tieredRun) java(name, tool string, args ...string) {
	out, err := r.tools.run(tool, append(args, "--bootstrap-server", r.node.Addr())...)
	r.must(err)
	r.seen = append(r.seen, [2]string{"Java: " + name, out})
}

func (r *tieredRun) librdkafka(name string, args ...string) {
	ctx, cancel := context.WithTimeout(r.t.Context(), time.Minute)
	defer cancel()
	out, err := run(kcat{r.node.Addr()}.command(ctx, args...))
	r.must(err)
	r.seen = append(r.seen, [2]string{"librdkafka: " + name, string(out)})
}

func (r *tieredRun) consume(from, isolation string) {
	r.librdkafka(isolation+" from "+from, "-C", "-e", "-t", tieredTopic, "-o", from, "-f", `%o %k %T %S\n`,
		"-X", "isolation.level="+isolation, "-X", "auto.offset.reset=earliest", "-X", "fetch.wait.max.ms=50")
	if from == "beginning" {
		from = "earliest"
	}
	count := strings.Count(r.seen[len(r.seen)-1][1], "\n")
	r.java(isolation+" from "+from, "ConsoleConsumer", "--topic", tieredTopic, "--partition", "0", "--offset", from,
		"--isolation-level", isolation, "--max-messages", fmt.Sprint(count), "--timeout-ms", "60000",
		"--command-property", "auto.offset.reset=earliest",
		"--formatter-property", "print.offset=true", "--formatter-property", "print.key=true",
		"--formatter-property", "print.timestamp=true", "--formatter-property", "print.epoch=true",
		"--formatter-property", "print.value=false")
}

func (r *tieredRun) offsets(specs ...string) {
	for _, spec := range specs {
		r.java("offset of "+spec, "GetOffsetShell", "--topic", tieredTopic, "--time", spec)
	}
}

// alter reports whether a change of settings is accepted.
func (r *tieredRun) alter(settings string) {
	var changes []kadm.AlterConfig
	for setting := range strings.FieldsSeq(settings) {
		name, value, _ := strings.Cut(setting, "=")
		changes = append(changes, kadm.AlterConfig{Name: name, Value: &value})
	}
	results, err := r.admin.AlterTopicConfigs(r.t.Context(), changes, tieredTopic)
	r.must(err)
	r.seen = append(r.seen, [2]string{"set " + settings, fmt.Sprint(results[0].Err)})
}

func (r *tieredRun) observe() {
	r.consume("beginning", "read_committed")
	r.consume("beginning", "read_uncommitted")
	r.consume("8", "read_committed") // inside an aborted transaction
	r.offsets("earliest", "latest", "max-timestamp", "earliest-local", "latest-tiered", "earliest-pending-upload")
	for _, ms := range []int64{0, 2500, 4000, 22_000, 86_400_000} {
		r.offsets(fmt.Sprint(r.base + ms))
		r.librdkafka(fmt.Sprint("offset at ", ms), "-Q", "-t", fmt.Sprintf("%s:0:%d", tieredTopic, r.base+ms))
	}

	file := filepath.Join(r.t.TempDir(), "offsets.json")
	r.must(os.WriteFile(file,
		[]byte(`{"version":1,"partitions":[{"topic":"tiered","partition":0,"offset":7}]}`), 0o644))
	r.java("DeleteRecords", "DeleteRecordsCommand", "--offset-json-file", file)
	r.offsets("earliest", "earliest-local", fmt.Sprint(r.base))
	r.consume("2", "read_uncommitted") // out of range

	r.alter("cleanup.policy=compact")
	r.alter("retention.bytes=1 local.retention.bytes=2")
	r.alter("remote.storage.enable=false")
	r.alter("remote.storage.enable=false remote.log.delete.on.disable=true")
	r.await(r.admin.ListStartOffsets, r.end-3)
	r.consume("beginning", "read_uncommitted")
}
