package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/control/balancer"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/server/api"
	"github.com/stelelog/stele/internal/server/lifecycle"
)

// controllerPart runs the controller role: the node's member of the metadata quorum, and its registration there.
type controllerPart struct {
	*shared
	security *securityPart

	// These are nil without the controller role.
	api      *api.ControllerAPI
	peers    *quorum.PeerTransport
	host     *quorum.Host
	balancer *balancer.Balancer

	// observe returns the metadata that the node fetches as an observer: through its broker, or else while it has no vote.
	observe atomic.Pointer[func() lifecycle.Observed]

	joined chan struct{} // closed when the node first becomes a voter; immediately on a broker-only node
}

// connectControllers creates the transport to the other controllers.
func (c *controllerPart) connectControllers() error {
	voters, err := c.config.QuorumVoters()
	if err != nil {
		return err
	}
	addresses := c.data.InitialVoterAddresses()
	for _, v := range voters {
		addresses[v.ID] = net.JoinHostPort(v.Host, strconv.Itoa(int(v.Port)))
	}
	var names []string
	for _, l := range c.config.ControllerListeners() {
		names = append(names, l.Name)
	}
	servers, _ := c.config.QuorumBootstrapServers() // validated by Parse
	c.peers = quorum.NewPeerTransport(quorum.PeerTransportOptions{
		Identity: c.data.Identity(), Addresses: addresses, Listeners: names, Dialer: c.security.dialers.controller,
		Timeout: c.config.Duration(config.ControllerQuorumRequestTimeoutMs), ErrorCode: api.ErrorCode,
		Dynamic: len(voters) == 0, BootstrapServers: servers, Logger: c.logger,
	})
	c.onStop(c.peers.Close)
	return nil
}

// voteAdvice explains to an operator how a controller without a vote gets one.
func (c *controllerPart) voteAdvice() string {
	advice := fmt.Sprintf("this controller has no vote: if voter %d lost its directory at this address, a healthy "+
		"majority replaces it within seconds; otherwise run `stele quorum add %s`", c.id,
		c.addresses.Controller())
	if c.data.JoinsDynamicQuorum() {
		advice += "; the first controller of a cluster is formatted with `stele storage format --standalone`, or all " +
			"first controllers with --initial-controllers; a container takes these options in STORAGE_FORMAT_ARGS"
	}
	return advice
}

func (c *controllerPart) start(ctx context.Context) error {
	setState := func(state string) { c.readiness.NotMet(readyStarted, state) }
	if err := c.data.FormQuorum(ctx, c.peers, setState); err != nil {
		return err
	}
	host, err := quorum.Open(quorum.Options{
		FS: c.watchdog.FS(), Now: c.opts.Now, Dir: c.data.MetadataDir, Identity: c.data.Identity(),
		Controller: controller.Options{NodeID: c.id, ClusterID: c.data.ClusterID, Static: c.config,
			Clocks: &c.clocks, MemoryLimit: c.opts.MemoryLimit, Rand: mathrand.New(mathrand.NewPCG(mathrand.Uint64(), mathrand.Uint64()))},
		Config: quorum.Config{
			SegmentBytes: int32(c.config.Int(config.MetadataLogSegmentBytes)),
			SegmentMs:    c.config.Long(config.MetadataLogSegmentMs),
			Snapshots: quorum.SnapshotRules{
				BytesBetween: c.config.Long(config.MetadataLogMaxRecordBytesBetweenSnapshots),
				MaxInterval:  zeroAsDisabled(c.config.Duration(config.MetadataLogMaxSnapshotIntervalMs)),
				// SnapshotRules treats zero as the default; the smallest positive value retains nothing either.
				RetentionBytes: cmp.Or(c.config.Long(config.MetadataMaxRetentionBytes), 1),
				Retention:      cmp.Or(c.config.Duration(config.MetadataMaxRetentionMs), 1),
			},
			ElectionTimeout: c.config.Duration(config.ControllerQuorumElectionTimeoutMs),
		},
		Endpoints: c.addresses.ControllerEndpoints(), Transport: c.peers, ErrorCode: api.ErrorCode,
		Logger: c.logger, Ledger: c.ledger, OnDiskFull: c.releaseReserve,
	})
	if err != nil {
		return err
	}
	if err := c.peers.CheckNoTwin(ctx, host.Status()); err != nil {
		return errors.Join(err, host.Close())
	}
	if err := c.peers.CheckNotSuperseded(ctx, host.Status()); err != nil {
		return errors.Join(err, host.Close())
	}
	voters := host.Status().Voters
	alone := len(voters) == 1 && voters[0].VoterID == c.id
	if alone && host.Status().LeaderEpoch == 0 {
		servers, _ := c.config.QuorumBootstrapServers() // validated by Parse
		if err := c.peers.CheckNoOtherQuorum(ctx, servers); err != nil {
			return errors.Join(err, host.Close())
		}
	}
	c.host = host
	c.security.acls.starting.Store(host)
	if len(voters) == 0 {
		c.logger.Info("controller started without a vote", "advice", c.voteAdvice())
	}
	c.readiness.NotMet(readyVoter, c.voteAdvice())
	c.peers.Attach(host)
	host.Start()
	var watching sync.WaitGroup
	watching.Go(func() {
		<-host.Done()
		if err := host.Err(); err != nil {
			c.fail(fmt.Errorf("the metadata log in %s: %w", c.data.MetadataDir, err))
		}
	})
	c.onStop(func() {
		if err := host.Close(); err != nil {
			c.logger.Error("the quorum was not closed cleanly", "cause", err)
		}
		watching.Wait()
	})
	c.image.Store(new(host.Committed))
	c.startBalancer()
	c.api.Open(host, api.ControllerNode{
		ID: c.id, Config: c.config, OwnBroker: c.ownBroker(), Logger: c.logger, LogLevel: c.opts.LogLevel,
		Dial: c.opts.Dial, Reach: c.peers.Reach, CheckSecurity: c.security.checkSecurityChange, Balancer: c.balancer,
		Observed: c.observed,
	})
	if alone {
		if err := host.WaitActive(ctx); err != nil {
			return err
		}
		if err := c.api.Register(ctx, c.registration()); err != nil {
			return err
		}
		c.readiness.Met(readyVoter)
	}
	// Register in the background: voters that start later need this node to be running.
	c.runUntilStop(c.followMembership, c.observeWithoutVote)
	return nil
}

