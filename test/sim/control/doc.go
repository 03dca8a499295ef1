// Package control is a deterministic, single-threaded simulator of the control plane that runs in virtual time.
//
// It runs the real quorum.Core (Raft, storage, formation, voter changes, snapshots, observer fetches) and controller.
// Brokers, admin clients, clocks, processes, disks and the network are simulated, with injected faults.
//
// After every step the checker compares each controller's committed log with a reference log, which takes each offset
// from the first controller to commit it. TestControlSim lists the other invariants.
package control
