package oracle

// Excuse names a situation in which the simulator accepts what would otherwise fail a seed. The simulator counts every
// use of an excuse, and package guard limits how common the excuse may be.
type Excuse string

// Why the oracle accepts that a committed record is missing.
const (
	UncleanElectionChosen Excuse = "lost: an unclean election was chosen"
	ReplicasNotCompared   Excuse = "lost: replicas are not compared"
	NoReachableCopy       Excuse = "lost: no reachable copy was left"
	EveryCopyDestroyed    Excuse = "lost: every copy was destroyed"
)
