// Package redrive sends records again: dead letters to the topics that their headers name, or any records to one topic.
//
// It sends each record once, also for consumers that read uncommitted records, and however a run ends. Before it writes
// batches, it describes them in a journal topic. The next run looks for those batches in their logs, and writes the
// missing ones with the same producer ID, epoch and sequence. docs/design/redrive.md has the reasoning.
//
// The package has no locks: all state changes in the calls of search.Emit, which do not overlap. Start reading at Plan
// and Redrive.Run.
package redrive

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/records"
	"github.com/stelelog/stele/internal/admin/search"
)

// Request is what the user has asked for.
type Request struct {
	Topic string `json:"topic"`
	// To is the topic that gets all records. If it is empty, each record returns to its original topic.
	To        string           `json:"to,omitempty"`
	Selection search.Selection `json:"selection"`
	// Again includes the records that earlier jobs have sent.
	Again bool `json:"again,omitempty"`
	// Discarded selects among the records that a truncation has removed from the topic. They return to their partitions.
	Discarded bool `json:"discarded,omitempty"`
}

// Job is a Request with the offsets that the topic had when it began. A job takes several runs if it is interrupted.
type Job struct {
	Request
	TopicID string `json:"topicId"`
	// Began (Unix ms) is the time from which a selection such as "-1h" counts back.
	Began  int64   `json:"began"`
	Ranges []Range `json:"ranges"`
}

// Range is the offsets [From, To) of a partition.
type Range struct {
	Partition int32 `json:"partition"`
	From      int64 `json:"from"`
	To        int64 `json:"to"`
}

// sameInJournal reports whether two values are equal once they have been written to the journal and read back.
func sameInJournal[T Request | *Job](a, b T) bool {
	// These types have nothing that JSON cannot encode.
	first, _ := json.Marshal(a)
	second, _ := json.Marshal(b)
	return string(first) == string(second)
}

// Options configures a Redrive.
type Options struct {
	Search search.Options
	// Keeper is a client of the cluster that has the records of Request.Discarded. nil means the cluster of the redrive.
	Keeper *kgo.Client
	// Rate limits the records per second. 0 is no limit.
	Rate int
	// Progress, unless it is nil, is called with the number of records that the run has sent so far.
	Progress func(sent int)
}

// Redrive is a job that is ready for one call of Preview or Run.
type Redrive struct {
	Job Job

	o       Options
	retrier *admin.Retrier
	source  admin.TopicState
	router  *router
	journal *journal
	// discarded is nil unless the request is for those records.
	discarded map[int32]*records.DiscardedLog
	// completed has the records of an interrupted round that this run has sent, or that this preview has counted.
	completed offsetSet
	// originals has the original offsets of the records that the report counts.
	originals originalSet
	report    Report
}

// Plan returns the unfinished job of the same request if there is one, and otherwise a new job that ends at the
// current high watermarks. It changes nothing, and fails if a selected partition cannot be read.
func Plan(ctx context.Context, client *kgo.Client, request Request, o Options) (*Redrive, error) {
	selected, err := search.New(request.Selection, o.Search)
	if err != nil {
		return nil, err
	}
	r, err := load(ctx, client, request, o)
	if err != nil {
		return nil, err
	}
	if unfinished := r.journal.job; unfinished != nil && sameInJournal(unfinished.Request, request) {
		r.Job = *unfinished
		return r, nil
	}
	r.Job = Job{Request: request, TopicID: r.source.ID.String(), Began: o.Search.Now.UnixMilli()}
	if request.Discarded {
		for _, partition := range slices.Sorted(maps.Keys(r.discarded)) {
			if wanted := request.Selection.Partitions; len(wanted) == 0 || slices.Contains(wanted, partition) {
				r.Job.Ranges = append(r.Job.Ranges, Range{partition, r.discarded[partition].From, r.discarded[partition].To})
			}
		}
		return r, nil
	}
	ranges, err := selected.Ranges(ctx, r.retrier, r.source)
	if err != nil {
		return nil, err
	}
	if unread := selected.Report().Unread; len(unread) > 0 {
		return nil, fmt.Errorf("nothing was sent, because a part of %s cannot be read: %s; try again later, or select "+
			"other partitions", request.Topic, unread[0])
	}
	for _, one := range ranges {
		if one.From < one.To {
			r.Job.Ranges = append(r.Job.Ranges, Range{one.Partition, one.From, one.To})
		}
	}
	return r, nil
}

