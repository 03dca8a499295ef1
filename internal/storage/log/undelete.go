package log

import (
	"encoding/json"
	"errors"
	"path/filepath"
	"slices"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
)

// The directory of a deleted topic's replica becomes a log again if the topic is undeleted. The checkpoint files forget a
// deleted log, so its note has their entries. The steps are:
//
//  1. The checkpoints lose the entries that a later topic with the same name may have left.
//  2. The directory gets its old name, with the note still in it.
//  3. The log is recovered as after a crash, from the positions in the note.
//  4. The checkpoints are written, and the note is removed. Only then may the log change.
//
// After a crash between steps 2 and 4, Load finds the note and continues with step 3.

// Restorable has what the log of a deleted topic's replica needs to be opened again. An unknown offset is -1.
type Restorable struct {
	TopicID       kafka.UUID `json:"topicId"`
	RecoveryPoint int64      `json:"recoveryPoint"`
	LogStart      int64      `json:"logStart"`
	HighWatermark int64      `json:"highWatermark"`
	CleanedTo     int64      `json:"cleanedTo"`
	// OpenTransactions counts the transactions without a marker. It is 0 if the log was not open at the deletion.
	OpenTransactions int `json:"openTransactions,omitempty"`
}

// checkpointed returns the positions that the checkpoints of ld have for a log.
func (d *Dirs) checkpointed(ld *logDir, tp kafka.TopicPartition, topicID [16]byte) *Restorable {
	o := d.options(ld, tp, "", topicID, Config{})
	return &Restorable{
		TopicID: topicID, RecoveryPoint: o.RecoveryPoint, LogStart: o.LogStart, HighWatermark: o.HighWatermark,
		CleanedTo: o.CleanedTo,
	}
}

// restorable returns the current positions of an open log.
func (d *Dirs) restorable(ld *logDir, l *Log) *Restorable {
	if l.broken.Load() != nil {
		// The positions in the memory of a failed log may not match its files.
		return d.checkpointed(ld, l.tp(), l.o.TopicID)
	}
	// The recovery point is read before the log start offset; see writePositions.
	r := &Restorable{TopicID: l.o.TopicID, RecoveryPoint: l.RecoveryPoint(), CleanedTo: l.compaction.cleanedTo.Load()}
	r.LogStart, _ = l.LogStartToSave()
	r.HighWatermark = l.cur.Load().HighWatermark
	for _, p := range l.ProducerStates() {
		if p.TxnStartOffset >= 0 {
			r.OpenTransactions++
		}
	}
	return r
}

// DeleteRestorable is Delete with the disposal Discard, for a topic that can be undeleted. Even an empty log is kept,
// because only its directory shows that no records are missing.
func (d *Dirs) DeleteRestorable(tp kafka.TopicPartition) error {
	return d.remove(tp, func(ld *logDir, l *Log, to string) (*Discarded, error) {
		return l.noteDeletion(to, causeTopicDeleted, d.restorable(ld, l))
	})
}

// keepUnopened is DeleteRestorable for the directory at path, whose topic was deleted while the broker was down.
func (d *Dirs) keepUnopened(ld *logDir, tp kafka.TopicPartition, path string, topicID [16]byte) error {
	note, hasNote := readDiscarded(d.o.FS, path)
	var err error
	// If a crash has interrupted a deletion or an undelete, the note is there, and the checkpoints may lack the log.
	if !hasNote || note.Restorable == nil {
		r := d.checkpointed(ld, tp, topicID)
		note = Discarded{
			Topic: tp.Topic, Partition: tp.Partition, From: max(r.LogStart, 0), To: max(r.RecoveryPoint, r.HighWatermark, 0),
			Bytes: segmentBytes(d.o.FS, path), Time: d.o.Clocks.Stamp(d.o.Now()).UnixMilli(), Cause: causeTopicDeleted, Requested: true,
			Restorable: r,
		}
		err = vfs.WriteFileAtomic(d.o.FS, filepath.Join(path, discardedNote), note.encode())
	}
	note.Dir = filepath.Join(ld.path, suffixedName(tp, deleteSuffix))
	if isShortage(err) {
		// As a stray, the directory would neither come back with its topic nor ever free the disk.
		d.warnOfUnsavedNote(tp, err)
		ld.postponeRename(&note, path)
		ld.addDiscarded(note)
		return nil
	}
	if err != nil {
		return d.stray(ld, tp, path, "its topic was deleted, and the directory cannot be marked: "+err.Error())
	}
	if err := renameUsingReserve(d.o.FS, ld.space, path, note.Dir); err != nil {
		return ld.failedTo("rename "+tp.String(), err)
	}
	ld.addDiscarded(note)
	return d.o.FS.SyncDir(ld.path)
}

