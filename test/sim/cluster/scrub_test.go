package cluster

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"time"
)

// scrubInterval is log.scrub.interval.ms in scenarios with bit rot.
const scrubInterval = 20 * time.Second

// rot flips a bit in one replica of each partition of the converged cluster, and waits until the scrub has checked
// everything and nothing is damaged. The final checks then show whether the repairs were right.
func (w *world) rot() error {
	w.lines.rotten.Store(true)
	rng := rand.New(rand.NewPCG(w.seed, 0xb17))
	topics := []string{offsetsTopic, transactionsTopic}
	for _, k := range w.kinds {
		topics = append(topics, k.name)
	}
	for _, topic := range topics {
		for _, p := range w.partitionsOf(topic) {
			if err := w.hosts[pick(rng, p.replicas...)-1].flipBit(p, rng); err != nil {
				return err
			}
		}
	}
	time.Sleep(3 * scrubInterval)
	return within(healTime, func() error {
		for _, h := range w.hosts {
			if n := h.node().Replicas().ScrubStats().Damaged; n > 0 {
				return fmt.Errorf("node %d has not repaired %d damaged segments", h.id, n)
			}
		}
		return nil
	})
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
	var starts []int64
	header, end := make([]byte, 12), int64(0)
	for _, err := f.ReadAt(header, end); err == nil; _, err = f.ReadAt(header, end) {
		starts, end = append(starts, end), end+12+int64(binary.BigEndian.Uint32(header[8:]))
	}
	const crcStart = 21
	at, b := pick(rng, starts...)+crcStart+rng.Int64N(batchHeader-crcStart), header[:1]
	if _, err := f.ReadAt(b, at); err != nil {
		return err
	}
	b[0] ^= 1 << rng.IntN(8)
	h.w.lines.logf("fault: bit rot: node %d, byte %d of %s", h.id, at, name)
	h.w.coverage.hit("faults: bit rot")
	_, err = f.WriteAt(b, at)
	return err
}
