package topics

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/history"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// PartitionHistory lists the leader epochs and events of a partition. Unknown numbers are -1.
type PartitionHistory struct {
	Topic       string          `json:"topic"`
	Partition   int32           `json:"partition"`
	Leader      int32           `json:"leader"`
	LeaderEpoch int32           `json:"leaderEpoch"`
	Replicas    []int32         `json:"replicas"`
	ISR         []int32         `json:"isr"`
	Epochs      []LeaderEpoch   `json:"epochs"`
	Events      []*events.Event `json:"events"`
	Gaps        []string        `json:"gaps,omitempty"`
	// Mirror is nil unless the partition is or was a mirror.
	Mirror *mirror.PartitionMirror `json:"mirror,omitempty"`
	// Missing lists why the result is incomplete.
	Missing []error `json:"-"`
}

// LeaderEpoch describes one leader epoch. The offsets (end exclusive) and FirstRecord come from the leader's current
// log, the other fields from events.
type LeaderEpoch struct {
	Epoch       int32      `json:"epoch"`
	StartOffset int64      `json:"startOffset"`
	EndOffset   int64      `json:"endOffset"`
	FirstRecord *time.Time `json:"firstRecordTime"`
	Leader      int32      `json:"leader"`
	Elected     *time.Time `json:"elected"`
	Unclean     bool       `json:"unclean"`
	Cause       string     `json:"cause,omitempty"`
}

// DescribeHistory returns the history of a partition. It fails if the partition does not exist.
func DescribeHistory(ctx context.Context, client *kgo.Client, at kafka.TopicPartition) (*PartitionHistory, error) {
	what := fmt.Sprintf("history of %s-%d", at.Topic, at.Partition)
	topics, err := kadm.NewClient(client).ListTopicsWithInternal(ctx, at.Topic)
	if err == nil {
		err = topics[at.Topic].Err
	}
	if err != nil {
		return nil, admin.WrapError(what, err)
	}
	p, ok := topics[at.Topic].Partitions[at.Partition]
	if !ok {
		return nil, fmt.Errorf("%s: no such partition: the topic has %d, numbered from 0", what,
			len(topics[at.Topic].Partitions))
	}
	h := &PartitionHistory{
		Topic: at.Topic, Partition: at.Partition, Leader: p.Leader, LeaderEpoch: p.LeaderEpoch, Replicas: p.Replicas,
		ISR: admin.OrEmpty(p.ISR), Events: []*events.Event{},
	}
	h.epoch(p.LeaderEpoch).Leader = p.Leader
	var recorded []*events.Event
	reader := history.NewEventReader(client)
	recorded, h.Gaps = reader.NextAvailable(ctx)
	if reader.Missing != nil {
		h.Missing = append(h.Missing, reader.Missing)
	}
	if err := h.readEpochs(ctx, client,
		admin.NewPartitionLeader(topics[at.Topic].ID, at.Topic, at.Partition, p.Leader)); err != nil {
		h.Gaps = append(h.Gaps, admin.WrapError("request epoch end offsets from the leader", err).Error())
		h.Missing = append(h.Missing, admin.OffsetsMissing(at.Topic))
	}
	for _, e := range history.EventsOfLog(recorded, at) {
		switch e.Kind {
		case events.Election:
			election := events.Decode[events.ElectionInfo](e)
			if v := h.epoch(election.LeaderEpoch); v.Elected == nil {
				v.Leader, v.Elected, v.Cause = election.ToLeader, &e.Time, e.Cause
			}
		case events.UncleanElection:
			h.epoch(events.Decode[events.UncleanElectionInfo](e).LeaderEpoch).Unclean = true
			fallthrough
		case events.ISRChange, events.Recovery, events.Truncation, events.Gap, events.LogStart, events.Disk, events.Admin, events.Mirror:
			h.Events = append(h.Events, e)
		}
	}
	h.addMirror(ctx, client)
	return h, nil
}

// Epoch finds or inserts the entry for an Epoch. The pointer is valid until the next call.
func (h *PartitionHistory) epoch(epoch int32) *LeaderEpoch {
	i, found := slices.BinarySearchFunc(h.Epochs, epoch, func(v LeaderEpoch, epoch int32) int {
		return int(v.Epoch - epoch)
	})
	if !found {
		h.Epochs = slices.Insert(h.Epochs, i, LeaderEpoch{Epoch: epoch, StartOffset: -1, EndOffset: -1, Leader: -1})
	}
	return &h.Epochs[i]
}

// readEpochs walks the leader's epoch cache from the newest down: an epoch starts where the one before it ends
// (KIP-101).
func (h *PartitionHistory) readEpochs(ctx context.Context, client *kgo.Client, at admin.PartitionLeader) error {
	if at.Leader < 0 {
		return kerr.LeaderNotAvailable
	}
	logStart, err := at.LogStart(ctx, client)
	if err != nil {
		return err
	}
	epoch, end, err := at.EndOfEpoch(ctx, client, h.LeaderEpoch)
	for err == nil && epoch >= 0 && end > logStart {
		v := h.epoch(epoch)
		v.EndOffset = end
		if epoch, end, err = at.EndOfEpoch(ctx, client, epoch-1); err == nil {
			v.StartOffset = max(end, logStart)
			if v.StartOffset < v.EndOffset {
				v.FirstRecord = at.TimeOf(ctx, client, v.StartOffset)
			}
		}
	}
	return err
}

// addMirror notes that the partition is a mirror, or marks the leader epoch in which it ceased to be one.
func (h *PartitionHistory) addMirror(ctx context.Context, client *kgo.Client) {
	if !mirror.MayBeMirrored(h.LeaderEpoch) {
		return
	}
	h.Mirror = mirror.MirroredTopics(ctx, client, h.Topic)[h.Topic].Partition(h.Partition)
	if h.Mirror == nil || h.Mirror.Promotion == nil {
		return
	}
	epoch := h.epoch(h.Mirror.Promotion.LeaderEpoch)
	epoch.Elected = &h.Mirror.Promotion.Time
	epoch.Cause = "the mirror was promoted"
	if h.Mirror.Promotion.Forced {
		epoch.Cause += " by force"
	}
	if lost := h.Mirror.Unmirrored(); lost != "" {
		epoch.Cause += "; " + lost
	}
}
