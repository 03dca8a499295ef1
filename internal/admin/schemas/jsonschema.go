package schemas

import (
	"encoding/json"
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/admin/payload"
)

func parseJSONSchema(text string, references []Source) (*Schema, error) {
	document, err := parseDocument(text)
	if err != nil {
		return nil, err
	}
	open := func(name string) (string, error) { return findSource(references, name) }
	compiled, err := payload.CompileJSONSchema(text, open, MaxTotalBytes)
	if err != nil {
		return nil, err
	}
	return &Schema{
		Type: JSON, json: compiled, Flaw: checkKeywords(compiled),
		Printed: formOf(printDocument(document)), Normalized: formOf(printDocument(sortMembers(document))),
	}, nil
}

var jsonTypes = []string{"null", "boolean", "integer", "number", "string", "array", "object"}

// checkKeywords returns an error if a keyword of s or of a subschema has an argument that no validator accepts.
func checkKeywords(s *payload.JSONSchema) error {
	if s == nil {
		return nil
	}
	for _, name := range listOf(s, "type") {
		if text, _ := name.(string); !slices.Contains(jsonTypes, text) {
			return fmt.Errorf("the type %.40v is none of %v", name, jsonTypes)
		}
	}
	for _, keyword := range []string{"required", "enum", "allOf", "anyOf", "oneOf"} {
		if !hasArgumentOf[[]any](s, keyword) {
			return fmt.Errorf("%q must be a list", keyword)
		}
	}
	for _, bound := range jsonBounds {
		if !hasArgumentOf[json.Number](s, bound.keyword) {
			return fmt.Errorf("%q must be a number", bound.keyword)
		}
	}
	if !hasArgumentOf[map[string]any](s, "properties") {
		return fmt.Errorf("%q must be an object", "properties")
	}
	subschemas := []*payload.JSONSchema{s.Single("items"), s.Single("additionalProperties"), s.Single("not")}
	for _, keyword := range []string{"allOf", "anyOf", "oneOf", "items", "prefixItems"} {
		subschemas = append(subschemas, s.List(keyword)...)
	}
	for _, keyword := range []string{"properties", "patternProperties", "definitions", "$defs"} {
		for _, name := range namesOf(s.Named(keyword), nil) {
			subschemas = append(subschemas, s.Named(keyword)[name])
		}
	}
	for _, subschema := range subschemas {
		if err := checkKeywords(subschema); err != nil {
			return err
		}
	}
	return nil
}

// hasArgumentOf reports whether a keyword is absent, or has an argument of type T.
func hasArgumentOf[T any](s *payload.JSONSchema, keyword string) bool {
	argument, isGiven := s.Keyword(keyword)
	_, isOfType := argument.(T)
	return isOfType || !isGiven
}

// listOf returns the argument of a keyword as a list, even if it is a single value. The result is nil if the keyword is absent.
func listOf(s *payload.JSONSchema, keyword string) []any {
	argument, isGiven := s.Keyword(keyword)
	if list, isList := argument.([]any); isList || !isGiven {
		return list
	}
	return []any{argument}
}

// namesOf returns the keys of both maps, sorted.
func namesOf(a, b map[string]*payload.JSONSchema) (names []string) {
	for name := range a {
		names = append(names, name)
	}
	for name := range b {
		if a[name] == nil {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}
