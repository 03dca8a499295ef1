package topics

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// ConfigLossIsFinal tells a user what becomes of the records that a setting deletes.
const ConfigLossIsFinal = "Changing the setting back does not restore deleted records."

// ConfigLoss estimates how many of a topic's present records a new setting lets the brokers delete. The counts are of
// offsets. Brokers delete whole segments, so some of these records can stay for a while.
type ConfigLoss struct {
	Topic   string `json:"topic"`
	Records int64  `json:"records"`
	Total   int64  `json:"totalRecords"`
	// Cause names the setting, and says which records it deletes.
	Cause string `json:"cause"`
	// UncountedPartitions are unavailable, and part of neither Records nor Total.
	UncountedPartitions int `json:"uncountedPartitions"`
	// History is set if the topic keeps its records, and loses earlier restore points. The counts are then 0.
	History bool `json:"history,omitempty"`
}

// String describes the loss in full sentences.
func (l ConfigLoss) String() string {
	if l.History {
		return fmt.Sprintf("Topic %s would lose history from its backup: %s.", l.Topic, l.Cause)
	}
	if l.Records == 0 && l.UncountedPartitions == 0 {
		return fmt.Sprintf("Topic %s would lose no record at once, but would keep fewer: %s.", l.Topic, l.Cause)
	}
	text := fmt.Sprintf("Topic %s would lose up to %d of its %s: %s.", l.Topic, l.Records,
		humanize.Plural(int(l.Total), "record"), l.Cause)
	if l.UncountedPartitions > 0 {
		text += fmt.Sprintf(" It may lose more in %s.", humanize.Plural(l.UncountedPartitions, "unavailable partition"))
	}
	return text
}

// deletingSettings are the topic settings that can delete records.
var deletingSettings = []string{
	"cleanup.policy", "min.compaction.lag.ms", "remote.storage.enable", "retention.bytes", "retention.ms", backupRetention,
	readerWait,
}

const readerWait = "retention.reader.wait.ms"

// backupRetention is the name of both the topic setting and its default.
const backupRetention = "remote.log.backup.retention.ms"

// brokerDefaultsOf returns the broker settings that give a topic setting its default, in the order of their precedence.
// Only the first can be changed while the brokers run, and it has the unit of the topic setting.
func brokerDefaultsOf(topicSetting string) []config.Alternate {
	definition, _ := config.TopicDef(topicSetting)
	return definition.Alternates
}

// ConfigLosses returns the losses that changes would cause, sorted by topic, and changes nothing. For a broker or all
// brokers, it covers the topics that inherit the changed default, as far as the caller may describe them. It sends no
// request unless one of the settings can delete records.
func ConfigLosses(
	ctx context.Context, client *kgo.Client, target ConfigTarget, changes []kadm.AlterConfig,
) (losses []ConfigLoss, err error) {
	change := newSettingsChange(client, target, changes)
	if len(change.byTopicSetting) == 0 {
		return nil, nil
	}
	var names []string
	if target.Topic != "" {
		names = []string{target.Topic}
	}
	topics, err := admin.ListTopicStates(ctx, client, names...)
	if err != nil {
		return nil, err
	}
	historyDefault := change.backupRetentionDefault(ctx)
	// Topics with the same settings are counted together, so the number of requests does not grow with the topics.
	affected := map[deletionRule][]admin.PartitionState{}
	for chunk := range slices.Chunk(topics, admin.BatchSize) {
		described, err := change.describe(ctx, chunk, deletingSettings)
		if err != nil {
			return nil, target.wrapError("change", err)
		}
		for _, topic := range chunk {
			before, after := change.apply(ctx, withBackupRetention(described[topic.Name], historyDefault))
			for _, rule := range newDeletionRules(before, after) {
				affected[rule] = append(affected[rule], topic.Partitions...)
			}
		}
	}
	for rule, partitions := range affected {
		losses = append(losses, rule.count(ctx, client, partitions)...)
	}
	slices.SortFunc(losses, func(a, b ConfigLoss) int { return strings.Compare(a.Topic+" "+a.Cause, b.Topic+" "+b.Cause) })
	return losses, ctx.Err()
}

// ConfigLossesMayOmitTopics reports whether changes are to a default of the brokers that can delete records. Such a default
// also applies to the topics that ConfigLosses cannot see.
func ConfigLossesMayOmitTopics(client *kgo.Client, target ConfigTarget, changes []kadm.AlterConfig) bool {
	return target.Topic == "" && len(newSettingsChange(client, target, changes).byTopicSetting) > 0
}

