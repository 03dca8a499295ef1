//go:build interop

package docs

import (
	"strings"
	"testing"

	"github.com/stelelog/stele/test/applications"
)

// These tests follow the routine guides while real applications run. They judge pauses, so they do not run in parallel.

const awaitSync = "stele doctor --in-sync --wait 2m --brokers 3"

// defaultCluster configures the three nodes of configure.md, with no other settings than those given, and starts nothing.
func defaultCluster(t *testing.T, settings ...string) *hosts {
	h := newHosts(t, 3, 1, 2, 3)
	h.shortcuts = nil
	for n := 1; n <= 3; n++ {
		h.configure(n, combined, "cluster.id=mine", "default.replication.factor=3", "min.insync.replicas=2",
			"controller.quorum.voters=1@10.0.0.1:9093,2@10.0.0.2:9093,3@10.0.0.3:9093", strings.Join(settings, "\n"))
	}
	return h
}

func TestApplicationsWhileANodeIsDown(t *testing.T) {
	h := defaultCluster(t)
	h.start(1, 2, 3)
	h.sh(awaitSync)
	// Only a node that leads a partition goes through a controlled shutdown.
	h.sh("stele topic create earlier --partitions 3")
	// The applications' topics, and the cluster's first group, share group and transaction, are created without node 3.
	h.sh("ssh node3 sudo systemctl stop stele")
	suite := applications.Start(t, h.brokers)
	suite.During("the return of a stopped node", func() {
		h.start(3)
		h.sh(awaitSync)
	})
	suite.During("maintenance", func() {
		h.sh("stele broker maintenance 2 --wait 2m")
		suite.AwaitProgress()
		h.sh("ssh node2 sudo systemctl stop stele")
		suite.AwaitProgress()
		h.sh("ssh node2 sudo systemctl start stele && stele broker resume 2")
		h.sh(awaitSync)
	})
	suite.During("a stop without maintenance", func() {
		h.sh("ssh node1 sudo systemctl stop stele")
		suite.AwaitProgress()
		h.start(1)
		h.sh(awaitSync)
	})
	suite.CheckResults()
}

func TestApplicationsWhileOneNodeGrowsToThree(t *testing.T) {
	h := newHosts(t, 3, 1, 2, 3)
	h.shortcuts = nil
	h.configure(1, "listeners=PLAINTEXT://10.0.0.1:9092,CONTROLLER://127.0.0.1:0")
	h.start(1)
	h.sh("stele doctor --in-sync --wait 2m")
	suite := applications.Start(t, h.brokers)
	suite.During("the growth", func() { h.follow("grow.md", "") })
	suite.During("kill -9 of the first node", func() { h.kill(1) })
	suite.CheckResults()
}
