package log

import (
	"fmt"
	"io"
	"os"
	"slices"
	"sync/atomic"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// View is an immutable snapshot of a log, safe for concurrent use. Its bytes survive even truncation. Each Log.View
// call needs one Release, which also invalidates any Data read from the view.
type View struct {
	// LogStartOffset <= LocalLogStartOffset <= EndOffset; LogStartOffset <= HighWatermark <= EndOffset;
	// LastStableOffset <= HighWatermark.
	LogStartOffset      int64
	LocalLogStartOffset int64
	EndOffset           int64
	HighWatermark       int64
	LastStableOffset    int64
	// AckEnd bounds acknowledgements and a leader's high watermark. It equals EndOffset unless a flush required by
	// flush.messages is pending.
	AckEnd int64
	// Epochs is the leader epoch cache.
	Epochs leaderepoch.Cache
	// Size is the log's size in bytes, indexes not counted.
	Size int64
	// Removal describes the tombstones and markers that compaction has removed.
	Removal Removal

	dir    string // for error messages; readers cannot use log.o.Dir, which a rename changes
	log    *Log
	list   *segmentList
	active segmentState
	// firstBase is the first segment's base offset. It is also set for a closed log, whose view has no segments.
	firstBase int64
	closed    bool // the view was published by Close, and cannot be read
	// The following are copies of the log's state.
	remote           remoteUse
	epochsUnverified bool
	removalSaved     bool
	reliedTo         int64
	truncations      int
	refs             atomic.Int64
}

// acquire adds a reference. It returns false if the view was replaced and fully released, and the caller must reload.
// Views are never reused, so this is safe on a stale pointer.
func (v *View) acquire() bool {
	for {
		n := v.refs.Load()
		if n == 0 {
			// The view's files may be closed already.
			return false
		}
		if v.refs.CompareAndSwap(n, n+1) {
			return true
		}
	}
}

// Retain adds a reference to a view that the caller holds. It needs a Release of its own.
func (v *View) Retain() { v.refs.Add(1) }

// Release drops a reference to the view. It panics if called too often.
func (v *View) Release() {
	switch n := v.refs.Add(-1); {
	case n == 0:
		v.list.release()
	case n < 0:
		panic(fmt.Sprintf("log view of %s released %d times too often", v.dir, -n))
	}
}

// state returns the state of segment i in this view.
func (v *View) state(i int) *segmentState {
	if i == len(v.list.segs)-1 {
		// The writer goes on changing the active segment, so each view has its own copy of that state.
		return &v.active
	}
	return &v.list.segs[i].sealed
}

// maxTimestamp returns the max timestamp of segment i.
func (v *View) maxTimestamp(i int) timestampOffset {
	return v.state(i).maxTimestamp
}

// Segments describes the segments, oldest first.
func (v *View) Segments() []SegmentInfo {
	out := make([]SegmentInfo, len(v.list.segs))
	// Going backwards, this is the largest timestamp reported for the segment after the current one.
	following := record.NoTimestamp
	for i, s := range slices.Backward(v.list.segs) {
		st := v.state(i)
		if !st.hidesBatches() {
			following = st.maxTimestamp.timestamp
		} else if following >= 0 {
			// The hidden batches may be newer than the known ones; see SegmentInfo.LargestTimestamp.
			following = max(following, st.maxTimestamp.timestamp)
		}
		out[i] = SegmentInfo{BaseOffset: s.base, EndOffset: st.end, Size: st.size, LargestTimestamp: following}
	}
	return out
}

// SegmentInfo describes one segment.
type SegmentInfo struct {
	BaseOffset int64
	// EndOffset is the offset after the segment's last batch.
	EndOffset int64
	Size      int64
	// LargestTimestamp is -1 when no record has one. If damage hides some timestamps, it is at least that of the next
	// segment, or -1 like that one, so that retention does not delete the segment early.
	LargestTimestamp int64
}

// segmentList is an immutable, reference-counted list of segments, oldest first. It is empty only for a closed log.
type segmentList struct {
	segs []*logSegment
	refs atomic.Int64
}

// newSegmentList returns a list with one reference, owned by the caller.
func newSegmentList(segs []*logSegment) *segmentList {
	l := &segmentList{segs: segs}
	l.refs.Store(1)
	for _, s := range segs {
		s.refs.Add(1)
	}
	return l
}

func (l *segmentList) release() {
	if l.refs.Add(-1) == 0 {
		for _, s := range l.segs {
			s.release()
		}
	}
}

func (l *segmentList) last() *logSegment { return l.segs[len(l.segs)-1] }

// find returns the index of the last segment with base <= offset, or 0 if there is none.
func (l *segmentList) find(offset int64) int {
	lo, hi := 0, len(l.segs)
	for hi-lo > 1 {
		if mid := (lo + hi) / 2; l.segs[mid].base <= offset {
			lo = mid
		} else {
			hi = mid
		}
	}
	return lo
}

// timestampOffset is a timestamp and the last offset of the batch that has it.
type timestampOffset struct {
	timestamp, offset int64
}

// segmentState is the mutable state of a segment, copied by value into each view. Its slices are append-only, so copies
// are unaffected by later writes.
type segmentState struct {
	size         int64 // bytes
	end          int64 // offset after the last batch; base when empty
	maxTimestamp timestampOffset
	offsets      index.Offsets
	times        index.Times
	txns         []index.TxnEntry
	contents     segmentContents
}

// logSegment is one .log file. It is closed when neither the log nor a view refers to it.
type logSegment struct {
	base int64
	file vfs.File
	// lent wraps file for readers outside this package.
	lent vfs.File
	refs atomic.Int64
	// sealed is the final state of a rolled segment. It is set before the roll is published.
	sealed segmentState
	// damage is the result of the last Scrub, or nil if it found none. suspected is set if one is requested.
	damage    atomic.Pointer[[]damagedRange]
	suspected atomic.Bool
	// writtenBack is the size up to which writeBack has nothing to do.
	writtenBack atomic.Int64
	// unlinked is set if file was removed, even if its name exists again. Log.mu guards it.
	unlinked bool
}

// lentFile wraps a segment file used by the network layer, so that read errors take the directory offline.
type lentFile struct {
	vfs.File
	l *Log
}

// ReadAt implements io.ReaderAt and passes I/O errors to ReadFailed.
func (f lentFile) ReadAt(p []byte, off int64) (int, error) {
	n, err := f.File.ReadAt(p, off)
	if err != nil && err != io.EOF {
		f.ReadFailed(err)
	}
	return n, err
}

// ReadFailed takes the log directory offline. Call it when a read that bypasses ReadAt, such as sendfile, fails.
func (f lentFile) ReadFailed(err error) {
	f.l.readFailed(&StorageError{Dir: f.l.logDir, Op: "read", Err: err, Offline: true})
}

// Lend returns the underlying file for sendfile. It stays open until done is called.
func (f lentFile) Lend() (file *os.File, done func(), ok bool) {
	if h, is := f.File.(*handle); is {
		// The file cache could otherwise close the descriptor during the transfer.
		return h.Lend()
	}
	file, ok = f.File.OSFile()
	return file, func() {}, ok
}

// pin keeps the segment's files open for existing readers before the files are renamed.
func (s *logSegment) pin() {
	pinFile(s.file)
	if f := s.sealed.offsets.File; f != nil {
		pinFile(f)
	}
	if f := s.sealed.times.File; f != nil {
		pinFile(f)
	}
}

func (s *logSegment) release() {
	if s.refs.Add(-1) != 0 {
		return
	}
	s.file.Close()
	if s.sealed.offsets.File != nil {
		s.sealed.offsets.File.Close()
	}
	if s.sealed.times.File != nil {
		s.sealed.times.File.Close()
	}
}