// Open prepares a job that Plan has returned, so that a run sends no more than its preview has shown.
func Open(ctx context.Context, client *kgo.Client, job Job, o Options) (*Redrive, error) {
	r, err := load(ctx, client, job.Request, o)
	if err != nil {
		return nil, err
	}
	if r.source.ID.String() != job.TopicID {
		return nil, fmt.Errorf("nothing was sent, because topic %s was deleted and created again since the preview",
			job.Topic)
	}
	r.Job = job
	return r, nil
}

func load(ctx context.Context, client *kgo.Client, request Request, o Options) (*Redrive, error) {
	retrier := admin.NewRetrier(client)
	source, err := admin.DescribeTopicState(ctx, client, request.Topic)
	if err != nil {
		return nil, needs(err, "READ", request.Topic)
	}
	r := &Redrive{o: o, retrier: retrier, source: source, completed: offsetSet{}, originals: newOriginalSet()}
	r.router = &router{retrier: retrier, source: source.Name, isDiscarded: request.Discarded, targets: map[string]*target{}}
	if request.To != "" {
		if _, err := r.router.target(ctx, request.To); err != nil {
			return nil, err
		}
	}
	if request.Discarded {
		r.discarded, err = records.FindDiscarded(ctx, cmp.Or(o.Keeper, client), client, request.Topic)
		if err != nil {
			return nil, err
		}
		// These records get a journal of their own, because the topic may have other records at the same offsets.
		source.Name += "-discarded"
	}
	r.journal, err = readJournal(ctx, retrier, source, o.Search.InBroker)
	return r, err
}

// isCurrent reports whether the journal has r.Job as its unfinished job.
func (r *Redrive) isCurrent() bool { return sameInJournal(r.journal.job, &r.Job) }

// sentBefore returns the records that the job must not send again.
func (r *Redrive) sentBefore() history {
	switch {
	case !r.Job.Again:
		return r.journal.sent
	case r.report.Resumed:
		return r.journal.sentByJob
	}
	return history{}
}

// scanRange says where to read some offsets of the source.
func (r *Redrive) scanRange(of Range) (records.ScanRange, error) {
	p, err := r.source.PartitionByID(of.Partition)
	toRead := records.ScanRange{PartitionState: p, From: of.From, To: of.To}
	if r.discarded != nil {
		// If the grace period has ended since an interrupted run, the empty log reports that.
		toRead.Discarded = cmp.Or(r.discarded[of.Partition], &records.DiscardedLog{})
	}
	return toRead, err
}

// scan emits the selected records of the job, and reports whether it has reached the end of each range.
func (r *Redrive) scan(ctx context.Context, emit search.Emit) (finished bool, err error) {
	options := r.o.Search
	options.Now = time.UnixMilli(r.Job.Began).In(options.Now.Location())
	selected, err := search.New(r.Job.Selection, options)
	if err != nil {
		return false, err
	}
	var ranges []records.ScanRange
	for _, one := range r.Job.Ranges {
		toRead, err := r.scanRange(one)
		if err != nil {
			return false, err
		}
		ranges = append(ranges, toRead)
	}
	err = selected.Stream(ctx, r.retrier, ranges, emit)
	r.report.Search = selected.Report()
	finished = err == nil
	for _, rest := range ranges {
		finished = finished && rest.From >= rest.To
	}
	return finished, err
}

// prepare returns what to write for a selected record. If there is nothing, it counts the reason and returns nil.
func (r *Redrive) prepare(ctx context.Context, letter *records.ScannedRecord) (*delivery, error) {
	d, err := r.deliveryOf(ctx, letter)
	if isUnsendable(err) {
		r.report.Unsendable.Add(letter, err)
		return nil, nil
	}
	return d, err
}

