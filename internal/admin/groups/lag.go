package groups

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// GroupLag is the lag of a group; see extension.Lag for the measure.
type GroupLag struct {
	Group       string `json:"group"`
	State       string `json:"state"`
	Coordinator int32  `json:"coordinator"`
	Share       bool   `json:"share,omitempty"` // the offsets are the start offsets of a share group
	// Lag is the sum of the partitions' known lags, and LagTime their longest delay; nil if none is known.
	Lag     int64    `json:"lag"`
	LagTime *Seconds `json:"lagSeconds"`
	// Partitions has those with a committed offset, and Uncommitted the other partitions that the group should read. Both are
	// sorted, and count in Lag and LagTime.
	Partitions  []PartitionLag `json:"partitions"`
	Uncommitted []PartitionLag `json:"uncommitted,omitempty"`
}

// All returns Partitions and Uncommitted, sorted together.
func (g *GroupLag) All() []PartitionLag {
	all := slices.Concat(g.Partitions, g.Uncommitted)
	slices.SortFunc(all, func(a, b PartitionLag) int { return a.TopicPartition().Compare(b.TopicPartition()) })
	return all
}

// ByPartition returns Partitions and Uncommitted as a map.
func (g *GroupLag) ByPartition() map[kafka.TopicPartition]PartitionLag {
	all := map[kafka.TopicPartition]PartitionLag{}
	for p := range g.each {
		all[p.TopicPartition()] = *p
	}
	return all
}

// each yields all partitions, which the caller may change.
func (g *GroupLag) each(yield func(*PartitionLag) bool) {
	for _, list := range [][]PartitionLag{g.Partitions, g.Uncommitted} {
		for i := range list {
			if !yield(&list[i]) {
				return
			}
		}
	}
}

// IsBelowLogStart reports whether records that the group should have read were deleted.
func (g *GroupLag) IsBelowLogStart() bool {
	return slices.ContainsFunc(g.Partitions, func(p PartitionLag) bool { return p.Deleted() > 0 })
}

// PartitionLag is the lag of a group in one partition. Unknown numbers are -1.
type PartitionLag struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	// CommittedOffset is -1 if the group has never committed in the partition.
	CommittedOffset int64 `json:"committedOffset"`
	LogStart        int64 `json:"logStartOffset"`
	HighWatermark   int64 `json:"highWatermark"`
	// Lag counts from the first unread record. LagTime is the delay: the time since that record has arrived. It is nil if
	// it is unknown, as with Apache Kafka.
	Lag     int64    `json:"lag"`
	LagTime *Seconds `json:"lagSeconds"`
	// InGaps is the number of offsets after the first unread record that Lag leaves out, because they are in gaps.
	InGaps int64 `json:"offsetsInGaps,omitempty"`
	// RecordAge is the age of that record by its timestamp, by which retention deletes it; nil if unknown. Unless Exact is set
	// it is a lower bound, because the record is remote or deleted.
	RecordAge *Seconds `json:"recordAgeSeconds,omitempty"`
	Exact     bool     `json:"lagSecondsExact"`
	// Ignored is set if the group no longer reads the topic. Lag and LagTime are then 0.
	Ignored bool `json:"ignored,omitempty"`

	uncommitted extension.UncommittedPartition // if CommittedOffset is -1
	undelivered *int64                         // in a share group, the records whose delivery is not complete, if that is known
}

// Unread returns a partition in which a group has never committed, as an input of MeasureLags.
func Unread(p extension.UncommittedPartition) PartitionLag {
	return PartitionLag{Topic: p.Topic, Partition: p.Partition, CommittedOffset: -1, uncommitted: p}
}

// TopicPartition returns the partition.
func (p *PartitionLag) TopicPartition() kafka.TopicPartition {
	return kafka.TopicPartition{Topic: p.Topic, Partition: p.Partition}
}

// Next returns the offset of the first unread record. It is meaningful only if Lag is positive.
func (p *PartitionLag) Next() int64 { return p.HighWatermark - p.Lag - p.InGaps }

