package authn

import (
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/base/config"
)

func TestSubjectRules(t *testing.T) {
	const several = `RULE:^CN=(.*?),OU=Services.*$/$1/, RULE:^CN=([^,]*),OU=([^,]*),O=.*$/$1@$2/L,
		RULE:^.*[Cc][Nn]=([a-z]{1,8}).*$/$1/U, DEFAULT`
	for _, c := range []struct{ rules, subject, want string }{
		{several, "CN=billing,OU=Services,O=x", "billing"},
		{several, "CN=Alice,OU=Ops,O=x", "alice@ops"},
		{several, "UID=1,CN=bob", "BOB"},
		{several, "O=other", "O=other"},
		{`RULE:^CN=(?!admin)(\w+)$/$1/,DEFAULT`, "CN=admin", "CN=admin"},
		{`RULE:^CN=(?<first>\w+) (\w+)$/$2.${first}/`, "CN=a b", "b.a"},
		{`RULE:^CN=(\w+)$/$1_x\/$10$2/`, "CN=a", "a_x/a0$2"},
		{`RULE:CN=(.*)\/(.*)/$2/`, "CN=a/b", "b"},
		{`RULE:(.*)/x$1/`, "CN=a", "xCN=ax"}, // Java also replaces the empty match at the end
		{`RULE:CN=a/b/`, "CN=ab", "no rule in ssl.principal.mapping.rules matches the subject CN=ab"},
		{`RULE:CN=(.*)/$1/U`, "CN=Groß", "GROSS"},
		{`RULE:CN=\Q[*.\E(\p{Alpha}[\p{Digit}_]+)\P{Alnum}\p{L}/$1/`, "CN=[*.a1_2-é", "a1_2"},
		{`RULE:CN=([]a&]+)\[&&/$1/`, "CN=a]&[&&", "a]&"},
		{`RULE:CN=[a-z&&[^x]]/b/`, "", "ssl.principal.mapping.rules: nested character classes"},
		{`RULE:CN=a++a/wrong/,RULE:CN=a++/right/`, "CN=aa", "right"},
		{`RULE:CN=(/b/`, "", "ssl.principal.mapping.rules: error parsing regexp"},
		{`RULE:a/b`, "", `ssl.principal.mapping.rules: "RULE:a/b" is neither`},
	} {
		got := ""
		rules, err := parseSubjectRules(c.rules)
		if err == nil {
			got, err = rules.user(c.subject)
		}
		if (err != nil && !strings.HasPrefix(err.Error(), c.want)) || (err == nil && got != c.want) {
			t.Errorf("%s for %s: %q %v, want %q", c.rules, c.subject, got, err, c.want)
		}
	}
}

func TestKerberosRules(t *testing.T) {
	for _, c := range []struct{ rules, principal, want string }{
		{"DEFAULT", "alice@HOME", "alice"},
		{"DEFAULT", "kafka/host@HOME", "kafka"},
		{"DEFAULT", "alice@OTHER", "no rule"},
		{"DEFAULT", "a/b/c@HOME", "no rule"},
		{"DEFAULT", "root@x@HOME", "not a simple name"},
		{`RULE:[1:$1@$0](.*@OTHER)s/@.*//L,DEFAULT`, "Alice@OTHER", "alice"},
		{`RULE:[1:$1@$0](.*@OTHER)s/@.*///U,DEFAULT`, "Alice@OTHER", "ALICE"},
		{`RULE:[2:$1-$2](app-.*)s/\./_/g`, "app/a.b.c@OTHER", "app-a_b_c"},
		{`RULE:[2:$1-$2](app-.*)s/\./_/`, "app/a.b.c@OTHER", "app-a_b.c"},
		{`RULE:[2:$1]`, "alice@HOME", "no rule"},
		{`RULE:[1:$1@$0]`, "alice@HOME", "not a simple name"},
		{`RULE:[1:$2]`, "", "$2 is not between"},
		{`RULE:1`, "", "expected DEFAULT or RULE"},
	} {
		got := ""
		rules, err := parseKerberosRules(config.SplitList(c.rules), "HOME")
		if at := strings.LastIndex(c.principal, "@"); err == nil {
			got, err = rules.user(strings.Split(c.principal[:at], "/"), c.principal[at+1:])
		}
		if (err != nil && !strings.Contains(err.Error(), c.want)) || (err == nil && got != c.want) {
			t.Errorf("%s for %s: %q %v, want %q", c.rules, c.principal, got, err, c.want)
		}
	}
}

func FuzzRules(f *testing.F) {
	f.Add(`RULE:^CN=(.*?),O=.*$/$1/L,DEFAULT`)
	f.Add(`RULE:[2:$1@$0](.*@R)s/@.*//g/L`)
	f.Fuzz(func(t *testing.T, text string) {
		if rules, err := parseSubjectRules(text); err == nil {
			_, _ = rules.user("CN=a,O=b")
		}
		if rules, err := parseKerberosRules([]string{text}, "R"); err == nil {
			_, _ = rules.user([]string{"a", "b"}, "R")
		}
	})
}
