package topics

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
)

// TrimIsFinal tells a user what becomes of trimmed records.
const TrimIsFinal = "This cannot be undone without a backup: trimmed records have no grace period."

// Trim is the deletion of the oldest records of a topic (KIP-107). Its counts are of the offsets outside gaps (P20),
// which exceed the records if the topic has transaction markers or has been compacted.
type Trim struct {
	Topic      string          `json:"topic"`
	TopicID    string          `json:"topicId"`
	Records    int64           `json:"records"`
	Partitions []PartitionTrim `json:"partitions"` // only those that lose records
	// Groups has the groups with offsets in the topic that have not consumed all of these records, the worst first.
	Groups []GroupLoss `json:"groups"`
	// TimeWarning says that the chosen time is in the future, or is "".
	TimeWarning string `json:"timeWarning,omitempty"`
	// Missing is why Groups may be incomplete.
	Missing error `json:"-"`
}

// PartitionTrim deletes the offsets from LogStart up to, and not including, Before.
type PartitionTrim struct {
	Partition     int32 `json:"partition"`
	LogStart      int64 `json:"logStartOffset"`
	Before        int64 `json:"before"`
	HighWatermark int64 `json:"highWatermark"`
	// Records counts what is deleted, and Remaining what is left.
	Records   int64 `json:"records"`
	Remaining int64 `json:"remaining"`
}

// GroupLoss is the number of offsets that a trim deletes before a group has consumed them.
type GroupLoss struct {
	Group   string `json:"group"`
	Type    string `json:"type"` // "consumer" or "share"
	Records int64  `json:"records"`
}

