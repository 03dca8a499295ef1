package replica

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestHoldWaitsForAHighWatermarkThatIsAdvancing(t *testing.T) {
	const limit = 40 * time.Millisecond
	for _, advanceTakes := range []time.Duration{time.Millisecond, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			m, began := &Manager{}, time.Now()
			m.commits.enter(nil)
			defer time.AfterFunc(advanceTakes, m.commits.leave).Stop()
			hold := m.Hold(limit)
			if waited, want := time.Since(began), min(advanceTakes, limit); waited != want {
				t.Errorf("Hold returned after %s, want %s", waited, want)
			}
			if lasted, want := hold.Release(), advanceTakes < limit; lasted != want {
				t.Errorf("with an advance of %s, Release returned %t, want %t", advanceTakes, lasted, want)
			}
		})
	}
}

func TestSecondHoldNeitherCountsNorEndsTheFirst(t *testing.T) {
	m := &Manager{}
	first := m.Hold(time.Hour)
	if m.Hold(time.Hour).Release() || m.commits.hold.Load() != first || !first.Release() {
		t.Error("want only the first hold to last until its release")
	}
}
