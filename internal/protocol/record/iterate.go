package record

import (
	"bytes"
	"cmp"
	"iter"
	"slices"
	"sync"
)

// Header is a record header (KIP-82). Keys are not validated as UTF-8.
type Header struct {
	Key   []byte
	Value []byte // nil is null
}

// Record is one record as its batch stores it; Batch.OffsetOf and Batch.TimestampOf make its deltas absolute.
type Record struct {
	Attributes     int8 // unused
	TimestampDelta int64
	OffsetDelta    int32
	Key            []byte // nil is null
	Value          []byte // nil is null
	Headers        []Header
}

// Clone copies the record, so that it outlives the iterator's next step.
func (r *Record) Clone() *Record {
	c := *r
	c.Key = bytes.Clone(r.Key)
	c.Value = bytes.Clone(r.Value)
	c.Headers = nil
	for _, h := range r.Headers {
		c.Headers = append(c.Headers, Header{Key: bytes.Clone(h.Key), Value: bytes.Clone(h.Value)})
	}
	return &c
}

// Limits bounds the cost of reading a batch.
type Limits struct {
	// MaxDecompressed is the maximum decompressed size in bytes. 0 means 2^31-1.
	MaxDecompressed int64
	// MaxHeaders is the maximum number of headers of a record, each of which takes 48 bytes. 0 means 2^20.
	MaxHeaders int32
}

// InternalLimits bounds the batches of internal topics. Their records are read whole, and a client with write access
// to such a topic could otherwise make a node allocate 2 GiB on every start.
var InternalLimits = Limits{MaxDecompressed: 32 << 20}

// RecordIterator decompresses and iterates over a batch's records. It validates each record's structure and the record
// count, but not the CRC or offset order.
type RecordIterator struct {
	src        source
	rec        Record
	count      int32
	index      int32
	maxHeaders int32
	err        error
	done       bool
}

var iterators = sync.Pool{New: func() any { return new(RecordIterator) }}

// NewRecordIterator returns a pooled iterator. The caller must Close it, and not modify b until then.
func NewRecordIterator(b Batch, limits Limits) *RecordIterator {
	return newRecordIterator(b, limits, turn{})
}

func newRecordIterator(b Batch, limits Limits, t turn) *RecordIterator {
	it := iterators.Get().(*RecordIterator)
	it.src.turn = t
	it.count, it.index, it.err, it.done = b.Count(), 0, nil, false
	it.maxHeaders = cmp.Or(limits.MaxHeaders, maxHeaders)
	if it.count < 0 {
		it.err = invalidBatch("record count %d", it.count)
		return it
	}
	if it.count == 0 && len(b.Payload()) == 0 {
		it.done = true // emptied by compaction; the codec is irrelevant
		return it
	}
	it.err = it.src.open(b, limits.MaxDecompressed)
	return it
}

// Next advances to the next record. It returns false at the end or on error.
func (it *RecordIterator) Next() bool {
	if it.err != nil || it.done {
		return false
	}
	if it.index == it.count {
		it.done = true
		if !it.src.end() {
			it.err = it.src.malformed(-1, reasonMore)
		}
		return false
	}
	reason := it.read()
	if reason != "" {
		it.err = it.src.malformed(it.index, reason)
		return false
	}
	it.index++
	return true
}

// Record returns the current record. It and its slices are valid until Next or Close.
func (it *RecordIterator) Record() *Record { return &it.rec }

// Err returns the *InvalidRecordError that stopped the iteration, or nil.
func (it *RecordIterator) Err() error { return it.err }

// Close releases the iterator and invalidates its last record.
func (it *RecordIterator) Close() {
	it.src.close()
	headers := it.rec.Headers[:0]
	if cap(headers) > 1024 {
		headers = nil
	}
	clear(headers[:cap(headers)])
	it.rec = Record{Headers: headers}
	it.err = nil
	iterators.Put(it)
}

// read parses the next record and returns the reason if it is malformed.
func (it *RecordIterator) read() string {
	length, reason := it.src.length()
	if reason != "" {
		return reason
	}
	b := it.src.peek(length)
	if len(b) < length {
		return reasonOverrun
	}
	it.src.r += length
	return it.rec.parse(b[:length:length], it.maxHeaders)
}

// parse reads the body of a record, which must fill b exactly. Key, value and headers point into b.
func (r *Record) parse(b []byte, headerLimit int32) string {
	if len(b) == 0 {
		return reasonFixed
	}
	r.Attributes = int8(b[0])
	b = b[1:]
	var n int
	r.TimestampDelta, n = varlong(b)
	if n == 0 {
		return reasonFixed
	}
	b = b[n:]
	r.OffsetDelta, n = varint(b)
	if n == 0 {
		return reasonFixed
	}
	b = b[n:]
	var ok bool
	r.Key, b, ok = field(b)
	if !ok {
		return reasonKey
	}
	r.Value, b, ok = field(b)
	if !ok {
		return reasonValue
	}
	headers, n := varint(b)
	b = b[n:]
	if n == 0 || headers < 0 || int(headers) > len(b) {
		return reasonHeaderCount
	}
	if headers > headerLimit {
		return reasonManyHeaders
	}
	r.Headers = slices.Grow(r.Headers[:0], int(headers)) // growing by steps would allocate five times as much
	for range headers {
		var h Header
		h.Key, b, ok = field(b)
		if !ok || h.Key == nil {
			return reasonHeader
		}
		h.Value, b, ok = field(b)
		if !ok {
			return reasonHeader
		}
		r.Headers = append(r.Headers, h)
	}
	if len(b) != 0 {
		return reasonBody
	}
	return ""
}

// field reads a length-prefixed field. A negative length means null.
func field(b []byte) (f, rest []byte, ok bool) {
	v, n := varint(b)
	if n == 0 {
		return nil, b, false
	}
	b = b[n:]
	if v < 0 {
		return nil, b, true
	}
	if int(v) > len(b) {
		return nil, b, false
	}
	return b[:v:v], b[v:], true
}

// Records yields the records of b, each valid until the next. An error is yielded last, with a nil record.
func (b Batch) Records(limits Limits) iter.Seq2[*Record, error] {
	return func(yield func(*Record, error) bool) {
		it := NewRecordIterator(b, limits)
		defer it.Close()
		for it.Next() {
			if !yield(it.Record(), nil) {
				return
			}
		}
		if it.Err() != nil {
			yield(nil, it.Err())
		}
	}
}

// CheckRecords calls check for each record on behalf of a client, and returns the first error. A compressed batch is read in a turn
// of scheduler, so check must not block. It sees the first records twice if the batch turns out to be expensive.
func (b Batch) CheckRecords(limits Limits, scheduler Scheduler, check func(index int32, r *Record) error) error {
	if b.Codec() == None {
		scheduler = nil
	}
	return schedule(scheduler, func(t turn) error {
		it := newRecordIterator(b, limits, t)
		defer it.Close()
		for it.Next() {
			if err := check(it.index-1, it.Record()); err != nil {
				return err
			}
		}
		return it.Err()
	})
}
