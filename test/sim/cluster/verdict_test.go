package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/diagnosis/report"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/storage/tier"
)

// finding is what the simulator needs of one of doctor's findings.
type finding struct {
	check      string // as in docs/reference/doctor.md
	nodes      []int32
	groups     []string
	partitions []topicPartition
	text       string // the summary and the evidence
}

// runDoctor returns the findings of `stele doctor`. It fails if doctor could not check everything.
func (w *world) runDoctor() (findings []finding, err error) {
	client, err := w.operatorClient()
	if err != nil {
		return nil, err
	}
	defer client.Close()
	verdict, err := report.Check(context.Background(), client, rules.Options{})
	if err != nil {
		return nil, err
	}
	if len(verdict.Unchecked) > 0 {
		return nil, fmt.Errorf("not checked: %+v", verdict.Unchecked)
	}
	for _, f := range verdict.Findings {
		one := finding{check: f.Check, nodes: f.Nodes, groups: f.Groups, text: fmt.Sprintf("%s %q", f.Summary, f.Evidence)}
		for _, p := range f.Partitions {
			one.partitions = append(one.partitions, topicPartition{p.Topic, p.Partition})
		}
		findings = append(findings, one)
	}
	return findings, nil
}

// checkVerdict checks what doctor says about the healed cluster: it raises no false alarm, and it reports lost records.
func (w *world) checkVerdict() error {
	findings, err := w.runDoctor()
	if err != nil {
		return fmt.Errorf("want doctor to check all of the healed cluster: %w", err)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, f := range findings {
		w.lines.logf("doctor: %s: %s", f.check, f.text)
		w.coverage.hit("doctor: " + f.check)
		if slices.Contains(slices.Concat(findingsOfRecentFaults, findingsOfPlacement, findingsOfLosses), f.check) {
			w.coverage.excuse(findingExcuse(f.check))
		}
		if !w.explains(f) {
			err = errors.Join(err, fmt.Errorf("doctor reports %s, but nothing in this run explains that: %s", f.check, f.text))
		}
	}
	return errors.Join(err, w.checkLossesAreFound(findings))
}

// explains reports whether the run has a cause for a finding. Every check that is not listed here is a false alarm on a
// cluster that has converged, such as broker-down, under-replicated or segment-damaged.
func (w *world) explains(f finding) bool {
	everyNode := func(holds func(*host) bool) bool {
		return !slices.ContainsFunc(f.nodes, func(id int32) bool { return !holds(w.hosts[id-1]) })
	}
	everyPartition := func(holds func(*partitionState) bool) bool {
		return !slices.ContainsFunc(f.partitions, func(tp topicPartition) bool {
			return !slices.ContainsFunc(w.partitionsNamed(tp), holds)
		})
	}
	// The reader of inbox is often away for longer than retention waits.
	isAboutInbox := len(f.partitions) > 0 && everyPartition(func(p *partitionState) bool { return p.topic.kind == inboxKind })
	if isAboutInbox && (f.check == "records-expired" || f.check == "records-skipped") {
		return true
	}
	switch f.check {
	case "records-discarded":
		return everyPartition(w.keepsDiscardedRecords)
	case "records-lost":
		return everyPartition(func(p *partitionState) bool { return !w.mustLoseNothing(p) })
	case "unclean-election":
		return everyPartition(func(p *partitionState) bool { return len(p.uncleanIn) > 0 })
	case "retention-risk":
		// The warning comes before retention has deleted anything. Only these topics have retention.bytes.
		return everyPartition(func(p *partitionState) bool { return w.tiers(p) && p.topic.kind.flush })
	case "records-expired":
		return everyPartition(func(p *partitionState) bool { return len(w.deletions[p.key()]) > 0 || p.retainedFrom > 0 })
	case "bad-timestamps":
		// A batch keeps its timestamp while it is retried, and an outage can last longer than the retention of inbox.
		return strings.Contains(f.text, "for topic "+inboxKind.name+" have timestamps far in the past")
	case "journal-damaged", "log-start-lost":
		return everyNode(func(h *host) bool { return len(h.damagedFiles()) > 0 })
	case "broker-crashing":
		return everyNode(func(h *host) bool { return h.now().number > 2 })
	case "no-vote":
		return everyNode(func(h *host) bool { return w.voterChanges || !h.lost(true).IsZero() })
	case "compaction-stopped":
		return !w.compaction
	case "hanging-transaction":
		return !w.lossless && w.transactions // a lost marker or coordinator record leaves a transaction open
	case "group-blocked":
		// A transaction hangs if every replica has lost its marker, or the coordinator's record of the transaction.
		hasLostRecords := func(p *partitionState) bool { return len(p.uncleanIn) > 0 }
		coordinator := w.partitionsNamed(topicPartition{"__transaction_state", 0})
		return !w.lossless && (slices.ContainsFunc(coordinator, hasLostRecords) || everyPartition(hasLostRecords))
	case "replication-slow":
		// With this setting, a follower's fetch waits for more records than the clients write.
		return slices.Contains(w.settings, "replica.fetch.min.bytes=100000")
	case "min-isr-too-high":
		return everyPartition(func(p *partitionState) bool { return p.topic.minISR >= len(p.replicas) })
	case "group-stopped":
		return true // every run stops its consumers wherever they are, minutes before the verdict
	case "group-stalled":
		// The run has stopped all consumers, and doctor says that nothing fetches, or that it cannot see a member.
		if strings.Contains(f.text, "no member fetches") || strings.Contains(f.text, "uses assign(), and is not a member") {
			return true
		}
		// The members of the share group were stopped without leaving it. After a loss, queue.drain can leave records: it
		// skips a tiered scenario, and does not wait for settled records that lost share state has made available again.
		return !w.lossless && slices.Equal(f.groups, []string{shareGroup})
	}
	return slices.Contains(findingsOfRecentFaults, f.check) || slices.Contains(findingsOfPlacement, f.check)
}

// partitionsNamed returns the partitions that have had a name, including those of deleted topics. The caller holds w.mu.
func (w *world) partitionsNamed(tp topicPartition) (all []*partitionState) {
	for _, t := range w.decided.topics {
		if p := t.partitions[tp.partition]; p != nil && t.name == tp.topic {
			all = append(all, p)
		}
	}
	return all
}

// keepsDiscardedRecords reports whether a disk or the store keeps records that were truncated from a partition.
func (w *world) keepsDiscardedRecords(p *partitionState) bool {
	onDisk := slices.ContainsFunc(w.hosts, func(h *host) bool { return len(h.discarded(p.String())) > 0 })
	// The store also keeps each earlier backup of a compacted log, which has lost nothing.
	isTruncated := func(d tier.Discarded) bool { return !d.Requested }
	return onDisk || (w.remote != nil && slices.ContainsFunc(w.remote.log(p).manifest.Discarded, isTruncated))
}

// checkLossesAreFound checks that a finding names each partition that has lost or truncated committed records, as long as a
// disk or the store keeps the evidence.
func (w *world) checkLossesAreFound(findings []finding) error {
	var lostIn []*partitionState
	for _, l := range w.losses {
		if !slices.Contains(lostIn, l.p) {
			lostIn = append(lostIn, l.p)
		}
	}
	affected := slices.Clone(lostIn)
	for _, h := range w.hosts {
		for _, t := range h.committedTruncations() {
			affected = append(affected, w.partition(t.topicID, t.partition))
		}
	}
	for i, p := range affected {
		reportsLoss := func(f finding) bool {
			isAboutLoss := f.check == "records-discarded" || f.check == "records-lost" || f.check == "unclean-election"
			return isAboutLoss && slices.Contains(f.partitions, p.key())
		}
		if p.topic.deleted || slices.ContainsFunc(findings, reportsLoss) {
			continue
		}
		if w.keepsDiscardedRecords(p) {
			return fmt.Errorf("want a finding of doctor about %s, which has lost committed records and still keeps a copy", p)
		}
		if hasLostRecords := i < len(lostIn); hasLostRecords {
			w.coverage.excuse(nothingKept)
		}
	}
	return nil
}
