package quorum

import "sort"

// run is a sequence of raft entries with the same term and record count: entry index+i starts at offset + i*stride.
type run struct {
	index  uint64
	offset int64
	term   uint64
	stride int64
}

// runs is a run-length encoded map from raft index to offset and term. An idle quorum's no-op entries need only one
// run.
//
// Invariant: the runs are ordered, contiguous and nonempty; next and nextOffs follow the last entry.
type runs struct {
	list []run
	// base is the position before the first retained entry.
	base     position
	next     uint64
	nextOffs int64
}

// position is the boundary after the raft entry at Index, whose batch ends at EndOffset (exclusive). Term and Timestamp
// (milliseconds) are that entry's, or 0 for an empty log.
type position struct {
	Index     uint64 `json:"index"`
	Term      uint64 `json:"term"`
	EndOffset int64  `json:"endOffset"`
	Timestamp int64  `json:"timestamp"`
}

func newRuns(base position) runs {
	return runs{base: base, next: base.Index + 1, nextOffs: base.EndOffset}
}

// lastIndex is the index of the last entry, base's if there is none.
func (r *runs) lastIndex() uint64 { return r.next - 1 }

// lastTerm is the term of the last entry, base's if there is none.
func (r *runs) lastTerm() uint64 {
	if len(r.list) == 0 {
		return r.base.Term
	}
	return r.list[len(r.list)-1].term
}

// append adds the next entry, which takes count offsets.
func (r *runs) append(term uint64, count int64) {
	if n := len(r.list); n > 0 {
		last := &r.list[n-1]
		if last.term == term && last.stride == count {
			// The last run describes this entry too, since a run's length is implied by next.
			r.next++
			r.nextOffs += count
			return
		}
	}
	r.list = append(r.list, run{index: r.next, offset: r.nextOffs, term: term, stride: count})
	r.next++
	r.nextOffs += count
}

// find returns the run that contains index, if it is retained.
func (r *runs) find(index uint64) (run, bool) {
	if index <= r.base.Index || index >= r.next {
		return run{}, false
	}
	// i is the first run that starts after index. The first run starts at base.Index+1, so i is at least 1.
	i := sort.Search(len(r.list), func(i int) bool { return r.list[i].index > index })
	return r.list[i-1], true
}

// offset returns the base offset of entry index, which may be one past the last.
func (r *runs) offset(index uint64) (int64, bool) {
	if index == r.next {
		return r.nextOffs, true
	}
	found, ok := r.find(index)
	if !ok {
		return 0, false
	}
	return found.offset + int64(index-found.index)*found.stride, true
}

// term is the term of entry index, or of base.
func (r *runs) term(index uint64) (uint64, bool) {
	if index == r.base.Index {
		return r.base.Term, true
	}
	found, ok := r.find(index)
	return found.term, ok
}

// indexBefore is the index of the entry that ends at offset, which must be a boundary between two entries at or
// above base.
func (r *runs) indexBefore(offset int64) (uint64, bool) {
	if offset == r.base.EndOffset {
		return r.base.Index, true
	}
	if offset == r.nextOffs {
		return r.next - 1, true
	}
	if offset < r.base.EndOffset || offset > r.nextOffs {
		return 0, false
	}
	i := sort.Search(len(r.list), func(i int) bool { return r.list[i].offset > offset })
	found := r.list[i-1]
	if (offset-found.offset)%found.stride != 0 {
		return 0, false // inside a batch
	}
	return found.index + uint64((offset-found.offset)/found.stride) - 1, true
}

// truncate forgets the entries from index on; index must be retained or the next.
func (r *runs) truncate(index uint64) {
	offset, ok := r.offset(index)
	if !ok {
		return
	}
	// A run that starts below index needs no change, because next bounds it.
	for n := len(r.list); n > 0 && r.list[n-1].index >= index; n = len(r.list) {
		r.list = r.list[:n-1]
	}
	r.next, r.nextOffs = index, offset
}

// trim forgets the entries up to and including base.Index, which becomes the base.
func (r *runs) trim(base position) {
	if base.Index >= r.next {
		*r = newRuns(base) // no entry remains
		return
	}
	// Find the run that holds the first remaining entry, and make it start there.
	i := sort.Search(len(r.list), func(i int) bool { return r.list[i].index > base.Index+1 })
	if i > 0 {
		first := r.list[i-1]
		first.offset += int64(base.Index+1-first.index) * first.stride
		first.index = base.Index + 1
		kept := append([]run(nil), r.list[i-1:]...)
		kept[0] = first
		// The run that holds the base's last entry may end with it, and is then empty.
		nextRunStartsHere := len(kept) > 1 && kept[1].index == first.index
		if nextRunStartsHere || first.index == r.next {
			kept = kept[1:]
		}
		r.list = kept
	}
	r.base = base
}
