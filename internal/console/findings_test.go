package console

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/diagnosis/report"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func TestConsequencesAreShownInsideTheirCauseAndAcknowledgedFindingsApart(t *testing.T) {
	t.Parallel()
	report := rules.Report{
		Findings: []rules.Finding{
			{ID: "1", Check: "cause"}, {ID: "2", Check: "unrelated"},
			{ID: "3", Check: "effect", CausedBy: "1", Summary: "its-summary", Evidence: []string{"its-evidence"}},
		},
		Acknowledged: []rules.Acknowledged{{Finding: rules.Finding{Check: "skew", Summary: "accepted-summary"}}},
	}
	var page strings.Builder
	for _, part := range []struct {
		name string
		view any
	}{{"problems", report.Problems()}, {"set-aside", report}} {
		if err := templates().ExecuteTemplate(&page, part.name, part.view); err != nil {
			t.Fatal(err)
		}
	}
	want := regexp.MustCompile(`(?s)<li [^>]*data-check="cause".*<details data-check="effect".*its-summary.*its-evidence` +
		`.*<li [^>]*data-check="unrelated".*1 acknowledged finding.*accepted-summary`)
	if !want.MatchString(page.String()) || strings.Count(page.String(), "data-check") != 3 {
		t.Errorf("want three open findings, and a match of %s in:\n%s", want, &page)
	}
}

func TestTheHistoryPageLinksEachIncidentToItsDetails(t *testing.T) {
	t.Parallel()
	started := time.Date(2027, 1, 2, 3, 0, 0, 0, time.UTC)
	view := map[string]any{"DetailsURL": "/history?details=on", "History": report.History{Incidents: []report.PastIncident{
		{Incident: extension.Incident{ID: "ended", Started: started, Ended: started.Add(5 * time.Minute)}},
		{Incident: extension.Incident{ID: "open", Started: started}},
	}}}
	for name, want := range map[string]string{
		"history": `(?s)>5m<.*details=on#ended.*not resolved.*details=on#open`, "history-details": `(?s)id="ended".*id="open"`,
	} {
		var page strings.Builder
		if err := templates().ExecuteTemplate(&page, name, view); err != nil || !regexp.MustCompile(want).MatchString(page.String()) {
			t.Errorf("%s: got %v, want a match of %s in:\n%s", name, err, want, &page)
		}
	}
}
