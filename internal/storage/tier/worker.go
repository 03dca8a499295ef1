package tier

import (
	"context"
	"errors"
	"time"

	"github.com/stelelog/stele/internal/storage/log"
)

// worker is the state of a partition's goroutine, which alone uses it. Its work is done in rounds. The role and the
// tiering state select what a round does, and a change of either interrupts the round:
//
//	tiering      role.Duty   round
//	any          Elected     restore, if the topic is being restored
//	tieringOff   any         disable
//	backupOnly   Leading     backUp
//	tieringOn    Following   follow
//	tieringOn    Elected     prepareToLead
//	tieringOn    Leading     lead
type worker struct {
	*Partition

	// ctx, role and tiering are set when a round begins.
	ctx     context.Context
	role    Role
	tiering tieringState

	ownership
	election electionKind
	// wait has a meaning only while role.Duty is Elected.
	wait   leaderWait
	backup backupState
}

// tieringState is the partition's use of the store, as of the start of a round.
type tieringState int8

const (
	untouched  tieringState = iota // backup is off in the whole cluster, which leaves an earlier one as it is
	tieringOff                     // the remote log is being discarded, or has been (KIP-950)
	tieringOn                      // with or without backup
	backupOnly
)

func (s tieringState) uploads() bool { return s == tieringOn || s == backupOnly }

// next returns the state for the topic's settings c. usesRemote is log.View.UsesRemote.
func (s tieringState) next(c TopicConfig, usesRemote bool) tieringState {
	switch {
	case c.Enabled:
		return tieringOn
	case usesRemote:
		// The log must give up its remote records first, even if a backup follows.
		return tieringOff
	case c.inPoints():
		return backupOnly
	case c.Restore.Active():
		// The next leader may still need the remote log.
		return untouched
	case c.BackupDeclined, c.DeleteOnDisable, s == tieringOn, s == tieringOff:
		return tieringOff
	}
	return untouched
}

// ownership is a leader's claim of the manifest. There are two states:
//
//   - Unclaimed: owned is nil. The next write must be based on a new read of the manifest; see worker.acquire.
//   - Claimed: owned is the result of this worker's last write, which succeeded in the current role, tiering state and
//     store epoch. Further writes are based on it without a read.
//
// A write with an unknown outcome returns to unclaimed, as does a change of the role, tiering state or store epoch.
type ownership struct {
	// owned is empty, and not in the store, if tiering is off and the partition has no manifest.
	owned *Manifest
	// stored and version are what the store had at the last read or successful write. stored is nil if the manifest
	// could not be read. The next write succeeds only if the store still has version.
	stored *Manifest
	// lost stands in for a stored manifest that is missing or corrupt, and is rebuilt from the objects. Otherwise it is nil.
	lost    *Manifest
	version Version
	// lockedOutAt is when this leader first found a later owner in the manifest, or zero.
	lockedOutAt time.Time
	// losses is the last ownerCheck.losses that this worker has acted on.
	losses int
	// repairs is the last clusterOwner.Repairs that this worker has acted on.
	repairs int64
}

func (o *ownership) hasClaim() bool { return o.owned != nil }

func (o *ownership) dropClaim() { o.owned = nil }

// electionKind says whether the election of a leader allows it to remove uploaded records that its own log lacks.
type electionKind int8

const (
	// cleanElection does not: a difference is a conflict. It is also the state of a follower.
	cleanElection electionKind = iota
	// uncleanElection does. It lasts until the replica follows again, because Role.Unclean is cleared when the replica
	// begins to lead, which is before its claim.
	uncleanElection
)

// leaderWait is the wait of an Elected replica for the store.
type leaderWait struct {
	since time.Time
	// log only changes from presumedComplete to knownIncomplete during one wait.
	log completeness
	// continued is set once the replica has moved its log to the end of the remote log.
	continued bool
}

// completeness is what an Elected replica knows about its log.
type completeness int8

const (
	// presumedComplete has shown no sign of lacking uploaded records. It may lead after Settings.LeaderWait.
	presumedComplete completeness = iota
	// knownIncomplete is empty, or lacks uploaded records or their transaction markers. It waits without limit.
	knownIncomplete
)

// run performs rounds until ctx is done.
func (p *Partition) run(ctx context.Context) {
	w := &worker{Partition: p}
	task := task{m: p.m}
	defer task.stop()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-p.poked:
		case <-timer.C:
		}
		due := p.dueCaptures()
		err := w.round(ctx)
		p.noteOutcome(err)
		pause := task.finished(err, p.event())
		if w.role.Duty != Leading || !w.tiering.uploads() {
			endCaptures(due, ErrRoleChanged)
		} else if task.pause >= captureRetryLimit {
			endCaptures(due, err)
		}
		switch {
		case err == nil:
			pause = w.roundInterval()
		case w.role.Duty == Elected:
			pause = min(pause, time.Second) // the partition is unavailable meanwhile
		}
		timer.Reset(pause)
	}
}

