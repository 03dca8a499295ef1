package balancer

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/balance"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// survey has what one scan of all partitions finds. It is immutable.
type survey struct {
	img     *metadata.Image
	running []placed // the reassignments in progress, whoever has started them
	// replicas and leaders count by broker. They include brokers that are not registered.
	replicas, leaders  map[int32]int
	partitions, pinned int
	// pinnedByTopic omits the topics without a pinned partition.
	pinnedByTopic map[kafka.UUID]int
}

// placed is a partition with its topic.
type placed struct {
	topic *metadata.Topic
	*metadata.Partition
}

func (p placed) key() kafka.TopicIDPartition {
	return kafka.TopicIDPartition{TopicID: p.topic.ID, Partition: p.ID}
}

func newSurvey(img *metadata.Image) *survey {
	s := &survey{img: img, replicas: map[int32]int{}, leaders: map[int32]int{}, pinnedByTopic: map[kafka.UUID]int{}}
	for _, topic := range img.Topics().All() {
		for _, p := range topic.Partitions().All() {
			s.partitions++
			s.leaders[p.Leader]++
			for _, id := range p.Replicas {
				s.replicas[id]++
			}
			if p.Placement.Pinned() {
				s.pinned++
				s.pinnedByTopic[topic.ID]++
			}
			if p.Reassigning() {
				s.running = append(s.running, placed{topic, p})
			}
		}
	}
	return s
}

// hasAdoptionsSince reports whether an operator has handed partitions to the balancer since an earlier survey. Any client
// can change the total of pinned partitions, by creating or deleting a topic, so the topics are compared one by one.
func (s *survey) hasAdoptionsSince(earlier *survey) bool {
	for id, pinned := range earlier.pinnedByTopic {
		if _, exists := s.img.TopicByID(id); exists && s.pinnedByTopic[id] < pinned {
			return true
		}
	}
	return false
}

// view is the state of the cluster at one moment. It is immutable.
type view struct {
	now      time.Time
	img      *metadata.Image
	survey   *survey
	layers   config.Layers
	settings controller.BalancerSettings
	// samples has only those that are younger than maxSampleAge.
	samples      map[int32]*sample
	maxSampleAge time.Duration
}

func (v *view) partition(key kafka.TopicIDPartition) (p placed, exists bool) {
	p.topic, exists = v.img.TopicByID(key.TopicID)
	if exists {
		p.Partition, exists = p.topic.Partition(key.Partition)
	}
	return p, exists
}

// loadOn returns the sampled load of a replica. It is zero if the replica was empty or missing, or there is no sample.
func (v *view) loadOn(broker int32, p placed) extension.ReplicaLoad {
	if s := v.samples[broker]; s != nil {
		return s.replicas[p.key()]
	}
	return extension.ReplicaLoad{}
}

// load returns the size of a partition's largest replica, and the traffic of all of them.
func (v *view) load(p placed) (total extension.ReplicaLoad) {
	for _, id := range p.Replicas {
		replica := v.loadOn(id, p)
		total.Size = max(total.Size, replica.Size)
		// After an election, the average falls at the old leader as it rises at the new one.
		total.WriteRate += replica.WriteRate
		total.ReadRate += replica.ReadRate
	}
	return total
}

// bytesToCopy returns what the replica on a broker lacked of size when the broker took its sample.
func (v *view) bytesToCopy(broker int32, p placed, size int64) int64 {
	replica := v.loadOn(broker, p)
	if replica.InSync {
		return 0 // replicas differ in size anyway, because each deletes and compacts on its own
	}
	return max(0, size-replica.Size)
}

// bytesLeft returns what a running reassignment has yet to copy to a broker.
func (v *view) bytesLeft(broker int32, p placed) int64 {
	if slices.Contains(p.ISR, broker) {
		return 0
	}
	return v.bytesToCopy(broker, p, v.load(p).Size)
}

// directories returns the online directories of a broker as it has sampled them.
func (v *view) directories(b *metadata.BrokerRegistration) (all []balance.Directory) {
	s := v.samples[b.ID]
	if s == nil {
		return nil
	}
	for _, d := range s.directories {
		if d.Capacity > 0 && b.DirectoryOnline(d.ID) {
			// A sample does not say which directory has a replica, so with several only the next one shows a deletion.
			if len(s.directories) == 1 {
				d.Discarded += v.deletedSince(s)
			}
			dir := balance.NewDirectory(d)
			dir.Closed = dir.Closed || slices.Contains(b.CordonedDirectories, d.ID)
			all = append(all, dir)
		}
	}
	return all
}

// deletedSince returns the size of a sample's replicas whose topics have been deleted since. An operator who deletes a
// topic to make room may ask for a removal before the next sample arrives.
func (v *view) deletedSince(s *sample) (bytes int64) {
	for id := range v.img.DeletedTopics().All() {
		bytes += s.topicBytes[id]
	}
	return bytes
}

