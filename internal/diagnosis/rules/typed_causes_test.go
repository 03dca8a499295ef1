package rules

import (
	"testing"

	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
)

func TestConsequencesAreFoundWithoutAnyMessage(t *testing.T) {
	t.Parallel()
	rebalancing := Finding{Check: GroupRebalancing, Groups: []string{"g"}, culprits: []string{events.Client("app", "10.0.0.9")}}
	full := Finding{Check: DiskFull, Nodes: []int32{1}}
	expired := Finding{Check: CertificateExpiring, Severity: Critical, Nodes: []int32{1}}
	waiting := Finding{Check: ApplicationsWaiting, Severity: Critical}
	login := activity.Failure{Error: activity.AuthenticationFailed}
	handshake := activity.Failure{Error: activity.AuthenticationFailed, Cause: activity.HandshakeFailed}
	expelled := activity.Failure{Error: "UNKNOWN_MEMBER_ID", Group: "g"}
	for name, c := range map[string]struct {
		cause          Finding
		effect, client string
		failure        activity.Failure
		follows        bool
	}{
		"throttled for space":    {full, ClientsThrottled, "app", activity.Failure{Cause: activity.LowDiskSpace}, true},
		"throttled by a quota":   {full, ClientsThrottled, "app", activity.Failure{}, false},
		"certificate rejected":   {expired, ConnectionsFailing, "", activity.Failure{Cause: activity.CertificateRejected}, true},
		"handshake failed":       {expired, ConnectionsFailing, "", activity.Failure{Cause: activity.HandshakeFailed}, true},
		"wrong password":         {expired, ConnectionsFailing, "", activity.Failure{}, false},
		"login before a restore": {waiting, ConnectionsFailing, "", login, true},
		"TLS before a restore":   {waiting, ConnectionsFailing, "", handshake, false},
		"the client that leaves": {rebalancing, RequestsFailing, "app", expelled, true},
		"another client":         {rebalancing, RequestsFailing, "ap", expelled, false},
	} {
		y := &Symptom{activity.Symptom{ClientIDs: []string{c.client}, Failure: c.failure}, []int32{1}, false}
		effect := Finding{Check: c.effect, symptoms: []*Symptom{y}}
		if follows := causeOf(&effect, []Finding{c.cause}) != nil; follows != c.follows {
			t.Errorf("%s: follows from %s: %t, want %t", name, c.cause.Check, follows, c.follows)
		}
	}
}

func TestAMemberThatSaysWhyItLeavesIsNotSuspectedOfSlowPolls(t *testing.T) {
	t.Parallel()
	for _, hasReason := range []bool{false, true} {
		left := eventAt(300, events.MemberLeft, "g", "maxPollIntervalMs", 300_000, "hasClientReason", hasReason)
		if suspected := (membership{eventEpoch, left}).likelySlowPoll(); suspected == hasReason {
			t.Errorf("gave a reason: %t, suspected: %t; want a suspicion only without a reason", hasReason, suspected)
		}
	}
}

func TestThrottleIsIdentifiedByItsClientsAndNotByItsDescription(t *testing.T) {
	subject := func(clientID, description string) string {
		y := &Symptom{}
		y.Principal, y.API, y.ClientIDs, y.Detail = "User:ANONYMOUS", "Produce", []string{clientID}, description
		return throttleSubject([]*Symptom{y})
	}
	if subject("app", "one wording") != subject("app", "another wording") {
		t.Error("want the same subject after the description of the quota is reworded")
	}
	if subject("app", "one wording") == subject("other", "one wording") {
		t.Error("want different subjects for two anonymous applications")
	}
}
