package controller

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/election"
	"github.com/stelelog/stele/internal/metadata"
)

func TestNewControllerHasDefaultSettingsAndRejectsAnInconsistentLog(t *testing.T) {
	t.Parallel()
	k := newCluster(t)
	k.c = New(Options{ClusterID: clusterID, Rand: rand.New(rand.NewPCG(1, 2))})
	k.want("session timeout", k.c.sessionTimeout(), "9s")
	err := k.c.Replay(1, 1, 1, []metadata.Record{metadata.NewPartitionChange(kafka.UUID{9}, 0)})
	k.want("change of an unknown partition fails", err != nil, "true")
}

func TestDeleteACLsByPrincipalUpToTheLimit(t *testing.T) {
	t.Parallel()
	k := newCluster(t)
	k.must(k.createACLs(rule(2, 3, "t", "User:a", "*", 3, 3), rule(3, 3, "g", "User:a", "*", 3, 3),
		rule(2, 3, "t", "User:b", "*", 3, 3)))
	remove := func(filters int) Result {
		return k.c.DeleteACLs(k.at(), &kmsg.DeleteACLsRequest{Filters: slices.Repeat([]kmsg.DeleteACLsRequestFilter{{
			ResourceType: 2, ResourcePatternType: 1, Principal: new("User:a"), Operation: 1, PermissionType: 1,
		}}, filters)})
	}
	k.want("at the limit", kinds(remove(MaxRecordsPerRequest).Records), "RemoveAccessControlEntry")
	k.want("beyond it", codeOf(remove(MaxRecordsPerRequest+1)), "INVALID_REQUEST")
}

func TestInvalidFeatureUpdatesNameTheirFault(t *testing.T) {
	t.Parallel()
	k := newCluster(t)
	for want, update := range map[string]featureUpdate{
		"cannot be less than 0":         {metadata.FeatureELR, -1, featureSafeDowngrade},
		"does not support this feature": {"unknown", 0, featureUpgrade},
		"only supports versions":        {metadata.FeatureELR, 99, featureUpgrade},
	} {
		if err := k.updateFeatures(1, update).Err; err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v: got %v, want %q", update, err, want)
		}
	}
}

func TestOnlyTopicAndBrokerListsCanBeAppendedTo(t *testing.T) {
	t.Parallel()
	k := newCluster(t)
	k.want("client metrics", codeOf(k.c.IncrementalAlterConfigs(k.at(), incremental(metadata.ResourceClientMetrics, "m",
		configOp{kmsg.IncrementalAlterConfigOpAppend, "metrics", new("a")}))), "INVALID_CONFIG")
}

func TestCleanShutdownIsReportedFromRegistrationVersion3(t *testing.T) {
	t.Parallel()
	for version, want := range map[int16]string{2: "[]", 3: "[2]"} {
		k := newOutage(t)
		k.fence(3)
		k.fence(2)
		k.now = k.now.Add(k.c.sessionTimeout())
		req := registration(2, 2)
		req.Version, req.PreviousBrokerEpoch = version, k.broker(2).Epoch
		k.must(k.c.RegisterBroker(k.at(), req))
		k.want(fmt.Sprint("ELR after version ", version), k.partition("t", 0).ELR, want)
	}
}

func TestLeaderMayStayInRecovery(t *testing.T) {
	t.Parallel()
	k := newOutage(t)
	k.crashAll()
	k.report(2, held(0, 9))
	k.want("election", k.electUnclean(), "<nil>")
	topic, _ := k.c.Image().Topic("t")
	var got []string
	for _, state := range []int8{metadata.Recovering, 2, metadata.Recovered} {
		req := alterRequest(k.cluster, 2, topic.ID, k.partition("t", 0), 2)
		req.Topics[0].Partitions[0].LeaderRecoveryState = state
		got = append(got, codeOf(k.apply(k.c.AlterPartition(k.at(), req))))
	}
	k.want("results", got, "[ok INVALID_REQUEST ok]")
	k.expect("2")
}

func TestPeriodicUncleanElectionsContinueAtOnceAfterAFullRun(t *testing.T) {
	t.Parallel()
	k := newCluster(t, "unclean.leader.election.interval.ms=1000", "metadata.max.idle.interval.ms=0")
	k.start(1, 2)
	k.fence(2)
	k.topic("t", slices.Repeat([][]int32{{1, 2}}, recordsPerRun+1)...)
	k.unfence(2)
	k.fence(1)
	k.replay([]metadata.Record{&metadata.ConfigRecord{
		ResourceType: metadata.ResourceBroker, Name: "unclean.leader.election.enable", Value: new("true"),
	}})
	k.now = k.now.Add(time.Second)
	var runs []int
	for range 3 {
		runs = append(runs, len(k.must(k.c.Tick(k.at())).Records))
	}
	k.want("records per run", runs, fmt.Sprint([]int{recordsPerRun, 1, 0}))
}

// The election does not wait for reports: the replicas that are in sync are being removed.
func TestUncleanCancellationElectsAnOriginalReplicaAtOnce(t *testing.T) {
	t.Parallel()
	k := clusterAt(t, metadata.LevelLatest, "unclean.leader.election.enable=true")
	k.topic("t", []int32{1})
	k.reassignTo("t", 2, 3)
	k.inSync("t", 0, 1, 2)
	k.fence(1)
	k.unfence(1)
	k.c.ReportLogs(1, k.broker(1).Epoch, nil)
	k.want("cancellation", codeOf(k.reassignTo("t", nil...)), "ok")
	p := k.partition("t", 0)
	k.want("partition", []any{p.Replicas, p.Leader, p.RecoveryState == metadata.Recovering}, "[[1] 1 true]")
}

// Stale reports are dropped once per round of heartbeats, which ends with one that is not full.
func TestStaleReportsAreDroppedAtTheEndOfARound(t *testing.T) {
	t.Parallel()
	k := newOutage(t)
	k.crashAll()
	for id := int32(1); id <= 3; id++ {
		k.report(id, held(0, 9))
	}
	var kept []int
	for _, n := range []int{election.MaxReports, election.MaxReports - 1} {
		k.c.ReportLogs(2, k.broker(2).Epoch, make([]election.Report, n))
		kept = append(kept, len(k.c.contacts[2].logs))
	}
	k.want("reports", kept, "[1 0]")
}

func TestRestoreLimitsAreInclusive(t *testing.T) {
	t.Parallel()
	k := newCluster(t)
	longest := &metadata.UserScramCredentialRecord{
		Name: strings.Repeat("x", maxConfigLength), Salt: make([]byte, maxConfigLength), Mechanism: 1,
		Iterations: MinScramIterations, StoredKey: make([]byte, 32), ServerKey: make([]byte, 32),
	}
	short := *longest
	short.Name, short.Salt = "u", nil
	credentials := append(slices.Repeat([]*metadata.UserScramCredentialRecord{&short}, MaxRecordsPerRequest-1), longest)
	r := k.c.RestoreTopics(k.at(), &kmsg.CreateTopicsRequest{}, Restore{Credentials: credentials})
	k.want("result", []any{codeOf(r), len(r.Records)}, "[ok 2]")
}

func TestLastKnownELRStaysEmptyWithoutTheFeature(t *testing.T) {
	t.Parallel()
	k := newCluster(t).withoutELR()
	k.start(1)
	k.topic("t", []int32{1})
	k.fence(1)
	p := k.partition("t", 0)
	k.want("partition", []any{p.Leader, p.ISR, p.ELR, p.LastKnownELR}, "[-1 [1] [] []]")
}
