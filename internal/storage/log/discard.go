package log

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/segment"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Committed records that leave a log for any reason other than retention, compaction, DeleteRecords or a completed
// move are discarded rather than deleted: their segment files stay on the disk for a grace period, in case the decision
// was wrong. They are kept in a directory with the suffix -delete, which has a note that describes them. Apache Kafka
// does not know the note, and removes the directory like any other with that suffix.

// discardedNote names the file that holds a Discarded as JSON.
const discardedNote = extension.FileDiscardedNote

// Grace decides how long discarded records are kept, on disks and in the remote tier. The zero value keeps none.
type Grace struct {
	// Ms is log.discarded.retention.ms.
	Ms int64
	// PurgeBefore is set by `stele discarded purge`. What was discarded before this time (Unix ms) is not kept.
	PurgeBefore int64
	// MaxBytes is log.discarded.max.bytes, the limit for one log directory. Below 1, it stands for half of the volume.
	MaxBytes int64
}

// End returns when records that were discarded at the given time may be deleted. Both times are in Unix ms.
func (g Grace) End(discardedAt int64) int64 {
	if discardedAt < g.PurgeBefore {
		return 0
	}
	return saturate.Add(discardedAt, g.Ms)
}

// Disposal says what happens to the files of records that leave a log.
type Disposal uint8

// The disposals.
const (
	Delete  Disposal = iota // nobody needs the records, or another copy of them was verified
	Discard                 // they may be the only copy, and are kept for the grace period
)

// Discarded describes the records [From, To) of one replica that are kept for the grace period.
type Discarded struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	From      int64  `json:"from"`
	To        int64  `json:"to"`
	Bytes     int64  `json:"bytes"`
	// Time is when they were discarded, in Unix ms.
	Time  int64  `json:"time"`
	Cause string `json:"cause"`
	// Requested is set if their removal is intended: the topic was deleted, or the replica was moved.
	Requested bool `json:"requested,omitempty"`
	// Lost is set if the records were gone before they could be kept. Dir then has only this note.
	Lost bool `json:"lost,omitempty"`
	// Restorable is nil unless the directory is the whole log of a topic that could be undeleted when it was deleted.
	Restorable *Restorable `json:"restorable,omitempty"`
	// Dir has the segment files.
	Dir string `json:"-"`

	purged    bool       // see Dirs.PurgeRestorables
	protected bool       // see Dirs.ProtectRestorables
	owner     fair.Owner // see Dirs.AssignRestorables
	// unsavedIn is empty, unless a full disk has kept this note out of its directory. Then it is the present path of that
	// directory, which differs from Dir after postponeRename.
	unsavedIn string
}

func (d Discarded) tp() kafka.TopicPartition {
	return kafka.TopicPartition{Topic: d.Topic, Partition: d.Partition}
}

const causeTopicDeleted = "the topic was deleted"

// discardSink is where the logs of one log directory register the records that they discard.
type discardSink struct {
	// keeps reports whether discarded records are kept at present.
	keeps func() bool
	add   func(Discarded)
}

// keepsDiscarded reports whether the log has a grace period and the disk space for it.
func (l *Log) keepsDiscarded() bool { return l.o.discards != nil && l.o.discards.keeps() }

// discarding is a directory that receives the records that a truncation removes. A nil *discarding keeps nothing.
type discarding struct {
	l    *Log
	note Discarded
}

// startDiscarding durably creates a directory for the records [from, to). It returns nil if they are not to be kept or
// the disk is full, because a replica must be able to truncate without free space. The caller holds mu.
func (l *Log) startDiscarding(from, to, bytes int64, cause string) (*discarding, error) {
	if bytes <= 0 {
		return nil, nil
	}
	return l.saveNote(Discarded{From: from, To: to, Bytes: bytes, Cause: cause})
}

// ReportLostRecords records that the committed offsets from the log end offset up to highWatermark are lost, if there
// are any. Call it when the log is about to continue without them. It emits EventRecovered, and Dirs.Discarded
// lists the loss for the grace period. An I/O error other than a full disk takes the directory offline.
func (l *Log) ReportLostRecords(highWatermark int64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.usable(); err != nil {
		return err
	}
	if highWatermark <= l.leo {
		return nil
	}
	const cause = "the only replica had lost them when it started"
	l.event(Event{
		Kind: EventRecovered, From: highWatermark, To: l.leo, Committed: true,
		Cause: fmt.Sprintf("the committed records at offsets %d to %d are gone: %s", l.leo, highWatermark-1, cause),
	})
	if _, err := l.saveNote(Discarded{From: l.leo, To: highWatermark, Cause: cause, Lost: true}); err != nil {
		return l.offline("record lost offsets", err)
	}
	return nil
}

