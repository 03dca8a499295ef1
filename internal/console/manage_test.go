package console_test

import (
	"html"
	"net/url"
	"regexp"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/base/config"
)

// hiddenField returns the value of the first hidden field with this name on a page.
func (s *site) hiddenField(page, name string) string {
	s.Helper()
	found := regexp.MustCompile(`type="hidden" name="` + name + `" value="([^"]*)"`).FindStringSubmatch(page)
	if found == nil {
		s.Fatalf("want a hidden field %s in:\n%s", name, page)
	}
	return html.UnescapeString(found[1])
}

func TestUndeleteBringsBackTheChosenTopic(t *testing.T) {
	t.Parallel()
	s := start(t)
	s.fill(9)
	s.expect(200, "/deleted-topics", nil, "No deleted topics")
	s.expect(200, "/topics/orders/delete", form("confirm=orders"))
	undelete := url.Values{"topic": {"orders"}, "id": {s.hiddenField(s.expect(200, "/deleted-topics", nil), "id")}}

	s.expect(200, "/create-topic", form("name=orders"))
	s.expect(422, "/deleted-topics", undelete, "another topic has its name now", "keeps the records of both")
	s.expect(200, "/topics/orders/delete", form("confirm=orders"))

	s.expect(200, "/deleted-topics", undelete, "The topic is back")
	s.expect(200, "/topics/orders/messages", nil, "record-0;", "record-8;")
	s.expect(404, "/deleted-topics", undelete, "undeleted or purged in the meantime")
}

func TestUsersAndACLsAreEdited(t *testing.T) {
	t.Parallel()
	s := start(t, "listeners=PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
		"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT",
		"sasl.enabled.mechanisms=SCRAM-SHA-256,PLAIN", "authorizer.class.name="+config.StandardAuthorizer,
		"super.users=User:ANONYMOUS;User:root", "listener.name.sasl_plaintext.plain.sasl.jaas.config="+
			`org.apache.kafka.common.security.plain.PlainLoginModule required user_root="r";`)
	asRoot := form("method=PLAIN&user=root&secret=r&next=/topics")
	asAnn := form("method=SCRAM-SHA-256&user=ann&secret=second&next=/topics")
	s.expect(200, "/login", asRoot)
	s.fill(3)

	if page := s.expect(400, "/create-user", form("name=ann&password=hunter2&repeated=x")); strings.Contains(page, "hunter2") {
		t.Error("want no password in a response")
	}
	s.expect(200, "/create-user", form("name=ann&password=first&repeated=first"), "The user was created")
	s.expect(422, "/create-user", form("name=ann&password=other&repeated=other"), "already has a")
	s.expect(200, "/user?name=ann", form("password=second&repeated=second"), "The password was changed")

	for fields, reason := range map[string]string{
		"principal=ann&role=consumer&topic=orders":                "the group has no name",
		"principal=ann&role=producer&topic=ord*":                  "match the name as a prefix",
		"principal=ann&role=producer&topic=orders&host=a.example": "would never match",
		"principal=ann&type=GROUP&name=billing&operation=WRITE":   "the operations on this resource",
		"principal=&role=producer&topic=orders":                   "User:NAME",
	} {
		s.expect(400, "/add-acls", form(fields+"&confirm="), reason)
	}
	for activity, wantsDescribe := range map[string]bool{
		"role=producer&topic=orders&transactional-id=shop":     false,
		"role=consumer&topic=orders&group=billing":             false,
		"role=other&type=TOPIC&name=orders&operation=DESCRIBE": true,
	} {
		page := s.expect(200, "/add-acls", form("principal=ann&permission=DENY&"+activity))
		if got := strings.Contains(page, "DESCRIBE"); got != wantsDescribe {
			t.Errorf("%s: DESCRIBE is denied: %t, want %t", activity, got, wantsDescribe)
		}
	}
	const consumer = "principal=ann&role=consumer&topic=ord&group=billing&pattern=PREFIXED"
	s.expect(200, "/add-acls", form(consumer), "Add 3 ACLs?")
	s.expect(200, "/acls", nil, "No matching ACLs")
	readACL := s.hiddenField(s.expect(200, "/add-acls", form(consumer+"&confirm="), "The ACLs were added"), "acl")

	s.expect(200, "/login", asAnn)
	s.expect(200, "/topics/orders/messages", nil, "record-2;")
	s.expect(403, "/add-acls", form("principal=ann&type=CLUSTER&operation=ALL&confirm="), "requires ALTER on the cluster")
	s.expect(403, "/create-user", form("name=eve&password=x&repeated=x"))

	s.expect(200, "/login", asRoot)
	s.expect(200, "/acls/remove", form("acl="+readACL), "Remove this ACL?", "READ")
	if page := s.expect(200, "/acls/remove", form("confirm=&acl="+readACL)); strings.Count(page, `name="acl"`) != 2 {
		t.Errorf("want 2 of the 3 ACLs to remain:\n%s", page)
	}
	s.expect(404, "/acls/remove", form("confirm=&acl="+readACL), "nothing was changed")
	s.expect(400, "/user/delete?name=ann", form("confirm=bob"), "nothing was changed")
	s.expect(200, "/user/delete?name=ann", form("confirm=ann"), "The user was deleted", "No users")
	s.expect(401, "/login", asAnn)
}

func TestAReadOnlyConsoleRejectsEveryChange(t *testing.T) {
	t.Parallel()
	s := start(t, "console.read.only=true")
	for _, path := range []string{"/create-topic", "/create-user", "/add-acls", "/elect", "/topics/orders/produce"} {
		s.expect(403, path, form("name=orders&confirm="), "console.read.only")
	}
	s.expect(200, "/topics", nil, "No topics", "read-only")
	s.expect(200, "/logout", form(""))
}

func TestEveryPathOnEveryPageHasThePrefix(t *testing.T) {
	t.Parallel()
	const prefix = "/tools/stele"
	s := start(t, "console.path.prefix="+prefix+"/")
	s.commit(s.fill(3), "billing", "orders", 0) // without the prefix, as from a proxy that removes it
	s.expect(200, prefix+"/topics/orders/produce", url.Values{"value": {`<a href="/mine">`}, "partition": {"0"}})
	s.expect(200, prefix+"/topics/orders/p/0/1", nil, `<a href="/mine">`)
	if resp, _ := s.do(prefix+"/create-topic", form("name=other")); resp.Request.URL.Path != prefix+"/topics/other" {
		t.Errorf("redirected to %s, want the topic's page under the prefix", resp.Request.URL)
	}

	attribute := regexp.MustCompile(`([\w-]+)=["'](/[^"']*)`)
	queue, seen := []string{prefix}, map[string]bool{}
	for i := 0; i < len(queue); i++ {
		for _, m := range attribute.FindAllStringSubmatch(s.expect(200, queue[i], nil), -1) {
			name, target := m[1], html.UnescapeString(m[2])
			isURL := name != "data-units" && name != "title"
			if isURL && !strings.HasPrefix(target, prefix+"/") {
				t.Errorf("%s has %s=%q, want the prefix", queue[i], name, target)
			}
			if path, _, _ := strings.Cut(target, "?"); name == "href" && !seen[path] {
				seen[path] = true
				queue = append(queue, target)
			}
		}
	}
	if len(queue) < 25 {
		t.Errorf("want the links to lead to all pages, got only %v", queue)
	}
}
