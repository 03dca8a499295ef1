package log

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
)

const (
	firstJournalFile = "/data/.stele-journal-0"
	journaledSegment = "/data/t-0/00000000000000000000.log"
)

// journaled is a log directory whose logs have flush.messages=1.
type journaled struct {
	*testing.T
	mem    *vfs.Mem
	fault  *vfs.Fault
	dirs   *Dirs
	config Config
	output bytes.Buffer
}

func withJournal(t *testing.T, test func(j *journaled)) {
	synctest.Test(t, func(t *testing.T) {
		j := &journaled{T: t, mem: vfs.NewMem(), config: DefaultConfig()}
		j.config.FlushMessages = 1
		j.start()
		defer func() { j.dirs.Abandon() }()
		test(j)
	})
}

func (j *journaled) must(err error) {
	j.Helper()
	if err != nil {
		j.Fatal(err)
	}
}

func (j *journaled) start() {
	j.Helper()
	j.fault = vfs.NewFault(j.mem)
	var err error
	j.dirs, err = OpenDirs(DirsOptions{
		FS: j.fault, Paths: []string{"/data"}, JournalBytes: 1 << 20, Logger: slog.New(slog.NewTextHandler(&j.output, nil)),
	})
	j.must(err)
	_, err = j.dirs.Load(j.Context(), func(kafka.TopicPartition, [16]byte) Verdict { return Verdict{Keep: true, Config: j.config} })
	j.must(err)
}

// losePower drops what is not synced. meanwhile, unless nil, runs before the next start.
func (j *journaled) losePower(meanwhile func()) {
	j.Helper()
	j.mem = j.mem.CrashClone(vfs.LoseUnsynced, 0)
	j.dirs.Abandon()
	if meanwhile != nil {
		meanwhile()
	}
	j.start()
}

// log returns a partition of the topic t, which it creates if necessary.
func (j *journaled) log(partition int32) *Log {
	j.Helper()
	if l, ok := j.dirs.Log("t", partition); ok {
		return l
	}
	l, err := j.dirs.Create(kafka.TopicPartition{Topic: "t", Partition: partition}, [16]byte{1}, j.config, "", true)
	j.must(err)
	return l
}

func batchWithValue(value string) record.Batch {
	b := record.NewBuilder(record.BuilderOptions{})
	_ = b.Append(1, nil, []byte(value), nil) // a small record always fits
	return b.Bytes()
}

// write appends one batch for each word to t-0, and waits until each is acknowledged.
func (j *journaled) write(words string) {
	j.Helper()
	for word := range strings.FieldsSeq(words) {
		_, err := j.log(0).AppendAsLeader(batchWithValue(word), 0, AppendOptions{Deferred: true})
		j.must(err)
		synctest.Wait()
		j.wantAcknowledged(j.log(0))
	}
}

func (j *journaled) wantAcknowledged(l *Log) {
	j.Helper()
	v := l.View()
	defer v.Release()
	if v.AckEnd != v.EndOffset {
		j.Fatalf("t-%d is acknowledged up to %d, want %d; the log's error is %v", l.Partition(), v.AckEnd, v.EndOffset, l.Err())
	}
}

// want checks that t-0 has exactly the batches that write makes of words.
func (j *journaled) want(words string) {
	j.Helper()
	v := j.log(0).View()
	defer v.Release()
	var got, want []uint32
	j.must(v.Scan(0, v.EndOffset, func(b record.Batch) error { got = append(got, b.CRC()); return nil }))
	for word := range strings.FieldsSeq(words) {
		want = append(want, batchWithValue(word).CRC())
	}
	if !slices.Equal(got, want) {
		j.Errorf("the log has the batches %x, want %x (%s)\n%s", got, want, words, &j.output)
	}
}

