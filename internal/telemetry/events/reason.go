package events

import "log/slog"

// Reason is a stable code for why an event happened. Tools branch on it and never on Event.Cause or Event.Message,
// which are prose and can contain text chosen by clients. Codes may be added, never renamed.
//
// docs/reference/events.md explains each reason by the comment at the end of its line, or else by its description.
type Reason string

// Reasons of Election, UncleanElection, Recovery and ISRChange.
const (
	BrokerStarted     Reason = "broker-started"
	PartitionCreated  Reason = "partition-created"
	ReplicasChanged   Reason = "replicas-changed"
	LeaderRestored    Reason = "leader-restored"
	LeaderUnavailable Reason = "leader-unavailable" // the previous leader can no longer lead
	PreferredElection Reason = "preferred-election"
	NoReplicaInSync   Reason = "no-replica-in-sync"
	MostCompleteLog   Reason = "most-complete-log" // all in-sync replicas crashed; the most complete log leads
	ReplicaAwaited    Reason = "replica-awaited"
	ISRExpanded       Reason = "isr-expanded"
	ISRShrunk         Reason = "isr-shrunk"
	BelowMinISR       Reason = "below-min-isr"
)

// Reasons of Truncation, LogStart, OutOfRange and OffsetReset.
const (
	LogDiverged   Reason = "log-diverged"
	LogReset      Reason = "log-reset"
	LogRecovered  Reason = "log-recovered"
	LogStartMoved Reason = "log-start-moved"
	BelowLogStart Reason = "below-log-start" // a consumer fetched an offset below the log start offset
	BeyondLogEnd  Reason = "beyond-log-end"  // a consumer fetched an offset beyond the log end offset
	UnknownEpoch  Reason = "unknown-epoch"   // a consumer named a leader epoch that the log does not have

	ResetAfterOutOfRange Reason = "reset-after-out-of-range" // a consumer moved after a fetch was out of range
)

// OffsetsSkipped is the reason of Gap.
const OffsetsSkipped Reason = "offsets-skipped"

// Reasons of MemberJoined, MemberLeft and Rebalance.
const (
	NewMember           Reason = "new-member"
	MemberRejoined      Reason = "member-rejoined"
	StaticMemberRestart Reason = "static-member-restart"
	LeaveRequested      Reason = "leave-requested"
	RemovedByAdmin      Reason = "removed-by-admin"
	GroupFull           Reason = "group-full"
	SessionTimeout      Reason = "session-timeout" // a member sent no heartbeat within its session timeout
	PollTimeout         Reason = "poll-timeout"    // max.poll.interval.ms expired, at the client or the coordinator
	MemberRemoved       Reason = "member-removed"
	SubscriptionChanged Reason = "subscription-changed"
	MetadataChanged     Reason = "metadata-changed"
	CoordinatorDecision Reason = "coordinator-decision" // the coordinator started the rebalance
)

// Reasons of EpochlessCommit, CommitMovedBack and OffsetRemoved. TopicDeleted also removes offsets.
const (
	CommitWithoutEpoch Reason = "commit-without-epoch"
	LowerCommit        Reason = "lower-commit"
	OffsetRestored     Reason = "offset-restored"
	OffsetExpired      Reason = "offset-expired" // a committed offset reached the end of its retention
	OffsetDeleted      Reason = "offset-deleted" // a client deleted a committed offset (OffsetDelete)
	GroupDeleted       Reason = "group-deleted"
)

// Reasons of Undelivered, and of other events of groups: ShareStateTruncated is a reason of CommitMovedBack,
// ShareStateLost of OffsetRemoved, and the last four of Admin.
const (
	DeliveryLimitReached Reason = "delivery-limit-reached"
	DeadLetterFailed     Reason = "dead-letter-failed"
	ShareStateTruncated  Reason = "share-state-truncated" // a share group moved back, because the log was truncated
	ShareStateLost       Reason = "share-state-lost"
	OffsetMovedForward   Reason = "offset-moved-forward" // a committed offset was moved forward, past unread records
	FirstOffsetSet       Reason = "first-offset-set"     // the command line or the console gave a group its first offset in a partition
	ShareOffsetsReset    Reason = "share-offsets-reset"
	GroupOffsetsDeleted  Reason = "group-offsets-deleted"
	ShareOffsetsDeleted  Reason = "share-offsets-deleted"
)

