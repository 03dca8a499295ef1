package tier

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// newRepairer returns a repairer for next that uploads from the view.
func (w *worker) newRepairer(next *Manifest, c log.Config, v *log.View) *repairer {
	return &repairer{
		ctx: w.ctx, bucket: w.m.bucket, id: w.id, next: next, epochs: v.Epochs, put: w.put, releaseAt: w.deletionDue(c),
		upload: func(r offsetRange) ([]Entry, error) { return w.uploadAgain(v, r) },

		withoutOtherCopy: keepAsDamage,
	}
}

// repair replaces the damaged entries of next where another copy exists, records the others in it, and commits it.
func (w *worker) repair(next *Manifest, damage []Damage) error {
	if w.tiering == backupOnly && next.Compacted {
		// The log may no longer have the tombstones of the damaged part, and the other parts still have their values.
		return w.outdate(next, damage)
	}
	c, v, err := w.view()
	if err != nil {
		return err
	}
	defer v.Release()
	next.Entries, err = widenSplitGaps(next.Entries, damage, v)
	if err != nil {
		return w.localError(err)
	}
	outcome := w.newRepairer(next, c, v)
	if err := outcome.repair(damage); err != nil {
		return err
	}
	next.abandon(outcome.replaced)
	before := w.owned.Damaged
	// What was known about these objects is replaced by the result of this attempt.
	next.Damaged = slices.DeleteFunc(next.Damaged, func(old Damage) bool {
		return slices.ContainsFunc(damage, func(d Damage) bool { return d.Object == old.Object })
	})
	for _, d := range outcome.missing {
		// Offsets without an object were given up. Consumers skip them, so they are no damage to report.
		if d.Object != "" && len(next.Damaged) < maxDamage {
			next.Damaged = append(next.Damaged, d)
		}
	}
	sameRange := func(a, b Damage) bool { return a.From == b.From && a.To == b.To && a.Object == b.Object }
	slices.SortFunc(next.Damaged, func(a, b Damage) int { return cmp.Compare(a.From, b.From) })
	unchanged := slices.Equal(next.Pages, w.owned.Pages) && slices.Equal(next.Entries, w.owned.Entries) &&
		slices.EqualFunc(next.Damaged, before, sameRange)
	if unchanged {
		// Damage without another copy is checked in every round, which must not cost a write and an event each time.
		return nil
	}
	if err := w.finishEntries(next, v); err != nil {
		return err
	}
	for _, d := range next.Damaged {
		if !slices.ContainsFunc(before, func(old Damage) bool { return sameRange(old, d) }) {
			w.record(events.RemoteObjectDamaged, offsetRange{d.From, d.To}, d.Cause)
		}
	}
	if err := w.commit(next); err != nil {
		return err
	}
	for _, r := range outcome.repaired {
		w.record(events.RemoteLogRepaired, r, "the object was missing or corrupt, and another copy was found")
	}
	return nil
}

// uploadAgain uploads the offsets of r that are still local. It returns no entry unless they reach the end of r.
func (w *worker) uploadAgain(v *log.View, r offsetRange) (entries []Entry, err error) {
	// The upload would leave out a batch in which r ends, and its entry would claim those offsets anyway. That is left
	// only where widenSplitGaps cannot help, as in a page. It stays damage, which is reported.
	if split, err := splitsBatch(v, r.to); err != nil || split {
		return nil, w.localError(err)
	}
	var sealed *log.Sealed
	for from := max(r.from, v.LocalLogStartOffset); from < r.to; from = sealed.End {
		sealed, err = v.SealedTo(from, r.to, sealed)
		if err != nil || sealed == nil {
			// The objects that were uploaded so far are orphans, which the object check releases.
			return nil, w.localError(err)
		}
		object, err := w.uploadSealed(sealed, 0)
		sealed.Release()
		if err != nil {
			return nil, err
		}
		entries = append(entries, object.entry)
	}
	return entries, nil
}

