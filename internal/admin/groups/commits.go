package groups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/kafka"
)

// GroupCommit is one committed offset of a group. LeaderEpoch is -1 if the commit has none.
type GroupCommit struct {
	Group string
	kafka.TopicPartition
	Offset      int64
	LeaderEpoch int32
}

// CommitsIn returns the offsets that the groups have committed in the topics, sorted by group. missing names the
// coordinators that failed.
func CommitsIn(
	ctx context.Context, client *kgo.Client, groups []ListedGroup, topics []admin.TopicState,
) (commits []GroupCommit, missing error) {
	const groupsPerRequest = 1000
	names, wanted := map[[16]byte]string{}, map[string]bool{}
	for _, t := range topics {
		names[t.ID], wanted[t.Name] = t.Name, true
	}
	byCoordinator := map[int32][]kmsg.OffsetFetchRequestGroup{}
	for _, g := range groups {
		requested := kmsg.NewOffsetFetchRequestGroup()
		requested.Group = g.Group // and all its topics, because most groups have no commits in a given one
		byCoordinator[g.Coordinator] = append(byCoordinator[g.Coordinator], requested)
	}
	ctx, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
	defer cancel()
	var mu sync.Mutex
	var queries sync.WaitGroup
	add := func(g *kmsg.OffsetFetchResponseGroup) {
		for _, t := range g.Topics {
			name := cmp.Or(t.Topic, names[t.TopicID])
			for _, p := range t.Partitions {
				if wanted[name] && p.ErrorCode == 0 && p.Offset >= 0 {
					at := kafka.TopicPartition{Topic: name, Partition: p.Partition}
					commits = append(commits, GroupCommit{g.Group, at, p.Offset, p.LeaderEpoch})
				}
			}
		}
	}
	for coordinator, requested := range byCoordinator {
		queries.Go(func() {
			idOf := func(g kmsg.OffsetFetchRequestGroup) string { return g.Group }
			for chunk := range Batches(requested, groupsPerRequest, idOf) {
				req := kmsg.NewPtrOffsetFetchRequest()
				req.Groups = chunk
				resp, err := req.RequestWith(ctx, admin.Reconnecting(client.Broker(int(coordinator))))
				mu.Lock()
				if err != nil {
					what := fmt.Sprint("fetch committed offsets from broker ", coordinator)
					missing = errors.Join(missing, admin.DescribeTimeout(admin.WrapError(what, err)))
					mu.Unlock()
					return
				}
				for i := range resp.Groups {
					add(&resp.Groups[i])
				}
				mu.Unlock()
			}
		})
	}
	queries.Wait()
	slices.SortStableFunc(commits, func(a, b GroupCommit) int { return strings.Compare(a.Group, b.Group) })
	return commits, missing
}
