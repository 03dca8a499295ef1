package payload

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"sync"
)

// jsonCodec is the codec of JSON Schema, drafts 4 to 2020-12. The data is JSON already, so encoding only validates.
//
// The validator is our own because it runs inside a broker. A schema of 2 KB can take 2^30 steps, and the libraries for
// Go take no deadline. The most complete library also compiles all meta-schemas whenever the program starts.
type jsonCodec struct {
	limits *limits
	// root compiles the schema on demand, since decoding does not need it.
	root func() (*jsonSchema, error)
}

func newJSONCodec(root source, open opener, l *limits) jsonCodec {
	compile := func() (*jsonSchema, error) {
		c := jsonCompiler{open: open, limits: l, byURL: map[string]*jsonSchema{}}
		return c.compile(root)
	}
	// A compiled schema can be a thousand times as large as its text, by which a broker's cache is limited.
	if inBroker := l.oneAtATime != nil; inBroker {
		return jsonCodec{l, compile}
	}
	return jsonCodec{l, sync.OnceValues(compile)}
}

func (jsonCodec) toJSON(data []byte) ([]byte, error) { return compactJSON(data) }

func (c jsonCodec) fromJSON(ctx context.Context, text []byte) ([]byte, error) {
	root, err := c.root()
	if err != nil {
		return nil, fmt.Errorf("the schema cannot be used: %w", err)
	}
	value, err := parseJSON(text)
	if err != nil {
		return nil, err
	}
	v := jsonValidator{ctx: ctx, limits: c.limits}
	err = v.check(root, value, nil)
	if v.aborted != nil {
		return nil, v.aborted
	}
	return text, err
}

// jsonSchema is a schema or a subschema.
type jsonSchema struct {
	never    bool           // the schema is false
	keywords map[string]any // as parsed
	// The subschemas by keyword: "not" has a single one, "allOf" a list, and "properties" named ones.
	single map[string]*jsonSchema
	lists  map[string][]*jsonSchema
	named  map[string]map[string]*jsonSchema

	jsonScope
	ref *jsonSchema // the target of $ref
}

// jsonScope is what a subschema inherits.
type jsonScope struct {
	base *url.URL // for relative references
	// modern is set from draft 2019-09 on. Earlier drafts ignore the keywords beside $ref. As in Confluent's registry,
	// the default is draft 7.
	modern bool
}

// maxSchemaURL limits an $id, which the URL of every subschema may repeat.
const maxSchemaURL = 512

// jsonCompiler builds the subschemas of a schema and of the documents to which it refers, and links their references.
type jsonCompiler struct {
	open     opener
	limits   *limits
	byURL    map[string]*jsonSchema // documents, $id, anchors, and the pointers that have been followed
	unlinked []*jsonSchema
	count    int // of subschemas
	opened   int // bytes of referenced documents
}

func (c *jsonCompiler) compile(root source) (*jsonSchema, error) {
	s, err := c.document(root.text, jsonScope{base: &url.URL{Scheme: "file", Path: "/" + root.name}})
	for i := 0; err == nil && i < len(c.unlinked); i++ {
		from := c.unlinked[i]
		ref, _ := from.keywords["$ref"].(string)
		from.ref, err = c.find(from, ref)
		if err != nil {
			err = fmt.Errorf("$ref %.200s: %w", ref, err)
		}
	}
	return s, err
}

func (c *jsonCompiler) document(text string, scope jsonScope) (*jsonSchema, error) {
	value, err := parseJSON([]byte(text))
	if err != nil {
		return nil, err
	}
	s, err := c.build(value, scope)
	c.byURL[scope.base.String()] = s
	return s, err
}

func (c *jsonCompiler) build(value any, scope jsonScope) (*jsonSchema, error) {
	// References can make the same text count many times.
	const bytesPerSubschema = 32
	c.count++
	if limit := c.limits.schemaBytes / bytesPerSubschema; c.count > limit {
		return nil, fmt.Errorf("it has more than %d subschemas", limit)
	}
	if accepts, isBoolean := value.(bool); isBoolean {
		return &jsonSchema{never: !accepts, jsonScope: scope}, nil
	}
	keywords, isObject := value.(map[string]any)
	if !isObject {
		return nil, expected("a schema", value)
	}
	s := &jsonSchema{
		keywords: keywords, jsonScope: scope, single: map[string]*jsonSchema{},
		lists: map[string][]*jsonSchema{}, named: map[string]map[string]*jsonSchema{},
	}
	if err := c.identify(s); err != nil {
		return nil, err
	}
	for keyword, argument := range keywords {
		if err := c.addKeyword(s, keyword, argument); err != nil {
			return nil, err
		}
	}
	return s, nil
}

