// Package sim holds simulators: one seed, one thread, a virtual clock, and a checker that looks after every
// event. A run that fails prints its seed and the one command that repeats it.
//
// TestGroupSim drives the group coordinator's shard: consumers that join, sync, commit, leave and crash over
// a network that loses, repeats and delays, on a log whose high watermark lags, whose appends fail and whose
// leader moves. The checker is written against the log's bytes and the protocol's answers, and shares no code
// with what it checks.
//
// TestTransactionSim drives both coordinators' shards and real logs: workers copy a topic in transactions of either
// protocol version, as members of one group that moves between the classic and the consumer protocol. They are killed,
// paused and replaced while they live; leaders and coordinators are lost with what they had not replicated. It checks
// that readers get nothing undecided or aborted (P6), that offsets keep their epochs and never go back (P9), that a
// transaction is visible once and whole or not at all (P11), and every assignment against a model. Replication, the
// coordinators' runtime and the requests between brokers are modelled here; test/chaos runs the real ones.
package sim
