// Package provision writes the certificates, passwords and settings of a secured cluster, for `stele init` and
// `stele dev --secure`. It contacts no machine.
//
// A cluster directory has the CA, the administrator's credentials, and a directory node-N for each node. The nodes' settings
// are its only record of the cluster, so what a user edits there also applies to nodes that are added later.
//
// Each operation validates everything before it writes. Only a Rotation replaces a private key. No CA's key is in a node's
// directory, and neither is the administrator's password.
//
// Start reading at Create.
package provision

import (
	"crypto/rand"
	_ "embed" // for the files that are the same in every cluster directory
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/cli/properties"
)

// The names of the files in a cluster directory, and in the directory of a node.
const (
	AdminFile         = "admin.properties"
	AdminPasswordFile = "admin.password"
	ClusterFile       = "cluster.yaml"
	BrowserCAFile     = "browser-ca.pem"
	caKeyFile         = "ca.key"
	loginCAKeyFile    = "login-ca.key"

	SettingsFile = "server.properties"
	InstallFile  = "install.sh"
	RequestFile  = "node.csr"
)

var (
	//go:embed install.sh
	installScript string
	//go:embed cluster.yaml
	exampleClusterFile string
)

const gitIgnore = "# Keeps the keys and passwords out of Git.\n*\n!.gitignore\n!" + ClusterFile + "\n!" + SiteFile + "\n"

// Options describe a new cluster.
type Options struct {
	Placement
	// BackupURL turns on a continuous backup to this remote.log.storage.url, unless it is empty.
	BackupURL string
	// CACertificate and CAKey are the PEM files of the user's CA. Without both, a CA is generated. Without the key, each node
	// gets a signing request instead of a certificate.
	CACertificate, CAKey string
	// Set has further settings of every node, as name=value.
	Set []string
	// SharedName is the HOST or HOST:PORT that applications use at both sites of a pair, or empty.
	SharedName string
	// StandbyOf is the directory of the cluster whose standby the new cluster is to be, or empty.
	StandbyOf string
}

// Result describes what an operation has written.
type Result struct {
	Dir string `json:"dir"`
	// Nodes are those whose files are new or changed, and must be installed.
	Nodes []Node `json:"nodes"`
	// Expires is the end of the new certificates. It is zero if the nodes got signing requests instead.
	Expires time.Time `json:"expires,omitzero"`
	// GrownFrom is the former single node if the cluster has just grown to several. Its settings have changed too.
	GrownFrom *Node `json:"grownFrom,omitempty"`
	// Primary is set for a new standby. Its nodes are those that have got a certificate with the shared name.
	Primary *Result `json:"primary,omitempty"`
	// SharedName is the address for the applications, or empty.
	SharedName string   `json:"sharedName,omitempty"`
	Warnings   []string `json:"warnings"`
}

// OptionError reports options that describe no usable cluster.
type OptionError struct{ error }

