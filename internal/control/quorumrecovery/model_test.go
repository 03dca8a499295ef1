package quorumrecovery

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// modelReplica is a replica in a model of Kafka's replication protocol.
type modelReplica struct {
	// log has the leader epoch of each record. An offset and an epoch identify a record.
	log           []int32
	highWatermark int
	// checkpoint is the high watermark on the disk, or -1 before the first checkpoint.
	checkpoint int
	inSync     bool
	// fetchOffset is the offset of the replica's last fetch that the current leader accepted.
	fetchOffset int
}

// model is a partition without unclean elections or retention. A replica is stopped while no step selects it.
type model struct {
	replicas   [3]modelReplica
	leader     int
	epoch      int32
	epochStart int
	committed  []int32
}

func commonPrefix(a, b []int32) (n int) {
	for n < len(a) && n < len(b) && a[n] == b[n] {
		n++
	}
	return n
}

func hasPrefix(log, prefix []int32) bool { return commonPrefix(log, prefix) == len(prefix) }

// step favours elections that are followed by a few records, because diverging logs need several of those in a row.
func (m *model) step(rng *rand.Rand) {
	id := rng.IntN(len(m.replicas))
	r := &m.replicas[id]
	switch action := rng.IntN(10); {
	case action < 5 && r.inSync:
		m.leader, m.epoch, m.epochStart = id, m.epoch+1, len(r.log)
		for i := range m.replicas {
			m.replicas[i].fetchOffset = 0
		}
		fallthrough
	case id == m.leader:
		for range rng.IntN(3) {
			r.log = append(r.log, m.epoch)
		}
		m.commit()
	case action == 5 || action == 6:
		r.inSync = false
		m.commit()
	default:
		for range 1 + rng.IntN(4) {
			m.fetch(r, rng)
		}
	}
}

func (m *model) fetch(r *modelReplica, rng *rand.Rand) {
	leader := &m.replicas[m.leader]
	if !hasPrefix(leader.log, r.log) {
		// One round of KIP-320: truncate to the end of the leader's latest epoch that is not above the follower's.
		end, _ := slices.BinarySearch(leader.log, r.log[len(r.log)-1]+1)
		if end > 0 {
			own, _ := slices.BinarySearch(r.log, leader.log[end-1]+1)
			end = min(end, own)
		}
		r.log = r.log[:end]
		return
	}
	r.fetchOffset = len(r.log)
	r.inSync = r.inSync || r.fetchOffset >= max(leader.highWatermark, m.epochStart)
	m.commit()
	if n := rng.IntN(5); n > 0 { // otherwise the response is lost
		r.log = append(r.log, leader.log[len(r.log):min(len(r.log)+n, len(leader.log))]...)
		r.highWatermark = max(r.highWatermark, min(leader.highWatermark, len(r.log)))
	}
}

func (m *model) commit() {
	leader := &m.replicas[m.leader]
	end := len(leader.log)
	for i := range m.replicas {
		if r := &m.replicas[i]; r.inSync && r != leader {
			end = min(end, r.fetchOffset)
		}
	}
	leader.highWatermark = max(leader.highWatermark, end)
	if end > len(m.committed) {
		m.committed = append(m.committed, leader.log[len(m.committed):end]...)
	}
}

// report returns what log.TailReader finds on the replica's disk.
func (r *modelReplica) report() Replica {
	out := Replica{EndOffset: int64(len(r.log)), LastEpoch: -1, CommittedEpoch: -1}
	out.HighWatermark = int64(max(r.checkpoint, 0))
	for offset, e := range r.log {
		if offset < r.checkpoint {
			out.CommittedEpoch = e
		} else if r.checkpoint >= 0 && e != out.LastEpoch {
			out.Uncommitted = append(out.Uncommitted, leaderepoch.Entry{Epoch: e, StartOffset: int64(offset)})
		}
		out.LastEpoch = e
	}
	return out
}

// check returns the guarantee of docs/design/quorum-recovery.md that a recovery from found violates, or "". It also
// reports whether the leader lacks committed records.
func (m *model) check(found []located, order []int32) (violation string, incomplete bool) {
	best := mostComplete(found, order)
	leader, named := &m.replicas[best.broker], undecided(found, best)
	complete := func(id int32) bool { return hasPrefix(m.replicas[id].log, m.committed) }
	if !complete(best.broker) && !slices.ContainsFunc(named, complete) {
		return "neither the leader nor a broker in the warning has all committed records", true
	}
	if leader.checkpoint < 0 {
		return "", !complete(best.broker)
	}
	for _, l := range found {
		r := &m.replicas[l.broker]
		if !hasPrefix(leader.log, r.log[:l.HighWatermark]) {
			return "the leader lacks records below a reported high watermark", true
		}
		if slices.Contains(named, l.broker) && hasPrefix(leader.log, r.log) {
			return "the warning names a broker whose records the leader has", false
		}
	}
	return "", !complete(best.broker)
}

func TestRandomHistoriesKeepCommittedRecordsOrWarn(t *testing.T) {
	var m model
	var found []located
	var warned int
	source := rand.NewPCG(0, 0)
	rng := rand.New(source)
	for seed := range uint64(100_000) {
		source.Seed(seed, 19)
		m = model{committed: m.committed[:0], replicas: m.replicas}
		for i, r := range m.replicas {
			m.replicas[i] = modelReplica{log: r.log[:0], inSync: true}
		}
		for range 4 + rng.IntN(24) {
			m.step(rng)
		}
		var all [3]located
		for i := range all {
			r := &m.replicas[i]
			r.checkpoint = min(rng.IntN(2*r.highWatermark+4)-1, r.highWatermark) // missing, lagging or current
			all[i] = located{r.report(), int32(i)}
		}
		for lost := -1; lost < len(all); lost++ { // a single report leaves no choice
			found = append(found[:0], all[:]...)
			found = slices.DeleteFunc(found, func(l located) bool { return int(l.broker) == lost })
			if !slices.ContainsFunc(found, func(l located) bool { return m.replicas[l.broker].inSync }) {
				continue
			}
			violation, incomplete := m.check(found, []int32{0, 1, 2})
			if violation != "" {
				t.Fatalf("seed %d, broker %d lost: %s\n%+v", seed, lost, violation, m)
			}
			if incomplete {
				warned++
			}
		}
	}
	if warned == 0 {
		t.Error("no history needed the warning, so the model does not reach diverging logs")
	}
	t.Logf("the leader lacked committed records, with a warning, in %d recoveries", warned)
}
