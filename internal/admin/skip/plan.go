package skip

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/admin/records"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/record"
)

// maxEarlierRecords limits the records between the committed offset and the skipped record. Their copies must fit into
// one transaction.
const maxEarlierRecords = 100_000

// Request says which record a group should skip.
type Request struct {
	Group string
	// Where narrows down the partition. Unless it names exactly one, the group must be behind in exactly one of the
	// selected partitions. The zero value selects all partitions of the group.
	Where admin.Selection
	// Offset is that of the record, or -1 for the first record at or after the committed offset.
	Offset int64
	// CopyTo is an existing topic without compaction that gets the record and the earlier ones as dead letters, or "".
	CopyTo string
	// SkipEarlier accepts that records between the committed offset and Offset are passed over without a copy.
	SkipEarlier bool
}

// Plan is a Request that has been resolved to one record.
type Plan struct {
	Group     string `json:"group"`
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Committed int64  `json:"committedOffset"`
	Offset    int64  `json:"offset"`
	// AlreadyPast is set if the group has committed beyond Offset. There is then no Record, and nothing to execute.
	AlreadyPast bool `json:"alreadyPast"`
	// Earlier counts the records from Committed up to Offset, without those of aborted transactions. A group has one
	// offset per partition, so it passes over them too.
	Earlier int64  `json:"earlierRecords"`
	CopyTo  string `json:"copyTo,omitempty"`
	// Notes are sentences that a user should read before confirming.
	Notes  []string    `json:"notes"`
	Record *kgo.Record `json:"-"`

	partition   admin.PartitionState
	logStart    int64
	metadata    string // of the commit; Kafka Streams keeps its stream time there
	skipEarlier bool
	isAborted   bool // Record belongs to an aborted transaction
	largest     int  // upper bound on the bytes of the largest record that was read
}

// Prepare finds the record, and changes nothing. It needs DESCRIBE on the group and READ on the topic. It fails for a
// share group, and if there is no such record. See also Plan.Check.
func Prepare(ctx context.Context, client *kgo.Client, request Request) (*Plan, error) {
	var p *Plan
	err := admin.Retry(ctx, client, func() error {
		p = &Plan{
			Group: request.Group, Offset: request.Offset, CopyTo: request.CopyTo, Notes: []string{},
			skipEarlier: request.SkipEarlier,
		}
		return p.prepare(ctx, client, request.Where)
	})
	if err != nil {
		return nil, p.wrapError(err)
	}
	return p, nil
}

func (p *Plan) wrapError(err error) error {
	if admin.IsDenied(err) {
		needed := "READ on the group and on its topic, and WRITE on the transactional ids that start with " + kafka.SkipIDPrefix
		if p.CopyTo != "" {
			needed += "; the copy needs WRITE and DESCRIBE_CONFIGS on topic " + p.CopyTo
		}
		err = fmt.Errorf("%w; a skip needs %s", err, needed)
	}
	return fmt.Errorf("skip a record of group %s: %w", p.Group, err)
}

var errShareGroup = errors.New("it is a share group, which gives up a failing record by itself after " +
	"share.delivery.count.limit attempts, 5 by default; `stele group explain` shows the attempts so far, and the group " +
	"setting errors.deadletterqueue.topic.name keeps such records")

func (p *Plan) prepare(ctx context.Context, client *kgo.Client, where admin.Selection) error {
	membership, err := groups.DescribeMembership(ctx, client, "describe the group", p.Group)
	if err != nil {
		return err
	}
	if membership.Protocol == groups.ShareProtocol {
		return errShareGroup
	}
	commits, _, err := membership.Offsets(ctx, kadm.NewClient(client))
	if err == nil {
		err = commits.Error()
	}
	if err != nil {
		return admin.WrapError("fetch the committed offsets", err)
	}
	if membership.State == "Dead" && len(commits) == 0 {
		return admin.ErrNoSuchGroup
	}
	if err := p.choosePartition(ctx, client, where); err != nil {
		return err
	}
	p.Committed = -1
	if commit, found := commits.Lookup(p.Topic, p.Partition); found {
		p.Committed, p.metadata = commit.At, commit.Metadata
	}
	if p.Offset >= 0 && p.Committed > p.Offset {
		p.AlreadyPast = true
		return nil
	}
	if err := p.checkCopyTopic(ctx, client); err != nil {
		return err
	}
	if err := p.findRecord(ctx, client); err != nil {
		return err
	}
	p.noteEffectOnMembers(membership)
	return nil
}

