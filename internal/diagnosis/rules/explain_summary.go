package rules

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
)

// This file turns the findings of many partitions into a few lines.

// maxSeparate is how many partitions with the same finding or remark are reported one by one.
const maxSeparate = 3

// headlines has the verdict for each finding that can be the most severe one. %s stands for the partitions.
var headlines = map[string]string{
	FindingTopicGone:     "has an offset for %s, which no longer exists",
	FindingUnavailable:   "cannot read %s: no leader is available",
	FindingTruncated:     "has read records of %s that the cluster has since lost",
	FindingRemoved:       "has lost its committed offset in %s",
	FindingEpochUnknown:  "has a position in %s that belongs to an earlier topic or another cluster",
	FindingBelowLogStart: "has missed records of %s, which were deleted before it committed them",
	FindingAboveLogEnd:   "has a position in %s that lies beyond the last record",
	FindingHistory:       "has consumed records in %s that were replaced",
	FindingUnassigned:    "has records waiting in %s, and no consumer for them",
	FindingTransaction:   "has reached an open transaction in %s",
	FindingRedelivered:   "gets the same records again and again in %s",
	FindingHot:           "lags in %s, where far more records are written than in the other partitions",
	FindingNoCommit:      "has not committed an offset in %s yet",
	FindingAheadOfMirror: "waits in %s for records that the mirror has not copied yet",
}

// countedAs has the words that follow the number of partitions with each finding, as in "6 without a consumer".
var countedAs = map[string]string{
	FindingTopicGone: "deleted", FindingUnavailable: "unavailable", FindingTruncated: "with lost records",
	FindingRemoved: "with a removed position", FindingEpochUnknown: "with a position from another log",
	FindingBelowLogStart: "with records deleted unread", FindingAboveLogEnd: "with a position beyond the end",
	FindingStuck: "stuck", FindingNoNewCommit: "without a new commit", FindingAtRisk: "about to lose unread records",
	FindingHistory: "with replaced records", FindingUnassigned: "without a consumer",
	FindingTransaction: "waiting for a transaction", FindingRedelivered: "with repeated deliveries",
	FindingHot: "with far more writes than the others", FindingFallingBehind: "falling behind",
	FindingNoCommit: "without a commit", FindingAheadOfMirror: "waiting for the mirror", FindingBehind: "behind",
	FindingUnchecked: "caught up as far as can be checked", FindingFine: "fine",
}

// Healthy reports whether a finding needs no attention.
func Healthy(finding string) bool {
	return finding == FindingFine || finding == FindingUnchecked || finding == FindingBehind
}

// isWithoutProgress reports whether a finding says that the commits of a running consumer do not keep up.
func isWithoutProgress(finding string) bool {
	return finding == FindingStuck || finding == FindingNoNewCommit || finding == FindingFallingBehind
}

// Rank ranks a finding; the most severe has the lowest value.
func Rank(finding string) int { return slices.Index(findingsBySeverity, finding) }

// TopicPartition returns the partition.
func (p *PartitionExplanation) TopicPartition() kafka.TopicPartition {
	return partitionID(p.Topic, p.Partition)
}

func whereExplained(partitions []*PartitionExplanation) string {
	var all []kafka.TopicPartition
	for _, p := range partitions {
		all = append(all, p.TopicPartition())
	}
	return namePartitions(all)
}

// summarize sets Verdict, Summary and Notes from the problems and the findings of the partitions.
func (x *Explanation) summarize() {
	byFinding := map[string][]*PartitionExplanation{}
	for i := range x.Partitions {
		p := &x.Partitions[i]
		byFinding[p.Finding] = append(byFinding[p.Finding], p)
	}
	var present, counts []string
	x.Notes = []Finding{}
	for _, finding := range findingsBySeverity {
		if partitions := byFinding[finding]; len(partitions) > 0 {
			present, counts = append(present, finding), append(counts, fmt.Sprintf("%d %s", len(partitions), countedAs[finding]))
			x.addNotes(finding, partitions)
		}
	}
	x.noteMissingEpochs()
	if len(present) == 0 {
		x.Verdict = sentence(x.verdict("", nil))
		return
	}
	x.Verdict = sentence(x.verdict(present[0], byFinding[present[0]]))
	x.Summary = "of " + humanize.Plural(len(x.Partitions), "partition") + ": " + strings.Join(counts, ", ")
	switch hasOffsets := len(x.Partitions) > len(byFinding[FindingRemoved]); {
	case len(x.Members) > 0 || x.Protocol == groups.ShareProtocol || !hasOffsets:
	case x.ManualAssignment:
		x.Summary += "; its consumers use assign(): they commit regularly, and are not members"
	default:
		x.Summary += "; it has no member, and its position can expire if no consumer returns (by default after 7 days)"
	}
}

