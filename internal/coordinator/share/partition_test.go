package share

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// A partition is driven at random against a model with one entry per offset. Its writes are stored in any order, and
// leaders restart from what is stored. No record has two holders, is skipped, or comes back after it is complete.
func TestPartitionMatchesModel(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		m := newModel(t)
		t.Repeat(map[string]func(*rapid.T){
			"acquire": m.acquire, "acknowledge": m.acknowledge, "expire": m.expire, "close": m.closeSession,
			"write": m.write, "restart": m.restart, "": m.check,
		})
		m.drain(t)
	})
}

type modelOffset struct {
	record, done bool
	member       string
	count        int16
	expires      time.Time
}

type model struct {
	p       *Partition
	now     time.Time
	log     []LogBatch
	offsets []modelOffset
	stored  State
	writes  []Changes
}

var modelLimits = Limits{LockDuration: 10 * time.Second, DeliveryCount: 5, RecordLocks: 12, Renew: true}

func newModel(t *rapid.T) *model {
	m := &model{now: time.Unix(1000, 0), p: NewPartition(&State{}, modelLimits)}
	for range 10 {
		m.offsets = append(m.offsets, make([]modelOffset, rapid.SampledFrom([]int{0, 0, 0, 20}).Draw(t, "gap"))...)
		n, skip := rapid.IntRange(1, 6).Draw(t, "size"), rapid.IntRange(0, 4).Draw(t, "skip") == 0
		m.log = append(m.log, LogBatch{int64(len(m.offsets)), int64(len(m.offsets) + n - 1), skip})
		m.offsets = append(m.offsets, slices.Repeat([]modelOffset{{record: !skip}}, n)...)
	}
	return m
}

func member(t *rapid.T) string { return rapid.SampledFrom([]string{"a", "b", "c"}).Draw(t, "member") }

func (m *model) acquire(t *rapid.T) {
	m.claim(t, Claim{
		Member: member(t), MaxRecords: rapid.Int64Range(1, 9).Draw(t, "max"), Exact: rapid.Bool().Draw(t, "exact"),
	})
}

func (m *model) claim(t *rapid.T, c Claim) (acquired []Range) {
	from, span := m.p.Next(c.MaxRecords)
	i := slices.IndexFunc(m.log, func(b LogBatch) bool { return b.Last >= from })
	if span == 0 || i < 0 {
		return nil
	}
	acquired, total := m.p.Acquire(m.now, c, from, m.log[i:]), int64(0)
	for _, r := range acquired {
		for offset := r.First; offset <= r.Last; offset++ {
			o := &m.offsets[offset]
			if !o.record || o.done || o.member != "" || r.Count != min(o.count+1, modelLimits.DeliveryCount) {
				t.Fatalf("acquired %+v, but offset %d is %+v", r, offset, *o)
			}
			o.member, o.count, o.expires = c.Member, r.Count, m.now.Add(modelLimits.LockDuration)
		}
		if total += r.Len(); (c.Exact && total > c.MaxRecords) || (r.Count == modelLimits.DeliveryCount && total > 1) {
			t.Fatalf("%+v acquired too much: %+v", c, acquired)
		}
	}
	return acquired
}

func (o *modelOffset) release() { o.member, o.done = "", o.count >= modelLimits.DeliveryCount }

func (m *model) acknowledge(t *rapid.T) {
	start, who := m.p.StartOffset(), member(t)
	first := start + rapid.Int64Range(0, 10).Draw(t, "first")
	types := rapid.SliceOfN(rapid.Int8Range(Gap, Renew), 1, 3).Draw(t, "types")
	last := first + int64(len(types)) - 1
	valid := last < int64(len(m.offsets)) &&
		!slices.ContainsFunc(m.offsets[first:last+1], func(o modelOffset) bool { return o.member != who })
	_, err := m.p.Acknowledge(m.now, who, []Acknowledgement{{first, last, types}})
	if valid != (err == nil) || (!valid && !errors.Is(err, ErrInvalidRecordState) && !errors.Is(err, ErrInvalidRequest)) {
		t.Fatalf("%s acknowledges %d to %d: %v", who, first, last, err)
	}
	for i := 0; valid && i < len(types); i++ {
		switch o := &m.offsets[first+int64(i)]; types[i] {
		case Release:
			o.release()
		case Renew:
			o.expires = m.now.Add(modelLimits.LockDuration)
		default:
			o.member, o.done = "", true
		}
	}
}

func (m *model) releaseIf(match func(modelOffset) bool) {
	for i, o := range m.offsets {
		if o.member != "" && match(o) {
			m.offsets[i].release()
		}
	}
}

