package metadata

import (
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Handover says which writes this cluster has stopped so that another cluster can promote its mirrors. See
// docs/design/switchover.md. It stays after it has ended, so that a delayed request of its Attempt is still rejected.
type Handover struct {
	extension.HandoverID
	// Attempt is the highest one of any step, and Time that of the latest step in Unix ms.
	Attempt, Time int64
	// Draining has the topics in which no transaction may begin, and Stopped those that reject all writes. Both are
	// sorted. A topic leaves them when it becomes a mirror.
	Draining, Stopped []kafka.UUID
	// In a switchover, DrainsCluster and then Closed extend that to the whole cluster. Closed also turns applications
	// away, and lasts until they are to return.
	DrainsCluster, Closed bool
}

// InEffect reports whether the handover holds up any client.
func (h *Handover) InEffect() bool {
	return len(h.Draining)+len(h.Stopped) > 0 || h.DrainsCluster || h.Closed
}

// Lists reports whether the topic is in Draining or Stopped.
func (h *Handover) Lists(topic kafka.UUID) bool {
	return hasID(h.Draining, topic) || hasID(h.Stopped, topic)
}

// Stops reports whether the handover rejects all writes of clients to a topic.
func (h *Handover) Stops(topic *Topic) bool {
	return hasID(h.Stopped, topic.ID) || (h.Closed && !kafka.OwnedByCluster(topic.Name))
}

// Drains reports whether the handover lets no transaction begin in a topic.
func (h *Handover) Drains(topic *Topic) bool { return h.DrainsCluster || h.Closed || h.Lists(topic.ID) }

func hasID(sorted []kafka.UUID, id kafka.UUID) bool {
	_, found := slices.BinarySearchFunc(sorted, id, kafka.UUID.Compare)
	return found
}

// handoverList is the private record that replaces all handovers.
type handoverList struct{ All []Handover }

// HandoversRecord returns the record that replaces all handovers.
func HandoversRecord(all []Handover) *NoOpRecord { return privateRecord(&handoverList{all}) }

func (d *Delta) setHandovers(list *handoverList) { d.next.mirrors.handovers = list.All }

// Handovers returns all handovers, including those that are no longer in effect. The caller must not change them.
func (i *Image) Handovers() []Handover { return i.mirrors.handovers }

// Handover returns the handover with an ID. If there is none, the result has only that ID.
func (i *Image) Handover(id extension.HandoverID) Handover {
	for _, h := range i.mirrors.handovers {
		if h.HandoverID == id {
			return h
		}
	}
	return Handover{HandoverID: id}
}

// WritesStopped reports whether any handover stops the topic.
func (i *Image) WritesStopped(topic string) bool { return i.anyHandover(topic, (*Handover).Stops) }

// TransactionsDrain reports whether any handover drains the topic.
func (i *Image) TransactionsDrain(topic string) bool { return i.anyHandover(topic, (*Handover).Drains) }

func (i *Image) anyHandover(name string, applies func(*Handover, *Topic) bool) bool {
	for k := range i.mirrors.handovers {
		h := &i.mirrors.handovers[k]
		if !h.InEffect() {
			continue // saves each Produce request the lookup
		}
		if topic, exists := i.Topic(name); exists && applies(h, topic) {
			return true
		}
	}
	return false
}

// ClosedToApplications reports whether a switchover has sent the applications to another cluster.
func (i *Image) ClosedToApplications() bool {
	return slices.ContainsFunc(i.mirrors.handovers, func(h Handover) bool { return h.Closed })
}
