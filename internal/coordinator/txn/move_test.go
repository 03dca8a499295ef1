package txn

import (
	"testing"

	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func TestAMoveKeepsTheLaterProducerEvenIfTheEarlierOneHasTimedOutSince(t *testing.T) {
	t.Parallel()
	for _, movesBack := range []bool{true, false} {
		east, west := newRig(t, 2), newRig(t, 2)
		east.init("tx", -1, -1)
		east.add("tx", 4000, 0, Version2, "p0")
		// The application restarts in the west after 30 s. The east aborts its transaction after 70 s.
		west.nextID = 9000
		west.at(30 * second)
		west.init("tx", -1, -1)
		east.at(70 * second)
		east.mark()

		source, destination := east, west
		if movesBack {
			source, destination = west, east
		}
		moved := reply[*MoveReply](destination, func(to timeline.ReplyTo) Effects {
			return destination.s.Move(destination.now, to, extension.TransactionMove{IDs: source.s.export()})
		})
		if got := destination.add("tx", 9000, 0, Version2, "p0"); moved.Err != nil || got != "0" {
			t.Errorf("moving back %t: the running producer gets the error code %s (%v), want 0", movesBack, got, moved.Err)
		}
	}
}
