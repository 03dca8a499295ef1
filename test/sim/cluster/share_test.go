package cluster

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/test/sim/oracle"
)

const (
	shareTopic = "__share_group_state"
	shareGroup = "queue"
	shareLock  = 15 * time.Second
	shareLimit = 10
)

var shareSettings = []string{
	"share.coordinator.state.topic.num.partitions=2", "share.coordinator.snapshot.update.records.per.snapshot=20",
	"share.coordinator.cold.partition.snapshot.interval.ms=20000", "share.coordinator.state.topic.prune.interval.ms=30000",
	"group.share.partition.max.record.locks=100", fmt.Sprint("group.share.delivery.count.limit=", shareLimit),
	fmt.Sprint("group.share.record.lock.duration.ms=", shareLock.Milliseconds()),
}

// Acknowledgement types.
const ackGap, ackAccept, ackRelease, ackReject int8 = 0, 1, 2, 3

// queue is what the members of the share group were given and told. It checks the guarantees S1 to S4.
type queue struct {
	w       *world
	mu      sync.Mutex
	records map[queued]*fate
	// stateLost is set if a share partition's state is gone, which takes a loss on all replicas of the state topic.
	stateLost bool
	// addedAssigned is set once a member was assigned the partition that is added during the faults.
	addedAssigned atomic.Bool
}

// queued identifies a record. After an unclean election, two records can have the same offset.
type queued struct {
	topicPartition
	offset int64
	id     uint64
}

type fate struct {
	settled   bool      // accepted or rejected, perhaps without confirmation, or near the delivery limit
	confirmed time.Time // of an accept
	latest    *shareDelivery
	key       string // set with latest
	epoch     int32  // leader epoch of the record's batch; set with latest
}

// A shareDelivery is one ShareFetch response.
type shareDelivery struct {
	member         string
	node           int
	epoch          int32 // leader epoch at the node before the request
	sent, received time.Time
}

func (q *queue) fate(r queued) *fate {
	if q.records[r] == nil {
		q.records[r] = &fate{}
	}
	return q.records[r]
}

func (q *queue) topics() (kinds []*topicKind) {
	return slices.DeleteFunc(slices.Clone(q.w.kinds), func(k *topicKind) bool { return k.volatile })
}

// prepare configures the group, and waits until its partitions are initialized.
func (q *queue) prepare(c *client) error {
	resource := kmsg.IncrementalAlterConfigsRequestResource{
		ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: shareGroup,
		Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{
			{Name: "share.auto.offset.reset", Value: new("earliest")},
			{Name: "share.isolation.level", Value: new("read_committed")},
		},
	}
	ctx := context.Background()
	resp, err := c.request(ctx, c.anyNode(), 5*time.Second,
		&kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{resource}})
	if err != nil {
		return err
	}
	if err := kerr.ErrorForCode(resp.(*kmsg.IncrementalAlterConfigsResponse).Resources[0].ErrorCode); err != nil {
		return err
	}
	if m := q.member(c); m.heartbeat(ctx) != len(q.topics()) {
		return fmt.Errorf("the share group has not been assigned all topics")
	}
	return nil
}

// A shareMember fetches from one partition at a time, regardless of its assignment.
type shareMember struct {
	*client
	q        *queue
	epoch    int32
	sessions map[int]*shareSession // by node
	// acquiredTo is the offset after the highest one that the member has acquired.
	acquiredTo int64
}

type shareSession struct {
	epoch int32
	last  kmsg.ShareFetchRequestForgottenTopicsData
}

func (q *queue) member(c *client) *shareMember {
	return &shareMember{client: c, q: q, sessions: map[int]*shareSession{}}
}

