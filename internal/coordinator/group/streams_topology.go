package group

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"maps"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/schema"
)

// Limits of a streams group. The first two keep a topology and an assignment within a batch of the default size.
const (
	maxTopologyBytes      = 768 << 10
	maxTopologyTasks      = 50_000
	maxTopologyPartitions = 500_000 // of inputs and changelogs, counted for each subtopology that uses them
	// maxEndpointBytes bounds the endpoint information, which can repeat an input's name for each of its partitions.
	maxEndpointBytes = 16 << 20
)

// Status codes of StreamsGroupHeartbeat.
const (
	statusStaleTopology int8 = iota
	statusMissingSourceTopics
	statusIncorrectlyPartitioned
	// StatusMissingInternalTopics accompanies StreamsHeartbeatReply.Create.
	StatusMissingInternalTopics
	statusShutdownApplication
	statusAssignmentDelayed
	statusMissingClientTags
)

type streamsStatus = kmsg.StreamsGroupHeartbeatResponseStatus

func newStatus(code int8, format string, args ...any) streamsStatus {
	return streamsStatus{StatusCode: code, StatusDetail: fmt.Sprintf(format, args...)}
}

// An InvalidTopologyError reports a topology that cannot run, whichever topics exist.
type InvalidTopologyError struct{ Reason string }

func (e *InvalidTopologyError) Error() string { return e.Reason }

// Unwrap returns ErrInvalidTopology.
func (e *InvalidTopologyError) Unwrap() error { return ErrInvalidTopology }

func invalidTopology(format string, args ...any) error {
	return &InvalidTopologyError{fmt.Sprintf(format, args...)}
}

// NewStreamsTopology converts the topology of a heartbeat. It returns nil for nil.
func NewStreamsTopology(t *kmsg.StreamsGroupHeartbeatRequestTopology) *StreamsTopologyValue {
	if t == nil {
		return nil
	}
	topic := func(t kmsg.TopicInfo) InternalTopic {
		return InternalTopic{
			t.Topic, t.NumPartitions, t.ReplicationFactor,
			convert(t.Configs, func(c kmsg.TopicInfoConfig) KeyValue { return KeyValue{c.Key, c.Value} }),
		}
	}
	v := &StreamsTopologyValue{Epoch: t.Epoch}
	for _, s := range t.Subtopologies {
		sub := Subtopology{
			ID: s.SubtopologyID, Sources: s.SourceTopics, SourceRegexes: s.SourceTopicRegex,
			Changelogs: convert(s.StateChangelogTopics, topic), RepartitionSinks: s.RepartitionSinkTopics,
			RepartitionSources: convert(s.RepartitionSourceTopics, topic),
		}
		for _, c := range s.CopartitionGroups {
			sub.Copartitions = append(sub.Copartitions,
				CopartitionGroup{c.SourceTopics, c.SourceTopicRegex, c.RepartitionSourceTopics})
		}
		v.Subtopologies = append(v.Subtopologies, sub)
	}
	v.sort()
	return v
}

func (v *StreamsTopologyValue) sort() {
	slices.SortStableFunc(v.Subtopologies, func(a, b Subtopology) int { return cmp.Compare(a.ID, b.ID) })
}

// Topics returns the names of all topics in the topology, sorted. v may be nil.
func (v *StreamsTopologyValue) Topics() (names []string) {
	if v == nil {
		return nil
	}
	for i := range v.Subtopologies {
		s := &v.Subtopologies[i]
		names = append(names, slices.Concat(s.inputs(), s.RepartitionSinks, topicNames(s.Changelogs))...)
	}
	return sortedNames(names)
}

func topicNames(topics []InternalTopic) []string {
	return convert(topics, func(t InternalTopic) string { return t.Name })
}

func (s *Subtopology) inputs() []string {
	return slices.Concat(s.Sources, topicNames(s.RepartitionSources))
}

// validate checks everything that does not depend on the cluster's topics.
func (v *StreamsTopologyValue) validate() error {
	if n := len(schema.Append(nil, v, 0)); n > maxTopologyBytes {
		return invalidTopology("The topology has %d bytes, but the limit is %d. Split the application.", n,
			maxTopologyBytes)
	}
	if v.Epoch < 0 {
		return invalidTopology("The topology epoch is negative.")
	}
	for i := range v.Subtopologies {
		s := &v.Subtopologies[i]
		if i > 0 && s.ID == v.Subtopologies[i-1].ID {
			return invalidTopology("Two subtopologies have the id %.255q.", s.ID)
		}
		if err := s.validate(); err != nil {
			return err
		}
	}
	counts := v.inputPartitions(func(string) int32 { return 1 })
	for i := range v.Subtopologies {
		for _, t := range v.Subtopologies[i].RepartitionSources {
			if counts[t.Name] == 0 {
				return invalidTopology("The partition count of repartition topic %s cannot be derived: "+
					"no path leads to it from a source topic.", t.Name)
			}
		}
	}
	return nil
}

