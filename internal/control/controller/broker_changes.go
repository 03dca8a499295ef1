package controller

import (
	"fmt"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// This file has the operator's changes of a broker: maintenance, removal, and their reversal. The controller checks and
// applies each in one step, so that of two operators who each want to stop a node, the second sees the first's decision.

// maxChangedBrokers bounds the work of one request.
const maxChangedBrokers = 1000

// Voter is a member of the quorum, as its leader sees it.
type Voter struct {
	ID int32
	// Following is set for the leader, and for a voter that has recently had all of the leader's records.
	Following bool
}

// ChangeBrokers applies an operator's action to all of the brokers or to none. The reply is an extension.BrokerChanged;
// an action that is impossible or unsafe is rejected there, and only a malformed request is an error.
//
// index should be the result of IndexPartitions for req.Brokers and a recent image. It changes only the time that this takes.
func (c *Controller) ChangeBrokers(at At, req extension.BrokerChange, voters []Voter, index PartitionIndex) Result {
	ids := req.Brokers
	hasDuplicates := len(slices.Compact(slices.Sorted(slices.Values(ids)))) < len(ids)
	if len(ids) == 0 || len(ids) > maxChangedBrokers || hasDuplicates {
		return failed(errorf(ErrInvalidRequest, "name from 1 to %d brokers, each once", maxChangedBrokers))
	}
	o := c.begin(at)
	index = index.updated(o.img, ids) // no action changes a partition, so it stays valid
	var impossible, unsafe []string
	var records func(id int32) []metadata.Record
	switch req.Action {
	case extension.DescribeBrokers:
		records = func(int32) []metadata.Record { return nil }
	case extension.StartMaintenance:
		impossible = slices.Concat(o.notRegistered(ids), o.beingRemoved(ids))
		unsafe = slices.Concat(o.partitionsThatNeed(ids, index), o.quorumNeeds(ids, voters))
		records = func(id int32) []metadata.Record { return o.modeRecords(id, extension.Maintenance) }
	case extension.ResumeService:
		impossible = o.notRegistered(ids)
		records = func(id int32) []metadata.Record { return o.modeRecords(id, extension.InService) }
	case extension.StartRemoval:
		impossible = o.notRegistered(ids)
		if len(impossible) == 0 {
			impossible = slices.Concat(o.drainObstacles(ids, index), o.quorumAfterRemoval(ids, voters, req.NewVoters))
		}
		records = func(id int32) []metadata.Record { return o.modeRecords(id, extension.Draining) }
	case extension.FinishRemoval:
		impossible = o.notReadyForRemoval(ids, voters, index)
		records = o.removalRecords
	case extension.Readmit:
		records = o.readmissionRecords
	default:
		return failed(errorf(ErrInvalidRequest, "this controller does not know the action %.40q", req.Action))
	}
	reply := extension.BrokerChanged{Obstacles: unsafe, Rejected: len(unsafe) > 0 && !req.Force}
	if len(impossible) > 0 {
		reply = extension.BrokerChanged{Obstacles: impossible, Rejected: true}
	}
	changed := map[int32]bool{}
	if !reply.Rejected && !req.DryRun {
		for _, id := range ids {
			recs := records(id)
			o.add(recs...)
			changed[id] = len(recs) > 0
		}
	}
	reply.Brokers = o.progress(ids, voters, index)
	for i, id := range ids {
		reply.Brokers[i].Changed = changed[id]
	}
	return o.atomicResult(reply)
}

// modeRecords returns the record that gives a registered broker a mode, or none if it has that mode.
func (o *op) modeRecords(id int32, mode extension.BrokerMode) []metadata.Record {
	b, _ := o.img.Broker(id)
	if b.Mode == mode {
		return nil
	}
	rec := &metadata.BrokerRegistrationChangeRecord{BrokerID: id, BrokerEpoch: b.Epoch}
	rec.Unknown = append(rec.Unknown, metadata.ModeTag(mode), metadata.ModeSinceTag(o.now.UnixMilli()))
	return []metadata.Record{rec}
}

// removalRecords returns the records that unregister a broker without replicas, and keep its directories from returning.
func (o *op) removalRecords(id int32) []metadata.Record {
	b, registered := o.img.Broker(id)
	if !registered {
		return nil // an earlier request has removed it, and perhaps its response was lost
	}
	recs := []metadata.Record{
		&metadata.UnregisterBrokerRecord{BrokerID: id, BrokerEpoch: b.Epoch},
		// A service manager restarts the node, or the machine is repaired. The balancer would then fill it again.
		metadata.RemovedBrokerRecord(id, b.Directories),
	}
	_, wasController := o.img.Controller(id)
	if wasController && o.img.MetadataVersion() >= metadata.LevelUnregisterCtl {
		// The registration would hold back every later upgrade of a feature.
		recs = append(recs, &metadata.UnregisterControllerRecord{ControllerID: id})
	}
	return recs
}

// readmissionRecords returns the record that forgets the removal of a broker, or none if it was not removed.
func (o *op) readmissionRecords(id int32) []metadata.Record {
	if !o.img.BrokerRemoved(id) {
		return nil
	}
	return []metadata.Record{metadata.RemovedBrokerRecord(id, nil)}
}

func (o *op) notRegistered(ids []int32) (obstacles []string) {
	for _, id := range ids {
		if _, registered := o.img.Broker(id); registered {
			continue
		}
		obstacle := fmt.Sprintf("broker %d is not registered; `stele broker list` shows the brokers", id)
		if o.img.BrokerRemoved(id) {
			obstacle = fmt.Sprintf("broker %d has been removed; `stele broker add %[1]d` lets it return", id)
		} else if _, isController := o.img.Controller(id); isController {
			obstacle = fmt.Sprintf("node %d is only a controller; `stele quorum` adds and removes those", id)
		}
		obstacles = append(obstacles, obstacle)
	}
	return obstacles
}

func (o *op) beingRemoved(ids []int32) (obstacles []string) {
	for _, id := range ids {
		if b, registered := o.img.Broker(id); registered && b.Mode == extension.Draining {
			obstacles = append(obstacles,
				fmt.Sprintf("broker %d is being removed; `stele broker resume %[1]d` cancels that", id))
		}
	}
	return obstacles
}

func (o *op) notReadyForRemoval(ids []int32, voters []Voter, index PartitionIndex) (obstacles []string) {
	for _, b := range o.progress(ids, voters, index) {
		switch {
		case !b.Registered:
		case b.Mode != extension.Draining:
			obstacles = append(obstacles, fmt.Sprintf("the removal of broker %d has been cancelled", b.ID))
		case b.Replicas > 0:
			obstacles = append(obstacles, fmt.Sprintf("broker %d still has %s", b.ID, humanize.Plural(b.Replicas, "replica")))
		case b.Voter:
			obstacles = append(obstacles, fmt.Sprintf("node %d is still a voter", b.ID))
		}
	}
	return obstacles
}

// whyAbsent says why the cluster cannot rely on a broker while another one is stopped. It returns "" if it can.
func (o *op) whyAbsent(id int32) string {
	b, registered := o.img.Broker(id)
	switch {
	case !registered:
		return "is not registered"
	case b.Mode == extension.Maintenance:
		// Its operator has been told that it can be stopped at any moment.
		return "is in maintenance"
	case b.Mode == extension.Draining:
		return "is being removed"
	case !b.Active():
		return "is down"
	}
	return ""
}

// partitionsThatNeed describes the partitions that would be unavailable while the brokers are stopped.
func (o *op) partitionsThatNeed(stopping []int32, index PartitionIndex) (obstacles []string) {
	isStopping := func(id int32) bool { return slices.Contains(stopping, id) }
	var withoutLeader, belowMinISR affectedPartitions
	// check counts p if it would be unavailable with these replicas and this ISR, and reports whether it did.
	check := func(topic *metadata.Topic, p *metadata.Partition, replicas, isr []int32) (affected bool) {
		// A replica outside the ISR counts too. It may catch up later, and its broker may be stopped later still.
		if !slices.ContainsFunc(replicas, isStopping) {
			return false
		}
		remaining := 0
		for _, id := range isr {
			if !isStopping(id) && o.whyAbsent(id) == "" && !o.blocksWrites(p, id) {
				remaining++
			}
		}
		// The minimum that applies is at most the replication factor (KIP-966).
		minISR := min(o.settings(topic.Name).minISR, len(replicas))
		switch {
		case remaining == 0:
			withoutLeader.add(topic.Name, without(replicas, stopping...), p, o)
		case remaining < minISR:
			belowMinISR.add(topic.Name, without(replicas, stopping...), p, o)
		default:
			return false
		}
		return true
	}
	index.each(func(topic *metadata.Topic, p *metadata.Partition) {
		if affectedNow := check(topic, p, p.Replicas, p.ISR); affectedNow || !p.Reassigning() {
			return
		}
		// The reassignment may end before the brokers are stopped, and take away the replicas that suffice now.
		isrAfter := slices.Concat(without(p.ISR, p.RemovingReplicas...), without(p.AddingReplicas, p.ISR...))
		check(topic, p, without(p.Replicas, p.RemovingReplicas...), isrAfter)
	})
	if withoutLeader.count > 0 {
		obstacles = append(obstacles, withoutLeader.describe("would have no leader"))
	}
	if belowMinISR.count > 0 {
		obstacles = append(obstacles, belowMinISR.describe("would fall below min.insync.replicas"))
	}
	return obstacles
}

// affectedPartitions sums up partitions for a message.
type affectedPartitions struct {
	count  int
	topics []string
	// causes say why the partitions' other replicas do not suffice.
	causes []string
}

// maxNamed is the number of topics, and of causes, that a message names.
const maxNamed = 5

// add counts a partition, whose replicas on the brokers that keep running are others. The partitions of a topic must be
// added one after the other.
func (a *affectedPartitions) add(topic string, others []int32, p *metadata.Partition, o *op) {
	a.count++
	if len(a.topics) == 0 || a.topics[len(a.topics)-1] != topic {
		a.topics = append(a.topics, topic)
	}
	if len(a.causes) >= maxNamed {
		return
	}
	var causes []string
	for _, id := range others {
		if why := o.whyAbsent(id); why != "" {
			causes = append(causes, fmt.Sprintf("broker %d %s", id, why))
		} else if o.blocksWrites(p, id) {
			causes = append(causes, fmt.Sprintf("a disk of broker %d is full or stalled", id))
		} else if !slices.Contains(p.ISR, id) {
			causes = append(causes, fmt.Sprintf("broker %d has not caught up", id))
		}
	}
	if len(causes) == 0 {
		causes = []string{"the replication factor is too low"}
	}
	for _, cause := range causes {
		if !slices.Contains(a.causes, cause) {
			a.causes = append(a.causes, cause)
		}
	}
}

func (a *affectedPartitions) describe(consequence string) string {
	topics := strings.Join(a.topics[:min(len(a.topics), maxNamed)], ", ")
	if more := len(a.topics) - maxNamed; more > 0 {
		topics += " and " + humanize.Plural(more, "more topic")
	}
	return fmt.Sprintf("%s of %s %s, because %s", humanize.Plural(a.count, "partition"), topics, consequence,
		strings.Join(a.causes, " and "))
}

// whyVoterAbsent is whyAbsent for a voter, which need not be a broker.
func (o *op) whyVoterAbsent(v Voter) string {
	if _, isBroker := o.img.Broker(v.ID); isBroker && o.whyAbsent(v.ID) != "" {
		return o.whyAbsent(v.ID)
	}
	if !v.Following {
		return "is down or behind"
	}
	return ""
}

// reliableVoters counts the voters on which the quorum can rely. absences has a clause for each of the others.
func (o *op) reliableVoters(voters []Voter) (reliable int, absences string) {
	for _, v := range voters {
		if why := o.whyVoterAbsent(v); why != "" {
			absences += fmt.Sprintf(", and voter %d %s", v.ID, why)
		} else {
			reliable++
		}
	}
	return reliable, absences
}

func votersExcept(voters []Voter, ids []int32) []Voter {
	return slices.DeleteFunc(slices.Clone(voters), func(v Voter) bool { return slices.Contains(ids, v.ID) })
}

// quorumNeeds says if the quorum would have no majority while the nodes are stopped.
func (o *op) quorumNeeds(stopping []int32, voters []Voter) []string {
	others := votersExcept(voters, stopping)
	reliable, absences := o.reliableVoters(others)
	majority := len(voters)/2 + 1
	if len(others) == len(voters) || reliable >= majority {
		return nil
	}
	return []string{fmt.Sprintf("the quorum would have no majority, because it needs %d of its %s%s", majority,
		humanize.Plural(len(voters), "voter"), absences)}
}

// quorumAfterRemoval says if the quorum would have no majority once the leaving nodes, and those that are already being
// removed, have lost their votes, and newVoters running controllers have been added.
func (o *op) quorumAfterRemoval(leaving []int32, voters []Voter, newVoters int) []string {
	staying := votersExcept(voters, leaving)
	if len(staying) == len(voters) {
		return nil // none of them has a vote
	}
	staying = slices.DeleteFunc(staying, func(v Voter) bool {
		b, isBroker := o.img.Broker(v.ID)
		return isBroker && b.Mode == extension.Draining
	})
	size := len(staying) + newVoters
	if size <= 0 {
		return []string{"the quorum would have no voter left; first start a node with the controller role"}
	}
	reliable, absences := o.reliableVoters(staying)
	if majority := size/2 + 1; reliable+newVoters < majority {
		return []string{fmt.Sprintf("the remaining quorum would have no majority, because it needs %d of its %s%s",
			majority, humanize.Plural(size, "voter"), absences)}
	}
	return nil
}

// progress describes the brokers, in the order of ids.
func (o *op) progress(ids []int32, voters []Voter, index PartitionIndex) []extension.BrokerProgress {
	all := make([]extension.BrokerProgress, len(ids))
	byID := map[int32]*extension.BrokerProgress{}
	reliableOthers, _ := o.reliableVoters(votersExcept(voters, []int32{o.c.opt.NodeID}))
	for i, id := range ids {
		one := &all[i]
		one.ID, one.Removed = id, o.img.BrokerRemoved(id)
		one.Voter = slices.ContainsFunc(voters, func(v Voter) bool { return v.ID == id })
		one.ActiveController = id == o.c.opt.NodeID
		one.MovableController = one.ActiveController && reliableOthers > 0
		if b, registered := o.img.Broker(id); registered {
			one.Registered, one.Mode, one.Fenced = true, b.Mode, b.Fenced
		}
		byID[id] = one
	}
	index.each(func(_ *metadata.Topic, p *metadata.Partition) {
		for _, id := range p.Replicas {
			if one := byID[id]; one != nil {
				one.Replicas++
			}
		}
		leader := byID[p.Leader]
		if leader == nil {
			return
		}
		leader.Leaders++
		canTakeOver := func(id int32) bool { return o.whyAbsent(id) == "" && o.handicapOf(p, id) < o.handicapOf(p, p.Leader) }
		if slices.ContainsFunc(p.ISR, canTakeOver) {
			leader.MovableLeaders++
		}
	})
	return all
}
