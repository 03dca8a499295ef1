//go:build chaos

package chaos

import (
	"testing"
	"time"

	apps "github.com/stelelog/stele/test/applications"
)

// TestApplicationsUnderFire runs the application suite through every process and network fault, for the duration in FIRE.
// The nodes have default timeouts and sync every write, like the nodes of `stele init`. No application may exit, and all
// results must be exact. Pauses are not judged, because some faults stop the whole cluster.
func TestApplicationsUnderFire(t *testing.T) {
	c := newHosts(t, 0, "default.replication.factor=3", "min.insync.replicas=2", "log.flush.interval.messages=1")
	c.start()
	suite := apps.Start(t, c.front.seeds)
	// Waiting for progress after each round keeps one outage from running into the next, and beyond the clients' timeouts.
	c.runFaults(source(t), faultDuration(t, time.Minute), nodeFaults, nil, func(string) { suite.AwaitProgress() })
	suite.CheckResults()
}
