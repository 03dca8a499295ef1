package authorization

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/protocol/wire"
)

// A row is a request and the smallest set of ACLs with which it is fully served.
type row struct {
	variant  string // distinguishes the rows of one API
	needs    []grant
	request  func(*target) kmsg.Request
	only     wire.Scope // 0: every listener that serves the API
	clientID string
}

const (
	read            = kmsg.ACLOperationRead
	write           = kmsg.ACLOperationWrite
	create          = kmsg.ACLOperationCreate
	remove          = kmsg.ACLOperationDelete
	alter           = kmsg.ACLOperationAlter
	describe        = kmsg.ACLOperationDescribe
	clusterAction   = kmsg.ACLOperationClusterAction
	describeConfigs = kmsg.ACLOperationDescribeConfigs
	alterConfigs    = kmsg.ACLOperationAlterConfigs
)

func onTopic(op kmsg.ACLOperation) grant   { return grant{op: op, kind: kmsg.ACLResourceTypeTopic} }
func onGroup(op kmsg.ACLOperation) grant   { return grant{op: op, kind: kmsg.ACLResourceTypeGroup} }
func onCluster(op kmsg.ACLOperation) grant { return grant{op: op, kind: kmsg.ACLResourceTypeCluster} }
func onTxn(op kmsg.ACLOperation) grant {
	return grant{op: op, kind: kmsg.ACLResourceTypeTransactionalId}
}

func api(variant string, request func(*target) kmsg.Request, needs ...grant) row {
	return row{variant: variant, needs: needs, request: request}
}

// fixed is api for a request that names no topic, group or transactional id.
func fixed(variant string, req kmsg.Request, needs ...grant) row {
	version := req.GetVersion()
	return api(variant, func(*target) kmsg.Request {
		req.SetVersion(version)
		return req
	}, needs...)
}

func (r row) on(scope wire.Scope) row {
	r.only = scope
	return r
}

func rows() []row {
	return slices.Concat(recordRows(), topicRows(), groupRows(), transactionRows(), configRows(), clusterRows(),
		securityRows(), controllerRows(), shareRows(), streamsRows())
}

func allowACL(
	principal string, op kmsg.ACLOperation, kind kmsg.ACLResourceType, prefix string,
) kmsg.CreateACLsRequestCreation {
	acl := kmsg.CreateACLsRequestCreation{
		ResourceType: kind, ResourceName: prefix, ResourcePatternType: kmsg.ACLResourcePatternTypePrefixed,
		Principal: principal, Host: "127.0.0.0/8", Operation: op, PermissionType: kmsg.ACLPermissionTypeAllow,
	}
	if kind == kmsg.ACLResourceTypeCluster {
		acl.ResourceName, acl.ResourcePatternType = "kafka-cluster", kmsg.ACLResourcePatternTypeLiteral
	}
	return acl
}

func newTopic(name string) kmsg.CreateTopicsRequestTopic {
	return kmsg.CreateTopicsRequestTopic{Topic: name, NumPartitions: 1, ReplicationFactor: 1}
}

// produce writes one record, in the transaction of txn unless that is nil.
func produce(version int16, topic string, id [16]byte, txn *target) kmsg.Request {
	req, options := &kmsg.ProduceRequest{Version: version, Acks: -1, TimeoutMillis: 30_000}, record.BuilderOptions{}
	if txn != nil {
		req.TransactionID = new(txn.txn())
		options.Transactional, options.Producer = true, &record.Producer{ID: txn.producer, Epoch: txn.epoch}
	}
	batch := record.NewBuilder(options)
	_ = batch.Append(time.Now().UnixMilli(), []byte("key"), []byte("value"), nil) // fails only for a full batch
	req.Topics = []kmsg.ProduceRequestTopic{
		{Topic: topic, TopicID: id, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: batch.Bytes()}}},
	}
	return req
}

func fetch(version int16, replica int32, topic string, id [16]byte) kmsg.Request {
	req, p := kmsg.NewPtrFetchRequest(), kmsg.NewFetchRequestTopicPartition()
	req.Version, req.ReplicaID, req.SessionEpoch, p.PartitionMaxBytes = version, replica, -1, 1000
	if version == 0 {
		req.ReplicaState.ID = replica
	}
	req.Topics = []kmsg.FetchRequestTopic{{Topic: topic, TopicID: id, Partitions: []kmsg.FetchRequestTopicPartition{p}}}
	return req
}

