package history

import "testing"

// logOf returns a log with one offset for each character: its leader epoch, or a dot for a deleted record.
func logOf(t *testing.T, epochs string) Log {
	l := Log{End: int64(len(epochs))}
	for offset, epoch := range epochs {
		if epoch == '.' {
			continue
		}
		var err error
		l.Epochs, _, err = l.Epochs.Assign(epoch-'0', int64(offset))
		if err != nil {
			t.Fatal(err)
		}
	}
	return l
}

func TestLogsAgreeUpToTheLastOffsetWithTheSameEpoch(t *testing.T) {
	for _, c := range []struct {
		a, b string
		want Verdict
	}{
		{"1122", "1122", Verdict{Same, 4, 2}},
		{"1122", "...2", Verdict{Same, 4, 2}},
		{"11", "1122", Verdict{Prefix, 2, 1}},
		{"112222", "11223", Verdict{Diverges, 4, 2}},
		{"0113", "0024", Verdict{Diverges, 1, 0}},
		{"11", "22", Verdict{Relation: Diverges}},
		{"112", "..3", Verdict{Relation: Diverges}},
		{"11", "..2", Verdict{Relation: Unknown}},
		{"", "1", Verdict{Relation: Unknown}},
	} {
		a, b := logOf(t, c.a), logOf(t, c.b)
		if forward, backward := Compare(a, b), Compare(b, a); forward != c.want || backward != c.want {
			t.Errorf("%q and %q: got %+v and, reversed, %+v; want %+v", c.a, c.b, forward, backward, c.want)
		}
	}
}

func TestAPositionDivergesIfTheLogLacksItsRecord(t *testing.T) {
	for _, c := range []struct {
		epoch  int32
		offset int64
		want   Verdict
	}{
		{3, 4, Verdict{Same, 4, 3}},
		{1, 2, Verdict{Prefix, 2, 1}},
		{1, 3, Verdict{Diverges, 2, 1}},
		{2, 2, Verdict{Diverges, 2, 1}},
		{3, 5, Verdict{Diverges, 4, 3}},
		{4, 4, Verdict{Relation: Unknown}},
	} {
		if got := ComparePosition(logOf(t, "1133"), c.epoch, c.offset); got != c.want {
			t.Errorf("offset %d in epoch %d: got %+v, want %+v", c.offset, c.epoch, got, c.want)
		}
	}
}
