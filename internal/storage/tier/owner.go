package tier

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Leader epochs order the writers of one cluster. They cannot tell a cluster from its own copy: a machine that was
// cloned, or put back from a snapshot, has the same cluster ID and issues the same epochs again. So each broker process
// signs the cluster's owner document before it changes anything in the store, and keeps reading it afterwards.

// Writer is one broker process.
type Writer struct {
	Broker int32 `json:"broker"`
	// Process is the store epoch ID of the broker's registration, which is random (KIP-631).
	Process kafka.UUID `json:"process"`
	// BrokerEpoch is the offset of the registration in the metadata log.
	BrokerEpoch int64 `json:"brokerEpoch"`
	// Host and Started (Unix ms) help an operator to find the process.
	Host    string `json:"host"`
	Started int64  `json:"started"`
}

func (w Writer) String() string {
	return fmt.Sprintf("broker %d on %s, started at %s", w.Broker, w.Host,
		time.UnixMilli(w.Started).UTC().Format(time.RFC3339))
}

// Identity is a broker process and what its cluster remembers of the one before it.
type Identity struct {
	Writer
	// Previous is the registration that this one replaced, or nil if the metadata does not have it any more.
	Previous *Writer
	// FirstReplayedOffset is where the search for Previous began in the metadata log. A snapshot has replaced the rest.
	FirstReplayedOffset int64
	// Brokers has the IDs of the cluster's registered brokers. It is empty if they are unknown.
	Brokers []int32
}

// isOfOtherCluster reports whether the store has writers, and none of them is a broker of the cluster of id.
func (o *clusterOwner) isOfOtherCluster(id Identity) bool {
	hasWritten := func(broker int32) bool { return o.Writers[broker] != Writer{} }
	return len(o.Writers) > 0 && len(id.Brokers) > 0 && !slices.ContainsFunc(id.Brokers, hasWritten)
}

// succeeds reports whether earlier can be a past process of the broker with the given identity, in its cluster.
func (o *clusterOwner) succeeds(id Identity, earlier Writer) bool {
	switch {
	case id.Previous != nil && earlier.Process == id.Previous.Process:
		// This is a plain restart.
		return true
	case len(o.Refused) > 0:
		// Once a copy of the cluster is known to exist, its broker epochs may overtake the original's, and prove
		// nothing.
		return false
	case id.Previous != nil:
		// The processes in between did not reach the store. Any later registration would be in the metadata.
		return earlier.BrokerEpoch < id.Previous.BrokerEpoch
	}
	// The metadata has no earlier registration. A snapshot can hide that registration, as after a quorum recovery, but the
	// replayed records cannot. Otherwise a cluster that lost its disks would pass whenever its broker registers at offset
	// 9, and the lost broker had registered at offset 7.
	return earlier.BrokerEpoch < min(id.BrokerEpoch, id.FirstReplayedOffset)
}

// maxRefused bounds clusterOwner.Refused, which grows with each restart of a refused broker.
const maxRefused = 8

// clusterOwner is the document that decides who may write to the cluster's objects.
type clusterOwner struct {
	// Incarnation is raised by a restore or by Bucket.RaiseIncarnation, which locks out all earlier writers.
	Incarnation int64 `json:"incarnation"`
	// Writers has the latest process of each broker.
	Writers map[int32]Writer `json:"writers,omitempty"`
	// Refused has processes whose cluster did not know the writer before them. They changed nothing else.
	Refused []Writer `json:"refused,omitempty"`
	// Rivals has two processes that ran with one broker ID at the same time. Neither can prove that it is the original,
	// so nobody may write.
	Rivals []Writer `json:"rivals,omitempty"`
	// Repairs counts the manifests that `stele backup repair` has changed. It makes idle leaders read theirs again.
	Repairs int64 `json:"repairs,omitempty"`
}

// resolveAdvice ends the message of every conflict that only an operator can decide.
const resolveAdvice = "run `stele backup resolve` on the cluster whose records should stay"

