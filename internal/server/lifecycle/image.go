package lifecycle

import (
	"fmt"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
)

// snapshotLimit bounds what one batch of a metadata snapshot may decode to; Kafka
// never compresses them.
const snapshotLimit = 1 << 30

// imageBuilder replays metadata batches into images. It publishes once per fetch, and never within a metadata
// transaction.
//
// The first publication has two conditions. The image must have reached the high watermark, or the logs of newer topics
// would be treated as strays. It must also include this incarnation's registration. Otherwise the broker could resume
// an old leader epoch with a log that lost its tail, and write different records at the same offsets and epoch, which
// followers cannot detect.
type imageBuilder struct {
	image   *metadata.Image
	open    *metadata.Delta // changes withheld by an open metadata transaction, or nil
	begun   bool            // the first image has been published
	publish func(image *metadata.Image, delta *metadata.Delta) error
	// registered reports whether an image has this incarnation's registration.
	registered func(*metadata.Image) bool
	// followed is the latest image during catch-up, before the first one is published.
	followed atomic.Pointer[metadata.Image]
	// kraftVersion is the level in the latest KRaftVersion control record, which is not part of the image.
	kraftVersion atomic.Int32
	// snapshotEnd is the end offset of the latest snapshot that was loaded before the first publication, or 0.
	snapshotEnd atomic.Int64
	// observe, if not nil, is called with each record that is replayed before the first publication. A nil record means
	// that a snapshot follows, which may skip records.
	observe func(metadata.Record)

	interruptions interruptions
}

func newImageBuilder(
	registered func(*metadata.Image) bool, publish func(*metadata.Image, *metadata.Delta) error,
) *imageBuilder {
	b := &imageBuilder{image: metadata.EmptyImage(), registered: registered, publish: publish}
	b.followed.Store(b.image)
	return b
}

// apply replays committed batches and publishes the result. A replay error is fatal, because the image would diverge
// from the controller's. highWatermark is the leader's.
func (b *imageBuilder) apply(batches []record.Batch, highWatermark int64) error {
	if len(batches) == 0 {
		return b.begin(highWatermark)
	}
	delta := b.open
	if delta == nil {
		delta = metadata.NewDelta(b.image)
	}
	for _, batch := range batches {
		if batch.IsControl() {
			b.readKRaftVersion(batch)
			continue
		}
		if err := b.replay(delta, batch); err != nil {
			return err
		}
	}
	if delta.InTransaction() {
		b.open = delta // also withholds the preceding changes
		return nil
	}
	last := batches[len(batches)-1]
	b.open, b.image = nil, delta.Apply(last.LastOffset(), last.PartitionLeaderEpoch())
	if !b.begun {
		return b.begin(highWatermark)
	}
	return b.publish(b.image, delta)
}

// begin publishes the first image once it has caught up with the high watermark.
func (b *imageBuilder) begin(highWatermark int64) error {
	if b.begun || b.image.Offset() < 0 || b.image.Offset()+1 < highWatermark {
		return nil
	}
	// Without metadata.version, the cluster has not been bootstrapped yet.
	if b.image.MetadataVersion() == 0 {
		return nil
	}
	if !b.registered(b.image) {
		b.followed.Store(b.image)
		return nil
	}
	b.begun = true
	return b.publish(b.image, nil)
}

// readKRaftVersion stores the kraft.version that a control batch finalizes. Unreadable records are skipped, because the
// broker does not need them to run.
func (b *imageBuilder) readKRaftVersion(batch record.Batch) {
	for rec, err := range batch.Records(record.Limits{MaxDecompressed: snapshotLimit}) {
		if err != nil {
			return
		}
		if kind, err := record.ParseControlKey(rec.Key); err != nil || kind != record.KRaftVersion {
			continue
		}
		if decoded, err := metadata.DecodeControl(record.KRaftVersion, rec.Value); err == nil {
			b.kraftVersion.Store(int32(decoded.(*metadata.KRaftVersion).KRaftVersion))
		}
	}
}

