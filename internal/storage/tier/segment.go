package tier

import (
	"encoding/binary"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"slices"
	"sort"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/document"
	"github.com/stelelog/stele/internal/storage/history"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/producer"
)

// A segment object is the segment's batches, unchanged, then the encoded Trailer, then the trailer's size in 8 bytes,
// so that the object can be read without its manifest.

// chunkSize is the size at which a chunk is closed. It trades the number of reads against the latency of the first.
const chunkSize = 4 << 20

// footerSize is the number of bytes after the trailer.
const footerSize = 8

// Trailer has everything needed to read a segment object and to continue the log at its end.
type Trailer struct {
	// Start and End are the offsets [Start, End) that were uploaded.
	Start  int64               `json:"start"`
	End    int64               `json:"end"`
	Chunks []Chunk             `json:"chunks"`
	Epochs []leaderepoch.Entry `json:"epochs"`
	// Aborted has every aborted transaction that overlaps the object, even if its marker is in a later segment. Any
	// other transaction in the object was committed, unless it is Undecided.
	Aborted []AbortedTxn `json:"aborted,omitempty"`
	// Undecided has the transactions that are open at End, and whose outcome was not known at the upload. Only a backup
	// uploads such records. A later trailer or the local log has the outcome.
	Undecided []UndecidedTxn `json:"undecided,omitempty"`
	// Producers is the producer snapshot at End, in Kafka's format.
	Producers []byte `json:"producers"`
	// Compacted is set if the log was compacted before it was tiered. Other replicas may then have more records.
	Compacted bool `json:"compacted,omitempty"`
	// NeedsEnd is set in the backup of a compacted log. The object may lack records that were replaced below this
	// offset, so a copy that has the object must reach it.
	NeedsEnd int64 `json:"needsEnd,omitempty"`
}

// Chunk is a run of whole batches with the offsets [Start, End): the unit of download.
type Chunk struct {
	Position     int64 `json:"position"`
	Size         int64 `json:"size"`
	Start        int64 `json:"start"`
	End          int64 `json:"end"`
	MaxTimestamp int64 `json:"maxTimestamp"`
	// CRC32C also covers the base offsets and leader epochs, which the batches' own checksums omit.
	CRC32C uint32 `json:"crc32c"`
	// Digest is the history.Digest of the batches.
	Digest string `json:"digest,omitempty"`
}

// AbortedTxn is an aborted transaction. Last is the offset of its marker.
type AbortedTxn struct {
	ProducerID int64 `json:"producerId"`
	First      int64 `json:"first"`
	Last       int64 `json:"last"`
}

// UndecidedTxn is a transaction without a marker, whose first record has the offset First.
type UndecidedTxn struct {
	ProducerID int64 `json:"producerId"`
	First      int64 `json:"first"`
}

// abortedAt reports whether aborted has the transaction that a producer has open at an offset. Compaction can remove a
// transaction's first records, so its first offset does not identify it.
func abortedAt(aborted []AbortedTxn, producerID, offset int64) bool {
	return slices.ContainsFunc(aborted, func(t AbortedTxn) bool {
		return t.ProducerID == producerID && t.First < offset && offset <= t.Last
	})
}

// undecidedAt is abortedAt for the undecided transactions of an object that ends at or above offset.
func undecidedAt(undecided []UndecidedTxn, producerID, offset int64) bool {
	return slices.ContainsFunc(undecided, func(t UndecidedTxn) bool { return t.ProducerID == producerID && t.First < offset })
}

// listUndecided sets Undecided for an object that ends above the last stable offset.
func (t *Trailer) listUndecided() error {
	table, err := producer.ParseSnapshot(t.Producers)
	for _, open := range table.Open {
		if !abortedAt(t.Aborted, open.ProducerID, t.End) {
			t.Undecided = append(t.Undecided, UndecidedTxn{open.ProducerID, open.First})
		}
	}
	return err
}

