package admin

import "testing"

func TestADryRunExceedsAnEarlierOneOnlyWithNamesThatWereNotListed(t *testing.T) {
	listed := Purged{Groups: 2, GroupNames: map[string]int{"job-*": 2}}
	fewer := Purged{Groups: 1, GroupNames: map[string]int{"job-*": 1}}
	other := Purged{Groups: 2, GroupNames: map[string]int{"job-*": 1, "billing": 1}}
	if fewer.Exceeds(listed) {
		t.Error("a part of the listed groups exceeds the list, want it to be accepted")
	}
	if !other.Exceeds(listed) || !listed.Exceeds(fewer) {
		t.Error("a group that was not listed is accepted, want it to exceed the list")
	}
}
