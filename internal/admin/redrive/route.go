package redrive

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/admin/records"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
)

const (
	// maxTargets limits the topics that the headers of one job can make it describe.
	maxTargets = 1000
	// maxBatchBytes is the size up to which a batch gets more records.
	maxBatchBytes = 512 << 10
	maxTopicName  = 249
	// maxClockSkew is how much newer than its dead letter a record can seem, because another host has set its timestamp.
	maxClockSkew = 5 * time.Second
)

// convention is the way in which a framework names the origin of a dead letter: in the headers prefix+"topic",
// prefix+"partition" and prefix+"offset".
type convention struct {
	prefix string
	// firstCounts is set if the first of repeated headers has the origin, and not the last.
	firstCounts bool
	// partial is set if the dead letter may have only the key and the value of the original record.
	partial bool
}

var conventions = []convention{
	{prefix: "kafka_dlt-original-"},                   // Spring's DeadLetterPublishingRecoverer
	{prefix: "kafka_original-", firstCounts: true},    // Spring's retry topics, each of which appends its name
	{prefix: "x-original-"},                           // Spring Cloud Stream, and much code that is written by hand
	{prefix: "dead-letter-", firstCounts: true},       // Quarkus, which puts its headers before those of the record
	{prefix: "delayed-retry-"},                        // the retry topics of Quarkus, each of which prepends its name
	{prefix: "__connect.errors."},                     // Kafka Connect (KIP-298)
	{prefix: "__streams.errors.", partial: true},      // Kafka Streams (KIP-1034)
	{prefix: records.DeadLetterPrefix, partial: true}, // share groups (KIP-1191), and skips
}

// origin is where a dead letter comes from. Unknown numbers are -1.
type origin struct {
	topic     string
	partition int32
	offset    int64
	// topicID is empty, except in the dead letters without a copy that Stele's share groups write.
	topicID string
	partial bool
	// isSkipCopy is set if `stele group skip` has written the dead letter, which then has the whole record.
	isSkipCopy bool
	// ownHeaders has the headers before the last one that names the topic.
	ownHeaders []record.Header
}

// originOf reads the headers of a dead letter. A record that was sent again and has failed in another framework has
// the headers of both. Frameworks append their headers, so the last framework counts.
func originOf(headers []record.Header) (o origin, found bool) {
	for i, h := range slices.Backward(headers) {
		for _, c := range conventions {
			if string(h.Key) == c.prefix+"topic" {
				o = c.read(headers)
				o.ownHeaders = headers[:i]
				return o, true
			}
		}
	}
	return origin{}, false
}

func (c convention) read(headers []record.Header) origin {
	header := func(name string) (value []byte) {
		for _, h := range headers {
			if string(h.Key) == c.prefix+name && (value == nil || !c.firstCounts) {
				value = h.Value
			}
		}
		return value
	}
	o := origin{topic: string(header("topic")), partition: -1, offset: headerNumber(header("offset")), partial: c.partial}
	if partition := headerNumber(header("partition")); partition <= math.MaxInt32 {
		o.partition = int32(max(partition, -1))
	}
	if c.partial {
		o.topicID = string(header("topic.id"))
		message := string(header("message"))
		o.isSkipCopy = message == records.MessageSkipped || message == records.MessagePassedOver
	}
	return o
}

// headerNumber reads a decimal number, or a big-endian int32 or int64, and otherwise returns -1. The forms cannot be confused: as a
// binary number, the four digits 0000 would be a partition above 800 million.
func headerNumber(value []byte) int64 {
	number, err := strconv.ParseInt(string(value), 10, 64)
	switch {
	case err == nil:
		return number
	case len(value) == 4:
		return int64(int32(binary.BigEndian.Uint32(value)))
	case len(value) == 8:
		return int64(binary.BigEndian.Uint64(value))
	}
	return -1
}

// unsendableError concerns one record. The other records are still sent.
type unsendableError struct{ error }

func unsendable(format string, args ...any) error {
	return unsendableError{fmt.Errorf(format, args...)}
}

func isUnsendable(err error) bool {
	_, is := errors.AsType[unsendableError](err)
	return is
}

// target is a topic that gets records.
type target struct {
	admin.TopicState
	// batchBytes is the uncompressed size up to which the topic accepts batches.
	batchBytes int
	// cleanupPolicy is empty if the topic's settings cannot be read.
	cleanupPolicy string
	// isReadOnly is set for a mirror.
	isReadOnly bool
	// ends caches high watermarks. They were listed after the job began, so they cover the originals of its records.
	ends map[int32]int64
}

func (t *target) isCompacted() bool { return strings.Contains(t.cleanupPolicy, "compact") }

