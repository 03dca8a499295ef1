package rules

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// stateNotes describes what is unusual about the cluster now, although it works.
func (s *Snapshot) stateNotes() []string {
	return slices.Concat(s.serviceNotes(), s.pauseNotes(), s.leaderNotes(), s.reassignmentNotes(), s.unusedGroupNotes(),
		s.clockNotes())
}

// leaderNotes describes the partitions that could be led by their preferred leader, and are not.
func (s *Snapshot) leaderNotes() []string {
	displaced, leaders := 0, map[int32]int{}
	for _, p := range s.Partitions {
		leaders[p.Leader]++
		if len(p.Replicas) == 0 || p.Leader == p.Replicas[0] || !slices.Contains(p.ISR, p.Replicas[0]) {
			continue
		}
		preferred := s.broker(p.Replicas[0])
		isMeantToLead := preferred == nil || (preferred.Mode == extension.InService && !preferred.Demotion.InForce())
		if isMeantToLead {
			displaced++
		}
	}
	// Apache Kafka has long tolerated a tenth, by leader.imbalance.per.broker.percentage.
	if 10*displaced <= len(s.Partitions) {
		return nil
	}
	var counts []string
	for _, b := range s.Brokers {
		counts = append(counts, fmt.Sprintf("broker %d leads %d", b.Broker.Broker, leaders[b.Broker.Broker]))
	}
	remedy := "the cluster moves them back by itself, by default within 5 minutes, and `stele partition elect --all` at once"
	if s.brokersWhere("auto.leader.rebalance.enable", isFalse) != nil {
		remedy = "auto.leader.rebalance.enable is false, so only `stele partition elect --all` moves them back"
	}
	return []string{fmt.Sprintf("%d of %d partitions are not on their preferred leader, as after a restart or a failure (%s); %s", displaced,
		len(s.Partitions), listOf(counts), remedy)}
}

func (s *Snapshot) reassignmentNotes() []string {
	var topics []string
	var targets []int32
	for at, adding := range s.Adding {
		topics, targets = distinct(topics, []string{at.Topic}), distinct(targets, adding)
	}
	if len(targets) == 0 {
		return nil
	}
	moving := fmt.Sprintf("%s of %s", humanize.Plural(len(s.Adding), "partition"), listOf(topics))
	if down := slices.DeleteFunc(slices.Clone(targets), func(id int32) bool { return s.broker(id) != nil && !s.broker(id).Fenced }); len(down) > 0 {
		return []string{fmt.Sprintf("the reassignment of %s cannot finish while its target, %s, is down; "+
			"`stele partition reassign cancel` ends it", moving, admin.NameBrokers(down))}
	}
	notes := []string{fmt.Sprintf("a reassignment is copying %s to %s, which takes disk and network bandwidth; this needs "+
		"no action while it makes progress", moving, admin.NameBrokers(targets))}
	_, moved, _ := s.throttledReplicas()
	for t, partitions := range moved {
		if left := s.bytesToCopy(partitions); left > 0 && t.rate > 0 {
			notes = append(notes, fmt.Sprintf("the reassignment is throttled: %s, at which the remaining %s take %s; "+
				"`stele partition throttle RATE` changes that", t, humanize.Bytes(left),
				humanize.Duration(saturate.Seconds(float64(left)/float64(t.rate)))))
		}
	}
	slices.Sort(notes[1:])
	return notes
}

// maxClockError is more than a clock that follows NTP is ever wrong.
const maxClockError = 10 * time.Second

// clockNotes describes the brokers whose clock differs from that of this machine, which may itself be the wrong one.
func (s *Snapshot) clockNotes() (notes []string) {
	for _, b := range s.Brokers {
		if b.Status == nil || b.Status.TimeMs == 0 {
			continue
		}
		if saturate.Millis(b.Status.ClockErrorMs).Abs() >= wrongClock {
			continue // checkClocks reports it
		}
		// The broker has read its clock at some time during the probe.
		ahead := time.UnixMilli(b.Status.TimeMs).Sub(s.Now)
		if ahead.Abs() < maxClockError+s.Options.Timeout {
			continue
		}
		notes = append(notes, fmt.Sprintf("the clock of broker %d is %s that of this machine; retention, timestamps and "+
			"certificates depend on it, so check the time service (NTP) of both machines", b.Broker.Broker, describeClockError(ahead)))
	}
	return notes
}

