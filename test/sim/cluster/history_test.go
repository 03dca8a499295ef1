package cluster

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/test/sim/oracle"
)

// history is what the writers sent and were told. In a lossless scenario it decides what read_committed must return.
type history struct {
	mu           sync.Mutex
	writes       map[uint64]*write
	transactions []*transaction // each writer's in its order
}

// write is one record.
type write struct {
	topicPartition
	id        uint64
	key       string // empty for none
	tombstone bool
	txn       *transaction // nil outside a transaction
	offset    int64        // -1 unless acknowledged
}

type transaction struct {
	writes []*write
	began  time.Time
	group  string
	offset int64 // committed for group, or -1
	// mayCommit is set before the commit is requested, and committed after its confirmation.
	mayCommit, committed bool
	// endRequested and endConfirmed are the times of those two events, or zero.
	endRequested, endConfirmed time.Time
}

func (h *history) update(change func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	change()
}

func (h *history) begin(t *transaction) {
	h.update(func() { h.transactions = append(h.transactions, t) })
}
func (h *history) sending(w *write) { h.update(func() { h.writes[w.id] = w }) }

// checkVisible returns an error if read_committed must not return the record (P6).
func (h *history) checkVisible(id uint64, offset int64) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch w := h.writes[id]; {
	case w == nil:
	case w.txn != nil && !w.txn.mayCommit:
		return fmt.Errorf("P6: record %x at offset %d is visible, but its transaction was not committed", id, offset)
	case w.offset >= 0 && w.offset != offset:
		return fmt.Errorf("P11: record %x is at offset %d, and was acknowledged at %d", id, offset, w.offset)
	}
	return nil
}

// visible is a record that read_committed returned.
type visible struct {
	offset    int64
	id        uint64
	key       string
	tombstone bool
}

