package rules

import (
	"fmt"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/saturate"
)

// Values of PartitionExplanation.Finding, most severe first. They describe the committed offset, where the partition's
// next owner would start; a running consumer may be further ahead.
const (
	FindingTopicGone     = "topic-gone"
	FindingUnavailable   = "unavailable"
	FindingTruncated     = "truncated"
	FindingRemoved       = "offset-removed"
	FindingEpochUnknown  = "epoch-unknown"
	FindingBelowLogStart = "below-log-start"
	FindingAboveLogEnd   = "above-log-end"
	FindingStuck         = "stuck"
	FindingNoNewCommit   = "no-new-commit"
	FindingAtRisk        = "at-risk"
	FindingRedelivered   = "redelivered"
	FindingHistory       = "history-differs"
	FindingUnassigned    = "nobody-consumes"
	FindingTransaction   = "open-transaction"
	FindingHot           = "hot-partition"
	FindingFallingBehind = "falling-behind"
	FindingNoCommit      = "no-commit"
	FindingAheadOfMirror = "ahead-of-mirror"
	FindingBehind        = "behind"
	FindingUnchecked     = "unchecked"
	FindingFine          = "fine"
)

var findingsBySeverity = []string{
	FindingTopicGone, FindingUnavailable, FindingTruncated, FindingRemoved, FindingEpochUnknown,
	FindingBelowLogStart, FindingAboveLogEnd, FindingStuck, FindingNoNewCommit, FindingAtRisk, FindingHistory,
	FindingUnassigned, FindingTransaction, FindingRedelivered, FindingHot, FindingFallingBehind, FindingNoCommit,
	FindingAheadOfMirror, FindingBehind, FindingUnchecked, FindingFine,
}

// A partition is hot when it is at least hotLag records behind, and got hotFactor times as many as the others within
// TrafficWindow.
const (
	hotLag        = 100
	hotFactor     = 5
	TrafficWindow = 15 * time.Minute
)

// atRisk reports whether retention may delete unconsumed records within riskTime or half of retention.ms, whichever is
// shorter.
func (p *PartitionExplanation) atRisk() bool {
	near := riskTime
	if p.Retention.Ms >= 0 && p.Retention.Ms/2 < near.Milliseconds() {
		near = time.Duration(p.Retention.Ms/2) * time.Millisecond
	}
	return p.UntilRetention != nil && time.Duration(*p.UntilRetention) < near
}

// SetLag takes over the measured lag, and computes the stable lag and the time until retention.
func (p *PartitionExplanation) SetLag(measured groups.PartitionLag, now time.Time) {
	if measured.HighWatermark < 0 || p.HighWatermark < 0 {
		return
	}
	// The lag was measured later than the other offsets. Records that have arrived meanwhile are in no open transaction.
	if p.LastStableOffset >= p.HighWatermark {
		p.LastStableOffset = measured.HighWatermark
	}
	p.HighWatermark, p.Lag, p.LagTime, p.Ignored = measured.HighWatermark, measured.Lag, measured.LagTime, measured.Ignored
	p.InGaps = measured.InGaps
	if p.LastStableOffset >= 0 {
		p.StableLag = max(0, p.Lag-max(0, p.HighWatermark-p.LastStableOffset))
	}
	// Apache Kafka does not know when a record has arrived.
	if p.LagTime == nil && p.NextTime != nil {
		p.LagTime = new(groups.Seconds(max(0, now.Sub(*p.NextTime))))
	}
	if left, ok := p.untilRetention(now); ok {
		s := groups.Seconds(left)
		p.UntilRetention = &s
	}
}

