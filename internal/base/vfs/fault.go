package vfs

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// OpKind is a kind of file operation that a Fault can make fail.
type OpKind int

// Operation kinds. OpAny matches all except OpOpen, OpRead, OpStat and OpReadDir.
const (
	OpAny OpKind = iota
	OpOpen
	OpCreate
	OpWrite
	OpRead
	OpSync
	OpTruncate
	OpRename
	OpRemove
	OpMkdir
	OpSyncDir
	OpStat
	OpReadDir
)

var opNames = [...]string{"any", "open", "create", "write", "read", "sync", "truncate", "rename", "remove", "mkdir",
	"syncdir", "stat", "readdir"}

func (k OpKind) String() string { return opNames[k] }

func (k OpKind) changes() bool {
	return k != OpRead && k != OpStat && k != OpReadDir && k != OpOpen
}

// Rule makes matching operations fail.
type Rule struct {
	Kind OpKind
	// Name, if set, must be a substring of the path (of either path, for a rename).
	Name string
	// Skip is the number of matching operations that succeed first.
	Skip int
	// Count is the number of failures. 0 means one; negative means unlimited.
	Count int
	// Err is the injected error. nil means ENOSPC.
	Err error
	// Short is the number of bytes that a failing write still writes.
	Short int
	// Panic makes the operation panic instead of returning an error.
	Panic bool
	// Before, if set, is called before the operation instead of failing it. Tests use it to block.
	Before func()
}

// Operation describes a file system operation that is about to run.
type Operation struct {
	Kind OpKind
	// Name is the path. To is the target of a rename.
	Name, To string
	// Bytes is the length of a write.
	Bytes int
}

func (o Operation) String() string {
	if o.To != "" {
		return fmt.Sprintf("%s %s to %s", o.Kind, o.Name, filepath.Base(o.To))
	}
	return fmt.Sprintf("%s %s", o.Kind, o.Name)
}

// Failure is an error injected by a Watch callback.
type Failure struct {
	Err   error
	Short int // bytes that a failing write still writes
}

// Fault wraps an FS and injects failures. Rules may be changed concurrently with operations.
type Fault struct {
	inner FS
	watch atomic.Pointer[func(Operation) *Failure]
	mu    sync.Mutex
	rules []*faultRule
	trace []string
	keep  bool
	count int
	usage map[string][2]int64 // Usage overrides by directory
}

type faultRule struct {
	Rule
	seen, failed int
}

// NewFault wraps inner.
func NewFault(inner FS, rules ...Rule) *Fault {
	f := &Fault{inner: inner}
	for _, r := range rules {
		f.Add(r)
	}
	return f
}

// Add adds a rule.
func (f *Fault) Add(r Rule) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.rules = append(f.rules, &faultRule{Rule: r})
}

// Watch installs fn, which is called before the rules for every operation, including reads, on the operation's
// goroutine. A non-nil result fails the operation. The file system may be in use already.
func (f *Fault) Watch(fn func(Operation) *Failure) { f.watch.Store(&fn) }

// Clear drops all rules.
func (f *Fault) Clear() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.rules = nil
}

// Trace starts recording mutating operations and resets Changes.
func (f *Fault) Trace() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.keep, f.trace, f.count = true, nil, 0
}

// Operations returns the kind and path of each operation recorded since Trace.
func (f *Fault) Operations() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return append([]string(nil), f.trace...)
}

// Changes returns the number of mutating operations since Trace or creation.
func (f *Fault) Changes() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.count
}

// errPanicAfterWrite makes a write panic after writing Short bytes.
var errPanicAfterWrite = errors.New("injected panic")

// check returns the error to inject, if any, and the length of the partial write.
func (f *Fault) check(kind OpKind, names ...string) (short int, err error) {
	return f.checkBytes(kind, 0, names...)
}

func (f *Fault) checkBytes(kind OpKind, bytes int, names ...string) (short int, err error) {
	if watch := f.watch.Load(); watch != nil && *watch != nil {
		op := Operation{Kind: kind, Name: names[0], Bytes: bytes}
		if len(names) > 1 {
			op.To = names[1]
		}
		if failure := (*watch)(op); failure != nil {
			return failure.Short, &os.PathError{Op: kind.String(), Path: names[0], Err: failure.Err}
		}
	}
	f.mu.Lock()
	if kind.changes() {
		f.count++
		if f.keep {
			f.trace = append(f.trace, kind.String()+" "+strings.Join(names, " "))
		}
	}
	var hit *Rule
	for _, r := range f.rules {
		if !r.matches(kind, names) {
			continue
		}
		r.seen++
		limit := r.Count
		if limit == 0 {
			limit = 1
		}
		if r.seen <= r.Skip || (limit > 0 && r.failed >= limit) {
			continue
		}
		r.failed++
		hit = &r.Rule
		break
	}
	f.mu.Unlock()
	switch {
	case hit == nil:
		return 0, nil
	case hit.Before != nil:
		hit.Before()
		return 0, nil
	case hit.Panic && kind == OpWrite:
		return hit.Short, errPanicAfterWrite
	case hit.Panic:
		panic(fmt.Sprintf("injected panic: %s %s", kind, names[0]))
	case hit.Err != nil:
		return hit.Short, &os.PathError{Op: kind.String(), Path: names[0], Err: hit.Err}
	default:
		return hit.Short, &os.PathError{Op: kind.String(), Path: names[0], Err: syscall.ENOSPC}
	}
}

