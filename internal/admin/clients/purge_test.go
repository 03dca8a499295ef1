package clients

import (
	"testing"

	"github.com/stelelog/stele/internal/protocol/extension"
)

func TestADryRunExceedsAnEarlierOneOnlyWithNamesThatWereNotListed(t *testing.T) {
	listed := Purged{Groups: 2, GroupNames: extension.NamePatterns{"job-*": {Count: 2}}}
	fewer := Purged{Groups: 1, GroupNames: extension.NamePatterns{"job-*": {Count: 1}}}
	other := Purged{Groups: 2, GroupNames: extension.NamePatterns{"job-*": {Count: 1}, "billing": {Count: 1}}}
	if fewer.Exceeds(listed) {
		t.Error("a part of the listed groups exceeds the list, want it to be accepted")
	}
	if !other.Exceeds(listed) || !listed.Exceeds(fewer) {
		t.Error("a group that was not listed is accepted, want it to exceed the list")
	}
}
