package payload

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/sr"
	"github.com/twmb/franz-go/pkg/sr/srfake"
	"pgregory.net/rapid"
)

func must(t rapid.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantError(t *testing.T, input string, err error, words string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), words) {
		t.Errorf("%.200s: got the error %v, want one with %q", input, err, words)
	}
}

// loadFiles writes files, given as names and texts in turn, and loads the first.
func loadFiles(t *testing.T, files ...string) *Schema {
	t.Helper()
	dir := t.TempDir()
	for i := 0; i < len(files); i += 2 {
		must(t, os.WriteFile(filepath.Join(dir, files[i]), []byte(files[i+1]), 0o600))
	}
	s, err := LoadSchema(t.Context(), filepath.Join(dir, files[0]), "", nil)
	must(t, err)
	return s
}

// registryWith gives the schemas the IDs 1, 2 and so on, and the subjects s1, s2 and so on.
func registryWith(t *testing.T, schemas ...sr.Schema) *Registry {
	fake := srfake.New()
	t.Cleanup(fake.Close)
	for i, s := range schemas {
		fake.SeedSchema(fmt.Sprint("s", i+1), 1, i+1, s)
	}
	registry, err := NewRegistry(RegistryOptions{URLs: []string{fake.URL()}})
	must(t, err)
	return registry
}

func logical(base, name string) string {
	return fmt.Sprintf(`{"type":%q,"logicalType":%q}`, base, name)
}

const decimalType = `{"type":"bytes","logicalType":"decimal","precision":20,"scale":2}`

var avroExamples = []struct{ schema, text, data string }{
	{decimalType, `12.34`, "\x04\x04\xd2"},
	{decimalType, `-1.28`, "\x02\x80"},
	{decimalType, `1.28`, "\x04\x00\x80"},
	{decimalType, `"92233720368547758.07"`, "\x10\x7f\xff\xff\xff\xff\xff\xff\xff"},
	{`{"type":"fixed","name":"F","size":3,"logicalType":"decimal","precision":5,"scale":1}`, `-0.1`, "\xff\xff\xff"},
	{logical("bytes", "big-decimal"), `"1.20"`, "\x06\x02\x78\x04"},
	{logical("int", "date"), `"1969-12-31"`, "\x01"},
	{logical("int", "time-millis"), `"00:00:00.001"`, "\x02"},
	{logical("int", "time-millis"), `-1`, "\x01"},
	{logical("long", "time-micros"), `"00:00:00.000001"`, "\x02"},
	{logical("long", "timestamp-millis"), `"1969-12-31T23:59:59.999Z"`, "\x01"},
	{logical("long", "timestamp-micros"), `"1970-01-01T00:00:00.000001Z"`, "\x02"},
	{logical("long", "timestamp-nanos"), `"1970-01-01T00:00:00.000000001Z"`, "\x02"},
	{logical("long", "local-timestamp-millis"), `"1970-01-01T00:00:00.001"`, "\x02"},
	{logical("long", "local-timestamp-micros"), `"1970-01-01T00:00:00.000001"`, "\x02"},
	{logical("long", "local-timestamp-nanos"), `"1970-01-01T00:00:00.000000001"`, "\x02"},
	{logical("long", "timestamp-millis"), `"-9223372036854775808"`, "\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"},
	{logical("long", "unheard-of"), `1`, "\x02"},
	{`{"type":"fixed","name":"F","size":16,"logicalType":"uuid"}`, `"30313233-3435-3637-3839-616263646566"`, "0123456789abcdef"},
	{`{"type":"fixed","name":"F","size":12,"logicalType":"duration"}`, `{"months":1,"days":2,"milliseconds":3}`, "\x01\x00\x00\x00\x02\x00\x00\x00\x03\x00\x00\x00"},
	{`"float"`, `"-Infinity"`, "\x00\x00\x80\xff"},
	{`"double"`, `1.5`, "\x00\x00\x00\x00\x00\x00\xf8\x3f"},
	{`"bytes"`, `"/w=="`, "\x02\xff"},
	{`["null","string"]`, `"\"\n"`, "\x02\x04\"\n"},
	{`["null","int","long"]`, `{"long":1}`, "\x04\x02"},
	{`{"type":"map","values":{"type":"array","items":"boolean"}}`, `{"a":[true,false]}`, "\x02\x02a\x04\x01\x00\x00\x00"},
	{`{"type":"record","name":"a.L","fields":[{"name":"next","type":["null","L"]}]}`, `{"next":{"next":null}}`, "\x02\x00"},
}

