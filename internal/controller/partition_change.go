package controller

import (
	"slices"

	"github.com/stelelog/stele/internal/kafka"
	"github.com/stelelog/stele/internal/metadata"
)

// election is a leader election strategy.
type election int8

const (
	// electOnline keeps a valid leader, and else takes the first valid replica.
	electOnline election = iota
	// electPreferred elects the first replica if it is valid, and otherwise falls back to electOnline.
	electPreferred
	// electUnclean is like electOnline but falls back to any live replica.
	electUnclean
)

// partitionChange builds a PartitionChangeRecord. Set the target fields, then call build once. It does not modify p.
type partitionChange struct {
	topic kafka.UUID
	p     *metadata.Partition
	level metadata.Level
	// mayLead reports whether a broker is active and its replica's directory is online.
	mayLead func(broker int32) bool
	elr     bool
	minISR  int
	how     election

	// Target state, initialized from p.
	isr      []int32
	replicas []int32
	removing []int32
	adding   []int32
	dirs     map[int32]kafka.UUID
	recovery int8
	// unclean are brokers that stopped uncleanly and may have lost data.
	unclean []int32

	targetELR  []int32
	targetLast []int32
}

func newPartitionChange(topic kafka.UUID, p *metadata.Partition) *partitionChange {
	b := &partitionChange{topic: topic, p: p, isr: p.ISR, replicas: p.Replicas, removing: p.RemovingReplicas,
		adding: p.AddingReplicas,
		dirs:   map[int32]kafka.UUID{}, recovery: p.RecoveryState, how: electOnline, targetELR: p.ELR,
		targetLast: p.LastKnownELR}
	for i, replica := range p.Replicas {
		if i < len(p.Directories) {
			b.dirs[replica] = p.Directories[i]
		}
	}
	return b
}

// build returns the record, or nil if nothing changes.
func (b *partitionChange) build() *metadata.PartitionChangeRecord {
	rec := metadata.NewPartitionChange(b.topic, b.p.ID)
	b.completeReassignment()
	b.fillELR()
	b.elect(rec)
	b.bumpLeaderEpoch(rec)
	if !slices.Equal(b.isr, b.p.ISR) && (b.elr || len(b.isr) > 0) {
		rec.ISR = orEmpty(b.isr)
	}
	b.noteLastLeader(rec)
	if b.level >= metadata.LevelELR {
		if !slices.Equal(b.targetELR, b.p.ELR) {
			rec.EligibleLeaderReplicas = orEmpty(b.targetELR)
		}
		if !slices.Equal(b.targetLast, b.p.LastKnownELR) {
			rec.LastKnownELR = orEmpty(b.targetLast)
		}
	}
	b.placeReplicas(rec)
	if b.recovery != b.p.RecoveryState {
		rec.LeaderRecoveryState = b.recovery
	}
	if b.isNothing(rec) {
		return nil
	}
	return rec
}

func orEmpty(ids []int32) []int32 {
	if ids == nil {
		return []int32{}
	}
	return ids
}

func without(ids []int32, gone ...int32) []int32 {
	out := make([]int32, 0, len(ids))
	for _, id := range ids {
		if !slices.Contains(gone, id) {
			out = append(out, id)
		}
	}
	return out
}

func containsAll(ids, wanted []int32) bool {
	return !slices.ContainsFunc(wanted, func(id int32) bool { return !slices.Contains(ids, id) })
}

// completeReassignment finishes a running reassignment when the in-sync set allows it.
func (b *partitionChange) completeReassignment() {
	if len(b.adding) == 0 && len(b.removing) == 0 {
		return
	}
	isr := without(b.isr, b.removing...)
	target := without(b.replicas, b.removing...)
	if len(isr) == 0 || !containsAll(isr, b.adding) || len(b.adding) < len(b.removing) && !containsAll(isr, target) {
		return
	}
	b.replicas, b.isr, b.adding, b.removing = target, isr, nil, nil
}

// fillELR moves members that leave the ISR into the eligible set while the ISR is below its minimum.
func (b *partitionChange) fillELR() {
	if !b.elr {
		return
	}
	if len(b.isr) >= min(b.minISR, len(b.replicas)) {
		b.targetELR, b.targetLast = nil, nil
		return
	}
	var elr []int32
	for _, id := range slices.Concat(b.p.ELR, b.p.ISR) {
		if slices.Contains(b.replicas, id) && !slices.Contains(b.isr, id) && !slices.Contains(b.unclean, id) &&
			!slices.Contains(elr, id) {
			elr = append(elr, id)
		}
	}
	slices.Sort(elr)
	b.targetELR = elr
}

func (b *partitionChange) validLeader(id int32) bool {
	return slices.Contains(b.isr, id) && slices.Contains(b.replicas, id) && b.mayLead(id)
}

