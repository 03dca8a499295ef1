package group

import (
	"cmp"
	"strings"
	"unique"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/timeline"
)

// An offsetEntry is a committed offset, the log offset of its record, and a summary of the commits before it.
type offsetEntry struct {
	*OffsetCommitValue
	recordOffset int64
	history      commitHistory // not set while the offset is pending in a transaction
}

type offsetKey struct {
	group string
	kafka.TopicPartition
}

func (k offsetKey) compare(other offsetKey) int {
	return cmp.Or(strings.Compare(k.group, other.group), k.TopicPartition.Compare(other.TopicPartition))
}

type (
	// An offsetTable has pointers, because more than half of the slots of a map can be unused. Entries are immutable.
	offsetTable  = timeline.Table[kafka.TopicPartition, *offsetEntry]
	pendingTable = timeline.Table[offsetKey, offsetEntry]
)

// replicated is the state derived from the log. Only replay, endTxn and revert change it.
//
// Invariant: replaying a prefix of the log gives the same newest state as replaying all of it and reverting to the end
// of the prefix.
type replicated struct {
	groups    *timeline.Table[string, *GroupMetadataValue]
	consumers map[string]*consumerGroup // by group; vacant entries are dropped
	shares    map[string]*shareGroup    // by group; vacant entries are dropped
	streams   map[string]*streamsGroup  // by group; vacant entries are dropped
	offsets   map[string]*offsetTable   // by group; vacant entries are dropped
	// pending holds offsets of open transactions, by producer id.
	pending map[int64]*pendingTable
	// open counts the producers with a pending offset, by group and partition. It follows from pending.
	open map[string]map[kafka.TopicPartition]int
	// kept has the offsets of the topics that can be undeleted.
	kept    *keptTable
	journal timeline.Journal
	held    *accounts
}

func newReplicated(h *accounts) *replicated {
	countGroup := func(id string, was, is timeline.Value[*GroupMetadataValue]) {
		// Adding first keeps the group's bytes above zero, at which its owner would be forgotten.
		if is.OK {
			h.add(id, groupValueBytes(id, is.V))
		}
		if was.OK {
			h.add(id, -groupValueBytes(id, was.V))
		}
	}
	return &replicated{
		held:      h,
		groups:    timeline.NewTable(timeline.Watch[string, *GroupMetadataValue]{Changed: countGroup}),
		consumers: map[string]*consumerGroup{},
		shares:    map[string]*shareGroup{},
		streams:   map[string]*streamsGroup{},
		offsets:   map[string]*offsetTable{},
		pending:   map[int64]*pendingTable{},
		kept:      newKeptTable(h),
		open:      map[string]map[kafka.TopicPartition]int{},
	}
}

func (r *replicated) replay(offset, producerID int64, rec Record) {
	r.journal.Advance(offset)
	switch rec := rec.(type) {
	case *GroupMetadataRecord:
		if rec.Value == nil {
			r.groups.Remove(rec.Group)
		} else {
			r.groups.Set(rec.Group, rec.Value)
		}
		r.journal.Note(offset, r.groups, nil)
	case *OffsetCommitRecord:
		key := offsetKey{rec.Group, kafka.TopicPartition{Topic: rec.Topic, Partition: rec.Partition}}
		switch {
		case rec.Value == nil:
			r.removeOffset(offset, key)
		case producerID >= 0:
			r.setPending(offset, producerID, key, offsetEntry{OffsetCommitValue: rec.Value, recordOffset: offset})
		default:
			r.setOffset(offset, key, offsetEntry{OffsetCommitValue: rec.Value, recordOffset: offset})
		}
	case *KeptOffsetRecord:
		r.replayKept(offset, rec)
	default:
		r.replayConsumer(offset, rec)
		r.replayShare(offset, rec)
		r.replayStreams(offset, rec)
	}
	r.held.setOwner(storedOwner(rec))
}

// endTxn applies a transaction marker. The later record in the log wins, so a pending offset does not overwrite a newer
// plain commit.
func (r *replicated) endTxn(offset, producerID int64, commit bool) {
	r.journal.Advance(offset)
	t := r.pending[producerID]
	if t == nil {
		return
	}
	for key, entry := range t.Newest() {
		if commit {
			stored, ok := r.offset(key.group, key.TopicPartition)
			if !ok || stored.recordOffset < entry.recordOffset {
				r.setOffset(offset, key, entry)
			}
		}
		r.dropPending(offset, producerID, t, key)
	}
}

func (r *replicated) setOffset(offset int64, key offsetKey, entry offsetEntry) {
	t := r.offsets[key.group]
	if t == nil {
		t = r.newOffsetTable(key.group)
		r.offsets[key.group] = t
	}
	key.Topic = unique.Make(key.Topic).Value() // a load decodes a copy of the name for each offset
	old, _ := entryValue(t.Get(key.TopicPartition))
	entry.history = old.historyAfter(entry.OffsetCommitValue, r.hasMembers(key.group))
	if r.journal.Final(offset) { // the common case during a load
		t.SetFinal(key.TopicPartition, &entry)
		return
	}
	t.Set(key.TopicPartition, &entry)
	r.noteOffsets(offset, key.group, t)
}

