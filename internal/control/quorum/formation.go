package quorum

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/rpc"
)

// Quorum formation: each voter generates a directory ID and polls the others for theirs. It writes its state only when
// all voters report the same set of (node, directory) pairs, or one has already persisted a set. Every voter thus
// stores the full set before it first votes, and a disk that is wiped later is recognized as a different voter (see
// Identity). After formation, a majority suffices.

// MarkForming marks a new metadata directory as awaiting quorum formation. The marker is removed once the quorum state
// exists. A directory with neither has lost its state and must not vote again.
func MarkForming(fsys vfs.FS, dir string) error {
	if err := fsys.MkdirAll(partitionDir(dir), 0o750); err != nil {
		return err
	}
	if err := fsys.SyncDir(dir); err != nil {
		return err
	}
	marker := filepath.Join(partitionDir(dir), extension.FileQuorumForming)
	return vfs.WriteFileAtomic(fsys, marker, []byte("version=1\n"))
}

// Forming reports whether a metadata directory awaits quorum formation. It removes a stale marker.
func Forming(fsys vfs.FS, dir string) (bool, error) {
	_, err := fsys.Stat(filepath.Join(partitionDir(dir), extension.FileQuorumForming))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	// The process may have crashed between writing the state and removing the marker.
	if _, err := fsys.Stat(filepath.Join(partitionDir(dir), extension.FileRaftState)); err == nil {
		return false, Formed(fsys, dir)
	}
	return true, nil
}

// Formed removes MarkForming's marker. Call it after Format.
func Formed(fsys vfs.FS, dir string) error {
	if err := fsys.Remove(filepath.Join(partitionDir(dir), extension.FileQuorumForming)); err != nil {
		return err
	}
	return fsys.SyncDir(partitionDir(dir))
}

// Formation is one voter's state machine for quorum formation. It does no IO: the caller passes peers' statements to
// Observe and polls Decide. It is not safe for concurrent use.
//
// Invariant: written is set only after Decide has returned a result. Once rejected is set, result no longer changes.
type Formation struct {
	self   func() Voter
	ids    []int32 // of all voters, sorted
	voters map[int32]peerStatement
	// result is the agreed voter set. Once set, it is the one that this voter reports.
	result   []Voter
	written  bool  // result is on disk
	rejected error // set if the quorum was formed without this directory
}

// Statement is the self-description that a controller includes in every QuorumPeer request and response.
type Statement struct {
	Voters []byte // encoded proposed or actual voter set; empty until all are known
	Formed bool   // Voters are on disk
	Self   []byte
}

// NewFormation begins to form a quorum of the voters with these node ids, of which self is one.
func NewFormation(self func() Voter, ids []int32) *Formation {
	ids = slices.Clone(ids)
	slices.Sort(ids)
	return &Formation{self: self, ids: ids, voters: map[int32]peerStatement{}}
}

// Statement returns this voter's current statement.
func (f *Formation) Statement() Statement {
	return Statement{Voters: f.candidate(), Formed: f.written, Self: encodeVoters([]Voter{f.self()})}
}

// Decide returns the agreed voters, to be passed to Format. Until there is agreement, waitsFor describes the missing
// peers. It returns *EmptiedDiskError if the quorum was formed without this directory.
func (f *Formation) Decide() (voters []Voter, waitsFor string, err error) {
	if f.rejected == nil {
		f.result = f.agreed()
	}
	return f.result, f.waitsFor(), f.rejected
}

// MarkWritten records that the agreed set is on disk, so that later statements have Formed set.
func (f *Formation) MarkWritten() { f.written = true }

// peerStatement is a peer's latest statement.
type peerStatement struct {
	voter  Voter
	stated []Voter // its proposed or actual voter set, or nil
	formed bool
	// past holds the peer's earlier directory IDs. Delayed statements from them are ignored.
	past map[kafka.UUID]bool
}

// members formats a voter set without its endpoints, for comparison.
func members(voters []Voter) string {
	var parts []string
	for _, v := range voters {
		parts = append(parts, fmt.Sprint(v.VoterID, "/", v.VoterDirectoryID))
	}
	slices.Sort(parts)
	return strings.Join(parts, " ")
}

