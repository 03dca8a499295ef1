package provision

import (
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/cli/properties"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Step is a state of the nodes' files during a Rotation. Nodes in neighbouring steps can connect to each other, so all nodes must
// run with the files of one step before the next step is written.
type Step int

// The steps of a Rotation, in their order.
const (
	NotStarted Step = iota
	TrustNewKeys
	UseNewKeys
	DistrustOldKeys
)

func (s Step) String() string {
	return [...]string{"not started", "trust the new keys", "use the new keys", "stop trusting the old keys"}[s]
}

// These files exist only for a while. The last two have the CA that clients are to trust next.
const (
	rotationFile  = "rotation.json"
	nextCAFile    = "next-ca.pem"
	nextCAKeyFile = "next-ca.key"
)

// Rotation replaces the nodes' keys, the CA of their logins, and the administrator's password in a cluster directory (P22). It
// also moves the nodes of release 0.1.0 from a password to certificates. Its state is saved, so it can continue in another process.
type Rotation struct {
	// Step is the latest step whose files have been written.
	Step Step `json:"step"`
	// AdminPassword is the new password of AdminUser.
	AdminPassword string `json:"adminPassword"`
	// FromPassword is set if the nodes have logged in as NodeUser before.
	FromPassword bool `json:"fromPassword"`
	// ReplacesCA is set if the CA of PrepareCA replaces the one that clients trust.
	ReplacesCA bool `json:"replacesCA"`
	// KeepsServerKeys is set if the keys with which the nodes serve clients stay, because somebody else signs their certificates.
	KeepsServerKeys bool `json:"keepsServerKeys"`
	// The CAs in PEM format. NextCA and NextCAKey are empty unless ReplacesCA is set, and NextCAKey also for a user's CA.
	OldLoginCA string `json:"oldLoginCA"`
	LoginCA    string `json:"loginCA"`
	LoginCAKey string `json:"loginCAKey"`
	NextCA     string `json:"nextCA"`
	NextCAKey  string `json:"nextCAKey"`

	*directory `json:"-"` // its ca signs the new certificates, and is nil once they are written
}

// OpenRotation returns the unfinished rotation of a directory, or else plans a new one. It writes nothing. caKey names the key of
// a user's CA, or is empty; with replaceCA, that is the next CA.
func OpenRotation(dir, caKey string, replaceCA bool, now time.Time) (*Rotation, error) {
	d, err := readDirectory(dir)
	if err != nil {
		return nil, err
	}
	r := &Rotation{directory: d}
	saved, err := os.ReadFile(d.path(rotationFile))
	if errors.Is(err, fs.ErrNotExist) {
		return r, r.plan(caKey, replaceCA, now)
	}
	if err == nil {
		err = json.Unmarshal(saved, r)
	}
	if err != nil || r.Step < NotStarted || r.Step > DistrustOldKeys {
		return nil, errors.Join(fmt.Errorf("%s is damaged; restore it from a copy of the directory", d.path(rotationFile)), err)
	}
	if replaceCA && !r.ReplacesCA {
		return nil, OptionError{errors.New("an unfinished rotation keeps the present CA; first finish it without --use-new-ca")}
	}
	if r.Step < UseNewKeys {
		return r, r.loadSigner(caKey)
	}
	return r, nil
}

// loadSigner sets r.ca. It is the only reader of caKey, which may be a pipe.
func (r *Rotation) loadSigner(caKey string) (err error) {
	switch {
	case !r.ReplacesCA:
		err = r.loadCA(caKey)
	case r.has(nextCAKeyFile):
		r.ca, err = loadAuthority(r.path(nextCAFile), r.path(nextCAKeyFile))
	default:
		r.ca, err = loadAuthority(r.path(nextCAFile), caKey)
	}
	if err == nil && r.ca.key == nil && !r.KeepsServerKeys {
		return OptionError{errors.New("the nodes' new certificates need the key of your CA; pass it in --ca-key")}
	}
	return err
}

func (r *Rotation) plan(caKey string, replaceCA bool, now time.Time) (err error) {
	r.AdminPassword, r.FromPassword, r.ReplacesCA = rand.Text(), r.nodes[0].hasNoBrokersListener, replaceCA
	if r.FromPassword {
		withListener := slices.Clone(r.nodes)
		for i := range withListener {
			withListener[i].hasNoBrokersListener = false
		}
		err = checkNodes(withListener)
	} else {
		r.OldLoginCA, err = readText(r.path(loginCAFile))
	}
	if err != nil {
		return err
	}
	_, files, err := newAuthorityFiles("Stele nodes "+r.ClusterID(), loginCAFile, loginCAKeyFile, now)
	if err != nil {
		return err
	}
	r.LoginCA, r.LoginCAKey = files[0].text, files[1].text
	if replaceCA {
		return r.planNextCA(caKey)
	}
	r.KeepsServerKeys = caKey == "" && !r.has(caKeyFile)
	return r.loadSigner(caKey)
}

func (r *Rotation) planNextCA(caKey string) (err error) {
	if !r.has(nextCAFile) {
		return OptionError{errors.New("there is no new CA yet; run `stele init rotate --new-ca`, and hand out the client files first")}
	}
	if err := r.loadSigner(caKey); err != nil {
		return err
	}
	r.NextCA = r.ca.Certificates()
	if r.has(nextCAKeyFile) {
		r.NextCAKey, err = readText(r.path(nextCAKeyFile))
		if err != nil {
			return err
		}
	}
	clientsDir := r.path("clients")
	if r.site.Other != "" && !r.has(ClusterFile) {
		clientsDir = filepath.Join(r.site.Other, "clients") // a standby's directory has none
	}
	clients, _ := os.ReadDir(clientsDir) // the user may keep them elsewhere
	for _, client := range clients {
		path := filepath.Join(clientsDir, client.Name(), CAFile)
		if trusted, err := readText(path); err == nil && !strings.Contains(trusted, r.NextCA) {
			return fmt.Errorf("%s lacks the new CA, so that client would reject the nodes; run `stele apply` with %s and hand out the "+
				"files, or delete the directory if its user is gone", path, r.path(AdminFile))
		}
	}
	return nil
}

// ClusterID returns the ID of the directory's cluster.
func (d *directory) ClusterID() string { return valuesOf(d.firstSettings)["cluster.id"] }

// OtherSite returns the directory of the other cluster of a pair, or "".
func (d *directory) OtherSite() string { return d.site.Other }

// Nodes returns the directory's nodes in the order of their IDs.
func (d *directory) Nodes() []Node { return d.nodes }

// IsInEffect reports whether a node runs with the files of r.Step. login is from the node's status.
func (r *Rotation) IsInEffect(login *extension.NodeLogin) bool {
	certificates := pemBlocks([]byte(r.LoginCA), "CERTIFICATE")
	if login == nil || len(certificates) == 0 {
		return false
	}
	ca, err := x509.ParseCertificate(certificates[0])
	if err != nil {
		return false
	}
	trustsNew := slices.Contains(login.Trusted, ca.Subject.String())
	usesNew := trustsNew && login.Issuer == ca.Subject.String()
	hasOnlyNew := usesNew && len(login.Trusted) == 1 && !(r.FromPassword && login.HasPassword)
	return map[Step]bool{TrustNewKeys: trustsNew, UseNewKeys: usesNew, DistrustOldKeys: hasOnlyNew}[r.Step]
}

// Save stores the rotation, with its new secrets, in the directory.
func (r *Rotation) Save() error {
	text, _ := json.Marshal(r) // cannot fail for this type
	return properties.WritePrivate(r.path(rotationFile), string(text))
}

// WriteNextStep writes the files of the step after r.Step, and saves the rotation. It may be repeated after an error. Before the
// first step, the cluster must accept AdminPassword.
func (r *Rotation) WriteNextStep(now time.Time) error {
	write := [...]func(time.Time) error{r.trustNewKeys, r.useNewKeys, r.distrustOldKeys}[r.Step]
	if err := write(now); err != nil {
		return err
	}
	r.Step++
	return r.Save()
}

// Finish removes the rotation's state, after the last step is in effect.
func (r *Rotation) Finish() error {
	if r.ReplacesCA {
		if err := errors.Join(os.RemoveAll(r.path(nextCAFile)), os.RemoveAll(r.path(nextCAKeyFile))); err != nil {
			return err
		}
	}
	return os.Remove(r.path(rotationFile))
}

func (r *Rotation) trustNewKeys(now time.Time) error {
	changed := map[string]string{
		r.path(loginCAFile): r.LoginCA, r.path(loginCAKeyFile): r.LoginCAKey, r.path(AdminPasswordFile): r.AdminPassword + "\n",
	}
	r.editAdminFile(changed, "sasl.jaas.config", properties.JAASConfig(Mechanism, AdminUser, r.AdminPassword))
	r.giveEachNode(changed, loginCAFile, r.LoginCA+r.OldLoginCA)
	admin := firstUserEntry(AdminUser, r.AdminPassword)
	err := r.editEachNode(changed, func(n Node, settings string) string {
		settings = withFirstUser(settings, AdminUser, admin)
		if !n.hasNoBrokersListener {
			return settings
		}
		values := valuesOf(settings)
		listener, advertised := n.brokersEntries()
		return acceptingCertificates(withSettings(settings, map[string]string{
			"listeners": values["listeners"] + listener, "advertised.listeners": values["advertised.listeners"] + advertised,
		}))
	})
	if err := errors.Join(err, replaceAll(changed)); err != nil {
		return err
	}
	for _, n := range r.nodes {
		// The script of an earlier release may not know all files.
		if err := os.WriteFile(r.path(n.Dir(), InstallFile), []byte(installScript), executable); err != nil {
			return err
		}
	}
	if r.FromPassword {
		return r.writeLogins(now) // the new listener cannot start without them
	}
	return nil
}

func (r *Rotation) writeLogins(now time.Time) error {
	changed := map[string]string{}
	if err := r.addLogins(changed, false, now); err != nil {
		return err
	}
	return replaceAll(changed)
}

// addLogins adds a new loginFile for each node to changed, or only for the nodes whose address the user has edited.
func (d *directory) addLogins(changed map[string]string, onlyIfEdited bool, now time.Time) error {
	for _, n := range d.nodes {
		path := d.path(n.Dir(), loginFile)
		text, err := os.ReadFile(path)
		_, hosts, _ := parseKeyStore(text) // a running node rejects a certificate that drops a name
		isCovered := !slices.ContainsFunc(n.loginHosts(), func(host string) bool { return !slices.Contains(hosts, host) })
		if onlyIfEdited && (err != nil || isCovered) {
			continue
		}
		ca, err := loadAuthority(d.path(loginCAFile), d.path(loginCAKeyFile))
		if err != nil {
			return err
		}
		if changed[path], err = ca.loginStore(slices.Concat(hosts, n.loginHosts()), now); err != nil {
			return err
		}
	}
	return nil
}

func (r *Rotation) useNewKeys(now time.Time) error {
	if r.ReplacesCA {
		if err := r.signWithNextCA(); err != nil {
			return err
		}
	}
	if err := r.writeLogins(now); err != nil {
		return err
	}
	changed := map[string]string{}
	if err := r.editEachNode(changed, func(_ Node, settings string) string { return presentingCertificates(settings) }); err != nil {
		return err
	}
	if r.KeepsServerKeys {
		return replaceAll(changed)
	}
	for _, n := range r.nodes {
		key, err := NewKey()
		if err != nil {
			return err
		}
		store, err := r.ca.KeyStore(key, n.commonName(), certifiedHosts(r.dir, []Node{n}), now, now.Add(nodeValidity))
		if err != nil {
			return err
		}
		changed[r.path(n.Dir(), KeyStoreFile)] = store
	}
	return errors.Join(r.limitForBrowsers(changed, r.nodes), replaceAll(changed))
}

// signWithNextCA puts the next CA first in the directory's CAFile. The old CA stays, because `stele apply` gives that file to
// the clients, and some nodes still have a certificate of the old CA.
func (r *Rotation) signWithNextCA() error {
	trusted, err := readText(r.path(CAFile))
	if err != nil {
		return err
	}
	changed := map[string]string{r.path(CAFile): r.NextCA + strings.Replace(trusted, r.NextCA, "", 1)}
	if r.NextCAKey != "" {
		changed[r.path(caKeyFile)] = r.NextCAKey
		return replaceAll(changed)
	}
	return errors.Join(replaceAll(changed), os.RemoveAll(r.path(caKeyFile)), os.RemoveAll(r.path(BrowserCAFile)))
}

func (r *Rotation) distrustOldKeys(time.Time) error {
	changed := map[string]string{}
	r.giveEachNode(changed, loginCAFile, r.LoginCA)
	if r.ReplacesCA {
		r.trust(changed, r.NextCA)
	}
	if r.FromPassword {
		if err := r.editEachNode(changed, func(_ Node, settings string) string { return withoutNodePassword(settings) }); err != nil {
			return err
		}
	}
	return replaceAll(changed)
}

// PrepareCA adds a second CA to those that the clients and nodes of a directory, and of its other site, trust.
// The CA is generated, unless certificateFile
// names a user's CA. It signs nothing before a Rotation with ReplacesCA. Clients may already have the CA of an earlier call, so
// that CA is kept, and isNew is false.
func PrepareCA(dir, certificateFile string, now time.Time) (isNew bool, _ error) {
	d, err := openDirectory(dir, "")
	if err != nil {
		return false, err
	}
	other, err := d.otherSite()
	if err != nil {
		return false, err
	}
	if other != nil && other.has(nextCAFile) && !d.has(nextCAFile) {
		d, other = other, d // the call was interrupted, or only one site has used the new CA
	}
	if other != nil && !d.ca.chain[0].Equal(other.ca.chain[0]) {
		return false, fmt.Errorf("only one site uses the CA of the last --new-ca; first run `stele init rotate --use-new-ca --dir %s`", d.dir)
	}
	isNew = !d.has(nextCAFile)
	if err := d.prepareCA(certificateFile, isNew, now); err != nil || other == nil {
		return isNew, err
	}
	copies := map[string]string{}
	for _, name := range []string{nextCAFile, nextCAKeyFile} {
		if text, err := readText(d.path(name)); err == nil { // a user's CA has no key here
			copies[other.path(name)] = text
		}
	}
	if err := replaceAll(copies); err != nil {
		return false, err
	}
	return isNew, other.prepareCA("", false, now)
}

func (d *directory) prepareCA(certificateFile string, isNew bool, now time.Time) error {
	if isNew {
		_, files, err := Options{CACertificate: certificateFile}.authority(d.ClusterID(), now)
		if err != nil {
			return err
		}
		for i := range files {
			files[i].name = "next-" + files[i].name
		}
		if err := createAll(d.dir, files); err != nil {
			return err
		}
	} else if certificateFile != "" {
		return fmt.Errorf("there is already a new CA; to take another one, delete %s and %s", d.path(nextCAFile), nextCAKeyFile)
	}
	next, err := readText(d.path(nextCAFile))
	if err != nil {
		return err
	}
	changed := map[string]string{}
	d.trust(changed, strings.Replace(d.ca.Certificates(), next, "", 1)+next)
	return replaceAll(changed)
}

// trust adds the files to changed with which the administrator and the nodes trust some CAs.
func (d *directory) trust(changed map[string]string, certificates string) {
	changed[d.path(CAFile)] = certificates
	d.giveEachNode(changed, CAFile, certificates)
	d.editAdminFile(changed, "ssl.truststore.certificates", certificates)
}

func (d *directory) giveEachNode(changed map[string]string, name, text string) {
	for _, n := range d.nodes {
		changed[d.path(n.Dir(), name)] = text
	}
}

// editEachNode adds the edited settings of all nodes to changed. After an error, it has added none.
func (d *directory) editEachNode(changed map[string]string, edit func(n Node, settings string) string) error {
	edited := map[string]string{}
	for _, n := range d.nodes {
		path := d.path(n.Dir(), SettingsFile)
		settings, err := readText(path)
		if err != nil {
			return err
		}
		edited[path] = edit(n, settings)
	}
	maps.Copy(changed, edited)
	return nil
}

// editAdminFile adds AdminFile with another value of a setting to changed. If the user keeps that file elsewhere, it begins a new one.
func (d *directory) editAdminFile(changed map[string]string, setting, value string) {
	text, err := readText(d.path(AdminFile))
	if err != nil {
		// A missing file shows when the command logs in with the result.
		password, _ := readText(d.path(AdminPasswordFile))
		trusted, _ := readText(d.path(CAFile))
		text = adminFileText(d.nodes, strings.TrimSpace(password), trusted)
	}
	changed[d.path(AdminFile)] = withSettings(text, map[string]string{setting: value})
}
