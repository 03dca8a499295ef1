package command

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

// ProfileStore is a directory with one Kafka client properties file per profile, and a file that names the current one.
type ProfileStore struct{ dir string }

const profileSuffix = ".properties"

// ProfileName matches the valid names of profiles, which are safe as file names.
var ProfileName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$`)

// OpenProfiles locates the user's profiles. Their directory need not exist.
func OpenProfiles() (ProfileStore, error) {
	dir := os.Getenv("STELE_CONFIG_DIR")
	if dir == "" {
		base, err := os.UserConfigDir()
		if err != nil {
			return ProfileStore{}, fmt.Errorf("there is no directory for profiles (%w): set STELE_CONFIG_DIR", err)
		}
		dir = filepath.Join(base, "stele")
	}
	return ProfileStore{filepath.Join(dir, "profiles")}, nil
}

// Path returns the file of a profile.
func (s ProfileStore) Path(name string) string { return filepath.Join(s.dir, name+profileSuffix) }

// Current returns the profile that `profile use` selected, or "".
func (s ProfileStore) Current() string {
	text, _ := os.ReadFile(filepath.Join(s.dir, "current")) // commands must work without a home directory
	return strings.TrimSpace(string(text))
}

// SetCurrent selects the profile that commands use by default.
func (s ProfileStore) SetCurrent(name string) error {
	return properties.WritePrivate(filepath.Join(s.dir, "current"), name+"\n")
}

// Selected returns the profile that commands use: that of the flag, of STELE_PROFILE, or the current one.
func (s ProfileStore) Selected(flag string) string {
	return cmp.Or(flag, os.Getenv("STELE_PROFILE"), s.Current())
}

// Names lists the stored profiles.
func (s ProfileStore) Names() ([]string, error) {
	entries, err := os.ReadDir(s.dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	var names []string
	for _, entry := range entries {
		if name, ok := strings.CutSuffix(entry.Name(), profileSuffix); ok && ProfileName.MatchString(name) {
			names = append(names, name)
		}
	}
	return names, err
}

// Read returns the client properties of a profile.
func (s ProfileStore) Read(name string) (map[string]string, error) {
	settings, err := ReadProperties(s.Path(name))
	if !ProfileName.MatchString(name) || errors.Is(err, fs.ErrNotExist) {
		return nil, Usagef("there is no profile %q; `stele profile list` shows those that exist", name)
	}
	return settings, err
}

// ReadProperties parses a Java properties file.
func ReadProperties(path string) (map[string]string, error) {
	text, err := os.ReadFile(path)
	settings := map[string]string{}
	for _, p := range config.ParseProperties(string(text)) {
		settings[p.Key] = p.Value
	}
	return settings, err
}
