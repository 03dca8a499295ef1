package sharepartition

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/coordinator/share"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// ErrDeadLetterQueue reports that a group's dead letter queue cannot be used as it is configured (KIP-1191).
var ErrDeadLetterQueue = errors.New("the dead letter queue is not usable")

const (
	deadLetterTimeout  = 30 * time.Second // for reading and writing one batch
	maxDeadLetterBytes = 4 << 20          // of one batch
)

// archiveLocked starts the dead letter job if records are waiting for it.
func (p *partition) archiveLocked() {
	waits := func(r share.Run) bool { return r.State == share.Archiving && r.First < p.state.WindowEnd() }
	if !p.archiving && slices.ContainsFunc(p.state.Runs(), waits) {
		p.archiving = true
		p.m.start(p.archive)
	}
}

// archive writes the waiting records to the dead letter queue, at least once, and then archives them. It retries until
// the queue is available, but gives up on one that is misconfigured.
func (p *partition) archive() {
	for failures := 0; ; {
		runs, stored := p.waitingRuns()
		if len(runs) == 0 {
			p.m.evict(p)
			return
		}
		// A record whose state is not stored could be delivered again after it has been written to the queue.
		err := stored.wait()
		last := runs[len(runs)-1].Last
		if err == nil {
			last, err = p.writeDeadLetters(runs)
		}
		if err != nil && !errors.Is(err, ErrDeadLetterQueue) {
			if failures == 0 && p.life.Err() == nil {
				p.warn("dead letters were not written; retrying", err)
			}
			p.pause(failures)
			failures++
			continue
		}
		failures = 0
		p.archived(runs, last, err)
	}
}

// waitingRuns returns the runs that wait for the dead letter queue, and the write that stores their state. If there are
// none, it marks the job as finished.
func (p *partition) waitingRuns() (runs []share.Run, stored *commit) {
	defer p.mu.Unlock()
	if p.lock() {
		for _, r := range p.state.Runs() {
			r.Last = min(r.Last, p.state.WindowEnd()-1)
			if r.State == share.Archiving && r.First <= r.Last {
				runs = append(runs, r)
			}
		}
	}
	p.archiving = len(runs) > 0
	if p.archiving {
		stored = p.changedLocked()
	}
	return runs, stored
}

// archived archives the offsets of runs up to last. failure is set if they were not written to the queue.
func (p *partition) archived(runs []share.Run, last int64, failure error) {
	defer p.mu.Unlock()
	if !p.lock() {
		return
	}
	for _, r := range runs {
		p.state.Archive(r.First, min(r.Last, last))
	}
	if failure != nil {
		p.record(events.DeadLetterFailed, failure.Error(), events.UndeliveredInfo{
			FirstOffset: runs[0].First, LastOffset: last, DeliveryCount: int32(runs[0].Count),
		})
	}
	p.changedLocked()
}

// writeDeadLetters produces one batch for a prefix of runs, and returns the last offset that it covers.
func (p *partition) writeDeadLetters(runs []share.Run) (last int64, err error) {
	settings := p.m.settingsOf(p.group)
	if last = runs[len(runs)-1].Last; !settings.DeadLetters {
		return last, nil
	}
	ctx, cancel := context.WithTimeout(p.life, deadLetterTimeout)
	defer cancel()
	limit, err := p.m.o.Cluster.DeadLetterTopic(ctx, settings.DeadLetterTopic)
	if err != nil {
		return last, err
	}
	batch := record.NewBuilder(record.BuilderOptions{})
	last, err = p.buildDeadLetters(ctx, batch, runs, settings.CopyRecords, min(limit, maxDeadLetterBytes))
	if err != nil {
		return last, err
	}
	count := int64(batch.Count())
	if err = p.m.o.Cluster.Produce(ctx, settings.DeadLetterTopic, p.id.Partition, batch.Bytes()); err == nil {
		p.m.counts.deadLetters.Add(count)
	}
	return last, err
}

