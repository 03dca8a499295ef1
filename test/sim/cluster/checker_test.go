package cluster

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/test/sim/oracle"
)

// checker verifies the invariants on every replica of every partition.
type checker struct {
	w       *world
	truth   map[recordKey]known
	mirrors map[mirrorKey]*mirror
	buffer  []byte
}

// recordKey identifies a record that must be identical on all replicas (P4, P7).
type recordKey struct {
	partition *partitionState
	offset    int64
	epoch     int32
}

type known struct {
	id        uint64
	crc       uint32
	before    int64 // the offset and epoch of the record before it; -1 where the log began here
	beforeIn  int32
	broker    int
	begins    bool // the preceding record is unknown
	brokerRun int
}

// mirror is the checker's copy of a replica's log.
type mirror struct {
	open      map[int64][]entry // records of open transactions, by producer
	l         *process
	p         *replica.Partition
	start     int64 // the log start seen last
	startIn   int32 // a leader epoch in or after which it was set
	seenIn    int32 // leader epoch at the last check
	outOfSync bool  // it was outside the ISR at the last check
	entries   []entry
	role      int32 // last epoch in which it was checked as leader
}

type mirrorKey struct {
	l *process
	p *partitionState
}

type entry struct {
	offset int64
	id     uint64
	crc    uint32
	epoch  int32
	// control is set for a transaction marker, whose id is not unique.
	control bool
	// skipped is the number of offsets before offset that belong to the entry. Only a gap has any; see entriesOf.
	skipped int64
}

// evidence is a record that must not be lost, because it was acknowledged with acks=all or consumed.
type evidence struct {
	offset int64
	id     uint64
	// The record was committed in a leader epoch in [low, high].
	low, high int32
	what      string
	judgedIn  int32 // the leader epoch in which a leader was found to have it
}

func (v *evidence) record() oracle.Sought { return oracle.Sought{Offset: v.offset, ID: v.id} }

func newChecker(w *world) *checker {
	return &checker{w: w, truth: map[recordKey]known{}, mirrors: map[mirrorKey]*mirror{}}
}

// end returns the offset after the last record of the mirror.
func (m *mirror) end() int64 {
	if n := len(m.entries); n > 0 {
		return m.entries[n-1].offset + 1
	}
	return m.start
}

// at finds the record at offset.
func (m *mirror) at(offset int64) (entry, bool) {
	i, ok := slices.BinarySearchFunc(m.entries, offset, func(e entry, o int64) int { return int(e.offset - o) })
	if !ok {
		return entry{}, false
	}
	return m.entries[i], true
}

// check verifies the new records in all logs, or all records if whole is set.
func (j *checker) check(whole bool) error {
	for key := range j.mirrors {
		if key.l.h.now() != key.l || key.p.topic.deleted {
			delete(j.mirrors, key)
		}
	}
	if err := j.w.decided.follow(); err != nil {
		return err
	}
	type leading struct {
		m    *mirror
		p    *partitionState
		role *partitionstate.Role
		hw   int64
	}
	var leaders []leading
	for _, h := range j.w.hosts {
		l := h.now()
		if l == nil {
			continue
		}
		n := l.node.Load()
		if n == nil || n.Replicas() == nil {
			continue
		}
		for _, t := range j.w.decided.topics {
			if t.deleted {
				continue
			}
			for _, p := range t.partitions {
				one, err := n.Replicas().PartitionByID(t.id, p.id)
				if err != nil || one.Err() != nil {
					continue
				}
				l.observe(one, false)
				role := one.Role()
				if role.Kind == partitionstate.RoleElected && !j.w.tiers(p) {
					return fmt.Errorf("node %d waits for the store before it leads %s, which is not tiered", h.id, p)
				}
				m, pos, err := j.read(l, p, one, whole)
				if h.id == j.w.fragile && j.w.flipped(p.String(), err) {
					continue // the final check fails unless it is repaired by then
				}
				if err != nil {
					return fmt.Errorf("node %d, %s, %s in epoch %d: %w", h.id, p, role.Kind, role.LeaderEpoch, err)
				}
				if m != nil && l.ready.Load() && role.Kind == partitionstate.RoleLeader && one.Role() == role {
					leaders = append(leaders, leading{m, p, role, pos.HighWatermark})
				}
			}
		}
	}
	if err := j.w.decided.follow(); err != nil {
		return err
	}
	for _, x := range leaders {
		if err := x.p.checkRetention(); err != nil {
			return fmt.Errorf("%s: %w", x.p, err)
		}
		if err := j.leads(x.m, x.p, x.role, x.hw); err != nil {
			return fmt.Errorf("node %d, leader of %s in epoch %d: %w", x.m.l.h.id, x.p, x.role.LeaderEpoch, err)
		}
	}
	return nil
}

