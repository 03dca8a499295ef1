package tier

import "testing"

func TestRoleChangesSetTheWorkersStates(t *testing.T) {
	following := Role{Duty: Following, LeaderEpoch: 1}
	elected := Role{Duty: Elected, LeaderEpoch: 2}
	unclean := Role{Duty: Elected, LeaderEpoch: 2, Unclean: true}
	leading := Role{Duty: Leading, LeaderEpoch: 2}
	for name, c := range map[string]struct {
		roles    []Role
		election electionKind
		log      completeness
	}{
		"a clean election":                   {[]Role{following, elected}, cleanElection, presumedComplete},
		"an unclean election that has ended": {[]Role{unclean, leading}, uncleanElection, presumedComplete},
		"an unclean leader that follows": {
			[]Role{unclean, leading, {LeaderEpoch: 3}}, cleanElection, presumedComplete,
		},
		"a suspended leader":              {[]Role{leading, elected}, cleanElection, knownIncomplete},
		"a suspended leader's next round": {[]Role{leading, elected, elected}, cleanElection, knownIncomplete},
		"a leader that is elected again": {
			[]Role{leading, {Duty: Elected, LeaderEpoch: 4}}, cleanElection, presumedComplete,
		},
	} {
		w := &worker{Partition: &Partition{}}
		for _, role := range c.roles {
			w.transition(role, tieringOn)
		}
		if w.election != c.election || w.wait.log != c.log {
			t.Errorf("%s: election %d and log %d, want %d and %d", name, w.election, w.wait.log, c.election, c.log)
		}
	}
}

func TestAClaimLastsOnlyWhileRoleTieringAndStoreEpochStay(t *testing.T) {
	leading := Role{Duty: Leading, LeaderEpoch: 2}
	for name, c := range map[string]struct {
		role       Role
		tiering    tieringState
		storeEpoch int64
		want       bool
	}{
		"no change":           {leading, tieringOn, 0, true},
		"a new leader epoch":  {Role{Duty: Leading, LeaderEpoch: 3}, tieringOn, 0, false},
		"tiering is disabled": {leading, tieringOff, 0, false},
		"a new store epoch":   {leading, tieringOn, 1, false},
	} {
		w := &worker{Partition: &Partition{m: &Manager{}}, role: leading, tiering: tieringOn}
		w.owned = &Manifest{}
		w.m.settings.Store(&Settings{Incarnation: c.storeEpoch})
		w.transition(c.role, c.tiering)
		if w.hasClaim() != c.want {
			t.Errorf("%s: hasClaim is %t, want %t", name, w.hasClaim(), c.want)
		}
	}
}

func TestASegmentIsUploadedAtEitherCopyLag(t *testing.T) {
	for _, c := range []struct {
		lagMs, lagBytes, ageMs, laterBytes int64
		want                               bool
	}{
		{-1, -1, 0, 0, true}, {0, 100, -5, 0, true}, {10, 0, 0, 0, true},
		{10, -1, 9, 999, false}, {10, -1, 10, 0, true},
		{-1, 100, 999, 99, false}, {-1, 100, 0, 100, true},
		{10, 100, 9, 99, false}, {10, 100, 9, 100, true}, {10, 100, 10, 99, true},
	} {
		config := TopicConfig{CopyLagMs: c.lagMs, CopyLagBytes: c.lagBytes}
		if got := config.pastCopyLag(c.ageMs, c.laterBytes); got != c.want {
			t.Errorf("%+v: got %t, want %t", c, got, c.want)
		}
	}
}
