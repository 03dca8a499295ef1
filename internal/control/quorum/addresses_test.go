package quorum

import (
	"testing"
	"time"

	"github.com/stelelog/stele/internal/metadata"
)

// A copy of voter 3 runs at another address. Voter 1 has no leader, and must decide which of the two gets its messages.
func TestNewAddressIsNotUsedWhileTheOriginalMayBeVoting(t *testing.T) {
	for name, c := range map[string]struct {
		reachable []int32
		want      string
	}{
		"the original responds":                   {[]int32{2, 3}, "c3:9003"},
		"the original may be with a silent voter": {nil, "c3:9003"},
		"only the original is gone":               {[]int32{2}, "copy:1"},
	} {
		t.Run(name, func(t *testing.T) {
			withPeerNetwork(t, func(t *testing.T, n *peerNetwork) {
				for _, id := range c.reachable {
					n.listen(testVoter(id))
				}
				copied := testVoter(3)
				copied.Endpoints = []metadata.VoterEndpoint{{Name: "CONTROLLER", Host: "copy", Port: 1}}
				first := n.listen(testVoter(1))
				for _, node := range []*peerNode{first, n.listen(copied)} {
					node.o.Dynamic = true
					node.run(t, testVoters(1, 2, 3))
				}
				<-time.After(30 * time.Second)
				status := first.attached().Status()
				third, _ := status.voter(3)
				wantLeader := c.want == "copy:1"
				if got := first.currentAddress(third); got != c.want || (status.LeaderID >= 0) != wantLeader {
					t.Errorf("voter 3 is at %s and the leader is %d, expected %s", got, status.LeaderID, c.want)
				}
			})
		})
	}
}
