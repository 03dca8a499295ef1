package controller

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/election"
	"github.com/stelelog/stele/internal/metadata"
)

// outage is a cluster with one partition, t-0, on brokers 1, 2 and 3.
type outage struct {
	*cluster
	incarnation byte
}

func newOutage(t *testing.T, sets ...string) *outage {
	k := &outage{newCluster(t, append([]string{"min.insync.replicas=2"}, sets...)...), 1}
	k.start(1, 2, 3)
	k.topic("t", []int32{1, 2, 3})
	return k
}

func (k *outage) failover() {
	k.c.Deactivate()
	k.must(k.c.Activate(k.at(), metadata.LevelLatest))
}

// restart registers brokers after a crash. They stay fenced until their next heartbeat.
func (k *outage) restart(ids ...int32) {
	for _, id := range ids {
		k.incarnation++
		if k.c.contact(id).lost.IsZero() {
			k.c.BrokerConnectionLost(k.now, id)
		}
		k.must(k.c.RegisterBroker(k.at(), registration(id, k.incarnation)))
	}
}

// crashAll restarts the controller and all brokers.
func (k *outage) crashAll() {
	k.failover()
	k.restart(1, 2, 3)
}

func (k *outage) fence(id int32) {
	k.must(k.heartbeat(id, func(h *kmsg.BrokerHeartbeatRequest) { h.WantFence = true }))
}

func held(epoch int32, end int64) election.Log {
	return election.Log{LastEpoch: epoch, EndOffset: end}
}

func (k *outage) current(l election.Log) []election.Report {
	topic, _ := k.c.Image().Topic("t")
	return []election.Report{{
		Partition: kafka.TopicIDPartition{TopicID: topic.ID}, LeaderEpoch: k.partition("t", 0).LeaderEpoch, Log: l,
	}}
}

// report sends a heartbeat with a report, and returns the controller's view of the replicas.
func (k *outage) report(id int32, l election.Log) (logs []election.Log) {
	k.c.ReportLogs(id, k.broker(id).Epoch, k.current(l))
	for _, r := range k.must(k.heartbeat(id, nil)).Reply.(HeartbeatReply).Candidates {
		logs = append(logs, r.Log)
	}
	return logs
}

func (k *outage) electUnclean() *Error {
	req := kmsg.NewPtrElectLeadersRequest()
	req.ElectionType, req.Topics = 1, []kmsg.ElectLeadersRequestTopic{{Topic: "t", Partitions: []int32{0}}}
	return k.must(k.c.ElectLeaders(k.at(), req)).Reply.(ElectLeadersReply).Partitions[0].Err
}

// expect checks the leader: "none", an ID, or an ID followed by "unclean".
func (k *outage) expect(want string) {
	k.t.Helper()
	p := k.partition("t", 0)
	got := fmt.Sprint(p.Leader)
	if p.Leader == metadata.NoLeader {
		got = "none"
	} else if p.RecoveryState == metadata.Recovering {
		got += " unclean"
	}
	if got != want {
		k.t.Fatalf("leader %s, want %s: %+v", got, want, p)
	}
}

func TestMostCompleteReplicaIsElectedOnceAllHaveReported(t *testing.T) {
	t.Parallel()
	wiped, failed := election.Log{State: election.NoLog}, election.Log{State: election.Unreadable}
	damaged := func(epoch int32, end int64) election.Log {
		return election.Log{State: election.Unreadable, LastEpoch: epoch, EndOffset: end}
	}
	const epochsLost = -1
	for name, c := range map[string]struct {
		logs [3]election.Log
		want string
	}{
		"equal logs elect the preferred replica": {[3]election.Log{held(0, 9), held(0, 9), held(0, 9)}, "1"},
		"longest log":                            {[3]election.Log{held(0, 7), held(0, 9), held(0, 8)}, "2"},
		"latest epoch":                           {[3]election.Log{held(0, 9), held(0, 9), held(1, 8)}, "3"},
		"two wiped disks":                        {[3]election.Log{held(0, 9), wiped, wiped}, "1"},
		"all disks wiped":                        {[3]election.Log{wiped, wiped, wiped}, "none"},
		"failed directory":                       {[3]election.Log{held(0, 9), failed, held(0, 9)}, "none"},
		"damaged log that another contains":      {[3]election.Log{held(0, 9), damaged(0, 9), wiped}, "1"},
		"damaged log with more records":          {[3]election.Log{held(0, 9), damaged(0, 10), wiped}, "none"},
		"damaged log of a later epoch":           {[3]election.Log{held(0, 9), damaged(1, 5), wiped}, "none"},
		"removed log that another contains":      {[3]election.Log{held(0, 9), damaged(epochsLost, 9), wiped}, "1"},
		"removed log with more records":          {[3]election.Log{held(0, 9), damaged(epochsLost, 10), wiped}, "none"},
		"high watermark beyond all logs": {
			[3]election.Log{{EndOffset: 5, HighWatermark: 9}, held(0, 7), held(0, 6)}, "2 unclean",
		},
	} {
		for _, minISR := range []string{"1", "2", "3"} {
			t.Run(name+", min ISR "+minISR, func(t *testing.T) {
				k := newOutage(t, "min.insync.replicas="+minISR)
				k.crashAll()
				for _, id := range []int32{3, 2, 1} {
					k.expect("none")
					k.report(id, c.logs[id-1])
				}
				k.expect(c.want)
			})
		}
	}
}

