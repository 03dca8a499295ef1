package tier

import (
	"context"
	"math"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/log"
)

// search walks the remote records of a log in offset order, skipping whatever a summary shows to be too old.
type search struct {
	p   *Partition
	ctx context.Context
	by  reader
	// The search covers the offsets [from, to), and the entries that start below localStart.
	from, to, localStart int64
	// timestamp is the lowest one of interest.
	timestamp int64
	goal      searchGoal

	found log.Found
	ok    bool
}

// searchGoal is what a search looks for.
type searchGoal int8

const (
	// firstMatch ends the search at the first record with a timestamp of at least search.timestamp.
	firstMatch searchGoal = iota
	// largestTimestamp lets each match raise search.timestamp above its own. Only the timestamp of the result is valid,
	// so a summary can stand for its records.
	largestTimestamp
)

type clientKey struct{}

// WithClient returns a context whose lookups count as those of client; see Query.Client.
func WithClient(ctx context.Context, client uint64) context.Context {
	return context.WithValue(ctx, clientKey{}, client)
}

func readerOf(ctx context.Context) reader {
	client, _ := ctx.Value(clientKey{}).(uint64)
	return reader{client: client}
}

// OffsetForTime returns the first remote record with a timestamp of at least ts. ok is false if the caller must search
// the local log. It waits for the store until ctx is done.
func (p *Partition) OffsetForTime(ctx context.Context, v *log.View, ts int64) (f log.Found, ok bool, err error) {
	s := &search{p: p, ctx: ctx, by: readerOf(ctx), timestamp: ts, goal: firstMatch}
	err = s.run(v)
	return s.found, s.ok, err
}

// MaxTimestamp returns the first remote record with the largest timestamp, if that is at least ts. It waits for the
// store until ctx is done.
func (p *Partition) MaxTimestamp(ctx context.Context, v *log.View, ts int64) (f log.Found, ok bool, err error) {
	s := &search{p: p, ctx: ctx, by: readerOf(ctx), timestamp: ts, goal: largestTimestamp}
	if err := s.run(v); err != nil || !s.ok {
		return log.Found{}, false, err
	}
	// The timestamp may come from a summary, so a second search finds its offset.
	return p.OffsetForTime(ctx, v, s.found.Timestamp)
}

func (s *search) run(v *log.View) error {
	s.from = v.LogStartOffset
	s.localStart = v.LocalLogStartOffset
	if s.from == s.localStart {
		return nil // all records are local, so the lookup must not depend on the store
	}
	var m *Manifest
	err := await(s.ctx, func() (err error) {
		m, s.to, err = s.p.covering(v, s.localStart-1)
		return err
	})
	if err != nil {
		return err
	}
	for _, page := range entriesFrom(m.Pages, s.from) {
		if !s.needs(page) {
			continue
		}
		var entries []Entry
		err := await(s.ctx, func() (err error) {
			entries, err = s.p.page(page, s.by)
			return err
		})
		if err != nil {
			return err
		}
		if err := s.entries(entries); err != nil {
			return err
		}
	}
	return s.entries(m.Entries)
}

// needs reports whether the records that e summarizes must be examined.
func (s *search) needs(e Entry) bool {
	if s.complete() || e.MaxTimestamp < s.timestamp {
		return false
	}
	if e.Start >= s.localStart {
		return false // the caller searches the local log
	}
	// Otherwise the summary's timestamp may be that of a record that was deleted, truncated or is of another history.
	summaryIsExact := !e.Partial && e.Start >= s.from && e.End <= s.to
	if s.goal == largestTimestamp && summaryIsExact {
		s.match(log.Found{Timestamp: e.MaxTimestamp})
		return false
	}
	return true
}

// complete reports whether no later record can change the result.
func (s *search) complete() bool {
	if !s.ok {
		return false
	}
	return s.goal == firstMatch || s.found.Timestamp == math.MaxInt64
}

func (s *search) match(f log.Found) {
	s.found = f
	s.ok = true
	s.timestamp = min(f.Timestamp, math.MaxInt64-1) + 1 // a client can choose a timestamp at which +1 would overflow
}

func (s *search) entries(entries []Entry) error {
	for _, e := range entriesFrom(entries, s.from) {
		if !s.needs(e) {
			continue
		}
		var t *Trailer
		err := await(s.ctx, func() (err error) {
			t, err = s.p.trailer(e, s.by)
			return err
		})
		if err != nil {
			return err
		}
		for _, c := range t.chunksFrom(s.from) {
			summary := Entry{Start: c.Start, End: c.End, MaxTimestamp: c.MaxTimestamp, Partial: c.End > e.End}
			truncatedAway := c.Start >= e.End // the object of a partial entry continues beyond it
			if truncatedAway || !s.needs(summary) {
				continue
			}
			if err := await(s.ctx, func() error { return s.chunk(e, c) }); err != nil {
				return err
			}
		}
	}
	return nil
}

// chunk examines the records of one chunk.
func (s *search) chunk(e Entry, c Chunk) error {
	chunk, err := s.p.m.chunks.get(s.p, e, c, s.by)
	if err != nil {
		return err
	}
	defer chunk.close(mayReturn)
	var readErr, batchErr error
	err = chunk.batches(s.from, func(header record.Batch, position int64) bool {
		if header.BaseOffset() >= min(e.End, s.to) {
			return false // from here on, the object has records that are not in this log
		}
		if header.MaxTimestamp() < s.timestamp {
			return true
		}
		b := make(record.Batch, header.Length())
		if n, err := chunk.file.ReadAt(b, position); n < len(b) {
			readErr = err
			return false
		}
		for r, err := range b.Stamps(record.Limits{}) {
			if err != nil {
				batchErr = err
				return false
			}
			// DeleteRecords can put the log start offset inside a batch.
			if r.Timestamp >= s.timestamp && r.Offset >= s.from {
				s.match(log.Found{Offset: r.Offset, Timestamp: r.Timestamp, Epoch: b.PartitionLeaderEpoch()})
				if s.goal == firstMatch {
					return false
				}
			}
		}
		return true
	})
	switch {
	case batchErr != nil:
		// The file was read, but its records cannot be decoded. Reading them from memory would not help.
		return unavailable(batchErr)
	case readErr != nil:
		return s.p.m.chunks.diskFailed(readErr)
	case err != nil:
		return s.p.m.chunks.diskFailed(err)
	}
	return nil
}
