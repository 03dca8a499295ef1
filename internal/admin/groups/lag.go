package groups

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// GroupLag is the lag of a group's committed offsets.
type GroupLag struct {
	Group       string `json:"group"`
	State       string `json:"state"`
	Coordinator int32  `json:"coordinator"`
	Share       bool   `json:"share,omitempty"` // the offsets are the start offsets of a share group
	// Lag is the sum of the partitions' known lags, and LagTime their maximum; nil if none is known.
	Lag        int64          `json:"lag"`
	LagTime    *Seconds       `json:"lagSeconds"`
	Partitions []PartitionLag `json:"partitions"`
	// Unassigned has the added partitions that the group has given to no member. They count in Lag and LagTime from offset 0.
	Unassigned []PartitionLag `json:"unassigned,omitempty"`
}

// IsBelowLogStart reports whether any committed offset of the group has been deleted from its log.
func (g *GroupLag) IsBelowLogStart() bool {
	return slices.ContainsFunc(g.Partitions, func(p PartitionLag) bool { return p.CommittedOffset < p.LogStart })
}

// PartitionLag is the lag of one committed offset. Unknown numbers are -1.
type PartitionLag struct {
	Topic           string `json:"topic"`
	Partition       int32  `json:"partition"`
	CommittedOffset int64  `json:"committedOffset"`
	LogStart        int64  `json:"logStartOffset"`
	HighWatermark   int64  `json:"highWatermark"`
	// Lag is in records. It is 0 if only transaction markers are unconsumed.
	Lag int64 `json:"lag"`
	// LagTime is the age of the first unconsumed batch; nil if unknown, as with Apache Kafka. Unless Exact is set it is
	// a lower bound, because that batch is remote or deleted.
	LagTime *Seconds `json:"lagSeconds"`
	Exact   bool     `json:"lagSecondsExact"`
}

// TopicPartition returns the partition.
func (p *PartitionLag) TopicPartition() kafka.TopicPartition {
	return kafka.TopicPartition{Topic: p.Topic, Partition: p.Partition}
}

// Lags returns the lag of the named groups, or of all, sorted by name, within timeout. It omits unknown
// groups and sends a few requests per broker, however many groups there are. missing is why some data is absent.
//
// A description can do without a slow broker, and passes QueryTimeout. The plan of a change depends on the complete
// result, and passes RequestTimeout.
func Lags(
	ctx context.Context, client *kgo.Client, timeout time.Duration, groups ...string,
) (lags []GroupLag, missing, err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	d, err := connectAndProbe(ctx, client, timeout)
	if err != nil {
		return nil, nil, err
	}
	defer d.Close()
	lags, missing = QueryLags(ctx, d, groups...)
	return lags, errors.Join(missing, addUnassigned(ctx, d, lags)), nil
}

// connectAndProbe finds the brokers that respond, and leaves a part of timeout for the requests that follow.
func connectAndProbe(ctx context.Context, client *kgo.Client, timeout time.Duration) (*admin.Direct, error) {
	d, err := admin.Connect(ctx, client, admin.QueryTimeout/5)
	if err != nil {
		return nil, err
	}
	probing, stop := context.WithTimeout(ctx, timeout/2)
	defer stop()
	d.Probe(probing)
	return d, nil
}

// QueryLags is like Lags, but leaves out GroupLag.Unassigned.
func QueryLags(ctx context.Context, d *admin.Direct, groups ...string) (lags []GroupLag, missing error) {
	lags, missing = committedOffsets(ctx, d, groups)
	return lags, errors.Join(missing, MeasureLags(ctx, d, lags))
}

// MeasureLags fills in the lags of groups whose partitions have only their committed offsets. It sends one request to each
// leader. missing is why some lags are unknown.
func MeasureLags(ctx context.Context, d *admin.Direct, lags []GroupLag) (missing error) {
	queries := map[int32]*extension.LagQuery{}
	for _, g := range lags {
		for _, p := range g.Partitions {
			leader := d.Leaders[p.TopicPartition()]
			if queries[leader] == nil {
				queries[leader] = &extension.LagQuery{}
			}
			queries[leader].Add(p.TopicPartition(), p.CommittedOffset)
		}
	}
	// A failure leaves lags unknown, which is reported below.
	_, _ = admin.FanOut(d, func(id int32, conn *kgo.Broker) (none struct{}, err error) {
		if q := queries[id]; q != nil {
			resp, err := q.Request().RequestWith(ctx, conn)
			if err != nil {
				return none, err
			}
			q.Read(resp)
		}
		return none, nil
	})
	now, unknown := time.Now(), 0
	withoutStart := map[kafka.TopicPartition]int64{}
	for _, g := range lags {
		for i := range g.Partitions {
			p := &g.Partitions[i]
			p.set(queries[d.Leaders[p.TopicPartition()]].Lag(p.TopicPartition(), p.CommittedOffset), now)
			if p.Lag < 0 {
				unknown++
			} else if p.LogStart < 0 {
				withoutStart[p.TopicPartition()] = -2 // earliest
			}
		}
	}
	starts := d.ListOffsets(ctx, withoutStart) // Apache Kafka needs a second request
	for i := range lags {
		lags[i].total(starts)
	}
	if unknown > 0 {
		return admin.Unavailable(
			"the lag of %s is unknown: the partition's leader is unavailable, or does not know its high watermark yet",
			humanize.Plural(unknown, "committed offset"))
	}
	return nil
}

