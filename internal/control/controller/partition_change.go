package controller

import (
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
)

// election is a leader election strategy.
type election int8

const (
	// electOnline keeps a valid leader, and else takes the first valid replica.
	electOnline election = iota
	// electPreferred elects the first replica if it is valid, and otherwise falls back to electOnline.
	electPreferred
	// electUnclean is like electOnline but falls back to the most complete live replica, once they have reported.
	electUnclean
	// electUncleanNow is like electUnclean but uses only the reports that exist.
	electUncleanNow
	// electRequested is like electUncleanNow, and also restarts a partition of which no log is left.
	electRequested
)

// partitionChange builds a PartitionChangeRecord. Set the target fields, then call build once. It does not modify p.
type partitionChange struct {
	o     *op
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
	// replaced are brokers whose log is unusable or was created again. They must also be in unclean.
	replaced []int32

	targetELR  []int32
	targetLast []int32
}

func newPartitionChange(o *op, topic kafka.UUID, p *metadata.Partition) *partitionChange {
	b := &partitionChange{o: o, topic: topic, p: p, isr: p.ISR, replicas: p.Replicas, removing: p.RemovingReplicas,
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

func (b *partitionChange) key() kafka.TopicIDPartition {
	return kafka.TopicIDPartition{TopicID: b.topic, Partition: b.p.ID}
}

// build returns the record, or nil if nothing changes.
func (b *partitionChange) build() *metadata.PartitionChangeRecord {
	rec := metadata.NewPartitionChange(b.topic, b.p.ID)
	b.completeReassignment()
	b.fillELR()
	b.fillLastKnownELR()
	b.elect(rec)
	b.bumpLeaderEpoch(rec)
	if !slices.Equal(b.isr, b.p.ISR) && (b.elr || len(b.isr) > 0) {
		rec.ISR = orEmpty(b.isr)
	}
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
	if b.hasMinISR() {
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

// hasMinISR reports whether the high watermark can advance, past the replicas outside the ISR.
func (b *partitionChange) hasMinISR() bool { return len(b.isr) >= min(b.minISR, len(b.replicas)) }

// fillLastKnownELR adds the replicas that had every committed record when they stopped but may have lost some since.
// If the partition loses its leader, that leader comes first, as in Kafka.
func (b *partitionChange) fillLastKnownELR() {
	if !b.elr {
		return
	}
	add := func(ids ...int32) { b.targetLast = slices.Concat(b.targetLast, without(ids, b.targetLast...)) }
	for _, id := range b.unclean {
		if !b.hasMinISR() && (slices.Contains(b.p.ISR, id) || slices.Contains(b.p.ELR, id)) {
			add(id)
		}
	}
	last := b.p.Leader
	if len(b.isr) == 0 && len(b.p.ISR) > 0 {
		if last == metadata.NoLeader { // the last ISR member's directory was offline
			last = b.p.ISR[0]
		}
		add(without(b.stoppedWith(last), b.targetELR...)...)
	}
	if last != metadata.NoLeader && !b.validLeader(last) {
		b.targetLast = slices.Concat([]int32{last}, without(b.targetLast, last))
	}
	// A log that was created again says nothing about committed records. One replica always stays, or none could be
	// elected after its log was moved by hand.
	for _, id := range b.replaced {
		if b.dirs[id] != kafka.DirLost && len(b.targetLast) > 1 {
			b.targetLast = without(b.targetLast, id)
		}
	}
}

// trimLastKnownELR removes the replicas that need no comparison while the partition has a leader.
func (b *partitionChange) trimLastKnownELR() {
	if len(b.targetLast) == 0 {
		return
	}
	b.targetLast = slices.DeleteFunc(without(b.targetLast, slices.Concat(b.isr, b.targetELR, b.replaced)...),
		func(id int32) bool { return b.hasMinISR() || !slices.Contains(b.replicas, id) })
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
	}
	leader, clean = b.chooseByLogs()
	if leader != metadata.NoLeader && clean {
		// Eligible replicas stay so until the high watermark can pass them, in case this leader loses its disk.
		b.isr, b.targetELR, b.recovery = []int32{leader}, without(b.targetELR, leader), metadata.Recovered
		if b.hasMinISR() {
			b.targetELR = nil
		}
	}
	return leader, clean
}

func (b *partitionChange) elect(rec *metadata.PartitionChangeRecord) {
	leader, clean := b.choose()
	if !clean {
		b.isr = []int32{leader}
		b.targetELR, b.targetLast = nil, nil
		b.recovery = metadata.Recovering
	}
	if leader != metadata.NoLeader {
		b.trimLastKnownELR()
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
	b := newPartitionChange(o, topic.ID, p)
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
