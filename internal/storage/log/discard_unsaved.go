package log

import (
	"path/filepath"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
)

// A full disk has no space for the note of a deleted topic's replica. The shortage may be brief, so the note waits in
// memory, and the records are deleted only if it cannot be written within unsavedNoteLimit.
//
// A start deletes every -delete directory without a note. If the topic can be undeleted, the directory therefore keeps its
// name and its checkpoint entries while it waits. After a crash it looks as if the broker had not yet learned of the deletion.

// unsavedNoteLimit is how long deleted records are kept while there is no space for their note.
const unsavedNoteLimit = 3 * time.Second

func (d *Dirs) warnOfUnsavedNote(tp kafka.TopicPartition, cause error) {
	d.o.Logger.Warn("cannot keep deleted records for the grace period; they are deleted unless this passes soon",
		"topic", tp.Topic, "partition", tp.Partition, "within", unsavedNoteLimit, "cause", cause)
}

// postponeRename leaves the directory of an unsaved note at path. The caller passes the note to addDiscarded.
func (ld *logDir) postponeRename(note *Discarded, path string) {
	note.unsavedIn = path
	ld.markUnopened(note.tp())
}

// awaitsRename reports whether the directory still has the name of its partition.
func (d Discarded) awaitsRename() bool { return d.unsavedIn != "" && d.unsavedIn != d.Dir }

// finishRename does the rename that postponeRename has left out, if any. A failure takes ld offline, like that of any
// deletion. The caller holds savingNotes.
func (d *Dirs) finishRename(ld *logDir, note Discarded) error {
	if !note.awaitsRename() {
		return nil
	}
	err := renameUsingReserve(d.o.FS, ld.space, note.unsavedIn, note.Dir)
	if err == nil {
		err = d.o.FS.SyncDir(ld.path)
	}
	// The directory does not exist if an operator has removed it to free the disk.
	if err != nil && !isNotExist(err) {
		failure := ld.failedTo("rename "+note.tp().String(), err)
		d.MarkOffline(ld.path, failure)
		return failure
	}
	ld.mu.Lock()
	defer ld.mu.Unlock()
	delete(ld.unopened, note.tp())
	return nil
}

// saveNotes writes the notes that a full disk has kept out of their directories. It stops at the first failure.
func (d *Dirs) saveNotes(ld *logDir) error {
	// The creation of a log calls this too, and must not use a directory while another call writes to it or renames it.
	ld.savingNotes.Lock()
	defer ld.savingNotes.Unlock()
	for {
		ld.mu.Lock()
		at := slices.IndexFunc(ld.discarded, func(note Discarded) bool { return note.unsavedIn != "" })
		if at < 0 || ld.offline != nil {
			ld.mu.Unlock()
			return nil
		}
		note := ld.discarded[at]
		ld.mu.Unlock()
		err := vfs.WriteFileAtomic(d.o.FS, filepath.Join(note.unsavedIn, discardedNote), note.encode())
		// The directory does not exist if an operator has removed it to free the disk.
		if err != nil && !isNotExist(err) {
			return err
		}
		if err := d.finishRename(ld, note); err != nil {
			return err
		}
		ld.markSaved(note.Dir)
	}
}

func (ld *logDir) markSaved(dir string) {
	ld.mu.Lock()
	defer ld.mu.Unlock()
	for i := range ld.discarded {
		if ld.discarded[i].Dir == dir {
			ld.discarded[i].unsavedIn = ""
		}
	}
}

// freeName makes sure that no directory of a deleted topic still waits under the name of tp. While the disk is full, it
// returns an error for which IsFull is true, for at most unsavedNoteLimit.
func (d *Dirs) freeName(tp kafka.TopicPartition) error {
	for _, ld := range d.dirs {
		ld.mu.Lock()
		mayBeWaiting := ld.unopened[tp]
		ld.mu.Unlock()
		if !mayBeWaiting {
			continue
		}
		if err := d.saveNotes(ld); err != nil {
			return d.reportOpen(ld, ld.failedTo("keep the records of the deleted "+tp.String(), err))
		}
	}
	return nil
}
