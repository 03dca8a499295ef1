package api

import (
	"context"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
)

// addVoter adds a controller to the quorum (KIP-853). The controller must be reachable and confirm its identity, so
// that a mistyped id cannot break the majority. The response always waits for the commit.
func (a *ControllerAPI) addVoter(r *network.Request) (kmsg.Response, error) {
	req := r.Msg.(*kmsg.AddRaftVoterRequest)
	if err := a.mayChangeVoters(r, req.ClusterID, req.VoterID, req.VoterDirectoryID); err != nil {
		return nil, err
	}
	if !slices.ContainsFunc(req.Listeners, func(l kmsg.AddRaftVoterRequestListener) bool {
		return l.Name == r.Listener
	}) {
		return nil, &controller.Error{
			Err: controller.ErrInvalidRequest, Message: "the voter has no endpoint for listener " + r.Listener,
		}
	}
	voter := quorum.Voter{
		VoterID: req.VoterID, VoterDirectoryID: req.VoterDirectoryID,
		KRaftVersionFeature: metadata.VersionRange{Min: 0, Max: 1},
	}
	for _, l := range req.Listeners {
		voter.Endpoints = append(voter.Endpoints, metadata.VoterEndpoint{Name: l.Name, Host: l.Host, Port: l.Port})
	}
	ctx, cancel := context.WithTimeout(r.DetachedContext(), time.Duration(max(req.TimeoutMillis, 0))*time.Millisecond)
	defer cancel()
	for _, known := range a.host.Status().Voters {
		if known.VoterID == voter.VoterID {
			return nil, quorum.ErrDuplicateVoter
		}
	}
	if err := a.node.Reach(ctx, voter); err != nil {
		return nil, err
	}
	return req.ResponseKind(), a.host.AddVoter(ctx, voter)
}

// removeVoter removes a controller from the quorum, whether or not it is running.
func (a *ControllerAPI) removeVoter(r *network.Request) (kmsg.Response, error) {
	req := r.Msg.(*kmsg.RemoveRaftVoterRequest)
	if err := a.mayChangeVoters(r, req.ClusterID, req.VoterID, req.VoterDirectoryID); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(r.DetachedContext(), voterTimeout)
	defer cancel()
	return req.ResponseKind(), a.host.RemoveVoter(ctx, req.VoterID, req.VoterDirectoryID)
}

// voterTimeout bounds the wait for the commit of a removal, whose request has no timeout of its own.
const voterTimeout = 15 * time.Second

func (a *ControllerAPI) mayChangeVoters(r *network.Request, clusterID *string, id int32, dir kafka.UUID) error {
	switch {
	case !authorizeCluster(r, security.Alter):
		return kerr.ClusterAuthorizationFailed
	case clusterID != nil && *clusterID != a.clusterID:
		return quorum.ErrInconsistentClusterID
	case !a.host.Status().Active:
		return quorum.ErrNotLeaderOrFollower
	case id < 0 || dir == kafka.UUID{}:
		return &controller.Error{
			Err: controller.ErrInvalidRequest, Message: "a voter requires a node id and a directory id",
		}
	}
	return nil
}
