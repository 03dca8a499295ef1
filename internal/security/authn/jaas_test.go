package authn

import (
	"fmt"
	"maps"
	"regexp"
	"strings"
	"testing"
	"unicode/utf8"
)

const (
	plainModule = "org.apache.kafka.common.security.plain.PlainLoginModule required "
	scramModule = "org.apache.kafka.common.security.scram.ScramLoginModule required "
	jaasFile    = `// brokers
KafkaServer {
	` + plainModule + `/* not; "this" */ user_a="x";
	` + scramModule + `username=global password="p";
};
external.KafkaServer { ` + scramModule + `username="own" password='p'; };
Client { org.apache.zookeeper.server.auth.DigestLoginModule required; };`
)

func TestJAASOptions(t *testing.T) {
	modules, err := parseJAAS(plainModule + `a="x;y" b = 'q"' "user_me@example.com"="\101\t\\\"//" user_svc-1=true;`)
	want := map[string]string{"a": "x;y", "b": `q"`, "user_me@example.com": "A\t\\\"//", "user_svc-1": "true"}
	if err != nil || len(modules) != 1 || !maps.Equal(modules[0].options, want) {
		t.Errorf("%q %v", modules, err)
	}
}

func TestJAASErrorsNameTheLineAndNoText(t *testing.T) {
	for text, want := range map[string]string{
		plainModule + `password="secret"`:      "line 1: expected an option, or ;",
		plainModule + "\npassword=\"secret;":   "line 2: expected a closing quote",
		plainModule + `password=secret!;`:      "expected an option",
		plainModule + `password "secret";`:     "expected = after",
		`Module username="a" password=secret;`: "expected required",
	} {
		_, err := parseJAAS(text)
		wantError(t, err, want)
	}
}

func TestLoginModuleIsSelectedBySourceAndMechanism(t *testing.T) {
	l := newLoader(Env{ReadFile: func(string) ([]byte, error) { return []byte(jaasFile), nil }})
	inline := scramModule + `username="inline";`
	for _, c := range []struct {
		source jaasSource
		want   string
	}{
		{jaasSource{file: "f", sections: []string{"internal.KafkaServer", "KafkaServer"}, fallback: inline}, "global"},
		{jaasSource{file: "f", sections: []string{"external.KafkaServer", "KafkaServer"}}, "own"},
		{jaasSource{file: "f", sections: []string{"KafkaServer"}, inline: inline}, "inline"},
		{jaasSource{file: "f", sections: []string{"KafkaClient"}, fallback: inline}, "inline"},
	} {
		if m, err := l.module(c.source, "SCRAM-SHA-512"); err != nil || m.options["username"] != c.want {
			t.Errorf("%v: %v %v, want %s", c.source, m, err, c.want)
		}
	}
	_, err := l.module(jaasSource{inline: `com.example.Ldap required password="secret";`}, "PLAIN")
	wantError(t, err, "cannot load Java plug-ins")
}

// Java expands system properties in a JAAS file. A reference must be expanded or rejected, never become the password.
func TestJAASFileReferenceIsNotALiteralPassword(t *testing.T) {
	env := map[string]string{"KAFKA_OPTS": "-Xmx1g -Dops=a=b -Dnested=${ops} -Dempty", "HOME": "/srv/k"}
	for text, want := range map[string]string{
		"${ops}": "a=b", "${user.home}${/}x${empty}": "/srv/k/x", "${nested}": "${ops}", "${{ops}}": "${{ops}}",
		"$ops${ops": "$ops${ops", "x${secret}": "", "${empty}": "", "x${}": "",
	} {
		module := plainModule + `user_ops="` + text + `";`
		file := "KafkaServer {" + module + "}; Unused {" + plainModule + `a="${undefined}"; };`
		l := newLoader(Env{
			ReadFile: func(string) ([]byte, error) { return []byte(file), nil },
			Getenv:   func(name string) string { return env[name] },
		})
		m, err := l.module(jaasSource{file: "jaas.conf", sections: []string{"KafkaServer"}}, "PLAIN")
		if want == "" {
			wantError(t, err, "option user_ops refers to a system property")
		} else if err != nil || m.options["user_ops"] != want {
			t.Errorf("%s became %q, %v; want %q", text, m.options["user_ops"], err, want)
		}
		if m, err := l.module(jaasSource{inline: module}, "PLAIN"); err != nil || m.options["user_ops"] != text {
			t.Errorf("%s in sasl.jaas.config became %q, %v", text, m.options["user_ops"], err)
		}
	}
}

var jaasError = regexp.MustCompile(`^line \d+: expected [a-z ,;={}]+$`)

func FuzzJAAS(f *testing.F) {
	f.Add(jaasFile)
	f.Add(plainModule + `a="\777\" /*;`)
	f.Fuzz(func(t *testing.T, text string) {
		_, fileErr := parseJAASFile(text)
		_, inlineErr := parseJAAS(text)
		for _, err := range []error{fileErr, inlineErr} {
			if err != nil && !jaasError.MatchString(err.Error()) {
				t.Errorf("the error may quote the input: %v", err)
			}
		}
		quoted := strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(text)
		modules, err := parseJAAS(fmt.Sprintf(`M required v="%s";`, quoted))
		if utf8.ValidString(text) && (err != nil || modules[0].options["v"] != text) {
			t.Errorf("the quoted text was read as %q, %v", modules, err)
		}
	})
}
