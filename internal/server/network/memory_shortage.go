package network

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// A connection holds memory outside the budgets: usually 10 kB, but up to 150 kB if its client wants it to. A limit on
// connections that assumed the worst would reject ordinary clients. The limits on state and on requests are separate too,
// and together they exceed the process's memory. So the server reacts to the memory that is really in use. Connections are
// the only thing that it can take away without losing anything, and their requests and responses go with them.

// shortageLimit names the limit on the connections of one owner while the process is short of memory.
const shortageLimit = "connections-at-low-memory"

// shortageLasts is how long the limit stays after the last report of a shortage. Without it, the owner would open the
// closed connections again at once.
const shortageLasts = time.Minute

var errMemoryShortage = errors.New("the node is short of memory, and the client's principal or host has the most " +
	"connections")

// A shortage is the limit on the connections of each owner that the latest lack of memory has caused.
type shortage struct {
	connections int64
	until       time.Time // zero if there has been none
}

func (h shortage) lasts(now time.Time) bool { return now.Before(h.until) }

// MemoryIsShort closes the least recently used quarter of the connections of the owner that has the most. For a minute,
// no owner can then have more than are left to that owner: a new connection takes the place of another of the same owner.
// An owner always keeps Options.GuaranteedConnections, and other nodes keep all of their connections. Call it after each
// garbage collection that has left the process with too little memory.
func (s *Server) MemoryIsShort() {
	s.mu.Lock()
	defer s.mu.Unlock()
	owner, held := s.sockets.Largest()
	now := time.Now()
	if s.shortage.lasts(now) {
		// Connections that the previous call has closed may still be counted.
		held = min(held, s.shortage.connections)
	}
	keep := max(held-held/4, s.opts.GuaranteedConnections)
	s.shortage = shortage{connections: keep, until: now.Add(shortageLasts)}

	if closed := s.closeLeastUsed(owner, keep); closed > 0 {
		s.log.Warn("memory is running out, so connections of the owner with the most are closed; give the node more memory, "+
			"or lower max.connections", "owner", string(owner), "closed", closed, "kept", keep)
	}
}

// closeLeastUsed closes all but keep connections of an owner, and returns how many. The caller holds s.mu.
//
// The age of a connection is no guide: an application's working connections are older than those of a flood or a leak.
func (s *Server) closeLeastUsed(owner fair.Owner, keep int64) (closed int64) {
	type candidate struct {
		conn     *conn
		lastUsed int64 // a copy, because a request may change it during the sort
	}
	var open []candidate
	for c := range s.conns {
		if c.joined != nil && c.owner == owner && c.yieldsToShortage() && c.ctx.Err() == nil {
			open = append(open, candidate{c, c.lastUsed.Load()})
		}
	}
	closed = int64(len(open)) - keep
	if closed <= 0 {
		return 0
	}
	slices.SortFunc(open, func(a, b candidate) int {
		return cmp.Or(cmp.Compare(a.lastUsed, b.lastUsed), cmp.Compare(a.conn.id, b.conn.id))
	})
	// The most recently used connections get half of the places in any case. Otherwise a client could take every place with
	// requests that wait for replication, and a new connection would be closed before its first request.
	recent := (int(keep) + 1) / 2
	uptime := time.Since(s.created)
	var closeFirst, closeLast []*conn
	for _, older := range open[:len(open)-recent] {
		if older.conn.awaitsDiskOrReplication(uptime) {
			closeLast = append(closeLast, older.conn)
		} else {
			closeFirst = append(closeFirst, older.conn)
		}
	}
	for _, c := range slices.Concat(closeFirst, closeLast)[:closed] {
		c.kill(errMemoryShortage)
	}
	return closed
}

// markUsed records that the client has used the connection at the given time.
func (c *conn) markUsed(at time.Time) { c.lastUsed.Store(int64(at.Sub(c.srv.created))) }

// awaitsDiskOrReplication reports whether the connection has a request that only waits for this cluster to complete it. If
// the connection were closed, the client would not learn whether the request took effect. uptime is the time since the
// server was created.
//
// Requests that are still queued do not count. A flood consists of those, and keeping them would keep their memory.
func (c *conn) awaitsDiskOrReplication(uptime time.Duration) bool {
	// The reader runs the handler of a Produce request, and the responder runs all others.
	for _, pending := range [...]*pendingRequest{&c.activity.reader, &c.activity.responder} {
		_, phase, delayedFrom, hasRequest := pending.get()
		isLongPoll := delayedFrom > uptime // see Request.MayWait
		if hasRequest && !isLongPoll && (phase == activity.Disk || phase == activity.Replication) {
			return true
		}
	}
	return false
}

// yieldsToShortage reports whether a lack of memory may close the connection. Replication and the quorum must
// go on, and an administrator must be able to find out what is happening.
func (c *conn) yieldsToShortage() bool {
	return c.ln.scope == wire.ScopeBroker && !c.ln.dedicated && !c.activity.isNode.Load() && c.spare == nil
}

// makeRoomInShortage keeps the owner of a connection that has just joined within the limit of a shortage. Rejecting the new
// connection instead would lock out every other application with that principal or host. The caller holds s.mu.
func (s *Server) makeRoomInShortage(c *conn) {
	if s.shortage.lasts(time.Now()) && s.sockets.Held(c.owner) > s.shortage.connections {
		s.closeLeastUsed(c.owner, s.shortage.connections)
	}
}

// shortageUsage returns the usage of shortageLimit, which is 0 while there is enough memory. The caller holds s.mu.
func (s *Server) shortageUsage() extension.LimitUsage {
	usage := extension.LimitUsage{
		Name: shortageLimit, Unit: "connection", WhenFull: extension.Rejects, Limit: s.opts.GuaranteedConnections,
	}
	if !s.shortage.lasts(time.Now()) {
		return usage
	}
	owner, held := s.sockets.Largest()
	usage.Used, usage.Limit = held, s.shortage.connections
	return usage.WithOwner(owner, held)
}
