package provision

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/cli/properties"
)

// verify checks the certificate in a key store against a trust store, for a host.
func verify(t *testing.T, store, trusted, host string) error {
	t.Helper()
	pair, err := tls.X509KeyPair([]byte(store), []byte(store))
	check(t, err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(trusted))
	_, err = pair.Leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: host})
	return err
}

// rotateAll returns the directory's files before a rotation and after each step. Each step is done as by a new process.
func rotateAll(t *testing.T, dir, caKey string, replaceCA bool) (states []map[string]string) {
	t.Helper()
	states = append(states, contents(t, dir))
	for {
		r, err := OpenRotation(dir, caKey, replaceCA, time.Now())
		check(t, err)
		if r.Step == DistrustOldKeys {
			check(t, r.Finish())
			return states
		}
		// A process that is killed just before it saves its progress repeats the step.
		check(t, r.Save())
		check(t, r.WriteNextStep(time.Now()))
		r.Step--
		check(t, r.Save())
		r, err = OpenRotation(dir, caKey, replaceCA, time.Now())
		check(t, err)
		check(t, r.WriteNextStep(time.Now()))
		states = append(states, contents(t, dir))
	}
}

func TestNodesInNeighbouringStepsTrustEachOtherAndNoOldKeyAtTheEnd(t *testing.T) {
	own := ownCA(t, func(*x509.Certificate) {})
	for name, next := range map[string]Options{"a generated CA": {}, "the user's CA": own} {
		t.Run(name, func(t *testing.T) {
			dir := create(t, Options{Placement: on("a", "b", "c")})
			_, err := PrepareCA(dir, next.CACertificate, time.Now())
			check(t, err)
			states := rotateAll(t, dir, next.CAKey, true)
			for store, trusted := range map[string]string{loginFile: loginCAFile, KeyStoreFile: CAFile} {
				of := func(presenting, verifying int) error {
					return verify(t, states[presenting]["node-1/"+store], states[verifying]["node-2/"+trusted], "a")
				}
				for step := 1; step <= 3; step++ {
					if newer, older := of(step, step-1), of(step-1, step); newer != nil || older != nil {
						t.Errorf("%s of the steps %d and %d gives %v and %v, want both accepted", store, step, step-1, newer, older)
					}
				}
				if of(0, 3) == nil {
					t.Errorf("the first %s is still trusted at the end, want it rejected", store)
				}
			}
			// `stele apply` may give this file to the clients at any step.
			check(t, verify(t, states[1]["node-1/"+KeyStoreFile], states[2][CAFile], "a"))
			last := contents(t, dir)
			for name, text := range states[0] {
				isSecret := strings.Contains(text, "PRIVATE KEY") || name == AdminPasswordFile
				if isSecret && last[name] == text {
					t.Errorf("%s is unchanged, want every secret replaced", name)
				}
			}
			_, err = Add(dir, on("d"), next.CAKey, time.Now())
			check(t, err)
			check(t, verify(t, contents(t, dir)["node-4/"+loginFile], last["node-1/"+loginCAFile], "d"))
		})
	}
}

func TestTheNewCAIsNotUsedWhileAClientFileLacksIt(t *testing.T) {
	dir := create(t, Options{Placement: on("a")})
	check(t, properties.WritePrivate(filepath.Join(dir, "clients", "shop", CAFile), contents(t, dir)[CAFile]))
	_, err := PrepareCA(dir, "", time.Now())
	check(t, err)
	if _, err := OpenRotation(dir, "", true, time.Now()); err == nil || !strings.Contains(err.Error(), "lacks the new CA") {
		t.Errorf("got %v, want an error about the files of shop", err)
	}
}

