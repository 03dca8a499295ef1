package balance

import (
	"cmp"
	"slices"

	"github.com/stelelog/stele/internal/protocol/extension"
)

// noBroker is the broker of blocked moves that take no replica away.
const noBroker = -1

// evacuate replaces the replicas on brokers that are draining or gone.
func (m *model) evacuate() {
	mustLeave := func(r replica) bool { return r.broker.State == Draining || r.broker.State == Gone }
	var affected []*partition
	for _, p := range m.partitions {
		if slices.ContainsFunc(p.replicas, mustLeave) {
			affected = append(affected, p)
		}
	}
	// If the space does not suffice for all, it goes to the partitions that have the fewest copies left.
	slices.SortStableFunc(affected, func(p, q *partition) int { return cmp.Compare(len(p.ISR), len(q.ISR)) })
	for _, p := range affected {
		leaving := slices.DeleteFunc(slices.Clone(p.replicas), func(r replica) bool { return !mustLeave(r) })
		// If too few brokers can take a replica, they go to the replicas that are out of sync, which restores redundancy.
		slices.SortStableFunc(leaving, func(a, b replica) int {
			return cmp.Or(trueFirst(a.lagging, b.lagging), trueFirst(a.broker.State == Draining, b.broker.State == Draining))
		})
		for _, r := range leaving {
			m.evacuateReplica(p, r.broker)
		}
	}
}

func (m *model) evacuateReplica(p *partition, from *broker) {
	reason := extension.MoveForDrain
	if from.State == Gone {
		reason = extension.MoveForDeadBroker
	}
	switch {
	case p.Reassigning:
		// The next plan moves the replica, once the reassignment has ended.
	case p.topic.Excluded && from.State == Gone:
		m.block(p, reason, from.ID, obstacleExcluded)
	case p.Leaderless:
		m.block(p, reason, from.ID, ObstacleNoLeader)
	case p.hasSurplus():
		m.remove(p, from, reason)
	default:
		next, obstacle := m.bestNewReplica(p, from, reason)
		if obstacle != "" {
			m.block(p, reason, from.ID, obstacle)
			return
		}
		m.replace(p, from, next, reason)
	}
}

// hasSurplus reports whether p should lose a replica without getting another.
func (p *partition) hasSurplus() bool {
	return p.topic.Factor > 0 && !p.topic.KeepSurplus && len(p.replicas) > p.topic.Factor
}

func (m *model) remove(p *partition, from *broker, reason extension.MoveReason) {
	m.change(p, reason)
	at := indexOn(p.replicas, from)
	p.account(p.replicas[at], -1)
	p.replicas = slices.Delete(p.replicas, at, at+1)
}

// trueFirst orders true before false.
func trueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}

// compareHosts orders brokers by how well they suit a replica of p, the best first. The replica on leaving, which may be
// nil, does not count.
func (p *partition) compareHosts(a, b, leaving *broker) int {
	return cmp.Or(
		cmp.Compare(p.rackMates(a, leaving), p.rackMates(b, leaving)),
		cmp.Compare(p.topic.count[asReplica][a], p.topic.count[asReplica][b]),
		cmp.Compare(a.count[asReplica], b.count[asReplica]),
		cmp.Compare(a.bytes, b.bytes),
	)
}

// mostRackMates returns with how many other replicas of p a new one may share its rack. That does not depend on space: a
// full disk is temporary, but a partition that has lost a rack may stop when the next one fails (P18).
func (m *model) mostRackMates(p *partition, leaving *broker, reason extension.MoveReason) int {
	present := 0
	if leaving != nil {
		present = p.rackMates(leaving, nil)
	}
	if reason == extension.MoveForDisk {
		return present // the replica can stay where it is
	}
	// The leaving broker may be the last of its rack. A second replica in another rack is then better than none.
	fewest := len(p.replicas)
	for _, b := range m.available {
		if !p.isOn(b) {
			fewest = min(fewest, p.rackMates(b, leaving))
		}
	}
	return max(present, fewest)
}

// bestNewReplica returns the best place for another replica of p, or else the obstacle. The replica on leaving, which
// may be nil, does not count.
func (m *model) bestNewReplica(
	p *partition, leaving *broker, reason extension.MoveReason,
) (best replica, obstacle string) {
	mostMates := m.mostRackMates(p, leaving, reason)
	// A replica that is out of sync does not stand in for the leaving one in its rack, so rackMates says too little.
	staysInRack := reason == extension.MoveForDisk && p.hasLaggingRackMate(leaving)
	hasBroker, hasRoomInWrongRack := false, false
	for _, b := range m.available {
		if p.isOn(b) {
			continue
		}
		hasBroker = true
		next, isOpen := p.newReplica(b)
		if !isOpen || !p.hasRoom(next, reason) {
			continue
		}
		if p.rackMates(b, leaving) > mostMates || (staysInRack && b.Rack != leaving.Rack) {
			hasRoomInWrongRack = true
			continue
		}
		if best.broker == nil {
			best = next
			continue
		}
		// Among the brokers that cost no rack, space comes first, or relieveDisks would move the replica again.
		bySpace := trueFirst(p.staysWithin(next, DiskLimit), p.staysWithin(best, DiskLimit))
		if cmp.Or(trueFirst(!b.Spared, !best.broker.Spared), bySpace, p.compareHosts(b, best.broker, leaving)) < 0 {
			best = next
		}
	}
	switch {
	case best.broker != nil:
		return best, ""
	case hasRoomInWrongRack:
		return best, obstacleNoSpaceInRack
	case !hasBroker && reason != extension.MoveForDisk:
		return best, obstacleNoBroker
	case reason == extension.MoveForDrain:
		return best, obstacleNoSpace
	}
	return best, obstacleNoEmptierDisk
}

