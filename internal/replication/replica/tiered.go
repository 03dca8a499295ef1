package replica

import (
	"errors"
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
)

// ErrTiered is why a replica of a tiered topic (KIP-405) is offline on a broker that cannot read its remote tier. Its
// log could start at the first local segment; other brokers would adopt that offset and delete the records below it.
var ErrTiered = errors.New("the topic has remote.storage.enable=true and this broker cannot read its remote tier")

// kafkaTierTopic exists in a cluster in which Apache Kafka brokers use tiered storage.
const kafkaTierTopic = "__remote_log_metadata"

// checkTier returns a storage error that wraps ErrTiered if the topic has a remote tier that this broker cannot read.
func (m *Manager) checkTier(img *metadata.Image, topic string) error {
	if !img.Tiered(topic) {
		return nil
	}
	var remedy string
	if _, ok := img.Topic(kafkaTierTopic); ok {
		remedy = "Apache Kafka wrote it (" + kafkaTierTopic + " exists); reassign the replica to an Apache Kafka broker"
	} else if m.o.Tier == nil {
		remedy = "set remote.log.storage.system.enable and remote.log.storage.url as on the other brokers"
	} else {
		return nil
	}
	return &log.StorageError{Dir: "remote storage", Op: "open " + topic, Err: fmt.Errorf("%w: %s", ErrTiered, remedy)}
}

// stopUnreadableTiers takes the open replicas that fail checkTier offline, until the next start. Their files stay.
func (m *Manager) stopUnreadableTiers(img *metadata.Image) {
	for _, p := range m.partitions() {
		err := m.checkTier(img, p.topic)
		if err == nil || p.Err() != nil {
			continue
		}
		m.o.Logger.Error("replica taken offline", "topic", p.topic, "partition", p.id, "error", err)
		m.fetchers.forget(p)
		m.endMove(p, "remote storage enabled")
		p.stop(err)
		m.reportLost(p.topicID, p.id)
	}
}

// configureTier attaches the partition to the remote tier if it has or had one. The caller holds Manager.applying.
func (p *Partition) configureTier(c tier.TopicConfig) {
	if remote := p.remote.Load(); remote != nil {
		remote.Configure(c)
		return
	}
	v := p.log().View()
	defer v.Release()
	if p.m.o.Tier == nil || p.Err() != nil || !c.Enabled && !c.DeleteOnDisable && !v.UsesRemote() {
		return
	}
	id := kafka.TopicIDPartition{TopicID: p.topicID, Partition: p.id}
	p.remote.Store(p.m.o.Tier.Add(p.topic, id, c, tierReplica{p}))
	if p.Err() != nil { // stopped concurrently
		p.detachTier()
	}
}

// detachTier stops the partition's remote work.
func (p *Partition) detachTier() {
	if remote := p.remote.Load(); remote != nil {
		remote.Remove()
	}
}

// tierRoleChanged abandons remote work of an earlier role.
func (p *Partition) tierRoleChanged() {
	if remote := p.remote.Load(); remote != nil {
		remote.SetRole(p.tierRole(p.Role()))
	}
}

// pokeTier starts a round of remote work.
func (p *Partition) pokeTier() {
	if remote := p.remote.Load(); remote != nil {
		remote.Poke()
	}
}

// tiered returns the partition's remote tier, or nil unless the topic is tiered.
func (p *Partition) tiered() *tier.Partition {
	if remote := p.remote.Load(); remote != nil && p.log().Config().Tiered {
		return remote
	}
	return nil
}

// TierStatus returns the progress of uploads. It is zero unless this broker leads a tiered partition.
func (p *Partition) TierStatus() tier.Status {
	if remote := p.tiered(); remote != nil {
		return remote.Status()
	}
	return tier.Status{}
}

// awaitsTier reports whether the replica was elected, in role's epoch or later, but does not lead yet. Its log may be
// about to jump, so it must not serve reads as a follower either.
func (p *Partition) awaitsTier(role *core.Role) bool {
	elected := p.elected.Load()
	return elected != nil && *elected >= role.LeaderEpoch && role.Kind != core.RoleLeader
}

