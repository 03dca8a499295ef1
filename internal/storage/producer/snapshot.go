package producer

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/stelelog/stele/internal/protocol/record"
)

const (
	snapshotVersion    = 1
	snapshotHeaderSize = 10
	snapshotEntrySize  = 46
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// FormatSnapshot encodes a producer snapshot. The format stores only each producer's last batch.
func FormatSnapshot(p *Table) []byte {
	ids := make([]int64, 0, len(p.ByID))
	for id := range p.ByID {
		ids = append(ids, id)
	}
	slices.Sort(ids)
	be := binary.BigEndian
	b := make([]byte, snapshotHeaderSize, snapshotHeaderSize+len(ids)*snapshotEntrySize)
	be.PutUint16(b, snapshotVersion)
	be.PutUint32(b[6:], uint32(len(ids)))
	for _, id := range ids {
		st := p.ByID[id]
		last := BatchMetadata{LastSequence: record.NoSequence, LastOffset: -1}
		if m, ok := st.LastBatch(); ok {
			last = m
		}
		b = be.AppendUint64(b, uint64(st.ID))
		b = be.AppendUint16(b, uint16(st.Epoch))
		b = be.AppendUint32(b, uint32(last.LastSequence))
		b = be.AppendUint64(b, uint64(last.LastOffset))
		b = be.AppendUint32(b, uint32(last.OffsetDelta))
		b = be.AppendUint64(b, uint64(st.LastTimestamp))
		b = be.AppendUint32(b, uint32(st.CoordinatorEpoch))
		b = be.AppendUint64(b, uint64(st.TxnFirstOffset))
	}
	be.PutUint32(b[2:], crc32.Checksum(b[6:], castagnoli))
	return b
}

// ParseSnapshot decodes a producer snapshot and validates its version, CRC, length and entries.
func ParseSnapshot(data []byte) (Table, error) {
	be := binary.BigEndian
	var p Table
	if len(data) < snapshotHeaderSize {
		return p, fmt.Errorf("producer snapshot is too short: %d bytes", len(data))
	}
	if v := be.Uint16(data); v != snapshotVersion {
		return p, fmt.Errorf("unsupported producer snapshot version %d", v)
	}
	if got, want := crc32.Checksum(data[6:], castagnoli), be.Uint32(data[2:]); got != want {
		return p, fmt.Errorf("producer snapshot CRC is %08x, header says %08x", got, want)
	}
	count := int64(int32(be.Uint32(data[6:])))
	if rest := int64(len(data) - snapshotHeaderSize); count < 0 || count*snapshotEntrySize != rest {
		return p, fmt.Errorf("producer snapshot entry count %d does not match its %d bytes", count, rest)
	}
	if count > 0 {
		p.ByID = make(map[int64]*State, count)
	}
	for d := data[snapshotHeaderSize:]; len(d) > 0; d = d[snapshotEntrySize:] {
		st := &State{ID: int64(be.Uint64(d)), Epoch: int16(be.Uint16(d[8:])), LastTimestamp: int64(be.Uint64(d[26:])),
			CoordinatorEpoch: int32(be.Uint32(d[34:])), TxnFirstOffset: int64(be.Uint64(d[38:]))}
		m := BatchMetadata{LastSequence: int32(be.Uint32(d[10:])), LastOffset: int64(be.Uint64(d[14:])),
			OffsetDelta: int32(be.Uint32(d[22:])), Timestamp: st.LastTimestamp}
		if st.ID < 0 || p.ByID[st.ID] != nil || m.OffsetDelta < 0 || m.LastOffset < -1 || st.TxnFirstOffset < -1 {
			return Table{}, fmt.Errorf("invalid snapshot entry for producer %d", st.ID)
		}
		if m.LastOffset >= 0 {
			m.FirstSequence = m.LastSequence
			if m.LastSequence >= 0 {
				m.FirstSequence = record.DecrementSequence(m.LastSequence, m.OffsetDelta)
			}
			st.Remember(m)
		}
		st.LastSeen = st.LastTimestamp
		p.ByID[st.ID] = st
		if st.TxnFirstOffset >= 0 {
			p.addOpen(openTxn{st.ID, st.TxnFirstOffset})
		}
	}
	return p, nil
}
