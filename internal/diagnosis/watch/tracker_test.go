package watch

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func finding(check string, severity rules.Severity, nodes ...int32) rules.Finding {
	return rules.Finding{ID: fmt.Sprint(check, nodes), Check: check, Severity: severity, Nodes: nodes, Summary: check}
}

func causedBy(cause, effect rules.Finding) rules.Finding {
	effect.CausedBy = cause.ID
	return effect
}

// checks returns count observations with the same findings.
func checks(count int, found ...rules.Finding) []observation {
	o := observation{report: rules.Report{Findings: found}, wouldShow: func(extension.IncidentFinding) bool { return true }}
	return slices.Repeat([]observation{o}, count)
}

func incomplete(count int) []observation {
	return slices.Repeat([]observation{{wouldShow: func(extension.IncidentFinding) bool { return false }}}, count)
}

func acknowledged(count int, f rules.Finding) []observation {
	o := checks(1)[0]
	o.report.Acknowledged = []rules.Acknowledged{{Finding: f}}
	return slices.Repeat([]observation{o}, count)
}

// track returns each change as the number of its check, the new state and the cause.
func track(s *state, observations []observation) (changes []string) {
	t := newTracker()
	for i, o := range observations {
		o.now = time.Unix(int64(20*i), 0)
		for _, incident := range t.observe(s, o) {
			status := incident.Severity
			if !incident.IsOpen() {
				status = "ended"
			}
			changes = append(changes, fmt.Sprint(i+1, " ", status, " ", incident.Cause.Check))
		}
	}
	return changes
}

func TestFindingsBecomeIncidents(t *testing.T) {
	t.Parallel()
	down, otherDown := finding(rules.BrokerDown, rules.Warning, 2), finding(rules.BrokerDown, rules.Warning, 3)
	isolated, voterDown := finding(rules.BrokerIsolated, rules.Warning, 2), finding(rules.VoterDown, rules.Warning, 2)
	slow, behind := finding(rules.BrokerSlow, rules.Warning, 2), finding(rules.UnderReplicated, rules.Warning, 2)
	noQuorum := finding(rules.NoController, rules.Critical, 2, 3)
	filling := finding(rules.DiskFilling, rules.Warning, 1)
	stranger := finding(rules.ConnectionsFailing, rules.Warning)
	stranger.Quiet = true
	type phases = [][]observation
	for name, c := range map[string]struct {
		phases phases
		want   string
	}{
		"a restart is too short":            {phases{checks(5, down), checks(5)}, ""},
		"a rolling restart does not add up": {phases{checks(4, down), checks(4, otherDown), checks(4, down)}, ""},
		"a warning opens and ends":          {phases{checks(10, down), checks(10)}, "6 warning broker-down, 14 ended broker-down"},
		"a critical problem opens sooner":   {phases{checks(10, noQuorum)}, "4 critical no-controller"},
		"a problem in every other check opens once": {
			slices.Repeat(phases{checks(1, down), checks(1)}, 50), "11 warning broker-down",
		},
		"an outage that changes its form stays one incident": {
			phases{
				checks(1, finding(rules.BrokerUnresponsive, rules.Critical, 2)), checks(9, down, causedBy(down, behind)),
				checks(5, isolated), checks(8, behind), checks(9),
			},
			"6 warning broker-down, 19 ended broker-down",
		},
		"the last moment of a recovery opens no incident": {phases{checks(5, isolated), checks(1, voterDown), checks(9)}, ""},
		"the last moment of a recovery is no news": {
			phases{checks(10, slow), checks(5, down), checks(1, voterDown), checks(9)}, "6 warning broker-slow, 20 ended broker-slow",
		},
		"a new form that stays is reported one check later": {phases{checks(5, isolated), checks(9, voterDown)}, "7 warning voter-down"},
		"a problem that changes its form in every check opens": {
			slices.Repeat(phases{checks(1, isolated), checks(1, down)}, 4), "7 warning broker-isolated",
		},
		"a critical problem does not wait for its form to stay": {
			phases{checks(3, finding(rules.BrokerUnresponsive, rules.Critical, 2)), checks(1, finding(rules.BrokerDown, rules.Critical, 2))},
			"4 critical broker-down",
		},
		"a consequence that outlasts its cause gets its own incident": {
			phases{checks(10, down, causedBy(down, behind)), checks(30, behind)},
			"6 warning broker-down, 14 ended broker-down, 27 warning under-replicated",
		},
		"a larger problem neither hides in an open incident nor ends it": {
			phases{checks(10, down), checks(10, noQuorum, causedBy(noQuorum, down), causedBy(noQuorum, otherDown))},
			"6 warning broker-down, 14 critical no-controller",
		},
		"a warning becomes critical once": {
			slices.Repeat(phases{checks(10, filling), checks(10, finding(rules.DiskFull, rules.Critical, 1))}, 3),
			"6 warning disk-filling, 14 critical disk-full",
		},
		"a broker dies while it is known to be slow": {
			phases{checks(10, slow), checks(30, down)},
			"6 warning broker-slow, 16 warning broker-down",
		},
		"a critical problem is repeated each day, and a warning is not": {
			phases{checks(9000, noQuorum, filling)},
			"4 critical no-controller, 6 warning disk-filling, 4324 critical no-controller, 8644 critical no-controller",
		},
		"a problem spreads": {
			phases{checks(10, behind), checks(90, finding(rules.UnderReplicated, rules.Warning, 2, 3))},
			"6 warning under-replicated, 25 warning under-replicated",
		},
		"a problem that keeps coming back stays open": {
			slices.Repeat(phases{checks(10, down), checks(10)}, 10),
			"6 warning broker-down, 14 ended broker-down, 26 warning broker-down",
		},
		"two incidents that become one finding have not spread": {
			phases{
				checks(10, behind, finding(rules.UnderReplicated, rules.Warning, 3)),
				checks(90, finding(rules.UnderReplicated, rules.Warning, 2, 3)),
			},
			"6 warning under-replicated, 6 warning under-replicated",
		},
		"failing uploads are one incident, whichever broker has something to upload": {
			phases{checks(10, finding(rules.UploadLag, rules.Warning, 1)), checks(30, finding(rules.UploadLag, rules.Warning, 2))},
			"6 warning " + rules.UploadLag,
		},
		"a short restore or first copy of a mirror wakes nobody": {
			phases{checks(40, finding(rules.RestoreUnfinished, rules.Warning), finding(rules.MirrorLagging, rules.Warning))}, "",
		},
		"what cannot be checked has not ended": {
			phases{checks(10, filling), incomplete(100), checks(10, filling)}, "6 warning disk-filling",
		},
		"planned work has a quarter of an hour": {phases{checks(50, finding(rules.Skew, rules.Warning))}, "45 warning skew"},
		"a stranger wakes nobody":               {phases{checks(100, stranger)}, ""},
		"an acknowledged problem does not open": {phases{acknowledged(100, down)}, ""},
		"the end of an acknowledgement is news": {
			phases{checks(10, down), acknowledged(10, down), checks(20, down)}, "6 warning broker-down, 24 warning broker-down",
		},
	} {
		if got := strings.Join(track(&state{}, slices.Concat(c.phases...)), ", "); got != c.want {
			t.Errorf("%s: got the changes %q, want %q", name, got, c.want)
		}
	}
}

