package quorum

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
	"go.etcd.io/raft/v3"

	"github.com/stelelog/stele/internal/base/invariant"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/storage/log"
)

// Core is one voter and its controller, with time and network injected. Host drives it in production, and the simulator
// in tests.
//
// One goroutine calls Begin, and then Turn after every input and no later than Deadline. After any error the storage
// cannot be trusted, and the caller must call Abandon and Close. Admit, Status, Committed, Fetch and FetchSnapshot are
// safe for concurrent use.
type Core struct {
	o          Options
	log        *slog.Logger
	board      *statusBoard
	observers  *observers
	heartbeats *heartbeatRepeater

	full         atomic.Bool               // blocked on a full disk
	kraftVersion atomic.Int32              // in the latest snapshot
	endOffset    atomic.Int64              // of the metadata log, for the metrics
	lastTurn     atomic.Pointer[time.Time] // when Turn last began, or nil; see isStuck
	lostMajority atomic.Bool               // hasLostMajority as of the last Turn
	votedID      atomic.Int32              // in the current epoch, for the metrics; -1 for none

	node        *node
	machine     *machine
	snapshotter *snapshotter
	mirror      metadata.QuorumState // last content written to quorum-state
	// nextTick is the time of the next raft tick.
	nextTick time.Time
	ticks    uint64 // raft ticks since the start
	campaign earlyCampaign
	// served is set once this node has been active or has followed a leader, which ends its start-up.
	served     bool
	change     *memberChange    // pending voter change, or nil
	extraPeers map[uint64]Voter // peers seen before the voter set was known, by raft ID
	followers  followerNotes
}

// followerNotes is what a leader has observed about the other voters, by raft ID.
//
// Invariant: all of it was observed in the current term of leadership.
type followerNotes struct {
	times      map[uint64]voterTimes // for DescribeQuorum
	successors map[uint64]successor  // by the voter that each may replace; see Core.OtherDirectory
	rejections map[uint64]int        // see Core.checkForRollback
	// nextHandover is the earliest value of Core.ticks for another attempt; see Core.maybeHandOver.
	nextHandover uint64
}

func newFollowerNotes() followerNotes {
	return followerNotes{
		times: map[uint64]voterTimes{}, successors: map[uint64]successor{}, rejections: map[uint64]int{},
	}
}

// earlyCampaign schedules campaigns ahead of raft's election timeout; see Core.scheduleCampaign.
//
// Invariant: next is meaningful only while triesLeft is positive.
type earlyCampaign struct {
	next      time.Time
	triesLeft int
}

// Request is a pending Host.Do call.
type Request struct {
	// Run computes the records and reply; see Host.Do.
	Run func(c *controller.Controller, now time.Time, nextOffset int64) (controller.Result, error)
	// Done is called once with the result, on the goroutine that owns the Core.
	Done func(reply any, err error)
}

// OpenCore recovers the voter's state, log and latest snapshot. The Core is idle until Begin.
func OpenCore(o Options) (*Core, error) {
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	if o.ErrorCode == nil {
		o.ErrorCode = func(error) int16 { return -1 }
	}
	if o.Background == nil {
		o.Background = func(work func()) { go work() }
	}
	o.Config = o.Config.complete()
	o.FS = vfs.Confidential(o.FS) // the log and its snapshots have SCRAM keys and passwords
	lc := log.DefaultConfig()
	lc.SegmentBytes = o.Config.SegmentBytes
	lc.SegmentMs = o.Config.SegmentMs
	// Only a snapshot makes records dispensable, so the log must not delete any by itself.
	lc.Cleanup = log.CleanupNone
	// A voter must be able to store every entry that raft hands it.
	lc.MaxMessageBytes = math.MaxInt32
	dir := partitionDir(o.Dir)
	store, err := openStorage(storageOptions{
		fs: o.FS, dir: dir, self: o.Identity, logConfig: lc, now: o.Now, logger: o.Logger, ledger: o.Ledger,
	})
	if err != nil {
		return nil, err
	}
	c, err := newCore(o, store, dir)
	if err != nil {
		return nil, errors.Join(err, store.log.Close())
	}
	return c, nil
}

