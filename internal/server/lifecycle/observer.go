package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/protocol/rpc"
)

const (
	observerMaxWait  = 500 * time.Millisecond
	observerMaxBytes = 1 << 20
	observerBackoff  = 20 * time.Millisecond
)

// metadataTopicID is the reserved id of the metadata topic.
var metadataTopicID = [16]byte{15: 1}

// observer follows the metadata log over Fetch and FetchSnapshot (KIP-595,
// KIP-630) and hands committed batches to apply, in order.
type observer struct {
	opts    *Options
	apply   func(batches []record.Batch, highWatermark int64) error
	restore func(snapshot []byte, endOffset int64, lastEpoch int32) error
	logger  *slog.Logger
	denied  DenialLog

	state *observerState
	addrs map[int32]string            // last known address of each controller
	leads atomic.Pointer[knownLeader] // read by the controller channels
	// current is when the image was last known to be caught up; initially the creation time.
	current      atomic.Pointer[time.Time]
	onCurrent    func() // called when current is set
	connAddr     string // address of the link's connection, or of the last attempt to connect
	link         *rpc.Link
	lastTried    int         // index of the configured controller that was tried last
	otherCluster atomic.Bool // a controller has rejected this broker's cluster id
	// replacedQuorum is set once a leader below Options.MinQuorumEpoch has responded.
	replacedQuorum atomic.Bool
}

// knownLeader is an immutable record of the quorum leader and its address.
type knownLeader struct {
	leader
	addr       string
	superseded chan struct{} // closed when a newer knownLeader is published
}

func newObserver(
	opts *Options, apply func([]record.Batch, int64) error, restore func([]byte, int64, int32) error,
) *observer {
	o := &observer{
		opts: opts, apply: apply, restore: restore, logger: opts.Logger, state: newObserverState(),
		addrs: map[int32]string{}, onCurrent: func() {},
	}
	o.link = rpc.NewLink(rpc.LinkOptions{
		Dialer:         opts.ControllerDialer,
		Dial:           rpc.DialOptions{ClientID: fmt.Sprintf("broker-%d-observer", opts.NodeID)},
		ConnectTimeout: opts.QuorumRequestTimeout,
		KeepFailed:     true, // a lost connection must fail a request, so that the observer looks for the leader again
	})
	for _, c := range opts.Controllers {
		if c.ID >= 0 {
			o.addrs[c.ID] = c.Addr
		}
	}
	o.state.leader.epoch = opts.MinQuorumEpoch
	o.lastTried = int(opts.NodeID) // brokers start at different controllers
	o.current.Store(new(time.Now()))
	o.leads.Store(&knownLeader{leader: leader{id: noLeader, epoch: -1}, superseded: make(chan struct{})})
	return o
}

// leaderAddr returns the active controller's address ("" if unknown) and a channel that is closed when it changes.
func (o *observer) leaderAddr() (addr string, changed <-chan struct{}) {
	known := o.leads.Load()
	return known.addr, known.superseded
}

// run fetches until ctx ends. It returns an error only if continuing could build an image that diverges from the
// quorum's; the process must then exit.
func (o *observer) run(ctx context.Context) error {
	defer o.link.Close()
	var last string
	for ctx.Err() == nil {
		err := o.fetch(ctx)
		var fatal *errObserver
		switch {
		case err == nil:
			last = ""
			continue
		case errors.As(err, &fatal):
			return err
		case ctx.Err() != nil:
			return nil
		}
		if reason := err.Error(); reason != last {
			last = reason
			o.logger.Debug("metadata fetch failed; retrying", "cause", reason)
		}
		chans.Sleep(ctx, observerBackoff)
	}
	return nil
}

// connect keeps a connection to the leader, or to any controller while none is known.
func (o *observer) connect(ctx context.Context) (*rpc.Conn, error) {
	addr, known := o.addrs[o.state.leader.id], o.state.leader.id != noLeader
	if !known || addr == "" {
		if len(o.opts.Controllers) == 0 {
			return nil,
				errors.New(
					"no controller is configured: set controller.quorum.voters or controller.quorum.bootstrap.servers")
		}
		if !known {
			o.link.Disconnect()
		}
		// Use round-robin, because each attempt at an unreachable controller uses up part of the broker's session.
		for range o.opts.Controllers {
			o.lastTried = (o.lastTried + 1) % len(o.opts.Controllers)
			if addr = o.opts.Controllers[o.lastTried].Addr; addr != o.connAddr {
				break
			}
		}
	}
	o.connAddr = addr
	conn, err := o.link.Connect(ctx, addr)
	if err != nil {
		o.leaderLost()
		return nil, err
	}
	return conn, nil
}

