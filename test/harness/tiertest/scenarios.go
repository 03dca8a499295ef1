package tiertest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
)

// WriteChunks writes n remote segments of one chunk of 1 MB and two batches each.
func (c *Cluster) WriteChunks(n int64) {
	c.Configure(func(t *replica.TopicConfig, _ *tier.Settings) { t.Log.SegmentBytes = 1_100_000 })
	Settle(100 * time.Millisecond) // a round between two batches would roll the segment
	for i := range 2 * n {
		b := record.NewBuilder(record.BuilderOptions{})
		c.Must(b.Append(c.Base+i, nil, make([]byte, 500_000), nil))
		c.Must(c.Broker(1).Produce("t", b.Bytes()).Err)
	}
	Settle(5 * time.Second)
	c.ExpectLog(1, 0, 2*n, 2*n)
}

// SetGrace sets the grace period of discarded records.
func (c *Cluster) SetGrace(d time.Duration) {
	c.Configure(func(_ *replica.TopicConfig, s *tier.Settings) { s.Grace = log.Grace{Ms: d.Milliseconds()} })
}

// ExpectProblems checks what a broker reports to doctor, as "conflict 30-90" or "damage 10-20", in order.
func (c *Cluster) ExpectProblems(id int32, want ...string) {
	c.T.Helper()
	var got []string
	for _, p := range c.Broker(id).Tier.Problems(func(string) bool { return true }) {
		kind := map[bool]string{true: "conflict", false: "damage"}[p.Conflict]
		got = append(got, fmt.Sprintf("%s %d-%d", kind, p.From, p.To))
	}
	if !slices.Equal(got, want) {
		c.T.Fatalf("broker %d reports %q, want %q\n%s", id, got, want, c.Broker(id).Logs)
	}
}

// KeepLocalRecords does what `stele backup resolve --keep local` does.
func (c *Cluster) KeepLocalRecords() {
	c.T.Helper()
	storeEpoch, err := c.Bucket.RaiseIncarnation(c.T.Context())
	c.Must(err)
	c.Must(c.Bucket.KeepLocal(c.T.Context(), Partition, storeEpoch))
	c.Configure(func(_ *replica.TopicConfig, s *tier.Settings) { s.Incarnation = storeEpoch })
	Settle(time.Minute)
}

// FirstTimestamp returns the first timestamp of the batch at offset, relative to the base of the test.
func (c *Cluster) FirstTimestamp(id int32, offset int64) int64 {
	c.T.Helper()
	for range 100 {
		res := c.Broker(id).Replicas.Fetch(c.T.Context(), Consume(offset))
		raw, err := res.Partitions[0].Records.ReadAll(nil)
		res.Release()
		if c.Must(err); len(raw) > 0 {
			return record.Batch(raw).BaseTimestamp() - c.Base
		}
	}
	c.T.Fatalf("broker %d does not return offset %d", id, offset)
	return 0
}

// ReadObject returns the content of an object.
func (c *Cluster) ReadObject(key string) []byte {
	c.T.Helper()
	data, _, err := c.Bucket.Store.Get(c.T.Context(), key)
	c.Must(err)
	return data
}

// AppendOtherRecords pauses broker 2, and gives it ten records that the leader does not have.
func (c *Cluster) AppendOtherRecords(offset int64, leaderEpoch int32) {
	c.Broker(2).Paused.Store(true)
	other := record.Batch(TenRecords(c.Base+500, record.BuilderOptions{}))
	other.SetBaseOffset(offset)
	other.SetPartitionLeaderEpoch(leaderEpoch)
	_, err := c.Broker(2).Log().AppendAsFollower(other, leaderEpoch)
	c.Must(err)
}

// LeaveUncommittedRecords gives broker 2 the offsets 30-39 in epoch 0, above its high watermark. Broker 1 then writes
// and uploads others in epoch 1.
func (c *Cluster) LeaveUncommittedRecords() {
	c.KeepLocal(-1)
	c.Write(1, 30)
	c.AppendOtherRecords(30, 0)
	c.Elect(1)
	c.Write(1, 100)
	c.ExpectRemote(0, 90)
	c.Restart(2, nil)
}

// SegmentObjects returns the keys of the partition's segment objects.
func (c *Cluster) SegmentObjects() []string {
	return slices.DeleteFunc(c.Objects(c.Bucket.Key(Partition, "")), func(key string) bool {
		return !strings.HasSuffix(key, ".segment")
	})
}

// ExpectObjects checks that the store still has these segment objects.
func (c *Cluster) ExpectObjects(keys []string) {
	c.T.Helper()
	have := c.SegmentObjects()
	for _, key := range keys {
		if !slices.Contains(have, key) {
			c.T.Fatalf("%s was deleted, want it kept", key)
		}
	}
}

