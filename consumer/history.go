package consumer

import "sort"

// epochEntry is a leader epoch and the first offset consumed in it.
type epochEntry struct {
	epoch int32
	start int64
}

// history records the leader epochs of the contiguous batches consumed up to the position. Epochs and start offsets
// increase strictly. It works like a follower's leader epoch cache, with the position as the log end offset.
type history struct{ entries []epochEntry }

// maxEpochEntries bounds a history. The oldest entries are evicted first.
const maxEpochEntries = 256

func (h *history) clear() { h.entries = h.entries[:0] }

// assign records that a batch of the given epoch was consumed from offset start.
func (h *history) assign(epoch int32, start int64) {
	n := len(h.entries)
	if n > 0 && h.entries[n-1].epoch == epoch && start >= h.entries[n-1].start {
		return
	}
	for n > 0 && (h.entries[n-1].epoch >= epoch || h.entries[n-1].start >= start) {
		n--
	}
	h.entries = append(h.entries[:n], epochEntry{epoch, start})
	if len(h.entries) > maxEpochEntries {
		h.entries = h.entries[:copy(h.entries, h.entries[1:])]
	}
}

// truncate removes the entries that start at or above offset.
func (h *history) truncate(offset int64) {
	for n := len(h.entries); n > 0 && h.entries[n-1].start >= offset; n-- {
		h.entries = h.entries[:n-1]
	}
}

// first returns the oldest entry, if any.
func (h *history) first() (epochEntry, bool) {
	if len(h.entries) == 0 {
		return epochEntry{}, false
	}
	return h.entries[0], true
}

// endOffsetFor returns the largest known epoch at or below epoch, and its end offset. end is the end offset of the
// latest epoch. epoch must not precede the first entry.
func (h *history) endOffsetFor(epoch int32, end int64) (int32, int64) {
	i := sort.Search(len(h.entries), func(i int) bool { return h.entries[i].epoch > epoch })
	if i == len(h.entries) {
		return h.entries[i-1].epoch, end
	}
	return h.entries[i-1].epoch, h.entries[i].start
}

// epochBefore returns the epoch of the last record before offset, if that record was consumed.
func (h *history) epochBefore(offset int64) Epoch {
	i := sort.Search(len(h.entries), func(i int) bool { return h.entries[i].start >= offset })
	if i == 0 {
		return Epoch{}
	}
	return Known(h.entries[i-1].epoch)
}
