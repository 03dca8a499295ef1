package tier

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// maxDamage bounds Manifest.Damaged and the damage that readers have reported. An audit finds the rest again.
const maxDamage = 64

// deleteReleased deletes the released objects that are due.
func (w *worker) deleteReleased() error {
	now := w.m.o.Now().UnixMilli()
	due := func(d Deletion) bool { return d.Due <= now }
	var keys []string
	for _, d := range w.owned.Pending {
		if due(d) {
			keys = append(keys, w.m.bucket.Key(w.id, d.Object))
		}
	}
	if len(keys) == 0 {
		return nil
	}
	if err := w.m.mayDelete(w.ctx); errors.Is(err, errNewWriter) {
		return nil
	} else if err != nil {
		return err
	}
	if err := w.m.uploads.acquire(w.ctx); err != nil {
		return err
	}
	err := w.m.bucket.deleteKeys(w.ctx, keys)
	w.m.uploads.release()
	if err != nil {
		return err
	}
	next := w.owned.next()
	next.Pending = slices.DeleteFunc(next.Pending, due)
	return w.commit(next)
}

// graceEnded reports whether the objects of a discarded remote log may be released.
func (w *worker) graceEnded(d Discarded) bool {
	return w.m.Settings().Grace.End(d.Time) <= w.m.o.Now().UnixMilli()
}

// auditDue reports whether the partition's objects should be listed. A listing waits while many deletions are pending,
// because it could add none.
func (w *worker) auditDue() bool {
	m := w.owned
	periodic := w.m.o.Now().UnixMilli()-m.Collected >= w.m.o.OrphanInterval.Milliseconds()
	return len(m.Pending) < maxPending/2 && (periodic || slices.ContainsFunc(m.Discarded, w.graceEnded))
}

// audit compares a listing of the partition's objects with the manifest. It repairs the objects that are missing, and
// releases those that nothing needs.
func (w *worker) audit() error {
	if err := w.m.writable(w.ctx); err != nil {
		return err
	}
	if err := w.m.uploads.acquire(w.ctx); err != nil {
		return err
	}
	defer w.m.uploads.release()
	next := w.owned.next()
	listed, err := w.m.bucket.list(w.ctx, w.id)
	if err != nil {
		return err
	}
	referenced, err := w.m.bucket.contents(w.ctx, w.id, next)
	if err != nil {
		return err
	}
	if damage := referenced.listedDamage(w.m.bucket, w.id, listed); len(damage) > 0 {
		// The repair comes first, because it may use objects that look like orphans.
		if err := w.mend(next, damage); err != nil {
			return err
		}
		next = w.owned.next()
		if referenced, err = w.m.bucket.contents(w.ctx, w.id, next); err != nil {
			return err
		}
	}
	if err := w.releaseOrphans(next, listed, referenced); err != nil {
		return err
	}
	w.m.forgetDefinition(w.id.TopicID) // the next round checks that the store still has it
	return w.commit(next)
}

// releaseOrphans releases the listed objects that next does not need. They need no minimum age. This leader has no upload
// in progress, an earlier one can no longer commit, and a later one claims the manifest before it uploads, which makes
// the commit of next fail.
func (w *worker) releaseOrphans(next *Manifest, listed listing, referenced contents) error {
	c, v, err := w.view()
	if err != nil {
		return err
	}
	v.Release()
	for _, d := range next.Pending {
		referenced.objects[d.Object] = true
	}
	needed, expired := []contents{referenced}, map[string]bool{}
	for _, d := range next.Discarded {
		saved, err := w.m.bucket.discardedContents(w.ctx, w.id, d)
		if err != nil {
			return err
		}
		if w.graceEnded(d) {
			maps.Copy(expired, saved.objects)
		} else {
			needed = append(needed, saved)
		}
	}
	next.Collected = w.m.o.Now().UnixMilli()
	for _, name := range slices.Sorted(maps.Keys(listed)) {
		_, uploader, parsed := parseObjectName(name)
		ofRemoteLog := strings.HasSuffix(name, segmentSuffix) || strings.HasSuffix(name, pageSuffix)
		mayBeOnlyCopy := parsed && uploader < next.KeepBelowEpoch
		orphan := expired[name] || (ofRemoteLog && !mayBeOnlyCopy)
		if orphan && !slices.ContainsFunc(needed, func(c contents) bool { return c.mayReference(name) }) {
			next.release(w.deletionDue(c), Entry{Object: name})
		} else if strings.HasSuffix(name, tmpSuffix) && !referenced.objects[name] {
			next.release(w.deletionDue(c), Entry{Object: name}) // left by a crash of a writer to a directory
		}
		if next.Collected == 0 {
			return nil // too many deletions are pending; the next listing continues
		}
	}
	next.Discarded = slices.DeleteFunc(next.Discarded, w.graceEnded)
	return nil
}

