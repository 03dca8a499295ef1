package quorumrecovery

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// State is the outcome of a recovery for one partition.
type State string

// The states of a Partition.
const (
	// Recovered means that the most complete surviving replica leads.
	Recovered State = "recovered"
	// OutOfSync means that only replicas survive that the metadata shows out of sync. The most complete one leads after
	// an unclean election, and the records that it lacks are lost.
	OutOfSync State = "out-of-sync"
	// Empty means that no replica exists although no disk with one is known to be lost. The partition restarts empty.
	Empty State = "empty"
	// Offline means that every replica was on a lost disk. The partition gets no leader.
	Offline State = "offline"
)

// Partition describes a partition after the recovery.
type Partition struct {
	Topic     string  `json:"topic"`
	Partition int32   `json:"partition"`
	State     State   `json:"state"`
	Replicas  []int32 `json:"replicas"`
	// Leader is the broker that is elected once it starts, or -1 if the partition is offline.
	Leader int32 `json:"leader"`
	// EndOffset is that of the leader's log, or -1 if there is none.
	EndOffset   int64 `json:"endOffset"`
	LeaderEpoch int32 `json:"leaderEpoch"`
	// GapEnd is the lowest offset that a new record can get (P20). It is 0 if the partition gets no gap.
	GapEnd int64 `json:"gapEnd,omitempty"`
	// undecided lists the brokers that may have committed records that the leader lacks.
	undecided []int32
	// inSync lists the brokers that had every committed record according to the metadata, if the state is OutOfSync.
	inSync []int32
}

// located is a replica and its broker.
type located struct {
	Replica
	broker int32
}

// topics rewrites every topic that is in the metadata or on a disk.
func (p *planner) topics() {
	onDisk := map[string]map[kafka.UUID][]located{}
	for name := range p.old.Topics().All() {
		onDisk[name] = map[kafka.UUID][]located{}
	}
	deleted := p.deletedTopics()
	for _, r := range p.Reports {
		warned := map[kafka.UUID]bool{}
		for _, replica := range r.Replicas {
			if deleted[replica.TopicID] {
				if !warned[replica.TopicID] {
					warned[replica.TopicID] = true
					p.warn("topic %s with the id %s was deleted; its directories on broker %d will be renamed to "+
						"-stray and kept", replica.Topic, replica.TopicID, r.Node)
				}
				continue
			}
			if onDisk[replica.Topic] == nil {
				onDisk[replica.Topic] = map[kafka.UUID][]located{}
			}
			onDisk[replica.Topic][replica.TopicID] = append(onDisk[replica.Topic][replica.TopicID],
				located{replica, r.Node})
		}
	}
	for _, name := range slices.Sorted(maps.Keys(onDisk)) {
		id := p.chooseID(name, onDisk[name])
		p.topic(name, id, onDisk[name][id])
	}
	p.warnOfLocalState()
}

// deletedTopics returns the IDs of the topics that an older copy of the metadata has and the newest one lacks.
func (p *planner) deletedTopics() map[kafka.UUID]bool {
	deleted := map[kafka.UUID]bool{}
	newest := p.reports[p.plan.Source].Metadata
	for _, r := range p.Reports {
		// A longer copy, or one from before an earlier recovery, may have topics that the newest one never had.
		if r.Metadata == nil || r.Metadata.EndOffset >= newest.EndOffset ||
			r.Metadata.Epoch < metadata.GenerationStart(newest.Epoch) {
			continue
		}
		older, err := r.Metadata.Image()
		if err != nil {
			p.warn("the metadata on node %d is unreadable: %s", r.Node, err)
			continue
		}
		for _, topic := range older.Topics().All() {
			if _, exists := p.old.TopicByID(topic.ID); !exists {
				deleted[topic.ID] = true
			}
		}
	}
	return deleted
}

