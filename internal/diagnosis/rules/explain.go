package rules

import (
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// GroupSnapshot is the input of the rules on one group. It can be saved with encoding/json and read back, except for
// State.Missing, which no rule reads.
type GroupSnapshot struct {
	State        Explanation // without a diagnosis
	Progress     *Group      // State.Facts, completed by the coordinator and the leaders
	Surroundings Surroundings
	// Events is sorted by time. The events before Since are not reported, but can be cited as causes.
	Events       []*events.Event
	Since        time.Time
	Applications extension.Applications `json:",omitempty"`
}

// Explanation is the state of a consumer group with a diagnosis.
type Explanation struct {
	Group       string                 `json:"group"`
	At          time.Time              `json:"at"`
	State       string                 `json:"state"`
	Protocol    string                 `json:"protocol"`
	Coordinator int32                  `json:"coordinator"`
	Members     []groups.GroupMember   `json:"members"`
	Partitions  []PartitionExplanation `json:"partitions"`
	// ManualAssignment is set if the group has no members, but consumers that use assign() and commit regularly.
	ManualAssignment bool `json:"manualAssignment,omitempty"`
	// Verdict is the most important fact, as a sentence. Summary counts the partitions by finding.
	Verdict  string    `json:"verdict"`
	Summary  string    `json:"summary,omitempty"`
	Problems []Finding `json:"problems"`
	// Observations has measured facts that may explain a complaint, and need not be faults.
	Observations []Finding       `json:"observations"`
	Notes        []Finding       `json:"notes"` // the findings of the partitions, most severe first; see noteOn
	Remarks      []Finding       `json:"remarks"`
	Events       []*events.Event `json:"events"`         // events of the group, its partitions, brokers and disks
	Gaps         []string        `json:"gaps,omitempty"` // why events may be missing
	// Missing lists why the result is incomplete.
	Missing []error `json:"-"`

	// NotReady says why a streams group has no tasks.
	NotReady string `json:"notReady,omitempty"`

	// hindrance is the advice for a lag while the fetches of the group are throttled, slow or failing, and otherwise "".
	hindrance string
}

// FindingsURL returns the address of the page that explains the problems, observations and notes, or "" if there are none.
func (x Explanation) FindingsURL() string {
	if len(x.Problems)+len(x.Observations)+len(x.Notes) == 0 {
		return ""
	}
	return groupFindingsURL
}

// PartitionExplanation is the state and diagnosis of one partition of a group. Unknown offsets and epochs are -1;
// unknown times and durations are nil.
type PartitionExplanation struct {
	Topic           string `json:"topic"`
	Partition       int32  `json:"partition"`
	Leader          int32  `json:"leader"`
	LeaderEpoch     int32  `json:"leaderEpoch"`
	CommittedOffset int64  `json:"committedOffset"`
	CommittedEpoch  int32  `json:"committedLeaderEpoch"`
	Metadata        string `json:"metadata,omitempty"`
	MemberID        string `json:"memberId,omitempty"`
	// CommittedSince is when CommittedOffset was first committed, as far as the coordinator knows.
	CommittedSince *time.Time `json:"committedSince,omitempty"`

	LogStart         int64 `json:"logStartOffset"`
	HighWatermark    int64 `json:"highWatermark"`
	LastStableOffset int64 `json:"lastStableOffset"`
	// ResolvedEpoch and EpochEnd are the OffsetForLeaderEpoch result for the committed epoch.
	ResolvedEpoch int32 `json:"epochAnswered"`
	EpochEnd      int64 `json:"epochEndOffset"`

	LogStartTime *time.Time `json:"logStartTime"`
	NextTime     *time.Time `json:"nextRecordTime"` // timestamp of the first unconsumed record
	LogEndTime   *time.Time `json:"logEndTime"`     // max timestamp

	// Lag and LagTime are those of groups.PartitionLag. StableLag is the part of Lag below the last stable offset.
	Lag       int64           `json:"lag"`
	StableLag int64           `json:"stableLag"`
	LagTime   *groups.Seconds `json:"lagSeconds"`
	// Ignored is set if the group no longer reads the topic.
	Ignored bool `json:"ignored,omitempty"`
	// InGaps is the number of offsets that Lag leaves out, because they are in gaps.
	InGaps int64 `json:"offsetsInGaps,omitempty"`
	// UntilRetention is the minimum time until retention deletes the record at the committed offset.
	UntilRetention *groups.Seconds `json:"untilRetentionSeconds"`
	ProduceRate    *float64        `json:"producedPerSecond"` // records per second since the previous snapshot
	ConsumeRate    *float64        `json:"consumedPerSecond"`

	// OpenTransactionFrom and OpenProducer are the first offset and producer ID of the oldest open transaction.
	OpenTransactionFrom int64  `json:"openTransactionFrom"`
	OpenProducer        int64  `json:"openTransactionProducerId"`
	OpenTransactionalID string `json:"openTransactionalId,omitempty"`

	// Recent is how many records were written in the last 15 minutes, RecentElsewhere the mean of the topic's other
	// partitions.
	Recent          int64 `json:"recentRecords"`
	RecentElsewhere int64 `json:"recentRecordsElsewhere"`

	// Tier is nil unless the partition is tiered.
	Tier *extension.TierPartition `json:"tier,omitempty"`
	// Mirror is nil unless the partition is or was a mirror.
	Mirror *mirror.PartitionMirror `json:"mirror,omitempty"`

	// InFlight lists the oldest records that a share group has delivered and not completed.
	InFlight []extension.InFlight `json:"inFlight,omitempty"`

	TopicGone bool            `json:"topicGone,omitempty"`
	Error     string          `json:"error,omitempty"` // of the partition, from Metadata
	Retention RetentionPolicy `json:"retention"`
	Size      int64           `json:"sizeBytes"` // on the leader and in the remote tier

	Finding string `json:"finding"`
	Verdict string `json:"verdict"`
	Advice  string `json:"advice,omitempty"`

	group            string
	events           []*events.Event // about this partition, excluding other groups
	removed          *events.Event   // the last removal of the committed offset, or nil
	consumedManually bool            // by a running consumer that uses assign()
	trouble          string          // Stalled, Blocked, FallingBehind or empty
	mayBeReading     bool            // although trouble is Stalled
}

// NoSuchGroup returns the error for a group of which there is no trace, with a denial that may be the reason.
func NoSuchGroup(what string, history *History) error {
	err := fmt.Errorf("%s: %w", what, admin.ErrNoSuchGroup)
	denial, found := history.LastTopicDenial()
	if !found {
		return err
	}
	hint := denial.Evidence[0] + "; " + denial.Advice
	if denial.Fix != "" {
		hint += ": " + denial.Fix
	}
	return fmt.Errorf("%w; some consumers do not join until they may read their topics, and %s", err,
		humanize.OneLine(hint))
}

// NewPartitionExplanation returns a partition of which only the commit is known.
func NewPartitionExplanation(at kafka.TopicPartition, offset int64, epoch int32, metadata string) PartitionExplanation {
	return PartitionExplanation{
		Topic: at.Topic, Partition: at.Partition, Leader: -1, LeaderEpoch: -1, CommittedOffset: offset,
		CommittedEpoch: epoch, Metadata: metadata,
		LogStart: -1, HighWatermark: -1, LastStableOffset: -1, ResolvedEpoch: -1, EpochEnd: -1, Lag: -1, StableLag: -1,
		OpenTransactionFrom: -1, OpenProducer: -1,
		Recent: -1, RecentElsewhere: -1, Size: -1,
	}
}

// RetentionPolicy holds a topic's retention settings. -1 means unlimited.
type RetentionPolicy struct {
	Deletes bool  `json:"deletes"`
	Tiered  bool  `json:"tiered"`
	Ms      int64 `json:"ms"`
	Bytes   int64 `json:"bytes"`
	// WaitMs is how much longer than Ms retention waits for this group.
	WaitMs int64 `json:"waitMs,omitempty"`
}
