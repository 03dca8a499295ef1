// Package snapshot collects the input of package rules from a running Stele or Apache Kafka cluster, as a client with
// the caller's credentials. [Collect] reads a whole cluster under one deadline, and a [GroupCollector] reads one group.
// Partial data is normal. Expensive queries are made only where the rules see a sign of trouble.
package snapshot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/admin/applications"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/admin/clients"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/admin/transactions"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/security/acl"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// collector fills a snapshot. Concurrent queries write separate fields.
type collector struct {
	*rules.Snapshot
	client *kgo.Client
	direct *admin.Direct
	mu     sync.Mutex // guards Unchecked
}

const (
	// patientTimeout is how long a pass with Options.Patient waits for the first response.
	patientTimeout = 20 * time.Second
	// greetingsPerPass is about how many times as long as its first response a whole pass takes on a slow network.
	greetingsPerPass = 8
)

// connect reaches a bootstrap server, and returns the time limit for the whole pass.
func connect(ctx context.Context, client *kgo.Client, o rules.Options) (*admin.Direct, time.Duration, error) {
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

// DefaultTimeout lets a command finish within three seconds.
const DefaultTimeout = 2500 * time.Millisecond

// Collect makes one pass over a cluster. It fails only if no bootstrap server responds. client is used for its options;
// Collect opens and closes its own connections.
func Collect(ctx context.Context, client *kgo.Client, o rules.Options) (*rules.Snapshot, error) {
	started := time.Now()
	d, timeout, err := connect(ctx, client, o)
	if err != nil {
		return nil, err
	}
	defer d.Close()
	o.Timeout = timeout
	ctx, cancel := context.WithDeadline(ctx, started.Add(timeout))
	defer cancel()
	c := &collector{client: client, direct: d, Snapshot: &rules.Snapshot{Options: o, Now: time.Now(), ClusterID: d.ClusterID}}
	c.readPartitions()
	if own := d.Bootstrap; own != nil && own.Clients != nil {
		c.Acknowledged, c.KeepsAcknowledgements = own.Acknowledged, true
	}

	var all sync.WaitGroup
	probed := make(chan struct{})
	c.start(&all, func() { c.readQuorum(ctx, probed) })
	// The settings of all topics take a while, so they are read while a hung broker uses up the time of the probe.
	var configs sync.WaitGroup
	c.start(&configs, func() { c.readConfigs(ctx) })
	probing, stop := context.WithTimeout(ctx, o.Timeout/2)
	defer stop()
	c.Brokers = d.Probe(probing)
	close(probed)
	c.noteLimits()
	if !o.IsGate() || o.CanStop != nil {
		c.start(&all, func() { c.readDisks(ctx) })
	}
	if o.Production {
		c.start(&all, func() { c.readClusterACLs(ctx) })
	}
	var declared sync.WaitGroup
	// A broker with a stalled disk never describes its directories, so the other queries must not wait for that.
	if !o.IsGate() && d.Bootstrap != nil {
		c.start(&all, func() { c.readWatch(ctx) })
		c.start(&declared, func() { c.readApplications(ctx) })
		c.start(&all, func() { c.readUploads(ctx) })
		c.start(&all, func() { c.readRecentEvents(ctx) })
		c.start(&all, func() { c.readConnections(ctx) })
		c.start(&all, func() { c.readStranded(ctx) })
		c.start(&all, func() { c.readDenials(ctx) })
		c.start(&all, func() { c.readSlowWrites(ctx) })
		if d.Bootstrap.MirrorLinks > 0 {
			c.start(&all, func() { c.readMirrors(ctx) })
		}
	}
	if !o.IsGate() {
		c.start(&all, func() { c.readTransactions(ctx) })
		// These serve notes and risks, so a client without DESCRIBE_CONFIGS on the cluster can still check its health.
		c.start(&all, func() { c.BrokerSettings, _ = brokers.QuerySettings(ctx, d) })
		c.Groups, err = groups.CommittedOffsets(ctx, d, nil)
		c.skip("consumer groups", errors.Join(err, groups.MeasureLags(ctx, d, c.Groups)))
		if d.OmittedGroups.Load() {
			c.skip(rules.OmittedGroups, errors.New("all group IDs together need too much memory; "+
				"delete unused groups, or raise group.coordinator.max.bytes if the brokers have the memory"))
		}
		declared.Wait()
		c.Declared.LacksGroups = err != nil || d.OmittedGroups.Load()
		c.start(&all, func() { c.skip("applications", c.Declared.MeasureUnread(ctx, d, c.Groups)) })
		c.start(&all, func() { c.readGroupHealth(ctx) })
	}
	configs.Wait()
	c.readExpiry(ctx)
	all.Wait()
	slices.SortFunc(c.Unchecked, func(a, b rules.Unchecked) int { return cmp.Compare(a.Subject, b.Subject) })
	return c.Snapshot, nil
}

// start runs a query in a new goroutine of group. If the query panics, the snapshot is incomplete.
func (c *collector) start(group *sync.WaitGroup, query func()) {
	group.Go(func() {
		err := admin.CatchPanic(func() error {
			query()
			return nil
		})
		c.skip("a part of the cluster", err)
	})
}

// skip records that subject was not checked completely, unless err is nil.
func (c *collector) skip(subject string, err error) {
	if err != nil {
		reason := strings.NewReplacer("\n", "; ", context.DeadlineExceeded.Error(), "no response in time")
		c.note(rules.Unchecked{Subject: subject, Reason: reason.Replace(err.Error())})
	}
}

// unsupported records that the brokers have no API with which subject could be checked.
func (c *collector) unsupported(subject, reason string) {
	c.note(rules.Unchecked{Subject: subject, Reason: reason, Unsupported: true})
}

func (c *collector) note(u rules.Unchecked) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.Unchecked = append(c.Unchecked, u)
}

