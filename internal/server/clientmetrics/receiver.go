package clientmetrics

import (
	"container/list"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
)

// Errors of a Receiver. Package server maps them to Kafka's codes.
var (
	ErrInvalidInstance     = errors.New("the client instance id is reserved, or the client has terminated")
	ErrThrottled           = errors.New("the request came before the end of the push interval")
	ErrUnknownSubscription = errors.New("the subscription has changed")
	ErrUnknownCompression  = errors.New("unknown compression type")
	ErrTooLarge            = errors.New("the metrics exceed telemetry.max.bytes")
	ErrMalformed           = errors.New("the metrics are not valid OTLP")
)

const (
	// maxInstances bounds the clients whose request times are remembered. The least recently seen is forgotten.
	maxInstances = 16384
	// expansion is how many times telemetry.max.bytes a push may have, decompressed and with its attributes.
	expansion = 4
	// decoders bounds the pushes that are decompressed at the same time, and so their memory.
	decoders = 2
)

// Options configures a Receiver.
type Options struct {
	NodeID    int32
	ClusterID string
	MaxBytes  int // telemetry.max.bytes
	Image     func() *metadata.Image
	Now       func() time.Time
	Exporter  *Exporter
}

// A Receiver serves GetTelemetrySubscriptions and PushTelemetry. It is safe for concurrent use.
type Receiver struct {
	opts     Options
	decoding chan struct{}

	mu        sync.Mutex
	image     *metadata.Image
	rules     *rules
	instances map[kafka.UUID]*list.Element
	recent    list.List // of *instance, most recently seen first
}

// An instance is the state of a client under its current subscription.
type instance struct {
	id           kafka.UUID
	subscription int32
	lastRequest  time.Time // of either type
	mayPush      bool      // the last request got the subscription, so the interval does not apply to a push
	mayGet       bool      // the last push had an error that the client answers by getting the subscription
	terminated   bool
}

// NewReceiver returns a Receiver that knows no clients.
func NewReceiver(opts Options) *Receiver {
	return &Receiver{opts: opts, decoding: make(chan struct{}, decoders), instances: map[kafka.UUID]*list.Element{}}
}

// Instances returns the number of remembered clients.
func (r *Receiver) Instances() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.instances)
}

func (r *Receiver) subscription(c Client) Subscription {
	r.mu.Lock()
	if image := r.opts.Image(); image != r.image {
		r.image, r.rules = image, rulesOf(image, r.rules)
	}
	rules := r.rules
	r.mu.Unlock()
	return rules.subscription(c)
}

// instance returns a client's state, which starts anew when its subscription changes. r.mu must be held.
func (r *Receiver) instance(id kafka.UUID, s Subscription) *instance {
	e := r.instances[id]
	if e == nil {
		if len(r.instances) >= maxInstances {
			delete(r.instances, r.recent.Remove(r.recent.Back()).(*instance).id)
		}
		e = r.recent.PushFront(&instance{id: id, subscription: s.ID})
		r.instances[id] = e
	}
	r.recent.MoveToFront(e)
	i := e.Value.(*instance)
	if i.subscription != s.ID {
		*i = instance{id: id, subscription: s.ID}
	}
	return i
}

// Subscribe returns the subscription of a client, which must have an instance id. The only error is ErrThrottled.
func (r *Receiver) Subscribe(c Client) (Subscription, error) {
	s, now := r.subscription(c), r.opts.Now()
	r.mu.Lock()
	defer r.mu.Unlock()
	i := r.instance(c.Instance, s)
	if !i.mayGet && now.Sub(i.lastRequest) < s.Interval {
		return Subscription{}, ErrThrottled
	}
	i.lastRequest, i.mayPush, i.mayGet = now, true, false
	return s, nil
}

// maxDecodeWait is how long a push waits while those of other clients are decompressed.
const maxDecodeWait = 250 * time.Millisecond

// A Push is the content of a PushTelemetry request.
type Push struct {
	Subscription int32
	Terminating  bool
	Codec        record.Codec
	Metrics      []byte // OTLP MetricsData
}

// Push queues a client's metrics for export, without waiting for the endpoint. If the queue is full, it drops them and
// succeeds, because an error would only make the client log warnings or stop its telemetry.
func (r *Receiver) Push(c Client, p Push) error {
	s := r.subscription(c)
	if err := r.admit(c, s, p); err != nil {
		return err
	}
	// Without a subscription, clients have nothing to push. The endpoint must not receive what nobody asked for.
	if len(p.Metrics) == 0 || len(s.Metrics) == 0 || !r.opts.Exporter.accepts(c.Address) {
		return nil
	}
	select {
	case r.decoding <- struct{}{}:
	case <-time.After(maxDecodeWait):
		r.opts.Exporter.drop() // the connection also carries the client's records
		return nil
	}
	defer func() { <-r.decoding }()
	limit := min(expansion*int64(r.opts.MaxBytes), queueBytes/2)
	data, err := record.Decompress(p.Codec, p.Metrics, limit)
	if errors.Is(err, record.ErrDecompressedTooLarge) {
		return ErrTooLarge
	} else if err != nil {
		return fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	labeled, err := addAttributes(data, append(c.attributes(),
		attribute{"node_id", strconv.Itoa(int(r.opts.NodeID))}, attribute{"cluster_id", r.opts.ClusterID}), limit)
	if err == nil {
		r.opts.Exporter.enqueue(c.Address, labeled)
	}
	return err
}

func (r *Receiver) admit(c Client, s Subscription, p Push) error {
	if c.Instance == (kafka.UUID{}) || c.Instance == (kafka.UUID{15: 1}) {
		return ErrInvalidInstance
	}
	now := r.opts.Now()
	r.mu.Lock()
	defer r.mu.Unlock()
	i := r.instance(c.Instance, s)
	if i.terminated {
		return ErrInvalidInstance
	}
	if !i.mayPush && !p.Terminating && now.Sub(i.lastRequest) < s.Interval {
		i.mayGet = false
		return ErrThrottled
	}
	i.lastRequest, i.mayPush, i.terminated = now, false, p.Terminating
	i.mayGet = p.Subscription != s.ID || !p.Codec.Known()
	switch {
	case p.Subscription != s.ID:
		return ErrUnknownSubscription
	case !p.Codec.Known():
		return ErrUnknownCompression
	case len(p.Metrics) > r.opts.MaxBytes:
		return ErrTooLarge
	}
	return nil
}
