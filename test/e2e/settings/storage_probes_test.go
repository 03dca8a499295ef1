package settings

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
)

const (
	compacted = "log.cleanup.policy=compact "
	twoDirs   = "log.dirs=/data,/other "
	// smallSegments gives each batch of sized(100) a segment of its own.
	smallSegments = "internal.segment.bytes=200"
)

var topicProbes = []probe{
	{"cleanup.policy=compact", "", 1, compacts},
	{"compression.type=lz4", "", 1, func(c *cluster) bool { return c.stored(sized(99)).Codec() == record.LZ4 }},
	{"compression.gzip.level=1", "compression.type=gzip", 1, compressesAt(record.Gzip, 1)},
	{"compression.lz4.level=17", "compression.type=lz4", 1, compressesAt(record.LZ4, 17)},
	{"compression.zstd.level=1", "compression.type=zstd", 1, compressesAt(record.Zstd, 1)},
	{"delete.retention.ms=0", compacted, 1, removesTombstone},
	{"file.delete.delay.ms=0", "log.retention.bytes=1", 1, func(c *cluster) bool {
		return compacts(c) && len(c.sizes("/data/t-0", ".deleted")) == 0
	}},
	{"flush.messages=1", "", 1, syncs},
	{"flush.ms=100", "", 1, syncs},
	{"index.interval.bytes=0", "log.index.size.max.bytes=36", 1, rolls(8, 100)},
	{"internal.segment.bytes=200", "", 1, rolls(2, 100)},
	{"max.compaction.lag.ms=100", compacted + "log.cleaner.min.cleanable.ratio=1", 1, compacts},
	{"max.decompressed.message.bytes=1000", "", 1, func(c *cluster) bool {
		m := sized(5000)
		m.Codec = record.Gzip
		return c.produce(m) != nil
	}},
	{"max.message.bytes=1000", "", 1, rejects(sized(2000), kerr.MessageTooLarge)},
	{"message.timestamp.after.max.ms=1000", "", 1, rejects(message{age: -time.Minute}, kerr.InvalidTimestamp)},
	{"message.timestamp.before.max.ms=1000", "", 1, rejects(message{age: time.Minute}, kerr.InvalidTimestamp)},
	{"message.timestamp.type=LogAppendTime", "", 1, func(c *cluster) bool {
		return time.Since(time.UnixMilli(c.stored(message{age: time.Hour}).MaxTimestamp())) < time.Minute
	}},
	{"min.cleanable.dirty.ratio=1", compacted, 1, not(compacts)},
	{"min.compaction.lag.ms=60000", compacted, 1, not(compacts)},
	{"preallocate=true", "log.segment.bytes=1048576", 1, func(c *cluster) bool {
		c.write(2, sized(600_000))
		return slices.Contains(c.sizes("/data/t-0", ".log"), 1<<20)
	}},
	{"retention.bytes=1", "", 1, compacts},
	{"retention.ms=3600000", "", 1, expires},
	{"retention.reader.wait.ms=0", "log.retention.ms=3600000", 1, func(c *cluster) bool {
		c.Must(c.do(alterRequest(kmsg.ConfigResourceTypeBroker, "", `application.billing={"reads":["t"],"groups":["billing"]}`)))
		advance(1)
		return expires(c)
	}},
	{"schema.id.validation=value", "", 1, func(c *cluster) bool { return errors.Is(c.produce(sized(10)), kerr.InvalidRecord) }},
	{"segment.bytes=1048576", "", 1, rolls(2, 600_000)},
	{"segment.index.bytes=36", "", 1, rolls(8, 5000)},
	{"segment.ms=3600000", "", 1, func(c *cluster) bool {
		c.write(1, message{age: 2 * time.Hour})
		return rolls(1, 10)(c)
	}},
	{"segment.jitter.ms=3600000", "log.roll.ms=3600000", 1, func(c *cluster) bool {
		for i := range 12 { // without jitter, every second batch starts a segment
			c.write(1, message{age: time.Duration(12-i) * 3599 * time.Second})
		}
		return len(c.sizes("/data/t-0", ".log")) > 6
	}},
}