// Create writes a new cluster directory. dir must be empty or missing. After an error it has no new files.
func Create(dir string, o Options, now time.Time) (Result, error) {
	if entries, _ := os.ReadDir(dir); len(entries) > 0 { // writing reports a directory that cannot be read
		return Result{}, fmt.Errorf("%s is not empty, and keys are never overwritten: choose another --dir, or change its "+
			"cluster with `stele init add` or `stele init renew`", dir)
	}
	nodes, err := o.extend(nil)
	if err != nil {
		return Result{}, OptionError{err}
	}
	chooseVoters(nodes)
	for i := range nodes {
		nodes[i].hasNoRegistry = slices.Contains(o.Set, registrySetting+"=")
	}
	clusterID := kafka.NewUUID(rand.Reader).String()
	var primary *directory
	if o.StandbyOf != "" {
		if primary, err = o.openPrimary(nodes); err != nil {
			return Result{}, err
		}
	}
	site, err := o.newSite(clusterID, nodes, primary)
	if err != nil {
		return Result{}, OptionError{err}
	}
	site.share(nodes)
	ca, files, err := o.clientsAuthority(dir, clusterID, nodes, primary, now)
	if err != nil {
		return Result{}, err
	}
	loginCA, loginCAFiles, err := newAuthorityFiles("Stele nodes "+clusterID, loginCAFile, loginCAKeyFile, now)
	if err != nil {
		return Result{}, err
	}
	adminPassword := rand.Text()
	settings, err := o.sharedSettings(clusterID, clusterNameOf(dir), nodes, adminPassword)
	if err != nil {
		return Result{}, err
	}
	if primary != nil {
		settings = withSettingsOf(primary, settings)
	}
	if err := checkSettings(withSettings(settings, nodes[0].ownSettings()), len(nodes)); err != nil {
		return Result{}, OptionError{err}
	}
	ofNodes, err := nodeFiles(nodes, settings, ca, loginCA, now)
	if err != nil {
		return Result{}, err
	}
	files = append(files,
		file{AdminFile, adminFileText(nodes, adminPassword, ca.Certificates()), secret},
		file{AdminPasswordFile, adminPassword + "\n", secret},
		file{".gitignore", gitIgnore, public})

	if site.SharedName != "" {
		text, err := site.text(dir)
		if err != nil {
			return Result{}, err
		}
		files = append(files, file{SiteFile, text, public})
	}

	result := newResult(dir, nodes, ca, now)
	result.SharedName = site.SharedName
	result.Warnings = append(result.Warnings, placementWarnings(nodes)...)
	if path, isDirectory := strings.CutPrefix(o.BackupURL, "file://"); isDirectory {
		result.Warnings = append(result.Warnings, fmt.Sprintf("the backup directory %s must exist before the nodes start, and "+
			"all nodes must share it and be able to write to it, as with an NFS mount", path))
	} else if o.BackupURL != "" {
		result.Warnings = append(result.Warnings, "unless the machines have a cloud role, put the bucket's credentials into "+
			"/etc/stele/environment on each before you start its node, as lines of NAME=VALUE")
	}
	files = slices.Concat(files, loginCAFiles, ofNodes)
	if primary == nil {
		return result, createAll(dir, append(files, file{ClusterFile, exampleClusterFile, public}))
	}
	if primary.backupURL() != "" && o.BackupURL == "" {
		result.Warnings = append(result.Warnings, "the standby has no --backup-url, so after a failover nothing is backed up")
	}
	result.Primary = &Result{Dir: primary.dir, Nodes: []Node{}, Warnings: []string{}}
	changed, err := primary.joinStandby(site, &result, now)
	if err != nil {
		return Result{}, err
	}
	if err := createAll(dir, files); err != nil {
		return Result{}, err
	}
	return result, replaceAll(changed)
}

// clientsAuthority returns the CA that the clients of a new cluster trust, with its files. primary is nil except for a standby.
func (o Options) clientsAuthority(
	dir, clusterID string, nodes []Node, primary *directory, now time.Time,
) (ca *Authority, files []file, err error) {
	isGenerated := o.CACertificate == ""
	if primary == nil {
		ca, files, err = o.authority(clusterID, now)
	} else {
		ca, isGenerated = primary.ca, primary.has(caKeyFile)
		files, err = primary.caFiles()
	}
	if err != nil || !isGenerated {
		return ca, files, err
	}
	limited, err := ca.forBrowsers(certifiedHosts(dir, nodes))
	return ca, append(files, file{BrowserCAFile, limited, public}), err
}

// adminFileText returns the text of AdminFile. It has the CAs and no path, so that the file works wherever it is copied.
func adminFileText(nodes []Node, password, trusted string) string {
	admin := ClientSettings(bootstrapServers(nodes), AdminUser, password)
	admin["ssl.truststore.certificates"] = trusted
	return properties.Format(admin)
}

// authority returns the CA of a new cluster, with its files. A user's key is not copied.
func (o Options) authority(clusterID string, now time.Time) (*Authority, []file, error) {
	if o.CACertificate != "" {
		ca, err := loadAuthority(o.CACertificate, o.CAKey)
		if err != nil {
			return nil, nil, err
		}
		return ca, []file{{CAFile, ca.Certificates(), public}}, nil
	}
	if o.CAKey != "" {
		return nil, nil, OptionError{errors.New("--ca-key needs --ca-cert, the certificate of that CA")}
	}
	return newAuthorityFiles("Stele CA "+clusterID, CAFile, caKeyFile, now)
}

// certifiedHosts returns the names and addresses in the certificates of some nodes, which need not have been written yet.
func certifiedHosts(dir string, nodes []Node) (hosts []string) {
	for _, n := range nodes {
		// A running node rejects a certificate that drops a name, so a certificate also keeps the former names of its node.
		text, _ := os.ReadFile(filepath.Join(dir, n.Dir(), KeyStoreFile))
		_, formerHosts, _ := parseKeyStore(text)
		hosts = slices.Concat(hosts, formerHosts, n.hosts())
	}
	return hosts
}

// clusterNameOf returns the name of a cluster's directory, such as "production", or "" if a cluster cannot have that name.
func clusterNameOf(dir string) string {
	absolute, err := filepath.Abs(dir) // so that "." has a name too
	definition, _ := config.BrokerDef(config.ClusterName.Name())
	if err != nil || definition.Validate(filepath.Base(absolute)) != nil {
		return ""
	}
	return filepath.Base(absolute)
}

