//go:build interop

package docs

import (
	"cmp"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stelelog/stele/test/applications"
)

// QUIET_FOR, such as 1h, repeats the operations for that long. By default each runs once, which takes 15 minutes.
func TestRoutineOperationsCauseNoNotification(t *testing.T) {
	// settleTime is longer than a warning takes to be sent, so no operation ends a finding of the previous one in time.
	const settleTime = 2 * time.Minute
	var heartbeats atomic.Int64
	receiver := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/heartbeat" {
			heartbeats.Add(1)
			return
		}
		body, _ := io.ReadAll(r.Body)
		t.Errorf("got a notification, want none: %s", body)
	}))
	defer receiver.Close()
	settings := []string{"notify.webhook.url=" + receiver.URL, "notify.heartbeat.url=" + receiver.URL + "/heartbeat"}
	h := defaultCluster(t)
	duration, err := time.ParseDuration(cmp.Or(os.Getenv("QUIET_FOR"), "0"))
	h.check(err)
	h.shortcuts = settings // add-broker.md writes a configuration of its own
	h.start(1, 2, 3)
	h.sh(awaitSync)
	suite := applications.Start(t, h.brokers)

	began := time.Now()
	run := func(name string, operation func()) {
		t.Logf("after %v: %s", time.Since(began).Round(time.Second), name)
		operation()
		time.Sleep(settleTime)
		suite.AwaitProgress()
	}
	routine := []struct {
		name      string
		operation func()
	}{
		{"a deployment", suite.Redeploy},
		{"a rolling restart", func() { h.follow("rolling-restart.md", "") }},
		{"more and then fewer consumers", func() { suite.WhileScaledOut(func() { time.Sleep(time.Minute) }) }},
		{"a rolling restart without maintenance", func() {
			h.sh("for n in 1 2 3; do ssh node$n sudo systemctl restart stele; " + awaitSync + "; done")
		}},
	}
	run("a fourth broker", func() { h.follow("add-broker.md", "") })
	run("three brokers again", func() { h.follow("remove-broker.md", "Remove it") })
	for i := 0; i < len(routine) || time.Since(began) < duration; i++ {
		step := routine[i%len(routine)]
		run(step.name, step.operation)
	}
	// A cluster that does not check itself would be quiet too.
	if got, want := heartbeats.Load(), int64(time.Since(began)/(30*time.Second)); got < want {
		t.Errorf("the cluster has checked itself %d times, want at least %d", got, want)
	}
	t.Logf("%d checks in %v", heartbeats.Load(), time.Since(began).Round(time.Second))
	suite.CheckResults()
}
