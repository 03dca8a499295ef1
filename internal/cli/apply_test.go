package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stelelog/stele/test/harness"
)

// applying is a secured node, on which the user ann is an administrator by her ACLs.
type applying struct {
	*secured
	admin string // her client file
}

func startApplying(t *testing.T) applying {
	t.Parallel()
	s := startSecured(t, 0)
	s.ok("", "", "acl", "add", "--allow-principal", "User:ann", "--operation", "all", "--cluster", "--topic", "*")
	return applying{s, s.client("SCRAM", "SASL_SSL", "server")}
}

// apply applies text, and checks the exit status and that the output has all the words.
func (a applying) apply(text, flags string, status int, words ...string) {
	a.t.Helper()
	r := a.run(a.admin, "", append([]string{"apply", a.write("cluster.yaml", text)}, strings.Fields(flags)...)...)
	matches := r.status == status
	for _, word := range words {
		matches = matches && strings.Contains(r.out+r.err, word)
	}
	if !matches {
		a.t.Fatalf("apply %s of %s: want status %d and %q, got %d:\n%s%s", flags, text, status, words, r.status, r.out, r.err)
	}
}

func (a applying) clientOf(user string) string {
	return filepath.Join(a.dir, "clients", user, "java.properties")
}

const shopFile = "topics: {orders: {partitions: 2}}\napplications: {shop: {writes: [orders]}}\n"

func TestApplyKeepsAGeneratedPasswordAndReplacesOnlyAGivenOne(t *testing.T) {
	a := startApplying(t)
	a.apply(shopFile, "--dry-run", 0, "+ user shop")
	if _, err := os.Stat(filepath.Join(a.dir, "clients")); err == nil {
		t.Error("a dry run has created the directory clients, want no files")
	}
	a.apply(shopFile, "", 0, "+ topic orders", "+ user shop")
	if info, err := os.Stat(a.clientOf("shop")); err != nil || info.Mode().Perm() != 0o600 {
		t.Fatalf("want a client file with mode 0600, got %v, %v", info, err)
	}
	a.apply(shopFile, "", 0, "Nothing was changed")
	a.apply(shopFile, "--clients "+t.TempDir(), 0, "Nothing was changed", "No client files are written for shop")
	a.ok(a.clientOf("shop"), "x\n", "produce", "orders")

	a.write("shop.password", annPassword+"\n")
	given := "applications: {shop: {writes: [orders], passwordFile: shop.password}}"
	a.apply(given, "--clients=", 0, "replace the password")
	a.apply(shopFile, "", 0, "Nothing was changed", "The client files of shop do not work")
	a.apply(given, "", 0, "Nothing was changed")
	a.ok(a.clientOf("shop"), "x\n", "produce", "orders")
}

func TestApplyContinuesWithThePasswordOfAnInterruptedRun(t *testing.T) {
	a := startApplying(t)
	dir := filepath.Join(a.dir, "clients", "shop")
	must(t, os.MkdirAll(dir, 0o700))
	must(t, os.WriteFile(filepath.Join(dir, "password"), []byte("stored\n"), 0o600))
	a.apply(shopFile, "", 0, "+ user shop")
	a.ok(a.client("SCRAM", "SASL_SSL", "server", login("shop", "stored")), "x\n", "produce", "orders")
}

func TestConcurrentRunsOfApplyAllSucceed(t *testing.T) {
	a := startApplying(t)
	path := a.write("cluster.yaml", strings.Replace(shopFile, "{orders:", "{ann: {partitions: 3}, orders:", 1))
	var runs sync.WaitGroup
	for range 4 {
		runs.Go(func() {
			if r := a.run(a.admin, "", "apply", path, "--yes"); r.status != 0 {
				t.Errorf("want status 0, got %+v", r)
			}
		})
	}
	runs.Wait()
	a.ok(a.clientOf("shop"), "x\n", "produce", "orders")
}

