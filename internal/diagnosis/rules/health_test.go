package rules

import (
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/protocol/extension"
)

func TestDemotionIsAConsequenceOfAStallAndAWarningAfterIt(t *testing.T) {
	t.Parallel()
	s := healthySnapshot()
	s.broker(2).Demotion = extension.Demotion{Cause: extension.CauseDiskStalled, HealthyPeriodMs: 60_000}
	s.broker(2).Status.SickDirectories = []extension.SickDirectory{{Path: "/data", Stalled: true, ForMs: 9000}}
	during := s.Diagnose().Problems()
	if len(during) != 1 || during[0].Summary != "a disk of broker 2 has stalled" || len(during[0].Consequences) != 1 ||
		!strings.Contains(during[0].Evidence[0], "/data") {
		t.Errorf("want the stall of /data as the only problem, with the demotion as its consequence; got %+v", during)
	}

	s.broker(2).Status.SickDirectories = nil
	after := s.Diagnose().Findings
	if len(after) != 1 || after[0].Check != BrokerDemoted || after[0].Severity != Warning {
		t.Errorf("want only a warning of the demotion during the healthy period; got %+v", after)
	}
}
