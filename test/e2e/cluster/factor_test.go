package cluster

import (
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness"
)

// prints repeats a command until it has the exit status and its output has the text, with single spaces between words.
func (m *movingTopic) prints(line string, status int, text string) {
	m.t.Helper()
	harness.Eventually(m.t, 30*time.Second, 50*time.Millisecond, func() error {
		r := runAt(m.bootstrap(), "", strings.Fields(line)...)
		hasText := strings.Contains(strings.Join(strings.Fields(r.out+r.err), " "), text)
		return harness.Expect(r.status == status && hasText, "stele %s: got %+v, want status %d and %q", line, r, status, text)
	})
}

func TestTopicAlterChangesTheReplicationFactor(t *testing.T) {
	t.Parallel()
	m := newMovingTopic(t)
	alter := func(flags string) { m.ok(strings.Fields("topic alter moving " + flags)...) }
	const throttled = "config get --topic moving follower.replication.throttled.replicas"
	m.prints("topic alter moving -r 4", 1, "change the replication factor of moving to 4")

	alter("-r 3 --throttle 1kB --no-wait")
	m.prints("topic alter moving -r 2", 2, "cancels the unfinished change of 3 partitions")
	alter("-r 2 --yes")
	m.prints("topic list", 0, "moving 3 2 6.0 MB")
	m.prints(throttled, 0, "DEFAULT_CONFIG")

	alter("-r 3 --throttle 1kB --no-wait")
	m.prints(throttled, 0, "DYNAMIC_TOPIC_CONFIG")
	m.underLoad(func() { alter("-r 3 --throttle 100MB --config min.insync.replicas=2") })
	m.prints("topic list", 0, "moving 3 3")
	m.prints(throttled, 0, "DEFAULT_CONFIG")

	m.prints("topic alter moving -r 1 --dry-run", 1, "min.insync.replicas")
	m.prints("topic alter moving -r 2", 2, "the other replicas would be deleted")
	m.prints("topic alter moving -r 2 --dry-run", 0, "would change")
	const inheriting = "topic alter moving -r 2 --delete-config min.insync.replicas --dry-run"
	m.ok("config", "set", "--all-brokers", "min.insync.replicas=3")
	m.prints(inheriting, 1, "promises 3 copies")
	m.ok("config", "set", "--all-brokers", "min.insync.replicas=1")
	m.prints("topic alter moving -r 1 --delete-config min.insync.replicas --dry-run", 0, "would have 1 replica")
	alter("-r 1 --config min.insync.replicas=1 --yes")
	m.prints("topic list", 0, "moving 3 1")
}

func TestTopicsAreListedAndSettingsAskWhileABrokerIsDown(t *testing.T) {
	t.Parallel()
	m := newMovingTopic(t)
	m.ok("topic", "create", "single", "--partitions", "3", "--replication-factor", "1")
	m.stop(3)
	m.prints("topic list", 0, "single 3 1 - unknown")
	m.prints("topic list", 0, "moving 3 2 6.0 MB 2")
	m.prints("topic alter single --config retention.ms=1000", 2, "1 unavailable partition")
}