// Reasons of Admin and ConfigChange.
const (
	PartitionSalvaged        Reason = "partition-salvaged"
	ClientsDisconnected      Reason = "clients-disconnected"
	TopicCreated             Reason = "topic-created"
	TopicDeleted             Reason = "topic-deleted"
	TopicUndeleted           Reason = "topic-undeleted"
	TopicPurged              Reason = "topic-purged"
	PartitionsAdded          Reason = "partitions-added"
	RecordsDeleted           Reason = "records-deleted"
	ElectionRequested        Reason = "election-requested"
	UncleanElectionRequested Reason = "unclean-election-requested"
	ReassignmentRequested    Reason = "reassignment-requested"
	ReassignmentCancelled    Reason = "reassignment-cancelled"
	ReplicaMoveRequested     Reason = "replica-move-requested"
	GroupRemoved             Reason = "group-removed"
	OwnerPurged              Reason = "owner-purged"
	FeatureUpdated           Reason = "feature-updated"
	MaintenanceStarted       Reason = "maintenance-started"
	BrokerResumed            Reason = "broker-resumed"
	RemovalStarted           Reason = "removal-started"
	BrokerRemoved            Reason = "broker-removed"
	BrokerReadmitted         Reason = "broker-readmitted"
	PartitionsAdopted        Reason = "partitions-adopted"
	StoreAssigned            Reason = "store-assigned"
	RetentionPaused          Reason = "retention-paused"
	RetentionResumed         Reason = "retention-resumed"
	ApplicationsAdmitted     Reason = "applications-admitted"
	DiscardedPurged          Reason = "discarded-purged"
	FindingsAcknowledged     Reason = "findings-acknowledged"
	VoterAdded               Reason = "voter-added"
	VoterRemoved             Reason = "voter-removed"
	NodeUnregistered         Reason = "node-unregistered"
	SchemasChanged           Reason = "schemas-changed"
	SettingChanged           Reason = "setting-changed"
)

// Reasons of BrokerChange.
const (
	BrokerFenced         Reason = "broker-fenced"
	BrokerUnfenced       Reason = "broker-unfenced"
	BrokerDemoted        Reason = "broker-demoted"
	BrokerDemotionEnded  Reason = "broker-demotion-ended"
	BrokerIsolated       Reason = "broker-isolated"
	BrokerIsolationEnded Reason = "broker-isolation-ended"
	BrokerFailed         Reason = "broker-failed"
	BrokerShutDown       Reason = "broker-shut-down"
	ListenerUnreachable  Reason = "listener-unreachable"
	TooFewReplicas       Reason = "too-few-replicas"
	VoterReplaced        Reason = "voter-replaced"
	VoterRolledBack      Reason = "voter-rolled-back"
	QuorumRecovered      Reason = "quorum-recovered"
)

// Reasons of NodeChange.
const (
	NodeStarted           Reason = "node-started"
	NodeStartedAfterCrash Reason = "node-started-after-crash"
	NodeStopped           Reason = "node-stopped"
)

// Reasons of Balancer.
const (
	MovesStarted   Reason = "moves-started"
	MovesCancelled Reason = "moves-cancelled"
	MovesBlocked   Reason = "moves-blocked"
	MinISRRaised   Reason = "min-isr-raised"
)

// Reasons of Disk.
const (
	DirectoryOffline Reason = "directory-offline"
	DiskFilling      Reason = "disk-filling"
	DiskNearlyFull   Reason = "disk-nearly-full"
	DiskFull         Reason = "disk-full"
	DiskRecovered    Reason = "disk-recovered"
	DiskStalled      Reason = "disk-stalled"
	DiskVerySlow     Reason = "disk-very-slow"
	DiskResponsive   Reason = "disk-responsive"
	MetadataDiskFull Reason = "metadata-disk-full"
	AppendRolledBack Reason = "append-rolled-back"
	LogLost          Reason = "log-lost"
	LogUncleanable   Reason = "log-uncleanable"
	PurgedEarly      Reason = "purged-early"
	LogStartLost     Reason = "log-start-lost"
	JournalDamaged   Reason = "journal-damaged"

	SegmentDamaged    Reason = "segment-damaged"
	SegmentRepaired   Reason = "segment-repaired"
	SegmentUnrepaired Reason = "segment-unrepaired"
)

