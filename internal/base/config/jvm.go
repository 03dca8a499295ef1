package config

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// optionVariables hold options for Kafka's JVM. They are in the order in which the JVM sees them, so a later definition
// of a system property wins. The JVM itself reads those with JAVA in their name, and Kafka's scripts read the others.
var optionVariables = []string{
	"JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", "KAFKA_HEAP_OPTS", "KAFKA_JVM_PERFORMANCE_OPTS", "KAFKA_GC_LOG_OPTS",
	"KAFKA_JMX_OPTS", "KAFKA_LOG4J_OPTS", "KAFKA_OPTS", "EXTRA_ARGS", "_JAVA_OPTIONS",
}

// The system properties that take effect. Package authn applies them.
const (
	PropertyJAASFile           = "java.security.auth.login.config"
	PropertyKerberosFile       = "java.security.krb5.conf"
	PropertyTrustStore         = "javax.net.ssl.trustStore"
	PropertyTrustStorePassword = "javax.net.ssl.trustStorePassword"
	PropertyTrustStoreType     = "javax.net.ssl.trustStoreType"
	PropertyAllowedModules     = "org.apache.kafka.allowed.login.modules"
	PropertyDisallowedModules  = "org.apache.kafka.disallowed.login.modules"
	PropertyAllowedOAuthURLs   = "org.apache.kafka.sasl.oauthbearer.allowed.urls"
)

// treatment is what happens to a JVM option.
type treatment int8

const (
	applied treatment = iota
	// ignoredWithWarning is for an option whose absence lets no one in who was kept out under Kafka.
	ignoredWithWarning
	// rejected is for an option that may be part of the operator's security policy.
	rejected
)

// An optionRule matches an option in the form -DNAME=VALUE or as it was written. The advice completes a message.
type optionRule struct {
	pattern   *regexp.Regexp
	treatment treatment
	advice    string
}

// onProperties returns a rule for the system properties whose whole name matches one of the regular expressions.
func onProperties(t treatment, advice string, names ...string) optionRule {
	return optionRule{regexp.MustCompile(`^-D(` + strings.Join(names, "|") + `)(=|$)`), t, advice}
}

func onOptions(t treatment, advice, pattern string) optionRule {
	return optionRule{regexp.MustCompile(pattern), t, advice}
}

// optionRules are tried in order. The security namespaces of the JDK and of Kafka are rejected as a whole, so that a
// property that this table does not know is never ignored.
var optionRules = []optionRule{
	onProperties(applied, "", PropertyJAASFile, PropertyKerberosFile, PropertyTrustStore, PropertyTrustStorePassword,
		PropertyTrustStoreType, PropertyAllowedModules, PropertyDisallowedModules, PropertyAllowedOAuthURLs),

	onProperties(ignoredWithWarning, "as in Kafka, listeners use only ssl.keystore.location",
		`javax\.net\.ssl\.keyStore\w*`),
	onProperties(ignoredWithWarning, "use --log-level debug", `(javax?|sun)\.[\w.]+\.debug`),
	onProperties(ignoredWithWarning, "Stele offers neither renegotiation nor DHE",
		`jdk\.tls\.(rejectClientInitiatedRenegotiation|ephemeralDHKeySize)`),
	onProperties(ignoredWithWarning, "it adjusts a mechanism of Java that Stele does not have",
		`java\.security\.egd`, `javax\.security\.auth\.useSubjectCredsOnly`, `jdk\.tls\.acknowledgeCloseNotify`,
		`jdk\.tls\.(client|server)\.enableSessionTicketExtension`, `javax\.net\.ssl\.sessionCacheSize`,
		`org\.apache\.kafka\.(sasl\.oauthbearer\.allowed\.files|automatic\.config\.providers)`),
	onOptions(ignoredWithWarning, "this value asks for nothing that Stele lacks",
		`^-D(java\.security\.manager=(dis)?allow|`+
			`(com\.redhat\.fips|com\.sun\.net\.ssl\.checkRevocation|com\.sun\.security\.enableCRLDP)=false)$`),

	onProperties(rejected, "select versions and suites with ssl.enabled.protocols and ssl.cipher.suites",
		`jdk\.tls\.(disabledAlgorithms|(client|server)\.(protocols|cipherSuites))`, `https\.(protocols|cipherSuites)`),
	onProperties(rejected, "Stele consults neither CRLs nor OCSP; deny revoked principals with ACLs",
		`com\.sun\.net\.ssl\.checkRevocation`, `com\.sun\.security\.(enableCRLDP|ocsp\.[^=]+)`, `ocsp\.[^=]+`),
	onProperties(rejected, "put the realm and the KDC into the file that java.security.krb5.conf names",
		`java\.security\.krb5\.(realm|kdc)`),
	onProperties(rejected, "make sure that your security does not depend on it",
		`(javax?|jdk|sun|com\.sun|com\.ibm)\.(security|net\.ssl|tls|certpath|jsse2?)\.[^=]+`, `jsse\.[^=]+`,
		`org\.(bouncycastle|apache\.kafka)\.[^=]+`, `com\.redhat\.fips`),
	onOptions(rejected, "Stele does not read options from files; put those that it needs into KAFKA_OPTS",
		`^(@|-XX:(VMOptionsFile|Flags)=)`),

	onProperties(ignoredWithWarning, "set the variables HTTPS_PROXY and NO_PROXY instead",
		`https?\.(proxy\w+|nonProxyHosts)`, `socksProxy\w+`),
	onProperties(ignoredWithWarning, "there is no JMX; scrape /metrics on http.listen",
		`com\.sun\.management\.[^=]+`, `java\.rmi\.[^=]+`),
	onOptions(ignoredWithWarning, "Stele cannot load Java agents; for metrics, scrape /metrics on http.listen",
		`^-(javaagent|agentlib|agentpath):`),
	onOptions(ignoredWithWarning, "there is no JVM; only a JAAS file can refer to this property", `^-D`),
}

