package api

import "testing"

func TestTheEventOfAnAcknowledgementShowsItsEndAsADate(t *testing.T) {
	const want = "skew-1 until 1970-01-02T00:00:00Z, malformed"
	if got := describeAcknowledgements([]string{"skew-1:86400000", "malformed"}); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
