package record

import (
	"encoding/binary"
	"iter"
)

// minBatchLength is the batch length of a batch without records.
const minBatchLength = HeaderSize - LogOverhead

// minRecordSize is the smallest size field that Kafka accepts: that of an empty v0 message.
const minRecordSize = 14

// Peek returns the size of the batch at the start of buf, checking only its length and magic; invalid ones return
// *CorruptError. For a partial batch it returns ErrShort, with the size if buf reaches the magic byte and 0 otherwise.
func Peek(buf []byte) (total int, err error) {
	if len(buf) < headerUpToMagic {
		return 0, ErrShort
	}
	length := int32(binary.BigEndian.Uint32(buf[atBatchLength:]))
	if length < minBatchLength {
		return 0, corrupt("batch length %d is less than %d", length, minBatchLength)
	}
	if m := int8(buf[atMagic]); m != Magic {
		return 0, corrupt("magic %d", m)
	}
	total = int(length) + LogOverhead
	if total > len(buf) {
		return total, ErrShort
	}
	return total, nil
}

// Batches yields the batches in buf, which they alias. A trailing partial batch, as in a Fetch response, is ignored. An
// invalid length or magic yields a *CorruptError. CRCs and records are not checked.
func Batches(buf []byte) iter.Seq2[Batch, error] {
	return func(yield func(Batch, error) bool) {
		for len(buf) > 0 {
			total, err := Peek(buf)
			if err == ErrShort {
				return
			}
			if err != nil {
				yield(nil, err)
				return
			}
			if !yield(Batch(buf[:total:total]), nil) {
				return
			}
			buf = buf[total:]
		}
	}
}

// SplitProduce returns the single batch in a partition's Produce data. An impossible size or magic returns
// *CorruptError. Empty data, a truncated batch, an older format or a second batch returns *InvalidRecordError. As in
// Kafka, a trailing partial batch is ignored.
//
// The result aliases records and may be shorter than HeaderSize. Only Codec is safe to call before ValidateForAppend.
func SplitProduce(records []byte) (Batch, error) {
	if len(records) == 0 {
		return nil, invalidBatch("no records")
	}
	total, magic, err := nextProduced(records)
	if err != nil {
		return nil, err
	}
	if total == 0 {
		return nil, invalidBatch("the batch is truncated")
	}
	if magic != Magic {
		return nil, invalidBatch("record format v%d is not supported, only v2", magic)
	}
	second, _, err := nextProduced(records[total:])
	if err != nil {
		return nil, err
	}
	if second > 0 {
		return nil, invalidBatch("more than one batch for one partition")
	}
	return Batch(records[:total:total]), nil
}

// nextProduced returns the size and magic of the next batch of any format, or size 0 if it is incomplete.
func nextProduced(buf []byte) (total int, magic int8, err error) {
	if len(buf) < LogOverhead {
		return 0, 0, nil
	}
	size := int32(binary.BigEndian.Uint32(buf[atBatchLength:]))
	if size < minRecordSize {
		return 0, 0, corrupt("record size %d is less than %d", size, minRecordSize)
	}
	if len(buf) < headerUpToMagic {
		return 0, 0, nil
	}
	magic = int8(buf[atMagic])
	if magic < 0 || magic > Magic {
		return 0, 0, corrupt("magic %d", magic)
	}
	total = int(size) + LogOverhead
	if total > len(buf) {
		return 0, magic, nil
	}
	return total, magic, nil
}
