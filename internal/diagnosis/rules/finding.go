package rules

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/admin/applications"
	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Severity ranks findings.
type Severity string

// The severities.
const (
	Critical Severity = "critical" // requests fail now, or records are lost
	Warning  Severity = "warning"  // redundancy is reduced, or something will fail
	Info     Severity = "info"     // a fact that may explain a complaint, and need not be a fault
)

// Compare orders severities from the worst to the mildest.
func (s Severity) Compare(other Severity) int {
	order := []Severity{Critical, Warning, Info}
	return slices.Index(order, s) - slices.Index(order, other)
}

// Values of Finding.Check. Scripts rely on them, so they are never renamed.
const (
	NoController        = "no-controller"
	DiskOffline         = "disk-offline"
	DiskFull            = "disk-full"
	BrokerDown          = "broker-down"
	BrokerUnresponsive  = "broker-unresponsive"
	BrokerIsolated      = "broker-isolated"
	AddressUnreachable  = "address-unreachable"
	LoopbackAdvertised  = "loopback-advertised"
	TooFewBrokers       = "too-few-brokers"
	NoVote              = "no-vote"
	VoterDown           = "voter-down"
	CertificateExpiring = "certificate-expiring"
	Leaderless          = "leaderless"
	UnderMinISR         = "under-min-isr"
	UnderReplicated     = "under-replicated"
	UnsafeToStop        = "unsafe-to-stop"
	SegmentDamaged      = "segment-damaged"
	ApplicationsWaiting = "applications-waiting"
	SecondWriter        = "second-writer"
	RemoteConflict      = "remote-conflict"
	RemoteDamaged       = "remote-damaged"
	RecordsLost         = "records-lost"
	RecordsDiscarded    = "records-discarded"
	RetentionPaused     = "retention-paused"
	LogStartLost        = "log-start-lost"
	JournalDamaged      = "journal-damaged"
	MovedLogKept        = "moved-log-kept"
	HangingTransaction  = "hanging-transaction"
	DiskFilling         = "disk-filling"
	UploadLag           = "upload-lag"
	RecordsExpired      = "records-expired"
	RetentionRisk       = "retention-risk"
	RetentionWaiting    = "retention-waiting"
	GroupRebalancing    = "group-rebalancing"
	GroupBlocked        = "group-blocked"
	GroupStalled        = "group-stalled"
	GroupFallingBehind  = "group-falling-behind"
	RecordsSkipped      = "records-skipped"
	OffsetsReset        = "offsets-reset"
	StreamsNotReady     = "streams-not-ready"
	WeakInternalTopic   = "weak-internal-topic"
	Skew                = "skew"
	LimitReached        = "limit-reached"
	MinISRTooHigh       = "min-isr-too-high"
	SingleRack          = "single-rack"
	TopicLeaderSkew     = "topic-leader-skew"
)

// Values of Finding.Check for what the brokers have observed in the last minutes.
const (
	BrokerCrashing       = "broker-crashing"
	BrokerSlow           = "broker-slow"
	BrokerUnstable       = "broker-unstable"
	BrokerDemoted        = "broker-demoted"
	DiskSlow             = "disk-slow"
	LinkBroken           = "link-broken"
	ReplicationThrottled = "replication-throttled"
	ReplicationSlow      = "replication-slow"
	CompactionStopped    = "compaction-stopped"
	UncleanElection      = "unclean-election"
	NetworkSlow          = "network-slow"
	ClockWrong           = "clock-wrong"
	BadTimestamps        = "bad-timestamps"
	AccessDenied         = "access-denied"
	ConnectionsFailing   = "connections-failing"
	ClientsStranded      = "clients-stranded"
	RequestsFailing      = "requests-failing"
	RequestsSlow         = "requests-slow"
	ClientsThrottled     = "clients-throttled"
)

// Values of Finding.Check for brokers that are out of service, and for the balancer.
const (
	MaintenanceForgotten = "maintenance-forgotten"
	RemovalUnfinished    = "removal-unfinished"
	MovesBlocked         = "moves-blocked"
	NoSpareSpace         = "no-spare-space"
)