// Observe records a peer's statement.
func (f *Formation) Observe(from Identity, st Statement) {
	me := f.self()
	if from.NodeID == me.VoterID {
		return // no statement about this node counts but its own
	}
	if !slices.Contains(f.ids, from.NodeID) {
		// A voter that was added later takes no part in forming, but may be the only one that knows the old directory.
		voters, _ := decodeVoters(st.Voters)
		old := func(v Voter) bool { return v.VoterID == me.VoterID && v.VoterDirectoryID != me.VoterDirectoryID }
		if st.Formed && slices.ContainsFunc(voters, old) {
			f.rejected = &EmptiedDiskError{Self: me, Voter: from.NodeID}
		}
		return
	}
	sender, ok := st.Sender(from)
	if !ok {
		return // without its endpoints, the peer cannot be put into a voter set
	}
	previous, seen := f.voters[from.NodeID]
	if previous.past[from.DirectoryID] {
		return // a delayed statement from before the peer's disk was emptied
	}
	next := peerStatement{voter: sender, formed: st.Formed, past: map[kafka.UUID]bool{}}
	maps.Copy(next.past, previous.past)
	if seen && previous.voter.VoterDirectoryID != from.DirectoryID {
		// The peer was emptied during the formation. The quorum must be formed with its new directory.
		next.past[previous.voter.VoterDirectoryID] = true
	}
	if len(st.Voters) > 0 {
		if set, err := decodeVoters(st.Voters); err == nil {
			next.stated = set
		}
	}
	f.voters[from.NodeID] = next
	isMe := func(v Voter) bool { return v.VoterID == me.VoterID && v.VoterDirectoryID == me.VoterDirectoryID }
	// An empty or undecodable voter set is no evidence against this directory.
	if st.Formed && len(next.stated) > 0 && !slices.ContainsFunc(next.stated, isMe) {
		f.rejected = &EmptiedDiskError{Self: me, Voter: from.NodeID}
	}
}

// set returns all voters, or nil if any is still unknown.
func (f *Formation) set() []Voter {
	var all []Voter
	for _, id := range f.ids {
		if id == f.self().VoterID {
			all = append(all, f.self())
		} else if peer, ok := f.voters[id]; ok {
			all = append(all, peer.voter)
		} else {
			return nil
		}
	}
	return all
}

// candidate returns the encoded voter set that this voter proposes.
func (f *Formation) candidate() []byte {
	if f.result != nil {
		return encodeVoters(f.result)
	}
	if set := f.set(); set != nil {
		return encodeVoters(set)
	}
	return nil
}

// agreed returns the agreed voter set, or nil.
func (f *Formation) agreed() []Voter {
	// A peer that has stored a set may have voted with it already, so that set is final. Observe has checked that it
	// includes this directory.
	for _, peer := range f.voters {
		if peer.formed && len(peer.stated) > 0 {
			return peer.stated
		}
	}
	set := f.set()
	if set == nil {
		// Some voter has not responded yet, so its directory ID is not known.
		return nil
	}
	// Otherwise all must propose the same set, or two voters could store different ones.
	for _, peer := range f.voters {
		if members(peer.stated) != members(set) {
			return nil
		}
	}
	return set
}

// waitsFor describes the peers that block agreement.
func (f *Formation) waitsFor() string {
	var parts []string
	set := f.set()
	for _, id := range f.ids {
		peer, ok := f.voters[id]
		switch {
		case id == f.self().VoterID:
		case !ok:
			parts = append(parts, fmt.Sprintf("voter %d has not responded yet", id))
		case set != nil && len(peer.stated) == 0:
			parts = append(parts, fmt.Sprintf("voter %d has not reached all voters yet", id))
		case set != nil && members(peer.stated) != members(set):
			parts = append(parts, fmt.Sprintf("voter %d would form the quorum of %s, this one of %s", id,
				members(peer.stated), members(set)))
		}
	}
	return strings.Join(parts, "; ")
}

// EmptiedDiskError means that the quorum already exists and does not include this node's directory.
type EmptiedDiskError struct {
	Self  Voter
	Voter int32 // the peer that reported it
}

