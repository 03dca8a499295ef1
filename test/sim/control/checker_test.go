package control

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"sort"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/log"
)

// batch is a committed metadata batch and the resulting image.
type batch struct {
	raw   record.Batch
	image *metadata.Image
}

// checker holds the reference log: each metadata batch as seen on the first controller to commit it.
type checker struct {
	w     *world
	truth []batch
	end   int64
	image *metadata.Image
	// first and leaders hold the first committed offset and the leader of each epoch.
	first   map[int32]int64
	leaders map[int32]int32
	// leads holds the leader by partition and epoch.
	leads map[lead]int32
	// claims are checked at the end of the step. late holds those of exited processes until the reference log reaches
	// them.
	claims, late []claim
	voters       []metadata.VotersEntry // as of the last change that was committed
	blocks       map[int64]bool         // starts of blocks of producer ids that were given out
	brokerEpochs map[int64]kafka.UUID   // the incarnation that got each
	topicIDs     map[kafka.UUID]bool
	looks        int
}

// claim is a check deferred until the reference log reaches an offset.
type claim struct {
	end   int64
	check func()
}

type lead struct {
	topic     kafka.UUID
	partition int32
	epoch     int32
}

func newChecker(w *world) *checker {
	return &checker{w: w, image: metadata.EmptyImage(), first: map[int32]int64{}, leaders: map[int32]int32{},
		leads: map[lead]int32{}, blocks: map[int64]bool{},
		brokerEpochs: map[int64]kafka.UUID{}, topicIDs: map[kafka.UUID]bool{}}
}

// after checks a controller after its step.
func (k *checker) after(s *server) {
	st := s.core.Status()
	if st.Leading {
		if other, ok := k.leaders[st.LeaderEpoch]; ok && other != s.id {
			k.w.fail("controllers %d and %d both lead in epoch %d", other, s.id, st.LeaderEpoch)
		}
		k.leaders[st.LeaderEpoch] = s.id
		if s.term != st.LeaderEpoch {
			k.w.count("elections")
			k.w.note("controller %d leads in epoch %d", s.id, st.LeaderEpoch)
			// Votes may arrive after a later epoch has a leader, whose commits this one cannot have; it commits
			// nothing.
			if st.LeaderEpoch == slices.Max(slices.Collect(maps.Keys(k.leaders))) {
				k.complete(s)
			}
		}
		s.term = st.LeaderEpoch
	}
	if st.HighWatermark > s.seen {
		k.committed(s, st.HighWatermark)
	}
	claims := k.claims
	k.claims = nil
	for _, c := range claims {
		c.check()
	}
	k.late = slices.DeleteFunc(k.late, func(c claim) bool {
		if c.end <= k.end {
			c.check()
		}
		return c.end <= k.end
	})
}

// ended handles a process that exited mid-step, whose commits may not have been observed yet.
func (k *checker) ended() {
	k.late = append(k.late, k.claims...)
	k.claims = nil
}

// committed compares a controller's committed log with the reference log and extends the latter.
func (k *checker) committed(s *server, highWatermark int64) {
	view := s.core.Log().View()
	defer view.Release()
	if view.LogStartOffset > s.seen || s.seen < 0 {
		// The controller just started or installed a snapshot.
		s.seen = view.LogStartOffset
		k.sameImage(fmt.Sprintf("controller %d", s.id), s.core.Committed())
	}
	err := batches(view, s.seen, highWatermark, func(b record.Batch) {
		k.take(s, b)
	})
	if err != nil {
		k.w.fail("controller %d: %v", s.id, err)
		return
	}
	s.seen = highWatermark
	k.looks++
	if k.looks%500 == 0 {
		k.sameImage(fmt.Sprintf("controller %d", s.id), s.core.Committed())
	}
}

// take processes one committed batch.
func (k *checker) take(s *server, b record.Batch) {
	if b.BaseOffset() < k.end {
		if i, ok := k.find(b.BaseOffset()); !ok || !bytes.Equal(k.truth[i].raw, b) {
			k.w.fail("controller %d has committed another batch at offset %d, of epoch %d", s.id, b.BaseOffset(),
				b.PartitionLeaderEpoch())
		}
		return
	}
	if b.BaseOffset() != k.end {
		k.w.fail("controller %d has committed a batch at offset %d, the truth ends at %d", s.id, b.BaseOffset(), k.end)
		return
	}
	b = b.Clone()
	before, delta := k.image, metadata.NewDelta(k.image)
	if b.IsControl() {
		k.control(b)
	} else {
		offset := b.BaseOffset()
		for value := range values(b) {
			rec, _, err := metadata.DecodeRecord(value)
			if err == nil {
				err = delta.Replay(rec, offset)
			}
			if err != nil {
				k.w.fail("the record at offset %d: %v", offset, err)
				return
			}
			k.unique(rec)
			offset++
		}
	}
	k.image = delta.Apply(b.LastOffset(), b.PartitionLeaderEpoch())
	k.truth, k.end = append(k.truth, batch{b, k.image}), b.NextOffset()
	if _, ok := k.first[b.PartitionLeaderEpoch()]; !ok {
		k.first[b.PartitionLeaderEpoch()] = b.BaseOffset()
	}
	k.w.mark("committed", b.BaseOffset(), int64(b.PartitionLeaderEpoch()), int64(b.CRC()))
	k.w.counts["batches committed"]++
	k.cluster(before, k.image, delta)
}

