package ledger

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"time"
)

// Each kind has bounds of its own, so that a client in a loop cannot push an election out.
const (
	ringSize  = 1024 // newest events that are kept
	window    = time.Minute
	perWindow = 500 // events that are kept one by one in a window; the rest is summed up in one
)

// Ledger holds the newest events of one node. It is safe for concurrent use.
type Ledger struct {
	node        int32
	incarnation string

	mu       sync.Mutex // never held across IO
	rings    map[Kind]*ring
	sequence int64 // of the newest event
	retained int64 // events up to this sequence are in the topic
	lost     int64
}

// ring is the events of one kind.
type ring struct {
	events []*Event // never changed once they are here
	oldest int      // index, once it is full
	total  int64

	opened  time.Time // when the window began
	kept    int
	repeats map[subject]*Event // the last repeat of each subject that was kept in this window; nil for none yet
	storm   Event              // sums up what was over perWindow
}

// subject is what makes an event the repeat of another.
type subject struct {
	topic, actor, cause string
	partition           int32
}

// New makes the empty ledger of a node's process.
func New(node int32, incarnation string) *Ledger {
	l := &Ledger{node: node, incarnation: incarnation, rings: map[Kind]*ring{}}
	for _, kind := range Kinds() {
		l.rings[kind] = &ring{repeats: map[subject]*Event{}}
	}
	return l
}

// record counts an event and keeps it, or coalesces it with others: then it reports true.
func (l *Ledger) record(e Event) (coalesced bool) {
	if e.Topic == Topic && e.Kind != Admin && e.Kind != ConfigChange {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	r := l.rings[e.Kind]
	r.total++
	l.closeWindow(r, e.Time)
	if r.kept == 0 {
		r.opened = e.Time
	}
	about := subject{e.Topic, e.Actor, e.Cause, e.Partition}
	if last, again := r.repeats[about]; again {
		if e.Coalesced = 1; last != nil {
			e.Coalesced += last.Coalesced
		}
		r.repeats[about] = &e
		return true
	}
	if r.kept == perWindow {
		l.lost++
		sum := r.storm.Cost
		r.storm = Event{
			Time: e.Time, Kind: e.Kind, Warning: e.Warning || r.storm.Warning, Partition: -1, Coalesced: r.storm.Coalesced + 1,
			Message: "more events of this kind", Cause: "too many in one minute to keep each",
			Cost: Cost{sum.Records + e.Cost.Records, sum.Bytes + e.Cost.Bytes, max(sum.StalledMs, e.Cost.StalledMs)},
		}
		return true
	}
	if e.Kind == OutOfRange { // the one kind that changes nothing, so that it can happen again and be the same
		r.repeats[about] = nil
	}
	r.kept++
	l.keep(r, e)
	return false
}

// closeWindow keeps what a window has coalesced, if it is over (or the clock was set back by as much).
func (l *Ledger) closeWindow(r *ring, now time.Time) {
	if now.Sub(r.opened).Abs() < window {
		return
	}
	for _, last := range r.repeats {
		if last != nil {
			l.keep(r, *last)
		}
	}
	if r.storm.Coalesced > 0 {
		l.keep(r, r.storm)
	}
	clear(r.repeats)
	r.kept, r.storm = 0, Event{}
}

func (l *Ledger) keep(r *ring, e Event) {
	l.sequence++
	e.Node, e.ID = l.node, ID{l.incarnation, l.sequence}
	if e.Actor == "" {
		e.Actor = fmt.Sprint("node ", l.node)
	}
	if len(r.events) < ringSize {
		r.events = append(r.events, &e)
		return
	}
	if r.events[r.oldest].Sequence > l.retained {
		l.lost++
	}
	r.events[r.oldest], r.oldest = &e, (r.oldest+1)%ringSize
}

// Page is a stretch of one node's events, oldest first. They must not be changed.
type Page struct {
	Events []*Event `json:"events"`
	Last   ID       `json:"last"` // where to read on
	More   bool     `json:"more"` // there are newer ones already
	Lost   int64    `json:"lost"` // see Ledger.Counts
}

// Read returns at most limit events that came after one. An id of another process, or none, reads from the oldest.
func (l *Ledger) Read(now time.Time, after ID, limit int) Page {
	if after.Incarnation != l.incarnation {
		after = ID{Incarnation: l.incarnation}
	}
	page := Page{Last: after}
	l.mu.Lock()
	for _, r := range l.rings {
		l.closeWindow(r, now)
		for i := len(r.events) - 1; i >= 0; i-- {
			e := r.events[(r.oldest+i)%len(r.events)]
			if e.Sequence <= after.Sequence {
				break
			}
			page.Events = append(page.Events, e)
		}
	}
	page.Lost = l.lost
	l.mu.Unlock()
	slices.SortFunc(page.Events, func(a, b *Event) int { return cmp.Compare(a.Sequence, b.Sequence) })
	if page.More = len(page.Events) > limit; page.More {
		page.Events = page.Events[:limit]
	}
	if n := len(page.Events); n > 0 {
		page.Last = page.Events[n-1].ID
	}
	return page
}

// Retained says that the events up to one are in the topic: it is no loss when they leave their ring.
func (l *Ledger) Retained(last ID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.retained = last.Sequence
}

// Counts returns how many events of each kind there were since the start, and how many are lost: summed up in a storm,
// or pushed out of their ring before they were in the topic.
func (l *Ledger) Counts() (byKind map[Kind]int64, lost int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	byKind = map[Kind]int64{}
	for kind, r := range l.rings {
		byKind[kind] = r.total
	}
	return byKind, l.lost
}
