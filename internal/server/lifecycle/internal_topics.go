package lifecycle

import (
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/metadata"
)

// InternalReplicationFactor returns the replication factor for a new internal topic: the configured one, else Kafka's
// default, or 1 if the cluster is a single node. The number of registered brokers alone cannot decide that, because
// the other nodes of a new cluster may not have started yet.
func InternalReplicationFactor(image *metadata.Image, c *config.Broker, topic string) int {
	single := c.HasRole("controller") && image.Brokers().Len() <= 1 && image.Controllers().Len() <= 1 &&
		len(c.List(config.ControllerQuorumVoters)) <= 1 && len(c.List(config.ControllerQuorumBootstrapServers)) <= 1
	setting, _ := config.ReplicationSetting(topic)
	if single && !c.IsSet(setting) {
		return 1
	}
	return c.Int(setting)
}
