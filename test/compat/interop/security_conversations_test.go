//go:build interop

package interop

import (
	"crypto/tls"
	"encoding/asn1"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/pki"
)

// securityDifferences are Stele's results where they differ from Kafka's on purpose. docs/reference/differences.md
// gives the reasons.
var securityDifferences = map[string]string{
	"SASL_PLAINTEXT: ApiVersions after handshake": handshakeOK + "closed",
	"SASL_PLAINTEXT: two handshakes":              handshakeOK + "closed",
	"SASL_PLAINTEXT: ApiVersions twice":           "ApiVersions 0; ApiVersions 0; " + handshakeOK + "continue; served",
	"SASL_PLAINTEXT: SCRAM, channel binding y":    handshakeOK + "continue; closed",
	"SASL_PLAINTEXT: SCRAM, unknown user":         handshakeOK + "continue; " + authenticationFailed,
	"SASL_PLAINTEXT: SCRAM, user as token":        handshakeOK + "continue; " + authenticationFailed,
	"SASL_PLAINTEXT: SCRAM, user of another SHA":  handshakeOK + "continue; " + authenticationFailed,
	"SASL_SSL: renewal with another mechanism":    handshakeOK + "session of 20m0s; " + handshakeOK + authenticationFailed,
}

// Parts of transcripts.
const (
	handshakeOK          = "handshake 0 with 5 mechanisms; "
	authenticationFailed = "error 58, message: true; closed"
)

// awkwardSubjects returns encoded certificate subjects by name.
func awkwardSubjects() map[string][]byte {
	type attribute struct {
		Type  asn1.ObjectIdentifier
		Value asn1.RawValue
	}
	type attributeSET []attribute
	types := map[string]asn1.ObjectIdentifier{
		"CN": {2, 5, 4, 3}, "serialNumber": {2, 5, 4, 5}, "C": {2, 5, 4, 6}, "L": {2, 5, 4, 7}, "ST": {2, 5, 4, 8},
		"STREET": {2, 5, 4, 9}, "O": {2, 5, 4, 10}, "OU": {2, 5, 4, 11}, "email": {1, 2, 840, 113549, 1, 9, 1},
		"UID": {0, 9, 2342, 19200300, 100, 1, 1}, "DC": {0, 9, 2342, 19200300, 100, 1, 25},
	}
	// Each name is a relative distinguished name, the most significant first; & joins its attributes.
	subject := func(tag int, names ...string) []byte {
		var sets []attributeSET
		for _, name := range names {
			var set attributeSET
			for text := range strings.SplitSeq(name, "&") {
				kind, value, _ := strings.Cut(text, "=")
				set = append(set, attribute{types[kind], asn1.RawValue{Tag: tag, Bytes: []byte(value)}})
			}
			sets = append(sets, set)
		}
		encoded, _ := asn1.Marshal(sets) // raw values cannot fail
		return encoded
	}
	const utf8 = asn1.TagUTF8String
	return map[string][]byte{
		"service user":      subject(utf8, "O=Acme", "OU=ServiceUsers", "CN=billing"),
		"four attributes":   subject(asn1.TagPrintableString, "C=DE", "O=Acme", "OU=Ops", "CN=Grace"),
		"unusual order":     subject(utf8, "CN=first", "STREET=Main 1", "ST=Bavaria", "L=Munich", "OU=a", "OU=b"),
		"email address":     subject(asn1.TagIA5String, "DC=org", "DC=acme", "CN=heidi", "email=heidi@acme.org"),
		"serial number":     subject(utf8, "serialNumber=12", "UID=7", "CN=ivan"),
		"multi-valued":      subject(utf8, "O=Acme", "CN=judy&OU=Ops&UID=j"),
		"escapes":           subject(utf8, `CN=Last, First + "x" <y>; a=b\c #1`),
		"spaces":            subject(utf8, "O=#hash", "OU=two  spaces", "CN=  padded  "),
		"control character": subject(utf8, "CN=a\x00b\nc\r"),
		"slash":             subject(utf8, "CN=kafka/host.example"),
		"wildcard":          subject(utf8, "CN=*.acme.org"),
		"non-ASCII":         subject(utf8, "O=Acme", "CN=Jürgen Groß 日本 😀"),
		"BMP string":        subject(asn1.TagBMPString, "CN=\x00J\x00\xfc\x65\xe5"),
		"T61 string":        subject(asn1.TagT61String, "CN=J\xfcrgen"),
	}
}

