package extension

import (
	"strings"
	"testing"
	"time"
)

func TestAGapIsTenTimesTheBusiestPeriodOfTheSameLength(t *testing.T) {
	steady := []WritePeriod{{Length: time.Hour, Offsets: 3_600_000}}
	for name, c := range map[string]struct {
		history []WritePeriod
		unknown time.Duration
		want    int64
	}{
		"no history":                     {nil, time.Hour, MinGap},
		"a quiet partition":              {[]WritePeriod{{Length: time.Hour, Offsets: 100}}, time.Hour, MinGap},
		"1,000 records a second":         {steady, 5 * time.Minute, 3_000_000},
		"at least a minute is unknown":   {steady, time.Second, 600_000},
		"a history that is too short":    {steady, 2 * time.Hour, 72_000_000},
		"a burst, and then a long pause": {[]WritePeriod{{Length: time.Second, Offsets: 50_000}, {Length: time.Hour}}, time.Minute, 500_000},
		"an earlier gap":                 {[]WritePeriod{{Length: time.Second, Offsets: MinGap, HasElection: true}}, time.Hour, MinGap},
		"a clock that is centuries off":  {steady, 200 * 365 * 24 * time.Hour, 3_600_000_000},
		"absurd traffic":                 {[]WritePeriod{{Length: time.Minute, Offsets: 1 << 50}}, time.Minute, maxGapEstimate},
	} {
		if got := EstimateGap(c.history, c.unknown); got != c.want {
			t.Errorf("%s: the gap is %d, want %d", name, got, c.want)
		}
	}
}

func TestStateAdviceNamesOnlyTheStreamsApplicationsOfTheTopics(t *testing.T) {
	all := Applications{
		{Name: "billing", Reads: []string{"orders"}},
		{Name: "counter", Kind: KindStreams, Owns: []string{"counter-*"}},
		{Name: "other", Kind: KindStreams, Reads: []string{"clicks"}},
	}
	if got := all.StateAdvice([]string{"orders", "counter-totals-changelog"}); !strings.Contains(got, "instance of counter and") {
		t.Errorf("got %q, want advice for counter alone", got)
	}
	if got := all.StateAdvice([]string{"orders"}); got != "" {
		t.Errorf("got %q, want no advice", got)
	}
}
