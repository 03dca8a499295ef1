package sourcedial

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"

	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"

	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/internal/security/authn"
	"github.com/stelelog/stele/internal/security/dialcheck"
)

// Options are what a broker adds to the properties of a link. The zero value is valid.
type Options struct {
	// Dial opens the connections to the source's brokers and to OAuth servers, without TLS. If it is nil, the operating
	// system's network is used. Connections to a Kerberos KDC always use that network.
	Dial rpc.DialFunc
	// AWS is the identity for AWS_MSK_IAM if the properties have no keys. If it is nil, they must have keys.
	AWS authn.AWSIdentity
	// ResponseBytes bounds the memory of the responses on all connections together. 0 means DefaultResponseBytes.
	ResponseBytes int64
}

// DefaultResponseBytes has room for the metadata of about 300,000 partitions.
const DefaultResponseBytes = 64 << 20

// A Source opens connections to the brokers of one source cluster. It is safe for concurrent use.
type Source struct {
	credentials *authn.Client
	dialer      rpc.Dialer
	memory      *rpc.ResponseMemory
}

// Open loads the credentials in a link's properties, which may be empty for a source without TLS and SASL. It reads no
// file and contacts no server. The caller must Close the result.
func Open(properties map[string]string, o Options) (*Source, error) {
	if err := checkNamesAndSize(properties); err != nil {
		return nil, err
	}
	if o.Dial == nil {
		o.Dial = (&net.Dialer{}).DialContext
	}
	env := isolatedEnv(properties)
	env.Dial = o.Dial
	env.AWS = o.AWS
	credentials, err := authn.NewClient(properties, env)
	if err != nil {
		return nil, err
	}
	s := &Source{credentials: credentials, dialer: rpc.Dialer{Transport: credentials.Dialer(o.Dial)}}
	s.memory = rpc.NewResponseMemory(cmp.Or(o.ResponseBytes, DefaultResponseBytes))
	if credentials.SASL != nil {
		s.dialer.SASL = func() sasl.Mechanism { return credentials.SASL }
	}
	return s, nil
}

// Close stops the renewal of Kerberos tickets. Open connections are not affected.
func (s *Source) Close() { s.credentials.Close() }

// CredentialsError reports that the source has rejected the link's credentials, or the link the source's certificate.
// Unlike a lost connection, it usually needs an operator.
type CredentialsError struct {
	Address string // host:port
	Problem string // what is wrong and what to do
	Cause   error
}

func (e *CredentialsError) Error() string {
	return fmt.Sprintf("cannot authenticate with the source at %s: %s", e.Address, e.Problem)
}

func (e *CredentialsError) Unwrap() error { return e.Cause }

// WrongClusterError reports that a broker at one of the source's addresses belongs to another cluster.
type WrongClusterError struct {
	Address   string // host:port
	Got, Want string // cluster ids
}

func (e *WrongClusterError) Error() string {
	return fmt.Sprintf("the broker at %s belongs to the cluster %s, but the link was created for %s; correct the "+
		"address, or create a new link if the source was replaced", e.Address, e.Got, e.Want)
}

// Dial connects to the source's broker at address (host:port), authenticates, and checks that the broker belongs to the
// cluster with the id clusterID. ctx bounds only these steps. The error is a *CredentialsError, a *WrongClusterError,
// or one of the network.
func (s *Source) Dial(ctx context.Context, address, clusterID string, o rpc.DialOptions) (*rpc.Conn, error) {
	conn, got, err := s.Identify(ctx, address, o)
	if err != nil {
		return nil, err
	}
	if got != clusterID {
		conn.Close()
		return nil, &WrongClusterError{Address: address, Got: got, Want: clusterID}
	}
	return conn, nil
}

// Identify is Dial for a new link. It accepts any cluster, and returns its id, which is never empty.
func (s *Source) Identify(ctx context.Context, address string, o rpc.DialOptions) (*rpc.Conn, string, error) {
	o.Memory = s.memory
	conn, err := s.dialer.Dial(ctx, address, o)
	if err != nil {
		return nil, "", s.explain(address, err)
	}
	request := kmsg.NewPtrMetadataRequest()
	request.Topics = []kmsg.MetadataRequestTopic{} // nil would ask for all topics
	response, err := conn.Request(ctx, request)
	if err != nil {
		conn.Close()
		return nil, "", s.explain(address, err)
	}
	id := response.(*kmsg.MetadataResponse).ClusterID
	if id == nil || *id == "" {
		conn.Close()
		return nil, "", fmt.Errorf("the broker at %s reports no cluster id, so it cannot be the source of a link", address)
	}
	return conn, *id, nil
}

// explain adds the likely cause to an error that occurred before the first response on a connection.
func (s *Source) explain(address string, err error) error {
	if rejected, ok := errors.AsType[*rpc.SASLError](err); ok {
		return &CredentialsError{Address: address, Problem: rejected.Error() + "; check the link's credentials", Cause: err}
	}
	if problem := dialcheck.ExplainHandshake(err); problem != "" {
		return &CredentialsError{Address: address, Problem: problem, Cause: err}
	}
	// A listener that expects TLS or SASL just closes the connection, but so does a broker that is stopping.
	if dialcheck.ClosedByPeer(err) {
		return fmt.Errorf("the source at %s closed the connection before its first response: it may be starting or "+
			"stopping, or its listener may not use security.protocol=%s: %w", address, s.credentials.Protocol, err)
	}
	return fmt.Errorf("cannot connect to the source at %s: %w", address, err)
}
