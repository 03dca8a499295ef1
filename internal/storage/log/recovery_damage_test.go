package log

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/segment"
)

// storedBatch is an undamaged batch and its place in the log.
type storedBatch struct {
	record.Batch
	segment int64
	pos     int
}

// stoppedLog is the disk image of a small log whose first flushedBatches batches are flushed.
type stoppedLog struct {
	*tester
	batches      []storedBatch
	flushed, end int64 // the recovery point, and the log end offset after recovery
	clean        bool
}

const flushedBatches = 5

// newStoppedLog writes two batches to a sealed segment and three to the next, flushes them and stops as specified.
func newStoppedLog(t *testing.T, shape, stop string) *stoppedLog {
	c := DefaultConfig()
	c.IndexIntervalBytes = 100
	bases := []int64{0, 2, 4, 6, 8, 10}
	content := func(i int) record.Batch { return batch(2, 90, ts0+int64(i)) }
	switch shape {
	case "compacted": // one flipped bit can close the gap before the last flushed batch, or only narrow it
		c.Cleanup, bases = CleanupCompact, []int64{1, 8, 20, 32, 50, 52}
	case "transactional":
		bases = []int64{0, 2, 3, 5, 6, 8}
		content = func(i int) record.Batch {
			return []record.Batch{
				idempotent(7, 0, 0, 2, true), marker(7, 0, false, 0), idempotent(7, 0, 2, 2, true),
				marker(7, 0, true, 0), idempotent(8, 0, 0, 2, true), marker(8, 0, false, 0),
			}[i]
		}
	}
	s := &stoppedLog{tester: newTester(t, c).open(), clean: stop == "clean"}
	roll := func() {
		s.log.mu.Lock()
		defer s.log.mu.Unlock()
		if err := s.log.roll(s.log.leo); err != nil {
			t.Fatal(err)
		}
	}
	write := func(i int) storedBatch {
		b := content(i)
		b.SetBaseOffset(bases[i])
		b.SetPartitionLeaderEpoch([]int32{1, 1, 2, 2, 3, 3}[i])
		stored := storedBatch{b, s.log.list.last().base, int(s.log.active.size)}
		must(s.log.AppendAsFollower(b, 3))
		s.batches = append(s.batches, stored)
		return stored
	}
	for i := range flushedBatches {
		if write(i); i == 1 {
			roll()
		}
	}
	s.flushed, s.end = s.commit().leo(), s.leo()
	if s.clean {
		s.close()
	} else if stop != "crash" {
		last := write(flushedBatches)
		if strings.Contains(stop, "roll") {
			roll()
		}
		if strings.Contains(stop, "torn") {
			s.put(segment.LogName(last.segment), s.file(segment.LogName(last.segment))[:last.pos+len(last.Batch)-5])
		} else {
			s.end = s.leo()
		}
	}
	return s
}

func (s *stoppedLog) reopen(x *tester, lastCopy bool) (err error) {
	o := x.options()
	o.RecoveryPoint, o.HighWatermark, o.Clean, o.LastCopy = s.flushed, s.flushed, s.clean, lastCopy
	x.log, err = Open(o)
	return err
}

// segments returns the content of the .log files.
func (x *tester) segments() map[string]string {
	files := map[string]string{}
	for _, name := range must(segment.ListFiles(x.fs, x.dir)) {
		if strings.HasSuffix(name, ".log") {
			files[name] = string(x.file(name))
		}
	}
	return files
}

// served returns the number of original batches that can be read, and an error if one is served with other offsets or
// records.
func (s *stoppedLog) served(x *tester) (n int, err error) {
	v := x.log.View()
	defer v.Release()
	for _, want := range s.batches {
		d, err := v.Read(want.BaseOffset(), v.EndOffset, 1, true)
		if err != nil || d.Length == 0 {
			continue
		}
		got := record.Batch(must(d.ReadAll(nil)))
		if err := got.VerifyCRC(); err != nil {
			return n, fmt.Errorf("read at offset %d: %w", want.BaseOffset(), err)
		}
		for _, b := range s.batches {
			if b.CRC() == got.CRC() && b.BaseOffset() != got.BaseOffset() {
				return n, fmt.Errorf("the batch of offset %d is served at %d", b.BaseOffset(), got.BaseOffset())
			}
		}
		if got.CRC() == want.CRC() {
			n++
		}
	}
	return n, nil
}

