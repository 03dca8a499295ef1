package consumer

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/backoff"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func sortedKeys[V any](m map[TopicPartition]V) []TopicPartition {
	return slices.SortedFunc(maps.Keys(m), compareTopicPartitions)
}

func sortedSet(names []string) []string { return slices.Compact(slices.Sorted(slices.Values(names))) }

// topicInfo is the cached metadata of a topic.
type topicInfo struct {
	id                [16]byte
	internal          bool
	partitions        map[int32]leaderAndEpoch
	initialPartitions int32 // how many partitions the topic had when the consumer first saw it
	// disputes counts the consecutive responses that described an older state of the topic, or no such topic.
	disputes      int
	disputedSince time.Time
	witnesses     []int32 // the brokers that may have reported the cached state; see cluster.witnesses
}

// How long all Metadata responses must dispute a topic's cached state before they replace it. The longer delay applies
// if they omit a witness of that state: a broker that is cut off from the controller may list only itself. It does not
// apply to a response that the controller has confirmed, which only Stele's brokers can send.
const (
	rollbackDelay        = 3 * time.Second
	partialRollbackDelay = 5 * time.Minute
)

// yields reports whether one more dispute, by resp, replaces the cached state. Requests rotate over the brokers, so two
// rounds include each broker that is reachable.
func (t *topicInfo) yields(resp *kmsg.MetadataResponse, now time.Time) bool {
	if t.disputes < max(1, 2*len(resp.Brokers)) {
		return false
	}
	delay, listed := rollbackDelay, brokerIDs(resp)
	omitsWitness := slices.ContainsFunc(t.witnesses, func(id int32) bool { return !slices.Contains(listed, id) })
	if omitsWitness && !isCurrent(resp) {
		delay = partialRollbackDelay
	}
	return now.Sub(t.disputedSince) >= delay
}

// isCurrent reports whether resp has every change that the controller had committed before the request. No broker that resp
// omits can then have reported a newer state.
func isCurrent(resp *kmsg.MetadataResponse) bool {
	_, confirmed := extension.TagCurrentMetadata.Lookup(&resp.UnknownTags)
	return confirmed
}

func brokerIDs(resp *kmsg.MetadataResponse) (ids []int32) {
	for _, b := range resp.Brokers {
		ids = append(ids, b.NodeID)
	}
	return ids
}

// cluster caches the newest metadata received from any broker. A response with an older leader epoch, a previous topic
// ID, fewer partitions or no such topic usually comes from a lagging broker and is ignored. If no broker confirms the
// cached state any more, the topic was deleted or the cluster was restored from a backup, and the response is applied.
type cluster struct {
	topics    map[string]*topicInfo
	names     map[[16]byte]string
	retired   map[[16]byte]bool
	nodes     map[int32]bool
	rewritten map[string]bool // topics that were deleted, recreated or rolled back
	// unlistedSince has the brokers that the last response did not list, and the time of the first such response.
	unlistedSince map[int32]time.Time
}

func newCluster() cluster {
	return cluster{
		topics: map[string]*topicInfo{}, names: map[[16]byte]string{}, retired: map[[16]byte]bool{},
		nodes: map[int32]bool{}, rewritten: map[string]bool{}, unlistedSince: map[int32]time.Time{},
	}
}

// noteBrokers records which brokers resp lists, and which of the others the consumer knows to exist.
func (c *cluster) noteBrokers(resp *kmsg.MetadataResponse, now time.Time) {
	noteUnlisted := func(id int32) {
		if _, noted := c.unlistedSince[id]; !noted {
			c.unlistedSince[id] = now
		}
	}
	for id := range c.nodes {
		noteUnlisted(id)
	}
	// A broker that was fenced before the consumer started has never been listed, but can be its bootstrap server.
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			for _, id := range p.OfflineReplicas {
				noteUnlisted(id)
			}
		}
	}
	for _, id := range brokerIDs(resp) {
		c.nodes[id] = true
		delete(c.unlistedSince, id)
	}
}

// witnesses returns the brokers that may have sent resp, which does not name its sender. A fenced broker still follows
// the metadata and responds, but does not list itself. If only listed brokers counted, one that lags could overrule it.
// A broker that has been gone for long no longer counts, or every later topic deletion would take the longer delay.
func (c *cluster) witnesses(resp *kmsg.MetadataResponse, now time.Time) []int32 {
	ids := brokerIDs(resp)
	for id, since := range c.unlistedSince {
		if now.Sub(since) < partialRollbackDelay {
			ids = append(ids, id)
		}
	}
	return ids
}

