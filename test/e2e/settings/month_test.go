package settings

import (
	"encoding/json"
	"fmt"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	private "github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
)

// useOnce acts like an application that takes a new transactional id and a new group for each run.
func (c *cluster) useOnce(name string) {
	producer, err := call[*kmsg.InitProducerIDResponse](c, &kmsg.InitProducerIDRequest{
		Version: 2, TransactionalID: &name, TransactionTimeoutMillis: 60_000,
	})
	c.Must(err)
	m := sized(100)
	m.Transactional, m.Producer = true, &record.Producer{ID: producer.ProducerID, Epoch: producer.ProducerEpoch}
	req := c.produceRequest(m)
	req.Version, req.TransactionID = 12, &name
	c.Must(c.do(req))
	c.Must(c.do(&kmsg.EndTxnRequest{
		Version: 5, TransactionalID: name, ProducerID: m.Producer.ID, ProducerEpoch: m.Producer.Epoch, Commit: true,
	}))
	commit := commitRequest("")
	commit.Group = name
	c.Must(c.do(commit))
}

// footprint returns the memory of node 1's coordinators, and the files and bytes in the workload's partitions.
func (c *cluster) footprint() map[string]int64 {
	use := map[string]int64{}
	req := private.NodeStatus.Request(private.None{})
	resp, err := call[*kmsg.DescribeClusterResponse](c, req)
	c.Must(err)
	var status extension.NodeStatus
	c.Must(json.Unmarshal(extension.TagCall.Get(&resp.UnknownTags), &status))
	for _, l := range status.Limits {
		if strings.HasSuffix(l.Name, ".coordinator.max.bytes") || l.Name == "producer.id.max.count" {
			use[l.Name] = l.Used
		}
	}
	for _, topic := range []string{"t", offsetsTopic, transactionsTopic} {
		dir := path.Join("/data", topic+"-0")
		use["files"] += int64(len(c.sizes(dir, "")))
		for _, size := range c.sizes(dir, ".log") {
			use["bytes of "+topic] += size
		}
	}
	return use
}

// A week takes one minute of virtual time, and all retention and expiry times are their defaults at that scale. Segments
// are rolled and deleted by the week, which is why the last two weeks are compared with two earlier ones.
func TestMemoryFilesAndDiskLevelOffWhileIDsAndGroupsComeAndGo(t *testing.T) {
	const week = time.Minute
	const scaled = "transactional.id.expiration.ms=60000 offsets.retention.minutes=1 log.retention.ms=60000 " +
		"log.roll.ms=60000 producer.id.expiration.ms=8571 log.cleaner.delete.retention.ms=8571 " +
		"log.segment.delete.delay.ms=0 transaction.remove.expired.transaction.cleanup.interval.ms=1000 " +
		"offsets.retention.check.interval.ms=1000 producer.id.expiration.check.interval.ms=1000"
	withCluster(t, scaled, 1, func(c *cluster) {
		c.coordinators()
		const days, stepsPerDay = 63, 2
		daily := map[string][]int64{}
		for step := range days * stepsPerDay {
			for run := range 4 {
				c.useOnce(fmt.Sprintf("run-%04d-%d", step, run))
			}
			time.Sleep(week / 7 / stepsPerDay)
			if step%stepsPerDay == 0 {
				for name, value := range c.footprint() {
					daily[name] = append(daily[name], value)
				}
			}
		}
		if len(daily) != 7 {
			t.Fatalf("measured %v, want three limits, the files, and the bytes of three topics", daily)
		}
		for name, values := range daily {
			earlier, last := slices.Max(values[21:35]), slices.Max(values[49:])
			if last > earlier+earlier/4 {
				t.Errorf("%s by day: %v; want them to level off", name, values)
			}
		}
	})
}
