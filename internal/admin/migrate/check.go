package migrate

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/metadata"
)

const (
	// levelDynamicQuorum is the metadata.version that kraft.version 1 requires (3.9-IV0).
	levelDynamicQuorum metadata.Level = 21
	// levelQuorumUpgrade is the newest metadata.version of Kafka 4.1, the first release that upgrades kraft.version.
	levelQuorumUpgrade metadata.Level = 27
	// maxNamed limits the topics that one problem names.
	maxNamed = 10
)

// check adds the blockers and warnings to r.
func (s *snapshot) check(o Options, r *Report) {
	block := func(check, summary, advice string) { r.Blockers = append(r.Blockers, Problem{check, summary, advice}) }
	warn := func(check, summary, advice string) { r.Warnings = append(r.Warnings, Problem{check, summary, advice}) }
	if _, kraft := s.features[metadata.FeatureMetadataVersion]; (s.features != nil && !kraft) || s.usesZooKeeper() {
		block("zookeeper", "the cluster uses ZooKeeper", "migrate to KRaft with Kafka 3.9 first")
		return
	}
	s.checkQuorum(o.To, block)
	if o.To == Stele {
		s.checkFeatures(block)
		s.checkLimits(warn)
	} else {
		s.checkForKafka(block, warn)
	}
	s.checkSettings(o.To, block, warn)
	if names := s.topicsWhere(func(t topic) bool { return t.tiered }); names != "" {
		block("tiered-topic", fmt.Sprintf("%s cannot read the remote storage of %s", o.To.Name(), names),
			"to keep the remote records, mirror these topics; to delete them, set remote.storage.enable=false together "+
				"with remote.log.delete.on.disable=true on each topic, and wait until its log start offsets have moved")
	}
	unavailable := block
	if o.AllowUnavailable {
		unavailable = warn
	}
	const moreReplicas = "add replicas with `stele topic alter TOPIC --replication-factor N`, or accept " +
		"it with --allow-unavailable"
	if names := s.topicsWhere(func(t topic) bool { return t.replicas == 1 }); names != "" {
		unavailable("single-replica", "a restart interrupts reads and writes of "+names+" (one replica)", moreReplicas)
	}
	if names := s.topicsWhere(func(t topic) bool { return t.replicas > 1 && t.replicas <= t.minISR }); names != "" {
		unavailable("min-isr", "a restart interrupts writes with acks=all to "+names+
			" (no more replicas than min.insync.replicas)", moreReplicas)
	}
}

type reporter func(check, summary, advice string)

func (s *snapshot) usesZooKeeper() bool {
	return slices.ContainsFunc(s.nodes, func(n Node) bool {
		return n.Software == Kafka && len(s.list(n.ID, "zookeeper.connect")) > 0
	})
}

// checkQuorum finds what keeps Kafka from removing or adding voters.
func (s *snapshot) checkQuorum(to Software, block reporter) {
	leader, level := s.leader(), metadata.Level(s.features[metadata.FeatureMetadataVersion])
	switch {
	case leader == nil || s.dynamic || s.quorumKindUnknown || s.controllers() < 2 || s.features == nil:
	case leader.Software == Stele && to == Kafka:
		block("stele-quorum", "Stele formed this quorum, and its metadata log lacks the records that Kafka needs to "+
			"add voters", "copy the topics to a new Kafka cluster with MirrorMaker 2")
	case leader.Software == Kafka && s.newestLevel < levelQuorumUpgrade:
		block("kafka-version", fmt.Sprintf("the quorum is static, and Kafka %s cannot make it dynamic", s.newestLevel),
			"upgrade to Kafka 4.1 or later first")
	case leader.Software == Kafka && level < levelDynamicQuorum:
		block("feature-level", fmt.Sprintf("a dynamic quorum needs metadata.version %s, but it is %s",
			levelDynamicQuorum, level), fmt.Sprintf("run `stele cluster features upgrade metadata.version=%d`",
			levelDynamicQuorum))
	}
}

