package api

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/server/network"
)

// api is one row of the API table. An API is advertised on the listeners for which its row has a handler.
type api struct {
	key kmsg.Key
	// broker serves broker listeners. For a forwardable API, nil forwards the request unchanged.
	broker func(*brokerAPI, *network.Request) network.Response
	// At most one of controller and controllerRaw is set. A forwardable API needs controller.
	controller    controllerHandler
	controllerRaw func(*ControllerAPI, *network.Request) network.Response
	flags         apiFlags
}

// controllerHandler returns the response to a request, or an error that applies to the whole request.
type controllerHandler func(a *ControllerAPI, r *network.Request) (kmsg.Response, error)

type apiFlags uint8

const (
	forwardable   apiFlags = 1 << iota // accepted in an Envelope (KIP-590)
	largeResponse                      // see network.Handler.LargeResponse
	controlPlane                       // see network.Handler.ControlPlane
	// requires CLUSTER_ACTION on the cluster; other handlers authorize for themselves
	clusterAction
	clientMetrics // served only if client metrics have a destination, as in Kafka
	// On an isolated broker, the handler itself sends the client elsewhere: for each partition that another broker may have
	// taken, or for every group and transactional ID. See rejectIfIsolated.
	byPartition
	byCoordinator
	// reads or changes records, or reveals secrets, so an isolated broker does not serve it to tools either
	sensitive
)

