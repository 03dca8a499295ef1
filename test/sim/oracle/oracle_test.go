package oracle

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"path"
	"slices"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
)

const segmentName = "t-0/00000000000000000000.log"

// batchAt returns a batch with one record, whose ID is its offset.
func batchAt(offset uint64) []byte {
	be := binary.BigEndian
	b := make([]byte, batchHeader)
	b = append(b, 28, 0, 0, 0, 1, 16) // a record of 14 bytes, without a key and with a value of 8 bytes
	b = append(be.AppendUint64(b, offset), 0)
	be.PutUint64(b, offset)
	be.PutUint32(b[8:], uint32(len(b)-12))
	b[16] = 2
	be.PutUint32(b[57:], 1)
	be.PutUint32(b[17:], crc32.Checksum(b[21:], castagnoli))
	return b
}

// journalRecord returns a record with one entry for segmentName.
func journalRecord(generation uint64, kind byte, position int, data []byte) []byte {
	be := binary.BigEndian
	entry := be.AppendUint16([]byte{kind}, uint16(len(segmentName)))
	entry = be.AppendUint64(append(entry, segmentName...), uint64(position))
	entry = append(be.AppendUint32(entry, uint32(len(data))), data...)
	record := append(be.AppendUint64(nil, generation), "anything"...)
	record = be.AppendUint32(record, crc32.Checksum(record, castagnoli))
	record = be.AppendUint32(record, uint32(len(entry)))
	record = be.AppendUint32(record, crc32.Checksum(entry, castagnoli))
	return append(record, entry...)
}

// copyOf reads t-0 from a disk that has these files in its first log directory.
func copyOf(t *testing.T, files map[string][]byte) Copy {
	t.Helper()
	disks := vfs.NewMem()
	for name, content := range files {
		name = path.Join(LogDirs[0], name)
		if err := errors.Join(disks.MkdirAll(path.Dir(name), 0o755), vfs.WriteFileAtomic(disks, name, content)); err != nil {
			t.Fatal(err)
		}
	}
	return new(Reader).CopyWithJournal(disks, "t-0", ReadJournal(disks))
}

func TestARecordInTheJournalCountsUnlessItIsTornOrCancelled(t *testing.T) {
	first := batchAt(0)
	appended := journalRecord(1, 1, len(first), slices.Concat(first[len(first)-journalOverlap:], batchAt(1)))
	for name, c := range map[string]struct {
		older, newer []byte
		want         bool
	}{
		"intact":    {older: appended, want: true},
		"torn":      {older: appended[:len(appended)-1]},
		"cancelled": {older: appended, newer: journalRecord(2, entryCancel, 0, nil)},
	} {
		read := copyOf(t, map[string][]byte{segmentName: first, ".stele-journal-0": c.newer, ".stele-journal-1": c.older})
		if got := read.Has(Sought{Offset: 1, ID: 1}); got != c.want {
			t.Errorf("%s: the copy has the record: %t, want %t", name, got, c.want)
		}
	}
}

// afterPowerLoss returns a partition in which broker 1 has lost offset 1 and was then elected. Broker 2 has the record.
func afterPowerLoss(t *testing.T) *Partition {
	whole := copyOf(t, map[string][]byte{segmentName: slices.Concat(batchAt(0), batchAt(1))})
	short := copyOf(t, map[string][]byte{segmentName: batchAt(0)})
	fault := PastCopy{Until: time.Unix(1, 0), Before: whole, ByFault: true, After: short}
	return &Partition{
		Eligible:  true,
		Hosts:     []History{{Past: []PastCopy{fault}, Present: short}, {Present: whole}},
		Elections: []Election{{Epoch: 1, Leader: 1, From: time.Unix(2, 0), To: time.Unix(3, 0), Replicas: []int32{1, 2}}},
	}
}

func TestALossIsExcusedOnlyIfNoCopyWasReachable(t *testing.T) {
	p, record := afterPowerLoss(t), Sought{Offset: 1, ID: 1}
	if loss, err := p.JudgeLoss(record, 0); err != nil || loss.Excuse != NoReachableCopy {
		t.Errorf("with broker 2 away, got %q and %v, want %q", loss.Excuse, err, NoReachableCopy)
	}
	p.Elections[0].Reachable = []int32{2}
	if loss, err := p.JudgeLoss(record, 0); err == nil {
		t.Errorf("with broker 2 reachable, got the excuse %q, want an error", loss.Excuse)
	}
}

// The simulator runs without garbage collection, so every allocation counts towards its peak memory.
func TestJudgingALossAllocatesNothingForEachSavedCopy(t *testing.T) {
	p := afterPowerLoss(t)
	p.Hosts[0].Past = slices.Repeat(p.Hosts[0].Past, 1000)
	allocations := testing.AllocsPerRun(3, func() {
		if _, err := p.JudgeLoss(Sought{Offset: 1, ID: 1}, 0); err != nil {
			t.Error(err)
		}
	})
	if allocations > 20 {
		t.Errorf("%.0f allocations with 1000 saved copies, want at most 20", allocations)
	}
}

func TestOnlyADirectoryWithoutATopicIDAndSegmentsCountsAsNeverCreated(t *testing.T) {
	for name, c := range map[string]struct {
		copy Copy
		want bool
	}{
		"no directory":                   {nil, false},
		"an empty directory":             {Copy{{}}, false},
		"only a topic ID":                {Copy{{Topic: kafka.UUID{1}}}, true},
		"only an empty segment":          {Copy{{segments: []*segment{{}}}}, true},
		"a move into an empty directory": {Copy{{}, {Topic: kafka.UUID{1}}}, true},
	} {
		if got := c.copy.WasCreated(); got != c.want {
			t.Errorf("with %s, WasCreated is %t, want %t", name, got, c.want)
		}
	}
}

func TestEpochsWithoutAnOffsetInTheRangeAreLeftOut(t *testing.T) {
	got := EpochsBetween([]EpochStart{{1, 0}, {2, 10}, {3, 20}}, 15, 20)
	if want := []EpochStart{{2, 15}}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
