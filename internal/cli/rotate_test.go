package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/test/harness"
)

// copyOfClientFile returns a client file that later commands do not change, like the one that a running application has.
func (a applying) copyOfClientFile(user string) string {
	text, err := os.ReadFile(a.clientOf(user))
	must(a.t, err)
	path := filepath.Join(a.t.TempDir(), "java.properties")
	must(a.t, os.WriteFile(path, text, 0o600))
	return path
}

// rotate runs `stele user rotate` for the file of applying.apply.
func (a applying) rotate(arguments ...string) result {
	return a.run(a.admin, "", append([]string{"user", "rotate", "--file", filepath.Join(a.dir, "cluster.yaml")}, arguments...)...)
}

func (a applying) mustRotate(arguments ...string) {
	a.t.Helper()
	if r := a.rotate(arguments...); r.status != 0 {
		a.t.Fatalf("user rotate %v has given %+v, want success", arguments, r)
	}
}

func (a applying) expectLogins(files map[string]bool) {
	a.t.Helper()
	for file, works := range files {
		if r := a.run(file, "", "topic", "list"); (r.status == 0) != works {
			a.t.Errorf("the login with %s has given %+v, want success=%t", file, r, works)
		}
	}
}

// ask sends a request over a client's one connection. After a revocation, the client would have to log in again.
func ask(t *testing.T, client *kgo.Client) error {
	_, err := kmsg.NewPtrMetadataRequest().RequestWith(t.Context(), client.SeedBrokers()[0])
	return err
}

func TestBothPasswordsWorkUntilTheRotationIsFinished(t *testing.T) {
	a := startApplying(t)
	a.apply(shopFile, "", 0)
	old := a.copyOfClientFile("shop")
	running := a.connect(old)
	must(t, ask(t, running))

	a.mustRotate("shop")
	renewed := a.copyOfClientFile("shop")
	a.mustRotate("shop") // a repetition must not lock out either password
	restarted := a.connect(renewed)
	must(t, ask(t, restarted))
	must(t, ask(t, running))
	a.expectLogins(map[string]bool{old: true, renewed: true})
	harness.Contains(t, a.ok(a.admin, "", "user", "list"), "The old password of shop still works, and is in use from 127.0.0.1")
	a.apply(shopFile, "", 0, "The old passwords of shop still work")
	if r := a.run(a.admin, "third\n", "user", "set-password", "shop", "--keep-old"); !strings.Contains(r.err, "already has two passwords") {
		t.Errorf("a third password has given %+v, want it rejected", r)
	}

	a.ok(a.admin, "", "user", "finish-rotation", "shop", "--yes")
	if ask(t, running) == nil {
		t.Error("the connection with the old password is still served, want it closed")
	}
	must(t, ask(t, restarted))
	a.expectLogins(map[string]bool{old: false, renewed: true, a.clientOf("shop"): true})
	a.apply(shopFile, "--check", 0)
}

func TestALeakedPasswordEndsAtOnceEvenDuringARotation(t *testing.T) {
	a := startApplying(t)
	a.apply(shopFile, "", 0)
	first := a.copyOfClientFile("shop")
	a.mustRotate("--all")
	second := a.copyOfClientFile("shop")
	intruder := a.connect(second)
	must(t, ask(t, intruder))

	if r := a.rotate("shop", "--leaked"); r.status != 2 {
		t.Errorf("without --yes, got %+v, want only a preview", r)
	}
	a.mustRotate("shop", "--leaked", "--yes")
	if ask(t, intruder) == nil {
		t.Error("the connection with the leaked password is still served, want it closed")
	}
	a.expectLogins(map[string]bool{first: false, second: false, a.clientOf("shop"): true})
}

func TestARotationTakesAGivenPasswordOnlyIfItIsNew(t *testing.T) {
	a := startApplying(t)
	a.write("shop.password", "first")
	a.apply("applications: {shop: {writes: [orders], passwordFile: shop.password}}", "", 0)
	first := a.copyOfClientFile("shop")
	if r := a.rotate("shop"); r.status != 1 || !strings.Contains(r.err, "put a new password there first") {
		t.Errorf("got %+v, want a request for a new password", r)
	}
	a.write("shop.password", "second")
	a.mustRotate("shop")
	a.expectLogins(map[string]bool{first: true, a.client("SCRAM", "SASL_SSL", "server", login("shop", "second")): true})
	if r := a.rotate("shop", "--leaked", "--yes"); r.status != 1 || !strings.Contains(r.err, "put a new password there first") {
		t.Errorf("a leak during the rotation has given %+v, want a request for a new password", r)
	}
}

func TestAStandbyGetsTheSameNewPasswordAndLeavesTheClientFilesAlone(t *testing.T) {
	primary := startApplying(t)
	primary.apply(shopFile, "", 0)
	standby := applying{secured: startSecured(t, 0)}
	standby.ok("", "", "acl", "add", "--allow-principal", "User:ann", "--operation", "all", "--cluster", "--topic", "*")
	standby.admin = standby.client("SCRAM", "SASL_SSL", "server")
	passwordFile, file := filepath.Join(primary.dir, "clients", "shop", "password"), filepath.Join(primary.dir, "cluster.yaml")
	standby.ok(standby.admin, "", "user", "create", "shop", "--password-file", passwordFile)

	if r := standby.run(standby.admin, "", "user", "rotate", "shop", "--file", file); !strings.Contains(r.err, "run the command there first") {
		t.Errorf("a rotation that begins at the standby has given %+v, want it rejected", r)
	}
	primary.mustRotate("shop")
	standby.ok(standby.admin, "", "user", "rotate", "shop", "--file", file)
	password, err := os.ReadFile(passwordFile)
	must(t, err)
	standby.expectLogins(map[string]bool{
		standby.client("SCRAM", "SASL_SSL", "server", login("shop", strings.TrimSpace(string(password)))): true,
	})
	primary.ok(primary.clientOf("shop"), "x\n", "produce", "orders")
}

func TestManyLoginsOfAUserFromAnAddressAreOneEvent(t *testing.T) {
	a := startApplying(t)
	a.apply(shopFile, "", 0)
	for range 3 {
		a.ok(a.clientOf("shop"), "", "topic", "list")
	}
	if events := a.ok(a.admin, "", "events", "--kind", "login", "--output", "json"); strings.Count(events, "User:shop at 127.0.0.1") != 1 {
		t.Errorf("got the events %s, want one of shop", events)
	}
	harness.Eventually(t, time.Minute, 20*time.Millisecond, func() error {
		out := a.ok(a.admin, "", "user", "logins", "shop")
		return harness.Expect(strings.Contains(out, "shop  127.0.0.1") && !strings.Contains(out, "ann"), "got %s, want only shop", out)
	})
	if r := a.run(a.clientOf("shop"), "", "user", "logins"); r.status != 1 {
		t.Errorf("an application has got %+v, want no access to the logins", r)
	}
}
