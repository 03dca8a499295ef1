package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security/dialcheck"
)

// StaleMetadata is the metadata lag above which a broker counts as cut off from the controller.
const StaleMetadata = extension.StaleMetadata

// Direct queries a whole cluster under a deadline, over connections of its own and without retries. A kgo.Client
// cannot: it may wait for a hung broker to learn the addresses of the others.
//
// Call Connect, then Probe, then any queries concurrently, and finally Close. Quorum, Reassigning and TopicConfigs
// may run concurrently with Probe.
type Direct struct {
	ClusterID string
	Brokers   []Broker // including fenced ones, sorted by ID
	// Bootstrap is the status of the broker that supplied the metadata; nil for Apache Kafka.
	Bootstrap *extension.NodeStatus
	Topics    []kmsg.MetadataResponseTopic // sorted by name
	// FirstResponse is how long it took to connect to that broker and to get its status.
	FirstResponse time.Duration
	// Controller is a second connection to that broker, for forwarded requests, which can block a connection.
	Controller *kgo.Broker
	// Leaders has the leader of each partition of Topics, or -1.
	Leaders map[kafka.TopicPartition]int32
	// OmittedGroups is set once a coordinator has left groups out of a list. Coordinators do that only for a client with
	// the ID extension.WatcherClientID.
	OmittedGroups atomic.Bool

	options    []kgo.Opt
	seed       *kgo.Broker
	responsive map[int32]*kgo.Broker // unfenced brokers that passed Probe

	mu      sync.Mutex // a leaf
	clients []*kgo.Client
}

// Connect reads the brokers and topics from the first of the client's bootstrap servers to respond. If that one has
// stale metadata, it waits up to timeout for any other broker.
func Connect(ctx context.Context, client *kgo.Client, timeout time.Duration) (*Direct, error) {
	d := &Direct{options: client.Opts(), Leaders: map[kafka.TopicPartition]int32{}}
	seeds, _ := client.OptValue(kgo.SeedBrokers).([]string)
	if err := d.bootstrap(ctx, seeds, timeout); err != nil {
		d.Close()
		return nil, WrapError("describe the cluster", err)
	}
	resp, err := RequestMetadata(ctx, d.seed)
	// The broker may have died since its first response, and another bootstrap server can take its place.
	if IsTransient(err) && d.bootstrap(ctx, seeds, timeout) == nil {
		resp, err = RequestMetadata(ctx, d.seed)
	}
	if err != nil {
		d.Close()
		return nil, WrapError("list topics", err)
	}
	d.Topics = slices.DeleteFunc(resp.Topics, func(t kmsg.MetadataResponseTopic) bool { return t.Topic == nil })
	slices.SortFunc(d.Topics, func(a, b kmsg.MetadataResponseTopic) int { return cmp.Compare(*a.Topic, *b.Topic) })
	for _, t := range d.Topics {
		for _, p := range t.Partitions {
			d.Leaders[kafka.TopicPartition{Topic: *t.Topic, Partition: p.Partition}] = p.Leader
		}
	}
	return d, nil
}

// Close closes all connections.
func (d *Direct) Close() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, client := range d.clients {
		client.Close()
	}
}

