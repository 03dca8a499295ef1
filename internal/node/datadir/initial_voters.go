package datadir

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

// This file starts controllers that were formatted with --initial-controllers, or by Kafka's tool for a quorum of
// several voters. Package quorum describes the states of such a directory, next to QuorumExists.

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
func (d *Directories) formatWithInitialVoters(dir string) error {
	d.unstarted = true
	return quorum.FormatUnstarted(quorum.FormatOptions{
		FS: d.fs, Dir: dir, Voters: d.initialVoters, Bootstrap: d.bootstrap.Records(),
	})
}

// adoptUnstarted reports whether a directory in Kafka's format holds nothing to take over, and belongs to a quorum with
// other nodes. FormQuorum then continues from it.
func (d *Directories) adoptUnstarted(found *quorum.KafkaLog) bool {
	staticQuorum := len(found.VoterSet) == 0 && len(d.config.List(config.ControllerQuorumVoters)) > 1
	// Kafka's tool writes no voters for a dynamic quorum only with --no-initial-controllers.
	waitsToBeAdded := len(found.VoterSet) == 0 && len(d.config.List(config.ControllerQuorumVoters)) == 0 &&
		len(d.config.List(config.ControllerQuorumBootstrapServers)) > 0
	withOthers := found.HasOtherVoters(d.id) || staticQuorum || waitsToBeAdded
	if !found.Unstarted() || !withOthers {
		return false
	}
	d.unstarted, d.initialVoters = true, found.VoterSet
	return true
}

// formingVoters returns the IDs of the nodes that form a new quorum.
func (d *Directories) formingVoters() ([]int32, error) {
	if len(d.initialVoters) == 0 {
		return d.staticVoters()
	}
	var ids []int32
	for _, v := range d.initialVoters {
		ids = append(ids, v.VoterID)
	}
	return ids, nil
}

// InitialVoterAddresses returns the addresses of the initial voters by node ID.
func (d *Directories) InitialVoterAddresses() map[int32]string {
	addresses := map[int32]string{}
	for _, v := range d.initialVoters {
		for _, e := range v.Endpoints { // the list gives each voter one
			addresses[v.VoterID] = net.JoinHostPort(e.Host, strconv.Itoa(int(e.Port)))
		}
	}
	return addresses
}

// ErrNewDirectoryID means that the node must start again, because components that have started already hold the old ID.
var ErrNewDirectoryID = errors.New("the metadata directory has a new ID")

// leaveUnstarted makes an unstarted directory either take part in forming the quorum, or wait to be added to it.
func (d *Directories) leaveUnstarted(
	ctx context.Context, peers *quorum.PeerTransport, waiting func(cause string),
) (err error) {
	dir := d.MetadataDir
	d.bootstrap, err = quorum.ReadBootstrap(d.fs, dir)
	if err != nil {
		return err
	}
	if !d.bootstrap.Level.Supported() {
		return fmt.Errorf("data directory %s was formatted with metadata.version level %d, but Stele supports %d to "+
			"%d: empty it and format it again", dir, d.bootstrap.Level, metadata.LevelMin, metadata.LevelLatest)
	}
	ids, err := d.formingVoters()
	if err != nil {
		return err
	}
	noVotersGiven := len(d.initialVoters) == 0 && len(d.config.List(config.ControllerQuorumVoters)) == 0
	if noVotersGiven || !slices.Contains(ids, d.id) {
		return d.writeNoVoter(dir, d.IDs[dir])
	}
	exists, err := peers.QuorumExists(ctx, ids, waiting)
	if err != nil {
		return err
	}
	if !exists {
		return quorum.MarkFormingWith(d.fs, dir, d.initialVoters)
	}
	// The quorum may count on records and votes that were stored under this ID. With a new one, the node is replaced
	// like any voter with an emptied disk. The ID is written first, so that a crash cannot leave the old one in use.
	d.IDs[dir] = kafka.NewUUID(rand.Reader)
	if err := d.write(d.fs, dir, 1); err != nil {
		return err
	}
	d.logger.Warn("the quorum exists already, so this newly formatted metadata directory gets a new ID and starts "+
		"without a vote", "node", d.id, "directory", d.IDs[dir].String())
	if err := d.writeNoVoter(dir, d.IDs[dir]); err != nil {
		return err
	}
	return ErrNewDirectoryID
}
