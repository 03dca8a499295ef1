package rules

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
)

// A risk makes a cluster unfit for production although nothing is failing: strangers can use the cluster, or one failure
// would stop it. Risks follow from how the cluster was set up, so they open no incident and notify nobody.

// Values of Finding.Check in Report.Risks.
const (
	OpenListener        = "open-listener"
	UnencryptedListener = "unencrypted-listener"
	NoAuthorizer        = "no-authorizer"
	AnonymousSuperUser  = "anonymous-super-user"
	OpenWithoutACL      = "open-without-acl"
	OpenACL             = "open-acl"
	TooFewVoters        = "too-few-voters"
	NodeLoss            = "node-loss"
	RackLoss            = "rack-loss"
	UnsyncedReplica     = "unsynced-replica"
	LowMinISR           = "low-min-isr"
	UncleanAllowed      = "unclean-election-allowed"
)

// redundancy is the number of voters, replicas or racks with which two remain after one failure.
const redundancy = 3

// These parts of advice lead to the guides.
const (
	howToGrow   = "to add nodes, see " + DocsURL + "how-to/deploy/, or " + DocsURL + "how-to/grow/ for a cluster without logins"
	howToSecure = DocsURL + "how-to/secure/ has the steps, which need no downtime"
)

// addRisks completes a report with the risks.
func (s *Snapshot) addRisks(r *Report) {
	r.Risks = []Finding{}
	isExempt := s.isForDevelopment() && !s.Options.Production
	if isExempt || s.Options.IsGate() {
		return
	}
	risks := slices.Concat(s.securityRisks(), s.openACLRisk(), s.voterRisk(), s.nodeLossRisk(), s.rackLossRisk(), s.unsyncedRisk(),
		s.minISRRisk(), s.uncleanElectionRisk())
	for i := range risks {
		risks[i].Severity = Warning
	}
	identify(risks)
	r.Risks, r.AcknowledgedRisks = s.setAside(risks)
	for i := range r.Risks {
		r.Risks[i].bound()
	}
	if s.Options.Production {
		r.NotSetUp = s.notSetUp(r)
	}
	if hidden := s.brokersHidingSecurity(); len(hidden) > 0 && s.Options.Production {
		r.Unchecked = append(r.Unchecked, Unchecked{
			Subject: "the security settings of " + admin.NameBrokers(hidden),
			Reason:  "this needs a running broker and DESCRIBE_CONFIGS on the cluster, and Apache Kafka hides some of them",
		})
	}
}

// notSetUp returns the value of Report.NotSetUp.
func (s *Snapshot) notSetUp(r *Report) (missing []string) {
	if r.Backup == nil {
		missing = append(missing, "backup")
	}
	if s.Watch != nil && len(s.Watch.Receivers) == 0 {
		missing = append(missing, "receiver of notifications")
	}
	return missing
}

func (s *Snapshot) voters() (ids []int32) {
	if s.Quorum != nil {
		for _, voter := range s.Quorum.CurrentVoters {
			ids = append(ids, voter.ReplicaID)
		}
	}
	return ids
}

func (s *Snapshot) voterRisk() []Finding {
	voters := s.voters()
	f := Finding{
		Check: TooFewVoters, Nodes: voters,
		Advice: "run three nodes with the controller role, and make each a voter with `stele quorum add`; " + howToGrow,
	}
	switch {
	case len(voters) == 2:
		f.Summary = "the quorum has two voters and needs both, so no leader can be elected while either is down: with one of these " +
			"two controllers down, the cluster cannot replace a failed broker"
	case len(voters) == 1 && len(s.Brokers) > 1: // nodeLossRisk reports a single node
		f.Summary = fmt.Sprintf("node %d is the only voter, so no leader can be elected while it is down", voters[0])
	default:
		return nil
	}
	return []Finding{f}
}

