package log

import (
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// leaderEpochs is a log's leader epoch cache (KIP-101) and its relation to the checkpoint file. The zero value is that
// of a new log, which has no epochs and no file. Log.mu guards it.
//
// Invariant: in the state epochsSaved, cache equals inFile. Every change of cache therefore goes through a method.
type leaderEpochs struct {
	cache leaderepoch.Cache
	state epochFileState
	// inFile is the content of the checkpoint file, unless state is epochsFileUnknown.
	inFile leaderepoch.Cache
	// unverified is set if the epochs of remote records may have been lost; see View.EpochsVerified.
	unverified bool
}

// epochFileState says what the leader epoch checkpoint holds.
type epochFileState uint8

const (
	epochsSaved       epochFileState = iota // the cache
	epochsChanged                           // a known, earlier version of the cache
	epochsFileUnknown                       // anything: the file was lost or corrupt, or a write has failed
)

// loaded sets the cache to the content of a valid checkpoint file.
func (e *leaderEpochs) loaded(cache leaderepoch.Cache) {
	e.cache = cache
	e.inFile = cache
	e.state = epochsSaved
}

// needsSave reports whether the file may differ from the cache.
func (e *leaderEpochs) needsSave() bool { return e.state != epochsSaved }

// forgetFile makes the next save a full, durable write.
func (e *leaderEpochs) forgetFile() { e.state = epochsFileUnknown }

// set replaces the cache and requires a save, even if the entries are the same.
func (e *leaderEpochs) set(cache leaderepoch.Cache) {
	e.cache = cache
	if e.state == epochsSaved {
		e.state = epochsChanged
	}
}

// update is like set, but does nothing if the entries are the same. It reports whether they differ.
func (e *leaderEpochs) update(cache leaderepoch.Cache) bool {
	if cache.Equal(e.cache) {
		return false
	}
	e.set(cache)
	return true
}

// assign starts epoch at offset, and reports whether that changed the cache.
func (e *leaderEpochs) assign(epoch int32, offset int64) (changed bool, err error) {
	next, changed, err := e.cache.Assign(epoch, offset)
	if err != nil || !changed {
		return false, err
	}
	e.set(next)
	return true, nil
}

// latest returns the newest leader epoch, or record.NoLeaderEpoch if there is none.
func (e *leaderEpochs) latest() int32 {
	if last, ok := e.cache.Latest(); ok {
		return last.Epoch
	}
	return record.NoLeaderEpoch
}

// onlyAddedFrom reports whether all that the file lacks are epochs that start at or above offset.
func (e *leaderEpochs) onlyAddedFrom(offset int64) bool {
	return e.state == epochsChanged && e.cache.Extends(e.inFile, offset)
}

// epochWriter is one of the functions of package leaderepoch that write a checkpoint. They differ in what they sync.
type epochWriter func(vfs.FS, string, leaderepoch.Cache) error

// save writes the cache to the file at path.
func (e *leaderEpochs) save(write epochWriter, fsys vfs.FS, path string) error {
	e.forgetFile() // a failed write may leave the old or the new epochs
	if err := write(fsys, path, e.cache); err != nil {
		return err
	}
	e.loaded(e.cache)
	return nil
}

// persistEpochs durably writes the leader epoch checkpoint if it is out of date. The caller holds mu.
func (l *Log) persistEpochs() error {
	if !l.epochs.needsSave() {
		return nil
	}
	return l.writeEpochs(func(fsys vfs.FS, path string, cache leaderepoch.Cache) error {
		return l.mu.lendDuring(func() error { return leaderepoch.Write(fsys, path, cache) })
	})
}

// persistNewEpochs is persistEpochs before an append. It leaves to the next flush the syncs whose loss recovery can
// make up for, which halves the syncs of a failover.
func (l *Log) persistNewEpochs() error {
	// Recovery finds lost epochs only in the batches that it scans, which are local and above the recovery point.
	tiered := l.remote.used() || l.config.Load().Tiered
	if tiered || !l.epochs.onlyAddedFrom(l.RecoveryPoint()) {
		return l.persistEpochs()
	}
	l.durable.dirChanged()
	isFirstCheckpoint := l.leo == 0 && l.epochs.inFile.Len() == 0 && l.epochs.cache.Len() == 1
	if isFirstCheckpoint {
		// Not even the content needs a sync, because recovery rebuilds a checkpoint that is missing or incomplete.
		l.durable.epochsUnsynced = true
		return l.writeEpochs(leaderepoch.Create)
	}
	return l.writeEpochs(leaderepoch.Replace)
}

func (l *Log) writeEpochs(write epochWriter) error {
	return l.epochs.save(write, l.o.FS, l.path(leaderepoch.CheckpointName))
}