// open returns a handle that connects to addr on its first request.
func (d *Direct) open(addr string) (*kgo.Broker, error) {
	client, err := kgo.NewClient(append(slices.Clip(d.options), kgo.SeedBrokers(addr), Software())...)
	if err != nil {
		return nil, err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.clients = append(d.clients, client)
	return client.SeedBrokers()[0], nil
}

// greeting is the result of the first request to an address.
type greeting struct {
	addr    string
	conn    *kgo.Broker
	cluster *kmsg.DescribeClusterResponse
	status  *extension.NodeStatus
	took    time.Duration
	err     error
}

// Links asks a responsive broker again for the state of its replication. It returns nil if that fails.
func (d *Direct) Links(ctx context.Context, id int32) []extension.Link {
	conn := d.responsive[id]
	if conn == nil {
		return nil
	}
	status, err := call.NodeStatus.Send(ctx, conn, call.None{})
	if err != nil {
		return nil
	}
	return status.Links
}

func (d *Direct) greet(ctx context.Context, addr string) (g greeting) {
	started := time.Now()
	defer func() { g.took = time.Since(started) }()
	g.addr = addr
	g.conn, g.err = d.open(addr)
	if g.err != nil {
		return g
	}
	req := call.NodeStatus.Request(call.None{})
	WithFenced(req)
	g.cluster, g.err = req.RequestWith(ctx, g.conn)
	if g.err != nil {
		return g
	}
	status, err := call.NodeStatus.Result(g.cluster)
	if err == nil {
		g.status = &status
	} else if !errors.Is(err, ErrNotSupported) { // Apache Kafka has still described the cluster
		g.err = err
	}
	return g
}

func (g *greeting) isStale() bool {
	return g.status != nil && g.status.MetadataLagMs >= StaleMetadata.Milliseconds()
}

func (d *Direct) bootstrap(ctx context.Context, seeds []string, timeout time.Duration) error {
	best, err := d.greetFirst(ctx, seeds, timeout)
	if err != nil {
		return err
	}
	d.ClusterID, d.Bootstrap, d.seed = best.cluster.ClusterID, best.status, best.conn
	d.Brokers, d.FirstResponse = BrokersOf(best.cluster), best.took
	slices.SortFunc(d.Brokers, func(a, b Broker) int { return cmp.Compare(a.Broker, b.Broker) })
	d.Controller, err = d.open(best.addr)
	return err
}

// greetFirst returns the first greeting of a broker with current metadata. It returns a stale one if no other arrives within
// timeout of it.
func (d *Direct) greetFirst(ctx context.Context, seeds []string, timeout time.Duration) (*greeting, error) {
	racing, cancel := context.WithCancel(ctx)
	var all sync.WaitGroup
	defer all.Wait()
	defer cancel()
	results, returned := make(chan greeting), make(chan struct{})
	defer close(returned)
	asked := map[string]bool{}
	ask := func(addr string) {
		if asked[addr] {
			return
		}
		asked[addr] = true
		all.Go(func() {
			g := d.greet(racing, addr)
			select {
			case results <- g:
			case <-returned:
			}
		})
	}
	for _, addr := range seeds {
		ask(addr)
	}
	var stale *greeting
	var failure error
	var patience <-chan time.Time
	for received := 0; received < len(asked); received++ {
		var g greeting
		select {
		case g = <-results:
		case <-patience:
			return stale, nil
		}
		switch {
		case g.err != nil:
			failure = cmp.Or(failure, g.err)
		case stale != nil && g.cluster.ClusterID != stale.cluster.ClusterID:
		case !g.isStale():
			return &g, nil
		case stale == nil:
			// A broker that is cut off would show the cluster as it was, and blame the others. It still knows their addresses.
			stale, patience = &g, time.After(timeout)
			for _, b := range BrokersOf(g.cluster) {
				ask(b.Address())
			}
		}
	}
	if stale == nil {
		return nil, cmp.Or(failure, errors.New("no bootstrap server"))
	}
	return stale, nil
}

// ErrWrongBroker means that an advertised address leads to another broker.
var ErrWrongBroker = errors.New("another broker responds there")

// Probe is the result of contacting a broker at its advertised address.
type Probe struct {
	Broker
	Failure *ContactFailure       // nil if the broker has responded
	Status  *extension.NodeStatus // nil on a failure, and for Apache Kafka
}

// FailedWith reports whether the probe has failed in the given way.
func (p Probe) FailedWith(kind ContactKind) bool { return p.Failure != nil && p.Failure.Kind == kind }

// ContactFailure says why a request to a node has failed. Unlike an error, it can be saved as JSON and read back.
type ContactFailure struct {
	Kind ContactKind `json:"kind,omitempty"` // empty if no kind fits
	// Problem describes the failure in a few words. Advice is set only for HandshakeRejected.
	Problem string `json:"problem"`
	Advice  string `json:"advice,omitempty"`
}

// ContactKind classifies a ContactFailure.
type ContactKind string

// The kinds of ContactFailure.
const (
	HandshakeRejected ContactKind = "handshake-rejected" // a TLS server responded, but one side did not accept the other
	TimedOut          ContactKind = "timed-out"          // the node neither responded nor refused the connection
	ConnectionRefused ContactKind = "connection-refused"
	NoRoute           ContactKind = "no-route"
	WrongBroker       ContactKind = "wrong-broker"   // see ErrWrongBroker
	ClosedAtOnce      ContactKind = "closed-at-once" // the node accepted the connection, and closed it without a response
)

// NewContactFailure classifies err, which must not be nil.
func NewContactFailure(err error) *ContactFailure {
	f := &ContactFailure{Problem: describeDialError(err), Advice: dialcheck.ExplainHandshake(err)}
	switch {
	case f.Advice != "":
		f.Kind = HandshakeRejected
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, os.ErrDeadlineExceeded):
		f.Kind = TimedOut
	case errors.Is(err, syscall.ECONNREFUSED):
		f.Kind = ConnectionRefused
	case errors.Is(err, syscall.EHOSTUNREACH), errors.Is(err, syscall.ENETUNREACH):
		f.Kind = NoRoute
	case errors.Is(err, ErrWrongBroker):
		f.Kind = WrongBroker
	case closedAtOnce(err):
		f.Kind = ClosedAtOnce
	}
	return f
}

