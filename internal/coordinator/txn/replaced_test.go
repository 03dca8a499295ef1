package txn

import (
	"testing"

	"github.com/stelelog/stele/internal/coordinator/timeline"
)

// The coordinator knows only of a completed transaction, after which the producer has epoch 7.
func TestAReplacedCoordinatorSendsNoFatalErrorForWhatItHasMissed(t *testing.T) {
	for name, c := range map[string]struct {
		send      func(*rig) string
		rejection error
	}{
		"commit of a transaction that began at the next coordinator": {
			func(r *rig) string { return r.end("bank", 1, 7, Version2, true) }, ErrInvalidTxnState,
		},
		"commit in a later epoch": {
			func(r *rig) string { return r.end("bank", 1, 8, Version2, true) }, ErrProducerFenced,
		},
		"write in a later epoch": {
			func(r *rig) string { return r.add("bank", 1, 8, Version2, "ledger0") }, ErrProducerFenced,
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, Version2)
			r.put("bank", Metadata{ProducerID: 1, ProducerEpoch: 7, State: CompleteCommit})
			before := r.newest()

			r.want("the error of the current coordinator", c.send(r), code(c.rejection))
			r.want("the state after the rejection", r.newest(), before)

			r.fail = timeline.ErrNotCoordinator
			r.want("the error of a replaced coordinator", c.send(r), code(timeline.ErrNotCoordinator))
		})
	}
}
