package cluster

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stelelog/stele/test/sim/oracle"
)

// This file gives package oracle the facts from which it judges a loss, and checks that every loss of which evidence survives
// was reported with its offsets. world.mu guards everything here.

// requestLifetime bounds how long the network can delay an operator's request for an unclean election.
const requestLifetime = time.Minute

// uncleanRequested reports whether an operator's request for an unclean election of p may still take effect.
func (w *world) uncleanRequested(p *partitionState) bool {
	return time.Since(w.uncleanRequests[topicPartition{p.topic.name, p.id}]) < requestLifetime
}

// noteElection records that p, whose state was was, gets a leader.
func (d *decisions) noteElection(was, p *partitionState, leader int32, unclean bool) {
	requested := d.w.uncleanRequested(p)
	e := oracle.Election{
		Epoch: was.leaderEpoch + 1, Leader: leader, From: d.caughtUp, To: time.Now(), Replicas: p.replicas, Unclean: unclean,
		Chosen: unclean && (p.topic.unclean || requested), InSync: slices.Concat(was.isr, was.elr, was.lastKnown),
	}
	for _, id := range p.replicas {
		if d.reachable(p, id) {
			e.Reachable = append(e.Reachable, id)
		}
	}
	p.elections = append(p.elections, e)
}

// reachable reports whether a replica is readable, and the running process of its broker is unfenced or just starting.
func (d *decisions) reachable(p *partitionState, id int32) bool {
	broker, l := d.alive[id], d.w.hosts[id-1].now()
	one := d.w.replicaAt(int(id), p.topic.id, p.id)
	if broker == nil || l == nil || one == nil || one.Err() != nil {
		return false
	}
	n := l.node.Load()
	if n == nil || n.BrokerEpoch() != broker.epoch {
		return false
	}
	// A registration and an election that were written far apart are replayed together if the quorum was down in between.
	sinceRegistration := max(time.Since(broker.since), d.written.Sub(broker.written))
	// A step of the controller's clock ends its wait for a broker that is starting.
	starting := sinceRegistration < 2*time.Second && time.Since(d.w.clockStepped) > 10*time.Second
	return !broker.fenced || starting
}

// chosenBetween reports whether an epoch in (from, to] began with an unclean election that somebody chose.
func (p *partitionState) chosenBetween(from, to int32) bool {
	return slices.ContainsFunc(p.elections, func(e oracle.Election) bool {
		return e.Chosen && e.Epoch > from && e.Epoch <= to
	})
}

// loss is a record whose loss the oracle has accepted.
type loss struct {
	oracle.Loss
	p *partitionState
}

// factsOf returns what the oracle needs to know about a partition.
func (w *world) factsOf(p *partitionState) *oracle.Partition {
	facts := &oracle.Partition{Elections: p.elections, Tiered: w.tiers(p), Eligible: w.eligible}
	for _, h := range w.hosts {
		facts.Hosts = append(facts.Hosts, h.historyOf(p))
	}
	for _, d := range w.deletions[p.key()] {
		facts.Deletions = append(facts.Deletions, oracle.Deletion{Before: d.before, Sent: d.sent, Applied: !d.applied.IsZero()})
	}
	if w.remote != nil {
		facts.Store = w.remote.factsOf(p)
	}
	return facts
}

func (r *remoteTier) factsOf(p *partitionState) oracle.Store {
	return oracle.Store{Records: r.log(p).records, Outages: r.outages}
}

// judge judges the records that one check finds missing from a partition. One election can lose a thousand records, so
// a judge reads the disks only once. It is valid until world.mu is released.
type judge struct {
	w     *world
	p     *partitionState
	facts *oracle.Partition // nil until a record is missing
}

func (w *world) newJudge(p *partitionState) *judge { return &judge{w: w, p: p} }

// judgeLoss returns nil if a record that was committed in a leader epoch may be lost, and otherwise says why not.
func (j *judge) judgeLoss(s oracle.Sought, committedIn int32) error {
	w := j.w
	if w.mustLoseNothing(j.p) {
		return errors.New("the faults of this seed allow no loss")
	}
	if j.facts == nil {
		j.facts = w.factsOf(j.p)
	}
	accepted, err := j.facts.JudgeLoss(s, committedIn)
	if err != nil {
		return err
	}
	if w.lossless {
		w.coverage.excuse(deletedOnFullDisk) // see mustLoseNothing
	}
	w.coverage.excuse(accepted.Excuse)
	w.coverage.hit("records " + string(accepted.Excuse))
	w.losses = append(w.losses, loss{accepted, j.p})
	return nil
}

