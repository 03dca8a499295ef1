package control

import (
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/metadata"
)

const operator int32 = 300 // node ID of the client that changes voters

// repeat calls do at random intervals until faults end.
func (w *world) repeat(low, high time.Duration, do func()) {
	var again func()
	again = func() {
		if w.calm {
			return
		}
		do()
		w.after(w.between(low, high), again)
	}
	w.after(w.between(low, high), again)
}

// trouble schedules all kinds of faults.
func (w *world) trouble() {
	w.repeat(4*time.Second, 16*time.Second, w.troubleServer)
	w.repeat(5*time.Second, 14*time.Second, w.partition)
	w.repeat(2*time.Second, 7*time.Second, w.troubleBroker)
	w.repeat(5*time.Second, 20*time.Second, func() {
		w.net.loss, w.net.twice, w.net.slow = w.rng.Float64()*6, w.rng.Float64()*8, w.rng.Float64()*15
		if w.chance(30) {
			w.net.loss, w.net.twice, w.net.slow = 0, 0, 0
		}
	})
	w.repeat(20*time.Second, 60*time.Second, func() {
		// Falsely report a live voter as dead.
		s, gone := w.server(), w.server()
		s.post(func() error { return s.core.VoterGone(gone.voter()) })
	})
	w.repeat(3*time.Second, 12*time.Second, w.changeVoters)
	w.repeat(15*time.Second, 45*time.Second, w.jumpClock)
}

// jumpClock moves a controller's clock backward, or forward past every session timeout.
func (w *world) jumpClock() {
	s, by := w.victim(), w.between(0, 30*time.Second)-8*time.Second
	w.count("clock jumps")
	w.note("the clock of controller %d jumps by %v", s.id, by)
	s.shown += by
	s.sleep()
}

func (w *world) server() *server { return w.servers[pick(w.loop, w.serverIDs)] }

// active returns the active controller with the highest epoch, or nil.
func (w *world) active() *server {
	var found *server
	for _, id := range w.serverIDs {
		if s := w.servers[id]; s.up && s.core != nil && s.core.Status().Active &&
			(found == nil || s.core.Status().LeaderEpoch > found.core.Status().LeaderEpoch) {
			found = s
		}
	}
	return found
}

// victim returns the active controller, or any.
func (w *world) victim() *server {
	if a := w.active(); a != nil && w.chance(40) {
		return a
	}
	return w.server()
}

func (w *world) troubleServer() {
	s := w.victim()
	if !s.up {
		return
	}
	switch n := w.rng.IntN(100); {
	case n < 30:
		s.crash(pick(w.loop, []vfs.Loss{vfs.LoseNothing, vfs.LoseUnsynced, vfs.LoseSome}))
	case n < 55:
		s.crashIn = 1 + w.rng.IntN(40)
	case n < 63:
		s.failIn = 1 + w.rng.IntN(40)
	case n < 70:
		s.stop()
	case n < 85:
		w.count("pauses")
		w.note("controller %d stands still", s.id)
		s.busyUntil = max(s.busyUntil, w.now+w.between(100*time.Millisecond, 5*time.Second))
	default:
		w.count("slow disks")
		s.slow = w.between(5*time.Millisecond, 150*time.Millisecond)
		incarnation := s.incarnation
		w.after(w.between(2*time.Second, 12*time.Second), func() {
			if s.incarnation == incarnation {
				s.slow = 0
			}
		})
	}
}

// partition cuts one node off from some others, in one direction or both, for a while.
func (w *world) partition() {
	w.count("partitions")
	lonely := w.victim().id
	if w.chance(20) {
		lonely = pick(w.loop, w.brokers).id
	}
	deaf, mute := w.chance(75), w.chance(75)
	if !deaf && !mute {
		deaf, mute = true, true
	}
	few, among := w.chance(40), w.chance(30) // only some; only among controllers
	var made [][2]int32
	cut := func(from, to int32) {
		made = append(made, [2]int32{from, to})
		w.net.cut[[2]int32{from, to}] = true
	}
	for _, id := range w.everybody {
		if id == lonely || (few && w.chance(50)) || (among && w.servers[id] == nil) {
			continue
		}
		if deaf {
			cut(id, lonely)
		}
		if mute {
			cut(lonely, id)
		}
	}
	w.note("node %d is cut off: deaf %v, mute %v, %d ways", lonely, deaf, mute, len(made))
	w.after(w.between(300*time.Millisecond, 7*time.Second), func() {
		for _, way := range made {
			delete(w.net.cut, way)
		}
	})
}

func (w *world) troubleBroker() {
	b := pick(w.loop, w.brokers)
	switch n := w.rng.IntN(100); {
	case !b.up:
	case n < 55:
		b.crash(false)
	case n < 90:
		b.leaving = true
	default:
		if len(b.dirs) > 1 && len(b.offline) == 0 {
			w.count("failed log directories")
			b.offline = []kafka.UUID{b.dirs[0]}
		}
	}
}

