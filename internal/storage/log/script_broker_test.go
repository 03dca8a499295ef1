package log

import (
	"cmp"
	"fmt"
	"log/slog"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
)

var scriptedPartition = kafka.TopicPartition{Topic: "t"}

// scriptedBroker has the log directories /a and /b on an in-memory disk, with a clock that only steps advance.
// Background tasks run at the end of the step that has queued them.
type scriptedBroker struct {
	t        *testing.T
	position string // of the case
	now      time.Time
	config   Config
	cleaning CleanerOptions
	grace    Grace
	mem      *vfs.Mem
	disk     *vfs.Fault
	// dirs and cleaner are nil while the broker is stopped.
	dirs      *Dirs
	cleaner   *Cleaner
	peers     []Peer
	saved     map[string][]byte // copies of files
	openFiles *atomic.Int64
	// next is the failure for the next step.
	next injectedFailure

	mu         sync.Mutex // guards the rest, because each directory is loaded and closed by its own goroutines
	tasks      []func()
	recording  bool
	full       bool
	failure    injectedFailure
	operations []diskOperation
	events     []string
}

// diskOperation is a file operation, with a path from shorten.
type diskOperation struct {
	kind vfs.OpKind
	path string
}

func (o diskOperation) String() string { return o.kind.String() + " " + o.path }

func (o diskOperation) needsSpace() bool {
	return o.kind == vfs.OpCreate || o.kind == vfs.OpWrite || o.kind == vfs.OpMkdir
}

func (o diskOperation) changesDisk() bool {
	return !slices.Contains([]vfs.OpKind{vfs.OpOpen, vfs.OpRead, vfs.OpStat, vfs.OpReadDir}, o.kind)
}

// injectedFailure fails an operation once, after it has succeeded skip times. The zero value fails none.
type injectedFailure struct {
	operation diskOperation
	skip      int
	cause     error
}

// newScriptedBroker returns a running broker with the empty log t-0 in /a. A segment has room for two batches, and
// nothing expires.
func newScriptedBroker(t *testing.T, position string) *scriptedBroker {
	b := &scriptedBroker{
		t: t, position: position, now: time.UnixMilli(ts0), config: segmentsOf(2), saved: map[string][]byte{},
		cleaning: CleanerOptions{Threads: 1, DedupeBufferBytes: 1 << 20, LoadFactor: 0.9},
	}
	b.config.RetentionMs = -1
	b.config.MinCleanableRatio = 0
	b.config.DeleteRetentionMs = 1000
	b.useDisk(vfs.NewMem())
	for _, line := range []string{"start", "create t-0 /a"} {
		_, err := b.perform(line)
		b.must(err)
	}
	return b
}

func (b *scriptedBroker) must(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatalf("%s: got %v, want no error", b.position, err)
	}
}

func (b *scriptedBroker) clock() time.Time { return b.now }

func (b *scriptedBroker) useDisk(mem *vfs.Mem) {
	mem.SetClock(b.clock)
	b.mem, b.disk, b.openFiles = mem, vfs.NewFault(mem), &atomic.Int64{}
	b.disk.Watch(b.watch)
}

// watch records an operation of a step, and decides whether it fails.
func (b *scriptedBroker) watch(o vfs.Operation) *vfs.Failure {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.recording {
		return nil
	}
	operation := diskOperation{o.Kind, shortPath(o.Name)}
	b.operations = append(b.operations, operation)
	if b.full && operation.needsSpace() && o.Kind != vfs.OpMkdir {
		return &vfs.Failure{Err: syscall.ENOSPC}
	}
	if operation != b.failure.operation {
		return nil
	}
	b.failure.skip--
	if b.failure.skip == -1 {
		return &vfs.Failure{Err: b.failure.cause}
	}
	return nil
}

func (b *scriptedBroker) addEvent(text string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.events = append(b.events, text)
}

func (b *scriptedBroker) onEvent(e Event) {
	if e.Kind == EventSegmentRolled {
		return
	}
	text := fmt.Sprintf("%s: %d to %d", e.Kind, e.From, e.To)
	if e.Bytes != 0 {
		text += fmt.Sprintf(", %d bytes", e.Bytes)
	}
	b.addEvent(text + ": " + strings.ReplaceAll(e.Cause, "\n", "; "))
}

// Write receives the log lines. It omits those that onEvent gets too, and that of every start.
func (b *scriptedBroker) Write(line []byte) (int, error) {
	text := strings.TrimSpace(string(line))
	isLogEvent := strings.Contains(text, " partition=") && strings.Contains(text, " reason=")
	for kind := range EventKind(EventKinds) {
		isLogEvent = isLogEvent || strings.HasPrefix(text, fmt.Sprintf("msg=%q topic=", kind))
	}
	if !isLogEvent && !strings.Contains(text, "logs loaded") {
		b.addEvent(text)
	}
	return len(line), nil
}

