package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/test/harness"
)

// mirrorCases are the cases of the golden files.
func mirrorCases() []reportCase {
	link := extension.MirrorLinkStatus{
		Name: "east", State: extension.MirrorFollowing, SourceClusterID: "MkU3OEVBNTcwNTJENDM2Qk",
		MirrorSettings: extension.MirrorSettings{Bootstrap: []string{"kafka.east:9092"}, BytesPerSecond: 50e6},
		Sync:           &extension.MirrorSync{LastContact: ago(time.Second), Groups: 3},
	}
	// topic has the lag in each of its partitions.
	topic := func(name string, state extension.MirrorState, partitions int32, lag int64) mirror.MirroredTopic {
		return mirror.MirroredTopic{
			MirrorTopic: extension.MirrorTopic{
				Topic: name, Link: "east", SourceClusterID: link.SourceClusterID, State: state, Partitions: partitions,
			}, LagRecords: max(lag*int64(partitions), -1), LagMs: max(lag*10, -1),
			Leaders: each(partitions, func(i int32) extension.MirrorPartition {
				return extension.MirrorPartition{
					Partition: i, HighWatermark: 1500, SourceEnd: 1500 + max(lag, 0), LagRecords: lag,
					LagMs: max(lag*10, -1),
				}
			}),
		}
	}
	status := func(link extension.MirrorLinkStatus, topics ...mirror.MirroredTopic) func(*env) error {
		return func(e *env) error {
			return e.showMirrors(mirror.Mirrors{Links: []extension.MirrorLinkStatus{link}, Topics: topics})
		}
	}
	orders, payments := topic("orders", extension.MirrorFollowing, 2, 0),
		topic("payments", extension.MirrorFollowing, 1, 400)

	cutOff, unknown := link, topic("orders", extension.MirrorFollowing, 200, -1)
	cutOff.Sync = &extension.MirrorSync{
		LastContact: ago(time.Hour), Error: "cannot connect to the source at kafka.east:9092: connection refused",
	}
	for i := range unknown.Leaders {
		unknown.Leaders[i].Error = cutOff.Sync.Error
	}

	troubled, failed, missed := link, topic("refunds", extension.MirrorFailed, 1, -1), orders
	troubled.Sync = &extension.MirrorSync{LastContact: ago(time.Second), Problems: []extension.MirrorProblem{
		{Kind: "topic", Name: "audit", Detail: "another topic with this name exists in this cluster"},
	}}
	failed.Failure = &extension.MirrorFailure{
		Cause: extension.MirrorSourceTruncated, Detail: "the source ends at offset 1400",
	}
	missed.Missed = []extension.MissedRange{{Partition: 1, From: 100, To: 250}}

	omitting, kept := link, topic("refunds", extension.MirrorFailed, 1, -1)
	omitting.Sync = &extension.MirrorSync{LastContact: ago(time.Second), Groups: 3, Omissions: []string{
		"ACLs: they are copied only with --acls", `topic orders: min.insync.replicas is "2" at the source, and "1" here`,
	}}
	kept.Failure = &extension.MirrorFailure{Cause: extension.MirrorSourceDeleted, Partition: -1}

	promotedLink, forced, planned := link, topic("orders", extension.MirrorPromoted, 2, -1), orders.MirrorTopic
	promotedLink.State = extension.MirrorPromoted
	forced.Promotion = &extension.MirrorPromotion{Forced: true, Partitions: []extension.PromotedPartition{
		{End: 60, SourceEnd: 100, Aborted: []extension.AbortedTransaction{{ProducerID: 7, FirstOffset: 55}}},
		{Partition: 1, End: 80, SourceEnd: -1},
	}}
	planned.Promotion = &extension.MirrorPromotion{Partitions: []extension.PromotedPartition{{End: 60, SourceEnd: 60}}}
	lost := []mirror.UnmirroredRange{{Topic: "orders", From: 60, To: 100}}
	equal := mirror.MirrorComparison{Topics: []string{"orders"}, Partitions: 200, StopsSource: true}
	silent, different := equal, equal
	silent.StopsSource, silent.SilenceMs, silent.ActiveGroups = false, 12_000, []string{"billing"}
	different.Kept = []string{"refunds"}
	different.Differences = []extension.MirrorDifference{
		{Kind: "topic", Detail: "topic audit: another topic with this name exists in this cluster", Blocks: true},
		{Kind: "topic", Detail: "orders-7 is mirrored up to offset 60, and the source ends at 100", Blocks: true, Passes: true},
		{Kind: "settings", Detail: "topic orders: min.insync.replicas is not copied"},
	}
	promote := func(result mirror.MirrorPromoted) func(*env) error {
		result.Topics = []extension.MirrorTopic{planned}
		return func(e *env) error { return e.showPromoted("east", result) }
	}
	withPoint, atPoint := link, forced.MirrorTopic
	withPoint.Point = &extension.MirrorPointStatus{Time: 1_800_000_000_000, AgeMs: 1200, Lacks: []extension.MirrorProblem{
		{Kind: "topic", Name: "payments", Detail: "payments-0 is in its first copy"},
	}}
	atPoint.Promotion = &extension.MirrorPromotion{
		Forced: true, PointTime: withPoint.Point.Time, Partitions: forced.Promotion.Partitions,
	}
	force := func(topic extension.MirrorTopic, result mirror.ForcedPromotion) func(*env) error {
		result.Topics, result.Unmirrored = []extension.MirrorTopic{topic}, lost
		return func(e *env) error { return e.showForced("east", result) }
	}
	return []reportCase{
		{"mirror status", "no link", func(e *env) error { return e.showMirrors(mirror.Mirrors{}) }},
		{"mirror status", "caught up", status(link, orders)},
		{"mirror status", "one topic is paused", status(link, orders, topic("refunds", extension.MirrorPaused, 1, -1))},
		{"mirror status --verbose", "behind", status(link, orders, payments)},
		{"mirror status", "the source is unreachable", status(cutOff, unknown)},
		{"mirror status", "a failed topic, missed records and a name that is taken", status(troubled, missed, failed)},
		{"mirror status", "a deleted topic, and what is not mirrored by design", status(omitting, orders, kept)},
		{"mirror status", "the restore point lacks a topic", status(withPoint, orders, payments)},
		{"mirror status", "after a forced promotion", status(promotedLink, forced)},
		{"mirror status", "at the source of an interrupted switchover", func(e *env) error {
			return e.showMirrors(mirror.Mirrors{Handovers: []extension.HandoverStatus{{
				HandoverID: extension.HandoverID{To: "west", Link: "east"}, Topics: []string{"orders"}, Closed: true,
			}}})
		}},
		{"mirror promote east", "nothing is lost", promote(mirror.MirrorPromoted{Comparison: equal})},
		{"mirror promote east", "from Apache Kafka", promote(mirror.MirrorPromoted{Comparison: silent})},
		{"mirror promote east", "a late write", promote(mirror.MirrorPromoted{Comparison: silent, Unmirrored: lost})},
		{"mirror promote east --dry-run", "the clusters differ", func(e *env) error { return e.showComparison(different) }},
		{"mirror promote east --force", "to a restore point", force(atPoint, mirror.ForcedPromotion{ForcePlan: mirror.ForcePlan{
			PointTime: withPoint.Point.Time, Discarded: []mirror.UnmirroredRange{{Topic: "orders", From: 60, To: 72}},
		}})},
		{"mirror promote east --force --keep-all", "a group may repeat input",
			force(forced.MirrorTopic, mirror.ForcedPromotion{MayRepeat: []string{"billing"}})},
		{"mirror switchover east", "nothing is lost", func(e *env) error {
			promoted := mirror.MirrorPromoted{Topics: []extension.MirrorTopic{planned}, Comparison: equal}
			return e.showSwitchedOver("east", mirror.SwitchedOver{MirrorPromoted: promoted, ReverseLink: "west"})
		}},
		{"mirror demote east", "after a planned promotion", func(e *env) error {
			return e.showDemoted("east", mirror.MirrorDemoted{Topics: []string{"orders"}, ReopensSource: true}, false)
		}},
		{"mirror reverse west --source stele.west:9092", "a lost tail", func(e *env) error {
			return e.showReversed("west", []mirror.ReversedTopic{{Topic: "orders", Discarded: lost}})
		}},
	}
}

