package node

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/test/harness"
)

// When one of two log directories fails, it is removed from the registration, its replicas leave the ISR and clients
// see them as offline. When the second fails too, the node fails with an error that names it.
func TestFailedLogDirectoryTakesOnlyItsReplicasOffline(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	first, second, meta := filepath.Join(dir, "first"), filepath.Join(dir, "second"), filepath.Join(dir, "meta")
	n, err := startFor(t.Context(), dir, "log.dirs="+first+","+second, "metadata.log.dir="+meta, "http.listen=",
		"broker.heartbeat.interval.ms=100", "log.segment.bytes=1048576")
	if err != nil {
		t.Fatal(err)
	}
	defer n.Stop()
	if _, err := kadm.NewClient(harness.Client(t, n)).CreateTopic(t.Context(), 6, 1, nil, "t"); err != nil {
		t.Fatal(err)
	}
	ids := map[string]kafka.UUID{
		first: harness.MetaProperties(t, first).DirectoryID, second: harness.MetaProperties(t, second).DirectoryID,
	}
	placed := func() map[kafka.UUID][]int32 {
		found := map[kafka.UUID][]int32{}
		topic, _ := n.Quorum().Committed().Topic("t")
		for id, p := range topic.Partitions().All() {
			where, _ := p.Directory(n.ID())
			found[where] = append(found[where], id)
		}
		return found
	}
	harness.Until(t, "every partition has a place in one of two directories", func() bool {
		found := placed()
		return len(found[ids[first]]) == 3 && len(found[ids[second]]) == 3
	})
	lost := placed()[ids[second]]
	b := record.NewBuilder(record.BuilderOptions{})
	if err := b.Append(1, nil, make([]byte, 600_000), nil); err != nil {
		t.Fatal(err)
	}
	large := b.Bytes()
	if err := os.RemoveAll(second); err != nil {
		t.Fatal(err)
	}
	// The failure is detected when a file is opened in the directory.
	write := func(partition int32) {
		req := kmsg.NewPtrProduceRequest()
		req.Acks, req.TimeoutMillis = 1, 1000
		topic := kmsg.NewProduceRequestTopic()
		one := kmsg.NewProduceRequestTopicPartition()
		one.Partition, one.Records = partition, large
		topic.Topic, topic.Partitions = "t", append(topic.Partitions, one)
		req.Topics = append(req.Topics, topic)
		harness.Request[*kmsg.ProduceResponse](t, n, "PLAINTEXT", harness.AtMost(req, 12))
	}
	harness.Until(t, "the registration has one directory", func() bool {
		write(lost[0])
		b, _ := n.Quorum().Committed().Broker(n.ID())
		return slices.Equal(b.Directories, []kafka.UUID{ids[first]})
	})
	req := kmsg.NewPtrMetadataRequest()
	req.Topics = []kmsg.MetadataRequestTopic{{Topic: new("t")}}
	harness.Until(t, "clients see which replicas are offline", func() bool {
		for _, p := range harness.Request[*kmsg.MetadataResponse](t, n, "PLAINTEXT", req).Topics[0].Partitions {
			gone := slices.Contains(lost, p.Partition)
			if gone != (p.Leader == -1) || gone != slices.Equal(p.OfflineReplicas, []int32{n.ID()}) {
				return false
			}
		}
		return true
	})
	select {
	case err := <-n.failed:
		t.Fatalf("one directory is left, and the process ends: %v", err)
	default:
	}
	if err := os.RemoveAll(first); err != nil {
		t.Fatal(err)
	}
	kept := placed()[ids[first]]
	harness.Until(t, "the process ends", func() bool {
		write(kept[0])
		select {
		case err := <-n.failed:
			if !strings.Contains(err.Error(), first) {
				t.Errorf("it says %v", err)
			}
			return true
		default:
			return false
		}
	})
}