// JVMOptions are the options that Kafka's JVM would get from the environment.
type JVMOptions []jvmOption

type jvmOption struct{ variable, text string }

// quotedWord matches an option in a variable that the JVM reads, where quotes protect spaces.
var (
	quotedWord = regexp.MustCompile(`(?:"[^"]*"|'[^']*'|\S)+`)
	quotation  = regexp.MustCompile(`"([^"]*)"|'([^']*)'`)
)

// ReadJVMOptions returns the options in KAFKA_OPTS and in the other variables that reach Kafka's JVM.
func ReadJVMOptions(getenv func(name string) string) (options JVMOptions) {
	for _, variable := range optionVariables {
		words := strings.Fields(getenv(variable)) // Kafka's scripts give quotes no meaning
		if strings.Contains(variable, "JAVA") {
			words = quotedWord.FindAllString(getenv(variable), -1)
			for i := range words {
				words[i] = quotation.ReplaceAllString(words[i], "$1$2")
			}
		}
		for _, word := range words {
			options = append(options, jvmOption{variable, word})
		}
	}
	return options
}

// property returns the system property that o defines, if it is a -D option.
func (o jvmOption) property() (name, value string, ok bool) {
	definition, ok := strings.CutPrefix(o.text, "-D")
	name, value, _ = strings.Cut(definition, "=")
	if name == PropertyJAASFile {
		value = strings.TrimPrefix(value, "=") // Java allows a second = here
	}
	return name, value, ok
}

// Properties returns the system properties that the -D options define.
func (options JVMOptions) Properties() map[string]string {
	properties := map[string]string{}
	for _, o := range options {
		if name, value, ok := o.property(); ok {
			properties[name] = value
		}
	}
	return properties
}

// Check returns a warning for each option without effect. The error is a *SourceError for the first option that affects
// security and cannot be applied. Neither contains the value of an option, which may be a password.
func (options JVMOptions) Check() (warnings []Warning, err error) {
	for _, o := range options {
		// Heap sizes, garbage collectors and the like come by the dozen, so they share one warning per variable.
		warning := Warning{"environment", o.variable, "ignored: options that tune the JVM, because there is none"}
		at := slices.IndexFunc(optionRules, func(r optionRule) bool { return r.pattern.MatchString(o.text) })
		if at >= 0 {
			rule, source := optionRules[at], "environment "+o.variable
			name, _, _ := strings.Cut(o.text, "=")
			switch rule.treatment {
			case applied:
				continue
			case rejected:
				return warnings, &SourceError{source, fmt.Errorf(
					"%s may affect security, and Stele cannot apply it: %s, then remove the option", name, rule.advice)}
			}
			warning = Warning{source, name, "ignored: " + rule.advice}
		}
		if !slices.Contains(warnings, warning) {
			warnings = append(warnings, warning)
		}
	}
	return warnings, nil
}

// Settings returns the system properties that are also settings of Stele.
func (options JVMOptions) Settings() map[string]string {
	settings := map[string]string{}
	for name, g := range options.settings() {
		settings[name] = g.value
	}
	return settings
}

func (options JVMOptions) settings() map[string]given {
	settings := map[string]given{}
	for _, o := range options {
		name, value, ok := o.property()
		if ok && (name == PropertyJAASFile || name == PropertyKerberosFile) {
			settings[name] = given{value, "environment " + o.variable}
		}
	}
	return settings
}
