package records

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/protocol/record"
)

// ScannedRecord is a record that ScanRecords or StreamRecords has read.
type ScannedRecord struct {
	Partition   int32
	Offset      int64
	LeaderEpoch int32
	Timestamp   int64  // Unix ms, or -1
	Key, Value  []byte // nil is null; at most Scan.KeepBytes each
	Headers     []record.Header
	// KeySize, ValueSize and HeaderCount are those of the complete record.
	KeySize, ValueSize, HeaderCount int
	// Size estimates the bytes that the complete record takes in memory.
	Size          int
	Codec         record.Codec
	ProducerID    int64 // -1 if none
	ProducerEpoch int16
	// Transaction is TransactionCommitted, TransactionAborted, TransactionUnstable, or "" for none.
	Transaction string

	order int64 // monotonic within a partition, so that the records of a page are contiguous in each
}

// The values of ScannedRecord.Transaction.
const (
	TransactionCommitted = "committed"
	TransactionAborted   = "aborted"
	TransactionUnstable  = "unstable" // at or above the last stable offset
)

// IsUncommitted reports whether the record belongs to a transaction that was aborted, or that may still be.
func (r *ScannedRecord) IsUncommitted() bool {
	return r.Transaction == TransactionAborted || r.Transaction == TransactionUnstable
}

// ClientRecord returns the record as a consumer of topic would receive it. The result shares no memory with r.
func (r *ScannedRecord) ClientRecord(topic string) *kgo.Record {
	converted := &kgo.Record{
		Topic: topic, Partition: r.Partition, Offset: r.Offset, LeaderEpoch: r.LeaderEpoch,
		Timestamp: time.UnixMilli(r.Timestamp), Key: bytes.Clone(r.Key), Value: bytes.Clone(r.Value),
	}
	for _, h := range r.Headers {
		converted.Headers = append(converted.Headers, kgo.RecordHeader{Key: string(h.Key), Value: bytes.Clone(h.Value)})
	}
	return converted
}

// IsOutOfRange reports whether err is OFFSET_OUT_OF_RANGE.
func IsOutOfRange(err error) bool { return errors.Is(err, kerr.OffsetOutOfRange) }

// ScanRange is the part of a partition that remains to be scanned: the offsets [From, To).
type ScanRange struct {
	admin.PartitionState
	From, To int64
	// Discarded, unless it is nil, is read in place of the partition's log.
	Discarded *DiscardedLog
	// Err is set by a scan that could not read the rest of the range.
	Err error
}

// Scan specifies one step of a search through the partitions of a topic.
type Scan struct {
	// Ranges are updated to the parts that the step has not returned or rejected.
	Ranges []ScanRange
	// Backward returns the newest records first.
	Backward bool
	// Limit is the maximum number of records to return; at least 1.
	Limit int
	// KeepBytes truncates the key, the value and the sum of the headers of returned records.
	KeepBytes int
	// Match selects records, unless it is nil. It is called concurrently, and must not retain the record.
	Match func(*ScannedRecord) bool
	// Budget is the time after which no further read is started, once one has completed. 0 is no limit.
	Budget time.Duration
	// Retrier follows leader changes. If it is nil, a partition fails at its first error.
	Retrier *admin.Retrier
	// Reserve, unless it is nil, waits for the memory in bytes that an unusually expensive batch can need. It is for a scan
	// inside a broker, where 31 kB of compressed empty headers would otherwise cost other clients 50 MB.
	Reserve func(ctx context.Context, bytes int64) (release func(), err error)
}

// cheapBatch limits the batches that a scan decodes without Scan.Reserve.
var cheapBatch = record.Limits{MaxDecompressed: 2 << 20, MaxHeaders: 1000}

const (
	// maxDecodingBytes is the most that decoding a batch takes: a buffer that grows to maxScanBatch, and 2^20 headers.
	maxDecodingBytes = 2*maxScanBatch + 48<<20

	scanConcurrency = 4
	// Fetches start small, because many scans need only a few records.
	firstFetchBytes, maxFetchBytes int32 = 64 << 10, 1 << 20
	// maxScanBatch limits the decompressed size of one batch.
	maxScanBatch = 32 << 20
	// maxScanWindow limits the bytes that a backward scan reads before it can keep a result.
	maxScanWindow = 16 << 20
	// maxScanHeaders limits the headers of a returned record.
	maxScanHeaders = 200
)