// deliveryOf returns nil without an error for a record that has been sent to its target.
func (r *Redrive) deliveryOf(ctx context.Context, letter *records.ScannedRecord) (*delivery, error) {
	address, err := r.router.address(letter, r.Job.To)
	if err != nil {
		return nil, err
	}
	if r.completed.contains(address.topic, letter.Partition, letter.Offset) {
		return nil, nil // the report already counts it as sent
	}
	if r.sentBefore().sources.contains(address.topic, letter.Partition, letter.Offset) {
		r.report.AlreadySent++
		return nil, nil
	}
	d, err := r.router.route(ctx, letter, r.Job.To)
	if err != nil {
		return nil, err
	}
	if d.content.Key == nil && d.target.isCompacted() {
		return nil, unsendable("it has no key, which the compacted topic %s requires", d.target.Name)
	}
	return d, nil
}

// countDelivery adds a record to the report. It must be called before the record's round is settled, or the record
// would pass for a repetition of itself.
func (r *Redrive) countDelivery(d *delivery) {
	r.report.count(d.target, 1)
	r.report.countCaveat(d.caveat)
	if d.originalOffset >= 0 {
		r.countOriginal(d.target.ID.String(), d.partition, d.originalOffset)
	}
}

// countOriginal counts a record as repeated if another dead letter of the same original is sent before it.
func (r *Redrive) countOriginal(topicID string, partition int32, offset int64) {
	earlier := r.sentBefore().originals
	switch {
	case earlier.contains(topicID, partition, offset), r.originals.contains(topicID, partition, offset):
		r.report.Repeated++
	case earlier.isFull(), r.originals.isFull():
		r.report.MaybeRepeated++
	}
	r.originals.add(topicID, partition, offset)
}

// otherJob describes the unfinished job that r.Job replaces when it begins, or returns nil.
func (r *Redrive) otherJob() *AbandonedJob {
	other := r.journal.job
	if other == nil || r.isCurrent() {
		return nil
	}
	return &AbandonedJob{Request: other.Request, Began: other.Began, Sent: r.journal.sentByJob.records}
}

func (r *Redrive) startReport(isPreview bool) {
	r.report = Report{
		Topic: r.source.Name, Journal: r.journal.name, DryRun: isPreview, Resumed: r.isCurrent(), Targets: map[string]int{},
	}
	if r.report.Resumed {
		r.report.SentEarlier = r.journal.sentByJob.records
	}
}

// Preview counts what Run would send. It changes nothing.
func (r *Redrive) Preview(ctx context.Context) (Report, error) {
	r.startReport(true)
	if pending := r.journal.pending; pending != nil {
		if err := r.previewRound(ctx, pending); err != nil {
			return r.report, err
		}
	}
	_, err := r.scan(ctx, func(letters []*records.ScannedRecord) error {
		for _, letter := range letters {
			d, err := r.prepare(ctx, letter)
			if err != nil {
				return err
			}
			if d != nil {
				r.countDelivery(d)
			}
		}
		return nil
	})
	// A run that has nothing to send begins no job, and so abandons none.
	wouldBegin := r.report.Records > 0 || r.journal.pending != nil
	if other := r.otherJob(); other != nil && wouldBegin {
		other.Sent += r.report.Unconfirmed
		r.report.Abandoned = other
	}
	return r.report, err
}

// previewRound counts the records of the round that an earlier run has left.
func (r *Redrive) previewRound(ctx context.Context, pending *round) error {
	if err := r.checkTargets(ctx, pending); err != nil {
		return err
	}
	for _, b := range pending.Batches {
		t, err := r.plannedTarget(ctx, b)
		if err != nil {
			return err
		}
		if t == nil {
			continue // a run settles a batch for a deleted topic as not written
		}
		r.completed.add(b.Topic, pending.Partition, b.Offsets...)
		r.report.Unconfirmed += len(b.Offsets)
		r.report.count(t, len(b.Offsets))
		for _, offset := range b.Originals {
			r.countOriginal(b.TopicID, b.Partition, offset)
		}
	}
	return nil
}
