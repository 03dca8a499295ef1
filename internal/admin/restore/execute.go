package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/tier"
)

const (
	// restoreBatch is the number of ACLs, quotas, credentials or events in one request.
	restoreBatch = 500
	// partitionBatch is the number of partitions in one request, which the controller limits.
	partitionBatch = 5000
	// offsetBatch is the number of offsets in one commit, which must fit a record batch even with 4 KiB of metadata each.
	offsetBatch = 200
	// leaderWait is how long a restore waits without any progress.
	leaderWait = time.Minute
)

// Run performs the restore. No record passes through it: each new leader downloads its backup, or continues at the end
// of its remote log. Every step is idempotent, so an interrupted restore can be planned and run again.
//
// The ACLs precede the topics, so that no restored record is readable without them.
func (r *Restore) Run(ctx context.Context) error {
	for _, step := range [...]func(context.Context) error{
		r.fence, r.once(partCredentials, r.Credentials, r.restoreCredentials), r.once(partACLs, r.ACLs, r.restoreACLs),
		r.once(partConfigs, r.Configs, r.restoreConfigs), r.createTopics, r.awaitLeaders,
		r.finishDownloads, r.readFinalManifests, r.commitOffsets, r.once(partQuotas, r.Quotas, r.restoreQuotas),
	} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// The parts of a snapshot that are restored only once. Repeating them would undo later changes, such as a revoked ACL.
const (
	partCredentials = "credentials"
	partACLs        = "ACLs"
	partConfigs     = "settings"
	partQuotas      = "quotas"
)

// once returns a step that restores a part with that many items and, if none of them fails, records that in the store.
func (r *Restore) once(part string, items int, restore func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		failed := len(r.Failed)
		if err := restore(ctx); err != nil || items == 0 || len(r.Failed) > failed || r.o.Rehearse {
			return err
		}
		return r.bucket.MarkRestored(ctx, r.Incarnation, r.Snapshot+"/"+part)
	}
}

// omitRestored removes the parts of the snapshot that an earlier run has restored into this cluster.
func (r *Restore) omitRestored(ctx context.Context) error {
	if !r.owner || r.o.Rehearse {
		return nil // a rehearsal records no steps, and those in the store are of another cluster
	}
	steps, err := r.bucket.RestoredSteps(ctx)
	if err != nil {
		return err
	}
	var omitted []string
	for _, step := range steps {
		part, ok := strings.CutPrefix(step, r.Snapshot+"/")
		if !ok {
			continue
		}
		switch omitted = append(omitted, part); part {
		case partCredentials:
			r.snapshot.Credentials = nil
		case partACLs:
			r.snapshot.ACLs = nil
		case partConfigs:
			r.snapshot.Configs = nil
		case partQuotas:
			r.snapshot.Quotas = nil
		}
	}
	if len(omitted) > 0 && len(r.o.Topics) == 0 {
		r.Warnings = append(r.Warnings, "already restored, and left as they are now: "+strings.Join(omitted, ", "))
	}
	return nil
}

// fence gives the cluster a new incarnation, first in the store and then in its metadata.
func (r *Restore) fence(ctx context.Context) (err error) {
	if r.o.Rehearse {
		// With a later incarnation, this cluster would take over the store if it were ever allowed to write.
		return admin.ChangeState(ctx, r.client, "pause retention", extension.StateChange{RetentionPausedUntil: endOfPause()})
	}
	if r.owner || r.o.As != "" {
		return nil
	}
	r.Incarnation, err = r.bucket.RaiseIncarnation(ctx)
	if err != nil {
		return fmt.Errorf("fence the old cluster: %w", err)
	}
	return assignStore(ctx, r.client, r.Incarnation, true)
}

// restoreConfigs continues after a failure: a setting may refer to a file or listener that the new cluster lacks.
func (r *Restore) restoreConfigs(ctx context.Context) error {
	for _, c := range r.snapshot.Configs {
		if admin.SetResourceConfig(ctx, r.client, c.Type, c.Name, c.Values) == nil {
			continue
		}
		for _, name := range slices.Sorted(maps.Keys(c.Values)) {
			if err := admin.SetResourceConfig(ctx, r.client, c.Type, c.Name, map[string]string{name: c.Values[name]}); err != nil {
				if strings.HasPrefix(name, retentionDefaults) {
					return err // the topics would be created with another retention
				}
				r.Failed = append(r.Failed, err)
			}
		}
	}
	return ctx.Err()
}

// createTopic creates the partitions of t that do not exist yet.
func (r *Restore) createTopic(ctx context.Context, t *RestoredTopic, validateOnly bool) error {
	for first := t.created; first < len(t.Partitions); first += partitionBatch {
		count := min(len(t.Partitions)-first, partitionBatch)
		if err := r.createPartitions(ctx, t, first, count, validateOnly); err != nil {
			return fmt.Errorf("create topic %s: %w", t.Topic, err)
		}
	}
	return nil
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
		identity := extension.RestoredTopic{ID: t.ID, LeaderEpoch: t.leaderEpoch, FirstPartition: int32(first)}
		if t.Downloaded {
			identity.Source, identity.UntilMs = t.source, r.o.UntilMs
		}
		topic.Identity = &identity
	}
	_, err := call.RestoreTopic.Send(ctx, r.client, topic)
	return err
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

