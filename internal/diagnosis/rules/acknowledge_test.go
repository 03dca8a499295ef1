package rules

import (
	"fmt"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func TestAnAcknowledgedIncidentCoversItsConsequencesButNotTheNextIncident(t *testing.T) {
	t.Parallel()
	s := healthySnapshot()
	s.Dirs = nil
	s.Brokers[2].Fenced, s.Brokers[2].Status = true, nil
	s.Brokers[2].Failure = &admin.ContactFailure{Kind: admin.ConnectionRefused}
	s.Partitions[0].ISR = []int32{1, 2}
	s.Watch = &extension.WatchStatus{Incidents: []extension.Incident{{ID: "first", Keys: s.Diagnose().Findings[0].Keys()}}}
	down := s.Diagnose().Findings[0]
	s.Acknowledged = []string{fmt.Sprint(down.IDInIncident(), ":", s.Now.Add(time.Hour).UnixMilli())}
	if r := s.Diagnose(); len(r.Findings) > 0 || len(r.Acknowledged) != 2 {
		t.Errorf("got the findings %q and %d acknowledged ones, want the broker and its replicas acknowledged", outline(r),
			len(r.Acknowledged))
	}
	s.Watch.Incidents = nil
	if r := s.Diagnose(); len(r.Findings) != 2 {
		t.Errorf("when the broker fails again: got %q, want both findings", outline(r))
	}
}

func TestAnAcknowledgedWarningDoesNotCoverACriticalConsequence(t *testing.T) {
	t.Parallel()
	s := healthySnapshot()
	s.Acknowledged = []string{fmt.Sprint("slow:", s.Now.Add(time.Hour).UnixMilli())}
	open, _ := s.setAside([]Finding{
		{ID: "slow", Severity: Warning},
		{ID: "behind", CausedBy: "slow", Severity: Warning},
		{ID: "rejected", CausedBy: "behind", Severity: Critical},
	})
	if len(open) != 1 || open[0].ID != "rejected" {
		t.Errorf("got the open findings %+v, want only the critical one", open)
	}
}
