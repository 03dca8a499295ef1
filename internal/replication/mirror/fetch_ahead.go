package mirror

import (
	"context"
	"slices"
	"sync"

	"github.com/stelelog/stele/internal/protocol/record"
)

// While a mirror is behind, its fetcher receives the next response during the append of the previous one. Otherwise the
// network and the disk would take turns: with 100 MB/s each, the mirror would copy 50 MB/s.

// position is where a Fetch request reads a partition.
type position struct {
	offset    int64
	lastEpoch int32
}

func (t *task) position() position { return position{t.fetchOffset, t.lastEpoch} }

// positionAfter returns the position of the delivery's task if all its whole batches get appended.
func (d delivery) positionAfter() position {
	after := d.task.position()
	for b, err := range record.Batches(d.fetched.RecordBatches) {
		if err != nil {
			break // the append reports it
		}
		after = position{b.NextOffset(), b.PartitionLeaderEpoch()}
	}
	return after
}

// mayFetchAhead reports whether the source has more records than it has delivered, and may be asked for them now.
func (f *fetcher) mayFetchAhead(all []delivery) bool {
	hasSession := f.session.epoch != 0
	isCutShort := func(d delivery) bool { return d.positionAfter().offset < d.fetched.HighWatermark }
	// A task that is yet to compare its last batch, or that has got an error, may have to start again.
	isUncertain := func(d delivery) bool { return d.task.phase != copying || d.fetched.ErrorCode != 0 }
	if !hasSession || !slices.ContainsFunc(all, isCutShort) || slices.ContainsFunc(all, isUncertain) {
		return false
	}
	return f.link.throttle.delay() == 0 && !f.hasOversizedBuffer()
}

// applyAndFetchAhead is like apply, and meanwhile fetches the following records into f.ahead.
func (f *fetcher) applyAndFetchAhead(ctx context.Context, all []delivery) (err error) {
	expected := map[*task]position{}
	for _, d := range all {
		expected[d.task] = d.positionAfter()
		f.session.moved = append(f.session.moved, d.task)
	}
	req := f.nextRequest(expected, 0)
	var fetching sync.WaitGroup
	fetching.Go(func() { f.ahead, err = fetch(ctx, f.conn, req, &f.spare) })
	f.apply(all)
	fetching.Wait()
	if err != nil {
		return err
	}
	f.buffer, f.spare = f.spare, f.buffer
	f.session.moved = nil // the request has listed them
	// The response would leave a gap in a log that has not taken all its records, and a gap passes for compaction.
	if slices.ContainsFunc(all, func(d delivery) bool { return d.task.position() != expected[d.task] }) {
		f.session.epoch = 0
	}
	return nil
}
