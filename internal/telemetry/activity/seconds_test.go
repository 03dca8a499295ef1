package activity

import (
	"testing"
	"time"
)

// A connection reads the clock before it takes the recorder's lock. Meanwhile another can be served.
func TestFailureFromBeforeTheLastSuccessIsNotUnbroken(t *testing.T) {
	t.Parallel()
	now := time.Unix(1_700_000_000, 0)
	symptom := tracked{lastServed: now.Add(2 * time.Second)}
	for _, second := range []int64{0, 15, 30} {
		symptom.occurred.mark(second)
	}
	if _, ongoing := symptom.judge(now, 30); ongoing {
		t.Error("the symptom is ongoing, want it to have ended with the success")
	}
}
