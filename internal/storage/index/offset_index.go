package index

import (
	"encoding/binary"
	"fmt"
	"sort"

	"github.com/stelelog/stele/internal/base/vfs"
)

// OffsetEntrySize is the encoded size of an OffsetEntry in bytes.
const OffsetEntrySize = 8

// OffsetEntry maps a batch's last offset, relative to the segment base, to the batch's byte position.
type OffsetEntry struct {
	RelativeOffset, Position int32
}

// Offsets is a sparse offset index. Missing entries make lookups slower but not incorrect. Entries are held in memory
// or, for large sealed segments, read from File.
type Offsets struct {
	Entries []OffsetEntry
	File    vfs.File // nil if Entries holds the index
	Count   int      // number of entries in File
}

// Len returns the number of entries.
func (x *Offsets) Len() int {
	if x.File != nil {
		return x.Count
	}
	return len(x.Entries)
}

// At returns entry i, for 0 <= i < Len. It fails only if File cannot be read.
func (x *Offsets) At(i int) (OffsetEntry, error) {
	if x.File == nil {
		return x.Entries[i], nil
	}
	var b [OffsetEntrySize]byte
	if _, err := x.File.ReadAt(b[:], int64(i)*OffsetEntrySize); err != nil {
		return OffsetEntry{}, err
	}
	return parseOffsetEntry(b[:]), nil
}

// search returns the index of the first entry for which the monotonic predicate after is true.
func (x *Offsets) search(after func(OffsetEntry) bool) (int, error) {
	var failed error
	i := sort.Search(x.Len(), func(i int) bool {
		e, err := x.At(i)
		if err != nil {
			failed = err
			return true
		}
		return after(e)
	})
	return i, failed
}

// Lookup returns the position of the last indexed batch whose relative last offset is <= rel, or 0.
func (x *Offsets) Lookup(rel int64) (int64, error) {
	i, err := x.search(func(e OffsetEntry) bool { return int64(e.RelativeOffset) > rel })
	if err != nil || i == 0 {
		return 0, err
	}
	e, err := x.At(i - 1)
	return int64(e.Position), err
}

// OffsetAfter returns the relative offset of the first entry whose position is >= pos.
func (x *Offsets) OffsetAfter(pos int64) (rel int64, ok bool, err error) {
	i, err := x.search(func(e OffsetEntry) bool { return int64(e.Position) >= pos })
	if err != nil || i == x.Len() {
		return 0, false, err
	}
	e, err := x.At(i)
	return int64(e.RelativeOffset), true, err
}

func parseOffsetEntry(b []byte) OffsetEntry {
	return OffsetEntry{int32(binary.BigEndian.Uint32(b)), int32(binary.BigEndian.Uint32(b[4:]))}
}

// FormatOffsetEntries encodes entries in the .index format.
func FormatOffsetEntries(entries []OffsetEntry) []byte {
	b := make([]byte, 0, len(entries)*OffsetEntrySize)
	for _, e := range entries {
		b = binary.BigEndian.AppendUint32(b, uint32(e.RelativeOffset))
		b = binary.BigEndian.AppendUint32(b, uint32(e.Position))
	}
	return b
}

// ParseOffsetIndex decodes and validates the offset index of a segment of logSize bytes. It ignores the trailing zeros
// of an index preallocated by Kafka.
func ParseOffsetIndex(data []byte, logSize int64) ([]OffsetEntry, error) {
	if len(data)%OffsetEntrySize != 0 {
		return nil, fmt.Errorf("%d bytes are not a multiple of %d", len(data), OffsetEntrySize)
	}
	for len(data) > 0 && parseOffsetEntry(data[len(data)-OffsetEntrySize:]) == (OffsetEntry{}) {
		data = data[:len(data)-OffsetEntrySize]
	}
	entries := make([]OffsetEntry, 0, len(data)/OffsetEntrySize)
	last := OffsetEntry{-1, 0}
	for ; len(data) > 0; data = data[OffsetEntrySize:] {
		e := parseOffsetEntry(data)
		if e.RelativeOffset <= last.RelativeOffset || e.Position <= last.Position || int64(e.Position) >= logSize {
			return nil, fmt.Errorf("entry %d (%d at %d) does not follow (%d at %d) in a log of %d bytes", len(entries),
				e.RelativeOffset,
				e.Position, last.RelativeOffset, last.Position, logSize)
		}
		entries = append(entries, e)
		last = e
	}
	return entries, nil
}
