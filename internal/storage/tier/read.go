package tier

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/log"
)

// ErrUnavailable matches the errors of reads from the remote tier. They are retriable, and never affect the local log.
var ErrUnavailable = errors.New("the remote tier cannot be read")

// unavailable hides the cause from errors.As, so that it cannot pass for a local failure.
func unavailable(err error) error { return fmt.Errorf("%w: %s", ErrUnavailable, err.Error()) }

// readAheadChunks is how many chunks are downloaded ahead of a sequential reader.
const readAheadChunks = 8

// Query is a read of remote records. Its fields have the meaning of the arguments of log.View.Read.
type Query struct {
	Offset, Bound int64
	MaxBytes      int
	MinOneBatch   bool
	// Client identifies the connection. Clients take turns when downloads have to wait.
	Client uint64
	// ReadUncommitted is set if the reader does not need Records.Aborted.
	ReadUncommitted bool
}

// Records is the result of a read. It must be released, which invalidates Data.
type Records struct {
	// Offset is where the read took place. It exceeds the requested offset after a gap. If it is local, Data is empty
	// and the caller continues in the local log.
	Offset int64
	Data   log.Data
	// Aborted has the aborted transactions that may overlap Data, sorted by first offset.
	Aborted []log.AbortedTxn

	chunk    *openChunk
	progress readProgress
}

// Release frees the cache entry. It is idempotent.
func (r *Records) Release() {
	if r.chunk != nil {
		r.chunk.close(r.progress)
		r.chunk = nil
		r.Data = log.Data{}
	}
}

// Read returns records from q.Offset, which is in [v.LogStartOffset, v.LocalLogStartOffset). It never waits for the
// store: it returns ErrPending and downloads in the background. Other errors match ErrUnavailable.
func (p *Partition) Read(v *log.View, q Query) (*Records, error) {
	result := &Records{Offset: q.Offset}
	// The earlier partitions of a fetch may have used up its size, and a download would then be wasted.
	mayReturnRecords := q.MaxBytes > 0 || q.MinOneBatch
	for mayReturnRecords && result.Offset < min(q.Bound, v.LocalLogStartOffset) {
		m, agreedEnd, err := p.covering(v, result.Offset)
		if err != nil {
			return nil, err
		}
		entry, trailer, err := p.segmentAt(m, result.Offset, reader{client: q.Client})
		if err != nil {
			return nil, err
		}
		remoteOnlyEnd := min(agreedEnd, v.LocalLogStartOffset)
		chunks := trailer.chunksFrom(result.Offset)
		entryHasRecordsLeft := len(chunks) > 0 && chunks[0].Start < entry.End
		if entryHasRecordsLeft {
			q.Offset = result.Offset
			// Beyond either end, the object may have the records of another history.
			q.Bound = min(q.Bound, agreedEnd, entry.End)
			at := locatedChunk{chunks[0], m, entry, trailer}
			aborted, err := p.abortedIn(v, q, at)
			if err != nil {
				return nil, err
			}
			err = p.readChunk(result, q, at, remoteOnlyEnd)
			if result.Data.Length > 0 {
				result.Aborted = aborted
			}
			return result, err
		}
		// The rest of the entry was compacted before the topic was tiered, or is lost. Consumers skip such offsets.
		result.Offset = min(entry.End, remoteOnlyEnd)
	}
	return result, nil
}

// locatedChunk is a chunk with the documents that led to it.
type locatedChunk struct {
	Chunk
	manifest *Manifest
	entry    Entry
	trailer  *Trailer
}

// recentEnds has the end offsets of the chunks that were last read to their end. A read of a chunk that starts at one
// of them is taken for that of a sequential reader.
type recentEnds struct {
	offsets [16]int64
	next    int // the index of the oldest
}

// contains is false for 0, the value of the unused places.
func (r *recentEnds) contains(offset int64) bool {
	return offset > 0 && slices.Contains(r.offsets[:], offset)
}

