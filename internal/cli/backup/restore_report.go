package backup

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/admin/restore"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/cli/command"
)

// showRestore prints the result of a restore, or with dryRun its plan.
func showRestore(e *command.Env, r *restore.Restore, o restore.Options, dryRun bool) error {
	printRestoreVerdict(e, r, o, dryRun)
	partitions := 0
	var findings []command.PartitionFinding
	for _, topic := range r.Topics {
		for i := 0; topic.HasRecords() && i < len(topic.Partitions); i++ {
			partitions++
			if flaw := restoreFlaw(topic.Partitions[i]); flaw != "" {
				findings = append(findings, command.PartitionFinding{
					Topic: topic.Topic, Partition: int32(i), Text: flaw,
				})
			}
		}
	}
	t := restoredPartitions(r.Topics)
	if !e.ListsAll(partitions) {
		e.PrintFindings(findings)
		t = restoredTopics(r.Topics)
	}
	if err := e.Show(struct {
		*restore.Restore
		DryRun bool `json:"dryRun"`
	}{r, dryRun}, t); err != nil {
		return err
	}
	e.PrintGaps(restoredGaps(r.Topics))
	printRestoredGroups(e, r, o)
	printRestoredRetention(e, r.Topics)
	if !o.Copies() {
		printRestoredAccess(e, r)
	}
	warnings := r.Warnings
	if o.AcceptLoss {
		warnings = slices.Concat(r.Losses, warnings)
	}
	for _, warning := range warnings {
		fmt.Fprintln(e.Err, "warning:", humanize.OneLine(warning))
	}
	if dryRun {
		e.PrintLine("dry run: nothing was changed")
	} else {
		printStepsAfterRestore(e, r, o)
	}
	return nil
}

func printRestoreVerdict(e *command.Env, r *restore.Restore, o restore.Options, dryRun bool) {
	verb := "Restored"
	if len(r.Damaged()) > 0 {
		verb = "The backup lacks what is needed to restore"
	} else if dryRun {
		verb = "This would restore"
	}
	if o.Ranges != nil {
		var offsets int64
		for _, topic := range r.Topics {
			for _, p := range topic.Partitions {
				offsets += p.End - p.Start
			}
		}
		e.PrintLine("%s the missed records, at %s.", verb, humanize.Plural(int(offsets), "offset"))
		return
	}
	what := humanize.Plural(len(r.Topics), "topic") + " and " + humanize.Plural(len(r.Groups), "group")
	if r.Point.ID == "" || r.Point.WithoutBackup {
		e.PrintLine("%s %s up to the last upload of each partition.", verb, what)
	} else {
		name := strings.TrimSpace(r.Point.ID + " " + r.Point.Name)
		e.PrintLine("%s %s to %s (%s, restore point %s).", verb, what, restore.Instant(r.Point.Time),
			command.Age(r.Point.Time), name)
		if r.Point.UnchangedUntil > r.Point.Time {
			e.PrintLine("Nothing had changed from then until %s.", restore.Instant(r.Point.UnchangedUntil))
		}
	}
	if o.UntilMs > r.Point.UnchangedUntil {
		e.PrintLine("That is the last point up to %s; any writes in between are not restored.",
			restore.Instant(o.UntilMs))
	}
	if !r.Exact {
		e.PrintLine("The result is not the state of one instant: a transaction may be restored in part, and an " +
			"application's output may not match its input.")
	}
}

// restoreFlaw says how a partition differs from what it was at the restore point, or returns "".
func restoreFlaw(p restore.RestoredPartition) string {
	switch {
	case p.Damage != "":
		return "failed: damaged in the store"
	case len(p.Holes) > 0:
		return "has a hole"
	case !p.Exact:
		return "ends at a time of its own"
	}
	return ""
}

func restoreNote(topic *restore.RestoredTopic) string {
	switch {
	case topic.Exists:
		return "already exists"
	case !topic.HasRecords():
		return "no remote records; created empty"
	case topic.Replaces != kafka.ZeroUUID:
		return "replaces the present topic and its later records"
	}
	return "-"
}

