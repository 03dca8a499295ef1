package search

import (
	"reflect"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// sentence draws a text from a grammar: it replaces each # of a form with another sentence.
func sentence(t *rapid.T, leaves, forms []string, depth int) string {
	if depth == 0 || rapid.IntRange(0, 3).Draw(t, "stop") == 0 {
		return rapid.SampledFrom(leaves).Draw(t, "leaf")
	}
	text := rapid.SampledFrom(forms).Draw(t, "form")
	for strings.Contains(text, "#") {
		text = strings.Replace(text, "#", sentence(t, leaves, forms, depth-1), 1)
	}
	return text
}

func drawDocument(t *rapid.T) string {
	leaves := []string{
		`1`, `-0`, `1.50`, `1e999`, `9007199254740993`, `null`, `true`, `false`, `"a"`, `"b"`, `"\ud800\u0061"`, "\"\xff\"",
		`"\\"`, `"}\""`, `{}`, `[]`,
	}
	forms := []string{
		`{"a":#,"b":#}`, `{"c":#,"b":#,"a":#}`, ` { "a" : # , "a" : # } `, `{"\u0061":#,"b\\":#,"":#}`, `[#,#]`, "{\"b\":#\n}",
		`[ # , [ ] , { } ]`, `{"a":[[{"\ud800\u0061":#}]]}`,
	}
	document := sentence(t, leaves, forms, 3)
	if rapid.IntRange(0, 5).Draw(t, "damage") == 5 {
		at := rapid.IntRange(0, len(document)-1).Draw(t, "at")
		other := rapid.SampledFrom(strings.Split("\x00\t\"\\,:{}[]0-+.eEx ", "")).Draw(t, "other")
		document = document[:at] + other + document[at+1:]
	}
	return document
}

func drawExpression(t *rapid.T) string {
	leaves := strings.Fields(`.a .b .a.b .a.a .b.a.b .c .a? .a?.b .a[0] .a[] .a[]?.b ."b" .["a"] .a[1:] . .[] .. 1 -1 "a"
		null length keys not has("c") tojson`)
	forms := []string{
		`(# == #)`, `(# < #)`, `# and #`, `# or #`, `# | #`, `#, #`, `# // #`, `# + #`, `[#]`, `(#).b`, `.a[#]`, `.[#]`,
		`select(#)`, `any(#; #)`, `all(#)`, `"\(#)"`, `.a."\(#)"`, `((#) as $x | #)`, `(def any(f; g): .c; #)`, `-(#)`,
		`(.a |= (#))`, `{c, x: (#)}`, `if # then # end`, `(try (#) catch .)`, `path(#)`,
	}
	return sentence(t, leaves, forms, 3)
}

// results returns what an expression yields for a document, up to its first error.
func results(e *expression, document string, parse func(string) (any, error)) (all []any) {
	value, err := parse(document)
	if err != nil {
		return []any{err.Error()}
	}
	for iterator := e.code.Run(value); ; {
		result, exists := iterator.Next()
		if err, failed := result.(error); failed {
			return append(all, err.Error())
		}
		if !exists {
			return all
		}
		all = append(all, result)
	}
}

func emptyObjects(values []any) {
	for _, value := range values {
		if object, isObject := value.(map[string]any); isObject {
			clear(object)
		}
	}
}

func TestParsingOnlyTheFieldsThatAnExpressionReadsChangesNoResult(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		for range 30 {
			text, document := drawExpression(t), drawDocument(t)
			fast, err := compile(text, false)
			if err != nil {
				t.Fatalf("want %s to compile, got %v", text, err)
			}
			got, want := results(fast, document, fast.reads.parse), results(fast, document, parseWhole)
			// The result of select is its input, and an object matches whichever fields it has.
			if strings.HasPrefix(text, "select") && !fast.reads.whole {
				emptyObjects(got)
				emptyObjects(want)
			}
			if !reflect.DeepEqual(got, want) {
				t.Fatalf("%s on %q: got %#v, want %#v", text, document, got, want)
			}
		}
	})
}

func TestEverydayExpressionsRunInTheConsoleAndParseOnlyTheirFields(t *testing.T) {
	t.Parallel()
	const order = `{"id":9007199254740993,"big":123456789012345678901234567890,"total":12.5,"customer":{"name":"Ann"},
		"items":[{"sku":"a","count":1},{"sku":"b","count":7}],"long":"64"}`
	for text, want := range map[string]bool{
		`.id == 9007199254740993`:                     true,
		`.id == 9007199254740992`:                     false,
		`.big > 123456789012345678901234567889`:       true,
		`select(.total > 12 and .missing == null)`:    true,
		`.customer.name | test("^an+$"; "i")`:         true,
		`.items[].sku == "b"`:                         true,
		`.items[] | .sku == "a" and .count > 1`:       false,
		`any(.items[]; .count > 5) and (.long | not)`: false,
		`(.long | tonumber) == 64`:                    true,
		`(.missing // "") | contains("x")`:            false,
	} {
		e, err := compile(text, true)
		if err != nil {
			t.Fatalf("want the console to accept %s, got %v", text, err)
		}
		if got, err := e.matches(t.Context(), []byte(order)); got != want || err != nil || e.reads.whole {
			t.Errorf("%s: got %t and %v (whole value: %t), want %t from its fields alone",
				text, got, err, e.reads.whole, want)
		}
	}
}