func TestAvroTypesConvertInBothDirections(t *testing.T) {
	for _, c := range avroExamples {
		s := loadFiles(t, "a.avsc", c.schema)
		if decoded, err := s.decode([]byte(c.data)); err != nil || string(decoded.JSON) != c.text {
			t.Errorf("%s: decoded %s, %v; want %s", c.schema, decoded.JSON, err, c.text)
		}
		if data, err := s.Encode(t.Context(), []byte(c.text)); err != nil || string(data) != c.data {
			t.Errorf("%s: encoded %s as %q, %v; want %q", c.schema, c.text, data, err, c.data)
		}
	}
}

// An edit of one field encodes all the others again.
func TestAvroIntegersAndTimesSurviveJSON(t *testing.T) {
	for _, name := range []string{"none", "time-micros", "timestamp-millis", "timestamp-nanos", "local-timestamp-micros"} {
		s := loadFiles(t, "a.avsc", logical("long", name))
		rapid.Check(t, func(t *rapid.T) {
			var original avroEncoder
			original.writeLong(rapid.Int64().Draw(t, "value"))
			decoded, err := s.decode(original.out)
			must(t, err)
			if data, err := s.Encode(t.Context(), decoded.JSON); !bytes.Equal(data, original.out) {
				t.Fatalf("%s: %s became %x, %v; want %x", name, decoded.JSON, data, err, original.out)
			}
		})
	}
}

func TestAvroFillsDefaultsAndNamesTheFieldThatDoesNotFit(t *testing.T) {
	s := loadFiles(t, "a.avsc", `{"type":"array","items":{"type":"record","name":"R","fields":[
		{"name":"n","type":"int"}, {"name":"price","type":`+decimalType+`,"default":"12"},
		{"name":"at","type":["null",`+logical("long", "timestamp-millis")+`],"default":null},
		{"name":"either","type":["long","int"],"default":1}]}}`)
	const want = "\x02\x02\x0412\x00\x00\x02\x00"
	if data, err := s.Encode(t.Context(), []byte(`[{"n":1}]`)); string(data) != want {
		t.Errorf("with defaults: got %q, %v; want %q", data, err, want)
	}
	for text, words := range map[string]string{
		`[{"n":1},{}]`:                               "field [1].n: it is missing",
		`[{"n":1.5}]`:                                "[0].n: expected a whole number",
		`[{"n":2147483648}]`:                         "[0].n: expected a number from",
		`[{"n":1,"prize":1}]`:                        "[0].prize: the schema does not allow it",
		`[{"n":1,"price":0.001}]`:                    "[0].price: expected at most 18 digits",
		`[{"n":1,"price":1e999999999}]`:              "[0].price: expected a decimal",
		`[{"n":1,"either":1}]`:                       "one of the types long, int",
		`[{"n":1,"at":"2026-01-01T00:00:00.0001Z"}]`: "too precise",
		`[] []`: "not valid JSON",
	} {
		_, err := s.Encode(t.Context(), []byte(text))
		wantError(t, text, err, words)
	}
}

