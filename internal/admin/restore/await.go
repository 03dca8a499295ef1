package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
)

// sizeInterval is the time between requests for the size of the replicas, while a restore waits.
const sizeInterval = 2 * time.Second

// awaitMetadata waits until every broker has the restored topics. A coordinator that still had a replaced topic would
// store an offset for that topic, and then delete the offset.
func (r *Restore) awaitMetadata(ctx context.Context) error {
	var names []string
	for _, t := range r.Topics {
		names = append(names, t.Topic)
	}
	defer r.client.PurgeTopicsFromClient(names...) // the client has cached the IDs of the replaced topics
	restored := r.topicsByName()
	hasTopics := func(ctx context.Context, _ int32, broker kmsg.Requestor) (bool, error) {
		response, err := admin.RequestMetadata(ctx, broker, names...)
		if err != nil {
			return false, err
		}
		isPending := func(topic kmsg.MetadataResponseTopic) bool {
			t := restored[admin.StringOrEmpty(topic.Topic)]
			isReplaced := t != nil && t.HasRecords() && topic.TopicID != t.ID
			return isReplaced || topic.ErrorCode == kerr.UnknownTopicOrPartition.Code
		}
		return !slices.ContainsFunc(response.Topics, isPending), nil
	}
	// A broker that has crashed is asked until it is fenced. It applies the change before it returns.
	for range admin.Attempts(ctx, leaderWait) {
		if admin.AwaitApplied(ctx, r.client, hasTopics) {
			return nil
		}
	}
	return cmp.Or(ctx.Err(), fmt.Errorf("not every broker has the restored topics after %s; `stele doctor` says which "+
		"broker is behind; then run the restore again", humanize.Duration(leaderWait)))
}

// awaitLeaders waits until every partition has a leader that responds. A restored leader does so only after it has
// claimed its manifest or downloaded its records. It reports an end offset only once its in-sync followers have copied
// them (KIP-207).
func (r *Restore) awaitLeaders(ctx context.Context) error {
	waiting := map[kafka.TopicPartition]*RestoredPartition{}
	for _, t := range r.Topics {
		for i, p := range t.Partitions {
			// An existing topic without records in the store may have fewer partitions.
			if t.HasRecords() || !t.Exists {
				waiting[kafka.TopicPartition{Topic: t.Topic, Partition: p.Partition}] = &t.Partitions[i]
			}
		}
	}
	total, bytes := len(waiting), int64(0)
	progressed, sized := time.Now(), time.Now()
	for range admin.Attempts(ctx, admin.NoTimeout) {
		for id, end := range r.endOffsets(ctx, slices.Collect(maps.Keys(waiting))) {
			if p := waiting[id]; p != nil && end >= p.End {
				delete(waiting, id)
				progressed = time.Now()
			}
		}
		if r.o.Progress("waiting for leaders", total-len(waiting), total); len(waiting) == 0 {
			return nil
		}
		// One large partition can take hours, during which only its size changes.
		if time.Since(sized) >= sizeInterval {
			if now := r.copiedBytes(ctx); now > bytes {
				bytes, progressed = now, time.Now()
				r.o.Progress("MiB on all replicas", int(bytes>>20), int(max(bytes, r.bytesToCopy())>>20))
			}
			if err := r.checkDownloads(ctx, waiting); err != nil {
				return err
			}
			sized = time.Now()
		}
		if time.Since(progressed) > leaderWait {
			return r.stalled(ctx, waiting)
		}
	}
	return ctx.Err()
}

// checkDownloads fails if a download has met a damaged object. The plan checks the objects' sizes, but not their records.
func (r *Restore) checkDownloads(ctx context.Context, waiting map[kafka.TopicPartition]*RestoredPartition) error {
	status, _ := backup.DescribeTier(ctx, r.client) // the next call tries again
	var errs []error
	for _, problem := range status.Problems {
		id := kafka.TopicPartition{Topic: problem.Topic, Partition: problem.Partition}
		if waiting[id] != nil && !problem.Conflict {
			errs = append(errs, fmt.Errorf("%s cannot be restored: offsets %d to %d: %s", id, problem.From, problem.To-1,
				problem.Detail))
		}
	}
	return errors.Join(errs...)
}

