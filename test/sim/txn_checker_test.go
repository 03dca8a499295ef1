package sim

import (
	"encoding/binary"
	"slices"

	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/coordinator/txn"
	"github.com/stelelog/stele/internal/storage/log"
)

// An item is one record of the input.
type item struct {
	partition int32
	offset    int64
}

// epochAt returns the leader epoch that goes with an offset of the input.
func epochAt(offset int64) int32 { return int32(offset / 7) }

// outputOf returns the record that a transaction makes of an item.
func outputOf(serial int, it item) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint32([]byte{byte(it.partition)}, uint32(serial)),
		uint64(it.offset))
}

func readOutput(value []byte) (serial int, it item) {
	return int(binary.BigEndian.Uint32(value[1:])), item{int32(value[0]), int64(binary.BigEndian.Uint64(value[5:]))}
}

// A transaction holds the producer's view of a transaction and how much of it was consumed.
type transaction struct {
	serial       int
	by           txnProducer
	items        []item
	ends         map[int32]int64 // the offsets that it commits
	commits      bool            // the producer requested a commit
	acknowledged bool            // EndTxn succeeded
	read         int
}

// A reader is a read_committed consumer of one output partition.
type reader struct {
	*partition
	position int64
}

// read fetches once, filters aborted transactions as a client does, and compares the result with the log (P6).
func (r *reader) read() {
	if r.log == nil {
		return
	}
	batches, aborted := r.fetch(r.position, 100+r.w.rng.IntN(2000), true)
	for _, b := range batches {
		r.position = b.NextOffset()
		of := func(a log.AbortedTxn) bool { return a.ProducerID == b.ProducerID() && a.FirstOffset <= b.LastOffset() }
		if b.IsControl() {
			aborted = slices.DeleteFunc(aborted, of)
			continue
		}
		dropped := slices.ContainsFunc(aborted, of)
		replicated := r.entries[min(r.position, r.hw):r.hw]
		end := slices.IndexFunc(replicated, func(e entry) bool { return e.marker && e.producerID == b.ProducerID() })
		switch {
		case end < 0:
			r.w.fail("P6: offset %d of %v is read, and its transaction has no marker below the high watermark %d",
				b.BaseOffset(), r.name, r.hw)
		case replicated[end].commit == dropped:
			r.w.fail("P6: offset %d of %v is listed as aborted: %t, which contradicts its marker", b.BaseOffset(),
				r.name, dropped)
		case dropped:
			r.w.totals["readers: aborted batches dropped"]++
		default:
			for _, e := range entriesOf(b) {
				r.w.checkVisible(readOutput(e.value))
			}
		}
	}
}

// checkVisible checks that a consumed record was committed and is not a duplicate (P11).
func (w *pipeline) checkVisible(serial int, it item) {
	t := w.transactions[serial]
	if !t.commits {
		w.fail("P11: transaction %d is visible, and %+v never committed it", serial, t.by)
	}
	if first, twice := w.visible[it]; twice {
		w.fail("P11: %+v is in the output twice, by transactions %d and %d", it, first, serial)
	}
	w.visible[it] = serial
	t.read++
	w.totals["readers: records"]++
}

// checkFetched checks that a stable offset has its epoch and is not behind an acknowledged commit (P9).
func (w *pipeline) checkFetched(p group.FetchedPartition, acknowledged int64) {
	w.totals["offsets: fetched"]++
	if max(p.Offset, 0) < acknowledged || (p.Offset >= 0 && p.LeaderEpoch != epochAt(p.Offset)) {
		w.fail("P9: %+v is fetched after the commit of %d", p, acknowledged)
	}
}

// checkGroupLog follows __consumer_offsets to its high watermark: offsets never go back, and the coordinator shows
// those that the log has (P9); assignments are legal.
func (w *pipeline) checkGroupLog() {
	h, m := w.groups, &w.offsets
	if m.end == h.hw {
		return
	}
	for ; m.end < h.hw; m.end++ {
		m.apply(m.end, h.entries[m.end])
		w.assignments.apply(h.entries[m.end])
	}
	w.assignments.check()
	if !h.active {
		return
	}
	var shown [mostInputs]position
	for _, t := range h.shard.FetchCommitted(group.FetchRequest{Group: pipelineGroup, All: true}).Topics {
		for _, p := range t.Partitions {
			shown[p.Partition] = position{offset: p.Offset, epoch: p.LeaderEpoch}
		}
	}
	for p, got := range shown {
		if want := m.offsets[offsetKey{pipelineGroup, int32(p)}]; got.offset != want.offset ||
			got.epoch != want.epoch || got.offset < w.shown[p].offset {
			w.fail("P9: partition %d is at %+v after %+v; the log has %+v", p, got, w.shown[p], want)
		}
	}
	w.shown = shown
}

// checkFinal runs after faults end. All input must be in the output, transactions must be atomic (P11) and complete,
// and each partition must have one worker.
func (w *pipeline) checkFinal() {
	for _, r := range w.readers {
		if r.position != r.end() {
			w.fail("a transaction hangs: the reader of %v stands at %d of %d", r.name, r.position, r.end())
		}
	}
	for _, id := range w.txns.shard.List(w.now, txn.Filter{
		Duration: -1, States: []txn.State{txn.Ongoing, txn.PrepareCommit, txn.PrepareAbort},
	}) {
		w.fail("%s is still %v", id.ID, id.State)
	}
	for _, t := range w.transactions {
		if t.read != len(t.items) && (t.read > 0 || (t.commits && t.acknowledged)) {
			w.fail("P11: %d of the %d records of transaction %d are visible", t.read, len(t.items), t.serial)
		}
		if !t.acknowledged && t.read > 0 {
			w.totals["transactions: committed, and the producer never knew"]++
		} else if !t.acknowledged {
			w.totals["transactions: abandoned, and aborted"]++
		}
	}
	for p := range w.inputs {
		if owners := w.owners(p); len(owners) != 1 || w.shown[p].offset != w.inputEnd() {
			w.fail("partition %d has %d workers, and is committed to %d of %d", p, len(owners), w.shown[p].offset,
				w.inputEnd())
		}
	}
	if want := int(w.inputs) * int(w.inputEnd()); len(w.visible) != want {
		w.fail("P11: %d of %d records are in the output", len(w.visible), want)
	}
}

// owners returns the living processes that work on a partition.
func (w *pipeline) owners(p int32) (owners []*worker) {
	for _, k := range w.workers {
		if !k.dead && slices.Contains(k.owned, p) {
			owners = append(owners, k)
		}
	}
	return owners
}
