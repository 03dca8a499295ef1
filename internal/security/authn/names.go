package authn

import (
	"crypto/x509"
	"encoding/asn1"
	"encoding/hex"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/dlclark/regexp2/v2"
)

// attributeKeywords are the attribute types that RFC 2253 writes by name.
var attributeKeywords = map[string]string{
	"2.5.4.3": "CN", "2.5.4.6": "C", "2.5.4.7": "L", "2.5.4.8": "ST", "2.5.4.9": "STREET", "2.5.4.10": "O",
	"2.5.4.11": "OU", "0.9.2342.19200300.100.1.1": "UID", "0.9.2342.19200300.100.1.25": "DC",
}

// attributeSET is a relative distinguished name; encoding/asn1 requires the suffix.
type attributeSET []struct {
	Type  asn1.ObjectIdentifier
	Value asn1.RawValue
}

// subjectName returns the subject of c as Java's X500Principal.getName does, which is the form that existing ACLs
// contain. pkix.Name.String reorders the attributes and has other keywords.
func subjectName(c *x509.Certificate) string {
	var sets []attributeSET
	_, _ = asn1.Unmarshal(c.RawSubject, &sets) // x509 has validated it
	var parts []string
	for _, set := range slices.Backward(sets) {
		var attributes []string
		for _, a := range set {
			name, known := attributeKeywords[a.Type.String()]
			if !known {
				name = a.Type.String()
			}
			var text string
			if _, err := asn1.Unmarshal(a.Value.FullBytes, &text); known && err == nil {
				attributes = append(attributes, name+"="+escapeAttribute(text))
			} else {
				attributes = append(attributes, name+"=#"+hex.EncodeToString(a.Value.FullBytes))
			}
		}
		parts = append(parts, strings.Join(attributes, "+"))
	}
	return strings.Join(parts, ",")
}