// discardedContents returns the objects of a discarded remote log, including its saved manifest.
func (b Bucket) discardedContents(ctx context.Context, p kafka.TopicIDPartition, d Discarded) (contents, error) {
	var saved Manifest
	c := contents{objects: map[string]bool{}}
	_, err := b.Read(ctx, b.Key(p, d.Object), &saved)
	if damaged(err) {
		// Any object with these offsets may belong to it.
		c.unreadable, err = []Damage{{From: d.From, To: d.To}}, nil
	} else if err == nil {
		c, err = b.contents(ctx, p, &saved)
	}
	c.objects[d.Object] = true
	return c, err
}

// newMender returns a mender for next that uploads from the view.
func (w *worker) newMender(next *Manifest, c log.Config, v *log.View) *mender {
	return &mender{
		ctx: w.ctx, bucket: w.m.bucket, id: w.id, next: next, epochs: v.Epochs, put: w.put, releaseAt: w.deletionDue(c),
		upload: func(r offsetRange) ([]Entry, error) { return w.uploadAgain(v, r) },
	}
}

// mend replaces the damaged entries of next where another copy exists, records the others in it, and commits it.
func (w *worker) mend(next *Manifest, damage []Damage) error {
	c, v, err := w.view()
	if err != nil {
		return err
	}
	defer v.Release()
	m := w.newMender(next, c, v)
	if err := m.mend(damage); err != nil {
		return err
	}
	before := w.owned.Damaged
	next.Damaged = slices.DeleteFunc(next.Damaged, func(old Damage) bool {
		return slices.ContainsFunc(damage, func(d Damage) bool { return d.Object == old.Object })
	})
	for _, d := range m.missing {
		if d.Object != "" && len(next.Damaged) < maxDamage {
			next.Damaged = append(next.Damaged, d)
		}
	}
	sameRange := func(a, b Damage) bool { return a.From == b.From && a.To == b.To && a.Object == b.Object }
	slices.SortFunc(next.Damaged, func(a, b Damage) int { return cmp.Compare(a.From, b.From) })
	unchanged := slices.Equal(next.Pages, w.owned.Pages) && slices.Equal(next.Entries, w.owned.Entries) &&
		slices.EqualFunc(next.Damaged, before, sameRange)
	if unchanged {
		return nil
	}
	if err := w.finishEntries(next, v); err != nil {
		return err
	}
	if err := w.commit(next); err != nil {
		return err
	}
	for _, r := range m.restored {
		w.record(ledger.RemoteLogRepaired, r, "the object was missing or corrupt, and another copy was found")
	}
	for _, d := range next.Damaged {
		if !slices.ContainsFunc(before, func(old Damage) bool { return sameRange(old, d) }) {
			w.record(ledger.RemoteObjectDamaged, offsetRange{d.From, d.To}, d.Cause)
		}
	}
	return nil
}

// uploadAgain uploads the offsets of r that are still local. It returns no entry unless they reach the end of r.
func (w *worker) uploadAgain(v *log.View, r offsetRange) (entries []Entry, err error) {
	var sealed *log.Sealed
	for from := max(r.from, v.LocalLogStartOffset); from < r.to; from = sealed.End {
		if sealed, err = v.SealedTo(from, r.to, sealed); err != nil || sealed == nil {
			return nil, w.localError(err)
		}
		object, err := w.uploadSealed(sealed)
		sealed.Release()
		if err != nil {
			return nil, err
		}
		entries = append(entries, object.entry)
	}
	return entries, nil
}

// recheckDamage tries again to repair what the manifest lists as damaged, and what readers have reported. An operator
// may have put an object back or run `stele tier repair`.
func (w *worker) recheckDamage() error {
	suspects := slices.Concat(w.takeSuspects(), w.owned.Damaged)
	if len(suspects) == 0 {
		return nil
	}
	if err := w.checkStillOwned(); err != nil {
		return err
	}
	damage, err := w.m.bucket.stillDamaged(w.ctx, w.id, w.owned, suspects)
	if err != nil {
		return err
	}
	next := w.owned.next()
	next.Damaged = nil
	return w.mend(next, damage)
}

// checkStillOwned returns ErrConflict, and gives up the claim, if someone else has changed the manifest.
func (w *worker) checkStillOwned() error {
	_, version, err := w.m.readManifest(w.ctx, w.id)
	if damaged(err) || (err == nil && version != w.version) {
		w.owned = nil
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
			continue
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
	if err != nil || e.Object != suspect.Object {
		return err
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
			return err
		case ok && unreadable == nil:
			unreadable = found
		case ok:
			unreadable.To = found.To
		}
	}
	if unreadable == nil {
		return nil
	}
	return unreadable
}

// suspect reports an object that a reader could not download, for the partition's goroutine to check and repair.
func (p *Partition) suspect(d Damage) {
	p.mu.Lock()
	defer p.mu.Unlock()
	known := func(other Damage) bool { return other.Object == d.Object }
	recorded := p.manifest != nil && slices.ContainsFunc(p.manifest.Damaged, known)
	if !recorded && len(p.suspects) < maxDamage && !slices.ContainsFunc(p.suspects, known) {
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
	w.suspects = slices.Concat(damage, w.suspects[len(suspects):])
	w.mu.Unlock()
	if len(damage) > 0 {
		return fmt.Errorf("a consumer cannot read the remote log: %w", &damage[0])
	}
	return nil
}
