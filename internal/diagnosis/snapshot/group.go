package snapshot

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/applications"
	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/admin/clients"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/admin/history"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/javahash"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// maxRetainedEvents limits the events that a GroupCollector retains between calls.
const maxRetainedEvents = 200_000

// GroupCollector takes snapshots of one consumer group, once or repeatedly. It is not safe for concurrent use.
type GroupCollector struct {
	client   *kgo.Client
	group    string
	since    time.Duration
	reader   *history.EventReader
	events   []*events.Event
	previous *rules.Explanation
}

// NewGroupCollector returns a GroupCollector whose results list the events that are no older than since.
func NewGroupCollector(client *kgo.Client, group string, since time.Duration) *GroupCollector {
	return &GroupCollector{client: client, group: group, since: since, reader: history.NewEventReader(client)}
}

// coordinatorStart is how long a new offsets topic usually needs until it has a coordinator.
const coordinatorStart = 2 * time.Second

// Collect returns the current state. From the second call on it includes the produce and consume rates since the
// previous call. It fails if the group is unknown or its coordinator is unavailable.
func (c *GroupCollector) Collect(ctx context.Context) (*rules.GroupSnapshot, error) {
	var x *rules.GroupSnapshot
	var err error
	// In a cluster whose consumers have never got that far, the first attempt only starts the creation of the offsets
	// topic. The wait is short, because a coordinator that stays away is what the caller wants explained.
	for range admin.Attempts(ctx, coordinatorStart) {
		x, err = c.collectOnce(ctx)
		if !errors.Is(err, kerr.CoordinatorNotAvailable) {
			break
		}
	}
	if err != nil && !errors.Is(err, admin.ErrNoSuchGroup) && !admin.IsDenied(err) {
		err = withCoordinatorState(ctx, c.client, c.group, err)
	}
	return x, err
}

func (c *GroupCollector) collectOnce(ctx context.Context) (*rules.GroupSnapshot, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*admin.RequestTimeout)
	defer cancel()
	fresh, gaps := c.reader.NextAvailable(ctx)
	c.events = append(c.events[max(0, len(c.events)-maxRetainedEvents):], fresh...)
	declared, _ := applications.List(ctx, c.client) // they only improve the advice
	x, err := c.queryState(ctx, declared)
	if err != nil && !errors.Is(err, admin.ErrNoSuchGroup) {
		return nil, err
	}
	around := querySurroundings(ctx, c.client, &x)
	// A group whose only consumer is rejected never comes to exist. Its failing requests are then the explanation.
	namesGroup := func(y activity.Symptom) bool { return y.Group == c.group }
	if err != nil && !slices.ContainsFunc(around.Symptoms, namesGroup) {
		return nil, rules.WithEarlyFailures(err, around.Symptoms)
	}
	progress := queryFacts(ctx, c.client, &x)
	if c.previous != nil {
		setRates(&x, c.previous)
	}
	x.Gaps, c.previous = gaps, &x
	if c.reader.Missing != nil {
		x.Missing = append(x.Missing, c.reader.Missing)
	}
	for _, p := range x.Partitions {
		if !p.TopicGone && p.HighWatermark < 0 {
			x.Missing = append(x.Missing, admin.OffsetsMissing(p.Topic))
		}
	}
	return &rules.GroupSnapshot{
		State: x, Progress: progress, Applications: declared, Surroundings: *around, Events: c.events, Since: x.At.Add(-c.since),
	}, nil
}

