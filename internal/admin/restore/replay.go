package restore

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/coordinator/share"
	"github.com/stelelog/stele/internal/coordinator/txn"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/tier"
)

// offset is a group's committed offset in a partition, or the start offset of a share group.
type offset struct {
	group string
	kafka.TopicPartition
	at          int64 // -1 if the group is to have no offset
	leaderEpoch int32
	metadata    string
	isShare     bool
	// deliveries has a share group's acknowledgements and delivery counts from at on.
	deliveries []share.Range
	// exact is false if the point lacks the coordinator's partition, so that the offset is of another time.
	exact bool
}

// set is a set of values.
type set[V comparable] map[V]bool

// addTo adds value to the set of key.
func addTo[K, V comparable](sets map[K]set[V], key K, value V) {
	if sets[key] == nil {
		sets[key] = set[V]{}
	}
	sets[key][value] = true
}

// coordinators is the state of the three coordinators at a point. Its methods replay one partition each, and may run
// concurrently for the partitions of one topic. The transactions must be replayed before the groups.
type coordinators struct {
	// The topics at the point, by name and by ID.
	topics map[string]tier.TopicDefinition
	names  map[kafka.UUID]string

	mu      sync.Mutex
	offsets []offset
	// committing has, by topic, the producers whose open transaction is decided to commit.
	committing map[string]set[int64]
	// outputs has the topics that each transactional producer has written to, and producers those that have committed
	// offsets for each group. Compaction may have removed some.
	outputs   map[int64]set[string]
	producers map[string]set[int64]
	// inexact has the coordinators' topics of which a partition is not as at the point.
	inexact set[string]
	// mirrors has the topics of tier.Point.Mirrored, and fromSource the partitions in which that has offsets, by group.
	mirrors    set[string]
	fromSource map[string]set[kafka.TopicPartition]
}

func newCoordinators(topics []tier.TopicDefinition) *coordinators {
	c := &coordinators{
		topics: map[string]tier.TopicDefinition{}, names: map[kafka.UUID]string{}, committing: map[string]set[int64]{},
		outputs: map[int64]set[string]{}, producers: map[string]set[int64]{}, inexact: set[string]{}, mirrors: set[string]{},
		fromSource: map[string]set[kafka.TopicPartition]{},
	}
	for _, d := range topics {
		c.topics[d.Name] = d
		c.names[d.ID] = d.Name
	}
	return c
}

// addMirrored adds the transactions and offsets that the source of some mirrors had. It precedes the replays.
func (c *coordinators) addMirrored(source extension.SourcePoint) {
	for _, topic := range source.Topics {
		c.mirrors[topic.Topic] = true
		for _, producer := range topic.Committing {
			addTo(c.committing, topic.Topic, producer)
		}
	}
	for _, g := range source.Groups {
		for _, o := range g.Offsets {
			if source.Topic(o.TopicID) == nil {
				continue
			}
			added := offset{
				group: g.Group, Topic: c.names[o.TopicID], Partition: o.Partition, at: o.Offset,
				leaderEpoch: o.LeaderEpoch, metadata: o.Metadata, isShare: g.Share, exact: true,
			}
			for _, d := range o.Deliveries {
				added.deliveries = append(added.deliveries,
					share.Range{First: d.First, Last: d.Last, State: share.DeliveryState(d.State), Count: d.Count})
			}
			c.addOffset(added)
			addTo(c.fromSource, g.Group, added.TopicPartition)
		}
	}
}

// batches is the log of a partition.
type batches = iter.Seq2[record.Batch, error]

// replayCoordinators sets coordinators.
func (r *Restore) replayCoordinators(ctx context.Context) error {
	c := newCoordinators(r.point.Metadata.Topics)
	r.coordinators = c
	for _, source := range r.point.Mirrored {
		c.addMirrored(source)
	}
	if err := r.replayTopic(ctx, kafka.TransactionTopic, c.replayTransactions); err != nil {
		return err
	}
	if r.o.Renames() && len(r.o.Groups) == 0 {
		return nil // no group gets an offset
	}
	if err := r.replayTopic(ctx, kafka.GroupTopic, c.replayGroups); err != nil {
		return err
	}
	return r.replayTopic(ctx, kafka.ShareTopic, c.replayShares)
}

