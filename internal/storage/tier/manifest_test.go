package tier

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stelelog/stele/internal/storage/document"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

func epochs(t *testing.T, pairs ...int64) leaderepoch.Cache {
	var entries []leaderepoch.Entry
	for pair := range slices.Chunk(pairs, 2) {
		entries = append(entries, leaderepoch.Entry{Epoch: int32(pair[0]), StartOffset: pair[1]})
	}
	c, err := leaderepoch.New(entries...)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestReconcileKeepsTheCommonHistory(t *testing.T) {
	for name, c := range map[string]struct {
		leader                   localLog
		start, end               int64
		removed, lost            offsetRange
		released, partialEntries int
	}{
		"same history": {
			localLog{0, 200, 250, epochs(t, 0, 0, 2, 100, 3, 220)}, 0, 200, offsetRange{}, offsetRange{}, 0, 0,
		},
		"inside an object": {
			localLog{0, 0, 250, epochs(t, 0, 0, 2, 100, 3, 180)}, 0, 180, offsetRange{180, 200}, offsetRange{}, 0, 1,
		},
		"between objects": {
			localLog{0, 0, 250, epochs(t, 0, 0, 1, 100)}, 0, 100, offsetRange{100, 200}, offsetRange{}, 2, 0,
		},
		"longer epoch": {localLog{0, 0, 250, epochs(t, 0, 0)}, 0, 100, offsetRange{100, 200}, offsetRange{}, 2, 0},
		"deleted locally": {
			localLog{0, 150, 250, epochs(t, 0, 0)}, 0, 150, offsetRange{100, 200}, offsetRange{100, 150}, 2, 1,
		},
		"nothing in common": {
			localLog{0, 30, 250, epochs(t, 1, 0)}, 0, 30, offsetRange{0, 200}, offsetRange{0, 30}, 4, 1,
		},
		"all expired": {localLog{220, 220, 250, epochs(t, 2, 220)}, 220, 220, offsetRange{}, offsetRange{}, 4, 0},
	} {
		m := &Manifest{}
		for start := int64(0); start < 200; start += 50 {
			m.add(Entry{Object: fmt.Sprint(start), Start: start, End: start + 50}, epochs(t, 0, 0, 2, 100))
		}
		removed, lost, err := m.reconcile(c.leader, 0, nil)
		same := func(a, b offsetRange) bool { return a == b || (a.empty() && b.empty()) }
		partial := len(slices.DeleteFunc(slices.Clone(m.Entries), func(e Entry) bool { return !e.Partial }))
		if errors.Join(err, m.check()) != nil || m.LogStart != c.start || m.End() != c.end ||
			!same(removed, c.removed) || !same(lost, c.lost) ||
			len(m.Pending) != c.released || partial != c.partialEntries ||
			!m.remote().Epochs.Equal(c.leader.epochs.Range(c.start, c.end)) {
			t.Errorf("%s: removed %v, lost %v, %v: %+v", name, removed, lost, err, m)
		}
	}
}

func TestOnlyAPrefixOfTheRemoteLogContinuesAtItsEnd(t *testing.T) {
	m := &Manifest{}
	m.add(Entry{Object: "0", Start: 0, End: 200}, epochs(t, 0, 0, 2, 100))
	for name, c := range map[string]struct {
		leader localLog
		behind bool
	}{
		"wiped disk":                {localLog{}, true},
		"prefix":                    {localLog{0, 0, 150, epochs(t, 0, 0, 2, 100)}, true},
		"emptied prefix":            {localLog{150, 150, 150, epochs(t, 2, 150)}, true},
		"another history":           {localLog{0, 0, 150, epochs(t, 0, 0, 3, 100)}, false},
		"emptied, another history":  {localLog{150, 150, 150, epochs(t, 3, 150)}, false},
		"as long as the remote log": {localLog{0, 0, 200, epochs(t, 0, 0, 2, 100)}, false},
	} {
		if got := c.leader.behind(m); got != c.behind {
			t.Errorf("%s: behind is %v, want %v", name, got, c.behind)
		}
	}
}

// After any sequence of transitions the manifest has the entries of a plain list, and releases exactly the others.
func TestTransitionsMatchAList(t *testing.T) {
	for seed := range uint64(30) {
		rng, m, pages := rand.New(rand.NewPCG(seed, 0)), &Manifest{Collected: 1}, map[string][]Entry{}
		read := func(page Entry) ([]Entry, error) { return entriesFrom(pages[page.Object], page.Start), nil }
		var want []Entry
		var created []string
		for step := range 300 {
			before, encoded := m, document.Encode(m)
			m = m.next()
			var err error
			switch inside := m.LogStart + 1 + rng.Int64N(m.End()-m.LogStart+5); rng.IntN(20) {
			case 0:
				m.expire(inside, 0, read)
				want = entriesFrom(want, inside)
			case 1:
				err = m.truncate(inside, 0, read)
				want = slices.DeleteFunc(want, func(e Entry) bool { return e.Start >= inside })
				if n := len(want); n > 0 && want[n-1].End > inside {
					want[n-1].End, want[n-1].Partial = inside, true
				}
			default:
				e := Entry{Object: fmt.Sprint(step), Start: m.End(), End: m.End() + 1 + rng.Int64N(9), Size: 10}
				m.add(e, epochs(t, 0, 0))
				want, created = append(want, e), append(created, e.Object)
				if name := e.Object + pageSuffix; len(m.Entries) > 6 {
					pages[name], created = slices.Clone(m.Entries[:4]), append(created, name)
					m.page(4, name)
				}
			}
			var got []Entry
			for offset := m.LogStart; offset < m.End() && err == nil; offset = got[len(got)-1].End {
				e, findErr := m.find(offset, read)
				got, err = append(got, e), findErr
			}
			if errors.Join(err, m.check()) != nil || !slices.Equal(got, want) || m.Size() != 10*int64(len(want)) ||
				!slices.Equal(encoded, document.Encode(before)) {
				t.Fatalf("seed %d, step %d: %v\ngot  %v\nwant %v", seed, step, errors.Join(err, m.check()), got, want)
			}
			for _, name := range created[max(0, len(created)-40):] {
				live := slices.Concat(want, m.Pages)
				used := slices.ContainsFunc(live, func(e Entry) bool { return e.Object == name })
				if released := slices.Contains(m.Pending, Deletion{name, 0}); (used && released) ||
					(!used && !released && m.Collected != 0) {
					t.Fatalf("seed %d, step %d: %s is used=%t, released=%t", seed, step, name, used, released)
				}
			}
		}
	}
}

func TestPendingDeletionsAreBounded(t *testing.T) {
	m := &Manifest{Collected: 1}
	for i := range int64(maxPending + 10) {
		m.Entries = append(m.Entries, Entry{Object: fmt.Sprint(i), Start: i, End: i + 1})
	}
	if m.expire(m.End(), 0, nil); len(m.Pending) != maxPending || m.Collected != 0 {
		t.Errorf("%d pending deletions, listed at %d", len(m.Pending), m.Collected)
	}
}

func TestAnEntryExpiresOnlyBeyondALimit(t *testing.T) {
	stamped := Entry{Size: 10, MaxTimestamp: 100, Uploaded: 150}
	unstamped := Entry{Size: 10, MaxTimestamp: -1, Uploaded: 150}
	for name, c := range map[string]struct {
		limit Retention
		entry Entry
		want  bool
	}{
		"no limits":                    {Retention{-1, -1}, stamped, false},
		"as old as the limit":          {Retention{100, -1}, stamped, false},
		"older":                        {Retention{99, -1}, stamped, true},
		"retention.ms=0":               {Retention{0, -1}, stamped, true},
		"uploaded recently":            {Retention{50, -1}, unstamped, false},
		"uploaded long ago":            {Retention{49, -1}, unstamped, true},
		"the rest would be too small":  {Retention{-1, 21}, stamped, false},
		"the rest has retention.bytes": {Retention{-1, 20}, stamped, true},
		"retention.bytes=0":            {Retention{-1, 0}, stamped, true},
	} {
		const logSize, now = 30, 200
		if got := c.limit.expires(c.entry, logSize, now); got != c.want {
			t.Errorf("%s: expires is %t, want %t", name, got, c.want)
		}
	}
}

func TestAManifestThatReadersCannotFollowIsRejected(t *testing.T) {
	first := Entry{Start: 10, End: 20}
	for name, c := range map[string]struct {
		manifest Manifest
		valid    bool
	}{
		"an empty log":              {Manifest{LogStart: 10}, true},
		"a start inside an entry":   {Manifest{LogStart: 19, Entries: []Entry{first}}, true},
		"a negative start":          {Manifest{LogStart: -1}, false},
		"a start below all entries": {Manifest{LogStart: 9, Entries: []Entry{first}}, false},
		"an expired entry":          {Manifest{LogStart: 20, Entries: []Entry{first}}, false},
		"a gap":                     {Manifest{LogStart: 10, Entries: []Entry{first, {Start: 21, End: 30}}}, false},
		"an overlap with a page": {
			Manifest{LogStart: 10, Pages: []Entry{first}, Entries: []Entry{{Start: 19, End: 30}}}, false,
		},
		"an empty entry":       {Manifest{LogStart: 10, Entries: []Entry{first, {Start: 20, End: 20}}}, false},
		"a negative size":      {Manifest{Entries: []Entry{{End: 1, Size: -1}}}, false},
		"a negative trailer":   {Manifest{Entries: []Entry{{End: 1, TrailerSize: -1}}}, false},
		"an oversized trailer": {Manifest{Entries: []Entry{{End: 1, TrailerSize: MaxDocumentBytes + 1}}}, false},
		"falling epochs": {
			Manifest{Epochs: []leaderepoch.Entry{{Epoch: 2}, {Epoch: 1, StartOffset: 5}}}, false,
		},
	} {
		if err := c.manifest.check(); (err == nil) != c.valid {
			t.Errorf("%s: got %v, want valid=%t", name, err, c.valid)
		}
	}
}
