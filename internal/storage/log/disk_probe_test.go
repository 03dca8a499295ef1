package log

import (
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
)

// diskProbe is a file system that records what a single goroutine does with it, and can interrupt one operation.
type diskProbe struct {
	countingFS
	fault      *vfs.Fault
	operations []string // as describeOperation writes them
	logReads   []string // "0.log@100" is a read of segment 0 from byte 100 on
	interrupt  func(operation string) error
}

// probed puts the tester on a diskProbe. It must precede open.
func (x *tester) probed() *diskProbe {
	p := &diskProbe{fault: vfs.NewFault(x.mem)}
	p.countingFS = countingFS{p.fault, &atomic.Int64{}}
	p.fault.Watch(func(o vfs.Operation) *vfs.Failure {
		operation := describeOperation(o)
		p.operations = append(p.operations, operation)
		if p.interrupt != nil {
			if err := p.interrupt(operation); err != nil {
				return &vfs.Failure{Err: err}
			}
		}
		return nil
	})
	x.fs = p
	return p
}

// openProbed returns a new log on a diskProbe.
func openProbed(t *testing.T, c Config, change ...func(*Options)) (*tester, *diskProbe) {
	x := newTester(t, c)
	p := x.probed()
	return x.open(change...), p
}

// describeOperation returns a text such as "sync 12.log" or "syncdir".
func describeOperation(o vfs.Operation) string {
	if o.Kind == vfs.OpSyncDir || o.Kind == vfs.OpReadDir {
		return o.Kind.String()
	}
	return o.Kind.String() + " " + unpaddedName(o.Name)
}

// unpaddedName returns the name of a file without the leading zeros of its offset.
func unpaddedName(path string) string {
	name := strings.TrimLeft(filepath.Base(path), "0")
	if strings.HasPrefix(name, ".") {
		return "0" + name
	}
	return name
}

func (p *diskProbe) OpenFile(name string, flag int, perm os.FileMode) (vfs.File, error) {
	f, err := p.countingFS.OpenFile(name, flag, perm)
	if err != nil || !strings.HasSuffix(name, ".log") {
		return f, err
	}
	return probedLogFile{f, p}, nil
}

type probedLogFile struct {
	vfs.File
	probe *diskProbe
}

func (f probedLogFile) ReadAt(b []byte, pos int64) (int, error) {
	f.probe.logReads = append(f.probe.logReads, fmt.Sprintf("%s@%d", unpaddedName(f.Name()), pos))
	return f.File.ReadAt(b, pos)
}

// during returns the operations of step that start with prefix, separated by commas.
func (p *diskProbe) during(prefix string, step func()) string {
	p.operations = nil
	step()
	others := func(operation string) bool { return !strings.HasPrefix(operation, prefix) }
	return strings.Join(slices.DeleteFunc(p.operations, others), ", ")
}

// readsDuring returns where step reads segment files, separated by commas.
func (p *diskProbe) readsDuring(step func()) string {
	p.logReads = nil
	step()
	return strings.Join(p.logReads, ", ")
}

// before calls step ahead of the next operation that starts with prefix. An error of step fails that operation.
func (p *diskProbe) before(prefix string, step func() error) {
	p.interrupt = func(operation string) error {
		if !strings.HasPrefix(operation, prefix) {
			return nil
		}
		p.interrupt = nil
		return step()
	}
}

// failNext fails the next operation that starts with prefix.
func (p *diskProbe) failNext(prefix string, err error) { p.before(prefix, func() error { return err }) }

// failEachOperation runs a scenario once for each of its file operations, which fails with EIO. The scenario calls arm
// when its preparation is done, and gets a function that names the failed operation, or returns "" in the last run.
func failEachOperation(scenario func(arm func(*diskProbe) (failed func() string))) {
	for n, reached := 0, true; reached; n++ {
		reached = false
		scenario(func(p *diskProbe) func() string {
			seen, failed := 0, ""
			p.interrupt = func(operation string) error {
				seen++
				if seen <= n {
					return nil
				}
				p.interrupt = nil
				reached, failed = true, operation
				return syscall.EIO
			}
			return func() string {
				p.interrupt = nil
				return failed
			}
		})
	}
}

