package coordinator

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/base/backoff"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/txn"
	"github.com/stelelog/stele/internal/metadata"
)

// A Marker ends a transaction in partitions that one broker leads.
type Marker struct {
	ProducerID       int64
	ProducerEpoch    int16
	Commit           bool
	CoordinatorEpoch int32
	Version          int16 // transaction version
	Partitions       []kafka.TopicPartition
}

// A MarkerOutcome is the result of writing a marker to one partition.
type MarkerOutcome int

// MarkerRetry is any retriable failure. MarkerWritten also covers partitions that cannot store markers. MarkerRejected
// means that a newer coordinator has written to the partition. MarkerSuperseded means that the producer has a newer
// epoch there, so the transaction has already ended in that partition. The current coordinator gets it only if its own
// partition has lost records.
const (
	MarkerRetry MarkerOutcome = iota
	MarkerWritten
	MarkerRejected
	MarkerSuperseded
)

// Exponential backoff for marker retries.
const (
	markerPause    = 20 * time.Millisecond
	maxMarkerPause = time.Second
)

// markersInRequest limits the markers in one WriteTxnMarkers request.
const markersInRequest = 1000

type txnRunner = runner[*txn.Shard, *txn.Record]

// markerTask is a marker and the partitions that have not acknowledged it yet.
type markerTask struct {
	owner      *txnRunner
	load       int64 // owner.loads when the task was created
	marker     txn.Marker
	partitions []kafka.TopicPartition
	tries      int
	at         time.Time // time of the next retry
}

// markerSender sends markers to partition leaders and retries until they are acknowledged. It batches markers into one
// request at a time per remote broker. Local markers are written per transaction, so a slow partition delays only its
// own transactions.
//
// Deleted partitions count as written. Markers of an unloaded or reloaded shard are dropped; the next load resends
// them.
type markerSender struct {
	host  *host[*txn.Shard, *txn.Record]
	self  int32 // this broker
	write func(ctx context.Context, broker int32, markers []Marker) [][]MarkerOutcome

	mu       sync.Mutex
	inbox    []*markerTask
	retryNow bool // metadata changed: retry without backoff
	wake     chan struct{}
	end      context.CancelFunc
	closed   chan struct{}

	// The fields below are owned by the run goroutine.
	queues  map[int32][]*markerTask // by leader
	busy    map[int32]*markerRequest
	waiting []*markerTask
	results chan markerResult
}

// A markerRequest is a request in flight to a broker.
type markerRequest struct {
	tasks  []*markerTask
	cancel context.CancelFunc
}

type markerResult struct {
	broker   int32
	tasks    []*markerTask
	outcomes [][]MarkerOutcome
}

func newMarkerSender(
	h *host[*txn.Shard, *txn.Record], self int32, write func(context.Context, int32, []Marker) [][]MarkerOutcome,
) *markerSender {
	ctx, cancel := context.WithCancel(context.Background())
	m := &markerSender{
		host: h, self: self, write: write, wake: make(chan struct{}, 1), end: cancel, closed: make(chan struct{}),
		queues: map[int32][]*markerTask{}, busy: map[int32]*markerRequest{}, results: make(chan markerResult),
	}
	go m.run(ctx)
	return m
}

func (m *markerSender) close() {
	m.end()
	<-m.closed
}

// send queues markers without blocking the shard's goroutine.
func (m *markerSender) send(owner *txnRunner, markers []txn.Marker) {
	m.mu.Lock()
	for _, marker := range markers {
		m.inbox = append(m.inbox, &markerTask{
			owner: owner, load: owner.loads.Load(), marker: marker, partitions: marker.Partitions,
		})
	}
	m.mu.Unlock()
	chans.Notify(m.wake)
}

// poke retries waiting markers immediately, after a metadata change.
func (m *markerSender) poke() {
	m.mu.Lock()
	m.retryNow = true
	m.mu.Unlock()
	chans.Notify(m.wake)
}

func (m *markerSender) run(ctx context.Context) {
	var requests sync.WaitGroup
	defer close(m.closed)
	defer requests.Wait()
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	for {
		m.dispatch(ctx, &requests)
		timer.Reset(m.untilNext())
		select {
		case <-ctx.Done():
			return
		case <-m.wake:
		case <-timer.C:
		case r := <-m.results:
			m.settle(ctx, r)
		}
	}
}

func (m *markerSender) untilNext() time.Duration {
	wait := time.Hour
	now := m.host.now()
	for _, t := range m.waiting {
		wait = min(wait, max(t.at.Sub(now), 0))
	}
	return wait
}

// dispatch sends new markers and those whose backoff has elapsed.
func (m *markerSender) dispatch(ctx context.Context, requests *sync.WaitGroup) {
	m.mu.Lock()
	ready, retryNow := m.inbox, m.retryNow
	m.inbox, m.retryNow = nil, false
	m.mu.Unlock()
	now, later := m.host.now(), m.waiting[:0]
	for _, t := range m.waiting {
		if retryNow || !t.at.After(now) {
			ready = append(ready, t)
		} else {
			later = append(later, t)
		}
	}
	clear(m.waiting[len(later):])
	m.waiting = later
	if retryNow {
		ready = append(ready, m.recall()...)
	}
	for _, t := range ready {
		m.route(ctx, t)
	}
	for _, t := range m.queues[m.self] {
		m.request(ctx, requests, m.self, []*markerTask{t})
	}
	delete(m.queues, m.self)
	for broker, queue := range m.queues {
		if m.busy[broker] != nil || len(queue) == 0 {
			continue
		}
		n := min(len(queue), markersInRequest)
		tasks := queue[:n:n]
		m.queues[broker] = queue[n:]
		if n == len(queue) {
			delete(m.queues, broker)
		}
		m.busy[broker] = m.request(ctx, requests, broker, tasks)
	}
}

