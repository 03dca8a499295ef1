package log

import (
	"iter"
	"math"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/segment"
)

// Compaction, salvage and gaps leave batches that have offsets but no records. Such batches are legal, but two clients fail on them.
// KafkaJS repeats its fetch for ever if a response has only empty batches. kafka-go takes the bytes after two empty batches in
// a row for a record.

// maxEmptySkipped bounds the work of a read: 10,000 empty batches have 610 kB.
const maxEmptySkipped = 10_000

// ReadPastEmpty is Read, but starts at the first batch that has records. If no such batch can be read, it returns the last
// empty batch, so that the reader can still advance.
func (v *View) ReadPastEmpty(offset, bound int64, maxBytes int, minOneBatch bool) (Data, error) {
	d, err := v.Read(offset, bound, maxBytes, minOneBatch)
	if err != nil || !d.startsEmpty {
		return d, err
	}
	return v.Read(v.skipEmpty(offset, bound), bound, maxBytes, minOneBatch)
}

// StartsEmpty reports whether the first batch of d has no records.
func (d Data) StartsEmpty() bool { return d.startsEmpty }

// BeforeEmptyRun shortens d so that it does not have two empty batches in a row.
func (d Data) BeforeEmptyRun() Data {
	followsEmpty := false
	for position, b := range d.headers() {
		if followsEmpty && b.Count() == 0 {
			d.Length = position
			break
		}
		followsEmpty = b.Count() == 0
	}
	return d
}

// skipEmpty returns an offset in the first batch of [offset, bound) that has records, or else in the last batch that it has read.
func (v *View) skipEmpty(offset, bound int64) int64 {
	for next, skipped := offset, 0; skipped < maxEmptySkipped; skipped++ {
		d, err := v.Read(next, bound, math.MaxInt32, true)
		if err != nil || d.Length == 0 {
			break // the read that starts there reports the error
		}
		for _, b := range d.headers() {
			offset = next
			if b.Count() > 0 || skipped == maxEmptySkipped {
				return offset
			}
			next = max(next, b.NextOffset())
			skipped++
		}
	}
	return offset
}

// headers yields the position within d and the header of each batch that begins in d. It stops at an unreadable header.
func (d Data) headers() iter.Seq2[int, record.Batch] {
	return func(yield func(int, record.Batch) bool) {
		// The last batch may extend beyond d, which must not count as torn.
		r := segment.NewHeaderReader(d.File, math.MaxInt64)
		defer r.Close()
		for position := 0; position < d.Length; {
			b, err := r.Header(d.Position + int64(position))
			if err != nil || !yield(position, b) {
				return
			}
			position += b.Length()
		}
	}
}
