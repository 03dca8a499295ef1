package config

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/saturate"
)

// Values provides typed access to effective settings: explicit values first, then alternates, then defaults. Invalid
// stored values count as unset. The getters panic on an undefined name or the wrong type.
type Values struct {
	table  *table
	lookup func(name string) (string, bool)
	// fallback returns an alternate's default. It may be nil.
	fallback func(name string) (string, bool)
}

func (v Values) def(name string) *Def {
	d := v.table.byName[name]
	if d == nil {
		panic(&UnknownError{Kind: v.table.kind, Name: name})
	}
	return d
}

// scaled converts an alternate's value to the primary setting's unit.
func scaled(text string, factor int64) string {
	if factor == 0 {
		return text
	}
	n, err := strconv.ParseInt(strings.TrimSpace(text), 10, 64)
	if err != nil {
		return text
	}
	if n < 0 {
		return "-1"
	}
	return strconv.FormatInt(n*factor, 10)
}

// Text returns the value as text, and false when it is null.
func (v Values) Text(name string) (string, bool) {
	d := v.def(name)
	if text, ok := v.lookup(name); ok {
		return text, true
	}
	for _, alt := range d.Alternates {
		if text, ok := v.lookup(alt.Name); ok {
			return scaled(text, alt.Factor), true
		}
	}
	if d.Default != nil {
		return *d.Default, true
	}
	if v.fallback != nil {
		for _, alt := range d.Alternates {
			if text, ok := v.fallback(alt.Name); ok {
				return scaled(text, alt.Factor), true
			}
		}
	}
	return "", false
}

// IsSet reports whether the setting or one of its alternates is set explicitly.
func (v Values) IsSet(name string) bool {
	d := v.def(name)
	if _, ok := v.lookup(name); ok {
		return true
	}
	for _, alt := range d.Alternates {
		if _, ok := v.lookup(alt.Name); ok {
			return true
		}
	}
	return false
}

func (v Values) value(name string) any {
	text, ok := v.Text(name)
	if !ok {
		return nil
	}
	d := v.def(name)
	parsed, err := d.parse(text)
	if err == nil {
		return parsed
	}
	// An alternate's value may be outside this setting's range. Fall back to the default.
	if d.Default == nil {
		return nil
	}
	if parsed, err = d.parse(*d.Default); err != nil {
		panic(fmt.Sprintf("config: the default of %s: %v", name, err))
	}
	return parsed
}

// String returns the value of a string, class or password setting, "" when it is null.
func (v Values) String(name string) string {
	text, _ := v.Text(name)
	if t := v.def(name).Type; t == String || t == Class {
		return strings.TrimSpace(text)
	}
	return text
}

// Long returns the value of a numeric setting, 0 when it is null.
func (v Values) Long(name string) int64 {
	switch n := v.value(name).(type) {
	case int64:
		return n
	case nil:
		return 0
	}
	panic("config: " + name + " is not a whole number")
}

// Int returns the value of a numeric setting, 0 when it is null.
func (v Values) Int(name string) int { return int(v.Long(name)) }

// Double returns the value of a double setting, 0 when it is null.
func (v Values) Double(name string) float64 {
	switch n := v.value(name).(type) {
	case float64:
		return n
	case nil:
		return 0
	}
	panic("config: " + name + " is not a double")
}

// Bool returns the value of a boolean setting, false when it is null.
func (v Values) Bool(name string) bool {
	switch b := v.value(name).(type) {
	case bool:
		return b
	case nil:
		return false
	}
	panic("config: " + name + " is not a boolean")
}

// List returns the parts of a list setting, none when it is null.
func (v Values) List(name string) []string {
	switch l := v.value(name).(type) {
	case []string:
		return l
	case nil:
		return nil
	}
	panic("config: " + name + " is not a list")
}

// Duration returns a setting in the unit of its suffix (.ms, .seconds, .minutes, .hours, .days). Negative values, which
// usually mean no limit, stay negative. Values beyond saturate.MaxDuration are clamped.
func (v Values) Duration(name string) time.Duration {
	unit := time.Millisecond
	switch name[strings.LastIndexByte(name, '.')+1:] {
	case "seconds":
		unit = time.Second
	case "minutes":
		unit = time.Minute
	case "hours":
		unit = time.Hour
	case "days":
		unit = 24 * time.Hour
	}
	return saturate.Duration(v.Long(name), unit)
}

// SocketBuffer returns the size in bytes of a socket buffer setting, or 0 if the kernel should size the buffer. Kafka's
// example files spell out the defaults, and a fixed buffer that small would disable autotuning and limit throughput.
func (v Values) SocketBuffer(name string) int {
	if v.def(name).isDefault(v.String(name)) {
		return 0
	}
	return max(v.Int(name), 0)
}
