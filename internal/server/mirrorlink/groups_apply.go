package mirrorlink

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/server/lifecycle"
)

// This file makes the groups of this cluster match a state of the source's groups. It sends only the differences.
// Whether a copy is stored is still the coordinator's decision, because a consumer here may commit at any time.

const (
	// The offsets here are listed again after listingPauseFactor times as long as that took, and at least after
	// minListingPause. In between, the link knows only its own changes.
	minListingPause    = 2 * time.Second
	listingPauseFactor = 20
	// copyRequestBytes is the size at which a CopyOffsets request gets no further offset.
	copyRequestBytes = 256 << 10
)

// groupCopies is what a link remembers of the groups in this cluster. Except for summary, it belongs to the goroutine
// that calls applyGroups.
type groupCopies struct {
	local localGroups
	// local is listed again at listAt, or when the states of the mirrors differ from those in listedIn.
	listAt   time.Time
	listedIn *metadata.Image

	summary atomic.Pointer[groupsSummary]
}

// groupsSummary is the result of the latest applyGroups. It is immutable, and its lists are sorted.
type groupsSummary struct {
	// atSource has the selected groups that have offsets in the link's topics at the source.
	atSource []groupKey
	// withCopies has the selected groups that have a copied offset here, in a topic that follows.
	withCopies []groupKey
	// here has the IDs of all groups with offsets in the link's topics here. It is nil if they could not be listed.
	here map[string]bool
	// problems has the groups that would not continue here where they are at the source, except for those in moved.
	problems []extension.MirrorProblem
	// moved names the groups that have consumed from a mirror, at least as far as at the source.
	moved []string
	// rejected has, by group, those of the problems for which a coordinator here does not accept the source's offsets.
	rejected map[string]string
}

// copiedGroups is safe for concurrent use, and never returns nil.
func (l *link) copiedGroups() *groupsSummary {
	return cmp.Or(l.copied.summary.Load(), &groupsSummary{})
}

// localGroups has the offsets of this cluster's groups in the topics of a link.
type localGroups struct {
	offsets     map[offsetKey]extension.LocalOffset
	withMembers map[string]bool
	// moved has the groups with an offset that was set on a mirror.
	moved map[groupKey]bool
	// err is why some groups may be missing.
	err error
}

// usesCopies reports whether a group runs in this cluster, or has done so. It then needs its copied offsets in the
// partitions that have had no new record since, even if someone deletes the group at the source.
func (g localGroups) usesCopies(group groupKey) bool {
	return g.withMembers[group.id] || g.moved[group]
}

// callBroker makes a call to a broker of this cluster.
func callBroker[Req, Resp any](
	ctx context.Context, peers *lifecycle.Peers, broker int32, c call.Call[Req, Resp], req Req,
) (none Resp, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	resp, err := peers.Do(ctx, broker, c.Request(req), 0)
	if err != nil {
		return none, err
	}
	return c.Result(resp)
}

// listLocalGroups asks this cluster's group coordinators.
func listLocalGroups(ctx context.Context, peers *lifecycle.Peers, image *metadata.Image, link string) localGroups {
	local := localGroups{
		offsets: map[offsetKey]extension.LocalOffset{}, withMembers: map[string]bool{}, moved: map[groupKey]bool{},
	}
	topic, exists := image.Topic(kafka.GroupTopic)
	if !exists {
		return local
	}
	leaders := map[int32]bool{}
	for _, p := range topic.Partitions().All() {
		leaders[p.Leader] = true
	}
	coordinators := 0
	for _, broker := range slices.Sorted(maps.Keys(leaders)) {
		listed, err := callBroker(ctx, peers, broker, call.GroupsOfLink, link)
		if err != nil {
			local.err = fmt.Errorf("a group coordinator of this cluster is not available: %w", err)
			continue
		}
		coordinators += listed.Coordinators
		for _, g := range listed.Groups {
			local.withMembers[g.Group] = g.HasMembers
			group := groupKey{g.Group, g.Share}
			for _, o := range g.Offsets {
				local.offsets[group.of(o.GroupOffset)] = o
				local.moved[group] = local.moved[group] || o.Origin == extension.OffsetSetOnMirror
			}
		}
	}
	if local.err == nil && coordinators != topic.NumPartitions() {
		local.err = fmt.Errorf("the leaders of %s in this cluster are changing", kafka.GroupTopic)
	}
	return local
}

// applyGroups gives the selected groups the offsets of state in the link's read-only topics, and removes the copied
// offsets that state no longer has. It leaves alone what a consumer or a person has set on a mirror, and what a
// coordinator rejects for good; copiedGroups then has a problem. It returns nil once everything else is replicated.
// Only one goroutine at a time may call it.
func (l *link) applyGroups(ctx context.Context, state extension.GroupsState) error {
	image, copied := l.runner.latest.Load(), &l.copied
	isCurrent := copied.local.err == nil && time.Now().Before(copied.listAt) && image.SameMirrors(copied.listedIn)
	// A promotion relies on a complete state, so it must not miss what has happened here in the last seconds.
	if !isCurrent || state.Complete {
		started := time.Now()
		copied.local = listLocalGroups(ctx, l.coordinators, image, l.definition.Name)
		copied.listAt = time.Now().Add(max(listingPauseFactor*time.Since(started), minListingPause))
		copied.listedIn = image
	}
	plan := l.planGroups(image, state)
	err := l.sendCopies(ctx, image, plan, state.Point)
	copied.summary.Store(l.summarize(plan))
	return cmp.Or(err, copied.local.err)
}

