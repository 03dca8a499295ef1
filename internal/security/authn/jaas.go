package authn

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"github.com/stelelog/stele/internal/base/config"
)

// A loginModule is one entry of a JAAS configuration.
type loginModule struct {
	class   string
	options map[string]string
}

func (m loginModule) enabled(option string) bool { return strings.EqualFold(m.options[option], "true") }

// moduleMechanisms lists the mechanisms that each known login module configures.
var moduleMechanisms = map[string][]string{
	"org.apache.kafka.common.security.plain.PlainLoginModule":             {config.MechanismPlain},
	"org.apache.kafka.common.security.scram.ScramLoginModule":             {config.MechanismScram256, config.MechanismScram512},
	"org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule": {config.MechanismOAuthBearer},
	"com.sun.security.auth.module.Krb5LoginModule":                        {config.MechanismGSSAPI},
	"com.ibm.security.auth.module.Krb5LoginModule":                        {config.MechanismGSSAPI},
}

// jaasSource tells where the JAAS configuration of a listener or a client is found.
type jaasSource struct {
	inline   string   // sasl.jaas.config, if it takes precedence over the file
	file     string   // java.security.auth.login.config
	sections []string // of the file, most specific first
	fallback string   // sasl.jaas.config without a prefix, which Kafka's brokers ignore
}

// module returns the login module for a mechanism. Without one, it returns a module with no options.
func (l *loader) module(source jaasSource, mechanism string) (loginModule, error) {
	modules, origin, err := l.modules(source)
	if err != nil {
		return loginModule{}, fmt.Errorf("%s: %w", origin, err)
	}
	for _, m := range modules {
		if moduleMechanisms[m.class] == nil {
			return loginModule{}, fmt.Errorf("%s: login module %s is not supported: Stele cannot load Java plug-ins",
				origin, m.class)
		}
		if err := l.checkModuleAllowed(m.class); err != nil {
			return loginModule{}, fmt.Errorf("%s: %w", origin, err)
		}
	}
	for _, m := range modules {
		if slices.Contains(moduleMechanisms[m.class], mechanism) {
			return m, nil
		}
	}
	// Kafka takes a user name and password from either of these modules.
	if len(modules) == 1 && mechanism != config.MechanismGSSAPI && mechanism != config.MechanismOAuthBearer {
		return loginModule{options: map[string]string{
			"username": modules[0].options["username"], "password": modules[0].options["password"],
		}}, nil
	}
	return loginModule{}, nil
}

// checkModuleAllowed applies the system properties that restrict login modules. As in Kafka, the list of allowed
// modules replaces that of disallowed ones.
func (l *loader) checkModuleAllowed(class string) error {
	allowed, restricted := l.systemList(config.PropertyAllowedModules)
	if restricted && !slices.Contains(allowed, class) {
		return fmt.Errorf("login module %s is not in -D%s; add it there", class, config.PropertyAllowedModules)
	}
	disallowed, _ := l.systemList(config.PropertyDisallowedModules)
	if !restricted && slices.Contains(disallowed, class) {
		return fmt.Errorf("login module %s is in -D%s; remove it there", class, config.PropertyDisallowedModules)
	}
	return nil
}

func (l *loader) modules(source jaasSource) (modules []loginModule, origin string, err error) {
	if strings.TrimSpace(source.inline) == "" && source.file != "" {
		origin = "JAAS file " + source.file
		text, err := l.read(strings.TrimPrefix(source.file, "file:"))
		if err != nil {
			return nil, origin, err
		}
		sections, err := parseJAASFile(string(text))
		if err != nil {
			return nil, origin, err
		}
		for _, name := range source.sections {
			if modules, ok := sections[name]; ok {
				return modules, origin, l.expandProperties(modules)
			}
		}
	}
	if strings.TrimSpace(source.inline) == "" {
		source.inline = source.fallback
	}
	modules, err = parseJAAS(source.inline)
	return modules, "sasl.jaas.config", err
}

// propertyReference matches ${NAME}, and also ${{TEXT}}, which Java leaves unchanged.
var propertyReference = regexp.MustCompile(`(?s)\$\{\{.*?(\}\}|$)|\$\{[^}]*\}`)

// expandProperties replaces references to system properties in option values, as Java does in a JAAS file but not in
// sasl.jaas.config. The error omits the reference, which may be part of a password.
func (l *loader) expandProperties(modules []loginModule) error {
	properties := map[string]string{"/": "/"}
	if home := l.env.Getenv("HOME"); home != "" {
		properties["user.home"] = home
	}
	maps.Copy(properties, l.system)
	for _, m := range modules {
		for _, option := range slices.Sorted(maps.Keys(m.options)) {
			text, resolved := m.options[option], true
			m.options[option] = propertyReference.ReplaceAllStringFunc(text, func(reference string) string {
				if strings.HasPrefix(reference, "${{") {
					return reference
				}
				value, defined := properties[reference[len("${"):len(reference)-1]]
				resolved = resolved && defined
				return value
			})
			if !resolved || (text != "" && m.options[option] == "") {
				return fmt.Errorf("option %s refers to a system property that is undefined or empty; define it with "+
					"-DNAME=VALUE in KAFKA_OPTS", option)
			}
		}
	}
	return nil
}

