package api

import (
	"encoding/json"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// This file serves the tagged fields from which the tools diagnose consumer groups.

// addGroupProgress serves extension.TagGroupProgress for a group that the client may describe. It omits the topics that
// the client may not describe.
func (a *brokerAPI) addGroupProgress(r *network.Request, out *kmsg.OffsetFetchResponseGroup) {
	progress, err := a.Groups.Progress(r.Context(), out.Group)
	if err != nil {
		out.ErrorCode = errorCode(err)
		return
	}
	progress.Offsets = slices.DeleteFunc(progress.Offsets, func(o extension.OffsetProgress) bool {
		return !permitsTopic(r, security.Describe, o.Topic)
	})
	progress.Unassigned = slices.DeleteFunc(progress.Unassigned, func(tp kafka.TopicPartition) bool {
		return !permitsTopic(r, security.Describe, tp.Topic)
	})
	encoded, _ := json.Marshal(progress) // cannot fail
	extension.TagGroupProgress.Set(&out.UnknownTags, encoded)
}

// maxBacklogField bounds what decoding one partition's positions can allocate.
const maxBacklogField = 256 << 10

// addBacklog serves extension.TagBacklog for a partition that the client may describe.
func (a *brokerAPI) addBacklog(
	r *network.Request, topic string, requested *kmsg.ListOffsetsRequestTopicPartition,
	result *kmsg.ListOffsetsResponseTopicPartition, lookups *replica.Lookups,
) {
	field := extension.TagBacklog.Get(&requested.UnknownTags)
	if field == nil || result.ErrorCode != 0 || *lookups <= 0 {
		return
	}
	var positions []extension.BacklogPosition
	if len(field) > maxBacklogField || json.Unmarshal(field, &positions) != nil || len(positions) == 0 {
		result.ErrorCode = kerr.InvalidRequest.Code
		return
	}
	p, err := a.Replicas.Partition(topic, requested.Partition)
	known, found := a.image().Topic(topic)
	if err != nil || !found {
		return // the partition has just been moved or deleted
	}
	backlog := p.Backlog(positions, lookups)
	for i, position := range positions[:len(backlog.Waiting)] {
		if position.ShareGroup == "" {
			continue
		}
		if !permitsGroup(r, security.Describe, position.ShareGroup) {
			backlog.Waiting[i].Offset = -1
			continue
		}
		id := kafka.TopicIDPartition{TopicID: known.ID, Partition: requested.Partition}
		if idle, fetched := a.Shares.SinceAcknowledgement(position.ShareGroup, id); fetched {
			backlog.Waiting[i].AcknowledgedMs = idle.Milliseconds()
		}
	}
	encoded, _ := json.Marshal(backlog) // cannot fail
	extension.TagBacklog.Set(&result.UnknownTags, encoded)
}

// groupEvents serves call.GroupEvents. Unlike readLedger it needs no READ on the events topic, and does not create that
// topic, so that `stele doctor` changes nothing and needs only DESCRIBE.
func (a *brokerAPI) groupEvents(r *network.Request, _ call.None) ([]*events.Event, error) {
	recorded := a.Ledger.OfKinds(events.MemberJoined, events.MemberLeft, events.Rebalance, events.OutOfRange,
		events.OffsetReset, events.OffsetRemoved, events.LogStart, events.Admin, events.UncleanElection, events.Disk, events.Gap)
	resetTopics := map[string]bool{}
	for _, e := range recorded {
		if e.Kind == events.OutOfRange {
			resetTopics[e.Topic] = true
		}
	}
	return slices.DeleteFunc(recorded, func(e *events.Event) bool {
		// Retention fills the buffer with deletions, which matter only as the cause of a reset.
		isDeletion := e.Kind == events.LogStart || e.Reason == events.RecordsDeleted
		explainsReset := isDeletion || e.Kind == events.UncleanElection || e.Reason == events.SegmentDamaged
		isRelevant := e.Group != "" || e.Kind == events.OutOfRange || e.Kind == events.OffsetReset ||
			e.Kind == events.Gap || e.Reason == events.TopicDeleted || (explainsReset && resetTopics[e.Topic])
		if isRelevant && e.Kind == events.Disk {
			// permitsEvent would hide it for its path, which a client with DESCRIBE on the cluster may see.
			return !permitsTopic(r, security.Describe, e.Topic)
		}
		return !isRelevant || !permitsEvent(r, e)
	}), nil
}