func listOffsets(replica int32) func(*target) kmsg.Request {
	return func(x *target) kmsg.Request {
		return &kmsg.ListOffsetsRequest{ReplicaID: replica, Topics: []kmsg.ListOffsetsRequestTopic{{
			Topic:      x.topic(),
			Partitions: []kmsg.ListOffsetsRequestTopicPartition{{CurrentLeaderEpoch: -1, Timestamp: -1}},
		}}}
	}
}

func recordRows() []row {
	epochEnd := func(x *target) kmsg.Request {
		return &kmsg.OffsetForLeaderEpochRequest{ReplicaID: 2, Topics: []kmsg.OffsetForLeaderEpochRequestTopic{{
			Topic: x.topic(), Partitions: []kmsg.OffsetForLeaderEpochRequestTopicPartition{{CurrentLeaderEpoch: -1}},
		}}}
	}
	consume := func(version int16, replica int32) func(*target) kmsg.Request {
		return func(x *target) kmsg.Request { return fetch(version, replica, x.topic(), x.topicID()) }
	}
	return []row{
		api("by name", func(x *target) kmsg.Request { return produce(12, x.topic(), x.id, nil) }, onTopic(write)),
		api("by id", func(x *target) kmsg.Request { return produce(13, "", x.topicID(), nil) }, onTopic(write)),
		api("in a transaction", func(x *target) kmsg.Request { return produce(12, x.topic(), x.id, x) },
			onTxn(write), onTopic(write)),
		{
			variant: "as __admin_client", clientID: "__admin_client", needs: []grant{onTopic(write)},
			request: func(x *target) kmsg.Request { return produce(12, x.topic(), x.id, nil) },
		},
		api("by name", consume(12, -1), onTopic(read)).on(wire.ScopeBroker),
		api("by id", consume(0, -1), onTopic(read)).on(wire.ScopeBroker),
		api("as a debugging consumer", consume(12, -2), onTopic(read)).on(wire.ScopeBroker),
		api("as a follower by name", consume(12, 2), onCluster(clusterAction)).on(wire.ScopeBroker),
		api("as a follower by id", consume(0, 2), onCluster(clusterAction)).on(wire.ScopeBroker),
		api("", listOffsets(-1), onTopic(describe)),
		api("as a follower", listOffsets(2), onTopic(describe)),
		api("", epochEnd, onTopic(describe)),
		api("as a follower", epochEnd, onCluster(clusterAction)),
		api("", func(x *target) kmsg.Request {
			return &kmsg.DeleteRecordsRequest{TimeoutMillis: 30_000, Topics: []kmsg.DeleteRecordsRequestTopic{
				{Topic: x.topic(), Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Offset: 1}}},
			}}
		}, onTopic(remove)),
		api("", func(x *target) kmsg.Request {
			return &kmsg.DescribeProducersRequest{
				Topics: []kmsg.DescribeProducersRequestTopic{{Topic: x.topic(), Partitions: []int32{0}}},
			}
		}, onTopic(read)),
	}
}

