package quorum

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/stelelog/stele/internal/base/backoff"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/rpc"
)

// PeerTransportOptions configures a PeerTransport. Addresses, Dynamic and BootstrapServers are optional.
type PeerTransportOptions struct {
	Identity Identity
	// Addresses holds controller.quorum.voters by node ID. It overrides the voters' advertised endpoints.
	Addresses map[int32]string
	// Dynamic is set without controller.quorum.voters. Voters can then change their addresses, and Addresses has those of
	// the initial voters, which apply only until the quorum is formed.
	Dynamic bool
	// BootstrapServers is controller.quorum.bootstrap.servers.
	BootstrapServers []string
	// Listeners holds the controller listener names, in order of preference.
	Listeners []string
	Dialer    rpc.Dialer
	// Timeout is controller.quorum.request.timeout.ms.
	Timeout   time.Duration
	ErrorCode func(error) int16
	Logger    *slog.Logger
}

const (
	// peerBatchBytes is about how many bytes of raft's messages go in one request.
	peerBatchBytes = 1 << 20
	// peerQueueBytes limits one send queue. Excess messages are dropped, and raft resends them.
	peerQueueBytes = 16 << 20
	// probeBackoffMax is the longest delay between connection attempts in probe.
	probeBackoffMax = 128 * time.Millisecond
	// peerBackoff and peerBackoffMax bound the exponential backoff for an unreachable voter.
	peerBackoff, peerBackoffMax = 20 * time.Millisecond, 500 * time.Millisecond
	// peerIdle is the idle timeout of a connection to a voter.
	peerIdle = time.Minute
	// listenerReportInterval is how often a voter's advertised listeners are compared with the voter set.
	listenerReportInterval = 200 * time.Millisecond
	// peerStartupGrace is how long a voter may take to accept its first message before a warning is logged.
	peerStartupGrace = 30 * time.Second
)

var errIdentityMismatch = errors.New("voter identity mismatch")

var errPeerDenied = errors.New("it denies this controller CLUSTER_ACTION and logs the principal as " +
	"\"access denied\": add the principals of all controllers to super.users on all controllers")

// PeerTransport is the Transport over controller listeners. It also transfers snapshots and runs quorum formation.
//
// Each voter gets one connection with one request in flight, which preserves message order, and a second connection for
// snapshots. It is safe for concurrent use.
type PeerTransport struct {
	o       PeerTransportOptions
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup
	traffic peerCounters

	mu     sync.Mutex
	closed bool
	self   Voter
	host   *Host // nil until Attach
	peers  map[uint64]*peer
	// downloads holds interrupted snapshot transfers, by the sender's raft ID.
	downloads map[uint64]*Download
	formation *Formation    // nil unless a quorum is being formed
	observed  chan struct{} // signaled when formation receives a statement
	// announced, pending and provisional have the new addresses of voters, by raft ID; see addresses.go.
	announced   map[uint64]announcement
	pending     map[uint64]pendingMove
	provisional map[uint64]move
}

// NewPeerTransport returns a transport with no peers.
func NewPeerTransport(o PeerTransportOptions) *PeerTransport {
	m := &PeerTransport{
		o: o, peers: map[uint64]*peer{}, downloads: map[uint64]*Download{}, observed: make(chan struct{}, 1),
		announced: map[uint64]announcement{}, pending: map[uint64]pendingMove{}, provisional: map[uint64]move{},
	}
	m.self = Voter{
		VoterID: o.Identity.NodeID, VoterDirectoryID: o.Identity.DirectoryID,
		KRaftVersionFeature: metadata.VersionRange{Min: 0, Max: 1},
	}
	m.ctx, m.cancel = context.WithCancel(context.Background())
	return m
}

// SetEndpoints sets this node's advertised controller listeners. Call it before contacting peers.
func (m *PeerTransport) SetEndpoints(endpoints []metadata.VoterEndpoint) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.self.Endpoints = endpoints
}

