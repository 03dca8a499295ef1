package server

import (
	"cmp"
	"container/list"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/security"
)

// Errors of fetch sessions (KIP-227, KIP-516).
var (
	errSessionNotFound     = errors.New("fetch session not found")
	errSessionEpochInvalid = errors.New("invalid fetch session epoch")
	errSessionTopicID      = errors.New("fetch session mixes topic names and topic ids")
)

const (
	finalSessionEpoch   int32 = -1 // closes the named session; creates none
	initialSessionEpoch int32 = 0  // requests a new session
)

// fetchKey identifies a session partition, by topic id from v13 and by topic name before.
type fetchKey struct {
	topic     string
	topicID   [16]byte
	partition int32
}

// fetchTarget is one partition to fetch and its fetch position.
type fetchTarget struct {
	fetchKey
	name               string // last known name for topicID; may be empty
	currentLeaderEpoch int32
	fetchOffset        int64
	lastFetchedEpoch   int32
	logStartOffset     int64
	maxBytes           int32
	lastBatch          replica.BatchChecksum
}

// sentState is the partition state in the session's last response. Incremental responses omit unchanged partitions.
type sentState struct {
	highWatermark  int64
	logStartOffset int64
	failed         bool
}

var neverSent = sentState{highWatermark: -2, logStartOffset: -2}

// fetcher identifies the sender of a Fetch. Only the fetcher that created a session can use or close it.
type fetcher struct {
	principal security.Principal
	follower  bool // it sent a replica id and has CLUSTER_ACTION
}

// fetchSession holds a fetcher's partitions in the order in which they will be served.
type fetchSession struct {
	id int32
	fetcher
	byID     bool // topics are named by id
	created  time.Time
	lastUsed time.Time
	size     int                     // partition count, for eviction
	held     int                     // bytes charged to fetchSessions.memory
	idle     *replica.IdlePartitions // nil unless a follower names topics by id

	mu         sync.Mutex // guards the fields below; taken before fetchSessions.mu
	epoch      int32      // expected in the next request
	memory     int        // estimated bytes of the partitions
	order      *list.List // of the *sessionPartition that are not idle; nearly sorted by turn
	turns      uint64
	partitions map[fetchKey]*sessionPartition
}

type sessionPartition struct {
	target fetchTarget
	sent   sentState
	place  *list.Element // in fetchSession.order; nil while idle
	turn   uint64        // value of fetchSession.turns when it last moved to the end
}

// partitionMemory estimates the bytes per session partition, excluding the topic name.
const partitionMemory = 256

// fetchSessions is the fetch session cache, limited by max.incremental.fetch.session.cache.slots and .bytes. When it is
// full, fetchers are served without a session. It is safe for concurrent use.
type fetchSessions struct {
	slots      int
	maxMemory  int
	evictAfter time.Duration // idle time after which a session can be evicted
	now        func() time.Time

	mu       sync.Mutex
	sessions map[int32]*fetchSession
	memory   int // bytes held by all sessions
	evicted  int // total evictions
}

func newFetchSessions(slots, maxMemory int, now func() time.Time) *fetchSessions {
	return &fetchSessions{
		slots: slots, maxMemory: maxMemory, evictAfter: 2 * time.Minute, now: now, sessions: map[int32]*fetchSession{},
	}
}

// fetchContext holds the partitions and the session of one Fetch request.
type fetchContext struct {
	fetcher
	targets []fetchTarget
	session *fetchSession // nil for a sessionless fetch
	// incremental omits unchanged partitions from the response.
	incremental bool
	sessionID   int32
}

// begin creates, resumes or closes the request's session and resolves the partitions to fetch. Its errors are top-level
// errors of the response.
func (c *fetchSessions) begin(req *kmsg.FetchRequest, from fetcher) (*fetchContext, error) {
	byID := req.Version >= 13
	switch {
	case req.Version < 7 || req.SessionEpoch == finalSessionEpoch:
		if req.SessionID != 0 {
			c.close(req.SessionID, from)
		}
		return &fetchContext{fetcher: from, targets: targetsOf(req, byID)}, nil
	case req.SessionEpoch == initialSessionEpoch:
		if req.SessionID != 0 {
			c.close(req.SessionID, from)
		}
		targets := targetsOf(req, byID)
		session := c.create(targets, from, byID)
		ctx := &fetchContext{fetcher: from, targets: targets, session: session}
		if session != nil {
			ctx.sessionID = session.id
		}
		return ctx, nil
	}
	return c.resume(req, from, byID)
}

func targetsOf(req *kmsg.FetchRequest, byID bool) []fetchTarget {
	n := 0
	for i := range req.Topics {
		n += len(req.Topics[i].Partitions)
	}
	targets := make([]fetchTarget, 0, n)
	for i := range req.Topics {
		topic := &req.Topics[i]
		for k := range topic.Partitions {
			targets = append(targets, targetOf(topic, &topic.Partitions[k], byID))
		}
	}
	return targets
}

