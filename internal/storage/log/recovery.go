package log

import (
	"errors"
	"fmt"
	"log/slog"
	"math"
	"path/filepath"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/producer"
	"github.com/stelelog/stele/internal/storage/segment"
)

// Open opens or creates a log. After an unclean shutdown it validates the segments from the recovery point on and
// truncates at the first corrupt batch. Missing or corrupt indexes, snapshots and epoch checkpoints are rebuilt.
//
// It returns *StorageError on an I/O error and *CorruptError if the log is unrecoverable, or would end below the
// recovery point although Options.LastCopy is set.
func Open(o Options) (*Log, error) {
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	for scanFrom := int64(math.MaxInt64); ; {
		l, err := open(o, scanFrom)
		// A damaged batch that a replay needs is treated as if the scan had found it.
		damage, isCorrupt := errors.AsType[*CorruptError](err)
		if !isCorrupt || !errors.Is(err, segment.ErrTorn) {
			// The log is open, or failed for another reason than an invalid batch.
			return l, err
		}
		if alreadyScanned := damage.Offset >= min(scanFrom, o.RecoveryPoint); alreadyScanned {
			// Another attempt would fail in the same way.
			return l, err
		}
		scanFrom = damage.Offset
	}
}

// open is one attempt of Open. It also scans the flushed segments whose base offset is at least scanFrom.
func open(o Options, scanFrom int64) (*Log, error) {
	l := &Log{o: o, logDir: filepath.Dir(o.Dir)}
	l.SetConfig(o.Config)
	l.producers.snapshotAt = -1
	l.retention.blockedSegment = -1
	l.deferred.onFlushed = o.OnFlushed
	l.compaction.cleanedTo.Store(o.CleanedTo)
	l.durable.lastFlush = o.Now()

	ld := &loader{l: l, scanFrom: scanFrom}
	err := ld.load()
	for {
		overflow, found := errors.AsType[*overflowError](err)
		if !found {
			break
		}
		// A segment has offsets too far from its base to be indexed. Split it, and start again from the new files.
		ld.closeFiles()
		if err = l.split(overflow.base); err != nil {
			break
		}
		l.epochs = leaderEpochs{}
		l.producers.table = producer.Table{}
		l.producers.snapshotAt = -1
		ld = &loader{l: l, scanFrom: scanFrom}
		err = ld.load()
	}
	if err != nil {
		ld.closeFiles()
		var se *StorageError
		var ce *CorruptError
		if errors.As(err, &se) || errors.As(err, &ce) {
			return nil, err
		}
		// Any other error comes from the file system.
		return nil, &StorageError{Dir: filepath.Dir(o.Dir), Op: "open " + filepath.Base(o.Dir), Err: err, Offline: true}
	}
	if !l.compaction.removalSaved && l.compaction.removal.End > l.leo {
		// readRemoval assumed this from a checkpoint that has turned out to be beyond the log.
		l.compaction.removal = newRemoval(l.leo)
		l.publish()
	}
	// The next Open can no longer tell that Kafka has left these gaps.
	if err := l.allowGapsBelow(ld.lastAcceptedGap); IsFull(err) {
		// A node must start on a full disk. Until the next pass writes the file, Kafka's cleaner checkpoint explains the gaps.
		l.compaction.contiguousFrom = ld.lastAcceptedGap
	} else if err != nil {
		ld.closeFiles()
		return nil, err
	}
	l.saveInventory()
	return l, nil
}

// loader holds the intermediate state of Open.
type loader struct {
	l      *Log
	segs   []*logSegment
	states []segmentState // of segs
	// lastMeta collects the activeMeta of the last segment.
	lastMeta activeMeta

	// What was found before the scan.

	// recoverFrom is the index of the first segment that must be scanned, or len(segs) if there is none.
	recoverFrom int
	scanFrom    int64 // see open
	// rebuildEpochs is set if the leader epoch checkpoint is missing or corrupt, or later if checkLastEpoch finds it wrong.
	rebuildEpochs bool
	checkpoint    leaderepoch.Cache // as it was read; the scan changes the log's copy
	// replaced has the base offsets of the empty files that stand for missing ones.
	replaced  []int64
	knownGaps segment.KnownGaps
	// lastAcceptedGap is the end of the last gap between two segments that was attributed to compaction, or 0.
	lastAcceptedGap int64

	// What was done.

	scanned       int    // segments
	dropped       int64  // bytes
	kept          string // pattern of the files that keepCopies wrote
	producersDone bool   // the scan has brought the producer state to the log end offset
	created       bool   // the log had no usable segment, and got an empty one
}

// stateOf returns the state of segment i.
func (d *loader) stateOf(i int) *segmentState { return &d.states[i] }

func (d *loader) closeFiles() {
	if d.l.list != nil {
		d.l.list.release() // the list owns the files now
		return
	}
	for _, s := range d.segs {
		s.file.Close()
	}
}