// saveNote adds the partition, the time and a new directory to note, and durably writes it there. It returns nil if
// there is no grace period or no disk space. The caller holds mu.
func (l *Log) saveNote(note Discarded) (*discarding, error) {
	if !l.keepsDiscarded() {
		return nil, nil
	}
	note.Topic = l.o.Topic
	note.Partition = l.o.Partition
	note.Time = l.o.Clocks.Stamp(l.now()).UnixMilli()
	note.Dir = filepath.Join(l.logDir, suffixedName(l.tp(), deleteSuffix))
	err := l.o.FS.MkdirAll(note.Dir, 0o755)
	if err == nil {
		err = vfs.WriteFileAtomic(l.o.FS, filepath.Join(note.Dir, discardedNote), note.encode())
	}
	if err == nil {
		err = l.o.FS.SyncDir(l.logDir)
	}
	if err != nil {
		_ = l.o.FS.RemoveAll(note.Dir) // otherwise the next start removes it
		return nil, l.notKeptIfFull(err, note)
	}
	l.o.discards.add(note)
	return &discarding{l, note}, nil
}

// notKeptIfFull returns err, unless it only means that the disk has no space for the discarded records.
func (l *Log) notKeptIfFull(err error, note Discarded) error {
	if !IsFull(err) {
		return err
	}
	l.o.Logger.Warn("the disk is full, so discarded records are not kept", "topic", note.Topic,
		"partition", note.Partition, "from", note.From, "to", note.To)
	return nil
}

// copyTail keeps the bytes [pos, size) of a segment that is about to be truncated at pos.
func (d *discarding) copyTail(seg *logSegment, pos, size int64) error {
	if d == nil || pos == size {
		return nil
	}
	path := filepath.Join(d.note.Dir, segment.LogName(d.note.From))
	if err := segment.CopyFile(d.l.o.FS, io.NewSectionReader(seg.file, pos, size-pos), size-pos, path); err != nil {
		_ = d.l.o.FS.Remove(path) // free the space, which the truncation may need
		return d.l.notKeptIfFull(err, d.note)
	}
	return d.l.o.FS.SyncDir(d.note.Dir)
}

// take moves the .log file of a segment out of the log's directory. On a full disk it leaves the file in place.
func (d *discarding) take(seg *logSegment) error {
	if d == nil {
		return nil
	}
	l, name := d.l, segment.LogName(seg.base)
	// The removal of its indexes must be durable first, because no renamed .log file will be left to explain them.
	if err := l.o.FS.SyncDir(l.o.Dir); err != nil {
		return err
	}
	if err := l.o.FS.Rename(l.path(name), filepath.Join(d.note.Dir, name)); err != nil {
		return l.notKeptIfFull(err, d.note)
	}
	return l.o.FS.SyncDir(d.note.Dir)
}

// explain adds the place of the discarded records to the cause of an event.
func (d *discarding) explain(cause string) string {
	if d == nil {
		return cause
	}
	return cause + "; the records are kept in " + d.note.Dir
}

func (d Discarded) encode() []byte {
	data, _ := json.Marshal(d) // cannot fail
	return append(data, '\n')
}

// noteDeletion marks the directory of a deleted topic's replica as discarded, before it is renamed to dir. It
// returns nil if there is nothing to keep. restorable may be nil.
func (l *Log) noteDeletion(dir, cause string, restorable *Restorable) (*Discarded, error) {
	v := l.View()
	defer v.Release()
	if (v.Size == 0 && restorable == nil) || !l.keepsDiscarded() {
		return nil, nil
	}
	note := &Discarded{
		Topic: l.o.Topic, Partition: l.o.Partition, From: v.LocalLogStartOffset, To: v.EndOffset, Bytes: v.Size,
		Time: l.o.Clocks.Stamp(l.now()).UnixMilli(), Cause: cause, Requested: true, Restorable: restorable, Dir: dir,
	}
	if restorable != nil {
		// The log cannot be opened again without its note, which must therefore survive a power loss.
		return note, vfs.WriteFileAtomic(l.o.FS, filepath.Join(v.dir, discardedNote), note.encode())
	}
	// The note is not synced, which would double the time to delete a large topic. If a power loss damages it,
	// readDiscarded still keeps the records.
	return note, vfs.ReplaceFile(l.o.FS, filepath.Join(v.dir, discardedNote), note.encode())
}

