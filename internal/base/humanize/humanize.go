// Package humanize formats values for operators. It is shared by the command line and by the packages that compose
// diagnoses and dumps, so that a size, a time or a missing value looks the same everywhere. All functions are pure.
package humanize

import (
	"encoding/base64"
	"fmt"
	"math"
	"regexp"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

// OneLine replaces control characters with spaces, so that client-supplied names cannot inject lines or terminal
// escapes.
func OneLine(text string) string {
	return strings.Join(strings.FieldsFunc(text, unicode.IsControl), " ")
}

var shellSafe = regexp.MustCompile(`^[\w.,:=/@%+-]+$`)

// ShellQuote quotes a word for a POSIX shell, if necessary.
func ShellQuote(word string) string {
	if shellSafe.MatchString(word) {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}

// IDs formats IDs as Kafka's tools do: 1,2,3.
func IDs(ids []int32) string {
	texts := make([]string, len(ids))
	for i, id := range ids {
		texts[i] = fmt.Sprint(id)
	}
	return strings.Join(texts, ",")
}

// Number formats value, or returns "-" if it is negative.
func Number(value int64) string {
	if value < 0 {
		return "-"
	}
	return fmt.Sprint(value)
}

// Text returns text, or "-" if it is empty.
func Text(text string) string {
	if text == "" {
		return "-"
	}
	return text
}

// Bytes formats a size with decimal units, or returns "-" if it is negative.
func Bytes(n int64) string {
	if n < 0 {
		return "-"
	}
	value, unit := float64(n), 0
	for units := len(" kMGTP"); value >= 1000 && unit < units-1; unit++ {
		value /= 1000
	}
	if unit == 0 {
		return fmt.Sprintf("%d B", n)
	}
	return fmt.Sprintf("%.1f %cB", value, " kMGTP"[unit])
}

// Plural returns n and the noun what, with an "s" appended unless n is 1.
func Plural(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return fmt.Sprintf("%d %ss", n, what)
}

// Duration formats d with its two most significant units, or with one if the second is 0.
func Duration(d time.Duration) string {
	switch {
	case d < time.Second:
		return "under a second"
	case d < time.Minute:
		return d.Round(time.Second).String()
	case d < time.Hour:
		return strings.Replace(d.Round(time.Second).String(), "m0s", "m", 1)
	case d < 48*time.Hour:
		withMinutes := strings.TrimSuffix(d.Round(time.Minute).String(), "0s")
		return strings.Replace(withMinutes, "h0m", "h", 1)
	case d == math.MaxInt64:
		// The difference of two times stops here, as for a timestamp in microseconds.
		return "more than 292 years"
	}
	withHours := fmt.Sprintf("%dd%dh", d/(24*time.Hour), d%(24*time.Hour)/time.Hour)
	return strings.Replace(withHours, "d0h", "d", 1)
}

// Latency formats the time of a request with two or three digits, or returns "-" if it is below a microsecond.
func Latency(d time.Duration) string {
	millis := float64(d) / float64(time.Millisecond)
	switch {
	case d < time.Microsecond:
		return "-"
	case d < 50*time.Microsecond:
		return "<0.1ms"
	case d < 10*time.Millisecond:
		return fmt.Sprintf("%.1fms", millis)
	case d < time.Second:
		return fmt.Sprintf("%.0fms", millis)
	case d < 10*time.Second:
		return fmt.Sprintf("%.1fs", d.Seconds())
	}
	return Duration(d)
}

// Time formats t as RFC 3339 in UTC, or returns "-" if it is nil.
func Time(t *time.Time) string {
	if t == nil {
		return "-"
	}
	return t.UTC().Format(time.RFC3339)
}

// Millis formats milliseconds like Duration, or returns "-" if ms is negative.
func Millis(ms int64) string {
	if ms < 0 {
		return "-"
	}
	return Duration(time.Duration(ms) * time.Millisecond)
}

// Timestamp formats a time in Unix milliseconds like Time, or returns "-" if it is negative.
func Timestamp(ms int64) string {
	if ms < 0 {
		return "-"
	}
	return Time(new(time.UnixMilli(ms)))
}

// JSONHeader is the JSON form of a record header; see JSONText.
type JSONHeader struct {
	Key         string  `json:"key"`
	Value       *string `json:"value"`
	ValueBase64 string  `json:"valueBase64,omitempty"`
}

// JSONText returns data as text if it is valid UTF-8, and otherwise as base64. For nil data both results are empty.
func JSONText(data []byte) (*string, string) {
	if data == nil {
		return nil, ""
	}
	if !utf8.Valid(data) {
		return nil, base64.StdEncoding.EncodeToString(data)
	}
	text := string(data)
	return &text, ""
}

// FirstNames joins at most limit names with a separator, and counts the others, as in "a, b and 3 more".
func FirstNames(names []string, separator string, limit int) string {
	if len(names) <= limit {
		return strings.Join(names, separator)
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:limit], separator), len(names)-limit)
}

// Agree returns the form of a word that goes with n things.
func Agree(n int, singular, plural string) string {
	if n == 1 {
		return singular
	}
	return plural
}

// GroupBy splits items into those with the same key, for a report with one line per group.
// Groups and their items keep the order of items.
func GroupBy[T any, K comparable](items []T, key func(T) K) (groups [][]T) {
	index := map[K]int{}
	for _, item := range items {
		k := key(item)
		if _, known := index[k]; !known {
			index[k] = len(groups)
			groups = append(groups, nil)
		}
		groups[index[k]] = append(groups[index[k]], item)
	}
	return groups
}

// Offsets names the offsets from first to last, inclusive.
func Offsets(first, last int64) string {
	if first == last {
		return fmt.Sprint("offset ", first)
	}
	return fmt.Sprintf("offsets %d to %d", first, last)
}
