package api

import (
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
)

// operationsUnknown is the value of an authorized-operations field that was not requested (KIP-430).
const operationsUnknown int32 = -2147483648

// authorizedOperations returns the bit field of the operations that the principal may perform on a resource.
func authorizedOperations(r *network.Request, on security.Resource) int32 {
	var bits int32
	for _, op := range on.Type.Operations() {
		if r.Permits(op, on) {
			bits |= 1 << op
		}
	}
	return bits
}

// metadata describes brokers and topics from this broker's metadata image.
//
// Versions: v0 lists only live replicas; v4 auto-creation flag; v5 offline replicas; v7 leader epochs; v8 authorized
// operations; v10 topic ids in responses; v12 topic ids in requests.
func (a *brokerAPI) metadata(r *network.Request, req *kmsg.MetadataRequest) *kmsg.MetadataResponse {
	resp := req.ResponseKind().(*kmsg.MetadataResponse)
	if _, wantsCurrent := extension.TagCurrentMetadata.Lookup(&req.UnknownTags); wantsCurrent {
		r.WaitOutsideBuilders(func() {
			if a.Broker.ConfirmMetadata(r.Context()) {
				extension.TagCurrentMetadata.Set(&resp.UnknownTags, []byte{})
			}
		})
	}
	if r.SoftwareName == extension.AdminSoftware && a.Broker.Standing().InDoubt {
		// Stele's tools are not turned away like applications, so they must learn that another broker is the better choice.
		extension.TagOutdatedMetadata.Set(&resp.UnknownTags, []byte{})
	}
	image := a.image()
	if req.Version < 12 && slices.ContainsFunc(req.Topics, func(t kmsg.MetadataRequestTopic) bool {
		return t.Topic == nil || t.TopicID != [16]byte{}
	}) {
		// Before v12, a topic id or a null name makes the whole request invalid.
		for i := range req.Topics {
			resp.Topics = append(resp.Topics, failedTopic(&req.Topics[i], kerr.InvalidRequest))
		}
		resp.ControllerID, resp.AuthorizedOperations = -1, operationsUnknown
		return resp
	}
	resp.ClusterID = &a.ClusterID
	resp.AuthorizedOperations = operationsUnknown
	resp.Brokers, resp.ControllerID = metadataBrokers(image, r.Listener)
	if req.Version >= 8 && req.Version <= 10 && req.IncludeClusterAuthorizedOperations {
		resp.AuthorizedOperations = 0
		if permitsCluster(r, security.Describe) {
			resp.AuthorizedOperations = authorizedOperations(r, security.TheCluster)
		}
	}
	all := req.Topics == nil || (req.Version == 0 && len(req.Topics) == 0)
	if all {
		for name, topic := range image.Topics().All() {
			if permitsTopic(r, security.Describe, name) {
				resp.Topics = append(resp.Topics, describeTopic(r, image, topic, req))
				if !r.Reserve(&resp.Topics[len(resp.Topics)-1]) {
					break
				}
			}
		}
		return resp
	}
	// As in Kafka, topic names are ignored if any topic is requested by id.
	byID := slices.ContainsFunc(req.Topics, func(t kmsg.MetadataRequestTopic) bool { return t.TopicID != [16]byte{} })
	create := req.Version < 4 || req.AllowAutoTopicCreation
	var missing []string // topics to auto-create
	restorable := sync.OnceValue(func() map[string]bool { return restorableNames(image) })
	seen := make(map[metadataKey]bool, len(req.Topics))
	for i := range req.Topics {
		key := metadataKey{id: req.Topics[i].TopicID}
		if byID && key.id == ([16]byte{}) {
			continue
		}
		if req.Topics[i].Topic != nil && key.id == ([16]byte{}) {
			key.name = *req.Topics[i].Topic
		}
		if seen[key] {
			continue // duplicate topic
		}
		seen[key] = true
		topic := a.metadataTopic(r, image, req, &req.Topics[i])
		if create && topic.ErrorCode == kerr.UnknownTopicOrPartition.Code &&
			a.Config.Bool(config.AutoCreateTopicsEnable) {
			mayCreate := permitsCluster(r, security.Create) || permitsTopic(r, security.Create, *topic.Topic)
			switch {
			case !mayCreate && restorable()[*topic.Topic]:
				// The topic may have been deleted by mistake. A producer keeps its records while a topic is unknown, but a
				// denial would fail them at once, even if the topic is undeleted a second later.
			case authorizeCreate(r, *topic.Topic):
				missing = append(missing, *topic.Topic) // reported as unknown until creation completes
			default:
				topic.ErrorCode, topic.AuthorizedOperations = kerr.TopicAuthorizationFailed.Code, operationsUnknown
			}
		}
		if !r.Reserve(&topic) {
			return resp
		}
		resp.Topics = append(resp.Topics, topic)
	}
	a.autoCreate(r, missing)
	a.withdrawUnknownTopics(r, resp.Topics)
	return resp
}

