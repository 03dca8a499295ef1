package mirror

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/transactions"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// This file compares a mirror with its source. It reads both as a consumer would, and does not go by the lag that the
// copying reports.

// startPatience is how long a promotion waits for the mirror to delete what the source has deleted. A mirror keeps those
// records while its restore point needs them, which normally takes a second or two.
const startPatience = 3 * time.Second

// MirrorComparison says how mirrored topics differ from their source, in everything that an application depends on.
type MirrorComparison struct {
	// Topics names the topics that were compared, and Partitions counts their partitions.
	Topics      []string                     `json:"topics"`
	Partitions  int                          `json:"partitions"`
	Differences []extension.MirrorDifference `json:"differences"`
	// Kept names the topics that are left out, because the source has deleted them.
	Kept []string `json:"keptTopics,omitempty"`
	// StopsSource is set if the promotion makes the source read-only.
	StopsSource bool `json:"stopsSource"`
	// Otherwise SilenceMs is for how long the source was seen to get no write, and ActiveGroups has the groups that still
	// have members there.
	SilenceMs    int64    `json:"observedSilenceMs,omitempty"`
	ActiveGroups []string `json:"activeGroups,omitempty"`

	reachedSource bool
}

// Blocking returns the differences that prevent a promotion, first those that do not pass by themselves.
func (c MirrorComparison) Blocking() []extension.MirrorDifference {
	var lasting, passing []extension.MirrorDifference
	for _, d := range c.Differences {
		if d.Blocks && d.Passes {
			passing = append(passing, d)
		} else if d.Blocks {
			lasting = append(lasting, d)
		}
	}
	return append(lasting, passing...)
}

// NeedsOperator reports whether a difference prevents the promotion however long it waits.
func (c MirrorComparison) NeedsOperator() bool {
	return slices.ContainsFunc(c.Differences, func(d extension.MirrorDifference) bool { return d.Blocks && !d.Passes })
}

// DifferenceError means that the clusters have not become equal.
type DifferenceError struct{ Comparison MirrorComparison }

func (e *DifferenceError) Error() string {
	if blocking := e.Comparison.Blocking(); len(blocking) > 0 {
		return blocking[0].Detail
	}
	return "the mirror is too far behind to stop the source; allow more time"
}

// A differenceEffect is what a difference means for a promotion.
type differenceEffect int

const (
	isOnlyReported differenceEffect = iota
	delaysPromotion
	preventsPromotion
)

func (c *MirrorComparison) add(effect differenceEffect, topic, format string, args ...any) {
	c.Differences = append(c.Differences, extension.MirrorDifference{
		Kind: "topic", Name: topic, Detail: fmt.Sprintf(format, args...), Blocks: effect != isOnlyReported,
		Passes: effect == delaysPromotion,
	})
}

// A comparisonDepth says what to compare. Groups and settings are the expensive part.
type comparisonDepth int

const (
	recordsOnly comparisonDepth = iota
	everything
	// everythingAfterSync first lets the link copy the groups and settings once more.
	everythingAfterSync
)

