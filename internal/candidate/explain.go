package candidate

import (
	"fmt"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/display"
)

// Status explains why a partition has no leader yet. `stele topic describe --output json` prints it.
type Status struct {
	// WaitingFor lists the brokers that may have committed records that the others lack.
	WaitingFor []int32   `json:"waitingFor"`
	Replicas   []Replica `json:"replicas"`
	// Advice says how to proceed, and at what risk.
	Advice string `json:"advice"`
}

// Replica is a Log for display. The epoch and the offset are -1 if unknown.
type Replica struct {
	Broker    int32  `json:"broker"`
	State     string `json:"state"` // has-log, no-log, unreadable, not-reported or cannot-report
	LastEpoch int32  `json:"lastEpoch"`
	EndOffset int64  `json:"endOffset"`
	Summary   string `json:"summary"`
}

var stateTexts = map[State]struct{ name, summary string }{
	HasLog:       {"has-log", "has an empty log"},
	NoLog:        {"no-log", "has lost its log"},
	Unreadable:   {"unreadable", "cannot read its log"},
	NotReported:  {"not-reported", "has not reported"},
	CannotReport: {"cannot-report", "does not support reports"},
}

// Explain returns the status of a leaderless partition with these replicas. partition is a name such as orders-3.
func Explain(partition string, logs []Log) Status {
	s := Status{WaitingFor: []int32{}}
	var wiped, damaged []int32
	best, lost, found := MostComplete(logs)
	for _, l := range logs {
		text := stateTexts[l.State]
		r := Replica{Broker: l.Broker, State: text.name, LastEpoch: -1, EndOffset: -1, Summary: text.summary}
		if l.State == HasLog {
			r.LastEpoch, r.EndOffset = l.LastEpoch, l.EndOffset
			if l.LastEpoch >= 0 {
				r.Summary = fmt.Sprintf("has end offset %d in leader epoch %d", l.EndOffset, l.LastEpoch)
			} else if l.EndOffset > 0 {
				r.Summary = fmt.Sprint("has end offset ", l.EndOffset)
			}
		} else if l.Damaged() {
			r.LastEpoch, r.EndOffset = l.LastEpoch, l.EndOffset
			r.Summary = fmt.Sprintf("has a damaged log with end offset %d in leader epoch %d", l.EndOffset, l.LastEpoch)
		}
		s.Replicas = append(s.Replicas, r)
		if l.Awaited(best) {
			if s.WaitingFor = append(s.WaitingFor, l.Broker); l.Damaged() {
				damaged = append(damaged, l.Broker)
			}
		} else if l.Required && l.State == NoLog {
			wiped = append(wiped, l.Broker)
		}
	}
	complete := slices.ContainsFunc(logs, func(l Log) bool { return l.Required && l.State == HasLog })
	if len(s.WaitingFor) == 0 && complete {
		s.WaitingFor = append(s.WaitingFor, best.Broker) // it is still fenced
		for _, l := range logs {
			if lost && l.State == NotReported {
				s.WaitingFor = append(s.WaitingFor, l.Broker)
			}
		}
		s.Advice = "A leader is elected when the brokers have finished starting."
		return s
	}
	if len(s.WaitingFor) == 0 {
		s.WaitingFor = append(s.WaitingFor, wiped...)
	}
	s.Advice = "No replica is known to have been in sync."
	if len(s.WaitingFor) > 0 {
		s.Advice = fmt.Sprintf("Start %s with the original log directories.", brokers(s.WaitingFor))
	}
	if len(damaged) > 0 {
		s.Advice = fmt.Sprintf("Stop %s, restore the damaged segment or run `stele log salvage`, and start it again.",
			brokers(damaged))
	}
	command := "`stele partition elect --unclean " + partition + "`"
	switch {
	case complete:
		s.Advice += fmt.Sprintf(" To proceed now, %s elects broker %d, which was in sync. After a power failure, it may lack records from offset %d on.",
			command, best.Broker, best.EndOffset)
	case found:
		s.Advice += fmt.Sprintf(" To proceed now, %s elects broker %d, which was not in sync. Any records from offset %d on are then lost.",
			command, best.Broker, best.EndOffset)
	case !slices.ContainsFunc(logs, Log.Unknown):
		s.Advice += fmt.Sprintf(" To proceed now, %s restarts the partition without its local records.", command)
	default:
		s.Advice += " No other replica has reported a log."
	}
	return s
}

// Summary returns one line that names the awaited brokers and what each replica holds.
func (s Status) Summary() string {
	var held []string
	for _, r := range s.Replicas {
		held = append(held, fmt.Sprintf("broker %d %s", r.Broker, r.Summary))
	}
	return fmt.Sprintf("waiting for %s: %s", brokers(s.WaitingFor), strings.Join(held, ", "))
}

func brokers(ids []int32) string {
	switch len(ids) {
	case 0:
		return "an unclean election"
	case 1:
		return "broker " + display.IDs(ids)
	}
	return "brokers " + display.IDs(ids)
}
