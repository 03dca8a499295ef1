package cluster

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/test/sim/oracle"
)

// decisions is the cluster state replayed from the committed metadata log.
type decisions struct {
	w      *world
	next   int64 // the offset to be read next
	places map[place]int64
	topics map[kafka.UUID]*topicState
	names  map[string]*topicState
	alive  map[int32]*brokerState
	// caughtUp is when follow last had every record that an active controller had committed.
	caughtUp time.Time
	// written is when a controller wrote the record that is being replayed, by its own clock.
	written time.Time
	// reassigned is when the replicas of a partition last changed.
	reassigned time.Time
	ended      bool // a disaster has begun, so the metadata log may no longer be the same one
}

// place is a segment of one controller's metadata log. decisions.places has the number of its bytes that were read.
type place struct {
	host  int
	wiped time.Time // a disk that was replaced or put back has other files under the same names
	file  string
}

type brokerState struct {
	epoch  int64
	fenced bool
	dirs   []kafka.UUID
	since  time.Time // when this incarnation's registration was replayed
	// written is when that registration was written. A controller without a majority can commit it much later.
	written time.Time
}

type topicState struct {
	id         kafka.UUID
	name       string
	kind       *topicKind
	minISR     int
	unclean    bool // unclean.leader.election.enable
	deleted    bool
	undeleted  time.Time // when its latest undelete was replayed, or zero
	partitions map[int32]*partitionState
}

// partitionState is a partition's state in the metadata log.
type partitionState struct {
	topic                         *topicState
	id                            int32
	replicas, isr, elr, lastKnown []int32
	adding, removing              []int32
	leader, leaderEpoch           int32
	recovering                    bool
	placement                     metadata.Placement
	// joined has, for each replica, the start of the incarnation that last joined the ISR.
	joined map[int32]time.Time
	// uncleanIn are the leader epochs that began with an unclean election, or with a comparison of logs that had all
	// lost data. The log start offset may move back then. They do not excuse the loss of a record.
	uncleanIn []int32
	leaders   map[int32]int32 // by leader epoch
	aborted   []uint64        // ids of the records that some replica has had an abort marker for
	evidence  []evidence
	lost      []evidence // what the oracle has accepted as lost
	gaps      []offsetRange
	frontier  *evidence    // highest record acknowledged or consumed
	dirs      []kafka.UUID // of the replicas
	elections []oracle.Election

	// These are for checkRetention: the highest log start offset and end offset seen, and the bytes at each offset.
	retainedFrom, seenEnd int64
	sizes                 map[int64]int
}

func (p *partitionState) String() string { return fmt.Sprintf("%s-%d", p.topic.name, p.id) }

func (p *partitionState) key() topicPartition { return topicPartition{p.topic.name, p.id} }

func newDecisions(w *world) *decisions {
	return &decisions{
		w: w, places: map[place]int64{}, topics: map[kafka.UUID]*topicState{}, names: map[string]*topicState{},
		alive: map[int32]*brokerState{},
	}
}

// follow replays the new records that any controller knows to be committed.
func (d *decisions) follow() error {
	if d.ended {
		return nil
	}
	defer d.noteCaughtUp()
	for _, h := range d.w.hosts[:d.w.controllers] {
		n := h.node()
		if n == nil || n.Quorum() == nil || n.Quorum().Status().HighWatermark <= d.next {
			continue
		}
		h.mu.Lock()
		disks, wiped := h.disks, h.wiped
		h.mu.Unlock()
		const dir = "/meta/__cluster_metadata-0/"
		entries, _ := disks.ReadDir(dir) // a missing directory has no records
		for _, e := range entries {
			if !strings.HasSuffix(e.Name(), ".log") {
				continue
			}
			if err := d.read(disks, place{h.id, wiped, dir + e.Name()}, n.Quorum().Status().HighWatermark); err != nil {
				return err
			}
		}
	}
	return nil
}

// noteCaughtUp advances caughtUp, unless committed records may be missing because no controller is active.
func (d *decisions) noteCaughtUp() {
	for _, h := range d.w.hosts[:d.w.controllers] {
		if n := h.node(); n != nil && n.Quorum() != nil {
			if s := n.Quorum().Status(); s.Active && s.HighWatermark == d.next {
				d.caughtUp = time.Now()
			}
		}
	}
}