func (e *EmptiedDiskError) Error() string {
	return fmt.Sprintf("voter %d reports that the quorum was formed without node %d's directory %s: a metadata directory that was emptied must not vote again",
		e.Voter, e.Self.VoterID, e.Self.VoterDirectoryID)
}

// Form blocks until the given nodes agree on the voter set, and returns it for Format. waiting is called when the
// description of the missing peers changes. It returns *EmptiedDiskError if the quorum was formed without this
// directory.
func (m *PeerTransport) Form(ctx context.Context, ids []int32, waiting func(string)) ([]Voter, error) {
	f := NewFormation(func() Voter { return m.self }, ids)
	m.mu.Lock()
	m.formation = f
	m.mu.Unlock()
	polling, stop := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		m.poll(polling, f)
	}()
	defer func() {
		stop()
		<-done
	}()
	logged := ""
	for {
		m.mu.Lock()
		result, text, rejected := f.Decide()
		m.mu.Unlock()
		switch {
		case rejected != nil:
			return nil, rejected
		case result != nil:
			return result, nil
		}
		if text != logged && text != "" {
			// Report only a change, because statements arrive many times per second.
			waiting(text)
			logged = text
		}
		select {
		case <-m.observed:
		case <-ctx.Done():
			return nil, fmt.Errorf("the quorum is not formed: %s: %w", text, ctx.Err())
		}
	}
}

// MarkWritten records that the agreed set is on disk, so that later statements have Formed set.
func (m *PeerTransport) MarkWritten() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.formation.MarkWritten()
}

// formInterval is the polling interval during quorum formation.
const formInterval = 50 * time.Millisecond

// poll exchanges statements with the other voters until ctx is done.
func (m *PeerTransport) poll(ctx context.Context, f *Formation) {
	links := rpc.NewPool[int32](m.linkOptions())
	defer links.Close()
	ticker := time.NewTicker(formInterval)
	defer ticker.Stop()
	logged := map[int32]string{}
	for {
		for _, id := range f.ids {
			if id == m.o.Identity.NodeID {
				continue
			}
			if err := m.pollOne(ctx, f, id, links.Link(id)); err != nil {
				// The connection's state is unknown after an error, so the next round dials again.
				links.Link(id).Disconnect()
				// The poll repeats many times per second. Log only a new error, and none that stopping the poll has
				// caused.
				if logged[id] != err.Error() && ctx.Err() == nil {
					logged[id] = err.Error()
					level := slog.LevelDebug // the voter may not have started yet
					if errors.Is(err, errPeerDenied) {
						// This does not pass by itself: an operator must change the settings.
						level = slog.LevelWarn
					}
					m.o.Logger.Log(ctx, level, "voter unreachable", "voter", id, "address", m.o.Addresses[id],
						"cause", err)
				}
			}
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
	}
}

// pollOne exchanges statements with the voter id.
func (m *PeerTransport) pollOne(ctx context.Context, f *Formation, id int32, link *rpc.Link) error {
	conn, err := link.Connect(ctx, m.o.Addresses[id])
	if err != nil {
		return err
	}
	limited, cancel := context.WithTimeout(ctx, m.o.Timeout)
	defer cancel()
	resp, err := m.exchange(limited, conn, nil)
	if err != nil {
		return err
	}
	from := Identity{ClusterID: resp.ClusterID, NodeID: resp.NodeID, DirectoryID: resp.DirectoryID}
	if from.ClusterID != m.o.Identity.ClusterID || from.NodeID != id {
		// A wrong address must not bring another node's directory into the voter set.
		m.o.Logger.Warn("voter identity mismatch", "voter", id, "address", m.o.Addresses[id], "there", from.String(),
			"cluster", m.o.Identity.ClusterID)
		return fmt.Errorf("unexpected peer: %s", from)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.observe(from, Statement{Voters: resp.Voters, Formed: resp.Formed, Self: resp.Self})
	return nil
}

// observe passes a peer's statement to the formation in progress, if any. The caller holds mu.
func (m *PeerTransport) observe(from Identity, st Statement) {
	if m.formation == nil {
		return
	}
	m.formation.Observe(from, st)
	chans.Notify(m.observed)
}