func topicRows() []row {
	metadata := func(autoCreate bool) func(*target) kmsg.Request {
		return func(x *target) kmsg.Request {
			return &kmsg.MetadataRequest{
				Topics: []kmsg.MetadataRequestTopic{{Topic: new(x.topic())}}, AllowAutoTopicCreation: autoCreate,
				IncludeTopicAuthorizedOperations: true,
			}
		}
	}
	createTopic := func(x *target) kmsg.Request {
		return &kmsg.CreateTopicsRequest{
			TimeoutMillis: 30_000, Topics: []kmsg.CreateTopicsRequestTopic{newTopic(x.topic())},
		}
	}
	deleteByName := func(x *target) kmsg.Request {
		return &kmsg.DeleteTopicsRequest{
			TimeoutMillis: 30_000, Topics: []kmsg.DeleteTopicsRequestTopic{{Topic: new(x.topic())}},
		}
	}
	return []row{
		api("of all topics", func(x *target) kmsg.Request {
			x.topic()
			return &kmsg.MetadataRequest{}
		}, onTopic(describe)),
		api("of all topics", func(x *target) kmsg.Request {
			x.topic()
			return &kmsg.DescribeTopicPartitionsRequest{ResponsePartitionLimit: 2000}
		}, onTopic(describe)),
		api("by name", metadata(false), onTopic(describe)),
		api("by id", func(x *target) kmsg.Request {
			return &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{TopicID: x.topicID()}}}
		}, onTopic(describe)),
		api("with creation", metadata(true), onTopic(describe), onTopic(create)),
		api("with creation on the cluster", metadata(true), onTopic(describe), onCluster(create)),
		fixed("with cluster operations", &kmsg.MetadataRequest{
			Version: 10, Topics: []kmsg.MetadataRequestTopic{}, IncludeClusterAuthorizedOperations: true,
		}, onCluster(alter)),
		api("", func(x *target) kmsg.Request {
			return &kmsg.DescribeTopicPartitionsRequest{
				ResponsePartitionLimit: 10, Topics: []kmsg.DescribeTopicPartitionsRequestTopic{{Topic: x.topic()}},
			}
		}, onTopic(describe)),
		api("", createTopic, onTopic(create)),
		api("on the cluster", createTopic, onCluster(create)),
		api("by name", deleteByName, onTopic(remove)),
		api("on the cluster", deleteByName, onCluster(remove)),
		api("by id", func(x *target) kmsg.Request {
			return &kmsg.DeleteTopicsRequest{
				TimeoutMillis: 30_000, Topics: []kmsg.DeleteTopicsRequestTopic{{TopicID: x.topicID()}},
			}
		}, onTopic(remove)),
		api("", func(x *target) kmsg.Request {
			return &kmsg.CreatePartitionsRequest{
				TimeoutMillis: 30_000, Topics: []kmsg.CreatePartitionsRequestTopic{{Topic: x.topic(), Count: 2}},
			}
		}, onTopic(alter)),
	}
}

func commit(version int16, group, topic string, id [16]byte) kmsg.Request {
	return &kmsg.OffsetCommitRequest{
		Version: version, Group: group, Generation: -1,
		Topics: []kmsg.OffsetCommitRequestTopic{
			{Topic: topic, TopicID: id, Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: 1}}},
		},
	}
}

func groupRows() []row {
	fetchOffsets := func(version int16, all bool) func(*target) kmsg.Request {
		return func(x *target) kmsg.Request {
			g := kmsg.OffsetFetchRequestGroup{Group: x.group(), MemberEpoch: -1}
			g.Topics = []kmsg.OffsetFetchRequestGroupTopic{
				{Topic: x.topic(), TopicID: x.topicID(), Partitions: []int32{0}},
			}
			if all {
				g.Topics = nil
			}
			return &kmsg.OffsetFetchRequest{
				Version: version, Groups: []kmsg.OffsetFetchRequestGroup{g}, Group: x.group(),
				Topics: []kmsg.OffsetFetchRequestTopic{{Topic: x.topic(), Partitions: []int32{0}}},
			}
		}
	}
	listGroups := func(x *target) kmsg.Request {
		x.group()
		return &kmsg.ListGroupsRequest{}
	}
	return []row{
		api("of a group", func(x *target) kmsg.Request {
			return &kmsg.FindCoordinatorRequest{CoordinatorKeys: []string{x.group()}}
		}, onGroup(describe)),
		api("by name", func(x *target) kmsg.Request { return commit(9, x.group(), x.topic(), x.id) },
			onGroup(read), onTopic(read)),
		api("by id", func(x *target) kmsg.Request { return commit(10, x.group(), "", x.topicID()) },
			onGroup(read), onTopic(read)),
		api("v1", fetchOffsets(1, false), onGroup(describe), onTopic(describe)),
		api("v7", fetchOffsets(7, false), onGroup(describe), onTopic(describe)),
		api("by name", fetchOffsets(9, false), onGroup(describe), onTopic(describe)),
		api("by id", fetchOffsets(10, false), onGroup(describe), onTopic(describe)),
		api("of all topics", fetchOffsets(9, true), onGroup(describe), onTopic(describe)),
		api("", func(x *target) kmsg.Request {
			return &kmsg.OffsetDeleteRequest{Group: x.group(), Topics: []kmsg.OffsetDeleteRequestTopic{
				{Topic: x.topic(), Partitions: []kmsg.OffsetDeleteRequestTopicPartition{{}}},
			}}
		}, onGroup(remove), onTopic(read)),
		api("", func(x *target) kmsg.Request {
			return &kmsg.JoinGroupRequest{
				Group: x.group(), SessionTimeoutMillis: 60_000, RebalanceTimeoutMillis: 60_000,
				ProtocolType: "consumer",
				Protocols:    []kmsg.JoinGroupRequestProtocol{{Name: "range", Metadata: []byte{}}},
			}
		}, onGroup(read)),
		api("", func(x *target) kmsg.Request {
			return &kmsg.SyncGroupRequest{
				Group: x.group(), MemberID: "m", ProtocolType: new("consumer"), Protocol: new("range"),
			}
		}, onGroup(read)),
		api("", func(x *target) kmsg.Request { return &kmsg.HeartbeatRequest{Group: x.group(), MemberID: "m"} },
			onGroup(read)),
		api("", func(x *target) kmsg.Request {
			return &kmsg.LeaveGroupRequest{Group: x.group(), Members: []kmsg.LeaveGroupRequestMember{{MemberID: "m"}}}
		}, onGroup(read)),
		api("", func(x *target) kmsg.Request {
			return &kmsg.DescribeGroupsRequest{Groups: []string{x.group()}, IncludeAuthorizedOperations: true}
		}, onGroup(describe)),
		api("", listGroups, onGroup(describe)),
		api("on the cluster", listGroups, onCluster(describe)),
		api("", func(x *target) kmsg.Request { return &kmsg.DeleteGroupsRequest{Groups: []string{x.group()}} },
			onGroup(remove)),
		api("", func(x *target) kmsg.Request {
			return &kmsg.ConsumerGroupHeartbeatRequest{
				Group: x.group(), MemberID: "m", RebalanceTimeoutMillis: 60_000,
				SubscribedTopicNames: []string{x.topic()}, Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{},
			}
		}, onGroup(read), onTopic(describe)),
		api("", func(x *target) kmsg.Request {
			return &kmsg.ConsumerGroupDescribeRequest{Groups: []string{x.group()}, IncludeAuthorizedOperations: true}
		}, onGroup(describe)),
	}
}

