// Package group implements the group coordinator as a pure state machine. A [Shard] holds the groups and committed
// offsets of one __consumer_offsets partition. It takes a request and the time, and returns records and replies. It
// uses no clock, goroutine, lock or IO. Start with shard.go, then classic_join.go, consumer_heartbeat.go and
// offsets.go. Share groups and streams groups are types of their own, [ShareGroups] and [StreamsGroups].
//
// # Driving a Shard
//
// Package coordinator calls a Shard from one goroutine:
//   - Load: Replay or ReplayEndTxn for each record, Committed with the high watermark, then Loaded.
//   - Each request returns Effects. Their records are appended and replayed at once, so the next request sees them.
//     AfterCommit replies wait for the high watermark.
//   - When a transaction marker has been appended: ReplayEndTxn, then TransactionEnded.
//   - When the high watermark advances: Committed, then Finish with nil for each completed write.
//   - When an append fails: Revert to the batch's base offset, send Failed(err) for each AfterCommit reply, and call
//     Finish with the error.
//   - Tick at NextDeadline, and Unload when leadership is lost.
//
// # Replicated and soft state
//
// Offsets, KIP-848, share and streams groups, and the last record of each classic group are replicated: only Replay and
// Revert change them.
// Classic membership, waiting (parked) requests and timers are soft state, which is kept only in memory, is not
// reverted, and is rebuilt by Loaded. Writes that soft state depends on register a compensation that Finish runs.
//
// # Membership in consumer, share and streams groups
//
// The three protocols use one implementation of members, epochs and removal (membership.go), of the checks of requests
// (membership_checks.go) and of sessions (membership_sessions.go). Each keeps what is its own:
//   - What raises the group epoch, because their assignors have different inputs.
//   - How a member reaches its target. A consumer's partition has one owner, who must revoke it first. A streams task
//     also has roles, and a process holds it in only one. A share group's partitions are not exclusive.
//   - How a static member is replaced. In a consumer group, the old or the new member may use the classic protocol.
//     Share groups have no static members.
//
// # Differences from Kafka in classic groups
//   - A retry replaces a waiting request, which gets ErrRebalanceInProgress.
//   - A JoinGroup with an invalid protocol type or list does not create the group.
//   - A restarted static member is admitted to a full group, and is described with its new client id and host.
//   - The leader's preference breaks a tie between protocols.
//   - Rejecting a member for the group size can complete the join phase.
//   - A leader's second SyncGroup supersedes an uncommitted first one.
package group
