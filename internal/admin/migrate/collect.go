package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// snapshot is the input of the rules and the planner.
type snapshot struct {
	clusterID string
	nodes     []Node // sorted by ID
	// features has the finalized levels. It is nil if they are unknown, and lacks metadata.version under ZooKeeper.
	features map[string]int16
	// newestLevel is the highest metadata.version that the queried broker supports.
	newestLevel metadata.Level
	// dynamic is set if Kafka would read the voters from the metadata log (kraft.version 1).
	dynamic bool
	// quorumKindUnknown is set if dynamic could not be determined. missing then says so, if it matters.
	quorumKindUnknown bool
	settings          map[int32][]brokers.Setting
	topics            []topic
	size              stateSize
	// tier and mirrors are collected only for the way back.
	tier    map[int32]extension.TierStatus
	mirrors mirror.Mirrors
	// retentionPaused is set during the pause that follows a restore or a quorum recovery.
	retentionPaused bool
	// missing lists what could not be collected.
	missing        []string
	decommissioned []int32 // see Options
}

type topic struct {
	name     string
	replicas int // of its partition with the fewest
	minISR   int
	tiered   bool
}

func (s *snapshot) node(id int32) *Node {
	at, found := slices.BinarySearchFunc(s.nodes, id, func(n Node, id int32) int { return cmp.Compare(n.ID, id) })
	if !found {
		s.nodes = slices.Insert(s.nodes, at, Node{ID: id, Software: Unknown})
	}
	return &s.nodes[at]
}

// leader returns the active controller, or nil.
func (s *snapshot) leader() *Node {
	if at := slices.IndexFunc(s.nodes, func(n Node) bool { return n.Leader }); at >= 0 {
		return &s.nodes[at]
	}
	return nil
}

func (s *snapshot) note(what string, err error) {
	if err != nil {
		s.missing = append(s.missing, what+": "+strings.ReplaceAll(err.Error(), "\n", "; "))
	}
}

func collect(ctx context.Context, client *kgo.Client, access brokers.ControllerAccess, o Options) (*snapshot, error) {
	timeout := o.Timeout
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	d, err := admin.Connect(ctx, client, timeout/5)
	if err != nil {
		return nil, err
	}
	defer d.Close()
	s := &snapshot{clusterID: d.ClusterID, decommissioned: o.Decommissioned}
	// A node that hangs must leave time for the later queries.
	brief := func() context.Context {
		limited, stop := context.WithTimeout(ctx, timeout/4)
		context.AfterFunc(ctx, stop)
		return limited
	}
	probes := d.Probe(brief())
	for _, p := range probes {
		n := s.node(p.Broker.Broker)
		n.Broker = true
		if p.Status != nil {
			n.Software = Stele
			s.retentionPaused = s.retentionPaused || p.Status.RetentionPausedUntil > 0
		} else if p.Failure == nil {
			n.Software = Kafka
		}
	}
	s.settings, err = brokers.QuerySettings(ctx, d)
	s.note("cannot read the brokers' settings", err)
	s.readTopics(ctx, d)
	s.readFeatures(ctx, d)
	if o.To == Kafka {
		s.tier, _ = d.Tier(brief()) // a Kafka broker has no status, and a broker that is down is reported as such
	}
	q, err := brokers.QueryQuorum(brief(), d)
	if s.note("no active controller responds", err); err != nil {
		return s, nil
	}
	s.readControllers(brief, access, q)
	if o.To == Stele {
		s.readStateSize(brief(), d)
	} else {
		s.readMirrors(brief(), client)
	}
	if s.node(q.LeaderID).Software == Stele {
		s.readSteleQuorumKind(probes, o.To)
	} else { // Kafka's leader knows directory IDs only in a dynamic quorum
		s.dynamic = len(q.CurrentVoters) > 0 && q.CurrentVoters[0].ReplicaDirectoryID != [16]byte{}
	}
	return s, nil
}

// readSteleQuorumKind sets dynamic for a quorum that Stele leads. Stele changes voters at either kraft.version and
// reports a level that Kafka would not see, so the evidence must come from the log's control records.
func (s *snapshot) readSteleQuorumKind(probes []admin.Probe, to Software) {
	onlyKafka := len(probes) > 0
	for _, p := range probes {
		if p.Status != nil && !p.Status.Denied {
			s.dynamic = p.Status.KRaftVersion > 0
			return
		}
		onlyKafka = onlyKafka && p.Status == nil && p.Failure == nil
	}
	if onlyKafka && s.features != nil { // a Kafka broker takes this level from the control records
		s.dynamic = s.features[metadata.FeatureKRaftVersion] > 0
		return
	}
	s.quorumKindUnknown = true
	if to == Kafka {
		s.note("cannot tell whether Kafka can take over the quorum",
			errors.New("a broker does not respond, or this user lacks DESCRIBE on the cluster"))
	}
}

func (s *snapshot) readMirrors(ctx context.Context, client *kgo.Client) {
	if !slices.ContainsFunc(s.nodes, func(n Node) bool { return n.Broker && n.Software == Stele }) {
		return
	}
	mirrors, err := mirror.Describe(ctx, client, extension.MirrorQuery{})
	s.mirrors = mirrors
	if !errors.Is(err, admin.ErrNotSupported) {
		s.note("cannot list the mirror links", err)
	}
}

