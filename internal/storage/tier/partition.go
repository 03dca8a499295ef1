package tier

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// TopicConfig holds a topic's tiering settings, with the special values -1 and -2 resolved. A negative limit is no
// limit. Total retention is in log.Config.
type TopicConfig struct {
	// Enabled is remote.storage.enable. While it is false, the remote records are deleted (KIP-950).
	Enabled bool
	// DeleteOnDisable is remote.log.delete.on.disable, and CopyDisabled is remote.log.copy.disable.
	DeleteOnDisable, CopyDisabled         bool
	LocalRetentionMs, LocalRetentionBytes int64
	// CopyLagMs and CopyLagBytes delay the upload of a segment until it reaches either limit (KIP-1241).
	CopyLagMs, CopyLagBytes int64
	// BackupInterval is the longest time between two uploads, or 0 if the topic is not backed up.
	BackupInterval time.Duration
	// BackupRetention is how long saved manifests are kept. It also applies after backup was turned off.
	BackupRetention time.Duration
	// OnlyForPoints is set for a coordinator's topic in a cluster without backup. The topic is uploaded only when it is
	// captured, which happens if the cluster has tiered topics.
	OnlyForPoints bool
	// BackupDeclined is set if the cluster is backed up, and the topic has opted out.
	BackupDeclined bool
	// Restore is zero unless the topic is being restored from a backup.
	Restore metadata.RestoreSource
}

// UsesStore reports whether a replica with these settings needs a Partition. Tiering or backup may have been disabled
// while its broker was down, with remote records left to delete.
func (c TopicConfig) UsesStore() bool {
	return c.uploads() || c.OnlyForPoints || c.DeleteOnDisable || c.BackupDeclined || c.Restore.Active()
}

// uploads reports whether the topic is tiered or backed up.
func (c TopicConfig) uploads() bool { return c.Enabled || c.BackupInterval > 0 }

// inPoints reports whether restore points include the topic.
func (c TopicConfig) inPoints() bool { return c.BackupInterval > 0 || c.OnlyForPoints }

// reported reports whether operators are told about the partition's remote log.
func (c TopicConfig) reported() bool { return c.uploads() || c.OnlyForPoints || c.Restore.Active() }

// Duty is what a replica does for the remote tier.
type Duty int8

// The duties of a replica.
const (
	Following Duty = iota // deletes local segments that are uploaded
	Elected               // may lack uploaded records, and waits for Replica.Lead
	Leading               // uploads segments and applies retention
)

// Role is a replica's duty in a leader epoch. It is a view of the replica's role in package partitionstate, which
// decides all transitions; package replica derives it in tierRole.
type Role struct {
	Duty        Duty
	LeaderEpoch int32
	// Unclean is set for an Elected replica that was not in the ISR.
	Unclean bool
	// Mirror is set if all records, and so all transaction markers, come from another cluster.
	Mirror bool
	// MirrorStart is the log end offset at which the leader of a mirror took over. Its log cannot tell, because it has only
	// the leader epochs of the source.
	MirrorStart int64
	// Rewinds rises before and after the replica truncates its own log as the leader of a mirror.
	Rewinds int
}

// ErrRoleChanged is returned by Replica.Update if the role is no longer current.
var ErrRoleChanged = errors.New("the replica's role has changed")

// Replica is the local replica of a Partition. Its methods are called with no lock of this package held.
type Replica interface {
	// State returns a consistent role, log configuration and view. The caller releases the view.
	State() (Role, log.Config, *log.View)
	// Update calls f with role changes blocked and returns its error, or returns ErrRoleChanged.
	Update(role Role, f func(*log.Log) error) error
	// Lead makes an Elected replica the leader, unless the role has changed.
	Lead(role Role)
	// Suspend makes a leader Elected again, unless the role has changed.
	Suspend(role Role)
	// Wake wakes the fetches that wait for a download.
	Wake()
}

