package broker

import (
	"fmt"
	"strings"

	"github.com/stelelog/stele/internal/config"
	"github.com/stelelog/stele/internal/kafka"
	"github.com/stelelog/stele/internal/ledger"
	"github.com/stelelog/stele/internal/metadata"
)

// ReplicationSetting returns the name of the setting for an internal topic's replication factor, "" for other topics.
func ReplicationSetting(topic string) string {
	switch topic {
	case kafka.GroupTopic, ledger.Topic:
		return "offsets.topic.replication.factor"
	case kafka.TransactionTopic:
		return "transaction.state.log.replication.factor"
	}
	return ""
}

// InternalReplicationFactor returns the replication factor for a new internal topic: the configured one, else Kafka's
// default, or 1 if the cluster is a single node. The number of registered brokers alone cannot decide that, because
// the other nodes of a new cluster may not have started yet.
func InternalReplicationFactor(image *metadata.Image, c *config.Broker, topic string) int {
	single := c.HasRole("controller") && image.Brokers().Len() <= 1 && image.Controllers().Len() <= 1 &&
		len(c.List("controller.quorum.voters")) <= 1 && len(c.List("controller.quorum.bootstrap.servers")) <= 1
	setting := ReplicationSetting(topic)
	if single && !c.IsSet(setting) {
		return 1
	}
	return c.Int(setting)
}

// TransactionMinISR returns min.insync.replicas for __transaction_state with that replication factor.
func TransactionMinISR(c *config.Broker, factor int) int {
	const setting = "transaction.state.log.min.isr"
	if c.IsSet(setting) {
		return c.Int(setting)
	}
	return min(c.Int(setting), factor)
}

// ReplicationRepair returns the shell command that raises an internal topic from that many replicas to the configured
// replication factor, as far as that many brokers allow. It returns "" if the topic has enough, or is not internal.
func ReplicationRepair(c *config.Broker, topic string, replicas, brokers int) string {
	setting := ReplicationSetting(topic)
	if setting == "" {
		return ""
	}
	factor := min(c.Int(setting), brokers)
	if replicas >= factor {
		return ""
	}
	file := fmt.Sprintf("%s-rf%d.json", strings.TrimLeft(topic, "_"), factor)
	command := fmt.Sprintf("stele partition reassign plan %s --replication-factor %d --save %s && "+
		"stele partition reassign execute %[3]s", topic, factor, file)
	// A minimum that equals the replication factor would stop transactions at every restart.
	if minISR := TransactionMinISR(c, factor); topic == kafka.TransactionTopic && minISR < factor {
		command += fmt.Sprintf(" && stele config set --topic %s min.insync.replicas=%d", topic, minISR)
	}
	return command
}
