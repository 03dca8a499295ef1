package rules

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// The rules in this file concern records that are lost, or whose last copy is at risk.

// offsetsOf names the offsets [from, to) of a partition.
func offsetsOf(topic string, partition int32, from, to int64) string {
	return fmt.Sprintf("%s offsets %d to %d", partitionID(topic, partition), from, to-1)
}

// concerns adds a partition and the broker that reported it, once each.
func (f *Finding) concerns(broker int32, p kafka.TopicPartition) {
	f.Nodes = distinct(f.Nodes, []int32{broker})
	at, found := slices.BinarySearchFunc(f.Partitions, p, kafka.TopicPartition.Compare)
	if !found {
		f.Partitions = slices.Insert(f.Partitions, at, p)
	}
}

// checkDamagedSegments reports one broker's damaged segments. They are critical once no other copy could be found.
func (s *Snapshot) checkDamagedSegments(id int32, status *extension.NodeStatus) Finding {
	f := Finding{
		Check: SegmentDamaged, Severity: Warning, Nodes: []int32{id},
		Summary: fmt.Sprintf("broker %d has %s", id, humanize.Plural(status.DamagedSegments, "damaged segment")),
		Advice:  "check the disk; segments are repaired if another replica has them, and this command names them",
		Fix:     fmt.Sprintf("stele events --kind disk --node %d", id),
	}
	for _, d := range status.Damaged {
		state := "are being repaired, if another replica has them"
		if d.Unrepaired {
			state, f.Severity = "could not be copied from another replica", Critical
			f.Advice = "start any other replica that is stopped, or put back a copy of the files; otherwise give the " +
				"records up with `stele log salvage`; this command names the files"
		}
		f.concerns(id, partitionID(d.Topic, d.Partition))
		f.Evidence = append(f.Evidence, offsetsOf(d.Topic, d.Partition, d.From, d.To)+" "+state)
	}
	if lost := s.salvageable(f.Partitions); len(lost) > 0 {
		f.adviseSalvage(lost)
	}
	return f
}

// salvageable returns those of the partitions whose only replica has damage that cannot be repaired.
func (s *Snapshot) salvageable(partitions []kafka.TopicPartition) (lost []kafka.TopicPartition) {
	unrepaired := map[kafka.TopicPartition]bool{}
	for _, b := range s.brokersWithStatus() {
		for _, d := range b.Status.Damaged {
			if d.Unrepaired {
				unrepaired[partitionID(d.Topic, d.Partition)] = true
			}
		}
	}
	for _, p := range s.Partitions {
		hasOneReplica := len(p.Replicas)-len(s.Adding[p.ID]) == 1
		if unrepaired[p.ID] && hasOneReplica && slices.Contains(partitions, p.ID) {
			lost = append(lost, p.ID)
		}
	}
	return lost
}

// adviseSalvage sets the advice and the fix for the result of salvageable, which must not be empty.
func (f *Finding) adviseSalvage(lost []kafka.TopicPartition) {
	f.Advice = "if you have a copy of the files, stop the broker and put them back; if the topic has a backup, " +
		"first save its records with `stele backup restore TOPIC --as NAME`; otherwise this command gives up the damaged or " +
		"missing records for good, and keeps all others; without --yes it shows their offsets and asks"
	// The partitions are sorted, so any whose name starts with a dash come first.
	f.Fix = "stele partition salvage --yes " + operand(lost[0].String())
	for _, p := range lost[1:] {
		f.Fix += " " + humanize.ShellQuote(p.String())
	}
}

// checkApplicationsWaiting reports brokers that serve no applications until the cluster is restored.
func (s *Snapshot) checkApplicationsWaiting() []Finding {
	f := Finding{
		Check: ApplicationsWaiting, Severity: Critical, Fix: "stele backup restore --all",
		Advice: "restore the cluster, or repeat the restore command if it was interrupted; to go on without the backup, " +
			"run `stele cluster admit-applications`; `stele recover` shows whether a standby would lose less",
	}
	for _, id := range slices.Sorted(maps.Keys(s.Tier)) {
		status := s.Tier[id]
		if status.ApplicationsWait == "" {
			continue
		}
		f.Nodes = append(f.Nodes, id)
		f.Summary = "applications cannot connect, because " + status.ApplicationsWait
		if b := status.Broker; b != nil && b.Error != "" && !b.Fenced {
			f.Evidence = append(f.Evidence, fmt.Sprintf("broker %d: %s", id, b.Error))
			f.Fix = "stele backup status"
			f.Advice = "fix the brokers' access to the store; if this is a new cluster, `stele cluster admit-applications` " +
				"ends the wait too"
		}
	}
	return f.ifAnyNode()
}

