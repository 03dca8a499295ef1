//go:build chaos

package chaos

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

// kill describes one iteration of the kill loop.
type kill struct {
	Point   string        // the failpoint, "" for a moment at random
	Fired   bool          // the process died at its failpoint
	Restart time.Duration // from exec to the first acknowledged write after it
}

// points are the failpoints that the workload reaches.
var points = []string{
	"log-roll", "log-append-written", "checkpoint-tmp-written", "checkpoint-renamed", "rename-before", "rename-after",
	"producer-snapshot-part", "producer-snapshot-renamed", "metadata-snapshot-part", "metadata-snapshot-renamed",
	"epoch-assigned",
	"swap-rename", "swap-decided",
}

// swapPoints are the failpoints in the log cleaner's segment swap.
var swapPoints = []string{"cleaned-written", "swap-rename", "swap-decided", "swap-retire", "swap-retired", "swap-done"}

// hitsOf returns the range from which the fatal hit of a failpoint is chosen. A swap hits some once per file.
func hitsOf(point string) int {
	if point == "swap-rename" || point == "swap-retire" {
		return 8
	}
	return 3
}

const (
	killCount    = 20
	killsAtPoint = 8
	fastRestart  = time.Second // limit for the median
	slowRestart  = 5 * time.Second
)

// TestKillLoop: kill -9 in the middle of 8 producers (4 idempotent) and 4 consumer groups, 20 times in a row with
// immediate restart, at least 8 of them at named failpoints: no acknowledged record missing, none of the idempotent
// producers' records twice, no committed offset behind the acknowledged one, no leader epoch lower than before.
func TestKillLoop(t *testing.T) {
	killLoop(t, killCount, killsAtPoint, fastRestart, points)
}

// flushedPoints are the failpoints in the middle of a log state change.
var flushedPoints = append([]string{"log-roll", "checkpoint-tmp-written", "checkpoint-renamed", "rename-before",
	"rename-after", "log-append-written",
	"producer-snapshot-part", "producer-snapshot-renamed", "epoch-assigned"}, swapPoints...)

// No acknowledged record is lost in a kill loop with flush.messages=1 and rapid segment
// rolls. At least half of the KILLS kills (default 25) hit rolls, checkpoints, renames or cleaner swaps.
func TestKillsWithFlushLoseNoAcknowledgedRecord(t *testing.T) {
	kills := killsPerNode
	if text := os.Getenv("KILLS"); text != "" {
		n, err := strconv.Atoi(text)
		if err != nil {
			t.Fatal(err)
		}
		kills = n
	}
	for done := 0; done < kills && !t.Failed(); done += killsPerNode {
		count := min(killsPerNode, kills-done)
		t.Run(fmt.Sprintf("kills %d to %d", done+1, done+count), func(t *testing.T) {
			var plan []string
			for len(plan) < count*4/5 {
				plan = append(plan, flushedPoints[(done+len(plan))%len(flushedPoints)])
			}
			// Restarts are slow because each opens thousands of segments.
			killLoop(t, count, count/2, slowRestart, plan, "log.flush.interval.messages=1", "log.roll.ms=300")
		})
	}
}

// killsPerNode is the number of kills after which the test starts again with empty logs. The logs only grow, and all of them
// are opened and read after each kill, so the time for one node is quadratic in its kills: 200 took half an hour.
const killsPerNode = 25

