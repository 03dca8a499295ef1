package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/log"
)

// This file tracks what every disk holds, and held at any earlier time. It reads the files itself, and never asks a
// node. Appends only add to a log, so it saves a log just before a node or a fault removes something from it.

var logDirs = []string{"/d1", "/d2"}

// sought identifies a record.
type sought struct {
	offset int64 // -1 if unknown
	id     uint64
	text   string // if set, the record is the one whose value contains it
}

func (s sought) matches(r readRecord) bool {
	if s.text != "" {
		return bytes.Contains(r.value, []byte(s.text))
	}
	return r.offset == s.offset && r.id == s.id
}

// diskLog is the content of a partition's directory.
type diskLog struct {
	start         int64 // the base offset of the first segment
	segments      [][]byte
	highWatermark int64      // from the checkpoint
	logStart      int64      // from the checkpoint
	epochs        []byte     // the leader epoch checkpoint
	topic         kafka.UUID // zero if partition.metadata is damaged
}

// diskCopy is what a host has of a partition: a log, or two during a move between its directories.
type diskCopy []diskLog

// pastCopy is a diskCopy that a node or a fault has changed since.
type pastCopy struct {
	until   time.Time
	before  diskCopy
	byFault bool
	after   diskCopy // what the fault has left
}

// readCopy reads a partition, named as in orders-0. That includes what is kept of deleted topics with this name.
func readCopy(disks *vfs.Mem, partition string) (c diskCopy) {
	for _, dir := range logDirs {
		if l, ok := readLog(disks, path.Join(dir, partition)); ok {
			l.highWatermark = checkpointed(disks, dir+"/replication-offset-checkpoint", partition)
			l.logStart = checkpointed(disks, dir+"/log-start-offset-checkpoint", partition)
			c = append(c, l)
		}
		for _, kept := range keptLogs(disks, dir) {
			if kept.partition != partition {
				continue
			}
			if l, ok := readLog(disks, kept.dir); ok {
				l.highWatermark, l.logStart = kept.highWatermark, kept.logStart
				c = append(c, l)
			}
		}
	}
	return c
}

// readLog reads a partition's directory, without the checkpointed offsets. ok is false if it does not exist.
func readLog(disks *vfs.Mem, dir string) (l diskLog, ok bool) {
	entries, err := disks.ReadDir(dir)
	if err != nil {
		return l, false
	}
	l.epochs, _ = vfs.ReadFile(disks, path.Join(dir, "leader-epoch-checkpoint")) // it may be missing
	identity, _ := vfs.ReadFile(disks, path.Join(dir, "partition.metadata"))     // a fault may damage it
	_, id, _ := strings.Cut(string(identity), "topic_id: ")
	l.topic, _ = kafka.ParseUUID(strings.TrimSpace(id))
	for _, e := range entries {
		base, isSegment := strings.CutSuffix(e.Name(), ".log")
		if !isSegment {
			continue
		}
		raw, err := vfs.ReadFile(disks, path.Join(dir, e.Name()))
		if err != nil {
			continue // removed meanwhile
		}
		if len(l.segments) == 0 {
			l.start, _ = strconv.ParseInt(base, 10, 64)
		}
		l.segments = append(l.segments, raw)
	}
	return l, true
}

// checkpointed returns a partition's offset in a checkpoint file, or 0.
func checkpointed(disks *vfs.Mem, file, partition string) int64 {
	text, _ := vfs.ReadFile(disks, file) // a missing file has no entries
	dash := strings.LastIndexByte(partition, '-')
	_, rest, _ := bytes.Cut(text, fmt.Appendf(nil, "\n%s %s ", partition[:dash], partition[dash+1:]))
	number, _, _ := bytes.Cut(rest, []byte("\n"))
	offset, _ := strconv.ParseInt(string(number), 10, 64)
	return offset
}

var errFound = errors.New("found")

// has reports whether the record is in the intact start of the log. What follows a torn write or a gap is useless to a
// replica, whose log must be a prefix of its leader's (P8). Only internal topics are searched by text, and they are
// compacted, so they may have gaps.
func (l diskLog) has(s sought) bool {
	next := int64(-1)
	for _, raw := range l.segments {
		err := readBatches(raw, s.text == "", func(b *readBatch) error {
			if next >= 0 && b.base != next && s.text == "" {
				return errEnough
			}
			next = b.last + 1
			if slices.ContainsFunc(b.records, s.matches) {
				return errFound
			}
			return nil
		})
		if err != nil {
			return errors.Is(err, errFound)
		}
	}
	return false
}

func (c diskCopy) has(s sought) bool {
	return slices.ContainsFunc(c, func(l diskLog) bool { return l.has(s) })
}