func (s *snapshot) checkFeatures(block reporter) {
	for _, name := range slices.Sorted(maps.Keys(s.features)) {
		f, _ := metadata.SupportedFeature(name)
		switch level := s.features[name]; {
		case level > f.Max:
			block("feature-level", fmt.Sprintf("%s is %d, but Stele supports up to %d", name, level, f.Max),
				fmt.Sprintf("use a newer Stele, or run `stele cluster features downgrade %s=%d`", name, f.Max))
		case level < f.Min:
			block("feature-level", fmt.Sprintf("%s is %d, but Stele needs at least %d", name, level, f.Min),
				fmt.Sprintf("run `stele cluster features upgrade %s=%d`", name, f.Min))
		}
	}
}

// checkSettings reports each problem once, with the nodes that have it.
func (s *snapshot) checkSettings(to Software, block, warn reporter) {
	type finding struct {
		Problem
		blocks bool
	}
	var order []finding
	nodes := map[finding][]int32{}
	for _, n := range s.nodes {
		values := map[string]string{}
		for _, setting := range s.settings[n.ID] {
			if setting.Value != nil {
				values[setting.Name] = *setting.Value
			}
		}
		for _, setting := range s.settings[n.ID] {
			p, blocks := checkSetting(setting, config.Unchecked(values), n, to)
			if f := (finding{p, blocks}); p.Check != "" {
				if nodes[f] == nil {
					order = append(order, f)
				}
				nodes[f] = append(nodes[f], n.ID)
			}
		}
	}
	for _, f := range order {
		report := warn
		if f.blocks {
			report = block
		}
		report(f.Check, fmt.Sprintf("node %s: %s", humanize.IDs(nodes[f]), f.Summary), f.Advice)
	}
}

// checkSetting returns the problem with a node's setting, or the zero Problem. all holds the node's settings.
func checkSetting(setting brokers.Setting, all *config.Broker, n Node, to Software) (p Problem, blocks bool) {
	name := setting.Name
	enabled := setting.Value != nil && isTrue(*setting.Value)
	def, known := config.LookupBroker(name)
	switch {
	case name == "controller.quorum.auto.join.enable" && enabled && n.Controller != "":
		return Problem{"auto-join", name + " lets a removed voter add itself again",
			"set it to false and restart the controllers, one at a time"}, true
	case n.Software == to:
	case name == "remote.log.storage.system.enable" && enabled:
		return Problem{"tiered-storage", to.Name() + " configures remote storage differently",
			"remove the remote.log settings from the file with which " + to.Name() + " starts"}, false
	case to == Kafka:
		return checkSteleSetting(def, setting), false
	case setting.Value == nil:
	case !known:
		return Problem{"setting", name + " is unknown to Stele", "it will be ignored"}, false
	case name == "metric.reporters" && *setting.Value != "" && *setting.Value != *def.Default:
		return Problem{"plug-in", name + " will be ignored", "scrape Stele's /metrics instead"}, false
	case def.Support.Level == config.Unsupported && def.CheckChange(*setting.Value) != nil:
		return Problem{settingCheck(def), name + " is not supported: " + def.Support.Reason,
			"remove it under Kafka first, to see whether the cluster works without it"}, true
	case def.Validate(*setting.Value) != nil && def.Type != config.Class && all.UnusedSecurity(name):
		return Problem{"setting", name + " has an invalid value, but no listener uses it", "it will be ignored"}, false
	case def.Validate(*setting.Value) != nil:
		return Problem{settingCheck(def), def.Validate(*setting.Value).Error(), "change it under Kafka first"}, true
	case setting.Dynamic && def.Support.Level != config.Tuning && config.IgnoredDynamic(name, *setting.Value) != "":
		return Problem{"setting", "the dynamic value of " + name + " will be ignored: " +
			config.IgnoredDynamic(name, *setting.Value), "put it into the configuration file"}, false
	}
	return Problem{}, false
}

func settingCheck(def *config.Def) string {
	if def.Type == config.Class || strings.Contains(def.Name, ".class") {
		return "plug-in"
	}
	return "setting"
}

// topicsWhere names the matching topics, or returns "".
func (s *snapshot) topicsWhere(match func(topic) bool) string {
	var names []string
	for _, t := range s.topics {
		if match(t) {
			names = append(names, t.name)
		}
	}
	return humanize.FirstNames(names, ", ", maxNamed)
}
