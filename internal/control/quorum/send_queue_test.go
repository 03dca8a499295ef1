package quorum

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
	pb "go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
	"google.golang.org/protobuf/proto"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/rpc"
)

// peerScript is how the controller at the other end of a scriptedLink behaves.
type peerScript struct {
	dialErr  error
	delay    time.Duration // before each response, except to ApiVersions
	response extension.QuorumPeerResponse
	snapshot func(*kmsg.FetchSnapshotRequest) *kmsg.FetchSnapshotResponse
}

// peerTraffic is what has arrived at the other end of a scriptedLink.
type peerTraffic struct {
	dials    []string // addresses
	open     int      // connections that the transport has not closed
	requests int
	indexes  []uint64 // of the raft messages
}

// scriptedLink is the transport of node 1, whose dials all reach one peer that the test plays. It must be used inside
// synctest.Test.
type scriptedLink struct {
	*PeerTransport
	t    *testing.T
	logs logLines
	host *scriptedHost // nil unless the link reports to a voter

	lock    sync.Mutex
	script  peerScript
	traffic peerTraffic
	hangUps []func()
}

const peerTimeout = time.Second

// responseOf returns the response of v, which has stored the given voters.
func responseOf(v Voter, voters ...Voter) extension.QuorumPeerResponse {
	return extension.QuorumPeerResponse{
		ClusterID: "test-cluster", NodeID: v.VoterID, DirectoryID: v.VoterDirectoryID, Self: encodeVoters([]Voter{v}),
		Voters: encodeVoters(voters), Formed: len(voters) > 0,
	}
}

// newScriptedLink returns a link to voter 2.
func newScriptedLink(t *testing.T) *scriptedLink {
	l := &scriptedLink{t: t, script: peerScript{response: responseOf(testVoter(2))}}
	l.PeerTransport = NewPeerTransport(PeerTransportOptions{
		Identity: kafkaIdentity(), Addresses: map[int32]string{1: "configured:1", 2: "configured:2"},
		Listeners: []string{"CONTROLLER"}, Dialer: rpc.Dialer{Transport: l.connect}, Timeout: peerTimeout,
		ErrorCode: testCodes, Logger: l.logs.logger(),
	})
	t.Cleanup(func() {
		l.Close()
		l.lock.Lock()
		defer l.lock.Unlock()
		expectEqual(t, "open connections after Close", l.traffic.open, 0)
	})
	return l
}

// linkOf returns a link that reports to v.
func linkOf(v *scriptedVoter) (*scriptedLink, *scriptedHost) {
	h := v.host()
	l := newScriptedLink(v.t)
	l.host = h
	l.Attach(h.Host)
	return l, h
}

type countedConn struct {
	net.Conn
	closed func()
}

func (c countedConn) Close() error {
	c.closed()
	return c.Conn.Close()
}

func (l *scriptedLink) connect(_ context.Context, _, address string) (net.Conn, error) {
	l.lock.Lock()
	defer l.lock.Unlock()
	l.traffic.dials = append(l.traffic.dials, address)
	if l.script.dialErr != nil {
		return nil, l.script.dialErr
	}
	l.traffic.open++
	ctx, hangUp := context.WithCancel(l.t.Context())
	l.hangUps = append(l.hangUps, hangUp)
	client, server := net.Pipe()
	go serveRequests(ctx, server, func(req kmsg.Request) kmsg.Response { return l.respond(ctx, req) })
	return countedConn{client, sync.OnceFunc(func() {
		l.lock.Lock()
		defer l.lock.Unlock()
		l.traffic.open--
	})}, nil
}

func (l *scriptedLink) respond(ctx context.Context, req kmsg.Request) (resp kmsg.Response) {
	if req.Key() == kmsg.ApiVersions.Int16() {
		return allVersions()
	}
	l.lock.Lock()
	script := l.script
	l.traffic.requests++
	resp = &script.response
	switch req := req.(type) {
	case *kmsg.FetchSnapshotRequest:
		resp = script.snapshot(req)
	case *extension.QuorumPeerRequest:
		for _, encoded := range req.Messages {
			var m pb.Message
			expectErrorIs(l.t, "decoding a message", proto.Unmarshal(encoded, &m), nil)
			l.traffic.indexes = append(l.traffic.indexes, m.GetIndex())
		}
	}
	l.lock.Unlock()
	select {
	case <-time.After(script.delay):
	case <-ctx.Done():
	}
	return resp
}

