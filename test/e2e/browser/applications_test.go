//go:build browser

package browser

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness"
)

const clusterFile = `
topics: {orders: {partitions: 3}, invoices: {}}
applications:
  shop: {writes: [orders], maxSilence: 1h}
  billing: {reads: [orders], writes: [invoices], maxDelay: 1s, critical: true}
  report: {reads: [invoices], maxDelay: 26h}
  totals: {kind: streams, reads: [orders]}
`

func TestTheFirstPageLeadsToADelayedApplication(t *testing.T) {
	t.Parallel()
	nodes := harness.NewCluster(t, harness.ClusterOptions{
		Brokers: 1, Combined: 1, HTTP: true, Timeout: time.Minute,
		Settings: []string{"cluster.name=production", "offsets.topic.replication.factor=1"},
	})
	nodes.Run(t)
	b := openTab(t, "http://"+nodes.Brokers[0].HTTPAddr)
	b.open("/", "No declared applications")

	c := &cluster{t: t, addr: nodes.Brokers[0].Addr}
	path := filepath.Join(t.TempDir(), "cluster.yaml")
	must(t, os.WriteFile(path, []byte(clusterFile), 0o600))
	if out, err := exec.Command(harness.MustBinary(t), "apply", path, "--bootstrap-server", c.addr).CombinedOutput(); err != nil {
		t.Fatalf("stele apply: %v\n%s", err, out)
	}
	c.client = c.newClient()
	must(t, c.client.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Partition: 2}).FirstErr())
	offsets := kadm.Offsets{}
	offsets.AddOffset("orders", 0, 0, -1)
	harness.Eventually(t, time.Minute, 100*time.Millisecond, func() error {
		return kadm.NewClient(c.client).CommitAllOffsets(t.Context(), "billing", offsets)
	})

	b.open("/", "production", "application billing has left records of orders unread", "delayed", "max 26h")
	b.await("document.querySelectorAll('#applications tbody tr').length == 4")
	b.screenshot("applications")
	b.click("#applications a[href='/applications/billing']", "Connected instances", "never committed in orders-2")
	b.screenshot("application")
	b.resize(390, 800)
	b.fitsWindow()
	b.click("#readers a[href='/group?id=billing']", "orders-2") // the group has never committed there
}
