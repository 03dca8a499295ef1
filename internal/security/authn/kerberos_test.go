package authn

import (
	"context"
	"encoding/binary"
	"errors"
	"testing"
	"time"

	"github.com/jcmturner/gokrb5/v8/iana/etypeID"
	"github.com/jcmturner/gokrb5/v8/keytab"
	"github.com/jcmturner/gokrb5/v8/messages"
	"github.com/jcmturner/gokrb5/v8/types"
	saslplain "github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/stelelog/stele/test/harness/pki"
)

// The default file of Red Hat Enterprise Linux 9 and Fedora has a value that the Kerberos library does not know.
func TestKerberosConfigurationWithHostNameFallback(t *testing.T) {
	const file = "includedir /etc/krb5.conf.d/\n[libdefaults]\n    dns_canonicalize_hostname = fallback\n" +
		"    qualify_shortname = \"\"\n    default_realm = HOME\n"
	l := newLoader(Env{ReadFile: func(string) ([]byte, error) { return []byte(file), nil }})
	if c, err := l.krb5Config(values(t)); err != nil || c.LibDefaults.DefaultRealm != "HOME" {
		t.Errorf("%+v, %v", c, err)
	}
}

// While one connection waits for an unreachable KDC, the others must not queue up behind it beyond their deadlines.
func TestWaitForTheKerberosClientEndsWithTheContext(t *testing.T) {
	m := &lockedMechanism{saslplain.Auth{}.AsMechanism(), make(chan struct{}, 1)}
	m.lock <- struct{}{}
	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	if _, _, err := m.Authenticate(ctx, "broker:9092"); !errors.Is(err, context.DeadlineExceeded) {
		t.Error(err)
	}
}

const aes128 = etypeID.AES128_CTS_HMAC_SHA1_96

func TestTicketOfAnUnknownKeyVersionUsesTheNewestKey(t *testing.T) {
	const right, wrong = "keytab-secret", "other"
	for name, c := range map[string]struct {
		passwords map[uint8]string // by key version; the ticket has version 1
		accepted  bool
	}{
		"newest key": {map[uint8]string{2: wrong, 7: right}, true},
		"exact key":  {map[uint8]string{1: right, 7: wrong}, true},
		"older key":  {map[uint8]string{2: right, 7: wrong}, false},
	} {
		s, keys := newServer(t, false), keytab.New()
		for version, password := range c.passwords {
			if err := keys.AddEntry("kafka/broker", "HOME", password, time.Unix(1, 0), version, aes128); err != nil {
				t.Fatal(err)
			}
		}
		s.mechanisms["GSSAPI"].mechanism.(*kerberos).keytab = keys
		_, failure, _ := converse(t, s, pki.Ticket{Keytab: testKeys, Client: "alice@HOME", Service: service})
		if (failure == nil) != c.accepted {
			t.Errorf("%s: %v", name, failure)
		}
	}
}

// cacheFile returns a credential cache in MIT's format 4, with a ticket-granting ticket and a ticket for service.
func cacheFile(t *testing.T, user string, expires time.Time) []byte {
	t.Helper()
	file := []byte{5, 4, 0, 0}
	numbers := func(values ...int) {
		for _, n := range values {
			file = binary.BigEndian.AppendUint32(file, uint32(n))
		}
	}
	data := func(b []byte) {
		numbers(len(b))
		file = append(file, b...)
	}
	principal := func(name types.PrincipalName) {
		numbers(int(name.NameType), len(name.NameString))
		for _, part := range append([]string{"HOME"}, name.NameString...) {
			data([]byte(part))
		}
	}
	client, issued := types.NewPrincipalName(1, user), expires.Add(-time.Hour)
	principal(client)
	for _, name := range []string{"krbtgt/HOME@HOME", service} {
		server, _ := types.ParseSPNString(name)
		keys, _ := parseKeytab(pki.NewKeytab("keytab-secret", name).File())
		ticket, key, err := messages.NewTicket(client, "HOME", server, "HOME", types.NewKrbFlags(), keys, aes128, 1,
			issued, issued, expires, expires)
		encoded, marshalErr := ticket.Marshal()
		if err := errors.Join(err, marshalErr); err != nil {
			t.Fatal(err)
		}
		principal(client)
		principal(server)
		file = append(file, 0, byte(aes128))
		data(key.KeyValue)
		numbers(int(issued.Unix()), int(issued.Unix()), int(expires.Unix()), int(expires.Unix()))
		file = append(file, 0) // not a user-to-user ticket
		numbers(0, 0, 0)       // flags, addresses and authorization data
		data(encoded)
		data(nil)
	}
	return file
}

// The properties are librdkafka's, whose service name defaults to kafka.
func TestRenewedTicketCacheIsReadAgain(t *testing.T) {
	files := map[string][]byte{
		"/etc/krb5.conf": []byte("[libdefaults]\ndefault_realm = HOME\ndns_canonicalize_hostname = false\n" +
			"[realms]\nHOME = {\nkdc = 127.0.0.1:1\n}\n"),
		"cache": cacheFile(t, "alice", time.Now().UTC().Add(-time.Hour)),
	}
	c, err := NewClient(map[string]string{"security.protocol": "SASL_PLAINTEXT"}, Env{
		ReadFile: func(name string) ([]byte, error) { return files[name], nil },
		Getenv:   func(name string) string { return map[string]string{"KRB5CCNAME": "FILE:cache"}[name] },
	})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, _, err := c.SASL.Authenticate(t.Context(), "broker:9092"); err == nil {
		t.Error("an expired ticket was used")
	}
	renewed := cacheFile(t, "alice", time.Now().UTC().Add(30*time.Minute))
	for _, content := range [][]byte{renewed, renewed[:50], nil} { // an incomplete file does not replace valid tickets
		files["cache"] = content
		if _, failure, _ := converse(t, newServer(t, false), c.SASL); failure != nil {
			t.Error(failure)
		}
	}
}
