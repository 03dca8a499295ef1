//go:build browser

package browser

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/test/harness"
)

func TestBackupAndNotificationPages(t *testing.T) {
	t.Parallel()
	receiver := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	t.Cleanup(receiver.Close)
	nodes := harness.NewCluster(t, harness.ClusterOptions{
		Brokers: 1, HTTP: true, Timeout: time.Minute,
		Settings: []string{
			"cluster.id=production", "notify.webhook.url=" + receiver.URL, "remote.log.storage.system.enable=true",
			"remote.log.storage.url=file://" + t.TempDir(), "remote.log.backup.interval.ms=5m",
		},
	})
	nodes.Run(t)
	b := openTab(t, "http://"+nodes.Brokers[0].HTTPAddr)
	c := &cluster{t: t, addr: nodes.Brokers[0].Addr}
	c.client = c.newClient()
	_, err := kadm.NewClient(c.client).CreateTopic(t.Context(), 1, 1, nil, "orders")
	must(t, err)
	c.produce(100)
	_, err = backup.CreateRestorePoint(t.Context(), c.client, "before-release", nil)
	must(t, err)

	b.open("/", "Backed up until")
	b.click("#backed-up-until a", "The latest complete point", "before-release", "Last check")
	b.screenshot("backup")
	b.press("g", "n")
	b.shows("notifies 1 receiver")
	b.click("[action='/notifications'] button", "has accepted a test message")
	b.screenshot("notifications")
	b.resize(390, 800)
	b.fitsWindow()
}
