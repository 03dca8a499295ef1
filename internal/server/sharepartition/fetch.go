package sharepartition

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/share"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
)

// A Request is a ShareFetch or ShareAcknowledge request.
type Request struct {
	Group, Member string
	Epoch         int32 // of the session
	Renew         bool  // IsRenewAck: acknowledgements may renew locks, and no records are fetched
	Partitions    []RequestPartition
	// Check returns an error if the partition does not exist or the client may not read it.
	Check func(kafka.TopicIDPartition) error

	// The remaining fields are for ShareFetch only.
	Forgotten          []kafka.TopicIDPartition
	MaxWait            time.Duration
	MinBytes, MaxBytes int
	MaxRecords         int
	BatchSize          int
	Exact              bool       // the acquire mode is record_limit
	Owner              fair.Owner // whose share of the memory a new session uses
	Connection         uint64
	// OnDisconnect arranges for f to run on its own goroutine when the connection closes, unless stop is called first.
	OnDisconnect func(f func()) (stop func() bool)
	// BeforeCommit is called when the records have been read, before the request waits for the share coordinator.
	BeforeCommit func()
}

// wantsRecords reports whether a fetch may acquire records. A client sets a limit to 0 to only acknowledge.
func (r *Request) wantsRecords() bool { return r.MaxRecords > 0 && r.MaxBytes > 0 }

// A RequestPartition is a partition in a request. ShareFetch adds it to the session.
type RequestPartition struct {
	kafka.TopicIDPartition
	Acknowledgements []share.Acknowledgement
}

// A Result is the outcome of a request. The caller must release it after sending or discarding the records.
type Result struct {
	// Partitions lists those that had acknowledgements, have records or an error, or were added to the session.
	Partitions   []PartitionResult
	LockDuration time.Duration
	Waited       time.Duration // for records and for commits

	index map[kafka.TopicIDPartition]int
	reads []*replica.FetchResult
}

// A PartitionResult is the outcome for one partition.
type PartitionResult struct {
	kafka.TopicIDPartition
	Err            error // of the fetch
	AcknowledgeErr error
	Acquired       []share.Range
	Records        log.Data // whole batches that contain the acquired offsets

	commits []*commit // of the acknowledgements
}

// Release invalidates the records.
func (r *Result) Release() {
	for _, read := range r.reads {
		read.Release()
	}
}

// entry returns the result of a partition, adding it if needed. The pointer is valid until the next call.
func (r *Result) entry(id kafka.TopicIDPartition) *PartitionResult {
	i, ok := r.index[id]
	if !ok {
		i, r.index[id] = len(r.Partitions), len(r.Partitions)
		r.Partitions = append(r.Partitions, PartitionResult{TopicIDPartition: id})
	}
	return &r.Partitions[i]
}

// Acknowledge serves a ShareAcknowledge request. It returns once the acknowledgements are committed or have failed. The
// error is ErrSessionNotFound or ErrInvalidSessionEpoch.
func (m *Manager) Acknowledge(req *Request) (*Result, error) {
	return m.serve(context.Background(), req, false)
}

// Fetch serves a ShareFetch request: it applies the acknowledgements, and waits up to MaxWait or until ctx ends for
// records to acquire. It fails with an error of the session or share.ErrInvalidRequest.
func (m *Manager) Fetch(ctx context.Context, req *Request) (*Result, error) {
	return m.serve(ctx, req, true)
}

func (m *Manager) serve(ctx context.Context, req *Request, fetch bool) (*Result, error) {
	t, err := m.begin(req, fetch)
	if err != nil {
		return nil, err
	}
	if req.Epoch == InitialEpoch {
		t.group.awaitReleases()
	}
	res := &Result{LockDuration: m.settingsOf(t.group).LockDuration, index: map[kafka.TopicIDPartition]int{}}
	for _, in := range req.Partitions {
		if len(in.Acknowledgements) > 0 || !fetch {
			c, err := m.acknowledge(t.session, req, in)
			out := res.entry(in.TopicIDPartition)
			out.AcknowledgeErr, out.commits = cmp.Or(out.AcknowledgeErr, err), append(out.commits, c)
		}
	}
	for _, p := range t.unused {
		m.evict(p)
	}
	f := fetcher{m: m, req: req, turn: t, res: res}
	if req.Epoch == FinalEpoch {
		m.end(t.session)
	} else if fetch {
		f.run(ctx)
	}
	if fetch {
		req.BeforeCommit()
	}
	began := m.o.Now()
	for i := range res.Partitions {
		out := &res.Partitions[i]
		for _, c := range out.commits {
			out.AcknowledgeErr = cmp.Or(out.AcknowledgeErr, c.wait())
		}
	}
	f.confirm()
	res.Waited += m.o.Now().Sub(began)
	return res, nil
}

func (m *Manager) acknowledge(s *session, req *Request, in RequestPartition) (*commit, error) {
	err := cmp.Or(share.ValidateAcknowledgements(in.Acknowledgements, req.Renew), req.Check(in.TopicIDPartition))
	if err != nil || len(in.Acknowledgements) == 0 {
		return nil, err
	}
	p, err := m.partition(s, in.TopicIDPartition, false)
	if p == nil {
		return nil, cmp.Or(err, errNothingAcquired)
	}
	return p.acknowledge(s.member, in.Acknowledgements)
}

