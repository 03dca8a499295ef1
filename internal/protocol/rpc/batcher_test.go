package rpc

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
)

// allWaiting is a Backlog whose batch has every waiting item.
type allWaiting struct{ items []int }

func (b *allWaiting) Add(item int) { b.items = append(b.items, item) }

func (b *allWaiting) Take() ([]int, bool) {
	batch := b.items
	b.items = nil
	return batch, len(batch) > 0
}

func TestBatcherCombinesWhatWaitsBehindASlowDestination(t *testing.T) {
	for maxInFlight, want := range map[int][]string{
		1: {"slow [1]", "fast [5]", "slow [2 3 4]"},
		2: {"slow [1]", "slow [2]", "fast [5]", "slow [3 4]"},
	} {
		synctest.Test(t, func(t *testing.T) {
			release := make(chan struct{})
			sent := make(chan string, 10)
			batcher := NewBatcher(BatcherOptions[string, int, []int]{
				MaxInFlight: maxInFlight,
				NewBacklog:  func() Backlog[int, []int] { return &allWaiting{} },
				Send: func(to string, batch []int) {
					sent <- fmt.Sprint(to, " ", batch)
					if to == "slow" {
						<-release
					}
				},
			})
			for i, to := range []string{"slow", "slow", "slow", "slow", "fast"} {
				batcher.Add(to, i+1)
				synctest.Wait()
			}
			close(release)
			batcher.Close()
			if batcher.Add("fast", 6) {
				t.Error("an item was accepted after Close, want it rejected")
			}
			close(sent)
			var got []string
			for request := range sent {
				got = append(got, request)
			}
			if !slices.Equal(got, want) {
				t.Errorf("with %d in flight, the requests were %q, want %q", maxInFlight, got, want)
			}
			if len(batcher.active) > 0 {
				t.Errorf("%d idle destinations remain, want none", len(batcher.active))
			}
		})
	}
}

func TestQueueSignalsOnceAndBatchesInOrder(t *testing.T) {
	t.Parallel()
	backlog := &allWaiting{}
	queue := NewQueue(backlog)
	queue.Add()
	if _, ok := queue.Take(); ok || len(queue.Added()) > 0 {
		t.Error("an empty queue has a batch or a signal, want neither")
	}
	queue.Add(1, 2)
	queue.Add(3)
	queue.Edit(func() { backlog.items = backlog.items[1:] })
	if batch, _ := queue.Take(); !slices.Equal(batch, []int{2, 3}) || len(queue.Added()) != 1 {
		t.Errorf("got %v and %d signals, want [2 3] and 1", batch, len(queue.Added()))
	}
}
