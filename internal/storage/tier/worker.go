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
//	tieringOff   any         disable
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
	wait leaderWait
}

// tieringState is remote.storage.enable, as of the start of a round.
type tieringState int8

const (
	tieringOff tieringState = iota // the remote log is being discarded, or has been (KIP-950)
	tieringOn
)

// ownership is a leader's claim of the manifest. There are two states:
//
//   - Unclaimed: owned is nil. The next write must be based on a new read of the manifest; see worker.acquire.
//   - Claimed: owned is the result of this worker's last write, which succeeded in the current role, tiering state and
//     incarnation. Further writes are based on it without a read.
//
// A write with an unknown outcome returns to unclaimed, as does a change of the role, tiering state or incarnation.
type ownership struct {
	// owned is empty, and not in the store, if tiering is off and the partition has no manifest.
	owned *Manifest
	// stored and version are what the store had at the last read or successful write. stored is nil if the manifest
	// could not be read. The next write succeeds only if the store still has version.
	stored  *Manifest
	version Version
	// fencedAt is when this leader first found a later owner in the manifest, or zero.
	fencedAt time.Time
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
		err := w.round(ctx)
		p.noteOutcome(err)
		pause := task.finished(err, p.event())
		switch {
		case err == nil:
			pause = p.m.o.Interval
		case w.role.Duty == Elected:
			pause = min(pause, time.Second) // the partition is unavailable meanwhile
		}
		timer.Reset(pause)
	}
}

// round does the work that is due in the current role.
func (w *worker) round(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	role, tiering := w.beginRound(cancel)
	w.ctx = ctx
	w.transition(role, tiering)
	switch {
	case tiering == tieringOff:
		return w.disable()
	case role.Duty == Elected:
		return w.prepareToLead()
	case role.Duty == Leading:
		return w.lead()
	}
	return errors.Join(w.follow(), w.recheckSuspects())
}

// beginRound returns the role and tiering state for a round, and arranges that a change of either calls interrupt.
func (p *Partition) beginRound(interrupt context.CancelFunc) (Role, tieringState) {
	p.mu.Lock()
	// The replica cannot be asked for its role with mu held. Until the role is known, a value that equals no role makes
	// every SetRole interrupt the round, so that no change in between is missed.
	p.role = Role{LeaderEpoch: -2}
	p.interrupt = interrupt
	tiering := tieringOff
	if p.config.Enabled {
		tiering = tieringOn
	}
	p.mu.Unlock()

	role, _, v := p.replica.State()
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
		w.fencedAt = time.Time{}
	}
	if w.hasClaim() && w.owned.Owner.Incarnation != w.m.Settings().Incarnation {
		// An operator has resolved a conflict. The manifest must be claimed in the new incarnation.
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

// history returns the log's offsets and epochs.
func (w *worker) history() (history, error) {
	_, v, err := w.view()
	if err != nil {
		return history{}, err
	}
	defer v.Release()
	return historyOf(v), nil
}
