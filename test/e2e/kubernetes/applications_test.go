//go:build packaging

package kubernetes

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stelelog/stele/test/applications"
)

// credentials stores the secrets of the applications as files, as their pods would mount them.
func (r *release) credentials() applications.Credentials {
	clients := filepath.Join(r.dir, "clients")
	for name := range strings.FieldsSeq(r.get("secrets", "{.items[*].metadata.name}")) {
		if application, ok := strings.CutPrefix(name, "stele-app-"); ok {
			for file, data := range r.secret(name) {
				writeFile(r.t, filepath.Join(clients, application, file), string(data))
			}
		}
	}
	ca := r.secret("stele-app-auditor")["ca.crt"]
	writeFile(r.t, "/etc/stele-client/ca.crt", string(ca))
	return applications.Credentials{Admin: r.loginFile("admin", r.secret("stele-users")["admin-password"], ca), Clients: clients}
}

func TestApplicationsRunThroughScalingAndAnUpgrade(t *testing.T) {
	r := newRelease(t)
	r.addVolumes(1)
	r.install("replicas: 1\napply:\n  " + strings.ReplaceAll(applications.ClusterFile, "\n", "\n  "))
	r.awaitRollout()
	const secrets = "secrets --selector app.kubernetes.io/name=stele"
	generated := r.get(secrets, "{.items[*].data}")
	credentials := r.credentials()
	client := r.connect(r.service(), credentials.Admin)
	suite := applications.StartSecured(t, []string{r.service()}, credentials)

	suite.During("growth from one pod to three, with a second upgrade while two are pending", func() {
		must(t, r.tryUpgrade("replicas=3"))
		r.await("pods stele-1 stele-2", "{.items[*].status.conditions[0].reason}", "Unschedulable Unschedulable")
		must(t, r.tryUpgrade("upgradeWhileUnready=true"))
		r.addVolumes(4)
		r.awaitRollout()
		r.awaitMembers(client, 3, 3)
		r.awaitDurableTopics(client)
	})
	suite.During("growth to five pods", func() {
		r.upgrade("replicas=5,upgradeWhileUnready=false")
		r.awaitMembers(client, 5, 3)
		r.stele("balancer status --wait 5m")
	})
	suite.During("an upgrade of five pods", func() {
		before := r.podIDs()
		r.upgrade(`settings.log\.retention\.hours=100`)
		for id := range strings.FieldsSeq(r.podIDs()) {
			if strings.Contains(before, id) {
				t.Errorf("the container %s still runs, want the upgrade to replace every pod", id)
			}
		}
	})
	suite.During("shrinking to three pods", func() {
		r.upgrade("replicas=3")
		r.await("pods stele-3 stele-4", "{..phase}", "")
		r.awaitMembers(client, 3, 3)
		r.awaitDurableTopics(client)
	})
	suite.CheckResults()
	if r.get(secrets, "{.items[*].data}") != generated {
		t.Error("a generated password or certificate has changed, want upgrades and scaling to keep them")
	}
}
