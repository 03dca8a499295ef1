package payload

import (
	"encoding/json"
	"fmt"
	"strings"
	"sync"

	"github.com/twmb/avro"
)

// avroCodec converts directly between Avro's binary encoding and JSON. The library only parses the schema: Avro's own
// JSON encoding ignores logical types, and the size of the library's decoded values cannot be limited.
type avroCodec struct {
	root   *avroType
	limits *limits
}

// avroType is a node of a schema in which names have been resolved. A recursive type contains itself.
type avroType struct {
	*avro.SchemaNode
	name     string       // the full name of a record, enum or fixed, and otherwise Type
	logical  string       // empty if the logical type is unknown or invalid, which Avro says to ignore
	element  *avroType    // of an array or a map
	branches []*avroType  // of a union
	fields   []*avroField // of a record
}

type avroField struct {
	name string
	typ  *avroType
	// encodedDefault is nil if the field has no default.
	encodedDefault func() ([]byte, error)
}

// namesBranches reports whether a union's values are written as {"TYPE": value}. A union of null and one other type
// needs no names. In ["int", "long"], the JSON value 1 alone would not say which type it has.
func (t *avroType) namesBranches() bool {
	if len(t.branches) == 2 {
		return t.branches[0].Type != "null" && t.branches[1].Type != "null"
	}
	return len(t.branches) > 2
}

// compileAvro compiles the last source, which may use the named types of those before it.
func compileAvro(sources []source, l *limits) (_ codec, err error) {
	var cache avro.SchemaCache
	var parsed *avro.Schema
	for _, s := range sources {
		if parsed, err = parseAsReader(&cache, s.text); err != nil {
			return nil, err
		}
	}
	root, err := avroNames{}.resolve(parsed.Root(), "")
	return avroCodec{root, l}, err
}

// parseAsReader parses a schema without the rules that have no effect on the bytes of a record. Many writers do not check those
// rules, and their consumers read the records all the same. A valid schema keeps its defaults and logical types.
func parseAsReader(cache *avro.SchemaCache, text string) (*avro.Schema, error) {
	parsed, err := cache.Parse(text, avro.WithLaxNames(nil))
	for _, attributes := range [][]string{{"default", "order", "aliases", "doc"}, {"logicalType"}} {
		if err != nil {
			text = withoutAttributes(text, attributes)
			parsed, err = cache.Parse(text, avro.WithLaxNames(nil))
		}
	}
	return parsed, err
}

// withoutAttributes removes some attributes from each type and field of a schema. It returns text if that is not JSON.
func withoutAttributes(text string, attributes []string) string {
	var strip func(node any)
	strip = func(node any) {
		switch node := node.(type) {
		case []any:
			for _, element := range node {
				strip(element)
			}
		case map[string]any:
			for _, name := range attributes {
				delete(node, name)
			}
			for _, member := range node {
				strip(member)
			}
		}
	}
	root, err := parseJSON([]byte(text))
	if err != nil {
		return text
	}
	strip(root)
	stripped, _ := json.Marshal(root) // it was JSON
	return string(stripped)
}

// avroNames has the types that a schema has defined so far, by full name.
type avroNames map[string]*avroType

func avroFullName(namespace, name string) string {
	if namespace == "" || strings.Contains(name, ".") {
		return strings.TrimPrefix(name, ".")
	}
	return namespace + "." + name
}

func (names avroNames) resolve(n *avro.SchemaNode, namespace string) (t *avroType, err error) {
	t = &avroType{SchemaNode: n, name: n.Type}
	if n.LogicalType != "" && n.OkLogicalType() {
		t.logical = n.LogicalType
	}
	switch n.Type {
	case "null", "boolean", "int", "long", "float", "double", "bytes", "string":
	case "enum", "fixed":
		names.define(t)
	case "record", "error":
		names.define(t)
		err = names.resolveFields(t)
	case "array":
		t.element, err = names.resolve(n.Items, namespace)
	case "map":
		t.element, err = names.resolve(n.Values, namespace)
	case "union":
		for i := range n.Branches {
			branch, err := names.resolve(&n.Branches[i], namespace)
			if err != nil {
				return nil, err
			}
			t.branches = append(t.branches, branch)
		}
	default:
		for _, name := range []string{avroFullName(namespace, n.Type), n.Type} {
			if defined := names[name]; defined != nil {
				return defined, nil
			}
		}
		return nil, fmt.Errorf("the type %s is used before it is defined", n.Type)
	}
	return t, err
}

func (names avroNames) define(t *avroType) {
	t.name = avroFullName(t.Namespace, t.Name)
	names[t.name] = t
}

func (names avroNames) resolveFields(record *avroType) error {
	namespace := record.name[:max(0, strings.LastIndexByte(record.name, '.'))]
	for i := range record.Fields {
		declared := &record.Fields[i]
		typ, err := names.resolve(&declared.Type, namespace)
		if err != nil {
			return err
		}
		field := &avroField{name: declared.Name, typ: typ}
		if declared.HasDefault {
			field.encodedDefault = sync.OnceValues(func() ([]byte, error) {
				schema, err := declared.Type.Schema(avro.WithLaxNames(nil))
				if err != nil {
					return nil, err
				}
				return schema.Encode(declared.Default)
			})
		}
		record.fields = append(record.fields, field)
	}
	return nil
}
