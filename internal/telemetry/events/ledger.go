package events

import (
	"cmp"
	"fmt"
	"slices"
	"sort"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
)

// Limits apply per kind, so that a misbehaving client cannot evict election events. They do not apply to
// audited kinds; see auditTrail.
const (
	ringSize  = 1024 // events retained in memory
	window    = time.Minute
	perWindow = 500 // events stored individually per window; the rest are summarized
	perClient = 20  // of those, unprivileged events of one principal at one address, so that it cannot hide others
)

// MaxPerMinute is the number of events of one kind that a node stores individually in a minute. A reader that finds so
// many must assume that there were more.
const MaxPerMinute = perWindow

// Ledger holds the newest events of one node. It is safe for concurrent use.
type Ledger struct {
	node        int32
	incarnation string
	changed     chan struct{}

	mu       sync.Mutex     // never held across IO
	rings    map[Kind]*ring // those of audited kinds only count
	audit    auditTrail
	sequence int64 // sequence number of the newest event
	retained int64 // events up to this sequence are in the topic
	lost     int64
}

// ring is a ring buffer of the events of one kind.
type ring struct {
	events []*Event // immutable once stored
	oldest int      // index of the oldest event
	total  int64

	opened   time.Time // when the window began
	kept     int
	repeats  map[subject]*Event // latest repeat in this window; nil if seen only once
	clients  map[string]int     // unprivileged events stored in this window, by principal and address
	overflow Event              // summary of the events above perWindow
}

// subject is the key by which repeated events are coalesced.
type subject struct {
	topic, actor, cause string
	partition           int32
}

// New returns an empty ledger. incarnation must differ for each process start.
func New(node int32, incarnation string) *Ledger {
	l := &Ledger{node: node, incarnation: incarnation, changed: make(chan struct{}, 1), rings: map[Kind]*ring{}}
	for _, kind := range Kinds() {
		l.rings[kind] = &ring{repeats: map[subject]*Event{}, clients: map[string]int{}}
	}
	return l
}

