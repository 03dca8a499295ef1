package cli

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/admin/migrate"
	"github.com/stelelog/stele/internal/admin/reassign"
	"github.com/stelelog/stele/internal/admin/restore"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/admin/transactions"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/election"
	"github.com/stelelog/stele/internal/control/quorumrecovery"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// reportCase prints fixed data as the command in line would.
type reportCase struct {
	line, situation string
	print           func(e *env) error
}

// maxReportLines is the most that a report may print without --verbose, however large the cluster.
const maxReportLines = 40

func recordReports(t *testing.T, all transcripts) {
	// The clock of a bubble stands still, so times and ages are the same in each run.
	synctest.Test(t, func(t *testing.T) {
		for _, c := range slices.Concat(topicCases(), groupCases(), clusterCases(), partitionCases(), tierCases(),
			recoveryCases(), brokerCases(), balancerCases(), mirrorCases()) {
			var out bytes.Buffer
			e := &env{out: &out, err: &out, verbose: strings.Contains(c.line, "--verbose")}
			if err := c.print(e); err != nil {
				fmt.Fprintln(&out, "stele:", err)
			}
			if lines := strings.Count(out.String(), "\n"); lines > maxReportLines && !e.verbose {
				t.Errorf("stele %s (%s) prints %d lines, want at most %d", c.line, c.situation, lines, maxReportLines)
			}
			all.add(t, c.line, c.situation, out.String())
		}
	})
}

// each returns one item for each of n partitions or brokers.
func each[T any](n int32, item func(i int32) T) (items []T) {
	for i := range n {
		items = append(items, item(i))
	}
	return items
}

func ago(d time.Duration) int64 { return time.Now().Add(-d).UnixMilli() }

// sampleTopic has three replicas on the brokers 1 to 3. fault, unless nil, changes each partition.
func sampleTopic(name string, partitions int32, fault func(*topics.Partition)) topics.Topic {
	return topics.Topic{
		Topic: name, TopicID: "D5C6Y4AvTNmjEPSaBepjYg", MinISR: 2,
		Durability: "acknowledged with acks=all = in the page cache of every in-sync replica, at least 2 of 3",
		Partitions: each(partitions, func(i int32) topics.Partition {
			replicas := []int32{1 + i%3, 1 + (i+1)%3, 1 + (i+2)%3}
			p := topics.Partition{
				Partition: i, Leader: replicas[0], Replicas: replicas, ISR: slices.Clone(replicas), HighWatermark: 1500,
			}
			if fault != nil {
				fault(&p)
			}
			return p
		}),
	}
}

func stopBroker3(p *topics.Partition) {
	p.ISR = slices.DeleteFunc(p.ISR, func(id int32) bool { return id == 3 })
	p.Leader, p.Offline = p.ISR[0], []int32{3}
}

// loseLeaders leaves every nth partition without a leader.
func loseLeaders(n int32) func(*topics.Partition) {
	return func(p *topics.Partition) {
		if p.Partition%n != 0 {
			return
		}
		*p = topics.Partition{
			Partition: p.Partition, Leader: -1, LeaderEpoch: 1, Replicas: p.Replicas, ELR: []int32{3}, Offline: []int32{3},
			LogStartOffset: -1, HighWatermark: -1, Error: "LEADER_NOT_AVAILABLE",
			Recovery: &election.Status{
				WaitingFor: []int32{3}, Replicas: []election.Replica{{Broker: 3, Summary: "has not reported"}},
				Advice: "Start broker 3 with the original log directories.",
			},
		}
	}
}

