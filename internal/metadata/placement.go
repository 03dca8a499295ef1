package metadata

import (
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/schema"
)

// Placement says who has chosen the replicas of a partition. The zero value stands for the controller when it created the
// partition, and for anyone who has left no mark, such as Apache Kafka.
//
// It is stored, so its values must never change.
type Placement uint8

// PlacedByHand is the placement of a partition that an operator or a tool has assigned. The balancer moves it only if it
// must.
const PlacedByHand Placement = 1

// The balancer's placements have the bit byBalancer, and the position of their reason in storedReasons. If the partition was
// placed by hand before, they keep that bit too.
const byBalancer Placement = 2

// reasonShift is the position of the lowest bit of the reason.
const reasonShift = 2

// storedReasons may only be appended to.
var storedReasons = [...]extension.MoveReason{
	extension.MoveForDrain, extension.MoveForDeadBroker, extension.MoveForDisk, extension.MoveForReplication,
	extension.MoveForRacks, extension.MoveForReplicas, extension.MoveForLeaders, extension.MoveForBytes,
	extension.MoveForTraffic,
}

// Pinned reports whether an operator or a tool has assigned the partition, and has not handed it back to the balancer.
func (p Placement) Pinned() bool { return p&PlacedByHand != 0 }

// Adopted returns p without the pin.
func (p Placement) Adopted() Placement { return p &^ PlacedByHand }

// MovedFor returns the placement after a move of the balancer. A pinned partition stays pinned.
func (p Placement) MovedFor(reason extension.MoveReason) Placement {
	for code, stored := range storedReasons {
		if stored == reason {
			return p&PlacedByHand | byBalancer | Placement(code)<<reasonShift
		}
	}
	panic("metadata: the balancer does not move for the reason " + reason)
}

// Reason returns why the balancer has chosen the replicas, or "" if someone else has. A reason of a later release reads as
// extension.MoveForReplicas.
func (p Placement) Reason() extension.MoveReason {
	code := int(p >> reasonShift)
	switch {
	case p&byBalancer == 0:
		return ""
	case code >= len(storedReasons):
		return extension.MoveForReplicas
	}
	return storedReasons[code]
}

// Tag returns the tagged field with which a PartitionChangeRecord sets the placement. Apache Kafka skips it.
func (p Placement) Tag() schema.Tag {
	return schema.Tag{Number: extension.TagPlacement.Number, Value: []byte{byte(p)}}
}

// Tags returns the tagged fields with which a PartitionRecord sets the placement. They are nil for the zero value, so that
// the record then has the same bytes as Apache Kafka's.
func (p Placement) Tags() schema.Tags {
	if p == 0 {
		return nil
	}
	return schema.Tags{p.Tag()}
}

// placementIn returns the placement that the tagged fields of a record set, or otherwise if they set none.
func placementIn(tags schema.Tags, otherwise Placement) Placement {
	if field, present := tags.Lookup(extension.TagPlacement.Number); present && len(field) > 0 {
		return Placement(field[0])
	}
	return otherwise
}

// Placement returns the placement that the record sets.
func (r *PartitionRecord) Placement() Placement { return placementIn(r.Unknown, 0) }

// placementAfter returns the placement of p with r applied.
func (p *Partition) placementAfter(r *PartitionChangeRecord) Placement {
	otherwise := p.Placement
	if len(r.AddingReplicas) > 0 || len(r.RemovingReplicas) > 0 {
		// A controller that writes no mark has started this reassignment, so it is not the balancer's.
		otherwise &= PlacedByHand
	}
	return placementIn(r.Unknown, otherwise)
}

// BalancerMove returns why the balancer is moving the partition, or "" if no reassignment is in progress or it is someone
// else's.
func (p *Partition) BalancerMove() extension.MoveReason {
	if !p.Reassigning() {
		return ""
	}
	return p.Placement.Reason()
}

// MarksPlacements reports whether the cluster has marked every partition that was assigned by hand. That is not so in one
// that Apache Kafka has created.
func (i *Image) MarksPlacements() bool { return i.marksPlacements }

// MarksPlacementsTags returns the tagged fields with which the first FeatureLevelRecord of a new cluster makes
// MarksPlacements true.
func MarksPlacementsTags() schema.Tags {
	return schema.Tags{{Number: extension.TagMarksPlacements.Number, Value: []byte{}}}
}

// TakesMoves reports whether the balancer may move replicas to the broker.
func (b *BrokerRegistration) TakesMoves() bool {
	return b.Active() && b.ShouldLead() && !b.AllCordoned()
}
