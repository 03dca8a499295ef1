package log

import (
	"errors"
	"io"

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
	// Find the first batch that reaches the log start offset.
	i := len(d.segs) - 1
	for i > 0 && d.segs[i].base > l.opened.localStart {
		i--
	}
	pos, err := d.states[i].offsets.Lookup(l.opened.localStart - d.segs[i].base)
	if err != nil {
		return err
	}
	r := segment.NewHeaderReader(d.segs[i].file, d.states[i].size)
	defer r.Close()
	b, err := r.Header(pos)
	for ; err == nil && b.LastOffset() < l.opened.localStart; b, err = r.Header(pos) {
		pos += int64(b.Length())
	}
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
		following, err := r.Header(pos + int64(b.Length()))
		if err != nil {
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
