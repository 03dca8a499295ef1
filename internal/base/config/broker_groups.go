package config

import "strings"

// groupCoordinatorDefs are the settings of consumer, share and streams groups and of committed offsets.
var groupCoordinatorDefs = []Def{
	{Name: "group.consumer.assignors", Type: List, Default: new("uniform,range"), Check: oneOf("uniform", "range", assignorPackage+"UniformAssignor", assignorPackage+"RangeAssignor"), Doc: "Server-side assignors; the first is the default."},
	{Name: "group.consumer.heartbeat.interval.ms", Type: Int, Default: new("5000"), Check: atLeast(1), Doc: "Default of the group setting consumer.heartbeat.interval.ms."},
	{Name: "group.consumer.max.heartbeat.interval.ms", Type: Int, Default: new("15000"), Check: atLeast(1), Doc: "Maximum value of the group setting consumer.heartbeat.interval.ms."},
	{Name: "group.consumer.max.session.timeout.ms", Type: Int, Default: new("60000"), Check: atLeast(1), Doc: "Maximum value of the group setting consumer.session.timeout.ms."},
	{Name: "group.consumer.max.size", Type: Int, Default: new(maxInt), Check: atLeast(1), Scope: ClusterWide, Doc: "Maximum number of members in a consumer group."},
	{Name: "group.consumer.migration.policy", Type: String, Default: new("bidirectional"), Check: anyCase("bidirectional", "upgrade", "downgrade", "disabled"), Doc: "Whether groups may move between the classic and the consumer protocol."},
	{Name: "group.consumer.min.heartbeat.interval.ms", Type: Int, Default: new("5000"), Check: atLeast(1), Doc: "Minimum value of the group setting consumer.heartbeat.interval.ms."},
	{Name: "group.consumer.min.session.timeout.ms", Type: Int, Default: new("45000"), Check: atLeast(1), Doc: "Minimum value of the group setting consumer.session.timeout.ms."},
	{Name: "group.consumer.regex.refresh.interval.ms", Internal: true, Type: Int, Default: new("600000"), Check: atLeast(10000), Doc: "Interval between refreshes of regular expression subscriptions."},
	{Name: "group.consumer.session.timeout.ms", Type: Int, Default: new("45000"), Check: atLeast(1), Doc: "Default of the group setting consumer.session.timeout.ms."},
	{Name: "group.coordinator.append.linger.ms", Type: Int, Default: new("-1"), Check: atLeast(-1), Support: jvmTuning, Doc: "Time that the group coordinator waits to batch writes; -1 batches only while an append is in progress."},
	{Name: "group.coordinator.max.bytes", Type: Long, Default: new("536870912"), Check: atLeast(1), Scope: ClusterWide, Doc: "Stele only: memory limit for the groups, members and committed offsets that a node coordinates. For a principal that has used up its share, new groups are rejected, with GROUP_MAX_SIZE_REACHED or INVALID_COMMIT_OFFSET_SIZE. Existing groups can then grow by another eighth of this limit, and at least 4 MiB. Unless set, at most a quarter of the process's memory limit."},
	{Name: "group.coordinator.rebalance.protocols", Type: List, Default: new("classic,consumer,streams"), Check: oneOf("classic", "consumer", "streams", "share"), Doc: "Enabled group protocols."},
	{Name: "group.coordinator.threads", Type: Int, Default: new("4"), Check: atLeast(1), Support: jvmTuning, Doc: "Number of group coordinator threads in Kafka."},
	{Name: "group.initial.rebalance.delay.ms", Type: Int, Default: new("3000"), Check: atLeast(0), Doc: "Time a new classic group waits for more members before its first rebalance."},
	{Name: "group.max.session.timeout.ms", Type: Int, Default: new("1800000"), Check: atLeast(1), Doc: "Maximum session timeout of a classic group member."},
	{Name: "group.max.size", Type: Int, Default: new(maxInt), Check: atLeast(1), Scope: ClusterWide, Doc: "Maximum number of members in a classic group."},
	{Name: "group.min.session.timeout.ms", Type: Int, Default: new("6000"), Check: atLeast(0), Doc: "Minimum session timeout of a classic group member."},
	{Name: "group.share.assignors", Type: List, Default: new("simple"), Support: javaPlugin, Doc: "Assignor of share groups."},
	{Name: "group.share.delivery.count.limit", Type: Int, Default: new("5"), Check: between(2, 10), Doc: "Maximum delivery attempts per record in a share group."},
	{Name: "group.share.heartbeat.interval.ms", Type: Int, Default: new("5000"), Check: atLeast(1), Doc: "Default of the group setting share.heartbeat.interval.ms."},
	{Name: "group.share.max.heartbeat.interval.ms", Type: Int, Default: new("15000"), Check: atLeast(1), Doc: "Maximum value of the group setting share.heartbeat.interval.ms."},
	{Name: "group.share.max.record.lock.duration.ms", Type: Int, Default: new("60000"), Check: between(30000, 3600000), Doc: "Maximum value of the group setting share.record.lock.duration.ms."},
	{Name: "group.share.max.session.timeout.ms", Type: Int, Default: new("60000"), Check: atLeast(1), Doc: "Maximum value of the group setting share.session.timeout.ms."},
	{Name: "group.share.max.share.sessions", Type: Int, Default: new("2000"), Check: atLeast(1), Scope: ClusterWide, Doc: "Maximum share sessions per broker."},
	{Name: "group.share.max.size", Type: Int, Default: new("200"), Check: between(1, 1000), Scope: ClusterWide, Doc: "Maximum number of members in a share group."},
	{Name: "group.share.min.heartbeat.interval.ms", Type: Int, Default: new("5000"), Check: atLeast(1), Doc: "Minimum value of the group setting share.heartbeat.interval.ms."},
	{Name: "group.share.min.record.lock.duration.ms", Type: Int, Default: new("15000"), Check: between(1000, 30000), Doc: "Minimum value of the group setting share.record.lock.duration.ms."},
	{Name: "group.share.min.session.timeout.ms", Type: Int, Default: new("45000"), Check: atLeast(1), Doc: "Minimum value of the group setting share.session.timeout.ms."},
	{Name: "group.share.partition.max.record.locks", Type: Int, Default: new("2000"), Check: between(100, 10000), Doc: "Maximum locked records per share partition."},
	{Name: "group.share.persister.class.name", Type: String, Default: new("org.apache.kafka.server.share.persister.DefaultStatePersister"), Internal: true, Support: javaPlugin, Doc: "Java class; not used."},
	{Name: "group.share.record.lock.duration.ms", Type: Int, Default: new("30000"), Check: between(1000, 60000), Doc: "Default of the group setting share.record.lock.duration.ms."},
	{Name: "group.share.session.timeout.ms", Type: Int, Default: new("45000"), Check: atLeast(1), Doc: "Default of the group setting share.session.timeout.ms."},
	{Name: "group.streams.heartbeat.interval.ms", Type: Int, Default: new("5000"), Check: atLeast(1), Doc: "Default of the group setting streams.heartbeat.interval.ms."},
	{Name: "group.streams.max.heartbeat.interval.ms", Type: Int, Default: new("15000"), Check: atLeast(1), Doc: "Maximum value of the group setting streams.heartbeat.interval.ms."},
	{Name: "group.streams.max.session.timeout.ms", Type: Int, Default: new("60000"), Check: atLeast(1), Doc: "Maximum value of the group setting streams.session.timeout.ms."},
	{Name: "group.streams.max.size", Type: Int, Default: new(maxInt), Check: atLeast(1), Scope: ClusterWide, Doc: "Maximum number of members in a streams group."},
	{Name: "group.streams.max.standby.replicas", Type: Int, Default: new("2"), Check: atLeast(0), Doc: "Maximum value of the group setting streams.num.standby.replicas."},
	{Name: "group.streams.min.heartbeat.interval.ms", Type: Int, Default: new("5000"), Check: atLeast(1), Doc: "Minimum value of the group setting streams.heartbeat.interval.ms."},
	{Name: "group.streams.min.session.timeout.ms", Type: Int, Default: new("45000"), Check: atLeast(1), Doc: "Minimum value of the group setting streams.session.timeout.ms."},
	{Name: "group.streams.num.standby.replicas", Type: Int, Default: new("0"), Check: atLeast(0), Doc: "Default of the group setting streams.num.standby.replicas."},
	{Name: "group.streams.session.timeout.ms", Type: Int, Default: new("45000"), Check: atLeast(1), Doc: "Default of the group setting streams.session.timeout.ms."},
	{Name: "offset.metadata.max.bytes", Type: Int, Default: new("4096"), Check: atLeast(0), Scope: ClusterWide, Doc: "Maximum size of a committed offset's metadata."},
	{Name: "offsets.commit.timeout.ms", Type: Int, Default: new("5000"), Check: atLeast(1), Doc: "Timeout for replicating an offset commit."},
	{Name: "offsets.load.buffer.size", Type: Int, Default: new("5242880"), Check: atLeast(1), Support: jvmTuning, Doc: "Read buffer size for loading committed offsets."},
	{Name: "offsets.retention.check.interval.ms", Type: Long, Default: new("600000"), Check: atLeast(1), Doc: "Interval between checks for expired offsets."},
	{Name: "offsets.retention.minutes", Type: Int, Default: new("10080"), Check: atLeast(1), Doc: "How long offsets of an empty group are kept."},
	{Name: "offsets.topic.compression.codec", Type: Int, Default: new("0"), Support: unsupported("committed offsets are stored uncompressed"), Doc: "Codec of __consumer_offsets by number; 0 for none."},
	{Name: "offsets.topic.num.partitions", Type: Int, Default: new("50"), Check: between(1, maxDefaultPartitions), Doc: "Partition count of __consumer_offsets."},
	{Name: "offsets.topic.replication.factor", Type: Short, Default: new("3"), Check: atLeast(1), Doc: "Replication factor of __consumer_offsets and __stele_events. If it is not set, a cluster of a single node uses 1."},
	{Name: "offsets.topic.segment.bytes", Type: Int, Default: new("104857600"), Check: atLeast(1048576), Doc: "Segment size of __consumer_offsets."},
	{Name: "share.coordinator.append.linger.ms", Type: Int, Default: new("-1"), Check: atLeast(-1), Support: jvmTuning, Doc: "Time that the share coordinator waits to batch writes."},
	{Name: "share.coordinator.cold.partition.snapshot.interval.ms", Internal: true, Type: Int, Default: new("300000"), Check: atLeast(1), Doc: "Interval between snapshots of idle share partitions."},
	{Name: "share.coordinator.load.buffer.size", Type: Int, Default: new("5242880"), Check: atLeast(1), Support: jvmTuning, Doc: "Read buffer size for loading share group state."},
	{Name: "share.coordinator.snapshot.update.records.per.snapshot", Type: Int, Default: new("500"), Check: between(0, 500), Doc: "Updates of a share partition between two snapshots."},
	{Name: "share.coordinator.state.topic.compression.codec", Type: Int, Default: new("0"), Support: unsupported("share group state is stored uncompressed"), Doc: "Codec of __share_group_state by number."},
	{Name: "share.coordinator.state.topic.min.isr", Type: Short, Default: new("2"), Check: atLeast(1), Doc: "min.insync.replicas of __share_group_state. If it is not set, a topic with one replica gets 1."},
	{Name: "share.coordinator.state.topic.num.partitions", Type: Int, Default: new("50"), Check: between(1, maxDefaultPartitions), Doc: "Partition count of __share_group_state."},
	{Name: "share.coordinator.state.topic.prune.interval.ms", Internal: true, Type: Int, Default: new("300000"), Check: atLeast(1), Doc: "Interval for pruning __share_group_state."},
	{Name: "share.coordinator.state.topic.replication.factor", Type: Short, Default: new("3"), Check: atLeast(1), Doc: "Replication factor of __share_group_state. If it is not set, a cluster of a single node uses 1."},
	{Name: "share.coordinator.state.topic.segment.bytes", Type: Int, Default: new("104857600"), Check: atLeast(1), Doc: "Segment size of __share_group_state."},
	{Name: "share.coordinator.threads", Type: Int, Default: new("1"), Check: atLeast(1), Support: jvmTuning, Doc: "Threads of the share coordinator."},
	{Name: "share.coordinator.write.timeout.ms", Type: Int, Default: new("5000"), Check: atLeast(1), Doc: "Timeout for replicating a share group state write."},
	{Name: "share.fetch.purgatory.purge.interval.requests", Type: Int, Default: new("1000"), Support: jvmTuning, Doc: "Not used."},
}