// apiTable lists the Kafka APIs that Stele serves, except ApiVersions, which package network derives from this list.
// Version ranges are in package wire.
func apiTable() []api {
	return []api{
		{key: kmsg.Produce, broker: (*brokerAPI).handleProduce, flags: byPartition},
		{
			key:           kmsg.Fetch,
			broker:        (*brokerAPI).handleFetch,
			controllerRaw: (*ControllerAPI).fetchMetadata,
			flags:         controlPlane | byPartition,
		},
		{key: kmsg.ListOffsets, broker: typed((*brokerAPI).listOffsets), flags: byPartition},
		{key: kmsg.Metadata, broker: typed((*brokerAPI).metadata), flags: largeResponse},
		{key: kmsg.OffsetCommit, broker: typed((*brokerAPI).offsetCommit), flags: byCoordinator},
		{key: kmsg.OffsetFetch, broker: typed((*brokerAPI).offsetFetch), flags: largeResponse | byCoordinator},
		{key: kmsg.FindCoordinator, broker: typed((*brokerAPI).findCoordinator), flags: byCoordinator},
		{key: kmsg.JoinGroup, broker: typed((*brokerAPI).joinGroup), flags: byCoordinator},
		{key: kmsg.Heartbeat, broker: typed((*brokerAPI).heartbeat), flags: byCoordinator},
		{key: kmsg.LeaveGroup, broker: typed((*brokerAPI).leaveGroup), flags: byCoordinator},
		{key: kmsg.SyncGroup, broker: typed((*brokerAPI).syncGroup), flags: byCoordinator},
		{key: kmsg.DescribeGroups, broker: typed((*brokerAPI).describeGroups), flags: largeResponse},
		{key: kmsg.ListGroups, broker: typed((*brokerAPI).listGroups), flags: largeResponse},
		{key: kmsg.ConsumerGroupHeartbeat, broker: typed((*brokerAPI).consumerGroupHeartbeat), flags: byCoordinator},
		{key: kmsg.ConsumerGroupDescribe, broker: typed((*brokerAPI).consumerGroupDescribe), flags: largeResponse},
		{key: kmsg.StreamsGroupHeartbeat, broker: typed((*brokerAPI).streamsGroupHeartbeat), flags: byCoordinator},
		{key: kmsg.StreamsGroupDescribe, broker: typed((*brokerAPI).streamsGroupDescribe), flags: largeResponse},
		{key: kmsg.StreamsGroupTopologyDescriptionUpdate, broker: typed((*brokerAPI).updateTopologyDescription)},
		{key: kmsg.ShareGroupHeartbeat, broker: typed((*brokerAPI).shareGroupHeartbeat), flags: byCoordinator},
		{key: kmsg.ShareGroupDescribe, broker: typed((*brokerAPI).shareGroupDescribe), flags: largeResponse},
		{key: kmsg.ShareFetch, broker: (*brokerAPI).handleShareFetch, flags: sensitive},
		{key: kmsg.ShareAcknowledge, broker: typed((*brokerAPI).shareAcknowledge), flags: sensitive},
		{key: kmsg.InitializeShareGroupState, broker: (*brokerAPI).handleShareState},
		{key: kmsg.ReadShareGroupState, broker: (*brokerAPI).handleShareState},
		{key: kmsg.WriteShareGroupState, broker: (*brokerAPI).handleShareState},
		{key: kmsg.DeleteShareGroupState, broker: (*brokerAPI).handleShareState},
		{key: kmsg.ReadShareGroupStateSummary, broker: (*brokerAPI).handleShareState},
		{
			key:    kmsg.DescribeShareGroupOffsets,
			broker: typed((*brokerAPI).describeShareGroupOffsets),
			flags:  largeResponse,
		},
		{key: kmsg.AlterShareGroupOffsets, broker: typed((*brokerAPI).alterShareGroupOffsets)},
		{key: kmsg.DeleteShareGroupOffsets, broker: typed((*brokerAPI).deleteShareGroupOffsets)},
		{key: kmsg.GetTelemetrySubscriptions, broker: typed((*brokerAPI).getTelemetrySubscriptions), flags: clientMetrics},
		{key: kmsg.PushTelemetry, broker: typed((*brokerAPI).pushTelemetry), flags: clientMetrics},
		{key: kmsg.DeleteGroups, broker: typed((*brokerAPI).deleteGroups)},
		{key: kmsg.OffsetDelete, broker: typed((*brokerAPI).offsetDelete)},
		{key: kmsg.DeleteRecords, broker: typed((*brokerAPI).deleteRecords), flags: sensitive},
		{key: kmsg.InitProducerID, broker: typed((*brokerAPI).initProducerID), flags: byCoordinator},
		{key: kmsg.OffsetForLeaderEpoch, broker: typed((*brokerAPI).offsetForLeaderEpoch), flags: byPartition},
		{key: kmsg.AddPartitionsToTxn, broker: typed((*brokerAPI).addPartitionsToTxn), flags: byCoordinator},
		{key: kmsg.AddOffsetsToTxn, broker: typed((*brokerAPI).addOffsetsToTxn), flags: byCoordinator},
		{key: kmsg.EndTxn, broker: typed((*brokerAPI).endTxn), flags: byCoordinator},
		{key: kmsg.WriteTxnMarkers, broker: typed((*brokerAPI).writeTxnMarkers), flags: sensitive},
		{key: kmsg.TxnOffsetCommit, broker: typed((*brokerAPI).txnOffsetCommit), flags: byCoordinator},
		{key: kmsg.DescribeTransactions, broker: typed((*brokerAPI).describeTransactions), flags: largeResponse},
		{key: kmsg.ListTransactions, broker: typed((*brokerAPI).listTransactions), flags: largeResponse},
		{key: kmsg.DescribeProducers, broker: typed((*brokerAPI).describeProducers), flags: largeResponse},
		{
			key:           kmsg.DescribeConfigs,
			broker:        typed((*brokerAPI).describeConfigs),
			controllerRaw: typed((*ControllerAPI).describeConfigs),
			flags:         largeResponse,
		},
		{
			key:           kmsg.DescribeCluster,
			broker:        (*brokerAPI).handleDescribeCluster,
			controllerRaw: (*ControllerAPI).handleDescribeCluster,
			flags:         largeResponse,
		},
		{key: kmsg.DescribeLogDirs, broker: typed((*brokerAPI).describeLogDirs), flags: largeResponse},
		{key: kmsg.AlterReplicaLogDirs, broker: typed((*brokerAPI).alterReplicaLogDirs), flags: sensitive},
		{key: kmsg.DescribeClientQuotas, broker: typed((*brokerAPI).describeClientQuotas), flags: largeResponse},
		{key: kmsg.ListConfigResources, broker: typed((*brokerAPI).listConfigResources), flags: largeResponse},
		{
			key:    kmsg.DescribeTopicPartitions,
			broker: typed((*brokerAPI).describeTopicPartitions),
			flags:  largeResponse,
		},
		{
			key:        kmsg.DescribeUserSCRAMCredentials,
			broker:     typed((*brokerAPI).describeScram),
			controller: (*ControllerAPI).describeScram,
			flags:      largeResponse,
		},
		{
			key:        kmsg.DescribeDelegationToken,
			broker:     typed((*brokerAPI).describeTokens),
			controller: (*ControllerAPI).describeTokens,
			flags:      largeResponse | sensitive,
		},
		{
			key:           kmsg.DescribeACLs,
			broker:        (*brokerAPI).describeACLs,
			controllerRaw: (*ControllerAPI).describeACLs,
			flags:         largeResponse,
		},
		{key: kmsg.CreateTopics, controller: (*ControllerAPI).createTopics, flags: forwardable},
		{key: kmsg.DeleteTopics, controller: (*ControllerAPI).deleteTopics, flags: forwardable},
		{key: kmsg.CreatePartitions, controller: (*ControllerAPI).createPartitions, flags: forwardable},
		{
			key:        kmsg.AlterConfigs,
			broker:     (*brokerAPI).alterConfigs,
			controller: (*ControllerAPI).alterConfigs,
			flags:      forwardable,
		},
		{
			key:        kmsg.IncrementalAlterConfigs,
			broker:     (*brokerAPI).alterConfigs,
			controller: (*ControllerAPI).alterConfigs,
			flags:      forwardable,
		},
		{key: kmsg.DescribeQuorum, controller: (*ControllerAPI).describeQuorum, flags: forwardable},
		{key: kmsg.UpdateFeatures, controller: (*ControllerAPI).updateFeatures, flags: forwardable},
		{key: kmsg.AlterClientQuotas, controller: (*ControllerAPI).alterClientQuotas, flags: forwardable},
		{key: kmsg.ElectLeaders, controller: (*ControllerAPI).electLeaders, flags: forwardable},
		{key: kmsg.UnregisterBroker, controller: (*ControllerAPI).unregisterBroker, flags: forwardable},
		{key: kmsg.UnregisterController, controller: (*ControllerAPI).unregisterController, flags: forwardable},
		{key: kmsg.CreateACLs, controller: (*ControllerAPI).createACLs, flags: forwardable},
		{key: kmsg.DeleteACLs, controller: (*ControllerAPI).deleteACLs, flags: forwardable},
		{key: kmsg.AlterUserSCRAMCredentials, controller: (*ControllerAPI).alterScram, flags: forwardable},
		{key: kmsg.CreateDelegationToken, controller: (*ControllerAPI).createToken, flags: forwardable},
		{key: kmsg.RenewDelegationToken, controller: (*ControllerAPI).renewToken, flags: forwardable},
		{key: kmsg.ExpireDelegationToken, controller: (*ControllerAPI).expireToken, flags: forwardable},
		{key: kmsg.AddRaftVoter, controller: (*ControllerAPI).addVoter, flags: forwardable},
		{key: kmsg.RemoveRaftVoter, controller: (*ControllerAPI).removeVoter, flags: forwardable},
		{key: kmsg.AlterPartitionAssignments, controller: (*ControllerAPI).alterReassignments, flags: forwardable},
		{key: kmsg.ListPartitionReassignments, controller: (*ControllerAPI).listReassignments, flags: forwardable},
		{key: kmsg.FetchSnapshot, controller: (*ControllerAPI).fetchSnapshot, flags: clusterAction | controlPlane},
		{
			key:        kmsg.BrokerRegistration,
			controller: (*ControllerAPI).registerBroker,
			flags:      clusterAction | controlPlane,
		},
		{
			key:        kmsg.BrokerHeartbeat,
			controller: (*ControllerAPI).brokerHeartbeat,
			flags:      clusterAction | controlPlane,
		},
		{key: kmsg.AlterPartition, controller: (*ControllerAPI).alterPartition, flags: clusterAction | controlPlane},
		{
			key:        kmsg.AllocateProducerIDs,
			controller: (*ControllerAPI).allocateProducerIDs,
			flags:      clusterAction | controlPlane,
		},
		{
			key:        kmsg.AssignReplicasToDirs,
			controller: (*ControllerAPI).assignReplicasToDirs,
			flags:      clusterAction | controlPlane,
		},
		{
			key:        kmsg.ControllerRegistration,
			controller: (*ControllerAPI).registerController,
			flags:      clusterAction | controlPlane,
		},
		{key: kmsg.Envelope, controller: (*ControllerAPI).envelope, flags: clusterAction},
	}
}

