package server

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

	"github.com/stelelog/stele/internal/config"
	"github.com/stelelog/stele/internal/controller"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/network"
	"github.com/stelelog/stele/internal/quorum"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/wire"
)

// ControllerAPI answers on controller listeners: the brokers' side of KRaft, the
// metadata log for its observers, and the administrative requests that brokers
// forward.
type ControllerAPI struct {
	opened      chan struct{}
	clusterID   string
	host        *quorum.Host
	node        ControllerNode
	watch       *brokerWatch
	forwardable map[int16]controllerHandler
	adminSlot   chan struct{} // held by the administrative request that is queued for the controller
}

// ControllerNode is what a controller knows of the process it runs in.
type ControllerNode struct {
	// ID and Config are the node's own: what DescribeConfigs shows of it. A nil Config stands for all defaults.
	ID     int32
	Config *config.Broker
	// OwnBroker is the id of the broker in this process, -1 for none. No earlier process
	// with that id can be alive: this one holds the lock of its directories.
	OwnBroker int32
	Logger    *slog.Logger   // nil: none
	LogLevel  *slog.LevelVar // see Node
	Dial      wire.DialFunc  // how brokers' listeners are tried; nil: TCP
	// Reach asks whether a controller that is to become a voter is there; nil: none is.
	Reach func(context.Context, quorum.Voter) error
}

// NewControllerAPI makes an API that is not open yet: requests wait.
func NewControllerAPI(clusterID string) *ControllerAPI {
	return &ControllerAPI{
		opened: make(chan struct{}), clusterID: clusterID, watch: newBrokerWatch(), adminSlot: make(chan struct{}, 1),
		forwardable: forwardableHandlers(),
	}
}

// Close ends what the API has begun of itself, and waits for it.
func (a *ControllerAPI) Close() { a.watch.close() }

// PeerClosed is told that the other side has closed a connection: when a broker's
// heartbeats came over it, that broker may be dead. It does not block.
func (a *ControllerAPI) PeerClosed(closed network.PeerClosed) {
	select {
	case <-a.opened:
		a.brokerMayBeDead(closed.ConnID)
	default: // nobody has been let in yet
	}
}

// Open lets requests through to host. It is called once.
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

func (a *ControllerAPI) answer(r *network.Request, handle controllerHandler) network.Response {
	before := a.host.Committed()
	resp, err := handle(a, r)
	if errors.Is(err, errUnknownElement) {
		return network.CloseConnection(err)
	}
	if err != nil {
		resp = failedResponse(r.Msg, err)
	}
	recordChanges(r, before, resp)
	answer := network.Reply(resp)
	if throttled, ok := resp.(kmsg.ThrottleResponse); ok {
		wait, _ := throttled.Throttle()
		answer = answer.Muting(time.Duration(wait) * time.Millisecond)
	}
	return answer
}

// do runs one request on the controller. T is its reply.
//
// Administrative requests enter the controller's queue one at a time. They run on the goroutine that drives raft, and a
// batch of large ones would delay its heartbeats until another controller is elected. The slot is not held while the
// records are replicated.
func do[T any](a *ControllerAPI, r *network.Request, request func(c *controller.Controller, at controller.At) controller.Result) (T, error) {
	var none T
	ctx, cancel := patience(r)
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
	reply, err := a.host.Do(ctx, func(c *controller.Controller, now time.Time, next int64) (controller.Result, error) {
		defer release()
		return request(c, controller.At{Now: now, Next: next}), nil
	})
	if err != nil {
		return none, err
	}
	return reply.(T), nil
}

// doCharged is do for a request that makes or removes partitions, which counts against the client's controller mutation
// quota: from version strictSince on what is beyond it is refused. throttle is in milliseconds.
func doCharged[T any](a *ControllerAPI, r *network.Request, strictSince int16, request func(c *controller.Controller, at controller.At) controller.Result) (reply T, throttle int32, err error) {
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

// patience bounds how long a client's request waits to be carried out: by the timeout that it names, which is looked at
// from a second on, or by forwardTimeout. The cluster's own nodes end their requests by themselves.
func patience(r *network.Request) (context.Context, context.CancelFunc) {
	switch r.Msg.(type) {
	case *kmsg.BrokerRegistrationRequest, *kmsg.BrokerHeartbeatRequest, *kmsg.AlterPartitionRequest, *kmsg.AllocateProducerIDsRequest,
		*kmsg.AssignReplicasToDirsRequest, *kmsg.ControllerRegistrationRequest:
		return context.WithCancel(r.Context())
	}
	wait := forwardTimeout
	if named, ok := r.Msg.(interface{ Timeout() int32 }); ok && named.Timeout() > 0 {
		wait = min(wait, max(time.Second, time.Duration(named.Timeout())*time.Millisecond))
	}
	return context.WithTimeout(r.Context(), wait)
}

// faultCode and faultMessage read an item's fault, which is nil for success.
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
	if !authorizeCluster(r, security.ClusterAction) {
		resp := req.ResponseKind().(*kmsg.FetchResponse)
		resp.ErrorCode = kerr.ClusterAuthorizationFailed.Code
		return network.Reply(resp)
	}
	if err := r.Hold(fetchCost(r), true); err != nil {
		return network.CloseConnection(err)
	}
	r.ReleaseBody()
	return network.Reply(a.host.Fetch(r.Context(), req, r.Listener))
}

func (a *ControllerAPI) fetchSnapshot(r *network.Request) (kmsg.Response, error) {
	return a.host.FetchSnapshot(r.Msg.(*kmsg.FetchSnapshotRequest), r.Listener), nil
}

func (a *ControllerAPI) describeQuorum(r *network.Request) (kmsg.Response, error) {
	req := r.Msg.(*kmsg.DescribeQuorumRequest)
	if !authorizeCluster(r, security.Describe) {
		return nil, kerr.ClusterAuthorizationFailed
	}
	ctx, cancel := patience(r)
	defer cancel()
	return a.host.DescribeQuorum(ctx, req)
}

func (a *ControllerAPI) updateFeatures(r *network.Request) (kmsg.Response, error) {
	req := r.Msg.(*kmsg.UpdateFeaturesRequest)
	resp := req.ResponseKind().(*kmsg.UpdateFeaturesResponse)
	if !authorizeCluster(r, security.Alter) {
		return nil, kerr.ClusterAuthorizationFailed
	}
	ctx, cancel := patience(r)
	defer cancel()
	reply, err := a.host.Do(ctx, func(c *controller.Controller, now time.Time, next int64) (controller.Result, error) {
		return c.UpdateFeatures(controller.At{Now: now, Next: next}, req), nil
	})
	if err != nil {
		return nil, err
	}
	if skipped := reply.(controller.UpdateFeaturesReply).Skipped; len(skipped) > 0 && !req.ValidateOnly {
		a.node.Logger.Warn("release upgrade left unsupported features at level 0", "features", skipped)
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
	resp.ControllerID, _ = a.host.LeaderAndEpoch()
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
		resp.ClusterAuthorizedOperations = authorizedOperations(r, security.TheCluster, clusterOperations)
	}
	return resp
}
