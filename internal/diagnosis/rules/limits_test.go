package rules

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// wantFindings checks the checks of a snapshot's findings, which are separated by spaces, and words in their texts.
func wantFindings(t *testing.T, s *Snapshot, checks string, words ...string) {
	t.Helper()
	found := s.Diagnose().Findings
	var got []string
	for _, f := range found {
		got = append(got, f.Check)
	}
	if strings.Join(got, " ") != checks {
		t.Fatalf("got %+v, want the checks %q", found, checks)
	}
	for _, word := range words {
		if !strings.Contains(fmt.Sprint(found), word) {
			t.Errorf("got %+v, want %q in it", found, word)
		}
	}
}

func TestLimitsAreReportedFromFourFifths(t *testing.T) {
	t.Parallel()
	connections := func(used, ofHost int64) extension.LimitUsage {
		return extension.LimitUsage{
			Name: "max.connections", Unit: "connection", WhenFull: extension.Rejects, Used: used, Limit: 100,
			LargestUser: "10.0.0.7", UserKind: extension.HostUser, LargestUse: ofHost,
		}
	}
	for name, c := range map[string]struct {
		byBroker []extension.LimitUsage
		words    []string // nil: no finding
	}{
		"below":           {[]extension.LimitUsage{connections(79, 79)}, nil},
		"a full cache":    {[]extension.LimitUsage{{Name: "cache", WhenFull: extension.Evicts, Used: 9, Limit: 9}}, nil},
		"a limit of zero": {[]extension.LimitUsage{{Name: "max.connections.per.ip", WhenFull: extension.Rejects}}, nil},
		"nearly full, with many users": {[]extension.LimitUsage{connections(80, 3)}, []string{
			"warning broker 1 is at 80% of the limit max.connections [at the limit, new connections are closed",
			"] check whether an application leaks",
		}},
		"full on one of two brokers": {[]extension.LimitUsage{connections(90, 80), connections(100, 97)}, []string{
			"critical broker 2 has reached the limit max.connections: host 10.0.0.7 has 97 connections",
			"on 10.0.0.7, check whether", "stele config set --broker 2 max.connections=200 ", "#limit-reached [1 2]",
		}},
		"the size of a group": {[]extension.LimitUsage{{
			Name: "group.max.size", Unit: "member", WhenFull: extension.Rejects, Used: 4,
			Limit: 4, LargestUser: "g", UserKind: extension.GroupUser, LargestUse: 4,
		}}, []string{"group g has 4 members", "stele config set --broker 1 group.max.size=8", "[g]"}},
		"a setting with a highest value": {[]extension.LimitUsage{{
			Name: "group.share.max.size", Unit: "member", WhenFull: extension.Rejects, Used: 600, Limit: 600,
		}}, []string{"group.share.max.size=1000"}},
		"a limit of a newer broker": {
			[]extension.LimitUsage{{Name: "new", Unit: "thing", WhenFull: extension.Rejects, Used: 9, Limit: 9}},
			[]string{"9 things", "documentation"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			s, checks := healthySnapshot(), ""
			for i, usage := range c.byBroker {
				s.Brokers[i].Status.Limits = []extension.LimitUsage{usage}
			}
			if c.words != nil {
				checks = LimitReached
			}
			wantFindings(t, s, checks, c.words...)
		})
	}
}

func TestOnlyConnectionsThatTheFullLimitRejectsAreItsConsequence(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		broker  int
		cause   activity.Cause
		follows bool
	}{
		{0, "", true}, {1, "", false},
		{0, activity.ConnectionRate, false},
	} {
		s := healthySnapshot()
		s.Brokers[0].Status.Limits = []extension.LimitUsage{
			{Name: "max.connections", WhenFull: extension.Rejects, Used: 9, Limit: 9},
		}
		s.Brokers[c.broker].Status.Clients = &activity.Health{Symptoms: []activity.Symptom{{
			Host: "10.0.0.7", API: activity.Connection, Ongoing: true,
			Failure: activity.Failure{Error: activity.ConnectionLimit, Cause: c.cause},
		}}}
		wantFindings(t, s, "limit-reached connections-failing")
		found := s.Diagnose().Findings
		if follows := found[1].CausedBy == found[0].ID; follows != c.follows {
			t.Errorf("%+v: the rejections are a consequence of the limit: %t, want %t", c, follows, c.follows)
		}
	}
}

// A test of package node checks that the names in bold are those of the limits that reject.
func TestEveryLimitThatRejectsHasAdvice(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../../docs/reference/limits.md")
	if err != nil {
		t.Fatal(err)
	}
	names := regexp.MustCompile("\\*\\*`([^`]+)`\\*\\*").FindAllStringSubmatch(string(page), -1)
	for _, name := range names {
		if _, ok := limitHelps[name[1]]; !ok {
			t.Errorf("%s has no advice, want an entry in limitHelps", name[1])
		}
	}
	if len(names) != len(limitHelps) {
		t.Errorf("limits.md has %d limits that reject, want the %d of limitHelps", len(names), len(limitHelps))
	}
}

func TestBrokerThatClosesConnectionsAtOnceIsNotSaidToHang(t *testing.T) {
	t.Parallel()
	s := healthySnapshot()
	s.Brokers[2].Failure = admin.NewContactFailure(&kgo.ErrFirstReadEOF{})
	wantFindings(t, s, BrokerUnresponsive, "max.connections")
	if text := fmt.Sprint(s.Diagnose().Findings); strings.Contains(text, "restart") {
		t.Errorf("got %s, want no advice to restart", text)
	}
}