// wiped reports whether a voter's disk is gone.
func (w *world) wiped(v quorum.Voter) bool {
	s := w.servers[v.VoterID]
	return s.dir != v.VoterDirectoryID || s.emptied
}

// changeVoters replaces a wiped voter, adds or removes a voter, or wipes a disk.
func (w *world) changeVoters() {
	active, voters := w.active(), w.check.voters
	if active == nil || w.changing {
		return
	}
	if voters == nil {
		voters = active.core.Status().Voters
	}
	votes := map[int32]kafka.UUID{}
	gone := -1
	for i, v := range voters {
		votes[v.VoterID] = v.VoterDirectoryID
		w.servers[v.VoterID].once[v.VoterDirectoryID] = true
		if w.wiped(v) {
			gone = i
		}
	}
	for _, v := range voters {
		if s := w.servers[v.VoterID]; !s.ready() || (w.wiped(v) && !s.manual) {
			return
		}
	}
	if gone >= 0 {
		w.change(active, func(c *quorum.Core, done func(error)) {
			c.RemoveVoter(voters[gone].VoterID, voters[gone].VoterDirectoryID, done)
		})
		return
	}
	var candidates []*server
	for _, id := range w.serverIDs {
		s := w.servers[id]
		if _, is := votes[id]; is || !s.up || s.core == nil {
			continue
		}
		if s.once[s.dir] {
			s.wipe()
			return
		}
		candidates = append(candidates, s)
	}
	switch {
	case len(candidates) > 0 && (len(voters) < 3 || w.chance(60)):
		s := pick(w.loop, candidates)
		v := s.voter()
		s.once[s.dir] = true
		w.change(active, func(c *quorum.Core, done func(error)) { c.AddVoter(v, done) })
	case len(voters) > 3 && w.chance(60):
		v := pick(w.loop, voters)
		w.change(active, func(c *quorum.Core, done func(error)) { c.RemoveVoter(v.VoterID, v.VoterDirectoryID, done) })
	case len(voters) >= 3:
		w.servers[pick(w.loop, voters).VoterID].wipe()
	}
}

func (w *world) change(s *server, do func(c *quorum.Core, done func(error))) {
	w.changing = true
	w.net.call(operator, s.id, 10*time.Second, func(answer func(any)) {
		s.post(func() error {
			do(s.core, func(err error) { answer(err) })
			return nil
		})
	}, func(answer any, ok bool) {
		w.changing = false
		if err, failed := answer.(error); ok && failed {
			w.note("the voters are not changed: %v", err)
		}
	})
}

// lastOfTheListed reports whether all other nodes in controller.quorum.voters have empty disks. Wiping this one too
// would look like a first start. A real operator updates the setting when the quorum moves; the simulated one does not.
func (s *server) lastOfTheListed() bool {
	for _, id := range s.w.static {
		other := s.w.servers[id]
		if forming, _ := quorum.Forming(other.mem, metaDir); other != s && !other.emptied && !forming {
			return false
		}
	}
	return s.static
}

// wipe empties the machine's disk.
func (s *server) wipe() {
	if s.lastOfTheListed() {
		return
	}
	s.w.count("wiped disks")
	s.w.note("controller %d loses its disk", s.id)
	if s.up {
		s.crash(vfs.LoseNothing)
	}
	s.mem, s.emptied, s.manual, s.readyAt = newDisk(s.w), true, s.w.chance(40), 0
}

// ready models /readyz of a node that replaced a voter: it votes, and has applied a record that was appended later.
func (s *server) ready() bool {
	if s.readyAt != 0 && s.core != nil && s.core.Status().Voting {
		if s.readyAt < 0 {
			s.readyAt = s.w.check.end + 1
		} else if s.core.Status().HighWatermark >= s.readyAt {
			s.readyAt = 0
		}
	}
	return s.readyAt == 0
}

// duplicateDirectory is the directory id of every second process with the node id of a live voter.
var duplicateDirectory = kafka.UUID{0: 0xdd, 15: 0xdd}

// duplicates makes an empty controller respond at the address of each live voter now and then, as with a host name
// that resolves to two machines. The checker fails if one becomes a voter.
func (w *world) duplicates() {
	w.after(200*time.Millisecond, w.duplicates)
	s := w.active()
	if s == nil {
		return
	}
	empty := quorum.Statement{Formed: true, Voters: metadata.AppendControl(nil, &metadata.Voters{})}
	for _, v := range s.core.Status().Voters {
		if v.VoterID != s.id && !w.wiped(v) {
			found := quorum.Identity{ClusterID: clusterID, NodeID: v.VoterID, DirectoryID: duplicateDirectory}
			s.post(func() error { s.core.OtherDirectory(v, found, empty); return nil })
		}
	}
}

func newDisk(w *world) *vfs.Mem {
	m := vfs.NewMem()
	m.SetClock(func() time.Time { return epoch.Add(w.now) })
	return m
}