// readDiscarded returns the note of a directory with the suffix -delete. ok is false if it has none.
func readDiscarded(fsys vfs.FS, dir string) (note Discarded, ok bool) {
	path := filepath.Join(dir, discardedNote)
	info, err := fsys.Stat(path)
	if err != nil {
		return note, false
	}
	data, err := vfs.ReadFile(fsys, path)
	if err != nil || json.Unmarshal(data, &note) != nil {
		// The note's existence shows that the records were meant to be kept. Its modification time tells since when.
		tp, _, _ := parseDirName(filepath.Base(dir))
		note = Discarded{
			Topic: tp.Topic, Partition: tp.Partition, Time: info.ModTime().UnixMilli(),
			Cause: "unknown, because the file " + discardedNote + " is damaged",
		}
		// Only noteDeletion keeps a whole partition directory. Doctor would otherwise report a deleted topic as a loss.
		_, err := fsys.Stat(filepath.Join(dir, PartitionMetadataName))
		note.Requested = err == nil
	}
	note.Dir = dir
	return note, true
}

// SetGrace sets the grace period, also for the records that were discarded earlier. Call it before Load.
func (d *Dirs) SetGrace(g Grace) { d.grace.Store(&g) }

// Grace returns the argument of the last SetGrace.
func (d *Dirs) Grace() Grace {
	if g := d.grace.Load(); g != nil {
		return *g
	}
	return Grace{}
}

func (d *Dirs) discardSink(ld *logDir) *discardSink {
	return &discardSink{
		keeps: func() bool { return d.Grace().Ms > 0 && !ld.lowSpace.Load() },
		add:   ld.addDiscarded,
	}
}

func (ld *logDir) addDiscarded(note Discarded) {
	ld.mu.Lock()
	defer ld.mu.Unlock()
	ld.discarded = append(ld.discarded, note)
}

// Discarded returns the records that the online directories keep for the grace period, newest first.
func (d *Dirs) Discarded() []Discarded {
	isEmptyLog := func(note Discarded) bool { return note.Restorable != nil && note.Bytes == 0 }
	return slices.DeleteFunc(d.notes(), isEmptyLog)
}

// maxDiscardedRead bounds the memory of ReadDiscarded. No command decodes a larger batch.
const maxDiscardedRead = 32 << 20

// ReadDiscarded returns a part of the segment files of one result of Discarded.
func (d *Dirs) ReadDiscarded(read extension.DiscardedRead) ([]byte, error) {
	isAskedFor := func(note Discarded) bool { return note.Dir == read.Location && note.Topic == read.Topic }
	if !slices.ContainsFunc(d.notes(), isAskedFor) || read.Position < 0 || read.Bytes < 0 {
		return nil, fmt.Errorf("the broker no longer keeps records of %.249s in %.1000s", read.Topic, read.Location)
	}
	names, err := segment.ListFiles(d.o.FS, read.Location)
	if err != nil {
		return nil, err
	}
	for _, name := range slices.DeleteFunc(names, func(name string) bool { return filepath.Ext(name) != ".log" }) {
		path := filepath.Join(read.Location, name)
		info, err := d.o.FS.Stat(path)
		if err != nil {
			return nil, err
		}
		if read.Position >= info.Size() {
			read.Position -= info.Size()
			continue
		}
		file, err := d.o.FS.OpenFile(path, os.O_RDONLY, 0)
		if err != nil {
			return nil, err
		}
		data := make([]byte, min(info.Size()-read.Position, int64(read.Bytes), maxDiscardedRead))
		_, err = file.ReadAt(data, read.Position)
		return data, errors.Join(err, file.Close())
	}
	return nil, nil
}

// Reclaimable returns the bytes of discarded records that the directory at path deletes if it runs short of space.
func (d *Dirs) Reclaimable(path string) (bytes int64) {
	ld, ok := d.dir(path)
	if !ok {
		return 0
	}
	ld.mu.Lock()
	defer ld.mu.Unlock()
	for _, note := range ld.discarded {
		if !note.protected {
			bytes += note.Bytes
		}
	}
	return bytes
}

