package authn

import (
	"strings"
	"testing"
)

// Java expands system properties in a JAAS file. A reference must be expanded or rejected, never become the password.
func TestJAASFileReferenceIsNotALiteralPassword(t *testing.T) {
	l := newLoader(Env{
		ReadFile: func(string) ([]byte, error) {
			return []byte(`KafkaServer { org.apache.kafka.common.security.plain.PlainLoginModule required
				user_ops="${ops.password}"; };`), nil
		},
		Getenv: func(string) string { return "-Dops.password=real-secret" },
	})
	m, err := l.module(jaasSource{file: "jaas.conf", sections: []string{"KafkaServer"}}, "PLAIN")
	if err == nil && strings.Contains(m.options["user_ops"], "${") {
		t.Errorf("the password of ops is %q", m.options["user_ops"])
	}
}