// heartbeat returns the number of topics in a new assignment.
func (m *shareMember) heartbeat(ctx context.Context) (topics int) {
	if m.coord == 0 {
		m.coord = m.findCoordinator(ctx, groupKey, shareGroup)
		if m.coord == 0 {
			return 0
		}
	}
	req := &kmsg.ShareGroupHeartbeatRequest{GroupID: shareGroup, MemberID: m.name, MemberEpoch: m.epoch}
	for _, k := range m.q.topics() {
		req.SubscribedTopicNames = append(req.SubscribedTopicNames, k.name)
	}
	resp, err := m.request(ctx, m.coord, 8*time.Second, req)
	r, _ := resp.(*kmsg.ShareGroupHeartbeatResponse)
	if err != nil || r.ErrorCode != 0 {
		m.coord, m.epoch = 0, 0
		return 0
	}
	m.epoch = r.MemberEpoch
	if r.Assignment == nil {
		return 0
	}
	added := int32(m.w.kinds[events].partitions - 1) // no other topic has a partition with this number
	for _, t := range r.Assignment.TopicPartitions {
		if slices.Contains(t.Partitions, added) {
			m.q.addedAssigned.Store(true)
		}
	}
	return len(r.Assignment.TopicPartitions)
}

func (m *shareMember) run(ctx context.Context) {
	defer m.close()
	kinds := m.q.topics()
	for m.step(ctx, 400*time.Millisecond) {
		if m.steps%10 == 1 {
			m.heartbeat(ctx)
		}
		kind := kinds[m.rng.IntN(len(kinds))]
		// Until the group has assigned a partition, it may initialize its state again. No real client fetches it earlier.
		partitions := kind.partitions
		if !m.q.addedAssigned.Load() {
			partitions -= kind.added
		}
		m.consume(ctx, topicPartition{kind.name, int32(m.rng.IntN(partitions))}, false)
	}
}

// consume fetches once, and acknowledges most of the records. With drain, it accepts all of them.
func (m *shareMember) consume(ctx context.Context, tp topicPartition, drain bool) {
	t, from, err := m.leader(ctx, tp.topic, int(tp.partition))
	if err != nil {
		return
	}
	s := m.sessions[from.leader]
	if s == nil {
		s = &shareSession{}
		m.sessions[from.leader] = s
	}
	req := &kmsg.ShareFetchRequest{
		GroupID: new(shareGroup), MemberID: &m.name, ShareSessionEpoch: s.epoch, MaxWaitMillis: 200, MinBytes: 1,
		MaxBytes: 1 << 20, MaxRecords: pick[int32](m.rng, 2, 50, 50), ShareAcquireMode: int8(m.rng.IntN(2)),
		Topics: []kmsg.ShareFetchRequestTopic{
			{TopicID: t.id, Partitions: []kmsg.ShareFetchRequestTopicPartition{{Partition: tp.partition}}},
		},
	}
	if s.epoch > 0 && (s.last.TopicID != t.id || s.last.Partitions[0] != tp.partition) {
		req.ForgottenTopicsData = append(req.ForgottenTopicsData, s.last)
	}
	d := &shareDelivery{
		member: m.name, node: from.leader, epoch: m.w.roleAt(from.leader, t.id, tp.partition).LeaderEpoch, sent: time.Now(),
	}
	resp, err := m.request(ctx, from.leader, 12*time.Second, req)
	r, _ := resp.(*kmsg.ShareFetchResponse)
	d.received = time.Now()
	if err != nil || r.ErrorCode != 0 {
		m.stale, s.epoch = true, 0
		return
	}
	s.epoch, s.last.TopicID, s.last.Partitions = s.epoch+1, t.id, []int32{tp.partition}
	if len(r.Topics) == 0 {
		return
	}
	p := &r.Topics[0].Partitions[0]
	m.stale = m.stale || p.ErrorCode != 0
	held, types := m.q.delivered(tp, p, d, func(count int16) int8 {
		if drain || count > 2 {
			return ackAccept
		}
		return pick(m.rng, ackAccept, ackAccept, ackAccept, ackAccept, ackRelease, ackReject)
	})
	for _, r := range held {
		m.acquiredTo = max(m.acquiredTo, r.offset+1)
	}
	if len(held) == 0 || (!drain && (!m.rest(ctx, 300*time.Millisecond) || m.rng.IntN(30) == 0)) {
		return // the locks expire
	}
	acks := kmsg.ShareAcknowledgeRequestTopicPartition{Partition: tp.partition}
	for i, r := range held {
		acks.AcknowledgementBatches = append(acks.AcknowledgementBatches,
			kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch{
				FirstOffset: r.offset, LastOffset: r.offset, AcknowledgeTypes: types[i : i+1],
			})
	}
	sent := time.Now()
	resp, err = m.request(ctx, from.leader, 12*time.Second, &kmsg.ShareAcknowledgeRequest{
		GroupID: new(shareGroup), MemberID: &m.name, ShareSessionEpoch: s.epoch,
		Topics: []kmsg.ShareAcknowledgeRequestTopic{
			{TopicID: t.id, Partitions: []kmsg.ShareAcknowledgeRequestTopicPartition{acks}},
		},
	})
	a, _ := resp.(*kmsg.ShareAcknowledgeResponse)
	alive := err == nil && a.ErrorCode == 0
	s.epoch++
	if !alive {
		s.epoch = 0
	}
	locked := alive && sent.Sub(d.sent) < shareLock && d.epoch == m.w.roleAt(d.node, t.id, tp.partition).LeaderEpoch
	m.q.acknowledged(held, types, d, sent, locked, alive && a.Topics[0].Partitions[0].ErrorCode == 0)
}

