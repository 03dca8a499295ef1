// Package chaos injects faults into real processes: kill -9 at failpoints under load, network partitions, full disks,
// invalid data directories and memory-exhausting requests. The tests need root and the build tag chaos. See README.md
// and run.sh.
package chaos
