package interbroker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/server/lifecycle"
)

// FollowOptions holds the replica.fetch.* settings.
type FollowOptions struct {
	Listener         string // inter-broker listener name
	MaxWait          time.Duration
	MinBytes         int32
	MaxBytes         int32 // per partition
	ResponseMaxBytes int32
	SocketTimeout    time.Duration // replica.socket.timeout.ms, added to MaxWait
	ReceiveBuffer    int           // replica.socket.receive.buffer.bytes; 0: sized by the kernel
}

// NewLeader returns an endpoint for fetching from broker id, for use in replica.Options.Leader.
func NewLeader(b *lifecycle.Broker, id int32, o FollowOptions) replica.Leader {
	return newLeaderEndpoint(b, id, o)
}

// NewPeer returns an endpoint for reading the replicas of broker id, for use in replica.Options.Peer.
func NewPeer(b *lifecycle.Broker, id int32, o FollowOptions) replica.Peer {
	return newLeaderEndpoint(b, id, o)
}

// leaderEndpoint fetches from a remote leader over one connection, using an incremental fetch session (KIP-227).
type leaderEndpoint struct {
	broker *lifecycle.Broker
	id     int32
	o      FollowOptions

	link    *rpc.Link
	session int32                 // 0: none yet
	epoch   int32                 // session epoch of the next request
	sent    []replica.FollowQuery // the positions that the session has
	turn    int                   // counts full fetches
	buf     []byte                // response buffer, reused across fetches
	spare   []byte                // alternates with buf while a partition catches up
	denied  lifecycle.DenialLog
}

func newLeaderEndpoint(b *lifecycle.Broker, id int32, o FollowOptions) *leaderEndpoint {
	opts := b.LinkOptions(fmt.Sprintf("broker-%d-fetcher", b.NodeID()))
	opts.Dial.ReceiveBuffer = o.ReceiveBuffer
	// A leader returns the first batch whatever its size (KIP-74), so no local setting bounds the response.
	opts.Dial.MaxFrame = math.MaxInt32
	opts.KeepFailed = true // connect must notice the loss, to start a new session
	return &leaderEndpoint{broker: b, id: id, o: o, link: rpc.NewLink(opts)}
}

// connect makes sure that the link has a connection. The leader's address is looked up only for a new one.
func (l *leaderEndpoint) connect(ctx context.Context) error {
	if conn := l.link.Current(); conn != nil {
		if !conn.Failed() {
			return nil
		}
		l.Close()
	}
	registration, ok := l.broker.Image().Broker(l.id)
	if !ok {
		return lifecycle.ErrBrokerUnknown
	}
	endpoint, ok := registration.Endpoint(l.o.Listener)
	if !ok {
		return lifecycle.ErrBrokerUnknown
	}
	_, err := l.link.Connect(ctx, net.JoinHostPort(endpoint.Host, strconv.Itoa(int(endpoint.Port))))
	return err
}

// Close drops the connection, and with it the session. The next request connects again.
func (l *leaderEndpoint) Close() {
	l.link.Disconnect()
	l.resetSession()
}

// resetSession makes the next request a full fetch. It keeps the session ID so that the leader frees the old cache
// slot.
func (l *leaderEndpoint) resetSession() { l.epoch, l.sent = 0, nil }

// forgetSession is like resetSession, for when the leader no longer has the session.
func (l *leaderEndpoint) forgetSession() { l.session, l.epoch, l.sent = 0, 0, nil }

func (l *leaderEndpoint) request(
	ctx context.Context, req kmsg.Request, wait time.Duration, buf *[]byte, endWait <-chan struct{},
) (kmsg.Response, error) {
	if err := l.connect(ctx); err != nil {
		return nil, err
	}
	limited, cancel := context.WithTimeout(ctx, wait+l.o.SocketTimeout)
	defer cancel()
	resp, err := l.link.Current().LongPoll(limited, req, buf, endWait)
	if err != nil {
		l.Close() // the abandoned response would block the next request
		return nil, err
	}
	l.denied.Check(l.broker.Logger(), l.id, resp)
	return resp, nil
}