// identify sets the scope of s, and registers the URLs under which references can find s.
func (c *jsonCompiler) identify(s *jsonSchema) error {
	if draft, given := s.keywords["$schema"].(string); given {
		s.modern = !strings.Contains(draft, "/draft-0")
	}
	if s.keywords["$ref"] != nil && !s.modern {
		return nil
	}
	if id, given := s.keywords["$id"].(string); given {
		u, err := s.base.Parse(id)
		if err != nil || len(u.String()) > maxSchemaURL {
			return expected(fmt.Sprintf("an $id that is a URL of at most %d bytes", maxSchemaURL), id)
		}
		c.byURL[u.String()] = s
		s.base = withFragment(u, "")
	}
	if anchor, given := s.keywords["$anchor"].(string); given {
		c.byURL[withFragment(s.base, anchor).String()] = s
	}
	return nil
}

func withFragment(u *url.URL, fragment string) *url.URL {
	changed := *u
	changed.Fragment, changed.RawFragment = fragment, ""
	return &changed
}

func (c *jsonCompiler) addKeyword(s *jsonSchema, keyword string, argument any) (err error) {
	switch keyword {
	case "$ref":
		c.unlinked = append(c.unlinked, s)
	case "$dynamicRef", "$recursiveRef":
		return fmt.Errorf("%s is not supported", keyword)
	case "allOf", "anyOf", "oneOf", "not", "if", "then", "else", "items", "prefixItems", "additionalItems", "contains",
		"unevaluatedItems", "additionalProperties", "propertyNames", "unevaluatedProperties":
		list, isList := argument.([]any)
		if !isList {
			s.single[keyword], err = c.build(argument, s.jsonScope)
			return err
		}
		s.lists[keyword] = make([]*jsonSchema, len(list))
		for i := 0; err == nil && i < len(list); i++ {
			s.lists[keyword][i], err = c.build(list[i], s.jsonScope)
		}
	case "properties", "patternProperties", "dependencies", "dependentSchemas", "dependentRequired", "definitions", "$defs":
		s.named[keyword] = map[string]*jsonSchema{}
		object, _ := argument.(map[string]any)
		for name, value := range object {
			// A dependency may be just the list of the fields that it requires.
			if required, isList := value.([]any); isList {
				value = map[string]any{"required": required}
			}
			s.named[keyword][name], err = c.build(value, s.jsonScope)
			if err != nil {
				return err
			}
		}
	}
	return err
}

// find returns the target of a reference in the schema from.
func (c *jsonCompiler) find(from *jsonSchema, ref string) (*jsonSchema, error) {
	target, err := from.base.Parse(ref)
	if err != nil {
		return nil, err
	}
	address := withFragment(target, "")
	if c.byURL[address.String()] == nil {
		// A file is found by its path from the first schema. A registry names a reference by its URL, or as it is written.
		text, err := c.open(strings.TrimPrefix(address.String(), "file:///"))
		if err != nil {
			written, _, _ := strings.Cut(ref, "#")
			text, err = c.open(written)
		}
		if err != nil {
			return nil, err
		}
		// One document can be reached under ever longer URLs, as a/x.json, a/a/x.json and so on.
		c.opened += len(text)
		if c.opened > c.limits.schemaBytes || len(address.String()) > maxSchemaURL {
			return nil, errors.New("the references are too large, or lead to new URLs without end")
		}
		if _, err := c.document(text, jsonScope{address, from.modern}); err != nil {
			return nil, err
		}
	}
	document := c.byURL[address.String()]
	if target.Fragment == "" {
		return document, nil
	}
	key := withFragment(document.base, target.Fragment).String()
	if known := c.byURL[key]; known != nil {
		return known, nil
	}
	value := followPointer(document.keywords, target.Fragment)
	if value == nil {
		return nil, errors.New("its target does not exist")
	}
	c.byURL[key], err = c.build(value, document.jsonScope)
	return c.byURL[key], err
}

// followPointer returns the part of value that a JSON pointer (RFC 6901) names, or nil.
func followPointer(value any, pointer string) any {
	steps, isPointer := strings.CutPrefix(pointer, "/")
	if !isPointer {
		return nil
	}
	for step := range strings.SplitSeq(steps, "/") {
		list, _ := value.([]any)
		if index, err := strconv.Atoi(step); err == nil && index >= 0 && index < len(list) {
			value = list[index]
			continue
		}
		object, _ := value.(map[string]any)
		value = object[strings.ReplaceAll(strings.ReplaceAll(step, "~1", "/"), "~0", "~")]
	}
	return value
}
