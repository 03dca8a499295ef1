package watch

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// This file decides which broker runs the checks. It is no election, because the last running broker must report the loss
// of the quorum:
//
//   - The watching broker contacts all other brokers before and after each check.
//   - A broker that has heard nothing for 1.5 intervals asks all other brokers, and takes over if none knows a watcher.
//   - If two watching brokers learn of each other, the broker with the higher ID stops.

const (
	nobody = int32(-1)
	// exchangeTimeout keeps a hung broker from delaying the checks.
	exchangeTimeout = 2 * time.Second
	// maxRoundTime is more than the sum of all timeouts in a round. A slower round is stuck, for example in writing a log
	// line to a stalled disk.
	maxRoundTime = 40 * time.Second
)

// watching returns the broker that runs the checks, as far as this broker knows at first hand. w.mu must be held.
func (w *Watcher) watching() int32 {
	switch {
	case w.tracker != nil && time.Since(w.roundBegan) < w.opts.Interval+maxRoundTime:
		return w.opts.Broker
	case time.Since(w.heardAt) < w.opts.Interval*3/2:
		return w.heardFrom
	}
	return nobody
}

// beginRound reports whether this broker runs the next check.
func (w *Watcher) beginRound(ctx context.Context) bool {
	w.mu.Lock()
	w.roundBegan = time.Now()
	before := w.watching()
	w.mu.Unlock()
	if before != nobody && before != w.opts.Broker {
		return false
	}
	peersKnowAnother := w.exchangeWithAll(ctx)

	w.mu.Lock()
	takesOver := w.watching() == nobody && !peersKnowAnother
	if takesOver {
		w.tracker = newTracker()
	}
	isWatching := w.tracker != nil
	w.mu.Unlock()
	if takesOver {
		w.opts.Logger.Debug("this broker now watches the cluster")
		// Brokers that started together take over in the same moment. All but one must stop before they deliver anything.
		w.exchangeWithAll(ctx)
	}
	return isWatching
}

// exchangeWithAll merges the states of this broker and of all brokers that respond. It reports whether any of them knows
// of another watching broker.
func (w *Watcher) exchangeWithAll(ctx context.Context) (peersKnowAnother bool) {
	ctx, cancel := context.WithTimeout(ctx, exchangeTimeout)
	defer cancel()
	var all sync.WaitGroup
	var knowsAnother atomic.Bool
	for _, peer := range w.opts.Peers() {
		all.Go(func() {
			if watching := w.exchangeWith(ctx, peer); watching != nobody && watching != w.opts.Broker {
				knowsAnother.Store(true)
			}
		})
	}
	all.Wait()
	return knowsAnother.Load()
}

// exchangeWith returns the watching broker that a peer knows of. A peer that fails is a matter for the next check.
func (w *Watcher) exchangeWith(ctx context.Context, peer int32) (watching int32) {
	w.mu.Lock()
	request := w.offer(w.state.digest())
	w.mu.Unlock()
	response, err := w.opts.Exchange(ctx, peer, request)
	if err != nil {
		return nobody
	}
	if reply := w.Exchange(response); reply.Digest != response.Digest {
		_, _ = w.opts.Exchange(ctx, peer, reply) // the next round repeats it
	}
	return response.Watching
}

// offer returns this broker's state, with the incidents only if their digest is not the given one. w.mu must be held.
func (w *Watcher) offer(peerDigest uint64) extension.WatchExchange {
	offer := extension.WatchExchange{
		Sender: w.opts.Broker, Watching: w.watching(), Digest: w.state.digest(), State: w.state.clone(),
	}
	if offer.Digest == peerDigest {
		offer.State.Incidents = nil
	}
	return offer
}

// Exchange serves call.WatchExchange. It merges the state of another broker, and returns the state of this broker.
func (w *Watcher) Exchange(theirs extension.WatchExchange) extension.WatchExchange {
	w.mu.Lock()
	defer w.mu.Unlock()
	defer chans.Notify(w.toSave)
	anotherWatches := theirs.Watching != nobody && theirs.Watching != w.opts.Broker
	wasCutOff := w.tracker != nil && !w.state.ReachedController() && theirs.State.ReachedController()
	if anotherWatches && wasCutOff {
		w.state.dropFalseAlarms()
	}
	if anotherWatches && theirs.Watching < w.opts.Broker {
		w.tracker = nil
	}
	// Only the word of the watching broker itself counts. Two others could keep assuring each other that it is alive.
	if theirs.Watching == theirs.Sender {
		w.heardFrom, w.heardAt = theirs.Sender, time.Now()
	}
	isMoreRecent := theirs.Watching == theirs.Sender || theirs.State.CheckedAt.After(w.state.CheckedAt)
	if w.tracker == nil && isMoreRecent {
		w.state.LatestCheck = theirs.State.LatestCheck
	}
	w.state.merge(theirs.State)
	return w.offer(theirs.Digest)
}
