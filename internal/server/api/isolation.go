package api

import (
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/server/network"
)

// This file has what a broker tells its clients if it may have been replaced. See docs/design/isolation.md.

// ErrIsolated is why a broker that may have been replaced closes a connection.
var ErrIsolated = errors.New("this node has lost the cluster, so the client must use another node")

// errMayBeReplaced makes a client refresh its metadata. It names no leader, because this broker knows none.
var errMayBeReplaced = &call.Error{Code: kerr.NotLeaderForPartition, Message: "this node may have lost the partition"}

// SetBroker makes PingReply speak for broker.
func (b *BrokerAPI) SetBroker(broker *lifecycle.Broker) { b.broker.Store(broker) }

// PingReply implements network.Options.PingReply.
func (b *BrokerAPI) PingReply() *extension.PingReply {
	if broker := b.broker.Load(); broker != nil {
		return broker.PingReply()
	}
	return nil
}

// looksDownTo reports whether an isolated broker closes a new connection before the login. That is how most clients are sent
// elsewhere. franz-go leaves a broker only if that refuses connections or returns an error code, so it may log in to get the
// code. Nodes and Stele's tools need a way in.
func (a *brokerAPI) looksDownTo(software string) bool {
	mayLogIn := usesFranzGo(software) || software == extension.AdminSoftware || software == rpc.DefaultSoftwareName
	return a.Broker.Standing().Isolated && !mayLogIn
}

// rejectIfIsolated returns the response to a request that an isolated broker must not serve.
func (a *brokerAPI) rejectIfIsolated(r *network.Request, flags apiFlags) (resp network.Response, rejected bool) {
	standing := a.Broker.Standing()
	if !standing.InDoubt || r.FromBroker() {
		return resp, false
	}
	// Doctor needs a way in, without a wait. The software name is no proof, and the user may have been deleted since, so
	// this gives no access to records or groups.
	isOperator := permitsCluster(r, security.Describe) || permitsCluster(r, security.ClusterAction)
	if r.SoftwareName == extension.AdminSoftware && isOperator && flags&(byPartition|byCoordinator|sensitive) == 0 {
		return resp, false
	}
	r.WaitOutsideBuilders(func() { standing = a.Broker.AwaitStanding(r.Context(), r.ConnID) })
	if isUndecided := !standing.Isolated && !standing.Trusts(r.ConnID); isUndecided {
		return network.CloseConnection(ErrIsolated), true // the wait was interrupted, which a client can cause
	}
	if !standing.Isolated || flags&byPartition != 0 {
		return resp, false
	}
	needsErrorCode := usesFranzGo(r.SoftwareName) || r.SoftwareName == extension.AdminSoftware
	if needsErrorCode && flags&byCoordinator != 0 {
		return resp, false
	}
	if req, isMetadata := r.Msg.(*kmsg.MetadataRequest); isMetadata && usesFranzGo(r.SoftwareName) {
		if req.Topics == nil && isRevocable(r) {
			return network.CloseConnection(ErrIsolated), true // a deleted user must not get the names of the topics
		}
		leaderless := a.metadataWithoutBrokers(r, req)
		leaderless.Brokers, _ = metadataBrokers(a.image(), r.Listener)
		// franz-go asks a random broker of this list every five seconds. If the list had this broker, one client in nine would ask it
		// twice more, and pause for ten more seconds. The client finds this broker again through its bootstrap servers.
		if len(leaderless.Brokers) > 1 {
			isThisBroker := func(b kmsg.MetadataResponseBroker) bool { return b.NodeID == a.ID }
			leaderless.Brokers = slices.DeleteFunc(slices.Clone(leaderless.Brokers), isThisBroker)
		}
		return network.Reply(leaderless), true
	}
	return network.CloseConnection(ErrIsolated), true
}

// isRevocable reports whether the client has logged in with a credential that the other nodes can delete.
func isRevocable(r *network.Request) bool {
	return (r.ScramUser || r.DelegationToken) && !r.FromBroker()
}

// withdrawDenials closes the connection of a request that was denied with ACLs that may be outdated. A denial ends most
// applications, whereas a closed connection makes them try again. Stele's tools get the denial, which an operator can judge.
func (a *brokerAPI) withdrawDenials(r *network.Request) {
	if len(r.Denials()) == 0 {
		return
	}
	isApplication := r.SoftwareName != extension.AdminSoftware && r.SoftwareName != rpc.DefaultSoftwareName
	if isApplication && a.Broker.MayLackChanges() {
		r.Disconnect(ErrIsolated)
	}
}

