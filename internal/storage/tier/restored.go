package tier

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// restoredPrefix begins the name restored-<leader epoch> of a restoredLog.
const restoredPrefix = "restored-"

// restoredLog describes the log with which a leader began after a restore. The segment objects show neither which records
// the restore has abandoned nor which it lacked. It is an object of its own, so that it outlasts the manifest.
type restoredLog struct {
	// End, Epochs, Producers and Aborted come from the restored Manifest. A copy has none of them, because it takes over no objects.
	End       int64               `json:"end"`
	Epochs    []leaderepoch.Entry `json:"epochs,omitempty"`
	Producers []byte              `json:"producers,omitempty"`
	Aborted   []AbortedTxn        `json:"aborted,omitempty"`
	// Holes has the offsets whose records were given up.
	Holes []Range `json:"holes,omitempty"`

	leaderEpoch int32             // from the object's name
	epochs      leaderepoch.Cache // of Epochs
}

// parseRestoredName returns the leader epoch in the name of a restoredLog.
func parseRestoredName(name string) (leaderEpoch int32, ok bool) {
	number, hasPrefix := strings.CutPrefix(name, restoredPrefix)
	if !hasPrefix {
		return 0, false
	}
	epoch, err := strconv.ParseInt(number, 10, 32)
	return int32(epoch), err == nil
}

// storeRestoredLog describes the claimed manifest. Each attempt repeats it, because a repair may have given up more records.
func (d *download) storeRestoredLog() error {
	m := d.manifest
	restored := restoredLog{End: m.End(), Epochs: m.Epochs, Producers: m.Producers, Aborted: m.AbortedByRestore}
	if err := d.addHoles(&restored); err != nil {
		return err
	}
	return d.writeRestoredLog(restored)
}

// storeHolesOfCopy adds the holes of the manifest to restored, and stores that in the backup of a copy. The copy's own objects have
// only empty batches there, which a later restore would take for complete.
func (d *download) storeHolesOfCopy(restored *restoredLog) error {
	if d.m.o.ReadOnly || !d.topicConfig().uploads() {
		return nil
	}
	if err := d.addHoles(restored); err != nil || len(restored.Holes) == 0 {
		return err
	}
	if err := d.m.writable(d.ctx); err != nil {
		return err
	}
	// Without the definition, nobody would remove the object if the copy is deleted before its first upload.
	if err := d.m.defineTopic(d.ctx, d.id.TopicID); err != nil {
		return err
	}
	return d.writeRestoredLog(*restored)
}

// addHoles adds the offsets of the manifest whose records were given up.
func (d *download) addHoles(restored *restoredLog) error {
	holes, err := d.m.bucket.Holes(d.ctx, d.from, d.manifest)
	for _, hole := range holes {
		if wasGivenUp := hole.Object == ""; wasGivenUp {
			restored.Holes = appendRange(restored.Holes, offsetRange{hole.From, hole.To})
		}
	}
	return err
}

func (d *download) writeRestoredLog(restored restoredLog) error {
	key := d.m.bucket.Key(d.id, fmt.Sprint(restoredPrefix, d.role.LeaderEpoch))
	// The write is conditional, so that a delayed write of an earlier attempt cannot replace it.
	version, err := d.m.bucket.Read(d.ctx, key, &restoredLog{})
	if err != nil && !damaged(err) {
		return err
	}
	_, err = d.m.bucket.Write(d.ctx, key, restored, version)
	return err
}

// restoredLogs has the restores of a partition, in any order.
type restoredLogs []restoredLog

func (b Bucket) readRestoredLogs(ctx context.Context, p kafka.TopicIDPartition, listed listing) (all restoredLogs, err error) {
	for name := range listed {
		leaderEpoch, ok := parseRestoredName(name)
		if !ok {
			continue
		}
		restored := restoredLog{leaderEpoch: leaderEpoch}
		_, err := b.Read(ctx, b.Key(p, name), &restored)
		if damaged(err) {
			// The cause is not wrapped, because it must not pass for a missing manifest.
			return nil, fmt.Errorf("read the result of an earlier restore: %s; put the object back, or delete it "+
				"to forget which records that restore has left out", err.Error())
		} else if err != nil {
			return nil, err
		}
		restored.epochs, err = leaderepoch.New(restored.Epochs...)
		if err != nil {
			return nil, fmt.Errorf("read %s: %w", b.Key(p, name), err)
		}
		all = append(all, restored)
	}
	return all, nil
}

// latestUpTo returns the last restore in or before a leader epoch. If there is none, the result affects no object.
func (all restoredLogs) latestUpTo(leaderEpoch int32) (latest restoredLog) {
	for _, restored := range all {
		if latest.leaderEpoch <= restored.leaderEpoch && restored.leaderEpoch <= leaderEpoch {
			latest = restored
		}
	}
	return latest
}

// holesIn returns the offsets that an intact object of m lacks, because it was uploaded from a log that was restored with
// a hole.
func (all restoredLogs) holesIn(m *Manifest, e Entry) (holes []Damage) {
	_, uploader, parsed := parseObjectName(e.Object)
	if !parsed {
		return nil
	}
	restored := all.latestUpTo(uploader)
	hasLaterRecords := len(m.Epochs) > 0 && m.Epochs[len(m.Epochs)-1].Epoch >= restored.leaderEpoch
	if m.Compacted && hasLaterRecords {
		// Such a point has all that the cluster had at its time. The start of a compacted log never passes the hole, so
		// every future restore would otherwise fail.
		return nil
	}
	for _, hole := range restored.Holes {
		lacking := e.offsets().intersect(offsetRange{max(hole.From, m.LogStart), hole.To})
		if !lacking.empty() {
			holes = append(holes, lostEntry(lacking).damage(errGivenUp))
		}
	}
	return holes
}

// withoutAbandoned returns a copy of objects in which those from before the restore have only the restored records.
func (r restoredLog) withoutAbandoned(objects []foundObject) (kept []foundObject) {
	// Each leader of a copy repeats its holes while other partitions are still downloading. The earlier leaders' uploads stay valid.
	if isOfCopy := r.End == 0 && len(r.Holes) > 0; isOfCopy {
		return slices.Clone(objects)
	}
	for _, o := range objects {
		if o.uploader < r.leaderEpoch {
			end := r.sharedEnd(o)
			compactedByAbandonedRecords := o.NeedsEnd > r.End
			if end <= o.Start || compactedByAbandonedRecords {
				continue
			}
			o.Partial = end < o.End
			o.End = end
		}
		kept = append(kept, o)
	}
	return kept
}

// sharedEnd returns the offset from which the records of o are not those of the restored log.
func (r restoredLog) sharedEnd(o foundObject) int64 {
	end := min(o.End, r.End)
	for _, change := range slices.Concat(r.Epochs, o.epochs.Entries()) {
		offset := max(change.StartOffset, o.Start)
		restoredEpoch, knowsRestored := r.epochs.ForOffset(offset)
		objectEpoch, knowsObject := o.epochs.ForOffset(offset)
		if knowsRestored && knowsObject && restoredEpoch != objectEpoch {
			end = min(end, offset)
		}
	}
	return end
}
