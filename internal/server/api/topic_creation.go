package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/quota"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// createTimeout bounds one automatic CreateTopics request.
const createTimeout = 30 * time.Second

// Limits on automatic topic creation.
const (
	createBatchSize     = 1000  // topics in one request to the controller
	maxPendingCreations = 10000 // pending topics; further ones wait for a client retry

	maxRememberedFailures = 1000
	failureRetention      = 10 * time.Second
)

// topicCreation creates missing topics in the background, with at most one request in flight per topic. stop ends its
// goroutines.
type topicCreation struct {
	broker *lifecycle.Broker
	config *config.Broker
	logger *slog.Logger
	ledger *events.Ledger

	failureLines quota.LogLimiter

	mu       sync.Mutex
	inFlight map[string]bool
	failures map[string]creationFailure
	running  sync.WaitGroup
	ctx      context.Context
	cancel   context.CancelFunc
}

func newTopicCreation(
	b *lifecycle.Broker, c *config.Broker, logger *slog.Logger, ledger *events.Ledger,
) *topicCreation {
	ctx, cancel := context.WithCancel(context.Background())
	return &topicCreation{
		broker: b, config: c, logger: logger, ledger: ledger,
		inFlight: map[string]bool{}, failures: map[string]creationFailure{}, ctx: ctx, cancel: cancel,
	}
}

func (t *topicCreation) stop() {
	t.mu.Lock()
	t.cancel()
	t.mu.Unlock()
	t.running.Wait()
}

// forClient creates topics with default settings and the client's principal.
func (t *topicCreation) forClient(r *network.Request, names []string) {
	topics := make([]kmsg.CreateTopicsRequestTopic, len(names))
	for i, name := range names {
		topics[i] = t.withDefaults(name)
	}
	t.asClient(r, topics)
}

// withDefaults returns a topic with the controller's defaults, unless this broker sets num.partitions or
// default.replication.factor.
func (t *topicCreation) withDefaults(name string) kmsg.CreateTopicsRequestTopic {
	topic := kmsg.NewCreateTopicsRequestTopic()
	topic.Topic, topic.NumPartitions, topic.ReplicationFactor = name, -1, -1
	if t.config.IsSet(config.NumPartitions) {
		topic.NumPartitions = int32(t.config.Int(config.NumPartitions))
	}
	current := lifecycle.Layers(t.broker.Image(), t.config, int32(t.config.Int(config.NodeID))).EffectiveBroker()
	if current.IsSet(config.DefaultReplicationFactor) {
		topic.ReplicationFactor = int16(current.Int(config.DefaultReplicationFactor))
	}
	return topic
}

// asClient creates topics with the client's principal.
func (t *topicCreation) asClient(r *network.Request, topics []kmsg.CreateTopicsRequestTopic) {
	client := lifecycle.Forwarded{
		PrincipalType: r.Principal.Type, PrincipalName: r.Principal.Name, ClientAddress: r.ClientAddr,
	}
	clientID := r.ClientID
	created := events.Entry{
		Reason: events.TopicCreated, Cause: "automatic creation for " + r.Principal.String(), Actor: eventActor(r),
		Info: events.AdminInfo{Automatic: true}, Owner: r.Owner(),
	}
	t.start(topics, func(ctx context.Context, req *kmsg.CreateTopicsRequest) (*kmsg.CreateTopicsResponse, error) {
		resp, err := t.forward(ctx, req, client, clientID)
		if err != nil {
			return nil, err
		}
		for _, topic := range resp.Topics {
			created.Topic = topic.Topic
			if topic.ErrorCode == 0 {
				t.ledger.Record(t.logger, created)
			}
		}
		t.rememberFailures(resp.Topics)
		return resp, nil
	})
}

// A creationFailure is the controller's reason for rejecting a topic.
type creationFailure struct {
	reason string
	at     time.Time
}

func (f creationFailure) expired() bool { return time.Since(f.at) > failureRetention }

