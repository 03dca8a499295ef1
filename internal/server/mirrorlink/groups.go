package mirrorlink

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// This file reads the groups of a source with Kafka's APIs. groups_apply.go stores them in this cluster.

const (
	// firstOffsetFetchOfManyGroups is the first version of OffsetFetch that takes a list of groups (KIP-709).
	firstOffsetFetchOfManyGroups = 8
	groupsPerRequest             = 100
	// maxGroupsBytes bounds the memory of the groups that are read from a source, in any number of responses.
	maxGroupsBytes = 64 << 20
	// groupEntryBytes estimates the memory of a group or of an offset, without its strings.
	groupEntryBytes = 128
)

// groupKey identifies a group. A source can delete a consumer group, and create a share group with the same ID.
type groupKey struct {
	id    string
	share bool
}

func (k groupKey) compare(other groupKey) int {
	return cmp.Or(strings.Compare(k.id, other.id), strings.Compare(k.kind(), other.kind()))
}

func (k groupKey) kind() string {
	if k.share {
		return "share group"
	}
	return "group"
}

func (k groupKey) String() string { return fmt.Sprintf("%s %.255s", k.kind(), k.id) }

// offsetKey identifies an offset of a group.
type offsetKey struct {
	groupKey
	kafka.TopicIDPartition
}

func (k groupKey) of(o extension.GroupOffset) offsetKey {
	return offsetKey{k, kafka.TopicIDPartition{TopicID: o.TopicID, Partition: o.Partition}}
}

// sourceGroups is the result of readGroups.
type sourceGroups struct {
	extension.GroupsState
	// active names the groups that have offsets in the topics, and members. It is sorted.
	active []string
	// shareLags has the number of records that share groups have yet to finish, where the source says so (KIP-1226).
	shareLags map[offsetKey]int64
	// pending says why some offsets are unknown, or is empty. problems has those causes that need an operator.
	pending  string
	problems []extension.MirrorProblem
}

func (g *sourceGroups) problem(group, detail string) {
	g.pending = cmp.Or(g.pending, detail)
	if len(g.problems) < maxProblems {
		g.problems = append(g.problems, extension.MirrorProblem{Kind: "group", Name: group, Detail: detail})
	}
}

// readGroups returns the progress of the selected groups in topics. With stable, an offset that is pending in a
// transaction is unknown (KIP-447); otherwise it is the last committed offset. The calling goroutine must own s.
func (l *link) readGroups(ctx context.Context, s *source, topics []*sourceTopic, stable bool) sourceGroups {
	result := sourceGroups{shareLags: map[offsetKey]int64{}}
	if len(topics) == 0 {
		return result
	}
	reader := newGroupReader(s, topics, stable)
	found := map[groupKey]*sourceGroup{}
	collect := func(byBroker [][]*sourceGroup, errs []error) {
		if err := cmp.Or(errs...); err != nil && result.pending == "" {
			result.problem("", err.Error())
		}
		for _, g := range slices.Concat(byBroker...) {
			// Several brokers can respond for a group, and only its coordinator does so without an error.
			if known := found[g.groupKey]; known == nil || known.code != 0 {
				found[g.groupKey] = g
			}
		}
	}
	collect(eachBroker(s, func(address string) ([]*sourceGroup, error) {
		return reader.readListed(ctx, address, l.selection)
	}))
	// A group that has no copy yet would otherwise be left behind by a promotion.
	if extension.Uncovered(reader.coverages) > 0 {
		result.pending = cmp.Or(result.pending, "some group coordinators of the source are down or moving, so some groups are unknown")
	}
	// A group is also missing from the lists while its coordinator is down or moving, or if the link may no longer
	// describe it. Its copy must be removed only if its coordinator says that it has no offsets.
	unlisted := slices.DeleteFunc(slices.Clone(l.copiedGroups().withCopies), func(k groupKey) bool {
		return found[k] != nil
	})
	if len(unlisted) > 0 {
		collect(eachBroker(s, func(address string) ([]*sourceGroup, error) {
			var groups []*sourceGroup
			for _, key := range unlisted {
				groups = append(groups, &sourceGroup{groupKey: key})
			}
			return reader.read(ctx, address, groups)
		}))
	}
	for _, t := range topics {
		result.Topics = append(result.Topics, t.id)
	}
	for _, key := range slices.SortedFunc(maps.Keys(found), groupKey.compare) {
		result.add(found[key])
	}
	return result
}

