package datadir

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/metadata"
)

// StillStarting is the state of a node that is not ready, and does not wait for anything in particular.
const StillStarting = "this node is still starting"

// staticVoters returns the IDs in controller.quorum.voters, or this node's ID if that is empty.
func (d *Directories) staticVoters() ([]int32, error) {
	voters, err := d.config.QuorumVoters()
	if err != nil {
		return nil, err
	}
	if len(voters) == 0 {
		return []int32{d.id}, nil
	}
	var ids []int32
	for _, v := range voters {
		ids = append(ids, v.ID)
	}
	if !slices.Contains(ids, d.id) {
		return nil,
			fmt.Errorf("node %d has the controller role but is not in controller.quorum.voters: add %d@host:port "+
				"there, on every node, or leave controller out of process.roles",
				d.id, d.id)
	}
	return ids, nil
}

// formatQuorum formats a new metadata directory. With several static voters it only marks the directory, and FormQuorum
// completes it.
func (d *Directories) formatQuorum(dir string, id kafka.UUID) error {
	if slices.ContainsFunc(d.initialVoters, func(v quorum.Voter) bool { return v.VoterID != d.id }) {
		return d.formatWithInitialVoters(dir)
	}
	voters, err := d.staticVoters()
	if err != nil {
		return err
	}
	if len(voters) > 1 {
		if d.config.String(config.ClusterID) == "" {
			return errors.New("a quorum of several voters requires a cluster ID: set cluster.id to the same value on " +
				"each, for example cluster.id=my-cluster")
		}
		if err := quorum.MarkForming(d.fs, dir); err != nil || len(d.bootstrap.Credentials) == 0 {
			return err
		}
		return quorum.WriteBootstrap(quorum.FormatOptions{FS: d.fs, Dir: dir, Bootstrap: d.bootstrap.Records()})
	}
	if d.JoinsDynamicQuorum() {
		if d.config.String(config.ClusterID) == "" {
			return errors.New("controller.quorum.bootstrap.servers names several controllers: format the first with " +
				"`stele storage format --standalone`, and set cluster.id on the others to the id that it prints")
		}
		return d.writeNoVoter(dir, id)
	}
	self := quorum.Voter{
		VoterID: d.id, VoterDirectoryID: id, Endpoints: d.addresses.ControllerEndpoints(),
		KRaftVersionFeature: metadata.VersionRange{Min: 0, Max: 1},
	}
	return d.writeQuorum(dir, id, []quorum.Voter{self})
}

// JoinsDynamicQuorum reports whether a new controller waits to be added to a quorum (KIP-853) instead of bootstrapping
// one, which would create several clusters with one ID. One bootstrap server without cluster.id is Kafka's stock
// single-node configuration, and does bootstrap.
func (d *Directories) JoinsDynamicQuorum() bool {
	servers := len(d.config.List(config.ControllerQuorumBootstrapServers))
	static := len(d.config.List(config.ControllerQuorumVoters)) > 0
	switch o := d.format; {
	case static || o.Standalone || len(d.initialVoters) == 1:
		return false
	case o.NoInitialControllers:
		return true
	}
	namesExistingCluster := servers == 1 && d.config.String(config.ClusterID) != ""
	return servers > 1 || namesExistingCluster
}

func (d *Directories) writeNoVoter(dir string, id kafka.UUID) error {
	return quorum.FormatNoVoter(quorum.FormatOptions{
		FS: d.fs, Dir: dir, Identity: quorum.Identity{ClusterID: d.ClusterID, NodeID: d.id, DirectoryID: id},
		Bootstrap: d.bootstrap.Records(),
	})
}

func (d *Directories) writeQuorum(dir string, id kafka.UUID, voters []quorum.Voter) error {
	return quorum.Format(quorum.FormatOptions{
		FS: d.fs, Dir: dir, Identity: quorum.Identity{ClusterID: d.ClusterID, NodeID: d.id, DirectoryID: id},
		Voters: voters, Bootstrap: d.bootstrap.Records(),
	})
}

// formatAsObserver formats the controller without a vote, because the existing quorum lists this node with a lost
// directory.
func (d *Directories) formatAsObserver(why error) error {
	dir := d.MetadataDir
	err := d.writeNoVoter(dir, d.IDs[dir])
	if err == nil {
		err = quorum.Formed(d.fs, dir)
	}
	if err != nil {
		return err
	}
	d.logger.Warn("metadata directory is not in the voter set; starting without a vote", "node", d.id, "cause", why)
	return nil
}

// FormQuorum completes the format of a new multi-voter quorum, after waiting for every voter's identity. It does
// nothing if the quorum is formed. setState receives what the start is waiting for, for /readyz. After
// ErrNewDirectoryID the node must start again.
func (d *Directories) FormQuorum(ctx context.Context, peers *quorum.PeerTransport, setState func(string)) error {
	waiting := func(cause string) {
		d.logger.Info("waiting for the other voters", "cause", cause)
		setState("this node is waiting for the other nodes of its cluster: " + cause +
			"; check that those nodes run, and that no firewall blocks their controller port")
	}
	if d.unstarted {
		if err := d.leaveUnstarted(ctx, peers, waiting); err != nil {
			return err
		}
	}
	dir := d.MetadataDir
	forming, err := quorum.Forming(d.fs, dir)
	if err != nil || !forming {
		return err
	}
	ids, err := d.formingVoters()
	if err != nil {
		return err
	}
	d.bootstrap, err = quorum.ReadBootstrap(d.fs, dir)
	if err != nil {
		return err
	}
	d.logger.Info("forming the quorum", "cluster", d.ClusterID, "node", d.id,
		"directory", d.IDs[dir].String(), "voters", ids)
	voters, err := peers.Form(ctx, ids, waiting)
	setState(StillStarting)
	if _, ok := errors.AsType[*quorum.EmptiedDiskError](err); ok {
		return d.formatAsObserver(err)
	}
	if err != nil {
		return err
	}
	if err := d.writeQuorum(dir, d.IDs[dir], voters); err != nil {
		return err
	}
	peers.MarkWritten()
	if err := quorum.Formed(d.fs, dir); err != nil {
		return err
	}
	d.logger.Info("formatted quorum state", "cluster", d.ClusterID, "node", d.id, "metadataDir", dir,
		"voters", ids)
	return nil
}
