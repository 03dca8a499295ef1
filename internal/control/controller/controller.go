// Package controller is the KRaft controller's state machine for brokers, topics, partitions, configurations and
// features. Start with [Controller], then brokers.go and partition_change.go.
//
// It is pure, with no goroutines, clocks or IO. A request returns records and a reply. The metadata changes only when
// the caller appends and replays those records. Images are immutable, and the controller keeps one per uncommitted
// batch, so reverting just discards them.
//
// Broker sessions, log reports and mutation quotas are soft state: requests update them directly, and they are lost on
// failover.
//
// A Controller belongs to one goroutine and has no locks. Its images may be shared.
package controller

import (
	"math/rand/v2"
	"time"

	"github.com/stelelog/stele/internal/base/clock"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/base/invariant"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/quota"
	"github.com/stelelog/stele/internal/metadata"
)

// Options configures a Controller.
type Options struct {
	// NodeID is this controller's own node id: its dynamic broker settings are part of topics' defaults.
	NodeID    int32
	ClusterID string
	// Static is the node's configuration; nil stands for all defaults.
	Static *config.Broker
	// MemoryLimit is the memory of this process in bytes, from which the defaults of the limits on metadata follow.
	// With 0, only limits that are set explicitly apply.
	MemoryLimit int64
	// Rand drives placement and topic ids. It must not be nil.
	Rand *rand.Rand
	// KRaftVersion is the level of kraft.version in the control records of a log that was taken over from Kafka.
	KRaftVersion int16
	// Clocks corrects the time for the grace period of deleted topics. It may be nil.
	Clocks *clock.Majority
}

// Controller is the cluster's state machine. See the package comment.
type Controller struct {
	opt       Options
	img       *metadata.Image
	committed *metadata.Image
	// pending are the images after each replayed batch that is not committed, in order; the last is img.
	pending []*metadata.Image
	// tokens indexes the delegation tokens of img.
	tokens tokenIndex

	// Soft state of the active controller.
	active bool
	// activated is when this controller last became active.
	activated time.Time
	contacts  map[int32]*contact
	schedules schedules
	health    health
	// departures has the latest departure of each broker.
	departures map[int32]departure
	// mutations measures the usage of controller_mutation_rate.
	mutations *quota.Meters
}

// At is a request's context: the current time and the offset of the next record.
type At struct {
	Now  time.Time
	Next int64
	// Client is charged for the request's mutations. If nil, no quota applies.
	Client *Client
	// Owner is charged for the topics, and the settings of topics and groups, that the request creates.
	Owner fair.Owner
	// IsTenant is set if the client lacks ALTER_CONFIGS on the cluster. Only requests that set a topic's settings need it.
	IsTenant bool
}

// Result is the outcome of a request. The caller appends and replays Records, and returns Reply once they and all
// earlier records are committed.
type Result struct {
	Records []metadata.Record
	// Atomic requires the records to be in one batch. Otherwise they may be split anywhere.
	Atomic bool
	// Reply is specific to the request. It is nil if Err is set.
	Reply any
	// Err is an *Error for the whole request.
	Err error
	// Throttle is the delay imposed by the client's controller mutation quota.
	Throttle time.Duration
}

func failed(err *Error) Result { return Result{Err: err} }

// MaxRecordsPerRequest bounds the records of one user request.
const MaxRecordsPerRequest = kafka.MaxRecordsPerRequest

// New returns an inactive controller with empty metadata. Give it state with Load, Replay and CommittedTo.
func New(opt Options) *Controller {
	if opt.Static == nil {
		opt.Static = config.Defaults()
	}
	img := metadata.EmptyImage()
	return &Controller{
		opt: opt, img: img, committed: img, contacts: map[int32]*contact{}, mutations: newMutationMeters(opt.Static),
		departures: map[int32]departure{}, health: newHealth(),
		tokens: newTokenIndex(opt.Static.String(config.DelegationTokenSecretKey)),
	}
}

// Load replaces all state by an image, as read from a snapshot at or below the high watermark.
func (c *Controller) Load(img *metadata.Image) {
	c.img = img
	c.committed = img
	c.pending = nil
	c.tokens.rebuild(img)
}

// Image returns the latest metadata, including uncommitted changes.
func (c *Controller) Image() *metadata.Image { return c.img }

// Committed returns the latest committed metadata, excluding any open metadata transaction (KIP-868).
func (c *Controller) Committed() *metadata.Image { return c.committed.Stable() }

// CommittedInTransaction reports whether the committed log ends within a metadata transaction.
func (c *Controller) CommittedInTransaction() bool { return c.committed.InTransaction() }

// Replay applies the batch that spans offset to lastOffset. For a control batch, recs is empty and only the offset
// advances. An error means that the log is inconsistent, and is fatal.
func (c *Controller) Replay(offset, lastOffset int64, epoch int32, recs []metadata.Record) error {
	if invariant.Enabled {
		invariant.Check(offset > c.img.Offset(), "expected a batch after offset %d to replay, but got one at %d",
			c.img.Offset(), offset)
	}
	delta := metadata.NewDelta(c.img)
	for i, rec := range recs {
		if err := delta.Replay(rec, offset+int64(i)); err != nil {
			return err
		}
	}
	c.img = delta.Apply(lastOffset, epoch)
	c.pending = append(c.pending, c.img)
	c.tokens.replay(recs)
	c.noteBrokerChanges(delta.Base(), delta.Brokers)
	return nil
}

