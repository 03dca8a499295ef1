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
	finished bool
}

// Release frees the cache entry. It is idempotent.
func (r *Records) Release() {
	if r.chunk != nil {
		r.chunk.close(r.finished)
		r.chunk, r.Data = nil, log.Data{}
	}
}

// Read returns records from q.Offset, which is in [v.LogStartOffset, v.LocalLogStartOffset). It never waits for the
// store: it returns ErrPending and downloads in the background. Other errors match ErrUnavailable.
func (p *Partition) Read(v *log.View, q Query) (*Records, error) {
	r := &Records{Offset: q.Offset}
	for r.Offset < min(q.Bound, v.LocalLogStartOffset) && (q.MaxBytes > 0 || q.MinOneBatch) {
		m, end, err := p.covering(v, r.Offset)
		if err != nil {
			return nil, err
		}
		e, t, err := p.segmentAt(m, r.Offset, reader{client: q.Client})
		if err != nil {
			return nil, err
		}
		if chunks := t.chunksFrom(r.Offset); len(chunks) > 0 && chunks[0].Start < e.End {
			q.Offset, q.Bound = r.Offset, min(q.Bound, end, e.End)
			return r, p.readChunk(r, q, m, e, t, chunks[0], min(end, v.LocalLogStartOffset))
		}
		r.Offset = min(e.End, end, v.LocalLogStartOffset) // compacted before the topic was tiered, or lost
	}
	return r, nil
}

// readChunk fills r from one chunk, and reads ahead up to the offset aheadTo if the reader is sequential.
func (p *Partition) readChunk(r *Records, q Query, m *Manifest, e Entry, t *Trailer, c Chunk, aheadTo int64) error {
	chunk, err := p.m.chunks.get(p, e, c, reader{client: q.Client})
	p.mu.Lock()
	sequential := c.Start > 0 && slices.Contains(p.chunkEnds[:], c.Start)
	p.mu.Unlock()
	if sequential {
		p.readAhead(m, c.End, aheadTo)
	}
	if err != nil {
		return err
	}
	position, first, err := chunk.locate(q.Offset)
	end := chunk.size
	if err == nil && q.Bound < c.End {
		end, _, err = chunk.locate(q.Bound)
	}
	if err != nil {
		chunk.close(true)
		return p.m.chunks.diskFailed(err)
	}
	length := int(min(end-position, int64(q.MaxBytes)))
	if q.MinOneBatch {
		length = max(length, first)
	}
	if length < first || position+int64(first) > end || first == 0 {
		chunk.close(false)
		return nil
	}
	r.chunk, r.finished = chunk, position+int64(length) == end
	r.Data = log.Data{File: chunk.file, Position: position, Length: length, FirstBatchSize: first}
	for _, a := range t.Aborted {
		if a.Last >= q.Offset && a.First < min(c.End, q.Bound) {
			r.Aborted = append(r.Aborted, log.AbortedTxn{ProducerID: a.ProducerID, FirstOffset: a.First})
		}
	}
	slices.SortStableFunc(r.Aborted, func(a, b log.AbortedTxn) int { return cmp.Compare(a.FirstOffset, b.FirstOffset) })
	p.mu.Lock()
	defer p.mu.Unlock()
	if r.finished && !slices.Contains(p.chunkEnds[:], c.End) {
		p.chunkEnds[p.nextEnd], p.nextEnd = c.End, (p.nextEnd+1)%len(p.chunkEnds)
	}
	return nil
}

// readAhead starts the downloads of the chunks in [from, to), as far as their trailers are cached.
func (p *Partition) readAhead(m *Manifest, from, to int64) {
	for range readAheadChunks {
		if from >= to {
			return
		}
		e, t, err := p.segmentAt(m, from, reader{ahead: true})
		if err != nil {
			return
		}
		chunks := t.chunksFrom(from)
		if from = e.End; len(chunks) > 0 {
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
	if m = p.manifest; m != nil && offset >= m.LogStart {
		if end, ok := m.remote().CommonEnd(v.Epochs, v.EndOffset); ok && offset < end {
			return m, end, nil
		}
	}
	r := &p.reload
	if r.running == nil && time.Since(r.finished) < errorLifetime {
		if r.err != nil {
			return nil, 0, unavailable(r.err)
		}
		if m == nil || m.Owner.LeaderEpoch < p.role.LeaderEpoch || offset >= m.End() {
			return nil, 0, ErrPending // the leader is about to change it
		}
		return nil, 0, unavailable(fmt.Errorf("the manifest does not have offset %d of this replica's log", offset))
	}
	if r.running == nil {
		done := make(chan struct{})
		if !p.m.spawn(func() {
			_, err := p.refresh(p.m.ctx)
			p.mu.Lock()
			p.reload = reloadState{finished: time.Now(), err: err}
			p.mu.Unlock()
			close(done)
			p.replica.Wake()
		}) {
			return nil, 0, unavailable(p.m.ctx.Err())
		}
		r.running = done
	}
	return nil, 0, pendingError{r.running}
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
		return &Trailer{}, nil
	}
	return p.m.trailers.value(load[*Trailer]{
		key: p.m.bucket.Key(p.id, e.Object), size: min(e.TrailerSize, documentCacheBytes/16), reader: by,
		retained: retainedSize, done: p.replica.Wake,
		run: func(ctx context.Context) (*Trailer, error) {
			t, err := p.m.bucket.Trailer(ctx, p.id, e)
			if err != nil {
				return nil, p.loadFailed(ctx, e, e.offsets(), err)
			}
			t.Producers, t.Epochs = nil, nil
			return t, nil
		},
	})
}

// retainedSize returns about the memory of a cached trailer and its cache entry.
func retainedSize(t *Trailer) int64 { return int64(512 + 80*cap(t.Chunks) + 24*cap(t.Aborted)) }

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
	if err := p.m.writable(ctx); err != nil {
		return nil, err
	}
	return manifestRequest(ctx, p.m, func() ([]byte, error) {
		b := p.m.bucket
		m, _, err := b.Manifest(ctx, p.id)
		if err != nil {
			return nil, err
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
			if err == nil && batch.LastOffset() >= offset && batch.BaseOffset() < e.End {
				wanted = append(wanted, batch...)
			}
		}
		return wanted, nil
	})
}