func TestStaleReportsDoNotDecide(t *testing.T) {
	t.Parallel()
	for name, invalidate := range map[string]func(*outage){
		"old broker epoch": func(k *outage) {
			old := k.broker(1).Epoch
			k.restart(1)
			k.c.ReportLogs(1, old, k.current(held(0, 1)))
		},
		"old leader epoch": func(k *outage) {
			reports := k.current(held(0, 1))
			k.c.ReportLogs(1, k.broker(1).Epoch, reports)
			topic, _ := k.c.Image().Topic("t")
			bump := metadata.NewPartitionChange(topic.ID, 0)
			bump.Leader = metadata.NoLeader
			k.replay([]metadata.Record{bump})
		},
		"broker restart":      func(k *outage) { k.report(1, held(0, 1)); k.restart(1) },
		"controller failover": func(k *outage) { k.report(1, held(0, 1)); k.failover() },
	} {
		t.Run(name, func(t *testing.T) {
			k := newOutage(t)
			k.crashAll()
			invalidate(k)
			k.report(2, held(0, 5))
			status := election.Explain("t-0", k.report(3, held(0, 5)))
			k.expect("none")
			if !slices.Equal(status.WaitingFor, []int32{1}) {
				t.Errorf("expected the election to wait for broker 1, got %+v", status)
			}
			k.report(1, held(0, 9))
			k.expect("1")
		})
	}
}

// A replica that had left the ISR while the leader kept running is awaited only briefly, and its log cannot win by its
// epoch alone.
func TestReplicaThatWasOutOfSyncIsNotRequired(t *testing.T) {
	t.Parallel()
	for _, returns := range []bool{false, true} {
		k := newOutage(t)
		k.c.ReportLogs(3, k.broker(3).Epoch, nil)
		k.fence(3)
		k.now = k.now.Add(time.Second)
		k.restart(1, 2)
		if returns {
			k.report(3, held(2, 50))
		}
		k.report(1, held(1, 8))
		k.report(2, held(1, 9))
		if !returns {
			k.expect("none")
			k.now = k.now.Add(k.c.sessionTimeout())
			k.report(2, held(1, 9))
		}
		k.expect("2")
	}
}

// Broker 1 stops cleanly and leaves the ISR. The others then lose power, and with it records that broker 1 has.
func TestReplicaThatStoppedBeforeAPowerCutIsCompared(t *testing.T) {
	t.Parallel()
	flushed := election.Log{LastEpoch: 1, EndOffset: 200, HighWatermark: 200}
	for name, wait := range map[string]func(*outage){
		"it starts a little later": func(k *outage) { k.now = k.now.Add(k.c.sessionTimeout() / 2) },
		"it recovers its logs for long": func(k *outage) {
			k.restart(1)
			k.now = k.now.Add(time.Hour)
			k.c.ReportLogs(1, k.broker(1).Epoch, nil)
			k.fence(1)
		},
	} {
		t.Run(name, func(t *testing.T) {
			k := newOutage(t)
			k.fence(1)
			k.now = k.now.Add(time.Second)
			k.failover()
			k.restart(2, 3)
			wait(k)
			k.report(2, held(0, 100))
			status := election.Explain("t-0", k.report(3, held(0, 100)))
			k.expect("none")
			if !slices.Equal(status.WaitingFor, []int32{1}) {
				t.Errorf("want to wait for broker 1: %+v", status)
			}
			k.report(1, flushed)
			k.expect("1 unclean") // records that were written after it stopped are lost
		})
	}
}

