// Package display formats values for operators. It is shared by the command line and by the packages that compose
// diagnoses and dumps, so that a size, a time or a missing value looks the same everywhere. All functions are pure.
package display

import (
	"encoding/base64"
	"fmt"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

// OneLine keeps what clients have named from breaking lines or steering the terminal.
func OneLine(text string) string {
	return strings.Join(strings.FieldsFunc(text, unicode.IsControl), " ")
}

// IDs prints a list of ids the way Kafka's tools do: 1,2,3.
func IDs(ids []int32) string {
	texts := make([]string, len(ids))
	for i, id := range ids {
		texts[i] = fmt.Sprint(id)
	}
	return strings.Join(texts, ",")
}

// Number shows the absent as "-", never as a plausible number.
func Number(value int64) string {
	if value < 0 {
		return "-"
	}
	return fmt.Sprint(value)
}

func Text(text string) string {
	if text == "" {
		return "-"
	}
	return text
}

// Bytes is a number of bytes for people to read; "-" when it is not known.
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

func Plural(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return fmt.Sprintf("%d %ss", n, what)
}

// Duration is a duration in the largest unit that fits, with one more.
func Duration(d time.Duration) string {
	switch {
	case d < time.Second:
		return "under a second"
	case d < time.Minute:
		return d.Round(time.Second).String()
	case d < time.Hour:
		return strings.Replace(d.Round(time.Second).String(), "m0s", "m", 1)
	case d < 48*time.Hour:
		return strings.TrimSuffix(d.Round(time.Minute).String(), "0s")
	}
	return fmt.Sprintf("%dd%dh", d/(24*time.Hour), d%(24*time.Hour)/time.Hour)
}

func Time(t *time.Time) string {
	if t == nil {
		return "-"
	}
	return t.UTC().Format(time.RFC3339)
}

// Millis is a time for people.
func Millis(ms int64) string {
	if ms < 0 {
		return "-"
	}
	return (time.Duration(ms) * time.Millisecond).Truncate(time.Second).String()
}

type JSONHeader struct {
	Key         string  `json:"key"`
	Value       *string `json:"value"`
	ValueBase64 string  `json:"valueBase64,omitempty"`
}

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