// conversation is a raw connection, and a transcript of the server's responses.
type conversation struct {
	n          *securedNode
	conn       *harness.Conn
	transcript []string
	ended      bool
}

// converse runs script on a new connection and then a Metadata request, and returns the transcript.
func (n *securedNode) converse(listener string, certificate *pki.Identity, script func(*conversation)) string {
	conn, err := net.Dial("tcp", n.addrs[listener])
	n.must(err)
	defer conn.Close()
	n.must(conn.SetDeadline(time.Now().Add(20 * time.Second)))
	if strings.HasSuffix(securedListeners[listener], "SSL") {
		conn = tls.Client(conn, n.clientTLS(certificate))
	}
	c := &conversation{n: n, conn: &harness.Conn{Conn: conn}}
	script(c)
	for range 2 { // during an exchange, Kafka sends an empty response before it closes the connection
		req := &kmsg.MetadataRequest{Version: 1, Topics: []kmsg.MetadataRequestTopic{}}
		if resp, ok := c.request(req).(*kmsg.MetadataResponse); ok && len(resp.Brokers) > 0 {
			c.note("served")
			break
		}
	}
	return strings.Join(c.transcript, "; ")
}

func (c *conversation) note(format string, args ...any) {
	c.transcript = append(c.transcript, fmt.Sprintf(format, args...))
}

// exchange sends a frame and returns the next one, without its size.
func (c *conversation) exchange(frame []byte) (reply []byte, ok bool) {
	if c.ended {
		return nil, false
	}
	_, err := c.conn.Write(frame)
	if err == nil {
		reply, err = c.conn.ReadFrame()
	}
	c.ended = err != nil
	if errors.Is(err, os.ErrDeadlineExceeded) {
		c.note("no response")
	} else if c.ended {
		c.note("closed")
	}
	return reply, !c.ended
}

// request returns nil if the connection has ended.
func (c *conversation) request(req kmsg.Request) kmsg.Response {
	body, ok := c.exchange(kmsg.NewRequestFormatter().AppendRequest(nil, req, 1))
	if !ok {
		return nil
	}
	resp, header := req.ResponseKind(), 4
	if req.IsFlexible() && req.Key() != kmsg.ApiVersions.Int16() {
		header++
	}
	if len(body) < header || resp.ReadFrom(body[header:]) != nil {
		c.note("malformed response")
		c.ended = true
		return nil
	}
	return resp
}

func (c *conversation) apiVersions(version int16) {
	req := &kmsg.ApiVersionsRequest{Version: version, ClientSoftwareName: "test", ClientSoftwareVersion: "1"}
	if resp, ok := c.request(req).(*kmsg.ApiVersionsResponse); ok {
		c.note("ApiVersions %d", resp.ErrorCode)
	}
}

func (c *conversation) handshake(version int16, mechanism string) {
	req := &kmsg.SASLHandshakeRequest{Version: version, Mechanism: mechanism}
	if resp, ok := c.request(req).(*kmsg.SASLHandshakeResponse); ok {
		c.note("handshake %d with %d mechanisms", resp.ErrorCode, len(resp.SupportedMechanisms))
	}
}

// authenticate sends one SASL message, and returns the challenge unless the exchange failed.
func (c *conversation) authenticate(message string) (challenge []byte, ok bool) {
	req := &kmsg.SASLAuthenticateRequest{Version: 2, SASLAuthBytes: []byte(message)}
	resp, ok := c.request(req).(*kmsg.SASLAuthenticateResponse)
	switch {
	case !ok:
		return nil, false
	case resp.ErrorCode != 0:
		c.note("error %d, message: %t", resp.ErrorCode, resp.ErrorMessage != nil && *resp.ErrorMessage != "")
	case resp.SessionLifetimeMillis != 0:
		c.note("session of %v", (time.Duration(resp.SessionLifetimeMillis) * time.Millisecond).Round(5*time.Minute))
	default:
		c.note("continue")
	}
	return resp.SASLAuthBytes, resp.ErrorCode == 0
}

