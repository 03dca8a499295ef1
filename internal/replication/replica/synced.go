package replica

import (
	"sync/atomic"

	"github.com/stelelog/stele/internal/storage/log"
)

// syncedTopics is the manager's state for log.Dirs.RecordSyncedTopics.
type syncedTopics struct {
	// brokerEpoch is from the first image, because a later one may have that of another process with this broker's ID.
	brokerEpoch int64
	// incomplete is set if the last attempt has failed, or has left out a topic that needs a flush.
	incomplete atomic.Bool
}

// recordSyncedTopics records which topics survive a power failure, and returns the logs that need a flush for that. The
// caller holds applying.
func (m *Manager) recordSyncedTopics() (unflushed []*log.Log) {
	// A failed disk goes offline and a full one is reported, so the error needs no message of its own.
	unflushed, err := m.o.Dirs.RecordSyncedTopics(m.synced.brokerEpoch)
	m.synced.incomplete.Store(err != nil || len(unflushed) > 0)
	return unflushed
}

// retrySyncedTopics completes what Apply has left to do. The flushes can be large, so they must not delay the metadata.
func (m *Manager) retrySyncedTopics() {
	record := func() []*log.Log {
		if !m.synced.incomplete.Load() {
			return nil
		}
		m.applying.Lock()
		defer m.applying.Unlock()
		if m.isClosing() {
			return nil
		}
		return m.recordSyncedTopics()
	}
	if unflushed := record(); len(unflushed) > 0 {
		forEachParallel(unflushed, func(l *log.Log) { _ = l.Flush() }) // an error takes the directory offline
		record()
	}
}
