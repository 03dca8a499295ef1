package authn

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"github.com/twmb/franz-go/pkg/sasl"
	bearer "github.com/twmb/franz-go/pkg/sasl/oauth"
	saslplain "github.com/twmb/franz-go/pkg/sasl/plain"
	saslscram "github.com/twmb/franz-go/pkg/sasl/scram"
	"go.uber.org/goleak"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/test/harness/pki"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const service = "kafka/broker@HOME"

var (
	signer    = pki.NewCA("key-1")
	testKeys  = pki.NewKeytab("keytab-secret", service, "HTTP/broker@HOME")
	liveToken = &metadata.DelegationTokenRecord{TokenID: "live", Owner: "User:owner", ExpirationTimestamp: 1 << 42}
	deadToken = &metadata.DelegationTokenRecord{TokenID: "dead", Owner: "User:owner", ExpirationTimestamp: 1}
	// An ACL that denies CREATE_TOKENS for User:owner does not cover this owner.
	groupToken = &metadata.DelegationTokenRecord{TokenID: "group", Owner: "Group:owner", ExpirationTimestamp: 1 << 42}
)

// newServer returns a listener with every mechanism.
func newServer(t testing.TB, controller bool, settings ...string) *Server {
	t.Helper()
	delta := metadata.NewDelta(metadata.EmptyImage())
	records := []metadata.Record{liveToken, deadToken, groupToken}
	for _, text := range []string{
		"SCRAM-SHA-256=[name=alice,password=secret-256]", "SCRAM-SHA-512=[name=alice,password=secret-512]",
		`SCRAM-SHA-256=[name="a,b=c",password=secret,iterations=5000]`, "SCRAM-SHA-256=[name=node,password=new-secret]",
	} {
		credential, err := ParseScramCredential(text)
		if err != nil {
			t.Fatal(err)
		}
		records = append(records, credential)
	}
	for i, rec := range records {
		if err := delta.Replay(rec, int64(i)); err != nil {
			t.Fatal(err)
		}
	}
	image := delta.Apply(int64(len(records)), 1)
	static, _, err := config.Parse(config.Sources{Set: append([]string{
		"sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER,GSSAPI",
		"listener.name.l.plain.sasl.jaas.config=" + plainModule + `user_alice="secret";`,
		"listener.name.l.scram-sha-256.sasl.jaas.config=" + scramModule + `username="node" password="old-secret";`,
		"listener.name.l.gssapi.sasl.jaas.config=com.sun.security.auth.module.Krb5LoginModule required " +
			`keyTab="keytab" principal="` + service + `";`,
		"sasl.oauthbearer.jwks.endpoint.url=file:jwks", "sasl.oauthbearer.expected.issuer=idp",
		"sasl.oauthbearer.expected.audience=kafka,stele", "delegation.token.secret.key=token-secret",
	}, settings...)})
	if err != nil {
		t.Fatal(err)
	}
	files := map[string][]byte{"keytab": testKeys.File(), "jwks": pki.JWKS(signer)}
	l, err := NewListener(ListenerOptions{
		Name: "L", Protocol: config.SASLPlaintext, Accept: true, Controller: controller,
		Metadata: func() *metadata.Image { return image },
		Env: Env{Getenv: func(string) string { return "" }, ReadFile: func(name string) ([]byte, error) {
			if files[name] == nil {
				return nil, fs.ErrNotExist
			}
			return files[name], nil
		}},
	}, static)
	if err != nil {
		t.Fatal(err)
	}
	return l.Server()
}