// compare compares the pending topics with the source. A source that cannot be reached is a difference, and no error.
func (p *promotion) compare(ctx context.Context, depth comparisonDepth) (MirrorComparison, error) {
	c := MirrorComparison{Topics: []string{}, Differences: []extension.MirrorDifference{}}
	if err := p.refresh(ctx); err != nil {
		return c, err
	}
	c.Kept = p.kept
	probe := extension.MirrorProbe{Ends: true, Sync: depth == everythingAfterSync}
	for _, t := range p.pending {
		c.Topics = append(c.Topics, t.Topic)
		c.Partitions += int(t.Partitions)
		c.checkState(t)
		if depth != recordsOnly && t.Failure == nil {
			probe.Compare = append(probe.Compare, t.ID)
		}
	}
	// Before the source's, because retention raises the start offsets of both clusters meanwhile.
	starts := offsetsAt(ctx, p.client, eachPartition(p.pending, admin.AtLogStart))
	source, err := p.probe(ctx, probe)
	if err != nil {
		c.add(delaysPromotion, "", "%v; if the source is gone for good, promote with --force", err)
		return c, ctx.Err()
	}
	if source.IsStele && p.options.Silence == 0 && p.source == nil && len(p.pending) > 0 {
		if err := p.connectSource(ctx); err != nil {
			return c, fmt.Errorf("%w; --silence 10s promotes without making the source read-only", err)
		}
	}
	c.reachedSource, c.StopsSource = true, p.source != nil
	originals := map[kafka.UUID]extension.SourceTopic{}
	for _, t := range source.Topics {
		originals[t.ID] = t
	}
	if p.source == nil {
		p.checkSilence(ctx, &c, originals)
		c.ActiveGroups = source.ActiveGroups
	}
	// The source's applications may be stopped, so the requests to the two clusters do not wait for each other.
	var uncovered []extension.MirrorDifference
	var listing sync.WaitGroup
	if p.source != nil && depth != recordsOnly {
		listing.Go(func() { uncovered = p.findUncovered(ctx, c.Topics) })
	}
	p.compareRecords(ctx, &c, originals, starts)
	if p.source != nil && depth == everything {
		p.nameOpenTransactions(ctx, &c, originals)
	}
	if p.isWholeLink() {
		p.compareTopicLists(&c, source)
	}
	listing.Wait()
	c.Differences = append(c.Differences, uncovered...)
	c.Differences = append(c.Differences, source.Differences...)
	if source.OffsetsPending != "" {
		c.Differences = append(c.Differences, extension.MirrorDifference{
			Kind: "group", Detail: source.OffsetsPending, Blocks: true, Passes: true,
		})
	}
	return c, ctx.Err()
}

// eachPartition maps all partitions of topics to one value.
func eachPartition(topics []MirroredTopic, value int64) admin.PartitionNumbers {
	all := admin.PartitionNumbers{}
	for _, t := range topics {
		for id := range t.Partitions {
			all[kafka.TopicPartition{Topic: t.Topic, Partition: id}] = value
		}
	}
	return all
}

// offsetsAt returns the offsets at timestamps, except for the partitions whose leaders do not respond.
func offsetsAt(ctx context.Context, client *kgo.Client, timestamps admin.PartitionNumbers) admin.PartitionNumbers {
	offsets := admin.PartitionNumbers{}
	if len(timestamps) == 0 {
		return offsets
	}
	ctx, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
	defer cancel()
	if resp, _ := admin.NewListOffsets(timestamps).RequestWith(ctx, client); resp != nil {
		offsets.AddOffsets(resp)
	}
	return offsets
}

func (c *MirrorComparison) checkState(t MirroredTopic) {
	switch {
	case t.State == extension.MirrorFollowing:
	case t.State == extension.MirrorRewinding:
		c.add(delaysPromotion, t.Topic, "topic %s is still rewinding; allow more time", t.Topic)
	case t.Failure.SourceIsGone():
		c.add(preventsPromotion, t.Topic, "the source no longer has the topic %s that was mirrored; delete it here, or "+
			"promote it as it is with --topic %[1]s --force --keep-all", t.Topic)
	default:
		c.add(preventsPromotion, t.Topic, "the state of topic %s is %s, so it may lack records; resume it first, as "+
			"`stele mirror status` describes", t.Topic, t.State)
	}
}

// compareTopicLists looks for topics that the link selects and does not mirror.
func (p *promotion) compareTopicLists(c *MirrorComparison, source extension.MirrorSource) {
	if len(source.Topics)+len(p.pending)+len(p.promoted)+len(p.kept) == 0 {
		c.add(preventsPromotion, "", "the link has mirrored no topic; check its --topics, and its ACLs at the source")
	}
	isExplained := map[string]bool{}
	for _, t := range p.mirrors.Topics {
		// The source may have undeleted or recreated a kept topic since the link's last round. A promotion leaves kept
		// topics out, so it would neither stop nor compare that topic.
		isExplained[t.Topic] = !t.Kept()
	}
	for i := 0; p.link.Sync != nil && i < len(p.link.Sync.Problems); i++ {
		if problem := p.link.Sync.Problems[i]; problem.Kind == "topic" && problem.Name != "" {
			isExplained[problem.Name] = true
			c.add(preventsPromotion, problem.Name, "topic %s: %s", problem.Name, problem.Detail)
		}
	}
	for _, t := range source.Topics {
		isOnlyKept := t.Mirror != nil && t.Mirror.Kept()
		// After a reversal, the source also has the topics that were created here since the promotion.
		if !isExplained[t.Topic] && !isOnlyKept && p.link.State != extension.MirrorPromoted {
			c.add(delaysPromotion, t.Topic, "topic %s is not mirrored yet; allow more time, or see `stele mirror status`", t.Topic)
		}
	}
}