func topicCases() []reportCase {
	show := func(filtered bool, views ...topics.Topic) func(*env) error {
		return func(e *env) error { return e.showTopics(views, filtered) }
	}
	many := each(30, func(i int32) topics.Topic { return sampleTopic(fmt.Sprintf("topic%02d", i), 2, stopBroker3) })
	many = append([]topics.Topic{sampleTopic("big", 200, stopBroker3), sampleTopic("solo", 30, loseLeaders(10))}, many...)
	producers := each(400, func(i int32) transactions.Producer {
		p := transactions.Producer{
			Partition: i / 2, ProducerID: int64(4000 + i%2), LastTimestamp: ago(time.Minute), CoordinatorEpoch: -1,
			TxnStartOffset: -1,
		}
		if i == 7 {
			p.TxnStartOffset = 81244
		}
		return p
	})
	showProducers := func(producers []transactions.Producer) func(*env) error {
		return func(e *env) error {
			return e.showProducers(transactions.TopicProducers{Topic: "big", Producers: producers})
		}
	}
	return []reportCase{
		{"topic describe big", "200 healthy partitions", show(false, sampleTopic("big", 200, nil))},
		{"topic describe big", "broker 3 is stopped", show(false, sampleTopic("big", 200, stopBroker3))},
		{"topic describe big", "a few partitions have no leader", show(false, sampleTopic("big", 200, loseLeaders(70)))},
		{"topic describe big", "many partitions have no leader", show(false, sampleTopic("big", 200, loseLeaders(2)))},
		{"topic describe", "32 topics; broker 3 is stopped", show(false, many...)},
		{"topic describe --at-min-isr-partitions", "healthy partitions match", show(true, sampleTopic("big", 200, nil))},
		{"topic describe --unavailable-partitions", "nothing matches", show(true)},
		{"topic describe big --verbose", "more than a screenful", show(false, sampleTopic("big", screenful+1, nil))},
		{"topic producers big", "two producers write to 200 partitions", showProducers(producers)},
		{"topic producers big --partition 3", "one partition", showProducers(producers[6:8])},
	}
}

func groupCases() []reportCase {
	group := groups.Group{Group: "billing", State: "Stable", Protocol: "range", Coordinator: 2}
	group.Members = each(2, func(i int32) groups.GroupMember {
		return groups.GroupMember{
			MemberID: fmt.Sprint("biller-", i), ClientID: "biller", Host: "/10.0.0.17",
			Assigned: map[string][]int32{"big": each(100, func(p int32) int32 { return 100*i + p })},
		}
	})
	group.Offsets = each(200, func(i int32) groups.GroupOffset {
		o := groups.GroupOffset{Topic: "big", Partition: i, HighWatermark: 1500, MemberID: fmt.Sprint("biller-", i/100)}
		o.Lag = int64(i % 4)
		if i == 117 {
			o.Lag = 1495
		}
		o.CommittedOffset = o.HighWatermark - o.Lag
		if i >= 198 {
			o.HighWatermark, o.Lag = -1, -1
		}
		return o
	})
	changes := each(200, func(i int32) groups.OffsetChange {
		return groups.OffsetChange{Topic: "big", Partition: i, From: 900 + 50*int64(i%4), To: 1000}
	})
	txn := transactions.Transaction{
		ID: "billing-1", State: "Ongoing", ProducerID: 4001, ProducerEpoch: 17, TimeoutMs: 900_000, AgeMs: 130_000,
		Coordinator: 1, ClientID: "biller", ClientHost: "/10.0.0.17",
		Partitions: map[string][]int32{"big": each(200, func(i int32) int32 { return i }), "orders": {0, 2}},
	}
	open := each(200, func(i int32) transactions.OpenTransaction {
		if i == 150 {
			return transactions.OpenTransaction{Topic: "big", Partition: i, ProducerID: 77, AgeMs: 3 * 86_400_000, Hanging: true}
		}
		return transactions.OpenTransaction{
			Topic: "big", Partition: i, StartOffset: 1400, ProducerID: txn.ProducerID, AgeMs: txn.AgeMs, ID: txn.ID,
			State: txn.State, ClientID: txn.ClientID, ClientHost: txn.ClientHost,
		}
	})
	return []reportCase{
		{"group describe billing", "200 partitions; one is far behind, and two have no leader",
			func(e *env) error { return e.showGroup(group) }},
		{"group reset-offsets billing --topic big --to 1000", "200 partitions",
			func(e *env) error { return e.showReset("billing", changes, false) }},
		{"txn describe billing-1", "open in 202 partitions", func(e *env) error { return e.showTxn(txn) }},
		{"txn find-hanging --all", "one of 200 hangs", func(e *env) error { return e.showOpenTransactions(open, true) }},
	}
}

