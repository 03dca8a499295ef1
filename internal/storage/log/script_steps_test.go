package log

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/diskspace"
)

// step is one line of a script: a name, and words such as "30" or "epoch=2".
type step struct {
	*scriptedBroker
	words []string
}

// perform runs one line of a script, and the background tasks that it queues.
func (b *scriptedBroker) perform(line string) (result string, err error) {
	words := strings.Fields(line)
	s := step{b, words[1:]}
	b.operations, b.events = nil, nil
	if prepare, known := preparations[words[0]]; known {
		prepare(s)
		return "", nil
	}
	act, known := actions[words[0]]
	if !known {
		b.t.Fatalf("%s: %q is not a step; want one of preparations or actions", b.position, line)
	}
	b.recording = true
	b.failure, b.next = b.next, injectedFailure{}
	result, err = act(s)
	b.runTasks()
	b.recording = false
	return result, err
}

// word returns the word at an index, or "".
func (s step) word(i int) string {
	if i < len(s.words) {
		return s.words[i]
	}
	return ""
}

func (s step) has(word string) bool { return slices.Contains(s.words, word) }

// number parses an integer, or a duration as milliseconds.
func (s step) number(text string) int64 {
	if d, err := time.ParseDuration(text); err == nil {
		return d.Milliseconds()
	}
	n, err := strconv.ParseInt(text, 10, 64)
	s.must(err)
	return n
}

func (s step) numberAt(i int) int64 { return s.number(s.word(i)) }

// text returns the value in a word "name=value", or "".
func (s step) text(name string) string {
	for _, word := range s.words {
		if value, found := strings.CutPrefix(word, name+"="); found {
			return value
		}
	}
	return ""
}

// option returns the number in a word "name=number", or otherwise.
func (s step) option(name string, otherwise int64) int64 {
	if value := s.text(name); value != "" {
		return s.number(value)
	}
	return otherwise
}

// partition returns the first partition that a word names, or t-0.
func (s step) partition() kafka.TopicPartition {
	for _, word := range s.words {
		if tp, ok := ParsePartitionDir(word); ok && !strings.ContainsAny(word, "=/") {
			return tp
		}
	}
	return scriptedPartition
}

// log returns the log of the step's partition, or with "future" its future log.
func (s step) log() *Log {
	tp := s.partition()
	l, ok := s.dirs.Log(tp.Topic, tp.Partition)
	if s.has("future") {
		l, ok = s.dirs.Future(tp)
	}
	if !ok {
		s.t.Fatalf("%s: the step with %v finds no log, want one", s.position, s.words)
	}
	return l
}

// preparations are the steps that change the broker's surroundings.
var preparations = map[string]func(step){
	"set":  step.set,
	"wait": func(s step) { s.now = s.now.Add(time.Duration(s.numberAt(0)) * time.Millisecond) },
	"kill": step.kill,
	"full": func(s step) { s.full = !s.has("no") },
	"free": func(s step) { s.disk.SetUsage(s.word(0), 1<<30, s.numberAt(1)) },
	"peer": step.addPeer,
	"fail": step.failNext,

	"remove": func(s step) {
		for _, name := range s.words {
			must(s.mem.Stat(s.path(name))) // fails the test for a wrong name
			s.must(s.mem.RemoveAll(s.path(name)))
		}
	},
	"rename": func(s step) { s.must(s.mem.Rename(s.path(s.word(0)), s.path(s.word(1)))) },
	"copy":   func(s step) { s.copyTree(s.path(s.word(0)), s.path(s.word(1))) },
	"mkdir":  func(s step) { s.must(s.mem.MkdirAll(s.path(s.word(0)), 0o755)) },
	"file": func(s step) {
		s.putFile(s.word(0), []byte(strings.ReplaceAll(strings.Join(s.words[1:], " "), "|", "\n")))
	},
	"save":     func(s step) { s.saved[s.word(0)] = s.readFile(s.word(0)) },
	"put-back": func(s step) { s.putFile(s.word(0), s.saved[s.word(0)]) },
	"resize":   func(s step) { s.changeFile(func(f vfs.File) error { return f.Truncate(s.numberAt(1)) }) },
	"damage":   step.damage,
}

