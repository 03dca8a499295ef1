package redrive

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/records"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/protocol/record"
)

const (
	maxRoundRecords = 5000
	maxRoundBatches = 500
	maxRoundBytes   = 4 << 20
	// roundsPerSecond spreads the records of a rate-limited run over each second.
	roundsPerSecond  = 5
	concurrentWrites = 8
	// stopTimeout is how long a cancelled run may take to finish its round.
	stopTimeout = 3 * time.Second
)

// run is the state of Redrive.Run.
type run struct {
	*Redrive
	started   bool
	producer  record.Producer // of the latest round
	nextRound time.Time       // when the rate allows another round
}

// Run sends the records of the job that have not been sent. The report is valid even with an error, after which another
// run continues the job. If ctx ends, Run tries to finish the writes that it has begun, and returns the error of ctx.
func (r *Redrive) Run(ctx context.Context) (Report, error) {
	r.startReport(false)
	err := (&run{Redrive: r}).sendAll(ctx)
	return r.report, err
}

func (r *run) sendAll(ctx context.Context) error {
	// Otherwise the run starts at its first record, so that a mistaken command creates no topic and stops no other run.
	if r.report.Resumed || r.journal.pending != nil {
		if err := r.start(ctx); err != nil {
			return err
		}
	}
	finished, err := r.scan(ctx, func(letters []*records.ScannedRecord) error { return r.send(ctx, letters) })
	if finished && r.started {
		err = r.journal.append(ctx, entry{Kind: endEntry})
	}
	r.report.Finished = finished && err == nil
	return err
}

// start takes over the journal, completes the round of an interrupted run, and begins or continues the job.
func (r *run) start(ctx context.Context) error {
	if err := r.journal.claim(ctx); err != nil {
		return err
	}
	r.started = true
	r.producer = *r.journal.writer
	if r.journal.pending != nil {
		if err := r.completeRound(ctx, r.journal.pending); err != nil {
			return err
		}
	}
	// A resumed job may have been finished by its earlier run just now. To begin it anew would forget what it has sent.
	if r.report.Resumed || r.isCurrent() {
		r.report.Resumed = true
		r.report.SentEarlier = r.journal.sentByJob.records - r.report.Records
		return nil
	}
	// This is reported even if the append fails, because the entry may have been written all the same.
	r.report.Abandoned = r.otherJob()
	return r.journal.append(ctx, entry{Kind: beginEntry, Job: &r.Job})
}

// send writes records of one source partition, in as many rounds as they need.
func (r *run) send(ctx context.Context, letters []*records.ScannedRecord) error {
	limit := maxRoundRecords
	if r.o.Rate > 0 {
		limit = min(limit, max(1, r.o.Rate/roundsPerSecond))
	}
	next := &draft{}
	for i, letter := range letters {
		d, err := r.prepare(ctx, letter)
		if err != nil {
			return err
		}
		if d == nil {
			continue
		}
		if !r.started {
			if err := r.start(ctx); err != nil {
				return err
			}
			return r.send(ctx, letters[i:]) // another run may have sent this record before the claim
		}
		if next.records == limit || !next.hasRoomFor(d) {
			if err := r.sendDraft(ctx, next); err != nil {
				return err
			}
			next = &draft{}
		}
		next.add(letter, d)
	}
	if next.records == 0 {
		return nil
	}
	return r.sendDraft(ctx, next)
}

// draft collects the records of a round.
type draft struct {
	partition      int32 // of the source
	batches        []*draftBatch
	records, bytes int
}

type draftBatch struct {
	to         *admin.PartitionState
	letters    []*records.ScannedRecord // the source record of each delivery
	deliveries []*delivery
	bytes      int
	// rejection is set once the topic has rejected the batch for its content.
	rejection error
}

// batchFor returns the batch for the target partition of d, or nil.
func (f *draft) batchFor(d *delivery) *draftBatch {
	for _, b := range f.batches {
		if b.to == &d.target.Partitions[d.partition] {
			return b
		}
	}
	return nil
}

func (f *draft) hasRoomFor(d *delivery) bool {
	if f.bytes >= maxRoundBytes {
		return false
	}
	if b := f.batchFor(d); b != nil {
		return b.bytes+d.content.Size <= d.target.batchBytes
	}
	return len(f.batches) < maxRoundBatches
}

func (f *draft) add(letter *records.ScannedRecord, d *delivery) {
	b := f.batchFor(d)
	if b == nil {
		b = &draftBatch{to: &d.target.Partitions[d.partition]}
		f.batches = append(f.batches, b)
	}
	b.letters = append(b.letters, letter)
	b.deliveries = append(b.deliveries, d)
	b.bytes += d.content.Size
	f.partition = letter.Partition
	f.records++
	f.bytes += d.content.Size
}

