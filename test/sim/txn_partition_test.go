package sim

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/log"
)

// errRetry represents any retriable error with an unknown outcome.
var errRetry = timeline.ErrCoordinatorNotAvailable

// A partition is the real log of whichever broker leads it. Replication is modelled: the high watermark lags, and a new
// leader may lack what is above it.
type partition struct {
	w       *pipeline
	name    kafka.TopicPartition
	fs      vfs.FS
	log     *log.Log // nil: there is no leader
	epoch   int32
	hw      int64
	entries []entry // appended records, by offset: the checker's copy
	waiting []func() (done bool)
	// Callbacks for the partition's coordinator, if any.
	elected, deposed, advanced func()
}

func (w *pipeline) newPartition(topic string, id int32) *partition {
	nothing := func() {}
	p := &partition{
		w: w, name: kafka.TopicPartition{Topic: topic, Partition: id}, fs: vfs.NewMem(), elected: nothing,
		deposed: nothing, advanced: nothing,
	}
	w.partitions = append(w.partitions, p)
	return p
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func (p *partition) end() int64 { return int64(len(p.entries)) }

// elect opens the log as a new leader, restoring producer state from disk.
func (p *partition) elect() {
	p.log = must(log.Open(log.Options{
		FS: p.fs, Dir: fmt.Sprintf("/%s-%d", p.name.Topic, p.name.Partition), Topic: p.name.Topic,
		Partition: p.name.Partition,
		Config:    log.Config{SegmentBytes: 16 << 10, SegmentIndexBytes: 1 << 10}, HighWatermark: p.hw,
		Clean: p.w.chance(50),
		Now:   func() time.Time { return p.w.now }, Logger: slog.New(slog.DiscardHandler),
	}))
	p.epoch++
	must(p.log.BecomeLeader(p.epoch))
	p.w.note("%v has a leader", p.name)
	p.await(p.end(), p.elected)
	p.replicateSoon()
}

// failOver kills the leader. Pending requests get no response.
func (p *partition) failOver() {
	if p.log == nil {
		return
	}
	p.w.count("fault: leader of " + p.name.Topic + " lost")
	p.deposed()
	err := p.log.TruncateTo(p.hw+p.w.rng.Int64N(p.end()-p.hw+1), "the next leader has no more")
	v := p.log.View()
	if v.EndOffset < p.end() {
		p.w.count("fault: unreplicated tail lost")
	}
	p.entries = p.entries[:v.EndOffset]
	v.Release()
	if err := errors.Join(err, p.log.Close()); err != nil {
		panic(err)
	}
	p.log, p.waiting = nil, nil
	p.w.after(p.w.between(0, 2*time.Second), p.elect)
}

// append writes a batch and returns its end offset.
func (p *partition) append(b record.Batch, o log.AppendOptions) (end int64, err error) {
	if p.log == nil || p.w.fault(1, "append refused") {
		return 0, errRetry
	}
	info, err := p.log.AppendAsLeader(slices.Clone(b), p.epoch, o)
	switch {
	case err != nil:
		return 0, err
	case info.Duplicate:
		p.w.count("log: duplicate recognised")
	default:
		p.entries = append(p.entries, entriesOf(b)...)
		p.replicateSoon()
	}
	return info.LastOffset + 1, nil
}

// write is append with acks=all.
func (p *partition) write(b record.Batch, o log.AppendOptions, respond func(error)) (appended bool) {
	end, err := p.append(b, o)
	if err != nil {
		respond(err)
		return false
	}
	p.await(end, func() { respond(nil) })
	return true
}

func entriesOf(b record.Batch) (entries []entry) {
	it := record.NewRecordIterator(b, record.Limits{})
	defer it.Close()
	for it.Next() {
		rec := it.Record()
		e := entry{
			key: slices.Clone(rec.Key), value: slices.Clone(rec.Value), producerID: b.ProducerID(),
			marker: b.IsControl(),
		}
		e.commit = e.marker && must(record.ParseControlKey(rec.Key)) == record.Commit
		entries = append(entries, e)
	}
	return entries
}

// await calls then when the high watermark has reached end under this leader.
func (p *partition) await(end int64, then func()) {
	look := func() bool {
		if p.hw >= end {
			then()
		}
		return p.hw >= end
	}
	if !look() {
		p.waiting = append(p.waiting, look)
	}
}

func (p *partition) replicateSoon() {
	leader, end := p.log, p.end()
	lag := p.w.between(0, 20*time.Millisecond)
	if p.w.fault(1, "replication stalls") {
		lag = p.w.between(0, 6*time.Second)
	}
	p.w.after(lag, func() {
		if p.log != leader || end <= p.hw {
			return
		}
		p.hw = end
		p.log.SetHighWatermark(end)
		p.advanced()
		waiting := p.waiting
		p.waiting = nil
		waiting = slices.DeleteFunc(waiting, func(look func() bool) bool { return look() })
		p.waiting = append(waiting, p.waiting...)
	})
}

// fetch reads whole batches from offset on, as a Fetch does: with committed up to the last stable offset, else to the
// end.
func (p *partition) fetch(
	offset int64, maxBytes int, committed bool,
) (batches []record.Batch, aborted []log.AbortedTxn) {
	v := p.log.View()
	defer v.Release()
	bound := v.EndOffset
	if committed {
		bound = v.LastStableOffset
	}
	data := must(v.Read(offset, bound, maxBytes, true))
	if data.Length == 0 {
		return nil, nil
	}
	for rest := must(data.ReadAll(nil)); ; {
		size, err := record.Peek(rest)
		if err != nil || size > len(rest) {
			return batches, v.AbortedTxns(offset, must(v.UpperBound(data)))
		}
		batches, rest = append(batches, record.Batch(rest[:size])), rest[size:]
	}
}