// transactionDefs are the settings of transactions and of delegation tokens.
var transactionDefs = []Def{
	{Name: "add.partitions.to.txn.retry.backoff.max.ms", Type: Int, Default: new("100"), Check: atLeast(0), Doc: "Maximum time that the broker retries adding a partition to a transaction."},
	{Name: "add.partitions.to.txn.retry.backoff.ms", Type: Int, Default: new("20"), Check: atLeast(1), Doc: "Backoff between the broker's retries of adding a partition to a transaction."},
	{Name: "delegation.token.expiry.check.interval.ms", Type: Long, Default: new("3600000"), Check: atLeast(1), Doc: "Interval between checks for expired delegation tokens."},
	{Name: "delegation.token.expiry.time.ms", Type: Long, Default: new("86400000"), Check: atLeast(1), Doc: "Validity of a delegation token before it must be renewed."},
	{Name: "delegation.token.max.lifetime.ms", Type: Long, Default: new("604800000"), Check: atLeast(1), Doc: "Maximum lifetime of a delegation token, including renewals."},
	{Name: "delegation.token.secret.key", Type: Password, Doc: "Secret for delegation tokens, identical on all nodes; unset disables tokens."},
	{Name: "transaction.abort.timed.out.transaction.cleanup.interval.ms", Type: Int, Default: new("10000"), Check: atLeast(1), Doc: "Interval between checks for timed-out transactions."},
	{Name: "transaction.coordinator.max.bytes", Type: Long, Default: new("1073741824"), Check: atLeast(1), Scope: ClusterWide, Doc: "Stele only: memory limit for the transactional ids that a node coordinates, at about 165 bytes for an id of 40 characters. For a principal that has used up its share, new ids are rejected with POLICY_VIOLATION; existing ids keep working. Open transactions have another eighth of this value, and at least 4 MiB. Unless set, at most a quarter of the process's memory limit, and less below 896 MiB: 32 MiB at 512 MiB."},
	{Name: "transaction.max.timeout.ms", Type: Int, Default: new("900000"), Check: atLeast(1), Doc: "Maximum transaction timeout that a producer may request. A transaction open five minutes longer counts as hanging."},
	{Name: "transaction.partition.verification.enable", Type: Boolean, Default: new("true"), Scope: ClusterWide, Doc: "Verify with the coordinator that a partition is in the transaction before appending (KIP-890)."},
	{Name: "transaction.remove.expired.transaction.cleanup.interval.ms", Type: Int, Default: new("3600000"), Check: atLeast(1), Doc: "Interval between checks for expired transactional ids."},
	{Name: "transaction.state.log.load.buffer.size", Type: Int, Default: new("5242880"), Check: atLeast(1), Support: jvmTuning, Doc: "Read buffer size for loading transaction state."},
	{Name: "transaction.state.log.min.isr", Type: Int, Default: new("2"), Check: atLeast(1), Doc: "min.insync.replicas of __transaction_state. If it is not set, a topic with one replica gets 1."},
	{Name: "transaction.state.log.num.partitions", Type: Int, Default: new("50"), Check: between(1, maxDefaultPartitions), Doc: "Partition count of __transaction_state."},
	{Name: "transaction.state.log.replication.factor", Type: Short, Default: new("3"), Check: atLeast(1), Doc: "Replication factor of __transaction_state. If it is not set, a cluster of a single node uses 1."},
	{Name: "transaction.state.log.segment.bytes", Type: Int, Default: new("104857600"), Check: atLeast(1048576), Doc: "Segment size of __transaction_state."},
	{Name: "transaction.two.phase.commit.enable", Type: Boolean, Default: new("false"), Support: unsupported("two-phase commit is not supported"), Doc: "Allow transactions without a time limit, for two-phase commit."},
	{Name: "transactional.id.expiration.ms", Type: Int, Default: new("604800000"), Check: atLeast(1), Doc: "Idle time after which a transactional id expires."},
}

const assignorPackage = "org.apache.kafka.coordinator.group.assignor."

// ConsumerAssignors returns group.consumer.assignors with Kafka's built-in class names replaced by their short names.
func (b *Broker) ConsumerAssignors() (names []string) {
	for _, name := range b.List(GroupConsumerAssignors) {
		name = strings.TrimSuffix(strings.TrimPrefix(name, assignorPackage), "Assignor")
		names = append(names, strings.ToLower(name))
	}
	return names
}
