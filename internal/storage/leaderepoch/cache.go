// Package leaderepoch implements a replica's leader epoch cache (KIP-101, KIP-279) and its checkpoint file. Followers and
// consumers use the cache to find where their log diverges from the leader's.
//
// Start with [Cache.Assign] and [Cache.EndOffsetFor]. Entries strictly increase in both epoch and offset. A Cache is
// immutable, so the package has no locks.
package leaderepoch

import (
	"fmt"
	"slices"
	"sort"
	"strings"
)

// Entry is a leader epoch and its first offset.
type Entry struct {
	Epoch       int32
	StartOffset int64
}

// Cache maps leader epochs to their start offsets. It is immutable: updates return a new Cache. The zero value is
// empty.
type Cache struct {
	entries []Entry // never written once shared
}

// New returns a cache of entries. It returns an error unless both fields are non-negative and strictly increasing.
func New(entries ...Entry) (Cache, error) {
	for i, e := range entries {
		if e.Epoch < 0 || e.StartOffset < 0 {
			return Cache{}, fmt.Errorf("negative leader epoch entry %d:%d", e.Epoch, e.StartOffset)
		}
		if i > 0 && (e.Epoch <= entries[i-1].Epoch || e.StartOffset <= entries[i-1].StartOffset) {
			return Cache{}, fmt.Errorf("leader epoch entry %d:%d must be greater than the previous entry %d:%d",
				e.Epoch, e.StartOffset,
				entries[i-1].Epoch, entries[i-1].StartOffset)
		}
	}
	return Cache{append([]Entry(nil), entries...)}, nil
}

// Len returns the number of entries.
func (c Cache) Len() int { return len(c.entries) }

// Entries returns a copy of the entries, oldest first.
func (c Cache) Entries() []Entry { return append([]Entry(nil), c.entries...) }

// Latest returns the newest entry, or false if the cache is empty.
func (c Cache) Latest() (Entry, bool) {
	if len(c.entries) == 0 {
		return Entry{}, false
	}
	return c.entries[len(c.entries)-1], true
}

// Earliest returns the oldest entry, or false if the cache is empty.
func (c Cache) Earliest() (Entry, bool) {
	if len(c.entries) == 0 {
		return Entry{}, false
	}
	return c.entries[0], true
}

// Extends reports whether c consists of the entries of earlier, followed by entries that start at or above offset.
func (c Cache) Extends(earlier Cache, offset int64) bool {
	n := len(earlier.entries)
	return len(c.entries) > n && c.entries[n].StartOffset >= offset && slices.Equal(c.entries[:n], earlier.entries)
}

// Assign returns a cache in which epoch e starts at offset start, and whether it differs from c. Conflicting entries
// are dropped from the tail. Repeating the latest epoch at the same or a higher offset has no effect. A negative
// argument is an error.
func (c Cache) Assign(e int32, start int64) (Cache, bool, error) {
	if e < 0 || start < 0 {
		return c, false, fmt.Errorf("cannot assign leader epoch %d at offset %d", e, start)
	}
	if last, ok := c.Latest(); ok && last.Epoch == e && start >= last.StartOffset {
		return c, false, nil
	}
	n := len(c.entries)
	for n > 0 && (c.entries[n-1].Epoch >= e || c.entries[n-1].StartOffset >= start) {
		n--
	}
	out := make([]Entry, n, n+1)
	copy(out, c.entries)
	return Cache{append(out, Entry{e, start})}, true, nil
}

// TruncateFromEnd drops the epochs that start at or above offset. A negative offset has no effect.
func (c Cache) TruncateFromEnd(offset int64) Cache {
	if offset < 0 {
		return c
	}
	n := len(c.entries)
	for n > 0 && c.entries[n-1].StartOffset >= offset {
		n--
	}
	return Cache{c.entries[:n:n]}
}

// TruncateFromStart drops the epochs that end at or below the new log start offset. The epoch containing offset then
// starts there.
func (c Cache) TruncateFromStart(offset int64) Cache {
	n := sort.Search(len(c.entries), func(i int) bool { return c.entries[i].StartOffset > offset })
	if n == 0 {
		return c
	}
	if c.entries[n-1].StartOffset == offset {
		return Cache{c.entries[n-1:]}
	}
	out := append([]Entry(nil), c.entries[n-1:]...)
	out[0].StartOffset = offset
	return Cache{out}
}

// Range returns the entries that cover the offsets [from, to). A negative from means no lower bound.
func (c Cache) Range(from, to int64) Cache {
	if from >= 0 {
		c = c.TruncateFromStart(from)
	}
	return c.TruncateFromEnd(to)
}

// EndOffsetFor implements OffsetForLeaderEpoch for a log with end offset leo. It returns the greatest epoch not above
// requested and that epoch's end offset, or -1, -1 if unknown. As in Kafka, an epoch older than the first entry is
// returned with that entry's start offset.
func (c Cache) EndOffsetFor(requested int32, leo int64) (epoch int32, end int64) {
	last, ok := c.Latest()
	switch {
	case !ok || requested == -1 || requested > last.Epoch:
		return -1, -1
	case requested == last.Epoch:
		return requested, leo
	}
	next := sort.Search(len(c.entries), func(i int) bool { return c.entries[i].Epoch > requested })
	if next == 0 {
		return requested, c.entries[0].StartOffset
	}
	return c.entries[next-1].Epoch, c.entries[next].StartOffset
}

// ForOffset returns the epoch of offset, which may be beyond the log end. It returns false below the first entry.
func (c Cache) ForOffset(offset int64) (int32, bool) {
	n := sort.Search(len(c.entries), func(i int) bool { return c.entries[i].StartOffset > offset })
	if n == 0 {
		return 0, false
	}
	return c.entries[n-1].Epoch, true
}

// String shows the cache as {epoch:start, ...}.
func (c Cache) String() string {
	var b strings.Builder
	b.WriteByte('{')
	for i, e := range c.entries {
		if i > 0 {
			b.WriteString(", ")
		}
		fmt.Fprintf(&b, "%d:%d", e.Epoch, e.StartOffset)
	}
	b.WriteByte('}')
	return b.String()
}

// Equal reports whether both caches have the same entries.
func (c Cache) Equal(o Cache) bool {
	return slices.Equal(c.entries, o.entries)
}