func (t *topicCreation) rememberFailures(topics []kmsg.CreateTopicsResponseTopic) {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.failures, func(_ string, f creationFailure) bool { return f.expired() })
	for i := range topics {
		topic := &topics[i]
		err := kerr.TypedErrorForCode(topic.ErrorCode)
		if err != nil && err != kerr.TopicAlreadyExists && len(t.failures) < maxRememberedFailures {
			reason := fmt.Sprintf("%s: %.300s", err.Message, *cmp.Or(topic.ErrorMessage, &err.Description))
			t.failures[topic.Topic] = creationFailure{reason, time.Now()}
		}
	}
}

// recentFailure returns why a client's attempt to create a topic has failed within failureRetention, or "".
func (t *topicCreation) recentFailure(name string) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	if f, ok := t.failures[name]; ok && !f.expired() {
		return f.reason
	}
	return ""
}

// createFunc sends a request to the active controller.
type createFunc func(context.Context, *kmsg.CreateTopicsRequest) (*kmsg.CreateTopicsResponse, error)

// forward sends req on behalf of client.
func (t *topicCreation) forward(
	ctx context.Context, req *kmsg.CreateTopicsRequest, client lifecycle.Forwarded, clientID string,
) (*kmsg.CreateTopicsResponse, error) {
	req.Version = 6 // from this version, the mutation quota rejects topics; nothing here would wait for a throttle
	header := wire.AppendRequestHeader(nil, req.Key(), req.Version, 0, &clientID, req.IsFlexible())
	request, err := wire.AppendRequestBody(header, req)
	if err != nil {
		return nil, err
	}
	client.Request = request
	response, err := t.broker.Forward(ctx, client)
	if err != nil {
		return nil, err
	}
	resp, err := decodeForwarded(req, response.Frame)
	if err != nil {
		return nil, err
	}
	return resp.(*kmsg.CreateTopicsResponse), nil
}

// internal creates an internal topic.
func (t *topicCreation) internal(name string) {
	replicas := lifecycle.InternalReplicationFactor(t.broker.Image(), t.config, name)
	if topic, ok := InternalTopic(t.config, name, replicas); ok {
		t.start([]kmsg.CreateTopicsRequestTopic{topic}, t.broker.CreateInternalTopic)
	}
}

// InternalTopic returns an internal topic with its required settings, or false if the broker does not create it. With
// topic defaults, retention would delete committed offsets.
func InternalTopic(c *config.Broker, name string, replicas int) (topic kmsg.CreateTopicsRequestTopic, ok bool) {
	topic = kmsg.NewCreateTopicsRequestTopic()
	topic.Topic, topic.ReplicationFactor = name, int16(replicas)
	set := func(name, value string) {
		setting := kmsg.NewCreateTopicsRequestTopicConfig()
		setting.Name, setting.Value = name, &value
		topic.Configs = append(topic.Configs, setting)
	}
	switch name {
	case kafka.GroupTopic:
		topic.NumPartitions = int32(c.Int(config.OffsetsTopicNumPartitions))
		set("cleanup.policy", "compact")
		set("compression.type", "producer")
		set("segment.bytes", c.String(config.OffsetsTopicSegmentBytes))
	case kafka.TransactionTopic:
		topic.NumPartitions = int32(c.Int(config.TransactionStateLogNumPartitions))
		set("cleanup.policy", "compact")
		set("compression.type", "uncompressed")
		set("unclean.leader.election.enable", "false")
		set("min.insync.replicas", fmt.Sprint(config.StateMinISR(c, name, replicas)))
		set("segment.bytes", c.String(config.TransactionStateLogSegmentBytes))
	case kafka.ShareTopic:
		topic.NumPartitions = int32(c.Int(config.ShareCoordinatorStateTopicNumPartitions))
		set("cleanup.policy", "delete") // the coordinator prunes it
		set("retention.ms", "-1")
		set("retention.bytes", "-1") // a broker-wide log.retention.bytes must not delete state
		set("compression.type", "producer")
		set("min.insync.replicas", fmt.Sprint(config.StateMinISR(c, name, replicas)))
		set("segment.bytes", c.String(config.ShareCoordinatorStateTopicSegmentBytes))
	case events.Topic:
		if !c.Bool(config.LedgerTopicEnable) {
			return topic, false
		}
		// The replication factor follows __consumer_offsets, so events need no additional brokers.
		topic.NumPartitions = 1
		set("cleanup.policy", "delete")
		set("retention.ms", "2592000000") // 30 days: long enough to explain expired offsets
		set("retention.bytes", "16777216")
		set("segment.bytes", "4194304")
		set("max.message.bytes", "1048588")
		set("message.timestamp.type", "LogAppendTime") // events can be written late and carry their own time
		// Events matter most while replicas are down.
		set("min.insync.replicas", "1")
	default:
		return topic, false
	}
	return topic, true
}