func TestReverseSaysHowMuchItWouldDiscardBeforeItAsks(t *testing.T) {
	t.Parallel()
	got := describeReversal([]mirror.ReversedTopic{{Topic: "intact"}, {Topic: "orders", Discarded: []mirror.UnmirroredRange{
		{Topic: "orders", From: 60, To: 100}, {Topic: "orders", Partition: 1, From: 0, To: 2},
	}}})
	for _, want := range []string{"2 topics", "42 offsets in 2 partitions"} {
		if !strings.Contains(got, want) {
			t.Errorf("the preview is %q, want %q in it", got, want)
		}
	}
}

// mirrorSite runs commands against one node.
type mirrorSite struct {
	t     *testing.T
	addr  string
	flags []string
}

// expect runs a command, and checks its exit status and that it prints all words.
func (s mirrorSite) expect(status int, line string, words ...string) string {
	s.t.Helper()
	r := runAt(s.addr, "record\n", append(strings.Fields(line), s.flags...)...)
	if r.status != status {
		s.t.Fatalf("stele %s: got %+v, want status %d", line, r, status)
	}
	for _, word := range words {
		harness.Contains(s.t, r.out+r.err, word)
	}
	return r.out + r.err
}

func (s mirrorSite) awaitStatus(text string) {
	s.t.Helper()
	harness.Eventually(s.t, time.Minute, 50*time.Millisecond, func() error {
		got := s.expect(0, "mirror status")
		return harness.Expect(strings.Contains(got, text), "the status is\n%swant %q", got, text)
	})
}

