package config

import (
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"unicode/utf16"
)

// Property is an entry of a properties file. Line is its 1-based first line.
type Property struct {
	Key   string
	Value string
	Line  int
}

// ParseProperties parses UTF-8 text in Java's .properties format: # and ! comments, separators =, : or space, backslash
// continuations, and the escapes \t \n \r \f \uXXXX. Other backslashes are dropped. Any input is valid.
func ParseProperties(text string) []Property {
	var out []Property
	lines := strings.Split(strings.ReplaceAll(strings.ReplaceAll(text, "\r\n", "\n"), "\r", "\n"), "\n")
	for i := 0; i < len(lines); i++ {
		line := strings.TrimLeft(lines[i], " \t\f")
		if line == "" || line[0] == '#' || line[0] == '!' {
			continue
		}
		first := i + 1
		for continued(line) {
			line = line[:len(line)-1]
			if i+1 >= len(lines) {
				break
			}
			i++
			line += strings.TrimLeft(lines[i], " \t\f")
		}
		key, value := splitProperty(line)
		out = append(out, Property{Key: unescape(key), Value: unescape(value), Line: first})
	}
	return out
}

func continued(line string) bool {
	n := 0
	for n < len(line) && line[len(line)-1-n] == '\\' {
		n++
	}
	return n%2 == 1
}

// splitProperty splits a logical line at its first unescaped separator.
func splitProperty(line string) (key, value string) {
	end := 0
	for end < len(line) && !strings.ContainsRune("=: \t\f", rune(line[end])) {
		if line[end] == '\\' {
			end++
		}
		end++
	}
	end = min(end, len(line))
	rest := strings.TrimLeft(line[end:], " \t\f")
	if rest != "" && (rest[0] == '=' || rest[0] == ':') {
		rest = strings.TrimLeft(rest[1:], " \t\f")
	}
	return line[:end], rest
}

