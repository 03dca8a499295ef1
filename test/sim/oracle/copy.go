package oracle

import (
	"bytes"
	"slices"
	"sync"

	"github.com/stelelog/stele/internal/base/kafka"
)

// Sought identifies a record.
type Sought struct {
	Offset int64 // -1 if unknown
	ID     uint64
	Text   string // if set, the record is the one whose value contains it
}

// offsetIn returns the offset of the record in a batch.
func (s Sought) offsetIn(b *Batch) (offset int64, found bool) {
	if s.Text == "" && (s.Offset < b.Base || b.Last < s.Offset) {
		return 0, false
	}
	for _, r := range b.Records {
		// A segment is decoded as if the simulator's producers had written it. A coordinator's record is known by its hash.
		matches := r.Offset == s.Offset && (r.ID == s.ID || hashOf(r.Key, r.Value) == s.ID)
		if s.Text != "" {
			matches = bytes.Contains(r.Value, []byte(s.Text))
		}
		if matches {
			return r.Offset, true
		}
	}
	return 0, false
}

// segment is the content of a segment file. Copies share it, and it is decoded at most once.
type segment struct {
	raw []byte
	// decode returns the batches before the first damaged batch, and whether there is such a batch.
	decode func() (batches []Batch, damaged bool)
}

func newSegment(raw []byte) *segment {
	decode := func() (batches []Batch, damaged bool) {
		err := ReadBatches(raw, true, func(b *Batch) error {
			kept := *b
			kept.Records = slices.Clone(b.Records)
			batches = append(batches, kept)
			return nil
		})
		return batches, err != nil
	}
	return &segment{raw: raw, decode: sync.OnceValues(decode)}
}

// EpochStart is an entry of a leader epoch table: the first offset of a leader epoch.
type EpochStart struct {
	Epoch  int32
	Offset int64
}

// Log is the content of a partition's directory.
type Log struct {
	Topic kafka.UUID // zero if partition.metadata is damaged

	start         int64 // the base offset of the first segment
	segments      []*segment
	highWatermark int64        // from the checkpoint
	logStart      int64        // from the checkpoint
	epochs        []EpochStart // from the checkpoint
}

// Copy is what a host has of a partition: a log, or two during a move between its directories.
type Copy []Log

// Has reports whether the record is in the intact start of the log. What follows a torn write or a gap is useless to a
// replica, whose log must be a prefix of its leader's (P8). Only internal topics are searched by text, and they are
// compacted, so they may have gaps.
func (l Log) Has(s Sought) bool {
	next := int64(-1)
	for _, seg := range l.segments {
		batches, damaged := seg.decode()
		for i := range batches {
			b := &batches[i]
			if next >= 0 && b.Base != next && s.Text == "" {
				return false
			}
			next = b.Last + 1
			if _, found := s.offsetIn(b); found {
				return true
			}
		}
		if damaged {
			return false
		}
	}
	return false
}

// epochAt returns the leader epoch that the log's history has at an offset, or -1.
func (l Log) epochAt(offset int64) int32 {
	found := int32(-1)
	for _, entry := range l.epochs {
		if entry.Offset <= offset {
			found = entry.Epoch
		}
	}
	return found
}

// Has reports whether any log of the copy has the record.
func (c Copy) Has(s Sought) bool {
	return slices.ContainsFunc(c, func(l Log) bool { return l.Has(s) })
}

// lacks reports whether the record belongs in the local log and is not there. Earlier ones are in the remote tier.
func (c Copy) lacks(s Sought) bool {
	movedOn := slices.ContainsFunc(c, func(l Log) bool { return s.Offset >= 0 && l.start > s.Offset })
	return !movedOn && !c.Has(s)
}

// hasDeleted reports whether the record is only in segments that wait for their removal, below the log start offset.
func (c Copy) hasDeleted(s Sought) bool {
	isServed := func(l Log) bool { return l.logStart <= s.Offset && l.Has(s) }
	return s.Offset >= 0 && c.Has(s) && !slices.ContainsFunc(c, isServed)
}

// knownCommitted reports whether the copy has the record, and checkpoints that show it as committed and not deleted.
func (c Copy) knownCommitted(s Sought) bool {
	return slices.ContainsFunc(c, func(l Log) bool {
		return l.logStart <= s.Offset && s.Offset < l.highWatermark && l.Has(s)
	})
}

// EachBatch visits the batches of every segment, up to the segment's first damaged batch.
func (c Copy) EachBatch(visit func(*Batch)) {
	for _, l := range c {
		for _, seg := range l.segments {
			batches, _ := seg.decode()
			for i := range batches {
				visit(&batches[i])
			}
		}
	}
}

// offsetOf returns the offset at which the copy has a record.
func (c Copy) offsetOf(s Sought) (offset int64, found bool) {
	c.EachBatch(func(b *Batch) {
		if at, ok := s.offsetIn(b); ok {
			offset, found = at, true
		}
	})
	return offset, found
}

// WasCreated reports whether the copy has a log with a topic ID or a segment. A full disk can stop the creation of a log when only
// its directory exists.
func (c Copy) WasCreated() bool {
	return slices.ContainsFunc(c, func(l Log) bool { return l.Topic != (kafka.UUID{}) || len(l.segments) > 0 })
}

// End returns the offset after the last record of the copy.
func (c Copy) End() (end int64) {
	for _, l := range c {
		end = max(end, l.start)
	}
	c.EachBatch(func(b *Batch) { end = max(end, b.Last+1) })
	return end
}

// Records returns the records of the copy at the offsets [from, to).
func (c Copy) Records(from, to int64) (records []Sought) {
	c.EachBatch(func(b *Batch) {
		for _, r := range b.Records {
			if from <= r.Offset && r.Offset < to {
				records = append(records, Sought{Offset: r.Offset, ID: r.ID})
			}
		}
	})
	return records
}

// Missing returns the records that no segment of the copy has. Unlike Has, it looks beyond gaps.
func (c Copy) Missing(records []Sought) (missing []Sought) {
	for _, s := range records {
		if _, found := c.offsetOf(s); !found {
			missing = append(missing, s)
		}
	}
	return missing
}
