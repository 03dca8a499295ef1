package payload

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/big"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

// compactJSON checks that text is one JSON value, and removes its white space.
func compactJSON(text []byte) ([]byte, error) {
	// Package json would replace such bytes without an error.
	if !utf8.Valid(text) {
		return nil, errors.New("it is not valid JSON: it is not UTF-8")
	}
	var compact bytes.Buffer
	if err := json.Compact(&compact, text); err != nil {
		return nil, fmt.Errorf("it is not valid JSON: %w", err)
	}
	return compact.Bytes(), nil
}

// parseJSON returns the first value in text, with numbers as json.Number so that they keep all their digits.
func parseJSON(text []byte) (value any, err error) {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	err = decoder.Decode(&value)
	return value, err
}

// appendString appends UTF-8 text as a JSON string.
func appendString[T string | []byte](out []byte, text T) []byte {
	out = append(out, '"')
	for i := range len(text) {
		switch c := text[i]; {
		case c == '"' || c == '\\':
			out = append(out, '\\', c)
		case c == '\n':
			out = append(out, `\n`...)
		case c < ' ':
			out = fmt.Appendf(out, `\u%04x`, c)
		default:
			out = append(out, c)
		}
	}
	return append(out, '"')
}

// maxDigits limits the digits and the exponent of an exact number. The nine bytes of 1e9999999 would take megabytes.
const maxDigits = 1000

// exactNumber returns the value of a decimal number, or nil if text is no such number or exceeds maxDigits.
func exactNumber(text string) *big.Rat {
	// big.Rat also parses fractions and other bases.
	if len(text) > maxDigits || strings.Trim(text, "0123456789+-.eE") != "" {
		return nil
	}
	if i := strings.IndexAny(text, "eE"); i >= 0 {
		if exponent, err := strconv.Atoi(text[i+1:]); err != nil || exponent > maxDigits || exponent < -maxDigits {
			return nil
		}
	}
	number, _ := new(big.Rat).SetString(text)
	return number
}

// appendCanonical appends a form of a parsed JSON value that depends neither on the order of fields, nor on how
// strings and numbers were spelled.
func appendCanonical(out []byte, value any) []byte {
	switch value := value.(type) {
	case map[string]any:
		out = append(out, '{')
		for _, name := range sortedNames(value) {
			out = appendString(out, name)
			out = appendCanonical(out, value[name])
		}
		return append(out, '}')
	case []any:
		out = append(out, '[')
		for _, item := range value {
			out = appendCanonical(out, item)
		}
		return append(out, ']')
	case string:
		return appendString(out, value)
	case json.Number:
		return append(out, canonicalNumber(value)+","...)
	}
	return fmt.Append(out, value)
}

// canonicalNumber returns the significant digits and the exponent of a number: 125e-1 for both 12.50 and 1.25e1.
func canonicalNumber(number json.Number) string {
	mantissa, exponentText, hasExponent := strings.Cut(strings.ToLower(string(number)), "e")
	exponent, err := strconv.ParseInt(exponentText, 10, 32)
	if hasExponent && err != nil {
		return string(number)
	}
	whole, fraction, _ := strings.Cut(mantissa, ".")
	digits := strings.TrimLeft(whole+fraction, "-0")
	significant := strings.TrimRight(digits, "0")
	if significant == "" {
		return "0"
	}
	exponent += int64(len(digits) - len(significant) - len(fraction))
	if whole[0] == '-' {
		significant = "-" + significant
	}
	return significant + "e" + strconv.FormatInt(exponent, 10)
}

func sortedNames(object map[string]any) []string { return slices.Sorted(maps.Keys(object)) }

// fieldError is a problem with a field inside a value.
type fieldError struct {
	path string // as in jq, such as .items[2].price
	err  error
}

func (e *fieldError) Error() string { return fmt.Sprintf("field %.200s: %v", e.path, e.err) }

// inField adds the name of the enclosing field to the path of an error.
func inField(name string, err error) error { return inPath("."+name, err) }

// inItem adds the index of the enclosing array item to the path of an error.
func inItem(index int, err error) error { return inPath(fmt.Sprintf("[%d]", index), err) }

func inPath(step string, err error) error {
	if inner, ok := errors.AsType[*fieldError](err); ok {
		return &fieldError{step + inner.path, inner.err}
	}
	return &fieldError{step, err}
}

var (
	errMissingField = errors.New("it is missing")
	errUnknownField = errors.New("the schema does not allow it")
)

// expected returns the error for a parsed JSON value that is not what the schema wants.
func expected(want string, got any) error {
	return fmt.Errorf("expected %.200s, not %s", want, describe(got))
}

func describe(value any) string {
	switch value := value.(type) {
	case nil:
		return "null"
	case map[string]any:
		return "an object"
	case []any:
		return "an array"
	case string:
		return fmt.Sprintf("%.60q", value)
	}
	return fmt.Sprintf("%.60v", value)
}

// pathAt returns the path of the field whose name or value starts at a byte offset of compact JSON.
func pathAt(text []byte, offset int) string {
	path, _ := findOffset(json.NewDecoder(bytes.NewReader(text)), int64(offset))
	return path
}

// findOffset reads the next value, but stops after the first token of a value that ends beyond offset.
func findOffset(decoder *json.Decoder, offset int64) (path string, found bool) {
	first, err := decoder.Token()
	if err != nil || decoder.InputOffset() > offset {
		return "", true
	}
	if _, hasChildren := first.(json.Delim); !hasChildren {
		return "", false
	}
	for i := 0; decoder.More(); i++ {
		step := fmt.Sprintf("[%d]", i)
		if first == json.Delim('{') {
			name, _ := decoder.Token() // the text is valid
			step = fmt.Sprint(".", name)
		}
		if rest, found := findOffset(decoder, offset); found {
			return step + rest, true
		}
	}
	_, err = decoder.Token() // the closing bracket
	return "", err != nil || decoder.InputOffset() > offset
}
