package brokers

import "testing"

// A removal that would leave no live majority is rejected. Removing the unresponsive voter is allowed.
func TestRemovalKeepsAMajority(t *testing.T) {
	t.Parallel()
	voters := []Voter{{Node: 1, lastFetchMs: 60_000}, {Node: 2, lastFetchMs: 59_900}, {Node: 3, lastFetchMs: 45_000}}
	if live, dead := checkMajorityWithout(voters, 2), checkMajorityWithout(voters, 3); live == nil || dead != nil {
		t.Errorf("the live one: %v; the dead one: %v", live, dead)
	}
}
