package events

import (
	"log/slog"
	"reflect"
	"strconv"
	"strings"
	"time"
)

// Payload is the typed content of an event; there is one struct per Kind. Each field is stored in Event.Details and
// logged under the key in its detail tag. Fields tagged "omit" are left out when zero.
type Payload interface {
	// describe returns the kind, the cost and the message. An empty message selects the reason's description.
	describe(Reason) (Kind, Cost, string)
}

// ElectionInfo describes a new leader or leader epoch. ToLeader is -1 if the partition has no leader.
type ElectionInfo struct {
	Role           string  `detail:"role,omit"`
	FromLeader     int32   `detail:"fromLeader"`
	ToLeader       int32   `detail:"toLeader"`
	FromEpoch      int32   `detail:"fromEpoch"`
	LeaderEpoch    int32   `detail:"leaderEpoch"`
	PartitionEpoch int32   `detail:"partitionEpoch"`
	EndOffset      int64   `detail:"endOffset"` // -1 if unknown
	ISR            []int32 `detail:"isr"`
}

func (p ElectionInfo) describe(reason Reason) (Kind, Cost, string) {
	switch {
	case reason == PartitionCreated:
		return Election, Cost{}, "partition created"
	case reason == BrokerStarted:
		return Election, Cost{}, "partition loaded"
	case p.Role == "elected":
		return Election, Cost{}, "elected as leader; waiting for the remote tier"
	case p.ToLeader < 0:
		return Election, Cost{}, "partition has no leader"
	}
	return Election, Cost{}, "leader change"
}

// UncleanElectionInfo describes the log of a new leader that was not in sync.
type UncleanElectionInfo struct {
	LeaderEpoch    int32   `detail:"leaderEpoch"`
	PartitionEpoch int32   `detail:"partitionEpoch"`
	HighWatermark  int64   `detail:"highWatermark"`
	EndOffset      int64   `detail:"endOffset"`
	ISR            []int32 `detail:"isr"`
	Replicas       []int32 `detail:"replicas"`
}

func (UncleanElectionInfo) describe(Reason) (Kind, Cost, string) {
	return UncleanElection, Cost{}, "unclean leader election: this replica may lack acknowledged records"
}

// RecoveryInfo describes what a partition without a leader is waiting for.
type RecoveryInfo struct {
	LeaderEpoch int32   `detail:"leaderEpoch"`
	WaitingFor  []int32 `detail:"waitingFor"`
	Advice      string  `detail:"advice"`
}

func (RecoveryInfo) describe(Reason) (Kind, Cost, string) { return Recovery, Cost{}, "" }

// ISRInfo describes a committed ISR change.
type ISRInfo struct {
	From           []int32 `detail:"from"`
	To             []int32 `detail:"to"`
	LeaderEpoch    int32   `detail:"leaderEpoch"`
	PartitionEpoch int32   `detail:"partitionEpoch"`
}

func (ISRInfo) describe(Reason) (Kind, Cost, string) { return ISRChange, Cost{}, "" }

// LogChange holds the offsets before and after a change to a log, and the bytes that it removed.
type LogChange struct {
	From        int64 `detail:"from"`
	To          int64 `detail:"to"`
	LeaderEpoch int32 `detail:"leaderEpoch"` // -1 if the log has none
	Bytes       int64 `detail:"bytes"`
}

// TruncationInfo describes a move of the log end offset.
type TruncationInfo LogChange

func (p TruncationInfo) describe(Reason) (Kind, Cost, string) {
	return Truncation, Cost{Records: max(0, p.From-p.To), Bytes: p.Bytes}, ""
}

// GapInfo describes the offsets [From, To) that a leader has skipped (P20).
type GapInfo struct {
	From        int64 `detail:"from"`
	To          int64 `detail:"to"`
	LeaderEpoch int32 `detail:"leaderEpoch"`
}

func (p GapInfo) describe(Reason) (Kind, Cost, string) {
	return Gap, Cost{}, "log continues at offset " + strconv.FormatInt(p.To, 10)
}

// LogStartInfo describes a move of the log start offset.
type LogStartInfo struct {
	From        int64 `detail:"from"`
	To          int64 `detail:"to"`
	LeaderEpoch int32 `detail:"leaderEpoch"` // -1 if the log has none
	Bytes       int64 `detail:"bytes"`
	// DeletedBy is empty if the log has only followed the start of another log, as a follower does.
	DeletedBy string `detail:"deletedBy,omit"`
}

