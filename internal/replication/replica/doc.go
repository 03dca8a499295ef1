// Package replica hosts one broker's partitions, like Kafka's ReplicaManager. It serves Produce, Fetch and offset
// lookups, replicates from leaders, and moves replicas between log directories. Package partitionstate makes the
// replication decisions; this package adds logs, locks and goroutines. Start with [Manager.Apply], [Manager.Produce]
// and [Manager.Fetch].
//
// # Invariants
//
// A role change waits for in-flight appends, so no append of an old leader epoch follows it. Readers use an immutable
// role and a log view that is consistent with it. A follower partition belongs to at most one fetcher.
//
// # Concurrency
//
// One goroutine applies metadata, and requests run on their callers' goroutines. The Manager owns the fetchers, one
// goroutine per directory move, the log cleaner and a scheduler.
//
// The lock order is Manager.applying, Partition.roleMu, Partition.mu, then the log's locks. Separately,
// Manager.applying precedes fetchers.mu, which precedes fetcher.mu, and DelayedProduce.mu and
// IdlePartitions.mu precede watchList.mu. The locks of replicaTable, leaderlessSet, failedDirs and watchList are leaf
// locks. Waiters are woken with no partition or watch list lock held.
package replica