// InheritedSetting returns the value that a setting of a topic has once the topic's own value is removed. It is "" if the
// topic does not exist, or the caller may not describe its settings.
func InheritedSetting(ctx context.Context, client *kgo.Client, topic, name string) (string, error) {
	target := ConfigTarget{Topic: topic}
	change := newSettingsChange(client, target, nil)
	described, err := change.describe(ctx, []admin.TopicState{{Name: topic}}, []string{name})
	if err != nil {
		return "", target.wrapError("show", err)
	}
	if len(described[topic]) == 0 {
		return "", nil
	}
	return change.inherited(ctx, described[topic][0]), nil
}

// settingsChange works out the effective settings of topics after a change at one level: topic, broker or cluster.
type settingsChange struct {
	client *kgo.Client
	broker kmsg.Requestor // describes the topics, with its own defaults
	// level is where the change is made. A source with a lower number takes precedence over one with a higher number.
	level          kmsg.ConfigSource
	byTopicSetting map[string]kadm.AlterConfig
	// staticRetentionMs caches the result of staticRetention.
	staticRetentionMs string
}

func newSettingsChange(client *kgo.Client, target ConfigTarget, changes []kadm.AlterConfig) *settingsChange {
	c := &settingsChange{client: client, broker: admin.ViaBootstrap(client), byTopicSetting: map[string]kadm.AlterConfig{}}
	switch {
	case target.Group != "":
		return c
	case target.Topic != "":
		c.level = kmsg.ConfigSourceDynamicTopicConfig
	case target.AllBrokers:
		c.level = kmsg.ConfigSourceDynamicDefaultBrokerConfig
	default:
		c.level = kmsg.ConfigSourceDynamicBrokerConfig
		c.broker = client.Broker(int(target.Broker))
	}
	for _, topicSetting := range deletingSettings {
		name := topicSetting
		if target.Topic == "" {
			defaults := brokerDefaultsOf(topicSetting)
			if len(defaults) == 0 {
				continue
			}
			name = defaults[0].Name
		}
		for _, change := range changes {
			if change.Name == name {
				c.byTopicSetting[topicSetting] = change
			}
		}
	}
	return c
}

type describedSetting = kmsg.DescribeConfigsResponseResourceConfig

// describe returns the named settings of each topic, with the values that they override (KIP-226).
func (c *settingsChange) describe(
	ctx context.Context, topics []admin.TopicState, names []string,
) (map[string][]describedSetting, error) {
	request := &kmsg.DescribeConfigsRequest{IncludeSynonyms: true}
	for _, topic := range topics {
		resource := kmsg.DescribeConfigsRequestResource{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: topic.Name}
		resource.ConfigNames = names
		request.Resources = append(request.Resources, resource)
	}
	response, err := request.RequestWith(ctx, c.broker)
	if err != nil {
		return nil, err
	}
	described := map[string][]describedSetting{}
	for _, resource := range response.Resources {
		err := kerr.ErrorForCode(resource.ErrorCode)
		// An administrator of the brokers need not have access to every topic, and a topic may just have been deleted.
		if err != nil && !admin.IsDenied(err) && !admin.IsUnknownTopic(err) {
			return nil, err
		}
		described[resource.ResourceName] = resource.Configs
	}
	return described, nil
}

// backupRetentionDefault returns the brokers' remote.log.backup.retention.ms. It returns nil if the change leaves that
// setting alone, or if the cluster has no backup.
func (c *settingsChange) backupRetentionDefault(ctx context.Context) *describedSetting {
	if _, isChanged := c.byTopicSetting[backupRetention]; !isChanged {
		return nil
	}
	// A user without DESCRIBE_CONFIGS on the cluster learns nothing below, and is warned as if the default applied.
	definition, _ := config.TopicDef(backupRetention)
	found := &describedSetting{Name: backupRetention, Value: definition.Default, Source: kmsg.ConfigSourceDefaultConfig}
	cluster, err := admin.RequestCluster(ctx, c.broker)
	if err != nil || len(cluster.Brokers) == 0 {
		return found
	}
	request := &kmsg.DescribeConfigsRequest{IncludeSynonyms: true, Resources: []kmsg.DescribeConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeBroker, ResourceName: fmt.Sprint(cluster.Brokers[0].NodeID),
		ConfigNames: []string{backupRetention, config.RemoteLogBackupIntervalMs.Name()},
	}}}
	ctx, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
	defer cancel()
	response, err := request.RequestWith(ctx, c.client)
	if err != nil || len(response.Resources) == 0 {
		return found
	}
	for _, setting := range response.Resources[0].Configs {
		if setting.Name == backupRetention {
			found = &setting
		} else if hasNoInterval := setting.Value == nil; hasNoInterval {
			return nil
		}
	}
	return found
}

