package consumer

import (
	"context"

	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// SASLMechanism authenticates connections to brokers. It must be safe for concurrent use. Package clientconfig builds
// every mechanism that Stele supports, including GSSAPI, from a Kafka client's properties file.
type SASLMechanism interface {
	// Name returns the mechanism's name, such as "SCRAM-SHA-512".
	Name() string
	// Authenticate begins an exchange with the broker at address (host:port), and returns the first message to send.
	Authenticate(ctx context.Context, address string) (session SASLSession, message []byte, err error)
}

// SASLSession is the client's side of one SASL exchange.
type SASLSession interface {
	// Challenge takes the broker's message. It reports whether the client is authenticated, and returns the next message
	// to send, if any.
	Challenge(challenge []byte) (done bool, message []byte, err error)
}

// SASLPlain returns the mechanism PLAIN, which sends the password as it is and should be used only with TLS.
func SASLPlain(user, password string) SASLMechanism {
	return AdaptSASL(plain.Auth{User: user, Pass: password}.AsMechanism())
}

// SASLScramSHA256 returns the mechanism SCRAM-SHA-256.
func SASLScramSHA256(user, password string) SASLMechanism {
	return AdaptSASL(scram.Auth{User: user, Pass: password}.AsSha256Mechanism())
}

// SASLScramSHA512 returns the mechanism SCRAM-SHA-512.
func SASLScramSHA512(user, password string) SASLMechanism {
	return AdaptSASL(scram.Auth{User: user, Pass: password}.AsSha512Mechanism())
}

// SASLOAuthBearer returns the mechanism OAUTHBEARER. token is called for every authentication, possibly concurrently,
// and must return a token that has not expired.
func SASLOAuthBearer(token func(context.Context) (string, error)) SASLMechanism {
	return AdaptSASL(oauth.Oauth(func(ctx context.Context) (oauth.Auth, error) {
		text, err := token(ctx)
		return oauth.Auth{Token: text}, err
	}))
}

// AdaptSASL converts a mechanism that differs from SASLMechanism only in the type of its session, such as one of the
// franz-go client.
func AdaptSASL[Session SASLSession](mechanism interface {
	Name() string
	Authenticate(context.Context, string) (Session, []byte, error)
},
) SASLMechanism {
	return adaptedMechanism[Session]{mechanism.Name(), mechanism.Authenticate}
}

type adaptedMechanism[Session SASLSession] struct {
	name         string
	authenticate func(context.Context, string) (Session, []byte, error)
}

func (m adaptedMechanism[Session]) Name() string { return m.name }

func (m adaptedMechanism[Session]) Authenticate(ctx context.Context, address string) (SASLSession, []byte, error) {
	return m.authenticate(ctx, address)
}

// clientMechanism is a SASLMechanism in the form that the underlying client takes.
type clientMechanism struct{ SASLMechanism }

func (m clientMechanism) Authenticate(ctx context.Context, address string) (sasl.Session, []byte, error) {
	return m.SASLMechanism.Authenticate(ctx, address)
}

func clientMechanisms(mechanisms []SASLMechanism) (converted []sasl.Mechanism) {
	for _, m := range mechanisms {
		converted = append(converted, clientMechanism{m})
	}
	return converted
}
