package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
)

// maxRebuilds limits the followers that rebuild from the remote tier at once. Each has its own connection.
const maxRebuilds = 8

var (
	// errEpochUnknown delays a rebuild. With a guessed epoch the replica could adopt another history (KAFKA-20770).
	errEpochUnknown = errors.New("the source does not know the leader epochs of its remote records yet")
	// errNothingRemote means that the source has the requested offset locally after all.
	errNothingRemote = errors.New("the fetch offset is not below the source's local log start offset")
)

// remoteState returns the state with which a follower or future replica continues after the remote records: up to the
// source's local log start offset or, with skipUploaded, up to its last uploaded record (KIP-1023). It changes nothing,
// and every error is retriable.
func (p *Partition) remoteState(
	ctx context.Context, source Leader, q FollowQuery, skipUploaded bool,
) (*tier.State, error) {
	remote := p.remote.Load()
	if remote == nil {
		return nil, partitionstate.ErrOffsetMovedToTieredStorage // this broker's metadata lags
	}
	earliest, err := source.Offset(ctx, q, partitionstate.EarliestTimestamp)
	if err != nil {
		return nil, err
	}
	from := partitionstate.OffsetAndEpoch{Offset: partitionstate.NoOffset}
	if skipUploaded {
		from, err = source.Offset(ctx, q, partitionstate.EarliestPendingUploadTimestamp)
	}
	if err == nil && from.Offset == partitionstate.NoOffset {
		// The source may not know yet what is uploaded. Its local log start offset is always a valid place to begin.
		from, err = source.Offset(ctx, q, partitionstate.EarliestLocalTimestamp)
	}
	switch {
	case err != nil:
		return nil, err
	case from.Offset <= max(q.FetchOffset, earliest.Offset):
		// The source's offsets have changed since its response, or it has nothing uploaded to skip.
		return nil, errNothingRemote
	case from.Epoch == partitionstate.NoEpoch:
		return nil, errEpochUnknown
	case earliest.Epoch == partitionstate.NoEpoch && !knowsAllEpochs(ctx, source, q):
		return nil, errEpochUnknown
	}
	state, err := remote.StateFrom(ctx, earliest.Offset, from.Offset)
	if err != nil {
		return nil, err
	}
	r := &state.Remote
	last, known := r.Epochs.ForOffset(r.End - 1)
	if !known {
		return nil, errEpochUnknown
	}
	// The manifest may be from before an unclean election. Equal epochs at one offset imply equal logs below it (P4).
	end, err := source.EndOffset(ctx, q, last)
	if err != nil {
		return nil, err
	}
	if end.Epoch != last || end.Offset < r.End {
		return nil, fmt.Errorf("the remote log has leader epoch %d at offset %d, but the source's epoch %d ends at %d",
			last, r.End-1, end.Epoch, end.Offset)
	}
	// The manifest may still list records that the source has deleted.
	r.Start = earliest.Offset
	r.Epochs = r.Epochs.TruncateFromStart(earliest.Offset)
	return state, nil
}

// knowsAllEpochs reports whether a source has lost no leader epochs, in which case it knows where epoch 0 ends. A copy
// of a compacted log has no epoch at its log start offset either.
func knowsAllEpochs(ctx context.Context, source Leader, q FollowQuery) bool {
	end, err := source.EndOffset(ctx, q, 0)
	return err == nil && end.Offset != partitionstate.NoOffset
}

// startAfter replaces the content of l with the remote records of state.
func startAfter(l *log.Log, state *tier.State) error {
	const reason = "the earlier records are in the remote tier"
	return l.StartAfterRemote(state.Remote, state.Producers, reason, state.Replaced)
}

// maySkipUploaded reports whether a follower should start after the uploaded records (KIP-1023). An ISR member must
// not, because producers would wait for the store.
func (p *Partition) maySkipUploaded() bool {
	if p.tiered() == nil || !p.m.o.Tier.Settings().SkipUploaded {
		return false
	}
	pos := p.Positions()
	isEmpty := pos.End == pos.LogStart
	return isEmpty && !slices.Contains(p.Role().ISR, p.m.o.BrokerID)
}

// rebuild pauses a follower and rebuilds it from the remote tier in the background, so that a slow store does not delay
// the fetcher's other partitions. It runs on the fetcher's goroutine.
func (f *fetcher) rebuild(ctx context.Context, target fetchTarget, q FollowQuery) {
	skip := target.p.maySkipUploaded()
	f.mu.Lock()
	target.state.rebuilding = true
	target.state.triedSkip = true
	f.replan = true
	f.mu.Unlock()
	f.m.fetchers.running.Go(func() {
		step, err := f.m.fetchers.rebuildFollower(ctx, f.key.leader, target.p, q, skip)
		f.updateState(target, step, err)
		f.mu.Lock()
		defer f.mu.Unlock()
		target.state.rebuilding = false
		f.notify()
	})
}

// rebuildFollower replaces a follower's log with the state at the end of the remote records.
func (f *fetchers) rebuildFollower(
	ctx context.Context, leaderID int32, p *Partition, q FollowQuery, skipUploaded bool,
) (partitionstate.FollowStep, error) {
	select {
	case f.rebuilds <- struct{}{}:
		defer func() { <-f.rebuilds }()
	case <-ctx.Done():
		return partitionstate.FollowIgnore, nil
	}
	// The fetcher goes on using its own connection for the other partitions.
	leader := f.m.o.Leader(leaderID)
	defer leader.Close()
	state, err := p.remoteState(ctx, leader, q, skipUploaded)
	if err != nil {
		return partitionstate.FollowTiered, err
	}
	return p.asFollower(q, mayTruncate, func() error {
		if p.Positions().End != q.FetchOffset {
			return nil // another fetcher has taken over in the same leader epoch
		}
		return startAfter(p.log(), state)
	})
}

// epochLost is partitionstate.EpochLost for the partition's log. A follower waits until its tier worker has restored
// the epochs.
// It must not restart its log instead, because it may be in the ISR.
func (p *Partition) epochLost(epoch int32) bool {
	v := p.log().View()
	defer v.Release()
	return partitionstate.EpochLost(epoch, positionsOf(v), v.Epochs)
}

// endsInRemoteTier reports whether a log has remote records and no local ones.
func endsInRemoteTier(pos partitionstate.Positions) bool {
	return pos.LogStart < pos.LocalLogStart && pos.LocalLogStart == pos.End
}
