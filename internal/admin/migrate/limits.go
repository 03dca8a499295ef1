package migrate

import (
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/coordinator/txn"
)

const (
	// smallNode is the memory up to which a need is not reported. The memory of the future nodes is not known.
	smallNode = 512 << 20
	// leastGroupBytes is about what an empty group with one offset counts towards group.coordinator.max.bytes.
	leastGroupBytes = 2 << 10
)

// stateSize is the state of a cluster that counts towards Stele's limits on memory.
type stateSize struct {
	partitions, mostReplicas  int64 // mostReplicas are those of the fullest broker
	groups                    int64
	transactionalIDs, idBytes int64
	// uncounted is why a broker's groups or transactional ids are missing from the sums, or nil.
	uncounted error
}

// readStateSize counts the partitions, and the groups and transactional ids that this user may describe.
func (s *snapshot) readStateSize(ctx context.Context, d *admin.Direct) {
	replicas := map[int32]int64{}
	for _, t := range d.Topics {
		for _, p := range t.Partitions {
			s.size.partitions++
			for _, broker := range p.Replicas {
				replicas[broker]++
				s.size.mostReplicas = max(s.size.mostReplicas, replicas[broker])
			}
		}
	}
	for _, b := range d.Brokers {
		// A broker that does not respond is reported as a step, and the others coordinate in its place.
		if conn := d.Responsive(b.Broker); conn != nil {
			if err := s.size.addCoordinators(ctx, conn); err != nil {
				s.size.uncounted = fmt.Errorf("broker %d: %w", b.Broker, err)
			}
		}
	}
}

// addCoordinators adds one broker's groups and transactional ids. A coordinator that is loading lists none.
func (z *stateSize) addCoordinators(ctx context.Context, broker kmsg.Requestor) error {
	groups, err := kmsg.NewPtrListGroupsRequest().RequestWith(ctx, broker)
	if err != nil {
		return err
	}
	z.groups += int64(len(groups.Groups))
	ids, err := kmsg.NewPtrListTransactionsRequest().RequestWith(ctx, broker)
	if err != nil {
		return err
	}
	for _, state := range ids.TransactionStates {
		z.transactionalIDs++
		z.idBytes += txn.IDBytes(len(state.TransactionalID))
	}
	return nil
}

// checkLimits warns of state for which the default limits of a small node are too low.
func (s *snapshot) checkLimits(warn reporter) {
	if s.size.uncounted != nil {
		warn("limit", "cannot count the groups and transactional ids of "+s.size.uncounted.Error(),
			"run the check again with a longer --timeout, or compare their number with the page on resource limits")
	}
	var brokers int64
	for _, n := range s.nodes {
		if n.Broker {
			brokers++
		}
	}
	survivors := max(1, brokers-1) // the migration restarts one broker at a time
	replicas := s.size.mostReplicas
	if !slices.ContainsFunc(s.nodes, func(n Node) bool { return n.Broker && n.Controller != "" }) {
		replicas = 0 // a dedicated controller opens no partition logs
	}
	for _, need := range []struct {
		what, setting string
		count, bytes  int64
		memoryFor     func(limit int64) int64 // the memory of a node for which that is the default of the setting
	}{
		{
			"partition", "controller.topics.max.bytes", s.size.partitions, controller.TopicBytes(s.size.partitions, replicas),
			func(limit int64) int64 { return limit * 7 / 2 },
		},
		{
			"group", "group.coordinator.max.bytes", s.size.groups, s.size.groups * leastGroupBytes / survivors,
			func(limit int64) int64 { return limit * 4 },
		},
		{"transactional id", "transaction.coordinator.max.bytes", s.size.transactionalIDs, s.size.idBytes / survivors, txn.ProcessMemoryFor},
	} {
		// With this limit, the use is below the 80% at which doctor warns.
		limit := need.bytes / 3 * 4
		if memory := need.memoryFor(limit); memory > smallNode {
			warn("limit",
				fmt.Sprintf("%s need at least %s on one node, which the default of %s allows only with %s of memory",
					humanize.Plural(int(need.count), need.what), humanize.Bytes(need.bytes), need.setting,
					humanize.Bytes(memory)),
				fmt.Sprintf("set %s=%d or more for Stele, and give its nodes that memory", need.setting, limit))
		}
	}
}