// startBalancer starts the balancer, which acts whenever this controller is the active one.
func (c *controllerPart) startBalancer() {
	c.balancer = balancer.New(balancer.Options{NodeID: c.id, Static: c.config, Logger: c.logger, Ledger: c.ledger})
	c.runUntilStop(func(ctx context.Context) { c.balancer.Run(ctx, c.host) })
}

// catchUpAdvice explains to an operator for which nodes a voter waits until it has heard from an active controller.
func (c *controllerPart) catchUpAdvice(voters []quorum.Voter) string {
	var others []string
	for _, v := range voters {
		if v.VoterID == c.id {
			continue
		}
		name := fmt.Sprint("node ", v.VoterID)
		if len(v.Endpoints) > 0 {
			name += " at " + net.JoinHostPort(v.Endpoints[0].Host, fmt.Sprint(v.Endpoints[0].Port))
		}
		others = append(others, name)
	}
	if len(others) == 0 {
		return "this node is starting its controller"
	}
	return "this node is waiting for " + strings.Join(others, " and ") + ", because it needs more than half of the " +
		"controllers: check that those nodes run, and that no firewall blocks these ports; if most nodes have new " +
		"addresses, every voter must start; if `stele quorum list` shows another directory for this node, empty this " +
		"node's metadata directory and restart it"
}

