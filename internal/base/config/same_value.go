package config

import (
	"slices"
	"strconv"
	"strings"
)

// SameValue reports whether two values of a setting are equal.
// It ignores spelling, because a broker may report 0.50 as 0.5, True as true, and a list without its spaces.
func SameValue(a, b string) bool {
	canonical := func(text string) string {
		if n, err := strconv.ParseInt(text, 10, 64); err == nil {
			return strconv.FormatInt(n, 10)
		}
		if n, err := strconv.ParseFloat(text, 64); err == nil {
			return strconv.FormatFloat(n, 'f', -1, 64)
		}
		if lower := strings.ToLower(text); lower == "true" || lower == "false" {
			return lower
		}
		return text
	}
	sameItem := func(a, b string) bool { return canonical(a) == canonical(b) }
	return slices.EqualFunc(SplitList(a), SplitList(b), sameItem)
}
