package events

import "github.com/stelelog/stele/internal/base/fair"

// NodeInfo describes the start or the stop of the recording node.
type NodeInfo struct {
	// LastSeen is the time of the last record in the history of a process that has crashed, in RFC 3339.
	LastSeen string `detail:"lastSeen,omit"`
}

func (NodeInfo) describe(Reason) (Kind, Cost, string) { return NodeChange, Cost{}, "" }

// IsChange reports whether an event may explain a later incident: somebody has changed the cluster, or a node, a disk or
// a certificate has. Elections and rebalances follow from such changes, and are too many to keep for a week.
func (e *Event) IsChange() bool {
	switch e.Kind {
	case ConfigChange, Admin, Access, CommitMovedBack, NodeChange, BrokerChange, UncleanElection, Disk, Security,
		Balancer, Mirror:
		return true
	}
	return false
}

// Owner returns Entry.Owner. It is empty in an event that was decoded from JSON.
func (e *Event) Owner() fair.Owner { return e.owner }