// CommittedTo marks all offsets below highWatermark as committed.
func (c *Controller) CommittedTo(highWatermark int64) {
	// An image's offset is that of its last record, so a batch commits as a whole or not at all.
	n := 0
	for n < len(c.pending) && c.pending[n].Offset() < highWatermark {
		c.committed = c.pending[n]
		n++
	}
	// Copy the rest, so that the old array does not keep superseded images in memory.
	c.pending = append([]*metadata.Image(nil), c.pending[n:]...)
}

// Revert discards all uncommitted changes.
func (c *Controller) Revert() {
	if len(c.pending) > 0 {
		// The index may include uncommitted creations and removals of tokens.
		c.tokens.rebuild(c.committed)
	}
	c.img = c.committed
	c.pending = nil
}

// op accumulates one request's records and the image that they produce.
//
// Invariant: img is the controller's image with recs applied, so each step of a request sees the earlier ones.
type op struct {
	c     *Controller
	now   time.Time
	next  int64
	delta *metadata.Delta
	img   *metadata.Image
	recs  []metadata.Record
	// settings of topics, resolved once per operation.
	topics      map[string]topicSettings
	gracePeriod *grace // nil until needed
	// metricNames maps the names of topics with . or _, all . replaced by _, to the names; nil until needed.
	metricNames map[string]string
	// reservedNames has the names of the topics that are about to be undeleted; nil until needed.
	reservedNames map[string]bool
	// client is charged for mutations; throttle is the resulting delay.
	client   *Client
	throttle time.Duration
	owner    fair.Owner // At.Owner
	isTenant bool       // At.IsTenant
}

// begin starts an operation on the latest image, which includes uncommitted changes.
func (c *Controller) begin(at At) *op {
	return &op{
		c: c, now: at.Now, next: at.Next, delta: metadata.NewDelta(c.img), img: c.img,
		topics: map[string]topicSettings{}, client: at.Client, owner: at.Owner, isTenant: at.IsTenant,
	}
}

// add appends records to the operation. It panics if one cannot be replayed, which is a controller bug.
func (o *op) add(recs ...metadata.Record) {
	for _, rec := range recs {
		if invariant.Enabled {
			o.checkRecord(rec)
		}
		if err := o.delta.Replay(rec, o.next+int64(len(o.recs))); err != nil {
			panic("controller: made a record that cannot be replayed: " + err.Error())
		}
		o.recs = append(o.recs, rec)
	}
	o.img = o.delta.Current()
}

// atomicResult returns the operation's records, to be committed in one batch.
func (o *op) atomicResult(reply any) Result {
	return Result{Records: o.recs, Atomic: true, Reply: reply, Throttle: o.throttle}
}

// splittableResult returns records of which every prefix is a valid state, so that they may span several batches.
func (o *op) splittableResult(reply any) Result {
	return Result{Records: o.recs, Reply: reply, Throttle: o.throttle}
}

// topicSettings holds the topic configuration that affects elections.
type topicSettings struct {
	unclean bool
	minISR  int
	// synced is set for flush.messages=1. Brokers may have other defaults, so it proves nothing about their logs.
	synced bool
}

// layers returns the sources of the defaults that this node applies to topics and groups.
func (c *Controller) layers(img *metadata.Image) config.Layers {
	return config.Layers{
		Broker:  img.Config(metadata.ConfigResource{Type: metadata.ResourceBroker, Name: itoa(c.opt.NodeID)}),
		Cluster: img.Config(metadata.ConfigResource{Type: metadata.ResourceBroker}),
		Static:  c.opt.Static,
	}
}

// settings returns a topic's effective settings. They are cached, because fencing asks once per partition.
func (o *op) settings(topic string) topicSettings {
	if s, ok := o.topics[topic]; ok {
		return s
	}
	values := o.c.layers(o.img).Topic(o.img.Config(metadata.ConfigResource{Type: metadata.ResourceTopic, Name: topic}))
	s := topicSettings{
		unclean: values.Bool(config.TopicUncleanLeaderElectionEnable), minISR: values.Int(config.TopicMinInsyncReplicas),
		synced: values.Long(config.TopicFlushMessages) == 1,
	}
	o.topics[topic] = s
	return s
}

// randomBytes reads from the options' random source.
type randomBytes struct{ r *rand.Rand }

func (r randomBytes) Read(p []byte) (int, error) {
	for i := range p {
		p[i] = byte(r.r.Uint64() >> 32)
	}
	return len(p), nil
}

// newTopicID returns a random ID that no topic has.
func (c *Controller) newTopicID() kafka.UUID {
	for {
		id := kafka.NewUUID(randomBytes{c.opt.Rand})
		if _, taken := c.img.TopicByID(id); !taken {
			return id
		}
	}
}