// checkSecondWriter reports another cluster that uses the remote store.
func (s *Snapshot) checkSecondWriter() []Finding {
	f := Finding{
		Check: SecondWriter, Severity: Warning, Fix: "stele backup resolve",
		Summary: "another cluster with this cluster's ID has tried to write to the remote store",
		Advice:  "stop the other cluster, then decide whose records stay; this command shows the choice",
	}
	for _, id := range slices.Sorted(maps.Keys(s.Tier)) {
		b := s.Tier[id].Broker
		if b == nil || b.SecondWriter == "" {
			continue
		}
		f.Nodes = append(f.Nodes, id)
		if !slices.Contains(f.Evidence, b.SecondWriter) {
			f.Evidence = append(f.Evidence, b.SecondWriter)
		}
		if b.Fenced {
			f.Severity = Critical
			f.Summary = "the remote store has another writer, so nothing is uploaded"
		}
	}
	if f.Severity == Critical {
		f.Advice = "if this is a new cluster that replaces a lost one, run `stele recover`; otherwise stop the " +
			"cluster that should not go on; " + s.conflictAdvice(anyTopic)
	}
	return f.ifAnyNode()
}

// checkRemoteLogs reports remote logs that conflict with a replica or cannot be read.
func (s *Snapshot) checkRemoteLogs() (found []Finding) {
	conflict := Finding{Check: RemoteConflict, Severity: Critical, Fix: "stele backup resolve"}
	conflicting := map[string]bool{}
	damage := Finding{
		Check: RemoteDamaged, Severity: Critical, Fix: "stele backup verify",
		Advice: "put the objects back from a copy or an earlier version; if a broker still has the records, make it " +
			"the leader; otherwise give them up with `stele backup repair`",
	}
	for _, id := range slices.Sorted(maps.Keys(s.Tier)) {
		for _, p := range s.Tier[id].Problems {
			f, line := &damage, fmt.Sprintf("%s: %s", offsetsOf(p.Topic, p.Partition, p.From, p.To), p.Detail)
			if p.Conflict {
				f = &conflict
				conflicting[p.Topic] = true
			} else if p.LocalCopy {
				line += fmt.Sprintf("; broker %d still has them", id)
			}
			f.concerns(id, partitionID(p.Topic, p.Partition))
			if !slices.Contains(f.Evidence, line) {
				f.Evidence = append(f.Evidence, line)
			}
		}
	}
	conflict.Advice = s.conflictAdvice(func(topic string) bool { return conflicting[topic] })
	conflict.Summary = fmt.Sprintf("the remote store has other records than the brokers in %s",
		humanize.Plural(len(conflict.Partitions), "partition"))
	damage.Summary = fmt.Sprintf("remote records of %s are missing or corrupt",
		humanize.Plural(len(damage.Partitions), "partition"))
	for _, f := range [...]Finding{conflict, damage} {
		if slices.Sort(f.Evidence); f.Nodes != nil {
			found = append(found, f)
		}
	}
	return found
}

// explained reports whether another finding gives the reason why a partition's uploads fail.
func explained(status extension.TierStatus, p extension.TierPartition) bool {
	fenced := status.Broker != nil && status.Broker.Fenced
	return fenced || slices.ContainsFunc(status.Problems, func(problem extension.TierProblem) bool {
		return problem.Topic == p.Topic && problem.Partition == p.Partition
	})
}

// checkDiscarded reports committed records that were removed without anyone asking for it, while they can be saved.
func (s *Snapshot) checkDiscarded() []Finding {
	f := Finding{
		Check: RecordsDiscarded, Severity: Warning, Fix: "stele discarded list",
		Advice: "before the copy is deleted, send the records that you need again with `stele redrive TOPIC --discarded` in the " +
			"primary, or read them with `stele log dump --records`; `stele discarded purge` deletes the copy now, and ends this finding",
	}
	for _, b := range s.brokersWithStatus() {
		for _, d := range b.Status.Discarded {
			if d.Requested || d.Lost {
				continue
			}
			place := fmt.Sprint("on broker ", b.Broker.Broker)
			if d.Remote {
				place = "in the remote store"
			}
			f.concerns(b.Broker.Broker, partitionID(d.Topic, d.Partition))
			f.Evidence = append(f.Evidence,
				fmt.Sprintf("%s %s: %s", offsetsOf(d.Topic, d.Partition, d.From, d.To), place, d.Cause))
		}
	}
	slices.Sort(f.Evidence)
	f.Summary = fmt.Sprintf("committed records were removed from %s, and a copy is still kept",
		humanize.Plural(len(f.Partitions), "partition"))
	s.adviseOnState(&f)
	return f.ifAnyNode()
}

