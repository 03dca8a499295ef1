package replica

import (
	"errors"
	"time"

	"github.com/stelelog/stele/internal/storage/log"
)

// shortRetention is the retention check interval while a disk is nearly full.
const shortRetention = 5 * time.Second

// schedule runs the periodic tasks: checkpoints, retention, delayed deletions, flushes and ISR shrinking.
func (m *Manager) schedule() {
	defer m.stopped.Done()
	// Retention and checkpoints wait for InitialDelay to keep startup fast. flush.ms and file.delete.delay.ms apply
	// immediately.
	rested := time.After(m.o.InitialDelay)
	checkpoints, retention := stoppedTicker(), stoppedTicker()
	defer checkpoints.Stop()
	defer retention.Stop()
	highWatermarks := time.NewTicker(m.o.HighWatermarkCheckpointInterval)
	defer highWatermarks.Stop()
	producers := time.NewTicker(m.o.ProducerExpiryInterval)
	defer producers.Stop()
	housekeeping := time.NewTicker(time.Second)
	defer housekeeping.Stop()
	laggards := time.NewTicker(m.o.ReplicaLagMax / 2)
	defer laggards.Stop()
	ends := time.NewTicker(endSampleInterval)
	defer ends.Stop()
	m.o.Dirs.CheckDiskSpace(m.now())
	var early time.Time // last retention run triggered by low disk space
	for {
		select {
		case <-m.closing:
			return
		case <-rested:
			checkpoints.Reset(m.o.CheckpointInterval)
			retention.Reset(m.o.RetentionInterval)
			m.retain()
		case <-highWatermarks.C:
			m.report("checkpoint high watermarks", m.o.Dirs.CheckpointHighWatermarks())
		case <-checkpoints.C:
			m.report("checkpoint recovery points and log starts", m.o.Dirs.CheckpointPositions())
		case <-housekeeping.C:
			now := m.now()
			short := m.o.Dirs.CheckDiskSpace(now)
			if m.o.Tier != nil {
				m.o.Tier.SetDiskShort(short)
			}
			if short && now.Sub(early) >= shortRetention {
				// The disk could fill up before the next regular check, so whatever is due is deleted now.
				early = now
				for _, p := range m.partitions() {
					p.pokeTier()
				}
				m.retain()
			}
			m.reclaimKept(now)
			m.o.Dirs.Housekeep(now)
			m.retryUnopened()
			m.retryPostponed()
			m.retrySyncedTopics()
		case <-producers.C:
			m.o.Dirs.ExpireProducers()
		case <-retention.C:
			m.retain()
		case <-ends.C:
			m.sampleEnds()
			m.sampleArrivals()
		case <-laggards.C:
			for _, p := range m.partitions() {
				p.shrinkISR(m.now())
			}
		}
	}
}

// stoppedTicker is a ticker that waits for its first Reset.
func stoppedTicker() *time.Ticker {
	t := time.NewTicker(time.Hour)
	t.Stop()
	return t
}

func (m *Manager) report(what string, err error) {
	if err != nil {
		m.o.Logger.Error("background task failed", "task", what, "error", err)
	}
}

// retain applies retention to every log.
func (m *Manager) retain() {
	for _, p := range m.partitions() {
		if m.isClosing() {
			// Close waits for this goroutine, and there may be thousands of logs left.
			return
		}
		if p.Err() != nil {
			continue
		}
		switch n, err := p.log().Retain(m.now()); {
		case errors.Is(err, log.ErrClosed): // moved or deleted
		case err != nil:
			m.report("retention", p.failedIO(err))
		case n > 0:
			// The log start offset has moved, which DeleteRecords requests and idle followers must see.
			p.wakeWaiters()
		}
	}
}