func TestReplicaThatStoppedIsAwaitedWhileTheOthersLackCommittedRecords(t *testing.T) {
	t.Parallel()
	k := newOutage(t)
	k.fence(1)
	k.now = k.now.Add(time.Second)
	k.failover()
	k.restart(2, 3)
	k.now = k.now.Add(2 * k.c.sessionTimeout())
	shortened := election.Log{LastEpoch: 0, EndOffset: 100, HighWatermark: 200}
	k.report(2, shortened)
	status := election.Explain("t-0", k.report(3, shortened))
	k.expect("none")
	if !slices.Equal(status.WaitingFor, []int32{1}) || !strings.Contains(status.Advice, "Start broker 1") {
		t.Errorf("want the advice to start broker 1: %+v", status)
	}
	k.report(1, election.Log{LastEpoch: 1, EndOffset: 200, HighWatermark: 200})
	k.expect("1 unclean")
}

// A quorum recovery leaves this state if only a replica survives that was out of sync.
func TestComparisonInARecoveringPartitionIsUnclean(t *testing.T) {
	t.Parallel()
	k := newOutage(t)
	k.crashAll()
	topic, _ := k.c.Image().Topic("t")
	change := metadata.NewPartitionChange(topic.ID, 0)
	change.LastKnownELR, change.LeaderRecoveryState = []int32{2}, metadata.Recovering
	k.replay([]metadata.Record{change})
	k.report(1, held(-1, 0))
	k.report(3, held(-1, 0))
	k.report(2, held(0, 9))
	k.expect("2 unclean")
}

func TestElectionAmongOldCopiesOfTheDisksIsUnclean(t *testing.T) {
	t.Parallel()
	for want, putBack := range map[string][]int32{"1": {2, 3}, "1 unclean": {1, 2, 3}} {
		k := newOutage(t)
		k.crashAll()
		for _, id := range putBack {
			k.c.BrokerConnectionLost(k.now, id)
			req := registration(id, 99)
			req.PreviousBrokerEpoch = k.broker(id).Epoch - 1
			k.must(k.c.RegisterBroker(k.at(), req))
		}
		for id := int32(1); id <= 3; id++ {
			k.report(id, held(0, 9))
		}
		k.expect(want)
	}
}

// The controller fences crashed brokers one by one. Those fenced before the last one are as complete as it is only if
// it had stopped by then.
func TestWipedLastLeader(t *testing.T) {
	t.Parallel()
	for together, want := range map[bool]string{true: "2", false: "none"} {
		k := newOutage(t, "min.insync.replicas=1")
		if together {
			k.c.BrokerConnectionLost(k.now, 1)
		}
		k.now = k.now.Add(time.Second)
		k.restart(2, 3)
		k.now = k.now.Add(time.Second)
		k.restart(1)
		k.report(1, election.Log{State: election.NoLog})
		k.report(2, held(0, 9))
		k.report(3, held(0, 8))
		k.expect(want)
	}
}

func TestRecreatedLogDoesNotCountAsInSync(t *testing.T) {
	t.Parallel()
	k := newOutage(t)
	k.crashAll()
	topic, _ := k.c.Image().Topic("t")
	for _, dir := range []kafka.UUID{{9}, dirOf(1)} {
		k.must(k.assignDirectory(1, k.broker(1).Epoch, topic.ID, dir, 0))
	}
	k.report(1, held(-1, 0))
	k.report(2, election.Log{State: election.NoLog})
	k.report(3, election.Log{State: election.NoLog})
	k.expect("none")
}

func TestRequestedUncleanElectionUsesTheReports(t *testing.T) {
	t.Parallel()
	k := newOutage(t)
	k.crashAll()
	k.report(1, held(0, 8))
	k.report(2, held(0, 9))
	if err := k.electUnclean(); err != nil {
		t.Fatal(err)
	}
	k.expect("2 unclean")
}