// checkLost reports committed records that a partition's only replica lacked when it started.
func (s *Snapshot) checkLost() []Finding {
	f := Finding{
		Check: RecordsLost, Severity: Critical, Fix: "stele events --kind truncation",
		Advice: "write the lost records again, and check the consumers that had read them; more replicas or " +
			"flush.messages=1 protect against a power loss; `stele discarded purge` ends this finding, but also erases " +
			"for good the deleted topics and other records that `stele discarded list` shows",
	}
	for _, b := range s.brokersWithStatus() {
		for _, d := range b.Status.Discarded {
			if d.Lost {
				f.concerns(b.Broker.Broker, partitionID(d.Topic, d.Partition))
				f.Evidence = append(f.Evidence,
					fmt.Sprintf("%s on broker %d: %s", offsetsOf(d.Topic, d.Partition, d.From, d.To), b.Broker.Broker, d.Cause))
			}
		}
	}
	slices.Sort(f.Evidence)
	f.Summary = "committed records of " + humanize.Plural(len(f.Partitions), "partition") + " are lost"
	s.adviseOnState(&f)
	return f.ifAnyNode()
}

// addCorruptFiles adds to f the brokers that keep corrupt files of one kind, and their paths.
func (s *Snapshot) addCorruptFiles(f *Finding, pathsOf func(*extension.NodeStatus) []string) {
	for _, b := range s.brokersWithStatus() {
		if len(pathsOf(b.Status)) == 0 {
			continue
		}
		f.Nodes = append(f.Nodes, b.Broker.Broker)
		for _, path := range pathsOf(b.Status) {
			f.Evidence = append(f.Evidence, fmt.Sprintf("broker %d keeps the corrupt file as %s", b.Broker.Broker, path))
		}
	}
}

// checkJournals reports brokers that could not replay all of their journal after a crash.
func (s *Snapshot) checkJournals() []Finding {
	f := Finding{
		Check: JournalDamaged, Severity: Warning, Fix: "stele events --kind disk",
		Advice: "if the crash was a power loss, a partition that no other broker had may have lost its latest records, " +
			"which its producers must then send again; check the disk, and then delete the files named above, which ends this finding",
	}
	s.addCorruptFiles(&f, func(status *extension.NodeStatus) []string { return status.DamagedJournals })
	f.Summary = fmt.Sprintf("acknowledged records may be missing, because %s could not replay a journal after a crash",
		admin.NameBrokers(f.Nodes))
	return f.ifAnyNode()
}

// checkLogStarts reports brokers that have started without their checkpointed log start offsets.
func (s *Snapshot) checkLogStarts() []Finding {
	f := Finding{
		Check: LogStartLost, Severity: Warning,
		Advice: "if anyone has deleted records by hand, delete them again with `stele topic trim TOPIC:PARTITION --before OFFSET`; " +
			"the file lists the offset at which each partition began, of which any may be wrong; then delete the file, which ends this finding",
	}
	s.addCorruptFiles(&f, func(status *extension.NodeStatus) []string { return status.CorruptLogStarts })
	f.Summary = fmt.Sprintf("deleted records may be readable again, because %s started with a corrupt checkpoint of "+
		"log start offsets", admin.NameBrokers(f.Nodes))
	return f.ifAnyNode()
}

// checkMovedLogs reports the logs of reassigned replicas that keep their disk space.
func (s *Snapshot) checkMovedLogs() []Finding {
	f := Finding{
		Check: MovedLogKept, Severity: Warning,
		Advice: "such a log may have the only copy of committed records, so it is deleted only after the leader has " +
			"answered; check that the broker can reach the leader's inter-broker listener, or elect another leader",
	}
	for _, b := range s.brokersWithStatus() {
		for _, stuck := range b.Status.StuckMoves {
			at := partitionID(stuck.Topic, stuck.Partition)
			f.concerns(b.Broker.Broker, at)
			f.Evidence = append(f.Evidence,
				fmt.Sprintf("%s on broker %d waits for broker %d: %s", at, b.Broker.Broker, stuck.Leader, stuck.Cause))
		}
	}
	slices.Sort(f.Evidence)
	f.Summary = fmt.Sprintf("former replicas of %s keep their disk space, because they cannot be compared with the leader",
		humanize.Plural(len(f.Partitions), "partition"))
	return f.ifAnyNode()
}

// checkRetentionPause reports that retention waits for an operator.
func (s *Snapshot) checkRetentionPause() []Finding {
	for _, b := range s.brokersWithStatus() {
		if b.Status.RetentionPausedUntil == 0 {
			continue
		}
		left := time.UnixMilli(b.Status.RetentionPausedUntil).Sub(s.Now).Round(time.Minute)
		return []Finding{{
			Check: RetentionPaused, Severity: Warning, Fix: "stele cluster resume-retention",
			Summary: fmt.Sprintf("retention and compaction are paused for another %s, as after a restore or recovery",
				humanize.Duration(max(left, time.Minute))),
			Advice: "no old records are deleted meanwhile, so the disks fill; restored settings may be out of date, and delete too much: " +
				"check retention.ms, retention.bytes and cleanup.policy of every topic, then resume with this command",
		}}
	}
	return nil
}

// adviseOnState names the applications whose local state may include the lost records of a finding.
func (s *Snapshot) adviseOnState(f *Finding) {
	if advice := s.Declared.Applications.StateAdvice(f.Topics()); advice != "" {
		f.Advice = advice + "; " + f.Advice
	}
}