// groupsPlan is one call of applyGroups.
type groupsPlan struct {
	complete bool // see extension.GroupsState
	// topics has the mirrors that the state describes.
	topics map[kafka.UUID]*metadata.Topic
	// changes has the offsets to store, with -1 for those to remove.
	changes  map[groupKey][]extension.GroupOffset
	atSource map[groupKey]bool
	moved    map[string]bool
	problems map[string]string // by group
	rejected map[string]string // see groupsSummary
}

func (l *link) planGroups(image *metadata.Image, state extension.GroupsState) *groupsPlan {
	plan := &groupsPlan{
		topics: map[kafka.UUID]*metadata.Topic{}, changes: map[groupKey][]extension.GroupOffset{},
		atSource: map[groupKey]bool{}, moved: map[string]bool{}, problems: map[string]string{},
		rejected: map[string]string{}, complete: state.Complete,
	}
	for _, id := range state.Topics {
		topic, exists := image.TopicByID(id)
		if mirror := image.MirroredTopic(id); exists && mirror.ReadOnly() && l.definition.Owns(mirror) {
			plan.topics[id] = topic
		}
	}
	described, wanted := map[string]bool{}, map[offsetKey]bool{}
	for _, g := range state.Groups {
		if !l.selection.groups.MatchString(g.Group) {
			continue
		}
		described[g.Group] = true
		for _, o := range g.Offsets {
			key := groupKey{g.Group, g.Share}.of(o)
			wanted[key] = true
			plan.addOffset(key, o, l.copied.local.offsets[key])
		}
	}
	for key, here := range l.copied.local.offsets {
		if wanted[key] || here.Origin != extension.OffsetCopied || plan.topics[key.TopicID] == nil {
			continue
		}
		sourceHasNone := described[key.id] || (state.Complete && l.selection.groups.MatchString(key.id))
		// A complete state is that of a promotion, after which the members start from the source's state.
		isInUse := l.copied.local.usesCopies(key.groupKey) && (!state.Complete || l.copied.local.moved[key.groupKey])
		if sourceHasNone && !isInUse {
			removal := extension.GroupOffset{TopicID: key.TopicID, Partition: key.Partition, Offset: -1, LeaderEpoch: -1}
			plan.changes[key.groupKey] = append(plan.changes[key.groupKey], removal)
		}
	}
	return plan
}

// addOffset plans one offset of the source. here is the zero value if the group has none in this cluster.
func (p *groupsPlan) addOffset(key offsetKey, source extension.GroupOffset, here extension.LocalOffset) {
	topic := p.topics[key.TopicID]
	if topic == nil {
		return
	}
	p.atSource[key.groupKey] = true
	_, isMirrored := topic.Partition(key.Partition)
	switch {
	case source.Offset < 0 || !isMirrored:
	case here.Origin == extension.OffsetSetOnMirror && here.Offset < source.Offset:
		if p.problems[key.id] == "" {
			p.problems[key.id] = divergedOffset(key, topic.Name, here.Offset, source.Offset)
		}
	case here.Origin == extension.OffsetSetOnMirror:
		p.moved[key.id] = true
	case !p.isCopyOf(key, here, source):
		p.changes[key.groupKey] = append(p.changes[key.groupKey], source)
	}
}

func (p *groupsPlan) isCopyOf(key offsetKey, here extension.LocalOffset, source extension.GroupOffset) bool {
	if here.Origin != extension.OffsetCopied || here.Offset != source.Offset {
		return false
	}
	if key.share {
		// The deliveries here are unknown. A state that was read with Kafka's APIs has none, and must not erase them.
		return !p.complete && len(source.Deliveries) == 0
	}
	return here.LeaderEpoch == source.LeaderEpoch && here.Metadata == source.Metadata
}

// divergedOffset explains an offset that was set in this cluster and differs from the source's.
func divergedOffset(key offsetKey, topic string, here, atSource int64) string {
	return fmt.Sprintf("%v has consumed or was reset in this cluster, so it is at offset %d of %s-%d here and at %d at "+
		"the source; to follow the source again, stop it here and run `stele group delete-offsets %.255s --topic %[3]s`; to "+
		"keep its position, leave it out with `stele mirror update --groups`",
		key.groupKey, here, topic, key.Partition, atSource, humanize.ShellQuote(key.id))
}

