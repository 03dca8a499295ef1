//go:build packaging

package kubernetes

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/pki"
)

// follow runs the commands of a runbook.
func (r *release) follow(heading string) {
	r.t.Helper()
	r.t.Log(heading)
	r.sh("%s", harness.CodeBlocks(r.t, repository+"/docs/how-to/kubernetes-runbooks.md", heading)[0].Text)
}

func (r *release) writeOrders() {
	r.t.Helper()
	r.sh("seq 100 | kubectl exec --stdin stele-0 -- stele produce orders")
}

func (r *release) checkOrders() {
	r.t.Helper()
	if got := r.stele("consume orders --group check --stop-at-end | sort -n"); got != r.sh("seq 100") {
		r.t.Errorf("the topic has %q, want the numbers from 1 to 100", got)
	}
}

func TestRunbooksKeepTheRecords(t *testing.T) {
	t.Parallel()
	r := newRelease(t)
	r.addVolumes(4)
	example := func(heading string) string {
		return harness.CodeBlocks(t, repository+"/docs/how-to/kubernetes.md", heading)[0].Text + "\n"
	}
	r.install(example("Connect an application") + example("Monitor it") + "racks: {enabled: true}")
	r.awaitRollout()
	harness.Contains(t, r.stele("broker list"), "zone-a")
	r.writeOrders()
	ca := r.secret("stele-tls")["ca.crt"]
	asBilling := func(password []byte) error {
		return r.connect(r.service(), r.loginFile("billing", password, ca)).Ping(t.Context())
	}
	if r.connect(r.service(), os.DevNull).Ping(t.Context()) == nil {
		t.Error("a client without credentials was served, want it rejected")
	}

	pods := r.podIDs()
	r.follow("Find out why a pod is not ready")
	r.follow("Grow the disks")
	r.await("pvc,statefulset", "{..spec.resources.requests.storage}", "100Gi 100Gi 100Gi 100Gi")
	r.follow("Renew the certificate")
	oldPassword := r.secret("stele-app-billing")["password"]
	must(t, asBilling(oldPassword))
	r.follow("Change an application's password")
	must(t, asBilling(r.secret("stele-app-billing")["password"]))
	if asBilling(oldPassword) == nil {
		t.Error("the old password still works, want it rejected")
	}
	if r.podIDs() != pods {
		t.Error("a pod has restarted, want none to restart for disks, certificates or passwords")
	}

	r.follow("Restart a pod, or drain its machine")
	volume := r.get("pvc data-stele-2", "{.spec.volumeName}")
	r.follow("Replace a volume")
	if r.get("pvc data-stele-2", "{.spec.volumeName}") == volume {
		t.Errorf("stele-2 still has %s, want a new volume", volume)
	}
	r.checkOrders()
	renewed, _ := pem.Decode(r.secret("stele-tls")["tls.crt"])
	harness.Eventually(t, waitTimeout, 2*time.Second, func() error {
		served := r.openConsole(ca)
		return harness.Expect(bytes.Equal(served.Raw, renewed.Bytes), "stele-0 serves the old certificate, want the renewed one")
	})
}

func TestThePasswordsOfTheNodesAreReplacedWhileWritesContinue(t *testing.T) {
	t.Parallel()
	r := newRelease(t)
	r.addVolumes(3)
	r.install("{dnsCacheSeconds: 0, apply: {topics: {orders: {partitions: 3}}, applications: {shop: {writes: [orders]}}}}")
	r.awaitRollout()
	ca, old := r.secret("stele-tls")["ca.crt"], r.secret("stele-users")
	shop := r.connect(r.service(), r.loginFile("shop", r.secret("stele-app-shop")["password"], ca))

	writing, stopWriting := context.WithCancel(t.Context())
	defer stopWriting()
	var writer sync.WaitGroup
	fewestReady := 3
	writer.Go(func() {
		for writing.Err() == nil {
			if err := shop.ProduceSync(t.Context(), &kgo.Record{Topic: "orders"}).FirstErr(); err != nil && writing.Err() == nil {
				t.Errorf("a write has failed during the rotation: %v", err)
			}
			ready, _ := r.try("kubectl get statefulset stele --output 'jsonpath={.status.availableReplicas}'; sleep 1")
			if count, err := strconv.Atoi(ready); err == nil {
				fewestReady = min(fewestReady, count)
			}
		}
	})
	r.follow("Replace the passwords of the nodes and of admin")
	stopWriting()
	writer.Wait()
	if fewestReady != 2 {
		t.Errorf("at the worst time %d pods were ready, want 2", fewestReady)
	}
	logIn := func(user string, passwords map[string][]byte) error {
		return r.connect(r.service(), r.loginFile(user, passwords[user+"-password"], ca)).Ping(t.Context())
	}
	must(t, logIn("admin", r.secret("stele-users-2")))
	if logIn("admin", old) == nil || logIn("node", old) == nil {
		t.Error("an old password still works, want it rejected")
	}
	if logIn("node", r.secret("stele-users-2")) == nil {
		t.Error("the nodes' password works on the listener for applications, want it rejected")
	}
}

