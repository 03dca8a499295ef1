package controller

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/election"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// refuse reports that a broker closed its connection and refuses new ones.
func (k *cluster) refuse(id int32) {
	k.c.BrokerConnectionLost(k.now, id)
	k.c.BrokerListenerRefused(id)
}

func (k *cluster) canRestart(id int32, dirs ...[16]byte) bool {
	req := registration(id, 9)
	req.LogDirs = dirs
	return k.c.RegisterBroker(k.at(), req).Err == nil
}

func TestConnectionEventsNeedARegisteredBroker(t *testing.T) {
	t.Parallel()
	k := newCluster(t)
	k.refuse(1)
	k.must(k.c.RegisterBroker(k.at(), registration(1, 1)))
	k.c.Touch(k.now, 2, 0)
	k.c.Touch(k.now, 1, k.broker(1).Epoch+1)
	k.c.ReportLogs(2, 0, nil)
	k.want("brokers with soft state", len(k.c.contacts), "0")
}

func TestSessionLastsExactlyItsTimeout(t *testing.T) {
	t.Parallel()
	k := newCluster(t, "broker.session.timeout.ms=8000")
	k.start(1)
	k.c.Touch(k.now.Add(-time.Second), 1, k.broker(1).Epoch) // an older heartbeat does not shorten it
	k.now = k.now.Add(8*time.Second - 1)
	k.want("before the timeout", k.canRestart(1, dirOf(1)), "false")
	k.now = k.now.Add(1)
	k.want("at the timeout", k.canRestart(1, dirOf(1)), "true")
}

func TestEarlyFencingNeedsARefusalAfterTheLatestDisconnect(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		events func(k *cluster)
		fenced bool
	}{
		"refused":           {func(k *cluster) { k.refuse(1) }, true},
		"only disconnected": {func(k *cluster) { k.c.BrokerConnectionLost(k.now, 1) }, false},
		"refused before": {func(k *cluster) {
			k.c.BrokerListenerRefused(1)
			k.c.BrokerConnectionLost(k.now, 1)
		}, false},
		"disconnected again":  {func(k *cluster) { k.refuse(1); k.c.BrokerConnectionLost(k.now, 1) }, false},
		"heartbeat afterward": {func(k *cluster) { k.refuse(1); k.unfence(1) }, false},
		"already fenced":      {func(k *cluster) { k.fence(1); k.refuse(1) }, false},
		"unregistered":        {func(k *cluster) { k.refuse(1); k.must(k.c.UnregisterBroker(k.at(), 1)) }, false},
	} {
		k := newCluster(t, "metadata.max.idle.interval.ms=0")
		k.start(1)
		c.events(k)
		due := k.now.Add(LostConnectionDelay)
		deadline, _ := k.c.NextDeadline()
		early := k.c.Tick(At{Now: due.Add(-1), Next: k.next}).Reply
		_, fenced := k.c.Tick(At{Now: due, Next: k.next}).Reply.(Fenced)
		k.want(name, []any{deadline.Equal(due), early, fenced}, fmt.Sprint([]any{c.fenced, nil, c.fenced}))
	}
}

// A fenced broker's session ends, so a replacement with other directories can register, and its reports are dropped.
func TestFencingByTheControllerEndsTheSession(t *testing.T) {
	t.Parallel()
	for _, cause := range []extension.HealthCause{extension.CauseExited, extension.CauseExpired} {
		k := newCluster(t)
		k.start(1)
		k.reportFull(1, dirOf(1))
		wait := k.c.sessionTimeout()
		if cause == extension.CauseExited {
			k.refuse(1)
			wait = LostConnectionDelay
		}
		k.now = k.now.Add(wait)
		k.want("fenced", k.tick(), fmt.Sprint([]Fenced{{1, k.broker(1).Epoch, cause}}))
		k.want("replacement", k.canRestart(1, [16]byte{0xee}), "true")
		k.want("soft state", []any{k.c.contacts[1].offset, k.c.contacts[1].fullDirs}, "[-1 []]")
	}
}

func TestResumeExtendsOnlySessionsThatSpanTheStall(t *testing.T) {
	t.Parallel()
	for stall, want := range map[time.Duration]string{
		time.Second - 1: "[0s 1s 1.5s true]", time.Second: "[1s 2s 1.5s true]",
	} {
		k := newCluster(t, "broker.session.timeout.ms=8000") // sessions are checked every second
		start := k.now
		k.start(1, 2, 3)
		k.c.Touch(start.Add(time.Second), 2, k.broker(2).Epoch)
		k.c.Touch(start.Add(1500*time.Millisecond), 3, k.broker(3).Epoch)
		k.c.contact(4)
		for range 2 { // the stall counts once
			k.c.Resume(start.Add(time.Second + stall))
		}
		since := func(id int32) time.Duration { return k.c.contacts[id].last.Sub(start) }
		k.want("sessions", []any{since(1), since(2), since(3), k.c.contacts[4].last.IsZero()}, want)
	}
}

