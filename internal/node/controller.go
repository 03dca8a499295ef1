package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/server/api"
)

// Identity returns the cluster, node and metadata directory IDs that identify this node in the quorum.
func (n *Node) Identity() quorum.Identity {
	return quorum.Identity{ClusterID: n.plan.ClusterID, NodeID: n.id, DirectoryID: n.plan.IDs[n.plan.MetadataDir]}
}

// connectControllers creates the transport to the other controllers.
func (n *Node) connectControllers() error {
	voters, err := n.config.QuorumVoters()
	if err != nil {
		return err
	}
	addresses := n.initialAddresses()
	for _, v := range voters {
		addresses[v.ID] = net.JoinHostPort(v.Host, strconv.Itoa(int(v.Port)))
	}
	var names []string
	for _, l := range n.config.ControllerListeners() {
		names = append(names, l.Name)
	}
	n.peers = quorum.NewPeerTransport(quorum.PeerTransportOptions{
		Identity: n.Identity(), Addresses: addresses, Listeners: names, Dialer: n.dialers.controller,
		Timeout: n.config.Duration("controller.quorum.request.timeout.ms"), ErrorCode: server.ErrorCode,
		Logger: n.logger,
	})
	n.onStop(n.peers.Close)
	return nil
}

// staticVoters returns the IDs in controller.quorum.voters, or this node's ID if that is empty.
func (n *Node) staticVoters() ([]int32, error) {
	voters, err := n.config.QuorumVoters()
	if err != nil {
		return nil, err
	}
	if len(voters) == 0 {
		return []int32{n.id}, nil
	}
	var ids []int32
	for _, v := range voters {
		ids = append(ids, v.ID)
	}
	if !slices.Contains(ids, n.id) {
		return nil,
			fmt.Errorf("node %d has the controller role but is not in controller.quorum.voters: add %d@host:port there, on every node, or leave controller out of process.roles",
				n.id, n.id)
	}
	return ids, nil
}

// formatQuorum formats a new metadata directory. With several static voters it only marks the directory, and formQuorum
// completes it.
func (n *Node) formatQuorum(dir string, id kafka.UUID) error {
	if slices.ContainsFunc(n.initialVoters, func(v quorum.Voter) bool { return v.VoterID != n.id }) {
		return n.formatWithInitialVoters(dir)
	}
	voters, err := n.staticVoters()
	if err != nil {
		return err
	}
	if len(voters) > 1 {
		if n.config.String("cluster.id") == "" {
			return errors.New("a quorum of several voters requires a cluster ID: set cluster.id to the same value on each, for example cluster.id=my-cluster")
		}
		if err := quorum.MarkForming(n.fs, dir); err != nil || len(n.bootstrap.Credentials) == 0 {
			return err
		}
		return quorum.WriteBootstrap(quorum.FormatOptions{FS: n.fs, Dir: dir, Bootstrap: n.bootstrap.Records()})
	}
	if n.joinsDynamicQuorum() {
		if n.config.String("cluster.id") == "" {
			return errors.New("controller.quorum.bootstrap.servers names several controllers: format the first with `stele storage format --standalone`, and set cluster.id on the others to the id that it prints")
		}
		return n.writeNoVoter(dir, id)
	}
	self := quorum.Voter{
		VoterID: n.id, VoterDirectoryID: id, Endpoints: n.controllerEndpoints(),
		KRaftVersionFeature: metadata.VersionRange{Min: 0, Max: 1},
	}
	return n.writeQuorum(dir, id, []quorum.Voter{self})
}

// joinsDynamicQuorum reports whether a new controller waits to be added to a quorum (KIP-853) instead of bootstrapping
// one, which would create several clusters with one ID. One bootstrap server without cluster.id is Kafka's stock
// single-node configuration, and does bootstrap.
func (n *Node) joinsDynamicQuorum() bool {
	servers := len(n.config.List("controller.quorum.bootstrap.servers"))
	static := len(n.config.List("controller.quorum.voters")) > 0
	switch o := n.opts.Format; {
	case static || o.Standalone || len(n.initialVoters) == 1:
		return false
	case o.NoInitialControllers:
		return true
	}
	return servers > 1 || (servers == 1 && n.config.String("cluster.id") != "")
}

func (n *Node) writeNoVoter(dir string, id kafka.UUID) error {
	return quorum.FormatNoVoter(quorum.FormatOptions{
		FS: n.fs, Dir: dir, Identity: quorum.Identity{ClusterID: n.plan.ClusterID, NodeID: n.id, DirectoryID: id},
		Bootstrap: n.bootstrap.Records(),
	})
}

