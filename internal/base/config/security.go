package config

import (
	"slices"
	"strings"
)

// The supported SASL mechanisms.
const (
	MechanismGSSAPI      = "GSSAPI"
	MechanismOAuthBearer = "OAUTHBEARER"
	MechanismPlain       = "PLAIN"
	MechanismScram256    = "SCRAM-SHA-256"
	MechanismScram512    = "SCRAM-SHA-512"
)

var mechanisms = []string{MechanismGSSAPI, MechanismOAuthBearer, MechanismPlain, MechanismScram256, MechanismScram512}

// HTTPListener is the listener name under which http.listen finds its TLS settings.
const HTTPListener = "HTTP"

// NeedsListenerPrefix explains why a dynamic key store or trust store setting without a listener prefix does not apply.
const NeedsListenerPrefix = "it can be changed dynamically only for one listener, with the prefix listener.name.NAME."

// DynamicOnlyPerListener reports whether d lacks a listener prefix that it needs to be changed dynamically. As in Kafka,
// those are the settings of key stores and trust stores.
func (d *Def) DynamicOnlyPerListener() bool {
	return strings.HasPrefix(d.Name, "ssl.keystore.") || strings.HasPrefix(d.Name, "ssl.truststore.") ||
		d.Name == "ssl.key.password"
}

func anyCase(words ...string) Check {
	return Check{oneOf(words...).Text, func(v any) bool {
		return slices.ContainsFunc(words, func(word string) bool { return strings.EqualFold(word, v.(string)) })
	}}
}

// builtIn accepts the names of the Java classes whose behaviour Stele implements.
func builtIn(classes ...string) Check {
	return Check{
		"one of these classes, because Stele cannot load Java plug-ins: " + strings.Join(classes, ", "),
		oneOf(append(classes, "")...).ok,
	}
}

// IsListenerSecurity reports whether d is a TLS or SASL setting that each listener can have its own value of.
func (d *Def) IsListenerSecurity() bool {
	name := d.Name
	if _, setting, prefixed := splitListenerPrefix(name); prefixed {
		if name = setting; brokerTable.byName[name] == nil {
			_, name, _ = strings.Cut(name, ".")
		}
	}
	return strings.HasPrefix(name, "ssl.") || name == "connections.max.reauth.ms" ||
		(strings.HasPrefix(name, "sasl.") && !strings.HasPrefix(name, "sasl.mechanism."))
}

// mechanismDef returns the definition of "MECHANISM.SETTING", such as "scram-sha-256.sasl.jaas.config".
func mechanismDef(name string) (*Def, bool) {
	mechanism, setting, _ := strings.Cut(name, ".")
	d, ok := BrokerDef(setting)
	perMechanism := ok && d.IsListenerSecurity() && !strings.HasPrefix(setting, "ssl.") &&
		setting != "sasl.enabled.mechanisms" && setting != "sasl.server.max.receive.size"
	return d, perMechanism && mechanism == strings.ToLower(mechanism) &&
		slices.Contains(mechanisms, strings.ToUpper(mechanism))
}

// mentionsListener reports whether a listener of this name exists on this node or, as far as it knows, on another.
func (b *Broker) mentionsListener(name string) bool {
	name = trimmedUpper(name)
	listeners, _ := ParseListeners(b.String(Listeners))
	_, unmapped := b.SecurityProtocol(name)
	return hasListener(listeners, name) || b.isControllerListener(name) || name == HTTPListener ||
		(b.IsSet(ListenerSecurityProtocolMap) && unmapped == nil)
}

// ListenerOf returns the upper-case listener name in the prefix of a setting, or "" if it has no such prefix.
func ListenerOf(setting string) string {
	listener, _, _ := splitListenerPrefix(setting)
	return strings.ToUpper(listener)
}

