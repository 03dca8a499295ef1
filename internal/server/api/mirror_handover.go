package api

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
)

// This file serves the calls of a handover, and turns applications away after a switchover. See docs/design/switchover.md.

// standstillTimeout bounds the waits of call.Standstill, so that the client gets the reason before it gives up.
const standstillTimeout = 2 * time.Second

// errSharingStopped rejects the fetches and acknowledgements of a share consumer. Few codes make such a consumer retry.
var errSharingStopped = &call.Error{Code: kerr.NotLeaderForPartition, Message: replica.ErrWritesStopped.Error()}

// changeHandover serves call.ChangeHandover.
func (a *ControllerAPI) changeHandover(
	r *network.Request, change extension.HandoverChange,
) (extension.MirrorChanged, error) {
	changed, err := submit[extension.MirrorChanged](a, r, (*controller.Controller).ChangeHandover, change)
	changed.MetadataOffset = a.host.Committed().Offset()
	return changed, err
}

// standstill serves call.Standstill.
func (a *brokerAPI) standstill(r *network.Request, query extension.StandstillQuery) (extension.Standstill, error) {
	r.LeaveBuilders() // it waits for replication
	ctx, cancel := context.WithTimeout(r.Context(), standstillTimeout)
	defer cancel()
	result, err := a.checkStandstill(ctx, query)
	if err != nil {
		return extension.Standstill{Obstacle: err.Error()}, nil
	}
	return result, nil
}

func (a *brokerAPI) checkStandstill(
	ctx context.Context, query extension.StandstillQuery,
) (result extension.Standstill, err error) {
	if a.Broker.AwaitApplied(ctx, query.MetadataOffset) != nil {
		return result, errors.New("the broker is behind on its metadata")
	}
	image := a.image()
	handover := image.Handover(query.HandoverID)
	if !handover.InEffect() {
		return result, errors.New("another command has made the topics writable again")
	}
	for id, broker := range image.Brokers().All() {
		if !broker.Fenced {
			result.Brokers = append(result.Brokers, id)
		}
	}
	for name, topic := range image.Topics().All() {
		for _, p := range topic.Partitions().All() {
			result.LeaderEpochs += int64(p.LeaderEpoch)
			if name == kafka.TransactionTopic {
				result.CoordinatorEpoch = max(result.CoordinatorEpoch, p.LeaderEpoch)
			}
		}
	}
	result.Transactions, err = a.Txns.Standstill(ctx, image, &handover)
	if err != nil {
		return result, err
	}
	if err := a.Groups.AwaitCommits(ctx, image, a.ID); err != nil {
		return result, err
	}
	result.Partitions, err = a.Replicas.Standstill(image, &handover)
	return result, err
}

// moveTransactions serves call.MoveTransactions.
func (a *brokerAPI) moveTransactions(r *network.Request, move extension.TransactionMove) ([]string, error) {
	if move.Remove && !a.image().ClosedToApplications() {
		return nil, &call.Error{Code: kerr.InvalidRequest, Message: "applications may still use these transactional IDs"}
	}
	if _, exists := a.image().Topic(kafka.TransactionTopic); !exists {
		a.creating.internal(kafka.TransactionTopic)
		return nil, kerr.CoordinatorNotAvailable
	}
	return a.Txns.Move(r.Context(), move)
}

// describeHandovers returns the handovers that are in effect.
func describeHandovers(r *network.Request, image *metadata.Image) (described []extension.HandoverStatus) {
	for _, h := range image.Handovers() {
		status := extension.HandoverStatus{HandoverID: h.HandoverID, Time: h.Time, Topics: []string{}, Closed: h.Closed}
		for _, id := range slices.Concat(h.Draining, h.Stopped) {
			if topic, exists := image.TopicByID(id); exists && permitsTopic(r, security.Describe, topic.Name) {
				status.Topics = append(status.Topics, topic.Name)
			}
		}
		slices.Sort(status.Topics)
		status.Topics = slices.Compact(status.Topics)
		if len(status.Topics) > 0 || h.Closed {
			described = append(described, status)
		}
	}
	return described
}

var errSwitchedOver = errors.New("applications must use the other cluster after a switchover; see `stele mirror status`")

