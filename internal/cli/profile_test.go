package cli

import (
	"bytes"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/cli/properties"
)

// runBare runs a command without --bootstrap-server.
func runBare(stdin string, args ...string) result {
	var out, errs bytes.Buffer
	status := Execute(args, strings.NewReader(stdin), &out, &errs)
	return result{status, out.String(), errs.String()}
}

func TestProfilesSelectAClusterAndHideSecrets(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("STELE_CONFIG_DIR", dir)
	must := func(stdin string, args ...string) string {
		t.Helper()
		r := runBare(stdin, args...)
		if r.status != 0 {
			t.Fatalf("%v: %+v", args, r)
		}
		return r.out + r.err
	}
	// The output contains random directory names and ports, so the secrets share a prefix that those cannot contain.
	const prefix, nowhere = "hush!", "127.0.0.1:1"
	const secret = prefix + `"cr\et`
	printed := must("", "profile", "create", "local", "-b", sharedNode(t)) +
		must(secret+"\n", "profile", "create", "far", "-b", nowhere, "--tls", "--user", "ann",
			"--set", "ssl.key.password="+prefix)
	if info, err := os.Stat(filepath.Join(dir, "profiles", "far.properties")); err != nil || info.Mode() != 0o600 {
		t.Errorf("%v %v", info, err)
	}
	printed += must("", "profile", "use", "local") + must("", "profile", "list") + must("", "profile", "show", "far") +
		must("", "profile", "list", "-o", "json")
	if strings.Contains(printed, prefix) || !strings.Contains(printed, "SASL_SSL") || !strings.Contains(printed, "ann") {
		t.Error(printed)
	}

	list := []string{"topic", "list"}
	must("", list...)
	check(t, runBare("", "topic", "list", "-b", nowhere), 1, list, nowhere)
	t.Setenv("STELE_PROFILE", "far")
	check(t, runBare("", list...), 1, list, nowhere)
	must("", "topic", "list", "--profile", "local")
	if _, warnings, _ := config.Parse(config.Sources{DataDir: dir, Env: os.Environ()}); len(warnings) > 0 {
		t.Errorf("a node takes the variables for settings: %v", warnings)
	}
	t.Setenv("STELE_PROFILE", "")

	for _, c := range []struct {
		status     int
		args, want string
	}{
		{1, "profile create local", "--replace"},
		{2, "profile create ../x", "letters"},
		{2, "profile create x --ca missing.pem", "missing.pem"},
		{2, "profile create x --user ann", "empty"},
		{2, "profile use x", "no profile"},
		{2, "topic list --profile ../profiles/local", "no profile"},
		{2, "topic list --profile local --command-config x", "cannot be combined"},
	} {
		check(t, runBare("", strings.Fields(c.args)...), c.status, strings.Fields(c.args), c.want)
	}
	must("", "profile", "delete", "--yes", "local")
	check(t, runBare("", "profile", "show"), 2, nil, "no profile is in use")
}

func TestFormattedPropertiesAreReadBackUnchanged(t *testing.T) {
	t.Parallel()
	want := map[string]string{"a b=:": " x\\y\r\n\té😀=#", "#c": "", "d": `ends with \`}
	path := filepath.Join(t.TempDir(), "p")
	if err := properties.WritePrivate(path, properties.Format(want)); err != nil {
		t.Fatal(err)
	}
	if got, err := command.ReadProperties(path); err != nil || !maps.Equal(got, want) {
		t.Errorf("%q %v", got, err)
	}
}