// Probe contacts every registered broker, and returns when all have responded or ctx ends. Later queries skip the
// brokers that failed.
func (d *Direct) Probe(ctx context.Context) []Probe {
	greetings := make([]greeting, len(d.Brokers))
	var all sync.WaitGroup
	for i, b := range d.Brokers {
		all.Go(func() { greetings[i] = d.greet(ctx, b.Address()) })
	}
	all.Wait()
	probes := make([]Probe, len(d.Brokers))
	d.responsive = map[int32]*kgo.Broker{}
	for i, g := range greetings {
		p := &probes[i]
		switch p.Broker = d.Brokers[i]; {
		case g.err != nil:
			p.Failure = NewContactFailure(g.err)
		case g.cluster.ClusterID != d.ClusterID:
			p.Failure = NewContactFailure(fmt.Errorf("%w, of cluster %s", ErrWrongBroker, g.cluster.ClusterID))
		case g.status != nil && g.status.Node != p.Broker.Broker:
			p.Failure = NewContactFailure(fmt.Errorf("%w, broker %d", ErrWrongBroker, g.status.Node))
		default:
			p.Status = g.status
			if !p.Fenced {
				d.responsive[p.Broker.Broker] = g.conn
			}
		}
	}
	return probes
}

// FanOut queries the responsive brokers concurrently. It returns the results of those that succeed, by broker, and an
// error that names the other unfenced brokers.
func FanOut[T any](d *Direct, query func(id int32, conn *kgo.Broker) (T, error)) (map[int32]T, error) {
	results, errs := make([]T, len(d.Brokers)), make([]error, len(d.Brokers))
	var all sync.WaitGroup
	for i, b := range d.Brokers {
		if conn := d.responsive[b.Broker]; conn != nil {
			all.Go(func() {
				errs[i] = CatchPanic(func() (err error) {
					results[i], err = query(b.Broker, conn)
					return err
				})
			})
		} else if !b.Fenced {
			errs[i] = Unavailable("no response")
		}
	}
	all.Wait()
	byID := map[int32]T{}
	for i, b := range d.Brokers {
		if errs[i] != nil {
			errs[i] = WrapError(fmt.Sprint("broker ", b.Broker), errs[i])
		} else if !b.Fenced {
			byID[b.Broker] = results[i]
		}
	}
	return byID, errors.Join(errs...)
}

// Features returns the supported and finalized features of the broker that supplied the metadata.
func (d *Direct) Features(ctx context.Context) (*kmsg.ApiVersionsResponse, error) {
	resp, err := RequestVersions(ctx, d.seed)
	return resp, WrapError("describe the features", err)
}

// Reassigning returns the replicas that reassignments are adding, by partition.
func (d *Direct) Reassigning(ctx context.Context) (map[kafka.TopicPartition][]int32, error) {
	return requestAdding(ctx, d.Controller)
}

// Tier returns each broker's view of tiered storage. missing names the brokers that failed.
func (d *Direct) Tier(ctx context.Context) (status map[int32]extension.TierStatus, missing error) {
	return FanOut(d, func(_ int32, conn *kgo.Broker) (extension.TierStatus, error) {
		return call.TierStatus.Send(ctx, conn, nil)
	})
}

// TopicConfigs returns the effective values of the named settings, by topic. It omits topics that no longer exist.
// missing is why others are absent.
func (d *Direct) TopicConfigs(
	ctx context.Context, topics []string, names ...string,
) (configs map[string]map[string]string, missing error) {
	configs = map[string]map[string]string{}
	for chunk := range slices.Chunk(topics, BatchSize) {
		req := kmsg.NewPtrDescribeConfigsRequest()
		for _, topic := range chunk {
			req.Resources = append(req.Resources, kmsg.DescribeConfigsRequestResource{
				ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: topic, ConfigNames: names,
			})
		}
		resp, err := req.RequestWith(ctx, d.seed)
		if err != nil {
			return configs, WrapError("describe topic settings", err)
		}
		for _, r := range resp.Resources {
			if err := kerr.ErrorForCode(r.ErrorCode); err != nil {
				if missing == nil && !IsUnknownTopic(err) {
					missing = WrapError("describe the settings of topic "+r.ResourceName, err)
				}
				continue
			}
			configs[r.ResourceName] = map[string]string{}
			for _, c := range r.Configs {
				configs[r.ResourceName][c.Name] = StringOrEmpty(c.Value)
			}
		}
	}
	return configs, missing
}

// BatchSize is the number of topics or groups in one request.
const BatchSize = 1000

// ListOffsets looks up one timestamp (Unix ms, or a special value of ListOffsets) in each partition. The offset is -1
// if no record is that new. It omits the partitions that fail.
func (d *Direct) ListOffsets(
	ctx context.Context, timestamps map[kafka.TopicPartition]int64,
) map[kafka.TopicPartition]int64 {
	responses, _ := FanOut(d, func(id int32, conn *kgo.Broker) (*kmsg.ListOffsetsResponse, error) {
		led := maps.Clone(timestamps)
		maps.DeleteFunc(led, func(tp kafka.TopicPartition, _ int64) bool { return d.Leaders[tp] != id })
		if len(led) == 0 {
			return &kmsg.ListOffsetsResponse{}, nil
		}
		return NewListOffsets(led).RequestWith(ctx, conn)
	})
	offsets := PartitionNumbers{}
	for _, resp := range responses {
		offsets.AddOffsets(resp)
	}
	return offsets
}
