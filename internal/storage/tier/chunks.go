package tier

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
)

const (
	// memoryCacheBytes limits the chunks kept in memory while the disk cannot be used.
	memoryCacheBytes = 64 << 20
	// minChunkCharge bounds the number of cached files.
	minChunkCharge = 64 << 10
	// indexInterval is the number of bytes between the index entries of a cached chunk.
	indexInterval = 32 << 10
	// diskRetry is how long the disk is avoided after an error.
	diskRetry = time.Minute
)

// chunkCache keeps downloaded chunks in files, so that fetches send them like local segments. The files are disposable,
// and their errors never take a log directory offline.
type chunkCache struct {
	m            *Manager
	disk, memory *cache[*chunkFile]
	dir          string
	wipe         sync.Once
	short        atomic.Bool  // a log directory is short of space
	failedAt     atomic.Int64 // Unix ns of the last disk error
}

// chunkFile is a downloaded and verified chunk.
type chunkFile struct {
	fs    vfs.FS
	path  string
	size  int64
	index []batchPosition
}

type batchPosition struct{ baseOffset, position int64 }

func newChunkCache(m *Manager) *chunkCache {
	c := &chunkCache{
		m: m, disk: newCache[*chunkFile](m, m.Settings().CacheBytes), memory: newCache[*chunkFile](m, 0),
		dir: filepath.Join(m.o.Dir, "chunks"),
	}
	c.disk.evicted = func(f *chunkFile) { _ = f.fs.Remove(f.path) } // otherwise removed at the next start
	m.spawn(c.removeOld)
	return c
}

// removeOld deletes the files of the previous process.
func (c *chunkCache) removeOld() { c.wipe.Do(func() { _ = c.m.o.FS.RemoveAll(c.dir) }) }

// onDisk reports whether new chunks go to the disk.
func (c *chunkCache) onDisk() bool {
	return !c.short.Load() && time.Since(time.Unix(0, c.failedAt.Load())) >= diskRetry
}

// resize applies the configured size to the cache in use and empties the other.
func (c *chunkCache) resize() {
	disk := c.m.Settings().CacheBytes
	memory := int64(0)
	if !c.onDisk() {
		memory = min(disk, memoryCacheBytes)
		disk = 0
	}
	c.disk.setLimit(disk)
	c.memory.setLimit(memory)
}

// openChunk is a chunk in use. It must be closed.
type openChunk struct {
	*chunkFile
	file vfs.File
	from *cache[*chunkFile]
	item *item[*chunkFile]
}

func (o *openChunk) close(progress readProgress) {
	o.file.Close()
	o.from.release(o.item, progress)
}

// diskFailed switches to the cache in memory. It returns ErrPending, so that the read is repeated there.
func (c *chunkCache) diskFailed(err error) error {
	if c.onDisk() {
		c.m.o.Logger.Warn("remote read cache failed; using memory for a minute", "dir", c.dir, "error", err)
		c.failedAt.Store(time.Now().UnixNano())
		c.resize()
	}
	return ErrPending
}

// get returns a chunk of one of p's entries, like cache.get. For a read-ahead it only starts the download.
func (c *chunkCache) get(p *Partition, e Entry, chunk Chunk, by reader) (*openChunk, error) {
	from := c.disk
	if !c.onDisk() {
		from = c.memory
	}
	it, err := from.get(load[*chunkFile]{
		key: fmt.Sprint(e.Object, p.id.Partition, "@", chunk.Position), size: max(chunk.Size, minChunkCharge),
		reader: by, done: p.replica.Wake,
		admit: func() bool { return c.m.fetchQuota.take(chunk.Size, c.m.Settings().FetchRate) },
		run: func(ctx context.Context) (*chunkFile, error) {
			if from == c.memory {
				// A vfs.Mem retains removed files to simulate crashes, so each chunk has its own.
				return c.download(ctx, vfs.NewMem(), p, e, chunk)
			}
			return c.download(ctx, c.m.o.FS, p, e, chunk)
		},
	})
	if err != nil {
		return nil, err
	}
	if by.ahead {
		from.release(it, mayReturn)
		return nil, nil
	}
	file, err := it.value.fs.OpenFile(it.value.path, os.O_RDONLY, 0)
	if err != nil {
		from.release(it, doneWithItem) // so that the switch to memory evicts it at once
		return nil, c.diskFailed(err)
	}
	return &openChunk{it.value, file, from, it}, nil
}