// unique checks that broker epochs and topic IDs are never reused.
func (k *checker) unique(rec metadata.Record) {
	switch r := rec.(type) {
	case *metadata.RegisterBrokerRecord:
		if other, ok := k.brokerEpochs[r.BrokerEpoch]; ok && other != r.IncarnationID {
			k.w.fail("broker epoch %d is given to incarnations %s and %s", r.BrokerEpoch, other, r.IncarnationID)
		}
		k.brokerEpochs[r.BrokerEpoch] = r.IncarnationID
	case *metadata.TopicRecord:
		if k.topicIDs[r.TopicID] {
			k.w.fail("topic id %s is given again, to %s", r.TopicID, r.Name)
		}
		k.topicIDs[r.TopicID] = true
	}
}

// control follows changes of the voters.
func (k *checker) control(b record.Batch) {
	it := record.NewRecordIterator(b, record.Limits{})
	defer it.Close()
	for it.Next() {
		kind, err := record.ParseControlKey(it.Record().Key)
		if err != nil || kind != record.KRaftVoters {
			continue
		}
		rec, err := metadata.DecodeControl(kind, it.Record().Value)
		if err != nil {
			k.w.fail("voters at offset %d: %v", b.BaseOffset(), err)
			return
		}
		before := len(k.voters)
		if before == 0 {
			before = len(k.w.static)
		}
		k.voters = rec.(*metadata.Voters).Voters
		for _, v := range k.voters {
			switch s := k.w.servers[v.VoterID]; {
			case v.VoterDirectoryID == duplicateDirectory:
				k.w.fail("a second process with node id %d displaced the live voter", v.VoterID)
			case len(k.voters) == before && !s.once[v.VoterDirectoryID]:
				s.once[v.VoterDirectoryID], s.readyAt = true, -1
				k.w.count("voters replaced automatically")
			}
		}
		k.w.count("voter changes")
		k.w.note("%d voters from offset %d on", len(k.voters), b.BaseOffset())
	}
}

// cluster checks the metadata invariants after a batch.
func (k *checker) cluster(before, after *metadata.Image, delta *metadata.Delta) {
	for id, change := range delta.Topics {
		topic, ok := after.TopicByID(id)
		if !ok {
			continue
		}
		for number := range change.Partitions {
			p, ok := topic.Partition(number)
			if !ok {
				continue
			}
			k.oneLeader(id, p)
			broker, known := after.Broker(p.Leader)
			if p.Leader != metadata.NoLeader && (!known || broker.Fenced || !slices.Contains(p.ISR, p.Leader)) {
				k.w.fail("%s-%d is led by %d, which is fenced, unknown or not in sync (%v)", topic.Name, number,
					p.Leader, p.ISR)
			}
			old, ok := before.TopicByID(id)
			if !ok {
				continue
			}
			was, ok := old.Partition(number)
			if !ok {
				continue
			}
			if p.LeaderEpoch < was.LeaderEpoch || p.PartitionEpoch <= was.PartitionEpoch ||
				(p.Leader != was.Leader && p.LeaderEpoch == was.LeaderEpoch) {
				k.w.fail("%s-%d: epochs %d/%d with leader %d follow %d/%d with leader %d", topic.Name, number,
					p.LeaderEpoch, p.PartitionEpoch, p.Leader, was.LeaderEpoch, was.PartitionEpoch, was.Leader)
			}
			// An AlterPartition that completes a reassignment can add a replica to the ISR and elect it in one change.
			clean := was.Reassigning() || len(p.Replicas) == 1 || p.Leader == was.Leader ||
				slices.Contains(was.ISR, p.Leader) || slices.Contains(was.ELR, p.Leader)
			if p.Leader != metadata.NoLeader && !clean && p.RecoveryState != metadata.Recovering {
				k.electedByLog(after, topic, was, p.Leader)
			}
		}
	}
	for id := range delta.Brokers {
		if b, ok := after.Broker(id); ok && !b.Fenced {
			continue
		}
		for _, topic := range after.Topics().All() {
			for _, p := range topic.Partitions().All() {
				if p.Leader == id {
					k.w.fail("%s-%d is led by %d, which is fenced or gone", topic.Name, p.ID, id)
				}
			}
		}
	}
}

