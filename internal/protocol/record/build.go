package record

import (
	"fmt"
	"math"
	"slices"
)

// maxBuilderBytes limits a built batch's uncompressed records, so that codec overhead cannot overflow its 32-bit
// length.
const maxBuilderBytes = 1 << 30

// Producer holds the header fields of an idempotent or transactional producer.
type Producer struct {
	ID           int64
	Epoch        int16
	BaseSequence int32 // NoSequence in markers
}

// BuilderOptions specifies a batch header. The zero value is an uncompressed, non-idempotent CreateTime batch.
type BuilderOptions struct {
	Codec Codec
	Level int // DefaultLevel or a codec-specific level

	// If TimestampType is LogAppendTime, the LogAppendTime field (Unix ms) becomes the max timestamp.
	TimestampType TimestampType
	LogAppendTime int64

	Producer      *Producer // nil: none
	Transactional bool
	Control       bool

	// BaseOffset must be 0 in a Produce request. The leader epoch of a built batch is -1.
	BaseOffset int64

	// DeleteHorizon, in ms, is set by the cleaner only.
	DeleteHorizon *int64

	// SizeHint is the number of payload bytes to preallocate.
	SizeHint int
	// Buffer is used for the batch if it can hold the header and SizeHint.
	Buffer []byte
}

// Builder builds one batch, compressing records as they are appended.
type Builder struct {
	opts    BuilderOptions
	out     outBuf
	comp    compressor // nil for None, and once the batch is done
	scratch []byte
	size    int // bytes of records before compression
	h       header
	done    bool
}

// NewBuilder starts a batch. It panics on a codec that is not Known.
func NewBuilder(opts BuilderOptions) *Builder {
	b := &Builder{opts: opts}
	if want := HeaderSize + max(opts.SizeHint, 64); cap(opts.Buffer) >= want {
		b.out.b = opts.Buffer[:HeaderSize]
	} else {
		b.out.b = make([]byte, HeaderSize, want)
	}
	b.h = header{
		baseOffset:      opts.BaseOffset,
		leaderEpoch:     NoLeaderEpoch,
		attributes:      byte(opts.Codec) & codecMask,
		lastOffsetDelta: -1,
		baseTimestamp:   NoTimestamp,
		maxTimestamp:    NoTimestamp,
		producerID:      NoProducerID,
		producerEpoch:   NoProducerEpoch,
		baseSequence:    NoSequence,
	}
	if p := opts.Producer; p != nil {
		b.h.producerID, b.h.producerEpoch, b.h.baseSequence = p.ID, p.Epoch, p.BaseSequence
	}
	if opts.TimestampType == LogAppendTime {
		b.h.attributes |= flagLogAppendTime
	}
	if opts.Transactional {
		b.h.attributes |= flagTransactional
	}
	if opts.Control {
		b.h.attributes |= flagControl
	}
	if opts.DeleteHorizon != nil {
		b.h.attributes |= flagDeleteHorizon
		b.h.baseTimestamp = *opts.DeleteHorizon
	}
	if opts.Codec != None {
		var err error
		b.comp, err = newCompressor(opts.Codec, opts.Level, &b.out)
		if err != nil {
			panic(err.Error())
		}
	}
	return b
}

// Append copies a record into the batch at the next offset. timestamp is in Unix ms; a nil key or value is null. It
// returns ErrBatchFull if the record does not fit.
func (b *Builder) Append(timestamp int64, key, value []byte, headers []Header) error {
	if b.h.lastOffsetDelta == math.MaxInt32 {
		return ErrBatchFull
	}
	return b.AppendAt(b.h.lastOffsetDelta+1, timestamp, key, value, headers)
}