func (s *snapshot) readFeatures(ctx context.Context, d *admin.Direct) {
	resp, err := d.Features(ctx)
	if s.note("cannot read the feature levels", err); err != nil {
		return
	}
	s.features = map[string]int16{}
	for _, f := range resp.FinalizedFeatures {
		s.features[f.Name] = f.MaxVersionLevel
	}
	for _, f := range resp.SupportedFeatures {
		if f.Name == metadata.FeatureMetadataVersion {
			s.newestLevel = metadata.Level(f.MaxVersion)
		}
	}
}

func (s *snapshot) readTopics(ctx context.Context, d *admin.Direct) {
	var names []string
	for _, t := range d.Topics {
		names = append(names, *t.Topic)
	}
	configs, err := d.TopicConfigs(ctx, names, "min.insync.replicas", "remote.storage.enable")
	s.note("cannot read the topics' settings", err)
	for _, t := range d.Topics {
		one := topic{name: *t.Topic, tiered: isTrue(configs[*t.Topic]["remote.storage.enable"])}
		one.minISR, _ = strconv.Atoi(configs[one.name]["min.insync.replicas"]) // 0 if unknown
		for i, p := range t.Partitions {
			if i == 0 || len(p.Replicas) < one.replicas {
				one.replicas = len(p.Replicas)
			}
		}
		if len(t.Partitions) > 0 {
			s.topics = append(s.topics, one)
		}
	}
}

// readControllers adds the voters, and the other controllers that are registered.
func (s *snapshot) readControllers(brief func() context.Context, access brokers.ControllerAccess, q *brokers.Quorum) {
	addresses := s.configuredVoters()
	registered, err := access.Registered(brief(), cmp.Or(q.Address(q.LeaderID), addresses[q.LeaderID]))
	if metadata.Level(s.features[metadata.FeatureMetadataVersion]) >= metadata.LevelControllerRecords {
		s.note("cannot query the active controller at its controller listener", err)
	}
	maps.Copy(addresses, registered)
	for _, v := range q.CurrentVoters {
		n := s.node(v.ReplicaID)
		n.Voter, n.Leader = true, v.ReplicaID == q.LeaderID
		addresses[n.ID] = cmp.Or(q.Address(n.ID), addresses[n.ID])
	}
	type result struct {
		probe                 brokers.ControllerProbe
		settings              []brokers.Setting
		probeErr, settingsErr error
	}
	ids := slices.Sorted(maps.Keys(addresses))
	results := make([]result, len(ids))
	var all sync.WaitGroup
	ctx := brief()
	for i, id := range ids {
		all.Go(func() {
			r := &results[i]
			// Stele has accepted its settings, and a Stele controller without a vote cannot describe them.
			r.probe, r.probeErr = access.Probe(ctx, addresses[id])
			if r.probe.Kafka {
				r.settings, r.settingsErr = brokers.RequestSettings(ctx, access.At(addresses[id]), id)
			}
		})
	}
	all.Wait()
	for i, id := range ids {
		r := results[i]
		known := slices.ContainsFunc(s.nodes, func(n Node) bool {
			return n.ID == id && (n.Voter || n.Software == Unknown)
		})
		if r.probeErr != nil && !known && slices.Contains(s.decommissioned, id) {
			continue // the registration of a decommissioned controller
		}
		n := s.node(id)
		if n.Broker && n.Software != Unknown && !s.hasControllerRole(id) && !n.Voter {
			continue
		}
		switch n.Controller = addresses[id]; {
		case r.probeErr != nil && (n.Leader || n.Software != Unknown):
			s.note(fmt.Sprintf("cannot reach controller %d at %s", id, n.Controller), r.probeErr)
		case r.probeErr != nil:
		case n.Broker && n.Software == Unknown:
			s.note(fmt.Sprint("node ", id), errors.New("its controller responds, but not its broker"))
		case r.probe.Kafka:
			n.Software = Kafka
			if !n.Broker {
				s.settings[id] = r.settings
				s.note(fmt.Sprint("cannot read the settings of controller ", id), r.settingsErr)
			}
		default:
			n.Software = Stele
		}
	}
}

func isTrue(value string) bool { return strings.EqualFold(strings.TrimSpace(value), "true") }

// controllers counts the nodes with the controller role.
func (s *snapshot) controllers() (count int) {
	for _, n := range s.nodes {
		if n.Controller != "" {
			count++
		}
	}
	return count
}

// list returns the entries of a node's list setting.
func (s *snapshot) list(node int32, name string) []string {
	for _, setting := range s.settings[node] {
		if setting.Name == name && setting.Value != nil {
			return config.SplitList(*setting.Value)
		}
	}
	return nil
}

func (s *snapshot) hasControllerRole(node int32) bool {
	return slices.Contains(s.list(node, "process.roles"), "controller")
}

// configuredVoters returns the addresses in any node's controller.quorum.voters.
func (s *snapshot) configuredVoters() map[int32]string {
	addresses := map[int32]string{}
	for _, n := range s.nodes {
		for _, entry := range s.list(n.ID, "controller.quorum.voters") {
			text, addr, _ := strings.Cut(entry, "@")
			if id, err := strconv.ParseInt(text, 10, 32); err == nil {
				addresses[int32(id)] = addr
			}
		}
	}
	return addresses
}
