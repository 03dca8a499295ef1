package fsck

import (
	"testing"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/segment"
)

// Verify accepts a valid log and locates each kind of corruption.
func TestVerify(t *testing.T) {
	t.Parallel()
	sound := func() *tester {
		x := newTester(t, log.Config{SegmentBytes: 2000, IndexIntervalBytes: 300}).open()
		for i := range int32(30) {
			if _, err := x.try(idempotent(1, 0, i*2, 2, false), i/10, log.AppendOptions{}); err != nil {
				t.Fatal(err)
			}
		}
		return x.close()
	}
	x := sound()
	if p, err := Verify(x.fs, x.dir); err != nil || len(p) > 0 {
		t.Fatalf("%v %v", p, err)
	}
	for name, damage := range map[string]func(x *tester) string{
		"byte": func(x *tester) string { flip(x, 0, 4); return segment.LogName(0) },
		"index": func(x *tester) string {
			x.put(segment.IndexName(0), unhex("0000000100000007"))
			return segment.IndexName(0)
		},
		"time": func(x *tester) string {
			x.put(segment.TimeIndexName(0), unhex("0000000000000001 00000003"))
			return segment.TimeIndexName(0)
		},
		"topic id": func(x *tester) string {
			x.put(log.PartitionMetadataName, []byte("version: 0\n"))
			return log.PartitionMetadataName
		},
		"no topic id": func(x *tester) string { x.remove(log.PartitionMetadataName); return log.PartitionMetadataName },
		"snapshot": func(x *tester) string {
			x.put(segment.SnapshotName(60), []byte{1})
			return segment.SnapshotName(60)
		},
		"epochs": func(x *tester) string {
			x.put("leader-epoch-checkpoint", []byte("0\n1\n0 0\n"))
			return "leader-epoch-checkpoint"
		},
		"overlap": func(x *tester) string {
			appendTo(x, 0, at(batch(1, 100, ts0), 0))
			return segment.LogName(0)
		},
	} {
		x := sound()
		file := damage(x)
		p, err := Verify(x.fs, x.dir)
		if err != nil || len(p) == 0 || p[0].File != file {
			t.Errorf("%s: %v %v", name, p, err)
		}
	}
}

// Verify accepts a producer snapshot that refers to a segment's last batch after compaction has removed that batch.
func TestVerifyAcceptsAGapAtTheEndOfASegment(t *testing.T) {
	t.Parallel()
	size := len(idempotent(1, 0, 0, 2, false))
	x := newTester(t, log.Config{SegmentBytes: int32(2 * size)}).open()
	for i := range int32(3) {
		if _, err := x.try(idempotent(1, 0, i*2, 2, false), 0, log.AppendOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	x.close()
	both, err := vfs.ReadFile(x.fs, x.dir+"/"+segment.LogName(0))
	if err != nil || len(both) != 2*size {
		t.Fatal(len(both), err)
	}
	x.put(segment.LogName(0), both[:size])
	x.put(segment.TimeIndexName(0), nil)
	x.put(segment.IndexName(0), nil)
	if p, err := Verify(x.fs, x.dir); err != nil || len(p) != 1 {
		t.Errorf("in a log that was never compacted Verify found %v, want the gap: %v", p, err)
	}
	x.put(extension.FileRemoval, []byte("version: 0\nend: 0\nid: 0\n"))
	if p, err := Verify(x.fs, x.dir); err != nil || len(p) > 0 {
		t.Errorf("in a compacted log Verify found %v, want nothing: %v", p, err)
	}
}