// readFinalManifests reads the manifests again, because the old cluster could upload until the new leaders claimed them.
func (r *Restore) readFinalManifests(ctx context.Context) error {
	if r.o.Rehearse || r.o.As != "" {
		return nil // nobody has claimed them, so they go on beyond what was downloaded
	}
	planned := map[*RestoredPartition]int64{}
	for _, t := range r.Topics {
		for i := range t.Partitions {
			planned[&t.Partitions[i]] = t.Partitions[i].RecoveryPoint
		}
	}
	err := r.readManifests(ctx)
	// The new leaders have claimed the manifests, which therefore no longer tell the recovery points of the old ones.
	for p, point := range planned {
		p.RecoveryPoint = point
	}
	return err
}

// commitOffsets restores the committed offsets. It keeps those that a group has committed in the new cluster.
func (r *Restore) commitOffsets(ctx context.Context) error {
	offsets, lowered := r.restoredOffsets()
	groups := map[string][]tier.CommittedOffset{}
	for _, o := range offsets {
		groups[o.Group] = append(groups[o.Group], o)
	}
	committed := map[string]kadm.OffsetResponses{}
	for i, group := range slices.Sorted(maps.Keys(groups)) {
		var err error
		if committed[group], err = r.commitGroup(ctx, group, groups[group]); errors.Is(err, kerr.UnknownMemberID) ||
			errors.Is(err, kerr.NonEmptyGroup) {
			r.Failed = append(r.Failed, fmt.Errorf("group %s has members: stop them, and run the restore again", group))
		} else if err != nil {
			err = admin.WrapError("restore the offsets of group "+group, err)
			if protocol, ok := errors.AsType[*kerr.Error](err); !ok || protocol.Retriable {
				return err // the other groups would wait for the same timeout
			}
			r.Failed = append(r.Failed, err)
		}
		r.o.Progress("committing offsets", i+1, len(groups))
	}
	r.Offsets = 0
	for _, responses := range committed {
		responses.Each(func(kadm.OffsetResponse) { r.Offsets++ })
	}
	r.Lowered = slices.DeleteFunc(lowered, func(o extension.LoweredOffset) bool {
		_, ok := committed[o.Group].Lookup(o.Topic, o.Partition)
		return !ok
	})
	for batch := range slices.Chunk(r.Lowered, restoreBatch) {
		if _, err := call.Restore.Send(ctx, r.client, extension.Restore{Lowered: batch}); err != nil {
			r.Failed = append(r.Failed, fmt.Errorf("record the lowered offsets as events: %w", err))
			break
		}
	}
	return ctx.Err()
}

func (r *Restore) commitGroup(
	ctx context.Context, group string, offsets []tier.CommittedOffset,
) (kadm.OffsetResponses, error) {
	adm, membership := kadm.NewClient(r.client), admin.Membership{Group: group}
	if offsets[0].Share {
		membership.Protocol = admin.ShareProtocol
	}
	current, err := retryCoordinator(ctx, func() (kadm.OffsetResponses, error) {
		current, _, err := membership.Offsets(ctx, adm)
		return current, err
	})
	if err != nil && !errors.Is(err, kerr.GroupIDNotFound) {
		return nil, err
	}
	missing := kadm.Offsets{}
	for _, o := range offsets {
		if have, ok := current.Lookup(o.Topic, o.Partition); !ok || have.At < 0 {
			missing.Add(kadm.Offset{
				Topic: o.Topic, Partition: o.Partition, At: o.Offset, LeaderEpoch: o.LeaderEpoch, Metadata: o.Metadata,
			})
		} else if have.At != o.Offset {
			r.Warnings = append(r.Warnings, fmt.Sprintf("group %s keeps its offset %d in %s-%d; the snapshot has %d",
				group, have.At, o.Topic, o.Partition, o.Offset))
		}
	}
	if len(missing) == 0 {
		return nil, nil
	}
	committed := kadm.OffsetResponses{}
	for batch := range slices.Chunk(missing.Sorted(), offsetBatch) {
		some := kadm.Offsets{}
		for _, o := range batch {
			some.Add(o)
		}
		_, err := retryCoordinator(ctx, func() (kadm.OffsetResponses, error) { return nil, membership.SetOffsets(ctx, adm, some) })
		if err != nil {
			return committed, err
		}
		for _, o := range batch {
			committed.Add(kadm.OffsetResponse{Offset: o})
		}
	}
	return committed, nil
}

