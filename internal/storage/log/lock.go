package log

import "sync"

// logLock is a mutex that housekeeping lends to appends while it waits for the disk. Housekeeping is retention and
// compaction. They sync several times, and on a busy disk each sync can take a second.
//
// Housekeeping changes sealed segments, the compaction file and the start of the leader epoch checkpoint. An ordinary
// append, with its roll and its flush, changes none of these. Everything else calls Lock, and so never sees housekeeping
// half done:
//
//	retention:   rename files | sync the directory | rename files | sync the leader epochs |
//	append:                   | runs               |              | runs                   | runs
//	truncation:  waits                                                                     | runs
type logLock struct {
	mu sync.Mutex
	// mayLend is set while housekeeping holds mu.
	mayLend bool
	// returned is not nil while the lock is lent, and is closed when housekeeping has the lock again.
	returned chan struct{}
}

// Lock waits until nobody holds the lock and no housekeeping is under way.
func (l *logLock) Lock() {
	l.mu.Lock()
	l.awaitHousekeeping()
}

// Unlock ends Lock or borrow.
func (l *logLock) Unlock() {
	l.mayLend = false
	l.mu.Unlock()
}

// borrow is like Lock, but also succeeds while housekeeping waits for the disk.
func (l *logLock) borrow() { l.mu.Lock() }

// tryBorrow is like borrow, but returns false instead of waiting.
func (l *logLock) tryBorrow() bool { return l.mu.TryLock() }

// isLent reports whether the holder has borrowed the lock from housekeeping.
func (l *logLock) isLent() bool { return l.returned != nil }

// awaitHousekeeping turns borrow into Lock. It may release the lock meanwhile, so the caller must read the state again.
func (l *logLock) awaitHousekeeping() {
	for l.isLent() {
		returned := l.returned
		l.mu.Unlock()
		<-returned
		l.mu.Lock()
	}
}

// lendDuring runs diskWork, which must use no state that an append changes. If the holder is housekeeping, appends run
// meanwhile. Any other holder keeps the lock.
func (l *logLock) lendDuring(diskWork func() error) error {
	if !l.mayLend {
		return diskWork()
	}
	l.returned = make(chan struct{})
	l.Unlock()
	defer func() {
		l.mu.Lock()
		close(l.returned)
		l.returned = nil
		l.mayLend = true
	}()
	return diskWork()
}

// lockForHousekeeping locks mu, and allows logLock.lendDuring to lend it.
func (l *Log) lockForHousekeeping() {
	l.mu.Lock()
	// An append under a lent lock leaves the leader epoch checkpoint alone, so its epoch must be in that file already.
	l.mu.mayLend = !l.epochs.needsSave()
}

// lockForAppend locks mu for batches up to the given leader epoch. It waits for housekeeping only if the append must
// change more than the end of the log.
func (l *Log) lockForAppend(leaderEpoch int32) {
	l.mu.borrow()
	if !l.mu.isLent() {
		return
	}
	startsEpoch := leaderEpoch > l.epochs.latest()
	if startsEpoch || l.files.due || l.isUnfinishedCopy() {
		l.mu.awaitHousekeeping()
	}
}

// syncDirLending syncs the partition directory. The caller holds mu; see logLock.lendDuring.
func (l *Log) syncDirLending() error {
	return l.mu.lendDuring(func() error { return l.o.FS.SyncDir(l.o.Dir) })
}
