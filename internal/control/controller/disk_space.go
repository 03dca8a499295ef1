package controller

import (
	"cmp"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/balance"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// A broker reports in each heartbeat which of its log directories are down to the disk reserve. Replicas there reject
// writes, so they lose their leadership and leave the ISR; see health_leadership.go. The reports are soft state: a new
// active controller has them again after one heartbeat.

// ReportFullDirectories replaces the full directories of a broker. Call it before Heartbeat. A report with a stale
// broker epoch is ignored.
func (c *Controller) ReportFullDirectories(id int32, epoch int64, dirs [][16]byte) {
	b, ok := c.img.Broker(id)
	if !ok || b.Epoch != epoch {
		return
	}
	// Keep only registered directories, because placementCandidates compares the two counts.
	full := slices.DeleteFunc(slices.Clone(b.Directories), func(dir kafka.UUID) bool {
		return !slices.Contains(dirs, [16]byte(dir))
	})
	k := c.contact(id)
	if slices.ContainsFunc(k.fullDirs, func(dir kafka.UUID) bool { return !slices.Contains(full, dir) }) {
		c.handicapEnded(id)
	} else if len(full) > len(k.fullDirs) {
		c.requestReview()
	}
	k.fullDirs = full
}

// ReportDiskUsage takes the directories of a broker's load report, for the placement of new partitions. A report with a
// stale broker epoch is ignored.
func (c *Controller) ReportDiskUsage(id int32, epoch int64, dirs []extension.DirectoryLoad) {
	b, ok := c.img.Broker(id)
	if !ok || b.Epoch != epoch {
		return
	}
	usable, overfull, hasRoom := 0, 0, false
	for _, d := range dirs {
		if d.Capacity <= 0 || slices.Contains(b.CordonedDirectories, d.ID) {
			continue
		}
		dir := balance.NewDirectory(d)
		usable++
		if dir.Overfull() {
			overfull++
		}
		hasRoom = hasRoom || dir.HasRoom()
	}
	k := c.contact(id)
	k.overfull, k.hasRoom = usable > 0 && overfull == usable, hasRoom
}

// isFull reports whether the replica of p on a broker is in a full directory.
func (o *op) isFull(p *metadata.Partition, id int32) bool {
	k := o.c.contacts[id]
	dir, assigned := p.Directory(id)
	return k != nil && assigned && slices.Contains(k.fullDirs, dir)
}

// placementCandidates returns the brokers that have disk space. It returns all brokers if too few of those are active,
// or if they would span fewer racks: a full disk is temporary, but a placement is not.
func (o *op) placementCandidates(factor int) metadata.Map[int32, *metadata.BrokerRegistration] {
	candidates := o.img.Brokers()
	active := 0 // brokers with space that can take replicas now
	racks, racksWithSpace := map[string]bool{}, map[string]bool{}
	for id, b := range o.img.Brokers().All() {
		rack := *cmp.Or(b.Rack, new(""))
		racks[rack] = true
		k := o.c.contacts[id]
		// A broker with no registered directories cannot report any as full.
		allFull := k != nil && len(k.fullDirs) >= max(1, len(b.Directories))
		// A broker in maintenance can be stopped at any moment, also if it has a partition's only replica.
		if allFull || o.c.reportsStall(id) || b.Mode == extension.Maintenance {
			candidates = candidates.Delete(id)
		} else if b.Active() && b.Mode != extension.Draining && !b.AllCordoned() {
			active++
			racksWithSpace[rack] = true
		}
	}
	tooFewRacks := len(racksWithSpace) < min(factor, len(racks))
	if active < factor || tooFewRacks {
		// Use the full brokers too, rather than reject the topic or give it less redundancy for good.
		return o.img.Brokers()
	}
	return o.withoutOverfull(candidates, factor, len(racks))
}

// withoutOverfull leaves out the candidates from which the balancer would have to move a new replica again. It leaves out
// none unless the brokers with room suffice for the replication factor, and span as many of the cluster's racks as it can use.
func (o *op) withoutOverfull(
	candidates metadata.Map[int32, *metadata.BrokerRegistration], factor, racks int,
) metadata.Map[int32, *metadata.BrokerRegistration] {
	preferred := candidates
	withRoom, racksWithRoom := 0, map[string]bool{}
	for id, b := range candidates.All() {
		// A broker that has not reported yet, or is just below the limit, is no alternative. Brokers that fill at the same pace
		// would otherwise put all new partitions on the last one to report it.
		switch k := o.c.contacts[id]; {
		case k == nil:
		case k.overfull:
			preferred = preferred.Delete(id)
		case k.hasRoom && b.Active() && b.Mode != extension.Draining && !b.AllCordoned():
			withRoom++
			racksWithRoom[*cmp.Or(b.Rack, new(""))] = true
		}
	}
	if withRoom < factor || len(racksWithRoom) < min(factor, racks) {
		return candidates
	}
	return preferred
}