// partitionPair has the offsets of one partition in both clusters. An unknown offset is -1.
type partitionPair struct {
	kafka.TopicPartition
	leader     extension.MirrorPartition
	start, end int64
	// sourceEnd is the source's high watermark.
	sourceStart, sourceStableEnd, sourceEnd, sourceLogEnd int64
}

// compareRecords adds the first difference in the end offsets, and the first in the start offsets, of each following topic.
func (p *promotion) compareRecords(
	ctx context.Context, c *MirrorComparison, originals map[kafka.UUID]extension.SourceTopic, starts admin.PartitionNumbers,
) {
	ends := offsetsAt(ctx, p.client, eachPartition(p.pending, admin.AtHighWatermark))
	for _, t := range p.pending {
		if t.State != extension.MirrorFollowing {
			continue // checkState has reported it
		}
		pairs, err := pairPartitions(t, originals[t.ID], starts, ends)
		if err != nil {
			c.add(delaysPromotion, t.Topic, "%v", err)
			continue
		}
		for _, pair := range pairs {
			if p.source != nil {
				// The link may be talking to a deposed leader, which does not know the last records.
				pair.sourceLogEnd = max(pair.sourceLogEnd, p.source.partitions[pair.TopicPartition].End)
			}
			if detail := pair.endDifference(); detail != "" {
				c.add(delaysPromotion, t.Topic, "%s", detail)
				break
			}
		}
		p.compareStarts(c, t, pairs)
	}
}

// nameOpenTransactions adds the transactional IDs that have a transaction open at the source, the oldest first.
func (p *promotion) nameOpenTransactions(
	ctx context.Context, c *MirrorComparison, originals map[kafka.UUID]extension.SourceTopic,
) {
	var topics []string
	for _, t := range p.pending {
		if original := originals[t.ID]; !slices.Equal(original.StableEnds, original.Ends) {
			topics = append(topics, t.Topic)
		}
	}
	if len(topics) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
	defer cancel()
	open, err := transactions.New(p.source.client).ListOpen(ctx, topics, transactions.DefaultMaxTransactionTimeout)
	if err != nil {
		return // the administrator may lack READ on the topics; compareRecords has reported the partitions
	}
	slices.SortStableFunc(open, func(a, b transactions.OpenTransaction) int { return cmp.Compare(b.AgeMs, a.AgeMs) })
	isNamed := map[string]bool{}
	for _, t := range open {
		if t.State != "Ongoing" || isNamed[t.ID] {
			continue
		}
		isNamed[t.ID] = true
		c.add(delaysPromotion, t.Topic, "the transaction of %q has been open for %s; if its producer is gone, run "+
			"`stele txn terminate -- %s` at the source", t.ID, humanize.Millis(t.AgeMs), humanize.ShellQuote(t.ID))
	}
}

