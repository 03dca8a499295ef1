package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// This file has the steps of a planned promotion. They run in the client, which keeps no state: repeating the call
// continues a promotion that was interrupted. See docs/design/switchover.md.

const (
	// DefaultPromoteTimeout is the default of PromoteOptions.Timeout. It is below the minute for which a Java producer
	// waits by default (max.block.ms).
	DefaultPromoteTimeout = 30 * time.Second
	// promotedTimeout bounds the wait for the leaders to say where the mirrored records end.
	promotedTimeout = 10 * time.Second
	// maxLagAtStop is the lag above which the source is not stopped yet, because its applications would wait that long.
	maxLagAtStop = 3 * time.Second
)

// A SourceConnector returns a client for a Stele source, given the bootstrap servers of the link. The client needs ALTER
// and DESCRIBE on that cluster, DESCRIBE on its topics and groups, and the option Software. The caller of the connector closes it.
type SourceConnector func(bootstrap []string) (*kgo.Client, error)

// PromoteOptions configures a planned promotion.
type PromoteOptions struct {
	// Topics names the topics to promote. If it is empty, the whole link is promoted.
	Topics []string
	// Timeout bounds the wait for the clusters to become equal. 0 means DefaultPromoteTimeout.
	Timeout time.Duration
	// Source is required if the source is Stele, unless Silence is set.
	Source SourceConnector
	// Silence, if it is positive, is how long the source must get no write. It then stays writable even if it is Stele.
	// By default, that time follows from each topic's recent writes.
	Silence time.Duration
	// Progress is told what the call waits for. It may be nil.
	Progress func(waitsFor string)
}

// MirrorPromoted is the result of a planned promotion.
type MirrorPromoted struct {
	// Topics has the requested topics, sorted by name, including those that were promoted already. Each has a
	// Promotion. Its ends are -1 for the partitions whose leaders have not reported them in time.
	Topics []extension.MirrorTopic `json:"topics"`
	// Comparison is the last one before the promotion. It has no topics if all were promoted already.
	Comparison MirrorComparison `json:"comparison"`
	// Unmirrored has the records that the source has beyond the mirrored ones.
	Unmirrored []UnmirroredRange `json:"unmirrored"`
	// Unverified is why the end offsets of a source that is still writable could not be checked again afterwards.
	Unverified string `json:"unverified,omitempty"`
}

// UnmirroredRange has the offsets [From, To) of a partition that the old source has, and the promoted cluster never
// got.
type UnmirroredRange struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	From      int64  `json:"from"`
	To        int64  `json:"to"`
}

// promotion is one planned promotion, or its preview.
type promotion struct {
	client   *kgo.Client
	name     string // Of the link
	options  PromoteOptions
	deadline time.Time
	// isSwitchover is set if all applications of the source move, without a restart.
	isSwitchover bool

	// These are from the latest call of refresh. The requested topics are in pending, promoted or kept.
	mirrors           Mirrors
	link              extension.MirrorLinkStatus
	pending, promoted []MirroredTopic
	kept              []string

	// source is nil unless the source is to be stopped. Otherwise watch finds out whether its producers have stopped.
	source *handover
	watch  sourceWatch
	// startsDifferSince is when the mirror was first seen to have records that the source has deleted.
	startsDifferSince time.Time
}

// newPromotion does no IO. The caller must close the result.
func newPromotion(client *kgo.Client, link string, options PromoteOptions) *promotion {
	options.Timeout = cmp.Or(options.Timeout, DefaultPromoteTimeout)
	if options.Progress == nil {
		options.Progress = func(string) {}
	}
	return &promotion{
		client: client, name: link, options: options, deadline: time.Now().Add(options.Timeout + options.Silence),
	}
}

func (p *promotion) close() {
	if p.source != nil {
		p.source.client.Close()
	}
}

// Promote makes mirrored topics writable without losing anything. Repeating it succeeds.
//
// It makes a Stele source read-only, and waits for the producers of any other source to stop. It then compares the
// clusters. If they do not become equal in time, it makes the source writable again, and the error wraps a
// *DifferenceError. The same happens if ctx ends.
func Promote(
	ctx context.Context, client *kgo.Client, link string, options PromoteOptions,
) (MirrorPromoted, error) {
	p := newPromotion(client, link, options)
	defer p.close()
	comparison, err := p.run(ctx)
	if err != nil {
		return MirrorPromoted{}, err
	}
	result, err := p.verify(ctx, comparison)
	if err == nil && p.mirrors.hasStaleBroker {
		// A reversal that follows at once may ask that broker, and would find no promoted topic.
		awaitLeaders(ctx, client, link)
	}
	return result, err
}

