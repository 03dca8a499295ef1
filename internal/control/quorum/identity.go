package quorum

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
)

// Identity identifies a voter by cluster, node and directory ID. A node whose disk is replaced gets a new directory ID
// and is a different voter (KIP-853).
type Identity struct {
	ClusterID   string
	NodeID      int32
	DirectoryID kafka.UUID
}

func (i Identity) String() string {
	return fmt.Sprintf("node %d, directory %s, cluster %s", i.NodeID, i.DirectoryID, i.ClusterID)
}

// Voter is a member of the quorum as the Voters control record describes it.
type Voter = metadata.VotersEntry

// endpointOf is the address of a voter on that listener; ok is false if it has none there.
func endpointOf(v Voter, listener string) (metadata.VoterEndpoint, bool) {
	for _, e := range v.Endpoints {
		if e.Name == listener {
			return e, true
		}
	}
	return metadata.VoterEndpoint{}, false
}

// RaftID hashes a node and directory ID into a raft ID, so all voters agree on it without a registry and a new disk
// gets a new ID. It avoids the values that raft reserves: 0 and the two largest.
func RaftID(nodeID int32, directoryID kafka.UUID) uint64 {
	seed := make([]byte, 0, 21)
	seed = binary.BigEndian.AppendUint32(seed, uint32(nodeID))
	seed = append(seed, directoryID[:]...)
	// If a hash is a reserved value, the next round gives another.
	for round := byte(0); ; round++ {
		sum := sha256.Sum256(append(seed, round))
		if id := binary.BigEndian.Uint64(sum[:8]); id != 0 && id < 1<<64-2 {
			return id
		}
	}
}

func raftIDOf(v Voter) uint64 { return RaftID(v.VoterID, v.VoterDirectoryID) }

// ErrNotFormatted means that the directory has no quorum state. State is never created implicitly, because a voter that
// forgot its vote could vote twice in one epoch.
var ErrNotFormatted = errors.New("the metadata directory holds no quorum state: format it, or add this node to its quorum again under its new directory id")

// ForeignDiskError means that the stored quorum state belongs to a different Identity.
type ForeignDiskError struct {
	Dir  string
	Want Identity
	Got  Identity
}

func (e *ForeignDiskError) Error() string {
	return fmt.Sprintf("quorum state in %s belongs to %s, this is %s; if `stele quorum recover` or `stele quorum reset` "+
		"was interrupted, run it again", e.Dir, e.Got, e.Want)
}

// ForeignVoterError means that a peer belongs to another cluster or is not a voter. If its node ID is Known, Registered
// is that voter's directory ID.
type ForeignVoterError struct {
	Peer       Identity
	ClusterID  string
	Registered kafka.UUID
	Known      bool
}

func (e *ForeignVoterError) Error() string {
	switch {
	case e.Peer.ClusterID != e.ClusterID:
		return fmt.Sprintf("peer (%s) is of another cluster, this is %s", e.Peer, e.ClusterID)
	case e.Known:
		return fmt.Sprintf("peer (%s) is not the voter of that node, whose directory is %s: only an empty directory at the voter's address replaces it",
			e.Peer, e.Registered)
	default:
		return fmt.Sprintf("peer (%s) is not a voter", e.Peer)
	}
}

// admit checks the identity a peer showed in its handshake against the voters known here.
func admit(clusterID string, voters []Voter, peer Identity) error {
	rejected := &ForeignVoterError{Peer: peer, ClusterID: clusterID}
	for _, v := range voters {
		if v.VoterID != peer.NodeID {
			continue
		}
		if v.VoterDirectoryID == peer.DirectoryID && peer.ClusterID == clusterID {
			return nil
		}
		// Remember the registered directory, so that the error can tell a replaced disk from a stranger.
		rejected.Registered, rejected.Known = v.VoterDirectoryID, true
	}
	return rejected
}
