package replica

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// KRaft records do not include the reason for a change. This file infers it by comparing metadata images, which also
// works with Apache Kafka controllers.

// unavailableCause returns why a broker's replica is unavailable, or "" if it is available.
func unavailableCause(img *metadata.Image, p *metadata.Partition, id int32) string {
	b, registered := img.Broker(id)
	dir, placed := p.Directory(id)
	switch {
	case !slices.Contains(p.Replicas, id):
		return fmt.Sprintf("the partition was reassigned away from broker %d", id)
	case !registered:
		return fmt.Sprintf("broker %d was unregistered", id)
	case b.InControlledShutdown:
		return fmt.Sprintf("broker %d is shutting down", id)
	case b.Fenced:
		return fmt.Sprintf("broker %d was fenced", id)
	case placed && !b.DirectoryOnline(dir):
		return fmt.Sprintf("the log on broker %d is offline", id)
	}
	return ""
}

// electionCause returns why a partition's leader or leader epoch changed. before is nil at startup.
func electionCause(before, after *metadata.Image, a assignment) (reason ledger.Reason, cause string) {
	if before == nil {
		return ledger.BrokerStarted, ""
	}
	was := previousState(before, a)
	switch {
	case was == nil:
		return ledger.PartitionCreated, ""
	case was.Leader == a.state.Leader:
		return ledger.ReplicasChanged, ""
	case electedByLog(before, a):
		return ledger.MostCompleteLog, ""
	case was.Leader == metadata.NoLeader:
		return ledger.LeaderRestored, ""
	}
	if why := unavailableCause(after, a.state, was.Leader); why != "" {
		return ledger.LeaderUnavailable, why
	}
	if !slices.Contains(a.state.ISR, was.Leader) {
		return ledger.LeaderUnavailable, fmt.Sprintf("broker %d is no longer in sync", was.Leader)
	}
	// Besides a preferred election, only a full disk moves leadership away from a live in-sync replica.
	if a.state.Leader != a.state.Replicas[0] {
		return ledger.LeaderUnavailable, fmt.Sprintf("broker %d has no disk space", was.Leader)
	}
	return ledger.PreferredElection, ""
}

// isrCause describes why each replica left or joined the ISR.
func isrCause(img *metadata.Image, was, is *core.Role) string {
	var causes []string
	p, known := img.Partition(is.Topic, is.Partition)
	for _, id := range was.ISR {
		switch {
		case slices.Contains(is.ISR, id):
		case known && unavailableCause(img, p, id) != "":
			causes = append(causes, unavailableCause(img, p, id))
		default:
			causes = append(causes,
				fmt.Sprintf("broker %d did not catch up within replica.lag.time.max.ms, or its disk is full", id))
		}
	}
	for _, id := range is.ISR {
		if !slices.Contains(was.ISR, id) {
			causes = append(causes, fmt.Sprintf("broker %d caught up", id))
		}
	}
	return strings.Join(causes, "; ")
}

// recorder returns the broker that records cluster-wide events: the unfenced one with the lowest ID, preferably one
// that is not shutting down, since that could lose them. stopping is set if all are shutting down.
func recorder(img *metadata.Image) (id int32, stopping bool) {
	id, stopping = -1, true
	for candidate, b := range img.Brokers().All() {
		if !b.Fenced && (id < 0 || stopping && !b.InControlledShutdown ||
			stopping == b.InControlledShutdown && candidate < id) {
			id, stopping = candidate, b.InControlledShutdown
		}
	}
	return id, stopping
}

// recordClusterEvents records broker fencing and leaderless partitions, which the affected brokers cannot record
// themselves. To avoid duplicates, only one broker does so.
func (s *roleChangeLogger) recordClusterEvents(self int32, delta *metadata.Delta, changed []assignment) {
	id, stopping := recorder(s.after)
	if id != self {
		return
	}
	for id := range delta.Brokers {
		was, known := s.before.Broker(id)
		is, registered := s.after.Broker(id)
		if !registered || is.Fenced == (!known || was.Fenced) {
			continue
		}
		reason, cause := ledger.BrokerFenced, "the controller fenced it: its process ended, or its heartbeats stopped"
		if !is.Fenced {
			reason, cause = ledger.BrokerUnfenced, "it registered and caught up with the metadata"
		} else if was.InControlledShutdown || is.InControlledShutdown {
			reason, cause = ledger.BrokerShutDown, "controlled shutdown"
		}
		ledger.Record(s.logger, ledger.Entry{
			Reason: reason, Cause: cause, Actor: "controller",
			Info: ledger.BrokerInfo{Broker: id, BrokerEpoch: is.Epoch},
		})
	}
	leaderless, first := 0, ""
	for _, a := range changed {
		if a.state.Leader != metadata.NoLeader {
			continue
		}
		if was, ok := s.before.Partition(a.topic.Name, a.state.ID); ok && was.Leader != metadata.NoLeader {
			_, cause := electionCause(s.before, s.after, a)
			if leaderless++; leaderless == 1 {
				first = fmt.Sprintf("%s-%d: %s", a.topic.Name, a.state.ID, cmp.Or(cause, "the leader is unavailable"))
			}
			ledger.Record(s.logger, ledger.Entry{
				Quiet: true, Warning: !stopping, // stopping the last broker is not a fault
				Topic: a.topic.Name, Partition: &a.state.ID, Reason: ledger.LeaderUnavailable, Actor: "controller",
				Cause: cmp.Or(cause, "the leader is unavailable") + ", and no other replica is in sync",
				Info: ledger.ElectionInfo{
					FromLeader: was.Leader, ToLeader: a.state.Leader, FromEpoch: was.LeaderEpoch, EndOffset: -1,
					LeaderEpoch: a.state.LeaderEpoch, PartitionEpoch: a.state.PartitionEpoch, ISR: a.state.ISR,
				},
			})
		}
	}
	if level := slog.LevelWarn; leaderless > 0 {
		if stopping {
			level = slog.LevelInfo
		}
		s.logger.Log(context.Background(), level, "partitions have no leader", "partitions", leaderless, "first", first)
	}
}