// killLoop repeatedly kills a node under load, at the planned failpoints and otherwise at random. At least atPoint
// failpoints must fire.
func killLoop(t *testing.T, kills, atPoint int, medianRestart time.Duration, planned []string, settings ...string) {
	random, history := source(t), newHistory()
	n := newNode(t, append([]string{
		"offsets.topic.num.partitions=4", "group.initial.rebalance.delay.ms=0",
		"replica.high.watermark.checkpoint.interval.ms=300", "log.flush.offset.checkpoint.interval.ms=400",
		"log.initial.task.delay.ms=1",
		"metadata.log.max.record.bytes.between.snapshots=2000", "log.cleaner.backoff.ms=50",
	}, settings...)...)
	t.Cleanup(func() {
		if t.Failed() {
			history.keep(filepath.Join(n.dir, "history.json"))
		}
	})
	n.start()
	n.mustAck("probe", "probe-start")
	topics := []string{"orders", "clicks", "sensors"}
	createTopics(t, n, 4, 1, topics...)
	checker := newChecker(t, n, history, append([]string{"probe"}, topics...)...)
	profiles := newProfiles(t, n)
	checker.also = profiles.wrong
	load := startLoad(n, history, topics)
	load.goes(func() { profiles.write(load) })
	t.Cleanup(load.cancel)

	plan := slices.Clone(planned)
	for len(plan) < kills {
		plan = append(plan, "")
	}
	random.Shuffle(len(plan), func(i, k int) { plan[i], plan[k] = plan[k], plan[i] })
	for i := range plan {
		k := kill{Point: plan[i]}
		armed := filepath.Join(n.dir, fmt.Sprintf("armed-%d", i))
		n.Kill() // the previous process
		began := time.Now()
		n.start(fmt.Sprintf("STELE_FAILPOINT=%s:%d@%s", k.Point, 1+random.IntN(hitsOf(k.Point)), armed))
		key := fmt.Sprintf("probe-%d", i)
		at, offset := n.mustAck("probe", key)
		k.Restart = at.Sub(began)
		history.acknowledged(acked{topicPartition{"probe", 0}, offset, key})
		checker.check(fmt.Sprintf("before kill %d", i+1), false)

		time.Sleep(time.Duration(300+random.IntN(900)) * time.Millisecond)
		n.mustRun()
		if k.Point != "" {
			if err := os.WriteFile(armed, nil, 0o644); err != nil {
				t.Fatal(err)
			}
			select {
			case <-n.exited():
				if !n.killed() {
					t.Fatalf("kill %d: the process ended by itself: %v\n%s", i+1, n.Cmd.ProcessState, n.log())
				}
				k.Fired = true
			case <-time.After(8 * time.Second):
			}
		}
		n.Kill()
		history.mu.Lock()
		history.kills = append(history.kills, k)
		history.mu.Unlock()
		if i%5 == 4 {
			dieWhileStarting(t, n, points[random.IntN(len(points))], 1+random.IntN(4))
		}
	}
	n.start()
	n.mustAck("probe", "probe-end")
	checker.check("while the load goes on", false)
	load.cancel()
	checker.check("at the end", true)
	n.stop()
	n.start()
	n.mustAck("probe", "probe-clean")
	checker.check("after a clean stop", true)
	if gone := profiles.taken(); gone == 0 {
		t.Error("the cleaner took nothing out of the compacted topic")
	} else {
		t.Logf("%d records of the compacted topic were taken out at a time", gone)
	}
	n.stop()
	verify(t, n)
	t.Logf("members carried on over a restart %d times, had to join again %d times", checker.carried, checker.lost)
	if checker.lost > checker.carried/4 {
		t.Errorf("members had to join again too often")
	}
	report(t, history, load, atPoint, medianRestart)
}

// dieWhileStarting adds an uncounted kill during startup, if startup reaches the failpoint.
func dieWhileStarting(t *testing.T, n *node, point string, hit int) {
	n.start(fmt.Sprintf("STELE_FAILPOINT=%s:%d", point, hit))
	if _, _, err := n.firstAck("probe", "probe-starting"); err != nil && !n.killed() {
		t.Fatalf("the process ended by itself: %v\n%s", err, n.log())
	}
	n.Kill()
}

func report(t *testing.T, l *history, o *load, atPoint int, medianRestart time.Duration) {
	histogram := map[string]int{}
	var times []time.Duration
	var fired, missed []string
	atRandom := 0
	for _, k := range l.kills {
		times = append(times, k.Restart)
		switch {
		case k.Fired:
			fired = append(fired, k.Point)
			histogram[k.Point]++
		case k.Point != "":
			missed = append(missed, k.Point)
		default:
			atRandom++
		}
	}
	slices.Sort(times)
	groups := 0
	for range l.commits {
		groups++
	}
	t.Logf("%d kills: %d at failpoints; %d at random; not reached: %s", len(l.kills), len(fired), atRandom+len(missed),
		strings.Join(missed, ", "))
	for _, point := range slices.Sorted(maps.Keys(histogram)) {
		t.Logf("%6d  %s", histogram[point], point)
	}
	t.Logf("%d records acknowledged, %d read by %d groups", o.writes.Load(), o.reads.Load(), groups)
	t.Logf("restart to first acknowledged write: median %v, worst %v", times[len(times)/2].Round(time.Millisecond),
		times[len(times)-1].Round(time.Millisecond))
	if len(fired) < atPoint {
		t.Errorf("%d kills were at a failpoint, want %d", len(fired), atPoint)
	}
	if median, worst := times[len(times)/2], times[len(times)-1]; (median >= medianRestart || worst >= slowRestart) &&
		!machineBusy() {
		t.Errorf("restarts took %v, the worst %v, to the first acknowledged write, want under %v and %v", median, worst,
			medianRestart, slowRestart)
	}
	if len(l.commits) != 4 {
		t.Errorf("%d groups committed, want 4", len(l.commits))
	}
}

// machineBusy reports whether other load makes restart times meaningless. This test alone keeps the load average below
// 3 per CPU.
func machineBusy() bool {
	text, err := os.ReadFile("/proc/loadavg")
	if err != nil {
		return false
	}
	first, _, _ := strings.Cut(string(text), " ")
	load, err := strconv.ParseFloat(first, 64)
	return err == nil && load > 3*float64(runtime.NumCPU())
}
