package log

import (
	"errors"
	"fmt"
	"io"
	"math"
	"path/filepath"
	"slices"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/producer"
)

// Peer is another replica of a log.
type Peer struct {
	Name string // for messages
	// Read returns committed batches, starting with the first that ends at or above offset; the last may be partial.
	// removal is the peer's Removal if offset is below its end, and otherwise zero. The caller keeps the batches.
	Read func(offset int64) (batches []byte, removal Removal, err error)
}

// errCompactedDifferently means that a peer's valid batches are not the ones that were damaged.
var errCompactedDifferently = errors.New("its batches were compacted differently")

// ErrCleaning is returned by Repair while the log is being compacted.
var ErrCleaning = errors.New("the log is being compacted")

// Repair replaces the damaged batches of the segment at base with those of peers, concurrently with reads and appends.
// The new segment is verified, synced and swapped in like a compacted one. After an error, which says why each peer
// could not help, the log's records are unchanged. It does nothing if the segment is not damaged.
func (l *Log) Repair(base int64, peers []Peer) error {
	if !l.rewriting.TryLock() {
		return ErrCleaning
	}
	defer l.rewriting.Unlock()
	r, err := l.startRepair(base)
	if r == nil {
		return err
	}
	defer r.view.Release()
	if err := l.flushForRewrite(); err != nil {
		return err
	}
	err = r.splice(peers)
	if r.compacted && errors.Is(err, errCompactedDifferently) {
		for _, peer := range peers {
			failed := r.copyPrefix(peer)
			if failed == nil {
				return nil
			}
			err = fmt.Errorf("%w; copying the compacted section from %s: %w", err, peer.Name, failed)
		}
	}
	return err
}

// ReportUnrepaired emits EventUnrepaired for damage that Repair failed to repair.
func (l *Log) ReportUnrepaired(d Damage, cause error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.event(Event{Kind: EventUnrepaired, From: d.From, To: d.To, Cause: fmt.Sprintf("%s: %v. Start the other "+
		"replicas or restore the file from a backup; otherwise move consumers to offset %d, or give up the "+
		"batches with stele log salvage", l.path(logName(d.Base)), cause, d.To)})
}

// flushForRewrite flushes the log and saves its recovery point, above which recovery truncates at corruption and at gaps.
func (l *Log) flushForRewrite() error {
	if err := l.Flush(); err != nil {
		return err
	}
	return l.savePositionsNow()
}

func (l *Log) savePositionsNow() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.usable(); err != nil || l.o.SavePositions == nil {
		return err
	}
	if err := l.o.SavePositions(); err != nil {
		return l.diskError("write checkpoints", err)
	}
	return nil
}

// repairing is the state of one Repair call.
type repairing struct {
	l           *Log
	dir         string
	view        *View
	truncations int
	at          int // index of the damaged segment in view
	ranges      []damagedRange
	compacted   bool // this log or a peer may lack records that the other has
}

// startRepair seals the damaged segment if it is active. It returns nil if there is nothing to repair.
func (l *Log) startRepair(base int64) (*repairing, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.usable(); err != nil {
		return nil, err
	}
	at := l.list.find(base)
	ranges := l.list.segs[at].damagedRanges()
	if len(ranges) == 0 {
		return nil, nil
	}
	if at == len(l.list.segs)-1 {
		if err := l.roll(l.leo); err != nil {
			return nil, l.diskError("roll", err)
		}
	}
	return &repairing{
		l: l, dir: l.o.Dir, view: l.View(), truncations: l.truncations, at: at, ranges: ranges,
		compacted: l.config.Load().Cleanup.Compacts() || l.CompactedTo() > l.logStart,
	}, nil
}

// splice rewrites the segment from its intact batches and the peers' copies of the damaged ones.
func (r *repairing) splice(peers []Peer) error {
	// A dry run, so that retries do not rewrite the segment while no peer can help.
	for _, d := range r.ranges {
		if err := r.fill(d, peers, func(record.Batch) error { return nil }); err != nil {
			return err
		}
	}
	st := r.view.state(r.at)
	return r.rewrite(r.at, r.at+1, "its damaged batches were replaced", func(w *cleanedWriter) error {
		add, err := r.adder(w)
		if err != nil {
			return err
		}
		pos := int64(0)
		for _, d := range r.ranges {
			if err := r.scanLocal(r.at, pos, d.pos, add); err != nil {
				return err
			}
			if err := r.fill(d, peers, add); err != nil {
				return err
			}
			pos = d.end
		}
		return r.scanLocal(r.at, pos, st.size, add)
	}, nil)
}

