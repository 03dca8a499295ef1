package desired

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
)

func mustParse(t rapid.TB, text string) *File {
	t.Helper()
	file, err := Parse([]byte(text))
	if err != nil {
		t.Fatalf("want a valid file, got %v for\n%s", err, text)
	}
	return file
}

func TestEveryProblemIsReportedWithItsLine(t *testing.T) {
	lines := []struct{ text, want string }{
		{"topic: {}", `unknown key "topic"`},
		{"topics:", ""},
		{"  a: {partition: 3}", `unknown key "partition"`},
		{"  a: {}", "in line 3"},
		{"  b: {partitions: 0}", "from 1 to"},
		{"  c: {settings: {retention.ms: 7GB}}", "retention.ms"},
		{"  d: {settings: {retension.ms: 1}}", "no setting"},
		{"  e: {settings: {cleanup.policy: compact,delete}}", "in quotes"},
		{"  __consumer_offsets:", "the brokers manage"},
		{"applications:", ""},
		{"  billing.v2:", "letters, digits"},
		{"  ANONYMOUS:", "does not log in"},
		{"  f: {reads: orders}", "must be a list"},
		{"  g: {groups: [a*b]}", "never match"},
		{"  h: {passwordEnv: A, passwordFile: b}", "keep one"},
		{"users:", ""},
		{"  f:", "is an application"},
		{"  ..:", "cannot be the name"},
		{"acls:", ""},
		{"  - {principal: ann, topic: a, operations: [read]}", "User:ann"},
		{"  - {principal: 'User:a', topic: a, group: b, operations: [read]}", "exactly one"},
		{"  - {principal: 'User:a', topic: a, operations: [eat]}", "no operation"},
		{"quotas: [{user: a, limits: {producer_byte_rate: 1h}}]", "a rate such as"},
		{"settings: {ssl.key.password: hush}", "has a secret"},
		{"--- {topics: {}}", "second YAML document"},
	}
	var text strings.Builder
	for _, line := range lines {
		text.WriteString(line.text + "\n")
	}
	_, err := Parse([]byte(text.String()))
	problems, _ := errors.AsType[Problems](err)
	messages := map[int]string{}
	for _, problem := range problems {
		messages[problem.Line] += problem.Message
	}
	for i, line := range lines {
		got := messages[i+1]
		if !strings.Contains(got, line.want) || (line.want == "" && got != "") {
			t.Errorf("line %d, %q: got the problem %q, want %q", i+1, line.text, got, line.want)
		}
	}
}

func FuzzParseAndCompareDoNotPanic(f *testing.F) {
	for _, seed := range []string{"", "---", "# only", "[", "topics: &a {x: *a}", "acls: [~, [], x]", "quotas: [~]", "a: [*]"} {
		f.Add(seed)
	}
	f.Fuzz(func(_ *testing.T, text string) {
		if file, err := Parse([]byte(text)); err == nil {
			Compare(file, exampleCluster(), Options{Prune: true})
		}
	})
}

func TestDefaultNamesOfAnApplicationExcludeThoseOfOthers(t *testing.T) {
	billing := mustParse(t, "applications: {billing: {reads: [a], writes: [b]}}").Users[0].Application
	for name, want := range map[string]bool{"billing": true, "billing.eu": true, "billing-v2": false, "billing2.eu": false} {
		if extension.Selects(billing.Groups, name) != want || extension.Selects(billing.TransactionalIDs, name) != want {
			t.Errorf("%s with %v and %v: want a match to be %v", name, billing.Groups, billing.TransactionalIDs, want)
		}
	}
}

func allowing(user string, kind security.ResourceType, name string, operation security.Operation) ACL {
	return ACL{Principal: principalOf(user), Host: wildcard, Type: kind, Pattern: Pattern{Name: name}, Operation: operation}
}

