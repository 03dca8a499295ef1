package coordinator

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/coordinator/txn"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// TransactionOptions configures Transactions.
type TransactionOptions struct {
	Config txn.Config
	Broker Broker // nil: the only broker of its cluster
	NodeID int32  // this broker's id
	// CommitTimeout is how long a request waits for its record to be replicated. Zero: 30 s.
	CommitTimeout time.Duration
	// ProducerID blocks until producer ids are available. A request that found none is then retried.
	ProducerID func(ctx context.Context) error
	// WriteMarkers writes markers to partitions that broker leads, and returns the outcomes by marker and partition. It
	// blocks until they are replicated or ctx ends.
	WriteMarkers func(ctx context.Context, broker int32, markers []Marker) [][]MarkerOutcome
	Logger       *slog.Logger
	Ledger       *events.Ledger   // nil: events are only logged
	Now          func() time.Time // nil: time.Now
}

// Transactions is this broker's transaction coordinator. It is safe for concurrent use. Its request methods block and
// fail like those of Runtime.
type Transactions struct {
	*host[*txn.Shard, *txn.Record]
	opts    TransactionOptions
	level   atomic.Int32 // finalized transaction.version
	markers *markerSender
}

// NewTransactions returns a coordinator with no shards loaded. The caller must Close it.
func NewTransactions(opts TransactionOptions) *Transactions {
	if opts.CommitTimeout == 0 {
		opts.CommitTimeout = config.Defaults().Duration(config.RequestTimeoutMs)
	}
	t := &Transactions{opts: opts}
	t.host = newHost(kind[*txn.Shard, *txn.Record]{
		topic: kafka.TransactionTopic, make: func() *txn.Shard { return txn.NewShard(opts.Config) },
		encode: txn.EncodeRecord, decode: txn.DecodeRecord, timeout: opts.CommitTimeout,
		before: func(s *txn.Shard) { s.SetLevel(int16(t.level.Load())) },
		after: func(r *runner[*txn.Shard, *txn.Record]) {
			if markers := r.shard.TakeMarkers(); len(markers) > 0 {
				t.markers.send(r, markers)
			}
		},
	}, opts.Broker, opts.Logger, opts.Ledger, opts.Now)
	t.markers = newMarkerSender(t.host, opts.NodeID, opts.WriteMarkers)
	return t
}

// Close unloads every shard, stops sending markers, and waits for both.
func (t *Transactions) Close() {
	t.host.Close()
	t.markers.close()
}

// Apply loads and unloads shards to match img; see Runtime.Apply.
func (t *Transactions) Apply(brokerID int32, replicas *replica.Manager, img *metadata.Image, delta *metadata.Delta) {
	level, _ := img.Features().Get(metadata.FeatureTransaction)
	t.level.Store(int32(level))
	t.apply(brokerID, replicas, img, delta)
	t.markers.poke()
}

// withProducerID retries call while it fails only because no producer id is available.
func withProducerID[T any](ctx context.Context, t *Transactions, call func() (T, error, error)) (T, error) {
	for {
		reply, result, err := call()
		if err != nil || !errors.Is(result, txn.ErrNoProducerID) || t.opts.ProducerID == nil {
			return reply, err
		}
		if t.opts.ProducerID(ctx) != nil {
			return reply, nil // the producer retries
		}
	}
}

// InitProducerID handles an InitProducerId request with a transactional id.
func (t *Transactions) InitProducerID(ctx context.Context, req txn.InitRequest) (*txn.InitReply, error) {
	if err := t.opts.Config.Validate(req); err != nil {
		return (&txn.InitReply{}).Failed(err).(*txn.InitReply), nil
	}
	from := arrival{sender: sender{id: req.ID, producerID: txn.NoProducerID}}
	// A late copy of a producer's first request would fence that producer. A request with a producer ID is idempotent.
	if req.ProducerID == txn.NoProducerID {
		from.connection = req.Connection
	}
	return withProducerID(ctx, t, func() (*txn.InitReply, error, error) {
		reply, err := callInOrder[*txn.InitReply](ctx, t.host, from,
			func(s *txn.Shard, now time.Time, to timeline.ReplyTo) txn.Effects {
				return s.InitProducerID(now, to, req)
			})
		if err != nil {
			return nil, nil, err
		}
		return reply, reply.Err, nil
	})
}

// AddPartitions handles AddPartitionsToTxn and AddOffsetsToTxn for one transaction.
func (t *Transactions) AddPartitions(ctx context.Context, req txn.AddRequest) (*txn.AddReply, error) {
	if req.ID == "" {
		return &txn.AddReply{Err: txn.ErrInvalidRequest}, nil // whether or not a shard is loaded
	}
	from := arrival{
		sender: sender{id: req.ID, producerID: req.ProducerID, producerEpoch: req.ProducerEpoch}, connection: req.Connection,
	}
	return callInOrder[*txn.AddReply](ctx, t.host, from, func(s *txn.Shard, now time.Time, to timeline.ReplyTo) txn.Effects {
		return s.AddPartitions(now, to, t.withHandovers(req))
	})
}

// EndTxn handles an EndTxn request and returns once the prepare record is replicated.
func (t *Transactions) EndTxn(ctx context.Context, req txn.EndRequest) (*txn.EndReply, error) {
	if req.ID == "" {
		return (&txn.EndReply{}).Failed(txn.ErrInvalidRequest).(*txn.EndReply), nil
	}
	from := arrival{
		sender: sender{id: req.ID, producerID: req.ProducerID, producerEpoch: req.ProducerEpoch}, changesTransaction: true,
	}
	if req.Version < txn.Version2 { // with KIP-890, the next transaction has another producer epoch
		from.connection = req.Connection
	}
	return withProducerID(ctx, t, func() (*txn.EndReply, error, error) {
		reply, err := callInOrder[*txn.EndReply](ctx, t.host, from,
			func(s *txn.Shard, now time.Time, to timeline.ReplyTo) txn.Effects {
				return s.EndTxn(now, to, req)
			})
		if err != nil {
			return nil, nil, err
		}
		return reply, reply.Err, nil
	})
}

// Describe returns the committed state of one transactional id.
func (t *Transactions) Describe(ctx context.Context, id string) (txn.Description, error) {
	if id == "" && !t.isClosed() { // COORDINATOR_NOT_AVAILABLE takes precedence
		return txn.Description{Err: txn.ErrInvalidRequest}, nil
	}
	return readShardOf(ctx, t.host, id, func(s *txn.Shard, _ time.Time) txn.Description { return s.Describe(id) })
}

// List lists the transactional ids of all shards. It skips unloading shards, and returns ErrLoading rather than an
// incomplete list.
func (t *Transactions) List(ctx context.Context, f txn.Filter) ([]txn.Listed, extension.Coverage, error) {
	return listAll(ctx, t.host, func(s *txn.Shard, now time.Time) []txn.Listed { return s.List(now, f) })
}

// Stats returns the summed statistics of the active shards, and their number.
func (t *Transactions) Stats(ctx context.Context) (sum txn.Stats, loaded int) {
	sum.IDs = map[string]int{}
	for _, one := range t.all() {
		st, err := read(ctx, one, func(s *txn.Shard, _ time.Time) txn.Stats { return s.Stats() })
		if err != nil {
			continue
		}
		loaded++
		for state, n := range st.IDs {
			sum.IDs[state] += n
		}
		sum.Commits += st.Commits
		sum.Aborts += st.Aborts
		sum.TimedOut += st.TimedOut
		sum.Markers += st.Markers
	}
	return sum, loaded
}