// adder returns the function that appends a batch to the segment that replaces the damaged one.
func (r *repairing) adder(w *cleanedWriter) (func(record.Batch) error, error) {
	st := r.view.state(r.at)
	if !st.incomplete {
		w.state.txns = slices.Clone(st.txns) // the records stay the same
		return func(b record.Batch) error { return r.written(w.add(b, index.TxnEntry{}, false)) }, nil
	}
	// The index of aborted transactions was lost with the batches. Without it, read_committed would return their records.
	return r.indexingAdder(w)
}

// producersAtStart returns the producer state at the start of the segment.
func (r *repairing) producersAtStart() (producer.Table, error) {
	snapshot, err := r.view.ProducersAt(max(r.view.list.segs[r.at].base, r.view.LocalLogStartOffset), nil)
	if err != nil {
		return producer.Table{}, err
	}
	return producer.ParseSnapshot(snapshot)
}

// indexingAdder is an adder that builds a new index of aborted transactions from the batches.
func (r *repairing) indexingAdder(w *cleanedWriter) (func(record.Batch) error, error) {
	producers, err := r.producersAtStart()
	return func(b record.Batch) error {
		entry, aborted := producers.Appended(b, 0)
		producers.Replicated(b.NextOffset())
		return r.written(w.add(b, entry, aborted))
	}, err
}

// scanLocal calls fn with the batches in the bytes [pos, end) of segment i.
func (r *repairing) scanLocal(i int, pos, end int64, fn func(record.Batch) error) error {
	seg := r.view.list.segs[i]
	s := &batchScanner{file: seg.lent, pos: pos, end: end}
	for next := seg.base; ; {
		b, err := s.next()
		if err == io.EOF {
			return nil
		}
		if err == nil && (b.BaseOffset() < next || b.LastOffset() >= r.endOf(i)) {
			err = fmt.Errorf("%w: base offset %d is out of order", errTorn, b.BaseOffset())
		}
		if errors.Is(err, errTorn) {
			r.l.suspect(seg) // damaged since it was scrubbed
		}
		if err == nil {
			err = fn(b)
		}
		if err != nil {
			return err
		}
		next = b.NextOffset()
	}
}

// endOf returns the offset after segment i.
func (r *repairing) endOf(i int) int64 {
	if segs := r.view.list.segs; i+1 < len(segs) {
		return segs[i+1].base
	}
	return r.view.EndOffset
}

// read returns the valid batches that a peer has from offset, up to the first invalid one. There is at least one unless
// it fails. Equal offsets and leader epochs imply equal records, so a peer with another history is rejected.
func (r *repairing) read(peer Peer, offset int64) (batches []record.Batch, removal Removal, err error) {
	data, removal, err := peer.Read(offset)
	if err != nil {
		return nil, removal, err
	}
	err = fmt.Errorf("it has no committed batch at offset %d", offset)
	for b, invalid := range record.Batches(data) {
		if invalid == nil {
			invalid = b.VerifyCRC()
		}
		if invalid != nil {
			err = invalid
			break
		}
		if n := len(batches); b.LastOffset() < offset || n > 0 && b.BaseOffset() < batches[n-1].NextOffset() {
			// Either of the two batches may have the wrong base offset.
			batches, err = batches[:max(n-1, 0)], fmt.Errorf("its base offset %d is out of order", b.BaseOffset())
			break
		}
		if want, differs := epochDiffers(r.view.Epochs, r.view.LogStartOffset, b); differs {
			err = fmt.Errorf("its leader epoch at offset %d is %d, not %d",
				b.BaseOffset(), b.PartitionLeaderEpoch(), want)
			break
		}
		batches = append(batches, b)
	}
	if len(batches) > 0 {
		err = nil
	}
	return batches, removal, err
}

// filling is the progress of fill. The batches so far are provably the damaged ones if either property holds to the
// end.
type filling struct {
	next, pos int64
	dense     bool // they have a record at every offset
	same      bool // each has the CRC that is stored at its position in the damaged file
}

