package guard

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
)

// Rates has the measurement of each guard, by name.
type Rates map[string]Measurement

// Measurement says how many seeds have reached a case, or have used an excuse more than Usual.
type Measurement struct {
	Rate
	// Usual is the number or the share of uses that three quarters of the seeds do not exceed. It is 0 for a rare
	// excuse, and for a case. If nearly every seed uses an excuse, the number of seeds that use it cannot grow, but the
	// number that exceed this level can.
	Usual float64
}

// Measure returns the rates of a run, which should have a few times Set.FullRun seeds.
func (s Set) Measure(seeds []Seed) Rates {
	rates := Rates{}
	for _, name := range s.Required {
		rates[name] = Measurement{Rate: rateOfCase(seeds, name)}
	}
	for _, e := range s.Excuses {
		uses := slices.Sorted(slices.Values(e.uses(seeds)))
		if len(uses) == 0 {
			continue
		}
		upperQuartile := uses[len(uses)-1-len(uses)/4]
		usual := math.Ceil(upperQuartile*100) / 100
		rates[e.Name] = Measurement{Rate: rateAbove(uses, usual), Usual: usual}
	}
	return rates
}

const ratesHeader = "seeds   of  usual  name\n"

// String returns the text that ParseRates reads.
func (r Rates) String() string {
	var text strings.Builder
	text.WriteString(ratesHeader)
	for _, name := range slices.Sorted(maps.Keys(r)) {
		fmt.Fprintf(&text, "%5d %4d %6v  %q\n", r[name].Seeds, r[name].Of, r[name].Usual, name)
	}
	return text.String()
}

// ParseRates reads the result of [Rates.String].
func ParseRates(text string) (Rates, error) {
	rates := Rates{}
	for line := range strings.Lines(strings.TrimPrefix(text, ratesHeader)) {
		var m Measurement
		var name string
		if _, err := fmt.Sscanf(line, "%d %d %f %q", &m.Seeds, &m.Of, &m.Usual, &name); err != nil {
			return nil, fmt.Errorf("reading the rate %q: %w", line, err)
		}
		rates[name] = m
	}
	return rates, nil
}
