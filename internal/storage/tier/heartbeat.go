package tier

import (
	"context"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/storage/document"
)

// A restore locks the store's owner out. That is right if the owner is lost, and wrong if somebody has only copied the owner's
// settings to a test cluster. The two clusters may be unable to reach each other, so the owner shows in the store that it runs.

const (
	heartbeatName = "heartbeat"
	// maxHeartbeatInterval costs 260,000 writes a month, and makes a restore wait for up to 20 seconds.
	maxHeartbeatInterval = 10 * time.Second
)

// Heartbeat is the latest sign that the store's owner was running.
type Heartbeat struct {
	// Sender describes the broker for an operator.
	Sender string `json:"sender"`
	// Time is in Unix ms, by the sender's clock. It is 0 if the store has no sign of any owner.
	Time int64 `json:"time"`
	// A running owner changes the heartbeat within twice IntervalMs.
	IntervalMs int64 `json:"intervalMs"`
}

// SendHeartbeat writes a heartbeat if one is due, and if this broker is among the store's writers. One broker of a cluster calls
// it every second. Failures are left to the uploads to report.
func (m *Manager) SendHeartbeat(ctx context.Context) {
	interval := min(max(m.o.Interval, time.Second), maxHeartbeatInterval)
	// The caller's ticks come a little early or late, and must not skip a heartbeat.
	isDue := time.Since(*m.heartbeatSent.Load()) >= interval*9/10
	// writable would sign the owner document, which a new cluster with the wrong store must not do.
	if !isDue || !m.Admitted() || m.writable(ctx) != nil {
		return
	}
	began := time.Now()
	beat := Heartbeat{Sender: m.o.Identity().String(), Time: m.o.Now().UnixMilli(), IntervalMs: interval.Milliseconds()}
	if m.bucket.Store.Put(ctx, m.bucket.ClusterKey(heartbeatName), BodyOf(document.Encode(beat))) == nil {
		m.heartbeatSent.Store(&began)
	}
}

// Heartbeat reads the owner's latest heartbeat.
func (b Bucket) Heartbeat(ctx context.Context) (Heartbeat, error) {
	var beat Heartbeat
	if _, err := b.Read(ctx, b.ClusterKey(heartbeatName), &beat); err != nil && !damaged(err) {
		return beat, err
	}
	points, _, err := b.pointIndex(ctx)
	if err != nil || len(points) == 0 {
		return beat, err
	}
	// Release 0.1.0 sends no heartbeats, but it renews its latest restore point within each backup interval.
	if latest := points[len(points)-1]; latest.UnchangedUntil > beat.Time+time.Minute.Milliseconds() {
		sender := fmt.Sprint("the broker that took restore point ", latest.ID)
		return Heartbeat{Sender: sender, Time: latest.UnchangedUntil, IntervalMs: latest.IntervalMs / 2}, nil
	}
	return beat, nil
}