// checkReports checks that each accepted loss was reported with its offsets, if the store or a checkpoint showed that
// the record was committed.
func (w *world) checkReports() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	reported := w.lines.reportedRanges()
	facts := map[*partitionState]*oracle.Partition{}
	for _, l := range w.losses {
		if w.coverage.excuseIf(l.p.topic.deleted, lostAndDeleted) ||
			w.coverage.excuseIf(l.Record.Offset < 0, commitLost) {
			continue
		}
		w.coverage.hit(lostRecordsDueForWarning)
		if facts[l.p] == nil {
			facts[l.p] = w.factsOf(l.p)
		}
		witness := facts[l.p].WitnessOf(l.Loss)
		covers := func(r offsetRange) bool { return r.from <= l.Record.Offset && l.Record.Offset < r.to }
		isReported := slices.ContainsFunc(reported[l.p.String()], covers)
		switch {
		case witness != nil && !isReported:
			return fmt.Errorf("%s: record %x at offset %d is lost, and no warning names its offset, although %s", l.p,
				l.Record.ID, l.Record.Offset, witness.Description)
		case witness != nil:
			w.coverage.hit("records: lost, and reported with their offsets")
			// If nodes stopped checkpointing their high watermarks, the check above would pass with hardly any witness.
			if witness.IsCheckpoint {
				w.coverage.hit("records: lost below a checkpointed high watermark, and reported")
			}
		case !isReported:
			w.coverage.excuse(noWitness)
		}
	}
	return nil
}

// checkNoLogWasEmptied checks that no truncation in a lossless scenario has made a replica give up its compacted log. The
// replica copies the records again, so the other checks notice only if it is elected before it has them.
//
// A replica that must truncate inside damaged or missing batches is right to give up its log. Compaction may have relied on a
// transaction marker among them, and the replica cannot tell on which side of the truncation that marker was.
func (w *world) checkNoLogWasEmptied() error {
	damaged, truncatesInDamage := map[string][]offsetRange{}, map[string]bool{}
	for _, attrs := range w.lines.attributesOf(func(one line) bool { return one.text == "" }) {
		replica := attrs["process"] + " " + attrs["topic"] + " " + attrs["partition"]
		// Events omit an offset of 0.
		from, _ := strconv.ParseInt(attrs["from"], 10, 64)
		to, _ := strconv.ParseInt(attrs["to"], 10, 64)
		_, announcesTruncation := attrs["leadersEndOffset"]
		isEmptied := strings.Contains(attrs["cause"], "within the compacted section; the records are kept")
		switch {
		case attrs["reason"] == "segment-damaged":
			damaged[replica] = append(damaged[replica], offsetRange{from, to})
		case attrs["reason"] == "segment-repaired":
			damaged[replica] = slices.DeleteFunc(damaged[replica], func(r offsetRange) bool { return r.from == from })
		case announcesTruncation:
			hasTarget := func(r offsetRange) bool { return r.from < to && to < r.to }
			truncatesInDamage[replica] = slices.ContainsFunc(damaged[replica], hasTarget)
		case isEmptied && truncatesInDamage[replica]:
			w.coverage.excuse(emptiedInDamage)
		case isEmptied:
			return fmt.Errorf("%s-%s: a replica emptied its log although no committed record was lost: %s",
				attrs["topic"], attrs["partition"], attrs["cause"])
		}
	}
	return nil
}

// forgetRecords notes that the remote log no longer has the records at offsets for which gone is true.
func (l *remoteLog) forgetRecords(truncated bool, gone func(offset int64) bool) {
	for offset, versions := range l.records {
		if last := versions[len(versions)-1]; last.Until.IsZero() && gone(offset) {
			last.Until, last.Truncated = time.Now(), truncated
		}
	}
}

// retentionBytes is retention.bytes of the only topic that has retention.
const retentionBytes = 8000

// checkRetention checks that retention has left at least retentionBytes, in the longest log that was ever seen.
func (p *partitionState) checkRetention() error {
	start := p.retainedFrom
	if start == 0 {
		return nil
	}
	// The checker may have missed the last batches of a leader that failed, and those that moved to the store at once.
	const unseenBatches, largestBatch = 2, 140
	retained := unseenBatches * largestBatch
	for offset := start; offset < p.seenEnd && retained < retentionBytes; offset++ {
		gap := slices.IndexFunc(p.gaps, func(gap offsetRange) bool { return gap.from <= offset && offset < gap.to })
		if size, seen := p.sizes[offset]; seen {
			retained += size
		} else if gap >= 0 {
			retained, offset = retained+batchHeader, p.gaps[gap].to-1
		} else {
			retained += largestBatch
		}
	}
	if retained < retentionBytes {
		return fmt.Errorf("retention has moved the log start to %d, which leaves at most %d of %d bytes", start, retained,
			retentionBytes)
	}
	return nil
}

// noteBatch counts a batch's size at its last offset, or remembers a gap.
func (p *partitionState) noteBatch(b *oracle.Batch) {
	if b.IsGap() {
		p.noteGap(b)
		p.seenEnd = max(p.seenEnd, b.Last+1)
		return
	}
	for offset := b.Base; offset < b.Last; offset++ {
		p.sizes[offset] = max(p.sizes[offset], 0) // marks the offset as seen
	}
	p.sizes[b.Last], p.seenEnd = max(p.sizes[b.Last], b.Size), max(p.seenEnd, b.Last+1)
}