func (g *sourceGroups) add(group *sourceGroup) {
	if group.code != 0 {
		detail := fmt.Sprintf("the source does not return the offsets of %v: %s", group.groupKey, codeName(group.code))
		g.pending = cmp.Or(g.pending, detail)
		if !kerr.IsRetriable(kerr.ErrorForCode(group.code)) {
			g.problem(group.id, detail+"; let the link DESCRIBE the group there, or leave it out with --groups")
		}
		return
	}
	g.pending = cmp.Or(g.pending, group.pending)
	g.Groups = append(g.Groups, extension.GroupState{Group: group.id, Share: group.share, Offsets: group.offsets})
	maps.Copy(g.shareLags, group.shareLags)
	if group.hasMembers && len(group.offsets) > 0 {
		g.active = append(g.active, group.id)
	}
}

// sourceGroup is what one broker of the source has returned about a group.
type sourceGroup struct {
	groupKey
	hasMembers bool
	code       int16 // the error of the whole group
	offsets    []extension.GroupOffset
	shareLags  map[offsetKey]int64
	pending    string // why one of the offsets is unknown
}

// setCode takes the error code of a response. A group that does not exist has no offsets.
func (g *sourceGroup) setCode(code int16) {
	g.code = code
	if code == kerr.GroupIDNotFound.Code {
		g.code = 0
	}
}

// groupReader is one call of readGroups. Its methods run concurrently for different brokers.
type groupReader struct {
	source *source
	stable bool
	byName map[string]*sourceTopic
	byID   map[kafka.UUID]*sourceTopic
	bytes  atomic.Int64 // of all groups and offsets so far

	mu        sync.Mutex
	coverages []*extension.Coverage // of the lists of groups
}

func newGroupReader(s *source, topics []*sourceTopic, stable bool) *groupReader {
	r := &groupReader{source: s, stable: stable, byName: map[string]*sourceTopic{}, byID: map[kafka.UUID]*sourceTopic{}}
	for _, t := range topics {
		r.byName[t.name] = t
		r.byID[t.id] = t
	}
	return r
}

var errTooManyOffsets = fmt.Errorf("the source's groups take more than %s; select fewer with --groups",
	humanize.Bytes(maxGroupsBytes))

// admit counts the memory of a group or an offset with the given string, and reports whether there is room for it.
func (r *groupReader) admit(text string) bool {
	return r.bytes.Add(int64(groupEntryBytes+len(text))) <= maxGroupsBytes
}

// readListed returns the selected groups that the source's broker at address coordinates.
func (r *groupReader) readListed(ctx context.Context, address string, selected selection) ([]*sourceGroup, error) {
	list := kmsg.NewPtrListGroupsRequest()
	extension.AskForCoverage(&list.UnknownTags)
	listed, err := request[*kmsg.ListGroupsResponse](ctx, r.source, address, list)
	if err != nil {
		return nil, err
	}
	if listed.ErrorCode != 0 {
		return nil, fmt.Errorf("the source at %s does not list its groups: %s", address, codeName(listed.ErrorCode))
	}
	r.mu.Lock()
	r.coverages = append(r.coverages, extension.CoverageOf(&listed.UnknownTags))
	r.mu.Unlock()
	var groups []*sourceGroup
	for _, g := range listed.Groups {
		if !selected.groups.MatchString(g.Group) {
			continue
		}
		if !r.admit(g.Group) {
			return nil, errTooManyOffsets
		}
		groups = append(groups, &sourceGroup{
			groupKey:   groupKey{g.Group, strings.EqualFold(g.GroupType, "share")},
			hasMembers: !slices.Contains([]string{"", "Empty", "Dead"}, g.GroupState),
		})
	}
	return r.read(ctx, address, groups)
}

// read asks the source's broker at address for the offsets of groups, and returns the groups with them.
func (r *groupReader) read(ctx context.Context, address string, groups []*sourceGroup) ([]*sourceGroup, error) {
	conn, err := r.source.connect(ctx, address)
	if err != nil {
		return nil, err
	}
	perRequest := groupsPerRequest
	if _, highest, _ := conn.PeerVersions(kmsg.OffsetFetch.Int16()); highest < firstOffsetFetchOfManyGroups {
		perRequest = 1
	}
	for some := range slices.Chunk(groups, perRequest) {
		consumers, shares := map[string]*sourceGroup{}, map[string]*sourceGroup{}
		for _, g := range some {
			g.code = kerr.CoordinatorNotAvailable.Code // if the response omits the group
			if g.share {
				shares[g.id] = g
			} else {
				consumers[g.id] = g
			}
		}
		if err := r.readCommitted(ctx, address, consumers); err != nil {
			return nil, err
		}
		if err := r.readShares(ctx, address, shares); err != nil {
			return nil, err
		}
		if r.bytes.Load() > maxGroupsBytes {
			return nil, errTooManyOffsets
		}
	}
	return groups, nil
}