// sharedSettings returns the text of a node's file without the node's own settings.
func (o Options) sharedSettings(clusterID, clusterName string, nodes []Node, adminPassword string) (string, error) {
	text, values := clusterSettings, sizeSettings(nodes)
	values["cluster.id"] = clusterID
	values[config.ClusterName.Name()] = clusterName
	if o.BackupURL != "" {
		text += backupSettings
		values["remote.log.storage.url"] = o.BackupURL
	}
	for _, setting := range o.Set {
		name, value, hasValue := strings.Cut(setting, "=")
		if !hasValue {
			return "", OptionError{fmt.Errorf("--set: %w", &config.SyntaxError{Argument: setting})}
		}
		if _, differsByNode := nodes[0].ownSettings()[name]; differsByNode {
			return "", OptionError{fmt.Errorf("--set %s: each node has its own value; edit node-N/%s afterwards", name,
				SettingsFile)}
		}
		values[name] = value
	}
	text += SecuritySettings(map[string]string{AdminUser: adminPassword})
	// The users in --set super.users must not replace the nodes.
	return acceptingCertificates(withSettings(presentingCertificates(text), values)), nil
}

// checkSettings returns an error if a node would reject or ignore one of the settings in text, or if they need more nodes.
func checkSettings(text string, nodeCount int) error {
	settings, warnings, err := config.Parse(config.Sources{File: text, FileName: SettingsFile})
	if inFile, ok := errors.AsType[*config.SourceError](err); ok {
		err = inFile.Err // the line number is of no use, because the file is not written
	}
	if err != nil {
		return fmt.Errorf("the nodes would reject their settings: %w", err)
	}
	if len(warnings) > 0 {
		// The message is that of a starting node, which ignores the setting and continues.
		reason := strings.NewReplacer("; ignored", "", "ignored", "it would have no effect").Replace(warnings[0].Message)
		return fmt.Errorf("--set %s: %s; correct or remove it", warnings[0].Name, reason)
	}
	return checkReplicaCounts(settings, nodeCount)
}

// replicaCount matches the settings whose value is a number of replicas.
var replicaCount = regexp.MustCompile(`(replication\.factor|min\.insync\.replicas|min\.isr)$`)

func checkReplicaCounts(settings *config.Broker, nodeCount int) error {
	counts := map[string]int{}
	for _, name := range settings.GivenNames() {
		value, _ := settings.Given(name)
		count, err := strconv.Atoi(strings.TrimSpace(value))
		if err != nil || !replicaCount.MatchString(name) {
			continue
		}
		if count > nodeCount {
			return fmt.Errorf("--set %s=%d: each replica needs its own node, so use at most %d", name, count, nodeCount)
		}
		counts[name] = count
	}
	if minISR, factor := counts["min.insync.replicas"], counts["default.replication.factor"]; minISR > factor {
		return fmt.Errorf("min.insync.replicas=%d is more than default.replication.factor=%d: change either with --set", minISR, factor)
	}
	return nil
}

// nodeFiles returns the contents of the directories of new nodes. settings is the text of any node's file. loginCA is nil
// if the nodes log in with a password.
func nodeFiles(nodes []Node, settings string, ca, loginCA *Authority, now time.Time) (files []file, err error) {
	for _, n := range nodes {
		own, err := keyFiles(n, ca, now)
		if err != nil {
			return nil, err
		}
		own = append(own,
			file{SettingsFile, withSettings(settings, n.ownSettings()), secret},
			file{CAFile, ca.Certificates(), public},
			file{InstallFile, installScript, executable})
		if loginCA != nil {
			store, err := loginCA.loginStore(n.loginHosts(), now)
			if err != nil {
				return nil, err
			}
			own = append(own, file{loginFile, store, secret}, file{loginCAFile, loginCA.Certificates(), public})
		}
		for _, f := range own {
			f.name = filepath.Join(n.Dir(), f.name)
			files = append(files, f)
		}
	}
	return files, nil
}

// keyFiles returns a new key for a node, with a certificate or else with a signing request.
func keyFiles(n Node, ca *Authority, now time.Time) ([]file, error) {
	key, err := NewKey()
	if err != nil {
		return nil, err
	}
	if ca.key != nil {
		store, err := ca.KeyStore(key, n.commonName(), n.hosts(), now, now.Add(nodeValidity))
		return []file{{KeyStoreFile, store, secret}}, err
	}
	request, err := signingRequest(key, n.commonName(), n.hosts())
	if err != nil {
		return nil, err
	}
	store, err := encodeKey(key)
	return []file{{KeyStoreFile, store, secret}, {RequestFile, request, public}}, err
}