// Fetch implements replica.Leader.
func (l *leaderEndpoint) Fetch(
	ctx context.Context, requested []replica.FollowQuery, endWait <-chan struct{},
) ([]replica.Followed, error) {
	if err := l.connect(ctx); err != nil {
		return nil, err
	}
	resp, err := l.request(ctx, l.fetchRequest(requested), l.o.MaxWait, &l.buf, endWait)
	if err != nil {
		return nil, err
	}
	response := resp.(*kmsg.FetchResponse)
	if len(response.Topics) == 0 {
		l.buf = nil // release the large catch-up buffer while idle
	}
	all, err := l.handleResponse(response)
	if slices.ContainsFunc(all, func(a replica.Followed) bool { return a.Behind() }) {
		l.buf, l.spare = l.spare, l.buf // the fetcher appends these records during the next fetch
	} else {
		l.spare = nil
	}
	return all, err
}

// Read implements replica.Peer. It fetches as the debugging consumer, which followers serve too, and which has no
// effect on the ISR.
func (l *leaderEndpoint) Read(ctx context.Context, q replica.FollowQuery) (replica.Followed, error) {
	req := kmsg.NewPtrFetchRequest()
	req.ReplicaID, req.ReplicaState.ID = partitionstate.DebugConsumerID, partitionstate.DebugConsumerID
	req.MinBytes, req.MaxBytes, req.SessionEpoch = 1, l.o.ResponseMaxBytes, -1
	p := kmsg.NewFetchRequestTopicPartition()
	p.Partition, p.FetchOffset, p.PartitionMaxBytes = q.Partition, q.FetchOffset, l.o.MaxBytes
	t := kmsg.NewFetchRequestTopic()
	t.Topic, t.TopicID, t.Partitions = q.Topic, q.TopicID, append(t.Partitions, p)
	req.Topics = append(req.Topics, t)
	resp, err := l.request(ctx, req, 0, nil, nil)
	if err != nil {
		return replica.Followed{}, err
	}
	all, err := l.handleResponse(resp.(*kmsg.FetchResponse))
	if len(all) != 1 {
		return replica.Followed{}, cmp.Or(err, errors.New("the Fetch response does not have exactly one partition"))
	}
	return all[0], nil
}

// handleResponse updates the session state and converts the partition results.
func (l *leaderEndpoint) handleResponse(response *kmsg.FetchResponse) ([]replica.Followed, error) {
	if err := kerr.ErrorForCode(response.ErrorCode); err != nil {
		l.resetSession()
		switch {
		case errors.Is(err, kerr.FetchSessionIDNotFound):
			l.forgetSession()
			return nil, nil // the next request creates a session
		case errors.Is(err, kerr.InvalidFetchSessionEpoch), errors.Is(err, kerr.FetchSessionTopicIDError):
			return nil, nil
		}
		return nil, fmt.Errorf("%w: %w", partitionstate.ErrLeaderFailed, err)
	}
	l.session = response.SessionID
	if l.session == 0 {
		l.forgetSession() // the leader did not create a session
	}
	var out []replica.Followed
	for i := range response.Topics {
		t := &response.Topics[i]
		for k := range t.Partitions {
			p := &t.Partitions[k]
			f := replica.Followed{
				TopicID: t.TopicID, Partition: p.Partition, HighWatermark: p.HighWatermark, LogStart: p.LogStartOffset,
				Records: p.RecordBatches,
			}
			f.Removal.End, f.Removal.ID = extension.Removal(p)
			f.ReliedTo = extension.ReliedTo(p)
			f.Err = followError(p.ErrorCode)
			f.Diverging = p.DivergingEpoch.Epoch >= 0
			if f.Diverging {
				f.DivergingEpoch = partitionstate.OffsetAndEpoch{
					Offset: p.DivergingEpoch.EndOffset, Epoch: p.DivergingEpoch.Epoch,
				}
			}
			out = append(out, f)
		}
	}
	return out, nil
}

