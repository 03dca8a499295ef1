package call

import (
	"encoding/json"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/internal/telemetry/nodehistory"
)

const (
	describe      = kmsg.ACLOperationDescribe
	alter         = kmsg.ACLOperationAlter
	alterConfigs  = kmsg.ACLOperationAlterConfigs
	clusterAction = kmsg.ACLOperationClusterAction
)

// The size limits, in bytes.
const (
	small        = 4 << 10 // numbers, and at most a topic's name
	large        = 1 << 20 // lists, or names that clients choose freely
	mirrorLink   = 2 << 20 // client properties of up to 512 KiB, which JSON makes longer
	schemas      = 2 << 20 // up to 1 MiB in base64
	incidents    = 16 << 20
	mirrorReport = 16 << 20
	mirrorPoint  = 64 << 20 // the positions of all partitions, and the offsets of all groups
)

// Calls that a broker serves itself.
var (
	NodeStatus = declare[None, extension.NodeStatus](Spec{
		Name: "NodeStatus", To: Broker, MaxBytes: small,
		Doc:         "Returns the broker's health.",
		OnResources: "The details need DESCRIBE on the cluster, and each name needs DESCRIBE on its resource.",
	})
	Events = declare[events.ID, events.Page](Spec{
		Name: "Events", To: Broker, MaxBytes: small,
		Doc: "Returns a page of the events after an ID.",
		OnResources: "READ on the events topic. Without DESCRIBE on the cluster, an event needs DESCRIBE on its " +
			"topic and group.",
	})
	GroupEvents = declare[None, []*events.Event](Spec{
		Name: "GroupEvents", To: Broker, OnCluster: describe, Unaudited: true, MaxBytes: small,
		Doc:         "Returns the events in memory about members, rebalances, offset resets and their causes.",
		OnResources: "An event needs DESCRIBE on its topic and group.",
	})
	RecentEvents = declare[None, []*events.Event](Spec{
		Name: "RecentEvents", To: Broker, OnCluster: describe, Unaudited: true, MaxBytes: small,
		Doc: "Returns the last hour's events that have changed the cluster or removed records.",
		OnResources: "An event needs DESCRIBE on its topic and group, or READ on the events topic if it has " +
			"neither.",
	})
	History = declare[nodehistory.Period, nodehistory.History](Spec{
		Name: "History", To: Broker, OnCluster: describe, Unaudited: true, MaxBytes: small,
		Doc:         "Returns the changes, traffic, errors and lag that the broker has stored about a period of the last week.",
		OnResources: "The changes need READ on the events topic. Each other name needs DESCRIBE on its resource.",
	})
	Logins = declare[nodehistory.Period, []nodehistory.Login](Spec{
		Name: "Logins", To: Broker, OnCluster: describe, MaxBytes: small,
		Doc: "Returns the latest recorded login of each user from each address, in a period of the last week.",
	})
	Passwords = declare[None, extension.Passwords](Spec{
		Name: "Passwords", To: Broker, OnCluster: describe, Unaudited: true, MaxBytes: small,
		Doc: "Returns the salts of the SCRAM users, and who still uses a password that was replaced.",
	})
	Activity = declare[activity.Query, activity.Report](Spec{
		Name: "Activity", To: Broker, MaxBytes: large,
		Doc:         "Returns what the broker's clients have done.",
		OnResources: "Other principals need DESCRIBE on the cluster, and each topic needs DESCRIBE.",
	})
	LagHistory = declare[string, extension.LagHistory](Spec{
		Name: "LagHistory", To: Broker, MaxBytes: large,
		Doc:         "Returns the past lag of a group.",
		OnResources: "DESCRIBE on the group and on its topics.",
	})
	Applications = declare[None, extension.DeclaredApplications](Spec{
		Name: "Applications", To: Broker, OnCluster: describe, Unaudited: true, MaxBytes: small,
		Doc: "Returns the cluster's name, its applications, and when each has last written to the broker.",
	})
	Incidents = declare[extension.IncidentQuery, extension.WatchStatus](Spec{
		Name: "Incidents", To: Broker, OnCluster: describe, Unaudited: true, MaxBytes: small,
		Doc:         "Returns the problems that the cluster has found in itself, and the state of its notifications.",
		OnResources: "An incident needs DESCRIBE on its topics and groups.",
	})
	Leaderless = declare[string, json.RawMessage](Spec{
		Name: "Leaderless", To: Broker, MaxBytes: small,
		Doc:         "Returns an election.Status for each partition of a topic that has no leader, by partition.",
		OnResources: "DESCRIBE on the topic.",
	})
	TierStatus = declare[[]string, extension.TierStatus](Spec{
		Name: "TierStatus", To: Broker, MaxBytes: large,
		Doc:         "Returns the state of tiering and backup of some topics. An empty list selects all.",
		OnResources: "DESCRIBE on each topic. An empty list and the store's details need DESCRIBE on the cluster.",
	})
	DeletedTopics = declare[extension.DeletedTopicsQuery, []extension.DeletedTopic](Spec{
		Name: "DeletedTopics", To: Broker, MaxBytes: small,
		Doc:         "Lists the topics that can be undeleted.",
		OnResources: "Each topic needs DESCRIBE on its name.",
	})
	ReadDiscarded = declare[extension.DiscardedRead, []byte](Spec{
		Name: "ReadDiscarded", To: Broker, OnCluster: alter, MaxBytes: large,
		Doc:         "Returns record batches that a truncation has removed from the broker's log.",
		OnResources: "READ on the topic.",
	})
	ForecastDeletion = declare[[]string, map[string]string](Spec{
		Name: "ForecastDeletion", To: Broker, MaxBytes: large,
		Doc:         "Returns, by topic, why the broker would not keep its records if these topics were deleted now.",
		OnResources: "Each topic needs DESCRIBE.",
	})
	CopyOffsets = declare[extension.CopyOffsets, []extension.RejectedCopy](Spec{
		Name: "CopyOffsets", To: Broker, Changes: true, OnCluster: clusterAction, MaxBytes: mirrorReport,
		Doc: "Stores the offsets of consumer groups and share groups that a link has read at its source.",
	})
	GroupsOfLink = declare[string, extension.LocalGroups](Spec{
		Name: "GroupsOfLink", To: Broker, OnCluster: clusterAction, MaxBytes: small,
		Doc: "Returns the offsets that the broker's groups have in the topics of a link, and who has set them.",
	})
	MirrorStatus = declare[extension.MirrorQuery, extension.MirrorStatus](Spec{
		Name: "MirrorStatus", To: Broker, MaxBytes: mirrorLink,
		Doc:         "Returns the state of links and mirrored topics.",
		OnResources: "Links need DESCRIBE on the cluster, and each topic needs DESCRIBE.",
	})
	ProbeMirror = declare[extension.MirrorProbe, extension.MirrorSource](Spec{
		Name: "ProbeMirror", To: Broker, OnCluster: alter, MaxBytes: mirrorLink,
		Doc: "Makes the broker contact the source of a link.",
	})
	Standstill = declare[extension.StandstillQuery, extension.Standstill](Spec{
		Name: "Standstill", To: Broker, OnCluster: alter, MaxBytes: small,
		Doc: "Returns whether the writes that a handover stops have ended on the broker, and at which offsets.",
	})
	MoveTransactions = declare[extension.TransactionMove, []string](Spec{
		Name: "MoveTransactions", To: Broker, Changes: true, OnCluster: alter, MaxBytes: large,
		Doc: "Adds or removes the transactional IDs that a switchover moves.",
	})
	Disconnect = declare[extension.Disconnect, extension.Disconnected](Spec{
		Name: "Disconnect", To: Broker, Changes: true, OnCluster: alter, MaxBytes: large,
		Doc: "Closes the connections of clients.",
	})
	ServeAlone = declare[None, None](Spec{
		Name: "ServeAlone", To: Broker, Changes: true, OnCluster: alter, MaxBytes: small,
		Doc: "Makes a broker that has lost the controller serve clients as if the brokers that it cannot reach were down.",
	})
	Salvage = declare[extension.Salvage, extension.Salvaged](Spec{
		Name: "Salvage", To: Broker, Changes: true, OnCluster: alter, MaxBytes: small,
		Doc:         "Gives up the damaged records of a replica.",
		OnResources: "DELETE on the topic.",
	})
	PurgeOwner = declare[extension.Purge, extension.Purged](Spec{
		Name: "PurgeOwner", To: Broker, Changes: true, OnCluster: alter, MaxBytes: large,
		Doc: "Removes the groups and transactional IDs that an owner has left behind.",
	})
	ReportFailure = declare[extension.BrokerFailure, None](Spec{
		Name: "ReportFailure", To: Broker, Changes: true, OnCluster: clusterAction, Unaudited: true, MaxBytes: large,
		Doc: "Records why another broker is about to exit.",
	})
	ReaderPositions = declare[None, extension.ReaderPositions](Spec{
		Name: "ReaderPositions", To: Broker, OnCluster: clusterAction, Unaudited: true, MaxBytes: small,
		Doc: "Returns the offsets of the declared readers that the broker coordinates, for which retention waits.",
	})
	WatchExchange = declare[extension.WatchExchange, extension.WatchExchange](Spec{
		Name: "WatchExchange", To: Broker, Changes: true, OnCluster: clusterAction, Unaudited: true, MaxBytes: incidents,
		Doc: "Merges the incidents of two brokers, and tells each which broker is watching the cluster.",
	})
	TestNotification = declare[extension.NotificationTest, []extension.NotificationResult](Spec{
		Name: "TestNotification", To: Broker, Changes: true, OnCluster: alterConfigs, MaxBytes: small,
		Doc: "Sends a test message to receivers of notifications.",
	})
	SchemaRegistry = declare[extension.RegistryRequest, extension.RegistryResponse](Spec{
		Name: "SchemaRegistry", To: Broker, Changes: true, MaxBytes: schemas,
		Doc:         "Serves a request of the schema registry's HTTP API.",
		OnResources: "The same as over HTTP: a subject needs a permission on its topic.",
	})
	ReadSchemaLog = declare[extension.SchemaLogPosition, extension.SchemaLogPage](Spec{
		Name: "ReadSchemaLog", To: Broker, OnCluster: clusterAction, MaxBytes: small,
		Doc: "Returns committed records of `_schemas`, after the broker has confirmed that it leads that topic.",
	})
	AppendSchemaLog = declare[extension.SchemaLogAppend, bool](Spec{
		Name: "AppendSchemaLog", To: Broker, Changes: true, OnCluster: clusterAction, MaxBytes: schemas,
		Doc: "Commits records to `_schemas`. Returns false, and appends nothing, unless the log ends at the given position.",
	})
	OtherRegistries = declare[None, int](Spec{
		Name: "OtherRegistries", To: Broker, OnCluster: clusterAction, MaxBytes: small,
		Doc: "Returns the number of members of the group `schema-registry`, which the broker must coordinate.",
	})
	CreatePoint = declare[extension.CreatePoint, extension.CreatedPoint](Spec{
		Name: "CreatePoint", To: Broker, Changes: true, OnCluster: alter, MaxBytes: small,
		Doc: "Takes a restore point with a name. Only the unfenced broker with the lowest ID accepts it.",
	})
	PointStep = declare[extension.PointStep, extension.PointStepResult](Spec{
		Name: "PointStep", To: Broker, Changes: true, OnCluster: clusterAction, MaxBytes: small,
		Doc: "Performs the broker's part in one step of taking a restore point.",
	})
	SourcePoint = declare[extension.SourcePointQuery, extension.SourcePoint](Spec{
		Name: "SourcePoint", To: Broker, Changes: true, OnCluster: describe, Unaudited: true, MaxBytes: large,
		Doc: "Takes a restore point for a link of another cluster, and delays compaction for that link. Only the " +
			"unfenced broker with the lowest ID accepts it.",
		OnResources: "READ on at least one topic. Each topic needs READ, and each group needs DESCRIBE.",
	})
	SourcePointStep = declare[extension.SourcePointStep, extension.SourcePointPart](Spec{
		Name: "SourcePointStep", To: Broker, Changes: true, OnCluster: clusterAction, MaxBytes: mirrorReport,
		Doc: "Performs the broker's part in one step of SourcePoint.",
	})
	StoredPointStep = declare[extension.StoredPointStep, extension.StoredPointState](Spec{
		Name: "StoredPointStep", To: Broker, Changes: true, OnCluster: clusterAction, MaxBytes: mirrorPoint,
		Doc: "Stores or returns the restore point of a link, or describes the logs of its mirrors.",
	})
	PlanForcedPromotion = declare[extension.ForcedPromotionQuery, extension.ForcedPromotionPlan](Spec{
		Name: "PlanForcedPromotion", To: Broker, OnCluster: alter, MaxBytes: mirrorLink,
		Doc: "Compares mirrored topics with the restore point of their link.",
	})
	SetGroupsToPoint = declare[extension.ForcedPromotionQuery, []extension.MirrorProblem](Spec{
		Name: "SetGroupsToPoint", To: Broker, Changes: true, OnCluster: alter, MaxBytes: mirrorLink,
		Doc: "Gives the groups their offsets of the restore point to which topics are going back. Returns the groups " +
			"that keep other offsets.",
	})
)