// actions are the steps that call this package.
var actions = map[string]func(step) (string, error){
	"start": step.start,
	"stop":  step.stop,
	"create": func(s step) (string, error) {
		place := s.dirs.Place(strings.TrimPrefix(s.word(1), "anywhere"))
		place.LastCopy = s.has("last-copy")
		_, err := place.Create(s.partition(), s.topicID(), s.config, !s.has("existing"))
		return "", err
	},
	"delete":     func(s step) (string, error) { return "", s.dirs.Delete(s.partition(), s.disposal()) },
	"offline":    func(s step) (string, error) { s.dirs.MarkOffline(s.word(0), errors.New("broken")); return "", nil },
	"checkpoint": func(s step) (string, error) { return "", s.dirs.CheckpointPositions() },
	"housekeep":  func(s step) (string, error) { s.dirs.Housekeep(s.now); return "", nil },
	"where":      step.where,
	"space":      step.space,
	"show":       func(s step) (string, error) { return strconv.Quote(string(s.readFile(s.word(0)))), nil },

	"write":          step.write,
	"keys":           step.writeKeys,
	"commit":         func(s step) (string, error) { return "", s.append(marker(s.numberAt(0), 0, true, 0)) },
	"abort":          func(s step) (string, error) { return "", s.append(marker(s.numberAt(0), 0, false, 0)) },
	"lead":           func(s step) (string, error) { return printed(s.log().BecomeLeader(int32(s.numberAt(0)))) },
	"flush":          func(s step) (string, error) { return "", s.log().Flush() },
	"records":        func(s step) (string, error) { return describeRecords(s.log()) },
	"truncate":       func(s step) (string, error) { return "", s.log().TruncateTo(s.numberAt(0), "test") },
	"delete-records": func(s step) (string, error) { return "", s.log().AdvanceLogStart(s.numberAt(0), "test") },
	"retain":         func(s step) (string, error) { return printed(s.log().Retain(s.now)) },
	"offload": func(s step) (string, error) {
		v := s.log().View()
		defer v.Release()
		return "", s.log().Offload(v, s.numberAt(0), s.disposal())
	},

	"scrub":  step.scrub,
	"repair": func(s step) (string, error) { return "", s.log().Repair(s.numberAt(0), s.peers) },
	"report-damage": func(s step) (string, error) {
		l := s.log()
		for _, d := range l.Damaged() {
			l.ReportUnrepaired(d, errors.New("no peer"))
		}
		return fmt.Sprintf("%v, unreadable up to %d, suspects %v", l.Damaged(), l.UnreadableEnd(), l.TakeSuspects()), nil
	},
	"suspect": func(s step) (string, error) { s.log().Suspect(s.numberAt(0)); return "", nil },

	"clean": func(s step) (string, error) { return printed(s.cleaner.CleanOne(s.t.Context())) },
	"dirtiness": func(s step) (string, error) {
		d, reset, err := s.log().Dirtiness(s.now)
		return fmt.Sprintf("{FirstDirty:%d Uncleanable:%d CleanBytes:%d DirtyBytes:%d Overdue:%t}, ratio %.2f, reset %t",
			d.FirstDirty, d.Uncleanable, d.CleanBytes, d.DirtyBytes, d.Overdue, d.Ratio(), reset), err
	},
	"cleaner-stats": func(s step) (string, error) {
		c := s.cleaner.Stats()
		return fmt.Sprintf("%d passes, %d to %d bytes, ratio %.2f, has run %t, uncleanable %d bytes %v", c.Passes,
			c.BytesRead, c.BytesWritten, c.MaxDirtyRatio, !c.LastTime.IsZero(), c.UncleanableBytes, c.Uncleanable), nil
	},

	"move": func(s step) (string, error) {
		_, err := s.dirs.CreateFuture(s.partition(), s.word(0), s.option("start", 0))
		return "", err
	},
	"promote":     func(s step) (string, error) { return "", s.dirs.Promote(s.partition(), func(*Log) {}) },
	"cancel-move": func(s step) (string, error) { return "", s.dirs.DropFuture(s.partition()) },
}