// Partition is the remote tier of one replica. It is safe for concurrent use.
type Partition struct {
	m       *Manager
	id      kafka.TopicIDPartition
	topic   string
	replica Replica
	cancel  context.CancelFunc
	poked   chan struct{}
	removed atomic.Bool

	mu        sync.Mutex
	config    TopicConfig
	role      Role               // of the current round
	interrupt context.CancelFunc // ends the current round
	manifest  *Manifest          // the latest one seen, or nil
	claimedIn int32              // the leader epoch in which this replica claimed manifest, or -1
	reload    reloadState
	failure   error    // of the last round
	problem   *Problem // the conflict or damage that the rounds have met since the last successful one
	suspects  []Damage // see suspect
	chunkEnds recentEnds
	// captures has those that have not ended, oldest first. wasCaptured is set from the first one on.
	captures    []*Capture
	wasCaptured bool
	// electedUncleanly is set from NoteUncleanElection until the replica follows again.
	electedUncleanly bool
	storedRewinds    int // see StoredRewinds
}

// Add starts the background work for a replica. The caller must call Remove when the replica stops.
func (m *Manager) Add(topic string, id kafka.TopicIDPartition, c TopicConfig, replica Replica) *Partition {
	p := &Partition{
		m: m, id: id, topic: topic, replica: replica, config: c, poked: make(chan struct{}, 1), claimedIn: -1,
		interrupt: func() {},
	}
	var ctx context.Context
	ctx, p.cancel = context.WithCancel(m.ctx)
	m.mu.Lock()
	m.partitions[p] = true
	m.mu.Unlock()
	m.spawn(func() {
		p.run(ctx)
		p.abandonCaptures()
	})
	return p
}

// abandonCaptures fails the current and all later captures, because no goroutine is left to upload them.
func (p *Partition) abandonCaptures() {
	p.removed.Store(true)
	p.mu.Lock()
	captures := slices.Clone(p.captures)
	p.mu.Unlock()
	endCaptures(captures, ErrRoleChanged)
}

// Remove stops the background work without waiting for it. It deletes nothing.
func (p *Partition) Remove() {
	p.cancel()
	p.m.mu.Lock()
	defer p.m.mu.Unlock()
	delete(p.m.partitions, p)
}

// Poke starts a round now, or after the current one.
func (p *Partition) Poke() { signal(p.poked) }

// SetRole abandons the work of any other role. Call it after Replica.State has begun to return role.
func (p *Partition) SetRole(role Role) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if role.Duty == Following {
		p.electedUncleanly = false
	}
	if role != p.role {
		p.interrupt()
		p.Poke()
	}
}

// NoteUncleanElection allows the next leadership to replace a backup that has records which the log lacks. The leader
// of a topic that is not tiered is never Elected, so no Role tells of its election.
func (p *Partition) NoteUncleanElection() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.electedUncleanly = true
}

// HasRecords reports whether the topic is tiered or backed up.
func (p *Partition) HasRecords() bool { return p.topicConfig().uploads() }

// Restoring reports whether a new leader must be Elected first, to download the topic's backup.
func (p *Partition) Restoring() bool { return p.topicConfig().Restore.Active() }

// Configure applies the topic's settings, and starts a round because its retention may have changed too.
func (p *Partition) Configure(c TopicConfig) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if c.Enabled != p.config.Enabled || c.CopyDisabled != p.config.CopyDisabled || c.uploads() != p.config.uploads() {
		// A round can upload a backlog for a long time, and must not go on under the previous setting.
		p.interrupt()
	}
	p.config = c
	p.Poke()
}

func (p *Partition) topicConfig() TopicConfig {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.config
}

// forgetManifest drops a manifest that may describe deleted objects.
func (p *Partition) forgetManifest() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.manifest = nil
}