func (p *Plan) choosePartition(ctx context.Context, client *kgo.Client, where admin.Selection) (err error) {
	if len(where.Partitions) > 1 {
		return fmt.Errorf("a record is in one partition; name only that, as in %s:%d", where.Topic, where.Partitions[0])
	}
	if len(where.Partitions) == 0 {
		// Another partition may be behind when the command is repeated, and has another record at the same offset.
		if p.Offset >= 0 {
			return errors.New("an offset needs its topic and partition, as in --topic orders:1")
		}
		where, err = onlyLaggingPartition(ctx, client, p.Group, where.Topic)
		if err != nil {
			return err
		}
	}
	topic, err := admin.DescribeTopicState(ctx, client, where.Topic)
	if err != nil {
		return err
	}
	p.Topic, p.Partition = where.Topic, where.Partitions[0]
	p.partition, err = topic.PartitionByID(p.Partition)
	return err
}

// onlyLaggingPartition returns the partition in which a group is behind: of one topic, or of any if topic is "".
func onlyLaggingPartition(ctx context.Context, client *kgo.Client, group, topic string) (only admin.Selection, err error) {
	lags, missing, err := groups.Lags(ctx, client, admin.RequestTimeout, group)
	if err := errors.Join(err, missing); err != nil {
		return only, fmt.Errorf("%w; name the partition with --topic TOPIC:PARTITION", err)
	}
	var names []string
	for _, lag := range lags {
		for _, p := range lag.Partitions {
			if p.Lag > 0 && (topic == "" || topic == p.Topic) {
				only = admin.Selection{Topic: p.Topic, Partitions: []int32{p.Partition}}
				names = append(names, groups.SelectionOf(p.TopicPartition()))
			}
		}
	}
	switch len(names) {
	case 0:
		return only, errors.New("no record is waiting after its committed offsets; if it has never committed in the " +
			"partition, name that with --topic TOPIC:PARTITION")
	case 1:
		return only, nil
	}
	return only, fmt.Errorf("it is behind in %s; name one with --topic, as the application's error or `%s` does",
		humanize.FirstNames(names, ", ", 5), groups.GroupCommand("explain", group))
}

func (p *Plan) checkCopyTopic(ctx context.Context, client *kgo.Client) error {
	switch p.CopyTo {
	case "":
		return nil
	case p.Topic:
		return errors.New("the consumer would fail on a copy in the same topic too; choose another topic")
	}
	_, err := admin.DescribeTopicState(ctx, client, p.CopyTo)
	if admin.IsUnknownTopic(err) {
		return fmt.Errorf("there is no topic %s for the copy; create it with `stele topic create %s`", p.CopyTo,
			humanize.ShellQuote(p.CopyTo))
	}
	if err != nil {
		return err
	}
	policies, err := topics.CleanupPolicies(ctx, client, p.CopyTo)
	if err != nil {
		return fmt.Errorf("check that the topic for the copy is not compacted: %w", err)
	}
	if slices.Contains(policies, "compact") {
		return fmt.Errorf("topic %s is compacted, so a copy would be deleted once another record has its key; choose a "+
			"topic with cleanup.policy=delete", p.CopyTo)
	}
	return nil
}

// TopicPartition returns the partition of the record.
func (p *Plan) TopicPartition() kafka.TopicPartition { return p.partition.TopicPartition }

// first returns the offset at which a consumer of the group starts, at the earliest.
func (p *Plan) first() int64 { return max(p.Committed, p.logStart) }

// findRecord sets Record, Offset and Earlier.
func (p *Plan) findRecord(ctx context.Context, client *kgo.Client) (err error) {
	retrier := admin.NewRetrier(client)
	p.logStart, err = retrier.OffsetAt(ctx, &p.partition, admin.AtLogStart)
	if err != nil {
		return err
	}
	end, err := retrier.OffsetAt(ctx, &p.partition, admin.AtHighWatermark)
	if err != nil {
		return err
	}
	at, named := p.TopicPartition(), p.Offset
	if named >= 0 && (named < p.logStart || named >= end) {
		return fmt.Errorf("%s has no offset %d: its log starts at %d and ends before %d", at, named, p.logStart, end)
	}
	isUndecided := false
	err = p.read(ctx, client, end, func(r *records.ScannedRecord) bool {
		// A consumer with read_uncommitted does receive an aborted record. If the user names one, taking the next
		// record instead would skip a good one.
		if r.Transaction == records.TransactionAborted && r.Offset != named {
			return true
		}
		isUndecided = r.Transaction == records.TransactionUnstable
		p.largest = max(p.largest, record.MaxRecordSize(r.Key, r.Value, r.Headers))
		if r.Offset >= named {
			p.Record = r.ClientRecord(p.Topic)
			p.isAborted = r.Transaction == records.TransactionAborted
			return false
		}
		p.Earlier++
		return !isUndecided && p.Earlier <= maxEarlierRecords
	})
	switch {
	case err != nil:
		return err
	case isUndecided:
		return fmt.Errorf("a transaction is open in %s, which stops consumers with read_committed; "+
			"`stele topic producers %s --open` shows whose it is", at, p.Topic)
	case p.Earlier > maxEarlierRecords:
		return fmt.Errorf("more than %d records lie before offset %d of %s, where the group is at %d; check the offset",
			maxEarlierRecords, named, at, p.first())
	case p.Record == nil:
		return fmt.Errorf("no record is waiting in %s from offset %d on", at, max(named, p.first()))
	case named >= 0 && p.Record.Offset != named:
		// The next record may be a good one, for example if compaction has removed the record that failed.
		return fmt.Errorf("%s has no record at offset %d, which is a transaction marker or was compacted; the next record "+
			"is at offset %d: name that offset if the application fails on it", at, named, p.Record.Offset)
	}
	p.Offset = p.Record.Offset
	p.noteRecord(end)
	return nil
}

