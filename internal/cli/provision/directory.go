package provision

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/cli/properties"
)

// directory is an existing cluster directory.
type directory struct {
	dir           string
	ca            *Authority // nil until loadCA
	nodes         []Node     // at least one, sorted by ID
	firstSettings string     // the text of the first node's file
	site          Site
}

var nodeDirName = regexp.MustCompile(`^node-\d+$`)

func (d *directory) path(names ...string) string {
	return filepath.Join(d.dir, filepath.Join(names...))
}

func (d *directory) has(name string) bool {
	_, err := os.Stat(d.path(name))
	return err == nil
}

// openDirectory reads a directory with its CA, for an operation other than a Rotation.
func openDirectory(dir, caKey string) (*directory, error) {
	d, err := readDirectory(dir)
	if err != nil {
		return nil, err
	}
	if d.has(rotationFile) {
		return nil, fmt.Errorf("the keys in %s are being replaced; first run `stele init rotate` again, until it has finished", dir)
	}
	return d, d.loadCA(caKey)
}

// loadCA sets d.ca. caKey names the key of a user's CA, or is empty.
func (d *directory) loadCA(caKey string) (err error) {
	if caKey == "" && d.has(caKeyFile) {
		caKey = d.path(caKeyFile)
	}
	d.ca, err = loadAuthority(d.path(CAFile), caKey)
	return err
}

// limitForBrowsers adds BrowserCAFile for these nodes to changed, if the CA was generated.
func (d *directory) limitForBrowsers(changed map[string]string, nodes []Node) (err error) {
	if d.has(caKeyFile) {
		changed[d.path(BrowserCAFile)], err = d.ca.forBrowsers(certifiedHosts(d.dir, nodes))
	}
	return err
}

func readDirectory(dir string) (*directory, error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	d := &directory{dir: dir}
	for _, entry := range entries {
		if !nodeDirName.MatchString(entry.Name()) {
			continue
		}
		n, err := readNode(filepath.Join(dir, entry.Name()))
		if err != nil {
			return nil, err
		}
		d.nodes = append(d.nodes, n)
	}
	if len(d.nodes) == 0 {
		return nil, fmt.Errorf("%s has no nodes: pass the --dir that `stele init` has written", dir)
	}
	slices.SortFunc(d.nodes, func(a, b Node) int { return a.ID - b.ID })
	d.site, err = ReadSite(dir)
	if err != nil {
		return nil, err
	}
	d.site.share(d.nodes)
	d.firstSettings, err = readText(filepath.Join(dir, d.nodes[0].Dir(), SettingsFile))
	return d, err
}

// Describe returns the ID of the cluster of a directory, and its nodes in the order of their IDs.
func Describe(dir string) (clusterID string, nodes []Node, err error) {
	d, err := readDirectory(dir)
	if err != nil {
		return "", nil, err
	}
	return d.ClusterID(), d.nodes, nil
}

// StoreSettings returns the ID of the cluster of a directory, and the settings that locate its remote store as name=value.
func StoreSettings(dir string) (clusterID string, settings []string, err error) {
	d, err := readDirectory(dir)
	if err != nil {
		return "", nil, err
	}
	for name, value := range valuesOf(d.firstSettings) {
		if config.IsStoreSetting(name) {
			settings = append(settings, name+"="+value)
		}
	}
	return d.ClusterID(), settings, nil
}

// hasOneVoter goes by the settings and not by the directories, some of which the user may have moved to their machines.
func (d *directory) hasOneVoter() bool {
	return len(config.SplitList(valuesOf(d.firstSettings)["controller.quorum.voters"])) == 1
}

// readNode does not validate the node's other settings, which may refer to files and variables of the node's machine.
func readNode(nodeDir string) (Node, error) {
	path := filepath.Join(nodeDir, SettingsFile)
	text, err := readText(path)
	if err != nil {
		return Node{}, err
	}
	values := valuesOf(text)
	n := Node{Rack: values["broker.rack"], Voter: strings.Contains(values["process.roles"], "controller")}
	n.ID, err = strconv.Atoi(values["node.id"])
	if err != nil || n.Dir() != filepath.Base(nodeDir) {
		return Node{}, fmt.Errorf("%s: node.id must be the number in the name of its directory", path)
	}
	listeners, err := config.ParseListeners(values["advertised.listeners"])
	if err != nil {
		return Node{}, fmt.Errorf("%s: advertised.listeners: %w", path, err)
	}
	for _, voter := range config.SplitList(values["controller.quorum.voters"]) {
		if address, isOwn := strings.CutPrefix(voter, fmt.Sprint(n.ID, "@")); isOwn {
			n.voterHost, _, _ = net.SplitHostPort(address) // the node reports a malformed address
		}
	}
	n.hasNoBrokersListener = true
	for _, l := range listeners {
		switch l.Name {
		case brokersListener:
			n.hasNoBrokersListener, n.brokersHost = false, l.Host
		case ClientListener:
			n.Address = Address{l.Host, int(l.Port)}
		case publicListener:
			n.Public = Address{l.Host, int(l.Port)}
		}
	}
	if n.Address.Host == "" {
		return Node{}, fmt.Errorf("%s: advertised.listeners must contain %s://HOST:PORT", path, ClientListener)
	}
	return n, nil
}

func valuesOf(text string) map[string]string {
	values := map[string]string{}
	for _, p := range config.ParseProperties(text) {
		values[p.Key] = strings.TrimSpace(p.Value)
	}
	return values
}

// readText returns a file's text with Unix line ends, whichever editor has saved it.
func readText(path string) (string, error) {
	text, err := os.ReadFile(path)
	return strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(text)), err
}

const (
	secret     fs.FileMode = 0o600
	public     fs.FileMode = 0o644
	executable fs.FileMode = 0o755
)

// file is a file to create. Its name is relative to the cluster directory.
type file struct {
	name, text string
	mode       fs.FileMode
}

// createAll creates files that must not exist. After an error it removes those that it has created, so that the command can
// run again.
func createAll(dir string, files []file) error {
	for i, f := range files {
		err := f.create(dir)
		if err == nil {
			continue
		}
		for _, created := range files[:i] {
			err = errors.Join(err, os.Remove(filepath.Join(dir, created.name)))
		}
		for _, tried := range files[:i+1] {
			if nodeDir := filepath.Dir(tried.name); nodeDir != "." {
				_ = os.Remove(filepath.Join(dir, nodeDir)) // fails if it is gone, or has files of somebody else
			}
		}
		return fmt.Errorf("cannot write the cluster's files: %w", err)
	}
	return nil
}

func (f file) create(dir string) error {
	path := filepath.Join(dir, f.name)
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	out, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, f.mode)
	if err != nil {
		return err
	}
	_, err = out.WriteString(f.text)
	if err := errors.Join(err, out.Sync(), out.Close()); err != nil {
		return errors.Join(err, os.Remove(path))
	}
	return nil
}

// replaceAll atomically replaces each of the secret files, whose texts are given by path.
func replaceAll(texts map[string]string) error {
	for path, text := range texts {
		if err := properties.WritePrivate(path, text); err != nil {
			return fmt.Errorf("cannot update %s: %w", path, err)
		}
	}
	return nil
}
