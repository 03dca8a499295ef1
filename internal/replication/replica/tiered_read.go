package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
)

// readRemote fills out from the remote tier, or marks it as pending. If the remote records end before any is found, it
// returns the local offset at which the read continues, and otherwise -1.
func (p *Partition) readRemote(v *log.View, q tier.Query, out *FetchedPartition) (local int64, err error) {
	remote := p.remote.Load()
	if remote == nil {
		return core.NoOffset, fmt.Errorf("%w: this broker has no remote.log.storage.url", tier.ErrUnavailable)
	}
	records, err := remote.Read(v, q)
	switch {
	case errors.Is(err, tier.ErrPending), err != nil && p.Positions().LogStart > q.Offset:
		out.pending = true // in the second case the next attempt is out of range
		return core.NoOffset, nil
	case err != nil:
		return core.NoOffset, err
	case records.Data.Length == 0 && records.Offset >= v.LocalLogStartOffset:
		return records.Offset, nil
	}
	out.remote, out.Records = records, records.Data
	return core.NoOffset, nil
}

// remoteAborted returns the aborted transactions of a remote read. The slice is never nil.
func (f *FetchedPartition) remoteAborted() []log.AbortedTxn {
	if f.remote == nil || f.remote.Aborted == nil {
		return []log.AbortedTxn{}
	}
	return f.remote.Aborted
}

// Pending reports whether the records are in the remote tier and not available yet. A later read may return them.
func (f *FetchedPartition) Pending() bool { return f.pending }

// Remote reports whether the records are in the remote tier.
func (f *FetchedPartition) Remote() bool { return f.pending || f.remote != nil }

// pending reports whether a partition waits for the remote tier.
func (r *FetchResult) pending() bool {
	for i := range r.Partitions {
		if r.Partitions[i].pending {
			return true
		}
	}
	return false
}

// remoteTimer returns a channel that fires when pending remote reads are due for another attempt, or nil.
func (r *FetchResult) remoteTimer() <-chan time.Time {
	if !r.pending() {
		return nil
	}
	return time.After(tier.PollInterval)
}

// addRemoteSource extends the lookups of src, which cover the local log, to the remote tier.
func (p *Partition) addRemoteSource(ctx context.Context, src *core.OffsetSource, role *core.Role, v *log.View) {
	remote := p.remote.Load()
	if remote == nil || !p.log().Config().Tiered && !v.UsesRemote() {
		return
	}
	src.Tiered, src.HighestRemote = true, remote.HighestRemote(role.LeaderEpoch)
	forTime, forMax := src.ForTime, src.ForMaxTimestamp
	src.ForTime = func(ts int64) (core.TimestampAndOffset, bool, error) {
		if f, ok, err := remote.OffsetForTime(ctx, v, ts); err != nil || ok {
			return offsetFound(f, ok, err)
		}
		return forTime(ts)
	}
	src.ForMaxTimestamp = func() (core.TimestampAndOffset, bool, error) {
		local, found, err := forMax()
		if err != nil {
			return local, false, err
		}
		if f, ok, err := remote.MaxTimestamp(ctx, v, max(local.Timestamp, 0)); err != nil || ok {
			return offsetFound(f, ok, err)
		}
		return local, found, nil
	}
}

// searchesRemote reports whether a lookup may wait for the remote tier.
func (p *Partition) searchesRemote(timestamp int64) bool {
	if p.remote.Load() == nil || timestamp < 0 && timestamp != core.MaxTimestamp {
		return false
	}
	pos := p.Positions()
	return pos.LogStart < pos.LocalLogStart
}