// Calls that the active controller serves.
var (
	BalancerStatus = declare[None, extension.BalancerStatus](Spec{
		Name: "BalancerStatus", To: Controller, OnCluster: describe, MaxBytes: small, Timeout: 10 * time.Second,
		Doc: "Returns what the balancer is doing.",
	})
	Adopt = declare[extension.Adopt, extension.Adopted](Spec{
		Name: "Adopt", To: Controller, Changes: true, OnCluster: alter, MaxBytes: large, Timeout: 10 * time.Second,
		Doc: "Hands partitions to the balancer.",
	})
	ChangeBrokers = declare[extension.BrokerChange, extension.BrokerChanged](Spec{
		Name: "ChangeBrokers", To: Controller, Changes: true, OnCluster: alter, MaxBytes: large,
		Timeout: 10 * time.Second,
		Doc:     "Starts or ends a maintenance or a removal.",
	})
	UndeleteTopic = declare[extension.Undelete, Charged](Spec{
		Name: "UndeleteTopic", To: Controller, Changes: true, MaxBytes: large, Timeout: 15 * time.Second,
		Doc: "Brings a deleted topic back, or reserves its name.",
		OnResources: "CREATE on the cluster or the topic. A topic that others have created and deleted also needs " +
			"ALTER on the cluster. Another name needs CREATE on that name, and READ on the old name.",
	})
	PurgeTopic = declare[extension.NamedTopic, None](Spec{
		Name: "PurgeTopic", To: Controller, Changes: true, OnCluster: alter, MaxBytes: small, Timeout: 15 * time.Second,
		Doc:         "Ends the grace period of a deleted topic.",
		OnResources: "DELETE on the cluster or the topic.",
	})
	RestoreTopic = declare[extension.RestoreTopic, None](Spec{
		Name: "RestoreTopic", To: Controller, Changes: true, OnCluster: alter, MaxBytes: large, Timeout: time.Minute,
		Doc:         "Creates a topic of a backup, with a chosen ID and leader epoch.",
		OnResources: "CREATE on the cluster or the topic, and also DELETE to replace a topic.",
	})
	Restore = declare[extension.Restore, extension.Restored](Spec{
		Name: "Restore", To: Controller, Changes: true, OnCluster: alter, MaxBytes: large, Timeout: time.Minute,
		Doc: "Restores credentials, starts and finishes downloads, and records lowered offsets. Returns the unfinished topics.",
	})
	ChangePassword = declare[extension.PasswordChange, None](Spec{
		Name: "ChangePassword", To: Controller, Changes: true, OnCluster: alter, MaxBytes: large, Timeout: 15 * time.Second,
		Doc: "Gives a SCRAM user a new password beside the old one, or revokes the old one.",
	})
	Access = declare[None, extension.Access](Spec{
		Name: "Access", To: Controller, MaxBytes: small, Timeout: 10 * time.Second,
		Doc:         "Returns the hashes of the passwords, the ACLs, the quotas and the applications, except those of super users.",
		OnResources: "ALTER on the cluster, or DESCRIBE_TOKENS on the user `*`.",
	})
	ChangeState = declare[extension.StateChange, bool](Spec{
		Name: "ChangeState", To: Controller, Changes: true, OnCluster: alterConfigs, MaxBytes: large,
		Timeout: 15 * time.Second,
		Doc: "Sets the store epoch, the retention pause, the purge of discarded records, the " +
			"acknowledged findings or the gaps of partitions. Returns whether anything has changed.",
	})
	ChangeMirror = declare[extension.MirrorChange, extension.MirrorChanged](Spec{
		Name: "ChangeMirror", To: Controller, Changes: true, OnCluster: alter, MaxBytes: mirrorLink,
		Timeout: 15 * time.Second,
		Doc:     "Changes a link, or the state of mirrored topics.",
	})
	ChangeHandover = declare[extension.HandoverChange, extension.MirrorChanged](Spec{
		Name: "ChangeHandover", To: Controller, Changes: true, OnCluster: alter, MaxBytes: mirrorLink,
		Timeout: 15 * time.Second,
		Doc:     "Stops or resumes the writes to topics that another cluster is about to promote.",
	})
	ReportMirror = declare[extension.MirrorReport, extension.MirrorChanged](Spec{
		Name: "ReportMirror", To: Controller, Changes: true, OnCluster: clusterAction, MaxBytes: mirrorReport,
		Timeout: time.Minute,
		Doc:     "Applies what a broker has found at a source or in its partitions.",
	})
	MetadataOffset = declare[None, int64](Spec{
		Name: "MetadataOffset", To: Controller, OnCluster: clusterAction, MaxBytes: small, Timeout: 10 * time.Second,
		Doc: "Returns the last committed offset of the metadata log, after a majority has confirmed the controller.",
	})
)