// restorableNames returns the names of the topics that can be undeleted.
func restorableNames(image *metadata.Image) map[string]bool {
	names := map[string]bool{}
	for _, deleted := range image.DeletedTopics().All() {
		if !deleted.Purged {
			names[deleted.Name] = true
		}
	}
	return names
}

type metadataKey struct {
	name string
	id   [16]byte
}

func (a *brokerAPI) metadataTopic(
	r *network.Request, image *metadata.Image, req *kmsg.MetadataRequest, wanted *kmsg.MetadataRequestTopic,
) kmsg.MetadataResponseTopic {
	byID := wanted.TopicID != ([16]byte{})
	if wanted.Topic == nil && !byID {
		return failedTopic(wanted, kerr.InvalidRequest)
	}
	var topic *metadata.Topic
	var found bool
	if byID {
		unnamed := &kmsg.MetadataRequestTopic{TopicID: wanted.TopicID}
		switch topic, found = image.TopicByID(wanted.TopicID); {
		case !found:
			return failedTopic(unnamed, kerr.UnknownTopicID)
		case !authorizeTopic(r, security.Describe, topic.Name):
			return failedTopic(unnamed, kerr.TopicAuthorizationFailed) // do not reveal the name
		}
		return describeTopic(r, image, topic, req)
	}
	name := *wanted.Topic
	switch topic, found = image.Topic(name); {
	case !authorizeTopic(r, security.Describe, name):
		return failedTopic(wanted, kerr.TopicAuthorizationFailed)
	case found:
		return describeTopic(r, image, topic, req)
	}
	failed := failedTopic(wanted, kerr.UnknownTopicOrPartition)
	failed.IsInternal = internalTopics[*wanted.Topic]
	if kafka.ValidTopicName(name) != "" {
		failed.ErrorCode = kerr.InvalidTopicException.Code
	}
	if req.Version >= 8 && req.IncludeTopicAuthorizedOperations {
		failed.AuthorizedOperations = authorizedOperations(r, security.Resource{Type: security.Topic, Name: name})
	}
	return failed
}

// autoCreate starts creating missing topics in the background. Clients see them when they retry.
func (a *brokerAPI) autoCreate(r *network.Request, missing []string) {
	ordinary := missing[:0]
	for _, name := range missing {
		if internalTopics[name] {
			a.creating.internal(name)
		} else {
			ordinary = append(ordinary, name)
		}
	}
	if len(ordinary) > 0 {
		a.creating.forClient(r, ordinary)
	}
}

func failedTopic(wanted *kmsg.MetadataRequestTopic, err *kerr.Error) kmsg.MetadataResponseTopic {
	topic := kmsg.NewMetadataResponseTopic()
	topic.ErrorCode, topic.TopicID, topic.Topic = err.Code, wanted.TopicID, wanted.Topic
	topic.AuthorizedOperations = operationsUnknown
	topic.Partitions = []kmsg.MetadataResponseTopicPartition{}
	return topic
}