// spareReplicas returns how many replicas a partition can lose and still accept writes with acks=all. The minimum that
// applies is at most the replication factor (KIP-966).
func (s *Snapshot) spareReplicas(p PartitionState) int {
	minISR := max(1, int(s.setting(p.ID.Topic, "min.insync.replicas")))
	return max(0, len(p.Replicas)-minISR)
}

// topicsAtRisk returns the topics that have a matching partition, each with only those partitions, and adds the
// partitions to f. It leaves out the events topic, on which no application depends.
func (s *Snapshot) topicsAtRisk(f *Finding, matches func(PartitionState) bool) (topics []topicLayout) {
	for _, t := range s.topics() {
		atRisk := topicLayout{name: t.name}
		for _, p := range t.partitions {
			if t.name != kafka.EventTopic && matches(p) {
				atRisk.partitions = append(atRisk.partitions, p)
				f.Partitions = append(f.Partitions, p.ID)
			}
		}
		if len(atRisk.partitions) > 0 {
			topics = append(topics, atRisk)
		}
	}
	return topics
}

func namesOfTopics(topics []topicLayout) (names []string) {
	for _, t := range topics {
		names = append(names, t.name)
	}
	return names
}

func (s *Snapshot) nodeLossRisk() []Finding {
	f := Finding{Check: NodeLoss, Advice: "grow the cluster to three nodes, with three replicas and min.insync.replicas=2; " + howToGrow}
	if len(s.Brokers) == 1 {
		f.Summary = "the cluster has one broker, so every topic stops when that broker does"
		return []Finding{f}
	}
	topics := s.topicsAtRisk(&f, func(p PartitionState) bool { return s.spareReplicas(p) == 0 })
	if len(topics) == 0 {
		return nil
	}
	f.Summary = subject(namesOfTopics(topics), "stops", "stop") + " accepting writes when one broker is down"
	var needReplicas []string
	for _, t := range topics {
		line := t.name + ": " + humanize.Plural(t.factor(), "replica")
		minISR := s.setting(t.name, "min.insync.replicas")
		if minISR > 1 {
			line += fmt.Sprint(", min.insync.replicas=", minISR)
		}
		f.Evidence = append(f.Evidence, line)
		if minISR < redundancy {
			needReplicas = append(needReplicas, t.name)
		}
	}
	switch {
	case len(s.Brokers) < redundancy:
	case len(needReplicas) == 0:
		f.Advice = "give each topic more replicas than its min.insync.replicas, usually 3 and 2: add replicas with " +
			"`stele topic alter TOPIC --replication-factor 3`, or lower the setting with `stele config set`"
	default:
		f.Advice = "check that default.replication.factor is 3 for future topics, and give the existing ones three replicas, " +
			"and then min.insync.replicas=2"
		f.repairEach(needReplicas, func(topic string) string {
			return "stele topic alter --replication-factor 3 " + operand(topic)
		})
	}
	return []Finding{f}
}

// rackLossRisk reports what survives the loss of any node, but not that of a rack. Nodes without a rack count as apart.
func (s *Snapshot) rackLossRisk() []Finding {
	racks := map[string][]int32{}
	for _, b := range s.Brokers {
		if b.Rack != "" {
			racks[b.Rack] = append(racks[b.Rack], b.Broker.Broker)
		}
	}
	f := Finding{Check: RackLoss}
	var fatal []string
	for _, rack := range slices.Sorted(maps.Keys(racks)) {
		losesTooMany := func(nodes []int32, spare int) bool {
			inRack := slices.DeleteFunc(slices.Clone(nodes), func(id int32) bool { return !slices.Contains(racks[rack], id) })
			return spare > 0 && len(inRack) > spare
		}
		voters := s.voters()
		stopsQuorum := losesTooMany(voters, (len(voters)-1)/2)
		if stopsQuorum {
			f.Evidence = append(f.Evidence, fmt.Sprintf("without rack %s, the voters have no majority: too few controllers "+
				"remain to run the cluster", rack))
		}
		topics := s.topicsAtRisk(&f, func(p PartitionState) bool { return losesTooMany(p.Replicas, s.spareReplicas(p)) })
		if len(topics) > 0 {
			f.Evidence = append(f.Evidence, fmt.Sprintf("without rack %s, too few replicas remain for %s", rack,
				topicList(namesOfTopics(topics))))
		}
		if stopsQuorum || len(topics) > 0 {
			fatal = append(fatal, rack)
			f.Nodes = append(f.Nodes, racks[rack]...)
		}
	}
	f.Summary = fmt.Sprintf("the loss of rack %s would stop writes", humanize.FirstNames(fatal, " or ", maxEvidence))
	f.Advice = "keep each voting controller in another rack, and spread the replicas with `stele partition reassign plan --balance`"
	if len(racks) < redundancy {
		f.Advice = fmt.Sprintf("the brokers are in %s: spread them and the controllers over three (racks or "+
			"availability zones), and set broker.rack on each node to the name of its own",
			humanize.Plural(len(racks), "rack"))
	}
	return f.ifAnyNode()
}