// notes returns the notes of the online directories, newest first.
func (d *Dirs) notes() (all []Discarded) {
	for _, ld := range d.dirs {
		ld.mu.Lock()
		if ld.offline == nil {
			all = append(all, ld.discarded...)
		}
		ld.mu.Unlock()
	}
	slices.SortStableFunc(all, func(a, b Discarded) int { return cmp.Compare(b.Time, a.Time) })
	return all
}

// purgeDiscarded deletes the discarded records whose grace period has ended, and those beyond Grace.MaxBytes. It deletes
// all of them if the disk is short of space: producers would otherwise be throttled for the sake of records that probably
// nobody needs. noSpaceForNotes is set if a full disk has just made saveNotes fail.
func (d *Dirs) purgeDiscarded(ld *logDir, now time.Time, noSpaceForNotes bool) {
	// A new log must not take the name of a directory whose note has been taken here, but which is not renamed yet.
	ld.savingNotes.Lock()
	defer ld.savingNotes.Unlock()
	grace := d.Grace()
	inGrace := func(note Discarded) bool {
		return !note.purged && now.UnixMilli() < grace.End(note.Time)
	}
	// The limits on free space may be off, and the topic may have been deleted to free a full disk.
	diskStaysFull := func(note Discarded) bool {
		return noSpaceForNotes && note.unsavedIn != "" && now.Sub(time.UnixMilli(note.Time)) >= unsavedNoteLimit
	}
	wanted := func(note Discarded) bool { return inGrace(note) && (note.protected || !diskStaysFull(note)) }
	maxBytes, cause := ld.maxDiscardedBytes(grace), "they exceed log.discarded.max.bytes"
	if ld.lowSpace.Load() {
		maxBytes, cause = -1, "the disk is nearly full"
	}
	for _, note := range ld.takeUnwanted(wanted, maxBytes) {
		// Partly removed under the name of its partition, the directory could pass for the whole log after a crash.
		if d.finishRename(ld, note) != nil {
			return // ld is offline now, and the next start finds the remaining directories again
		}
		isEmptyLog := note.Bytes == 0 && note.Restorable != nil
		switch {
		case !inGrace(note):
			// Nobody expects these records to be kept.
		case diskStaysFull(note):
			d.warnOfEarlyDeletion(note, "the disk stayed full")
		case !isEmptyLog:
			d.warnOfEarlyDeletion(note, cause)
		}
		if err := d.removeDiscarded(note); err != nil {
			d.o.Logger.Warn("failed to delete directory; will retry after restart", "dir", note.Dir, "cause", err)
		}
	}
}

func (d *Dirs) warnOfEarlyDeletion(note Discarded, cause string) {
	if note.Restorable != nil {
		cause += "; the deleted topic had the id " + note.Restorable.TopicID.String()
	}
	records := events.LogChange{From: note.From, To: note.To, LeaderEpoch: -1, Bytes: note.Bytes}
	d.o.Ledger.Record(d.o.Logger, events.Entry{
		Topic: note.Topic, Partition: &note.Partition, Reason: events.PurgedEarly, Cause: cause,
		Info: events.DiskInfo{Dir: filepath.Dir(note.Dir), Log: &records},
	})
}

// ForecastDeletion returns, by topic, why its records might not be kept for the grace period if all the given topics were
// deleted now. Each reason is a clause.
func (d *Dirs) ForecastDeletion(topics map[string]bool) map[string]string {
	reasons := map[string]string{}
	for _, ld := range d.dirs {
		limit := ld.maxDiscardedBytes(d.Grace())
		sizes, total := d.bytesAfterDeletion(ld, topics)
		for topic, size := range sizes {
			switch {
			case ld.lowSpace.Load():
				reasons[topic] = "a disk is nearly full"
			case size > 0 && total > limit:
				reasons[topic] = fmt.Sprintf("%s of deleted records would exceed log.discarded.max.bytes (%s)",
					humanize.Bytes(total), humanize.Bytes(limit))
			}
		}
	}
	return reasons
}