// metadataBrokers returns the unfenced brokers that have the listener, and a random one as the controller id. Any
// broker forwards administrative requests to the active controller. If all these brokers are fenced, it returns the
// fenced brokers, and the controller id -1.
func metadataBrokers(image *metadata.Image, listener string) ([]kmsg.MetadataResponseBroker, int32) {
	var unfenced, fenced []kmsg.MetadataResponseBroker
	for id, registration := range image.Brokers().All() {
		endpoint, ok := registration.Endpoint(listener)
		if !ok {
			continue
		}
		b := kmsg.NewMetadataResponseBroker()
		b.NodeID, b.Host, b.Port, b.Rack = id, endpoint.Host, int32(endpoint.Port), registration.Rack
		if registration.Fenced {
			fenced = append(fenced, b)
		} else {
			unfenced = append(unfenced, b)
		}
	}
	if len(unfenced) == 0 {
		// The last broker, or the only broker, is shutting down. librdkafka forgets every address that the list lacks, even its
		// bootstrap servers. If it reads an empty list after the connection has closed, it connects to nobody for minutes.
		return fenced, -1
	}
	return unfenced, unfenced[rand.IntN(len(unfenced))].NodeID
}

func describeTopic(
	r *network.Request, image *metadata.Image, topic *metadata.Topic, req *kmsg.MetadataRequest,
) kmsg.MetadataResponseTopic {
	out := kmsg.NewMetadataResponseTopic()
	out.Topic, out.TopicID, out.IsInternal = &topic.Name, topic.ID, internalTopics[topic.Name]
	out.AuthorizedOperations = operationsUnknown
	if req.Version >= 8 && req.IncludeTopicAuthorizedOperations {
		out.AuthorizedOperations = authorizedOperations(r, security.Resource{Type: security.Topic, Name: topic.Name})
	}
	out.Partitions = make([]kmsg.MetadataResponseTopicPartition, 0, topic.NumPartitions())
	for _, p := range topic.Partitions().All() {
		out.Partitions = append(out.Partitions, describePartition(image, p, r.Listener, req.Version))
	}
	return out
}

// describePartition describes one partition. A fenced leader is still reported; the error code is set only if the
// leader is unregistered or lacks the listener.
func describePartition(
	image *metadata.Image, p *metadata.Partition, listener string, version int16,
) kmsg.MetadataResponseTopicPartition {
	out := kmsg.NewMetadataResponseTopicPartition()
	out.Partition, out.LeaderEpoch, out.Leader = p.ID, p.LeaderEpoch, p.Leader
	out.Replicas, out.ISR = p.Replicas, p.ISR
	out.OfflineReplicas = offlineReplicas(image, p, listener)
	leader, registered := image.Broker(p.Leader)
	switch {
	case !registered:
		out.Leader, out.ErrorCode = -1, kerr.LeaderNotAvailable.Code
	default:
		if _, reachable := leader.Endpoint(listener); !reachable {
			out.Leader, out.ErrorCode = -1, kerr.LeaderNotAvailable.Code
			if version >= 6 {
				out.ErrorCode = kerr.ListenerNotFound.Code
			}
		}
	}
	if version == 0 {
		alive := func(id int32) bool {
			b, ok := image.Broker(id)
			if !ok || b.Fenced {
				return false
			}
			_, ok = b.Endpoint(listener)
			return ok
		}
		dead := func(id int32) bool { return !alive(id) }
		replicas, isr := slices.DeleteFunc(slices.Clone(p.Replicas), dead), slices.DeleteFunc(slices.Clone(p.ISR), dead)
		if out.ErrorCode == 0 && (len(replicas) < len(p.Replicas) || len(isr) < len(p.ISR)) {
			out.ErrorCode = kerr.ReplicaNotAvailable.Code
		}
		out.Replicas, out.ISR = replicas, isr
	}
	return out
}

func offlineReplicas(image *metadata.Image, p *metadata.Partition, listener string) []int32 {
	offline := []int32{}
	for _, id := range p.Replicas {
		b, ok := image.Broker(id)
		if ok && !b.Fenced {
			_, reachable := b.Endpoint(listener)
			dir, known := p.Directory(id)
			if reachable && (!known || b.DirectoryOnline(dir)) {
				continue
			}
		}
		offline = append(offline, id)
	}
	return offline
}
