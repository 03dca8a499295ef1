package settings

import (
	"context"
	"errors"
	"io"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness/virtual"
)

const (
	// tiering uses the root of node 1's disk as the store. Nodes share cluster.store instead if it is set.
	tiering       = "remote.log.storage.system.enable=true remote.log.storage.url=file:/// "
	quickRounds   = "remote.log.manager.task.interval.ms=500 "
	quickTier     = tiering + quickRounds
	quickDeletion = quickTier + "log.segment.delete.delay.ms=0 "
	offloading    = quickTier + "log.local.retention.bytes=1 "
	keptLocal     = quickTier + "log.local.retention.bytes=100000 log.local.retention.ms=3600000 "
)

var tierProbes = []probe{
	{"remote.log.storage.system.enable=true", "remote.log.storage.url=file:/// " + quickRounds, 0,
		func(c *cluster) bool { return c.startWithTopic(1) == nil && uploads(c) }},
	// An empty cluster that cannot read its store closes the connections of applications, because it may await a restore.
	{"remote.log.storage.url=file:///missing", quickTier, 0,
		func(c *cluster) bool { return errors.Is(c.startWithTopic(1), io.EOF) }},
	{"remote.storage.enable=true", quickTier, 1, func(c *cluster) bool {
		c.alterTopic(smallSegments)
		c.write(3, sized(100))
		advance(3)
		return c.remoteSegments() > 0
	}},
	{"remote.log.backup.enable=false", quickTier + "remote.log.backup.interval.ms=1000", 1, not(backsUp)},
	{"remote.log.backup.interval.ms=1000", quickTier, 1, backsUp},
	{"remote.log.backup.retention.ms=0", quickDeletion + "remote.log.backup.interval.ms=1000", 1, erasesFromBackup},
	{"remote.log.storage.read.only=true", quickTier + "remote.log.backup.interval.ms=1000", 1, not(backsUp)},
	{"remote.log.copy.disable=true", quickTier, 1, not(uploads)},
	{"remote.log.delete.on.disable=true", quickDeletion + "log.discarded.retention.ms=0", 1, deletesOnDisable},
	{"log.discarded.retention.ms=0", quickDeletion, 1, deletesDiscarded},
	{"remote.log.leader.wait.ms=-1", quickTier, 1, func(c *cluster) bool {
		uploads(c)
		_, err := c.bucket().RaiseIncarnation(c.t.Context()) // the store no longer admits the node
		c.Must(err)
		c.Kill(1)
		c.Must(c.Start(1))
		advance(10)
		return !c.has(2)
	}},
	{"local.retention.bytes=1", quickTier, 1, offloads},
	{"local.retention.ms=1000", quickTier, 1, offloads},
	{"remote.copy.lag.ms=60000", keptLocal, 1, not(uploads)},
	{"remote.copy.lag.bytes=1", keptLocal + "log.remote.copy.lag.ms=60000", 1, uploads},
	{"remote.log.manager.task.interval.ms=500", tiering, 1, uploads},
	{"remote.log.manager.copy.max.bytes.per.second=10", quickTier, 1, func(c *cluster) bool {
		return uploads(c) && c.remoteSegments() == 1
	}},
	{"remote.log.manager.fetch.max.bytes.per.second=10", offloading, 1, func(c *cluster) bool {
		return offloads(c) && !c.has(1)
	}},
	{"remote.log.index.file.cache.total.size.bytes=1", offloading, 1, func(c *cluster) bool {
		return offloads(c) && c.has(1) && len(c.sizes("/data/remote-log-index-cache/chunks", "")) == 1
	}},
	{"remote.fetch.max.wait.ms=5000", offloading + slowStore, 1, offloads},
	{"remote.list.offsets.request.timeout.ms=100", offloading + slowStore, 1, func(c *cluster) bool {
		uploads(c)
		req := &kmsg.ListOffsetsRequest{Version: 7, ReplicaID: -1, Topics: []kmsg.ListOffsetsRequestTopic{{
			Topic: "t", Partitions: []kmsg.ListOffsetsRequestTopicPartition{{CurrentLeaderEpoch: -1}},
		}}}
		return errors.Is(c.do(req), kerr.RequestTimedOut)
	}},
	{"remote.log.manager.orphan.check.interval.ms=1000", quickTier + "log.segment.delete.delay.ms=0", 1,
		func(c *cluster) bool {
			uploads(c)
			c.Must(c.bucket().Store.Put(c.t.Context(), c.bucket().Key(c.partition(), "x.segment"), tier.BodyOf(nil)))
			advance(3)
			return c.remoteSegments() == 2
		}},
	{"follower.fetch.last.tiered.offset.enable=true", quickTier + sharedStore, 1, func(c *cluster) bool {
		c.Must(c.Start(2))
		c.Must(c.create("u", []int32{2}))
		c.Must(c.alter(kmsg.ConfigResourceTypeTopic, "u", "remote.storage.enable=true", smallSegments))
		for range 3 {
			_, err := c.send(virtual.Address(2), c.produceRequest(message{topic: "u", value: sized(100).value}), time.Minute)
			c.Must(err)
		}
		advance(3)
		c.Must(c.do(&kmsg.AlterPartitionAssignmentsRequest{
			TimeoutMillis: 1000, Topics: []kmsg.AlterPartitionAssignmentsRequestTopic{{
				Topic:      "u",
				Partitions: []kmsg.AlterPartitionAssignmentsRequestTopicPartition{{Replicas: []int32{2, 1}}},
			}},
		}))
		advance(5)
		return len(c.sizes("/data/u-0", ".log")) == 1
	}},
}

