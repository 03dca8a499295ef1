package isolation

import (
	"fmt"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/test/harness/virtual"
	"github.com/stelelog/stele/test/sim/simnet"
)

// withLogins adds a listener for SCRAM users. The user root may do everything.
var withLogins = []string{
	"listeners=PLAINTEXT://n{id}:9092,CONTROLLER://n{id}:9093,SASL_PLAINTEXT://n{id}:9094",
	"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT",
	"sasl.enabled.mechanisms=SCRAM-SHA-256", "super.users=User:ANONYMOUS;User:root",
}

var credentials = []kadm.CredInfo{{Mechanism: kadm.ScramSha256, Iterations: access.MinIterations}}

const password = "secret"

func (c *cluster) logIn(node int, user, software string) (conn, error) {
	dialer := rpc.Dialer{Transport: c.Network.Attach(0).Dial, SASL: scram.Auth{User: user, Pass: password}.AsSha256Mechanism}
	opened, err := dialer.Dial(c.T.Context(), fmt.Sprintf("n%d:9094", node), rpc.DialOptions{SoftwareName: software})
	if err == nil {
		c.T.Cleanup(opened.Close)
	}
	return conn{c, opened}, err
}

func (c *cluster) mustLogIn(node int, user, software string) conn {
	c.T.Helper()
	opened, err := c.logIn(node, user, software)
	c.Must(err)
	return opened
}

func TestADeletedUserGetsNothingFromACutOffNode(t *testing.T) {
	for name, fault := range map[string]struct {
		rule         simnet.Rule
		ofController bool
	}{
		"a broker":                      {simnet.Drop, false},
		"the active controller":         {simnet.Drop, true},
		"behind a firewall that resets": {simnet.RejectWithReset, false},
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *cluster) {
				node := c.victim
				if fault.ofController {
					node = c.controller
				}
				c.Must(access.SetPassword(t.Context(), c.Client, "root", password, credentials))
				partition, early := c.ledBy(node, "orders"), c.mustLogIn(node, "root", java)
				c.separate(fault.rule, node, c.others(node), brokerPort, controllerPort)
				c.awaitSuccessor("orders", partition, node, c.bystander)
				operator := c.NewClient(kgo.SeedBrokers(virtual.Address(c.bystander)))
				c.Must(access.DeleteCredentials(t.Context(), operator, "root", credentials))

				_, err := c.logIn(node, "root", java)
				expectClosed(t, "a login", err)
				size, err := early.fetch("orders", partition, 0, -1)
				expectRetry(t, "a Fetch on a connection from before the cut", size, err)
				_, err = send[*kmsg.MetadataResponse](c.mustLogIn(node, "root", "kgo"), &kmsg.MetadataRequest{Version: 12})
				expectClosed(t, "a list of the topics", err)
				for _, req := range []kmsg.Request{
					&kmsg.DeleteRecordsRequest{}, &kmsg.DescribeDelegationTokenRequest{Version: 1}, &kmsg.ShareFetchRequest{Version: 1},
				} {
					_, err = send[kmsg.Response](c.mustLogIn(node, "root", extension.AdminSoftware), req)
					expectClosed(t, kmsg.NameForKey(req.Key())+" by a tool", err)
				}
			}, withLogins...)
		})
	}
}

// The other nodes may have an ACL that allows the request. A denial is fatal to most applications.
func TestACutOffNodeDeniesNoRequest(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.Must(access.SetPassword(t.Context(), c.Client, "app", password, credentials))
		partition := c.ledBy(c.victim, "orders")
		reader, writer := c.mustLogIn(c.victim, "app", java), c.mustLogIn(c.victim, "app", java)
		c.cutOff(c.victim)

		time.Sleep(3 * time.Second)
		size, err := reader.fetch("orders", partition, 0, -1)
		expectRetry(t, "a Fetch before the lease lapses", size, err)
		expectRetry(t, "a write before the lease lapses", nil, writer.produce("orders", partition, -1, producer{}, "new"))

		time.Sleep(10 * time.Second)
		offset, err := c.mustLogIn(c.victim, "app", "kgo").committed("app")
		expectRetry(t, "OffsetFetch by franz-go after the lease has lapsed", offset, err)
	}, withLogins...)
}