// queryState collects the state of a group, omitting data that is unavailable or that the caller may not see.
func (c *GroupCollector) queryState(ctx context.Context, declared extension.Applications) (rules.Explanation, error) {
	client, group, recorded, since := c.client, c.group, c.events, c.since
	now := time.Now()
	what, adm := "explain group "+group, kadm.NewClient(client)
	membership, err := groups.DescribeMembership(ctx, client, what, group)
	x := rules.Explanation{
		Group: group, State: membership.State, Protocol: membership.Protocol, Coordinator: membership.Coordinator,
		Members: membership.Members, Partitions: []rules.PartitionExplanation{}, NotReady: membership.WhyNotReady,
	}
	if err != nil {
		return x, err
	}
	x.At = now
	owner := membership.Owners()
	committed, lags, err := membership.Offsets(ctx, adm)
	if err != nil {
		return x, admin.WrapError(what, err)
	}
	remembered := slices.ContainsFunc(recorded, func(e *events.Event) bool { return e.Group == group })
	if !remembered && len(committed) == 0 && len(owner) == 0 && len(x.Members) == 0 &&
		(x.State == "Dead" || x.State == "") {
		history := rules.NewHistory(recorded, now, now.Add(-since))
		history.Applications = declared
		return x, rules.NoSuchGroup(what, history)
	}
	positions, err := membership.Positions(ctx, client, committed, lags)
	if err != nil {
		return x, admin.WrapError(what, err)
	}
	for _, o := range groups.WithUncommitted(committed, positions, owner) {
		at := kafka.TopicPartition{Topic: o.Topic, Partition: o.Partition}
		x.Partitions = append(x.Partitions, rules.NewPartitionExplanation(at, o.At, o.LeaderEpoch, o.Metadata))
	}
	addRemoved(&x, recorded, now.Add(-since))
	slices.SortFunc(x.Partitions, func(a, b rules.PartitionExplanation) int { return a.TopicPartition().Compare(b.TopicPartition()) })
	for i := range x.Partitions {
		p := &x.Partitions[i]
		p.MemberID = owner[p.TopicPartition()]
	}
	err = queryLeaders(ctx, client, &x, positions, declared.OfGroup(group), now)
	if x.Protocol == groups.ShareProtocol {
		queryInFlight(ctx, client, &x)
	}
	return x, err
}

// addRemoved adds the partitions whose committed offsets were removed, so that an expired group can be explained.
func addRemoved(x *rules.Explanation, recorded []*events.Event, since time.Time) {
	listed, gone := map[kafka.TopicPartition]bool{}, len(x.Partitions) == 0
	for _, p := range x.Partitions {
		listed[p.TopicPartition()] = true
	}
	for _, e := range recorded {
		if at := (kafka.TopicPartition{Topic: e.Topic, Partition: e.Partition}); e.Kind == events.OffsetRemoved &&
			e.Group == x.Group && !listed[at] && (gone || e.Time.After(since)) {
			x.Partitions, listed[at] = append(x.Partitions, rules.NewPartitionExplanation(at, -1, -1, "")), true
		}
	}
}