// read brings the mirror of a replica up to date. nil: the replica went away meanwhile.
func (j *checker) read(
	l *process, p *partitionState, one *replica.Partition, whole bool,
) (*mirror, partitionstate.Positions, error) {
	key := mirrorKey{l, p}
	m := j.mirrors[key]
	seenBefore := m != nil && m.p == one
	if !seenBefore {
		m = &mirror{l: l, p: one, role: -1, open: map[int64][]entry{}}
		j.mirrors[key] = m
	}
	pos := one.Positions()
	if !(pos.LogStart <= pos.HighWatermark && pos.LastStable <= pos.HighWatermark && pos.HighWatermark <= pos.End) {
		return nil, pos, fmt.Errorf("P2: %+v", pos)
	}
	// The other checks ignore records below the log start offset. Only inbox and the tiered topic ledger have
	// retention, and the share coordinator prunes its own topic.
	var limit, acknowledged int64
	for _, d := range j.w.deletions[topicPartition{p.topic.name, p.id}] {
		limit = max(limit, d.before)
		if in, _ := d.epochs.Latest(); d.acknowledged && !p.uncleanBetween(in.Epoch, p.leaderEpoch) {
			acknowledged = max(acknowledged, d.before)
		}
	}
	if j.w.tiers(p) && p.topic.kind.flush {
		p.retainedFrom = max(p.retainedFrom, pos.LogStart)
	} else if p.topic.kind == inboxKind {
		if err := j.w.inbox.checkKept(p, m.start, pos.LogStart); err != nil {
			return nil, pos, err
		}
	} else if pos.LogStart > limit && p.topic.name != shareTopic {
		return nil, pos, fmt.Errorf("the log starts at %d, but records were deleted only up to %d", pos.LogStart, limit)
	}
	if j.w.compacts(p) {
		if whole {
			return m, pos, j.readCompacted(p, one)
		}
		return m, pos, nil
	}
	tiered := j.w.tiers(p)
	if tiered {
		if err := j.w.remote.checkReplica(p, pos); err != nil {
			return nil, pos, err
		}
		// The mirror has the local records, which a rebuild from the remote tier replaces.
		pos.LogStart = pos.LocalLogStart
		if pos.LogStart < m.start {
			m.entries = m.entries[:0]
		}
	}
	start := m.start
	m.start = pos.LogStart
	// A replica outside the ISR can be emptied, return to a new leader's log start offset and catch up between two checks.
	if whole || (m.outOfSync && pos.LogStart < start) {
		m.entries = m.entries[:0]
	}
	m.outOfSync = !slices.Contains(p.isr, int32(l.h.id))
	// Keep the mirrored records unless the log was truncated, which changes the epoch at the last mirrored offset.
	had := len(m.entries)
	for n := len(m.entries); n > 0; n-- {
		last := m.entries[n-1]
		if last.offset < pos.End {
			raw, err := one.ReadLog(last.offset, j.space())
			if last.offset < pos.LogStart || (err == nil && same(raw, last, p.topic.kind != nil)) {
				break
			}
		}
		m.entries = m.entries[:n-1]
	}
	if len(m.entries) < had {
		j.w.coverage.hit("truncations of a replica")
	}
	// An empty log may accept a batch that starts below its start offset, and a truncated log may restart anywhere.
	// An empty follower returns to its leader's log start offset, and may have been elected since it was last seen.
	empty := len(m.entries) == 0 && pos.End >= start && start-pos.LogStart > 3 && j.w.eligible &&
		!p.uncleanBetween(m.startIn, p.leaderEpoch) && one.Role().Kind == partitionstate.RoleLeader &&
		(one.Role().LeaderEpoch == m.seenIn || pos.LogStart < acknowledged)
	if pos.LogStart != start && seenBefore { // use the replica's epoch, which may lag
		m.startIn = m.seenIn
	}
	m.seenIn = one.Role().LeaderEpoch
	if pos.LogStart < start && (len(m.entries) > 0 || empty) && !tiered {
		return nil, pos, fmt.Errorf("the log start has moved back from %d to %d, and nothing was cut", start,
			pos.LogStart)
	}
	j.w.coverage.excuseIf(pos.LogStart < start && !tiered, emptyLogMovedBack)
	if cut := slices.IndexFunc(m.entries, func(e entry) bool { return e.offset >= pos.LogStart }); cut > 0 {
		m.entries = append(m.entries[:0], m.entries[cut:]...)
	} else if cut < 0 {
		m.entries = m.entries[:0]
	}
	for {
		raw, err := one.ReadLog(max(m.end(), pos.LogStart), j.space())
		if err != nil {
			return nil, pos, nil // truncated, closed or moved meanwhile; retry later
		}
		if len(raw) == 0 {
			return m, pos, nil
		}
		if err := oracle.ReadBatches(raw, p.topic.kind != nil, func(b *oracle.Batch) error {
			m.noteAborts(p, b)
			return j.take(m, p, b)
		}); err != nil {
			return nil, pos, err
		}
	}
}