// Reasons of Access and Token.
const (
	ACLCreated         Reason = "acl-created"
	ACLDeleted         Reason = "acl-deleted"
	CredentialSet      Reason = "credential-set"
	CredentialDeleted  Reason = "credential-deleted"
	OldPasswordRevoked Reason = "old-password-revoked"
	QuotaChanged       Reason = "quota-changed"
	TokenCreated       Reason = "token-created"
	TokenRenewed       Reason = "token-renewed"
	TokenExpired       Reason = "token-expired"
)

// Reasons of Denied.
const (
	NoAllowACL    Reason = "no-allow-acl" // no ACL allows the request
	DenyACL       Reason = "deny-acl"     // an ACL denies the request
	ACLsNotLoaded Reason = "acls-not-loaded"

	AuthenticationFailed Reason = "authentication-failed"
)

// LoggedIn is the reason of Login.
const LoggedIn Reason = "logged-in"

// Reasons of Security.
const (
	CredentialsReloaded    Reason = "credentials-reloaded"
	ReloadRejected         Reason = "reload-rejected"
	CertificateExpiring    Reason = "certificate-expiring"
	CertificateExpired     Reason = "certificate-expired"
	SigningKeysUnavailable Reason = "signing-keys-unavailable"
	PeerRejected           Reason = "peer-rejected"
)

// Reasons of Transaction.
const (
	TransactionTimedOut       Reason = "transaction-timed-out"        // aborted after its transaction.timeout.ms
	TransactionOfDeletedTopic Reason = "transaction-of-deleted-topic" // aborted, because its topic was deleted
	TransactionOfMirrorSource Reason = "transaction-of-mirror-source" // aborted, because the mirror was promoted
)

// QuotaExceeded is the reason of Throttle.
const QuotaExceeded Reason = "quota-exceeded" // a client was throttled, because it exceeded a quota

// RequestsRejected is the reason of Rejected.
const RequestsRejected Reason = "requests-rejected" // a client's requests fail for good, or keep failing

