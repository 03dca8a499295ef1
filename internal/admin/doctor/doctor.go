// Package doctor finds what is wrong with a running Stele or Apache Kafka cluster, as a client with the caller's
// credentials.
//
// Start at [Check]. A collector gathers a snapshot concurrently under one deadline; partial data is normal. Pure rules
// then turn the snapshot into findings. A rule reports nothing for data that is missing: the collector lists that as
// unchecked. Finally, causes.go links each finding to the one from which it follows. docs/reference/doctor.md describes the checks for operators.
package doctor

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/grouphealth"
)

// Severity ranks findings.
type Severity string

// The severities.
const (
	Critical Severity = "critical" // requests fail now, or records are lost
	Warning  Severity = "warning"  // redundancy is reduced, or something will fail
)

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
	GroupRebalancing    = string(grouphealth.Rebalancing)
	GroupBlocked        = string(grouphealth.Blocked)
	GroupStalled        = string(grouphealth.Stalled)
	GroupFallingBehind  = string(grouphealth.FallingBehind)
	RecordsSkipped      = string(grouphealth.RecordsSkipped)
	OffsetsReset        = string(grouphealth.OffsetsReset)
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

// Values of Finding.Check for the backup.
const (
	BackupOverdue     = "backup-overdue"
	StoreMismatch     = "store-mismatch"
	RestoreUnfinished = "restore-unfinished"
)

// Values of Finding.Check for the links to other clusters.
const (
	MirrorFailed         = "mirror-failed"
	MirrorStalled        = "mirror-stalled"
	MirrorLagging        = "mirror-lagging"
	MirrorIncomplete     = "mirror-incomplete"
	MirrorRecordsMissing = "mirror-records-missing"
)

// Checks lists all checks, causes before their effects.
func Checks() []string {
	return []string{
		LimitReached, RestoreUnfinished,
		NoController, BrokerCrashing, BrokerSlow, BrokerUnstable, DiskOffline, DiskFull, DiskSlow, BrokerDown,
		BrokerUnresponsive, BrokerIsolated, AddressUnreachable, LinkBroken, NetworkSlow, ReplicationThrottled, ReplicationSlow,
		LoopbackAdvertised, BrokerDemoted,
		TooFewBrokers, NoVote, VoterDown, CertificateExpiring, Leaderless, UnderMinISR, UnderReplicated, UnsafeToStop,
		SegmentDamaged, SecondWriter, RemoteConflict, RemoteDamaged, RecordsLost, RecordsDiscarded, RetentionPaused,
		JournalDamaged, LogStartLost, MovedLogKept, UncleanElection, CompactionStopped, BadTimestamps,
		AccessDenied, ConnectionsFailing, ClientsStranded, RequestsFailing, RequestsSlow, ClientsThrottled,
		HangingTransaction, DiskFilling, StoreMismatch, UploadLag, BackupOverdue,
		MirrorFailed, MirrorStalled, MirrorLagging, MirrorIncomplete, MirrorRecordsMissing,
		GroupRebalancing, GroupBlocked, GroupStalled, GroupFallingBehind, RecordsSkipped, OffsetsReset,
		RecordsExpired, RetentionRisk, StreamsNotReady, WeakInternalTopic, Skew,
		MinISRTooHigh, SingleRack, TopicLeaderSkew,
		MaintenanceForgotten, RemovalUnfinished, MovesBlocked, NoSpareSpace,
	}
}

