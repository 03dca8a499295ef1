// Package properties writes the Java properties files that configure Kafka clients and nodes.
package properties

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"unicode/utf16"
)

// Format returns settings as a Java properties file in ASCII, which Java reads in any locale.
func Format(settings map[string]string) string {
	var b strings.Builder
	escape := func(text, special string) {
		for i, r := range text {
			switch {
			case r == '\\' || strings.ContainsRune(special, r) || (r == ' ' && i == 0):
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

// JAASConfig returns the sasl.jaas.config for a user name and password. options are appended as they are.
func JAASConfig(mechanism, user, password string, options ...string) string {
	module := "org.apache.kafka.common.security.scram.ScramLoginModule"
	if mechanism == "PLAIN" {
		module = "org.apache.kafka.common.security.plain.PlainLoginModule"
	}
	quote := strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`, "\r", `\r`).Replace
	return strings.Join(append([]string{
		module, "required", `username="` + quote(user) + `"`, `password="` + quote(password) + `"`,
	}, options...), " ") + ";"
}

// WritePrivate atomically replaces a file by one that only its owner can read.
func WritePrivate(path, text string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	f, err := os.CreateTemp(filepath.Dir(path), ".new-*") // has mode 0600
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	_, err = f.WriteString(text)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	return os.Rename(f.Name(), path)
}