// untilRetention returns the time until retention may delete the first unconsumed record. It is a lower bound, because
// whole segments are deleted. Size-based retention is extrapolated from the log's average write rate.
func (p *PartitionExplanation) untilRetention(now time.Time) (left time.Duration, ok bool) {
	if !p.Retention.Deletes || p.CommittedOffset < p.LogStart || p.Lag <= 0 {
		return 0, false
	}
	if keep := saturate.Millis(saturate.Add(p.Retention.Ms, p.Retention.WaitMs)); p.Retention.Ms >= 0 && keep < saturate.MaxDuration && p.NextTime != nil {
		left, ok = max(0, p.NextTime.Add(keep).Sub(now)), true
	}
	if p.Retention.Bytes >= 0 && p.Size > 0 && p.HighWatermark > p.LogStart && p.LogStartTime != nil &&
		p.LogEndTime != nil {
		perRecord := float64(p.Size) / float64(p.HighWatermark-p.LogStart)
		span := p.LogEndTime.Sub(*p.LogStartTime).Seconds()
		if headroom := float64(p.Retention.Bytes) - perRecord*float64(p.Lag); span > 0 {
			bySize := saturate.Seconds(max(0, headroom) / (float64(p.Size) / span))
			if bySize < saturate.MaxDuration && (!ok || bySize < left) {
				left, ok = bySize, true
			}
		}
	}
	return left, ok
}

// diagnose sets the finding of each partition and summarizes them in the group's verdict.
func (x *Explanation) diagnose() {
	for i := range x.Partitions {
		p := &x.Partitions[i]
		p.group = x.Group
		if x.Protocol == groups.ShareProtocol {
			x.diagnoseShare(p)
		} else {
			p.diagnose(len(x.Members) > 0)
			if p.Finding == FindingUnassigned && len(x.Members) == 0 && p.CommittedSince == nil {
				p.Advice += ", unless they use assign(): these brokers do not tell when the group last committed"
			}
			if p.Finding == FindingUnassigned && len(x.Members) == 0 && p.CommittedSince != nil {
				p.Advice += "; if they are running, stele doctor shows the clients that fail before they join"
			}
			if p.Finding == FindingUnassigned && strings.HasSuffix(x.State, "Rebalance") {
				p.Advice = "the group is rebalancing, and assigns its partitions when that has finished"
			}
			isKeptOut := x.rejectedConsumer() != nil || x.hasProblem(GroupRebalancing) || x.hasProblem(GroupDenied)
			if p.Finding == FindingUnassigned && isKeptOut {
				p.Advice = "" // a consumer has been started, and the reason why it does not consume has its own advice
			}
		}
	}
	x.deferToHindrance()
	x.summarize()
}

func (p *PartitionExplanation) setFinding(finding, verdict, advice string) {
	p.Finding, p.Verdict, p.Advice = finding, verdict, advice
}

func (p *PartitionExplanation) diagnose(members bool) {
	if p.diagnoseMirror() || p.diagnoseFromEvents() || p.diagnosePosition() {
		return
	}
	p.diagnoseProgress(members)
	p.diagnoseTier()
}

// anyOffset stands in a command for an offset that the user must choose.
const anyOffset = "OFFSET"

// resetCommand returns the command, in backticks, that moves a group in one partition. With only the topic's name, the
// command would move the group in all partitions.
func resetCommand(group string, at kafka.TopicPartition, to any) string {
	return "`" + groups.GroupCommand("reset-offsets", group, "--topic", groups.SelectionOf(at), "--to", fmt.Sprint(to)) + "`"
}

func (p *PartitionExplanation) resetTo(offset any) string {
	return resetCommand(p.group, p.TopicPartition(), offset)
}

