package cli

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
	"unicode/utf16"

	"github.com/stelelog/stele/internal/base/config"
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
	return writePrivate(filepath.Join(s.dir, "current"), name+"\n")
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

// formatProperties returns settings as a Java properties file in ASCII, which Java reads in any locale.
func formatProperties(settings map[string]string) string {
	var b strings.Builder
	escape := func(text, special string) {
		for i, r := range text {
			switch {
			case r == '\\' || strings.ContainsRune(special, r) || r == ' ' && i == 0:
				b.WriteString(`\` + string(r))
			case r == '\n':
				b.WriteString(`\n`)
			case r < ' ' || r > '~':
				for _, unit := range utf16.AppendRune(nil, r) {
					fmt.Fprintf(&b, `\u%04x`, unit)
				}
			default:
				b.WriteRune(r)
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		escape(name, " =:#!")
		b.WriteByte('=')
		escape(settings[name], "")
		b.WriteByte('\n')
	}
	return b.String()
}

// writePrivate atomically replaces a file by one that only its owner can read.
func writePrivate(path, text string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	f, err := os.CreateTemp(filepath.Dir(path), ".new-*") // has mode 0600
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	_, err = f.WriteString(text)
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	return os.Rename(f.Name(), path)
}

// jaasConfig returns the sasl.jaas.config for a user name and password. options are appended as they are.
func jaasConfig(mechanism, user, password string, options ...string) string {
	module := "org.apache.kafka.common.security.scram.ScramLoginModule"
	if mechanism == "PLAIN" {
		module = "org.apache.kafka.common.security.plain.PlainLoginModule"
	}
	quote := strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`, "\r", `\r`).Replace
	return strings.Join(append([]string{
		module, "required", `username="` + quote(user) + `"`, `password="` + quote(password) + `"`,
	}, options...), " ") + ";"
}
