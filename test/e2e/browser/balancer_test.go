//go:build browser

package browser

import (
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/test/harness"
)

func TestBalancerPageFollowsARemoval(t *testing.T) {
	t.Parallel()
	nodes := harness.NewCluster(t, harness.ClusterOptions{
		Brokers: 3, Combined: 1, HTTP: true, Timeout: time.Minute,
		Settings: []string{"cluster.id=production", "broker.heartbeat.interval.ms=200"},
	})
	nodes.Run(t)
	b := openTab(t, "http://"+nodes.Brokers[0].HTTPAddr)
	c := &cluster{t: t, addr: nodes.Brokers[0].Addr}
	c.client = c.newClient(kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.UnknownTopicRetries(-1))
	set := func(name, value string) {
		change := []kadm.AlterConfig{{Op: kadm.SetConfig, Name: name, Value: &value}}
		must(t, topics.AlterConfigs(t.Context(), c.client, topics.ConfigTarget{AllBrokers: true}, change, false))
	}
	set("balancer.paused", "true")
	set("balancer.move.rate", "1024") // so that the moves last while the page is looked at
	_, err := kadm.NewClient(c.client).CreateTopic(t.Context(), 200, 1, nil, "orders")
	must(t, err)
	var records []*kgo.Record
	for i := range int32(2000) {
		records = append(records, &kgo.Record{Topic: "orders", Partition: i % 200, Value: make([]byte, 10_000)})
	}
	must(t, c.client.ProduceSync(t.Context(), records...).FirstErr())
	resizer := brokers.Resizer{Client: c.client, Progress: func(string) {}}
	_, err = resizer.Remove(t.Context(), []int32{3}, brokers.RemovalOptions{NoWait: true})
	must(t, err)

	b.open("/", "draining", "the removal of broker 3 waits")
	b.press("g", "b")
	b.shows("The balancer is paused", "Broker 3", "draining")
	set("balancer.paused", "false")
	harness.Eventually(t, time.Minute, 50*time.Millisecond, func() error {
		status, err := brokers.DescribeBalancer(t.Context(), c.client)
		return harness.Expect(err == nil && status.Running > 0, "no move has started: %s %v", status.Verdict(), err)
	})
	b.open("/balancer", "The cluster is moving", "broker-draining")
	b.await("document.querySelector('#moves tbody th a').textContent.startsWith('orders-')")
	b.await("document.querySelectorAll('#brokers tbody tr').length == 3")
	b.screenshot("balancer")
	b.resize(390, 800)
	b.fitsWindow()
}