// refresh reads the manifest, restores the log's epochs from it if they are lost, and makes it available to readers.
func (p *Partition) refresh(ctx context.Context) (*Manifest, error) {
	p.mu.Lock()
	before := p.manifest
	p.mu.Unlock()
	m, _, err := p.m.readManifest(ctx, p.id)
	if err != nil {
		return nil, err
	}
	role, _, v := p.replica.State()
	v.Release()
	if err := p.replica.Update(role, func(l *log.Log) error { return l.RebuildEpochs(m.remote()) }); err != nil {
		return nil, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	// A concurrent commit may be newer. Without one, even a lower sequence is current, because a rebuilt manifest
	// starts again at 1.
	noConcurrentCommit := p.manifest == before || p.manifest == nil
	if noConcurrentCommit || m.Sequence > p.manifest.Sequence {
		p.manifest = m
	}
	return m, nil
}

func (m *Manager) readManifest(ctx context.Context, id kafka.TopicIDPartition) (*Manifest, Version, error) {
	type result struct {
		manifest *Manifest
		version  Version
	}
	r, err := manifestRequest(ctx, m, func() (r result, err error) {
		r.manifest, r.version, err = m.bucket.Manifest(ctx, id)
		return r, err
	})
	return r.manifest, r.version, err
}

// manifestRequest runs f in a request slot, and waits for it until ctx is done. A system call on a hung mount ignores
// ctx, and must not keep an elected replica from leading. The slots bound the number of abandoned calls.
func manifestRequest[T any](ctx context.Context, m *Manager, f func() (T, error)) (none T, _ error) {
	if m.requests.acquire(ctx) != nil {
		return none, timedOut(ctx)
	}
	var value T
	done := make(chan error, 1)
	started := m.spawn(func() {
		defer m.requests.release()
		var err error
		value, err = f()
		done <- err
	})
	if !started { // the Manager is closed
		m.requests.release()
		return none, m.ctx.Err()
	}
	select {
	case err := <-done:
		return value, err
	case <-ctx.Done():
		return none, timedOut(ctx)
	}
}

// timedOut returns the error of a wait for the store that ctx has ended.
func timedOut(ctx context.Context) error {
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return errTimeout
	}
	return ctx.Err()
}

// event returns an event about the partition, without a reason.
func (p *Partition) event() events.Entry {
	return events.Entry{Topic: p.topic, Partition: &p.id.Partition}
}

// record reports an event about the offsets r.
func (p *Partition) record(reason events.Reason, r offsetRange, cause string) {
	e := p.event()
	e.Reason, e.Cause, e.Info = reason, cause, events.TierInfo{From: r.from, To: r.to}
	p.m.o.Ledger.Record(p.m.o.Logger, e)
}

// claimed returns the manifest if this replica has claimed it in leaderEpoch, and otherwise nil.
func (p *Partition) claimed(leaderEpoch int32) *Manifest {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.claimedIn != leaderEpoch || p.manifest == nil {
		return nil
	}
	if p.manifest.Owner.LeaderEpoch != leaderEpoch {
		return nil // a reader has since loaded the manifest of another owner
	}
	return p.manifest
}

// HighestRemote returns the last uploaded offset. It is -1 if there is none, or if this replica has not claimed the
// manifest in leaderEpoch.
func (p *Partition) HighestRemote(leaderEpoch int32) int64 {
	if m := p.claimed(leaderEpoch); m != nil && !m.empty() {
		return m.End() - 1
	}
	return -1
}

// Status is a leader's progress. It is zero on a follower.
type Status struct {
	// RemoteBytes is the size of the uploaded batches.
	RemoteBytes int64
	// LagBytes and LagSegments count the sealed segments that are not known to be uploaded.
	LagBytes, LagSegments int64
}

// Status returns the current status.
func (p *Partition) Status() (s Status) {
	role, _, v := p.replica.State()
	defer v.Release()
	if role.Duty != Leading || !p.topicConfig().uploads() {
		return s
	}
	from := v.LocalLogStartOffset
	if m := p.claimed(role.LeaderEpoch); m != nil {
		from = max(from, m.End())
		s.RemoteBytes = m.Size()
	}
	if segments, err := v.SegmentsFrom(from); err == nil {
		for _, sealed := range segments[:len(segments)-1] {
			s.LagBytes += sealed.Size
			s.LagSegments++
		}
	}
	return s
}

// RemoteEnd returns the end offset of a partition's remote log or backup as the store has it, or 0 if there is none.
func (m *Manager) RemoteEnd(ctx context.Context, id kafka.TopicIDPartition) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, m.Settings().LookupTimeout)
	defer cancel()
	manifest, _, err := m.readManifest(ctx, id)
	if errors.Is(err, ErrNotFound) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	return manifest.End(), nil
}