// descriptions has the text of each reason that needs one. It is the message of an event whose type has no message of
// its own, and otherwise the default cause.
var descriptions = map[Reason]string{
	BrokerStarted:     "this broker started",
	PartitionCreated:  "the partition was created",
	ReplicasChanged:   "the replica assignment changed",
	LeaderRestored:    "the partition had no leader",
	PreferredElection: "the preferred replica was elected",
	NoReplicaInSync:   "no in-sync replica is available",
	MostCompleteLog:   "all in-sync replicas had crashed, and this one has the most complete log",
	ReplicaAwaited:    "partition has no leader until a replica returns",
	ISRExpanded:       "a replica is in sync again",
	ISRShrunk:         "a replica is no longer in sync",
	BelowMinISR:       "too few replicas are in sync (min.insync.replicas), so writes with acks=all are rejected",

	LogDiverged:   "log truncated",
	LogReset:      "log truncated fully and restarted at a new offset",
	LogRecovered:  "log recovered",
	LogStartMoved: "the oldest records were deleted",

	OffsetsSkipped: "lost records may have had these offsets, and no offset is used twice",

	ResetAfterOutOfRange: "it had asked for an offset that the log does not have",

	NewMember:           "a member joined",
	MemberRejoined:      "a member rejoined",
	StaticMemberRestart: "a static member restarted",
	LeaveRequested:      "the member requested to leave",
	RemovedByAdmin:      "an administrator removed the member",
	GroupFull:           "the group is full",
	MemberRemoved:       "a member left",
	SubscriptionChanged: "a member changed its subscription",
	MetadataChanged:     "the subscribed topics or the assignor changed",
	CoordinatorDecision: "the coordinator triggered it",

	CommitWithoutEpoch: "the client sent no leader epoch",
	LowerCommit:        "a lower offset was committed",
	OffsetDeleted:      "a client deleted it (OffsetDelete)",
	GroupDeleted:       "a client deleted the group (DeleteGroups)",

	TransactionTimedOut:       "it was open for longer than its transaction.timeout.ms",
	TransactionOfDeletedTopic: "it was open in this partition when the topic was deleted",
	TransactionOfMirrorSource: "it was open in this partition when the mirror was promoted",

	DeliveryLimitReached: "the records reached share.delivery.count.limit",
	DeadLetterFailed:     "the records were not written to the dead letter queue",
	ShareStateTruncated:  "the log was truncated; the records that now have these offsets will be delivered",
	ShareStateLost:       "the share partition has lost its state, and restarts at share.auto.offset.reset",
	ShareOffsetsReset:    "share group offset reset",
	GroupOffsetsDeleted:  "committed offsets deleted",
	ShareOffsetsDeleted:  "share group offsets deleted",

	TopicCreated:             "topic created",
	TopicDeleted:             "topic deleted",
	TopicUndeleted:           "topic undeleted",
	TopicPurged:              "deleted topic purged",
	PartitionsAdded:          "partitions added",
	RecordsDeleted:           "records deleted",
	ElectionRequested:        "election requested",
	UncleanElectionRequested: "unclean election requested",
	ReassignmentRequested:    "reassignment requested",
	ReassignmentCancelled:    "reassignment cancelled",
	ReplicaMoveRequested:     "move to another log directory requested",
	PartitionSalvaged:        "partition salvaged",
	ClientsDisconnected:      "clients disconnected",
	GroupRemoved:             "group deleted",
	FeatureUpdated:           "feature level changed",
	OwnerPurged:              "transactional ids and groups of a principal or host removed",
	MaintenanceStarted:       "broker put into maintenance",
	BrokerResumed:            "broker returned to service",
	RemovalStarted:           "removal of a broker started",
	BrokerRemoved:            "broker removed",
	BrokerReadmitted:         "removed broker allowed to return",
	PartitionsAdopted:        "partitions handed to the balancer",
	StoreAssigned:            "remote store assigned to this cluster",
	RetentionPaused:          "retention paused",
	RetentionResumed:         "retention resumed",
	ApplicationsAdmitted:     "applications admitted",
	DiscardedPurged:          "discarded records purged",
	FindingsAcknowledged:     "acknowledged findings changed",
	VoterAdded:               "voter added",
	VoterRemoved:             "voter removed",
	NodeUnregistered:         "node unregistered",
	SchemasChanged:           "a subject or a setting of the schema registry changed",
	SettingChanged:           "setting changed",

	ACLCreated:         "ACL created",
	ACLDeleted:         "ACL deleted",
	CredentialSet:      "password set",
	CredentialDeleted:  "password deleted",
	OldPasswordRevoked: "old password revoked, and its connections closed",
	LoggedIn:           "logged in",
	QuotaChanged:       "quota changed",
	TokenCreated:       "delegation token created",
	TokenRenewed:       "delegation token renewed",
	TokenExpired:       "delegation token expiry changed",

	BrokerFenced:         "broker fenced: the cluster does not use it until it is back",
	BrokerUnfenced:       "broker unfenced: the cluster uses it from now on",
	BrokerDemoted:        "broker demoted; it leads only where no other in-sync replica can",
	BrokerDemotionEnded:  "broker may lead again",
	BrokerIsolated:       "broker has lost the cluster, and turns applications away",
	BrokerIsolationEnded: "broker serves applications again",
	BrokerFailed:         "broker exited with an error",
	BrokerShutDown:       "broker shut down",
	ListenerUnreachable:  "advertised address cannot be reached from this node; check advertised.listeners",
	TooFewReplicas:       "internal topic has too few replicas for this cluster",
	VoterReplaced:        "replaced a voter that lost its metadata directory",
	VoterRolledBack:      "a voter has lost metadata records that it had acknowledged",
	QuorumRecovered:      "the broker follows a quorum that was rebuilt by stele quorum recover",

	NodeStarted:           "node started",
	NodeStartedAfterCrash: "node started, and had recorded no shutdown",
	NodeStopped:           "node shut down",

	MovesStarted:   "the balancer started moves",
	MovesCancelled: "the balancer cancelled moves that cannot finish or are no longer needed",
	MovesBlocked:   "the balancer cannot make moves that are needed",
	MinISRRaised:   "the balancer raised min.insync.replicas of an internal topic",

	AuthenticationFailed:   "authentication failed",
	CredentialsReloaded:    "certificates and credentials reloaded",
	ReloadRejected:         "changed certificates or credentials are unusable; the previous ones stay in use",
	CertificateExpiring:    "certificate expires soon",
	CertificateExpired:     "certificate has expired; new connections fail",
	SigningKeysUnavailable: "OAuth signing keys cannot be downloaded; the previous ones stay in use",
	PeerRejected:           "authentication with another node failed; retrying",

	DirectoryOffline: "log directory is offline",
	DiskFilling:      "log directory is filling up; writes will be rejected at this rate",
	DiskNearlyFull:   "log directory is nearly full; running retention and throttling producers",
	DiskFull:         "log directory is full; rejecting writes while reads, deletes and commits continue",
	DiskRecovered:    "log directory has free disk space again",
	DiskStalled:      "disk has stalled",
	DiskVerySlow:     "disk is very slow",
	DiskResponsive:   "disk responds promptly again",
	MetadataDiskFull: "disk is full; the metadata log is waiting for disk space",
	AppendRolledBack: "a write to the disk has failed, and was undone",
	LogLost:          "a log is corrupt, so this broker cannot serve it",
	LogUncleanable:   "a log cannot be compacted, so it keeps growing",
	PurgedEarly:      "discarded records deleted before the end of their grace period",
	LogStartLost:     "checkpoint of log start offsets is corrupt; records removed by DeleteRecords may be readable again",
	JournalDamaged:   "part of the journal could not be replayed; records that were synced may be missing from this broker",

	SegmentDamaged:    "segment is damaged; repairing it if another replica has its records",
	SegmentRepaired:   "damaged segment repaired",
	SegmentUnrepaired: "damaged segment cannot be repaired; keeping it, serving its intact records and retrying",

	RemoteStoreFailed:    "the remote store failed; retrying, and keeping the local segments of tiered topics until they are uploaded",
	RemoteStoreRecovered: "the remote store has recovered",
	BackupOverdue:        "the backup is overdue; stele doctor shows why",
	BackupCaughtUp:       "the backup is no longer overdue",
	RestorePointCreated:  "a restore point with a name was created",
	TopicRestored:        "topic restored from the remote store",
	OffsetRestored:       "the committed offset was beyond the end of the restored partition",
	RemoteLogContinued:   "new leader continues at the end of the remote log",
	RemoteLogTruncated:   "remote log truncated: the leader does not have these records",
	RemoteRecordsLost:    "records are in neither tier; consumers skip them",
	RemoteObjectDamaged:  "remote object is missing or corrupt; put it back, or give it up with stele backup repair",
	RemoteLogRepaired:    "remote log repaired",
	RemoteLogConflict:    "the remote log and a replica have different records; both are kept until stele backup resolve",
	ApplicationsWaiting:  "applications must wait for a restore",
	SecondWriter:         "another cluster with this cluster ID uses the remote store",
	NoAllowACL:           "no ACL allows it",
	DenyACL:              "an ACL denies it",
	ACLsNotLoaded:        "this node has not loaded the ACLs yet, and allows only super.users",

	MirrorLinkCreated:        "mirror link created",
	MirrorLinkChanged:        "mirror link changed",
	MirrorWritesStopped:      "writes stopped, so that another cluster can take topics over",
	MirrorWritesResumed:      "writes that were stopped for another cluster are accepted again",
	MirrorLinkDeleted:        "mirror link deleted",
	MirrorSourceUnavailable:  "the source of a mirror link cannot be reached; retrying",
	MirrorSourceRejected:     "the source of a mirror link rejects its credentials, or is another cluster; retrying",
	MirrorSourceAvailable:    "the source of a mirror link responds again",
	MirrorSkipped:            "a mirror link does not copy something that it selects",
	MirrorStarted:            "topic created as a mirror",
	MirrorTopicChanged:       "mirrored topic changed to match its source",
	MirrorGroupChanged:       "the settings of a group follow the source of a mirror link",
	MirrorApplicationChanged: "the entry of an application follows the primary of a standby",
	MirrorKept:               "the source has deleted a mirrored topic, whose read-only copy is kept",
	MirrorPaused:             "mirroring paused",
	MirrorResumed:            "mirroring resumed",
	MirrorFailed:             "mirroring has stopped, and the mirrored records are kept; stele mirror status shows what to do",
	MirrorRewinding:          "topic rewinds to the history of its source",
	MirrorPromoting:          "a forced promotion takes a topic back to the restore point of its link",
	MirrorPointImpaired:      "the restore point of a mirror link is old or lacks topics",
	MirrorPointCurrent:       "the restore point of a mirror link is current and has all topics again",
	MirrorPromoted:           "mirrored topic promoted; it accepts writes",
	MirrorRecordsMissed:      "the source removed records before they were mirrored",
	MirrorRecordsLeft:        "the source of a promoted topic has records that were not mirrored",
	MirrorInterrupted:        "a mirrored partition cannot be copied; retrying",
	MirrorContinued:          "a mirrored partition is being copied again",
	MirrorRebuilt:            "a compacted partition is copied again from its source, and the earlier copy is discarded",
	MirrorOffsetLowered:      "the committed offset was beyond the end of the mirrored records",

	WarningFound:  "the cluster has a problem; stele doctor shows the evidence and the fix",
	CriticalFound: "the cluster has a critical problem; stele doctor shows the evidence and the fix",
	FindingEnded:  "a problem has ended",
}