// chunksFrom returns the chunks that end above offset.
func (t *Trailer) chunksFrom(offset int64) []Chunk {
	return t.Chunks[sort.Search(len(t.Chunks), func(i int) bool { return t.Chunks[i].End > offset }):]
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func newChecksum() hash.Hash32 { return crc32.New(castagnoli) }

// segmentObject is a segment that is ready for upload.
type segmentObject struct {
	body          Body
	entry         Entry // without Object and Uploaded
	maxProducerID int64
}

// buildSegment reads s once to validate its batches and build the trailer. needsEnd is Trailer.NeedsEnd.
func buildSegment(s *log.Sealed, needsEnd int64) (*segmentObject, error) {
	t := Trailer{
		Start: s.Start, End: s.End, Epochs: s.Epochs.Range(s.Start, s.End).Entries(), Producers: s.Producers,
		Compacted: s.Compacted, NeedsEnd: needsEnd,
	}
	var digests []history.Digest // by chunk
	for _, a := range s.Aborted {
		t.Aborted = append(t.Aborted, AbortedTxn{a.ProducerID, a.FirstOffset, a.LastOffset})
	}
	if !s.Stable {
		if err := t.listUndecided(); err != nil {
			return nil, err
		}
	}
	object := &segmentObject{entry: Entry{Start: s.Start, End: s.End, MaxTimestamp: -1}, maxProducerID: -1}
	entry, body := &object.entry, &object.body
	entry.NeedsEnd = needsEnd
	if s.Start < s.ReliedTo {
		// This also covers a log that was compacted before it was tiered.
		entry.NeedsEnd = max(needsEnd, s.ReliedTo)
	}
	err := s.Scan(func(b record.Batch) {
		// A chunk ends only between batches, so that each can be served by itself.
		if n := len(t.Chunks); n == 0 || t.Chunks[n-1].Size >= chunkSize {
			t.Chunks = append(t.Chunks, Chunk{Position: entry.Size, Start: b.BaseOffset(), MaxTimestamp: -1})
			digests = append(digests, history.Digest{})
		}
		digests[len(digests)-1].Add(b)
		t.Chunks[len(t.Chunks)-1].add(b)
		body.CRC32C = crc32.Update(body.CRC32C, castagnoli, b)
		entry.Size += int64(len(b))
		entry.MaxTimestamp = max(entry.MaxTimestamp, b.MaxTimestamp())
		object.maxProducerID = max(object.maxProducerID, b.ProducerID())
	})
	if err != nil {
		return nil, err
	}
	for i := range t.Chunks {
		t.Chunks[i].Digest = digests[i].String()
	}
	tail := document.Encode(t)
	entry.TrailerSize = int64(len(tail))
	tail = binary.BigEndian.AppendUint64(tail, uint64(len(tail)))
	body.ReaderAt = joined{s.Batches, tail}
	body.Size = entry.Size + int64(len(tail))
	body.CRC32C = crc32.Update(body.CRC32C, castagnoli, tail)
	return object, nil
}

// add extends the chunk by the batch that follows it. It does not update Digest.
func (c *Chunk) add(b record.Batch) {
	c.Size += int64(len(b))
	c.End = b.NextOffset()
	c.MaxTimestamp = max(c.MaxTimestamp, b.MaxTimestamp())
	c.CRC32C = crc32.Update(c.CRC32C, castagnoli, b)
}

// verify returns ErrCorrupt unless sum is the checksum of the chunk.
func (c *Chunk) verify(sum uint32) error {
	if sum != c.CRC32C {
		return fmt.Errorf("%w: checksum is %08x, want %08x", ErrCorrupt, sum, c.CRC32C)
	}
	return nil
}

// joined reads head followed by tail.
type joined struct {
	head *io.SectionReader
	tail []byte
}

// ReadAt implements io.ReaderAt.
func (j joined) ReadAt(p []byte, at int64) (n int, err error) {
	if left := j.head.Size() - at; left > 0 {
		want := int(min(int64(len(p)), left))
		if n, err = j.head.ReadAt(p[:want], at); n < want {
			return n, err
		}
	}
	// from is negative if the read ends within head.
	if from := at + int64(n) - j.head.Size(); from >= 0 && from < int64(len(j.tail)) {
		n += copy(p[n:], j.tail[from:])
	}
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}