func TestOneKindOfProblemCannotUseUpTheRoomOfOthers(t *testing.T) {
	t.Parallel()
	var found []rules.Finding
	for id := range int32(100) {
		found = append(found, finding(rules.DiskFilling, rules.Warning, id))
	}
	changes := track(&state{}, checks(10, append(found, finding(rules.BrokerDown, rules.Warning, 1))...))
	if len(changes) != maxOpenPerCheck+1 || !slices.Contains(changes, "6 warning broker-down") {
		t.Errorf("got %q, want %d disks and the broker", changes, maxOpenPerCheck)
	}
}

func TestOldIncidentsAreDroppedAndNoOtherBrokerBringsThemBack(t *testing.T) {
	t.Parallel()
	now := time.Now()
	for name, c := range map[string]struct{ bytes, wantKept int }{"by age": {1, 10}, "by size": {maxEndedBytes / 4, 4}} {
		var s state
		s.add(extension.TrackedIncident{Incident: extension.Incident{ID: "old, but open"}})
		for day := range 20 {
			ended := extension.Incident{ID: fmt.Sprint(day), Ended: now.Add(-time.Duration(day) * 24 * time.Hour)}
			ended.Cause.Summary = strings.Repeat("x", c.bytes)
			s.add(extension.TrackedIncident{Incident: ended})
		}
		other := state{s.clone()}
		s.trim(now)
		s.merge(other.clone())
		other.merge(s.clone())
		if len(s.Incidents) != c.wantKept || s.digest() != other.digest() {
			t.Errorf("%s: the brokers keep %d and %d incidents, want %d", name, len(s.Incidents), len(other.Incidents), c.wantKept)
		}
	}
}
