package doctor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/grouphealth"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// snapshot is the input of the rules. Data that could not be collected is absent, and has an entry in unchecked.
type snapshot struct {
	options   Options
	now       time.Time
	clusterID string
	brokers   []admin.Probe
	// running has the brokers that failed their probe, but were then seen to work.
	running    map[int32]bool
	partitions []partition // sorted
	configs    map[string]map[string]string
	// brokerSettings has the explicit settings of the brokers that reveal them.
	brokerSettings map[int32][]admin.Setting

	quorum    *kmsg.DescribeQuorumResponseTopicPartition
	quorumErr error                                      // nil if the request was denied
	earlier   *kmsg.DescribeQuorumResponseTopicPartition // of a previous pass in the same epoch; may be nil
	adding    map[kafka.TopicPartition][]int32           // replicas that reassignments are adding
	balancer  *admin.Balancer                            // nil if the controller has none, or did not respond

	dirs    map[int32][]admin.LogDir
	tier    map[int32]extension.TierStatus
	mirrors admin.Mirrors
	hanging []admin.OpenTransaction
	groups  []admin.GroupLag
	// expiringBelow has, for partitions where a lag in time is not exact, the first offset that retention.ms spares.
	expiringBelow map[kafka.TopicPartition]int64
	// firstRecord has the offset of the first record of those partitions, or -1 if they have none.
	firstRecord map[kafka.TopicPartition]int64
	// examinedGroups has the groups that show a sign of trouble. groupHistory is set if there are any.
	examinedGroups []*grouphealth.Group
	groupHistory   *grouphealth.History

	// slowWrites has, for brokers whose replication is slow, the longest write to the disk that was seen in progress.
	slowWrites map[int32]time.Duration

	denialCauses map[string]denialCause // by principal
	// connections has the connected clients of each broker, if one of them is running out of connections.
	connections map[int32][]activity.Connections
	// stranded has the clients that keep asking where a broker is. heardBy has, by host, the brokers that have had a request
	// from it in the last minute. Both are read only if a client seems not to reach a broker.
	stranded []activity.Stranded
	heardBy  map[string][]int32

	recent []*events.Event // oldest first; see admin.Direct.RecentEvents
	// hasAllRecentEvents is set if every responsive broker has sent its events, so that a missing one means something.
	hasAllRecentEvents bool

	// acknowledged is extension.NodeStatus.Acknowledged, if the brokers keep and reveal it.
	acknowledged          []string
	keepsAcknowledgements bool

	unchecked []Unchecked
}

type partition struct {
	id                     Partition
	leader                 int32
	replicas, isr, offline []int32
}

// setting returns a numeric topic setting, or -1 if it is unknown.
func (s *snapshot) setting(topic, name string) int64 {
	value, err := strconv.ParseInt(s.configs[topic][name], 10, 64)
	if err != nil {
		return -1
	}
	return value
}

// collector fills a snapshot. Concurrent queries write separate fields.
type collector struct {
	*snapshot
	client *kgo.Client
	direct *admin.Direct
	mu     sync.Mutex // guards unchecked
}

const (
	// patientTimeout is how long a pass with Options.Patient waits for the first response.
	patientTimeout = 20 * time.Second
	// greetingsPerPass is about how many times as long as its first response a whole pass takes on a slow network.
	greetingsPerPass = 8
)

// connect reaches a bootstrap server, and returns the time limit for the whole pass.
func connect(ctx context.Context, client *kgo.Client, o Options) (*admin.Direct, time.Duration, error) {
	timeout := cmp.Or(o.Timeout, DefaultTimeout)
	first := timeout
	if o.Patient {
		first = max(timeout, patientTimeout)
	}
	ctx, cancel := context.WithTimeout(ctx, first)
	defer cancel()
	d, err := admin.Connect(ctx, client, timeout/5)
	if errors.Is(err, context.DeadlineExceeded) {
		return nil, 0, fmt.Errorf("no bootstrap server responded within %v; name several brokers, or allow more time", first)
	}
	if err != nil {
		return nil, 0, err
	}
	if o.Patient {
		// With the usual limit, a saturated network would make every broker look unresponsive, and hide the true cause.
		timeout = max(timeout, greetingsPerPass*d.FirstResponse)
	}
	return d, timeout, nil
}

