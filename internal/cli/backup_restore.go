package cli

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/admin/restore"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
)

func newBackupRestore(e *env) *cobra.Command {
	var store storeFlags
	var o restore.Options
	var all bool
	var until, topicID string
	confirm := &confirmation{
		question: "Restore, and fence the old cluster from the store? This cannot be undone.",
		needed:   func() bool { return o.As == "" && !o.Rehearse },
	}
	cmd := &cobra.Command{
		Use:   "restore [TOPIC...]",
		Short: "Restore topics or a whole cluster from the store",
		Long: `Restore topics and their committed offsets into a new cluster that has the cluster.id of the lost
one. --all also restores settings, ACLs, quotas and any saved credentials, and creates the topics
that were neither backed up nor tiered empty. Every record keeps its offset. The brokers download
the topics that are not tiered.

A restore fences the old cluster from the store, and cannot be undone. Keep clients away until it
has finished. If it is interrupted, run it again. On a secured cluster, run it as a super user.

--rehearse does the same on brokers with remote.log.storage.read.only=true. It changes nothing in
the store, so the old cluster can keep running. It downloads tiered topics too.

--as restores one topic under another name, also in the running cluster, and fences nothing. The
source may be a topic that was deleted within the grace period. With --until, each partition ends
before its first batch with a later timestamp, and the transactions that were open are aborted.

` + storeHelp,
		Example: `  stele backup restore --all --dry-run
  stele backup restore --all
  stele backup restore orders payments --replication-factor 1
  stele backup restore --all --rehearse
  stele backup restore orders --as orders-before --until 2026-03-01T09:30:00Z`,
		Args: cobra.ArbitraryArgs,
		PreRunE: func(cmd *cobra.Command, topics []string) error {
			o.Topics = topics
			if all == (len(topics) > 0) {
				return usagef("backup restore: name the topics, or pass --all")
			}
			if cmd.Flags().Changed("replication-factor") && o.ReplicationFactor < 1 {
				return usagef("--replication-factor %d: expected at least 1", o.ReplicationFactor)
			}
			return parseCopyFlags(&o, until, topicID)
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			bucket, err := e.openBucket(cmd, store)
			if err != nil {
				return err
			}
			client, d, err := e.connect(cmd.Flags())
			if err != nil {
				return err
			}
			defer client.Close()
			progress := e.throttledProgress()
			o.Progress = func(step string, done, total int) { progress("%s: %d of %d", step, done, total) }
			restore, err := restore.Plan(cmd.Context(), client, bucket, o)
			if err != nil {
				return d.Explain(err)
			}
			if !confirm.previewing {
				if err := restore.Run(cmd.Context()); err != nil {
					return fmt.Errorf("the restore is incomplete and can be run again: %w", d.Explain(err))
				}
			}
			e.incomplete(append(restore.Damaged(), restore.Failed...)...)
			return e.showRestore(restore, o, confirm.previewing)
		},
	}
	store.register(cmd)
	flags := cmd.Flags()
	flags.BoolVar(&all, "all", false, "restore the whole cluster")
	flags.StringVar(&o.Snapshot, "snapshot", "", "cluster snapshot, as backup verify names it (default: the newest)")
	flags.Int16VarP(&o.ReplicationFactor, "replication-factor", "r", 0, "replicas per partition (default: as before)")
	flags.BoolVar(&o.WithoutACLs, "without-acls", false, "do not restore the ACLs")
	flags.BoolVar(&o.Rehearse, "rehearse", false, "restore into a cluster that only reads the store")
	flags.StringVar(&o.As, "as", "", "restore the topic under this name, and fence nothing")
	flags.StringVar(&until, "until", "", "with --as: the last time to restore, as RFC 3339 or an age such as 2h")
	flags.StringVar(&topicID, "topic-id", "", "with --as: the ID of the topic, if the store has several of that name")
	return e.destructive(e.verboseFlag(cmd), confirm)
}

// parseCopyFlags checks the flags of a restore under another name, and completes o.
func parseCopyFlags(o *restore.Options, until, topicID string) (err error) {
	switch {
	case o.As == "" && (until != "" || topicID != ""):
		return usagef("--until and --topic-id need --as NAME, because the result is another topic than the original")
	case o.As != "" && len(o.Topics) != 1:
		return usagef("--as needs exactly one topic")
	case o.As != "" && (o.Snapshot != "" || o.Rehearse):
		return usagef("--as restores only the records and settings of a topic, so --snapshot and --rehearse do not apply")
	}
	if topicID != "" {
		o.TopicID, err = kafka.ParseUUID(topicID)
		if err != nil {
			return usagef("--topic-id %s: %v", topicID, err)
		}
	}
	if until == "" {
		return nil
	}
	at, err := time.Parse(time.RFC3339, until)
	if ago, ageErr := time.ParseDuration(until); ageErr == nil && ago >= 0 {
		at, err = time.Now().Add(-ago), nil
	}
	if err != nil || at.UnixMilli() <= 0 {
		return usagef("--until %s: expected a time such as 2026-03-01T09:30:00Z, or an age such as 2h", until)
	}
	o.UntilMs = at.UnixMilli()
	return nil
}

