package quorum

import (
	"context"
	"errors"
	"maps"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/metadata"
)

// mustSucceed ends the test if one of its preparations has failed.
func mustSucceed(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("expected no error, got %v", err)
	}
}

// coreQuorum runs Cores on the test's goroutine, with a clock that only step advances and a network without delay.
type coreQuorum struct {
	t     *testing.T
	now   time.Time
	cores map[int32]*Core // the running ones, by node ID
	sent  []sentMessage
}

type sentMessage struct {
	from, to Voter
	message  *pb.Message
}

// coreTransport is the Transport of one voter of a coreQuorum.
type coreTransport struct {
	q    *coreQuorum
	self Voter
}

func (c coreTransport) Send(to Voter, messages []*pb.Message) {
	for _, m := range messages {
		c.q.sent = append(c.q.sent, sentMessage{c.self, to, proto.Clone(m).(*pb.Message)})
	}
}

// newCoreQuorum returns a quorum of the given nodes that has an active controller.
func newCoreQuorum(t *testing.T, nodes ...int32) *coreQuorum {
	q := &coreQuorum{t: t, now: time.Unix(1_700_000_000, 0), cores: map[int32]*Core{}}
	for _, v := range testVoters(nodes...) {
		q.start(v, testVoters(nodes...))
	}
	q.until("an active controller", func() bool { return q.leader() != nil })
	q.step(2)
	return q
}

// formatVoter formats a disk for self. Without voters, it is a controller that waits to be added.
func formatVoter(t *testing.T, fs vfs.FS, self Voter, voters []Voter) {
	t.Helper()
	mustSucceed(t, fs.MkdirAll(metaDir, 0o755))
	format := Format
	if voters == nil {
		format = FormatNoVoter
	}
	mustSucceed(t, format(FormatOptions{
		FS: fs, Dir: metaDir, Identity: identityOf(self), Voters: voters,
		Bootstrap: metadata.BootstrapRecords(metadata.LevelLatest),
	}))
}

// start runs self on a disk from formatVoter.
func (q *coreQuorum) start(self Voter, voters []Voter) *Core {
	fs := vfs.NewMem()
	formatVoter(q.t, fs, self, voters)
	o := hostOptions(fs, Config{})
	o.Identity, o.Endpoints, o.Transport = identityOf(self), self.Endpoints, coreTransport{q, self}
	o.Now = func() time.Time { return q.now }
	o.Background = func(work func()) { work() }
	c, err := OpenCore(o)
	mustSucceed(q.t, err)
	q.t.Cleanup(func() { _ = c.Close(nil) })
	mustSucceed(q.t, c.Begin())
	q.cores[self.VoterID] = c
	return c
}

// step advances the clock by the given number of raft ticks, and delivers all messages after each Core's turn.
func (q *coreQuorum) step(ticks int) {
	// Larger increments would make the early campaigns of two voters due at once.
	for range time.Duration(ticks) * time.Second / ticksPerElection / campaignStagger {
		q.now = q.now.Add(campaignStagger)
		for _, id := range slices.Sorted(maps.Keys(q.cores)) {
			mustSucceed(q.t, q.cores[id].SnapshotWritten())
			mustSucceed(q.t, q.cores[id].Turn(nil))
			for len(q.sent) > 0 {
				next := q.sent[0]
				q.sent = q.sent[1:]
				q.deliver(next)
			}
		}
	}
}

