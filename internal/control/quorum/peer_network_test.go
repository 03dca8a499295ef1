package quorum

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/internal/protocol/wire"
)

// peerNetwork connects PeerTransports through pipes. It must be used inside synctest.Test.
type peerNetwork struct {
	t     *testing.T
	mu    sync.Mutex
	nodes map[string]*peerNode // by address
}

// peerNode is a controller process.
type peerNode struct {
	*PeerTransport
	self Voter
	ctx  context.Context // ends when the process exits
	exit func()
}

func withPeerNetwork(t *testing.T, test func(*testing.T, *peerNetwork)) {
	synctest.Test(t, func(t *testing.T) { test(t, &peerNetwork{t: t, nodes: map[string]*peerNode{}}) })
}

// listen starts a controller at the address of self, without a metadata log.
func (n *peerNetwork) listen(self Voter) *peerNode {
	node := &peerNode{self: self, PeerTransport: NewPeerTransport(PeerTransportOptions{
		Identity: identityOf(self), Addresses: map[int32]string{1: "c1:9001", 2: "c2:9002", 3: "c3:9003"},
		Listeners: []string{"CONTROLLER"}, Dialer: rpc.Dialer{Transport: n.dial}, Timeout: time.Second,
		ErrorCode: testCodes, Logger: quiet,
	})}
	node.SetEndpoints(self.Endpoints)
	ctx, cancel := context.WithCancel(context.Background())
	node.ctx = ctx
	node.exit = func() {
		cancel()
		if h := node.attached(); h != nil {
			_ = h.Close()
		}
		node.Close()
	}
	n.t.Cleanup(node.exit)
	n.mu.Lock()
	defer n.mu.Unlock()
	n.nodes[addressOf(self.Endpoints[0])] = node
	return node
}

func (node *peerNode) attached() *Host {
	node.mu.Lock()
	defer node.mu.Unlock()
	return node.host
}

// run formats a disk and starts the node's host on it. Without voters, it waits to be added.
func (node *peerNode) run(t *testing.T, voters []Voter) *Host {
	t.Helper()
	fs := vfs.NewMem()
	formatVoter(t, fs, node.self, voters)
	o := hostOptions(fs, Config{})
	o.Identity, o.Endpoints, o.Transport = identityOf(node.self), node.self.Endpoints, node.PeerTransport
	h, err := Open(o)
	mustSucceed(t, err)
	node.Attach(h)
	h.Start()
	return h
}

func (n *peerNetwork) dial(_ context.Context, _, address string) (net.Conn, error) {
	n.mu.Lock()
	node := n.nodes[address]
	n.mu.Unlock()
	if node == nil || node.ctx.Err() != nil {
		return nil, syscall.ECONNREFUSED
	}
	client, server := net.Pipe()
	go serveRequests(node.ctx, server, node.handle)
	return client, nil
}

// serveRequests stands in for the controller listener, until ctx ends.
func serveRequests(ctx context.Context, conn net.Conn, handle func(kmsg.Request) kmsg.Response) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	for {
		frame, err := wire.ReadFrame(conn, wire.DefaultMaxFrame)
		if err != nil {
			return
		}
		header, body, err := wire.DecodeRequestHeader(frame.B, new(wire.Names))
		req := wire.RequestForKey(header.Key)
		req.SetVersion(header.Version)
		if err != nil || req.ReadFrom(body) != nil {
			return
		}
		resp := handle(req)
		resp.SetVersion(header.Version)
		if _, err := conn.Write(wire.AppendFrame(nil, func(b []byte) []byte {
			return resp.AppendTo(wire.AppendResponseHeader(b, header.Key, header.CorrelationID, req.IsFlexible()))
		})); err != nil {
			return
		}
	}
}

func (node *peerNode) handle(req kmsg.Request) kmsg.Response {
	switch req := req.(type) {
	case *extension.QuorumPeerRequest:
		return node.Serve(node.ctx, req)
	case *kmsg.FetchSnapshotRequest:
		req.MaxBytes = 100 // several chunks
		return node.attached().FetchSnapshot(req, "CONTROLLER")
	}
	return allVersions()
}