// checkEnds checks that no partition has records from after the point. Its end offset cannot show that, because markers and
// new records follow. But those have the leader epoch of the restore, so the epoch before must end at the point.
func (r *Restore) checkEnds(ctx context.Context) error {
	request := kadm.OffsetForLeaderEpochRequest{}
	for _, t := range r.Topics {
		for _, p := range t.Partitions {
			// A topic has no leaderEpoch if an earlier run has checked and finished it.
			if p.Exact && t.leaderEpoch > 0 {
				request.Add(t.Topic, p.Partition, t.leaderEpoch-1)
			}
		}
	}
	if len(request) == 0 {
		return nil
	}
	restored := r.topicsByName()
	err := r.retry(ctx, func() error {
		ends, err := kadm.NewClient(r.client).OffsetForLeaderEpoch(ctx, request)
		for topic, partitions := range request {
			for partition := range partitions {
				end, want := ends[topic][partition], restored[topic].Partitions[partition].End
				if err = cmp.Or(err, end.Err); err != nil {
					return err
				}
				// A range can end inside a batch or a gap, which is restored whole.
				if endsInBatch := r.o.Ranges != nil && end.EndOffset > want; end.EndOffset != want && !endsInBatch {
					return fmt.Errorf("the restored records of %s-%d end at offset %d, but the restore point at %d", topic,
						partition, end.EndOffset, want)
				}
			}
		}
		return nil
	})
	if err != nil {
		return admin.WrapError("check the restored partitions", err)
	}
	return nil
}

// stalled returns the error for partitions that have made no progress, with a leader's reason if one has any.
func (r *Restore) stalled(ctx context.Context, waiting map[kafka.TopicPartition]*RestoredPartition) error {
	var example string
	for id := range waiting {
		example = id.String()
		break
	}
	status, _ := backup.DescribeTier(ctx, r.client) // only to explain the error
	for _, p := range status.Partitions {
		if id := (kafka.TopicPartition{Topic: p.Topic, Partition: p.Partition}); waiting[id] != nil && p.Error != "" {
			example = fmt.Sprintf("%s (%s)", id, p.Error)
		}
	}
	return fmt.Errorf("%d partitions, such as %s, have made no progress for %v: see `stele backup status`, then run the "+
		"restore again", len(waiting), example, leaderWait)
}

// bytesToCopy returns the size that the replicas of the downloaded topics will have.
func (r *Restore) bytesToCopy() (bytes int64) {
	for _, t := range r.Topics {
		for _, p := range t.Partitions {
			if t.Downloaded {
				bytes += p.Bytes * int64(t.ReplicationFactor)
			}
		}
	}
	return bytes
}

// copiedBytes returns the size of the replicas of the downloaded topics on the brokers that respond.
func (r *Restore) copiedBytes(ctx context.Context) (bytes int64) {
	downloaded := map[string]bool{}
	for _, t := range r.Topics {
		downloaded[t.Topic] = t.Downloaded
	}
	ctx, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
	defer cancel()
	brokers, _ := kadm.NewClient(r.client).DescribeAllLogDirs(ctx, nil)
	for _, dirs := range brokers {
		dirs.EachPartition(func(p kadm.DescribedLogDirPartition) {
			if downloaded[p.Topic] {
				bytes += p.Size
			}
		})
	}
	return bytes
}

// endOffsets returns the last stable offsets of the partitions whose leaders respond. Those reach the restored end only
// once every restored transaction has its marker.
func (r *Restore) endOffsets(ctx context.Context, partitions []kafka.TopicPartition) map[kafka.TopicPartition]int64 {
	ends := admin.PartitionNumbers{}
	for batch := range slices.Chunk(partitions, partitionBatch) {
		timestamps := admin.PartitionNumbers{}
		for _, p := range batch {
			timestamps[p] = admin.AtHighWatermark
		}
		req := admin.NewListOffsets(timestamps)
		req.IsolationLevel = 1 // read_committed
		limited, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
		shards := r.client.RequestSharded(limited, req)
		cancel()
		for _, shard := range shards {
			if shard.Err == nil {
				ends.AddOffsets(shard.Resp.(*kmsg.ListOffsetsResponse))
			}
		}
	}
	return ends
}