func initProducer(transactionalID *string) kmsg.Request {
	return &kmsg.InitProducerIDRequest{
		TransactionalID: transactionalID, TransactionTimeoutMillis: 600_000, ProducerID: -1, ProducerEpoch: -1,
	}
}

func transactionRows() []row {
	markers := func(x *target) kmsg.Request {
		return &kmsg.WriteTxnMarkersRequest{Markers: []kmsg.WriteTxnMarkersRequestMarker{{
			ProducerID: 999_999,
			Topics:     []kmsg.WriteTxnMarkersRequestMarkerTopic{{Topic: x.topic(), Partitions: []int32{0}}},
		}}}
	}
	commitOffsets := func(version int16) func(*target) kmsg.Request {
		return func(x *target) kmsg.Request {
			return &kmsg.TxnOffsetCommitRequest{
				Version: version, TransactionalID: x.txn(), Group: x.group(), ProducerID: x.producer,
				ProducerEpoch: x.epoch, Generation: -1,
				Topics: []kmsg.TxnOffsetCommitRequestTopic{{
					Topic: x.topic(), TopicID: x.topicID(), Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{}},
				}},
			}
		}
	}
	return []row{
		api("of a transaction", func(x *target) kmsg.Request {
			return &kmsg.FindCoordinatorRequest{CoordinatorType: 1, CoordinatorKeys: []string{x.txn()}}
		}, onTxn(describe)),
		fixed("of a topic's writer", initProducer(nil), onTopic(write)),
		fixed("on the cluster", initProducer(nil), onCluster(kmsg.ACLOperationIdempotentWrite)),
		api("of a transaction", func(x *target) kmsg.Request { return initProducer(new(x.txn())) }, onTxn(write)),
		api("of a client", func(x *target) kmsg.Request {
			return &kmsg.AddPartitionsToTxnRequest{
				Version: 3, TransactionalID: x.txn(), ProducerID: x.producer, ProducerEpoch: x.epoch,
				Topics: []kmsg.AddPartitionsToTxnRequestTopic{{Topic: x.topic(), Partitions: []int32{0}}},
			}
		}, onTxn(write), onTopic(write)),
		api("of a broker", func(x *target) kmsg.Request {
			return &kmsg.AddPartitionsToTxnRequest{Transactions: []kmsg.AddPartitionsToTxnRequestTransaction{{
				TransactionalID: x.txn(), ProducerID: x.producer, ProducerEpoch: x.epoch,
				Topics: []kmsg.AddPartitionsToTxnRequestTransactionTopic{{Topic: x.topic(), Partitions: []int32{0}}},
			}}}
		}, onCluster(clusterAction)),
		api("", func(x *target) kmsg.Request {
			return &kmsg.AddOffsetsToTxnRequest{
				TransactionalID: x.txn(), ProducerID: x.producer, ProducerEpoch: x.epoch, Group: x.group(),
			}
		}, onTxn(write), onGroup(read)),
		api("by name", commitOffsets(5), onTxn(write), onGroup(read), onTopic(read)),
		api("by id", commitOffsets(6), onTxn(write), onGroup(read), onTopic(read)),
		api("", func(x *target) kmsg.Request {
			return &kmsg.EndTxnRequest{TransactionalID: x.txn(), ProducerID: x.producer, ProducerEpoch: x.epoch}
		}, onTxn(write)),
		api("of a broker", markers, onCluster(clusterAction)),
		api("of an administrator", markers, onCluster(alter)),
		api("", func(x *target) kmsg.Request {
			return &kmsg.DescribeTransactionsRequest{TransactionalIDs: []string{x.txn()}}
		}, onTxn(describe)),
		api("", func(x *target) kmsg.Request {
			x.txn()
			return &kmsg.ListTransactionsRequest{DurationFilterMillis: -1}
		}, onTxn(describe)),
	}
}

