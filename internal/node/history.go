package node

import (
	"context"
	"math"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/internal/telemetry/nodehistory"
)

// historyPause is the least time between two writes of the history, so that a flood of changes shares its writes.
const historyPause = 20 * time.Millisecond

func (n *shared) historyFiles() nodehistory.Files {
	return nodehistory.Files{FS: n.fs, Dir: n.data.MetadataDir, Prefix: extension.FileHistoryPrefix}
}

func (n *shared) historyReader() *nodehistory.Reader {
	return nodehistory.NewReader(n.id, n.historyFiles())
}

// keepHistory writes the node's changes and samples to its disk until ctx ends. No request waits for it.
func (n *Node) keepHistory(ctx context.Context) {
	writer := nodehistory.NewWriter(n.historyFiles())
	var lastEvent events.ID
	isFailing := false
	flush := func() {
		now := time.Now()
		page := n.ledger.Read(now, lastEvent, math.MaxInt)
		lastEvent = page.Last
		for _, e := range page.Events {
			writer.AddEvent(now, e)
		}
		err := writer.Flush(now)
		if err != nil && !isFailing {
			n.logger.Warn("the history for stele doctor --since cannot be written; retrying", "cause", err)
		}
		isFailing = err != nil
	}

	n.ledger.Record(n.logger, n.historyFiles().StartEvent())
	flush()
	sampledUntil := time.Now()
	for n.awaitHistoryWrite(ctx, sampledUntil) {
		// All nodes sample at the full minute, so that their samples can be added up.
		now := time.Now()
		if !now.Truncate(nodehistory.SampleInterval).Equal(sampledUntil.Truncate(nodehistory.SampleInterval)) {
			writer.AddSample(n.broker.sample(ctx, sampledUntil, now))
			sampledUntil = now
		}
		flush()
	}
	writer.AddSample(n.broker.sample(ctx, sampledUntil, time.Now()))
	if n.isShuttingDown.Load() {
		n.ledger.Record(n.logger, n.stopEvent())
	}
	flush()
}

// awaitHistoryWrite waits for a change or for the time of the next sample. It returns false once ctx has ended.
//
// A change is written at once, because the last change before a crash is the one that an operator will look for.
func (n *Node) awaitHistoryWrite(ctx context.Context, sampledUntil time.Time) bool {
	chans.Sleep(ctx, historyPause)
	nextSample := sampledUntil.Truncate(nodehistory.SampleInterval).Add(nodehistory.SampleInterval)
	// If the clock was set back by an hour, the samples must not pause for that hour.
	untilSample := min(time.Until(nextSample), nodehistory.SampleInterval)
	select {
	case <-ctx.Done():
	case <-n.ledger.Changed():
	case <-time.After(untilSample):
	}
	return ctx.Err() == nil
}

// stopEvent tells a requested shutdown from a shutdown that follows a fatal error.
func (n *Node) stopEvent() events.Entry {
	entry := events.Entry{Reason: events.NodeStopped, Cause: "it was asked to stop", Info: events.NodeInfo{}}
	if failure := n.failure.Load(); failure != nil {
		entry.Cause, entry.Warning = (*failure).Error(), true
	}
	return entry
}

// sample sums up the clients' activity since the previous sample. It measures the lag only if ctx has not ended.
func (b *brokerPart) sample(ctx context.Context, start, end time.Time) nodehistory.Sample {
	if !chans.IsClosed(b.serving) {
		// A dedicated controller, or a broker that is still starting, records only that it is running.
		return nodehistory.NewSample(start, end, nil, nil)
	}
	rows := b.activity.TakeTotals()
	lags := map[string]int64{}
	if ctx.Err() == nil && b.config.Int(config.MetricsMaxLagSeries) > 0 {
		for _, topic := range b.lag.Lags(ctx).Topics {
			lags[topic.Group] += topic.Records
		}
	}
	return nodehistory.NewSample(start, end, rows, lags)
}

// noteFailure remembers err for stopEvent, unless it is nil or the caller has only stopped waiting.
func (n *Node) noteFailure(ctx context.Context, err error) {
	if err != nil && ctx.Err() == nil {
		n.failure.Store(&err)
	}
}
