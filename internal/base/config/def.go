// Package config defines all broker, topic, group and client metrics settings. Its tables drive parsing, validation,
// DescribeConfigs and the reference documentation. Names, types and defaults match Apache Kafka, except where a
// setting's Doc notes otherwise.
//
// Start with [Def], [Parse] and [Layers]. Code reads a setting by its [Key].
//
// Precedence is: resource override, per-broker dynamic value, cluster-wide
// dynamic value, static value, default.
//
// Files and the environment are passed in through [Sources]. The tables are immutable, so all functions are safe for
// concurrent use.
package config

import (
	"errors"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Type is the type of a configuration value, numbered as in DescribeConfigs responses.
type Type int8

// Value types.
const (
	UnknownType Type = 0
	Boolean     Type = 1
	String      Type = 2
	Int         Type = 3
	Short       Type = 4
	Long        Type = 5
	Double      Type = 6
	List        Type = 7
	Class       Type = 8
	Password    Type = 9
)

var typeNames = [...]string{
	"unknown", "boolean", "string", "int", "short", "long", "double", "list", "class", "password",
}

func (t Type) String() string {
	if t < 0 || int(t) >= len(typeNames) {
		return typeNames[0]
	}
	return typeNames[t]
}

// Scope is a broker setting's dynamic update mode (KIP-226).
type Scope int8

const (
	// ReadOnly settings need a restart.
	ReadOnly Scope = iota
	// PerBroker settings may be altered for one broker only.
	PerBroker
	// ClusterWide settings may be altered for one broker or for all.
	ClusterWide
)

func (s Scope) String() string {
	return [...]string{"read-only", "per-broker", "cluster-wide"}[s]
}

// Def defines a setting. A nil Default means null.
type Def struct {
	Name    string
	Type    Type
	Default *string
	Check   Check
	Scope   Scope
	Doc     string
	// Remedy completes the error for a value that Check rejects, where choosing another value is not enough.
	Remedy string
	// Internal settings are parsed but hidden from listings.
	Internal bool
	// OnlyIfSet settings are listed by DescribeConfigs only if they are set. They belong to a plug-in in Kafka, or are
	// Stele's own topic settings, which a tool that copies all settings of a topic to Kafka must not see.
	OnlyIfSet bool
	// Support is zero for a setting that takes effect.
	Support Support
	// Alternates are other names of the same setting, tried in order when this one is not set.
	Alternates []Alternate
}

// Alternate is a synonym of a setting. Its value is multiplied by Factor to convert units, and a negative
// value becomes -1. A Factor of 0 means no conversion.
type Alternate struct {
	Name   string
	Factor int64
}

// Sensitive reports whether the value must be hidden.
func (d *Def) Sensitive() bool { return d.Type == Password }

// Check validates a parsed value (bool, int64, float64, string or []string). Text describes the valid range. The zero
// Check accepts everything.
type Check struct {
	Text string
	ok   func(v any) bool
}

func atLeast(min int64) Check {
	return Check{fmt.Sprintf("[%d,...]", min), func(v any) bool {
		switch n := v.(type) {
		case int64:
			return n >= min
		case float64:
			return n >= float64(min)
		}
		return true
	}}
}

func atMost(max int64) Check {
	return Check{fmt.Sprintf("[...,%d]", max), func(v any) bool { return v.(int64) <= max }}
}

func between(min, max int64) Check {
	return Check{fmt.Sprintf("[%d,...,%d]", min, max), func(v any) bool {
		switch n := v.(type) {
		case int64:
			return n >= min && n <= max
		case float64:
			return n >= float64(min) && n <= float64(max)
		}
		return true
	}}
}

// eitherOrBetween accepts [min, max] and one sentinel value outside it.
func eitherOrBetween(alone, min, max int64) Check {
	return Check{fmt.Sprintf("[%d,...,%d] or %d", min, max, alone), func(v any) bool {
		n, isInt := v.(int64)
		return !isInt || n == alone || (n >= min && n <= max)
	}}
}

func oneOf(words ...string) Check {
	return Check{"[" + strings.Join(words, ", ") + "]", func(v any) bool {
		switch s := v.(type) {
		case string:
			return slices.Contains(words, s)
		case []string:
			for _, w := range s {
				if !slices.Contains(words, w) {
					return false
				}
			}
		}
		return true
	}}
}

const (
	// maxThreads bounds settings that start one goroutine per unit.
	maxThreads = 1024
	// maxDefaultPartitions keeps a topic and its configs within the controller's limit of 10,000 records per request.
	maxDefaultPartitions = 9900
)

var positiveOrUnset = Check{"-1 or [1,...]", func(v any) bool { n := v.(int64); return n == -1 || n >= 1 }}

// notZero is for limits that any negative value lifts.
var notZero = Check{"[1,...] or negative", func(v any) bool { return v.(int64) != 0 }}

// directories rejects the empty entry that a stray comma leaves, which would name the working directory.
var directories = Check{"a list of directories", func(v any) bool {
	return len(v.([]string)) > 0 && !slices.Contains(v.([]string), "")
}}

var noEmptyEntry = Check{"a list without empty entries", func(v any) bool { return !slices.Contains(v.([]string), "") }}

var loadFactor = Check{"[0.01,...,1]", func(v any) bool { f := v.(float64); return f >= 0.01 && f <= 1 }}

// RackAwareReplicaSelector is the only supported value of replica.selector.class (KIP-392).
const RackAwareReplicaSelector = "org.apache.kafka.common.replica.RackAwareReplicaSelector"

var replicaSelector = Check{"empty or " + RackAwareReplicaSelector, oneOf("", RackAwareReplicaSelector).ok}

var notEmpty = Check{"not empty", func(v any) bool {
	switch s := v.(type) {
	case string:
		return s != ""
	case []string:
		return len(s) > 0
	}
	return true
}}

var partitionAndBroker = regexp.MustCompile(`^[0-9]+:[0-9]+$`)

var replicaList = Check{"* or partition:broker, ...", func(v any) bool {
	list, ok := v.([]string)
	if !ok || (len(list) == 1 && list[0] == "*") {
		return true
	}
	return !slices.ContainsFunc(list, func(s string) bool { return s != "" && !partitionAndBroker.MatchString(s) })
}}

// ValueError reports an invalid value. Allowed describes the valid range or type.
type ValueError struct {
	Name    string
	Value   string
	Allowed string
}

func (e *ValueError) Error() string {
	return fmt.Sprintf("Invalid value %s for configuration %s: must be %s", e.Value, e.Name, e.Allowed)
}

// UnknownError reports an unknown setting name.
type UnknownError struct {
	Kind string // "topic", "broker" or "group"
	Name string
}

func (e *UnknownError) Error() string { return "Unknown " + e.Kind + " config name: " + e.Name }

// CrossError reports a value that conflicts with another setting or rule.
type CrossError struct {
	Name   string
	Value  string
	Reason string
}

func (e *CrossError) Error() string {
	return fmt.Sprintf("Invalid value %s for configuration %s: %s", e.Value, e.Name, e.Reason)
}

// javaTypeSuffix matches the end of a number such as 0.5d, which Java accepts.
var javaTypeSuffix = regexp.MustCompile(`([0-9.])[dDfF]$`)

// parse turns text into the typed value of d: bool, int64 (int, short, long), float64, string or []string.
func (d *Def) parse(text string) (any, error) {
	trimmed := strings.TrimSpace(text)
	bad := func(allowed string) error {
		if d.Sensitive() {
			text = "[hidden]"
		}
		return &ValueError{Name: d.Name, Value: RedactURLs(text), Allowed: allowed}
	}
	var v any
	switch d.Type {
	case Boolean:
		switch {
		case strings.EqualFold(trimmed, "true"):
			v = true
		case strings.EqualFold(trimmed, "false"):
			v = false
		default:
			return nil, bad("true or false")
		}
	case Int, Short, Long:
		bits := map[Type]int{Int: 32, Short: 16, Long: 64}[d.Type]
		n, err := strconv.ParseInt(trimmed, 10, bits)
		if errors.Is(err, strconv.ErrRange) {
			return nil, bad(fmt.Sprintf("a whole number that fits into %d bits", bits))
		}
		if err != nil {
			return nil, bad("a whole number")
		}
		v = n
	case Double:
		f, err := strconv.ParseFloat(javaTypeSuffix.ReplaceAllString(trimmed, "$1"), 64)
		if err != nil || math.IsNaN(f) || strings.Contains(trimmed, "_") {
			return nil, bad("a number, such as 0.5")
		}
		v = f
	case List:
		v = SplitList(text)
	case String, Class:
		v = trimmed
	default:
		v = text
	}
	if d.Check.ok != nil && !d.Check.ok(v) {
		if d.Remedy != "" {
			return nil, bad(d.Check.Text + "; " + d.Remedy)
		}
		return nil, bad(d.Check.Text)
	}
	return v, nil
}

// Validate returns a *ValueError if text is not a valid value of d.
func (d *Def) Validate(text string) error {
	_, err := d.parse(text)
	return err
}

// SplitList splits a list value at its commas and trims each part. An empty text is an empty list.
func SplitList(text string) []string {
	if strings.TrimSpace(text) == "" {
		return []string{}
	}
	parts := strings.Split(text, ",")
	for i := range parts {
		parts[i] = strings.TrimSpace(parts[i])
	}
	return parts
}

// table indexes the definitions of one resource type.
type table struct {
	kind   string
	byName map[string]*Def
	sorted []*Def
	// aliasOf maps an alternate's name to the definitions that read it.
	aliasOf map[string][]*Def
}

func newTable(kind string, groups ...[]Def) *table {
	t := &table{kind: kind, byName: map[string]*Def{}, aliasOf: map[string][]*Def{}}
	for _, defs := range groups {
		for i := range defs {
			d := &defs[i]
			if t.byName[d.Name] != nil {
				panic("config: " + kind + " setting defined twice: " + d.Name)
			}
			t.byName[d.Name] = d
			t.sorted = append(t.sorted, d)
		}
	}
	slices.SortFunc(t.sorted, func(a, b *Def) int { return strings.Compare(a.Name, b.Name) })
	for _, d := range t.sorted {
		if d.Default != nil {
			if err := d.Validate(*d.Default); err != nil {
				panic("config: default of " + d.Name + ": " + err.Error())
			}
		}
		for _, alt := range d.Alternates {
			t.aliasOf[alt.Name] = append(t.aliasOf[alt.Name], d)
		}
	}
	return t
}

// validate checks a whole set of explicit values.
func (t *table) validate(values map[string]string) error {
	names := make([]string, 0, len(values))
	for name := range values {
		names = append(names, name)
	}
	slices.Sort(names)
	for _, name := range names {
		d := t.byName[name]
		if d == nil {
			return &UnknownError{Kind: t.kind, Name: name}
		}
		if err := d.Validate(values[name]); err != nil {
			return err
		}
	}
	return nil
}

var brokerTable = newTable("broker", coreDefs, listenerDefs, logDefs, replicationDefs, groupCoordinatorDefs,
	transactionDefs, balancerDefs, quotaDefs, tierDefs, quorumDefs, otherDefs, authenticationDefs, tlsDefs, saslDefs,
	authorizerDefs, notifyDefs)
var topicTable = newTable("topic", topicDefs)
var groupTable = newTable("group", groupDefs)

// BrokerDef returns the definition of a broker setting.
func BrokerDef(name string) (*Def, bool) { d, ok := brokerTable.byName[name]; return d, ok }

// TopicDef returns the definition of a topic setting.
func TopicDef(name string) (*Def, bool) { d, ok := topicTable.byName[name]; return d, ok }

// GroupDef returns the definition of a group setting.
func GroupDef(name string) (*Def, bool) { d, ok := groupTable.byName[name]; return d, ok }

// BrokerDefs returns all broker settings, sorted by name. The caller must not modify them.
func BrokerDefs() []*Def { return brokerTable.sorted }

// TopicDefs returns all topic settings, sorted by name. The caller must not modify them.
func TopicDefs() []*Def { return topicTable.sorted }

// GroupDefs returns all group settings, sorted by name. The caller must not modify them.
func GroupDefs() []*Def { return groupTable.sorted }
