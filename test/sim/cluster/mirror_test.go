// With the race detector, one seed would take a minute. test/e2e/mirror runs the same code with it.
//go:build !race

package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	adminmirror "github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Two clusters under faults mirror, fail over and fail back. P1 to P6 hold within each, as in TestClusterSim, and P3, P4,
// P10 and P11 across both. What a forced promotion loses is exactly what it reports. SEED, SEEDS and REPLAYS are those
// of TestClusterSim.
func TestMirrorSim(t *testing.T) {
	if os.Getenv("SEEDS") == "" && os.Getenv(workerEnv) == "" {
		t.Skip("a seed takes several seconds; run `make sim-mirror`, or set SEEDS")
	}
	prepare := func(seed uint64) (*lines, func() error) {
		s := newSites(seed)
		return s.lines, func() error {
			defer s.end()
			err := s.run()
			return cmp.Or(s.failure(), err)
		}
	}
	simulation{guards: mirrorGuards, tracePrefix: "mirror-", prepare: prepare}.test(t)
}

func TestEveryGuardOfTheMirrorSimFailsOnAPlantedFault(t *testing.T) {
	mirrorGuards().checkEachCanFail(t)
}

func mirrorGuards() guards {
	// The features on which an excuse depends are the same in both clusters, and in every seed.
	features := mirrorScenario(1, rand.New(rand.NewPCG(1, 1)))
	return newGuards("mirror", requiredOfMirroring, func(uint64) scenario { return features })
}

var requiredOfMirroring = []string{
	"mirror: planned promotions", "mirror: forced promotions", "mirror: failbacks", "mirror: second failovers",
	"mirror: switchovers", "mirror: switchovers repeated",
	"mirror: records lost and reported", "mirror: transactions aborted by a promotion", "mirror: missed ranges",
	"mirror: lost records found on a disk", "mirror: truncations reported to a Go consumer",
	"mirror: a consumer moved ahead of the mirror", "mirror: a local producer has the ID of a mirrored one",
	"mirror: promotions to a restore point", "mirror: promotions that keep all records",
	"mirror: transactions committed by a promotion",
	"mirror: lag unknown without the source", "faults: link cut", "admin: link paused",
}

const (
	linkName = "standby"
	// secondSite is added to the numbers of the second cluster's hosts, which are therefore n11 to n14.
	secondSite      = 10
	secondClusterID = "simulatedsimulatedsim2"
	// noticeTime is how long a leader may take to notice that the source no longer responds.
	noticeTime = 45 * time.Second
)

// sites is one run with two clusters in one network.
type sites struct {
	*lines
	rng *rand.Rand
	// source is the cluster that accepts writes, and target the one that follows it. They swap at a failback.
	source, target *world
	history        *history
	operators      map[*world]*admin
	clients        uint64 // how many were created

	stormy       atomic.Bool // new faults begin only while it is set
	faults       sync.WaitGroup
	loads        []*load
	followers    []*follower
	group        *movingGroup
	earlyWriters []*producer // those of the target that got their IDs before the link existed
	paused       bool
	// excused has the records that a forced promotion has reported as lost or aborted.
	excused map[uint64]bool
	// deletedEarlier has the offsets below which the target had deleted records when it was still the source. A failback
	// does not copy those again, or each difference in retention would make it copy the whole partition. It also has
	// those of deletions that the source did not acknowledge.
	deletedEarlier map[topicPartition]int64
}

// mirrorScenario returns the scenario of one of the two clusters. Both are lossless, so every loss is one of mirroring.
func mirrorScenario(seed uint64, rng *rand.Rand) scenario {
	s := scenario{
		seed: seed, mirroring: true, lossless: true, eligible: true, fragile: 1 + rng.IntN(hostCount),
		transactions: true, compaction: true,
		transactionVersion: pick[int16](rng, 0, 2, 2), classicMembers: -1, segmentBytes: pick(rng, 1000, 20000),
		faultInterval: pick(rng, 3*time.Second, 6*time.Second, 12*time.Second),
		settings: []string{
			"log.cleaner.enable=true", "log.cleaner.backoff.ms=2000", "log.cleaner.min.cleanable.ratio=0",
			"log.cleaner.dedupe.buffer.size=65536",
		},
	}
	for _, choices := range extremes {
		if rng.IntN(100) < 15 {
			s.settings = append(s.settings, pick(rng, choices...))
		}
	}
	return s
}

