package schemas

import (
	"encoding/base64"
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
)

func parse(t *testing.T, format Type, text string, references ...Source) *Schema {
	t.Helper()
	s, err := Parse(t.Context(), format, text, references)
	if err != nil {
		t.Fatalf("%v, want a valid schema:\n%s", err, text)
	}
	return s
}

// change is a new version with the rule that it breaks in the direction Backward, or "".
type change struct{ old, proposed, rule string }

// expectVerdicts also checks that each problem names a field, and that Forward is the mirror image of Backward.
func expectVerdicts(t *testing.T, format Type, wrap func(string) string, changes []change) {
	for _, c := range changes {
		old, proposed := parse(t, format, wrap(c.old)), parse(t, format, wrap(c.proposed))
		for _, problems := range [][]Problem{Check(proposed, old, "version 1", Backward), Check(old, proposed, "version 1", Forward)} {
			got := ""
			if len(problems) > 0 {
				got = problems[0].Rule
			}
			if got != c.rule {
				t.Errorf("from %s to %s: got %v, want the rule %q", c.old, c.proposed, problems, c.rule)
			}
		}
		for _, s := range []*Schema{old, proposed} {
			again := parse(t, format, s.Printed.Text)
			if again.Printed != s.Printed || again.Normalized != s.Normalized || len(Check(again, s, "itself", Backward)) > 0 {
				t.Errorf("want the printed text to be the same schema:\n%s\n%s", s.Printed.Text, again.Printed.Text)
			}
		}
	}
}

func record(fields string) string {
	return `{"type":"record","name":"Order","namespace":"shop","fields":[` + fields + `]}`
}

func field(typ string) string { return `{"name":"a","type":` + typ + `}` }

func TestAvroVerdictsAreThoseOfTheSpecification(t *testing.T) {
	decimal := func(scale int) string {
		return field(fmt.Sprintf(`{"type":"bytes","logicalType":"decimal","precision":4,"scale":%d}`, scale))
	}
	enum := func(rest string) string { return field(`{"type":"enum","name":"E",` + rest + `}`) }
	inner := func(name, fields string) string {
		return `{"type":"record","name":"` + name + `","fields":[` + fields + `]}`
	}
	expectVerdicts(t, Avro, record, []change{
		{``, `{"name":"a","type":["null","int"],"default":null}`, ""},
		{``, field(`["null","int"]`), "READER_FIELD_MISSING_DEFAULT_VALUE"},
		{field(`"int"`), ``, ""},
		{field(`"int"`), field(`"double"`), ""},
		{field(`"long"`), field(`"int"`), "TYPE_MISMATCH"},
		{field(`"int"`), `{"name":"b","aliases":["a"],"type":"int"}`, ""},
		{field(`"int"`), field(`["null","long"]`), ""},
		{field(`["null","int"]`), field(`"int"`), "TYPE_MISMATCH"},
		{field(`["null","int"]`), field(`["null","string"]`), "MISSING_UNION_BRANCH"},
		{decimal(2), decimal(9), ""},
		{enum(`"symbols":["A","B"]`), enum(`"symbols":["A"]`), "MISSING_ENUM_SYMBOLS"},
		{enum(`"symbols":["A","B"]`), enum(`"symbols":["A"],"default":"A"`), ""},
		{field(`{"type":"fixed","name":"F","size":1}`), field(`{"type":"fixed","name":"F","size":2}`), "FIXED_SIZE_MISMATCH"},
		{field(inner("x.A", "")), field(`{"type":"record","name":"y.B","aliases":["A"],"fields":[]}`), "NAME_MISMATCH"},
		{field(inner("x.A", "")), field(`[` + inner("y.A", field(`"int"`)) + `,` + inner("z.A", "") + `]`), ""},
		{field(`["null",` + inner("A", "") + `]`), field(`["null",` + inner("A", field(`"int"`)) + `]`), "READER_FIELD_MISSING_DEFAULT_VALUE"},
		{field(`["null","Order"]`), field(`["null","Order","string"]`), ""},
	})
}

