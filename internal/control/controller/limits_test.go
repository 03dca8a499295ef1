package controller

import (
	"bytes"
	"crypto/sha512"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// want compares the default format of a value.
func (k *cluster) want(what string, got any, want string) {
	k.t.Helper()
	if fmt.Sprint(got) != want {
		k.t.Errorf("%s: got %v, want %s", what, got, want)
	}
}

// codeOf returns the name of the request's error, else of the first item's, else "ok".
func codeOf(r Result) string {
	err, _ := r.Err.(*Error)
	switch reply := r.Reply.(type) {
	case CreateTopicsReply:
		if len(reply.Topics) > 0 {
			err = reply.Topics[0].Err
		}
	case CreatePartitionsReply:
		err = reply.Topics[0].Err
	case AlterConfigsReply:
		err = reply.Resources[0].Err
	case CreateACLsReply:
		err = reply.Errs[0]
	case AlterClientQuotasReply:
		err = reply.Entries[0].Err
	case AlterScramReply:
		err = reply.Users[0].Err
	case AlterReassignmentsReply:
		err = reply.Partitions[0].Err
	case AlterPartitionReply:
		err = reply.Partitions[0].Err
	case AssignReplicasReply:
		err = reply.Replicas[0].Err
	}
	if err == nil {
		return "ok"
	}
	return err.Err.Error()
}

// clusterAt returns a cluster of three brokers that was formatted with the given metadata.version.
func clusterAt(t *testing.T, level metadata.Level, sets ...string) *cluster {
	k := newCluster(t, sets...)
	k.c, k.next, k.log = New(k.c.opt), 1, nil
	k.apply(k.c.Activate(k.at(), level))
	k.start(1, 2, 3)
	return k
}

func (k *cluster) create(topics ...kmsg.CreateTopicsRequestTopic) Result {
	return k.c.CreateTopics(k.at(), &kmsg.CreateTopicsRequest{Topics: topics})
}

func (k *cluster) setConfig(kind int8, resource, name, value string) Result {
	return k.c.IncrementalAlterConfigs(k.at(), incremental(kind, resource, configOp{name: name, value: &value}))
}

func (k *cluster) createACLs(rules ...kmsg.CreateACLsRequestCreation) Result {
	return k.c.CreateACLs(k.at(), &kmsg.CreateACLsRequest{Creations: rules})
}

func (k *cluster) upsert(u kmsg.AlterUserSCRAMCredentialsRequestUpsertion) Result {
	return k.c.AlterUserScramCredentials(k.at(), &kmsg.AlterUserSCRAMCredentialsRequest{
		Upsertions: []kmsg.AlterUserSCRAMCredentialsRequestUpsertion{u},
	})
}

// setQuota sets a quota of an entity such as "user=a,client-id", in which a part without a name is the default.
func (k *cluster) setQuota(entity string, ops ...kmsg.AlterClientQuotasRequestEntryOp) Result {
	entry := kmsg.AlterClientQuotasRequestEntry{Ops: ops}
	for part := range strings.FieldsFuncSeq(entity, func(r rune) bool { return r == ',' }) {
		kind, name, named := strings.Cut(part, "=")
		entry.Entity = append(entry.Entity, kmsg.AlterClientQuotasRequestEntryEntity{Type: kind})
		if named {
			entry.Entity[len(entry.Entity)-1].Name = &name
		}
	}
	return k.c.AlterClientQuotas(k.at(), &kmsg.AlterClientQuotasRequest{
		Entries: []kmsg.AlterClientQuotasRequestEntry{entry},
	})
}

func quotaOp(key string, value float64) kmsg.AlterClientQuotasRequestEntryOp {
	return kmsg.AlterClientQuotasRequestEntryOp{Key: key, Value: value}
}

// Each feature is available from exactly the metadata.version that introduced it in Kafka.
func TestFeaturesStartAtTheirMetadataVersion(t *testing.T) {
	t.Parallel()
	succeeds := func(request func(k *cluster) Result) func(*cluster) bool {
		return func(k *cluster) bool { return codeOf(request(k)) == "ok" }
	}
	for i, c := range []struct {
		level metadata.Level
		works func(k *cluster) bool
	}{
		{metadata.LevelScram, succeeds(func(k *cluster) Result { return k.upsert(scramUp("u", 1, 4096)) })},
		{metadata.LevelSkipISREpochBump, func(k *cluster) bool {
			k.inSync("t", 0, 1)
			return k.partition("t", 0).LeaderEpoch == 0
		}},
		{metadata.LevelTransactions, func(k *cluster) bool { return strings.Contains(kinds(k.log), "Transaction") }},
		{metadata.LevelControllerRecords, succeeds(func(k *cluster) Result {
			return k.c.RegisterController(k.at(), &kmsg.ControllerRegistrationRequest{ControllerID: 9})
		})},
		{metadata.LevelDirectories, func(k *cluster) bool {
			return slices.Contains(k.partition("t", 0).Directories, dirOf(1))
		}},
		{metadata.LevelDirectories, func(k *cluster) bool {
			k.reassignTo("t", 1, 2, 3)
			return slices.Contains(k.partition("t", 0).Directories, dirOf(3))
		}},
		{metadata.LevelDirectories, func(k *cluster) bool {
			req := registration(4, 1)
			req.LogDirs = nil
			return k.c.RegisterBroker(k.at(), req).Err != nil
		}},
		{metadata.LevelDirectories, succeeds(func(k *cluster) Result {
			topic, _ := k.c.Image().Topic("t")
			return k.assignDirectory(1, k.broker(1).Epoch, topic.ID, dirOf(1), 0)
		})},
		{metadata.LevelDirectories, func(k *cluster) bool {
			k.must(k.heartbeat(1, func(h *kmsg.BrokerHeartbeatRequest) { h.OfflineLogDirs = [][16]byte{dirOf(1)} }))
			return k.partition("t", 0).Leader == 2
		}},
		{metadata.LevelELR, func(k *cluster) bool {
			k.apply(k.updateFeatures(1, featureUpdate{metadata.FeatureELR, 1, featureUpgrade}))
			k.must(k.setConfig(metadata.ResourceTopic, "t", "min.insync.replicas", "2"))
			k.inSync("t", 0, 1)
			return len(k.partition("t", 0).ELR) == 1
		}},
		{metadata.LevelCordonedDirs, succeeds(func(k *cluster) Result {
			return k.setConfig(metadata.ResourceBroker, "1", "cordoned.log.dirs", "*")
		})},
		{metadata.LevelCordonedDirs, func(k *cluster) bool {
			k.must(k.heartbeat(1, func(h *kmsg.BrokerHeartbeatRequest) { h.CordonedLogDirs = [][16]byte{dirOf(1)} }))
			return k.broker(1).AllCordoned()
		}},
		{metadata.LevelCIDR, succeeds(func(k *cluster) Result {
			return k.createACLs(rule(2, 3, "t", "User:a", "10.0.0.0/32", 3, 3))
		})},
	} {
		for _, level := range []metadata.Level{c.level - 1, c.level} {
			k := clusterAt(t, level)
			if k.topic("t", []int32{1, 2}); c.works(k) != (level == c.level) {
				t.Errorf("feature %d starts at level %d, but not so at level %d", i, c.level, level)
			}
		}
	}
}

func TestLimitsAreInclusive(t *testing.T) {
	t.Parallel()
	k := clusterAt(t, metadata.LevelLatest)
	k.topic("t", []int32{1})
	acls := func(n int) (rules []kmsg.CreateACLsRequestCreation) {
		for i := range n {
			rules = append(rules, rule(2, 3, fmt.Sprint(i), fmt.Sprint("User:", i), "*", 3, 3))
		}
		return rules
	}
	grow := func(counts ...int) Result {
		req := &kmsg.CreatePartitionsRequest{}
		for i, n := range counts {
			req.Topics = append(req.Topics, kmsg.CreatePartitionsRequestTopic{Topic: "tu"[i : i+1], Count: int32(n)})
		}
		return k.c.CreatePartitions(k.at(), req)
	}
	k.topic("u", []int32{1})
	policy := func(n int) string { return "delete" + strings.Repeat(" ", n-len("delete")) }
	for i, c := range []struct {
		limit   int
		request func(n int) Result
		beyond  string
	}{
		{7, func(n int) Result { return k.createACLs(rule(int8(n), 3, "r", "User:a", "*", 3, 3)) }, "INVALID_REQUEST"},
		{15, func(n int) Result { return k.createACLs(rule(2, 3, "r", "User:a", "*", int8(n), 3)) }, "INVALID_REQUEST"},
		{128, func(n int) Result {
			return k.createACLs(rule(2, 3, "r", "User:a", fmt.Sprint("::/", n), 3, 3))
		}, "INVALID_REQUEST"},
		{MaxRecordsPerRequest, func(n int) Result { return k.createACLs(acls(n)...) }, "POLICY_VIOLATION"},
		{MaxRecordsPerRequest - 1, func(n int) Result { return k.create(createRequest("n", int32(n), 1)) },
			"POLICY_VIOLATION"},
		{MaxRecordsPerRequest + 1, func(n int) Result { return grow(n) }, "INVALID_PARTITIONS"},
		{MaxRecordsPerRequest, func(n int) Result { return grow(2, n) }, "POLICY_VIOLATION"},
		{3, func(n int) Result { return k.create(createRequest("n", 1, int16(n))) }, "INVALID_REPLICATION_FACTOR"},
		{16384, func(n int) Result { return k.upsert(scramUp("u", 2, int32(n))) }, "UNACCEPTABLE_CREDENTIAL"},
		{32767, func(n int) Result {
			return k.setConfig(metadata.ResourceTopic, "t", "cleanup.policy", policy(n))
		}, "INVALID_CONFIG"},
		{32767, func(n int) Result {
			return k.create(withConfig(createRequest("n", 1, 1), "cleanup.policy", new(policy(n))))
		}, "INVALID_CONFIG"},
		{math.MaxInt32, func(n int) Result {
			return k.setQuota("ip", quotaOp("connection_creation_rate", float64(n)))
		}, "INVALID_REQUEST"},
	} {
		k.want(fmt.Sprint("limit ", i), []string{codeOf(c.request(c.limit)), codeOf(c.request(c.limit + 1))},
			"[ok "+c.beyond+"]")
	}
}

func TestInvalidRequestsWriteNothing(t *testing.T) {
	t.Parallel()
	k := clusterAt(t, metadata.LevelLatest)
	topic := k.topic("t", []int32{1, 2})
	acl := func(host string) Result { return k.createACLs(rule(2, 3, "r", "User:a", host, 3, 3)) }
	assigned := func(partitions int32, factor int16, partition int32, replicas ...int32) Result {
		return k.create(withReplicas(createRequest("n", partitions, factor), partition, replicas...))
	}
	edit := func(kind int8, resource string, ops ...configOp) Result {
		return k.c.IncrementalAlterConfigs(k.at(), incremental(kind, resource, ops...))
	}
	replace := func(configs ...kmsg.AlterConfigsRequestResourceConfig) Result {
		return k.c.AlterConfigs(k.at(), &kmsg.AlterConfigsRequest{Resources: []kmsg.AlterConfigsRequestResource{
			{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "t", Configs: configs},
		}})
	}
	retention := kmsg.AlterConfigsRequestResourceConfig{Name: "retention.ms", Value: new("1")}
	rate, epoch := quotaOp("producer_byte_rate", 1), k.broker(1).Epoch
	noPassword := scramUp("u", 1, 4096)
	noPassword.SaltedPassword = nil
	const topics, brokers, appendOp = metadata.ResourceTopic, metadata.ResourceBroker,
		kmsg.IncrementalAlterConfigOpAppend
	for want, results := range map[string][]Result{
		"INVALID_REQUEST": {
			acl(""), acl("host/8"), acl("fe80::1%eth0/64"), acl("10.0.0.0/x"),
			k.createACLs(rule(1, 3, "r", "User:a", "*", 3, 3)), k.createACLs(rule(2, 3, "r", "User:a", "*", 1, 3)),
			assigned(1, -1, 0, 1), assigned(-1, 1, 0, 1), k.create(createRequest(kafka.MetadataTopic, 1, 1)),
			edit(topics, ""), edit(brokers, "-1"), edit(brokers, "x"), edit(metadata.ResourceGroup, ""),
			edit(metadata.ResourceClientMetrics, ""), edit(metadata.ResourceBrokerLogger, "1"),
			edit(topics, "t", configOp{appendOp, "cleanup.policy", nil}),
			edit(topics, "t", configOp{9, "retention.ms", nil}),
			k.setConfig(metadata.ResourceClientMetrics, "m", "unknown", "1"),
			replace(retention, retention), replace(kmsg.AlterConfigsRequestResourceConfig{Name: "retention.ms"}),
			k.setQuota("", rate), k.setQuota("group=g", rate), k.setQuota("user,user=a", rate),
			k.setQuota("user=", rate),
			k.setQuota("user,ip", rate), k.setQuota("ip", rate), k.setQuota("user", rate, rate),
			k.setQuota("user", quotaOp("request_percentage", 0)),
			k.setQuota("user", quotaOp("request_percentage", math.NaN())),
			k.setQuota("user", quotaOp("request_percentage", math.Inf(1))), k.setQuota("user", quotaOp(rate.Key, 1.5)),
			k.setQuota("user", quotaOp(rate.Key, 1e19)),
		},
		"INVALID_REPLICA_ASSIGNMENT": {
			assigned(-1, -1, -1, 1), assigned(-1, -1, 1, 1), assigned(-1, -1, 0), assigned(-1, -1, 0, 1, 1),
			assigned(-1, -1, 0, 1, 9), k.create(withReplicas(withReplicas(createRequest("n", -1, -1), 0, 1), 0, 2)),
			k.reassignTo("t", []int32{}...), k.reassignTo("t", 1, 1), k.reassignTo("t", 9),
		},
		"INVALID_CONFIG": {
			edit(topics, "t", configOp{appendOp, "unknown", new("a")}),
			k.setConfig(metadata.ResourceGroup, "g", "x", "1"),
			k.setConfig(metadata.ResourceClientMetrics, "m", "interval.ms", "x"),
			k.create(withConfig(createRequest(kafka.GroupTopic, 1, 1), "remote.storage.enable", new("true"))),
		},
		"INVALID_TOPIC_EXCEPTION":    {edit(topics, "a b")},
		"UNSUPPORTED_VERSION":        {edit(99, "x")},
		"BROKER_ID_NOT_REGISTERED":   {edit(brokers, "0")},
		"UNACCEPTABLE_CREDENTIAL":    {k.upsert(noPassword)},
		"STALE_BROKER_EPOCH":         {k.assignDirectory(1, epoch+1, topic.ID, dirOf(1), 0)},
		"UNKNOWN_TOPIC_ID":           {k.assignDirectory(1, epoch, kafka.UUID{9}, dirOf(1), 0)},
		"UNKNOWN_TOPIC_OR_PARTITION": {k.assignDirectory(1, epoch, topic.ID, dirOf(1), 1), k.reassignTo("missing", 1)},
		"NOT_LEADER_OR_FOLLOWER":     {k.assignDirectory(3, k.broker(3).Epoch, topic.ID, dirOf(3), 0)},
		"ok": { // valid, but without an effect
			k.reassignTo("t", 1, 2), k.assignDirectory(1, epoch, topic.ID, dirOf(1), 0), edit(brokers, "2"),
			k.setQuota("user", kmsg.AlterClientQuotasRequestEntryOp{Key: rate.Key, Remove: true}),
		},
	} {
		for i, r := range results {
			k.want(fmt.Sprint(want, " ", i), []any{codeOf(r), len(r.Records)}, "["+want+" 0]")
		}
	}
}

func (k *cluster) reassignTo(topic string, replicas ...int32) Result {
	return k.apply(k.c.AlterPartitionAssignments(k.at(), &kmsg.AlterPartitionAssignmentsRequest{
		Topics: []kmsg.AlterPartitionAssignmentsRequestTopic{{
			Topic: topic, Partitions: []kmsg.AlterPartitionAssignmentsRequestTopicPartition{{Replicas: replicas}},
		}},
	}))
}

func TestReassignmentStates(t *testing.T) {
	t.Parallel()
	k := clusterAt(t, metadata.LevelLatest)
	k.start(4, 5)
	topic := k.topic("t", []int32{2, 1})
	k.topic("idle", []int32{1})
	state := func() []any {
		p := k.partition("t", 0)
		return []any{p.Replicas, p.AddingReplicas, p.RemovingReplicas, p.ISR, p.Leader}
	}
	k.reassignTo("t", 5, 4)
	k.want("started", state(), "[[5 4 1 2] [4 5] [1 2] [2 1] 2]")
	listed := k.c.ListPartitionReassignments(&kmsg.ListPartitionReassignmentsRequest{
		Topics: []kmsg.ListPartitionReassignmentsRequestTopic{
			{Topic: "t", Partitions: []int32{0, 1}}, {Topic: "idle", Partitions: []int32{0}},
		},
	})
	k.want("listed", len(listed), "1")
	k.inSync("t", 0, 2, 1, 4)
	k.reassignTo("t", 3, 4, 5)
	k.want("redirected", state(), "[[3 4 5 1 2] [3 5] [1 2] [2 1 4] 2]")
	k.reassignTo("t", nil...)
	k.want("cancelled", state(), "[[4 1 2] [] [] [2 1 4] 2]")
	k.inSync("t", 0, 2, 4)
	k.reassignTo("t", 4, 1) // a smaller replica set needs all its members in sync
	k.want("shrinking", state(), "[[4 1 2] [] [2] [2 4] 2]")
	k.inSync("t", 0, 2, 1)
	k.reassignTo("t", 4, 1, 2)
	k.reassignTo("t", 4, 1, 3) // one of the same size needs only the added ones
	k.want("reply", codeOf(k.apply(k.c.AlterPartition(k.at(),
		alterRequest(k, 2, topic.ID, k.partition("t", 0), 2, 3)))),
		"NEW_LEADER_ELECTED")
	k.want("replaced", state(), "[[4 1 3] [] [] [3] 3]")
}

func TestQuotaFilters(t *testing.T) {
	t.Parallel()
	k := newCluster(t)
	for i, entity := range []string{"user", "user=a", "user=b", "user=a,client-id=c", "client-id"} {
		k.must(k.setQuota(entity, quotaOp("request_percentage", float64(i+1))))
	}
	type part = kmsg.DescribeClientQuotasRequestComponent
	exact, byDefault, anyName := part{EntityType: "user", Match: new("a")}, part{EntityType: "user", MatchType: 1},
		part{EntityType: "user", MatchType: 2}
	for i, c := range []struct {
		strict bool
		parts  []part
		want   string
	}{
		{false, nil, "5"}, {false, []part{exact}, "2"}, {true, []part{exact}, "1"}, {false, []part{byDefault}, "1"},
		{false, []part{anyName}, "4"}, {false, []part{{EntityType: "ip", MatchType: 2}}, "0"},
		{false, []part{{MatchType: 2}}, "INVALID_REQUEST"}, {false, []part{exact, anyName}, "INVALID_REQUEST"},
		{false, []part{{EntityType: "group", MatchType: 2}}, "UNSUPPORTED_VERSION"},
		{false, []part{{EntityType: "user"}}, "INVALID_REQUEST"},
		{false, []part{{EntityType: "user", MatchType: 1, Match: new("a")}}, "INVALID_REQUEST"},
		{false, []part{{EntityType: "user", MatchType: 2, Match: new("a")}}, "INVALID_REQUEST"},
		{false, []part{{EntityType: "user", MatchType: 3}}, "INVALID_REQUEST"},
		{false, []part{anyName, {EntityType: "ip", MatchType: 2}}, "INVALID_REQUEST"},
	} {
		found, err := DescribeClientQuotas(k.c.Image(),
			&kmsg.DescribeClientQuotasRequest{Strict: c.strict, Components: c.parts})
		if err != nil {
			k.want(fmt.Sprint("filter ", i), err.Err, c.want)
		} else {
			k.want(fmt.Sprint("filter ", i), len(found), c.want)
		}
	}
	for i, f := range []ACLFilter{
		{ResourceType: 1, PatternType: 1, Operation: 1, PermissionType: 1},
		{PatternType: 1, Operation: 1, PermissionType: 1},
		{ResourceType: 1, Operation: 1, PermissionType: 1}, {ResourceType: 1, PatternType: 1, PermissionType: 1},
		{ResourceType: 1, PatternType: 1, Operation: 1},
	} {
		k.want("ACL filter has an unknown code", f.Unknown(), fmt.Sprint(i > 0))
	}
}

// Every string that a client stores counts towards the memory limit, and removing metadata always works.
func TestClientMetadataIsCharged(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("x", 30_000)
	salted := scramUp("u", 1, 4096)
	salted.Salt = []byte(long)
	for i, request := range []func(k *cluster) Result{
		func(k *cluster) Result { return k.createACLs(rule(2, 3, long, "User:a", "*", 3, 3)) },
		func(k *cluster) Result { return k.createACLs(rule(2, 3, "r", "User:"+long, "*", 3, 3)) },
		func(k *cluster) Result { return k.createACLs(rule(2, 3, "r", "User:a", long, 3, 3)) },
		func(k *cluster) Result { return k.upsert(scramUp(long, 1, 4096)) },
		func(k *cluster) Result { return k.upsert(salted) },
		func(k *cluster) Result { return k.setQuota("user="+long, quotaOp("request_percentage", 1)) },
		func(k *cluster) Result {
			return k.setConfig(metadata.ResourceClientMetrics, long, "interval.ms", "1000")
		},
		func(k *cluster) Result { return k.setConfig(metadata.ResourceClientMetrics, "m", "metrics", long) },
	} {
		k := newCluster(t)
		k.c.opt.MemoryLimit = 16 * imageCopies * int64(len(long))
		k.want(fmt.Sprint("request ", i), codeOf(request(k)), "POLICY_VIOLATION")
		k.c.opt.MemoryLimit *= 3
		k.want(fmt.Sprint("request ", i, " with room"), codeOf(k.apply(request(k))), "ok")
		k.c.opt.MemoryLimit = 1
		k.want(fmt.Sprint("request ", i, " repeated beyond the limit"), codeOf(request(k)), "ok")
	}
	k := clusterAt(t, metadata.LevelLatest)
	k.c.opt.MemoryLimit = 1
	for _, name := range []string{kafka.GroupTopic, kafka.TransactionTopic} {
		configured := createRequest(name, 50, 1)
		k.want(name, []string{
			codeOf(k.create(configured)), codeOf(k.create(createRequest(name, 51, 1))),
			codeOf(k.create(configured, createRequest("t", 1, 1))), codeOf(k.create(createRequest("t", 50, 1))),
		}, "[ok POLICY_VIOLATION POLICY_VIOLATION POLICY_VIOLATION]")
	}
}

func TestRestoreTopicsAndCredentials(t *testing.T) {
	t.Parallel()
	k := clusterAt(t, metadata.LevelLatest)
	existing := k.topic("old", []int32{1})
	k.must(k.upsert(scramUp("kept", 2, 8192)))
	type stored = metadata.UserScramCredentialRecord
	credential := func(name string, change func(*stored)) *stored {
		key := bytes.Repeat([]byte{1}, sha512.Size)
		rec := &stored{Name: name, Mechanism: 2, Iterations: 4096, StoredKey: key, ServerKey: key}
		if change != nil {
			change(rec)
		}
		return rec
	}
	restore := func(identity extension.RestoredTopic, credentials ...*stored) Result {
		req := &kmsg.CreateTopicsRequest{Topics: []kmsg.CreateTopicsRequestTopic{createRequest("t", 1, 1)}}
		return k.c.RestoreTopics(k.at(), req, Restore{Topics: map[string]extension.RestoredTopic{"t": identity}, Credentials: credentials})
	}
	id := kafka.UUID{7}
	valid := extension.RestoredTopic{ID: id, LeaderEpoch: math.MaxInt32 / 2}
	for _, identity := range []extension.RestoredTopic{
		{ID: existing.ID, LeaderEpoch: 1}, {ID: kafka.ZeroUUID, LeaderEpoch: 1}, {ID: id},
		{ID: id, LeaderEpoch: valid.LeaderEpoch + 1}, {ID: id, LeaderEpoch: 1, FirstPartition: 1},
	} {
		k.want(fmt.Sprint(identity), codeOf(restore(identity)), "INVALID_REQUEST")
	}
	for i, damage := range []func(*stored){
		func(c *stored) { c.Iterations-- }, func(c *stored) { c.Mechanism = 1 }, func(c *stored) { c.Name = "" },
		func(c *stored) { c.StoredKey = nil }, func(c *stored) { c.ServerKey = nil },
		func(c *stored) { c.Salt = make([]byte, 32768) }, func(c *stored) { c.Name = strings.Repeat("x", 32768) },
	} {
		k.want(fmt.Sprint("damage ", i), restore(valid, credential("u", damage)).Err != nil, "true")
	}
	k.want("too many", codeOf(restore(valid, slices.Repeat([]*stored{credential("u", nil)},
		MaxRecordsPerRequest+1)...)),
		"POLICY_VIOLATION")
	reply := k.must(restore(valid, credential("kept", nil), credential("new", nil))).Reply.(CreateTopicsReply)
	k.want("restored", []any{reply.Users, reply.ProducerIDsIssued, reply.Topics[0].TopicID == id,
		k.partition("t", 0).LeaderEpoch == valid.LeaderEpoch}, "[[new] false true true]")
	k.want("credentials", DescribeUserScramCredentials(k.c.Image(), &kmsg.DescribeUserSCRAMCredentialsRequest{}),
		"[{kept [{2 8192}] <nil>} {new [{2 4096}] <nil>}]")
	k.must(k.c.AllocateProducerIDs(k.at(), &kmsg.AllocateProducerIDsRequest{BrokerID: 1,
		BrokerEpoch: k.broker(1).Epoch}))
	k.want("producer ids", restore(valid).Reply.(CreateTopicsReply).ProducerIDsIssued, "true")
}

func (k *cluster) reportFull(id int32, dirs ...[16]byte) {
	k.c.ReportFullDirectories(id, k.broker(id).Epoch, dirs)
	k.must(k.heartbeat(id, nil))
}

// A full replica gives up leadership, and leaves the ISR only if min.insync.replicas others have disk space.
func TestFullDirectories(t *testing.T) {
	t.Parallel()
	k := clusterAt(t, metadata.LevelLatest, "min.insync.replicas=2", "leader.imbalance.check.interval.seconds=1")
	topic := k.topic("t", []int32{1, 2, 3})
	k.topic("u", []int32{1, 2})
	k.topic("v", []int32{1})
	k.topic("w", []int32{2, 3})
	state := func() (all []string) {
		for name := range strings.SplitSeq("tuvw", "") {
			all = append(all, fmt.Sprint(k.partition(name, 0).Leader, k.partition(name, 0).ISR))
		}
		return all
	}
	k.c.ReportFullDirectories(1, k.broker(1).Epoch+1, [][16]byte{dirOf(1)})
	k.c.ReportFullDirectories(9, 0, [][16]byte{dirOf(1)})
	k.reportFull(2, dirOf(1))
	k.pass(time.Second, 1, 2, 3)
	k.want("stale or foreign reports", state(), "[1 [1 2 3] 1 [1 2] 1 [1] 2 [2 3]]")
	k.reportFull(1, dirOf(1))
	k.pass(2*time.Second, 2, 3)
	k.want("one full broker", state(), "[2 [2 3] 2 [1 2] 1 [1] 2 [2 3]]")
	rejoin := func() string {
		return codeOf(k.apply(k.c.AlterPartition(k.at(), alterRequest(k, 2, topic.ID, k.partition("t", 0), 2, 3, 1))))
	}
	k.want("rejoining while full", rejoin(), "INELIGIBLE_REPLICA")
	placed := func(factor int16) bool {
		return slices.ContainsFunc(k.create(createRequest("n", 6, factor)).Records, func(rec metadata.Record) bool {
			p, ok := rec.(*metadata.PartitionRecord)
			return ok && slices.Contains(p.Replicas, 1)
		})
	}
	k.want("placed on the full broker", []bool{placed(2), placed(3)}, "[false true]")
	k.fence(3)
	k.want("placed there if too few others are active", []bool{placed(1), placed(2)}, "[false true]")
	k.unfence(3)
	k.inSync("t", 0, 2, 3)
	k.reportFull(1)
	k.want("rejoining with space", rejoin(), "ok")

	for id, rack := range []string{"a", "b", "b"} {
		req := registration(int32(id+1), 1)
		req.Rack = &rack
		k.must(k.c.RegisterBroker(k.at(), req))
	}
	k.reportFull(1, dirOf(1))
	k.want("placed there to span racks", []bool{placed(1), placed(2)}, "[false true]")
}

func TestAlterPartitionBeforeVersion3(t *testing.T) {
	t.Parallel()
	for version, unknown := range []string{"UNKNOWN_TOPIC_OR_PARTITION", "UNKNOWN_TOPIC_OR_PARTITION",
		"UNKNOWN_TOPIC_ID"} {
		k := clusterAt(t, metadata.LevelLatest)
		topic := k.topic("t", []int32{1, 2, 3})
		req := alterRequest(k, 1, kafka.UUID{9}, k.partition("t", 0))
		req.Version, req.Topics[0].Partitions[0].NewISR = int16(version), []int32{1, 3}
		k.want("unknown topic", codeOf(k.c.AlterPartition(k.at(), req)), unknown)
		req.Topics[0].Topic = "t"
		if version == 2 {
			req.Topics[0].Topic, req.Topics[0].TopicID = "", topic.ID
		}
		req.Topics[0].Partitions = slices.Repeat(req.Topics[0].Partitions, 2)
		got := k.must(k.c.AlterPartition(k.at(), req)).Reply.(AlterPartitionReply).Partitions
		k.want("applied once", []any{got[0].TopicID == topic.ID, got[0].State.ISR, got[1].Err.Err},
			"[true [1 3] INVALID_UPDATE_VERSION]")
	}
}

func TestDeactivatedControllerDropsSoftState(t *testing.T) {
	t.Parallel()
	k := clusterAt(t, metadata.LevelLatest)
	k.hold = true
	k.topic("t", []int32{1})
	k.c.Deactivate()
	k.now = k.now.Add(time.Hour)
	_, exists := k.c.Image().Topic("t")
	_, scheduled := k.c.NextDeadline()
	k.want("topic, deadline and tick", []any{exists, scheduled, k.c.Tick(k.at()).Records}, "[false false []]")
}

func TestPeriodicTasksKeepTheirIntervals(t *testing.T) {
	t.Parallel()
	for setting, want := range map[string]string{
		"metadata.max.idle.interval.ms=700":             "[700ms 1.4s 2.1s]",
		"leader.imbalance.check.interval.seconds=2":     "[2s 4s 6s]",
		"unclean.leader.election.interval.ms=900":       "[900ms 1.8s 2.7s]",
		"delegation.token.expiry.check.interval.ms=300": "[300ms 600ms 900ms]",
		"broker.session.timeout.ms=24000":               "[3s 6s 9s]",
	} {
		name, _, _ := strings.Cut(setting, "=")
		sets := slices.DeleteFunc([]string{
			"metadata.max.idle.interval.ms=0", "broker.session.timeout.ms=800000", "delegation.token.secret.key=s",
		}, func(s string) bool { return strings.HasPrefix(s, name) })
		k := newCluster(t, append(sets, setting)...)
		start := k.now
		var ticks []time.Duration
		for range 3 {
			k.now, _ = k.c.NextDeadline()
			ticks = append(ticks, k.now.Sub(start))
			k.must(k.c.Tick(k.at()))
		}
		k.want(setting, ticks, want)
	}
}
