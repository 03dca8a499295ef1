package find

import (
	"bytes"
	"flag"
	"fmt"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness"
)

var megabytes = flag.Int("megabytes", 1000, "size of the values in the topic")

// order is a record of about 500 bytes.
const order = `{"id":%d,"status":%q,"total":%d.95,"currency":"EUR","createdAt":"2026-01-31T10:00:00Z",` +
	`"customer":{"id":%d,"name":"Ann Example","email":"ann@example.com",` +
	`"address":{"street":"1 Long Road","city":"Springfield","zip":"12345","country":"DE"}},` +
	`"items":[{"sku":"A-%d","name":"Blue widget","count":2,"price":19.95},` +
	`{"sku":"W-200","name":"Large red widget","count":1,"price":149.5}],` +
	`"tags":["web","returning"],"gift":false,"note":"Please leave the parcel with a neighbor if nobody is home."}`

func check(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

func fill(b *testing.B, addr string) {
	client, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.DefaultProduceTopic("orders"),
		kgo.ProducerBatchCompression(kgo.NoCompression()))
	check(b, err)
	defer client.Close()
	_, err = kadm.NewClient(client).CreateTopic(b.Context(), 1, 1, nil, "orders")
	check(b, err)
	failed := kgo.AbortingFirstErrPromise(client)
	for i, size := 0, 0; size < *megabytes*1e6; i++ {
		status := "paid"
		if i%997 == 0 {
			status = "failed"
		}
		value := fmt.Appendf(nil, order, i, status, i%500, i%10_000, i%1000)
		size += len(value)
		client.Produce(b.Context(), kgo.SliceRecord(value), failed.Promise())
	}
	check(b, failed.Err())
}

// cost adds up the runs of a command.
type cost struct {
	elapsed, cpu time.Duration
	peakKiB      int64
}

func (c *cost) run(b *testing.B, name string, args ...string) []byte {
	cmd, began := exec.Command(name, args...), time.Now()
	out, err := cmd.Output()
	check(b, err)
	c.elapsed += time.Since(began)
	c.cpu += cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	c.peakKiB = max(c.peakKiB, int64(cmd.ProcessState.SysUsage().(*syscall.Rusage).Maxrss))
	return out
}

func BenchmarkFind(b *testing.B) {
	node := harness.NewServer(b, b.TempDir())
	node.Timeout = time.Minute
	b.Cleanup(node.Kill)
	node.Run(b)
	fill(b, node.Addr)
	for _, c := range []struct{ name, where string }{
		{"fields", `.status == "failed" and .total > 100`},
		{"nested", `.customer.id == 4711`},
		{"list", `any(.items[]; .sku == "A-7")`},
		{"whole-value", `has("id") and .id == 4711`},
	} {
		b.Run(c.name, func(b *testing.B) {
			var ours, theirs cost
			for b.Loop() {
				got := ours.run(b, harness.MustBinary(b), "find", "orders", "-b", node.Addr, "--format", "%v",
					"--where", c.where)
				want := theirs.run(b, "sh", "-c", `kcat -C -q -e -b "$0" -t orders | jq -c "select($1)"`,
					node.Addr, c.where)
				if len(got) == 0 || !bytes.Equal(got, want) {
					b.Fatalf("got %d bytes of matches, want the same %d bytes as jq", len(got), len(want))
				}
			}
			total := float64(*megabytes * b.N)
			b.ReportMetric(total/ours.elapsed.Seconds(), "find-MB/s")
			b.ReportMetric(total/theirs.elapsed.Seconds(), "jq-MB/s")
			b.ReportMetric(theirs.elapsed.Seconds()/ours.elapsed.Seconds(), "times-as-fast")
			b.ReportMetric(theirs.cpu.Seconds()/ours.cpu.Seconds(), "times-less-CPU")
			b.ReportMetric(float64(ours.peakKiB)*1024/1e6, "peak-MB")
		})
	}
}