func TestProtobufVerdictsAreThoseOfTheWireFormat(t *testing.T) {
	wrap := func(text string) string {
		if strings.HasPrefix(text, "syntax") {
			return text
		}
		return `syntax = "proto3"; package shop; enum E { A = 0; } message Order { ` + text + ` }`
	}
	const javaMap = `repeated MEntry m = 1; message MEntry { option map_entry = true; optional string key = 1; optional int32 value = 2; }`
	expectVerdicts(t, Protobuf, wrap, []change{
		{`int32 a = 1;`, `E b = 1; string c = 2;`, ""},
		{`int32 a = 1;`, ``, ""},
		{`int32 a = 1;`, `sint32 a = 1;`, "FIELD_TYPE_CHANGED"},
		{`string a = 1;`, `repeated bytes a = 1;`, ""},
		{`optional int32 a = 1;`, `repeated int32 a = 1;`, "FIELD_NUMERIC_LABEL_CHANGED"},
		{`optional int32 a = 1;`, `int32 a = 1;`, ""},
		{`message X {}`, ``, "MESSAGE_REMOVED"},
		{`message X {} message Y {} X a = 1;`, `message X {} message Y {} Y a = 1;`, "FIELD_TYPE_CHANGED"},
		{`map<string, int32> renamed = 1;`, javaMap, ""},
		{javaMap, `map<string, int64> m = 1;`, ""},
		{javaMap, `map<string, string> m = 1;`, "FIELD_TYPE_CHANGED"},
		{`oneof o { int32 a = 1; int32 b = 2; }`, `oneof o { int32 a = 1; }`, "ONEOF_FIELD_REMOVED"},
		{`int32 a = 1;`, `oneof o { int32 a = 1; int32 b = 2; }`, ""},
		{`int32 a = 1; int32 b = 2;`, `oneof o { int32 a = 1; int32 b = 2; }`, "MULTIPLE_FIELDS_MOVED_TO_ONEOF"},
		{`syntax = "proto3"; package a;`, `syntax = "proto3"; package b;`, "PACKAGE_CHANGED"},
		{`syntax = "proto2"; message A {}`, `syntax = "proto2"; message A { required int32 a = 1; }`, "REQUIRED_FIELD_ADDED"},
		{`syntax = "proto2"; message A { required int32 a = 1; }`, `syntax = "proto2"; message A {}`, "REQUIRED_FIELD_REMOVED"},
	})
}