func (j *journaled) wantDamageReported(want bool) {
	j.Helper()
	if got := strings.Contains(j.output.String(), "reason=journal-damaged"); got != want {
		j.Errorf("damage reported: %t, want %t\n%s", got, want, &j.output)
	}
	if kept := j.dirs.DamagedJournals(); (len(kept) > 0) != want {
		j.Errorf("the files %v are kept, want some: %t", kept, want)
	}
}

func (j *journaled) read(path string) []byte {
	j.Helper()
	data, err := vfs.ReadFile(j.mem, path)
	j.must(err)
	return data
}

func (j *journaled) hasJournal() bool {
	_, err := j.mem.Stat(firstJournalFile)
	return err == nil
}

func TestAcknowledgedBatchesSurviveAPowerLossInTheJournal(t *testing.T) {
	withJournal(t, func(j *journaled) {
		j.write("a b c")
		j.must(j.dirs.CheckpointPositions())
		j.losePower(func() {
			if size := len(j.read(journaledSegment)); size != 0 {
				j.Fatalf("the segment has %d synced bytes, want even its first batch to go through the journal", size)
			}
		})
		j.want("a b c")
		j.wantDamageReported(false)
		j.losePower(nil) // the journal is gone now
		j.want("a b c")
	})
}

func TestLogsThatFlushDuringASyncShareTheNext(t *testing.T) {
	withJournal(t, func(j *journaled) {
		const partitions = 200
		appendTo := func(from, to int32) {
			for p := from; p < to; p++ {
				_, err := j.log(p).AppendAsLeader(batchWithValue("a"), 0, AppendOptions{Deferred: true})
				j.must(err)
			}
			synctest.Wait()
		}
		appendTo(0, partitions)
		j.must(j.log(0).Flush())
		appendTo(0, 1)
		want := j.dirs.Journals()
		want.Flushes += partitions
		want.Syncs += 2
		var syncs atomic.Int32
		diskAnswers := make(chan struct{})
		j.fault.Watch(func(op vfs.Operation) *vfs.Failure {
			if op.Kind == vfs.OpSync {
				syncs.Add(1)
				<-diskAnswers
			}
			return nil
		})
		appendTo(0, 1)
		appendTo(1, partitions)
		if point := j.log(0).RecoveryPoint(); point != 2 {
			j.Errorf("the recovery point is %d during the sync, want 2", point)
		}
		close(diskAnswers)
		synctest.Wait()
		for p := range int32(partitions) {
			j.wantAcknowledged(j.log(p))
		}
		if got := j.dirs.Journals(); syncs.Load() != 2 || got != want {
			j.Errorf("%d syncs, counted as %+v, want 2 for %d flushes", syncs.Load(), got, partitions)
		}
	})
}

func TestAReplayBringsNoRemovedBatchBack(t *testing.T) {
	t.Run("truncated", func(t *testing.T) {
		withJournal(t, func(j *journaled) {
			j.write("a b c d")
			j.must(j.log(0).TruncateTo(2, "test"))
			j.losePower(nil)
			j.want("a b")
		})
	})
	t.Run("truncated and written again", func(t *testing.T) {
		withJournal(t, func(j *journaled) {
			j.write("a b c d")
			j.must(j.log(0).TruncateTo(1, "test"))
			j.write("x y")
			j.losePower(nil)
			j.want("a x y")
			j.wantDamageReported(false)
		})
	})
	t.Run("deleted and created again", func(t *testing.T) {
		withJournal(t, func(j *journaled) {
			j.write("a b c")
			j.must(j.dirs.Delete(kafka.TopicPartition{Topic: "t"}, Delete))
			j.write("a")
			j.losePower(nil)
			j.want("a")
		})
	})
}

