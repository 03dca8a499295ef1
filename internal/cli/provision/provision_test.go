package provision

import (
	"crypto/tls"
	"crypto/x509"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/test/harness/pki"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func on(hosts ...string) Placement { return Placement{Hosts: hosts} }

func create(t *testing.T, o Options) (dir string) {
	t.Helper()
	dir = t.TempDir()
	_, err := Create(dir, o, time.Now())
	check(t, err)
	return dir
}

// contents returns the text of each file by its relative path.
func contents(t *testing.T, dir string) map[string]string {
	files := map[string]string{}
	check(t, fs.WalkDir(os.DirFS(dir), ".", func(name string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			files[name], err = readText(filepath.Join(dir, name))
		}
		return err
	}))
	return files
}

func wantSettings(t *testing.T, dir, node string, settings ...string) {
	t.Helper()
	name := filepath.Join(node, SettingsFile)
	c, warnings, err := config.Parse(config.Sources{File: contents(t, dir)[name], FileName: filepath.Join("/copy", name)})
	if err != nil || len(warnings) > 0 {
		t.Fatalf("want valid settings in %s, got %v and %v", node, err, warnings)
	}
	for _, setting := range settings {
		name, want, _ := strings.Cut(setting, "=")
		if got, _ := c.Given(name); got != want {
			t.Errorf("%s has %s=%s, want %s", node, name, got, want)
		}
	}
}

func tempFile(t *testing.T, text []byte) string {
	path := filepath.Join(t.TempDir(), "file.pem")
	check(t, os.WriteFile(path, text, 0o600))
	return path
}

// ownCA returns the options for a node "a" under an intermediate CA, whose certificate edit may change.
func ownCA(t *testing.T, edit func(*x509.Certificate)) Options {
	root := pki.NewCA("root")
	template := pki.Template("issuer")
	template.IsCA, template.BasicConstraintsValid = true, true
	edit(template)
	issuer := root.Sign(template)
	// Some tools keep the key in the file of the certificate.
	both := tempFile(t, append(issuer.PEM(), root.CertificatePEM()...))
	return Options{Placement: on("a"), CACertificate: both, CAKey: both}
}

func TestSecretsArePrivateAndTheNodesGetOnlyTheirOwn(t *testing.T) {
	dir := create(t, Options{Placement: on("a", "b", "c")})
	files := contents(t, dir)
	password := strings.TrimSpace(files[AdminPasswordFile])
	for name, text := range files {
		hasAdminSecret := strings.Contains(text, password) || strings.Contains(text, files[caKeyFile]) ||
			strings.Contains(text, files[loginCAKeyFile])
		if hasAdminSecret && strings.HasPrefix(name, "node-") {
			t.Errorf("%s has the CA's key or the administrator's password, want neither on a node", name)
		}
		info, err := os.Stat(filepath.Join(dir, name))
		check(t, err)
		isSecret := hasAdminSecret || strings.Contains(text, "PRIVATE KEY") || strings.Contains(text, "password=")
		if isSecret && info.Mode() != 0o600 {
			t.Errorf("%s has the mode %v, want 0600", name, info.Mode())
		}
	}
	_, err := Create(dir, Options{Placement: on("a")}, time.Now())
	if err == nil || !maps.Equal(files, contents(t, dir)) {
		t.Errorf("a second run returned %v, want an error and unchanged files", err)
	}
}

func TestVotersAreSpreadOverRacksAndPathsFollowTheFile(t *testing.T) {
	p := Placement{Hosts: []string{"A", "b", "fd00::3", "d", "e:19092"}, Racks: []string{"x", "x", "y", "y", "z"}}
	dir := create(t, Options{Placement: p})
	wantSettings(t, dir, "node-2", "process.roles=broker", "broker.rack=x", "min.insync.replicas=2",
		"default.replication.factor=3", "log.flush.interval.messages=1", "ssl.keystore.location=/copy/node-2/node.pem",
		"controller.quorum.voters=1@a:9093,3@[fd00::3]:9093,5@e:19093")
}