// login authenticates with a version of SaslHandshake. After version 0 the messages are not wrapped in requests.
func (c *conversation) login(version int16, l login) {
	c.handshake(version, l.mechanism)
	session, message, err := c.n.mechanism(l).Authenticate(c.n.ctx, c.n.addrs["SASL_PLAINTEXT"])
	c.n.must(err)
	for done := false; !done || len(message) > 0; {
		var challenge []byte
		var ok bool
		if version > 0 {
			challenge, ok = c.authenticate(string(message))
		} else if done { // the last message of GSSAPI has no reply
			_, err = c.conn.Write(kbin.AppendBytes(nil, message))
			c.n.must(err)
		} else {
			challenge, ok = c.exchange(kbin.AppendBytes(nil, message))
		}
		if !ok || done {
			return
		}
		if done, message, err = session.Challenge(challenge); err != nil {
			c.note("the client rejects the challenge")
			return
		}
	}
}

// whoAmI notes the caller's principal, which CreateDelegationToken returns.
func (c *conversation) whoAmI() {
	req := &kmsg.CreateDelegationTokenRequest{Version: 2, MaxLifetimeMillis: -1}
	if resp, ok := c.request(req).(*kmsg.CreateDelegationTokenResponse); ok && resp.ErrorCode != 0 {
		c.note("token error %d", resp.ErrorCode)
	} else if ok {
		c.note("%s:%q", resp.PrincipalType, resp.PrincipalName)
	}
}

