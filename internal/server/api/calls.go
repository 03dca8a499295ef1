package api

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// This file dispatches the private calls that package call declares.

var brokerCalls = bySpec(
	handleCall(call.NodeStatus, (*brokerAPI).nodeStatus),
	handleCall(call.Events, (*brokerAPI).readLedger),
	handleCall(call.GroupEvents, (*brokerAPI).groupEvents),
	handleCall(call.History, (*brokerAPI).readHistory),
	handleCall(call.Logins, (*brokerAPI).readLogins),
	handleCall(call.Passwords, (*brokerAPI).describePasswords),
	handleCall(call.RecentEvents, (*brokerAPI).recentEvents),
	handleCall(call.Activity, (*brokerAPI).describeActivity),
	handleCall(call.LagHistory, (*brokerAPI).describeLagHistory),
	handleCall(call.Leaderless, (*brokerAPI).describeLeaderless),
	handleCall(call.TierStatus, (*brokerAPI).describeTier),
	handleCall(call.DeletedTopics, (*brokerAPI).describeDeletedTopics),
	handleCall(call.ReadDiscarded, (*brokerAPI).readDiscarded),
	handleCall(call.ForecastDeletion, (*brokerAPI).forecastDeletion),
	handleCall(call.CopyOffsets, (*brokerAPI).copyOffsets),
	handleCall(call.GroupsOfLink, (*brokerAPI).groupsOfLink),
	handleCall(call.MirrorStatus, (*brokerAPI).describeMirrors),
	handleCall(call.ProbeMirror, (*brokerAPI).probeMirrorSource),
	handleCall(call.Standstill, (*brokerAPI).standstill),
	handleCall(call.MoveTransactions, (*brokerAPI).moveTransactions),
	handleCall(call.Disconnect, (*brokerAPI).disconnectClients),
	handleCall(call.ServeAlone, (*brokerAPI).serveAlone),
	handleCall(call.Salvage, (*brokerAPI).salvage),
	handleCall(call.PurgeOwner, (*brokerAPI).purge),
	handleCall(call.ReportFailure, (*brokerAPI).recordBrokerFailure),
	handleCall(call.Applications, (*brokerAPI).describeApplications),
	handleCall(call.ReaderPositions, (*brokerAPI).readerPositions),
	handleCall(call.Incidents, (*brokerAPI).describeIncidents),
	handleCall(call.WatchExchange, (*brokerAPI).exchangeIncidents),
	handleCall(call.TestNotification, (*brokerAPI).testNotification),
	handleCall(call.CreatePoint, (*brokerAPI).createPoint),
	handleCall(call.PointStep, (*brokerAPI).pointStep),
	handleCall(call.SourcePoint, (*brokerAPI).sourcePoint),
	handleCall(call.SourcePointStep, (*brokerAPI).sourcePointStep),
	handleCall(call.StoredPointStep, (*brokerAPI).storedPointStep),
	handleCall(call.PlanForcedPromotion, (*brokerAPI).planForcedPromotion),
	handleCall(call.SetGroupsToPoint, (*brokerAPI).setGroupsToPoint),
)

var controllerCalls = bySpec(
	handleCall(call.BalancerStatus, (*ControllerAPI).balancerStatus),
	handleAndAudit(call.Adopt, (*ControllerAPI).adoptPartitions, recordAdoption),
	handleAndAudit(call.ChangeBrokers, (*ControllerAPI).changeBrokers, recordBrokerChanges),
	handleAndAudit(call.UndeleteTopic, (*ControllerAPI).undeleteTopic, recordUndelete),
	handleAndAudit(call.PurgeTopic, (*ControllerAPI).purgeTopic, recordTopicPurge),
	handleAndAudit(call.RestoreTopic, (*ControllerAPI).restoreTopic, recordRestoredTopic),
	handleAndAudit(call.Restore, (*ControllerAPI).restore, recordRestore),
	handleAndAudit(call.ChangePassword, (*ControllerAPI).changePassword, recordPasswordChange),
	handleAndAudit(call.ChangeState, (*ControllerAPI).changeState, recordStateChange),
	handleAndAudit(call.ChangeMirror, (*ControllerAPI).changeMirror, recordMirrorChange),
	handleAndAudit(call.ChangeHandover, (*ControllerAPI).changeHandover, recordMirrorChange),
	// The reporting broker records the events, because clients cannot read those of a dedicated controller.
	handleCall(call.ReportMirror, (*ControllerAPI).reportMirror),
	handleCall(call.Access, (*ControllerAPI).describeAccess),
	handleCall(call.MetadataOffset, (*ControllerAPI).metadataOffset),
)

// callHandler serves one call. API is *brokerAPI or *ControllerAPI.
type callHandler[API any] struct {
	spec *call.Spec
	// serve authorizes and runs the call, and adds its result to the response.
	serve func(API, *network.Request, *kmsg.DescribeClusterResponse) error
	// audit, unless it is nil, records the events of a successful call; see recordChanges.
	audit func(*network.Request, kmsg.Response)
}

