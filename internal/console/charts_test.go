package console

import (
	"math"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/telemetry/activity"
)

func TestSteadyBrokersSumToASteadyRateWheneverTheirPointsStart(t *testing.T) {
	t.Parallel()
	steady := func(startMs, lengthMs, bytesPerMs int64, points int) (r activity.Report) {
		for i := range int64(points) {
			r.Series = append(r.Series,
				activity.Point{Time: time.UnixMilli(startMs + i*lengthMs), Millis: lengthMs, BytesIn: bytesPerMs * lengthMs})
		}
		return r
	}
	// Broker 1 ends at 121 s and broker 2 at 115 s. Broker 3 has just started.
	reports := map[int32]activity.Report{1: steady(1000, 10_000, 1, 12), 2: steady(7000, 10_800, 2, 10), 3: {}}
	for step, want := range map[time.Duration]int{10 * time.Second: 12, time.Minute: 2} {
		steps := sumSeries(reports, step)
		if len(steps) != want {
			t.Errorf("got %d steps of %s, want the %d that both brokers have reached", len(steps), step, want)
		}
		for _, s := range steps {
			if math.Abs(s.bytesIn-3000) > 0.001 {
				t.Errorf("the step of %s at %d s has %v bytes/s, want 3000", step, s.start.Unix(), s.bytesIn)
			}
		}
	}
}