// retryCoordinator repeats a request after retriable errors, for up to leaderWait. In a new cluster the first request
// creates __consumer_offsets, and a coordinator may not know a restored topic yet.
func retryCoordinator(ctx context.Context, request func() (kadm.OffsetResponses, error)) (kadm.OffsetResponses, error) {
	var results kadm.OffsetResponses
	err := admin.RetryAtCoordinator(ctx, leaderWait, func() (err error) {
		results, err = request()
		return cmp.Or(err, results.Error())
	})
	if err != nil {
		return nil, err
	}
	return results, nil
}

func (r *Restore) restoreCredentials(ctx context.Context) error {
	for batch := range slices.Chunk(r.snapshot.Credentials, restoreBatch) {
		var restore extension.Restore
		for _, c := range batch {
			restore.Credentials = append(restore.Credentials, extension.StoredCredential{
				User: c.Name, Mechanism: c.Mechanism, Iterations: c.Iterations, Salt: c.Salt, StoredKey: c.StoredKey,
				ServerKey: c.ServerKey,
			})
		}
		if _, err := call.Restore.Send(ctx, r.client, restore); err != nil {
			return fmt.Errorf("restore the SCRAM credentials: %w", err)
		}
	}
	return nil
}

// checkAuthorizer rejects a restore of protected topics into a cluster that enforces no ACLs.
func (r *Restore) checkAuthorizer(ctx context.Context) error {
	req := kmsg.NewPtrDescribeACLsRequest()
	req.ResourceType, req.ResourcePatternType = kmsg.ACLResourceTypeCluster, kmsg.ACLResourcePatternTypeLiteral
	req.Operation, req.PermissionType = kmsg.ACLOperationAny, kmsg.ACLPermissionTypeAny
	resp, err := req.RequestWith(ctx, r.client)
	if err == nil {
		err = kerr.ErrorForCode(resp.ErrorCode)
	}
	if errors.Is(err, kerr.SecurityDisabled) {
		return errors.New("the snapshot has ACLs, but this cluster has no authorizer: set authorizer.class.name, or " +
			"pass --without-acls")
	} else if err != nil {
		return admin.WrapError("describe ACLs", err)
	}
	return nil
}

func (r *Restore) restoreACLs(ctx context.Context) error {
	for batch := range slices.Chunk(r.snapshot.ACLs, restoreBatch) {
		req := kmsg.NewPtrCreateACLsRequest()
		for _, a := range batch {
			req.Creations = append(req.Creations, kmsg.CreateACLsRequestCreation{
				ResourceType: kmsg.ACLResourceType(a.ResourceType), ResourceName: a.ResourceName,
				ResourcePatternType: kmsg.ACLResourcePatternType(a.PatternType), Principal: a.Principal, Host: a.Host,
				Operation: kmsg.ACLOperation(a.Operation), PermissionType: kmsg.ACLPermissionType(a.PermissionType),
			})
		}
		resp, err := req.RequestWith(ctx, r.client)
		if err != nil {
			return admin.WrapError("restore the ACLs", err)
		}
		for _, result := range resp.Results {
			if err := kerr.ErrorForCode(result.ErrorCode); err != nil {
				return admin.WrapError("restore the ACLs", err, admin.StringOrEmpty(result.ErrorMessage))
			}
		}
	}
	return nil
}

// restoreQuotas runs last, so that the quotas do not throttle the restore.
func (r *Restore) restoreQuotas(ctx context.Context) error {
	var entries []kadm.AlterClientQuotaEntry
	for i, q := range r.snapshot.Quotas {
		if i == 0 || metadata.QuotaKey(q.Entity) != metadata.QuotaKey(r.snapshot.Quotas[i-1].Entity) {
			var entity kadm.ClientQuotaEntity
			for _, e := range q.Entity {
				entity = append(entity, kadm.ClientQuotaEntityComponent{Type: e.EntityType, Name: e.EntityName})
			}
			entries = append(entries, kadm.AlterClientQuotaEntry{Entity: entity})
		}
		last := &entries[len(entries)-1]
		last.Ops = append(last.Ops, kadm.AlterClientQuotaOp{Key: q.Key, Value: q.Value})
	}
	for batch := range slices.Chunk(entries, restoreBatch) {
		results, err := kadm.NewClient(r.client).AlterClientQuotas(ctx, batch)
		if err != nil {
			return admin.WrapError("restore the quotas", err)
		}
		for _, result := range results {
			if result.Err != nil {
				r.Failed = append(r.Failed,
					admin.WrapError(fmt.Sprint("restore the quota of ", result.Entity), result.Err, result.ErrMessage))
			}
		}
	}
	return nil
}

// assignStore tells a cluster that it owns the store in an incarnation. If its settings may be older than the records
// there, it pauses retention in the same step.
func assignStore(ctx context.Context, client *kgo.Client, incarnation int64, pauseRetention bool) error {
	change := extension.StateChange{Incarnation: &incarnation}
	if pauseRetention {
		change.RetentionPausedUntil = endOfPause()
	}
	return admin.ChangeState(ctx, client, "assign the store to the cluster", change)
}

// endOfPause returns when a retention pause that starts now ends, in Unix ms.
func endOfPause() *int64 { return new(time.Now().Add(metadata.RetentionPause).UnixMilli()) }
