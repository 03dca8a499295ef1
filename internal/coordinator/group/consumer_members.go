package group

import (
	"hash/fnv"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Kafka's defaults of a consumer group's settings.
var defaultConsumerSettings = NewConsumerSettings(config.Layers{}.Group(nil), config.ConsumerMembers)

func (s *Shard) consumerSettings(group string) ConsumerSettings {
	if s.config.ConsumerSettings == nil {
		return defaultConsumerSettings
	}
	return s.config.ConsumerSettings(s.image, group)
}

// A softConsumer is the unreplicated state of a consumer group.
type softConsumer struct {
	timers  map[string]*memberTimers // by member id
	checked int64                    // the Shard.topology for which hash was computed
	hash    int64
	regexes regexRefresh
	expiry  nextExpiry
}

// memberTimers holds the timers of one consumer group member.
type memberTimers struct {
	memberSession
	join, sync timer // classic-protocol members only
}

func (s *Shard) softConsumer(group string) *softConsumer {
	c := s.soft.consumers[group]
	if c == nil {
		c = &softConsumer{timers: map[string]*memberTimers{}}
		s.soft.consumers[group] = c
	}
	return c
}

func (s *Shard) timersOf(group, member string) *memberTimers {
	c := s.softConsumer(group)
	timers := c.timers[member]
	if timers == nil {
		timers = &memberTimers{}
		timers.session.fire = func(s *Shard, now time.Time, fx *Effects) {
			timeOutMember(consumerSessions{s}, now, group, member, sessionExpired(timers.timeout), fx)
		}
		c.timers[member] = timers
	}
	return timers
}

func (s *Shard) restartConsumerSession(now time.Time, group, member string, timeout time.Duration) {
	s.timersOf(group, member).restart(&s.soft.timers, now, timeout)
}

// consumerSessions is the sessionKeeper of consumer groups.
type consumerSessions struct{ s *Shard }

func (c consumerSessions) hasOrMayRegain(group, member string) bool {
	g := c.s.replicated.consumers[group]
	return g != nil && g.hasOrMayRegain(member)
}

// sessionTimeout depends on the member, because a classic one sets its own in JoinGroup.
func (c consumerSessions) sessionTimeout(group, member string) time.Duration {
	if m, ok := c.s.replicated.consumers[group].member(member); ok && m.Classic != nil {
		return millis(m.Classic.SessionTimeoutMs)
	}
	return c.s.consumerSettings(group).SessionTimeout
}

func (c consumerSessions) restartSession(now time.Time, group, member string, timeout time.Duration) {
	c.s.restartConsumerSession(now, group, member, timeout)
}

func (c consumerSessions) endSession(_ time.Time, group, member string) {
	c.s.stopTimers(group, member)
}

func (c consumerSessions) removeMember(now time.Time, group, member string, why departure, fx *Effects) {
	g := c.s.replicated.consumers[group]
	if _, ok := g.members.Get(member); ok {
		c.s.removeConsumers(now, g, []string{member}, why, fx)
	}
}

// A nextExpiry caches the earliest session deadline of a group.
type nextExpiry struct {
	at       time.Time
	lookedAt time.Time
	called   int // members scheduled to heartbeat after it
}

// Early heartbeats are scheduled callMargin after a session deadline, spread callSpacing apart.
const (
	callMargin  = 25 * time.Millisecond
	callSpacing = 200 * time.Microsecond
)

// nextHeartbeat returns a member's next heartbeat interval. If another member's session expires sooner than interval,
// it ends just after that, because partitions can be reassigned only in heartbeat responses.
func (s *Shard) nextHeartbeat(now time.Time, g *consumerGroup, interval time.Duration) time.Duration {
	soft := s.softConsumer(g.id)
	e := &soft.expiry
	if now.Sub(e.lookedAt) >= interval/4 { // cached, because it scans all members
		var first time.Time
		for id, timers := range soft.timers {
			if _, member := g.members.Get(id); member && timers.session.running() &&
				(first.IsZero() || timers.session.at.Before(first)) {
				first = timers.session.at
			}
		}
		if !first.Equal(e.at) {
			e.at, e.called = first, 0
		}
		e.lookedAt = now
	}
	until := e.at.Sub(now)
	if until < 0 || until >= interval {
		return interval
	}
	e.called++
	return min(until+callMargin+time.Duration(e.called)*callSpacing, interval)
}

// startRebalanceTimer starts a member's revocation timeout. The timer is never stopped; it checks the member's state
// when it fires.
func (s *Shard) startRebalanceTimer(now time.Time, group, member string, epoch int32, timeout time.Duration) {
	t := &s.timersOf(group, member).revocation
	t.fire = func(s *Shard, now time.Time, fx *Effects) {
		g := s.replicated.consumers[group]
		if g == nil {
			return
		}
		current := g.currentOf(member)
		late := current.State == memberUnrevoked && current.Epoch == epoch
		if late || g.currents.Unsettled(member) {
			s.soft.timers.set(t, now.Add(timeout)) // check again in case the pending write is reverted
		}
		if late {
			timeOutMember(consumerSessions{s}, now, group, member, rebalanceTimedOut("give up partitions", timeout), fx)
		}
	}
	s.soft.timers.set(t, now.Add(timeout))
}

// startFence sets t to remove the member after the timeout.
func (s *Shard) startFence(
	now time.Time, t *timer, group, member string, after time.Duration, why func(time.Duration) departure,
) {
	t.fire = func(s *Shard, now time.Time, fx *Effects) {
		timeOutMember(consumerSessions{s}, now, group, member, why(after), fx)
	}
	s.soft.timers.set(t, now.Add(after))
}

func (s *Shard) stopTimers(group, member string) {
	soft := s.soft.consumers[group]
	if soft == nil {
		return
	}
	if timers := soft.timers[member]; timers != nil {
		timers.stop(&s.soft.timers)
		s.soft.timers.stop(&timers.join)
		s.soft.timers.stop(&timers.sync)
		delete(soft.timers, member)
	}
	if len(soft.timers) == 0 && !s.replicated.consumers[group].exists() {
		delete(s.soft.consumers, group)
	}
}

func (s *Shard) forgetConsumer(group string) {
	soft := s.soft.consumers[group]
	if soft == nil {
		return
	}
	for member := range soft.timers {
		s.stopTimers(group, member)
	}
	delete(s.soft.consumers, group)
}

// consumersLoaded starts a full session for every member.
func (s *Shard) consumersLoaded(now time.Time) {
	for _, id := range sortedKeys(s.replicated.consumers) {
		s.startConsumerTimers(now, id)
	}
}

// startConsumerTimers is like startSessions, and also restarts the revocations that are in progress.
func (s *Shard) startConsumerTimers(now time.Time, id string) {
	g := s.replicated.consumers[id]
	if !g.exists() {
		return
	}
	timeout := s.consumerSettings(id).SessionTimeout
	for _, member := range sortedKeys(g.members.Newest()) {
		s.restartConsumerSession(now, id, member, timeout)
		m, _ := g.members.Get(member)
		if current := g.currentOf(member); current.State == memberUnrevoked && m.Classic == nil {
			s.startRebalanceTimer(now, id, member, current.Epoch, millis(m.RebalanceTimeoutMs))
		}
	}
}

func (g *consumerGroup) member(id string) (*ConsumerMemberValue, bool) {
	if g == nil {
		return nil, false
	}
	return g.members.Get(id)
}

// removeConsumers removes members and frees their partitions, and downgrades the group if only classic members remain.
// Their timers keep running in case the write is reverted.
func (s *Shard) removeConsumers(now time.Time, g *consumerGroup, members []string, why departure, fx *Effects) {
	next := ConsumerGroupValue{Epoch: g.groupValue().Epoch + 1, Owner: s.held.owner(g.id)}
	r := removal[ConsumerGroupValue]{members: members, next: next}
	for _, id := range members {
		why := why
		if commits := s.commitTimesOf(g.id, id); commits != nil && why.reason == events.LeaveRequested {
			why = why.lastCommit(commits.last, now)
		}
		r.actor, _ = g.noteDeparture(fx, id, why)
	}
	if s.downgrade(now, g, members, nil, fx) {
		return
	}
	gone := map[string]*ConsumerMemberValue{}
	dropped := map[string]int{}
	for _, id := range members {
		gone[id] = nil
		if m, ok := g.members.Get(id); ok && deref(m.Regex) != "" {
			dropped[*m.Regex]++
		}
	}
	for _, regex := range sortedKeys(dropped) {
		if _, ok := g.regexes.Get(regex); ok && g.byRegex[regex] == dropped[regex] {
			r.unused = append(r.unused, &ConsumerRegexRecord{Group: g.id, Regex: regex})
		}
	}
	// The hash covers the subscribed topics. If it stayed, the next heartbeat could raise the epoch a second time.
	r.next.MetadataHash = s.topicsHash(g.topics(gone, nil))
	s.held.memberLeft(now, g.id)
	g.writeRemoval(fx, r)
}

// deleteConsumer writes tombstones for all records of a group.
func (s *Shard) deleteConsumer(g *consumerGroup, fx *Effects) {
	for _, member := range sortedKeys(g.currents.Newest()) {
		fx.Append(&ConsumerCurrentRecord{Group: g.id, Member: member})
	}
	for _, member := range sortedKeys(g.targets.Newest()) {
		fx.Append(&ConsumerTargetMemberRecord{Group: g.id, Member: member})
	}
	if len(g.target.Newest()) > 0 {
		fx.Append(&ConsumerTargetRecord{Group: g.id})
	}
	for _, member := range sortedKeys(g.members.Newest()) {
		fx.Append(&ConsumerMemberRecord{Group: g.id, Member: member})
	}
	for _, regex := range sortedKeys(g.regexes.Newest()) {
		fx.Append(&ConsumerRegexRecord{Group: g.id, Regex: regex})
	}
	if len(g.oldHash.Newest()) > 0 {
		fx.Append(&ConsumerPartitionsRecord{Group: g.id})
	}
	fx.Append(&ConsumerGroupRecord{Group: g.id})
	if soft := s.soft.consumers[g.id]; soft != nil {
		for member := range soft.timers {
			if g.members.Unsettled(member) {
				return // keep the timers: the member's removal may be reverted
			}
		}
	}
	s.forgetConsumer(g.id)
}

// topicsHash returns a hash that changes when one of the topics is created, deleted, expanded or moved to other racks.
// It is 0 if none exists, and need not match Kafka's hash.
func (s *Shard) topicsHash(names map[string]int) int64 {
	h := fnv.New64a()
	some := false
	for _, name := range sortedKeys(names) {
		if topic, ok := s.image.Topic(name); ok {
			some = true
			h.Write(s.topicHash(topic))
		}
	}
	if !some {
		return 0
	}
	return int64(h.Sum64())
}

// topicHash returns a topic's hash. It is cached, because it scans all partitions and every join needs it.
func (s *Shard) topicHash(topic *metadata.Topic) []byte {
	if sum, ok := s.topicHashes[topic.ID]; ok {
		return sum
	}
	h := fnv.New64a()
	h.Write(topic.ID[:])
	for _, p := range topic.Partitions().All() {
		for _, rack := range s.racksOf(p.Replicas) {
			h.Write([]byte(rack))
			h.Write([]byte{0})
		}
		h.Write([]byte{1})
	}
	s.topicHashes[topic.ID] = h.Sum(nil)
	return s.topicHashes[topic.ID]
}

// partitionRacks returns the sorted racks of a partition's replicas.
func (s *Shard) partitionRacks(id kafka.TopicIDPartition) []string {
	if topic, ok := s.image.TopicByID(id.TopicID); ok {
		if p, ok := topic.Partition(id.Partition); ok {
			return s.racksOf(p.Replicas)
		}
	}
	return nil
}

func (s *Shard) racksOf(replicas []int32) []string {
	var racks []string
	for _, id := range replicas {
		if broker, ok := s.image.Broker(id); ok && deref(broker.Rack) != "" {
			racks = append(racks, *broker.Rack)
		}
	}
	slices.Sort(racks)
	return slices.Compact(racks)
}

// newTarget computes the target assignment, by member id.
func (s *Shard) newTarget(
	g *consumerGroup, members map[string]*ConsumerMemberValue, assignor string, had func(id string) []TopicPartitions,
) map[string][]TopicPartitions {
	partitions := map[[16]byte]int32{}
	resolve := func(name string) ([16]byte, bool) {
		topic, ok := s.image.Topic(name)
		if !ok {
			return [16]byte{}, false
		}
		partitions[topic.ID] = int32(topic.NumPartitions())
		return topic.ID, true
	}
	byRegex := map[string][][16]byte{}
	for regex := range g.regexes.Newest() {
		v, _ := g.regexes.Get(regex)
		for _, name := range v.Topics {
			if id, ok := resolve(name); ok {
				byRegex[regex] = append(byRegex[regex], id)
			}
		}
	}
	racks := map[string]bool{}
	for _, broker := range s.image.Brokers().All() {
		racks[deref(broker.Rack)] = true
	}
	ids := sortedKeys(members)
	all := make([]assignee, len(ids))
	for i, id := range ids {
		m := members[id]
		a := assignee{id: id, instanceID: m.InstanceID, previous: had(id)}
		if racks[deref(m.RackID)] { // ignore racks without a broker
			a.rack = deref(m.RackID)
		}
		for _, name := range m.Topics {
			if topic, ok := resolve(name); ok {
				a.topics = append(a.topics, topic)
			}
		}
		a.topics = append(a.topics, byRegex[deref(m.Regex)]...)
		slices.SortFunc(a.topics, func(x, y [16]byte) int { return slices.Compare(x[:], y[:]) })
		a.topics = slices.Compact(a.topics)
		all[i] = a
	}
	target := make(map[string][]TopicPartitions, len(ids))
	sets := assignors[assignor](all, partitions)
	alignRacks(all, sets, assignor == assignorRange, s.partitionRacks)
	for i, set := range sets {
		target[ids[i]] = listOf(set)
	}
	return target
}