func TestJSONSchemaVerdictsAllowOnlyLoosening(t *testing.T) {
	const a, ab = `"type":"object","properties":{"a":{"type":"string"}}`, `"type":"object","properties":{"a":{"type":"string"},"b":{"type":"string"}}`
	const closed = `,"additionalProperties":false`
	tree := func(leaf string) string {
		return `"$ref":"#/definitions/t","definitions":{"t":{"properties":{"v":{"type":"` + leaf + `"},"next":{"$ref":"#/definitions/t"}}}}`
	}
	expectVerdicts(t, JSON, func(keywords string) string { return "{" + keywords + "}" }, []change{
		{a, ab, "PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL"},
		{a, `"type":"object","properties":{"a":{"type":"string"},"b":{"description":"any"}}`, ""},
		{a + closed, ab + closed, ""},
		{ab, a, ""},
		{ab + closed, a + closed, "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL"},
		{a + closed, ab + closed + `,"required":["b"]`, "REQUIRED_ATTRIBUTE_ADDED"},
		{`"properties":{}` + closed, `"properties":{"b":{"default":1}},"required":["b"]` + closed, ""},
		{a, a + closed, "ADDITIONAL_PROPERTIES_REMOVED"},
		{a + `,"additionalProperties":{"type":"string"}`, ab + `,"additionalProperties":{"type":"string"}`, ""},
		{a + `,"patternProperties":{"^b":{"type":"integer"}}`, ab + `,"patternProperties":{"^b":{"type":"integer"}}`, "TYPE_NARROWED"},
		{`"type":"integer","maximum":5`, `"type":"number","exclusiveMaximum":6`, ""},
		{`"type":"integer","maximum":5`, `"type":"integer","exclusiveMaximum":5`, "BOUND_NARROWED"},
		{`"type":"number"`, `"type":"integer"`, "TYPE_NARROWED"},
		{`"type":"number","multipleOf":0.2`, `"type":"number","multipleOf":0.1`, ""},
		{`"type":"string"`, `"type":"string","minLength":1`, "BOUND_NARROWED"},
		{`"type":"string"`, `"type":"string","pattern":"a"`, "PATTERN_CHANGED"},
		{`"enum":[1,"a"]`, `"enum":["a",1.0,2]`, ""},
		{`"enum":[1,2]`, `"enum":[1]`, "ENUM_ARRAY_NARROWED"},
		{`"type":"string"`, `"oneOf":[{"type":"null"},{"type":"string"}]`, ""},
		{`"type":["string","null"]`, `"oneOf":[{"type":"null"},{"type":"string"}]`, ""},
		{`"oneOf":[{"type":"null"},{"type":"string"}]`, `"type":["string","null"]`, ""},
		{`"oneOf":[{"type":"null"},{"type":"string"}]`, `"oneOf":[{"type":"string"},{"type":"array"},{"type":"null"}]`, ""},
		{`"oneOf":[{"type":"null"},{"type":"string"}]`, `"oneOf":[{"type":"string"},{"type":"array"}]`, "SUM_TYPE_NARROWED"},
		{`"allOf":[{"minimum":1},{"maximum":2}]`, `"allOf":[{"maximum":2}]`, ""},
		{`"allOf":[{"maximum":2}]`, `"allOf":[{"minimum":1},{"maximum":2}]`, "BOUND_NARROWED"},
		{`"items":[{"type":"string"}],"additionalItems":false`, `"items":[{"type":"string"},{"type":"null"}],"additionalItems":false`, ""},
		{`"items":[{"type":"string"}]`, `"items":[{"type":"string"},{"type":"null"}]`, "TYPE_NARROWED"},
		{`"not":{"type":"integer"}`, `"not":{"type":"number"}`, "CONDITION_NARROWED"},
		{tree("integer"), tree("number"), ""},
		{tree("number"), tree("integer"), "TYPE_NARROWED"},
	})
}

func TestAProblemNamesTheFieldTheRuleAndARemedyForTheNewSchema(t *testing.T) {
	with, without := parse(t, Avro, record(field(`"int"`))), parse(t, Avro, record(""))
	for got, want := range map[string]string{
		fmt.Sprint(Check(with, without, "version 3", Backward)): `[Order.a: the new schema has this field without a default, and version 3 ` +
			`lacks the field (READER_FIELD_MISSING_DEFAULT_VALUE); give the field a "default", or, if you have renamed it, list its old name in "aliases"]`,
		fmt.Sprint(Check(without, with, "version 3", Forward)): `[Order.a: version 3 has this field without a default, and the new schema ` +
			`lacks the field (READER_FIELD_MISSING_DEFAULT_VALUE); keep the field, or first register a version in which the field has a "default"]`,
	} {
		if got != want {
			t.Errorf("got %s\nwant %s", got, want)
		}
	}
}

func TestOnlyNormalizationIgnoresOrderAndNeitherFormIgnoresMeaning(t *testing.T) {
	const proto = `syntax = "proto3"; package p; `
	for _, c := range []struct {
		format                       Type
		a, b                         string
		isSame, isSameWhenNormalized bool
	}{
		{Avro, `{ "type": "string" }`, `"string"`, true, true},
		{Avro, record(field(`"shop.Order"`)), `{"fields":[` + field(`"Order"`) + `],"name":"shop.Order","type":"record"}`, true, true},
		{Avro, `{"type":"int","x":1,"y":2}`, `{"type":"int","y":2,"x":1}`, false, true},
		{Avro, record(field(`"int"`)), record(`{"name":"a","type":"int","doc":"new"}`), false, false},
		{JSON, `{"type": "string", "title": "a"}`, `{"title":"a","type":"string"}`, false, true},
		{Protobuf, proto + "message A { message B {} B b = 1; } // note", proto + "message A {\n.p.A.B b = 1; message B {} }", true, true},
		{Protobuf, proto + "message A { int32 a = 1; int32 b = 2; }", proto + "message A { int32 b = 2; int32 a = 1; }", false, true},
		// Records name their message type by its position.
		{Protobuf, proto + "message B {} message A {}", proto + "message A {} message B {}", false, false},
	} {
		a, b := parse(t, c.format, c.a), parse(t, c.format, c.b)
		if (a.Printed.Identity == b.Printed.Identity) != c.isSame || (a.Normalized.Identity == b.Normalized.Identity) != c.isSameWhenNormalized {
			t.Errorf("want the same schema: %v, and when normalized: %v, for\n%s\n%s", c.isSame, c.isSameWhenNormalized, a.Printed.Text, b.Printed.Text)
		}
	}
}