// SecondWriterError means that another cluster with the same ID has written to the store. This one changes nothing
// there, and deletes no local segment, until an operator resolves it.
type SecondWriterError struct{ text string }

func (e *SecondWriterError) Error() string { return e.text }

// Is makes the error match ErrFenced.
func (e *SecondWriterError) Is(target error) bool { return target == ErrFenced }

func secondWriter(format string, args ...any) error {
	return &SecondWriterError{fmt.Sprintf(format, args...)}
}

// admit decides whether a process of the given store epoch may write, and records the decision in o. signed is the
// entry that the process has written in this store epoch, or nil. changed reports that o must be stored first.
func (o *clusterOwner) admit(id Identity, storeEpoch int64, signed *Writer) (changed bool, verdict error) {
	if storeEpoch == metadata.RehearsalStoreEpoch {
		return false, secondWriter("this cluster is a rehearsal, and must not write to the store of the real cluster; set " +
			"remote.log.storage.read.only=true again, or to replace the real cluster, restore onto empty disks without --rehearse")
	}
	if o.Incarnation > storeEpoch {
		// A restore or `stele backup resolve` has given the store to another cluster.
		return false, secondWriter("the store was taken over by a cluster of store epoch %d, and this one has "+
			"store epoch %d; stop the cluster that should not go on, and if that is the other one, run `stele backup resolve` here",
			o.Incarnation, storeEpoch)
	}
	if o.Incarnation < storeEpoch {
		// The document was lost, or is an old copy. What it says about an earlier store epoch no longer applies.
		*o = clusterOwner{Incarnation: storeEpoch}
		changed = true
	}
	if len(o.Rivals) == 2 {
		return false, o.rivalry()
	}
	last, known := o.Writers[id.Broker]
	switch {
	case known && last.Process == id.Process:
		// This process has signed already, and is checking again.
		return changed, nil
	case known && signed != nil && last.BrokerEpoch > signed.BrokerEpoch:
		// Another process has taken this one's place, but the controller still has this one registered.
		o.Rivals = []Writer{*signed, last}
		return true, o.rivalry()
	case signed == nil && o.isOfOtherCluster(id):
		// A test cluster with other node IDs has the owner's settings. It must not pass for brokers that the owner has added.
		last = o.Writers[slices.Min(slices.Collect(maps.Keys(o.Writers)))]
		fallthrough
	case known && signed == nil && !o.succeeds(id, last):
		// Another cluster has written to the store. It keeps the store, and learns of this one from Refused.
		refusal := secondWriter("the store was last written by %s, which this cluster does not know: this cluster "+
			"was rolled back, emptied or copied, or a copy of it has run; stop the other one if it still runs, and %s",
			last, resolveAdvice)
		return o.refuse(id.Writer), refusal
	}
	// This process is the broker's first or a restart, or the document has lost its signature.
	if o.Writers == nil {
		o.Writers = map[int32]Writer{}
	}
	o.Writers[id.Broker] = id.Writer
	return true, nil
}

func (o *clusterOwner) rivalry() error {
	return secondWriter("two copies of this cluster write to the store: %s, and %s; stop one of them, and %s",
		o.Rivals[0], o.Rivals[1], resolveAdvice)
}

// refuse adds w to Refused, and reports whether it is new.
func (o *clusterOwner) refuse(w Writer) bool {
	if slices.ContainsFunc(o.Refused, func(other Writer) bool { return other.Process == w.Process }) {
		return false
	}
	o.Refused = append(o.Refused, w)
	o.Refused = o.Refused[max(0, len(o.Refused)-maxRefused):]
	return true
}

// owner reads the owner document. A missing one is that of a new cluster. After ErrCorrupt the version is still valid.
func (b Bucket) owner(ctx context.Context) (owner clusterOwner, version Version, err error) {
	version, err = b.Read(ctx, b.ClusterKey(ownerName), &owner)
	if errors.Is(err, ErrNotFound) {
		return clusterOwner{}, Absent, nil
	} else if err != nil {
		return clusterOwner{}, version, err
	}
	return owner, version, nil
}

