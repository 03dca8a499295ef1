package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// This file has the operations on mirror links. Those that change something need ALTER and DESCRIBE on the cluster, and
// DESCRIBE on the topics. See docs/design/mirroring.md.

// MirrorSpec describes a link.
type MirrorSpec struct {
	Name string
	extension.MirrorSettings
	// Properties are the client properties for the source, from sourcedial.Pack. If it is nil, an existing link keeps
	// its own, and then accepts no new address.
	Properties map[string]string
}

func (s MirrorSpec) definition(sourceClusterID string) *extension.MirrorDefinition {
	return &extension.MirrorDefinition{
		MirrorSettings: s.MirrorSettings, SourceClusterID: sourceClusterID, Properties: s.Properties,
	}
}

// Mirrors is the state of a cluster's links and mirrored topics.
type Mirrors struct {
	// Links and Topics are sorted by name. Topics can include promoted ones whose link was deleted.
	Links  []extension.MirrorLinkStatus `json:"links"`
	Topics []MirroredTopic              `json:"topics"`
	// Handovers has the writes that this cluster has stopped for other clusters.
	Handovers []extension.HandoverStatus `json:"handovers,omitempty"`
	// Missing lists the running brokers that did not respond.
	Missing []error `json:"-"`

	clusterID string
	// hasStaleBroker is true if a broker that responded has yet to apply the latest state of a topic.
	hasStaleBroker bool
}

// MirroredTopic is a mirrored or promoted topic, with the views of its leaders.
type MirroredTopic struct {
	extension.MirrorTopic
	// LagRecords is the sum, and LagMs the maximum, over the partitions. Both are -1 if that of any partition is
	// unknown.
	LagRecords int64 `json:"lagRecords"`
	LagMs      int64 `json:"lagMs"`
	// Leaders is indexed by partition. A partition whose leader did not respond has unknown values and an Error.
	Leaders []extension.MirrorPartition `json:"partitions"`
}

const (
	// mirrorPartitionsPerRequest keeps a change below the controller's limit on records.
	mirrorPartitionsPerRequest = kafka.MaxRecordsPerRequest / 2
)

// Describe asks every running broker for its view of mirroring. It lists only the topics on which the client has
// DESCRIBE, and links only with DESCRIBE on the cluster. It fails if no broker responds.
func Describe(ctx context.Context, client *kgo.Client, query extension.MirrorQuery) (Mirrors, error) {
	views, err := admin.AskBrokers(ctx, client, "describe the mirrors of",
		func(ctx context.Context, b *kgo.Broker) (extension.MirrorStatus, error) {
			return call.MirrorStatus.Send(ctx, admin.Reconnecting(b), query)
		})
	if err = cmp.Or(err, views.AllFailed()); err != nil {
		return Mirrors{}, err
	}
	if len(views.Values) == 0 {
		return Mirrors{}, errors.New("describe the mirrors: no broker is active")
	}
	mirrors := Merge(views.Values)
	mirrors.Missing, mirrors.clusterID = views.Missing, views.ClusterID
	return mirrors, nil
}

// Merge combines the views of some brokers. Where they disagree, the one with the latest metadata counts.
func Merge(views []extension.MirrorStatus) Mirrors {
	mirrors := Mirrors{Links: []extension.MirrorLinkStatus{}, Topics: []MirroredTopic{}}
	if len(views) == 0 {
		return mirrors
	}
	views = slices.SortedStableFunc(slices.Values(views), func(a, b extension.MirrorStatus) int {
		return cmp.Compare(a.MetadataOffset, b.MetadataOffset)
	})
	leaders := map[kafka.TopicIDPartition]extension.MirrorPartition{}
	syncs := map[string]*extension.MirrorSync{}
	points := map[string]*extension.MirrorPointStatus{}
	for _, view := range views {
		for _, p := range view.Partitions {
			leaders[kafka.TopicIDPartition{TopicID: p.TopicID, Partition: p.Partition}] = p
		}
		for _, link := range view.Links {
			syncs[link.Name] = cmp.Or(link.Sync, syncs[link.Name])
			points[link.Name] = cmp.Or(link.Point, points[link.Name])
		}
	}
	latest := views[len(views)-1]
	mirrors.hasStaleBroker = !maps.Equal(stateEpochs(views[0]), stateEpochs(latest))
	mirrors.Handovers = latest.Handovers
	for _, link := range latest.Links {
		link.Sync, link.Point = syncs[link.Name], points[link.Name]
		mirrors.Links = append(mirrors.Links, link)
	}
	for _, t := range latest.Topics {
		mirrors.Topics = append(mirrors.Topics, withLeaders(t, leaders))
	}
	slices.SortFunc(mirrors.Topics, func(a, b MirroredTopic) int { return strings.Compare(a.Topic, b.Topic) })
	return mirrors
}

