package storage

import (
	"fmt"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
)

// number reads an integer environment variable.
func number(t *testing.T, name string, def uint64) uint64 {
	s := os.Getenv(name)
	if s == "" {
		return def
	}
	n, err := strconv.ParseUint(s, 10, 64)
	if err != nil {
		t.Fatalf("%s=%s is not a number", name, s)
	}
	return n
}

// seeds returns the first seed and the number of runs. SEED selects one run; SEEDS applies to all simulators, and this
// one runs a third of it, starting at the seed FROM.
func seeds(t *testing.T, def uint64) (first, runs uint64) {
	if os.Getenv("SEED") != "" {
		return number(t, "SEED", 1), 1
	}
	if os.Getenv("SEEDS") != "" {
		def = max(number(t, "SEEDS", 0)/3, 1)
	}
	return number(t, "FROM", 1), def
}

// Randomized runs on six partitions mix producers, transactions, compaction, retention, truncation, deletion and slow
// readers with at least 50 I/O failures, shutdowns, kills and power loss. After each restart P1, P2, P6, P7 and P8
// hold, and acknowledged, synced data is present.
func TestStorageSim(t *testing.T) {
	t.Parallel()
	first, runs := seeds(t, 12)
	began, pool, counts := time.Now(), newPool(), newHistogram()
	for seed := first; seed < first+runs; seed++ {
		pool.run(func() error {
			k := newSimulation(seed, 0)
			if err := k.run(50, 400); err != nil {
				return fmt.Errorf("seed %d: %w\nagain: SEED=%d go test ./test/sim/storage -run TestStorageSim -count=1",
					seed, err, seed)
			}
			if k.faults < 50 {
				return fmt.Errorf("seed %d: only %d faults", seed, k.faults)
			}
			counts.merge(k.counts)
			return nil
		})
	}
	for i, err := range pool.wait() {
		if i < 5 {
			t.Error(err)
		}
	}
	t.Logf("%d seeds from %d in %v:\n%s", runs, first, time.Since(began).Round(time.Millisecond), counts)
}

// crashTargets are the classes of operation to crash in.
var crashTargets = []string{
	"roll", "checkpoint", "cleaner swap", "rename", "epoch checkpoint", "truncation", "append", "flush", "deletion",
	"journal", "anything",
}

// After power loss, each log is a prefix of its former content, and with flush.messages=1 no acknowledged record is
// lost. Each run crashes a dozen times at rotating targets; a quarter are process kills and a quarter reorder directory
// operations.
func TestPowerLoss(t *testing.T) {
	t.Parallel()
	first, lives := seeds(t, 12)
	began, pool, counts := time.Now(), newPool(), newHistogram()
	for seed := first; seed < first+lives; seed++ {
		pool.run(func() error {
			k := newSimulation(seed, []int64{1, 1<<63 - 1}[seed%2])
			k.loss = []vfs.Loss{vfs.LoseSome, vfs.LoseUnsynced, vfs.LoseAny, vfs.LoseNothing}[seed/2%4]
			if err := k.crashRepeatedly(12); err != nil {
				return fmt.Errorf("seed %d: %w\nagain: SEED=%d go test ./test/sim/storage -run TestPowerLoss -count=1",
					seed, err, seed)
			}
			counts.merge(k.counts)
			return nil
		})
	}
	for i, err := range pool.wait() {
		if i < 5 {
			t.Error(err)
		}
	}
	t.Logf("%d lives, %d deaths in %v:\n%s", lives, counts.total(), time.Since(began).Round(time.Millisecond), counts)
	// A run gives up a target that it cannot reach, and crashes anywhere instead. The 50 runs of make sim must still
	// reach all.
	for _, target := range crashTargets {
		if lives >= 50 && counts.counts[target] == 0 {
			t.Errorf("no run has crashed in %q, want a crash in every class of operation", target)
		}
	}
}

// crashRepeatedly runs until the given number of crashes, each at a different target.
func (k *simulation) crashRepeatedly(times int) error {
	if err := k.boot(vfs.LoseNothing, false); err != nil {
		return err
	}
	for n := range times {
		crashTarget := crashTargets[(n+k.rng.IntN(3))%len(crashTargets)]
		for range 20 + k.rng.IntN(30) {
			if err := k.step(); err != nil {
				return err
			}
		}
		k.crashTarget, k.crashAt = crashTarget, k.rng.IntN(4)
		for tries := 0; k.struck == nil; tries++ {
			if tries == 300 {
				k.crashTarget = "anything" // the target operation no longer occurs in this run
			}
			if err := k.step(); err != nil {
				return fmt.Errorf("before death %d: %w", n, err)
			}
			if k.chance(50) {
				k.drain()
			}
		}
		at := k.struck.at
		k.resumeFromCrash()
		if err := k.boot(k.loss, false); err != nil {
			return fmt.Errorf("death %d, before %v: %w", n, at, err)
		}
	}
	return nil
}