var storageProbes = []probe{
	{"cordoned.log.dirs=/other", twoDirs, 1, func(c *cluster) bool {
		return c.countDuring("mkdir /other/u-", 0, func() { c.Must(c.create("u", onNode1(4)...)) }) == 0
	}},
	{"log.dirs=/elsewhere", "", 1, traces("mkdir /elsewhere/t-0")},
	{"log.cleaner.enable=false", compacted, 1, not(compacts)},
	{"log.cleaner.threads=0", compacted, 1, not(compacts)},
	{"log.cleaner.backoff.ms=500", compacted + "log.cleaner.backoff.ms=3600000", 1, compacts},
	{"log.cleaner.io.max.bytes.per.second=1", compacted, 1, not(compacts)},
	{"log.cleaner.dedupe.buffer.size=1024", compacted, 1, needsSeveralPasses},
	{
		"log.cleaner.io.buffer.load.factor=0.1", compacted + "log.cleaner.dedupe.buffer.size=10000", 1,
		needsSeveralPasses,
	},
	{"log.dir.reserve.bytes=2000000", "", 1, func(c *cluster) bool {
		c.Node(1).FS.SetUsage("/data", 10_000_000, 1_500_000)
		advance(2)
		return rejects(sized(10), kerr.KafkaStorageError)(c)
	}},
	{"log.dir.soft.limit.bytes=6000000", "log.retention.hours=1 log.initial.task.delay.ms=60000", 1,
		func(c *cluster) bool {
			c.write(1, message{age: 2 * time.Hour})
			c.Node(1).FS.SetUsage("/data", 10_000_000, 5_000_000)
			advance(3)
			return !c.has(0)
		}},
	{"log.dir.failure.timeout.ms=1000", twoDirs, 2, func(c *cluster) bool {
		c.Kill(1)
		c.Node(2).FS.Add(vfs.Rule{Name: "/other/", Count: -1, Err: syscall.EIO})
		c.Node(2).Replicas().DirectoryOffline("/other", syscall.EIO)
		ctx, cancel := context.WithTimeout(c.t.Context(), 10*time.Second)
		defer cancel()
		return c.Node(2).Wait(ctx) != nil
	}},
	{"log.dir.stall.timeout.ms=1000", "", 1, func(c *cluster) bool {
		c.Node(1).FS.Add(vfs.Rule{Kind: vfs.OpSync, Name: "/data/" + extension.FileProbe, Before: func() { advance(3) }})
		advance(3)
		return strings.Contains(fmt.Sprint(c.Node(1).NotReady()), "has stalled")
	}},
	{"log.flush.offset.checkpoint.interval.ms=100", "log.flush.interval.messages=1", 1,
		checkpoints("recovery-point-offset-checkpoint")},
	{"log.flush.journal.bytes=0", "log.flush.interval.messages=1", 1, func(c *cluster) bool {
		const writes = 10
		return c.countDuring(`sync /data/t-0/\d+\.log`, 0, func() { c.write(writes, sized(100)) }) >= writes
	}},
	{"replica.high.watermark.checkpoint.interval.ms=100", "", 1, checkpoints("replication-offset-checkpoint")},
	{"log.initial.task.delay.ms=60000", "log.retention.hours=1", 1, not(expires)},
	{"log.retention.check.interval.ms=60000", "log.retention.hours=1", 1, not(expires)},
	{"log.scrub.bytes.per.second=0", "log.scrub.interval.ms=0", 1, not(scrubsRepeatedly)},
	{"log.scrub.interval.ms=0", "", 1, scrubsRepeatedly},
	{"log.max.open.files=16", "", 1, func(c *cluster) bool {
		c.alterTopic(smallSegments)
		c.write(40, sized(100))
		readAll := func() {
			for offset := range int64(40) {
				c.has(offset)
			}
		}
		readAll()
		return c.countDuring(`open /data/t-0/\d+\.log`, 0, readAll) > 0
	}},
	{"num.recovery.threads.per.data.dir=8", "", 1, func(c *cluster) bool {
		c.Must(c.create("u", onNode1(8)...))
		c.Kill(1)
		c.watchFiles(func(op vfs.Operation) {
			if op.Kind == vfs.OpOpen && strings.Contains(op.Name, "/u-") && strings.HasSuffix(op.Name, ".metadata") {
				c.record("recovering at %d", time.Now().UnixNano())
				advance(0.01)
				c.record("concurrent recoveries: %d", c.count(fmt.Sprint("recovering at ", time.Now().UnixNano()-1e7)))
			}
		})
		c.Must(c.Start(1))
		return c.count("concurrent recoveries: 8") > 0
	}},
	{"producer.id.expiration.ms=100", "producer.id.expiration.check.interval.ms=100", 1, forgetsProducer},
	{"producer.id.expiration.check.interval.ms=100", "producer.id.expiration.ms=100", 1, forgetsProducer},
	{"producer.id.max.count=2", "", 1, forgetsProducer},
	{"log.max.small.segments=1", "", 1, func(c *cluster) bool {
		c.alterTopic(smallSegments)
		c.write(20, sized(100))
		return len(c.sizes("/data/t-0", ".log")) < 20
	}},
	{"replica.alter.log.dirs.io.max.bytes.per.second=1000", twoDirs, 1, func(c *cluster) bool {
		return !moves(c, "t")
	}},
	{"num.replica.alter.log.dirs.threads=1", twoDirs, 1, func(c *cluster) bool {
		c.Must(c.create("u"))
		resume := make(chan struct{})
		defer close(resume)
		c.watchFiles(func(op vfs.Operation) {
			if op.Kind == vfs.OpRead && strings.Contains(op.Name, "/t-0/") && strings.HasSuffix(op.Name, ".log") {
				<-resume // occupies one thread
			}
		})
		return !moves(c, "t") && !moves(c, "u")
	}},
}