func (s *Subtopology) validate() error {
	switch {
	case len(s.SourceRegexes) > 0:
		return &InvalidRequestError{Reason: "Regular expressions for source topics are not supported yet."}
	case len(s.Sources)+len(s.RepartitionSources) == 0:
		return invalidTopology("Subtopology %.255q has no source topics.", s.ID)
	case len(slices.Compact(slices.Sorted(slices.Values(s.inputs())))) < len(s.Sources)+len(s.RepartitionSources):
		return invalidTopology("Subtopology %.255q reads a topic twice.", s.ID)
	}
	for _, t := range s.Changelogs {
		if t.Partitions != 0 {
			return invalidTopology("Changelog topic %s must have an undefined partition count, but it is set to %d.",
				t.Name, t.Partitions)
		}
	}
	var texts []string
	for _, t := range slices.Concat(s.Changelogs, s.RepartitionSources) {
		if t.Partitions < 0 {
			return invalidTopology("Repartition topic %s has a negative partition count.", t.Name)
		}
		for _, c := range t.Configs {
			texts = append(texts, c.Key, c.Value)
		}
	}
	if len(s.ID) > maxNameBytes || slices.ContainsFunc(texts, tooLongForKafka) {
		return invalidTopology("Subtopology %.255q has an id or a topic setting that is too long.", s.ID)
	}
	outside := func(indexes []int16, n int) bool {
		return slices.ContainsFunc(indexes, func(i int16) bool { return i < 0 || int(i) >= n })
	}
	for _, c := range s.Copartitions {
		if outside(c.Sources, len(s.Sources)) || outside(c.SourceRegexes, 0) ||
			outside(c.RepartitionSources, len(s.RepartitionSources)) {
			return invalidTopology("A copartition group of subtopology %.255q has an index that is out of range.", s.ID)
		}
	}
	return nil
}

// inputPartitions returns the partition count of each input, before copartitioning. A repartition topic without a
// fixed count gets the highest count upstream, and is absent if there is none. Counts are propagated in descending
// order, so that each subtopology is visited once, also in a cycle.
func (v *StreamsTopologyValue) inputPartitions(ofSource func(topic string) int32) map[string]int32 {
	counts, readers := map[string]int32{}, map[string][]int{}
	for i := range v.Subtopologies {
		s := &v.Subtopologies[i]
		for _, name := range s.Sources {
			counts[name] = ofSource(name)
		}
		for _, t := range s.RepartitionSources {
			if t.Partitions > 0 {
				counts[t.Name] = t.Partitions
			}
		}
		for _, name := range s.inputs() {
			readers[name] = append(readers[name], i)
		}
	}
	visited := make([]bool, len(v.Subtopologies))
	descending := func(a, b string) int { return cmp.Compare(counts[b], counts[a]) }
	for _, origin := range slices.SortedFunc(maps.Keys(counts), descending) {
		for queue := []string{origin}; len(queue) > 0; queue = queue[1:] {
			for _, i := range readers[queue[0]] {
				if visited[i] {
					continue
				}
				visited[i] = true
				for _, sink := range v.Subtopologies[i].RepartitionSinks {
					if _, known := counts[sink]; !known {
						counts[sink], queue = counts[origin], append(queue, sink)
					}
				}
			}
		}
	}
	return counts
}

// A layout is a topology resolved against the cluster's topics.
type layout struct {
	image    *metadata.Image
	topology *StreamsTopologyValue

	hash       int64                   // of the ids and partition counts of the topology's topics
	partitions map[string]int32        // by topic: the count that it has or must have
	tasks      map[string]int32        // by subtopology
	byID       map[string]*Subtopology // by subtopology
	problem    *streamsStatus          // why no task can be assigned; nil if the topology is ready
	missing    []InternalTopic         // topics to create
}

func newLayout(image *metadata.Image, v *StreamsTopologyValue) *layout {
	l := &layout{image: image, topology: v, tasks: map[string]int32{}, byID: map[string]*Subtopology{}}
	h := fnv.New64a()
	for _, name := range v.Topics() {
		if topic, ok := image.Topic(name); ok {
			_, _ = fmt.Fprintln(h, topic.ID, topic.NumPartitions())
		}
	}
	l.hash = int64(h.Sum64())
	for _, step := range []func(){l.findSources, l.copartition, l.countTasks, l.findInternalTopics} {
		if step(); l.problem != nil {
			break
		}
	}
	return l
}

func (l *layout) fail(code int8, format string, args ...any) {
	l.problem = new(newStatus(code, format, args...))
}

// existing returns a topic's partition count, or 0 if it does not exist.
func (l *layout) existing(name string) int32 {
	if topic, ok := l.image.Topic(name); ok {
		return int32(topic.NumPartitions())
	}
	return 0
}