// speaksForAllWitnesses reports whether no broker that resp omits may know a newer state than the listed brokers.
func (c *cluster) speaksForAllWitnesses(resp *kmsg.MetadataResponse, now time.Time) bool {
	return isCurrent(resp) || len(c.witnesses(resp, now)) == len(resp.Brokers)
}

// update applies a Metadata response; all is set if it lists every topic, and confirmed if every broker has just been
// asked. It reports whether a topic is disputed, in which case the caller should request metadata again.
func (c *cluster) update(resp *kmsg.MetadataResponse, all, confirmed bool, now time.Time) (disputed bool) {
	c.noteBrokers(resp, now)
	witnesses := c.witnesses(resp, now)
	dispute := func(name string) {
		t := c.topics[name]
		if t.disputes == 0 {
			t.disputedSince = now
		}
		if confirmed && t.yields(resp, now) {
			c.remove(name)
		} else {
			t.disputes, disputed = t.disputes+1, true
		}
	}
	listed := map[string]bool{}
	for i := range resp.Topics {
		t := &resp.Topics[i]
		if t.Topic == nil {
			continue
		}
		listed[*t.Topic] = true
		if known := c.topics[*t.Topic]; known != nil && c.older(t, known) {
			dispute(*t.Topic)
		} else if known != nil {
			known.disputes = 0
		}
		// A lagging broker still describes the topic's predecessor, which must not replace it again.
		isPredecessor := c.retired[t.TopicID] && c.topics[*t.Topic] != nil
		if t.ErrorCode == codeNone && !isPredecessor {
			if known := c.merge(t); known.disputes == 0 {
				known.witnesses = witnesses
			}
		}
	}
	for name := range c.topics {
		if all && !listed[name] {
			dispute(name)
		}
	}
	return disputed
}

// needsConfirmation reports whether one more dispute would replace the state of a requested topic.
func (c *cluster) needsConfirmation(req *kmsg.MetadataRequest, resp *kmsg.MetadataResponse, now time.Time) bool {
	for name, t := range c.topics {
		if t.yields(resp, now) && requestsTopic(req, name) {
			return true
		}
	}
	return false
}

func requestsTopic(req *kmsg.MetadataRequest, name string) bool {
	return req.Topics == nil ||
		slices.ContainsFunc(req.Topics, func(q kmsg.MetadataRequestTopic) bool { return *q.Topic == name })
}

// older reports whether t could describe the topic at a time before the cached state.
func (c *cluster) older(t *kmsg.MetadataResponseTopic, known *topicInfo) bool {
	switch {
	case t.ErrorCode != codeNone:
		return t.ErrorCode == codeUnknownTopicOrPartition
	case differentTopics(t.TopicID, known.id):
		return c.retired[t.TopicID]
	}
	for _, p := range t.Partitions {
		if (leaderAndEpoch{p.Leader, fromWire(p.LeaderEpoch)}).olderThan(known.partitions[p.Partition]) {
			return true
		}
	}
	return len(t.Partitions) < len(known.partitions)
}

func (c *cluster) remove(topic string) {
	if id := c.topics[topic].id; id != [16]byte{} {
		c.retired[id] = true
		delete(c.names, id)
	}
	delete(c.topics, topic)
	c.rewritten[topic] = true
}

func (c *cluster) merge(t *kmsg.MetadataResponseTopic) *topicInfo {
	name := *t.Topic
	if c.replaced(name, t.TopicID) {
		c.remove(name)
	}
	known := c.topics[name]
	if known == nil {
		known = &topicInfo{partitions: map[int32]leaderAndEpoch{}, initialPartitions: int32(len(t.Partitions))}
		c.topics[name] = known
	}
	known.internal = t.IsInternal
	if t.TopicID != [16]byte{} {
		known.id, c.names[t.TopicID] = t.TopicID, name
		delete(c.retired, t.TopicID)
	}
	for _, p := range t.Partitions {
		known.setLeader(p.Partition, leaderAndEpoch{p.Leader, fromWire(p.LeaderEpoch)})
	}
	return known
}

// id returns the ID of a topic, or zero if it is unknown.
func (c *cluster) id(topic string) (id [16]byte) {
	if t := c.topics[topic]; t != nil {
		id = t.id
	}
	return id
}

