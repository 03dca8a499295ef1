package group

import "time"

// A memberSession is the unreplicated state that every member of a consumer, share or streams group has.
//
// Invariant: the session timer runs while the member exists or its removal may be reverted. Otherwise a member that a
// failed write brings back would never expire.
type memberSession struct {
	session    timer
	timeout    time.Duration // with which session was last started
	revocation timer         // never runs in share groups, whose members revoke nothing
	commits    commitTimes
}

// restart gives the member a full session.
func (m *memberSession) restart(ts *timers, now time.Time, timeout time.Duration) {
	m.timeout = timeout
	ts.set(&m.session, now.Add(timeout))
}

func (m *memberSession) stop(ts *timers) {
	ts.stop(&m.session)
	ts.stop(&m.revocation)
}

// A sessionKeeper holds the sessions of one protocol. Each protocol stores them itself, because it keeps other
// unreplicated state, of the member and of the group, that ends with them.
type sessionKeeper interface {
	// hasOrMayRegain is roster.hasOrMayRegain for a group that may not exist.
	hasOrMayRegain(group, member string) bool
	sessionTimeout(group, member string) time.Duration
	// restartSession creates the session if needed.
	restartSession(now time.Time, group, member string, timeout time.Duration)
	// endSession stops the member's timers and drops its unreplicated state.
	endSession(now time.Time, group, member string)
	// removeMember writes the removal of a member, if the group, which must exist, has it.
	removeMember(now time.Time, group, member string, why departure, fx *Effects)
}

// timeOutMember handles a timer that removes a member. It maintains the invariant of memberSession.
func timeOutMember(k sessionKeeper, now time.Time, group, member string, why departure, fx *Effects) {
	if !k.hasOrMayRegain(group, member) {
		k.endSession(now, group, member) // the member's removal is committed, or the write of its join failed
		return
	}
	// The next expiry repeats the removal if its write fails, and otherwise ends the session.
	k.restartSession(now, group, member, k.sessionTimeout(group, member))
	k.removeMember(now, group, member, why, fx)
}

// startSessions gives all members of a loaded group a full session, since their last heartbeats are not stored.
func startSessions[M any](k sessionKeeper, now time.Time, group string, members map[string]M, timeout time.Duration) {
	for _, member := range sortedKeys(members) {
		k.restartSession(now, group, member, timeout)
	}
}