// parseJAAS parses login modules of the form `CLASS FLAG name=value ...;`. An error gives the line but never the text,
// which may be a password.
func parseJAAS(text string) ([]loginModule, error) {
	s := &jaasScanner{text: []rune(text), line: 1}
	modules := s.modules()
	s.expect(endOfText, "a login module")
	return modules, s.err
}

// parseJAASFile parses sections of the form `NAME { MODULES };`.
func parseJAASFile(text string) (map[string][]loginModule, error) {
	s := &jaasScanner{text: []rune(text), line: 1}
	sections := map[string][]loginModule{}
	for s.err == nil && s.peek() != endOfText {
		name := s.word("a section name")
		s.expect('{', "{")
		sections[name] = s.modules()
		s.expect('}', "}")
		s.expect(';', "; after }")
	}
	return sections, s.err
}

const endOfText rune = -1

// jaasScanner reads JAAS syntax. After the first error, every method returns at once.
type jaasScanner struct {
	text []rune
	line int
	err  error
}

func (s *jaasScanner) fail(expected string) {
	if s.err == nil {
		s.err = fmt.Errorf("line %d: expected %s", s.line, expected)
	}
	s.text = nil
}

func (s *jaasScanner) modules() (modules []loginModule) {
	for s.err == nil && s.peek() != endOfText && s.peek() != '}' {
		m := loginModule{class: s.word("the class of a login module"), options: map[string]string{}}
		const flags = "required, requisite, sufficient or optional after the class"
		if flag := strings.ToLower(s.word(flags)); !slices.Contains(
			[]string{"required", "requisite", "sufficient", "optional"}, flag) {
			s.fail(flags)
		}
		for s.err == nil && s.peek() != ';' {
			name := s.word("an option, or ; at the end of the login module")
			s.expect('=', "= after the name of an option")
			m.options[name] = s.word("a value; put it in double quotes")
		}
		s.expect(';', ";")
		modules = append(modules, m)
	}
	return modules
}

func (s *jaasScanner) advance() rune {
	if len(s.text) == 0 {
		return endOfText
	}
	r := s.text[0]
	s.text = s.text[1:]
	if r == '\n' {
		s.line++
	}
	return r
}

func (s *jaasScanner) at(a, b rune) bool { return len(s.text) >= 2 && s.text[0] == a && s.text[1] == b }

// peek skips white space and comments, and returns the next character without consuming it.
func (s *jaasScanner) peek() rune {
	for len(s.text) > 0 {
		switch {
		case s.text[0] <= ' ':
			s.advance()
		case s.at('/', '/'):
			for len(s.text) > 0 && s.advance() != '\n' {
			}
		case s.at('/', '*'):
			for s.text = s.text[2:]; len(s.text) > 0 && !s.at('*', '/'); {
				s.advance()
			}
			s.text = s.text[min(2, len(s.text)):]
		default:
			return s.text[0]
		}
	}
	return endOfText
}

func (s *jaasScanner) expect(r rune, description string) {
	if s.peek() != r {
		s.fail(description)
	}
	s.advance()
}

// word reads a bare word or a quoted string.
func (s *jaasScanner) word(description string) string {
	if quote := s.peek(); quote == '"' || quote == '\'' {
		return s.quoted(s.advance())
	}
	var word []rune
	for len(s.text) > 0 && (unicode.IsLetter(s.text[0]) || unicode.IsDigit(s.text[0]) ||
		strings.ContainsRune("._-$*", s.text[0])) {
		word = append(word, s.advance())
	}
	if len(word) == 0 {
		s.fail(description)
	}
	return string(word)
}

var jaasEscapes = map[rune]rune{'a': '\a', 'b': '\b', 'f': '\f', 'n': '\n', 'r': '\r', 't': '\t', 'v': '\v'}

// quoted reads the rest of a string, with the escapes of Java's StreamTokenizer.
func (s *jaasScanner) quoted(quote rune) string {
	var value []rune
	for {
		r := s.advance()
		switch r {
		case quote:
			return string(value)
		case endOfText:
			s.fail("a closing quote")
			return ""
		case '\\':
			r = s.escape()
		}
		value = append(value, r)
	}
}

func (s *jaasScanner) escape() rune {
	r := s.advance()
	if plain, ok := jaasEscapes[r]; ok {
		return plain
	}
	if r < '0' || r > '7' {
		return r
	}
	code := r - '0'
	for digits := 1; digits < 3 && code < 0o40 && len(s.text) > 0 && s.text[0] >= '0' && s.text[0] <= '7'; digits++ {
		code = code*8 + s.advance() - '0'
	}
	return code
}

var errNoPassword = errors.New("the JAAS login module needs the options username and password")
