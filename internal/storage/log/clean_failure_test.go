package log

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
)

// supersededLog returns a compacted log with four values of one key, each in a segment of its own.
func supersededLog(t *testing.T, valueBytes int) (*tester, *vfs.Fault) {
	one := keyed(ts0, record.BuilderOptions{}, kv{"k", strings.Repeat("v", valueBytes)})
	c := DefaultConfig()
	c.Cleanup, c.SegmentBytes = CleanupCompact, int32(len(one))
	x := newTester(t, c)
	faults := x.onFault()
	x.open()
	for range 4 {
		x.append(one)
	}
	return x.commit(), faults
}

func TestAnIOErrorOfTheCleanerFailsTheDirectoryAndLosesNoRecord(t *testing.T) {
	t.Parallel()
	for name, rule := range map[string]vfs.Rule{
		"read":   {Kind: vfs.OpRead, Name: ".log"},
		"create": {Kind: vfs.OpCreate, Name: ".log.cleaned"},
		"sync":   {Kind: vfs.OpSync, Name: ".log.cleaned"},
		"commit": {Kind: vfs.OpRename, Name: ".log.cleaned"},
	} {
		x, faults := supersededLog(t, 10)
		rule.Err = syscall.EIO
		faults.Add(rule)
		_, err := x.pass()
		if failure, ok := errors.AsType[*StorageError](err); !ok || !failure.Offline {
			t.Errorf("%s: the pass returned %v, want a failure of the directory", name, err)
		}
		got := x.crash(vfs.LoseUnsynced, 0).open(recoverFrom(4)).offsets()
		if want := []int64{0, 1, 2, 3}; !slices.Equal(got, want) {
			t.Errorf("%s: after a restart the log has the offsets %v, want %v", name, got, want)
		}
	}
}

func TestTheCleanerGivesWayToARepair(t *testing.T) {
	t.Parallel()
	for name, repair := range map[string]func(*Log){
		"in progress": func(l *Log) { l.compaction.rewriting.Lock() },
		"completed":   func(l *Log) { l.damage.repaired.Store(true) },
	} {
		x, _ := supersededLog(t, 10)
		repair(x.log)
		if _, err := x.pass(); err != errCleanAborted || len(x.offsets()) != 4 {
			t.Errorf("%s: the pass returned %v and left %v, want it to abort and leave 4 batches",
				name, err, x.offsets())
		}
	}
}

func TestTheCleanerCopiesABatchThatExceedsItsBuffer(t *testing.T) {
	t.Parallel()
	x, _ := supersededLog(t, cleanedBufSize)
	x.mustPass()
	expect(t, "the first record", nextRecord(x.viewUntilEnd(t), 0), 2)
	if got, want := x.offsets(), []int64{0, 1, 2, 3}; !slices.Equal(got, want) {
		t.Errorf("the log has batches at the offsets %v, want %v", got, want)
	}
}

func TestTheOffsetMapKeepsItsKeysWhenItGrows(t *testing.T) {
	t.Parallel()
	const from, keys = 1 << 20, 4 * firstSlots
	m := newOffsetMap(from, 2*from, 64<<20, 0.9)
	for i := range int64(keys) {
		m.put(fmt.Append(nil, i), from+i)
	}
	for i := range int64(keys) {
		if !m.newer(fmt.Append(nil, i), 0) {
			t.Fatalf("key %d does not supersede a record at offset 0, want it to", i)
		}
	}
	if m.newer([]byte("other"), 0) || int64(len(m.slots)) == m.maxSlots {
		t.Errorf("want no other key in the map, and fewer than %d slots; it has %d", m.maxSlots, len(m.slots))
	}
}
