package log

import (
	"errors"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/segment"
)

// Handles is a bounded cache of open segment files, with CLOCK eviction. Only files that are in use or pinned may
// exceed the limit. It is safe for concurrent use.
type Handles struct {
	fs    vfs.FS
	limit int

	mu   sync.Mutex
	open []*handle // CLOCK ring, indexed by hand
	hand int

	opened, closed atomic.Int64 // cumulative file counts
}

// minHandles is the lowest limit, since one operation needs several files.
const minHandles = 16

// NewHandles returns a cache of at most limit (at least 16) open files.
func NewHandles(fsys vfs.FS, limit int) *Handles {
	return &Handles{fs: fsys, limit: max(limit, minHandles)}
}

// HandleStats holds the current and cumulative file counts of Handles.
type HandleStats struct {
	Limit, Open    int
	Opened, Closed int64
}

// Stats returns a snapshot of the statistics.
func (hs *Handles) Stats() HandleStats {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	return HandleStats{Limit: hs.limit, Open: len(hs.open), Opened: hs.opened.Load(), Closed: hs.closed.Load()}
}

// fileKind identifies one of a segment's files.
type fileKind uint8

const (
	logFile fileKind = iota
	offsetIndexFile
	timeIndexFile
)

func (k fileKind) name(base int64) string {
	switch k {
	case offsetIndexFile:
		return segment.IndexName(base)
	case timeIndexFile:
		return segment.TimeIndexName(base)
	}
	return segment.LogName(base)
}

// openFlag returns the mode in which an existing file is opened. Only the indexes of sealed segments have handles.
func (k fileKind) openFlag() int {
	if k == logFile {
		return os.O_RDWR
	}
	return os.O_RDONLY
}

// handle is a segment file that may be closed when idle and reopened by name. It must be pinned open before the file is
// renamed or replaced.
type handle struct {
	owner *Handles
	dir   string // partition directory
	base  int64
	kind  fileKind

	// users counts the calls in progress, or is notOpen. Transitions to and from notOpen require owner.mu.
	users  atomic.Int32
	file   vfs.File // valid while users >= 0
	slot   int32    // index in owner.open; slot and pinned are guarded by owner.mu
	pinned bool
	final  atomic.Bool // set by Close

	used  atomic.Bool // CLOCK reference bit
	dirty atomic.Bool // has unsynced writes
	// syncing keeps the sync of an eviction apart from others: the kernel reports an error to only one of them.
	syncing sync.RWMutex
	// lost is the error of a sync that failed during eviction.
	lost atomic.Pointer[error]
}

// notOpen is the value of handle.users while the file is closed.
const notOpen = -1 << 30

// lazy returns a handle that opens an existing file on first use. If hs is nil, it opens the file immediately.
func (hs *Handles) lazy(fsys vfs.FS, dir string, base int64, kind fileKind) (vfs.File, error) {
	if hs == nil {
		return fsys.OpenFile(filepath.Join(dir, kind.name(base)), kind.openFlag(), 0)
	}
	h := &handle{owner: hs, dir: dir, base: base, kind: kind}
	h.users.Store(notOpen)
	return h, nil
}

// naming says whether a file can be reopened by the name of its segment.
type naming uint8

const (
	finalName     naming = iota
	temporaryName        // it cannot, so it stays open until unpinFile
)

// adopt adds an open file to the cache. If hs is nil, it returns f.
func (hs *Handles) adopt(f vfs.File, dir string, base int64, kind fileKind, name naming) vfs.File {
	if hs == nil {
		return f
	}
	h := &handle{owner: hs, dir: dir, base: base, kind: kind, file: f, pinned: name == temporaryName}
	hs.mu.Lock()
	defer hs.mu.Unlock()
	hs.evict()
	hs.insert(h)
	return h
}

// pinFile keeps f open because it is about to be renamed or replaced.
func pinFile(f vfs.File) {
	if h, ok := f.(*handle); ok {
		h.pin()
	}
}

// unpinFile makes f evictable once it has its final name.
func unpinFile(f vfs.File) {
	if h, ok := f.(*handle); ok {
		h.owner.mu.Lock()
		h.pinned = false
		h.owner.mu.Unlock()
	}
}

