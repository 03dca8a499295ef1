package replica

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
)

// compacted is a compacted topic t with two interchangeable leaders, which get the same records and compact them
// independently, and an out-of-sync follower that fetches one batch at a time.
type compacted struct {
	t         *testing.T
	leaders   [2]*node
	f         *node
	source    int // index of the follower's leader
	sequences map[int64]int32
}

// compactedNode returns a broker with topic t. Each batch has its own segment, and tombstones expire after a second.
func compactedNode(t *testing.T, id int32) *node {
	n := moving(t, asBroker(id))
	c := log.DefaultConfig()
	c.Cleanup, c.SegmentMs, c.DeleteRetentionMs, c.MinCleanableRatio = log.CleanupCompact, 1, 1000, 0
	n.configs["t"] = TopicConfig{Log: c, MinISR: 1}
	n.register(1, 2)
	n.create("t", 1, 1, 2)
	n.setISR("t", 1)
	n.fence(true)
	return n
}

func asBroker(id int32) func(*Options) {
	return func(o *Options) { o.BrokerID, o.AlterPartition = id, nil }
}

func newCompacted(t *testing.T) *compacted {
	return &compacted{t: t, leaders: [2]*node{compactedNode(t, 1), compactedNode(t, 1)}, f: compactedNode(t, 2),
		sequences: map[int64]int32{}}
}

// fence fences or unfences broker 2.
func (n *node) fence(fenced bool) {
	n.replay(&metadata.RegisterBrokerRecord{BrokerID: 2, BrokerEpoch: 20, Fenced: fenced})
}

func (c *compacted) append(b []byte, o log.AppendOptions) {
	c.t.Helper()
	for _, n := range c.leaders {
		if _, _, err := n.partition("t").append(record.Batch(b).Clone(), acksLeader, partitionstate.NoEpoch, o); err != nil {
			c.t.Fatal(err)
		}
	}
	settle(2 * time.Millisecond)
}

// put writes a record, in a transaction unless producer is 0. An empty value is a tombstone.
func (c *compacted) put(producer int64, key, value string) {
	c.t.Helper()
	o := record.BuilderOptions{}
	if producer != 0 {
		o.Producer, o.Transactional = &record.Producer{ID: producer, BaseSequence: c.sequences[producer]}, true
		c.sequences[producer]++
	}
	b := record.NewBuilder(o)
	if err := b.Append(time.Now().UnixMilli(), []byte(key), append([]byte(nil), value...), nil); err != nil {
		c.t.Fatal(err)
	}
	c.append(b.Bytes(), log.AppendOptions{TxnVerified: true})
}

func (c *compacted) end(producer int64, commit bool) {
	c.t.Helper()
	c.append(record.NewEndTxnBatch(record.EndTxnMarker{Commit: commit, ProducerID: producer}, time.Now().UnixMilli()),
		log.AppendOptions{Origin: log.OriginCoordinator})
}

// clean runs one cleaner pass, after all earlier delete horizons have expired.
func (n *node) clean() {
	n.t.Helper()
	settle(2 * time.Second)
	if _, err := log.NewCleaner(n.m.o.Dirs, log.DefaultCleanerOptions()).CleanOne(n.t.Context()); err != nil {
		n.t.Fatal(err)
	}
}

// purge compacts a node until it has removed every tombstone and marker that it may remove.
func (c *compacted) purge(n *node) {
	c.t.Helper()
	for range 4 {
		c.put(0, "filler", "x")
		c.put(0, "filler", "x")
		n.clean()
	}
}

// fetch makes the follower fetch and apply one batch.
func (c *compacted) fetch() error {
	c.t.Helper()
	p := c.f.partition("t")
	q, _ := p.followQuery(1)
	responses, err := (&fakeLeader{leader: c.leaders[c.source], most: 1}).Fetch(c.t.Context(), []FollowQuery{q}, nil)
	if err == nil {
		_, err = p.applyFetched(q, &responses[0])
	}
	return err
}

func (c *compacted) mustFetch(batches int) {
	c.t.Helper()
	for range batches {
		if err := c.fetch(); err != nil {
			c.t.Fatal(err)
		}
	}
}

