package controller

import (
	"slices"

	"github.com/stelelog/stele/internal/base/invariant"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
)

// electionType is a leader election strategy.
type electionType int8

const (
	// electOnline keeps a valid leader, and else takes the first valid replica, unless another has a smaller handicap.
	electOnline electionType = iota
	// electPreferred elects the first replica if it is valid and has no handicap, and otherwise falls back to electOnline.
	electPreferred
	// electUnclean is like electOnline but falls back to the most complete live replica, once they have reported.
	electUnclean
	// electUncleanNow is like electUnclean but uses only the reports that exist.
	electUncleanNow
	// electRequested is like electUncleanNow, and also restarts a partition of which no log is left.
	electRequested
)

// partitionChange builds a PartitionChangeRecord. Set the target fields, then call build once. It does not modify p.
//
// Invariant: the result's leader, if any, is a replica in its ISR, and its ISR and ELR are disjoint; see checkChange.
type partitionChange struct {
	o      *op
	topic  kafka.UUID
	p      *metadata.Partition // the state before the change
	level  metadata.Level
	elr    bool // eligible leader replicas are enabled (KIP-966)
	minISR int
	how    electionType

	// mayLead reports whether a broker is active and its replica's directory is online.
	mayLead func(broker int32) bool
	// mayLead treats the broker leaving as inactive and the broker returning as active, whatever their registrations
	// say. Either may be noBroker.
	leaving, returning int32

	// Target state, initialized from p.
	isr       []int32
	replicas  []int32
	removing  []int32
	adding    []int32
	dirs      map[int32]kafka.UUID
	recovery  int8
	placement metadata.Placement
	// unclean are brokers that stopped uncleanly and may have lost data.
	unclean []int32
	// replaced are brokers whose log is unusable or was created again. They must also be in unclean.
	replaced []int32

	// The ELR and the last known ELR, which build derives from the target state.
	targetELR  []int32
	targetLast []int32
}

func newPartitionChange(o *op, topic kafka.UUID, p *metadata.Partition) *partitionChange {
	b := &partitionChange{
		o: o, topic: topic, p: p, how: electOnline, leaving: noBroker, returning: noBroker,
		isr: p.ISR, replicas: p.Replicas, removing: p.RemovingReplicas, adding: p.AddingReplicas,
		dirs: map[int32]kafka.UUID{}, recovery: p.RecoveryState, targetELR: p.ELR, targetLast: p.LastKnownELR,
		placement: p.Placement,
	}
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
	b.forgetOutdatedProofs()
	// Each step needs the one before: the final replicas and ISR decide who is eligible, and that decides who can lead.
	b.completeReassignment()
	b.fillELR()
	b.fillLastKnownELR()
	b.elect(rec)
	b.bumpLeaderEpoch(rec)
	// Without the ELR, the last member stays in the ISR. Nothing else would record which replica has all committed
	// records.
	keepsLastMember := !b.elr && len(b.isr) == 0
	if !slices.Equal(b.isr, b.p.ISR) && !keepsLastMember {
		rec.ISR = orEmpty(b.isr)
	}
	if b.level >= metadata.LevelELR {
		// Older record versions have no fields for these lists.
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
	// A record that starts a reassignment needs the mark even if it is the same, or it would count as someone else's.
	startsBalancerMove := b.placement.Reason() != "" && len(rec.AddingReplicas)+len(rec.RemovingReplicas) > 0
	if b.placement != b.p.Placement || startsBalancerMove {
		rec.Unknown = append(rec.Unknown, b.placement.Tag())
	}
	if b.isNothing(rec) {
		return nil
	}
	if invariant.Enabled {
		b.checkChange(rec)
	}
	return rec
}

// orEmpty returns ids, but never nil, which in a PartitionChangeRecord means "unchanged".
func orEmpty(ids []int32) []int32 {
	if ids == nil {
		return []int32{}
	}
	return ids
}

// without returns a copy of ids that lacks gone.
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
	if len(isr) == 0 || !containsAll(isr, b.adding) {
		return // the replicas that are being removed may have records that the target lacks
	}
	lowersFactor := len(b.adding) < len(b.removing)
	if lowersFactor && !containsAll(isr, target) {
		// In-sync replicas would be removed with none in their place, while a remaining one is still behind.
		return
	}
	b.replicas = target
	b.isr = isr
	b.adding, b.removing = nil, nil
	if b.placement.Reason() != "" {
		b.electPreferredIfValid()
	}
}