func (p *Partition) tierRole(role *core.Role) tier.Role {
	r := tier.Role{Duty: tier.Following, LeaderEpoch: role.LeaderEpoch}
	if role.Kind == core.RoleLeader {
		r.Duty = tier.Leading
	} else if p.awaitsTier(role) && *p.elected.Load() == role.LeaderEpoch {
		r.Duty, r.Unclean = tier.Elected, p.electedUncleanly.Load()
	}
	return r
}

// mustAwaitTier reports whether a new leader may lack uploaded records, and so must read the manifest before its first
// append. Any other election does not wait for the store. The caller holds Manager.applying.
func (p *Partition) mustAwaitTier(l core.LeaderAndISR) bool {
	role := p.Role()
	if p.behindTier {
		return true
	}
	if p.tiered() == nil || l.LeaderEpoch == 0 || l.LeaderEpoch == p.tierReadIn ||
		role.Kind == core.RoleLeader && l.LeaderEpoch <= role.LeaderEpoch+1 {
		return false
	}
	pos := p.Positions()
	// The directory may be an older copy, which nothing in it reveals.
	if pos.End > pos.LogStart && !p.synced.current {
		return true
	}
	// A replica that has only just been rebuilt lacks the markers of the transactions that are open at its end.
	lacksMarkers := pos.End == pos.LocalLogStart && pos.LastStable < pos.HighWatermark
	return l.Recovering || pos.End == pos.LogStart && !p.synced.once || lacksMarkers || p.awaitsTier(role)
}

// syncHistory records whether a replica has been in sync since this process opened it. If so, an empty log at a clean
// election means that the partition is empty. Otherwise the disk may have been wiped, or the topic restored.
type syncHistory struct {
	once, outsideISR bool
	// current is like once, but leader epoch 0 counts only for a log that was empty in it.
	current bool
}

// observe applies a state of the partition. A leader that waits for the store is -1 in it.
func (h *syncHistory) observe(self int32, l core.LeaderAndISR) {
	inISR := slices.Contains(l.ISR, self)
	// Membership alone proves nothing, because a restored partition starts with a full ISR.
	addedByLeader := h.outsideISR && inISR && l.Leader >= 0
	h.once, h.outsideISR = h.once || l.LeaderEpoch == 0 || l.Leader == self || addedByLeader, !inISR
	h.current = h.current || l.Leader == self && l.LeaderEpoch > 0 || addedByLeader
}

// tierReplica implements tier.Replica.
type tierReplica struct{ p *Partition }

// State implements tier.Replica.
func (r tierReplica) State() (tier.Role, log.Config, *log.View) {
	role, v := r.p.roleAndView()
	return r.p.tierRole(role), r.p.log().Config(), v
}

// Update implements tier.Replica.
func (r tierReplica) Update(role tier.Role, f func(*log.Log) error) error {
	p, err := r.p, tier.ErrRoleChanged
	p.roleMu.RLock()
	if p.Err() == nil && p.tierRole(p.Role()) == role {
		err = f(p.log())
	}
	p.roleMu.RUnlock()
	if err != nil {
		return p.failedIO(err)
	}
	p.wakeWaiters()
	return nil
}

// Lead implements tier.Replica.
func (r tierReplica) Lead(role tier.Role) { r.reapply(role, false) }

// Suspend implements tier.Replica.
func (r tierReplica) Suspend(role tier.Role) { r.reapply(role, true) }

// reapply applies the partition's metadata again, now that the log has been compared with the manifest.
func (r tierReplica) reapply(role tier.Role, behind bool) {
	p, m := r.p, r.p.m
	m.applying.Lock()
	defer m.applying.Unlock()
	topic, ok := m.applied.TopicByID(p.topicID)
	if !ok || p.Err() != nil || p.tierRole(p.Role()) != role {
		return
	}
	if state, ok := topic.Partition(p.id); ok {
		if p.tierReadIn, p.behindTier = role.LeaderEpoch, behind; behind {
			p.beforeElection = m.applied
		}
		changes := &roleChangeLogger{logger: m.o.Logger, events: m.events, before: p.beforeElection, after: m.applied}
		m.applyRole(assignment{topic, state}, m.now(), changes)
		changes.done(m.applied.Offset())
	}
}

// Wake implements tier.Replica.
func (r tierReplica) Wake() { r.p.wakeWaiters() }