// staysInGap reports whether flipping a bit moves batch i only within the unused offsets around it.
func (s *stoppedLog) staysInGap(i, bit int) bool {
	b := s.batches[i].Clone()
	b[bit/8] ^= 1 << (bit % 8)
	from, to := s.batches[i].segment, s.flushed
	if i > 0 {
		from = s.batches[i-1].NextOffset()
	}
	if i+1 < flushedBatches {
		to = s.batches[i+1].BaseOffset()
		if next := s.batches[i+1].segment; next != s.batches[i].segment {
			to = next
		}
	}
	return bit < 64 && from <= b.BaseOffset() && b.NextOffset() <= to
}

// checkFlip flips one bit of flushed batch i and verifies the guarantees of docs/design/storage.md.
func (s *stoppedLog) checkFlip(i, bit int) error {
	x := s.fork(vfs.LoseNothing, 0)
	x.flip(s.batches[i].segment, s.batches[i].pos+bit/8, 1<<(bit%8))
	damaged, inGap := x.segments(), s.staysInGap(i, bit)
	err := s.reopen(x, true)
	if err == nil {
		switch {
		case x.leo() != s.end:
			return fmt.Errorf("the log opened with end offset %d, want %d", x.leo(), s.end)
		case inGap && i+1 < flushedBatches:
			return nil // undetectable
		case len(x.scrub()) == 0:
			return errors.New("neither recovery nor the scrub found the damage")
		}
		_, err := s.served(x)
		return err
	}
	if _, corrupt := errors.AsType[*CorruptError](err); !corrupt {
		return err
	}
	if !maps.Equal(x.segments(), damaged) {
		return errors.New("recovery changed the last copy")
	}
	if IsDamagedFlushed(err) {
		err = s.checkFollower(x.fork(vfs.LoseNothing, 0), i)
	}
	if err != nil {
		return err
	}
	losses := x.salvage(s.flushed, true)
	if err := s.reopen(x, true); err != nil {
		return fmt.Errorf("after salvaging %v: %w", losses, err)
	}
	if x.leo() < s.flushed || len(x.scrub()) > 0 {
		return fmt.Errorf("after salvaging %v: end offset %d, damage %v", losses, x.leo(), x.scrub())
	}
	// Two overlapping batches next to a gap do not show which of them has moved.
	if n, err := s.served(x); !s.cfg.Cleanup.Compacts() && (err != nil || n < flushedBatches-1) {
		return fmt.Errorf("after salvaging %v: %d batches are served: %v", losses, n, err)
	}
	return nil
}

// checkFollower verifies that a replica with another leader keeps only undamaged batches from before batch i.
func (s *stoppedLog) checkFollower(x *tester, i int) error {
	if err := s.reopen(x, false); err != nil {
		return fmt.Errorf("under another leader: %w", err)
	}
	if _, err := s.served(x); err != nil || x.leo() > s.batches[i].BaseOffset() || len(x.scrub()) > 0 {
		return fmt.Errorf("under another leader: end offset %d, damage %v: %v", x.leo(), x.scrub(), err)
	}
	return nil
}

func TestNoFlippedBitInFlushedDataReusesOffsetsOrDiscardsTheLastCopy(t *testing.T) {
	t.Parallel()
	for _, shape := range []string{"plain", "compacted", "transactional"} {
		for _, stop := range []string{"clean", "crash", "unflushed batch", "torn batch", "torn batch and roll"} {
			t.Run(shape+"/"+stop, func(t *testing.T) {
				t.Parallel()
				s := newStoppedLog(t, shape, stop)
				healthy := s.fork(vfs.LoseNothing, 0)
				if err := s.reopen(healthy, true); err != nil || healthy.leo() != s.end || len(healthy.scrub()) > 0 {
					t.Fatalf("the undamaged log: %v, events %v", err, healthy.events)
				}
				failures := 0
				for i, b := range s.batches[:flushedBatches] {
					for bit := range 8 * len(b.Batch) {
						if bit >= 8*(crcStart-4) && bit%61 != 0 { // the CRC covers these; a sample suffices
							continue
						}
						if err := s.checkFlip(i, bit); err != nil {
							t.Errorf("batch %d, byte %d, bit %d: %v", i, bit/8, bit%8, err)
							if failures++; failures == 5 {
								return
							}
						}
					}
				}
			})
		}
	}
}