// replaced reports whether the topic name is known to belong to an ID other than id.
func (c *cluster) replaced(topic string, id [16]byte) bool { return differentTopics(c.id(topic), id) }

// partitionCounts returns the number of partitions of those topics that exist.
func (c *cluster) partitionCounts(topics []string) map[string]int32 {
	counts := map[string]int32{}
	for _, name := range topics {
		if t := c.topics[name]; t != nil {
			counts[name] = int32(len(t.partitions))
		}
	}
	return counts
}

// setLeader records a partition's leader unless its epoch is stale, and reports whether it did.
func (t *topicInfo) setLeader(partition int32, l leaderAndEpoch) bool {
	if l.node < 0 {
		l.node = -1
	}
	if l.olderThan(t.partitions[partition]) {
		return false
	}
	t.partitions[partition] = l
	return true
}

// hint applies the current leader from a Fetch response (KIP-951) if its epoch is newer and the broker is known. It
// reports whether it did.
func (c *cluster) hint(tp TopicPartition, l leaderAndEpoch) bool {
	t := c.topics[tp.Topic]
	epoch, ok := l.epoch.Get()
	brokerKnown := l.node >= 0 && c.nodes[l.node]
	if t == nil || !ok || !brokerKnown {
		return false
	}
	old, known := t.partitions[tp.Partition].epoch.Get()
	if known && epoch <= old {
		return false
	}
	// A Metadata response that is on its way may precede this election. It must not count as the last of many disputes.
	t.disputes = 0
	return t.setLeader(tp.Partition, l)
}

// refresher schedules metadata refreshes: on demand but at most every retry.backoff.ms, and at least every
// metadata.max.age.ms.
type refresher struct {
	wanted     bool
	inFlight   bool
	last       time.Time
	rounds     int   // completed refreshes
	incomplete int   // consecutive responses that lacked a needed topic or partition
	err        error // error of the last request
}

// due returns the time of the next refresh, or zero while one is in flight.
func (r *refresher) due(o *Options) time.Time {
	if r.inFlight {
		return time.Time{}
	}
	if r.wanted {
		return r.last.Add(o.RetryBackoff)
	}
	if r.incomplete > 0 {
		return r.last.Add(min(backoff.After(r.incomplete-1, o.RetryBackoff, o.RetryBackoffMax), o.MetadataMaxAge))
	}
	return r.last.Add(o.MetadataMaxAge)
}

// loadMetadata requests metadata for the given topics, or for all, and applies it to the cache, the assigned partitions
// and the subscription.
func (c *Consumer) loadMetadata(ctx context.Context, topics []string, all bool) (*kmsg.MetadataResponse, error) {
	req := kmsg.NewPtrMetadataRequest()
	if !all {
		req.Topics = []kmsg.MetadataRequestTopic{}
		for _, name := range sortedSet(topics) {
			t := kmsg.NewMetadataRequestTopic()
			t.Topic = new(name)
			req.Topics = append(req.Topics, t)
		}
	}
	req.AllowAutoTopicCreation = c.options.AllowAutoCreateTopics
	if c.needsCurrentMetadata() {
		extension.TagCurrentMetadata.Set(&req.UnknownTags, []byte{})
	}
	ctx, cancel := context.WithTimeout(ctx, c.options.RequestTimeout)
	defer cancel()
	before := c.lastRejection()
	resp, err := req.RequestWith(ctx, c.client)
	if err != nil {
		if rejected := c.lastRejection(); rejected != before {
			return nil, rejected
		}
		return nil, err
	}
	c.mu.Lock()
	ahead := c.positionsToConfirm(req, resp)
	needsAllBrokers := len(ahead) > 0 || c.cluster.needsConfirmation(req, resp, time.Now())
	c.mu.Unlock()
	confirmed := false
	if needsAllBrokers {
		resp, confirmed = c.askAllBrokers(ctx, req, resp)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.cluster.update(resp, all, confirmed, time.Now()) {
		c.refreshing.wanted = true
	}
	for _, tp := range sortedKeys(c.partitions) {
		c.applyMetadata(c.partitions[tp])
	}
	if confirmed && c.cluster.speaksForAllWitnesses(resp, time.Now()) {
		for _, p := range ahead {
			p.machine.onAllBrokersAsked()
		}
	}
	c.subscription.update(&c.cluster)
	if c.group != nil {
		signal(c.group.wake)
	}
	c.wakeAll()
	return resp, nil
}

// needsCurrentMetadata reports whether the consumer knows a newer state than the brokers report, and would have to wait for
// a broker that is fenced. The controller's confirmation makes that wait unnecessary.
func (c *Consumer) needsCurrentMetadata() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.cluster.unlistedSince) == 0 {
		return false
	}
	for _, t := range c.cluster.topics {
		if t.disputes > 0 {
			return true
		}
	}
	return slices.ContainsFunc(c.order, func(tp TopicPartition) bool { return c.partitions[tp].machine.awaitsAllBrokers() })
}