// sendDraft sends all records of a draft that their topics accept, and reports the others as unsendable.
//
// A broker rejects a whole batch for one bad record. So the halves of a rejected batch are sent in rounds of their own,
// in order, until the bad record is alone.
func (r *run) sendDraft(ctx context.Context, f *draft) error {
	if err := r.sendRound(ctx, f); err != nil {
		return err
	}
	for _, b := range f.batches {
		if b.rejection == nil {
			continue
		}
		if len(b.letters) == 1 {
			r.report.Unsendable.Add(b.letters[0], b.rejection)
			continue
		}
		for _, half := range b.halves() {
			if err := r.sendDraft(ctx, half); err != nil {
				return err
			}
		}
	}
	return nil
}

// halves splits a batch of at least two records.
func (b *draftBatch) halves() []*draft {
	first, second := &draft{}, &draft{}
	for i, letter := range b.letters {
		if i < len(b.letters)/2 {
			first.add(letter, b.deliveries[i])
		} else {
			second.add(letter, b.deliveries[i])
		}
	}
	return []*draft{first, second}
}

// sendRound describes the batches in the journal, writes them, and records their outcome. A batch that is rejected for
// its content is no error: see draftBatch.rejection.
func (r *run) sendRound(ctx context.Context, f *draft) error {
	if r.o.Rate > 0 {
		if !chans.Sleep(ctx, time.Until(r.nextRound)) {
			return ctx.Err()
		}
		r.nextRound = time.Now().Add(time.Duration(f.records) * time.Second / time.Duration(r.o.Rate))
	}
	planned, err := r.planRound(ctx, f)
	if err != nil || ctx.Err() != nil {
		return cmp.Or(ctx.Err(), err)
	}
	// To stop in the middle would be safe, but the report could not say how many records were sent.
	ctx, cancel := outlast(ctx, stopTimeout)
	defer cancel()
	if err := r.journal.append(ctx, entry{Kind: roundEntry, Round: planned}); err != nil {
		return err
	}
	outcomes := make([]error, len(f.batches))
	var writes errgroup.Group
	writes.SetLimit(concurrentWrites)
	for i, b := range f.batches {
		writes.Go(func() error {
			outcomes[i] = r.write(ctx, planned, planned.Batches[i], b.deliveries)
			return nil
		})
	}
	_ = writes.Wait() // errors are in outcomes
	for i, b := range f.batches {
		if outcomes[i] == nil {
			r.countSent(b.deliveries)
		} else if isRejectedForContent(outcomes[i]) {
			b.rejection = outcomes[i]
		}
	}
	if err := r.settle(ctx, outcomes); err != nil {
		return err
	}
	otherOutcomes := slices.DeleteFunc(outcomes, isRejectedForContent)
	return cmp.Or(otherOutcomes...)
}

func (r *run) countSent(deliveries []*delivery) {
	for _, d := range deliveries {
		r.countDelivery(d)
	}
	if r.o.Progress != nil {
		r.o.Progress(r.report.Records)
	}
}

// planRound gives a draft its producer epoch and the high watermarks of its targets.
func (r *run) planRound(ctx context.Context, f *draft) (*round, error) {
	if r.producer.Epoch == math.MaxInt16-1 {
		producer, err := newProducer(ctx, r.retrier, r.journal.partition)
		if err != nil {
			return nil, err
		}
		r.producer = producer
	}
	r.producer.Epoch++
	var targets []admin.PartitionState
	for _, b := range f.batches {
		targets = append(targets, *b.to)
	}
	ends, failed := r.retrier.OffsetsAt(ctx, targets, admin.AtHighWatermark)
	planned := &round{
		Partition: f.partition, HasNamedTarget: r.Job.To != "", ProducerID: r.producer.ID, Epoch: r.producer.Epoch,
	}
	for _, b := range f.batches {
		if err := failed[b.to.TopicPartition]; err != nil {
			return nil, err
		}
		batch := plannedBatch{
			Topic: b.to.Topic, TopicID: b.to.TopicID.String(), Partition: b.to.Partition,
			After: ends.Of(b.to.TopicPartition),
		}
		for i, d := range b.deliveries {
			batch.Offsets = append(batch.Offsets, b.letters[i].Offset)
			if d.originalOffset >= 0 {
				batch.Originals = append(batch.Originals, d.originalOffset)
			}
		}
		planned.Batches = append(planned.Batches, batch)
	}
	return planned, nil
}

// settle records which batches of the pending round were written. If that is unknown for a batch, it returns the
// batch's error, and leaves the round to the next run.
func (r *run) settle(ctx context.Context, outcomes []error) error {
	settled := entry{Kind: settleEntry}
	for i, err := range outcomes {
		if isUnwritten(err) {
			settled.Unwritten = append(settled.Unwritten, i)
		} else if err != nil {
			return err
		}
	}
	return r.journal.append(ctx, settled)
}

// outlast returns a context that ends a delay after its parent.
func outlast(parent context.Context, delay time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(parent))
	stop := context.AfterFunc(parent, func() {
		chans.Sleep(ctx, delay)
		cancel()
	})
	return ctx, func() {
		stop()
		cancel()
	}
}