// printRecoveryPoint says what the restore lacks.
func (e *env) printRecoveryPoint(r *restore.Restore, o restore.Options) {
	switch {
	case r.Oldest == "":
		// Only tiered topics are restored, which end at their last closed segments.
	case r.RecoveryPoint < 0 && r.OthersRecoveryPoint >= 0:
		e.printLine("The recovery point is %s (%s), except for %s, such as %s, whose first backup was not complete.",
			humanize.Timestamp(r.OthersRecoveryPoint), age(r.OthersRecoveryPoint), humanize.Plural(r.Unknown, "part"),
			r.Oldest)
	case r.RecoveryPoint < 0:
		e.printLine("The recovery point is unknown, because the first backup of %s was not complete.", r.Oldest)
	case o.UntilMs > 0 && o.UntilMs <= r.RecoveryPoint:
		e.printLine("The topic ends at %s, as requested.", humanize.Timestamp(o.UntilMs))
	default:
		e.printLine("The recovery point is %s (%s), which is that of %s; later writes may be missing.",
			humanize.Timestamp(r.RecoveryPoint), age(r.RecoveryPoint), r.Oldest)
	}
}

func (e *env) showRestore(r *restore.Restore, o restore.Options, dryRun bool) error {
	partitions := 0
	var damaged []finding
	for _, topic := range r.Topics {
		for _, p := range topic.Partitions {
			if topic.HasRecords() {
				partitions++
			}
			if p.Damage != "" {
				damaged = append(damaged, finding{topic.Topic, p.Partition, restoreFailed})
			}
		}
	}
	verb := "Restored"
	if dryRun {
		verb = "A restore would bring back"
	}
	e.printLine("%s %s, with the records of %d of %s.", verb, humanize.Plural(len(r.Topics), "topic"),
		partitions-len(damaged), humanize.Plural(partitions, "partition"))
	e.printRecoveryPoint(r, o)
	t := restoredPartitions(r.Topics)
	if !e.listsAll(partitions) {
		e.printFindings(damaged)
		t = restoredTopics(r.Topics)
	}
	if err := e.show(struct {
		*restore.Restore
		DryRun bool `json:"dryRun"`
	}{r, dryRun}, t); err != nil {
		return err
	}
	e.printRestoreNotes(r)
	for _, warning := range r.Warnings {
		fmt.Fprintln(e.err, "warning:", humanize.OneLine(warning))
	}
	switch {
	case dryRun:
		e.printLine("dry run: nothing was changed")
	case o.As != "":
		e.printLine("%s has no committed offsets or ACLs, and keeps its records until you set its retention or delete it", o.As)
	case o.Rehearse:
		e.printLine("this was a rehearsal: the store is unchanged, and this cluster is not backed up")
	default:
		e.printLine("restored cluster %s as incarnation %d; earlier incarnations are fenced", r.ClusterID,
			r.Incarnation)
		e.printLine("retention is paused for a day: check the topics' settings, then run `stele cluster resume-retention`")
	}
	return nil
}

const restoreFailed = "failed: damaged in the store"

func restoreNote(topic *restore.RestoredTopic) string {
	switch {
	case topic.Exists:
		return "already exists"
	case !topic.HasRecords():
		return "no remote records; created empty"
	}
	return "-"
}

func restoredPartitions(topics []*restore.RestoredTopic) table {
	t := table{header: []string{"TOPIC", "PARTITION", "OFFSETS", "SIZE", "NOTE"}}
	for _, topic := range topics {
		if !topic.HasRecords() {
			t.add(topic.Topic, "all", "-", "-", restoreNote(topic))
			continue
		}
		for _, p := range topic.Partitions {
			if p.Damage != "" {
				t.add(topic.Topic, p.Partition, "-", "-", restoreFailed)
				continue
			}
			t.add(topic.Topic, p.Partition, offsetRange(p.Start, p.End), humanize.Bytes(p.Bytes), restoreNote(topic))
		}
	}
	return t
}

func restoredTopics(topics []*restore.RestoredTopic) table {
	t := table{header: []string{"TOPIC", "PARTITIONS", "SIZE", "NOTE"}}
	for _, topic := range topics {
		var size int64
		for _, p := range topic.Partitions {
			if p.Damage == "" {
				size += p.Bytes
			}
		}
		t.add(topic.Topic, len(topic.Partitions), humanize.Bytes(size), restoreNote(topic))
	}
	return t
}

// printRestoreNotes prints how the restored cluster differs from the lost one, and what the snapshot has.
func (e *env) printRestoreNotes(r *restore.Restore) {
	var inherited, partial, lowered []string
	for _, topic := range r.Topics {
		for _, name := range slices.Sorted(maps.Keys(topic.Inherited)) {
			inherited = append(inherited, fmt.Sprintf(
				"%s: %s=%s becomes a topic setting, because this cluster's default would delete more records",
				topic.Topic, name, topic.Inherited[name]))
		}
		for _, p := range topic.Partitions {
			for _, txn := range p.Partial {
				if txn.Committed {
					partial = append(partial, fmt.Sprintf(
						"%s-%d: a committed transaction of producer %d may lack its records from offset %d on",
						topic.Topic, p.Partition, txn.ProducerID, p.End))
				}
			}
		}
	}
	var findings []finding
	for _, o := range r.Lowered {
		findings = append(findings, finding{o.Topic, o.Partition,
			"group " + o.Group + " had committed beyond the restored end, and resumes there"})
		lowered = append(lowered, fmt.Sprintf("%s-%d: group %s had committed %d, beyond the restored end; it resumes at %d",
			o.Topic, o.Partition, o.Group, o.From, o.To))
	}
	e.printFirstLines(inherited)
	e.printFirstLines(partial)
	if e.listsAll(len(lowered)) {
		e.printFirstLines(lowered)
	} else {
		e.printFindings(findings)
	}
	if r.Snapshot != "" {
		e.printLine("snapshot %s: %s, %s, %s, %s, %s", r.Snapshot, humanize.Plural(r.Offsets, "committed offset"),
			humanize.Plural(r.Configs, "setting"), humanize.Plural(r.ACLs, "ACL"), humanize.Plural(r.Quotas, "quota"),
			humanize.Plural(r.Credentials, "credential"))
	}
}