// noteOn returns the finding of some partitions. The example is the first of its Partitions.
func noteOn(check string, example *PartitionExplanation, all ...*PartitionExplanation) Finding {
	f := Finding{
		Check: check, Severity: Warning, Partitions: PartitionList{example.TopicPartition()},
		Summary: fmt.Sprintf("%s: %s", example.TopicPartition(), example.Verdict), Advice: example.Advice,
	}
	if Healthy(check) {
		f.Severity = Info
	}
	for _, p := range all {
		if p != example {
			f.Partitions = append(f.Partitions, p.TopicPartition())
		}
	}
	return f
}

// addNotes describes partitions with the same finding one by one, or by the example of the partition that is furthest behind.
func (x *Explanation) addNotes(finding string, partitions []*PartitionExplanation) {
	if finding == FindingTransaction { // Problems describes the transactions that have blocked the group for long
		partitions = slices.DeleteFunc(slices.Clone(partitions), func(p *PartitionExplanation) bool {
			return p.trouble == GroupBlocked
		})
	}
	hasOneCause := finding == FindingTransaction && len(partitions) > 1 &&
		!slices.ContainsFunc(partitions, func(p *PartitionExplanation) bool {
			return p.OpenProducer != partitions[0].OpenProducer
		})
	switch {
	case finding == FindingFine || finding == FindingUnchecked:
	case isWithoutProgress(finding): // Problems has more about them
	case len(partitions) <= maxSeparate && !hasOneCause:
		for _, p := range partitions {
			x.Notes = append(x.Notes, noteOn(finding, p))
		}
	default:
		behind := func(p *PartitionExplanation) int64 { return p.HighWatermark - p.CommittedOffset }
		furthest := slices.MaxFunc(partitions, func(a, b *PartitionExplanation) int {
			return cmp.Compare(behind(a), behind(b))
		})
		n := noteOn(finding, furthest, partitions...)
		if finding == FindingBehind && n.Advice == "" {
			return // Summary counts them, and some lag is normal
		}
		n.Summary = fmt.Sprintf("%s, for example %s", whereExplained(partitions), n.Summary)
		x.Notes = append(x.Notes, n)
	}
}

// noteMissingEpochs adds one note for all commits that lack a leader epoch. Some clients never send one.
func (x *Explanation) noteMissingEpochs() {
	var bare []*PartitionExplanation
	for i, p := range x.Partitions {
		if p.CommittedOffset >= 0 && p.CommittedEpoch < 0 && Healthy(p.Finding) {
			bare = append(bare, &x.Partitions[i])
		}
	}
	if len(bare) == 0 || x.Protocol == groups.ShareProtocol {
		return
	}
	n := noteOn(FindingUnchecked, bare[0], bare...)
	n.Summary = whereExplained(bare) + ": the commit has no epoch, as with older clients; that is harmless, except that " +
		"its consumer would not be told if the cluster lost records that it has read"
	n.Advice = ""
	x.Notes = append(x.Notes, n)
}

