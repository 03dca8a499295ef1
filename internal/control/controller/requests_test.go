package controller

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
)

func TestValidateOnlyWritesNothing(t *testing.T) {
	t.Parallel()
	k := clusterAt(t, metadata.LevelLatest)
	k.topic("t", []int32{1})
	for _, validate := range []bool{false, true} {
		edit := incremental(metadata.ResourceTopic, "t", configOp{name: "retention.ms", value: new("1")})
		edit.ValidateOnly = validate
		for i, r := range []Result{
			k.c.IncrementalAlterConfigs(k.at(), edit),
			k.c.AlterConfigs(k.at(), &kmsg.AlterConfigsRequest{ValidateOnly: validate,
				Resources: []kmsg.AlterConfigsRequestResource{{
					ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "t",
					Configs: []kmsg.AlterConfigsRequestResourceConfig{{Name: "retention.ms", Value: new("1")}},
				}}}),
			k.c.AlterClientQuotas(k.at(), &kmsg.AlterClientQuotasRequest{ValidateOnly: validate,
				Entries: []kmsg.AlterClientQuotasRequestEntry{{
					Entity: []kmsg.AlterClientQuotasRequestEntryEntity{{Type: "user"}},
					Ops:    []kmsg.AlterClientQuotasRequestEntryOp{quotaOp("request_percentage", 1)},
				}}}),
			k.c.UpdateFeatures(k.at(), &kmsg.UpdateFeaturesRequest{ValidateOnly: validate,
				FeatureUpdates: []kmsg.UpdateFeaturesRequestFeatureUpdate{
					{Feature: metadata.FeatureTransaction, MaxVersionLevel: 1, AllowDowngrade: true},
				}}),
		} {
			k.want(fmt.Sprint("request ", i), []any{codeOf(r), len(r.Records) == 0}, fmt.Sprint([]any{"ok", validate}))
		}
	}
}

func TestRegisteredControllersHoldFeaturesBack(t *testing.T) {
	t.Parallel()
	const level = metadata.LevelControllerRecords
	k := clusterAt(t, level)
	register := func(lowest, highest metadata.Level) Result {
		return k.apply(k.c.RegisterController(k.at(), &kmsg.ControllerRegistrationRequest{
			ControllerID: 9, Listeners: []kmsg.ControllerRegistrationRequestListener{{Name: "C", Host: "h", Port: 1}},
			Features: []kmsg.ControllerRegistrationRequestFeature{
				{Name: metadata.FeatureMetadataVersion, MinSupportedVersion: int16(lowest),
					MaxSupportedVersion: int16(highest)},
			},
		}))
	}
	upgrade := func() string {
		return codeOf(k.updateFeatures(1, featureUpdate{metadata.FeatureMetadataVersion, int16(level + 1),
			featureUpgrade}))
	}
	k.want("too new", codeOf(register(level+1, level+1)), "UNSUPPORTED_VERSION")
	k.want("endpoints", len(register(level, level).Records[0].(*metadata.RegisterControllerRecord).EndPoints), "1")
	k.want("upgrade", upgrade(), "INVALID_UPDATE_VERSION")
	register(level, level+1)
	k.want("upgrade after the controller's", upgrade(), "ok")
	k.want("its settings", codeOf(k.setConfig(metadata.ResourceBroker, "9", "log.retention.ms", "1")), "ok")
}

// Enabling ELR moves min.insync.replicas from brokers to the cluster, and leaves the settings of topics alone.
func TestEnablingELRKeepsTopicSettings(t *testing.T) {
	t.Parallel()
	k := clusterAt(t, metadata.LevelELR)
	k.topic("t", []int32{1})
	resources := []metadata.ConfigResource{
		{Type: metadata.ResourceTopic, Name: "t"}, {Type: metadata.ResourceBroker},
		{Type: metadata.ResourceBroker, Name: "2"},
	}
	for _, r := range resources {
		k.must(k.setConfig(r.Type, r.Name, "min.insync.replicas", "2"))
	}
	k.must(k.setConfig(metadata.ResourceBroker, "3", "log.retention.ms", "1"))
	r := k.apply(k.updateFeatures(1, featureUpdate{metadata.FeatureELR, 1, featureUpgrade}))
	for i, want := range []string{"2", "2", ""} {
		value, _ := k.c.Image().ConfigValue(resources[i], "min.insync.replicas")
		k.want(fmt.Sprint(resources[i]), value, want)
	}
	k.want("records", len(r.Records) <= 2, "true")
}

