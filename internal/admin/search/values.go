package search

import (
	"slices"
	"time"
)

// A value can have several printed forms, and a comparison must not depend on which of them a record or an expression has.

// timeLayouts are those of an instant, a local time and a time of day. Each also accepts a fraction of a second.
var timeLayouts = []string{time.RFC3339, "2006-01-02T15:04:05", time.TimeOnly}

// compareTimes orders two strings that are times of the same kind. As text, 10:00:00.5Z would come before 10:00:00Z.
func compareTimes(a, b any) (order int, areTimes bool) {
	textA, _ := a.(string)
	textB, _ := b.(string)
	if !mayBeTime(textA) || !mayBeTime(textB) {
		return 0, false
	}
	for _, layout := range timeLayouts {
		timeA, errA := time.Parse(layout, textA)
		timeB, errB := time.Parse(layout, textB)
		if errA == nil && errB == nil {
			return timeA.Compare(timeB), true
		}
	}
	return 0, false
}

// mayBeTime spares nearly all other strings the parsing.
func mayBeTime(text string) bool {
	hasDate := len(text) > len(time.DateOnly) && text[len(time.DateOnly)] == 'T'
	return hasDate || (len(text) >= len(time.TimeOnly) && text[2] == ':')
}

var avroScalars = []string{"boolean", "int", "long", "float", "double", "bytes", "string"}

// withoutBranch returns 7 for {"long":7}, which is how a union of Avro is printed, if the other side of the comparison is a scalar.
func withoutBranch(value, other any) any {
	union, _ := value.(map[string]any)
	_, isBoolean := other.(bool)
	if len(union) != 1 || (!isBoolean && !isString(other) && !isNumber(other)) {
		return value
	}
	for branch, content := range union {
		if slices.Contains(avroScalars, branch) {
			return content
		}
	}
	return value
}