func (q *coreQuorum) deliver(s sentMessage) {
	from, to := q.cores[s.from.VoterID], q.cores[s.to.VoterID]
	if from == nil || to == nil || to.Admit(identityOf(s.from), s.message) != nil {
		return
	}
	if s.message.GetType() == pb.MsgSnap {
		download, err := NewDownload(s.message, nil)
		mustSucceed(q.t, err)
		for whole := download == nil; !whole; {
			request := download.Request(to.o.Identity, int32(s.message.GetTerm()))
			request.MaxBytes = 100 // several chunks
			whole, err = download.Take(from.FetchSnapshot(request, "CONTROLLER"))
			mustSucceed(q.t, err)
		}
		if download != nil {
			download.Complete(s.message)
		}
		from.SnapshotDelivered(s.to)
	}
	to.AddPeer(s.from)
	mustSucceed(q.t, to.Receive(identityOf(s.from), []*pb.Message{s.message}))
	mustSucceed(q.t, to.Turn(nil))
}

func (q *coreQuorum) until(what string, met func() bool) {
	q.t.Helper()
	for ticks := 0; !met(); ticks++ {
		if ticks == 50*ticksPerElection {
			q.t.Fatalf("expected %s within 50 election timeouts", what)
		}
		q.step(1)
	}
}

// leader returns the active controller, or nil.
func (q *coreQuorum) leader() *Core {
	for _, c := range q.cores {
		if c.Status().Active {
			return c
		}
	}
	return nil
}

// follower returns a voter of a quorum of nodes 1 to 3 that does not lead.
func (q *coreQuorum) follower() Voter { return testVoter(q.leader().o.Identity.NodeID%3 + 1) }

// await runs the quorum until the voter change that begin starts has completed, and returns its result.
func (q *coreQuorum) await(begin func(done func(error))) (result error) {
	q.t.Helper()
	completed := false
	begin(func(err error) { result, completed = err, true })
	q.until("the change to complete", func() bool { return completed })
	return result
}

func (q *coreQuorum) expectVoters(want ...Voter) {
	q.t.Helper()
	if got := members(q.leader().Status().Voters); got != members(want) {
		q.t.Fatalf("expected the voters %s, got %s", members(want), got)
	}
}

func TestAddedVoterGetsTheMetadataAndTakesOverFromARemovedLeader(t *testing.T) {
	t.Parallel()
	q := newCoreQuorum(t, 1)
	first, second := q.cores[1], q.start(testVoter(2), nil)
	if second.Status().Voting {
		t.Fatal("expected a controller to have no vote until it is added")
	}
	mustSucceed(t, q.await(func(done func(error)) { first.AddVoter(testVoter(2), done) }))
	q.expectVoters(testVoters(1, 2)...)
	q.until("the new voter to vote", func() bool { return second.Status().Voting })
	sameImage(t, first.Committed(), second.Committed())

	mustSucceed(t, q.await(func(done func(error)) { first.RemoveVoter(1, testVoter(1).VoterDirectoryID, done) }))
	q.until("the remaining voter to lead", func() bool { return q.leader() == second })
	q.expectVoters(testVoter(2))
	if s := first.Status(); s.Voting || s.Leading {
		t.Fatalf("expected the removed leader to neither vote nor lead, got %+v", s)
	}
}

// withNewDisk returns v as it is after its disk has been replaced.
func withNewDisk(v Voter) Voter {
	v.VoterDirectoryID[1]++
	return v
}

func TestInvalidVoterChangesAreRejected(t *testing.T) {
	t.Parallel()
	three, sole := newCoreQuorum(t, 1, 2, 3), newCoreQuorum(t, 1)
	add := func(c *Core, v Voter) func(func(error)) { return func(done func(error)) { c.AddVoter(v, done) } }
	remove := func(c *Core, v Voter) func(func(error)) {
		return func(done func(error)) { c.RemoveVoter(v.VoterID, v.VoterDirectoryID, done) }
	}
	leader, follower := three.leader(), three.cores[three.follower().VoterID]
	for name, c := range map[string]struct {
		begin func(func(error))
		want  error
	}{
		"adding a voter":               {add(leader, testVoter(2)), ErrDuplicateVoter},
		"adding a voter's second disk": {add(leader, withNewDisk(testVoter(2))), ErrDuplicateVoter},
		"adding at a follower":         {add(follower, testVoter(4)), ErrNotController},
		"removing an unknown node":     {remove(leader, testVoter(4)), ErrVoterNotFound},
		"removing another directory":   {remove(leader, withNewDisk(testVoter(2))), ErrVoterNotFound},
		"removing the only voter":      {remove(sole.leader(), testVoter(1)), ErrLastVoter},
	} {
		if err := three.await(c.begin); !errors.Is(err, c.want) {
			t.Errorf("%s: expected %q, got %v", name, c.want, err)
		}
	}
	three.expectVoters(testVoters(1, 2, 3)...)
}