// followMembership registers this controller once it votes, and keeps the readiness condition for its vote up to date.
//
// The registration is appended after the change that made this node a voter was committed. When the node has applied
// it, every voter with a longer log knows that change too, so the quorum survives the loss of another voter.
func (c *controllerPart) followMembership(ctx context.Context) {
	markJoined := sync.OnceFunc(func() { close(c.joined) })
	advice, logged := c.voteAdvice(), ""
	accepted := false // the leader has committed the registration
	for {
		status := c.host.Status()
		retry := time.After(registerInterval)
		var err error
		switch {
		case !status.Voting:
			c.readiness.NotMet(readyVoter, advice)
			if len(status.Voters) == 0 && c.config.Bool(config.ControllerQuorumAutoJoinEnable) {
				err = c.requestVote(ctx)
			}
		case c.registered(status):
			c.security.acls.controller.Store(c.host)
			c.readiness.Met(readyVoter)
			markJoined()
			retry, accepted = nil, false
		default:
			c.readiness.NotMet(readyVoter, c.catchUpAdvice(status.Voters))
			if !accepted {
				err = c.registerWithLeader(ctx)
				accepted = err == nil && c.host.Committed().MetadataVersion() >= metadata.LevelControllerRecords
			}
		}
		if err != nil && err.Error() != logged && ctx.Err() == nil {
			logged = err.Error()
			if errors.Is(err, kerr.ClusterAuthorizationFailed) {
				c.logger.Error("the active controller denied this controller's request", "cause",
					"add the principals of all controllers to super.users on all controllers")
			} else {
				c.logger.Debug("not registered with the active controller yet", "cause", err)
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-c.host.Done():
			return
		case <-status.Changed():
		case <-retry:
		}
	}
}

// registered reports whether this node has applied its own registration. Before KIP-919 there is none, and a
// known leader is enough.
func (c *controllerPart) registered(status *quorum.Status) bool {
	image := c.host.Committed()
	if level := image.MetadataVersion(); level < metadata.LevelControllerRecords {
		return level > 0 && status.LeaderID >= 0
	}
	registration, ok := image.Controller(c.id)
	return ok && registration.IncarnationID == c.incarnation
}

// requestVote sends AddRaftVoter for this node to a random bootstrap server (KIP-853). Only the leader accepts it, and
// only if no voter has this node id.
func (c *controllerPart) requestVote(ctx context.Context) error {
	servers, _ := c.config.QuorumBootstrapServers() // validated by Parse
	if len(servers) == 0 {
		return nil
	}
	self := c.data.Identity()
	req := kmsg.NewPtrAddRaftVoterRequest()
	req.ClusterID, req.VoterID, req.VoterDirectoryID = &self.ClusterID, self.NodeID, self.DirectoryID
	for _, e := range c.addresses.ControllerEndpoints() {
		req.Listeners = append(req.Listeners,
			kmsg.AddRaftVoterRequestListener{Name: e.Name, Host: e.Host, Port: e.Port})
	}
	resp, err := c.security.requestController(ctx, servers[mathrand.IntN(len(servers))], req)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(resp.(*kmsg.AddRaftVoterResponse).ErrorCode)
}

// registerInterval is the retry interval of controller registration.
const registerInterval = 200 * time.Millisecond

// registerWithLeader sends this controller's registration to the active one.
func (c *controllerPart) registerWithLeader(ctx context.Context) error {
	status := c.host.Status()
	if status.Active {
		return c.api.Register(ctx, c.registration())
	}
	addr := c.peers.LeaderAddress(status)
	if addr == "" {
		return errors.New("the quorum has no leader")
	}
	resp, err := c.security.requestController(ctx, addr, c.registration())
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(resp.(*kmsg.ControllerRegistrationResponse).ErrorCode)
}

// registration builds this node's ControllerRegistration request (KIP-919).
func (c *controllerPart) registration() *kmsg.ControllerRegistrationRequest {
	req := kmsg.NewPtrControllerRegistrationRequest()
	req.ControllerID, req.IncarnationID = c.id, c.incarnation
	for _, l := range c.config.AdvertisedControllers() {
		l = c.addresses.Listener(l)
		protocol, _ := c.config.SecurityProtocol(l.Name)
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
func (c *controllerPart) releaseReserve() {
	if c.dirs.ReleaseBallast(c.data.MetadataDir) {
		c.logger.Warn("disk is full; released part of the reserve file for the metadata log", "dir", c.data.MetadataDir)
	}
}

// lastFetchTimeout is how long the only voter delays its shutdown for brokers that do not fetch the metadata.
const lastFetchTimeout = 2 * time.Second

// awaitBrokersAsOnlyVoter lets the other brokers fetch the records of this node's controlled shutdown, which no other
// controller could serve. A leader that missed them would keep this broker in its ISRs, and writes with acks=all would
// wait until the node is back.
func (c *controllerPart) awaitBrokersAsOnlyVoter() {
	if c.host == nil {
		return
	}
	if status := c.host.Status(); !status.Active || len(status.Voters) > 1 {
		return
	}
	var others []int32
	for id, b := range c.host.Committed().Brokers().All() {
		if id != c.id && !b.Fenced {
			others = append(others, id)
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), lastFetchTimeout)
	defer cancel()
	if err := c.host.WaitObserved(ctx, others); err != nil {
		c.logger.Warn("stopping the only voter before all brokers know of its shutdown", "cause", err)
	}
}

// ownBroker returns the node ID if the node has the broker role, and otherwise -1.
func (c *controllerPart) ownBroker() int32 {
	if c.config.HasRole("broker") {
		return c.id
	}
	return -1
}