func configRows() (rows []row) {
	named := func(name string) func(*target) string { return func(*target) string { return name } }
	for _, c := range []struct {
		kind           kmsg.ConfigResourceType
		name           func(*target) string
		setting, value string
		on             func(kmsg.ACLOperation) grant
	}{
		{kmsg.ConfigResourceTypeTopic, (*target).topic, "retention.ms", "86400000", onTopic},
		{kmsg.ConfigResourceTypeGroupConfig, (*target).group, "consumer.session.timeout.ms", "50000", onGroup},
		{kmsg.ConfigResourceTypeBroker, named("1"), "log.retention.ms", "86400000", onCluster},
		{kmsg.ConfigResourceTypeBrokerLogger, named("1"), "root", "WARN", onCluster},
		{kmsg.ConfigResourceTypeClientMetrics, named("subscription"), "interval.ms", "60000", onCluster},
	} {
		rows = append(rows, api("of "+c.kind.String(), func(x *target) kmsg.Request {
			return &kmsg.DescribeConfigsRequest{
				Resources: []kmsg.DescribeConfigsRequestResource{{ResourceType: c.kind, ResourceName: c.name(x)}},
			}
		}, c.on(describeConfigs)))
		incremental := func(x *target) kmsg.Request {
			return &kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{{
				ResourceType: c.kind, ResourceName: c.name(x),
				Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: c.setting, Value: &c.value}},
			}}}
		}
		if c.kind == kmsg.ConfigResourceTypeBrokerLogger {
			rows = append(rows, api("of "+c.kind.String(), incremental, onCluster(alterConfigs)).on(wire.ScopeBroker),
				api("of "+c.kind.String(), incremental, onCluster(clusterAction)).on(wire.ScopeController))
		} else {
			rows = append(rows, api("of "+c.kind.String(), incremental, c.on(alterConfigs)))
			rows = append(rows, api("of "+c.kind.String(), func(x *target) kmsg.Request {
				return &kmsg.AlterConfigsRequest{Resources: []kmsg.AlterConfigsRequestResource{{
					ResourceType: c.kind, ResourceName: c.name(x),
					Configs: []kmsg.AlterConfigsRequestResourceConfig{{Name: c.setting, Value: &c.value}},
				}}}
			}, c.on(alterConfigs)))
		}
	}
	return append(rows,
		fixed("", &kmsg.ListConfigResourcesRequest{ResourceTypes: []int8{2}}, onCluster(describeConfigs)),
		fixed("", &kmsg.DescribeClientQuotasRequest{}, onCluster(describeConfigs)),
		fixed("", &kmsg.AlterClientQuotasRequest{Entries: []kmsg.AlterClientQuotasRequestEntry{{
			Entity: []kmsg.AlterClientQuotasRequestEntryEntity{{Type: "user", Name: new("other")}},
			Ops:    []kmsg.AlterClientQuotasRequestEntryOp{{Key: "producer_byte_rate", Value: 1000}},
		}}}, onCluster(alterConfigs)))
}