func (c *chunkCache) download(
	ctx context.Context, fsys vfs.FS, p *Partition, e Entry, chunk Chunk,
) (*chunkFile, error) {
	c.removeOld() // waits for the removal at start-up, which would otherwise take this file too
	w := &chunkWriter{chunkFile: &chunkFile{fs: fsys, path: filepath.Join(c.dir, randomName())}}
	w.err = fsys.MkdirAll(c.dir, 0o755)
	if w.err == nil {
		w.file, w.err = fsys.OpenFile(w.path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o644)
	}
	if w.err != nil {
		return nil, c.diskFailed(w.err)
	}
	err := c.m.bucket.Chunk(ctx, p.id, e, chunk, w)
	if closeErr := w.file.Close(); w.err == nil {
		w.err = closeErr
	}
	if err == nil && w.err == nil {
		return w.chunkFile, nil
	}
	_ = fsys.Remove(w.path) // otherwise removed at the next start
	if w.err != nil {
		// The download has failed because of the local file, which must not be reported as a failure of the store.
		return nil, c.diskFailed(w.err)
	}
	return nil, p.loadFailed(ctx, e, offsetRange{chunk.Start, chunk.End}, err)
}

// chunkWriter writes a chunk to its file and indexes the batches on the way.
type chunkWriter struct {
	*chunkFile
	file   vfs.File
	err    error // of the file
	next   int64 // position of the next batch
	header []byte
}

func (w *chunkWriter) Write(data []byte) (int, error) {
	_, w.err = w.file.WriteAt(data, w.size)
	if w.err != nil {
		return 0, w.err
	}
	start := w.size
	w.size += int64(len(data))
	for {
		// w.header has the part of the next batch's offset and length that earlier writes have delivered.
		at := w.next + int64(len(w.header))
		if at >= w.size {
			break
		}
		rest := data[at-start:]
		w.header = append(w.header, rest[:min(len(rest), record.LogOverhead-len(w.header))]...)
		if len(w.header) < record.LogOverhead {
			break // the next write has the rest of it
		}
		b := record.Batch(w.header)
		if n := len(w.index); n == 0 || w.next-w.index[n-1].position >= indexInterval {
			w.index = append(w.index, batchPosition{b.BaseOffset(), w.next})
		}
		// The checksum is verified later, so the length may be anything.
		w.next += int64(max(b.Length(), record.HeaderSize))
		w.header = w.header[:0]
	}
	return len(data), nil
}

// batches calls visit with the header and position of each batch whose last offset is at least offset, until it returns
// false. The header is valid during the call.
func (o *openChunk) batches(offset int64, visit func(header record.Batch, position int64) bool) error {
	position := int64(0)
	// The index is sparse, so the scan starts at the last indexed batch that does not begin above offset.
	if i := sort.Search(len(o.index), func(i int) bool { return o.index[i].baseOffset > offset }); i > 0 {
		position = o.index[i-1].position
	}
	r := bufio.NewReader(io.NewSectionReader(o.file, position, o.size-position))
	for position < o.size {
		header, err := r.Peek(record.HeaderSize)
		if err != nil {
			return err
		}
		b := record.Batch(header)
		length := b.Length()
		if length < record.HeaderSize {
			// The download passed its checksum, so the file was damaged since. The scan might never advance.
			return fmt.Errorf("invalid batch at position %d of %s", position, o.path)
		}
		if b.LastOffset() >= offset && !visit(b, position) {
			return nil
		}
		position += int64(length)
		if length <= r.Buffered() {
			_, _ = r.Discard(length) // cannot fail within the buffer
		} else {
			// Only headers are needed, so the rest of a large batch is skipped without reading it.
			r.Reset(io.NewSectionReader(o.file, position, o.size-position))
		}
	}
	return nil
}

// locate returns the position and size of the first batch whose last offset is at least offset, or the chunk's size and
// 0.
func (o *openChunk) locate(offset int64) (position int64, size int, err error) {
	position = o.size
	err = o.batches(offset, func(b record.Batch, at int64) bool {
		position, size = at, b.Length()
		return false
	})
	return position, size, err
}