func sampleCluster() brokers.Cluster {
	return brokers.Cluster{
		ClusterID: "production", QuorumLeader: 1, QuorumEpoch: 4, HighWatermark: 805, Topics: 32, Partitions: 290,
		Features: []brokers.Feature{{Name: "metadata.version", Level: 33, Min: 7, Max: 33}},
		Brokers: each(3, func(i int32) admin.Broker {
			return admin.Broker{Broker: i + 1, Host: fmt.Sprint("10.0.0.", i+1), Port: 9092}
		}),
		Quorum: each(3, func(i int32) brokers.QuorumMember {
			return brokers.QuorumMember{
				Node: i + 1, Role: []string{"leader", "voter", "voter"}[i], LogEndOffset: 805,
				LastFetch: humanize.Timestamp(ago(0)),
			}
		}),
		LogDirs: each(3, func(i int32) brokers.LogDir {
			return brokers.LogDir{
				Broker: i + 1, Dir: "/var/lib/stele", State: "online", Total: 270_553_174_016, Usable: 59_837_440_000,
				Size: 198_000_099_038, Replicas: []brokers.Replica{{Topic: "orders", Size: 198_000_099_038}},
			}
		}),
	}
}

func clusterCases() []reportCase {
	healthy, degraded, headless := sampleCluster(), sampleCluster(), sampleCluster()
	degraded.Brokers[2].Fenced = true
	degraded.Quorum[2].LastFetch = humanize.Timestamp(ago(time.Minute))
	degraded.Leaderless, degraded.UnderISR = 10, 270
	degraded.LeaderlessNames = each(10, func(i int32) string { return fmt.Sprint("solo-", 3*i) })
	degraded.LogDirs = degraded.LogDirs[:2]
	degraded.LogDirs[1].DiskSpace = &extension.DiskSpace{
		Level: "filling", BytesPerSec: 11_000_000, SecondsLeft: new(int64(5430)),
		Growing: []extension.TopicGrowth{{Topic: "orders", BytesPerSec: 11_000_000}},
	}
	headless.QuorumLeader, headless.QuorumEpoch, headless.HighWatermark = -1, -1, -1
	headless.Quorum = each(3, func(i int32) brokers.QuorumMember {
		return brokers.QuorumMember{
			Node: i + 1, Role: []string{"reachable", "missing", "missing"}[i], LogEndOffset: -1, Lag: -1,
		}
	})
	loads := []*brokers.BrokerLoad{
		{Broker: degraded.Brokers[0], Leads: 145, Replicas: 270},
		{Broker: degraded.Brokers[1], Leads: 135, Replicas: 270},
		{Broker: degraded.Brokers[2], Replicas: 270, OutOfSync: 270},
	}
	const faults = "broker 3 is stopped, and a disk is filling"
	return []reportCase{
		{"cluster describe", "three healthy nodes", func(e *env) error { return e.showCluster(healthy) }},
		{"cluster describe", faults, func(e *env) error { return e.showCluster(degraded) }},
		{"cluster describe", "two of three controllers are stopped", func(e *env) error { return e.showCluster(headless) }},
		{"broker list", faults, func(e *env) error { return e.showBrokers(loads) }},
		{"quorum status", faults, func(e *env) error { return e.showQuorum(degraded) }},
		{"cluster log-dirs", faults, func(e *env) error { return e.showLogDirs(degraded.LogDirs, false) }},
		{"cluster log-dirs --replicas", faults, func(e *env) error { return e.showLogDirs(degraded.LogDirs, true) }},
	}
}

