package config

import (
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

const (
	providerPrefix  = "config.providers."
	providerPackage = "org.apache.kafka.common.config.provider."
)

// reference matches ${provider:key} and ${provider:path:key}.
var reference = regexp.MustCompile(`\$\{([^}:]+):(?:([^}:]*):)?([^}]*)\}`)

// provider returns the value of key at path. Its errors never contain the value.
type provider func(path, key string) (string, error)

// expandReferences replaces config provider references (KIP-297, KIP-421) in all values. Substituted text is not
// expanded again. Unlike in Kafka, a reference that cannot be resolved is an error instead of a literal value.
func (b *Broker) expandReferences(src Sources) error {
	providers := map[string]provider{}
	for _, name := range b.List(ConfigProviders) {
		p, err := b.newProvider(name, src)
		if err != nil {
			return &SourceError{b.given["config.providers"].source, fmt.Errorf("config provider %s: %w", name, err)}
		}
		providers[name] = p
	}
	b.providers = providers
	for _, name := range b.GivenNames() {
		g := b.given[name]
		var err error
		g.value, err = b.expand(name, g.value)
		if err != nil {
			return &SourceError{g.source, err}
		}
		b.given[name] = g
	}
	return nil
}

func (b *Broker) expand(name, value string) (string, error) {
	var errs error
	value = reference.ReplaceAllStringFunc(value, func(text string) string {
		parts := reference.FindStringSubmatch(text)
		p, declared := b.providers[parts[1]]
		if !declared {
			errs = fmt.Errorf("config provider %q is not declared; add it to config.providers and set %s%s.class",
				parts[1], providerPrefix, parts[1])
			return ""
		}
		value, err := p(parts[2], parts[3])
		errs = errors.Join(errs, err)
		return value
	})
	if errs != nil {
		return "", fmt.Errorf("cannot resolve %s: %w", name, errs)
	}
	return value, nil
}

// ForListener returns the layers with only those per-broker dynamic settings that apply to the listener, and with
// their config provider references resolved. References keep passwords out of the metadata log.
func (l Layers) ForListener(listener string) (Layers, error) {
	own := map[string]string{}
	for name, value := range l.Broker {
		d, known := BrokerDef(name)
		forAllListeners := known && d.IsListenerSecurity() && IgnoredDynamic(name, value) == ""
		if ListenerOf(name) != listener && !forAllListeners {
			continue
		}
		var err error
		if own[name], err = l.Static.expand(name, value); err != nil {
			return l, err
		}
	}
	l.Broker = own
	return l, nil
}

func (b *Broker) newProvider(name string, src Sources) (provider, error) {
	option := func(suffix string) string { return strings.TrimSpace(b.given[providerPrefix+name+suffix].value) }
	files := providerFiles{src.ReadFile, SplitList(option(".param.allowed.paths"))}
	switch class := option(".class"); class {
	case providerPackage + "EnvVarConfigProvider":
		return envProvider(src.Env, option(".param.allowlist.pattern"))
	case providerPackage + "FileConfigProvider":
		return files.property, nil
	case providerPackage + "DirectoryConfigProvider":
		return files.content, nil
	default:
		return nil, fmt.Errorf("class %q is not supported; set %s%s.class to %sEnvVarConfigProvider, "+
			"FileConfigProvider or DirectoryConfigProvider", class, providerPrefix, name, providerPackage)
	}
}

// envProvider resolves environment variables whose whole name matches allowlist, or all if it is empty (KIP-887).
func envProvider(env []string, allowlist string) (provider, error) {
	allowed, err := regexp.Compile("^(?:" + allowlist + ")$")
	if err != nil {
		return nil, fmt.Errorf("allowlist.pattern: %w", err)
	}
	return func(path, key string) (string, error) {
		if path != "" {
			return "", fmt.Errorf("a reference to an environment variable has no path or default; remove %q", ":"+key)
		}
		if allowlist != "" && !allowed.MatchString(key) {
			return "", fmt.Errorf("environment variable %s does not match allowlist.pattern", key)
		}
		for _, pair := range env {
			if value, ok := strings.CutPrefix(pair, key+"="); ok {
				return value, nil
			}
		}
		return "", fmt.Errorf("environment variable %s is not set", key)
	}, nil
}

// providerFiles reads files under the allowed paths, or anywhere if there are none (KIP-993).
type providerFiles struct {
	readFile func(name string) ([]byte, error)
	allowed  []string
}

func (f providerFiles) read(name string) (string, error) {
	contains := func(root string) bool {
		relative, err := filepath.Rel(root, name)
		return err == nil && filepath.IsLocal(relative)
	}
	if len(f.allowed) > 0 && !slices.ContainsFunc(f.allowed, contains) {
		return "", fmt.Errorf("%s is outside allowed.paths", name)
	}
	if f.readFile == nil {
		return "", fmt.Errorf("cannot read %s: this configuration has no file access", name)
	}
	data, err := f.readFile(filepath.Clean(name))
	return string(data), err
}

// property returns the last value of key in a properties file.
func (f providerFiles) property(file, key string) (string, error) {
	text, err := f.read(file)
	if err != nil {
		return "", err
	}
	for _, p := range slices.Backward(ParseProperties(text)) {
		if p.Key == key {
			return p.Value, nil
		}
	}
	return "", fmt.Errorf("%s has no property %s", file, key)
}

// content returns the whole content of a file in dir (KIP-632).
func (f providerFiles) content(dir, file string) (string, error) {
	if filepath.Base(file) != file {
		return "", fmt.Errorf("%q is not the name of a file in %s", file, dir)
	}
	return f.read(filepath.Join(dir, file))
}

// ExpandClient returns a client's properties with their config provider references resolved, and without the
// properties that declare the providers. Only Env and ReadFile of src are used.
func ExpandClient(properties map[string]string, src Sources) (map[string]string, error) {
	b := &Broker{given: map[string]given{}}
	for name, value := range properties {
		b.given[name] = given{value: value}
	}
	// Without providers, Java leaves ${...} as it is; it can be part of a password.
	if len(SplitList(properties["config.providers"])) > 0 {
		if err := b.expandReferences(src); err != nil {
			return nil, errors.Unwrap(err)
		}
	}
	expanded := map[string]string{}
	for name, g := range b.given {
		if name != "config.providers" && !strings.HasPrefix(name, providerPrefix) {
			expanded[name] = g.value
		}
	}
	return expanded, nil
}