// widenSplitGaps extends each gap that ends inside a batch over the next entry, so that both are uploaded again. An object
// starts inside a batch after a DeleteRecords, and a gap precedes it if a leader that missed the deletion has rebuilt the
// manifest.
func widenSplitGaps(entries []Entry, damage []Damage, v *log.View) ([]Entry, error) {
	for i := 0; i+1 < len(entries); i++ {
		gap, following := entries[i], entries[i+1]
		isGap := gap.Object == missingEntry(gap.offsets()).Object
		isRepairedNow := slices.ContainsFunc(damage, func(d Damage) bool { return d.Object == gap.Object && gap.overlaps(d) })
		if !isGap || !isRepairedNow || following.End > v.HighWatermark {
			continue
		}
		split, err := splitsBatch(v, gap.End)
		if err != nil {
			return nil, err
		}
		if split {
			gap.End = following.End
			entries = slices.Concat(entries[:i], []Entry{gap}, entries[i+2:])
		}
	}
	return entries, nil
}

// splitsBatch reports whether a local batch has both offset and the offset before it.
func splitsBatch(v *log.View, offset int64) (split bool, err error) {
	if offset <= v.LocalLogStartOffset || offset >= v.EndOffset {
		return false, nil
	}
	err = v.Scan(offset, v.EndOffset, func(first record.Batch) error {
		split = first.BaseOffset() < offset
		return errHasBatch
	})
	if errors.Is(err, errHasBatch) {
		return split, nil
	}
	return false, err
}

// recheckDamage tries again to repair what the manifest lists as damaged, and what readers have reported. An operator
// may have put an object back or run `stele backup repair`.
func (w *worker) recheckDamage() error {
	suspects := slices.Concat(w.takeSuspects(), w.owned.Damaged)
	if len(suspects) == 0 {
		return nil
	}
	// `stele backup repair` replaces the manifest, and the damage may be gone from the new one.
	if err := w.checkStillOwned(); err != nil {
		return err
	}
	damage, err := w.m.bucket.stillDamaged(w.ctx, w.id, w.owned, suspects)
	if err != nil {
		return err
	}
	next := w.owned.next()
	next.Damaged = nil // repair lists again what is still damaged
	return w.repair(next, damage)
}

// noticeRepairs gives up the claim if `stele backup repair` has changed the manifest. The command leaves it to the leader to
// upload the records that are still on its disk, which an idle leader would otherwise do only at its next object check.
func (w *worker) noticeRepairs() error {
	repairs := w.m.admission.current().repairs
	if repairs != w.repairs && w.hasClaim() {
		if err := w.checkStillOwned(); err != nil && w.hasClaim() {
			return err
		}
	}
	w.repairs = repairs
	return nil
}

// givenUpButLocal returns the offsets of a backup that were given up, although this leader has their records.
func (w *worker) givenUpButLocal(entries []Entry) (damage []Damage, err error) {
	if !w.InPoints() {
		return nil, nil // the leader of a tiered topic uploads them before it deletes its own copy
	}
	local, err := w.localLog()
	for _, e := range entries {
		if e.Lost() && e.End > local.localStart {
			damage = append(damage, e.damage(errGivenUp))
		}
	}
	return damage, err
}

// checkStillOwned returns ErrConflict, and gives up the claim, if someone else has changed the manifest.
func (w *worker) checkStillOwned() error {
	_, version, err := w.m.readManifest(w.ctx, w.id)
	replaced := err == nil && version != w.version
	if replaced || damaged(err) {
		w.dropClaim()
		return ErrConflict
	}
	return err
}

// stillDamaged returns the suspects that m still references and that still cannot be read, once per object.
func (b Bucket) stillDamaged(
	ctx context.Context, p kafka.TopicIDPartition, m *Manifest, suspects []Damage,
) (damage []Damage, err error) {
	for _, d := range suspects {
		d.From = max(d.From, m.LogStart)
		if d.From >= min(d.To, m.End()) {
			continue // the offsets have expired or were truncated since
		}
		err := b.readRange(ctx, p, m, d)
		found, ok := errors.AsType[*Damage](err)
		if err != nil && !ok {
			return nil, err
		}
		if ok && !slices.ContainsFunc(damage, func(other Damage) bool { return other.Object == found.Object }) {
			damage = append(damage, *found)
		}
	}
	return damage, nil
}