func TestUncommittedVoterChangeBlocksOthersAndFailsWithTheLeadership(t *testing.T) {
	t.Parallel()
	q := newCoreQuorum(t, 1, 2, 3)
	leader := q.leader()
	maps.DeleteFunc(q.cores, func(_ int32, c *Core) bool { return c != leader })
	first := q.await(func(done func(error)) {
		leader.AddVoter(testVoter(4), done)
		second := q.await(func(done func(error)) { leader.AddVoter(testVoter(5), done) })
		if !errors.Is(second, ErrChangePending) {
			t.Errorf("expected ErrChangePending for a second change, got %v", second)
		}
	})
	if !errors.Is(first, ErrNotController) {
		t.Errorf("expected ErrNotController from a leader without a majority, got %v", first)
	}
}

func TestOnlyAnEmptyControllerReplacesASilentVoter(t *testing.T) {
	t.Parallel()
	type report struct {
		found      Identity
		statement  Statement
		voterAlive bool
	}
	for name, c := range map[string]struct {
		change   func(*report)
		replaces bool
	}{
		"empty controller":      {func(*report) {}, true},
		"the voter still runs":  {func(r *report) { r.voterAlive = true }, false},
		"another cluster":       {func(r *report) { r.found.ClusterID = "another" }, false},
		"another node":          {func(r *report) { r.found.NodeID = 9 }, false},
		"controller with a log": {func(r *report) { r.statement.Voters = encodeVoters(testVoters(7)) }, false},
		"undecodable voters":    {func(r *report) { r.statement.Voters = []byte{1} }, false},
		"not formatted yet":     {func(r *report) { r.statement.Formed = false }, false},
	} {
		t.Run(name, func(t *testing.T) {
			q := newCoreQuorum(t, 1, 2, 3)
			leader, old := q.leader(), q.follower()
			fresh := withNewDisk(old)
			r := report{found: identityOf(fresh), statement: Statement{Voters: encodeVoters(nil), Formed: true}}
			c.change(&r)
			if !r.voterAlive {
				q.start(fresh, nil)
			}
			for range replaceAfterTicks {
				leader.OtherDirectory(old, r.found, r.statement)
				q.step(1)
			}
			want := testVoters(1, 2, 3)
			q.expectVoters(want...) // one tick too early
			leader.OtherDirectory(old, r.found, r.statement)
			q.step(ticksPerElection)
			if c.replaces {
				want[old.VoterID-1] = fresh
				q.until("the new disk to vote", func() bool { return q.cores[old.VoterID].Status().Voting })
			}
			q.expectVoters(want...)
		})
	}
}

func TestNewListenerOfAVoterIsCommitted(t *testing.T) {
	t.Parallel()
	q := newCoreQuorum(t, 1, 2, 3)
	leader, voter := q.leader(), q.follower()
	leader.VoterResponded(voter)
	if leader.change != nil {
		t.Fatal("expected no change for a voter with the same listeners")
	}
	voter.Endpoints = append(voter.Endpoints, metadata.VoterEndpoint{Name: "TLS", Host: "h", Port: 1})
	leader.VoterResponded(voter)
	q.step(2)
	for id, c := range q.cores {
		for _, v := range c.node.voters {
			if _, has := endpointOf(v, "TLS"); has != (v.VoterID == voter.VoterID) {
				t.Errorf("expected node %d to know the listener for voter %d only, got %+v", id, voter.VoterID, v)
			}
		}
	}
}

