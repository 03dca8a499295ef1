//go:build chaos && linux

package chaos

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/stelelog/stele/internal/protocol/rpc"
	appsuite "github.com/stelelog/stele/test/applications"
	"github.com/stelelog/stele/test/harness"
)

// nodesPort has its own certificates, which need no renewal.
const nodesPort = "9095"

// TestDeploymentGuide runs the commands of docs/how-to/deploy.md unchanged, under the application suite.
func TestDeploymentGuide(t *testing.T) {
	s := newSite(t, 4)
	first := s.machines[:3]
	setUp := s.commands("deploy.md", "Five commands")
	if strings.Count(setUp, "\n") > 5 || strings.ContainsAny(setUp, ";&|") {
		t.Fatalf("want at most five commands, got:\n%s", setUp)
	}
	s.sh(setUp)
	s.sh(s.commands("deploy.md", "Try it"), "hello\n")
	s.mustFail("stele topic create other --command-config production/clients/shop/java.properties", "stele acl explain")
	for _, m := range first {
		s.rejectsStrangers(m, "9092", "9093")
	}

	s.sh("stele topic delete orders --yes") // the suite has its own topic of that name
	must(t, os.WriteFile(s.path("cluster.yaml"), []byte(appsuite.ClusterFile), 0o644))
	s.sh("stele apply production/cluster.yaml")
	suite := appsuite.StartSecured(t, []string{"node1:9092", "node2:9092", "node3:9092"},
		appsuite.Credentials{Admin: s.path("admin.properties"), Clients: s.path("clients")})

	suite.AcrossOutage(func() { cutPower(first) })
	lostUnsyncedData := func(m *machine) bool { return strings.Contains(m.log(), "restored batches from the journal") }
	if !slices.ContainsFunc(first, lostUnsyncedData) {
		t.Error("no segment lacked a batch after the power cut, so the test has shown nothing")
	}
	suite.CheckResults()

	suite.During("the renewal", func() { s.renewWithoutRestart(first) })
	suite.During("the addition of a node", func() { s.sh(s.commands("deploy.md", "Add a node")) })
	s.sh(`stele broker list | awk '$1 == 4 && $6 > 0 { filled = 1 } END { exit !filled }'`)
	suite.CheckResults()
	s.rejectsStrangers(s.machines[3], "9092")
}

// A single node with every option of stele init grows by the printed steps, and then goes through the runbooks.
func TestDeploymentGuideFromOneNodeToARestore(t *testing.T) {
	s := newSite(t, 3)
	s.sh("openssl req -x509 -newkey rsa:2048 -noenc -days 3650 -subj /CN=Company -keyout own.key -out own.pem 2>/dev/null")
	s.followPrintedSteps("stele init --dir production --nodes node1 --racks a --public-names public1 " +
		"--ca-cert own.pem --ca-key own.key --set balancer.settle.ms=2000 --backup-url file://" + s.shared)
	s.sh(s.commands("deploy.md", "Try it"), "hello\n")
	s.rejectsStrangers(s.machines[0], "9092", "9093", "9094")

	s.followPrintedSteps("stele init add --dir production --nodes node2,node3 --racks b,c --public-names public2,public3 " +
		"--ca-key own.key")
	s.sh("grep bootstrap production/clients/shop/java.properties", "public3:9094")
	s.sh("stele profile create production --from production/admin.properties --replace")
	s.sh("stele apply production/cluster.yaml --prune --yes; stele user list", "admin")
	s.mustFail("production/node-2/install.sh node1", "node 2 belongs on node2")
	s.sh("ssh node2 'echo num.partitions=2 >>/etc/stele/server.properties'; production/node-2/install.sh node2", "Kept")
	s.mustFail("echo num.partitions=3 >>production/node-2/server.properties; production/node-2/install.sh node2", "also edited")

	s.sh(s.commands("rolling-restart.md", "Restart each node"))
	// The first node is the hard case: it has founded the cluster alone, and must not do so again.
	forNode1 := strings.NewReplacer("3", "1")
	s.sh(forNode1.Replace(s.commands("replace-disk.md", "Stop the node")))
	s.sh("ssh node1 find /var/lib/stele -mindepth 1 -delete")
	s.sh(forNode1.Replace(s.commands("replace-disk.md", "Start it")))

	const asShop = " --command-config production/clients/shop/java.properties"
	s.sh("echo again | stele produce orders" + asShop + "; stele backup create last")
	s.sh(`for n in 1 2 3; do ssh node$n systemctl kill --signal=STOP stele; done
		for n in 1 2 3; do
			ssh node$n 'systemctl kill --signal=KILL stele; systemctl stop stele; find /var/lib/stele /etc/stele -mindepth 1 -delete'
		done
		for n in 1 2 3; do production/node-$n/install.sh node$n; done`)
	s.sh(s.commands("backup.md", "Restore the cluster"))
	s.sh("stele consume orders --from earliest --stop-at-end"+asShop, "hello\n", "again\n")
}

func (s *site) trustingTheCA() *tls.Config {
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(s.read("ca.pem"))
	return config
}