// change changes the peer's behaviour from its next request on.
func (l *scriptedLink) change(f func(*peerScript)) {
	l.lock.Lock()
	defer l.lock.Unlock()
	f(&l.script)
}

// hangUp closes all connections at the peer's end.
func (l *scriptedLink) hangUp() {
	l.lock.Lock()
	defer l.lock.Unlock()
	for _, hangUp := range l.hangUps {
		hangUp()
	}
}

// after lets d pass and the transport come to rest, and returns the traffic so far.
func (l *scriptedLink) after(d time.Duration) peerTraffic {
	if l.host != nil {
		l.host.handOver()
	}
	<-time.After(d)
	synctest.Wait()
	l.lock.Lock()
	defer l.lock.Unlock()
	return l.traffic
}

// numbered returns an append request that the peer lists by its index.
func numbered(index uint64) *pb.Message { return &pb.Message{Type: pb.MsgApp.Enum(), Index: &index} }

// send sends a numbered message to voter 2, and returns the traffic up to the transport's next wait.
func (l *scriptedLink) send(index uint64) peerTraffic {
	l.Send(testVoter(2), []*pb.Message{numbered(index)})
	return l.after(0)
}

// messageOfSize returns a message whose encoding has the given size, which must be between 32 KiB and 2 MiB.
func messageOfSize(size int) *pb.Message {
	const tagAndLength = 4
	return &pb.Message{Context: make([]byte, size-tagAndLength)}
}

func TestBacklogFillsEachRequestUpToItsLimit(t *testing.T) {
	t.Parallel()
	const half = peerBatchBytes / 2
	var b messageBacklog
	for _, size := range []int{half, half, half, half + 1, peerBatchBytes + 1} {
		b.Add(messageOfSize(size))
	}
	var counts []int
	for batch, ok := b.Take(); ok && len(counts) < 9; batch, ok = b.Take() {
		counts = append(counts, len(batch.messages))
	}
	expectList(t, "messages per request", counts, 2, 1, 1, 1)
}

func TestFullBacklogDropsMessagesAndReportsThatOnce(t *testing.T) {
	t.Parallel()
	var b messageBacklog
	large := messageOfSize(peerBatchBytes)
	for range peerQueueBytes / peerBatchBytes {
		b.Add(large)
	}
	expectLoss := func(when string, want bool) {
		t.Helper()
		batch, _ := b.Take()
		expectEqual(t, "loss "+when, batch.lost, want)
	}
	expectLoss("at exactly the limit", false)
	b.Add(large)
	expectLoss("after one was taken and one added", false)
	b.Add(large)
	b.Add(numbered(1))
	expectLoss("above the limit", true)
	expectLoss("in the next request", false)
	expectEqual(t, "remaining messages", len(b.waiting), peerQueueBytes/peerBatchBytes-2)
}

func TestEmptyBacklogTakesAMessageOfAnySize(t *testing.T) {
	t.Parallel()
	var b messageBacklog
	b.Add(&pb.Message{Context: make([]byte, peerQueueBytes)})
	if batch, ok := b.Take(); !ok || batch.lost || len(batch.messages) != 1 {
		t.Errorf("expected the message and no loss, got %d messages, loss: %v", len(batch.messages), batch.lost)
	}
}

func TestMessagesShareOneConnectionAndKeepTheirOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := scriptedLeader(t)
		l, _ := linkOf(v)
		l.change(func(s *peerScript) { s.delay = time.Millisecond })
		l.send(1)
		l.send(2)
		l.send(3)
		got := l.after(time.Second)
		expectList(t, "messages", got.indexes, 1, 2, 3)
		expectEqual(t, "requests", got.requests, 2)

		l.Send(testVoter(2), slices.Repeat([]*pb.Message{numbered(4)}, 2*extension.MaxQuorumPeerMessages+1))
		got = l.after(time.Second)
		expectEqual(t, "requests after three more for one call", got.requests, 5)
		expectList(t, "dials", got.dials, "configured:2")
		expectEqual(t, "raft's state of the voter", v.progress(2).State, tracker.StateReplicate)
		l.logs.expect(t, 0, "voter")
	})
}