func unescape(s string) string {
	if !strings.Contains(s, `\`) {
		return s
	}
	var b strings.Builder
	for i := 0; i < len(s); i++ {
		if s[i] != '\\' {
			b.WriteByte(s[i])
			continue
		}
		i++
		if i >= len(s) {
			break
		}
		switch s[i] {
		case 't':
			b.WriteByte('\t')
		case 'n':
			b.WriteByte('\n')
		case 'r':
			b.WriteByte('\r')
		case 'f':
			b.WriteByte('\f')
		case 'u':
			r, used := unicodeEscape(s[i-1:])
			if used == 0 {
				b.WriteByte('u')
				continue
			}
			b.WriteRune(r)
			i += used - 2
		default:
			b.WriteByte(s[i])
		}
	}
	return b.String()
}

// unicodeEscape reads one \uXXXX, or two that form a surrogate pair; used is the number of bytes read.
func unicodeEscape(s string) (r rune, used int) {
	unit := func(s string) (rune, bool) {
		if len(s) < 6 || s[0] != '\\' || s[1] != 'u' {
			return 0, false
		}
		n, err := strconv.ParseUint(s[2:6], 16, 16)
		return rune(n), err == nil
	}
	hi, ok := unit(s)
	if !ok {
		return 0, 0
	}
	if utf16.IsSurrogate(hi) {
		if lo, ok := unit(s[6:]); ok {
			if pair := utf16.DecodeRune(hi, lo); pair != 0xFFFD {
				return pair, 12
			}
		}
	}
	return hi, 6
}

// FormatProperties encodes props in Java's .properties format, one per line.
func FormatProperties(props []Property) string {
	var b strings.Builder
	for _, p := range props {
		b.WriteString(escapeProperty(p.Key, true))
		b.WriteByte('=')
		b.WriteString(escapeProperty(p.Value, false))
		b.WriteByte('\n')
	}
	return b.String()
}

func escapeProperty(s string, key bool) string {
	var b strings.Builder
	for i, r := range s {
		switch {
		case r == '\t':
			b.WriteString(`\t`)
		case r == '\n':
			b.WriteString(`\n`)
		case r == '\r':
			b.WriteString(`\r`)
		case r == '\f':
			b.WriteString(`\f`)
		case r == '\\', r == '=' && key, r == ':' && key, r == ' ' && (key || i == 0),
			(r == '#' || r == '!') && key && i == 0:
			b.WriteByte('\\')
			b.WriteRune(r)
		default:
			b.WriteRune(r)
		}
	}
	return b.String()
}

// Sources holds the inputs of the static configuration, in decreasing precedence.
type Sources struct {
	// Set holds name=value arguments. The last duplicate wins.
	Set []string
	// Env is the environment, as from os.Environ. For example, STELE_LOG_DIRS sets log.dirs.
	Env []string
	// File is the text of a properties file, FileName its path, for messages and for ${config.dir}.
	File     string
	FileName string
	// Container adds the variables and defaults of the apache/kafka image. Its variables rank below those with the prefix
	// STELE_. It needs ReadFile.
	Container bool
	// ClusterID replaces the cluster ID with which a container formats new directories if no setting gives one.
	ClusterID string
	// DataDir is the default of log.dirs and of the metadata log.
	DataDir string
	// ReadFile reads the files that config providers refer to. If it is nil, such a reference is an error.
	ReadFile func(name string) ([]byte, error)
}

// Getenv returns the value of a variable in s.Env, or "". The last duplicate wins.
func (s Sources) Getenv(name string) string {
	for _, pair := range slices.Backward(s.Env) {
		if value, ok := strings.CutPrefix(pair, name+"="); ok {
			return value
		}
	}
	return ""
}

// Warning reports a setting that is ignored or overridden.
type Warning struct {
	Source  string // "--set", "environment", or the file's name
	Name    string
	Message string
}

func (w Warning) String() string { return fmt.Sprintf("%s: %s: %s", w.Source, w.Name, w.Message) }

// SourceError wraps a configuration error with the source of the value.
type SourceError struct {
	Source string
	Err    error
}

func (e *SourceError) Error() string { return e.Source + ": " + e.Err.Error() }
func (e *SourceError) Unwrap() error { return e.Err }

// SyntaxError reports an argument that is not of the form name=value.
type SyntaxError struct{ Argument string }

func (e *SyntaxError) Error() string {
	return fmt.Sprintf("%q is not of the form name=value", e.Argument)
}

// commandVariables are read by the command line, and are not settings.
var commandVariables = []string{"STELE_PROFILE", "STELE_CONFIG_DIR", "STELE_CONTAINER", "STELE_APPLY"}

// fileDirectory stands for the directory of the configuration file in that file's values. A relative path would depend on the
// working directory, as in Kafka.
const fileDirectory = "${config.dir}"

type given struct{ value, source string }

// Parse merges and validates the static configuration. Unknown names, which may belong to plug-ins or newer releases,
// are kept with a warning. An error is a *SourceError that names the setting and its valid range.
func Parse(src Sources) (*Broker, []Warning, error) {
	b := &Broker{given: map[string]given{}}
	var warnings []Warning
	if src.DataDir != "" {
		b.given["log.dirs"] = given{src.DataDir, "--data-dir"}
	}
	fileName := src.FileName
	if fileName == "" {
		fileName = "configuration file"
	}
	props := ParseProperties(src.File)
	seen := map[string]int{}
	for _, p := range props {
		if before, twice := seen[p.Key]; twice {
			warnings = append(warnings, Warning{
				fileName, PrintableName(p.Key), fmt.Sprintf("given twice, line %d replaces line %d", p.Line, before),
			})
		}
		seen[p.Key] = p.Line
		value := strings.ReplaceAll(p.Value, fileDirectory, filepath.Dir(src.FileName))
		b.given[p.Key] = given{value, fmt.Sprintf("%s line %d", fileName, p.Line)}
	}
	if src.Container {
		ignored, err := b.readContainerEnv(src)
		if warnings = append(warnings, ignored...); err != nil {
			return nil, warnings, err
		}
	}
	options := ReadJVMOptions(src.Getenv)
	ignored, err := options.Check()
	if warnings = append(warnings, ignored...); err != nil {
		return nil, warnings, err
	}
	for name, g := range options.settings() {
		if _, set := b.given[name]; !set {
			b.given[name] = g
		}
	}
	for _, pair := range src.Env {
		name, value, ok := strings.Cut(pair, "=")
		if rest, ours := strings.CutPrefix(name, "STELE_"); ok && ours && !slices.Contains(commandVariables, name) {
			b.given[envName(rest)] = given{value, "environment " + name}
		}
	}
	for _, arg := range src.Set {
		name, value, ok := strings.Cut(arg, "=")
		if !ok || name == "" {
			return nil, warnings, &SourceError{"--set", &SyntaxError{arg}}
		}
		b.given[strings.TrimSpace(name)] = given{value, "--set"}
	}
	if _, ok := b.given["log.dir"]; ok && b.given["log.dirs"].source == "--data-dir" {
		delete(b.given, "log.dirs")
	}
	if src.Container {
		b.setContainerDefaults(src)
	}
	if err := b.expandReferences(src); err != nil {
		return nil, warnings, err
	}
	// This comes first, because such a configuration also lacks a controller listener, which is not its real fault.
	if err := b.rejectZooKeeper(); err != nil {
		return nil, warnings, err
	}
	unknown, err := b.validate()
	warnings = append(warnings, unknown...)
	if err != nil {
		return nil, warnings, err
	}
	if err := b.rejectIgnoredSecurity(src); err != nil {
		return nil, warnings, err
	}
	return b, warnings, nil
}

// PrintableName hides a name that may be part of a secret: a multi-line private key whose line continuations are
// missing is parsed as a series of names.
func PrintableName(name string) string {
	if len(name) > 16 && !strings.Contains(name, ".") {
		return "[hidden]"
	}
	return name
}

// envName converts a variable without its prefix to a setting name. As in Kafka's container image, _ stands for a dot, __ for an
// underscore and ___ for a hyphen. It consults the table for names that contain underscores or capitals.
func envName(env string) string {
	separators := strings.NewReplacer("___", "-", "__", "_", "_", ".")
	plain := strings.ToLower(separators.Replace(env))
	if _, ok := brokerTable.byName[plain]; ok {
		return plain
	}
	for name := range brokerTable.byName {
		if strings.EqualFold(strings.ReplaceAll(name, "_", "."), plain) {
			return name
		}
	}
	return plain
}