func printed[T any](value T, err error) (string, error) { return fmt.Sprint(value), err }

func (s step) topicID() [16]byte { return [16]byte{byte(s.option("id", 7))} }

func (s step) disposal() Disposal {
	if s.has("discard") {
		return Discard
	}
	return Delete
}

// set changes the settings that its words name. Switches are 0 or 1.
func (s step) set() {
	setters := map[string]func(int64){
		"segment-bytes":   func(n int64) { s.config.SegmentBytes = int32(n) },
		"segment-ms":      func(n int64) { s.config.SegmentMs = n },
		"index-bytes":     func(n int64) { s.config.SegmentIndexBytes = int32(n) },
		"index-interval":  func(n int64) { s.config.IndexIntervalBytes = int32(n) },
		"retention-bytes": func(n int64) { s.config.RetentionBytes = n },
		"retention-ms":    func(n int64) { s.config.RetentionMs = n },
		"flush-messages":  func(n int64) { s.config.FlushMessages = n },
		"flush-ms":        func(n int64) { s.config.FlushMs = n },
		"min-lag":         func(n int64) { s.config.MinCompactionLagMs = n },
		"max-lag":         func(n int64) { s.config.MaxCompactionLagMs = n },
		"paused-for":      func(n int64) { s.config.PausedUntil = s.now.UnixMilli() + n },
		"compaction-held": func(n int64) { s.config.CompactionHeld = n == 1 },
		"compact":         func(n int64) { s.config.Cleanup = []Cleanup{CleanupDelete, CleanupCompact}[n] },
		"tiered":          func(n int64) { s.config.Tiered = n == 1 },
		"preallocate":     func(n int64) { s.config.Preallocate = n == 1 },
		"map-keys":        func(n int64) { s.cleaning.DedupeBufferBytes = (n + 1) * offsetMapEntrySize },
		"grace":           func(n int64) { s.grace = Grace{Ms: n} },
		"soft-limit":      func(n int64) { s.dirs.SetDiskLimits(diskspace.Limits{Soft: n, Reserve: n / 2}) },
	}
	for _, word := range s.words {
		name, value, _ := strings.Cut(word, "=")
		setters[name](s.number(value))
	}
	if s.dirs == nil {
		return
	}
	s.dirs.SetGrace(s.grace)
	s.cleaner.SetOptions(s.cleaning)
	for _, l := range s.dirs.Logs() {
		l.SetConfig(s.config)
	}
}

// start opens and loads the directories. Its words are what the metadata says about every partition.
func (s step) start() (string, error) {
	o := s.options()
	if failed := s.text("failed"); failed != "" {
		o.Failed = map[string]error{failed: errors.New("broken")}
	}
	dirs, err := OpenDirs(o)
	if err != nil {
		return "", err
	}
	dirs.SetGrace(s.grace)
	s.dirs, s.cleaner = dirs, NewCleaner(dirs, s.cleaning)
	failed, err := dirs.Load(s.t.Context(), func(_ kafka.TopicPartition, id [16]byte) Verdict {
		v := Verdict{
			Keep: id == s.topicID(), Config: s.config, Assigned: s.text("assigned"), Required: s.has("required"),
			OnlyReplica: s.has("only-replica"), LastCopy: s.has("last-copy"), Reason: "not assigned",
		}
		if id == ([16]byte{}) && !s.has("unknown-name") {
			v.TopicID = s.topicID()
		}
		if s.has("unusable") {
			v.Unusable = errors.New("unusable")
		}
		return v
	})
	if err != nil {
		// The broker does not start. Which logs it had opened until then is a matter of chance.
		s.abandon()
		return "", err
	}
	for _, tp := range slices.SortedFunc(maps.Keys(failed), kafka.TopicPartition.Compare) {
		err = errors.Join(err, describeLoadFailure(failed[tp]))
	}
	return "", err
}

