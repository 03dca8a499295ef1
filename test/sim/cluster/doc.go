// Package cluster runs real controllers, brokers and Go consumers with test clients in one process, in virtual time
// (testing/synctest), on an in-memory network and disks. Start reading at newScenario and world.run.
//
// A seed selects the features and settings, the fault schedule and each client's operations. Under test/sim/replay it
// also fixes goroutine scheduling, and so the whole trace. The checks use the partition logs, the metadata log and the
// responses.
package cluster
