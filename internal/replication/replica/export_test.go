package replica

import "github.com/stelelog/stele/internal/storage/tier"

// The tests with a remote tier are in an external package, because their harness imports this one.

const KafkaTierTopic = kafkaTierTopic

var (
	ErrEpochUnknown  = errEpochUnknown
	ErrNothingRemote = errNothingRemote
	TierRole         = tierRole
	RemoteState      = (*Partition).remoteState
)

func (p *Partition) Directory() string { return p.directory() }

func (p *Partition) AsTierReplica() tier.Replica { return tierReplica{p} }

func (p *Partition) SearchesRemote(timestamp int64) bool { return p.searchesRemote(timestamp) }