func (r *recentEnds) add(offset int64) {
	if slices.Contains(r.offsets[:], offset) {
		return // many readers of one chunk must not displace the others
	}
	r.offsets[r.next] = offset
	r.next = (r.next + 1) % len(r.offsets)
}

// readChunk fills result from one chunk, and reads ahead up to the offset aheadTo if the reader is sequential.
func (p *Partition) readChunk(result *Records, q Query, at locatedChunk, aheadTo int64) error {
	chunk, err := p.m.chunks.get(p, at.entry, at.Chunk, reader{client: q.Client})
	p.mu.Lock()
	sequential := p.chunkEnds.contains(at.Start)
	p.mu.Unlock()
	if sequential {
		// This comes before the check of err, so that the next chunks are downloaded while this one is pending.
		p.readAhead(at.manifest, at.End, aheadTo)
	}
	if err != nil {
		return err
	}
	position, firstSize, err := chunk.locate(q.Offset)
	end := chunk.size
	if err == nil && q.Bound < at.End {
		end, _, err = chunk.locate(q.Bound)
	}
	if err != nil {
		chunk.close(doneWithItem)
		return p.m.chunks.diskFailed(err)
	}
	length := int(min(end-position, int64(q.MaxBytes)))
	if q.MinOneBatch {
		length = max(length, firstSize) // a batch above the limit must not block its consumer (KIP-74)
	}
	hasBatchBelowBound := firstSize != 0 && position+int64(firstSize) <= end
	if !hasBatchBelowBound || length < firstSize {
		chunk.close(mayReturn)
		return nil
	}
	result.chunk = chunk
	result.Data = log.Data{File: chunk.file, Position: position, Length: length, FirstBatchSize: firstSize}
	if position+int64(length) == end {
		result.progress = doneWithItem
		p.mu.Lock()
		p.chunkEnds.add(at.End)
		p.mu.Unlock()
	}
	return nil
}

// abortedIn returns the aborted transactions that overlap the part of a chunk that q reads, sorted by first offset.
func (p *Partition) abortedIn(v *log.View, q Query, at locatedChunk) (aborted []log.AbortedTxn, err error) {
	if q.ReadUncommitted {
		return nil, nil
	}
	end := min(at.End, q.Bound)
	for _, known := range [...][]AbortedTxn{at.trailer.Aborted, at.manifest.AbortedByRestore} {
		for _, txn := range known {
			if txn.Last >= q.Offset && txn.First < end {
				aborted = append(aborted, log.AbortedTxn{ProducerID: txn.ProducerID, FirstOffset: txn.First})
			}
		}
	}
	for _, txn := range at.trailer.Undecided {
		if txn.First >= end {
			continue
		}
		wasAborted, err := p.abortedLater(v, txn.ProducerID, at.entry.End, reader{client: q.Client})
		if err != nil {
			return nil, err
		}
		if wasAborted {
			aborted = append(aborted, log.AbortedTxn{ProducerID: txn.ProducerID, FirstOffset: txn.First})
		}
	}
	slices.SortStableFunc(aborted, func(a, b log.AbortedTxn) int { return cmp.Compare(a.FirstOffset, b.FirstOffset) })
	return slices.Compact(aborted), nil
}

// abortedLater reports whether the transaction that a producer has open at the offset openAt was aborted. It follows the
// transaction through the later trailers and into the local log. If the transaction is still open there, the last stable
// offset keeps read_committed consumers from its records.
func (p *Partition) abortedLater(v *log.View, producerID, openAt int64, by reader) (bool, error) {
	for offset := openAt; offset < v.LocalLogStartOffset; {
		m, _, err := p.covering(v, offset)
		if err != nil {
			return false, err
		}
		entry, trailer, err := p.segmentAt(m, offset, by)
		if err != nil {
			return false, err
		}
		// The marker may be among lost records. Taking the transaction for committed could then expose aborted records.
		if entry.Lost() || abortedAt(trailer.Aborted, producerID, openAt) {
			return true, nil
		}
		if !undecidedAt(trailer.Undecided, producerID, openAt) {
			return false, nil
		}
		offset = entry.End
	}
	spanning := v.AbortedTxns(openAt, openAt)
	return slices.ContainsFunc(spanning, func(txn log.AbortedTxn) bool { return txn.ProducerID == producerID }), nil
}

