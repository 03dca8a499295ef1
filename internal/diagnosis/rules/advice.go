package rules

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// errorCause says why requests fail with an error, as in "because the topic does not exist (UNKNOWN_TOPIC_ID)". It keeps the
// name of the error, which is what the client's own log shows.
func errorCause(name string) string {
	if meaning := admin.ErrorMeaning(name); meaning != "" {
		return fmt.Sprintf("because %s (%s)", meaning, name)
	}
	return "with the error " + name
}

// purposes has what an application attempts with the requests of an API, as a noun in the plural.
var purposes = map[string]string{
	"Produce": "writes", "Fetch": "reads", "ShareFetch": "reads", "Metadata": "topic lookups",
	"ListOffsets": "offset lookups", "OffsetFetch": "offset lookups", "FindCoordinator": "coordinator lookups",
	"OffsetCommit": "offset commits", "TxnOffsetCommit": "offset commits", "ShareAcknowledge": "acknowledgements",
	"JoinGroup": "attempts to join", "SyncGroup": "attempts to join", "Heartbeat": "heartbeats",
	"ConsumerGroupHeartbeat": "heartbeats", "ShareGroupHeartbeat": "heartbeats", "StreamsGroupHeartbeat": "heartbeats",
	"InitProducerId": "attempts to start a producer", "AddPartitionsToTxn": "transactions", "AddOffsetsToTxn": "transactions",
	"EndTxn": "transactions", activity.Connection: "connections",
}

// purposeOf names the requests of an API in a summary.
func purposeOf(api string) string { return cmp.Or(purposes[api], api+" requests") }

// phaseActivities has what a slow request is doing in each phase that can delay it.
var phaseActivities = map[string]string{
	activity.Queue.String():       "arriving or waiting for memory",
	activity.Disk.String():        "waiting for the disk",
	activity.Replication.String(): "waiting for replication or the controller",
}

func activityIn(phase string) string { return cmp.Or(phaseActivities[phase], "being processed") }

// advice has what an error means if it is all that is known. An error is listed only if it has one usual cause.
var advice = map[string]string{
	"RECORD_LIST_TOO_LARGE": "the batch is larger than the topic's segment.bytes: raise that, or send smaller batches",
	"INVALID_TIMESTAMP": "correct the producer's clock or the unit of its timestamps, which must be milliseconds; or " +
		"widen the topic's message.timestamp.before.max.ms and message.timestamp.after.max.ms",
	"NOT_LEADER_OR_FOLLOWER": "the client keeps sending to a broker that does not lead the partition; if the partition has a " +
		"leader, check that each broker's advertised address leads to that very broker from the client's host (load " +
		"balancer, proxy, DNS), and that the client refreshes its metadata",
	"INVALID_RECORD": "correct the producer, as the reason above says; a compacted topic needs a key in every record",
	"CORRUPT_MESSAGE": "the batches are invalid when they arrive: upgrade the client library, and check any proxy and " +
		"the network",
	"UNSUPPORTED_COMPRESSION_TYPE": "the client is too old for zstd: upgrade it, or use another compression.type",
	"INVALID_REQUIRED_ACKS":        "set the producer's acks to all, 1 or 0",
	"INVALID_TOPIC_EXCEPTION": "correct the topic's name in the client: it may have letters, digits, dots, dashes and " +
		"underscores, and clients cannot write to internal topics",
	"INVALID_SESSION_TIMEOUT": "set the consumer's session.timeout.ms between the brokers' group.min.session.timeout.ms " +
		"and group.max.session.timeout.ms",
	"INVALID_TRANSACTION_TIMEOUT": "lower the producer's transaction.timeout.ms, or raise the brokers' " +
		"transaction.max.timeout.ms",
	"INCONSISTENT_GROUP_PROTOCOL": "the members of this group have no partition.assignment.strategy in common, or " +
		"different kinds of application use the same group.id",
	"UNSUPPORTED_ASSIGNOR":   "set group.remote.assignor to one of the brokers' group.consumer.assignors",
	"GROUP_MAX_SIZE_REACHED": "the group, or the coordinator's memory, is full: stop members, or raise the limit",
	"FENCED_INSTANCE_ID":     "two consumers have the same group.instance.id: give each its own",
	"UNRELEASED_INSTANCE_ID": "either two consumers have the same group.instance.id, and each needs its own; or one was " +
		"restarted without leaving the group, and can join when its former session has expired",
	"OFFSET_METADATA_TOO_LARGE": "commit less metadata with each offset, or raise the brokers' " +
		"offset.metadata.max.bytes",
	"PRODUCER_FENCED":        fencedAdvice,
	"INVALID_PRODUCER_EPOCH": fencedAdvice,
	"INVALID_PRODUCER_ID_MAPPING": "the transactional id has expired after transactional.id.expiration.ms, or another " +
		"producer has taken it: restart the producer",
	"UNKNOWN_MEMBER_ID":   expelledAdvice,
	"ILLEGAL_GENERATION":  expelledAdvice,
	"FENCED_MEMBER_EPOCH": expelledAdvice,
	"OFFSET_OUT_OF_RANGE": "the consumer keeps asking for an offset that the log does not have: `stele events --kind " +
		"out-of-range` shows which; if it does not reset by itself, set its auto.offset.reset, or reset the group's offsets",
	"DUPLICATE_BROKER_REGISTRATION": "this node has the node.id of a broker that is running: give it its own, or stop the other",
	"INVALID_REGISTRATION": "this node was removed from the cluster, or has a copy of another broker's disk: stop it; " +
		"`stele broker add ID` lets a removed broker return",
	"INCONSISTENT_CLUSTER_ID": "this node's directories belong to another cluster: point it at that cluster's controllers, " +
		"or give it empty directories and this cluster.id",
	"OUT_OF_ORDER_SEQUENCE_NUMBER": "the partition lacks an earlier batch of this producer, which an unclean election can " +
		"cause: restart the producer",
	"INVALID_REPLICATION_FACTOR": "the replication factor is invalid, usually because it exceeds the number of usable brokers",
	"UNKNOWN_TOPIC_ID": "the broker does not know the topic's id: the topic may have been deleted or created again, or this " +
		"broker's metadata may be stale; restart the client if it keeps using a deleted topic",
}

