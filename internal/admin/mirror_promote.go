package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// The checks of a planned promotion run in the client, and change nothing. A client that is interrupted therefore
// leaves each topic either following or promoted. The brokers contact the source for it, with the link's credentials.

const (
	// DefaultPromoteTimeout is the default of PromoteOptions.Timeout.
	DefaultPromoteTimeout = 30 * time.Second
	// standStill is how long the source's end offsets must not move before a planned promotion.
	standStill = time.Second
	// sourcePoll is the pause between two looks at the source, each of which opens connections to its brokers.
	sourcePoll = 250 * time.Millisecond
	// promotedTimeout bounds the wait for the leaders to say where the mirrored records end.
	promotedTimeout = 10 * time.Second
	// commitsTimeout bounds the listing of committed offsets, which a forced promotion needs only for its report.
	commitsTimeout = 5 * time.Second
)

// PromoteOptions selects the topics and the kind of a promotion.
type PromoteOptions struct {
	// Topics names the topics to promote. If it is empty, the whole link is promoted.
	Topics []string
	// Force promotes at once, without the source.
	Force bool
	// Timeout bounds the wait for the source to stand still and for the mirror to catch up. 0 means
	// DefaultPromoteTimeout.
	Timeout time.Duration
}

// MirrorPromoted is the result of a promotion.
type MirrorPromoted struct {
	// Topics has the requested topics, sorted by name, including those that were promoted already. Each has a
	// Promotion. Its ends are -1 for the partitions whose leaders have not reported them in time.
	Topics []extension.MirrorTopic `json:"topics"`
	// Unmirrored has the records that the source is known to have beyond the mirrored ones. After a forced promotion,
	// it may have more.
	Unmirrored []UnmirroredRange `json:"unmirrored"`
	// Lowered has the committed offsets that were beyond the end of the mirrored records, as far as the client could
	// list them.
	Lowered []extension.LoweredOffset `json:"loweredOffsets"`
	// After a planned promotion, Problems has what the link did not copy, and ActiveGroups the groups that still had
	// members at the source. Unverified is why the source's end offsets could not be checked again afterwards.
	Problems     []extension.MirrorProblem `json:"problems,omitempty"`
	ActiveGroups []string                  `json:"activeGroups,omitempty"`
	Unverified   string                    `json:"unverified,omitempty"`
}

// UnmirroredRange has the offsets [From, To) of a partition that the old source has, and the promoted cluster never
// got.
type UnmirroredRange struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	From      int64  `json:"from"`
	To        int64  `json:"to"`
}

// promotion is one call of PromoteMirror.
type promotion struct {
	client  *kgo.Client
	link    string
	options PromoteOptions
	// lastSeen has the source's end offsets as the leaders knew them before the promotion.
	lastSeen map[kafka.TopicPartition]int64
	result   MirrorPromoted
}

// PromoteMirror makes mirrored topics writable, and returns once their leaders have said where the mirrored records
// end, or after some seconds. Repeating it succeeds.
//
// Unless it is forced, it first waits until the source's end offsets stand still, no transaction is open, and this
// cluster has all records and group offsets. If that takes longer than the timeout, it changes nothing, and the error
// says why.
func PromoteMirror(
	ctx context.Context, client *kgo.Client, link string, options PromoteOptions,
) (MirrorPromoted, error) {
	p := &promotion{client: client, link: link, options: options, lastSeen: map[kafka.TopicPartition]int64{}}
	p.result = MirrorPromoted{
		Topics: []extension.MirrorTopic{}, Unmirrored: []UnmirroredRange{}, Lowered: []extension.LoweredOffset{},
	}
	action := extension.MirrorPromote
	var commits []GroupLag
	if options.Force {
		action = extension.MirrorForce
		// Before the promotion, because the coordinators lower the offsets right after it. They also record events for
		// them.
		commits = listCommits(ctx, client)
	}
	// The link can create another topic until it is promoted itself, so one more pass must find none.
	for pass := 0; ; pass++ {
		mirrors, topics, err := p.remaining(ctx)
		if err == nil && len(topics) > 0 && !options.Force {
			topics, err = p.awaitReady(ctx, mirrors)
		}
		if err != nil && pass == 0 {
			return p.result, fmt.Errorf("nothing was promoted: %w", err)
		}
		if err != nil {
			return p.result, fmt.Errorf("the promotion is unfinished; repeat the command: %w", err)
		}
		if len(topics) == 0 && pass > 0 {
			break
		}
		for _, t := range topics {
			for _, leader := range t.Leaders {
				p.lastSeen[kafka.TopicPartition{Topic: t.Topic, Partition: leader.Partition}] = leader.SourceEnd
			}
		}
		change := extension.MirrorChange{Link: link, Action: action, WholeLink: len(options.Topics) == 0}
		if len(topics) > 0 || change.WholeLink {
			if err := changeMirroredTopics(ctx, client, change, targetsOf(topics)); err != nil {
				return p.result, err
			}
		}
	}
	return p.result, p.describeResult(ctx, commits)
}

