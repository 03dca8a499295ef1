//go:build !race

package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	adminmirror "github.com/stelelog/stele/internal/admin/mirror"
)

// This file checks P17 for the forced promotions of TestMirrorSim. It never looks into a restore point. It compares what a
// consumer finds after the promotion with what the writers were told, and when.

// forcedPromotion is the part of a failover that only a forced promotion has.
type forcedPromotion struct {
	keepsAll bool
	// pointTime is the time that the promotion gives for its restore point, or zero if it has kept all records.
	pointTime time.Time
	// warned is set if the command has said that groups may not be where the source had them.
	warned bool
	// excusedEarlier has the records that the promotions of earlier rounds have lost.
	excusedEarlier map[uint64]bool

	// bank is the transactional ID, the group and the key of an application, and transfers has its transactions. Each writes
	// to both partitions of payments and to one key of balances, and commits the offset after its first record.
	bank      string
	transfers []*transaction
	// bankOffset is the bank's offset after the promotion, or -1.
	bankOffset int64
}

// runBank lets the bank work for the last seconds before a disaster. The other writers commit too rarely to be in the middle
// of that at a restore point, so the bank ends a transaction just when a point is due.
func (f *failover) runBank() {
	f.excusedEarlier = maps.Clone(f.excused)
	f.keepsAll = f.rng.IntN(5) == 0
	if f.rng.IntN(2) == 0 {
		// During faults, most points are older than the bank.
		f.calm()
		_ = within(30*time.Second, f.hasCurrentPoint) // a throttled link may never have one
		defer f.stormy.Store(true)
	}
	p := &writer{client: f.newClient(f.source, "bank"), id: -1}
	p.transactionalID, p.versions, f.bank = p.name, olderProtocol, p.name
	p.newer = f.source.transactionVersion == 2
	if p.newer {
		p.versions = newerProtocol
	}
	due := time.Now()
	if mirrors, _ := f.status(); len(mirrors.Links) > 0 && mirrors.Links[0].Point != nil {
		due = time.UnixMilli(mirrors.Links[0].Point.Time)
	}
	working := f.newLoad()
	defer working.stop()
	working.start(func(ctx context.Context) {
		defer p.close()
		// The request for a point takes about as many hops until the hold as EndTxn takes until the markers.
		const lead, spread = 150 * time.Millisecond, 2 * time.Millisecond
		for sleep(ctx, time.Second-(time.Since(due)+lead)%time.Second) {
			endAt := time.Now().Add(lead - spread/4 + time.Duration(p.rng.Int64N(int64(spread))))
			// The second transfer comes after the point, and replaces the balance.
			for range 2 {
				if err := f.transfer(ctx, p, endAt); err != nil {
					p.id = -1
				}
			}
		}
	})
	time.Sleep(f.between(2*time.Second, 4*time.Second))
	if f.rng.IntN(2) == 0 {
		// The partitions of one broker fall behind, and the others go on.
		slow, lag := f.source.machine(1+f.rng.IntN(hostCount)), f.between(time.Second, 4*time.Second)
		for i := 1; i <= hostCount; i++ {
			f.source.after(lag+time.Second, f.source.net.Block(slow, f.target.machine(i)))
		}
		time.Sleep(lag)
	}
}

func (f *failover) transfer(ctx context.Context, p *writer, endAt time.Time) error {
	txn := &transaction{began: time.Now(), group: p.transactionalID, offset: -1}
	debit, credit, balance := p.newWrite(payments, txn), p.newWrite(payments, txn), p.newWrite(balances, txn)
	debit.partition, credit.partition = 0, 1
	balance.partition, balance.key, balance.tombstone = 0, f.bank, false
	txn.writes = []*write{debit, credit, balance}
	f.history.begin(txn)
	f.transfers = append(f.transfers, txn)
	for _, w := range txn.writes {
		if err := p.write(ctx, w); err != nil {
			return err
		}
	}
	f.history.update(func() { txn.offset = debit.offset + 1 })
	if err := p.commitOffset(ctx, txn.offset); err != nil {
		return err
	}
	time.Sleep(time.Until(endAt))
	return p.end(ctx, txn, p.rng.IntN(5) > 0)
}

// force runs the command, which is sometimes interrupted. It follows the advice of a command that finds no restore point.
func (f *failover) force(ctx context.Context, c *kgo.Client) error {
	if f.rng.IntN(2) == 0 {
		var interrupt context.CancelFunc
		ctx, interrupt = context.WithTimeout(ctx, f.between(0, pick(f.rng, 50*time.Millisecond, time.Second)))
		defer interrupt()
	}
	result, err := adminmirror.ForcePromotion(ctx, c, linkName, adminmirror.ForceOptions{KeepAll: f.keepsAll, Exact: !f.keepsAll})
	f.warned = f.warned || len(result.OtherGroups) > 0
	if errors.Is(err, adminmirror.ErrNoRestorePoint) {
		f.coverage.excuse(noRestorePoint)
		f.logf("operator: %v", err)
		f.keepsAll = true
	}
	return err
}

// promoteAndReadBank promotes by force. Consumers have read records that this may remove, so until the promotion has said
// where it ends, the checker cannot require them.
func (f *failover) promoteAndReadBank() error {
	partitions, promised := f.target.allPartitions(), map[*partitionState][]evidence{}
	f.target.mu.Lock()
	for _, p := range partitions {
		if !f.keepsAll {
			promised[p], p.evidence, p.frontier = p.evidence, nil, nil
		}
	}
	f.target.mu.Unlock()
	if err := f.promote(); err != nil {
		return err
	}
	f.target.mu.Lock()
	for _, p := range partitions {
		isRemoved := func(e evidence) bool { return e.offset >= f.reported[p.key()].End }
		p.evidence = append(slices.DeleteFunc(promised[p], isRemoved), p.evidence...)
	}
	f.target.mu.Unlock()
	return f.await("the bank's offset is known", f.readBank)
}

