package controller

import (
	"cmp"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/balance"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// placeAll chooses the replicas of the given number of new partitions. topic is nil if they are those of a new topic.
func (o *op) placeAll(topic *metadata.Topic, partitions, factor int) ([][]int32, *Error) {
	inTopic := countReplicas(topic)
	var hosts []balance.Host
	for id, b := range o.placementCandidates(factor).All() {
		if b.Mode == extension.Draining || b.AllCordoned() {
			// A replica there would have to move again, or its operator has asked for no new ones (KIP-1066).
			continue
		}
		// A broker that is stopping or has stopped is expected back, so it counts as a follower. Otherwise three nodes
		// could create no topic with three replicas during any restart.
		hosts = append(hosts, balance.Host{
			ID: id, Rack: *cmp.Or(b.Rack, new("")), Down: !b.Active(),
			Topic: inTopic[id], Cluster: balance.Counts(o.img.ReplicaCounts(id)),
		})
	}
	canLead := func(h balance.Host) bool { return !h.Down }
	if !slices.ContainsFunc(hosts, canLead) {
		return nil, errorf(ErrInvalidReplicationFactor, "all brokers are fenced or shutting down")
	}
	if factor > len(hosts) {
		return nil, errorf(ErrInvalidReplicationFactor,
			"replication factor %d needs as many brokers, but the number that can take replicas is %d (cordoned and draining brokers cannot)",
			factor, len(hosts))
	}
	return balance.Place(hosts, partitions, factor, o.c.opt.Rand), nil
}

// countReplicas returns the replicas and preferred leaders of a topic by broker. topic may be nil.
func countReplicas(topic *metadata.Topic) map[int32]balance.Counts {
	if topic == nil {
		return nil
	}
	byBroker := map[int32]balance.Counts{}
	for _, p := range topic.Partitions().All() {
		for at, id := range p.TargetReplicas() {
			counts := byBroker[id]
			counts.Replicas++
			if at == 0 {
				counts.Leaders++
			}
			byBroker[id] = counts
		}
	}
	return byBroker
}

// directoryFor returns a new replica's directory: the broker's only one, UNASSIGNED if it has several, or MIGRATING if
// they are unknown.
func (o *op) directoryFor(id int32) kafka.UUID {
	b, ok := o.img.Broker(id)
	switch {
	case !ok || len(b.Directories) == 0 || o.img.MetadataVersion() < metadata.LevelDirectories:
		return kafka.DirMigrating
	case len(b.Directories) == 1:
		// With several directories, the broker chooses one and reports it (KIP-858). Here there is no choice.
		return b.Directories[0]
	}
	return kafka.DirUnassigned
}