func (d *loader) load() error {
	if err := d.prepareDir(); err != nil {
		return err
	}
	if err := d.l.readRemoval(); err != nil {
		return err
	}
	if err := d.replaceMissingFiles(); err != nil {
		return err
	}
	bases, err := d.files()
	if err != nil {
		return err
	}
	if err := d.readEpochs(len(bases)); err != nil {
		return err
	}
	if err := d.openSegments(bases); err != nil {
		return err
	}
	if d.rebuildEpochs {
		// recoverSegments adds the epochs of the segments that it scans, so these come first.
		if err := d.scanEpochs(d.recoverFrom); err != nil {
			return err
		}
	}
	if err := d.recoverSegments(); err != nil {
		return err
	}
	if err := d.decideBounds(); err != nil {
		return err
	}
	if err := d.recoverDeletedProducers(); err != nil {
		return err
	}
	if err := d.install(); err != nil {
		return err
	}
	d.reportLoss()
	d.reportMissing()
	return nil
}

// reportLoss emits EventRecovered if bytes were truncated or the log ends below a checkpoint.
func (d *loader) reportLoss() {
	l := d.l
	e := Event{Kind: EventRecovered, From: l.leo, To: l.leo, Bytes: d.dropped}
	if d.dropped > 0 {
		e.Cause = fmt.Sprintf("%d bytes after the last whole batch dropped", d.dropped)
	}
	for _, c := range []struct {
		name   string
		offset int64
	}{{"recovery point", l.o.RecoveryPoint}, {"high watermark", l.o.HighWatermark}} {
		if c.offset <= l.leo {
			// The log still has everything that this checkpoint covers.
			continue
		}
		e.From = max(e.From, c.offset)
		if e.Cause != "" {
			e.Cause += "; "
		}
		e.Cause += fmt.Sprintf("the log ends below its last %s, %d", c.name, c.offset)
	}
	if d.kept != "" {
		e.Cause += "; flushed data was damaged, and the segments are kept as " + d.kept
	}
	if e.Cause != "" {
		l.event(e)
	}
}

// prepareDir creates the directory and partition.metadata, and cleans up temporary files.
func (d *loader) prepareDir() error {
	l := d.l
	if _, err := l.o.FS.Stat(l.o.Dir); isNotExist(err) {
		if err := l.o.FS.MkdirAll(l.o.Dir, 0o755); err != nil {
			return err
		}
		if err := l.o.FS.SyncDir(filepath.Dir(l.o.Dir)); err != nil {
			return err
		}
	} else if err != nil {
		return err
	}
	if l.o.TopicID != ([16]byte{}) && !l.o.identified {
		// The directory may belong to a deleted topic with the same name.
		if err := ensurePartitionMetadata(l.o.FS, l.o.Dir, l.o.TopicID); err != nil {
			return err
		}
	}
	var err error
	l.opened.names, err = Sweep(l.o.FS, l.o.Dir)
	if err != nil {
		return err
	}
	if l.o.stopAtNote && slices.Contains(l.opened.names, discardedNote) {
		return errHasNote
	}
	l.opened.wasFuture = slices.Contains(l.opened.names, futureMarker)
	l.opened.salvagedTo = salvagedEnd(l.opened.names)
	l.remote = remoteUnused
	if slices.Contains(l.opened.names, remoteMarker) {
		l.remote = remoteMarked
	}
	if isNew := slices.Equal(l.opened.names, []string{PartitionMetadataName}); !isNew {
		return nil
	}
	// Place.Prepare wrote the topic ID, in this process or an earlier one. It must be durable before the first
	// append. Its name is synced with the first segment's, unless that is preallocated and could be mistaken for
	// records.
	if err := l.syncFile(l.path(PartitionMetadataName)); err != nil || !l.config.Load().Preallocate {
		return err
	}
	return l.o.FS.SyncDir(l.o.Dir)
}

// files returns the segment base offsets and removes orphaned indexes.
func (d *loader) files() ([]int64, error) {
	l := d.l
	var bases []int64
	for _, name := range l.opened.names {
		if base, ok := segment.FileOffset(name); ok && name[20:] == ".log" {
			bases = append(bases, base)
		}
	}
	for _, name := range l.opened.names {
		base, ok := segment.FileOffset(name)
		if !ok {
			continue
		}
		_, hasLogFile := slices.BinarySearch(bases, base)
		isIndex := name == segment.IndexName(base) || name == segment.TimeIndexName(base) ||
			name == segment.TxnIndexName(base)
		if isIndex && !hasLogFile {
			// replaceMissingFiles has already given a .log file to the indexes that are evidence of a loss.
			if err := segment.RemoveIfExists(l.o.FS, l.path(name)); err != nil {
				return nil, err
			}
		}
	}
	return bases, nil
}

// keepCorrupt renames a corrupt file so that it can be inspected later.
func keepCorrupt(fsys vfs.FS, path string, now time.Time) error {
	return fsys.Rename(path, segment.CorruptName(path, now))
}
