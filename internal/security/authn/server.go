package authn

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/tls"
	"errors"
	"net"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/security"
)

// Server authenticates the clients of one listener. It is safe for concurrent use.
type Server struct {
	// TLS is nil if the listener does not use TLS.
	TLS *tls.Config
	// Mechanisms are the enabled SASL mechanisms; there are none if the listener does not use SASL.
	Mechanisms []string
	// MaxMessage is sasl.server.max.receive.size, in bytes.
	MaxMessage int

	subjects   subjectRules
	mechanisms map[string]enabledMechanism
}

type enabledMechanism struct {
	mechanism
	maxSession time.Duration // 0 for no limit
}

// A mechanism is the server side of a SASL mechanism.
type mechanism interface {
	// begin returns the step that takes the client's first message.
	begin(client net.IP) step
}

// A step takes one message from the client.
type step func(ctx context.Context, message []byte) (outcome, error)

// outcome is the result of a step. Exactly one of next and user is set.
type outcome struct {
	challenge []byte
	next      step
	user      string
	expires   time.Time // of the credential; zero if it does not expire
	token     bool
	stored    *StoredCredential
}

// Identity is the result of authentication.
type Identity struct {
	Principal security.Principal
	// DelegationToken is set if the client authenticated with a token of Principal (KIP-48).
	DelegationToken bool
	// Expires is when the client must have re-authenticated (KIP-368), or zero.
	Expires time.Time
	// Stored is the client's credential if that is in the metadata log, and otherwise nil.
	Stored *StoredCredential
}

// IsScramUser reports whether the client has logged in with a user's SCRAM credential from the metadata log.
func (i *Identity) IsScramUser() bool { return i.Stored != nil && !i.DelegationToken }

func userPrincipal(name string) security.Principal {
	return security.Principal{Type: "User", Name: name}
}

// CertificatePrincipal returns the principal of a TLS client, which is anonymous if it sent no certificate.
func (s *Server) CertificatePrincipal(state tls.ConnectionState) (security.Principal, error) {
	// A client sends a certificate only if it is asked to, and the handshake then fails unless that is valid.
	if len(state.PeerCertificates) == 0 {
		return security.Anonymous, nil
	}
	name, err := s.subjects.user(subjectName(state.PeerCertificates[0]))
	return userPrincipal(name), err
}

// Failure is a rejected SASL authentication. Error gives the cause, which only operators may see.
type Failure struct {
	// Message is sent to the client. It does not reveal whether a user exists.
	Message string
	Cause   error
}

func (f *Failure) Error() string { return f.Cause.Error() }

// disclosed returns a failure whose cause the client may know.
func disclosed(message string) *Failure {
	return &Failure{Message: "Authentication failed: " + message, Cause: errors.New(message)}
}

// Exchange is one SASL authentication in progress.
type Exchange struct {
	name       string
	next       step
	maxSession time.Duration
}

// Begin starts an authentication with a mechanism. It returns nil if the mechanism is not enabled.
func (s *Server) Begin(mechanism string, client net.IP) *Exchange {
	m, ok := s.mechanisms[mechanism]
	if !ok {
		return nil
	}
	return &Exchange{name: mechanism, next: m.begin(client), maxSession: m.maxSession}
}

// Step takes a message from the client and returns the reply. The exchange is over when identity or failure is not nil.
func (e *Exchange) Step(ctx context.Context, message []byte) (reply []byte, identity *Identity, failure *Failure) {
	out, err := e.next(ctx, message)
	if err != nil {
		if failure, _ = errors.AsType[*Failure](err); failure == nil {
			failure = &Failure{Cause: err, Message: "Authentication failed during authentication due to invalid " +
				"credentials with SASL mechanism " + e.name}
		}
		return nil, nil, failure
	}
	e.next = out.next
	if e.next != nil {
		return out.challenge, nil, nil
	}
	identity = &Identity{
		Principal: userPrincipal(out.user), DelegationToken: out.token, Expires: out.expires, Stored: out.stored,
	}
	if limit := time.Now().Add(e.maxSession); e.maxSession > 0 && (out.expires.IsZero() || limit.Before(out.expires)) {
		identity.Expires = limit
	}
	return out.challenge, identity, nil
}

// plain is the PLAIN mechanism (RFC 4616). It holds digests of the passwords, so that comparisons take the same time
// for every length.
type plain map[string][sha256.Size]byte

func (l *loader) plain(m loginModule) plain {
	users := plain{}
	for option, password := range m.options {
		if name, ok := strings.CutPrefix(option, "user_"); ok {
			users[name] = sha256.Sum256([]byte(password))
		}
	}
	if len(users) == 0 {
		l.warnings = append(l.warnings, "PLAIN has no users and rejects every client; add options of the form "+
			`user_NAME="PASSWORD" to PlainLoginModule in listener.name.LISTENER.plain.sasl.jaas.config`)
	}
	return users
}

func (p plain) begin(net.IP) step {
	return func(_ context.Context, message []byte) (outcome, error) {
		fields := strings.SplitN(string(message), "\x00", 4)
		if len(fields) != 3 {
			return outcome{}, disclosed("a PLAIN message must have three fields")
		}
		actAs, user, password := fields[0], fields[1], fields[2]
		switch {
		case user == "":
			return outcome{}, disclosed("username not specified")
		case password == "":
			return outcome{}, disclosed("password not specified")
		}
		want, known := p[user]
		if got := sha256.Sum256([]byte(password)); subtle.ConstantTimeCompare(got[:], want[:]) != 1 {
			return outcome{}, &Failure{"Authentication failed: Invalid username or password", wrongPassword(user, known)}
		}
		return outcome{user: user}, checkActAs(actAs, user)
	}
}

// wrongPassword names only users that exist: an unknown name may be a password in the wrong field.
func wrongPassword(user string, known bool) error {
	if !known {
		return errors.New("unknown user")
	}
	return wrongPasswordError{user}
}

type wrongPasswordError struct{ user string }

func (e wrongPasswordError) Error() string { return "wrong password for user " + e.user }

// ClaimedPrincipal returns the existing user, such as "User:ann", for which a SASL exchange has failed with a wrong password.
// It returns "" for any other error. The client has not proved that it is that user.
func ClaimedPrincipal(err error) string {
	failure, isFailure := errors.AsType[*Failure](err)
	if !isFailure {
		return ""
	}
	if wrong, ok := errors.AsType[wrongPasswordError](failure.Cause); ok {
		return userPrincipal(wrong.user).String()
	}
	return ""
}

// checkActAs rejects a SASL authorization identity other than the authenticated user.
func checkActAs(actAs, user string) error {
	if actAs != "" && actAs != user {
		return disclosed("the client requested an authorization id that is different from its user name")
	}
	return nil
}
