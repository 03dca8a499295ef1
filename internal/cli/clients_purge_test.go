package cli

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin/clients"
	"github.com/stelelog/stele/test/harness"
)

func TestPurgeRemovesWhatOneUserHasLeftBehind(t *testing.T) {
	t.Parallel()
	s := startSecured(t, 0)
	ann := s.client("SCRAM", "SASL_SSL", "server")
	s.ok(ann, "", "group", "reset-offsets", "ann-old", "--topic", "ann", "--to", "earliest", "--execute")
	s.ok("", "", "group", "reset-offsets", "kept", "--topic", "ann", "--to", "earliest", "--execute")
	// The brokers name these in more than one response.
	for i := range 18 {
		group := fmt.Sprintf("ann%032000d", i)
		s.ok(ann, "", "config", "set", "--group", group, "consumer.session.timeout.ms=50000")
	}
	s.ok("", "", "config", "set", "--group", "kept", "consumer.session.timeout.ms=50000")

	check(t, s.run(ann, "", "clients", "purge", "--user", "ann", "--all"), 1, nil, "CLUSTER_AUTHORIZATION_FAILED")
	check(t, s.run("", "", "clients", "purge"), 2, nil, "--user NAME")
	out := s.ok("", "", "clients", "purge", "--user", "ann", "--dry-run")
	if want := "Would remove 0 transactional ids, 1 empty group, the settings of 18 groups"; !strings.Contains(out, want) {
		t.Errorf("the dry run printed %q, want %q", out, want)
	}
	for _, want := range []clients.Purged{{Owner: "User:ann", Groups: 1, GroupSettings: 18}, {Owner: "User:ann"}} {
		var got clients.Purged
		err := json.Unmarshal([]byte(s.ok("", "", "clients", "purge", "--user", "ann", "--all", "-y", "-o", "json")), &got)
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v and %v, want %+v", got, err, want)
		}
	}
	out = s.ok("", "", "clients", "purge", "--host", "127.0.0.1", "--dry-run")
	if want := "1 empty group, the settings of 1 group"; !strings.Contains(out, want) {
		t.Errorf("for the other owner, the dry run printed %q, want %q", out, want)
	}
}

func TestPurgeRemovesOnlyWhatWasSelectedAndConfirmed(t *testing.T) {
	t.Parallel()
	s := startSecured(t, 0)
	for _, group := range []string{"billing", "job-1", "job-2", "job-3", "job-4", "feed", "2fa", "k8s-audit"} {
		s.ok("", "", "group", "reset-offsets", group, "--topic", "ann", "--to", "earliest", "--execute")
	}
	s.ok("", "", "config", "set", "--group", "billing", "consumer.session.timeout.ms=50000")
	for _, step := range []struct {
		flags  string
		status int
		want   string
	}{
		{"", 2, "select what to remove"},
		{"--yes", 2, "select what to remove"},
		{"--all", 2, "pass --yes"},
		{"--idle 1h --yes", 0, "0 empty groups, the settings of 0 groups"},
		{"--dry-run", 0, "4 empty groups named job-*, such as job-1, job-2, job-3\n  2 empty groups named 2fa, feed\n"},
		{"--match job-* --yes", 0, "Removed 0 transactional ids, 4 empty groups, the settings of 0 groups"},
		{"--dry-run", 0, "1 empty group named billing\n  1 empty group named k8s-audit\n  1 configured group named billing"},
	} {
		r := s.run("", "", strings.Fields("clients purge --host 127.0.0.1 "+step.flags)...)
		if r.status != step.status || !strings.Contains(r.out+r.err, step.want) {
			t.Fatalf("with %q: got %+v, want status %d and %q", step.flags, r, step.status, step.want)
		}
	}
}

func TestAnOwnerOfTooManyTransactionalIDsIsNamedAndCanBePurged(t *testing.T) {
	t.Parallel()
	n, err := startFor(t.Context(), t.TempDir(), "transaction.state.log.num.partitions=2")
	if err != nil {
		t.Fatal(err)
	}
	defer n.Stop()
	addr := n.Addr("PLAINTEXT").String()
	client, err := kgo.NewClient(kgo.SeedBrokers(addr))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	initID := func(i int) error {
		req := kmsg.NewPtrInitProducerIDRequest()
		req.TransactionalID, req.TransactionTimeoutMillis = new(fmt.Sprintf("%01000d", i)), 1000
		resp, err := req.RequestWith(t.Context(), client)
		if err != nil {
			return err
		}
		return kerr.ErrorForCode(resp.ErrorCode)
	}
	if r := runAt(addr, "", "config", "set", "--all-brokers", "transaction.coordinator.max.bytes=100000"); r.status != 0 {
		t.Fatalf("got %+v, want the limit to be changed", r)
	}
	const fitting = 70
	for i := range fitting {
		harness.Until(t, "the coordinator accepts an id within the limit", func() bool { return initID(i) == nil })
	}
	if err := initID(fitting); !errors.Is(err, kerr.PolicyViolation) {
		t.Fatalf("an id above the limit got %v, want POLICY_VIOLATION", err)
	}
	want := "has reached the limit transaction.coordinator.max.bytes: host 127.0.0.1"
	if r := runAt(addr, "", "doctor"); !strings.Contains(r.out, want) {
		t.Errorf("doctor printed %q, want %q", r.out, want)
	}
	want = "Removed 70 transactional ids"
	if r := runAt(addr, "", "clients", "purge", "--host", "127.0.0.1", "--all", "-y"); !strings.HasPrefix(r.out, want) {
		t.Errorf("got %+v, want %q", r, want)
	}
	if err := initID(fitting); err != nil {
		t.Errorf("after the purge, a new id got %v, want it to be accepted", err)
	}
}
