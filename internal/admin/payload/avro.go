package payload

import (
	"errors"
	"strings"

	"github.com/twmb/avro"
)

const (
	// maxAvroExpansion limits the worst-case size of a decoded record, in bytes.
	maxAvroExpansion = 32 << 20
	// avroValueCost is the assumed size of one decoded value, and avroRecordCost that of the map for a record.
	avroValueCost  = 16
	avroRecordCost = 256
	// avroEmptyItems is the library's limit on the items of an array that take no input.
	avroEmptyItems = 4096
)

func compileAvro(sources []source) (toJSON func([]byte) ([]byte, error), err error) {
	var cache avro.SchemaCache
	var compiled *avro.Schema
	for _, s := range sources {
		if compiled, err = cache.Parse(s.text); err != nil {
			return nil, err
		}
	}
	e := avroExpansion{named: map[string]avroCost{}}
	e.cost(compiled.Root(), "")
	return func(data []byte) ([]byte, error) {
		// Data may end before the input that a value's size presumes, so the largest value is counted once in full.
		if e.largest+e.perByte*float64(len(data)+1) > maxAvroExpansion {
			return nil, errors.New("with this schema, the record could expand beyond the console's memory limit")
		}
		var value any
		if rest, err := compiled.Decode(data, &value, avro.TaggedUnions()); err != nil {
			return nil, err
		} else if len(rest) > 0 {
			return nil, errors.New("bytes remain after the record")
		}
		return compiled.EncodeJSON(value)
	}, nil
}

// avroExpansion finds the most output that one byte of input can cause. Nulls and records take no input, so a small
// schema can describe a huge value.
type avroExpansion struct {
	named   map[string]avroCost // by full name
	perByte float64
	largest float64 // output
}

// avroCost is the output and the least input of a value, without the contents of its arrays, maps and unions.
type avroCost struct{ output, input float64 }

func (e *avroExpansion) cost(n *avro.SchemaNode, namespace string) avroCost {
	c := avroCost{avroValueCost, 1}
	qualified := func(name string) string {
		if strings.Contains(name, ".") || namespace == "" {
			return name
		}
		return namespace + "." + name
	}
	named := n.Type == "record" || n.Type == "error" || n.Type == "enum" || n.Type == "fixed"
	if dot := strings.LastIndexByte(n.Name, '.'); named && dot >= 0 {
		namespace = n.Name[:dot]
	} else if named {
		namespace = n.Namespace
	}
	switch {
	case n.Type == "null":
		c.input = 0
	case n.Type == "fixed":
		c.input = min(1, float64(n.Size)) // a large one must not excuse the fields that are decoded before it
	case n.Type == "enum":
		for _, symbol := range n.Symbols {
			c.output = max(c.output, float64(len(symbol)))
		}
	case named:
		c = avroCost{avroRecordCost, 0}
		for i := range n.Fields {
			field := e.cost(&n.Fields[i].Type, namespace)
			c.output, c.input = c.output+field.output+float64(len(n.Fields[i].Name)), c.input+field.input
		}
	case n.Type == "array" && n.Items != nil:
		if item := e.cost(n.Items, namespace); item.input == 0 {
			e.perByte = max(e.perByte, item.output*avroEmptyItems)
		}
	case n.Type == "map" && n.Values != nil:
		e.cost(n.Values, namespace)
	case len(n.Branches) > 0:
		for i := range n.Branches {
			e.cost(&n.Branches[i], namespace)
		}
	default: // a primitive, or a reference; one to an enclosing record counts as a primitive
		if known, ok := e.named[qualified(n.Type)]; ok {
			c = known
		} else if known, ok := e.named[strings.TrimPrefix(n.Type, ".")]; ok {
			c = known
		}
	}
	// Saturating keeps both finite, and the ratio too large to be accepted.
	c.output, c.input = min(c.output, 1e30), min(c.input, 1e9)
	if named {
		e.named[qualified(n.Name)] = c
	}
	e.perByte, e.largest = max(e.perByte, c.output/max(1, c.input)), max(e.largest, c.output)
	return c
}
