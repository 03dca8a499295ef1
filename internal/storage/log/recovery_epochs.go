package log

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"sort"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/segment"
)

// readEpochs loads the leader epoch checkpoint. A corrupt file is renamed and kept for diagnosis.
func (d *loader) readEpochs(segments int) error {
	l := d.l
	path := l.path(leaderepoch.CheckpointName)
	c, err := leaderepoch.Read(l.o.FS, path)
	var bad *leaderepoch.CorruptError
	switch {
	case err == nil && c.Len() > 0:
		l.epochs.loaded(c)
		d.checkpoint = c
		return nil
	case err == nil || isNotExist(err):
		// A new log has no checkpoint yet. Any other may have lost it, or its unsynced content.
		if segments > 0 {
			d.rebuildEpochs = true
			l.epochs.forgetFile()
		}
		return nil
	case !errors.As(err, &bad):
		// An I/O error says nothing about the file's content, so it must not be replaced.
		return err
	}
	if err := keepCorrupt(l.o.FS, path, l.now()); err != nil {
		return err
	}
	d.rebuildEpochs = true
	l.epochs.forgetFile()
	l.event(Event{Kind: EventRebuilt, Cause: err.Error()})
	return nil
}

// coverEpochs rebuilds the epoch cache if it does not cover the first batch. That happens if the cache was truncated to
// a log start offset that a crash then lost.
func (d *loader) coverEpochs() error {
	l := d.l
	if len(d.segs) == 0 || d.states[0].size == 0 {
		return nil
	}
	b, following, err := d.headerFrom(l.opened.localStart)
	if err == io.EOF || errors.Is(err, segment.ErrTorn) { // a damaged header is for the scrub to repair
		return nil
	}
	if err != nil {
		return err
	}
	first := max(b.BaseOffset(), l.opened.localStart)
	cached, covered := l.epochs.cache.ForOffset(first)
	agrees := covered && cached == b.PartitionLeaderEpoch()
	if b.PartitionLeaderEpoch() < 0 || agrees {
		return nil
	}
	// Unless the following batch contradicts the cache too, it is the header that is damaged.
	if covered {
		if following == nil {
			// There is no second batch to ask, so the cache is trusted.
			return nil
		}
		if _, differs := segment.EpochDiffers(l.epochs.cache, l.opened.localStart, following); !differs {
			return nil
		}
	}
	l.event(Event{
		Kind: EventRebuilt, From: first, To: l.leo,
		Cause: leaderepoch.CheckpointName + ": does not cover the first batch",
	})
	l.epochs.set(leaderepoch.Cache{})
	return d.scanEpochs(len(d.segs))
}

// checkLastEpoch corrects the epoch cache if the last two batches agree on another leader epoch than it has for them. The
// checkpoint has no checksum, and a flipped bit in it can leave a valid file. With a last epoch that is too high, the
// replica would win an election against more complete ones, and could not append what its leader sends. A wrong entry
// further back does less harm, and is left to the scrub; see correctEpochs.
func (d *loader) checkLastEpoch() error {
	l := d.l
	last, found, err := d.batchAt(l.leo - 1)
	if err != nil || !found {
		return err
	}
	cached, differs := segment.EpochDiffers(l.epochs.cache, l.opened.localStart, last)
	if !differs {
		return nil
	}
	previous, found, err := d.batchAt(last.BaseOffset() - 1)
	if err != nil || !found {
		return err // there is no second batch to ask, so the cache is trusted
	}
	_, previousDiffers := segment.EpochDiffers(l.epochs.cache, l.opened.localStart, previous)
	if !previousDiffers || previous.PartitionLeaderEpoch() != last.PartitionLeaderEpoch() {
		return nil // the header may be the damaged one, which the scrub decides with another replica
	}
	// Only the wrong entry is replaced. A scan of all headers could fail on, or believe, an older one that is damaged.
	wrong, _ := l.epochs.cache.TruncateFromEnd(l.leo).Latest()
	start, err := d.findEpochStart(wrong.StartOffset, previous)
	if err != nil {
		return err
	}
	l.epochs.set(l.epochs.cache.TruncateFromEnd(start))
	if _, err := l.epochs.assign(last.PartitionLeaderEpoch(), start); err != nil {
		return err
	}
	d.rebuildEpochs = true // so that the file is written
	l.event(Event{
		Kind: EventRebuilt, From: start, To: l.leo,
		Cause: fmt.Sprintf("%s: has leader epoch %d for the last batches, which have %d", leaderepoch.CheckpointName,
			cached, last.PartitionLeaderEpoch()),
	})
	return nil
}

