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
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/producer"
	"github.com/stelelog/stele/internal/storage/segment"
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
	if !l.compaction.rewriting.TryLock() {
		// The cleaner writes files with the same names.
		return ErrCleaning
	}
	defer l.compaction.rewriting.Unlock()
	r, err := l.startRepair(base)
	if r == nil {
		return err
	}
	defer r.view.Release()
	if err := l.flushForRewrite(); err != nil {
		return err
	}
	if err := r.repairMissingEpochs(peers); err != nil {
		return err
	}
	if err := r.correctEpochs(peers); err != nil {
		return err
	}
	err = r.splice(peers)
	if r.compacted && errors.Is(err, errCompactedDifferently) {
		// No peer has exactly the damaged batches any more. The fallback replaces everything that may have been
		// compacted.
		for _, peer := range peers {
			failed := r.copyPrefix(peer, l.CompactedTo())
			if removalEnd := r.view.Removal.End; failed != nil && r.segmentsBelow(removalEnd) < r.segmentsBelow(l.CompactedTo()) {
				// The peer may be damaged at a later offset, and may be waiting for this replica in turn.
				failed = r.copyPrefix(peer, removalEnd)
			}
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
	advice := fmt.Sprintf("Start the other replicas or restore the file from a backup; otherwise move consumers to "+
		"offset %d, or give up the batches with stele log salvage", d.To)
	v := l.View()
	defer v.Release()
	// A leader that was elected after a full outage may be the only replica that ever had some of the damaged records.
	// Its followers then stop at the damage, and a salvage would also give up the part of it that they have intact.
	if d.To > v.HighWatermark {
		advice += fmt.Sprintf(". If this broker leads the partition and its followers are stuck, stop it and run "+
			"`stele partition elect --unclean`, which keeps their records; those from offset %d on are not known "+
			"to be committed", v.HighWatermark)
	}
	l.event(Event{Kind: EventUnrepaired, From: d.From, To: d.To,
		Cause: fmt.Sprintf("%s: %v. %s", l.path(segment.LogName(d.Base)), cause, advice)})
}

// flushForRewrite flushes the log and saves its recovery point, above which recovery truncates at corruption and at
// gaps.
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
	epochs      leaderepoch.Cache // what the peers' batches must agree with
	compacted   bool              // this log or a peer may lack records that the other has
}

