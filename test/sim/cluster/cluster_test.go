package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"strconv"
	"testing"
	"testing/synctest"
)

// number returns an environment variable's value, or its default.
func number(name string, standard int) int {
	if n, err := strconv.Atoi(os.Getenv(name)); err == nil {
		return n
	}
	return standard
}

// P1 to P9 and P11 hold after every step under crashes, power loss, network partitions and delays, pauses, disk
// failures and clean and unclean elections, and the healed cluster converges. SEED is the first seed and SEEDS their
// number.
func TestClusterSim(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(400)) // most allocations are short-lived
	seen := newCoverage()
	first, n := number("SEED", 1), number("SEEDS", 2)
	var total struct{ elections, unclean, isr, truncations, crashes, ops, lost int }
	for i := range n {
		seed := uint64(first + i)
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			var w *world
			synctest.Test(t, func(*testing.T) {
				w = newWorld(seed, seen)
				w.run()
			})
			if w.err != nil {
				file := filepath.Join(os.TempDir(), fmt.Sprintf("cluster-sim-%d.log", seed))
				_ = os.WriteFile(file, []byte(w.lines.dump()), 0o644)
				t.Fatalf("seed %d: %v\nlog lines are in %s\nagain: SEED=%d SEEDS=1 go test ./test/sim/cluster -run TestClusterSim",
					seed, w.err, file, seed)
			}
			moved := w.decided.elections + w.decided.isrChanges + w.checker.truncations + w.crashes
			t.Logf("seed %d: %d operations, %d acknowledged, %d shown, %d commits (%d read back), %d elections (%d unclean), %d ISR changes, %d truncations seen, %d crashes, %d ended by themselves, %d unplaced, %d producers again, %d lost by unclean elections, %d by power",
				seed, w.ops.Load(), w.acked.Load(), w.shown.Load(), w.committed.Load(), w.checkedCommits.Load(),
				w.decided.elections, w.decided.unclean, w.decided.isrChanges, w.checker.truncations, w.crashes,
				w.endedByItself.Load(), w.unplaced.Load(), w.restartedProducers.Load(), w.checker.lost,
				w.checker.lostByPower)
			if moved < 200 || w.ops.Load() < 5000 {
				t.Errorf("seed %d: only %d elections, truncations, ISR changes and crashes, %d operations", seed, moved,
					w.ops.Load())
			}
			total.elections += w.decided.elections
			total.unclean += w.decided.unclean
			total.isr += w.decided.isrChanges
			total.truncations += w.checker.truncations
			total.crashes += w.crashes
			total.ops += int(w.ops.Load())
			total.lost += w.checker.lost
		})
	}
	t.Logf("%d seeds: %+v\n%s", n, total, seen)
	// Counts vary more in short runs, so the minimum falls faster than the seeds: 20 at 100, 5 at 50, 1 at 25.
	minimum := min(n*n/500, 20)
	if rare := seen.below(int64(minimum)); len(rare) > 0 && !t.Failed() {
		t.Errorf("seen fewer than %d times: %q", minimum, rare)
	}
}