// catchUp replicates to the end, and requires the follower to have the wanted table and no open transaction.
func (c *compacted) catchUp(want map[string]string) {
	c.t.Helper()
	end := c.leaders[c.source].partition("t").Positions().End
	for fetches := int64(0); c.f.partition("t").Positions().HighWatermark < end; fetches++ {
		if c.mustFetch(1); fetches > 2*end+10 {
			c.t.Fatalf("the follower is stuck at %+v", c.f.partition("t").Positions())
		}
	}
	c.f.wantTable(want)
}

// wantTable compares the keys and values that a read_committed consumer gets, apart from the filler, with want.
func (n *node) wantTable(want map[string]string) {
	n.t.Helper()
	v := n.partition("t").log().View()
	defer v.Release()
	if v.LastStableOffset != v.EndOffset {
		n.t.Fatalf("last stable offset %d, log end offset %d", v.LastStableOffset, v.EndOffset)
	}
	got, aborted := map[string]string{}, v.AbortedTxns(v.LogStartOffset, v.EndOffset)
	for at := v.LogStartOffset; at < v.EndOffset; {
		raw, err := n.partition("t").ReadLog(at, make([]byte, 1))
		if err != nil {
			n.t.Fatal(err)
		}
		if len(raw) == 0 {
			break
		}
		b := record.Batch(raw)
		at = b.NextOffset()
		current := func(a log.AbortedTxn) bool { return a.ProducerID == b.ProducerID() && a.FirstOffset < at }
		skip := b.IsControl() || slices.ContainsFunc(aborted, current)
		if m, ok, _ := record.ParseEndTxnMarker(b); b.IsControl() && ok && !m.Commit {
			aborted = slices.DeleteFunc(aborted, current)
		}
		for r, err := range b.Records(record.Limits{}) {
			if err != nil {
				n.t.Fatal(err)
			}
			if !skip {
				got[string(r.Key)] = string(r.Value)
			}
		}
	}
	maps.DeleteFunc(got, func(key, value string) bool { return key == "filler" || value == "" })
	if !maps.Equal(got, want) {
		n.t.Fatalf("read_committed yields %v, want %v", got, want)
	}
}

func (c *compacted) wantRebuilds(want int64) {
	c.t.Helper()
	if got := c.f.counters.Counts().CompactionRebuilds; got != want {
		c.t.Errorf("%d rebuilds, want %d", got, want)
	}
}

func TestAFollowerThatMissedARemovedTombstoneOrMarkerIsRebuilt(t *testing.T) {
	for name, s := range map[string]struct {
		producer int64
		missed   func(*compacted)
		want     map[string]string
	}{
		"a deleted key stays deleted": {0, func(c *compacted) { c.put(0, "k", "") }, map[string]string{}},
		"a later commit does not commit an aborted record": {7, func(c *compacted) {
			c.end(7, false)
			c.put(7, "next", "1")
			c.end(7, true)
		}, map[string]string{"next": "1"}},
		"a later abort does not abort a committed record": {7, func(c *compacted) {
			c.end(7, true)
			c.put(0, "k", "new")
			c.put(7, "next", "1")
			c.end(7, false)
		}, map[string]string{"k": "new"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCompacted(t)
				c.put(s.producer, "k", "old")
				c.mustFetch(1)
				s.missed(c)
				c.purge(c.leaders[0])
				c.leaders[0].reopen(nil, asBroker(1))
				c.catchUp(s.want)
				c.wantRebuilds(1)
				if !strings.Contains(c.f.logs.String(), "which this replica may have missed") {
					t.Errorf("the log does not explain the rebuild:\n%s", c.f.logs)
				}
			})
		})
	}
}

func TestALeaderKeepsTombstonesForALiveFollower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCompacted(t)
		l := c.leaders[0]
		l.fence(false)
		c.put(0, "k", "old")
		c.put(0, "k", "")
		c.mustFetch(1)
		c.purge(l)
		c.catchUp(map[string]string{})
		c.wantRebuilds(0)
		c.mustFetch(1)
		settle(time.Minute) // the high watermark stops waiting for the follower
		c.purge(l)
		if got := l.fetch(consume(0, -1, -1)); strings.Contains(got, "[1-1 ") {
			t.Errorf("the tombstone outlives its replication: %s", got)
		}
	})
}

