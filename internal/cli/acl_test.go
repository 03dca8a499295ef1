package cli

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/security/acl"
	"github.com/stelelog/stele/test/harness"
)

// aclNode starts a node with an authorizer, and returns a function that runs a command line and checks its status.
func aclNode(t *testing.T, setting string) func(status int, line string) result {
	n, err := startFor(t.Context(), t.TempDir(), "authorizer.class.name="+config.StandardAuthorizer, setting)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(n.Stop)
	return func(status int, line string) result {
		t.Helper()
		r := runAt(n.Addr("PLAINTEXT").String(), "record\n", strings.Fields(strings.ReplaceAll(line, "'", ""))...)
		if r.status != status {
			t.Fatalf("stele %s: %+v", line, r)
		}
		return r
	}
}

func decodeJSON[T any](t *testing.T, r result) (value T) {
	t.Helper()
	if err := json.Unmarshal([]byte(r.out), &value); err != nil {
		t.Fatalf("%v in %s", err, r.out)
	}
	return value
}

func TestACLsCanBeAddedListedAndRemoved(t *testing.T) {
	t.Parallel()
	stele := aclNode(t, "super.users=User:ANONYMOUS")
	listed := func(flags, want string) {
		t.Helper()
		var got []string
		for _, v := range decodeJSON[[]access.ACLView](t, stele(0, "acl list -o json "+flags)) {
			got = append(got, v.ResourceName+":"+v.Operation)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("acl list %s: %v, want %s", flags, got, want)
		}
	}
	const producer = "--allow-principal User:ann --producer --topic orders --transactional-id x"
	stele(0, "acl add --dry-run "+producer)
	listed("", "")
	harness.Contains(t, stele(0, "acl add "+producer).out, "5 ACLs added", "TRANSACTIONAL_ID")
	stele(0, "acl add --allow-principal User:CN=bob,O=x --consumer -t ord -g g --resource-pattern-type prefixed")
	stele(0, "acl add --deny-principal User:* --deny-host 10.0.0.0/8 --operation ClusterAction,read --cluster -t *")
	listed("--topic orders", "*:READ ord:READ ord:DESCRIBE orders:WRITE orders:CREATE orders:DESCRIBE")
	listed("--principal User:CN=bob,O=x", "ord:READ ord:DESCRIBE g:READ")
	listed("--cluster", "kafka-cluster:CLUSTER_ACTION")
	harness.Contains(t, stele(0, "acl remove --yes "+producer).out, "5 ACLs removed")
	harness.Contains(t, stele(1, "acl remove --yes "+producer).err, "no ACL")
	harness.Contains(t, stele(2, "acl remove --yes --resource-pattern-type any").err, "--force")
	harness.Contains(t, stele(0, "acl remove --resource-pattern-type any --dry-run").out, "5 ACLs would be removed")
	stele(0, "acl remove --yes --resource-pattern-type prefixed --force")
	listed("", "*:READ kafka-cluster:CLUSTER_ACTION")
	harness.Contains(t, stele(0, "events --kind access").out, "ACL deleted", "ALLOW User:ann WRITE on TOPIC orders")
}

func TestACLExplainPrintsCommandsThatGrantAccess(t *testing.T) {
	t.Parallel()
	stele := aclNode(t, "allow.everyone.if.no.acl.found=true")
	const explain = "acl explain --principal User:ANONYMOUS --host 127.0.0.1 --producer --topic orders"
	stele(0, "topic create orders")
	harness.Contains(t, stele(0, explain).out, "allow.everyone.if.no.acl.found")
	stele(0, "acl add --allow-principal User:other --operation read --topic orders")
	stele(0, "acl add --deny-principal User:* --operation all --topic ord --resource-pattern-type prefixed")
	stele(0, "acl add --deny-principal User:ANONYMOUS --deny-host 127.0.0.0/8,10.0.0.1 --operation write --topic *")
	harness.Contains(t, stele(1, "produce orders").err, "TOPIC_AUTHORIZATION_FAILED", "stele acl explain")
	harness.Contains(t, stele(1, explain).out, "denied", "DENY User:* ALL on TOPIC ord (prefixed) from *")
	harness.Contains(t, stele(1, "acl explain --principal User:ANONYMOUS --operation write -t orders").out, "--host")

	commands := decodeJSON[accessJSON](t, stele(1, explain+" -o json")).Commands
	if len(commands) != 3 {
		t.Errorf("want two removals and one addition: %q", commands)
	}
	for _, command := range commands {
		harness.Contains(t, command, "--bootstrap-server")
		command = strings.Replace(command, "acl remove", "acl remove --yes", 1) // an operator would answer the question
		stele(0, strings.TrimPrefix(command, "stele "))
	}
	stele(0, "produce orders")
	view := decodeJSON[accessJSON](t, stele(0, explain+" -o json"))
	if !view.Allowed || len(view.Decisions) != 2 || slices.ContainsFunc(view.Decisions, func(d decisionJSON) bool {
		return d.Basis != acl.AllowACL || d.ACL.Operation != "WRITE"
	}) {
		t.Errorf("%+v", view)
	}
	harness.Contains(t, stele(0, "acl list --topic orders").out, "10.0.0.1") // the other host's DENY remains
}

func TestACLThatCannotMatchIsRejected(t *testing.T) {
	t.Parallel()
	const ann = "add --allow-principal User:ann "
	for line, want := range map[string]string{
		"add --allow-principal ann --operation read -t t":           "User:ann",
		"add --operation read -t t":                                 "no principal",
		ann + "--operation read":                                    "no resource",
		ann + "-t t":                                                "no operation",
		ann + "--operation reed -t t":                               "describe-configs",
		ann + "--operation write -g g":                              "does not apply to --group",
		ann + "--producer -t t -g g":                                "none of the operations applies",
		ann + "--consumer -t t":                                     "--group",
		ann + "--operation read -t logs.*":                          "prefixed",
		ann + "--operation read -t t --allow-host example.com":      "would never match",
		ann + "--operation read -t t --deny-host 10.0.0.1":          "requires --deny-principal",
		ann + "--operation read -t t --resource-pattern-type match": "literal, prefixed",
		"explain --operation read -t t":                             "--principal",
	} {
		fails(t, 2, strings.Fields("acl "+line), want)
	}
	fails(t, 1, []string{"acl", "list"}, "SECURITY_DISABLED", "authorizer.class.name")
}

// accessJSON and decisionJSON are parts of the JSON output of `stele acl explain`.
type accessJSON struct {
	Allowed   bool
	Commands  []string
	Decisions []decisionJSON
}

type decisionJSON struct {
	Basis acl.Basis
	ACL   struct{ Operation string }
}
