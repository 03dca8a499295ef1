package authn

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jcmturner/gokrb5/v8/iana/etypeID"
)

func TestKrb5ConfigFollowsIncludesAndAcceptsRedHatDefaults(t *testing.T) {
	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, "d"), 0o700); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{
		"krb5.conf": "includedir DIR/d/\n[logging]\n default = FILE:/x\n[libdefaults]\n clockskew = 7\n" +
			" dns_canonicalize_hostname = fallback\n default_realm = LATER\n OTHER = {\n clockskew = 1\n }\n" +
			"include DIR/more\n renew_lifetime = 7d\n[realms]\n# EXAMPLE.COM = {\n# }\n[domain_realm]\n",
		"d/home.conf": "[libdefaults]\ndefault_realm = HOME\n[realms]\nHOME = {\n kdc = a\n}\n",
		"d/old.bak":   "[libdefaults]\nclockskew = 99\n",
		"more":        "[realms]\nOTHER = {\n kdc = b\n}\n[domain_realm]\n.other = OTHER\n",
		"loop":        "include DIR/loop",
	} {
		text = strings.ReplaceAll(text, "DIR", dir)
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	c, err := newLoader(Env{}).krb5Config(values(t, "java.security.krb5.conf="+dir+"/krb5.conf"))
	if err != nil {
		t.Fatal(err)
	}
	d := c.LibDefaults
	if d.DefaultRealm != "HOME" || d.Clockskew != 7*time.Second || d.RenewLifetime != 7*24*time.Hour ||
		!slices.Contains(d.DefaultTktEnctypeIDs, etypeID.AES256_CTS_HMAC_SHA384_192) || len(c.Realms) != 2 ||
		c.ResolveRealm("x.other") != "OTHER" {
		t.Errorf("%+v", c)
	}
	for name, want := range map[string]string{"loop": "includes itself", "missing": "no such file"} {
		_, err := newLoader(Env{}).krb5Config(values(t, "java.security.krb5.conf="+dir+"/"+name))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", name, err, want)
		}
	}
}
