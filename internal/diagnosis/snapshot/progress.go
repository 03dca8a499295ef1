package snapshot

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/admin/transactions"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Brokers returns the connection to a broker, or nil if that broker is known to be unavailable.
type Brokers func(id int32) kmsg.Requestor

// askEach sends the work of each available broker to it, concurrently.
func askEach[T any](brokers Brokers, work map[int32]T, ask func(kmsg.Requestor, T) error) error {
	var all sync.WaitGroup
	failures := make(chan error, len(work))
	for id, part := range work {
		if conn := brokers(id); conn != nil {
			all.Go(func() {
				if err := admin.CatchPanic(func() error { return ask(conn, part) }); err != nil {
					failures <- admin.WrapError(fmt.Sprint("broker ", id), err)
				}
			})
		}
	}
	all.Wait()
	close(failures)
	var errs []error
	for err := range failures {
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// groupsPerRequest keeps a response small, since each group adds all its offsets.
const groupsPerRequest = 100

// ReadProgress adds what the coordinators know to the groups. Brokers that lack the tagged field add nothing.
func ReadProgress(ctx context.Context, brokers Brokers, groupList []*rules.Group) error {
	byCoordinator := map[int32][]*rules.Group{}
	for _, g := range groupList {
		byCoordinator[g.Coordinator] = append(byCoordinator[g.Coordinator], g)
	}
	return askEach(brokers, byCoordinator, func(conn kmsg.Requestor, groupList []*rules.Group) error {
		for chunk := range groups.Batches(groupList, groupsPerRequest, func(g *rules.Group) string { return g.Name }) {
			if err := requestProgress(ctx, conn, chunk); err != nil {
				return err
			}
		}
		return nil
	})
}

func requestProgress(ctx context.Context, conn kmsg.Requestor, groups []*rules.Group) error {
	req, byName := kmsg.NewPtrOffsetFetchRequest(), map[string]*rules.Group{}
	for _, g := range groups {
		requested := kmsg.NewOffsetFetchRequestGroup()
		requested.Group = g.Name
		requested.Topics = []kmsg.OffsetFetchRequestGroupTopic{} // nil would return all offsets a second time
		extension.TagGroupProgress.Set(&requested.UnknownTags, []byte{1})
		req.Groups = append(req.Groups, requested)
		byName[g.Name] = g
	}
	resp, err := req.RequestWith(ctx, conn)
	if err != nil {
		return err
	}
	for _, result := range resp.Groups {
		field, g := extension.TagGroupProgress.Get(&result.UnknownTags), byName[result.Group]
		if err := kerr.ErrorForCode(result.ErrorCode); err != nil && !errors.Is(err, kerr.GroupIDNotFound) {
			return err
		}
		if field == nil || g == nil {
			continue
		}
		var progress extension.GroupProgress
		if err := json.Unmarshal(field, &progress); err != nil {
			return err
		}
		setProgress(g, progress)
	}
	return nil
}

// setProgress stores the response of the group's coordinator.
func setProgress(g *rules.Group, progress extension.GroupProgress) {
	g.Awaited, g.Silent, g.CoordinatorAge = progress.Awaited, progress.Silent, saturate.Millis(progress.LoadedMs)
	g.Uptime, g.Unassigned = progress.Uptime, progress.Unassigned
	byPartition := map[kafka.TopicPartition]*extension.OffsetProgress{}
	for i, o := range progress.Offsets {
		if len(o.CommitsMs) > 0 {
			byPartition[kafka.TopicPartition{Topic: o.Topic, Partition: o.Partition}] = &progress.Offsets[i]
		}
	}
	for i := range g.Positions {
		g.Positions[i].Progress = byPartition[g.Positions[i].TopicPartition]
	}
}

type backlogQuery struct {
	positions []*rules.Position
	requested []extension.BacklogPosition
}

// ReadBacklogs adds what the leaders know to the groups that may be stuck or falling behind. It must follow
// ReadProgress. Brokers that lack the tagged field add nothing.
func ReadBacklogs(ctx context.Context, brokers Brokers, groups []*rules.Group) error {
	byLeader := map[int32]map[kafka.TopicPartition]*backlogQuery{}
	for _, g := range groups {
		for _, p := range g.SelectBacklogs() {
			if byLeader[p.Leader] == nil {
				byLeader[p.Leader] = map[kafka.TopicPartition]*backlogQuery{}
			}
			q := byLeader[p.Leader][p.TopicPartition]
			if q == nil {
				q = &backlogQuery{}
				byLeader[p.Leader][p.TopicPartition] = q
			}
			requested := extension.BacklogPosition{Offset: p.From()}
			if g.Share {
				requested.ShareGroup = g.Name
			}
			q.positions, q.requested = append(q.positions, p), append(q.requested, requested)
		}
	}
	return askEach(brokers, byLeader, func(conn kmsg.Requestor, queries map[kafka.TopicPartition]*backlogQuery) error {
		return requestBacklogs(ctx, conn, queries)
	})
}

func requestBacklogs(ctx context.Context, conn kmsg.Requestor, queries map[kafka.TopicPartition]*backlogQuery) error {
	byTopic := map[string][]kmsg.ListOffsetsRequestTopicPartition{}
	for at, q := range queries {
		requested := kmsg.NewListOffsetsRequestTopicPartition()
		requested.Partition, requested.Timestamp = at.Partition, -1 // latest
		field, _ := json.Marshal(q.requested)                       // cannot fail
		extension.TagBacklog.Set(&requested.UnknownTags, field)
		byTopic[at.Topic] = append(byTopic[at.Topic], requested)
	}
	req := kmsg.NewPtrListOffsetsRequest()
	for topic, partitions := range byTopic {
		req.Topics = append(req.Topics, kmsg.ListOffsetsRequestTopic{Topic: topic, Partitions: partitions})
	}
	resp, err := req.RequestWith(ctx, conn)
	if err != nil {
		return err
	}
	for _, t := range resp.Topics {
		for _, result := range t.Partitions {
			q := queries[kafka.TopicPartition{Topic: t.Topic, Partition: result.Partition}]
			field := extension.TagBacklog.Get(&result.UnknownTags)
			if q == nil || field == nil {
				continue
			}
			var backlog extension.Backlog
			if err := json.Unmarshal(field, &backlog); err != nil {
				return err
			}
			for i, waiting := range backlog.Waiting[:min(len(backlog.Waiting), len(q.positions))] {
				q.positions[i].Ends, q.positions[i].Waiting = backlog.Ends, waiting
			}
		}
	}
	return nil
}

const groupHealthSubject = "stuck, rebalancing and skipping groups"

// maxExamined limits the groups whose members one pass describes. Each takes up to five requests.
const maxExamined = 500

// maxThorough limits the groups without an expectation for which the leaders are asked about every partition.
const maxThorough = 10

// readGroupHealth collects what the rules on groups need. Healthy groups cost one request per broker for the events,
// and one for the history of their offsets. Only groups with a sign of trouble are examined further.
func (c *collector) readGroupHealth(ctx context.Context) {
	// noteLimits has reported what Apache Kafka lacks, and what the caller may not see.
	if status := c.direct.Bootstrap; status == nil || status.Denied || len(c.Groups) == 0 {
		return
	}
	recorded, eventsErr := c.direct.GroupEvents(ctx)
	c.GroupEvents, c.GroupsReadAt = recorded, c.Now
	history := c.GroupHistory()
	var active []*rules.Group
	thorough, isEmpty := 0, map[string]bool{}
	for _, lag := range c.Groups {
		g := c.groupFacts(lag)
		isSettled := lag.State == "Stable" || lag.State == "Empty"
		isEmpty[g.Name] = lag.State == "Empty"
		// The leaders' history shows whether such a group has had records waiting while its members came and went.
		if thorough < maxThorough && lag.Lag > 0 && !lag.Share && history.Mentions(g) {
			g.Thorough = true
			thorough++
		}
		if a := c.Declared.Applications.OfGroup(g.Name); a != nil && a.MaxDelayMs > 0 && lag.LagTime.OrZero() > a.MaxDelay() {
			g.Thorough = true
		}
		// A busy share group always has records in flight.
		keepsUp := lag.Share && lag.State == "Stable" && lag.LagTime != nil && lag.LagTime.OrZero() < 20*time.Second
		isBehind := (lag.Lag > 0 && !keepsUp) || lag.IsBelowLogStart()
		if isBehind || !isSettled || history.Mentions(g) {
			active = append(active, g)
		}
	}
	progressErr := ReadProgress(ctx, c.direct.Responsive, active)
	c.GroupsReadAt = time.Now()
	history = c.GroupHistory()
	c.UnusedGroups, c.StoppedFor = map[string]bool{}, map[string]time.Duration{}
	for _, g := range active {
		switch isDeclared := c.Declared.Applications.OfGroup(g.Name) != nil; {
		case !isEmpty[g.Name] || g.Uptime == nil:
		case g.IsUnused() && !isDeclared:
			c.UnusedGroups[g.Name] = true
		case len(g.Consumed()) == 0:
			c.StoppedFor[g.Name] = saturate.Millis(g.Uptime.AgoMs)
		}
		g.Thorough = g.Thorough || history.MayHaveStopped(g)
	}
	suspects := slices.DeleteFunc(active, func(g *rules.Group) bool {
		return !g.Thorough && !g.HasSuspects() && !g.IsRebalancing() && !history.Mentions(g)
	})
	examined, membersErr := c.readMembers(ctx, suspects)
	backlogErr := ReadBacklogs(ctx, c.direct.Responsive, examined)
	c.nameTransactions(ctx, examined)
	c.ExaminedGroups = examined
	c.skip(groupHealthSubject, errors.Join(eventsErr, progressErr, membersErr, backlogErr))
}

func (c *collector) groupFacts(lag groups.GroupLag) *rules.Group {
	g := &rules.Group{Name: lag.Group, Coordinator: lag.Coordinator, Share: lag.Share}
	for _, p := range lag.All() {
		g.Positions = append(g.Positions, rules.PositionOf(p, c.direct.Leader(p.TopicPartition())))
	}
	return g
}

// readMembers sets the members of groups, and returns the groups for which they are known.
func (c *collector) readMembers(ctx context.Context, groupList []*rules.Group) ([]*rules.Group, error) {
	isEmpty := map[string]bool{}
	for _, g := range c.Groups {
		isEmpty[g.Group] = g.State == "Empty"
	}
	var all errgroup.Group
	all.SetLimit(16)
	known, described := make([]*rules.Group, len(groupList)), 0
	for i, g := range groupList {
		if isEmpty[g.Name] {
			known[i] = g
		} else if described++; described <= maxExamined {
			describe := func() error {
				membership, err := groups.DescribeMembership(ctx, c.client, "describe group "+g.Name, g.Name)
				if err == nil {
					g.Members, known[i] = membership.Members, g
				}
				return err
			}
			all.Go(func() error { return admin.CatchPanic(describe) })
		}
	}
	err := all.Wait()
	if described > maxExamined {
		err = errors.Join(err, fmt.Errorf("only %d of %d suspect groups were examined", maxExamined, described))
	}
	return slices.DeleteFunc(known, func(g *rules.Group) bool { return g == nil }), err
}

// nameTransactions finds the producers of the transactions at which groups are waiting. If that fails, the finding says
// that the producer is unknown.
func (c *collector) nameTransactions(ctx context.Context, groups []*rules.Group) {
	waiting, topics := map[kafka.TopicPartition][]*rules.Position{}, map[string]bool{}
	for _, g := range groups {
		for i := range g.Positions {
			if p := &g.Positions[i]; p.InTransaction() {
				waiting[p.TopicPartition], topics[p.Topic] = append(waiting[p.TopicPartition], p), true
			}
		}
	}
	if len(topics) == 0 {
		return
	}
	open, _ := transactions.New(c.client).ListOpen(ctx, slices.Collect(maps.Keys(topics)), 0)
	for _, t := range open {
		for _, p := range waiting[kafka.TopicPartition{Topic: t.Topic, Partition: t.Partition}] {
			if t.StartOffset == p.Ends[len(p.Ends)-1].LastStableOffset {
				p.Transaction = rules.Producer(t.ProducerID, t.ID)
			}
		}
	}
}