// withOldTransaction writes a committed transaction of key k at offsets 0 and 1, and a later tombstone that the first
// leader removes. It returns the table without k.
func (c *compacted) withOldTransaction() map[string]string {
	c.put(7, "k", "old")
	c.end(7, true)
	want := map[string]string{}
	for i := range 4 {
		want[fmt.Sprint(i)] = "v"
		c.put(7, fmt.Sprint(i), "v")
	}
	c.end(7, false)
	for key := range want {
		c.put(0, key, "v")
	}
	c.put(0, "gone", "")
	c.purge(c.leaders[0])
	return want
}

func TestACopyRestartsAfterARemovalThatLeavesTheEndOffsetUnchanged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCompacted(t)
		want := c.withOldTransaction()
		c.mustFetch(1)
		c.put(0, "k", "new")
		want["k"] = "new"
		c.purge(c.leaders[0])
		c.catchUp(want)
		c.wantRebuilds(1)
	})
}

// Both sides have an expired marker that the follower has already copied. Neither may remove it during the copy.
func TestACopyOfACompactedLogSurvivesCleanerPassesAndRestarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCompacted(t)
		l := c.leaders[0]
		want := c.withOldTransaction()
		want["k"] = "new"
		// The first pass removes the transaction's record, and the second sets its marker's delete horizon.
		for range 2 {
			c.put(0, "k", "new")
			c.put(0, "filler", "x")
			l.clean()
		}
		l.fence(false)
		c.mustFetch(3)
		c.purge(l)
		c.f.clean()
		c.f.reopen(nil, asBroker(2))
		l.reopen(nil, asBroker(1))
		c.catchUp(want)
		c.wantRebuilds(0)
	})
}

func TestAReplicaIsNotEmptiedWhileItIsInTheISR(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCompacted(t)
		c.put(0, "k", "old")
		c.mustFetch(1)
		c.put(0, "k", "")
		c.purge(c.leaders[0])
		c.f.setISR("t", 1, 2)
		if err := c.fetch(); !errors.Is(err, errRebuildInSync) || c.f.partition("t").Positions().End != 1 {
			t.Fatalf("%v, at %+v", err, c.f.partition("t").Positions())
		}
		c.f.setISR("t", 1)
		c.catchUp(map[string]string{})
	})
}

// The future replica has a value when the broker restarts, and the cleaner runs before the move resumes.
func TestAFutureReplicaThatMissedARemovedTombstoneIsRebuilt(t *testing.T) {
	for _, nextStep := range []string{"fetch", "promote"} {
		synctest.Test(t, func(t *testing.T) {
			c := newCompacted(t)
			l := c.leaders[0]
			p := l.partition("t")
			c.put(0, "k", "old")
			future, err := l.m.o.Dirs.CreateFuture(kafka.TopicPartition{Topic: "t"}, "/b", 0)
			if err != nil {
				t.Fatal(err)
			}
			mv := &move{m: l.m, p: p, dest: "/b", source: l.m.Local()}
			if _, err := mv.round(t.Context(), future); err != nil {
				t.Fatal(err)
			}
			c.put(0, "k", "")
			c.purge(l)
			if nextStep == "promote" {
				if promoted, err := mv.promote(future); promoted || err != nil {
					t.Fatalf("promoted %t, %v", promoted, err)
				}
			}
			l.m.beginMove(p, "/b")
			settle(time.Minute)
			if p.directory() != "/b" {
				t.Fatalf("the replica is in %s", p.directory())
			}
			l.wantTable(map[string]string{})
		})
	}
}

// The follower has compacted a value away in favour of a newer one, which an unclean election then loses.
func TestATruncationIntoTheCompactedSectionRefetchesSupersededRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCompacted(t)
		c.put(0, "k", "old")
		for _, value := range []string{"lost", "lost too", "also lost"} {
			c.put(0, "k", value)
		}
		c.catchUp(map[string]string{"k": "also lost"})
		c.f.clean()
		l := c.leaders[0]
		if err := l.partition("t").log().TruncateTo(1, "for the test"); err != nil {
			t.Fatal(err)
		}
		l.elect("t", 1)
		c.f.elect("t", 1)
		c.mustFetch(1)
		c.catchUp(map[string]string{"k": "old"})
	})
}