// withBackupRetention completes a topic's settings with the result of backupRetentionDefault. DescribeConfigs lists the
// setting only for a topic that overrides it.
func withBackupRetention(settings []describedSetting, inherited *describedSetting) []describedSetting {
	isRetention := func(s describedSetting) bool { return s.Name == backupRetention }
	switch {
	case inherited == nil:
		return slices.DeleteFunc(settings, isRetention)
	case slices.ContainsFunc(settings, isRetention):
		return settings
	}
	return append(settings, *inherited)
}

// apply returns the effective values of one topic's settings before and after the change.
func (c *settingsChange) apply(ctx context.Context, settings []describedSetting) (before, after map[string]string) {
	before, after = map[string]string{}, map[string]string{}
	for _, setting := range settings {
		value := admin.StringOrEmpty(setting.Value)
		before[setting.Name] = value
		change, isChanged := c.byTopicSetting[setting.Name]
		isOverridden := setting.Source < c.level
		switch {
		case !isChanged || isOverridden:
		case change.Op == kadm.SetConfig:
			value = strings.TrimSpace(admin.StringOrEmpty(change.Value))
		case setting.Source == c.level:
			value = c.inherited(ctx, setting)
		}
		after[setting.Name] = value
	}
	return before, after
}

// retentionUnits returns the broker settings that give retention.ms in minutes and in hours.
func retentionUnits() []config.Alternate { return brokerDefaultsOf("retention.ms")[1:] }

// inTopicUnit converts the value of a broker setting to the unit of its topic setting.
func inTopicUnit(name, value string) string {
	for _, setting := range retentionUnits() {
		if setting.Name == name {
			return strconv.FormatInt(admin.ParseOr(value, -1)*setting.Factor, 10)
		}
	}
	return value
}

// inherited returns the value that a setting gets once it is removed at the level of the change.
func (c *settingsChange) inherited(ctx context.Context, setting describedSetting) string {
	for _, synonym := range setting.ConfigSynonyms {
		if synonym.Source > c.level && synonym.Value != nil {
			return inTopicUnit(synonym.Name, *synonym.Value)
		}
	}
	definition, _ := config.TopicDef(setting.Name)
	builtIn := admin.StringOrEmpty(definition.Default)
	if setting.Name != "retention.ms" {
		return builtIn
	}
	// Apache Kafka leaves log.retention.hours out of the synonyms, unless log.retention.ms is set as well.
	if c.staticRetentionMs == "" {
		c.staticRetentionMs = c.staticRetention(ctx, builtIn)
	}
	return c.staticRetentionMs
}

// staticRetention returns the retention in ms that a broker has in minutes or hours, or otherwise if none says.
func (c *settingsChange) staticRetention(ctx context.Context, otherwise string) string {
	cluster, err := admin.RequestCluster(ctx, c.broker)
	if err != nil || len(cluster.Brokers) == 0 {
		return otherwise
	}
	ctx, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
	defer cancel()
	// This fails for a user without DESCRIBE_CONFIGS on the cluster.
	settings, _ := DescribeConfigs(ctx, c.client, ConfigTarget{Broker: cluster.Brokers[0].NodeID})
	for _, candidate := range retentionUnits() {
		for _, setting := range settings {
			if setting.Key == candidate.Name && setting.Value != nil {
				return inTopicUnit(setting.Key, *setting.Value)
			}
		}
	}
	return otherwise
}

func hasPolicy(cleanupPolicy, policy string) bool {
	return slices.Contains(config.SplitList(cleanupPolicy), policy)
}

// A deletionRule is one way in which new settings delete records that the old settings kept.
type deletionRule struct {
	kind deletionKind
	// limit is an age in ms or, for bySize, the bytes that a partition keeps.
	limit int64
	cause string
}

type deletionKind int

const (
	byAge deletionKind = iota
	bySize
	ofRemoteTier
	ofHistory
	ofAnyRecord // which records are deleted cannot be found out
)

// noLimit is the limit of a setting that deletes nothing.
const noLimit = math.MaxInt64

// limitOf returns the value of a setting that applies only under a cleanup policy, or noLimit.
func limitOf(settings map[string]string, policy, name string) int64 {
	limit := admin.ParseOr(settings[name], -1)
	if limit < 0 || !hasPolicy(settings["cleanup.policy"], policy) {
		return noLimit
	}
	return limit
}