func (b *scriptedBroker) options() DirsOptions {
	withoutTimeAndLevel := func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == slog.TimeKey || a.Key == slog.LevelKey {
			return slog.Attr{}
		}
		return a
	}
	return DirsOptions{
		FS: countingFS{b.disk, b.openFiles}, Paths: []string{"/a", "/b"}, RecoveryThreads: 1, Now: b.clock,
		Logger:    slog.New(slog.NewTextHandler(b, &slog.HandlerOptions{ReplaceAttr: withoutTimeAndLevel})),
		OnEvent:   b.onEvent,
		OnOffline: func(dir string, _ error) { b.addEvent("offline: " + dir) },
		Background: func(task func()) {
			b.mu.Lock()
			defer b.mu.Unlock()
			b.tasks = append(b.tasks, task)
		},
	}
}

// runTasks runs the background tasks, and those that they queue.
func (b *scriptedBroker) runTasks() {
	for len(b.tasks) > 0 {
		task := b.tasks[0]
		b.tasks = b.tasks[1:]
		task()
	}
}

// close stops the broker. A view that a step has not released, or a log that it has dropped, would keep files open.
func (b *scriptedBroker) close() {
	if b.dirs != nil {
		b.dirs.Close(b.t.Context(), -1)
	}
	if open := b.openFiles.Load(); open != 0 {
		b.t.Errorf("%s: %d files are open after the broker has stopped, want none; the failure was %v",
			b.position, open, b.failure)
	}
}

// sortedOperations groups the operations of the last step by log directory.
func (b *scriptedBroker) sortedOperations() []diskOperation {
	inB := func(o diskOperation) bool { return strings.HasPrefix(o.path, "/b") }
	return slices.SortedStableFunc(slices.Values(b.operations), func(x, y diskOperation) int {
		return compareBool(inB(x), inB(y))
	})
}

func (b *scriptedBroker) sortedEvents() []string { return slices.Sorted(slices.Values(b.events)) }

var (
	// A file is replaced by writing a temporary one, which may be synced, and renaming that.
	syncedReplacement   = regexp.MustCompile(`create \S+\.tmp, (?:write \S+\.tmp, )?sync \S+\.tmp, rename (\S+)\.tmp`)
	unsyncedReplacement = regexp.MustCompile(`create \S+\.tmp, (?:write \S+\.tmp, )?rename (\S+)\.tmp`)
	// Every start does this, whatever it finds.
	startOfDirectories = regexp.MustCompile(`mkdir /[ab], (syncdir /, )*`)
	uniqueIDs          = regexp.MustCompile(`\.[0-9a-f]{32}-`)
	paddedOffsets      = regexp.MustCompile(`\b0+(\d+\.[a-z])`)
	checksums          = regexp.MustCompile(`CRC is [0-9a-f]{8}, header says [0-9a-f]{8}`)
	shortNames         = strings.NewReplacer("/a/t-0/", "", "-offset-checkpoint", "", "-checkpoint", "")
)

// describeChanges returns a line with the operations of the last step that have changed the disk, if there are any.
func (b *scriptedBroker) describeChanges() []string {
	text := ""
	for _, o := range slices.Compact(b.sortedOperations()) {
		if o.changesDisk() {
			text += o.String() + ", "
		}
	}
	text = syncedReplacement.ReplaceAllString(text, "replace+sync $1")
	text = unsyncedReplacement.ReplaceAllString(text, "replace $1")
	text = strings.TrimSuffix(startOfDirectories.ReplaceAllString(text, ""), ", ")
	if text == "" {
		return nil
	}
	return []string{"disk: " + text}
}

// shorten removes what differs between runs, and abbreviates the names of files.
func shorten(text string) string {
	text = paddedOffsets.ReplaceAllString(uniqueIDs.ReplaceAllString(text, "."), "$1")
	return shortNames.Replace(checksums.ReplaceAllString(text, "wrong CRC"))
}

var shortPaths sync.Map

// shortPath is shorten with a cache, because every file operation needs it.
func shortPath(path string) string {
	if short, known := shortPaths.Load(path); known {
		return short.(string)
	}
	short := shorten(path)
	shortPaths.Store(path, short)
	return short
}

// describe returns one line for each part of the state.
func (b *scriptedBroker) describe() (parts []string) {
	if b.dirs == nil {
		return nil
	}
	if directories := b.describeDirectories(); directories != "/a [t-0] counts 1, /b [] counts 0" {
		parts = append(parts, directories)
	}
	for _, l := range b.sortedLogs() {
		parts = append(parts, describeLog(l))
	}
	for _, d := range b.dirs.Discarded() {
		parts = append(parts, fmt.Sprintf("discarded: %d to %d, %d bytes", d.From, d.To, d.Bytes))
	}
	return parts
}

func (b *scriptedBroker) sortedLogs() []*Log {
	return slices.SortedFunc(slices.Values(b.dirs.everyLog()), func(x, y *Log) int { return cmp.Compare(x.Dir(), y.Dir()) })
}

