package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/admin/reassign"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func newMirrorStatus(e *command.Env) *cobra.Command {
	var query extension.MirrorQuery
	cmd := &cobra.Command{
		Use:   "status [NAME]",
		Short: "Show the links, the lag of their topics, and what was not mirrored",
		Long: `Show each link with its topics. The lag is the number of offsets that the source has and this cluster
lacks, and how long the mirror has been behind. It is shown as - while it is unknown, as when the source
cannot be reached. --verbose adds a row for each partition.`,
		Example: "  stele mirror status\n  stele mirror status east --topic orders --verbose",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 1 {
				query.Link = args[0]
			}
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				mirrors, err := findMirrors(ctx, e, client, query)
				if err != nil {
					return err
				}
				return showMirrors(e, mirrors)
			})
		},
	}
	cmd.Flags().StringSliceVar(&query.Topics, "topic", nil, "only this topic; may be repeated")
	return e.VerboseFlag(cmd)
}

// findMirrors describes links and their topics. It fails if the query names a link or a topic that is not mirrored.
func findMirrors(
	ctx context.Context, e *command.Env, client *kgo.Client, query extension.MirrorQuery,
) (mirror.Mirrors, error) {
	mirrors, err := mirror.Describe(ctx, client, query)
	if err != nil {
		return mirrors, err
	}
	for _, name := range query.Topics {
		hasName := func(t mirror.MirroredTopic) bool { return t.Topic == name }
		if !slices.ContainsFunc(mirrors.Topics, hasName) {
			return mirrors, fmt.Errorf("topic %s is not mirrored; `stele mirror status` lists those that are", name)
		}
	}
	if _, err := mirrors.Link(query.Link); err != nil && query.Link != "" && len(mirrors.Topics) == 0 {
		return mirrors, err
	}
	e.Incomplete(mirrors.Missing...)
	return mirrors, nil
}

func showMirrors(e *command.Env, mirrors mirror.Mirrors) error {
	if e.Output == "json" {
		return e.JSON(mirrors)
	}
	printHandovers(e, mirrors)
	if len(mirrors.Links)+len(mirrors.Topics) == 0 {
		e.PrintLine("This cluster mirrors nothing, or nothing that your login may see. `stele mirror create` starts a link.")
	}
	rest := slices.Clone(mirrors.Topics)
	var errs []error
	for i, link := range mirrors.Links {
		var topics []mirror.MirroredTopic
		rest = slices.DeleteFunc(rest, func(t mirror.MirroredTopic) bool {
			belongs := t.Link == link.Name && t.SourceClusterID == link.SourceClusterID
			if belongs {
				topics = append(topics, t)
			}
			return belongs
		})
		if i > 0 {
			e.PrintLine("")
		}
		e.PrintLine("%s%s", linkVerdict(link, topics), linkCaveats(link, topics))
		printLinkDetails(e, link)
		printRestorePoint(e, link.Point)
		errs = append(errs, showMirroredTopics(e, topics))
		if link.Sync != nil {
			printMirrorProblems(e, link.Sync.Problems)
			printMirrorOmissions(e, link.Sync.Omissions)
		}
	}
	if len(rest) > 0 {
		if len(mirrors.Links) > 0 {
			e.PrintLine("")
		}
		e.PrintLine("The links of these topics were deleted, or need DESCRIBE on the cluster to be shown.")
		errs = append(errs, showMirroredTopics(e, rest))
	}
	return errors.Join(errs...)
}