// lacks reports whether the record belongs in the local log and is not there. Earlier ones are in the remote tier.
func (c diskCopy) lacks(s sought) bool {
	movedOn := slices.ContainsFunc(c, func(l diskLog) bool { return s.offset >= 0 && l.start > s.offset })
	return !movedOn && !c.has(s)
}

// hasDeleted reports whether the record is only in segments that wait for their removal, below the log start offset.
func (c diskCopy) hasDeleted(s sought) bool {
	isServed := func(l diskLog) bool { return l.logStart <= s.offset && l.has(s) }
	return s.offset >= 0 && c.has(s) && !slices.ContainsFunc(c, isServed)
}

// epochAt returns the leader epoch that the log's history has at an offset, or -1.
func (l diskLog) epochAt(offset int64) int32 {
	found := int32(-1)
	for line := range strings.Lines(string(l.epochs)) {
		var epoch int32
		var start int64
		if _, err := fmt.Sscanf(line, "%d %d", &epoch, &start); err == nil && start <= offset {
			found = epoch
		}
	}
	return found
}

// knownCommitted reports whether the copy has the record, and checkpoints that show it as committed and not deleted.
func (c diskCopy) knownCommitted(s sought) bool {
	return slices.ContainsFunc(c, func(l diskLog) bool {
		return l.logStart <= s.offset && s.offset < l.highWatermark && l.has(s)
	})
}

// partitionsOn returns the names of the partitions that have a directory, or one that an undelete can bring back.
func partitionsOn(disks *vfs.Mem) (names []string) {
	for _, dir := range logDirs {
		entries, _ := disks.ReadDir(dir) // a missing directory has none
		for _, e := range entries {
			if e.IsDir() && isPartition(e.Name()) && !slices.Contains(names, e.Name()) {
				names = append(names, e.Name())
			}
		}
		for _, kept := range keptLogs(disks, dir) {
			if !slices.Contains(names, kept.partition) {
				names = append(names, kept.partition)
			}
		}
	}
	return names
}

// isPartition reports whether a directory's name is that of a live replica, and not of a future or deleted one.
func isPartition(name string) bool {
	dash := strings.LastIndexByte(name, '-')
	_, err := strconv.Atoi(name[dash+1:])
	return dash > 0 && err == nil && !strings.Contains(name, ".")
}

// saveBefore saves the log from which a file operation of the process may remove records.
func (l *process) saveBefore(op vfs.Operation) {
	if op.Kind != vfs.OpTruncate && op.Kind != vfs.OpRename && op.Kind != vfs.OpRemove {
		return
	}
	for _, name := range []string{op.Name, op.To} {
		parts := strings.Split(name, "/") // "", the log directory, the partition, and perhaps a file
		holdsRecords := len(parts) == 3 || (len(parts) == 4 && strings.HasSuffix(name, ".log"))
		if holdsRecords && slices.Contains(logDirs, "/"+parts[1]) && isPartition(parts[2]) {
			l.h.save(l, parts[2])
		}
	}
}

func (h *host) save(l *process, partition string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	past := h.past[partition]
	// One change of a log takes many file operations, and no virtual time.
	saved := len(past) > 0 && past[len(past)-1].until.Equal(time.Now())
	if h.process == l && !saved {
		h.past[partition] = append(past, pastCopy{until: time.Now(), before: readCopy(h.disks, partition)})
	}
}

// destroyLocked applies a fault that may destroy records on the disks. The caller holds h.mu.
func (h *host) destroyLocked(fault func()) {
	partitions := partitionsOn(h.disks)
	before := make([]diskCopy, len(partitions))
	disks := withJournalsReplayed(h.disks)
	for i, name := range partitions {
		before[i] = readCopy(disks, name)
	}
	fault()
	disks = withJournalsReplayed(h.disks)
	for i, name := range partitions {
		h.past[name] = append(h.past[name],
			pastCopy{until: time.Now(), before: before[i], byFault: true, after: readCopy(disks, name)})
	}
	h.loss = time.Now()
}

// withJournalsReplayed returns a copy of the disks whose segments have the batches of the journals. Otherwise a record that
// a power loss has taken only from its segment would count as destroyed, which would excuse its loss.
func withJournalsReplayed(disks *vfs.Mem) *vfs.Mem {
	replayed := disks.CrashClone(vfs.LoseNothing, 0)
	for _, dir := range logDirs {
		_, _ = log.ReplayJournal(replayed, dir, time.Now()) // a fault may have removed the directory
	}
	return replayed
}

// pastOf returns the saved copies of a partition, oldest first, and the present one. The caller holds world.mu.
func (h *host) pastOf(p *partitionState) (past []pastCopy, present diskCopy) {
	h.mu.Lock()
	defer h.mu.Unlock()
	// An old disk can bring back the directory of a deleted topic, under the name that p has now.
	ofTopic := func(c diskCopy) diskCopy {
		return slices.DeleteFunc(slices.Clone(c), func(l diskLog) bool {
			return l.topic != p.topic.id && h.w.decided.topics[l.topic] != nil
		})
	}
	for _, c := range h.past[p.String()] {
		c.before, c.after = ofTopic(c.before), ofTopic(c.after)
		past = append(past, c)
	}
	return past, ofTopic(readCopy(h.disks, p.String()))
}

