package share

import "time"

// A LogBatch describes a record batch in the log.
type LogBatch struct {
	First, Last int64
	// Skip is set for a batch without deliverable records: a control batch, an empty one, or an aborted one under
	// read_committed.
	Skip bool
}

// A Claim is a member's request for records.
type Claim struct {
	Member     string
	MaxRecords int64
	// Exact makes MaxRecords a strict limit (record_limit, KIP-1206). Otherwise the last batch is acquired whole,
	// up to maxInFlight.
	Exact bool
	// BatchSize, if positive, ends an acquired range at the first batch boundary after this many offsets.
	BatchSize int64
}

// maxInFlight limits the offsets in flight when a batch is acquired beyond Limits.RecordLocks. Even with a range for
// each offset and a gap after each, the state then fits in a record of 1 MB.
const maxInFlight = 20_000

// room returns how many more offsets may be in flight. Offsets that never held a deliverable record do not count.
func (p *Partition) room() int64 {
	room := p.Limits.RecordLocks
	for i := range p.runs {
		if r := &p.runs[i]; r.State != Archived || r.Count > 0 {
			room -= r.Len()
		}
	}
	return room
}

// Next returns the offset at which to read the log for up to maxRecords records, and the number of offsets worth
// reading. span is 0 if no record can be acquired, even if the log grows.
func (p *Partition) Next(maxRecords int64) (from, span int64) {
	found := int64(0)
	// include adds up to n offsets from first on, unless that would send too many records that cannot be acquired.
	include := func(first, n int64) {
		if found == 0 {
			from = first
		}
		if n = min(n, maxRecords-found, p.WindowEnd()-first); n > 0 && first-from-found <= maxRecords {
			found += n
			span = first + n - from
		}
	}
	for i := 0; i < len(p.runs) && found < maxRecords; i++ {
		if r := &p.runs[i]; r.State == Available {
			include(r.First, r.Len())
		}
	}
	if found < maxRecords {
		include(p.end, p.room())
	}
	return from, span
}

// Acquire locks available records for a member and returns them. batches are the consecutive batches that a read of the
// log at offset from, a result of Next, has returned. Offsets without a deliverable record are archived.
func (p *Partition) Acquire(now time.Time, c Claim, from int64, batches []LogBatch) []Range {
	a := acquisition{Claim: c, p: p, room: p.room(), expires: now.Add(p.Limits.LockDuration).UnixMilli()}
	for _, b := range batches {
		if p.skip(from, b.First-1); b.Skip {
			p.skip(b.First, b.Last)
		} else if !a.take(b) {
			break
		}
		from = b.Last + 1
	}
	p.normalize()
	return a.acquired
}

func (p *Partition) skip(first, last int64) {
	if p.Narrow {
		defer p.normalize() // moves the window
		if first > p.start {
			last = min(last, p.WindowEnd()-1)
		}
	}
	if first <= last {
		p.extend(last + 1)
		p.update(first, last, func(r *Run) {
			if r.State == Available {
				r.State = Archived
			}
		})
	}
}

// acquisition is one call of Acquire.
type acquisition struct {
	Claim
	p             *Partition
	room, expires int64
	taken         int64
	acquired      []Range
}

// take acquires the available offsets of b, and reports whether the acquisition may continue after b.
func (a *acquisition) take(b LogBatch) bool {
	p := a.p
	b.Last = min(b.Last, p.WindowEnd()-1)
	if b.First > b.Last || a.taken >= a.MaxRecords {
		return false
	}
	if fresh := b.Last + 1 - p.end; fresh > 0 && a.room > 0 {
		if a.Exact {
			fresh = min(fresh, a.room, a.MaxRecords-a.taken)
		}
		fresh = min(fresh, a.room+max(0, maxInFlight-p.Limits.RecordLocks))
		p.extend(p.end + fresh)
		a.room -= fresh
	}
	for i := p.find(b.First); i < len(p.runs) && p.runs[i].First <= b.Last; i++ {
		r := p.runs[i].Range
		if r.State != Available {
			continue
		}
		r.First, r.Last = max(r.First, b.First), min(r.Last, b.Last)
		most, isolated := p.isolate(r.Count, b)
		if a.Exact {
			most = min(most, a.MaxRecords-a.taken)
		}
		if most == 0 || (isolated && a.taken > 0) {
			return false
		}
		r.Last = min(r.Last, r.First+most-1)
		if a.lock(r, r.First == b.First); isolated {
			return false
		}
		i = p.find(r.Last)
	}
	return p.end > b.Last
}

// isolate returns how many offsets of b with the given delivery count may be delivered together. Records that have used
// half of their attempts are isolated: they are delivered without others, in ever smaller groups, and alone in the last
// attempt. A record that crashes its consumer therefore does not take its neighbours to the delivery limit.
func (p *Partition) isolate(count int16, b LogBatch) (most int64, isolated bool) {
	limit, size := p.Limits.DeliveryCount, b.Last-b.First+1
	threshold := max(2, limit-limit/2)
	switch {
	case count < threshold:
		return size, false
	case count >= limit-1:
		return 1, true
	}
	return max(1, size>>(count-threshold+1)), true
}

func (a *acquisition) lock(r Range, startsBatch bool) {
	// The count is already at the limit if the last attempt ended with a leader change, or if the limit was lowered.
	r.State = Acquired
	if r.Count < a.p.Limits.DeliveryCount {
		r.Count++
	}
	a.p.update(r.First, r.Last, func(run *Run) { *run = Run{Range: r, Member: a.Member, Expires: a.expires} })
	a.taken += r.Len()
	if n := len(a.acquired); n > 0 && startsBatch && !a.Exact && a.BatchSize > 0 &&
		a.acquired[n-1].Len() >= a.BatchSize {
		a.acquired = append(a.acquired, r)
	} else {
		a.acquired = appendRange(a.acquired, r)
	}
}

// Abandon undoes an acquisition that was never sent to the member, so that it does not count as a delivery attempt.
func (p *Partition) Abandon(member string, acquired []Range) {
	for _, a := range acquired {
		p.update(a.First, a.Last, func(r *Run) {
			if r.State == Acquired && r.Member == member && r.Count == a.Count {
				if r.unlock(Available); r.Count < p.Limits.DeliveryCount { // otherwise lock may not have raised it
					r.Count--
				}
			}
		})
	}
	p.normalize()
}
