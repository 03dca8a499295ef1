package tier

import (
	"context"
	"errors"
	"math"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/log"
)

// A copy can have only some offsets of each partition, such as those that a group has missed. Retention may have deleted the
// first of them before the last was written, so they come in parts, each from a restore point of its own.

// manifestOfPart returns a manifest from the start of a part up to the end of its restore point.
func (b Bucket) manifestOfPart(ctx context.Context, id kafka.TopicIDPartition, part extension.RestoredPart) (*Manifest, error) {
	return b.ManifestAt(ctx, id, Position{Start: part.From, End: part.PointEnd, LastEpoch: part.PointEpoch}, part.PointTime)
}

// ManifestOfPart returns a manifest with exactly the offsets of a part. Its errors are those of ManifestAt.
func (b Bucket) ManifestOfPart(ctx context.Context, id kafka.TopicIDPartition, part extension.RestoredPart) (*Manifest, error) {
	m, err := b.manifestOfPart(ctx, id, part)
	if err != nil {
		return nil, err
	}
	return m, m.truncate(part.To, 0, b.sharedPages(ctx, id))
}

// parts returns the parts of this partition.
func (d *download) parts() []extension.RestoredPart {
	return slices.DeleteFunc(slices.Clone(d.source.Parts), func(p extension.RestoredPart) bool { return p.Partition != d.id.Partition })
}

// downloadParts is downloadRecords for a source that has parts.
func (d *download) downloadParts() error {
	if err := d.m.downloads.acquire(d.ctx); err != nil {
		return err
	}
	defer d.m.downloads.release()
	parts := d.parts()
	var restored restoredLog
	for _, part := range parts {
		local, err := d.localLog()
		if err != nil {
			return err
		}
		isAppended := local.end >= part.To // by an earlier attempt or an earlier leader
		d.manifest, err = d.m.bucket.ManifestOfPart(d.ctx, d.from, part)
		if isAppended && errors.Is(err, ErrExpired) {
			continue // the replica has the records, and must not stay unavailable because the backup no longer has them
		} else if err != nil {
			return err
		}
		if err := d.storeHolesOfCopy(&restored); err != nil {
			return err
		}
		if isAppended {
			continue
		}
		d.epochs, d.end = d.manifest.remote().Epochs, local.end
		if part == parts[0] {
			if err := d.prepareLog(local); err != nil {
				return err
			}
		}
		d.manifest.LogStart = parts[0].From // or the log would hide the earlier parts
		if err := d.appendAll(); err != nil {
			return err
		}
	}
	return nil
}

// committedAfterPart returns those of the producers whose transaction is open at the offset end of the last part, and has
// committed later.
func (d *download) committedAfterPart(part extension.RestoredPart, end int64, open []log.ProducerState) (committed []int64, err error) {
	m, err := d.m.bucket.manifestOfPart(d.ctx, d.from, part)
	if err != nil {
		return nil, err
	}
	// The trailer of an object has the outcome of a transaction only if that was known at the upload.
	for offset := end; len(open) > 0 && offset <= m.End(); {
		state, err := d.m.bucket.stateFrom(d.ctx, d.from, m, offset)
		if err != nil {
			return nil, err
		}
		open = slices.DeleteFunc(slices.Clone(open), func(p log.ProducerState) bool {
			original := (p.ProducerID - copiedProducerIDs) & math.MaxInt64
			if state.aborted == nil || abortedAt(state.aborted, original, end) {
				return true
			}
			if undecidedAt(state.undecided, original, end) {
				return false
			}
			committed = append(committed, p.ProducerID)
			return true
		})
		offset = state.Remote.End + 1
	}
	return committed, nil
}
