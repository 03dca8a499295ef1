package log

import (
	"fmt"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/segment"
)

// readTxnIndex reads a segment's transaction index; a missing file is empty. rebuild reports corruption, err an I/O
// error.
func (l *Log) readTxnIndex(base int64) (entries []index.TxnEntry, rebuild, err error) {
	data, err := vfs.ReadFile(l.o.FS, l.path(segment.TxnIndexName(base)))
	if isNotExist(err) {
		return nil, nil, nil
	}
	if err != nil {
		return nil, nil, err
	}
	entries, rebuild = index.ParseTxnIndex(data, base)
	return entries, rebuild, nil
}

// readIndexes loads a segment's offset and time indexes. rebuild reports a missing or corrupt file, err an I/O error.
func (l *Log) readIndexes(base int64, st *segmentState) (rebuild, err error) {
	data, err := vfs.ReadFile(l.o.FS, l.path(segment.IndexName(base)))
	if err != nil {
		return missingIsFault(err)
	}
	st.offsets.Entries, rebuild = index.ParseOffsetIndex(data, st.size)
	if rebuild != nil {
		return rebuild, nil
	}
	if data, err = vfs.ReadFile(l.o.FS, l.path(segment.TimeIndexName(base))); err != nil {
		return missingIsFault(err)
	}
	st.times.Entries, rebuild = index.ParseTimeIndex(data)
	if rebuild != nil {
		return rebuild, nil
	}
	if len(st.times.Entries) == 0 && st.size > 0 {
		// An empty time index may be valid, but only a scan of the headers can confirm it.
		return fmt.Errorf("%s: %w", segment.TimeIndexName(base), index.ErrNoTimes), nil
	}
	if n := len(st.times.Entries); n > 0 {
		// The last entry has the largest timestamp, unless findEnd meets a later one.
		e := st.times.Entries[n-1]
		st.maxTimestamp = timestampOffset{e.Timestamp, base + int64(e.RelativeOffset)}
	}
	return nil, nil
}

// missingIsFault returns a not-exist error as rebuild and any other error as failed.
func missingIsFault(err error) (rebuild, failed error) {
	if isNotExist(err) {
		return err, nil
	}
	return nil, err
}

// saveIndexes writes the indexes of a sealed segment. The offset index is written last because its absence triggers a
// full rebuild, whereas a missing transaction index is normal.
func (l *Log) saveIndexes(base int64, st *segmentState, mode syncMode) error {
	replace := vfs.ReplaceFile
	if mode == syncNow {
		// The segment is below the recovery point, so a start would trust these files even if a crash had cut them.
		replace = vfs.ReplaceFileSynced
	}
	if len(st.txns) == 0 {
		// An existing file is corrupt, or lists transactions whose markers are gone.
		if err := segment.RemoveIfExists(l.o.FS, l.path(segment.TxnIndexName(base))); err != nil {
			return err
		}
	} else if err := replace(l.o.FS, l.path(segment.TxnIndexName(base)), index.FormatTxnEntries(st.txns)); err != nil {
		return err
	}
	times := index.FormatTimeEntries(st.times.Entries)
	if err := replace(l.o.FS, l.path(segment.TimeIndexName(base)), times); err != nil {
		return err
	}
	return replace(l.o.FS, l.path(segment.IndexName(base)), index.FormatOffsetEntries(st.offsets.Entries))
}
