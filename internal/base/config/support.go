package config

import (
	"fmt"
	"reflect"
	"strings"
)

// Support specifies how Stele treats a Kafka setting that it does not apply. The zero value means that the setting
// takes effect; test/e2e/settings demonstrates the effect of each such setting.
type Support struct {
	Level SupportLevel
	// Reason explains to the operator why the setting does not take effect.
	Reason string
}

// SupportLevel classifies a setting by its effect.
type SupportLevel int8

const (
	// Effective settings change Stele's behaviour.
	Effective SupportLevel = iota
	// Tuning settings adjust Kafka's JVM implementation (thread pools, buffers, JMX, internal timers) and no guarantee
	// depends on them. They are ignored with a warning.
	Tuning
	// Inactive settings are parameters of a feature that cannot be enabled. Kafka's own example files contain some, so
	// a node starts with a warning; a dynamic change to a value other than the default is rejected.
	Inactive
	// Unsupported settings enable behaviour that Stele lacks. Any value other than the default is rejected.
	Unsupported
)

var (
	jvmTuning  = Support{Tuning, "it tunes Kafka's JVM implementation"}
	tierPlugin = Support{Tuning, "Stele has no tiered storage plug-ins; remote.log.storage.url names the store"}
	javaPlugin = unsupported("Stele cannot load Java plug-in classes")
	// lowerCasePrefix also rejects the default value, which may be meant to override a global setting.
	lowerCasePrefix = unsupported("as in Kafka, the listener name in a prefix applies only in lower case")
)

func unsupported(reason string) Support { return Support{Unsupported, reason} }

// UnsupportedError reports a valid value that would not take effect. It omits the value, which may be a secret.
type UnsupportedError struct{ Name, Reason string }

func (e *UnsupportedError) Error() string {
	if e.Reason == lowerCasePrefix.Reason {
		return fmt.Sprintf("%s would have no effect: %s; rename it to %s, or remove it", e.Name, e.Reason,
			strings.ToLower(e.Name))
	}
	return fmt.Sprintf("%s would have no effect: %s; remove the setting", e.Name, e.Reason)
}

// isDefault reports whether text equals the default. An empty text equals a null default.
func (d *Def) isDefault(text string) bool {
	if d.Default == nil {
		return strings.TrimSpace(text) == ""
	}
	value, _ := d.parse(text)
	standard, _ := d.parse(*d.Default)
	return reflect.DeepEqual(value, standard)
}

// CheckChange returns an *UnsupportedError if setting d to text on a running cluster must be rejected. Apply it only
// to new values: a value inherited from Kafka's metadata log must not block other changes to the same resource.
func (d *Def) CheckChange(text string) error {
	if (d.Support.Level >= Inactive && !d.isDefault(text)) || d.Support == lowerCasePrefix {
		return &UnsupportedError{d.Name, d.Support.Reason}
	}
	return nil
}

const listenerPrefix = "listener.name."

// splitListenerPrefix splits "listener.name.LISTENER.SETTING". ok is false for a name without that prefix.
func splitListenerPrefix(name string) (listener, setting string, ok bool) {
	rest, ok := strings.CutPrefix(name, listenerPrefix)
	if !ok {
		return "", "", false
	}
	return strings.Cut(rest, ".")
}

// LookupBroker returns the definition of a broker setting whose name may have a listener prefix (KIP-103), followed
// by a SASL mechanism prefix (KIP-86).
func LookupBroker(name string) (*Def, bool) {
	listener, setting, prefixed := splitListenerPrefix(name)
	if !prefixed {
		if d, known := BrokerDef(name); known {
			return d, true
		}
		return lookupNamed(name)
	}
	base, ok := BrokerDef(setting)
	if !ok {
		base, ok = mechanismDef(setting)
	}
	if !ok {
		return nil, false
	}
	d := *base
	d.Name = name
	if d.Support.Level == Effective && setting != "max.connections" && setting != "max.connection.creation.rate" &&
		!base.IsListenerSecurity() {
		d.Support = unsupported(setting + " cannot be set per listener")
	}
	if d.Support.Level == Effective && listener != strings.ToLower(listener) {
		d.Support = lowerCasePrefix
	}
	return &d, true
}

// IgnoredDynamic explains why a dynamic broker setting in the metadata log has no effect. It returns "" if the setting
// takes effect. A log that Kafka wrote may contain values that Stele would have rejected.
func IgnoredDynamic(name, value string) string {
	d, known := LookupBroker(name)
	switch {
	case !known:
		return "it is not a known setting"
	case d.Support.Level != Effective:
		return d.Support.Reason
	case d.Scope == ReadOnly:
		return "it can only be set in the configuration file"
	case d.DynamicOnlyPerListener():
		return NeedsListenerPrefix
	case d.Validate(value) != nil:
		return "its value is invalid"
	}
	return ""
}
