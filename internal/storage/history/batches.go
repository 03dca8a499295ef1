package history

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"hash"
	"slices"

	"github.com/stelelog/stele/internal/protocol/record"
)

// AsProduced reports whether b still has its first checksum. Compaction changes the checksum when it removes a record or sets
// a delete horizon, and each replica compacts on its own.
func AsProduced(b record.Batch) bool {
	return b.Count() == b.LastOffsetDelta()+1 && !b.HasDeleteHorizon()
}

// CompareBatches compares the headers of two batches whose offsets overlap. It returns Unknown if compaction could explain
// their difference. SameRecords can then decide.
func CompareBatches(a, b record.Batch) Relation {
	sameOffsets := a.BaseOffset() == b.BaseOffset() && a.LastOffset() == b.LastOffset()
	sameEpoch := a.PartitionLeaderEpoch() == b.PartitionLeaderEpoch()
	// Compaction can remove the producer together with the last record.
	sameProducer := a.ProducerID() == b.ProducerID() || a.Count() == 0 || b.Count() == 0
	switch {
	case !sameOffsets || !sameEpoch || !sameProducer:
		return Diverges
	case a.CRC() == b.CRC():
		return Same
	case AsProduced(a) && AsProduced(b):
		return Diverges
	}
	return Unknown
}

// maxComparedBatch bounds the decompressed bytes of a batch whose records are compared.
const maxComparedBatch = 256 << 20

// SameRecords reports whether two batches agree at every offset that both have. Compaction may have removed other
// records from either.
func SameRecords(a, b record.Batch) bool {
	limits := record.Limits{MaxDecompressed: maxComparedBatch}
	theirs := map[int64]*record.Record{}
	for r, err := range b.Records(limits) {
		if err != nil {
			return false // records that cannot be decoded are not known to be equal, so neither copy may be deleted
		}
		theirs[b.OffsetOf(r)] = r.Clone()
	}
	sameHeader := func(x, y record.Header) bool { return bytes.Equal(x.Key, y.Key) && bytes.Equal(x.Value, y.Value) }
	for r, err := range a.Records(limits) {
		if err != nil {
			return false
		}
		other := theirs[a.OffsetOf(r)]
		if other == nil {
			continue
		}
		sameContent := bytes.Equal(r.Key, other.Key) && bytes.Equal(r.Value, other.Value) &&
			slices.EqualFunc(r.Headers, other.Headers, sameHeader)
		if !sameContent || a.TimestampOf(r) != b.TimestampOf(other) {
			return false
		}
	}
	return true
}

// Digest identifies a run of batches by content (P13). Equal offsets and leader epochs do not, because a node that was
// rolled back or cloned issues the same numbers again. It covers each batch's offsets, leader epoch and CRC, so it
// needs only the headers. The zero value is the digest of no batches.
type Digest struct{ sum hash.Hash }

// Add extends the run by a batch, of which it reads the header.
func (d *Digest) Add(b record.Batch) {
	if d.sum == nil {
		d.sum = sha256.New()
	}
	var fields [20]byte
	binary.BigEndian.PutUint64(fields[0:], uint64(b.BaseOffset()))
	binary.BigEndian.PutUint32(fields[8:], uint32(b.LastOffsetDelta()))
	binary.BigEndian.PutUint32(fields[12:], uint32(b.PartitionLeaderEpoch()))
	binary.BigEndian.PutUint32(fields[16:], b.CRC())
	d.sum.Write(fields[:])
}

// String returns 64 bits of the digest in hexadecimal, or "" for no batches. Manifests store it, so it must not change.
func (d *Digest) String() string {
	if d.sum == nil {
		return ""
	}
	return hex.EncodeToString(d.sum.Sum(nil)[:8])
}