func (c *collector) readPartitions() {
	for _, t := range c.direct.Topics {
		first := len(c.Partitions)
		for _, p := range t.Partitions {
			c.Partitions = append(c.Partitions, rules.PartitionState{
				ID:     kafka.TopicPartition{Topic: *t.Topic, Partition: p.Partition},
				Leader: p.Leader, Replicas: p.Replicas, ISR: p.ISR, Offline: p.OfflineReplicas,
			})
		}
		slices.SortFunc(c.Partitions[first:], func(a, b rules.PartitionState) int {
			return cmp.Compare(a.ID.Partition, b.ID.Partition)
		})
	}
}

// noteLimits records what the brokers do not reveal to this client.
func (c *collector) noteLimits() {
	switch status := c.direct.Bootstrap; {
	case status == nil && !c.Options.IsGate():
		c.unsupported("clients, limits, certificates, disk forecasts, damaged segments and uploads",
			"only Stele's brokers report them")
		c.unsupported(groupHealthSubject, "only Stele's brokers keep the history that shows them")
	case status == nil:
	case status.Denied:
		c.skip("clients, limits, certificates, transactions, and topics and groups that you may not describe",
			errors.New("this needs DESCRIBE on the cluster"))
	case status.HiddenTopics > 0:
		c.skip(humanize.Plural(status.HiddenTopics, "topic"), errors.New("this needs DESCRIBE on every topic"))
	}
	for _, b := range c.Brokers {
		if b.Status != nil && !b.Status.Denied && b.Status.Clients == nil && !c.Options.IsGate() {
			c.unsupported(fmt.Sprint("the clients of broker ", b.Broker.Broker), "its version does not record them")
		}
	}
}

// fetchInterval is the time within which a running broker fetches metadata again, with a margin.
const fetchInterval = 800 * time.Millisecond

// readQuorum makes the requests that go to the controller. probed is closed when c.Brokers is set.
func (c *collector) readQuorum(ctx context.Context, probed <-chan struct{}) {
	quorum, err := brokers.QueryQuorum(ctx, c.direct)
	again := time.After(fetchInterval)
	if err == nil {
		c.Quorum = &quorum.DescribeQuorumResponseTopicPartition
	} else if admin.IsDenied(err) {
		c.skip("the quorum", err)
	} else {
		c.QuorumFailure = admin.NewContactFailure(err)
	}
	shrunk := func(p rules.PartitionState) bool { return len(p.ISR) < len(p.Replicas) }
	if c.Quorum != nil && slices.ContainsFunc(c.Partitions, shrunk) {
		c.Adding, err = c.direct.Reassigning(ctx)
		c.skip("reassignments", err)
	}
	if c.Quorum != nil && c.direct.Bootstrap != nil && !c.Options.IsGate() {
		c.readBalancer(ctx)
	}
	<-probed
	// A broker that keeps fetching metadata is running, so a failed probe is the fault of its address.
	c.Running = map[int32]bool{}
	if own := c.direct.Bootstrap; own != nil {
		c.Running[own.Node] = true
	}
	if c.Quorum == nil || !slices.ContainsFunc(c.Brokers, func(b admin.Probe) bool {
		return b.Failure != nil && !b.Fenced && !c.Running[b.Broker.Broker]
	}) {
		return
	}
	select {
	case <-again:
	case <-ctx.Done():
		return
	}
	if later, err := brokers.QueryQuorum(ctx, c.direct); err == nil {
		for _, b := range c.Brokers {
			id := b.Broker.Broker
			lastFetch := rules.LastFetch(&later.DescribeQuorumResponseTopicPartition, id)
			c.Running[id] = c.Running[id] || lastFetch > rules.LastFetch(c.Quorum, id)
		}
	}
}