// KRaftVersion returns the kraft.version in the control records of the metadata log (KIP-853), or 0 if it has none.
func (b *Broker) KRaftVersion() int16 { return int16(b.builder.kraftVersion.Load()) }

func (b *imageBuilder) replay(delta *metadata.Delta, batch record.Batch) error {
	for rec, err := range batch.Records(record.Limits{MaxDecompressed: snapshotLimit}) {
		if err != nil {
			return fatalf("batch at offset %d: %v", batch.BaseOffset(), err)
		}
		decoded, _, err := metadata.DecodeRecord(rec.Value)
		if err != nil {
			return fatalf("offset %d: %v", batch.OffsetOf(rec), err)
		}
		if err := delta.Replay(decoded, batch.OffsetOf(rec)); err != nil {
			return fatalf("%v", err)
		}
		b.observeEarly(decoded)
		b.interruptions.note(decoded, time.UnixMilli(batch.MaxTimestamp()))
	}
	return nil
}

func (b *imageBuilder) observeEarly(rec metadata.Record) {
	if !b.begun && b.observe != nil {
		b.observe(rec)
	}
}

// notePrevious remembers the last registration of this broker's ID by an earlier process.
func (b *Broker) notePrevious(rec metadata.Record) {
	if rec == nil {
		b.previous.Store(nil)
	}
	r, ok := rec.(*metadata.RegisterBrokerRecord)
	if ok && r.BrokerID == b.opts.NodeID && r.IncarnationID != b.opts.IncarnationID {
		b.previous.Store(r)
	}
}

// PreviousRegistration returns the registration that this process's has replaced. It is nil if there was none, or if
// the metadata log was compacted into a snapshot in between.
func (b *Broker) PreviousRegistration() *metadata.RegisterBrokerRecord { return b.previous.Load() }

// FirstReplayedOffset returns the offset from which this process has read every metadata record up to its registration.
func (b *Broker) FirstReplayedOffset() int64 { return b.builder.snapshotEnd.Load() }

// IncarnationID returns the random ID with which this process registers.
func (b *Broker) IncarnationID() kafka.UUID { return b.opts.IncarnationID }

// restore replaces the image with a snapshot. It fails if the header or footer is missing or a CRC is wrong.
func (b *imageBuilder) restore(snapshot []byte, endOffset int64, epoch int32) error {
	delta := metadata.NewDelta(metadata.EmptyImage())
	b.observeEarly(nil)
	header, footer := false, false
	for rest := snapshot; len(rest) > 0; {
		size, err := record.Peek(rest)
		if err != nil {
			return fmt.Errorf("metadata snapshot %d-%d: %w", endOffset, epoch, err)
		}
		if size > len(rest) {
			return fmt.Errorf("metadata snapshot %d-%d ends inside a batch", endOffset, epoch)
		}
		batch := record.Batch(rest[:size:size])
		rest = rest[size:]
		if err := batch.VerifyCRC(); err != nil {
			return fmt.Errorf("metadata snapshot %d-%d: %w", endOffset, epoch, err)
		}
		if !batch.IsControl() {
			if err := b.replay(delta, batch); err != nil {
				return err
			}
			continue
		}
		b.readKRaftVersion(batch)
		for rec, err := range batch.Records(record.Limits{MaxDecompressed: snapshotLimit}) {
			if err != nil {
				return fmt.Errorf("metadata snapshot %d-%d: %w", endOffset, epoch, err)
			}
			kind, err := record.ParseControlKey(rec.Key)
			if err != nil {
				return fmt.Errorf("metadata snapshot %d-%d: %w", endOffset, epoch, err)
			}
			header = header || kind == record.SnapshotHeader
			footer = footer || (kind == record.SnapshotFooter && len(rest) == 0)
		}
	}
	if !header || !footer {
		return fmt.Errorf("metadata snapshot %d-%d is incomplete: header %t, footer %t", endOffset, epoch, header,
			footer)
	}
	b.open, b.image = nil, delta.Apply(endOffset-1, epoch)
	if !b.begun {
		b.snapshotEnd.Store(endOffset)
		return nil
	}
	return b.publish(b.image, nil)
}