// changeOwner applies change to the owner document and stores the result. It retries if a broker signs it meanwhile.
func (b Bucket) changeOwner(ctx context.Context, change func(*clusterOwner) error) error {
	for {
		owner, version, err := b.owner(ctx)
		if err == nil {
			err = change(&owner)
		}
		if err == nil {
			_, err = b.Write(ctx, b.ClusterKey(ownerName), owner, version)
		}
		if !errors.Is(err, ErrConflict) {
			return err
		}
	}
}

// Incarnation returns the store epoch that owns the cluster's objects: 0 until the first restore.
func (b Bucket) Incarnation(ctx context.Context) (int64, error) {
	owner, _, err := b.owner(ctx)
	return owner.Incarnation, err
}

// RaiseIncarnation starts a new store epoch and returns it. Brokers of earlier ones stop writing within
// remote.log.manager.task.interval.ms, and at once to a partition that a new leader has claimed. The cluster that takes
// over needs the result as its metadata.ClusterState.Incarnation.
func (b Bucket) RaiseIncarnation(ctx context.Context) (storeEpoch int64, err error) {
	err = b.changeOwner(ctx, func(owner *clusterOwner) error {
		storeEpoch = owner.Incarnation + 1
		*owner = clusterOwner{Incarnation: storeEpoch}
		return nil
	})
	return storeEpoch, err
}

// admission is this process's standing in the owner document.
type admission struct {
	turn slots // lets one caller read the document while the others wait for its result

	mu   sync.Mutex
	last ownerCheck
}

// ownerCheck is the result of reading the owner document.
type ownerCheck struct {
	at         time.Time
	storeEpoch int64
	// failure is why the document could not be read or signed. The other fields then keep their earlier values.
	failure error
	// verdict is nil or a *SecondWriterError.
	verdict error
	// signed is this process's entry, or nil. replacedAt is when it replaced that of another process, or zero.
	signed     *Writer
	replacedAt time.Time
	refused    []Writer
	// skipped is set if the previous process of this broker has run without signing. At most the order of the broker
	// epochs then suggests that this cluster is the one that has written to the store.
	skipped bool
	// losses counts the times that the document has lost this process's signature. The store was then emptied or put
	// back, so anything else may be gone too.
	losses int
	// repairs is clusterOwner.Repairs.
	repairs int64
}

func (a *admission) current() ownerCheck {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.last
}

// failureLifetime is how long a failed check is shared, so that waiting partitions do not each repeat it.
const failureLifetime = 100 * time.Millisecond

// admitted returns nil if the owner document allowed this process to write at most maxAge ago.
func (m *Manager) admitted(ctx context.Context, maxAge time.Duration) error {
	notBefore := time.Now().Add(-maxAge)
	result := func() (known bool, err error) {
		last := m.admission.current()
		switch {
		case last.at.IsZero() || last.storeEpoch != m.Settings().Incarnation:
			return false, nil // nothing was checked yet in this store epoch
		case last.failure != nil:
			return time.Since(last.at) < failureLifetime, last.failure
		}
		return !last.at.Before(notBefore), last.verdict
	}
	if known, err := result(); known {
		return err
	}
	if err := m.admission.turn.acquire(ctx); err != nil {
		return timedOut(ctx)
	}
	if known, err := result(); known {
		m.admission.turn.release()
		// The caller that had the turn before has just checked.
		return err
	}
	// The check outlives this caller, whose deadline may be short, because others wait for it.
	done := make(chan error, 1)
	if !m.spawn(func() {
		defer m.admission.turn.release()
		done <- m.checkOwner()
	}) {
		m.admission.turn.release()
		return m.ctx.Err()
	}
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return timedOut(ctx)
	}
}

