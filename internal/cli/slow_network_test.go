package cli

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/security"
)

// disturbedConn calls disturb before it sends a request of one API. If disturb fails, the request is not sent.
type disturbedConn struct {
	net.Conn
	api     kmsg.Key
	disturb func() error
}

func (c disturbedConn) Write(request []byte) (int, error) {
	api := kmsg.Key(binary.BigEndian.Uint16(request[4:])) // after the size
	if api == c.api {
		if err := c.disturb(); err != nil {
			return 0, err
		}
	}
	return c.Conn.Write(request)
}

func disturbing(api kmsg.Key, disturb func() error) kgo.Opt {
	return kgo.Dialer(func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return disturbedConn{conn, api, disturb}, nil
	})
}

func TestThePlanOfATrimWaitsForASlowBroker(t *testing.T) {
	t.Parallel()
	n, _ := startWithOrders(t, 1)
	client := n.client(disturbing(kmsg.DescribeCluster, func() error {
		<-time.After(2 * time.Second)
		return nil
	}))

	trim, err := topics.PlanTrim(t.Context(), client, admin.Selection{Topic: "orders"}, admin.Position{Kind: admin.FromLatest})
	n.must(err)
	if trim.Missing != nil || len(trim.Groups) != 1 {
		t.Errorf("got the groups %v and the warning %v, want billing and no warning", trim.Groups, trim.Missing)
	}
}

func TestAccessIsNotExplainedFromDefaultsAfterANetworkFailure(t *testing.T) {
	t.Parallel()
	s := startSecured(t, 0)
	failure := errors.New("the network has failed")
	client, err := kgo.NewClient(kgo.SeedBrokers(s.n.Addr("OPEN").String()), kgo.RequestRetries(0),
		disturbing(kmsg.DescribeConfigs, func() error { return failure }))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	explanation, err := access.Explain(t.Context(), client, access.AccessQuery{
		Principal: security.ParsePrincipal("User:ANONYMOUS"), // a super user, whom the defaults would deny
		Accesses:  []access.Access{{Operation: security.Read, Resource: security.Resource{Type: security.Topic, Name: "secret"}}},
	})
	if !errors.Is(err, failure) {
		t.Errorf("got %+v and the error %v, want the network failure", explanation, err)
	}
}