// describeLoadFailure replaces the long advice of a *DamagedFlushedError with its fields.
func describeLoadFailure(err error) error {
	if damage, ok := errors.AsType[*DamagedFlushedError](err); ok {
		return fmt.Errorf("the last copy is damaged: {EndOffset:%d LastEpoch:%d From:%d To:%d}",
			damage.EndOffset, damage.LastEpoch, damage.From, damage.To)
	}
	return err
}

func (s step) stop() (string, error) {
	ctx, cancel := context.WithCancel(s.t.Context())
	defer cancel()
	if s.has("too-late") {
		cancel()
	}
	err := errors.Join(s.dirs.Close(ctx, s.option("epoch", 5)), s.dirs.Close(ctx, -1))
	if s.has("too-late") {
		s.abandon()
	}
	s.dirs = nil
	return "", err
}

// abandon closes the files, as the end of the process would.
func (s step) abandon() {
	for _, l := range s.dirs.everyLog() {
		l.abandon()
	}
	s.dirs.Abandon()
	s.dirs = nil
}

// kill continues on a copy of the disk, as kill -9 would leave it.
func (s step) kill() {
	left := s.mem.CrashClone(vfs.LoseNothing, 0)
	s.close()
	s.dirs, s.tasks = nil, nil
	s.useDisk(left)
}

// failNext makes the next action get an I/O error in an operation, such as "sync 0.log".
func (s step) failNext() {
	for kind := range vfs.OpReadDir + 1 {
		if kind.String() == s.word(0) {
			s.next = injectedFailure{diskOperation{kind, s.word(1)}, int(s.option("skip", 0)), syscall.EIO}
		}
	}
}

func (s step) where() (string, error) {
	tp := s.partition()
	held, _ := s.dirs.Holds(tp)
	open, isOpen := s.dirs.DirOf(tp)
	epoch, clean := s.dirs.CleanBrokerEpoch()
	return fmt.Sprintf("on the disk of %q, open %t in %q, orphaned future %t, clean shutdown %t in epoch %d",
		held, isOpen, open, s.dirs.HasOrphanedFuture(tp, s.topicID()), clean, epoch), nil
}

func (s step) space() (string, error) {
	short := s.dirs.CheckDiskSpace(s.now)
	return fmt.Sprintf("short %t, full %v, growing %v", short, s.dirs.Full(), s.dirs.Growing("/a/")), nil
}

// end returns the offset of the next batch. The option "from" leaves a gap, as compaction does.
func (s step) end() int64 {
	v := s.log().View()
	defer v.Release()
	return max(v.EndOffset, s.option("from", 0))
}

// append appends a batch as a follower, in the latest leader epoch or the option "epoch".
func (s step) append(b record.Batch) error {
	l := s.log()
	b = placedAt(b, s.end(), int32(s.option("epoch", int64(max(l.epochs.latest(), 1)))))
	if _, err := l.AppendAsFollower(b, math.MaxInt32); err != nil {
		return err
	}
	if !s.has("uncommitted") {
		l.SetHighWatermark(b.NextOffset())
	}
	return nil
}

// write appends batches of one record and 100 bytes up to an offset. The timestamp of a record is ts0 plus its offset.
func (s step) write() (string, error) {
	for s.end() < s.numberAt(0) {
		timestamp := ts0 + s.end() + s.option("late", 0)
		if s.has("no-timestamps") {
			timestamp = record.NoTimestamp
		}
		if err := s.append(exactly(int(s.option("size", 100)), timestamp)); err != nil {
			return "", err
		}
	}
	return "", nil
}

// writeKeys appends a batch for each word, such as "a,b-" for a value of key a and a tombstone of key b. With the
// option "txn", the batches are in a transaction of that producer.
func (s step) writeKeys() (string, error) {
	for _, word := range s.words {
		if _, isPartition := ParsePartitionDir(word); isPartition || word == "uncommitted" || strings.Contains(word, "=") {
			continue
		}
		var o record.BuilderOptions
		if id := s.option("txn", -1); id >= 0 {
			o = record.BuilderOptions{Producer: &record.Producer{ID: id, BaseSequence: int32(s.end())}, Transactional: true}
		}
		builder := record.NewBuilder(o)
		for key := range strings.SplitSeq(word, ",") {
			value := make([]byte, s.option("size", 31)) // a batch of one record then has 100 bytes
			if strings.HasSuffix(key, "-") {
				value = nil
			}
			s.must(builder.Append(ts0+s.end(), []byte(strings.TrimSuffix(key, "-")), value, nil))
		}
		if err := s.append(builder.Bytes()); err != nil {
			return "", err
		}
	}
	return "", nil
}