// The values of LogStartInfo.DeletedBy.
const (
	ByDeleteRecords   = "DeleteRecords"
	ByRetentionTime   = "retention.ms"
	ByRetentionSize   = "retention.bytes"
	ByRemoteRetention = "retention" // either setting, in a tiered partition
)

func (p LogStartInfo) describe(Reason) (Kind, Cost, string) {
	return LogStart, Cost{Records: p.To - p.From}, ""
}

// JoinInfo identifies a member that joined a group.
type JoinInfo struct {
	Member string `detail:"member"`
}

func (JoinInfo) describe(Reason) (Kind, Cost, string) { return MemberJoined, Cost{}, "member joined" }

// LeaveInfo identifies a member that left a group or was removed.
type LeaveInfo struct {
	Member            string        `detail:"member"`
	MaxPollIntervalMs int64         `detail:"maxPollIntervalMs"`
	SinceCommitMs     *int64        `detail:"sinceCommitMs,omit"`   // nil if this coordinator saw no commit of the member
	HasClientReason   bool          `detail:"hasClientReason,omit"` // the client said why it leaves (KIP-800)
	Stalled           time.Duration // longest time that the member may have held partitions without consuming
}

func (p LeaveInfo) describe(Reason) (Kind, Cost, string) {
	return MemberLeft, Cost{StalledMs: p.Stalled.Milliseconds()}, "member left"
}

// RebalanceInfo describes a completed classic rebalance or, with GroupEpoch set, a new KIP-848 group epoch.
type RebalanceInfo struct {
	GroupEpoch int32  `detail:"groupEpoch,omit"`
	Generation int32  `detail:"generation,omit"`
	Members    *int   `detail:"members,omit"`
	TookMs     *int64 `detail:"tookMs,omit"`
	Eager      bool   // all members stopped consuming for TookMs
}

func (p RebalanceInfo) describe(Reason) (Kind, Cost, string) {
	switch {
	case p.Members == nil:
		return Rebalance, Cost{}, "group epoch raised"
	case *p.Members == 0:
		return Rebalance, Cost{}, "group is empty"
	case p.Eager:
		return Rebalance, Cost{StalledMs: *p.TookMs}, "group rebalanced"
	}
	return Rebalance, Cost{}, "group rebalanced"
}

// OutOfRangeInfo describes a consumer's fetch outside [LogStart, LogEnd].
type OutOfRangeInfo struct {
	Offset   int64 `detail:"offset"`
	LogStart int64 `detail:"logStart"`
	LogEnd   int64 `detail:"logEnd"`
}

func (p OutOfRangeInfo) describe(Reason) (Kind, Cost, string) {
	return OutOfRange, Cost{Records: max(0, p.LogStart-max(0, p.Offset))}, "fetch out of range"
}

// OffsetResetInfo holds the offset of an out-of-range fetch, and the one at which the consumer continued.
type OffsetResetInfo struct {
	From int64 `detail:"from"`
	To   int64 `detail:"to"`
	// LogEnd is the end of the log at the fetch that was out of range.
	LogEnd int64 `detail:"logEnd"`
}

func (p OffsetResetInfo) describe(Reason) (Kind, Cost, string) {
	from := max(0, p.From) // a client can send a negative offset
	if p.To > from {
		return OffsetReset, Cost{Records: p.To - from}, "consumer skipped ahead"
	}
	// The offsets between the end of the log and an offset beyond it have no records that could be read again.
	return OffsetReset, Cost{Records: max(0, min(from, p.LogEnd)-p.To)}, "consumer went back"
}

// EpochlessCommitInfo holds an offset that was committed without a leader epoch.
type EpochlessCommitInfo struct {
	Offset int64 `detail:"offset"`
}

func (EpochlessCommitInfo) describe(Reason) (Kind, Cost, string) {
	return EpochlessCommit, Cost{}, "offset committed without a leader epoch"
}

// CommitMovedBackInfo holds the previous and the new committed offset.
type CommitMovedBackInfo struct {
	From int64 `detail:"from"`
	To   int64 `detail:"to"`
}

