package provision

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/config"
)

// A primary and its standby have a directory each. They share the CA that clients trust, and a name in all their certificates, so
// that the same client files work at both. The nodes' logins and the administrator's password stay separate.

// SiteFile is in the directory of a cluster that has a shared name. It has no secret.
const SiteFile = "site.properties"

const siteText = `# Written by stele init. Applications use this address, which you point at the primary.
shared.name=

# The directory of the other site, seen from this directory, and the IDs of the clusters that accept the same client files.
other.site=
cluster.ids=
`

// Site is the content of SiteFile. The zero value stands for a directory without that file.
type Site struct {
	// SharedName is the HOST:PORT in the client files.
	SharedName string
	// Other is the directory of the other cluster of a pair, or empty.
	Other      string
	ClusterIDs []string
}

// ReadSite reads the SiteFile of a directory, which need not have one.
func ReadSite(dir string) (Site, error) {
	text, err := readText(filepath.Join(dir, SiteFile))
	if errors.Is(err, fs.ErrNotExist) {
		return Site{}, nil
	}
	values := valuesOf(text)
	site := Site{SharedName: values["shared.name"], Other: values["other.site"], ClusterIDs: config.SplitList(values["cluster.ids"])}
	if site.Other != "" && !filepath.IsAbs(site.Other) {
		site.Other = filepath.Join(dir, site.Other)
	}
	return site, err
}

// Includes reports whether a cluster is that of the directory, or that of the other site.
func (s Site) Includes(clusterID string) bool {
	return clusterID != "" && slices.Contains(s.ClusterIDs, clusterID)
}

// OtherAuthorities returns the other site's CAs in PEM format. It is empty if that directory is not at hand.
func (s Site) OtherAuthorities() string {
	if s.Other == "" {
		return ""
	}
	text, _ := readText(filepath.Join(s.Other, CAFile))
	return text
}

// JoinAuthorities returns first, followed by the certificates that only second has. Both are in PEM format.
func JoinAuthorities(first, second string) string {
	for _, encoded := range pemBlocks([]byte(second), "CERTIFICATE") {
		if certificate := encodePEM("CERTIFICATE", encoded); !strings.Contains(first, certificate) {
			first += certificate
		}
	}
	return first
}

// text returns the SiteFile of dir.
func (s Site) text(dir string) (string, error) {
	other := s.Other
	if other != "" {
		// A relative path lets the user move both directories together.
		from, fromErr := filepath.Abs(dir)
		to, toErr := filepath.Abs(other)
		var err error
		other, err = filepath.Rel(from, to)
		if err := cmp.Or(fromErr, toErr, err); err != nil {
			return "", err
		}
	}
	return withSettings(siteText, map[string]string{
		"shared.name": s.SharedName, "other.site": other, "cluster.ids": strings.Join(s.ClusterIDs, ","),
	}), nil
}

// share adds the shared name to the hosts that the certificates of some nodes need.
func (s Site) share(nodes []Node) {
	address, _ := parseAddress(s.SharedName, defaultPort) // a site without a shared name has no host
	for i := range nodes {
		nodes[i].sharedHost = address.Host
	}
}

// clientAddress returns the address at which applications reach a node.
func (n Node) clientAddress() Address {
	if n.HasPublicName() {
		return n.Public
	}
	return n.Address
}

// newSite returns the site of a new cluster. primary is nil unless that cluster is a standby.
func (o Options) newSite(clusterID string, nodes []Node, primary *directory) (site Site, _ error) {
	name, all := o.SharedName, nodes
	site.ClusterIDs = []string{clusterID}
	if primary != nil {
		name, all = cmp.Or(name, primary.site.SharedName), slices.Concat(primary.nodes, nodes)
		site.Other, site.ClusterIDs = primary.dir, []string{primary.ClusterID(), clusterID}
		if name == "" {
			return site, errors.New("a standby needs --shared-name: a name in DNS, such as kafka.example.com, that applications use " +
				"and that you can point at either site")
		}
	}
	if name == "" {
		return Site{}, nil
	}
	address, err := parseAddress(name, all[0].clientAddress().Port)
	if err != nil {
		return site, fmt.Errorf("--shared-name: %w", err)
	}
	for _, n := range all {
		if !address.IsLoopback() && (address.Host == n.Address.Host || address.Host == n.Public.Host) {
			return site, fmt.Errorf("--shared-name %s is the name of a node, which must always lead to that node; choose another", name)
		}
	}
	site.SharedName = address.String()
	return site, nil
}

