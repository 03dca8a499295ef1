package interbroker

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/coordinator"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/log"
)

// Markers are not written once the request's context is done.
func TestAppendMarkersTooLate(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	markers := []coordinator.Marker{
		{Partitions: []kafka.TopicPartition{{Topic: "t"}, {Topic: "t", Partition: 1}}},
		{Partitions: []kafka.TopicPartition{{Topic: kafka.GroupTopic}}},
	}
	got := (&TxnChannel{}).AppendMarkers(ctx, markers) // an attempted write would panic
	for i, m := range markers {
		if len(got[i]) != len(m.Partitions) {
			t.Fatalf("%v", got)
		}
		for _, err := range got[i] {
			if !errors.Is(err, partitionstate.ErrTimedOut) {
				t.Error(err)
			}
		}
	}
}

// A marker that only the leader has can be lost in a failover, after the coordinator has completed the transaction.
func TestAMarkerIsAcknowledgedOnlyWhenTheISRHasIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		logger := slog.New(slog.DiscardHandler)
		dirs, err := log.OpenDirs(log.DirsOptions{FS: vfs.NewMem(), Paths: []string{"/data"}, Logger: logger})
		if err != nil {
			t.Fatal(err)
		}
		replicas := replica.New(replica.Options{BrokerID: 1, Dirs: dirs, Logger: logger,
			TopicConfig: func(*metadata.Image, string) replica.TopicConfig { return replica.TopicConfig{MinISR: 1} }})
		defer replicas.Close(t.Context(), -1)
		delta := metadata.NewDelta(metadata.EmptyImage())
		if err := errors.Join(replicas.Load(t.Context(), metadata.EmptyImage()),
			delta.Replay(&metadata.TopicRecord{Name: "t", TopicID: kafka.UUID{7}}, 0),
			delta.Replay(&metadata.PartitionRecord{TopicID: kafka.UUID{7}, Replicas: []int32{1, 2}, ISR: []int32{1, 2},
				Leader: 1, Directories: make([]kafka.UUID, 2)}, 1)); err != nil {
			t.Fatal(err)
		}
		replicas.Apply(delta.Apply(1, 0), nil)
		c := &TxnChannel{o: TxnChannelOptions{Replicas: replicas, RequestTimeout: time.Minute, Now: time.Now}}
		result := make(chan error, 1)
		go func() {
			marker := coordinator.Marker{ProducerID: 5, Partitions: []kafka.TopicPartition{{Topic: "t"}}}
			result <- c.AppendMarkers(t.Context(), []coordinator.Marker{marker})[0][0]
		}()
		if synctest.Wait(); len(result) > 0 {
			t.Fatalf("completed before the follower fetched: %v", <-result)
		}
		replicas.Fetch(t.Context(), replica.FetchRequest{ReplicaID: 2, ReplicaEpoch: -1,
			Partitions: []replica.FetchPartition{{Topic: "t", FetchOffset: 1}}}).Release()
		if err := <-result; err != nil {
			t.Error(err)
		}
	})
}