// segmentBytes returns the size of the segment files in dir that can be listed.
func segmentBytes(fsys vfs.FS, dir string) (bytes int64) {
	entries, _ := fsys.ReadDir(dir)
	for _, e := range entries {
		if filepath.Ext(e.Name()) != ".log" {
			continue
		}
		if info, err := fsys.Stat(filepath.Join(dir, e.Name())); err == nil {
			bytes += info.Size()
		}
	}
	return bytes
}

// Restorables returns the logs of deleted topics that the online directories keep. Of several for one partition, it has
// the latest.
func (d *Dirs) Restorables() map[kafka.TopicIDPartition]Discarded {
	all := map[kafka.TopicIDPartition]Discarded{}
	for _, note := range slices.Backward(d.notes()) {
		if note.Restorable != nil && !note.purged {
			all[kafka.TopicIDPartition{TopicID: note.Restorable.TopicID, Partition: note.Partition}] = note
		}
	}
	return all
}

// PurgeRestorables ends the grace period of the selected logs of deleted topics. Housekeep deletes them.
func (d *Dirs) PurgeRestorables(selected func(Discarded) bool) {
	for _, ld := range d.dirs {
		ld.mu.Lock()
		for i, note := range ld.discarded {
			if note.Restorable != nil && selected(note) {
				ld.discarded[i].purged = true
			}
		}
		ld.mu.Unlock()
	}
}

// ProtectRestorables keeps the selected logs of deleted topics for their whole grace period, even if the disk is short of
// space, and ends that protection for all others. It is for undeleted topics, whose logs cannot be opened on a full disk.
func (d *Dirs) ProtectRestorables(selected func(Discarded) bool) {
	for _, ld := range d.dirs {
		ld.mu.Lock()
		for i, note := range ld.discarded {
			ld.discarded[i].protected = note.Restorable != nil && selected(note)
		}
		ld.mu.Unlock()
	}
}

// AssignRestorables says in whose share of Grace.MaxBytes the log of each deleted topic counts.
func (d *Dirs) AssignRestorables(ownerOf func(topicID kafka.UUID) fair.Owner) {
	for _, ld := range d.dirs {
		ld.mu.Lock()
		for i, note := range ld.discarded {
			if note.Restorable != nil {
				ld.discarded[i].owner = ownerOf(note.Restorable.TopicID)
			}
		}
		ld.mu.Unlock()
	}
}

// PlaceRestored is Place for a log that Restorables has returned. Create opens that log, unless it has been purged since.
func (d *Dirs) PlaceRestored(note Discarded) *Place {
	p := d.Place(filepath.Dir(note.Dir))
	p.restoreFrom = note.Dir
	return p
}

// takeDiscarded removes the note of dir, after which purgeDiscarded leaves the directory alone. ok is false if that was first.
func (ld *logDir) takeDiscarded(dir string) (note Discarded, ok bool) {
	ld.mu.Lock()
	defer ld.mu.Unlock()
	at := slices.IndexFunc(ld.discarded, func(note Discarded) bool { return note.Dir == dir })
	if at < 0 {
		return note, false
	}
	note = ld.discarded[at]
	ld.discarded = slices.Delete(ld.discarded, at, at+1)
	return note, true
}