// linkVerdict says in a sentence what matters most about a link.
func linkVerdict(link extension.MirrorLinkStatus, topics []mirror.MirroredTopic) string {
	states := map[extension.MirrorState]int{}
	var lagRecords, lagMs int64
	lagUnknown, incomplete := 0, 0
	for _, t := range topics {
		if !t.Kept() {
			states[t.State]++
		}
		if t.State == extension.MirrorFollowing && t.LagRecords < 0 {
			lagUnknown++
		}
		if len(unmirroredRanges(t.MirrorTopic)) > 0 {
			incomplete++
		}
		lagRecords, lagMs = lagRecords+max(t.LagRecords, 0), max(lagMs, t.LagMs)
	}
	count := func(n int) string { return humanize.Plural(n, "topic") }
	subject := "The link " + link.Name
	switch following := states[extension.MirrorFollowing]; {
	case states[extension.MirrorPromoting] > 0:
		return fmt.Sprintf("%s is in a forced promotion of %s. If that command has ended, run it again.", subject,
			count(states[extension.MirrorPromoting]))
	case states[extension.MirrorFailed] > 0:
		return fmt.Sprintf("%s has stopped mirroring %s.", subject, count(states[extension.MirrorFailed]))
	case link.State == extension.MirrorPromoted && incomplete > 0:
		return fmt.Sprintf("%s is promoted, and its source has records of %s that were not mirrored.", subject,
			count(incomplete))
	case link.State == extension.MirrorPromoted:
		return subject + " is promoted."
	case link.Sync != nil && link.Sync.Error != "":
		return subject + " cannot use its source."
	case states[extension.MirrorRewinding] > 0:
		return fmt.Sprintf("%s is rewinding %s to the history of its source.", subject,
			count(states[extension.MirrorRewinding]))
	case following == 0 && link.State == extension.MirrorPaused:
		return subject + " is paused."
	case following == 0:
		return subject + " copies no topic at present."
	case lagUnknown > 0:
		return fmt.Sprintf("%s mirrors %s, but the lag of %d is unknown.", subject, count(following), lagUnknown)
	case lagRecords > 0:
		return fmt.Sprintf("%s mirrors %s, and is %s behind (%s).", subject, count(following),
			humanize.Plural(int(lagRecords), "record"), humanize.Millis(lagMs))
	default:
		return fmt.Sprintf("%s mirrors %s, and has caught up.", subject, count(following))
	}
}

// linkCaveats returns further sentences for whatever linkVerdict leaves out, and a failover would lose.
func linkCaveats(link extension.MirrorLinkStatus, topics []mirror.MirroredTopic) (caveats string) {
	paused, incomplete := 0, 0
	for _, t := range topics {
		if t.State == extension.MirrorPaused {
			paused++
		}
		lacksTail := link.State != extension.MirrorPromoted && len(unmirroredRanges(t.MirrorTopic)) > 0
		if len(t.Missed) > 0 || lacksTail {
			incomplete++
		}
	}
	if paused > 0 && link.State != extension.MirrorPaused {
		caveats += fmt.Sprintf(" It is paused for %s.", humanize.Plural(paused, "topic"))
	}
	if incomplete > 0 {
		caveats += fmt.Sprintf(" It has missed records of %s.", humanize.Plural(incomplete, "topic"))
	}
	if link.Sync != nil && len(link.Sync.Problems) > 0 {
		caveats += " Not everything that it selects is mirrored."
	}
	if link.Sync != nil && link.Sync.PromotedAndGone > 0 {
		caveats += fmt.Sprintf(" The source no longer has %s, whose records are only here.",
			humanize.Plural(link.Sync.PromotedAndGone, "promoted topic"))
	}
	if len(link.Point.Impairments()) > 0 {
		caveats += " It has no current restore point for all its topics."
	}
	return caveats
}

func printLinkDetails(e *command.Env, link extension.MirrorLinkStatus) {
	contact := ""
	if link.Sync != nil && link.Sync.LastContact >= 0 {
		contact = ", last reached " + command.Age(link.Sync.LastContact)
	}
	e.PrintLine("  Source: %s, cluster %s%s", strings.Join(link.Bootstrap, ","), link.SourceClusterID, contact)
	if link.Sync != nil && link.Sync.Error != "" {
		e.PrintLine("  Error: %s", link.Sync.Error)
	}
	selects := []string{"topics " + cmp.Or(link.Topics, "(all)"), "groups " + cmp.Or(link.Groups, "(all)")}
	if link.Sync != nil && link.Sync.Groups > 0 {
		selects[1] += fmt.Sprintf(", at present %d", link.Sync.Groups)
	} else if contact != "" && link.State == extension.MirrorFollowing {
		// The source hides the groups without an error, so this is the only sign of a missing ACL.
		selects[1] += ", at present none that it may describe"
	}
	if link.Standby {
		selects = append(selects, "users, applications, ACLs and quotas")
	}
	if link.ACLs {
		selects = append(selects, "ACLs")
	}
	if link.BytesPerSecond > 0 {
		selects = append(selects, "at most "+reassign.Rate(link.BytesPerSecond).String())
	}
	if link.RetentionMs > 0 {
		selects = append(selects, "keeps records for at most "+humanize.Millis(link.RetentionMs))
	}
	e.PrintLine("  Copies: %s", strings.Join(selects, "; "))
}

