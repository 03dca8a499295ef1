package cluster

import (
	"flag"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stelelog/stele/test/sim/guard"
	"github.com/stelelog/stele/test/sim/oracle"
)

var update = flag.Bool("update", false, "replace the rates in testdata with those of this run")

// guards are the floors and ceilings of one simulation, and the file with their measured rates.
type guards struct {
	guard.Set
	ratesFile string
}

// fullRun is the number of seeds that make check-all runs of each simulation.
const fullRun = 50

// newGuards returns guards with every excuse that a scenario of the simulation can use.
func newGuards(name string, required []string, scenarioOf func(seed uint64) scenario) guards {
	g := guards{guard.Set{Required: required, FullRun: fullRun}, filepath.Join("testdata", name+"-rates.txt")}
	scenarios := map[uint64]scenario{}
	for _, row := range excuseRows() {
		e := guard.Excuse{
			Name: guard.ExcusePrefix + string(row.excuse), ShareOf: row.shareOf,
			CanUse: func(seed uint64) bool {
				if _, isKnown := scenarios[seed]; !isKnown {
					scenarios[seed] = scenarioOf(seed)
				}
				return row.needs(scenarios[seed])
			},
		}
		if slices.ContainsFunc(seedsUpTo(guard.MaxRuns*fullRun), e.CanUse) {
			g.Excuses = append(g.Excuses, e)
		}
	}
	return g
}

func seedsUpTo(last int) (seeds []uint64) {
	for seed := range uint64(last) {
		seeds = append(seeds, seed+1)
	}
	return seeds
}

func (g guards) rates(t *testing.T) guard.Rates {
	text, err := os.ReadFile(g.ratesFile)
	if err != nil {
		t.Fatal(err)
	}
	rates, err := guard.ParseRates(string(text))
	if err != nil {
		t.Fatal(err)
	}
	return rates
}

// judge returns the verdict on the seeds. With -update, they become the new measurement first.
func (g guards) judge(t *testing.T, seeds []guard.Seed) guard.Verdict {
	if *update {
		if err := os.WriteFile(g.ratesFile, []byte(g.Measure(seeds).String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return g.Judge(g.rates(t), seeds)
}

// checkEachCanFail plants one fault for each guard in a run of the fixed seeds, and expects that guard alone to fail.
func (g guards) checkEachCanFail(t *testing.T) {
	rates := g.rates(t)
	// judgeRun returns the error of a run that is healthy, except for what plant changes in the counts of each seed.
	judgeRun := func(plant func(guard.Seed)) error {
		var seeds []guard.Seed
		for {
			for range g.FullRun {
				seed := guard.Seed{Number: uint64(len(seeds) + 1), Counts: map[string]int{}}
				for _, name := range g.Required {
					seed.Counts[name] = 1
				}
				plant(seed)
				seeds = append(seeds, seed)
			}
			if verdict := g.Judge(rates, seeds); !verdict.NeedsMoreSeeds {
				return verdict.Err
			}
		}
	}
	if err := judgeRun(func(guard.Seed) {}); err != nil {
		t.Fatalf("want a run without a fault to pass, got: %v", err)
	}
	faults := map[string]func(guard.Seed){}
	for _, name := range g.Required {
		faults[name] = func(seed guard.Seed) { delete(seed.Counts, name) }
		if rates[name].Seeds == 0 {
			t.Errorf("no measured seed has reached %q, want a required case that the simulation produces", name)
		}
	}
	for _, e := range g.Excuses {
		faults[e.Name] = func(seed guard.Seed) {
			if !e.CanUse(seed.Number) {
				return
			}
			seed.Counts[e.Name] = int(rates[e.Name].Usual) + 1
			if e.ShareOf != "" {
				seed.Counts[e.ShareOf] = seed.Counts[e.Name] // no share can exceed 1
			}
		}
	}
	for name, plant := range faults {
		err := judgeRun(plant)
		if err == nil || !strings.Contains(err.Error(), strconv.Quote(name)) || strings.Contains(err.Error(), "\n") {
			t.Errorf("with a fault in every seed, want only the guard %q to fail, got: %v", name, err)
		}
	}
}

func TestEveryGuardOfTheClusterSimFailsOnAPlantedFault(t *testing.T) {
	clusterGuards().checkEachCanFail(t)
}

// An excuse without a row would be noticed only when a seed first uses it.
func TestEveryExcuseHasACeiling(t *testing.T) {
	for _, path := range []string{"excuses_test.go", "../oracle/excuse.go"} {
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for node := range ast.Preorder(file) {
			spec, isValue := node.(*ast.ValueSpec)
			if !isValue || spec.Type == nil || len(spec.Values) == 0 {
				continue
			}
			text, err := strconv.Unquote(spec.Values[0].(*ast.BasicLit).Value)
			isItsRow := func(row excuseRow) bool { return row.excuse == oracle.Excuse(text) }
			if err != nil || !slices.ContainsFunc(excuseRows(), isItsRow) {
				t.Errorf("%s declares the excuse %s, want a row for it in excuseRows", path, spec.Names[0])
			}
		}
	}
}
