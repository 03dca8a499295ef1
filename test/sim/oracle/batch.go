package oracle

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
)

const (
	batchHeader      = 61
	transactionalBit = 0x10
	controlBit       = 0x20
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Batch is a decoded record batch.
type Batch struct {
	Base, Last             int64 // the first and the last offset
	Epoch                  int32 // the leader epoch
	CRC                    uint32
	Size                   int // in bytes
	Producer               int64
	MaxTimestamp           int64 // in Unix milliseconds
	Control, Transactional bool
	Records                []Record
}

// IsGap reports whether the batch only takes up offsets that lost records may have had (P20).
func (b *Batch) IsGap() bool { return len(b.Records) == 0 && b.Last-b.Base+1 >= 100_000 }

// Record is a decoded record. Key and Value refer to the bytes that were decoded.
type Record struct {
	Offset int64
	ID     uint64 // the first bytes of the value; in internal topics, a hash
	Key    []byte
	Value  []byte
}

// ErrChecksum means that a batch does not match its CRC.
var ErrChecksum = errors.New("wrong checksum")

// ReadBatches decodes raw. It ignores a partial last batch and returns an error for any other damage.
// ids says that the simulator's producers wrote the records. The Batch is valid only during the call of each.
func ReadBatches(raw []byte, ids bool, each func(*Batch) error) error {
	be := binary.BigEndian
	var b Batch
	for len(raw) >= batchHeader {
		size := 12 + int(be.Uint32(raw[8:]))
		if size < batchHeader {
			return fmt.Errorf("a batch of %d bytes", size)
		}
		if size > len(raw) {
			return nil
		}
		one := raw[:size]
		raw = raw[size:]
		b = Batch{
			Base: int64(be.Uint64(one)), Epoch: int32(be.Uint32(one[12:])), CRC: be.Uint32(one[17:]), Size: size,
			Records: b.Records[:0],
		}
		b.Last = b.Base + int64(be.Uint32(one[23:]))
		if sum := crc32.Checksum(one[21:], castagnoli); sum != b.CRC || one[16] != 2 {
			return fmt.Errorf("batch at offset %d: %w: %08x, bytes have %08x", b.Base, ErrChecksum, b.CRC, sum)
		}
		attributes := be.Uint16(one[21:])
		b.Control, b.Transactional = attributes&controlBit != 0, attributes&transactionalBit != 0
		b.MaxTimestamp = int64(be.Uint64(one[35:]))
		b.Producer = int64(be.Uint64(one[43:]))
		if attributes&7 != 0 {
			return fmt.Errorf("batch at offset %d is compressed", b.Base)
		}
		if err := b.read(one[batchHeader:], int(be.Uint32(one[57:])), ids); err != nil {
			return fmt.Errorf("batch at offset %d: %w", b.Base, err)
		}
		if err := each(&b); err != nil {
			return err
		}
	}
	return nil
}

func (b *Batch) read(p []byte, count int, ids bool) error {
	bad := false
	varint := func() int64 {
		v, n := binary.Varint(p)
		if n <= 0 {
			bad = true
			return 0
		}
		p = p[n:]
		return v
	}
	bytes := func() []byte {
		n := varint()
		if n < 0 || bad {
			return nil
		}
		if n > int64(len(p)) {
			bad = true
			return nil
		}
		v := p[:n]
		p = p[n:]
		return v
	}
	for range count {
		size := varint()
		if bad || size < 1 || size > int64(len(p)) {
			return fmt.Errorf("a record of %d bytes", size)
		}
		rest := p[size:]
		p = p[1:size:size]
		varint()
		r := Record{Offset: b.Base + varint(), Key: bytes(), Value: bytes()}
		if bad {
			return fmt.Errorf("a record that cannot be read")
		}
		if ids && len(r.Value) >= 8 {
			r.ID = binary.BigEndian.Uint64(r.Value)
		} else if ids && r.Value == nil && len(p) >= 8 {
			r.ID = binary.BigEndian.Uint64(p[len(p)-8:]) // a tombstone has its ID in its last header
		} else {
			r.ID = hashOf(r.Key, r.Value)
		}
		b.Records = append(b.Records, r)
		p = rest
	}
	return nil
}

// hashOf is FNV-1a over both.
func hashOf(parts ...[]byte) uint64 {
	h := uint64(14695981039346656037)
	for _, part := range parts {
		for _, c := range part {
			h = (h ^ uint64(c)) * 1099511628211
		}
		h = (h ^ 0xff) * 1099511628211
	}
	return h
}