// bootstrapServers prefers the public names, because `stele apply` passes these addresses on to the applications.
func bootstrapServers(nodes []Node) string {
	var servers []string
	for _, n := range nodes {
		servers = append(servers, n.clientAddress().String())
	}
	return strings.Join(servers, ",")
}

func newResult(dir string, nodes []Node, ca *Authority, now time.Time) Result {
	result := Result{Dir: dir, Nodes: nodes, Warnings: []string{}}
	if ca.key == nil {
		return result
	}
	wanted := now.Add(nodeValidity)
	expires := ca.limit(wanted)
	if expires.Before(wanted) {
		result.Warnings = append(result.Warnings, fmt.Sprintf("the CA expires on %s, and no certificate can last longer: "+
			"replace the CA before then", expires.UTC().Format(time.DateOnly)))
	}
	result.Expires = expires.UTC().Truncate(time.Second)
	return result
}

// Add writes the directories of further nodes, with the settings of the first existing node. They are only brokers, unless
// the cluster has a single node: then it gets three voters. caKey names the key of a user's CA, or is empty.
func Add(dir string, p Placement, caKey string, now time.Time) (Result, error) {
	d, err := openDirectory(dir, caKey)
	if err != nil {
		return Result{}, err
	}
	nodes, err := p.extend(d.nodes)
	if err != nil {
		return Result{}, OptionError{err}
	}
	added := nodes[len(d.nodes):]
	result := newResult(dir, added, d.ca, now)
	result.Warnings = append(result.Warnings, placementWarnings(nodes)...)

	adminFile := filepath.Join(dir, AdminFile)
	changed := map[string]string{}
	if admin, err := readText(adminFile); err == nil { // the user may keep that file elsewhere
		changed[adminFile] = withSettings(admin, map[string]string{"bootstrap.servers": bootstrapServers(nodes)})
	}
	settings := d.firstSettings
	if d.hasOneVoter() {
		// The first node must know the new voters too. With an empty disk, it would otherwise found a second cluster.
		chooseVoters(nodes)
		settings = withSettings(settings, sizeSettings(nodes))
		changed[filepath.Join(dir, nodes[0].Dir(), SettingsFile)] = settings
		result.GrownFrom = &nodes[0]
	}
	var loginCA *Authority
	if !nodes[0].hasNoBrokersListener {
		if loginCA, err = loadAuthority(d.path(loginCAFile), d.path(loginCAKeyFile)); err != nil {
			return Result{}, err
		}
	}
	files, err := nodeFiles(added, settings, d.ca, loginCA, now)
	if err != nil {
		return Result{}, err
	}
	if err := d.limitForBrowsers(changed, nodes); err != nil {
		return Result{}, err
	}
	if err := createAll(dir, files); err != nil {
		return Result{}, err
	}
	return result, replaceAll(changed)
}

// Renew gives each node a new certificate for its existing key. caKey names the key of a user's CA, or is empty.
func Renew(dir, caKey string, now time.Time) (Result, error) {
	d, err := openDirectory(dir, caKey)
	if err != nil {
		return Result{}, err
	}
	if d.ca.key == nil {
		return Result{}, OptionError{fmt.Errorf("%s does not have the CA's key: pass --ca-key, or get new certificates from "+
			"your CA and put each in the place of the old one in node-N/%s", dir, KeyStoreFile)}
	}
	changed, err := d.renewed(now)
	if err != nil {
		return Result{}, err
	}
	return newResult(dir, d.nodes, d.ca, now), replaceAll(changed)
}

// renewed returns the files with a new certificate for each node, by path. d.ca must have its key.
func (d *directory) renewed(now time.Time) (map[string]string, error) {
	changed := map[string]string{}
	for _, n := range d.nodes {
		path := d.path(n.Dir(), KeyStoreFile)
		text, err := os.ReadFile(path)
		if err != nil {
			return nil, err
		}
		key, formerHosts, err := parseKeyStore(text)
		if err != nil {
			return nil, fmt.Errorf("cannot renew %s: %w", path, err)
		}
		// A running node rejects a certificate that drops a name.
		hosts := slices.Concat(formerHosts, n.hosts())
		changed[path], err = d.ca.KeyStore(key, n.commonName(), hosts, now, now.Add(nodeValidity))
		if err != nil {
			return nil, err
		}
	}
	return changed, errors.Join(d.limitForBrowsers(changed, d.nodes), d.addLogins(changed, true, now))
}
