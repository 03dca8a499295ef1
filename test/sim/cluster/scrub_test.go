package cluster

import (
	"math/rand/v2"
	"os"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
)

// scrubInterval is log.scrub.interval.ms in scenarios with bit rot.
const scrubInterval = 20 * time.Second

// rot flips a bit in one replica of each partition of the converged cluster, and waits until the scrub has checked
// everything. The final checks then show whether the repairs were right.
func (w *world) rot() error {
	w.lines.rotten.Store(true)
	rng := rand.New(rand.NewPCG(w.seed, 0xb17))
	topics := []string{offsetsTopic, transactionsTopic}
	for _, k := range w.kinds {
		topics = append(topics, k.name)
	}
	for _, topic := range topics {
		for _, p := range w.partitionsOf(topic) {
			if !w.sameLogStart(p) {
				continue // the others may have deleted the damaged batch
			}
			if err := w.hosts[pick(rng, p.replicas...)-1].flipBit(p, rng); err != nil {
				return err
			}
		}
	}
	time.Sleep(3 * scrubInterval)
	return nil
}

func (w *world) sameLogStart(p *partitionState) bool {
	starts := map[int64]bool{}
	for _, id := range p.replicas {
		one := w.replicaAt(int(id), p.topic.id, p.id)
		if one == nil {
			return false
		}
		starts[one.Positions().LogStart] = true
	}
	return len(starts) == 1
}

// flipBit damages a batch of a replica, in a part that its CRC covers.
func (h *host) flipBit(p *partitionState, rng *rand.Rand) error {
	var files []string
	for _, dir := range []string{"/d1/" + p.String() + "/", "/d2/" + p.String() + "/"} {
		entries, _ := h.disks.ReadDir(dir) // only one of them exists
		for _, e := range entries {
			if info, err := e.Info(); err == nil && info.Size() > 0 && strings.HasSuffix(e.Name(), ".log") {
				files = append(files, dir+e.Name())
			}
		}
	}
	if len(files) == 0 {
		return nil
	}
	name := pick(rng, files...)
	f, err := h.disks.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	segment, err := vfs.ReadFile(h.disks, name)
	if err != nil {
		return err
	}
	at, b := int64(checksummedByte(segment, rng)), make([]byte, 1)
	if _, err := f.ReadAt(b, at); err != nil {
		return err
	}
	b[0] ^= 1 << rng.IntN(8)
	h.w.lines.logf("fault: bit rot: node %d, byte %d of %s", h.id, at, name)
	h.w.coverage.hit("faults: bit rot")
	_, err = f.WriteAt(b, at)
	return err
}