// insert adds an open handle to the ring. The caller holds hs.mu.
func (hs *Handles) insert(h *handle) {
	h.slot = int32(len(hs.open))
	hs.open = append(hs.open, h)
	hs.opened.Add(1)
}

// remove deletes a handle from the ring. The caller holds hs.mu.
func (hs *Handles) remove(h *handle) {
	last := hs.open[len(hs.open)-1]
	hs.open[h.slot] = last
	last.slot = h.slot
	hs.open[len(hs.open)-1] = nil
	hs.open = hs.open[:len(hs.open)-1]
	hs.closed.Add(1)
}

// evict closes idle files until the cache is below its limit, or one turns out to be in use.
// The caller holds hs.mu, which closeOne may release.
func (hs *Handles) evict() {
	for len(hs.open) >= hs.limit && hs.closeOne() {
	}
}

// dirtyLookahead is the number of dirty files that the search for a clean one passes.
const dirtyLookahead = 64

// closeOne tries to close an idle file, and reports whether it did. The caller holds hs.mu, which may be released.
func (hs *Handles) closeOne() bool {
	h := hs.victim()
	if h == nil {
		return false
	}
	// A dirty file must be synced first, or a writeback error would go unnoticed.
	if h.dirty.Swap(false) && !hs.syncVictim(h) {
		return false
	}
	h.file.Close()
	h.file = nil
	hs.remove(h) // moves another handle under the hand
	return true
}

// syncVictim syncs the result of victim, and reports whether it can still be closed. The caller holds hs.mu, which is
// released for the sync, so that a slow disk does not block the opening of other files.
func (hs *Handles) syncVictim(h *handle) bool {
	h.users.Store(1) // others may use the file meanwhile, but cannot close it
	hs.mu.Unlock()
	h.syncing.Lock()
	if err := h.file.Sync(); err != nil {
		h.lost.Store(&err)
	}
	h.syncing.Unlock()
	hs.mu.Lock()
	h.users.Add(-1)
	if !h.users.CompareAndSwap(0, notOpen) {
		// It is in use again. Its last user handles a concurrent Close.
		return false
	}
	neededAgain := h.dirty.Load() || h.pinned
	// A Close during the sync has left the closing to this call.
	if neededAgain && !h.final.Load() {
		h.users.Store(0)
		return false
	}
	return true
}

// victim returns an idle handle, preferably a clean one, after setting its users to notOpen. It returns nil if all are
// pinned or in use. The caller holds hs.mu.
func (hs *Handles) victim() *handle {
	passed := 0
	// The first round may only clear reference bits, and the second may pass only dirty files. The third takes those.
	for i := range 3 * len(hs.open) {
		if hs.hand >= len(hs.open) {
			hs.hand = 0
		}
		h := hs.open[hs.hand]
		switch {
		case h.pinned || h.used.Swap(false):
			// A pinned file could not be reopened, and a recently used one gets another round.
		case h.dirty.Load() && passed < dirtyLookahead && i < 2*len(hs.open):
			// Closing it would cost a sync.
			passed++
		case h.users.CompareAndSwap(0, notOpen):
			return h
		}
		hs.hand++
	}
	return nil
}

// acquire opens the file if necessary and prevents its eviction until release.
func (h *handle) acquire() (vfs.File, error) {
	// An open file is acquired without the lock that all logs share.
	for {
		users := h.users.Load()
		if users < 0 {
			break
		}
		if h.users.CompareAndSwap(users, users+1) {
			// Every read of a busy file comes here, and an atomic load is cheaper than storing the same value again.
			if !h.used.Load() {
				h.used.Store(true)
			}
			return h.file, nil
		}
	}
	hs := h.owner
	hs.mu.Lock()
	defer hs.mu.Unlock()
	if h.users.Load() < 0 && !h.final.Load() {
		// The file is still closed and is about to be opened, which needs room.
		hs.evict()
	}
	f, err := h.openLocked()
	for try := 0; outOfHandles(err) && try < outOfHandlesTries; try++ {
		// The rest of the process has exhausted the descriptor limit.
		if !hs.closeOne() {
			<-time.After(time.Millisecond) // wait for descriptors to be freed
		}
		f, err = h.openLocked()
	}
	return f, err
}

