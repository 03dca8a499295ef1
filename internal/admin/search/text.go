package search

import (
	"bytes"
	"encoding/json"
	"regexp"
	"sync"
	"unicode/utf8"

	"golang.org/x/text/cases"
	"golang.org/x/text/unicode/norm"
)

// textMatcher finds a text whatever its case, and however JSON or Unicode spell it: Zoë is in `"ZO\u00cb"`, and in an e that a
// combining diaeresis follows.
type textMatcher struct {
	folded []byte
	fold   func([]byte) []byte
}

func newTextMatcher(text string) textMatcher {
	fold := bytes.ToLower // which is several times as fast
	if isASCII := utf8.RuneCountInString(text) == len(text); !isASCII {
		fold = func(data []byte) []byte { return norm.NFC.Bytes(cases.Fold().Bytes(data)) }
	}
	return textMatcher{fold([]byte(text)), fold}
}

// maxEscapeLevels is how deeply JSON may be nested in the strings of JSON, as in the envelope of an event.
const maxEscapeLevels = 3

// jsonEscapes matches a run of escapes, because a character outside the basic plane takes two.
var jsonEscapes = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`(?:\\(?:u[[:xdigit:]]{4}|["\\/bfnrt]))+`) })

func (m textMatcher) isIn(data []byte) bool {
	for level := 0; !bytes.Contains(m.fold(data), m.folded); level++ {
		if level == maxEscapeLevels || bytes.IndexByte(data, '\\') < 0 {
			return false
		}
		data = jsonEscapes().ReplaceAllFunc(data, unescape)
	}
	return true
}

func unescape(escapes []byte) []byte {
	var text string
	_ = json.Unmarshal([]byte(`"`+string(escapes)+`"`), &text) // jsonEscapes matches only valid ones
	return []byte(text)
}