func pairPartitions(
	t MirroredTopic, original extension.SourceTopic, starts, ends admin.PartitionNumbers,
) (pairs []partitionPair, err error) {
	if original.ID != t.ID {
		return nil, fmt.Errorf("the source does not show topic %s", t.Topic)
	}
	for _, offsets := range [][]int64{original.Starts, original.StableEnds, original.Ends, original.LogEnds} {
		if len(offsets) != len(t.Leaders) {
			return nil, fmt.Errorf("topic %s has %d partitions here, and %d at the source", t.Topic, t.Partitions,
				original.Partitions)
		}
	}
	for id, leader := range t.Leaders {
		partition := kafka.TopicPartition{Topic: t.Topic, Partition: leader.Partition}
		start, hasStart := starts[partition]
		end, hasEnd := ends[partition]
		if !hasStart || !hasEnd {
			return nil, fmt.Errorf("this cluster does not return the offsets of %s; its leader may be down", partition)
		}
		pairs = append(pairs, partitionPair{
			TopicPartition: partition, leader: leader, start: start, end: end, sourceStart: original.Starts[id],
			sourceStableEnd: original.StableEnds[id], sourceEnd: original.Ends[id], sourceLogEnd: original.LogEnds[id],
		})
	}
	return pairs, nil
}

// endDifference returns why the mirror may lack the source's last records, or "".
func (p partitionPair) endDifference() string {
	switch {
	case min(p.sourceStart, p.sourceStableEnd, p.sourceEnd, p.sourceLogEnd) < 0:
		return fmt.Sprintf("the source does not return the end offset of %s; its leader may be down", p.TopicPartition)
	case p.leader.LagRecords < 0:
		// Equal offsets do not show equal records, until the leader has compared its log with the source's.
		return fmt.Sprintf("%s is not being copied: %s", p.TopicPartition,
			cmp.Or(p.leader.Error, "its leader has yet to reach the source"))
	case p.end > p.sourceEnd:
		// The source's end is read first, so the mirror of a busy partition has often passed it. The offsets alone do not
		// tell that from a source that has just lost records.
		return fmt.Sprintf("%s is mirrored up to offset %d, and the source ended at %d just before; that is normal while "+
			"producers write, and otherwise `stele mirror status` says whether the source has lost records",
			p.TopicPartition, p.end, p.sourceEnd)
	case p.end < p.sourceEnd:
		return fmt.Sprintf("%s is mirrored up to offset %d, and the source ends at %d; allow more time", p.TopicPartition,
			p.end, p.sourceEnd)
	case p.sourceStableEnd < p.sourceEnd:
		return fmt.Sprintf("a transaction is open in %s at the source since offset %d; let its producer finish, or wait "+
			"for its timeout", p.TopicPartition, p.sourceStableEnd)
	case p.sourceLogEnd > p.sourceEnd:
		// The source may have acknowledged them with acks=1, and would commit them after the promotion.
		return fmt.Sprintf("%s has uncommitted records at the source from offset %d on; wait until its replicas are in sync",
			p.TopicPartition, p.sourceEnd)
	}
	return ""
}

func (p *promotion) compareStarts(c *MirrorComparison, t MirroredTopic, pairs []partitionPair) {
	report := func(effect differenceEffect, pair partitionPair, advice string) {
		c.add(effect, t.Topic, "%s starts at offset %d here, and at %d at the source; %s", pair.TopicPartition, pair.start,
			pair.sourceStart, advice)
	}
	lacksRecords := func(pair partitionPair) bool { return pair.sourceStart >= 0 && pair.start > pair.sourceStart }
	switch at := slices.IndexFunc(pairs, lacksRecords); {
	case at < 0:
	case p.link.RetentionMs > 0:
		report(isOnlyReported, pairs[at], "the link's --retention has removed the older records")
	case t.WasReversed:
		report(isOnlyReported, pairs[at], "a reversal does not bring back the older records that this cluster had deleted")
	default:
		report(preventsPromotion, pairs[at], "mirror the topic again with a new link, or if nobody needs the older "+
			"records, delete them at the source")
	}
	at := slices.IndexFunc(pairs, func(pair partitionPair) bool { return pair.start < pair.sourceStart })
	if at < 0 {
		return
	}
	if p.startsDifferSince.IsZero() {
		p.startsDifferSince = time.Now()
	}
	if time.Since(p.startsDifferSince) < startPatience {
		report(delaysPromotion, pairs[at], "allow more time")
	} else {
		report(isOnlyReported, pairs[at], "the older records stay here until retention or `stele topic trim` deletes them")
	}
}
