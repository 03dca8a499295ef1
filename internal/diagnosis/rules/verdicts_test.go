package rules

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// doctor returns the report on a healthy cluster that has the scene's group.
func (s *scene) doctor() Report {
	cluster := healthySnapshot()
	slices.SortStableFunc(s.recorded, func(a, b *events.Event) int { return a.Time.Compare(b.Time) })
	cluster.ExaminedGroups, cluster.GroupEvents, cluster.GroupsReadAt = []*Group{s.Group}, s.recorded, now
	return cluster.Diagnose()
}

func TestAGroupWithoutMembersIsJudgedByItsHistory(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		change  func(*scene)
		outline string
	}{
		"a service has died":                     {func(*scene) {}, GroupStopped},
		"a share consumer has died":              {func(s *scene) { s.Share, s.Positions[0].Progress = true, nil }, GroupStopped},
		"a nightly job has ended":                {func(s *scene) { s.Uptime.NetMs = -5 * hourMs }, ""},
		"an experiment has ended":                {func(s *scene) { s.Uptime.NetMs = minuteMs }, ""},
		"a console consumer has ended":           {func(s *scene) { s.Name = "console-consumer-7" }, ""},
		"the topic is idle":                      {func(s *scene) { s.Positions[0].Lag = 0 }, ""},
		"a consumer is about to scale from zero": {func(s *scene) { s.stuck(0, 9000, 30) }, ""},
		"a lagging service is being deployed":    {func(s *scene) { s.stuck(0, 30, 9000) }, ""},
		"the brokers were restarted": {func(s *scene) {
			s.CoordinatorAge = time.Second
			s.stuck(0, 9000, 1).LagTime = time.Hour
		}, GroupStopped},
	} {
		s := newScene(1)
		s.Members, s.Uptime = nil, &extension.Uptime{NetMs: hourMs, AgoMs: 65_000}
		s.stuck(0, 65, 65)
		c.change(s)
		if got := outline(s.doctor()); got != c.outline {
			t.Errorf("%s: got %q, want %q", name, got, c.outline)
		}
	}
}

func TestACrashLoopWithBackOffIsOneProblemThroughout(t *testing.T) {
	t.Parallel()
	const stay = 4
	starts := []int{0, 14, 38, 82, 166, 330, 634, 938, 1242, 1546, 1850, 2154}
	ids := map[string]bool{}
	for second := 60; second < 2400; second += 2 {
		s := newScene(1)
		member := s.Members[0]
		s.Members = nil
		s.stuck(0, second, second)
		for _, start := range starts {
			member.MemberID = fmt.Sprint("m", start)
			if second < start {
				break
			}
			s.join(second-start, "app", member.MemberID)
			if second < start+stay {
				s.Members = []groups.GroupMember{member}
			} else {
				s.leave(second-start-stay, "app", member.MemberID, events.LeaveRequested)
			}
		}
		problems := s.doctor().Problems()
		if len(problems) != 1 || !strings.Contains(problems[0].Advice, "--topic t:0 --offset 5") {
			t.Fatalf("after %d s: got %+v, want one problem with the offset", second, problems)
		}
		ids[problems[0].ID] = true
	}
	if len(ids) != 1 {
		t.Errorf("got the IDs %v, want one", ids)
	}
}

func TestOnlyALongTransactionBlocksAGroup(t *testing.T) {
	t.Parallel()
	for seconds, want := range map[int]string{59: "", 160: GroupBlocked} {
		s := newScene(1)
		p := s.stuck(0, seconds, seconds)
		p.Ends[0].AgoMs, p.Ends[0].LastStableOffset = int64(seconds)*1000, 0
		p.Ends[1].LastStableOffset, p.Ends[2].LastStableOffset = 5, 5
		if got := outline(s.doctor()); got != want {
			t.Errorf("open for %d s: got %q, want %q", seconds, got, want)
		}
	}
}

func TestIgnoredPartitionsNotifyOnceMetadataShouldHaveBeenRefreshed(t *testing.T) {
	t.Parallel()
	for waited, quiet := range map[time.Duration]bool{2 * time.Minute: true, 6 * time.Minute: false} {
		s := newScene(1)
		added := partitionID("t", 59)
		s.Unassigned = append(s.Unassigned, added)
		s.Positions = append(s.Positions, Position{TopicPartition: added, Offset: -1, Lag: 2876, LagTime: waited})
		found := s.doctor().Findings
		if len(found) != 1 || found[0].Quiet != quiet || !strings.Contains(found[0].Summary, "2876 records") {
			t.Errorf("after %v: got %+v, want one finding with the records, and quiet to be %v", waited, found, quiet)
		}
		collected := GroupSnapshot{State: Explanation{At: now}, Progress: s.Group}
		if x := collected.Diagnose(); !x.hasProblem(PartitionsUnassigned) {
			t.Errorf("after %v: explain has %+v, want it to agree with doctor", waited, x.Problems)
		}
	}
}

