package coordinator

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/segment"
)

// newReplicas returns a replica manager for broker 1 that does not fetch.
func newReplicas(t *testing.T, fs vfs.FS) (*replica.Manager, *log.Dirs) {
	t.Helper()
	quiet := slog.New(slog.DiscardHandler)
	dirs, err := log.OpenDirs(log.DirsOptions{FS: fs, Paths: []string{"/data"}, Logger: quiet})
	if err != nil {
		t.Fatal(err)
	}
	replicas := replica.New(replica.Options{BrokerID: 1, Dirs: dirs, Logger: quiet,
		TopicConfig: func(*metadata.Image, string) replica.TopicConfig { return replica.TopicConfig{MinISR: 1} }})
	t.Cleanup(func() { _ = replicas.Close(context.Background(), -1) })
	if err := replicas.Load(t.Context(), metadata.EmptyImage()); err != nil {
		t.Fatal(err)
	}
	return replicas, dirs
}

// offsetsLedBy is a cluster whose __consumer_offsets has one partition, on brokers 1 and 2.
func offsetsLedBy(t *testing.T, leader, epoch int32) *metadata.Image {
	t.Helper()
	delta, id, both := metadata.NewDelta(metadata.EmptyImage()), kafka.UUID{1}, []int32{1, 2}
	for i, rec := range []metadata.Record{
		&metadata.TopicRecord{Name: kafka.GroupTopic, TopicID: id},
		&metadata.PartitionRecord{
			TopicID: id, Replicas: both, ISR: both, Leader: leader, LeaderEpoch: epoch, PartitionEpoch: epoch,
		},
	} {
		if err := delta.Replay(rec, int64(i)); err != nil {
			t.Fatal(err)
		}
	}
	return delta.Apply(1, 0)
}

// A replica becomes a follower before its shard is unloaded. Its high watermark then covers the new leader's records
// and must not commit the shard's own (P9).
func TestFollowersHighWatermarkCommitsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		replicas, dirs := newReplicas(t, vfs.NewMem())
		r := New(Options{Logger: slog.New(slog.DiscardHandler)})
		defer r.Close()
		leading, following := offsetsLedBy(t, 1, 0), offsetsLedBy(t, 2, 1)
		replicas.Apply(leading, nil)
		r.Apply(1, replicas, leading, nil)
		synctest.Wait()
		answered := make(chan error, 1)
		go func() {
			req := commitOf("g", 0, 5, 3)
			req.Topics[0].Topic = kafka.GroupTopic // the only topic in the image
			reply, err := r.OffsetCommit(t.Context(), group.RequestContext{}, req)
			if err == nil {
				err = commitError(reply)
			}
			answered <- err
		}()
		synctest.Wait()

		replicas.Apply(following, nil)
		l, _ := dirs.Log(kafka.GroupTopic, 0)
		if err := l.TruncateTo(0, "diverged"); err != nil {
			t.Fatal(err)
		}
		theirs := record.NewEndTxnBatch(record.EndTxnMarker{ProducerID: 7}, 0)
		theirs.SetPartitionLeaderEpoch(1)
		if _, err := l.AppendAsFollower(theirs, 1); err != nil {
			t.Fatal(err)
		}
		l.SetHighWatermark(1)
		r.shards[0].wake <- struct{}{}
		synctest.Wait()

		if reply, err := r.OffsetFetch(t.Context(), fetchOf("g"), false); err == nil && len(reply.Topics) > 0 {
			t.Errorf("an offset that is in no log is visible: %+v", reply)
		}
		r.Apply(1, replicas, following, nil)
		if err := <-answered; !errors.Is(err, group.ErrNotCoordinator) {
			t.Errorf("the commit that was cut off is answered with %v", err)
		}
	})
}

// A shard is loaded without a new election when its log is created late, after a full disk.
func TestShardIsLoadedWhenItsLogComesLate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fault := vfs.NewFault(vfs.NewMem())
		replicas, _ := newReplicas(t, fault)
		r := New(Options{Logger: slog.New(slog.DiscardHandler)})
		defer r.Close()
		fault.Add(vfs.Rule{Kind: vfs.OpWrite, Name: kafka.GroupTopic, Count: -1})
		img := offsetsLedBy(t, 1, 0)
		replicas.Apply(img, nil)
		r.Apply(1, replicas, img, nil)
		if _, err := replicas.Partition(kafka.GroupTopic, 0); !log.IsFull(err) {
			t.Fatalf("on a full disk: %v", err)
		}
		fault.Clear()
		<-time.After(2 * time.Second) // virtual time, for the replica manager's retry
		synctest.Wait()
		if _, err := replicas.Partition(kafka.GroupTopic, 0); err != nil {
			t.Fatal(err)
		}

		idle := metadata.NewDelta(img)
		img = idle.Apply(img.Offset()+1, 0)
		replicas.Apply(img, idle)
		r.Apply(1, replicas, img, idle)
		synctest.Wait()
		if _, err := r.OffsetFetch(t.Context(), fetchOf("g"), false); err != nil {
			t.Errorf("the leader of the partition answers: %v", err)
		}
	})
}

func TestShardDoesNotLoadADamagedBatchAndLoadsOnceItIsRepaired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem()
		replicas, dirs := newReplicas(t, disk)
		r := New(Options{Logger: slog.New(slog.DiscardHandler)})
		defer r.Close()
		following := offsetsLedBy(t, 2, 0)
		replicas.Apply(following, nil)
		l, _ := dirs.Log(kafka.GroupTopic, 0)
		marker := record.NewEndTxnBatch(record.EndTxnMarker{ProducerID: 7}, 0)
		marker.SetPartitionLeaderEpoch(0)
		var content []byte
		for offset := range int64(3) {
			marker.SetBaseOffset(offset)
			if _, err := l.AppendAsFollower(marker, 0); err != nil {
				t.Fatal(err)
			}
			content = append(content, marker...)
		}
		l.SetHighWatermark(3)
		file, err := disk.OpenFile(filepath.Join(l.Dir(), segment.LogName(0)), os.O_RDWR, 0)
		if err != nil {
			t.Fatal(err)
		}
		defer file.Close()
		// This byte is in the record's value, so the batch can still be decoded.
		position := len(marker) - 2
		write := func(value byte) {
			if _, err := file.WriteAt([]byte{value}, int64(position)); err != nil {
				t.Fatal(err)
			}
		}
		write(content[position] ^ 1)

		leading := offsetsLedBy(t, 1, 1)
		replicas.Apply(leading, nil)
		r.Apply(1, replicas, leading, nil)
		synctest.Wait()
		if _, err := r.OffsetFetch(t.Context(), fetchOf("g"), false); !errors.Is(err, ErrLoading) {
			t.Errorf("with a damaged batch, OffsetFetch returns %v, want ErrLoading", err)
		}

		write(content[position])
		position = len(marker) + 2 // in the second base offset, which the checksum does not cover
		write(content[position] ^ 1)
		<-time.After(3 * loadPause) // virtual time, for the next attempt; the scrub has not run yet
		if _, err := r.OffsetFetch(t.Context(), fetchOf("g"), false); !errors.Is(err, ErrLoading) {
			t.Errorf("with a damaged base offset, OffsetFetch returns %v, want ErrLoading", err)
		}

		write(content[position])
		<-time.After(2 * time.Second) // virtual time, for the next attempt
		if _, err := r.OffsetFetch(t.Context(), fetchOf("g"), false); err != nil {
			t.Errorf("after the repair, OffsetFetch returns %v, want the shard to be loaded", err)
		}
	})
}
