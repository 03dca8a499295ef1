package tier

import (
	"testing"

	"github.com/stelelog/stele/internal/base/kafka"
)

func TestOnlyASuccessorOfTheLastWriterIsAdmitted(t *testing.T) {
	process := func(id byte, brokerEpoch int64) *Writer {
		return &Writer{Broker: 1, Process: kafka.UUID{id}, BrokerEpoch: brokerEpoch}
	}
	last := process(1, 50)
	for name, c := range map[string]struct {
		self, previous, signed *Writer
		copyIsKnown, admitted  bool
		snapshotEnd            int64
	}{
		"a restart":                         {self: process(2, 60), previous: last, admitted: true},
		"a restart that missed the store":   {self: process(3, 70), previous: process(2, 60), admitted: true},
		"a restart after a quorum recovery": {self: process(2, 1e9+5), snapshotEnd: 1e9, admitted: true},
		"a restart that a snapshot hides":   {self: process(2, 60), snapshotEnd: 70, admitted: true},
		"a restart while a copy is known": {
			self: process(2, 60), previous: last, copyIsKnown: true, admitted: true,
		},
		"an old copy of the document":            {self: process(2, 60), signed: process(2, 60), admitted: true},
		"a rollback":                             {self: process(2, 40), previous: process(0, 10)},
		"a rollback that has caught up":          {self: process(2, 90), previous: process(0, 10)},
		"a cluster that lost its disks":          {self: process(2, 3)},
		"an empty cluster that registers later":  {self: process(2, 51)},
		"a refused copy that restarts":           {self: process(3, 90), previous: process(2, 80), copyIsKnown: true},
		"a process whose place a copy has taken": {self: process(0, 10), signed: process(0, 10)},
	} {
		owner := clusterOwner{Writers: map[int32]Writer{1: *last}}
		if c.copyIsKnown {
			owner.Refused = []Writer{*process(9, 20)}
		}
		_, verdict := owner.admit(Identity{Writer: *c.self, Previous: c.previous, FirstReplayedOffset: c.snapshotEnd}, 0, c.signed)
		if got := verdict == nil; got != c.admitted || (owner.Writers[1] == *c.self) != c.admitted {
			t.Errorf("%s: admitted=%t, want %t: %v", name, got, c.admitted, verdict)
		}
		// A refusal leaves the last writer at work, unless both are running and either may be the copy.
		_, verdict = owner.admit(Identity{Writer: *last}, 0, last)
		if rivals := c.signed != nil && !c.admitted; !c.admitted && (verdict != nil) != rivals {
			t.Errorf("%s: the last writer gets %v, want it locked out only by a rival", name, verdict)
		}
	}
}