// queryLeaders fills in offsets, epochs, retention and transactions from the partition leaders.
func queryLeaders(
	ctx context.Context, client *kgo.Client, x *rules.Explanation, positions groups.GroupLag, reader *extension.Application, now time.Time,
) error {
	if len(x.Partitions) == 0 {
		return nil
	}
	what, adm := "explain group "+x.Group, kadm.NewClient(client)
	var topics []string
	requested, set := kadm.OffsetForLeaderEpochRequest{}, kadm.TopicsSet{}
	for _, p := range x.Partitions {
		if !slices.Contains(topics, p.Topic) {
			topics = append(topics, p.Topic)
		}
		if p.CommittedEpoch >= 0 {
			requested.Add(p.Topic, p.Partition, p.CommittedEpoch)
		}
		set.Add(p.Topic, p.Partition)
	}
	details, err := adm.ListTopicsWithInternal(ctx, topics...)
	if err != nil {
		return admin.WrapError(what, err)
	}
	// A deleted topic would fail the requests below.
	topics = slices.DeleteFunc(topics, func(name string) bool { return details[name].Err != nil })
	var starts, ends, stable, newest, recent kadm.ListedOffsets
	var epochs kadm.OffsetsForLeaderEpochs
	var configs kadm.ResourceConfigs
	var dirs kadm.DescribedAllLogDirs
	var producers kadm.DescribedProducersTopics
	if len(topics) > 0 {
		for name := range requested {
			if !slices.Contains(topics, name) {
				delete(requested, name)
				delete(set, name)
			}
		}
		// Errors leave values unknown, which is reported per partition.
		var all sync.WaitGroup
		all.Go(func() { starts, _ = admin.ListOffsets(ctx, adm.ListStartOffsets, topics...) })
		all.Go(func() {
			ends, _ = admin.ListOffsets(ctx, adm.ListEndOffsets, topics...)
			positions = groups.Measure(ctx, client, positions, ends)
		})
		all.Go(func() { stable, _ = admin.ListOffsets(ctx, adm.ListCommittedOffsets, topics...) })
		all.Go(func() { newest, _ = adm.ListMaxTimestampOffsets(ctx, topics...) })
		all.Go(func() {
			recent, _ = adm.ListOffsetsAfterMilli(ctx, now.Add(-rules.TrafficWindow).UnixMilli(), topics...)
		})
		all.Go(func() { configs, _ = adm.DescribeTopicConfigs(ctx, topics...) })
		all.Go(func() { dirs, _ = adm.DescribeAllLogDirs(ctx, set) })
		all.Go(func() { producers, _ = adm.DescribeProducers(ctx, set) })
		if len(requested) > 0 {
			all.Go(func() { epochs, _ = adm.OffsetForLeaderEpoch(ctx, requested) })
		}
		all.Wait()
	}
	var tiered map[kafka.TopicPartition]*extension.TierPartition
	if slices.ContainsFunc(topics, func(name string) bool { return retentionFrom(configs, name, nil).Tiered }) {
		tiered = backup.TieredPartitions(ctx, client, topics...)
	}
	written := map[string]recentRecords{}
	for _, topic := range topics {
		written[topic] = countRecent(recent[topic], ends[topic])
	}
	var reads errgroup.Group
	reads.SetLimit(8)
	for i := range x.Partitions {
		p := &x.Partitions[i]
		detail, ok := details[p.Topic].Partitions[p.Partition]
		if !ok || details[p.Topic].Err != nil {
			p.TopicGone = true
			continue
		}
		p.Leader, p.LeaderEpoch = detail.Leader, detail.LeaderEpoch
		if detail.Err != nil {
			p.Error = detail.Err.Error()
		}
		p.LogStart, p.HighWatermark, p.LastStableOffset = offsetIn(starts, p), offsetIn(ends, p), offsetIn(stable, p)
		if o, ok := newest.Lookup(p.Topic, p.Partition); ok && o.Err == nil && o.Timestamp >= 0 {
			p.LogEndTime = admin.TimeFromMillis(o.Timestamp)
		}
		if e, ok := epochs[p.Topic][p.Partition]; ok && e.Err == nil {
			p.ResolvedEpoch, p.EpochEnd = e.LeaderEpoch, e.EndOffset
		}
		written[p.Topic].setRecent(p)
		p.Retention = retentionFrom(configs, p.Topic, reader)
		dirs.Each(func(d kadm.DescribedLogDir) {
			if held, ok := d.Topics.Lookup(p.Topic, p.Partition); ok && d.Broker == p.Leader && !held.IsFuture {
				p.Size = held.Size
			}
		})
		addTier(p, tiered[p.TopicPartition()])
		for _, d := range producers[p.Topic].Partitions[p.Partition].ActiveProducers {
			if from := d.CurrentTxnStartOffset; from >= 0 &&
				(p.OpenTransactionFrom < 0 || from < p.OpenTransactionFrom) {
				p.OpenTransactionFrom, p.OpenProducer = from, d.ProducerID
			}
		}
		reads.Go(func() error {
			at := admin.NewPartitionLeader(details[p.Topic].ID, p.Topic, p.Partition, p.Leader)
			if p.LogStart >= 0 && p.LogStart < p.HighWatermark {
				p.LogStartTime = at.TimeOf(ctx, client, p.LogStart)
			}
			if next := max(p.CommittedOffset, p.LogStart); p.CommittedOffset >= 0 && next < p.HighWatermark {
				p.NextTime = at.TimeOf(ctx, client, next)
			}
			return nil
		})
	}
	_ = reads.Wait()
	nameTransactions(ctx, adm, x)
	queryMirrors(ctx, client, x)
	measured := positions.ByPartition()
	for i := range x.Partitions {
		if lag, hasPosition := measured[x.Partitions[i].TopicPartition()]; hasPosition && !x.Partitions[i].TopicGone {
			x.Partitions[i].SetLag(lag, now)
		}
	}
	return nil
}

