package controller

import (
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/election"
	"github.com/stelelog/stele/internal/metadata"
)

// This file lets an election by logs proceed without a required replica, if another one provably has every committed
// record. docs/design/durability.md has the proof. All evidence here is soft state: without it, the election waits.

// syncedWitnesses is how many synced replicas must report. A disk that was put back from a snapshot of the running
// broker looks exactly like one that has lost power. Only a second replica can show that it lacks records.
const syncedWitnesses = 2

// previousIncarnation is what the controller knew about a broker's process when the next one registered.
type previousIncarnation struct {
	epoch int64 // its broker epoch, or 0 if unknown
	// complete has the partitions of which it has acknowledged every committed record. An entry counts only while the
	// broker has been in the last known ELR without a break, because the high watermark stands still for that long.
	complete map[kafka.TopicIDPartition]bool
}

// completeAtCrash returns the partitions in which a registration has moved the broker from the ISR or the ELR
// straight to the last known ELR. before is the image before that. Other members of the last known ELR may be there
// only because of the timing of their heartbeats, which is no proof; see stoppedWith.
func (o *op) completeAtCrash(before *metadata.Image, broker int32) map[kafka.TopicIDPartition]bool {
	complete := map[kafka.TopicIDPartition]bool{}
	o.eachPartition(func(topic *metadata.Topic, p *metadata.Partition) {
		if !slices.Contains(p.LastKnownELR, broker) {
			return
		}
		was, _ := before.Partition(topic.Name, p.ID)
		if slices.Contains(was.ISR, broker) || slices.Contains(was.ELR, broker) {
			complete[kafka.TopicIDPartition{TopicID: topic.ID, Partition: p.ID}] = true
		}
	})
	return complete
}

// forgetOutdatedProofs runs before each change, so that a replica which returns to the last known ELR has no proof.
func (b *partitionChange) forgetOutdatedProofs() {
	for _, id := range b.p.Replicas {
		if k := b.o.c.contacts[id]; k != nil && !slices.Contains(b.p.LastKnownELR, id) {
			delete(k.previous.complete, b.key())
		}
	}
}

// provenBySyncs reports whether best has every committed record, whatever the replicas without a report have.
func (b *partitionChange) provenBySyncs(best election.Log, logs []election.Log) bool {
	if b.p.RecoveryState == metadata.Recovering || b.p.Undeleting() {
		return false // membership of the ISR does not show what was committed before those events
	}
	witnesses, containsComplete := 0, false
	for _, l := range logs {
		k := b.o.c.contacts[l.Broker]
		// Another broker epoch than the last one is that of an old copy of the disk.
		synced := k != nil && l.SyncedBy > 0 && l.SyncedBy == k.previous.epoch
		if !synced || !l.Required || l.State != election.HasLog {
			continue
		}
		witnesses++
		// A high watermark beyond the log disproves it: the disk has lost records that it had synced.
		if k.previous.complete[b.key()] && !l.LacksCommitted(logs) && best.Contains(l) {
			containsComplete = true
		}
	}
	return containsComplete && witnesses >= syncedWitnesses
}

// keepSilentEligible moves the rest of the ISR to the ELR when a second member leaves it, if this controller has heard
// from none of them. That happens when a whole cluster starts after a power failure.
//
// With min.insync.replicas=1, the broker that does not return would otherwise become the leader and the only ISR
// member. Nothing could then prove that it has not committed records alone. An eligible replica commits nothing, and
// still leads as soon as it sends a heartbeat.
func (b *partitionChange) keepSilentEligible() {
	c := b.o.c
	hasSentHeartbeat := func(id int32) bool { return c.contacts[id] != nil && c.contacts[id].offset >= 0 }
	hasLeft := func(id int32) bool { return !slices.Contains(b.p.ISR, id) && c.departures[id].partitions[b.key()] }
	allStopped := !slices.ContainsFunc(b.p.ISR, hasSentHeartbeat) && slices.ContainsFunc(b.p.Replicas, hasLeft)
	if !b.elr || !b.hasMinISR() || !allStopped {
		return
	}
	for _, id := range b.isr {
		c.contact(id).awaited = true
	}
	b.isr = nil
}

func (c *Controller) isAwaited(id int32) bool {
	k := c.contacts[id]
	return k != nil && k.awaited
}

// electAwaited runs the elections that keepSilentEligible has postponed until a heartbeat of this broker.
func (o *op) electAwaited(id int32, k *contact) {
	wasAwaited := k.awaited
	k.awaited = false
	if b, _ := o.img.Broker(id); wasAwaited && b.Active() {
		o.takeLeaderless(id)
	}
}
