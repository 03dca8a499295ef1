package rules

import (
	"fmt"
	"strings"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
)

// Limits that keep a report readable, however large the cluster is.
const (
	maxEvidence = 8   // lines of evidence in a finding
	maxListed   = 100 // partitions and groups in a finding
	MaxPerCheck = 5   // findings of a check that reports each topic or transaction separately
)

// bound applies the limits to a finding.
func (f *Finding) bound() {
	if more := len(f.Evidence) - maxEvidence; more > 1 {
		f.Evidence = append(f.Evidence[:maxEvidence:maxEvidence], fmt.Sprintf("and %d more", more))
	} else if f.Evidence == nil {
		f.Evidence = []string{}
	}
	f.Partitions, f.Groups = f.Partitions[:min(len(f.Partitions), maxListed)], f.Groups[:min(len(f.Groups), maxListed)]
}

// fewest keeps the first MaxPerCheck findings, and counts the others in one more.
func fewest(found []Finding) []Finding {
	if len(found) <= MaxPerCheck+1 {
		return found
	}
	rest := found[MaxPerCheck:]
	more := Finding{
		Check: rest[0].Check, Severity: rest[0].Severity, Quiet: rest[0].Quiet, subject: fmt.Sprintln("more", rest[0].Quiet),
		Summary: fmt.Sprintf("%d more findings of this kind", len(rest)),
		Advice:  "fix the ones above and check again",
	}
	more.Evidence = Summaries(rest)
	// Without the keys, an incident would seem to end when its finding becomes one of the rest.
	for _, f := range rest {
		more.keys = append(more.keys, f.Keys()...)
	}
	return append(found[:MaxPerCheck], more)
}

// fewestOfEachCheck applies fewest to findings of several checks. Quiet findings do not displace the others.
func fewestOfEachCheck(found []Finding) (kept []Finding) {
	for _, same := range humanize.GroupBy(found, func(f Finding) string { return fmt.Sprint(f.Check, f.Quiet) }) {
		kept = append(kept, fewest(same)...)
	}
	return kept
}

// count returns a subject and its verb, such as "1 partition has" or "2 partitions have".
func count(n int, noun, singular, plural string) string {
	return humanize.Plural(n, noun) + " " + humanize.Agree(n, singular, plural)
}

// byTopic returns one line per topic for partitions that are sorted by topic.
func byTopic(partitions []kafka.TopicPartition) (lines []string) {
	const shown = 20
	for len(partitions) > 0 {
		var ids []int32
		topic := partitions[0].Topic
		for ; len(partitions) > 0 && partitions[0].Topic == topic; partitions = partitions[1:] {
			ids = append(ids, partitions[0].Partition)
		}
		line := fmt.Sprintf("%s: partition %s", topic, humanize.IDs(ids[:min(len(ids), shown)]))
		if len(ids) > shown {
			line += fmt.Sprintf(" and %d more", len(ids)-shown)
		}
		lines = append(lines, line)
	}
	return lines
}

// operand quotes a name that follows all flags of a command.
func operand(name string) string {
	if strings.HasPrefix(name, "-") {
		return "-- " + humanize.ShellQuote(name)
	}
	return humanize.ShellQuote(name)
}