// exampleCluster has a super user, a node and an administrator whom only ACLs make so, and the application old.
func exampleCluster() *Cluster {
	return &Cluster{
		Topics: map[string]Topic{"_schemas": {}, "orders": {Partitions: 3, Replicas: 3, Settings: Settings{
			"cleanup.policy": "compact,delete", "leader.replication.throttled.replicas": "0:1",
		}}},
		Users: []string{"admin", "node", "old", "ops"}, EnforcesACLs: true, SuperUsers: []string{"User:admin"},
		ACLs: []ACL{
			allowing("node", security.Cluster, security.TheCluster.Name, security.ClusterAction),
			allowing("ops", security.Cluster, security.TheCluster.Name, security.Alter),
			allowing("ops", security.Topic, wildcard, security.All),
			allowing("old", security.Topic, "orders", security.Read),
		},
		Settings: Settings{"min.insync.replicas": "2"},
	}
}

func TestPlans(t *testing.T) {
	const (
		nothing = "{topics: {}, users: {}, acls: [], quotas: [], settings: {}}"
		revoke  = "- ACL of User:old: allow read on topic orders"
	)
	prune, all := Options{Prune: true}, Options{Prune: true, DeleteRecords: true}
	for name, c := range map[string]struct {
		file                      string
		options                   Options
		cluster                   func(*Cluster)
		changes, problem, warning string
	}{
		"nothing is deleted without prune":               {file: nothing, options: Options{DeleteRecords: true}},
		"prune spares records, nodes and administrators": {file: nothing, options: prune, changes: "- user old " + revoke},
		"prune spares omitted sections":                  {file: "topics:", options: all, changes: "- topic orders: with all its records"},
		"prune spares a throttle": {file: "topics: {orders: }", options: all,
			changes: "- topic orders: remove cleanup.policy=compact,delete"},
		"prune spares the topics of an application": {
			file: "{topics: {}, applications: {old: {owns: [ord*], groups: [], transactionalIds: []}}}", options: all,
			changes: "+ ACL of User:old: allow all on topic ord* " + revoke},
		"prune spares all users without an authorizer": {file: "users:", options: all,
			cluster: func(c *Cluster) { c.EnforcesACLs = false }, warning: "No user is deleted"},
		"prune spares all users if super users are hidden": {file: "users:", options: all,
			cluster: func(c *Cluster) { c.SuperUsers = nil }, warning: "No user is deleted"},
		"prune spares the denial of an application": {file: "applications: {old: }", options: prune,
			cluster: func(c *Cluster) { c.ACLs[3].Deny = true }},
		"the first ACL on an open topic": {file: "acls: [{principal: 'User:a', topic: orders, operations: [read]}]",
			cluster: func(c *Cluster) { c.AllowsWithoutACL, c.ACLs = true, nil },
			changes: "+ ACL of User:a: allow read on topic orders", problem: "locks out all its other clients"},
		"a replaced password at the start of a broker": {file: "users: {old: {passwordEnv: A}}",
			options: Options{ChangedPasswords: []string{"old"}, KeepPasswords: true}, warning: "keeps its password"},
		"spelling is no difference":           {file: "topics: {orders: {settings: {cleanup.policy: 'compact, delete'}}}"},
		"fewer partitions":                    {file: "topics: {orders: {partitions: 2}}", problem: "cannot be removed"},
		"other replicas":                      {file: "topics: {orders: {replicas: 2}}", problem: "alter orders --replication-factor 2"},
		"an application that is a super user": {file: "applications: {admin: }", problem: "super user"},
		"the password of a node": {file: "users: {node: {passwordEnv: A}}",
			options: Options{ChangedPasswords: []string{"node"}}, problem: "set-password node"},
		"a denial for everyone": {file: "acls: [{principal: 'User:*', cluster: true, operations: [all], deny: true}]",
			changes: "+ ACL of User:*: deny all on the cluster", problem: "lock out"},
		"a prefix that includes another application": {file: "applications: {old: {groups: [o*]}, ops: {groups: [ops]}}",
			changes: "+ ACL of User:old: allow read, describe-configs on group o* " +
				"+ ACL of User:ops: allow read, describe-configs on group ops",
			warning: "includes ops of application ops"},
	} {
		cluster := exampleCluster()
		if c.cluster != nil {
			c.cluster(cluster)
		}
		plan := Compare(mustParse(t, c.file), cluster, c.options)
		if got := fmt.Sprint(plan.Changes); got != "["+c.changes+"]" {
			t.Errorf("%s: got the changes %s, want [%s]", name, got, c.changes)
		}
		for _, pair := range [][2]string{{plan.Problems.Error(), c.problem}, {strings.Join(plan.Warnings, "\n"), c.warning}} {
			if got, want := pair[0], pair[1]; !strings.Contains(got, want) || (want == "" && got != "") {
				t.Errorf("%s: got %q, want %q", name, got, want)
			}
		}
	}
}

