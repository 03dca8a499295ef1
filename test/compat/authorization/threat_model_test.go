package authorization

import (
	"context"
	"errors"
	"net"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/stelelog/stele/internal/protocol/wire"

	adminbrokers "github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/protocol/call"
)

// These tests are named in the threat model of docs/security.md.

func TestATokenActsAsItsOwnerButCannotManageTokens(t *testing.T) {
	t.Parallel()
	c := newScramTenants(t)
	c.allow("carol", onTopic(write), "open")
	token := c.createToken(c.login(wire.ScopeBroker, asCarol), "")
	conn := c.login(wire.ScopeBroker, asToken(token))
	for _, row := range []struct {
		req  kmsg.Request
		want error
	}{
		{produce(13, "open", c.topicID("open"), nil), nil},
		{produce(13, "secret", c.topicID("secret"), nil), kerr.TopicAuthorizationFailed},
		{&kmsg.CreateDelegationTokenRequest{}, kerr.DelegationTokenRequestNotAllowed},
		{&kmsg.RenewDelegationTokenRequest{HMAC: token.HMAC}, kerr.DelegationTokenRequestNotAllowed},
		{&kmsg.ExpireDelegationTokenRequest{HMAC: token.HMAC, ExpiryPeriodMillis: 1 << 40}, kerr.DelegationTokenRequestNotAllowed},
		{&kmsg.DescribeDelegationTokenRequest{}, kerr.DelegationTokenRequestNotAllowed},
	} {
		resp, err := conn.Request(t.Context(), row.req)
		if err != nil {
			t.Fatal(err)
		}
		if got := firstError(resp); !errors.Is(got, row.want) {
			t.Errorf("%s: got %v, want %v", kmsg.NameForKey(row.req.Key()), got, row.want)
		}
	}
}

func (c tenants) topicID(name string) [16]byte {
	topic, _ := c.node.Image().Topic(name)
	return topic.ID
}

func TestTheHashesOfPasswordsAreNotOpenForLackOfAnACL(t *testing.T) {
	t.Parallel()
	c := newTenants(t, "allow.everyone.if.no.acl.found=true")
	c.allow("admin", grant{op: kmsg.ACLOperationAll, kind: kmsg.ACLResourceTypeCluster}, "kafka-cluster")
	c.expect("alice", "", call.Access.Request(call.None{}), kerr.ClusterAuthorizationFailed)
	c.allow("alice", grant{op: kmsg.ACLOperationDescribeTokens, kind: kmsg.ACLResourceTypeUser}, "*")
	c.expect("alice", "", call.Access.Request(call.None{}), nil)
}

func TestEveryoneGetsTheTokensOfOthersUntilACLsCoverThem(t *testing.T) {
	t.Parallel()
	c := newTenants(t, "allow.everyone.if.no.acl.found=true")
	forAdmin := &kmsg.CreateDelegationTokenRequest{OwnerPrincipalType: new("User"), OwnerPrincipalName: new("admin")}
	c.expect("alice", "", forAdmin, nil)
	expectVisible := func(want int, when string) {
		resp := c.expect("bob", "", &kmsg.DescribeDelegationTokenRequest{}, nil).(*kmsg.DescribeDelegationTokenResponse)
		if got := len(resp.TokenDetails); got != want {
			t.Errorf("%s, bob sees %d tokens, want %d", when, got, want)
		}
	}
	expectVisible(1, "without ACLs")
	c.allow("admin", grant{op: kmsg.ACLOperationAll, kind: kmsg.ACLResourceTypeUser}, "*")
	c.expect("alice", "", forAdmin, kerr.DelegationTokenAuthorizationFailed)
	expectVisible(1, "with an ACL only for users")
	c.allow("admin", grant{op: kmsg.ACLOperationAll, kind: kmsg.ACLResourceTypeDelegationToken}, "*")
	expectVisible(0, "with both ACLs")
	c.allow("bob", grant{op: kmsg.ACLOperationDescribeTokens, kind: kmsg.ACLResourceTypeUser}, "User:admin")
	expectVisible(1, "with DESCRIBE_TOKENS")
}

func TestARenewerGetsTheSecretOfAToken(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	c.expect("alice", "", &kmsg.CreateDelegationTokenRequest{
		Renewers: []kmsg.CreateDelegationTokenRequestRenewer{{PrincipalType: "User", PrincipalName: "bob"}},
	}, nil)
	resp := c.expect("bob", "", &kmsg.DescribeDelegationTokenRequest{}, nil).(*kmsg.DescribeDelegationTokenResponse)
	if len(resp.TokenDetails) != 1 || len(resp.TokenDetails[0].HMAC) == 0 {
		t.Errorf("the renewer sees %+v, want the token with its HMAC", resp.TokenDetails)
	}
}

func TestACommandThatFallsBackToPlaintextSendsNoPassword(t *testing.T) {
	t.Parallel()
	c := newTenants(t)
	access := adminbrokers.ControllerAccess{
		TLS: func(_ context.Context, conn net.Conn, _ string) (net.Conn, error) {
			conn.Close()
			return nil, errors.New("the listener has no TLS")
		},
		SASL: []sasl.Mechanism{plain.Plain(func(context.Context) (plain.Auth, error) {
			t.Error("the password was sent without TLS")
			return plain.Auth{User: "admin", Pass: "admin"}, nil
		})},
	}
	// The listener serves ApiVersions before authentication.
	if _, err := access.Probe(t.Context(), c.addrs[wire.ScopeController]); err != nil {
		t.Errorf("got %v, want the attempt without TLS and SASL to succeed", err)
	}
}
