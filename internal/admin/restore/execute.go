package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/admin/applications"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

const (
	// restoreBatch is the number of ACLs, quotas, credentials or events in one request.
	restoreBatch = 500
	// partitionBatch is the number of partitions or topics in one request, which the controller limits.
	partitionBatch = 5000
	// leaderWait is how long a restore waits without any progress.
	leaderWait = time.Minute
)

// Run performs the restore, and returns nil only after it has checked the partitions' ends and the groups' offsets. No
// record of a restored topic passes through it: each new leader downloads its backup, or continues its remote log.
//
// The restore goes on if a broker crashes. An interrupted restore can be planned and run again. Its only state is the
// restore source of each topic, which the last step removes.
func (r *Restore) Run(ctx context.Context) error {
	if err := errors.Join(r.Damaged()...); err != nil {
		return err
	}
	if !r.resumed {
		// The ACLs precede the topics, so that no restored record is readable without them.
		err := runSteps(ctx, r.lockOut, r.takeUndoPoint, r.restoreCredentials, r.restoreACLs, r.restoreConfigs)
		if err != nil {
			return err
		}
	}
	if err := r.rewindGroups(ctx); err != nil {
		return err
	}
	err := runSteps(ctx, r.createTopics, r.awaitMetadata, r.checkCopiesWait, r.abortLateTransactions, r.commitOffsets, r.releaseCopies)
	if err != nil && len(r.waitingTopics()) > 0 {
		return fmt.Errorf("%w; the topics that are already replaced stay unavailable until a run succeeds", err)
	}
	if err != nil {
		return err
	}
	return runSteps(ctx,
		r.awaitLeaders,
		r.checkEnds,
		r.restoreQuotas,
		r.deleteLeftOut,
		r.admitApplications,
		r.adviseOnState,
		r.finish,
	)
}

// lockOut gives the cluster a new store epoch, first in the store and then in its metadata. It also keeps applications
// waiting, and pauses retention, whose settings may be the reason for the restore.
func (r *Restore) lockOut(ctx context.Context) (err error) {
	if r.o.Copies() {
		return nil
	}
	change := extension.StateChange{BeginRestore: true, RetentionPausedUntil: endOfPause()}
	if r.o.Rehearse && r.Incarnation == 0 {
		// The real cluster has store epoch 0 too, unless it was restored. If the rehearsal were ever allowed to write,
		// its higher leader epochs would take the remote logs from the real cluster.
		change.Incarnation = new(metadata.RehearsalStoreEpoch)
	}
	if r.o.TakesOver() {
		r.Incarnation, err = r.bucket.RaiseIncarnation(ctx)
		if err != nil {
			return fmt.Errorf("lock out the old cluster: %w", err)
		}
		change.Incarnation = &r.Incarnation
	}
	return topics.ChangeState(ctx, r.client, "begin the restore", change)
}

func (r *Restore) createTopics(ctx context.Context) error {
	for i, t := range r.Topics {
		// A client may have created a topic without records in the store, with fewer partitions.
		if t.HasRecords() || !t.Exists {
			if err := r.createTopic(ctx, t, false); err != nil {
				return err
			}
		}
		r.o.Progress("creating topics", i+1, len(r.Topics))
	}
	return nil
}

// createTopic creates the partitions of t that do not exist yet.
func (r *Restore) createTopic(ctx context.Context, t *RestoredTopic, validateOnly bool) error {
	for first := t.created; first < len(t.Partitions); first += partitionBatch {
		count := min(len(t.Partitions)-first, partitionBatch)
		err := r.retry(ctx, func() error {
			err := r.createPartitions(ctx, t, first, count, validateOnly)
			// The protocol calls this error retriable, but the replaced topic does not come back.
			if errors.Is(err, kerr.UnknownTopicID) {
				return admin.Permanent{Err: err}
			}
			return err
		})
		// The controller rejects a request that is repeated after a lost response.
		wasRepeated := err != nil && !validateOnly && r.hasPartitions(ctx, t, first+count)
		if err != nil && !wasRepeated {
			return fmt.Errorf("create topic %s: %w", t.Topic, err)
		}
	}
	return nil
}

// hasPartitions reports whether the cluster has the restored topic with at least count partitions.
func (r *Restore) hasPartitions(ctx context.Context, t *RestoredTopic, count int) bool {
	var found atomic.Bool
	admin.AwaitApplied(ctx, r.client, func(ctx context.Context, _ int32, broker kmsg.Requestor) (bool, error) {
		response, err := admin.RequestMetadata(ctx, broker, t.Topic)
		if err != nil {
			return false, err
		}
		for _, topic := range response.Topics {
			isRestored := !t.HasRecords() || topic.TopicID == t.ID
			if isRestored && len(topic.Partitions) >= count {
				found.Store(true)
			}
		}
		return found.Load(), nil
	})
	return found.Load()
}