// fill calls add with the batches that d held, each from any peer that has it. Deleted records are left out.
func (r *repairing) fill(d damagedRange, peers []Peer, add func(record.Batch) error) error {
	f := filling{next: max(d.from, r.view.LogStartOffset), pos: d.pos, dense: true, same: true}
	if f.next >= d.to {
		return nil
	}
	if d.missing() && r.compacted {
		return errCompactedDifferently // nothing is left that shows which records this replica had kept
	}
	// In a compacted log, more bytes would be records that this replica has removed, perhaps with their tombstones.
	complete := func() bool {
		if r.compacted || !f.dense {
			return f.pos == d.end && (f.same || f.next == d.to)
		}
		return f.next == d.to
	}
	for !complete() {
		before, failed := f.next, errors.New("no other replica is online")
		for i, peer := range peers {
			batches, _, err := r.read(peer, f.next)
			for _, b := range batches {
				if complete() {
					break
				}
				if err = r.accept(&f, d, b); err != nil {
					break
				}
				if err := add(b); err != nil {
					return err
				}
			}
			if f.next > before {
				break
			}
			if err = fmt.Errorf("%s: %w", peer.Name, err); i > 0 {
				err = fmt.Errorf("%w; %w", failed, err)
			}
			failed = err
		}
		if f.next == before {
			return failed
		}
		if f.next == d.to && !complete() {
			return fmt.Errorf("another replica: %w", errCompactedDifferently)
		}
	}
	return nil
}

// accept advances f if b can be the next batch of d.
func (r *repairing) accept(f *filling, d damagedRange, b record.Batch) error {
	stored := make(record.Batch, record.HeaderSize)
	n, err := r.view.list.segs[r.at].lent.ReadAt(stored, f.pos)
	if err != nil && err != io.EOF {
		return err
	}
	straddles := f.pos == d.pos && d.from <= b.BaseOffset() && b.BaseOffset() < f.next // the log start offset
	dense := f.dense && (b.BaseOffset() == f.next || straddles) && b.Count() == b.LastOffsetDelta()+1
	same := f.same && n == len(stored) && stored.CRC() == b.CRC() && (b.BaseOffset() >= f.next || straddles)
	if !dense && !same || b.NextOffset() > d.to {
		return errCompactedDifferently
	}
	*f = filling{next: b.NextOffset(), pos: f.pos + int64(len(b)), dense: dense, same: same}
	return nil
}

// copyPrefix replaces the damaged segment, all before it and the whole compacted section with one peer's records.
// Replacing less could leave a value from one replica without the tombstone that the other has removed.
func (r *repairing) copyPrefix(peer Peer) error {
	v, segs := r.view, r.view.list.segs
	to := r.at + 1
	for compactedTo := r.l.CompactedTo(); to < len(segs) && segs[to].base < compactedTo; {
		to++
	}
	if to == len(segs) || segs[to].base > v.HighWatermark {
		return errors.New("this replica has not caught up")
	}
	end := segs[to].base
	var theirs Removal
	return r.rewrite(0, to, "the compacted section was copied from "+peer.Name, func(w *cleanedWriter) (err error) {
		var producers producer.Table
		i := 0
		// The segments keep their base offsets, so that each new file replaces the old one after a crash.
		reach := func(offset int64) (err error) {
			for ; err == nil && i+1 < to && segs[i+1].base <= offset; i++ {
				err = r.written(w.next(segs[i+1].base))
			}
			return err
		}
		theirs, err = r.scanPeer(peer, end, func(b record.Batch) error {
			if err := reach(b.BaseOffset()); err != nil {
				return err
			}
			if b.BaseOffset() < segs[i].base || b.LastOffset() >= segs[i+1].base {
				return fmt.Errorf("its batch at offset %d spans two segments", b.BaseOffset())
			}
			entry, aborted := producers.Appended(b, 0)
			producers.Replicated(b.NextOffset())
			return r.written(w.add(b, entry, aborted))
		})
		if err == nil {
			err = reach(end)
		}
		if err == nil {
			err = r.checkOpenTxns(&producers, to, end)
		}
		return err
	}, func() error {
		// The peer may have superseded records, which must be compacted before their tombstones expire.
		l := r.l
		l.cleanedTo.Store(-1)
		l.positionsUnsaved = true
		if err := l.savePositionsDue(); err != nil {
			return err
		}
		return l.saveRemoval(newRemoval(max(l.removal.End, min(theirs.End, end))))
	})
}