// readAhead starts the downloads of the chunks in [from, to), as far as their trailers are cached.
func (p *Partition) readAhead(m *Manifest, from, to int64) {
	for range readAheadChunks {
		if from >= to {
			return
		}
		e, t, err := p.segmentAt(m, from, reader{ahead: true})
		if err != nil {
			return // usually the trailer is pending, and the next read goes further
		}
		chunks := t.chunksFrom(from)
		from = e.End
		if len(chunks) > 0 {
			_, _ = p.m.chunks.get(p, e, chunks[0], reader{ahead: true}) // the reader gets any error on arrival
			from = min(from, chunks[0].End)
		}
	}
}

// reloadState tracks a reader's request for a newer manifest.
type reloadState struct {
	running  chan struct{} // nil unless a reload is in progress
	finished time.Time
	err      error
}

// covering returns a manifest that has offset, and the offset up to which it agrees with v.
func (p *Partition) covering(v *log.View, offset int64) (m *Manifest, end int64, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	m = p.manifest
	if m != nil && offset >= m.LogStart {
		if end := m.remote().Compare(v.Epochs, v.EndOffset).SharedEnd; offset < end {
			return m, end, nil
		}
	}
	// This replica has not read the manifest yet, or its copy is older than its log.
	if p.reload.running != nil {
		return nil, 0, pendingError{p.reload.running}
	}
	if time.Since(p.reload.finished) >= errorLifetime {
		return nil, 0, p.startReload()
	}
	// A reload has just ended without helping. Readers retry at once, and must not cause a request each.
	if p.reload.err != nil {
		return nil, 0, unavailable(p.reload.err)
	}
	notYetClaimed := m == nil || m.Owner.LeaderEpoch < p.role.LeaderEpoch
	if notYetClaimed || offset >= m.End() {
		return nil, 0, ErrPending // the leader is about to change it
	}
	return nil, 0, unavailable(fmt.Errorf("the manifest does not have offset %d of this replica's log", offset))
}

// startReload reads the manifest in the background, and returns the error for the read that must wait for it. The
// caller holds mu.
func (p *Partition) startReload() error {
	done := make(chan struct{})
	started := p.m.spawn(func() {
		_, err := p.refresh(p.m.ctx)
		p.mu.Lock()
		p.reload = reloadState{finished: time.Now(), err: err}
		p.mu.Unlock()
		close(done)
		p.replica.Wake()
	})
	if !started { // the Manager is closed
		return unavailable(p.m.ctx.Err())
	}
	p.reload.running = done
	return pendingError{done}
}

// segmentAt returns the entry that contains offset, and its trailer without the producer state.
func (p *Partition) segmentAt(m *Manifest, offset int64, by reader) (Entry, *Trailer, error) {
	e, err := m.find(offset, func(page Entry) ([]Entry, error) { return p.page(page, by) })
	if err != nil {
		return e, nil, err
	}
	t, err := p.trailer(e, by)
	return e, t, err
}

func (p *Partition) trailer(e Entry, by reader) (*Trailer, error) {
	if e.Lost() {
		return &Trailer{}, nil // without chunks, so that readers skip the entry
	}
	return p.m.trailers.value(load[*Trailer]{
		key: p.m.bucket.Key(p.id, e.Object), size: min(e.TrailerSize, documentCacheBytes/16), reader: by,
		retained: retainedSize, done: p.replica.Wake,
		run: func(ctx context.Context) (*Trailer, error) {
			t, err := p.m.bucket.Trailer(ctx, p.id, e)
			if err != nil {
				return nil, p.loadFailed(ctx, e, e.offsets(), err)
			}
			// Readers need neither, and the state of many producers would fill the cache.
			t.Producers, t.Epochs = nil, nil
			return t, nil
		},
	})
}

