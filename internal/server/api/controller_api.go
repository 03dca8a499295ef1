package api

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"net"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/control/balancer"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/server/network"
)

// ControllerAPI serves controller listeners: broker registration and heartbeats, metadata log fetches, and direct or
// forwarded administrative requests.
type ControllerAPI struct {
	opened      chan struct{}
	clusterID   string
	host        *quorum.Host
	node        ControllerNode
	watch       *brokerWatch
	forwardable map[int16]controllerHandler
	forwarders  forwarders
	adminSlot   chan struct{} // held by the administrative request that is queued for the controller
}

// ControllerNode describes the node that hosts a controller.
type ControllerNode struct {
	// ID and Config are the node's id and static configuration. A nil Config means all defaults.
	ID     int32
	Config *config.Broker
	// OwnBroker is the id of the broker in this process, or -1. Its previous incarnation is known to be dead, because
	// this process holds the directory locks.
	OwnBroker int32
	Logger    *slog.Logger   // nil discards messages
	LogLevel  *slog.LevelVar // see Node
	Dial      rpc.DialFunc   // probes broker listeners; nil uses TCP
	// Reach verifies that a prospective voter is running. If it is nil, AddRaftVoter always fails.
	Reach         func(context.Context, quorum.Voter) error
	CheckSecurity SecurityCheck
	// Balancer takes the brokers' load reports and provides its status. It may be nil.
	Balancer *balancer.Balancer
	// Observed returns the metadata that the node fetches while it has no vote. It may be nil.
	Observed func() lifecycle.Observed
}

// NewControllerAPI returns a ControllerAPI whose requests wait until Open is called.
func NewControllerAPI(clusterID string) *ControllerAPI {
	return &ControllerAPI{
		opened: make(chan struct{}), clusterID: clusterID, watch: newBrokerWatch(), adminSlot: make(chan struct{}, 1),
		forwardable: forwardableHandlers(),
	}
}

// Close stops the background broker probes and waits for them.
func (a *ControllerAPI) Close() { a.watch.close() }

// PeerClosed starts a liveness check of any broker that sent heartbeats on the closed connection. It does not block.
func (a *ControllerAPI) PeerClosed(closed network.PeerClosed) {
	select {
	case <-a.opened:
		a.brokerMayBeDead(closed.ConnID)
	default: // no request has been served yet
	}
}

// Open starts serving requests with host. It must be called once.
func (a *ControllerAPI) Open(host *quorum.Host, node ControllerNode) {
	if node.Logger == nil {
		node.Logger = slog.New(slog.DiscardHandler)
	}
	if node.Dial == nil {
		node.Dial = (&net.Dialer{}).DialContext
	}
	if node.LogLevel == nil {
		node.LogLevel = new(slog.LevelVar)
	}
	if node.Config == nil {
		node.Config = config.Defaults()
	}
	if node.Reach == nil {
		node.Reach = func(context.Context, quorum.Voter) error { return quorum.ErrVoterUnreachable }
	}
	a.host, a.node = host, node
	close(a.opened)
	a.watch.start(a.followActivity)
}

func (a *ControllerAPI) respond(r *network.Request, handle controllerHandler) network.Response {
	before := a.host.Committed()
	resp, err := handle(a, r)
	if errors.Is(err, errUnknownElement) {
		return network.CloseConnection(err)
	}
	if err != nil {
		resp = failedResponse(r.Msg, err)
	}
	recordChanges(r, before, a.host.Committed().Offset(), resp)
	response := network.Reply(resp)
	if throttled, ok := resp.(kmsg.ThrottleResponse); ok {
		wait, _ := throttled.Throttle()
		response = response.Muting(time.Duration(wait) * time.Millisecond)
	}
	return response
}