// A riskySetting is a value that works as documented, and yet often surprises those who have set it.
type riskySetting struct {
	name    string
	applies func(value string) bool
	effect  string
}

func isFalse(value string) bool { return strings.EqualFold(value, "false") }
func isTrue(value string) bool  { return strings.EqualFold(value, "true") }

// below holds for a number under the limit. A negative one means that there is no limit.
func below(limit int64) func(string) bool {
	return func(value string) bool {
		n, err := strconv.ParseInt(value, 10, 64)
		return err == nil && n >= 0 && n < limit
	}
}

func above(limit int64) func(string) bool {
	return func(value string) bool {
		n, err := strconv.ParseInt(value, 10, 64)
		return err == nil && n > limit
	}
}

const (
	minuteMs = 60_000
	hourMs   = 60 * minuteMs
)

var riskyTopicSettings = []riskySetting{
	{"flush.messages", below(100), "writes wait for the disk"},
	{"segment.ms", below(minuteMs), "each partition gets very many files"},
	{"segment.bytes", below(10 << 20), "each partition gets many files"},
	{"retention.ms", below(10 * minuteMs), "a consumer that stops for that long loses records"},
	{"retention.bytes", below(100 << 20), "each partition keeps only about that much, however new the records are"},
	{"delete.retention.ms", below(10 * minuteMs), "a consumer that is behind misses deletions of keys"},
	{"min.compaction.lag.ms", above(24 * hourMs), "newer records are not compacted"},
	{"unclean.leader.election.enable", isTrue, "a failure can lose acknowledged records"},
	{"message.timestamp.type", func(value string) bool { return value == "LogAppendTime" }, "the producers' timestamps are replaced"},
	{
		"compression.type", func(value string) bool { return value != "" && value != "producer" },
		"the leader decompresses and compresses again each batch that arrives with another codec",
	},
}

var riskyBrokerSettings = []riskySetting{
	{"connections.max.idle.ms", below(minuteMs), "clients that pause for that long are disconnected"},
	{"connections.max.reauth.ms", func(value string) bool { return value != "0" && below(minuteMs)(value) }, "clients must log in that often"},
	{"replica.lag.time.max.ms", below(5000), "after a short delay, a copy no longer counts as up to date"},
	{"broker.session.timeout.ms", below(3000), "after a short pause of a broker, the cluster stops using it"},
	{"offsets.retention.minutes", below(24 * 60), "a group that stops for that long loses its offsets"},
	{"group.initial.rebalance.delay.ms", above(10_000), "a group that was empty waits that long for its first records"},
	{"log.retention.check.interval.ms", above(hourMs), "expired records stay on disk for that long"},
	{"log.cleaner.backoff.ms", above(10 * minuteMs), "compaction runs that seldom"},
	{"transactional.id.expiration.ms", below(hourMs), "a transactional producer that is idle for that long fails"},
	{"producer.id.expiration.ms", below(10 * minuteMs), "the retries of a producer that was idle for that long can be duplicates"},
	{"delete.topic.enable", isFalse, "topics cannot be deleted"},
}

// TopicSettingNames returns the topic settings that the rules read.
func TopicSettingNames() []string {
	names := []string{"min.insync.replicas", "cleanup.policy", "balancer.enable", leaderThrottledReplicas, followerThrottledReplicas}
	names = append(names, config.TopicRetentionReaderWaitMs.Name())
	for _, risky := range riskyTopicSettings {
		names = append(names, risky.name)
	}
	return names
}

// settingNotes describes the settings that are risky, and those on which the brokers disagree.
func (s *Snapshot) settingNotes() (notes []string) {
	for _, risky := range riskyTopicSettings {
		if risky.name == "flush.messages" && s.syncsByDefault() {
			continue // the cluster was set up that way, as by `stele init`
		}
		byValue := map[string][]string{}
		for _, topic := range slices.Sorted(maps.Keys(s.Configs)) {
			// The internal topics have settings of their own, which are meant.
			if value := s.Configs[topic][risky.name]; !strings.HasPrefix(topic, "__") && risky.applies(value) {
				byValue[value] = append(byValue[value], topic)
			}
		}
		for _, value := range slices.Sorted(maps.Keys(byValue)) {
			notes = append(notes, fmt.Sprintf("%s is %s for %s: %s; if that is not intended, "+
				"`stele config set --topic TOPIC --delete %s` removes a topic's own value",
				risky.name, config.ReadableValue(risky.name, value), topicList(byValue[value]), risky.effect, risky.name))
		}
	}
	for _, risky := range riskyBrokerSettings {
		if brokers := s.brokersWhere(risky.name, risky.applies); brokers != nil {
			notes = append(notes, fmt.Sprintf("%s is %s on %s: %s; if that is not intended, remove the setting there", risky.name,
				config.ReadableValue(risky.name, s.brokerSetting(brokers[0], risky.name)),
				admin.NameBrokers(brokers), risky.effect))
		}
	}
	return slices.Concat(s.differingSettings(), notes, s.longSegments())
}

