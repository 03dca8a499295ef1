package applications

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

// MaxPause is the longest time for which a routine operation may hold up an item.
const MaxPause = 5 * time.Second

// MaxPauseInCut is the longest time for which a fault of the network between the nodes may hold up an item.
const MaxPauseInCut = 20 * time.Second

// initialRebalanceDelay is the default of group.initial.rebalance.delay.ms. A new classic group waits that long on purpose.
const initialRebalanceDelay = 3 * time.Second

// maxRepeatAge bounds how far an at-least-once application may go back. Offsets are committed every 5 seconds, and a share
// group's lock lasts 30 seconds. A later repeat means that a commit or an acknowledgement was lost.
const maxRepeatAge = 30*time.Second + MaxPause

// sessionTimeout is the default of a consumer's session.timeout.ms.
const sessionTimeout = 45 * time.Second

// An item is one unit of work.
type item struct {
	kind   string
	number int64
}

func (i item) String() string { return fmt.Sprintf("%s %d", i.kind, i.number) }

// history is what the applications have reported. Its outer maps have the name of an application as their key.
type history struct {
	begun     map[item]time.Time
	done      map[string]map[item][]time.Time // several times if the item was repeated
	recovered map[string]map[string]int       // counts by the name of the error
	// inDoubt has the items whose commit was under way when the application's process ended.
	inDoubt map[string]map[item]bool
	outages []outage
	// interruptedJoins counts how often the coordinator has moved during the initial delay of a new group, by the item's number.
	interruptedJoins map[int64]int
}

// An outage is a period in which the test has taken the whole cluster away.
type outage struct{ from, to time.Time }

// timeInOutages returns for how much of a period the cluster was away. An item that was processed just before an outage cannot be
// committed, and cannot be repeated before the outage ends.
func (h *history) timeInOutages(from, to time.Time) (total time.Duration) {
	for _, o := range h.outages {
		total += max(0, min(o.to.Sub(o.from), o.to.Sub(from), to.Sub(o.from), to.Sub(from)))
	}
	return total
}

func newHistory() *history {
	return &history{
		begun: map[item]time.Time{}, done: map[string]map[item][]time.Time{}, recovered: map[string]map[string]int{},
		inDoubt: map[string]map[item]bool{}, interruptedJoins: map[int64]int{},
	}
}

// add reads the output of an application.
func (h *history) add(app application, output string) {
	h.done[app.name] = map[item][]time.Time{}
	h.recovered[app.name] = map[string]int{}
	h.inDoubt[app.name] = map[item]bool{}
	committing := map[item]bool{}
	for line := range strings.Lines(output) {
		isCompleteReport := strings.HasPrefix(line, "@ ") && strings.HasSuffix(line, "\n")
		if !isCompleteReport {
			continue
		}
		// The output is read four times a second. With fmt.Sscanf, that would take half a core from a long test.
		var fields [5]string
		copy(fields[:], strings.Fields(line))
		millis, _ := strconv.ParseInt(fields[1], 10, 64)
		number, _ := strconv.ParseInt(fields[4], 10, 64)
		verb, it := fields[2], item{fields[3], number}
		switch verb {
		case "begin":
			h.begun[it] = time.UnixMilli(millis)
		case "committing":
			committing[it] = true
		case "started":
			maps.Copy(h.inDoubt[app.name], committing)
			clear(committing)
		case "done":
			delete(committing, it)
			h.done[app.name][it] = append(h.done[app.name][it], time.UnixMilli(millis))
		case "recovered":
			clear(committing) // the transaction was aborted, so its items must be processed again
			h.recovered[app.name][it.kind]++
			if it.kind == "InterruptedJoin" {
				h.interruptedJoins[it.number]++
			}
		}
	}
}

