package node

import (
	"github.com/stelelog/stele/internal/security/sourcedial"
	"github.com/stelelog/stele/internal/server/mirrorlink"
)

// startMirrorLinks creates the component that follows the topics, settings, group offsets and ACLs of the links'
// sources.
func (b *brokerPart) startMirrorLinks() {
	b.links = mirrorlink.New(mirrorlink.Options{
		ClusterID: b.data.ClusterID, Broker: b.lifecycle, Config: b.config,
		Points: b.mirrorPoints, Logs: b.mirrors.Logs,
		Source:     sourcedial.Options{Dial: b.opts.Dial, AWS: b.opts.AWSIdentity},
		Partitions: b.mirrors.Status, CreateTopic: b.api.CreateInternalTopic, Logger: b.logger, Ledger: b.ledger,
	})
	b.onStop(b.links.Close)
}