// readCommitted reads a whole replica as a read_committed client does.
func readCommitted(h *host, p *partitionState) (all []visible, err error) {
	replicas := h.node().Replicas()
	one, err := replicas.PartitionByID(p.topic.id, p.id)
	if err != nil {
		return nil, err
	}
	pos := one.Positions()
	for offset, idle := pos.LogStart, 0; offset < pos.LastStable; {
		res := replicas.Fetch(context.Background(), replica.FetchRequest{
			ReplicaID: partitionstate.ConsumerID, ReplicaEpoch: -1, Version: 16, MinBytes: 1, MaxBytes: 1 << 20,
			MaxWait: time.Second, Isolation: partitionstate.ReadCommitted,
			Partitions: []replica.FetchPartition{{
				TopicID: p.topic.id, Partition: p.id, CurrentLeaderEpoch: -1, LastFetchedEpoch: -1, FetchOffset: offset,
				MaxBytes: 1 << 20,
			}},
		})
		raw, err := res.Partitions[0].Records.ReadAll(nil)
		pending, aborting := res.Partitions[0].AbortedTxns, map[int64]bool{}
		err = errors.Join(err, res.Partitions[0].Err)
		res.Release()
		// Retention can run while a read waits for the store. checkRetention judges how far it may go.
		if start := one.Positions().LogStart; err != nil && start > offset {
			all, offset = nil, start
			continue
		}
		if err == nil && len(raw) == 0 && firstBatchFrom(one, offset) >= pos.LastStable {
			break // compaction has removed all records before an open transaction
		}
		if idle++; idle > 30 {
			return nil, fmt.Errorf("offset %d cannot be read: %v", offset, err)
		} else if err != nil {
			time.Sleep(time.Second) // a request to the remote store may have hung since before the faults ended
		}
		err = oracle.ReadBatches(raw, p.topic.kind != nil, func(b *oracle.Batch) error {
			for len(pending) > 0 && pending[0].FirstOffset <= b.Last {
				aborting[pending[0].ProducerID], pending = true, pending[1:]
			}
			for _, r := range b.Records {
				if b.Control && binary.BigEndian.Uint16(r.Key[2:]) == 0 {
					delete(aborting, b.Producer)
				} else if !b.Control && r.Offset >= offset && !(b.Transactional && aborting[b.Producer]) {
					all = append(all, visible{r.Offset, r.ID, string(r.Key), r.Value == nil})
				}
			}
			offset, idle = b.Last+1, 0
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return all, nil
}

// firstBatchFrom returns the base offset of the first local batch that reaches offset, or -1.
func firstBatchFrom(one *replica.Partition, offset int64) int64 {
	raw, err := one.ReadLog(offset, nil)
	if err != nil || len(raw) < batchHeader {
		return -1
	}
	return int64(binary.BigEndian.Uint64(raw))
}

// latestByKey returns the records that a reader of a compacted topic ends up with.
func latestByKey(records []visible) []visible {
	latest := map[string]visible{}
	for _, r := range records {
		if latest[r.key] = r; r.tombstone {
			delete(latest, r.key)
		}
	}
	return slices.SortedFunc(maps.Values(latest), func(a, b visible) int { return int(a.offset - b.offset) })
}

// agreedRecords returns what read_committed yields for a partition, after checking that all replicas yield the same.
func (w *world) agreedRecords(p *partitionState) (agreed []visible, err error) {
	for i, id := range p.replicas {
		records, err := readCommitted(w.hosts[id-1], p)
		if err != nil {
			return nil, fmt.Errorf("%s on node %d: %w", p, id, err)
		}
		for _, r := range records {
			if err := w.history.checkVisible(r.id, r.offset); err != nil {
				return nil, fmt.Errorf("%s on node %d: %w", p, id, err)
			}
		}
		if w.compacts(p) {
			records = latestByKey(records)
		}
		if i > 0 && !slices.Equal(records, agreed) {
			return nil, fmt.Errorf("%s under read_committed: only node %d has %+v, and only node %d has %+v", p, id,
				without(records, agreed), p.replicas[0], without(agreed, records))
		}
		agreed = records
	}
	return agreed, nil
}

func without(all, these []visible) []visible {
	return slices.DeleteFunc(slices.Clone(all), func(r visible) bool { return slices.Contains(these, r) })
}

// checkHistory compares the converged cluster of a lossless scenario with the history.
func (w *world) checkHistory() error {
	final := map[topicPartition][]visible{}
	// The internal topics come first: they may change while a read waits for the remote store.
	for _, name := range []string{offsetsTopic, transactionsTopic, balances.name, payments.name, w.kinds[orders].name} {
		for _, p := range w.partitionsOf(name) {
			records, err := w.agreedRecords(p)
			if err != nil {
				return err
			}
			final[topicPartition{name, p.id}] = records
		}
	}
	offsets, err := w.history.checkTransactions(final)
	if err != nil {
		return err
	}
	return errors.Join(w.history.checkKeys(final[topicPartition{balances.name, 0}]), w.checkOffsets(offsets),
		w.readers.checkDeliveries(final))
}

// checkTransactions checks that transactions are atomic in payments (P11), and decides the unknown outcomes. It returns
// each group's last committed offset.
func (h *history) checkTransactions(final map[topicPartition][]visible) (map[string]int64, error) {
	offsets := map[string]int64{}
	for _, t := range h.transactions {
		if _, ok := offsets[t.group]; !ok {
			offsets[t.group] = -1
		}
		for i, w := range t.writes {
			if w.topic != payments.name {
				continue
			}
			there := slices.ContainsFunc(final[w.topicPartition], func(r visible) bool { return r.id == w.id })
			t.committed = t.committed || (i == 0 && there)
			if t.committed != there {
				return nil, fmt.Errorf("P11: record %x at offset %d of %v is visible: %v, but its transaction, which "+
					"starts with %x, is committed: %v", w.id, w.offset, w.topicPartition, there, t.writes[0].id,
					t.committed)
			}
		}
		if t.committed && t.offset >= 0 {
			offsets[t.group] = t.offset
		}
	}
	return offsets, nil
}

// checkKeys checks that each key of the compacted topic has its last committed value, and that no deleted key is back.
func (h *history) checkKeys(final []visible) error {
	last, unsure := map[string]*write{}, map[string]bool{}
	for _, w := range h.writes {
		switch {
		case w.key == "" || (w.txn != nil && !w.txn.committed):
		case w.offset < 0:
			unsure[w.key] = true
		case last[w.key] == nil || last[w.key].offset < w.offset:
			last[w.key] = w
		}
	}
	for _, r := range final {
		if w := h.writes[r.id]; w.txn != nil && !w.txn.committed {
			return fmt.Errorf("P11: %s has record %x of an aborted transaction, at offset %d", r.key, r.id, r.offset)
		}
		if w := last[r.key]; w != nil && w.offset > r.offset {
			return fmt.Errorf("%s has its value of offset %d, but offset %d replaced it (tombstone: %v)", r.key,
				r.offset, w.offset, w.tombstone)
		}
		delete(last, r.key)
	}
	for _, key := range slices.Sorted(maps.Keys(last)) {
		if w := last[key]; !w.tombstone && !unsure[key] {
			return fmt.Errorf("P5: %s has lost its value %x at offset %d", key, w.id, w.offset)
		}
	}
	return nil
}

// checkOffsets checks that each group has the offset of its last committed transaction (P9, P11).
func (w *world) checkOffsets(want map[string]int64) error {
	c := w.newClient("offsets", 52)
	defer c.close()
	for _, group := range slices.Sorted(maps.Keys(want)) {
		var got int64
		err := within(30*time.Second, func() error {
			req := &kmsg.OffsetFetchRequest{RequireStable: true, Groups: []kmsg.OffsetFetchRequestGroup{{
				Group: group, MemberEpoch: -1, Topics: []kmsg.OffsetFetchRequestGroupTopic{
					{Topic: payments.name, TopicID: w.decided.names[payments.name].id, Partitions: []int32{0}},
				},
			}}}
			ctx := context.Background()
			resp, err := c.request(ctx, c.findCoordinator(ctx, groupKey, group), 5*time.Second, req)
			if err != nil {
				return err
			}
			g := resp.(*kmsg.OffsetFetchResponse).Groups[0]
			if g.ErrorCode != 0 {
				return kerr.ErrorForCode(g.ErrorCode)
			}
			got = g.Topics[0].Partitions[0].Offset
			return kerr.ErrorForCode(g.Topics[0].Partitions[0].ErrorCode)
		})
		if err != nil || got != want[group] {
			return fmt.Errorf("P11: group %s has offset %d (error %v), but its last transaction committed %d", group, got,
				err, want[group])
		}
	}
	return nil
}

// openTransaction describes a transaction that a coordinator has not completed, or returns "".
func (w *world) openTransaction(c *client) string {
	for _, h := range w.hosts {
		req := kmsg.NewPtrListTransactionsRequest()
		resp, err := c.request(context.Background(), h.id, 5*time.Second, req)
		if err == nil {
			err = kerr.ErrorForCode(resp.(*kmsg.ListTransactionsResponse).ErrorCode)
		}
		if err != nil {
			return fmt.Sprintf("ListTransactions on node %d: %v", h.id, err)
		}
		for _, t := range resp.(*kmsg.ListTransactionsResponse).TransactionStates {
			if !slices.Contains([]string{"Empty", "CompleteCommit", "CompleteAbort"}, t.TransactionState) {
				return fmt.Sprintf("transaction %s is in state %s on node %d", t.TransactionalID, t.TransactionState, h.id)
			}
		}
	}
	return ""
}
