package consumer

import (
	"bytes"
	"iter"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/protocol/record"
)

// Header is a record header (KIP-82). Keys are UTF-8 by convention, but are not validated.
type Header struct {
	Key   []byte
	Value []byte // nil for null
}

// Record is a consumed record. The program may keep and modify it, unless Options.ReuseRecords is set.
type Record struct {
	Topic       string
	Partition   int32
	Offset      int64
	LeaderEpoch Epoch     // epoch of the leader that appended the record
	Timestamp   time.Time // zero if the record has none
	AppendTime  bool      // Timestamp is LogAppendTime rather than CreateTime
	Key         []byte    // nil for null
	Value       []byte    // nil for null
	Headers     []Header

	topicID [16]byte
}

// TopicPartition returns the record's partition.
func (r *Record) TopicPartition() TopicPartition { return TopicPartition{r.Topic, r.Partition} }

// Position returns the position at which the record is the next one. After a [Consumer.Seek] to it, commits do not
// include the record, and it is delivered again.
func (r *Record) Position() Position { return Position{r.Offset, r.LeaderEpoch} }

// Next returns the position after the record, which is the one to commit once the record is processed.
func (r *Record) Next() Position { return Position{r.Offset + 1, r.LeaderEpoch} }

// Header returns the value of the last header with the given key, and whether there is one.
func (r *Record) Header(key string) (value []byte, ok bool) {
	for i := len(r.Headers) - 1; i >= 0; i-- {
		if string(r.Headers[i].Key) == key {
			return r.Headers[i].Value, true
		}
	}
	return nil, false
}

// Clone returns a deep copy of the record.
func (r *Record) Clone() *Record {
	clone := *r
	clone.Key, clone.Value, clone.Headers = bytes.Clone(r.Key), bytes.Clone(r.Value), nil
	for _, h := range r.Headers {
		clone.Headers = append(clone.Headers, Header{bytes.Clone(h.Key), bytes.Clone(h.Value)})
	}
	return &clone
}

// recordArena copies records into shared blocks, which avoids allocations per record. The blocks are small, so a
// record that is kept does not retain a whole fetch response.
type recordArena struct {
	records []Record
	headers []Header
	bytes   []byte
}

// clone copies r. more is the number of records expected from r on, and sizes new blocks.
func (a *recordArena) clone(r *Record, more int) *Record {
	more = min(more, 64)
	size := len(r.Key) + len(r.Value)
	for _, h := range r.Headers {
		size += len(h.Key) + len(h.Value)
	}
	block := min(more*size, 16<<10)
	clone := &carve(&a.records, 1, more)[0]
	*clone = *r
	clone.Key, clone.Value, clone.Headers = a.copy(r.Key, block), a.copy(r.Value, block), nil
	if n := len(r.Headers); n > 0 {
		clone.Headers = carve(&a.headers, n, min(more*n, 256))
		for i, h := range r.Headers {
			clone.Headers[i] = Header{a.copy(h.Key, block), a.copy(h.Value, block)}
		}
	}
	return clone
}

func (a *recordArena) copy(b []byte, block int) []byte {
	if len(b) == 0 {
		return bytes.Clone(b) // null and empty differ
	}
	return append(carve(&a.bytes, len(b), block)[:0], b...)
}

// carve takes n elements from free, which is replaced by a new block if it is too short.
func carve[T any](free *[]T, n, block int) []T {
	if len(*free) < n {
		*free = make([]T, max(n, block))
	}
	taken := (*free)[:n:n]
	*free = (*free)[n:]
	return taken
}

// Fetch holds the records returned by one Poll and is valid until the next. Positions advance as its iterators yield
// records; the next Poll returns again any that were not yielded.
type Fetch struct {
	c       *Consumer
	batches []*Batch
}

// Records iterates over the records not yet taken, partition by partition. The records of a partition end early when
// its position is moved or the partition is lost. The whole iteration ends early, after at least one record, when a
// rebalance or an automatic commit waits for the next Poll, which then returns the remaining records.
func (f *Fetch) Records() iter.Seq[*Record] {
	return func(yield func(*Record) bool) {
		f.each(func(r *Record) bool { return yield(r) && !f.c.pollDue() })
	}
}

// each yields the records not yet taken, until yield returns false.
func (f *Fetch) each(yield func(*Record) bool) {
	var decoded Record
	for _, b := range f.batches {
		if !b.iterate(&decoded, yield) {
			return
		}
	}
}

// Batches iterates over the batches. Batches of different partitions may be read concurrently. Unlike
// [Fetch.Records], it does not end early for a rebalance or an automatic commit.
func (f *Fetch) Batches() iter.Seq[*Batch] {
	return func(yield func(*Batch) bool) {
		for _, b := range f.batches {
			if !b.skip && !yield(b) {
				return
			}
		}
	}
}

// Batch is all or part of a record batch from one partition.
type Batch struct {
	c       *Consumer
	p       *partition
	invalid *atomic.Bool // set when iterators must stop yielding
	prev    *Batch       // the preceding batch of the partition in the Fetch that has records, or nil
	topicID [16]byte
	chunk
	taken     atomic.Int64 // offset after the last record yielded
	iterating atomic.Bool  // a loop of the program is running over the batch
	settled   int64        // offset up to which the position has advanced
}

// chunk is an offset range of a fetched batch. Consecutive chunks of a partition are contiguous.
type chunk struct {
	batch      record.Batch
	epoch      int32
	from, to   int64  // offsets [from, to), including those removed by compaction
	skip       bool   // control, aborted or empty batch
	generation uint64 // of the machine, when the chunk was buffered
	version    uint64 // of the partition's queue, at that time
}