// newOffsetTable returns an empty table that charges its memory to a group.
func (r *replicated) newOffsetTable(group string) (table *offsetTable) {
	table = timeline.NewTable(timeline.Watch[kafka.TopicPartition, *offsetEntry]{
		Size: func(tp kafka.TopicPartition, e *offsetEntry) int64 {
			return offsetBytes(group, tp.Topic, e.OffsetCommitValue)
		},
		Held: r.held.of(group).Add,
		Changed: func(_ kafka.TopicPartition, was, is timeline.Value[*offsetEntry]) {
			gainedFirst := !was.OK && is.OK && len(table.Newest()) == 1
			lostLast := was.OK && len(table.Newest()) == 0
			if gainedFirst {
				r.held.add(group, offsetTableBytes(group))
			} else if lostLast {
				r.held.add(group, -offsetTableBytes(group))
			}
		},
	})
	return table
}

// entryValue converts the result of a lookup in an offsetTable. A missing entry gives the zero value.
func entryValue(entry *offsetEntry, found bool) (offsetEntry, bool) {
	if !found {
		return offsetEntry{}, false
	}
	return *entry, true
}

func (r *replicated) noteOffsets(offset int64, group string, t *offsetTable) {
	r.journal.Note(offset, t, func() {
		if t.Vacant() && r.offsets[group] == t {
			delete(r.offsets, group)
		}
	})
}

func (r *replicated) setPending(offset, producerID int64, key offsetKey, entry offsetEntry) {
	t := r.pending[producerID]
	if t == nil {
		t = timeline.NewTable(timeline.Watch[offsetKey, offsetEntry]{Changed: r.pendingChanged})
		r.pending[producerID] = t
	}
	t.Set(key, entry)
	r.notePending(offset, producerID, t)
}

func (r *replicated) dropPending(offset, producerID int64, t *pendingTable, key offsetKey) {
	t.Remove(key)
	r.notePending(offset, producerID, t)
}

func (r *replicated) notePending(offset, producerID int64, t *pendingTable) {
	r.journal.Note(offset, t, func() {
		if t.Vacant() && r.pending[producerID] == t {
			delete(r.pending, producerID)
		}
	})
}

// pendingChanged charges a pending offset to its group, and updates open.
func (r *replicated) pendingChanged(key offsetKey, was, is timeline.Value[offsetEntry]) {
	if is.OK {
		r.held.add(key.group, offsetBytes(key.group, key.Topic, is.V.OffsetCommitValue))
	}
	if was.OK {
		r.held.add(key.group, -offsetBytes(key.group, key.Topic, was.V.OffsetCommitValue))
	}
	r.countOpen(key, was, is)
}

func (r *replicated) countOpen(key offsetKey, was, is timeline.Value[offsetEntry]) {
	if was.OK == is.OK {
		return
	}
	if is.OK {
		if r.open[key.group] == nil {
			r.open[key.group] = map[kafka.TopicPartition]int{}
		}
		r.open[key.group][key.TopicPartition]++
		return
	}
	counts := r.open[key.group]
	if counts[key.TopicPartition]--; counts[key.TopicPartition] == 0 {
		delete(counts, key.TopicPartition)
	}
	if len(counts) == 0 {
		delete(r.open, key.group)
	}
}

// removeOffset applies a tombstone to the stored offset and to all pending ones.
func (r *replicated) removeOffset(offset int64, key offsetKey) {
	if t := r.offsets[key.group]; t != nil {
		if _, ok := t.Get(key.TopicPartition); ok {
			t.Remove(key.TopicPartition)
			r.noteOffsets(offset, key.group, t)
		}
	}
	if !r.isOpen(key.group, key.TopicPartition) {
		return
	}
	for producerID, t := range r.pending {
		if _, ok := t.Get(key); ok {
			r.dropPending(offset, producerID, t, key)
		}
	}
}

// revert rolls back the records at or above offset.
func (r *replicated) revert(offset int64) {
	r.journal.Revert(offset)
}

// commit makes every record below hw part of the committed state.
func (r *replicated) commit(hw int64) { r.journal.Commit(hw) }

// offset returns a partition's newest offset, even if it is not replicated yet.
func (r *replicated) offset(group string, tp kafka.TopicPartition) (offsetEntry, bool) {
	t := r.offsets[group]
	if t == nil {
		return offsetEntry{}, false
	}
	return entryValue(t.Get(tp))
}

// committedOffset returns a partition's offset as of the high watermark.
func (r *replicated) committedOffset(group string, tp kafka.TopicPartition) (offsetEntry, bool) {
	t := r.offsets[group]
	if t == nil {
		return offsetEntry{}, false
	}
	return entryValue(t.Committed(tp))
}

// isOpen reports whether an open transaction has a pending offset for the partition.
func (r *replicated) isOpen(group string, tp kafka.TopicPartition) bool { return r.open[group][tp] > 0 }

// hasOffsets reports whether the group has any stored or pending offset.
func (r *replicated) hasOffsets(group string) bool {
	t := r.offsets[group]
	return (t != nil && len(t.Newest()) > 0) || len(r.open[group]) > 0
}
