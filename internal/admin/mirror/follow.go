package mirror

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Followed is the result of Follow.
type Followed struct {
	// Reversed has the topics that the source has promoted. If there are any, nothing else has changed.
	Reversed []ReversedTopic `json:"reversed,omitempty"`
	MirrorDemoted
	// Failed has the topics that had failed, and now give up what the source lacks.
	Failed []extension.MirrorTopic `json:"failed,omitempty"`
}

// Follow makes topics mirrors of the source of spec again, by Reverse, Demote or a rewind. It creates or updates the link.
// options are as for Demote. Repeating it succeeds. With dryRun it changes nothing.
func Follow(ctx context.Context, client *kgo.Client, spec MirrorSpec, options PromoteOptions, dryRun bool) (f Followed, _ error) {
	mirrors, err := Describe(ctx, client, extension.MirrorQuery{Link: spec.Name})
	if err != nil {
		return f, err
	}
	link, missing := mirrors.Link(spec.Name)
	probe := extension.MirrorProbe{Link: spec.Name, Definition: spec.definition(link.SourceClusterID), Ends: true}
	source, err := probeSource(ctx, admin.ViaBootstrap(client), probe)
	if err != nil {
		return f, err
	}
	if source.IsStele || missing != nil {
		f.Reversed, err = reverse(ctx, client, spec, options.Topics, dryRun)
		_, isStillSource := errors.AsType[notPromotedError](err)
		if missing != nil || len(f.Reversed) > 0 || (err != nil && !isStillSource) {
			return f, err
		}
	}
	if !dryRun {
		if err := Update(ctx, client, spec); err != nil {
			return f, err
		}
	}
	f.MirrorDemoted, err = Demote(ctx, client, spec.Name, options, dryRun)
	if err != nil {
		return f, err
	}
	var stopped []string
	for _, t := range mirrors.Topics {
		isRequested := len(options.Topics) == 0 || slices.Contains(options.Topics, t.Topic)
		hasFailed := t.Failure != nil && !t.Kept()
		if isRequested && hasFailed {
			f.Failed = append(f.Failed, t.MirrorTopic)
		}
		if isRequested && (hasFailed || t.State == extension.MirrorPaused || t.State == extension.MirrorPromoting) {
			stopped = append(stopped, t.Topic)
		}
	}
	if len(stopped) > 0 && !dryRun {
		_, err = Resume(ctx, client, spec.Name, stopped, true)
	}
	if err == nil && link.State == extension.MirrorPaused && len(options.Topics) == 0 && !dryRun {
		_, err = Resume(ctx, client, spec.Name, nil, false)
	}
	return f, err
}

// PreviewNewLink returns what Follow would do through a link that does not exist yet, and changes neither cluster. It reads the
// source with options.Source, so the link needs no login there yet. It does not show whether the brokers can reach the source.
func PreviewNewLink(ctx context.Context, client *kgo.Client, spec MirrorSpec, options PromoteOptions) (Followed, error) {
	sourceClient, err := options.Source(spec.Bootstrap)
	if err != nil {
		return Followed{}, fmt.Errorf("contact the source of the link %s: %w", spec.Name, err)
	}
	defer sourceClient.Close()
	directly := func(extension.MirrorProbe) (extension.MirrorSource, error) {
		return describeMirroredTopics(ctx, sourceClient, spec.Topics)
	}
	plan, err := planReversal(ctx, client, directly, spec, options.Topics)
	if err != nil {
		return Followed{}, err
	}
	return Followed{Reversed: plan.topics}, nil
}

// describeMirroredTopics returns those topics of a cluster that are or were mirrors, and that a link's pattern selects.
// Their leader epochs are unknown.
func describeMirroredTopics(ctx context.Context, client *kgo.Client, pattern string) (source extension.MirrorSource, _ error) {
	selects, err := metadata.MirrorTopicFilter(pattern)
	if err != nil {
		return source, err
	}
	mirrors, err := Describe(ctx, client, extension.MirrorQuery{})
	if err != nil {
		return source, err
	}
	source.ClusterID = mirrors.clusterID
	for _, t := range mirrors.Topics {
		if selects(t.Topic) {
			described := extension.SourceTopic{Topic: t.Topic, ID: t.ID, Partitions: t.Partitions, LeaderEpoch: -1, Mirror: &t.MirrorTopic}
			source.Topics = append(source.Topics, described)
		}
	}
	return source, nil
}