func (r *groupReader) readCommitted(ctx context.Context, address string, groups map[string]*sourceGroup) error {
	if len(groups) == 0 {
		return nil
	}
	req := kmsg.NewPtrOffsetFetchRequest()
	req.RequireStable = r.stable
	for _, id := range slices.Sorted(maps.Keys(groups)) {
		requested := kmsg.NewOffsetFetchRequestGroup()
		requested.Group = id
		req.Groups = append(req.Groups, requested)
	}
	req.Group = req.Groups[0].Group
	resp, err := request[*kmsg.OffsetFetchResponse](ctx, r.source, address, req)
	if err != nil {
		return err
	}
	if resp.Version < firstOffsetFetchOfManyGroups {
		resp.Groups = []kmsg.OffsetFetchResponseGroup{onlyGroup(req.Group, resp)}
	}
	for _, fetched := range resp.Groups {
		if g := groups[fetched.Group]; g != nil {
			r.addCommitted(g, fetched)
		}
	}
	return nil
}

func (r *groupReader) addCommitted(g *sourceGroup, fetched kmsg.OffsetFetchResponseGroup) {
	g.setCode(fetched.ErrorCode)
	for _, t := range fetched.Topics {
		// From version 10 on, the response has only the ID.
		topic := cmp.Or(r.byName[t.Topic], r.byID[t.TopicID])
		if topic == nil {
			continue
		}
		for _, p := range t.Partitions {
			r.addOffset(g, p.ErrorCode, extension.GroupOffset{
				TopicID: topic.id, Partition: p.Partition, Offset: p.Offset, LeaderEpoch: p.LeaderEpoch,
				Metadata: *cmp.Or(p.Metadata, new("")),
			})
		}
	}
}

// onlyGroup converts a response from before KIP-709 to the later form.
func onlyGroup(id string, resp *kmsg.OffsetFetchResponse) kmsg.OffsetFetchResponseGroup {
	group := kmsg.OffsetFetchResponseGroup{Group: id, ErrorCode: resp.ErrorCode}
	for _, t := range resp.Topics {
		topic := kmsg.OffsetFetchResponseGroupTopic{Topic: t.Topic}
		for _, p := range t.Partitions {
			topic.Partitions = append(topic.Partitions, kmsg.OffsetFetchResponseGroupTopicPartition(p))
		}
		group.Topics = append(group.Topics, topic)
	}
	return group
}

func (r *groupReader) readShares(ctx context.Context, address string, groups map[string]*sourceGroup) error {
	if len(groups) == 0 {
		return nil
	}
	req := kmsg.NewPtrDescribeShareGroupOffsetsRequest()
	for _, id := range slices.Sorted(maps.Keys(groups)) {
		req.Groups = append(req.Groups, kmsg.DescribeShareGroupOffsetsRequestGroup{GroupID: id})
	}
	resp, err := request[*kmsg.DescribeShareGroupOffsetsResponse](ctx, r.source, address, req)
	if err != nil {
		return err
	}
	for _, described := range resp.Groups {
		g := groups[described.GroupID]
		if g == nil {
			continue
		}
		g.setCode(described.ErrorCode)
		g.shareLags = map[offsetKey]int64{}
		for _, t := range described.Topics {
			for _, p := range t.Partitions {
				o := extension.GroupOffset{TopicID: t.TopicID, Partition: p.Partition, Offset: p.StartOffset, LeaderEpoch: -1}
				hasLag := resp.Version >= 1 && p.Lag >= 0
				if added := r.addOffset(g, p.ErrorCode, o); added && hasLag {
					g.shareLags[g.of(o)] = p.Lag
				}
			}
		}
	}
	return nil
}

// addOffset adds an offset with its error code to a group, unless it is of another topic or stands for no offset.
func (r *groupReader) addOffset(g *sourceGroup, code int16, o extension.GroupOffset) (added bool) {
	topic := r.byID[o.TopicID]
	isNone := code == 0 && o.Offset < 0
	if topic == nil || isNone || o.Partition < 0 || !r.admit(o.Metadata) {
		return false
	}
	if code != 0 {
		o.Offset = -1
		g.pending = fmt.Sprintf("the source does not return the offset of %v for %s-%d: %s", g.groupKey, topic.name,
			o.Partition, codeName(code))
	}
	g.offsets = append(g.offsets, o)
	return true
}