// ScanRecords returns the next matching records, merged by timestamp, and the number of records that it examined. It
// includes the records of aborted and open transactions, and joins no group. missing lists the partitions that could
// not be read.
func ScanRecords(ctx context.Context, client *kgo.Client, s Scan) (found []*ScannedRecord, read int64, missing error) {
	started := time.Now()
	ranges := map[int32]*ScanRange{}
	for i := range s.Ranges {
		ranges[s.Ranges[i].Partition] = &s.Ranges[i]
	}
	var mu sync.Mutex // guards the results, and the ranges of the partitions that have been scanned
	var scans errgroup.Group
	scans.SetLimit(scanConcurrency)
	progressed, failed := false, map[int32]error{}
	for i := range s.Ranges {
		scans.Go(func() error {
			p := partitionScan{Scan: &s, ScanRange: s.Ranges[i], client: client, started: started}
			mu.Lock()
			if p.From < p.To {
				s.Ranges[i].Err = failed[p.Leader]
			}
			skip := p.From >= p.To || failed[p.Leader] != nil || (progressed && p.outOfTime())
			mu.Unlock()
			if skip {
				return nil
			}
			err := p.run(ctx)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				_, ofPartition := errors.AsType[*kerr.Error](err)
				p.Err = p.describe(err)
				if failed[p.Leader] == nil {
					missing = errors.Join(missing, p.Err)
				}
				if !ofPartition || admin.IsDenied(err) {
					failed[p.Leader] = p.Err
				}
			}
			s.Ranges[i], read, progressed = p.ScanRange, read+p.read, progressed || err == nil
			missing = errors.Join(missing, p.skipped)
			found = s.keepFirst(append(found, p.found...), ranges)
			return nil
		})
	}
	_ = scans.Wait() // errors are in missing
	return found, read, missing
}

// keepFirst sorts records into the order of the scan, and returns those beyond the limit to their ranges.
func (s *Scan) keepFirst(records []*ScannedRecord, ranges map[int32]*ScanRange) []*ScannedRecord {
	slices.SortFunc(records, func(a, b *ScannedRecord) int {
		if s.Backward {
			a, b = b, a
		}
		return cmp.Or(cmp.Compare(a.order, b.order), cmp.Compare(a.Partition, b.Partition),
			cmp.Compare(a.Offset, b.Offset))
	})
	kept := min(len(records), s.Limit)
	for _, dropped := range records[kept:] {
		if r := ranges[dropped.Partition]; s.Backward {
			r.To = max(r.To, dropped.Offset+1)
		} else {
			r.From = min(r.From, dropped.Offset)
		}
	}
	return slices.Delete(records, kept, len(records))
}

// partitionScan is the part of a Scan that reads one partition.
type partitionScan struct {
	*Scan
	ScanRange
	client  *kgo.Client
	started time.Time

	found   []*ScannedRecord // in the order of the scan
	read    int64
	skipped error // the last batch that could not be decoded
}

func (p *partitionScan) outOfTime() bool { return p.Budget > 0 && time.Since(p.started) > p.Budget }

// describe adds the partition and advice to the error of a fetch.
func (p *partitionScan) describe(err error) error {
	described := admin.WrapError(fmt.Sprintf("read %s-%d", p.Topic, p.Partition), err)
	if admin.IsDenied(err) {
		return fmt.Errorf("%w (this needs READ on topic %s)", described, p.Topic)
	}
	if p.Retrier != nil {
		return described // it has waited for longer than DescribeTimeout would say
	}
	return admin.DescribeTimeout(described)
}

func (p *partitionScan) run(ctx context.Context) (err error) {
	if p.Backward {
		err = p.backward(ctx)
	} else {
		p.From, err = p.visit(ctx, p.From, p.To, func(int) bool { return !p.outOfTime() },
			func(r *ScannedRecord) bool {
				p.found = append(p.found, r.truncated(p.KeepBytes))
				return len(p.found) < p.Limit
			})
	}
	for i, r := range p.found {
		switch {
		case i == 0:
			r.order = r.Timestamp
		case p.Backward:
			r.order = min(r.Timestamp, p.found[i-1].order)
		default:
			r.order = max(r.Timestamp, p.found[i-1].order)
		}
	}
	return err
}

// backward reads windows of offsets forward, from the end of the range down. A window grows while it is cheap, which
// crosses the gaps of a compacted log, and is retried smaller if it has too many bytes for the time budget.
func (p *partitionScan) backward(ctx context.Context) error {
	for width, first := int64(p.Limit), true; p.From < p.To && len(p.found) < p.Limit; {
		if !first && p.outOfTime() {
			return nil
		}
		width = min(width, p.To-p.From)
		from, size, wanted := p.To-width, 0, p.Limit-len(p.found)
		var window []*ScannedRecord
		next, err := p.visit(ctx, from, p.To,
			func(bytes int) bool { size = bytes; return bytes < maxScanWindow || width == 1 || p.Budget == 0 },
			func(r *ScannedRecord) bool {
				if window = append(window, r.truncated(p.KeepBytes)); len(window) > wanted {
					from = window[0].Offset + 1
					window = slices.Delete(window, 0, 1)
				}
				return true
			})
		if err != nil {
			return err
		}
		if next < p.To {
			width = max(1, width/8)
			continue
		}
		slices.Reverse(window)
		p.found, p.To, first = append(p.found, window...), from, false
		if size < maxScanWindow/8 && width < 1<<60 {
			width *= 4
		}
	}
	return nil
}