func topicList(topics []string) string {
	return humanize.Agree(len(topics), "topic ", "topics ") + listOf(topics)
}

// longSegments describes the topics that keep records far longer than retention.ms, because only whole segments are deleted.
func (s *Snapshot) longSegments() []string {
	var topics []string
	for _, topic := range slices.Sorted(maps.Keys(s.Configs)) {
		retention, segment := s.setting(topic, "retention.ms"), s.setting(topic, "segment.ms")
		if s.deletes(topic) && !strings.HasPrefix(topic, "__") && retention > 0 && segment/10 > retention {
			topics = append(topics, topic)
		}
	}
	if topics == nil {
		return nil
	}
	return []string{fmt.Sprintf("expired records of %s may stay far longer than intended, because a file is deleted only when it is "+
		"closed, and segment.ms is more than ten times retention.ms; lower segment.ms if that matters", topicList(topics))}
}

// brokerSetting returns a broker's explicit value of a setting, or "".
func (s *Snapshot) brokerSetting(broker int32, name string) string {
	for _, setting := range s.BrokerSettings[broker] {
		if setting.Name == name {
			return admin.StringOrEmpty(setting.Value)
		}
	}
	return ""
}

func (s *Snapshot) brokersWhere(name string, applies func(string) bool) (brokers []int32) {
	for _, id := range slices.Sorted(maps.Keys(s.BrokerSettings)) {
		if applies(s.brokerSetting(id, name)) {
			brokers = append(brokers, id)
		}
	}
	return brokers
}

// differingSettings describes the limits and switches on which the brokers disagree. A client's result then depends on which
// of them leads its partition. Texts and lists are left out: most are addresses and paths, which differ by nature.
func (s *Snapshot) differingSettings() (notes []string) {
	var names []string
	for _, settings := range s.BrokerSettings {
		for _, setting := range settings {
			def, known := config.BrokerDef(setting.Name)
			isIdentity := setting.Name == "node.id" || setting.Name == "broker.id"
			if known && !isIdentity && slices.Contains([]config.Type{config.Boolean, config.Short, config.Int, config.Long}, def.Type) {
				names = distinct(names, []string{setting.Name})
			}
		}
	}
	for _, name := range names {
		def, _ := config.BrokerDef(name)
		byValue := map[string][]int32{}
		for _, id := range slices.Sorted(maps.Keys(s.BrokerSettings)) {
			value := cmp.Or(s.brokerSetting(id, name), admin.StringOrEmpty(def.Default), "unset")
			byValue[value] = append(byValue[value], id)
		}
		var parts []string
		for _, value := range slices.Sorted(maps.Keys(byValue)) {
			parts = append(parts, fmt.Sprintf("%s on %s", value, admin.NameBrokers(byValue[value])))
		}
		if len(parts) > 1 {
			notes = append(notes, fmt.Sprintf("the brokers disagree on %s: it is %s; unless that is intended, give them all "+
				"the same value", name, strings.Join(parts, ", and ")))
		}
	}
	return notes
}

// checkInternalRetention reports the coordinators' topics that are not only compacted. Retention then deletes the offsets of
// groups and the state of transactional ids that have not changed for a while, and they are gone after the next failover.
func (s *Snapshot) checkInternalRetention() (found []Finding) {
	for _, topic := range []string{kafka.GroupTopic, kafka.TransactionTopic} {
		if policy, known := s.Configs[topic]["cleanup.policy"]; known && policy != "compact" {
			found = append(found, Finding{
				Check: WeakInternalTopic, Severity: Warning, subject: topic,
				Summary: fmt.Sprintf("cleanup.policy of %s is %q instead of compact, so its coordinators can lose their state", topic, policy),
				Advice:  "restore the policy with this command, or groups and transactions can lose their saved positions",
				Fix:     "stele config set --topic=" + topic + " cleanup.policy=compact --force",
			})
		}
	}
	return found
}