const (
	fencedAdvice = "either two producers have the same transactional.id, and each needs its own; or transactions take " +
		"longer than transaction.timeout.ms"
	expelledAdvice = "the consumer is no longer a member of its group when it commits or sends a heartbeat: it may " +
		"exceed max.poll.interval.ms or session.timeout.ms, or assign its own partitions in a group that has members"
)

// adviceFor returns what to do about a failure, and the command for it or "".
func (s *Snapshot) adviceFor(y *Symptom) (text, fix string) {
	hasTopic := y.Topic != "" && y.Topic != activity.Other
	timeout := s.timeoutBehind(y)
	switch {
	case y.Error == "MESSAGE_TOO_LARGE" && hasTopic:
		return "the rejected batches were not stored; send smaller batches, or raise the topic's max.message.bytes, which this " +
			"command shows", "stele config get --topic=" + humanize.ShellQuote(y.Topic) + " max.message.bytes"
	case y.Error == "CORRUPT_MESSAGE" && y.API != "Produce":
		return "the broker has found invalid batches in its own log; this command shows where", "stele events --kind disk"
	case y.Cause == activity.CommitWithoutMember:
		return "a consumer that has left its group, as after exceeding max.poll.interval.ms, commits in this way. So does one " +
				"that uses assign(), or a tool that resets offsets: give it a group.id of its own, or stop the members first",
			"stele group explain " + operand(y.Group)
	case y.IsGroupOfAnotherType(y.API):
		return "a group has one type (consumer, share or streams), and this client cannot join the type of group that has its " +
			"group.id: give the client a group.id of its own; this command shows the groups", "stele group list"
	case timeout != nil:
		return timedOut(timeout) + ": commit sooner, or raise that setting of the producer", "stele events --kind transaction"
	case advice[y.Error] == fencedAdvice && y.TransactionalID != "" && y.Ongoing && s.HasAllRecentEvents:
		return "no transaction of this id has timed out lately, so most likely several producers use the same " +
			"transactional.id, and lock each other out: give each its own", ""
	case y.Error == "UNKNOWN_TOPIC_OR_PARTITION" && hasTopic:
		return s.adviceForUnknown(y)
	case y.Error == "COORDINATOR_NOT_AVAILABLE" && s.PartitionCounts()[coordinatorTopic(y)] == 0 && s.lacksBrokersFor(coordinatorTopic(y)):
		setting, _ := config.ReplicationSetting(coordinatorTopic(y))
		return fmt.Sprintf("%s does not exist, and cannot be created with fewer brokers than %s, which is 3 by "+
			"default; %s registered: start more. Lower that setting only if the cluster is meant to stay this small, "+
			"because fewer replicas survive fewer failures", coordinatorTopic(y), setting,
			count(len(s.Brokers), "broker", "is", "are")), ""
	case y.Error == "LEADER_NOT_AVAILABLE" || strings.HasPrefix(y.Error, "NOT_ENOUGH_REPLICAS"):
		return "get the brokers of that partition working again; this command shows which are missing", "stele doctor --in-sync"
	case y.Error == "UNSTABLE_OFFSET_COMMIT":
		return "an open transaction has committed offsets for this group, and the consumer waits for its outcome; its producer " +
			"must commit or abort, or its transaction.timeout.ms must expire; if that producer is gone, starting one with the " +
			"same transactional.id aborts it; this command lists the transactions", "stele txn list"
	case strings.HasSuffix(y.Error, "_AUTHORIZATION_FAILED"):
		// There is no denial with the symptom, because its resource is hidden from this caller.
		return "no ACL allows the request, or one denies it; this command shows which", "stele events --kind denied"
	case advice[y.Error] != "" && y.Group != "":
		return advice[y.Error], "stele group explain " + operand(y.Group)
	case advice[y.Error] != "":
		return advice[y.Error], ""
	}
	return "the cause is unknown; see the reason above if there is one, the log of " + admin.NameBrokers(y.brokers) +
		", and the recent warnings, which this command lists", "stele events --warnings --since 15m"
}