func (d *decisions) read(disks *vfs.Mem, from place, end int64) error {
	f, err := disks.OpenFile(from.file, 0, 0)
	if err != nil {
		return nil // replaced by a snapshot meanwhile
	}
	defer f.Close()
	size, err := f.Size()
	if err != nil {
		return err
	}
	at := d.places[from]
	raw := make([]byte, max(0, size-at))
	if n, _ := f.ReadAt(raw, at); n < len(raw) {
		raw = raw[:n]
	}
	err = oracle.ReadBatches(raw, false, func(b *oracle.Batch) error {
		if b.Last >= end || b.Base > d.next { // a log that starts at a snapshot may not reach back far enough
			return errEnough
		}
		d.places[from] += int64(b.Size)
		if b.Base < d.next {
			return nil
		}
		d.next, d.written = b.Last+1, time.UnixMilli(b.MaxTimestamp)
		if b.Control {
			return nil
		}
		for _, r := range b.Records {
			rec, _, err := metadata.DecodeRecord(r.Value)
			if err != nil {
				return fmt.Errorf("metadata record at offset %d: %w", r.Offset, err)
			}
			if err := d.take(r.Offset, rec); err != nil {
				return fmt.Errorf("metadata record at offset %d: %w", r.Offset, err)
			}
		}
		return nil
	})
	if errors.Is(err, errEnough) {
		return nil
	}
	return err
}

func (d *decisions) take(offset int64, rec metadata.Record) error {
	switch r := rec.(type) {
	case *metadata.RegisterBrokerRecord:
		d.alive[r.BrokerID] = &brokerState{
			epoch: r.BrokerEpoch, fenced: r.Fenced, dirs: r.LogDirs, since: time.Now(), written: d.written,
		}
	case *metadata.UnregisterBrokerRecord:
		delete(d.alive, r.BrokerID)
	case *metadata.BrokerRegistrationChangeRecord:
		if b := d.alive[r.BrokerID]; b != nil && r.Fenced != 0 {
			b.fenced = r.Fenced > 0
		}
	case *metadata.TopicRecord:
		if d.names[r.Name] != nil && !d.names[r.Name].deleted {
			return fmt.Errorf("topic %s exists", r.Name)
		}
		if t := d.topics[r.TopicID]; t != nil {
			d.w.coverage.hit("admin: topic undeleted")
			d.w.lines.logf("%s is undeleted", t.name)
			t.deleted, t.undeleted = false, time.Now()
			d.names[r.Name] = t
			return nil
		}
		t := &topicState{id: r.TopicID, name: r.Name, kind: d.w.kindOf(r.Name), partitions: map[int32]*partitionState{}}
		d.topics[r.TopicID], d.names[r.Name] = t, t
	case *metadata.ConfigRecord:
		t := d.names[r.ResourceName]
		if t != nil && r.Name == "min.insync.replicas" {
			t.minISR, _ = strconv.Atoi(*r.Value)
		}
		if t != nil && r.Name == "unclean.leader.election.enable" {
			t.unclean = *r.Value == "true"
		}
		if t != nil && len(t.partitions) > 0 {
			d.w.coverage.hit("admin: topic setting changed")
		}
	case *metadata.RemoveTopicRecord:
		if t := d.topics[r.TopicID]; t != nil {
			t.deleted = true
		}
	case *metadata.PartitionRecord:
		t := d.topics[r.TopicID]
		if t == nil {
			return fmt.Errorf("partition %d of no topic", r.PartitionID)
		}
		p := t.partitions[r.PartitionID]
		if p == nil {
			p = &partitionState{topic: t, id: r.PartitionID, leaders: map[int32]int32{}, leaderEpoch: -1}
			p.joined, p.sizes = map[int32]time.Time{}, map[int64]int{}
			t.partitions[r.PartitionID] = p
		}
		if r.LeaderEpoch <= p.leaderEpoch {
			return fmt.Errorf("P3: %s is undeleted in leader epoch %d, after %d", p, r.LeaderEpoch, p.leaderEpoch)
		}
		p.replicas, p.isr, p.elr, p.lastKnown = r.Replicas, r.ISR, r.EligibleLeaderReplicas, r.LastKnownELR
		d.noteJoins(p, nil)
		p.adding, p.removing, p.dirs = r.AddingReplicas, r.RemovingReplicas, r.Directories
		return d.led(p, r.Leader, r.LeaderEpoch, r.LeaderRecoveryState == 1)
	case *metadata.PartitionChangeRecord:
		t := d.topics[r.TopicID]
		if t == nil || t.partitions[r.PartitionID] == nil {
			return fmt.Errorf("change of partition %d of no topic", r.PartitionID)
		}
		return d.change(t.partitions[r.PartitionID], r)
	case *metadata.ClearELRRecord:
		for _, t := range d.topics {
			if r.TopicName != "" && t.name != r.TopicName {
				continue
			}
			for _, p := range t.partitions {
				p.elr, p.lastKnown = nil, nil
			}
		}
	}
	return nil
}