// diagnosePosition sets a finding and returns true if the committed offset is missing, invalid or cannot be checked.
func (p *PartitionExplanation) diagnosePosition() bool {
	switch {
	case p.TopicGone:
		p.setFinding(FindingTopicGone, "the topic or the partition does not exist any more; the commit was left behind",
			fmt.Sprintf("if this is intended, run stele group delete or let the offset expire; a new topic %s would not start at this offset", p.Topic))
	case p.Leader >= 0 && (p.HighWatermark < 0 || p.LogStart < 0):
		cause := "its leader has not reported its offsets: it may be unreachable from here, or newly elected"
		if p.LogStart >= 0 {
			cause = "its leader has not reported how far it can be read, as after an election while too few replicas are in sync"
		}
		if p.Error != "" {
			cause += " (" + p.Error + ")"
		}
		p.setFinding(FindingUnavailable, cause, fmt.Sprintf("try again in a minute; if this stays, stele topic describe %s "+
			"shows its replicas and its leader: check that this broker runs, and can be reached from here", p.Topic))
	case p.Leader < 0:
		cause := "no leader"
		if p.Error != "" {
			cause += " (" + p.Error + ")"
		}
		p.setFinding(FindingUnavailable, cause+": the partition cannot be read or written",
			fmt.Sprintf("stele topic describe %s shows its replicas, and what the election waits for; start those of their "+
				"brokers that are down", p.Topic))
	case p.Ignored:
		p.setFinding(FindingFine, "the group no longer reads this topic, or is declared not to commit in it", "")
	case p.CommittedOffset < 0 && p.Lag > 0 && p.MemberID == "":
		p.setFinding(FindingUnassigned, p.behind()+"; nothing is committed, and no member has this partition",
			"start its consumers with auto.offset.reset=earliest; with latest they skip these records")
	case p.CommittedOffset < 0 && p.trouble == GroupStalled:
		p.setFinding(FindingStuck, p.behind()+"; nothing is committed", "")
	case p.CommittedOffset < 0:
		p.setFinding(FindingNoCommit, "nothing is committed: consumers start according to auto.offset.reset", "")
		if p.MemberID != "" {
			p.Verdict = "assigned, and nothing is committed yet: after a restart the consumer applies auto.offset.reset again, " +
				"and so may repeat or skip records; this needs no action if it has only just started"
		}
	case p.CommittedEpoch >= 0 && p.CommittedEpoch == p.LeaderEpoch && p.ResolvedEpoch >= 0 && p.EpochEnd < p.CommittedOffset:
		// A leader does not truncate within its epoch, so this log has never had that offset.
		p.setFinding(FindingAboveLogEnd,
			fmt.Sprintf("the commit is %s beyond the end of the log at %d, and has the current epoch: the offset was set wrongly, "+
				"or belongs to another log", humanize.Plural(int(p.CommittedOffset-p.EpochEnd), "record"), p.EpochEnd),
			fmt.Sprintf("the stele and Java consumers resume at %d, and others may apply auto.offset.reset; choose the offset with %s",
				p.EpochEnd, p.resetTo(anyOffset)))
	case p.CommittedEpoch >= 0 && p.ResolvedEpoch >= 0 && p.EpochEnd < p.CommittedOffset:
		loss := "an unclean election truncated records below the commit"
		if p.uncleanElectionBelow(p.CommittedOffset) == nil { // a power loss or a restore has the same effect
			loss = "the log lacks records below the commit, as when an unclean election truncated them"
		}
		p.setFinding(FindingTruncated,
			fmt.Sprintf("%s: the log differs from %d on or below, %s before the commit",
				loss, p.EpochEnd, humanize.Plural(int(p.CommittedOffset-p.EpochEnd), "record")),
			fmt.Sprintf("the stele and Java consumers resume at %d; the records they processed at %d to %d are gone",
				p.EpochEnd, p.EpochEnd, p.CommittedOffset-1))
		p.Verdict += p.truncationCause(p.CommittedOffset)
	case p.CommittedEpoch >= 0 && p.ResolvedEpoch < 0 && p.CommittedEpoch > p.LeaderEpoch && p.LeaderEpoch >= 0:
		p.setFinding(FindingEpochUnknown,
			fmt.Sprintf("epoch %d was committed, and the partition is only at %d: the topic was recreated, or the commit comes from another cluster",
				p.CommittedEpoch, p.LeaderEpoch),
			"its consumers will jump as their auto.offset.reset says; choose the offset with "+p.resetTo(anyOffset))
	case p.CommittedOffset < p.LogStart:
		p.setFinding(FindingBelowLogStart,
			fmt.Sprintf("%s: the log starts at %d", p.deletedText(p.CommittedOffset, p.LogStart), p.LogStart),
			fmt.Sprintf("write the deleted records again if they are needed, and check the consumers' setting: "+
				"with auto.offset.reset=earliest its consumers continue at %d; with latest they skip %s more",
				p.LogStart, humanize.Plural(int(outsideGaps(p.events, p.LogStart, p.HighWatermark)), "record")))
		p.Verdict += p.deletionCause(p.CommittedOffset)
		if p.MemberID != "" {
			p.Verdict += "; its member may have read some of them without committing"
		}
	case p.CommittedOffset > p.HighWatermark && p.CommittedEpoch >= 0 && p.ResolvedEpoch < 0:
		p.setFinding(FindingAboveLogEnd,
			fmt.Sprintf("the commit is %s beyond the end of the log at %d, and the leader cannot resolve its epoch %d",
				humanize.Plural(int(p.CommittedOffset-p.HighWatermark), "record"), p.HighWatermark, p.CommittedEpoch),
			"its consumers will jump as their auto.offset.reset says; choose the offset with "+p.resetTo(anyOffset))
		p.Verdict += p.truncationCause(p.CommittedOffset)
	case p.CommittedOffset > p.HighWatermark && p.CommittedEpoch < 0:
		p.setFinding(FindingAboveLogEnd,
			fmt.Sprintf("the commit is %s beyond the end of the log at %d, and has no epoch: the log was truncated or recreated, or the offset was set wrongly or belongs to another log",
				humanize.Plural(int(p.CommittedOffset-p.HighWatermark), "record"), p.HighWatermark),
			"its consumers will jump as their auto.offset.reset says; commit with epochs, and choose the offset with "+p.resetTo(anyOffset))
		p.Verdict += p.truncationCause(p.CommittedOffset)
	case p.CommittedEpoch >= 0 && p.ResolvedEpoch >= 0 && p.ResolvedEpoch < p.CommittedEpoch:
		p.setFinding(FindingHistory,
			fmt.Sprintf("the leader knows no epoch %d, and has records of epoch %d up to %d instead: any consumed records of epoch %d have been replaced",
				p.CommittedEpoch, p.ResolvedEpoch, p.EpochEnd, p.CommittedEpoch),
			"compare the consumed records with the log below the commit; clients cannot detect this")
	default:
		return false
	}
	return true
}

