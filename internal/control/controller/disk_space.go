package controller

import (
	"cmp"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
)

// A broker reports in each heartbeat which of its log directories are down to the disk reserve. Replicas there reject
// writes, so the controller takes them out of the ISR, which also moves leadership. Otherwise a full leader would
// reject producers for ever and a full follower would stall them for replica.lag.time.max.ms. The reports are soft
// state: a new active controller has them again after one heartbeat.

// ReportFullDirectories replaces the full directories of a broker. Call it before Heartbeat. A report with a stale
// broker epoch is ignored.
func (c *Controller) ReportFullDirectories(id int32, epoch int64, dirs [][16]byte) {
	b, ok := c.img.Broker(id)
	if !ok || b.Epoch != epoch {
		return
	}
	// Keep only registered directories, because placementCandidates compares the two counts.
	c.contact(id).fullDirs = slices.DeleteFunc(slices.Clone(b.Directories), func(dir kafka.UUID) bool {
		return !slices.Contains(dirs, [16]byte(dir))
	})
}

// isFull reports whether the replica of p on a broker is in a full directory.
func (o *op) isFull(p *metadata.Partition, id int32) bool {
	k := o.c.contacts[id]
	dir, assigned := p.Directory(id)
	return k != nil && assigned && slices.Contains(k.fullDirs, dir)
}

// canSpare reports whether the replica on a broker is full and the partition stays writable without it: the ISR has at
// least min.insync.replicas members with disk space. Otherwise removing it would only reduce redundancy.
func (o *op) canSpare(topic *metadata.Topic, p *metadata.Partition, id int32) bool {
	if !o.isFull(p, id) {
		return false
	}
	withSpace := slices.DeleteFunc(slices.Clone(p.ISR), func(member int32) bool { return o.isFull(p, member) })
	return len(withSpace) >= o.settings(topic.Name).minISR
}

// relieveFullReplicas moves leadership away from a broker's full replicas and removes those that can be spared from
// their ISRs.
func (o *op) relieveFullReplicas(id int32) {
	if len(o.c.contact(id).fullDirs) == 0 {
		return // the usual case: a heartbeat must not scan all partitions
	}
	var recs []metadata.Record
	o.eachPartition(func(topic *metadata.Topic, p *metadata.Partition) {
		if !slices.Contains(p.ISR, id) || !o.isFull(p, id) {
			return
		}
		change := o.change(topic, p)
		alive := change.mayLead
		change.mayLead = func(broker int32) bool { return alive(broker) && !o.isFull(p, broker) }
		if !slices.ContainsFunc(p.ISR, change.mayLead) {
			return // a full leader still serves reads
		}
		// Never an unclean election: a full disk is no reason to lose records.
		change.how = electOnline
		if o.canSpare(topic, p, id) {
			change.isr = without(p.ISR, id)
		}
		if rec := change.build(); rec != nil {
			recs = append(recs, rec)
		}
	})
	o.add(recs...)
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
		if allFull {
			candidates = candidates.Delete(id)
		} else if b.Active() && !b.AllCordoned() {
			active++
			racksWithSpace[rack] = true
		}
	}
	tooFewRacks := len(racksWithSpace) < min(factor, len(racks))
	if active < factor || tooFewRacks {
		// Use the full brokers too, rather than reject the topic or give it less redundancy for good.
		return o.img.Brokers()
	}
	return candidates
}