// samplePlan moves the replicas of n partitions off broker 3. The first done of them have finished.
func samplePlan(n, done int32) reassign.PlanStatus {
	const size = 24_100_000
	before := reassign.BrokerShare{Replicas: int(n), Bytes: int64(n) * size}
	return reassign.PlanStatus{
		Done: int(done), ToCopy: int64(n-done) * size, Throttle: 3_000_000, Seconds: int64(n-done) * 8,
		Brokers: []*reassign.BrokerEffect{
			{Broker: 3, Before: before, Sends: before.Bytes}, {Broker: 4, After: before, Receives: before.Bytes},
		},
		Partitions: each(n, func(i int32) reassign.MoveStatus {
			move := reassign.Move{Topic: "big", Partition: i, Before: []int32{3, 1}, Replicas: []int32{4, 1}}
			switch {
			case i < done:
				return reassign.MoveStatus{Move: move, State: "done", Size: size}
			case done == 0:
				return reassign.MoveStatus{Move: move, State: "not started", Size: size, ToCopy: size}
			}
			return reassign.MoveStatus{Move: move, State: "copying", Size: size, ToCopy: size}
		}),
	}
}

func partitionCases() []reportCase {
	progress := func(n, done int32) func(*env) error {
		return func(e *env) error { return e.showProgress(samplePlan(n, done)) }
	}
	elections := each(200, func(i int32) topics.ElectionResult {
		outcome := []string{"elected", "elected", "PREFERRED_LEADER_NOT_AVAILABLE"}[i%3]
		return topics.ElectionResult{Topic: "big", Partition: i, Outcome: outcome}
	})
	unclean := each(200, func(i int32) uncleanElection {
		return uncleanElection{LeaderlessPartition: topics.LeaderlessPartition{
			Topic: "big", Partition: i, WaitingFor: []int32{3},
			Forced: election.Forced{Risk: election.RiskOutOfSync, Leader: 1, LostFrom: int64(1000 + i)},
		}}
	})
	now := time.Now()
	shrunk := each(200, func(i int32) *events.Event {
		return &events.Event{
			Time: now, Node: 1, Kind: "isr", Message: "ISR shrunk", Topic: "big", Partition: i, Actor: "node 1",
			Cause: "broker 3 is shutting down", Details: map[string]string{"to": "[1 2]"},
		}
	})
	other := *shrunk[0]
	other.Topic, other.Cause = "orders", "broker 2 fell behind"
	history := &topics.PartitionHistory{
		Topic: "big", Leader: 1, Replicas: []int32{1, 2, 3}, ISR: []int32{1, 2}, Events: shrunk[:1],
		Epochs: []topics.LeaderEpoch{
			{EndOffset: 1500, FirstRecord: &now, Leader: 1, Elected: &now, Cause: "the partition was created"},
		},
	}
	return []reportCase{
		{"partition elect --all", "broker 3 is stopped", func(e *env) error { return e.showElections(elections) }},
		{"partition elect --unclean --all --dry-run", "200 partitions have no leader",
			func(e *env) error { return e.showUncleanElections(unclean, true) }},
		{"partition history big 0", "broker 3 is stopped", func(e *env) error { return e.showHistory(history) }},
		{"events", "one event in 200 partitions, and another in one",
			func(e *env) error { return e.showEvents("", mergePartitionEvents(append(shrunk, &other))) }},
		{"partition reassign plan --drain 3", "two partitions", func(e *env) error { return e.showPlan(samplePlan(2, 0)) }},
		{"partition reassign plan --drain 3", "200 partitions", func(e *env) error { return e.showPlan(samplePlan(200, 0)) }},
		{"partition reassign list", "200 partitions", progress(200, 120)},
		{"partition reassign execute drain.json", "200 partitions, before the closing line", progress(200, 200)},
		{"partition reassign undo drain.json", "two partitions, before the closing line", progress(2, 2)},
		{"partition reassign pause drain.json", "200 partitions, before the closing line", progress(200, 1)},
		{"partition reassign cancel drain.json", "200 partitions, before the closing line", progress(200, 0)},
		{"partition reassign verify drain.json", "one of 200 moves has not finished", progress(200, 199)},
	}
}