func (b *scriptedBroker) describeDirectories() string {
	var all []string
	for _, ld := range b.dirs.dirs {
		var subdirectories []string
		entries, _ := b.mem.ReadDir(ld.path)
		for _, e := range entries {
			if e.IsDir() {
				subdirectories = append(subdirectories, shorten(e.Name()))
			}
		}
		slices.Sort(subdirectories)
		text := fmt.Sprintf("%s %v counts %d", ld.path, subdirectories, ld.count.Load())
		if ld.failure() != nil {
			text += " offline"
		}
		all = append(all, text)
	}
	return strings.Join(all, ", ")
}

// summary is a short form of describe.
func (b *scriptedBroker) summary() string {
	if b.dirs == nil {
		return "stopped"
	}
	text := strings.TrimSuffix(b.describeDirectories(), ", /b [] counts 0")
	for _, l := range b.sortedLogs() {
		if l.Err() != nil {
			text += ", " + l.Dir() + " failed"
			continue
		}
		v := l.View()
		text += fmt.Sprintf(", %s has %d-%d in %d bytes", l.Dir(), v.LogStartOffset, v.EndOffset, v.Size)
		v.Release()
		if l.Unreadable() {
			text += " with damage"
		}
	}
	return shorten(strings.NewReplacer("/a [t-0] counts 1", "/a", "/a/t-0 ", "").Replace(text))
}

// describeLog omits what has its usual value. A segment is its base offset, its size, the number of entries in its
// offset and time indexes, and its largest timestamp, counted from ts0.
func describeLog(l *Log) string {
	if l.Err() != nil {
		return l.Dir() + ": failed"
	}
	v := l.View()
	defer v.Release()
	var segments []string
	for i, s := range v.list.segs {
		st := v.state(i)
		text := fmt.Sprintf("%d:%dB:%d+%d:t%d",
			s.base, st.size, st.offsets.Len(), st.times.Len(), max(st.maxTimestamp.timestamp-ts0, -1))
		for _, r := range s.damagedRanges() {
			text += fmt.Sprintf("(damage %d-%d at %d-%d", r.from, r.to, r.pos, r.end)
			text += map[bool]string{true: " readable)", false: ")"}[r.readable]
		}
		if st.hidesBatches() {
			text += "(incomplete)"
		}
		segments = append(segments, text)
	}
	name := strings.TrimPrefix(l.Dir(), "/a/")
	text := fmt.Sprintf("%s: %d-%d %v %s", name, v.LogStartOffset, v.EndOffset, segments, v.Epochs)
	add := func(unusual bool, name string, value any) {
		if unusual {
			text += fmt.Sprintf(", %s %v", name, value)
		}
	}
	add(v.LocalLogStartOffset != v.LogStartOffset, "local from", v.LocalLogStartOffset)
	add(v.HighWatermark != v.EndOffset, "committed", v.HighWatermark)
	add(v.LastStableOffset != v.HighWatermark, "stable", v.LastStableOffset)
	add(l.RecoveryPoint() != v.EndOffset, "flushed", l.RecoveryPoint())
	add(l.CompactedTo() > 0, "compacted", l.CompactedTo())
	add(v.Removal.End > 0, "removal", v.Removal.End)
	add(l.ProducerCount() > 0, "producers", slices.Sorted(maps.Keys(l.cloneProducers().ByID)))
	aborted := v.AbortedTxns(v.LogStartOffset, v.EndOffset)
	add(len(aborted) > 0, "aborted", aborted)
	return text
}

// describeRecords lists the keys of each batch by offset. A tombstone ends with "-", and a batch that has a delete
// horizon with "!".
func describeRecords(l *Log) (string, error) {
	v := l.View()
	defer v.Release()
	var batches []string
	err := v.Scan(v.LocalLogStartOffset, v.EndOffset, func(b record.Batch) error {
		var keys []string
		for r, err := range b.Keys() {
			if err != nil {
				return err
			}
			key := string(r.Key)
			if b.IsControl() {
				key = "marker"
			} else if r.Tombstone {
				key += "-"
			}
			keys = append(keys, fmt.Sprint(r.Offset, key))
		}
		text := fmt.Sprintf("%d-%d%v", b.BaseOffset(), b.NextOffset(), keys)
		if _, set := b.DeleteHorizon(); set {
			text += "!"
		}
		batches = append(batches, text)
		return nil
	})
	return strings.Join(batches, " "), err
}

var segmentFileName = regexp.MustCompile(`^(\d+)(\..*)$`)

// path returns the full name of a file. A relative one is in /a/t-0, and the offset in it needs no leading zeros.
func (b *scriptedBroker) path(name string) string {
	if strings.Contains(name, "*") {
		dir, pattern := filepath.Split(name)
		for _, e := range must(b.mem.ReadDir(dir)) {
			if matches, _ := filepath.Match(pattern, e.Name()); matches {
				return dir + e.Name()
			}
		}
	}
	if filepath.IsAbs(name) {
		return name
	}
	if parts := segmentFileName.FindStringSubmatch(name); parts != nil {
		name = fmt.Sprintf("%020s%s", parts[1], parts[2])
	}
	return "/a/t-0/" + name
}