// Values of Finding.Check for records that no consumer reads.
const (
	GroupStopped         = "group-stopped"
	PartitionsUnassigned = "partitions-unassigned"
)

// Values of Finding.Check for the expectations of declared applications.
const (
	ApplicationDelayed = "application-delayed"
	ApplicationSilent  = "application-silent"
)

// Values of Finding.Check for the backup.
const (
	BackupOverdue     = "backup-overdue"
	StoreMismatch     = "store-mismatch"
	RestoreUnfinished = "restore-unfinished"
)

// Values of Finding.Check for the links to other clusters.
const (
	MirrorWritesStopped  = "mirror-writes-stopped"
	MirrorFailed         = "mirror-failed"
	MirrorStalled        = "mirror-stalled"
	MirrorLagging        = "mirror-lagging"
	MirrorIncomplete     = "mirror-incomplete"
	MirrorRecordsMissing = "mirror-records-missing"
	MirrorSourceEmptied  = "mirror-source-emptied"

	MirrorPointImpaired       = "mirror-point-impaired"
	MirrorPromotionUnfinished = "mirror-promotion-unfinished"
)

// Values of Finding.Check for the checks that the cluster runs on itself.
const (
	NotificationsFailing = "notifications-failing"
	WatchFailed          = "watch-failed"
	WatchIncomplete      = "watch-incomplete"
)

// Values of Finding.Check that doctor does not report. docs/reference/consumer.md lists those of observations.
const (
	GroupDenied  = "denied"
	Remark       = "remark" // a past incident that a group's current offsets do not show
	OutOfService = "out-of-service"
)

// Values of Finding.Check in Report.Notes.
const (
	WastefulClient = "wasteful-client"
	RiskyClient    = "risky-client"
	PoorNetwork    = "poor-network"
	UnusualTraffic = "unusual-traffic"
	ClusterState   = "cluster-state"
	UnusualSetting = "unusual-setting"
	RecentChange   = "recent-change"
	MirrorState    = "mirror-state"
)

// Checks lists all checks of doctor, causes before their effects.
func Checks() []string {
	return []string{
		LimitReached, ApplicationsWaiting, RestoreUnfinished,
		NoController, BrokerCrashing, BrokerSlow, BrokerUnstable, DiskOffline, DiskFull, DiskSlow, BrokerDown,
		BrokerUnresponsive, BrokerIsolated, AddressUnreachable, LinkBroken, NetworkSlow, ReplicationThrottled, ReplicationSlow,
		LoopbackAdvertised, BrokerDemoted,
		TooFewBrokers, NoVote, VoterDown, CertificateExpiring, Leaderless, UnderMinISR, UnderReplicated, UnsafeToStop,
		SegmentDamaged, SecondWriter, RemoteConflict, RemoteDamaged, RecordsLost, RecordsDiscarded, RetentionPaused,
		JournalDamaged, LogStartLost, MovedLogKept, UncleanElection, CompactionStopped, ClockWrong, BadTimestamps,
		AccessDenied, ConnectionsFailing, ClientsStranded, RequestsFailing, RequestsSlow, ClientsThrottled,
		HangingTransaction, DiskFilling, StoreMismatch, UploadLag, BackupOverdue,
		MirrorWritesStopped,
		MirrorPointImpaired, MirrorPromotionUnfinished,
		MirrorFailed, MirrorStalled, MirrorLagging, MirrorIncomplete, MirrorRecordsMissing, MirrorSourceEmptied,
		ApplicationDelayed, ApplicationSilent, GroupStopped, PartitionsUnassigned,
		GroupRebalancing, GroupBlocked, GroupStalled, GroupFallingBehind, RecordsSkipped, OffsetsReset,
		RecordsExpired, RetentionRisk, RetentionWaiting, StreamsNotReady, WeakInternalTopic, Skew,
		MinISRTooHigh, SingleRack, TopicLeaderSkew,
		MaintenanceForgotten, RemovalUnfinished, MovesBlocked, NoSpareSpace, NotificationsFailing, WatchFailed, WatchIncomplete,
	}
}

// DocsURL is the address of the documentation, as site_url in mkdocs.yml.
const DocsURL = "https://stelelog.github.io/stele/"

