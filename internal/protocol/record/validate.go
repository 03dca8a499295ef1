package record

import (
	"fmt"
	"math"
	"sync"
)

// MaxRecordErrors limits the record errors reported per batch, since a compressed batch may hold millions.
const MaxRecordErrors = 1000

// Origin is the source of a batch to be appended.
type Origin int8

const (
	// FromClient batches get full validation.
	FromClient Origin = iota
	// FromCoordinator batches come from coordinators or the metadata log. They may be control batches, have a nonzero
	// base offset, or lack sequence numbers.
	FromCoordinator
)

// ValidateOptions holds the topic settings and request details for ValidateForAppend.
type ValidateOptions struct {
	Origin Origin
	// ProduceVersion is the Produce request version; zstd requires 7. 0 skips the check.
	ProduceVersion int16

	Now             int64         // Unix ms
	TimestampType   TimestampType // message.timestamp.type
	BeforeMaxMs     int64         // message.timestamp.before.max.ms
	AfterMaxMs      int64         // message.timestamp.after.max.ms
	MaxMessageBytes int           // max.message.bytes; negative: no limit
	Compact         bool          // cleanup.policy has compact: every record needs a key
	MaxDecompressed int64         // maximum decompressed batch size; 0 means 2^31-1

	// MaxRecordBytes is max.decompressed.message.bytes: the largest record in a compressed batch. 0 means no limit.
	MaxRecordBytes int

	// Convert is set if compression.type is not "producer". Codec and Level are then the target.
	Convert bool
	Codec   Codec
	Level   int

	// Scheduler, unless nil, is asked for a turn if the batch must be decompressed or compressed.
	Scheduler Scheduler
}

// Info describes a validated batch.
type Info struct {
	// Batch is the batch to append: the input, updated in place, or a recompressed copy.
	Batch   Batch
	Rebuilt bool // Batch was converted to another codec

	Count           int32
	LastOffsetDelta int32
	// MaxTimestamp is the max record timestamp and OffsetDeltaOfMaxTimestamp the first record with it. Both are -1 if
	// no record has a timestamp.
	MaxTimestamp              int64
	OffsetDeltaOfMaxTimestamp int32
}

// Per-record messages.
const (
	messageNoKey     = "Compacted topic cannot accept message without key."
	messageTimestamp = "Timestamp is outside the range allowed by message.timestamp.before.max.ms and message.timestamp.after.max.ms."
	messageType      = "Invalid timestamp type: producers must not set LogAppendTime."
)

// walker validates the records of one batch.
type walker struct {
	src    source
	errors []RecordError
	// badTime is set if errors includes an invalid timestamp.
	badTime bool
}

var walkers = sync.Pool{New: func() any { return new(walker) }}

// ValidateForAppend validates a batch, checking in the same order as Kafka. On success it recompresses the batch if
// required, or updates its attributes, max timestamp and CRC in place. On error b is unchanged. The caller sets the
// base offset and leader epoch. Validating an uncompressed batch does not allocate.
//
// It returns *UnsupportedCodecError, *InvalidRecordError, *TooLargeError, *CorruptError, *InvalidTimestampError or
// ErrAbandoned.
func ValidateForAppend(b Batch, opts ValidateOptions) (Info, error) {
	if err := checkHeader(b, &opts); err != nil {
		return Info{}, err
	}
	target := b.Codec()
	if opts.Convert && !(b.IsControl() && target == None) {
		target = opts.Codec
	}
	if b.Codec() == None && target == None {
		// The work is in proportion to the size of the batch, which the request memory bounds.
		return validateRecords(b, target, &opts, turn{})
	}
	var info Info
	err := schedule(opts.Scheduler, func(t turn) (err error) {
		info, err = validateRecords(b, target, &opts, t)
		return err
	})
	return info, err
}

// validateRecords is the part of ValidateForAppend that reads the records, and converts them to the target codec.
func validateRecords(b Batch, target Codec, opts *ValidateOptions, t turn) (Info, error) {
	w := walkers.Get().(*walker)
	w.src.turn = t
	info, err := w.validate(b, opts)
	w.close()
	if err != nil {
		return Info{}, err
	}
	if target != b.Codec() {
		return rebuild(b, info, target, opts, t)
	}
	if opts.TimestampType != b.TimestampType() || info.MaxTimestamp != b.MaxTimestamp() {
		b.SetMaxTimestamp(opts.TimestampType, info.MaxTimestamp)
	}
	info.Batch = b
	return info, nil
}

