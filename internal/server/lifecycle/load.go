package lifecycle

import (
	"context"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// loadInterval is the pause between the end of one load sample's last report and the next sample.
const loadInterval = 3 * time.Second

// reportLoad takes samples and hands them to the heartbeats in parts, until ctx is done. It has a goroutine of its own
// because a sample can wait for a disk, and a heartbeat must not.
func (b *Broker) reportLoad(ctx context.Context) {
	select {
	case <-b.published: // before that, the logs are not loaded and would count as empty
	case <-ctx.Done():
		return
	}
	for {
		for _, report := range splitLoad(b.opts.SampleLoad()) {
			select {
			case b.life.load <- report:
			case <-ctx.Done():
				return
			}
		}
		if !chans.Sleep(ctx, loadInterval) {
			return
		}
	}
}

// splitLoad divides a whole sample into at least one part.
func splitLoad(sample extension.LoadReport) (parts []*extension.LoadReport) {
	rest := sample.Replicas
	for len(parts) == 0 || len(rest) > 0 {
		n := min(len(rest), extension.MaxReplicaLoads)
		parts = append(parts, &extension.LoadReport{Part: int32(len(parts)), Replicas: rest[:n]})
		rest = rest[n:]
	}
	for _, part := range parts {
		part.Parts = int32(len(parts))
	}
	parts[0].Directories, parts[0].InternalTopics = sample.Directories, sample.InternalTopics
	return parts
}

// nextLoadReport returns the next part of a sample, or nil if none is waiting.
func (l *lifecycle) nextLoadReport() *extension.LoadReport {
	select {
	case report := <-l.load:
		return report
	default:
		return nil
	}
}

// InternalTopicGoals returns the replication that a broker's settings ask for in a cluster with enough brokers.
func InternalTopicGoals(c *config.Broker) (goals []extension.InternalTopicGoal) {
	for _, topic := range []string{kafka.GroupTopic, kafka.TransactionTopic, kafka.ShareTopic, kafka.EventTopic} {
		setting, _ := config.ReplicationSetting(topic)
		goal := extension.InternalTopicGoal{Topic: topic, Factor: int16(c.Int(setting))}
		if topic == kafka.TransactionTopic || topic == kafka.ShareTopic {
			goal.MinISR = int16(min(config.StateMinISR(c, topic, int(goal.Factor)), int(goal.Factor)))
		}
		goals = append(goals, goal)
	}
	return goals
}