func escapeAttribute(text string) string {
	first, end := len(text)-len(strings.TrimLeft(text, " \r")), len(strings.TrimRight(text, " \r"))
	var b strings.Builder
	for i, r := range text {
		switch {
		case r == 0:
			b.WriteString(`\00`)
			continue
		case i < first || i >= end || strings.ContainsRune(`,=+<>#;"\`, r):
			b.WriteByte('\\')
		}
		b.WriteRune(r)
	}
	return b.String()
}

// A pattern is a Java regular expression. Rules in existing configurations use lookaround, which package regexp lacks.
// Patterns only see names that a trusted CA or the KDC has issued.
type pattern struct{ anywhere, whole *regexp2.Regexp }

func compilePattern(text string) (p pattern, err error) {
	if text, err = fromJavaSyntax(text); err != nil {
		return p, err
	}
	p.anywhere, err = regexp2.Compile(text, regexp2.RE2, regexp2.OptionMaintainCaptureOrder())
	if err == nil {
		p.whole, err = regexp2.Compile(`\A(?:`+text+`)\z`, regexp2.RE2)
	}
	return p, err
}

// javaToken matches a quotation, a named class, another escape, or a character that structures a class.
var javaToken = regexp.MustCompile(`(?s)\\Q.*?(?:\\E|$)|\\[pP]\{\w+\}|\\.|\[\^?\]?|\]|&&`)

var posixClasses = strings.Fields("Lower Upper ASCII Alpha Digit Alnum Punct Graph Print Blank Cntrl XDigit Space")

// fromJavaSyntax rewrites the constructs that regexp2 lacks. It rejects those that regexp2 would read differently,
// because they would map clients to the wrong principal.
func fromJavaSyntax(text string) (rewritten string, err error) {
	inClass := false
	rewritten = javaToken.ReplaceAllStringFunc(text, func(token string) string {
		name := strings.TrimSuffix(token[min(3, len(token)):], "}")
		switch {
		case strings.HasPrefix(token, `\Q`):
			return regexp.QuoteMeta(strings.TrimSuffix(token[2:], `\E`))
		case token[0] == '\\' && slices.Contains(posixClasses, name):
			if name = strings.ToLower(name); token[1] == 'P' {
				name = "^" + name
			}
			if inClass {
				return "[:" + name + ":]"
			}
			return "[[:" + name + ":]]"
		case inClass && (token[0] == '[' || token == "&&"):
			err = fmt.Errorf("nested character classes and && are not supported in `%s`", text)
		case token[0] == '[' || token == "]":
			inClass = token != "]"
		}
		return token
	})
	return rewritten, err
}

func (p pattern) matches(text string) bool {
	ok, _ := p.whole.MatchString(text) // an error is no match
	return ok
}

var replacementPart = regexp.MustCompile(`\\.|\$[0-9]+|\$\{\w+\}`)

// replace substitutes up to count matches, or all for -1. The replacement has Java's syntax: $1, ${name} and \x.
func (p pattern) replace(text, replacement string, count int) (string, error) {
	return p.anywhere.ReplaceFunc(text, func(m regexp2.Match) string {
		return replacementPart.ReplaceAllStringFunc(replacement, func(part string) string {
			if part[0] == '\\' {
				return part[1:]
			}
			if name, named := strings.CutPrefix(part, "${"); named {
				if group := m.GroupByName(strings.TrimSuffix(name, "}")); group != nil {
					return group.String()
				}
			}
			// The longest number that is a group counts; further digits are text.
			for end := len(part); end > 1; end-- {
				if n, err := strconv.Atoi(part[1:end]); err == nil && n < m.GroupCount() {
					return m.GroupByNumber(n).String() + part[end:]
				}
			}
			return part
		})
	}, -1, count)
}

// withCase applies the L or U flag of a rule.
func withCase(name, flag string) string {
	switch flag {
	case "L":
		return strings.ToLower(name)
	case "U":
		return strings.ToUpper(strings.ReplaceAll(name, "ß", "SS")) // as in Java
	}
	return name
}

// subjectRules map certificate subjects to user names (KIP-371). The first rule that matches applies.
type subjectRules []subjectRule

type subjectRule struct {
	pattern           *pattern // nil for DEFAULT
	replacement, flag string
}

// nextSubjectRule matches one rule and the comma after it. Commas inside a rule need no escape.
var nextSubjectRule = regexp.MustCompile(
	`^\s*(?:(DEFAULT)|RULE:(?P<pattern>(?:[^/\\]|\\.)*)/(?P<replacement>(?:[^/\\]|\\.)*)/(?P<flag>[LU])?)?\s*(?:,|$)`)

func parseSubjectRules(text string) (rules subjectRules, err error) {
	for text != "" {
		parts := nextSubjectRule.FindStringSubmatch(text)
		if parts == nil {
			return nil, fmt.Errorf("ssl.principal.mapping.rules: %q is neither DEFAULT nor RULE:pattern/replacement/[LU]",
				text)
		}
		text = text[len(parts[0]):]
		if parts[1] != "" {
			rules = append(rules, subjectRule{})
		} else if strings.Contains(parts[0], "RULE:") {
			p, err := compilePattern(parts[2])
			if err != nil {
				return nil, fmt.Errorf("ssl.principal.mapping.rules: %w", err)
			}
			rules = append(rules, subjectRule{&p, parts[3], parts[4]})
		}
	}
	return rules, nil
}

func (rules subjectRules) user(subject string) (string, error) {
	for _, r := range rules {
		if r.pattern == nil {
			return subject, nil
		}
		if r.pattern.matches(subject) {
			name, err := r.pattern.replace(subject, r.replacement, -1)
			return withCase(name, r.flag), err
		}
	}
	return "", fmt.Errorf("no rule in ssl.principal.mapping.rules matches the subject %s", subject)
}

// kerberosRules map Kerberos principals to user names, in the syntax of MIT's auth_to_local. The first rule that
// matches applies.
type kerberosRules struct {
	defaultRealm string
	rules        []kerberosRule
}

type kerberosRule struct {
	components        int // 0 for DEFAULT
	format            string
	filter, search    *pattern // either may be nil
	replacement, flag string
	count             int // of replacements; -1 for all
}

var (
	kerberosRuleSyntax = regexp.MustCompile(
		`^RULE:\[([1-9]):([^\]]*)\](?:\(([^)]*)\))?(?:s/([^/]*)/([^/]*)/(g?))?/?([LU]?)$`)
	componentReference = regexp.MustCompile(`\$[0-9]*`)
)

func parseKerberosRules(texts []string, defaultRealm string) (kerberosRules, error) {
	parsed := kerberosRules{defaultRealm: defaultRealm}
	for _, text := range texts {
		rule, err := parseKerberosRule(text)
		if err != nil {
			return parsed, fmt.Errorf("sasl.kerberos.principal.to.local.rules: %s: %w", text, err)
		}
		parsed.rules = append(parsed.rules, rule)
	}
	return parsed, nil
}

func parseKerberosRule(text string) (rule kerberosRule, err error) {
	if text == "DEFAULT" {
		return rule, nil
	}
	parts := kerberosRuleSyntax.FindStringSubmatch(text)
	if parts == nil {
		return rule, fmt.Errorf("expected DEFAULT or RULE:[n:format](pattern)s/pattern/replacement/[g][/L|/U]")
	}
	rule = kerberosRule{
		components: int(parts[1][0] - '0'), format: parts[2], replacement: parts[5], flag: parts[7], count: 1,
	}
	if parts[6] == "g" {
		rule.count = -1
	}
	for _, reference := range componentReference.FindAllString(rule.format, -1) {
		if n, err := strconv.Atoi(reference[1:]); err != nil || n > rule.components {
			return rule, fmt.Errorf("%s is not between $0 and $%d", reference, rule.components)
		}
	}
	optional := func(text string) *pattern {
		if text == "" || err != nil {
			return nil
		}
		var p pattern
		p, err = compilePattern(text)
		return &p
	}
	rule.filter, rule.search = optional(parts[3]), optional(parts[4])
	return rule, err
}

// user maps the principal with the given components, of which there is at least one.
func (k kerberosRules) user(components []string, realm string) (name string, err error) {
	principal := strings.Join(components, "/") + "@" + realm
	values := append([]string{realm}, components...)
	for _, r := range k.rules {
		switch {
		case r.components == 0 && realm == k.defaultRealm && len(components) <= 2:
			name = components[0]
		case r.components == len(components):
			name = componentReference.ReplaceAllStringFunc(r.format, func(reference string) string {
				n, _ := strconv.Atoi(reference[1:]) // checked when parsed
				return values[n]
			})
			if r.filter != nil && !r.filter.matches(name) {
				continue
			}
			if r.search != nil {
				name, err = r.search.replace(name, r.replacement, r.count)
			}
		default:
			continue
		}
		if err == nil && (name == "" || strings.ContainsAny(name, "/@")) {
			err = fmt.Errorf("sasl.kerberos.principal.to.local.rules maps %s to %q, which is not a simple name",
				principal, name)
		}
		return withCase(name, r.flag), err
	}
	return "", fmt.Errorf("no rule in sasl.kerberos.principal.to.local.rules matches %s", principal)
}
