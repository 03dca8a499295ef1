package console

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/diagnosis/rules"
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
