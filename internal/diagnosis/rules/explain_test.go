package rules

import (
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/base/kafka"
)

func TestEveryFindingOfAPartitionIsCountedInWords(t *testing.T) {
	t.Parallel()
	for _, finding := range findingsBySeverity {
		if words := countedAs[finding]; words == "" || strings.Contains(words, "-") {
			t.Errorf("%s is counted as %q, want plain words", finding, words)
		}
	}
}

// Each partition state yields its finding and text. The group verdict counts the findings by severity.
func TestExplainVerdicts(t *testing.T) {
	t.Parallel()
	now := time.UnixMilli(1_700_000_000_000)
	ago := func(d time.Duration) *time.Time { at := now.Add(-d); return &at }
	well := func() PartitionExplanation {
		p := NewPartitionExplanation(kafka.TopicPartition{Topic: "t", Partition: 0}, 50, 3, "")
		p.Leader, p.LeaderEpoch, p.LogStart, p.HighWatermark, p.LastStableOffset = 1, 4, 0, 100, 100
		p.ResolvedEpoch, p.EpochEnd, p.MemberID = 3, 80, "m"
		p.LogStartTime, p.NextTime, p.LogEndTime = ago(100*time.Minute), ago(50*time.Minute), ago(time.Second)
		p.Retention = RetentionPolicy{Deletes: true, Ms: (7 * 24 * time.Hour).Milliseconds(), Bytes: -1}
		return p
	}
	rate := func(v float64) *float64 { return &v }
	for name, c := range map[string]struct {
		change  func(*PartitionExplanation)
		finding string
		words   string
	}{
		"behind": {
			func(*PartitionExplanation) {}, FindingBehind, "50 records behind, the first of them 50m old",
		},
		"fine": {func(p *PartitionExplanation) {
			p.CommittedOffset = 100
			p.EpochEnd = 100
		}, FindingFine, "caught up"},
		"topic gone": {
			func(p *PartitionExplanation) { p.TopicGone = true }, FindingTopicGone, "does not exist any more",
		},
		"no leader": {func(p *PartitionExplanation) {
			p.Leader, p.HighWatermark = -1, -1
		}, FindingUnavailable, "no leader"},
		"cut": {
			func(p *PartitionExplanation) { p.EpochEnd = 40 }, FindingTruncated,
			"differs from 40 on or below, 10 records before",
		},
		"beyond the end of the current epoch": {func(p *PartitionExplanation) {
			p.CommittedOffset, p.CommittedEpoch, p.ResolvedEpoch, p.EpochEnd = 500, 4, 4, 100
		}, FindingAboveLogEnd, "was set wrongly"},
		"may be reading": {func(p *PartitionExplanation) {
			p.trouble, p.mayBeReading = GroupStalled, true
		}, FindingNoNewCommit, "may be reading"},
		"stranger": {func(p *PartitionExplanation) {
			p.ResolvedEpoch, p.EpochEnd = 2, 90
		}, FindingHistory, "records of epoch 2 up to 90 instead"},
		"at risk": {func(p *PartitionExplanation) {
			p.Retention.Ms = (55 * time.Minute).Milliseconds()
		}, FindingAtRisk, "retention may delete from 50 on in 5m"},
		"at risk, bytes": {func(p *PartitionExplanation) {
			p.Size, p.Retention.Bytes = 1000, 550
		}, FindingAtRisk, "in 5m"},
		"bytes alone": {func(p *PartitionExplanation) {
			p.Size, p.Retention.Bytes, p.Retention.Ms = 1000, 550, -1
		}, FindingAtRisk, "in 5m"},
		"ninety seconds": {func(p *PartitionExplanation) {
			p.NextTime = ago(90 * time.Second)
		}, FindingBehind, "1m30s old"},
		"compacted": {func(p *PartitionExplanation) {
			p.Retention.Ms, p.Retention.Deletes = 1, false
		}, FindingBehind, "50 records behind"},
		"no commit": {func(p *PartitionExplanation) {
			p.CommittedOffset = -1
		}, FindingNoCommit, "auto.offset.reset"},
		"transaction": {func(p *PartitionExplanation) {
			p.LastStableOffset, p.OpenTransactionFrom, p.OpenProducer = 50, 50, 77
		}, FindingTransaction, "producer id 77 is open from 50 on"},
		"catching up": {func(p *PartitionExplanation) {
			p.ProduceRate, p.ConsumeRate = rate(5), rate(10)
		}, FindingBehind, "caught up in 10s"},
		"falling behind": {func(p *PartitionExplanation) {
			p.ProduceRate, p.ConsumeRate = rate(10), rate(5)
		}, FindingBehind, "it falls behind"},
		"stuck": {func(p *PartitionExplanation) {
			p.ProduceRate, p.ConsumeRate = rate(10), rate(0)
		}, FindingBehind, "no progress"},
		"another's": {
			func(p *PartitionExplanation) { p.MemberID = "" }, FindingUnassigned, "no member has this partition",
		},
		"no epoch": {func(p *PartitionExplanation) {
			p.CommittedEpoch, p.ResolvedEpoch, p.EpochEnd = -1, -1, -1
		}, FindingBehind, "50 records behind"},
	} {
		p := well()
		c.change(&p)
		measure(&p, now)
		p.diagnose(true)
		if p.Finding != c.finding || !strings.Contains(p.Verdict, c.words) {
			t.Errorf("%s: %s: %s", name, p.Finding, p.Verdict)
		}
	}
	findings := []string{FindingTopicGone, FindingBehind, FindingFine}
	x := Explanation{Members: []groups.GroupMember{{}}}
	for range findings {
		x.Partitions = append(x.Partitions, well())
	}
	x.Partitions[0].TopicGone = true
	x.Partitions[2].CommittedOffset, x.Partitions[2].EpochEnd = 100, 100
	for i := range x.Partitions {
		measure(&x.Partitions[i], now)
	}
	x.diagnose()
	if x.Summary != "of 3 partitions: 1 deleted, 1 behind, 1 fine" || !strings.Contains(x.Verdict, "no longer exists") {
		t.Errorf("want the most severe finding as the verdict, and all counted; got %q and %q", x.Verdict, x.Summary)
	}
	if !slices.IsSorted([]int{
		slices.Index(findingsBySeverity, FindingTopicGone), slices.Index(findingsBySeverity, FindingBehind),
		slices.Index(findingsBySeverity, FindingFine),
	}) {
		t.Error("the order of gravity")
	}
}

func TestLongestRetentionPredictsNoDeletion(t *testing.T) {
	t.Parallel()
	now := time.Now()
	p := PartitionExplanation{
		Lag: 5, HighWatermark: 5, NextTime: &now, LogStartTime: new(now.Add(-time.Hour)), LogEndTime: &now, Size: 100,
	}
	p.Retention.Deletes, p.Retention.Ms, p.Retention.Bytes = true, math.MaxInt64, math.MaxInt64
	if left, ok := p.untilRetention(now); ok {
		t.Errorf("deletion predicted in %v", left)
	}
}

// measure sets the lag that a leader would report for a partition without markers.
func measure(p *PartitionExplanation, now time.Time) {
	if p.CommittedOffset < 0 {
		return
	}
	measured := groups.PartitionLag{HighWatermark: p.HighWatermark, Lag: max(0, p.HighWatermark-max(p.CommittedOffset, p.LogStart))}
	if measured.Lag == 0 {
		measured.LagTime = new(groups.Seconds(0))
	}
	p.SetLag(measured, now)
}