// caveat is the reason why what is sent may not be exactly what the original producer wrote.
type caveat int

const (
	originalGone       caveat = iota + 1 // see Report.WithoutHeaders
	copyDiffers                          // see Report.Differing
	originalUnverified                   // see Report.Unverified
	partOfTransaction                    // see Report.OfTransactions
)

// delivery is a record to write, and where.
type delivery struct {
	content   *records.ScannedRecord
	target    *target
	partition int32
	// originalOffset is where the record was in the same partition, or negative if that is unknown.
	originalOffset int64
	caveat         caveat // 0 for none
}

// router decides what to write for a record, and where.
type router struct {
	retrier *admin.Retrier
	source  string
	// isDiscarded is Request.Discarded.
	isDiscarded bool
	targets     map[string]*target // nil for a topic that does not exist
}

// target describes a topic. It never creates one.
func (r *router) target(ctx context.Context, name string) (*target, error) {
	t, isKnown := r.targets[name]
	if !isKnown && name != "" && len(name) <= maxTopicName {
		if len(r.targets) >= maxTargets {
			return nil, fmt.Errorf("the records name more than %d topics; select fewer records", maxTargets)
		}
		state, err := admin.DescribeTopicState(ctx, r.retrier.Client, name)
		if err == nil {
			t = r.newTarget(ctx, state)
		} else if !admin.IsUnknownTopic(err) && !errors.Is(err, kerr.InvalidTopicException) {
			return nil, needs(err, "WRITE and READ", name)
		}
		r.targets[name] = t
	}
	switch {
	case t == nil:
		return nil, unsendable("topic %.249q does not exist; `stele topic create` creates it", name)
	case t.Internal:
		return nil, unsendable("%s is an internal topic", name)
	case t.isReadOnly:
		// A journal that was created in a standby would later keep the link from mirroring the primary's journal.
		return nil, unsendable("topic %s is a read-only mirror; run the command at the primary, where --source-command-config can name "+
			"this cluster for its discarded records", name)
	case kafka.IsToolTopic(name):
		// Otherwise, whoever can write a dead letter could have entries added to a journal.
		return nil, unsendable("%s is the journal of a redrive", name)
	}
	return t, nil
}

// newTarget reads the settings of a topic.
func (r *router) newTarget(ctx context.Context, state admin.TopicState) *target {
	t := &target{TopicState: state, batchBytes: maxBatchBytes, ends: map[int32]int64{}}
	mirrors, _ := mirror.Describe(ctx, r.retrier.Client, extension.MirrorQuery{Topics: []string{state.Name}}) // Apache Kafka has none
	t.isReadOnly = slices.ContainsFunc(mirrors.Topics, func(m mirror.MirroredTopic) bool { return m.Topic == state.Name && m.Promotion == nil })
	// A redrive works without DESCRIBE_CONFIGS. The report then says so, and batches that the topic rejects are split.
	configs, _ := topics.DescribeConfigs(ctx, r.retrier.Client, topics.ConfigTarget{Topic: state.Name})
	for _, c := range configs {
		switch c.Key {
		case "max.message.bytes":
			// Half of it leaves room for compression that makes a batch larger.
			t.batchBytes = int(min(admin.ParseOr(c.MaybeValue(), maxBatchBytes)/2, maxBatchBytes))
		case "cleanup.policy":
			// An empty policy is valid, and must not pass for an unknown policy.
			t.cleanupPolicy = cmp.Or(c.MaybeValue(), "none")
		}
	}
	return t
}

// needs adds the necessary ACLs to an authorization error.
func needs(err error, operations, topic string) error {
	if admin.IsDenied(err) {
		return fmt.Errorf("%w (a redrive needs %s on topic %s)", err, operations, topic)
	}
	return err
}

// address returns where a record goes: to the topic to, or to its original topic if to is empty. It sends no request.
func (r *router) address(letter *records.ScannedRecord, to string) (origin, error) {
	from, found := originOf(letter.Headers)
	// Records keep their headers when they return, so the original topic can be mistaken for a dead letter topic.
	isDeadLetter := found && from.topic != r.source
	switch {
	case r.isDiscarded && cmp.Or(to, r.source) == r.source:
		return origin{topic: r.source, partition: letter.Partition, offset: -1}, nil
	case isDeadLetter && (to == "" || to == from.topic):
		// A record is sent once to each topic, so naming the original topic must not change what arrives there.
		// Otherwise an empty dead letter of a share group would count as the return of its original.
		return from, nil
	case to != "":
		return origin{topic: to, partition: -1, offset: -1}, nil
	case found:
		return origin{}, unsendable("it is already in its original topic")
	}
	return origin{}, unsendable("no header names its original topic; choose a target topic (--to)")
}