// openPrimary reads the directory in o.StandbyOf, and checks that a standby with these nodes can join it.
func (o Options) openPrimary(nodes []Node) (*directory, error) {
	if o.CACertificate != "" {
		return nil, OptionError{errors.New("a standby has the CA of its primary; leave out --ca-cert")}
	}
	primary, err := openDirectory(o.StandbyOf, o.CAKey)
	if err != nil {
		return nil, err
	}
	if _, err := readDirectory(primary.site.Other); primary.site.Other != "" && err == nil {
		return nil, fmt.Errorf("%s already forms a pair with %s; if that cluster is gone, move its directory away", o.StandbyOf,
			primary.site.Other)
	}
	for _, n := range primary.nodes {
		if slices.ContainsFunc(nodes, func(other Node) bool { return other.Address == n.Address }) {
			return nil, OptionError{fmt.Errorf("%s is a node of the primary; give the standby machines of its own", n.Address)}
		}
	}
	if o.BackupURL != "" && strings.TrimSuffix(o.BackupURL, "/") == strings.TrimSuffix(primary.backupURL(), "/") {
		return nil, OptionError{fmt.Errorf("%s has the primary's backup; give the standby another --backup-url", o.BackupURL)}
	}
	return primary, nil
}

func (d *directory) backupURL() string { return valuesOf(d.firstSettings)["remote.log.storage.url"] }

// caFiles returns copies of the files with the CAs that clients trust.
func (d *directory) caFiles() (files []file, _ error) {
	for name, mode := range map[string]fs.FileMode{CAFile: public, caKeyFile: secret, nextCAFile: public, nextCAKeyFile: secret} {
		text, err := readText(d.path(name))
		if err == nil {
			files = append(files, file{name, text, mode})
		} else if !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
	}
	return files, nil
}

// ofOneSite matches the settings that describe a site's machines, its store or its logins.
var ofOneSite = regexp.MustCompile(`^(remote\.log\.|sasl\.|ssl\.|listener|broker\.rack|console\.|notif)|\.dirs?$|replication\.factor$|min\.isr$`)

// withSettingsOf returns the text of a standby's settings with those that the user has added to the primary's. After a failover,
// the applications depend on the same limits and defaults.
func withSettingsOf(primary *directory, text string) string {
	added, own := valuesOf(primary.firstSettings), valuesOf(text)
	maps.DeleteFunc(added, func(name, _ string) bool {
		_, isOwn := own[name]
		return isOwn || ofOneSite.MatchString(name)
	})
	return withSettings(text, added)
}

// joinStandby returns the changed files of a primary that gets a standby, by path, and adds what the user must do to result.
func (d *directory) joinStandby(site Site, result *Result, now time.Time) (changed map[string]string, err error) {
	changed = map[string]string{}
	hasNewName := site.SharedName != d.site.SharedName
	site.Other = result.Dir
	site.share(d.nodes)
	switch {
	case hasNewName && d.ca.key == nil:
		result.Warnings = append(result.Warnings, "the primary's certificates must have the shared name too; get new ones from "+
			"your CA, and install them as for a renewal")
	case hasNewName:
		if changed, err = d.renewed(now); err != nil {
			return nil, err
		}
		result.Primary.Nodes = d.nodes
	}
	if ignored, err := os.ReadFile(d.path(".gitignore")); err == nil && !strings.Contains(string(ignored), SiteFile) {
		changed[d.path(".gitignore")] = string(ignored) + "!" + SiteFile + "\n"
	}
	changed[d.path(SiteFile)], err = site.text(d.dir)
	return changed, err
}

// otherSite returns the directory of the other cluster of a pair, or nil.
func (d *directory) otherSite() (*directory, error) {
	if d.site.Other == "" {
		return nil, nil
	}
	other, err := openDirectory(d.site.Other, "")
	if err != nil {
		return nil, fmt.Errorf("the other site needs the same CA: %w; if that site has moved or is gone, correct or empty other.site in %s",
			err, d.path(SiteFile))
	}
	return other, nil
}