// Delay returns LagTime, or 0 if that is unknown.
func (p *PartitionLag) Delay() time.Duration { return p.LagTime.OrZero() }

// Deleted returns the number of offsets from the committed offset to the log start, which the group can no longer read.
func (p *PartitionLag) Deleted() int64 {
	if p.Ignored || p.CommittedOffset < 0 {
		return 0
	}
	return max(0, p.LogStart-p.CommittedOffset)
}

func (p *PartitionLag) position() extension.LagPosition {
	if p.CommittedOffset < 0 {
		return p.uncommitted.Position()
	}
	return extension.LagPosition{Offset: p.CommittedOffset}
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
	d, err := admin.Connect(ctx, client, admin.QueryTimeout/5)
	if err != nil {
		return nil, nil, err
	}
	defer d.Close()
	// A hung broker must leave a part of the time for the requests that follow.
	probing, stop := context.WithTimeout(ctx, timeout/2)
	defer stop()
	d.Probe(probing)
	lags, missing = CommittedOffsets(ctx, d, groups)
	return lags, errors.Join(missing, MeasureLags(ctx, d, lags)), nil
}

// MeasureLags fills in the lags of groups whose partitions have only their positions. It sends one request to each leader.
// missing is why some lags are unknown.
func MeasureLags(ctx context.Context, d *admin.Direct, lags []GroupLag) (missing error) {
	queries := map[int32]*extension.LagQuery{}
	for i := range lags {
		for p := range lags[i].each {
			leader := d.Leader(p.TopicPartition())
			if queries[leader] == nil {
				queries[leader] = &extension.LagQuery{}
			}
			queries[leader].Add(p.TopicPartition(), p.position())
		}
	}
	// A failure leaves lags unknown, which is reported below.
	_, _ = admin.FanOut(d, func(id int32, conn *kgo.Broker) (none struct{}, err error) {
		if q := queries[id]; q != nil {
			err = q.Run(func(req *kmsg.ListOffsetsRequest) (kmsg.Response, error) { return conn.Request(ctx, req) })
		}
		return none, err
	})
	queryOf := func(at kafka.TopicPartition) *extension.LagQuery { return queries[d.Leader(at)] }
	listOffsets := func(timestamps map[kafka.TopicPartition]int64) map[kafka.TopicPartition]int64 {
		return d.ListOffsets(ctx, timestamps)
	}
	if unknown := setLags(lags, queryOf, listOffsets); unknown > 0 {
		return admin.Unavailable(
			"the lag of %s is unknown: the partition's leader is unavailable, or does not know its high watermark yet",
			humanize.Plural(unknown, "committed offset"))
	}
	return nil
}

// Measure is MeasureLags for one group and an ordinary client. It asks only about the partitions that have an offset in
// ends, because the client would wait for a leader that has just failed to respond. The other lags are unknown.
// If a leader crashes meanwhile, Measure waits for its successor.
func Measure(ctx context.Context, client *kgo.Client, g GroupLag, ends kadm.ListedOffsets) GroupLag {
	measured, _, _ := admin.RetryPartial(ctx, func() (measured GroupLag, missing, _ error) {
		measured, missing = measureOnce(ctx, client, g, ends)
		return measured, missing, nil
	})
	return measured
}

func measureOnce(ctx context.Context, client *kgo.Client, g GroupLag, ends kadm.ListedOffsets) (_ GroupLag, missing error) {
	ctx, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
	defer cancel()
	send := func(req *kmsg.ListOffsetsRequest, read func(*kmsg.ListOffsetsResponse)) {
		if len(req.Topics) == 0 {
			return
		}
		for _, shard := range client.RequestSharded(ctx, req) {
			if shard.Err != nil {
				missing = cmp.Or(missing, shard.Err)
				continue
			}
			resp := shard.Resp.(*kmsg.ListOffsetsResponse)
			read(resp)
			for _, topic := range resp.Topics {
				for _, p := range topic.Partitions {
					missing = cmp.Or(missing, kerr.ErrorForCode(p.ErrorCode))
				}
			}
		}
	}
	query := &extension.LagQuery{}
	for p := range g.each {
		if end, isListed := ends.Lookup(p.Topic, p.Partition); isListed && end.Err == nil {
			query.Add(p.TopicPartition(), p.position())
		}
	}
	send(query.Request(), query.Read)
	listOffsets := func(timestamps map[kafka.TopicPartition]int64) map[kafka.TopicPartition]int64 {
		offsets := admin.PartitionNumbers{}
		send(admin.NewListOffsets(timestamps), offsets.AddOffsets)
		return offsets
	}
	lags := []GroupLag{g}
	setLags(lags, func(kafka.TopicPartition) *extension.LagQuery { return query }, listOffsets)
	return lags[0], missing
}

