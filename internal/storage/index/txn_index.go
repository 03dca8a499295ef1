package index

import (
	"encoding/binary"
	"fmt"
)

// TxnEntrySize is the encoded size of a TxnEntry in bytes.
const TxnEntrySize = 34

// TxnEntry is one aborted transaction, in the segment that holds its marker.
type TxnEntry struct {
	ProducerID       int64
	FirstOffset      int64
	LastOffset       int64 // offset of the abort marker
	LastStableOffset int64 // after the marker
}

// FormatTxnEntries encodes entries in the .txnindex format.
func FormatTxnEntries(entries []TxnEntry) []byte {
	b := make([]byte, 0, len(entries)*TxnEntrySize)
	for _, e := range entries {
		b = binary.BigEndian.AppendUint16(b, 0)
		for _, v := range [...]int64{e.ProducerID, e.FirstOffset, e.LastOffset, e.LastStableOffset} {
			b = binary.BigEndian.AppendUint64(b, uint64(v))
		}
	}
	return b
}

// ParseTxnIndex decodes the transaction index of the segment at base. It rejects partial, unordered and inconsistent
// entries.
func ParseTxnIndex(data []byte, base int64) ([]TxnEntry, error) {
	if len(data)%TxnEntrySize != 0 {
		return nil, fmt.Errorf("%d bytes are not a multiple of %d", len(data), TxnEntrySize)
	}
	entries := make([]TxnEntry, 0, len(data)/TxnEntrySize)
	for last := base - 1; len(data) >= TxnEntrySize; data = data[TxnEntrySize:] {
		if data[0] != 0 {
			return nil, fmt.Errorf("entry %d has version %d", len(entries), binary.BigEndian.Uint16(data))
		}
		at := func(i int) int64 { return int64(binary.BigEndian.Uint64(data[2+8*i:])) }
		e := TxnEntry{at(0), at(1), at(2), at(3)}
		if e.LastOffset <= last {
			return nil, fmt.Errorf("entry %d ends at %d, not above %d", len(entries), e.LastOffset, last)
		}
		// The marker must follow the data, and no open transaction can start at the marker's offset.
		if e.FirstOffset < 0 || e.FirstOffset >= e.LastOffset || e.ProducerID < 0 ||
			e.LastStableOffset == e.LastOffset || e.LastStableOffset > e.LastOffset+1 {
			return nil, fmt.Errorf("invalid entry %d: producer %d, offsets %d to %d, last stable offset %d",
				len(entries), e.ProducerID, e.FirstOffset, e.LastOffset, e.LastStableOffset)
		}
		last = e.LastOffset
		entries = append(entries, e)
	}
	return entries, nil
}