func TestOnlyARunningNodeWithSyncedTopicsHasAJournal(t *testing.T) {
	withJournal(t, func(j *journaled) {
		j.log(0).SetConfig(DefaultConfig())
		j.write("a b c")
		if j.hasJournal() {
			j.Error("a topic without flush.messages has created a journal")
		}
		j.log(0).SetConfig(j.config)
		j.write("d e")
		if !j.hasJournal() {
			j.Error("a topic with flush.messages=1 has created no journal")
		}
		j.must(j.dirs.Close(j.Context(), 1))
		j.losePower(func() {
			if j.hasJournal() {
				j.Error("a clean shutdown has left the journal, which Kafka would not replay")
			}
		})
		j.want("a b c d e")
	})
}

func TestFlushesContinueOnADiskWithoutRoomForTheJournal(t *testing.T) {
	withJournal(t, func(j *journaled) {
		j.write("a b")
		j.fault.Watch(func(op vfs.Operation) *vfs.Failure {
			if op.Kind == vfs.OpWrite && strings.Contains(op.Name, "journal") {
				return &vfs.Failure{Err: syscall.ENOSPC}
			}
			return nil
		})
		j.write("c d")
		j.must(j.log(0).TruncateTo(3, "test"))
		j.losePower(nil)
		j.want("a b c")
	})
}

func TestAReplayLeavesASegmentAloneThatSomeoneElseHasWritten(t *testing.T) {
	for name, words := range map[string]string{"other batch at the position": "a x", "other bytes before it": "something-else"} {
		t.Run(name, func(t *testing.T) {
			var other []byte
			withJournal(t, func(j *journaled) {
				j.write(words)
				other = j.read(journaledSegment)
			})
			withJournal(t, func(j *journaled) {
				j.write("a b c")
				j.losePower(func() { j.must(vfs.WriteFileAtomic(j.mem, journaledSegment, other)) })
				j.want(words)
				j.wantDamageReported(true)
			})
		})
	}
}

func TestAJournalIsIgnoredAfterACleanShutdownOfAnotherProgram(t *testing.T) {
	withJournal(t, func(j *journaled) {
		j.write("a b")
		j.losePower(func() { j.must(vfs.WriteFileAtomic(j.mem, "/data/"+CleanShutdownName, nil)) })
		j.want("")
		j.wantDamageReported(true)
	})
}

// A sector can end inside the offset of a batch, which its CRC does not cover.
func TestAReplayCompletesABatchWithATornOffset(t *testing.T) {
	withJournal(t, func(j *journaled) {
		j.write("a b c")
		whole := j.read(journaledSegment)
		torn := slices.Clone(whole)
		clear(torn[len(batchWithValue("a")):][:8])
		j.losePower(func() { j.must(vfs.WriteFileAtomic(j.mem, journaledSegment, torn)) })
		if got := j.read(journaledSegment); !bytes.Equal(got, whole) {
			j.Errorf("the segment has %x, want %x", got, whole)
		}
	})
}

func TestDamageInTheJournalIsReportedButATornEndIsNot(t *testing.T) {
	for damaged, want := range map[string]string{"second": "first", "third": "first second"} {
		withJournal(t, func(j *journaled) {
			j.write("first")
			j.must(j.log(0).Flush())
			j.write("second third")
			j.losePower(func() {
				changed := bytes.Replace(j.read(firstJournalFile), []byte(damaged), bytes.ToUpper([]byte(damaged)), 1)
				j.must(vfs.WriteFileAtomic(j.mem, firstJournalFile, changed))
			})
			j.want(want)
			j.wantDamageReported(damaged == "second")
		})
	}
}

func TestADamagedCancellationBringsNoBatchBackAndIsReported(t *testing.T) {
	cancellation := journalEntry{kind: entryCancel, segment: "t-0/00000000000000000000.log"}.appendHeader(nil, 0)
	for name, position := range map[string]func(file []byte) int{
		"in its record":    func(file []byte) int { return bytes.Index(file, cancellation) + 5 },
		"in the file's ID": func([]byte) int { return 10 },
	} {
		t.Run(name, func(t *testing.T) {
			withJournal(t, func(j *journaled) {
				j.write("a b c")
				j.must(j.log(0).TruncateTo(1, "test"))
				for range 2 { // so that the cancellation is not the last record
					_, err := j.log(1).AppendAsLeader(batchWithValue("x"), 0, AppendOptions{Deferred: true})
					j.must(err)
					synctest.Wait()
				}
				j.losePower(func() {
					file := j.read(firstJournalFile)
					file[position(file)] ^= 1
					j.must(vfs.WriteFileAtomic(j.mem, firstJournalFile, file))
				})
				j.want("a")
				j.wantDamageReported(true)
			})
		})
	}
}