func (c *collector) readBalancer(ctx context.Context) {
	status, err := brokers.QueryBalancer(ctx, c.direct)
	if err == nil {
		c.Balancer = &status
	} else if !errors.Is(err, admin.ErrNotSupported) {
		c.skip("the balancer", err)
	}
}

func (c *collector) readWatch(ctx context.Context) {
	if c.direct.Bootstrap.Denied {
		return // noteLimits has said so
	}
	switch status, err := c.direct.Watch(ctx); {
	case err == nil:
		c.Watch = &status
	case errors.Is(err, kerr.UnsupportedVersion):
		c.unsupported("notifications", "the broker's version sends none")
	default:
		c.skip("notifications", err)
	}
}

func (c *collector) readApplications(ctx context.Context) {
	if c.direct.Bootstrap.Denied {
		return // noteLimits has said so
	}
	var err error
	c.Declared, err = applications.Query(ctx, c.direct)
	c.skip("applications", err)
}

func (c *collector) readDisks(ctx context.Context) {
	var err error
	c.Dirs, err = brokers.QueryLogDirs(ctx, c.direct)
	c.skip("disks", err)
}

func (c *collector) readRecentEvents(ctx context.Context) {
	if c.direct.Bootstrap.Denied {
		return // noteLimits has said so
	}
	var err error
	c.Recent, err = c.direct.RecentEvents(ctx)
	c.HasAllRecentEvents = err == nil
	c.skip("recent changes", err)
}

// readConnections finds out who holds the connections, if a limit on them is nearly full. If that fails, the finding names
// only the host or the principal.
func (c *collector) readConnections(ctx context.Context) {
	if c.IsShortOfConnections() {
		reports, _ := clients.QueryActivity(ctx, c.direct, activity.Query{})
		c.Connections = map[int32][]activity.Connections{}
		for id, report := range reports {
			c.Connections[id] = report.Connections
		}
	}
}

func (c *collector) readUploads(ctx context.Context) {
	var err error
	c.Tier, err = c.direct.Tier(ctx)
	c.skip("uploads", err)
}

