package restore

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// sizeInterval is the time between requests for the size of the replicas, while a restore waits.
const sizeInterval = 2 * time.Second

// awaitLeaders waits until every partition has a leader that responds. A restored leader does so only after it has
// claimed its manifest or downloaded its records. It reports an end offset only once its in-sync followers have copied
// them (KIP-207).
func (r *Restore) awaitLeaders(ctx context.Context) error {
	waiting := map[kafka.TopicPartition]*RestoredPartition{}
	for _, t := range r.Topics {
		for i, p := range t.Partitions {
			if t.awaited(p) {
				waiting[kafka.TopicPartition{Topic: t.Topic, Partition: p.Partition}] = &t.Partitions[i]
			}
		}
	}
	total, bytes := len(waiting), int64(0)
	progressed, sized := time.Now(), time.Now()
	for {
		for id, end := range r.endOffsets(ctx, slices.Collect(maps.Keys(waiting))) {
			p := waiting[id]
			if p != nil && r.o.UntilMs > 0 {
				p.End = end // only the leader can tell where that time is
			}
			if p != nil && end >= p.End {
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
			total -= r.giveUpDamaged(ctx, waiting)
			sized = time.Now()
		}
		if time.Since(progressed) > leaderWait {
			return r.stalled(ctx, waiting)
		}
		if !chans.Sleep(ctx, 100*time.Millisecond) {
			return ctx.Err()
		}
	}
}

// awaited reports whether p is expected to get a leader. An existing topic without records in the store may have fewer
// partitions.
func (t *RestoredTopic) awaited(p RestoredPartition) bool {
	// A download cannot pass a damaged object.
	blocked := p.Damage != "" || (t.Downloaded && p.blocksDownload)
	return (t.HasRecords() || !t.Exists) && !blocked
}

// giveUpDamaged stops waiting for the downloads that have met a damaged object, so that they do not hold up the rest of the
// restore. It returns their number.
func (r *Restore) giveUpDamaged(ctx context.Context, waiting map[kafka.TopicPartition]*RestoredPartition) (n int) {
	status, _ := admin.DescribeTier(ctx, r.client) // the next call tries again
	downloading := map[kafka.TopicPartition]bool{}
	for _, p := range status.Partitions {
		downloading[kafka.TopicPartition{Topic: p.Topic, Partition: p.Partition}] = p.Downloading
	}
	for _, problem := range status.Problems {
		id := kafka.TopicPartition{Topic: problem.Topic, Partition: problem.Partition}
		if p := waiting[id]; p != nil && downloading[id] && !problem.Conflict {
			p.Unreadable = fmt.Sprintf("offsets %d to %d: %s", problem.From, problem.To-1, problem.Detail)
			p.blocksDownload = true
			delete(waiting, id)
			n++
		}
	}
	return n
}

// stalled returns the error for partitions that have made no progress, with a leader's reason if one has any.
func (r *Restore) stalled(ctx context.Context, waiting map[kafka.TopicPartition]*RestoredPartition) error {
	var example string
	for id := range waiting {
		example = id.String()
		break
	}
	status, _ := admin.DescribeTier(ctx, r.client) // only to explain the error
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

// endOffsets returns the end offsets of the partitions whose leaders respond.
func (r *Restore) endOffsets(ctx context.Context, partitions []kafka.TopicPartition) map[kafka.TopicPartition]int64 {
	ends := admin.PartitionNumbers{}
	for batch := range slices.Chunk(partitions, partitionBatch) {
		timestamps := admin.PartitionNumbers{}
		for _, p := range batch {
			timestamps[p] = admin.AtHighWatermark
		}
		req := admin.NewListOffsets(timestamps)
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

// finishDownloads tells the cluster which topics are complete, so that their later leaders do not depend on the store.
func (r *Restore) finishDownloads(ctx context.Context) error {
	var finished []kafka.UUID
	for _, t := range r.Topics {
		if t.Downloaded && !slices.ContainsFunc(t.Partitions, func(p RestoredPartition) bool { return !t.awaited(p) }) {
			finished = append(finished, t.ID)
		}
	}
	for batch := range slices.Chunk(finished, restoreBatch) {
		if _, err := call.Restore.Send(ctx, r.client, extension.Restore{Finished: batch}); err != nil {
			return fmt.Errorf("finish the downloads: %w", err)
		}
	}
	return nil
}