// findEpochStart returns the offset at which the leader epoch of the batch known begins, which is not below from. Damaged
// headers can make the result too high, which the scrub then corrects.
func (d *loader) findEpochStart(from int64, known record.Batch) (start int64, err error) {
	hasEpoch := func(offset int64) bool {
		header, _, failed := d.headerFrom(offset)
		if failed != nil && failed != io.EOF && !errors.Is(failed, segment.ErrTorn) {
			err = failed
		}
		return failed == nil && header.PartitionLeaderEpoch() == known.PartitionLeaderEpoch()
	}
	first := max(from, d.l.opened.localStart)
	if hasEpoch(first) {
		// The entry has the right start, which may be in the remote tier or in a gap that compaction has left.
		return from, err
	}
	skipped := sort.Search(int(known.BaseOffset()-first), func(i int) bool { return hasEpoch(first + int64(i)) })
	return first + int64(skipped), err
}

// batchAt returns the header of the batch that contains offset. found is false if that offset was deleted or compacted, or
// if a damaged header hides it.
func (d *loader) batchAt(offset int64) (header record.Batch, found bool, err error) {
	if offset < d.l.opened.localStart {
		return nil, false, nil
	}
	header, _, err = d.headerFrom(offset)
	if err == io.EOF || errors.Is(err, segment.ErrTorn) {
		return nil, false, nil
	}
	return header, err == nil && header.BaseOffset() <= offset, err
}

// headerFrom returns the header of the first batch that reaches offset, in the segment for that offset, and the header
// that follows it there, or nil. It returns io.EOF if the segment has no such batch.
func (d *loader) headerFrom(offset int64) (header, following record.Batch, err error) {
	i := len(d.segs) - 1
	for i > 0 && d.segs[i].base > offset {
		i--
	}
	pos, err := d.states[i].offsets.Lookup(offset - d.segs[i].base)
	if err != nil {
		return nil, nil, err
	}
	r := segment.NewHeaderReader(d.segs[i].file, d.states[i].size)
	defer r.Close()
	b, err := r.Header(pos)
	for ; err == nil && b.LastOffset() < offset; b, err = r.Header(pos) {
		pos += int64(b.Length())
	}
	if err != nil {
		return nil, nil, err
	}
	header = slices.Clone(b) // the reader reuses its buffer
	if b, err := r.Header(pos + int64(header.Length())); err == nil {
		following = slices.Clone(b)
	}
	return header, following, nil
}

// scanEpochs rebuilds the epoch cache from the headers of the first n segments.
func (d *loader) scanEpochs(n int) error {
	l := d.l
	for i := range n {
		if d.belowStart(i) {
			// Deleted records need no epochs, and their segment may be torn.
			continue
		}
		r := segment.NewHeaderReader(d.segs[i].file, d.states[i].size)
		for pos := int64(0); ; {
			b, err := r.Header(pos)
			if err == io.EOF {
				break
			}
			if err == nil {
				err = l.assignScanned(b)
			}
			if err != nil {
				r.Close()
				return unreadable(l.o.Dir, d.segs[i], pos, err)
			}
			pos += int64(b.Length())
		}
		r.Close()
	}
	return nil
}

// assignScanned adds a scanned batch's leader epoch to the cache.
func (l *Log) assignScanned(b record.Batch) error {
	epoch := b.PartitionLeaderEpoch()
	if epoch <= l.epochs.latest() {
		// The batch has no epoch, or the checkpoint already covers it.
		return nil
	}
	_, err := l.epochs.assign(epoch, b.BaseOffset())
	return err
}