// route returns the delivery of a record to the topic to, or to its original topic if to is empty.
func (r *router) route(ctx context.Context, letter *records.ScannedRecord, to string) (*delivery, error) {
	from, err := r.address(letter, to)
	if err != nil {
		return nil, err
	}
	t, err := r.target(ctx, from.topic)
	if err != nil {
		return nil, err
	}
	d := &delivery{content: letter, target: t, partition: from.partition, originalOffset: from.offset}
	if r.isDiscarded && letter.Transaction == records.TransactionCommitted {
		d.caveat = partOfTransaction
	}
	if from.isSkipCopy {
		original := *letter
		original.Headers = from.ownHeaders
		d.content = &original
	} else if from.partial {
		if err := r.useOriginal(ctx, d, from); err != nil {
			return nil, err
		}
	}
	if count := len(t.Partitions); d.partition < 0 || int(d.partition) >= count {
		d.partition = defaultPartition(letter, count)
		d.originalOffset = -1
	}
	return d, nil
}

// defaultPartition hashes a key as Java's producer does. Records without a key stay together, and so keep their order.
func defaultPartition(r *records.ScannedRecord, partitions int) int32 {
	if r.Key == nil {
		return r.Partition % int32(partitions)
	}
	return int32(keyPartitioner().Partition(&kgo.Record{Key: r.Key}, partitions))
}

// keyPartitioner has state only for records without a key, so it can be shared.
var keyPartitioner = sync.OnceValue(func() kgo.TopicPartitioner { return kgo.StickyKeyPartitioner(nil).ForTopic("") })

// useOriginal replaces the dead letter of a share group or of Kafka Streams in d with the record that it stands for. Sent as it is, a dead
// letter without a copy would arrive as an empty record.
func (r *router) useOriginal(ctx context.Context, d *delivery, from origin) error {
	letter := d.content
	hasCopy := letter.Key != nil || letter.Value != nil
	wasCreatedAgain := from.topicID != "" && from.topicID != topics.TopicIDText(d.target.ID)
	if wasCreatedAgain && !hasCopy {
		return unsendable("it has no copy of the record, and topic %s was deleted and created again since", from.topic)
	}
	original, err := r.readOriginal(ctx, d.target, from)
	if err != nil {
		return err
	}
	// If the log was truncated, or the topic was created again and the dead letter has no topic ID, the offset now has
	// another record. A newer timestamp reveals that. An older timestamp proves nothing, because producers set it.
	isSame := false
	if original != nil && hasCopy {
		isSame = bytes.Equal(original.Key, letter.Key) && bytes.Equal(original.Value, letter.Value)
	} else if original != nil {
		isSame = original.Timestamp <= letter.Timestamp+maxClockSkew.Milliseconds()
	}
	switch {
	case isSame && original.IsUncommitted():
		// Share groups read uncommitted records by default. Sent again, the record would reach read_committed consumers.
		return unsendable("its original, offset %d of %s-%d, is in a transaction that was aborted or may still be",
			from.offset, from.topic, from.partition)
	case isSame:
		d.content = original
		if !hasCopy && from.topicID == "" {
			d.caveat = originalUnverified
		}
	case hasCopy && original != nil:
		d.caveat = copyDiffers
	case hasCopy:
		d.caveat = originalGone
	default:
		return unsendable("it has no copy of the record, and offset %d of %s-%d is gone or has a newer record; set "+
			"errors.deadletterqueue.copy.record.enable=true for the group", from.offset, from.topic, from.partition)
	}
	return nil
}

// readOriginal returns the record at an origin, or nil if there is none.
func (r *router) readOriginal(ctx context.Context, t *target, from origin) (original *records.ScannedRecord, err error) {
	if from.partition < 0 || int(from.partition) >= len(t.Partitions) || from.offset < 0 {
		return nil, nil
	}
	p := &t.Partitions[from.partition]
	if _, isKnown := t.ends[p.Partition]; !isKnown {
		end, err := r.retrier.OffsetAt(ctx, p, admin.AtHighWatermark)
		if err != nil {
			return nil, err
		}
		t.ends[p.Partition] = end
	}
	if from.offset >= t.ends[p.Partition] {
		return nil, nil
	}
	keep := func(found *records.ScannedRecord) error {
		original = found
		return nil
	}
	ranges := []records.ScanRange{{PartitionState: *p, From: from.offset, To: from.offset + 1}}
	err = records.ReadRanges(ctx, r.retrier, keep, ranges...)
	p.Leader = ranges[0].Leader // spares the next record a request to a former leader
	if errors.Is(err, records.ErrRecordsDeleted) {
		return nil, nil
	}
	return original, err
}