// Listener returns the effective settings of a listener and, unless mechanism is empty, of one SASL mechanism on it.
// The most specific name wins, whatever its layer: listener.name.LISTENER.MECHANISM.NAME, listener.name.LISTENER.NAME,
// NAME.
func (l Layers) Listener(listener, mechanism string) BrokerValues {
	return BrokerValues{fallback: brokerDefault, lookup: func(name string) (string, bool) {
		if text, ok := l.ListenerOverride(listener, mechanism, name); ok {
			return text, true
		}
		if location, inline := storeLocations[name]; inline {
			if path, _ := l.ListenerOverride(listener, "", location); path != "" {
				return "", false
			}
		}
		return l.lookup(name)
	}}
}

// storeLocations maps the settings of inline stores to those of store files. A listener's own file replaces a global
// inline store, which would otherwise take precedence.
var storeLocations = map[string]string{
	"ssl.keystore.key":               "ssl.keystore.location",
	"ssl.keystore.certificate.chain": "ssl.keystore.location",
	"ssl.truststore.certificates":    "ssl.truststore.location",
}

// ListenerOverride returns the value of a setting that is given with the prefix of this listener.
func (l Layers) ListenerOverride(listener, mechanism, name string) (string, bool) {
	names := []string{name}
	if mechanism != "" {
		names = []string{strings.ToLower(mechanism) + "." + name, name}
	}
	for _, name := range names {
		if text, ok := l.lookup(listenerPrefix + strings.ToLower(listener) + "." + name); ok {
			return text, true
		}
	}
	return "", false
}

// ClientValues returns the TLS and SASL settings among a Kafka client's properties, which have the broker's names and
// defaults. The error is a *ValueError, or an *UnsupportedError for a setting that would not take effect.
func ClientValues(properties map[string]string) (BrokerValues, error) {
	for _, d := range brokerTable.sorted {
		text, given := properties[d.Name]
		if !given || !d.IsListenerSecurity() {
			continue
		}
		if err := d.Validate(text); err != nil {
			return BrokerValues{}, err
		}
		if err := d.CheckChange(text); err != nil && d.Support.Level == Unsupported {
			return BrokerValues{}, err
		}
	}
	lookup := func(name string) (string, bool) {
		text, ok := properties[name]
		return text, ok
	}
	return BrokerValues{lookup: lookup, fallback: brokerDefault}, nil
}

// UnusedSecurity reports whether name is a TLS or SASL setting that no connection of this node uses. Kafka looks at
// such a value only when it needs it, so many working files contain invalid ones.
func (b *Broker) UnusedSecurity(name string) bool {
	listeners, _ := ParseListeners(b.String(Listeners))
	controllers := b.List(ControllerListenerNames)
	var users []string // the listeners that would use the setting
	switch {
	case ListenerOf(name) != "":
		users = []string{ListenerOf(name)}
	case name == "sasl.mechanism.inter.broker.protocol":
		users = []string{b.InterBrokerListener()}
	case name == "sasl.mechanism.controller.protocol":
		users = controllers
	case name == "ssl.endpoint.identification.algorithm": // only outgoing connections verify host names
		users = append(controllers, b.InterBrokerListener())
	default:
		users = append(controllers, HTTPListener)
		for _, l := range listeners {
			users = append(users, l.Name)
		}
	}
	uses := func(layer func(SecurityProtocol) bool) bool {
		return slices.ContainsFunc(users, func(listener string) bool {
			protocol, err := b.SecurityProtocol(trimmedUpper(listener))
			if err != nil && listener == HTTPListener {
				protocol = securityProtocols[b.String(HTTPSecurityProtocol)]
			}
			return layer(protocol)
		})
	}
	setting := name
	if _, withoutListener, prefixed := splitListenerPrefix(name); prefixed {
		setting = withoutListener
	}
	switch {
	case strings.Contains("."+setting, ".sasl."): // a mechanism may precede it
		return !uses(SecurityProtocol.SASL)
	case strings.HasPrefix(setting, "ssl."):
		return !uses(SecurityProtocol.TLS)
	}
	return false
}