// A fetcher acquires the records of one ShareFetch request.
type fetcher struct {
	m   *Manager
	req *Request
	turn
	res *Result

	sources  []*partition // nil where the partition has failed
	waiter   *waiter      // nil until the fetch has to wait
	failed   bool         // a partition has an error
	deferred bool         // a partition is left to the next fetch, because too many are loading
	acquired []acquired
}

type acquired struct {
	acquisition
	from *partition
}

func (f *fetcher) run(ctx context.Context) {
	// Successive fetches start at different partitions, so that none is starved.
	for i := range f.targets {
		id := f.targets[(i+int(f.req.Epoch))%len(f.targets)]
		if f.added[id] {
			f.res.entry(id)
		}
		if p := f.open(id, f.req.Check(id)); p != nil {
			f.sources = append(f.sources, p)
			if f.added[id] {
				p.verify()
			}
		}
	}
	if f.req.Renew || (len(f.sources) == 0 && !f.deferred) {
		return
	}
	wait := f.req.MaxWait
	if f.deferred {
		wait = min(wait, maxPause)
	}
	expired := wait <= 0 || f.failed
	if done, _ := f.attempt(expired); done || expired {
		return
	}
	f.waiter = &waiter{woken: make(chan struct{}, 1), choosy: f.req.MinBytes > 1 || !f.req.wantsRecords()}
	f.each(func(p *partition) { p.watch(f.waiter) })
	defer f.each(func(p *partition) { p.leave(f.waiter) })
	timer := time.NewTimer(wait)
	defer timer.Stop()
	for !f.closed.Load() {
		done, pending := f.attempt(expired)
		if done || expired {
			return
		}
		var poll <-chan time.Time
		if pending {
			poll = time.After(tier.PollInterval)
		}
		began := f.m.o.Now()
		select {
		case <-f.waiter.woken:
		case <-poll:
		case <-timer.C:
			expired = true
		case <-ctx.Done():
		}
		f.res.Waited += f.m.o.Now().Sub(began)
		if ctx.Err() != nil {
			return
		}
	}
}

func (f *fetcher) each(do func(*partition)) {
	for _, p := range f.sources {
		if p != nil {
			do(p)
		}
	}
}

// open returns a share partition, unless err is set. Otherwise it reports the error and returns nil.
func (f *fetcher) open(id kafka.TopicIDPartition, err error) (p *partition) {
	if err == nil {
		p, err = f.m.partition(f.session, id, true)
	}
	if errors.Is(err, errTooManyLoads) {
		f.deferred = true
	} else if err != nil {
		f.res.entry(id).Err, f.failed = err, true
	}
	return p
}

// reopen replaces the partitions that were closed while the fetch was running.
func (f *fetcher) reopen() {
	for i, p := range f.sources {
		if p == nil || p.life.Err() == nil {
			continue
		}
		cause := context.Cause(p.life)
		if errors.Is(cause, errReload) {
			cause = nil
		}
		f.sources[i] = f.open(p.id, cause)
		if f.sources[i] != nil && f.waiter != nil {
			f.sources[i].watch(f.waiter)
		}
	}
}

// attempt acquires records if MinBytes are available or last is set. It reports whether the fetch is complete, and
// whether a partition has to be polled.
func (f *fetcher) attempt(last bool) (done, pending bool) {
	f.reopen()
	req := f.req
	if !req.wantsRecords() {
		return f.failed, false
	}
	q := quota{
		Claim: share.Claim{
			Member: f.member, MaxRecords: int64(req.MaxRecords), Exact: req.Exact, BatchSize: int64(req.BatchSize),
		},
		bytes: min(req.MaxBytes, f.m.o.MaxBytes), first: true, connection: req.Connection,
	}
	if missing := min(req.MinBytes, q.bytes); missing > 1 && !last && !f.failed {
		f.each(func(p *partition) { missing -= p.readable(max(missing, 0), req.Connection) })
		if missing > 0 {
			return false, false
		}
	}
	for _, p := range f.sources {
		if p == nil || q.MaxRecords <= 0 || (!q.first && q.bytes <= 0) {
			continue
		}
		got, err := p.acquire(&q)
		if pending = pending || got.pending; err != nil {
			f.res.entry(p.id).Err, f.failed = err, true
		}
		if len(got.ranges) == 0 {
			continue
		}
		f.acquired, f.res.reads = append(f.acquired, acquired{got, p}), append(f.res.reads, got.read)
		q.bytes, q.first = q.bytes-got.read.Partitions[0].Records.Length, false
		for _, r := range got.ranges {
			q.MaxRecords -= r.Len()
		}
	}
	return f.failed || !q.first, pending
}

// confirm adds the acquired records to the result once their acquisition is committed. If it is not, the response is
// empty rather than an error, which clients would pass on to the application.
func (f *fetcher) confirm() {
	for _, a := range f.acquired {
		if a.commit.wait() != nil || f.closed.Load() {
			a.from.abandon(f.member, a.ranges)
			continue
		}
		out := f.res.entry(a.from.id)
		out.Acquired, out.Records = a.ranges, a.read.Partitions[0].Records
		f.m.o.Replicas.CountFetch(a.read)
		for _, r := range a.ranges {
			f.m.counts.acquired.Add(r.Len())
		}
	}
}