func TestTheOtherFileShowsWhetherAFileWithADamagedIDIsTheNewerOne(t *testing.T) {
	fileOf := func(generation uint64) []byte {
		record := journalEntry{kind: entryCancel, segment: "t-0/0.log"}.appendHeader(make([]byte, journalHeaderSize), 0)
		sealJournalRecord(record, newJournalID(generation, [8]byte{7}))
		return slices.Concat(record, record)
	}
	for generation, wantNewer := range map[uint64]bool{4: false, 6: true} {
		damaged := fileOf(generation)
		damaged[10] ^= 1
		if got := parseJournalFile(damaged, fileOf(5)); !got.damaged || (got.generation > 5) != wantNewer {
			t.Errorf("generation %d beside 5: got %+v, want damage, and newer: %t", generation, got, wantNewer)
		}
	}
}

// The kernel drops the pages of a failed write, and the next sync succeeds without them.
func TestTheJournalKeepsItsBatchesAfterASyncOfTheirSegmentHasFailed(t *testing.T) {
	for name, fail := range map[string]func(*Log) error{
		"in a flush":      (*Log).Flush,
		"in a truncation": func(l *Log) error { return l.TruncateTo(2, "test") },
	} {
		t.Run(name, func(t *testing.T) {
			withJournal(t, func(j *journaled) {
				j.write("a b c")
				var failed atomic.Bool
				j.fault.Watch(func(op vfs.Operation) *vfs.Failure {
					if op.Kind == vfs.OpSync && !failed.Swap(true) {
						return &vfs.Failure{Err: syscall.ENOSPC}
					}
					return nil
				})
				if err := fail(j.log(0)); err == nil || j.log(0).Err() == nil {
					j.Fatalf("got %v, want an error that takes the log offline", err)
				}
				_ = j.dirs.Close(j.Context(), 1) // it may report the failure again
				j.losePower(func() {
					j.must(vfs.WriteFileAtomic(j.mem, journaledSegment, j.read(journaledSegment)[:len(batchWithValue("a"))]))
				})
				j.want("a b c")
			})
		})
	}
}

// An upgraded node may find the journal of the version before it.
func TestTheJournalOfVersion010IsReadable(t *testing.T) {
	text, err := os.ReadFile("testdata/journal-0.1.0.hex")
	if err != nil {
		t.Fatal(err)
	}
	file, err := hex.DecodeString(strings.Join(strings.Fields(string(text)), ""))
	if err != nil {
		t.Fatal(err)
	}
	got := fmt.Sprintf("%+v", parseJournalFile(file, nil))
	want := fmt.Sprintf("%+v", journalContent{generation: 3, entries: []journalEntry{
		{kind: entryAppend, segment: "t-0/0.log", position: 70, data: []byte("sixteen bytes...batches")},
		{kind: entryCancel, segment: "t-0/0.log"},
	}})
	if got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func FuzzJournalFile(f *testing.F) {
	f.Add(journalEntry{kind: entryCancel, segment: "t-0/0.log"}.appendHeader(nil, 0))
	f.Fuzz(func(_ *testing.T, entries []byte) {
		file := append(make([]byte, journalHeaderSize), entries...)
		sealJournalRecord(file, newJournalID(1, [8]byte{}))
		parseJournalFile(file, nil)
		parseJournalFile(entries, file)
	})
}
