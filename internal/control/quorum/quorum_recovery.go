package quorum

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/log"
)

// storedState returns the content of raft-state, or false if it is missing or corrupt.
func storedState(fsys vfs.FS, metadataDir string) (state, bool) {
	data, err := vfs.ReadFile(fsys, filepath.Join(partitionDir(metadataDir), extension.FileRaftState))
	if err != nil {
		return state{}, false
	}
	st, err := decodeState(data)
	return st, err == nil
}

// StoredEpoch returns the quorum epoch in a metadata directory's quorum state, or 0 if that is missing or corrupt.
func StoredEpoch(fsys vfs.FS, metadataDir string) int32 {
	st, _ := storedState(fsys, metadataDir)
	return int32(st.term)
}

// ReadCopy returns the metadata at the end of a stopped node's log, which Stele or Kafka wrote, or nil if there is
// none. It includes entries that are not known to be committed, because the lost voters may have committed them.
func ReadCopy(fsys vfs.FS, metadataDir string) (*metadata.Copy, error) {
	k, err := readStopped(fsys, metadataDir)
	if k == nil {
		return nil, err
	}
	c, err := metadata.NewCopy(k.Image)
	c.Timestamp, c.KRaftVersion = k.Timestamp, k.KRaftVersion
	return c, err
}

// readStopped reads the log of a stopped node to its end. It returns nil if the log has no metadata.
func readStopped(fsys vfs.FS, metadataDir string) (*KafkaLog, error) {
	dir := partitionDir(metadataDir)
	entries, err := fsys.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	owner, err := (&kafkaReader{fs: fsys, KafkaLog: KafkaLog{Dir: dir}}).readOwner()
	if err != nil {
		return nil, err
	}
	if st, ok := storedState(fsys, metadataDir); ok && owner == ownedByStele {
		// Skip the files that the next start would remove. The state is obsolete if Kafka has run here since.
		entries = slices.DeleteFunc(entries, func(e fs.DirEntry) bool {
			if id, ok := parseSnapshotName(e.Name()); ok {
				return compareSnapshots(id, st.snapshot.snapshotID()) > 0
			}
			return st.reset // the segments are those of a log that was being emptied
		})
	}
	k := &kafkaReader{fs: fsys, KafkaLog: KafkaLog{Dir: dir, Epoch: -1, QuorumEpoch: -1}}
	err = k.read(entries)
	if unreadable, ok := errors.AsType[*KafkaLogError](err); ok {
		// Stele may have written this log, so the message must not name Apache Kafka.
		return nil, fmt.Errorf("%s: %w", unreadable.File, unreadable.Err)
	}
	if err != nil {
		return nil, err
	}
	if k.Image.MetadataVersion() == 0 {
		return nil, nil // the cluster was never bootstrapped, or this node never caught up with that
	}
	return &k.KafkaLog, nil
}

// Recover replaces the metadata log of a stopped controller with c, and makes it the only voter. self must have a new
// directory ID: the old voters could otherwise exchange raft messages with it. Writing the state is the commit point.
func Recover(fsys vfs.FS, metadataDir string, self Identity, voter Voter, c *metadata.Copy) error {
	pos := position{Index: 1, Term: uint64(c.Epoch), EndOffset: c.EndOffset, Timestamp: c.Timestamp}
	err := writeSnapshot(fsys, partitionDir(metadataDir), pos.snapshotID(), pos.Timestamp, slices.Values(c.Records),
		soleVoterHead(c.KRaftVersion, voter)...)
	if err != nil {
		return err
	}
	st := initialState(self, []Voter{voter})
	st.term = pos.Term
	st.base, st.snapshot = pos, pos
	return replaceState(fsys, metadataDir, st)
}

// Reset discards the metadata log and the vote of a stopped controller, so that a quorum can add it. self must have a
// new directory ID, because a voter must not forget its vote.
func Reset(fsys vfs.FS, metadataDir string, self Identity) error {
	// The term stays, so that InspectKafka does not take the epochs of the old log for those of a later Kafka.
	term := uint64(StoredEpoch(fsys, metadataDir))
	return replaceState(fsys, metadataDir, state{self: self, term: term, membership: &pb.ConfState{}})
}