// withdrawUnknownTopics keeps a broker with outdated metadata from saying that a new topic does not exist. Clients report that
// to the application, and fail its records after a few attempts.
func (a *brokerAPI) withdrawUnknownTopics(r *network.Request, topics []kmsg.MetadataResponseTopic) {
	if r.SoftwareName == extension.AdminSoftware || !a.Broker.MayLackChanges() {
		return
	}
	for i := range topics {
		if topics[i].ErrorCode == kerr.UnknownTopicOrPartition.Code {
			topics[i].ErrorCode = kerr.LeaderNotAvailable.Code
		}
	}
}

// mustRedirect reports whether a client must look for another leader of a partition.
func (a *brokerAPI) mustRedirect(r *network.Request, topic string, partition int32) bool {
	standing := a.Broker.Standing()
	if len(standing.Rivals) == 0 {
		return false
	}
	return a.distrusts(r) || a.Broker.MayBeReplaced(standing, kafka.TopicPartition{Topic: topic, Partition: partition})
}

// withholdsRecords reports whether a client must get even the committed records of a partition from another broker. Its user
// may have been deleted there. And unlike other committed records, those of a mirror can be discarded, by a forced promotion.
func (a *brokerAPI) withholdsRecords(r *network.Request, name string, partition int32) bool {
	if !a.mustRedirect(r, name, partition) {
		return false
	}
	if isRevocable(r) && a.Broker.Standing().Isolated {
		return true
	}
	image := a.image()
	topic, exists := image.Topic(name)
	return exists && image.MirroredTopic(topic.ID).ReadOnly()
}

// distrusts reports whether the client has logged in with a credential that may have been deleted.
func (a *brokerAPI) distrusts(r *network.Request) bool {
	standing := a.Broker.Standing()
	return standing.Isolated && !standing.Trusts(r.ConnID) && !r.FromBroker()
}

// barrier collects the answers of one response that would move or stop a client. They may be sent only if this broker still
// led their partitions when the request arrived.
type barrier struct {
	api *brokerAPI
	// image is from before the answers were computed. A later one could show a leadership that the broker has lost and regained.
	image     *metadata.Image
	claims    []kafka.Leadership
	withdraws []func()
}

func (a *brokerAPI) newBarrier() barrier { return barrier{api: a, image: a.image()} }

// guard adds an answer. withdraw must replace it with a retriable error.
func (b *barrier) guard(topic string, partition int32, withdraw func()) {
	p, exists := b.image.Partition(topic, partition)
	if !exists {
		withdraw() // it was created while the request was served
		return
	}
	if len(p.Replicas) == 1 {
		return // no other broker can lead it, even while its only log is closed and it has no leader
	}
	at := kafka.TopicPartition{Topic: topic, Partition: partition}
	b.claims = append(b.claims, kafka.Leadership{TopicPartition: at, LeaderEpoch: p.LeaderEpoch})
	b.withdraws = append(b.withdraws, withdraw)
}

// await withdraws the answers for which no evidence arrives.
func (b *barrier) await(r *network.Request) {
	if len(b.claims) == 0 {
		return
	}
	for i, confirmed := range b.api.Broker.ConfirmLeadership(r.Context(), b.claims) {
		if !confirmed {
			b.withdraws[i]()
		}
	}
	r.StartClock()
}

// connectionOf returns what a coordinator needs to recognize a late request.
func connectionOf(r *network.Request) timeline.Connection {
	// Libraries that still use the protocol of Kafka 2.3, such as KafkaJS, do not retry all requests to a coordinator. They
	// have neither a software name (KIP-511) nor flexible versions (KIP-482).
	usesOldProtocol := r.SoftwareName == "" && !r.Msg.IsFlexible()
	// Sarama retries the requests of transactions, but drops a manual offset commit.
	_, isOffsetCommit := r.Msg.(*kmsg.OffsetCommitRequest)
	isSaramaCommit := isOffsetCommit && r.SoftwareName == "sarama"
	return timeline.Connection{ID: r.ConnID, MayNotRetry: usesOldProtocol || isSaramaCommit}
}

// closeIfLate closes the connection of a request that its client has given up; see coordinator.ErrLateRequest. If the client
// does still use the connection, it sends the request again on a new one.
func closeIfLate(r *network.Request, err error) {
	if errors.Is(err, coordinator.ErrLateRequest) {
		r.Disconnect(err)
	}
}

// serveAlone serves call.ServeAlone.
func (a *brokerAPI) serveAlone(r *network.Request, _ call.None) (call.None, error) {
	if !a.Broker.ServeAlone(r.Context()) {
		return call.None{}, &call.Error{Code: kerr.InvalidRequest, Message: "this broker is in contact with the controller"}
	}
	return call.None{}, nil
}