// stateEpochs returns the state epoch of each topic in a broker's view, by topic ID.
func stateEpochs(view extension.MirrorStatus) map[kafka.UUID]int32 {
	epochs := map[kafka.UUID]int32{}
	for _, t := range view.Topics {
		epochs[t.ID] = t.StateEpoch
	}
	return epochs
}

func withLeaders(t extension.MirrorTopic, leaders map[kafka.TopicIDPartition]extension.MirrorPartition) MirroredTopic {
	topic := MirroredTopic{MirrorTopic: t}
	lagKnown := true
	for id := range t.Partitions {
		p, responded := leaders[kafka.TopicIDPartition{TopicID: t.ID, Partition: id}]
		if !responded {
			p = extension.MirrorPartition{
				Topic: t.Topic, TopicID: t.ID, Partition: id, State: t.State, StateEpoch: -1, HighWatermark: -1,
				SourceEnd:  -1,
				SourceSeen: -1, SourceEpoch: -1, Error: "the partition has no leader, or its leader did not respond",
			}
		}
		// A leader that has yet to learn that its topic has stopped would still show the lag from before.
		hasStopped := t.State == extension.MirrorFailed || t.State == extension.MirrorPromoted
		if hasStopped || p.StateEpoch != t.StateEpoch {
			p.LagRecords, p.LagMs = -1, -1
		}
		lagKnown = lagKnown && p.LagRecords >= 0
		topic.LagRecords += p.LagRecords
		topic.LagMs = max(topic.LagMs, p.LagMs)
		topic.Leaders = append(topic.Leaders, p)
	}
	if !lagKnown {
		topic.LagRecords, topic.LagMs = -1, -1
	}
	return topic
}

// Link returns a link by name, or an error that says that there is none.
func (m Mirrors) Link(name string) (extension.MirrorLinkStatus, error) {
	for _, link := range m.Links {
		if link.Name == name {
			return link, nil
		}
	}
	return extension.MirrorLinkStatus{}, fmt.Errorf("there is no link %s; `stele mirror status` lists the links", name)
}

// selectTopics returns the named topics, or if there are no names, those of the link that wanted accepts. m must be the
// result of a query for that link.
func (m Mirrors) selectTopics(
	name string, names []string, wanted func(MirroredTopic) bool,
) (topics []MirroredTopic, err error) {
	for _, topic := range slices.Compact(slices.Sorted(slices.Values(names))) {
		at := slices.IndexFunc(m.Topics, func(t MirroredTopic) bool { return t.Topic == topic })
		if at < 0 {
			return nil, fmt.Errorf("topic %s is not mirrored by the link %s; `stele mirror status %[2]s` "+
				"lists those that are", topic, name)
		}
		topics = append(topics, m.Topics[at])
	}
	if len(names) > 0 {
		return topics, nil
	}
	link, err := m.Link(name)
	for _, t := range m.Topics {
		if t.SourceClusterID == link.SourceClusterID && wanted(t) {
			topics = append(topics, t)
		}
	}
	return topics, err
}

// checkAllBrokersMirror returns an error if a running broker does not know mirrors. It would accept writes to them.
func (m Mirrors) checkAllBrokersMirror() error {
	for _, err := range m.Missing {
		if errors.Is(err, admin.ErrNotSupported) {
			return fmt.Errorf("%w; migrate all nodes to Stele first", err)
		}
	}
	return nil
}

// UnconfirmedError is the failure of a change that the controller has neither confirmed nor rejected for good, as after a timeout. The
// change may have been committed, or may be committed later.
type UnconfirmedError struct{ error }

// Unwrap returns the failure of the request.
func (e UnconfirmedError) Unwrap() error { return e.error }

