// Package payload converts the keys and values of records to and from what people read and write: text, hex, and JSON
// that stands for Avro, Protobuf or JSON Schema data. Schemas come from local files, or from a registry with
// Confluent's API and wire format.
//
// Start reading at Decoder.JSON and Schema.Encode. record.go has the lossless JSON form of a whole record.
//
// Records and schemas are hostile input, and the console handles them inside a broker. The type limits bounds the size,
// depth and time of every conversion. Registry.fetching is taken before Registry.mu.
package payload

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"sync"
	"unicode"
	"unicode/utf8"
)

// View is the readable form of a key, value or header.
type View struct {
	// Format is null, text, hex, JSON, Avro or Protobuf.
	Format string
	// Text is compact JSON for the last three formats.
	Text string
	// SchemaID is the registry's ID of the schema, or 0.
	SchemaID int
	// Note says why the data was not decoded.
	Note string
}

// Limits on what is decoded and shown, in bytes and nesting levels.
const (
	MaxDecoded     = 256 << 10
	maxHexBytes    = 16 << 10
	maxDepth       = 48
	maxHighlighted = 64 << 10
)

// Plain returns data as JSON or text if it is that, and otherwise as hex.
func Plain(data []byte) View {
	trimmed := bytes.TrimSpace(data)
	switch {
	case data == nil:
		return View{Format: "null"}
	case len(trimmed) > 0 && (trimmed[0] == '{' || trimmed[0] == '[') && utf8.Valid(data) && json.Valid(data):
		return jsonView("JSON", data)
	case IsText(data):
		return Text(data)
	}
	return Hex(data)
}

func jsonView(format string, valid []byte) View {
	var compact bytes.Buffer
	_ = json.Compact(&compact, valid) // the input is valid
	return View{Format: format, Text: Printable(compact.String())}
}

// IsText reports whether data is UTF-8 without control characters other than line breaks and tabs.
// It tolerates a final character that truncation has split.
func IsText(data []byte) bool {
	for total := len(data); len(data) > 0; {
		r, size := utf8.DecodeRune(data)
		if r == utf8.RuneError && size == 1 {
			return !utf8.FullRune(data) && total > maxHexBytes
		}
		if r < ' ' && r != '\n' && r != '\r' && r != '\t' {
			return false
		}
		data = data[size:]
	}
	return true
}

// Text returns data as text, whatever it contains.
func Text(data []byte) View {
	if data == nil {
		return View{Format: "null"}
	}
	return View{Format: "text", Text: Printable(string(data))}
}

// Hex returns a hex dump of the start of data.
func Hex(data []byte) View {
	if data == nil {
		return View{Format: "null"}
	}
	v := View{Format: "hex", Text: hex.Dump(data[:min(len(data), maxHexBytes)])}
	if len(data) > maxHexBytes {
		v.Note = fmt.Sprintf("only the first %d bytes are shown", maxHexBytes)
	}
	return v
}

// Printable replaces control characters, except newlines and tabs, and the characters that reorder text with \u
// escapes, and invalid UTF-8 with U+FFFD.
func Printable(text string) string {
	var out strings.Builder
	for _, r := range text {
		if (unicode.IsControl(r) && r != '\n' && r != '\t') || unicode.Is(unicode.Bidi_Control, r) {
			fmt.Fprintf(&out, `\u%04x`, r)
		} else {
			out.WriteRune(r)
		}
	}
	return out.String()
}

// Preview returns the start of the view as one line.
func (v View) Preview() string {
	const runes, hexLines, hexStart, hexEnd = 200, 3, 10, 59 // the columns of hex.Dump
	text := v.Text
	if v.Format == "hex" {
		text = ""
		lines := strings.SplitN(v.Text, "\n", hexLines+1)
		for _, line := range lines[:min(len(lines), hexLines)] {
			if len(line) >= hexEnd {
				text += line[hexStart:hexEnd] + " "
			}
		}
	}
	return strings.Join(strings.Fields(fmt.Sprintf("%.*s", runes, text)), " ")
}

// Token is a piece of text with its syntax class: key, string, number, literal or "".
type Token struct{ Class, Text string }

var jsonToken = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`"(?:[^"\\]|\\.)*":?|-?\d[\d.eE+-]*|true|false|null`)
})

// Tokens returns the text for display: JSON is indented and classified, unless it is very long or deep.
func (v View) Tokens() []Token {
	var indented bytes.Buffer
	if v.Format == "text" || v.Format == "hex" || len(v.Text) > maxHighlighted || tooDeep(v.Text) ||
		json.Indent(&indented, []byte(v.Text), "", "  ") != nil {
		return []Token{{Text: v.Text}}
	}
	var tokens []Token
	text, end := indented.String(), 0
	for _, at := range jsonToken().FindAllStringIndex(text, -1) {
		token := Token{"number", text[at[0]:at[1]]}
		switch {
		case strings.HasSuffix(token.Text, ":"):
			token.Class = "key"
		case token.Text[0] == '"':
			token.Class = "string"
		case token.Text[0] > '9':
			token.Class = "literal"
		}
		tokens, end = append(tokens, Token{Text: text[end:at[0]]}, token), at[1]
	}
	return append(tokens, Token{Text: text[end:]})
}

// IndentJSON returns text with a line for each member, unless it is no JSON or is very deep.
func IndentJSON(text string) string {
	var indented bytes.Buffer
	if tooDeep(text) || json.Indent(&indented, []byte(text), "", "  ") != nil {
		return text
	}
	return indented.String()
}

// tooDeep reports whether JSON is nested beyond maxDepth. Indentation grows with the square of the depth.
func tooDeep(text string) bool {
	depth, quoted := 0, false
	for i := 0; i < len(text) && depth <= maxDepth; i++ {
		switch c := text[i]; {
		case c == '\\':
			i++
		case c == '"':
			quoted = !quoted
		case !quoted && (c == '{' || c == '['):
			depth++
		case !quoted && (c == '}' || c == ']'):
			depth--
		}
	}
	return depth > maxDepth
}
