package quorum

import (
	"context"
	"encoding/hex"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// A dynamic quorum can be formatted with a list of initial voters and their directory IDs (KIP-853). Kafka trusts that
// list, so a voter that loses its disk and is formatted with the same list votes again, with an empty log. Here the list
// only says who forms the quorum. A metadata directory goes through three states:
//
//  1. Unstarted: the bootstrap checkpoint has the list, as Kafka's tool writes it. The node asks the other initial voters
//     whether the quorum exists already (QuorumExists). If so, this directory replaces a lost one and needs a new ID.
//  2. Forming: the marker has the list (MarkFormingWith), and the node takes part in a Formation. No quorum can include a
//     directory before this state, so the answer in the first state is conclusive.
//  3. Formatted: it has quorum state.

// FormatUnstarted writes the bootstrap checkpoint of a dynamic quorum with the initial voters in o.Voters.
func FormatUnstarted(o FormatOptions) error {
	return WriteBootstrap(o, &metadata.KRaftVersion{KRaftVersion: 1}, &metadata.Voters{Voters: o.Voters})
}

// Unstarted reports whether the directory was only formatted: it has no records, and has never been part of an epoch.
func (k *KafkaLog) Unstarted() bool { return k.EndOffset == 0 && k.QuorumEpoch < 0 }

// QuorumExists reports whether one of the given voters, other than this node, has quorum state. It waits until one has,
// or until all have said that they have none. waiting is called when the description of a missing voter changes.
func (m *PeerTransport) QuorumExists(ctx context.Context, ids []int32, waiting func(string)) (bool, error) {
	ticker := time.NewTicker(formInterval)
	defer ticker.Stop()
	for reported := ""; ; {
		var missing []string
		for _, id := range ids {
			if id == m.o.Identity.NodeID {
				continue
			}
			exists, err := m.hasQuorum(ctx, id)
			if exists {
				// One is enough, even if others are down.
				return true, nil
			}
			if err != nil {
				// The silent voter could be the only one left with state, so "no" needs an answer from all.
				m.o.Logger.Debug("voter unreachable", "voter", id, "cause", err)
				missing = append(missing, fmt.Sprintf("voter %d of cluster %s has not responded at %s", id,
					m.o.Identity.ClusterID, m.o.Addresses[id]))
			}
		}
		if len(missing) == 0 {
			return false, nil
		}
		if text := strings.Join(missing, "; "); text != reported {
			reported = text
			waiting(text)
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return false, fmt.Errorf("the quorum is not formed: %s: %w", reported, ctx.Err())
		}
	}
}

// hasQuorum asks a voter whether it has stored a voter set.
func (m *PeerTransport) hasQuorum(ctx context.Context, id int32) (bool, error) {
	resp, err := m.identify(ctx, m.o.Addresses[id])
	if err != nil {
		return false, err
	}
	if resp.ClusterID != m.o.Identity.ClusterID || resp.NodeID != id {
		return false, fmt.Errorf("that is node %d of cluster %s", resp.NodeID, resp.ClusterID)
	}
	// A controller without a vote has state too. It was formatted so, or has found that the quorum exists.
	return resp.Formed, nil
}

// formingVotersPrefix starts the line of the marker file that holds the initial voters.
const formingVotersPrefix = "voters="

// MarkFormingWith is MarkForming for a quorum whose voters are not in the settings.
func MarkFormingWith(fsys vfs.FS, dir string, voters []Voter) error {
	text := fmt.Sprintf("version=1\n%s%x\n", formingVotersPrefix, encodeVoters(voters))
	return vfs.WriteFileAtomic(fsys, filepath.Join(partitionDir(dir), extension.FileQuorumForming), []byte(text))
}

// FormingVoters returns the voters that were passed to MarkFormingWith, or none if the directory is not in that state.
func FormingVoters(fsys vfs.FS, dir string) ([]Voter, error) {
	if forming, err := Forming(fsys, dir); err != nil || !forming {
		return nil, err
	}
	name := filepath.Join(partitionDir(dir), extension.FileQuorumForming)
	text, err := vfs.ReadFile(fsys, name)
	_, digits, found := strings.Cut(string(text), formingVotersPrefix)
	// A marker without the line was written by MarkForming: the voters are in the settings.
	if err != nil || !found {
		return nil, err
	}
	encoded, err := hex.DecodeString(strings.TrimSpace(digits))
	if err != nil {
		return nil, &CorruptStateError{File: name, Err: err}
	}
	voters, err := decodeVoters(encoded)
	if err != nil {
		return nil, &CorruptStateError{File: name, Err: err}
	}
	return voters, nil
}
