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
		// The log has remote records from an earlier configuration, and nothing to read them with.
		return partitionstate.NoOffset, fmt.Errorf("%w: this broker has no remote.log.storage.url", tier.ErrUnavailable)
	}
	records, err := remote.Read(v, q)
	switch {
	case errors.Is(err, tier.ErrPending):
		// The download goes on in the background, and wakes the fetch.
		out.pending = true
		return partitionstate.NoOffset, nil
	case err != nil && p.Positions().LogStart > q.Offset:
		// Retention deleted the records during the read. That is no fault of the store: the next attempt is out of
		// range.
		out.pending = true
		return partitionstate.NoOffset, nil
	case err != nil:
		return partitionstate.NoOffset, err
	case records.Data.Length == 0 && records.Offset >= v.LocalLogStartOffset:
		return records.Offset, nil
	}
	out.remote, out.Records = records, records.Data
	return partitionstate.NoOffset, nil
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
func (p *Partition) addRemoteSource(
	ctx context.Context, src *partitionstate.OffsetSource, role *partitionstate.Role, v *log.View,
) {
	remote := p.remote.Load()
	if remote == nil {
		return
	}
	if !p.log().Config().Tiered && !v.UsesRemote() {
		// Tiering was disabled, and the remote records are no longer part of the log.
		return
	}
	src.Tiered, src.HighestRemote = true, remote.HighestRemote(role.LeaderEpoch)
	forTime, forMax := src.ForTime, src.ForMaxTimestamp
	src.ForTime = func(ts int64) (partitionstate.TimestampAndOffset, bool, error) {
		// The remote records are the older ones, so a match among them comes first.
		if f, ok, err := remote.OffsetForTime(ctx, v, ts); err != nil || ok {
			return offsetFound(f, ok, err)
		}
		return forTime(ts)
	}
	src.ForMaxTimestamp = func() (partitionstate.TimestampAndOffset, bool, error) {
		local, found, err := forMax()
		if err != nil {
			return local, false, err
		}
		// The remote tier only needs to look for a timestamp that is at least the local maximum.
		if f, ok, err := remote.MaxTimestamp(ctx, v, max(local.Timestamp, 0)); err != nil || ok {
			return offsetFound(f, ok, err)
		}
		return local, found, nil
	}
}

// searchesRemote reports whether a lookup may wait for the remote tier.
func (p *Partition) searchesRemote(timestamp int64) bool {
	// The other special timestamps are answered from the log's offsets.
	searchesRecords := timestamp >= 0 || timestamp == partitionstate.MaxTimestamp
	if p.remote.Load() == nil || !searchesRecords {
		return false
	}
	pos := p.Positions()
	return pos.LogStart < pos.LocalLogStart
}
