package guard

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// ExcusePrefix begins the name of each count that is an excuse. Such a count without a ceiling fails the run.
const ExcusePrefix = "excuse: "

// Seed is the result of one seed that has passed: how often each case and each excuse has occurred.
type Seed struct {
	Number uint64
	Counts map[string]int
}

// Set is the guards of one simulator.
type Set struct {
	// Required has the names of the counts that a run must reach.
	Required []string
	Excuses  []Excuse
	// FullRun is the number of seeds from which every guard must be able to fail. See [Verdict.NeedsMoreSeeds].
	FullRun int
}

// Excuse is a count that must not grow.
type Excuse struct {
	Name string
	// CanUse reports whether the features and faults of a seed allow the excuse. Other seeds must not dilute the rate.
	CanUse func(seed uint64) bool
	// ShareOf is empty, or names a count of which the uses are a part. The guard then limits the share and not the
	// uses.
	ShareOf string
}

// uses returns how much each seed that can use the excuse has used it.
func (e Excuse) uses(seeds []Seed) (uses []float64) {
	for _, seed := range seeds {
		whole := 1
		if e.ShareOf != "" {
			whole = seed.Counts[e.ShareOf]
		}
		count := seed.Counts[e.Name]
		if whole > 0 && (count > 0 || e.CanUse(seed.Number)) {
			uses = append(uses, float64(count)/float64(whole))
		}
	}
	return uses
}

// rateAbove returns how many of the uses exceed a level.
func rateAbove(uses []float64, level float64) Rate {
	rate := Rate{Of: len(uses)}
	for _, use := range uses {
		if use > level {
			rate.Seeds++
		}
	}
	return rate
}

// rateOfCase returns how many seeds have reached a case.
func rateOfCase(seeds []Seed, name string) Rate {
	rate := Rate{Of: len(seeds)}
	for _, seed := range seeds {
		if seed.Counts[name] > 0 {
			rate.Seeds++
		}
	}
	return rate
}

// Verdict is the judgement of a run.
type Verdict struct {
	// Table shows each guard with its limit.
	Table string
	// Err names each guard that has failed, or is nil.
	Err error
	// NeedsMoreSeeds is set if a guard has the worst possible result, and chance could still explain it. A case that 4%
	// of the seeds reach is missing from one in eight runs of 50 seeds. The caller must then add seeds and ask again.
	// At MaxRuns times Set.FullRun seeds, such a guard fails.
	NeedsMoreSeeds bool
}

// MaxRuns limits how often a run can grow to the size of Set.FullRun.
const MaxRuns = 4

// Judge compares a run with the measured rates.
func (s Set) Judge(rates Rates, seeds []Seed) Verdict {
	failures := s.missingLimits(rates, seeds)
	if len(failures) > 0 {
		return Verdict{Err: errors.Join(failures...)}
	}
	var undecided []error
	var table strings.Builder
	for _, name := range s.Required {
		got := rateOfCase(seeds, name)
		floor := rates[name].Floor(got.Of)
		fmt.Fprintf(&table, "%4d of %4d, at least %4d  %s\n", got.Seeds, got.Of, floor, name)
		err := fmt.Errorf("%d of %d seeds reached the case %q, want at least %d; find out what has made it rarer",
			got.Seeds, got.Of, name, max(floor, 1))
		if got.Seeds < floor {
			failures = append(failures, err)
		} else if got.Seeds == 0 {
			undecided = append(undecided, err)
		}
	}
	for _, e := range s.Excuses {
		measured := rates[e.Name]
		got := rateAbove(e.uses(seeds), measured.Usual)
		ceiling := measured.Ceiling(got.Of)
		fmt.Fprintf(&table, "%4d of %4d, at most  %4d  %s (above %v)\n",
			got.Seeds, got.Of, ceiling, e.Name, measured.Usual)
		err := fmt.Errorf("%d of the %d seeds that can use %q are above its usual level of %v, want at most %d; "+
			"find out what has made it more common",
			got.Seeds, got.Of, e.Name, measured.Usual, min(ceiling, got.Of-1))
		if got.Seeds > ceiling {
			failures = append(failures, err)
		} else if got.Seeds > 0 && got.Seeds == got.Of {
			undecided = append(undecided, err)
		}
	}
	if len(seeds) >= MaxRuns*s.FullRun {
		failures = append(failures, undecided...)
	}
	needsMore := len(seeds) >= s.FullRun && len(undecided) > 0 && len(failures) == 0
	return Verdict{Table: table.String(), Err: errors.Join(failures...), NeedsMoreSeeds: needsMore}
}

// missingLimits returns an error for each guard without a measured rate, and for each used excuse without a guard.
func (s Set) missingLimits(rates Rates, seeds []Seed) (errs []error) {
	names := slices.Clone(s.Required)
	for _, e := range s.Excuses {
		names = append(names, e.Name)
	}
	for _, name := range names {
		if rates[name].Of == 0 {
			errs = append(errs, fmt.Errorf("%q has no measured rate; run many seeds with -update", name))
		}
	}
	unguarded := map[string]bool{}
	for _, seed := range seeds {
		for name := range seed.Counts {
			if strings.HasPrefix(name, ExcusePrefix) && !slices.Contains(names, name) {
				unguarded[name] = true
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(unguarded)) {
		errs = append(errs, fmt.Errorf("a seed has used %q, which has no ceiling; add it to the guards", name))
	}
	return errs
}