func TestFollowersDoNotWaitForTheTimeoutOfALeaderThatHasExited(t *testing.T) {
	t.Parallel()
	q := newCoreQuorum(t, 1, 2, 3)
	leader, other := testVoter(q.leader().o.Identity.NodeID), q.follower()
	for id, c := range q.cores {
		if id != other.VoterID {
			mustSucceed(t, c.VoterGone(other))
			mustSucceed(t, c.Turn(nil))
		}
	}
	q.step(1)
	for id, c := range q.cores {
		if got := c.Status().LeaderID; got != leader.VoterID {
			t.Fatalf("expected node %d to keep leader %d after a follower exits, got %d", id, leader.VoterID, got)
		}
	}
	delete(q.cores, leader.VoterID)
	for _, c := range q.cores {
		mustSucceed(t, c.VoterGone(leader))
		mustSucceed(t, c.Turn(nil))
	}
	q.step(ticksPerElection / 2)
	if q.leader() == nil {
		t.Fatal("expected a new leader within half an election timeout")
	}
}

func TestQuorumStateFileShowsTheElection(t *testing.T) {
	t.Parallel()
	q := newCoreQuorum(t, 1, 2, 3)
	leader := q.leader()
	text, err := vfs.ReadFile(leader.o.FS, testDir+"/"+quorumStateName)
	mustSucceed(t, err)
	got, err := metadata.ParseQuorumState(text)
	mustSucceed(t, err)
	want := leader.Status()
	if got.LeaderID != want.LeaderID || got.VotedID != want.LeaderID || got.LeaderEpoch != want.LeaderEpoch ||
		!slices.Equal(got.CurrentVoters, []int32{1, 2, 3}) {
		t.Fatalf("expected voters 1 to 3 and leader %d of epoch %d, got %+v", want.LeaderID, want.LeaderEpoch, got)
	}
}

func TestRequestsCompleteOnlyWhenCommittedAndReadsOnlyWhenConfirmed(t *testing.T) {
	t.Parallel()
	var p pendingRequests
	var finished []string
	request := func(name string, index uint64) waiter {
		done := func(any, error) { finished = append(finished, name) }
		return waiter{index: index, request: &Request{Done: done}, result: controller.Result{}}
	}
	expect := func(after string, want ...string) {
		t.Helper()
		if !slices.Equal(finished, want) {
			t.Fatalf("after %s, expected %v to finish, got %v", after, want, finished)
		}
		finished = nil
	}
	p.addWrite(request("write", 5))
	p.addRead(request("early read", 5))
	first := p.nextReadIndex()
	if p.hasUnrequestedReads() {
		t.Fatal("expected one ReadIndex request to cover the read before it")
	}
	p.addRead(request("late read", 5))
	if !p.hasUnrequestedReads() {
		t.Fatal("expected a later read to need another ReadIndex request")
	}
	p.confirmed(first, 4)
	expect("a confirmation without the commit")
	p.committed(5)
	expect("the commit", "write", "early read")
	p.confirmed(p.nextReadIndex(), 5)
	expect("the second confirmation", "late read")
}

func TestOneWriteTakesALimitedGroupOfRequestsThatAreStillAwaited(t *testing.T) {
	t.Parallel()
	h := &Host{queue: make(chan *request, queueLength)}
	for range groupLimit + 1 {
		h.queue <- newRequest(t.Context(), nil)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	abandoned := newRequest(ctx, nil)
	group := h.collect(abandoned)
	if len(group) != groupLimit || len(h.queue) != 1 || !errors.Is(abandoned.err, context.Canceled) {
		t.Fatalf("expected a group of %d, 1 queued and a canceled first request, got %d, %d and %v", groupLimit,
			len(group), len(h.queue), abandoned.err)
	}
}
