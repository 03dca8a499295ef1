package replica

import (
	"testing"

	"github.com/stelelog/stele/internal/storage/log"
)

func TestEveryKindOfLogEventIsCountedUnderItsOwnName(t *testing.T) {
	var counters Counters
	names := map[string]bool{"": true}
	for kind := range log.EventKind(log.EventKinds) {
		counters.LogEvent(log.Event{Kind: kind})
		if got := counters.Counts().LogEvents[kind]; got != 1 {
			t.Errorf("%q is counted %d times, want once", kind, got)
		}
		if names[kind.String()] {
			t.Errorf("kind %d has the name %q, want one of its own", int(kind), kind)
		}
		names[kind.String()] = true
	}
}