// Finding is one problem. Its texts can contain names chosen by clients.
type Finding struct {
	// ID starts with Check, and is the same in every run while the finding concerns the same objects.
	ID string `json:"id"`
	// CausedBy is the ID of the finding from which this one follows, or "".
	CausedBy string `json:"causedBy,omitempty"`

	Check    string   `json:"check"`
	Severity Severity `json:"severity"`
	Summary  string   `json:"summary"`
	Evidence []string `json:"evidence"`
	// Advice says what to do. Fix is the shell command for it, or "" if there is none.
	Advice string `json:"advice"`
	Fix    string `json:"fix,omitempty"`
	// Nodes, Partitions and Groups identify the cause or the affected objects; at most maxListed of each.
	Nodes      []int32     `json:"nodes,omitempty"`
	Partitions []Partition `json:"partitions,omitempty"`
	Groups     []string    `json:"groups,omitempty"`

	// subject, unless empty, determines the ID instead of the severity and the objects.
	subject string
	// symptoms has those of clients that the finding reports, and leaders the brokers whose writes it delays. Both serve
	// to find causes.
	symptoms []*symptom
	leaders  []int32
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
	// followsDamage is set if a damaged segment explains the reset of a group.
	followsDamage bool
	// offsetsIn is the partition that stores the offsets of that group, or nil if it is unknown.
	offsetsIn *Partition
	// states has those of the partitions in which a group is stuck, or in which requests fail.
	states []partition
	// backupDelay is the reason in a BackupOverdue finding.
	backupDelay *backupDelay
}

// Partition identifies a partition.
type Partition struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
}

func comparePartitions(a, b Partition) int {
	return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
}

func (p Partition) String() string { return fmt.Sprintf("%s-%d", p.Topic, p.Partition) }

// Unchecked is a part of the cluster whose state is unknown.
type Unchecked struct {
	Subject string `json:"subject"`
	Reason  string `json:"reason"`
	// Unsupported is set if the brokers have no API for it, as with Apache Kafka.
	Unsupported bool `json:"unsupported,omitempty"`
}

// Report lists the findings, critical ones first and causes before their effects.
type Report struct {
	ClusterID string      `json:"clusterId"`
	Findings  []Finding   `json:"findings"`
	Unchecked []Unchecked `json:"unchecked"`
	// Acknowledged has the findings that an operator has accepted. They are not in Findings.
	Acknowledged []Acknowledged `json:"acknowledged"`
	// Notes has facts that are no faults, but often explain an incident: wasteful clients, poor networks,
	// shifts in traffic, risky settings and recent changes.
	Notes []string `json:"notes"`
	// Backup is nil if backup is off, or was not checked.
	Backup *admin.Backup `json:"backup,omitempty"`
}

// Healthy reports whether nothing was found, and everything that the brokers support was checked.
func (r Report) Healthy() bool {
	return len(r.Findings) == 0 && !slices.ContainsFunc(r.Unchecked, func(u Unchecked) bool { return !u.Unsupported })
}

// DefaultTimeout lets a command finish within three seconds.
const DefaultTimeout = 2500 * time.Millisecond

// Options selects the checks. The zero value runs all general checks.
type Options struct {
	// Timeout limits one pass; 0 means DefaultTimeout. A broker has half of it to respond.
	Timeout time.Duration
	// Patient extends Timeout if even the fastest bootstrap server responds slowly.
	Patient bool
	// InSync checks only that all voters, brokers and replicas are running and in sync.
	InSync bool
	// CanStop checks only that stopping this node would leave the quorum and all partitions as available as they are.
	CanStop *int32
	// Brokers is the least number of running brokers.
	Brokers int
}

// gate reports whether an operator is about to act on the result.
func (o Options) gate() bool { return o.InSync || o.CanStop != nil }

// Check makes one pass. It fails only if no bootstrap server responds. client is used for its options; Check opens and
// closes its own connections.
func Check(ctx context.Context, client *kgo.Client, o Options) (Report, error) {
	s, err := collect(ctx, client, o)
	if err != nil {
		return Report{}, err
	}
	return s.diagnose(), nil
}

const (
	passInterval = 250 * time.Millisecond
	// confirmTime is how long voters may take to fetch again. Apache Kafka's wait up to 500 ms in each fetch.
	confirmTime = 1500 * time.Millisecond
)