func restoredPartitions(topics []*restore.RestoredTopic) command.Table {
	t := command.Table{Header: []string{"TOPIC", "PARTITION", "OFFSETS", "SIZE", "NOTE"}}
	for _, topic := range topics {
		if !topic.HasRecords() {
			t.Add(topic.Topic, "all", "-", "-", restoreNote(topic))
			continue
		}
		for _, p := range topic.Partitions {
			switch flaw := restoreFlaw(p); {
			case p.Damage != "":
				t.Add(topic.Topic, p.Partition, "-", "-", flaw)
			case flaw != "":
				t.Add(topic.Topic, p.Partition, command.OffsetRange(p.Start, p.End), humanize.Bytes(p.Bytes), flaw)
			default:
				t.Add(topic.Topic, p.Partition, command.OffsetRange(p.Start, p.End), humanize.Bytes(p.Bytes),
					restoreNote(topic))
			}
		}
	}
	return t
}

func restoredTopics(topics []*restore.RestoredTopic) command.Table {
	t := command.Table{Header: []string{"TOPIC", "PARTITIONS", "SIZE", "NOTE"}}
	for _, topic := range topics {
		var size int64
		for _, p := range topic.Partitions {
			if p.Damage == "" {
				size += p.Bytes
			}
		}
		t.Add(topic.Topic, len(topic.Partitions), humanize.Bytes(size), restoreNote(topic))
	}
	return t
}

func restoredGaps(topics []*restore.RestoredTopic) (gaps []command.Gap) {
	for _, topic := range topics {
		for _, p := range topic.Partitions {
			gaps = append(gaps, command.Gap{Topic: topic.Topic, Partition: p.Partition, From: p.End, To: p.GapEnd})
		}
	}
	return gaps
}

func printRestoredGroups(e *command.Env, r *restore.Restore, o restore.Options) {
	if o.Copies() && len(r.Groups) > 0 {
		e.PrintLine("Groups that get their offsets of the restore point: %s", strings.Join(r.Groups, ", "))
	}
	var lowered []string
	var findings []command.PartitionFinding
	for _, l := range r.Lowered {
		findings = append(findings, command.PartitionFinding{Topic: l.Topic, Partition: l.Partition,
			Text: "group " + l.Group + " had committed beyond the restored end, and resumes there"})
		lowered = append(lowered, fmt.Sprintf("%s-%d: group %s had committed %d, beyond the restored end; it resumes at %d",
			l.Topic, l.Partition, l.Group, l.From, l.To))
	}
	if e.ListsAll(len(lowered)) {
		e.PrintFirstLines(lowered)
	} else {
		e.PrintFindings(findings)
	}
	if slices.ContainsFunc(r.Topics, func(t *restore.RestoredTopic) bool { return !t.HasRecords() }) {
		e.PrintLine("An application that has written to a topic which is created empty does not write those " +
			"records again.")
	}
	if len(r.Doubts) == 0 {
		return
	}
	e.PrintLine("The results of %s may be wrong:", humanize.Plural(len(r.Doubts), "group"))
	groupsByReason := map[string][]string{}
	for _, group := range slices.Sorted(maps.Keys(r.Doubts)) {
		for _, reason := range r.Doubts[group] {
			groupsByReason[reason] = append(groupsByReason[reason], group)
		}
	}
	for _, reason := range slices.Sorted(maps.Keys(groupsByReason)) {
		e.PrintLine("  %s: %s", strings.Join(groupsByReason[reason], ", "), reason)
	}
}

func printRestoredRetention(e *command.Env, topics []*restore.RestoredTopic) {
	var inherited []string
	for _, topic := range topics {
		for _, name := range slices.Sorted(maps.Keys(topic.Inherited)) {
			inherited = append(inherited, fmt.Sprintf(
				"%s: %s becomes a topic setting, because this cluster's default would delete more records",
				topic.Topic, config.ReadableSetting(name, topic.Inherited[name])))
		}
		for _, name := range slices.Sorted(maps.Keys(topic.Lifted)) {
			setting := config.ReadableSetting(name, topic.Lifted[name])
			e.PrintLine("%s gets %s=-1, because %s would delete restored records within a day. "+
				"If that limit is right, "+
				"set it again: stele config set --topic %s %s", topic.Topic, name, setting, topic.Topic, setting)
		}
	}
	e.PrintFirstLines(inherited)
}