// recentRecords counts what was written to a topic within rules.TrafficWindow, in the partitions for which that is known.
type recentRecords struct {
	byPartition map[int32]int64
	total       int64
}

func countRecent(from, to map[int32]kadm.ListedOffset) recentRecords {
	r := recentRecords{byPartition: map[int32]int64{}}
	for id, start := range from {
		if end, ok := to[id]; ok && end.Err == nil && start.Err == nil && start.Offset >= 0 {
			r.byPartition[id] = max(0, end.Offset-start.Offset)
			r.total += r.byPartition[id]
		}
	}
	return r
}

// setRecent sets Recent and RecentElsewhere of a partition.
func (r recentRecords) setRecent(p *rules.PartitionExplanation) {
	elsewhere, others := r.total, int64(len(r.byPartition))
	if own, ok := r.byPartition[p.Partition]; ok {
		p.Recent = own
		elsewhere, others = elsewhere-own, others-1
	}
	if others > 0 {
		p.RecentElsewhere = elsewhere / others
	}
}

func offsetIn(listed kadm.ListedOffsets, p *rules.PartitionExplanation) int64 {
	if o, ok := listed.Lookup(p.Topic, p.Partition); ok && o.Err == nil {
		return o.Offset
	}
	return -1
}

// nameTransactions finds the transactional ids of the producers whose transactions are open.
func nameTransactions(ctx context.Context, adm *kadm.Client, x *rules.Explanation) {
	var producers []int64
	for _, p := range x.Partitions {
		if p.OpenProducer >= 0 {
			producers = append(producers, p.OpenProducer)
		}
	}
	if producers == nil {
		return
	}
	listed, _ := adm.ListTransactions(ctx, producers, nil) // on error only the producer ID is reported
	for _, txn := range listed {
		for i := range x.Partitions {
			if p := &x.Partitions[i]; p.OpenProducer == txn.ProducerID {
				p.OpenTransactionalID = txn.TxnID
			}
		}
	}
}

// retentionFrom returns the retention of a topic for a group of the application reader, which is nil if none is declared.
func retentionFrom(configs kadm.ResourceConfigs, topic string, reader *extension.Application) rules.RetentionPolicy {
	r := rules.RetentionPolicy{Ms: -1, Bytes: -1}
	c, err := configs.On(topic, nil)
	if err != nil || c.Err != nil {
		return r
	}
	wait := int64(-1)
	for _, config := range c.Configs {
		value := config.MaybeValue()
		switch config.Key {
		case "cleanup.policy":
			r.Deletes = strings.Contains(value, "delete")
		case "remote.storage.enable":
			r.Tiered = value == "true"
		case "retention.ms":
			r.Ms = admin.ParseOr(value, -1)
		case "retention.bytes":
			r.Bytes = admin.ParseOr(value, -1)
		case "retention.reader.wait.ms":
			wait = admin.ParseOr(value, -1)
		}
	}
	if reader != nil && reader.HoldsRecords(topic) {
		r.WaitMs = extension.ReaderWaitMs(wait, r.Ms)
	}
	return r
}

// queryMirrors sets the state of the partitions that are or were mirrors. It needs their leader epochs.
func queryMirrors(ctx context.Context, client *kgo.Client, x *rules.Explanation) {
	var topics []string
	for _, p := range x.Partitions {
		if mirror.MayBeMirrored(p.LeaderEpoch) && !slices.Contains(topics, p.Topic) {
			topics = append(topics, p.Topic)
		}
	}
	mirrored := mirror.MirroredTopics(ctx, client, topics...)
	for i := range x.Partitions {
		p := &x.Partitions[i]
		p.Mirror = mirrored[p.Topic].Partition(p.Partition)
	}
}