// changeMirror sends one request to the controller.
func changeMirror(ctx context.Context, client *kgo.Client, change extension.MirrorChange) error {
	what := fmt.Sprintf("%s the link %s", change.Action, change.Link)
	_, err := call.ChangeMirror.Send(ctx, client, change)
	rejection, hasResponse := errors.AsType[*kerr.Error](err)
	if isDecided := err == nil || (hasResponse && !rejection.Retriable); isDecided {
		return admin.WrapError(what, err)
	}
	return UnconfirmedError{admin.WrapError(what, err)}
}

// A mirrorTarget is a topic to change, with its size.
type mirrorTarget struct {
	extension.MirrorTarget
	partitions int32
}

func targetsOf(topics []MirroredTopic) (targets []mirrorTarget) {
	for _, t := range topics {
		targets = append(targets, mirrorTarget{extension.MirrorTarget{ID: t.ID, StateEpoch: t.StateEpoch}, t.Partitions})
	}
	return targets
}

// changeMirroredTopics applies change to targets, in as many requests as their size requires. Only the last one changes
// the state of the link, so that an operation that was interrupted can be repeated.
func changeMirroredTopics(
	ctx context.Context, client *kgo.Client, change extension.MirrorChange, targets []mirrorTarget,
) error {
	for {
		part := change
		for records := 0; len(targets) > 0 && records < mirrorPartitionsPerRequest; targets = targets[1:] {
			records += 1 + int(targets[0].partitions)
			part.Topics = append(part.Topics, targets[0].MirrorTarget)
		}
		part.WholeLink = change.WholeLink && len(targets) == 0
		if err := changeMirror(ctx, client, part); err != nil || len(targets) == 0 {
			return err
		}
	}
}

// probeSource makes a broker contact the source of a link.
func probeSource(
	ctx context.Context, broker kmsg.Requestor, probe extension.MirrorProbe,
) (extension.MirrorSource, error) {
	what := "contact the source of the link " + probe.Link
	source, err := call.ProbeMirror.Send(ctx, admin.Reconnecting(broker), probe)
	if err != nil {
		return source, admin.WrapError(what, err)
	}
	if source.Error != "" {
		return source, fmt.Errorf("%s: %s", what, source.Error)
	}
	return source, nil
}

// awaitMirrors returns the state of a link once done accepts it, or else the latest one after the timeout.
func awaitMirrors(
	ctx context.Context, client *kgo.Client, link string, timeout time.Duration, done func(Mirrors) bool,
) (mirrors Mirrors, err error) {
	for range admin.Attempts(ctx, timeout) {
		mirrors, err = Describe(ctx, client, extension.MirrorQuery{Link: link})
		if err == nil && done(mirrors) {
			break
		}
	}
	return mirrors, err
}

// awaitLeaders gives the leaders of a link's topics some time to act on their current states, so that a topic that was
// paused no longer grows, and one that was reversed rejects writes. The change is committed whether or not they do.
func awaitLeaders(ctx context.Context, client *kgo.Client, link string) {
	_, _ = awaitMirrors(ctx, client, link, admin.AgreementTimeout, func(m Mirrors) bool {
		for _, t := range m.Topics {
			isBehind := func(p extension.MirrorPartition) bool { return p.StateEpoch != t.StateEpoch }
			if slices.ContainsFunc(t.Leaders, isBehind) {
				return false
			}
		}
		// The other cluster reads the states from any one broker, so the next command there could see the old states.
		return !m.hasStaleBroker
	})
}

// Create creates a link, after a broker has reached the source with it. It returns once the link has looked at
// the source's topics, or after some seconds. Repeating it succeeds.
func Create(
	ctx context.Context, client *kgo.Client, spec MirrorSpec,
) (none extension.MirrorLinkStatus, err error) {
	mirrors, err := Describe(ctx, client, extension.MirrorQuery{Link: spec.Name})
	if err = cmp.Or(err, mirrors.checkAllBrokersMirror()); err != nil {
		return none, err
	}
	if spec.Properties == nil {
		spec.Properties = map[string]string{} // or the probe would use those of an existing link with this name
	}
	source, err := probeSource(ctx, admin.ViaBootstrap(client), extension.MirrorProbe{
		Link: spec.Name, Definition: spec.definition(""),
	})
	if err != nil {
		return none, err
	}
	change := extension.MirrorChange{
		Link: spec.Name, Action: extension.MirrorCreate, Definition: spec.definition(source.ClusterID),
	}
	if err := changeMirror(ctx, client, change); err != nil {
		return none, err
	}
	mirrors, _ = awaitMirrors(ctx, client, spec.Name, admin.AgreementTimeout, func(m Mirrors) bool {
		link, _ := m.Link(spec.Name)
		return link.Sync != nil && (link.Sync.LastContact >= 0 || link.Sync.Error != "")
	})
	if link, err := mirrors.Link(spec.Name); err == nil {
		if link.Standby != spec.Standby {
			return link, fmt.Errorf("the link %s copies no users, because a node runs release 0.1.0; upgrade all nodes, and run "+
				"`stele mirror update %[1]s --standby`", link.Name)
		}
		return link, nil
	}
	// The link exists although the brokers do not show it now.
	return extension.MirrorLinkStatus{
		Name: spec.Name, State: extension.MirrorFollowing, MirrorSettings: spec.MirrorSettings,
		SourceClusterID: source.ClusterID, Broker: -1,
	}, nil
}