func TestMessagesAreDroppedBeforeAttachAndAfterClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		unattached := newScriptedLink(t)
		expectList(t, "dials before Attach", unattached.send(1).dials)

		closed, _ := linkOf(scriptedLeader(t))
		closed.Close()
		closed.send(1)
		expectEqual(t, "queues after Close", len(closed.peers), 0)
	})
}

func TestCloseEndsARequestWithoutAComplaint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, h := linkOf(scriptedLeader(t))
		l.change(func(s *peerScript) { s.delay = time.Hour })
		l.send(1)
		l.Close()
		synctest.Wait()
		l.logs.expect(t, 0, "voter")
		expectList(t, "reports to the host", h.results)
	})
}

func TestVoterIsDialedAtItsLatestEndpoints(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, _ := linkOf(scriptedLeader(t))
		l.change(func(s *peerScript) { s.dialErr = syscall.ECONNREFUSED })
		voter := testVoter(3)
		for _, endpoints := range [][]metadata.VoterEndpoint{nil, voter.Endpoints, testVoter(4).Endpoints} {
			voter.Endpoints = endpoints
			l.Send(voter, []*pb.Message{numbered(1)})
			l.after(time.Second)
		}
		expectList(t, "dials", l.after(0).dials, "c3:9003", "c4:9004")
		l.logs.expect(t, 1, "its address is not known")
		expectEqual(t, "address of an unknown leader", l.LeaderAddress(&Status{LeaderID: 2}), "")
	})
}

func TestUnreachableVoterIsRetriedWithBackoffAndWithoutStaleMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := scriptedLeader(t)
		l, _ := linkOf(v)
		l.change(func(s *peerScript) { s.dialErr = syscall.ECONNREFUSED })
		for i, pause := range []time.Duration{peerBackoff, 2 * peerBackoff, 4 * peerBackoff} {
			expectEqual(t, "dials after a backoff", len(l.send(1).dials), i+1)
			l.after(pause - 1)
			l.send(2)
			expectEqual(t, "dials for a message during the backoff", len(l.after(1).dials), i+1)
		}
		expectEqual(t, "raft's state of the voter", v.progress(2).State, tracker.StateProbe)
		l.logs.expect(t, 1, `level=INFO msg="waiting for voter to start"`)

		l.change(func(s *peerScript) { s.dialErr = nil })
		expectList(t, "messages", l.send(3).indexes, 3)
		l.logs.expect(t, 1, "voter reachable")
	})
}

func TestRequestWithoutAResponseEndsItsConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, _ := linkOf(scriptedLeader(t))
		l.change(func(s *peerScript) { s.delay = time.Hour })
		l.send(1)
		expectEqual(t, "dials before the timeout", len(l.after(peerTimeout-1).dials), 1)
		got := l.after(1)
		expectEqual(t, "dials after the timeout, with the probe", len(got.dials), 2)
		expectEqual(t, "open connections", got.open, 1)
		l.logs.expect(t, 1, context.DeadlineExceeded.Error())
	})
}

func TestResponseWithAnErrorCountsAsAFailure(t *testing.T) {
	const clusterAuthorizationFailed = 31
	for want, change := range map[string]func(*extension.QuorumPeerResponse){
		"error code 42":           func(r *extension.QuorumPeerResponse) { r.ErrorCode = codeInvalidRequest },
		"CLUSTER_ACTION":          func(r *extension.QuorumPeerResponse) { r.ErrorCode = clusterAuthorizationFailed },
		"voter identity mismatch": func(r *extension.QuorumPeerResponse) { r.NodeID = 3 },
	} {
		synctest.Test(t, func(t *testing.T) {
			l, _ := linkOf(scriptedLeader(t))
			l.change(func(s *peerScript) { change(&s.response) })
			l.send(1)
			l.logs.expect(t, 1, want)
		})
	}
}