// noteAborts adds the records that b aborts to p.aborted.
func (m *mirror) noteAborts(p *partitionState, b *oracle.Batch) {
	if !b.Transactional || len(b.Records) == 0 {
		return
	}
	if !b.Control {
		for _, r := range b.Records {
			m.open[b.Producer] = append(m.open[b.Producer], entry{offset: r.Offset, id: r.ID})
		}
		return
	}
	for _, e := range m.open[b.Producer] {
		if e.offset < b.Base && binary.BigEndian.Uint16(b.Records[0].Key[2:]) == 0 { // higher ones are from an earlier read
			p.aborted = append(p.aborted, e.id)
		}
	}
	delete(m.open, b.Producer)
}

// readCompacted checks P1 and P4 on a log that has gaps and whose batches are rewritten.
func (j *checker) readCompacted(p *partitionState, one *replica.Partition) error {
	last := entry{offset: -1}
	for next := one.Positions().LogStart; ; {
		raw, err := one.ReadLog(next, j.space())
		if err != nil || len(raw) == 0 {
			return nil // an error means that the log was truncated, closed or moved meanwhile
		}
		err = oracle.ReadBatches(raw, p.topic.kind != nil, func(b *oracle.Batch) error {
			if b.Base > next || b.Last-b.Base >= int64(len(b.Records)) {
				j.w.coverage.hit("compaction: gaps read")
			}
			next = b.Last + 1
			p.noteGap(b)
			for _, r := range b.Records {
				at := recordKey{p, r.Offset, b.Epoch}
				if r.Offset <= last.offset || b.Epoch < last.epoch {
					return fmt.Errorf("P1: offset %d of epoch %d follows offset %d of epoch %d", r.Offset, b.Epoch,
						last.offset, last.epoch)
				}
				if old, seen := j.truth[at]; seen && old.id != r.ID {
					return fmt.Errorf("P4: offset %d of epoch %d holds record %x, not %x", r.Offset, b.Epoch, r.ID, old.id)
				}
				j.truth[at], last = known{id: r.ID}, entry{offset: r.Offset, epoch: b.Epoch}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
}

var errEnough = fmt.Errorf("enough")

// same reports whether the record is still there.
func same(raw []byte, e entry, ids bool) (is bool) {
	_ = oracle.ReadBatches(raw, ids, func(b *oracle.Batch) error {
		is = slices.Contains(entriesOf(b), e)
		return errEnough
	})
	return is
}

func (j *checker) space() []byte {
	if j.buffer == nil {
		j.buffer = make([]byte, 0, 64<<10)
	}
	return j.buffer[:0]
}

// take adds a batch to a mirror (P1) and compares it with the other replicas (P4, P7).
func (j *checker) take(m *mirror, p *partitionState, b *oracle.Batch) error {
	if b.IsGap() && j.w.mustLoseNothing(p) && len(p.uncleanIn) == 0 && !j.w.mirroring {
		return fmt.Errorf("offsets %d to %d are skipped, although nothing can have been lost", b.Base, b.Last)
	}
	p.noteBatch(b)
	if p.topic.kind == inboxKind {
		j.w.inbox.note(p, b)
	}
	for _, e := range entriesOf(b) {
		if e.offset < m.end() {
			continue // the batch began below the log start, or is known
		}
		k := known{
			id: e.id, crc: e.crc, before: -1, beforeIn: -1, broker: m.l.h.id, brokerRun: m.l.number,
			begins: len(m.entries) == 0,
		}
		if n := len(m.entries); n > 0 {
			last := m.entries[n-1]
			if e.epoch < last.epoch {
				return fmt.Errorf("P1: epoch %d at offset %d after epoch %d at offset %d", e.epoch, e.offset,
					last.epoch, last.offset)
			}
			if last.offset+1 != e.first() {
				return fmt.Errorf("P1: offset %d follows %d", e.first(), last.offset)
			}
			k.before, k.beforeIn = last.offset, last.epoch
		}
		at := recordKey{p, e.offset, e.epoch}
		old, seen := j.truth[at]
		switch {
		case !seen || (old.begins && !k.begins && old.id == k.id && old.crc == k.crc):
			j.truth[at] = k
		case old.id != k.id || old.crc != k.crc:
			return fmt.Errorf(
				"P4: offset %d of epoch %d holds record %x (batch %08x), and record %x (batch %08x) on node %d.%d",
				e.offset, e.epoch, k.id, k.crc, old.id, old.crc, old.broker, old.brokerRun)
		case !k.begins && !old.begins && (old.before != k.before || old.beforeIn != k.beforeIn):
			return fmt.Errorf("P4: before offset %d of epoch %d stands offset %d of epoch %d, and offset %d of epoch %d on node %d.%d",
				e.offset, e.epoch, k.before, k.beforeIn, old.before, old.beforeIn, old.broker, old.brokerRun)
		}
		m.entries = append(m.entries, e)
	}
	return nil
}

// leads checks that a leader is unique (P3), has all committed records (P5), and exposes only records that the ISR has
// (P6).
func (j *checker) leads(m *mirror, p *partitionState, role *partitionstate.Role, hw int64) error {
	if leader, ok := p.leaders[role.LeaderEpoch]; ok && int(leader) != m.l.h.id {
		return fmt.Errorf("P3: the controllers have made broker %d leader of that epoch", leader)
	} else if !ok {
		return nil // the checker has not replayed this epoch yet
	}
	losses := j.w.newJudge(p)
	for i := range p.evidence {
		if err := m.checkHas(losses, &p.evidence[i], role.LeaderEpoch, hw); err != nil {
			return err
		}
	}
	p.evidence = slices.DeleteFunc(p.evidence, func(e evidence) bool { return e.what == "" })
	if err := m.checkOffsetsAreNotReused(p); err != nil {
		return err
	}
	if role.LeaderEpoch != p.leaderEpoch || p.topic.deleted {
		return nil
	}
	for _, id := range p.isr {
		if int(id) == m.l.h.id || !slices.Contains(role.ISR, id) {
			continue
		}
		l := j.w.hosts[id-1].now()
		if l == nil || !l.ready.Load() {
			continue // may lack records until it has registered
		}
		one, err := l.node.Load().Replicas().PartitionByID(p.topic.id, p.id)
		if err != nil || one.Err() != nil {
			continue
		}
		before := one.Role()
		end := one.Positions().End
		if before.Kind != partitionstate.RoleFollower || before.LeaderEpoch != role.LeaderEpoch || one.Role() != before ||
			!slices.Contains(before.ISR, id) {
			continue
		}
		// After a loss, a leader may continue at the end of the remote log, and so have no local record below hw.
		// So may the leader of a mirror, at the log start offset of its source.
		mayHaveJumped := (!j.w.lossless && j.w.tiers(p)) || j.w.mirroring
		if end < hw && (!mayHaveJumped || m.start < hw) {
			return fmt.Errorf("P6: high watermark %d, and the log of broker %d, in sync by %v, ends at %d", hw, id,
				p.isr, end)
		}
		j.w.coverage.excuseIf(end < hw, leaderJumped)
	}
	return nil
}

// checkHas checks that a leader's log contains a committed record.
func (m *mirror) checkHas(losses *judge, v *evidence, epoch int32, hw int64) error {
	if v.judgedIn >= epoch || v.offset < m.start {
		return nil
	}
	e, ok := m.at(v.offset)
	if ok && e.id == v.id {
		if v.offset < hw {
			// It is committed in this epoch too: an unclean election before does not excuse its loss any more.
			v.low, v.high = max(v.low, epoch), max(v.high, epoch)
			v.judgedIn = epoch
		}
		return nil
	}
	if epoch <= v.high {
		return nil // an older leader, whose log may still be truncated
	}
	objection := losses.judgeLoss(v.record(), v.low)
	if objection == nil {
		losses.p.lost = append(losses.p.lost, *v)
		losses.w.coverage.hit("gaps: lost offsets watched for reuse")
		v.what = ""
		return nil
	}
	found := "nothing"
	if ok {
		found = fmt.Sprintf("record %x of epoch %d", e.id, e.epoch)
	}
	return fmt.Errorf(
		"P5: offset %d holds %s where record %x was %s in epoch %d; log start %d, end %d: %w",
		v.offset, found, v.id, v.what, v.low, m.start, m.end(), objection)
}