func TestAStrangerCausesOnlyQuietFindingsAndNoDangerousGrant(t *testing.T) {
	t.Parallel()
	denial := func(principal, operation, resourceType, resource string) activity.Symptom {
		return activity.Symptom{Principal: principal, API: "Fetch", Unauthorized: true, Failure: activity.Failure{
			Error:  resourceType + "_AUTHORIZATION_FAILED",
			Denial: &activity.Denial{Operation: operation, ResourceType: resourceType, Resource: resource},
		}}
	}
	scan := activity.Symptom{Principal: anonymous, API: activity.Connection, Failure: activity.Failure{Error: activity.RequestRejected}}
	for name, c := range map[string]struct {
		symptom       activity.Symptom
		quiet, grants bool
	}{
		"a stranger poses as a replica":     {denial("User:eve", "CLUSTER_ACTION", "CLUSTER", "kafka-cluster"), true, false},
		"a stranger alters ACLs":            {denial("User:eve", "ALTER", "CLUSTER", "kafka-cluster"), true, false},
		"a stranger reads offsets":          {denial("User:eve", "READ", "TOPIC", "__consumer_offsets"), true, false},
		"a client has not logged in":        {denial(anonymous, "READ", "TOPIC", "t"), true, false},
		"a new application has no ACL yet":  {denial("User:new", "READ", "TOPIC", "t"), true, true},
		"an application has lost its ACL":   {denial("User:ann", "READ", "TOPIC", "t"), false, true},
		"an application poses as a replica": {denial("User:ann", "CLUSTER_ACTION", "CLUSTER", "kafka-cluster"), false, false},
		"a scanner":                         {scan, true, false},
	} {
		s := healthySnapshot()
		c.symptom.Host, c.symptom.Ongoing = "10.0.0.7", true
		s.health(1).Symptoms = []activity.Symptom{c.symptom}
		s.health(2).Established = map[string][]string{"User:ann": {"10.0.0.7"}}
		f := s.Diagnose().Findings[0]
		if f.Quiet != c.quiet || (f.Severity == Critical) == c.quiet || strings.Contains(f.Fix, "acl add") != c.grants {
			t.Errorf("%s: got %+v, want quiet to be %v, and a grant to be %v", name, f, c.quiet, c.grants)
		}
	}
}

func TestManyNotesAreCutToAFewLines(t *testing.T) {
	t.Parallel()
	r := Report{Notes: append(asNotes(UnusualSetting, slices.Repeat([]string{"setting"}, 9)), asNotes(RecentChange, []string{"change"})...)}
	want := []string{"change", "setting", "and 8 more, which `stele doctor --notes` shows"}
	if got := Summaries(r.FewNotes()); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestAWrongPasswordNotifiesOnlyFromAHostOfThatUser(t *testing.T) {
	t.Parallel()
	for host, quiet := range map[string]bool{"10.0.0.7": false, "10.0.0.8": true, "192.0.2.1": true} {
		s := healthySnapshot()
		s.health(1).Symptoms = []activity.Symptom{{
			Principal: "User:ann", Host: host, API: activity.Connection, Ongoing: true,
			Failure: activity.Failure{Error: activity.AuthenticationFailed},
		}}
		s.health(2).Established = map[string][]string{"User:ann": {"10.0.0.7"}, "User:bob": {"10.0.0.8"}}
		if f := s.Diagnose().Findings[0]; f.Quiet != quiet {
			t.Errorf("from %s: got %+v, want quiet to be %v", host, f, quiet)
		}
	}
}

func TestADenialNotifiesOnlyIfAccessWasTakenAway(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		reason events.Reason
		acl    string
		quiet  bool
	}{
		{events.ACLCreated, "ALLOW User:bob WRITE on TOPIC t from *", true},
		{events.ACLDeleted, "ALLOW User:bob WRITE on TOPIC t from *", true},
		{events.ACLCreated, "ALLOW User:ann WRITE on TOPIC ann (prefixed) from *", true},
		{events.ACLDeleted, "ALLOW User:ann WRITE on TOPIC t (prefixed) from *", false},
		{events.ACLCreated, "DENY User:* ALL on TOPIC * from *", false},
	} {
		s := healthySnapshot()
		s.denies(access.AccessExplanation{})
		s.DenialCauses, s.HasAllRecentEvents = nil, true
		s.Recent = []*events.Event{{Time: now, Reason: c.reason, Details: map[string]string{"acl": c.acl}}}
		f := s.Diagnose().Findings[0]
		if f.Quiet != c.quiet || (f.Severity == Critical) == c.quiet {
			t.Errorf("%s %s: got %+v, want quiet to be %v", c.reason, c.acl, f, c.quiet)
		}
		s.Recent, s.Watch = nil, &extension.WatchStatus{Incidents: []extension.Incident{{Keys: f.Keys()}}}
		if s.Diagnose().Findings[0].Quiet {
			t.Error("the denial became quiet without its event, want it to stay as it is while its incident is open")
		}
	}
}