func (m *model) expire(*rapid.T) {
	m.now = m.now.Add(4 * time.Second)
	m.p.Expire(m.now)
	m.releaseIf(func(o modelOffset) bool { return !o.expires.After(m.now) })
}

func (m *model) closeSession(t *rapid.T) {
	who := member(t)
	m.p.ReleaseMember(who)
	m.releaseIf(func(o modelOffset) bool { return o.member == who })
}

func (m *model) write(*rapid.T) { m.writes = append(m.writes, m.p.TakeChanges(false)) }

func (m *model) restart(t *rapid.T) {
	m.write(t)
	for _, c := range rapid.Permutation(m.writes).Draw(t, "order") {
		m.stored = *m.stored.apply(&Update{StartOffset: max(c.StartOffset, m.stored.StartOffset), Ranges: c.Ranges})
	}
	m.writes, m.p = nil, NewPartition(&m.stored, modelLimits)
	for i := range m.offsets {
		m.offsets[i].member = ""
	}
}

func (m *model) check(t *rapid.T) {
	for offset, o := range m.offsets[:m.p.StartOffset()] {
		if o.record && !o.done {
			t.Fatalf("the start offset has passed offset %d, which is %+v", offset, o)
		}
	}
	if room := m.p.room(); room <= -6 {
		t.Fatalf("%d offsets above the limit are in flight", -room)
	}
}

func (m *model) drain(t *rapid.T) {
	m.restart(t)
	for range m.offsets {
		for _, r := range m.claim(t, Claim{Member: "d", MaxRecords: 5}) {
			if _, err := m.p.Acknowledge(m.now, "d", []Acknowledgement{{r.First, r.Last, []int8{Accept}}}); err != nil {
				t.Fatal(err)
			}
		}
	}
	for offset, o := range m.offsets {
		if o.record && !o.done && o.member != "d" {
			t.Fatalf("offset %d was never completed: %+v", offset, o)
		}
	}
}

func TestAbandonedAcquisitionIsNotADeliveryAttempt(t *testing.T) {
	t.Parallel()
	p, claim, log := NewPartition(&State{}, modelLimits), Claim{Member: "a", MaxRecords: 5}, []LogBatch{{Last: 2}}
	p.Abandon("a", p.Acquire(time.Unix(1, 0), claim, 0, log))
	if got := fmt.Sprint(p.Acquire(time.Unix(1, 0), claim, 0, log)); got != "[{0 2 acquired 1}]" {
		t.Error(got)
	}
}

// The coordinator would prefer the stored state to an acknowledgement with a lower count.
func TestAbandonKeepsACountAboveALoweredLimit(t *testing.T) {
	t.Parallel()
	p := NewPartition(&State{Ranges: []Range{{0, 0, Available, modelLimits.DeliveryCount + 1}}}, modelLimits)
	p.Abandon("a", p.Acquire(time.Unix(1, 0), Claim{Member: "a", MaxRecords: 5}, 0, []LogBatch{{}}))
	if got := p.Runs()[0].Count; got != modelLimits.DeliveryCount+1 {
		t.Errorf("the delivery count fell to %d", got)
	}
}

// Kafka does not store acquisitions, so the state that it leaves has holes.
func TestOffsetsBetweenStoredRangesAreDelivered(t *testing.T) {
	t.Parallel()
	p := NewPartition(&State{Ranges: []Range{{2, 3, Acknowledged, 1}, {6, 7, Archived, 1}}}, modelLimits)
	from, _ := p.Next(10)
	got := fmt.Sprint(p.Acquire(time.Unix(1, 0), Claim{Member: "a", MaxRecords: 10}, from, []LogBatch{{Last: 8}}))
	if got != "[{0 1 acquired 1} {4 5 acquired 1} {8 8 acquired 1}]" {
		t.Error(got)
	}
}

func TestAHugeBatchIsAcquiredInParts(t *testing.T) {
	t.Parallel()
	p, now, log := NewPartition(&State{}, modelLimits), time.Unix(1, 0), []LogBatch{{Last: 59_999}}
	for first := int64(0); first < 60_000; first += maxInFlight {
		from, _ := p.Next(1)
		got := p.Acquire(now, Claim{Member: "a", MaxRecords: 1}, from, log)
		want := Range{first, first + maxInFlight - 1, Acquired, 1}
		if !slices.Equal(got, []Range{want}) {
			t.Fatalf("acquired %v, want %v", got, want)
		}
		if _, err := p.Acknowledge(now, "a", []Acknowledgement{{want.First, want.Last, []int8{Accept}}}); err != nil {
			t.Fatal(err)
		}
	}
}