func newSites(seed uint64) *sites {
	rng := rand.New(rand.NewPCG(seed, 0x3177))
	first, second := newWorld(mirrorScenario(seed, rng)), newWorld(mirrorScenario(seed+1<<32, rng))
	second.site = secondSite
	second.net, second.lines, second.coverage, second.history = first.net, first.lines, first.coverage, first.history
	second.settings = append(second.settings, "cluster.id="+secondClusterID)
	// With the shorter time, a cut link lets the source remove tombstones that the mirror has not seen.
	tombstones := fmt.Sprint("log.cleaner.delete.retention.ms=", pick(rng, 20_000, 3_600_000))
	s := &sites{
		lines: first.lines, rng: rng, source: first, target: second, history: first.history,
		operators: map[*world]*admin{}, excused: map[uint64]bool{}, deletedEarlier: map[topicPartition]int64{},
	}
	for _, w := range s.both() {
		w.settings = append(w.settings, tombstones)
		w.kinds = []*topicKind{orders: w.kinds[orders], events: w.kinds[events], payments, balances}
		s.operators[w] = &admin{client: s.newClient(w, "operator")}
		s.logf("scenario of the hosts from %d: %+v", w.machine(1), w.scenario)
	}
	return s
}

func (s *sites) both() []*world { return []*world{s.source, s.target} }

func (s *sites) failure() error { return cmp.Or(s.source.failure(), s.target.failure()) }

// newClient returns a client whose number, and so the IDs of whose records, no client of either cluster has.
func (s *sites) newClient(w *world, role string) *client {
	s.clients++
	return w.newClient(fmt.Sprint(role, "-", s.clients), s.clients)
}

func (s *sites) between(low, high time.Duration) time.Duration {
	return low + time.Duration(s.rng.Int64N(int64(high-low)))
}

// run is the whole simulation.
func (s *sites) run() error {
	if err := s.prepare(); err != nil {
		return fmt.Errorf("the clusters did not come up: %w", err)
	}
	writing := s.startWriting(s.source)
	s.follow("stays at the source", s.source)
	s.group = s.startGroup(s.source)
	if err := s.createLink(); err != nil {
		return err
	}
	s.follow("stays at the mirror", s.target)
	moving := s.follow("moves", s.source)
	for round := range pick(s.rng, 1, 1, 2) {
		if round > 0 {
			s.coverage.hit("mirror: second failovers")
		}
		f := &failover{sites: s, forced: s.rng.IntN(2) > 0, writing: writing, moving: moving}
		if err := f.run(); err != nil {
			return err
		}
		writing = f.writing
	}
	writing.stop()
	return s.checkFinal()
}

// prepare starts both clusters. Only the source gets the topics.
func (s *sites) prepare() error {
	kinds := s.target.kinds
	s.target.kinds = nil
	var errs [2]error
	var starting sync.WaitGroup
	for i, w := range s.both() {
		starting.Go(func() { errs[i] = w.prepare() })
	}
	starting.Wait()
	s.target.kinds = kinds
	// Both clusters count producer IDs from 0, so these are likely to equal those of the source's producers (RP 31659).
	for range 3 {
		p := s.newProducer(s.target, orders, -1)
		p.next = make([]int32, p.kind.partitions)
		s.earlyWriters = append(s.earlyWriters, p)
		errs[1] = cmp.Or(errs[1], within(time.Minute, func() error {
			if !p.initialize(context.Background()) {
				return errors.New("InitProducerId has failed")
			}
			return nil
		}))
	}
	for _, w := range s.both() {
		s.faults.Go(func() { s.injectFaults(w) })
	}
	s.faults.Go(func() { s.disturbLink(s.both()[0], s.both()[1]) })
	return errors.Join(errs[:]...)
}

