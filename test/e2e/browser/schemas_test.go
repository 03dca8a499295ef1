//go:build browser

package browser

import (
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/sr"
	"github.com/twmb/franz-go/pkg/sr/srfake"

	"github.com/stelelog/stele/test/harness"
)

func TestProduceFormWithASchema(t *testing.T) {
	t.Parallel()
	registry := srfake.New()
	defer registry.Close()
	registry.SeedSchema("orders-value", 1, 1, sr.Schema{Schema: `{"type":"record","name":"Order","fields":[
		{"name":"total","type":{"type":"bytes","logicalType":"decimal","precision":6,"scale":2}}]}`})
	nodes := harness.NewCluster(t, harness.ClusterOptions{
		Brokers: 1, HTTP: true, Timeout: time.Minute,
		Settings: []string{"cluster.id=production", "console.schema.registry.url=" + registry.URL()},
	})
	nodes.Run(t)
	c := &cluster{t: t, addr: nodes.Brokers[0].Addr}
	_, err := kadm.NewClient(c.newClient()).CreateTopic(t.Context(), 1, 1, nil, "orders")
	must(t, err)

	b := openTab(t, "http://"+nodes.Brokers[0].HTTPAddr)
	b.open("/topics/orders/produce", "orders-value")
	b.fill("[name=value-format]", "schema", "[name=value]", `{"total": 12.345}`)
	b.click("form .primary", "field .total")
	b.screenshot("produce-schema")
	b.resize(390, 800)
	b.fitsWindow()
	b.fill("[name=value]", `{"total": 12.34}`)
	b.click("form .primary", "The record was produced")
	b.click("#produced", "Avro", "12.34")
}