// directoryOf returns the directory of the replica of p on a broker, among that broker's directories, or nil.
func directoryOf(p placed, broker int32, all []balance.Directory) *balance.Directory {
	id, _ := p.Directory(broker)
	if id.Reserved() && len(all) == 1 {
		return &all[0] // the metadata version stores no directories, or the broker has not reported this one yet
	}
	return directoryByID(all, id)
}

func directoryByID(all []balance.Directory, id kafka.UUID) *balance.Directory {
	at := slices.IndexFunc(all, func(d balance.Directory) bool { return d.ID == id })
	if at < 0 {
		return nil
	}
	return &all[at]
}

func (v *view) topicSettings(name string) config.TopicValues {
	return v.layers.Topic(v.img.Config(metadata.ConfigResource{Type: metadata.ResourceTopic, Name: name}))
}

// internalGoal returns the lowest replication factor and min.insync.replicas that any broker's settings give a topic.
// ok is false if it is not an internal one.
func (v *view) internalGoal(topic string) (lowest extension.InternalTopicGoal, ok bool) {
	if _, isInternal := config.ReplicationSetting(topic); !isInternal {
		return lowest, false
	}
	for _, s := range v.samples {
		for _, goal := range s.internalTopics {
			if goal.Topic != topic {
				continue
			}
			if !ok {
				lowest, ok = goal, true
			}
			lowest.Factor, lowest.MinISR = min(lowest.Factor, goal.Factor), min(lowest.MinISR, goal.MinISR)
		}
	}
	return lowest, ok
}

// signature sums up the metadata on which a plan depends, apart from the partitions' replicas and the topics' settings.
func (v *view) signature() string {
	var text strings.Builder
	fmt.Fprint(&text, v.settings.Mode)
	for id, b := range v.img.Brokers().All() {
		fmt.Fprint(&text, ";", id, b.Epoch, b.Active(), b.Mode, b.TakesMoves(), b.Directories, b.CordonedDirectories)
	}
	return text.String()
}

// cluster returns the planner's input. states has the state of each broker that is registered or has replicas.
func (v *view) cluster(states map[int32]balance.BrokerState, growInternalTopics bool) *balance.Cluster {
	c := &balance.Cluster{}
	directories := map[int32][]balance.Directory{}
	available := 0
	for id, state := range states {
		b := balance.Broker{ID: id, State: state}
		if registration, registered := v.img.Broker(id); registered {
			b.Rack, b.Directories = rackOf(registration), v.directories(registration)
			directories[id] = b.Directories
		}
		if state == balance.Available {
			available++
		}
		c.Brokers = append(c.Brokers, b)
	}
	for name, topic := range v.img.Topics().All() {
		settings := v.topicSettings(name)
		t := balance.Topic{
			Name: name, MinISR: settings.Int(config.TopicMinInsyncReplicas), KeepSurplus: true,
			Excluded:   !settings.Bool(config.TopicBalancerEnable),
			Partitions: make([]balance.Partition, 0, topic.NumPartitions()),
		}
		if goal, isInternal := v.internalGoal(name); isInternal && growInternalTopics {
			t.Factor = min(int(goal.Factor), available)
		}
		for _, p := range topic.Partitions().All() {
			t.Partitions = append(t.Partitions, v.project(placed{topic, p}, directories))
		}
		c.Topics = append(c.Topics, t)
	}
	return c
}

// project returns p as it will be when its reassignment has ended. It adds to the directories what its replicas have yet
// to copy, and subtracts those that are being removed.
func (v *view) project(p placed, directories map[int32][]balance.Directory) balance.Partition {
	load := v.load(p)
	out := balance.Partition{
		ID: p.ID, ISR: p.ISR, Leaderless: p.Leader == metadata.NoLeader, Reassigning: p.Reassigning(),
		Pinned: p.Placement.Pinned(), Size: load.Size, WriteRate: load.WriteRate, ReadRate: load.ReadRate,
		Replicas: make([]int32, 0, len(p.Replicas)), Directories: make([]kafka.UUID, 0, len(p.Replicas)),
	}
	for _, id := range p.Replicas {
		dir := directoryOf(p, id, directories[id])
		if slices.Contains(p.RemovingReplicas, id) {
			if dir != nil {
				dir.Used -= v.loadOn(id, p).Size
			}
			continue
		}
		dirID := kafka.ZeroUUID
		if dir != nil {
			dirID = dir.ID
			dir.Used += v.bytesToCopy(id, p, load.Size)
		}
		out.Replicas = append(out.Replicas, id)
		out.Directories = append(out.Directories, dirID)
	}
	return out
}

// hasRemovedReplicas reports whether a broker's sample has replicas that have moved to other brokers since. Those of
// deleted topics do not count, or a client that keeps creating and deleting topics could prevent every plan.
func (v *view) hasRemovedReplicas(broker int32) bool {
	for key := range v.samples[broker].replicas {
		if p, exists := v.partition(key); exists && !slices.Contains(p.Replicas, broker) {
			return true
		}
	}
	return false
}

func rackOf(b *metadata.BrokerRegistration) string {
	if b.Rack == nil {
		return ""
	}
	return *b.Rack
}