// ExpectNoLeader checks that broker 1 rejects an append with NOT_LEADER_OR_FOLLOWER.
func (c *Cluster) ExpectNoLeader() {
	c.T.Helper()
	if _, err := c.Produce(1, record.BuilderOptions{}); !errors.Is(err, partitionstate.ErrNotLeaderOrFollower) {
		c.T.Fatalf("produce returned %v, want NOT_LEADER_OR_FOLLOWER", err)
	}
}

// RollBack uploads offsets 0 to 89, then restarts the only replica with a copy of its disk from offset 30.
func (c *Cluster) RollBack(cleanShutdown bool) {
	c.KeepLocal(-1)
	c.Write(1, 30)
	old := c.Broker(1).FS.CrashClone(vfs.LoseNothing, 0)
	if cleanShutdown {
		c.Stop(c.Broker(1))
		old = c.Broker(1).FS.CrashClone(vfs.LoseNothing, 0)
		c.Restart(1, nil)
		c.Elect(1)
		Settle(time.Second)
	}
	c.Write(1, 100)
	c.ExpectRemote(0, 90)
	c.Broker(1).FS = old
	c.Restart(1, nil)
}

// ExpectRepair runs `stele backup repair`, and checks which offsets it gives up.
func (c *Cluster) ExpectRepair(givenUp ...tier.Range) {
	c.T.Helper()
	result, err := c.Bucket.Repair(c.T.Context(), Partition, tier.RepairOptions{Progress: func(int64) {}})
	if err != nil || !slices.Equal(result.GivenUp, givenUp) {
		c.T.Fatalf("the repair gave up %v, want %v: %v", result.GivenUp, givenUp, err)
	}
}

// Transaction appends a transactional batch.
func (c *Cluster) Transaction(id int32, producer int64) {
	c.T.Helper()
	_, err := c.Produce(id, record.BuilderOptions{Producer: &record.Producer{ID: producer}, Transactional: true})
	c.Must(err)
}

// EndTransaction appends a producer's marker.
func (c *Cluster) EndTransaction(id int32, producer int64, commit bool) {
	c.T.Helper()
	marker := record.NewEndTxnBatch(record.EndTxnMarker{Commit: commit, ProducerID: producer}, c.Base)
	c.Must(c.Broker(id).send("t", marker, replica.ProduceRequest{Acks: 1, Origin: log.OriginCoordinator}).Err)
}

// Aborted returns the aborted transactions of a read_committed fetch, and the last stable offset.
func (c *Cluster) Aborted(id int32, offset int64) string {
	req := Consume(offset)
	req.Isolation = partitionstate.ReadCommitted
	res := c.Broker(id).Replicas.Fetch(context.Background(), req)
	defer res.Release()
	f := res.Partitions[0]
	if f.Err != nil || f.Records.Length == 0 || f.AbortedTxns == nil {
		c.T.Fatalf("fetch at %d: %+v", offset, f)
	}
	return fmt.Sprint(f.AbortedTxns, " ", f.LastStableOffset)
}

// ThreeEpochs has log start 20, local log start 40, remote end 60 and log end 70.
func (c *Cluster) ThreeEpochs() {
	c.KeepLocal(3)
	c.Write(1, 30)
	c.Elect(1)
	c.Write(1, 50)
	c.Elect(1)
	c.Write(1, 70)
	c.DeleteRecords(1, 20)
	c.ExpectLog(1, 20, 40, 70)
}

// CatchUp lets a paused follower fetch.
func (c *Cluster) CatchUp(id int32) {
	c.Broker(id).Paused.Store(false)
	Settle(5 * time.Second)
}

// Diverge makes broker 2 the leader of a history that differs from offset 30 on. Broker 1 has uploaded 60 records in
// segments of 20.
func (c *Cluster) Diverge() {
	c.Configure(func(t *replica.TopicConfig, _ *tier.Settings) {
		t.Log.SegmentBytes, t.Tier.LocalRetentionBytes = int32(2*SegmentSize), SegmentSize
	})
	c.Write(1, 30)
	c.Broker(2).Paused.Store(true)
	c.Write(1, 70)
	c.ExpectRemote(0, 60)
	c.Broker(1).Paused.Store(true)
	c.StoreDown()
	c.ElectUncleanly(2)
	Settle(29 * time.Second)
	if _, err := c.Produce(2, record.BuilderOptions{}); !errors.Is(err, partitionstate.ErrNotLeaderOrFollower) {
		c.T.Fatalf("produce while the leader waits for the store: %v", err)
	}
	Settle(3 * time.Second)
	c.Write(2, 40)
}

// Overwrite damages a few bytes of a file.
func Overwrite(t *testing.T, disk vfs.FS, name string, position int64) {
	f, err := disk.OpenFile(name, os.O_RDWR, 0)
	if err == nil {
		_, err = f.WriteAt([]byte("damage"), position)
	}
	if err != nil {
		t.Fatal(err)
	}
}
