package cluster

import (
	"encoding/binary"
	"hash/crc32"
)

// This file encodes record batches independently of the code under test. Package oracle decodes them.

const (
	batchHeader      = 61
	transactionalBit = 0x10
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// idHeader holds the id of a tombstone.
const idHeader = "id"

// buildBatch returns a batch with one record without a key for each id.
func buildBatch(ids []uint64, producer int64, epoch int16, sequence int32, timestamp int64) []byte {
	var records []*write
	for _, id := range ids {
		records = append(records, &write{id: id})
	}
	return encodeBatch(records, producer, epoch, sequence, timestamp)
}

// encodeBatch returns a batch whose values begin with the records' ids.
func encodeBatch(records []*write, producer int64, epoch int16, sequence int32, timestamp int64) []byte {
	field := func(to []byte, value string) []byte {
		if value == "" {
			return binary.AppendVarint(to, -1)
		}
		return append(binary.AppendVarint(to, int64(len(value))), value...)
	}
	b := make([]byte, batchHeader, batchHeader+32*len(records))
	for i, r := range records {
		id := string(binary.BigEndian.AppendUint64(nil, r.id))
		body := field(binary.AppendVarint([]byte{0, 0}, int64(i)), r.key) // after the attributes and timestamp delta
		if r.tombstone {
			body = field(field(binary.AppendVarint(field(body, ""), 1), idHeader), id)
		} else {
			body = binary.AppendVarint(field(body, id+"........"), 0)
		}
		b = field(b, string(body))
	}
	if records[0].txn != nil {
		b[22] = transactionalBit
	}
	be := binary.BigEndian
	be.PutUint32(b[8:], uint32(len(b)-12))
	be.PutUint32(b[12:], ^uint32(0)) // leader epoch, set by the leader
	b[16] = 2
	be.PutUint32(b[23:], uint32(len(records)-1))
	be.PutUint64(b[27:], uint64(timestamp))
	be.PutUint64(b[35:], uint64(timestamp))
	be.PutUint64(b[43:], uint64(producer))
	be.PutUint16(b[51:], uint16(epoch))
	be.PutUint32(b[53:], uint32(sequence))
	be.PutUint32(b[57:], uint32(len(records)))
	be.PutUint32(b[17:], crc32.Checksum(b[21:], castagnoli))
	return b
}