// buildDeadLetters fills batch up to limit bytes, and returns the last offset that it has added. A record that is too
// large or no longer in the log is represented by its headers alone.
func (p *partition) buildDeadLetters(
	ctx context.Context, batch *record.Builder, runs []share.Run, copyRecords bool, limit int,
) (last int64, err error) {
	source := sourceReader{p: p, runs: runs, limit: limit, end: -1}
	for _, run := range runs {
		for offset := run.First; offset <= run.Last; offset++ {
			var key, value []byte
			headers := p.deadLetterHeaders(run, offset)
			if copyRecords {
				r, err := source.record(ctx, offset)
				if err != nil {
					return last, err
				}
				if r != nil && record.HeaderSize+record.MaxRecordSize(r.Key, r.Value, headers) <= limit {
					key, value = r.Key, r.Value
				}
			}
			// Without a copy, a reader must fetch the record by its offset. If the topic has been deleted and created
			// again by then, only the topic ID shows that the offset has an unrelated record. Kafka has no such header.
			if key == nil && value == nil {
				headers = append(headers, deadLetterHeader("topic.id", p.id.TopicID.String()))
			}
			if batch.Count() > 0 && batch.Size()+record.MaxRecordSize(key, value, headers) > limit {
				return last, nil
			}
			if err := batch.Append(p.m.o.Now().UnixMilli(), key, value, headers); err != nil {
				return last, err
			}
			last = offset
		}
	}
	return last, nil
}

func deadLetterHeader(name, value string) record.Header {
	return record.Header{Key: []byte("__dlq.errors." + name), Value: []byte(value)}
}

func (p *partition) deadLetterHeaders(run share.Run, offset int64) []record.Header {
	// Kafka's values, which applications match on.
	message := "Offset delivery count exceeded the threshold."
	if run.Rejected {
		message = "Offset rejected by client."
	}
	return []record.Header{
		deadLetterHeader("topic", p.hosted.Topic()),
		deadLetterHeader("partition", strconv.Itoa(int(p.id.Partition))),
		deadLetterHeader("offset", strconv.FormatInt(offset, 10)),
		deadLetterHeader("group", p.group.id),
		deadLetterHeader("delivery.count", strconv.Itoa(int(run.Count))),
		deadLetterHeader("message", message),
	}
}

// A sourceReader returns the records of runs at ascending offsets. It holds about limit bytes at most.
type sourceReader struct {
	p       *partition
	runs    []share.Run
	limit   int
	records map[int64]*record.Record
	end     int64 // last offset that records covers
}

// record returns the record at offset, or nil if it has been deleted or cannot be decoded.
func (s *sourceReader) record(ctx context.Context, offset int64) (*record.Record, error) {
	for offset > s.end {
		read := s.p.read(offset, 1, partitionstate.ReadUncommitted, 0)
		f := read.Partitions[0]
		var data []byte
		if f.Err == nil && f.Records.Length > 0 {
			data, f.Err = f.Records.ReadAll(nil)
		}
		read.Release()
		switch {
		case len(data) > 0 && f.Err == nil:
			s.decode(data, offset)
		case errors.Is(f.Err, partitionstate.ErrOffsetOutOfRange):
			return nil, nil
		case f.Err != nil:
			return nil, f.Err
		case !f.Pending() && offset < f.HighWatermark: // removed by compaction
			return nil, nil
		default: // in the remote tier, or above a new leader's high watermark
			if !chans.Sleep(ctx, tier.PollInterval) {
				return nil, ctx.Err()
			}
		}
	}
	return s.records[offset], nil
}

func (s *sourceReader) decode(b record.Batch, from int64) {
	s.records, s.end = map[int64]*record.Record{}, max(from, b.LastOffset())
	if b.VerifyCRC() != nil {
		return // the copy would give damaged content a valid checksum
	}
	size := 0
	for r, err := range b.Records(record.InternalLimits) {
		if err != nil {
			return
		}
		offset := b.OffsetOf(r)
		for len(s.runs) > 1 && s.runs[0].Last < offset {
			s.runs = s.runs[1:]
		}
		if offset < max(from, s.runs[0].First) || offset > s.runs[0].Last {
			continue
		}
		s.records[offset] = r.Clone()
		if size += len(r.Key) + len(r.Value); size > s.limit {
			s.end = offset
			return
		}
	}
}
