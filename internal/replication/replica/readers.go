package replica

import (
	"math"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
)

// Every replica applies retention by itself, so every replica needs the positions of the declared readers (P21).

// reader is a group for which retention waits in one topic. A partition without an offset is needed from its start.
type reader struct {
	application, group string
	offsets            map[int32]int64
}

// readers has the readers of each topic. It is immutable.
type readers map[string][]reader

// newReaders adds the applications that name a topic in their list `reads`, and have no group there yet. A prefix does not
// promise that an application reads all of its topics, so retention waits there only once a group has begun.
func newReaders(applications extension.Applications, groups []extension.GroupPositions) readers {
	all := readers{}
	for _, g := range groups {
		if application := applications.OfGroup(g.Group); application != nil {
			all.add(application.Name, g)
		}
	}
	for i := range applications {
		a := &applications[i]
		for _, topic := range a.Reads {
			hasBegun := slices.ContainsFunc(all[topic], func(r reader) bool { return r.application == a.Name })
			if !hasBegun && a.HoldsRecords(topic) {
				all[topic] = append(all[topic], reader{application: a.Name})
			}
		}
	}
	return all
}

// add merges positions. A group is reported in parts if it is a share group, and twice while its coordinator moves.
func (all readers) add(application string, g extension.GroupPositions) {
	at := slices.IndexFunc(all[g.Topic], func(r reader) bool { return r.group == g.Group })
	if at < 0 {
		at = len(all[g.Topic])
		all[g.Topic] = append(all[g.Topic], reader{application, g.Group, map[int32]int64{}})
	}
	offsets := all[g.Topic][at].offsets
	for partition, offset := range g.Offsets {
		if known, isKnown := offsets[partition]; !isKnown || offset < known {
			offsets[partition] = offset
		}
	}
}

// SetReaders sets the positions for which retention waits. groups has all groups of the applications in img.
func (m *Manager) SetReaders(img *metadata.Image, groups []extension.GroupPositions) {
	all := newReaders(img.Applications(), groups)
	m.readers.Store(&all)
	for _, p := range m.partitions() {
		if p.Err() != nil {
			continue
		}
		lowest := int64(math.MaxInt64)
		for _, r := range all[p.topic] {
			lowest = min(lowest, r.offsets[p.id])
		}
		p.log().SetNeededFrom(p.firstUnread(lowest))
	}
}

// firstUnread returns the offset of the first record that a reader at an offset needs. Most clients do not commit past a
// transaction marker, and retention must not wait for that.
func (p *Partition) firstUnread(offset int64) int64 {
	v := p.log().View()
	defer v.Release()
	next, _ := v.NextRecord(offset)
	return max(offset, next)
}

// reclaimKept deletes records that are kept for readers, if a disk needs their space.
func (m *Manager) reclaimKept(now time.Time) {
	if !m.o.Dirs.ReclaimKept(now) {
		return
	}
	for _, p := range m.partitions() {
		p.wakeWaiters() // as after retention
	}
}

// RetentionWaits returns the readers for which retention waits in the partitions that this broker leads, sorted.
func (m *Manager) RetentionWaits() []extension.RetentionWait {
	var waits []extension.RetentionWait
	known := m.readers.Load()
	for _, p := range m.partitions() {
		if p.Err() != nil || p.Role().Kind != partitionstate.RoleLeader || len(p.log().KeptForReaders()) == 0 {
			continue
		}
		ofTopic := []reader{{}}
		if known != nil {
			ofTopic = (*known)[p.topic]
		}
		for _, r := range ofTopic {
			if wait, isWaiting := p.waitFor(r); isWaiting {
				waits = append(waits, wait)
			}
		}
	}
	return extension.MergeRetentionWaits(waits)
}

func (p *Partition) waitFor(r reader) (wait extension.RetentionWait, isWaiting bool) {
	kept, config := p.log().KeptForReaders(), p.log().Config()
	unread := p.firstUnread(r.offsets[p.id])
	first := slices.IndexFunc(kept, func(s log.KeptSegment) bool { return s.End > unread })
	if first < 0 || config.ReaderWaitMs == 0 {
		return wait, false
	}
	now := p.m.o.Clocks.Agree(p.m.now())
	wait = extension.RetentionWait{
		Topic: p.topic, Application: r.application, Group: r.group, Partitions: []int32{p.id},
		LeftMs: max(0, kept[first].UntilMs-now.UnixMilli()), LimitMs: config.ReaderWaitMs,
	}
	for _, s := range kept[first:] {
		wait.Bytes += s.Size
	}
	left, isFilling := p.m.o.Dirs.TimeUntilReclaim(p.directory())
	if isFilling && !config.Tiered && left.Milliseconds() < wait.LeftMs {
		wait.LeftMs, wait.EndsForSpace = left.Milliseconds(), true
	}
	return wait, true
}
