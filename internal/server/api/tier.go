package api

import (
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/server/restorepoint"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// describeTier serves call.TierStatus. A request for all topics requires DESCRIBE on the cluster, and a partition
// requires DESCRIBE on its topic. The store's address and errors also require DESCRIBE on the cluster.
func (a *brokerAPI) describeTier(r *network.Request, names []string) (extension.TierStatus, error) {
	if len(names) == 0 && !authorizeCluster(r, security.Describe) {
		return extension.TierStatus{}, kerr.ClusterAuthorizationFailed
	}
	wanted := map[string]bool{}
	for _, name := range names {
		if wanted[name] = true; !authorizeTopic(r, security.Describe, name) {
			return extension.TierStatus{}, kerr.TopicAuthorizationFailed
		}
	}
	status := extension.TierStatus{ApplicationsWait: a.whyApplicationsWait()}
	if permitsCluster(r, security.Describe) {
		status.Broker = &extension.TierBroker{RecoveryPoint: -1}
	}
	if a.Tier == nil {
		return status, nil
	}
	points := restorepoint.Status{RecoveryPoint: -1}
	if a.Points != nil {
		points = a.Points.Status()
	}
	if b := status.Broker; b != nil {
		b.Enabled, b.URL, b.Incarnation = true, a.Config.String(config.RemoteLogStorageURL), a.Tier.Settings().Incarnation
		b.RecoveryPoint, b.Obstacle, b.Overdue = points.RecoveryPoint, points.Obstacle, points.Overdue
		b.Error = a.Tier.Failure()
		b.Admitted = a.Tier.Admitted()
		b.CheckedAt, b.CheckedBytes = a.Tier.LastCheck()
		b.SecondWriter, b.Fenced = a.Tier.SecondWriter()
		b.ReadOnly = a.Config.Bool(config.RemoteLogStorageReadOnly)
		b.BackupIntervalMs = a.Tier.Settings().BackupInterval.Milliseconds()
	}
	selected := func(topic string) bool {
		return wanted[topic] || (len(names) == 0 && permitsTopic(r, security.Describe, topic))
	}
	if status.Broker != nil {
		status.Broker.Restore = a.Tier.EstimateRestore(selected)
	}
	for _, p := range a.Tier.Problems(selected) {
		if status.Broker == nil {
			p.Detail = ""
		}
		status.Problems = append(status.Problems, extension.TierProblem(p))
	}
	_, lockedOut := a.Tier.SecondWriter()
	for _, p := range a.Tier.Report(selected) {
		if p.Error != "" && status.Broker == nil {
			p.Error = "uploads fail; the details require DESCRIBE on the cluster"
		}
		if p.BackedUp {
			name := kafka.TopicPartition{Topic: p.Topic, Partition: p.Partition}
			p.RecoveryPoint = points.RecoveryPoint
			p.Overdue = points.Overdue && (p.Error != "" || a.Points.IsLate(name))
		}
		// A hundred healthy partitions of the coordinators would hide the few topics of a small cluster.
		// After a second writer any of them may be in conflict, and `stele backup resolve` must find it.
		isNotable := wanted[p.Topic] || lockedOut || p.Overdue || p.Error != ""
		if isNotable || !kafka.OwnedByCluster(p.Topic) {
			status.Partitions = append(status.Partitions, p)
		}
	}
	return status, nil
}

// restoreTopic serves call.RestoreTopic. It requires ALTER on the cluster, which lets a client grant itself any
// permission: a chosen topic ID gives access to that topic's remote records. The mutation quota does not apply.
func (a *ControllerAPI) restoreTopic(r *network.Request, requested extension.RestoreTopic) (call.None, error) {
	if problem := kafka.ValidTopicName(requested.Name); problem != "" {
		return call.None{}, &call.Error{Code: kerr.InvalidTopicException, Message: problem}
	}
	if !authorizeCreate(r, requested.Name) {
		return call.None{}, kerr.TopicAuthorizationFailed
	}
	if requested.Replaces != kafka.ZeroUUID {
		mayDelete := permitsCluster(r, security.Delete) || authorizeTopic(r, security.Delete, requested.Name)
		if !mayDelete {
			return call.None{}, kerr.TopicAuthorizationFailed
		}
	}
	topic := kmsg.CreateTopicsRequestTopic{
		Topic: requested.Name, NumPartitions: requested.Partitions, ReplicationFactor: requested.ReplicationFactor,
	}
	for _, name := range slices.Sorted(maps.Keys(requested.Configs)) {
		setting := kmsg.CreateTopicsRequestTopicConfig{Name: name, Value: new(requested.Configs[name])}
		topic.Configs = append(topic.Configs, setting)
	}
	req := &kmsg.CreateTopicsRequest{Topics: []kmsg.CreateTopicsRequestTopic{topic}, ValidateOnly: requested.ValidateOnly}
	restore := controller.Restore{Replaces: requested.Replaces}
	if requested.Identity != nil {
		restore.Topics = map[string]extension.RestoredTopic{requested.Name: *requested.Identity}
	}
	reply, err := do[controller.CreateTopicsReply](a, r, func(c *controller.Controller, at controller.At) controller.Result {
		return c.RestoreTopics(at, req, restore)
	})
	if err == nil && reply.Topics[0].Err != nil {
		err = reply.Topics[0].Err
	}
	return call.None{}, err
}

func recordRestoredTopic(r *network.Request, requested extension.RestoreTopic, _ call.None) {
	if requested.ValidateOnly {
		return
	}
	if requested.Replaces != kafka.ZeroUUID {
		recordEvent(r, events.Entry{
			Topic: requested.Name, Reason: events.TopicDeleted, Cause: "a restore has replaced it", Info: events.AdminInfo{},
		})
	}
	recordEvent(r, events.Entry{Topic: requested.Name, Reason: events.TopicCreated, Info: events.AdminInfo{}})
	if requested.Identity != nil {
		recordEvent(r, events.Entry{Topic: requested.Name, Reason: events.TopicRestored, Info: events.TierInfo{}})
	}
}

// restore serves call.Restore.
func (a *ControllerAPI) restore(r *network.Request, requested extension.Restore) (extension.Restored, error) {
	restore := controller.Restore{
		Released: requested.Released, Finished: requested.Finished, ReplacedKeys: requested.ReplacedKeys, Revoked: requested.Revoked,
	}
	for _, c := range requested.Credentials {
		restore.Credentials = append(restore.Credentials, metadata.NewCredentialRecord(c))
	}
	reply, err := do[controller.CreateTopicsReply](a, r, func(c *controller.Controller, at controller.At) controller.Result {
		return c.RestoreTopics(at, &kmsg.CreateTopicsRequest{}, restore)
	})
	return extension.Restored{Users: reply.Users, ProducerIDsIssued: reply.ProducerIDsIssued, Unfinished: reply.Unfinished}, err
}

func recordRestore(r *network.Request, requested extension.Restore, result extension.Restored) {
	for _, user := range result.Users {
		recordEvent(r, events.Entry{Reason: events.CredentialSet, Info: events.AccessInfo{User: user}})
	}
	for _, o := range requested.Lowered {
		r.RecordEvent(events.Entry{
			Group: o.Group, Topic: o.Topic, Partition: &o.Partition, Reason: events.OffsetRestored,
			Actor: eventActor(r),
			Cause: fmt.Sprintf("%s was restored only up to offset %d",
				kafka.TopicPartition{Topic: o.Topic, Partition: o.Partition}, o.To),
			Info: events.CommitMovedBackInfo{From: o.From, To: o.To},
		})
	}
}
