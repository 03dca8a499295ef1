package migrate

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// checkForKafka finds what works under Stele but not under Kafka; see docs/reference/differences.md.
func (s *snapshot) checkForKafka(block, warn reporter) {
	// The release that the operator will start is unknown until a node runs it.
	if len(s.features) > 0 && !slices.ContainsFunc(s.nodes, func(n Node) bool { return n.Software == Kafka }) {
		var levels []string
		for _, name := range slices.Sorted(maps.Keys(s.features)) {
			levels = append(levels, fmt.Sprintf("%s=%d", name, s.features[name]))
		}
		warn("feature-level", "Kafka starts only if it supports "+strings.Join(levels, " "), fmt.Sprintf(
			"use a release with metadata.version %s, or the one that ran here before if no feature was upgraded since",
			metadata.LevelLatest))
	}
	if ids := s.steleNodesWhere(s.usesSCRAMForControllers); ids != "" && s.controllers() > 1 {
		block("setting", "node "+ids+": Kafka's controllers cannot authenticate each other with SCRAM",
			"change sasl.mechanism.controller.protocol under Stele first")
	}
	if ids := s.steleNodesWhere(s.advertisesWildcard); ids != "" {
		warn("setting", "node "+ids+": Kafka does not start with a listener on 0.0.0.0 that has no advertised address",
			"set advertised.listeners in the file with which Kafka starts")
	}
	if leader := s.leader(); leader != nil && s.controllers() == 1 && !s.dynamic && !s.quorumKindUnknown {
		lacksVoters := func(id int32) bool { return len(s.list(id, "controller.quorum.voters")) == 0 }
		if ids := s.steleNodesWhere(lacksVoters); ids != "" {
			warn("static-quorum", "node "+ids+": the metadata log has no voters that Kafka can read", fmt.Sprintf(
				"set controller.quorum.voters=%d@%s in the files with which Kafka starts", leader.ID, leader.Controller))
		}
	}
	s.checkMirrors(block)
	s.checkRestore(block, warn)
	if s.retentionPaused {
		block("retention-paused", "Kafka ignores the retention pause, and would delete records at once",
			"check the topics' settings, then run `stele cluster resume-retention`")
	}
	if slices.ContainsFunc(s.topics, func(t topic) bool { return t.name == events.Topic }) {
		warn("events-topic", "Kafka treats "+events.Topic+" as an ordinary topic, which subscriptions can match",
			"delete it after the migration")
	}
}

// checkRestore finds the state of a restore, which Kafka's controllers leave out of their snapshots.
func (s *snapshot) checkRestore(block, warn reporter) {
	unfinished := map[string]bool{}
	wasRestored := false
	for _, status := range s.tier {
		if status.Broker != nil && status.Broker.Incarnation > 0 {
			wasRestored = true
		}
		for _, p := range status.Partitions {
			if p.RestoredFrom != kafka.ZeroUUID {
				unfinished[p.Topic] = true
			}
		}
	}
	if names := s.topicsWhere(func(t topic) bool { return unfinished[t.name] }); names != "" {
		block("unfinished-restore", "Kafka would serve only a part of the records of "+names,
			"run `stele backup restore` again to finish the restore")
	}
	if wasRestored {
		warn("restored-cluster", "Kafka's controllers forget that this cluster has taken over its remote store, so uploads stop",
			"run `stele backup resolve` if the cluster returns to Stele")
	}
}

// checkMirrors blocks while the cluster mirrors another. Kafka ignores that state: it would stop copying and accept writes.
func (s *snapshot) checkMirrors(block reporter) {
	readOnly := map[string]bool{}
	for _, t := range s.mirrors.Topics {
		readOnly[t.Topic] = t.Promotion == nil
	}
	if names := s.topicsWhere(func(t topic) bool { return readOnly[t.name] }); names != "" {
		block("mirror", "Kafka would stop mirroring "+names+", and accept writes", "promote or delete these topics first")
	}
	for _, link := range s.mirrors.Links {
		block("mirror", "Kafka cannot run the mirror link "+link.Name, "run `stele mirror delete "+link.Name+"` first")
	}
}

// steleNodesWhere lists the matching nodes that run Stele and whose settings are known, or returns "".
func (s *snapshot) steleNodesWhere(match func(id int32) bool) string {
	var ids []int32
	for _, n := range s.nodes {
		if _, known := s.settings[n.ID]; known && n.Software == Stele && match(n.ID) {
			ids = append(ids, n.ID)
		}
	}
	if len(ids) == 0 {
		return ""
	}
	return humanize.IDs(ids)
}

func (s *snapshot) usesSCRAMForControllers(id int32) bool {
	return slices.ContainsFunc(s.list(id, "sasl.mechanism.controller.protocol"), func(mechanism string) bool {
		return strings.HasPrefix(mechanism, "SCRAM-")
	})
}

// advertisesWildcard reports whether Kafka would advertise a client listener that is bound to 0.0.0.0.
func (s *snapshot) advertisesWildcard(id int32) bool {
	return len(s.list(id, "advertised.listeners")) == 0 &&
		slices.ContainsFunc(s.list(id, "listeners"), func(listener string) bool {
			name, address, _ := strings.Cut(listener, "://")
			return strings.HasPrefix(address, "0.0.0.0:") &&
				!slices.Contains(s.list(id, "controller.listener.names"), name)
		})
}

// checkSteleSetting returns a warning if Kafka lacks the setting, or the zero Problem. def is nil for an unknown one.
func checkSteleSetting(def *config.Def, setting brokers.Setting) Problem {
	// The cluster ID is in meta.properties too.
	if def == nil || !strings.HasPrefix(def.Doc, "Stele only") || def.Name == "cluster.id" {
		return Problem{}
	}
	advice := "make sure that nothing depends on it"
	if strings.HasPrefix(def.Name, "java.security.") {
		advice = "pass it to Kafka as -D" + def.Name + " in KAFKA_OPTS"
	}
	return Problem{"setting", "Kafka ignores " + setting.Name, advice}
}