func TestALinkFromItsCreationToAFailback(t *testing.T) {
	t.Parallel()
	secured := startTiered(t, t.TempDir())
	east := mirrorSite{t, secured.addr, []string{"--command-config", secured.user}}
	dir := t.TempDir()
	n, err := startFor(t.Context(), dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(n.Kill)
	west := mirrorSite{t: t, addr: n.Addr("PLAINTEXT").String()}
	east.expect(0, "topic create orders other")
	east.expect(0, "produce orders")

	west.expect(2, "mirror create east", "--source is missing")
	west.expect(2, "mirror create east --source east:1 --topics (", "no regular expression")
	west.expect(1, "mirror create east --source "+west.addr, "is one of this cluster")
	west.expect(1, "mirror create east --source "+east.addr+" --source-config "+secured.as("nobody").user,
		"cannot authenticate")
	west.expect(0, "mirror create east --topics orders --source "+east.addr+" --source-config "+secured.user,
		"mirrors the cluster tiered")
	west.awaitStatus("mirrors 1 topic, and has caught up")
	for _, command := range []string{"update", "reverse --yes"} {
		west.expect(1, "mirror "+command+" east --source 127.0.0.1:1", "are not sent to the new address")
	}
	west.expect(0, "mirror update east --throttle 5MB")
	west.awaitStatus("topics orders; groups (all), at present none that it may describe; at most 5.0 MB/s")
	west.expect(2, "mirror update east --retention 48h", "never copy them again", "pass --yes")
	west.expect(0, "mirror update east --retention 48h --yes")
	west.expect(0, "mirror update east --retention 72h", "is changed")
	west.expect(0, "mirror update east --retention 0", "is changed")
	west.expect(1, "mirror delete --yes east", "promote or delete them first")
	west.expect(1, "mirror pause east --topic other", "not mirrored by the link east")
	east.expect(1, "mirror reverse --yes west --source "+west.addr, "has promoted no mirror")

	west.expect(0, "mirror pause east", "Paused 1 topic")
	promote := "mirror promote east --source-command-config " + secured.user
	west.expect(1, promote, "resume it first")
	west.expect(0, "mirror resume east", "Resumed 1 topic")
	west.expect(1, "mirror promote east", "nothing was promoted", "--source-command-config")
	west.expect(0, promote+" --dry-run", "can be promoted", "Nothing was changed")
	west.expect(0, promote, "Nothing was lost")
	west.expect(1, "mirror resume east", "stele mirror demote east")
	east.expect(0, "mirror status", "holds up writes to 1 topic")
	east.expect(0, "mirror reopen --dry-run", "may accept them too")
	east.expect(0, "mirror reopen --yes")
	east.expect(0, "produce orders")
	west.awaitStatus("orders-0: the source has offset 1, which this cluster never got")
	west.expect(1, "mirror promote east", "records that were not mirrored")

	east.expect(0, "mirror reverse --yes west --source "+west.addr, "Reversed 1 topic", "orders-0: offset 1")
	east.expect(0, "mirror promote west", "Nothing was lost")
	east.expect(1, "mirror reverse --yes west", "run the command at the other cluster")
	west.expect(0, "mirror reverse --yes east", "Reversed 1 topic")
	west.awaitStatus("has caught up")
	east.expect(0, "mirror delete --yes west")
	east.expect(0, "mirror status", "orders  promoted")

	segment := filepath.Join(dir, "__cluster_metadata-0", "00000000000000000000.log")
	if stored, err := os.ReadFile(segment); err != nil || !strings.Contains(string(stored), "sasl.password") {
		t.Fatalf("want the link's properties in %s (%v)", segment, err)
	}
	west.expect(0, "log dump --records "+segment, `"Properties":"[hidden]"`)
}