// These pseudo-settings of a probe select cluster.store.
const (
	sharedStore = "test.store=shared"
	slowStore   = "test.store=slow"
)

// store returns the store that replaces the configured one, or nil.
func (c *cluster) store() tier.Store {
	shared := tier.NewDirectory(c.sharedDisk, "/")
	for _, setting := range c.settings {
		switch setting {
		case sharedStore:
			return shared
		case slowStore:
			return slowReads{shared}
		}
	}
	return nil
}

type slowReads struct{ tier.Store }

func (s slowReads) GetRange(ctx context.Context, key string, position, length int64) (io.ReadCloser, error) {
	advance(1)
	return s.Store.GetRange(ctx, key, position, length)
}

func (c *cluster) bucket() tier.Bucket {
	store := c.store()
	if store == nil {
		store = tier.NewDirectory(c.Node(1).Disk, "/")
	}
	return tier.Bucket{Store: store, ClusterID: c.Node(1).ClusterID()}
}

func (c *cluster) partition() kafka.TopicIDPartition {
	topic, _ := c.Node(1).Image().Topic("t")
	return kafka.TopicIDPartition{TopicID: topic.ID}
}

func (c *cluster) remoteSegments() (n int) {
	err := c.bucket().Store.List(c.t.Context(), c.bucket().Key(c.partition(), ""), func(o tier.Object) error {
		if strings.HasSuffix(o.Key, ".segment") {
			n++
		}
		return nil
	})
	if err != nil {
		c.t.Error(err)
	}
	return n
}

// uploads tiers the topic, closes two segments, and reports whether any is uploaded within three seconds.
func uploads(c *cluster) bool {
	c.alterTopic("remote.storage.enable=true", smallSegments)
	advance(0.1)
	c.write(3, sized(100))
	advance(3)
	return c.remoteSegments() > 0
}

// backsUp reports whether a record in the active segment is uploaded within three seconds.
func backsUp(c *cluster) bool {
	c.write(1, sized(100))
	advance(3)
	return c.remoteSegments() > 0
}

// erasesFromBackup reports whether a deleted record leaves the backup within seconds.
func erasesFromBackup(c *cluster) bool {
	wasBackedUp := backsUp(c)
	err := c.do(&kmsg.DeleteRecordsRequest{TimeoutMillis: 1000, Topics: []kmsg.DeleteRecordsRequestTopic{{
		Topic: "t", Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Offset: -1}},
	}}})
	advance(8)
	return wasBackedUp && err == nil && c.remoteSegments() == 0
}

// offloads reports whether the first segment is deleted locally and read from the store.
func offloads(c *cluster) bool {
	return uploads(c) && len(c.sizes("/data/t-0", ".log")) < 3 && c.has(0)
}

func deletesOnDisable(c *cluster) bool {
	if !uploads(c) || c.alter(kmsg.ConfigResourceTypeTopic, "t", "remote.storage.enable=false") != nil {
		return false
	}
	advance(3)
	return c.remoteSegments() == 0
}

func deletesDiscarded(c *cluster) bool {
	c.alterTopic("remote.log.delete.on.disable=true")
	return deletesOnDisable(c)
}
