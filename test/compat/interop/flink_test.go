//go:build interop

package interop

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// TestFlinkExactlyOnce runs apps/flink/FlinkJob.java on three nodes. A read_committed consumer must see each line once,
// after a node is killed under the running job, and after the job restores a checkpoint while that node is down.
func TestFlinkExactlyOnce(t *testing.T) {
	t.Parallel()
	if onKafka() {
		t.Skip("this test kills a node of a Stele cluster, and STELE_INTEROP_TARGET=kafka provides only one Kafka node")
	}
	cp, err := appClasses("flink")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 6*time.Minute)
	defer cancel()
	nodes, bootstrap := newTrio(t, ctx, func(_ int, n *stele) {
		n.set("transaction.state.log.num.partitions=3")
	})
	s := newStage(t, nodes[0], nodes[1], nodes[2])
	for _, topic := range []string{"lines", "loud"} {
		s.until("topic "+topic, func(ctx context.Context) error { // fails until all three brokers have registered
			_, err := s.admin.CreateTopic(ctx, 3, 3, nil, topic)
			return err
		})
	}
	output := s.connect(kgo.ConsumeTopics("loud"), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	job := startApp(t, "flink", "flink", cp, "FlinkJob", bootstrap, "lines", "loud")

	pending, written := map[string]bool{}, 0 // lines that have not come out yet, in upper case
	write := func(lines ...string) {
		var records []*kgo.Record
		for _, line := range lines {
			records = append(records, &kgo.Record{Topic: "lines", Partition: int32(written % 3), Value: []byte(line)})
			pending[strings.ToUpper(line)] = true
			written++
		}
		s.must(s.client.ProduceSync(ctx, records...).FirstErr())
	}
	writeMany := func() {
		for range 30 {
			lines := make([]string, 20)
			for i := range lines {
				lines[i] = fmt.Sprint("line ", written+i)
			}
			write(lines...)
		}
	}
	step := func(name string) {
		t.Helper()
		var err error
		for len(pending) > 0 && err == nil {
			output.PollFetches(ctx).EachRecord(func(r *kgo.Record) {
				if !pending[string(r.Value)] {
					err = fmt.Errorf("%q came out twice", r.Value)
				}
				delete(pending, string(r.Value))
			})
			err = errors.Join(err, ctx.Err())
		}
		results.add("flink", name, err == nil)
		if err != nil {
			t.Fatalf("%s, with %d of %d lines missing: %v", name, len(pending), written, err)
		}
	}
	writeMany()
	step("whole")

	writeMany()
	nodes[0].Kill() // it leads a partition of each topic, including those of the coordinators
	writeMany()
	step("after-a-node-was-killed")

	writeMany()
	write("fail")
	s.must(job.awaitOutput(ctx, "FAILED ONCE"))
	writeMany()
	step("after-a-restore")

	s.must(nodes[0].Start(ctx))
	writeMany() // any late duplicate comes out before these lines
	step("after-the-node-returned")
}