func (p CommitMovedBackInfo) describe(Reason) (Kind, Cost, string) {
	return CommitMovedBack, Cost{Records: p.From - p.To}, "committed offset moved back"
}

// FirstOffsetInfo has the offset that a tool has set in a partition in which the group had none. Where the group would have
// started depends on its consumers' auto.offset.reset, so no records count as skipped.
type FirstOffsetInfo struct {
	Offset int64 `detail:"offset"`
}

func (FirstOffsetInfo) describe(Reason) (Kind, Cost, string) {
	return Admin, Cost{}, "first offset set"
}

// OffsetMovedInfo holds the previous and the new committed offset of a group that was moved forward from outside.
type OffsetMovedInfo struct {
	From int64 `detail:"from"`
	To   int64 `detail:"to"`
}

func (p OffsetMovedInfo) describe(Reason) (Kind, Cost, string) {
	return Admin, Cost{Records: p.To - p.From},
		"committed offset moved forward by a client that is no member, as by a reset of offsets, so the group skips records"
}

// OffsetRemovedInfo holds a committed offset that expired or was deleted.
type OffsetRemovedInfo struct {
	Offset int64 `detail:"offset"`
}

func (OffsetRemovedInfo) describe(Reason) (Kind, Cost, string) {
	return OffsetRemoved, Cost{}, "committed offset removed"
}

// UndeliveredInfo holds offsets, inclusive, that a share group no longer delivers although no member accepted them.
type UndeliveredInfo struct {
	FirstOffset   int64 `detail:"firstOffset"`
	LastOffset    int64 `detail:"lastOffset"`
	DeliveryCount int32 `detail:"deliveryCount"`
}

func (p UndeliveredInfo) describe(Reason) (Kind, Cost, string) {
	return Undelivered, Cost{Records: p.LastOffset - p.FirstOffset + 1}, "share group gave up on records"
}

// ThrottleInfo describes a client that exceeded a quota. A rejected connection has no principal and no throttle time.
type ThrottleInfo struct {
	Quota      string `detail:"quota"` // such as producer_byte_rate
	Principal  string `detail:"principal,omit"`
	Host       string `detail:"host"`
	ThrottleMs int64  `detail:"throttleMs,omit"`
}

func (ThrottleInfo) describe(Reason) (Kind, Cost, string) {
	return Throttle, Cost{}, "client throttled"
}

// RejectionInfo describes a client whose requests fail.
type RejectionInfo struct {
	Principal string `detail:"principal"`
	Host      string `detail:"host"`
	API       string `detail:"api"`
	Error     string `detail:"error"` // such as MESSAGE_TOO_LARGE
}

func (RejectionInfo) describe(Reason) (Kind, Cost, string) {
	return Rejected, Cost{}, "requests rejected"
}

// TransactionInfo describes a transaction that its coordinator has aborted.
type TransactionInfo struct {
	TransactionalID string `detail:"transactionalId"`
	TimeoutMs       int32  `detail:"timeoutMs"`
}

func (TransactionInfo) describe(Reason) (Kind, Cost, string) {
	return Transaction, Cost{}, "transaction aborted"
}

// OrphanedTransactionInfo describes a transaction that a leader has aborted in its partition, since no coordinator knows it.
type OrphanedTransactionInfo struct {
	ProducerID  int64 `detail:"producerId"`
	FirstOffset int64 `detail:"firstOffset"`
}

func (OrphanedTransactionInfo) describe(Reason) (Kind, Cost, string) {
	return Transaction, Cost{}, "transaction aborted"
}

// ConfigInfo describes the change of one setting. Was and Value must be nil for a secret.
type ConfigInfo struct {
	Resource  string  `detail:"resource,omit"` // empty for a topic or group
	Name      string  `detail:"name"`
	Operation string  `detail:"operation"`
	Was       *string `detail:"was,omit"`
	Value     *string `detail:"value,omit"`
}

func (ConfigInfo) describe(Reason) (Kind, Cost, string) { return ConfigChange, Cost{}, "" }

