package sim

import (
	"fmt"
	"maps"
	"math"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/coordinator/txn"
	"github.com/stelelog/stele/internal/metadata"
)

const (
	pipelineGroup = "pipeline"
	mostInputs    = 7 // partitions that the input grows to
	faultyTime    = 3 * time.Minute
	calmTime      = time.Minute
)

var inputID = [16]byte{1}

// A pipeline is one run: workers of one group copy an input topic to an output topic in transactions.
type pipeline struct {
	*loop
	calm   bool // no more faults
	totals map[string]int
	err    error

	partitions []*partition
	outputs    []*partition
	groups     *host[*group.Shard, group.Record]
	txns       *host[*txn.Shard, *txn.Record]
	image      *metadata.Image
	inputs     int32 // partitions of the input
	level      int16 // of transaction.version
	lastID     int64 // of members and producers

	workers     []*worker
	newest      map[string]*worker // by transactional id
	onlyV2      map[string]bool    // ids that no client of the old transaction protocol ever uses
	classic     float64            // percent of new processes that speak the classic group protocol
	cooperative bool               // classic members rebalance cooperatively
	assignor    string

	// Checker state.
	transactions []*transaction
	readers      []*reader
	visible      map[item]int // by which transaction
	acknowledged [mostInputs]int64
	shown        [mostInputs]position
	offsets      model
	assignments  *assignments
}

func (w *pipeline) fail(format string, args ...any) {
	if w.err == nil {
		w.err = fmt.Errorf(format, args...)
	}
}

func (w *pipeline) count(cause string) {
	w.totals[cause]++
	w.note("%s", cause)
}

// fault reports whether to inject a fault now.
func (w *pipeline) fault(percent float64, name string) bool {
	if w.calm || !w.chance(percent) {
		return false
	}
	w.totals["fault: "+name]++
	return true
}

func (w *pipeline) nextID() int64 {
	w.lastID++
	return w.lastID
}

// inputEnd returns the end offset of every input partition: they grow for as long as there are faults.
func (w *pipeline) inputEnd() int64 {
	return int64(min(w.now.Sub(w.start), faultyTime) / (500 * time.Millisecond))
}

// growInput sets the input's partition count. Classic members detect the change and rejoin.
func (w *pipeline) growInput(partitions int32) {
	records := []metadata.Record{&metadata.TopicRecord{Name: topic, TopicID: inputID}}
	for p := range partitions {
		records = append(records, &metadata.PartitionRecord{
			PartitionID: p, TopicID: inputID, Replicas: []int32{1}, ISR: []int32{1}, Leader: 1,
		})
	}
	delta := metadata.NewDelta(metadata.EmptyImage())
	for i, rec := range records {
		if err := delta.Replay(rec, int64(i)); err != nil {
			panic(err)
		}
	}
	w.image, w.inputs = delta.Apply(int64(partitions), 0), partitions
	if w.groups.active {
		w.groups.shard.SetImage(w.image)
	}
	for _, k := range w.workers {
		k.inSync = k.inSync && !k.classic
	}
}

func (w *pipeline) startCoordinators() {
	settings := group.ConsumerSettings{
		SessionTimeout: sessionTimeout, HeartbeatInterval: heartbeatInterval,
		AssignmentInterval: time.Duration(w.rng.IntN(2)) * time.Second,
	}
	config := group.Config{
		InitialRebalanceDelay: time.Second, NoDowngrade: w.chance(15),
		NewUUID:          func() string { return fmt.Sprint("u", w.nextID()) },
		ConsumerSettings: func(*metadata.Image, string) group.ConsumerSettings { return settings },
	}
	w.groups = &host[*group.Shard, group.Record]{
		partition: w.newPartition("__consumer_offsets", 0), encode: group.EncodeRecord,
		decode: func(key, value []byte) group.Record { return must(group.DecodeRecord(key, value)) },
		make: func() *group.Shard {
			s := group.NewShard(config)
			s.SetImage(w.image)
			return s
		},
	}
	w.txns = &host[*txn.Shard, *txn.Record]{
		partition: w.newPartition("__transaction_state", 0), encode: txn.EncodeRecord,
		decode: func(key, value []byte) *txn.Record {
			rec, _, err := txn.DecodeRecord(key, value)
			return must(rec, err)
		},
		make: func() *txn.Shard {
			s := txn.NewShard(txn.Config{
				AbortInterval: time.Second, NextProducerID: func() (int64, bool) { return w.nextID(), true },
			})
			s.SetLevel(w.level)
			return s
		},
	}
	w.groups.attach()
	w.txns.attach()
	deposed := w.txns.deposed
	w.txns.deposed = func() {
		if w.txns.active {
			stats := w.txns.shard.Stats()
			w.totals["transactions: timed out"] += int(stats.TimedOut)
			for state, n := range stats.IDs {
				w.totals["coordinator lost in "+state] += n
			}
		}
		deposed()
	}
}

// startWorker starts a process and chooses its protocols.
func (w *pipeline) startWorker(name string, instanceID *string) *worker {
	k := &worker{w: w, txnProducer: txnProducer{name: name, id: -1, epoch: -1}, positions: map[int32]int64{}}
	k.classic, k.regex, k.instanceID = w.chance(w.classic), w.chance(30), instanceID
	if !k.classic {
		k.memberID = fmt.Sprint(name, "-n", w.nextID())
	}
	if w.onlyV2[name] || (w.level == txn.Version2 && w.chance(30)) {
		k.txnProducer.version = txn.Version2
	}
	w.workers = append(slices.DeleteFunc(w.workers, func(k *worker) bool { return k.dead }), k)
	k.after(w.between(0, 3*time.Second), func() {
		k.initProducer()
		k.heartbeat()
	})
	return k
}