// newCore builds the parts of a Core on opened storage, which the caller closes after an error.
func newCore(o Options, store *storage, dir string) (*Core, error) {
	n, err := newNode(store, nodeConfig{
		electionTicks: ticksPerElection, heartbeatTicks: 1, maxMessage: 1 << 20, logger: o.Logger,
	})
	if err != nil {
		return nil, err
	}
	c := &Core{
		o: o, log: o.Logger, node: n, extraPeers: map[uint64]Voter{}, followers: newFollowerNotes(),
		// No real state has this leader, so the first writeMirror replaces whatever the file holds.
		mirror: metadata.QuorumState{LeaderID: -2},
	}
	c.heartbeats = newHeartbeatRepeater(c.tickInterval())
	store.waitForDiskSpace = c.waitForDiskSpace
	store.onDiskSpace = func() { c.full.Store(false) }
	c.snapshotter, err = newSnapshotter(o.FS, dir, store, o.Config.Snapshots, o.Now(), o.Background, o.Logger)
	if err != nil {
		return nil, err
	}
	c.readKRaftVersion()
	o.Controller.KRaftVersion = int16(c.kraftVersion.Load())
	bootstrap, err := ReadBootstrap(o.FS, o.Dir)
	if err != nil {
		return nil, err
	}
	c.votedID.Store(-1)
	c.machine = newMachine(controller.New(o.Controller), n, bootstrap, o.Logger)
	if err := c.machine.load(o.FS, dir, store.state.snapshot); err != nil {
		return nil, err
	}
	c.board = newStatusBoard(Status{
		LeaderID: -1, LeaderEpoch: int32(n.term), HighWatermark: -1, Voters: c.endpoints(n.voters),
		storedVoters: n.voters,
		snapshots:    c.snapshotter.list,
	})
	c.observers = &observers{
		clusterID: o.Identity.ClusterID, fs: o.FS, dir: dir, log: store.log,
		status: c.trustedStatus, now: o.Now, code: o.ErrorCode, seen: map[observerKey]observer{},
	}
	return c, nil
}

// Begin starts participating in the quorum. A sole voter is leader when it returns.
func (c *Core) Begin() error {
	// Apply the entries that are known to be committed. They may change the voters, and raft does not campaign before
	// that.
	if err := c.settle(); err != nil {
		return err
	}
	if c.node.alone() {
		// Nobody else can lead, so waiting for the election timeout would only delay the start.
		if err := c.node.campaign(); err != nil {
			return err
		}
	} else {
		// Campaigning early is safe: if a leader exists, its followers reject the pre-vote.
		c.scheduleCampaign()
	}
	c.nextTick = c.o.Now().Add(c.tickInterval())
	return c.settle()
}

func (c *Core) tickInterval() time.Duration { return c.o.Config.ElectionTimeout / ticksPerElection }

// Turn runs one event loop iteration: it ticks raft if due, drains it (persist, send, apply), proposes the requests and
// drains again. All proposals of a call share one write and fsync.
func (c *Core) Turn(requests []*Request) error {
	now := c.o.Now()
	c.lastTurn.Store(&now)
	if !now.Before(c.nextTick) {
		// Missed ticks are not made up for. After a pause, a burst of them would start an election before the waiting
		// heartbeats are read.
		c.nextTick = now.Add(c.tickInterval())
		c.ticks++
		if err := c.node.tick(); err != nil {
			return err
		}
	}
	if err := c.maybeCampaign(now); err != nil {
		return err
	}
	// Drain before proposing, so that requests are not run by a controller that the latest input has deposed.
	if err := c.settle(); err != nil {
		return err
	}
	c.lostMajority.Store(c.hasLostMajority(now))
	if err := c.maybeHandOver(now); err != nil {
		return err
	}
	if err := c.propose(now, requests); err != nil {
		return err
	}
	if err := c.maintain(now); err != nil {
		return err
	}
	return c.settle()
}

