package replica

import (
	"testing"
	"time"

	"github.com/stelelog/stele/internal/protocol/extension"
)

func TestARecordCountsFromItsArrivalWhateverItsTimestamp(t *testing.T) {
	t.Parallel()
	const start, now = 1_000_000_000, 1_000_020_000
	history := arrivalHistory{{TimeMs: start, End: 100}, {TimeMs: start + 5000, End: 140}}
	for name, c := range map[string]struct{ offset, timestamp, want int64 }{
		"a correct timestamp":               {120, start + 2000, start + 2000},
		"a backfill":                        {120, 5, start + 5000},
		"a timestamp in the future":         {120, 2 * now, start + 5000},
		"no timestamp":                      {120, -1, start + 5000},
		"a backfill since the last sample":  {140, 5, now},
		"a record before the first sample":  {50, start - 9000, start - 9000},
		"a record that its producer queued": {120, start - 9000, start},
	} {
		if got := history.arrivalOf(c.offset, c.timestamp, now); got != c.want {
			t.Errorf("%s: the record has arrived at %d, want %d", name, got, c.want)
		}
	}
}

func TestAWeekOfWritesLeavesFewSamplesThatStillDateEveryRecord(t *testing.T) {
	t.Parallel()
	const stepMs, start = 5000, 1_000_000_000
	steps := int64(7*24*time.Hour/time.Millisecond) / stepMs
	var history arrivalHistory
	for step := range steps {
		history = history.with(extension.EndSample{TimeMs: start + step*stepMs, End: step + 1}, 0)
	}
	if len(history) > 200 {
		t.Errorf("the history has %d samples, want at most 200", len(history))
	}
	now := start + steps*stepMs
	for offset := int64(0); offset < steps; offset += 97 {
		age, estimated := now-(start+offset*stepMs), now-history.arrivalOf(offset, -1, now)
		if estimated > age || estimated < age-age/arrivalPrecision-stepMs {
			t.Fatalf("offset %d is %d ms old, and was dated %d ms back; want at most an eighth less", offset, age, estimated)
		}
	}
}

func TestTruncatedRecordsLeaveNoSamples(t *testing.T) {
	t.Parallel()
	history := arrivalHistory{{TimeMs: 1000, End: 10}, {TimeMs: 2000, End: 50}}
	history = history.with(extension.EndSample{TimeMs: 3000, End: 20}, 0)
	history = history.with(extension.EndSample{TimeMs: 9000, End: 60}, 0)
	if got := history.arrivalOf(40, -1, 10_000); got != 9000 {
		t.Errorf("offset 40 has arrived at %d, want 9000, when it was written the second time", got)
	}
}