func TestTheConsoleRejectsExpressionsThatCanMultiplyMemoryOrTime(t *testing.T) {
	t.Parallel()
	for _, text := range []string{
		`"x" * 1e9`, `. + .`, `[range(1e9)]`, `repeat(.)`, `def f: f; f`, `.a[999999999] |= 1`, `"\(.)\(.)"`, `@json`, `tojson`,
		`(., .) | (., .)`, `.. | ..`, `.[] == .[]`, `. == .[]`, `.[] and .[]`, `select(.[])`, `select(.a // .[])`, `{a: .}`,
		`. as $x | $x`, `env`, `$ENV`, `input`, `.[range(1e9)]`, `.a[:last(repeat(1))]`, `."\(repeat(1))"`, `-(repeat(1))`,
		`test(.a)`, `test("(a{30}){30}")`, `contains(.)`, `any(repeat(.); .)`, `first(repeat(1))`, `import "a" as a; .`,
		`reduce .[] as $x (.; .)`, `"a"[repeat(1)]`, strings.Repeat(".a", maxSimpleLength),
	} {
		if _, err := compile(text, true); err == nil || !strings.Contains(err.Error(), "stele find") {
			t.Errorf("%.40s: got %v, want a rejection that points to stele find", text, err)
		}
	}
}

func TestAnExpressionSeesNoEnvironment(t *testing.T) {
	t.Setenv("SECRET", "hush")
	e, err := compile(`env.SECRET, $ENV.SECRET`, false)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := e.matches(t.Context(), []byte("1")); got || err != nil {
		t.Errorf("got %t and %v, want no match", got, err)
	}
}

func TestAValueThatIsNestedTooDeeplyIsAnError(t *testing.T) {
	t.Parallel()
	deep := `{"b":` + strings.Repeat("[", maxJSONDepth) + strings.Repeat("]", maxJSONDepth) + "}"
	for _, f := range []*fields{{}, {whole: true}} {
		if _, err := f.parse(deep); err == nil {
			t.Errorf("want an error with the fields %+v", f)
		}
	}
}

func TestANumberInQuotesIsComparedByValueOrIsAnError(t *testing.T) {
	t.Parallel()
	evaluate := func(text string) (bool, error) {
		e, err := compile(text, false)
		if err != nil {
			t.Fatalf("want %s to compile, got %v", text, err)
		}
		return e.matches(t.Context(), []byte(`{"units":"12","long":"9007199254740993","small":12,"ids":["9","10"],
			"decimal":"-12345678901234567.89","version":"1.10","name":"Ann"}`))
	}
	for _, text := range []string{
		`.units > 100 | not`, `.units < 100`, `.units < "100"`, `.units >= 12 and .units <= 1.2e1`, `.units == 12`,
		`.units == "12"`, `.small == "12"`, `.units != 12 | not`, `.long > 9007199254740992`, `.ids == [9, 10]`,
		`.decimal == -12345678901234567.89`, `.decimal < -12345678901234567.88`, `all(.ids[]; . < 11)`,
		`def low: . < 100; if .units | low then true else false end`, `.units | IN(11, 12)`, `IN(.ids[]; 10)`,
		`.version != "1.1"`, `.name != 1`, `.name + .units == "Ann12"`, `.missing < 1`, `.small * 1.5 / 2 + 1 == 10`,
		`.ids | map(tonumber) | [min, max, add, sort[0]] == [9, 10, 19, 9]`, `.ids | max_by(tonumber) == "10"`,
		`.ids | index("10") == 1`, `contains({units: "12"})`,
	} {
		if got, err := evaluate(text); !got || err != nil {
			t.Errorf("%s: got %t and %v, want a match", text, got, err)
		}
	}
	for _, text := range []string{
		`.name > 1`, `.units * 2`, `.units + .long`, `.long / .units`, `.units - 1`, `.ids | max`, `.ids | add`,
		`add(.ids[])`, `.ids | sort_by(.)`, `.ids | index(10)`, `.ids | contains([10])`, `contains({units: 12})`,
	} {
		if got, err := evaluate(text); err == nil {
			t.Errorf("%s: got %t, want an error", text, got)
		}
	}
}