// createPartitions creates count partitions of t from first on, and with the first of all the topic.
func (r *Restore) createPartitions(ctx context.Context, t *RestoredTopic, first, count int, validateOnly bool) error {
	if first > 0 && !t.HasRecords() {
		grown, err := kadm.NewClient(r.client).UpdatePartitions(ctx, first+count, t.Topic)
		return cmp.Or(err, grown.Error())
	}
	topic := extension.RestoreTopic{
		Name: t.Topic, Partitions: int32(count), ReplicationFactor: t.ReplicationFactor, Configs: t.configs,
		ValidateOnly: validateOnly,
	}
	if t.HasRecords() { // with a new ID, clients notice that the other topics have lost their records
		topic.Identity = &extension.RestoredTopic{
			ID: t.ID, LeaderEpoch: t.leaderEpoch, FirstPartition: int32(first), Source: t.definition.ID, Point: r.Point.ID,
			Committed: slices.Sorted(maps.Keys(r.coordinators.committing[t.Source])), Parts: t.parts,
			Waits: t.waits && !r.hasFirstRelease,
		}
		for _, p := range t.Partitions[first : first+count] {
			topic.Identity.GapEnds = append(topic.Identity.GapEnds, p.GapEnd)
		}
	}
	if first == 0 {
		topic.Replaces = t.Replaces
	}
	_, err := call.RestoreTopic.Send(ctx, r.client, topic)
	return err
}

// waitingTopics returns the copies that no application has used yet.
func (r *Restore) waitingTopics() []*RestoredTopic {
	return slices.DeleteFunc(slices.Clone(r.Topics), func(t *RestoredTopic) bool { return !t.waits })
}

// checkCopiesWait warns if the controller has ignored the wait of a copy. checkReleases cannot see a controller that is no broker.
func (r *Restore) checkCopiesWait(ctx context.Context) error {
	if len(r.waitingTopics()) == 0 {
		return nil
	}
	return r.retry(ctx, func() error {
		state, err := call.Restore.Send(ctx, r.client, extension.Restore{}) // changes nothing
		for _, t := range r.waitingTopics() {
			if created, isUnfinished := state.Unfinished[t.Topic]; isUnfinished && !created.Waits {
				r.warn(firstReleaseWarning)
			}
		}
		return err
	})
}

// releaseCopies lets the leaders download and serve the copies.
func (r *Restore) releaseCopies(ctx context.Context) error {
	for batch := range slices.Chunk(r.waitingTopics(), partitionBatch) {
		var change extension.Restore
		for _, t := range batch {
			change.Released = append(change.Released, t.ID)
		}
		if err := r.send(ctx, change); err != nil {
			return fmt.Errorf("let applications use the restored topics: %w", err)
		}
	}
	return nil
}

// deleteLeftOut starts the backup's retention period for the store's topics that the restored cluster does not have. No
// broker would ever remove their objects otherwise.
func (r *Restore) deleteLeftOut(ctx context.Context) error {
	for _, d := range r.leftOut {
		if err := r.bucket.MarkDeleted(ctx, d, r.Incarnation, time.Now()); err != nil {
			return err
		}
	}
	return nil
}

func (r *Restore) admitApplications(ctx context.Context) error {
	if r.o.Copies() {
		return nil
	}
	return topics.AdmitApplications(ctx, r.client)
}

// finish removes the topics' restore sources, so that their later leaders do not depend on the store. Its last request also replaces
// the outdated first passwords: an earlier request would lock the command out, and a later one could not be repeated.
func (r *Restore) finish(ctx context.Context) error {
	var finished []kafka.UUID
	for _, t := range r.Topics {
		if t.HasRecords() {
			finished = append(finished, t.ID)
		}
	}
	for len(finished) > partitionBatch {
		if err := r.send(ctx, extension.Restore{Finished: finished[:partitionBatch]}); err != nil {
			return fmt.Errorf("finish the restore: %w", err)
		}
		finished = finished[partitionBatch:]
	}
	last := extension.Restore{Finished: finished, Credentials: storedForm(r.outdatedFirstUsers), ReplacedKeys: r.firstKeys}
	err := r.send(ctx, last)
	// The request revokes the password with which this command has logged in, so a broker may close the connection before it
	// responds. A repetition then cannot log in, which shows that the request has succeeded.
	isLockedOut := len(r.outdatedFirstUsers) > 0 && access.IsAuthenticationFailure(err)
	if err != nil && !isLockedOut {
		return fmt.Errorf("finish the restore: %w", err)
	}
	for _, c := range r.outdatedFirstUsers {
		r.FirstPasswordsReplaced = append(r.FirstPasswordsReplaced, c.Name)
	}
	return nil
}

func (r *Restore) adviseOnState(ctx context.Context) error {
	if !r.o.Renames() {
		r.StateAdvice = applications.StateAdvice(ctx, r.client, slices.Collect(maps.Keys(r.topicsByName())))
	}
	return nil
}

// endOfPause returns when a retention pause that starts now ends, in Unix ms.
func endOfPause() *int64 { return new(time.Now().Add(metadata.RetentionPause).UnixMilli()) }