// AdminInfo holds the arguments of an administrative request.
type AdminInfo struct {
	// OwnerPurged: whose state was removed, and how much of it.
	Owner            string `detail:"owner,omit"`
	TransactionalIDs int    `detail:"transactionalIds,omit"`
	Groups           int    `detail:"groups,omit"`

	Automatic  bool    `detail:"automatic,omit"` // TopicCreated: by auto.create.topics.enable
	Requester  string  `detail:"requester,omit"` // RecordsDeleted: the principal
	Below      *int64  `detail:"below,omit"`     // RecordsDeleted
	Replicas   []int32 `detail:"replicas,omit"`  // ReassignmentRequested
	Feature    string  `detail:"feature,omit"`   // FeatureUpdated
	Level      *int16  `detail:"featureLevel,omit"`
	Node       *int32  `detail:"nodeId,omit"`     // the changes of a voter or a broker
	Forced     bool    `detail:"forced,omit"`     // MaintenanceStarted: although stopping the broker is unsafe
	Partitions int32   `detail:"partitions,omit"` // PartitionsAdded: the new total; PartitionsAdopted: their number

	Incarnation *int64 `detail:"storeIncarnation,omit"` // StoreAssigned
	UntilMs     *int64 `detail:"untilMs,omit"`          // RetentionPaused and DiscardedPurged, in Unix ms
	Findings    string `detail:"findings,omit"`         // FindingsAcknowledged: all that are acknowledged now

	Subject string `detail:"subject,omit"` // SchemasChanged: empty for a setting of the whole registry

	// PartitionSalvaged: the offsets that were given up, such as "0 to 99".
	LostOffsets []string `detail:"lostOffsets,omit"`

	// ClientsDisconnected: the clients that were selected, and the number of their connections.
	Principal   string `detail:"principal,omit"`
	Host        string `detail:"host,omit"`
	Connections int    `detail:"connections,omit"`
}

func (AdminInfo) describe(Reason) (Kind, Cost, string) { return Admin, Cost{}, "" }

// BrokerInfo describes a change or a fault in the cluster's nodes.
type BrokerInfo struct {
	Broker        int32  `detail:"broker"`
	BrokerEpoch   int64  `detail:"brokerEpoch,omit"`
	Listener      string `detail:"listener,omit"` // ListenerUnreachable
	Address       string `detail:"address,omit"`
	FromDirectory string `detail:"fromDirectory,omit"` // VoterReplaced
	ToDirectory   string `detail:"toDirectory,omit"`
	Repair        string `detail:"repair,omit"` // the command that repairs TooFewReplicas
	Fault         string `detail:"fault,omit"`  // the extension.HealthCause of BrokerDemoted
}

func (BrokerInfo) describe(Reason) (Kind, Cost, string) { return BrokerChange, Cost{}, "" }

// BalancerInfo describes a decision of the balancer about some partitions.
type BalancerInfo struct {
	Purpose    string `detail:"purpose,omit"` // why they move, such as broker-draining
	Partitions int    `detail:"partitions,omit"`
}

func (BalancerInfo) describe(Reason) (Kind, Cost, string) { return Balancer, Cost{}, "" }

// DiskInfo describes a fault or a disk space change of a log directory, or a fault of one log.
type DiskInfo struct {
	Dir        string     `detail:"dir,omit"`
	Space      *DiskSpace `detail:",omit"`
	Log        *LogChange `detail:",omit"`
	Suppressed int        `detail:"suppressed,omit"` // similar events that were not recorded
}

// DiskSpace is the state of the volume of a log directory.
type DiskSpace struct {
	Level          string        `detail:"level"`
	Before         string        `detail:"before"`
	UsableBytes    int64         `detail:"usableBytes"`
	TotalBytes     int64         `detail:"totalBytes"`
	SoftLimitBytes int64         `detail:"softLimitBytes"`
	ReserveBytes   int64         `detail:"reserveBytes"`
	BytesPerSecond int64         `detail:"bytesPerSecond,omit"`
	FullIn         time.Duration `detail:"fullIn,omit"`
	Growing        []string      `detail:"growing,omit"` // the fastest-growing topics

	OtherBytesPerSecond int64 `detail:"otherBytesPerSecond,omit"` // growth of files outside the directory's logs
}

func (DiskInfo) describe(Reason) (Kind, Cost, string) { return Disk, Cost{}, "" }

