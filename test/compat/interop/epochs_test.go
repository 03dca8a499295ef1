//go:build interop

package interop

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/test/harness/reference"
)

// The topic with a history. Partition 0 keeps all its records, 1 loses its first ones, and 2 never gets any.
const (
	historyTopic      = "history"
	historyPartitions = 3
	historyElections  = 60
	historyBegins     = 1_700_000_000_000 // ms; each epoch starts 10 ms later and overlaps the next two
)

// epochProbe creates a leader epoch history and queries it at node 1.
type epochProbe struct {
	client *kgo.Client
	admin  *kadm.Client
}

func newEpochProbe(t *testing.T, addr string) epochProbe {
	client, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.DefaultProduceTopic(historyTopic),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.MetadataMinAge(10*time.Millisecond), kgo.RetryBackoffFn(func(int) time.Duration {
			return 20 * time.Millisecond
		}), kgo.UnknownTopicRetries(-1))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return epochProbe{client, kadm.NewClient(client)}
}

// elect gives all partitions these replicas, and waits until the first leads them.
func (h epochProbe) elect(ctx context.Context, replicas ...int32) error {
	var assignment kadm.AlterPartitionAssignmentsReq
	for p := range int32(historyPartitions) {
		assignment.Assign(historyTopic, p, replicas)
	}
	return eventually(ctx, func() error {
		_, assigned := h.admin.AlterPartitionAssignments(ctx, assignment)
		_, elected := h.admin.ElectLeaders(ctx, kadm.ElectPreferredReplica, nil)
		md, err := h.admin.Metadata(ctx, historyTopic)
		for id := range int32(historyPartitions) {
			if p := md.Topics[historyTopic].Partitions[id]; p.Leader != replicas[0] ||
				!slices.Equal(p.Replicas, replicas) {
				err = fmt.Errorf("partition %d is led by %d of %v", id, p.Leader, p.Replicas)
			}
		}
		return errors.Join(assigned, elected, err)
	})
}

// write alternates leadership between two brokers. Some epochs are empty, and timestamps are not monotonic. Only node 1
// remains at the end.
func (h epochProbe) write(ctx context.Context, second *reference.Node) error {
	settings := map[string]*string{
		"retention.ms": new("-1"), "segment.ms": new("80"), "index.interval.bytes": new("100"),
	}
	if _, err := h.admin.CreateTopic(ctx, historyPartitions, 2, settings, historyTopic); err != nil {
		return err
	}
	random := rand.New(rand.NewPCG(6, 6))
	for election := range int32(historyElections) {
		if err := h.elect(ctx, 1+election%2, 2-election%2); err != nil {
			return err
		}
		var records []*kgo.Record
		for range 5 * random.IntN(4) {
			partition, ms := random.Int32N(2), random.Int32N(30)
			if partition == 1 { // in order: see the wait below
				ms = int32(len(records) / 2)
			}
			records = append(records, &kgo.Record{
				Partition: partition, Value: make([]byte, 100),
				Timestamp: time.UnixMilli(historyBegins + int64(10*election+ms)),
			})
		}
		if err := h.client.ProduceSync(ctx, records...).FirstErr(); err != nil {
			return err
		}
	}
	var before kadm.Offsets
	before.AddOffset(historyTopic, 1, 77, -1)
	err := eventually(ctx, func() error {
		deleted, err := h.admin.DeleteRecords(ctx, before)
		return errors.Join(err, deleted.Error())
	})
	if err := errors.Join(err, h.elect(ctx, 1), second.Stop()); err != nil {
		return err
	}
	// Kafka searches only the first segment that has a time late enough, and finds nothing if those records are below
	// the log start (docs/reference/differences.md). That ends when its retention has removed such segments.
	err = eventually(ctx, func() error {
		first, err := h.admin.ListOffsetsAfterMilli(ctx, 1, historyTopic)
		return errors.Join(err, unless(first[historyTopic][1].Offset == 77, first))
	})
	if err != nil {
		return err
	}
	resp, err := (&kmsg.UnregisterBrokerRequest{BrokerID: 2}).RequestWith(ctx, h.client.SeedBrokers()[0])
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(resp.ErrorCode)
}

