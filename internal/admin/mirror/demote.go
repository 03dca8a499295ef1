package mirror

import (
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// MirrorDemoted is the result of Demote.
type MirrorDemoted struct {
	// Demoted names the topics that follow again.
	Demoted []string `json:"demoted"`
	// ReopensSource is set if the source had stopped its writes, and accepts them again.
	ReopensSource bool `json:"reopensSource"`
}

// Demote undoes a promotion, whether it was finished or interrupted: the promoted topics follow their source again,
// and a Stele source accepts writes again. It fails if any of the topics has got records in this cluster, or if the source
// cannot be reached. Repeating it succeeds. With dryRun it changes nothing. It ignores options.Silence.
func Demote(
	ctx context.Context, client *kgo.Client, link string, options PromoteOptions, dryRun bool,
) (MirrorDemoted, error) {
	p := newPromotion(client, link, options)
	defer p.close()
	result := MirrorDemoted{Demoted: []string{}}
	source, err := p.checkDemotion(ctx)
	if err != nil {
		return result, fmt.Errorf("nothing was changed: %w", err)
	}
	var sourceErr error
	if source.IsStele {
		sourceErr = p.connectSource(ctx)
	}
	// Whoever has promoted with --silence may have no administrator's credentials for the source, and needs none.
	needsSource := source.HasHandover ||
		slices.ContainsFunc(p.promoted, func(t MirroredTopic) bool { return t.Promotion.StoppedSource })
	if sourceErr != nil && needsSource {
		return result, fmt.Errorf("nothing was changed: %w", sourceErr)
	}
	for _, t := range p.promoted {
		result.Demoted = append(result.Demoted, t.Topic)
	}
	result.ReopensSource = p.source != nil && p.source.mayHold(slices.Concat(p.pending, p.promoted))
	if dryRun {
		return result, nil
	}
	if len(p.promoted) > 0 {
		if err := p.demote(ctx); err != nil {
			return result, err
		}
	}
	if result.ReopensSource {
		if err := p.reopenSource(ctx); err != nil {
			return result, fmt.Errorf("the topics follow, but the source may still reject writes; repeat the command: %w", err)
		}
	}
	return result, nil
}

func errWrittenHere(partition kafka.TopicPartition) error {
	return fmt.Errorf("%s has got records since its promotion, which the source lacks; keep using this cluster, and run "+
		"the command at the other cluster, or choose other topics with --topic", partition)
}

// checkDemotion runs the checks that do not hold up any producer.
func (p *promotion) checkDemotion(ctx context.Context) (source extension.MirrorSource, err error) {
	if err := p.refresh(ctx); err != nil {
		return source, err
	}
	if source, err = p.probe(ctx, extension.MirrorProbe{Ends: true}); err != nil {
		return source, err
	}
	originals := map[kafka.UUID]extension.SourceTopic{}
	for _, t := range source.Topics {
		originals[t.ID] = t
	}
	ends := offsetsAt(ctx, p.client, eachPartition(p.promoted, admin.AtHighWatermark))
	for _, t := range p.promoted {
		original, exists := originals[t.ID]
		switch {
		case !exists:
			return source, fmt.Errorf("the source no longer has topic %s; choose other topics with --topic", t.Topic)
		case original.LeaderEpoch > t.Promotion.LeaderEpoch:
			return source, fmt.Errorf("the source has reversed topic %s; to go back there, promote or switch over the "+
				"link of that cluster", t.Topic)
		case int(t.Partitions) > min(len(t.Promotion.Partitions), len(original.Ends)):
			return source, fmt.Errorf("topic %s has got partitions since its promotion, and a topic cannot shrink", t.Topic)
		}
		for id, promoted := range t.Promotion.Partitions[:t.Partitions] {
			partition := kafka.TopicPartition{Topic: t.Topic, Partition: promoted.Partition}
			switch {
			case promoted.End < 0 || original.Ends[id] < 0:
				return source, fmt.Errorf("%s has no leader in one of the clusters; try again when it has", partition)
			case original.Ends[id] < promoted.End:
				return source, fmt.Errorf("the source has lost records of %s that this cluster has; keep using this cluster",
					partition)
			case ends[partition] > promoted.End && !t.Promotion.Forced: // which appends transaction markers
				return source, errWrittenHere(partition)
			}
		}
	}
	return source, nil
}

// demote turns the promoted topics into mirrors. It stops their writes first, because a record that arrived between the
// check and the change would be removed.
func (p *promotion) demote(ctx context.Context) error {
	begun, err := newAttempt(ctx, p.client, p.name)
	if err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}
	here := &handover{
		client: p.client, id: extension.HandoverID{To: p.link.SourceClusterID, Link: p.name, Demotes: true},
		progress: p.options.Progress, attempt: begun.Attempt,
	}
	err = here.stop(ctx, p.promoted, false, p.deadline)
	for _, t := range p.promoted {
		for id := range t.Partitions {
			partition := kafka.TopicPartition{Topic: t.Topic, Partition: id}
			if err == nil && here.partitions[partition].WrittenSincePromotion {
				err = errWrittenHere(partition)
			}
		}
	}
	if err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
		defer cancel()
		if cancelErr := here.send(ctx, extension.HandoverCancel, idsOf(p.promoted), false); cancelErr != nil {
			return fmt.Errorf("nothing was changed: %w. The topics may reject writes (%v); `stele mirror resume --applications` ends that",
				err, cancelErr)
		}
		return fmt.Errorf("nothing was changed: %w", err)
	}
	change := extension.MirrorChange{Link: p.name, Action: extension.MirrorDemote, Attempt: begun.Attempt}
	if err := changeMirroredTopics(ctx, p.client, change, targetsOf(p.promoted)); err != nil {
		return fmt.Errorf("the promotion is not undone yet, and the topics reject writes; repeat the command: %w", err)
	}
	awaitLeaders(ctx, p.client, p.name)
	return nil
}
