package node

import (
	"context"
	"crypto/rand"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/backoff"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/server/lifecycle"
)

// Raft sends nothing to a controller without a vote. In Apache Kafka such a controller is an observer: it fetches the
// metadata log, registers, and describes the cluster. Tools wait for that before they add it as a voter (KIP-853).

// configuredControllers returns controller.quorum.voters and controller.quorum.bootstrap.servers.
func (s *shared) configuredControllers() ([]lifecycle.Controller, error) {
	voters, err := s.config.QuorumVoters()
	if err != nil {
		return nil, err
	}
	var controllers []lifecycle.Controller
	for _, voter := range voters {
		controllers = append(controllers, lifecycle.Controller{
			ID: voter.ID, Addr: net.JoinHostPort(voter.Host, strconv.Itoa(int(voter.Port))),
		})
	}
	servers, _ := s.config.QuorumBootstrapServers() // validated by Parse
	for _, addr := range servers {
		controllers = append(controllers, lifecycle.Controller{ID: -1, Addr: addr})
	}
	return controllers, nil
}

// observed returns what the node has fetched as an observer. The image is empty if that is nothing.
func (c *controllerPart) observed() lifecycle.Observed {
	if observe := c.observe.Load(); observe != nil {
		return (*observe)()
	}
	return lifecycle.Observed{Image: metadata.EmptyImage(), LeaderID: -1}
}

// observeWithoutVote makes the controller an observer whenever it has no vote, until ctx ends.
func (c *controllerPart) observeWithoutVote(ctx context.Context) {
	for c.awaitVoting(ctx, false) {
		observing, stop := context.WithCancel(ctx)
		var running sync.WaitGroup
		if !c.config.HasRole("broker") { // a broker fetches the metadata anyway
			running.Go(func() { c.fetchAsObserver(observing) })
		}
		running.Go(func() { c.registerAsObserver(observing) })
		c.awaitVoting(ctx, true)
		stop()
		running.Wait()
	}
}

// awaitVoting waits until Status.Voting has the wanted value. It returns false if ctx ends first.
func (c *controllerPart) awaitVoting(ctx context.Context, wanted bool) bool {
	for ctx.Err() == nil {
		status := c.host.Status()
		if status.Voting == wanted {
			return true
		}
		select {
		case <-ctx.Done():
		case <-status.Changed():
		}
	}
	return false
}

// fetchAsObserver follows the metadata log until ctx ends.
func (c *controllerPart) fetchAsObserver(ctx context.Context) {
	controllers, _ := c.configuredControllers() // connectControllers has failed if they are invalid
	follower := lifecycle.NewFollower(lifecycle.Options{
		NodeID: c.id, ClusterID: c.data.ClusterID, MetadataDirID: c.data.Identity().DirectoryID,
		Controllers: controllers, ControllerDialer: c.security.dialers.controller, Logger: c.logger,
		QuorumRequestTimeout: c.config.Duration(config.ControllerQuorumRequestTimeoutMs),
		Publish: func(image *metadata.Image, _ *metadata.Delta) error {
			c.security.acls.broker.Store(image)
			return nil
		},
	})
	c.observe.Store(new(follower.Observed))
	if err := follower.Run(ctx); err != nil {
		// The node has stored nothing of it, so it can still be added as a voter.
		c.logger.Warn("this controller without a vote has stopped following the metadata log", "cause", err)
	}
	c.observe.Store(nil)
	c.security.acls.broker.Store(nil)
}

// registerAsObserver registers a controller that has never had a vote, so that DescribeCluster lists it. A former voter
// does not register, because an operator may just have unregistered it.
func (c *controllerPart) registerAsObserver(ctx context.Context) {
	req := c.registration()
	// followMembership takes a registration with the node's own incarnation ID as proof that it has caught up as a voter.
	req.IncarnationID = kafka.NewUUID(rand.Reader)
	for pause := registerInterval; len(c.host.Status().Voters) == 0; {
		// At a lower level the registration could never be removed, and would hold back upgrades after the node has gone.
		if seen := c.observed(); seen.LeaderAddr != "" && seen.Image.MetadataVersion() >= metadata.LevelUnregisterCtl {
			if seen.Image.BrokerRemoved(c.id) || c.registerUnlessVoter(ctx, seen.LeaderAddr, req) {
				return
			}
			pause = backoff.Next(pause, registerInterval, time.Minute)
		}
		if !chans.Sleep(ctx, pause) {
			return
		}
	}
}

// registerUnlessVoter sends a registration to the leader, and reports whether it was accepted. It does not if a voter
// has this node's ID, because that voter's registration would be replaced.
func (c *controllerPart) registerUnlessVoter(
	ctx context.Context, leader string, req *kmsg.ControllerRegistrationRequest,
) bool {
	voters, err := c.peers.VotersAt(ctx, leader)
	if err != nil || slices.ContainsFunc(voters, func(v quorum.Voter) bool { return v.VoterID == c.id }) {
		return false
	}
	resp, err := c.security.requestController(ctx, leader, req)
	return err == nil && resp.(*kmsg.ControllerRegistrationResponse).ErrorCode == 0
}
