package api

import (
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/twmb/franz-go/pkg/kerr"
)

// nodeStatus serves call.NodeStatus. Its details require DESCRIBE on the cluster.
func (a *brokerAPI) nodeStatus(r *network.Request, _ call.None) (extension.NodeStatus, error) {
	status := extension.NodeStatus{Node: a.ID, MetadataLagMs: a.Broker.MetadataLag().Milliseconds(), TimeMs: a.Now().UnixMilli()}
	status.Denied = !permitsCluster(r, security.Describe)
	if !status.Denied {
		for name := range a.image().Topics().All() {
			if !permitsTopic(r, security.Describe, name) {
				status.HiddenTopics++
			}
		}
		status.MirrorLinks = a.image().MirrorLinks().Len() + len(a.image().Handovers())
		status.OldTransactions = slices.DeleteFunc(a.Replicas.OldTransactions(), func(tp kafka.TopicPartition) bool {
			return !permitsTopic(r, security.Describe, tp.Topic)
		})
		status.DamagedSegments = int(a.Replicas.ScrubStats().Damaged)
		a.addDamageAndDiscarded(r, &status)
		status.Clients = a.clientHealth(r)
		a.addReplication(r, &status)
		if a.Status != nil {
			a.Status(&status)
		}
		hideLargestUsers(r, status.Limits)
	}
	return status, nil
}

// addReplication adds what delays or stops the work on this broker's replicas, and the settings that doctor needs.
func (a *brokerAPI) addReplication(r *network.Request, status *extension.NodeStatus) {
	status.Interruptions = a.Broker.Interruptions()
	standing := a.Broker.Standing()
	status.TurnsApplicationsAway, status.ServesAlone = standing.Isolated, standing.Overruled
	status.SilentBrokers = map[int32]int64{}
	for _, silent := range a.Broker.SilentBrokers() {
		status.SilentBrokers[silent.ID] = silent.For.Milliseconds()
	}
	longPoll := a.Config.Duration(config.ReplicaFetchWaitMaxMs)
	for _, link := range a.Replicas.Links() {
		shown := extension.Link{
			Leader: link.Leader, OverdueMs: max(0, link.Unanswered-longPoll).Milliseconds(), Error: link.Error,
			WritingMs: link.Writing.Milliseconds(), FailingPartitions: link.FailingPartitions,
		}
		if status.HiddenTopics == 0 { // the error can name a topic
			shown.PartitionError = link.PartitionError
		}
		if shown != (extension.Link{Leader: link.Leader}) {
			status.Links = append(status.Links, shown)
		}
	}
	rates := lifecycle.ReplicationRates(a.image(), a.Config, a.ID)
	if rates.Leader != replica.NoRates.Leader {
		status.LeaderThrottle = &rates.Leader
	}
	if rates.Follower != replica.NoRates.Follower {
		status.FollowerThrottle = &rates.Follower
	}
	cleaner, isCleaning := a.Replicas.CleanerStats()
	status.CleanerDisabled = !isCleaning || cleaner.Threads == 0
	for tp, why := range cleaner.Uncleanable {
		if len(status.Uncleanable) < extension.MaxListed && permitsTopic(r, security.Describe, tp.Topic) {
			status.Uncleanable = append(status.Uncleanable, extension.Uncleanable{
				Topic: tp.Topic, Partition: tp.Partition, Offset: why.Offset, Cause: why.Cause,
				NeededBytes: why.NeededBytes,
			})
		}
	}
	for _, held := range a.Replicas.HeldByFuture() {
		if len(status.HeldByFuture) < extension.MaxListed && permitsTopic(r, security.Describe, held.Topic) {
			status.HeldByFuture = append(status.HeldByFuture, held)
		}
	}
	for _, wait := range a.Replicas.RetentionWaits() {
		if len(status.RetentionWaits) < extension.MaxListed && permitsTopic(r, security.Describe, wait.Topic) {
			if !permitsGroup(r, security.Describe, wait.Group) && wait.Group != "" {
				wait.Group = wait.Application // the name of an application is no secret; see describeApplications
			}
			status.RetentionWaits = append(status.RetentionWaits, wait)
		}
	}
	status.Acknowledged = a.image().ClusterState().Acknowledged
}

// hideLargestUsers removes the names of the topics and groups that the client may not describe.
func hideLargestUsers(r *network.Request, limits []extension.LimitUsage) {
	for i := range limits {
		l := &limits[i]
		hiddenTopic := l.UserKind == extension.TopicUser && !permitsTopic(r, security.Describe, l.LargestUser)
		hiddenGroup := l.UserKind == extension.GroupUser && !permitsGroup(r, security.Describe, l.LargestUser)
		if hiddenTopic || hiddenGroup {
			l.LargestUser, l.UserKind, l.LargestUse = "", "", 0
		}
	}
}

// addDamageAndDiscarded lists the records that are damaged or discarded, in the topics that the client may describe.
func (a *brokerAPI) addDamageAndDiscarded(r *network.Request, status *extension.NodeStatus) {
	for _, d := range a.Replicas.Damaged() {
		if len(status.Damaged) < extension.MaxListed && permitsTopic(r, security.Describe, d.Topic) {
			status.Damaged = append(status.Damaged, extension.DamagedRange(d))
		}
	}
	for _, stuck := range a.Replicas.StuckMoves() {
		if len(status.StuckMoves) < extension.MaxListed && permitsTopic(r, security.Describe, stuck.Topic) {
			status.StuckMoves = append(status.StuckMoves, extension.StuckMove(stuck))
		}
	}
	status.CorruptLogStarts = a.Replicas.CorruptLogStarts()
	status.DamagedJournals = a.Replicas.DamagedJournals()
	paused := a.image().ClusterState().RetentionPausedUntil
	if paused > time.Now().UnixMilli() {
		status.RetentionPausedUntil = paused
	}
	grace := lifecycle.Grace(a.image(), a.Config, a.ID)
	var losses, requested []extension.Discarded
	add := func(all []log.Discarded, remote bool) {
		for _, d := range all {
			shown := extension.Discarded{
				Topic: d.Topic, Partition: d.Partition, From: d.From, To: d.To, Bytes: d.Bytes, Time: d.Time,
				Until: grace.End(d.Time), Cause: d.Cause, Requested: d.Requested, Remote: remote, Location: d.Dir,
				Lost: d.Lost,
			}
			switch {
			case !permitsTopic(r, security.Describe, d.Topic):
			case d.Requested:
				requested = append(requested, shown)
			default:
				losses = append(losses, shown)
			}
		}
	}
	if a.Tier != nil {
		add(a.Tier.Discarded(), true)
	}
	add(a.Replicas.Discarded(), false)
	all := append(losses, requested...)
	status.Discarded = all[:min(len(all), extension.MaxListed)]
	status.MoreDiscarded = len(all) - len(status.Discarded)
}

// readDiscarded serves call.ReadDiscarded. The call also requires ALTER on the cluster, because the records may be those of an earlier
// topic of the same name.
func (a *brokerAPI) readDiscarded(r *network.Request, read extension.DiscardedRead) ([]byte, error) {
	if !authorizeTopic(r, security.Read, read.Topic) {
		return nil, kerr.TopicAuthorizationFailed
	}
	data, err := a.Replicas.ReadDiscarded(read)
	if err != nil {
		return nil, &call.Error{Code: kerr.InvalidRequest, Message: err.Error()}
	}
	return data, nil
}
