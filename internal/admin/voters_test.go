package admin

import (
	"testing"
)

// A voter is not removed when the rest that answer would be no majority; the silent one itself is.
func TestRemovalKeepsAMajority(t *testing.T) {
	t.Parallel()
	voters := []Voter{{Node: 1, lastFetchMs: 60_000}, {Node: 2, lastFetchMs: 59_900}, {Node: 3, lastFetchMs: 45_000}}
	if live, dead := checkMajorityWithout(voters, 2), checkMajorityWithout(voters, 3); live == nil || dead != nil {
		t.Errorf("the live one: %v; the dead one: %v", live, dead)
	}
}
