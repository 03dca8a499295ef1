package authn

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	krbconfig "github.com/jcmturner/gokrb5/v8/config"

	"github.com/stelelog/stele/internal/base/config"
)

// krb5Defaults has the encryption types that Java uses by default. The library's own list lacks those of RFC
// 8009, the only ones in a FIPS realm, and has RC4 and 3DES, which a listener rejects.
const krb5Defaults = "default_tkt_enctypes = " + aesTypes + "\ndefault_tgs_enctypes = " + aesTypes + "\n"

const aesTypes = "aes256-cts-hmac-sha1-96 aes128-cts-hmac-sha1-96 aes256-cts-hmac-sha384-192 aes128-cts-hmac-sha256-128"

var (
	krb5Section = regexp.MustCompile(`^\[(\w+)\]`)
	krb5Include = regexp.MustCompile(`^include(dir)?\s+([^=\s].*)`)
	// krb5Included matches the names of the files that includedir reads.
	krb5Included = regexp.MustCompile(`^([\w-]+|[^.].*\.conf)$`)
)

// krb5Config reads the Kerberos configuration. With no file at the default path, it returns the defaults.
func (l *loader) krb5Config(v config.BrokerValues) (*krbconfig.Config, error) {
	setting := config.JavaSecurityKrb5Conf
	path := v.String(setting)
	if fromEnv := l.env.Getenv("KRB5_CONFIG"); fromEnv != "" && !v.IsSet(setting) {
		path = fromEnv
	}
	sections := map[string][]string{}
	if _, err := l.read(path); !errors.Is(err, fs.ErrNotExist) || v.IsSet(setting) {
		if err := l.readKrb5(path, sections, nil); err != nil {
			return nil, fmt.Errorf("%s %s: %w", setting, path, err)
		}
	}
	slices.Reverse(sections["libdefaults"]) // the first value counts, and the library takes the last
	c, err := krbconfig.NewFromString("[libdefaults]\n" + krb5Defaults + strings.Join(slices.Concat(
		sections["libdefaults"], []string{"[realms]"}, sections["realms"], []string{"[domain_realm]"},
		sections["domain_realm"]), "\n"))
	if _, harmless := errors.AsType[krbconfig.UnsupportedDirective](err); err != nil && !harmless {
		return nil, fmt.Errorf("%s %s: %w", setting, path, err)
	}
	return c, nil
}

// readKrb5 adds the lines of a file and of those it includes to sections. The library follows no includes, and rejects
// some lines of Red Hat's default file. parents are the files that include this one.
func (l *loader) readKrb5(path string, sections map[string][]string, parents []string) error {
	if slices.Contains(parents, path) {
		return fmt.Errorf("%s includes itself", path)
	}
	text, err := l.read(path)
	if err != nil {
		return err
	}
	section, nested := "", 0
	for line := range strings.Lines(string(text)) {
		line = strings.TrimSpace(line)
		if m := krb5Include.FindStringSubmatch(line); m != nil {
			if err := l.includeKrb5(m[2], m[1] != "", sections, append(parents, path)); err != nil {
				return err
			}
		} else if m := krb5Section.FindStringSubmatch(line); m != nil {
			section = m[1]
		} else if section != "libdefaults" {
			sections[section] = append(sections[section], line)
		} else if strings.HasSuffix(line, "{") && !strings.HasPrefix(line, "#") {
			nested++ // settings for one realm, or for Heimdal
		} else if nested > 0 && strings.HasPrefix(line, "}") {
			nested--
		} else if nested == 0 && !strings.HasPrefix(line, "dns_canonicalize_hostname") { // unused, and may be "fallback"
			sections[section] = append(sections[section], line)
		}
	}
	return nil
}

func (l *loader) includeKrb5(path string, directory bool, sections map[string][]string, parents []string) error {
	if !directory {
		return l.readKrb5(path, sections, parents)
	}
	entries, err := l.env.ReadDir(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // containers often get the file of their host without its directory
	}
	for _, entry := range entries {
		if err == nil && !entry.IsDir() && krb5Included.MatchString(entry.Name()) {
			err = l.readKrb5(filepath.Join(path, entry.Name()), sections, parents)
		}
	}
	return err
}