// fetchRequest builds a full fetch if there is no session, and otherwise an incremental one.
func (l *leaderEndpoint) fetchRequest(requested []replica.FollowQuery) *kmsg.FetchRequest {
	req := kmsg.NewPtrFetchRequest()
	req.ReplicaID, req.ReplicaState.ID, req.ReplicaState.Epoch =
		l.broker.NodeID(), l.broker.NodeID(), l.broker.Epoch()
	req.MaxWaitMillis, req.MinBytes, req.MaxBytes =
		int32(l.o.MaxWait.Milliseconds()), l.o.MinBytes, l.o.ResponseMaxBytes
	req.SessionID, req.SessionEpoch = l.session, l.epoch
	l.epoch++
	if l.epoch <= 0 {
		l.epoch = 1
	}
	changed, gone := l.changes(requested)
	for _, q := range changed {
		if n := len(req.Topics); n == 0 || req.Topics[n-1].TopicID != [16]byte(q.TopicID) {
			t := kmsg.NewFetchRequestTopic()
			t.Topic, t.TopicID = q.Topic, q.TopicID
			req.Topics = append(req.Topics, t)
		}
		p := kmsg.NewFetchRequestTopicPartition()
		p.Partition, p.CurrentLeaderEpoch, p.FetchOffset, p.LastFetchedEpoch =
			q.Partition, q.CurrentLeaderEpoch, q.FetchOffset, q.LastFetchedEpoch
		p.LogStartOffset, p.PartitionMaxBytes = q.LogStart, l.o.MaxBytes
		if q.LastBatch != (replica.BatchChecksum{}) {
			extension.SetLastBatch(&p, q.LastBatch.Offset, q.LastBatch.CRC)
		}
		t := &req.Topics[len(req.Topics)-1]
		t.Partitions = append(t.Partitions, p)
	}
	for _, q := range gone {
		if n := len(req.ForgottenTopics); n == 0 || req.ForgottenTopics[n-1].TopicID != [16]byte(q.TopicID) {
			t := kmsg.NewFetchRequestForgottenTopic()
			t.Topic, t.TopicID = q.Topic, q.TopicID
			req.ForgottenTopics = append(req.ForgottenTopics, t)
		}
		t := &req.ForgottenTopics[len(req.ForgottenTopics)-1]
		t.Partitions = append(t.Partitions, q.Partition)
	}
	return req
}

// changes returns how requested differs from the session, which it then replaces.
func (l *leaderEndpoint) changes(requested []replica.FollowQuery) (changed, gone []replica.FollowQuery) {
	if len(l.sent) == 0 && len(requested) > 0 {
		// Without a session the leader reads in request order, so the first partitions could fill every response.
		first := l.turn % len(requested)
		l.turn, l.sent = l.turn+1, slices.Clone(requested)
		return slices.Concat(requested[first:], requested[:first]), nil
	}
	same := 0 // usually all: the fetcher keeps the order of its partitions
	for ; same < min(len(l.sent), len(requested)); same++ {
		was, q := &l.sent[same], &requested[same]
		if was.Partition != q.Partition || was.TopicID != q.TopicID {
			break
		}
		if *was != *q {
			*was, changed = *q, append(changed, *q)
		}
	}
	key := func(q replica.FollowQuery) kafka.TopicIDPartition {
		return kafka.TopicIDPartition{TopicID: q.TopicID, Partition: q.Partition}
	}
	rest := make(map[kafka.TopicIDPartition]replica.FollowQuery, len(l.sent)-same)
	for _, q := range l.sent[same:] {
		rest[key(q)] = q
	}
	for _, q := range requested[same:] {
		if was, ok := rest[key(q)]; !ok || was != q {
			changed = append(changed, q)
		}
		delete(rest, key(q))
	}
	for _, q := range l.sent[same:] {
		if _, ok := rest[key(q)]; ok {
			gone = append(gone, q)
		}
	}
	l.sent = append(l.sent[:same], requested[same:]...)
	return changed, gone
}