// restoreDir gives the directory of PlaceRestored its old name. It returns false if there is no such directory.
func (p *Place) restoreDir(tp kafka.TopicPartition) (restored bool, err error) {
	if p.restoreFrom == "" {
		return false, nil
	}
	note, ok := p.ld.takeDiscarded(p.restoreFrom)
	if !ok {
		return false, nil
	}
	err = p.d.o.FS.Rename(note.Dir, filepath.Join(p.ld.path, tp.String()))
	if isNotExist(err) {
		return false, nil // an operator has removed it
	}
	if err != nil {
		p.ld.addDiscarded(note) // on a full disk, the caller tries again
		return false, p.d.reportOpen(p.ld, p.ld.failedTo("restore "+tp.String(), err))
	}
	p.ld.markUnopened(tp) // until it is, the log directory must not get a clean shutdown marker
	return true, nil
}

// errHasNote is the error of Open for a directory with a note, if Options.stopAtNote is set.
var errHasNote = errors.New("the directory has the file " + discardedNote)

// open is Open for a current log of ld. If hasNote is set, the caller must register the log and then call removeNote.
func (d *Dirs) open(ld *logDir, o Options) (l *Log, hasNote bool, err error) {
	// Open lists the directory anyway, so the many logs without a note cost no more.
	o.stopAtNote = true
	if l, err = Open(o); !errors.Is(err, errHasNote) {
		return l, false, err
	}
	data, err := vfs.ReadFile(d.o.FS, filepath.Join(o.Dir, discardedNote))
	if err != nil {
		return nil, false, ld.failedTo("open "+filepath.Base(o.Dir), err)
	}
	// A crash can also leave the damaged or ordinary note of a log that was never renamed. The checkpoints still have that log.
	var note Discarded
	if json.Unmarshal(data, &note) == nil && note.Restorable != nil {
		ld.useNote(note.Restorable, &o)
	}
	o.stopAtNote = false
	l, err = Open(o)
	return l, true, err
}

// useNote sets the positions of o that the checkpoints lack.
func (ld *logDir) useNote(r *Restorable, o *Options) {
	tp := kafka.TopicPartition{Topic: o.Topic, Partition: o.Partition}
	ld.mu.Lock()
	defer ld.mu.Unlock()
	// An entry in a checkpoint wins. Apache Kafka may have used the log without removing the note.
	useUnlessIn := func(checkpoint map[kafka.TopicPartition]int64, position *int64, noted int64) {
		if _, listed := checkpoint[tp]; !listed {
			*position = noted
		}
	}
	useUnlessIn(ld.recoveryPoints, &o.RecoveryPoint, r.RecoveryPoint)
	useUnlessIn(ld.logStarts, &o.LogStart, r.LogStart)
	useUnlessIn(ld.highWatermarks, &o.HighWatermark, r.HighWatermark)
	useUnlessIn(ld.cleanedTo, &o.CleanedTo, r.CleanedTo)
	o.Clean = false // the log was closed without a flush
}

// removeNote replaces the note of a registered log by entries in the checkpoints. After a failure the log is closed again,
// because a change could make the note wrong.
func (d *Dirs) removeNote(ld *logDir, l *Log) error {
	err := d.savePositions(ld)
	if err == nil {
		err = d.o.FS.Remove(filepath.Join(l.Dir(), discardedNote))
	}
	if err == nil {
		err = d.o.FS.SyncDir(l.Dir())
	}
	if err == nil {
		return nil
	}
	ld.markUnopened(l.tp())
	d.unregister(l)
	l.abandon()
	return d.reportOpen(ld, ld.failedTo("restore "+l.tp().String(), err))
}

// restorableIn returns the topics and partitions of the restorable logs among the subdirectories of each log directory.
func (d *Dirs) restorableIn(names map[*logDir][]string) map[kafka.TopicIDPartition]bool {
	found := map[kafka.TopicIDPartition]bool{}
	for ld, all := range names {
		for _, name := range all {
			if _, suffix, _ := parseDirName(name); suffix != deleteSuffix {
				continue
			}
			if note, _ := readDiscarded(d.o.FS, filepath.Join(ld.path, name)); note.Restorable != nil {
				found[kafka.TopicIDPartition{TopicID: note.Restorable.TopicID, Partition: note.Partition}] = true
			}
		}
	}
	return found
}