func TestAToolThatOnlyFetchesOffsetsIsGrantedOnlyDescribe(t *testing.T) {
	t.Parallel()
	s := healthySnapshot()
	s.suffer(1, "OffsetFetch", "", "GROUP_AUTHORIZATION_FAILED", "")
	s.health(1).Symptoms[0].Denial = &activity.Denial{Operation: "DESCRIBE", ResourceType: "GROUP", Resource: "g"}
	if fix := s.Diagnose().Findings[0].Fix; !strings.Contains(fix, "--operation describe --group g") {
		t.Errorf("got %q, want a grant of DESCRIBE", fix)
	}
}

func TestAFailedLoginNamesTheChangeOfThePassword(t *testing.T) {
	t.Parallel()
	s := healthySnapshot()
	s.suffer(1, activity.Connection, "", activity.AuthenticationFailed, "")
	s.Recent = []*events.Event{{Time: now, Reason: events.CredentialSet, Details: map[string]string{"user": "ann"}}}
	if got := s.Diagnose().Findings[0].Evidence; !strings.Contains(got[0], "the password of User:ann was set") {
		t.Errorf("got %q, want the change of the password first", got)
	}
}

func TestFailedLoginsThatHaveStoppedSayWhenTheWarningEnds(t *testing.T) {
	t.Parallel()
	for sinceLatest, wantEnd := range map[time.Duration]bool{time.Second: false, 40 * time.Second: true} {
		s := healthySnapshot()
		s.suffer(1, activity.Connection, "", activity.AuthenticationFailed, "")
		login := &s.health(1).Symptoms[0]
		login.Ongoing, login.LatestMs = false, sinceLatest.Milliseconds()
		evidence := strings.Join(s.Diagnose().Findings[0].Evidence, "; ")
		if strings.Contains(evidence, "this warning ends within") != wantEnd {
			t.Errorf("%s after the last failure: got %q, want the warning's end in it: %t", sinceLatest, evidence, wantEnd)
		}
	}
}

func TestADenialThatHasStoppedIsANoteUnlessAccessWasTakenAway(t *testing.T) {
	t.Parallel()
	s := healthySnapshot()
	s.denies(access.AccessExplanation{})
	s.DenialCauses, s.HasAllRecentEvents = nil, true
	denial := &s.health(1).Symptoms[0]
	denial.Ongoing, denial.LatestMs = false, 61_000
	report := s.Diagnose()
	if notes := strings.Join(Summaries(report.Notes), "; "); len(report.Findings) > 0 || !strings.Contains(notes, "was denied") {
		t.Errorf("got %+v and the notes %q, want only a note", report.Findings, notes)
	}
	deleted := map[string]string{"acl": "ALLOW User:ann WRITE on TOPIC t from *"}
	s.Recent = []*events.Event{{Time: now, Reason: events.ACLDeleted, Details: deleted}}
	if found := s.Diagnose().Findings; len(found) != 1 {
		t.Errorf("got %+v, want a finding after the deletion of the user's ACL", found)
	}
}

func TestAProducerThatMayWriteNowhereGetsNoGrantOnTheCluster(t *testing.T) {
	t.Parallel()
	s := healthySnapshot()
	s.suffer(1, "InitProducerId", "", "CLUSTER_AUTHORIZATION_FAILED", "")
	s.health(1).Symptoms[0].Denial = &activity.Denial{Operation: "IDEMPOTENT_WRITE", ResourceType: "CLUSTER", Resource: "kafka-cluster"}
	if f := s.Diagnose().Findings[0]; f.Fix != "" || !strings.Contains(f.Advice, "remove the producer") {
		t.Errorf("got %+v, want the advice to remove the producer, and no command", f)
	}
}
