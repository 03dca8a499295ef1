package search

import (
	"encoding/json"
	"strings"
	"unicode/utf8"

	"github.com/itchyny/gojq"
	"github.com/tidwall/gjson"
)

// fields is the part of a JSON value that an expression reads. Building Go values takes most of the time of a search,
// so `.customer.id == 7` gets {"customer": {"id": 7}} whatever else the record has.
type fields struct {
	// whole is set if the expression may depend on all of the value.
	whole bool
	// named has the fields that it reads otherwise.
	named map[string]*fields
}

// fieldsOf returns what decides whether a value matches q. Syntax that it does not know reads the whole value.
func fieldsOf(q *gojq.Query) *fields {
	// select returns its input, and an object matches whichever fields it has.
	if condition := selectCondition(q); condition != nil {
		q = condition
	}
	f := &fields{}
	f.addQuery(q)
	return f
}

// addQuery adds what q reads of its input, or returns of it. q may be nil.
func (f *fields) addQuery(q *gojq.Query) {
	switch {
	case q == nil:
	case len(q.FuncDefs) > 0, len(q.Patterns) > 0:
		f.whole = true
	case q.Term != nil:
		f.addTerm(q.Term)
	case q.Op == gojq.OpPipe:
		f.addQuery(q.Left) // the right side sees only the results of the left side
	case isComparison(q.Op), isArithmetic(q.Op), isLogical(q.Op), q.Op == gojq.OpComma, q.Op == gojq.OpAlt:
		f.addQuery(q.Left)
		f.addQuery(q.Right)
	default:
		f.whole = true
	}
}

func isComparison(op gojq.Operator) bool {
	return op == gojq.OpEq || op == gojq.OpNe || op == gojq.OpLt || op == gojq.OpLe || op == gojq.OpGt || op == gojq.OpGe
}

func isArithmetic(op gojq.Operator) bool {
	return op == gojq.OpAdd || op == gojq.OpSub || op == gojq.OpMul || op == gojq.OpDiv || op == gojq.OpMod
}

func isLogical(op gojq.Operator) bool { return op == gojq.OpAnd || op == gojq.OpOr }

func (f *fields) addTerm(t *gojq.Term) {
	switch {
	case !hasConstantIndexes(t):
		f.whole = true // in .a[.b], the index reads the input too
	case isLiteral(t):
	case t.Type == gojq.TermTypeIndex:
		f.addPath(t)
	case t.Type == gojq.TermTypeQuery:
		f.addQuery(t.Query)
	case t.Type == gojq.TermTypeArray:
		f.addQuery(t.Array.Query)
	case t.Type == gojq.TermTypeFunc && isQuantifier(t.Func) && len(t.Func.Args) == 2:
		f.addQuery(t.Func.Args[0]) // the condition sees only the results of the first argument
	default:
		f.whole = true
	}
}

func isQuantifier(call *gojq.Func) bool { return call.Name == "any" || call.Name == "all" }

// addPath adds the field names with which a path starts: for .a.b[0].c, all of .a.b is read.
func (f *fields) addPath(t *gojq.Term) {
	for _, step := range append([]*gojq.Suffix{{Index: t.Index}}, t.SuffixList...) {
		if step.Index == nil || step.Index.Name == "" {
			break
		}
		if f.named == nil {
			f.named = map[string]*fields{}
		}
		if f.named[step.Index.Name] == nil {
			f.named[step.Index.Name] = &fields{}
		}
		f = f.named[step.Index.Name]
	}
	f.whole = true
}

// maxJSONDepth is the nesting beyond which encoding/json rejects a document.
const maxJSONDepth = 10_000

// parse is like parseWhole, but omits the fields of objects that are not in f.
func (f *fields) parse(document string) (any, error) {
	mayBeTooDeep := len(document) > maxJSONDepth && strings.Count(document, "[")+strings.Count(document, "{") > maxJSONDepth
	// gjson does not limit the depth, and does not say what is wrong with a document.
	if mayBeTooDeep || !gjson.Valid(document) {
		return parseWhole(document)
	}
	return f.extract(gjson.Parse(document), 0)
}

// maxExtractDepth is the nesting from which encoding/json takes over. gjson scans the text again at each level.
const maxExtractDepth = 4

func (f *fields) extract(value gjson.Result, depth int) (any, error) {
	switch {
	case value.Type == gjson.Number:
		return json.Number(value.Raw), nil
	case value.Type == gjson.String:
		return unquote(value), nil
	case value.Type != gjson.JSON:
		return value.Value(), nil // true, false or null
	case depth == maxExtractDepth:
		return parseWhole(value.Raw)
	case value.IsArray():
		return extractArray(value, depth)
	}
	object := map[string]any{}
	var err error
	// All fields are visited, because the last one counts if a name is repeated.
	value.ForEach(func(key, member gjson.Result) bool {
		wanted := f
		if !f.whole {
			wanted = f.named[key.Str] // these names are identifiers, which both libraries decode in the same way
		}
		if wanted != nil {
			object[unquote(key)], err = wanted.extract(member, depth+1)
		}
		return err == nil
	})
	return object, err
}

func extractArray(array gjson.Result, depth int) (elements []any, err error) {
	elements = []any{}
	all := fields{whole: true}
	array.ForEach(func(_, text gjson.Result) bool {
		var element any
		element, err = all.extract(text, depth+1)
		elements = append(elements, element)
		return err == nil
	})
	return elements, err
}

// unquote leaves escapes and invalid UTF-8 to encoding/json, because the two libraries repair them differently.
func unquote(value gjson.Result) string {
	if !strings.Contains(value.Raw, `\`) && utf8.ValidString(value.Raw) {
		return value.Str
	}
	var text string
	_ = json.Unmarshal([]byte(value.Raw), &text) // the document has been validated
	return text
}