func collect(ctx context.Context, client *kgo.Client, o Options) (*snapshot, error) {
	started := time.Now()
	d, timeout, err := connect(ctx, client, o)
	if err != nil {
		return nil, err
	}
	defer d.Close()
	o.Timeout = timeout
	ctx, cancel := context.WithDeadline(ctx, started.Add(timeout))
	defer cancel()
	c := &collector{client: client, direct: d, snapshot: &snapshot{options: o, now: time.Now(), clusterID: d.ClusterID}}
	c.readPartitions()
	if own := d.Bootstrap; own != nil && own.Clients != nil {
		c.acknowledged, c.keepsAcknowledgements = own.Acknowledged, true
	}

	var all sync.WaitGroup
	probed := make(chan struct{})
	all.Go(func() { c.readQuorum(ctx, probed) })
	// The settings of all topics take a while, so they are read while a hung broker uses up the time of the probe.
	var configs sync.WaitGroup
	configs.Go(func() { c.readConfigs(ctx) })
	probing, stop := context.WithTimeout(ctx, o.Timeout/2)
	defer stop()
	c.brokers = d.Probe(probing)
	close(probed)
	c.noteLimits()
	if !o.gate() || o.CanStop != nil {
		all.Go(func() { c.readDisks(ctx) })
	}
	// A broker with a stalled disk never describes its directories, so the other queries must not wait for that.
	if !o.gate() && d.Bootstrap != nil {
		all.Go(func() { c.readUploads(ctx) })
		all.Go(func() { c.readRecentEvents(ctx) })
		all.Go(func() { c.readConnections(ctx) })
		all.Go(func() { c.readStranded(ctx) })
		all.Go(func() { c.readDenials(ctx) })
		all.Go(func() { c.readSlowWrites(ctx) })
		if d.Bootstrap.MirrorLinks > 0 {
			all.Go(func() { c.readMirrors(ctx) })
		}
	}
	if !o.gate() {
		all.Go(func() { c.readTransactions(ctx) })
		// These serve only notes, so a client without DESCRIBE_CONFIGS on the cluster still gets a complete check.
		all.Go(func() { c.brokerSettings, _ = d.BrokerSettings(ctx) })
		c.groups, err = d.GroupLags(ctx)
		c.skip("consumer groups", err)
		all.Go(func() { c.readGroupHealth(ctx) })
	}
	configs.Wait()
	c.readExpiry(ctx)
	all.Wait()
	slices.SortFunc(c.unchecked, func(a, b Unchecked) int { return cmp.Compare(a.Subject, b.Subject) })
	return c.snapshot, nil
}

// skip records that subject was not checked completely, unless err is nil.
func (c *collector) skip(subject string, err error) {
	if err != nil {
		reason := strings.NewReplacer("\n", "; ", context.DeadlineExceeded.Error(), "no response in time")
		c.note(Unchecked{Subject: subject, Reason: reason.Replace(err.Error())})
	}
}

func (c *collector) note(u Unchecked) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.unchecked = append(c.unchecked, u)
}

func (c *collector) readPartitions() {
	for _, t := range c.direct.Topics {
		first := len(c.partitions)
		for _, p := range t.Partitions {
			c.partitions = append(c.partitions,
				partition{Partition{*t.Topic, p.Partition}, p.Leader, p.Replicas, p.ISR, p.OfflineReplicas})
		}
		slices.SortFunc(c.partitions[first:], func(a, b partition) int {
			return cmp.Compare(a.id.Partition, b.id.Partition)
		})
	}
}

