package doctor

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stelelog/stele/test/harness"
)

// webhook keeps the bodies that it accepts.
type webhook struct {
	url      string
	isDown   atomic.Bool
	received harness.LockedBuffer
}

func newWebhook(t *testing.T) *webhook {
	hook := &webhook{}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if hook.isDown.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		_, _ = io.Copy(&hook.received, r.Body)
	}))
	t.Cleanup(server.Close)
	hook.url = server.URL + "/s3cret"
	return hook
}

func TestTheCommandsOfTheNotificationGuideReachTheReceivers(t *testing.T) {
	const guide = "../../../docs/how-to/notifications.md"
	receiverCommands := harness.CodeBlocks(t, guide, "Add a receiver")
	addSlack, testAllBrokers := receiverCommands[0].Text, receiverCommands[1].Text
	addHeartbeat := harness.CodeBlocks(t, guide, "Notice a cluster that is entirely down")[0].Text

	slack := newWebhook(t)
	c := newCluster(t, 3)
	c.sh("echo " + slack.url + " | " + addSlack)
	c.sh(testAllBrokers)
	if messages := slack.received.String(); strings.Count(messages, `"text":`) != 4 {
		t.Errorf("want one test message for adding the receiver and one from each of the three brokers, got:\n%s", messages)
	}
	c.sh("echo " + newWebhook(t).url + " | " + addHeartbeat)
	c.prints("stele notify list", "slack", "heartbeat")
}

func TestAnOutageIsSentLoggedAndRememberedAcrossACrashOfAllNodes(t *testing.T) {
	hook := newWebhook(t)
	c := newCluster(t, 3, "doctor.interval.ms=500")
	c.prints("echo "+hook.url+" | stele notify add webhook", "has accepted a test message")
	c.sh("stele topic create orders --partitions 3 --replication-factor 3")
	// No response waits for the history, and node 3 may be the node that has served the request.
	c.prints("stele doctor --since 1h", "orders")
	c.nodes[2].Kill()
	c.eventually(func() error { return contains(hook.received.String(), `"status":"opened"`, "broker 3 is down") })
	c.prints("stele doctor || true", "(incident broker-down.")
	c.serves("/metrics", `stele_findings_open{check="broker-down",severity="warning"} 1`)
	harness.Contains(t, c.nodes[0].Log()+c.nodes[1].Log(), `"level":"WARN","msg":"the cluster has a problem`)

	c.start(3)
	c.eventually(func() error { return contains(hook.received.String(), "ENDED: broker 3 is down") })
	c.prints("stele events --kind finding", "broker 3 is down", "a problem has ended")
	for id, node := range c.nodes {
		node.Kill()
		c.start(id + 1)
	}
	c.prints("stele doctor --since 1h --verbose", "broker 3 is down", "orders")

	shown := c.sh("stele notify list --output json; stele config get --broker 1; stele events --output json")
	if strings.Contains(fmt.Sprint(shown, c.nodes[0].Log(), c.nodes[1].Log(), c.nodes[2].Log()), "s3cret") {
		t.Errorf("the URL of the receiver is in a log or in this output, want it nowhere:\n%s", shown)
	}
}

func TestAFailingReceiverIsNotAddedAndLaterIsAFinding(t *testing.T) {
	hook := newWebhook(t)
	c := newCluster(t, 1, "doctor.interval.ms=500")
	hook.isDown.Store(true)
	c.prints("! stele notify add heartbeat "+hook.url+" 2>&1", "nothing was changed", "503")
	c.prints("stele notify list", "Nobody is notified")

	hook.isDown.Store(false)
	c.sh("stele notify add heartbeat " + hook.url)
	hook.isDown.Store(true)
	found := c.finds("notifications-failing", "heartbeat", "503")
	hook.isDown.Store(false)
	c.sh(found[0].Fix)
	c.healthy()

	c.sh("stele notify remove heartbeat --yes")
	c.prints("stele notify list", "Nobody is notified")
}
