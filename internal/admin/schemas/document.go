package schemas

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

// object is a JSON object that keeps the order of its members. The other parsed values are as in package json, with json.Number.
type object []member

type member struct {
	name  string
	value any
}

func (o object) lookup(name string) (value any, isGiven bool) {
	for _, m := range o {
		if m.name == name {
			return m.value, true
		}
	}
	return nil, false
}

func (o object) get(name string) any {
	value, _ := o.lookup(name)
	return value
}

// text returns a member that is a string, or "".
func (o object) text(name string) string {
	text, _ := o.get(name).(string)
	return text
}

// without returns a copy that lacks the named members.
func (o object) without(names ...string) object {
	return slices.DeleteFunc(slices.Clone(o), func(m member) bool { return slices.Contains(names, m.name) })
}

// only returns those of the named members that o has, in the order of names.
func (o object) only(names ...string) (selected object) {
	for _, name := range names {
		if value, isGiven := o.lookup(name); isGiven {
			selected = append(selected, member{name, value})
		}
	}
	return selected
}

// parseDocument parses exactly one JSON value.
func parseDocument(text string) (any, error) {
	decoder := json.NewDecoder(strings.NewReader(text))
	decoder.UseNumber()
	value, err := parseValue(decoder, 0)
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	if err != nil {
		return nil, fmt.Errorf("it is not valid JSON at byte %d: %w", decoder.InputOffset(), err)
	}
	if _, err := decoder.Token(); !errors.Is(err, io.EOF) {
		return nil, errors.New("it is not valid JSON: there is more text after the schema")
	}
	return value, nil
}

func parseValue(decoder *json.Decoder, depth int) (any, error) {
	token, err := decoder.Token()
	if _, hasChildren := token.(json.Delim); err != nil || !hasChildren {
		return token, err
	}
	if depth > maxDepth {
		return nil, fmt.Errorf("it is nested more than %d levels deep", maxDepth)
	}
	if token == json.Delim('{') {
		return parseMembers(decoder, depth)
	}
	items := []any{}
	for decoder.More() {
		item, err := parseValue(decoder, depth+1)
		if err != nil {
			return nil, err
		}
		items = append(items, item)
	}
	_, err = decoder.Token() // the closing bracket
	return items, err
}

func parseMembers(decoder *json.Decoder, depth int) (object, error) {
	members, positions := object{}, map[string]int{}
	for decoder.More() {
		token, err := decoder.Token()
		if err != nil {
			return nil, err
		}
		name, _ := token.(string) // the decoder accepts nothing else here
		value, err := parseValue(decoder, depth+1)
		if err != nil {
			return nil, err
		}
		// The clients' parsers use the last of two members with one name.
		if at, isRepeated := positions[name]; isRepeated {
			members[at].value = value
			continue
		}
		positions[name] = len(members)
		members = append(members, member{name, value})
	}
	_, err := decoder.Token() // the closing bracket
	return members, err
}

// printDocument returns a parsed value as compact JSON.
func printDocument(value any) string {
	var out bytes.Buffer
	scalars := json.NewEncoder(&out)
	scalars.SetEscapeHTML(false)
	var write func(value any)
	write = func(value any) {
		switch value := value.(type) {
		case object:
			out.WriteByte('{')
			for i, m := range value {
				if i > 0 {
					out.WriteByte(',')
				}
				write(m.name)
				out.WriteByte(':')
				write(m.value)
			}
			out.WriteByte('}')
		case []any:
			out.WriteByte('[')
			for i, item := range value {
				if i > 0 {
					out.WriteByte(',')
				}
				write(item)
			}
			out.WriteByte(']')
		default:
			_ = scalars.Encode(value)   // a parsed value is valid
			out.Truncate(out.Len() - 1) // the encoder's line break
		}
	}
	write(value)
	return out.String()
}

// sortMembers returns a copy of a parsed value in which all objects are sorted by name.
func sortMembers(value any) any {
	switch value := value.(type) {
	case object:
		sorted := make(object, len(value))
		for i, m := range value {
			sorted[i] = member{m.name, sortMembers(m.value)}
		}
		slices.SortFunc(sorted, func(a, b member) int { return strings.Compare(a.name, b.name) })
		return sorted
	case []any:
		items := make([]any, len(value))
		for i, item := range value {
			items[i] = sortMembers(item)
		}
		return items
	}
	return value
}