// listCommits returns the committed offsets that the client can get at once.
func listCommits(ctx context.Context, client *kgo.Client) []GroupLag {
	ctx, cancel := context.WithTimeout(ctx, commitsTimeout)
	defer cancel()
	lags, _, _ := GroupLags(ctx, client)
	return lags
}

// requested returns the topics that the options select.
func (p *promotion) requested(mirrors Mirrors) ([]MirroredTopic, error) {
	return mirrors.selectTopics(p.link, p.options.Topics, func(MirroredTopic) bool { return true })
}

// remaining returns the state of the link, and the requested topics that are not promoted.
func (p *promotion) remaining(ctx context.Context) (Mirrors, []MirroredTopic, error) {
	mirrors, err := DescribeMirrors(ctx, p.client, extension.MirrorQuery{Link: p.link})
	if err != nil {
		return mirrors, nil, err
	}
	topics, err := p.requested(mirrors)
	topics = slices.DeleteFunc(topics, func(t MirroredTopic) bool { return t.State == extension.MirrorPromoted })
	return mirrors, topics, err
}

// probe asks the broker that runs the link for the source's end offsets. With sync, it first copies the group offsets.
func (p *promotion) probe(ctx context.Context, mirrors Mirrors, sync bool) (extension.MirrorSource, error) {
	link, err := mirrors.Link(p.link)
	if err != nil {
		return extension.MirrorSource{}, err
	}
	return probeSource(ctx, p.client.Broker(int(link.Broker)), extension.MirrorProbe{
		Link: p.link, Sync: sync, Ends: true,
	})
}

// awaitReady returns the remaining topics once promoting them loses nothing.
func (p *promotion) awaitReady(ctx context.Context, mirrors Mirrors) ([]MirroredTopic, error) {
	deadline := time.Now().Add(cmp.Or(p.options.Timeout, DefaultPromoteTimeout))
	var watch sourceWatch
	for final := false; ; {
		source, probeErr := p.probe(ctx, mirrors, final)
		latest, topics, err := p.remaining(ctx)
		if err = cmp.Or(err, checkCopying(topics)); err != nil {
			return nil, err
		}
		mirrors = latest
		var obstacle string
		if probeErr != nil {
			obstacle = fmt.Sprintf("%v; if the source is gone for good, pass --force", probeErr)
		} else {
			obstacle = cmp.Or(watch.observe(topics, source, time.Now()), difference(topics, source))
		}
		if obstacle == "" && final && source.OffsetsPending == "" {
			p.result.Problems, p.result.ActiveGroups = source.Problems, source.ActiveGroups
			return topics, nil
		}
		// The group offsets are copied once more only when nothing else is in the way, because that is the expensive
		// part.
		wasFinal := final
		final = obstacle == ""
		if final && !wasFinal {
			continue
		}
		if time.Now().After(deadline) || !chans.Sleep(ctx, sourcePoll) {
			return nil, errors.New(cmp.Or(obstacle, source.OffsetsPending))
		}
	}
}

// checkCopying returns an error for a topic that will not catch up by itself.
func checkCopying(topics []MirroredTopic) error {
	for _, t := range topics {
		if t.State == extension.MirrorPaused || t.State == extension.MirrorFailed {
			return fmt.Errorf("the state of topic %s is %s, so it may lack records; "+
				"resume it first, or promote it as it is with --force", t.Topic, t.State)
		}
	}
	return nil
}

// sourceWatch finds out whether the end offsets of a source stand still.
type sourceWatch struct {
	ends  map[kafka.UUID][]int64
	since time.Time // when ends was first seen
	// moved is the latest topic that was seen to grow.
	moved string
}

// observe returns why the source's topics do not count as standing still, or "".
func (w *sourceWatch) observe(topics []MirroredTopic, source extension.MirrorSource, now time.Time) string {
	ends := map[kafka.UUID][]int64{}
	for _, t := range topics {
		ends[t.ID] = nil // one that the source lacks stands still, so that difference reports it
	}
	for _, t := range source.Topics {
		ends[t.ID] = t.Ends
	}
	for _, t := range topics {
		before, seen := w.ends[t.ID]
		if seen && slices.Equal(before, ends[t.ID]) {
			continue
		}
		w.since = now
		// An end that was or is unknown, during an election, shows no write.
		if seen && !slices.Contains(before, -1) && !slices.Contains(ends[t.ID], -1) {
			w.moved = t.Topic
		}
	}
	w.ends = ends
	switch {
	case now.Sub(w.since) >= standStill:
		w.moved = ""
		return ""
	case w.moved != "":
		return fmt.Sprintf("the source still gets writes to topic %s; stop its producers", w.moved)
	}
	return fmt.Sprintf("the source's end offsets have not yet stood still for %v; allow more time", standStill)
}

