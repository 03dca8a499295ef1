package lifecycle

import (
	"context"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

const (
	// failureReportTime limits by how much ReportFailure delays the exit of the process.
	failureReportTime = time.Second
	// failureWitnesses brokers get the report, so that it outlives the restart of one.
	failureWitnesses = 2
)

// ReportFailure tells other brokers why this node is about to exit, and they record it as an event. Otherwise only this
// node's own log would have the cause, and its disk may be what has failed. It works after Stop, and is best effort.
func (b *Broker) ReportFailure(cause error) {
	ctx, cancel := context.WithTimeout(context.Background(), failureReportTime)
	defer cancel()
	peers := NewPeers(b, b.opts.InterBrokerListener, "broker-failure")
	defer peers.Close()
	var sending sync.WaitGroup
	defer sending.Wait()
	witnesses := 0
	for id, other := range b.Image().Brokers().All() {
		if id == b.opts.NodeID || other.Fenced || witnesses == failureWitnesses {
			continue
		}
		witnesses++
		sending.Go(func() {
			req := call.ReportFailure.Request(extension.BrokerFailure{Broker: b.opts.NodeID, Cause: cause.Error()})
			if _, err := peers.Do(ctx, id, req, 0); err != nil {
				b.opts.Logger.Warn("cannot tell a broker why this node exits", "broker", id, "cause", err)
			}
		})
	}
}
