package mirror

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// lossTimeout bounds the wait for the promoted cluster to record what it lacks. Its link looks at least that often.
const lossTimeout = 10 * time.Second

// ReversedTopic is a topic that a failback has turned into a mirror.
type ReversedTopic struct {
	Topic string `json:"topic"`
	// Discarded has the records that this cluster had beyond those that the other one has mirrored, just before the
	// failback.
	Discarded []UnmirroredRange `json:"discarded"`
}

// A reversal is a writable topic of this cluster that the source has promoted.
type reversal struct {
	source extension.SourceTopic
	target mirrorTarget
}

// Reverse makes this cluster follow the Stele cluster that has promoted mirrors of its topics. They become
// read-only, truncate what the other cluster never got, and keep that as discarded records. It returns these topics,
// sorted.
//
// It creates or updates the link of spec. If spec has no bootstrap servers, it uses the existing link with that name as
// it is. Repeating it succeeds.
func Reverse(ctx context.Context, client *kgo.Client, spec MirrorSpec) ([]ReversedTopic, error) {
	return reverse(ctx, client, spec, nil, false)
}

// reverse is Reverse for the topics with some names, or for all topics if there are no names.
func reverse(ctx context.Context, client *kgo.Client, spec MirrorSpec, names []string, dryRun bool) ([]ReversedTopic, error) {
	viaBroker := func(probe extension.MirrorProbe) (extension.MirrorSource, error) {
		return probeSource(ctx, admin.ViaBootstrap(client), probe)
	}
	plan, err := planReversal(ctx, client, viaBroker, spec, names)
	if err != nil {
		return nil, err
	}
	if dryRun {
		return plan.topics, nil
	}
	if err := changeMirroredTopics(ctx, client, plan.change, plan.targets); err != nil {
		return nil, err
	}
	awaitLeaders(ctx, client, spec.Name)
	return plan.topics, nil
}

// notPromotedError says that the latest promotion, if any, was not in the other cluster.
type notPromotedError struct{ error }

// A reversalPlan is the change that reverses a link, and its effect on the topics.
type reversalPlan struct {
	change  extension.MirrorChange
	targets []mirrorTarget
	topics  []ReversedTopic
}

// A sourceReader returns the topics of a link's source, with their promotions.
type sourceReader func(extension.MirrorProbe) (extension.MirrorSource, error)

func planReversal(
	ctx context.Context, client *kgo.Client, readSource sourceReader, spec MirrorSpec, names []string,
) (*reversalPlan, error) {
	mirrors, err := Describe(ctx, client, extension.MirrorQuery{})
	if err = cmp.Or(err, mirrors.checkAllBrokersMirror()); err != nil {
		return nil, err
	}
	probe := extension.MirrorProbe{Link: spec.Name, Promotions: true}
	if len(spec.Bootstrap) > 0 {
		existing, _ := mirrors.Link(spec.Name) // without one, any cluster is accepted
		probe.Definition = spec.definition(existing.SourceClusterID)
	}
	source, err := readSource(probe)
	if err != nil {
		return nil, err
	}
	isLeftOut := func(t extension.SourceTopic) bool { return len(names) > 0 && !slices.Contains(names, t.Topic) }
	source.Topics = slices.DeleteFunc(source.Topics, isLeftOut)
	reversals, err := findReversals(ctx, client, mirrors, source)
	if err != nil {
		return nil, fmt.Errorf("nothing was changed: %w", err)
	}
	reversed, promotions, err := findTails(ctx, client, readSource, probe, reversals)
	if err != nil {
		return nil, fmt.Errorf("nothing was changed: %w", err)
	}
	change := extension.MirrorChange{Link: spec.Name, Action: extension.MirrorReverse, WholeLink: true}
	if probe.Definition != nil {
		change.Definition = spec.definition(source.ClusterID)
	}
	var targets []mirrorTarget
	for _, r := range reversals {
		r.target.SharedEnds = make([]int64, r.target.partitions) // 0 for a partition that was never mirrored
		for id, p := range promotions[r.source.Topic].Partitions {
			if id < len(r.target.SharedEnds) {
				r.target.SharedEnds[id] = p.End
			}
		}
		targets = append(targets, r.target)
	}
	return &reversalPlan{change: change, targets: targets, topics: reversed}, nil
}

