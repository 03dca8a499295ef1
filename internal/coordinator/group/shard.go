package group

import (
	"cmp"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/clock"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/metadata"
)

// Config configures a Shard. NewUUID is required; other zero fields select their defaults.
type Config struct {
	// MinSessionTimeout and MaxSessionTimeout are the inclusive bounds of a classic member's session timeout. Defaults
	// 6 s and 30 min.
	MinSessionTimeout, MaxSessionTimeout time.Duration

	// InitialRebalanceDelay is how long the first rebalance of an Empty group waits for more members.
	// Default 3 s; negative means none.
	InitialRebalanceDelay time.Duration

	// MaxSizes returns the current limits on members and on offset metadata. Nil selects Kafka's defaults.
	MaxSizes func() MaxSizes

	// NewMemberJoinTimeout is the longest that a new member's first JoinGroup may wait. Default 5 min.
	NewMemberJoinTimeout time.Duration

	// OffsetsRetention is how long the offsets of an empty group or an unsubscribed topic are kept. Default 7 days.
	OffsetsRetention time.Duration

	// RetentionCheckInterval is the time between scans for expired offsets. Default 10 min.
	RetentionCheckInterval time.Duration

	// ConsumerAssignors lists the enabled server-side assignors, the default first. Default Assignors().
	ConsumerAssignors []string

	// NoUpgrade and NoDowngrade forbid converting a non-empty group to and from the consumer protocol.
	NoUpgrade, NoDowngrade bool

	// RegexRefreshInterval is how often regular expressions are resolved when no topic is created. Default 10 min.
	RegexRefreshInterval time.Duration

	// ConsumerSettings returns the settings of a KIP-848 group. Nil selects Kafka's defaults.
	ConsumerSettings func(image *metadata.Image, group string) ConsumerSettings

	// ShareSettings is like ConsumerSettings, for share groups.
	ShareSettings func(image *metadata.Image, group string) ConsumerSettings

	// StreamsSettings is like ConsumerSettings, for streams groups. Nil selects no initial delay and no standby tasks.
	StreamsSettings func(image *metadata.Image, group string) StreamsSettings

	// Memory limits the total state of the shards that share it. Nil means no limit.
	Memory *timeline.Memory
	// Reserve limits how far existing groups grow after their owner has used up its share of Memory. With nil they cannot.
	Reserve *timeline.Memory

	// NewUUID returns the random part of a member id, in the form 8-4-4-4-12.
	NewUUID func() string

	// Clocks corrects the time by which offsets expire. It may be nil.
	Clocks *clock.Majority
}

// defaults is read from the table of settings once, because withDefaults is called for every heartbeat.
var defaults = func() Config {
	d := config.Defaults()
	return Config{
		MinSessionTimeout:      d.Duration(config.GroupMinSessionTimeoutMs),
		MaxSessionTimeout:      d.Duration(config.GroupMaxSessionTimeoutMs),
		InitialRebalanceDelay:  d.Duration(config.GroupInitialRebalanceDelayMs),
		NewMemberJoinTimeout:   5 * time.Minute, // not a setting, in Kafka either
		OffsetsRetention:       d.Duration(config.OffsetsRetentionMinutes),
		RetentionCheckInterval: d.Duration(config.OffsetsRetentionCheckIntervalMs),
		RegexRefreshInterval:   d.Duration(config.GroupConsumerRegexRefreshIntervalMs),
	}
}()

// withDefaults replaces zero fields. It keeps negative ones, which stand for zero, so that it is idempotent.
func (c Config) withDefaults() Config {
	c.MinSessionTimeout = cmp.Or(c.MinSessionTimeout, defaults.MinSessionTimeout)
	c.MaxSessionTimeout = cmp.Or(c.MaxSessionTimeout, defaults.MaxSessionTimeout)
	c.InitialRebalanceDelay = cmp.Or(c.InitialRebalanceDelay, defaults.InitialRebalanceDelay)
	c.NewMemberJoinTimeout = cmp.Or(c.NewMemberJoinTimeout, defaults.NewMemberJoinTimeout)
	c.OffsetsRetention = cmp.Or(c.OffsetsRetention, defaults.OffsetsRetention)
	c.RetentionCheckInterval = cmp.Or(c.RetentionCheckInterval, defaults.RetentionCheckInterval)
	c.RegexRefreshInterval = cmp.Or(c.RegexRefreshInterval, defaults.RegexRefreshInterval)
	if len(c.ConsumerAssignors) == 0 {
		c.ConsumerAssignors = Assignors()
	}
	return c
}

// ConsumerSettings holds the per-group settings of a KIP-848 group.
type ConsumerSettings struct {
	SessionTimeout     time.Duration // consumer.session.timeout.ms
	HeartbeatInterval  time.Duration // consumer.heartbeat.interval.ms
	AssignmentInterval time.Duration // minimum time between target assignments
}

