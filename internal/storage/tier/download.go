package tier

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/producer"
)

// While a topic is restored from its backup, a new leader downloads the records before it leads. It appends them as a
// follower would, and its own followers then copy them as usual. If it fails, the next leader goes on where its log
// ends.
//
// A topic that keeps its ID also keeps its backup, so the first leader rewinds the manifest to the restore point. If the
// topic is tiered, the leader then continues at the end of the manifest instead of downloading it.

const (
	// maxDownloads is the number of partitions that a broker restores at once.
	maxDownloads = 8
	// copiedProducerIDs is added to the producer IDs in a copy. The producers may still be running, and a rehearsal
	// issues their IDs again. Their first batches would otherwise be taken for duplicates, or rejected.
	copiedProducerIDs = 1 << 56
)

// download is one attempt of an Elected replica to restore its log.
type download struct {
	*worker
	source metadata.RestoreSource
	from   kafka.TopicIDPartition
	// position is the partition's content at the restore point. Both are nil if the partition gets all records of the live
	// manifest.
	point    *Point
	position *Position
	manifest *Manifest
	epochs   leaderepoch.Cache // of manifest
	// end is the log end offset.
	end int64
	// unsynced counts the bytes since the last append that has waited for a sync.
	unsynced int
}

// restore lets an Elected replica lead once it has the records of source. It can be repeated after any failure.
func (w *worker) restore(source metadata.RestoreSource) error {
	if source.Waits {
		return nil // the end of the wait changes the topic's configuration, which starts another round
	}
	d := &download{
		worker: w, source: source, from: kafka.TopicIDPartition{TopicID: source.Topic, Partition: w.id.Partition},
	}
	if addedLater := w.role.LeaderEpoch < source.LeaderEpoch; addedLater {
		// The partition was added after the restore began, so it is led like any other.
		if w.tiering == tieringOn {
			return w.prepareToLead()
		}
	} else if err := d.run(); err != nil {
		return fmt.Errorf("the partition is unavailable until its backup is downloaded: %w", d.withAdvice(err))
	}
	w.replica.Lead(w.role)
	return nil
}

func (d *download) run() error {
	if err := d.readPosition(); err != nil {
		return err
	}
	restoreRecords := d.downloadRecords
	if d.tiering == tieringOn && !d.isCopy() {
		restoreRecords = d.continueTiered
	}
	if len(d.source.Parts) > 0 {
		restoreRecords = d.downloadParts
	}
	if err := restoreRecords(); err != nil {
		return err
	}
	local, err := d.localLog()
	if err != nil {
		return err
	}
	return d.endTransactions(local)
}

func (d *download) readPosition() error {
	if d.source.Point == "" {
		return nil
	}
	point, err := d.m.pointToRestore(d.ctx, d.source.Point)
	if err != nil {
		return err
	}
	if position, included := point.Positions[d.from.TopicID][d.from.Partition]; included {
		d.point, d.position = point, &position
	}
	if slices.Contains(point.Lacks, d.from) {
		// At a position of another time, the producer's open transaction may be another one, which was aborted.
		d.source.Committed = nil
	}
	return nil
}

// continueTiered moves the log to the end of the restored manifest.
func (d *download) continueTiered() error {
	if d.position != nil {
		if err := d.m.downloads.acquire(d.ctx); err != nil {
			return err
		}
		defer d.m.downloads.release()
		if err := d.readSource(); err != nil {
			return err
		}
	}
	return d.continueRemote()
}

// downloadRecords appends the records of the source that the log lacks.
func (d *download) downloadRecords() error {
	local, err := d.localLog()
	if err != nil {
		return err
	}
	latest, _ := local.epochs.Latest()
	if latest.Epoch >= d.source.LeaderEpoch {
		return nil // an earlier leader had finished the download, so this replica can only lack some of the markers
	}
	if err := d.m.downloads.acquire(d.ctx); err != nil {
		return err
	}
	defer d.m.downloads.release()
	mayBeUnused := local.end == 0 && d.position == nil
	if err := d.readSource(); errors.Is(err, ErrNotFound) && mayBeUnused {
		// The partition may never have been backed up, but it may also have lost only its manifest.
		_, err := d.m.bucket.CheckUnused(d.ctx, d.from, 0)
		return err
	} else if err != nil {
		return err
	}
	if d.isCopy() {
		if err := d.storeHolesOfCopy(&restoredLog{}); err != nil {
			return err
		}
	}
	if err := d.prepareLog(local); err != nil {
		return err
	}
	return d.appendAll()
}

// isCopy reports whether the source goes on without this log, which has another topic ID or is a rehearsal.
func (d *download) isCopy() bool { return d.from != d.id || d.m.o.ReadOnly }

