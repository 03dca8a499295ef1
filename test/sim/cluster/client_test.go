package cluster

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/test/sim/oracle"
	"github.com/stelelog/stele/test/sim/simnet"
)

// client holds connections and cached metadata. It is not safe for concurrent use.
type client struct {
	// software is empty for the name of Stele's own clients, which a cluster serves even after a switchover.
	software string

	w      *world
	name   string
	number uint64
	steps  uint64
	rng    *rand.Rand // see step
	net    *simnet.Host
	conns  map[int]*rpc.Conn
	known  map[string]*knownTopic
	stale  bool // known needs a refresh
	coord  int  // the group coordinator, 0 unknown
	// versions has the request versions to use instead of the latest.
	versions map[kmsg.Key]int16
}

type knownTopic struct {
	id         kafka.UUID
	partitions []knownPartition
}

type knownPartition struct {
	leader int
	epoch  int32
}

func (w *world) newClient(name string, number uint64) *client {
	return &client{
		w: w, name: name, number: number, rng: rand.New(rand.NewPCG(w.seed, number<<32)),
		net: w.net.Attach(w.machine(clientHost)), conns: map[int]*rpc.Conn{}, stale: true,
	}
}

func (c *client) close() {
	for _, conn := range c.conns {
		conn.Close()
	}
}

// step starts the client's next operation after a pause, or returns false when ctx is done. Each step has its own
// random numbers, so that retries cannot change the later operations.
func (c *client) step(ctx context.Context, pause time.Duration) bool {
	c.steps++
	c.rng = rand.New(rand.NewPCG(c.w.seed, c.number<<32|c.steps))
	return c.rest(ctx, pause)
}

// rest waits for about d, or returns false when ctx is done.
func (c *client) rest(ctx context.Context, d time.Duration) bool {
	return sleep(ctx, d/4+time.Duration(c.rng.Int64N(int64(2*d))))
}

func sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// request sends req to a node and waits for the response.
func (c *client) request(
	ctx context.Context, node int, timeout time.Duration, req kmsg.Request,
) (kmsg.Response, error) {
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	conn := c.conns[node]
	if conn != nil {
		select {
		case <-conn.Done():
			conn.Close()
			conn = nil
		default:
		}
	}
	if conn == nil {
		var err error
		if conn, err = rpc.Dial(limited, c.net.Dial, c.w.brokerAddress(node),
			rpc.DialOptions{ClientID: c.name, SoftwareName: c.software}); err != nil {
			return nil, err
		}
		c.conns[node] = conn
	}
	version, pinned := c.versions[kmsg.Key(req.Key())]
	if !pinned {
		version = -1
	}
	resp, err := conn.RequestVersion(limited, req, version)
	if err != nil {
		conn.Close()
		delete(c.conns, node)
	}
	return resp, err
}

func (c *client) anyNode() int { return 1 + c.rng.IntN(len(c.w.hosts)) }

// findCoordinator returns the node that coordinates a key, or 0.
func (c *client) findCoordinator(ctx context.Context, keyType int8, key string) int {
	req := &kmsg.FindCoordinatorRequest{CoordinatorType: keyType, CoordinatorKeys: []string{key}}
	resp, err := c.request(ctx, c.anyNode(), 4*time.Second, req)
	if err != nil {
		return 0
	}
	if found := resp.(*kmsg.FindCoordinatorResponse).Coordinators[0]; found.ErrorCode == 0 {
		return int(found.NodeID)
	}
	return 0
}

var errNoLeader = errors.New("no leader is known")

// refresh updates stale metadata from any node.
func (c *client) refresh(ctx context.Context) error {
	if !c.stale {
		return nil
	}
	req := kmsg.NewPtrMetadataRequest()
	for _, k := range c.w.allKinds() {
		t := kmsg.NewMetadataRequestTopic()
		t.Topic = new(k.name)
		req.Topics = append(req.Topics, t)
	}
	resp, err := c.request(ctx, c.anyNode(), 3*time.Second, req)
	if err != nil {
		return err
	}
	known := map[string]*knownTopic{}
	for _, t := range resp.(*kmsg.MetadataResponse).Topics {
		if t.ErrorCode != 0 || t.Topic == nil {
			continue
		}
		k := &knownTopic{id: t.TopicID, partitions: make([]knownPartition, len(t.Partitions))}
		before := c.known[*t.Topic]
		for _, p := range t.Partitions {
			if int(p.Partition) >= len(k.partitions) {
				continue
			}
			is := knownPartition{int(p.Leader), p.LeaderEpoch}
			if before != nil && before.id == k.id && int(p.Partition) < len(before.partitions) &&
				before.partitions[p.Partition].epoch > is.epoch {
				is = before.partitions[p.Partition] // stale response
			}
			k.partitions[p.Partition] = is
		}
		known[*t.Topic] = k
	}
	c.known, c.stale = known, false
	return nil
}

