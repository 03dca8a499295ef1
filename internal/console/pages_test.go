package console_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/test/harness"
)

func TestATopicsSettingsStartInWordsAndHaveUnits(t *testing.T) {
	t.Parallel()
	s := start(t)
	s.expect(400, "/create-topic", form("name=orders&configs=retention.ms=7GB"), "a duration such as")
	s.expect(200, "/create-topic", form("name=orders&configs=retention.ms=30d%0Asegment.bytes=64MiB"), "The topic was created")
	page := s.expect(200, "/topics/orders/config", nil, "Keeps records for 30 days, with no limit on size.", `value="64MiB"`)
	first, _, _ := strings.Cut(page, `id="other-settings"`)
	if shown := strings.Count(first, "data-setting"); shown != 6 || strings.Contains(page, "9223372036854775807") {
		t.Errorf("got %d settings before the folded ones, want the five main ones, segment.bytes and no raw limit", shown)
	}
	s.expect(200, "/topics/orders/grow", form("partitions=4"), "would grow from 1 to 4 partitions")
}

func TestAGroupsPageHasOneVerdictAndOneAction(t *testing.T) {
	t.Parallel()
	s := start(t)
	s.commit(s.fill(30), "billing", "orders", 3)
	page := s.expect(200, "/group?id=billing", nil, "No consumer of group billing is running")
	top, _, _ := strings.Cut(page, "<table")
	if strings.Count(top, "start its consumers") != 1 || strings.Contains(top, "nobody-consumes") || strings.Contains(top, "<li>") {
		t.Errorf("want a verdict and one action before the first table, got:\n%s", top[strings.Index(top, "<main>"):])
	}
}

func TestAGroupsVerdictIsNotRepeatedAsAFinding(t *testing.T) {
	t.Parallel()
	s := start(t, "group.initial.rebalance.delay.ms=0")
	s.fill(30)
	for _, application := range []string{"billing", "email"} {
		s.kafka(kgo.ClientID(application), kgo.ConsumerGroup("shared"), kgo.ConsumeTopics("orders"), kgo.DisableAutoCommit(),
			kgo.HeartbeatInterval(100*time.Millisecond))
	}
	var page string
	harness.Until(t, "the verdict", func() bool {
		_, page = s.do("/group?id=shared", nil)
		return strings.Contains(page, "Group shared splits its partitions")
	})
	if times := strings.Count(page, "splits its partitions"); times != 1 || !strings.Contains(page, "its own group.id") {
		t.Errorf("the verdict appears %d times, want it once and with its action", times)
	}
}

func TestTheBackupPageShowsRestorePointsAndTheLastCheck(t *testing.T) {
	t.Parallel()
	start(t).expect(200, "/backup", nil, "Nothing is being backed up")
	s := start(t, "remote.log.storage.system.enable=true", "remote.log.storage.url=file://"+t.TempDir(), "remote.log.backup.interval.ms=1m")
	_, err := backup.CreateRestorePoint(t.Context(), s.fill(30), "before-release", nil)
	must(t, err)
	s.expect(200, "/backup", nil, "the cluster is backed up until", "The latest complete point", "before-release has the ID",
		"Last check", "/topics/orders")
}

func TestTheNotificationsPageSendsATestMessageAndHidesTheURL(t *testing.T) {
	t.Parallel()
	var received atomic.Int32
	receiver := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		if received.Add(1) > 1 {
			<-r.Context().Done() // the broker waits longer than a page waits for any other response
		}
	}))
	defer receiver.Close()
	start(t).expect(200, "/notifications", nil, "nobody is notified")
	s := start(t, "notify.webhook.url="+receiver.URL+"/s3cret")
	pages := s.expect(200, "/notifications", nil, "the cluster notifies 1 receiver", "warnings and critical problems")
	pages += s.expect(200, "/notifications", form("receiver=webhook"), "has accepted a test message")
	pages += s.expect(200, "/notifications", form("receiver=webhook"), "to webhook failed")
	s.expect(404, "/notifications", form("receiver=slack"), "no receiver slack")
	if received.Load() != 2 || strings.Contains(pages, "s3cret") {
		t.Errorf("the receiver has got %d messages, want 2, and no page with its URL", received.Load())
	}
}