// injectFaults applies the faults of TestClusterSim to one cluster, while stormy is set.
func (s *sites) injectFaults(w *world) {
	p := &planner{world: w, rng: rand.New(rand.NewPCG(w.seed, 0xfa17)), downUntil: map[*host]time.Duration{}}
	for began := time.Now(); sleep(w.faulty, p.upTo(2*w.faultInterval)); {
		if !s.stormy.Load() {
			continue
		}
		p.now, p.faults = time.Since(began), nil
		p.next(pick(p.rng, w.hosts...))
		for _, f := range p.faults {
			s.logf("fault at the hosts from %d: %s: %s", w.machine(1), f.kind, f.detail)
			s.coverage.hit("faults: " + f.kind)
			f.apply()
		}
	}
}

// disturbLink resets and stalls connections between the clusters, while stormy is set.
func (s *sites) disturbLink(a, b *world) {
	rng := rand.New(rand.NewPCG(a.seed, 0x1177))
	for sleep(a.faulty, time.Duration(rng.Int64N(int64(16*time.Second)))) {
		d := time.Duration(rng.Int64N(int64(pick[time.Duration](rng, 5, 5, 30) * time.Second)))
		one, other := a.machine(1+rng.IntN(hostCount)), b.machine(1+rng.IntN(hostCount))
		switch kind := rng.IntN(4); {
		case !s.stormy.Load():
		case kind == 0:
			a.after(d, cutLink(a, b))
		case kind == 1:
			s.logf("fault: what %d sends to %d is stalled for %s", one, other, d)
			a.after(d, a.net.Block(one, other))
		default:
			s.logf("fault: connection reset between %d and %d", one, other)
			a.net.Reset(one, other)
		}
	}
}

// cutLink stalls all traffic between the nodes of two clusters, until heal is called. Clients still reach both.
func cutLink(a, b *world) (heal func()) {
	a.lines.logf("fault: the link is cut")
	a.coverage.hit("faults: link cut")
	var heals []func()
	for i := 1; i <= hostCount; i++ {
		for j := 1; j <= hostCount; j++ {
			heals = append(heals, a.net.Block(a.machine(i), b.machine(j)), a.net.Block(b.machine(j), a.machine(i)))
		}
	}
	return func() {
		a.lines.logf("a cut of the link ends")
		for _, one := range heals {
			one()
		}
	}
}

// pass lets d pass, and checks both clusters meanwhile. Before each check it calls chore, unless that is nil.
func (s *sites) pass(d time.Duration, chore func()) error {
	for due := time.Now().Add(d); time.Now().Before(due) && s.failure() == nil; {
		if chore != nil {
			chore()
		}
		time.Sleep(min(time.Until(due), 1500*time.Millisecond))
		s.source.check(false)
		s.target.check(false)
	}
	return s.failure()
}

// await repeats try until it succeeds. New faults begin only during the first half minute, so it must succeed in the end.
func (s *sites) await(what string, try func() error) error {
	s.logf("waiting until %s", what)
	for began := time.Now(); ; {
		err := try()
		if err == nil {
			return nil
		}
		if time.Since(began) > 30*time.Second {
			s.calm()
		}
		if time.Since(began) > healTime {
			return fmt.Errorf("waited %s until %s: %w", healTime, what, err)
		}
		if err := s.pass(time.Second, nil); err != nil {
			return err
		}
	}
}

// calm begins no further faults. Those that have begun end by themselves.
func (s *sites) calm() {
	s.stormy.Store(false)
	for _, w := range s.both() {
		w.repairHosts()
	}
}