// backedUpStatus has 200 partitions with an interval of five minutes. The backup is behind by lag.
func backedUpStatus(lag time.Duration) backup.TierStatus {
	status := backup.TierStatus{
		Brokers: []backup.TierBroker{{Broker: 1, TierBroker: extension.TierBroker{
			Enabled: true, URL: "s3://archive/kafka", RecoveryPoint: ago(lag), BackupIntervalMs: 300_000,
		}}},
		Partitions: each(200, func(i int32) extension.TierPartition {
			return extension.TierPartition{
				Topic: "big", Partition: i, BackedUp: true, RemoteEnd: 1000, HighWatermark: 1500, RemoteBytes: 2_000_000,
				RecoveryPoint: ago(lag),
			}
		}),
	}
	if lag > 5*time.Minute {
		status.Brokers[0].Overdue, status.Brokers[0].Obstacle = true, "broker 1 has not uploaded big-17"
		status.Partitions[17].Overdue = true
	}
	return status
}

// weekOfPoints has a point every four minutes. One has a name, and the last two are incomplete.
func weekOfPoints() backupHistory {
	const count, week = 2520, 604_800_000
	points := each(count, func(i int32) tier.PointInfo {
		at := ago(time.Duration(count-i) * 4 * time.Minute)
		return tier.PointInfo{ID: fmt.Sprint("0-", i+1), Time: at, UnchangedUntil: at, Complete: i < count-2, Topics: 2}
	})
	points[2000].Name = "before-release-42"
	points[count-1].UnchangedUntil = ago(time.Second)
	return backupHistory{points, []topicUsage{
		{Topic: "orders", RetentionMs: week, CurrentBytes: 4e9, HistoryBytes: 3e9, Objects: 15_000},
		{Topic: "clicks", Deleted: true, RetentionMs: week / 7, HistoryBytes: 5e8, Objects: 400},
	}}
}

func tierCases() []reportCase {
	status := backup.TierStatus{
		Brokers: each(3, func(i int32) backup.TierBroker {
			return backup.TierBroker{Broker: i + 1, TierBroker: extension.TierBroker{
				Enabled: true, URL: "s3://archive/kafka", RecoveryPoint: ago(20 * time.Second),
			}}
		}),
		Partitions: each(200, func(i int32) extension.TierPartition {
			return extension.TierPartition{
				Topic: "big", Partition: i, Tiered: true, RemoteEnd: 1000, LocalStart: 900, HighWatermark: 1500,
				RemoteBytes: 2_000_000_000, LagBytes: 1_000_000, OldestPending: ago(time.Duration(i) * time.Second),
			}
		}),
	}
	small := status
	small.Partitions = status.Partitions[:2]
	status.Problems = []extension.TierProblem{{Topic: "big", Partition: 17, From: 100, To: 200}}
	verified := verifiedStore{
		Latest: &restore.Latest{Point: tier.PointInfo{ID: "0-1234", Time: ago(time.Hour)}, Topics: 32, Offsets: 200},
		Partitions: each(200, func(i int32) verifiedPartition {
			return verifiedPartition{"big", kafka.UUID{1}, i, tier.Verification{End: 1000, Objects: 10, Bytes: 2e9}}
		}),
	}
	verified.Partitions[17].Problems = []string{"the object with offsets 100 to 199 is missing"}
	restored := &restore.Restore{Point: verified.Latest.Point, Groups: []string{"billing"}, Offsets: 200, Topics: []*restore.RestoredTopic{
		{Topic: "big", Tiered: true, Partitions: each(200, func(i int32) restore.RestoredPartition {
			return restore.RestoredPartition{Partition: i, End: 1000, Bytes: 2e9}
		})},
		{Topic: "orders", Partitions: make([]restore.RestoredPartition, 3)},
	}}
	restored.Topics[0].Partitions[17].Damage = "an object is missing"
	restored.Doubts = map[string][]string{"billing": {"it reads big, which is not restored as it was at the restore point"}}
	restored.Lowered = each(200, func(i int32) extension.LoweredOffset {
		return extension.LoweredOffset{Group: "billing", Topic: "big", Partition: i, From: 1500, To: 1000}
	})
	repaired := []repairedPartition{{17, tier.Repaired{GivenUp: []tier.Range{{From: 100, To: 200}}}}}
	conflict := &restore.Resolution{Partitions: each(200, func(i int32) restore.ResolvedPartition {
		return restore.ResolvedPartition{Topic: "big", Partition: i, LocalEnd: 900, RemoteEnd: 1000, DiffersFrom: -1}
	})}
	const damage = "200 partitions; an object is missing"
	return []reportCase{
		{"backup status", "two partitions", func(e *env) error { return e.showTierStatus(small) }},
		{"backup status", damage, func(e *env) error { return e.showTierStatus(status) }},
		{"backup status", "backed up", func(e *env) error { return e.showTierStatus(backedUpStatus(time.Minute)) }},
		{"backup status", "the backup is overdue", func(e *env) error { return e.showTierStatus(backedUpStatus(time.Hour)) }},
		{"backup list", "a week", func(e *env) error { return e.showBackupHistory(weekOfPoints()) }},
		{"backup list", "an empty store", func(e *env) error { return e.showBackupHistory(backupHistory{}) }},
		{"backup verify", damage, func(e *env) error { return e.showVerified(verified) }},
		{"backup restore --all --dry-run", damage, func(e *env) error { return e.showRestore(restored, restore.Options{}, true) }},
		{"tier repair big --dry-run", damage, func(e *env) error { return e.showRepaired("big", repaired, true) }},
		{"tier resolve", "200 partitions were rolled back", func(e *env) error { return e.showResolution(conflict, "") }},
	}
}