// retainedSize returns about the memory of a cached trailer and its cache entry.
func retainedSize(t *Trailer) int64 {
	return int64(512 + 80*cap(t.Chunks) + 24*cap(t.Aborted) + 16*cap(t.Undecided))
}

// pageBytes is about the memory of a decoded page.
const pageBytes = pageEntries * 160

// page returns the entries of a page without waiting, like cache.get.
func (p *Partition) page(page Entry, by reader) ([]Entry, error) {
	return p.m.pages.value(load[[]Entry]{
		key: fmt.Sprint(p.m.bucket.Key(p.id, page.Object), "@", page.Start), size: pageBytes, reader: by,
		done: p.replica.Wake,
		run: func(ctx context.Context) ([]Entry, error) {
			entries, err := p.m.bucket.Page(ctx, p.id, page)
			if err != nil {
				return nil, p.loadFailed(ctx, page, page.offsets(), err)
			}
			return entries, nil
		},
	})
}

// loadFailed returns the error for a failed download of the offsets r of e. If the object is missing or corrupt, it
// reloads the manifest, which may no longer reference it, and reports it for repair.
func (p *Partition) loadFailed(ctx context.Context, e Entry, r offsetRange, err error) error {
	damage, ok := errors.AsType[*Damage](asDamage(err, e, r))
	if !ok {
		return unavailable(err)
	}
	_, reloadErr := p.refresh(ctx)
	p.suspect(*damage)
	return unavailable(errors.Join(err, reloadErr))
}

// Batches downloads the remote batches from the one that ends at or above offset, up to the end of its chunk, for the
// repair of a local segment. It waits for the store.
func (p *Partition) Batches(ctx context.Context, offset int64) ([]byte, error) {
	// The damaged batches cannot be compared, so the remote log must not be suspected of having another history.
	if slices.ContainsFunc(p.problems(), func(problem Problem) bool { return problem.Conflict }) {
		return nil, errors.New("it conflicts with this replica")
	}
	// Nor may another cluster have written to the store.
	if err := p.m.writable(ctx); err != nil {
		return nil, err
	}
	return manifestRequest(ctx, p.m, func() ([]byte, error) {
		b := p.m.bucket
		m, _, err := b.Manifest(ctx, p.id)
		if err != nil {
			return nil, err
		}
		if m.Compacted {
			// A repair would have to know which tombstones each part of it lacks.
			return nil, errors.New("it is the backup of a compacted log; `stele backup restore --as` reads it")
		}
		absent := fmt.Errorf("it does not have offset %d", offset)
		if offset < m.LogStart || offset >= m.End() {
			return nil, absent
		}
		e, err := m.find(offset, func(page Entry) ([]Entry, error) { return b.Page(ctx, p.id, page) })
		if err != nil || e.Lost() {
			return nil, cmp.Or(err, absent)
		}
		t, err := b.Trailer(ctx, p.id, e)
		if err != nil || len(t.chunksFrom(offset)) == 0 {
			return nil, cmp.Or(err, absent)
		}
		var chunk bytes.Buffer
		if err := b.Chunk(ctx, p.id, e, t.chunksFrom(offset)[0], &chunk); err != nil {
			return nil, err
		}
		var wanted []byte
		for batch, err := range record.Batches(chunk.Bytes()) {
			// The object of a partial entry continues with records that were truncated.
			if err == nil && batch.LastOffset() >= offset && batch.BaseOffset() < e.End {
				wanted = append(wanted, batch...)
			}
		}
		return wanted, nil
	})
}