// do runs one request on the controller. T is its reply.
//
// Administrative requests enter the controller's queue one at a time. They run on the goroutine that drives raft, and a
// batch of large ones would delay its heartbeats until another controller is elected. The slot is not held while the
// records are replicated.
func do[T any](
	a *ControllerAPI, r *network.Request, request func(c *controller.Controller, at controller.At) controller.Result,
) (T, error) {
	var none T
	ctx, cancel := withRequestTimeout(r)
	defer cancel()
	release := func() {}
	if r.Administrative() {
		select {
		case a.adminSlot <- struct{}{}:
			release = sync.OnceFunc(func() { <-a.adminSlot })
			defer release()
		case <-ctx.Done(): // Do reports it, and does not run the request
		}
	}
	reply, err := a.run(ctx, r, func(c *controller.Controller, at controller.At) controller.Result {
		defer release()
		at.Owner = r.Owner()
		return request(c, at)
	})
	if err != nil {
		return none, err
	}
	return reply.(T), nil
}

// submit is do for a method of the controller that takes nothing but the request.
func submit[Reply, Req any](
	a *ControllerAPI, r *network.Request, method func(*controller.Controller, controller.At, Req) controller.Result, req Req,
) (Reply, error) {
	return do[Reply](a, r, func(c *controller.Controller, at controller.At) controller.Result { return method(c, at, req) })
}

// run is [quorum.Host.Do] for a request that can be forwarded.
func (a *ControllerAPI) run(
	ctx context.Context, r *network.Request, fn func(*controller.Controller, controller.At) controller.Result,
) (any, error) {
	return a.host.Do(ctx, func(c *controller.Controller, now time.Time, next int64) (controller.Result, error) {
		// The broker may have repeated the request while this attempt waited for its turn.
		if r.Superseded != nil && r.Superseded() {
			return controller.Result{}, quorum.ErrNotController
		}
		return fn(c, controller.At{Now: now, Next: next}), nil
	})
}

// doCharged is like do, but charges the client's controller mutation quota (KIP-599). From version strictSince,
// mutations above the quota are rejected. throttle is in milliseconds.
func doCharged[T any](
	a *ControllerAPI, r *network.Request, strictSince int16,
	request func(c *controller.Controller, at controller.At) controller.Result,
) (reply T, throttle int32, err error) {
	var result controller.Result
	reply, err = do[T](a, r, func(c *controller.Controller, at controller.At) controller.Result {
		at.Client = &controller.Client{User: r.Principal.Name, ID: r.ClientID, Strict: r.Version >= strictSince}
		result = request(c, at)
		return result
	})
	if err != nil {
		return reply, 0, err
	}
	return reply, int32(min(result.Throttle.Milliseconds(), math.MaxInt32)), nil
}

// withRequestTimeout returns a context with the request's timeout, clamped between one second and forwardTimeout.
// Requests from brokers and controllers get no timeout, because their senders enforce one.
func withRequestTimeout(r *network.Request) (context.Context, context.CancelFunc) {
	switch r.Msg.(type) {
	case *kmsg.BrokerRegistrationRequest, *kmsg.BrokerHeartbeatRequest, *kmsg.AlterPartitionRequest,
		*kmsg.AllocateProducerIDsRequest,
		*kmsg.AssignReplicasToDirsRequest, *kmsg.ControllerRegistrationRequest:
		return context.WithCancel(r.Context())
	}
	wait := forwardTimeout
	if timeout := timeoutOf(r); timeout > 0 {
		wait = min(wait, max(time.Second, timeout))
	}
	return context.WithTimeout(r.DetachedContext(), wait)
}

// faultCode returns the error code of one item's result, or 0 for nil.
func faultCode(fault *controller.Error) int16 {
	if fault == nil {
		return 0
	}
	return errorCode(fault)
}

func faultMessage(fault *controller.Error) *string {
	if fault == nil {
		return nil
	}
	return textOrNil(fault.Message)
}

// fetchMetadata serves the metadata log to observers.
func (a *ControllerAPI) fetchMetadata(r *network.Request) network.Response {
	req := r.Fetch
	if ready := r.AuthorizerReady(); !ready || !authorizeNode(r) {
		resp := req.ResponseKind().(*kmsg.FetchResponse)
		resp.ErrorCode = kerr.ClusterAuthorizationFailed.Code
		if !ready {
			resp.ErrorCode = kerr.NotController.Code
		}
		return network.Reply(resp)
	}
	if err := r.HoldFetch(fetchCost(r)); err != nil {
		return network.CloseConnection(err)
	}
	if _, registered := a.host.Committed().Broker(req.ReplicaState.ID); registered {
		a.watch.recordFetch(req.ReplicaState.ID, r.Received)
	}
	resp := a.host.Fetch(r.Context(), req, r.Listener)
	noteNodeError(r, resp.ErrorCode)
	return network.Reply(resp)
}