// SoleVoter reports whether a stopped controller is the only voter at the end of its log. If the voters are not
// recorded, it reports whether the log has metadata in which no other controller is registered.
func SoleVoter(fsys vfs.FS, metadataDir string, nodeID int32) bool {
	k, _ := readStopped(fsys, metadataDir) // an unreadable log leaves the voters as of the last snapshot
	st, stored := storedState(fsys, metadataDir)
	switch {
	case stored:
		// raft-state has the voters as of the last snapshot, and the log may have a later change.
		if k != nil && len(k.VoterSet) > 0 {
			st.voters = k.VoterSet
		}
		return len(st.voters) == 1 && st.voters[0].VoterDirectoryID == st.self.DirectoryID
	case k == nil:
		// There is neither a state nor metadata, so nothing shows that this node ever voted.
		return false
	case len(k.Voters) > 0:
		// There is no usable raft-state, but Kafka's records or quorum-state name the voters.
		return slices.Equal(k.Voters, []int32{nodeID})
	}
	for id := range k.Image.Controllers().All() {
		if id != nodeID {
			return false
		}
	}
	return true
}

// replaceState commits st and empties the log. After a crash in between, the next start empties it.
func replaceState(fsys vfs.FS, metadataDir string, st state) error {
	dir := partitionDir(metadataDir)
	st.reset = true
	if err := writeState(fsys, dir, &st); err != nil {
		return err
	}
	// Remove the segments instead of opening them, because they may be corrupt.
	entries, err := fsys.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		// Snapshots stay: st may name one, and openStorage removes the others.
		if _, snapshot := parseSnapshotName(e.Name()); !snapshot && e.Name() != extension.FileRaftState {
			if err := fsys.RemoveAll(filepath.Join(dir, e.Name())); err != nil {
				return err
			}
		}
	}
	// Opening the storage completes the reset and clears its flag.
	s, err := openStorage(storageOptions{
		fs: fsys, dir: dir, self: st.self, logConfig: log.DefaultConfig(), logger: slog.New(slog.DiscardHandler),
		ledger: nil,
	})
	if err != nil {
		return err
	}
	return s.close()
}

// SupersededError means that this controller belongs to a quorum that `stele quorum recover` has replaced.
type SupersededError struct {
	Address string // of a controller of the new quorum
	Epoch   int32  // of the new quorum
}

func (e *SupersededError) Error() string {
	return fmt.Sprintf("this controller's quorum was replaced by `stele quorum recover` (the controller at %s is in "+
		"epoch %d): run `stele quorum reset` on this node, start it, and add it with `stele quorum add`",
		e.Address, e.Epoch)
}

// checkNotSuperseded fails if resp, received from addr, is from a later generation of this cluster's quorum. The voter
// sets must also be disjoint, because elections alone could take a quorum into the next generation.
func (m *PeerTransport) checkNotSuperseded(ours *Status, addr string, resp *extension.QuorumPeerResponse) error {
	if resp.ClusterID != m.o.Identity.ClusterID {
		return nil
	}
	if len(ours.Voters) == 0 {
		return nil // this controller has no log, so it belongs to no quorum that could be replaced
	}
	if laterGeneration := metadata.GenerationStart(resp.LeaderEpoch) > ours.LeaderEpoch; !laterGeneration {
		return nil
	}
	if !errors.Is(checkSameQuorum(ours, resp.Voters), ErrOtherQuorum) {
		return nil
	}
	return &SupersededError{Address: addr, Epoch: resp.LeaderEpoch}
}

// CheckNotSuperseded returns a *SupersededError if a controller at the address of another voter belongs to a quorum
// that replaced this one. Unreachable voters are checked later, with each raft message.
func (m *PeerTransport) CheckNotSuperseded(ctx context.Context, s *Status) error {
	errs := make([]error, len(s.Voters))
	var probes sync.WaitGroup
	for i, v := range s.Voters {
		if v.VoterID == m.o.Identity.NodeID {
			continue
		}
		// In parallel, so that unreachable voters delay the start by only one timeout.
		probes.Go(func() {
			addr := m.address(v)
			if resp, err := m.identify(ctx, addr); err == nil {
				errs[i] = m.checkNotSuperseded(s, addr, resp)
			}
		})
	}
	probes.Wait()
	return cmp.Or(errs...)
}
