package control

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/cryptotest"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
)

// world is a cluster.
type world struct {
	*loop
	net       *network
	servers   map[int32]*server
	serverIDs []int32
	static    []int32 // the voters at first
	brokers   []*broker
	everybody []int32
	check     *checker
	history   *history
	config    *config.Broker
	level     metadata.Level
	begun     *metadata.Image // when the administrators begin
	counts    map[string]int
	serial    int // of values that administrators set
	calm      bool
	changing  bool // a voter change is in flight
}

// count increments a counter and adds it to the trace.
func (w *world) count(what string) {
	w.counts[what]++
	w.mark(what)
}

const (
	troubleFor = 9 * time.Minute
	calmFor    = 75 * time.Second
)

func newWorld(seed uint64) *world {
	w := &world{
		loop: newLoop(seed), servers: map[int32]*server{}, config: config.Defaults(), level: metadata.LevelLatest,
		counts: map[string]int{},
	}
	w.net = &network{w: w, cut: map[[2]int32]bool{}}
	w.check = newChecker(w)
	w.history = &history{w: w, ops: map[string][]porcupine.Operation{}}
	voters := int32(3)
	if w.chance(30) {
		voters = 5
	}
	for id := int32(1); id <= 5; id++ {
		s := &server{w: w, id: id, static: id <= voters, mem: newDisk(w), once: map[kafka.UUID]bool{}}
		w.servers[id], w.serverIDs, w.everybody = s, append(w.serverIDs, id), append(w.everybody, id)
		if s.static {
			w.static = append(w.static, id)
		}
	}
	for id := int32(101); id <= 105; id++ {
		b := &broker{w: w, id: id, last: -1}
		for range 1 + w.rng.IntN(2) {
			b.dirs = append(b.dirs, kafka.NewUUID(bytesOf{w.rng}))
		}
		w.brokers, w.everybody = append(w.brokers, b), append(w.everybody, id)
	}
	return w
}

// run injects faults for the given time and then requires the cluster to converge.
func run(t *testing.T, seed uint64, trouble time.Duration) *world {
	// Raft draws its election timeouts from crypto/rand.
	cryptotest.SetGlobalRandom(t, seed)
	w := newWorld(seed)
	for _, id := range w.serverIDs {
		w.after(w.between(0, 2*time.Second), w.servers[id].start)
	}
	for _, b := range w.brokers {
		w.after(w.between(0, 3*time.Second), b.start)
	}
	w.until(func() bool {
		return w.active() != nil && w.check.image.MetadataVersion() != 0 && !w.check.image.InTransaction()
	}, time.Minute, "the quorum is not formed")
	w.begun = w.check.image
	for i := range 4 {
		a := &admin{w: w, id: 200 + int32(i), leader: -1}
		w.everybody = append(w.everybody, a.id)
		a.start()
	}
	w.trouble()
	end := w.now + trouble
	w.until(func() bool { return w.now >= end }, trouble+time.Second, "")
	w.settle()
	if w.err == nil {
		w.err = w.history.linearizable()
	}
	return w
}

// until runs events until holds returns true.
func (w *world) until(holds func() bool, within time.Duration, or string) {
	for deadline := w.now + within; w.err == nil && !holds(); {
		if w.now > deadline {
			w.fail("%s within %v", or, within)
			return
		}
		w.step()
	}
}

// settle removes all faults and checks that the cluster converges.
func (w *world) settle() {
	w.calm = true
	w.note("calm")
	clear(w.net.cut)
	w.net.loss, w.net.twice, w.net.slow = 0, 0, 0
	for _, id := range w.serverIDs {
		s := w.servers[id]
		s.crashIn, s.failIn, s.slow = 0, 0, 0
		if s.failing {
			s.failing = false
			s.end(0)
		}
		s.start()
	}
	for _, b := range w.brokers {
		b.leaving, b.offline = false, nil
		b.start()
	}
	answered := 0
	rest := w.now + calmFor
	w.until(func() bool { return w.now >= rest-30*time.Second }, calmFor, "")
	w.duplicates()
	mark, before := w.check.end, w.counts["admin operations answered"]
	w.until(func() bool { return w.now >= rest }, calmFor, "")
	answered = w.counts["admin operations answered"] - before
	if w.err != nil {
		return
	}
	if err := w.converged(mark, answered); err != nil {
		w.fail("after %v of calm: %v", calmFor, err)
	}
}

