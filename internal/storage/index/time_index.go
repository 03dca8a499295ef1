package index

import (
	"encoding/binary"
	"errors"
	"fmt"
	"sort"

	"github.com/stelelog/stele/internal/base/vfs"
)

// TimeEntrySize is the encoded size of a TimeEntry in bytes.
const TimeEntrySize = 12

// TimeEntry holds the max timestamp (Unix ms) of the segment's records up to and including RelativeOffset.
type TimeEntry struct {
	Timestamp      int64
	RelativeOffset int32
}

// Times is a sparse time index. Like Offsets, it is held in memory or read from File.
type Times struct {
	Entries []TimeEntry
	File    vfs.File
	Count   int
}

// Len returns the number of entries.
func (x *Times) Len() int {
	if x.File != nil {
		return x.Count
	}
	return len(x.Entries)
}

// At returns entry i, for 0 <= i < Len. It fails only if File cannot be read.
func (x *Times) At(i int) (TimeEntry, error) {
	if x.File == nil {
		return x.Entries[i], nil
	}
	var b [TimeEntrySize]byte
	if _, err := x.File.ReadAt(b[:], int64(i)*TimeEntrySize); err != nil {
		return TimeEntry{}, err
	}
	return parseTimeEntry(b[:]), nil
}

// Lookup returns the relative offset at which to start scanning for timestamp, or 0.
func (x *Times) Lookup(timestamp int64) (int64, error) {
	var failed error
	i := sort.Search(x.Len(), func(i int) bool {
		e, err := x.At(i)
		if err != nil {
			failed = err
			return true
		}
		return e.Timestamp > timestamp
	})
	if failed != nil || i == 0 {
		return 0, failed
	}
	e, err := x.At(i - 1)
	return int64(e.RelativeOffset), err
}

func parseTimeEntry(b []byte) TimeEntry {
	return TimeEntry{int64(binary.BigEndian.Uint64(b)), int32(binary.BigEndian.Uint32(b[8:]))}
}

// FormatTimeEntries encodes entries in the .timeindex format.
func FormatTimeEntries(entries []TimeEntry) []byte {
	b := make([]byte, 0, len(entries)*TimeEntrySize)
	for _, e := range entries {
		b = binary.BigEndian.AppendUint64(b, uint64(e.Timestamp))
		b = binary.BigEndian.AppendUint32(b, uint32(e.RelativeOffset))
	}
	return b
}

// errZeroTail reports an index that was preallocated or lost its last entries.
var errZeroTail = errors.New("zeros at the end")

// ErrNoTimes reports an empty time index for a non-empty segment.
var ErrNoTimes = errors.New("is empty")

// ParseTimeIndex decodes and validates a time index. Trailing zeros are an error, because the last entry must hold the
// segment's max timestamp.
func ParseTimeIndex(data []byte) ([]TimeEntry, error) {
	if len(data)%TimeEntrySize != 0 {
		return nil, fmt.Errorf("%d bytes are not a multiple of %d", len(data), TimeEntrySize)
	}
	if len(data) > 0 && parseTimeEntry(data[len(data)-TimeEntrySize:]) == (TimeEntry{}) {
		return nil, errZeroTail
	}
	entries := make([]TimeEntry, 0, len(data)/TimeEntrySize)
	last := TimeEntry{-1, 0}
	for ; len(data) > 0; data = data[TimeEntrySize:] {
		e := parseTimeEntry(data)
		if e.Timestamp <= last.Timestamp || e.RelativeOffset < last.RelativeOffset {
			return nil, fmt.Errorf("entry %d (%d at %d) does not follow (%d at %d)", len(entries), e.Timestamp,
				e.RelativeOffset,
				last.Timestamp, last.RelativeOffset)
		}
		entries = append(entries, e)
		last = e
	}
	return entries, nil
}
