package group

import (
	"maps"
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/coordinator/timeline"
)

// streamsAssignor is the name of the only assignor of streams groups.
const streamsAssignor = "sticky"

// addEndpoints tells the member which partitions each endpoint serves, unless it knows already. The epoch of this
// information is a checksum, so that it remains valid when the coordinator moves or a write is reverted.
func (b *streamsHeartbeat) addEndpoints(next *StreamsCurrentValue) {
	sum := b.g.endpoints
	if stored, _ := b.g.currents.Get(b.knownID); b.fx.Records != nil {
		sum += endpointSum(b.member, next) - endpointSum(b.known, stored)
	}
	if sum != 0 {
		b.resp.EndpointInformationEpoch = int32((sum+uint32(b.layout.hash))%math.MaxInt32) + 1
	}
	if b.resp.EndpointInformationEpoch == b.req.EndpointInformationEpoch {
		return
	}
	type (
		entry   = kmsg.StreamsGroupHeartbeatResponsePartitionsByUserEndpoint
		active  = kmsg.StreamsGroupHeartbeatResponsePartitionsByUserEndpointActivePartition
		standby = kmsg.StreamsGroupHeartbeatResponsePartitionsByUserEndpointStandbyPartition
	)
	b.resp.PartitionsByUserEndpoint = []entry{}
	add := func(m *StreamsMemberValue, c *StreamsCurrentValue) {
		if m.Endpoint == nil {
			return
		}
		e := entry{UserEndpoint: kmsg.Endpoint{Host: m.Endpoint.Host, Port: m.Endpoint.Port}}
		b.layout.eachInput(c.Active, func(topic string, partitions []int32) {
			e.ActivePartitions = append(e.ActivePartitions, active{Topic: topic, Partitions: partitions})
		})
		b.layout.eachInput(slices.Concat(c.Standby, c.Warmup), func(topic string, partitions []int32) {
			e.StandbyPartitions = append(e.StandbyPartitions, standby{Topic: topic, Partitions: partitions})
		})
		b.resp.PartitionsByUserEndpoint = append(b.resp.PartitionsByUserEndpoint, e)
	}
	for _, id := range sortedKeys(b.g.members.Newest()) {
		if id != b.knownID {
			add(b.g.members.Newest()[id], b.g.currentOf(id))
		}
	}
	add(b.member, next)
}

// eachInput calls f with the partitions that tasks read, by topic. A topic can have fewer partitions than tasks.
func (l *layout) eachInput(tasks []StreamsTasks, f func(topic string, partitions []int32)) {
	for _, t := range tasks {
		s := l.byID[t.Subtopology]
		if s == nil || l.problem != nil {
			continue
		}
		sorted := slices.Sorted(slices.Values(t.Partitions))
		for _, topic := range s.inputs() {
			if n, _ := slices.BinarySearch(sorted, l.partitions[topic]); n > 0 {
				f(topic, sorted[:n])
			}
		}
	}
}

// A DescribedStreamsGroup is the result of StreamsGroupDescribe for one group. Its slices must not be modified.
type DescribedStreamsGroup struct {
	Err    error // ErrGroupIDNotFound or nil
	Group  kmsg.StreamsGroupDescribeResponseGroup
	Topics []string // all topics that Group names
}

func committedValues[K comparable, V any](t *timeline.Table[K, V]) map[K]V {
	values := map[K]V{}
	t.CommittedKeys(func(key K) { values[key], _ = t.Committed(key) })
	return values
}

// Describe returns the committed state of a streams group.
func (sg StreamsGroups) Describe(id string) DescribedStreamsGroup {
	g := sg.s.replicated.streams[id]
	if g == nil {
		return DescribedStreamsGroup{Err: ErrGroupIDNotFound}
	}
	value, ok := g.epoch.Committed(struct{}{})
	topology, complete := g.topology.Committed(struct{}{})
	if !ok || !complete {
		return DescribedStreamsGroup{Err: ErrGroupIDNotFound}
	}
	d := kmsg.StreamsGroupDescribeResponseGroup{
		Group: id, Epoch: value.Epoch, AssignmentEpoch: g.committedTargetEpoch(), AssignorName: new(streamsAssignor),
		Topology: sg.layoutOf(id, topology).describe(),
	}
	members, currents := committedValues(g.members), committedValues(g.currents)
	d.State = streamsState(*value, d.AssignmentEpoch, members, currents)
	for _, member := range slices.Sorted(maps.Keys(members)) {
		out := describeStreamsMember(member, members[member])
		if c := currents[member]; c != nil {
			out.MemberEpoch, out.Assignment = c.Epoch, c.assigned().wire()
		}
		if target, ok := g.targets.Committed(member); ok {
			out.TargetAssignment = target.wire()
		}
		if soft := sg.s.soft.streams[id]; soft != nil && soft.members[member] != nil {
			out.TaskOffsets, out.TaskEndOffsets = soft.members[member].offsets, soft.members[member].endOffsets
		}
		d.Members = append(d.Members, out)
	}
	return DescribedStreamsGroup{Group: d, Topics: topology.Topics()}
}

func describeStreamsMember(id string, m *StreamsMemberValue) kmsg.StreamsGroupDescribeResponseGroupMember {
	type tag = kmsg.StreamsGroupDescribeResponseGroupMemberClientTag
	out := kmsg.StreamsGroupDescribeResponseGroupMember{
		MemberID: id, InstanceID: m.InstanceID, RackID: m.RackID, ClientID: m.ClientID, ClientHost: m.ClientHost,
		TopologyEpoch: m.TopologyEpoch, ProcessID: m.ProcessID,
		ClientTags: convert(m.Tags, func(t KeyValue) tag { return tag{Key: t.Key, Value: t.Value} }),
	}
	if e := m.Endpoint; e != nil {
		out.UserEndpoint = &kmsg.StreamsGroupDescribeResponseGroupMemberUserEndpoint{Host: e.Host, Port: e.Port}
	}
	return out
}

// describe returns the topology, with the partition counts of its internal topics if it is ready.
func (l *layout) describe() *kmsg.StreamsGroupDescribeResponseGroupTopology {
	type subtopology = kmsg.StreamsGroupDescribeResponseGroupTopologySubtopology
	topic := func(t InternalTopic) kmsg.TopicInfo {
		if l.problem == nil {
			t.Partitions = l.partitions[t.Name]
		}
		return kmsg.TopicInfo{
			Topic: t.Name, NumPartitions: t.Partitions, ReplicationFactor: t.ReplicationFactor,
			Configs: convert(t.Configs, func(c KeyValue) kmsg.TopicInfoConfig {
				return kmsg.TopicInfoConfig{Key: c.Key, Value: c.Value}
			}),
		}
	}
	return &kmsg.StreamsGroupDescribeResponseGroupTopology{
		Epoch: l.topology.Epoch,
		Subtopologies: convert(l.topology.Subtopologies, func(s Subtopology) subtopology {
			return subtopology{
				SubtopologyID: s.ID, SourceTopics: s.Sources, RepartitionSinkTopics: s.RepartitionSinks,
				StateChangelogTopics:    convert(s.Changelogs, topic),
				RepartitionSourceTopics: convert(s.RepartitionSources, topic),
			}
		}),
	}
}