// choose selects the leader. clean is false if the election may lose data.
func (b *partitionChange) choose() (leader int32, clean bool) {
	if b.how == electPreferred && len(b.replicas) > 0 && b.validLeader(b.replicas[0]) {
		return b.replicas[0], true
	}
	if b.p.Leader != metadata.NoLeader && b.validLeader(b.p.Leader) {
		return b.p.Leader, true
	}
	for _, id := range b.replicas {
		if b.validLeader(id) {
			return id, true
		}
	}
	if b.elr && len(b.isr) == 0 {
		for _, id := range b.replicas {
			if slices.Contains(b.targetELR, id) && b.mayLead(id) {
				b.isr = []int32{id}
				b.targetELR = without(b.targetELR, id)
				return id, true
			}
		}
		if len(b.targetELR) == 0 && len(b.targetLast) == 1 && slices.Contains(b.replicas, b.targetLast[0]) &&
			b.mayLead(b.targetLast[0]) {
			// Electing a sole replica cannot lose data relative to another. Kafka still counts it as unclean, which on
			// a single node would raise an alert for every partition after every crash.
			b.isr = []int32{b.targetLast[0]}
			return b.targetLast[0], len(b.replicas) == 1
		}
	}
	if b.how == electUnclean {
		for _, id := range b.replicas {
			if b.mayLead(id) {
				return id, false
			}
		}
	}
	return metadata.NoLeader, true
}

func (b *partitionChange) elect(rec *metadata.PartitionChangeRecord) {
	leader, clean := b.choose()
	if !clean {
		b.isr = []int32{leader}
		b.targetELR = nil
		b.recovery = metadata.Recovering
	}
	if leader != b.p.Leader || !clean {
		rec.Leader = leader
	}
}

// bumpLeaderEpoch forces a new leader epoch by repeating the current leader. This is needed when replicas are removed
// and, at old metadata versions, when the ISR shrinks.
func (b *partitionChange) bumpLeaderEpoch(rec *metadata.PartitionChangeRecord) {
	if rec.Leader != metadata.LeaderUnchanged {
		return
	}
	shrinks := b.level < metadata.LevelSkipISREpochBump && !containsAll(b.isr, b.p.ISR) && len(b.isr) > 0
	if !containsAll(b.replicas, b.p.Replicas) || shrinks {
		rec.Leader = b.p.Leader
	}
}

// noteLastLeader records the last known leader when a partition goes offline, and clears it on election.
func (b *partitionChange) noteLastLeader(rec *metadata.PartitionChangeRecord) {
	if !b.elr {
		return
	}
	switch {
	case rec.Leader == metadata.NoLeader && b.p.Leader != metadata.NoLeader:
		b.targetLast = []int32{b.p.Leader}
	case rec.Leader >= 0:
		b.targetLast = nil
	case len(b.isr) == 0 && len(b.p.ISR) > 0 && len(b.targetLast) == 0:
		// The partition was already leaderless because its last ISR member's directory was offline. Record that member,
		// or no replica could be elected again.
		b.targetLast = []int32{b.p.ISR[0]}
	}
}

func (b *partitionChange) placeReplicas(rec *metadata.PartitionChangeRecord) {
	if !slices.Equal(b.replicas, b.p.Replicas) {
		rec.Replicas = b.replicas
	}
	if !slices.Equal(b.removing, b.p.RemovingReplicas) {
		rec.RemovingReplicas = orEmpty(b.removing)
	}
	if !slices.Equal(b.adding, b.p.AddingReplicas) {
		rec.AddingReplicas = orEmpty(b.adding)
	}
	if b.level < metadata.LevelDirectories {
		return
	}
	dirs := make([]kafka.UUID, len(b.replicas))
	for i, id := range b.replicas {
		dirs[i] = b.dirs[id]
	}
	if rec.Replicas != nil || !slices.Equal(dirs, b.p.Directories) {
		rec.Directories = dirs
	}
}

func (b *partitionChange) isNothing(rec *metadata.PartitionChangeRecord) bool {
	return rec.ISR == nil && rec.Leader == metadata.LeaderUnchanged && rec.Replicas == nil &&
		rec.RemovingReplicas == nil && rec.AddingReplicas == nil &&
		rec.LeaderRecoveryState == -1 && rec.EligibleLeaderReplicas == nil && rec.LastKnownELR == nil &&
		rec.Directories == nil
}

// change returns a partitionChange configured from the operation's image. Broker gone is treated as inactive and broker
// back as active; either may be noBroker.
func (o *op) change(topic *metadata.Topic, p *metadata.Partition, gone, back int32) *partitionChange {
	b := newPartitionChange(topic.ID, p)
	settings := o.settings(topic.Name)
	b.level, b.elr, b.minISR = o.img.MetadataVersion(), o.img.ELREnabled(), settings.minISR
	if settings.unclean {
		b.how = electUnclean
	}
	img := o.img
	b.mayLead = func(id int32) bool {
		broker, ok := img.Broker(id)
		if !ok || id == gone || id != back && !broker.Active() {
			return false
		}
		dir, ok := b.dirs[id]
		return !ok || broker.DirectoryOnline(dir)
	}
	return b
}
