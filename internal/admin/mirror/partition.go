package mirror

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// This file has what the pages and commands about groups and partitions show of mirroring.

// MayBeMirrored reports whether a partition in this leader epoch can be or have been a mirror. It saves a request for all others.
func MayBeMirrored(leaderEpoch int32) bool { return leaderEpoch >= metadata.MirrorEpochGap }

// MirroredTopics returns those of the topics that are or were mirrored, by name. It omits what cannot be read.
func MirroredTopics(ctx context.Context, client *kgo.Client, topics ...string) map[string]*MirroredTopic {
	if len(topics) == 0 {
		return nil
	}
	mirrors, _ := Describe(ctx, client, extension.MirrorQuery{Topics: topics})
	found := map[string]*MirroredTopic{}
	for i, t := range mirrors.Topics {
		found[t.Topic] = &mirrors.Topics[i]
	}
	return found
}

// Query returns the state of mirroring, as far as the responsive brokers report it.
func Query(ctx context.Context, d *admin.Direct) (mirrors Mirrors, missing error) {
	byBroker, missing := admin.FanOut(d, func(_ int32, conn *kgo.Broker) (extension.MirrorStatus, error) {
		return call.MirrorStatus.Send(ctx, admin.Reconnecting(conn), extension.MirrorQuery{})
	})
	var views []extension.MirrorStatus
	for _, b := range d.Brokers {
		if view, responded := byBroker[b.Broker]; responded {
			views = append(views, view)
		}
	}
	return Merge(views), missing
}

// PartitionMirror describes one partition of a mirrored or promoted topic. Unknown numbers are -1.
type PartitionMirror struct {
	Link  string                `json:"link"`
	State extension.MirrorState `json:"state"`
	// Kept is set if the source has deleted the topic.
	Kept bool `json:"kept,omitempty"`
	// SourceEnd is the source's end offset. After a promotion, it is known once the link has reached the source again.
	SourceEnd  int64 `json:"sourceEndOffset"`
	LagRecords int64 `json:"lagRecords"`
	LagMs      int64 `json:"lagMs"`
	// Promotion is nil while the partition is read-only.
	Promotion *PartitionPromotion `json:"promotion,omitempty"`
}

// PartitionPromotion describes how a mirrored partition became writable.
type PartitionPromotion struct {
	Time   time.Time `json:"time"`
	Forced bool      `json:"forced"`
	// LeaderEpoch is the first epoch that is not mirrored, and End the first offset, or -1 until the leader has reported it.
	LeaderEpoch int32 `json:"leaderEpoch"`
	End         int64 `json:"endOffset"`
}

// Partition describes one partition. It returns nil if t is nil, or if the partition was added after the promotion.
func (t *MirroredTopic) Partition(id int32) *PartitionMirror {
	if t == nil {
		return nil
	}
	m := &PartitionMirror{Link: t.Link, State: t.State, Kept: t.Kept(), SourceEnd: -1, LagRecords: -1, LagMs: -1}
	switch p := t.Promotion; {
	case p == nil && int(id) < len(t.Leaders):
		m.SourceEnd, m.LagRecords, m.LagMs = t.Leaders[id].SourceEnd, t.Leaders[id].LagRecords, t.Leaders[id].LagMs
	case p != nil && int(id) < len(p.Partitions):
		m.SourceEnd = p.Partitions[id].SourceEnd
		m.Promotion = &PartitionPromotion{*admin.TimeFromMillis(p.Time), p.Forced, p.LeaderEpoch, p.Partitions[id].End}
	default:
		return nil
	}
	return m
}

// Unmirrored names the source's records that a promoted partition lacks or may lack, as a clause. It is "" if there are none.
func (m *PartitionMirror) Unmirrored() string {
	switch {
	case m == nil || m.Promotion == nil || m.Promotion.End < 0:
		return ""
	case m.SourceEnd > m.Promotion.End:
		return fmt.Sprintf("offsets %d to %d of the source were not mirrored", m.Promotion.End, m.SourceEnd-1)
	case m.SourceEnd < 0 && m.Promotion.Forced:
		return fmt.Sprintf("any offsets of the source from %d on were not mirrored", m.Promotion.End)
	default:
		return ""
	}
}