// checkHeader runs the checks that do not need to parse records.
func checkHeader(b Batch, opts *ValidateOptions) error {
	client := opts.Origin == FromClient
	if len(b) < atLastOffsetDelta {
		return corrupt("%d bytes is shorter than the %d-byte batch header", len(b), HeaderSize)
	}
	if opts.ProduceVersion > 0 {
		if err := CheckProduceVersion(b, opts.ProduceVersion); err != nil {
			return err
		}
	}
	if client && b.BaseOffset() != 0 {
		return invalidBatch("base offset of a produced batch must be 0, not %d", b.BaseOffset())
	}
	// A marker has 78 bytes. If a lower limit rejected the marker, its transaction would stay open for ever.
	isMarker := !client && b.IsControl()
	if opts.MaxMessageBytes >= 0 && len(b) > opts.MaxMessageBytes && !isMarker {
		return &TooLargeError{Size: len(b), Max: opts.MaxMessageBytes}
	}
	if err := b.VerifyCRC(); err != nil {
		return err
	}
	if !client {
		return nil
	}
	count, delta := b.Count(), b.LastOffsetDelta()
	switch {
	case delta < 0:
		return invalidBatch("last offset delta %d is negative", delta)
	case count <= 0:
		return invalidBatch("record count %d is not positive", count)
	case int64(count) != int64(delta)+1:
		return invalidBatch("record count %d does not agree with last offset delta %d", count, delta)
	case b.IsControl():
		return invalidBatch("clients cannot write control records")
	case b.HasDeleteHorizon():
		return invalidBatch("clients cannot set a delete horizon")
	case b.ProducerID() >= 0 && b.BaseSequence() < 0:
		return invalidBatch("producer id %d without a sequence number", b.ProducerID())
	}
	return nil
}

// validate checks each record's structure, offset delta, timestamp and key presence in one streaming pass.
func (w *walker) validate(b Batch, opts *ValidateOptions) (Info, error) {
	info := Info{
		Count:                     b.Count(),
		LastOffsetDelta:           b.LastOffsetDelta(),
		MaxTimestamp:              NoTimestamp,
		OffsetDeltaOfMaxTimestamp: -1,
	}
	if info.Count < 0 {
		return info, invalidBatch("record count %d", info.Count)
	}
	if info.Count > 0 || len(b.Payload()) > 0 {
		if err := w.src.open(b, opts.MaxDecompressed); err != nil {
			return info, err
		}
	}
	base := b.BaseTimestamp()
	stamped := b.TimestampType() == LogAppendTime // record timestamps do not apply
	stampedOK := stamped && opts.TimestampType == CreateTime && b.MaxTimestamp() != NoTimestamp
	stampedMessage := messageType
	if stampedOK {
		stampedOK = opts.timestampOK(b.MaxTimestamp())
		stampedMessage = messageTimestamp
	}
	src := &w.src
	var head recordHead
	maxRecord := math.MaxInt
	if opts.MaxRecordBytes > 0 && b.Codec() != None {
		maxRecord = opts.MaxRecordBytes
	}
	for i := int32(0); i < info.Count; i++ {
		nullKey, ok := src.quick(&head)
		if !ok {
			reason := src.head(&head)
			if reason == "" && head.size <= maxRecord {
				nullKey, reason = src.skipBody(head.left)
			}
			if reason != "" {
				return info, src.malformed(i, reason)
			}
		}
		if head.size > maxRecord {
			reason := fmt.Sprintf("record of %d bytes exceeds max.decompressed.message.bytes=%d", head.size, maxRecord)
			return info, src.malformed(i, reason)
		}
		if head.offsetDelta != i {
			return info, src.malformed(i, "offset deltas are not consecutive from 0")
		}
		ts := base + head.timestampDelta
		switch {
		case nullKey && opts.Compact:
			w.reject(i, messageNoKey, false)
		case stamped:
			if !stampedOK {
				w.reject(i, stampedMessage, true)
			}
		case opts.TimestampType == CreateTime && !opts.timestampOK(ts):
			w.reject(i, messageTimestamp, true)
		}
		if ts > info.MaxTimestamp {
			info.MaxTimestamp, info.OffsetDeltaOfMaxTimestamp = ts, i
		}
	}
	if !src.end() {
		return info, src.malformed(-1, reasonMore)
	}
	if opts.TimestampType == LogAppendTime {
		info.MaxTimestamp, info.OffsetDeltaOfMaxTimestamp = opts.Now, 0
	}
	return info, w.rejection()
}

// timestampOK reports whether a CreateTime timestamp is absent or within the topic's limits.
func (o *ValidateOptions) timestampOK(ts int64) bool {
	if ts == NoTimestamp {
		return true
	}
	return ts >= 0 && o.Now-ts <= o.BeforeMaxMs && ts-o.Now <= o.AfterMaxMs
}

func (w *walker) reject(index int32, message string, time bool) {
	w.badTime = w.badTime || time
	if len(w.errors) < MaxRecordErrors {
		w.errors = append(w.errors, RecordError{Index: index, Message: message})
	}
}

// rejection returns the error for the rejected records, or nil if there are none.
func (w *walker) rejection() error {
	if len(w.errors) == 0 {
		return nil
	}
	if w.badTime {
		return &InvalidTimestampError{Records: w.errors}
	}
	return &InvalidRecordError{Index: w.errors[0].Index, Reason: w.errors[0].Message, Records: w.errors}
}

func (w *walker) close() {
	w.src.close()
	w.src.err = nil
	w.errors, w.badTime = nil, false
	walkers.Put(w)
}