// PlanTrim works out which records lie before a position, and changes nothing. The position is an offset, a time, or
// FromLatest for all records. It fails if a selected partition stays unavailable for FailoverTimeout.
func PlanTrim(ctx context.Context, client *kgo.Client, selection admin.Selection, before admin.Position) (*Trim, error) {
	what := "trim topic " + selection.Topic
	topic, err := admin.DescribeTopicState(ctx, client, selection.Topic)
	if err != nil {
		return nil, err
	}
	if err := checkTrim(ctx, client, topic, selection, before); err != nil {
		return nil, fmt.Errorf("%s: %w", what, err)
	}
	partitions, err := selection.Among(len(topic.Partitions))
	if err != nil {
		return nil, err
	}
	var bounds groups.LogBounds
	err = admin.Retry(ctx, client, func() (err error) {
		bounds, err = groups.LookUpBounds(ctx, client, partitions, before)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("%s: %w", what, err)
	}
	trim := &Trim{Topic: topic.Name, TopicID: TopicIDText(topic.ID), Partitions: []PartitionTrim{}, Groups: []GroupLoss{}}
	if before.Kind == admin.FromTime && before.Value > time.Now().UnixMilli() {
		trim.TimeWarning = fmt.Sprintf("The time %s is in the future, so even a record that was written just now lies before it.",
			humanize.Timestamp(before.Value))
	}
	for _, at := range partitions {
		p := PartitionTrim{
			Partition: at.Partition, LogStart: bounds.Start(at), Before: bounds.Resolve(at, before), HighWatermark: bounds.End(at),
		}
		// A mistyped offset must not delete everything.
		if p.Before > p.HighWatermark {
			return nil, fmt.Errorf("%s: offset %d is beyond the end of %s, which is %d", what, p.Before, at, p.HighWatermark)
		}
		if p.Before > p.LogStart {
			trim.Partitions = append(trim.Partitions, p)
		}
	}
	if len(trim.Partitions) > 0 {
		knowsGaps := trim.countRecords(ctx, client, topic)
		trim.findGroups(ctx, client, knowsGaps)
	}
	return trim, nil
}

// countRecords leaves out the gaps. After a restore, a partition with 200 records can have a million offsets.
func (t *Trim) countRecords(ctx context.Context, client *kgo.Client, topic admin.TopicState) (knowsGaps bool) {
	newStarts := admin.PartitionNumbers{}
	for _, p := range t.Partitions {
		newStarts[kafka.TopicPartition{Topic: t.Topic, Partition: p.Partition}] = p.Before
	}
	allGaps, errAll := admin.OffsetsInGaps(ctx, client, topic.Partitions, nil)
	remainingGaps, errRemaining := admin.OffsetsInGaps(ctx, client, topic.Partitions, newStarts)
	knowsGaps = errAll == nil && errRemaining == nil
	if !knowsGaps {
		// A preview may overstate a loss, but must never understate it.
		allGaps, remainingGaps = nil, nil
	}
	for i := range t.Partitions {
		p := &t.Partitions[i]
		at := kafka.TopicPartition{Topic: t.Topic, Partition: p.Partition}
		deletedGaps := max(0, allGaps[at]-remainingGaps[at])
		p.Records = max(0, p.Before-p.LogStart-deletedGaps)
		p.Remaining = max(0, p.HighWatermark-p.Before-remainingGaps[at])
		t.Records += p.Records
	}
	return knowsGaps
}

// unreadBy returns how many of the deleted records a group has not consumed. lag is nil if it has no commit in the partition.
// isComparable is set if the lag counts the same offsets as Remaining.
func (p *PartitionTrim) unreadBy(lag *groups.PartitionLag, isComparable bool) int64 {
	if lag == nil {
		return p.Records
	}
	unread := min(p.Records, p.Before-lag.CommittedOffset)
	if hasCurrentLag := lag.Lag >= 0 && lag.HighWatermark >= p.HighWatermark; hasCurrentLag && isComparable {
		unread = min(unread, lag.Lag-p.Remaining)
	}
	return max(0, unread)
}

var errInternalTopic = errors.New("it is an internal topic, which holds the state of the cluster")

func checkTrim(ctx context.Context, client *kgo.Client, topic admin.TopicState, selection admin.Selection, before admin.Position) error {
	switch {
	case topic.Internal:
		return errInternalTopic
	case before.Kind == admin.FromShift:
		return errors.New("a relative offset is not supported; give an offset, a time, or a duration such as -24h")
	case before.Kind == admin.FromOffset && len(selection.Partitions) == 0 && len(topic.Partitions) > 1:
		return fmt.Errorf("each of its %d partitions has offsets of its own; name the partition, as in %s:0",
			len(topic.Partitions), topic.Name)
	}
	// A user without DESCRIBE_CONFIGS may still trim. The broker then makes this check.
	policies, _ := CleanupPolicies(ctx, client, topic.Name)
	if slices.Contains(policies, "compact") && !slices.Contains(policies, "delete") {
		return errors.New("its cleanup.policy is compact, and brokers trim only topics whose policy includes delete")
	}
	return nil
}

func (t *Trim) findGroups(ctx context.Context, client *kgo.Client, knowsGaps bool) {
	lags, missing, err := admin.RetryPartial(ctx, func() (lags []groups.GroupLag, missing, err error) {
		return groups.Lags(ctx, client, admin.RequestTimeout)
	})
	if cause := cmp.Or(err, missing); cause != nil {
		t.Missing = fmt.Errorf("more groups may lose records: %w", cause)
	}
	for _, group := range lags {
		committed := map[int32]*groups.PartitionLag{}
		for _, p := range group.Partitions {
			if p.Topic == t.Topic {
				committed[p.Partition] = &p
			}
		}
		if len(committed) == 0 {
			continue
		}
		loss := GroupLoss{Group: group.Group, Type: "consumer"}
		if group.Share {
			loss.Type = groups.ShareProtocol
		}
		for _, p := range t.Partitions {
			// A lag leaves out the gaps. That of a share group also leaves out acknowledged records, which may be among the remaining.
			loss.Records += p.unreadBy(committed[p.Partition], knowsGaps && !group.Share)
		}
		if loss.Records > 0 {
			t.Groups = append(t.Groups, loss)
		}
	}
	slices.SortStableFunc(t.Groups, func(a, b GroupLoss) int { return cmp.Compare(b.Records, a.Records) })
}

// ResetWarning says that the consumer groups of Groups can lose more than the trimmed records, or is "" if there is none.
func (t *Trim) ResetWarning() string {
	if !slices.ContainsFunc(t.Groups, func(g GroupLoss) bool { return g.Type != groups.ShareProtocol }) {
		return ""
	}
	return "A consumer whose next record is deleted applies auto.offset.reset. Its default, latest, skips the remaining records too."
}

// Execute deletes the records before the planned offsets, and so none that was written after the plan. It uses only
// Topic, TopicID, and the Partition and Before of each partition. It needs DELETE on the topic, and can be repeated.
func (t *Trim) Execute(ctx context.Context, client *kgo.Client) error {
	return admin.Retry(ctx, client, func() error { return t.deleteRecords(ctx, client) })
}

func (t *Trim) deleteRecords(ctx context.Context, client *kgo.Client) error {
	what := "trim topic " + t.Topic
	topic, err := admin.DescribeTopicState(ctx, client, t.Topic)
	if err != nil {
		return err
	}
	// The console builds a Trim from a posted form, which need not come from a preview.
	if topic.Internal {
		return fmt.Errorf("%s: %w", what, errInternalTopic)
	}
	if TopicIDText(topic.ID) != t.TopicID {
		return fmt.Errorf("%s: the topic was created again since the preview; nothing was changed", what)
	}
	offsets := kadm.Offsets{}
	for _, p := range t.Partitions {
		offsets.AddOffset(t.Topic, p.Partition, p.Before, -1)
	}
	results, requestErr := kadm.NewClient(client).DeleteRecords(ctx, offsets)
	var failed []string
	var cause error
	for _, p := range t.Partitions {
		if result, found := results.Lookup(t.Topic, p.Partition); !found || result.Err != nil {
			failed = append(failed, kafka.TopicPartition{Topic: t.Topic, Partition: p.Partition}.String())
			if errors.Is(result.Err, kerr.OffsetOutOfRange) {
				result.Err = explainOutOfRange(ctx, client, topic, p)
			}
			cause = cmp.Or(cause, result.Err, requestErr, admin.ErrPartitionOmitted)
		}
	}
	switch {
	case cause == nil:
		return nil
	case admin.IsDenied(cause):
		return admin.WrapError(what, cause, "this needs DELETE on the topic")
	}
	// After a timeout, the leader has deleted the records and is waiting for a follower.
	return fmt.Errorf("%w; %d of %s were trimmed, and the deletion is not confirmed in %s", admin.WrapError(what, cause),
		len(t.Partitions)-len(failed), humanize.Plural(len(t.Partitions), "partition"), humanize.FirstNames(failed, ", ", 5))
}

// explainOutOfRange returns a transient error unless a partition really ends before the planned offset. A new leader
// rejects an offset beyond its high watermark, which is too low until its followers have fetched (KIP-207).
func explainOutOfRange(ctx context.Context, client *kgo.Client, topic admin.TopicState, p PartitionTrim) error {
	partition, err := topic.PartitionByID(p.Partition)
	if err != nil {
		return err
	}
	end, err := admin.NewRetrier(client).OffsetAt(ctx, &partition, admin.AtHighWatermark)
	if err == nil && end < p.Before {
		return kerr.OffsetOutOfRange
	}
	return cmp.Or[error](err, kerr.OffsetNotAvailable)
}
