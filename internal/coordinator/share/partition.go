package share

import (
	"math"
	"slices"
	"sort"
	"time"
)

// Limits holds the group settings that govern a Partition.
type Limits struct {
	LockDuration  time.Duration // share.record.lock.duration.ms
	DeliveryCount int16         // share.delivery.count.limit
	RecordLocks   int64         // share.partition.max.record.locks
	Renew         bool          // share.renew.acknowledge.enable
	DeadLetters   bool          // the group has a dead letter queue
}

// A Run is a range of in-flight offsets that also share their lock.
type Run struct {
	Range
	Member   string // holder of the lock; empty unless Acquired
	Expires  int64  // end of the lock in Unix ms; 0 unless Acquired
	Rejected bool   // if Archiving: a member rejected the records, as opposed to the delivery limit being reached
}

// A Partition is the in-flight state of a share partition. It is not safe for concurrent use.
//
// Changes take effect at once. The caller makes them durable with TakeChanges, and must not report them to a client
// before that write is committed.
type Partition struct {
	// Limits may be changed between calls.
	Limits Limits
	// Narrow confines deliveries to the first few in-flight offsets. If it has been set since NewPartition, no write
	// needs more memory at the coordinator.
	Narrow bool

	// runs cover the offsets [start, end) without holes. The first run is not complete.
	start, end int64
	runs       []Run
	// The offsets in [changedFrom, changedTo) may have changed since TakeChanges.
	changedFrom, changedTo int64
	exhausted              []Range
}

// NewPartition restores a partition from its durable state, whose StartOffset must be set. No record is locked.
func NewPartition(state *State, limits Limits) *Partition {
	p := &Partition{Limits: limits, start: state.StartOffset, end: state.StartOffset, changedFrom: math.MaxInt64}
	for _, r := range merge(nil, state.Ranges, p.start) {
		if !r.State.complete() && r.State != Archiving {
			r.State = Available
		}
		p.extend(r.First)
		p.runs = append(p.runs, Run{Range: r, Rejected: r.State == Archiving && r.Count < limits.DeliveryCount})
		p.end = r.Last + 1
	}
	p.normalize()
	return p
}

// StartOffset returns the first offset whose delivery is not complete.
func (p *Partition) StartOffset() int64 { return p.start }

// WindowEnd returns the first offset that must not change, other than by the start offset passing it.
func (p *Partition) WindowEnd() int64 {
	if p.Narrow {
		return min(p.start, math.MaxInt64-narrowWindow) + narrowWindow
	}
	return math.MaxInt64
}

// Runs returns the in-flight offsets in order. The slice is valid until the next change and must not be modified.
func (p *Partition) Runs() []Run { return p.runs }

// Changes is the content of a Write request.
type Changes struct {
	StartOffset int64
	Complete    int32
	Ranges      []Range
}

// TakeChanges returns the changes since the last call or, after a write failed, with all set, the whole state.
func (p *Partition) TakeChanges(all bool) Changes {
	c := Changes{StartOffset: p.start}
	complete := int64(0)
	for i := range p.runs {
		r := p.runs[i].Range
		if r.State.complete() {
			complete += r.Len()
		}
		if r.State == Acquired {
			r.State = Available
		}
		if (all || (r.Last >= p.changedFrom && r.First < p.changedTo)) && (r.State != Available || r.Count > 0) {
			c.Ranges = appendRange(c.Ranges, r)
		}
	}
	c.Complete = int32(min(complete, math.MaxInt32))
	p.changedFrom, p.changedTo = math.MaxInt64, 0
	return c
}

// TakeExhausted returns the offsets that have reached the delivery limit since the last call.
func (p *Partition) TakeExhausted() []Range {
	exhausted := p.exhausted
	p.exhausted = nil
	return exhausted
}

// Expire releases the records whose locks have expired. It returns their number and the next expiry in Unix ms, or 0 if
// no record is locked.
func (p *Partition) Expire(now time.Time) (expired, next int64) {
	expired = p.releaseIf(func(r *Run) bool { return r.Expires <= now.UnixMilli() })
	for i := range p.runs {
		if at := p.runs[i].Expires; at != 0 && (next == 0 || at < next) {
			next = at
		}
	}
	return expired, next
}