func TestUnusableOptionsAreRejectedAndWriteNothing(t *testing.T) {
	three := []string{"a", "b", "c"}
	wrongKey := ownCA(t, func(*x509.Certificate) {})
	wrongKey.CAKey = tempFile(t, pki.NewCA("other").KeyPEM())
	for want, o := range map[string]Options{
		"--nodes is missing":     {},
		"two nodes":              {Placement: on("a", "b")},
		"as in a:9102":           {Placement: on("a", "a", "a")},
		"cannot use a:9093":      {Placement: on("a", "a:9093", "b")},
		"loopback":               {Placement: on("localhost", "b", "c")},
		"nobody can connect":     {Placement: on("0.0.0.0")},
		`"10.0.0.256" is not`:    {Placement: on("10.0.0.256")},
		`"a;reboot" is not`:      {Placement: on("a;reboot")},
		"must be between":        {Placement: on("a:65535")},
		"one rack for each node": {Placement: Placement{Hosts: three, Racks: []string{"x"}}},
		"cannot use p:9094":      {Placement: Placement{Hosts: three, PublicNames: []string{"p", "p", "p"}}},
		"must be s3://":          {Placement: on("a"), BackupURL: "ftp://x"},
		"--set num.partitons":    {Placement: on("a"), Set: []string{"num.partitons=3"}},
		"known setting; correct": {Placement: on("a"), Set: []string{"nonsense=3"}},
		"use at most 3":          {Placement: on(three...), Set: []string{"min.insync.replicas=4"}},
		"use at most 1":          {Placement: on("a"), Set: []string{"default.replication.factor=3"}},
		"is more than default":   {Placement: on("a", "b", "c", "d"), Set: []string{"min.insync.replicas=4"}},
		"as in a:9122":           {Placement: on("a", "a:9102", "a:9112", "a")},
		"its own value":          {Placement: on("a"), Set: []string{"node.id=3"}},
		"needs --ca-cert":        {Placement: on("a"), CAKey: "ca.key"},
		"is not the key":         wrongKey,
		"a CA's certificate":     ownCA(t, func(c *x509.Certificate) { c.IsCA = false }),
		"expired":                ownCA(t, func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) }),
		"not permitted":          ownCA(t, func(c *x509.Certificate) { c.PermittedDNSDomains = []string{"example.com"} }),
	} {
		dir := t.TempDir()
		_, err := Create(dir, o, time.Now())
		if files := contents(t, dir); err == nil || !strings.Contains(err.Error(), want) || len(files) > 0 {
			t.Errorf("got %v and %d files, want an error with %q and no files", err, len(files), want)
		}
	}
}

func TestAnAddedNodeHasTheEditedSettingsOfTheFirst(t *testing.T) {
	dir := create(t, Options{Placement: on("a", "b", "c")})
	const first = "node-1/" + SettingsFile
	edited := strings.Replace(contents(t, dir)[first], ",CONTROLLER://", ",\\\n  CONTROLLER://", 1) + "num.partitions=7"
	check(t, os.WriteFile(filepath.Join(dir, first), []byte(edited), 0o600))
	_, err := Add(dir, on("d"), "", time.Now())
	check(t, err)
	wantSettings(t, dir, "node-4", "node.id=4", "process.roles=broker", "listeners=SASL_SSL://:9092,BROKERS://:9095", "num.partitions=7")
	if _, err := Add(dir, on("d"), "", time.Now()); err == nil {
		t.Error("the same host was added twice, want an error")
	}
}

func TestARenewalChangesOnlyTheCertificate(t *testing.T) {
	dir := create(t, Options{Placement: Placement{Hosts: []string{"10.0.0.1"}, PublicNames: []string{"example.com"}}})
	before := contents(t, dir)
	afterExpiry := time.Now().AddDate(3, 0, 0)
	_, err := Renew(dir, "", afterExpiry)
	check(t, err)
	after := contents(t, dir)

	const store = "node-1/" + KeyStoreFile
	withOldKey, err := tls.X509KeyPair([]byte(after[store]), []byte(before[store]))
	check(t, err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(before[CAFile]))
	for _, host := range []string{"10.0.0.1", "example.com"} {
		_, err := withOldKey.Leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: host, CurrentTime: afterExpiry})
		check(t, err)
	}
	after[store], after[BrowserCAFile] = before[store], before[BrowserCAFile]
	if !maps.Equal(before, after) {
		t.Error("want all other files unchanged")
	}
}

