package config

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Broker is a node's immutable static configuration.
type Broker struct {
	given     map[string]given
	providers map[string]provider
}

// Given returns the explicit value of name, ignoring alternates and defaults. A nil Broker has no values.
func (b *Broker) Given(name string) (string, bool) {
	if b == nil {
		return "", false
	}
	g, ok := b.given[name]
	return g.value, ok
}

// GivenNames returns the names of the explicit settings, sorted.
func (b *Broker) GivenNames() []string { return slices.Sorted(maps.Keys(b.given)) }

// Values returns the typed getters of this configuration.
func (b *Broker) Values() BrokerValues { return Layers{Static: b}.EffectiveBroker() }

// validate checks all explicit values and returns warnings for unknown or ignored settings.
func (b *Broker) validate() ([]Warning, error) {
	var warnings []Warning
	for _, name := range b.GivenNames() {
		g := b.given[name]
		if strings.HasPrefix(name, providerPrefix) {
			continue
		}
		d, known := LookupBroker(name)
		if !known {
			warnings = append(warnings, Warning{g.source, PrintableName(name), "not a known setting; ignored"})
			continue
		}
		if listener, _, prefixed := splitListenerPrefix(name); prefixed && !b.mentionsListener(listener) {
			warnings = append(warnings, Warning{g.source, name, "ignored: no listener has the name " + listener})
		}
		err := d.Validate(g.value)
		if err != nil { // the value may have a unit
			g.value, err = d.withoutUnit(g.value)
			b.given[name] = g
		}
		if err != nil {
			if d.Type == Class || !b.UnusedSecurity(name) {
				return warnings, &SourceError{g.source, err}
			}
			warnings = append(warnings, Warning{g.source, name, "ignored, because no listener uses it: " + err.Error()})
			continue
		}
		switch d.Support.Level {
		case Tuning, Inactive:
			warnings = append(warnings, Warning{g.source, name, "ignored: " + d.Support.Reason})
		case Unsupported:
			if err := d.CheckChange(g.value); err != nil {
				return warnings, &SourceError{g.source, err}
			}
		}
	}
	for _, d := range brokerTable.sorted {
		for _, alt := range d.Alternates {
			g, ok := b.given[alt.Name]
			if !ok {
				continue
			}
			if err := d.Validate(scaled(g.value, alt.Factor)); err != nil {
				return warnings, &SourceError{g.source, fmt.Errorf("%s: %w", alt.Name, err)}
			}
		}
	}
	return warnings, b.crossCheck()
}

// withoutUnit returns the PlainValue of text, or text itself and an error if the value is invalid.
func (d *Def) withoutUnit(text string) (string, error) {
	plain, err := PlainValue(d.Name, text)
	if err != nil {
		return text, err
	}
	return plain, d.Validate(plain)
}