// chooseID returns the ID of the latest topic with this name. Several exist if it was deleted and created again.
func (p *planner) chooseID(name string, byID map[kafka.UUID][]located) kafka.UUID {
	var chosen kafka.UUID
	rank := -1
	known, exists := p.old.Topic(name)
	if exists {
		chosen, rank = known.ID, min(len(byID[known.ID]), 1)
	}
	ids := slices.SortedFunc(maps.Keys(byID), func(a, b kafka.UUID) int {
		return cmp.Or(cmp.Compare(len(byID[b]), len(byID[a])), a.Compare(b))
	})
	for _, id := range ids {
		// A broker that is unfenced in the surviving metadata had removed older topics, so an ID on its disk that the
		// metadata lacks is newer. On a fenced broker it may be older.
		own := 1
		if (!exists || id != known.ID) && slices.ContainsFunc(byID[id], func(l located) bool {
			b, registered := p.old.Broker(l.broker)
			return registered && !b.Fenced
		}) {
			own = 2
		}
		if own > rank {
			chosen, rank = id, own
		}
	}
	for _, id := range ids {
		if id != chosen {
			p.warn("topic %s has the id %s; its directories with the id %s, on broker %s, will be renamed to -stray "+
				"and kept", name, chosen, id, humanize.IDs(brokersOf(byID[id])))
		}
	}
	return chosen
}