func TestApplyChangesNothingIfAnyPartIsRejected(t *testing.T) {
	a := startApplying(t)
	before := a.ok(a.admin, "", "apply", "--export")
	a.apply(shopFile+"settings: {node.id: 5}\nquotas: [{user: a, limits: {speed: 1}}]", "", 1,
		"cluster.yaml:3: ", "cluster.yaml:4: ", "2 problems; nothing was changed")
	a.apply(shopFile, "--clients "+a.write("a-file"), 1, "cannot write client files")
	a.apply(shopFile, "--clients=", 1, "shop needs passwordFile")
	a.apply(before, "--check --prune", 0, "matches")
}

func TestApplyNeedsDeleteRecordsForEveryWayOfKeepingFewer(t *testing.T) {
	a := startApplying(t)
	file := func(ofTopic, defaults string) string {
		return fmt.Sprintf("topics: {orders: {settings: {%s}}}\nsettings: {%s}", ofTopic, defaults)
	}
	const year, yearByDefault = "retention.ms: 31536000000", "log.retention.ms: 31536000000"
	a.apply(file(year, yearByDefault), "--prune --delete-records --yes", 0, "- topic secret")
	for _, text := range []string{
		file("retention.ms: 86400000", yearByDefault),
		file(year+", cleanup.policy: compact", yearByDefault),
		file(year, yearByDefault+", log.retention.bytes: 1000"),
		// In these two, the change of the topic and that of the default are each harmless alone.
		file("", "log.retention.ms: 86400000"),
		file("", ""),
	} {
		a.apply(text, "--prune --yes", 1, "Topic orders would lose", "--delete-records")
		a.apply(text, "--prune --delete-records", 2, "Topic orders would lose", "pass --yes")
	}
	a.apply(file(year, yearByDefault), "--check", 0)

	// Moving the year between the topic and the default loses nothing, if the new place is set first.
	a.apply(file(year, ""), "--prune --yes", 0)
	a.apply(file("", yearByDefault), "--prune --yes", 0, "log.retention.ms=365d\n  - topic orders: remove")
	a.apply(file(year, ""), "--prune --yes", 0, "set retention.ms=365d\n  - cluster setting: remove")
}

func TestApplyFindsDriftAndPrunesWithoutLockingOutTheAdministrator(t *testing.T) {
	a := startApplying(t)
	a.apply(shopFile+"quotas: [{user: '', limits: {producer_byte_rate: 1e7}}]", "", 0)
	a.apply(a.ok(a.admin, "", "apply", "--export"), "--check --prune", 0)
	a.apply(shopFile, "--check", 0)
	a.ok(a.admin, "", "acl", "add", "--allow-principal", "User:shop", "--operation", "read", "--topic", "secret")
	a.apply(shopFile, "--check", 1, "- ACL of User:shop: allow read on topic secret")

	const nothing = "{topics: {}, users: {}, acls: [], quotas: [], settings: {}}"
	a.apply(nothing, "--yes", 0, "Nothing was changed")
	a.apply(nothing, "--prune", 2, "- user shop", "pass --yes")
	a.apply(nothing, "--prune --yes", 0, "- user shop", "- quota of default user")
	a.ok(a.admin, "x\n", "produce", "orders")
	a.apply(nothing, "--prune --delete-records --yes", 0, "- topic orders")
	a.apply(nothing, "--check --prune", 1, "in 5 places", "user ann: an administrator",
		"User:ann: allow all on the cluster (of an administrator")
}

func TestApplyDoesNotWaitAfterARejectedLogin(t *testing.T) {
	a := startApplying(t)
	a.admin = a.client("SCRAM", "SASL_SSL", "server", login("ann", "wrong"))
	a.apply(shopFile, "--wait 1h", 1, "password")
}