func TestFailoverResetsTheMutationQuota(t *testing.T) {
	t.Parallel()
	k := newOutage(t)
	k.must(k.setQuota("user", quotaOp("controller_mutation_rate", 1)))
	create := func() string {
		at := k.at()
		at.Client = &Client{User: "a", Strict: true}
		return codeOf(k.c.CreateTopics(at, &kmsg.CreateTopicsRequest{
			Topics: []kmsg.CreateTopicsRequestTopic{createRequest("n", 100, 1)},
		}))
	}
	k.want("before", []string{create(), create()}, "[ok THROTTLING_QUOTA_EXCEEDED]")
	k.fence(3)
	k.failover()
	k.want("after", []any{create(), len(k.c.departures)}, "[ok 0]")
}

func TestControlledShutdownSurvivesARepeatedRegistration(t *testing.T) {
	t.Parallel()
	k := newOutage(t)
	k.must(k.heartbeat(1, func(h *kmsg.BrokerHeartbeatRequest) {
		h.WantShutdown, h.CordonedLogDirs = true, [][16]byte{dirOf(1)}
	}))
	k.must(k.c.RegisterBroker(k.at(), registration(1, 1)))
	b := k.broker(1)
	k.want("state", []bool{b.Fenced, b.InControlledShutdown, b.AllCordoned()}, "[false true true]")
}

func TestCordonedDirectoriesAreWrittenOnlyWhenTheyChange(t *testing.T) {
	t.Parallel()
	k := newCluster(t)
	a, b := dirOf(1), dirOf(2)
	req := registration(1, 1)
	req.LogDirs = [][16]byte{a, b}
	k.must(k.c.RegisterBroker(k.at(), req))
	k.unfence(1)
	var written []int
	for _, dirs := range [][][16]byte{{a}, {a}, nil, {b}, {a, b}, {b, a}, {a}, {}, {}} {
		r := k.must(k.heartbeat(1, func(h *kmsg.BrokerHeartbeatRequest) { h.CordonedLogDirs = dirs }))
		written = append(written, len(r.Records))
	}
	k.want("records", written, "[1 0 0 1 1 0 1 1 0]")
}

func TestFailedDirectoryAffectsOnlyItsReplicas(t *testing.T) {
	t.Parallel()
	k := newCluster(t)
	good, bad := dirOf(1), kafka.UUID{0xee}
	req := registration(1, 1)
	req.LogDirs = [][16]byte{good, bad}
	k.must(k.c.RegisterBroker(k.at(), req))
	k.unfence(1)
	k.start(2)
	topic := k.topic("t", []int32{1, 2}, []int32{1, 2}, []int32{2, 1})
	for partition, dir := range []kafka.UUID{good, bad, bad} {
		k.must(k.assignDirectory(1, k.broker(1).Epoch, topic.ID, dir, int32(partition)))
	}
	k.inSync("t", 2, 2)
	fail := func() string {
		return kinds(k.must(k.heartbeat(1, func(h *kmsg.BrokerHeartbeatRequest) {
			h.OfflineLogDirs = [][16]byte{bad}
		})).Records)
	}
	k.want("records", []string{fail(), fail()}, "[PartitionChange BrokerRegistrationChange ]")
	k.want("ISRs", [][]int32{k.partition("t", 0).ISR, k.partition("t", 1).ISR}, "[[1 2] [2]]")
	rejoin := alterRequest(k, 2, topic.ID, k.partition("t", 1), 2, 1)
	if err := k.must(k.c.AlterPartition(k.at(), rejoin)).Reply.(AlterPartitionReply).Partitions[0].Err; !errors.Is(err, ErrIneligibleReplica) {
		t.Errorf("adding the offline replica to the ISR gives %v, want INELIGIBLE_REPLICA", err)
	}
}

