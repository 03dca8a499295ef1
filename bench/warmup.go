//go:build linux

package main

import (
	"cmp"
	"fmt"
	"os"
)

const (
	// firstWarmUpRound is the number of the first warm-up round. Later ones count down; measured rounds count up from
	// 0.
	firstWarmUpRound = -1
	// warmUpWindow is the number of rounds whose median is compared. A JVM that shares its core with its compiler
	// improves in steps with plateaus of two or three rounds, so the window must be longer than that.
	warmUpWindow = 5
	// maxWarmUpRounds bounds the warm-up. A row that reaches it fails instead of reporting a cold JVM.
	maxWarmUpRounds = 80
	// clusterWarmUpRounds is the least number of rounds for three new nodes. Their compilers compete for the cores, so
	// plateaus last longer than the window.
	clusterWarmUpRounds = 25
)

// warmUp repeats a measurement until Kafka's cost has stopped falling. The cost is CPU per GB or, in rows that do not
// measure CPU, the median latency. Kafka gets at least minRounds. Stele has no JIT compiler and gets one round.
// Kafka's costs are kept for the report.
func (b *bench) warmUp(name string, minRounds int, measure func(round int) (map[string]float64, error)) error {
	var costs []float64
	for len(costs) < minRounds || !steady(costs) {
		if len(costs) == maxWarmUpRounds {
			return fmt.Errorf("%s is still getting faster after %d warm-up rounds: %.3g", name, len(costs), costs)
		}
		values, err := measure(firstWarmUpRound - len(costs))
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		if name != "kafka" {
			return nil
		}
		costs = append(costs, cmp.Or(values["cpu"], values["p50"]))
	}
	b.warmUpCosts = costs
	fmt.Fprintf(os.Stderr, "%s warm after %d rounds: %.3g\n", name, len(costs), costs)
	return nil
}

// steady reports whether the median cost of the last window is at most 3% below that of the window before it.
func steady(costs []float64) bool {
	last := len(costs) - warmUpWindow
	return last >= warmUpWindow && median(costs[last:]) >= 0.97*median(costs[last-warmUpWindow:last])
}