// settle waits until a cluster without load has converged, and checks all of its logs.
func (s *sites) settle(w *world) error {
	err := s.await(fmt.Sprint("the hosts from ", w.machine(1), " have converged"), func() error {
		s.calm()
		w.check(false)
		why := w.notConverged(true)
		if why == "" {
			why = w.openTransaction(s.operators[w].client)
		}
		if why != "" {
			s.operators[w].giveUpWipedLeaders(context.Background())
			return errors.New(why)
		}
		return nil
	})
	w.check(true)
	return cmp.Or(err, s.failure())
}

// operate calls a function of package admin with a new client of w, as a command would.
func operate[T any](w *world, do func(context.Context, *kgo.Client) (T, error)) (result T, err error) {
	client, err := w.connectAsOperator(w.bootstrapServers())
	if err != nil {
		return result, err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 40*time.Second)
	defer cancel()
	return do(ctx, client)
}

func (w *world) bootstrapServers() (addresses []string) {
	for _, h := range w.hosts {
		addresses = append(addresses, w.brokerAddress(h.id))
	}
	return addresses
}

// requestLastPartition asks for the last partition of the topic events, without waiting for it.
func (w *world) requestLastPartition() {
	p := &planner{world: w}
	p.addPartition()
	p.faults[0].apply()
}

// spec describes a link to the source.
func (s *sites) spec() adminmirror.MirrorSpec {
	spec := adminmirror.MirrorSpec{Name: linkName}
	spec.Bootstrap = s.source.bootstrapServers()
	return spec
}

// status returns the mirrored topics of the target. No fault here justifies a failed one, so that ends the run.
func (s *sites) status() (adminmirror.Mirrors, error) {
	mirrors, err := operate(s.target, func(ctx context.Context, c *kgo.Client) (adminmirror.Mirrors, error) {
		return adminmirror.Describe(ctx, c, extension.MirrorQuery{})
	})
	for _, t := range mirrors.Topics {
		if t.State == extension.MirrorFailed {
			s.target.fail(fmt.Errorf("the mirror of %s has failed, although the source lost nothing: %+v", t.Topic, t.Failure))
		}
	}
	if err == nil && len(mirrors.Topics) != len(s.target.kinds) {
		err = fmt.Errorf("%d of %d topics are mirrored: %+v", len(mirrors.Topics), len(s.target.kinds), mirrors.Links)
	}
	return mirrors, err
}

// awaitState waits until all topics of the target are in a state. Before each new attempt it calls command, whose error
// matters only if the state is not reached: a command can take effect and still lose its response.
func (s *sites) awaitState(want extension.MirrorState, command func(context.Context, *kgo.Client) (any, error)) error {
	return s.await(fmt.Sprint("all topics are ", want), func() error {
		_, commandErr := operate(s.target, command)
		if commandErr != nil {
			s.logf("the command has failed: %v", commandErr)
		}
		mirrors, err := s.status()
		for _, t := range mirrors.Topics {
			reached := t.State == want || (want == extension.MirrorRewinding && t.State == extension.MirrorFollowing)
			if !reached {
				err = fmt.Errorf("%s is %s", t.Topic, t.State)
			}
		}
		if err != nil {
			return errors.Join(err, commandErr)
		}
		return nil
	})
}

// createLink makes the target follow a source that has some history.
func (s *sites) createLink() error {
	s.stormy.Store(true)
	if err := s.pass(s.between(time.Second, 20*time.Second), nil); err != nil {
		return err
	}
	spec := s.spec()
	spec.BytesPerSecond = pick[int64](s.rng, 0, 0, 0, 4000)
	return s.awaitState(extension.MirrorFollowing, func(ctx context.Context, c *kgo.Client) (any, error) {
		return adminmirror.Create(ctx, c, spec)
	})
}