func (o *observer) leaderLost() {
	o.state.forgetLeader()
	o.publishLeader()
}

func (o *observer) request(ctx context.Context, req kmsg.Request, wait time.Duration) (kmsg.Response, error) {
	conn, err := o.connect(ctx)
	if err != nil {
		return nil, err
	}
	attempt, cancel := context.WithTimeout(ctx, wait+o.opts.QuorumRequestTimeout)
	defer cancel()
	resp, err := conn.Request(attempt, req)
	if err != nil {
		o.link.Disconnect()
		o.leaderLost()
		return nil, err
	}
	o.denied.Check(o.logger, o.connAddr, resp)
	return resp, nil
}

func (o *observer) fetch(ctx context.Context) error {
	resp, err := o.request(ctx, o.fetchRequest(), observerMaxWait)
	if err != nil {
		return err
	}
	response := resp.(*kmsg.FetchResponse)
	if response.ErrorCode != 0 {
		err := kerr.ErrorForCode(response.ErrorCode)
		if errors.Is(err, kerr.InconsistentClusterID) && !o.otherCluster.Swap(true) {
			o.logger.Error("cluster.id mismatch with the controller", "address", o.connAddr,
				"cluster", o.opts.ClusterID)
		}
		return fmt.Errorf("fetching the metadata log: %w", err)
	}
	if len(response.Topics) != 1 || len(response.Topics[0].Partitions) != 1 {
		return errors.New("fetching the metadata log: response does not have exactly one partition")
	}
	partition := &response.Topics[0].Partitions[0]
	for _, e := range response.Brokers {
		// An address in controller.quorum.voters takes precedence over the one that the controller advertises.
		if !slices.ContainsFunc(o.opts.Controllers, func(c Controller) bool { return c.ID == e.NodeID }) {
			o.addrs[e.NodeID] = net.JoinHostPort(e.Host, strconv.Itoa(int(e.Port)))
		}
	}
	if err := o.learn(partition.CurrentLeader.LeaderID, partition.CurrentLeader.LeaderEpoch); err != nil {
		return err
	}
	if partition.ErrorCode != 0 {
		return o.partitionError(partition.ErrorCode)
	}
	switch {
	case partition.DivergingEpoch.Epoch >= 0:
		return o.state.truncate(partition.DivergingEpoch.Epoch, partition.DivergingEpoch.EndOffset)
	case partition.SnapshotID.EndOffset >= 0 && partition.SnapshotID.Epoch >= 0:
		return o.download(ctx, partition.SnapshotID.EndOffset, partition.SnapshotID.Epoch)
	}
	if err := o.state.append(partition.RecordBatches); err != nil {
		return err
	}
	return o.advance(partition.HighWatermark)
}

func (o *observer) advance(highWatermark int64) error {
	if highWatermark < 0 {
		return nil
	}
	lastResponse := time.Now()
	if err := o.apply(o.state.advance(highWatermark), highWatermark); err != nil {
		return err
	}
	if o.state.end.endOffset >= highWatermark {
		o.current.Store(&lastResponse)
		o.onCurrent()
	}
	return nil
}

func (o *observer) learn(id, epoch int32) error {
	if id != noLeader && epoch < o.opts.MinQuorumEpoch && !o.replacedQuorum.Swap(true) {
		o.logger.Error("ignoring a controller of a replaced quorum; stop it and run `stele quorum reset` there",
			"address", o.connAddr, "quorumEpoch", epoch, "minQuorumEpoch", o.opts.MinQuorumEpoch)
	}
	if err := o.state.learn(leader{id: id, epoch: epoch}); err != nil {
		return err
	}
	o.publishLeader()
	return nil
}

func (o *observer) publishLeader() {
	next := &knownLeader{leader: o.state.leader, superseded: make(chan struct{})}
	if next.id != noLeader {
		next.addr = o.addrs[next.id]
	}
	old := o.leads.Load()
	if old.leader == next.leader && old.addr == next.addr {
		return
	}
	o.leads.Store(next)
	close(old.superseded)
	o.logger.Info("quorum leader changed", "leader", next.id, "quorumEpoch", next.epoch, "address", next.addr)
}