func TestALastCopyWithMissingFlushedDataStaysOfflineUntilItIsSalvaged(t *testing.T) {
	t.Parallel()
	for name, damage := range map[string]func(x *tester){
		"ends inside a batch": func(x *tester) {
			x.put(segment.LogName(12), x.file(segment.LogName(12))[:3*replicaBatch+70])
		},
		"ends after a batch": func(x *tester) {
			x.put(segment.LogName(12), x.file(segment.LogName(12))[:3*replicaBatch])
		},
		"empty active segment":  func(x *tester) { x.put(segment.LogName(12), nil) },
		"active segment lost":   func(x *tester) { x.remove(segment.LogName(12)) },
		"all segments are lost": func(x *tester) { x.remove(segment.LogName(0)); x.remove(segment.LogName(12)) },
	} {
		for _, wasClean := range []bool{true, false} {
			s := &stoppedLog{tester: newReplica(t, 3).close(), flushed: 24, clean: wasClean}
			damage(s.tester)
			before := s.segments()
			if err := s.reopen(s.tester, true); !IsDamagedFlushed(err) || !maps.Equal(s.segments(), before) {
				t.Fatalf("%s, clean %v: %v", name, wasClean, err)
			}
			if err := s.reopen(s.fork(vfs.LoseNothing, 0), false); err != nil {
				t.Errorf("%s, clean %v, under another leader: %v", name, wasClean, err)
			}
			losses := s.salvage(24, true)
			if err := s.reopen(s.tester, true); err != nil || len(losses) != 1 || losses[0].To != 24 || s.leo() != 24 {
				t.Errorf("%s, clean %v: after salvaging %v: %v", name, wasClean, losses, err)
			}
		}
	}
}

func TestATornHeaderThatOverlapsTheLastFlushedBatchIsNotDamage(t *testing.T) {
	t.Parallel()
	s := newStoppedLog(t, "compacted", "torn batch")
	torn := s.batches[flushedBatches]
	s.flip(torn.segment, torn.pos+7, 4) // base offset 48
	if err := s.reopen(s.tester, true); err != nil || s.leo() != s.flushed {
		t.Error(err)
	}
}

// flushedBroker returns a broker whose log t-0 has 12 flushed and checkpointed records, and then 6 unflushed ones.
func flushedBroker(t *testing.T) (*broker, *vfs.Fault, *Log) {
	b := newBroker(t, "/d", "/e")
	f := vfs.NewFault(b.mem)
	b.fs = f
	o := b.options()
	o.Background = func(func()) {} // no flush after a roll
	b.dirs = must(OpenDirs(o))
	must(b.dirs.Load(context.Background(), keepAll))
	t.Cleanup(b.dirs.Abandon)
	l := b.create("t", 0, Config{SegmentBytes: 500, RetentionMs: 1000})
	b.produce("t", 0, 12)
	if err := errors.Join(l.Flush(), b.dirs.CheckpointPositions()); err != nil {
		t.Fatal(err)
	}
	b.produce("t", 0, 6)
	return b, f, l
}

func TestNoCrashMakesAHealthyLogLookDamaged(t *testing.T) {
	t.Parallel()
	tp := kafka.TopicPartition{Topic: "t"}
	for name, act := range map[string]func(b *broker, f *vfs.Fault, l *Log) error{
		"truncation": func(_ *broker, _ *vfs.Fault, l *Log) error { return l.TruncateTo(3, "test") },
		"restart below": func(_ *broker, _ *vfs.Fault, l *Log) error {
			return l.TruncateFullyAndStartAt(2, "test")
		},
		"restart above": func(_ *broker, _ *vfs.Fault, l *Log) error {
			return l.TruncateFullyAndStartAt(99, "test")
		},
		"log start advance": func(_ *broker, _ *vfs.Fault, l *Log) error { return l.AdvanceLogStart(17, "test") },
		"truncation below the log start": func(_ *broker, _ *vfs.Fault, l *Log) error {
			return errors.Join(l.AdvanceLogStart(17, "test"), l.TruncateTo(7, "test"))
		},
		"truncation on a full disk": func(_ *broker, f *vfs.Fault, l *Log) error {
			f.Add(vfs.Rule{Kind: vfs.OpWrite, Name: RecoveryPointCheckpoint, Count: -1, Err: syscall.ENOSPC})
			defer f.Clear()
			for range 2 {
				if err := l.TruncateTo(3, "test"); !IsFull(err) || l.Err() != nil {
					return fmt.Errorf("want a retriable error, got %v", err)
				}
			}
			return nil
		},
		"retention during a checkpoint": func(b *broker, f *vfs.Fault, l *Log) error {
			f.Add(vfs.Rule{Kind: vfs.OpWrite, Name: HighWatermarkCheckpoint, Before: func() {
				l.mu.Lock()
				defer l.mu.Unlock()
				l.moveLogStart(l.list.last().base, "test")
			}})
			err := b.dirs.CheckpointPositions()
			must(l.Retain(b.now.Add(time.Hour)))
			return err
		},
		"move to another directory": func(b *broker, _ *vfs.Fault, l *Log) error {
			future := must(b.dirs.CreateFuture(tp, "/e", 0))
			v := l.View()
			defer v.Release()
			for _, batch := range readAll(t, v) {
				must(future.AppendAsFollower(batch, 0))
			}
			return b.dirs.Promote(tp, func(*Log) {})
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b, f, l := flushedBroker(t)
			var images []*vfs.Mem
			crash := func() {
				images = append(images, b.mem.CrashClone(vfs.LoseNothing, 0), b.mem.CrashClone(vfs.LoseUnsynced, 0),
					b.mem.CrashClone(vfs.LoseSome, uint64(len(images))))
			}
			f.Watch(func(o vfs.Operation) *vfs.Failure {
				if o.Kind != vfs.OpRead && o.Kind != vfs.OpStat {
					crash()
				}
				return nil
			})
			if err := errors.Join(act(b, f, l), b.dirs.CheckpointPositions()); err != nil {
				t.Fatal(err)
			}
			crash()
			for i, image := range images {
				y := newBroker(t, b.paths...)
				y.fs = image
				d := must(OpenDirs(y.options()))
				failed, err := d.Load(context.Background(), func(kafka.TopicPartition, [16]byte) Verdict {
					return Verdict{Keep: true, LastCopy: true}
				})
				if d.Abandon(); err != nil || len(failed) > 0 {
					t.Fatalf("image %d of %d: %v, %v", i, len(images), err, failed)
				}
			}
		})
	}
}

