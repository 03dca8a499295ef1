//go:build packaging

package kubernetes

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stelelog/stele/test/harness"
)

// No node of Stele starts in the tests of this file, so they take seconds.

func TestValuesReachObjectsThatTheAPIServerAccepts(t *testing.T) {
	r := newRelease(t)
	const (
		open     = "tls.enabled=false,sasl.enabled=false"
		balanced = `externalAccess.type=LoadBalancer,externalAccess.host=kafka-\{id\}.example.com,replicas=2`
	)
	for _, test := range []struct{ values, template, field, want string }{
		{"nameOverride=log", "statefulset", "{.metadata.name}", "shop-log"},
		{"fullnameOverride=kafka", "statefulset", "{.spec.serviceName}", "kafka-nodes"},
		{"priorityClassName=high", "statefulset", "{..priorityClassName}", "high"},
		{"racks.enabled=false", "statefulset", "{..whenUnsatisfiable}", "ScheduleAnyway"},
		{"racks.enabled=true", "statefulset", "{..whenUnsatisfiable}", "DoNotSchedule"},
		{"dnsCacheSeconds=5", "statefulset", "{..initContainers[0].args[2]}", "--wait=10s"},
		// Every user of a host can read arguments, so no password may be among them.
		{
			"sasl.enabled=true", "statefulset", "{..containers[0].args[*]}",
			"serve --config=/etc/stele/config/$(POD_NAME).properties --log-format=json --exit-delay=5s",
		},
		{`settings.min\.insync\.replicas=3`, "jobs", "{..args[4]}", "--min-isr=3"},
		{"replicas=2", "jobs", "{..args[3:]}", "--replication-factor=2 --min-isr=1"},
		{balanced + ",externalAccess.externalTrafficPolicy=Local", "services", "{..externalTrafficPolicy}", "LocalLocal"},
		{balanced + `,externalAccess.annotations.dns=k\{id\}`, "services", "{..annotations.dns}", "k0k1"},
		{open, "networkpolicy", `{..ingress[0]..app\.kubernetes\.io/name}`, "stele stele-scaling"},
		{open, "networkpolicy", "{..ingress[*].ports[*].port} {..ingress[1].from}", `9092 8081 9644 [{"podSelector":{}}]`},
		{"sasl.enabled=true", "networkpolicy", "{..ingress[1].from}", ""},
		{"networkPolicy.clients[0].ipBlock.cidr=10.0.0.0/8", "networkpolicy", "{..ingress[1]..cidr}", "10.0.0.0/8"},
	} {
		got := r.sh(`helm template shop %s --set '%s' --show-only templates/%s.yaml |
			kubectl create --dry-run=server --warnings-as-errors --filename - --output 'jsonpath=%s'`,
			chart, test.values, test.template, test.field)
		if got != test.want {
			t.Errorf("with %s, %s of %s is %q, want %q", test.values, test.field, test.template, got, test.want)
		}
	}
}

func TestClientFilesNameTheGroupThatTheApplicationMayUse(t *testing.T) {
	r := newRelease(t)
	for entry, want := range map[string]string{
		`null`:                              "",
		`{"writes": ["a"]}`:                 "",
		`{"reads": ["a"]}`:                  "group.id=shop",
		`{"reads": ["a"], "kind": "share"}`: "group.id=shop",
		`{"kind": "streams"}`:               "group.id=shop application.id=shop",
		`{"reads": ["a"], "groups": ["shop-server"]}`:  "group.id=shop-server",
		`{"reads": ["a"], "groups": ["other", "sh*"]}`: "group.id=shop",
		`{"reads": ["a"], "groups": ["shop.*"]}`:       "",
		`{"reads": ["a"], "groups": ["eu", "us"]}`:     "",
		`{"reads": ["a"], "groups": []}`:               "",
	} {
		file := r.sh(`helm template stele %s --set-json 'apply={"applications": {"other": {}, "shop": %s}}' \
			--show-only templates/secrets.yaml | sed -n '/name: stele-app-shop/,$ s/^  java.properties: //p' | base64 --decode`,
			chart, entry)
		names := regexp.MustCompile(`(?m)^(group|application)\.id=.*`).FindAllString(file, -1)
		if got := strings.Join(names, " "); got != want {
			t.Errorf("for the entry %s, java.properties has %q, want %q", entry, got, want)
		}
	}
}

func TestObjectsForOperatorsUseTheNodesCertificate(t *testing.T) {
	r := newRelease(t)
	objects := r.sh("helm template stele %s --set tls.issuerRef.name=company,podMonitor.enabled=true", chart)
	domain := r.namespace + ".svc.cluster.local"
	harness.Contains(t, objects, "kind: Certificate", "secretName: stele-tls", "*.stele-nodes."+domain, "client auth",
		"kind: PodMonitor", "serverName: stele."+domain, `secret: {name: "stele-tls", key: ca.crt}`)
	if strings.Contains(objects, "tls.key") {
		t.Error("the chart generates a key, want it to leave that to cert-manager")
	}
}

