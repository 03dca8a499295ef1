package config

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/humanize"
)

// People write and read a setting or a quota with its unit, as in retention.ms=7d. The protocol, the metadata log and JSON
// output have only Kafka's plain numbers, so that Kafka's tools and brokers understand them.

// The name of a setting tells its unit.
var (
	timeUnits = map[string]time.Duration{
		"ms": time.Millisecond, "secs": time.Second, "seconds": time.Second, "minutes": time.Minute, "hours": time.Hour,
	}
	sizeName = regexp.MustCompile(`\.(bytes|buffer\.size|receive\.size|bytes\.between\.snapshots)$`)
	rateName = regexp.MustCompile(`(bytes\.per\.second|_byte_rate|throttled\.rate|move\.rate)$`)
	// retentionName matches the limits that -1 lifts.
	retentionName = regexp.MustCompile(`^(log\.)?retention\.(ms|minutes|hours|bytes)$`)
)

const unlimited = "unlimited"

// timeUnit returns the time that the number 1 stands for, or 0 if the setting is no duration.
func timeUnit(name string) time.Duration { return timeUnits[name[strings.LastIndex(name, ".")+1:]] }

// unlimitedValue returns the number that turns a limit off, or "" if none is known.
func unlimitedValue(name string) string {
	if retentionName.MatchString(name) {
		return "-1"
	}
	for _, d := range []*Def{topicTable.byName[name], brokerTable.byName[name]} {
		if d != nil && d.Default != nil && *d.Default == maxLong {
			return maxLong
		}
	}
	return ""
}

// PlainValue converts the value of a setting or a quota to Kafka's number, if the value has a unit or is "unlimited". So 7d
// for retention.ms becomes 604800000. Other values are returned as they are. The error is a *ValueError.
func PlainValue(name, value string) (string, error) {
	text := strings.TrimSpace(value)
	if text == unlimited && unlimitedValue(name) != "" {
		return unlimitedValue(name), nil
	}
	_, notNumber := strconv.ParseFloat(text, 64)
	_, isApplication := ApplicationOf(name) // an application may be called "billing.ms"
	if notNumber == nil || text == "" || isApplication || reference.MatchString(text) {
		return value, nil
	}
	var number int64
	var allowed string
	var err error
	switch unit := timeUnit(name); {
	case unit != 0:
		var duration time.Duration
		duration, err = humanize.ParseDuration(text)
		number, allowed = int64(duration/unit), "a number, or a duration such as 30s, 12h or 7d"
		// -1ms would otherwise lift the limit, and 30m for log.retention.hours would become 0.
		if err == nil && (duration < 0 || duration%unit != 0) {
			return "", &ValueError{name, text, "a positive multiple of " + humanize.ExactDuration(unit)}
		}
	case sizeName.MatchString(name):
		number, err = humanize.ParseBytes(text)
		allowed = "a number of bytes, or a size such as 10GB or 512MiB"
	case rateName.MatchString(name):
		number, err = humanize.ParseBytes(strings.TrimSuffix(text, "/s"))
		allowed = "a number of bytes per second, or a rate such as 10MB/s"
	default:
		return value, nil
	}
	if err == nil {
		return strconv.FormatInt(number, 10), nil
	}
	if unlimitedValue(name) != "" {
		allowed += ", or " + unlimited
	}
	return "", &ValueError{name, RedactURLs(text), allowed}
}

// ReadableValue is the inverse of PlainValue. It never rounds, so its result can be entered again.
func ReadableValue(name, value string) string {
	if value != "" && value == unlimitedValue(name) {
		return unlimited
	}
	number, err := strconv.ParseInt(value, 10, 64)
	if err != nil || number <= 0 {
		return value
	}
	readable := value
	switch size := humanize.ExactBytes(number); {
	case timeUnit(name) != 0:
		readable = humanize.ExactDuration(time.Duration(number) * timeUnit(name))
	case sizeName.MatchString(name):
		readable = size
	case rateName.MatchString(name) && size != value:
		readable = size + "/s"
	}
	// A number of centuries overflows a duration.
	if plain, _ := PlainValue(name, readable); plain != value {
		return value
	}
	return readable
}

// ReadableSetting returns name=value with the ReadableValue of a number or a text, as a command takes it.
func ReadableSetting[T string | int64](name string, value T) string {
	return name + "=" + ReadableValue(name, fmt.Sprint(value))
}