func TestReportsWithAStateOfTheControllerAreIgnored(t *testing.T) {
	t.Parallel()
	for state, want := range map[election.State]int{
		-1: 0, election.HasLog: 3, election.Unreadable: 3, election.NotReported: 0, election.CannotReport: 0,
	} {
		k := newOutage(t)
		k.crashAll()
		k.want(fmt.Sprint("candidates after state ", state), len(k.report(1, election.Log{State: state})),
			fmt.Sprint(want))
		k.want("candidates without a report", k.must(k.heartbeat(1, nil)).Reply.(HeartbeatReply).Candidates, "[]")
	}
}

// An enabled unclean election waits for a restarted in-sync replica that is still fenced only if it may have a log.
func TestUncleanElectionWaitsForAStartingReplica(t *testing.T) {
	t.Parallel()
	for state, want := range map[election.State]string{
		election.HasLog: "none", election.NotReported: "none", election.Unreadable: "2 unclean",
	} {
		k := newOutage(t, "unclean.leader.election.enable=true")
		k.crashAll()
		k.c.ReportLogs(3, k.broker(3).Epoch, k.current(election.Log{State: state, LastEpoch: 1, EndOffset: 9}))
		k.report(1, held(0, 7))
		k.report(2, held(0, 8))
		k.expect(want)
	}
}

func TestUncleanChoiceAmongReplicasWithoutReports(t *testing.T) {
	t.Parallel()
	silent, wiped := election.Log{State: election.NotReported}, election.Log{State: election.NoLog}
	required := func(l election.Log) election.Log { l.Required = true; return l }
	for name, c := range map[string]struct {
		logs []election.Log
		want int32
	}{
		"in sync before a reported one":   {[]election.Log{held(0, 9), required(silent)}, 2},
		"reported, if both were in sync":  {[]election.Log{required(silent), required(held(0, 9))}, 2},
		"reported, if neither was":        {[]election.Log{silent, held(0, 9)}, 2},
		"reported before a wiped one":     {[]election.Log{required(wiped), held(0, 9)}, 2},
		"silent before an empty one":      {[]election.Log{silent, held(-1, 0)}, 1},
		"silent before a wiped one":       {[]election.Log{wiped, silent}, 2},
		"empty before a wiped one":        {[]election.Log{wiped, held(-1, 0)}, 2},
		"the first one, if all are wiped": {[]election.Log{wiped, wiped}, 1},
	} {
		c.logs[0].Broker, c.logs[1].Broker = 1, 2
		if got := chooseUnclean(c.logs); got != c.want {
			t.Errorf("%s: chose %d", name, got)
		}
	}
}

func TestLastKnownElectionWaitsForTheBestReplica(t *testing.T) {
	t.Parallel()
	k := newOutage(t)
	k.crashAll()
	k.c.ReportLogs(3, k.broker(3).Epoch, k.current(held(0, 9))) // still fenced
	k.report(1, held(0, 7))
	k.report(2, held(0, 8))
	k.expect("none")
	k.must(k.c.UnregisterBroker(k.at(), 3))
	k.report(2, held(0, 8))
	k.expect("2")

	// A high watermark proves that records were lost, and a running replica that was out of sync may have them.
	k = newOutage(t)
	k.cluster.inSync("t", 0, 1, 2)
	k.c.ReportLogs(3, k.broker(3).Epoch, nil)
	k.restart(1, 2)
	k.report(1, election.Log{EndOffset: 5, HighWatermark: 9})
	k.report(2, held(0, 6))
	k.expect("none")
	k.report(3, held(0, 8))
	k.expect("3 unclean")
}

func TestBrokerCountsAsStoppedAfterHalfASessionOfSilence(t *testing.T) {
	t.Parallel()
	k := newCluster(t, "broker.session.timeout.ms=8000")
	k.start(1, 2)
	k.topic("t", []int32{1, 2})
	k.fence(2)
	stopped := func(id int32, after time.Duration) bool {
		return k.c.stoppedBy(id, k.now.Add(after), k.c.departures[2].silence)
	}
	k.want("silent", []bool{stopped(1, 4*time.Second-1), stopped(1, 4*time.Second), stopped(3, 0)}, "[false true true]")
	k.c.BrokerConnectionLost(k.now.Add(time.Second), 1)
	k.want("disconnected", []bool{stopped(1, time.Second-1), stopped(1, time.Second)}, "[false true]")
}