func (s step) readFile(name string) []byte { return must(vfs.ReadFile(s.mem, s.path(name))) }

func (s step) putFile(name string, data []byte) {
	s.must(vfs.WriteFileAtomic(s.mem, s.path(name), data))
}

func (s step) copyTree(from, to string) {
	if !must(s.mem.Stat(from)).IsDir() {
		s.putFile(to, s.readFile(from))
		return
	}
	s.must(s.mem.MkdirAll(to, 0o755))
	for _, e := range must(s.mem.ReadDir(from)) {
		s.copyTree(filepath.Join(from, e.Name()), filepath.Join(to, e.Name()))
	}
}

// changeFile changes the step's file in place, so that those who have it open see the change.
func (s step) changeFile(change func(vfs.File) error) {
	f := must(s.mem.OpenFile(s.path(s.word(0)), os.O_RDWR, 0))
	s.must(errors.Join(change(f), f.Sync(), f.Close()))
}

// fieldEnds has the position of the last byte of some fields of a batch.
var fieldEnds = map[string]int64{"offset": lowestBaseOffsetByte, "length": 11, "epoch": 15, "magic": magicByte, "data": 70}

// damage sets the last byte of a field in the batch at a position of a file: "damage 0.log 100 epoch 3".
func (s step) damage() {
	s.changeFile(func(f vfs.File) error {
		_, err := f.WriteAt([]byte{byte(s.numberAt(3))}, s.numberAt(1)+fieldEnds[s.word(2)])
		return err
	})
}

// scrub checks the segment at an offset. With "truncate=N", the log is truncated before the first read.
func (s step) scrub() (string, error) {
	read := 0
	next, err := s.log().Scrub(s.numberAt(0), func(bytes int) error {
		if end := s.option("truncate", -1); end >= 0 && read == 0 {
			s.must(s.log().TruncateTo(end, "test"))
		}
		if s.has("interrupted") {
			return context.Canceled
		}
		read += bytes
		return nil
	})
	return fmt.Sprintf("read %d bytes, next %d", read, next), err
}

// addPeer makes a copy of the log available for repairs. The words say what is wrong with it: "down", "until=N" for a
// shorter log, "one-by-one" for one batch per response, "removes" for a compaction during the repair, "truncates=N" for
// a truncation of the local log during it, and "offset=P", "epoch=P" or "data=P" for damage in the batch at position P.
func (s step) addPeer() {
	v := s.log().View()
	defer v.Release()
	removal := v.Removal
	var batches []record.Batch
	s.must(v.Scan(v.LogStartOffset, s.option("until", v.EndOffset), func(b record.Batch) error {
		batches = append(batches, b.Clone())
		return nil
	}))
	read := func(offset int64) ([]byte, Removal, error) {
		if s.has("down") {
			return nil, Removal{}, errors.New("it is down")
		}
		if end := s.option("truncates", -1); end >= 0 {
			s.must(s.log().TruncateTo(end, "test"))
		}
		if s.has("removes") {
			removal = newRemoval(v.EndOffset)
		}
		return s.respond(batches, offset), removal, nil
	}
	s.peers = append(s.peers, Peer{Name: fmt.Sprint("peer ", len(s.peers)+1), Read: read})
}

// respond returns the batches of a peer from an offset on.
func (s step) respond(batches []record.Batch, offset int64) (response []byte) {
	position := int64(0)
	for _, intact := range batches {
		b := intact.Clone()
		for field, end := range fieldEnds {
			if s.option(field, -1) == position {
				b[end]++
			}
		}
		position += int64(len(b))
		if intact.LastOffset() >= offset && (response == nil || !s.has("one-by-one")) {
			response = append(response, b...)
		}
	}
	return response
}
