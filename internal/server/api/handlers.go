package api

import (
	"crypto/subtle"
	"log/slog"
	"net"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/semaphore"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/server/clientmetrics"
	"github.com/stelelog/stele/internal/server/fetchsession"
	"github.com/stelelog/stele/internal/server/interbroker"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/server/mirrorlink"
	"github.com/stelelog/stele/internal/server/restorepoint"
	"github.com/stelelog/stele/internal/server/schemalog"
	"github.com/stelelog/stele/internal/server/sharepartition"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/internal/telemetry/nodehistory"
)

// Node holds the broker components that the handlers use.
type Node struct {
	ID        int32
	ClusterID string
	Config    *config.Broker
	Broker    *lifecycle.Broker
	Replicas  *replica.Manager
	Tier      *tier.Manager         // nil without tiered storage
	Points    *restorepoint.Service // nil unless the broker may write to a store
	// LinkPoints takes restore points for the links of other clusters.
	LinkPoints *restorepoint.LinkService
	Groups     *coordinator.Runtime
	History    *nodehistory.Reader
	Lag        *interbroker.LagMonitor
	Txns       *coordinator.Transactions
	Txn        *interbroker.TxnChannel
	Links      *mirrorlink.Runner
	Watcher    Watcher
	Ledger     *events.Ledger
	Logger     *slog.Logger
	LogLevel   *slog.LevelVar   // Logger's level, for BROKER_LOGGER configs; optional
	Now        func() time.Time // nil: time.Now

	Shares           *sharepartition.Manager
	ShareCoordinator *coordinator.Shares
	ShareChannel     *interbroker.ShareChannel

	ClientMetrics *clientmetrics.Receiver // nil without client telemetry

	SchemaLog *schemalog.Log
	Registry  SchemaRegistry // nil if the program does not link it
	// RegistryAddress is nil if the registry is off. Registry then only checks records.
	RegistryAddress *extension.RegistryAddress

	CheckSecurity SecurityCheck
	Status        func(*extension.NodeStatus) // adds the controller, the listeners and the limits; optional

	// Activity and Health report on the clients of this broker.
	Activity func(activity.Query) activity.Report
	Health   func() activity.Health
	// LastWrites is activity.Recorder.LastWrites.
	LastWrites func() ([]activity.LastWrite, time.Duration)
}

// BrokerAPI serves broker listeners. It is created before the broker, because listeners must be bound before their
// addresses can be registered. Early requests wait for Open.
type BrokerAPI struct {
	opened chan struct{}
	node   *brokerAPI
	// broker is set before Open, because other brokers ping this one while it starts.
	broker atomic.Pointer[lifecycle.Broker]
	// The caches exist before Open, because the settings that limit them arrive earlier.
	sessions, brokerSessions *fetchsession.Cache
}

// NewBrokerAPI returns a BrokerAPI whose requests wait until Open is called. It has no fetch sessions until
// SetSessionLimits allows some.
func NewBrokerAPI() *BrokerAPI {
	return &BrokerAPI{
		opened:   make(chan struct{}),
		sessions: fetchsession.NewCache(0, 0, time.Now), brokerSessions: fetchsession.NewCache(0, 0, time.Now),
	}
}

// SetSessionLimits sets the limits on the fetch sessions of clients, and the same on those of other brokers.
func (b *BrokerAPI) SetSessionLimits(limits fetchsession.Limits) {
	b.sessions.SetLimits(limits)
	b.brokerSessions.SetLimits(limits)
}

// Open starts serving requests with node. It must be called once.
func (b *BrokerAPI) Open(node Node) {
	if node.Now == nil {
		node.Now = time.Now
	}
	if node.LogLevel == nil {
		node.LogLevel = new(slog.LevelVar)
	}
	b.node = &brokerAPI{
		Node:           node,
		sessions:       b.sessions,
		brokerSessions: b.brokerSessions,
		copyingOffsets: semaphore.NewWeighted(allCopies),
		creating:       newTopicCreation(node.Broker, node.Config, node.Logger, node.Ledger),
		callCounts:     map[*call.Spec]*atomic.Int64{},
	}
	for _, spec := range call.All() {
		b.node.callCounts[spec] = new(atomic.Int64)
	}
	close(b.opened)
}

// Close stops background topic creation and waits for it.
func (b *BrokerAPI) Close() {
	if chans.IsClosed(b.opened) {
		b.node.creating.stop()
	}
}

// IsBroker reports whether claimed matches a broker's current registration. It is false until the API is open.
func (b *BrokerAPI) IsBroker(claimed extension.BrokerIdentity) bool {
	if !chans.IsClosed(b.opened) {
		return false
	}
	registered, ok := b.node.image().Broker(claimed.ID)
	return ok && subtle.ConstantTimeCompare(registered.IncarnationID[:], claimed.Incarnation[:]) == 1
}

// brokerAPI holds the handlers of client listeners.
type brokerAPI struct {
	Node
	sessions       *fetchsession.Cache
	brokerSessions *fetchsession.Cache // separate, so that clients cannot evict followers
	creating       *topicCreation
	resets         pendingResets
	firstFetches   firstFetches
	callCounts     map[*call.Spec]*atomic.Int64 // the keys never change
	// copyingOffsets has one unit taken during each call.CopyOffsets, so that a forced promotion can wait for them.
	copyingOffsets *semaphore.Weighted
}

// image returns the latest metadata image that this broker has applied.
func (a *brokerAPI) image() *metadata.Image { return a.Broker.Image() }

// internalTopics lists the topics that clients may read but not write.
var internalTopics = map[string]bool{
	kafka.GroupTopic: true, kafka.TransactionTopic: true, kafka.ShareTopic: true, events.Topic: true,
}

// leaderEndpoints collects the endpoints of the leaders named in a response, which saves the client a Metadata request
// (KIP-951).
type leaderEndpoints struct {
	image    *metadata.Image
	listener string
	seen     map[int32]bool
	found    []kmsg.FetchResponseBroker
}

func (l *leaderEndpoints) add(id int32) {
	if id < 0 || l.seen[id] {
		return
	}
	if l.seen == nil {
		l.seen = map[int32]bool{}
	}
	l.seen[id] = true
	registration, ok := l.image.Broker(id)
	if !ok {
		return
	}
	endpoint, ok := registration.Endpoint(l.listener)
	if !ok {
		return
	}
	node := kmsg.NewFetchResponseBroker()
	node.NodeID, node.Host, node.Port, node.Rack = id, endpoint.Host, int32(endpoint.Port), registration.Rack
	l.found = append(l.found, node)
}

// hostText formats an address as Java does: /10.0.0.1.
func hostText(addr net.IP) string { return "/" + addr.String() }

func textOrNil(text string) *string {
	if text == "" {
		return nil
	}
	return &text
}
