package rules

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/humanize"
)

// minSkew is the smallest difference in replicas or leaders that is reported.
const minSkew = 10

// electAll is the command that returns all partitions to their preferred leaders.
const electAll = "stele partition elect --all"

// checkSkew compares the brokers of each rack. Racks of different sizes are uneven by design.
func (s *Snapshot) checkSkew() (found []Finding) {
	if len(s.Adding) > 0 {
		return nil
	}
	replicas, bytes := map[int32]int64{}, map[int32]int64{}
	for _, p := range s.Partitions {
		for _, id := range p.Replicas {
			replicas[id]++
		}
	}
	racks := map[string][]int32{}
	for _, b := range s.Brokers {
		id, open := b.Broker.Broker, false
		if b.Status != nil && (b.Status.Denied || b.Status.HiddenTopics > 0) {
			return nil // a part of the topics can be uneven when the whole is not
		}
		for _, dir := range s.Dirs[id] {
			bytes[id], open = bytes[id]+dir.Size, open || dir.State == "online"
		}
		if open {
			racks[b.Rack] = append(racks[b.Rack], id)
		}
	}
	for _, rack := range slices.Sorted(maps.Keys(racks)) {
		least, most := extremes(racks[rack], replicas)
		if replicas[most] >= max(2*replicas[least], replicas[least]+minSkew) {
			found = append(found, Finding{
				Check: Skew, Severity: Warning, Nodes: []int32{most, least},
				Summary: fmt.Sprintf("the load is uneven: broker %d has %d replicas, and broker %d has %d", most, replicas[most], least,
					replicas[least]),
				Advice: "even them out; add --throttle to the plan to limit the replication traffic",
				Fix: "stele partition reassign plan --balance --save balance.json && " +
					"stele partition reassign execute balance.json",
			})
		} else if least, most := extremes(racks[rack], bytes); bytes[most] >= 2*bytes[least] &&
			bytes[most]-bytes[least] > capacity(s.Dirs[most])/5 {
			found = append(found, Finding{
				Check: Skew, Severity: Warning, Nodes: []int32{most, least}, Evidence: s.largest(s.Dirs[most]...),
				Summary: fmt.Sprintf("the disks are used unevenly: broker %d stores %s, and broker %d stores %s", most, humanize.Bytes(bytes[most]),
					least, humanize.Bytes(bytes[least])),
				Advice: "check the producers' keys, or move large partitions with `stele partition reassign plan " +
					"--reassignment-json-file`; this command lists their sizes",
				Fix: "stele cluster log-dirs --replicas",
			})
		}
	}
	return append(found, s.checkLeaderSkew()...)
}

func extremes(brokers []int32, load map[int32]int64) (least, most int32) {
	byLoad := func(a, b int32) int { return cmp.Compare(load[a], load[b]) }
	return slices.MinFunc(brokers, byLoad), slices.MaxFunc(brokers, byLoad)
}

// capacity returns the total size of the directories' volumes; a huge value if it is unknown.
func capacity(dirs []brokers.LogDir) (total int64) {
	for _, dir := range dirs {
		if dir.Total < 0 {
			return 1 << 62
		}
		total += dir.Total
	}
	return total
}

// checkLeaderSkew reports brokers that lead less than half of the partitions whose preferred leader they are.
func (s *Snapshot) checkLeaderSkew() []Finding {
	if s.brokersWhere("auto.leader.rebalance.enable", isFalse) == nil {
		return nil // every restart leaves this state, and the controller ends it; leaderNotes says so
	}
	preferred, lost := map[int32]int{}, map[int32]int{}
	for _, p := range s.Partitions {
		if len(p.Replicas) > 0 {
			if preferred[p.Replicas[0]]++; p.Leader != p.Replicas[0] {
				lost[p.Replicas[0]]++
			}
		}
	}
	f := Finding{
		Check: Skew, Severity: Warning, Fix: electAll,
		Summary: "leaders are unevenly distributed, as after a restart",
		Advice:  "elect the preferred leaders; the controller does not, because auto.leader.rebalance.enable is false",
	}
	for _, id := range slices.Sorted(maps.Keys(lost)) {
		full := slices.ContainsFunc(s.Dirs[id], isFull)
		if lost[id] >= minSkew && 2*lost[id] > preferred[id] && !full {
			f.Nodes = append(f.Nodes, id)
			f.Evidence = append(f.Evidence, fmt.Sprintf("broker %d leads %d of the %d partitions that prefer it", id,
				preferred[id]-lost[id], preferred[id]))
		}
	}
	return f.ifAnyNode()
}