func targetOf(topic *kmsg.FetchRequestTopic, p *kmsg.FetchRequestTopicPartition, byID bool) fetchTarget {
	t := fetchTarget{
		fetchKey: fetchKey{partition: p.Partition}, currentLeaderEpoch: p.CurrentLeaderEpoch,
		fetchOffset:      p.FetchOffset,
		lastFetchedEpoch: p.LastFetchedEpoch, logStartOffset: p.LogStartOffset, maxBytes: p.PartitionMaxBytes,
	}
	t.lastBatch.Offset, t.lastBatch.CRC = wire.LastBatch(p)
	if byID {
		t.topicID = topic.TopicID
	} else {
		t.topic = topic.Topic
	}
	return t
}

// size returns the number of partitions in a session, or 0 if it does not exist.
func (c *fetchSessions) size(id int32) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := c.sessions[id]; s != nil {
		return s.size
	}
	return 0
}

func (c *fetchSessions) close(id int32, from fetcher) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := c.sessions[id]; s != nil && s.fetcher == from {
		c.removeLocked(s)
	}
}

func (c *fetchSessions) removeLocked(s *fetchSession) {
	delete(c.sessions, s.id)
	c.memory -= s.held
}

// create adds a session, or returns nil if the cache is full.
func (c *fetchSessions) create(targets []fetchTarget, from fetcher, byID bool) *fetchSession {
	if len(targets) == 0 {
		return nil
	}
	s := &fetchSession{
		fetcher: from, byID: byID, epoch: 1, size: len(targets),
		order: list.New(), partitions: make(map[fetchKey]*sessionPartition, len(targets)),
	}
	if from.follower && byID {
		s.idle = replica.NewIdlePartitions()
	}
	for _, t := range targets {
		s.put(t)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.now()
	s.created, s.lastUsed, s.held = now, now, s.memory
	if !c.evictForLocked(s, now) {
		return nil
	}
	c.memory += s.held
	for s.id == 0 || c.sessions[s.id] != nil {
		s.id = rand.Int32N(1<<31-1) + 1
	}
	c.sessions[s.id] = s
	return s
}

// evictForLocked evicts sessions until next fits, and reports whether it does. Only idle sessions are evicted for
// memory. For a slot, followers also take priority over consumers, and larger sessions over smaller ones.
func (c *fetchSessions) evictForLocked(next *fetchSession, now time.Time) bool {
	if c.slots <= 0 {
		return false
	}
	idle := func(s *fetchSession) bool { return s != nil && now.Sub(s.lastUsed) > c.evictAfter }
	for c.memory+next.held > c.maxMemory {
		oldest := c.oldestLocked()
		if !idle(oldest) {
			return false
		}
		c.removeLocked(oldest)
		c.evicted++
	}
	if len(c.sessions) < c.slots {
		return true
	}
	var least *fetchSession
	for _, s := range c.sessions {
		if least == nil || less(s, least) {
			least = s
		}
	}
	victim := least
	oldest := c.oldestLocked()
	switch {
	case idle(oldest):
		victim = oldest
	case less(least, next) && (least.follower != next.follower || now.Sub(least.created) > c.evictAfter):
	default:
		return false
	}
	c.removeLocked(victim)
	c.evicted++
	return true
}

// oldestLocked returns the least recently used session, or nil.
func (c *fetchSessions) oldestLocked() *fetchSession {
	var oldest *fetchSession
	for _, s := range c.sessions {
		if oldest == nil || s.lastUsed.Before(oldest.lastUsed) {
			oldest = s
		}
	}
	return oldest
}

func less(a, b *fetchSession) bool {
	if a.follower != b.follower {
		return b.follower
	}
	return a.size < b.size
}

// resume applies an incremental fetch's added, changed and forgotten partitions to its session.
func (c *fetchSessions) resume(req *kmsg.FetchRequest, from fetcher, byID bool) (*fetchContext, error) {
	c.mu.Lock()
	s := c.sessions[req.SessionID]
	found := s != nil && s.fetcher == from
	if found {
		s.lastUsed = c.now()
	}
	c.mu.Unlock()
	if !found {
		return nil, errSessionNotFound
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case req.SessionEpoch != s.epoch:
		return nil, errSessionEpochInvalid
	case s.byID != byID:
		return nil, errSessionTopicID
	}
	s.applyIdleChanges()
	for _, t := range targetsOf(req, byID) {
		s.put(t)
	}
	for i := range req.ForgottenTopics {
		topic := &req.ForgottenTopics[i]
		for _, partition := range topic.Partitions {
			key := fetchKey{topic: topic.Topic, partition: partition}
			if byID {
				key.topic, key.topicID = "", topic.TopicID
			}
			s.forget(key)
		}
	}
	ctx := &fetchContext{fetcher: from, targets: s.targets(), session: s, incremental: true, sessionID: s.id}
	if len(s.partitions) == 0 {
		c.close(s.id, from)
		return &fetchContext{}, nil
	}
	if s.epoch++; s.epoch <= 0 {
		s.epoch = 1
	}
	if !c.resize(s, len(s.partitions)) {
		return nil, errSessionNotFound // the fetcher falls back to a full fetch
	}
	return ctx, nil
}

// setTopicName stores the name for a topic id, so that the session still has it after the topic is deleted.
func (c *fetchContext) setTopicName(t *fetchTarget, name string) {
	t.name = name
	if c.session == nil {
		return
	}
	c.session.mu.Lock()
	defer c.session.mu.Unlock()
	if p := c.session.partitions[t.fetchKey]; p != nil {
		p.target.name = name
	}
}

// idle returns the idle partitions of an incremental fetch, or nil. A full fetch must respond for every partition.
func (c *fetchContext) idle() *replica.IdlePartitions {
	if !c.incremental {
		return nil
	}
	return c.session.idle
}

// addActivated adds the partitions that are no longer idle to the targets.
func (c *fetchContext) addActivated() {
	c.session.mu.Lock()
	defer c.session.mu.Unlock()
	c.session.applyIdleChanges()
	c.targets = c.session.targets()
}

func (s *fetchSession) applyIdleChanges() {
	if s.idle == nil {
		return
	}
	for _, change := range s.idle.TakeChanges() {
		if p := s.partitions[fetchKey{topicID: change.Partition.TopicID, partition: change.Partition.Partition}]; p != nil {
			s.setIdle(p, change.Idle)
		}
	}
}

func (s *fetchSession) setIdle(p *sessionPartition, idle bool) {
	switch {
	case idle && p.place != nil:
		s.order.Remove(p.place)
		p.place = nil
	case !idle && p.place == nil:
		p.place = s.order.PushBack(p)
	}
}

// resize updates the memory charged to s, which must be locked. If the cache limit is exceeded, it removes s and
// returns false.
func (c *fetchSessions) resize(s *fetchSession, size int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.sessions[s.id] != s {
		return true // evicted concurrently; this fetch still completes
	}
	c.memory += s.memory - s.held
	s.size, s.held = size, s.memory
	if c.memory > c.maxMemory {
		c.removeLocked(s)
		return false
	}
	return true
}

// put adds a partition or updates its fetch position. An update keeps the sent state for consumers only.
func (s *fetchSession) put(t fetchTarget) {
	if known := s.partitions[t.fetchKey]; known != nil {
		s.setIdle(known, false)
		t.name = known.target.name
		known.target = t
		if s.follower {
			known.sent = neverSent // it may have discarded the last response (truncation, new epoch)
		}
		return
	}
	s.turns++
	p := &sessionPartition{target: t, sent: neverSent, turn: s.turns}
	s.partitions[t.fetchKey] = p
	s.setIdle(p, false)
	s.memory += partitionMemory + len(t.topic)
}

func (s *fetchSession) forget(key fetchKey) {
	if p := s.partitions[key]; p != nil {
		s.setIdle(p, true)
		delete(s.partitions, key)
		s.memory -= partitionMemory + len(key.topic)
	}
}

// targets returns the partitions that are not idle. One that was idle has kept its turn, so that its records do not wait
// behind all the partitions on which a follower is catching up.
func (s *fetchSession) targets() []fetchTarget {
	active := make([]*sessionPartition, 0, s.order.Len())
	for e := s.order.Front(); e != nil; e = e.Next() {
		active = append(active, e.Value.(*sessionPartition))
	}
	slices.SortFunc(active, func(a, b *sessionPartition) int { return cmp.Compare(a.turn, b.turn) })
	targets := make([]fetchTarget, len(active))
	for i, p := range active {
		targets[i] = p.target
	}
	return targets
}

// fetched summarizes the fetch result of one partition.
type fetched struct {
	key            fetchKey
	bytes          int
	failed         bool
	redirected     bool // has a preferred read replica or a diverging epoch
	highWatermark  int64
	logStartOffset int64
}

// include reports whether the response must contain the partition, and updates its sent state. A partition that
// returned records moves to the end of the session, so that the response size limit cannot starve the others.
func (ctx *fetchContext) include(f fetched) bool {
	if ctx.session == nil {
		return true
	}
	s := ctx.session
	s.mu.Lock()
	defer s.mu.Unlock()
	p := s.partitions[f.key]
	if p == nil {
		return !ctx.incremental // removed concurrently
	}
	next := sentState{highWatermark: f.highWatermark, logStartOffset: f.logStartOffset, failed: f.failed}
	changed := !ctx.incremental || f.bytes > 0 || f.failed || f.redirected || next != p.sent
	if !changed {
		return false
	}
	p.sent = next
	if f.bytes > 0 && p.place != nil {
		s.turns++
		p.turn = s.turns
		s.order.MoveToBack(p.place)
	}
	return true
}
