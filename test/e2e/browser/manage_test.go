//go:build browser

package browser

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/test/harness"
)

// undeleteTopic brings back the topic that manageTopics has deleted, and deletes it again.
func undeleteTopic(c *cluster, b *tab) {
	b.click("[href='/deleted-topics']", "scratch", "Kept at most until")
	b.screenshot("deleted-topics")
	b.click("tbody button", "The topic is back")
	_, err := c.adm.DeleteTopic(c.t.Context(), "scratch")
	must(c.t, err)
}

func manageAccess(_ *cluster, b *tab) {
	b.open("/create-user", "Repeat the password")
	b.fill("[name=name]", "billing", "[name=password]", "secret", "[name=repeated]", "secret")
	b.click("form .primary", "The user was created")
	b.screenshot("user")
	b.click("[href^='/add-acls']", "Client address")
	b.await("!document.querySelector('[name=group]').checkVisibility()")
	b.fill("[name=role]", "consumer", "[name=topic]", "orders", "[name=group]", hostile)
	b.await("document.querySelector('[name=group]').checkVisibility()")
	b.screenshot("add-acls")
	b.click("form .primary", "Add 3 ACLs?")
	b.screenshot("add-acls-question")
	b.confirm("", "The ACLs were added", hostile)
	b.screenshot("acls")
	b.click("#results button", "Remove this ACL?")
	b.confirm("", "The ACL was removed")
	b.await("document.querySelectorAll('#results tbody tr').length == 2")
	b.open("/user?name=billing", "Delete this user")
	b.click("[action^='/user/delete'] button", "Delete user?")
	b.confirm("billing", "The user was deleted")
}

func TestReadOnlyConsoleBehindAProxyWithAPathPrefix(t *testing.T) {
	t.Parallel()
	nodes := harness.NewCluster(t, harness.ClusterOptions{
		Brokers: 1, Combined: 1, HTTP: true, Timeout: time.Minute,
		Settings: []string{
			"cluster.id=production", "console.read.only=true", "console.path.prefix=/stele", "console.remote.anonymous.enable=true",
		},
	})
	nodes.Run(t)
	routes := http.NewServeMux()
	routes.Handle("/stele/", httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: nodes.Brokers[0].HTTPAddr}))
	routes.HandleFunc("/", func(_ http.ResponseWriter, r *http.Request) {
		t.Errorf("the browser asked for %s, want only paths under /stele/", r.URL)
	})
	proxy := httptest.NewServer(routes)
	t.Cleanup(proxy.Close)
	c := &cluster{t: t, addr: nodes.Brokers[0].Addr}
	_, err := kadm.NewClient(c.newClient()).CreateTopics(t.Context(), 1, 1, nil, "orders", "payments")
	must(t, err)

	b := openTab(t, proxy.URL+"/stele")
	b.open("/", "Controller quorum", "read-only")
	b.await("'points' in document.querySelector('[data-chart]').dataset")
	b.press("g", "t")
	b.shows("payments")
	b.fill("[type=search]", "ord")
	b.await("document.querySelectorAll('tbody tr').length == 1 && location.pathname == '/stele/topics'")
	b.open("/topics/orders/config", "cleanup.policy")
	b.await("![...document.querySelectorAll('main button, main .button')].some(e => e.checkVisibility())")
	b.screenshot("read-only")
}