// Await repeats Check until the report is healthy or wait has passed, and returns the last result. It passes the others
// to progress.
//
// With InSync or CanStop it takes two healthy passes between which the voters have fetched, because one pass can
// predate the detection of a failure.
func Await(
	ctx context.Context, client *kgo.Client, o Options, wait time.Duration, progress func(Report, error),
) (Report, error) {
	deadline := time.Now().Add(wait)
	var earlier *kmsg.DescribeQuorumResponseTopicPartition
	var confirmBy time.Time
	for {
		var report Report
		s, err := collect(ctx, client, o)
		if err == nil {
			report = s.diagnose()
		}
		confirming := false
		switch {
		case err != nil || !report.Healthy():
			earlier = nil
		case !o.gate():
			return report, nil
		case earlier == nil || earlier.LeaderEpoch != s.quorum.LeaderEpoch:
			earlier, confirmBy, confirming = s.quorum, time.Now().Add(confirmTime), true
		default:
			s.earlier = earlier
			if report = s.diagnose(); report.Healthy() {
				return report, nil
			}
			confirming = time.Now().Before(confirmBy)
		}
		if !confirming && ctx.Err() == nil {
			if !time.Now().Before(deadline) {
				return report, err
			}
			progress(report, err)
		}
		select {
		case <-ctx.Done():
			return Report{}, ctx.Err()
		case <-time.After(passInterval):
		}
	}
}

// diagnose applies the rules.
func (s *snapshot) diagnose() Report {
	var found []Finding
	if s.options.CanStop != nil {
		found = slices.Concat(s.checkController(), s.checkStop(*s.options.CanStop))
	} else {
		found = slices.Concat(s.checkController(), s.checkBrokers(), s.checkVoters(), s.checkPartitions())
	}
	found = append(found, s.checkBrokerCount()...)
	if !s.options.gate() {
		found = slices.Concat(found, s.checkInterruptions(), s.checkPauses(), s.checkLinks(), s.checkThrottles(),
			s.checkNetworks(), s.checkSlowFollowers(), s.checkSlowRequests(), s.checkDemotions())
		if len(found) == 0 && !s.isRearranging() { // an outage skews the load, and changes what a repair should do
			found = slices.Concat(s.withBalancerAdvice(s.checkLayout()), s.checkStateMinISR(), s.checkSpareSpace())
		}
		found = slices.Concat(found, s.checkDisks(), s.checkCertificates(), s.checkTransactions(), s.checkUploads(),
			s.checkGroups(), s.checkStreams(), s.checkSecondWriter(), s.checkRemoteLogs(), s.checkDiscarded(),
			s.checkLost(), s.checkRetentionPause(), s.checkInternalRetention(),
			s.checkJournals(), s.checkLogStarts(), s.checkMovedLogs())
		found = slices.Concat(found, s.checkUncleanElections(), s.checkCompaction(), s.checkCleaners(), s.checkClients(),
			s.checkStranded(), s.checkLoopbackListeners(), s.checkLimits(), s.checkService(), s.checkBlockedMoves())
		found = slices.Concat(found, s.checkRoomToCompact(), s.checkFutureHolds())
		found = slices.Concat(found, s.checkBackup(), s.checkStoreSettings(), s.checkRestore(), s.checkMirrors())
	}
	order := Checks()
	slices.SortStableFunc(found, func(a, b Finding) int {
		return cmp.Or(cmp.Compare(a.Severity, b.Severity), // "critical" sorts first
			cmp.Compare(slices.Index(order, a.Check), slices.Index(order, b.Check)))
	})
	identify(found)
	found, accepted := s.setAside(found)
	s.findCauses(found)
	for i := range found {
		found[i].bound()
	}
	notes := append(s.notes(), s.mirrorNotes()...)
	return Report{s.clusterID, found, append([]Unchecked{}, s.unchecked...), accepted, notes, s.backup()}
}
