package sharepartition

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"sync/atomic"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/share"
)

// Session epochs that open and close a session.
const (
	InitialEpoch = 0
	FinalEpoch   = -1
)

// Estimated sizes in bytes. That of a partition includes its part of a fetch in progress.
const (
	sessionSize   = 1024
	partitionSize = 320
)

// A session is the set of partitions that a member fetches from this broker. Manager.mu guards its mutable fields.
type session struct {
	group      *group
	member     string
	owner      fair.Owner               // is charged for bytes
	connection uint64                   // that opened the session
	epoch      int32                    // of the next request
	partitions []kafka.TopicIDPartition // replaced, never modified
	bytes      int64
	unwatch    func() bool // stops watching the connection
	closed     atomic.Bool
}

// A turn is one request's view of its session.
type turn struct {
	*session
	targets []kafka.TopicIDPartition
	added   map[kafka.TopicIDPartition]bool // targets that this request has added
	unused  []*partition                    // that this request has removed from their last session
}

// begin validates the session epoch of a request and applies its changes to the session.
func (m *Manager) begin(req *Request, fetch bool) (turn, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	var s *session
	if g := m.groups[req.Group]; g != nil {
		s = g.sessions[req.Member]
	}
	switch {
	case req.Epoch == InitialEpoch && !fetch:
		return turn{}, ErrInvalidSessionEpoch
	case req.Epoch == InitialEpoch:
		return m.open(req, s)
	case s == nil:
		return turn{}, ErrSessionNotFound
	case req.Epoch == FinalEpoch:
		return turn{session: s}, nil
	case req.Epoch != s.epoch:
		return turn{}, ErrInvalidSessionEpoch
	}
	t := turn{session: s}
	if fetch {
		before := s.partitions
		t.targets, t.added = changed(before, req)
		if !m.resize(s, req, t.targets) {
			return turn{}, ErrSessionNotFound // the client opens a new session, and learns of the limit then
		}
		if len(t.added)+len(req.Forgotten) > 0 {
			t.unused = s.group.replace(before, t.targets)
		}
	}
	s.epoch = s.epoch%math.MaxInt32 + 1
	return t, nil
}

// open creates a session, in place of old if that is not nil. The member keeps the records that it holds.
func (m *Manager) open(req *Request, old *session) (turn, error) {
	if slices.ContainsFunc(req.Partitions, func(p RequestPartition) bool { return len(p.Acknowledgements) > 0 }) {
		return turn{}, fmt.Errorf("%w: the first request of a session cannot acknowledge", share.ErrInvalidRequest)
	}
	t := turn{session: &session{member: req.Member, owner: req.Owner, connection: req.Connection, epoch: 1}}
	t.targets, t.added = changed(nil, req)
	// A session of another owner is not taken over, because its bytes must be returned to that owner.
	inherits := old != nil && old.owner == req.Owner
	if inherits {
		t.bytes = old.bytes // only the difference has to be admitted
	}
	switch {
	case old == nil && m.owners.Used() >= m.owners.Ceiling(req.Owner, m.o.MaxSessions()):
		return turn{}, fmt.Errorf("%w; raise group.share.max.share.sessions", ErrSessionLimitReached)
	case (old == nil || old.connection != req.Connection) &&
		m.connections[req.Connection].sessions >= maxConnectionSessions:
		return turn{}, fmt.Errorf("%w: a connection may have %d", ErrSessionLimitReached, maxConnectionSessions)
	case !m.resize(t.session, req, t.targets):
		return turn{}, fmt.Errorf("%w; raise group.coordinator.max.bytes", ErrSessionLimitReached)
	}
	var before []kafka.TopicIDPartition
	if inherits {
		old.bytes = 0
	}
	if old != nil {
		before = old.partitions
		m.remove(old)
	}
	g := m.groups[req.Group]
	if g == nil {
		g = &group{
			id: req.Group, sessions: map[string]*session{}, partitions: map[kafka.TopicIDPartition]*partition{},
			uses: map[kafka.TopicIDPartition]use{},
		}
		m.groups[req.Group] = g
	}
	s := t.session
	s.group, g.sessions[s.member] = g, s
	t.unused = g.replace(before, t.targets)
	m.charge(s.connection, usage{sessions: 1})
	m.owners.Add(s.owner, 1)
	s.unwatch = req.OnDisconnect(func() { m.end(s) })
	return t, nil
}