// start begins creating the topics that are not already being created.
func (t *topicCreation) start(topics []kmsg.CreateTopicsRequestTopic, send createFunc) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ctx.Err() != nil {
		return
	}
	var wanted []kmsg.CreateTopicsRequestTopic
	for _, topic := range topics {
		if !t.inFlight[topic.Topic] && len(t.inFlight) < maxPendingCreations {
			t.inFlight[topic.Topic] = true
			wanted = append(wanted, topic)
		}
	}
	if len(wanted) == 0 {
		return
	}
	t.running.Go(func() {
		for part := range slices.Chunk(wanted, createBatchSize) {
			t.createAndLog(part, send)
		}
	})
}

func (t *topicCreation) createAndLog(topics []kmsg.CreateTopicsRequestTopic, send createFunc) {
	failed, err := t.create(topics, send)
	if err != nil && t.ctx.Err() == nil {
		// Clients repeat their lookups at once, and each lookup is another attempt.
		if allowed, suppressed := t.failureLines.Allow(time.Now(), 1); allowed {
			t.logger.Warn("automatic topic creation failed", "failed", failed, "requested", len(topics), "cause", err,
				"suppressed", suppressed)
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, topic := range topics {
		delete(t.inFlight, topic.Topic)
	}
}

// create sends one CreateTopics request. It returns the number of failed topics and the first error.
func (t *topicCreation) create(topics []kmsg.CreateTopicsRequestTopic, send createFunc) (failed int, first error) {
	ctx, cancel := context.WithTimeout(t.ctx, createTimeout)
	defer cancel()
	req := kmsg.NewPtrCreateTopicsRequest()
	req.TimeoutMillis = int32(createTimeout.Milliseconds())
	req.Topics = topics
	resp, err := send(ctx, req)
	if err != nil {
		return len(topics), err
	}
	for i := range resp.Topics {
		err := kerr.ErrorForCode(resp.Topics[i].ErrorCode)
		if err == nil || err == kerr.TopicAlreadyExists || err == kerr.ThrottlingQuotaExceeded { // the client retries
			continue
		}
		setting, isInternal := config.ReplicationSetting(resp.Topics[i].Topic)
		if isInternal && err == kerr.InvalidReplicationFactor {
			err = fmt.Errorf("fewer brokers than %s=%d can take a replica; `stele broker list` shows those that have joined. "+
				"Start the missing brokers. Lower the setting only if the cluster is meant to stay this small, because "+
				"fewer replicas survive fewer failures", setting, t.config.Int(setting))
		}
		if internalTopics[resp.Topics[i].Topic] && err == kerr.TopicAuthorizationFailed {
			err = errors.New("this broker's principal lacks CREATE on the cluster: grant it with `stele acl add`, " +
				"or add the principal to super.users on the controllers")
		}
		if failed++; first == nil {
			first = fmt.Errorf("%s: %w", resp.Topics[i].Topic, err)
		}
	}
	return failed, first
}

// CreateInternalTopic starts creating a coordinator's topic, without waiting. It does nothing until the API is open.
func (b *BrokerAPI) CreateInternalTopic(name string) {
	if chans.IsClosed(b.opened) {
		b.node.creating.internal(name)
	}
}
