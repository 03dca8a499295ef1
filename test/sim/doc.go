// Package sim holds deterministic, single-threaded simulators that run in virtual time and check invariants after every
// event. A failed run prints its seed and a command to reproduce it.
//
// TestGroupSim drives a group coordinator shard. Consumers join, sync, commit, leave and crash; the network drops,
// duplicates and delays messages; the log has a lagging high watermark, failed appends and leader changes. The checker
// uses the log's bytes and the responses, and shares no code with the coordinator.
//
// TestTransactionSim drives both coordinators' shards and real logs. Workers copy a topic with either transaction
// protocol, in a group that moves between the classic and consumer protocols. Workers are killed, paused and replaced,
// and leaders fail and lose unreplicated records. It checks that consumers see no open or aborted transactions (P6),
// offsets keep their epochs and never regress (P9), transactions are atomic and visible once (P11), and assignments
// match a model. Replication, the coordinator runtime and inter-broker requests are modeled; test/e2e/chaos covers the real
// ones.
package sim