// leader returns the cached metadata used to route a partition's requests.
func (c *client) leader(ctx context.Context, topic string, partition int) (*knownTopic, knownPartition, error) {
	if err := c.refresh(ctx); err != nil {
		return nil, knownPartition{}, err
	}
	t := c.known[topic]
	if t == nil || partition >= len(t.partitions) || t.partitions[partition].leader < 1 {
		c.stale = true
		return nil, knownPartition{}, errNoLeader
	}
	return t, t.partitions[partition], nil
}

// producer writes batches to one topic and retries each until its outcome is known.
type producer struct {
	*client
	kind       *topicKind
	acks       int16
	idempotent bool
	pace       time.Duration

	id    int64
	epoch int16
	next  []int32 // sequence, by partition
	count uint64
}

func (p *producer) run(ctx context.Context) {
	defer p.close()
	p.id, p.next = -1, make([]int32, p.kind.partitions)
	for p.step(ctx, p.pace) {
		partition, records := p.rng.IntN(p.kind.partitions), 1+p.rng.IntN(3)
		if partition >= p.kind.partitions-p.kind.added && partition >= len(p.w.partitionsOf(p.kind.name)) {
			partition = 0 // it has not been added yet
		}
		if !p.idempotent || p.id >= 0 || p.initialize(ctx) {
			p.produce(ctx, partition, records)
		}
	}
}

func (p *producer) initialize(ctx context.Context) bool {
	req := kmsg.NewPtrInitProducerIDRequest()
	req.ProducerID, req.ProducerEpoch, req.TransactionTimeoutMillis = -1, -1, 1000
	resp, err := p.request(ctx, p.anyNode(), 5*time.Second, req)
	if err != nil || resp.(*kmsg.InitProducerIDResponse).ErrorCode != 0 {
		return false
	}
	r := resp.(*kmsg.InitProducerIDResponse)
	p.id, p.epoch = r.ProducerID, r.ProducerEpoch
	clear(p.next)
	return true
}

// produce writes one batch, as often as it takes.
func (p *producer) produce(ctx context.Context, partition, records int) {
	ids := make([]uint64, records)
	for i := range ids {
		p.count++
		ids[i] = p.number<<40 | p.count
	}
	var raw []byte
	if p.idempotent {
		raw = buildBatch(ids, p.id, p.epoch, p.next[partition], time.Now().UnixMilli())
	} else {
		raw = buildBatch(ids, -1, -1, -1, time.Now().UnixMilli())
	}
	var first kafka.UUID
	var op call
	for try := 0; try < 1 || p.idempotent; try++ {
		if try > 0 && !p.rest(ctx, 200*time.Millisecond) {
			break
		}
		t, to, err := p.leader(ctx, p.kind.name, partition)
		if err != nil {
			continue
		}
		if first == (kafka.UUID{}) {
			first, op = t.id, p.w.begin(t.id, partition)
		} else if first != t.id {
			p.id = -1 // the topic was recreated
			p.w.abandon(ids)
			return
		}
		req := kmsg.NewPtrProduceRequest()
		req.Acks, req.TimeoutMillis = p.acks, 4000
		rp := kmsg.NewProduceRequestTopicPartition()
		rp.Partition, rp.Records = int32(partition), raw
		rt := kmsg.NewProduceRequestTopic()
		rt.Topic, rt.TopicID, rt.Partitions = p.kind.name, t.id, append(rt.Partitions, rp)
		req.Topics = append(req.Topics, rt)
		since := p.w.roleAt(to.leader, t.id, int32(partition)).LeaderEpoch
		resp, err := p.request(ctx, to.leader, 6*time.Second, req)
		if err != nil {
			p.stale = true
			continue
		}
		r := resp.(*kmsg.ProduceResponse)
		if len(r.Topics) != 1 || len(r.Topics[0].Partitions) != 1 {
			p.w.fail(fmt.Errorf("the Produce response has the wrong number of partitions"))
			return
		}
		one := &r.Topics[0].Partitions[0]
		switch err := kerr.ErrorForCode(one.ErrorCode); {
		case err == nil:
			p.next[partition] += int32(len(ids))
			p.w.coverage.add("records: acknowledged", len(ids))
			if one.BaseOffset >= 0 && p.acks == -1 {
				op.produced(to.epoch, one.BaseOffset)
				p.w.acknowledged(to.leader, t.id, int32(partition), since, one.BaseOffset, ids)
			}
			return
		case errors.Is(err, kerr.DuplicateSequenceNumber):
			p.next[partition] += int32(len(ids))
			return
		case errors.Is(err, kerr.NotLeaderForPartition), errors.Is(err, kerr.UnknownTopicOrPartition),
			errors.Is(err, kerr.UnknownTopicID),
			errors.Is(err, kerr.FencedLeaderEpoch), errors.Is(err, kerr.KafkaStorageError),
			errors.Is(err, kerr.LeaderNotAvailable), p.isRejectedAtOldSite(err):
			p.stale = true
		case errors.Is(err, kerr.OutOfOrderSequenceNumber), errors.Is(err, kerr.UnknownProducerID),
			errors.Is(err, kerr.InvalidProducerEpoch):
			p.w.coverage.excuseIf(p.w.lossless, sequenceRejected)
			p.w.coverage.excuseIf(!p.w.lossless, writerFailsAfterLoss)
			p.w.lines.logf("%s starts over after a write to %s-%d: %v", p.name, p.kind.name, partition, err)
			p.w.abandon(ids)
			p.id = -1
			return
		case errors.Is(err, kerr.RequestTimedOut), errors.Is(err, kerr.NotEnoughReplicas),
			errors.Is(err, kerr.NotEnoughReplicasAfterAppend):
		default:
			p.w.fail(fmt.Errorf("%s: produce to %s-%d: %w", p.name, p.kind.name, partition, err))
			return
		}
	}
}