// restoredID returns the ID that a producer of the source has in this log.
func (d *download) restoredID(producer int64) int64 {
	if !d.isCopy() {
		return producer
	}
	return (producer + copiedProducerIDs) & math.MaxInt64
}

// readSource sets the manifest. If this partition continues the backup, it first locks out the old cluster's leader, which
// could otherwise upload beyond the restored end.
func (d *download) readSource() (err error) {
	switch {
	case !d.isCopy():
		d.manifest, err = d.claimSource()
		if err == nil {
			err = d.storeRestoredLog()
		}
	case d.position != nil:
		d.manifest, err = d.m.bucket.ManifestAt(d.ctx, d.from, *d.position, d.point.Time)
	default:
		d.manifest, _, err = d.m.readManifest(d.ctx, d.from)
	}
	if err == nil {
		d.epochs = d.manifest.remote().Epochs
	}
	return err
}

func (d *download) claimSource() (*Manifest, error) {
	if err := d.m.writable(d.ctx); err != nil {
		return nil, err
	}
	m, err := d.acquire()
	needsNoRecords := d.position != nil && d.position.Start == d.position.End
	if errors.Is(err, ErrNotFound) && needsNoRecords {
		// The lost manifest does not matter for this point. Objects that are left may be the only copy of later records.
		m, err = &Manifest{Owner: d.owner(), Sequence: 1, MaxProducerID: -1, KeepBelowEpoch: d.role.LeaderEpoch}, nil
	}
	if err != nil {
		return nil, err
	}
	listed, err := d.m.bucket.list(d.ctx, d.id)
	if err == nil && len(m.unreferencedTail(listed)) > 0 {
		// The manifest is an outdated copy. A leader that began at its end would hide the later objects for good.
		err = d.completeManifest(m)
	}
	if err != nil {
		return nil, err
	}
	m.KeepLocal = false // the decision was about the logs of the old cluster
	if err := d.commit(m); err != nil {
		return nil, err
	}
	// The topic may have been deleted after the point. Its old marker would shorten the history of a second deletion.
	d.m.wakeDeletions()
	// An earlier leader of the restored topic may have uploaded new records since its rewind, which must stay.
	alreadyRewound := m.AgreedEpoch != nil && *m.AgreedEpoch >= d.source.LeaderEpoch
	if d.position == nil || alreadyRewound {
		return m, nil
	}
	if err := d.supersedeLaterPartitions(); err != nil {
		return nil, err
	}
	return d.rewind()
}

// supersedeLaterPartitions handles the partitions that were added after the restore point, and so have no leader to rewind
// them. If they are added again, their old manifests must neither bring the records back nor be a conflict. The leader of
// partition 0 does this for the topic.
func (d *download) supersedeLaterPartitions() error {
	topics := d.point.Metadata.Topics
	i := slices.IndexFunc(topics, func(t TopicDefinition) bool { return t.ID == d.id.TopicID })
	if d.id.Partition != 0 || i < 0 {
		return nil
	}
	var latest TopicDefinition
	key := d.m.bucket.ClusterKey(topicsPrefix + d.id.TopicID.String())
	if _, err := d.m.bucket.Read(d.ctx, key, &latest); err != nil && !damaged(err) {
		return err
	}
	for partition := topics[i].Partitions; partition < latest.Partitions; partition++ {
		id := kafka.TopicIDPartition{TopicID: d.id.TopicID, Partition: partition}
		if err := d.m.bucket.KeepLocal(d.ctx, id, d.owner().Incarnation); err != nil {
			return err
		}
	}
	return nil
}

// rewind replaces the content of the claimed manifest with that of the restore point. The commit saves the previous
// manifest, so the later restore points stay restorable.
func (d *download) rewind() (*Manifest, error) {
	at, err := d.m.bucket.ManifestAt(d.ctx, d.id, *d.position, d.point.Time)
	if err != nil {
		return nil, err
	}
	producers, err := d.m.bucket.producersAtEnd(d.ctx, d.id, at)
	if err != nil {
		return nil, err
	}
	next := d.owned.next()
	next.LogStart, next.Pages, next.Entries, next.Epochs = at.LogStart, nil, at.Entries, at.Epochs
	next.Compacted, next.Removal, next.Outdated, next.ReliedTo = at.Compacted, at.Removal, at.Outdated, at.ReliedTo
	next.Damaged = at.Damaged
	next.Producers = nil
	if next.endsPartially() {
		next.Producers = producer.FormatSnapshot(producers)
	}
	// An earlier restore may have aborted a transaction that is open at this point, and this point may have its commit.
	next.AbortedByRestore = slices.DeleteFunc(at.AbortedByRestore, func(t AbortedTxn) bool { return t.Last >= at.End() })
	for _, open := range producers.Open {
		if !slices.Contains(d.source.Committed, open.ProducerID) {
			next.AbortedByRestore = append(next.AbortedByRestore, AbortedTxn{open.ProducerID, open.First, at.End()})
		}
	}
	// This marks the rewind as done. It also keeps the objects beyond the new end from passing for later uploads.
	next.AgreedEpoch = new(d.role.LeaderEpoch)
	return next, d.commit(next)
}