func (s *Snapshot) unsyncedRisk() []Finding {
	f := Finding{Check: UnsyncedReplica}
	topics := s.topicsAtRisk(&f, func(p PartitionState) bool {
		return len(p.Replicas) == 1 && s.setting(p.ID.Topic, "flush.messages") > 1
	})
	if len(topics) == 0 {
		return nil
	}
	names := namesOfTopics(topics)
	f.Summary = subject(names, "has", "have") + " one replica and no synced writes, so a power cut loses acknowledged records"
	if len(names) > 1 {
		f.Evidence = []string{topicList(names)}
	}
	if s.syncsByDefault() {
		f.Advice = "add replicas, or remove the topic's own flush.messages, which overrides the synced writes of the brokers"
		return []Finding{f}
	}
	f.Advice = "add replicas, or let the brokers sync every write to the disk, which makes writes slower"
	f.Fix = "stele config set --all-brokers log.flush.interval.messages=1"
	return []Finding{f}
}

// syncsByDefault reports whether the brokers sync every write. It judges by those that reveal their settings, so the result
// stays the same while a broker is down.
func (s *Snapshot) syncsByDefault() bool {
	syncing := s.brokersWhere("log.flush.interval.messages", func(value string) bool { return value == "1" })
	return len(syncing) > 0 && len(syncing) == len(s.BrokerSettings)
}

func (s *Snapshot) minISRRisk() []Finding {
	f := Finding{
		Check: LowMinISR,
		Advice: "once the topics have three replicas, run `stele config set --all-brokers min.insync.replicas=2`, and raise the " +
			"setting of each topic that has its own",
	}
	return s.replicatedTopicsWith(f, "min.insync.replicas", "1", "an acknowledged record may be on only one disk")
}

func (s *Snapshot) uncleanElectionRisk() []Finding {
	f := Finding{
		Check: UncleanAllowed,
		Advice: "run `stele config set --all-brokers unclean.leader.election.enable=false`, and turn off the setting of each " +
			"topic that has its own",
	}
	return s.replicatedTopicsWith(f, "unclean.leader.election.enable", "true", "a failure can lose acknowledged records")
}

// replicatedTopicsWith completes f for the topics that have several replicas and a setting with the given value. It returns
// nil if there are none.
func (s *Snapshot) replicatedTopicsWith(f Finding, setting, value, effect string) []Finding {
	names := namesOfTopics(s.topicsAtRisk(&f, func(p PartitionState) bool {
		return len(p.Replicas) > 1 && strings.EqualFold(s.Configs[p.ID.Topic][setting], value)
	}))
	if len(names) == 0 {
		return nil
	}
	f.Summary = fmt.Sprintf("%s %s=%s, so %s", subject(names, "has", "have"), setting, value, effect)
	if len(names) > 1 {
		f.Evidence = []string{topicList(names)}
	}
	return []Finding{f}
}