// visit passes the matching records in [from, to) to match until it returns false, and returns the offset at which to
// continue. After each fetch, more gets the bytes read so far and decides whether to go on.
func (p *partitionScan) visit(
	ctx context.Context, from, to int64, more func(bytes int) bool, match func(*ScannedRecord) bool,
) (int64, error) {
	total := 0
	for size := firstFetchBytes; from < to; size = min(4*size, maxFetchBytes) {
		batches, err := p.fetchBatches(ctx, from, to, size)
		if err != nil {
			return from, err
		}
		if len(batches) == 0 {
			return to, nil // the log was truncated
		}
		for _, b := range batches {
			if next, stopped := p.visitBatch(ctx, b, from, to, match); stopped {
				return next, ctx.Err()
			}
			from = b.NextOffset()
			total += len(b.Batch)
		}
		if !more(total) {
			break
		}
	}
	return min(from, to), nil
}

// fetchedBatch is a batch with the ScannedRecord.Transaction of its records.
type fetchedBatch struct {
	record.Batch
	transaction string
	isHidden    bool // the scan passes over it
}

// fetchBatches returns the first batches that overlap [from, to). With a Retrier it returns at least one, or an error.
func (p *partitionScan) fetchBatches(ctx context.Context, from, to int64, maxBytes int32) ([]fetchedBatch, error) {
	if p.Discarded != nil {
		return p.Discarded.fetch(ctx, from)
	}
	var batches []fetchedBatch
	fetchWithin := func(timeout time.Duration) error {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		response, stable, err := p.fetch(ctx, from, maxBytes)
		if err != nil {
			return err
		}
		aborting := map[int64]bool{}
		for b, err := range record.Batches(response.RecordBatches) {
			if err != nil || from >= to {
				break // a response may end with a partial batch
			}
			state := transactionState(b, stable, &response.AbortedTransactions, aborting)
			if b.NextOffset() > from {
				batches = append(batches, fetchedBatch{Batch: b, transaction: state})
				from = b.NextOffset()
			}
		}
		return nil
	}
	if p.Retrier == nil {
		err := fetchWithin(admin.QueryTimeout)
		return batches, err
	}
	err := p.Retrier.AtLeader(ctx, &p.PartitionState, func() error {
		err := fetchWithin(admin.RequestTimeout)
		if err == nil && len(batches) == 0 {
			return admin.ErrLogEndsEarly // the high watermark of a new leader may still catch up
		}
		return err
	})
	return batches, err
}

// transactionState returns the ScannedRecord.Transaction of a batch. It moves the aborted transactions that have begun
// from upcoming to aborting, which holds producer IDs.
func transactionState(b record.Batch, stable bool,
	upcoming *[]kmsg.FetchResponseTopicPartitionAbortedTransaction, aborting map[int64]bool,
) string {
	if !b.IsTransactional() {
		return ""
	}
	*upcoming = slices.DeleteFunc(*upcoming, func(t kmsg.FetchResponseTopicPartitionAbortedTransaction) bool {
		begun := t.FirstOffset <= b.LastOffset()
		aborting[t.ProducerID] = aborting[t.ProducerID] || begun
		return begun
	})
	switch {
	case b.IsControl():
		delete(aborting, b.ProducerID())
		return ""
	case !stable:
		return TransactionUnstable
	case aborting[b.ProducerID()]:
		return TransactionAborted
	}
	return TransactionCommitted
}