// voteAdvice explains to an operator how a controller without a vote gets one.
func (n *Node) voteAdvice() string {
	advice := fmt.Sprintf("this controller has no vote: if voter %d lost its directory at this address, a healthy "+
		"majority replaces it within seconds; otherwise run `stele cluster voters add %s`", n.id, n.ownController())
	if n.joinsDynamicQuorum() {
		advice += "; the first controller of a cluster is formatted with `stele storage format --standalone`, or all " +
			"first controllers with --initial-controllers; a container takes these options in STORAGE_FORMAT_ARGS"
	}
	return advice
}

// awaitQuorum waits, on a node with both roles, until the quorum has a leader. The registration timeout must not end
// the process before that: voters that start later need this one for a majority.
func (n *Node) awaitQuorum(ctx context.Context) error {
	for n.host != nil {
		known, changed := n.broker.ControllerKnown()
		if known || n.host.Status().LeaderID >= 0 {
			break
		}
		select {
		case <-changed:
		case <-n.host.Status().Changed():
		case err := <-n.failed:
			return err
		case err := <-n.broker.Failed():
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

func (n *Node) writeQuorum(dir string, id kafka.UUID, voters []quorum.Voter) error {
	return quorum.Format(quorum.FormatOptions{
		FS: n.fs, Dir: dir, Identity: quorum.Identity{ClusterID: n.plan.ClusterID, NodeID: n.id, DirectoryID: id},
		Voters: voters, Bootstrap: n.bootstrap.Records(),
	})
}

// formatAsObserver formats the controller without a vote, because the existing quorum lists this node with a lost
// directory.
func (n *Node) formatAsObserver(why error) error {
	dir := n.plan.MetadataDir
	err := n.writeNoVoter(dir, n.plan.IDs[dir])
	if err == nil {
		err = quorum.Formed(n.fs, dir)
	}
	if err != nil {
		return err
	}
	n.logger.Warn("metadata directory is not in the voter set; starting without a vote", "node", n.id, "cause", why)
	return nil
}

// ownController returns this controller's advertised address.
func (n *Node) ownController() string {
	for _, e := range n.controllerEndpoints() {
		return net.JoinHostPort(e.Host, strconv.Itoa(int(e.Port)))
	}
	return ""
}

// formQuorum completes the format of a new multi-voter quorum, after waiting for every voter's identity.
func (n *Node) formQuorum(ctx context.Context) error {
	if n.unstarted {
		if err := n.leaveUnstarted(ctx); err != nil {
			return err
		}
	}
	dir := n.plan.MetadataDir
	forming, err := quorum.Forming(n.fs, dir)
	if err != nil || !forming {
		return err
	}
	ids, err := n.formingVoters()
	if err != nil {
		return err
	}
	if n.bootstrap, err = quorum.ReadBootstrap(n.fs, dir); err != nil {
		return err
	}
	n.logger.Info("forming the quorum", "cluster", n.plan.ClusterID, "node", n.id,
		"directory", n.plan.IDs[dir].String(), "voters", ids)
	voters, err := n.peers.Form(ctx, ids, n.waitingForVoters)
	n.readiness.NotMet(readyStarted, "has not been reached yet")
	var emptied *quorum.EmptiedDiskError
	if errors.As(err, &emptied) {
		return n.formatAsObserver(err)
	}
	if err != nil {
		return err
	}
	if err := n.writeQuorum(dir, n.plan.IDs[dir], voters); err != nil {
		return err
	}
	n.peers.MarkWritten()
	if err := quorum.Formed(n.fs, dir); err != nil {
		return err
	}
	n.logger.Info("formatted quorum state", "cluster", n.plan.ClusterID, "node", n.id, "metadataDir", dir,
		"voters", ids)
	return nil
}

func (n *Node) controllerEndpoints() []metadata.VoterEndpoint {
	var endpoints []metadata.VoterEndpoint
	for _, l := range n.config.AdvertisedControllers() {
		l = n.bound(l)
		endpoints = append(endpoints, metadata.VoterEndpoint{Name: l.Name, Host: l.Host, Port: l.Port})
	}
	return endpoints
}

func (n *Node) startQuorum(ctx context.Context) error {
	if err := n.formQuorum(ctx); err != nil {
		return err
	}
	host, err := quorum.Open(quorum.Options{
		FS: n.fs, Now: n.opts.Now, Dir: n.plan.MetadataDir, Identity: n.Identity(),
		Controller: controller.Options{NodeID: n.id, ClusterID: n.plan.ClusterID, Static: n.config,
			MemoryLimit: n.opts.MemoryLimit, Rand: mathrand.New(mathrand.NewPCG(mathrand.Uint64(), mathrand.Uint64()))},
		Config: quorum.Config{
			SegmentBytes: int32(n.config.Int("metadata.log.segment.bytes")),
			SegmentMs:    n.config.Long("metadata.log.segment.ms"),
			Snapshots: quorum.SnapshotRules{
				BytesBetween: n.config.Long("metadata.log.max.record.bytes.between.snapshots"),
				MaxInterval:  zeroAsDisabled(n.config.Duration("metadata.log.max.snapshot.interval.ms")),
				// SnapshotRules treats zero as the default; the smallest positive value retains nothing either.
				RetentionBytes: cmp.Or(n.config.Long("metadata.max.retention.bytes"), 1),
				Retention:      cmp.Or(n.config.Duration("metadata.max.retention.ms"), 1),
			},
			ElectionTimeout: n.config.Duration("controller.quorum.election.timeout.ms"),
		},
		Endpoints: n.controllerEndpoints(), Transport: n.peers, ErrorCode: server.ErrorCode, Logger: n.logger,
		OnDiskFull: n.releaseReserve,
	})
	if err != nil {
		return err
	}
	if err := n.peers.CheckNoTwin(ctx, host.Status()); err != nil {
		return errors.Join(err, host.Close())
	}
	if err := n.peers.CheckNotSuperseded(ctx, host.Status()); err != nil {
		return errors.Join(err, host.Close())
	}
	voters := host.Status().Voters
	alone := len(voters) == 1 && voters[0].VoterID == n.id
	if alone && host.Status().LeaderEpoch == 0 {
		servers, _ := n.config.QuorumBootstrapServers() // validated by Parse
		if err := n.peers.CheckNoOtherQuorum(ctx, servers); err != nil {
			return errors.Join(err, host.Close())
		}
	}
	n.host = host
	n.acls.starting.Store(host)
	if len(voters) == 0 {
		n.logger.Info("controller started without a vote", "advice", n.voteAdvice())
	}
	n.readiness.NotMet(readyVoter, n.voteAdvice())
	n.peers.Attach(host)
	host.Start()
	var watching sync.WaitGroup
	watching.Go(func() {
		<-host.Done()
		if err := host.Err(); err != nil {
			n.fail(fmt.Errorf("the metadata log in %s: %w", n.plan.MetadataDir, err))
		}
	})
	n.onStop(func() {
		if err := host.Close(); err != nil {
			n.logger.Error("the quorum was not closed cleanly", "cause", err)
		}
		watching.Wait()
	})
	n.image.Store(new(host.Committed))
	n.controllerAPI.Open(host, server.ControllerNode{
		ID: n.id, Config: n.config, OwnBroker: n.ownBroker(), Logger: n.logger, LogLevel: n.opts.LogLevel,
		Dial: n.opts.Dial, Reach: n.peers.Reach, CheckSecurity: n.checkSecurityChange,
	})
	if alone {
		if err := host.WaitActive(ctx); err != nil {
			return err
		}
		if err := n.controllerAPI.Register(ctx, n.controllerRegistration()); err != nil {
			return err
		}
		n.readiness.Met(readyVoter)
	}
	// Register in the background: voters that start later need this node to be running.
	joining, cancel := context.WithCancel(context.Background())
	var done sync.WaitGroup
	done.Go(func() { n.followMembership(joining) })
	n.onStop(func() {
		cancel()
		done.Wait()
	})
	return nil
}

// followMembership registers this controller once it votes, and keeps the readiness condition for its vote up to date.
//
// The registration is appended after the change that made this node a voter was committed. When the node has applied
// it, every voter with a longer log knows that change too, so the quorum survives the loss of another voter.
func (n *Node) followMembership(ctx context.Context) {
	markJoined := sync.OnceFunc(func() { close(n.joined) })
	advice, logged := n.voteAdvice(), ""
	accepted := false // the leader has committed the registration
	for {
		status := n.host.Status()
		retry := time.After(registerInterval)
		var err error
		switch {
		case !status.Voting:
			n.readiness.NotMet(readyVoter, advice)
			if len(status.Voters) == 0 && n.config.Bool("controller.quorum.auto.join.enable") {
				err = n.requestVote(ctx)
			}
		case n.controllerRegistered(status):
			n.acls.controller.Store(n.host)
			n.readiness.Met(readyVoter)
			markJoined()
			retry, accepted = nil, false
		default:
			n.readiness.NotMet(readyVoter, "has not caught up with an active controller: a majority of the voters "+
				"must be running, and `stele cluster voters list` must show this node's directory; if it shows "+
				"another, empty this node's metadata directory and restart it")
			if !accepted {
				err = n.registerWithLeader(ctx)
				accepted = err == nil && n.host.Committed().MetadataVersion() >= metadata.LevelControllerRecords
			}
		}
		if err != nil && err.Error() != logged && ctx.Err() == nil {
			logged = err.Error()
			if errors.Is(err, kerr.ClusterAuthorizationFailed) {
				n.logger.Error("the active controller denied this controller's request", "cause",
					"add the principals of all controllers to super.users on all controllers")
			} else {
				n.logger.Debug("not registered with the active controller yet", "cause", err)
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-n.host.Done():
			return
		case <-status.Changed():
		case <-retry:
		}
	}
}

// controllerRegistered reports whether this node has applied its own registration. Before KIP-919 there is none, and a
// known leader is enough.
func (n *Node) controllerRegistered(status *quorum.Status) bool {
	image := n.host.Committed()
	if level := image.MetadataVersion(); level < metadata.LevelControllerRecords {
		return level > 0 && status.LeaderID >= 0
	}
	c, ok := image.Controller(n.id)
	return ok && c.IncarnationID == n.incarnation
}

// requestVote sends AddRaftVoter for this node to a random bootstrap server (KIP-853). Only the leader accepts it, and
// only if no voter has this node id.
func (n *Node) requestVote(ctx context.Context) error {
	servers, _ := n.config.QuorumBootstrapServers() // validated by Parse
	if len(servers) == 0 {
		return nil
	}
	self := n.Identity()
	req := kmsg.NewPtrAddRaftVoterRequest()
	req.ClusterID, req.VoterID, req.VoterDirectoryID = &self.ClusterID, self.NodeID, self.DirectoryID
	for _, e := range n.controllerEndpoints() {
		req.Listeners = append(req.Listeners,
			kmsg.AddRaftVoterRequestListener{Name: e.Name, Host: e.Host, Port: e.Port})
	}
	resp, err := n.requestController(ctx, servers[mathrand.IntN(len(servers))], req)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(resp.(*kmsg.AddRaftVoterResponse).ErrorCode)
}

// requestController sends one request to the controller at addr, over a new connection.
func (n *Node) requestController(ctx context.Context, addr string, req kmsg.Request) (kmsg.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, n.config.Duration("controller.quorum.request.timeout.ms"))
	defer cancel()
	conn, err := n.dialers.controller.Dial(ctx, addr, wire.DialOptions{ClientID: fmt.Sprint("controller-", n.id)})
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	return conn.Request(ctx, req)
}

// registerInterval is the retry interval of controller registration.
const registerInterval = 200 * time.Millisecond

// registerWithLeader sends this controller's registration to the active one.
func (n *Node) registerWithLeader(ctx context.Context) error {
	status := n.host.Status()
	if status.Active {
		return n.controllerAPI.Register(ctx, n.controllerRegistration())
	}
	addr := n.peers.LeaderAddress(status)
	if addr == "" {
		return errors.New("the quorum has no leader")
	}
	resp, err := n.requestController(ctx, addr, n.controllerRegistration())
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(resp.(*kmsg.ControllerRegistrationResponse).ErrorCode)
}

// controllerRegistration builds this node's ControllerRegistration request (KIP-919).
func (n *Node) controllerRegistration() *kmsg.ControllerRegistrationRequest {
	req := kmsg.NewPtrControllerRegistrationRequest()
	req.ControllerID, req.IncarnationID = n.id, n.incarnation
	for _, l := range n.config.AdvertisedControllers() {
		l = n.bound(l)
		protocol, _ := n.config.SecurityProtocol(l.Name)
		one := kmsg.NewControllerRegistrationRequestListener()
		one.Name, one.Host, one.Port, one.SecurityProtocol = l.Name, l.Host, l.Port, int16(protocol)
		req.Listeners = append(req.Listeners, one)
	}
	for _, f := range metadata.SupportedFeatures() {
		one := kmsg.NewControllerRegistrationRequestFeature()
		one.Name, one.MinSupportedVersion, one.MaxSupportedVersion = f.Name, f.Min, f.Max
		req.Features = append(req.Features, one)
	}
	return req
}

// releaseReserve shrinks the reserve file when the metadata log runs out of disk space.
func (n *Node) releaseReserve() {
	if n.dirs.ReleaseBallast(n.plan.MetadataDir) {
		n.logger.Warn("disk is full; released part of the reserve file for the metadata log", "dir", n.plan.MetadataDir)
	}
}

// lastFetchTimeout is how long the only voter delays its shutdown for brokers that do not fetch the metadata.
const lastFetchTimeout = 2 * time.Second

// awaitBrokersAsOnlyVoter lets the other brokers fetch the records of this node's controlled shutdown, which no other
// controller could serve. A leader that missed them would keep this broker in its ISRs, and writes with acks=all would
// wait until the node is back.
func (n *Node) awaitBrokersAsOnlyVoter() {
	if n.host == nil {
		return
	}
	if status := n.host.Status(); !status.Active || len(status.Voters) > 1 {
		return
	}
	var others []int32
	for id, b := range n.host.Committed().Brokers().All() {
		if id != n.id && !b.Fenced {
			others = append(others, id)
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), lastFetchTimeout)
	defer cancel()
	if err := n.host.WaitObserved(ctx, others); err != nil {
		n.logger.Warn("stopping the only voter before all brokers know of its shutdown", "cause", err)
	}
}