// Update replaces the settings of a link, and its properties unless those of spec are nil. New addresses or
// properties must reach the link's source. Topics that are mirrored stay so, even if the new pattern does not match
// them.
func Update(ctx context.Context, client *kgo.Client, spec MirrorSpec) error {
	mirrors, err := Describe(ctx, client, extension.MirrorQuery{Link: spec.Name})
	if err != nil {
		return err
	}
	link, err := mirrors.Link(spec.Name)
	if err != nil {
		return err
	}
	definition := spec.definition(link.SourceClusterID)
	if spec.Properties != nil || !slices.Equal(spec.Bootstrap, link.Bootstrap) {
		probe := extension.MirrorProbe{Link: spec.Name, Definition: definition}
		if _, err := probeSource(ctx, admin.ViaBootstrap(client), probe); err != nil {
			return err
		}
	}
	return changeMirror(ctx, client, extension.MirrorChange{
		Link: spec.Name, Action: extension.MirrorUpdate, Definition: definition,
	})
}

// Pause pauses some topics of a link, or the whole link if topics is empty. It returns the topics that it has
// changed. Pausing a link leaves its failed and promoted topics as they are, and fails while one is rewinding.
func Pause(ctx context.Context, client *kgo.Client, link string, topics []string) ([]string, error) {
	return switchMirror(ctx, client, link, topics, extension.MirrorPause, extension.MirrorFollowing,
		extension.MirrorRewinding)
}

// Resume resumes some topics of a link, or the whole link if topics is empty. It returns the topics that it has
// changed. A failed topic is compared with its source again, and fails again if the cause remains. With truncate, it
// first rewinds to the source's history instead, or is deleted if the source has created it again.
// Resuming a link leaves alone the topics that the source no longer has.
func Resume(
	ctx context.Context, client *kgo.Client, link string, topics []string, truncate bool,
) ([]string, error) {
	action := extension.MirrorResume
	if truncate {
		action = extension.MirrorTruncate
	}
	return switchMirror(ctx, client, link, topics, action, extension.MirrorPaused, extension.MirrorFailed)
}

// switchMirror applies an action, which changes topics in the states from.
func switchMirror(
	ctx context.Context, client *kgo.Client, link string, names []string, action extension.MirrorAction,
	from ...extension.MirrorState,
) (changed []string, err error) {
	mirrors, err := Describe(ctx, client, extension.MirrorQuery{Link: link})
	if err != nil {
		return nil, err
	}
	topics, err := mirrors.selectTopics(link, names, func(t MirroredTopic) bool {
		return slices.Contains(from, t.State) && !t.Failure.SourceIsGone()
	})
	if err != nil {
		return nil, err
	}
	change := extension.MirrorChange{Link: link, Action: action, WholeLink: len(names) == 0}
	if err := changeMirroredTopics(ctx, client, change, targetsOf(topics)); err != nil {
		return nil, err
	}
	changed = []string{}
	for _, t := range topics {
		if slices.Contains(from, t.State) {
			changed = append(changed, t.Topic)
		}
	}
	awaitLeaders(ctx, client, link)
	return changed, nil
}

// Delete deletes a link, with its credentials. All its topics must be promoted or deleted.
func Delete(ctx context.Context, client *kgo.Client, link string) error {
	return changeMirror(ctx, client, extension.MirrorChange{Link: link, Action: extension.MirrorDelete})
}
