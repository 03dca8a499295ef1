package cluster

import (
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/test/sim/oracle"
)

// This file records for the oracle what every disk has held. Appends only add to a log, so it saves a log just before a
// node or a fault removes something from it.

// partitionOfPath splits the path of a live replica's directory, or of a file in it. partition is "" for any other path.
func partitionOfPath(name string) (partition, file string) {
	for _, dir := range oracle.LogDirs {
		if rest, ok := strings.CutPrefix(name, dir+"/"); ok {
			partition, file, _ = strings.Cut(rest, "/")
		}
	}
	if !oracle.IsPartition(partition) {
		return "", ""
	}
	return partition, file
}

// saveBefore saves the log from which a file operation of the process may remove records.
func (l *process) saveBefore(op vfs.Operation) {
	if op.Kind != vfs.OpTruncate && op.Kind != vfs.OpRename && op.Kind != vfs.OpRemove {
		return
	}
	for _, name := range []string{op.Name, op.To} {
		partition, file := partitionOfPath(name)
		holdsRecords := file == "" || strings.HasSuffix(file, ".log")
		if partition != "" && holdsRecords {
			l.h.save(l, partition)
		}
	}
}

func (h *host) save(l *process, partition string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	past := h.past[partition]
	// One change of a log takes many file operations, and no virtual time.
	saved := len(past) > 0 && past[len(past)-1].Until.Equal(time.Now())
	if h.process == l && !saved {
		h.past[partition] = append(past, oracle.PastCopy{Until: time.Now(), Before: h.reader.Copy(h.disks, partition)})
	}
}

// destroyLocked applies a fault that may destroy records on the disks. The caller holds h.mu.
func (h *host) destroyLocked(fault func()) {
	partitions := oracle.PartitionsOn(h.disks)
	before := make([]oracle.Copy, len(partitions))
	journal := oracle.ReadJournal(h.disks)
	for i, name := range partitions {
		before[i] = h.reader.CopyWithJournal(h.disks, name, journal)
	}
	fault()
	journal = oracle.ReadJournal(h.disks)
	for i, name := range partitions {
		after := h.reader.CopyWithJournal(h.disks, name, journal)
		h.past[name] = append(h.past[name], oracle.PastCopy{Until: time.Now(), Before: before[i], ByFault: true, After: after})
	}
	h.loss = time.Now()
}

// historyOf returns what the host has had of a partition. The caller holds world.mu.
func (h *host) historyOf(p *partitionState) oracle.History {
	h.mu.Lock()
	defer h.mu.Unlock()
	// An old disk can bring back the directory of a deleted topic, under the name that p has now.
	isOtherTopic := func(l oracle.Log) bool { return l.Topic != p.topic.id && h.w.decided.topics[l.Topic] != nil }
	ofTopic := func(c oracle.Copy) oracle.Copy {
		if !slices.ContainsFunc(c, isOtherTopic) {
			return c
		}
		return slices.DeleteFunc(slices.Clone(c), isOtherTopic)
	}
	past := slices.Clone(h.past[p.String()])
	for i, c := range past {
		past[i].Before, past[i].After = ofTopic(c.Before), ofTopic(c.After)
	}
	return oracle.History{Past: past, Present: ofTopic(h.reader.Copy(h.disks, p.String()))}
}

// discarded returns the records of a partition that the host has truncated, and keeps for the grace period.
func (h *host) discarded(partition string) oracle.Copy {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.reader.Discarded(h.disks, partition)
}