// replace starts the process that follows k, once.
func (w *pipeline) replace(k *worker) {
	if name := k.txnProducer.name; w.newest[name] == k {
		w.newest[name] = w.startWorker(name, k.instanceID)
	}
}

// every calls do repeatedly at intervals of up to most.
func (w *pipeline) every(most time.Duration, do func()) {
	w.after(w.between(0, most), func() {
		do()
		w.every(most, do)
	})
}

func (w *pipeline) harmWorker() {
	k := w.workers[w.rng.IntN(len(w.workers))]
	switch {
	case w.calm || k.dead:
	case w.chance(40):
		k.leaving = true
	case w.chance(40):
		k.exit("killed")
	default:
		w.count("worker: paused")
		k.wakes = w.now.Add(w.between(0, 2*sessionTimeout))
		if w.fault(40, "a paused worker is taken for dead") {
			w.replace(k)
		}
	}
}

func (w *pipeline) planFaults() {
	w.every(8*time.Second, w.harmWorker)
	w.every(12*time.Second, func() {
		if !w.calm {
			w.partitions[w.rng.IntN(len(w.partitions))].failOver()
		}
	})
	w.every(time.Minute, func() { w.classic = []float64{0, 50, 90, 100}[w.rng.IntN(4)] })
	w.after(w.between(0, faultyTime/2), func() { w.growInput(mostInputs) })
	w.after(w.between(0, faultyTime), func() {
		if w.level < txn.Version2 {
			w.count("transactions: level raised to 2")
			w.level = txn.Version2
			w.txns.shard.SetLevel(w.level)
		}
	})
	w.after(faultyTime, func() { w.calm = true })
}

func runPipeline(seed uint64, totals map[string]int) *pipeline {
	w := &pipeline{
		loop: newLoop(seed), totals: totals, newest: map[string]*worker{}, onlyV2: map[string]bool{},
		visible: map[item]int{}, offsets: newModel(),
	}
	w.assignments, w.cooperative, w.classic, w.assignor =
		newAssignments(w), w.chance(50), 70, group.Assignors()[w.rng.IntN(2)]
	w.level = txn.Version2
	if seed%4 == 0 {
		w.level = txn.Version1
	}
	w.startCoordinators()
	w.growInput(partitions)
	for id := range int32(3) {
		r := &reader{partition: w.newPartition("output", id)}
		w.outputs, w.readers = append(w.outputs, r.partition), append(w.readers, r)
		w.every(400*time.Millisecond, r.read)
	}
	for _, p := range w.partitions {
		p.elect()
	}
	for i := range 2 + w.rng.IntN(3) {
		name := fmt.Sprint("w", i)
		// Start near the maximum producer epoch, so that it is exhausted during the run.
		old := &txn.Metadata{
			ProducerID: w.nextID(), PreviousProducerID: -1, NextProducerID: -1,
			ProducerEpoch: math.MaxInt16 - 1 - int16(w.rng.IntN(30)),
		}
		w.txns.apply(txn.Effects{Records: []*txn.Record{{ID: name, Value: old, Version: 1}}})
		var instanceID *string
		if w.chance(40) {
			instanceID = &name
		}
		w.onlyV2[name] = w.level == txn.Version2 && w.chance(60)
		w.newest[name] = w.startWorker(name, instanceID)
	}
	w.planFaults()
	for end := w.start.Add(faultyTime + calmTime); w.err == nil && w.now.Before(end); {
		w.step()
		w.groups.tick()
		w.txns.tick()
		w.sendMarkers()
		w.checkGroupLog()
	}
	if w.err == nil {
		w.checkFinal()
	}
	return w
}

func TestTransactionSim(t *testing.T) {
	// The output contains the input exactly once under worker, network, log and coordinator faults, with both
	// transaction protocols and both group protocols. SEEDS is the number of runs; SEED selects one.
	first, runs := seeds(t, 20)
	totals := map[string]int{}
	for seed := first; seed < first+runs; seed++ {
		if w := runPipeline(seed, totals); w.err != nil {
			t.Fatalf("seed %d, at %v: %v\n%s\nagain: SEED=%d go test ./test/sim -run 'TestTransactionSim$' -count=1",
				seed, w.now.Sub(w.start), w.err, w.report(), seed)
		}
	}
	report := fmt.Sprint(runs, " runs")
	for _, cause := range slices.Sorted(maps.Keys(totals)) {
		report += fmt.Sprintf("\n%9d  %s", totals[cause], cause)
	}
	t.Log(report)
	for _, cause := range []string{
		"transactions: version 0 committed", "transactions: version 2 committed", "transactions: timed out",
		"transactions: level raised to 2",
		"transactions: epochs of a producer id used up", "coordinator lost in Ongoing",
		"coordinator lost in PrepareCommit", "worker: producer fenced",
		"group: upgraded with members", "group: downgraded with members", "log: duplicate recognised",
		"offsets: unstable", "readers: aborted batches dropped",
	} {
		if runs >= 20 && totals[cause] == 0 {
			t.Errorf("no run came to %q", cause)
		}
	}
}

func TestTransactionSimIsDeterministic(t *testing.T) {
	// One seed gives one history.
	a, b := runPipeline(7, map[string]int{}), runPipeline(7, map[string]int{})
	for i, p := range a.partitions {
		if !reflect.DeepEqual(p.entries, b.partitions[i].entries) {
			t.Errorf("two runs of one seed differ in %v", p.name)
		}
	}
}