func recoveryCases() []reportCase {
	discarded := topics.DiscardedRecords{Items: each(200, func(i int32) topics.DiscardedItem {
		return topics.DiscardedItem{Broker: 1, Discarded: extension.Discarded{
			Topic: "big", Partition: i, To: 1500, Bytes: 24_100_000, Time: ago(time.Hour), Until: ago(-23 * time.Hour),
			Cause: "the topic was deleted", Location: fmt.Sprint("/var/lib/stele/discarded/big-", i),
		}}
	})}
	showDiscarded := func(state string, t table) func(*env) error {
		return func(e *env) error { return e.showDiscarded(discarded, state, t) }
	}
	plan := &quorumrecovery.Plan{
		Nodes:  []quorumrecovery.NodeSummary{{Node: 1, MetadataEpoch: 4, MetadataEndOffset: 805, Replicas: 200}},
		Source: 1, QuorumEpoch: 1005, NextProducerID: 1_000_000,
		Partitions: slices.Repeat([]quorumrecovery.Partition{{Leader: 1, State: quorumrecovery.Recovered}}, 200),
	}
	migration := migrate.Report{
		To: migrate.Stele, Safe: true,
		Nodes: each(3, func(i int32) migrate.Node {
			return migrate.Node{
				ID: i + 1, Software: migrate.Kafka, Broker: true, Controller: "host:9093", Voter: true, Leader: i == 0,
			}
		}),
		Steps: []migrate.Step{{Tasks: []migrate.Task{{Summary: "switch node 3 to Stele", Command: "stele serve"}}}},
	}
	blocked := migration
	blocked.Safe = false
	blocked.Blockers = []migrate.Problem{{Check: "tiered-topic", Summary: "big is tiered", Advice: "mirror it"}}
	const deleted = "a topic with 200 partitions was deleted"
	return []reportCase{
		{"discarded list", deleted, showDiscarded("kept", discardedByTopic(discarded.Items))},
		{"discarded list big", "two partitions", showDiscarded("kept", discardedInDetail(discarded.Items[:2]))},
		{"discarded purge --execute", deleted, showDiscarded("being deleted", discardedByTopic(discarded.Items))},
		{"quorum recover --lost 2,3 --dry-run node1.json", "200 partitions",
			func(e *env) error { return e.showRecovery(plan, "") }},
		{"migrate status", "the next step is safe", func(e *env) error { return e.showMigration(migration, false) }},
		{"migrate check", "a blocker", func(e *env) error { return e.showMigration(blocked, true) }},
	}
}