func brokersOf(replicas []located) (ids []int32) {
	for _, l := range replicas {
		ids = append(ids, l.broker)
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// topic rewrites one topic. replicas are its directories on all reported disks.
func (p *planner) topic(name string, id kafka.UUID, replicas []located) {
	old, exists := p.old.Topic(name)
	if exists && old.ID != id {
		p.add(&metadata.RemoveTopicRecord{TopicID: old.ID})
		exists = false
	}
	var count int32
	byIndex := map[int32][]located{}
	for _, l := range replicas {
		byIndex[l.Partition] = append(byIndex[l.Partition], l)
		count = max(count, l.Partition+1)
	}
	// like stands in for the partitions that the metadata lacks.
	like := &metadata.Partition{Leader: metadata.NoLeader}
	var factor int
	if exists {
		if int(count) > old.NumPartitions() {
			p.warn("topic %s has %d partitions on the disks and %d in the metadata; the others were added", name,
				count, old.NumPartitions())
		}
		count = max(count, int32(old.NumPartitions()))
		if first, ok := old.Partition(0); ok {
			factor = len(first.Replicas) - len(first.RemovingReplicas)
		}
	} else {
		defaults := p.createTopic(name, id, replicas[0].broker, count)
		count, factor = max(count, defaults.Partitions), defaults.ReplicationFactor
	}
	// Without this setting, a replica would give up its remote records.
	if slices.ContainsFunc(replicas, func(l located) bool { return l.Remote }) && !p.next.Current().Tiered(name) {
		p.setConfig(name, "remote.storage.enable", "true")
		p.warn("topic %s has records in remote storage, so remote.storage.enable was set", name)
	}
	tiered := p.next.Current().Tiered(name)
	states := map[State][]int32{}
	for index := range count {
		before, size := like, factor
		if exists {
			if known, ok := old.Partition(index); ok {
				before, size = known, len(known.Replicas)-len(known.RemovingReplicas)
				p.warnIfOutdated(name, known, byIndex[index])
			}
		}
		if before.Reassigning() {
			p.warn("the reassignment of %s-%d was stopped; every replica on a disk is kept", name, index)
		}
		rec, outcome := p.partition(before, size, byIndex[index], brokersOf(replicas))
		rec.TopicID, rec.PartitionID, outcome.Topic, outcome.Partition = id, index, name, index
		if len(outcome.undecided) > 0 {
			p.warn("%s-%d: broker %s has records that the new leader %d may lack, and the reports do not show whether "+
				"they were committed; copy the partition's directories before you start the brokers", name, index,
				humanize.IDs(outcome.undecided), outcome.Leader)
		}
		if outcome.State == OutOfSync {
			p.warn("%s-%d: the new leader %d was out of sync, so any records from offset %d on are lost, and its "+
				"election is unclean; to keep them, add a report with the disks of broker %s", name, index,
				outcome.Leader, outcome.EndOffset, humanize.IDs(outcome.inSync))
		}
		if tiered {
			// The leader then continues at the end of the remote log, which a lost replica may have extended.
			rec.LeaderRecoveryState = metadata.Recovering
		}
		gap := before.Gap
		// Even a partition whose replicas all agree may have lost its end, because the disks may be old copies. An offline
		// partition leads again only with its old disk, or after an unclean election.
		if !kafka.OwnedByCluster(name) && !p.old.MirroredTopic(id).ReadOnly() && outcome.State != Offline {
			gap = gapAfter(before, byIndex[index], rec.LeaderEpoch)
			outcome.GapEnd = gap.End
		}
		rec.Unknown = append(rec.Unknown, gap.Tags()...)
		p.add(rec)
		p.plan.Partitions = append(p.plan.Partitions, outcome)
		states[outcome.State] = append(states[outcome.State], index)
	}
	if indexes := states[Offline]; len(indexes) > 0 {
		p.warn("topic %s: partition %s had replicas only on lost disks and stays offline", name, humanize.IDs(indexes))
	}
	if indexes := states[Empty]; len(indexes) > 0 {
		p.warn("topic %s: partition %s is on no reported disk and restarts empty", name, humanize.IDs(indexes))
	}
}

// gapAfter returns the gap of a partition that may have lost its end. The reports have no write rates, so the first leader
// widens the gap by its own estimate.
func gapAfter(before *metadata.Partition, found []located, leaderEpoch int32) metadata.Gap {
	used := before.Gap.End
	for _, l := range found {
		used = max(used, l.EndOffset)
	}
	return metadata.Gap{LeaderEpoch: leaderEpoch, End: used + extension.MinGap}
}

// warnOfLocalState names the applications whose local state may include lost records.
func (p *planner) warnOfLocalState() {
	var topics []string
	for _, partition := range p.plan.Partitions {
		if partition.GapEnd > 0 {
			topics = append(topics, partition.Topic)
		}
	}
	if advice := p.old.Applications().StateAdvice(topics); advice != "" {
		p.warn("before the applications start, %s", advice)
	}
}

// createTopic adds a topic that the metadata lacks, with the defaults of a broker that has it.
func (p *planner) createTopic(name string, id kafka.UUID, broker, partitions int32) TopicDefaults {
	p.add(&metadata.TopicRecord{Name: name, TopicID: id})
	defaults, internal := p.reports[broker].TopicDefaults[name]
	// The partition count of an internal topic locates its keys. The report may have been made with other settings
	// than the broker ran with, so they count only if lost brokers explain the difference. Placement rotates over the
	// brokers, so each lost one hides about one of the last partitions.
	if missing := int(defaults.Partitions - partitions); internal && (missing < 0 || missing > len(p.lostBrokers())) {
		p.warn("topic %s was created with the %s on the disks, although broker %d is configured for %d", name,
			humanize.Plural(int(partitions), "partition"), broker, defaults.Partitions)
		defaults.Partitions = partitions
	}
	if !internal {
		defaults = p.reports[broker].TopicDefaults[""]
		// The topic's own settings are unknown, and the cluster's defaults could delete its records.
		defaults.Configs = map[string]string{"cleanup.policy": "delete", "retention.ms": "-1", "retention.bytes": "-1"}
		p.warn("topic %s is on the disks but not in the metadata; it was created with %s and unlimited retention: "+
			"check its partition count, replicas, settings and ACLs", name,
			humanize.Plural(int(partitions), "partition"))
	}
	for _, key := range slices.Sorted(maps.Keys(defaults.Configs)) {
		p.setConfig(name, key, defaults.Configs[key])
	}
	return defaults
}

func (p *planner) setConfig(topic, name, value string) {
	p.add(&metadata.ConfigRecord{ResourceType: metadata.ResourceTopic, ResourceName: topic, Name: name, Value: &value})
}

// partition returns a partition's new state. It has no leader yet, and its ISR is the one replica that may become the
// leader. size is the intended replication factor, found its directories, and others the brokers that have its topic.
func (p *planner) partition(
	before *metadata.Partition, size int, found []located, others []int32,
) (*metadata.PartitionRecord, Partition) {
	holders := brokersOf(found)
	// Every broker with a directory is a replica, because any other would rename it. The remaining places go to the
	// assigned brokers and then to lost ones, so that their replacements replicate the partition.
	spare := size - len(holders)
	var replicas []int32
	candidates := slices.Concat(before.Replicas, holders)
	if len(before.Replicas) == 0 {
		if len(found) == 0 {
			candidates = slices.Clone(others)
		}
		candidates = append(candidates, p.lostBrokers()...)
	}
	for _, id := range candidates {
		switch {
		case slices.Contains(replicas, id):
		case slices.Contains(holders, id):
			replicas = append(replicas, id)
		case spare > 0, len(found) == 0 && (len(replicas) == 0 || slices.Contains(before.Replicas, id)):
			replicas, spare = append(replicas, id), spare-1
		}
	}
	rec := &metadata.PartitionRecord{Replicas: replicas, Leader: metadata.NoLeader, Unknown: before.Placement.Tags()}
	outcome := Partition{State: Empty, Replicas: replicas, Leader: replicas[0], EndOffset: -1}
	epoch := before.LeaderEpoch
	for _, l := range found {
		epoch = max(epoch, l.LastEpoch)
	}
	rec.LeaderEpoch, rec.PartitionEpoch = p.skip(epoch), p.skip(max(epoch, before.PartitionEpoch))
	outcome.LeaderEpoch = rec.LeaderEpoch
	// If no replica was found, the lost one that is most likely to be complete leads when its disk returns.
	likely := slices.Concat([]int32{before.Leader}, before.ISR, before.ELR, before.LastKnownELR, replicas)
	gone := slices.IndexFunc(likely, func(id int32) bool { return p.diskLost(before, id) })
	best := located{broker: metadata.NoLeader}
	switch {
	case len(found) > 0:
		best = mostComplete(found, replicas)
		outcome.State, outcome.Leader, outcome.EndOffset = Recovered, best.broker, best.EndOffset
		rec.ISR, outcome.undecided = []int32{best.broker}, undecided(found, best)
		if inSync := inSyncReplicas(before); len(inSync) > 0 && !p.anySurvives(before, inSync, holders) {
			outcome.State, outcome.inSync = OutOfSync, inSync
			p.electUncleanly(rec)
		}
	case gone >= 0:
		// The replica keeps its directory ID, so a new disk in that broker is not elected.
		outcome.State, outcome.Leader = Offline, metadata.NoLeader
		rec.ISR = []int32{likely[gone]}
	default:
		rec.ISR = []int32{outcome.Leader}
	}
	for _, id := range replicas {
		dir, assigned := before.Directory(id)
		if id == best.broker {
			dir = best.Directory // a broker has two copies if a failed disk has returned
		} else if at := slices.IndexFunc(found, func(l located) bool { return l.broker == id }); at >= 0 {
			dir = found[at].Directory
		} else if !assigned || !p.diskLost(before, id) {
			dir = kafka.DirUnassigned
		}
		if dir == p.reports[p.Node].MetadataDirectory {
			dir = p.Directory
		}
		rec.Directories = append(rec.Directories, dir)
	}
	return rec, outcome
}

// warnIfOutdated warns once if a disk has a later leader epoch than the metadata. The metadata is then older than the
// logs, as that of a removed voter is, and a replica of any partition may have left the ISR since.
func (p *planner) warnIfOutdated(topic string, before *metadata.Partition, found []located) {
	outdated := slices.ContainsFunc(found, func(l located) bool { return l.LastEpoch > before.LeaderEpoch })
	if !outdated || p.warnedOutdated || len(p.lostBrokers()) == 0 {
		return
	}
	p.warnedOutdated = true
	p.warn("the metadata is older than the logs, as the leader epochs of %s-%d show; any partition with a replica on a "+
		"lost broker may lack its latest records, even if it counts as recovered", topic, before.ID)
}

// inSyncReplicas returns the brokers that had every committed record of a partition, in ascending order.
func inSyncReplicas(partition *metadata.Partition) []int32 {
	ids := slices.Concat(partition.ISR, partition.ELR, partition.LastKnownELR)
	slices.Sort(ids)
	return slices.Compact(ids)
}

// anySurvives reports whether one of brokers is among the holders, and still has the disk that the metadata names.
func (p *planner) anySurvives(before *metadata.Partition, brokers, holders []int32) bool {
	return slices.ContainsFunc(brokers, func(id int32) bool {
		return slices.Contains(holders, id) && !p.diskLost(before, id)
	})
}

// electUncleanly changes rec so that the election of its only ISR member is unclean.
func (p *planner) electUncleanly(rec *metadata.PartitionRecord) {
	rec.LeaderRecoveryState = metadata.Recovering
	// Brokers report an election as unclean only if the leader comes from outside the ISR. Without eligible leader
	// replicas, the ISR must not be empty.
	if p.old.ELREnabled() {
		rec.ISR, rec.LastKnownELR = nil, rec.ISR
	}
}

// lostBrokers returns the lost nodes that the metadata knows as brokers.
func (p *planner) lostBrokers() []int32 {
	return slices.DeleteFunc(slices.Clone(p.Lost), func(id int32) bool {
		_, registered := p.old.Broker(id)
		return !registered
	})
}

// diskLost reports whether the broker is assigned the partition on a disk that no report covers.
func (p *planner) diskLost(before *metadata.Partition, broker int32) bool {
	dir, assigned := before.Directory(broker)
	r := p.reports[broker]
	return assigned && (r == nil || dir == kafka.DirLost || (!dir.Reserved() && !slices.Contains(r.LogDirectories, dir)))
}

// skip returns a leader epoch or partition epoch above any that the lost quorum assigned after epoch.
func (p *planner) skip(epoch int32) int32 {
	next := int64(epoch) + p.generations*LeaderEpochGap
	if next > math.MaxInt32-LeaderEpochGap && p.err == nil {
		p.err = fmt.Errorf("leader epoch %d is too high to skip ahead", epoch)
	}
	return int32(next)
}

// mostComplete returns the replica with the highest last epoch and, among those, the highest end offset (KIP-966).
// Replicas that diverge from committed records are skipped. Ties go to the broker that is first in order.
func mostComplete(found []located, order []int32) located {
	found = slices.DeleteFunc(slices.Clone(found), func(l located) bool {
		return slices.ContainsFunc(found, l.divergesFrom)
	})
	preferred := func(a, b located) int {
		return cmp.Or(cmp.Compare(a.EndOffset, b.EndOffset),
			cmp.Compare(slices.Index(order, b.broker), slices.Index(order, a.broker)))
	}
	// A log that was restarted at the leader's log start has no epoch. If it ends last, every record of the other
	// replicas was already deleted, and electing one of them would reuse offsets.
	longest := slices.MaxFunc(found, preferred)
	latest := slices.MaxFunc(found, func(a, b located) int {
		return cmp.Or(cmp.Compare(a.LastEpoch, b.LastEpoch), preferred(a, b))
	})
	if longest.LastEpoch < 0 && longest.EndOffset > latest.EndOffset {
		return longest
	}
	return latest
}

// divergesFrom reports whether l has the later last epoch, but uncommitted records at offsets that other has committed
// in a different epoch. That happens if l led briefly, and the next leader committed older records without writing in
// its own epoch.
func (l located) divergesFrom(other located) bool {
	if l.CommittedEpoch > other.LastEpoch {
		return false // other lacks records that l has committed, so an unclean election has given up its end
	}
	// Comparing the last epochs ensures that one replica remains, even with inconsistent reports.
	if other.LastEpoch < 0 || other.LastEpoch >= l.LastEpoch || len(l.Uncommitted) == 0 ||
		other.HighWatermark <= l.HighWatermark {
		return false
	}
	own := l.epochBelow(other.HighWatermark)
	return own > other.LastEpoch || (own >= 0 && other.CommittedEpoch >= 0 && own != other.CommittedEpoch)
}

// epochBelow returns the epoch of the last record below offset, which must be above the high watermark, or -1 if it
// is unknown.
func (r Replica) epochBelow(offset int64) int32 {
	last := r.CommittedEpoch
	for _, e := range r.Uncommitted {
		if e.StartOffset < offset {
			last = e.Epoch
		}
	}
	return last
}

// undecided returns the brokers whose logs end in an earlier epoch with records that leader may lack. A later leader
// may have committed those without writing in its own epoch, and a high watermark shows that only after a delay.
func undecided(found []located, leader located) []int32 {
	return brokersOf(slices.DeleteFunc(slices.Clone(found), func(l located) bool {
		earlier := l.LastEpoch >= 0 && l.LastEpoch < leader.LastEpoch
		superseded := l.EndOffset <= leader.HighWatermark || l.LastEpoch < leader.CommittedEpoch
		// If leader ends before l, this compares the last epochs, which differ.
		return !earlier || superseded || leader.epochBelow(l.EndOffset) == l.LastEpoch
	}))
}