// RecordCommandSoftware is the client software name (KIP-511) with which the command line produces records, or consumes them
// in a share group. Such a command is an application, and must follow a switchover. The prefix keeps its traffic out of the
// diagnosis of applications.
const RecordCommandSoftware = extension.AdminSoftware + "-records"

// isTurnedAway reports whether a client is an application that must use another cluster. This protects against
// accidents, and is no access control: the topics reject the writes of every client.
func (a *brokerAPI) isTurnedAway(software, clientID string) bool {
	return a.image().ClosedToApplications() && isApplication(software, clientID)
}

// isApplication reports whether a client is neither a broker nor a command that operates or inspects the cluster.
func isApplication(software, clientID string) bool {
	// `stele consume` may inspect a standby. With --group it is an application, and has another client ID.
	isConsumeCommand := software == extension.ConsumerSoftware && clientID == extension.CommandClientID
	return software != extension.AdminSoftware && software != rpc.DefaultSoftwareName && !isConsumeCommand
}

// usesFranzGo reports whether a client is built on franz-go. That library fails its buffered records if a new connection
// is closed before the first response, and also after REBOOTSTRAP_REQUIRED (KIP-1102).
func usesFranzGo(software string) bool {
	return software == "kgo" || software == extension.ConsumerSoftware || software == RecordCommandSoftware
}

// javaSoftware is the software name of Apache Kafka's Java clients.
const javaSoftware = "apache-kafka-java"

// CheckClient implements network.Options.CheckClient. A cluster that is closed to applications looks as if it were down,
// because that makes most clients return to their bootstrap servers (KIP-899). They count a broker as up once it has
// responded to ApiVersions. turnAway has a better way for the Java client and franz-go.
func (b *BrokerAPI) CheckClient(software, clientID string) error {
	if !chans.IsClosed(b.opened) {
		return nil
	}
	needsResponse := software == javaSoftware || usesFranzGo(software)
	if b.node.isTurnedAway(software, clientID) && !needsResponse {
		return errSwitchedOver
	}
	if b.node.looksDownTo(software) {
		return ErrIsolated
	}
	return nil
}

// turnAway returns the response to a request of a client for which isTurnedAway is true. It reveals no leader epoch. After
// the reversal those are higher here, and a client that had seen them would ignore the metadata of the other cluster.
func (a *brokerAPI) turnAway(r *network.Request) network.Response {
	const firstVersionWithError = 13
	req, isMetadata := r.Msg.(*kmsg.MetadataRequest)
	if r.SoftwareName == javaSoftware && isMetadata && req.Version >= firstVersionWithError {
		// Without this error (KIP-1102), the client stays until it is backing off from all brokers at the same time. That
		// can take minutes, because it tries one broker after the other, and backs off for at most a second.
		resp := a.metadataWithoutBrokers(r, req)
		resp.ErrorCode = kerr.RebootstrapRequired.Code
		return network.Reply(resp)
	}
	if !usesFranzGo(r.SoftwareName) {
		return network.CloseConnection(errSwitchedOver)
	}
	if isMetadata {
		// The client returns to its bootstrap servers when it knows no broker. This may be its connection to one of them,
		// which must be closed so that the client resolves the address again.
		return network.Reply(a.metadataWithoutBrokers(r, req)).ThenClose(errSwitchedOver)
	}
	if r.Produce != nil && r.Produce.Acks != 0 {
		// After a closed connection, the producer would try this broker again without asking for metadata.
		slots, _ := a.admitProduce(r, r.Produce)
		for i := range slots {
			slots[i].err, slots[i].pending = kerr.NotLeaderForPartition, -1
		}
		resp := a.produceResponse(r, r.Produce, slots, nil)
		return network.ReplySized(resp, network.SizeOf(resp))
	}
	return network.CloseConnection(errSwitchedOver)
}

func (a *brokerAPI) metadataWithoutBrokers(r *network.Request, req *kmsg.MetadataRequest) *kmsg.MetadataResponse {
	req.AllowAutoTopicCreation = false
	resp := a.metadata(r, req)
	resp.Brokers, resp.ControllerID = nil, -1
	for i := range resp.Topics {
		resp.Topics[i].ErrorCode, resp.Topics[i].Partitions = kerr.LeaderNotAvailable.Code, nil
	}
	return resp
}
