package redrive

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/records"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/record"
)

// ErrTakenOver ends a run after another run for the same topic has started.
var ErrTakenOver = errors.New("another redrive of this topic has started and taken over; nothing is sent twice")

// The kinds of journal entries.
const (
	claimEntry  = "claim"  // a run starts; later entries of earlier runs do not count
	beginEntry  = "begin"  // a job begins, and replaces an unfinished one
	roundEntry  = "round"  // batches are about to be written
	settleEntry = "settle" // the outcome of each of those batches is known
	endEntry    = "end"    // the job is finished
)

const (
	maxEntryBytes = 1 << 20
	// maxBlocksInBroker limits an offsetSet in the console to about 10 MB, or 12 million consecutive offsets.
	maxBlocksInBroker = 200_000
)

// entry is the value of a record in the journal.
type entry struct {
	Kind string `json:"kind"`
	// Run is the producer ID with which a run writes the journal.
	Run int64 `json:"run"`
	// TopicID, in a claim, tells the source topic from an earlier topic of the same name.
	TopicID string `json:"topicId,omitempty"`
	Job     *Job   `json:"job,omitempty"`
	Round   *round `json:"round,omitempty"`
	// Unwritten has the indexes of the round's batches that were not written.
	Unwritten []int `json:"unwritten,omitempty"`
}

// round describes records of one source partition that are written together, as one batch for each target partition.
// Each round has a new producer epoch, so each batch starts at sequence 0.
type round struct {
	Partition int32 `json:"partition"`
	// HasNamedTarget is set if the target is the job's Request.To, and does not come from the headers.
	HasNamedTarget bool           `json:"namedTarget,omitempty"`
	ProducerID     int64          `json:"producerId"`
	Epoch          int16          `json:"epoch"`
	Batches        []plannedBatch `json:"batches"`
}

// plannedBatch has all that another run needs to find a batch, or to build it again.
type plannedBatch struct {
	Topic     string `json:"topic"`
	TopicID   string `json:"topicId"`
	Partition int32  `json:"partition"`
	// After is a high watermark of the target partition from before the batch was written.
	After int64 `json:"after"`
	// Offsets are those of the records in the source partition, in ascending order.
	Offsets []int64 `json:"offsets"`
	// Originals has the offsets in the target partition that the records name as their origin, where they do.
	Originals []int64 `json:"originals,omitempty"`
}

// journal is partition 0 of the journal topic of one source topic, and the state that its entries add up to.
type journal struct {
	name      string
	retrier   *admin.Retrier
	source    admin.TopicState
	inBroker  bool
	partition *admin.PartitionState // nil while the topic does not exist
	writer    *record.Producer      // nil until this run claims the journal
	next      int64                 // the first offset that has not been applied

	owner     int64  // the run whose entries count, or -1
	job       *Job   // the unfinished job, or nil
	pending   *round // the round that is not settled, or nil
	sent      history
	sentByJob history // since the latest begin entry
}

func readJournal(ctx context.Context, retrier *admin.Retrier, source admin.TopicState, inBroker bool) (*journal, error) {
	j := &journal{
		name: kafka.JournalOf(source.Name), retrier: retrier, source: source, inBroker: inBroker, owner: -1,
		sent: newHistory(), sentByJob: newHistory(),
	}
	topic, err := admin.DescribeTopicState(ctx, retrier.Client, j.name)
	if admin.IsUnknownTopic(err) {
		return j, nil
	}
	if err != nil {
		return nil, j.describe(err)
	}
	j.partition = &topic.Partitions[0]
	end, err := retrier.OffsetAt(ctx, j.partition, admin.AtHighWatermark)
	if err != nil {
		return nil, j.describe(err)
	}
	return j, j.readUpTo(ctx, end)
}

func (j *journal) describe(err error) error {
	return needs(fmt.Errorf("keep track of the sent records: %w", err), "CREATE, READ and WRITE", j.name)
}

func (j *journal) unusable(cause error) error {
	return fmt.Errorf("it is unknown which records were sent before: %w; `stele topic delete %s` starts over, "+
		"as if none had been sent", cause, j.name)
}