// PreviewPromotion compares the clusters once, as Promote does, and changes nothing.
func PreviewPromotion(
	ctx context.Context, client *kgo.Client, link string, options PromoteOptions,
) (MirrorComparison, error) {
	p := newPromotion(client, link, options)
	defer p.close()
	return p.compare(ctx, everything)
}

// refresh reads the state of the link.
func (p *promotion) refresh(ctx context.Context) error {
	mirrors, err := Describe(ctx, p.client, extension.MirrorQuery{Link: p.name})
	if err != nil {
		return err
	}
	p.link, err = mirrors.Link(p.name)
	if err != nil {
		return err
	}
	requested, err := mirrors.selectTopics(p.name, p.options.Topics, func(MirroredTopic) bool { return true })
	p.mirrors, p.pending, p.promoted, p.kept = mirrors, nil, nil, nil
	for _, t := range requested {
		switch {
		case t.Promotion != nil:
			p.promoted = append(p.promoted, t)
		case t.Kept() && p.isWholeLink():
			p.kept = append(p.kept, t.Topic)
		default:
			p.pending = append(p.pending, t)
		}
	}
	return err
}

func (p *promotion) isWholeLink() bool { return len(p.options.Topics) == 0 }

// probe sends a probe to the broker that runs the link.
func (p *promotion) probe(ctx context.Context, probe extension.MirrorProbe) (extension.MirrorSource, error) {
	probe.Link = p.name
	return probeSource(ctx, p.client.Broker(int(p.link.Broker)), probe)
}

// run promotes the pending topics, and returns the comparison that has allowed it.
func (p *promotion) run(ctx context.Context) (MirrorComparison, error) {
	comparison, err := p.awaitEqual(ctx)
	if err != nil {
		return comparison, p.giveUp(ctx, err)
	}
	if err := p.commit(ctx); err != nil {
		// The controller may have promoted some topics or all, so the source must stay as it is.
		return comparison, fmt.Errorf("the promotion is unfinished; repeat the command, or undo it with `stele mirror "+
			"follow %s`: %w", p.name, err)
	}
	return comparison, nil
}

// awaitEqual returns once nothing is written at the source any more, and promoting the pending topics loses nothing.
func (p *promotion) awaitEqual(ctx context.Context) (comparison MirrorComparison, err error) {
	depth := everything
	for range admin.Attempts(ctx, time.Until(p.deadline)) {
		var isEqual bool
		comparison, isEqual, err = p.checkEqual(ctx, depth)
		if isEqual || err != nil {
			return comparison, err
		}
		p.options.Progress((&DifferenceError{comparison}).Error())
		depth = recordsOnly
	}
	return comparison, cmp.Or[error](ctx.Err(), &DifferenceError{comparison})
}

// checkEqual compares the clusters, and stops the source when the mirror is close behind. isEqual is false, without an
// error, for a difference that the link can remove by itself.
func (p *promotion) checkEqual(ctx context.Context, depth comparisonDepth) (_ MirrorComparison, isEqual bool, _ error) {
	// Each further pass follows a step that needs no wait.
	for ; ; depth = everythingAfterSync {
		comparison, err := p.compare(ctx, depth)
		if err != nil {
			return comparison, false, err
		}
		mustStopSource := p.source != nil && !p.source.hasStopped(p.pending)
		switch {
		case comparison.NeedsOperator():
			return comparison, false, &DifferenceError{comparison}
		case mustStopSource && comparison.reachedSource && !slices.ContainsFunc(p.pending, isFarBehind):
			// This happens again if the link finds another topic meanwhile.
			if err := p.stopSource(ctx); err != nil {
				return comparison, false, err
			}
		case mustStopSource || len(comparison.Blocking()) > 0:
			return comparison, false, nil
		case depth == everythingAfterSync || len(p.pending) == 0:
			return comparison, true, nil
		}
	}
}

func isFarBehind(t MirroredTopic) bool {
	return t.State != extension.MirrorFollowing || t.LagMs < 0 || t.LagMs > maxLagAtStop.Milliseconds()
}

// stopSource makes the pending topics read-only at the source.
func (p *promotion) stopSource(ctx context.Context) error {
	if p.source.attempt == 0 {
		begun, err := newAttempt(ctx, p.client, p.name)
		if err != nil {
			return err
		}
		p.source.attempt = begun.Attempt
	}
	if err := p.source.stop(ctx, p.pending, p.isSwitchover, p.deadline); err != nil {
		return fmt.Errorf("at the source: %w", err)
	}
	p.startsDifferSince = time.Time{} // applications could delete further records until now
	if len(p.source.transactions) > 0 {
		return p.awaitTransactionTopic(ctx)
	}
	return nil
}