func (p *Plan) note(format string, args ...any) {
	p.Notes = append(p.Notes, fmt.Sprintf(format, args...))
}

func (p *Plan) noteRecord(end int64) {
	if p.Committed < 0 {
		p.note("The group has no committed offset in this partition, so all its records count as unprocessed.")
	}
	if p.isAborted {
		p.note("This record's transaction was aborted, so it is never copied, and a consumer with read_committed does " +
			"not receive it. For such a consumer, leave out the offset to find the next record.")
	}
	if p.Earlier > 0 {
		p.note("The group would also pass over %s from offset %d on, which the application may not have processed.",
			humanize.Plural(int(p.Earlier), "earlier record"), p.first())
		return
	}
	if p.Offset > p.first() {
		p.note("Between offset %d and this record are only transaction markers, aborted records or gaps from compaction.",
			p.first())
	}
	if p.Offset+1 < end {
		p.note("This is the first uncommitted record, and it may be a good one: consumers commit many records at once, " +
			"so the record that fails is often a later one. If the application's error names another offset, use that.")
	}
}

func (p *Plan) noteEffectOnMembers(membership groups.Membership) {
	switch {
	case len(membership.Members) == 0:
	case membership.Protocol == groups.StreamsProtocol:
		p.note("The members of a streams group are not disturbed. The new offset applies when the task next starts.")
	default:
		p.note("The member that owns the partition is removed from the group, joins again, and repeats what it had not " +
			"committed. The other members go through a rebalance, as when a consumer restarts.")
	}
}

// Check fails if the plan passes over earlier records, and the request neither copies them nor accepts that.
func (p *Plan) Check() error {
	if p.Earlier == 0 || p.CopyTo != "" || p.skipEarlier {
		return nil
	}
	return p.wrapError(fmt.Errorf("this also passes over the earlier records at %s, and the application may not have "+
		"processed them", humanize.Offsets(p.first(), p.Offset-1)))
}

// Verdict says in one sentence what executing the plan would do.
func (p *Plan) Verdict() string {
	if p.AlreadyPast {
		return fmt.Sprintf("Group %s is already past offset %d of %s, so there is nothing to skip.", p.Group, p.Offset,
			p.TopicPartition())
	}
	return fmt.Sprintf("Group %s would skip %s.", p.Group, p.subject())
}

// subject names the skipped records and their copies.
func (p *Plan) subject() string {
	text := fmt.Sprintf("the record at offset %d of %s", p.Offset, p.TopicPartition())
	if p.Earlier > 0 {
		text += " and " + humanize.Plural(int(p.Earlier), "earlier record")
	}
	hasRecordsToCopy := p.Earlier > 0 || !p.isAborted
	if p.CopyTo != "" && hasRecordsToCopy {
		text += ", with a copy in topic " + p.CopyTo
	}
	return text
}

// UndoCommand returns the command that moves the group back to where it was. flags are as for admin.GroupCommand.
func (p *Plan) UndoCommand(flags ...string) string {
	change := groups.OffsetChange{
		Topic: p.Topic, Partition: p.Partition, From: p.Committed, To: p.Offset + 1, FromMetadata: p.metadata,
	}
	return groups.UndoCommand(p.Group, []groups.OffsetChange{change}, flags...)
}

// read passes the records from the group's position up to end to visit, until it returns false. visit must not retain
// them. read fails if a record on the way cannot be read, because the group would pass over it uncounted and uncopied.
func (p *Plan) read(ctx context.Context, client *kgo.Client, end int64, visit func(*records.ScannedRecord) bool) error {
	_, _, err := records.ScanRecords(ctx, client, records.Scan{
		Ranges: []records.ScanRange{{PartitionState: p.partition, From: p.first(), To: end}},
		Limit:  1, // the first match ends the scan
		Match:  func(r *records.ScannedRecord) bool { return !visit(r) },
		// Without a Retrier, a new leader whose high watermark is still behind would end the scan early and without an error.
		Retrier: admin.NewRetrier(client),
	})
	return err
}