// ReleaseMember releases all records that a member holds, and returns their number.
func (p *Partition) ReleaseMember(member string) int64 {
	return p.releaseIf(func(r *Run) bool { return r.Member == member })
}

func (p *Partition) releaseIf(match func(*Run) bool) (n int64) {
	for i := range p.runs {
		if r := &p.runs[i]; r.State == Acquired && match(r) {
			n += r.Len()
			p.release(r)
			p.changed(r.First, r.Last)
		}
	}
	p.normalize()
	return n
}

// release ends a failed delivery attempt.
func (p *Partition) release(r *Run) {
	if r.unlock(Available); r.Count >= p.Limits.DeliveryCount {
		r.State = p.undeliverable()
		p.exhausted = appendRange(p.exhausted, r.Range)
	}
}

func (p *Partition) undeliverable() DeliveryState {
	if p.Limits.DeadLetters {
		return Archiving
	}
	return Archived
}

func (r *Run) unlock(state DeliveryState) { r.State, r.Member, r.Expires = state, "", 0 }

// Archive completes the offsets from first to last that were waiting for the dead letter queue.
func (p *Partition) Archive(first, last int64) {
	p.update(first, last, func(r *Run) {
		if r.State == Archiving {
			r.State, r.Rejected = Archived, false
		}
	})
	p.normalize()
}

// DeleteBelow archives the offsets below the log start offset. It returns how many of them were waiting for delivery.
func (p *Partition) DeleteBelow(logStart int64) (lost int64) {
	if p.Narrow && slices.ContainsFunc(p.runs, func(r Run) bool { return r.State == Archiving && r.First < logStart }) {
		logStart = min(logStart, p.WindowEnd()) // the start offset cannot pass that run yet
	}
	p.extend(logStart)
	p.update(p.start, logStart-1, func(r *Run) {
		if r.State == Available {
			lost += r.Len()
		}
		if r.State == Available || r.State == Acquired {
			r.unlock(Archived)
		}
	})
	p.normalize()
	return lost
}

// extend adds the offsets below end as never delivered.
func (p *Partition) extend(end int64) {
	if end > p.end {
		p.runs = append(p.runs, Run{Range: Range{First: p.end, Last: end - 1}})
		p.end = end
	}
}

// find returns the index of the run that contains offset or follows it.
func (p *Partition) find(offset int64) int {
	return sort.Search(len(p.runs), func(i int) bool { return p.runs[i].Last >= offset })
}

// split makes offset the first of a run, if it is in flight, and returns find(offset).
func (p *Partition) split(offset int64) int {
	i := p.find(offset)
	if i == len(p.runs) || p.runs[i].First >= offset {
		return i
	}
	p.runs = slices.Insert(p.runs, i, p.runs[i])
	p.runs[i].Last, p.runs[i+1].First = offset-1, offset
	return i + 1
}

// update calls change for runs that cover exactly the in-flight offsets from first to last. The caller must normalize.
func (p *Partition) update(first, last int64, change func(*Run)) {
	if first > last {
		return
	}
	from := p.split(first)
	for i, to := from, p.split(last+1); i < to; i++ {
		change(&p.runs[i])
	}
	p.changed(first, last)
}

func (p *Partition) changed(first, last int64) {
	p.changedFrom, p.changedTo = min(p.changedFrom, first), max(p.changedTo, last+1)
}

// normalize advances the start offset over complete runs and joins equal neighbours.
func (p *Partition) normalize() {
	kept := p.runs[:0]
	for _, r := range p.runs {
		n := len(kept) - 1
		switch {
		case n < 0 && r.State.complete():
			p.start = r.Last + 1
		case n >= 0 && kept[n].State == r.State && kept[n].Count == r.Count && kept[n].Expires == r.Expires &&
			kept[n].Member == r.Member && kept[n].Rejected == r.Rejected:
			kept[n].Last = r.Last
		default:
			kept = append(kept, r)
		}
	}
	clear(p.runs[len(kept):])
	p.runs = kept
	if cap(kept) > 64 && cap(kept) > 8*len(kept) {
		p.runs = slices.Clone(kept)
	}
}