// verdict returns the most important fact. worst is the most severe finding, which the given partitions have; it is
// empty if the group has no partitions.
func (x *Explanation) verdict(worst string, partitions []*PartitionExplanation) string {
	group := "group " + x.Group
	isNews := func(p Finding) bool {
		// A consumer that was denied has usually exited, so its denial stays the reason for an idle group.
		return x.At.Sub(p.Time) < RecentTime || (p.Check == GroupDenied && len(x.Members) == 0)
	}
	news := slices.IndexFunc(x.Problems, isNews)
	leading := slices.IndexFunc(x.Observations, func(o Finding) bool { return o.leads })
	saysLittle := worst == "" || worst == FindingNoCommit || Healthy(worst)
	throttle := slices.IndexFunc(x.Observations, func(o Finding) bool { return o.isThrottle })
	switch {
	case x.NotReady != "":
		return group + " has no task assigned, because " + x.NotReady
	case throttle >= 0 && isWithoutProgress(worst):
		return x.Observations[throttle].Summary
	case news >= 0 && worst != FindingUnavailable && worst != FindingTruncated:
		return x.Problems[news].Summary
	case worst == FindingUnassigned && x.rejectedConsumer() != nil:
		return x.rejectedConsumer().Summary
	case leading >= 0 && saysLittle:
		return x.Observations[leading].Summary
	case worst == "" && len(x.Members) == 0:
		return group + " has no member and no committed offset: it has expired or was never used"
	case worst == "":
		return fmt.Sprintf("%s has %s, and no partition is assigned or committed: the subscription may match no topic",
			group, humanize.Plural(len(x.Members), "member"))
	case worst == FindingUnavailable && slices.ContainsFunc(partitions, func(p *PartitionExplanation) bool { return p.Leader >= 0 }):
		return fmt.Sprintf("%s may be unable to read %s: no leader has reported the offsets", group, whereExplained(partitions))
	case worst == FindingAtRisk:
		soonest := slices.MinFunc(partitions, func(a, b *PartitionExplanation) int {
			return cmp.Compare(*a.UntilRetention, *b.UntilRetention)
		})
		return fmt.Sprintf("%s has %s unread in %s, which retention may start to delete in %s", group,
			records(totalLag(partitions)), whereExplained(partitions), humanize.Duration(soonest.UntilRetention.OrZero()))
	case worst == FindingUnassigned && x.isKnownToBeStopped(partitions):
		return fmt.Sprintf("no consumer of %s is running, and %s waiting in %s", group,
			count(int(totalLag(partitions)), "record", "is", "are"), whereExplained(partitions))
	case headlines[worst] != "":
		return group + " " + fmt.Sprintf(headlines[worst], whereExplained(partitions))
	}
	state := " is caught up"
	if worst == FindingBehind {
		state = " is running, " + records(totalLag(partitions)) + " behind"
	}
	switch {
	case len(x.Problems) > 0 || slices.ContainsFunc(x.Remarks, func(r Finding) bool { return !r.Doubtful }):
		return group + state + ", but see what happened"
	case worst == FindingBehind:
		return group + state
	}
	return group + state + ": all is well"
}

// isKnownToBeStopped reports whether the group has no consumer at all. Consumers that use assign() are not members, and
// only a coordinator that reports the time of commits shows whether there are any.
func (x *Explanation) isKnownToBeStopped(unassigned []*PartitionExplanation) bool {
	return len(x.Members) == 0 && !x.ManualAssignment && unassigned[0].CommittedSince != nil
}

func totalLag(partitions []*PartitionExplanation) (lag int64) {
	for _, p := range partitions {
		lag += p.Lag
	}
	return lag
}

// sentence adds a capital and a full stop to a text that starts with a word of ours.
func sentence(text string) string { return strings.ToUpper(text[:1]) + text[1:] + "." }

// groupRemarks replaces the remarks that many partitions share with the newest of them. They must be sorted by time.
func (x *Explanation) groupRemarks() {
	total, seen := map[string]int{}, map[string]int{}
	for _, r := range x.Remarks {
		total[r.subject]++
	}
	grouped := x.Remarks[:0]
	for _, r := range x.Remarks {
		seen[r.subject]++
		if n := total[r.subject]; n > maxSeparate {
			if seen[r.subject] < n {
				continue
			}
			r.Summary += fmt.Sprintf(" (and %d more like it)", n-1)
		}
		grouped = append(grouped, r)
	}
	x.Remarks = grouped
}