// openConsole sends the request that an ingress controller would forward for a stranger, and expects the login page. It
// returns the node's certificate.
func (r *release) openConsole(ca []byte) *x509.Certificate {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	client := http.Client{Timeout: time.Minute, Transport: &http.Transport{
		TLSClientConfig: &tls.Config{RootCAs: roots, ServerName: "stele"}, DisableKeepAlives: true,
	}}
	url := r.get("ingress stele-console", "https://{..service.name}.{.metadata.namespace}.svc.cluster.local:{..number}{..path}/")
	req, err := http.NewRequest(http.MethodGet, url, nil)
	must(r.t, err)
	req.Host = r.get("ingress stele-console", "{..host}")
	resp, err := client.Do(req)
	must(r.t, err)
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK || resp.Request.URL.Path != "/console/login" {
		r.t.Fatalf("%s leads to %s with %s, want the login page", url, resp.Request.URL, resp.Status)
	}
	return resp.TLS.PeerCertificates[0]
}

func TestVotersFollowThePodsInBothDirections(t *testing.T) {
	t.Parallel()
	r := newRelease(t)
	r.addVolumes(4)
	r.install(`{replicas: 1, controllers: 5, tls: {enabled: false}, sasl: {enabled: false}, dnsCacheSeconds: 0,
		settings: {balancer.settle.ms: 3000}, apply: {topics: {orders: {partitions: 8}}}}`)
	r.awaitRollout()
	r.writeOrders()
	client := r.connect(r.service(), os.DevNull)

	// The new pods fit on no machine. The repair replaces them one by one, and each needs its vote before the next starts.
	must(t, r.tryUpgrade("replicas=3,resources.requests.cpu=1000"))
	r.await("pods stele-1 stele-2", "{.items[*].status.conditions[0].reason}", "Unschedulable Unschedulable")
	r.upgrade("resources.requests.cpu=10m,upgradeWhileUnready=true")
	r.awaitMembers(client, 3, 3)
	r.awaitDurableTopics(client)

	// The last step reuses the volume of a removed node.
	for _, replicas := range []int{4, 3, 4} {
		r.upgrade(fmt.Sprint("upgradeWhileUnready=false,replicas=", replicas))
		r.await("statefulset stele", "{.status.replicas}", fmt.Sprint(replicas))
		r.awaitMembers(client, replicas, replicas)
	}
	if r.tryUpgrade("replicas=1") == nil {
		t.Error("the cluster has shrunk to one pod, want that rejected because a topic has three replicas")
	}
	harness.Contains(t, r.sh("kubectl logs job/stele-remove"), "orders")
	r.await("statefulset stele", "{.spec.replicas}", "4")
	r.checkOrders()
}

func TestOwnSecretsServeClientsOutsideKubernetes(t *testing.T) {
	t.Parallel()
	r := newRelease(t)
	r.addVolumes(1)
	ca := pki.NewCA("company")
	domain := r.namespace + ".svc.cluster.local"
	identity := ca.Issue("node", "stele."+domain, "*.stele-nodes."+domain, "machine")
	certificate := string(identity.CertificatePEM())
	files := t.TempDir()
	writeFile(t, filepath.Join(files, "ca.crt"), string(ca.CertificatePEM()))
	writeFile(t, filepath.Join(files, "tls.crt"), certificate)
	writeFile(t, filepath.Join(files, "tls.key"), strings.Replace(string(identity.PEM()), certificate, "", 1))
	r.sh(`kubectl create secret generic tls --from-file %s
		kubectl create secret generic users --from-literal node-password=node-secret --from-literal admin-password=admin-secret
		kubectl create secret generic shop --from-literal password=secret-of-the-shop
		kubectl create secret generic s3 --from-literal AWS_ACCESS_KEY_ID=key --from-literal AWS_SECRET_ACCESS_KEY=secret`, files)
	r.install(`{replicas: 1, tls: {secretName: tls}, sasl: {secretName: users},
		externalAccess: {type: NodePort, host: machine, externalTrafficPolicy: Local},
		tieredStorage: {url: "s3://bucket/stele", region: us-east-1, secretName: s3, endpoint: "http://localhost:9000"},
		extraVolumes: [{name: shop, secret: {secretName: shop}}], extraVolumeMounts: [{name: shop, mountPath: /shop}],
		apply: {topics: {orders: {partitions: 1}}, applications: {shop: {writes: [orders], passwordFile: /shop/password}}}}`)
	r.sh("kubectl rollout status statefulset/stele")
	// No object store runs, so the empty cluster cannot tell by itself that it has no backup to wait for.
	r.stele("cluster admit-applications --yes")
	r.awaitRollout()
	r.stele("topic create tiered --config remote.storage.enable=true")

	client := r.connect("machine:31090", r.loginFile("shop", []byte("secret-of-the-shop"), ca.CertificatePEM()))
	brokers, err := kadm.NewClient(client).ListBrokers(t.Context())
	must(t, err)
	if brokers[0].Host != "machine" || brokers[0].Port != 31090 {
		t.Errorf("the node advertises %+v, want its node port", brokers[0])
	}
	must(t, client.ProduceSync(t.Context(), &kgo.Record{Topic: "orders"}).FirstErr())
	if client.ProduceSync(t.Context(), &kgo.Record{Topic: "tiered"}).FirstErr() == nil {
		t.Error("the shop has written to a topic that its values do not name, want that denied")
	}
}
