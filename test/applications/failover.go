package applications

import (
	"fmt"
	"time"
)

// AcrossFailover kills all applications, calls promote, and starts them again without the local state of Streams, as
// docs/how-to/disaster-recovery.md says. promote must make their address lead to the promoted cluster, and return the time
// up to which that cluster must have every acknowledged item. The later items that are missing are no longer expected.
//
// Start the suite without the application deployment, which would never finish the item in which it is killed.
func (s *Suite) AcrossFailover(promote func() time.Time) {
	s.t.Helper()
	s.stopStreams()
	for name := range s.stop {
		s.stopApplication(name)
	}
	s.writersKilled = time.Now()
	s.acceptLossAfter(promote())
	s.startStopped()
	s.AwaitProgress()
}

// AllowRepeats makes CheckResults accept that exactly-once applications have processed input twice, or have results of
// input that is lost. They must still have skipped nothing. That is all that a forced promotion from Apache Kafka promises.
func (s *Suite) AllowRepeats() { s.allowsRepeats = true }

// checkNoneSkipped returns an error if an expected item lacks a result.
func (c contents) checkNoneSkipped(expected []item) error {
	counts := c.countValues()
	isExpected := map[item]bool{}
	for _, it := range expected {
		isExpected[it] = true
		for _, want := range resultsByKind[it.kind] {
			if value := fmt.Sprint(want.prefix, it.number); counts[valueInTopic{want.topic, value}] == 0 {
				return fmt.Errorf("the topic %s lacks %q, want it at least once", want.topic, value)
			}
		}
	}
	lastTotals := map[string]record{}
	for _, total := range c["totals"] {
		lastTotals[total.key] = total
	}
	orders := map[string]int{} // by account
	for _, order := range c["orders"] {
		orders[order.key]++
		var counted int
		fmt.Sscan(lastTotals[order.key].value, &counted)
		mustBeCounted := isExpected[item{"orders", order.number()}] || order.number() <= lastTotals[order.key].number()
		if mustBeCounted && counted < orders[order.key] {
			return fmt.Errorf("the last total of %s is %d, want at least %d", order.key, counted, orders[order.key])
		}
	}
	return nil
}
