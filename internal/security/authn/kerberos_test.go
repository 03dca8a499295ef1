package authn

import "testing"

// The default file of Red Hat Enterprise Linux 9 and Fedora has a value that the Kerberos library does not know.
func TestKerberosConfigurationWithHostNameFallback(t *testing.T) {
	const file = "includedir /etc/krb5.conf.d/\n[libdefaults]\n    dns_canonicalize_hostname = fallback\n" +
		"    qualify_shortname = \"\"\n    default_realm = HOME\n"
	l := newLoader(Env{ReadFile: func(string) ([]byte, error) { return []byte(file), nil }})
	if c, err := l.krb5Config(values(t)); err != nil || c.LibDefaults.DefaultRealm != "HOME" {
		t.Errorf("%+v, %v", c, err)
	}
}