// expectEIOAfter requires the error EIO if an operation has failed, and none otherwise.
func expectEIOAfter(t *testing.T, failed string, err error) {
	t.Helper()
	if failed == "" {
		succeed(t, err)
		return
	}
	expectCause(t, fmt.Sprintf("the error after %q failed", failed), err, syscall.EIO)
}

// expectCause reports an error that does not match want, which may be nil.
func expectCause(t *testing.T, what string, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("%s is %v, want %v", what, err, want)
	}
}

// expectPrinted compares the default format of got with want.
func expectPrinted(t *testing.T, what string, got any, want string) {
	t.Helper()
	expect(t, what, fmt.Sprint(got), want)
}

// segmentsOf returns a configuration with room for n batches of 100 bytes per segment. All but the first are indexed.
func segmentsOf(n int32) Config {
	c := DefaultConfig()
	c.SegmentBytes = n * 100
	c.IndexIntervalBytes = 0
	return c
}

// placedAt returns a copy of b as a leader of the given epoch stores it at offset.
func placedAt(b record.Batch, offset int64, epoch int32) record.Batch {
	b = b.Clone()
	b.SetBaseOffset(offset)
	b.SetPartitionLeaderEpoch(epoch)
	return b
}

// recordsAt returns a batch of 100 bytes in epoch 0 for each offset. Its one record has the timestamp ts0+offset.
func recordsAt(offsets ...int64) (data []byte) {
	template := exactly(100, ts0)
	for _, offset := range offsets {
		b := placedAt(template, offset, 0)
		b.SetMaxTimestamp(record.LogAppendTime, ts0+offset)
		data = append(data, b...)
	}
	return data
}

// recordsBetween is recordsAt for the offsets [from, to).
func recordsBetween(from, to int64) []byte {
	var offsets []int64
	for offset := from; offset < to; offset++ {
		offsets = append(offsets, offset)
	}
	return recordsAt(offsets...)
}

// replicate appends batches as a follower, in one call.
func (x *tester) replicate(batches ...[]byte) AppendInfo {
	x.t.Helper()
	info, err := x.log.AppendAsFollower(slices.Concat(batches...), math.MaxInt32)
	if err != nil {
		x.t.Fatalf("the follower's append returned %v, want no error", err)
	}
	return info
}

// segmentBases returns the base offsets of the segments, such as "[0 12]".
func (x *tester) segmentBases() string {
	v := x.log.View()
	defer v.Release()
	var bases []int64
	for _, s := range v.Segments() {
		bases = append(bases, s.BaseOffset)
	}
	return fmt.Sprint(bases)
}

// filesWith returns the unpadded names of the log's files that contain part, separated by spaces.
func (x *tester) filesWith(part string) string {
	var names []string
	for _, entry := range must(x.mem.ReadDir(x.dir)) {
		if strings.Contains(entry.Name(), part) {
			names = append(names, unpaddedName(entry.Name()))
		}
	}
	return strings.Join(names, " ")
}

// newestEvent returns the latest event of a kind, or the zero value.
func (x *tester) newestEvent(kind EventKind) Event {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, e := range slices.Backward(x.events) {
		if e.Kind == kind {
			return e
		}
	}
	return Event{}
}

// overwrite changes bytes of a file in place, so that those who have it open see them.
func (x *tester) overwrite(name string, pos int64, data []byte) {
	f := must(x.mem.OpenFile(x.dir+"/"+name, os.O_RDWR|os.O_CREATE, 0o644))
	must(f.WriteAt(data, pos))
	if err := f.Close(); err != nil {
		x.t.Fatal(err)
	}
}

// largeSegmentBatches is the number of batches from which a sealed segment keeps its indexes only in their files.
const largeSegmentBatches = inMemoryIndexEntries + 2

var largeSegmentRecords = recordsBetween(0, largeSegmentBatches+1)

// withLargeSegment returns a log with a sealed segment of largeSegmentBatches batches, and one batch after it.
func withLargeSegment(t *testing.T, change ...func(*Options)) (*tester, *diskProbe) {
	x, p := openProbed(t, segmentsOf(largeSegmentBatches), change...)
	x.replicate(largeSegmentRecords)
	return x, p
}

// Positions of fields in a batch.
const (
	lowestBaseOffsetByte = 7
	magicByte            = 16
)

// beyondIndexRange is the lowest offset that a segment with base offset 0 cannot index.
const beyondIndexRange = int64(math.MaxInt32) + 1