// noteLimits records what the brokers do not reveal to this client.
func (c *collector) noteLimits() {
	switch status := c.direct.Bootstrap; {
	case status == nil && !c.options.gate():
		c.note(Unchecked{
			"clients, limits, certificates, disk forecasts, damaged segments and uploads",
			"only Stele's brokers report them", true,
		})
		c.note(Unchecked{groupHealthSubject, "only Stele's brokers keep the history that shows them", true})
	case status == nil:
	case status.Denied:
		c.skip("clients, limits, certificates, transactions, and topics and groups that you may not describe",
			errors.New("this needs DESCRIBE on the cluster"))
	case status.HiddenTopics > 0:
		c.skip(humanize.Plural(status.HiddenTopics, "topic"), errors.New("this needs DESCRIBE on every topic"))
	}
	for _, b := range c.brokers {
		if b.Status != nil && !b.Status.Denied && b.Status.Clients == nil && !c.options.gate() {
			c.note(Unchecked{fmt.Sprint("the clients of broker ", b.Broker.Broker), "its version does not record them", true})
		}
	}
}

// fetchInterval is the time within which a running broker fetches metadata again, with a margin.
const fetchInterval = 800 * time.Millisecond

// readQuorum makes the requests that go to the controller. probed is closed when c.brokers is set.
func (c *collector) readQuorum(ctx context.Context, probed <-chan struct{}) {
	c.quorum, c.quorumErr = c.direct.Quorum(ctx)
	again := time.After(fetchInterval)
	if admin.IsDenied(c.quorumErr) {
		c.skip("the quorum", c.quorumErr)
		c.quorumErr = nil
	}
	shrunk := func(p partition) bool { return len(p.isr) < len(p.replicas) }
	if c.quorum != nil && slices.ContainsFunc(c.partitions, shrunk) {
		var err error
		c.adding, err = c.direct.Reassigning(ctx)
		c.skip("reassignments", err)
	}
	if c.quorum != nil && c.direct.Bootstrap != nil && !c.options.gate() {
		c.readBalancer(ctx)
	}
	<-probed
	// A broker that keeps fetching metadata is running, so a failed probe is the fault of its address.
	c.running = map[int32]bool{}
	if own := c.direct.Bootstrap; own != nil {
		c.running[own.Node] = true
	}
	if c.quorum == nil || !slices.ContainsFunc(c.brokers, func(b admin.Probe) bool {
		return b.Err != nil && !b.Fenced && !c.running[b.Broker.Broker]
	}) {
		return
	}
	select {
	case <-again:
	case <-ctx.Done():
		return
	}
	if later, err := c.direct.Quorum(ctx); err == nil {
		for _, b := range c.brokers {
			id := b.Broker.Broker
			c.running[id] = c.running[id] || lastFetch(later, id) > lastFetch(c.quorum, id)
		}
	}
}

func (c *collector) readBalancer(ctx context.Context) {
	status, err := c.direct.Balancer(ctx)
	if err == nil {
		c.balancer = &status
	} else if !errors.Is(err, admin.ErrNotSupported) {
		c.skip("the balancer", err)
	}
}

// lastFetch returns when a node last fetched from the quorum's leader, in Unix ms on the leader's clock, or -1.
func lastFetch(q *kmsg.DescribeQuorumResponseTopicPartition, node int32) int64 {
	last := int64(-1)
	for _, r := range slices.Concat(q.CurrentVoters, q.Observers) {
		if r.ReplicaID == node {
			last = max(last, r.LastFetchTimestamp)
		}
	}
	return last
}

func (c *collector) readDisks(ctx context.Context) {
	var err error
	c.dirs, err = c.direct.LogDirs(ctx)
	c.skip("disks", err)
}

func (c *collector) readRecentEvents(ctx context.Context) {
	if c.direct.Bootstrap.Denied {
		return // noteLimits has said so
	}
	var err error
	c.recent, err = c.direct.RecentEvents(ctx)
	c.hasAllRecentEvents = err == nil
	c.skip("recent changes", err)
}