// visitBatch passes the matching records in [from, to) to match, which must not retain them. It stops if match returns
// false or ctx ends, and then returns the offset at which to continue.
func (p *partitionScan) visitBatch(
	ctx context.Context, b fetchedBatch, from, to int64, match func(*ScannedRecord) bool,
) (next int64, stopped bool) {
	if b.IsControl() || b.isHidden {
		return 0, false
	}
	skip := func(cause error) {
		p.skipped = fmt.Errorf("offsets %d to %d of %s-%d were skipped: %w", b.BaseOffset(), b.LastOffset(), p.Topic,
			p.Partition, cause)
	}
	// A copy of a damaged record would get a valid checksum.
	if err := b.VerifyCRC(); err != nil {
		skip(err)
		return 0, false
	}
	var scanned ScannedRecord
	for r, err := range p.decode(ctx, b.Batch) {
		if err != nil && ctx.Err() != nil {
			return max(from, b.BaseOffset()), true // the wait for memory was interrupted, so the batch is not damaged
		}
		if err != nil {
			skip(err)
			break
		}
		offset := b.OffsetOf(r)
		if offset < from || offset >= to {
			continue
		}
		p.read++
		from = offset + 1
		scanned = ScannedRecord{
			Partition: p.Partition, Offset: offset, LeaderEpoch: b.PartitionLeaderEpoch(), Timestamp: b.TimestampOf(r),
			Key: r.Key, Value: r.Value, Headers: r.Headers, KeySize: len(r.Key), ValueSize: len(r.Value),
			HeaderCount: len(r.Headers), Codec: b.Codec(), ProducerID: b.ProducerID(), ProducerEpoch: b.ProducerEpoch(),
			Transaction: b.transaction, Size: sizeInMemory(r),
		}
		matches := p.Match == nil || p.Match(&scanned)
		if ctx.Err() != nil {
			return offset, true // Match may have been interrupted, so its result means nothing
		}
		if matches && !match(&scanned) {
			return offset + 1, true
		}
	}
	return 0, false
}

// decode yields the records of a batch, like record.Batch.Records.
func (s *Scan) decode(ctx context.Context, b record.Batch) iter.Seq2[*record.Record, error] {
	anyBatch := record.Limits{MaxDecompressed: maxScanBatch}
	if s.Reserve == nil {
		return b.Records(anyBatch)
	}
	return func(yield func(*record.Record, error) bool) {
		yielded, isExpensive := 0, false
		for r, err := range b.Records(cheapBatch) {
			isExpensive = err != nil
			if isExpensive {
				break
			}
			if !yield(r, nil) {
				return
			}
			yielded++
		}
		if !isExpensive {
			return
		}
		release, err := s.Reserve(ctx, maxDecodingBytes)
		if err != nil {
			yield(nil, err)
			return
		}
		defer release()
		for r, err := range b.Records(anyBatch) {
			if yielded > 0 && err == nil {
				yielded--
			} else if !yield(r, err) {
				return
			}
		}
	}
}

func sizeInMemory(r *record.Record) int {
	const perRecord, perHeader = 200, 48
	size := perRecord + len(r.Key) + len(r.Value)
	for _, h := range r.Headers {
		size += perHeader + len(h.Key) + len(h.Value)
	}
	return size
}

// clone returns a complete copy that shares no memory with the batch.
func (r ScannedRecord) clone() *ScannedRecord {
	content := (&record.Record{Key: r.Key, Value: r.Value, Headers: r.Headers}).Clone()
	r.Key, r.Value, r.Headers = content.Key, content.Value, content.Headers
	return &r
}

// truncated returns a copy that shares no memory with the batch.
func (r ScannedRecord) truncated(keep int) *ScannedRecord {
	head := func(data []byte, n int) []byte { return bytes.Clone(data[:min(len(data), n)]) }
	headers := r.Headers[:min(len(r.Headers), maxScanHeaders)]
	r.Key, r.Value, r.Headers = head(r.Key, keep), head(r.Value, keep), nil
	for _, h := range headers {
		if keep -= len(h.Key) + len(h.Value); keep < 0 {
			break
		}
		r.Headers = append(r.Headers, record.Header{Key: bytes.Clone(h.Key), Value: bytes.Clone(h.Value)})
	}
	return &r
}

// fetch reads with READ_COMMITTED, which lists the aborted transactions, and from the last stable offset on without.
func (p *partitionScan) fetch(
	ctx context.Context, offset int64, maxBytes int32,
) (response *kmsg.FetchResponseTopicPartition, stable bool, err error) {
	if p.Leader < 0 {
		return nil, false, kerr.LeaderNotAvailable
	}
	const readUncommitted, readCommitted = 0, 1
	// A response is also empty while a read from the remote tier is pending, which must not pass for the end of the log.
	for range admin.Attempts(ctx, admin.NoTimeout) {
		for _, isolation := range []int8{readCommitted, readUncommitted} {
			if response, err = p.AtLeader().FetchIsolated(ctx, p.client, offset, maxBytes, isolation); err != nil {
				return nil, false, err
			}
			first := record.Batch(response.RecordBatches)
			if offset >= response.HighWatermark || (len(first) >= record.HeaderSize &&
				(isolation == readCommitted || first.LastOffset() >= response.LastStableOffset)) {
				return response, isolation == readCommitted, nil
			}
		}
	}
	return nil, false, fmt.Errorf("read offset %d: %w", offset, ctx.Err())
}
