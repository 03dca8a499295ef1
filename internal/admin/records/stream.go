package records

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/admin"
)

// Stream specifies a scan that passes on all its matches, complete, instead of returning a page of them.
type Stream struct {
	// Ranges are updated to the parts that have not been read, with the reason in Err. They must not exceed the high
	// watermarks.
	Ranges []ScanRange
	// Workers is the number of fetch responses that are searched at once, also of one partition. 0 means 1. A worker
	// holds about 2 MiB, or more if a batch is larger.
	Workers int
	// Match selects records, unless it is nil. It is called concurrently, and must not retain the record.
	Match func(*ScannedRecord) bool
	// Emit gets some matches of one range, and may retain them. The calls do not overlap, and those for a range are in
	// the order of the offsets. An error ends the scan.
	Emit func([]*ScannedRecord) error
}

// ErrRecordsDeleted is wrapped by the error for offsets that are below the start of their log.
var ErrRecordsDeleted = errors.New("they have been deleted")

const (
	// maxHeldBytes limits the matches that a worker collects before it waits for its turn to emit them.
	maxHeldBytes = 1 << 20
	// maxSkipReports limits the errors for skipped offsets.
	maxSkipReports = 100
)

// StreamRecords reads the ranges to their ends. Like ScanRecords, it includes aborted and open transactions. skipped
// names the offsets that were damaged or deleted. err is the error of Emit or of ctx.
func StreamRecords(ctx context.Context, retrier *admin.Retrier, s Stream) (skipped []error, err error) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	running := &stream{
		Stream: s, retrier: retrier, stop: stop, workers: make(chan struct{}, max(1, s.Workers)),
		emitting: make(chan struct{}, 1),
	}
	var fetchers errgroup.Group
	fetchers.SetLimit(scanConcurrency)
	for i := range s.Ranges {
		fetchers.Go(func() error {
			running.readRange(ctx, &s.Ranges[i])
			return nil
		})
	}
	_ = fetchers.Wait() // errors are in the ranges
	if running.emitErr != nil {
		return running.skipped, running.emitErr
	}
	return running.skipped, ctx.Err()
}

// ReadRanges passes every record of the ranges to visit, which may retain it. It fails unless it has read them all.
func ReadRanges(ctx context.Context, retrier *admin.Retrier, visit func(*ScannedRecord) error, ranges ...ScanRange) error {
	skipped, err := StreamRecords(ctx, retrier, Stream{Ranges: ranges, Emit: func(records []*ScannedRecord) error {
		for _, r := range records {
			if err := visit(r); err != nil {
				return err
			}
		}
		return nil
	}})
	if err != nil {
		return err
	}
	for _, r := range ranges {
		if r.Err != nil {
			return r.Err
		}
	}
	return errors.Join(skipped...)
}

// stream is a running Stream.
type stream struct {
	Stream
	retrier *admin.Retrier
	stop    context.CancelFunc
	workers chan struct{} // has an element for each running worker

	// emitting has an element during Emit, and guards emitErr. Emit may wait for the network, and a goroutine that waited
	// for a mutex meanwhile would stop the clock of a test in virtual time.
	emitting chan struct{}
	emitErr  error

	mu      sync.Mutex
	skipped []error
}

// readRange fetches a range, and starts a worker for each response. A worker emits only after the previous worker of
// the range has finished. That worker is already running, so waiting workers cannot keep it from starting.
func (s *stream) readRange(ctx context.Context, rest *ScanRange) {
	p := partitionScan{Scan: &Scan{Match: s.Match, Retrier: s.retrier}, ScanRange: *rest, client: s.retrier.Client}
	previous := make(chan struct{})
	close(previous)
	for size := firstFetchBytes; p.From < p.To && ctx.Err() == nil; size = min(4*size, maxFetchBytes) {
		batches, err := p.fetchBatches(ctx, p.From, p.To, size)
		if IsOutOfRange(err) && s.skipDeleted(ctx, &p) {
			continue
		}
		if err != nil {
			p.Err = p.describe(err)
			break
		}
		part := p
		part.To = min(p.To, batches[len(batches)-1].NextOffset())
		turn, finished := previous, make(chan struct{})
		s.workers <- struct{}{}
		go func() {
			if s.search(ctx, &part, batches, turn) {
				rest.From = part.To
			}
			<-s.workers
			close(finished)
		}()
		p.From, previous = part.To, finished
	}
	<-previous
	if ctx.Err() == nil {
		*rest = p.ScanRange
	}
}

// skipDeleted moves p to the start of its log and returns true, if retention has overtaken the scan.
func (s *stream) skipDeleted(ctx context.Context, p *partitionScan) bool {
	start, err := s.retrier.OffsetAt(ctx, &p.PartitionState, admin.AtLogStart)
	if err != nil || start <= p.From {
		return false
	}
	next := min(start, p.To)
	s.noteSkipped(fmt.Errorf("offsets %d to %d of %s-%d were skipped: %w", p.From, next-1, p.Topic, p.Partition,
		ErrRecordsDeleted))
	p.From = next
	return true
}

func (s *stream) noteSkipped(reason error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.skipped) < maxSkipReports {
		s.skipped = append(s.skipped, reason)
	}
}

// search emits the matches in batches once turn is closed, and reports whether it has emitted all.
func (s *stream) search(ctx context.Context, p *partitionScan, batches []fetchedBatch, turn <-chan struct{}) bool {
	var held []*ScannedRecord
	heldBytes := 0
	emit := func() bool {
		<-turn
		s.emitting <- struct{}{}
		defer func() { <-s.emitting }()
		if len(held) > 0 && ctx.Err() == nil {
			s.emitErr = s.Emit(held)
		}
		if s.emitErr != nil {
			s.stop()
		}
		held, heldBytes = nil, 0
		return ctx.Err() == nil
	}
	hold := func(r *ScannedRecord) bool {
		held = append(held, r.clone())
		heldBytes += r.Size
		return heldBytes < maxHeldBytes || emit()
	}
	for _, b := range batches {
		if _, stopped := p.visitBatch(ctx, b, p.From, p.To, hold); stopped {
			break
		}
		if p.skipped != nil {
			s.noteSkipped(p.skipped)
			p.skipped = nil
		}
	}
	return emit()
}