// A sealed segment with only commits has no transaction index, so every start replays it.
func TestNoFlippedBitChangesTheOutcomeOfATransaction(t *testing.T) {
	t.Parallel()
	data, commit := idempotent(7, 0, 0, 2, true), marker(7, 0, true, 0)
	written := newTester(t, Config{SegmentBytes: 200, TimestampBeforeMaxMs: 1 << 60}).open()
	written.append(data)
	written.end(commit)
	written.append(idempotent(7, 0, 2, 2, true))
	written.end(marker(7, 0, true, 0))
	s := &stoppedLog{tester: written.commit().close(), flushed: 6, clean: true}
	for name, bit := range map[string]struct {
		at   int
		mask byte
	}{
		"the producer id": {50, 1}, "the transactional flag": {22, 0x10}, "the base offset": {7, 0x40},
		"the control flag": {len(data) + 22, 0x20}, "the marker type": {len(data) + record.HeaderSize + 8, 1},
	} {
		x := s.fork(vfs.LoseNothing, 0)
		x.flip(0, bit.at, bit.mask)
		if err := s.reopen(x, true); !IsDamagedFlushed(err) {
			t.Errorf("%s of the last copy: %v", name, err)
		} else if err := s.reopen(x, false); err != nil || x.leo() > 2 || len(x.aborted()) > 0 {
			t.Errorf("%s under another leader: %v", name, err)
		}
	}
}

func TestAFlippedEpochAboveTheRecoveryPointIsTruncatedLikeATornWrite(t *testing.T) {
	t.Parallel()
	for _, mask := range []byte{2, 4} { // epoch 3 becomes 1 or 7
		s := &stoppedLog{tester: newReplica(t, 3).close(), flushed: 12}
		s.flip(12, replicaBatch+15, mask)
		if err := s.reopen(s.tester, true); err != nil {
			t.Fatalf("mask %d: %v", mask, err)
		}
		if _, err := s.try(batch(1, 4, ts0), 3, AppendOptions{}); err != nil || s.leo() != 16 {
			t.Errorf("mask %d: end offset %d after an append: %v", mask, s.leo(), err)
		}
	}
}

func TestAnImpossibleLogStartOffsetDoesNotDeleteTheLastCopy(t *testing.T) {
	t.Parallel()
	x := newReplica(t, 3).close()
	o, before := x.options(), x.segments()
	o.Clean, o.LastCopy, o.RecoveryPoint, o.LogStart = true, true, 24, 91
	if _, err := Open(o); err == nil || !strings.Contains(err.Error(), LogStartCheckpoint) {
		t.Errorf("got %v, want an error that names the checkpoint", err)
	}
	if !maps.Equal(x.segments(), before) {
		t.Error("the segments were changed")
	}
}
