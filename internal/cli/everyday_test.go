package cli

import (
	"strings"
	"testing"

	"github.com/stelelog/stele/test/harness"
)

func TestCommandsTakeAndShowUnitsWhileJSONHasNumbers(t *testing.T) {
	t.Parallel()
	n := startTiered(t, t.TempDir())
	n.expect("topic create orders --config retention.ms=7d", 0)
	n.expect("topic describe orders", 0, "Keeps records for 7 days, with no limit on size.", "retention.ms=7d")
	n.expect("topic alter orders --config retention.bytes=10GB", 0)
	n.expect("config get --topic orders --all", 0, "retention.bytes 10GB", "flush.ms unlimited")
	n.expect("config get --topic orders --output json", 0, `"10000000000"`, `"604800000"`)
	n.expect("config set --all-brokers log.retention.ms=30d", 0)
	n.expect("config get --all-brokers", 0, "log.retention.ms 30d")
	n.await("events --kind config", 0, "value=30d")
	n.expect("config set --topic orders retention.ms=10GB", 2, "a duration such as")
	n.expect("quota set --user ann producer_byte_rate=10MB/s", 0)
	n.expect("quota list", 0, "producer_byte_rate 10MB/s")
	n.expect("quota list --output json", 0, "10000000")
	n.expect("topic trim orders --before -7d --dry-run", 0)
	n.expect("group explain nobody --since 7d", 1, "no such group")
}

func TestApplySeesNoDriftBetweenAUnitAndItsNumber(t *testing.T) {
	a := startApplying(t)
	const withUnits = `topics: {orders: {settings: {retention.ms: 7d}}}
quotas: [{user: shop, limits: {producer_byte_rate: 1MiB/s}}]
settings: {message.max.bytes: 2MB}`
	withNumbers := strings.NewReplacer("7d", "604800000", "1MiB/s", "1048576", "2MB", "2000000").Replace(withUnits)
	a.apply(withNumbers, "--dry-run", 0, "retention.ms=7d", "producer_byte_rate=1MiB/s")
	a.apply(withUnits, "--dry-run --output json", 0, `"value": "2000000"`)
	a.apply(withUnits, "", 0)
	a.apply(withUnits, "--check", 0, "matches")
	a.apply(withNumbers, "--check", 0, "matches")
	a.apply(strings.Replace(withUnits, "7d", "8d", 1), "--check", 1, "set retention.ms=8d (was 7d)")
	a.apply(strings.Replace(withUnits, "7d", "7 days", 1), "", 1, "cluster.yaml:1: ", "a duration such as")
	harness.Contains(t, a.ok(a.admin, "", "apply", "--export"), "retention.ms: 7d", "1MiB/s", "message.max.bytes: 2MB")
}

func TestTopicAlterAsksBeforeItAddsPartitions(t *testing.T) {
	t.Parallel()
	n := startTiered(t, t.TempDir())
	n.expect("topic create orders --partitions 6", 0)
	n.expect("topic alter orders --partitions 60", 2, "would grow from 6 to 60 partitions", "cannot be undone", "pass --yes")
	n.expect("topic alter orders --partitions 60 --dry-run --output json", 0, `"from": 6`)
	n.expect("topic alter orders --partitions 5", 1, "INVALID_PARTITIONS")
	n.expect("topic alter orders --partitions 7 --yes", 0)
}

func TestApplyAsksBeforeItAddsPartitions(t *testing.T) {
	a := startApplying(t)
	a.apply(shopFile, "", 0, "+ topic orders")
	grown := strings.Replace(shopFile, "partitions: 2", "partitions: 3", 1)
	a.apply(grown, "", 2, "3 partitions (was 2); this cannot be undone", "pass --yes")
	a.apply(shopFile, "--check", 0)
	a.apply(grown, "--yes", 0, "Made 1 change")
}

func TestGroupListShowsTheLag(t *testing.T) {
	t.Parallel()
	fresh(t, "t-listed", "g-listed")
	ok(t, lines(9), "produce", "t-listed")
	ok(t, "", "group", "reset-offsets", "g-listed", "--topic", "t-listed", "--to", "2", "--yes")
	harness.Contains(t, strings.Join(strings.Fields(ok(t, "", "group", "list")), " "), "LAG DELAY", "g-listed Empty - 1 7 ")
	for _, group := range asJSON[[]map[string]any](t, "group", "list") {
		if group["group"] == "g-listed" && group["lag"] != 7.0 {
			t.Errorf("got %v, want a lag of 7", group)
		}
	}
}

func TestTheFirstHelpFitsOneScreen(t *testing.T) {
	t.Parallel()
	for _, args := range [][]string{nil, {"--help"}, {"help"}} {
		lines := strings.Split(strings.TrimSpace(runAt("127.0.0.1:1", "", args...).out), "\n")
		if len(lines) > 24 || !strings.Contains(strings.Join(lines, "\n"), "stele commands") {
			t.Errorf("%v: got %d lines, want at most 24 that lead to `stele commands`", args, len(lines))
		}
		for _, line := range lines {
			if len(line) > 80 {
				t.Errorf("%v: want at most 80 columns, got %q", args, line)
			}
		}
	}
}

func TestVersionIsACommandAndAFlag(t *testing.T) {
	t.Parallel()
	asCommand, asFlag := runAt("127.0.0.1:1", "", "version"), runAt("127.0.0.1:1", "", "--version")
	if asCommand.status != 0 || asCommand.out != asFlag.out {
		t.Errorf("got %+v, want the output %q", asCommand, asFlag.out)
	}
}
