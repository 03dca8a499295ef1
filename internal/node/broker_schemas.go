package node

import (
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/server/schemalog"
)

// openSchemaRegistry creates the registry, which does nothing until it gets a request. It exists even if it is off, because this
// broker may lead its topic, or a topic with schema.id.validation.
func (b *brokerPart) openSchemaRegistry() {
	b.schemaLog = schemalog.New(schemalog.Options{
		ID: b.id, Config: b.config, Broker: b.lifecycle, Replicas: b.replicas, Groups: b.groups,
		AwaitsRestore: func(image *metadata.Image) bool { return b.tier != nil && b.tier.WhyApplicationsWait(image) != "" },
	})
	b.onStop(b.schemaLog.Close)
	if b.opts.Registry != nil {
		b.registry = b.opts.Registry(RegistryOptions{
			Log: b.schemaLog, Authorizer: b.security.authorizer, Now: b.agreedTime, Logger: b.logger, Ledger: b.ledger,
		})
	}
}
