package cli

import (
	"io"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/test/harness"
)

func TestDisconnectNeedsAUserOrAnAddress(t *testing.T) {
	t.Parallel()
	fails(t, command.ExitUsage, []string{"clients", "disconnect"}, "--user NAME or --host ADDRESS")
	fails(t, command.ExitUsage, []string{"clients", "disconnect", "--host", "app.example.com"}, "write an IP address")
}

func TestOnlyAnAdministratorCanDisconnectClients(t *testing.T) {
	t.Parallel()
	s := startSecured(t, 0)
	victim := harness.MustDial(t, s.n.Addr("OPEN").String(), "victim", time.Minute)
	served := func() error {
		_, err := victim.Request(&kmsg.ApiVersionsRequest{})
		return err
	}
	args := []string{"clients", "disconnect", "--user", "ANONYMOUS"}
	check(t, s.run(s.client("SCRAM", "SASL_SSL", "server"), "", args...), command.ExitFailed, args,
		"AUTHORIZATION_FAILED")
	harness.Contains(t, s.ok("", "", "clients", "disconnect", "--host", "10.9.9.9"),
		"Closed 0 connections from 10.9.9.9 on 1 broker.")
	if err := served(); err != nil {
		t.Fatalf("a connection that was not selected got %v, want it open", err)
	}

	out := s.ok("", "", append(args, "--output", "json")...)
	if !strings.Contains(out, `"User:ANONYMOUS"`) || strings.Contains(out, `"connections": 0`) {
		t.Errorf("got %s, want closed connections of User:ANONYMOUS", out)
	}
	if _, err := victim.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("the selected connection got %v, want it closed", err)
	}
	harness.Contains(t, s.ok("", "", "events", "--kind", "admin"), "clients disconnected", "User:ANONYMOUS")
}