func onNode1(partitions int) [][]int32 { return slices.Repeat([][]int32{{1}}, partitions) }

func not(observe func(*cluster) bool) func(*cluster) bool {
	return func(c *cluster) bool { return !observe(c) }
}

func traces(pattern string) func(*cluster) bool {
	return func(c *cluster) bool { return c.count(pattern) > 0 }
}

func rejects(m message, want error) func(*cluster) bool {
	return func(c *cluster) bool { return errors.Is(c.produce(m), want) }
}

func rolls(batches, size int) func(*cluster) bool {
	return func(c *cluster) bool {
		c.write(batches, sized(size))
		return len(c.sizes("/data/t-0", ".log")) > 1
	}
}

func compressesAt(codec record.Codec, level int) func(*cluster) bool {
	return func(c *cluster) bool {
		m := sized(30_000)
		stored := c.stored(m)
		m.Codec, m.Level = codec, level
		return len(stored) == len(c.batch(m))
	}
}

func checkpoints(file string) func(*cluster) bool {
	return func(c *cluster) bool {
		return c.countDuring("rename /data/"+file, 0.5, func() { c.write(1, message{}) }) > 0
	}
}

// compacts reports whether the first of three segments with the same key is removed.
func compacts(c *cluster) bool {
	c.alterTopic(smallSegments)
	c.write(3, sized(100))
	advance(3)
	return !c.has(0)
}

func removesTombstone(c *cluster) bool {
	c.alterTopic(smallSegments, "min.cleanable.dirty.ratio=0")
	c.write(1, message{key: "deleted"})
	for range 3 {
		c.write(1, sized(100))
		advance(2)
	}
	return !c.has(0)
}

func needsSeveralPasses(c *cluster) bool {
	c.alterTopic("min.compaction.lag.ms=60000", "internal.segment.bytes=300", "min.cleanable.dirty.ratio=0")
	for i := range 12 {
		c.write(1, message{key: fmt.Sprint(i, "-"), keys: 10, value: []byte("v")})
	}
	c.alterTopic("min.compaction.lag.ms=0")
	advance(3)
	stats, _ := c.Node(1).Replicas().CleanerStats()
	return stats.Passes > 1
}

func expires(c *cluster) bool {
	c.write(1, message{age: 2 * time.Hour})
	advance(3)
	return !c.has(0)
}

func syncs(c *cluster) bool {
	c.write(1, message{})
	return c.countDuring(`sync /data/(t-0/0+\.log|\.stele-journal-)`, 2, func() { c.write(1, message{}) }) > 0
}

func forgetsProducer(c *cluster) bool {
	const producers = 40
	for id := range int64(producers) {
		// A producer that is rejected at the limit is not remembered either.
		_ = c.produce(message{BuilderOptions: record.BuilderOptions{Producer: &record.Producer{ID: id}}})
	}
	advance(1)
	resp, err := call[*kmsg.DescribeProducersResponse](c, &kmsg.DescribeProducersRequest{
		Topics: []kmsg.DescribeProducersRequestTopic{{Topic: "t", Partitions: []int32{0}}},
	})
	c.Must(err)
	return len(resp.Topics[0].Partitions[0].ActiveProducers) < producers
}

// moveRequest moves a replica to the log directory in which it is not.
func moveRequest(c *cluster, topic string) kmsg.Request {
	dir := kmsg.AlterReplicaLogDirsRequestDir{
		Dir: "/data", Topics: []kmsg.AlterReplicaLogDirsRequestDirTopic{{Topic: topic, Partitions: []int32{0}}},
	}
	if len(c.sizes("/data/"+topic+"-0", ".log")) > 0 {
		dir.Dir = "/other"
	}
	return &kmsg.AlterReplicaLogDirsRequest{Version: 1, Dirs: []kmsg.AlterReplicaLogDirsRequestDir{dir}}
}

func moves(c *cluster, topic string) bool {
	c.write(20, message{topic: topic, value: make([]byte, 5000)})
	return c.countDuring("rename /(data|other)/"+topic+"-0$", 3, func() { c.Must(c.do(moveRequest(c, topic))) }) > 0
}

// scrubsRepeatedly observes whether the scrub still reads after it had time for a pass.
func scrubsRepeatedly(c *cluster) bool {
	c.write(1, sized(100))
	advance(5)
	before := c.Node(1).Replicas().ScrubStats().Bytes
	advance(5)
	return c.Node(1).Replicas().ScrubStats().Bytes > before
}