// scanPeer calls fn with a peer's batches from the log start offset up to end, and returns the peer's Removal.
func (r *repairing) scanPeer(peer Peer, end int64, fn func(record.Batch) error) (first Removal, err error) {
	start := r.view.LogStartOffset
	for next := start; next < end; {
		batches, removal, err := r.read(peer, next)
		if err != nil {
			return first, err
		}
		if next == start {
			first = removal
		} else if removal != first && removal.End > 0 {
			return first, errors.New("it removed tombstones during the copy")
		}
		for i, b := range batches {
			if b.BaseOffset() < next && next > start {
				return first, fmt.Errorf("its base offset %d is out of order", b.BaseOffset())
			}
			// The CRC does not cover the base offset, and no later batch confirms that this gap is real.
			if b.BaseOffset() > next && i == len(batches)-1 {
				again, _, err := r.read(peer, b.BaseOffset())
				if err != nil {
					return first, err
				}
				if again[0].BaseOffset() != b.BaseOffset() || again[0].CRC() != b.CRC() {
					return first, fmt.Errorf("its batch at offset %d is damaged or was compacted", b.BaseOffset())
				}
			}
			if b.BaseOffset() >= end {
				return first, nil
			}
			if err := fn(b); err != nil {
				return first, err
			}
			next = b.NextOffset()
		}
	}
	return first, nil
}

var errScanDone = errors.New("scan is complete")

// checkOpenTxns verifies that the segments from index from, which start at offset end, list each aborted transaction
// that is open in producers. They do not if this replica never had the transaction's records.
func (r *repairing) checkOpenTxns(producers *producer.Table, from int, end int64) error {
	for i := from; i < len(r.view.list.segs); i++ {
		st := r.view.state(i)
		err := r.scanLocal(i, 0, st.size, func(b record.Batch) error {
			if len(producers.Open) == 0 || producers.Open[0].First >= end {
				return errScanDone
			}
			want, aborted := producers.Appended(b, 0)
			producers.Replicated(b.NextOffset())
			if aborted && want.FirstOffset < end && !slices.ContainsFunc(st.txns, func(e index.TxnEntry) bool {
				return e.LastOffset == want.LastOffset && e.FirstOffset <= want.FirstOffset
			}) {
				return fmt.Errorf("it has yet to compact the aborted transaction at offset %d", want.FirstOffset)
			}
			return nil
		})
		if err == errScanDone {
			break
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// rewrite replaces the segments [from, to) with those that write produces. prepare, if not nil, is called under Log.mu
// just before the swap.
func (r *repairing) rewrite(from, to int, how string, write func(*cleanedWriter) error, prepare func() error) error {
	l, old := r.l, r.view.list.segs[from:to]
	size := int64(0)
	for _, s := range old {
		size += s.sealed.size
	}
	if _, err := l.o.space.Admit(int(size), l.o.Now); err != nil {
		return err
	}
	modified := l.now() // if the file was removed
	info, err := l.o.FS.Stat(filepath.Join(r.dir, logName(old[len(old)-1].base)))
	if err == nil {
		modified = info.ModTime()
	} else if !isNotExist(err) {
		return err
	}
	w := &cleanedWriter{l: l, dir: r.dir, limit: math.MaxInt32}
	defer w.close()
	if err = r.written(w.next(old[0].base)); err == nil {
		err = write(w)
	}
	if err == nil {
		err = r.written(w.finish(modified))
	}
	if err == nil {
		err = r.swap(old, w, how, prepare)
	}
	if err != nil {
		l.dropCleaned()
	}
	return err
}

func (r *repairing) swap(old []*segment, w *cleanedWriter, how string, prepare func() error) error {
	l := r.l
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.usable(); err != nil {
		return err
	}
	at := l.indexOfSealed(old)
	if at < 0 || l.truncations != r.truncations || l.o.Dir != r.dir {
		return errSegmentChanged
	}
	l.repaired.Store(true)
	if prepare != nil {
		if err := prepare(); err != nil {
			return err
		}
	}
	if err := l.replaceSegments(at, old, w.done); err != nil {
		return err
	}
	for _, s := range old {
		if ranges := s.damagedRanges(); len(ranges) > 0 {
			l.event(Event{Kind: EventRepaired, From: ranges[0].from, To: ranges[len(ranges)-1].to,
				Cause: l.path(logName(s.base)) + ": " + how})
		}
	}
	return nil
}

// written classifies an error of writing the new segments, like diskError. It returns nil for nil.
func (r *repairing) written(err error) error {
	if err == nil {
		return nil
	}
	r.l.mu.Lock()
	defer r.l.mu.Unlock()
	if unusable := r.l.usable(); unusable != nil {
		return unusable
	}
	if r.l.o.Dir != r.dir { // moved to another log directory, and about to be closed
		return ErrClosed
	}
	return r.l.diskError("repair", err)
}
