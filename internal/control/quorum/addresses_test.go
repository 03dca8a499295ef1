package quorum

import (
	"testing"
	"time"

	"github.com/stelelog/stele/internal/metadata"
)

// movedVoter returns a voter at the address new:id.
func movedVoter(id int32) Voter {
	v := testVoter(id)
	v.Endpoints = []metadata.VoterEndpoint{{Name: "CONTROLLER", Host: "new", Port: uint16(id)}}
	return v
}

// runDynamic starts a voter of a dynamic quorum of three.
func (n *peerNetwork) runDynamic(v Voter) *peerNode {
	node := n.listen(v)
	node.o.Dynamic = true
	node.o.BootstrapServers = []string{"new:1", "new:2", "new:3"}
	node.run(n.t, testVoters(1, 2, 3))
	return node
}

// expectThirdVoter checks where the node reaches voter 3, and whether it has a leader, once the quorum has settled.
func (node *peerNode) expectThirdVoter(t *testing.T, addr string, hasLeader bool) {
	t.Helper()
	<-time.After(20 * time.Second)
	status := node.attached().Status()
	third, _ := status.voter(3)
	if got := node.currentAddress(third); got != addr || (status.LeaderID >= 0) != hasLeader {
		t.Errorf("voter 3 is at %s and the leader is %d, expected %s and a leader: %v", got, status.LeaderID, addr, hasLeader)
	}
}

// A copy of voter 3 runs at another address. Voter 1 has no leader, and must decide which of the two gets its messages.
func TestNewAddressIsNotUsedWhileTheOriginalMayBeVoting(t *testing.T) {
	for name, reachable := range map[string][]int32{
		"the original responds":                          {2, 3},
		"the original may be with a silent voter":        nil,
		"the original may be with a voter that responds": {2},
	} {
		t.Run(name, func(t *testing.T) {
			withPeerNetwork(t, func(t *testing.T, n *peerNetwork) {
				for _, id := range reachable {
					n.listen(testVoter(id))
				}
				n.runDynamic(movedVoter(3))
				n.runDynamic(testVoter(1)).expectThirdVoter(t, "c3:9003", false)
			})
		})
	}
}

func TestNewAddressesAreUsedOnceAllVotersStateThem(t *testing.T) {
	for _, first := range []Voter{testVoter(1), movedVoter(1)} {
		withPeerNetwork(t, func(t *testing.T, n *peerNetwork) {
			n.runDynamic(movedVoter(2))
			n.runDynamic(movedVoter(3))
			n.runDynamic(first).expectThirdVoter(t, "new:3", true)
		})
	}
}

func TestNewAddressIsWithdrawnOnlyIfNoVoterCanBeUsingIt(t *testing.T) {
	withPeerNetwork(t, func(t *testing.T, n *peerNetwork) {
		second := n.listen(testVoter(2))
		first, copied := n.runDynamic(testVoter(1)), n.runDynamic(movedVoter(3))
		first.expectThirdVoter(t, "c3:9003", false)

		// For all that voter 1 knows, these two have read its statement and now form a majority behind a partition.
		second.exit()
		copied.exit()
		n.runDynamic(testVoter(3))
		first.expectThirdVoter(t, "c3:9003", false)

		n.listen(testVoter(2))
		first.expectThirdVoter(t, "c3:9003", true)
	})
}