func (a *ControllerAPI) fetchSnapshot(r *network.Request) (kmsg.Response, error) {
	return a.host.FetchSnapshot(r.Msg.(*kmsg.FetchSnapshotRequest), r.Listener), nil
}

func (a *ControllerAPI) describeQuorum(r *network.Request) (kmsg.Response, error) {
	req := r.Msg.(*kmsg.DescribeQuorumRequest)
	if !authorizeCluster(r, security.Describe) {
		return nil, kerr.ClusterAuthorizationFailed
	}
	ctx, cancel := withRequestTimeout(r)
	defer cancel()
	return a.host.DescribeQuorum(ctx, req)
}

func (a *ControllerAPI) updateFeatures(r *network.Request) (kmsg.Response, error) {
	req := r.Msg.(*kmsg.UpdateFeaturesRequest)
	resp := req.ResponseKind().(*kmsg.UpdateFeaturesResponse)
	if !authorizeCluster(r, security.Alter) {
		return nil, kerr.ClusterAuthorizationFailed
	}
	ctx, cancel := withRequestTimeout(r)
	defer cancel()
	_, err := a.run(ctx, r, func(c *controller.Controller, at controller.At) controller.Result {
		return c.UpdateFeatures(at, req)
	})
	if err != nil {
		return nil, err
	}
	if req.Version <= 1 {
		for _, u := range req.FeatureUpdates {
			result := kmsg.NewUpdateFeaturesResponseResult()
			result.Feature, result.ErrorMessage = u.Feature, new("NONE")
			resp.Results = append(resp.Results, result)
		}
	}
	return resp, nil
}

// describeCluster lists the controllers: clients may bootstrap from them (KIP-919).
func (a *ControllerAPI) describeCluster(r *network.Request) kmsg.Response {
	req := r.Msg.(*kmsg.DescribeClusterRequest)
	resp := req.ResponseKind().(*kmsg.DescribeClusterResponse)
	resp.ControllerID, resp.ClusterAuthorizedOperations, resp.EndpointType = -1, operationsUnknown, controllerEndpoints
	fail := func(err *kerr.Error) kmsg.Response {
		resp.ErrorCode, resp.ErrorMessage = err.Code, &err.Description
		return resp
	}
	image := a.host.Committed()
	leader, _ := a.host.LeaderAndEpoch()
	if a.node.Observed != nil && !a.host.Status().Voting {
		// Raft sends nothing to a controller without a vote, so its own log is empty or old.
		if observed := a.node.Observed(); observed.Image.Offset() >= image.Offset() {
			image, leader = observed.Image, observed.LeaderID
		}
	}
	switch {
	case !authorizeCluster(r, security.Alter):
		return fail(kerr.ClusterAuthorizationFailed)
	case req.Version == 0:
		return fail(kerr.InvalidRequest)
	case req.EndpointType == brokerEndpoints:
		return fail(kerr.MismatchedEndpointType)
	case req.EndpointType != controllerEndpoints:
		return fail(kerr.UnsupportedEndpointType)
	case image.MetadataVersion() < metadata.LevelControllerRecords:
		return fail(kerr.UnsupportedVersion)
	}
	resp.ClusterID = a.clusterID
	resp.ControllerID = leader
	for id, registration := range image.Controllers().All() {
		endpoint, ok := registration.Endpoint(r.Listener)
		if !ok {
			continue
		}
		b := kmsg.NewDescribeClusterResponseBroker()
		b.NodeID, b.Host, b.Port = id, endpoint.Host, int32(endpoint.Port)
		resp.Brokers = append(resp.Brokers, b)
	}
	if req.IncludeClusterAuthorizedOperations {
		resp.ClusterAuthorizedOperations = authorizedOperations(r, security.TheCluster)
	}
	return resp
}
