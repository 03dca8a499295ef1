package sharepartition

import (
	"encoding/binary"
	"errors"
	"fmt"
	"sort"

	"github.com/stelelog/stele/internal/coordinator/share"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Limits of one read of the log.
const (
	maxReadBytes   = 16 << 20
	maxReadBatches = 8192
)

// maxSkippedReads limits the reads without a deliverable record, such as those of a large aborted transaction, after
// which a fetch checks its deadline and serves its other partitions.
const maxSkippedReads = 16

// A quota is what a fetch may still acquire.
type quota struct {
	share.Claim
	bytes      int
	first      bool // nothing is acquired yet, so one batch may exceed bytes (KIP-74)
	connection uint64
}

// An acquisition is the records that a fetch has acquired in one partition.
type acquisition struct {
	ranges []share.Range
	read   *replica.FetchResult // holds the batches that contain the ranges
	commit *commit
	// pending is set if the records are in the remote tier and not available yet, or if more remains to be skipped.
	pending bool
}

// read reads the log at offset without waiting. The caller must release the result.
func (p *partition) read(offset int64, maxBytes int, isolation partitionstate.Isolation, connection uint64) *replica.FetchResult {
	return p.m.o.Replicas.Peek(replica.FetchRequest{
		ReplicaID: partitionstate.ConsumerID, ReplicaEpoch: -1, MaxBytes: maxBytes, Isolation: isolation, Client: connection,
		Partitions: []replica.FetchPartition{{
			TopicID: p.id.TopicID, Partition: p.id.Partition, CurrentLeaderEpoch: p.leaderEpoch, FetchOffset: offset,
			LastFetchedEpoch: partitionstate.NoEpoch, LogStartOffset: partitionstate.NoOffset, MaxBytes: maxBytes,
		}},
	})
}

// position is like nextLocked, after archiving the offsets that retention or DeleteRecords has removed.
func (p *partition) position(maxRecords int64) (from, span int64) {
	defer p.mu.Unlock()
	if !p.lock() {
		return 0, 0
	}
	if pos, start := p.hosted.Positions(), p.state.StartOffset(); pos.LogStart > start {
		lost := p.state.DeleteBelow(pos.LogStart)
		if lost > 0 {
			p.record(events.BelowLogStart, fmt.Sprintf("up to %d records were deleted before their delivery", lost),
				events.OutOfRangeInfo{Offset: start, LogStart: pos.LogStart, LogEnd: pos.End})
		}
		if lost > 0 || p.state.StartOffset() > start {
			p.changedLocked()
		}
	}
	return p.nextLocked(maxRecords)
}

// readable returns how many bytes, up to most, follow the first record that can be acquired.
func (p *partition) readable(most int, connection uint64) int {
	from, span := p.position(1)
	if span == 0 {
		return 0
	}
	read := p.read(from, most, p.m.settingsOf(p.group).Isolation, connection)
	defer read.Release()
	if f := &read.Partitions[0]; f.Err == nil && !f.Remote() {
		return f.Records.Length
	}
	return most // waiting would not help
}

// acquire locks available records for a member. The result is empty if there are none.
func (p *partition) acquire(q *quota) (acquisition, error) {
	p.acquiring.Lock()
	defer p.acquiring.Unlock()
	previous := int64(-1)
	for range maxSkippedReads {
		from, span := p.position(q.MaxRecords)
		if span == 0 || from == previous {
			return acquisition{}, nil
		}
		read := p.read(from, min(q.bytes, maxReadBytes), p.m.settingsOf(p.group).Isolation, q.connection)
		got, err := p.acquireFrom(q, from, span, &read.Partitions[0])
		if len(got.ranges) > 0 {
			got.read = read
			return got, nil
		}
		read.Release()
		if got.pending || (err != nil && !errors.Is(err, partitionstate.ErrOffsetOutOfRange)) {
			return got, err
		}
		previous = from // try again if the batches were skipped or deleted
	}
	return acquisition{pending: true}, nil
}

// acquireFrom acquires records of f, a read at offset from, and trims f to the batches that contain them.
func (p *partition) acquireFrom(q *quota, from, span int64, f *replica.FetchedPartition) (acquisition, error) {
	if f.Err != nil || f.Records.Length == 0 || (!q.first && f.Records.Length > q.bytes) {
		return acquisition{pending: f.Pending()}, f.Err
	}
	batches, ends, err := scan(f.Records, f.AbortedTxns, from, span)
	if err != nil {
		return acquisition{}, err
	}
	defer p.mu.Unlock()
	if !p.lock() {
		return acquisition{}, nil
	}
	now := p.m.lockTime()
	got := acquisition{ranges: p.state.Acquire(now, q.Claim, from, batches), commit: p.changedLocked()}
	if len(got.ranges) == 0 {
		return got, nil
	}
	p.expireAtLocked(now, now.Add(p.state.Limits.LockDuration).UnixMilli())
	containing := func(offset int64) int {
		return sort.Search(len(batches), func(i int) bool { return batches[i].Last >= offset })
	}
	f.Records.Length = ends[containing(got.ranges[len(got.ranges)-1].Last)]
	if first := containing(got.ranges[0].First); first > 0 {
		f.Records.Position += int64(ends[first-1])
		f.Records.Length -= ends[first-1]
	}
	return got, nil
}

// scanChunk is the size of a read that covers the headers of many small batches.
const scanChunk = 32 << 10

// scan reads the headers of the complete batches in d until they cover span deliverable offsets from offset from on.
// ends has the position in d after each batch. aborted is sorted by first offset.
func scan(d log.Data, aborted []log.AbortedTxn, from, span int64) (batches []share.LogBatch, ends []int, err error) {
	buf := wire.NewBuffer(scanChunk)
	defer buf.Release()
	var chunk []byte // the bytes from pos on that have been read
	aborting := map[int64]bool{}
	for pos, size := 0, d.FirstBatchSize; span > 0 && pos+record.HeaderSize <= d.Length && len(ends) < maxReadBatches; {
		if len(chunk) < record.HeaderSize {
			if chunk = buf.B[:min(scanChunk, d.Length-pos)]; size > scanChunk/8 {
				chunk = chunk[:record.HeaderSize]
			}
			if n, err := d.File.ReadAt(chunk, d.Position+int64(pos)); n < len(chunk) {
				return nil, nil, fmt.Errorf("%w: %w", ErrUnreadable, err)
			}
		}
		b := record.Batch(chunk)
		size = 12 + int(int32(binary.BigEndian.Uint32(chunk[8:])))
		if size < record.HeaderSize || b.Magic() != 2 || b.LastOffset() < max(from, b.BaseOffset()) {
			return nil, nil, fmt.Errorf("%w: invalid batch header after offset %d", ErrUnreadable, from)
		}
		if pos += size; pos > d.Length {
			break
		}
		for ; len(aborted) > 0 && aborted[0].FirstOffset <= b.LastOffset(); aborted = aborted[1:] {
			aborting[aborted[0].ProducerID] = true
		}
		skip := b.IsControl() || b.Count() == 0 || (b.IsTransactional() && aborting[b.ProducerID()])
		if b.IsControl() {
			delete(aborting, b.ProducerID())
		}
		if !skip {
			span -= b.LastOffset() - max(from, b.BaseOffset()) + 1
		}
		batches = append(batches, share.LogBatch{First: b.BaseOffset(), Last: b.LastOffset(), Skip: skip})
		ends, from, chunk = append(ends, pos), b.LastOffset()+1, chunk[min(size, len(chunk)):]
	}
	return batches, ends, nil
}

// ErrUnreadable reports that the batch headers of a log could not be read.
var ErrUnreadable = errors.New("cannot read the log")