// renewWithoutRestart follows the guide, and expects the same processes to serve a later certificate on every port for clients.
func (s *site) renewWithoutRestart(machines []*machine) {
	old, err := tls.LoadX509KeyPair(s.path("node-1/node.pem"), s.path("node-1/node.pem"))
	must(s.t, err)
	const listProcesses = "for n in 1 2 3; do ssh node$n systemctl show --property InvocationID stele; done"
	before := s.sh(listProcesses)
	s.sh(s.commands("deploy.md", "Renew the certificates"))
	for _, m := range machines {
		for _, port := range slices.DeleteFunc(m.openPorts(), func(port string) bool { return port == nodesPort }) {
			harness.Eventually(s.t, 10*time.Second, 100*time.Millisecond, func() error {
				conn, err := tls.Dial("tcp", m.hostname+":"+port, s.trustingTheCA())
				if err != nil {
					return err
				}
				defer conn.Close()
				expires := conn.ConnectionState().PeerCertificates[0].NotAfter
				return harness.Expect(expires.After(old.Leaf.NotAfter), "want a new certificate at %s:%s", m.hostname, port)
			})
		}
	}
	s.sh(listProcesses, before)
}

func (m *machine) openPorts() []string {
	return strings.Fields(m.exec("", "sh", "-c", `ss -Hltn | awk '{ sub(/.*:/, "", $4); print $4 }' | sort`))
}

// rejectsStrangers expects a machine to listen only on kafkaPorts, nodesPort and the two ports for HTTPS, and each to serve only a user with the
// right password. The administrator's attempt shows that the others fail for no other reason.
func (s *site) rejectsStrangers(m *machine, kafkaPorts ...string) {
	if got, want := m.openPorts(), slices.Concat([]string{"8081"}, kafkaPorts, []string{nodesPort, "9644"}); !slices.Equal(got, want) {
		s.t.Errorf("%s listens on %v, want %v", m.hostname, got, want)
	}
	password := strings.TrimSpace(string(s.read("admin.password")))
	overTLS := (&tls.Dialer{Config: s.trustingTheCA()}).DialContext
	as := func(user, password string) rpc.Dialer {
		mechanism := scram.Auth{User: user, Pass: password}.AsSha512Mechanism()
		return rpc.Dialer{Transport: overTLS, SASL: func() sasl.Mechanism { return mechanism }}
	}
	for _, port := range kafkaPorts {
		address := m.hostname + ":" + port
		must(s.t, s.describeCluster(address, as("admin", password)))
		for stranger, dialer := range map[string]rpc.Dialer{
			"without TLS": {}, "without a login": {Transport: overTLS},
			"who poses as admin": as("admin", "guess"), "who poses as a node": as("node", "guess"),
		} {
			if s.describeCluster(address, dialer) == nil {
				s.t.Errorf("%s responded to a stranger %s, want a closed connection", address, stranger)
			}
		}
	}
	withoutCertificate := rpc.Dialer{Transport: (&tls.Dialer{Config: &tls.Config{InsecureSkipVerify: true}}).DialContext}
	if s.describeCluster(m.hostname+":"+nodesPort, withoutCertificate) == nil {
		s.t.Errorf("the nodes' port of %s responded to a client without a certificate, want a closed connection", m.hostname)
	}
	for given, want := range map[string]bool{"": false, "guess": false, password: true} {
		if got := s.consoleShowsTopics(m, given); got != want {
			s.t.Errorf("with the password %q, the console of %s shows the topics: %t, want %t", given, m.hostname, got, want)
		}
	}
	s.t.Logf("tried strangers on the ports %v and the console of %s", kafkaPorts, m.hostname)
}

// describeCluster returns nil if there is any response, even one with an error code.
func (s *site) describeCluster(address string, dialer rpc.Dialer) error {
	ctx, cancel := context.WithTimeout(s.t.Context(), 30*time.Second)
	defer cancel()
	conn, err := dialer.Dial(ctx, address, rpc.DialOptions{})
	if err != nil {
		return err
	}
	defer conn.Close()
	_, err = conn.Request(ctx, kmsg.NewPtrDescribeClusterRequest())
	return err
}

func (s *site) consoleShowsTopics(m *machine, adminPassword string) bool {
	jar, _ := cookiejar.New(nil)
	browser := http.Client{Jar: jar, Timeout: time.Minute, Transport: &http.Transport{TLSClientConfig: s.trustingTheCA()}}
	defer browser.CloseIdleConnections()
	console := fmt.Sprintf("https://%s:9644", m.hostname)
	login, err := browser.PostForm(console+"/login",
		url.Values{"method": {"SCRAM-SHA-512"}, "user": {"admin"}, "secret": {adminPassword}})
	must(s.t, err)
	login.Body.Close()
	topics, err := browser.Get(console + "/topics")
	must(s.t, err)
	defer topics.Body.Close()
	page, err := io.ReadAll(topics.Body)
	must(s.t, err)
	return strings.Contains(string(page), "orders")
}