// isRejectedAtOldSite reports whether err is how the old site of a switchover, whose topics have become mirrors, rejects a client
// that it does not turn away. Such clients keep trying, to show that no write succeeds there.
func (c *client) isRejectedAtOldSite(err error) bool {
	return c.w.isOldSite.Load() && c.software == "" && errors.Is(err, kerr.PolicyViolation)
}

// consumer reads one topic from the start and commits its position.
type consumer struct {
	*client
	kind  *topicKind
	group string
	pace  time.Duration

	topic     kafka.UUID
	positions []position
	commits   *commits
}

type position struct {
	offset int64
	epoch  int32 // of the record before, -1 unknown
	set    bool
}

func (c *consumer) run(ctx context.Context) {
	defer c.close()
	c.commits = newCommits(c.client, c.group)
	for c.step(ctx, c.pace) {
		partition, commit, check := c.rng.IntN(c.kind.partitions), c.rng.IntN(3) == 0, c.rng.IntN(6) == 0
		c.fetch(ctx, partition)
		if commit && !c.kind.unclean && c.positions != nil {
			if at := c.positions[partition]; at.set {
				c.commits.commit(ctx, c.kind.name, c.topic, int32(partition), at.offset, at.epoch)
			}
		}
		if check && c.positions != nil {
			c.commits.check(ctx, c.kind.name, c.topic, int32(partition))
		}
	}
}

