package node

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/metadata"
)

// This file starts controllers that were formatted with --initial-controllers, or by Kafka's tool for a quorum of several
// voters. Package quorum describes the states of such a directory, next to QuorumExists.

// votersOf converts initial controllers, whose addresses are those of the named listener.
func votersOf(controllers []config.InitialController, listener string) (voters []quorum.Voter) {
	for _, c := range controllers {
		voters = append(voters, quorum.Voter{
			VoterID: c.ID, VoterDirectoryID: c.DirectoryID,
			Endpoints:           []metadata.VoterEndpoint{{Name: listener, Host: c.Host, Port: c.Port}},
			KRaftVersionFeature: metadata.VersionRange{Min: 0, Max: 1},
		})
	}
	return voters
}

// formatWithInitialVoters formats a new metadata directory as Kafka's tool would.
func (n *Node) formatWithInitialVoters(dir string) error {
	n.unstarted = true
	return quorum.FormatUnstarted(quorum.FormatOptions{
		FS: n.fs, Dir: dir, Voters: n.initialVoters, Bootstrap: n.bootstrap.Records(),
	})
}

// adoptUnstarted reports whether a directory in Kafka's format holds nothing to take over, and belongs to a quorum with
// other nodes. formQuorum then continues from it.
func (n *Node) adoptUnstarted(found *quorum.KafkaLog) bool {
	staticQuorum := len(found.VoterSet) == 0 && len(n.config.List("controller.quorum.voters")) > 1
	// Kafka's tool writes no voters for a dynamic quorum only with --no-initial-controllers.
	waitsToBeAdded := len(found.VoterSet) == 0 && len(n.config.List("controller.quorum.voters")) == 0 &&
		len(n.config.List("controller.quorum.bootstrap.servers")) > 0
	withOthers := found.HasOtherVoters(n.id) || staticQuorum || waitsToBeAdded
	if !found.Unstarted() || !withOthers {
		return false
	}
	n.unstarted, n.initialVoters = true, found.VoterSet
	return true
}

// formingVoters returns the IDs of the nodes that form a new quorum.
func (n *Node) formingVoters() ([]int32, error) {
	if len(n.initialVoters) == 0 {
		return n.staticVoters()
	}
	var ids []int32
	for _, v := range n.initialVoters {
		ids = append(ids, v.VoterID)
	}
	return ids, nil
}

// initialAddresses returns the addresses of the initial voters by node ID.
func (n *Node) initialAddresses() map[int32]string {
	addresses := map[int32]string{}
	for _, v := range n.initialVoters {
		for _, e := range v.Endpoints { // the list gives each voter one
			addresses[v.VoterID] = net.JoinHostPort(e.Host, strconv.Itoa(int(e.Port)))
		}
	}
	return addresses
}

// errNewDirectoryID makes Start begin again, because components that have started already hold the old ID.
var errNewDirectoryID = errors.New("the metadata directory has a new ID")

// leaveUnstarted makes an unstarted directory either take part in forming the quorum, or wait to be added to it.
func (n *Node) leaveUnstarted(ctx context.Context) (err error) {
	dir := n.plan.MetadataDir
	if n.bootstrap, err = quorum.ReadBootstrap(n.fs, dir); err != nil {
		return err
	}
	if !n.bootstrap.Level.Supported() {
		return fmt.Errorf("data directory %s was formatted with metadata.version level %d, but Stele supports %d to %d: "+
			"empty it and format it again", dir, n.bootstrap.Level, metadata.LevelMin, metadata.LevelLatest)
	}
	ids, err := n.formingVoters()
	if err != nil {
		return err
	}
	noVotersGiven := len(n.initialVoters) == 0 && len(n.config.List("controller.quorum.voters")) == 0
	if noVotersGiven || !slices.Contains(ids, n.id) {
		return n.writeNoVoter(dir, n.plan.IDs[dir])
	}
	exists, err := n.peers.QuorumExists(ctx, ids, n.waitingForVoters)
	if err != nil {
		return err
	}
	if !exists {
		return quorum.MarkFormingWith(n.fs, dir, n.initialVoters)
	}
	// The quorum may count on records and votes that were stored under this ID. With a new one, the node is replaced
	// like any voter with an emptied disk. The ID is written first, so that a crash cannot leave the old one in use.
	n.plan.IDs[dir] = kafka.NewUUID(rand.Reader)
	if err := n.plan.write(n.fs, dir, 1); err != nil {
		return err
	}
	n.logger.Warn("the quorum exists already, so this newly formatted metadata directory gets a new ID and starts "+
		"without a vote", "node", n.id, "directory", n.plan.IDs[dir].String())
	if err := n.writeNoVoter(dir, n.plan.IDs[dir]); err != nil {
		return err
	}
	return errNewDirectoryID
}

// waitingForVoters reports why the quorum cannot be formed yet.
func (n *Node) waitingForVoters(cause string) {
	n.logger.Info("waiting for the other voters", "cause", cause)
	n.readiness.NotMet(readyStarted, "waiting for the other voters of its quorum: "+cause)
}