func (p *PartitionLag) set(lag extension.Lag, now time.Time) {
	p.LogStart, p.HighWatermark, p.Lag, p.Exact = lag.LogStart, lag.HighWatermark, lag.Records, lag.Exact
	if lag.Records == 0 {
		p.LagTime, p.Exact = new(Seconds(0)), true
	} else if lag.Timestamp >= 0 {
		p.LagTime = new(Seconds(max(0, now.Sub(time.UnixMilli(lag.Timestamp)))))
	}
}

// total applies separately listed log start offsets, and sums up the partitions.
func (g *GroupLag) total(starts map[kafka.TopicPartition]int64) {
	for i := range g.Partitions {
		p := &g.Partitions[i]
		if start, ok := starts[p.TopicPartition()]; ok {
			p.LogStart, p.Lag = start, min(p.Lag, max(0, p.HighWatermark-start))
		}
		g.count(*p)
	}
}

// count adds a partition to the totals.
func (g *GroupLag) count(p PartitionLag) {
	g.Lag += max(0, p.Lag)
	if p.LagTime != nil && (g.LagTime == nil || *p.LagTime > *g.LagTime) {
		g.LagTime = p.LagTime
	}
}

// committedOffsets returns the groups with their offsets in existing partitions.
func committedOffsets(ctx context.Context, d *admin.Direct, only []string) (lags []GroupLag, missing error) {
	names, wanted := map[[16]byte]string{}, map[string]bool{}
	for _, t := range d.Topics {
		names[t.TopicID] = *t.Topic
	}
	for _, group := range only {
		wanted[group] = true
	}
	type result struct {
		groups []GroupLag
		failed error // Of the first group that failed
	}
	results, missing := admin.FanOut(d, func(id int32, conn *kgo.Broker) (r result, err error) {
		listed, err := kmsg.NewPtrListGroupsRequest().RequestWith(ctx, conn)
		if err != nil {
			return r, err
		}
		states, shares := map[string]string{}, map[string]string{}
		for _, g := range listed.Groups {
			switch {
			case len(only) > 0 && !wanted[g.Group]:
			case g.GroupType == ShareProtocol:
				shares[g.Group] = g.GroupState
			default:
				states[g.Group] = g.GroupState
			}
		}
		r.groups, r.failed = shareLags(ctx, d, id, conn, shares)
		for chunk := range groupIDBatches(slices.Collect(maps.Keys(states))) {
			req := kmsg.NewPtrOffsetFetchRequest()
			for _, group := range chunk {
				g := kmsg.NewOffsetFetchRequestGroup()
				g.Group = group
				req.Groups = append(req.Groups, g)
			}
			resp, err := req.RequestWith(ctx, conn)
			if err != nil {
				return r, err
			}
			for _, g := range resp.Groups {
				if err := kerr.ErrorForCode(g.ErrorCode); err == nil {
					r.groups = append(r.groups, GroupLag{
						Group: g.Group, State: states[g.Group], Coordinator: id, Partitions: commitsOf(d, g.Topics, names),
					})
				} else if r.failed == nil && !errors.Is(err, kerr.GroupIDNotFound) {
					r.failed = admin.WrapError("fetch the offsets of group "+g.Group, err)
				}
			}
		}
		// A coordinator bounds its list for the watching broker. The groups that it has listed must still be checked.
		if listed.ErrorCode == kerr.MessageTooLarge.Code {
			d.OmittedGroups.Store(true)
			return r, nil
		}
		return r, kerr.ErrorForCode(listed.ErrorCode)
	})
	lags = []GroupLag{}
	var failed error
	for _, r := range results {
		lags, failed = append(lags, r.groups...), cmp.Or(failed, r.failed)
	}
	for tp, leader := range d.Leaders {
		if tp.Topic == kafka.GroupTopic && leader < 0 && failed == nil {
			failed = admin.Unavailable("some partitions of %s have no leader", kafka.GroupTopic)
		}
	}
	slices.SortFunc(lags, func(a, b GroupLag) int { return cmp.Compare(a.Group, b.Group) })
	return lags, errors.Join(missing, failed)
}

// commitsOf returns a group's offsets in existing partitions, sorted. From v10, OffsetFetch identifies topics by ID.
func commitsOf(d *admin.Direct, topics []kmsg.OffsetFetchResponseGroupTopic, names map[[16]byte]string) []PartitionLag {
	commits := []PartitionLag{}
	for _, t := range topics {
		for _, p := range t.Partitions {
			c := PartitionLag{Topic: cmp.Or(t.Topic, names[t.TopicID]), Partition: p.Partition,
				CommittedOffset: p.Offset}
			if _, exists := d.Leaders[c.TopicPartition()]; exists && p.ErrorCode == 0 && p.Offset >= 0 {
				commits = append(commits, c)
			}
		}
	}
	slices.SortFunc(commits, func(a, b PartitionLag) int { return a.TopicPartition().Compare(b.TopicPartition()) })
	return commits
}

// Seconds is a duration that is encoded in JSON as seconds.
type Seconds time.Duration

// MarshalJSON encodes s as whole seconds.
func (s Seconds) MarshalJSON() ([]byte, error) {
	return strconv.AppendInt(nil, int64(time.Duration(s)/time.Second), 10), nil
}

// UnmarshalJSON decodes whole seconds.
func (s *Seconds) UnmarshalJSON(data []byte) error {
	seconds, err := strconv.ParseFloat(string(data), 64)
	*s = Seconds(saturate.Seconds(seconds))
	return err
}