func (l *layout) findSources() {
	var missing []string
	for i := range l.topology.Subtopologies {
		s := &l.topology.Subtopologies[i]
		l.byID[s.ID] = s
		for _, name := range s.Sources {
			if l.existing(name) == 0 {
				missing = append(missing, name)
			}
		}
	}
	if len(missing) > 0 {
		l.fail(statusMissingSourceTopics, "Source topics %s are missing.", Summarize(sortedNames(missing)))
		return
	}
	l.partitions = l.topology.inputPartitions(l.existing)
	l.keepRepartitionTopics()
}

// keepRepartitionTopics accepts an existing repartition topic that has the partition count of any other input. Kafka's
// coordinator does not always choose the highest count upstream: its choice depends on the order of the subtopologies.
func (l *layout) keepRepartitionTopics() {
	counts := map[int32]bool{}
	for _, n := range l.partitions {
		counts[n] = true
	}
	for i := range l.topology.Subtopologies {
		for _, t := range l.topology.Subtopologies[i].RepartitionSources {
			if n := l.existing(t.Name); t.Partitions == 0 && counts[n] {
				l.partitions[t.Name] = n
			}
		}
	}
}

// Summarize joins the first few names, for a status.
func Summarize(names []string) string {
	const shown = 3
	if len(names) <= shown {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d additional topics", strings.Join(names[:shown], ", "), len(names)-shown)
}

// copartition gives the topics of each copartition group one partition count: that of the topics whose count is fixed,
// or else the highest.
func (l *layout) copartition() {
	for i := range l.topology.Subtopologies {
		s := &l.topology.Subtopologies[i]
		for _, c := range s.Copartitions {
			fixed, flexible := convert(c.Sources, func(i int16) string { return s.Sources[i] }), []string(nil)
			count := int32(0)
			for _, i := range c.RepartitionSources {
				if t := s.RepartitionSources[i]; t.Partitions > 0 {
					fixed = append(fixed, t.Name)
				} else {
					flexible, count = append(flexible, t.Name), max(count, l.partitions[t.Name])
				}
			}
			for _, name := range fixed {
				if count = l.partitions[fixed[0]]; l.partitions[name] != count {
					l.fail(statusIncorrectlyPartitioned,
						"Topics %s and %s must be copartitioned, but have %d and %d partitions.",
						fixed[0], name, count, l.partitions[name])
					return
				}
			}
			for _, name := range flexible {
				l.partitions[name] = count
			}
		}
	}
}

// countTasks derives the number of tasks of each subtopology, which is also the partition count of its changelogs.
func (l *layout) countTasks() {
	var tasks, partitions, nameBytes int64
	changelogs := map[string]int32{}
	for i := range l.topology.Subtopologies {
		s := &l.topology.Subtopologies[i]
		for _, name := range s.inputs() {
			l.tasks[s.ID] = max(l.tasks[s.ID], l.partitions[name])
			partitions += int64(l.partitions[name])
			nameBytes += int64(l.partitions[name]) * int64(len(name))
		}
		for _, t := range s.Changelogs {
			changelogs[t.Name] = max(changelogs[t.Name], l.tasks[s.ID])
		}
		tasks += int64(l.tasks[s.ID])
		partitions += int64(l.tasks[s.ID]) * int64(len(s.Changelogs))
	}
	maps.Copy(l.partitions, changelogs)
	if tasks > maxTopologyTasks || partitions > maxTopologyPartitions {
		l.fail(statusIncorrectlyPartitioned,
			"The topology has %d tasks and %d partitions, but the limits are %d and %d.",
			tasks, partitions, maxTopologyTasks, maxTopologyPartitions)
	} else if nameBytes > maxEndpointBytes {
		l.fail(statusIncorrectlyPartitioned,
			"The topic names of all input partitions have %d bytes, but the limit is %d.", nameBytes, maxEndpointBytes)
	}
}

func (l *layout) findInternalTopics() {
	missing := map[string]InternalTopic{}
	for i := range l.topology.Subtopologies {
		s := &l.topology.Subtopologies[i]
		for _, t := range slices.Concat(s.RepartitionSources, s.Changelogs) {
			t.Partitions = l.partitions[t.Name]
			if n := l.existing(t.Name); n == 0 {
				missing[t.Name] = t
			} else if n != t.Partitions {
				l.fail(statusIncorrectlyPartitioned,
					"Existing topic %s has different number of partitions: expected %d, found %d",
					t.Name, t.Partitions, n)
				return
			}
		}
	}
	if names := sortedKeys(missing); len(names) > 0 {
		l.missing = convert(names, func(name string) InternalTopic { return missing[name] })
		l.fail(StatusMissingInternalTopics, "Internal topics are missing: %s", Summarize(names))
	}
}

// allTasks returns the tasks with and without state stores. There are none unless the topology is ready.
func (l *layout) allTasks() (stateful, stateless []task) {
	for i := 0; l.problem == nil && i < len(l.topology.Subtopologies); i++ {
		s, list := &l.topology.Subtopologies[i], &stateless
		if len(s.Changelogs) > 0 {
			list = &stateful
		}
		for partition := range l.tasks[s.ID] {
			*list = append(*list, task{s.ID, partition})
		}
	}
	return stateful, stateless
}
