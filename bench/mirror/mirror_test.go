package mirror

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/bench/probe"
	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/reference"
)

const (
	topic       = "orders"
	link        = "bench"
	recordBytes = 1000
	// backlogRecords is copied twice by each tool: once to warm it up, and once to measure it.
	backlogRecords    = 2_000_000
	backlogPartitions = 8
	timeout           = 10 * time.Minute
)

func check(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

// broker is a cluster of one process. Both tools copy from one to another, so only the tools differ.
type broker struct {
	*harness.Server
	b      *testing.B
	client *kgo.Client
}

func startBroker(b *testing.B) *broker { return runBroker(b, harness.NewServer(b, b.TempDir())) }

func runBroker(b *testing.B, server *harness.Server) *broker {
	s := &broker{Server: server, b: b}
	s.Timeout = time.Minute
	b.Cleanup(s.Kill)
	s.Run(b)
	s.client = s.connect()
	return s
}

func (s *broker) connect(options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(s.Addr), kgo.DefaultProduceTopic(topic),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.MetadataMinAge(50*time.Millisecond))...)
	check(s.b, err)
	s.b.Cleanup(client.Close)
	return client
}

func startSource(b *testing.B, partitions int32) *broker {
	source := startBroker(b)
	source.createTopic(partitions)
	return source
}

func (s *broker) createTopic(partitions int32) {
	_, err := kadm.NewClient(s.client).CreateTopic(s.b.Context(), partitions, 1, nil, topic)
	check(s.b, err)
	// Creating 1,000 logs can take longer than a producer retries an unknown topic.
	harness.Eventually(s.b, timeout, 100*time.Millisecond, func() error {
		ends, err := kadm.NewClient(s.client).ListEndOffsets(s.b.Context(), topic)
		return cmp.Or(err, ends.Error())
	})
}

// connectAsOperator is an admin.SourceConnector.
func connectAsOperator(bootstrap []string) (*kgo.Client, error) {
	return kgo.NewClient(kgo.SeedBrokers(bootstrap...), admin.Software())
}

// fill writes records evenly to all partitions.
func (s *broker) fill(records int) {
	value := make([]byte, recordBytes)
	rand.Read(value)
	producer := s.connect(kgo.RecordPartitioner(kgo.RoundRobinPartitioner()), kgo.ProducerLinger(20*time.Millisecond))
	failed := kgo.AbortingFirstErrPromise(producer)
	for range records {
		producer.Produce(s.b.Context(), kgo.SliceRecord(value), failed.Promise())
	}
	check(s.b, failed.Err())
}

// awaitRecords waits until the topic has at least n records, and returns their number.
func (s *broker) awaitRecords(n int64) (total int64) {
	harness.Eventually(s.b, timeout, 20*time.Millisecond, func() error {
		ends, err := kadm.NewClient(s.client).ListEndOffsets(s.b.Context(), topic)
		total = 0
		ends.Each(func(end kadm.ListedOffset) { total += max(end.Offset, 0) })
		return harness.Expect(total >= n, "the topic has %d records (%v), want %d", total, err, n)
	})
	return total
}

func (s *broker) follow(sourceAddr string) {
	spec := mirror.MirrorSpec{Name: link}
	spec.Bootstrap = []string{sourceAddr}
	_, err := mirror.Create(s.b.Context(), s.client, spec)
	check(s.b, err)
}

// copier is a tool that copies into a destination.
type copier struct {
	pause, resume func()
	pids          []int // the processes whose CPU time counts
}

func startLink(b *testing.B, source, destination *broker) copier {
	destination.follow(source.Addr)
	return copier{
		pids: []int{destination.Pid()},
		pause: func() {
			_, err := mirror.Pause(b.Context(), destination.client, link, nil)
			check(b, err)
		},
		resume: func() {
			_, err := mirror.Resume(b.Context(), destination.client, link, nil, false)
			check(b, err)
		},
	}
}

// mirrorMakerSettings have a task for each partition and large batches, as an operator who wants throughput would set.
const mirrorMakerSettings = `clusters=from,to
from.bootstrap.servers=%s
to.bootstrap.servers=%s
from->to.enabled=true
replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy
tasks.max=%d
to.producer.batch.size=524288
emit.heartbeats.enabled=false
sync.topic.acls.enabled=false
replication.factor=1
checkpoints.topic.replication.factor=1
heartbeats.topic.replication.factor=1
offset-syncs.topic.replication.factor=1
config.storage.replication.factor=1
offset.storage.replication.factor=1
status.storage.replication.factor=1
`

func startMirrorMaker(b *testing.B, source, destination *broker) copier {
	classPath, err := reference.Programs(b.Context(), "../../test/compat/interop/apps/mirror/pom.xml", "")
	check(b, err)
	dir := b.TempDir()
	file := filepath.Join(dir, "mm2.properties")
	check(b, os.WriteFile(file, fmt.Appendf(nil, mirrorMakerSettings, source.Addr, destination.Addr, backlogPartitions), 0o644))
	// The heap and the collector are those of Kafka's connect-mirror-maker.sh.
	process, err := harness.StartProcess(exec.Command("java", "-Xms256M", "-Xmx2G", "-XX:+UseG1GC", "-cp", classPath,
		"org.apache.kafka.connect.mirror.MirrorMaker", file), filepath.Join(dir, "mm2.log"))
	check(b, err)
	b.Cleanup(process.Kill)
	return copier{
		pids:   []int{process.Pid(), destination.Pid()},
		pause:  func() { check(b, syscall.Kill(process.Pid(), syscall.SIGSTOP)) },
		resume: func() { check(b, syscall.Kill(process.Pid(), syscall.SIGCONT)) },
	}
}