// AppendAt is like Append with an explicit offset delta, to leave gaps. It panics unless deltas increase.
func (b *Builder) AppendAt(offsetDelta int32, timestamp int64, key, value []byte, headers []Header) error {
	if b.done || offsetDelta <= b.h.lastOffsetDelta {
		panic(fmt.Sprintf("record: append at offset delta %d after %d, batch done: %t", offsetDelta,
			b.h.lastOffsetDelta, b.done))
	}
	base := b.h.baseTimestamp
	if b.h.count == 0 && b.opts.DeleteHorizon == nil {
		base = timestamp
	}
	r := Record{TimestampDelta: timestamp - base, OffsetDelta: offsetDelta, Key: key, Value: value, Headers: headers}
	body := r.bodySize()
	if body > maxBuilderBytes || b.size > maxBuilderBytes-body-maxVarintLen || len(headers) > maxHeaders {
		return ErrBatchFull
	}
	if b.comp == nil {
		before := len(b.out.b)
		b.out.b = r.append(b.out.b, body)
		b.size += len(b.out.b) - before
	} else {
		b.scratch = r.append(b.scratch[:0], body)
		b.size += len(b.scratch)
		if _, err := b.comp.Write(b.scratch); err != nil {
			panic(fmt.Sprintf("record: %v compressor: %v", b.opts.Codec, err)) // writes to memory cannot fail
		}
	}
	b.h.baseTimestamp = base
	b.h.maxTimestamp = max(b.h.maxTimestamp, timestamp)
	b.h.lastOffsetDelta = offsetDelta
	b.h.count++
	return nil
}

// SetLastOffsetDelta makes the batch cover offsets beyond its last record, as a cleaned batch does.
func (b *Builder) SetLastOffsetDelta(delta int32) {
	b.h.lastOffsetDelta = max(b.h.lastOffsetDelta, delta)
}

// Count returns the number of records appended.
func (b *Builder) Count() int { return int(b.h.count) }

// Size returns the current uncompressed size in bytes, including the header.
func (b *Builder) Size() int { return HeaderSize + b.size }

// SizeWith returns an upper bound on Size after appending the given record.
func (b *Builder) SizeWith(key, value []byte, headers []Header) int {
	return b.Size() + MaxRecordSize(key, value, headers)
}

// MaxRecordSize returns an upper bound on a record's uncompressed size, for any timestamp and offset.
func MaxRecordSize(key, value []byte, headers []Header) int {
	r := Record{TimestampDelta: math.MinInt64, OffsetDelta: math.MaxInt32, Key: key, Value: value, Headers: headers}
	return maxVarintLen + r.bodySize()
}

// Bytes finishes and returns the batch; later appends panic. An empty batch covers one offset unless SetLastOffsetDelta
// was called.
func (b *Builder) Bytes() Batch {
	if b.done {
		return b.out.b
	}
	b.done = true
	if b.comp != nil {
		if err := b.comp.Close(); err != nil {
			panic(fmt.Sprintf("record: %v compressor: %v", b.opts.Codec, err)) // writes to memory cannot fail
		}
		b.comp.release()
		b.comp = nil
	}
	b.h.lastOffsetDelta = max(b.h.lastOffsetDelta, 0)
	if b.opts.TimestampType == LogAppendTime {
		b.h.maxTimestamp = b.opts.LogAppendTime
	}
	if b.h.count == 0 {
		b.h.attributes &^= codecMask
		b.out.b = b.out.b[:HeaderSize]
	}
	b.out.b = slices.Clip(b.out.b)
	return finishBatch(b.out.b, &b.h)
}

// EmptyBatch returns the header of b with no records, codec, base timestamp or delete horizon. Compaction uses it to
// preserve offsets and producer state.
func EmptyBatch(b Batch) Batch {
	h := header{
		baseOffset:      b.BaseOffset(),
		leaderEpoch:     b.PartitionLeaderEpoch(),
		attributes:      byte(b.Attributes()) & (flagLogAppendTime | flagTransactional | flagControl),
		lastOffsetDelta: b.LastOffsetDelta(),
		baseTimestamp:   NoTimestamp,
		maxTimestamp:    b.MaxTimestamp(),
		producerID:      b.ProducerID(),
		producerEpoch:   b.ProducerEpoch(),
		baseSequence:    b.BaseSequence(),
	}
	return finishBatch(make([]byte, HeaderSize), &h)
}

