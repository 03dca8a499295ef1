// Package storage simulates one node's storage: real logs, cleaner and checkpoints on an in-memory file system with
// injected I/O errors and power loss. A model records which writes were acknowledged and must survive.
//
// TestFaultAtEveryOperation injects every failure at every file operation of a small workload. TestStorageSim runs
// large seeded random workloads. TestPowerLoss discards unsynced data at critical moments.
//
// The checker reads logs as consumers and followers do and compares them with the model. It shares no code with them.
package storage
