package election

import (
	"fmt"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/humanize"
)

// Status explains why a partition has no leader yet. `stele topic describe --output json` prints it.
type Status struct {
	// WaitingFor lists the brokers that may have committed records that the others lack.
	WaitingFor []int32   `json:"waitingFor"`
	Replicas   []Replica `json:"replicas"`
	// Advice says how to proceed, and at what risk.
	Advice string `json:"advice"`
	// Forced is what an unclean election would do now.
	Forced Forced `json:"uncleanElection"`
}

// Forced predicts an unclean election.
type Forced struct {
	Risk Risk `json:"risk"`
	// Leader is the broker that would be elected, or -1 if that is not known.
	Leader int32 `json:"leader"`
	// LostFrom is the first offset whose records may be lost, or -1 if that is not known.
	LostFrom int64 `json:"lostFrom"`
}

// Risk classifies what an unclean election can lose.
type Risk string

// The values of Risk.
const (
	RiskInSync    Risk = "in-sync"     // only records that the new leader lost in a power failure
	RiskOutOfSync Risk = "out-of-sync" // the records that the new leader had not replicated
	RiskEmpty     Risk = "empty"       // all local records, because no replica has a log
	RiskUnknown   Risk = "unknown"     // no running replica has reported a log
)

// Unpredictable is the prediction for a partition without a reported log.
var Unpredictable = Forced{Risk: RiskUnknown, Leader: -1, LostFrom: -1}

func predict(logs []Log) Forced {
	best, _, found := MostComplete(logs)
	switch {
	case slices.ContainsFunc(logs, func(l Log) bool { return l.Required && l.State == HasLog }):
		return Forced{Risk: RiskInSync, Leader: best.Broker, LostFrom: best.EndOffset}
	case found:
		return Forced{Risk: RiskOutOfSync, Leader: best.Broker, LostFrom: best.EndOffset}
	case !slices.ContainsFunc(logs, Log.Unknown):
		return Forced{Risk: RiskEmpty, Leader: -1, LostFrom: 0}
	}
	return Unpredictable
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
	s := Status{WaitingFor: []int32{}, Forced: predict(logs)}
	var wiped, damaged []int32
	best, _, _ := MostComplete(logs)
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
			s.WaitingFor = append(s.WaitingFor, l.Broker)
			if l.Damaged() {
				damaged = append(damaged, l.Broker)
			}
		} else if l.Required && l.State == NoLog {
			wiped = append(wiped, l.Broker)
		}
	}
	if len(s.WaitingFor) == 0 && best.LacksCommitted(logs) {
		for _, l := range logs {
			if l.State == NotReported {
				s.WaitingFor = append(s.WaitingFor, l.Broker) // it may have the last copy of those records
			}
		}
	}
	if len(s.WaitingFor) == 0 && s.Forced.Risk == RiskInSync {
		for _, l := range logs {
			if l.State == NotReported {
				s.WaitingFor = append(s.WaitingFor, l.Broker) // it was out of sync, but may have more
			}
		}
		if len(s.WaitingFor) == 0 {
			s.WaitingFor = append(s.WaitingFor, best.Broker) // it is still fenced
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
	if len(damaged) > 0 && len(logs) == 1 {
		// No election can succeed, because the only log stays closed.
		s.Advice = fmt.Sprintf("Stop %s and restore the damaged segments, or give up their records with "+
			"`stele partition salvage %s`.", brokers(damaged), partition)
		return s
	}
	if len(damaged) > 0 {
		s.Advice = fmt.Sprintf("Stop %s, restore the damaged segment or run `stele log salvage`, and start it again.",
			brokers(damaged))
	}
	command := "`stele partition elect --unclean " + partition + "`"
	switch s.Forced.Risk {
	case RiskInSync:
		s.Advice += fmt.Sprintf(" To proceed now, %s elects broker %d, which was in sync. After a power failure, it may lack records from offset %d on.",
			command, best.Broker, best.EndOffset)
	case RiskOutOfSync:
		s.Advice += fmt.Sprintf(" To proceed now, %s elects broker %d, which was not in sync. Any records from offset %d on are then lost.",
			command, best.Broker, best.EndOffset)
	case RiskEmpty:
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
		return "broker " + humanize.IDs(ids)
	}
	return "brokers " + humanize.IDs(ids)
}
