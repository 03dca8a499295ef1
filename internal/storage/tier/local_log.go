package tier

import (
	"slices"

	"github.com/stelelog/stele/internal/storage/history"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/log"
)

// localLog is the part of a leader's log that a manifest must agree with.
type localLog struct {
	// The log has the offsets [logStart, end), and those from localStart on are on its disk.
	logStart, localStart, end int64
	epochs                    leaderepoch.Cache
}

func localLogOf(v *log.View) localLog {
	return localLog{v.LogStartOffset, v.LocalLogStartOffset, v.EndOffset, v.Epochs}
}

// empty reports whether the log has no record in either tier.
func (h localLog) empty() bool { return h.end == h.logStart }

// hasRemoteRecords reports whether the log relies on the remote tier for some of its records.
func (h localLog) hasRemoteRecords() bool { return h.logStart < h.localStart }

// compare compares the log with the remote log of m by their leader epochs.
func (h localLog) compare(m *Manifest) history.Verdict { return m.remote().Compare(h.epochs, h.end) }

// behind reports whether the log is a strict prefix of the remote log of m.
func (h localLog) behind(m *Manifest) bool {
	remote := m.remote()
	if h.end >= remote.End {
		return false
	}
	// Without a common offset there is nothing to compare. A log is empty after its disk was wiped, but also after
	// DeleteRecords, which must not turn a leader with another history into one that continues this one.
	nothingInCommon := h.empty() || h.end <= remote.Start
	if nothingInCommon && !h.newerThan(m) {
		return true
	}
	return h.compare(m).Relation == history.Prefix && !h.empty()
}

// newerThan reports whether the log has, or had before it was emptied, a record of a later leader epoch than any in the
// history of m. That is the only sign of a different history if the two have no offset in common.
func (h localLog) newerThan(m *Manifest) bool {
	var known []int32
	if m.AgreedEpoch != nil {
		known = append(known, *m.AgreedEpoch)
	}
	if n := len(m.Epochs); n > 0 {
		known = append(known, m.Epochs[n-1].Epoch)
	}
	// The cache of an emptied log keeps the epoch of its last record, at the log start offset.
	last, lastIsKnown := h.epochs.ForOffset(max(h.end-1, h.logStart))
	hadRecords := h.end > 0
	if !hadRecords || !lastIsKnown || len(known) == 0 {
		return false // one side has no epoch to compare
	}
	return last > slices.Max(known)
}

// unshared returns the offsets of m, from the log start offset on, whose records the log does not have.
func (h localLog) unshared(m *Manifest) offsetRange {
	return offsetRange{max(h.compare(m).SharedEnd, m.LogStart, h.logStart), m.End()}
}

// restartedAfter reports whether a leader started this log at offset 0 after the last leader that wrote or continued m.
// An empty leader does that only if it looked in another store. Once retention or DeleteRecords has removed the start
// of that log, this no longer shows, nor matters: the remote records are older than the removed ones.
func (h localLog) restartedAfter(m *Manifest) bool {
	first, ok := h.epochs.Earliest()
	last, _ := m.remote().Epochs.Latest()
	lastKnownEpoch := last.Epoch
	if m.AgreedEpoch != nil {
		// A leader can continue the history of m without uploading anything. Say m has records of epoch 1, this log was
		// restarted in epoch 2, and the leader of epoch 3 continued m. Had that leader uploaded a segment, this log
		// would look like any replica that is out of sync, and its unclean election would give up all of m. The outcome
		// of an election must not depend on the time of an upload.
		lastKnownEpoch = max(lastKnownEpoch, *m.AgreedEpoch)
	}
	startsAtZero := ok && first.StartOffset == 0
	return startsAtZero && first.Epoch > lastKnownEpoch
}