// typed adapts a handler that maps a request message to a response message.
func typed[API any, Req kmsg.Request, Resp kmsg.Response](
	handle func(API, *network.Request, Req) Resp,
) func(API, *network.Request) network.Response {
	return func(a API, r *network.Request) network.Response { return network.Reply(handle(a, r, r.Msg.(Req))) }
}

// handler returns the network handler of a row. Requests wait until opened is closed.
func (row api) handler(
	scope wire.Scope, opened <-chan struct{}, handle func(*network.Request) network.Response,
) network.Handler {
	return network.Handler{
		Key: int16(row.key), Scopes: scope, Phase: phaseOf(row),
		LargeResponse: row.flags&largeResponse != 0,
		ControlPlane:  row.flags&controlPlane != 0,
		Handle: func(r *network.Request) network.Response {
			select {
			case <-opened:
			case <-r.Context().Done():
				return network.CloseConnection(r.Context().Err())
			}
			r.StartClock()
			// Only a standby controller can lack the ACLs here. Unlike a denial, this error makes the sender retry.
			if row.flags&(forwardable|clusterAction) != 0 && !r.AuthorizerReady() {
				return network.Reply(failedResponse(r.Msg, kerr.NotController))
			}
			if row.flags&clusterAction != 0 && !authorizeNode(r) {
				return network.Reply(failedResponse(r.Msg, kerr.ClusterAuthorizationFailed))
			}
			return handle(r)
		},
	}
}