// fillELR moves members that leave the ISR into the eligible set while the ISR is below its minimum.
func (b *partitionChange) fillELR() {
	if !b.elr {
		return
	}
	if b.hasMinISR() {
		// The high watermark can advance again, so replicas outside the ISR will miss committed records.
		b.targetELR, b.targetLast = nil, nil
		return
	}
	// The high watermark stands still, so each replica that was in sync or eligible keeps all committed records.
	var elr []int32
	for _, id := range slices.Concat(b.p.ELR, b.p.ISR) {
		outsideISR := slices.Contains(b.replicas, id) && !slices.Contains(b.isr, id)
		if outsideISR && !slices.Contains(b.unclean, id) && !slices.Contains(elr, id) {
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
		hadCommitted := slices.Contains(b.p.ISR, id) || slices.Contains(b.p.ELR, id)
		// If the rest of the ISR can commit records, the replica is simply out of sync.
		if hadCommitted && !b.hasMinISR() {
			add(id)
		}
	}
	last := b.p.Leader
	losesLastMember := len(b.isr) == 0 && len(b.p.ISR) > 0
	if losesLastMember {
		if last == metadata.NoLeader { // the last ISR member's directory was offline
			last = b.p.ISR[0]
		}
		// Replicas that stopped together with the last member have every committed record too, but are too many for the
		// ELR.
		add(without(b.stoppedWith(last), b.targetELR...)...)
	}
	if last != metadata.NoLeader && !b.validLeader(last) {
		// The last leader comes first, so that chooseLastKnown can prefer it if it is a Kafka broker.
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
	// Members of the ISR and the ELR are compared anyway, and a replaced log shows nothing.
	rest := without(b.targetLast, slices.Concat(b.isr, b.targetELR, b.replaced)...)
	// The others matter only while they are replicas and the high watermark cannot pass them.
	b.targetLast = slices.DeleteFunc(rest, func(id int32) bool {
		return b.hasMinISR() || !slices.Contains(b.replicas, id)
	})
}

// validLeader reports whether a broker is in the target ISR and can lead now.
func (b *partitionChange) validLeader(id int32) bool {
	return slices.Contains(b.isr, id) && slices.Contains(b.replicas, id) && b.mayLead(id)
}

// choose selects the leader. clean is false if the election may lose data.
func (b *partitionChange) choose() (leader int32, clean bool) {
	if leader := b.chooseInSync(); leader != metadata.NoLeader {
		return leader, true
	}
	if b.elr && len(b.isr) == 0 {
		// An eligible replica has every committed record, so it can lead without a comparison of logs (KIP-966).
		for _, id := range b.replicas {
			if slices.Contains(b.targetELR, id) && b.mayLead(id) && !b.o.c.isAwaited(id) {
				b.isr = []int32{id}
				b.targetELR = without(b.targetELR, id)
				return id, true
			}
		}
	}
	// No replica that is known to be complete can lead.
	leader, clean = b.chooseByLogs()
	if leader != metadata.NoLeader && clean {
		// Eligible replicas stay so until the high watermark can pass them, in case this leader loses its disk.
		b.isr = []int32{leader}
		b.targetELR = without(b.targetELR, leader)
		b.recovery = metadata.Recovered
		if b.hasMinISR() {
			// The leader alone can commit records, which the eligible replicas would miss.
			b.targetELR = nil
		}
	}
	return leader, clean
}

// elect chooses the leader, adjusts the target state to it, and stores a change of leader in rec.
func (b *partitionChange) elect(rec *metadata.PartitionChangeRecord) {
	leader, clean := b.choose()
	if !clean {
		// The new leader's log now defines what is committed, so no other replica is known to agree with it.
		b.isr = []int32{leader}
		b.targetELR, b.targetLast = nil, nil
		b.recovery = metadata.Recovering
		rec.Unknown = append(rec.Unknown, b.gapAfterLoss().Tags()...)
	}
	if leader != metadata.NoLeader {
		// Without a leader, the whole list is needed for the next election.
		b.trimLastKnownELR()
	}
	if leader != b.p.Leader || !clean {
		// An unclean election needs a new leader epoch even if the leader is the same, so that followers truncate.
		rec.Leader = leader
	}
}

// bumpLeaderEpoch forces a new leader epoch by repeating the current leader. This is needed when replicas are removed
// and, at old metadata versions, when the ISR shrinks.
func (b *partitionChange) bumpLeaderEpoch(rec *metadata.PartitionChangeRecord) {
	if rec.Leader != metadata.LeaderUnchanged {
		return // the election raises the epoch already
	}
	shrinksISR := len(b.isr) > 0 && !containsAll(b.isr, b.p.ISR)
	removesReplicas := !containsAll(b.replicas, b.p.Replicas)
	oldVersionShrink := shrinksISR && b.level < metadata.LevelSkipISREpochBump
	if removesReplicas || oldVersionShrink {
		// A record that names a leader raises the leader epoch, even if it is the same one.
		rec.Leader = b.p.Leader
	}
}

// placeReplicas stores changes of the replicas, the reassignment and the directories in rec.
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
		return // older record versions have no directories
	}
	dirs := make([]kafka.UUID, len(b.replicas))
	for i, id := range b.replicas {
		dirs[i] = b.dirs[id]
	}
	if rec.Replicas != nil || !slices.Equal(dirs, b.p.Directories) {
		// Directories correspond to replicas by position, so a new replica list without them would reset them all.
		rec.Directories = dirs
	}
}

// isNothing reports whether rec leaves every field unchanged.
func (b *partitionChange) isNothing(rec *metadata.PartitionChangeRecord) bool {
	return rec.ISR == nil && rec.Leader == metadata.LeaderUnchanged && rec.Replicas == nil &&
		rec.RemovingReplicas == nil && rec.AddingReplicas == nil &&
		rec.LeaderRecoveryState == -1 && rec.EligibleLeaderReplicas == nil && rec.LastKnownELR == nil &&
		rec.Directories == nil && rec.Unknown == nil
}

// change returns a partitionChange configured from the operation's image.
func (o *op) change(topic *metadata.Topic, p *metadata.Partition) *partitionChange {
	b := newPartitionChange(o, topic.ID, p)
	settings := o.settings(topic.Name)
	b.level = o.img.MetadataVersion()
	b.elr = o.img.ELREnabled()
	b.minISR = settings.minISR
	// Only an operator may give up the records of an undeleted partition. It would otherwise pass for restored.
	if settings.unclean && !p.Undeleting() {
		b.how = electUnclean
	}
	img := o.img
	b.mayLead = func(id int32) bool {
		broker, registered := img.Broker(id)
		if !registered || id == b.leaving {
			// The record that fences or unregisters a leaving broker follows this change, so the image does not show it
			// yet.
			return false
		}
		if id != b.returning && !broker.Active() {
			return false
		}
		// A replica without a recorded directory is assumed to be online, as before KIP-858.
		dir, assigned := b.dirs[id]
		return !assigned || broker.DirectoryOnline(dir)
	}
	return b
}
