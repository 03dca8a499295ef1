package call

import (
	"cmp"
	"encoding"
	"encoding/json"
	"fmt"
	"github.com/stelelog/stele/test/harness/frozen"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
)

// shapeOf returns the JSON of a type with the kind in place of each value, such as {"brokers":["int32"]}. enclosing has the
// structs that contain the type.
func shapeOf(t reflect.Type, enclosing []reflect.Type) any {
	switch {
	case t.Kind() == reflect.Pointer:
		return shapeOf(t.Elem(), enclosing)
	case t.Implements(reflect.TypeFor[encoding.TextMarshaler]()):
		return "string"
	case t.Implements(reflect.TypeFor[json.Marshaler]()):
		return "custom"
	case slices.Contains(enclosing, t):
		return "recursive"
	case t.Kind() == reflect.Slice || t.Kind() == reflect.Array:
		return []any{shapeOf(t.Elem(), enclosing)}
	case t.Kind() == reflect.Map:
		return map[string]any{fmt.Sprint("each ", shapeOf(t.Key(), enclosing)): shapeOf(t.Elem(), enclosing)}
	case t.Kind() == reflect.Struct:
		return membersOf(t, append(slices.Clone(enclosing), t))
	}
	return t.Kind().String()
}

// membersOf is shapeOf for a struct.
func membersOf(t reflect.Type, enclosing []reflect.Type) map[string]any {
	members := map[string]any{}
	for field := range t.Fields() {
		field := field
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		isVisible := field.IsExported() || field.Anonymous
		if name == "-" || !isVisible {
			continue
		}
		shape := shapeOf(field.Type, enclosing)
		if embedded, isObject := shape.(map[string]any); isObject && field.Anonymous && name == "" {
			maps.Copy(members, embedded)
		} else {
			members[cmp.Or(name, field.Name)] = shape
		}
	}
	return members
}

// test/compat/golden checks that the file keeps everything that a release has had.
func TestCallsMatchTheirGoldenShapes(t *testing.T) {
	var want []byte
	for _, spec := range All() {
		shape, err := json.Marshal(map[string]any{
			"request": shapeOf(spec.requestType, nil), "response": shapeOf(spec.responseType, nil),
		})
		if err != nil {
			t.Fatal(err)
		}
		want = fmt.Appendf(want, "call %s: %s\n", spec.Name, shape)
	}
	frozen.Expect(t, string(want), *update)
}
