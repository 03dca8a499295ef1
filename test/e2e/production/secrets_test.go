//go:build interop

package production

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/test/harness/production"
)

// passwordOfNodes is among the workingSecrets if a client can log in with the settings of a node.
const passwordOfNodes = "leaver/node-1/server.properties"

func TestNoOldSecretWorksAfterARotationAndARestore(t *testing.T) {
	run(t, withoutDeployment, func(c *production.Cluster) {
		replaceEverySecret(c)
		loseAllDisksAndRestore(c)
	})
}

// replaceEverySecret follows the guide after somebody has left with a copy of the directory, which it leaves in "leaver".
func replaceEverySecret(c *production.Cluster) {
	c.Sh("cp -a production leaver")
	// These attempts show that the later ones fail for no other reason than the rotation.
	if got := workingSecrets(c); len(got) < 8 || slices.Contains(got, passwordOfNodes) {
		c.Fatalf("before the rotation these secrets work: %q; want all, but no password in a node's settings", got)
	}
	c.Sh("stele backup create with-old-secrets")

	c.Suite.During("the new passwords and the second CA", func() {
		c.Follow("rotate.md", "Add a CA")
		c.Follow("rotate.md", "Change an application's password", "shop", "--all")
		c.Sh("stele user list", "The old password of shop still works, and is in use from "+production.OperatorAddress)
	})
	c.Suite.RestartWithNewFiles()
	c.Suite.During("the end of the old passwords", func() {
		c.Sh("stele user list", "The old password of shop still works, and no open connection uses it")
		c.Follow("rotate.md", "Revoke the old password", "shop", "--all --yes")
	})
	c.Suite.During("the replacement of the keys", func() {
		c.Follow("rotate.md", "Use the new CA", "--use-new-ca", "--use-new-ca --yes")
	})
	expectNoSecretWorks(c, "after the rotation")
	c.Sh(c.Commands("people.md", "Who has logged in"), "admin", "CN=stele-node", "shop")
	c.Check()
}

// loseAllDisksAndRestore also previews a restore of the point from before the rotation, which has all old passwords.
func loseAllDisksAndRestore(c *production.Cluster) {
	c.AllowMessages("applications-waiting")
	c.Suite.AcrossRestore(func() time.Time {
		saved := time.Now()
		c.Sh("stele backup create before-the-loss")
		c.Destroy(east.Hosts...)
		for _, host := range east.Hosts {
			c.Boot(host)
		}
		c.Sh("for n in 1 2 3; do production/node-$n/install.sh node$n; done")
		c.Await("stele backup restore --all --until with-old-secrets --dry-run", "got a new password after the restore point, and keep it")
		c.Follow("backup.md", "Restore the cluster")
		return saved
	})
	expectNoSecretWorks(c, "after the restore")
}

func expectNoSecretWorks(c *production.Cluster, when string) {
	c.Helper()
	if got := workingSecrets(c); len(got) > 0 {
		c.Errorf("%s, the leaver's secrets still work: %q; want none", when, got)
	}
}

// workingSecrets tries each secret of the directory "leaver" on each port, and describes the attempts that succeed. The leaver
// accepts any certificate of the nodes.
func workingSecrets(c *production.Cluster) (working []string) {
	const tryPasswords = `for file in leaver/admin.properties leaver/clients/*/java.properties leaver/node-1/server.properties; do
	grep -q '^sasl.jaas.config' $file || continue
	{ grep '^sasl.jaas.config' $file; grep -v '^sasl.jaas.config' production/admin.properties; } >attempt.properties
	stele topic list --command-config attempt.properties >/dev/null 2>&1 && echo $file
done || true`
	passwords, err := c.Try(tryPasswords)
	if err != nil {
		c.Fatal(err)
	}
	working = strings.Fields(passwords)
	for _, host := range east.Hosts {
		for _, store := range []string{"login.pem", "node.pem"} {
			path := c.Path("leaver/node-1/" + store)
			pair, err := tls.LoadX509KeyPair(path, path)
			if os.IsNotExist(err) {
				continue // release 0.1.0 has no login.pem
			}
			for _, port := range []string{"9092", "9093", "9095"} {
				switch {
				case !logsInWith(c, pair, net.JoinHostPort(host, port)):
				case port == "9092" || store == "node.pem":
					c.Errorf("%s logs in at %s:%s, want only login.pem to work, and only between the nodes", store, host, port)
				default:
					working = append(working, fmt.Sprintf("%s at %s:%s", store, host, port))
				}
			}
		}
	}
	if isTrusted(c, "leaver/node-1/node.pem", "production/clients/shop/ca.pem") {
		working = append(working, "the CA's key")
	}
	return working
}