// request sends markers to a broker in the background and delivers the outcome to m.results.
func (m *markerSender) request(
	ctx context.Context, requests *sync.WaitGroup, broker int32, tasks []*markerTask,
) *markerRequest {
	wanted, cancel := context.WithCancel(ctx)
	requests.Go(func() {
		defer cancel()
		r := markerResult{broker, tasks, m.write(wanted, broker, markersOf(tasks))}
		select {
		case m.results <- r:
		case <-ctx.Done():
		}
	})
	return &markerRequest{tasks, cancel}
}

// recall empties the queues after a metadata change, and cancels requests to brokers that no longer lead any of their
// partitions. An unreachable broker would otherwise delay the transactions for request.timeout.ms.
func (m *markerSender) recall() (queued []*markerTask) {
	for _, queue := range m.queues {
		queued = append(queued, queue...)
	}
	clear(m.queues)
	image := m.host.image.Load()
	for broker, r := range m.busy {
		leads := func(tp kafka.TopicPartition) bool { leader, _ := leaderOf(image, tp); return leader == broker }
		if !slices.ContainsFunc(r.tasks, func(t *markerTask) bool { return slices.ContainsFunc(t.partitions, leads) }) {
			r.cancel()
		}
	}
	return queued
}

func markersOf(tasks []*markerTask) []Marker {
	markers := make([]Marker, len(tasks))
	for i, t := range tasks {
		markers[i] = Marker{
			ProducerID: t.marker.ProducerID, ProducerEpoch: t.marker.ProducerEpoch, Commit: t.marker.Commit,
			CoordinatorEpoch: t.owner.epoch,
			Version:          t.marker.Version, Partitions: t.partitions,
		}
	}
	return markers
}

// route puts a task into the queues of the leaders of its partitions.
func (m *markerSender) route(ctx context.Context, t *markerTask) {
	if t.ended() {
		return
	}
	image := m.host.image.Load()
	if image == nil {
		m.retry(t, t.partitions)
		return
	}
	byLeader := map[int32][]kafka.TopicPartition{}
	var gone, leaderless []kafka.TopicPartition
	for _, tp := range t.partitions {
		switch leader, exists := leaderOf(image, tp); {
		case !exists:
			gone = append(gone, tp)
		case leader < 0:
			leaderless = append(leaderless, tp)
		default:
			byLeader[leader] = append(byLeader[leader], tp)
		}
	}
	if len(gone) > 0 {
		m.host.logger.Info("skipping transaction markers for deleted partitions", "transactionalId", t.marker.ID,
			"producerId", t.marker.ProducerID, "partitions", gone)
		t.written(ctx, gone)
	}
	if len(leaderless) > 0 {
		m.retry(t, leaderless)
	}
	for leader, partitions := range byLeader {
		part := *t
		part.partitions = partitions
		m.queues[leader] = append(m.queues[leader], &part)
	}
}

func leaderOf(image *metadata.Image, tp kafka.TopicPartition) (leader int32, exists bool) {
	state, ok := image.Partition(tp.Topic, tp.Partition)
	if !ok {
		return -1, false
	}
	return state.Leader, true
}

// retry schedules another attempt for the given partitions of a task.
func (m *markerSender) retry(t *markerTask, partitions []kafka.TopicPartition) {
	part := *t
	part.partitions = partitions
	part.at = m.host.now().Add(backoff.After(t.tries, markerPause, maxMarkerPause))
	part.tries++
	m.waiting = append(m.waiting, &part)
}

// settle processes a broker's response.
func (m *markerSender) settle(ctx context.Context, r markerResult) {
	delete(m.busy, r.broker)
	for i, t := range r.tasks {
		var written, retry []kafka.TopicPartition
		rejected := false
		for k, tp := range t.partitions {
			outcome := MarkerRetry
			if i < len(r.outcomes) && k < len(r.outcomes[i]) {
				outcome = r.outcomes[i][k]
			}
			switch outcome {
			case MarkerWritten:
				written = append(written, tp)
			case MarkerRejected, MarkerSuperseded:
				if outcome == MarkerSuperseded {
					written = append(written, tp)
				} else {
					rejected = true
				}
				m.host.logger.Warn("transaction marker rejected: fenced by a newer epoch",
					"transactionalId", t.marker.ID,
					"producerId", t.marker.ProducerID, "producerEpoch", t.marker.ProducerEpoch,
					"coordinatorEpoch", t.owner.epoch, "topic", tp.Topic, "partition", tp.Partition)
			default:
				retry = append(retry, tp)
			}
		}
		if len(written) > 0 {
			t.written(ctx, written)
		}
		// A fenced transaction stays prepared until the shard is loaded again.
		if !rejected && len(retry) > 0 && !t.ended() {
			m.retry(t, retry)
		}
	}
}

// ended reports whether the marker's shard has been unloaded or reloaded.
func (t *markerTask) ended() bool {
	return chans.IsClosed(t.owner.done) || t.owner.loads.Load() != t.load
}

func (t *markerTask) written(ctx context.Context, partitions []kafka.TopicPartition) {
	_ = t.owner.enqueue(ctx, func(r *txnRunner) {
		if r.loads.Load() == t.load {
			r.shard.MarkersWritten(r.now(), t.marker, partitions)
		}
	}) // on error, the next load resumes the transaction
}