func TestSettingsWithoutAnEffectAreRejected(t *testing.T) {
	t.Parallel()
	k := clusterAt(t, metadata.LevelLatest)
	k.want("built-in", codeOf(k.setConfig(metadata.ResourceGroup, "g", "streams.assignor.name", "sticky")), "ok")
	k.want("plug-in", codeOf(k.setConfig(metadata.ResourceGroup, "g", "streams.assignor.name", "own")), "INVALID_CONFIG")
	// A value that was taken over from Kafka does not block other changes.
	k.replay([]metadata.Record{&metadata.ConfigRecord{
		ResourceType: metadata.ResourceGroup, ResourceName: "g", Name: "streams.assignor.name", Value: new("own"),
	}})
	k.want("other setting", codeOf(k.setConfig(metadata.ResourceGroup, "g", "share.delivery.count.limit", "3")), "ok")
}

func TestDeleteTopicsReportsEachTopicOnce(t *testing.T) {
	t.Parallel()
	k := clusterAt(t, metadata.LevelLatest)
	a, b := k.topic("a", []int32{1}), k.topic("b", []int32{1})
	type topic = kmsg.DeleteTopicsRequestTopic
	var got []string
	for _, deleted := range k.c.DeleteTopics(k.at(), &kmsg.DeleteTopicsRequest{Topics: []topic{
		{Topic: new("a")}, {TopicID: a.ID}, {Topic: new("x")}, {Topic: new("x")}, {TopicID: kafka.UUID{9}},
		{TopicID: kafka.UUID{9}}, {Topic: new("y")}, {TopicID: kafka.UUID{8}}, {}, {TopicID: b.ID},
	}}).Reply.(DeleteTopicsReply).Topics {
		got = append(got, deleted.Name+":"+codeOf(Result{Err: deleted.Err}))
	}
	k.want("results", got, "[a:INVALID_REQUEST a:INVALID_REQUEST x:INVALID_REQUEST :INVALID_REQUEST "+
		"y:UNKNOWN_TOPIC_OR_PARTITION :UNKNOWN_TOPIC_ID :INVALID_REQUEST b:ok]")
	k = newCluster(t, "delete.topic.enable=false")
	k.want("disabled", codeOf(k.c.DeleteTopics(k.at(), &kmsg.DeleteTopicsRequest{})), "TOPIC_DELETION_DISABLED")
}

func TestReassignmentMayBeRequiredToKeepTheReplicationFactor(t *testing.T) {
	t.Parallel()
	k := clusterAt(t, metadata.LevelLatest)
	k.topic("t", []int32{1, 2})
	k.reassignTo("t", 1, 3)
	for want, target := range map[string][]int32{"ok": {3, 2}, "INVALID_REPLICATION_FACTOR": {1, 2, 3}} {
		k.want("result", codeOf(k.c.AlterPartitionAssignments(k.at(), &kmsg.AlterPartitionAssignmentsRequest{
			Version: 1, Topics: []kmsg.AlterPartitionAssignmentsRequestTopic{{
				Topic: "t", Partitions: []kmsg.AlterPartitionAssignmentsRequestTopicPartition{{Replicas: target}},
			}},
		})), want)
	}
}

func TestElectionOfAllPartitionsOmitsThoseThatNeedNone(t *testing.T) {
	t.Parallel()
	k := clusterAt(t, metadata.LevelLatest)
	k.topic("t", []int32{1, 2}, []int32{2, 1}, []int32{3, 2})
	k.fence(1, 3)
	k.unfence(1)
	k.inSync("t", 0, 2, 1)
	var got []string
	for _, p := range k.must(k.c.ElectLeaders(k.at(),
		&kmsg.ElectLeadersRequest{})).Reply.(ElectLeadersReply).Partitions {
		got = append(got, fmt.Sprint(p.Partition, ":", codeOf(Result{Err: p.Err})))
	}
	k.want("results", []any{got, k.partition("t", 0).Leader}, "[[0:ok 2:PREFERRED_LEADER_NOT_AVAILABLE] 1]")
}

// A replica that moves between online directories keeps its data, so it stays eligible.
func TestMovedReplicaStaysEligible(t *testing.T) {
	t.Parallel()
	k := clusterAt(t, metadata.LevelLatest, "min.insync.replicas=2")
	req := registration(4, 1)
	req.LogDirs = append(req.LogDirs, dirOf(44))
	k.must(k.c.RegisterBroker(k.at(), req))
	k.unfence(4)
	topic := k.topic("t", []int32{1, 4})
	k.inSync("t", 0, 1)
	for _, dir := range []kafka.UUID{dirOf(4), dirOf(4), dirOf(44), kafka.DirLost} {
		k.must(k.assignDirectory(4, k.broker(4).Epoch, topic.ID, dir, 0))
		k.want("eligible", slices.Contains(k.partition("t", 0).ELR, 4), fmt.Sprint(dir != kafka.DirLost))
	}
}