// logsInWith reports whether a listener serves a client that poses as a node with a certificate.
func logsInWith(c *production.Cluster, pair tls.Certificate, address string) bool {
	ctx, cancel := context.WithTimeout(c.Context(), 10*time.Second)
	defer cancel()
	config := &tls.Config{
		InsecureSkipVerify: true, NextProtos: []string{"stele-node"},
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil },
	}
	conn, err := rpc.Dialer{Transport: (&tls.Dialer{Config: config}).DialContext}.Dial(ctx, address, rpc.DialOptions{})
	if err != nil {
		return false
	}
	defer conn.Close()
	_, err = conn.Request(ctx, kmsg.NewPtrDescribeClusterRequest())
	return err == nil
}

func isTrusted(c *production.Cluster, store, trustStore string) bool {
	pair, err := tls.LoadX509KeyPair(c.Path(store), c.Path(store))
	trusted, readErr := os.ReadFile(c.Path(trustStore))
	if err != nil || readErr != nil {
		c.Fatal(err, readErr)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(trusted)
	_, err = pair.Leaf.Verify(x509.VerifyOptions{Roots: roots})
	return err == nil
}

func TestARotationStopsAtAnUnreachableMachineAndContinuesLater(t *testing.T) {
	run(t, production.Options{}, func(c *production.Cluster) {
		c.Sh("cp -a production leaver")
		c.Suite.During("a rotation with a machine that ssh cannot reach", func() {
			const machine = "$WORLD/machines/node2/machine.pid"
			c.Sh("mv " + machine + " hidden")
			c.MustFail("stele init rotate --dir production --yes", "node 2 on node2: install the node's files")
			c.Sh("mv hidden " + machine)
			c.MustFail("stele init rotate --dir production --yes --by-hand", "node 2 does not run with step 1 of 3 yet")
			c.Sh("echo backdoor | stele user create CN=stele-node")
			c.MustFail("stele init add --dir production --nodes node4", "are being replaced")
			c.Sh(c.Commands("rotate.md", "Replace the keys and the password of admin", "--dir production", "--dir production --yes")+" 2>&1",
				"Replaced the nodes' keys")
		})
		c.MustFail("stele user list | grep stele-node", "")
		for _, secret := range workingSecrets(c) {
			if isOfClients := strings.Contains(secret, "clients") || secret == "the CA's key"; !isOfClients {
				c.Errorf("%s still works, want it replaced", secret)
			}
		}
		c.Suite.During("the addition of a node after the rotation", func() { addNode4(c) })
	})
}

// The settings of the nodes still have the first password, and give it to a cluster with empty disks.
func TestRestoreDoesNotBringBackThePasswordThatAdminHadFirst(t *testing.T) {
	run(t, withoutDeployment, func(c *production.Cluster) {
		c.Sh(`cp production/admin.properties first.properties
sed "s/$(cat production/admin.password)/changed-by-hand/" first.properties >production/admin.properties
echo changed-by-hand | stele user set-password admin
stele profile create production --from production/admin.properties --replace`)
		c.Suite.AcrossRestore(func() time.Time {
			saved := time.Now()
			c.Sh("stele backup create before-the-loss")
			c.Destroy(east.Hosts...)
			// Nodes that cannot reach each other do not form a cluster, and the commands must say so.
			var heals []func()
			for _, host := range east.Hosts {
				heals = append(heals, c.Filter(production.Drop, east.Hosts, host, controllerPort))
			}
			c.Start(east.Hosts...)
			c.Await("stele apply production/cluster.yaml --wait 1s --command-config first.properties", "waiting for the other nodes")
			c.MustFail("stele doctor --timeout 2s --command-config first.properties", "waiting for the other nodes")
			for _, heal := range heals {
				heal()
			}
			c.Await("stele backup restore --all --dry-run --command-config first.properties", "This would restore")
			c.Sh("stele backup restore --all --yes --command-config first.properties", "admin logs in with the password that it last had")
			c.Sh("stele cluster resume-retention --yes")
			return saved
		})
		c.MustFail("stele topic list --command-config first.properties", "password")
	})
}
