package tier

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/history"
	"github.com/stelelog/stele/internal/storage/log"
)

// ConflictError means that a replica and the remote log have different committed records, and that nobody chose to
// give up either. Both are kept until an operator resolves it.
type ConflictError struct {
	// From and To are the remote offsets [From, To) that are in doubt.
	From, To int64
	cause    string
}

func (e *ConflictError) Error() string {
	return fmt.Sprintf("the remote log conflicts with this replica from offset %d on: %s", e.From, e.cause)
}

func isConflict(err error) bool {
	_, conflict := errors.AsType[*ConflictError](err)
	return conflict
}

// Damage is a range of offsets [From, To) that cannot be read from the remote log. As an error it matches ErrCorrupt.
type Damage struct {
	From int64 `json:"from"`
	To   int64 `json:"to"`
	// Object is the name of the segment object or page. It is empty if the records were given up.
	Object string `json:"object"`
	Cause  string `json:"cause"`
}

func (d *Damage) Error() string {
	return fmt.Sprintf("offsets %d to %d: %s", d.From, d.To-1, d.Cause)
}

// Is implements errors.Is.
func (d *Damage) Is(target error) bool { return target == ErrCorrupt }

// damaged reports whether err means that an object is missing or corrupt, rather than that the store has failed.
func damaged(err error) bool { return errors.Is(err, ErrNotFound) || errors.Is(err, ErrCorrupt) }

// asDamage turns an error of reading the offsets r of e into a *Damage, unless the store has failed.
func asDamage(err error, e Entry, r offsetRange) error {
	if !damaged(err) {
		return err
	}
	return &Damage{From: max(r.from, e.Start), To: min(r.to, e.End), Object: e.Object, Cause: err.Error()}
}

// comparison checks by content that a remote log has the records of a local one (P13).
type comparison struct {
	ctx      context.Context
	bucket   Bucket
	id       kafka.TopicIDPartition
	manifest *Manifest
	local    *log.View
	depth    comparisonDepth
}

// comparisonDepth says what a comparison proves about the objects.
type comparisonDepth int8

const (
	// trustTrailers lets the trailers stand for the objects. That is enough to tell two histories apart, but not to
	// delete the local copy.
	trustTrailers comparisonDepth = iota
	// checkObjects also checks that the objects are still intact.
	checkObjects
)

// run compares the offsets [from, to), which must be local and within the manifest. It returns *ConflictError at the
// first batch that differs, *Damage if the remote copy is unreadable or incomplete, *log.CorruptError if the local one
// is, or an error of the store.
func (c comparison) run(from, to int64) error {
	for from < to {
		e, err := c.manifest.find(from, func(page Entry) ([]Entry, error) {
			entries, err := c.bucket.Page(c.ctx, c.id, page)
			return entries, asDamage(err, page, page.offsets())
		})
		if err != nil {
			return err
		}
		if err := c.entry(e, offsetRange{from, min(to, e.End)}); err != nil {
			return err
		}
		from = e.End
	}
	return nil
}

// entry compares the offsets r of one entry.
func (c comparison) entry(e Entry, r offsetRange) error {
	if e.Lost() {
		return &Damage{From: e.Start, To: e.End, Cause: "the remote log has given them up"}
	}
	t, err := c.bucket.Trailer(c.ctx, c.id, e)
	if err != nil {
		return asDamage(err, e, e.offsets())
	}
	depth := c.depth
	if depth == checkObjects && e.Version != Absent {
		// The store has checked the upload against its checksum, and guards an object that nobody has replaced.
		version, err := storedVersion(c.ctx, c.bucket.Store, c.bucket.Key(c.id, e.Object))
		if err != nil {
			return asDamage(err, e, e.offsets())
		}
		if version == e.Version {
			depth = trustTrailers
		}
	}
	// Each span is a chunk and the offsets that compaction has left unused before it.
	spanStart := t.Start
	for _, chunk := range t.Chunks {
		span := offsetRange{spanStart, chunk.End}
		spanStart = chunk.End
		if span.intersect(r).empty() {
			continue
		}
		if err := c.chunk(e, t, chunk, span, r, depth); err != nil {
			return asDamage(err, e, span)
		}
	}
	// The object has no batch after its last chunk. The local log may have one there only if compaction explains it.
	return asDamage(c.batches(t, nil, offsetRange{max(spanStart, r.from), r.to}), e, e.offsets())
}

