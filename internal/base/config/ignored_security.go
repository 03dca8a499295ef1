package config

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/agnivade/levenshtein"
)

// restrictingSettings are the settings without which a node starts, but lets in more clients than with them.
var restrictingSettings = []string{
	"listeners", "listener.security.protocol.map", "authorizer.class.name", "ssl.client.auth",
	"ssl.enabled.protocols", "ssl.cipher.suites", "sasl.oauthbearer.expected.audience", "sasl.oauthbearer.expected.issuer",
	"http.listen", "http.security.protocol",
}

// maxTypos is the number of wrong letters up to which an unknown name counts as a misspelled setting.
const maxTypos = 2

var (
	// securityName matches names with which the start scripts of other images turn on security, such as enable.sasl.
	securityName = regexp.MustCompile(`^((enable|use|require)\.)?(sasl|ssl|tls|security|auth[a-z]*|acls?)(\.|$)`)
	loginSetting = regexp.MustCompile(`sasl\.(enabled\.mechanisms|jaas\.config)$`)
	// serviceLink matches the variables that Kubernetes defines for a service with a name such as kafka-tls.
	serviceLink = regexp.MustCompile(`\.(service\.host$|port(\.|$))`)
	turnedOff   = regexp.MustCompile(`(?i)^(|plaintext|false|no|none|off|0)$`)
)

// rejectIgnoredSecurity returns a *SourceError if an input that has no effect seems to ask for security that the node
// would lack. A warning is not enough there, because a node that is open to everyone seems to work.
func (b *Broker) rejectIgnoredSecurity(src Sources) error {
	listeners, _ := ParseListeners(b.String(Listeners))
	isOpen := func(l Listener) bool {
		protocol, _ := b.SecurityProtocol(l.Name)
		return protocol == Plaintext
	}
	isAllOpen := len(slices.DeleteFunc(listeners, isOpen)) == 0

	for _, name := range b.GivenNames() {
		g := b.given[name]
		if turnedOff.MatchString(g.value) {
			continue
		}
		if advice := b.missingRestriction(name); advice != "" {
			return &SourceError{g.source, fmt.Errorf("%s would have no effect, and leave the node more open: %s", name, advice)}
		}
		_, known := LookupBroker(name)
		asksForSecurity := !known && securityName.MatchString(name) && !serviceLink.MatchString(name)
		asksForLogins := known && loginSetting.MatchString(name)
		// A dedicated controller often gets the brokers' settings, and has no listener for clients.
		servesAnybody := src.Container && isAllOpen && b.HasRole("broker")
		if servesAnybody && (asksForSecurity || asksForLogins) {
			return &SourceError{g.source, fmt.Errorf("%s would have no effect, because no listener uses TLS or SASL: "+
				"remove it if the node may be open to everyone, or let `stele init` write secure settings", PrintableName(name))}
		}
	}

	const allowPlaintext = "ALLOW_PLAINTEXT_LISTENER" // a variable of Bitnami's image
	forbidsPlaintext := src.Getenv(allowPlaintext) != "" && turnedOff.MatchString(src.Getenv(allowPlaintext))
	if src.Container && forbidsPlaintext && slices.ContainsFunc(b.ClientListeners(), isOpen) {
		return &SourceError{"environment " + allowPlaintext,
			errors.New("a listener uses PLAINTEXT: secure that listener, or remove the variable")}
	}
	return nil
}

// missingRestriction returns advice if name was meant to be one of restrictingSettings but has no effect, and otherwise "".
func (b *Broker) missingRestriction(name string) string {
	listener, setting, prefixed := splitListenerPrefix(name)
	if !prefixed {
		setting = name
	}
	if _, known := LookupBroker(name); known {
		if prefixed && setting == "ssl.client.auth" && !b.mentionsListener(listener) {
			return "no listener has the name " + listener + "; correct the name, or remove the setting"
		}
		return ""
	}
	// KAFKA_LISTENER_NAME_MY_SSL_SSL_CLIENT_AUTH does not apply to the listener MY_SSL, but to a listener MY.
	if prefixed && strings.HasSuffix(setting, ".ssl.client.auth") {
		return "in a variable, write the _ of a listener's name as __, as in KAFKA_LISTENER_NAME_MY__SSL_SSL_CLIENT_AUTH"
	}
	for _, restricting := range restrictingSettings {
		meant := strings.TrimSuffix(name, setting) + restricting
		if g, isSet := b.given[meant]; isSet && g.source != containerDefault {
			continue
		}
		isMisspelled := levenshtein.ComputeDistance(strings.ToLower(setting), restricting) <= maxTypos
		// Examples are ssl.client.authentication, and listeners.file, from which some images read the value.
		isLonger := strings.HasPrefix(setting, restricting)
		if isMisspelled || isLonger || setting+".name" == restricting {
			return "set " + meant + " instead, or remove the setting"
		}
	}
	return ""
}