func allVersions() *kmsg.ApiVersionsResponse {
	versions := kmsg.NewPtrApiVersionsResponse()
	for _, api := range wire.APIs() {
		versions.ApiKeys = append(versions.ApiKeys,
			kmsg.ApiVersionsResponseApiKey{ApiKey: api.Key, MaxVersion: api.Max})
	}
	return versions
}

// within returns a context that ends after d of the test's fake time.
func within(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

// expectStatus waits until the status of h is as described.
func expectStatus(t *testing.T, h *Host, what string, met func(*Status) bool) {
	t.Helper()
	if err := h.waitFor(within(t, time.Minute), met); err != nil {
		t.Fatalf("expected %s, got %+v: %v", what, h.Status(), err)
	}
}

func TestQuorumFormsOverTheNetworkOnceAllVotersRun(t *testing.T) {
	withPeerNetwork(t, func(t *testing.T, n *peerNetwork) {
		ids := []int32{1, 2}
		first := n.listen(testVoter(1))
		var waitedFor []string
		note := func(text string) { waitedFor = append(waitedFor, text) }
		if _, err := first.QuorumExists(within(t, time.Second), ids, note); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("expected to wait for the silent voter, got %v", err)
		}
		if _, err := first.Form(within(t, time.Second), ids, note); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("expected no quorum without voter 2, got %v", err)
		}
		if len(waitedFor) != 2 || !strings.Contains(waitedFor[0], "voter 2") ||
			!strings.Contains(waitedFor[1], "voter 2") {
			t.Fatalf("expected each wait to name voter 2 once, got %q", waitedFor)
		}
		second := n.listen(testVoter(2))
		if exists, err := first.QuorumExists(within(t, time.Second), ids, note); exists || err != nil {
			t.Fatalf("expected no quorum yet, got %v, %v", exists, err)
		}
		var forming sync.WaitGroup
		for _, node := range []*peerNode{first, second} {
			ctx := within(t, time.Minute)
			forming.Go(func() {
				if voters, err := node.Form(ctx, ids, func(string) {}); members(voters) != members(testVoters(1, 2)) {
					t.Errorf("expected the voters 1 and 2, got %q, %v", members(voters), err)
				}
				node.MarkWritten()
			})
		}
		forming.Wait()

		second.exit()
		emptied := n.listen(withNewDisk(testVoter(2)))
		if exists, err := emptied.QuorumExists(within(t, time.Second), ids, note); !exists || err != nil {
			t.Errorf("expected an emptied disk to find the quorum, got %v, %v", exists, err)
		}
		var rejected *EmptiedDiskError
		if _, err := emptied.Form(within(t, time.Second), ids, note); !errors.As(err, &rejected) {
			t.Errorf("expected an EmptiedDiskError, got %v", err)
		}
	})
}

func TestVotersAreAddedAndReplacedOverTheNetwork(t *testing.T) {
	withPeerNetwork(t, func(t *testing.T, n *peerNetwork) {
		first := n.listen(testVoter(1))
		leader := first.run(t, testVoters(1))
		mustSucceed(t, leader.WaitActive(within(t, time.Minute)))
		var last *peerNode
		voting := func(s *Status) bool { return s.Voting }
		for _, v := range testVoters(2, 4) { // node 4 is reached by its endpoints
			last = n.listen(v)
			h := last.run(t, nil)
			mustSucceed(t, first.Reach(t.Context(), v))
			mustSucceed(t, leader.AddVoter(within(t, time.Minute), v))
			expectStatus(t, h, "the added controller to vote", voting)
			sameImage(t, leader.Committed(), h.Committed())
			if got := last.LeaderAddress(h.Status()); got != "c1:9001" {
				t.Errorf("expected the leader's address c1:9001, got %q", got)
			}
		}

		last.exit()
		fresh := withNewDisk(last.self)
		fresh.Endpoints = append(fresh.Endpoints, metadata.VoterEndpoint{Name: "TLS", Host: "h", Port: 1})
		expectStatus(t, n.listen(fresh).run(t, nil), "the new disk to replace the lost one", voting)
		expectStatus(t, leader, "the new disk's second listener", func(s *Status) bool {
			v, _ := s.voter(fresh.VoterID)
			return s.votes(fresh) && len(v.Endpoints) == 2
		})
		mustSucceed(t, leader.RemoveVoter(within(t, time.Minute), fresh.VoterID, fresh.VoterDirectoryID))
		if got := members(leader.Status().Voters); got != members(testVoters(1, 2)) {
			t.Errorf("expected the voters 1 and 2, got %s", got)
		}
	})
}

