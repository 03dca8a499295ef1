package applications

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// writers has the application that creates the items of each kind, in the topic of that name.
var writers = map[string]string{"transfers": "shop", "orders": "shop", "jobs": "shop", "readings": "sensor"}

// AcrossRestore calls restore, which loses the cluster, restores it, and returns the time of the restore point. It does for
// the applications only what docs/how-to/backup.md says. The test fails if an item that was acknowledged before the point
// is missing. The later items that are missing are no longer expected.
//
// Start the suite without the application deployment, which would wait for ever for a lost record of its own.
func (s *Suite) AcrossRestore(restore func() time.Time) {
	s.t.Helper()
	s.stopStreams()
	s.restoring.Store(true)
	point := restore()
	if s.clientFiles != "" {
		// The client files make every producer idempotent, and the guide says to restart such producers.
		for _, name := range []string{"shop", "bank", "sensor", "pipeline"} {
			s.stopApplication(name)
		}
		s.writersKilled = time.Now()
	}
	s.startStopped()
	s.acceptLossAfter(point)
	s.AwaitProgress()
	s.restoring.Store(false)
}

// acceptLossAfter stops expecting the missing items that were acknowledged after a time. It fails the test for earlier ones.
func (s *Suite) acceptLossAfter(point time.Time) {
	s.t.Helper()
	// An item that is not acknowledged yet is still being sent, and must arrive.
	h := s.readHistory()
	stored := s.readTopics().items()
	lost := 0
	for it := range h.begun {
		acknowledged := h.done[writers[it.kind]][it]
		if stored[it] || len(acknowledged) == 0 {
			continue
		}
		if acknowledged[0].Before(point) {
			s.t.Fatalf("%v is missing, want it restored: it was acknowledged at %v, before the point at %v", it, acknowledged[0], point)
		}
		s.lost[it] = true
		lost++
	}
	s.t.Logf("%d items from after the point are lost", lost)
	for _, app := range s.apps {
		s.wentBack[app.name] = true
	}
}

// endedByRestore reports whether an application has exited for a reason that the guide announces: the bank's transactional
// producer is fenced, an idempotent librdkafka producer has lost its latest records, or the cluster was away for longer
// than the shop's producer waits.
func (s *Suite) endedByRestore(app application) bool {
	if !s.restoring.Load() {
		return false
	}
	if app.name == "shop" && strings.Contains(s.clientLog(app), "errors.TimeoutException") {
		s.shopTimedOut.Store(time.Now().UnixMilli())
		return true
	}
	isOutOfSequence := app.language == python && strings.Contains(s.clientLog(app), "out of order sequence")
	return app.name == "bank" || isOutOfSequence
}

// forgetLost removes the items that restores have removed, and those that a writer gave up without an acknowledgement.
func (s *Suite) forgetLost(h *history) {
	for it, began := range h.begun {
		wasGivenUp := writers[it.kind] == "shop" && len(h.done["shop"][it]) == 0 && began.UnixMilli() <= s.shopTimedOut.Load()
		wasCutOff := len(h.done[writers[it.kind]][it]) == 0 && began.Before(s.writersKilled)
		if s.lost[it] || wasGivenUp || wasCutOff {
			delete(h.begun, it)
		}
	}
}

// AcrossUndo stops the applications bank and totals, calls undo, which takes their groups and their output back, and starts
// them again.
func (s *Suite) AcrossUndo(undo func()) {
	s.t.Helper()
	s.stopApplication("bank")
	s.stopStreams()
	undo()
	s.wentBack["bank"], s.wentBack["totals"] = true, true
	s.startStopped()
	s.AwaitProgress()
}

// AcrossUndelete calls deleteAndUndelete, which takes the topic orders away for a few seconds. Only Streams may exit, and
// is restarted as docs/how-to/undelete.md says. Every item is still expected.
func (s *Suite) AcrossUndelete(deleteAndUndelete func()) {
	s.t.Helper()
	s.undeleting.Store(true)
	s.wentBack["totals"] = true
	s.AcrossOutage(deleteAndUndelete)
	s.undeleting.Store(false)
}

// endedByDeletion reports whether Streams has exited because its input topic was missing, as it does on any broker.
func (s *Suite) endedByDeletion(app application) bool {
	return s.undeleting.Load() && strings.Contains(s.output(app), "MissingSourceTopicException")
}

func (s *Suite) stopApplication(name string) {
	s.stop[name]()
	delete(s.stop, name)
}

// stopStreams stops the Streams application, and deletes its local state.
func (s *Suite) stopStreams() {
	s.stopApplication("totals")
	s.must("deleting the state of Streams", os.RemoveAll(filepath.Join(s.dir, "totals-state")))
}

// number returns the number of the item that a record is about, with which its value ends.
func (r record) number() (number int64) {
	fmt.Sscan(r.value[strings.LastIndex(r.value, " ")+1:], &number)
	return number
}

// items returns the items that are stored in their topics.
func (c contents) items() map[item]bool {
	items := map[item]bool{}
	for kind := range writers {
		for _, r := range c[kind] {
			items[item{kind, r.number()}] = true
		}
	}
	return items
}

// checkLost returns an error if an exactly-once application has a result for an item that no longer exists.
func (c contents) checkLost(lost map[item]bool) error {
	for topic, kind := range map[string]string{"ledger": "transfers", "totals": "orders"} {
		for _, r := range c[topic] {
			if it := (item{kind, r.number()}); lost[it] {
				return fmt.Errorf("the topic %s has %q, want no result for %v, which a restore has removed", topic, r.value, it)
			}
		}
	}
	return nil
}
