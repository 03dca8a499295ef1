//go:build browser

package browser

import (
	"fmt"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/clients"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/test/harness"
)

// lists waits until the table of the clients page starts with these names.
func (b *tab) lists(names ...string) {
	b.t.Helper()
	for i, name := range names {
		b.await("document.querySelectorAll('#results tbody th a')[%d].textContent == %q", i, name)
	}
}

// fitsWindow checks that only tables scroll sideways, and not the page.
func (b *tab) fitsWindow() {
	b.t.Helper()
	b.await("document.documentElement.scrollWidth <= innerWidth")
}

func TestClientsAndBrokerPages(t *testing.T) {
	t.Parallel()
	nodes := harness.NewCluster(t, harness.ClusterOptions{
		Brokers: 1, HTTP: true, Timeout: time.Minute, Settings: []string{"cluster.id=production", "broker.rack=zone-1"},
	})
	nodes.Run(t)
	b := openTab(t, "http://"+nodes.Brokers[0].HTTPAddr)
	c := &cluster{t: t, addr: nodes.Brokers[0].Addr}
	c.client = c.newClient()
	_, err := kadm.NewClient(c.client).CreateTopic(t.Context(), 1, 1,
		map[string]*string{"max.message.bytes": new("5000")}, "orders")
	must(t, err)
	write := func(id string, size int) error {
		client := c.newClient(kgo.ClientID(id), kgo.SoftwareNameAndVersion("shop", "1.2.3"),
			kgo.ProducerBatchCompression(kgo.NoCompression()))
		return client.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: make([]byte, size)}).FirstErr()
	}
	const controls, escaped = "bell\a\x1b[2J\u202egnp.exe", `bell\u0007\u001b[2J\u202egnp.exe`
	must(t, write(controls, 4000))
	must(t, write(fmt.Sprintf("%0256d", 0), 3000))
	for i := range 50 {
		must(t, write(fmt.Sprint("app-", i), 10+i))
	}
	must(t, harness.Expect(write(hostile, 6000) != nil, "the oversized record was accepted, want it rejected"))

	b.open("/topics/orders", "Top clients", "Bytes in", hostile)
	b.click("#top-clients .button", "1 of 53 clients had errors", "1 × MESSAGE_TOO_LARGE", "1–50 of 53", "shop")
	b.fill("[name=since]", "10m") // so that a slow machine still sees all clients
	b.await("location.search.includes('since=10m') && location.search.includes('topic=orders')")
	b.lists(hostile, escaped)
	b.await("results.scrollWidth <= results.clientWidth") // not even the longest ID hides a column
	b.screenshot("clients")
	b.click("[data-sort=in]")
	b.lists(escaped)
	b.click("[rel=next]", "51–53 of 53")
	b.lists("app-1", "app-0", hostile)

	b.fill("[name=client]", "late")
	b.click("#filters button", "No matching clients")
	must(t, write("latecomer", 10))
	// This is the request that the page makes by itself every ten seconds.
	b.eval(`htmx.ajax("GET", content.getAttribute("hx-get"), {source: content, select: "#content", swap: "outerHTML"})`)
	b.lists("latecomer")

	b.open("/clients?failing=on&since=10m&show=phases", "Replication")
	b.click("#results tbody th a", "By API", "requests failed", "Time by phase", "1.2.3")
	b.await("document.querySelector('h1').textContent == %q", hostile)
	b.screenshot("client")

	b.press("g", "o")
	b.shows("Bytes in and out", "MESSAGE_TOO_LARGE")
	// A broker has its first point after ten seconds. A chart that loads before that would take ten more to show it.
	harness.Eventually(t, time.Minute, 200*time.Millisecond, func() error {
		query := activity.Query{WindowMs: time.Hour.Milliseconds(), Series: true}
		recorded, err := clients.DescribeBrokerActivity(t.Context(), c.client, 1, query)
		return harness.Expect(len(recorded.Brokers[1].Series) > 0, "the broker has no series; error: %v", err)
	})
	b.click("a[href='/brokers/1']", "rack zone-1", "Log directories", "Top clients")
	b.await("[...document.querySelectorAll('[data-chart]')].filter(c => c.dataset.points > 0).length == 3")
	b.screenshot("broker")
	b.resize(420, 900)
	b.fitsWindow()
	b.open("/clients?since=10m", hostile)
	b.fitsWindow()
}
