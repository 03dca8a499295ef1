package log

import (
	"errors"
	"path/filepath"

	"github.com/stelelog/stele/internal/storage/segment"
)

// This file has a log's side of the journal; see journal.

// flushThroughJournal is like Flush, for a log whose only unsynced records are a few in its active segment. For any
// other log it returns errNotJournaled.
func (l *Log) flushThroughJournal() error {
	l.mu.borrow()
	member := l.durable.member
	if l.usable() != nil || !l.mayUseJournal() {
		l.mu.Unlock()
		return errNotJournaled
	}
	member.used = true
	from := member.durableSize
	plan := l.durable.planFlush()
	v := l.View()
	l.mu.Unlock()

	size, end := v.active.size, v.EndOffset
	buffer := entryBuffers.Get().(*[]byte)
	entry, err := readJournalEntry(*buffer, member.segment.file, member.name, from, size)
	v.Release()
	if err == nil {
		*buffer = entry
		err = l.o.journal.commit(member, entry)
	}
	entryBuffers.Put(buffer)

	l.mu.borrow()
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
	member.durableEnd = end
	if plan.syncDir || plan.syncEpochs {
		// The log is new or has a new leader epoch, and a power loss may undo the write of its epoch checkpoint. Recovery
		// takes the epochs from the batches only above the recovery point, which therefore waits for a later Flush.
		l.durable.writeBackDue.Store(true)
	} else {
		l.durable.raiseRecoveryPoint(end)
	}
	l.acknowledgeBelow(end)
	return nil
}

// mayUseJournal reports whether one entry in the journal would make all records durable. The caller holds mu.
func (l *Log) mayUseJournal() bool {
	member := l.durable.member
	return member != nil && l.active.size-member.durableSize <= l.o.journal.maxEntryBytes()
}

// isJournalAhead reports whether the journal has records above the recovery point, which only a Flush lets follow.
func (l *Log) isJournalAhead() bool {
	l.mu.borrow()
	defer l.mu.Unlock()
	return l.durable.end() > l.RecoveryPoint()
}

// joinJournal lets later flushes use the journal. All sealed segments, the name of the active segment and its first
// durableSize bytes must be on the disk. The caller holds mu.
func (l *Log) joinJournal(durableSize int64) {
	if l.o.journal == nil {
		return
	}
	if l.durable.member == nil {
		active := l.list.last()
		name := filepath.Join(filepath.Base(l.o.Dir), segment.LogName(active.base))
		l.durable.member = &journalMember{segment: active, name: name}
	}
	l.durable.member.durableSize = max(l.durable.member.durableSize, durableSize)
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