// withAdvice says what to do about a missing or corrupt object.
func (d *download) withAdvice(err error) error {
	if !damaged(err) {
		return err
	}
	topic := d.topic
	if d.from != d.id {
		topic = "SOURCE_TOPIC"
	}
	advice := fmt.Sprintf("put the object back, or run `stele backup repair %s --partition %d --data`, which gives up only "+
		"what no other object has", topic, d.id.Partition)
	// The leader of a source that is in use may have replaced the object, which the next attempt finds out.
	mayPass := d.isCopy() && errors.Is(err, ErrNotFound)
	if damage, ok := errors.AsType[*Damage](err); ok && !mayPass {
		damage.Cause += "; " + advice
		return damage
	}
	return fmt.Errorf("%s; if this lasts, %s", err.Error(), advice)
}

// prepareLog makes the log a prefix of the source, and sets end.
func (d *download) prepareLog(local localLog) error {
	m := d.manifest
	// The source may be in use, and its retention may have passed the end of an earlier attempt.
	nothingToKeep := local.empty() || local.end <= m.LogStart
	if !nothingToKeep && local.compare(m).SharedEnd != local.end {
		return fmt.Errorf("the backup has changed below offset %d during the restore; delete topic %s and restore it again",
			local.end, d.topic)
	}
	return d.replica.Update(d.role, func(l *log.Log) error {
		v := l.View()
		missedRemoval := v.Missed(m.Removal)
		v.Release()
		const cause = "the topic is restored from its backup"
		d.end = m.LogStart
		switch {
		case m.Compacted && (nothingToKeep || missedRemoval):
			// This also marks the log as compacted. Its gaps would otherwise look like lost batches.
			return l.RestartCopy(m.Removal, m.LogStart, cause)
		case nothingToKeep && local.end != m.LogStart:
			return l.TruncateFullyAndStartAt(m.LogStart, cause)
		}
		d.end = local.end
		return hideBelow(l, m.LogStart) // an earlier attempt may have ended just before it did this
	})
}

// appendAll appends the records of the source from the log end offset on.
func (d *download) appendAll() error {
	rest := &Manifest{Pages: entriesFrom(d.manifest.Pages, d.end), Entries: d.manifest.Entries}
	entries, err := d.m.bucket.Entries(d.ctx, d.from, rest)
	if err != nil {
		return err
	}
	chunks, err := d.m.bucket.chunksOf(d.ctx, d.from, entries, d.end)
	if err != nil {
		return err
	}
	if err := d.m.bucket.readChunks(d.ctx, d.from, chunks, d.m.awaitFetchQuota, d.appendChunk); err != nil {
		return err
	}
	// If the last offsets have no record, the log must still not assign them again.
	return d.append(d.emptyBatches(d.manifest.End()))
}

// awaitFetchQuota waits until Settings.FetchRate allows a download of n bytes.
func (m *Manager) awaitFetchQuota(ctx context.Context, n int64) error {
	for !m.fetchQuota.take(n, m.Settings().FetchRate) {
		if err := sleep(ctx, PollInterval); err != nil {
			return err
		}
	}
	return nil
}

// appendChunk appends the batches of a chunk that belong to the restored log.
func (d *download) appendChunk(c entryChunk, data []byte) error {
	// The batches data[from:to] are to be appended next.
	from, to := 0, 0
	for b, err := range record.Batches(data) {
		if err != nil {
			return fmt.Errorf("read offsets %d to %d of %s: %w: %w", c.Start, c.End-1, c.entry.Object, ErrCorrupt, err)
		}
		if b.LastOffset() < max(d.end, c.entry.Start) {
			to += len(b)
			from = to
			continue
		}
		if b.BaseOffset() >= c.entry.End {
			break
		}
		// A log that is not compacted has no gaps. Those of records that were given up would look like a lost segment.
		hasGap := b.BaseOffset() > d.end && !d.manifest.Compacted
		if hasGap {
			if err := d.append(slices.Concat(data[from:to], d.emptyBatches(b.BaseOffset()))); err != nil {
				return err
			}
			from = to
		}
		if d.isCopy() && b.HasProducerID() {
			b.SetProducerID(d.restoredID(b.ProducerID()))
		}
		to += len(b)
		d.end = b.NextOffset()
	}
	return d.append(data[from:to])
}

