// Package history decides whether two copies of a partition have the same records. Followers, mirrors, log directory moves
// and the remote tier get the facts about the other copy in different ways, and all pass them to this package.
//
// Leader epochs are the first evidence. One leader writes each epoch, so two logs that have the same epoch at an offset are
// equal up to that offset (P4). The following logs diverge at offset 4:
//
//	offset   0 1 2 3 4 5
//	ours     1 1 2 2 2 2
//	theirs   1 1 2 2 3
//
// [Compare] needs the epochs of both logs, and [ComparePosition] only the last epoch of the other log.
//
// Content is the second evidence, because a cluster that was put back from a snapshot issues the same epochs again (P13).
// See [CompareBatches] and [Digest]. [Compaction] says where a missing batch is no evidence at all.
//
// The package does no I/O.
package history

import "github.com/stelelog/stele/internal/storage/leaderepoch"

// Relation says how two copies relate.
type Relation int8

const (
	// Unknown means that the copies have nothing in common that could be compared.
	Unknown Relation = iota
	// Same means that the copies have the same records.
	Same
	// Prefix means that the longer copy continues the shorter copy.
	Prefix
	// Diverges means that the copies have different records at an offset.
	Diverges
)

// Verdict is the result of comparing two logs.
type Verdict struct {
	Relation Relation
	// SharedEnd is the offset after the last record that both logs have, or 0 if no such record is known.
	SharedEnd int64
	// Epoch is the leader epoch of that record.
	Epoch int32
}

// Log describes a log by its leader epochs and its end offset.
type Log struct {
	Epochs leaderepoch.Cache
	End    int64
}

// Compare compares two logs by their leader epochs. The order of the arguments does not matter.
func Compare(a, b Log) Verdict {
	limit := min(a.End, b.End)
	for end := limit; ; {
		lastOfA, knownInA := a.Epochs.TruncateFromEnd(end).Latest()
		lastOfB, knownInB := b.Epochs.TruncateFromEnd(end).Latest()
		bothKnown := knownInA && knownInB
		switch {
		case !bothKnown && end == limit:
			return Verdict{Relation: Unknown}
		case !bothKnown:
			// The epochs differ as far back as both logs reach.
			return Verdict{Relation: Diverges}
		case lastOfA.Epoch != lastOfB.Epoch:
			end = max(lastOfA.StartOffset, lastOfB.StartOffset)
			a.Epochs, b.Epochs = a.Epochs.TruncateFromEnd(end), b.Epochs.TruncateFromEnd(end)
		case end < limit:
			return Verdict{Diverges, end, lastOfA.Epoch}
		default:
			return agreement(a.End, b.End, lastOfA.Epoch)
		}
	}
}

// ComparePosition checks whether l continues another log that ends at offset with a record of the given leader epoch
// (KIP-595). The relation is Unknown if that epoch is later than all epochs of l.
//
// The relation is Diverges whenever the other log has a record that l lacks. The verdict then has the last epoch that the
// logs may share, and the end of that epoch in l. Only the other side can tell whether the logs diverge even earlier.
func ComparePosition(l Log, epoch int32, offset int64) Verdict {
	found, end := l.Epochs.EndOffsetFor(epoch, l.End)
	switch {
	case found < 0:
		return Verdict{Relation: Unknown}
	case found < epoch || end < offset:
		return Verdict{Diverges, end, found}
	}
	return agreement(l.End, offset, epoch)
}

// agreement returns the verdict for two logs that are equal as far as both reach.
func agreement(endOfA, endOfB int64, epoch int32) Verdict {
	if endOfA == endOfB {
		return Verdict{Same, endOfA, epoch}
	}
	return Verdict{Prefix, min(endOfA, endOfB), epoch}
}