// timeoutBehind returns the event of the transaction timeout that has fenced a producer, or nil if there was none.
func (s *Snapshot) timeoutBehind(y *Symptom) *events.Event {
	if advice[y.Error] != fencedAdvice && y.Error != "INVALID_TXN_STATE" {
		return nil
	}
	return lastEvent(s.Recent, func(e *events.Event) bool {
		isSameID := e.Details["transactionalId"] == y.TransactionalID
		return e.Reason == events.TransactionTimedOut && isSameID && s.Now.Sub(e.Time) < noteTime
	})
}

// coordinatorTopic returns the internal topic of the coordinator that a client needs.
func coordinatorTopic(y *Symptom) string {
	if y.Group == "" && y.TransactionalID != "" {
		return kafka.TransactionTopic
	}
	return kafka.GroupTopic
}

// lacksBrokersFor reports whether fewer brokers can take a replica than an internal topic needs. A stopped broker can.
func (s *Snapshot) lacksBrokersFor(topic string) bool {
	const defaultFactor = 3
	usable := 0
	for _, b := range s.Brokers {
		if b.Mode != extension.Draining {
			usable++
		}
	}
	setting, _ := config.ReplicationSetting(topic)
	if s.brokersWhere(setting.String(), above(0)) != nil { // the default does not apply
		return s.brokersWhere(setting.String(), above(int64(usable))) != nil
	}
	return usable < defaultFactor
}

func (s *Snapshot) adviceForUnknown(y *Symptom) (text, fix string) {
	partitions := int(s.PartitionCounts()[y.Topic])
	switch {
	case partitions == 0:
		return "the topic does not exist: correct its name in the client, or create it; this command shows whether it " +
			"was deleted", "stele events --kind admin --topic=" + humanize.ShellQuote(y.Topic)
	case len(y.Partitions) == 0 || int(slices.Max(y.Partitions)) < partitions:
		return "the topic exists now; this ends by itself if it has just been created", ""
	}
	size, history := humanize.Plural(partitions, "partition"), "stele events --kind admin --topic="+humanize.ShellQuote(y.Topic)
	isDeletion := func(e *events.Event) bool { return e.Reason == events.TopicDeleted && e.Topic == y.Topic }
	if slices.ContainsFunc(s.Recent, isDeletion) {
		return "the topic was deleted and created again, and now has only " + size + ": restart the clients that still use " +
			"the former partitions, or add partitions; this command shows who deleted and created it", history
	}
	choice := "assign partitions by number"
	if y.API == "Produce" {
		choice = "have a partitioner that assumes more"
	}
	return fmt.Sprintf("the topic has only %s: the client may %s, or remember an earlier topic of this name; this command "+
		"shows whether one was deleted", size, choice), history
}
