package config

import (
	"fmt"
	"strings"

	"github.com/stelelog/stele/internal/base/kafka"
)

// ReplicationSetting returns the setting for an internal topic's replication factor. ok is false for other topics.
func ReplicationSetting(topic string) (setting BrokerNumber, ok bool) {
	switch topic {
	case kafka.GroupTopic, kafka.EventTopic:
		return OffsetsTopicReplicationFactor, true
	case kafka.TransactionTopic:
		return TransactionStateLogReplicationFactor, true
	case kafka.ShareTopic:
		return ShareCoordinatorStateTopicReplicationFactor, true
	}
	return BrokerNumber{}, false
}

// StateMinISR returns min.insync.replicas for __transaction_state or __share_group_state with that replication factor.
func StateMinISR(c *Broker, topic string, factor int) int {
	setting := TransactionStateLogMinISR
	if topic == kafka.ShareTopic {
		setting = ShareCoordinatorStateTopicMinISR
	}
	if c.IsSet(setting) {
		return c.Int(setting)
	}
	return min(c.Int(setting), factor)
}

// ReplicationRepair returns the shell command that raises an internal topic from that many replicas to the configured
// replication factor, as far as that many brokers allow. It returns "" if the topic has enough, or is not internal.
func ReplicationRepair(c *Broker, topic string, replicas, brokers int) string {
	setting, isInternal := ReplicationSetting(topic)
	if !isInternal {
		return ""
	}
	factor := min(c.Int(setting), brokers)
	if replicas >= factor {
		return ""
	}
	file := fmt.Sprintf("%s-rf%d.json", strings.TrimLeft(topic, "_"), factor)
	command := fmt.Sprintf("stele partition reassign plan %s --replication-factor %d --save %s && "+
		"stele partition reassign execute %[3]s", topic, factor, file)
	// A minimum that equals the replication factor would stop the coordinator at every restart.
	if minISR := StateMinISR(c, topic, factor); minISR < factor &&
		(topic == kafka.TransactionTopic || topic == kafka.ShareTopic) {
		command += fmt.Sprintf(" && stele config set --topic %s min.insync.replicas=%d", topic, minISR)
	}
	return command
}