// store counts and stores an event, and reports whether it was coalesced with others.
func (l *Ledger) store(e Event) (coalesced bool) {
	if e.Topic == Topic && e.Kind != Admin && e.Kind != ConfigChange && e.Kind != Denied {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	r := l.rings[e.Kind]
	r.total++
	if e.Kind.audited() {
		for _, evicted := range l.audit.add(l.identify(e)) {
			l.countEvicted(evicted)
		}
		return false
	}
	l.closeWindow(r, e.Time)
	if r.kept == 0 {
		r.opened = e.Time
	}
	about := subject{e.Topic, e.Actor, e.Cause, e.Partition}
	client := ""
	if e.Kind.Unprivileged() {
		client = e.Details["principal"] + " at " + e.Details["host"]
		about.actor = client
		if r.clients[client] == perClient {
			if about = (subject{actor: client}); r.repeats[about] == nil {
				r.repeats[about] = nil // the remaining events are coalesced as repeats of one subject
			}
		}
	}
	if last, again := r.repeats[about]; again {
		e.Coalesced = 1
		if last != nil {
			e.Coalesced += last.Coalesced
		}
		r.repeats[about] = &e
		return true
	}
	if r.kept == perWindow {
		l.countLost(e.Kind)
		sum := r.overflow.Cost
		r.overflow = Event{
			Time: e.Time, Kind: e.Kind, Warning: e.Warning || r.overflow.Warning, Partition: -1,
			Coalesced: r.overflow.Coalesced + 1,
			Message:   "more events of this kind", Cause: "too many in one minute to keep each",
			Cost: Cost{sum.Records + e.Cost.Records, sum.Bytes + e.Cost.Bytes, max(sum.StalledMs, e.Cost.StalledMs)},
		}
		return true
	}
	if e.Kind == OutOfRange || e.Kind == Denied || e.Kind == Throttle { // only these can repeat without a state change
		r.repeats[about] = nil
	}
	if e.Kind.Unprivileged() {
		r.clients[client]++
	}
	r.kept++
	l.keep(r, e)
	return false
}

// closeWindow stores the coalesced events if the window has elapsed, or the clock moved back by a full window.
func (l *Ledger) closeWindow(r *ring, now time.Time) {
	if now.Sub(r.opened).Abs() < window {
		return
	}
	for _, last := range r.repeats {
		if last != nil {
			l.keep(r, *last)
		}
	}
	if r.overflow.Coalesced > 0 {
		l.keep(r, r.overflow)
	}
	clear(r.repeats)
	clear(r.clients)
	r.kept, r.overflow = 0, Event{}
}

// identify returns e as this node's next event.
func (l *Ledger) identify(e Event) *Event {
	l.sequence++
	e.Node, e.ID = l.node, ID{l.incarnation, l.sequence}
	if e.Actor == "" {
		e.Actor = fmt.Sprint("node ", l.node)
	}
	if e.IsChange() || e.Kind == Login {
		chans.Notify(l.changed)
	}
	return &e
}

// Changed returns a channel that receives a value when Read has a new login, or a new change; see Event.IsChange. It serves one
// receiver.
func (l *Ledger) Changed() <-chan struct{} { return l.changed }

func (l *Ledger) keep(r *ring, e Event) {
	if len(r.events) < ringSize {
		r.events = append(r.events, l.identify(e))
		return
	}
	l.countEvicted(r.events[r.oldest])
	r.events[r.oldest], r.oldest = l.identify(e), (r.oldest+1)%ringSize
}

// countEvicted counts an event that leaves the memory as lost, unless it is in the topic.
func (l *Ledger) countEvicted(e *Event) {
	if e.Sequence > l.retained {
		l.countLost(e.Kind)
	}
}

// countLost counts a lost event. Unprivileged events do not count, or any client could make the history look
// incomplete.
func (l *Ledger) countLost(kind Kind) {
	if !kind.Unprivileged() {
		l.lost++
	}
}

// Page is a range of one node's events, oldest first. The events must not be modified.
type Page struct {
	Events []*Event `json:"events"`
	Last   ID       `json:"last"` // position for the next Read
	More   bool     `json:"more"` // newer events exist
	Lost   int64    `json:"lost"` // see Ledger.Counts
}

// Read returns up to limit events that follow after. A zero ID, or one from another incarnation, starts at the oldest
// event.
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
	next := sort.Search(len(l.audit.events), func(i int) bool { return l.audit.events[i].Sequence > after.Sequence })
	page.Events = append(page.Events, l.audit.events[next:]...)
	page.Lost = l.lost
	l.mu.Unlock()
	slices.SortFunc(page.Events, func(a, b *Event) int { return cmp.Compare(a.Sequence, b.Sequence) })
	page.More = len(page.Events) > limit
	if page.More {
		page.Events = page.Events[:limit]
	}
	if n := len(page.Events); n > 0 {
		page.Last = page.Events[n-1].ID
	}
	return page
}

// OfKinds returns the events of the given kinds, in no order. They must not be modified.
func (l *Ledger) OfKinds(kinds ...Kind) []*Event {
	l.mu.Lock()
	defer l.mu.Unlock()
	found := []*Event{}
	for _, kind := range kinds {
		found = append(found, l.rings[kind].events...)
	}
	for _, e := range l.audit.events {
		if slices.Contains(kinds, e.Kind) {
			found = append(found, e)
		}
	}
	return found
}

// Retained marks the events up to last as written to the topic, so that their eviction does not count as a loss.
func (l *Ledger) Retained(last ID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.retained = last.Sequence
}

// Counts returns the number of events of each kind since startup, and the number lost to overflow or evicted before
// they were written to the topic.
func (l *Ledger) Counts() (byKind map[Kind]int64, lost int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	byKind = map[Kind]int64{}
	for kind, r := range l.rings {
		byKind[kind] = r.total
	}
	return byKind, l.lost
}