// copiesDuring returns the copy that the host had at from, and what each fault until to has left of it.
func (h *host) copiesDuring(p *partitionState, from, to time.Time) []diskCopy {
	past, present := h.pastOf(p)
	first := slices.IndexFunc(past, func(c pastCopy) bool { return !c.until.Before(from) })
	if first < 0 {
		return []diskCopy{present}
	}
	copies := []diskCopy{past[first].before}
	for _, c := range past[first:] {
		if c.byFault && !c.until.After(to) {
			copies = append(copies, c.after)
		}
	}
	return copies
}

// heldDuring reports whether the host had the record at from, and no fault destroyed it until to.
func (h *host) heldDuring(p *partitionState, s sought, from, to time.Time) bool {
	return !slices.ContainsFunc(h.copiesDuring(p, from, to), func(c diskCopy) bool { return !c.has(s) })
}

// destroyedAt returns when a fault last destroyed the host's copy of a record, or zero.
func (h *host) destroyedAt(p *partitionState, s sought) time.Time {
	past, _ := h.pastOf(p)
	for _, c := range slices.Backward(past) {
		if c.byFault && c.before.has(s) && !c.after.has(s) {
			return c.until
		}
	}
	return time.Time{}
}

// restoredAt returns when a fault last brought a record back to the host's disk before a time, or zero.
func (h *host) restoredAt(p *partitionState, s sought, before time.Time) time.Time {
	past, _ := h.pastOf(p)
	for _, c := range slices.Backward(past) {
		if c.byFault && c.until.Before(before) && !c.before.has(s) && c.after.has(s) {
			return c.until
		}
	}
	return time.Time{}
}

// setBackAt returns when a fault last made the host's log end before a record that it had, or zero. Unlike destroyedAt, it
// counts a record that the host had already deleted, compacted, or moved to the remote tier.
func (h *host) setBackAt(p *partitionState, s sought) time.Time {
	past, _ := h.pastOf(p)
	heldAt := int64(-1) // the offset at which an earlier copy had the record
	var setBack time.Time
	for _, c := range past {
		if offset, found := c.before.offsetOf(s); found {
			heldAt = offset
		}
		if !c.byFault {
			continue
		}
		if heldAt < 0 {
			heldAt = h.w.placeOfCompacted(p, s, c.before)
		}
		lostRecord := !c.before.lacks(s) && c.after.lacks(s)
		lostItsPlace := c.after.end() <= heldAt && heldAt < c.before.end()
		if lostRecord || lostItsPlace {
			setBack = c.until
		}
	}
	if setBack.IsZero() {
		return h.destroyedAt(p, s)
	}
	return setBack
}

// placeOfCompacted returns the offset of a record in the history of a copy that has never had it, or -1. A replica lacks a
// value that its leader had compacted away before it was copied. Any host that had the record shows its offset and epoch,
// and the same epoch at that offset proves the same history (P4).
func (w *world) placeOfCompacted(p *partitionState, s sought, of diskCopy) int64 {
	if s.text == "" {
		return -1 // only the records of internal topics are compacted and sought
	}
	for _, h := range w.hosts {
		past, _ := h.pastOf(p)
		for _, c := range past {
			offset, found := c.before.offsetOf(s)
			if !found {
				continue
			}
			epoch := c.before[0].epochAt(offset)
			if epoch >= 0 && len(of) > 0 && of[0].epochAt(offset) == epoch {
				return offset
			}
		}
	}
	return -1
}

// eachBatch visits the batches of every segment, up to its first damaged one.
func (c diskCopy) eachBatch(ids bool, visit func(*readBatch)) {
	for _, l := range c {
		for _, raw := range l.segments {
			_ = readBatches(raw, ids, func(b *readBatch) error { // faults leave damage
				visit(b)
				return nil
			})
		}
	}
}

// offsetOf returns the offset at which the copy has a record.
func (c diskCopy) offsetOf(s sought) (offset int64, found bool) {
	c.eachBatch(s.text == "", func(b *readBatch) {
		if i := slices.IndexFunc(b.records, s.matches); i >= 0 {
			offset, found = b.records[i].offset, true
		}
	})
	return offset, found
}

// end returns the offset after the last record of the copy.
func (c diskCopy) end() (end int64) {
	for _, l := range c {
		end = max(end, l.start)
	}
	c.eachBatch(false, func(b *readBatch) { end = max(end, b.last+1) })
	return end
}
