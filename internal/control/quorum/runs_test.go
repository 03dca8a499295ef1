package quorum

import (
	"fmt"
	"testing"

	"pgregory.net/rapid"
)

// runs matches a plain list of entries across appends, truncations at either end and resets.
func TestRunsAgreeWithAPlainList(t *testing.T) {
	t.Parallel()
	type entry struct {
		index, term   uint64
		offset, count int64
	}
	rapid.Check(t, func(t *rapid.T) {
		base := position{Index: 1}
		r := newRuns(base)
		var list []entry
		next, nextOffset, term := uint64(2), int64(0), uint64(1)
		t.Repeat(map[string]func(*rapid.T){
			"append": func(t *rapid.T) {
				term += uint64(rapid.IntRange(0, 8).Draw(t, "term") / 8)
				count := int64(rapid.IntRange(1, 3).Draw(t, "count"))
				for range rapid.IntRange(1, 5).Draw(t, "times") {
					list = append(list, entry{next, term, nextOffset, count})
					r.append(term, count)
					next, nextOffset = next+1, nextOffset+count
				}
			},
			"truncate": func(t *rapid.T) {
				if len(list) == 0 {
					t.Skip("nothing to cut")
				}
				at := rapid.IntRange(0, len(list)-1).Draw(t, "at")
				next, nextOffset = list[at].index, list[at].offset
				list = list[:at]
				r.truncate(next)
			},
			"trim": func(t *rapid.T) {
				if len(list) == 0 {
					t.Skip("nothing to trim")
				}
				at := rapid.IntRange(0, len(list)-1).Draw(t, "at")
				e := list[at]
				base = position{Index: e.index, Term: e.term, EndOffset: e.offset + e.count}
				list = list[at+1:]
				r.trim(base)
			},
			"": func(t *rapid.T) {
				if r.lastIndex() != next-1 || r.nextOffs != nextOffset {
					t.Fatalf("end is index %d offset %d, want %d %d", r.lastIndex(), r.nextOffs, next-1, nextOffset)
				}
				if got, ok := r.term(base.Index); !ok || got != base.Term {
					t.Fatalf("term of base %d is %d %v, want %d", base.Index, got, ok, base.Term)
				}
				if _, ok := r.term(base.Index - 1); ok {
					t.Fatalf("an index below the base has a term")
				}
				if _, ok := r.term(next); ok {
					t.Fatalf("an index above the end has a term")
				}
				for _, e := range list {
					offset, ok := r.offset(e.index)
					got, ok2 := r.term(e.index)
					if !ok || !ok2 || offset != e.offset || got != e.term {
						t.Fatalf("entry %+v: offset %d %v term %d %v", e, offset, ok, got, ok2)
					}
					before, ok := r.indexBefore(e.offset + e.count)
					if !ok || before != e.index {
						t.Fatalf("entry %+v: ends at %d, index there %d %v", e, e.offset+e.count, before, ok)
					}
				}
			},
		})
	})
}

// threeRuns returns the entries 11 to 15, which start at the offsets 100, 102, 104, 106 and 107.
func threeRuns() runs {
	r := newRuns(position{Index: 10, Term: 1, EndOffset: 100})
	r.append(1, 2)
	r.append(1, 2)
	r.append(2, 2)
	r.append(2, 1)
	r.append(2, 1)
	return r
}

func TestRunsKnowOnlyRetainedEntriesAndTheirBoundaries(t *testing.T) {
	t.Parallel()
	r := threeRuns()
	r.truncate(17) // beyond the end
	for index, want := range map[uint64]bool{10: false, 11: true, 16: true, 17: false} {
		_, ok := r.offset(index)
		expectEqual(t, fmt.Sprintf("index %d has an offset", index), ok, want)
	}
	const none = 0
	for offset, want := range map[int64]uint64{98: none, 100: 10, 101: none, 104: 12, 106: 13, 108: 15, 109: none} {
		index, ok := r.indexBefore(offset)
		if index != want || ok != (want != none) {
			t.Errorf("offset %d: expected the index %d (0 for none), got %d, %v", offset, want, index, ok)
		}
	}
}

// The table of an idle quorum must not grow with its log.
func TestRunsKeepOneRunPerTermAndSizeAndNoEmptyOne(t *testing.T) {
	t.Parallel()
	second, third := run{13, 104, 2, 2}, run{14, 106, 2, 1}
	trim := func(index uint64, offset int64) func(*runs) {
		return func(r *runs) { r.trim(position{Index: index, EndOffset: offset}) }
	}
	for name, c := range map[string]struct {
		change func(*runs)
		want   []run
		next   uint64
	}{
		"appends":                 {func(*runs) {}, []run{{11, 100, 1, 2}, second, third}, 16},
		"truncation before a run": {func(r *runs) { r.truncate(14) }, []run{{11, 100, 1, 2}, second}, 14},
		"trim inside a run":       {trim(11, 102), []run{{12, 102, 1, 2}, second, third}, 16},
		"trim between two runs":   {trim(12, 104), []run{second, third}, 16},
		"trim of all entries":     {trim(15, 108), nil, 16},
		"trim beyond the end":     {trim(16, 110), nil, 17},
		"trim of an empty table": {func(r *runs) {
			r.truncate(11)
			r.trim(r.base)
		}, nil, 11},
	} {
		r := threeRuns()
		c.change(&r)
		expectList(t, name, r.list, c.want...)
		expectEqual(t, name+": next index", r.next, c.next)
	}
}