// count returns an upper bound on the number of records to deliver from the chunk.
func (ch *chunk) count() int {
	if ch.skip {
		return 0
	}
	return int(min(int64(ch.batch.Count()), ch.to-max(ch.from, ch.batch.BaseOffset())))
}

// split divides the chunk so that front holds at most n records.
func (ch *chunk) split(n int) (front, rest chunk) {
	front, rest = *ch, *ch
	at := max(ch.from, ch.batch.BaseOffset()) + int64(n)
	front.to, rest.from = at, at
	return front, rest
}

// TopicPartition returns the batch's partition.
func (b *Batch) TopicPartition() TopicPartition { return b.p.tp }

// LeaderEpoch returns the epoch of the leader that appended the batch.
func (b *Batch) LeaderEpoch() Epoch { return fromWire(b.epoch) }

// Next returns the position after the batch.
func (b *Batch) Next() Position { return Position{b.to, fromWire(b.epoch)} }

// Records iterates over the records not yet taken. It yields nothing while an earlier batch of the same partition has
// records left, so that offsets are delivered in order; the next Poll returns both again.
func (b *Batch) Records() iter.Seq[*Record] {
	return func(yield func(*Record) bool) {
		var r Record
		b.iterate(&r, yield)
	}
}

// iterate is each for a loop of the program, in which a record counts as consumed as soon as it is taken.
func (b *Batch) iterate(r *Record, yield func(*Record) bool) bool {
	isNested := b.iterating.Swap(true)
	returned := false
	defer func() {
		if !returned {
			// The loop's body has panicked. A deferred Close would commit the record, and the restarted program skip it.
			b.c.mu.Lock()
			b.c.giveBackLastRecord(b)
			b.c.mu.Unlock()
		}
		b.iterating.Store(isNested)
	}()
	continues := b.each(r, yield)
	returned = true
	return continues
}

// each yields the records not yet taken, decoding them into r. It returns false if yield did.
func (b *Batch) each(r *Record, yield func(*Record) bool) bool {
	earlierRecordsLeft := b.prev != nil && b.prev.taken.Load() < b.prev.to
	if b.skip || b.invalid.Load() || earlierRecordsLeft {
		return true
	}
	from := b.taken.Load()
	if from >= b.to {
		return true
	}
	var arena recordArena
	r.Topic, r.Partition, r.LeaderEpoch, r.topicID = b.p.tp.Topic, b.p.tp.Partition, fromWire(b.epoch), b.topicID
	r.AppendTime = b.batch.TimestampType() == record.LogAppendTime
	it := record.NewRecordIterator(b.batch, record.Limits{})
	defer it.Close()
	for it.Next() {
		raw := it.Record()
		offset := b.batch.OffsetOf(raw)
		if offset < from {
			continue
		}
		if offset >= b.to {
			break
		}
		if b.invalid.Load() {
			return true
		}
		r.Offset, r.Key, r.Value = offset, raw.Key, raw.Value
		if ms := b.batch.TimestampOf(raw); ms >= 0 {
			r.Timestamp = time.UnixMilli(ms)
		} else {
			r.Timestamp = time.Time{}
		}
		r.Headers = r.Headers[:0]
		for _, h := range raw.Headers {
			r.Headers = append(r.Headers, Header(h))
		}
		out := r
		if !b.c.options.ReuseRecords {
			out = arena.clone(r, int(b.to-offset))
		}
		b.taken.Store(offset + 1)
		if !yield(out) {
			return false
		}
		from = b.taken.Load() // a nested loop may have taken more
	}
	if err := it.Err(); err != nil {
		b.c.onCorruption(b, err)
		return true
	}
	if !b.invalid.Load() {
		b.taken.Store(b.to)
	}
	return true
}

// splitBatches splits fetched bytes into chunks, starting at offset from. At a corrupt batch it returns the valid
// chunks before it, the error, and its offset in at.
func splitBatches(
	records []byte, from int64, aborted []abortedTransaction, committed, checkCRCs bool,
) (chunks []chunk, next int64, epoch int32, at int64, err error) {
	next, epoch = from, -1
	aborting := map[int64]bool{} // the producers whose current transaction ends with an abort marker
	for b, err := range record.Batches(records) {
		if err == nil && checkCRCs {
			err = b.VerifyCRC()
		}
		if err != nil {
			return chunks, next, epoch, next, err
		}
		if b.NextOffset() <= next {
			continue
		}
		for committed && len(aborted) > 0 && aborted[0].first <= b.LastOffset() {
			aborting[aborted[0].producer] = true
			aborted = aborted[1:]
		}
		ch := chunk{batch: b, epoch: b.PartitionLeaderEpoch(), from: next, to: b.NextOffset()}
		switch {
		case b.Count() == 0:
			ch.skip = true // emptied by the cleaner
		case b.IsControl():
			ch.skip = true
			if m, ok, err := record.ParseEndTxnMarker(b); err == nil && ok && !m.Commit {
				delete(aborting, m.ProducerID)
			}
		case b.IsTransactional():
			ch.skip = aborting[b.ProducerID()]
		}
		chunks = append(chunks, ch)
		next, epoch = ch.to, ch.epoch
	}
	return chunks, next, epoch, 0, nil
}

// abortedTransaction holds the producer ID and first offset of an aborted transaction.
type abortedTransaction struct{ producer, first int64 }
