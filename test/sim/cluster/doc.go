// Package cluster runs real controllers and brokers with test clients in one process, in virtual time
// (testing/synctest), on an in-memory network and disks with seeded faults. Start reading at world.run.
//
// A seed fixes the faults and the load but not goroutine scheduling, so reproducing a failure may take several runs.
// The checks use the partition logs, the metadata log and the responses.
package cluster
