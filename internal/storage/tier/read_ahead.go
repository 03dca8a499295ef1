package tier

import (
	"bytes"
	"context"
	"fmt"
	"hash/crc32"
	"slices"
	"sync"

	"github.com/stelelog/stele/internal/base/kafka"
)

// An object store responds after about 30 ms, however small the object is. Whoever reads a whole log therefore keeps several requests
// in flight, and reads a small object with a single request.

const (
	// requestsAhead is the number of concurrent requests for one partition. With maxDownloads, a broker sends about 4,300 requests
	// a second, and S3 allows 5,500.
	requestsAhead = 16
	// chunksAhead is the number of whole chunks that take the place of those requests. It bounds the memory.
	chunksAhead = 4
	// minPooledBytes keeps a small object from occupying a buffer that a whole chunk has left.
	minPooledBytes = chunkSize / 2
)

// entryChunk is the part of an entry that one request downloads.
type entryChunk struct {
	Chunk
	entry Entry
	// withTrailer is set if the request reads the whole object. Chunk then has no checksum, because the trailer is not known yet.
	withTrailer bool
}

// requestSize returns the number of bytes to download.
func (c entryChunk) requestSize() int64 {
	if c.withTrailer {
		return c.Size + c.entry.TrailerSize
	}
	return c.Size
}

// weight returns for how many of requestsAhead the chunk counts.
func (c entryChunk) weight() int {
	const ofWholeChunk = requestsAhead / chunksAhead
	return int(min(1+max(c.requestSize(), 0)*ofWholeChunk/chunkSize, ofWholeChunk))
}

// unreadableError is a failure to read a part of an object. It matches both the *Damage, if any, and the store's error.
type unreadableError struct {
	error
	cause error
}

func (e unreadableError) Unwrap() []error { return []error{e.error, e.cause} }

// chunksOf returns the chunks of the entries that have offsets from the offset from on.
func (b Bucket) chunksOf(ctx context.Context, id kafka.TopicIDPartition, entries []Entry, from int64) ([]entryChunk, error) {
	var all []entryChunk
	entries = slices.DeleteFunc(slices.Clone(entriesFrom(entries, from)), Entry.Lost)
	split := func(ctx context.Context, e Entry) (chunks []entryChunk, err error) {
		if isSmall := e.Size <= chunkSize-e.TrailerSize; isSmall && !e.isPlaceholder() {
			return []entryChunk{{Chunk: Chunk{Size: e.Size, Start: e.Start, End: e.End}, entry: e, withTrailer: true}}, nil
		}
		t, err := b.Trailer(ctx, id, e)
		if err != nil {
			return nil, unreadableError{asDamage(err, e, e.offsets()), err}
		}
		for _, c := range t.chunksFrom(max(from, e.Start)) {
			if c.Start < e.End { // the object of a partial entry continues beyond it
				chunks = append(chunks, entryChunk{Chunk: c, entry: e})
			}
		}
		return chunks, nil
	}
	err := inOrder(ctx, entries, requestsAhead, split, func(_ Entry, chunks []entryChunk) error {
		all = append(all, chunks...)
		return nil
	})
	return all, err
}

// chunkBuffers has the buffers of downloads. A new one for each chunk would cost a quarter of the CPU time, in page faults. A chunk
// exceeds chunkSize by up to a batch, for which a buffer without room would double its size.
var chunkBuffers = sync.Pool{New: func() any { return bytes.NewBuffer(make([]byte, 0, chunkSize+chunkSize/4)) }}