func (o *observer) partitionError(code int16) error {
	err := kerr.ErrorForCode(code)
	switch {
	case errors.Is(err, kerr.InvalidRequest):
		return fatalf("the controller rejected the fetch as invalid: %v", err)
	case errors.Is(err, kerr.FencedLeaderEpoch), errors.Is(err, kerr.NotLeaderForPartition):
		if addr := o.addrs[o.state.leader.id]; o.state.leader.id != noLeader && addr != "" && addr != o.connAddr {
			return nil // redirected to the leader; retry without backoff
		}
		o.link.Disconnect()
		if errors.Is(err, kerr.NotLeaderForPartition) {
			o.leaderLost() // no leader hint; try the other controllers
		}
	case errors.Is(err, kerr.UnknownLeaderEpoch):
		return errStaleResponse
	}
	return fmt.Errorf("fetching the metadata log: %w", err)
}

func (o *observer) fetchRequest() *kmsg.FetchRequest {
	req := kmsg.NewPtrFetchRequest()
	req.ClusterID = &o.opts.ClusterID
	req.ReplicaState.ID = o.opts.NodeID
	req.ReplicaID = o.opts.NodeID
	req.MaxWaitMillis = int32(observerMaxWait.Milliseconds())
	req.MinBytes = 0
	req.MaxBytes = observerMaxBytes
	req.SessionEpoch = -1
	partition := kmsg.NewFetchRequestTopicPartition()
	partition.CurrentLeaderEpoch = o.state.leader.epoch
	partition.FetchOffset = o.state.end.endOffset
	partition.LastFetchedEpoch = o.state.end.lastEpoch
	partition.LogStartOffset = -1
	partition.ReplicaDirectoryID = o.opts.MetadataDirID
	partition.HighWatermark = o.state.highWatermark
	topic := kmsg.NewFetchRequestTopic()
	topic.Topic, topic.TopicID = kafka.MetadataTopic, metadataTopicID
	topic.Partitions = append(topic.Partitions, partition)
	req.Topics = append(req.Topics, topic)
	return req
}

// download fetches a snapshot and resumes the log at its end. It aborts if the leader changes or a chunk does not match
// the request.
func (o *observer) download(ctx context.Context, endOffset int64, epoch int32) error {
	var snapshot []byte
	started := o.state.leader.epoch
	for {
		req := kmsg.NewPtrFetchSnapshotRequest()
		req.ClusterID = &o.opts.ClusterID
		req.ReplicaID, req.MaxBytes = o.opts.NodeID, observerMaxBytes
		partition := kmsg.NewFetchSnapshotRequestTopicPartition()
		partition.CurrentLeaderEpoch = o.state.leader.epoch
		partition.SnapshotID.EndOffset, partition.SnapshotID.Epoch = endOffset, epoch
		partition.Position = int64(len(snapshot))
		topic := kmsg.NewFetchSnapshotRequestTopic()
		topic.Topic = kafka.MetadataTopic
		topic.Partitions = append(topic.Partitions, partition)
		req.Topics = append(req.Topics, topic)

		resp, err := o.request(ctx, req, 0)
		if err != nil {
			return err
		}
		response := resp.(*kmsg.FetchSnapshotResponse)
		if err := kerr.ErrorForCode(response.ErrorCode); err != nil {
			return fmt.Errorf("fetching a metadata snapshot: %w", err)
		}
		if len(response.Topics) != 1 || len(response.Topics[0].Partitions) != 1 {
			return errors.New("fetching a metadata snapshot: response does not have exactly one partition")
		}
		chunk := &response.Topics[0].Partitions[0]
		if err := o.learn(chunk.CurrentLeader.LeaderID, chunk.CurrentLeader.LeaderEpoch); err != nil {
			return err
		}
		if chunk.ErrorCode != 0 {
			return o.partitionError(chunk.ErrorCode)
		}
		if chunk.SnapshotID.EndOffset != endOffset || chunk.SnapshotID.Epoch != epoch ||
			chunk.Position != int64(len(snapshot)) ||
			len(chunk.Bytes) == 0 || o.state.leader.epoch != started {
			return errors.New("fetching a metadata snapshot: unexpected chunk; restarting")
		}
		snapshot = append(snapshot, chunk.Bytes...)
		if int64(len(snapshot)) >= chunk.Size {
			break
		}
	}
	if err := o.restore(snapshot, endOffset, epoch); err != nil {
		return err
	}
	o.logger.Info("metadata image restored from a snapshot", "endOffset", endOffset, "epoch", epoch,
		"bytes", len(snapshot))
	return o.state.restart(endOffset, epoch)
}
