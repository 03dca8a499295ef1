package topics

import (
	"context"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/kafka"
)

// SettingsForecast is the joint effect of changes to the cluster-wide defaults and to the settings of topics.
type SettingsForecast struct {
	// Losses has every topic that would keep fewer records, even if it loses none of its records at once. It is sorted
	// by topic.
	Losses []ConfigLoss
	// NeedsDefaultsFirst has the topics whose own changes would delete records under the old defaults. All other topics
	// must be changed before the defaults.
	NeedsDefaultsFirst map[string]bool
}

// ForecastSettings is like ConfigLosses for several targets at once, whose changes can be harmless one by one. For
// example, a topic keeps 7 days by its own setting, and so does the default. Removing the setting deletes nothing, and
// nor does lowering the default to 1 day, but both together delete 6 days.
func ForecastSettings(
	ctx context.Context, client *kgo.Client, defaults []kadm.AlterConfig, byTopic map[string][]kadm.AlterConfig,
) (forecast SettingsForecast, err error) {
	ofCluster := newSettingsChange(client, ConfigTarget{AllBrokers: true}, defaults)
	if len(ofCluster.byTopicSetting) == 0 && len(byTopic) == 0 {
		return forecast, nil
	}
	topics, err := admin.ListTopicStates(ctx, client)
	if err != nil {
		return forecast, err
	}
	forecast.NeedsDefaultsFirst = map[string]bool{}
	clusterHistory := ofCluster.backupRetentionDefault(ctx)
	affected := map[deletionRule][]admin.TopicState{}
	for chunk := range slices.Chunk(topics, admin.BatchSize) {
		described, err := ofCluster.describe(ctx, chunk, deletingSettings)
		if err != nil {
			return forecast, admin.WrapError("read the settings of the topics", err)
		}
		for _, topic := range chunk {
			ofTopic := newSettingsChange(client, ConfigTarget{Topic: topic.Name}, byTopic[topic.Name])
			history := clusterHistory
			if history == nil {
				history = ofTopic.backupRetentionDefault(ctx)
			}
			settings := withBackupRetention(described[topic.Name], history)
			before, between := ofTopic.apply(ctx, settings)
			_, after := ofCluster.apply(ctx, ofTopic.describeResult(settings, between))
			forecast.NeedsDefaultsFirst[topic.Name] = len(newDeletionRules(before, between)) > 0
			for _, rule := range newDeletionRules(before, after) {
				affected[rule] = append(affected[rule], topic)
			}
		}
	}
	for rule, topics := range affected {
		forecast.Losses = append(forecast.Losses, rule.countEach(ctx, client, topics)...)
	}
	slices.SortFunc(forecast.Losses, func(a, b ConfigLoss) int {
		return strings.Compare(a.Topic+" "+a.Cause, b.Topic+" "+b.Cause)
	})
	return forecast, ctx.Err()
}

// describeResult returns settings as a broker would describe them after the change, which gives them these values.
func (c *settingsChange) describeResult(settings []describedSetting, values map[string]string) (result []describedSetting) {
	for _, setting := range settings {
		setting.Value = new(values[setting.Name])
		change, isChanged := c.byTopicSetting[setting.Name]
		if isChanged && change.Op == kadm.SetConfig {
			setting.Source = c.level
		} else if isChanged {
			setting.Source = kmsg.ConfigSourceDefaultConfig
			for _, synonym := range setting.ConfigSynonyms {
				if synonym.Source > c.level {
					setting.Source = min(setting.Source, synonym.Source)
				}
			}
		}
		result = append(result, setting)
	}
	return result
}

// countEach is like count, but also returns a loss without records for each topic of an application that loses none yet.
func (r deletionRule) countEach(ctx context.Context, client *kgo.Client, topics []admin.TopicState) []ConfigLoss {
	var partitions []admin.PartitionState
	for _, topic := range topics {
		partitions = append(partitions, topic.Partitions...)
	}
	losses := r.count(ctx, client, partitions)
	for _, topic := range topics {
		isCounted := slices.ContainsFunc(losses, func(l ConfigLoss) bool { return l.Topic == topic.Name })
		if !isCounted && !kafka.OwnedByCluster(topic.Name) {
			losses = append(losses, ConfigLoss{Topic: topic.Name, Cause: r.cause})
		}
	}
	return losses
}
