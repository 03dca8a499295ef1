package log

import (
	"reflect"
	"testing"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// The tail must predict the end that recovery finds, or quorum recovery would elect an incomplete replica.
func TestTailAgreesWithRecovery(t *testing.T) {
	t.Parallel()
	cfg := DefaultConfig()
	cfg.SegmentBytes, cfg.IndexIntervalBytes = 2000, 100
	for seed := range uint64(100) {
		x := newTester(t, cfg).open()
		recoveryPoint := int64(0)
		for i := range 30 {
			if _, err := x.try(batch(2, 100, ts0), int32(i/4), AppendOptions{}); err != nil {
				t.Fatal(err)
			}
			if i == int(seed%30) {
				if err := x.log.Flush(); err != nil {
					t.Fatal(err)
				}
				recoveryPoint = x.leo()
			}
		}
		crashed := x.fork(vfs.LoseSome, seed)
		x.close()
		tp := kafka.TopicPartition{Topic: "t"}
		points := FormatCheckpoint(map[kafka.TopicPartition]int64{tp: recoveryPoint})
		if err := vfs.WriteFileAtomic(crashed.fs, "/data/"+RecoveryPointCheckpoint, points); err != nil {
			t.Fatal(err)
		}
		tail, err := NewTailReader(crashed.fs, "/data").Read(crashed.dir, tp)
		end := crashed.open(recoverFrom(recoveryPoint)).leo()
		crashed.close()
		want := Tail{EndOffset: end, LastEpoch: int32((end - 1) / 8), CommittedEpoch: -1}
		if err != nil || !reflect.DeepEqual(tail, want) {
			t.Fatalf("seed %d: got %+v, %v; want %+v", seed, tail, err, want)
		}
	}
}

func TestTailListsTheEpochsAboveTheHighWatermark(t *testing.T) {
	t.Parallel()
	x := newTester(t, DefaultConfig()).open()
	for leaderEpoch := range int32(3) {
		if _, err := x.try(batch(2, 100, ts0), leaderEpoch, AppendOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	x.close()
	tp := kafka.TopicPartition{Topic: "t"}
	for checkpoint, want := range map[int64]Tail{
		2: {HighWatermark: 2, Uncommitted: []leaderepoch.Entry{{Epoch: 1, StartOffset: 2}, {Epoch: 2, StartOffset: 4}}},
		3: {HighWatermark: 3, CommittedEpoch: 1, Uncommitted: []leaderepoch.Entry{{Epoch: 2, StartOffset: 4}}},
		9: {HighWatermark: 6, CommittedEpoch: 2},
	} {
		data := FormatCheckpoint(map[kafka.TopicPartition]int64{tp: checkpoint})
		if err := vfs.WriteFileAtomic(x.fs, "/data/"+HighWatermarkCheckpoint, data); err != nil {
			t.Fatal(err)
		}
		want.EndOffset, want.LastEpoch = 6, 2
		if tail, err := NewTailReader(x.fs, "/data").Read(x.dir, tp); err != nil || !reflect.DeepEqual(tail, want) {
			t.Errorf("high watermark %d: got %+v, %v; want %+v", checkpoint, tail, err, want)
		}
	}
}

func TestTailFindsTheEpochsThatPowerLossTookFromTheCheckpoint(t *testing.T) {
	t.Parallel()
	x := newTester(t, DefaultConfig()).open()
	tp := kafka.TopicPartition{Topic: "t"}
	for e := range int32(2) {
		must(x.try(batch(2, 100, ts0), e, AppendOptions{}))
	}
	for name, content := range map[string][]byte{
		"/data/" + HighWatermarkCheckpoint:       FormatCheckpoint(map[kafka.TopicPartition]int64{tp: 2}),
		x.dir + "/" + leaderepoch.CheckpointName: leaderepoch.Format(must(leaderepoch.New(leaderepoch.Entry{}))),
	} {
		if err := vfs.WriteFileAtomic(x.fs, name, content); err != nil {
			t.Fatal(err)
		}
	}
	want := Tail{EndOffset: 4, LastEpoch: 1, HighWatermark: 2,
		Uncommitted: []leaderepoch.Entry{{Epoch: 1, StartOffset: 2}}}
	for _, state := range []string{"earlier", "missing"} {
		if state == "missing" {
			x.remove(leaderepoch.CheckpointName)
		}
		if tail, err := NewTailReader(x.fs, "/data").Read(x.dir, tp); err != nil || !reflect.DeepEqual(tail, want) {
			t.Errorf("%s checkpoint: got %+v, %v; want %+v", state, tail, err, want)
		}
	}
}