// emptyBatches returns batches without records for the offsets from the log end offset up to end.
func (d *download) emptyBatches(end int64) (batches []byte) {
	for d.end < end {
		last := min(end, d.end+math.MaxInt32) - 1
		epoch, known := d.epochs.ForOffset(last)
		if !known {
			epoch = -1
		}
		batches = append(batches, record.NewEmptyBatch(d.end, last, epoch)...)
		d.end = last + 1
	}
	return batches
}

func (d *download) append(batches []byte) error {
	if len(batches) == 0 {
		return nil
	}
	return d.replica.Update(d.role, func(l *log.Log) error {
		// DeleteRecords can put the log start offset inside a batch, which is stored whole.
		start, first := d.manifest.LogStart, record.Batch(batches).BaseOffset()
		if first < start {
			if err := l.TruncateFullyAndStartAt(first, "the first restored batch begins earlier"); err != nil {
				return err
			}
		}
		// With flush.messages=1, each small object would wait for a sync, although only the sync in endTransactions matters.
		// Without any wait, the download would get ahead of the disk, and the syncs of producers would queue behind it.
		appendToLog := l.AppendAsFollowerDeferred
		d.unsynced += len(batches)
		if d.unsynced >= chunkSize {
			appendToLog, d.unsynced = l.AppendAsFollower, 0
		}
		if _, err := appendToLog(batches, d.role.LeaderEpoch); err != nil {
			return err
		}
		return hideBelow(l, start)
	})
}

// hideBelow raises the log start offset of a log that is being restored, which reaches at least start.
func hideBelow(l *log.Log, start int64) error {
	v := l.View()
	below := v.LogStartOffset < start
	highWatermark := v.HighWatermark
	v.Release()
	if !below {
		return nil
	}
	l.SetHighWatermark(max(highWatermark, start)) // the log start offset cannot pass it
	return l.AdvanceLogStart(start, "the backup's start")
}

// endTransactions appends a marker for each restored transaction that has none, because no coordinator will. It then
// syncs the log: a replica that has led counts as complete.
func (d *download) endTransactions(local localLog) error {
	restoredEnd := local.end
	for _, e := range local.epochs.Entries() {
		if e.Epoch >= d.source.LeaderEpoch {
			restoredEnd = min(restoredEnd, e.StartOffset)
		}
	}
	var open []log.ProducerState
	err := d.replica.Update(d.role, func(l *log.Log) error {
		open = slices.DeleteFunc(l.ProducerStates(), func(p log.ProducerState) bool {
			return p.TxnStartOffset < 0 || p.TxnStartOffset >= restoredEnd
		})
		return nil
	})
	var committed []int64
	if err == nil && len(open) > 0 {
		committed, err = d.committedAt(restoredEnd, open)
	}
	if err != nil {
		return err
	}
	return d.replica.Update(d.role, func(l *log.Log) error {
		for _, p := range open {
			marker := record.NewEndTxnBatch(record.EndTxnMarker{
				Commit: slices.Contains(committed, p.ProducerID), ProducerID: p.ProducerID, ProducerEpoch: p.ProducerEpoch,
				CoordinatorEpoch: max(p.CoordinatorEpoch, 0), // it is -1 until the producer's first marker
			}, d.m.o.Now().UnixMilli())
			_, err := l.AppendAsLeader(marker, d.role.LeaderEpoch, log.AppendOptions{Origin: log.OriginCoordinator})
			if err != nil {
				return err
			}
		}
		return l.Flush()
	})
}

// committedAt returns the producers, by their IDs in this log, whose transaction is open at the offset end and is known
// to commit. Any other is aborted, so that no aborted record can become visible.
func (d *download) committedAt(end int64, local []log.ProducerState) (producers []int64, err error) {
	if parts := d.parts(); len(parts) > 0 {
		return d.committedAfterPart(parts[len(parts)-1], end, local)
	}
	if d.position != nil {
		for _, id := range d.source.Committed {
			producers = append(producers, d.restoredID(id))
		}
		return producers, nil
	}
	m := d.manifest
	if m == nil {
		if m, _, err = d.m.readManifest(d.ctx, d.from); err != nil {
			return nil, err
		}
	}
	open, err := d.m.bucket.OpenTransactions(d.ctx, d.from, m, end)
	for _, txn := range open {
		if txn.Committed {
			producers = append(producers, d.restoredID(txn.ProducerID))
		}
	}
	return producers, err
}