// Deadline returns when Turn must next be called if there is no input.
func (c *Core) Deadline() time.Time {
	next := c.nextTick
	if at, ok := c.machine.nextDeadline(); ok && at.Before(next) && !c.handingOver() {
		next = at
	}
	if c.campaign.triesLeft > 0 && c.campaign.next.Before(next) {
		next = c.campaign.next
	}
	return next
}

// Abandon fails all pending requests and publishes an inactive status.
func (c *Core) Abandon() {
	c.machine.pending.abandon()
	c.abandonChange()
	c.board.update(func(s *Status) {
		s.closing = true
		s.Active = false
	})
}

// Close waits for any snapshot write and closes the log. err is the failure that stopped the Core, or nil on a clean
// shutdown.
func (c *Core) Close(err error) error {
	c.snapshotter.wait()
	if err == nil {
		return c.node.store.close()
	}
	// After a failure, the state in memory may be ahead of the disk, so the commit index is not written.
	return errors.Join(err, c.node.store.log.Close())
}

// Status returns the current quorum status.
func (c *Core) Status() *Status { return c.board.get() }

// Log returns the metadata log, for reading only.
func (c *Core) Log() *log.Log { return c.node.store.log }

// Committed returns the latest committed image.
func (c *Core) Committed() *metadata.Image { return c.machine.image.Load() }

// Fetch handles an observer's Fetch received on the named listener.
func (c *Core) Fetch(ctx context.Context, req *kmsg.FetchRequest, listener string) *kmsg.FetchResponse {
	return c.observers.fetch(ctx, req, listener)
}

// FetchSnapshot handles a FetchSnapshot received on the named listener.
func (c *Core) FetchSnapshot(req *kmsg.FetchSnapshotRequest, listener string) *kmsg.FetchSnapshotResponse {
	return c.observers.fetchSnapshot(req, listener)
}

// setEndpoints sets this node's controller endpoints.
func (c *Core) setEndpoints(endpoints []metadata.VoterEndpoint) {
	c.o.Endpoints = endpoints
	c.board.update(func(s *Status) { s.Voters = c.endpoints(c.node.voters) })
}

// waitForDiskSpace blocks the voter for one retry interval on a full disk and reports whether to retry. During startup
// it returns false, so that startup fails.
func (c *Core) waitForDiskSpace() bool {
	if !c.served || c.o.Pause == nil {
		return false
	}
	// Notify once each time that the disk fills up, and not with every retry.
	if !c.full.Swap(true) && c.o.OnDiskFull != nil {
		c.o.OnDiskFull()
	}
	return c.o.Pause(diskFullRetryInterval)
}

// diskFullRetryInterval is the delay between write attempts on a full disk.
const diskFullRetryInterval = 100 * time.Millisecond

// campaignStagger separates the voters' early campaigns; campaignTries limits each voter's attempts.
const (
	campaignStagger = 50 * time.Millisecond
	campaignTries   = 20
)

// scheduleCampaign schedules a campaign ahead of the election timeout, at startup or when the leader's process has
// exited. Voters are staggered by node ID.
func (c *Core) scheduleCampaign() {
	if len(c.node.voters) == 0 {
		return // not a voter yet
	}
	// Voters that campaign at the same moment split the vote. A leader that has exited takes no turn.
	rank := 0
	for _, v := range c.node.voters {
		if v.VoterID < c.o.Identity.NodeID && raftIDOf(v) != c.node.leader {
			rank++
		}
	}
	c.campaign = earlyCampaign{
		next: c.o.Now().Add(time.Duration(rank+1) * campaignStagger), triesLeft: campaignTries,
	}
}

