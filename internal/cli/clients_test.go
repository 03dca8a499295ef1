package cli

import (
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/test/harness"
)

func TestClientsRejectsInvalidFlags(t *testing.T) {
	t.Parallel()
	for flag, advice := range map[string]string{
		"--by=rack": "use client, user", "--sort=size": "use traffic", "--since=4h": "keep the last 3h", "--limit=-1": "0 for all",
	} {
		fails(t, command.ExitUsage, []string{"clients", flag}, advice)
	}
}

func TestRejectedWritesAndDenialsAreVisibleAsFarAsACLsAllow(t *testing.T) {
	t.Parallel()
	s := startSecured(t, 0)
	ann := s.client("SCRAM", "SASL_SSL", "server", "client.id=anns-app")
	doctorSays := func(file string, args ...string) string {
		return s.run(file, "", append([]string{"doctor", "--timeout", "1m"}, args...)...).out
	}
	s.ok("", "", "config", "set", "--topic", "secret", "max.message.bytes=70")
	s.run("", "a record that is too large\n", "produce", "secret")
	s.ok(ann, "hello\n", "produce", "ann")
	s.run(ann, "hello\n", "produce", "secret")

	// A response can reach the client before the broker has recorded its request.
	harness.Until(t, "both failures", func() bool {
		out := s.ok("", "", "clients", "--topic", "secret")
		return strings.Contains(out, "MESSAGE_TOO_LARGE") && strings.Contains(out, "TOPIC_AUTHORIZATION_FAILED")
	})
	harness.Contains(t, s.ok("", "", "clients", "--topic", "ann"), "1 client used topic ann", "anns-app", "stele-admin")
	harness.Contains(t, s.ok("", "", "events", "--kind", "rejected"), "secret: requests rejected", "max.message.bytes 70")
	harness.Contains(t, doctorSays(""), "for topic secret have failed because a batch of records is larger", "max.message.bytes 70",
		"User:ann is denied DESCRIBE on topic secret", "--allow-principal User:ann --operation describe --topic secret")

	own := s.ok(ann, "", "clients", "--output", "json")
	if !strings.Contains(own, "anns-app") || strings.Contains(own, "ANONYMOUS") || strings.Contains(own, "secret") {
		t.Errorf("want only ann's clients, without the topic that she may not describe, got %s", own)
	}
	for _, flag := range []string{"--user=ANONYMOUS", "--topic=secret"} {
		check(t, s.run(ann, "", "clients", flag), command.ExitFailed, []string{"clients", flag}, "AUTHORIZATION_FAILED")
	}
	s.ok("", "", "acl", "add", "--allow-principal", "User:ann", "--operation", "Describe", "--cluster")
	if out := doctorSays(ann); !strings.Contains(out, "MESSAGE_TOO_LARGE") || strings.Contains(out, "secret") {
		t.Errorf("want the failure without the name of its topic, got %s", out)
	}
	check(t, s.run(ann, "", "doctor", "acknowledge", "requests-failing"), command.ExitFailed, []string{"doctor"},
		"AUTHORIZATION_FAILED")

	s.ok("", "", "acl", "add", "--allow-principal", "User:ann", "--operation", "Describe", "--topic", "secret")
	s.ok("", "", "doctor", "acknowledge", "requests-failing")
	if out := doctorSays(""); strings.Contains(out, "is denied") || strings.Contains(out, "WARNING   writes of") ||
		!strings.Contains(out, "acknowledged until") {
		t.Errorf("want no denial once the ACL exists, and the rejected write as acknowledged, got %s", out)
	}
	s.ok("", "", "doctor", "acknowledge", "requests-failing", "--undo")
	harness.Contains(t, doctorSays(""), "WARNING   writes of")
	check(t, s.run("", "", "doctor", "acknowledge", "skew"), command.ExitFailed, []string{"doctor"},
		`no finding "skew"`)
}