// querySurroundings reads the topics and clients around a group. An error only leaves observations out: Apache Kafka records no activity.
func querySurroundings(ctx context.Context, client *kgo.Client, x *rules.Explanation) *rules.Surroundings {
	ctx, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
	defer cancel()
	s := &rules.Surroundings{}
	var all sync.WaitGroup
	defer all.Wait()
	all.Go(func() {
		s.Activity, _ = clients.DescribeActivity(ctx, client, activity.Query{WindowMs: rules.TrafficWindow.Milliseconds()})
		s.IsActivityPartial = len(s.Activity.Missing) > 0
	})
	all.Go(func() { s.Symptoms = history.ListSymptoms(ctx, client) })
	var subscribed []string
	for _, m := range x.Members {
		subscribed = append(subscribed, m.Subscribed...)
	}
	if len(x.Members) == 0 { // consumers that use assign() have no subscription
		for _, p := range x.Partitions {
			subscribed = append(subscribed, p.Topic)
		}
	}
	if len(subscribed) == 0 {
		return s // a request without names would list all topics
	}
	slices.Sort(subscribed)
	details, _ := kadm.NewClient(client).ListTopicsWithInternal(ctx, slices.Compact(subscribed)...)
	s.PartitionCounts = map[string]int{}
	for name, topic := range details {
		if topic.Err == nil || errors.Is(topic.Err, kerr.UnknownTopicOrPartition) {
			s.PartitionCounts[name] = len(topic.Partitions)
		}
	}
	return s
}

// queryFacts returns Facts, completed by the coordinator and the leaders.
func queryFacts(ctx context.Context, client *kgo.Client, x *rules.Explanation) *rules.Group {
	ctx, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
	defer cancel()
	groups := []*rules.Group{x.Facts()}
	brokers := func(id int32) kmsg.Requestor { return client.Broker(int(id)) }
	err := ReadProgress(ctx, brokers, groups)
	// The coordinator gives the age of each commit. Counted back from an earlier time, a commit that followed a reset would
	// seem to precede that reset, and the skipped records would not be reported.
	x.At = time.Now()
	if err == nil {
		err = ReadBacklogs(ctx, brokers, groups)
	}
	if err != nil {
		x.Missing = append(x.Missing, fmt.Errorf("whether the group is stuck is unknown: %w", err))
	}
	return groups[0]
}

// queryInFlight asks the leaders which records are in flight. Apache Kafka ignores the question.
func queryInFlight(ctx context.Context, client *kgo.Client, x *rules.Explanation) {
	byLeader := map[int32][]*rules.PartitionExplanation{}
	for i := range x.Partitions {
		if p := &x.Partitions[i]; p.HighWatermark >= 0 {
			byLeader[p.Leader] = append(byLeader[p.Leader], p)
		}
	}
	for leader, partitions := range byLeader {
		g := kmsg.DescribeShareGroupOffsetsRequestGroup{GroupID: x.Group}
		extension.TagInFlight.Set(&g.UnknownTags, []byte{1})
		index := map[kafka.TopicPartition]*rules.PartitionExplanation{}
		for _, p := range partitions {
			index[p.TopicPartition()] = p
			g.Topics = append(g.Topics,
				kmsg.DescribeShareGroupOffsetsRequestGroupTopic{Topic: p.Topic, Partitions: []int32{p.Partition}})
		}
		limited, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
		req := &kmsg.DescribeShareGroupOffsetsRequest{Groups: []kmsg.DescribeShareGroupOffsetsRequestGroup{g}}
		resp, err := req.RequestWith(limited, client.Broker(int(leader)))
		if cancel(); err != nil || len(resp.Groups) != 1 {
			x.Missing = append(x.Missing, fmt.Errorf("broker %d did not report its in-flight records", leader))
			continue
		}
		for _, t := range resp.Groups[0].Topics {
			for _, found := range t.Partitions {
				if p := index[kafka.TopicPartition{Topic: t.Topic, Partition: found.Partition}]; p != nil {
					_ = json.Unmarshal(extension.TagInFlight.Get(&found.UnknownTags), &p.InFlight) // absent if there are none
				}
			}
		}
	}
}