// maybeCampaign starts a scheduled early campaign if it is due and no leader is known.
func (c *Core) maybeCampaign(now time.Time) error {
	if c.campaign.triesLeft == 0 || now.Before(c.campaign.next) {
		return nil
	}
	c.campaign.triesLeft--
	if c.node.leader != 0 {
		// An election has succeeded, or the leader was there all along. Raft's own timeout applies from now on.
		c.campaign.triesLeft = 0
		return nil
	}
	// Try again after every other voter has had its turn.
	c.campaign.next = now.Add(time.Duration(len(c.node.voters)) * campaignStagger)
	if c.node.role != raft.StateFollower && c.node.role != raft.StatePreCandidate {
		// This voter has won the pre-vote and waits for votes. A new campaign would discard them.
		return nil
	}
	return c.node.campaign()
}

// propose runs the requests and due timer tasks, and appends their records.
func (c *Core) propose(now time.Time, requests []*Request) error {
	if !c.machine.active || c.handingOver() {
		// Fail at once, so that the callers look for the active controller.
		for _, r := range requests {
			r.Done(nil, ErrNotController)
		}
		return nil
	}
	// Requests precede timers, so that a broker whose heartbeat has arrived is not fenced.
	if err := c.machine.handle(requests, now); err != nil {
		return err
	}
	if err := c.machine.tick(now); err != nil {
		return err
	}
	if err := c.machine.confirmReads(); err != nil {
		return err
	}
	return c.settle()
}

// settle drains raft and updates the controller and the published status.
func (c *Core) settle() error {
	for {
		err := c.node.drain(readyHandlers{
			send: c.send, installed: c.installed, stateChanged: c.machine.resignIfDeposed, applied: c.applied,
			confirmed: c.machine.confirmed,
		})
		if err != nil {
			return err
		}
		if err := c.machine.verify(); err != nil {
			return err
		}
		changed := c.noteLeaderChange()
		activated, err := c.machine.activate(c.o.Now())
		if err != nil {
			return err
		}
		c.publish(changed)
		// Activation may have proposed records, which need another drain.
		if !activated && !c.node.raft.HasReady() {
			break
		}
	}
	return c.writeMirror()
}

// noteLeaderChange resets per-term state if the leader or epoch changed, and reports whether it did.
func (c *Core) noteLeaderChange() (changed bool) {
	s := c.board.get()
	leaderID := c.leaderID()
	if s.LeaderID == leaderID && s.LeaderEpoch == int32(c.node.term) && s.Leading == c.node.leading() {
		return false
	}
	// Progress that was observed under another leader says nothing about the current state.
	c.observers.forget()
	c.followers = newFollowerNotes()
	c.abandonChange()
	c.log.Info("leader of the metadata log changed", "topic", kafka.MetadataTopic, "partition", 0,
		"fromLeader", s.LeaderID,
		"toLeader", leaderID, "fromEpoch", s.LeaderEpoch, "toEpoch", c.node.term,
		"endOffset", c.node.store.runs.nextOffs, "cause", c.describeRole())
	return true
}

// describeRole says in plain words what this node does in the quorum.
func (c *Core) describeRole() string {
	switch {
	case c.node.leading():
		return "this node won the election"
	case c.node.role != raft.StateFollower:
		return "this node is asking for votes"
	case c.node.leader == raft.None:
		return "this node knows no leader"
	}
	return "another node won the election"
}

// leaderID returns the leader's node ID, or -1 if unknown.
func (c *Core) leaderID() int32 {
	if c.node.leader == 0 {
		return -1
	}
	for _, v := range c.node.voters {
		if raftIDOf(v) == c.node.leader {
			return v.VoterID
		}
	}
	return -1 // the leader was added by a change that this node has not applied yet
}

