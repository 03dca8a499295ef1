package authn

import (
	"context"
	"errors"
	"testing"
	"time"

	saslplain "github.com/twmb/franz-go/pkg/sasl/plain"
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
