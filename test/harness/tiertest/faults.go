package tiertest

import (
	"context"
	"io"
	"path"

	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/tier"
)

// tierPeer is a follower's endpoint for another broker.
type tierPeer struct {
	c      *Cluster
	from   *Broker
	leader int32
}

func (p tierPeer) Close() {}

func (p tierPeer) Fetch(
	ctx context.Context, requested []replica.FollowQuery, endWait <-chan struct{},
) ([]replica.Followed, error) {
	source, err := p.source()
	if err != nil {
		return nil, err
	}
	responses, err := source.Fetch(ctx, requested, endWait)
	if _, paused := p.source(); paused != nil {
		return nil, paused
	}
	return responses, err
}

func (p tierPeer) source() (replica.Leader, error) {
	if p.from.Paused.Load() {
		return nil, partitionstate.ErrLeaderFailed
	}
	return p.c.Broker(p.leader).Replicas.Local(), nil
}

func (p tierPeer) Offset(
	ctx context.Context, q replica.FollowQuery, timestamp int64,
) (partitionstate.OffsetAndEpoch, error) {
	source, err := p.source()
	if err != nil {
		return partitionstate.OffsetAndEpoch{}, err
	}
	return source.Offset(ctx, q, timestamp)
}

func (p tierPeer) EndOffset(
	ctx context.Context, q replica.FollowQuery, epoch int32,
) (partitionstate.OffsetAndEpoch, error) {
	if epoch < 0 {
		p.c.T.Errorf("OffsetForLeaderEpoch was sent with epoch %d", epoch)
	}
	source, err := p.source()
	if err != nil {
		return partitionstate.OffsetAndEpoch{}, err
	}
	return source.EndOffset(ctx, q, epoch)
}

// faultyStore is one broker's view of the store.
type faultyStore struct {
	c      *Cluster
	broker int32
}

func (s faultyStore) request(ctx context.Context, op, key string, do func(context.Context, tier.Store) error) error {
	r := StoreRequest{ctx, s.broker, op, path.Base(key)}
	s.c.mu.Lock()
	fault := s.c.fault
	s.c.requests = append(s.c.requests, r)
	s.c.mu.Unlock()
	apply := func() error { return do(context.Background(), s.c.Bucket.Store) }
	if fault != nil {
		return fault(r, apply)
	}
	return apply()
}

func (s faultyStore) Put(ctx context.Context, key string, body tier.Body) error {
	return s.request(ctx, "put", key, func(ctx context.Context, to tier.Store) error { return to.Put(ctx, key, body) })
}

func (s faultyStore) PutIf(ctx context.Context, key string, data []byte, v tier.Version) (next tier.Version, _ error) {
	err := s.request(ctx, "putIf", key, func(ctx context.Context, to tier.Store) (err error) {
		next, err = to.PutIf(ctx, key, data, v)
		return err
	})
	return next, err
}

func (s faultyStore) Get(ctx context.Context, key string) (data []byte, v tier.Version, _ error) {
	err := s.request(ctx, "get", key, func(ctx context.Context, from tier.Store) (err error) {
		data, v, err = from.Get(ctx, key)
		return err
	})
	return data, v, err
}

func (s faultyStore) GetRange(ctx context.Context, key string, position, length int64) (r io.ReadCloser, _ error) {
	op := "getTrailer"
	if position == 0 {
		op = "getChunk" // the segments of these tests have one chunk
	}
	err := s.request(ctx, op, key, func(ctx context.Context, from tier.Store) (err error) {
		r, err = from.GetRange(ctx, key, position, length)
		return err
	})
	return r, err
}

func (s faultyStore) List(ctx context.Context, prefix string, visit func(tier.Object) error) error {
	return s.request(ctx, "list", prefix, func(ctx context.Context, from tier.Store) error {
		return from.List(ctx, prefix, visit)
	})
}

func (s faultyStore) Delete(ctx context.Context, keys []string) error {
	if len(keys) > tier.MaxDeleteKeys {
		s.c.T.Errorf("%d keys in one request", len(keys))
	}
	return s.request(ctx, "delete", keys[0], func(ctx context.Context, from tier.Store) error {
		return from.Delete(ctx, keys)
	})
}
