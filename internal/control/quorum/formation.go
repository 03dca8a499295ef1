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

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/wire"
)

// Quorum formation: each voter generates a directory ID and polls the others for theirs. It writes its state only when
// all voters report the same set of (node, directory) pairs, or one has already persisted a set. Every voter thus
// stores the full set before it first votes, and a disk that is wiped later is recognized as a different voter (see
// Identity). After formation, a majority suffices.

// formingName is the marker file of a directory that awaits quorum formation. It is removed once the quorum state
// exists. A directory with neither has lost its state and must not vote again.
const formingName = "quorum-forming"

// MarkForming marks a new metadata directory as awaiting quorum formation.
func MarkForming(fsys vfs.FS, dir string) error {
	if err := fsys.MkdirAll(partitionDir(dir), 0o755); err != nil {
		return err
	}
	if err := fsys.SyncDir(dir); err != nil {
		return err
	}
	return vfs.WriteFileAtomic(fsys, filepath.Join(partitionDir(dir), formingName), []byte("version=1\n"))
}

// Forming reports whether a metadata directory awaits quorum formation. It removes a stale marker.
func Forming(fsys vfs.FS, dir string) (bool, error) {
	_, err := fsys.Stat(filepath.Join(partitionDir(dir), formingName))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	// The process may have crashed between writing the state and removing the marker.
	if _, err := fsys.Stat(filepath.Join(partitionDir(dir), stateFileName)); err == nil {
		return false, Formed(fsys, dir)
	}
	return true, nil
}

// Formed removes MarkForming's marker. Call it after Format.
func Formed(fsys vfs.FS, dir string) error {
	if err := fsys.Remove(filepath.Join(partitionDir(dir), formingName)); err != nil {
		return err
	}
	return fsys.SyncDir(partitionDir(dir))
}

// Formation is one voter's state machine for quorum formation. It does no IO: the caller passes peers' statements to
// Observe and polls Decide. It is not safe for concurrent use.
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
	stated, formed := st.Voters, st.Formed
	me := f.self()
	if from.NodeID == me.VoterID {
		return
	}
	if !slices.Contains(f.ids, from.NodeID) {
		// A voter that was added later takes no part in forming, but may be the only one that knows the old directory.
		voters, _ := decodeVoters(stated)
		old := func(v Voter) bool { return v.VoterID == me.VoterID && v.VoterDirectoryID != me.VoterDirectoryID }
		if formed && slices.ContainsFunc(voters, old) {
			f.rejected = &EmptiedDiskError{Self: me, Voter: from.NodeID}
		}
		return
	}
	one, ok := st.Sender(from)
	if !ok {
		return
	}
	known := f.voters[from.NodeID]
	if known.past[from.DirectoryID] {
		return
	}
	next := peerStatement{voter: one, formed: formed, past: known.past}
	if known.voter.VoterDirectoryID != from.DirectoryID && known.past != nil {
		next.past = maps.Clone(known.past)
		next.past[known.voter.VoterDirectoryID] = true
	}
	if next.past == nil {
		next.past = map[kafka.UUID]bool{}
	}
	if len(stated) > 0 {
		if set, err := decodeVoters(stated); err == nil {
			next.stated = set
		}
	}
	f.voters[from.NodeID] = next
	// An empty or undecodable voter set is no evidence against this directory.
	if formed && len(next.stated) > 0 &&
		!slices.ContainsFunc(next.stated, func(v Voter) bool {
			return v.VoterID == me.VoterID && v.VoterDirectoryID == me.VoterDirectoryID
		}) {
		f.rejected = &EmptiedDiskError{Self: me, Voter: from.NodeID}
	}
}

// set returns all voters, or nil if any is still unknown.
func (f *Formation) set() []Voter {
	var all []Voter
	for _, id := range f.ids {
		if id == f.self().VoterID {
			all = append(all, f.self())
		} else if h, ok := f.voters[id]; ok {
			all = append(all, h.voter)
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
	for _, h := range f.voters {
		if h.formed && len(h.stated) > 0 {
			return h.stated
		}
	}
	set := f.set()
	if set == nil {
		return nil
	}
	for _, h := range f.voters {
		if members(h.stated) != members(set) {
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
		h, ok := f.voters[id]
		switch {
		case id == f.self().VoterID:
		case !ok:
			parts = append(parts, fmt.Sprintf("voter %d has not responded yet", id))
		case set != nil && len(h.stated) == 0:
			parts = append(parts, fmt.Sprintf("voter %d has not reached all voters yet", id))
		case set != nil && members(h.stated) != members(set):
			parts = append(parts, fmt.Sprintf("voter %d would form the quorum of %s, this one of %s", id,
				members(h.stated), members(set)))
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
	conns := map[int32]*wire.Conn{}
	defer func() {
		for _, c := range conns {
			c.Close()
		}
	}()
	ticker := time.NewTicker(formInterval)
	defer ticker.Stop()
	logged := map[int32]string{}
	for {
		for _, id := range f.ids {
			if id == m.o.Identity.NodeID {
				continue
			}
			if err := m.pollOne(ctx, f, id, conns); err != nil {
				if c := conns[id]; c != nil {
					c.Close()
					delete(conns, id)
				}
				if logged[id] != err.Error() && ctx.Err() == nil {
					logged[id] = err.Error()
					level := slog.LevelDebug // the voter may not have started yet
					if errors.Is(err, errPeerDenied) {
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

func (m *PeerTransport) pollOne(ctx context.Context, f *Formation, id int32, conns map[int32]*wire.Conn) error {
	if conns[id] == nil {
		c, err := m.dial(ctx, m.o.Addresses[id])
		if err != nil {
			return err
		}
		conns[id] = c
	}
	limited, cancel := context.WithTimeout(ctx, m.o.Timeout)
	defer cancel()
	resp, err := m.exchange(limited, conns[id], nil)
	if err != nil {
		return err
	}
	from := Identity{ClusterID: resp.ClusterID, NodeID: resp.NodeID, DirectoryID: resp.DirectoryID}
	if from.ClusterID != m.o.Identity.ClusterID || from.NodeID != id {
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
	select {
	case m.observed <- struct{}{}:
	default:
	}
}