func clusterRows() []row {
	endpoints := func(kind int8) kmsg.Request {
		return &kmsg.DescribeClusterRequest{EndpointType: kind, IncludeClusterAuthorizedOperations: true}
	}
	return []row{
		fixed("", &kmsg.ApiVersionsRequest{Version: 2}),
		fixed("", &kmsg.GetTelemetrySubscriptionsRequest{}),
		fixed("", &kmsg.PushTelemetryRequest{ClientInstanceID: [16]byte{1}}),
		fixed("", endpoints(1), onCluster(describe)).on(wire.ScopeBroker),
		fixed("", endpoints(2), onCluster(alter)).on(wire.ScopeController),
		api("", func(x *target) kmsg.Request {
			return &kmsg.DescribeLogDirsRequest{
				Topics: []kmsg.DescribeLogDirsRequestTopic{{Topic: x.topic(), Partitions: []int32{0}}},
			}
		}, onCluster(describe)),
		api("", func(x *target) kmsg.Request {
			return &kmsg.AlterReplicaLogDirsRequest{Dirs: []kmsg.AlterReplicaLogDirsRequestDir{{
				Dir:    "/missing",
				Topics: []kmsg.AlterReplicaLogDirsRequestDirTopic{{Topic: x.topic(), Partitions: []int32{0}}},
			}}}
		}, onCluster(alter)),
		api("", func(x *target) kmsg.Request {
			return &kmsg.ElectLeadersRequest{
				TimeoutMillis: 30_000,
				Topics:        []kmsg.ElectLeadersRequestTopic{{Topic: x.topic(), Partitions: []int32{0}}},
			}
		}, onCluster(alter)),
		api("", func(x *target) kmsg.Request {
			return &kmsg.AlterPartitionAssignmentsRequest{
				TimeoutMillis: 30_000,
				Topics: []kmsg.AlterPartitionAssignmentsRequestTopic{{
					Topic:      x.topic(),
					Partitions: []kmsg.AlterPartitionAssignmentsRequestTopicPartition{{Replicas: []int32{1}}},
				}},
			}
		}, onCluster(alter)),
		api("", func(x *target) kmsg.Request {
			return &kmsg.ListPartitionReassignmentsRequest{
				TimeoutMillis: 30_000,
				Topics: []kmsg.ListPartitionReassignmentsRequestTopic{
					{Topic: x.topic(), Partitions: []int32{0}},
				},
			}
		}, onCluster(describe)),
		fixed("", describeQuorum(), onCluster(describe)),
		fixed("", &kmsg.UpdateFeaturesRequest{
			TimeoutMillis: 30_000,
			FeatureUpdates: []kmsg.UpdateFeaturesRequestFeatureUpdate{
				{Feature: "group.version", MaxVersionLevel: 1, UpgradeType: 1},
			},
		}, onCluster(alter)),
		fixed("", &kmsg.UnregisterBrokerRequest{BrokerID: 98}, onCluster(alter)),
		fixed("", &kmsg.UnregisterControllerRequest{ControllerID: 98}, onCluster(alter)),
		fixed("", &kmsg.AddRaftVoterRequest{ClusterID: new("other"), VoterID: 98}, onCluster(alter)),
		fixed("", &kmsg.RemoveRaftVoterRequest{ClusterID: new("other"), VoterID: 98}, onCluster(alter)),
	}
}

func describeQuorum() kmsg.Request {
	return &kmsg.DescribeQuorumRequest{Topics: []kmsg.DescribeQuorumRequestTopic{
		{Topic: "__cluster_metadata", Partitions: []kmsg.DescribeQuorumRequestTopicPartition{{}}},
	}}
}