// converse runs a client against the server, and returns the messages that the client sent.
func converse(t testing.TB, s *Server, client sasl.Mechanism) (id *Identity, failure *Failure, sent [][]byte) {
	t.Helper()
	exchange := s.Begin(client.Name(), net.IPv4(10, 0, 0, 1))
	session, message, err := client.Authenticate(t.Context(), "broker:9092")
	for done := false; err == nil && id == nil; {
		var reply []byte
		sent = append(sent, message)
		if reply, id, failure = exchange.Step(t.Context(), message); failure != nil {
			return nil, failure, sent
		}
		if !done {
			done, message, err = session.Challenge(reply)
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	return id, nil, sent
}

func claims(changes ...any) map[string]any {
	all := map[string]any{"sub": "alice", "iss": "idp", "aud": "stele", "exp": time.Now().Unix() + 600}
	for i := 0; i < len(changes); i += 2 {
		if all[changes[i].(string)] = changes[i+1]; changes[i+1] == nil {
			delete(all, changes[i].(string))
		}
	}
	return all
}

func token(text string) sasl.Mechanism { return bearer.Auth{Token: text}.AsMechanism() }

func tokenLogin(t *metadata.DelegationTokenRecord, secret string) saslscram.Auth {
	return saslscram.Auth{User: t.TokenID, Pass: base64.StdEncoding.EncodeToString(t.HMAC(secret)), IsToken: true}
}

func TestMechanismsAcceptOnlyValidCredentials(t *testing.T) {
	s := newServer(t, false)
	now := time.Now().Unix()
	unsigned, _ := jwt.NewWithClaims(jwt.SigningMethodNone, jwt.MapClaims(claims())).SignedString(
		jwt.UnsafeAllowNoneSignatureType)
	symmetric, _ := jwt.NewWithClaims(jwt.SigningMethodHS256, jwt.MapClaims(claims())).SignedString(pki.JWKS(signer))
	ticket := func(client string) pki.Ticket { return pki.Ticket{Keytab: testKeys, Client: client, Service: service} }
	for name, c := range map[string]struct {
		client     sasl.Mechanism
		user, fail string
	}{
		"PLAIN":                  {client: saslplain.Auth{User: "alice", Pass: "secret"}.AsMechanism(), user: "alice"},
		"PLAIN, wrong password":  {saslplain.Auth{User: "alice", Pass: "secret2"}.AsMechanism(), "", "wrong password"},
		"PLAIN, swapped fields":  {saslplain.Auth{User: "secret", Pass: "alice"}.AsMechanism(), "", "unknown user"},
		"PLAIN, as another user": {saslplain.Auth{Zid: "root", User: "alice", Pass: "secret"}.AsMechanism(), "", "authorization id"},

		"SCRAM-SHA-256":            {saslscram.Auth{User: "alice", Pass: "secret-256"}.AsSha256Mechanism(), "alice", ""},
		"SCRAM-SHA-512":            {saslscram.Auth{User: "alice", Pass: "secret-512"}.AsSha512Mechanism(), "alice", ""},
		"SCRAM, escaped name":      {saslscram.Auth{User: "a,b=c", Pass: "secret"}.AsSha256Mechanism(), "a,b=c", ""},
		"SCRAM, other mechanism":   {saslscram.Auth{User: "a,b=c", Pass: "secret"}.AsSha512Mechanism(), "", "unknown user"},
		"SCRAM, wrong password":    {saslscram.Auth{User: "alice", Pass: "secret-512"}.AsSha256Mechanism(), "", "wrong password"},
		"SCRAM, as another user":   {saslscram.Auth{Zid: "root", User: "alice", Pass: "secret-256"}.AsSha256Mechanism(), "", "authorization id"},
		"SCRAM, node's own secret": {saslscram.Auth{User: "node", Pass: "old-secret"}.AsSha256Mechanism(), "", "wrong password"},
		"SCRAM, user as token":     {saslscram.Auth{User: "alice", Pass: "secret-256", IsToken: true}.AsSha256Mechanism(), "", "token is unknown"},
		"delegation token":         {tokenLogin(liveToken, "token-secret").AsSha512Mechanism(), "owner", ""},
		"delegation token, forged": {tokenLogin(liveToken, "").AsSha512Mechanism(), "", "HMAC is wrong"},
		"delegation token, group":  {tokenLogin(groupToken, "token-secret").AsSha256Mechanism(), "", "token is unknown"},
		"delegation token, old":    {tokenLogin(deadToken, "token-secret").AsSha256Mechanism(), "", "expired"},

		"JWT":                    {token(signer.Token(claims())), "alice", ""},
		"JWT, within the skew":   {token(signer.Token(claims("exp", now-10))), "alice", ""},
		"JWT, expired":           {token(signer.Token(claims("exp", now-60))), "", "expired"},
		"JWT, never expiring":    {token(signer.Token(claims("exp", nil))), "", "exp claim is required"},
		"JWT, not yet valid":     {token(signer.Token(claims("nbf", now+600))), "", "not valid yet"},
		"JWT, other issuer":      {token(signer.Token(claims("iss", "evil"))), "", "issuer"},
		"JWT, other audience":    {token(signer.Token(claims("aud", []string{"mail"}))), "", "audience"},
		"JWT, no audience":       {token(signer.Token(claims("aud", nil))), "", "aud claim is required"},
		"JWT, no subject":        {token(signer.Token(claims("sub", nil))), "", "no user name"},
		"JWT, other key":         {token(pki.NewCA("key-1").Token(claims())), "", "signature is invalid"},
		"JWT, unknown key":       {token(pki.NewCA("key-2").Token(claims())), "", `no key with the ID "key-2"`},
		"JWT, unsigned":          {token(unsigned), "", "signing method none"},
		"JWT, public key as MAC": {token(symmetric), "", "signing method HS256"},

		"Kerberos":                {ticket("alice@HOME"), "alice", ""},
		"Kerberos, foreign realm": {ticket("alice@OTHER"), "", "no rule"},
		"Kerberos, claimed realm": {pki.Ticket{Keytab: testKeys, Client: "alice@OTHER", Service: service, ClaimedRealm: "HOME"}, "", "no rule"},
		"Kerberos, expired":       {pki.Ticket{Keytab: testKeys, Client: "alice@HOME", Service: service, Age: 2 * time.Hour}, "", "expired"},
		"Kerberos, other service": {pki.Ticket{Keytab: testKeys, Client: "alice@HOME", Service: "HTTP/broker@HOME"}, "", "ticket for HTTP/broker"},
		"Kerberos, forged":        {pki.Ticket{Keytab: pki.NewKeytab("guess", service), Client: "alice@HOME", Service: service}, "", "rejected"},
	} {
		t.Run(name, func(t *testing.T) {
			id, failure, _ := converse(t, s, c.client)
			switch {
			case failure != nil:
				if wantError(t, failure, c.fail); strings.Contains(failure.Message, "alice") {
					t.Errorf("the client is told %q", failure.Message)
				}
			case id.Principal.Name != c.user || id.DelegationToken != (c.user == "owner"):
				t.Errorf("authenticated as %+v", id)
			case !id.Expires.IsZero() && id.Expires.Before(time.Now()):
				t.Errorf("the session expired at %v", id.Expires)
			}
		})
	}
}

func TestRecordedConversationCannotBeReplayed(t *testing.T) {
	s := newServer(t, false)
	for _, client := range []sasl.Mechanism{
		saslscram.Auth{User: "alice", Pass: "secret-256"}.AsSha256Mechanism(),
		pki.Ticket{Keytab: testKeys, Client: "alice@HOME", Service: service},
	} {
		_, _, sent := converse(t, s, client)
		if id, failure := replay(s, client.Name(), sent...); id != nil || failure == nil {
			t.Errorf("%s: the replay gave %v, %v", client.Name(), id, failure)
		}
	}
}

func replay(s *Server, mechanism string, messages ...[]byte) (id *Identity, failure *Failure) {
	exchange := s.Begin(mechanism, net.IPv4(10, 0, 0, 1))
	for _, message := range messages {
		if _, id, failure = exchange.Step(context.Background(), message); id != nil || failure != nil {
			break
		}
	}
	return id, failure
}

// A controller accepts its own password beside the stored one, so that a quorum can form and its password can change.
func TestControllerAcceptsItsOwnCredential(t *testing.T) {
	s := newServer(t, true)
	for password, ok := range map[string]bool{"old-secret": true, "new-secret": true, "other": false} {
		if id, _, _ := converse(t, s, saslscram.Auth{User: "node", Pass: password}.AsSha256Mechanism()); (id != nil) != ok {
			t.Errorf("password %s: %v", password, id)
		}
	}
}

func TestAListenerRejectsTheUserThatItsLoginModuleNames(t *testing.T) {
	s := newServer(t, false, "listener.name.l.scram-sha-256.sasl.jaas.config="+scramModule+`rejectedUser="node";`)
	if id, _, _ := converse(t, s, saslscram.Auth{User: "node", Pass: "new-secret"}.AsSha256Mechanism()); id != nil {
		t.Errorf("node has logged in as %v, want it rejected", id)
	}
	if id, _, _ := converse(t, s, saslscram.Auth{User: "alice", Pass: "secret-256"}.AsSha256Mechanism()); id == nil {
		t.Error("alice was rejected, want only node to be")
	}
}

func TestSessionEndsWithTheTokenOrTheLimit(t *testing.T) {
	s := newServer(t, false, "listener.name.l.oauthbearer.connections.max.reauth.ms=300000")
	for lifetime, want := range map[int64]time.Duration{100: 100 * time.Second, 1000: 300 * time.Second} {
		id, _, _ := converse(t, s, token(signer.Token(claims("exp", time.Now().Unix()+lifetime))))
		if got := time.Until(id.Expires); got > want || got < want-30*time.Second {
			t.Errorf("a token for %d s gave a session of %v", lifetime, got)
		}
	}
	if id, _, _ := converse(t, s, saslplain.Auth{User: "alice", Pass: "secret"}.AsMechanism()); !id.Expires.IsZero() {
		t.Errorf("the limit of another mechanism applies: %v", id.Expires)
	}
}

// librdkafka before 2.6.1 puts its nonce before the server's, which already starts with it.
func TestScramNonceMustEndWithTheServers(t *testing.T) {
	s, h := newServer(t, false), scramHashes[config.MechanismScram256]
	for format, ok := range map[string]bool{"%s": true, "abc%s": true, "x%s": false, "%.3s": false} {
		exchange := s.Begin(config.MechanismScram256, nil)
		challenge, _, _ := exchange.Step(t.Context(), []byte("n,,n=alice,r=abc"))
		fields := strings.Split(string(challenge), ",")
		salt, _ := base64.StdEncoding.DecodeString(fields[1][2:])
		final := "c=biws,r=" + fmt.Sprintf(format, fields[0][2:])
		proof := h.sign(h.salted("secret-256", salt, defaultIterations), "Client Key")
		for i, b := range h.sign(h.digest(proof), "n=alice,r=abc,"+string(challenge)+","+final) {
			proof[i] ^= b
		}
		_, id, _ := exchange.Step(t.Context(), []byte(final+",p="+base64.StdEncoding.EncodeToString(proof)))
		if (id != nil) != ok {
			t.Errorf("nonce %s: %v", format, id)
		}
	}
}

func TestAPasswordThatIsReplacedDuringTheExchangeIsRejected(t *testing.T) {
	imageWith := func(password string) *metadata.Image {
		credential, err := ParseScramCredential("SCRAM-SHA-256=[name=eve,password=" + password + "]")
		delta := metadata.NewDelta(metadata.EmptyImage())
		if err := errors.Join(err, delta.Replay(credential, 0)); err != nil {
			t.Fatal(err)
		}
		return delta.Apply(1, 1)
	}
	for _, isReplaced := range []bool{false, true} {
		image := imageWith("leaked")
		server := &scram{scramHash: scramHashes[config.MechanismScram256], metadata: func() *metadata.Image { return image }}
		client, first, err1 := saslscram.Auth{User: "eve", Pass: "leaked"}.AsSha256Mechanism().Authenticate(t.Context(), "")
		challenged, err2 := server.begin(nil)(t.Context(), first)
		_, final, err3 := client.Challenge(challenged.challenge)
		if err := errors.Join(err1, err2, err3); err != nil {
			t.Fatal(err)
		}
		if isReplaced {
			image = imageWith("new")
		}
		if _, err := challenged.next(t.Context(), final); (err != nil) != isReplaced {
			t.Errorf("replaced=%t: got the error %v, want one only if the password was replaced", isReplaced, err)
		}
	}
}

func TestScramCredentialArgument(t *testing.T) {
	salted := base64.StdEncoding.EncodeToString(scramHashes[config.MechanismScram256].salted("secret", []byte("s"), 8192))
	plain, err1 := ParseScramCredential(`SCRAM-SHA-256=[name=a,password=secret,salt="cw==",iterations=8192]`)
	hashed, err2 := ParseScramCredential(`SCRAM-SHA-256=[name=a,iterations=8192,salt=cw==,saltedpassword="` + salted + `"]`)
	if err := errors.Join(err1, err2); err != nil || fmt.Sprint(plain) != fmt.Sprint(hashed) {
		t.Errorf("%v and %v: %v", plain, hashed, err)
	}
	for text, want := range map[string]string{
		"PLAIN=[name=a,password=secret]":                      "expected SCRAM-SHA-256",
		"SCRAM-SHA-256=[name=a,password=x,secret]":            "double quotes",
		"SCRAM-SHA-256=[password=secret]":                     "name is missing",
		"SCRAM-SHA-256=[name=a]":                              "password is missing",
		"SCRAM-SHA-256=[name=a,password=secret,iterations=1]": "between 4096",
	} {
		_, err := ParseScramCredential(text)
		wantError(t, err, want)
	}
}

// The seeds are valid conversations with another server, so no input may authenticate.
func FuzzMechanisms(f *testing.F) {
	s := newServer(f, true)
	for i, client := range []sasl.Mechanism{
		saslplain.Auth{User: "alice", Pass: "far from the password"}.AsMechanism(),
		saslscram.Auth{User: "alice", Pass: "x"}.AsSha256Mechanism(), tokenLogin(liveToken, "").AsSha512Mechanism(),
		token(pki.NewCA("key-1").Token(claims())),
		pki.Ticket{Keytab: pki.NewKeytab("other", service), Client: "alice@HOME", Service: service},
	} {
		_, _, sent := converse(f, s, client)
		f.Add(uint8(i), sent[0], sent[len(sent)-1])
	}
	f.Fuzz(func(t *testing.T, mechanism uint8, first, second []byte) {
		name := s.Mechanisms[int(mechanism)%len(s.Mechanisms)]
		id, failure := replay(s, name, first, second, second)
		if failure == nil && !strings.Contains(string(first), "secret") {
			t.Errorf("%s ended without a failure, as %v", name, id)
		}
	})
}

func TestPlainWithoutUsersStartsAndRejectsEveryClient(t *testing.T) {
	s := newServer(t, false, "listener.name.l.plain.sasl.jaas.config="+plainModule+";")
	if _, failure, _ := converse(t, s, saslplain.Auth{User: "alice", Pass: "secret"}.AsMechanism()); failure == nil {
		t.Error("a client was accepted")
	}
}
