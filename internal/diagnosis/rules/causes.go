package rules

import (
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// The rules report independently of each other. This file finds which of their findings follow from another.

// causation says that findings of the checks in causes explain those in effects, if applies holds for the pair.
type causation struct {
	causes, effects []string
	applies         func(cause, effect *Finding) bool
}

var (
	// brokerFaults take a broker, or some of its replicas, out of service. AddressUnreachable does not: a follower
	// connects to its leader, so it stays in sync whatever its own address is.
	brokerFaults = []string{
		BrokerCrashing, BrokerSlow, BrokerUnstable, DiskOffline, DiskFull, DiskSlow, BrokerDown, BrokerUnresponsive,
		BrokerIsolated, LinkBroken, ReplicationThrottled,
	}
	partitionFaults = []string{Leaderless, UnderMinISR, UnderReplicated}
	groupFaults     = []string{GroupRebalancing, GroupStalled, GroupFallingBehind}
	// groupGuesses are the findings that guess how long the records of a group may wait.
	groupGuesses = append([]string{GroupStopped, GroupBlocked, PartitionsUnassigned}, groupFaults...)
	expectations = []string{ApplicationDelayed, ApplicationSilent}
)

// causations is in the order of preference: a finding gets the first cause that applies.
var causations = []causation{
	// A process that is paused or short of CPU time also measures long writes. One that crashes does not.
	{[]string{BrokerSlow}, []string{DiskSlow}, sharesNode},
	{
		[]string{BrokerCrashing, BrokerSlow},
		[]string{BrokerUnstable, BrokerDown, BrokerUnresponsive, BrokerIsolated, LinkBroken, VoterDown},
		sharesNode,
	},
	// A broker can refuse the connection of doctor while it is down, and be running again when the others are asked about it.
	{[]string{BrokerCrashing}, []string{AddressUnreachable}, sharesNode},
	{[]string{DiskSlow}, []string{LinkBroken, BrokerIsolated, VoterDown}, sharesNode},
	{[]string{BrokerCrashing, BrokerSlow, DiskSlow, LinkBroken, BrokerIsolated}, []string{BrokerDemoted}, sharesNode},
	{[]string{DiskFull}, []string{NoController}, stopsMetadataLog},
	{[]string{RequestsFailing}, []string{BrokerDown}, keepsNodeOut},
	// A stopped node is part of the loss of the quorum, not its effect; see Problem.Causes.
	{[]string{NoController}, []string{BrokerDown, BrokerUnresponsive, BrokerIsolated}, always},
	{brokerFaults, partitionFaults, hasAllNodes},
	// If the watching broker is one end of a broken link, it finds the other end unreachable instead of finding the link.
	{[]string{AddressUnreachable}, []string{UnderMinISR, UnderReplicated, BrokerDemoted}, cutsOffFollowers},
	// The store still belongs to the lost cluster, and disconnected clients keep trying.
	{[]string{ApplicationsWaiting}, []string{SecondWriter, BackupOverdue, ClientsStranded}, always},
	// The users come back with the restore. The usual advice would make an operator change passwords that are right.
	{[]string{ApplicationsWaiting}, []string{ConnectionsFailing}, failsAtLogin},
	// A leader rejects requests during its download, and its followers begin to copy the records only afterwards.
	{[]string{RestoreUnfinished}, []string{RequestsFailing, RequestsSlow}, waitsForDownload},
	{[]string{RestoreUnfinished}, []string{UnderMinISR, UnderReplicated, GroupStalled, GroupFallingBehind}, coversPartitions},
	{[]string{UploadLag}, []string{BackupOverdue}, delaysBackup(delayedByErrors, sharesNode)},
	{[]string{SecondWriter, RemoteConflict, RemoteDamaged}, []string{BackupOverdue}, delaysBackup(delayedByConflict, stopsUploads)},
	{[]string{Leaderless, UnderMinISR, RestoreUnfinished}, []string{BackupOverdue}, delaysBackup(delayedByObstacle, always)},
	{[]string{StoreMismatch}, []string{BackupOverdue}, always},
	{brokerFaults, []string{ReplicationSlow}, delaysInSyncReplicas},
	{[]string{LinkBroken, ReplicationSlow}, []string{RequestsSlow, RequestsFailing}, waitsForFollowers},
	{[]string{LinkBroken}, []string{RequestsFailing, RequestsSlow}, needsOtherBrokers},
	{[]string{BrokerSlow}, []string{RequestsSlow}, sharesNode},
	{[]string{Leaderless, UnderMinISR}, []string{RequestsFailing, RequestsSlow}, lacksReplicas},
	// The partitions of such a broker are unavailable again and again, but not always at the moment of the check.
	{[]string{BrokerCrashing, BrokerUnstable, BrokerSlow, DiskSlow}, []string{RequestsFailing, RequestsSlow}, needsItsPartitions},
	// Clients also keep asking for metadata if the broker at the advertised address does not serve them.
	{[]string{BrokerCrashing, BrokerUnstable, BrokerSlow, BrokerIsolated}, []string{ClientsStranded}, always},
	{[]string{DiskOffline, DiskFull, SegmentDamaged, RemoteDamaged, UploadLag}, []string{RequestsFailing}, failsInStorage},
	{[]string{DiskFull}, []string{ClientsThrottled}, throttlesForSpace},
	{[]string{NoController}, []string{RequestsFailing, RequestsSlow}, needsController},
	{[]string{LimitReached}, []string{ConnectionsFailing, RequestsFailing}, rejectedByLimit},
	{[]string{CertificateExpiring}, []string{ConnectionsFailing}, failsInHandshake},
	{[]string{SegmentDamaged}, []string{CompactionStopped}, sharesPartition},
	{[]string{SegmentDamaged}, []string{OffsetsReset}, sendsConsumerBack},
	{[]string{HangingTransaction}, []string{GroupBlocked}, sharesPartition},
	{[]string{BrokerCrashing, BrokerSlow, BrokerUnstable, DiskSlow}, groupFaults, hasCoordinator},
	{[]string{Leaderless, UnderMinISR}, groupFaults, rejectsCommits},
	{[]string{Leaderless, UnderMinISR}, []string{GroupStopped, ApplicationDelayed}, rejectsCommits},
	{[]string{Leaderless, UnderMinISR}, []string{ApplicationSilent}, sharesPartition},
	{[]string{NoController, ApplicationsWaiting}, expectations, always},
	{[]string{HangingTransaction}, []string{ApplicationDelayed}, sharesPartition},
	{[]string{AccessDenied, ConnectionsFailing, RequestsFailing}, expectations, failsForApplication},
	{[]string{AccessDenied}, []string{GroupStopped}, failsForGroup},
	{[]string{GroupStopped}, groupFaults, sharesGroup},
	{[]string{GroupRebalancing}, []string{RequestsFailing}, waitsForRebalance},
	{[]string{GroupRebalancing}, []string{GroupStalled, GroupFallingBehind}, sharesGroup},
	{[]string{AccessDenied, RequestsFailing}, []string{GroupStalled, GroupFallingBehind}, failsForGroup},
	{[]string{AccessDenied, RequestsFailing, ClientsThrottled}, []string{GroupStalled, GroupFallingBehind}, holdsBackFetches},
	// A consumer keeps fetching from a former leader that is cut off, because that one does not know of its successor.
	{[]string{BrokerIsolated}, []string{GroupStalled}, hostsAll},
	{[]string{AddressUnreachable, BrokerUnresponsive, BrokerSlow, DiskSlow}, []string{GroupStalled}, leadsAll},
}

// findCauses sets CausedBy of each finding that follows from another. The findings have their IDs, and all their
// partitions.
func (s *Snapshot) findCauses(found []Finding) {
	for i := range found {
		if found[i].Check == AddressUnreachable {
			found[i].cutOffFollowers = s.followersWithoutResponse(found[i].Nodes)
		}
	}
	for i := range found {
		if found[i].Check == GroupStalled || found[i].symptoms != nil {
			found[i].states = s.statesOf(found[i].Partitions)
		}
		found[i].CausedBy = ""
		if cause := causeOf(&found[i], found); cause != nil {
			found[i].CausedBy = cause.ID
		}
	}
}

// statesOf returns the states of those of the partitions that exist.
func (s *Snapshot) statesOf(partitions []kafka.TopicPartition) (states []PartitionState) {
	for _, id := range partitions {
		at, exists := slices.BinarySearchFunc(s.Partitions, id, func(p PartitionState, id kafka.TopicPartition) int {
			return p.ID.Compare(id)
		})
		if exists {
			states = append(states, s.Partitions[at])
		}
	}
	return states
}

func causeOf(effect *Finding, found []Finding) *Finding {
	for _, c := range causations {
		if !slices.Contains(c.effects, effect.Check) {
			continue
		}
		for i := range found {
			cause := &found[i]
			wouldSilence := cause.Quiet && !effect.Quiet
			if !wouldSilence && slices.Contains(c.causes, cause.Check) && c.applies(cause, effect) {
				return cause
			}
		}
	}
	return nil
}

func always(_, _ *Finding) bool { return true }

func overlap[T comparable](a, b []T) bool {
	inA := make(map[T]bool, len(a))
	for _, element := range a {
		inA[element] = true
	}
	return slices.ContainsFunc(b, func(element T) bool { return inA[element] })
}

func sharesNode(cause, effect *Finding) bool { return overlap(cause.Nodes, effect.Nodes) }
func sharesPartition(cause, effect *Finding) bool {
	return overlap(cause.Partitions, effect.Partitions)
}

func stopsMetadataLog(cause, effect *Finding) bool {
	return cause.Severity == Critical && overlap(cause.Nodes, effect.waitsForSpace)
}

func keepsNodeOut(cause, effect *Finding) bool {
	return effect.isRejected &&
		slices.ContainsFunc(cause.symptoms, func(y *Symptom) bool { return rejectsNode(&y.Symptom, effect.Nodes[0]) })
}

// hasAllNodes holds if the cause alone explains the effect. One that has several causes stays a finding of its own.
func hasAllNodes(cause, effect *Finding) bool {
	// A disk that is only nearly full, or a little slow, takes no replica out of service.
	isMild := cause.Severity == Warning && (cause.Check == DiskFull || cause.Check == DiskSlow)
	return !isMild && coversNodes(cause, effect)
}

// cutsOffFollowers holds if followers cannot reach a broker either, and only they and that broker are out of sync. That
// broker can still fetch, but the controller takes it out of the ISRs so that it is not elected.
func cutsOffFollowers(cause, effect *Finding) bool {
	bothEnds := &Finding{Nodes: slices.Concat(cause.Nodes, cause.cutOffFollowers)}
	return len(cause.cutOffFollowers) > 0 && coversNodes(bothEnds, effect)
}

func delaysInSyncReplicas(cause, effect *Finding) bool {
	// A throttle spares the replicas that are in sync, and a disk that is nearly full delays only producers.
	sparesThem := cause.Check == ReplicationThrottled || (cause.Check == DiskFull && cause.Severity == Warning)
	return !sparesThem && coversNodes(cause, effect)
}

func coversNodes(cause, effect *Finding) bool {
	return len(effect.Nodes) > 0 &&
		!slices.ContainsFunc(effect.Nodes, func(id int32) bool { return !slices.Contains(cause.Nodes, id) })
}

// allSymptoms reports whether a finding has symptoms, and all of them are as described. If only some were, the others
// would be hidden under a cause that is not theirs.
func allSymptoms(f *Finding, are func(*Symptom) bool) bool {
	return len(f.symptoms) > 0 && !slices.ContainsFunc(f.symptoms, func(y *Symptom) bool { return !are(y) })
}

func waitsForReplication(y *Symptom) bool {
	return y.Error == "REQUEST_TIMED_OUT" || y.Phase == activity.Replication.String()
}

func waitsForFollowers(cause, effect *Finding) bool {
	delayed := cause.leaders
	if cause.Check == ReplicationSlow {
		// A broker that is slow to replicate from others is as slow to replicate to them, although no follower stands out then.
		delayed = slices.Concat(delayed, cause.Nodes)
	}
	return allSymptoms(effect, func(y *Symptom) bool { return waitsForReplication(y) && overlap(delayed, y.brokers) })
}

// unavailable has the errors that clients get for a partition without a leader or without enough replicas.
var unavailable = []string{
	"LEADER_NOT_AVAILABLE", "NOT_LEADER_OR_FOLLOWER", "NOT_ENOUGH_REPLICAS", "NOT_ENOUGH_REPLICAS_AFTER_APPEND",
	"REQUEST_TIMED_OUT", "COORDINATOR_NOT_AVAILABLE", "NOT_COORDINATOR", "COORDINATOR_LOAD_IN_PROGRESS",
	"REPLICA_NOT_AVAILABLE", "OFFSET_NOT_AVAILABLE", "CONCURRENT_TRANSACTIONS", "UNSTABLE_OFFSET_COMMIT",
}

func lacksReplicas(cause, effect *Finding) bool {
	topics := map[string]bool{}
	for _, p := range cause.Partitions {
		topics[p.Topic] = true
	}
	return allSymptoms(effect, func(y *Symptom) bool {
		// A coordinator keeps its state in an internal topic, and a transaction cannot end while any partition is away.
		needsThem := topics[y.Topic] || y.Topic == activity.Other || y.TransactionalID != "" ||
			(y.Group != "" && (topics[kafka.GroupTopic] || topics[kafka.ShareTopic]))
		return needsThem && isUnavailable(y)
	})
}

func needsItsPartitions(cause, effect *Finding) bool {
	return allSymptoms(effect, isUnavailable) && hostsAll(cause, effect)
}

func failsInStorage(cause, effect *Finding) bool {
	return allSymptoms(effect, func(y *Symptom) bool {
		isStorageError := y.Error == "KAFKA_STORAGE_ERROR" || (y.Error == "CORRUPT_MESSAGE" && y.API != "Produce")
		return isStorageError && overlap(cause.Nodes, y.brokers)
	})
}

func waitsForRebalance(cause, effect *Finding) bool {
	return allSymptoms(effect, func(y *Symptom) bool {
		// A client that keeps leaving its group also commits while it is no member.
		isBlamed := func(id string) bool {
			return slices.ContainsFunc(cause.culprits, func(actor string) bool { return events.HasClientID(actor, id) })
		}
		hasLeft := y.Error == "UNKNOWN_MEMBER_ID" && slices.ContainsFunc(y.ClientIDs, isBlamed)
		return (y.Error == "REBALANCE_IN_PROGRESS" || hasLeft) && slices.Contains(cause.Groups, y.Group)
	})
}

func failsInHandshake(cause, effect *Finding) bool {
	return cause.Severity == Critical && allSymptoms(effect, func(y *Symptom) bool {
		isHandshake := y.Cause == activity.HandshakeFailed || y.Cause == activity.CertificateRejected
		return isHandshake && overlap(cause.Nodes, y.brokers)
	})
}

// failsAtLogin holds if the clients get through the TLS handshake, and are then not authenticated.
func failsAtLogin(_, effect *Finding) bool {
	return allSymptoms(effect, func(y *Symptom) bool { return y.Error == activity.AuthenticationFailed && y.Cause == "" })
}

// hostsAll holds if the faulty broker has a replica of each partition of the effect, and leadsAll if it leads each.
func hostsAll(cause, effect *Finding) bool {
	return len(effect.states) > 0 &&
		!slices.ContainsFunc(effect.states, func(p PartitionState) bool { return !overlap(cause.Nodes, p.Replicas) })
}

func leadsAll(cause, effect *Finding) bool {
	return len(effect.states) > 0 &&
		!slices.ContainsFunc(effect.states, func(p PartitionState) bool { return !slices.Contains(cause.Nodes, p.Leader) })
}

func throttlesForSpace(cause, effect *Finding) bool {
	return allSymptoms(effect, func(y *Symptom) bool {
		return y.Cause == activity.LowDiskSpace && overlap(cause.Nodes, y.brokers)
	})
}

// needsOtherBrokers holds for what fails at a broker because it cannot reach a coordinator or a partition's leader.
func needsOtherBrokers(cause, effect *Finding) bool {
	return allSymptoms(effect, func(y *Symptom) bool { return isUnavailable(y) && overlap(cause.Nodes, y.brokers) })
}

func isUnavailable(y *Symptom) bool {
	// A coordinator that cannot store an assignment starts the rebalance again, and tells that to the members which wait for it.
	cannotStoreAssignment := y.API == "SyncGroup" && y.Error == "REBALANCE_IN_PROGRESS"
	return slices.Contains(unavailable, y.Error) || waitsForReplication(y) || cannotStoreAssignment
}

func needsController(_, effect *Finding) bool {
	return allSymptoms(effect, isUnavailable)
}

// Problem is a finding that has no other as its cause, with all findings that follow from it, directly or not.
type Problem struct {
	Finding
	Consequences []Finding
}

// Causes reports whether one of the problem's consequences follows from it. A broker that is down while there is no
// controller belongs to the same problem, but is more likely its cause.
func (p Problem) Causes(f Finding) bool {
	isStopped := f.Check == BrokerDown || f.Check == BrokerUnresponsive
	return p.Check != NoController || !isStopped
}

// Problems groups the findings by their first cause. A problem is critical if any of its findings is, and those come first.
func (r Report) Problems() (problems []Problem) {
	causeOf := map[string]string{}
	for _, f := range r.Findings {
		causeOf[f.ID] = f.CausedBy
		if f.CausedBy == "" {
			problems = append(problems, Problem{Finding: f})
		}
	}
	for _, f := range r.Findings {
		root := f.CausedBy
		for causeOf[root] != "" {
			root = causeOf[root]
		}
		if at := slices.IndexFunc(problems, func(p Problem) bool { return p.ID == root }); at >= 0 {
			problems[at].Consequences = append(problems[at].Consequences, f)
			problems[at].Severity = slices.MinFunc([]Severity{problems[at].Severity, f.Severity}, Severity.Compare)
		}
	}
	slices.SortStableFunc(problems, func(a, b Problem) int { return a.Severity.Compare(b.Severity) })
	return problems
}