// query returns a node's responses, keyed by query: the end offset of every epoch, and the offset of every millisecond
// and special timestamp, including out-of-range values.
func (h epochProbe) query(ctx context.Context) (responses map[string]string, err error) {
	err = eventually(ctx, func() error {
		ends, err := h.admin.ListEndOffsets(ctx, historyTopic)
		return errors.Join(err, ends.Error())
	})
	if err != nil {
		return nil, err
	}
	responses, node := map[string]string{}, h.client.SeedBrokers()[0]
	timestamps := []int64{-5, -4, -3, -2, -1, 0}
	for ms := range int64(10*historyElections + 30) {
		timestamps = append(timestamps, historyBegins-1+ms)
	}
	for p := range int32(historyPartitions) {
		for epoch := int32(-1); epoch < 2*historyElections; epoch++ {
			for _, current := range []int32{-1, epoch} {
				req := kmsg.NewPtrOffsetForLeaderEpochRequest()
				req.ReplicaID, req.Topics = -1, []kmsg.OffsetForLeaderEpochRequestTopic{{Topic: historyTopic,
					Partitions: []kmsg.OffsetForLeaderEpochRequestTopicPartition{
						{Partition: p, CurrentLeaderEpoch: current, LeaderEpoch: epoch},
					}}}
				resp, err := req.RequestWith(ctx, node)
				if err != nil {
					return nil, err
				}
				a := resp.Topics[0].Partitions[0]
				responses[fmt.Sprintf("partition %d, end of epoch %d, current leader epoch %d", p, epoch,
					current)] = fmt.Sprintf("error %d, epoch %d, end %d", a.ErrorCode, a.LeaderEpoch, a.EndOffset)
			}
		}
		for _, timestamp := range timestamps {
			req := kmsg.NewPtrListOffsetsRequest()
			req.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: historyTopic,
				Partitions: []kmsg.ListOffsetsRequestTopicPartition{
					{Partition: p, CurrentLeaderEpoch: -1, Timestamp: timestamp},
				}}}
			resp, err := req.RequestWith(ctx, node)
			if err != nil {
				return nil, err
			}
			a := resp.Topics[0].Partitions[0]
			responses[fmt.Sprintf("partition %d, timestamp %d", p,
				timestamp)] = fmt.Sprintf("error %d, epoch %d, offset %d at %d", a.ErrorCode, a.LeaderEpoch, a.Offset,
				a.Timestamp)
		}
	}
	return responses, nil
}

// TestEpochHistoryMatchesKafka: on copies of a log that Kafka wrote through sixty elections, Kafka and Stele return the
// same OffsetForLeaderEpoch and ListOffsets results for every epoch and timestamp.
func TestEpochHistoryMatchesKafka(t *testing.T) {
	if onKafka() {
		t.Skip("both are there anyway")
	}
	ctx, cancel := context.WithTimeout(context.Background(), 8*time.Minute)
	defer cancel()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	first, err := reference.Reserve(filepath.Join(scratch, "kafka-1-of-"+t.Name()))
	must(err)
	second, err := reference.Reserve(filepath.Join(scratch, "kafka-2-of-"+t.Name()))
	must(err)
	var starting errgroup.Group
	for n, own := range map[*reference.Node][]string{
		first: nil,
		second: {
			"process.roles=broker", "node.id=2", "listeners=PLAINTEXT://" + second.Addr(),
			"controller.quorum.voters=1@" + first.ControllerAddr(),
		},
	} {
		t.Cleanup(n.Kill)
		starting.Go(func() error {
			if err := n.Format(ctx, sameClusterID,
				append(own, "replica.fetch.backoff.ms=20", "replica.fetch.wait.max.ms=50",
					"log.initial.task.delay.ms=1000", "log.retention.check.interval.ms=500")...); err != nil {
				return err
			}
			return n.Start(ctx)
		})
	}
	must(starting.Wait())
	must(newEpochProbe(t, first.Addr()).write(ctx, second))
	must(first.Stop())

	heir := newStele(t, nil)
	t.Cleanup(heir.Kill)
	must(os.CopyFS(heir.Data(), os.DirFS(first.Data())))
	must(errors.Join(heir.Start(ctx), first.Start(ctx)))
	want, err := newEpochProbe(t, first.Addr()).query(ctx)
	must(err)
	got, err := newEpochProbe(t, heir.Addr()).query(ctx)
	must(err)
	for _, question := range slices.Sorted(maps.Keys(want)) {
		if got[question] != want[question] {
			t.Errorf("%s: Apache Kafka: %s; Stele: %s", question, want[question], got[question])
		}
	}
	different := len(slices.Compact(slices.Sorted(maps.Values(want))))
	if different < 2*historyElections {
		t.Errorf("the history is too short for a meaningful comparison")
	}
	results.add("kafka-server", "epoch-history", !t.Failed())
	t.Logf("compared %d responses, %d distinct", len(want), different)
}