func showMirroredTopics(e *command.Env, topics []mirror.MirroredTopic) error {
	if len(topics) == 0 {
		return nil
	}
	// If not all rows fit, those that need attention must be among them.
	topics = slices.SortedStableFunc(slices.Values(topics), func(a, b mirror.MirroredTopic) int {
		return cmp.Compare(attentionRank(a), attentionRank(b))
	})
	overview := command.Table{Header: []string{"TOPIC", "STATE", "PARTITIONS", "LAG", "BEHIND"}}
	partitions := command.Table{Header: []string{"TOPIC", "PARTITION", "MIRRORED END", "SOURCE END", "LAG", "BEHIND"}}
	var notes []string
	var errs []command.PartitionFinding
	for _, t := range topics {
		overview.Add(t.Topic, mirrorStateName(t.MirrorTopic), t.Partitions, humanize.Number(t.LagRecords),
			timeBehind(t.LagRecords, t.LagMs))
		notes = append(notes, mirroredTopicNotes(t.MirrorTopic)...)
		for _, p := range t.Leaders {
			end, sourceEnd := p.HighWatermark, p.SourceEnd
			if t.Promotion != nil && int(p.Partition) >= len(t.Promotion.Partitions) {
				continue // it was added after the promotion
			} else if t.Promotion != nil {
				end, sourceEnd = t.Promotion.Partitions[p.Partition].End, t.Promotion.Partitions[p.Partition].SourceEnd
			} else if p.Error != "" && t.Failure == nil {
				errs = append(errs, command.PartitionFinding{Topic: t.Topic, Partition: p.Partition, Text: p.Error})
			}
			partitions.Add(t.Topic, p.Partition, humanize.Number(end), humanize.Number(sourceEnd),
				humanize.Number(p.LagRecords), timeBehind(p.LagRecords, p.LagMs))
		}
	}
	e.PrintLine("")
	err := e.ShowFirstRows(overview)
	if e.Verbose {
		e.PrintLine("")
		err = errors.Join(err, e.Show(nil, partitions))
	}
	if len(notes)+len(errs) > 0 {
		e.PrintLine("")
	}
	e.PrintFirstLines(notes)
	if len(errs) > 0 {
		e.PrintLine("These partitions are not being copied:")
		e.PrintFindings(errs)
	}
	return err
}

func mirrorStateName(t extension.MirrorTopic) string {
	if t.Kept() {
		return "kept"
	}
	return string(t.State)
}

// attentionRank is lower for a topic that matters more to an operator.
func attentionRank(t mirror.MirroredTopic) int {
	switch {
	case t.Failure != nil && !t.Kept():
		return 0
	case len(t.Missed)+len(unmirroredRanges(t.MirrorTopic)) > 0:
		return 1
	case t.Promotion == nil && t.LagRecords < 0:
		return 2
	}
	return 3
}

func timeBehind(records, ms int64) string {
	if records == 0 {
		return "0s"
	}
	return humanize.Millis(ms)
}