// readChunks passes the verified batches of each chunk to use, in order. They are valid during the call. admit precedes each request.
func (b Bucket) readChunks(
	ctx context.Context, id kafka.TopicIDPartition, chunks []entryChunk,
	admit func(ctx context.Context, bytes int64) error, use func(c entryChunk, batches []byte) error,
) error {
	load := func(ctx context.Context, c entryChunk) (*bytes.Buffer, error) {
		if err := admit(ctx, c.requestSize()); err != nil {
			return nil, err
		}
		data := new(bytes.Buffer)
		if c.Size >= minPooledBytes {
			data = chunkBuffers.Get().(*bytes.Buffer)
			data.Reset()
		}
		if err := b.readChunk(ctx, id, c, data); err != nil {
			return nil, unreadableError{asDamage(err, c.entry, offsetRange{c.Start, c.End}), err}
		}
		return data, nil
	}
	return inOrderByWeight(ctx, chunks, requestsAhead, entryChunk.weight, load, func(c entryChunk, data *bytes.Buffer) error {
		if c.Size >= minPooledBytes {
			defer chunkBuffers.Put(data)
		}
		return use(c, data.Bytes())
	})
}

// readChunk downloads the batches of a chunk into the empty buffer data, and verifies them.
func (b Bucket) readChunk(ctx context.Context, id kafka.TopicIDPartition, c entryChunk, data *bytes.Buffer) error {
	key := b.Key(id, c.entry.Object)
	// Without the spare bytes, the buffer would double its size before the read that finds the end.
	data.Grow(int(min(max(c.requestSize(), 0), MaxDocumentBytes)) + bytes.MinRead)
	err := b.copyRange(ctx, data, key, c.Position, c.requestSize())
	if err == nil && c.withTrailer {
		err = verifyObject(c.entry, data.Bytes())
	} else if err == nil {
		err = c.verify(crc32.Checksum(data.Bytes(), castagnoli))
	}
	if err != nil {
		return fmt.Errorf("read offsets %d to %d of %s: %w", c.Start, c.End-1, key, err)
	}
	data.Truncate(int(c.Size))
	return nil
}

// verifyObject checks the batches of an entry's object against the trailer that follows them.
func verifyObject(e Entry, object []byte) error {
	batches := object[:e.Size]
	t, err := decodeTrailer(e, object[e.Size:])
	if err != nil {
		return fmt.Errorf("its trailer: %w", err)
	}
	for _, c := range t.Chunks {
		if c.Size < 0 || c.Size > int64(len(batches)) {
			return fmt.Errorf("%w: its trailer describes more than its %d bytes of records", ErrCorrupt, e.Size)
		}
		if err := c.verify(crc32.Checksum(batches[:c.Size], castagnoli)); err != nil {
			return err
		}
		batches = batches[c.Size:]
	}
	if len(batches) > 0 {
		return fmt.Errorf("%w: its trailer has no checksum for %d bytes", ErrCorrupt, len(batches))
	}
	return nil
}

// inOrder loads up to ahead items concurrently, and passes each result to use in the order of the items. It returns
// the first error in that order.
func inOrder[Item, Result any](
	ctx context.Context, items []Item, ahead int,
	load func(context.Context, Item) (Result, error), use func(Item, Result) error,
) error {
	return inOrderByWeight(ctx, items, ahead, func(Item) int { return 1 }, load, use)
}

// inOrderByWeight is inOrder for items of different sizes. The weights of the items that are loaded and not yet used add up to at
// most limit, which no single weight may exceed.
func inOrderByWeight[Item, Result any](
	ctx context.Context, items []Item, limit int, weight func(Item) int,
	load func(context.Context, Item) (Result, error), use func(Item, Result) error,
) error {
	type outcome struct {
		result Result
		err    error
	}
	var loading sync.WaitGroup
	defer loading.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var queue []chan outcome
	queuedWeight := 0
	for i, item := range items {
		for next := i + len(queue); next < len(items) && queuedWeight+weight(items[next]) <= limit; next++ {
			done := make(chan outcome, 1)
			queue = append(queue, done)
			queuedWeight += weight(items[next])
			loading.Go(func() {
				result, err := load(ctx, items[next])
				done <- outcome{result, err}
			})
		}
		loaded := <-queue[0]
		queue = queue[1:]
		queuedWeight -= weight(item)
		if loaded.err != nil {
			return loaded.err
		}
		if err := use(item, loaded.result); err != nil {
			return err
		}
	}
	return nil
}
