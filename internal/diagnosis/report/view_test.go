package report

import (
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func brokerDown() rules.Problem {
	return rules.Problem{
		Finding: rules.Finding{
			Check: rules.BrokerDown, Severity: rules.Critical, Summary: "broker 3 is down", Evidence: []string{"fenced"},
			Advice: "start it", Fix: "systemctl start stele", Nodes: []int32{3}, Groups: []string{"billing"}, CrashLoop: true,
			Application: "billing", Notify: []string{"payments"}, Declaration: "add maxDelay",
		},
		Consequences: []rules.Finding{{Check: rules.Leaderless, Summary: "orders-0 has no leader"}},
	}
}

func incidentOf(p rules.Problem) extension.Incident {
	incident := extension.Incident{Severity: string(p.Severity)}
	incident.Cause, incident.Consequences = StoreProblem(p)
	return incident
}

func TestANotificationSaysWhatDoctorSays(t *testing.T) {
	want := ViewOfProblem(brokerDown())
	want.Consequences[0].Relation = "also"
	if got := ViewOfIncident(incidentOf(brokerDown())); !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

// This fails for a new field of the stored form until brokerDown sets it, and StoreProblem and restore copy it.
func TestEveryStoredFieldOfAFindingIsWrittenAndReadBack(t *testing.T) {
	original := brokerDown()
	restored := reflect.ValueOf(restore(incidentOf(original).Cause))
	for field := range reflect.TypeFor[extension.IncidentFinding]().Fields() {
		if field.Name == "Topics" {
			continue // derived from the partitions
		}
		got, want := restored.FieldByName(field.Name), reflect.ValueOf(original.Finding).FieldByName(field.Name)
		if want.IsZero() || !reflect.DeepEqual(got.Interface(), want.Interface()) {
			t.Errorf("%s: got %v, want %v, which must not be the zero value", field.Name, got, want)
		}
	}
}

func TestAnIncidentThatHasEndedSuggestsNothing(t *testing.T) {
	incident := incidentOf(brokerDown())
	incident.Ended = time.Now()
	if view := ViewOfIncident(incident); view.Steps != nil || view.Evidence == nil {
		t.Errorf("got %+v, want the evidence and no steps", view)
	}
}

func TestACommandThatIsTooLongToStoreIsDroppedAndNotCut(t *testing.T) {
	p := brokerDown()
	p.Fix = "stele topic delete " + strings.Repeat("x", maxTextBytes)
	if got, want := ViewOfIncident(incidentOf(p)).Steps, []Step{{Advice: "start it"}, {Advice: p.Declaration}}; !slices.Equal(got, want) {
		t.Errorf("got the steps %q, want %q", got, want)
	}
}

func TestAViewLinksOnlyToTheDocumentation(t *testing.T) {
	for url, want := range map[string]string{"https://evil.example": "", rules.RisksURL: rules.RisksURL} {
		if got := ViewOf(rules.Finding{Check: "open-listener", URL: url}).Link; got != want {
			t.Errorf("a finding with the URL %s links to %q, want %q", url, got, want)
		}
	}
}