// startRepair seals the active segment if the repair may replace it. It returns nil if there is nothing to repair.
func (l *Log) startRepair(base int64) (*repairing, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.usable(); err != nil {
		return nil, err
	}
	at := l.list.find(base)
	ranges := l.list.segs[at].damagedRanges()
	if len(ranges) == 0 {
		// The segment was repaired, truncated or deleted since the caller saw its damage.
		return nil, nil
	}
	activeIsDamaged := at == len(l.list.segs)-1
	// A new replica rolls at other offsets than its leader, so the section that the leader has compacted may end in the
	// replica's active segment. copyPrefix must replace that whole section.
	activeIsCompacted := l.list.last().base < l.compaction.removal.End && !l.isUnfinishedCopy()
	if activeIsDamaged || activeIsCompacted {
		// Only a sealed segment can be swapped while appends continue, and an idle log never rolls by itself.
		if err := l.roll(l.leo); err != nil {
			return nil, l.diskError("roll", err)
		}
	}
	view := l.View()
	return &repairing{
		l: l, dir: l.o.Dir, view: view, truncations: l.truncations, at: at, ranges: ranges, epochs: view.Epochs,
		compacted: view.compaction().MayHaveGaps(l.logStart),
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
	if st.contents != batchesLost {
		w.state.txns = slices.Clone(st.txns) // the records stay the same
		return func(b record.Batch) error { return r.written(w.add(b, index.TxnEntry{}, false)) }, nil
	}
	// The index of aborted transactions was lost with the batches. Without it, read_committed would return their
	// records.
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
	s := &segment.BatchScanner{File: seg.lent, Pos: pos, End: end}
	for next := seg.base; ; {
		b, err := s.Next()
		if err == io.EOF {
			return nil
		}
		if err == nil {
			// The CRC does not cover the base offset, and a wrong one must not be copied into the new segment.
			if b.BaseOffset() < next || b.LastOffset() >= r.endOf(i) {
				err = fmt.Errorf("%w: base offset %d is out of order", segment.ErrTorn, b.BaseOffset())
			}
		}
		if errors.Is(err, segment.ErrTorn) {
			r.l.damage.suspect(seg) // damaged since it was scrubbed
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
			// The peer's copy is damaged here too.
			err = invalid
			break
		}
		n := len(batches)
		overlapsPrevious := n > 0 && b.BaseOffset() < batches[n-1].NextOffset()
		if b.LastOffset() < offset || overlapsPrevious {
			// Either of the two batches may have the wrong base offset.
			batches = batches[:max(n-1, 0)]
			err = fmt.Errorf("its base offset %d is out of order", b.BaseOffset())
			break
		}
		if want, differs := segment.EpochDiffers(r.epochs, r.view.LogStartOffset, b); differs {
			err = fmt.Errorf("its leader epoch at offset %d is %d, not %d", b.BaseOffset(), b.PartitionLeaderEpoch(), want)
			break
		}
		batches = append(batches, b)
	}
	if len(batches) > 0 {
		// The valid prefix is progress. Another peer may have what follows.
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
		return nil // all damaged records are below the log start offset
	}
	if d.missing() && r.compacted {
		return errCompactedDifferently // nothing is left that shows which records this replica had kept
	}
	for !r.isFilled(&f, d) {
		if err := r.fillFromAny(&f, d, peers, add); err != nil {
			return err
		}
		if f.next == d.to && !r.isFilled(&f, d) {
			// The offsets are used up, but the batches have another size than the damaged ones.
			return fmt.Errorf("another replica: %w", errCompactedDifferently)
		}
	}
	return nil
}

// isFilled reports whether the batches of f are all that d held.
func (r *repairing) isFilled(f *filling, d damagedRange) bool {
	if f.dense && !r.compacted {
		// Every offset has its record, so none can be missing or extra.
		return f.next == d.to
	}
	// In a compacted log, more bytes would be records that this replica has removed, perhaps with their tombstones. If
	// the CRCs were the same, the range may end with a gap.
	return f.pos == d.end && (f.same || f.next == d.to)
}

// fillFromAny advances f by one response of the first peer that has the next batch. If none has, the error says why for
// each.
func (r *repairing) fillFromAny(f *filling, d damagedRange, peers []Peer, add func(record.Batch) error) error {
	before := f.next
	failures := errors.New("no other replica is online")
	for i, peer := range peers {
		batches, _, refusal := r.read(peer, f.next)
		for _, b := range batches {
			if r.isFilled(f, d) {
				break // the response continues beyond the damage
			}
			if refusal = r.accept(f, d, b); refusal != nil {
				break
			}
			if err := add(b); err != nil {
				return err
			}
		}
		if f.next > before {
			return nil
		}
		refusal = fmt.Errorf("%s: %w", peer.Name, refusal)
		if i == 0 {
			failures = refusal
		} else {
			failures = fmt.Errorf("%w; %w", failures, refusal)
		}
	}
	return failures
}

// accept advances f if b can be the next batch of d.
func (r *repairing) accept(f *filling, d damagedRange, b record.Batch) error {
	stored := make(record.Batch, record.HeaderSize)
	n, err := r.view.list.segs[r.at].lent.ReadAt(stored, f.pos)
	if err != nil && err != io.EOF {
		return err
	}
	// The first batch may begin below the log start offset, from which it was requested.
	straddlesStart := f.pos == d.pos && d.from <= b.BaseOffset() && b.BaseOffset() < f.next
	followsDirectly := b.BaseOffset() == f.next || straddlesStart
	follows := b.BaseOffset() >= f.next || straddlesStart
	hasEveryOffset := b.Count() == b.LastOffsetDelta()+1
	hasStoredCRC := n == len(stored) && stored.CRC() == b.CRC()

	dense := f.dense && followsDirectly && hasEveryOffset
	same := f.same && follows && hasStoredCRC
	proven := dense || same
	if !proven || b.NextOffset() > d.to {
		return errCompactedDifferently
	}
	*f = filling{next: b.NextOffset(), pos: f.pos + int64(len(b)), dense: dense, same: same}
	return nil
}

// segmentsBelow counts the segments that start below offset, or else those up to and including the damaged segment.
func (r *repairing) segmentsBelow(offset int64) int {
	return max(r.at, r.view.list.find(offset-1)) + 1
}

// hasIntactRecords reports whether this replica can still read a record of the offsets [from, to).
func (r *repairing) hasIntactRecords(from, to int64) bool {
	for offset := max(from, r.view.LogStartOffset); offset < to; {
		i := r.view.list.find(offset)
		_, damaged := r.view.list.segs[i].unreadableAround(offset)
		b, found, err := r.view.locate(i, offset)
		switch {
		case damaged != nil && damaged.from <= offset:
			offset = damaged.to
		case err != nil:
			return true // the repair is tried again when the scrub has found the extent of this damage
		case !found:
			offset = r.endOf(i)
		case b.empty || b.control:
			offset = b.last + 1
		default:
			return b.base < to
		}
	}
	return false
}

// copyPrefix replaces the damaged segment, all before it and those that start below the offset until with one peer's records.
// until is at least the end of this log's Removal. Replacing less could bring back a value whose tombstone is gone.
func (r *repairing) copyPrefix(peer Peer, until int64) error {
	v, segs := r.view, r.view.list.segs
	to := r.segmentsBelow(until)
	if to == len(segs) || segs[to].base > v.HighWatermark {
		// Peers serve only committed records, and the active segment cannot be replaced.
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
				// The replicas rolled their segments at different offsets, and a batch cannot be split.
				return fmt.Errorf("its batch at offset %d spans two segments", b.BaseOffset())
			}
			if b.IsSalvaged() && r.hasIntactRecords(b.BaseOffset(), b.NextOffset()) {
				return fmt.Errorf("it has given up offsets %d to %d, where this replica has records", b.BaseOffset(), b.LastOffset())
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
		l.compaction.cleanedTo.Store(-1)
		l.durable.checkpointsChanged()
		if err := l.savePositionsDue(); err != nil {
			return err
		}
		removal := newRemoval(max(l.compaction.removal.End, min(theirs.End, end)))
		// The peer may have compacted further than this replica, up to the last stable offset.
		return l.saveCompaction(removal, v.LastStableOffset)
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
			// The batches copied so far may have a value whose tombstone the later ones lack.
			return first, errors.New("it removed tombstones during the copy")
		}
		for i, b := range batches {
			// Only the first batch may begin below the requested offset, which is then the log start offset.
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
				// The response continues beyond the section that is being replaced.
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
				// Every transaction that began in the copied section has ended.
				return errScanDone
			}
			want, aborted := producers.Appended(b, 0)
			producers.Replicated(b.NextOffset())
			if !aborted || want.FirstOffset >= end {
				// Only aborted transactions with records in the copied section matter here.
				return nil
			}
			isIndexed := slices.ContainsFunc(st.txns, func(e index.TxnEntry) bool {
				return e.LastOffset == want.LastOffset && e.FirstOffset <= want.FirstOffset
			})
			if !isIndexed {
				// read_committed would return the copied records of this transaction.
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
	// Retention uses the modification time of a segment without timestamps, so the new file keeps it.
	modified := l.now() // if the file was removed
	info, err := l.o.FS.Stat(filepath.Join(r.dir, segment.LogName(old[len(old)-1].base)))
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

func (r *repairing) swap(old []*logSegment, w *cleanedWriter, how string, prepare func() error) error {
	l := r.l
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.usable(); err != nil {
		return err
	}
	at := l.indexOfSealed(old)
	if at < 0 || l.truncations != r.truncations || l.o.Dir != r.dir {
		// The new segments were written without the lock, from records that may no longer be the log's.
		return errSegmentChanged
	}
	l.damage.repaired.Store(true)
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
				Cause: l.path(segment.LogName(s.base)) + ": " + how})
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