func (c *consumer) fetch(ctx context.Context, partition int) {
	t, from, err := c.leader(ctx, c.kind.name, partition)
	if err != nil {
		return
	}
	if t.id != c.topic {
		c.topic, c.positions = t.id, make([]position, c.kind.partitions)
		c.commits.forget()
	}
	at := &c.positions[partition]
	if !at.set {
		c.reset(ctx, from, partition)
		return
	}
	if !c.kind.volatile && c.steps%7 == 0 { // ListOffsets has no topic ID to detect recreation
		op := c.w.begin(t.id, partition)
		if latest, ok := c.listOffset(ctx, from, partition, -1); ok {
			op.listed(from.epoch, latest)
		}
		return
	}
	req := kmsg.NewPtrFetchRequest()
	req.ReplicaID, req.MaxWaitMillis, req.MinBytes, req.MaxBytes, req.SessionEpoch = -1, 500, 1, 1<<20, -1
	rp := kmsg.NewFetchRequestTopicPartition()
	rp.Partition, rp.CurrentLeaderEpoch, rp.FetchOffset, rp.LastFetchedEpoch, rp.PartitionMaxBytes =
		int32(partition), from.epoch, at.offset, at.epoch, 1<<18
	rt := kmsg.NewFetchRequestTopic()
	rt.Topic, rt.TopicID, rt.Partitions = c.kind.name, t.id, append(rt.Partitions, rp)
	req.Topics = append(req.Topics, rt)
	op := c.w.begin(t.id, partition)
	resp, err := c.request(ctx, from.leader, 4*time.Second, req)
	if err != nil {
		c.stale = true
		return
	}
	r := resp.(*kmsg.FetchResponse)
	if r.ErrorCode != 0 || len(r.Topics) != 1 || len(r.Topics[0].Partitions) != 1 {
		c.stale = true
		return
	}
	one := &r.Topics[0].Partitions[0]
	switch err := kerr.ErrorForCode(one.ErrorCode); {
	case errors.Is(err, kerr.OffsetOutOfRange):
		c.reset(ctx, from, partition)
		return
	case err != nil:
		c.stale = true
		return
	}
	if one.DivergingEpoch.Epoch >= 0 {
		c.w.coverage.excuse(divergedAfterLoss)
		if c.w.mustNotDiverge(t.id, int32(partition)) {
			c.w.fail(fmt.Errorf("P5: %s-%d diverges at %+v from consumed offset %d", c.kind.name, partition,
				one.DivergingEpoch, at.offset))
		}
		at.offset, at.epoch = min(at.offset, one.DivergingEpoch.EndOffset), -1 // preceding epoch unknown
		return
	}
	op.fetched(from.epoch, one.HighWatermark)
	err = oracle.ReadBatches(one.RecordBatches, true, func(b *oracle.Batch) error {
		for _, rec := range b.Records {
			if rec.Offset < at.offset {
				continue
			}
			if rec.Offset >= one.HighWatermark {
				return fmt.Errorf("P6: offset %d was given at high watermark %d", rec.Offset, one.HighWatermark)
			}
			if rec.Offset != at.offset && at.offset >= one.LogStartOffset &&
				!c.w.remote.skips(t.id, int32(partition), at.offset) && !c.w.passesGaps(t.id, int32(partition), at.offset, rec.Offset) {
				return fmt.Errorf("offset %d was given, %d is due, log start %d", rec.Offset, at.offset,
					one.LogStartOffset)
			}
			if b.Epoch > from.epoch {
				return fmt.Errorf("offset %d has epoch %d, and epoch %d was asked for: a fenced epoch was answered",
					rec.Offset, b.Epoch, from.epoch)
			}
			if b.Epoch < at.epoch {
				return fmt.Errorf("P1: offset %d has epoch %d, the one before %d", rec.Offset, b.Epoch, at.epoch)
			}
			at.offset, at.epoch = rec.Offset+1, b.Epoch
			c.w.coverage.hit("records: consumed")
			c.w.promise(t.id, int32(partition), evidence{
				offset: rec.Offset, id: rec.ID, low: from.epoch, high: from.epoch, what: "shown to a consumer",
				judgedIn: -1,
			})
		}
		return nil
	})
	if err != nil && !c.w.flipped(fmt.Sprint(c.kind.name, "-", partition), err) {
		c.w.fail(fmt.Errorf("%s reads %s-%d from node %d in epoch %d: %w", c.name, c.kind.name, partition, from.leader,
			from.epoch, err))
	}
}

// reset goes to the log start.
func (c *consumer) reset(ctx context.Context, from knownPartition, partition int) {
	if earliest, ok := c.listOffset(ctx, from, partition, -2); ok {
		c.positions[partition] = position{offset: earliest, epoch: -1, set: true}
	}
}

func (c *consumer) listOffset(
	ctx context.Context, from knownPartition, partition int, timestamp int64,
) (offset int64, ok bool) {
	req := kmsg.NewPtrListOffsetsRequest()
	req.ReplicaID = -1
	rp := kmsg.NewListOffsetsRequestTopicPartition()
	rp.Partition, rp.CurrentLeaderEpoch, rp.Timestamp = int32(partition), from.epoch, timestamp
	rt := kmsg.NewListOffsetsRequestTopic()
	rt.Topic, rt.Partitions = c.kind.name, append(rt.Partitions, rp)
	req.Topics = append(req.Topics, rt)
	resp, err := c.request(ctx, from.leader, 4*time.Second, req)
	if err != nil {
		c.stale = true
		return 0, false
	}
	r := resp.(*kmsg.ListOffsetsResponse)
	if len(r.Topics) != 1 || len(r.Topics[0].Partitions) != 1 || r.Topics[0].Partitions[0].ErrorCode != 0 {
		c.stale = true
		return 0, false
	}
	return r.Topics[0].Partitions[0].Offset, true
}