// printRestoredAccess never shortens a list, because an attacker could then hide an entry among many.
func printRestoredAccess(e *command.Env, r *restore.Restore) {
	e.PrintLine("The restore includes %s, %s, %s, %s, %s.", humanize.Plural(r.Offsets, "committed offset"),
		humanize.Plural(r.Configs, "setting"), humanize.Plural(r.ACLs, "ACL"), humanize.Plural(r.Quotas, "quota"),
		humanize.Plural(r.Credentials, "credential"))
	a := r.Access
	if len(a.Users)+len(a.Principals)+len(a.Settings) == 0 {
		return
	}
	e.PrintLine("Check that you know these, because whoever can write to the store can add to them:")
	printNames := func(label string, names []string) {
		if len(names) > 0 {
			e.PrintLine("  %s: %s", label, strings.Join(names, ", "))
		}
	}
	printNames("users", a.Users)
	printNames("principals with ACLs", a.Principals)
	for _, entry := range a.ClusterACLs {
		e.PrintLine("  cluster-wide ACL: %s", entry)
	}
	printNames("cluster-wide settings", a.Settings)
}

func printStepsAfterRestore(e *command.Env, r *restore.Restore, o restore.Options) {
	switch {
	case o.Renames():
		e.PrintLine("A copy does not get the ACLs of its source, " +
			"and keeps its records until you set its retention or delete it.")
		return
	case o.Rehearse:
		e.PrintLine("This was a rehearsal: the store is unchanged, and this cluster is not backed up.")
	case o.TakesOver():
		e.PrintLine("Cluster %s now serves applications in store epoch %d; the old cluster is locked out of the store.",
			r.ClusterID, r.Incarnation)
		e.PrintLine("Retention is paused for a day: check the topics' settings, " +
			"then run `stele cluster resume-retention`.")
		e.PrintLine("Restart the idempotent and transactional producers that kept running: " +
			"they can fail with a fatal error.")
	case o.Replace && len(r.Topics) > 0:
		e.PrintLine("Restart the producers of these topics that kept running: they can fail, for example with UNKNOWN_TOPIC_ID.")
		e.PrintLine("Until the next restore point, a restore of the cluster would bring the replaced topics back. " +
			"Take one now:")
		e.PrintLine("  stele backup create after-restore-%x", r.Topics[0].ID[:4]) // the random ID makes the name unique
	}
	for _, user := range slices.Compact(r.FirstPasswordsReplaced) {
		e.PrintLine("From now on, %s logs in with the password that it last had in the old cluster.", user)
	}
	if r.StateAdvice != "" {
		e.PrintLine("%s", r.StateAdvice)
	}
	isResumed := slices.ContainsFunc(r.Topics, func(t *restore.RestoredTopic) bool { return t.Exists && t.HasRecords() })
	switch {
	case r.UndoPoint != "":
		e.PrintLine("The replaced topics are now deleted topics. To undo this restore, run:")
		for _, command := range undoCommands(r, o) {
			e.PrintLine("  %s", command)
		}
	case o.Replace && isResumed:
		e.PrintLine("An earlier run had created topics, which keep the records that were written since. " +
			"To undo the restore, go back to that run's point before-restore-... in `stele backup list`.")
	}
}

// undoCommands returns the commands that bring back what r has replaced.
func undoCommands(r *restore.Restore, o restore.Options) []string {
	var backedUp, undeletes []string
	for _, topic := range r.Topics {
		if topic.ReplacedHasNoBackup {
			undeletes = append(undeletes, fmt.Sprintf("stele topic undelete %s --id=%s", topic.Topic, topic.Replaces))
		} else if topic.Replaces != kafka.ZeroUUID {
			backedUp = append(backedUp, topic.Topic)
		}
	}
	if len(backedUp) == 0 {
		return undeletes
	}
	words := append([]string{"stele backup restore"}, backedUp...)
	if len(o.Topics) == 0 {
		words = []string{"stele backup restore --all"}
	}
	for _, group := range o.Groups {
		words = append(words, "--group", humanize.ShellQuote(group))
	}
	words = append(words, "--replace --until", r.UndoPoint)
	return append([]string{strings.Join(words, " ")}, undeletes...)
}