func TestRaftLearnsOfMessagesThatTheBacklogHasDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := scriptedLeader(t)
		l, _ := linkOf(v)
		q := newSendQueue(&peer{transport: l.PeerTransport, voter: testVoter(2)}, false)
		q.backlog.lost = true
		l.running.Go(q.run)
		synctest.Wait()
		expectEqual(t, "raft's state of the voter", v.progress(2).State, tracker.StateProbe)
	})
}

func TestIdleConnectionIsClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, _ := linkOf(scriptedLeader(t))
		l.send(1)
		l.after(peerIdle / 2)
		l.send(2)
		expectEqual(t, "connections before the idle timeout", l.after(peerIdle-1).open, 1)
		expectEqual(t, "connections at the idle timeout", l.after(1).open, 0)
	})
}

func TestClosedConnectionIsProbed(t *testing.T) {
	for name, c := range map[string]struct {
		dialErr error
		probes  int
		leader  int32
	}{
		"the leader accepts":    {nil, 1, 2},
		"the leader has exited": {syscall.ECONNREFUSED, 1, -1},
		"the network is down":   {syscall.EHOSTUNREACH, 8, 2}, // after 0, 1, 3, ... and 127 ms
	} {
		synctest.Test(t, func(t *testing.T) {
			v := scriptedFollower(t)
			v.receive(2, raftMessage(pb.MsgHeartbeat, 1))
			l, _ := linkOf(v)
			l.send(1)
			l.change(func(s *peerScript) { s.dialErr = c.dialErr })
			l.hangUp()
			l.after(0)
			if c.dialErr == nil {
				expectList(t, "messages right after the probe", l.send(2).indexes, 1, 2)
			}
			expectEqual(t, name+": dials", len(l.after(time.Second).dials), 1+c.probes)
			v.advance(0)
			expectEqual(t, name+": leader", v.Status().LeaderID, c.leader)
		})
	}
}

func TestSnapshotHasItsOwnConnectionNoTimeoutAndAReportedOutcome(t *testing.T) {
	for name, c := range map[string]struct {
		code int16
		next uint64 // the index with which raft continues
	}{"delivered": {0, 2}, "lost": {codeInvalidRequest, 1}} {
		synctest.Test(t, func(t *testing.T) {
			v := scriptedFollower(t)
			v.elect()
			v.receive(2, appendRejection(1, 1)) // its log is empty
			l, _ := linkOf(v)
			l.change(func(s *peerScript) { s.delay, s.response.ErrorCode = 10*peerTimeout, c.code })
			l.Send(testVoter(2), []*pb.Message{raftMessage(pb.MsgSnap, 1)})
			l.after(0)
			l.change(func(s *peerScript) { s.delay, s.response.ErrorCode = 0, 0 })
			expectList(t, name+": messages during the transfer", l.send(7).indexes, 0, 7)
			l.after(9 * peerTimeout)
			expectEqual(t, name+": state during the transfer", v.progress(2).State, tracker.StateSnapshot)
			l.after(peerTimeout)
			expectEqual(t, name+": state", v.progress(2).State, tracker.StateProbe)
			expectEqual(t, name+": next index", v.progress(2).Next, c.next)
		})
	}
}

func TestVotersListenersAreReportedAtIntervals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, h := linkOf(scriptedLeader(t))
		for _, step := range []struct {
			wait    time.Duration
			reports int
		}{{0, 1}, {listenerReportInterval - 1, 1}, {1, 2}} {
			l.after(step.wait)
			l.send(1)
			expectEqual(t, "reports", len(h.results), step.reports)
		}
	})
}

// recoveredQuorum returns the response of a new disk of voter 2 that is the sole voter after a quorum recovery.
func recoveredQuorum() extension.QuorumPeerResponse {
	fresh := withNewDisk(testVoter(2))
	resp := responseOf(fresh, fresh)
	resp.LeaderEpoch = metadata.EpochsPerGeneration
	return resp
}

func TestVoterStopsWhenItReachesTheQuorumThatReplacedItsOwn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, h := linkOf(scriptedLeader(t))
		l.change(func(s *peerScript) { s.response = recoveredQuorum() })
		l.send(1)
		expectErrorText(t, "event loop", errors.Join(h.results...), "was replaced by `stele quorum recover`")
	})
}