// RisksURL is the address of the explanation of all risks.
const RisksURL = DocsURL + "reference/doctor/#risks"

// groupFindingsURL is the address of the explanation of all findings of `stele group explain`.
const groupFindingsURL = DocsURL + "reference/consumer/#findings-of-stele-group-explain"

// ExplanationURL returns the address of the explanation of a check, or "" unless the check is one of [Checks].
func ExplanationURL(check string) string {
	if !slices.Contains(Checks(), check) {
		return ""
	}
	return DocsURL + "reference/doctor/#" + check
}

// Finding is the result of every rule. Its texts can contain names chosen by clients.
type Finding struct {
	// ID starts with Check, and is the same in every run while the finding concerns the same objects. Only the
	// findings of a Report have an ID, and not its notes.
	ID string `json:"id,omitempty"`
	// CausedBy is the ID of the finding from which this one follows, or "".
	CausedBy string `json:"causedBy,omitempty"`
	// Incident is the ID of the incident that the cluster has opened for this finding, and Since is its start. Both are
	// unset until the finding has lasted long enough.
	Incident string    `json:"incident,omitempty"`
	Since    time.Time `json:"since,omitzero"`

	Check    string   `json:"check"`
	Severity Severity `json:"severity"`
	// Summary is a sentence without a capital or a full stop.
	Summary  string   `json:"summary"`
	Evidence []string `json:"evidence,omitzero"`
	// Advice says what to do. Fix is the shell command for it, or "" if there is none.
	Advice string `json:"advice"`
	Fix    string `json:"fix,omitempty"`
	// Declaration is set if the finding rests on a guess. It says which line in cluster.yaml replaces that guess.
	Declaration string `json:"declaration,omitempty"`
	// Application is the declared application that the finding is about, or "". Notify is the list `notify` of its entry.
	Application string   `json:"application,omitempty"`
	Notify      []string `json:"notify,omitempty"`
	// URL leads to the explanation of Check. It is set only in the findings and risks of a Report.
	URL string `json:"url,omitempty"`
	// Nodes, Partitions and Groups identify the cause or the affected objects. A Report has at most maxListed of each.
	Nodes      []int32       `json:"nodes,omitempty"`
	Partitions PartitionList `json:"partitions,omitempty"`
	Groups     []string      `json:"groups,omitempty"`

	// Quiet means that doctor shows the finding, but nobody is notified, because anyone who can reach a port can cause it,
	// or because it is still expected to end by itself. A quiet finding is never critical, and is the cause only of other
	// quiet findings.
	Quiet bool `json:"quiet,omitempty"`

	// Time is when an incident of a group last happened, or the time of the diagnosis if it continues.
	Time time.Time `json:"time,omitzero"`
	// Rivals lists other groups to which this may have happened instead.
	Rivals []string `json:"rivals,omitempty"`
	// Doubtful is set if this group may have had no harm.
	Doubtful bool `json:"doubtful,omitempty"`
	// CrashLoop is set if the consumer of a stopped group keeps starting and failing.
	CrashLoop bool `json:"crashLoop,omitempty"`
	// MayBeReading is set for a stall in which the consumer may well process its records, and only not commit them.
	MayBeReading bool `json:"mayBeReading,omitempty"`

	// The remaining fields are the details from which other rules conclude. No rule searches the texts above.

	// subject, unless empty, determines the ID instead of the severity and the objects. It is equal for remarks that say
	// the same about different partitions.
	subject string
	// symptoms has those of clients that the finding reports, and leaders the brokers whose writes it delays. Both serve
	// to find causes.
	symptoms []*Symptom
	leaders  []int32
	// object, unless empty, is what Keys takes the finding to be about.
	object string
	// keys, unless it is nil, is the result of Keys for a finding that stands for several.
	keys []uint64
	// limit is the name of the limit that the finding reports as full, which also serves to find causes.
	limit string
	// waitsForSpace has the nodes whose full disks stop the quorum, in a NoController finding.
	waitsForSpace []int32
	// isRejected is set in a BrokerDown finding if the node runs, but the cluster rejects its requests.
	isRejected bool
	// coordinator is the broker that coordinates the group of a finding about one group.
	coordinator *int32
	// members has the clients of that group's members, as events.Client formats them.
	members []string
	// isRoutine is set in a GroupBlocked finding if the transaction has not been open for unusually long.
	isRoutine bool
	// followsDamage is set if a damaged segment explains the reset of a group.
	followsDamage bool
	// offsetsIn is the partition that stores the offsets of that group, or nil if it is unknown.
	offsetsIn *kafka.TopicPartition
	// states has those of the partitions in which a group is stuck, or in which requests fail.
	states []PartitionState
	// backupDelay is the reason in a BackupOverdue finding.
	backupDelay *backupDelay
	// culprits has the clients that a GroupRebalancing finding blames, as events.Client formats them.
	culprits []string
	// leads is set if an observation becomes the verdict on its group, unless something worse was found.
	leads bool
	// isThrottle is set if a quota holds the consumers back now. That is the cause of any stall or lag.
	isThrottle bool
	// keepsOut is set if a consumer is running, but its requests keep failing. That is why a group without members has none.
	keepsOut bool
	// cutOffFollowers are the brokers that cannot fetch from the broker of an AddressUnreachable.
	cutOffFollowers []int32
}