// Handlers returns the handlers for broker listeners. With telemetry, Open requires Node.ClientMetrics.
func (b *BrokerAPI) Handlers(telemetry bool) []network.Handler {
	var handlers []network.Handler
	for _, row := range apiTable() {
		if row.broker == nil && row.flags&forwardable != 0 {
			row.broker = (*brokerAPI).forward
		}
		if row.broker != nil && (telemetry || row.flags&clientMetrics == 0) {
			handle := func(r *network.Request) network.Response {
				if resp, rejected := b.node.rejectUntilRestored(r); rejected {
					return resp
				}
				if b.node.isTurnedAway(r.SoftwareName, r.ClientID) {
					return b.node.turnAway(r)
				}
				if resp, rejected := b.node.rejectIfIsolated(r, row.flags); rejected {
					return resp
				}
				resp := row.broker(b.node, r)
				b.node.withdrawDenials(r)
				return withFailuresNoted(r, resp, b.node.image)
			}
			handlers = append(handlers, row.handler(wire.ScopeBroker, b.opened, handle))
		}
	}
	return handlers
}

// Handlers returns the handlers for controller listeners.
func (a *ControllerAPI) Handlers() []network.Handler {
	var handlers []network.Handler
	for _, row := range apiTable() {
		var handle func(*network.Request) network.Response
		switch {
		case row.controller != nil:
			handle = func(r *network.Request) network.Response {
				return withFailuresNoted(r, a.respond(r, row.controller), nil)
			}
		case row.controllerRaw != nil:
			handle = func(r *network.Request) network.Response { return withFailuresNoted(r, row.controllerRaw(a, r), nil) }
		default:
			continue
		}
		handlers = append(handlers, row.handler(wire.ScopeController, a.opened, handle))
	}
	return handlers
}

// forwardableHandlers returns the handlers of the APIs that an Envelope may contain, by API key.
func forwardableHandlers() map[int16]controllerHandler {
	handlers := map[int16]controllerHandler{kmsg.DescribeCluster.Int16(): (*ControllerAPI).serveCall}
	for _, row := range apiTable() {
		if row.flags&forwardable != 0 {
			handlers[int16(row.key)] = row.controller
		}
	}
	return handlers
}
