package rules

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

func TestMirrorFindingsSayWhatIsNotCopied(t *testing.T) {
	t.Parallel()
	type (
		link  = extension.MirrorLinkStatus
		topic = mirror.MirroredTopic
	)
	failsFor := func(d time.Duration) func(*link, *topic) {
		return func(_ *link, t *topic) {
			t.LagRecords, t.Leaders[0].Error = -1, "connection refused"
			t.Leaders[0].SourceSeen -= d.Milliseconds()
		}
	}
	promoted := func(sourceEnd int64) func(*link, *topic) {
		return func(l *link, t *topic) {
			l.State, t.State = extension.MirrorPromoted, extension.MirrorPromoted
			l.Sync.Error, l.Sync.LastContact = "connection refused", -1
			t.Promotion = &extension.MirrorPromotion{Forced: true, Partitions: []extension.PromotedPartition{{End: 5, SourceEnd: sourceEnd}}}
		}
	}
	for name, c := range map[string]struct {
		change        func(*link, *topic)
		checks, words string
	}{
		"a small lag":     {func(_ *link, t *topic) { t.LagRecords, t.LagMs = 3, 2000 }, "", "mirrors 1 topic, and is 3 records (2s) behind"},
		"a leader change": {failsFor(time.Second), "", "the lag of the link dr is unknown"},
		"a lost source":   {failsFor(time.Minute), MirrorStalled, "connection refused"},
		"a current restore point": {
			func(l *link, _ *topic) { l.Point = &extension.MirrorPointStatus{AgeMs: 2000} }, "", "restore point of the link dr is 2s old",
		},
		"no new restore points": {
			func(l *link, _ *topic) {
				l.Point = &extension.MirrorPointStatus{StalledMs: 61_000, Obstacle: "grant it there"}
			},
			MirrorPointImpaired, "grant it there",
		},
		"an interrupted forced promotion": {
			func(_ *link, t *topic) { t.State = extension.MirrorPromoting }, MirrorPromotionUnfinished, "neither read nor written",
		},
		"wrong credentials": {
			func(l *link, _ *topic) { l.Sync.Error, l.Sync.LastContact = "wrong password", -1 }, MirrorStalled, "wrong password",
		},
		"a throttle": {
			func(l *link, t *topic) { l.BytesPerSecond, t.LagRecords, t.LagMs = 1024, 9, 61_000 }, MirrorLagging, "throttled",
		},
		"a long pause": {
			func(_ *link, t *topic) { t.State, t.LagRecords, t.LagMs = extension.MirrorPaused, 9, 61_000 }, MirrorLagging, "resume",
		},
		"a pause, and a lost source": {func(l *link, t *topic) {
			l.State, t.State = extension.MirrorPaused, extension.MirrorPaused
			failsFor(time.Minute)(l, t)
		}, MirrorStalled, "connection refused"},
		"a truncation": {func(_ *link, t *topic) {
			t.State, t.Failure = extension.MirrorFailed, &extension.MirrorFailure{Cause: extension.MirrorSourceTruncated}
		}, MirrorFailed, "t (source-truncated)"},
		"a name that exists": {func(l *link, _ *topic) {
			l.Sync.Problems = []extension.MirrorProblem{{Kind: "topic", Name: "u", Detail: "it exists"}}
		}, MirrorIncomplete, "topic u: it exists"},
		"a missed range": {
			func(_ *link, t *topic) { t.Missed = []extension.MissedRange{{From: 3, To: 7}} }, MirrorRecordsMissing, "offsets 3 to 6",
		},
		"a source that was rebuilt empty": {func(_ *link, t *topic) {
			t.State, t.Failure = extension.MirrorFailed, &extension.MirrorFailure{Cause: extension.MirrorSourceDeleted}
		}, MirrorSourceEmptied, "only in this cluster"},
		"a source that was rebuilt empty after a promotion": {func(l *link, t *topic) {
			promoted(-1)(l, t)
			l.Sync = &extension.MirrorSync{PromotedAndGone: 1}
		}, MirrorSourceEmptied, "only in this cluster"},
		"a promotion whose source is gone": {promoted(-1), "", ""},
		"a promotion that lost nothing":    {promoted(5), "", ""},
		"a promotion that lost records":    {promoted(9), MirrorRecordsMissing, "offsets 5 to 8"},
	} {
		s := healthySnapshot()
		l := link{Name: "dr", State: extension.MirrorFollowing, Sync: &extension.MirrorSync{LastContact: s.Now.UnixMilli()}}
		mirrored := topic{
			MirrorTopic: extension.MirrorTopic{Topic: "t", Link: "dr", State: extension.MirrorFollowing},
			Leaders:     []extension.MirrorPartition{{SourceSeen: s.Now.UnixMilli()}},
		}
		c.change(&l, &mirrored)
		s.Mirrors = mirror.Mirrors{Links: []link{l}, Topics: []topic{mirrored}}
		report := s.Diagnose()
		var checks []string
		for _, f := range report.Findings {
			checks = append(checks, f.Check)
		}
		text := fmt.Sprint(report.Findings, Summaries(report.Notes))
		if strings.Join(checks, " ") != c.checks || !strings.Contains(text, c.words) {
			t.Errorf("%s: want %q with %q, got %q: %s", name, c.checks, c.words, checks, text)
		}
	}
}

func TestTheRecordsThatAFailbackRemovesAreNotCalledUnacknowledged(t *testing.T) {
	t.Parallel()
	s := ordinarySnapshot()
	s.Mirrors.Topics = []mirror.MirroredTopic{{MirrorTopic: extension.MirrorTopic{Topic: "t"}}}
	s.happened(time.Minute, events.Event{Kind: events.Truncation, Reason: events.LogDiverged, Topic: "t"})
	notes := fmt.Sprint(Summaries(s.Diagnose().Notes))
	if !strings.Contains(notes, "records of a mirror") || strings.Contains(notes, "acknowledged") {
		t.Errorf("want a note about the mirror that says nothing about acknowledgements, got %s", notes)
	}
}