// addTier sets the state of a tiered partition, and extends its size to both tiers, as retention.bytes counts it.
func addTier(p *rules.PartitionExplanation, t *extension.TierPartition) {
	if t == nil || !t.Tiered {
		return // consumers never read a backup, and retention does not count it
	}
	p.Tier = t
	if p.Size < 0 {
		return
	}
	if t.RemoteEnd < 0 {
		p.Size = -1
		return
	}
	if local := t.HighWatermark - t.LocalStart; local > 0 { // estimates the local bytes that are not uploaded
		p.Size = int64(float64(p.Size) * float64(min(max(t.HighWatermark-t.RemoteEnd, 0), local)) / float64(local))
	}
	p.Size += t.RemoteBytes
}

// setRates computes the produce and consume rates since an earlier explanation.
func setRates(x, before *rules.Explanation) {
	span := x.At.Sub(before.At).Seconds()
	for i := range x.Partitions {
		p := &x.Partitions[i]
		j := slices.IndexFunc(before.Partitions, func(b rules.PartitionExplanation) bool {
			return b.Topic == p.Topic && b.Partition == p.Partition
		})
		if j < 0 || span <= 0 {
			continue
		}
		b := before.Partitions[j]
		if p.HighWatermark >= 0 && b.HighWatermark >= 0 {
			rate := float64(p.HighWatermark-b.HighWatermark) / span
			p.ProduceRate = &rate
		}
		if p.CommittedOffset >= 0 && b.CommittedOffset >= 0 {
			rate := float64(p.CommittedOffset-b.CommittedOffset) / span
			p.ConsumeRate = &rate
		}
	}
}

// withCoordinatorState returns an error that says why the group has no coordinator, if the metadata shows that. Otherwise
// it returns err.
func withCoordinatorState(ctx context.Context, client *kgo.Client, group string, err error) error {
	ctx, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
	defer cancel()
	metadata, metadataErr := kadm.NewClient(client).Metadata(ctx, kafka.GroupTopic)
	if metadataErr != nil {
		return err
	}
	why := whyNoCoordinator(group, metadata, err)
	if why == "" {
		return err
	}
	return fmt.Errorf("group %s has no coordinator (%w), so its consumers can neither join nor commit: %s", group,
		admin.ErrorName{Err: kerr.CoordinatorNotAvailable}, why)
}

// whyNoCoordinator returns the cause and advice, or "" if the metadata does not explain err.
func whyNoCoordinator(group string, metadata kadm.Metadata, err error) string {
	topic := metadata.Topics[kafka.GroupTopic]
	if errors.Is(topic.Err, kerr.UnknownTopicOrPartition) && errors.Is(err, kerr.CoordinatorNotAvailable) {
		return fmt.Sprintf("the topic %s does not exist; it cannot be created if offsets.topic.replication.factor "+
			"exceeds the %s running; if it does, start more brokers or lower that setting; otherwise see `stele doctor`", kafka.GroupTopic,
			humanize.Plural(len(metadata.Brokers), "broker"))
	}
	if len(topic.Partitions) == 0 {
		return ""
	}
	p, listed := topic.Partitions[javahash.Abs(group)%int32(len(topic.Partitions))]
	if !listed || p.Leader >= 0 {
		return ""
	}
	offline := fmt.Sprintf("its offsets are in %s-%d, which has no leader", kafka.GroupTopic, p.Partition)
	switch {
	case len(p.OfflineReplicas) == 0:
		return fmt.Sprintf("%s; its replicas are on brokers %s, and `stele doctor` shows what the election waits for",
			offline, humanize.IDs(p.Replicas))
	case len(p.Replicas) == 1:
		return fmt.Sprintf("%s, because its only replica is on broker %d, which is down or has lost that disk; bring it "+
			"back, then raise the topic's replication factor of 1 with `stele partition reassign plan`", offline, p.Replicas[0])
	}
	return fmt.Sprintf("%s; of its replicas on brokers %s, those on %s are offline; bring them back, and see `stele doctor`",
		offline, humanize.IDs(p.Replicas), humanize.IDs(p.OfflineReplicas))
}