// replayTopic calls replay for each partition of a coordinator's topic. A damaged partition is a loss.
func (r *Restore) replayTopic(ctx context.Context, name string, replay func(log batches, exact bool) error) error {
	topic := r.coordinators.topics[name] // it has no partitions if the cluster never needed it
	exact := make([]bool, topic.Partitions)
	damage := make([]error, topic.Partitions)
	var done atomic.Int64
	readers, ctx := errgroup.WithContext(ctx)
	readers.SetLimit(storeRequests)
	for p := range topic.Partitions {
		readers.Go(func() (err error) {
			defer func() { r.o.Progress("reading "+name, int(done.Add(1)), int(topic.Partitions)) }()
			exact[p], err = r.replayPartition(ctx, kafka.TopicIDPartition{TopicID: topic.ID, Partition: p}, replay)
			if isDamage(err) {
				damage[p] = err
				return nil
			}
			return err
		})
	}
	if err := readers.Wait(); err != nil {
		return fmt.Errorf("read the backup of %s: %w", name, err)
	}
	r.noteLacking(topic)
	for p := range topic.Partitions {
		if damage[p] != nil {
			r.noteLoss("the groups or transactions in %s-%d are lost: %v", name, p, damage[p])
		}
		if damage[p] != nil || !exact[p] {
			r.coordinators.inexact[name] = true
			r.Exact = false
		}
	}
	return nil
}

func (r *Restore) replayPartition(
	ctx context.Context, id kafka.TopicIDPartition, replay func(log batches, exact bool) error,
) (exact bool, err error) {
	m, exact, err := r.manifestOf(ctx, id)
	if err != nil {
		return false, err
	}
	holes, err := r.bucket.Holes(ctx, id, m)
	if err != nil {
		return false, err
	}
	// The records around a hole are still the best that the store has.
	if err := replay(r.bucket.Batches(ctx, id, m), exact && len(holes) == 0); err != nil {
		return false, err
	}
	if len(holes) > 0 {
		return false, fmt.Errorf("%w: %s", tier.ErrCorrupt, holes[0].Error())
	}
	return exact, nil
}

// eachRecord calls visit for each record of a log. An error of visit means that the record is corrupt.
func eachRecord(log batches, visit func(record.Batch, *record.Record) error) error {
	last := int64(-1)
	for batch, err := range log {
		if err != nil {
			return err
		}
		records := record.NewRecordIterator(batch, record.InternalLimits)
		for err == nil && records.Next() {
			at := batch.OffsetOf(records.Record())
			if at <= last {
				// A coordinator's state machine would panic.
				err = fmt.Errorf("offset %d follows offset %d", at, last)
				break
			}
			last = at
			err = visit(batch, records.Record())
		}
		err = errors.Join(err, records.Err())
		records.Close()
		if err != nil {
			return fmt.Errorf("%w: the batch at offset %d: %w", tier.ErrCorrupt, batch.BaseOffset(), err)
		}
	}
	return nil
}