// hasLaggingRackMate reports whether another replica of p in the rack of b is out of sync.
func (p *partition) hasLaggingRackMate(b *broker) bool {
	return b.Rack != "" && slices.ContainsFunc(p.replicas, func(r replica) bool {
		return r.lagging && r.broker != b && r.broker.Rack == b.Rack
	})
}

// applyFactors adds and removes replicas until the partitions have the replication factor of their topic.
func (m *model) applyFactors() {
	for _, t := range m.topics {
		if t.Factor == 0 || t.Excluded {
			continue
		}
		for _, p := range t.partitions {
			if !p.Pinned && !p.Reassigning {
				m.shrink(p)
				m.grow(p)
			}
		}
	}
}

// shrink removes surplus replicas: those that are out of sync first, and the preferred leader only if it is one of them.
func (m *model) shrink(p *partition) {
	for p.hasSurplus() {
		spare := slices.DeleteFunc(slices.Clone(p.replicas), func(r replica) bool { return !r.lagging })
		if len(spare) == 0 {
			spare = p.replicas[1:]
		}
		worst := slices.MaxFunc(spare, func(a, b replica) int { return p.compareHosts(a.broker, b.broker, nil) })
		m.remove(p, worst.broker, extension.MoveForReplication)
	}
}

func (m *model) grow(p *partition) {
	for len(p.replicas) < p.topic.Factor {
		next, obstacle := m.bestNewReplica(p, nil, extension.MoveForReplication)
		if p.Leaderless {
			obstacle = ObstacleNoLeader
		}
		if obstacle != "" {
			m.block(p, extension.MoveForReplication, noBroker, obstacle)
			return
		}
		m.change(p, extension.MoveForReplication)
		p.replicas = append(p.replicas, next)
		p.account(next, +1)
	}
}

// needsRelief reports whether the directory is above its limit, and moves can change that noticeably. They cannot if
// other programs have filled the volume.
func (d *directory) needsRelief() bool {
	return d.Overfull() && float64(d.replicaBytes) >= negligible*float64(d.Capacity)
}

// relieveDisks moves replicas out of the directories that are above their limit.
func (m *model) relieveDisks() {
	if len(m.brokers) < 2 {
		return // nothing can ever move, and the broker itself warns of its disk
	}
	contents := map[*directory][]*partition{}
	for _, p := range m.partitions {
		if p.Size == 0 || p.Reassigning || p.Leaderless || p.topic.Excluded {
			continue
		}
		for _, r := range p.replicas {
			if r.directory != nil && r.directory.needsRelief() {
				contents[r.directory] = append(contents[r.directory], p)
			}
		}
	}
	for _, b := range m.brokers {
		if b.State == Draining || b.State == Gone {
			continue // evacuate has moved what can move, and reported the rest
		}
		for _, d := range b.directories {
			m.relieve(b, d, contents[d])
		}
	}
}

// relieve moves partitions out of a directory of b until it is within its limit.
func (m *model) relieve(b *broker, d *directory, contents []*partition) {
	// An operator's assignments are changed last. Large partitions go first: few moves suffice, and the last one does not
	// leave room for an earlier one to come back.
	slices.SortStableFunc(contents, func(p, q *partition) int {
		return cmp.Or(trueFirst(!p.Pinned, !q.Pinned), cmp.Compare(q.Size, p.Size))
	})
	obstacles := map[*partition]string{}
	for _, p := range contents {
		if !d.needsRelief() {
			return
		}
		next, obstacle := m.bestNewReplica(p, b, extension.MoveForDisk)
		if obstacle == "" && p.copyStopsWrites() {
			obstacle = obstacleStopsWrites
		}
		if obstacle != "" {
			obstacles[p] = obstacle
			continue
		}
		m.replace(p, b, next, extension.MoveForDisk)
	}
	if !d.needsRelief() {
		return
	}
	for _, p := range contents {
		if obstacle := obstacles[p]; obstacle != "" {
			m.block(p, extension.MoveForDisk, b.ID, obstacle)
		}
	}
}

// repairRacks moves replicas that share a rack with another of their partition to a rack that has fewer.
func (m *model) repairRacks() {
	for _, p := range m.partitions {
		// The last replicas go first, so that the preferred leader stays.
		for at := len(p.replicas) - 1; at >= 0; at-- {
			from := p.replicas[at].broker
			if p.rackMates(from, nil) > 0 && p.free(asReplica) {
				m.moveToOtherRack(p, from)
			}
		}
	}
}

func (m *model) moveToOtherRack(p *partition, from *broker) {
	var best replica
	mates := p.rackMates(from, nil)
	for _, to := range m.available {
		if p.rackMates(to, from) >= mates {
			continue
		}
		next, ok := p.evenTo(from, to)
		if ok && (best.broker == nil || p.compareHosts(to, best.broker, from) < 0) {
			best = next
		}
	}
	if best.broker != nil {
		m.replace(p, from, best, extension.MoveForRacks)
	}
}