// Attach starts delivering raft messages to host, which must use m as its Transport.
func (m *PeerTransport) Attach(host *Host) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.host, m.formation = host, nil
	if m.o.Dynamic && !m.closed {
		m.running.Go(func() { m.followAddresses(host) })
	}
}

// Close stops the transport's goroutines and waits for them. Later messages are dropped.
func (m *PeerTransport) Close() {
	m.mu.Lock()
	m.closed = true
	m.mu.Unlock()
	m.cancel()
	m.running.Wait()
}

// Send queues messages for a voter.
func (m *PeerTransport) Send(to Voter, messages []*pb.Message) {
	// A snapshot's request lasts as long as the download. In the same queue, it would hold up the heartbeats.
	var plain, snapshots []*pb.Message
	for _, message := range messages {
		if message.GetType() == pb.MsgSnap {
			snapshots = append(snapshots, message)
		} else {
			plain = append(plain, message)
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closed || m.host == nil {
		return // the queues report to the host; raft sends lost messages again
	}
	p := m.peerOf(to)
	p.voter = to // its endpoints may have changed
	p.messages.queue.Add(plain...)
	p.snapshots.queue.Add(snapshots...)
}

// peerOf returns v's peer, creating it if needed. The caller holds mu.
func (m *PeerTransport) peerOf(v Voter) *peer {
	id := raftIDOf(v)
	p := m.peers[id]
	if p == nil {
		p = &peer{transport: m, voter: v}
		p.messages = newSendQueue(p, false)
		p.messages.graceEnd = time.Now().Add(peerStartupGrace)
		p.snapshots = newSendQueue(p, true)
		m.peers[id] = p
		m.running.Go(p.messages.run)
		m.running.Go(p.snapshots.run)
	}
	return p
}

// address returns a voter's address, or "" if unknown. The caller holds mu.
func (m *PeerTransport) address(v Voter) string {
	if a, ok := m.o.Addresses[v.VoterID]; ok && !m.o.Dynamic {
		return a
	}
	return m.listenerAddress(m.withProvisionalAddress(v))
}

// listenerAddress returns the address of the preferred listener among the endpoints of v, or "" if it has none.
func (m *PeerTransport) listenerAddress(v Voter) string {
	for _, name := range m.o.Listeners {
		if e, ok := endpointOf(v, name); ok {
			return addressOf(e)
		}
	}
	return ""
}

func addressOf(e metadata.VoterEndpoint) string {
	return net.JoinHostPort(e.Host, strconv.Itoa(int(e.Port)))
}

// LeaderAddress returns the address of the leader in s, or "" if unknown.
func (m *PeerTransport) LeaderAddress(s *Status) string {
	v, ok := s.voter(s.LeaderID)
	if !ok {
		return ""
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.address(v)
}

// Reach verifies that a prospective voter is running at its endpoints with the expected identity. It fails with
// ErrVoterUnreachable or ErrOtherQuorum. Call it only after Attach.
func (m *PeerTransport) Reach(ctx context.Context, v Voter) error {
	m.mu.Lock()
	addr, host := m.address(v), m.host
	m.mu.Unlock()
	if addr == "" {
		return fmt.Errorf("%w: it names no listener among %v", ErrVoterUnreachable, m.o.Listeners)
	}
	resp, err := m.identify(ctx, addr)
	if err == nil {
		err = m.check(v, resp)
	}
	if err != nil {
		return fmt.Errorf("%w: %w", ErrVoterUnreachable, err)
	}
	return checkSameQuorum(host.Status(), resp.Voters)
}

// checkSameQuorum rejects a controller whose voter set is nonempty and disjoint from ours. Raft treats entries with
// equal index and term as identical, so it would splice two unrelated logs. This also rejects a former voter if all
// voters have since been replaced.
func checkSameQuorum(ours *Status, stated []byte) error {
	if len(stated) == 0 {
		return nil // it has no voter set, and so no log
	}
	theirs, err := decodeVoters(stated)
	if err != nil {
		return fmt.Errorf("%w: decoding its voter set: %w", ErrVoterUnreachable, err)
	}
	if len(theirs) == 0 || slices.ContainsFunc(theirs, ours.votes) {
		return nil // it is empty, or was a voter of this quorum
	}
	return fmt.Errorf("%w: none of its voters (%s) is one here; if what it holds is not needed, start it with an empty metadata directory, not formatted with --standalone, and add it again",
		ErrOtherQuorum, members(theirs))
}

// CheckNoTwin fails if another process responds with this node's ids at this voter's address: one of the two runs on a
// copy of the other's disk, and together they could vote twice. A copy whose original is down cannot be told from a
// disk that has moved. It must be called before Attach.
func (m *PeerTransport) CheckNoTwin(ctx context.Context, s *Status) error {
	voter, ok := s.voter(m.o.Identity.NodeID)
	if !ok || len(s.Voters) == 1 { // a clone of a sole voter is a separate cluster
		return nil
	}
	addresses := []string{m.currentAddress(voter)}
	if m.o.Dynamic {
		addresses = append(addresses, m.otherOwnAddresses(ctx, s)...)
	}
	slices.Sort(addresses)
	for _, addr := range slices.Compact(addresses) {
		if err := m.checkNoTwinAt(ctx, voter, addr); err != nil {
			return err
		}
	}
	return nil
}

func (m *PeerTransport) checkNoTwinAt(ctx context.Context, voter Voter, addr string) error {
	m.mu.Lock()
	own := m.statement()
	m.mu.Unlock()
	// A copy may advertise the same endpoints. But until Attach, a restarted process does not state Formed.
	resp, err := m.identify(ctx, addr)
	if err != nil || m.check(voter, resp) != nil {
		return nil // nothing with this node's ids runs there
	}
	isThisProcess := resp.Formed == own.Formed && bytes.Equal(resp.Self, own.Self)
	if !isThisProcess {
		return fmt.Errorf("%s runs at %s already, so this metadata directory is a copy: a new controller needs its own node.id and an empty directory",
			m.o.Identity, addr)
	}
	return nil
}

// CheckNoOtherQuorum fails if this node is about to found a quorum alone while a controller at one of the addresses has
// it as a voter with another directory. A start script causes this by formatting a wiped founder with --standalone.
func (m *PeerTransport) CheckNoOtherQuorum(ctx context.Context, addresses []string) error {
	self := m.o.Identity
	replaced := func(v Voter) bool { return v.VoterID == self.NodeID && v.VoterDirectoryID != self.DirectoryID }
	for _, addr := range addresses {
		resp, err := m.identify(ctx, addr)
		if err != nil || resp.ClusterID != self.ClusterID {
			continue // at a cluster's first start, the others are not running yet
		}
		if voters, err := decodeVoters(resp.Voters); err == nil && slices.ContainsFunc(voters, replaced) {
			return fmt.Errorf("cluster %s already has a quorum with node %d, at %s: empty the metadata directory "+
				"and start this node without formatting it with --standalone", self.ClusterID, self.NodeID, addr)
		}
	}
	return nil
}

// identify sends an empty request to learn the identity of the controller at addr.
func (m *PeerTransport) identify(ctx context.Context, addr string) (*extension.QuorumPeerResponse, error) {
	limited, cancel := context.WithTimeout(ctx, m.o.Timeout)
	defer cancel()
	conn, err := m.dial(limited, addr)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	return m.exchange(limited, conn, nil)
}

// exchange sends one request. A denial is an error, because its response does not identify the peer.
func (m *PeerTransport) exchange(
	ctx context.Context, conn *rpc.Conn, messages [][]byte,
) (*extension.QuorumPeerResponse, error) {
	m.traffic.requests.Add(1)
	m.traffic.sent.Add(messageBytes(messages))
	resp, err := conn.Request(ctx, m.request(messages))
	if err != nil {
		return nil, err
	}
	m.traffic.responses.Add(1)
	peer := resp.(*extension.QuorumPeerResponse)
	if peer.Denied() {
		return nil, errPeerDenied
	}
	return peer, nil
}

// statement returns this node's current Statement. The caller holds mu.
func (m *PeerTransport) statement() Statement {
	switch {
	case m.host != nil:
		statement := m.host.core.Statement(m.self)
		if len(m.provisional)+len(m.pending) > 0 {
			// This tells a leader that has moved that its new address is reachable, and confirms pending moves.
			voters := slices.Clone(m.host.Status().Voters)
			for i, v := range voters {
				voters[i] = m.withStatedAddress(v)
			}
			statement.Voters = encodeVoters(voters)
		}
		return statement
	case m.formation != nil:
		return m.formation.Statement()
	}
	return Statement{Self: encodeVoters([]Voter{m.self})}
}

// Statement returns the statement of a formatted controller. self carries its endpoints.
func (c *Core) Statement(self Voter) Statement {
	return Statement{Voters: encodeVoters(c.board.get().Voters), Formed: true, Self: encodeVoters([]Voter{self})}
}

// Sender returns the voter that made the statement. ok is false if it is malformed or does not match from.
func (s Statement) Sender(from Identity) (v Voter, ok bool) {
	voters, err := decodeVoters(s.Self)
	if err != nil || len(voters) != 1 {
		return Voter{}, false
	}
	sender := voters[0]
	if sender.VoterID != from.NodeID || sender.VoterDirectoryID != from.DirectoryID {
		return Voter{}, false
	}
	return sender, true
}

// request builds a peer request with zero or more raft messages.
func (m *PeerTransport) request(messages [][]byte) *extension.QuorumPeerRequest {
	m.mu.Lock()
	defer m.mu.Unlock()
	s := m.statement()
	id := m.o.Identity
	return &extension.QuorumPeerRequest{
		ClusterID: id.ClusterID, NodeID: id.NodeID, DirectoryID: id.DirectoryID,
		Voters: s.Voters, Formed: s.Formed, Self: s.Self, Messages: messages,
	}
}

// Serve handles a QuorumPeer request. It blocks while the host is busy and while a snapshot downloads, so the response
// reports whether the transfer succeeded.
func (m *PeerTransport) Serve(ctx context.Context, req *extension.QuorumPeerRequest) *extension.QuorumPeerResponse {
	m.traffic.received.Add(messageBytes(req.Messages))
	err := m.receive(ctx, req)
	m.mu.Lock()
	defer m.mu.Unlock()
	s := m.statement()
	id := m.o.Identity
	resp := &extension.QuorumPeerResponse{
		NewestVersion: req.MaxVersion(), ClusterID: id.ClusterID, NodeID: id.NodeID, DirectoryID: id.DirectoryID,
		Voters: s.Voters, Formed: s.Formed, Self: s.Self,
	}
	if m.host != nil {
		// A voter of a replaced quorum learns from the epoch that it must stop; see checkNotSuperseded.
		resp.LeaderEpoch = m.host.Status().LeaderEpoch
	}
	if err != nil {
		text := err.Error()
		resp.ErrorCode, resp.ErrorMessage = m.o.ErrorCode(err), &text
	}
	return resp
}

// receive passes a request's statement to the formation, and its raft messages to the host.
func (m *PeerTransport) receive(ctx context.Context, req *extension.QuorumPeerRequest) error {
	from := Identity{ClusterID: req.ClusterID, NodeID: req.NodeID, DirectoryID: req.DirectoryID}
	if from.ClusterID != m.o.Identity.ClusterID {
		return ErrInconsistentClusterID
	}
	m.mu.Lock()
	m.observe(from, Statement{Voters: req.Voters, Formed: req.Formed, Self: req.Self})
	host := m.host
	m.mu.Unlock()
	switch {
	case host == nil && len(req.Messages) > 0:
		// The peer has formed the quorum or started before this node, whose log is not open yet.
		return ErrBrokerNotAvailable
	case len(req.Messages) == 0:
		m.noteAnnouncement(from, req, nil)
		return nil // only an identity probe
	}
	messages := make([]*pb.Message, 0, len(req.Messages))
	for _, b := range req.Messages {
		message := new(pb.Message)
		if err := proto.Unmarshal(b, message); err != nil {
			return fmt.Errorf("%w: %w", ErrInvalidRequest, err)
		}
		messages = append(messages, message)
	}
	// Admit the peer before its endpoints are stored or a snapshot is downloaded from it.
	if err := host.Admit(from, messages...); err != nil {
		m.o.Logger.Warn("rejected raft messages from peer", "cause", err)
		return err
	}
	m.noteAnnouncement(from, req, messages)
	if sender, ok := (Statement{Self: req.Self}).Sender(from); ok {
		if addr, pending := m.pendingAddress(sender); pending && addr != m.listenerAddress(sender) {
			return fmt.Errorf("%w: %w", ErrBrokerNotAvailable, errMovePending)
		}
		// The sender may be a leader that this node's log does not list yet. Raft's responses need its address.
		if err := host.addPeer(ctx, sender); err != nil {
			return err
		}
	}
	for _, message := range messages {
		if message.GetType() == pb.MsgSnap {
			if err := m.fetchSnapshot(ctx, from, Statement{Self: req.Self}, message); err != nil {
				m.o.Logger.Warn("failed to fetch metadata snapshot from leader", "from", from.NodeID, "cause", err)
				return err
			}
		}
	}
	return host.Receive(ctx, from, messages)
}

// peer holds the send queues for one voter.
type peer struct {
	transport *PeerTransport
	voter     Voter // guarded by PeerTransport.mu
	messages  *sendQueue
	snapshots *sendQueue
}

func (p *peer) target() (Voter, string) {
	p.transport.mu.Lock()
	defer p.transport.mu.Unlock()
	return p.voter, p.transport.address(p.voter)
}

// sendQueue is a queue of messages to one voter, with its own connection and goroutine.
type sendQueue struct {
	peer     *peer
	snapshot bool // carries snapshots, which have no timeout

	queue   *rpc.Queue[*pb.Message, messageBatch]
	backlog *messageBacklog // owned by queue

	// Owned by the run goroutine.
	link       *rpc.Link
	pause      time.Duration // current backoff
	lastError  string        // last logged error
	graceEnd   time.Time     // end of peerStartupGrace; zero once the voter has been reached
	reportedAt time.Time     // of the last Host.voterResponded
}

func newSendQueue(p *peer, snapshot bool) *sendQueue {
	backlog := &messageBacklog{}
	return &sendQueue{
		peer: p, snapshot: snapshot, queue: rpc.NewQueue(backlog), backlog: backlog,
		link: rpc.NewLink(p.transport.linkOptions()),
	}
}

// messageBatch is the content of one request.
type messageBatch struct {
	messages [][]byte
	lost     bool // a message has been dropped since the previous batch
}

// messageBacklog is the rpc.Backlog of a sendQueue. It keeps the encoded messages in order, up to peerQueueBytes.
type messageBacklog struct {
	waiting [][]byte
	bytes   int
	lost    bool
}

// Add implements rpc.Backlog.
func (b *messageBacklog) Add(message *pb.Message) {
	encoded, err := proto.Marshal(message)
	// An empty backlog accepts a message of any size, which could otherwise never be sent.
	full := len(b.waiting) > 0 && b.bytes+len(encoded) > peerQueueBytes
	if err != nil || full {
		b.lost = true
		return
	}
	b.waiting = append(b.waiting, encoded)
	b.bytes += len(encoded)
}

// Take implements rpc.Backlog. A batch may report a loss and have no messages.
func (b *messageBacklog) Take() (batch messageBatch, ok bool) {
	count, size := 0, 0
	for count < min(len(b.waiting), extension.MaxQuorumPeerMessages) {
		next := len(b.waiting[count])
		if count > 0 && size+next > peerBatchBytes { // the first message is sent whatever its size
			break
		}
		size += next
		count++
	}
	batch = messageBatch{messages: b.waiting[:count:count], lost: b.lost}
	b.waiting = b.waiting[count:]
	b.bytes -= size
	b.lost = false
	return batch, count > 0 || batch.lost
}

// drop discards the queued messages, which would be stale by the time the voter is reachable.
func (l *sendQueue) drop() {
	l.queue.Edit(func() { *l.backlog = messageBacklog{} })
}

func (l *sendQueue) run() {
	m := l.peer.transport
	idle := time.NewTimer(peerIdle)
	defer idle.Stop()
	defer l.link.Close()
	for {
		batch, _ := l.queue.Take()
		if batch.lost {
			l.report()
		}
		if len(batch.messages) > 0 {
			if err := l.deliver(batch.messages); err != nil {
				l.failed(err)
			} else {
				l.reached()
			}
			idle.Reset(peerIdle)
			if m.ctx.Err() == nil {
				continue
			}
		}
		var ended <-chan struct{}
		if conn := l.link.Current(); conn != nil {
			ended = conn.Done()
		}
		select {
		case <-m.ctx.Done():
			return
		case <-l.queue.Added():
		case <-ended:
			l.link.Disconnect()
			l.probe()
		case <-idle.C:
			l.link.Disconnect()
		}
	}
}

// probe reconnects after a voter closes its connection. ECONNREFUSED means that the process has exited, so the host can
// skip the election timeout. Other errors are retried, because an exiting process may briefly keep its listener open.
func (l *sendQueue) probe() {
	m := l.peer.transport
	voter, addr := l.peer.target()
	for pause := time.Millisecond; pause <= probeBackoffMax; pause *= 2 {
		_, err := l.link.Connect(m.ctx, addr)
		if err == nil {
			return
		}
		if errors.Is(err, syscall.ECONNREFUSED) {
			if !l.snapshot {
				m.mu.Lock()
				host := m.host
				m.mu.Unlock()
				_ = host.VoterGone(voter) // fails only if the host is closed
			}
			return
		}
		if !chans.Sleep(m.ctx, pause) {
			return
		}
	}
}

// deliver sends one request and waits for the response. It reports another directory at the voter's address.
func (l *sendQueue) deliver(batch [][]byte) error {
	m := l.peer.transport
	voter, addr := l.peer.target()
	if addr == "" {
		return errors.New("its address is not known")
	}
	if _, pending := m.pendingAddress(voter); pending {
		return errMovePending
	}
	ctx := m.ctx
	if !l.snapshot {
		limited, cancel := context.WithTimeout(ctx, m.o.Timeout)
		defer cancel()
		ctx = limited
	}
	// This closes a connection to a former address. A copy of the voter may be running there, and must get no messages.
	if _, err := l.link.Connect(ctx, addr); err != nil {
		return err
	}
	peer, err := m.exchange(ctx, l.link.Current(), batch)
	if err != nil {
		return err
	}
	m.mu.Lock()
	host := m.host
	m.mu.Unlock()
	found := Identity{ClusterID: peer.ClusterID, NodeID: peer.NodeID, DirectoryID: peer.DirectoryID}
	st := Statement{Voters: peer.Voters, Formed: peer.Formed, Self: peer.Self}
	if peer.DirectoryID != voter.VoterDirectoryID {
		// Another disk responds at the voter's address. Either a quorum recovery has replaced this quorum, or the
		// voter's disk was replaced.
		if superseded := m.checkNotSuperseded(host.Status(), addr, peer); superseded != nil {
			return errors.Join(superseded, host.post(func() error { return superseded })) // stops the host
		}
		if err := host.otherDirectory(ctx, voter, found, st); err != nil {
			return err
		}
	}
	if err := m.check(voter, peer); err != nil {
		return err
	}
	m.forgetAnnouncement(voter)
	// Responses are frequent, and each report costs a turn of the event loop.
	if self, ok := st.Sender(found); ok && time.Since(l.reportedAt) >= listenerReportInterval {
		l.reportedAt = time.Now()
		host.voterResponded(ctx, self, st.Voters)
	}
	return nil
}

// linkOptions configures connections to other controllers. A failed connection is kept, because its loss is how a
// sendQueue learns that the voter may have exited; see probe.
func (m *PeerTransport) linkOptions() rpc.LinkOptions {
	return rpc.LinkOptions{
		Dialer:         m.o.Dialer,
		Dial:           rpc.DialOptions{ClientID: "controller-" + strconv.Itoa(int(m.o.Identity.NodeID))},
		ConnectTimeout: m.o.Timeout,
		KeepFailed:     true,
	}
}

// dial opens a connection for a single exchange or download. The caller closes it.
func (m *PeerTransport) dial(ctx context.Context, addr string) (*rpc.Conn, error) {
	return rpc.NewLink(m.linkOptions()).Connect(ctx, addr)
}

// check verifies that resp is from the expected voter and has no error.
func (m *PeerTransport) check(voter Voter, resp *extension.QuorumPeerResponse) error {
	got := Identity{ClusterID: resp.ClusterID, NodeID: resp.NodeID, DirectoryID: resp.DirectoryID}
	want := Identity{ClusterID: m.o.Identity.ClusterID, NodeID: voter.VoterID, DirectoryID: voter.VoterDirectoryID}
	switch {
	case got != want:
		return fmt.Errorf("%w: found %s; expected %s", errIdentityMismatch, got, want)
	case resp.ErrorCode != 0 && resp.ErrorMessage != nil:
		return errors.New(*resp.ErrorMessage)
	case resp.ErrorCode != 0:
		return fmt.Errorf("error code %d", resp.ErrorCode)
	}
	return nil
}

// failed drops the queued messages, notifies raft and backs off.
func (l *sendQueue) failed(err error) {
	m := l.peer.transport
	wasConnected := l.link.Current() != nil
	l.link.Disconnect()
	if m.ctx.Err() != nil {
		return
	}
	if wasConnected {
		l.probe()
	}
	l.logFailure(err, time.Now())
	l.drop()
	l.report()
	l.pause = backoff.Next(l.pause, peerBackoff, peerBackoffMax)
	chans.Sleep(m.ctx, l.pause)
	l.drop()
}

// logFailure logs a failed request unless it repeats the previous message. A voter that has never been reached may
// still be starting, so it causes a warning only after peerStartupGrace.
func (l *sendQueue) logFailure(err error, now time.Time) {
	level, msg := slog.LevelWarn, "voter unreachable"
	// A wrong identity or a denial is a mistake in the settings, which waiting does not cure.
	misconfigured := errors.Is(err, errIdentityMismatch) || errors.Is(err, errPeerDenied)
	if now.Before(l.graceEnd) && !misconfigured {
		level, msg = slog.LevelInfo, "waiting for voter to start"
	}
	if line := msg + ": " + err.Error(); line != l.lastError {
		l.lastError = line
		m := l.peer.transport
		voter, addr := l.peer.target()
		m.o.Logger.Log(m.ctx, level, msg, "voter", voter.VoterID, "address", addr, "cause", err.Error())
	}
}

func (l *sendQueue) reached() {
	l.pause, l.graceEnd = 0, time.Time{}
	if l.snapshot {
		m := l.peer.transport
		m.mu.Lock()
		host, voter := m.host, l.peer.voter
		m.mu.Unlock()
		_ = host.SnapshotDelivered(voter) // fails only if the host is closed
	}
	if l.lastError != "" {
		voter, addr := l.peer.target()
		l.peer.transport.o.Logger.Info("voter reachable", "voter", voter.VoterID, "address", addr)
		l.lastError = ""
	}
}

// report notifies raft that messages were lost.
func (l *sendQueue) report() {
	m := l.peer.transport
	m.mu.Lock()
	host, voter := m.host, l.peer.voter
	m.mu.Unlock()
	if l.snapshot {
		_ = host.SnapshotLost(voter)
	} else {
		_ = host.Unreachable(voter)
	}
}
