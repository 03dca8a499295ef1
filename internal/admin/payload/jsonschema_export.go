package payload

import (
	"encoding/json"
	"maps"
	"math/big"
)

// This file lets the schema registry compare compiled JSON Schemas.

// JSONSchema is a schema or a subschema whose references are linked. A nil JSONSchema stands for an absent subschema, and has no
// keywords.
type JSONSchema = jsonSchema

// CompileJSONSchema compiles text. open returns the text of a document to which it refers. maxBytes limits these documents together,
// and allows one subschema for every 32 bytes.
func CompileJSONSchema(text string, open func(name string) (string, error), maxBytes int) (*JSONSchema, error) {
	c := jsonCompiler{open: open, limits: &limits{schemaBytes: maxBytes}, byURL: map[string]*jsonSchema{}}
	return c.compile(source{"schema", text})
}

// AcceptsNothing reports whether the schema is false.
func (s *jsonSchema) AcceptsNothing() bool { return s != nil && s.never }

// Target returns the target of $ref, or nil. isAlone is set if the schema's draft ignores the other keywords.
func (s *jsonSchema) Target() (target *JSONSchema, isAlone bool) {
	if s == nil || s.ref == nil {
		return nil, false
	}
	return s.ref, !s.modern
}

// Keyword returns the parsed argument of a keyword. Its numbers are of type json.Number.
func (s *jsonSchema) Keyword(name string) (argument any, isGiven bool) {
	if s == nil {
		return nil, false
	}
	argument, isGiven = s.keywords[name]
	return argument, isGiven
}

// Number returns the argument of a keyword such as maximum, or nil if that is absent or no number.
func (s *jsonSchema) Number(keyword string) *big.Rat {
	argument, _ := s.Keyword(keyword)
	number, _ := argument.(json.Number)
	return exactNumber(string(number))
}

// Single returns the subschema of a keyword such as not, or nil.
func (s *jsonSchema) Single(keyword string) *JSONSchema {
	if s == nil {
		return nil
	}
	return s.single[keyword]
}

// List returns the subschemas of a keyword such as allOf. The caller must not modify them.
func (s *jsonSchema) List(keyword string) []*JSONSchema {
	if s == nil {
		return nil
	}
	return s.lists[keyword]
}

// Named returns the subschemas of a keyword such as properties. The caller must not modify them.
func (s *jsonSchema) Named(keyword string) map[string]*JSONSchema {
	if s == nil {
		return nil
	}
	return s.named[keyword]
}

// Size returns the number of keywords of a schema that is not nil.
func (s *jsonSchema) Size() int { return len(s.keywords) }

// WithType returns a copy of a schema that has the keyword type, in which that names only one type.
func (s *jsonSchema) WithType(name string) *JSONSchema {
	narrowed := *s
	narrowed.keywords = maps.Clone(s.keywords)
	narrowed.keywords["type"] = name
	return &narrowed
}

// JSONTypeOf returns the type of a parsed value as JSON Schema names it.
func JSONTypeOf(value any) string { return jsonTypeOf(value) }

// JSONIdentity returns a text that only equal parsed values share.
func JSONIdentity(value any) string { return canonical(value) }
