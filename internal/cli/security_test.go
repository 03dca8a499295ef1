package cli

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// A node configured for TLS or SASL without credentials, or with a Java plug-in, fails to start instead of running
// unsecured.
func TestIncompleteSecurityIsRejected(t *testing.T) {
	t.Parallel()
	for name, settings := range map[string][]string{
		"listener.security.protocol.map": {"listeners=SASL_SSL://127.0.0.1:0,CONTROLLER://127.0.0.1:0"},
		"cannot load Java plug-ins": {
			"listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
			"listener.name.plaintext.plain.sasl.server.callback.handler.class=com.example.LdapHandler",
		},
		"EXTERNAL": {
			"listeners=EXTERNAL://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
			"listener.security.protocol.map=EXTERNAL:SSL,CONTROLLER:PLAINTEXT",
		},
		"CONTROLLER": {
			"listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
			"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
		},
		"authorizer": {
			"listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
			"authorizer.class.name=org.apache.ranger.authorization.kafka.authorizer.RangerKafkaAuthorizer",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir := filepath.Join(t.TempDir(), "data")
			args := []string{"serve", "--data-dir", dir, "--set", "http.listen="}
			for _, s := range settings {
				args = append(args, "--set", s)
			}
			var out, errs bytes.Buffer
			if code := Execute(args, strings.NewReader(""), &out, &errs); code == 0 ||
				!strings.Contains(errs.String(), name) {
				t.Errorf("status %d, standard error %q", code, errs.String())
			}
			if _, err := os.Stat(dir); !os.IsNotExist(err) {
				t.Errorf("the data directory: %v", err)
			}
		})
	}
}