// bytesAfterDeletion returns the sizes of the given topics in ld. total also counts the discarded records that
// sortForDeletion would keep in preference to them.
func (d *Dirs) bytesAfterDeletion(ld *logDir, topics map[string]bool) (sizes map[string]int64, total int64) {
	sizes = map[string]int64{}
	for _, l := range d.Logs() {
		if topics[l.o.Topic] && l.logDir == ld.path {
			sizes[l.o.Topic] += l.Size()
			total += l.Size()
		}
	}
	ld.mu.Lock()
	defer ld.mu.Unlock()
	for _, note := range ld.discarded {
		if !note.Requested {
			total += note.Bytes
		}
	}
	return sizes, total
}

// maxDiscardedBytes resolves Grace.MaxBytes for the volume of ld.
func (ld *logDir) maxDiscardedBytes(grace Grace) int64 {
	if grace.MaxBytes > 0 {
		return grace.MaxBytes
	}
	if space, known := ld.space.Describe(); known {
		return space.Total / 2
	}
	return math.MaxInt64
}

// takeUnwanted removes and returns the notes that are not wanted, and as many others as exceed maxBytes. A negative
// maxBytes takes all. Protected notes do not count.
func (ld *logDir) takeUnwanted(wanted func(Discarded) bool, maxBytes int64) (unwanted []Discarded) {
	ld.mu.Lock()
	defer ld.mu.Unlock()
	if ld.offline != nil {
		return nil
	}
	var bytes int64
	ld.discarded = slices.DeleteFunc(ld.discarded, func(note Discarded) bool {
		if wanted(note) && note.protected {
			return false
		}
		if wanted(note) && maxBytes >= 0 {
			bytes += note.Bytes
			return false
		}
		unwanted = append(unwanted, note)
		return true
	})
	if bytes <= maxBytes {
		return unwanted
	}
	sortForDeletion(ld.discarded, maxBytes)
	ld.discarded = slices.DeleteFunc(ld.discarded, func(note Discarded) bool {
		if bytes <= maxBytes || note.Bytes == 0 || note.protected {
			return false
		}
		bytes -= note.Bytes
		unwanted = append(unwanted, note)
		return true
	})
	return unwanted
}

// sortForDeletion puts notes that exceed maxBytes together in the order in which they are given up. The records that
// somebody meant to remove go first. Among them, each step takes the oldest note of the owner who has the most bytes left, so
// that a tenant who deletes many topics displaces only its own.
func sortForDeletion(notes []Discarded, maxBytes int64) {
	topicBytes := map[kafka.UUID]int64{}
	for _, note := range notes {
		if note.Restorable != nil {
			topicBytes[note.Restorable.TopicID] += note.Bytes
		}
	}
	// A deleted topic that exceeds the limit by itself cannot be kept whole anyway. In the order of age, it would first
	// displace every earlier one, which may be another tenant's.
	tooLarge := func(note Discarded) bool {
		return note.Restorable != nil && topicBytes[note.Restorable.TopicID] > maxBytes
	}
	slices.SortStableFunc(notes, func(a, b Discarded) int { return cmp.Compare(a.Time, b.Time) })
	// ownerBytes has, for the directory of each note, what its owner has left when the owner's older notes are gone.
	ownerBytes, byOwner := map[string]int64{}, map[fair.Owner]int64{}
	for _, note := range slices.Backward(notes) {
		if note.Requested && !note.protected && !tooLarge(note) {
			byOwner[note.owner] += note.Bytes
			ownerBytes[note.Dir] = byOwner[note.owner]
		}
	}
	slices.SortStableFunc(notes, func(a, b Discarded) int {
		return cmp.Or(compareBool(tooLarge(b), tooLarge(a)), compareBool(b.Requested, a.Requested),
			cmp.Compare(ownerBytes[b.Dir], ownerBytes[a.Dir]))
	})
}

// removeDiscarded deletes the directory of a note.
func (d *Dirs) removeDiscarded(note Discarded) error {
	if note.Restorable != nil {
		// The note must be gone first. After a crash, an undelete could otherwise take the remaining segments for the log.
		err := d.o.FS.Remove(filepath.Join(note.Dir, discardedNote))
		if err == nil {
			err = d.o.FS.SyncDir(note.Dir)
		}
		// A full disk needs the space more.
		if err != nil && !isNotExist(err) && !IsFull(err) {
			return err
		}
	}
	return d.o.FS.RemoveAll(note.Dir)
}