// positionsToConfirm returns the partitions whose position has a newer epoch than their leader, if asking the brokers of
// resp can settle that. The caller holds c.mu.
func (c *Consumer) positionsToConfirm(req *kmsg.MetadataRequest, resp *kmsg.MetadataResponse) (ahead []*partition) {
	now := time.Now()
	c.cluster.noteBrokers(resp, now)
	if !c.cluster.speaksForAllWitnesses(resp, now) {
		return nil
	}
	for _, tp := range c.order {
		if p := c.partitions[tp]; p.machine.awaitsAllBrokers() && requestsTopic(req, tp.Topic) {
			ahead = append(ahead, p)
		}
	}
	return ahead
}

// askAllBrokers requests metadata from every broker of resp, before an older state is trusted. Trusting it moves
// positions, and the brokers that responded so far may merely be lagging. It returns the last response, which is not
// applied yet, and whether all brokers have responded.
func (c *Consumer) askAllBrokers(
	ctx context.Context, req *kmsg.MetadataRequest, resp *kmsg.MetadataResponse,
) (last *kmsg.MetadataResponse, confirmed bool) {
	last = resp
	for _, b := range resp.Brokers {
		brief, cancel := context.WithTimeout(ctx, rollbackDelay) // other topics are waiting for their metadata
		next, err := req.RequestWith(brief, c.client.Broker(int(b.NodeID)))
		cancel()
		if err != nil {
			return last, false
		}
		c.mu.Lock()
		c.cluster.update(last, req.Topics == nil, false, time.Now())
		c.mu.Unlock()
		last = next
	}
	return last, len(resp.Brokers) > 0
}

// refresh runs one background metadata request and schedules the next.
func (c *Consumer) refresh(ctx context.Context, topics []string, all bool) {
	resp, err := c.loadMetadata(ctx, topics, all)
	c.mu.Lock()
	defer c.mu.Unlock()
	defer c.wakeAll()
	r := &c.refreshing
	r.inFlight, r.last, r.err = false, time.Now(), err
	r.rounds++
	if c.group != nil {
		signal(c.group.wake)
	}
	if err != nil {
		r.wanted = true
		c.log.Debug("metadata request failed", "error", err)
		return
	}
	needed := map[string]bool{} // excludes topics that a group leader watches for other members
	for _, name := range c.subscription.topics {
		needed[name] = true
	}
	complete := len(c.cluster.partitionCounts(topics)) == len(topics)
	for tp, p := range c.partitions {
		needed[tp.Topic] = true
		complete = complete && p.machine.hasMetadata
	}
	for _, t := range resp.Topics {
		rejectedForGood := t.ErrorCode != codeNone && !retriable(t.ErrorCode)
		if rejectedForGood && t.Topic != nil && needed[*t.Topic] {
			c.raise(&PartitionError{TopicPartition: TopicPartition{*t.Topic, -1}, Err: ErrorCode(t.ErrorCode)})
		}
	}
	r.incomplete++
	if complete {
		r.incomplete = 0
	}
}

// applyMetadata applies the cached metadata to a partition.
func (c *Consumer) applyMetadata(p *partition) {
	t := c.cluster.topics[p.tp.Topic]
	if t == nil || differentTopics(p.assignedID, t.id) {
		return
	}
	leader, ok := t.partitions[p.tp.Partition]
	if !ok {
		return
	}
	c.advancePositions()
	p.machine.added = p.tp.Partition >= t.initialPartitions
	c.applyEffects(p, p.machine.onMetadata(leader, t.id))
	if leader.node < 0 || p.machine.newerThanLeader() {
		c.refreshing.wanted = true
	}
}

// noLeaderCause returns the reason why no leader is known for a partition.
func (c *Consumer) noLeaderCause(p *partition) error {
	switch {
	case c.refreshing.err != nil:
		return c.refreshing.err
	case p.machine.hasMetadata:
		return ErrorCode(codeLeaderNotAvailable)
	}
	return ErrorCode(codeUnknownTopicOrPartition)
}