// sendCopies sends the changes of a plan to the groups' coordinators, and remembers those that were accepted.
func (l *link) sendCopies(ctx context.Context, image *metadata.Image, plan *groupsPlan, point string) (err error) {
	if len(plan.changes) == 0 {
		return nil
	}
	topic, exists := image.Topic(kafka.GroupTopic)
	if !exists {
		l.runner.opts.CreateTopic(kafka.GroupTopic)
		return fmt.Errorf("this cluster has yet to create %s", kafka.GroupTopic)
	}
	batches := map[int32]*copyBatch{}
	for _, key := range slices.SortedFunc(maps.Keys(plan.changes), groupKey.compare) {
		partition, _ := topic.Partition(coordinator.PartitionOf(key.id, int32(topic.NumPartitions())))
		if batches[partition.Leader] == nil {
			batches[partition.Leader] = &copyBatch{point: point}
		}
		batches[partition.Leader].add(key, plan.changes[key])
	}
	brokers := slices.Sorted(maps.Keys(batches))
	var sending sync.WaitGroup
	for _, broker := range brokers {
		sending.Go(func() { batches[broker].send(ctx, l, broker) })
	}
	sending.Wait()
	for _, broker := range brokers {
		err = cmp.Or(err, l.noteOutcome(plan, batches[broker]))
	}
	if err != nil {
		l.copied.listAt = time.Time{} // some of the failed changes may have been stored
	}
	return err
}

// copyBatch has the changes for the groups of one broker.
type copyBatch struct {
	point     string // see extension.GroupsState.Point
	requests  [][]extension.GroupState
	lastBytes int // estimates the size of the last request

	rejected []extension.RejectedCopy
	err      error
}

func (b *copyBatch) add(key groupKey, offsets []extension.GroupOffset) {
	var entry *extension.GroupState
	for _, o := range offsets {
		if len(b.requests) == 0 || b.lastBytes > copyRequestBytes {
			b.requests = append(b.requests, nil)
			b.lastBytes, entry = 0, nil
		}
		if entry == nil {
			last := &b.requests[len(b.requests)-1]
			*last = append(*last, extension.GroupState{Group: key.id, Share: key.share})
			entry = &(*last)[len(*last)-1]
			b.lastBytes += len(key.id)
		}
		entry.Offsets = append(entry.Offsets, o)
		b.lastBytes += groupEntryBytes*(1+len(o.Deliveries)) + len(o.Metadata)
	}
}

func (b *copyBatch) send(ctx context.Context, l *link, broker int32) {
	for _, groups := range b.requests {
		req := extension.CopyOffsets{Link: l.definition.Name, Groups: groups, Point: b.point}
		rejected, err := callBroker(ctx, l.coordinators, broker, call.CopyOffsets, req)
		if err != nil {
			b.err = fmt.Errorf("the coordinator of group %.255s in this cluster is not available: %w", groups[0].Group, err)
			return
		}
		b.rejected = append(b.rejected, rejected...)
	}
}

// noteOutcome returns an error if a later attempt may store more of a batch.
func (l *link) noteOutcome(plan *groupsPlan, batch *copyBatch) (err error) {
	if batch.err != nil {
		return batch.err
	}
	isRejected := map[string]bool{}
	for _, rejected := range batch.rejected {
		isRejected[rejected.Group] = true
		cause := fmt.Errorf("this cluster does not accept the offsets of group %.255s: %s", rejected.Group, rejected.Error)
		if rejected.Retriable {
			err = cause
		} else {
			problem := cause.Error() + "; correct that here, or leave the group out with `stele mirror update --groups`"
			plan.problems[rejected.Group] = problem
			plan.rejected[rejected.Group] = problem
		}
	}
	for _, g := range slices.Concat(batch.requests...) {
		if isRejected[g.Group] {
			continue
		}
		for _, o := range g.Offsets {
			if key := (groupKey{g.Group, g.Share}).of(o); o.Offset < 0 {
				delete(l.copied.local.offsets, key)
			} else {
				l.copied.local.offsets[key] = extension.LocalOffset{GroupOffset: o, Origin: extension.OffsetCopied}
			}
		}
	}
	return err
}

func (l *link) summarize(plan *groupsPlan) *groupsSummary {
	here, withCopies := map[string]bool{}, map[groupKey]bool{}
	for key, o := range l.copied.local.offsets {
		here[key.id] = true
		if o.Origin == extension.OffsetCopied && plan.topics[key.TopicID] != nil {
			withCopies[key.groupKey] = true
		}
	}
	maps.DeleteFunc(withCopies, func(key groupKey, _ bool) bool { return !l.selection.groups.MatchString(key.id) })
	maps.DeleteFunc(plan.moved, func(id string, _ bool) bool { return plan.problems[id] != "" })
	summary := &groupsSummary{
		atSource:   slices.SortedFunc(maps.Keys(plan.atSource), groupKey.compare),
		withCopies: slices.SortedFunc(maps.Keys(withCopies), groupKey.compare),
		moved:      slices.Sorted(maps.Keys(plan.moved)),
		rejected:   plan.rejected,
	}
	if l.copied.local.err == nil {
		summary.here = here
	}
	troubled := slices.Sorted(maps.Keys(plan.problems))
	for _, id := range troubled[:min(len(troubled), maxProblems)] {
		summary.problems = append(summary.problems, extension.MirrorProblem{Kind: "group", Name: id, Detail: plan.problems[id]})
	}
	return summary
}