// NewConsumerSettings returns the settings that keys select from the effective settings of a group.
func NewConsumerSettings(values config.GroupValues, keys config.MemberKeys) ConsumerSettings {
	return ConsumerSettings{
		SessionTimeout:     values.Duration(keys.SessionTimeout),
		HeartbeatInterval:  values.Duration(keys.HeartbeatInterval),
		AssignmentInterval: values.Duration(keys.AssignmentInterval),
	}
}

// A RequestContext identifies the client of a request.
type RequestContext struct {
	ClientID   string
	ClientHost string // in Java's form, with a slash before the address: /10.0.0.1
	// Principal, such as User:ann, is set for a commit that names no member, so that its events say who has reset offsets.
	Principal string
	// IsAdminTool is set for such a commit if it comes from Stele's command line or console. It affects only events.
	IsAdminTool bool
	// Owner is the principal or host whose share of Config.Memory the request uses.
	Owner fair.Owner
	// Connection is set for a commit and a JoinGroup.
	Connection timeline.Connection
	// MayDescribe reports whether the client may describe a topic; nil allows all. It must be safe for concurrent use.
	MayDescribe func(topic string) bool
}

// A WriteID names a write whose outcome changes soft state.
type WriteID = timeline.WriteID

// Effects is the output of one event.
type Effects = timeline.Effects[Record]

// A Shard is the group coordinator of one __consumer_offsets partition; see the package comment for the calling
// protocol. It is not safe for concurrent use.
type Shard struct {
	config      Config
	image       *metadata.Image       // latest cluster metadata
	topology    int64                 // counts the images that changed topics or brokers, from 1
	topicHashes map[kafka.UUID][]byte // cache for topology
	replicated  *replicated
	soft        softState
	held        *accounts
}

// softState is the state that is not stored in the log. Revert does not change it.
type softState struct {
	groups    map[string]*classicGroup
	consumers map[string]*softConsumer
	shares    map[string]*softShare
	streams   map[string]*softStreams
	timers    timers
	retention timer
	writes    map[WriteID]finish
	lastWrite WriteID
	loadedAt  time.Time
	// toRemove has the offsets whose topics have been deleted, with the ids of those topics. An offset stays here between
	// events only while a transaction is open for it; see deleted_topics.go.
	toRemove map[offsetKey][]kafka.UUID
}

func newSoftState() softState {
	return softState{
		groups: map[string]*classicGroup{}, consumers: map[string]*softConsumer{}, shares: map[string]*softShare{},
		streams: map[string]*softStreams{}, writes: map[WriteID]finish{}, toRemove: map[offsetKey][]kafka.UUID{},
	}
}

// A finish is called with the outcome of a write; err is nil if it was committed.
type finish func(id WriteID, now time.Time, err error, fx *Effects)

// NewShard returns an empty shard, ready to replay its log.
func NewShard(config Config) *Shard {
	h := newAccounts(config.Memory, config.Reserve)
	return &Shard{
		config:      config.withDefaults(),
		held:        h,
		image:       metadata.EmptyImage(),
		topology:    1,
		topicHashes: map[kafka.UUID][]byte{},
		replicated:  newReplicated(h),
		soft:        newSoftState(),
	}
}

// SetImage sets the metadata from which topics and group settings are read. The runtime calls it before each event.
func (s *Shard) SetImage(image *metadata.Image) {
	if !image.SameTopology(s.image) { // an idle controller publishes a new image twice a second
		s.topology++
		clear(s.topicHashes)
	}
	s.image = image
}

// Replay applies the record at offset. It is called during a load, and immediately for each record in the shard's
// effects. producerID is -1 unless the batch is transactional.
func (s *Shard) Replay(offset, producerID int64, rec Record) {
	s.replicated.replay(offset, producerID, rec)
}

// ReplayEndTxn applies a transaction marker, which commits or drops the producer's pending offsets.
func (s *Shard) ReplayEndTxn(offset, producerID int64, commit bool) {
	s.replicated.endTxn(offset, producerID, commit)
}

// Revert rolls back the uncommitted records at or above offset. The caller must then call Finish for the affected
// writes.
func (s *Shard) Revert(offset int64) { s.replicated.revert(offset) }

// Committed makes the records below the high watermark hw visible to reads and drops their undo information. During a
// load, calling it before Replay avoids creating that information.
func (s *Shard) Committed(hw int64) { s.replicated.commit(hw) }

// EndOffset returns the last replayed offset plus one.
func (s *Shard) EndOffset() int64 { return s.replicated.journal.EndOffset() }

// Finish reports the outcome of a write: nil if it was committed, otherwise the error for waiting requests. After a
// failed append, Revert must be called first. Unknown ids are ignored, so a timed-out write may commit later.
func (s *Shard) Finish(now time.Time, id WriteID, err error) Effects {
	var fx Effects
	if finish := s.soft.writes[id]; finish != nil {
		delete(s.soft.writes, id)
		finish(id, now, err, &fx)
	}
	return fx
}