// levels has the log level of each reason above info.
var levels = map[Reason]slog.Level{
	NoReplicaInSync: slog.LevelWarn, BelowMinISR: slog.LevelWarn, LogRecovered: slog.LevelWarn,
	ReplicaAwaited: slog.LevelWarn, MovesBlocked: slog.LevelWarn,
	ListenerUnreachable: slog.LevelWarn, TooFewReplicas: slog.LevelWarn, VoterReplaced: slog.LevelWarn,
	QuorumRecovered: slog.LevelWarn, VoterRolledBack: slog.LevelWarn, BrokerFailed: slog.LevelWarn,
	DiskFilling: slog.LevelWarn, DiskNearlyFull: slog.LevelWarn, AppendRolledBack: slog.LevelWarn,
	PurgedEarly: slog.LevelWarn, ApplicationsWaiting: slog.LevelError,
	LogUncleanable: slog.LevelWarn, DirectoryOffline: slog.LevelError, DiskFull: slog.LevelError,
	MetadataDiskFull: slog.LevelError, LogLost: slog.LevelError, JournalDamaged: slog.LevelError,
	DiskStalled: slog.LevelError, DiskVerySlow: slog.LevelWarn, BrokerDemoted: slog.LevelWarn, BrokerIsolated: slog.LevelWarn,
	SegmentDamaged: slog.LevelWarn, SegmentUnrepaired: slog.LevelError, LogStartLost: slog.LevelWarn,

	DeadLetterFailed: slog.LevelWarn, ShareStateTruncated: slog.LevelWarn, ShareStateLost: slog.LevelWarn,

	RemoteStoreFailed: slog.LevelWarn, RemoteLogTruncated: slog.LevelWarn, RemoteRecordsLost: slog.LevelError,
	RemoteObjectDamaged: slog.LevelError, RemoteLogRepaired: slog.LevelWarn, RemoteLogConflict: slog.LevelError,
	SecondWriter: slog.LevelError, BackupOverdue: slog.LevelWarn,
	ReloadRejected: slog.LevelError, CertificateExpiring: slog.LevelWarn, CertificateExpired: slog.LevelError,
	SigningKeysUnavailable: slog.LevelWarn, PeerRejected: slog.LevelError,

	MirrorSourceUnavailable: slog.LevelWarn, MirrorSourceRejected: slog.LevelError, MirrorSkipped: slog.LevelWarn,
	MirrorPointImpaired: slog.LevelWarn,
	MirrorFailed:        slog.LevelError, MirrorRecordsMissed: slog.LevelError, MirrorRecordsLeft: slog.LevelWarn,
	MirrorOffsetLowered: slog.LevelWarn, MirrorInterrupted: slog.LevelWarn, MirrorRebuilt: slog.LevelWarn,

	WarningFound: slog.LevelWarn, CriticalFound: slog.LevelError,
}

// Description returns the reason in words, or "" if each event supplies its own cause.
func (r Reason) Description() string { return descriptions[r] }