// behind describes the lag, such as "5 records behind, the first of them 2m old".
func (p *PartitionExplanation) behind() string {
	text := humanize.Plural(int(p.Lag), "record") + " behind"
	if p.LagTime != nil && p.Lag > 0 {
		text += ", the first of them " + humanize.Duration(p.LagTime.OrZero()) + " old"
	}
	return text
}

// diagnoseProgress sets the finding for a valid committed offset, based on its lag.
func (p *PartitionExplanation) diagnoseProgress(members bool) {
	behind := p.behind()
	hasConsumer := p.MemberID != "" || p.consumedManually
	switch {
	case p.trouble == GroupStalled && p.mayBeReading && !p.atRisk():
		p.setFinding(FindingNoNewCommit, fmt.Sprintf("the committed offset stays at %d, although its consumer may be reading; %s",
			p.CommittedOffset, behind), "")
	case p.trouble == GroupStalled && !p.atRisk():
		p.setFinding(FindingStuck, fmt.Sprintf("no progress at offset %d; %s", p.CommittedOffset, behind), "")
	case p.atRisk():
		p.setFinding(FindingAtRisk, fmt.Sprintf("%s; retention may delete from %d on in %s", behind, p.CommittedOffset,
			humanize.Duration(time.Duration(*p.UntilRetention))),
			fmt.Sprintf(
				"start or speed up the consumers, or keep records longer with stele topic alter %s --config retention.ms=... "+
					"(now %s and %s)", p.Topic,
				config.ReadableSetting("retention.ms", p.Retention.Ms), config.ReadableSetting("retention.bytes", p.Retention.Bytes)))
	case p.Lag > 0 && p.StableLag == 0, p.trouble == GroupBlocked: // the latter can be at a marker before it
		p.setFinding(FindingTransaction,
			fmt.Sprintf("%s; read_committed consumers cannot read beyond offset %d", behind,
				p.LastStableOffset),
			fmt.Sprintf("stele topic producers %s --partition %d --open shows whose transaction is open", p.Topic,
				p.Partition))
		if p.OpenTransactionFrom >= 0 {
			p.Verdict += fmt.Sprintf(": the transaction of producer id %d is open from %d on", p.OpenProducer,
				p.OpenTransactionFrom)
		}
		if p.OpenTransactionalID != "" {
			p.Verdict += fmt.Sprintf(" (transactional id %q)", p.OpenTransactionalID)
			p.Advice = "have that producer commit or abort, or wait for its transaction.timeout.ms; stele txn describe shows since when it is open"
		}
	case p.Lag > 0 && !hasConsumer && members:
		p.setFinding(FindingUnassigned, behind+"; no member has this partition",
			"do the members subscribe to "+p.Topic+"? stele group describe shows their assignments")
	case p.Lag > 0 && !hasConsumer:
		p.setFinding(FindingUnassigned, behind+"; no consumer reads them", "start its consumers")
	case p.Lag >= hotLag && p.RecentElsewhere >= 0 && p.Recent >= max(hotLag, hotFactor*p.RecentElsewhere):
		p.setFinding(FindingHot,
			fmt.Sprintf("%s; it got %d records in the last %s, the topic's other partitions %d on average", behind,
				p.Recent, humanize.Duration(TrafficWindow), p.RecentElsewhere),
			"look at the producers' keys or partitioner; more members do not help, since one partition is read by one member")
	case p.trouble == GroupFallingBehind:
		p.setFinding(FindingFallingBehind, behind+", and the lag has been growing for minutes", "")
	case p.Lag > 0:
		p.setFinding(FindingBehind, behind, "")
		if p.ConsumeRate != nil && p.ProduceRate != nil {
			p.Verdict += fmt.Sprintf("; %.0f/s are written, %.0f/s consumed", *p.ProduceRate, *p.ConsumeRate)
			switch gain := *p.ConsumeRate - *p.ProduceRate; {
			case *p.ConsumeRate == 0:
				p.Verdict += ": no progress"
				p.Advice = "check the consumer's log: it may be stuck on a record or slow to commit"
			case gain > 0:
				p.Verdict += ": caught up in " + humanize.Duration(saturate.Seconds(float64(p.Lag)/gain))
			default:
				p.Verdict += ": it falls behind"
				p.Advice = "if this lasts, and stele doctor finds no cause, add members (at most one per partition), or " +
					"reduce the processing time per record"
			}
		}
	case p.CommittedEpoch < 0:
		p.setFinding(FindingUnchecked, "caught up; the commit has no epoch: its consumer would not be told of a truncation",
			"commit records or positions, not bare offsets")
	default:
		p.setFinding(FindingFine, "caught up", "")
	}
}

// deletedText describes the loss of the unconsumed offsets [from, to).
func (p *PartitionExplanation) deletedText(from, to int64) string {
	count := outsideGaps(p.events, from, to)
	if count == 0 {
		return "the commit is in a gap that was deleted, so no record is lost"
	}
	if to-from == 1 {
		return fmt.Sprintf("the record at %d was deleted before it was consumed", from)
	}
	return fmt.Sprintf("%d records from %d to %d were deleted before they were consumed", count, from, to-1)
}