// NewEmptyBatch returns a batch without records or a producer that takes up the offsets from base to last, which are
// less than 2^31 apart.
func NewEmptyBatch(base, last int64, leaderEpoch int32) Batch {
	h := emptyHeader(base, last, leaderEpoch)
	return finishBatch(make([]byte, HeaderSize), &h)
}

// salvagedTimestamp is the base timestamp that marks the batches of NewSalvagedBatch. Without records, no reader uses it.
const salvagedTimestamp = 0

// NewSalvagedBatch is NewEmptyBatch for offsets whose records an operator has given up.
func NewSalvagedBatch(base, last int64, leaderEpoch int32) Batch {
	h := emptyHeader(base, last, leaderEpoch)
	h.baseTimestamp = salvagedTimestamp
	return finishBatch(make([]byte, HeaderSize), &h)
}

// IsSalvaged reports whether b stands for lost records, and not for records that compaction has removed.
func (b Batch) IsSalvaged() bool {
	return b.Count() == 0 && b.BaseTimestamp() == salvagedTimestamp && b.MaxTimestamp() == NoTimestamp
}

// gapTimestamp is the base timestamp that marks the batches of NewGapBatch.
const gapTimestamp = 1

// NewGapBatch is NewEmptyBatch for offsets that a log skips, because records that it has lost may have had them (P20).
func NewGapBatch(base, last int64, leaderEpoch int32) Batch {
	h := emptyHeader(base, last, leaderEpoch)
	h.baseTimestamp = gapTimestamp
	return finishBatch(make([]byte, HeaderSize), &h)
}

// IsGap reports whether b is a result of NewGapBatch. It needs only the header.
func (b Batch) IsGap() bool {
	return b.Count() == 0 && b.BaseTimestamp() == gapTimestamp && b.MaxTimestamp() == NoTimestamp
}

func emptyHeader(base, last int64, leaderEpoch int32) header {
	return header{
		baseOffset: base, leaderEpoch: leaderEpoch, lastOffsetDelta: int32(last - base), baseTimestamp: NoTimestamp,
		maxTimestamp: NoTimestamp, producerID: NoProducerID, producerEpoch: NoProducerEpoch, baseSequence: NoSequence,
	}
}

// bodySize returns the record's encoded size, excluding the length prefix.
func (r *Record) bodySize() int {
	n := 1 + sizeVarlong(r.TimestampDelta) + sizeVarint(r.OffsetDelta) + fieldSize(r.Key) + fieldSize(r.Value) +
		sizeVarint(int32(len(r.Headers)))
	for _, h := range r.Headers {
		n += sizeVarint(int32(len(h.Key))) + len(h.Key) + fieldSize(h.Value)
	}
	return n
}

func fieldSize(f []byte) int {
	if f == nil {
		return 1
	}
	return sizeVarint(int32(len(f))) + len(f)
}

// append encodes the record; attributes are always written 0.
func (r *Record) append(b []byte, bodySize int) []byte {
	b = appendVarint(b, int32(bodySize))
	b = append(b, 0)
	b = appendVarlong(b, r.TimestampDelta)
	b = appendVarint(b, r.OffsetDelta)
	b = appendField(b, r.Key)
	b = appendField(b, r.Value)
	b = appendVarint(b, int32(len(r.Headers)))
	for _, h := range r.Headers {
		b = appendVarint(b, int32(len(h.Key)))
		b = append(b, h.Key...)
		b = appendField(b, h.Value)
	}
	return b
}

func appendField(b, f []byte) []byte {
	if f == nil {
		return appendVarint(b, -1)
	}
	b = appendVarint(b, int32(len(f)))
	return append(b, f...)
}