func TestAnExportedFileMatchesItsCluster(t *testing.T) {
	names := rapid.OneOf(rapid.SampledFrom([]string{"*", "a*", "null", "~", "1e3", "<<", "a: b", " a", "a\nb", "#"}),
		rapid.StringMatching(`[ -\-/-~]{1,6}`))
	rapid.Check(t, func(t *rapid.T) {
		cluster := exampleCluster()
		cluster.Topics["_schemas"] = Topic{Partitions: 1, Replicas: 1}
		cluster.Topics["null"] = Topic{Partitions: 1, Replicas: 1, Settings: Settings{"cleanup.policy": ""}}
		user := names.Draw(t, "user")
		cluster.Users = slices.Compact(slices.Sorted(slices.Values(append(cluster.Users, user))))
		a := allowing(user, security.Group, names.Draw(t, "group"), security.Operation(rapid.IntRange(2, 15).Draw(t, "op")))
		a.Pattern.IsPrefix, a.Deny = rapid.Bool().Draw(t, "prefix"), rapid.Bool().Draw(t, "deny")
		cluster.ACLs = append(cluster.ACLs, a)
		quota := Quota{Entity: map[string]string{"user": user, "client-id": ""}, Limits: Settings{"request_percentage": "0.5"}}
		cluster.Quotas = map[string]Quota{quota.Name(): quota}

		text, err := Export(cluster)
		plan := Compare(mustParse(t, string(text)), cluster, Options{Prune: true, DeleteRecords: true})
		if err != nil || len(plan.Changes)+len(plan.Problems) > 0 {
			t.Fatalf("want no difference, got %v, %v and %v for\n%s", err, plan.Changes, plan.Problems, text)
		}
	})
}

func TestAnOmittedACLOfAnAdministratorIsListedAsKept(t *testing.T) {
	plan := Compare(mustParse(t, "acls: []"), exampleCluster(), Options{Prune: true})
	if kept := fmt.Sprint(plan.Kept); !strings.Contains(kept, "User:ops: allow alter on the cluster") {
		t.Errorf("the plan keeps %s, want it to list the administrator's ACL", kept)
	}
}

func TestTheUserOfAnOmittedAdministratorIsListedAsKept(t *testing.T) {
	for text, want := range map[string][]string{
		"users: {node: }":        {"ops"},
		"users: {node: , ops: }": nil,
		"{users: {node: }, acls: [{principal: User:ops, operations: [alter], cluster: true}]}": nil,
		"acls: []": nil, // the file says nothing about users
	} {
		var keptUsers []string
		for _, kept := range Compare(mustParse(t, text), exampleCluster(), Options{Prune: true}).Kept {
			if kept.Kind == OfUser {
				keptUsers = append(keptUsers, kept.Name)
			}
		}
		if !slices.Equal(keptUsers, want) {
			t.Errorf("%s: the plan lists the users %q as kept, want %q", text, keptUsers, want)
		}
	}
}

func TestPruneKeepsTheSettingsThatProtectRecordsOrNotify(t *testing.T) {
	file := mustParse(t, "{settings: {}, topics: {orders: }}")
	for _, name := range []string{
		"remote.log.backup.interval.ms", "doctor.interval.ms", "default.replication.factor",
		"min.insync.replicas", "log.flush.interval.messages", "flush.messages", "unclean.leader.election.enable",
		"deletion.protection.enable", "remote.storage.enable", "local.retention.ms", "log.discarded.retention.ms",
	} {
		cluster := exampleCluster()
		cluster.Settings[name] = "1"
		cluster.Topics["orders"] = Topic{Settings: Settings{name: "1"}}
		plan := Compare(file, cluster, Options{Prune: true, DeleteRecords: true})
		if len(plan.Changes) > 0 || len(plan.Kept) == 0 {
			t.Errorf("%s: got the changes %v, and %v as kept; want the setting listed as kept", name, plan.Changes, plan.Kept)
		}
	}
}