// mirroredTopicNotes returns a sentence for each thing that is wrong with a topic, or that it has lost.
func mirroredTopicNotes(t extension.MirrorTopic) (notes []string) {
	if t.Kept() {
		notes = append(notes, fmt.Sprintf("The source has deleted topic %s. Its read-only copy is kept.", t.Topic),
			fmt.Sprintf("  `stele topic delete %s` deletes the copy; `stele mirror promote %s --topic %[1]s --force` makes it "+
				"writable.", t.Topic, t.Link))
	} else if f := t.Failure; f != nil {
		subject := "Topic " + t.Topic
		if f.Partition >= 0 {
			subject = partitionName(t.Topic, f.Partition)
		}
		remedy := fmt.Sprintf("`stele mirror follow %s --topic %s` gives up the records that the source lacks", t.Link, t.Topic)
		if f.SourceIsGone() {
			remedy = fmt.Sprintf("`stele mirror follow %s --topic %s` replaces it with the source's new topic", t.Link, t.Topic)
		} else if f.Cause == extension.MirrorSourceFollows {
			remedy = "Promote it in the cluster that has the later records, and resume it in the other"
		} else if f.Cause == extension.MirrorInvalidRecords {
			remedy = fmt.Sprintf("`stele mirror resume %s --topic %s` tries again", t.Link, t.Topic)
		}
		detail := strings.TrimSuffix(f.Detail, ".")
		notes = append(notes, fmt.Sprintf("%s has failed (%s): %s. Its records are kept.", subject, f.Cause, detail),
			fmt.Sprintf("  %s; `stele mirror promote %s --topic %s --force --keep-all` makes it writable as it is.", remedy,
				t.Link, t.Topic))
	}
	for _, missed := range t.Missed {
		notes = append(notes, fmt.Sprintf("%s: the source removed %s before they were mirrored.",
			partitionName(t.Topic, missed.Partition), humanize.Offsets(missed.From, missed.To-1)))
	}
	if t.Promotion == nil {
		return notes
	}
	notes = append(notes, unmirroredNotes(unmirroredRanges(t))...)
	for _, p := range t.Promotion.Partitions {
		if t.Promotion.Forced && p.End >= 0 && p.SourceEnd < 0 {
			notes = append(notes, fmt.Sprintf("%s: offset %d is the first that was not mirrored; how many "+
				"more the source had is unknown, unless it returns with its old disks.", partitionName(t.Topic, p.Partition), p.End))
		}
	}
	return append(notes, abortedNotes(t)...)
}

func unmirroredRanges(t extension.MirrorTopic) (ranges []mirror.UnmirroredRange) {
	for i := 0; t.Promotion != nil && i < len(t.Promotion.Partitions); i++ {
		if p := t.Promotion.Partitions[i]; p.Unmirrored() > 0 {
			ranges = append(ranges, mirror.UnmirroredRange{
				Topic: t.Topic, Partition: p.Partition, From: p.End, To: p.SourceEnd,
			})
		}
	}
	return ranges
}

func unmirroredNotes(ranges []mirror.UnmirroredRange) (notes []string) {
	for _, r := range ranges {
		notes = append(notes, fmt.Sprintf("%s: the source has %s, which the topic here lacks.",
			partitionName(r.Topic, r.Partition), humanize.Offsets(r.From, r.To-1)))
	}
	return notes
}

func abortedNotes(t extension.MirrorTopic) (notes []string) {
	for _, p := range t.Promotion.Partitions {
		for _, aborted := range p.Aborted {
			notes = append(notes, fmt.Sprintf("%s: the promotion aborted the transaction of producer %d, "+
				"which began at offset %d.",
				partitionName(t.Topic, p.Partition), aborted.ProducerID, aborted.FirstOffset))
		}
	}
	return notes
}

func partitionName(topic string, partition int32) string {
	return kafka.TopicPartition{Topic: topic, Partition: partition}.String()
}

func printMirrorOmissions(e *command.Env, omissions []string) {
	if len(omissions) == 0 {
		return
	}
	var lines []string
	for _, omission := range omissions {
		lines = append(lines, "  "+humanize.OneLine(omission))
	}
	e.PrintLine("")
	e.PrintLine("Not mirrored by design; check this before you move applications:")
	e.PrintFirstLines(lines)
}

func printMirrorProblems(e *command.Env, problems []extension.MirrorProblem) {
	if len(problems) == 0 {
		return
	}
	subjects := map[string][2]string{ // for one name, and for all
		"topic": {"topic ", "topics"}, "settings": {"settings of topic ", "topic settings"},
		"group": {"offsets of group ", "group offsets"}, "acls": {"an ACL on ", "ACLs"},
		"group-settings": {"settings of group ", "group settings"}, "access": {"", "users, ACLs and quotas"},
	}
	var lines []string
	for _, p := range problems {
		subject := subjects[p.Kind][1]
		if p.Name != "" {
			subject = subjects[p.Kind][0] + p.Name
		}
		lines = append(lines, fmt.Sprintf("  %s: %s", subject, p.Detail))
	}
	e.PrintLine("")
	e.PrintLine("Not mirrored:")
	e.PrintFirstLines(lines)
}