// readTransactions finds hanging transactions. Stele's brokers name the candidates; with Apache Kafka it lists the
// producers of all partitions.
func (c *collector) readTransactions(ctx context.Context) {
	atLeast, topics := transactions.DefaultMaxTransactionTimeout, map[string]bool{}
	if c.direct.Bootstrap != nil {
		for _, b := range c.Brokers {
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
		topic     string
		partition int32
		start     int64
	}
	// A transaction that completes during a listing looks untracked in it, but is absent from the next.
	seen := map[identity]int{}
	for pass := range 2 {
		open, err := transactions.New(c.client).ListOpen(ctx, slices.Collect(maps.Keys(topics)), atLeast)
		if c.skip("transactions", err); err != nil {
			return
		}
		for _, t := range open {
			if id := (identity{t.Topic, t.Partition, t.StartOffset}); t.Hanging {
				if seen[id]++; seen[id] == 2 {
					c.Hanging = append(c.Hanging, t)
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
	for _, p := range c.Partitions {
		isShrunk := len(p.ISR) < len(p.Replicas)
		wouldShrink := c.Options.CanStop != nil && slices.Contains(p.ISR, *c.Options.CanStop)
		if !c.Options.IsGate() || isShrunk || wouldShrink {
			topics[p.ID.Topic] = true
		}
	}
	var err error
	c.Configs, err = c.direct.TopicConfigs(ctx, slices.Collect(maps.Keys(topics)), rules.TopicSettingNames()...)
	c.skip("topic settings", err)
}

// readExpiry looks up by time what retention.ms will soon delete, where the lag in time does not show it.
func (c *collector) readExpiry(ctx context.Context) {
	timestamps := map[kafka.TopicPartition]int64{}
	for _, g := range c.Groups {
		for _, p := range g.Partitions {
			if p.Lag <= 0 || p.Exact {
				continue
			}
			if age, ok := c.RiskAge(p.Topic); ok && c.Now.Add(-age).UnixMilli() > 0 {
				timestamps[p.TopicPartition()] = c.Now.Add(-age).UnixMilli()
			}
		}
	}
	c.ExpiringBelow = c.direct.ListOffsets(ctx, timestamps)
	if failed := len(timestamps) - len(c.ExpiringBelow); failed > 0 {
		c.skip("retention", fmt.Errorf("the lookup by time failed in %s", humanize.Plural(failed, "partition")))
	}
	// Time 0 finds the first record. The log start offset can be lower, after compaction or a loss of segments.
	anyTime := map[kafka.TopicPartition]int64{}
	for tp := range c.ExpiringBelow {
		anyTime[tp] = 0
	}
	c.FirstRecord = c.direct.ListOffsets(ctx, anyTime)
}

// readDenials looks up the ACLs behind the denials that will be reported. If that fails, a finding has only the denial.
func (c *collector) readDenials(ctx context.Context) {
	first := map[string]*rules.Symptom{}
	for _, y := range slices.Backward(c.Symptoms(func(_ int32, y *activity.Symptom) bool { return y.Denial != nil })) {
		first[y.Principal] = y
	}
	c.DenialCauses = map[string]rules.DenialCause{}
	for _, principal := range slices.Sorted(maps.Keys(first))[:min(len(first), rules.MaxPerCheck)] {
		y := first[principal]
		host, _ := netip.ParseAddr(y.Host) // unknown for the summed clients
		resource := security.Resource{Type: security.ParseResourceType(y.Denial.ResourceType), Name: y.Denial.Resource}
		x, err := access.Explain(ctx, c.client, access.AccessQuery{
			Principal: security.ParsePrincipal(principal), Host: host,
			Accesses: []access.Access{{Operation: security.ParseOperation(y.Denial.Operation), Resource: resource}},
		})
		if err != nil {
			return
		}
		filter := access.AllACLs
		filter.Principal = &principal
		own, _ := access.ListACLs(ctx, c.client, filter) // they are only further evidence
		own = slices.DeleteFunc(own, func(e acl.Entry) bool { return security.ResourceType(e.ResourceType) != resource.Type })
		c.DenialCauses[principal] = rules.DenialCause{AccessExplanation: x, Own: own}
	}
}

func (c *collector) readClusterACLs(ctx context.Context) {
	filter := access.AllACLs
	filter.ResourceType, filter.PermissionType = kmsg.ACLResourceTypeCluster, kmsg.ACLPermissionTypeAllow
	var err error
	c.ClusterACLs, err = access.ListACLs(ctx, c.client, filter)
	if !errors.Is(err, kerr.SecurityDisabled) { // a cluster without an authorizer has a risk of its own
		c.skip("the ACLs", err)
	}
}

func (c *collector) readMirrors(ctx context.Context) {
	var err error
	c.Mirrors, err = mirror.Query(ctx, c.direct)
	c.skip("mirrors", err)
}

// A write counts as slow from minSlowWrite on. The samples cover a second, because a disk can pause and recover in turns.
const (
	minSlowWrite        = 250 * time.Millisecond
	writeSamples        = 10
	writeSampleInterval = 100 * time.Millisecond
)

// readSlowWrites finds out whether the brokers for which writes are waiting are themselves waiting for their disks. Such a
// broker may lead no partition, so that no request of a client shows its disk time.
func (c *collector) readSlowWrites(ctx context.Context) {
	c.SlowWrites = map[int32]time.Duration{}
	var suspects []int32
	for _, b := range c.Brokers {
		suspects = append(suspects, c.SlowFollowersOf(b)...)
	}
	slices.Sort(suspects)
	suspects = slices.Compact(suspects)
	for range writeSamples {
		for _, id := range suspects {
			for _, link := range c.direct.Links(ctx, id) {
				if writing := time.Duration(link.WritingMs) * time.Millisecond; writing >= minSlowWrite {
					c.SlowWrites[id] = max(c.SlowWrites[id], writing)
				}
			}
		}
		if len(c.SlowWrites) == len(suspects) {
			return
		}
		if !chans.Sleep(ctx, writeSampleInterval) {
			return
		}
	}
}

// readStranded finds the clients that get the addresses of the brokers, but never arrive there.
func (c *collector) readStranded(ctx context.Context) {
	if !c.MayHaveStrandedClients() {
		return
	}
	reports, err := clients.QueryActivity(ctx, c.direct, activity.Query{WindowMs: time.Minute.Milliseconds()})
	if err != nil {
		c.skip("clients that only ask for metadata", err)
		return
	}
	var rows []*activity.Row
	c.HeardBy = map[string][]int32{}
	for id, report := range reports {
		for i := range report.Rows {
			row := &report.Rows[i]
			rows = append(rows, row)
			c.HeardBy[row.Host] = slices.Compact(append(c.HeardBy[row.Host], id))
		}
	}
	// A client whose connections a broker rejects does arrive there, and checkClients reports why it gets no further.
	isRejected := map[string]bool{}
	for _, y := range c.Symptoms(func(_ int32, y *activity.Symptom) bool { return y.API == activity.Connection }) {
		isRejected[y.Host] = true
	}
	c.Stranded = slices.DeleteFunc(activity.FindStranded(rows), func(s activity.Stranded) bool { return isRejected[s.Host] })
}