func TestTheFilterOfReceiversIsDriftOnlyIfTheFileSetsIt(t *testing.T) {
	cluster := exampleCluster()
	cluster.Settings["notify.critical.only"] = "slack"
	for text, wantDrift := range map[string]bool{"settings: {}": false, "settings: {notify.critical.only: mail}": true} {
		plan := Compare(mustParse(t, text), cluster, Options{Prune: true})
		differences := fmt.Sprint(plan.Changes, plan.Kept)
		if strings.Contains(differences, "notify.critical.only") != wantDrift {
			t.Errorf("%s: got the differences %s, want the filter among them: %t", text, differences, wantDrift)
		}
	}
}

func TestWhatStelesCommandsKeepInAClusterIsNoDrift(t *testing.T) {
	allow := func(user string, resource security.ResourceType, pattern string) ACL {
		return ACL{Principal: principalOf(user), Host: wildcard, Type: resource, Pattern: parsePattern(pattern), Operation: security.Write}
	}
	const journal = "stele-redrive-orders-journal"
	cluster := &Cluster{
		Topics: map[string]Topic{journal: {Name: journal, Partitions: 1, Replicas: 3}, "stele-redrive-notes": {}},
		Users:  []string{"leaver", "shop"}, EnforcesACLs: true, SuperUsers: []string{"User:admin"},
		ACLs: []ACL{
			allow("shop", security.Topic, journal),
			allow("shop", security.Topic, "stele-redrive-shop.*"),
			allow("shop", security.TransactionalID, "stele-skip-*"),
			allow("shop", security.Topic, "stele-redrive-*"),
			allow("leaver", security.Topic, journal),
		},
	}
	file := mustParse(t, "{topics: {}, users: {shop: {}}, acls: []}")

	var got []string
	for _, change := range Compare(file, cluster, Options{Prune: true, DeleteRecords: true}).Changes {
		got = append(got, change.String())
	}
	want := []string{"- topic stele-redrive-notes", "- user leaver", "- ACL of User:leaver", "- ACL of User:shop"}
	isOnlyWanted := slices.EqualFunc(got, want, strings.HasPrefix) && strings.Contains(got[3], "stele-redrive-*")
	if !isOnlyWanted {
		t.Errorf("want only the changes %q, the last for stele-redrive-*, got %q", want, got)
	}
	if exported, _ := Export(cluster); strings.Contains(string(exported), journal+":") {
		t.Errorf("want an export without the topic %s, got\n%s", journal, exported)
	}
}

func TestAnExpectationThatCouldHaveNoEffectIsRejected(t *testing.T) {
	for entries, want := range map[string]string{
		"a: {writes: [t], maxDelay: 5m}":                              "reads no topic",
		"a: {reads: [t], maxSilence: 5m}":                             "writes no topic",
		"a: {reads: [t], maxDelay: 5}":                                "a number with a unit",
		"a: {reads: [t], maxDelay: 5m, commits: false}":               "remove either maxDelay or commits",
		"a: {reads: [t], commits: [u]}":                               "does not read u",
		"a: {reads: [t], commits: t}":                                 "or a list of topics",
		"a: {reads: [t], groups: ['*'], maxDelay: 5m}":                "list their names",
		"a: {reads: [t]}, b: {reads: [t], groups: [a], maxDelay: 5m}": "both list the group a",
		"a: {kind: flink}":                                            "there is no kind",
	} {
		if _, err := Parse([]byte("applications: {" + entries + "}")); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got the error %v, want %q", entries, err, want)
		}
	}
}

func TestAccessOutsideTheFileIsReportedEvenIfItCannotBeDeleted(t *testing.T) {
	cluster := exampleCluster()
	cluster.ACLs = append(cluster.ACLs, allowing(wildcard, security.Topic, "orders", security.Read),
		allowing("CN=partner", security.Topic, "orders", security.Write))
	plan := Compare(mustParse(t, "applications: {old: {reads: [orders]}}"), cluster, Options{Prune: true})
	for _, want := range []string{"User:ops: allow alter on the cluster", "User:*: allow read on topic orders", "User:CN=partner"} {
		if kept := fmt.Sprint(plan.Kept); !strings.Contains(kept, want) {
			t.Errorf("the plan keeps %s, want it to list %q", kept, want)
		}
	}
}