// publish updates the Status if it has changed.
func (c *Core) publish(changed bool) {
	c.endOffset.Store(c.node.store.endOffset())
	s := c.board.get()
	// A new leader does not know the high watermark until it commits an entry of its own term.
	hw := int64(-1)
	if c.machine.known() {
		hw = c.node.applied.EndOffset
	}
	unchanged := !changed && s.HighWatermark == hw && s.Active == c.machine.serving() && s.Voting == c.node.voting()
	if unchanged {
		return // each new status wakes all waiting fetches
	}
	if invariant.Enabled {
		invariant.Check(int32(c.node.term) >= s.LeaderEpoch,
			"expected the quorum epoch to stay at least %d, but it is %d",
			s.LeaderEpoch, c.node.term)
		invariant.Check(hw < 0 || hw >= s.HighWatermark,
			"expected the high watermark of the metadata log to stay at least %d, but it is %d", s.HighWatermark, hw)
		invariant.Check(!c.machine.active || c.machine.stillLeads(),
			"expected the controller of epoch %d to have resigned in epoch %d", c.machine.leadership.term, c.node.term)
	}
	if hw >= 0 {
		c.node.store.setHighWatermark(hw)
	}
	follows := c.leaderID() >= 0 && !c.node.leading()
	if c.machine.serving() || follows {
		c.served = true
	}
	c.board.update(func(s *Status) {
		s.LeaderID = c.leaderID()
		s.LeaderEpoch = int32(c.node.term)
		s.Leading = c.node.leading()
		s.HighWatermark = hw
		s.Active = c.machine.serving()
		s.Voting = c.node.voting()
		s.Voters = c.endpoints(c.node.voters)
		s.snapshots = c.snapshotter.list
	})
}

// writeMirror updates the quorum-state file with raft's term, vote and leader.
func (c *Core) writeMirror() error {
	q := metadata.QuorumState{LeaderID: c.leaderID(), LeaderEpoch: int32(c.node.term), VotedID: -1}
	for _, v := range c.node.voters {
		q.CurrentVoters = append(q.CurrentVoters, v.VoterID)
		if raftIDOf(v) == c.node.vote {
			q.VotedID = v.VoterID
		}
	}
	c.votedID.Store(q.VotedID)
	sameElection := q.LeaderID == c.mirror.LeaderID && q.LeaderEpoch == c.mirror.LeaderEpoch &&
		q.VotedID == c.mirror.VotedID
	sameVoters := slices.Equal(q.CurrentVoters, c.mirror.CurrentVoters)
	if sameElection && sameVoters {
		return nil // this is called in every turn, and a write costs an fsync
	}
	err := writeQuorumState(c.o.FS, c.node.store.dir, q)
	if log.IsFull(err) {
		return nil // raft does not depend on this file, and the next turn tries again
	}
	if err != nil {
		return err
	}
	c.mirror = q
	return nil
}

// applied handles a committed entry.
func (c *Core) applied(e committed) error {
	c.snapshotter.grew(len(e.Batch))
	if c.changed(e.Entry) && c.node.leading() {
		// The majority has changed, and the acknowledgements that pending reads wait for may never come.
		if err := c.machine.reconfirmReads(); err != nil {
			return err
		}
	}
	if c.machine.active {
		c.machine.commits.committed(e.Position.Index, c.o.Now())
	}
	return c.machine.apply(e)
}

// installed loads a snapshot installed from the leader.
func (c *Core) installed(at position) error {
	if err := c.snapshotter.reload(c.o.Now()); err != nil {
		return err
	}
	if err := c.machine.load(c.o.FS, c.node.store.dir, at); err != nil {
		return fmt.Errorf("snapshot from the leader: %w", err)
	}
	c.readKRaftVersion()
	return nil
}

// readKRaftVersion takes the finalized kraft.version from the latest snapshot's control records, if they have one.
func (c *Core) readKRaftVersion() {
	for _, rec := range c.snapshotter.head {
		if version, ok := rec.(*metadata.KRaftVersion); ok {
			c.kraftVersion.Store(int32(version.KRaftVersion))
		}
	}
}

// endpoints returns a copy of voters with this node's current endpoints.
func (c *Core) endpoints(voters []Voter) []Voter {
	out := append([]Voter(nil), voters...)
	for i := range out {
		// The voter set may be older than this node's settings.
		if out[i].VoterID == c.o.Identity.NodeID && len(c.o.Endpoints) > 0 {
			out[i].Endpoints = c.o.Endpoints
		}
	}
	return out
}