func TestPeriodicUncleanElectionSkipsOtherPartitions(t *testing.T) {
	t.Parallel()
	k := newOutage(t, "unclean.leader.election.interval.ms=1000", "min.insync.replicas=1")
	k.topic("u", []int32{1, 2})
	k.inSync("t", 0, 1)
	k.inSync("u", 0, 1)
	k.fence(1)
	k.replay([]metadata.Record{&metadata.ConfigRecord{
		ResourceType: metadata.ResourceTopic, ResourceName: "t", Name: "unclean.leader.election.enable",
		Value: new("true"),
	}})
	k.want("records", k.pass(3*time.Second, 2, 3), "map[PartitionChangeRecord:1]")
	k.want("leaders", []int32{k.partition("t", 0).Leader, k.partition("u", 0).Leader}, "[2 -1]")
}

// Each row needs exactly size bytes, and its owner must leave a seventh of that free.
func TestMemoryEstimates(t *testing.T) {
	t.Parallel()
	token := func(renewers ...string) func(*cluster) Result {
		req := &kmsg.CreateDelegationTokenRequest{}
		for _, name := range renewers {
			req.Renewers = append(req.Renewers,
				kmsg.CreateDelegationTokenRequestRenewer{PrincipalType: "User", PrincipalName: name})
		}
		return func(k *cluster) Result { return k.c.CreateDelegationToken(k.at(), req, "User:a", "User:bb") }
	}
	for name, c := range map[string]struct {
		request func(*cluster) Result
		setting string
		size    int64
	}{
		"token": {token(), "controller.tokens.max.bytes", imageCopies * (entryBytes + 13)},
		"token with a renewer": {
			token(strings.Repeat("x", 95)), "controller.tokens.max.bytes", imageCopies * (2*entryBytes + 113),
		},
		"topic": {
			func(k *cluster) Result { return k.create(createRequest("name", 2, 3)) },
			"controller.topics.max.bytes", imageCopies*(4+3*entryBytes) + 2*logBytes,
		},
	} {
		for limit, want := range map[int64]string{c.size + c.size/7: "ok", c.size + c.size/7 - 1: "POLICY_VIOLATION"} {
			k := clusterAt(t, metadata.LevelLatest, "delegation.token.secret.key=s", fmt.Sprint(c.setting, "=", limit))
			k.want(fmt.Sprint(name, " with a limit of ", limit), codeOf(c.request(k)), want)
		}
	}
	k := clusterAt(t, metadata.LevelLatest)
	k.c.opt.MemoryLimit = 1
	k.want(kafka.ShareTopic, []string{
		codeOf(k.create(createRequest(kafka.ShareTopic, 50, 1))),
		codeOf(k.create(createRequest(kafka.ShareTopic, 51, 1))),
	}, "[ok POLICY_VIOLATION]")
}

// Several faults of an assignment share an error code, so only the message tells an operator which one it is.
func TestInvalidAssignmentsNameTheirFault(t *testing.T) {
	t.Parallel()
	k := clusterAt(t, metadata.LevelLatest)
	k.start(4)
	k.topic("t", []int32{1, 2})
	k.fence(2, 3)
	k.must(k.heartbeat(4, func(h *kmsg.BrokerHeartbeatRequest) { h.CordonedLogDirs = [][16]byte{dirOf(4)} }))
	for want, replicas := range map[string][]int32{
		"has no replicas": {}, "broker 9 is not registered": {1, 9}, "broker 4 are cordoned": {1, 4},
		"broker 1 is assigned twice": {1, 1}, "has 1 replicas, others have 2": {1},
		"no assigned broker is alive": {2, 3},
	} {
		r := k.c.CreatePartitions(k.at(), &kmsg.CreatePartitionsRequest{Topics: []kmsg.CreatePartitionsRequestTopic{{
			Topic: "t", Count: 2, Assignment: []kmsg.CreatePartitionsRequestTopicAssignment{{Replicas: replicas}},
		}}})
		err := r.Reply.(CreatePartitionsReply).Topics[0].Err
		if codeOf(r) != "INVALID_REPLICA_ASSIGNMENT" || !strings.Contains(err.Error(), want) {
			t.Errorf("%v: got %v, want %q", replicas, err, want)
		}
	}
	k.want("reassignment to a cordoned broker", codeOf(k.reassignTo("t", 1, 4)), "INVALID_REPLICA_ASSIGNMENT")
}

func TestTheShutdownOfABrokerThatLeadsNothingIsRecordedAsControlled(t *testing.T) {
	t.Parallel()
	k := newCluster(t)
	k.start(1, 2)
	k.must(k.heartbeat(2, func(h *kmsg.BrokerHeartbeatRequest) { h.WantShutdown = true }))
	b := k.broker(2)
	k.want("fenced, and in a controlled shutdown", []bool{b.Fenced, b.InControlledShutdown}, "[true true]")
}