// readConnections finds out who holds the connections, if a limit on them is nearly full. If that fails, the finding names
// only the host or the principal.
func (c *collector) readConnections(ctx context.Context) {
	isNearlyFull := func(l extension.LimitUsage) bool { return l.Unit == connectionUnit && l.Fraction() >= nearlyFull }
	if slices.ContainsFunc(c.brokers, func(b admin.Probe) bool {
		return b.Status != nil && slices.ContainsFunc(b.Status.Limits, isNearlyFull)
	}) {
		reports, _ := c.direct.Activity(ctx, activity.Query{})
		c.connections = map[int32][]activity.Connections{}
		for id, report := range reports {
			c.connections[id] = report.Connections
		}
	}
}

func (c *collector) readUploads(ctx context.Context) {
	var err error
	c.tier, err = c.direct.Tier(ctx)
	c.skip("uploads", err)
}

// readTransactions finds hanging transactions. Stele's brokers name the candidates; with Apache Kafka it lists the
// producers of all partitions.
func (c *collector) readTransactions(ctx context.Context) {
	atLeast, topics := admin.DefaultMaxTransactionTimeout, map[string]bool{}
	if c.direct.Bootstrap != nil {
		for _, b := range c.brokers {
			if b.Status != nil {
				for _, tp := range b.Status.OldTransactions {
					topics[tp.Topic] = true
				}
			}
		}
		if atLeast = 0; len(topics) == 0 {
			return
		}
	}
	type identity struct {
		Partition
		start int64
	}
	// A transaction that completes during a listing looks untracked in it, but is absent from the next.
	seen := map[identity]int{}
	for pass := range 2 {
		open, err := admin.NewTransactions(c.client).ListOpen(ctx, slices.Collect(maps.Keys(topics)), atLeast)
		if c.skip("transactions", err); err != nil {
			return
		}
		for _, t := range open {
			if id := (identity{Partition{t.Topic, t.Partition}, t.StartOffset}); t.Hanging {
				if seen[id]++; seen[id] == 2 {
					c.hanging = append(c.hanging, t)
				}
			}
		}
		if pass == 0 && len(seen) == 0 {
			return
		}
	}
}

// readConfigs reads the settings of the topics for which a rule needs them. In a general check, that is all of them.
func (c *collector) readConfigs(ctx context.Context) {
	topics := map[string]bool{}
	for _, p := range c.partitions {
		isShrunk := len(p.isr) < len(p.replicas)
		wouldShrink := c.options.CanStop != nil && slices.Contains(p.isr, *c.options.CanStop)
		if !c.options.gate() || isShrunk || wouldShrink {
			topics[p.id.Topic] = true
		}
	}
	var err error
	names := distinct(topicSettingNames(), []string{
		"min.insync.replicas", "cleanup.policy", "retention.ms", "retention.bytes", leaderThrottledReplicas, followerThrottledReplicas,
		"balancer.enable",
	})
	c.configs, err = c.direct.TopicConfigs(ctx, slices.Collect(maps.Keys(topics)), names...)
	c.skip("topic settings", err)
}

// readExpiry looks up by time what retention.ms will soon delete, where the lag in time does not show it.
func (c *collector) readExpiry(ctx context.Context) {
	timestamps := map[kafka.TopicPartition]int64{}
	for _, g := range c.groups {
		for _, p := range g.Partitions {
			if p.Lag <= 0 || p.Exact {
				continue
			}
			if age, ok := c.riskAge(p.Topic); ok && c.now.Add(-age).UnixMilli() > 0 {
				timestamps[p.TopicPartition()] = c.now.Add(-age).UnixMilli()
			}
		}
	}
	c.expiringBelow = c.direct.ListOffsets(ctx, timestamps)
	if failed := len(timestamps) - len(c.expiringBelow); failed > 0 {
		c.skip("retention", fmt.Errorf("the lookup by time failed in %s", humanize.Plural(failed, "partition")))
	}
	// Time 0 finds the first record. The log start offset can be lower, after compaction or a loss of segments.
	anyTime := map[kafka.TopicPartition]int64{}
	for tp := range c.expiringBelow {
		anyTime[tp] = 0
	}
	c.firstRecord = c.direct.ListOffsets(ctx, anyTime)
}