func bySpec[API any](handlers ...callHandler[API]) map[*call.Spec]callHandler[API] {
	index := map[*call.Spec]callHandler[API]{}
	for _, h := range handlers {
		index[h.spec] = h
	}
	return index
}

func handleCall[API, Req, Resp any](
	c call.Call[Req, Resp], handle func(API, *network.Request, Req) (Resp, error),
) callHandler[API] {
	serve := func(a API, r *network.Request, resp *kmsg.DescribeClusterResponse) error {
		isAllowed := authorizeCluster
		if c.Unaudited {
			isAllowed = permitsCluster
		}
		if c.OnCluster != 0 && !isAllowed(r, security.Operation(c.OnCluster)) {
			return kerr.ClusterAuthorizationFailed
		}
		return c.Serve(r.Msg, resp, func(request Req) (Resp, error) { return handle(a, r, request) })
	}
	return callHandler[API]{spec: c.Spec, serve: serve}
}

func handleAndAudit[Req, Resp any](
	c call.Call[Req, Resp], handle func(*ControllerAPI, *network.Request, Req) (Resp, error),
	record func(*network.Request, Req, Resp),
) callHandler[*ControllerAPI] {
	h := handleCall(c, handle)
	h.audit = func(r *network.Request, resp kmsg.Response) {
		result, err := c.Result(resp)
		if err != nil {
			return
		}
		if request, err := c.Decode(r.Msg); err == nil {
			record(r, request, result)
		}
	}
	return h
}

var errUnknownCall = &call.Error{
	Code: kerr.UnsupportedVersion, Message: "this release of Stele does not know the operation; upgrade all nodes first",
}

// handleDescribeCluster serves DescribeCluster on a broker listener, with or without a call.
func (a *brokerAPI) handleDescribeCluster(r *network.Request) network.Response {
	req := r.Msg.(*kmsg.DescribeClusterRequest)
	spec, isCall := call.In(req)
	if !isCall {
		return network.Reply(a.describeCluster(r, req))
	}
	if spec == nil {
		return network.Reply(failedResponse(req, errUnknownCall))
	}
	a.callCounts[spec].Add(1)
	serve := func() network.Response {
		resp := a.describeCluster(r, req)
		if resp.ErrorCode != 0 {
			return network.Reply(resp)
		}
		if err := brokerCalls[spec].serve(a, r, resp); err != nil {
			return network.Reply(failedResponse(req, err))
		}
		return network.Reply(resp)
	}
	switch {
	case spec.To == call.Controller:
		r.Enter(activity.Replication)
		return runOnce(r, func() network.Response { return a.forward(r) })
	case spec.Changes:
		return runOnce(r, serve)
	}
	return serve()
}

// handleDescribeCluster serves DescribeCluster on a controller listener, with or without a call.
func (a *ControllerAPI) handleDescribeCluster(r *network.Request) network.Response {
	// A call for a broker gets MISMATCHED_ENDPOINT_TYPE here, which tells the user that the address is wrong.
	if spec, _ := call.In(r.Msg); spec == nil || spec.To != call.Controller {
		return network.Reply(a.describeCluster(r))
	}
	// Only a standby controller can lack the ACLs. Unlike a denial, this error makes the sender retry.
	if !r.AuthorizerReady() {
		return network.Reply(failedResponse(r.Msg, kerr.NotController))
	}
	r.Enter(activity.Replication)
	return runOnce(r, func() network.Response { return a.respond(r, (*ControllerAPI).serveCall) })
}

// serveCall serves a direct or forwarded call.
func (a *ControllerAPI) serveCall(r *network.Request) (kmsg.Response, error) {
	spec, _ := call.In(r.Msg)
	handler, isKnown := controllerCalls[spec]
	if !isKnown {
		return nil, errUnknownCall
	}
	resp := r.Msg.ResponseKind().(*kmsg.DescribeClusterResponse)
	err := handler.serve(a, r, resp)
	if err != nil && resp.ThrottleMillis > 0 {
		// The client is above its mutation quota. The response to a returned error would not say how long to wait.
		resp.ErrorCode, resp.ErrorMessage = errorCode(err), errorMessage(err)
		return resp, nil
	}
	return resp, err
}

// runOnce serves a call that waits or changes something. DescribeCluster is a network.Handler.LargeResponse API: few of
// its handlers run at a time, and a handler runs again if its response finds no memory. runOnce prevents both.
func runOnce(r *network.Request, serve func() network.Response) network.Response {
	r.LeaveBuilders()
	response := serve()
	if msg := response.Message(); msg != nil {
		if err := r.AwaitSending(network.SizeOf(msg)); err != nil {
			return network.CloseConnection(err)
		}
	}
	return response
}