// crossCheck validates the rules that involve several settings.
func (b *Broker) crossCheck() error {
	fault := func(name, reason string) error {
		text, _ := b.Values().text(brokerTable.byName[name])
		given, isSet := b.given[name]
		if !isSet {
			// The default is valid by itself, so calling the default invalid would only confuse.
			return &SourceError{name + " is not set", fmt.Errorf("its default does not fit the other settings: %s", reason)}
		}
		return &SourceError{given.source, &CrossError{name, text, reason}}
	}
	roles := b.List(ProcessRoles)
	if len(roles) == 0 {
		return fault("process.roles", "must contain broker, controller or both")
	}
	listeners, err := ParseListeners(b.String(Listeners))
	if err != nil {
		return fault("listeners", err.Error())
	}
	names := map[string]bool{}
	for _, l := range listeners {
		names[l.Name] = true
		if _, err := b.SecurityProtocol(l.Name); err != nil {
			return fault("listener.security.protocol.map", err.Error())
		}
	}
	controllers := SplitList(trimmedUpper(b.String(ControllerListenerNames)))
	if len(controllers) > 0 {
		if _, err := b.SecurityProtocol(controllers[0]); err != nil {
			return fault("listener.security.protocol.map", err.Error())
		}
	}
	if slices.Contains(roles, "controller") {
		if len(controllers) == 0 {
			return fault("controller.listener.names",
				"must name the controller's listener when process.roles contains controller")
		}
		if !slices.ContainsFunc(controllers, func(n string) bool { return names[n] }) {
			return fault("controller.listener.names", "must name at least one of listeners")
		}
	}
	if slices.Contains(roles, "broker") {
		if !slices.ContainsFunc(listeners, func(l Listener) bool { return !slices.Contains(controllers, l.Name) }) {
			return fault("listeners", "must have at least one listener for clients when process.roles contains broker")
		}
	}
	if text, ok := b.Values().Text(AdvertisedListeners); ok {
		advertised, err := ParseListeners(text)
		if err != nil {
			return fault("advertised.listeners", err.Error())
		}
		for _, l := range advertised {
			if !names[l.Name] {
				return fault("advertised.listeners", "names listener "+l.Name+", which is not in listeners")
			}
			if l.Host != "" && l.Wildcard() {
				return fault("advertised.listeners", "must not advertise the unspecified address "+l.Host)
			}
		}
	}
	if b.IsSet(SecurityInterBrokerProtocol) && b.HasRole("broker") {
		want := securityProtocols[b.String(SecurityInterBrokerProtocol)]
		if got, err := b.SecurityProtocol(b.InterBrokerListener()); err == nil && got != want {
			return fault("security.inter.broker.protocol", fmt.Sprintf("the inter-broker listener %s uses %v; "+
				"remove this setting and select the listener with inter.broker.listener.name",
				b.InterBrokerListener(), got))
		}
	}
	if name := b.InterBrokerListener(); b.HasRole("broker") && !hasListener(b.AdvertisedListeners(), name) {
		if name == "" {
			return fault("advertised.listeners", "must have at least one listener for clients")
		}
		return fault("inter.broker.listener.name", "must name an advertised listener that is not a controller's")
	}
	if _, err := b.QuorumBootstrapServers(); err != nil {
		return &SourceError{b.given["controller.quorum.bootstrap.servers"].source, err}
	}
	if err := b.checkRemoteStorage(); err != nil {
		return fmt.Errorf("remote.log.storage.url %w", err)
	}
	if name, err := b.checkStoreSettings(); err != nil {
		return fmt.Errorf("%s %w", name, err)
	}
	if conflict, ok := errors.AsType[*CrossError](cmp.Or(CheckStoreUsers(b.Values()), Layers{Static: b}.CheckDynamicRules())); ok {
		return fault(conflict.Name, conflict.Reason)
	}
	if !slices.Contains(b.List(GroupCoordinatorRebalanceProtocols), "classic") {
		return fault("group.coordinator.rebalance.protocols", "must contain classic, which cannot be disabled")
	}
	if _, ok := ParseHeaders(b.String(ClientTelemetryOTLPHeaders)); !ok {
		return errors.New("client.telemetry.otlp.headers must be a list of NAME=VALUE with percent-encoded values")
	}
	if b.IsSet(BrokerID) && b.Int(BrokerID) != b.Int(NodeID) {
		return fault("broker.id", "must equal node.id; remove one of them")
	}
	// Brokers use the interval and controllers the timeout, so a dedicated node may not know the other value.
	heartbeat, session := BrokerHeartbeatIntervalMs, BrokerSessionTimeoutMs
	knowsHeartbeat := b.HasRole("broker") || b.IsSet(heartbeat)
	knowsSession := b.HasRole("controller") || b.IsSet(session)
	if knowsHeartbeat && knowsSession && b.Long(heartbeat) > b.Long(session) {
		return fault(heartbeat.Name(), "must not be above "+session.Name())
	}
	for _, bound := range []struct{ low, high BrokerNumber }{
		{GroupMinSessionTimeoutMs, GroupMaxSessionTimeoutMs},
		{ReplicaFetchWaitMaxMs, ReplicaLagTimeMaxMs},
		{GroupConsumerHeartbeatIntervalMs, GroupConsumerSessionTimeoutMs},
		{GroupShareHeartbeatIntervalMs, GroupShareSessionTimeoutMs},
		{GroupStreamsHeartbeatIntervalMs, GroupStreamsSessionTimeoutMs},
		{GroupStreamsNumStandbyReplicas, GroupStreamsMaxStandbyReplicas},
	} {
		if b.Long(bound.low) > b.Long(bound.high) {
			return fault(bound.low.Name(), "must not be above "+bound.high.Name())
		}
	}
	return nil
}

// Int returns an int setting. See Values for how the getters treat null values.
func (b *Broker) Int(key BrokerNumber) int { return b.Values().Int(key) }

// Long returns a long setting.
func (b *Broker) Long(key BrokerNumber) int64 { return b.Values().Long(key) }

// Double returns a double setting.
func (b *Broker) Double(key DoubleKey[OfBroker]) float64 { return b.Values().Double(key) }

// Bool returns a boolean setting.
func (b *Broker) Bool(key BoolKey[OfBroker]) bool { return b.Values().Bool(key) }

// String returns a string setting.
func (b *Broker) String(key BrokerKey) string { return b.Values().String(key) }

// List returns a list setting.
func (b *Broker) List(key ListKey[OfBroker]) []string { return b.Values().List(key) }

// IsSet reports whether the setting or one of its alternates is set explicitly.
func (b *Broker) IsSet(key BrokerKey) bool { return b.Values().IsSet(key) }

// LogDirs returns log.dirs.
func (b *Broker) LogDirs() []string { return b.List(LogDirs) }

// MetadataDir returns metadata.log.dir, or the first log directory if it is not set.
func (b *Broker) MetadataDir() string {
	if dir := b.String(MetadataLogDir); dir != "" {
		return dir
	}
	return b.LogDirs()[0]
}

// HasRole reports whether process.roles contains role ("broker" or "controller").
func (b *Broker) HasRole(role string) bool { return slices.Contains(b.List(ProcessRoles), role) }

// trimmedUpper normalizes a listener name.
func trimmedUpper(s string) string { return strings.ToUpper(strings.TrimSpace(s)) }

// Defaults returns a configuration with no explicit settings.
func Defaults() *Broker { return &Broker{given: map[string]given{}} }

// Unchecked returns a configuration with the given explicit settings, which need not be valid. It is for examining the
// settings of another node.
func Unchecked(settings map[string]string) *Broker {
	b := Defaults()
	for name, value := range settings {
		b.given[name] = given{value: value}
	}
	return b
}