func TestProtobufWithImportsReferencesAndNestedTypes(t *testing.T) {
	registry := registryWith(t,
		sr.Schema{Type: sr.TypeProtobuf, Schema: `syntax = "proto3"; message Customer { string name = 1; }`},
		sr.Schema{
			Type: sr.TypeProtobuf, References: []sr.SchemaReference{{Name: "customer.proto", Subject: "s1", Version: 1}},
			Schema: `syntax = "proto3"; package shop;
			import "customer.proto"; import "google/type/money.proto"; import "google/type/interval.proto";
			import "google/protobuf/timestamp.proto"; import "google/protobuf/any.proto";
			import "confluent/meta.proto"; import "confluent/type/decimal.proto";
			message FromJava {
				repeated TagsEntry tags = 1;
				message TagsEntry { option map_entry = true; string key = 1; string value = 2; }
			}
			message Order {
				map<string, string> tags = 1;
				message Item {
					uint64 id = 1; google.type.Money price = 2; Customer buyer = 3; google.protobuf.Any extra = 4;
					confluent.type.Decimal tax = 5 [(confluent.field_meta) = { params: [{ key: "scale", value: "2" }] }];
					repeated google.type.Interval open = 6; google.protobuf.Timestamp at = 7;
				}
			}`,
		})
	_, err := registry.BySubject(t.Context(), "s2", Latest, "")
	wantError(t, "no message type", err, "shop.Order, shop.Order.Item")
	s, err := registry.BySubject(t.Context(), "s2", Latest, "Order.Item")
	must(t, err)
	const text = `{"id":"18446744073709551615","price":{"currency_code":"","units":"12","nanos":0},"buyer":{"name":"é"},` +
		`"extra":{"@type":"a/Customer","name":"b"},"tax":{"value":"","precision":0,"scale":2},"open":[]}`
	data, err := s.Encode(t.Context(), []byte(text))
	if header := "\x00\x00\x00\x00\x02\x04\x02\x00"; !strings.HasPrefix(string(data), header) {
		t.Fatalf("encoded %q, %v; want the header %q", data, err, header)
	}
	if decoded, err := (&Decoder{Registry: registry}).JSON(t.Context(), Value, data, nil); string(decoded.JSON) != text {
		t.Errorf("decoded %s, %v; want %s", decoded.JSON, err, text)
	}
	for text, words := range map[string]string{
		`{"buyer":{"name":"ééééééééé"}, "price":{"units":"x"}}`: "field .price.units: ",
		`{"open":[{},{"end_time":"soon"}]}`:                     "field .open[1].end_time: ",
		`{"id":1,"nope":{"a":1}}`:                               "field .nope: unknown field",
	} {
		_, err := s.Encode(t.Context(), []byte(text))
		wantError(t, text, err, words)
	}
}

func TestLocalProtobufNeedsNoHeaderAndAcceptsOne(t *testing.T) {
	s := loadFiles(t, "a.proto", `syntax = "proto3"; import "b.proto"; message A { B b = 1; }`,
		"b.proto", `syntax = "proto3"; message B {}`)
	for _, data := range []string{"\x0a\x00", "\x00\x00\x00\x00\x07\x00\x0a\x00"} {
		if decoded, err := s.decode([]byte(data)); string(decoded.JSON) != `{"b":{}}` {
			t.Errorf("%q: decoded %s, %v; want the field b", data, decoded.JSON, err)
		}
	}
	if data, err := s.Encode(t.Context(), []byte("{}")); data == nil {
		t.Errorf("an empty message became null (%v), want zero bytes", err)
	}
}