// checkOwner reads the owner document, signs it if necessary, and publishes the result. The caller has the turn.
func (m *Manager) checkOwner() error {
	before := m.admission.current()
	check := before
	if storeEpoch := m.Settings().Incarnation; storeEpoch != before.storeEpoch {
		check = ownerCheck{storeEpoch: storeEpoch} // a signature in an earlier store epoch no longer counts
	}
	check.failure = m.signOwner(&check)
	for errors.Is(check.failure, ErrConflict) { // another broker has signed at the same time
		check.failure = m.signOwner(&check)
	}
	if errors.Is(check.failure, errInactive) {
		return errInactive // not published, because it says nothing about the store
	}
	check.at = time.Now()
	m.admission.mu.Lock()
	m.admission.last = check
	m.admission.mu.Unlock()
	if check.failure != nil {
		return check.failure
	}
	// The check is repeated every interval, so only a change is an event.
	if conflict := check.conflict(); conflict != "" && conflict != before.conflict() {
		m.o.Ledger.Record(m.o.Logger, events.Entry{
			Reason: events.SecondWriter, Cause: conflict, Info: events.TierInfo{},
		})
	}
	return check.verdict
}

// signOwner makes one attempt of checkOwner, and updates check if it succeeds.
func (m *Manager) signOwner(check *ownerCheck) error {
	owner, version, err := m.bucket.owner(m.ctx)
	if err != nil && !errors.Is(err, ErrCorrupt) { // a corrupt document is replaced, like a missing one
		return err
	}
	// A process that was paused and replaced must not take its successor for a rival.
	if !m.o.Active() {
		return errInactive
	}
	id := m.o.Identity()
	last, hadWriter := owner.Writers[id.Broker]
	changed, verdict := owner.admit(id, check.storeEpoch, check.signed)
	if changed {
		if _, err := m.bucket.Write(m.ctx, m.bucket.ClusterKey(ownerName), owner, version); err != nil {
			return err
		}
	}
	check.verdict, check.refused = verdict, owner.Refused
	check.repairs = owner.Repairs
	if signedAgain := changed && verdict == nil && check.signed != nil; signedAgain {
		check.losses++
	}
	if verdict == nil && check.signed == nil {
		check.signed = new(owner.Writers[id.Broker])
		if hadWriter && last.Process != id.Process {
			// The replaced process may still be running, if this one is its copy; see mayDelete.
			check.replacedAt = time.Now()
		}
		check.skipped = id.Previous != nil && id.Previous.Process != last.Process
	}
	return nil
}

// conflict describes the other writer that the check has found, or returns "".
func (c ownerCheck) conflict() string {
	if c.verdict != nil {
		return c.verdict.Error()
	}
	if n := len(c.refused); n > 0 {
		return fmt.Sprintf("%s has this cluster's ID, and was refused by the store; stop it, and %s", c.refused[n-1],
			resolveAdvice)
	}
	return ""
}

// errNewWriter postpones a deletion without counting as a failure.
var errNewWriter = errors.New("the previous process of this broker has not had time to object")

// mayDelete returns nil if this broker may delete objects now. A copy of a running machine looks like its restart until
// the original has read the owner document again, which it does once per interval.
func (m *Manager) mayDelete(ctx context.Context) error {
	if err := m.writable(ctx); err != nil {
		return err
	}
	replacedAt := m.admission.current().replacedAt
	if !replacedAt.IsZero() && time.Since(replacedAt) < 3*m.o.Interval {
		return errNewWriter
	}
	// A deletion cannot be undone, so it does not rely on an earlier check.
	return m.admitted(ctx, 0)
}

// takenOver returns the error for a write that has met an object of a later store epoch. It reads the owner document at once. Until
// the next periodic check, the broker would otherwise report failing requests without their cause.
func (m *Manager) takenOver(ctx context.Context, fenced error) error {
	if verdict := m.admitted(ctx, 0); errors.Is(verdict, ErrFenced) {
		return verdict
	}
	return fenced
}