// readRange reads the offsets of a suspect from the entry that has the first of them. It returns *Damage if that fails.
func (b Bucket) readRange(ctx context.Context, p kafka.TopicIDPartition, m *Manifest, suspect Damage) error {
	e, err := m.find(suspect.From, func(page Entry) ([]Entry, error) {
		entries, err := b.Page(ctx, p, page)
		return entries, asDamage(err, page, page.offsets())
	})
	if err != nil {
		return err
	}
	if e.Object != suspect.Object {
		return nil // the suspect was a page that is readable again, or another object has replaced it
	}
	return b.readEntry(ctx, p, e, offsetRange{suspect.From, suspect.To})
}

// readEntry checks the trailer of e, and the chunks that overlap r. It returns *Damage for what is missing or corrupt.
func (b Bucket) readEntry(ctx context.Context, p kafka.TopicIDPartition, e Entry, r offsetRange) error {
	t, err := b.Trailer(ctx, p, e)
	if err != nil {
		return asDamage(err, e, e.offsets())
	}
	var unreadable *Damage
	for _, c := range t.chunksFrom(max(r.from, e.Start)) {
		if r.empty() || c.Start >= min(r.to, e.End) {
			break
		}
		err := asDamage(b.Chunk(ctx, p, e, c, io.Discard), e, offsetRange{c.Start, c.End})
		found, ok := errors.AsType[*Damage](err)
		switch {
		case err != nil && !ok:
			return err // the store has failed, which says nothing about the object
		case ok && unreadable == nil:
			unreadable = found
		case ok:
			// An object has one Damage, from its first bad chunk to its last.
			unreadable.To = found.To
		}
	}
	if unreadable == nil {
		return nil // a nil *Damage would be an error that is not nil
	}
	return unreadable
}

// suspect reports an object that a reader could not download, for the partition's goroutine to check and repair.
func (p *Partition) suspect(d Damage) {
	p.mu.Lock()
	defer p.mu.Unlock()
	known := func(other Damage) bool { return other.Object == d.Object }
	recorded := p.manifest != nil && slices.ContainsFunc(p.manifest.Damaged, known)
	queued := slices.ContainsFunc(p.suspects, known)
	// A consumer retries its fetch at once. Each retry would otherwise start a round.
	isNew := !recorded && !queued
	if isNew && len(p.suspects) < maxDamage {
		p.suspects = append(p.suspects, d)
		p.Poke()
	}
}

func (p *Partition) takeSuspects() []Damage {
	p.mu.Lock()
	defer p.mu.Unlock()
	suspects := p.suspects
	p.suspects = nil
	return suspects
}

// recheckSuspects is recheckDamage for a follower, which can only report the damage. It returns the first.
func (w *worker) recheckSuspects() error {
	w.mu.Lock()
	suspects := slices.Clone(w.suspects)
	w.mu.Unlock()
	if len(suspects) == 0 {
		return nil
	}
	m, err := w.refresh(w.ctx)
	if err != nil {
		return err
	}
	damage, err := w.m.bucket.stillDamaged(w.ctx, w.id, m, suspects)
	if err != nil {
		return err
	}
	w.mu.Lock()
	// What is still damaged is checked again in the next round, with what readers have added meanwhile.
	w.suspects = slices.Concat(damage, w.suspects[len(suspects):])
	w.mu.Unlock()
	if len(damage) > 0 {
		return fmt.Errorf("a consumer cannot read the remote log: %w", &damage[0])
	}
	return nil
}

// errHasBatch ends a scan at its first batch.
var errHasBatch = errors.New("the range has a batch")