// converged returns an error unless the cluster is stable and every node has reached offset mark.
func (w *world) converged(mark int64, answered int) error {
	if n := len(w.check.late); n > 0 {
		return fmt.Errorf("%d things were answered that nobody has committed", n)
	}
	active := w.active()
	if active == nil {
		return errors.New("no controller is active")
	}
	if answered < 20 {
		return fmt.Errorf("only %d operations were answered", answered)
	}
	for _, v := range active.core.Status().Voters {
		s := w.servers[v.VoterID]
		if w.wiped(v) {
			return fmt.Errorf("the wiped voter %d was not replaced", s.id)
		}
		if !s.up || s.core == nil || s.core.Status().HighWatermark < mark || s.core.Status().LeaderID != active.id {
			return fmt.Errorf("controller %d does not follow %d", s.id, active.id)
		}
		w.check.sameImage(fmt.Sprintf("controller %d", s.id), s.core.Committed())
	}
	for _, b := range w.brokers {
		registered, ok := w.check.image.Broker(b.id)
		if !ok || registered.Fenced || registered.Epoch != b.epoch || b.end < mark {
			return fmt.Errorf("broker %d is not back: epoch %d, registered %v, metadata up to %d of %d", b.id, b.epoch,
				registered, b.end, mark)
		}
		w.check.sameImage(fmt.Sprintf("broker %d", b.id), b.image)
	}
	for _, topic := range w.check.image.Topics().All() {
		for _, p := range topic.Partitions().All() {
			if p.Leader != metadata.NoLeader {
				continue
			}
			for _, id := range slices.Concat(p.ISR, p.ELR) {
				b, ok := w.check.image.Broker(id)
				dir, placed := p.Directory(id)
				if ok && b.Active() && (!placed || b.DirectoryOnline(dir)) {
					return fmt.Errorf("%s-%d has no leader, though %d is alive: %+v", topic.Name, p.ID, id, p)
				}
			}
		}
	}
	return nil
}

// totals adds up what runs did.
type totals map[string]int

func (t totals) String() string {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(t)) {
		parts = append(parts, fmt.Sprintf("%d %s", t[name], name))
	}
	return strings.Join(parts, ", ")
}

func number(t *testing.T, name string, def uint64) uint64 {
	s := os.Getenv(name)
	if s == "" {
		return def
	}
	n, err := strconv.ParseUint(s, 10, 64)
	if err != nil {
		t.Fatalf("%s=%s is not a number", name, s)
	}
	return n
}

func TestControlSim(t *testing.T) {
	// The control plane keeps its invariants under network, disk, clock and process faults. Each epoch has one
	// partition leader and one active controller; committed records never change; broker images are prefixes of the
	// committed log; broker epochs and topic IDs are unique; and responses are committed and computed on committed
	// state under the current broker epoch. The healed cluster converges, and the admin history is linearizable. SEEDS
	// is the number of runs, FROM the first seed, and SEED selects one.
	first, runs := number(t, "FROM", 1), number(t, "SEEDS", 3)
	if os.Getenv("SEED") != "" {
		first, runs = number(t, "SEED", 1), 1
	}
	sum := totals{}
	began := time.Now()
	for seed := first; seed < first+runs; seed++ {
		w := run(t, seed, troubleFor)
		if w.err != nil {
			t.Errorf("seed %d: %v\n%s\n%v\nagain: SEED=%d go test ./test/sim/control -run TestControlSim -count=1", seed,
				w.err, w.report(), totals(w.counts), seed)
			continue
		}
		for name, n := range w.counts {
			sum[name] += n
		}
		faults := w.counts["controller crashes"] + w.counts["broker crashes"] + w.counts["elections"] +
			w.counts["partitions"] +
			w.counts["voter changes"] + w.counts["wiped disks"]
		if faults < 200 || w.counts["admin operations"] < 2000 || w.now < 10*time.Minute {
			t.Errorf("seed %d: %d crashes, elections, partitions, voter changes and wiped disks, %d operations, %v: the run shows too little",
				seed, faults, w.counts["admin operations"], w.now)
		}
	}
	t.Logf("%d runs in %v: %v", runs, time.Since(began).Round(time.Second), sum)
}

func TestControlSimIsDeterministic(t *testing.T) {
	// One seed gives one history.
	a, b := run(t, 7, 2*time.Minute), run(t, 7, 2*time.Minute)
	if a.hash != b.hash || a.report() != b.report() || fmt.Sprint(a.err) != fmt.Sprint(b.err) {
		t.Fatalf("two runs of one seed differ: %016x, %016x\n%s\n\n%s", a.hash, b.hash, a.report(), b.report())
	}
	if c := run(t, 8, time.Minute); c.hash == a.hash {
		t.Error("another seed gives the same history")
	}
}