// roundInterval returns the time between rounds that succeed.
func (w *worker) roundInterval() time.Duration {
	if interval := w.topicConfig().BackupInterval; interval > 0 && w.role.Duty == Leading {
		return min(w.m.o.Interval, interval/roundsPerInterval)
	}
	return w.m.o.Interval
}

// round does the work that is due in the current role.
func (w *worker) round(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	role, tiering := w.beginRound(cancel)
	w.ctx = ctx
	changed := role != w.role || tiering != w.tiering
	if losses := w.m.admission.current().losses; losses != w.losses {
		// An idle partition would otherwise pass for stored until its next object check.
		w.losses, changed = losses, true
		w.dropClaim()
		w.m.forgetDefinition(w.id.TopicID)
	}
	w.transition(role, tiering)
	if changed {
		w.backup = backupState{}
	}
	switch source := w.topicConfig().Restore; {
	case role.Duty == Elected && source.Active():
		return w.restore(source)
	case role.Duty == Elected && tiering != tieringOn:
		// The restore has ended or tiering was disabled during the wait, so there is nothing to wait for.
		w.replica.Lead(role)
		return nil
	case tiering == tieringOff:
		return w.disable()
	case tiering == backupOnly && role.Duty == Leading:
		return w.backUp()
	case tiering != tieringOn:
		return nil
	case role.Duty == Elected:
		return w.prepareToLead()
	case role.Duty == Leading:
		return w.lead()
	}
	return errors.Join(w.follow(), w.recheckSuspects())
}

// beginRound returns the role and tiering state for a round, and arranges that a change of either calls interrupt.
func (w *worker) beginRound(interrupt context.CancelFunc) (Role, tieringState) {
	p := w.Partition
	p.mu.Lock()
	// The replica cannot be asked for its role with mu held. Until the role is known, a value that equals no role makes
	// every SetRole interrupt the round, so that no change in between is missed.
	p.role = Role{LeaderEpoch: -2}
	p.interrupt = interrupt
	config := p.config
	wasCaptured := p.wasCaptured
	p.mu.Unlock()
	// A cluster without tiered topics captures nothing, and must then write no manifests for its coordinators. In any other,
	// a new leader must not wait for its first capture, because only its claim shows a conflict or discarded records.
	config.OnlyForPoints = config.OnlyForPoints && (wasCaptured || p.m.StoresAnyTopic(p.m.image.Load()))

	role, _, v := p.replica.State()
	tiering := w.tiering.next(config, v.UsesRemote())
	v.Release()

	p.mu.Lock()
	defer p.mu.Unlock()
	p.role = role
	return role, tiering
}

// transition takes the worker from the role and tiering state of the previous round to those of the next.
func (w *worker) transition(role Role, tiering tieringState) {
	if role != w.role || tiering != w.tiering {
		// The log or the manifest may have changed in between, so the two must be compared again.
		w.dropClaim()
		w.lockedOutAt = time.Time{}
	}
	if w.hasClaim() && w.owned.Owner.Incarnation != w.m.Settings().Incarnation {
		// An operator has resolved a conflict. The manifest must be claimed in the new store epoch.
		w.dropClaim()
	}

	beginsToWait := role.Duty == Elected && w.role.Duty != Elected
	if beginsToWait {
		w.wait = leaderWait{since: time.Now(), log: presumedComplete}
		// Only Replica.Suspend ends a leadership within its epoch, and claim calls it for a log that is behind.
		suspended := w.role.Duty == Leading && w.role.LeaderEpoch == role.LeaderEpoch
		if suspended {
			w.wait.log = knownIncomplete
		}
	}

	switch {
	case role.Unclean:
		w.election = uncleanElection
	case role.Duty == Following:
		// The replica now takes another leader's history. Its own election no longer justifies a loss of records.
		w.election = cleanElection
	}
	w.role = role
	w.tiering = tiering
	if role.Duty != Leading {
		w.endRewind()
	}
}

// view returns the log, or ErrRoleChanged. The caller releases the view.
func (w *worker) view() (log.Config, *log.View, error) {
	role, c, v := w.replica.State()
	if role != w.role {
		v.Release()
		return c, nil, ErrRoleChanged
	}
	return c, v, nil
}

// localLog returns the log's offsets and epochs.
func (w *worker) localLog() (localLog, error) {
	_, v, err := w.view()
	if err != nil {
		return localLog{}, err
	}
	defer v.Release()
	return localLogOf(v), nil
}
