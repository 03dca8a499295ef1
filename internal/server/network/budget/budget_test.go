package budget

import (
	"context"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func noCheck() error { return nil }

// Free memory goes to the smallest queued request, and the overdraft to the oldest.
func TestBudgetServesSmallestFirstWithoutStarvation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(100, 0, 0)
		served := make(chan int64, 5)
		take := func(n int64) *Grant {
			g := b.Grant(n)
			go func() {
				if g.Take(t.Context(), n, noCheck) == nil {
					served <- n
				}
			}()
			synctest.Wait()
			return g
		}
		all, overdraft := take(100), take(1)
		take(500)
		take(70)
		take(60)
		all.Release()
		synctest.Wait()
		overdraft.Release()
		synctest.Wait()
		if got := []int64{<-served, <-served, <-served, <-served}; !slices.Equal(got, []int64{100, 1, 60, 500}) {
			t.Errorf("served %v", got)
		}
		if !all.Contended() || !b.Grant(MediumClass).Try(MediumClass) {
			t.Error("the full lane has no queue, or blocks another size class")
		}
	})
}

func TestBudgetPreemptsLongPollsAtOnceAndOthersLater(t *testing.T) {
	for longPoll, want := range map[bool]time.Duration{true: 0, false: preemptAfter} {
		synctest.Test(t, func(t *testing.T) {
			b := New(0, 0, 0)
			holder, start := b.Grant(1), time.Now()
			holder.Try(1)
			holder.Preemptible(longPoll, func() { go holder.Release() })
			if err := b.Grant(1).Take(t.Context(), 1, noCheck); err != nil ||
				time.Since(start).Truncate(time.Second) != want {
				t.Errorf("long poll %v: %v after %v, want %v", longPoll, err, time.Since(start), want)
			}
		})
	}
}

// Grants that grow, and sometimes give up, neither deadlock nor exceed the capacity by more than one grant.
func TestBudgetIsNeverExceeded(t *testing.T) {
	t.Parallel()
	b := New(100, 0, 0)
	var all sync.WaitGroup
	for seed := range uint64(16) {
		all.Go(func() {
			rnd := rand.New(rand.NewPCG(seed, 1))
			for range 200 {
				ctx, cancel := context.WithCancel(t.Context())
				if rnd.IntN(4) == 0 {
					cancel()
				}
				g := b.Grant(1)
				for n := 1 + rnd.Int64N(20); n <= 150 && g.Take(ctx, n, noCheck) == nil; n *= 2 {
					if used := b.Used(); used > 100+150 {
						t.Errorf("%d bytes are taken", used)
					}
					runtime.Gosched()
				}
				g.Release()
				cancel()
			}
		})
	}
	all.Wait()
	if b.Used() != 0 || b.Grant(1).Contended() {
		t.Fatalf("%d bytes are still taken", b.Used())
	}
}