func TestTheKeyOfAUsersCAIsNotCopied(t *testing.T) {
	o := ownCA(t, func(*x509.Certificate) {})
	dir := create(t, o)
	for name, text := range contents(t, dir) {
		isGenerated := slices.Contains([]string{KeyStoreFile, loginFile, loginCAKeyFile}, filepath.Base(name))
		if !isGenerated && strings.Contains(text, "PRIVATE KEY") {
			t.Errorf("%s has a key, want only those of the nodes and their logins", name)
		}
	}
	if _, err := Renew(dir, "", time.Now()); err == nil || !strings.Contains(err.Error(), "--ca-key") {
		t.Errorf("a renewal without the key returned %v, want a request for --ca-key", err)
	}
	result, err := Renew(dir, o.CAKey, time.Now())
	check(t, err)
	if result.Expires.After(time.Now().AddDate(1, 0, 0)) || len(result.Warnings) != 1 {
		t.Errorf("got %+v, want an expiry with the CA in one year, and a warning", result)
	}
}

func TestAFailedWriteRemovesOnlyItsOwnFiles(t *testing.T) {
	dir := t.TempDir()
	check(t, createAll(dir, []file{{"key", "old", secret}}))
	err := createAll(dir, []file{{"node-1/key", "new", secret}, {"key", "new", secret}})
	entries, _ := os.ReadDir(dir)
	if err == nil || len(entries) != 1 || contents(t, dir)["key"] != "old" {
		t.Errorf("got %v and %v, want an error and only the old key", err, entries)
	}
}

func TestABackupDirectoryGetsAWarningThatItMustBeShared(t *testing.T) {
	result, err := Create(t.TempDir(), Options{Placement: on("a", "b", "c"), BackupURL: "file:///backup"}, time.Now())
	check(t, err)
	if got := strings.Join(result.Warnings, "; "); !strings.Contains(got, "/backup must exist") {
		t.Errorf("got the warnings %q, want one about the directory", got)
	}
}

func TestInstallScriptRejectsTheMachineOfAnotherNode(t *testing.T) {
	dir := create(t, Options{Placement: on("node1", "node2", "node3", "10.0.0.4")})
	// This ssh only shows that the script has accepted the host.
	tools := t.TempDir()
	check(t, os.WriteFile(filepath.Join(tools, "ssh"), []byte("#!/bin/sh\necho connecting >&2\nexit 1\n"), 0o755))
	for host, want := range map[string]string{
		"node2": "connecting", "ann@node2": "connecting", "an-alias": "connecting",
		"node3": "node 2 belongs on node2", "ann@Node1": "node 2 belongs on node2", "10.0.0.4": "node 2 belongs on node2",
	} {
		script := exec.CommandContext(t.Context(), "sh", filepath.Join(dir, "node-2", InstallFile), host)
		script.Env = append(os.Environ(), "PATH="+tools+":"+os.Getenv("PATH"))
		if out, _ := script.CombinedOutput(); !strings.Contains(string(out), want) {
			t.Errorf("install.sh %s has printed %q, want %q", host, out, want)
		}
	}
}

func TestEachNodeServesTheSchemaRegistryUnlessItIsTurnedOff(t *testing.T) {
	for set, want := range map[string][2]string{"num.partitions=1": {":8081", ":18081"}, "schema.registry.listen=": {"", ""}} {
		dir := create(t, Options{Placement: on("a", "b", "c"), Set: []string{set}})
		_, err := Add(dir, on("d:19092"), "", time.Now())
		check(t, err)
		wantSettings(t, dir, "node-1", "schema.registry.listen="+want[0])
		wantSettings(t, dir, "node-4", "schema.registry.listen="+want[1])
	}
}
