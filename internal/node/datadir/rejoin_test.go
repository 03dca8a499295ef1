package datadir

import (
	"testing"

	"github.com/stelelog/stele/internal/admin/brokers"
)

// A leader lists a new voter set before it is committed, so the list alone does not prove a removal.
func TestARemovalIsConfirmedOnlyOnceAMajorityHasIt(t *testing.T) {
	t.Parallel()
	view := func(ends ...int64) *brokers.Quorum {
		q := new(brokers.Quorum)
		for _, end := range ends {
			q.CurrentVoters = append(q.CurrentVoters, replicaState{LogEndOffset: end})
		}
		return q
	}
	for i, c := range []struct {
		now, earlier *brokers.Quorum
		want         bool
	}{
		{view(10), view(10), true},
		{view(10, 9), view(10, 9), false},
		{view(12, 10), view(10, 9), true},
		{view(10, 10, 9, -1), view(10, 9, 9, -1), false},
		{view(10, 10, 10, -1), view(10, 9, 9, -1), true},
		{view(-1), view(-1), false},
	} {
		if got := majorityHas(c.now, c.earlier); got != c.want {
			t.Errorf("case %d: %t", i, got)
		}
	}
}