// setLags copies the results of the queries to the groups, and returns the number of partitions whose lag is unknown.
func setLags(
	lags []GroupLag, queryOf func(kafka.TopicPartition) *extension.LagQuery,
	listOffsets func(timestamps map[kafka.TopicPartition]int64) map[kafka.TopicPartition]int64,
) (unknown int) {
	now := time.Now()
	withoutStart := map[kafka.TopicPartition]int64{}
	for i := range lags {
		for p := range lags[i].each {
			p.set(queryOf(p.TopicPartition()).Lag(p.TopicPartition(), p.position(), now), now)
			if p.Lag < 0 {
				unknown++
			} else if p.LogStart < 0 && p.HighWatermark >= 0 {
				withoutStart[p.TopicPartition()] = admin.AtLogStart
			}
		}
	}
	starts := listOffsets(withoutStart) // Apache Kafka needs a second request
	for i := range lags {
		g := &lags[i]
		for p := range g.each {
			if start, ok := starts[p.TopicPartition()]; ok {
				p.LogStart, p.Lag = start, min(p.Lag, max(0, p.HighWatermark-start))
			}
			g.Lag += max(0, p.Lag)
			if p.LagTime != nil && p.Delay() >= g.LagTime.OrZero() {
				g.LagTime = p.LagTime
			}
		}
	}
	return unknown
}

func (p *PartitionLag) set(lag extension.Lag, now time.Time) {
	p.LogStart, p.HighWatermark, p.Lag, p.Exact = lag.LogStart, lag.HighWatermark, lag.Records, lag.Exact
	p.InGaps = lag.InGaps
	// The members of a share group complete records in any order, so some of those after its start offset are done.
	if p.undelivered != nil && p.Lag > 0 {
		p.Lag = min(p.Lag, *p.undelivered)
	}
	if p.Ignored || p.Lag == 0 {
		p.Lag, p.LagTime, p.Exact = 0, new(Seconds(0)), true
		return
	}
	if lag.Delay >= 0 {
		p.LagTime = new(Seconds(lag.Delay))
	}
	if lag.Timestamp >= 0 {
		p.RecordAge = new(Seconds(max(0, now.Sub(time.UnixMilli(lag.Timestamp)))))
	}
}

// askForReading returns the part of an OffsetFetch request that asks for all offsets of a group, and for its reading.
func askForReading(group string) kmsg.OffsetFetchRequestGroup {
	requested := kmsg.NewOffsetFetchRequestGroup()
	requested.Group = group
	extension.TagGroupReading.Set(&requested.UnknownTags, []byte{1})
	return requested
}

// applyReading marks the ignored partitions and adds the uncommitted ones, as the coordinator's response says.
func (g *GroupLag) applyReading(resp *kmsg.OffsetFetchResponseGroup) {
	var reading extension.GroupReading
	_ = json.Unmarshal(extension.TagGroupReading.Get(&resp.UnknownTags), &reading) // absent if it is empty, and with Apache Kafka
	isCommitted := map[kafka.TopicPartition]bool{}
	for i := range g.Partitions {
		p := &g.Partitions[i]
		p.Ignored = slices.Contains(reading.Ignored, p.Topic)
		isCommitted[p.TopicPartition()] = true
	}
	for _, p := range reading.Uncommitted {
		// The offsets and the reading are not read at the same moment.
		if !isCommitted[p.TopicPartition] {
			g.Uncommitted = append(g.Uncommitted, Unread(p))
		}
	}
}