// findReversals returns the topics to reverse. It fails if the source has promoted none, or if one cannot be reversed.
func findReversals(
	ctx context.Context, client *kgo.Client, mirrors Mirrors, source extension.MirrorSource,
) ([]reversal, error) {
	metadata, err := admin.RequestMetadata(ctx, admin.ViaBootstrap(client))
	if err != nil {
		return nil, admin.WrapError("list the topics", err)
	}
	partitions := map[[16]byte]int32{}
	for _, t := range metadata.Topics {
		partitions[t.TopicID] = int32(len(t.Partitions))
	}
	states := map[[16]byte]extension.MirrorTopic{}
	for _, t := range mirrors.Topics {
		states[t.ID] = t.MirrorTopic
	}
	var reversals []reversal
	anyPromoted := false
	for _, t := range source.Topics {
		if t.Mirror == nil || t.Mirror.Promotion == nil || t.Mirror.SourceClusterID != mirrors.clusterID {
			continue
		}
		anyPromoted = true
		count, exists := partitions[t.ID]
		state, wasMirrored := states[t.ID]
		promotedFromSource := state.Promotion != nil && state.SourceClusterID == source.ClusterID
		switch {
		case !exists: // the link creates it
		case wasMirrored && state.Promotion == nil: // it is a mirror already
		case promotedFromSource && state.Promotion.LeaderEpoch > t.Mirror.Promotion.LeaderEpoch:
			return nil, notPromotedError{fmt.Errorf("this cluster has promoted topic %s later than the source did, so it has "+
				"the current records; run the command at the other cluster", t.Topic)}
		case count > t.Partitions:
			return nil, fmt.Errorf("topic %s has %d partitions here and %d at the source, and a topic cannot "+
				"shrink; first run `stele topic alter %[1]s --partitions %[2]d` at the source", t.Topic, count,
				t.Partitions)
		default:
			target := extension.MirrorTarget{ID: t.ID, StateEpoch: state.StateEpoch, SourceEpoch: t.LeaderEpoch}
			reversals = append(reversals, reversal{t, mirrorTarget{target, count}})
		}
	}
	if !anyPromoted {
		return nil, notPromotedError{fmt.Errorf("the cluster %s has promoted no mirror of this cluster's topics that the link "+
			"selects and may describe; promote them there first, and run this command at their old source",
			source.ClusterID)}
	}
	return reversals, nil
}

// findTails returns what the reversals will discard, and the source's promotions by topic. It gives the source some
// time to record that as its loss, because afterwards no end offset here shows it any more.
func findTails(
	ctx context.Context, client *kgo.Client, readSource sourceReader, probe extension.MirrorProbe, reversals []reversal,
) ([]ReversedTopic, map[string]*extension.MirrorPromotion, error) {
	if len(reversals) == 0 {
		return []ReversedTopic{}, nil, nil
	}
	var names []string
	for _, r := range reversals {
		names = append(names, r.source.Topic)
	}
	ends, err := admin.ListOffsets(ctx, kadm.NewClient(client).ListEndOffsets, names...)
	if err = cmp.Or(err, ends.Error()); err != nil {
		return nil, nil, admin.WrapError("list the end offsets of this cluster", err)
	}
	promotions := map[string]*extension.MirrorPromotion{}
	for _, r := range reversals {
		promotions[r.source.Topic] = r.source.Mirror.Promotion
	}
	reversed, recorded := compareEnds(names, ends, promotions)
	if recorded {
		return reversed, promotions, nil
	}
	for range admin.Attempts(ctx, lossTimeout) {
		source, _ := readSource(probe) // after a failure, the next pass tries again
		for _, t := range source.Topics {
			if promotions[t.Topic] != nil && t.Mirror != nil && t.Mirror.Promotion != nil {
				promotions[t.Topic] = t.Mirror.Promotion
			}
		}
		reversed, recorded = compareEnds(names, ends, promotions)
		if recorded {
			break
		}
	}
	return reversed, promotions, nil
}

// compareEnds returns the records of topics that lie beyond the ends of their promotions, and whether those know of
// them all.
func compareEnds(
	topics []string, ends kadm.ListedOffsets, promotions map[string]*extension.MirrorPromotion,
) (reversed []ReversedTopic, recorded bool) {
	recorded = true
	for _, name := range topics {
		topic := ReversedTopic{Topic: name, Discarded: []UnmirroredRange{}}
		for id, end := range ends[name] {
			// A partition that the promotion does not list was never mirrored.
			promoted := extension.PromotedPartition{End: 0, SourceEnd: -1}
			if listed := promotions[name].Partitions; int(id) < len(listed) {
				promoted = listed[id]
			}
			if promoted.End < 0 {
				recorded = false
			} else if end.Offset > promoted.End {
				topic.Discarded = append(topic.Discarded, UnmirroredRange{name, id, promoted.End, end.Offset})
				recorded = recorded && promoted.SourceEnd >= end.Offset
			}
		}
		slices.SortFunc(topic.Discarded, func(a, b UnmirroredRange) int { return cmp.Compare(a.Partition, b.Partition) })
		reversed = append(reversed, topic)
	}
	return reversed, recorded
}
