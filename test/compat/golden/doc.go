// Package golden tests on-disk compatibility. It opens a data directory from each released version with the current
// code, checks records, offsets, leader epochs, committed offsets and configs, and runs `stele log verify`. It also restores
// a cluster from each version's bucket, and checks that each version's private messages have only gained members.
// From 0.2.0 on, a version also has a primary and a standby, with which it recovers a quorum and forces a promotion.
//
// Record a new version's directories, bucket and messages with that version's code:
//
//	go test ./test/compat/golden -run TestWrite -update=v0.3.0
//
// That fails for a version that exists. One directory was written by Apache Kafka (see kafka/record) and tests
// takeover.
package golden
