package config

import (
	"slices"
	"strings"
)

// Source is the origin of a value, numbered as in DescribeConfigs responses.
type Source int8

// Config sources.
const (
	UnknownSource        Source = 0
	DynamicTopic         Source = 1
	DynamicBroker        Source = 2
	DynamicDefaultBroker Source = 3
	StaticBroker         Source = 4
	Default              Source = 5
	DynamicBrokerLogger  Source = 6
	DynamicClientMetrics Source = 7
	DynamicGroup         Source = 8
)

// Synonym is a candidate value of a setting from one source. A nil Value is null.
type Synonym struct {
	Name   string
	Value  *string
	Source Source
}

// Entry is a DescribeConfigs entry. Value is nil if null or sensitive. Synonyms are in order of precedence.
type Entry struct {
	Name      string
	Value     *string
	Source    Source
	Synonyms  []Synonym
	ReadOnly  bool
	Sensitive bool
	Type      Type
	Doc       string
}

// Layers holds the dynamic and static broker settings from which effective values are resolved.
type Layers struct {
	// Broker holds the per-broker dynamic settings and Cluster the cluster-wide ones.
	Broker, Cluster map[string]string
	// Static is the static configuration. nil means all defaults.
	Static *Broker
}

// synonyms returns the broker-level values of names, ordered by layer precedence and then as in names.
func (l Layers) synonyms(names []string, sensitive bool) []Synonym {
	var out []Synonym
	add := func(name string, value string, source Source) {
		s := Synonym{Name: name, Source: source}
		if !sensitive {
			s.Value = new(value)
		}
		out = append(out, s)
	}
	for _, layer := range []struct {
		values map[string]string
		source Source
	}{{l.Broker, DynamicBroker}, {l.Cluster, DynamicDefaultBroker}} {
		for _, name := range names {
			if v, ok := layer.values[name]; ok && brokerTable.usable(name, v) {
				add(name, v, layer.source)
			}
		}
	}
	if l.Static != nil {
		for _, name := range names {
			if g, ok := l.Static.given[name]; ok {
				add(name, g.value, StaticBroker)
			}
		}
	}
	// An alternate's default is listed only after an explicit value or the primary name's default.
	for i, name := range names {
		d := brokerTable.byName[name]
		if d == nil || d.onlyDynamic() {
			continue // throttles have no default synonym
		}
		if d.Default != nil && (i == 0 || len(out) > 0) {
			add(name, *d.Default, Default)
		}
	}
	return out
}

// usable reports whether a value from the metadata log applies. A log that Kafka wrote may hold invalid values, or
// values of broker settings that Stele does not change dynamically; both count as not set.
func (t *table) usable(name, text string) bool {
	d := t.byName[name]
	if t == brokerTable {
		d, _ = LookupBroker(name)
		if d != nil && (d.Scope == ReadOnly || d.DynamicOnlyPerListener()) {
			return false
		}
	}
	return d == nil || d.Validate(text) == nil
}

// lookup finds the first explicit value of a broker setting.
func (l Layers) lookup(name string) (string, bool) {
	if v, ok := l.Broker[name]; ok && brokerTable.usable(name, v) {
		return v, true
	}
	if v, ok := l.Cluster[name]; ok && brokerTable.usable(name, v) {
		return v, true
	}
	if l.Static != nil {
		if g, ok := l.Static.given[name]; ok {
			return g.value, true
		}
	}
	return "", false
}

// onlyDynamic reports whether d is a dynamic-only setting, such as a replication throttle.
func (d *Def) onlyDynamic() bool { return d.Internal && d.Scope == ClusterWide }

func brokerDefault(name string) (string, bool) {
	if d := brokerTable.byName[name]; d != nil && d.Default != nil {
		return *d.Default, true
	}
	return "", false
}

// resourceValues resolves a topic's or group's settings: overrides first, then the corresponding broker settings.
func resourceValues[R Resource](l Layers, overrides map[string]string) Values[R] {
	t := tableOf[R]()
	return Values[R]{
		lookup: func(name string) (string, bool) {
			if v, ok := overrides[name]; ok && t.usable(name, v) {
				return v, true
			}
			// Fall back to the broker layers only for names that are declared as alternates.
			if len(t.aliasOf[name]) > 0 {
				return l.lookup(name)
			}
			return "", false
		},
		fallback: brokerDefault,
	}
}

// Topic returns the effective settings of a topic with these overrides.
func (l Layers) Topic(overrides map[string]string) TopicValues {
	return resourceValues[OfTopic](l, overrides)
}

// Group returns the effective settings of a group with these overrides.
func (l Layers) Group(overrides map[string]string) GroupValues {
	return resourceValues[OfGroup](l, overrides)
}

// EffectiveBroker returns the settings of a running broker: dynamic ones over the static ones.
func (l Layers) EffectiveBroker() BrokerValues {
	return BrokerValues{lookup: l.lookup, fallback: brokerDefault}
}