func (f *failover) readBank() error {
	mirrors, err := f.status()
	if err != nil {
		return err
	}
	for _, t := range mirrors.Topics {
		switch {
		case t.Promotion == nil:
			return fmt.Errorf("%s has no promotion", t.Topic)
		case f.keepsAll:
		case t.Promotion.PointTime == 0:
			f.target.fail(fmt.Errorf("P17: %s was promoted without a restore point, although nobody asked for that", t.Topic))
		default:
			f.pointTime = time.UnixMilli(t.Promotion.PointTime)
		}
	}
	offsets, err := operate(f.target, func(ctx context.Context, c *kgo.Client) (kadm.OffsetResponses, error) {
		return kadm.NewClient(c).FetchOffsets(ctx, f.bank)
	})
	f.bankOffset = -1
	if offset, found := offsets.Lookup(payments.name, 0); found {
		f.bankOffset = offset.At
	}
	return errors.Join(err, offsets.Error())
}

// checkForcedPromotion judges the committed records of the target, once both clusters are at rest.
func (f *failover) checkForcedPromotion() error {
	if !f.forced {
		return nil
	}
	visible := map[uint64]bool{}
	for _, p := range slices.Concat(f.target.partitionsOf(payments.name), f.target.partitionsOf(balances.name)) {
		records, err := f.target.agreedRecords(p)
		if err != nil {
			return err
		}
		for _, r := range records {
			visible[r.id] = true
		}
	}
	if f.keepsAll {
		f.coverage.hit("mirror: promotions that keep all records")
		return f.checkNoInputIsSkipped(visible)
	}
	f.coverage.hit("mirror: promotions to a restore point")
	if err := errors.Join(f.checkOneInstant(visible), f.checkBank(visible)); err != nil {
		return fmt.Errorf("P17, at the point of %s: %w", f.pointTime.Sub(f.began), err)
	}
	return nil
}

// checkNoInputIsSkipped requires the records of every transfer that the bank's offset has passed.
func (f *failover) checkNoInputIsSkipped(visible map[uint64]bool) error {
	for _, t := range f.transfers {
		isWhole := visible[t.writes[0].id] && visible[t.writes[1].id]
		if t.committed && t.offset <= f.bankOffset && !isWhole && !f.coverage.excuseIf(f.warned, groupsWarnedOf) {
			return fmt.Errorf("the bank continues at offset %d, but the transfer that committed %d is not whole", f.bankOffset,
				t.offset)
		}
	}
	return nil
}

// checkOneInstant requires that the source's transactions of this round are whole or absent, and that none is absent that
// was confirmed before the stated time, or before another transaction that is present asked to commit.
func (f *failover) checkOneInstant(visible map[uint64]bool) error {
	f.history.mu.Lock()
	defer f.history.mu.Unlock()
	notBefore := f.pointTime
	var absent []*transaction
	for _, t := range f.history.transactions {
		first := t.writes[0]
		isPresent := visible[first.id]
		isOfTarget := isPresent && first.offset >= f.reported[first.topicPartition].End
		if isOfTarget || slices.ContainsFunc(t.writes, func(w *write) bool { return f.excusedEarlier[w.id] }) {
			continue
		}
		for _, w := range t.writes {
			if w.topic == payments.name && visible[w.id] != isPresent {
				return fmt.Errorf("a transaction of %s has only one of the records %x and %x", t.group, first.id, w.id)
			}
		}
		switch {
		case isPresent && !t.mayCommit:
			return fmt.Errorf("record %x is committed, although %s never asked for that", first.id, t.group)
		case isPresent && t.endRequested.After(notBefore):
			notBefore = t.endRequested
		case !isPresent && t.committed:
			absent = append(absent, t)
		}
	}
	for _, t := range absent {
		if t.endConfirmed.Before(notBefore) {
			return fmt.Errorf("record %x is missing, although its commit was confirmed %s before the instant", t.writes[0].id,
				notBefore.Sub(t.endConfirmed))
		}
	}
	return nil
}

// checkBank requires that the bank's offset and balance are those of its last transfer.
func (f *failover) checkBank(visible map[uint64]bool) error {
	wantOffset := int64(-1)
	for _, t := range slices.Backward(f.transfers) {
		debit, balance := t.writes[0], t.writes[2]
		if visible[balance.id] != visible[debit.id] {
			return fmt.Errorf("the bank has only one of the debit %x and the balance %x", debit.id, balance.id)
		}
		if !visible[debit.id] {
			continue
		}
		wantOffset = t.offset
		lacksMarker := func(w *write) bool { return w.offset+1 == f.reported[w.topicPartition].End }
		if slices.ContainsFunc(t.writes, lacksMarker) {
			f.coverage.hit("mirror: transactions committed by a promotion")
		}
		break
	}
	if f.bankOffset != wantOffset {
		return fmt.Errorf("the bank continues at offset %d, but its last transfer has committed %d", f.bankOffset, wantOffset)
	}
	return nil
}

// hasCurrentPoint returns an error unless the link reports a recent restore point with all topics.
func (s *sites) hasCurrentPoint() error {
	mirrors, err := s.status()
	if err != nil {
		return err
	}
	point := mirrors.Links[0].Point
	if point == nil || point.AgeMs < 0 || point.AgeMs > 2000 || len(point.Lacks) > 0 {
		return fmt.Errorf("the restore point is %+v", point)
	}
	return nil
}