// replayTransactions finds the transactions that are in the state PrepareCommit at the end of the log.
//
// The producer ID identifies such a transaction, even in transaction version 1, where all transactions of a producer share
// an epoch. The coordinator writes CompleteCommit only after every marker is below its high watermark, and admits the next
// transaction only after that record is too. So at one instant no other transaction of the producer can be open.
func (c *coordinators) replayTransactions(log batches, exact bool) error {
	prepared := map[string]*txn.Metadata{}
	err := eachRecord(log, func(batch record.Batch, raw *record.Record) error {
		if batch.IsControl() {
			return nil
		}
		rec, known, err := txn.DecodeRecord(raw.Key, raw.Value)
		if err != nil || !known {
			return err
		}
		delete(prepared, rec.ID)
		if rec.Value != nil && rec.Value.State == txn.PrepareCommit {
			prepared[rec.ID] = rec.Value
			c.noteOutputs(rec.ID, rec.Value)
		}
		return nil
	})
	// A decision of another time could commit a transaction that was aborted.
	if err != nil || !exact {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, transaction := range prepared {
		for _, p := range transaction.Partitions {
			addTo(c.committing, p.Topic, transaction.ProducerID)
		}
	}
	return nil
}

func (c *coordinators) noteOutputs(transactionalID string, transaction *txn.Metadata) {
	// `stele group skip` commits a group's offset together with a dead letter. The dead-letter topic would otherwise count as
	// a result of the group's application.
	if strings.HasPrefix(transactionalID, kafka.SkipIDPrefix) {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, p := range transaction.Partitions {
		if p.Topic != kafka.GroupTopic {
			addTo(c.outputs, transaction.ProducerID, p.Topic)
		}
	}
}

// replayGroups loads the log as a group coordinator does, and then completes the transactions that commit.
func (c *coordinators) replayGroups(log batches, exact bool) error {
	shard := group.NewShard(group.Config{})
	err := eachRecord(log, func(batch record.Batch, raw *record.Record) error {
		defer shard.Committed(batch.OffsetOf(raw) + 1) // or the shard would keep every change, to roll it back
		return c.replayGroupRecord(shard, batch, raw)
	})
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if exact {
		for producer := range c.committing[kafka.GroupTopic] {
			shard.ReplayEndTxn(shard.EndOffset(), producer, true)
		}
	}
	stored, kept := shard.StoredOffsets()
	for _, k := range kept {
		// If the topic exists, it was undeleted just before the point, and the coordinator had yet to commit this again.
		stored = append(stored, group.OffsetCommitRecord{
			Group: k.Group, Topic: c.names[k.TopicID], Partition: k.Partition, Value: k.Value,
		})
	}
	added := map[string]set[kafka.TopicPartition]{}
	for _, s := range stored {
		partition := kafka.TopicPartition{Topic: s.Topic, Partition: s.Partition}
		ofEarlierTopic := s.Value.TopicID != kafka.ZeroUUID && s.Value.TopicID != c.topics[s.Topic].ID
		// A link copies offsets independently of its restore point.
		isCopy := c.mirrors[s.Topic] && metadata.IsMirrorOwner(s.Value.Owner)
		if ofEarlierTopic || isCopy || added[s.Group][partition] {
			continue
		}
		addTo(added, s.Group, partition)
		c.addOffset(offset{
			group: s.Group, TopicPartition: partition, at: s.Value.Offset, leaderEpoch: s.Value.LeaderEpoch,
			metadata: s.Value.Metadata, exact: exact,
		})
	}
	return nil
}

func (c *coordinators) replayGroupRecord(shard *group.Shard, batch record.Batch, raw *record.Record) error {
	if batch.IsControl() {
		kind, err := record.ParseControlKey(raw.Key)
		if err == nil && (kind == record.Commit || kind == record.Abort) {
			shard.ReplayEndTxn(batch.OffsetOf(raw), batch.ProducerID(), kind == record.Commit)
		}
		return err
	}
	rec, err := group.DecodeRecord(raw.Key, raw.Value)
	if _, isUnknown := errors.AsType[*group.UnknownRecordTypeError](err); isUnknown {
		return nil // a coordinator skips it too
	}
	if err != nil {
		return err
	}
	producer := txn.NoProducerID
	if commit, isCommit := rec.(*group.OffsetCommitRecord); isCommit && batch.IsTransactional() {
		producer = batch.ProducerID()
		c.mu.Lock()
		addTo(c.producers, commit.Group, producer)
		c.mu.Unlock()
	}
	shard.Replay(batch.OffsetOf(raw), producer, rec)
	return nil
}

// replayShares loads the log as a share coordinator does.
func (c *coordinators) replayShares(log batches, exact bool) error {
	shard := share.NewShard(share.Config{})
	err := eachRecord(log, func(batch record.Batch, raw *record.Record) error {
		if batch.IsControl() {
			return nil
		}
		rec, known, err := share.DecodeRecord(raw.Key, raw.Value)
		if err != nil || !known {
			return err
		}
		shard.Replay(batch.OffsetOf(raw), txn.NoProducerID, rec)
		shard.Committed(batch.OffsetOf(raw) + 1)
		return nil
	})
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for key, state := range shard.States() {
		c.addOffset(offset{
			group: key.Group, Topic: c.names[key.TopicID], Partition: key.Partition,
			at: state.StartOffset, leaderEpoch: -1, isShare: true, deliveries: state.Ranges, exact: exact,
		})
	}
	return nil
}

// addOffset keeps an offset if it is set, its partition existed at the point, and addMirrored has not supplied it. The caller holds mu.
func (c *coordinators) addOffset(o offset) {
	partitionExisted := o.Partition >= 0 && o.Partition < c.topics[o.Topic].Partitions
	if o.at >= 0 && partitionExisted && !kafka.OwnedByCluster(o.Topic) && !c.fromSource[o.group][o.TopicPartition] {
		c.offsets = append(c.offsets, o)
	}
}