func TestChecksBeforeJoiningFindOtherQuorumsAndCopies(t *testing.T) {
	withPeerNetwork(t, func(t *testing.T, n *peerNetwork) {
		ctx := t.Context()
		first := n.listen(testVoter(1))
		status := first.run(t, testVoters(1, 2)).Status()
		n.listen(testVoter(3)).run(t, testVoters(3))
		elsewhere := func(v Voter) *peerNode {
			v.Endpoints = []metadata.VoterEndpoint{{Name: "CONTROLLER", Host: "elsewhere", Port: 1}}
			return n.listen(v)
		}
		addresses := []string{"c2:9002", "c1:9001"}
		unreachable := ErrVoterUnreachable.Error()
		for _, c := range []struct {
			name string
			err  error
			want string
		}{
			{"new voter is down", first.Reach(ctx, testVoter(4)), unreachable},
			{"new voter has no listener", first.Reach(ctx, Voter{VoterID: 4}), "names no listener"},
			{"new voter has another disk", first.Reach(ctx, withNewDisk(testVoter(3))), "identity mismatch"},
			{"new voter has its own quorum", first.Reach(ctx, testVoter(3)), ErrOtherQuorum.Error()},
			{"copy of a running voter", elsewhere(testVoter(1)).CheckNoTwin(ctx, status), "is a copy"},
			{"voter that has moved", elsewhere(testVoter(2)).CheckNoTwin(ctx, status), "no error"},
			{"voter that reaches itself", n.listen(testVoter(2)).CheckNoTwin(ctx, status), "no error"},
			{"wiped founder", elsewhere(withNewDisk(testVoter(2))).CheckNoOtherQuorum(ctx, addresses), "already has"},
			{"unknown founder", elsewhere(testVoter(5)).CheckNoOtherQuorum(ctx, addresses), "no error"},
			{"quorum is current", first.CheckNotSuperseded(ctx, status), "no error"},
		} {
			if !strings.Contains(errorText(c.err), c.want) {
				t.Errorf("%s: expected %q, got %v", c.name, c.want, c.err)
			}
		}
	})
}

func TestPeerRequestsThatCannotBeDeliveredAreRejected(t *testing.T) {
	withPeerNetwork(t, func(t *testing.T, n *peerNetwork) {
		running, starting := n.listen(testVoter(1)), n.listen(testVoter(3))
		running.run(t, testVoters(1, 2))
		from := func(v Voter, messages ...[]byte) *extension.QuorumPeerRequest {
			return &extension.QuorumPeerRequest{
				ClusterID: "test-cluster", NodeID: v.VoterID, DirectoryID: v.VoterDirectoryID, Messages: messages,
			}
		}
		empty, garbage := []byte{}, []byte{0xff}
		for name, c := range map[string]struct {
			to   *peerNode
			req  *extension.QuorumPeerRequest
			want string
		}{
			"identity probe":      {starting, from(testVoter(2)), "no error"},
			"log not open yet":    {starting, from(testVoter(2), empty), ErrBrokerNotAvailable.Error()},
			"another cluster":     {running, &extension.QuorumPeerRequest{}, ErrInconsistentClusterID.Error()},
			"undecodable message": {running, from(testVoter(2), garbage), ErrInvalidRequest.Error()},
			"not a voter":         {running, from(testVoter(4), empty), "is not a voter"},
			"voter's other disk":  {running, from(withNewDisk(testVoter(2)), empty), "is not the voter of that node"},
		} {
			err := running.check(c.to.self, c.to.Serve(t.Context(), c.req))
			if !strings.Contains(errorText(err), c.want) {
				t.Errorf("%s: expected %q, got %v", name, c.want, err)
			}
		}
	})
}