// Positions returns the input of Measure for the result of Offsets.
func (m *Membership) Positions(
	ctx context.Context, client *kgo.Client, offsets kadm.OffsetResponses, undelivered map[kafka.TopicPartition]int64,
) (GroupLag, error) {
	g := GroupLag{Group: m.Group, State: m.State, Coordinator: m.Coordinator, Share: m.Protocol == ShareProtocol}
	for _, o := range offsets.Sorted() {
		p := PartitionLag{Topic: o.Topic, Partition: o.Partition, CommittedOffset: o.At}
		if count, isKnown := undelivered[p.TopicPartition()]; isKnown && count >= 0 {
			p.undelivered = &count
		}
		if o.At >= 0 {
			g.Partitions = append(g.Partitions, p)
		}
	}
	if g.Share {
		return g, nil
	}
	requested := askForReading(m.Group)
	requested.Topics = []kmsg.OffsetFetchRequestGroupTopic{} // nil would return all offsets a second time
	req := kmsg.NewPtrOffsetFetchRequest()
	req.Groups = append(req.Groups, requested)
	resp, err := req.RequestWith(ctx, client)
	if err != nil {
		return g, err
	}
	for i := range resp.Groups {
		if err := kerr.ErrorForCode(resp.Groups[i].ErrorCode); err != nil && !errors.Is(err, kerr.GroupIDNotFound) {
			return g, err
		}
		g.applyReading(&resp.Groups[i])
	}
	return g, nil
}

// CommittedOffsets returns the groups in only, or all, with their positions in existing partitions. It needs probed connections.
func CommittedOffsets(ctx context.Context, d *admin.Direct, only []string) (lags []GroupLag, missing error) {
	names, wanted := map[[16]byte]string{}, map[string]bool{}
	for _, t := range d.Topics {
		names[t.TopicID] = *t.Topic
	}
	for _, group := range only {
		wanted[group] = true
	}
	type result struct {
		groups   []GroupLag
		coverage *extension.Coverage
		failed   error // Of the first group that failed
	}
	results, missing := admin.FanOut(d, func(id int32, conn *kgo.Broker) (r result, err error) {
		list := kmsg.NewPtrListGroupsRequest()
		extension.AskForCoverage(&list.UnknownTags)
		listed, err := list.RequestWith(ctx, conn)
		if err != nil {
			return r, err
		}
		r.coverage = extension.CoverageOf(&listed.UnknownTags)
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
				req.Groups = append(req.Groups, askForReading(group))
			}
			resp, err := req.RequestWith(ctx, conn)
			if err != nil {
				return r, err
			}
			for _, g := range resp.Groups {
				if err := kerr.ErrorForCode(g.ErrorCode); err == nil {
					lag := GroupLag{Group: g.Group, State: states[g.Group], Coordinator: id, Partitions: commitsOf(d, g.Topics, names)}
					lag.applyReading(&g)
					// The coordinator may know a topic that was created after the metadata was read.
					lag.Uncommitted = slices.DeleteFunc(lag.Uncommitted, func(p PartitionLag) bool {
						_, exists := d.Leaders[p.TopicPartition()]
						return !exists
					})
					r.groups = append(r.groups, lag)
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
	var coverages []*extension.Coverage
	for _, r := range results {
		lags, failed = append(lags, r.groups...), cmp.Or(failed, r.failed)
		coverages = append(coverages, r.coverage)
	}
	for tp, leader := range d.Leaders {
		if tp.Topic == kafka.GroupTopic && leader < 0 && failed == nil {
			failed = admin.Unavailable("some partitions of %s have no leader", kafka.GroupTopic)
		}
	}
	if missing == nil && failed == nil {
		failed = admin.CheckCoverage(kafka.GroupTopic, coverages)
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

// OrZero returns the duration, or 0 if s is nil.
func (s *Seconds) OrZero() time.Duration {
	if s == nil {
		return 0
	}
	return time.Duration(*s)
}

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
