package replica

import (
	"errors"
	"fmt"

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
	// Without the store, a leader would begin a topic that is being restored as an empty one.
	lacksBackup := m.o.Tier == nil && img.RestoreSource(topic).Active()
	if !img.Tiered(topic) && !lacksBackup {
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
	// The attachment stays when tiering is disabled, because the remote records are then deleted (KIP-950).
	if remote := p.remote.Load(); remote != nil {
		remote.Configure(c)
		return
	}
	v := p.log().View()
	defer v.Release()
	if p.m.o.Tier == nil || p.Err() != nil {
		return
	}
	if !c.UsesStore() && !v.UsesRemote() {
		return
	}
	p.remote.Store(p.m.o.Tier.Add(p.topic, p.key(), c, tierReplica{p}))
	if p.Err() != nil {
		// The partition was stopped concurrently, and stop may have found nothing to detach.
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
		remote.SetRole(tierRole(p.Role()))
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

// tierRole returns the remote tier's view of a role. It is the only place that makes a tier.Role for a replica.
func tierRole(role *partitionstate.Role) tier.Role {
	duty := tier.Following
	switch role.Kind {
	case partitionstate.RoleLeader:
		duty = tier.Leading
	case partitionstate.RoleElected:
		duty = tier.Elected
	}
	view := tier.Role{
		Duty: duty, LeaderEpoch: role.LeaderEpoch, Unclean: role.Unclean,
		Mirror: role.Mirror != partitionstate.Writable, Rewinds: role.Rewinds,
	}
	if view.Mirror && duty == tier.Leading {
		view.MirrorStart = role.EpochStart
	}
	return view
}

// tierReplica implements tier.Replica.
type tierReplica struct{ p *Partition }

// State implements tier.Replica.
func (r tierReplica) State() (tier.Role, log.Config, *log.View) {
	role, v := r.p.roleAndView()
	return tierRole(role), r.p.log().Config(), v
}

// Update implements tier.Replica.
func (r tierReplica) Update(role tier.Role, f func(*log.Log) error) error {
	p := r.p
	err := tier.ErrRoleChanged
	p.roleMu.RLock()
	if p.Err() == nil && tierRole(p.Role()) == role {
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
func (r tierReplica) Lead(role tier.Role) { r.changeRole(role, (*partitionstate.State).EndTierWait) }

// Suspend implements tier.Replica.
func (r tierReplica) Suspend(role tier.Role) { r.changeRole(role, (*partitionstate.State).Suspend) }

// changeRole tells the state machine what the tier has found out in role, and applies the partition's metadata again.
func (r tierReplica) changeRole(role tier.Role, report func(*partitionstate.State)) {
	p, m := r.p, r.p.m
	m.applying.Lock()
	defer m.applying.Unlock()
	topic, ok := m.applied.TopicByID(p.topicID)
	if !ok || p.Err() != nil || tierRole(p.Role()) != role {
		// The metadata changed while the tier read the manifest, so its finding is out of date.
		return
	}
	state, ok := topic.Partition(p.id)
	if !ok {
		return
	}
	p.mu.Lock()
	report(p.state)
	p.mu.Unlock()
	changes := m.newRoleChangeLogger(m.applied, m.applied)
	if role.Duty == tier.Elected {
		// The event of the delayed leader change gives the cause of the election.
		changes.before = p.beforeElection
	}
	m.applyRole(assignment{topic, state}, m.now(), changes)
	changes.done(m.applied.Offset())
}

// Wake implements tier.Replica.
func (r tierReplica) Wake() { r.p.wakeWaiters() }