// checkProgress returns an error unless app has finished all items that began before a time, and a later item of each kind.
func (h *history) checkProgress(app application, since time.Time) error {
	hasLaterItem := map[string]bool{}
	for it, began := range h.begun {
		if !slices.Contains(app.kinds, it.kind) {
			continue
		}
		isDone := len(h.done[app.name][it]) > 0
		// If the commit of a killed process has succeeded, no process will ever report the item. [Suite.CheckResults] still
		// demands the item's results, exactly once.
		mayBeDone := isDone || h.inDoubt[app.name][it]
		if began.Before(since) && !mayBeDone {
			return fmt.Errorf("the application %s has not finished %v, which began at %s", app.name, it,
				began.Format("15:04:05.000"))
		}
		if began.After(since) && isDone {
			hasLaterItem[it.kind] = true
		}
	}
	for _, kind := range app.kinds {
		if !hasLaterItem[kind] {
			return fmt.Errorf("the application %s has finished no new item of the kind %s", app.name, kind)
		}
	}
	return nil
}

// longestPause returns the slowest of the items that began after a time and that app has finished.
func (h *history) longestPause(app application, since time.Time) (slowest item, longest time.Duration) {
	for it, times := range h.done[app.name] {
		began := h.begun[it]
		pause := times[0].Sub(began)
		if it.kind == "new-group" {
			// A group's members are not stored until they have joined, so each new coordinator begins the delay again, as in Kafka.
			// A restart moves a coordinator twice: away, and back.
			pause -= time.Duration(1+min(h.interruptedJoins[it.number], 2)) * initialRebalanceDelay
		}
		if began.After(since) && pause > longest {
			slowest, longest = it, pause
		}
	}
	return slowest, longest
}

// repeats returns how often app has processed an item again, and an error if it went back too far.
func (h *history) repeats(app application) (count int, err error) {
	for it, times := range h.done[app.name] {
		count += len(times) - 1
		first, last := times[0], times[len(times)-1]
		age := last.Sub(first)
		if age <= maxRepeatAge {
			continue
		}
		if limit := maxRepeatAge + max(h.sessionWait(app, first, last), h.timeInOutages(first, last)); age > limit {
			err = fmt.Errorf("the application %s processed %v again after %v, want at most %v", app.name, it, age, limit)
		}
	}
	return count, err
}

// sessionWait returns sessionTimeout if app processed nothing for at least that long between two times at which it
// processed an item. Otherwise it returns 0.
//
// A consumer whose LeaveGroup request is lost in an outage joins again as a new member. No coordinator may hand over the
// old member's partitions before that member's session ends. Only then can the consumer repeat its uncommitted items, so
// these repeats are late although no commit was lost.
func (h *history) sessionWait(app application, from, to time.Time) time.Duration {
	var processed []time.Time
	for _, times := range h.done[app.name] {
		processed = append(processed, times...)
	}
	processed = slices.DeleteFunc(processed, func(at time.Time) bool { return at.Before(from) || at.After(to) })
	slices.SortFunc(processed, time.Time.Compare)
	for i := 1; i < len(processed); i++ {
		if processed[i].Sub(processed[i-1]) >= sessionTimeout {
			return sessionTimeout
		}
	}
	return 0
}

func (s *Suite) logPath(app application) string { return filepath.Join(s.dir, app.name+".log") }

// output returns all that an application has printed, which is nothing before its first start.
func (s *Suite) output(app application) string {
	text, _ := os.ReadFile(s.logPath(app))
	return string(text)
}

func (s *Suite) readHistory() *history {
	h := newHistory()
	h.outages = s.outages
	for _, app := range s.apps {
		h.add(app, s.output(app))
	}
	s.forgetLost(h)
	return h
}

// clientLog returns the last lines that an application's client has logged.
func (s *Suite) clientLog(app application) string {
	const shown = 60
	lines := slices.Collect(strings.Lines(s.output(app)))
	lines = slices.DeleteFunc(lines, func(line string) bool { return strings.HasPrefix(line, "@ ") })
	return strings.Join(lines[max(0, len(lines)-shown):], "")
}