func (r *faultRule) matches(kind OpKind, names []string) bool {
	if (r.Kind == OpAny && !kind.changes()) || (r.Kind != OpAny && r.Kind != kind) {
		return false
	}
	if r.Name == "" {
		return true
	}
	for _, n := range names {
		if strings.Contains(n, r.Name) {
			return true
		}
	}
	return false
}

// OpenFile implements FS. Opening with O_CREATE counts as OpCreate, else as OpOpen.
func (f *Fault) OpenFile(name string, flag int, perm os.FileMode) (File, error) {
	kind := OpOpen
	if flag&os.O_CREATE != 0 {
		kind = OpCreate
	}
	if _, err := f.check(kind, name); err != nil {
		return nil, err
	}
	file, err := f.inner.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return &faultFile{File: file, fs: f, name: name}, nil
}

// ReadDir implements FS.
func (f *Fault) ReadDir(name string) ([]os.DirEntry, error) {
	if _, err := f.check(OpReadDir, name); err != nil {
		return nil, err
	}
	return f.inner.ReadDir(name)
}

// Stat implements FS.
func (f *Fault) Stat(name string) (os.FileInfo, error) {
	if _, err := f.check(OpStat, name); err != nil {
		return nil, err
	}
	return f.inner.Stat(name)
}

// Rename implements FS.
func (f *Fault) Rename(from, to string) error {
	if _, err := f.check(OpRename, from, to); err != nil {
		return err
	}
	return f.inner.Rename(from, to)
}

// Remove implements FS.
func (f *Fault) Remove(name string) error {
	if _, err := f.check(OpRemove, name); err != nil {
		return err
	}
	return f.inner.Remove(name)
}

// RemoveAll implements FS.
func (f *Fault) RemoveAll(name string) error {
	if _, err := f.check(OpRemove, name); err != nil {
		return err
	}
	return f.inner.RemoveAll(name)
}

// MkdirAll implements FS.
func (f *Fault) MkdirAll(name string, perm os.FileMode) error {
	if _, err := f.check(OpMkdir, name); err != nil {
		return err
	}
	return f.inner.MkdirAll(name, perm)
}

// SyncDir implements FS.
func (f *Fault) SyncDir(name string) error {
	if _, err := f.check(OpSyncDir, name); err != nil {
		return err
	}
	return f.inner.SyncDir(name)
}

// SetModTime implements FS. No failures are injected, since only retention without timestamps depends on it.
func (f *Fault) SetModTime(name string, t time.Time) error { return f.inner.SetModTime(name, t) }

// DenyOthers implements FS. No failures are injected, since no data depends on it.
func (f *Fault) DenyOthers(name string) error { return f.inner.DenyOthers(name) }

// Lock implements FS.
func (f *Fault) Lock(name string) (io.Closer, error) { return f.inner.Lock(name) }

// Usage implements FS.
func (f *Fault) Usage(dir string) (total, usable int64, err error) {
	if _, err := f.check(OpStat, dir); err != nil {
		return 0, 0, err
	}
	f.mu.Lock()
	override, ok := f.usage[dir]
	f.mu.Unlock()
	if ok {
		return override[0], override[1], nil
	}
	return f.inner.Usage(dir)
}

// SetUsage overrides the result of Usage for dir.
func (f *Fault) SetUsage(dir string, total, usable int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.usage == nil {
		f.usage = map[string][2]int64{}
	}
	f.usage[dir] = [2]int64{total, usable}
}

type faultFile struct {
	File
	fs   *Fault
	name string
}

func (f *faultFile) ReadAt(p []byte, off int64) (int, error) {
	if _, err := f.fs.check(OpRead, f.name); err != nil {
		return 0, err
	}
	return f.File.ReadAt(p, off)
}

func (f *faultFile) WriteAt(p []byte, off int64) (int, error) {
	short, err := f.fs.checkBytes(OpWrite, len(p), f.name)
	if err == nil {
		return f.File.WriteAt(p, off)
	}
	n, werr := f.File.WriteAt(p[:min(short, len(p))], off)
	if werr != nil {
		return n, werr
	}
	if err == errPanicAfterWrite {
		panic("injected panic: write " + f.name)
	}
	return n, err
}

func (f *faultFile) Truncate(size int64) error {
	if _, err := f.fs.check(OpTruncate, f.name); err != nil {
		return err
	}
	return f.File.Truncate(size)
}

func (f *faultFile) Sync() error {
	if _, err := f.fs.check(OpSync, f.name); err != nil {
		return err
	}
	return f.File.Sync()
}

func (f *faultFile) Size() (int64, error) {
	if _, err := f.fs.check(OpStat, f.name); err != nil {
		return 0, err
	}
	return f.File.Size()
}

// OSFile returns false, so that reads cannot bypass fault injection.
func (f *faultFile) OSFile() (*os.File, bool) { return nil, false }
