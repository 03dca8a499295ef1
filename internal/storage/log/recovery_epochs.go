package log

import (
	"errors"
	"io"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// readEpochs loads the leader epoch checkpoint. A corrupt file is renamed and kept for diagnosis.
func (d *loader) readEpochs(haveData bool) error {
	l := d.l
	path := l.path(epoch.CheckpointName)
	c, err := epoch.Read(l.o.FS, path)
	var bad *epoch.CorruptError
	switch {
	case err == nil && c.Len() > 0:
		l.epochs, d.checkpoint, l.epochsSaved = c, c, &c
		return nil
	case err == nil || isNotExist(err):
		d.rebuildEpochs, l.epochsStale = haveData, haveData // a new log has no checkpoint yet
		if !haveData {
			l.epochsSaved = &epoch.Cache{}
		}
		return nil
	case !errors.As(err, &bad):
		return err
	}
	if err := keepCorrupt(l.o.FS, path, l.now()); err != nil {
		return err
	}
	d.rebuildEpochs, l.epochsStale = true, true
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
	i := len(d.segs) - 1
	for i > 0 && d.segs[i].base > l.loadStart {
		i--
	}
	pos, err := d.states[i].offsets.Lookup(l.loadStart - d.segs[i].base)
	if err != nil {
		return err
	}
	r := newHeaderReader(d.segs[i].file, d.states[i].size)
	defer r.close()
	b, err := r.header(pos)
	for ; err == nil && b.LastOffset() < l.loadStart; b, err = r.header(pos) {
		pos += int64(b.Length())
	}
	if err == io.EOF || errors.Is(err, errTorn) { // a damaged header is for the scrub to repair
		return nil
	}
	if err != nil {
		return err
	}
	first := max(b.BaseOffset(), l.loadStart)
	if e, ok := l.epochs.ForOffset(first); b.PartitionLeaderEpoch() < 0 || ok && e == b.PartitionLeaderEpoch() {
		return nil
	}
	// Unless the following batch contradicts the cache too, it is the header that is damaged.
	if _, covered := l.epochs.ForOffset(first); covered {
		following, err := r.header(pos + int64(b.Length()))
		if err != nil {
			return nil
		}
		if _, differs := epochDiffers(l.epochs, l.loadStart, following); !differs {
			return nil
		}
	}
	l.event(Event{
		Kind: EventRebuilt, From: first, To: l.leo, Cause: epoch.CheckpointName + ": does not cover the first batch",
	})
	l.epochs, l.epochsStale = epoch.Cache{}, true
	return d.scanEpochs(len(d.segs))
}

// scanEpochs rebuilds the epoch cache from the headers of the first n segments.
func (d *loader) scanEpochs(n int) error {
	l := d.l
	for i := range n {
		if d.belowStart(i) {
			continue
		}
		r := newHeaderReader(d.segs[i].file, d.states[i].size)
		for pos := int64(0); ; {
			b, err := r.header(pos)
			if err == io.EOF {
				break
			}
			if err == nil {
				err = l.assignScanned(b)
			}
			if err != nil {
				r.close()
				return unreadable(l.o.Dir, d.segs[i], pos, err)
			}
			pos += int64(b.Length())
		}
		r.close()
	}
	return nil
}

// assignScanned adds a scanned batch's leader epoch to the cache.
func (l *Log) assignScanned(b record.Batch) error {
	e := b.PartitionLeaderEpoch()
	if last, ok := l.epochs.Latest(); e < 0 || ok && last.Epoch >= e {
		return nil
	}
	next, changed, err := l.epochs.Assign(e, b.BaseOffset())
	l.epochs, l.epochsStale = next, l.epochsStale || changed
	return err
}
