package redrive

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/records"
	"github.com/stelelog/stele/internal/base/humanize"
)

// checkTargets fails if a pending round copies records to an existing topic that this job does not name. Otherwise,
// whoever can write the journal could make this run copy any record of the source to a topic of their choice.
func (r *Redrive) checkTargets(ctx context.Context, pending *round) error {
	if !pending.HasNamedTarget {
		return nil // rebuild checks each record against its headers
	}
	for _, b := range pending.Batches {
		t, err := r.plannedTarget(ctx, b)
		if err != nil {
			return err
		}
		if t != nil && t.Name != r.Job.To {
			return fmt.Errorf("%[1]s says that another redrive was writing to topic %[2]s; if you expect that, "+
				"first complete those writes with `stele redrive %[3]s --to %[2]s --until 0`", r.journal.name, t.Name, r.source.Name)
		}
	}
	return nil
}

// plannedTarget returns the topic of a batch, or nil if that topic has been deleted.
func (r *Redrive) plannedTarget(ctx context.Context, b plannedBatch) (*target, error) {
	t, err := r.router.target(ctx, b.Topic)
	wasCreatedAgain := err == nil && t.ID.String() != b.TopicID
	if isUnsendable(err) || wasCreatedAgain {
		return nil, nil
	}
	return t, err
}

// completeRound settles the round that an earlier run has left. A batch that the broker rejects does not end this run:
// its records count as not sent, and this run may not even select them.
func (r *run) completeRound(ctx context.Context, pending *round) error {
	if err := r.checkTargets(ctx, pending); err != nil {
		return err
	}
	outcomes := make([]error, len(pending.Batches))
	for i, b := range pending.Batches {
		outcomes[i] = r.completeBatch(ctx, pending, b)
		// The earlier run may have had other permissions, so a denial says nothing about its request.
		isKnown := outcomes[i] == nil || (isUnwritten(outcomes[i]) && !admin.IsDenied(outcomes[i]))
		if !isKnown {
			return fmt.Errorf("complete the writes of an interrupted redrive: %w", outcomes[i])
		}
	}
	return r.settle(ctx, outcomes)
}

// completeBatch makes sure that a batch is in its log once.
//
// Both steps are needed. The earlier run's request may still be on its way, so a batch that is not in the log must be
// written with the same producer and sequence, of which the broker accepts only one. And the broker forgets a producer
// after producer.id.expiration.ms, so a batch that is in the log must not be written at all.
func (r *run) completeBatch(ctx context.Context, of *round, b plannedBatch) error {
	t, err := r.plannedTarget(ctx, b)
	if err != nil {
		return err
	}
	if t == nil {
		return unwrittenError{fmt.Errorf("topic %s was deleted", b.Topic)}
	}
	p, err := t.PartitionByID(b.Partition)
	if err != nil {
		return err
	}
	found, err := r.isInLog(ctx, of, p, b.After)
	switch {
	case found:
		return nil
	case errors.Is(err, records.ErrRecordsDeleted):
		r.doubt(len(b.Offsets), b, "may arrive twice: the part of the log in which they would be has been deleted")
	case err != nil:
		return err
	}
	deliveries, err := r.rebuild(ctx, of, b, t)
	if err != nil {
		return err
	}
	if gone := len(b.Offsets) - len(deliveries); gone > 0 {
		r.doubt(gone, b, "could not be sent: they have been deleted since")
	}
	if len(deliveries) == 0 {
		return nil
	}
	err = r.write(ctx, of, b, deliveries)
	// The earlier batch has arrived after all. If it has more records, the broker does not take this one for a retry.
	if errors.Is(err, kerr.OutOfOrderSequenceNumber) || errors.Is(err, kerr.DuplicateSequenceNumber) {
		return nil
	}
	if err == nil {
		r.countSent(deliveries)
		r.completed.add(b.Topic, of.Partition, b.Offsets...)
	}
	return err
}

func (r *run) doubt(records int, b plannedBatch, what string) {
	r.report.Doubts = append(r.report.Doubts, fmt.Sprintf("%s that an interrupted run was writing to %s-%d %s",
		humanize.Plural(records, "record"), b.Topic, b.Partition, what))
}

// isInLog reports whether a partition has a batch of a round at or above an offset.
func (r *run) isInLog(ctx context.Context, of *round, p admin.PartitionState, from int64) (bool, error) {
	end, err := r.retrier.OffsetAt(ctx, &p, admin.AtHighWatermark)
	if err != nil {
		return false, err
	}
	errFound := errors.New("found")
	err = records.ReadRanges(ctx, r.retrier, func(written *records.ScannedRecord) error {
		if written.ProducerID == of.ProducerID && written.ProducerEpoch == of.Epoch {
			return errFound
		}
		return nil
	}, records.ScanRange{PartitionState: p, From: from, To: end})
	if errors.Is(err, errFound) {
		return true, nil
	}
	return false, err
}

// rebuild returns those records of a batch to t that still exist.
func (r *run) rebuild(ctx context.Context, of *round, b plannedBatch, t *target) (deliveries []*delivery, err error) {
	source, err := r.scanRange(Range{of.Partition, b.Offsets[0], b.Offsets[len(b.Offsets)-1] + 1})
	if err != nil {
		return nil, err
	}
	to := ""
	if of.HasNamedTarget {
		to = b.Topic
	}
	size := 0
	err = records.ReadRanges(ctx, r.retrier, func(letter *records.ScannedRecord) error {
		if _, isPlanned := slices.BinarySearch(b.Offsets, letter.Offset); !isPlanned {
			return nil
		}
		d, err := r.router.route(ctx, letter, to)
		if isUnsendable(err) {
			return nil
		}
		if err != nil {
			return err
		}
		if d.target != t || size > maxRoundBytes {
			return r.journal.unusable(fmt.Errorf("the last round in %s does not fit the records", r.journal.name))
		}
		deliveries = append(deliveries, d)
		size += d.content.Size
		return nil
	}, source)
	if errors.Is(err, records.ErrRecordsDeleted) {
		return deliveries, nil
	}
	return deliveries, err
}
