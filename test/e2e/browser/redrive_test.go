//go:build browser

package browser

import (
	"fmt"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness"
)

func TestDeadLettersAreFoundAndRedriven(t *testing.T) {
	t.Parallel()
	nodes := harness.NewCluster(t, harness.ClusterOptions{
		Brokers: 1, HTTP: true, Timeout: time.Minute, Settings: []string{"cluster.id=production"},
	})
	nodes.Run(t)
	b := openTab(t, "http://"+nodes.Brokers[0].HTTPAddr)
	c := &cluster{t: t, addr: nodes.Brokers[0].Addr}
	c.client = c.newClient(kgo.UnknownTopicRetries(-1))
	_, err := kadm.NewClient(c.client).CreateTopics(t.Context(), 1, 1, nil, "orders", "orders-dlt")
	must(t, err)
	for i := range 24 {
		must(t, c.client.ProduceSync(t.Context(), &kgo.Record{
			Topic: "orders-dlt", Value: fmt.Appendf(nil, `{"order":%d}`, i),
			Headers: []kgo.RecordHeader{{Key: "kafka_dlt-original-topic", Value: []byte("orders")}},
		}).FirstErr())
	}

	b.open("/topics/orders-dlt/messages", "24 records")
	b.fill("[name=where]", ".order >= 8")
	b.click("#seek button", "16 found in 24 records")
	b.screenshot("find")

	// At this rate the job takes more than one step, so the page must continue by itself.
	b.open("/topics/orders-dlt/redrive", "Send records again")
	b.fill("[name=where]", ".order >= 8", "[name=rate]", "1")
	b.click("#redrive button", "Would send 16 records from orders-dlt to orders.")
	b.screenshot("redrive")
	b.click("#next")
	harness.Until(t, "the first records", func() bool {
		ends, err := kadm.NewClient(c.client).ListEndOffsets(t.Context(), "orders")
		return err == nil && ends["orders"][0].Offset > 1
	})
	b.click("#stop", "continues an unfinished redrive", "that an earlier run has sent")
	// If the stopped step had run on, the rest would fit into one step, and no count would be shown.
	b.click("#next", "Sent at least")
	b.shows("The redrive is finished")
	b.resize(390, 800)
	b.fitsWindow()
	b.open("/topics/orders/messages", "16 records")
	b.fitsWindow()
}