// delivered checks a response, and returns the acquired offsets with the acknowledgement type that decide has chosen.
func (q *queue) delivered(
	tp topicPartition, p *kmsg.ShareFetchResponseTopicPartition, d *shareDelivery, decide func(count int16) int8,
) (held []queued, types []int8) {
	type fetched struct {
		id    uint64
		key   string
		epoch int32
	}
	records := map[int64]fetched{}
	err := oracle.ReadBatches(p.Records, true, func(b *oracle.Batch) error {
		for _, r := range b.Records {
			if !b.Control {
				records[r.Offset] = fetched{r.ID, string(r.Key), b.Epoch}
			}
		}
		return nil
	})
	q.mu.Lock()
	defer q.mu.Unlock()
	q.stateLost = q.stateLost || (p.ErrorCode == kerr.UnknownServerError.Code && !q.w.lossless)
	for _, acquired := range p.AcquiredRecords {
		for offset := acquired.FirstOffset; offset <= acquired.LastOffset && err == nil; offset++ {
			record, exists := records[offset]
			r := queued{tp, offset, record.id}
			if held = append(held, r); !exists {
				types = append(types, ackGap)
				continue
			}
			f := q.fate(r)
			f.key, f.epoch = record.key, record.epoch
			f.latest, f.settled = d, f.settled || acquired.DeliveryCount > shareLimit/2
			types = append(types, decide(acquired.DeliveryCount))
			if q.w.coverage.hit("share: records delivered"); acquired.DeliveryCount > 1 {
				q.w.coverage.hit("share: records delivered again")
			}
			if wrong := q.w.history.checkVisible(record.id, offset); wrong != nil {
				q.w.failUnlessLossy(visibleAfterLoss,
					fmt.Errorf("%s fetches %v from node %d: %w", d.member, tp, d.node, wrong))
			}
			if !f.confirmed.IsZero() && d.sent.After(f.confirmed) {
				q.w.failUnlessLossy(deliveredAfterLoss,
					fmt.Errorf("S3: node %d delivered %+v again after its accept was confirmed", d.node, r))
			}
		}
	}
	if err != nil && !q.w.flipped(fmt.Sprint(tp.topic, "-", tp.partition), err) {
		q.w.fail(fmt.Errorf("%s fetches %v from node %d: %w", d.member, tp, d.node, err))
	}
	return held, types
}

// acknowledged notes an acknowledgement that was sent at the given time. locked is set if the member's locks must have
// lasted until then.
func (q *queue) acknowledged(held []queued, types []int8, d *shareDelivery, sent time.Time, locked, confirmed bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for i, r := range held {
		f := q.fate(r)
		f.settled = f.settled || types[i] != ackRelease
		if o := f.latest; locked && o != nil && o != d && o.node == d.node && o.epoch == d.epoch &&
			o.sent.After(d.received) && o.received.Before(sent) {
			q.w.failUnlessLossy(acquiredAfterLoss,
				fmt.Errorf("S2: %s acquired %+v while %s held it", o.member, r, d.member))
		}
		if confirmed && types[i] == ackAccept && f.confirmed.IsZero() {
			f.confirmed = time.Now()
		}
	}
}

