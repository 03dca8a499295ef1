package config

import (
	"io/fs"
	"strings"
	"testing"
	"testing/fstest"
)

func parseWithProviders(settings ...string) (*Broker, []Warning, error) {
	files := fstest.MapFS{
		"etc/node.properties": {Data: []byte("rack=old\nrack=east")},
		"etc/secrets/id":      {Data: []byte("7\n")},
		"etcetera/other":      {Data: []byte("rack=west")},
	}
	return Parse(Sources{
		Set: settings,
		Env: []string{"APP_ZONE=b", "APP_NESTED=${env:APP_ZONE}", "HOME=h"},
		File: `config.providers=env,file,dir
			config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider
			config.providers.env.param.allowlist.pattern=APP_.*
			config.providers.file.class=org.apache.kafka.common.config.provider.FileConfigProvider
			config.providers.file.param.allowed.paths=/etc
			config.providers.dir.class=org.apache.kafka.common.config.provider.DirectoryConfigProvider`,
		ReadFile: func(name string) ([]byte, error) { return fs.ReadFile(files, name[1:]) },
	})
}

func TestConfigProvidersResolveReferences(t *testing.T) {
	t.Parallel()
	b, warnings, err := parseWithProviders("broker.rack=${file:/etc/node.properties:rack}-${env:APP_ZONE}",
		"node.id=${dir:/etc/secrets:id}", "http.listen=${env:APP_NESTED}${plain}")
	if err != nil || len(warnings) > 0 {
		t.Fatal(warnings, err)
	}
	if rack, id := b.String(BrokerRack), b.Int(NodeID); rack != "east-b" || id != 7 {
		t.Errorf("rack %q, node %d; want east-b, 7", rack, id)
	}
	if got := b.String(HTTPListen); got != "${env:APP_ZONE}${plain}" {
		t.Errorf("substituted or plain text was expanded: %q", got)
	}
}

func TestUnresolvedReferenceIsAnError(t *testing.T) {
	t.Parallel()
	for setting, want := range map[string]string{
		"broker.rack=${env:APP_MISSING}":                     "APP_MISSING is not set",
		"broker.rack=${env:HOME}":                            "allowlist.pattern",
		"broker.rack=${vault:a:b}":                           "not declared",
		"broker.rack=${file:/etc/node.properties:zone}":      "no property zone",
		"broker.rack=${file:/etc/missing:rack}":              "does not exist",
		"broker.rack=${file:/etc/../etcetera/other:rack}":    "outside allowed.paths",
		"broker.rack=${dir:/etc/secrets:../node.properties}": "not the name of a file",
		"config.providers.env.class=com.example.Vault":       "not supported",
	} {
		if _, _, err := parseWithProviders(setting); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want an error with %q", setting, err, want)
		}
	}
}
