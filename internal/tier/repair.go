package tier

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"

	"github.com/stelelog/stele/internal/kafka"
	"github.com/stelelog/stele/internal/log/producer"
)

// RepairAdvice tells an operator what to do about a partition whose manifest or last object is missing or corrupt.
func RepairAdvice(topic string, partition int32) string {
	return fmt.Sprintf("put the object back, or give up the unreadable records with `stele tier repair %s "+
		"--partition %d`", topic, partition)
}

// segments calls visit for each segment object of a partition.
func (b Bucket) segments(
	ctx context.Context, p kafka.TopicIDPartition, visit func(o Object, start int64, leaderEpoch int32),
) error {
	prefix := b.Key(p, "")
	err := b.Store.List(ctx, prefix, func(o Object) error {
		name := strings.TrimPrefix(o.Key, prefix)
		if start, leaderEpoch, ok := parseObjectName(name); ok && strings.HasSuffix(name, segmentSuffix) {
			visit(o, start, leaderEpoch)
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("list %s: %w", prefix, err)
	}
	return nil
}

// CheckUnused is for a partition without a readable manifest. It returns the highest leader epoch of its segment
// objects, and ErrNotFound if one starts at or above offset: a manifest precedes the first upload, so it was lost.
func (b Bucket) CheckUnused(ctx context.Context, p kafka.TopicIDPartition, offset int64) (lastEpoch int32, err error) {
	used := false
	err = b.segments(ctx, p, func(_ Object, start int64, leaderEpoch int32) {
		used, lastEpoch = used || start >= offset, max(lastEpoch, leaderEpoch)
	})
	if err == nil && used {
		err = fmt.Errorf("the partition has segment objects, but %s is missing (%w)", b.Key(p, manifestName),
			ErrNotFound)
	}
	return lastEpoch, err
}

// Repair makes a remote log whose manifest or last objects are missing or corrupt usable for a new leader. It returns
// the offsets [from, to) that it gave up, which are not reused; the range is empty if no records are lost. It deletes
// nothing, and exempts the existing objects from the orphan check. With dryRun it writes nothing.
func (b Bucket) Repair(ctx context.Context, p kafka.TopicIDPartition, dryRun bool) (from, to int64, err error) {
	key := b.Key(p, manifestName)
	var lost offsetRange
	m, version, err := b.Manifest(ctx, p)
	corrupt := errors.Is(err, ErrCorrupt) // blocks a new leader even if the partition has no segment objects
	if err == nil {
		m = m.next()
		lost, err = b.dropDamagedEnd(ctx, p, m)
	} else if damaged(err) {
		m, lost, version, err = b.replaceManifest(ctx, p, err)
	}
	if err != nil || lost.empty() && !corrupt || dryRun {
		return lost.from, lost.to, err
	}
	m.KeepBelowEpoch = m.Owner.LeaderEpoch + 1
	_, err = b.Write(ctx, key, m, version)
	return lost.from, lost.to, err
}

// dropDamagedEnd marks the entries after the last readable trailer as lost, and continues with that trailer's producer
// state.
func (b Bucket) dropDamagedEnd(ctx context.Context, p kafka.TopicIDPartition, m *Manifest) (offsetRange, error) {
	lost, producers := offsetRange{m.End(), m.End()}, producer.FormatSnapshot(&producer.Table{})
	for i := len(m.Entries) - 1; i >= 0 && !m.Entries[i].Lost(); i-- {
		e := m.Entries[i]
		t, err := b.Trailer(ctx, p, e)
		if err == nil {
			if !e.Partial {
				producers = t.Producers
			}
			break
		} else if !damaged(err) {
			return offsetRange{}, err
		}
		m.Entries[i] = Entry{Start: e.Start, End: e.End, MaxTimestamp: -1, Uploaded: e.Uploaded, Partial: true}
		lost.from = max(e.Start, m.LogStart)
	}
	if m.Producers == nil {
		m.Producers = producers
	}
	return lost, nil
}

// replaceManifest returns an empty manifest that starts after the partition's segment objects, and the version that it
// replaces. cause is the error of reading the current one.
func (b Bucket) replaceManifest(
	ctx context.Context, p kafka.TopicIDPartition, cause error,
) (m *Manifest, lost offsetRange, version Version, err error) {
	if errors.Is(cause, ErrCorrupt) {
		if _, version, err = b.Store.Get(ctx, b.Key(p, manifestName)); err != nil {
			return nil, lost, version, fmt.Errorf("read %s: %w", b.Key(p, manifestName), err)
		}
	}
	m = &Manifest{Sequence: 1, MaxProducerID: -1}
	var last Object
	lastStart := int64(-1)
	err = b.segments(ctx, p, func(o Object, start int64, leaderEpoch int32) {
		if lastStart < 0 || start < lost.from {
			lost.from = start
		}
		if m.Owner.LeaderEpoch = max(m.Owner.LeaderEpoch, leaderEpoch); start > lastStart {
			last, lastStart = o, start
		}
	})
	if err != nil || lastStart < 0 {
		return m, lost, version, err
	}
	if lost.to, err = b.objectEnd(ctx, p, last); damaged(err) {
		lost.to, err = lastStart+1<<31, nil // a segment spans fewer offsets
	}
	m.LogStart, m.MaxEnd = lost.to, lost.to
	return m, lost, version, err
}

// objectEnd returns the offset after a segment object's last record, without a manifest.
func (b Bucket) objectEnd(ctx context.Context, p kafka.TopicIDPartition, o Object) (int64, error) {
	var footer bytes.Buffer
	if err := b.copyRange(ctx, &footer, o.Key, max(o.Size-8, 0), 8); err != nil {
		return 0, err
	}
	size := int64(binary.BigEndian.Uint64(footer.Bytes()))
	if size < 0 || size > min(o.Size-8, MaxDocumentBytes) {
		return 0, ErrCorrupt
	}
	name := strings.TrimPrefix(o.Key, b.Key(p, ""))
	t, err := b.Trailer(ctx, p, Entry{Object: name, Size: o.Size - 8 - size, TrailerSize: size})
	if err != nil {
		return 0, err
	}
	return t.End, nil
}
