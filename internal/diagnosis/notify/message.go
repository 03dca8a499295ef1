package notify

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/diagnosis/report"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Status says why a message is sent.
type Status string

// The values of Status.
const (
	Opened  Status = "opened"
	Updated Status = "updated" // the problem has changed, its acknowledgement has ended, or it has been critical for another day
	Ended   Status = "ended"
	Test    Status = "test"
)

// Message is one notification. Its JSON form is part of the body of a webhook.
type Message struct {
	Status      Status             `json:"status"`
	ClusterID   string             `json:"clusterId"`
	ClusterName string             `json:"clusterName,omitempty"` // the setting cluster.name
	Broker      int32              `json:"broker"`                // the sender
	Time        time.Time          `json:"time"`
	Incident    extension.Incident `json:"incident"`
	// Missed is set if the incident has ended before any message about it could be delivered to this receiver.
	Missed bool `json:"missed,omitempty"`
}

// TestIncident returns the incident of a test message.
func TestIncident(broker int32, now time.Time) extension.Incident {
	incident := extension.Incident{ID: extension.IncidentID("test", uint64(broker), now), Severity: "warning", Started: now}
	incident.Cause.Check = "test"
	incident.Cause.Summary = fmt.Sprintf("broker %d can send notifications to this receiver", broker)
	return incident
}

// cluster returns what people call the cluster.
func (m Message) cluster() string { return cmp.Or(m.ClusterName, m.ClusterID) }

// Title returns one line, such as "WARNING: broker 2 is down".
func (m Message) Title() string {
	label := m.Incident.Severity
	if m.Status == Ended || m.Status == Test {
		label = string(m.Status)
	}
	return strings.ToUpper(label) + ": " + humanize.OneLine(report.ViewOfIncident(m.Incident).Summary)
}

// Text returns the evidence and the fix as plain text.
func (m Message) Text() string {
	var text strings.Builder
	// A name that a client has chosen must not be able to start a line, which could then pose as the fix.
	line := func(format string, args ...any) {
		text.WriteString(humanize.OneLine(fmt.Sprintf(format, args...)) + "\n")
	}
	incident, view := m.Incident, report.ViewOfIncident(m.Incident)
	started := incident.Started.UTC().Format(time.DateTime) + " UTC"
	switch m.Status {
	case Test:
		line("Somebody has asked the Stele cluster %s for this test message. You need not do anything.", m.cluster())
		return text.String()
	case Ended:
		line("The Stele cluster %s no longer reports this problem. It was noticed at %s, and then lasted %s.", m.cluster(), started,
			humanize.Duration(incident.Ended.Sub(incident.Started)))
		if !m.Missed {
			return text.String()
		}
		line("The message about its beginning could not be delivered. This was the evidence:")
	case Updated:
		line("This is an update on a problem that the Stele cluster %s first noticed at %s.", m.cluster(), started)
	case Opened:
		line("The Stele cluster %s first noticed this problem at %s.", m.cluster(), started)
	}
	line("")
	for _, fact := range slices.Concat(view.Context, view.Evidence) {
		line("- %s", fact)
	}
	for _, consequence := range view.Consequences {
		line("- %s: %s", consequence.Relation, consequence.Summary)
	}
	if m.Status == Ended {
		return text.String()
	}
	line("")
	for _, step := range view.Steps {
		line("What to do: %s", step.Advice)
		if step.Command != "" {
			line("  %s", step.Command)
		}
	}
	line("")
	if view.Link != "" {
		line("What this means: %s", view.Link)
	}
	line("To see the current state: stele doctor")
	line("To accept the problem until it ends: stele doctor acknowledge %s", incident.ID)
	return text.String()
}