// ifAnyNode returns the finding of a rule that collects the affected nodes, or nothing if the rule has found no node.
func (f *Finding) ifAnyNode() []Finding {
	if f.Nodes == nil {
		return nil
	}
	return []Finding{*f}
}

// PartitionList is a list of partitions whose JSON keys are in lower case, like all keys of a command's output.
type PartitionList []kafka.TopicPartition

// MarshalJSON implements json.Marshaler.
func (l PartitionList) MarshalJSON() ([]byte, error) {
	listed := make([]struct {
		Topic     string `json:"topic"`
		Partition int32  `json:"partition"`
	}, len(l))
	for i, at := range l {
		listed[i].Topic, listed[i].Partition = at.Topic, at.Partition
	}
	return json.Marshal(listed)
}

// Report lists the findings, critical ones first and causes before their effects.
type Report struct {
	ClusterID string `json:"clusterId"`
	// ClusterName is the setting cluster.name, or "".
	ClusterName string `json:"clusterName,omitempty"`
	// Applications has the declared applications, sorted by name.
	Applications []applications.Status `json:"applications,omitempty"`
	Findings     []Finding             `json:"findings"`
	Unchecked    []Unchecked           `json:"unchecked"`
	// Acknowledged has the findings that an operator has accepted. They are not in Findings.
	Acknowledged []Acknowledged `json:"acknowledged"`
	// Risks has what makes the cluster unfit for production although nothing is failing, and AcknowledgedRisks those that
	// an operator has accepted. Without Options.Production, a cluster that listens only on loopback has none.
	Risks             []Finding      `json:"risks"`
	AcknowledgedRisks []Acknowledged `json:"acknowledgedRisks,omitempty"`
	// NotSetUp names what most production clusters need and this one lacks, such as "backup". That is no risk, because other
	// tools may do the work. It is set only with Options.Production.
	NotSetUp []string `json:"notSetUp,omitempty"`
	// Notes has facts that are no faults, but often explain an incident: wasteful clients, poor networks,
	// shifts in traffic, risky settings and recent changes. Their severity is Info, and they have no ID.
	Notes []Finding `json:"notes"`
	// Backup is nil if backup is off, or was not checked.
	Backup *backup.Backup `json:"backup,omitempty"`
	// StillOpen has the open incidents that this run has not found. Usually their problems have just ended.
	StillOpen []extension.Incident `json:"stillOpen,omitempty"`

	skipsLayout bool // the rules of the scope layout were not applied
}

// Healthy reports whether nothing was found, and everything that the brokers support was checked.
func (r Report) Healthy() bool {
	return len(r.Findings) == 0 && r.Incomplete() == ""
}

// Passes reports whether the cluster is healthy and, with Options.Production, has no risks.
func (r Report) Passes(o Options) bool {
	isUnfit := o.Production && len(r.Risks) > 0
	return r.Healthy() && !isUnfit
}

// Summaries returns the summary of each finding.
func Summaries(found []Finding) (summaries []string) {
	for _, f := range found {
		summaries = append(summaries, f.Summary)
	}
	return summaries
}