func TestADescriptorIsTheSameSchemaAsItsText(t *testing.T) {
	money := Source{"money.proto", `syntax = "proto3"; package shop; message Money { int64 cents = 1; }`}
	text := parse(t, Protobuf, `syntax = "proto3"; package shop;
		import "money.proto"; import "google/protobuf/timestamp.proto"; import "confluent/meta.proto";
		message Order {
			message Line { optional string item = 1 [(confluent.field_meta).doc = "sold"]; }
			map<string, Money> prices = 2;
			oneof when { google.protobuf.Timestamp at = 3; bool never = 4; }
		}`, money)
	serialized, err := text.Serialized()
	if err != nil {
		t.Fatal(err)
	}
	if got := parse(t, Protobuf, serialized, money); got.Printed.Identity != text.Printed.Identity {
		t.Errorf("got\n%s\nwant\n%s", got.Printed.Text, text.Printed.Text)
	}
}

func TestADescriptorOfGeneratedCodeNeedsNoJSONNames(t *testing.T) {
	text := parse(t, Protobuf, `syntax = "proto3"; message Order {
		message Line { string item_name = 1; int32 _count = 2; int32 unit__price_2_ = 3; }
		map<string, Line> lines_by_id = 1; optional string note = 2; string other = 3 [json_name = "renamed"]; }`)
	descriptor := protodesc.ToFileDescriptorProto(text.protobuf)
	order := descriptor.MessageType[0]
	for _, field := range slices.Concat(order.Field[:2], order.NestedType[0].Field, order.NestedType[1].Field) {
		field.JsonName = nil
	}
	encoded, err := proto.Marshal(descriptor)
	if err != nil {
		t.Fatal(err)
	}
	if got := parse(t, Protobuf, base64.StdEncoding.EncodeToString(encoded)); got.Printed.Identity != text.Printed.Identity {
		t.Errorf("got\n%s\nwant\n%s", got.Printed.Text, text.Printed.Text)
	}
}

func TestAProtobufOptionThatNoImportDefinesIsKept(t *testing.T) {
	const text = `syntax = "proto3"; import "m.proto"; option (team) = "shop";
		message Order { oneof o { option (exclusive) = true; Money a = 1 [(rules).min = 1, deprecated = true]; } }`
	money := Source{"m.proto", `syntax = "proto3"; message Money { option (currency) = true; }`}
	old := parse(t, Protobuf, text, money)
	if old.Printed.Text != text {
		t.Errorf("got\n%s\nwant the text with its options", old.Printed.Text)
	}
	if problems := Check(parse(t, Protobuf, strings.Replace(text, "Money a", "string a", 1), money), old, "version 1", Backward); len(problems) != 1 {
		t.Errorf("got %v, want the change of the type to be a problem", problems)
	}
	if _, err := Parse(t.Context(), Protobuf, strings.Replace(text, "Money a", "Unknown a", 1), []Source{money}); err == nil {
		t.Error("a schema with an unknown type was parsed, want an error")
	}
}