// A restart skips the session timeout only if the old process closed its connection and had the same directories.
func TestQuickRestartNeedsTheSameDirectories(t *testing.T) {
	t.Parallel()
	k := clusterAt(t, metadata.LevelLatest)
	k.c.BrokerConnectionLost(k.now, 1)
	k.now = k.now.Add(time.Second)
	moved := registration(1, 2)
	moved.LogDirs = [][16]byte{dirOf(9)}
	k.want("other directories", codeOf(k.c.RegisterBroker(k.at(), moved)), "DUPLICATE_BROKER_REGISTRATION")
	moved.LogDirs = nil
	k.want("fewer directories", codeOf(k.c.RegisterBroker(k.at(), moved)), "DUPLICATE_BROKER_REGISTRATION")
	k.want("the same", codeOf(k.c.RegisterBroker(k.at(), registration(1, 2))), "ok")
}

// A token is valid through its last millisecond, and a requested period only shortens the configured one (KIP-48).
func TestTokenLifetimes(t *testing.T) {
	t.Parallel()
	sets := []string{
		"delegation.token.secret.key=s", "delegation.token.max.lifetime.ms=10000",
		"delegation.token.expiry.time.ms=4000",
		"delegation.token.expiry.check.interval.ms=1000",
	}
	create := func(k *cluster) Result {
		return k.c.CreateDelegationToken(k.at(), &kmsg.CreateDelegationTokenRequest{}, "User:a", "User:a")
	}
	k := clusterAt(t, metadata.LevelDelegationTokens-1, sets...)
	k.want("old metadata.version", codeOf(create(k)), "UNSUPPORTED_VERSION")
	k = clusterAt(t, metadata.LevelDelegationTokens, sets...)
	start, token := k.now.UnixMilli(), k.must(create(k)).Reply.(TokenReply)
	for _, c := range []struct {
		wait         time.Duration
		period, want int64
	}{{0, 1000, 1000}, {time.Second, 0, 5000}, {4 * time.Second, 9000, 9000}, {4 * time.Second, -1, 10000},
		{time.Second, 1, 10000}} {
		k.pass(c.wait, 1, 2, 3)
		r := k.must(k.c.RenewDelegationToken(k.at(),
			&kmsg.RenewDelegationTokenRequest{HMAC: token.HMAC, RenewTimeMillis: c.period}, "User:a"))
		k.want("expiry", r.Reply.(TokenReply).Token.ExpirationTimestamp-start, fmt.Sprint(c.want))
	}
	for range recordsPerRun + 1 {
		k.must(create(k))
	}
	k.want("expired", k.pass(5*time.Second, 1, 2, 3), "map[RemoveDelegationTokenRecord:1002]")
}

func TestRegistrationStoresTheListeners(t *testing.T) {
	t.Parallel()
	k := newCluster(t)
	k.want("endpoints", k.c.RegisterBroker(k.at(), registration(1, 1)).Records[0].(*metadata.RegisterBrokerRecord).
		EndPoints, fmt.Sprint([]metadata.Endpoint{{Name: "PLAINTEXT", Host: "b", Port: 9092}}))
}

// The followers of one leader's partitions vary, so that its failure spreads the load over the cluster.
func TestPlacementVariesTheFollowers(t *testing.T) {
	t.Parallel()
	k := clusterAt(t, metadata.LevelLatest)
	pairs := map[string]bool{}
	for _, rec := range k.create(createRequest("t", 90, 2)).Records {
		if p, ok := rec.(*metadata.PartitionRecord); ok {
			pairs[fmt.Sprint(p.Replicas)] = true
		}
	}
	k.want("pairs of leader and follower", len(pairs), "6")
}

// Only a node that is also a broker needs memory for open replicas.
func TestDedicatedControllerIsNotChargedForReplicas(t *testing.T) {
	t.Parallel()
	k := clusterAt(t, metadata.LevelLatest)
	k.c.opt.MemoryLimit = 4 * 10 * logBytes
	k.want("combined", codeOf(k.create(createRequest("t", 10, 3))), "POLICY_VIOLATION")
	k.c.opt.Static = newCluster(t, "process.roles=controller", "listeners=CONTROLLER://:9093",
		"controller.listener.names=CONTROLLER", "controller.quorum.voters=1@localhost:9093").c.opt.Static
	k.want("dedicated", codeOf(k.create(createRequest("t", 10, 3))), "ok")
}

func TestQuotaEntityNamedTwiceIsRejected(t *testing.T) {
	t.Parallel()
	k := newCluster(t)
	entry := kmsg.AlterClientQuotasRequestEntry{Entity: []kmsg.AlterClientQuotasRequestEntryEntity{{Type: "user"}}}
	req := &kmsg.AlterClientQuotasRequest{Entries: []kmsg.AlterClientQuotasRequestEntry{entry, entry}}
	k.want("result", codeOf(k.c.AlterClientQuotas(k.at(), req)), "INVALID_REQUEST")
}