// conversations returns the transcripts of well-formed and malformed SASL exchanges.
func (n *securedNode) conversations() map[string]string {
	const sha256, sha512, bearer = "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER"
	seen := map[string]string{}
	on := func(listener, name string, script func(c *conversation)) {
		seen[listener+": "+name] = n.converse(listener, n.ca.Issue("frank"), script)
	}
	alice := login{mechanism: "PLAIN", user: "alice", password: "alice-secret"}
	bob := login{mechanism: sha256, user: "bob", password: "bob-secret"}
	for name, l := range map[string]login{
		"PLAIN": alice, sha256: bob, sha512: {mechanism: sha512, user: "bob", password: "bob-secret"},
		"GSSAPI": {mechanism: "GSSAPI", user: "carol"}, "GSSAPI rule": {mechanism: "GSSAPI", user: "App/host.example"},
		"unsigned token": {mechanism: bearer, user: "dave"}, "delegation token": n.delegated(sha256),
		"signed token":               {mechanism: bearer, user: "erin", issuer: "default", audience: "kafka"},
		"PLAIN, wrong password":      {mechanism: "PLAIN", user: "alice", password: "wrong"},
		"PLAIN, unknown user":        {mechanism: "PLAIN", user: "nobody", password: "wrong"},
		"SCRAM, wrong password":      {mechanism: sha256, user: "bob", password: "wrong"},
		"SCRAM, unknown user":        {mechanism: sha256, user: "nobody", password: "wrong"},
		"SCRAM, user of another SHA": {mechanism: sha512, user: "only256", password: "p"},
		"SCRAM, escaped user":        {mechanism: sha256, user: "a,b=c", password: "p"},
		"SCRAM, user as token":       {mechanism: sha256, user: "bob", password: "bob-secret", delegated: true},
	} {
		on("SASL_PLAINTEXT", name, func(c *conversation) { c.login(1, l); c.whoAmI() })
		if !strings.Contains(name, ",") || strings.Contains(name, "wrong") {
			on("SASL_PLAINTEXT", name+", handshake v0", func(c *conversation) { c.login(0, l); c.whoAmI() })
			on("SASL_SSL", name, func(c *conversation) { c.login(1, l); c.whoAmI() })
		}
	}
	bearerOf := func(header string, lifetime time.Duration) string {
		return header + "\x01auth=Bearer " + unsignedToken("dave", lifetime) + "\x01\x01"
	}
	for name, messages := range map[string][]string{
		"SCRAM, empty message":         {sha256, ""},
		"SCRAM, malformed message":     {sha256, "n,,x"},
		"SCRAM, channel binding y":     {sha256, "y,,n=bob,r=nonce"},
		"SCRAM, channel binding p":     {sha256, "p=tls-unique,,n=bob,r=nonce"},
		"SCRAM, unknown extension":     {sha256, "n,,n=bob,r=nonce,colour=red"},
		"SCRAM, own authorization id":  {sha256, "n,a=bob,n=bob,r=nonce"},
		"SCRAM, authorization id":      {sha256, "n,a=alice,n=bob,r=nonce"},
		"SCRAM, bad escape":            {sha256, "n,,n=b=ob,r=nonce"},
		"SCRAM, malformed proof":       {sha256, "n,,n=bob,r=nonce", "c=biws,r=nonce,p=!"},
		"PLAIN, two fields":            {"PLAIN", "alice\x00alice-secret"},
		"PLAIN, four fields":           {"PLAIN", "\x00alice\x00alice-secret\x00"},
		"PLAIN, empty password":        {"PLAIN", "\x00alice\x00"},
		"PLAIN, own authorization id":  {"PLAIN", "alice\x00alice\x00alice-secret"},
		"PLAIN, authorization id":      {"PLAIN", "mallory\x00alice\x00alice-secret"},
		"PLAIN, twice":                 {"PLAIN", "\x00alice\x00alice-secret", "\x00alice\x00alice-secret"},
		"PLAIN, above the size limit":  {"PLAIN", strings.Repeat("x", 600_000)},
		"GSSAPI, malformed message":    {"GSSAPI", "ticket"},
		"OAUTHBEARER, malformed":       {bearer, "n,,auth=Bearer"},
		"OAUTHBEARER, not a token":     {bearer, "n,,\x01auth=Bearer abc\x01\x01", "\x01"},
		"OAUTHBEARER, expired":         {bearer, bearerOf("n,,", -time.Minute), "\x01"},
		"OAUTHBEARER, another user":    {bearer, bearerOf("n,a=alice,", time.Hour)},
		"unknown mechanism":            {"DIGEST-MD5", "x"},
		"mechanism in lower case":      {"plain", "\x00alice\x00alice-secret"},
		"request after only handshake": {"PLAIN"},
	} {
		on("SASL_PLAINTEXT", name, func(c *conversation) {
			c.handshake(1, messages[0])
			for _, message := range messages[1:] {
				c.authenticate(message)
			}
		})
	}
	for name, script := range map[string]func(c *conversation){
		"no authentication":           func(*conversation) {},
		"ApiVersions first":           func(c *conversation) { c.apiVersions(3); c.login(1, alice) },
		"ApiVersions twice":           func(c *conversation) { c.apiVersions(0); c.apiVersions(3); c.login(1, alice) },
		"ApiVersions after handshake": func(c *conversation) { c.handshake(1, "PLAIN"); c.apiVersions(0) },
		"no handshake":                func(c *conversation) { c.authenticate("\x00alice\x00alice-secret") },
		"two handshakes":              func(c *conversation) { c.handshake(1, "PLAIN"); c.handshake(1, "PLAIN") },
		"renewal without a limit":     func(c *conversation) { c.login(1, alice); c.login(1, alice) },
	} {
		on("SASL_PLAINTEXT", name, script)
	}
	for name, second := range map[string]login{
		"renewal": alice, "renewal with another mechanism": bob,
		"renewal as another user":       {mechanism: "PLAIN", user: "mallory", password: "mallory-secret"},
		"renewal with a wrong password": {mechanism: "PLAIN", user: "alice", password: "wrong"},
	} {
		on("SASL_SSL", name, func(c *conversation) { c.login(1, alice); c.login(1, second); c.whoAmI() })
	}
	on("RENEWING", "expired session", func(c *conversation) { c.login(1, alice); time.Sleep(1600 * time.Millisecond) })
	for _, listener := range []string{"PLAINTEXT", "SSL"} {
		on(listener, "handshake", func(c *conversation) { c.handshake(1, "PLAIN") })
		on(listener, "authenticate", func(c *conversation) { c.authenticate("\x00alice\x00alice-secret") })
	}
	return seen
}