// chore is something that an operator does while the target follows.
func (s *sites) chore() {
	ctx, w := context.Background(), pick(s.rng, s.both()...)
	switch k, n := pick(s.rng, w.kinds...), s.rng.IntN(100); {
	case n < 8:
		s.operators[w].reassign(ctx, k)
	case n < 16:
		s.operators[w].elect(ctx, k, 0)
	case n < 24:
		s.deleteRecords()
	case n < 28:
		s.source.requestLastPartition()
	case n < 31:
		s.paused = true
		if _, err := operate(s.target, func(ctx context.Context, c *kgo.Client) ([]string, error) {
			return adminmirror.Pause(ctx, c, linkName, nil)
		}); err == nil {
			s.coverage.hit("admin: link paused")
		}
	case n < 60 && s.paused:
		s.deleteRecords()                    // the mirror must then skip records
		_, _ = operate(s.target, resumeLink) // ensureResumed makes up for a failure
	}
}

func resumeLink(ctx context.Context, c *kgo.Client) (any, error) {
	return adminmirror.Resume(ctx, c, linkName, nil, false)
}

func (s *sites) ensureResumed() error {
	if !s.paused {
		return nil
	}
	s.paused = false
	return s.awaitState(extension.MirrorFollowing, resumeLink)
}

// deleteRecords deletes records of the topic events at the source, and allows the target to follow.
func (s *sites) deleteRecords() {
	s.operators[s.source].deleteRecords(context.Background(), s.source.kinds[events])
	s.source.mu.Lock()
	defer s.source.mu.Unlock()
	s.target.mu.Lock()
	defer s.target.mu.Unlock()
	for tp, all := range s.source.deletions {
		for _, d := range all {
			// The mirror may follow a deletion that the source's next leader does not know.
			if _, sentToSource := d.epochs.Latest(); sentToSource && !d.acknowledged {
				s.deletedEarlier[tp] = max(s.deletedEarlier[tp], d.before)
			}
			if !slices.ContainsFunc(s.target.deletions[tp], func(known *deletion) bool { return known.before >= d.before }) {
				s.target.deletions[tp] = append(s.target.deletions[tp], &deletion{before: d.before})
			}
		}
	}
}

// load is a set of clients that stop together.
type load struct {
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup
}

func (s *sites) newLoad() *load {
	l := &load{}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	s.loads = append(s.loads, l)
	return l
}

func (l *load) start(run func(context.Context)) { l.running.Go(func() { run(l.ctx) }) }

func (l *load) stop() {
	l.cancel()
	l.running.Wait()
}

func (s *sites) newProducer(w *world, kind int, acks int16) *producer {
	p := &producer{
		client: s.newClient(w, "producer"), kind: w.kinds[kind], acks: acks, idempotent: acks == -1,
		pace: 600 * time.Millisecond,
	}
	for _, either := range s.both() {
		either.mu.Lock()
		either.ordered[p.number] = p.idempotent
		either.mu.Unlock()
	}
	return p
}

// startWriting starts producers of all topics. The transactional IDs are the same in both clusters, as they would be for an
// application that moves.
func (s *sites) startWriting(w *world) *load {
	l := s.newLoad()
	l.start(s.newProducer(w, orders, -1).run)
	l.start(s.newProducer(w, orders, 1).run)
	l.start(s.newProducer(w, events, -1).run)
	for i, newer := range []bool{false, true} {
		p := &writer{client: s.newClient(w, "writer"), newer: newer && w.transactionVersion == 2}
		p.software = "application"
		p.transactionalID = fmt.Sprint("transactions-", i)
		l.start(p.run)
	}
	l.start((&writer{client: s.newClient(w, "writer")}).run)
	return l
}

// end stops everything and waits for it.
func (s *sites) end() {
	for _, l := range s.loads {
		l.stop()
	}
	for _, p := range s.earlyWriters {
		p.close()
	}
	for _, w := range s.both() {
		s.operators[w].close()
		w.endFaults()
	}
	s.faults.Wait()
	s.source.endLoad()
	s.source.stopNodes()
	s.target.end()
}
