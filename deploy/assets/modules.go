package main

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// module is a Go module whose code is in the binary. dir has its source.
type module struct{ path, version, dir string }

// linkedModules returns the standard library and the dependencies of the binary on any platform of a release, sorted by path.
func linkedModules() ([]module, error) {
	const format = `{{with .Module}}{{if not .Main}}{{.Path}} {{.Version}} {{.Dir}}{{end}}{{end}}`
	var lines []string
	for _, system := range []string{"darwin", "linux"} {
		list := exec.Command("go", "list", "-deps", "-f", format, "github.com/stelelog/stele/cmd/stele")
		list.Env = append(os.Environ(), "GOOS="+system)
		list.Stderr = os.Stderr
		out, err := list.Output()
		if err != nil {
			return nil, fmt.Errorf("list the modules for %s: %w", system, err)
		}
		lines = append(lines, strings.Split(strings.TrimSpace(string(out)), "\n")...)
	}
	toolchain, err := exec.Command("go", "env", "GOVERSION", "GOROOT").Output()
	if err != nil {
		return nil, fmt.Errorf("find the standard library: %w", err)
	}
	version, root, _ := strings.Cut(strings.TrimSpace(string(toolchain)), "\n")
	slices.Sort(lines)
	modules := []module{{"stdlib", version, root}}
	for _, line := range slices.Compact(lines) {
		fields := strings.SplitN(line, " ", 3)
		modules = append(modules, module{fields[0], fields[1], fields[2]})
	}
	return modules, nil
}

var noticeFile = regexp.MustCompile(`(?i)^(licen[sc]e|copying|notice|patents)([.-](md|txt|mit|apache.*|bsd))?$`)

// notices returns the texts that the licences of the modules require a binary to come with. It fails for a module without one.
func notices(modules []module) (string, error) {
	var text strings.Builder
	text.WriteString("Stele's binary contains the following software of others.\n")
	for _, m := range modules {
		entries, err := os.ReadDir(m.dir)
		if err != nil {
			return "", err
		}
		entries = slices.DeleteFunc(entries, func(e os.DirEntry) bool { return e.IsDir() || !noticeFile.MatchString(e.Name()) })
		if len(entries) == 0 {
			return "", fmt.Errorf("module %s has no licence file in %s; find its licence before a release", m.path, m.dir)
		}
		for _, entry := range entries {
			content, err := os.ReadFile(filepath.Join(m.dir, entry.Name()))
			if err != nil {
				return "", err
			}
			fmt.Fprintf(&text, "\n==== %s %s: %s\n\n%s\n", m.path, m.version, entry.Name(), content)
		}
	}
	return text.String(), nil
}

// billOfMaterials returns the modules in the format CycloneDX 1.6. It has no time, so that two builds are identical.
func billOfMaterials(modules []module) string {
	var components []map[string]string
	for _, m := range modules {
		components = append(components, map[string]string{
			"type": "library", "name": m.path, "version": m.version,
			"purl": "pkg:golang/" + m.path + "@" + strings.ReplaceAll(m.version, "+", "%2B"),
		})
	}
	text, _ := json.MarshalIndent(map[string]any{ // cannot fail for these types
		"bomFormat": "CycloneDX", "specVersion": "1.6", "version": 1, "components": components,
		"metadata": map[string]any{"component": map[string]string{"type": "application", "name": "stele"}},
	}, "", "  ")
	return string(text) + "\n"
}