func TestARotationMovesTheFirstReleaseToCertificatesInThreeSteps(t *testing.T) {
	dir := create(t, Options{Placement: on("a")})
	settings, err := readText("testdata/0.1.0.properties")
	check(t, err)
	check(t, os.WriteFile(filepath.Join(dir, "node-1", SettingsFile), []byte(settings), 0o600))
	for _, name := range []string{loginCAFile, loginCAKeyFile, BrowserCAFile, "node-1/" + loginFile, "node-1/" + loginCAFile} {
		check(t, os.Remove(filepath.Join(dir, name)))
	}
	_, err = Add(dir, on("b", "c"), "", time.Now())
	check(t, err)
	wantSettings(t, dir, "node-2", "listeners=SASL_SSL://:9092", "inter.broker.listener.name=SASL_SSL")

	states := rotateAll(t, dir, "", false)
	for step, want := range []struct {
		listener    string
		hasPassword bool
	}{{"SASL_SSL", true}, {"SASL_SSL", true}, {"BROKERS", true}, {"BROKERS", false}} {
		text := states[step]["node-1/"+SettingsFile]
		hasPassword := strings.Contains(text, `"node"`) || strings.Contains(text, "name=node") || strings.Contains(text, "User:node")
		if got := valuesOf(text)["inter.broker.listener.name"]; got != want.listener || hasPassword != want.hasPassword {
			t.Errorf("after step %d, the settings are:\n%s\nwant %+v", step, text, want)
		}
	}
	wantSettings(t, dir, "node-1", "listeners=SASL_SSL://:9092,CONTROLLER://:9093,BROKERS://:9095",
		"advertised.listeners=SASL_SSL://a:9092,BROKERS://a:9095", "super.users=User:admin;User:CN=stele-node")
}

func TestABrowserTrustsTheKeyOfTheCAOnlyForTheNodes(t *testing.T) {
	dir := create(t, Options{Placement: on("a", "10.0.0.2", "fd00::3")})
	_, err := Add(dir, on("d.example.com"), "", time.Now())
	check(t, err)
	files := contents(t, dir)
	for node, host := range map[string]string{"node-1": "a", "node-2": "10.0.0.2", "node-3": "fd00::3", "node-4": "d.example.com"} {
		check(t, verify(t, files[node+"/"+KeyStoreFile], files[BrowserCAFile], host))
	}
	stolen, err := loadAuthority(filepath.Join(dir, CAFile), filepath.Join(dir, caKeyFile))
	check(t, err)
	for _, site := range []string{"bank.example.com", "10.0.0.9", "fd00::9"} {
		forged, err := stolen.KeyStore(stolen.key, "forged", []string{site}, time.Now(), time.Now().Add(time.Hour))
		check(t, err)
		if verify(t, forged, files[BrowserCAFile], site) == nil {
			t.Errorf("a browser accepts a certificate for %s, want it rejected", site)
		}
	}
}

func TestARotationThatBeganWithTheKeyOfAUsersCADoesNotGoOnWithout(t *testing.T) {
	o := ownCA(t, func(*x509.Certificate) {})
	dir := create(t, o)
	r, err := OpenRotation(dir, o.CAKey, false, time.Now())
	check(t, err)
	check(t, r.WriteNextStep(time.Now()))
	if _, err := OpenRotation(dir, "", false, time.Now()); err == nil || !strings.Contains(err.Error(), "--ca-key") {
		t.Errorf("got %v, want a request for --ca-key", err)
	}
}

func TestARenewalGivesTheLoginOfANodeItsNewAddresses(t *testing.T) {
	dir := create(t, Options{Placement: on("a")})
	const settings = "node-1/" + SettingsFile
	edited := strings.NewReplacer("BROKERS://a:", "BROKERS://private:", "1@a:", "1@voter:").Replace(contents(t, dir)[settings])
	check(t, os.WriteFile(filepath.Join(dir, settings), []byte(edited), 0o600))
	_, err := Renew(dir, "", time.Now())
	check(t, err)
	files := contents(t, dir)
	for _, host := range []string{"a", "private", "voter"} {
		check(t, verify(t, files["node-1/"+loginFile], files[loginCAFile], host))
	}
}

func TestAllNodesGiveAnEmptyClusterTheSameCredentials(t *testing.T) {
	for step, files := range rotateAll(t, create(t, Options{Placement: on("a", "b", "c")}), "", false) {
		credentials := func(node string) string { return valuesOf(files[node+"/"+SettingsFile])["initial.scram.credentials"] }
		if first, second := credentials("node-1"), credentials("node-2"); first == "" || first != second {
			t.Errorf("after step %d, two nodes have the credentials %s and %s, want the same", step, first, second)
		}
	}
}