// superseded reports whether the group was given a record with the key of r that was written after r. Compaction may
// then have removed r before the group reached it, which S1 allows. An old disk can bring r back without the later
// record. The caller holds mu.
func (q *queue) superseded(tp topicPartition, r visible, epochs leaderepoch.Cache) bool {
	epoch, known := epochs.ForOffset(r.offset)
	for other, f := range q.records {
		sameKey := other.topicPartition == tp && f.latest != nil && f.key == r.key
		// A record that was written after a truncation has a later epoch than the lost ones, and must be delivered.
		writtenLater := known && other.offset > r.offset && f.epoch >= epoch
		if sameKey && writtenLater {
			return true
		}
	}
	return false
}

// drain consumes the converged cluster until every record in it is settled (S1, S4).
func (q *queue) drain() error {
	if q.w.tiering && !q.w.lossless {
		return nil // records that are in neither tier cannot be read
	}
	// With replica.fetch.min.bytes, each acknowledgement takes seconds. One partition after the other could take 40
	// minutes, in which the heartbeats and fetches of the nodes alone exceed maxWrites.
	var members errgroup.Group
	for _, kind := range q.topics() {
		for _, p := range q.w.partitionsOf(kind.name) {
			members.Go(func() error { return q.drainPartition(topicPartition{kind.name, p.id}, p) })
		}
	}
	return members.Wait()
}

// drainPartition is drain for one partition, with a new member.
func (q *queue) drainPartition(tp topicPartition, p *partitionState) error {
	m := q.member(q.w.newClient(fmt.Sprintf("share-drain-%s-%d", tp.topic, tp.partition), 53))
	defer m.close()
	due, err := readCommitted(q.w.hosts[p.leader-1], p)
	if q.w.compacts(p) {
		due = slices.DeleteFunc(latestByKey(due), func(r visible) bool { return r.tombstone })
	}
	excuseUnsettled := func(e oracle.Excuse, applies func(visible) bool) {
		q.mu.Lock()
		defer q.mu.Unlock()
		due = slices.DeleteFunc(due, func(r visible) bool {
			return q.fate(queued{tp, r.offset, r.id}).settled || q.w.coverage.excuseIf(applies(r), e)
		})
	}
	if !q.w.lossless { // the log may have lost an abort marker that the group has seen
		excuseUnsettled(abortMarkerLost, func(r visible) bool { return slices.Contains(p.aborted, r.id) })
	}
	// A DeleteRecords request that times out may take effect on one leader only. The group archives its records.
	if leader := q.w.replicaAt(int(p.leader), p.topic.id, p.id); leader != nil {
		epochs := epochsOf(leader)
		for _, d := range q.w.deletions[tp] {
			excuseUnsettled(archivedByDeletion, func(r visible) bool { return d.covers(r.offset, epochs) })
		}
		if q.w.compacts(p) && !q.w.lossless {
			excuseUnsettled(keyDeliveredLater, func(r visible) bool { return q.superseded(tp, r, epochs) })
		}
	}
	reached := m.acquiredTo
	for deadline := time.Now().Add(healTime); err == nil; m.consume(context.Background(), tp, true) {
		start := q.w.replicaAt(int(p.leader), p.topic.id, p.id)
		before := len(due)
		due = slices.DeleteFunc(due, func(r visible) bool {
			return start != nil && r.offset < start.Positions().LogStart
		})
		excuseUnsettled(shareStateLost, func(visible) bool { return q.stateLost })
		if len(due) == 0 {
			break
		}
		// A fetch returns at most one small segment, and with replica.fetch.min.bytes a round takes 5 s.
		// A group that has lost its state first gets settled records again, which is progress too.
		if len(due) < before || m.acquiredTo > reached {
			reached = m.acquiredTo
			deadline = time.Now().Add(healTime)
		}
		// Only a heartbeat makes the group initialize an added partition, and faults may have failed all so far.
		if stalled := time.Until(deadline) < healTime/2; stalled && !q.addedAssigned.Load() {
			m.heartbeat(context.Background())
		}
		if time.Sleep(20 * time.Millisecond); time.Now().After(deadline) {
			err = fmt.Errorf("S1: the share group has not settled %d records, the first is %+v", len(due), due[0])
		}
	}
	if err != nil {
		return fmt.Errorf("%s: %w", p, err)
	}
	return nil
}