func (d *decisions) led(p *partitionState, leader, epoch int32, recovering bool) error {
	if other, ok := p.leaders[epoch]; ok && other != leader {
		return fmt.Errorf("P3: %s has leaders %d and %d in epoch %d", p, other, leader, epoch)
	}
	p.leaders[epoch] = leader
	p.leader, p.leaderEpoch, p.recovering = leader, epoch, recovering
	return nil
}

func (d *decisions) change(p *partitionState, r *metadata.PartitionChangeRecord) error {
	was := *p
	if r.ISR != nil {
		p.isr = r.ISR
	}
	if r.Replicas != nil {
		p.replicas = r.Replicas
	}
	if r.Directories != nil {
		p.dirs = r.Directories
	}
	if r.AddingReplicas != nil {
		p.adding = r.AddingReplicas
	}
	if r.RemovingReplicas != nil {
		p.removing = r.RemovingReplicas
	}
	if r.EligibleLeaderReplicas != nil {
		p.elr = r.EligibleLeaderReplicas
	}
	if r.LastKnownELR != nil {
		p.lastKnown = r.LastKnownELR
	}
	recovering := p.recovering
	if r.LeaderRecoveryState >= 0 {
		recovering = r.LeaderRecoveryState == 1
	}
	if !slices.Equal(was.isr, p.isr) {
		d.w.coverage.hit("ISR changes")
	}
	if r.Leader != -2 {
		outside := !slices.Contains(was.isr, r.Leader) && !slices.Contains(was.elr, r.Leader)
		if r.Leader >= 0 {
			d.w.coverage.hit("elections")
			d.noteElection(&was, p, r.Leader, recovering && outside)
		}
		if r.Leader >= 0 && outside {
			switch {
			// The election that gives up a damaged replica is unclean by name. It must still lose no record.
			case recovering && d.w.mustLoseNothing(p) && !d.w.uncleanRequested(p):
				return fmt.Errorf("%s: broker %d is elected uncleanly, although nothing was lost", p, r.Leader)
			case recovering:
				d.w.coverage.hit("elections: unclean")
				d.w.coverage.excuseIf(d.w.lossless, electedWithoutLoss)
				p.uncleanIn = append(p.uncleanIn, p.leaderEpoch+1)
			case len(was.isr) == 0 && len(was.lastKnown) > 0:
				if len(was.elr) > 0 && d.w.hosts[was.elr[0]-1].now() == nil {
					d.w.coverage.hit("elections: by logs, while an eligible replica is down")
				}
				if !slices.ContainsFunc(slices.Concat(was.elr, was.lastKnown), func(id int32) bool {
					return !d.w.hosts[id-1].lost(p.topic.kind != nil && p.topic.kind.flush).After(p.joined[id])
				}) {
					p.uncleanIn = append(p.uncleanIn, p.leaderEpoch+1)
				}
			case len(was.adding) == 0 && len(was.removing) == 0:
				return fmt.Errorf(
					"%s: broker %d is elected as if cleanly, and is neither in the ISR %v nor in the ELR %v", p,
					r.Leader, was.isr, was.elr)
			}
		}
		if err := d.led(p, r.Leader, p.leaderEpoch+1, recovering); err != nil {
			return err
		}
	}
	p.recovering = recovering
	if err := d.balanced(&was, p, r); err != nil {
		return err
	}
	d.noteJoins(p, was.isr)
	d.w.coverage.decided(&was, p, r.Leader != -2)
	for _, id := range p.elr {
		if slices.Contains(p.isr, id) {
			return fmt.Errorf("%s: broker %d is in the ISR %v and in the ELR %v", p, id, p.isr, p.elr)
		}
	}
	return nil
}

func (d *decisions) noteJoins(p *partitionState, oldISR []int32) {
	for _, id := range p.isr {
		if !slices.Contains(oldISR, id) {
			p.joined[id] = d.alive[id].since
		}
	}
}

// directoryGone reports whether a broker has registered without the directory that its replica of p was in.
func (d *decisions) directoryGone(p *partitionState, broker int32) bool {
	i := slices.Index(p.replicas, broker)
	return i >= 0 && !slices.Contains(d.alive[broker].dirs, p.dirs[i])
}

// uncleanBetween reports whether an epoch in (from, to] began with an unclean election.
func (p *partitionState) uncleanBetween(from, to int32) bool {
	for _, e := range p.uncleanIn {
		if e > from && e <= to {
			return true
		}
	}
	return false
}
