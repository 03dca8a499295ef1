package tier

import (
	"slices"

	"github.com/stelelog/stele/internal/storage/log"
)

// readerWait is one round of the wait for declared readers in a tiered partition (P21). Package log has the same for a
// partition that is only local.
type readerWait struct {
	config     *log.Config
	neededFrom int64
	// storedAt has, by end offset, when the segments were written that are not uploaded yet. A segment that it lacks is not kept.
	storedAt map[int64]int64
	// kept is set by limit.
	kept []log.KeptSegment
}

func (w *worker) newReaderWait(config *log.Config, v *log.View, notUploaded []log.SegmentInfo) *readerWait {
	wait := &readerWait{config: config, neededFrom: v.NeededFrom(), storedAt: map[int64]int64{}}
	// While the store is unavailable, these segments stay on the disk. The wait must not be what fills it.
	if config.ReaderWaitMs > 0 && !w.m.chunks.short.Load() {
		for _, s := range notUploaded {
			wait.storedAt[s.EndOffset] = v.StoredAt(s.BaseOffset)
		}
	}
	return wait
}

// limit returns the log start offset that the wait allows. expired has the offsets that only retention.ms would delete. tail is
// that of Manifest.retainedStart.
func (r *readerWait) limit(m *Manifest, expired offsetRange, tail []Entry, nowMs int64, read pageReader) (start int64) {
	var entries []Entry
	for _, page := range entriesFrom(m.Pages, expired.from) {
		if page.Start >= expired.to {
			break
		}
		inPage, err := read(page)
		if err != nil {
			inPage = []Entry{page} // as in retainedStart, which has reported the error
		}
		entries = append(entries, inPage...)
	}
	start = expired.from
	for _, e := range slices.Concat(entries, m.Entries, tail) {
		if e.End <= expired.from || e.End > expired.to {
			continue
		}
		if e.IsOnlyGap() {
			continue
		}
		until := r.end(e, m.End())
		if isWaiting := len(r.kept) > 0 || (e.End > r.neededFrom && nowMs <= until); isWaiting {
			r.kept = append(r.kept, log.KeptSegment{End: e.End, Size: e.Size, UntilMs: until})
		} else {
			start = e.End
		}
	}
	return start
}

// end returns when the wait for an entry ends, in Unix ms.
func (r *readerWait) end(e Entry, remoteEnd int64) int64 {
	stored := e.Uploaded
	if e.End > remoteEnd {
		var mayStay bool
		if stored, mayStay = r.storedAt[e.End]; !mayStay {
			return 0
		}
	}
	if e.MaxTimestamp < 0 {
		return r.config.WaitEnd(stored, stored) // no record has a timestamp
	}
	return r.config.WaitEnd(e.MaxTimestamp, stored)
}

// reportKept passes the kept entries to the log, where the broker's status finds them.
func (w *worker) reportKept(wait *readerWait) error {
	if wait.config.ReaderWaitMs == 0 {
		return nil
	}
	return w.replica.Update(w.role, func(l *log.Log) error {
		l.SetKeptForReaders(wait.kept)
		return nil
	})
}