// giveUp makes the source writable again after a failure, and returns the error for the operator.
func (p *promotion) giveUp(ctx context.Context, cause error) error {
	if p.source == nil || !p.source.mayHold(p.pending) {
		return fmt.Errorf("nothing was promoted: %w", cause)
	}
	if err := p.reopenSource(ctx); err != nil {
		return fmt.Errorf("nothing was promoted: %w. The source may still reject writes (%v); repeat the command, or run "+
			"`stele mirror follow %s`, or if this cluster is lost, `stele mirror resume --applications` at the source", cause, err, p.name)
	}
	return fmt.Errorf("nothing was promoted, and the source accepts writes again: %w", cause)
}

// reopenSource lets the source accept writes to all topics that are not promoted. It goes on if ctx has ended.
func (p *promotion) reopenSource(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	// From here on no request that is under way, of this command or of another, can promote one of those topics.
	begun, err := newAttempt(ctx, p.client, p.name)
	if err != nil || len(begun.Unpromoted) == 0 {
		return err
	}
	p.source.attempt = begun.Attempt
	return p.source.send(ctx, extension.HandoverCancel, begun.Unpromoted, true)
}

// commit asks the controller to promote the pending topics.
func (p *promotion) commit(ctx context.Context) error {
	promotesLink := p.isWholeLink() && p.link.State != extension.MirrorPromoted
	if len(p.pending) == 0 && !promotesLink {
		return nil
	}
	change := extension.MirrorChange{Link: p.name, Action: extension.MirrorPromote, WholeLink: p.isWholeLink()}
	targets := targetsOf(p.pending)
	if p.source != nil {
		change.Attempt = p.source.attempt
		for i, t := range p.pending {
			targets[i].SourceEnds = p.source.endsOf(t)
		}
	}
	if p.isSwitchover {
		change.Switchover, change.CoordinatorEpoch = true, p.source.coordinatorEpoch
	}
	if change.Attempt == 0 {
		begun, err := newAttempt(ctx, p.client, p.name)
		if err != nil {
			return err
		}
		change.Attempt = begun.Attempt
	}
	return changeMirroredTopics(ctx, p.client, change, targets)
}

// awaitPromoted gives the leaders some time to say where the mirrored records end. It fails if a topic is not promoted.
func (p *promotion) awaitPromoted(ctx context.Context) error {
	errNoEnd := errors.New("a leader has yet to report its end")
	err := awaitSuccess(ctx, time.Now().Add(promotedTimeout), func() error {
		if err := p.refresh(ctx); err != nil {
			return fmt.Errorf("the topics are promoted, but their state is unknown; repeat the command: %w", err)
		}
		if len(p.pending) > 0 {
			// The link can create another topic until it is promoted itself.
			return fmt.Errorf("the promotion is unfinished, because topic %s is still %s; repeat the command",
				p.pending[0].Topic, p.pending[0].State)
		}
		if slices.ContainsFunc(p.promoted, func(t MirroredTopic) bool { return !t.Promotion.Complete() }) {
			return errNoEnd
		}
		return nil
	})
	if errors.Is(err, errNoEnd) {
		return nil // the result shows those partitions
	}
	return err
}

// verify compares the ends of the mirrored records with the source's, after the promotion.
func (p *promotion) verify(ctx context.Context, comparison MirrorComparison) (MirrorPromoted, error) {
	result := MirrorPromoted{Topics: []extension.MirrorTopic{}, Comparison: comparison, Unmirrored: []UnmirroredRange{}}
	if err := p.awaitPromoted(ctx); err != nil {
		return result, err
	}
	if mayGrow := p.source == nil || !p.source.hasStopped(p.promoted); mayGrow && !p.isSwitchover {
		// A producer may have written since the comparison. The sync records that in the metadata.
		_, probeErr := p.probe(ctx, extension.MirrorProbe{Sync: true})
		if err := cmp.Or(probeErr, p.refresh(ctx)); err != nil {
			result.Unverified = err.Error()
		}
	}
	for _, t := range p.promoted {
		result.Topics = append(result.Topics, t.MirrorTopic)
		for _, promoted := range t.Promotion.Partitions {
			if promoted.SourceEnd < 0 && result.Unverified == "" {
				partition := kafka.TopicPartition{Topic: t.Topic, Partition: promoted.Partition}
				result.Unverified = fmt.Sprintf("the source has not returned the end offset of %s", partition)
			}
			if promoted.Unmirrored() > 0 {
				result.Unmirrored = append(result.Unmirrored, UnmirroredRange{
					t.Topic, promoted.Partition, promoted.End, promoted.SourceEnd,
				})
			}
		}
	}
	return result, nil
}