func (c copier) cpu(b *testing.B) (total time.Duration) {
	for _, pid := range c.pids {
		used, err := probe.CPU(pid)
		check(b, err)
		total += used
	}
	return total
}

// copyRate is how a warm tool has copied a backlog. The source's CPU time is not counted.
type copyRate struct{ megabytesPerSecond, cpuSecondsPerGigabyte float64 }

func measureBacklog(b *testing.B, start func(b *testing.B, source, destination *broker) copier) copyRate {
	source, destination := startSource(b, backlogPartitions), startBroker(b)
	source.fill(backlogRecords)
	tool := start(b, source, destination)
	destination.awaitRecords(backlogRecords)
	tool.pause()
	source.fill(backlogRecords)
	syscall.Sync() // or the measurement would include writing the source's backlog to the disk
	tool.resume()
	// A tool that was paused may first have to connect or join its group again.
	copiedBefore := destination.awaitRecords(backlogRecords + backlogRecords/20)
	began, cpuBefore := time.Now(), tool.cpu(b)
	copied := float64((destination.awaitRecords(2*backlogRecords) - copiedBefore) * recordBytes)
	return copyRate{copied / 1e6 / time.Since(began).Seconds(), (tool.cpu(b) - cpuBefore).Seconds() / (copied / 1e9)}
}

func BenchmarkBacklog(b *testing.B) {
	var ours, theirs copyRate
	b.Run("link", func(b *testing.B) { ours = measureBacklog(b, startLink) })
	b.Run("MirrorMaker", func(b *testing.B) { theirs = measureBacklog(b, startMirrorMaker) })
	b.Logf("throughput: %.0f MB/s, and %.0f MB/s with MirrorMaker 2: %.1f times (target: at least 3)",
		ours.megabytesPerSecond, theirs.megabytesPerSecond, ours.megabytesPerSecond/theirs.megabytesPerSecond)
	b.Logf("CPU, with the destination: %.2f s/GB, and %.2f s/GB with MirrorMaker 2: %.2f times (target: at most 0.2)",
		ours.cpuSecondsPerGigabyte, theirs.cpuSecondsPerGigabyte, ours.cpuSecondsPerGigabyte/theirs.cpuSecondsPerGigabyte)
}

// BenchmarkLag measures from the call that produces a record at the source until a consumer of the mirror has it.
func BenchmarkLag(b *testing.B) {
	const records, warmUpRecords, interval = 30_000, 2000, time.Millisecond
	source, destination := startSource(b, backlogPartitions), startBroker(b)
	destination.follow(source.Addr)
	source.fill(1)
	destination.awaitRecords(1)
	producer := source.connect(kgo.RecordPartitioner(kgo.RoundRobinPartitioner()), kgo.ProducerLinger(0))
	consumer := destination.connect(kgo.ConsumeTopics(topic))
	ctx, cancel := context.WithTimeout(b.Context(), timeout)
	var writing sync.WaitGroup
	defer writing.Wait()
	defer cancel()
	began := time.Now()
	writing.Go(func() {
		for i := 0; i < records && ctx.Err() == nil; i++ {
			time.Sleep(time.Until(began.Add(time.Duration(i) * interval)))
			value := make([]byte, recordBytes)
			binary.BigEndian.PutUint64(value, uint64(time.Since(began)))
			producer.Produce(ctx, kgo.SliceRecord(value), nil) // a failure ends in the consumer's timeout
		}
	})
	var lags []time.Duration
	for len(lags) <= records {
		fetches := consumer.PollFetches(ctx)
		check(b, fetches.Err())
		for r := range fetches.RecordsAll() {
			lags = append(lags, time.Since(began)-time.Duration(binary.BigEndian.Uint64(r.Value)))
		}
	}
	lags = slices.Sorted(slices.Values(lags[warmUpRecords:]))
	b.Logf("lag at 1,000 records/s: median %v, p99 %v (target: under 100ms)", lags[len(lags)/2], lags[len(lags)*99/100])
}

func BenchmarkPlannedPromotion(b *testing.B) {
	const partitions, records = 1000, 10_000
	source, destination := startSource(b, partitions), startBroker(b)
	source.fill(records)
	destination.follow(source.Addr)
	destination.awaitRecords(records)
	began := time.Now()
	_, err := mirror.Promote(b.Context(), destination.client, link, mirror.PromoteOptions{Source: connectAsOperator})
	check(b, err)
	promoted := time.Since(began)
	destination.fill(partitions)
	b.Logf("planned promotion of %d partitions: %v (target: under 5s); every partition had a new record after %v",
		partitions, promoted, time.Since(began))
}