func TestApplyNeverBringsBackThePasswordOfADeletedUser(t *testing.T) {
	a := startApplying(t)
	expectRejected := func(password string) {
		t.Helper()
		file := a.client("SCRAM", "SASL_SSL", "server", login("shop", password))
		if r := a.run(file, "x\n", "produce", "orders"); r.status != 1 {
			t.Errorf("the leaked password has given %+v, want a rejected login", r)
		}
	}
	a.apply(shopFile, "", 0)
	leaked, err := os.ReadFile(filepath.Join(a.dir, "clients", "shop", "password"))
	must(t, err)
	a.ok(a.admin, "", "user", "delete", "shop", "--yes")
	a.apply(shopFile, "", 0, "+ user shop: it was deleted, so it gets a new password")
	expectRejected(strings.TrimSpace(string(leaked)))
	a.ok(a.clientOf("shop"), "x\n", "produce", "orders")

	given := "applications: {shop: {writes: [orders], passwordFile: shop.password}}"
	a.write("shop.password", "leaked-as-well")
	a.apply(given, "", 0, "replace the password")
	a.ok(a.admin, "", "user", "delete", "shop", "--yes")
	a.apply(given, "", 1, "put a new password into shop.password")
	expectRejected("leaked-as-well")
	a.write("shop.password", "a-new-password")
	a.apply(given, "", 0, "+ user shop")
}

func TestApplyGivesNoClusterThePasswordsOfAnother(t *testing.T) {
	staging := startApplying(t)
	staging.apply(shopFile, "", 0)
	production := startSecured(t, 0)
	production.ok("", "", "acl", "add", "--allow-principal", "User:ann", "--operation", "all", "--cluster", "--topic", "*")
	administrator, path := production.client("SCRAM", "SASL_SSL", "server"), filepath.Join(staging.dir, "cluster.yaml")

	if r := production.run(administrator, "", "apply", path); r.status != 1 || !strings.Contains(r.err, "own directory with --clients") {
		t.Errorf("got %+v, want the client files of the other cluster to be rejected", r)
	}
	production.ok(administrator, "", "apply", path, "--clients", t.TempDir())
	staging.ok(staging.clientOf("shop"), "x\n", "produce", "orders")

	// The cluster now looks as before a restore, which would bring back the user with its password.
	staging.ok(staging.admin, "", "topic", "delete", "orders", "ann", "secret", "--yes")
	staging.ok(staging.admin, "", "user", "delete", "shop", "--yes")
	staging.apply(shopFile, "", 1, "restore the backup first")
}

func TestEachRoleAllowsItsWorkAndAPersonWhoLeavesIsLockedOut(t *testing.T) {
	a := startApplying(t)
	const topics = "topics: {orders: {}}\n"
	a.apply(topics+"people: {vic: {role: viewer}, olga: {role: operator}, ada: {role: admin}}", "", 0, "+ user ada")
	people := []string{"vic", "olga", "ada"}
	for _, work := range []struct{ line, lowestAllowed string }{
		{"cluster describe", "vic"},
		{"consume orders --from earliest --stop-at-end", "vic"},
		{"config set --topic orders deletion.protection.enable=true", "olga"},
		{"config set --topic orders deletion.protection.enable=false", "ada"},
		{"acl add --allow-principal User:guest --operation read --topic orders", "ada"},
	} {
		for i, person := range people {
			isAllowed := i >= slices.Index(people, work.lowestAllowed)
			if r := a.run(a.clientOf(person), "", strings.Fields(work.line)...); (r.status == 0) != isAllowed {
				t.Errorf("%s of %s has given %+v, want allowed=%t", work.line, person, r, isAllowed)
			}
		}
	}
	harness.Contains(t, a.ok(a.admin, "", "apply", "--export"), "ada: {role: admin}", "vic: {role: viewer}")

	// A file that says nothing about people must not remove an administrator.
	a.apply(topics+"users: {vic: {}, olga: {}}", "--prune --yes", 0, "Nothing was changed")
	later := topics + "people: {olga: {role: viewer}}"
	a.apply(later, "--check", 1, "User:olga: allow all on topic *")
	a.apply(later, "--prune --yes", 0, "- user ada", "- user vic")
	for person, line := range map[string]string{"ada": "topic list", "olga": "topic create more"} {
		if r := a.run(a.clientOf(person), "", strings.Fields(line)...); r.status != 1 {
			t.Errorf("%s of %s has given %+v, want a rejection", line, person, r)
		}
	}
}
