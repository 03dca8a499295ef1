package cluster

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// waitsWithLocks is set in the workers of test/sim/replay, whose runtime lets virtual time pass while a goroutine waits
// for a mutex. Anywhere else, an operation that hangs with the lock of a log would stop the clock for good, so a sick
// disk holds up only the watchdog's probe.
var waitsWithLocks = strings.Contains(os.Getenv("GODEBUG"), "asyncpreemptoff=1")

// sickDisk holds up the changes to paths that begin with prefix. Reads still work, as on a frozen file system.
type sickDisk struct {
	prefix    string
	syncTime  time.Duration // of each sync on a slow disk; 0 for a disk that blocks every change
	recovered chan struct{}
	// affectsLogs is set once the disk has held up an operation in a log directory.
	affectsLogs atomic.Bool
}

// sicken makes a disk of a process stall or slow, and returns the function that ends that.
func (l *process) sicken(prefix string, syncTime time.Duration) (cure func()) {
	disk := &sickDisk{prefix: prefix, syncTime: syncTime, recovered: make(chan struct{})}
	l.sick.Store(disk)
	return func() { close(disk.recovered) }
}

// awaitDisk holds op up if its disk is sick.
func (l *process) awaitDisk(op vfs.Operation) {
	disk := l.sick.Load()
	isRead := slices.Contains([]vfs.OpKind{vfs.OpRead, vfs.OpStat, vfs.OpReadDir, vfs.OpOpen}, op.Kind)
	mayWait := waitsWithLocks || strings.HasSuffix(op.Name, extension.FileProbe)
	if disk == nil || isRead || !mayWait || !strings.HasPrefix(op.Name, disk.prefix) {
		return
	}
	var finished <-chan time.Time
	if disk.syncTime > 0 {
		if op.Kind != vfs.OpSync && op.Kind != vfs.OpSyncDir {
			return
		}
		finished = time.After(disk.syncTime)
	}
	if !strings.HasPrefix(op.Name, "/meta") {
		disk.affectsLogs.Store(true)
	}
	select {
	case <-finished:
	case <-disk.recovered:
	case <-l.ctx.Done():
	}
}

// maybeSickenDisk sometimes stalls or slows one disk of a host, or all of them. It has random numbers of its own, so
// that the other faults of a seed do not depend on it.
func (p *planner) maybeSickenDisk(rng *rand.Rand) {
	if rng.IntN(100) >= 4 || p.down() >= 2 {
		return
	}
	h, prefix := pick(rng, p.hosts...), pick(rng, "/d1", "/d2", "/meta", "/", "/")
	kind, syncTime := "stalled disk", time.Duration(0)
	d := time.Duration(2+rng.IntN(25)) * time.Second
	if rng.IntN(3) == 0 {
		kind, syncTime, d = "slow disk", pick(rng, 300*time.Millisecond, 2500*time.Millisecond), d+15*time.Second
	}
	p.add(kind, running(h, func(l *process) { p.after(d, l.sicken(prefix, syncTime)) }),
		"node %d, %s for %s, syncs take %s", h.id, prefix, d, syncTime)
}

// stallRecoveryTime bounds the time from a stall until its partitions are served again. It includes the election of a
// controller, which is several times slower here than by default.
const stallRecoveryTime = 35 * time.Second

// probeTime is how long the watchdog may take to probe a directory without syncs: 1.5 s, and a margin.
const probeTime = 3 * time.Second

// checkStalledLeaderIsReplaced stalls all disks of a leader in a healthy cluster under load. Its partitions must get
// other leaders that commit records, it must send clients there itself, and no broker may be fenced.
func (w *world) checkStalledLeaderIsReplaced() error {
	time.Sleep(3 * time.Second) // until the producers are writing
	w.check(false)
	topic := w.kinds[orders].name
	_, victim := w.replicasOf(topic, 0)
	process := w.hosts[victim-1].now()
	w.lines.logf("fault: all disks of node %d stall, in a healthy cluster", victim)
	deadline := time.Now().Add(stallRecoveryTime)
	defer process.sicken("/", 0)()
	// With the normal runtime only the watchdog's probe can stall, and a directory that keeps syncing is never probed. That
	// happens if every append is synced, or a checkpoint is written every 500 ms. The logs then work, and the node is right
	// to keep leading.
	if !waitsWithLocks {
		time.Sleep(probeTime)
		if !process.sick.Load().affectsLogs.Load() {
			return nil
		}
	}

	committed := map[int32]int64{} // by partition, when it was first seen without the victim
	err := within(time.Until(deadline), func() error {
		image := process.node.Load().Image()
		for id, b := range image.Brokers().All() {
			if b.Fenced {
				w.fail(fmt.Errorf("broker %d was fenced because the disks of node %d stalled", id, victim))
			}
		}
		t, _ := image.Topic(topic)
		for id, p := range t.Partitions().All() {
			if p.Leader < 0 || slices.Contains(p.ISR, victim) {
				return fmt.Errorf("node %d shows %s-%d with leader %d and ISR %v", victim, topic, id, p.Leader, p.ISR)
			}
			if w.roleAt(int(victim), t.ID, id).Leader == victim {
				return fmt.Errorf("node %d still serves %s-%d as its leader", victim, topic, id)
			}
			leader := w.replicaAt(int(p.Leader), t.ID, id)
			if leader == nil {
				return fmt.Errorf("node %d has no replica of %s-%d", p.Leader, topic, id)
			}
			if _, seen := committed[id]; !seen {
				committed[id] = leader.Positions().End
			}
			if leader.Positions().HighWatermark <= committed[id] {
				return fmt.Errorf("%s-%d commits no new records", topic, id)
			}
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("%s after the disks of node %d stalled: %w", stallRecoveryTime, victim, err)
	}
	w.coverage.hit("health: a stalled leader was replaced in time")
	return nil
}