func TestNotesWarnOfMissingSecurity(t *testing.T) {
	r := newRelease(t)
	for values, want := range map[string]string{
		"sasl.enabled=false": "This cluster has no authentication",
		"tls.enabled=false":  "This cluster has no TLS",
		"replicas=3":         "",
	} {
		_, warning, _ := strings.Cut(r.sh("helm install stele %s --dry-run=client --set %s", chart, values), "WARNING: ")
		if got, _, _ := strings.Cut(warning, "."); got != want {
			t.Errorf("with %s, the warning is %q, want %q", values, got, want)
		}
	}
}

func TestAParentChartTurnsTheSubchartOnAndOff(t *testing.T) {
	r := newRelease(t)
	parent := t.TempDir()
	writeFile(t, filepath.Join(parent, "Chart.yaml"),
		`{apiVersion: v2, name: shop, version: 1.0.0, dependencies: [{name: stele, version: "*", condition: stele.enabled}]}`)
	r.sh("helm package %s --destination %s/charts", chart, parent)
	for _, enabled := range []bool{true, false} {
		objects := r.sh("helm template shop %s --set global.team=shop,stele.enabled=%t", parent, enabled)
		if got := strings.Contains(objects, "name: shop-stele"); got != enabled {
			t.Errorf("the cluster is rendered: %t, want %t", got, enabled)
		}
	}
}

func TestHarmfulUpgradesAreRejected(t *testing.T) {
	r := newRelease(t)
	r.install("upgradeWhileUnready: true")
	for values, want := range map[string]string{
		"upgradeWhileUnready=false":             "the pod stele-0 is not ready",
		"controllers=5":                         "controllers cannot change",
		"tls.enabled=false":                     "the cluster uses SASL_SSL",
		"fullnameOverride=other":                "the name cannot change",
		"persistence.size=1Ti":                  "Grow the disks",
		"replica=5":                             "'replica' not allowed",
		"settings.listeners=x":                  "the chart sets listeners",
		"enabled=false":                         "needs a parent chart",
		"tls.secretName=a,tls.issuerRef.name=b": "only one of",
		"console.ingress.enabled=true":          "console.ingress.host is required",
		"apply.applications.node.reads={a}":     "is a super user",
		"apply.applications.A_b.reads={a}":      "cannot be part of a secret's name",

		"tls.enabled=false,externalAccess.type=NodePort,externalAccess.host=h": "externalAccess needs tls.enabled",
	} {
		if err := r.tryUpgrade(values); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("with %s, the error is %v, want %q", values, err, want)
		}
	}
	for _, secret := range []string{"stele-ca", "stele-users"} {
		r.sh("kubectl delete secret %s", secret)
		harness.Contains(t, fmt.Sprint(r.tryUpgrade("replicas=3")), secret+" is missing")
	}
}

func TestTheCAAndThePasswordsOutliveNewNamesAndAReinstallation(t *testing.T) {
	r := newRelease(t)
	r.install("")
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(r.secret("stele-tls")["ca.crt"])
	password := r.secret("stele-users")["node-password"]

	r.sh("helm uninstall stele")
	r.install(`{upgradeWhileUnready: true, externalAccess: {type: LoadBalancer, host: "kafka-{id}.example.com"}}`)
	must(t, r.tryUpgrade("replicas=4"))
	block, _ := pem.Decode(r.secret("stele-tls")["tls.crt"])
	certificate, err := x509.ParseCertificate(block.Bytes)
	must(t, err)
	if _, err := certificate.Verify(x509.VerifyOptions{Roots: roots, DNSName: "kafka-3.example.com"}); err != nil {
		t.Errorf("want a certificate of the first CA for the new pod: %v", err)
	}
	if !bytes.Equal(r.secret("stele-users")["node-password"], password) {
		t.Error("the nodes' password has changed, want the one that their volumes have")
	}
}

// The machines have no kubelet, so the scheduler places pods that never start.
func TestPodsSpreadOverZonesOfUnequalSize(t *testing.T) {
	r := newRelease(t)
	for _, machine := range []string{"a1", "a2", "a3", "a4", "b1", "c1"} {
		r.create(`{apiVersion: v1, kind: Node, metadata: {name: %[1]s, labels: {pool: empty, kubernetes.io/os: linux,
			kubernetes.io/hostname: %[1]s, topology.kubernetes.io/zone: %[2]c}},
			status: {capacity: {cpu: 8, memory: 8Gi, pods: 10}}}`, machine, machine[0])
	}
	t.Cleanup(func() {
		r.sh("kubectl delete nodes --selector pool=empty; helm uninstall stele; kubectl delete pods --all --force")
	})
	r.addVolumes(6)
	r.install("{replicas: 6, racks: {enabled: true}, nodeSelector: {pool: empty}, tolerations: [{operator: Exists}]}")
	const pods = "pods --selector app.kubernetes.io/name=stele"
	r.await(pods, "{.items[*].status.conditions[0].status}", "True True True True True True")
	var zones []byte
	for machine := range strings.FieldsSeq(r.get(pods, "{..spec.nodeName}")) {
		zones = append(zones, machine[0])
	}
	slices.Sort(zones)
	if string(zones) != "aabbcc" {
		t.Errorf("the pods are in the zones %c, want two in each", zones)
	}
}