// chunk compares the offsets r within the span of one chunk.
func (c comparison) chunk(e Entry, t *Trailer, chunk Chunk, span, r offsetRange, depth comparisonDepth) error {
	spanIsLocal := c.local.LocalLogStartOffset <= span.from && span.to <= c.local.EndOffset
	if spanIsLocal {
		digest, err := c.local.Digest(span.from, span.to)
		if err == nil && digest == chunk.Digest {
			if depth == trustTrailers {
				return nil
			}
			// The same batches were uploaded. The chunk's checksum shows whether the store still has them.
			return c.bucket.Chunk(c.ctx, c.id, e, chunk, io.Discard)
		}
	}
	// The digest is of no use if the replicas rolled or were compacted differently. A digest that differs
	// does not show where, nor whether the local copy is merely damaged.
	var remote bytes.Buffer
	if err := c.bucket.Chunk(c.ctx, c.id, e, chunk, &remote); err != nil {
		return err
	}
	return c.batches(t, remote.Bytes(), span.intersect(r))
}

// batches compares the local batches that overlap r with those in data, which has all remote ones of these offsets.
func (c comparison) batches(t *Trailer, data []byte, r offsetRange) error {
	if r.empty() {
		return nil
	}
	var remote []record.Batch
	for b, err := range record.Batches(data) {
		if err != nil {
			return fmt.Errorf("%w: %w", ErrCorrupt, err)
		}
		remote = append(remote, b)
	}
	return c.local.Scan(r.from, r.to, func(local record.Batch) error {
		// These are below r, or compaction has removed them from the local log.
		for len(remote) > 0 && remote[0].LastOffset() < local.BaseOffset() {
			remote = remote[1:]
		}
		absent := len(remote) == 0 || remote[0].BaseOffset() > local.LastOffset()
		mayBeAbsent := t.Compacted || local.Count() == 0
		switch {
		case absent && mayBeAbsent:
			// Compaction has removed the batch on the uploader, or it has no record to lose.
			return nil
		case absent:
			// Nothing contradicts the local batch, so this is no conflict. An upload of the local copy repairs it.
			return fmt.Errorf("%w: the object lacks offsets %d to %d",
				ErrCorrupt, local.BaseOffset(), local.LastOffset())
		}
		relation := history.CompareBatches(local, remote[0])
		// A salvage replaces any number of batches with one empty batch, which has no record to contradict.
		bothHaveRecords := local.Count() > 0 && remote[0].Count() > 0
		switch {
		case relation == history.Diverges && bothHaveRecords, contradictsGap(local, remote[0]), contradictsGap(remote[0], local):
			// Two different appends were given these offsets.
			return c.conflictAt(max(min(local.BaseOffset(), remote[0].BaseOffset()), r.from))
		case relation == history.Same:
			// This is the usual case, and needs no decompression.
			return nil
		case !t.Compacted && remote[0].Count() < local.Count():
			// `stele log salvage` on the uploader has replaced the batch with an empty one.
			return fmt.Errorf("%w: the object lacks records at offset %d", ErrCorrupt, local.BaseOffset())
		case !history.SameRecords(local, remote[0]):
			// Compaction changes a batch's checksum, but not the records that it keeps.
			return c.conflictAt(max(local.BaseOffset(), r.from))
		}
		return nil
	})
}

// contradictsGap reports whether b is a gap, and an overlapping batch shows that the other log has no such gap. A cluster that was
// started on old disks repeats leader epochs, so its gap can have the epoch of the records that it has lost.
func contradictsGap(b, other record.Batch) bool {
	isAnotherGap := other.IsGap() && other.LastOffset() != b.LastOffset()
	return b.IsGap() && (other.Count() > 0 || isAnotherGap)
}

func (c comparison) conflictAt(offset int64) error {
	return &ConflictError{From: offset, To: c.manifest.End(), cause: "it has other records at the same offsets"}
}

// compare runs a comparison of the offsets r with the replica's current log, as far as both have them.
func (p *Partition) compare(ctx context.Context, m *Manifest, r offsetRange, depth comparisonDepth) error {
	_, _, v := p.replica.State()
	defer v.Release()
	r = r.intersect(offsetRange{v.LocalLogStartOffset, v.EndOffset})
	r = r.intersect(offsetRange{m.LogStart, m.End()})
	c := comparison{ctx: ctx, bucket: p.m.bucket, id: p.id, manifest: m, local: v, depth: depth}
	return c.run(r.from, r.to)
}

// inconclusive reports whether a comparison failed because one of the two copies is damaged.
func inconclusive(err error) bool {
	_, corrupt := errors.AsType[*log.CorruptError](err)
	return corrupt || damaged(err)
}