// Loaded finishes loading and starts the session and retention timers. Classic groups with members become Stable,
// unless they exceed group.max.size and must rebalance.
func (s *Shard) Loaded(now time.Time) Effects {
	var fx Effects
	s.soft.loadedAt = now
	for _, id := range sortedKeys(s.replicated.groups.Newest()) {
		g := s.group(now, id)
		g.highestMaxSize = s.config.maxSizes().Classic
		if len(g.members) > g.highestMaxSize {
			s.prepareRebalance(now, g, &fx)
		}
	}
	s.consumersLoaded(now)
	s.ShareGroups().loaded(now)
	s.StreamsGroups().loaded(now)
	s.soft.retention.fire = (*Shard).fireRetention
	s.soft.timers.set(&s.soft.retention, now.Add(s.config.RetentionCheckInterval))
	return fx
}

// Unload fails waiting requests with ErrNotCoordinator and stops all timers.
func (s *Shard) Unload() Effects {
	var fx Effects
	for _, id := range sortedKeys(s.soft.groups) {
		g := s.soft.groups[id]
		g.held.Add(-g.bytes())
		for _, m := range g.members {
			g.uncount(m)
			m.replyToJoin(joinError(ErrNotCoordinator, m.id), &fx)
			m.replyToSync(syncError(ErrNotCoordinator), &fx)
		}
		for _, p := range g.pending {
			s.removePending(g, p)
		}
		g.state = Dead
	}
	s.StreamsGroups().unload()
	s.soft = newSoftState()
	return fx
}

// NextDeadline returns when Tick should next be called, or false if no timer is running.
func (s *Shard) NextDeadline() (at time.Time, ok bool) { return s.soft.timers.next() }

// Tick runs expired timers until one writes records. The caller applies the effects and calls it again while
// NextDeadline is due.
func (s *Shard) Tick(now time.Time) Effects {
	var fx Effects
	for fx.Records == nil {
		t := s.soft.timers.popDue(now)
		if t == nil {
			break
		}
		t.fire(s, now, &fx)
	}
	return fx
}

// onFinish registers a callback for the outcome of fx's write.
func (s *Shard) onFinish(fx *Effects, f finish) {
	s.soft.lastWrite++
	fx.Write = s.soft.lastWrite
	s.soft.writes[fx.Write] = f
}

// group returns a classic group, or nil. After a load or a reverted deletion, it restores the group from its record.
func (s *Shard) group(now time.Time, id string) *classicGroup {
	if g := s.soft.groups[id]; g != nil {
		return g
	}
	value, ok := s.replicated.groups.Get(id)
	if !ok {
		return nil
	}
	g := groupFromRecord(id, value, s.held.of(id))
	s.soft.groups[id] = g
	g.held.Add(g.bytes())
	for _, m := range g.members {
		s.restartSession(now, g, m)
	}
	if len(g.members) > 0 && value.Leader == nil { // see downgrade
		s.prepareRebalance(now, g, &Effects{}) // no request is waiting, so there are no effects
	}
	return g
}

// forget drops a group's soft state. The group must have no waiting requests.
func (s *Shard) forget(g *classicGroup) {
	g.held.Add(-g.bytes())
	for _, m := range g.members {
		g.uncount(m)
		s.soft.timers.stop(&m.session)
	}
	for _, p := range g.pending {
		s.removePending(g, p)
	}
	s.soft.timers.stop(&g.joinTimer)
	s.soft.timers.stop(&g.syncTimer)
	s.soft.timers.stop(&g.departureTimer)
	g.state = Dead
	delete(s.soft.groups, g.id)
}

// ValidateJoin runs the checks that do not need a loaded shard. It returns ErrInvalidGroupID, ErrInvalidSessionTimeout
// or ErrInconsistentGroupProtocol.
func (c Config) ValidateJoin(req *kmsg.JoinGroupRequest) error {
	c = c.withDefaults()
	if req.Group == "" {
		return ErrInvalidGroupID
	}
	session := millis(req.SessionTimeoutMillis)
	if session < max(c.MinSessionTimeout, 0) || session > c.MaxSessionTimeout {
		return ErrInvalidSessionTimeout
	}
	// Choosing a protocol takes time quadratic in their number, and the type outlives the group's members.
	const maxProtocols, maxTypeLength = 32, 255
	if len(req.Protocols) > maxProtocols || len(req.ProtocolType) > maxTypeLength {
		return ErrInconsistentGroupProtocol
	}
	return nil
}

// ValidateSync returns ErrInconsistentGroupProtocol if a v5+ request lacks its protocol. This check precedes
// authorization.
func ValidateSync(req *kmsg.SyncGroupRequest) error {
	if req.Version >= 5 && (req.ProtocolType == nil || req.Protocol == nil) {
		return ErrInconsistentGroupProtocol
	}
	return nil
}

func millis(ms int32) time.Duration { return time.Duration(ms) * time.Millisecond }

func sortedKeys[V any](m map[string]V) []string {
	keys := make([]string, 0, len(m))
	for k := range m {
		keys = append(keys, k)
	}
	slices.Sort(keys)
	return keys
}
