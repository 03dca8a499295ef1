package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/cli/properties"
)

// profileStore is a directory with one Kafka client properties file per profile, and a file that names the current one.
type profileStore struct{ dir string }

const profileSuffix = ".properties"

var profileName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$`)

func openProfiles() (profileStore, error) {
	dir := os.Getenv("STELE_CONFIG_DIR")
	if dir == "" {
		base, err := os.UserConfigDir()
		if err != nil {
			return profileStore{}, fmt.Errorf("there is no directory for profiles (%w): set STELE_CONFIG_DIR", err)
		}
		dir = filepath.Join(base, "stele")
	}
	return profileStore{filepath.Join(dir, "profiles")}, nil
}

func (s profileStore) path(name string) string { return filepath.Join(s.dir, name+profileSuffix) }

// current returns the profile that `profile use` selected, or "".
func (s profileStore) current() string {
	text, _ := os.ReadFile(filepath.Join(s.dir, "current")) // commands must work without a home directory
	return strings.TrimSpace(string(text))
}

func (s profileStore) setCurrent(name string) error {
	return properties.WritePrivate(filepath.Join(s.dir, "current"), name+"\n")
}

// selected returns the profile that commands use: that of the flag, of STELE_PROFILE, or the current one.
func (s profileStore) selected(flag string) string {
	return cmp.Or(flag, os.Getenv("STELE_PROFILE"), s.current())
}

func (s profileStore) names() ([]string, error) {
	entries, err := os.ReadDir(s.dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	var names []string
	for _, entry := range entries {
		if name, ok := strings.CutSuffix(entry.Name(), profileSuffix); ok && profileName.MatchString(name) {
			names = append(names, name)
		}
	}
	return names, err
}

func (s profileStore) read(name string) (map[string]string, error) {
	settings, err := readProperties(s.path(name))
	if !profileName.MatchString(name) || errors.Is(err, fs.ErrNotExist) {
		return nil, usagef("there is no profile %q; `stele profile list` shows those that exist", name)
	}
	return settings, err
}

func readProperties(path string) (map[string]string, error) {
	text, err := os.ReadFile(path)
	settings := map[string]string{}
	for _, p := range config.ParseProperties(string(text)) {
		settings[p.Key] = p.Value
	}
	return settings, err
}
