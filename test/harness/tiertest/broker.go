package tiertest

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
)

// Broker is one broker's replica manager and remote tier on an in-memory disk, with its own metadata.
type Broker struct {
	Replicas *replica.Manager
	Tier     *tier.Manager
	Dirs     *log.Dirs
	Counters *replica.Counters
	FS       *vfs.Mem
	Logs     *LogBuffer
	// Image is the metadata, and Offset the offset of its next record.
	Image  *metadata.Image
	Offset int64
	Paused atomic.Bool // its fetchers get no response
	Fenced atomic.Bool

	t  *testing.T
	id int32
}

// LogBuffer collects log lines. It is safe for concurrent use.
type LogBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

// Write implements io.Writer.
func (l *LogBuffer) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(line)
}

func (l *LogBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

func (b *Broker) check(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatalf("broker %d: %v, want no error", b.id, err)
	}
}

// open loads the log directories /data and /other.
func (b *Broker) open(complete func(*replica.Options)) {
	o := replica.Options{BrokerID: b.id, Counters: b.Counters, Logger: slog.New(slog.NewTextHandler(b.Logs, nil))}
	complete(&o)
	var err error
	b.Dirs, err = log.OpenDirs(log.DirsOptions{
		FS: b.FS, Paths: []string{"/data", "/other"}, Logger: o.Logger, OnEvent: b.Counters.LogEvent,
		OnOffline: func(dir string, cause error) { b.Replicas.DirectoryOffline(dir, cause) },
	})
	b.check(err)
	o.Dirs = b.Dirs
	b.Replicas = replica.New(o)
	b.check(b.Replicas.Load(context.Background(), b.Image))
}

// advance adds records to the metadata, and returns the change.
func (b *Broker) advance(records []metadata.Record) *metadata.Delta {
	delta := metadata.NewDelta(b.Image)
	for _, r := range records {
		b.check(delta.Replay(r, b.Offset))
		b.Offset++
	}
	b.Image = delta.Apply(b.Offset-1, 0)
	return delta
}

// Replay applies records to this broker's replicas, but not to its remote tier.
func (b *Broker) Replay(records ...metadata.Record) {
	delta := b.advance(records)
	b.Replicas.Apply(b.Image, delta)
}

// Create creates a topic in this broker's metadata, with all replicas on broker 1.
func (b *Broker) Create(topic string, partitions int32) {
	b.CreateWithID(topic, TopicID(topic), partitions, 1)
}

// CreateWithID creates a topic in this broker's metadata. The first replica leads.
func (b *Broker) CreateWithID(topic string, id kafka.UUID, partitions int32, replicas ...int32) {
	records := []metadata.Record{&metadata.TopicRecord{Name: topic, TopicID: id}}
	for partition := range partitions {
		records = append(records, &metadata.PartitionRecord{
			PartitionID: partition, TopicID: id, Replicas: replicas, ISR: replicas, Leader: replicas[0],
			Directories: make([]kafka.UUID, len(replicas)),
		})
	}
	b.Replay(records...)
}

// Partition returns partition 0 of a topic.
func (b *Broker) Partition(topic string) *replica.Partition {
	b.t.Helper()
	p, err := b.Replicas.Partition(topic, 0)
	b.check(err)
	return p
}

// Log returns the log of topic t.
func (b *Broker) Log() *log.Log {
	b.t.Helper()
	l, open := b.Dirs.Log("t", 0)
	if !open {
		b.t.Fatalf("broker %d has no log of topic t, want an open one", b.id)
	}
	return l
}

// Produce appends records to partition 0 of a topic with acks=all.
func (b *Broker) Produce(topic string, records []byte) replica.ProduceResult {
	return b.send(topic, records, replica.ProduceRequest{Acks: -1, Timeout: time.Second})
}

func (b *Broker) send(topic string, records []byte, request replica.ProduceRequest) replica.ProduceResult {
	request.Partitions = []replica.ProducePartition{{Topic: topic, Records: records}}
	response := b.Replicas.Produce(request)
	<-response.Done()
	return response.Results()[0]
}

// Fetch returns the response for the request's first partition, as by Format.
func (b *Broker) Fetch(request replica.FetchRequest) string {
	response := b.Replicas.Fetch(context.Background(), request)
	defer response.Release()
	return b.Format(&response.Partitions[0])
}

// Format describes a response as an error code, "div(epoch,offset)", "empty", or batches such as "[0-9 e0]".
func (b *Broker) Format(f *replica.FetchedPartition) string {
	b.t.Helper()
	switch {
	case f.Err != nil:
		if f.HighWatermark != -1 || f.LastStableOffset != -1 || f.LogStartOffset != -1 {
			b.t.Errorf("got %+v, want no offsets beside an error", f)
		}
		return ErrorCode(f.Err)
	case f.HasDiverging:
		return fmt.Sprintf("div(%d,%d)", f.DivergingEpoch.Epoch, f.DivergingEpoch.Offset)
	case f.Records.Length == 0:
		return "empty"
	}
	data, err := f.Records.ReadAll(nil)
	b.check(err)
	var text strings.Builder
	for one, err := range record.Batches(data) {
		b.check(err)
		fmt.Fprintf(&text, "[%d-%d e%d]", one.BaseOffset(), one.LastOffset(), one.PartitionLeaderEpoch())
	}
	return text.String()
}

// Move starts to move the replica of topic t to another log directory.
func (b *Broker) Move(to string) {
	b.t.Helper()
	b.check(b.Replicas.MoveReplica("t", 0, to))
}

// Settle lets d pass, and waits until every goroutine is idle.
func Settle(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

// TopicID derives a topic ID from a short name.
func TopicID(name string) (id kafka.UUID) {
	copy(id[1:], name)
	return id
}

// Batch builds a batch with one record per timestamp.
func Batch(timestamps ...int64) []byte {
	builder := record.NewBuilder(record.BuilderOptions{})
	for i, timestamp := range timestamps {
		if err := builder.Append(timestamp, nil, fmt.Appendf(nil, "value %d", i), nil); err != nil {
			panic(err)
		}
	}
	return builder.Bytes()
}

// Consume returns a consumer's request for topic t, without leader epochs.
func Consume(offset int64) replica.FetchRequest {
	return replica.FetchRequest{
		ReplicaID: partitionstate.ConsumerID, ReplicaEpoch: -1, Version: 16, MinBytes: 1, MaxBytes: 1 << 20,
		Partitions: []replica.FetchPartition{{
			Topic: "t", FetchOffset: offset, CurrentLeaderEpoch: -1, LastFetchedEpoch: -1, LogStartOffset: -1,
			MaxBytes: 1 << 20,
		}},
	}
}