// As above, but it is the leader that has compacted the value away, and the follower has only copied the result.
func TestACopyOfACompactedLogRefetchesSupersededRecordsAfterATruncation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCompacted(t)
		c.put(0, "k", "old")
		c.put(0, "filler", "x")
		for _, value := range []string{"lost", "lost too", "also lost"} {
			c.put(0, "k", value)
		}
		c.leaders[0].clean()
		c.catchUp(map[string]string{"k": "also lost"})
		c.f.reopen(nil, asBroker(2))
		c.source = 1
		stale := c.leaders[1]
		stale.must(stale.partition("t").log().TruncateTo(2, "for the test"))
		stale.elect("t", 1)
		c.f.elect("t", 1)
		c.mustFetch(1)
		c.catchUp(map[string]string{"k": "old"})
	})
}

func TestAMovedReplicaKnowsWhatItsCompactionReliedOn(t *testing.T) {
	for _, copiedBy := range []string{"fetch", "promotion"} {
		synctest.Test(t, func(t *testing.T) {
			c := newCompacted(t)
			l := c.leaders[0]
			p := l.partition("t")
			c.put(0, "filler", "x")
			future, err := l.m.o.Dirs.CreateFuture(kafka.TopicPartition{Topic: "t"}, "/b", 0)
			l.must(err)
			mv := &move{m: l.m, p: p, dest: "/b", source: l.m.Local()}
			_, err = mv.round(t.Context(), future)
			l.must(err)
			for _, value := range []string{"old", "new", "newer"} {
				c.put(0, "k", value)
			}
			l.clean()
			if copiedBy == "fetch" {
				l.m.beginMove(p, "/b")
				settle(time.Minute)
			} else {
				_, err = mv.promote(future)
				l.must(err)
			}
			if relied := p.log().CompactionReliedOn(2); p.directory() != "/b" || !relied {
				t.Errorf("copied by %s: the replica is in %s, and relies on offset 2: %t; want /b and true", copiedBy,
					p.directory(), relied)
			}
		})
	}
}

// Random writes, cleaner passes, restarts, disk losses and changes of the leader, while the follower lags.
func TestAFollowerOfACompactedLogEndsWithTheCommittedTable(t *testing.T) {
	t.Parallel()
	for seed := range uint64(12) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { randomCompaction(t, rand.New(rand.NewPCG(seed, 0))) })
		})
	}
}

func randomCompaction(t *testing.T, rng *rand.Rand) {
	c := newCompacted(t)
	type write struct {
		key, value string
		committed  bool
	}
	var writes []*write
	open := map[int64][]*write{}
	end := func(producer int64, commit bool) {
		c.end(producer, commit)
		for _, w := range open[producer] {
			w.committed = commit
		}
		delete(open, producer)
	}
	for step := range 80 {
		producer, leader := rng.Int64N(3), c.leaders[rng.IntN(2)]
		switch op := rng.IntN(40); {
		case op < 13:
			w := &write{key: fmt.Sprint(rng.IntN(5)), committed: producer == 0}
			if rng.IntN(2) > 0 {
				w.value = fmt.Sprint(step)
			}
			c.put(producer, w.key, w.value)
			writes, open[producer] = append(writes, w), append(open[producer], w)
		case op < 21:
			end(1+producer%2, rng.IntN(2) == 0)
		case op < 24:
			leader.clean()
		case op < 28:
			c.purge(leader)
		case op < 33:
			if step/20%2 == 0 { // the follower is down during every other period
				c.mustFetch(1 + rng.IntN(12))
			}
		case op < 35:
			c.source = 1 - c.source
		case op < 36:
			leader.fence(rng.IntN(3) > 0)
		case op < 37:
			c.f.clean()
		case op < 38:
			c.f.reopen(nil, asBroker(2))
		case op < 39:
			leader.reopen(nil, asBroker(1))
		case rng.IntN(2) == 0:
			c.f = compactedNode(t, 2)
		}
	}
	end(1, true)
	end(2, false)
	c.purge(c.leaders[c.source])
	want := map[string]string{}
	for _, w := range writes {
		if w.committed {
			want[w.key] = w.value
		}
	}
	maps.DeleteFunc(want, func(_, value string) bool { return value == "" })
	c.catchUp(want)
	c.f.reopen(nil, asBroker(2))
	c.f.wantTable(want)
}
