package mirror

import (
	"fmt"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/history"
)

// This file decides whether a log is a prefix of its source's. It does no IO.

// failure is a reason to stop copying a partition until an operator has decided.
type failure struct {
	cause  extension.MirrorCause
	detail string
	// mayBeStale is set if a broker of the source that is behind on its metadata would have responded in the same way.
	mayBeStale bool
	// endsInRewind is set if the leader truncates, instead of failing, once that doubt has passed.
	endsInRewind bool
}

func (f *failure) Error() string { return f.detail }

// divergence is a failure that a truncation to the offset from would resolve, or bring closer to that.
type divergence struct {
	failure
	from int64
}

// sourceLog is what the source has told about its log.
type sourceLog struct {
	leaderEpoch int32 // the current one
	start       int64
	// end is the response to OffsetForLeaderEpoch for the mirror's last epoch. If the mirror has none, its Offset is the
	// high watermark.
	end partitionstate.OffsetAndEpoch
}

// compareEpochs returns nil if the offsets and leader epochs of local fit those of source. The source's log start offset must
// not be above the end of local. A result whose offset is the end of local concerns only leader epochs without records.
func compareEpochs(local *replica.MirroredLog, source sourceLog) *divergence {
	latest, hasEpoch := local.Epochs.Latest()
	switch {
	case !hasEpoch && source.end.Offset < local.End:
		d := truncatedAt(source.end.Offset, local.End)
		d.mayBeStale = true // no epoch shows whether that broker is the current leader
		return d
	case !hasEpoch:
		return nil
	case source.end.Offset < 0:
		detail := fmt.Sprintf("The source is in leader epoch %d, but offsets from %d on were mirrored in epoch %d. "+
			"It was probably restored from an older copy.", source.leaderEpoch, latest.StartOffset, latest.Epoch)
		// A deposed leader does not know the later epochs either.
		return &divergence{failure{cause: extension.MirrorSourceRestored, detail: detail, mayBeStale: true}, latest.StartOffset}
	}
	to := partitionstate.TruncationFor(source.end, local.Epochs, local.HighWatermark, local.End).To
	hasEmptyEpochOfItsOwn := latest.StartOffset == local.End && source.end.Epoch != latest.Epoch
	if to == local.End && !hasEmptyEpochOfItsOwn {
		return nil
	}
	return truncatedAt(to, local.End)
}

func truncatedAt(from, end int64) *divergence {
	detail := fmt.Sprintf("The source no longer has the mirrored records at offsets %d to %d.", from, end-1)
	return &divergence{failure{cause: extension.MirrorSourceTruncated, detail: detail}, from}
}

// mayBeHiddenByCompaction reports whether d could also mean that the source's leader never saw the mirror's last epoch. Unlike
// Stele, Apache Kafka can remove every batch of an epoch, and a replica that copies such a log does not learn of that epoch. The
// source then has no batch at all from d.from to the mirror's end.
func mayBeHiddenByCompaction(d *divergence, local *replica.MirroredLog, source sourceLog) bool {
	return local.MayBeCompacted && d.from < local.End && source.end.Offset >= local.End
}

// compareContent returns nil if theirs, the source's first batch that reaches the last offset of local, fits the last batch
// of local. Leader epochs do not prove that, because a source that was put back from a snapshot issues them again (P13).
func compareContent(local *replica.MirroredLog, theirs record.Batch) *divergence {
	if theirs.BaseOffset() >= local.End {
		return nil // compaction has removed the batch, so there is nothing to compare
	}
	if history.CompareBatches(local.LastBatch, theirs) != history.Diverges {
		return nil
	}
	// Both histories may have begun the epoch after the snapshot, so none of its records is known to be shared.
	from := local.LogStart
	if latest, hasEpoch := local.Epochs.Latest(); hasEpoch {
		from = latest.StartOffset
	}
	detail := fmt.Sprintf("The source has other records than the mirrored ones at offset %d, although its leader epochs agree. "+
		"It was probably restored from an older copy.", local.End-1)
	return &divergence{failure{cause: extension.MirrorSourceRestored, detail: detail}, from}
}

// maxOffset is the highest offset that a source may name. No real log comes near it, and above it the offsets of later records
// could wrap around.
const maxOffset = 1 << 62

// checkOffsets returns an error if a batch cannot be where it claims to be. records were fetched from the offset from, and
// highWatermark is that of their response. No checksum covers a base offset, and a log that has jumped ahead cannot go back.
func checkOffsets(records []byte, from, highWatermark int64) error {
	for b, err := range record.Batches(records) {
		if err != nil {
			break // the append reports it
		}
		// Apache Kafka reads the high watermark before the records, so they may continue beyond it, but without a gap.
		if b.BaseOffset() > max(from, highWatermark) || b.BaseOffset() > maxOffset {
			return fmt.Errorf("the source has sent a batch at the impossible offset %d, where %d was expected and its high "+
				"watermark is %d; check its log for damage", b.BaseOffset(), from, highWatermark)
		}
		from = b.NextOffset()
	}
	return nil
}

// checkFormat returns an error if records have a message set of a format before record batches (KIP-98). Kafka stores those until
// 4.0 in a topic whose message.format.version is below 0.11.
func checkFormat(records []byte) error {
	const atMagic = 16 // in every format
	for b, err := range record.Batches(records) {
		if err == nil {
			records = records[len(b):]
		} else if magic := records[atMagic]; magic < record.Magic {
			return fmt.Errorf("the source has records in Kafka's old message format v%d, first at offset %d, and a mirror needs format "+
				"v2; at the source, raise the topic's message.format.version to 0.11 or later, and delete the older records or let "+
				"them expire; to keep those records, first copy them to another topic with a consumer and a producer",
				magic, record.Batch(records).BaseOffset())
		}
	}
	return nil
}

// lacksOffsets reports whether compaction has removed a record between the offset from and the end of records.
func lacksOffsets(records []byte, from int64) bool {
	for b, err := range record.Batches(records) {
		if err != nil {
			break // the append reports it
		}
		if b.BaseOffset() > from || b.Count() <= b.LastOffsetDelta() {
			return true
		}
		from = b.NextOffset()
	}
	return false
}
