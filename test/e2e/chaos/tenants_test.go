//go:build chaos

package chaos

import (
	"cmp"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/pki"
)

// tenantTimeout returns the longest that a request of another tenant or of the administrator may take, with its login.
// TENANT_TIMEOUT=2s checks the guarantee on an idle machine. The default is for one that also runs other tests.
func tenantTimeout(t *testing.T) time.Duration {
	timeout, err := time.ParseDuration(cmp.Or(os.Getenv("TENANT_TIMEOUT"), victimTimeout.String()))
	must(t, err)
	return timeout
}

// tenantCluster is a limitedCluster with SASL_SSL and ACLs. The tenant owns the names that start with "victim", and the
// hostile user all others. Neither has a permission on the cluster.
type tenantCluster struct {
	*limitedCluster
	commandConfig string // the administrator's file for --command-config
}

// TestOnePrincipalCannotHurtAnother is the class test of guarantee P15. One principal, with a new client id for each
// request and with many connections, sends the most expensive requests of every advertised API, and fills every limit that
// the nodes report. Another tenant and the administrator must see no error and no slow request, no node may exceed its
// memory, and doctor must name the principal.
func TestOnePrincipalCannotHurtAnother(t *testing.T) {
	c := newTenantCluster(t)
	neighbors := []neighbor{
		{tenant, c.tenantRequests, 100 * time.Millisecond, tenantTimeout(t)},
		{administrator, c.administratorRequests, 250 * time.Millisecond, tenantTimeout(t)},
	}
	for _, req := range c.tenantRequests() {
		c.setUp(t, req)
	}
	epoch := c.quorum(t).LeaderEpoch

	for _, key := range slices.Sorted(maps.Keys(c.served)) {
		c.beside(t, "amplify "+key.Name(), func(t *testing.T) { c.amplify(t, key, 1) }, neighbors...)
	}
	c.beside(t, "expensive batches", c.sendExpensiveBatches, neighbors...)

	attacks := c.attacksOnLimits()
	for _, name := range c.limitNames(t) {
		isAttacked := slices.ContainsFunc(attacks, func(a limitAttack) bool { return slices.Contains(a.limits, name) })
		if !isAttacked && unattackedLimits[name] == "" {
			t.Errorf("the nodes report the limit %s, which is neither in attacksOnLimits nor in unattackedLimits", name)
		}
	}
	for _, a := range attacks {
		c.beside(t, a.limits[0], func(t *testing.T) {
			a.fill(t)
			if a.rejects {
				c.doctorNames(t, a.limits[0], "User:"+hostile)
			}
		}, neighbors...)
	}
	if now := c.quorum(t).LeaderEpoch; now != epoch {
		t.Errorf("the controller's epoch went from %d to %d", epoch, now)
	}
}

func newTenantCluster(t *testing.T) *tenantCluster {
	dir := folder(t)
	settings, clientTLS := tenantSecurity(t, dir)
	c := &tenantCluster{newLimitedCluster(t, settings, clientTLS), filepath.Join(dir, "admin.properties")}
	for _, kind := range []kmsg.ACLResourceType{kmsg.ACLResourceTypeTopic, kmsg.ACLResourceTypeGroup, kmsg.ACLResourceTypeTransactionalId} {
		c.setUp(t, c.acl(tenant, kmsg.ACLPermissionTypeAllow, kind, "victim"))
		c.setUp(t, c.acl(hostile, kmsg.ACLPermissionTypeDeny, kind, "victim"))
		c.setUp(t, c.acl(hostile, kmsg.ACLPermissionTypeAllow, kind, "*"))
	}
	c.createLargeObjects(t)
	return c
}

// tenantSecurity writes the files for TLS and for the administrator's commands, and returns the settings of the nodes.
func tenantSecurity(t *testing.T, dir string) (settings []string, clientTLS *tls.Config) {
	ca := pki.NewCA("CA")
	keys, trust := filepath.Join(dir, "node.pem"), filepath.Join(dir, "trust.pem")
	must(t, os.WriteFile(keys, ca.Issue("node", "127.0.0.1").PEM(), 0o600))
	must(t, os.WriteFile(trust, ca.CertificatePEM(), 0o600))
	const module = "org.apache.kafka.common.security.plain.PlainLoginModule required "
	properties := "security.protocol=SASL_SSL\nsasl.mechanism=PLAIN\nssl.truststore.type=PEM\nssl.truststore.location=" + trust +
		"\nsasl.jaas.config=" + module + `username="admin" password="secret";`
	must(t, os.WriteFile(filepath.Join(dir, "admin.properties"), []byte(properties), 0o600))
	const jaas = module + `username="node" password="secret" user_node="secret" user_admin="secret" user_tenant="secret" ` +
		`user_hostile="secret";`
	return []string{
		"listener.security.protocol.map=CLIENTS:SASL_SSL,CONTROLLER:SASL_SSL",
		"ssl.keystore.type=PEM", "ssl.keystore.location=" + keys, "ssl.truststore.type=PEM", "ssl.truststore.location=" + trust,
		"sasl.enabled.mechanisms=PLAIN", "sasl.mechanism.inter.broker.protocol=PLAIN", "sasl.mechanism.controller.protocol=PLAIN",
		"listener.name.clients.plain.sasl.jaas.config=" + jaas, "listener.name.controller.plain.sasl.jaas.config=" + jaas,
		"authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users=User:node;User:admin",
		"delegation.token.secret.key=secret",
	}, ca.ClientConfig("127.0.0.1", nil)
}