func TestAChangeInsideAReferenceIsCompared(t *testing.T) {
	for format, c := range map[Type]struct{ root, name, before, after string }{
		Avro: {record(field(`"Money"`)), "Money", `{"type":"fixed","name":"Money","size":4}`, `{"type":"fixed","name":"Money","size":8}`},
		JSON: {`{"properties":{"a":{"$ref":"money.json"}}}`, "money.json", `{"type":"number"}`, `{"type":"string"}`},
		Protobuf: {
			`syntax = "proto3"; import "m.proto"; message Order { Money a = 1; }`, "m.proto",
			`syntax = "proto3"; message Money { int64 v = 1; }`, `syntax = "proto3"; message Money { string v = 1; }`,
		},
	} {
		old, proposed := parse(t, format, c.root, Source{c.name, c.before}), parse(t, format, c.root, Source{c.name, c.after})
		if problems := Check(proposed, old, "version 1", Backward); len(problems) != 1 {
			t.Errorf("%s: got %v, want one problem", format, problems)
		}
		if _, err := Parse(t.Context(), format, c.root, nil); err == nil {
			t.Errorf("%s: the schema was parsed without its reference, want an error", format)
		}
	}
}

func TestFlawsThatOtherRegistriesAcceptDoNotPreventParsing(t *testing.T) {
	for _, text := range []string{record(`{"name":"a","type":"string","default":null}`), record(`{"name":"a-b","type":"int"}`)} {
		if parse(t, Avro, text).Flaw == nil {
			t.Errorf("want a flaw in %s", text)
		}
	}
	if s := parse(t, JSON, `{"properties":{"a":{"type":"text"}}}`); s.Flaw == nil {
		t.Error("want an unknown type to be a flaw")
	}
	if s := parse(t, Avro, `{"type":"record","name":"Value","namespace":"my-db.public","fields":[]}`); s.Flaw != nil {
		t.Errorf("got %v, want Debezium's namespaces to be accepted", s.Flaw)
	}
}

func repeated(count int, format string) string {
	var parts []string
	for i := range count {
		parts = append(parts, strings.ReplaceAll(strings.ReplaceAll(format, "#+", fmt.Sprint(i+1)), "#", fmt.Sprint(i)))
	}
	return strings.Join(parts, ",")
}

func TestHostileSchemasAreRejected(t *testing.T) {
	const proto = `syntax = "proto3"; `
	for want, c := range map[string]struct {
		format Type
		text   string
	}{
		"more than 524288 bytes":  {JSON, strings.Repeat(" ", MaxBytes) + "{}"},
		"nested more than":        {Avro, strings.Repeat("[", 100_000)},
		"levels deep":             {Protobuf, proto + "option (a) = " + strings.Repeat("{a:/*}*/", 10_000)},
		"names, numbers":          {Protobuf, proto + strings.Repeat("enum E {} ", 20_000)},
		"more than 256":           {Protobuf, proto + "message " + strings.Repeat("a", 300) + " {}"},
		"more than 512":           {Avro, `{"type":"fixed","size":1,"name":"` + strings.Repeat("a", 600) + `"}`},
		"subschemas":              {JSON, `{"allOf":[` + repeated(40_000, "{}") + `]}`},
		"no reference is named":   {JSON, `{"$ref":"file:///etc/passwd"}`},
		"nor a FileDescriptorPro": {Protobuf, "////"},
	} {
		if _, err := Parse(t.Context(), c.format, c.text, nil); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %.200v, want an error with %q", err, want)
		}
	}
}

func TestAComparisonThatWouldTakeForEverIsGivenUp(t *testing.T) {
	// Each level doubles the number of paths to the last one.
	levels := repeated(60, `"d#":{"anyOf":[{"$ref":"@/definitions/d#+"},{"$ref":"@/definitions/d#+"}]}`)
	doubling := strings.ReplaceAll(`{"$ref":"@/definitions/d0","definitions":{`+levels+`,"d60":{"type":"string"}}}`, "@", "#")
	sameNames := func(typ string) string {
		return "[" + repeated(3000, `{"type":"record","name":"n#.A","fields":[`+field(typ)+`]}`) + "]"
	}
	for format, texts := range map[Type][2]string{JSON: {`{"type":"null"}`, doubling}, Avro: {sameNames(`"int"`), sameNames(`"long"`)}} {
		problems := Check(parse(t, format, texts[0]), parse(t, format, texts[1]), "version 1", Backward)
		if len(problems) != 1 || problems[0].Rule != "TOO_COMPLEX" {
			t.Errorf("%s: got %v, want TOO_COMPLEX", format, problems)
		}
	}
}