// readUpTo applies the entries below an offset.
func (j *journal) readUpTo(ctx context.Context, end int64) error {
	visit := func(r *records.ScannedRecord) error {
		var e entry
		if len(r.Value) > maxEntryBytes || json.Unmarshal(r.Value, &e) != nil || !e.isValid() {
			return j.unusable(fmt.Errorf("offset %d of %s is not an entry that this version knows", r.Offset, j.name))
		}
		j.apply(e)
		if j.inBroker && len(j.sent.sources) > maxBlocksInBroker {
			return fmt.Errorf("%s is too large for the console; use `stele redrive`", j.name)
		}
		return nil
	}
	err := records.ReadRanges(ctx, j.retrier, visit, records.ScanRange{PartitionState: *j.partition, From: j.next, To: end})
	if errors.Is(err, records.ErrRecordsDeleted) {
		return j.unusable(err)
	}
	j.next = end
	return err
}

func (e entry) isValid() bool {
	switch e.Kind {
	case claimEntry, settleEntry, endEntry:
		return true
	case beginEntry:
		return e.Job != nil
	case roundEntry:
		isMalformed := func(b plannedBatch) bool { return len(b.Offsets) == 0 || !slices.IsSorted(b.Offsets) }
		return e.Round != nil && len(e.Round.Batches) <= maxRoundBatches &&
			!slices.ContainsFunc(e.Round.Batches, isMalformed)
	}
	return false
}

func (j *journal) apply(e entry) {
	switch {
	case e.Kind == claimEntry && e.TopicID == j.source.ID.String():
		j.owner = e.Run
	case e.Kind == claimEntry:
		j.owner = -1
	case e.Run != j.owner:
		// The writer has been taken over. It finds that out from this very entry, and does not act on it.
	case e.Kind == beginEntry:
		j.job, j.sentByJob = e.Job, newHistory()
	case e.Kind == endEntry:
		j.job = nil
	case e.Kind == roundEntry:
		j.pending = e.Round
	case e.Kind == settleEntry && j.pending != nil:
		for i, b := range j.pending.Batches {
			if !slices.Contains(e.Unwritten, i) {
				j.sent.add(j.pending, b)
				j.sentByJob.add(j.pending, b)
			}
		}
		j.pending = nil
	}
}

// claim makes this run the owner of the journal. Afterwards j has every entry of earlier runs that will ever count.
func (j *journal) claim(ctx context.Context) error {
	if j.partition == nil {
		if err := j.create(ctx); err != nil {
			return j.describe(err)
		}
	}
	writer, err := newProducer(ctx, j.retrier, j.partition)
	if err != nil {
		return j.describe(err)
	}
	j.writer = &writer
	return j.append(ctx, entry{Kind: claimEntry, TopicID: j.source.ID.String()})
}

// create creates the topic, as durable as the source topic, and waits until the bootstrap server knows it.
func (j *journal) create(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, admin.FailoverTimeout)
	defer cancel()
	first := j.source.Partitions[0]
	replicas := int16(len(first.Replicas) - len(first.Adding))
	keepAll := map[string]*string{"cleanup.policy": new("delete"), "retention.ms": new("-1"), "retention.bytes": new("-1")}
	created, err := kadm.NewClient(j.retrier.Client).CreateTopic(ctx, 1, replicas, keepAll, j.name)
	if err != nil && !admin.IsTopicExists(err) {
		return admin.WrapError("create topic "+j.name, err, created.ErrMessage)
	}
	for range admin.Attempts(ctx, admin.NoTimeout) {
		var topic admin.TopicState
		topic, err = admin.DescribeTopicState(ctx, j.retrier.Client, j.name)
		if err == nil {
			j.partition = &topic.Partitions[0]
		}
		if err == nil || admin.IsRejection(err) {
			break
		}
	}
	return err
}

// append writes and applies an entry. It returns ErrTakenOver if another run's claim is before the entry in the log.
// After any error the journal must not be used again.
func (j *journal) append(ctx context.Context, e entry) error {
	e.Run = j.writer.ID
	value, err := json.Marshal(e)
	if err != nil {
		return err
	}
	if len(value) > maxEntryBytes {
		return errors.New("the job is too large for the journal; select fewer partitions")
	}
	batch := record.NewBuilder(record.BuilderOptions{Producer: j.writer})
	if err := batch.Append(time.Now().UnixMilli(), nil, value, nil); err != nil {
		return err
	}
	offset, err := produce(ctx, j.retrier, j.partition, batch.Bytes())
	if err != nil {
		return j.describe(err)
	}
	j.writer.BaseSequence = record.IncrementSequence(j.writer.BaseSequence, 1)
	if offset < j.next {
		return j.unusable(fmt.Errorf("%s has lost its entries from offset %d on", j.name, offset))
	}
	if err := j.readUpTo(ctx, offset); err != nil {
		return err
	}
	j.apply(e)
	j.next++
	if j.owner != e.Run {
		return ErrTakenOver
	}
	return nil
}
