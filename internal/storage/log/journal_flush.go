package log

import (
	"errors"
	"path/filepath"

	"github.com/stelelog/stele/internal/storage/segment"
)

// This file has a log's side of the journal; see journal.

// flushThroughJournal is like Flush, for a log whose only unsynced change is a few appends to its active segment. For any
// other it returns errNotJournaled.
func (l *Log) flushThroughJournal() error {
	l.mu.Lock()
	member := l.durable.member
	if l.usable() != nil || !l.mayUseJournal() {
		l.mu.Unlock()
		return errNotJournaled
	}
	member.used = true
	from := member.durableSize
	v := l.View()
	l.mu.Unlock()

	size, end := v.active.size, v.EndOffset
	entry, err := readJournalEntry(member.segment.file, member.name, from, size)
	v.Release()
	if err == nil {
		err = l.o.journal.commit(member, entry)
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.durable.member != member:
		// The log has rolled, or was truncated or closed meanwhile, so the offsets below end may have other records by now.
		return errNotJournaled
	case errors.Is(err, errNotJournaled), errors.Is(err, ErrClosed), isShortage(err):
		// A sync of the segment needs neither the journal, nor space, nor another file descriptor.
		return errNotJournaled
	case l.noticeRemoved(err):
		return errNotJournaled // Flush replaces the removed segment
	case err != nil:
		return l.offline("flush", err)
	}
	member.durableSize = max(member.durableSize, size)
	l.flushedBelow(end)
	return nil
}

// mayUseJournal reports whether an entry in the journal would make the whole log durable. The caller holds mu.
func (l *Log) mayUseJournal() bool {
	member := l.durable.member
	if member == nil {
		return false
	}
	plan := l.durable.planFlush()
	onlyAppends := !plan.syncDir && !plan.syncEpochs
	return onlyAppends && l.active.size-member.durableSize <= l.o.journal.maxEntryBytes()
}

// joinJournal lets later flushes use the journal, after one that has synced all of v. The caller holds mu.
func (l *Log) joinJournal(v *View) {
	active := l.list.last()
	// The flush did not sync a segment that has become the active one since. And a sealed segment that ends at the recovery
	// point still has unsynced indexes, so the flush must have passed the active segment's base.
	syncedActive := v.list.last() == active && v.active.size > 0
	if l.o.journal == nil || l.closed || !syncedActive {
		return
	}
	if l.durable.member == nil {
		name := filepath.Join(filepath.Base(l.o.Dir), segment.LogName(active.base))
		l.durable.member = &journalMember{segment: active, name: name}
	}
	l.durable.member.durableSize = max(l.durable.member.durableSize, v.active.size)
}

// leaveJournal syncs the active segment and cancels its entries in the journal. It must precede any change of that segment
// other than an append: a roll, a truncation, or a new name for its directory. After an error nothing may change, and
// the call can be repeated. The caller holds mu.
func (l *Log) leaveJournal() error {
	member := l.durable.member
	if member != nil && member.used {
		if err := l.o.journal.cancel(member); err != nil {
			return err
		}
	}
	l.durable.member = nil
	return nil
}