// oneLeader checks that a partition has one leader per epoch (P3).
func (k *checker) oneLeader(topic kafka.UUID, p *metadata.Partition) {
	at := lead{topic, p.ID, p.LeaderEpoch}
	if other, ok := k.leads[at]; ok && other != p.Leader {
		k.w.fail("P3: %s-%d is led by %d and by %d in epoch %d", topic, p.ID, other, p.Leader, p.LeaderEpoch)
	}
	k.leads[at] = p.Leader
}

// complete checks that a new leader has every committed record.
func (k *checker) complete(s *server) {
	view := s.core.Log().View()
	defer view.Release()
	if view.EndOffset < k.end {
		k.w.fail("controller %d leads with a log that ends at %d, up to %d is committed", s.id, view.EndOffset, k.end)
		return
	}
	err := batches(view, view.LogStartOffset, k.end, func(b record.Batch) { k.take(s, b) })
	if err != nil {
		k.w.fail("controller %d: %v", s.id, err)
	}
}

// find returns the batch that begins at an offset.
func (k *checker) find(offset int64) (int, bool) {
	i := sort.Search(len(k.truth), func(i int) bool { return k.truth[i].raw.BaseOffset() >= offset })
	return i, i < len(k.truth) && k.truth[i].raw.BaseOffset() == offset
}

// imageAt returns the image before end, or nil if end is not a committed batch boundary.
func (k *checker) imageAt(end int64) *metadata.Image {
	if end == 0 {
		return metadata.EmptyImage()
	}
	i := sort.Search(len(k.truth), func(i int) bool { return k.truth[i].raw.NextOffset() >= end })
	if i == len(k.truth) || k.truth[i].raw.NextOffset() != end {
		return nil
	}
	return k.truth[i].image
}

// sameImage checks an image against the reference log at its offset.
func (k *checker) sameImage(whose string, img *metadata.Image) {
	want := k.imageAt(img.Offset() + 1)
	if img.Offset() >= k.end {
		return // ahead of the reference log; compared later
	}
	if want == nil {
		k.w.fail("the image of %s ends at offset %d, in the middle of a batch", whose, img.Offset())
		return
	}
	if want.InTransaction() {
		return // the published image is older
	}
	a, err1 := img.Encoded()
	b, err2 := want.Encoded()
	if err1 != nil || err2 != nil || !slices.EqualFunc(a, b, bytes.Equal) {
		k.w.fail("the image of %s at offset %d is not what the log up to there comes to (%d records, %d; %v, %v)",
			whose, img.Offset(), len(a), len(b), err1, err2)
	}
}

// batches walks the batches of a view between two offsets.
func batches(view *log.View, from, to int64, f func(record.Batch)) error {
	for from < to {
		data, err := view.Read(from, to, 1<<20, true)
		if err != nil {
			return err
		}
		raw := make([]byte, data.Length)
		if data.Length > 0 {
			if n, err := data.File.ReadAt(raw, data.Position); n < len(raw) {
				return err
			}
		}
		start := from
		for b := range split(raw) {
			if b.NextOffset() <= from || b.BaseOffset() >= to {
				continue
			}
			if b.BaseOffset() != from {
				return fmt.Errorf("a batch at offset %d where %d was expected", b.BaseOffset(), from)
			}
			from = b.NextOffset()
			f(b)
		}
		if from == start {
			return fmt.Errorf("no batch at offset %d", from)
		}
	}
	return nil
}

// split yields the whole batches in bytes.
func split(raw []byte) func(func(record.Batch) bool) {
	return func(yield func(record.Batch) bool) {
		for len(raw) >= record.HeaderSize {
			size := record.Batch(raw).Length()
			if size < record.HeaderSize || size > len(raw) {
				return
			}
			if !yield(record.Batch(raw[:size:size])) {
				return
			}
			raw = raw[size:]
		}
	}
}

// values yields the values of a batch's records.
func values(b record.Batch) func(func([]byte) bool) {
	return func(yield func([]byte) bool) {
		it := record.NewRecordIterator(b, record.Limits{})
		defer it.Close()
		for it.Next() {
			if !yield(it.Record().Value) {
				return
			}
		}
	}
}
