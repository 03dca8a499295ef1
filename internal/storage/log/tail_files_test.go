package log

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/segment"
)

// closedFiles describes the files of a closed log.
type closedFiles struct {
	segments    map[int64][]byte
	epochs      []leaderepoch.Entry // nil: no checkpoint
	checkpoints map[string]int64
}

// write creates the files, and returns a function that reads their tail.
func (c closedFiles) write(t *testing.T) (read func() (Tail, error), p *diskProbe) {
	x := newTester(t, Config{})
	p = x.probed()
	succeed(t, p.MkdirAll(x.dir, 0o755))
	for base, data := range c.segments {
		x.put(segment.LogName(base), data)
	}
	if c.epochs != nil {
		x.put(leaderepoch.CheckpointName, leaderepoch.Format(epochsOf(t, c.epochs...)))
	}
	for name, offset := range c.checkpoints {
		data := FormatCheckpoint(map[kafka.TopicPartition]int64{firstPartition: offset})
		succeed(t, vfs.ReplaceFile(p, "/data/"+name, data))
	}
	reader := NewTailReader(p, "/data")
	return func() (Tail, error) { return reader.Read(x.dir, firstPartition) }, p
}

func TestTheTailOfALogWithIncompleteFiles(t *testing.T) {
	type segments = map[int64][]byte
	type checkpoints = map[string]int64
	const flushed, committed = RecoveryPointCheckpoint, HighWatermarkCheckpoint
	in := func(epoch int32, offset int64) []byte { return placedAt(exactly(100, ts0), offset, epoch) }
	startsAt := func(epoch int32, offset int64) []leaderepoch.Entry {
		return []leaderepoch.Entry{{Epoch: epoch, StartOffset: offset}}
	}
	for name, c := range map[string]struct {
		files closedFiles
		want  Tail
	}{
		"a gap that may have been flushed": {
			closedFiles{segments: segments{0: in(0, 0), 4: in(0, 4)}},
			Tail{EndOffset: 5, CommittedEpoch: -1},
		},
		"a gap above the recovery point": {
			closedFiles{segments{0: in(0, 0), 4: in(0, 4)}, nil, checkpoints{flushed: 0}},
			Tail{EndOffset: 1, CommittedEpoch: -1},
		},
		"damage in a flushed segment": {
			closedFiles{segments{0: []byte("torn"), 1: in(0, 1)}, nil, checkpoints{flushed: 1}},
			Tail{EndOffset: 2, CommittedEpoch: -1},
		},
		"an empty last segment and no epoch checkpoint": {
			closedFiles{segments{0: in(3, 0), 1: nil}, nil, checkpoints{flushed: 1, committed: 1}},
			Tail{EndOffset: 1, LastEpoch: 3, HighWatermark: 1, CommittedEpoch: -1},
		},
		"only deleted records": {
			closedFiles{segments: segments{4: nil}, epochs: startsAt(3, 4)},
			Tail{EndOffset: 4, LastEpoch: 3, CommittedEpoch: -1},
		},
		"an epoch but never a record": {
			closedFiles{segments: segments{0: nil}, epochs: startsAt(3, 0)},
			Tail{LastEpoch: -1, CommittedEpoch: -1},
		},
		"a last epoch without records": {
			closedFiles{segments{0: in(0, 0)}, append(startsAt(0, 0), startsAt(3, 1)...), checkpoints{committed: 1}},
			Tail{EndOffset: 1, HighWatermark: 1},
		},
		"records without an epoch": {
			closedFiles{segments: segments{0: in(-1, 0)}},
			Tail{EndOffset: 1, LastEpoch: -1, CommittedEpoch: -1},
		},
		"a negative base offset": {
			closedFiles{segments{0: slices.Concat(in(0, 0), in(1, -7), in(2, 2))}, nil, checkpoints{committed: 1}},
			Tail{EndOffset: 3, LastEpoch: 2, HighWatermark: 1, Uncommitted: startsAt(2, 2)},
		},
	} {
		read, _ := c.files.write(t)
		tail, err := read()
		expectCause(t, "the error with "+name, err, nil)
		expect(t, "the tail with "+name, fmt.Sprintf("%+v", tail), fmt.Sprintf("%+v", c.want))
	}
}

func TestReadingATailSkipsFlushedSegmentsAndReportsAnUnreadableOne(t *testing.T) {
	files := closedFiles{
		segments:    map[int64][]byte{0: recordsAt(0), 1: recordsAt(1, 2), 3: recordsAt(3)},
		checkpoints: map[string]int64{RecoveryPointCheckpoint: 2},
	}
	failEachOperation(func(arm func(*diskProbe) func() string) {
		read, p := files.write(t)
		outcome := arm(p)
		var err error
		reads := p.readsDuring(func() { _, err = read() })
		failed := outcome()
		if failed == "readdir" || strings.HasSuffix(failed, ".log") {
			expectEIOAfter(t, failed, err)
		} else {
			expectCause(t, "the error after "+failed, err, nil)
			expect(t, "the list of reads", reads, "1.log@0, 3.log@0")
		}
		expect(t, "the number of open files after "+failed, p.open.Load(), 0)
	})
}