// difference returns the first thing that a topic lacks of its source, or "".
func difference(topics []MirroredTopic, source extension.MirrorSource) string {
	byID := map[kafka.UUID]extension.SourceTopic{}
	for _, t := range source.Topics {
		byID[t.ID] = t
	}
	for _, t := range topics {
		original, exists := byID[t.ID]
		switch {
		case !exists:
			return fmt.Sprintf("the source does not show topic %s", t.Topic)
		case t.State != extension.MirrorFollowing:
			return fmt.Sprintf("topic %s is still %s", t.Topic, t.State)
		case !hasAllEnds(original, len(t.Leaders)):
			return fmt.Sprintf("topic %s has %d partitions here, and %d at the source", t.Topic, t.Partitions,
				original.Partitions)
		}
		for id, leader := range t.Leaders {
			partition := kafka.TopicPartition{Topic: t.Topic, Partition: leader.Partition}
			end, stableEnd, logEnd := original.Ends[id], original.StableEnds[id], original.LogEnds[id]
			switch {
			case min(end, stableEnd, logEnd) < 0:
				return fmt.Sprintf("the source does not return the end offset of %s; its leader may be down", partition)
			case stableEnd < end:
				return fmt.Sprintf("a transaction is open in %s at the source since offset %d; let its "+
					"producer finish, or wait for its timeout", partition, stableEnd)
			case logEnd > end:
				// The source may have acknowledged them with acks=1, and would commit them after the promotion.
				return fmt.Sprintf("%s has uncommitted records at the source from offset %d on; stop its producers, and wait "+
					"until its replicas are in sync", partition, end)
			case leader.LagRecords < 0:
				// Equal offsets do not show equal records, until the leader has compared its log with the source's.
				return fmt.Sprintf("%s is not being copied: %s", partition,
					cmp.Or(leader.Error, "its leader has yet to reach the source"))
			case leader.HighWatermark != end:
				return fmt.Sprintf("%s is mirrored up to offset %d, and the source ends at %d; allow more time",
					partition, leader.HighWatermark, end)
			}
		}
	}
	return ""
}

func hasAllEnds(t extension.SourceTopic, partitions int) bool {
	return len(t.Ends) == partitions && len(t.StableEnds) == partitions && len(t.LogEnds) == partitions
}

// describeResult waits for the ends of the mirrored records, and compares them with the source's and with commits.
func (p *promotion) describeResult(ctx context.Context, commits []GroupLag) error {
	endsKnown := func(m Mirrors) bool {
		topics, _ := p.requested(m)
		return !slices.ContainsFunc(topics, func(t MirroredTopic) bool { return !t.Promotion.Complete() })
	}
	mirrors, err := awaitMirrors(ctx, p.client, p.link, promotedTimeout, endsKnown)
	if err == nil && !p.options.Force {
		// A producer may have written between the last check and the promotion. The sync records that in the metadata.
		source, probeErr := p.probe(ctx, mirrors, true)
		if probeErr != nil {
			p.result.Unverified = probeErr.Error()
		}
		mirrors, err = DescribeMirrors(ctx, p.client, extension.MirrorQuery{Link: p.link})
		if len(p.options.Topics) == 0 && len(p.result.Problems) == 0 {
			// A call that had no topic left to promote has not seen the problems yet, and must not pass for a success.
			p.result.Problems = source.Problems
		}
	}
	if err != nil {
		return fmt.Errorf("the topics are promoted, but their state is unknown; see `stele mirror status`: %w", err)
	}
	topics, err := p.requested(mirrors)
	ends := map[kafka.TopicPartition]int64{} // of the partitions that this call has promoted
	for _, t := range topics {
		if t.Promotion == nil {
			continue // it was reversed meanwhile
		}
		p.result.Topics = append(p.result.Topics, t.MirrorTopic)
		for _, promoted := range t.Promotion.Partitions {
			partition := kafka.TopicPartition{Topic: t.Topic, Partition: promoted.Partition}
			if promoted.SourceEnd < 0 && !p.options.Force {
				p.result.Unverified = cmp.Or(p.result.Unverified,
					fmt.Sprintf("the source has not returned the end offset of %s", partition))
			}
			if seen, justPromoted := p.lastSeen[partition]; justPromoted {
				promoted.SourceEnd = max(promoted.SourceEnd, seen)
				ends[partition] = promoted.End
			}
			if promoted.Unmirrored() > 0 {
				p.result.Unmirrored = append(p.result.Unmirrored, UnmirroredRange{
					t.Topic, promoted.Partition, promoted.End, promoted.SourceEnd,
				})
			}
		}
	}
	for _, group := range commits {
		for _, commit := range group.Partitions {
			if end, promoted := ends[commit.TopicPartition()]; promoted && end >= 0 && commit.CommittedOffset > end {
				p.result.Lowered = append(p.result.Lowered, extension.LoweredOffset{
					Group: group.Group, Topic: commit.Topic, Partition: commit.Partition, From: commit.CommittedOffset,
					To: end,
				})
			}
		}
	}
	return err
}
