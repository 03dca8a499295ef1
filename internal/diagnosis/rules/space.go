package rules

import (
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/balance"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// The rules in this file concern disks that are not full yet.

// checkSpareSpace reports the brokers whose replicas the balancer could not restore on the others, for lack of space.
// The cluster must have no outage.
func (s *Snapshot) checkSpareSpace() []Finding {
	if s.Balancer == nil || s.Balancer.Mode == extension.BalancerOff || len(s.Adding) > 0 {
		return nil
	}
	unrestorable := map[int32]int{}
	f := Finding{
		Check: NoSpareSpace, Severity: Warning, Fix: "stele cluster log-dirs", subject: "cluster",
		Advice: "the balancer fills no disk beyond 75% and gives up no rack for space, so those partitions would lack a " +
			"replica until the broker is replaced; add a broker or disk space, or shorten the retention of the largest " +
			"topics; discarded records count as free space already",
	}
	for _, blocked := range balance.Unrestorable(s.plannerInput()) {
		unrestorable[blocked.Broker] += blocked.Partitions
		f.Nodes = distinct(f.Nodes, []int32{blocked.Broker})
	}
	for _, id := range f.Nodes {
		f.Evidence = append(f.Evidence,
			fmt.Sprintf("broker %d: no room for %d of its %d replicas", id, unrestorable[id], s.replicasOn(id)))
	}
	who := admin.NameBrokers(f.Nodes)
	if len(f.Nodes) > 1 {
		who = "one of " + who
	}
	f.Summary = "if " + who + " is lost, its replicas will not fit on the other brokers"
	return f.ifAnyNode()
}

// plannerInput describes the cluster as the balancer sees it. A broker whose disks are unknown has unlimited space.
func (s *Snapshot) plannerInput() *balance.Cluster {
	type replica struct {
		kafka.TopicPartition
		broker int32
	}
	cluster := &balance.Cluster{}
	sizes, directories := map[kafka.TopicPartition]int64{}, map[replica]kafka.UUID{}
	for _, b := range s.Brokers {
		broker := balance.Broker{ID: b.Broker.Broker, Rack: b.Rack}
		for i, dir := range s.Dirs[broker.ID] {
			if dir.Total <= 0 {
				continue
			}
			id := kafka.UUID{1, byte(i)} // DescribeLogDirs has no IDs, and they need to differ only within a broker
			directory := balance.NewDirectory(extension.DirectoryLoad{
				ID: id, Capacity: dir.Total, Free: dir.Usable, Discarded: dir.Discarded(),
			})
			directory.Closed = dir.State != "online"
			broker.Directories = append(broker.Directories, directory)
			for _, r := range dir.Replicas {
				p := partitionID(r.Topic, r.Partition)
				sizes[p] = max(sizes[p], r.Size)
				directories[replica{p, broker.ID}] = id
			}
		}
		isOpen := func(d balance.Directory) bool { return !d.Closed }
		if len(broker.Directories) > 0 && !slices.ContainsFunc(broker.Directories, isOpen) {
			broker.State = balance.Unavailable // it is cordoned, which more space would not change
		}
		cluster.Brokers = append(cluster.Brokers, broker)
	}
	for _, t := range s.topics() {
		topic := balance.Topic{Name: t.name, Excluded: s.Configs[t.name]["balancer.enable"] == "false"}
		for _, p := range t.partitions {
			planned := balance.Partition{ID: p.ID.Partition, Replicas: p.Replicas, ISR: p.ISR, Size: sizes[p.ID]}
			for _, broker := range p.Replicas {
				planned.Directories = append(planned.Directories, directories[replica{p.ID, broker}])
			}
			topic.Partitions = append(topic.Partitions, planned)
		}
		cluster.Topics = append(cluster.Topics, topic)
	}
	return cluster
}

// checkRoomToCompact reports logs whose compaction waits for disk space.
func (s *Snapshot) checkRoomToCompact() []Finding {
	f := Finding{
		Check: CompactionStopped, Severity: Warning, Fix: "stele cluster log-dirs --replicas",
		Advice: "these logs grow until there is room: enlarge the volume, or free space on it; with a smaller " +
			"segment.bytes, future segments need less; this command lists what takes the space",
	}
	var dirs []brokers.LogDir
	for _, b := range s.brokersWithStatus() {
		id := b.Broker.Broker
		for _, u := range b.Status.Uncleanable {
			if u.NeededBytes > 0 {
				at := partitionID(u.Topic, u.Partition)
				f.concerns(id, at)
				f.Evidence = append(f.Evidence, fmt.Sprintf("%s on broker %d: %s", at, id, u.Cause))
			}
		}
		if slices.Contains(f.Nodes, id) {
			dirs = append(dirs, s.Dirs[id]...)
		}
	}
	slices.Sort(f.Evidence)
	if discarded := brokers.DescribeDiscarded(dirs...); discarded != "" {
		f.Evidence = slices.Insert(f.Evidence, 0, discarded+", and `stele discarded purge` frees them now")
	}
	f.Summary = "compaction of " + humanize.Plural(len(f.Partitions), "partition") + " waits for disk space"
	return f.ifAnyNode()
}

// checkFutureHolds reports logs that keep growing because of a timestamp, however long ago its record was written.
func (s *Snapshot) checkFutureHolds() []Finding {
	f := Finding{
		Check: BadTimestamps, Severity: Warning,
		Advice: "these logs grow until that time; set the topic's retention.bytes, which deletes the oldest records " +
			"beyond that size, or for a compacted topic min.compaction.lag.ms=0; " +
			"message.timestamp.after.max.ms rejects such records",
	}
	for _, b := range s.brokersWithStatus() {
		for _, held := range b.Status.HeldByFuture {
			at := partitionID(held.Topic, held.Partition)
			f.concerns(b.Broker.Broker, at)
			date := time.UnixMilli(held.Timestamp).UTC().Format(time.RFC3339)
			f.Evidence = append(f.Evidence, fmt.Sprintf("%s has a record dated %s", at, date))
		}
	}
	slices.Sort(f.Evidence)
	f.Evidence = slices.Compact(f.Evidence)
	f.Summary = "timestamps in the future hold up retention or compaction in " +
		humanize.Plural(len(f.Partitions), "partition")
	return f.ifAnyNode()
}