func TestRequestedUncleanElectionRestartsEmptyOnlyIfNoLogIsLeft(t *testing.T) {
	t.Parallel()
	k := newOutage(t)
	k.failover()
	k.now = k.now.Add(time.Minute)
	for id := int32(1); id <= 3; id++ {
		req := registration(id, 7)
		req.LogDirs = [][16]byte{{0xee, byte(id)}}
		k.must(k.c.RegisterBroker(k.at(), req))
	}
	for id := int32(1); id <= 3; id++ {
		if k.electUnclean() == nil {
			t.Fatalf("elected before broker %d reported", id)
		}
		k.report(id, election.Log{State: election.NoLog})
	}
	if err := k.electUnclean(); err != nil {
		t.Fatal(err)
	}
	k.expect("1 unclean")
	if dir, _ := k.partition("t", 0).Directory(1); dir != kafka.DirUnassigned {
		t.Errorf("the new leader's directory is %s", dir)
	}
}

func TestEnabledUncleanElectionWaitsBrieflyForReports(t *testing.T) {
	t.Parallel()
	start := func() *outage {
		k := newOutage(t, "unclean.leader.election.enable=true")
		k.crashAll()
		k.report(1, held(0, 7))
		k.report(2, held(0, 8))
		k.expect("none")
		return k
	}
	k := start()
	k.report(3, held(0, 9))
	k.expect("3")

	k = start()
	k.now = k.now.Add(k.c.sessionTimeout())
	k.report(1, held(0, 7))
	k.expect("2 unclean")
}

// An Apache Kafka broker sends heartbeats without reports. An election that cannot compare its log is unclean.
func TestBrokersThatCannotReport(t *testing.T) {
	t.Parallel()
	k := newOutage(t)
	k.crashAll()
	k.must(k.heartbeat(3, nil))
	k.expect("3 unclean") // the last known leader

	k = newOutage(t)
	k.crashAll()
	k.must(k.heartbeat(1, nil))
	k.report(3, held(0, 8))
	k.expect("none")
	k.report(2, held(0, 9))
	k.expect("2 unclean")

	k = newOutage(t)
	k.crashAll()
	k.must(k.heartbeat(1, nil))
	k.report(2, election.Log{State: election.NoLog})
	k.report(3, election.Log{State: election.NoLog})
	k.expect("1 unclean")

	// A new controller does not know yet that they cannot report.
	k = newOutage(t, "unclean.leader.election.enable=true", "min.insync.replicas=1")
	topic, _ := k.c.Image().Topic("t")
	k.must(k.c.AlterPartition(k.at(), alterRequest(k.cluster, 1, topic.ID, k.partition("t", 0), 1)))
	k.failover()
	k.fence(1)
	k.expect("none")
	k.must(k.heartbeat(2, nil))
	k.must(k.heartbeat(3, nil))
	k.now = k.now.Add(uncleanRetry)
	k.apply(k.c.Tick(k.at()))
	k.expect("2 unclean")
}

func TestReportsAreDroppedAfterTheElection(t *testing.T) {
	t.Parallel()
	k := newOutage(t)
	k.crashAll()
	for id := int32(1); id <= 3; id++ {
		k.report(id, held(0, 9))
	}
	k.c.ReportLogs(2, k.broker(2).Epoch, append(k.current(held(0, 9)), election.Report{}))
	if logs := k.c.contacts[2].logs; len(logs) > 0 {
		t.Errorf("expected no stored reports, got %+v", logs)
	}
}

func TestAnEligibleReplicaStaysEligibleAfterARecoveryElection(t *testing.T) {
	t.Parallel()
	for minISR, want := range map[string]string{"2": "[2]", "1": "[]"} {
		k := &outage{newCluster(t, "min.insync.replicas="+minISR), 1}
		k.start(1, 2)
		k.topic("t", []int32{1, 2})
		k.refuse(2)
		k.restart(1)
		k.now = k.now.Add(LostConnectionDelay)
		k.tick()
		k.c.ReportLogs(2, k.broker(2).Epoch, k.current(held(0, 8)))
		k.report(1, held(0, 9))
		k.want("leader and ELR", []any{k.partition("t", 0).Leader, k.partition("t", 0).ELR}, "[1 "+want+"]")
	}
}