func securityRows() []row {
	const anything = 1
	return []row{
		fixed("", &kmsg.SASLHandshakeRequest{Mechanism: "PLAIN"}),
		fixed("", &kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte("\x00admin\x00admin")}),
		fixed("", &kmsg.DescribeACLsRequest{
			ResourceType: anything, ResourcePatternType: anything, Operation: anything, PermissionType: anything,
		}, onCluster(describe)),
		api("", func(x *target) kmsg.Request {
			return &kmsg.CreateACLsRequest{Creations: []kmsg.CreateACLsRequestCreation{
				allowACL("User:other", read, kmsg.ACLResourceTypeTopic, x.owner()),
			}}
		}, onCluster(alter)),
		fixed("", &kmsg.DeleteACLsRequest{Filters: []kmsg.DeleteACLsRequestFilter{{
			ResourceType: anything, ResourcePatternType: anything, Operation: anything,
			PermissionType: kmsg.ACLPermissionTypeDeny, // the denied requests are sent first
		}}}, onCluster(alter)),
		fixed("", &kmsg.DescribeUserSCRAMCredentialsRequest{
			Users: []kmsg.DescribeUserSCRAMCredentialsRequestUser{{Name: "unknown"}},
		}, onCluster(describe)),
		fixed("", &kmsg.AlterUserSCRAMCredentialsRequest{Upsertions: []kmsg.AlterUserSCRAMCredentialsRequestUpsertion{
			{Name: "other", Mechanism: 1, Iterations: 4096, Salt: []byte("salt"), SaltedPassword: make([]byte, 32)},
		}}, onCluster(alter)),
		api("for another owner", func(x *target) kmsg.Request {
			return &kmsg.CreateDelegationTokenRequest{
				OwnerPrincipalType: new("User"), OwnerPrincipalName: new(x.owner()), MaxLifetimeMillis: -1,
			}
		}, grant{op: kmsg.ACLOperationCreateTokens, kind: kmsg.ACLResourceTypeUser}),
		fixed("", &kmsg.CreateDelegationTokenRequest{MaxLifetimeMillis: -1}),
		fixed("", &kmsg.RenewDelegationTokenRequest{HMAC: []byte("unknown")}),
		fixed("", &kmsg.ExpireDelegationTokenRequest{HMAC: []byte("unknown")}),
		fixed("", &kmsg.DescribeDelegationTokenRequest{Owners: []kmsg.DescribeDelegationTokenRequestOwner{
			{PrincipalType: "User", PrincipalName: "owner-of-a-token"},
		}}, grant{op: kmsg.ACLOperationDescribeTokens, kind: kmsg.ACLResourceTypeUser}),
	}
}

// controllerRows has the requests of nodes. They name an unknown node, so that they change nothing when allowed.
func controllerRows() []row {
	node := onCluster(clusterAction)
	return []row{
		api("of metadata", func(*target) kmsg.Request {
			req := fetch(0, 98, "", [16]byte{15: 1}).(*kmsg.FetchRequest)
			req.ClusterID = new("other")
			return req
		}, node).on(wire.ScopeController),
		fixed("", &kmsg.FetchSnapshotRequest{ClusterID: new("other")}, node),
		fixed("", &kmsg.BrokerRegistrationRequest{BrokerID: 98, ClusterID: "other"}, node),
		fixed("", &kmsg.BrokerHeartbeatRequest{BrokerID: 98}, node),
		fixed("", &kmsg.AlterPartitionRequest{BrokerID: 98, Topics: []kmsg.AlterPartitionRequestTopic{{}}}, node),
		fixed("", &kmsg.AllocateProducerIDsRequest{BrokerID: 98}, node),
		fixed("", &kmsg.AssignReplicasToDirsRequest{BrokerID: 98}, node),
		fixed("", &kmsg.ControllerRegistrationRequest{ControllerID: 99}, node),
		fixed("", &extension.QuorumPeerRequest{ClusterID: "other"}, node),
		api("for a super user", func(x *target) kmsg.Request {
			inner := &kmsg.CreateTopicsRequest{
				Version: 7, TimeoutMillis: 30_000, Topics: []kmsg.CreateTopicsRequestTopic{newTopic(x.topic())},
			}
			principal := kbin.AppendCompactString(kbin.AppendCompactString([]byte{0, 0}, "User"), "admin")
			return &kmsg.EnvelopeRequest{
				RequestData:      new(kmsg.RequestFormatter).AppendRequest(nil, inner, 0)[wire.FrameSizeBytes:],
				RequestPrincipal: append(principal, 0, 0), ClientHostAddress: []byte{127, 0, 0, 1},
			}
		}, node),
	}
}