func TestJSONSchemaKeywords(t *testing.T) {
	const modern = `"$schema":"https://json-schema.org/draft/2020-12/schema",`
	for _, c := range []struct{ schema, valid, invalid, words string }{
		{`"type":["integer","null"]`, `1.0`, `1.5`, `expected the type "integer" or "null", not 1.5`},
		{`"enum":[{"a":1,"b":2}]`, `{"b":2.0,"a":1}`, `{"a":1}`, "expected"},
		{`"const":9007199254740993`, `9007199254740993`, `9007199254740992`, "expected 9007199254740993"},
		{`"multipleOf":0.01`, `19.99`, `19.999`, "a multiple of 0.01"},
		{`"minimum":0.01`, `0.01`, `0`, "minimum of 0.01"},
		{`"maximum":1,"exclusiveMaximum":true`, `0`, `1`, "maximum of 1"},
		{`"exclusiveMinimum":0`, `1`, `0`, "exclusiveMinimum of 0"},
		{`"maxLength":1`, `"é"`, `"ab"`, "at most 1 characters"},
		{`"pattern":"^(?!x)\\w\\-"`, `"a-"`, `"x-"`, "matches"},
		{`"items":[true],"additionalItems":false`, `[1]`, `[1,2]`, "field [1]"},
		{`"prefixItems":[true],"items":{"type":"null"}`, `[1,null]`, `[1,2]`, "field [1]"},
		{`"uniqueItems":true`, `[1,"1"]`, `[1,1.0]`, "repeats item 0"},
		{`"contains":{"const":1}`, `[2,1]`, `[2]`, "contains"},
		{`"required":["a"]`, `{"a":null}`, `{}`, "field .a: it is missing"},
		{`"patternProperties":{"^x":true},"additionalProperties":false`, `{"x1":1}`, `{"y":1}`, "field .y"},
		{`"propertyNames":{"minLength":2}`, `{"ab":1}`, `{"a":1}`, "field .a"},
		{`"dependencies":{"a":["b"]}`, `{"b":1}`, `{"a":1}`, "field .b"},
		{`"not":{"const":1}`, `2`, `1`, "excludes"},
		{`"if":{"const":1},"else":{"const":2}`, `1`, `3`, "expected 2"},
		{`"oneOf":[{"minimum":1},{"minimum":2}]`, `1`, `2`, "fits 2 alternatives"},
		{`"anyOf":[{"type":"null"},{"required":["a"]}]`, `null`, `{}`, "field .a"},
		{`"properties":{"a":{"$ref":"#"}},"type":"object"`, `{"a":{}}`, `{"a":{"a":1}}`, "field .a.a"},
		{`"$id":"https://example.com/a","items":{"$ref":"b.json#/definitions/id"}`, `[1]`, `["x"]`, "field [0]"},
		{modern + `"$ref":"#x","$defs":{"x":{"$anchor":"x","properties":{"a":true}}},"unevaluatedProperties":false`, `{"a":1}`, `{"b":1}`, "field .b"},
		{modern + `"allOf":[{"prefixItems":[true]}],"unevaluatedItems":false`, `[1]`, `[1,2]`, "field [1]"},
	} {
		s := loadFiles(t, "a.json", "{"+c.schema+"}", "b.json", `{"definitions":{"id":{"type":"integer"}}}`)
		if data, err := s.Encode(t.Context(), []byte(c.valid)); string(data) != c.valid {
			t.Errorf("%s: got %s, %v; want %s", c.schema, data, err, c.valid)
		}
		_, err := s.Encode(t.Context(), []byte(c.invalid))
		wantError(t, c.schema, err, c.words)
	}
}

func TestHostileJSONSchemasEndWithAnError(t *testing.T) {
	doubling := `"0":{}`
	for i := range 60 {
		doubling += fmt.Sprintf(`,"%d":{"allOf":[{"$ref":"#/$defs/%[2]d"},{"$ref":"#/$defs/%[2]d"}]}`, i+1, i)
	}
	for text, words := range map[string]string{
		`{"not":{"$ref":"#/$defs/60"},"$defs":{` + doubling + `}}`: errTooSlow.Error(),
		`{"pattern":"^(a|aa|a?a)+\\1$"}`:                           errTooSlow.Error(),
		`{"not":{"$ref":"#"}}`:                                     "refers to itself",
		`{"$ref":"file:///etc/passwd"}`:                            "without a reference named",
	} {
		l := brokerLimits()
		l.timeout = time.Minute
		if words == errTooSlow.Error() {
			l.timeout = 50 * time.Millisecond
		}
		s := Schema{limits: l, codec: newJSONCodec(source{"a", text}, new(schemaLoader).open, l)}
		_, err := s.Encode(t.Context(), []byte(`"`+strings.Repeat("a", 100)+`b"`))
		wantError(t, text, err, words)
	}
}