// AccessInfo describes the change of one ACL, SCRAM credential or client quota.
type AccessInfo struct {
	ACL       string `detail:"acl,omit"`
	User      string `detail:"user,omit"`
	Mechanism string `detail:"mechanism,omit"`
	Entity    string `detail:"entity,omit"`
	Quota     string `detail:"quota,omit"`
	Value     string `detail:"value,omit"` // empty if the quota was removed

	// ACLCreated with ALLOW: who gets access, and to what.
	Grantee      string `detail:"grantee,omit"`
	ResourceType string `detail:"resourceType,omit"`
	Resource     string `detail:"resource,omit"`
	Prefixed     bool   `detail:"prefixed,omit"`
}

func (AccessInfo) describe(Reason) (Kind, Cost, string) { return Access, Cost{}, "" }

// TokenInfo describes a client's change of a delegation token. Other requests than creation name a token only by its
// HMAC, which is a secret.
type TokenInfo struct {
	Principal string `detail:"principal"`
	Host      string `detail:"host"`
	Token     string `detail:"tokenId,omit"`
	Owner     string `detail:"owner,omit"`
	Expiry    int64  `detail:"expiryTimestamp"` // milliseconds since the epoch
}

func (TokenInfo) describe(Reason) (Kind, Cost, string) { return Token, Cost{}, "" }

// DenialInfo describes an operation that the authorizer denied.
type DenialInfo struct {
	Principal    string `detail:"principal"`
	Host         string `detail:"host"`
	Operation    string `detail:"operation"`
	ResourceType string `detail:"resourceType"`
	Resource     string `detail:"resource"`
	API          string `detail:"api"`
	Listener     string `detail:"listener"`
	ACL          string `detail:"acl,omit"` // DenyACL
}

func (DenialInfo) describe(Reason) (Kind, Cost, string) { return Denied, Cost{}, "access denied" }

// AuthenticationInfo describes a client that failed to authenticate.
type AuthenticationInfo struct {
	Host      string `detail:"host"`
	Listener  string `detail:"listener"`
	Mechanism string `detail:"mechanism,omit"` // empty if the client did not get as far as SASL
}

func (AuthenticationInfo) describe(Reason) (Kind, Cost, string) { return Denied, Cost{}, "" }

// LoginInfo describes a successful login.
type LoginInfo struct {
	Principal   string `detail:"principal"`
	Host        string `detail:"host"`
	Listener    string `detail:"listener"`
	OldPassword bool   `detail:"oldPassword,omit"` // the password has been replaced, and works until its rotation is finished
}

func (LoginInfo) describe(Reason) (Kind, Cost, string) { return Login, Cost{}, "" }

// SecurityInfo describes a change or a fault in the TLS and SASL configuration of a listener.
type SecurityInfo struct {
	Listener string `detail:"listener"`
	Address  string `detail:"address,omit"` // PeerRejected
	Subject  string `detail:"subject,omit"` // of the certificate
	Expires  string `detail:"expires,omit"` // RFC 3339
}

func (SecurityInfo) describe(Reason) (Kind, Cost, string) { return Security, Cost{}, "" }

// details returns the tagged fields of a payload. The fields of nested structs are flattened.
func details(payload reflect.Value) (attrs []slog.Attr) {
	for field, value := range payload.Fields() {
		tag, tagged := field.Tag.Lookup("detail")
		key, omit := strings.CutSuffix(tag, ",omit")
		if !tagged || (omit && value.IsZero()) {
			continue
		}
		if value = reflect.Indirect(value); value.Kind() == reflect.Struct {
			attrs = append(attrs, details(value)...)
		} else {
			attrs = append(attrs, slog.Any(key, value.Interface()))
		}
	}
	return attrs
}

// Decode returns the top-level integer, boolean and string fields of a stored event's payload. A missing integer is -1,
// or nil for a pointer.
func Decode[P Payload](e *Event) (payload P) {
	for field, value := range reflect.ValueOf(&payload).Elem().Fields() {
		text := e.Details[strings.TrimSuffix(field.Tag.Get("detail"), ",omit")]
		if value.Kind() == reflect.String {
			value.SetString(text)
		} else if value.Kind() == reflect.Bool {
			value.SetBool(text == "true")
		} else if n, err := strconv.ParseInt(text, 10, 64); err == nil && value.Type() == reflect.TypeFor[*int64]() {
			value.Set(reflect.ValueOf(&n))
		} else if value.CanInt() {
			if err != nil {
				n = -1
			}
			value.SetInt(n)
		}
	}
	return payload
}