// Offset implements replica.Leader.
func (l *leaderEndpoint) Offset(
	ctx context.Context, q replica.FollowQuery, timestamp int64,
) (partitionstate.OffsetAndEpoch, error) {
	unknown := partitionstate.OffsetAndEpoch{Offset: partitionstate.NoOffset, Epoch: partitionstate.NoEpoch}
	req := kmsg.NewPtrListOffsetsRequest()
	req.ReplicaID = l.broker.NodeID()
	p := kmsg.NewListOffsetsRequestTopicPartition()
	p.Partition, p.CurrentLeaderEpoch, p.Timestamp = q.Partition, q.CurrentLeaderEpoch, timestamp
	t := kmsg.NewListOffsetsRequestTopic()
	t.Topic, t.Partitions = q.Topic, append(t.Partitions, p)
	req.Topics = append(req.Topics, t)
	resp, err := l.request(ctx, req, 0, nil, nil)
	if err != nil {
		return unknown, fmt.Errorf("%w: %w", partitionstate.ErrLeaderFailed, err)
	}
	response := resp.(*kmsg.ListOffsetsResponse)
	if len(response.Topics) != 1 || len(response.Topics[0].Partitions) != 1 {
		return unknown, fmt.Errorf("%w: ListOffsets response does not have exactly one partition", partitionstate.ErrLeaderFailed)
	}
	one := &response.Topics[0].Partitions[0]
	return known(one.Offset, one.LeaderEpoch), followError(one.ErrorCode)
}

// EndOffset implements replica.Leader.
func (l *leaderEndpoint) EndOffset(
	ctx context.Context, q replica.FollowQuery, epoch int32,
) (partitionstate.OffsetAndEpoch, error) {
	unknown := partitionstate.OffsetAndEpoch{Offset: partitionstate.NoOffset, Epoch: partitionstate.NoEpoch}
	if epoch < 0 {
		return unknown, nil // undefined epoch; some brokers mishandle -2
	}
	req := kmsg.NewPtrOffsetForLeaderEpochRequest()
	req.ReplicaID = l.broker.NodeID()
	p := kmsg.NewOffsetForLeaderEpochRequestTopicPartition()
	p.Partition, p.CurrentLeaderEpoch, p.LeaderEpoch = q.Partition, q.CurrentLeaderEpoch, epoch
	t := kmsg.NewOffsetForLeaderEpochRequestTopic()
	t.Topic, t.Partitions = q.Topic, append(t.Partitions, p)
	req.Topics = append(req.Topics, t)
	resp, err := l.request(ctx, req, 0, nil, nil)
	if err != nil {
		return unknown, fmt.Errorf("%w: %w", partitionstate.ErrLeaderFailed, err)
	}
	response := resp.(*kmsg.OffsetForLeaderEpochResponse)
	if len(response.Topics) != 1 || len(response.Topics[0].Partitions) != 1 {
		return unknown, fmt.Errorf("%w: OffsetForLeaderEpoch response does not have exactly one partition",
			partitionstate.ErrLeaderFailed)
	}
	one := &response.Topics[0].Partitions[0]
	return known(one.EndOffset, one.LeaderEpoch), followError(one.ErrorCode)
}

// known normalizes a negative offset or epoch to -1.
func known(offset int64, epoch int32) partitionstate.OffsetAndEpoch {
	return partitionstate.OffsetAndEpoch{Offset: max(offset, partitionstate.NoOffset), Epoch: max(epoch, partitionstate.NoEpoch)}
}

// followError maps a partition's error code to an error of package partitionstate.
func followError(code int16) error {
	err := kerr.ErrorForCode(code)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, kerr.OffsetOutOfRange):
		return partitionstate.ErrOffsetOutOfRange
	case errors.Is(err, kerr.CorruptMessage), errors.Is(err, kerr.InvalidRecord):
		return fmt.Errorf("%w: %w", partitionstate.ErrCorrupt, err)
	case errors.Is(err, kerr.UnknownTopicOrPartition):
		return partitionstate.ErrUnknownTopicOrPartition
	case errors.Is(err, kerr.UnknownTopicID):
		return partitionstate.ErrUnknownTopicID
	case errors.Is(err, kerr.InconsistentTopicID):
		return partitionstate.ErrInconsistentTopicID
	case errors.Is(err, kerr.NotLeaderForPartition):
		return partitionstate.ErrNotLeaderOrFollower
	case errors.Is(err, kerr.FencedLeaderEpoch):
		return partitionstate.ErrFencedLeaderEpoch
	case errors.Is(err, kerr.UnknownLeaderEpoch):
		return partitionstate.ErrUnknownLeaderEpoch
	case errors.Is(err, kerr.OffsetMovedToTieredStorage):
		return partitionstate.ErrOffsetMovedToTieredStorage
	}
	return fmt.Errorf("%w: %w", partitionstate.ErrLeaderFailed, err)
}
