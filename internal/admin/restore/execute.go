package restore

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/tier"
)

const (
	// restoreBatch is the number of ACLs, quotas, credentials or events in one request.
	restoreBatch = 500
	// leaderWait is how long a restore waits without any further partition becoming ready.
	leaderWait = time.Minute
)

// Run performs the restore. It downloads no records: each new leader continues at the end of its remote log. Every step
// is idempotent, so an interrupted restore can be planned and run again.
//
// The ACLs precede the topics, so that no restored record is readable without them.
func (r *Restore) Run(ctx context.Context) error {
	for _, step := range [...]func(context.Context) error{
		r.fence, r.once(partCredentials, r.Credentials, r.restoreCredentials), r.once(partACLs, r.ACLs, r.restoreACLs),
		r.once(partConfigs, r.Configs, r.restoreConfigs), r.createTopics, r.awaitLeaders,
		// The old cluster could still upload until the new leaders claimed the manifests.
		r.readManifests, r.commitOffsets, r.once(partQuotas, r.Quotas, r.restoreQuotas),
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
		if err := restore(ctx); err != nil || items == 0 || len(r.Failed) > failed {
			return err
		}
		return r.bucket.MarkRestored(ctx, r.Incarnation, r.Snapshot+"/"+part)
	}
}

// omitRestored removes the parts of the snapshot that an earlier run has restored into this cluster.
func (r *Restore) omitRestored(ctx context.Context) error {
	if !r.owner {
		return nil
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
	if r.owner {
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

// request sends a CreateTopics request with the tagged field extension.TagRestore, and at most one topic.
func (r *Restore) request(
	ctx context.Context, topic *kmsg.CreateTopicsRequestTopic, restore extension.Restore, validateOnly bool,
) (result extension.Restored, err error) {
	field, _ := json.Marshal(restore) // cannot fail
	req := kmsg.NewPtrCreateTopicsRequest()
	req.ValidateOnly = validateOnly
	extension.TagRestore.Set(&req.UnknownTags, field)
	if topic != nil {
		req.Topics = append(req.Topics, *topic)
	}
	resp, err := req.RequestWith(ctx, r.client)
	if err != nil {
		return result, err
	}
	field = extension.TagRestore.Get(&resp.UnknownTags)
	if field != nil {
		if err := json.Unmarshal(field, &result); err != nil {
			return result, err
		}
	}
	for _, t := range resp.Topics {
		if result.Code == 0 {
			result.Code, result.Message = t.ErrorCode, admin.StringOrEmpty(t.ErrorMessage)
		}
	}
	switch err := kerr.TypedErrorForCode(result.Code); {
	case err == kerr.ClusterAuthorizationFailed:
		return result, fmt.Errorf("%w: a restore requires ALTER on the cluster; use a super user", admin.ErrorName{Err: err})
	case err != nil:
		return result, &restoreError{err, result.Message}
	case field == nil:
		return result, errors.New("no controller responded, or it cannot restore topics (Apache Kafka cannot)")
	}
	return result, nil
}

// restoreError is a protocol error with the controller's message.
type restoreError struct {
	code    *kerr.Error
	message string
}

func (e *restoreError) Error() string        { return e.code.Message + " (" + e.message + ")" }
func (e *restoreError) Is(target error) bool { return target == e.code }

func (r *Restore) createTopic(ctx context.Context, t *RestoredTopic, validateOnly bool) error {
	topic := kmsg.NewCreateTopicsRequestTopic()
	topic.Topic, topic.NumPartitions, topic.ReplicationFactor = t.Topic, int32(len(t.Partitions)), t.ReplicationFactor
	for name, value := range t.configs {
		topic.Configs = append(topic.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: name, Value: &value})
	}
	var restore extension.Restore
	if t.Tiered { // with a new ID, clients notice that the other topics have lost their records
		restore.Topics = map[string]extension.RestoredTopic{t.Topic: {ID: t.ID, LeaderEpoch: t.leaderEpoch}}
	}
	if _, err := r.request(ctx, &topic, restore, validateOnly); err != nil {
		return fmt.Errorf("create topic %s: %w", t.Topic, err)
	}
	return nil
}

func (r *Restore) createTopics(ctx context.Context) error {
	for i, t := range r.Topics {
		if !t.Exists {
			if err := r.createTopic(ctx, t, false); err != nil {
				return err
			}
		}
		r.o.Progress("creating topics", i+1, len(r.Topics))
	}
	return nil
}

// awaitLeaders waits until every partition has a leader. A restored one responds only after it has claimed its
// manifest.
func (r *Restore) awaitLeaders(ctx context.Context) error {
	most, deadline := 0, time.Now().Add(leaderWait)
	for {
		limited, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
		ends := r.endOffsets(limited)
		cancel()
		ready, total, waiting := 0, 0, ""
		for _, t := range r.Topics {
			for _, p := range t.Partitions {
				if !t.awaited(p) {
					continue
				}
				total++
				id := kafka.TopicPartition{Topic: t.Topic, Partition: p.Partition}
				if end, ok := ends[id]; ok && end >= p.End {
					ready++
				} else {
					waiting = id.String()
				}
			}
		}
		if r.o.Progress("waiting for leaders", ready, total); ready == total {
			return nil
		}
		if ready > most {
			most, deadline = ready, time.Now().Add(leaderWait)
		} else if time.Now().After(deadline) {
			return fmt.Errorf("%d partitions, such as %s, are not ready after %v: see `stele tier status`, then "+
				"run the restore again", total-ready, waiting, leaderWait)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// awaited reports whether p is expected to get a leader. An existing topic that is not tiered may have fewer
// partitions.
func (t *RestoredTopic) awaited(p RestoredPartition) bool {
	return (t.Tiered || !t.Exists) && p.Damage == ""
}

// endOffsets returns the end offsets of the awaited partitions whose leaders respond.
func (r *Restore) endOffsets(ctx context.Context) map[kafka.TopicPartition]int64 {
	req := kmsg.NewPtrListOffsetsRequest()
	for _, t := range r.Topics {
		topic := kmsg.ListOffsetsRequestTopic{Topic: t.Topic}
		for _, p := range t.Partitions {
			if t.awaited(p) {
				topic.Partitions = append(topic.Partitions, kmsg.ListOffsetsRequestTopicPartition{
					Partition: p.Partition, CurrentLeaderEpoch: -1, Timestamp: -1,
				})
			}
		}
		if len(topic.Partitions) > 0 {
			req.Topics = append(req.Topics, topic)
		}
	}
	ends := map[kafka.TopicPartition]int64{}
	if len(req.Topics) == 0 {
		return ends
	}
	for _, shard := range r.client.RequestSharded(ctx, req) {
		if shard.Err != nil {
			continue
		}
		for _, t := range shard.Resp.(*kmsg.ListOffsetsResponse).Topics {
			for _, p := range t.Partitions {
				if p.ErrorCode == 0 {
					ends[kafka.TopicPartition{Topic: t.Topic, Partition: p.Partition}] = p.Offset
				}
			}
		}
	}
	return ends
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
		if committed[group], err = r.commitGroup(ctx, group, groups[group]); errors.Is(err, kerr.UnknownMemberID) {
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
		if _, err := r.request(ctx, nil, extension.Restore{Lowered: batch}, false); err != nil {
			r.Failed = append(r.Failed, fmt.Errorf("record the lowered offsets as events: %w", err))
			break
		}
	}
	return ctx.Err()
}

func (r *Restore) commitGroup(
	ctx context.Context, group string, offsets []tier.CommittedOffset,
) (kadm.OffsetResponses, error) {
	adm := kadm.NewClient(r.client)
	current, err := retryCoordinator(ctx, func() (kadm.OffsetResponses, error) { return adm.FetchOffsets(ctx, group) })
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
	return retryCoordinator(ctx, func() (kadm.OffsetResponses, error) { return adm.CommitOffsets(ctx, group, missing) })
}

// retryCoordinator repeats a request after retriable errors, for up to leaderWait. In a new cluster the first request
// creates __consumer_offsets, and a coordinator may not know a restored topic yet.
func retryCoordinator(ctx context.Context, request func() (kadm.OffsetResponses, error)) (kadm.OffsetResponses, error) {
	for deadline := time.Now().Add(leaderWait); ; {
		results, err := request()
		if err = cmp.Or(err, results.Error()); err == nil {
			return results, nil
		} else if !kerr.IsRetriable(err) || time.Now().After(deadline) {
			return nil, err
		}
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(100 * time.Millisecond):
		}
	}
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
		if _, err := r.request(ctx, nil, restore, false); err != nil {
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
	values := map[string]string{metadata.IncarnationSetting: strconv.FormatInt(incarnation, 10)}
	if pauseRetention {
		values[metadata.RetentionPauseSetting] = strconv.FormatInt(time.Now().Add(metadata.RetentionPause).UnixMilli(), 10)
	}
	return admin.SetResourceConfig(ctx, client, metadata.ResourceBroker, "", values)
}