// replace records that a session's partitions have changed, and returns the loaded ones that are now in no session. The
// caller holds Manager.mu.
func (g *group) replace(before, after []kafka.TopicIDPartition) (unused []*partition) {
	count := func(ids []kafka.TopicIDPartition, n int) {
		for _, id := range ids {
			u := g.uses[id]
			u.sessions += n
			if u.sessions > 0 {
				g.uses[id] = u
			} else {
				delete(g.uses, id)
			}
			if p := g.partitions[id]; p != nil {
				if p.unused.Store(u.sessions == 0); u.sessions == 0 {
					unused = append(unused, p)
				}
			}
		}
	}
	count(after, 1)
	count(before, -1)
	return unused
}

// changed returns the partitions of a session after a request, and those that the request has added.
func changed(
	old []kafka.TopicIDPartition, req *Request,
) (all []kafka.TopicIDPartition, added map[kafka.TopicIDPartition]bool) {
	// The common request only acknowledges records of a few partitions that are in the session.
	const few = 4
	if len(req.Forgotten) == 0 && len(req.Partitions) <= few && !slices.ContainsFunc(req.Partitions,
		func(p RequestPartition) bool { return !slices.Contains(old, p.TopicIDPartition) }) {
		return old, nil
	}
	all, added = slices.Clone(old), map[kafka.TopicIDPartition]bool{}
	present := make(map[kafka.TopicIDPartition]bool, len(old))
	for _, id := range old {
		present[id] = true
	}
	for _, p := range req.Partitions {
		if id := p.TopicIDPartition; !present[id] {
			all, present[id], added[id] = append(all, id), true, true
		}
	}
	for _, id := range req.Forgotten {
		delete(present, id)
	}
	return slices.DeleteFunc(all, func(id kafka.TopicIDPartition) bool { return !present[id] }), added
}

// resize sets the partitions of a session, if the memory limit allows it.
func (m *Manager) resize(s *session, req *Request, partitions []kafka.TopicIDPartition) bool {
	bytes := int64(sessionSize + len(req.Group) + partitionSize*len(partitions))
	if !m.held.Admits(s.owner, bytes-s.bytes) {
		return false
	}
	m.held.Add(s.owner, bytes-s.bytes)
	s.partitions, s.bytes = partitions, bytes
	return true
}

// remove unregisters an open session. The caller holds m.mu.
func (m *Manager) remove(s *session) {
	s.closed.Store(true)
	s.unwatch()
	delete(s.group.sessions, s.member)
	m.charge(s.connection, usage{sessions: -1})
	m.owners.Add(s.owner, -1)
	m.held.Add(s.owner, -s.bytes)
}

// end closes a session and releases the records that its member holds.
func (m *Manager) end(s *session) {
	g := s.group
	g.releasing.Lock()
	defer g.releasing.Unlock()
	m.mu.Lock()
	if s.closed.Load() {
		m.mu.Unlock()
		return
	}
	m.remove(s)
	g.replace(s.partitions, nil)
	partitions := slices.Collect(maps.Values(g.partitions))
	m.forgetGroup(g)
	m.mu.Unlock()
	for _, p := range partitions {
		p.releaseMember(s.member)
		m.evict(p)
	}
}

// awaitReleases waits for the sessions that are closing. A new session must call it before it acquires records, or the
// end of the member's previous session could release them.
func (g *group) awaitReleases() {
	g.releasing.Lock()
	defer g.releasing.Unlock()
}
