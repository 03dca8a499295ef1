package mirror

import (
	"testing"
	"time"

	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/test/harness/transcript"
)

func TestOutputMatchesGoldenFiles(t *testing.T) {
	transcript.Check(t, mirrorCases, NewCommand)
}

// mirrorCases are the cases of the golden files.
func mirrorCases() []transcript.Case {
	link := extension.MirrorLinkStatus{
		Name: "east", State: extension.MirrorFollowing, SourceClusterID: "MkU3OEVBNTcwNTJENDM2Qk",
		MirrorSettings: extension.MirrorSettings{Bootstrap: []string{"kafka.east:9092"}, BytesPerSecond: 50e6},
		Sync:           &extension.MirrorSync{LastContact: transcript.Ago(time.Second), Groups: 3},
	}
	// topic has the lag in each of its partitions.
	topic := func(name string, state extension.MirrorState, partitions int32, lag int64) mirror.MirroredTopic {
		return mirror.MirroredTopic{
			MirrorTopic: extension.MirrorTopic{
				Topic: name, Link: "east", SourceClusterID: link.SourceClusterID, State: state, Partitions: partitions,
			}, LagRecords: max(lag*int64(partitions), -1), LagMs: max(lag*10, -1),
			Leaders: transcript.Each(partitions, func(i int32) extension.MirrorPartition {
				return extension.MirrorPartition{
					Partition: i, HighWatermark: 1500, SourceEnd: 1500 + max(lag, 0), LagRecords: lag,
					LagMs: max(lag*10, -1),
				}
			}),
		}
	}
	status := func(link extension.MirrorLinkStatus, topics ...mirror.MirroredTopic) func(*command.Env) error {
		return func(e *command.Env) error {
			return showMirrors(e, mirror.Mirrors{Links: []extension.MirrorLinkStatus{link}, Topics: topics})
		}
	}
	orders, payments := topic("orders", extension.MirrorFollowing, 2, 0),
		topic("payments", extension.MirrorFollowing, 1, 400)

	cutOff, unknown := link, topic("orders", extension.MirrorFollowing, 200, -1)
	cutOff.Sync = &extension.MirrorSync{
		LastContact: transcript.Ago(time.Hour),
		Error:       "cannot connect to the source at kafka.east:9092: connection refused",
	}
	for i := range unknown.Leaders {
		unknown.Leaders[i].Error = cutOff.Sync.Error
	}

	troubled, failed, missed := link, topic("refunds", extension.MirrorFailed, 1, -1), orders
	troubled.Sync = &extension.MirrorSync{LastContact: transcript.Ago(time.Second), Problems: []extension.MirrorProblem{
		{Kind: "topic", Name: "audit", Detail: "another topic with this name exists in this cluster"},
	}}
	failed.Failure = &extension.MirrorFailure{
		Cause: extension.MirrorSourceTruncated, Detail: "the source ends at offset 1400",
	}
	missed.Missed = []extension.MissedRange{{Partition: 1, From: 100, To: 250}}

	omitting, kept := link, topic("refunds", extension.MirrorFailed, 1, -1)
	omitting.Sync = &extension.MirrorSync{LastContact: transcript.Ago(time.Second), Groups: 3, Omissions: []string{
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
	promote := func(result mirror.MirrorPromoted) func(*command.Env) error {
		result.Topics = []extension.MirrorTopic{planned}
		return func(e *command.Env) error { return showPromoted(e, "east", result) }
	}
	withPoint, atPoint := link, forced.MirrorTopic
	withPoint.Point = &extension.MirrorPointStatus{Time: 1_800_000_000_000, AgeMs: 1200, Lacks: []extension.MirrorProblem{
		{Kind: "topic", Name: "payments", Detail: "payments-0 is in its first copy"},
	}}
	atPoint.Promotion = &extension.MirrorPromotion{
		Forced: true, PointTime: withPoint.Point.Time, Partitions: forced.Promotion.Partitions,
	}
	force := func(topic extension.MirrorTopic, result mirror.ForcedPromotion) func(*command.Env) error {
		result.Topics, result.Unmirrored = []extension.MirrorTopic{topic}, lost
		return func(e *command.Env) error { return showForced(e, "east", result) }
	}
	return []transcript.Case{
		transcript.Of("mirror status", "no link",
			func(e *command.Env) error { return showMirrors(e, mirror.Mirrors{}) }),
		transcript.Of("mirror status", "caught up", status(link, orders)),
		transcript.Of("mirror status", "one topic is paused",
			status(link, orders, topic("refunds", extension.MirrorPaused, 1, -1))),
		transcript.Of("mirror status --verbose", "behind", status(link, orders, payments)),
		transcript.Of("mirror status", "the source is unreachable", status(cutOff, unknown)),
		transcript.Of("mirror status", "a failed topic, missed records and a name that is taken",
			status(troubled, missed, failed)),
		transcript.Of("mirror status", "a deleted topic, and what is not mirrored by design",
			status(omitting, orders, kept)),
		transcript.Of("mirror status", "the restore point lacks a topic", status(withPoint, orders, payments)),
		transcript.Of("mirror status", "after a forced promotion", status(promotedLink, forced)),
		transcript.Of("mirror status", "at the source of an interrupted switchover", func(e *command.Env) error {
			return showMirrors(e, mirror.Mirrors{Handovers: []extension.HandoverStatus{{
				HandoverID: extension.HandoverID{To: "west", Link: "east"}, Topics: []string{"orders"}, Closed: true,
			}}})
		}),
		transcript.Of("mirror promote east", "nothing is lost", promote(mirror.MirrorPromoted{Comparison: equal})),
		transcript.Of("mirror promote east", "from Apache Kafka", promote(mirror.MirrorPromoted{Comparison: silent})),
		transcript.Of("mirror promote east", "a late write",
			promote(mirror.MirrorPromoted{Comparison: silent, Unmirrored: lost})),
		transcript.Of("mirror promote east --dry-run", "the clusters differ",
			func(e *command.Env) error { return showComparison(e, different) }),
		transcript.Of("mirror promote east --force", "to a restore point",
			force(atPoint, mirror.ForcedPromotion{ForcePlan: mirror.ForcePlan{
				PointTime: withPoint.Point.Time, Discarded: []mirror.UnmirroredRange{{Topic: "orders", From: 60, To: 72}},
			}})),
		transcript.Of("mirror promote east --force --keep-all", "a group may repeat input",
			force(forced.MirrorTopic, mirror.ForcedPromotion{MayRepeat: []string{"billing"}})),
		transcript.Of("mirror switchover east", "nothing is lost", func(e *command.Env) error {
			promoted := mirror.MirrorPromoted{Topics: []extension.MirrorTopic{planned}, Comparison: equal}
			return showSwitchedOver(e, "east", mirror.SwitchedOver{MirrorPromoted: promoted, ReverseLink: "west"})
		}),
		transcript.Of("mirror follow east", "after a planned promotion", func(e *command.Env) error {
			return showFollowed(e, "east", mirror.Followed{MirrorDemoted: mirror.MirrorDemoted{Demoted: []string{"orders"}, ReopensSource: true}})
		}),
		transcript.Of("mirror follow west --source stele.west:9092", "a lost tail", func(e *command.Env) error {
			return showFollowed(e, "west", mirror.Followed{Reversed: []mirror.ReversedTopic{{Topic: "orders", Discarded: lost}}})
		}),
	}
}