// acl returns the request for an ACL with all operations. A name other than * is a prefix.
func (c *tenantCluster) acl(user string, permission kmsg.ACLPermissionType, kind kmsg.ACLResourceType, name string) kmsg.Request {
	pattern := kmsg.ACLResourcePatternTypePrefixed
	if name == "*" {
		pattern = kmsg.ACLResourcePatternTypeLiteral
	}
	return c.request(kmsg.CreateACLs, fields{
		"Principal": "User:" + user, "Host": "*", "Operation": kmsg.ACLOperationAll, "PermissionType": permission,
		"ResourceType": kind, "ResourceName": name, "ResourcePatternType": pattern,
	})
}

// tenantRequests use existing state, and also create new state of each kind that a coordinator keeps.
func (c *tenantCluster) tenantRequests() []kmsg.Request {
	return []kmsg.Request{
		c.request(kmsg.Produce, fields{"Version": 9, "Topic": "victim", "Acks": -1, "Records": batchOf(100, 1000, 0)}),
		c.request(kmsg.Produce, fields{"Version": 9, "Topic": "victim", "Acks": -1, "Records": batchOf(1, 100_000, 0)}),
		c.request(kmsg.Fetch, fields{
			"Version": 12, "Topic": "victim", "PartitionMaxBytes": 200_000, "SessionEpoch": 0, "ForgottenTopics": nil,
		}),
		c.request(kmsg.Metadata, fields{"Topics": nil}),
		c.request(kmsg.OffsetCommit, fields{"Version": 8, "Topic": "victim", "Group": "victim-#"}),
		c.request(kmsg.ConsumerGroupHeartbeat, joinConsumer("victim-consumer-#", fields{"SubscribedTopicNames": "victim"})),
		c.request(kmsg.InitProducerID, fields{"TransactionalID": "victim-#"}),
		c.request(kmsg.InitProducerID, fields{"TransactionalID": "victim"}),
	}
}

// administratorRequests are what an operator needs to stop the hostile user, applied to users that do not exist.
func (c *tenantCluster) administratorRequests() []kmsg.Request {
	return []kmsg.Request{
		c.acl("nobody-#", kmsg.ACLPermissionTypeDeny, kmsg.ACLResourceTypeTopic, "*"),
		c.request(kmsg.AlterClientQuotas, fields{
			"Type": "user", "Name": "nobody-#", "Key": "producer_byte_rate", "Value": 1, "ValidateOnly": false,
		}),
	}
}

// stele runs a command as the administrator.
func (c *tenantCluster) stele(args ...string) ([]byte, error) {
	return exec.Command(stele, append([]string{"-b", c.broker, "--command-config", c.commandConfig}, args...)...).Output()
}

func (c *tenantCluster) mustRunStele(t *testing.T, args ...string) {
	t.Helper()
	var failed *exec.ExitError
	if _, err := c.stele(args...); errors.As(err, &failed) {
		t.Errorf("stele %q: %s", args, failed.Stderr)
	} else if err != nil {
		t.Error(err)
	}
}

// limitNames returns the limits that any node reports.
func (c *tenantCluster) limitNames(t *testing.T) (names []string) {
	for _, n := range c.nodes {
		req := call.NodeStatus.Request(call.None{})
		resp := c.retryUntilOK(t, n.addr(), req).(*kmsg.DescribeClusterResponse)
		var status extension.NodeStatus
		must(t, json.Unmarshal(extension.TagCall.Get(&resp.UnknownTags), &status))
		for _, l := range status.Limits {
			names = append(names, l.Name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// doctorNames waits for a finding about a limit that names its largest user.
func (c *tenantCluster) doctorNames(t *testing.T, limit, user string) {
	harness.Eventually(t, 20*time.Second, 500*time.Millisecond, func() error {
		out, _ := c.stele("doctor", "--output", "json") // it fails if it finds anything
		var report rules.Report
		if err := json.Unmarshal(out, &report); err != nil {
			return err
		}
		var summaries []string
		for _, f := range report.Findings {
			namesBoth := strings.Contains(f.Summary, "limit "+limit) && strings.Contains(f.Summary, user)
			if f.Check == rules.LimitReached && namesBoth {
				return nil
			}
			summaries = append(summaries, f.Summary[:min(len(f.Summary), 200)])
		}
		return fmt.Errorf("want a finding that names the limit %s and its largest user, got %q", limit, summaries)
	})
}