// DescribeTopic returns a topic's settings and their sources, sorted by name.
func (l Layers) DescribeTopic(overrides map[string]string) []Entry {
	return l.describe(topicTable, overrides, DynamicTopic, l.Topic(overrides).text)
}

// DescribeGroup returns a group's settings and their sources, sorted by name.
func (l Layers) DescribeGroup(overrides map[string]string) []Entry {
	return l.describe(groupTable, overrides, DynamicGroup, l.Group(overrides).text)
}

func (l Layers) describe(t *table, overrides map[string]string, own Source, text func(*Def) (string, bool)) []Entry {
	var out []Entry
	for _, d := range t.sorted {
		if _, set := overrides[d.Name]; d.Internal || (d.OnlyIfSet && !set) {
			continue
		}
		e := Entry{Name: d.Name, Source: Default, Sensitive: d.Sensitive(), Type: d.Type, Doc: d.Doc}
		if v, ok := overrides[d.Name]; ok && t.usable(d.Name, v) {
			e.Synonyms = append(e.Synonyms, Synonym{Name: d.Name, Value: new(v), Source: own})
		}
		if names := alternateNames(d); len(names) > 0 {
			e.Synonyms = append(e.Synonyms, l.synonyms(names, d.Sensitive())...)
		} else if t == groupTable && d.Default != nil {
			e.Synonyms = append(e.Synonyms, Synonym{Name: d.Name, Value: d.Default, Source: Default})
		}
		if len(e.Synonyms) > 0 {
			e.Source = e.Synonyms[0].Source
		}
		if value, ok := text(d); ok && !d.Sensitive() {
			e.Value = new(value)
		}
		out = append(out, e)
	}
	return out
}

func alternateNames(d *Def) []string {
	names := make([]string, 0, len(d.Alternates))
	for _, alt := range d.Alternates {
		names = append(names, alt.Name)
	}
	return names
}

// DescribeBroker returns a broker's settings and their sources, sorted by name. Unknown settings are listed as
// sensitive, since they may hold secrets.
func (l Layers) DescribeBroker() []Entry {
	var out []Entry
	for _, d := range brokerTable.sorted {
		// Internal settings, including throttles, are listed only if set.
		if _, set := l.lookup(d.Name); (d.Internal || d.OnlyIfSet) && !set {
			continue
		}
		e := Entry{
			Name: d.Name, Source: Default, ReadOnly: d.Scope == ReadOnly, Sensitive: d.Sensitive(), Type: d.Type,
			Doc: d.Doc,
		}
		e.Synonyms = l.synonyms(append([]string{d.Name}, alternateNames(d)...), d.Sensitive())
		if len(e.Synonyms) > 0 {
			e.Source = e.Synonyms[0].Source
		}
		// Use only this exact name for the value. Alternates appear as synonyms.
		text, ok := l.lookup(d.Name)
		if !ok && d.Default != nil {
			text, ok = *d.Default, true
		}
		if ok && !d.Sensitive() {
			e.Value = new(text)
		}
		out = append(out, e)
	}
	unknown := map[string]bool{}
	for name := range l.Broker {
		unknown[name] = brokerTable.byName[name] == nil
	}
	for name := range l.Cluster {
		unknown[name] = brokerTable.byName[name] == nil
	}
	if l.Static != nil {
		for name := range l.Static.given {
			unknown[name] = brokerTable.byName[name] == nil
		}
	}
	for name, isUnknown := range unknown {
		if isUnknown && PrintableName(name) == name {
			_, static := l.Static.Given(name)
			e := Entry{Name: name, ReadOnly: static, Sensitive: true, Type: UnknownType}
			if d, prefixed := LookupBroker(name); prefixed {
				e.ReadOnly, e.Sensitive, e.Type, e.Doc = d.Scope == ReadOnly, d.Sensitive(), d.Type, d.Doc
			}
			e.Synonyms = l.synonyms([]string{name}, e.Sensitive)
			if len(e.Synonyms) > 0 {
				e.Source, e.Value = e.Synonyms[0].Source, e.Synonyms[0].Value
				out = append(out, e)
			}
		}
	}
	slices.SortFunc(out, func(a, b Entry) int { return strings.Compare(a.Name, b.Name) })
	return redactEntries(out)
}

// DescribeClusterBroker returns the cluster-wide dynamic settings (the broker resource with an empty name).
func DescribeClusterBroker(cluster map[string]string) []Entry {
	var out []Entry
	for name, value := range cluster {
		e := Entry{Name: name, Source: DynamicDefaultBroker, Sensitive: true, Type: UnknownType}
		if d, known := LookupBroker(name); known {
			e.Sensitive, e.Type, e.Doc, e.ReadOnly = d.Sensitive(), d.Type, d.Doc, d.Scope == ReadOnly
		}
		s := Synonym{Name: name, Source: DynamicDefaultBroker}
		if !e.Sensitive {
			e.Value, s.Value = new(value), new(value)
		}
		e.Synonyms = []Synonym{s}
		out = append(out, e)
	}
	slices.SortFunc(out, func(a, b Entry) int { return strings.Compare(a.Name, b.Name) })
	return redactEntries(out)
}