func newDeletionRules(before, after map[string]string) (rules []deletionRule) {
	lowered := func(policy, name string) (limit int64, isLower bool) {
		limit = limitOf(after, policy, name)
		return limit, limit < limitOf(before, policy, name)
	}
	wasTiered := strings.EqualFold(before["remote.storage.enable"], "true")
	if age, isLower := lowered("delete", "retention.ms"); isLower {
		cause := fmt.Sprintf("%s deletes records that are older than %s", config.ReadableSetting("retention.ms", age), humanize.Millis(age))
		if age < time.Second.Milliseconds() {
			cause = config.ReadableSetting("retention.ms", age) + " keeps records for less than a second"
		}
		rules = append(rules, deletionRule{byAge, age, cause})
	}
	if age := limitOf(after, "delete", "retention.ms"); age != noLimit {
		waitOf := func(settings map[string]string) int64 {
			return extension.ReaderWaitMs(admin.ParseOr(settings[readerWait], -1), age)
		}
		if wait := waitOf(after); wait < waitOf(before) {
			limit := saturate.Add(age, wait)
			cause := fmt.Sprintf("%s deletes records that are older than %s, even if an application has not read them",
				config.ReadableSetting(readerWait, wait), humanize.Millis(limit))
			rules = append(rules, deletionRule{byAge, limit, cause})
		}
	}
	if size, isLower := lowered("delete", "retention.bytes"); isLower {
		cause := fmt.Sprintf("%s keeps about the newest %s of each partition", config.ReadableSetting("retention.bytes", size),
			humanize.Bytes(size))
		rule := deletionRule{bySize, size, cause}
		if wasTiered { // the limit includes the remote tier, whose size no standard request reports
			rule.kind = ofAnyRecord
		}
		rules = append(rules, rule)
	}
	if age, isLower := lowered("compact", "min.compaction.lag.ms"); isLower {
		rules = append(rules, deletionRule{byAge, age, "compaction keeps only the newest record of each key"})
	}
	if wasTiered && !strings.EqualFold(after["remote.storage.enable"], "true") {
		const cause = "remote.storage.enable=false deletes the records that are only in the remote store"
		rules = append(rules, deletionRule{kind: ofRemoteTier, cause: cause})
	}
	if age := admin.ParseOr(after[backupRetention], -1); age >= 0 && age < admin.ParseOr(before[backupRetention], -1) {
		cause := fmt.Sprintf("%s lets a restore go back only %s", config.ReadableSetting(backupRetention, age), humanize.Millis(age))
		rules = append(rules, deletionRule{ofHistory, age, cause})
	}
	return rules
}

// count returns a loss for each topic in which the rule deletes records, or may do so.
func (r deletionRule) count(ctx context.Context, client *kgo.Client, partitions []admin.PartitionState) (losses []ConfigLoss) {
	byTopic := humanize.GroupBy(partitions, func(p admin.PartitionState) string { return p.Topic })
	if r.kind == ofHistory {
		for _, ofTopic := range byTopic {
			losses = append(losses, ConfigLoss{Topic: ofTopic[0].Topic, Cause: r.cause, History: true})
		}
		return losses
	}
	const atLocalLogStart = -4 // KIP-405
	// A failed query leaves its partitions out. They are then reported as uncounted, or as losing all their records.
	var starts, ends, firstKept, sizes admin.PartitionNumbers
	var queries sync.WaitGroup
	queries.Go(func() { starts, _ = admin.OffsetsAt(ctx, client, partitions, admin.AtLogStart) })
	queries.Go(func() { ends, _ = admin.OffsetsAt(ctx, client, partitions, admin.AtHighWatermark) })
	queries.Wait()
	switch r.kind {
	case byAge:
		firstKept, _ = admin.OffsetsAt(ctx, client, partitions, max(0, time.Now().UnixMilli()-r.limit))
	case ofRemoteTier:
		firstKept, _ = admin.OffsetsAt(ctx, client, partitions, atLocalLogStart)
	case bySize:
		sizes = brokers.LeaderSizes(ctx, client, partitions)
	}
	for _, ofTopic := range byTopic {
		loss := ConfigLoss{Topic: ofTopic[0].Topic, Cause: r.cause}
		for _, p := range ofTopic {
			start, end := starts.Of(p.TopicPartition), ends.Of(p.TopicPartition)
			if start < 0 || end < 0 {
				loss.UncountedPartitions++
				continue
			}
			records, kept := max(0, end-start), int64(0)
			if offset, found := firstKept[p.TopicPartition]; found {
				kept = max(0, end-offset)
			} else if size := sizes.Of(p.TopicPartition); size > 0 {
				// This assumes that all records are equally large.
				kept = int64(float64(records) * min(1, float64(r.limit)/float64(size)))
			}
			loss.Total += records
			loss.Records += max(0, records-kept)
		}
		if loss.Records > 0 || loss.UncountedPartitions > 0 {
			losses = append(losses, loss)
		}
	}
	return losses
}