// openLocked is the slow path of acquire. The caller holds h.owner.mu.
func (h *handle) openLocked() (vfs.File, error) {
	hs := h.owner
	if h.final.Load() {
		return nil, ErrClosed
	}
	if h.users.Load() >= 0 { // opened concurrently; holding hs.mu prevents eviction
		h.users.Add(1)
		return h.file, nil
	}
	f, err := hs.openFile(h)
	if err != nil {
		return nil, err
	}
	h.file = f
	hs.insert(h)
	h.used.Store(true)
	h.users.Store(1)
	return f, nil
}

const outOfHandlesTries = 100

// outOfHandles reports whether err is EMFILE or ENFILE, which are transient and not disk failures.
func outOfHandles(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE)
}

func (hs *Handles) openFile(h *handle) (vfs.File, error) {
	return hs.fs.OpenFile(h.path(), h.kind.openFlag(), 0)
}

func (h *handle) path() string { return filepath.Join(h.dir, h.kind.name(h.base)) }

func (h *handle) release() {
	if h.users.Add(-1) == 0 && h.final.Load() {
		// Close was called while the file was in use.
		h.Close()
	}
}

func (h *handle) pin() {
	if _, err := h.acquire(); err != nil {
		return // the next read reports the error
	}
	h.owner.mu.Lock()
	h.pinned = true
	h.owner.mu.Unlock()
	h.release()
}

// Close closes the file once the calls in progress have finished.
func (h *handle) Close() error {
	hs := h.owner
	hs.mu.Lock()
	defer hs.mu.Unlock()
	h.final.Store(true)
	if !h.users.CompareAndSwap(0, notOpen) {
		return nil // already closed, or the last user will close it
	}
	f := h.file
	h.file = nil
	hs.remove(h)
	return f.Close()
}

func (h *handle) ReadAt(p []byte, off int64) (int, error) {
	f, err := h.acquire()
	if err != nil {
		return 0, err
	}
	defer h.release()
	return f.ReadAt(p, off)
}

func (h *handle) WriteAt(p []byte, off int64) (int, error) {
	f, err := h.acquireForWrite()
	if err != nil {
		return 0, err
	}
	defer h.release()
	return f.WriteAt(p, off)
}

func (h *handle) Truncate(size int64) error {
	f, err := h.acquireForWrite()
	if err != nil {
		return err
	}
	defer h.release()
	return f.Truncate(size)
}

func (h *handle) acquireForWrite() (vfs.File, error) {
	f, err := h.acquire()
	if err == nil {
		h.dirty.Store(true)
	}
	return f, err
}

// Sync also returns the error of a sync that failed during eviction.
func (h *handle) Sync() error {
	f, err := h.acquire()
	if err != nil {
		return err
	}
	defer h.release()
	h.syncing.RLock()
	defer h.syncing.RUnlock()
	// The kernel may have dropped the pages that it could not write, so another sync would succeed without them.
	if err := h.lost.Load(); err != nil {
		return *err
	}
	// The flag is cleared first, so that a write during the sync sets it again.
	h.dirty.Store(false)
	if err := f.Sync(); err != nil {
		h.dirty.Store(true)
		return err
	}
	return nil
}

// Size uses Stat if the file is not open.
func (h *handle) Size() (int64, error) {
	if h.users.Load() < 0 {
		info, err := h.owner.fs.Stat(h.path())
		if err != nil {
			return 0, err
		}
		return info.Size(), nil
	}
	f, err := h.acquire()
	if err != nil {
		return 0, err
	}
	defer h.release()
	return f.Size()
}

// Name returns the path used to reopen the file.
func (h *handle) Name() string { return h.path() }

// OSFile returns false, because the file may be evicted at any time. Use Lend.
func (h *handle) OSFile() (*os.File, bool) { return nil, false }

// Lend returns the underlying file, which stays open until done is called.
func (h *handle) Lend() (f *os.File, done func(), ok bool) {
	file, err := h.acquire()
	if err != nil {
		return nil, nil, false // the fallback read reports the error
	}
	if f, ok = file.OSFile(); !ok {
		h.release()
		return nil, nil, false
	}
	return f, h.release, true
}
