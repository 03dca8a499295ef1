package guard

import (
	"maps"
	"math"
	"strings"
	"testing"
)

func TestTheProbabilitiesOfAllCountsAddUpToOne(t *testing.T) {
	sum, mean := 0.0, 0.0
	for count := range 26 {
		p := Rate{10, 100}.probability(count, 25)
		sum, mean = sum+p, mean+p*float64(count)
	}
	if wantMean := 25 * 10.5 / 101; math.Abs(sum-1) > 1e-9 || math.Abs(mean-wantMean) > 1e-9 {
		t.Errorf("got the sum %v and the mean %v, want 1 and %v", sum, mean, wantMean)
	}
}

const diskFull, truncation = ExcusePrefix + "the disk was full", "a log is truncated"

var testSet = Set{
	Required: []string{truncation},
	Excuses:  []Excuse{{Name: diskFull, CanUse: func(seed uint64) bool { return seed%2 == 0 }}},
	FullRun:  50,
}

// run returns n seeds. The first reaching of them reach the case, and the first excused even ones use the excuse.
func run(n, reaching, excused int) (seeds []Seed) {
	for i := range n {
		counts := map[string]int{}
		if i < reaching {
			counts[truncation] = 1
		}
		if i%2 == 0 && i/2 < excused {
			counts[diskFull] = 1
		}
		seeds = append(seeds, Seed{uint64(i), counts})
	}
	return seeds
}

func TestARunIsJudgedByTheMeasuredRates(t *testing.T) {
	common, rare := testSet.Measure(run(200, 160, 10)), testSet.Measure(run(200, 8, 10))
	for _, c := range []struct {
		name      string
		rates     Rates
		seeds     []Seed
		wantError string
		wantMore  bool
	}{
		{name: "the measured rates", rates: common, seeds: run(50, 40, 2)},
		{name: "a case is half as common", rates: common, seeds: run(50, 20, 2), wantError: truncation},
		{name: "an excuse is at its ceiling", rates: common, seeds: run(50, 40, 11)},
		{name: "an excuse is above its ceiling", rates: common, seeds: run(50, 40, 12), wantError: "12 of the 25"},
		{name: "a short run misses a rare case", rates: rare, seeds: run(2, 0, 0)},
		{name: "a full run misses a rare case", rates: rare, seeds: run(50, 0, 2), wantMore: true},
		{name: "further seeds reach the rare case", rates: rare, seeds: run(70, 1, 2)},
		{name: "further seeds miss the rare case too", rates: rare, seeds: run(200, 0, 10), wantError: truncation},
		{name: "nothing is measured", seeds: run(2, 2, 0), wantError: "has no measured rate"},
		{
			name: "an excuse has no guard", rates: common, wantError: "has no ceiling",
			seeds: []Seed{{Counts: map[string]int{ExcusePrefix + "new": 1}}},
		},
	} {
		got := testSet.Judge(c.rates, c.seeds)
		isWrongError := got.Err != nil && !strings.Contains(got.Err.Error(), c.wantError)
		if (got.Err != nil) != (c.wantError != "") || isWrongError || got.NeedsMoreSeeds != c.wantMore {
			t.Errorf("%s: got %+v, want the error %q and NeedsMoreSeeds %v", c.name, got, c.wantError, c.wantMore)
		}
	}
}

func TestAnExcuseThatEverySeedUsesIsMeasuredAboveItsUsualLevel(t *testing.T) {
	const lost = "lost records"
	set := Set{Excuses: []Excuse{{Name: diskFull, ShareOf: lost, CanUse: func(uint64) bool { return true }}}}
	seeds := []Seed{{Counts: map[string]int{}}} // it has lost nothing, so it has no share
	for uses := 1; uses <= 8; uses++ {
		seeds = append(seeds, Seed{Counts: map[string]int{diskFull: uses, lost: 8}})
	}
	rates := set.Measure(seeds)
	if want := (Measurement{Rate{2, 8}, 0.75}); rates[diskFull] != want {
		t.Errorf("got %+v, want %+v", rates[diskFull], want)
	}
	if parsed, err := ParseRates(rates.String()); err != nil || !maps.Equal(parsed, rates) {
		t.Errorf("got %v and the error %v from the text, want %v", parsed, err, rates)
	}
}
